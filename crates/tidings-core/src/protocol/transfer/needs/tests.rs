use std::time::Duration;

use super::fetches::{Bulk, Source};
use super::*;
use crate::protocol::rumor::{MAX_TRACKED_OWNERS, OfferingPeer, RumorClass};
use crate::protocol::transfer::scheduler::Subject;
use crate::state::cluster::tests::{delta_with_one_write, single_node_cluster};
use crate::types::snapshot::MemberState;

const RETRY_DELAY: Duration = Duration::from_millis(15);
const CLASS: RumorClass = RumorClass::MembershipAndKeys;

fn offering_peer(port: u16) -> OfferingPeer {
    OfferingPeer { address: ([10, 0, 0, 1], port).into(), offer_token: port.into(), is_validated: true }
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
    assert!(needs.record_offer(CLASS, &version(2), offering_peer(1), at_millis(15)));
    assert!(!needs.record_offer(CLASS, &version(2), offering_peer(2), at_millis(16)));
    assert!(needs.poll_due_update_requests(at_millis(14), RETRY_DELAY, 3).is_empty());
    for (now, expected_port) in [(15, 2), (34, 1)] {
        let requests = needs.poll_due_update_requests(at_millis(now), RETRY_DELAY, 3);
        assert_eq!(requests, BTreeMap::from([((offering_peer(expected_port), CLASS), vec![version(2).id])]));
    }
    assert!(needs.poll_due_update_requests(at_millis(57), RETRY_DELAY, 3).is_empty());
    assert!(needs.by_owner.is_empty(), "it is given up");
    assert_eq!(needs.next_pull_at(), None);
}

#[test]
fn each_reason_ends_at_its_own_target() {
    let mut needs = Needs::default();
    let mut cluster = single_node_cluster("bob", 9);
    let subject = Subject::Owner(version(1).id);
    needs.set_join_targets([version(1)]);
    needs.set_join_targets([version(3)]);
    needs.record_offer(CLASS, &version(2), offering_peer(1), at_millis(15));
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
        needs.record_offer(CLASS, &entry, offering_peer(1), at_millis(1));
        needs.request_fetch(source(id, entry), Bulk::Oversized);
        needs.request_full_fetch(source(id, entry));
        needs.add_source(source(id, entry));
        needs.on_peer_cannot_fetch(&cluster, entry);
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
