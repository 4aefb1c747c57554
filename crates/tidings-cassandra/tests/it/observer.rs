//! What the observer sends, and what it concludes.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_cassandra::{
    Body, Change, DISCONNECT_AFTER, Identity, Message, Observer, ReplicaLag, SILENCE_TIMEOUT, Status, value,
};

use crate::captured::message;
use crate::ring::{Ring, identity, node};

/// An observer that has received the full state of the three captured nodes.
pub(crate) fn connected() -> Observer {
    let mut observer = Observer::new(identity(), vec![node(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node(1), message("node_ack_full_state"));
    observer
}

fn status(from: Status, to: Status) -> Change {
    Change::Status { from, to }
}

#[test]
fn a_full_fetch_reveals_all_members() {
    let mut observer = connected();
    let events: Vec<_> =
        std::iter::from_fn(|| observer.poll_event()).map(|event| (event.node, event.change)).collect();
    assert_eq!(events, [1, 2, 3].map(|number| (node(number), Change::Met(Status::Normal))));
    let first = &observer.members()[&node(1)];
    assert_eq!(first.value(value::DC).as_deref(), Some("datacenter1"));
    assert_eq!(first.value(value::NATIVE_ADDRESS).as_deref(), Some("127.0.0.1:9042"));
    assert_eq!((first.token_count(), first.is_up(Duration::ZERO, SILENCE_TIMEOUT)), (1, Some(true)));
    let second = &observer.members()[&node(2)];
    assert_eq!(second.is_up(Duration::ZERO, SILENCE_TIMEOUT), None, "its heartbeat may be an old one");
}

#[test]
fn requests_of_nodes_are_never_answered() {
    let mut observer = connected();
    for name in
        ["node_gossip_digest_syn_0", "node_echo_req_0", "node_schema_version_req", "node_ack_to_observer_0"]
    {
        observer.handle_message(Duration::ZERO, node(2), message(name));
        assert_eq!(observer.poll_send(), None, "{name}");
    }
}

#[test]
#[expect(deprecated, reason = "programs written for 0.1.0 use these")]
fn a_host_id_no_longer_makes_the_observer_a_member() {
    let identity =
        Identity { host_id: Some("99999999-0000-4000-8000-000000000009".to_owned()), ..identity() };
    let mut ring = Ring::new(3, 1);
    ring.observer = Observer::new(identity, vec![node(1)], Duration::ZERO);
    assert_eq!(ring.run(30).len(), 3);
    ring.observer.leave();
    assert_eq!(ring.observer.poll_send(), None);
}

#[test]
fn polling_a_thousand_nodes_is_cheap() {
    let mut ring = Ring::new(1_000, 256);
    assert_eq!(ring.run(2).len(), 1_000);
    ring.sent.clear();
    assert_eq!(ring.run(60), []);
    let (fetches, polls): (Vec<_>, Vec<_>) = ring.sent.iter().partition(|syn| syn.is_full_fetch);
    assert_eq!((polls.len(), fetches.len()), (60, 3));
    assert_eq!(polls.iter().map(|poll| poll.to).collect::<BTreeSet<_>>().len(), 60, "the nodes take turns");
    assert_eq!(fetches.iter().map(|fetch| fetch.to).collect::<BTreeSet<_>>().len(), 3);
    for poll in polls {
        assert!(poll.bytes < 15_200 && poll.reply_bytes < 19_200, "{poll:?}");
    }
    assert!(fetches.iter().all(|fetch| fetch.reply_bytes < 4_000_000), "{fetches:?}");
}

#[test]
fn a_survey_polls_a_thousand_nodes_within_five_seconds() {
    let mut ring = Ring::new(1_000, 1);
    for number in 901..=1_000 {
        ring.kill(number);
    }
    ring.observer.start_survey();
    ring.run(5);
    assert_eq!(ring.observer.members().values().filter(|member| member.has_answered()).count(), 900);
}

#[test]
fn a_crash_is_reported_once_after_the_silence() {
    for size in [2, 3, 100] {
        let mut ring = Ring::observed(size);
        ring.kill(1);
        assert_eq!(ring.run(SILENCE_TIMEOUT.as_secs() - 2), [], "{size} nodes");
        assert_eq!(ring.run(3), [(node(1), Change::Silent)], "{size} nodes");
        assert_eq!(ring.run(60), [], "{size} nodes");
        // The node was only paused.
        ring.running.insert(node(1));
        assert_eq!(ring.run(2), [(node(1), Change::Heard)], "{size} nodes");
    }
}

#[test]
fn nodes_that_the_observer_cannot_reach_stay_up_through_gossip() {
    let mut ring = Ring::observed(100);
    ring.cut_off = (1..=50).map(node).collect();
    for _ in 0..120 {
        assert_eq!(ring.run(1), []);
        assert!(ring.observer.is_connected());
    }
}

#[test]
fn each_change_of_status_has_an_event() {
    let mut ring = Ring::observed(3);
    ring.set_status(2, "LEAVING,1");
    assert_eq!(ring.run(3), [(node(2), status(Status::Normal, Status::Leaving))]);
    ring.set_status(2, "LEFT,1,1795680000000");
    ring.kill(2);
    assert_eq!(ring.run(3), [(node(2), status(Status::Leaving, Status::Left))]);
    ring.start(3, 3, "NORMAL,1");
    assert_eq!(ring.run(3), [(node(3), Change::Restarted)]);
    ring.shut_down(3);
    assert_eq!(ring.run(30), [(node(3), status(Status::Normal, Status::Shutdown))]);
    ring.start(3, 3, "NORMAL,1");
    assert_eq!(ring.run(3), [(node(3), Change::Restarted)]);
}

#[test]
fn removing_a_stopped_node_is_reported() {
    let mut ring = Ring::observed(3);
    ring.shut_down(3);
    ring.run(3);
    // `nodetool removenode` writes the status in a new generation.
    ring.start(3, 3, "removed,99999999-0000-4000-8000-000000000003,1795680000000");
    ring.kill(3);
    assert_eq!(ring.run(3), [(node(3), status(Status::Shutdown, Status::Removed))]);
}

#[test]
fn a_restarting_node_stays_in_the_ring() {
    let mut ring = Ring::observed(3);
    ring.start_without_status(3);
    assert_eq!(ring.run(3), [(node(3), Change::Restarted)]);
    assert!(ring.member(3).is_in_ring());
}

#[test]
fn new_replacing_and_forgotten_nodes_are_reported_within_thirty_seconds() {
    for phase in 0..20 {
        let mut ring = Ring::observed(3);
        ring.kill(3);
        ring.run(20 + phase);
        ring.start(4, 3, "BOOT_REPLACE,127.0.0.3:7000");
        ring.lost_full_fetches = 1;
        assert_eq!(ring.run(30), [(node(4), Change::Met(Status::Joining))], "phase {phase}");

        // Cassandra keeps gossiping the replaced node for a while, as if it were only down.
        ring.set_status(4, "NORMAL,1");
        let expected = [
            (node(4), status(Status::Joining, Status::Normal)),
            (node(3), status(Status::Normal, Status::Removed)),
        ];
        assert_eq!(ring.run(3), expected, "phase {phase}");
        assert_eq!(ring.run(60), [], "phase {phase}");

        ring.gossip.remove(&node(3));
        assert_eq!(ring.run(30), [(node(3), Change::Forgotten)], "phase {phase}");
    }
}

#[test]
fn one_uninformed_node_does_not_make_the_observer_forget() {
    let mut ring = Ring::observed(3);
    ring.kill(3);
    ring.overrides.insert((node(1), node(3)), None);
    assert_eq!(ring.run(200), [(node(3), Change::Silent)]);
}

#[test]
fn a_node_with_outdated_state_is_behind() {
    let mut ring = Ring::observed(3);
    let frozen = ring.state(2).clone();
    ring.overrides.insert((node(3), node(2)), Some(frozen));
    ring.overrides.insert((node(3), node(1)), None);
    ring.run(40);
    let [unknown, ReplicaLag { on, versions: Some(versions) }] = ring.member(3).replica_lags() else {
        panic!("{:?}", ring.member(3).replica_lags())
    };
    assert_eq!((unknown, *on), (&ReplicaLag { on: node(1), versions: None }, node(2)));
    assert!((36..=40).contains(versions), "{versions}");
    assert_eq!(ring.member(1).replica_lags(), []);

    ring.overrides.clear();
    ring.run(4);
    assert_eq!(ring.member(3).replica_lags(), []);
}

#[test]
fn a_node_that_is_down_since_the_ring_restarted_is_in_the_ring() {
    let mut ring = Ring::new(3, 4);
    ring.lose_state(3);
    ring.run(5);
    assert_eq!((ring.member(3).status(), ring.member(3).token_count()), (Status::Normal, 4));
    assert_eq!(ring.is_up(3), None);
    assert_eq!([ring.member(1).replica_lags(), ring.member(2).replica_lags()], [[], []]);
    assert_eq!(ring.run(60), [(node(3), Change::Silent)]);
    ring.start(3, 3, "NORMAL,1");
    assert_eq!(ring.run(3), [(node(3), Change::Heard)]);
}

#[test]
fn the_captured_placeholders_are_ring_members() {
    let mut observer = Observer::new(identity(), vec![node(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node(1), message("node_ack_empty_states"));
    let placeholders: Vec<_> =
        observer.members().values().filter(|member| member.generation() == 0).collect();
    assert!(!placeholders.is_empty());
    assert!(placeholders.iter().all(|member| member.is_in_ring() && member.value(value::HOST_ID).is_some()));
}

#[test]
fn an_observer_that_is_cut_off_declares_nobody_down() {
    let mut ring = Ring::observed(3);
    ring.cut_off = (1..=3).map(node).collect();
    assert_eq!(ring.run(DISCONNECT_AFTER.as_secs() + 1), []);
    assert!(!ring.observer.is_connected());
    ring.sent.clear();
    assert_eq!(ring.run(100), []);
    assert_eq!([1, 2, 3].map(|number| ring.is_up(number)), [None; 3]);
    assert!(ring.sent.iter().all(|syn| !syn.is_full_fetch), "a node may be queuing its replies");

    // Node 3 has a newer heartbeat than the observer knows, but that is no sign of life.
    ring.kill(3);
    ring.run(100);
    ring.cut_off.clear();
    assert_eq!(ring.run(3), []);
    assert_eq!([1, 2, 3].map(|number| ring.is_up(number)), [Some(true), Some(true), None]);
    assert_eq!(ring.run(SILENCE_TIMEOUT.as_secs()), [(node(3), Change::Silent)]);
}

#[test]
fn a_paused_observer_declares_nobody_down() {
    let mut ring = Ring::observed(3);
    ring.now += Duration::from_secs(600);
    assert_eq!(ring.run(30), []);
    assert_eq!(ring.is_up(3), Some(true));
}

#[test]
fn the_observer_reconnects_after_the_whole_ring_was_stopped() {
    let mut ring = Ring::observed(3);
    for number in 1..=3 {
        ring.set_status(number, "shutdown,true");
    }
    ring.run(2);
    for number in 1..=3 {
        ring.lose_state(number);
    }
    assert_eq!(ring.run(600), []);

    // The seed stays down at first.
    ring.start(2, 2, "NORMAL,1");
    assert_eq!(ring.run(3), [(node(2), Change::Restarted)]);
    assert_eq!(ring.run(200), []);
    assert_eq!([1, 2, 3].map(|number| ring.is_up(number)), [Some(false), Some(true), Some(false)]);
    assert_eq!(ring.member(2).replica_lags(), []);
    ring.start(1, 1, "NORMAL,1");
    assert_eq!(ring.run(30), [(node(1), Change::Restarted)]);
}

#[test]
fn the_observer_follows_a_ring_that_returns_at_other_addresses() {
    let mut ring = Ring::observed(2);
    ring.running.clear();
    ring.gossip.clear();
    ring.run(60);
    ring.start(11, 1, "NORMAL,1");
    ring.start(12, 2, "NORMAL,1");
    ring.observer.set_seeds(vec![node(11)]);
    let expected = [
        (node(11), Change::Met(Status::Normal)),
        (node(12), Change::Met(Status::Normal)),
        (node(1), status(Status::Normal, Status::Removed)),
        (node(2), status(Status::Normal, Status::Removed)),
    ];
    assert_eq!(ring.run(3), expected);
}

#[test]
fn a_connected_observer_ignores_strangers_and_empty_replies() {
    let mut observer = connected();
    let stranger = Body::Ack { requests: Vec::new(), states: vec![(node(77), Default::default())] };
    observer.handle_message(Duration::ZERO, node(77), Message::new(1, stranger));
    assert_eq!(observer.members().len(), 3);

    let mut observer = Observer::new(identity(), vec![node(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node(1), message("node_ack_in_shadow_round"));
    assert!(!observer.is_connected());
}
