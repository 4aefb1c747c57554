//! Tests of health notices. [`Network`] checks at every step that lookups never return to an older value.

use std::time::Duration;

use super::test_network::{Datagram, Network, OWNER, address, encoded_len, name};
use crate::internal::{Body, DeltaSpan, DigestEntry, SimulatorHooks};
use crate::state::outbox::build_message;
use crate::wire::health_notice::{Cursor, HealthNotice, NoticeBody, Page, PageEnd, PageRequest};
use crate::{Entry, Generation, Key, Lifetime, Value, Version};

const WEB: &str = "service/web/1";
const DB: &str = "service/db/1";

/// Returns a line of `count` nodes, all of whose replicas show `WEB` and `DB` as passing.
fn registered(count: usize) -> Network {
    let mut network = Network::line(count, 1);
    network.write(WEB, Some("passing"));
    network.write(DB, Some("passing"));
    network.deliver_backlog();
    network
}

fn restart_owner(network: &mut Network) {
    let generation = Generation(network.nodes[OWNER].generation().0 + 1);
    network.nodes[OWNER].begin_incarnation(network.now, generation);
}

/// Builds a notice from node `from` to node `to`, which echoes the right token if `is_solicited`.
fn forge(network: &Network, [from, to]: [usize; 2], is_solicited: bool, body: NoticeBody) -> Datagram {
    let token = network.nodes[to].address_validator.rumor_token(address(from), network.now.moment);
    let notice = HealthNotice { echo: if is_solicited { token } else { !token }, body: Box::new(body) };
    let message = build_message(&network.nodes[from].cluster, 0, Body::HealthNotice(notice));
    Datagram { from, to, message }
}

fn forged_page(network: &Network, key: &str, version: u64) -> NoticeBody {
    let max = Version(version);
    NoticeBody::Page(Page {
        revision: DigestEntry { id: name(OWNER).id(), generation: network.nodes[OWNER].generation(), max },
        gc: Version(0),
        start: Cursor::after_version(Version(0)),
        entries: vec![(Key::new(key).unwrap(), Entry::new(Some(Value::from("forged")), max))],
        is_value_cut: false,
        end: PageEnd::Complete,
        owner_address: None,
    })
}

#[test]
fn changes_pass_through_lagging_relays_and_leave_replicas_alone() {
    let mut network = registered(4);
    let replica = network.nodes[3].replica(name(OWNER).id()).cloned();
    network.write("service/web/1/load", Some("7"));
    for value in [Some("failing"), Some("passing"), None, Some("back")] {
        network.write(WEB, value);
        network.run(1_500);
        assert_eq!(network.lookup(3, WEB).as_deref(), value);
    }
    assert_eq!(network.nodes[3].replica(name(OWNER).id()), replica.as_ref());
    assert_eq!(network.lookup(3, "service/web/1/load"), None);
}

#[test]
fn nothing_is_sent_or_kept_unless_a_node_lags() {
    let mut network = registered(3);
    for _ in 0..50 {
        network.write(WEB, Some("passing"));
        network.run(100);
        network.deliver_backlog();
    }
    assert!(network.notices.is_empty());

    network.write(WEB, Some("failing"));
    network.run(2_000);
    network.deliver_backlog();
    assert!(!std::mem::take(&mut network.notices).is_empty());
    network.run(35_000);
    assert!(network.notices.is_empty());
    assert!(
        network
            .nodes
            .iter()
            .all(|node| node.health.owners.is_empty() && !node.transfers.needs.has_health_polls())
    );
}

#[test]
fn reordered_notices_and_deltas_of_a_flapping_instance_keep_the_newest_state() {
    let mut network = registered(2);
    let mut deltas = Vec::new();
    for value in [Some("failing"), Some("passing"), None, Some("passing"), None] {
        network.write(WEB, value);
        deltas.push(network.next_delta(1, usize::MAX));
        network.run(1_000);
    }
    for notice in network.notices.clone().iter().rev() {
        network.deliver(notice);
        assert_eq!(network.lookup(1, WEB), None);
    }
    for delta in deltas {
        network.apply(1, delta);
        assert_eq!(network.lookup(1, WEB), None);
    }
}

#[test]
fn withdrawal_outlasts_a_delta_that_skips_it() {
    let mut network = registered(2);
    network.write(WEB, Some("failing"));
    network.run(1_000);
    network.write("small", Some("1"));
    network.write("large", Some(&"x".repeat(5_000)));
    network.write(WEB, Some("maintenance"));
    network.loss_percent = 100;
    network.apply(1, network.next_delta(1, 1_000));
    assert_eq!(network.lookup(1, "small").unwrap(), "1");
    network.run(60_000);
    assert_eq!(network.nodes[1].value(&name(OWNER), WEB).unwrap().1.value, "passing");
    assert_eq!(network.lookup(1, WEB).unwrap(), "failing");
}

