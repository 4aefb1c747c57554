use std::time::Duration;

use super::fetches::{Bulk, Source};
use super::*;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::rumor::{MAX_TRACKED_OWNERS, OfferingPeer, RumorClass};
use crate::protocol::transfer::scheduler::Subject;
use crate::state::cluster::tests::{delta_with_one_write, single_node_cluster};
use crate::types::snapshot::MemberState;

const RETRY_DELAY: Duration = Duration::from_millis(15);
const CLASS: RumorClass = RumorClass::MembershipAndKeys;
const SLOW_PEER: u16 = 9;

fn offering_peer(port: u16) -> OfferingPeer {
    let address = ([10, 0, 0, 1], port).into();
    OfferingPeer { id: NodeId(port.into()), address, offer_token: port.into(), is_validated: true }
}

/// Returns round-trip times of almost a second for the [`SLOW_PEER`], and of a few milliseconds for the others.
fn rtts() -> RttEstimator {
    let mut rtts = RttEstimator::default();
    for (peer, millis, count) in [(1, 1, 1), (SLOW_PEER, 1_000, 4), (1, 1, 40)] {
        for _ in 0..count {
            rtts.record_sample(NodeId(peer.into()), Duration::from_millis(millis), Duration::from_secs(1));
        }
    }
    rtts
}

fn offer(needs: &mut Needs, entry: &DigestEntry, peer: u16, millis: u64) -> bool {
    needs.record_offer(CLASS, entry, offering_peer(peer), at_millis(millis), RETRY_DELAY, &rtts())
}

fn source(peer: u64, held: DigestEntry) -> Source {
    Source { peer: NodeId(peer), address: ([10, 0, 0, 1], 1).into(), held, heard_at: at_millis(0) }
}

fn version(version: u64) -> DigestEntry {
    delta_with_one_write("ann", version).digest_entry()
}

fn at_millis(millis: u64) -> Moment {
    Moment::default() + Duration::from_millis(millis)
}

fn apply(needs: &mut Needs, cluster: &mut Cluster, version: u64, now: Moment) {
    let delta = delta_with_one_write("ann", version);
    cluster.apply_delta(&delta, now, Duration::from_secs(1));
    needs.on_update(cluster, delta.owner, now);
}

#[test]
fn update_requests_rotate_among_offering_peers_until_retry_limit() {
    let mut needs = Needs::default();
    assert!(offer(&mut needs, &version(2), 1, 0));
    assert!(!offer(&mut needs, &version(2), 2, 1));
    assert!(needs.poll_due_update_requests(at_millis(14), RETRY_DELAY, 3, &rtts()).is_empty());
    for (now, expected_port) in [(15, 2), (34, 1)] {
        let requests = needs.poll_due_update_requests(at_millis(now), RETRY_DELAY, 3, &rtts());
        assert_eq!(requests, BTreeMap::from([((offering_peer(expected_port), CLASS), vec![version(2).id])]));
    }
    assert!(needs.poll_due_update_requests(at_millis(57), RETRY_DELAY, 3, &rtts()).is_empty());
    assert!(needs.by_owner.is_empty(), "it is given up");
    assert_eq!(needs.next_pull_at(), None);
}

#[test]
fn slow_peer_is_asked_once_per_round_trip_but_delays_no_other() {
    let mut needs = Needs::default();
    let asked_at = |needs: &mut Needs, millis| {
        let requests = needs.poll_due_update_requests(at_millis(millis), RETRY_DELAY, 12, &rtts());
        Vec::from_iter(requests.keys().map(|(peer, _)| peer.address.port()))
    };
    needs.record_lag(version(2), at_millis(0));
    assert!(offer(&mut needs, &version(2), SLOW_PEER, 0));
    assert!((1..1_000).all(|millis| asked_at(&mut needs, millis).is_empty()));
    // The response says that the update is too large for a datagram.
    needs.stop_awaiting_update(version(2).id);
    assert!(!offer(&mut needs, &version(3), SLOW_PEER, 1_000));
    assert_eq!(asked_at(&mut needs, 1_500), [SLOW_PEER]);
    assert!(asked_at(&mut needs, 1_600).is_empty());
    offer(&mut needs, &version(3), 1, 1_600);
    assert_eq!(asked_at(&mut needs, 1_615), [1]);
}

