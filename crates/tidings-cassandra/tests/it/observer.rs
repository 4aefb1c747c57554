//! Tests which messages the observer sends, and which events and member states it derives from the replies.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_cassandra::{
    Body, Change, DISCONNECT_AFTER, Message, Observer, ReplicaLag, SILENCE_TIMEOUT, Status, value,
};

use crate::captured_traffic::captured_message;
use crate::simulated_ring::{SimulatedRing, node_address, observer_identity};

/// Returns an observer that has received the full gossip state of a real three-node cluster, replayed from
/// captured traffic.
pub(crate) fn connected_observer() -> Observer {
    let mut observer = Observer::new(observer_identity(), vec![node_address(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node_address(1), captured_message("node_ack_full_state"));
    observer
}

fn status_change(from: Status, to: Status) -> Change {
    Change::Status { from, to }
}

#[test]
fn fetching_the_full_state_discovers_all_members() {
    let mut observer = connected_observer();
    let events: Vec<_> =
        std::iter::from_fn(|| observer.poll_event()).map(|event| (event.node, event.change)).collect();
    assert_eq!(events, [1, 2, 3].map(|node_number| (node_address(node_number), Change::Met(Status::Normal))));
    let responder = &observer.members()[&node_address(1)];
    assert_eq!(responder.value(value::DC).as_deref(), Some("datacenter1"));
    assert_eq!(responder.value(value::NATIVE_ADDRESS).as_deref(), Some("127.0.0.1:9042"));
    assert_eq!((responder.token_count(), responder.is_up(Duration::ZERO, SILENCE_TIMEOUT)), (1, Some(true)));
    let other_member = &observer.members()[&node_address(2)];
    assert_eq!(other_member.is_up(Duration::ZERO, SILENCE_TIMEOUT), None, "its heartbeat may be an old one");
}

#[test]
fn never_replies_to_requests_from_nodes() {
    let mut observer = connected_observer();
    for capture_name in
        ["node_gossip_digest_syn_0", "node_echo_req_0", "node_schema_version_req", "node_ack_to_observer_0"]
    {
        observer.handle_message(Duration::ZERO, node_address(2), captured_message(capture_name));
        assert_eq!(observer.poll_send(), None, "{capture_name}");
    }
}

#[test]
fn polling_a_thousand_nodes_uses_little_bandwidth() {
    let mut ring = SimulatedRing::new(1_000, 256);
    assert_eq!(ring.run_for_secs(2).len(), 1_000);
    ring.sent_syns.clear();
    assert_eq!(ring.run_for_secs(60), []);
    let (fetches, polls): (Vec<_>, Vec<_>) = ring.sent_syns.iter().partition(|syn| syn.is_full_fetch);
    assert_eq!((polls.len(), fetches.len()), (60, 3));
    assert_eq!(polls.iter().map(|poll| poll.to).collect::<BTreeSet<_>>().len(), 60, "the nodes take turns");
    assert_eq!(fetches.iter().map(|fetch| fetch.to).collect::<BTreeSet<_>>().len(), 3);
    for poll in polls {
        assert!(poll.syn_bytes < 15_200 && poll.reply_bytes < 19_200, "{poll:?}");
    }
    assert!(fetches.iter().all(|fetch| fetch.reply_bytes < 4_000_000), "{fetches:?}");
}

#[test]
fn survey_mode_polls_each_of_a_thousand_nodes_within_five_seconds() {
    let mut ring = SimulatedRing::new(1_000, 1);
    for node_number in 901..=1_000 {
        ring.kill_node(node_number);
    }
    ring.observer.start_survey();
    ring.run_for_secs(5);
    assert_eq!(ring.observer.members().values().filter(|member| member.has_answered()).count(), 900);
}

#[test]
fn reports_a_crash_once_after_the_silence_timeout() {
    for ring_size in [2, 3, 100] {
        let mut ring = SimulatedRing::with_connected_observer(ring_size);
        ring.kill_node(1);
        assert_eq!(ring.run_for_secs(SILENCE_TIMEOUT.as_secs() - 2), [], "{ring_size} nodes");
        assert_eq!(ring.run_for_secs(3), [(node_address(1), Change::Silent)], "{ring_size} nodes");
        assert_eq!(ring.run_for_secs(60), [], "{ring_size} nodes");
        // The node was only paused.
        ring.running_nodes.insert(node_address(1));
        assert_eq!(ring.run_for_secs(2), [(node_address(1), Change::Heard)], "{ring_size} nodes");
    }
}

#[test]
fn gossiped_heartbeats_keep_unreachable_nodes_marked_up() {
    let mut ring = SimulatedRing::with_connected_observer(100);
    ring.unreachable_nodes = (1..=50).map(node_address).collect();
    for _ in 0..120 {
        assert_eq!(ring.run_for_secs(1), []);
        assert!(ring.observer.is_connected());
    }
}

#[test]
fn emits_an_event_for_each_status_change() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.set_status(2, "LEAVING,1");
    assert_eq!(ring.run_for_secs(3), [(node_address(2), status_change(Status::Normal, Status::Leaving))]);
    ring.set_status(2, "LEFT,1,1795680000000");
    ring.kill_node(2);
    assert_eq!(ring.run_for_secs(3), [(node_address(2), status_change(Status::Leaving, Status::Left))]);
    ring.start_node(3, 3, "NORMAL,1");
    assert_eq!(ring.run_for_secs(3), [(node_address(3), Change::Restarted)]);
    ring.shut_down_node(3);
    assert_eq!(ring.run_for_secs(30), [(node_address(3), status_change(Status::Normal, Status::Shutdown))]);
    ring.start_node(3, 3, "NORMAL,1");
    assert_eq!(ring.run_for_secs(3), [(node_address(3), Change::Restarted)]);
}

#[test]
fn removing_a_stopped_node_is_reported() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.shut_down_node(3);
    ring.run_for_secs(3);
    // `nodetool removenode` writes the status in a new generation.
    ring.start_node(3, 3, "removed,99999999-0000-4000-8000-000000000003,1795680000000");
    ring.kill_node(3);
    assert_eq!(ring.run_for_secs(3), [(node_address(3), status_change(Status::Shutdown, Status::Removed))]);
}