#[test]
fn deregistration_arrives_although_its_tombstone_was_collected() {
    for restarts in [false, true] {
        let mut network = registered(3);
        network.write(WEB, None);
        if restarts {
            restart_owner(&mut network);
        }
        network.nodes[OWNER].collect_tombstones(network.now);
        assert_eq!(network.next_delta(2, usize::MAX).unwrap().span, DeltaSpan::Reset);
        network.run(1_500);
        assert_eq!(network.lookup(2, WEB), None);
        assert_eq!(network.lookup(2, DB).unwrap(), "passing");
    }
}

#[test]
fn restart_ends_the_notices_of_the_earlier_incarnation() {
    let mut network = registered(2);
    network.write(WEB, Some("drained"));
    network.run(1_000);
    assert_eq!(network.lookup(1, WEB).unwrap(), "drained");
    network.write(WEB, Some("passing"));
    restart_owner(&mut network);
    network.deliver_backlog();
    for notice in network.notices.clone() {
        network.deliver(&notice);
    }
    assert_eq!(network.lookup(1, WEB).unwrap(), "passing");
}

#[test]
fn newest_change_overtakes_a_long_listing_that_survives_loss() {
    let mut network = registered(2);
    let instances =
        (0..400).map(|id| (Key::new(&format!("service/many/{id}")).unwrap(), Value::from([7; 100])));
    network.nodes[OWNER].set(network.now, instances).unwrap();
    let numbers: Vec<_> = (0..2_000).map(|number| number.to_string()).collect();
    network.write(&format!("service/{}/{}", "s".repeat(68), "i".repeat(63)), Some(&numbers.concat()));
    network.write(WEB, Some("failing"));
    network.run(500);
    assert_eq!(network.lookup(1, WEB).unwrap(), "failing");
    assert!(network.lookup_all(1).len() < 200);
    network.loss_percent = 10;
    network.run(20_000);
    assert_eq!(network.lookup_all(1), network.lookup_all(OWNER));
}

#[test]
fn value_from_a_notice_expires_and_stays_expired() {
    let mut network = registered(2);
    let pair = (Key::new(WEB).unwrap(), Value::from("brief"));
    network.nodes[OWNER]
        .set_with_lifetime(network.now, [pair], Lifetime::ttl(Duration::from_secs(2)))
        .unwrap();
    let late_delta = network.next_delta(1, usize::MAX);
    network.run(1_900);
    assert_eq!(network.lookup(1, WEB).unwrap(), "brief");
    network.run(200);
    assert_eq!(network.lookup(1, WEB), None);
    network.apply(1, late_delta);
    assert_eq!(network.lookup(1, WEB), None);
}

#[test]
fn receipt_confirms_only_what_lookups_show() {
    let mut network = registered(3);
    network.write(WEB, Some("drained"));
    let revision = network.nodes[OWNER].health_revision(name(OWNER).id());
    for is_confirmed in [false, true] {
        assert_eq!(network.lookup(2, WEB).unwrap() == "drained", is_confirmed);
        network.nodes[OWNER].request_health_receipts(network.now, &[name(2)]);
        network.run(1_500);
        assert_eq!(network.nodes[OWNER].health_receipt(&name(2)) == revision, is_confirmed);
    }
}

#[test]
fn unsolicited_and_implausible_responses_are_ignored() {
    let mut network = registered(2);
    for (is_solicited, version) in [(false, 9), (true, u64::MAX / 4)] {
        network.deliver(&forge(&network, [OWNER, 1], is_solicited, forged_page(&network, WEB, version)));
        assert_eq!(network.lookup(1, WEB).unwrap(), "passing");
    }
    network.deliver(&forge(&network, [1, OWNER], true, forged_page(&network, WEB, 9)));
    assert_eq!(network.lookup(OWNER, WEB).unwrap(), "passing");

    let current = network.nodes[OWNER].cluster.digest_entry(name(OWNER).id());
    for (is_solicited, max) in [(false, current.max), (true, Version(99))] {
        let receipt = NoticeBody::Receipt(DigestEntry { max, ..current });
        network.deliver(&forge(&network, [1, OWNER], is_solicited, receipt));
        assert_eq!(network.nodes[OWNER].health_receipt(&name(1)), None);
    }
}