#[test]
fn health_polls_slow_down_only_if_all_sources_are_slow() {
    for (peers, expected_count) in [(&[SLOW_PEER][..], 2), (&[SLOW_PEER, 1], 6)] {
        let mut needs = Needs::default();
        for &peer in peers {
            needs.poll_health(NodeId(peer.into()), &version(2), at_millis(0));
        }
        let held = (version(1).generation, version(1).max);
        let mut request_count = 0;
        for now in (0..1_500).step_by(125).map(at_millis) {
            for owner in needs.due_health_polls(now) {
                let peer =
                    needs.step_health_poll(owner, held, true, now, Duration::from_millis(250), &rtts());
                request_count += usize::from(peer.is_some());
            }
        }
        assert_eq!(request_count, expected_count);
    }
}

#[test]
fn each_reason_ends_at_its_own_target() {
    let mut needs = Needs::default();
    let mut cluster = single_node_cluster("bob", 9);
    let subject = Subject::Owner(version(1).id);
    needs.set_join_targets([version(1)]);
    needs.set_join_targets([version(3)]);
    offer(&mut needs, &version(2), 1, 0);
    needs.request_fetch(source(1, version(3)), Bulk::Oversized);
    needs.add_source(source(2, version(2)));
    assert!(!needs.has_reached_join_targets());

    apply(&mut needs, &mut cluster, 1, at_millis(7));
    assert!(needs.has_reached_join_targets());
    assert_eq!(needs.next_pull_at(), Some(at_millis(7)), "the rest is requested at once");
    assert_eq!(needs.sources(subject).len(), 2);

    apply(&mut needs, &mut cluster, 2, at_millis(8));
    assert_eq!(needs.next_pull_at(), None);
    assert_eq!(needs.sources(subject).len(), 1);

    apply(&mut needs, &mut cluster, 3, at_millis(9));
    assert!(needs.by_owner.is_empty());
    assert_eq!(needs.subjects_to_fetch().count(), 0);
}

#[test]
fn lag_is_the_time_that_an_update_takes_even_if_the_owner_keeps_writing() {
    let mut needs = Needs::default();
    let mut cluster = single_node_cluster("bob", 9);
    apply(&mut needs, &mut cluster, 1, at_millis(0));
    cluster.set_member_state(version(1).id, MemberState::Live);
    needs.record_lag(version(2), at_millis(0));
    for (arriving, second, expected_seconds) in [(2, 1, 1), (3, 2, 1), (4, 42, 40), (5, 43, 1)] {
        let now = at_millis(second * 1_000);
        needs.record_lag(version(arriving + 1), now);
        apply(&mut needs, &mut cluster, arriving, now);
        assert_eq!(needs.lags(&cluster, now).next().unwrap().1.as_secs(), expected_seconds);
    }
    apply(&mut needs, &mut cluster, 6, at_millis(99_000));
    assert_eq!(needs.lags(&cluster, at_millis(99_000)).count(), 0);
}

#[test]
fn claims_about_unknown_owners_fill_a_bounded_table() {
    let mut needs = Needs::default();
    let cluster = single_node_cluster("bob", 9);
    for id in 0..3_000 {
        let entry = DigestEntry { id: NodeId(id), ..version(1) };
        offer(&mut needs, &entry, 1, 0);
        needs.request_fetch(source(id, entry), Bulk::Oversized);
        needs.request_full_fetch(source(id, entry));
        needs.add_source(source(id, entry));
        needs.on_peer_cannot_fetch(&cluster, entry, Moment::default(), Duration::ZERO);
    }
    assert_eq!(needs.by_owner.len(), MAX_TRACKED_OWNERS);
    assert_eq!(needs.sources(Subject::Everything).len(), 8);
}

#[test]
fn a_join_follows_truncated_deltas_for_three_passes() {
    let mut needs = Needs::default();
    let mut cluster = single_node_cluster("bob", 9);
    needs.set_join_targets([version(1)]);
    for arriving in 1..=4 {
        needs.on_partial_state(version(arriving + 1), at_millis(0));
        apply(&mut needs, &mut cluster, arriving, at_millis(0));
        assert_eq!(needs.has_reached_join_targets(), arriving == 4);
    }
}

#[test]
fn a_join_stops_waiting_for_the_rest_of_a_delta_that_nobody_sends() {
    let mut needs = Needs::default();
    needs.set_join_targets([]);
    needs.on_partial_state(version(9), at_millis(2));
    needs.abandon_partial_states(at_millis(2));
    assert!(!needs.has_reached_join_targets());
    needs.abandon_partial_states(at_millis(3));
    assert!(needs.has_reached_join_targets());
}