#[test]
fn a_restarting_node_stays_in_the_ring() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.start_node_without_status(3);
    assert_eq!(ring.run_for_secs(3), [(node_address(3), Change::Restarted)]);
    assert!(ring.member(3).is_in_ring());
}

#[test]
fn reports_added_replaced_and_forgotten_nodes_within_thirty_seconds() {
    for fetch_phase_secs in 0..20 {
        let mut ring = SimulatedRing::with_connected_observer(3);
        ring.kill_node(3);
        ring.run_for_secs(20 + fetch_phase_secs);
        ring.start_node(4, 3, "BOOT_REPLACE,127.0.0.3:7000");
        ring.full_fetches_to_drop = 1;
        assert_eq!(
            ring.run_for_secs(30),
            [(node_address(4), Change::Met(Status::Joining))],
            "phase {fetch_phase_secs}"
        );

        // Cassandra keeps gossiping the replaced node for a while, as if it were only down.
        ring.set_status(4, "NORMAL,1");
        let expected = [
            (node_address(4), status_change(Status::Joining, Status::Normal)),
            (node_address(3), status_change(Status::Normal, Status::Removed)),
        ];
        assert_eq!(ring.run_for_secs(3), expected, "phase {fetch_phase_secs}");
        assert_eq!(ring.run_for_secs(60), [], "phase {fetch_phase_secs}");

        ring.gossip_states.remove(&node_address(3));
        assert_eq!(ring.run_for_secs(30), [(node_address(3), Change::Forgotten)], "phase {fetch_phase_secs}");
    }
}

#[test]
fn observer_keeps_a_member_forgotten_by_only_one_node() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.kill_node(3);
    ring.per_node_state_overrides.insert((node_address(1), node_address(3)), None);
    assert_eq!(ring.run_for_secs(200), [(node_address(3), Change::Silent)]);
}

#[test]
fn reports_replica_lag_for_a_node_with_outdated_state() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    let stale_state = ring.state_mut(2).clone();
    ring.per_node_state_overrides.insert((node_address(3), node_address(2)), Some(stale_state));
    ring.per_node_state_overrides.insert((node_address(3), node_address(1)), None);
    ring.run_for_secs(40);
    let [missing_state_lag, ReplicaLag { on: lagging_on, versions: Some(missing_versions) }] =
        ring.member(3).replica_lags()
    else {
        panic!("{:?}", ring.member(3).replica_lags())
    };
    assert_eq!(
        (missing_state_lag, *lagging_on),
        (&ReplicaLag { on: node_address(1), versions: None }, node_address(2))
    );
    assert!((36..=40).contains(missing_versions), "{missing_versions}");
    assert_eq!(ring.member(1).replica_lags(), []);

    ring.per_node_state_overrides.clear();
    ring.run_for_secs(4);
    assert_eq!(ring.member(3).replica_lags(), []);
}