#[test]
fn owner_refutes_a_version_that_it_never_wrote() {
    let mut network = registered(3);
    network.deliver(&forge(&network, [1, 2], true, forged_page(&network, WEB, 1_000_000)));
    assert_eq!(network.lookup(2, WEB).unwrap(), "forged");
    network.run(30_000);
    assert_eq!(network.lookup(2, WEB).unwrap(), "passing");
}

#[test]
fn peer_cannot_grow_a_view_beyond_the_limits() {
    let mut network = registered(2);
    for version in 10..1_500 {
        let page = forged_page(&network, &format!("service/forged/{version}"), version);
        network.deliver(&forge(&network, [OWNER, 1], true, page));
    }
    assert_eq!(network.lookup_all(1).len(), 2 * network.nodes[1].config().max_keys + 1);
}

#[test]
fn unvalidated_address_gets_at_most_three_times_its_bytes() {
    const STRANGER: usize = 50;
    let mut network = registered(2);
    network.write(DB, Some(&"x".repeat(9_000)));
    network.write(WEB, Some("failing"));
    let request =
        PageRequest { revision: DigestEntry::unknown(name(OWNER).id()), page_count: 8, cursor: None };
    let request =
        Datagram { from: STRANGER, ..forge(&network, [1, OWNER], true, NoticeBody::Request(request)) };
    network.deliver(&request);
    let responses = network.take_output(OWNER).into_iter().filter(|datagram| datagram.to == STRANGER);
    let sent_bytes: usize = responses.map(|datagram| encoded_len(&datagram.message)).sum();
    assert!((1..=3 * encoded_len(&request.message)).contains(&sent_bytes), "{sent_bytes}");
}

#[test]
fn node_behind_a_long_queue_serves_few_listings_and_continues_those() {
    let served_peers = |network: &mut Network, cursor: Option<Cursor>| {
        let is_served = |&peer: &usize| {
            let revision = network.nodes[peer].cluster.digest_entry(name(OWNER).id());
            let request = PageRequest { revision, page_count: 3, cursor: cursor.clone() };
            network.deliver(&forge(network, [peer, OWNER], true, NoticeBody::Request(request)));
            network.take_output(OWNER).iter().any(|datagram| datagram.message.body.health_notice().is_some())
        };
        (1..6).filter(is_served).collect::<Vec<_>>()
    };
    let mut network = Network::mesh(6, 1);
    for index in 0..10 {
        network.write(&format!("service/web/{index}"), Some(&"x".repeat(300)));
    }
    assert_eq!(served_peers(&mut network, None), [1, 2, 3, 4, 5]);

    let congestion = &mut network.nodes[OWNER].paths.rtt_estimator.congestion;
    for peer in 1..4 {
        congestion.record_sample(name(peer).id(), Duration::from_secs(1));
        congestion.begin_round(None);
    }
    assert_eq!(served_peers(&mut network, None), [1, 2]);
    assert_eq!(served_peers(&mut network, Some(Cursor::after_version(Version(4)))), [1, 2]);
    assert!(served_peers(&mut network, None).is_empty());

    network.nodes[OWNER].handle_neighbours(network.now, (1..6).map(address).collect());
    assert_eq!(served_peers(&mut network, None), [1, 2, 3, 4, 5]);
}

#[test]
fn lookups_converge_without_going_back_under_random_histories() {
    for seed in 0..30 {
        let mut network = if seed % 2 == 0 { Network::line(4, seed) } else { Network::mesh(4, seed) };
        network.loss_percent = 20;
        let mut deltas = Vec::new();
        for step in 0..150 {
            let key = format!("service/web/{}", network.rng.random_below(20));
            let viewer = 1 + network.rng.random_below(3);
            let size = 1 << network.rng.random_below(10);
            match network.rng.random_below(60) {
                0 => restart_owner(&mut network),
                1..3 => network.nodes[OWNER].collect_tombstones(network.now),
                3..10 if network.lookup(OWNER, &key).is_some() => network.write(&key, None),
                10..16 => deltas.push((viewer, network.next_delta(viewer, 40 * size))),
                16..22 if !deltas.is_empty() => {
                    let (viewer, delta) = deltas.remove(0);
                    network.apply(viewer, delta);
                }
                22..28 if !network.notices.is_empty() => {
                    let replayed = network.rng.pick(&network.notices).unwrap().clone();
                    network.deliver(&replayed);
                }
                28..42 => network.run(250),
                _ => network.write(&key, Some(&step.to_string().repeat(size))),
            }
        }
        network.loss_percent = 0;
        network.run(10_000);
        for viewer in 1..4 {
            assert!(network.lookup_all(viewer) == network.lookup_all(OWNER), "seed {seed}, node {viewer}");
        }
    }
}