#[test]
fn down_node_remains_a_ring_member_after_a_cluster_restart() {
    let mut ring = SimulatedRing::new(3, 4);
    ring.stop_node_with_placeholder_state(3);
    ring.run_for_secs(5);
    assert_eq!((ring.member(3).status(), ring.member(3).token_count()), (Status::Normal, 4));
    assert_eq!(ring.is_up(3), None);
    assert_eq!([ring.member(1).replica_lags(), ring.member(2).replica_lags()], [[], []]);
    assert_eq!(ring.run_for_secs(60), [(node_address(3), Change::Silent)]);
    ring.start_node(3, 3, "NORMAL,1");
    assert_eq!(ring.run_for_secs(3), [(node_address(3), Change::Heard)]);
}

#[test]
fn captured_placeholder_states_count_as_ring_members() {
    let mut observer = Observer::new(observer_identity(), vec![node_address(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node_address(1), captured_message("node_ack_empty_states"));
    let placeholders: Vec<_> =
        observer.members().values().filter(|member| member.generation() == 0).collect();
    assert!(!placeholders.is_empty());
    assert!(placeholders.iter().all(|member| member.is_in_ring() && member.value(value::HOST_ID).is_some()));
}

#[test]
fn disconnected_observer_marks_no_node_down() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.unreachable_nodes = (1..=3).map(node_address).collect();
    assert_eq!(ring.run_for_secs(DISCONNECT_AFTER.as_secs() + 1), []);
    assert!(!ring.observer.is_connected());
    ring.sent_syns.clear();
    assert_eq!(ring.run_for_secs(100), []);
    assert_eq!([1, 2, 3].map(|node_number| ring.is_up(node_number)), [None; 3]);
    assert!(ring.sent_syns.iter().all(|syn| !syn.is_full_fetch), "a node may be queuing its replies");

    // Node 3 has a newer heartbeat than the observer knows, but that does not show that it is still running.
    ring.kill_node(3);
    ring.run_for_secs(100);
    ring.unreachable_nodes.clear();
    assert_eq!(ring.run_for_secs(3), []);
    assert_eq!([1, 2, 3].map(|node_number| ring.is_up(node_number)), [Some(true), Some(true), None]);
    assert_eq!(ring.run_for_secs(SILENCE_TIMEOUT.as_secs()), [(node_address(3), Change::Silent)]);
}

#[test]
fn paused_observer_marks_no_node_down() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    ring.now += Duration::from_secs(600);
    assert_eq!(ring.run_for_secs(30), []);
    assert_eq!(ring.is_up(3), Some(true));
}

#[test]
fn the_observer_reconnects_after_the_whole_ring_was_stopped() {
    let mut ring = SimulatedRing::with_connected_observer(3);
    for node_number in 1..=3 {
        ring.set_status(node_number, "shutdown,true");
    }
    ring.run_for_secs(2);
    for node_number in 1..=3 {
        ring.stop_node_with_placeholder_state(node_number);
    }
    assert_eq!(ring.run_for_secs(600), []);

    // The seed stays down at first.
    ring.start_node(2, 2, "NORMAL,1");
    assert_eq!(ring.run_for_secs(3), [(node_address(2), Change::Restarted)]);
    assert_eq!(ring.run_for_secs(200), []);
    assert_eq!([1, 2, 3].map(|node_number| ring.is_up(node_number)), [Some(false), Some(true), Some(false)]);
    assert_eq!(ring.member(2).replica_lags(), []);
    ring.start_node(1, 1, "NORMAL,1");
    assert_eq!(ring.run_for_secs(30), [(node_address(1), Change::Restarted)]);
}

#[test]
fn observer_rediscovers_the_ring_at_new_addresses() {
    let mut ring = SimulatedRing::with_connected_observer(2);
    ring.running_nodes.clear();
    ring.gossip_states.clear();
    ring.run_for_secs(60);
    ring.start_node(11, 1, "NORMAL,1");
    ring.start_node(12, 2, "NORMAL,1");
    ring.observer.set_seeds(vec![node_address(11)]);
    let expected = [
        (node_address(11), Change::Met(Status::Normal)),
        (node_address(12), Change::Met(Status::Normal)),
        (node_address(1), status_change(Status::Normal, Status::Removed)),
        (node_address(2), status_change(Status::Normal, Status::Removed)),
    ];
    assert_eq!(ring.run_for_secs(3), expected);
}

#[test]
fn ignores_acks_from_unknown_nodes_and_empty_acks() {
    let mut observer = connected_observer();
    let unsolicited_ack =
        Body::Ack { requests: Vec::new(), states: vec![(node_address(77), Default::default())] };
    observer.handle_message(Duration::ZERO, node_address(77), Message::new(1, unsolicited_ack));
    assert_eq!(observer.members().len(), 3);

    let mut observer = Observer::new(observer_identity(), vec![node_address(1)], Duration::ZERO);
    observer.handle_message(Duration::ZERO, node_address(1), captured_message("node_ack_in_shadow_round"));
    assert!(!observer.is_connected());
}
