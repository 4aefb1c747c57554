//! Tests of [`Cluster`], and the fixtures that the tests of its submodules share.
use super::*;
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::NodeName;
use crate::types::version::{Generation, Heartbeat};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn at_second(seconds: i64) -> Moment {
    Moment::from_micros(seconds * 1_000_000)
}

pub(super) fn node_id(name: &str) -> NodeId {
    NodeName::new(name).unwrap().id()
}

pub(super) fn heartbeat_state(generation: u64, heartbeat: u64) -> HeartbeatState {
    HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
}

/// Returns the cluster of a node that knows no other node, with a limit of `max_nodes` nodes.
pub(crate) fn single_node_cluster(name: &str, max_nodes: usize) -> Cluster {
    let name = NodeName::new(name).unwrap();
    let id = name.id();
    let now = Moment::default();
    let record =
        NodeRecord { replica: Replica::new(Generation(1)), address: ([10, 0, 0, 1], 1).into(), name };
    let own_endpoint = EndpointState::new(record, Heartbeat(0), now, HeartbeatHistory::new(now, SECOND));
    Cluster::new(id, own_endpoint, StateSize { keys: 9, bytes: 9_999 }, max_nodes)
}

/// Returns a delta with one write of the node `name` in generation 1. The delta for version 1 also introduces
/// the node.
pub(crate) fn delta_with_one_write(name: &str, version: u64) -> Delta {
    let name = NodeName::new(name).unwrap();
    let owner = name.id();
    let introduction = Introduction {
        name,
        address: ([10, 0, 0, 3], 1).into(),
        heartbeat: Heartbeat(1),
        age: Duration::ZERO,
        is_unreachable: false,
    };
    let keyed_entry = (Key::new("key").unwrap(), Entry::new(Some("value".into()), Version(version)));
    Delta {
        owner,
        generation: Generation(1),
        introduction: (version == 1).then_some(introduction),
        span: DeltaSpan::After(Version(version - 1)),
        through: Version(version),
        gc: Version(0),
        max: Version(version),
        entries: vec![keyed_entry],
    }
}

/// Returns a delta with the first write of the node `name` in the generation of `heartbeat`. The delta states
/// that the heartbeat is `age_seconds` old.
pub(super) fn first_delta(name: &str, heartbeat: HeartbeatState, age_seconds: u64) -> Delta {
    let mut delta = delta_with_one_write(name, 1);
    delta.generation = heartbeat.generation;
    let introduction = delta.introduction.as_mut().expect("it is the first write");
    introduction.heartbeat = heartbeat.heartbeat;
    introduction.age = Duration::from_secs(age_seconds);
    delta
}

/// Returns a delta with a death certificate, which announces that the node `name` was forgotten at
/// `heartbeat`. The certificate was issued `age_seconds` ago, and expires in `remaining_seconds`.
pub(super) fn death_certificate_delta(
    name: &str,
    heartbeat: HeartbeatState,
    age_seconds: i64,
    remaining_seconds: i64,
) -> Delta {
    let name = NodeName::new(name).unwrap();
    Delta::forgotten(
        name.id(),
        DeathCertificate {
            name,
            heartbeat,
            entered: at_second(-age_seconds),
            until: at_second(remaining_seconds),
        },
    )
}

/// Asserts that the incrementally updated summary (the digest's hash) and sketch (its invertible Bloom lookup
/// table) equal ones computed from scratch.
pub(super) fn assert_summary_and_sketch_current(cluster: &Cluster) {
    let mut summary = Summary::default();
    let mut sketch = Sketch::new(SKETCH_CELLS);
    for entry in cluster.digest_entries_from(NodeId(0)) {
        let entry_hash = Summary::from_digest_entry(&entry).unwrap();
        summary = summary.plus(entry_hash);
        sketch.add(&entry, entry_hash);
    }
    assert_eq!(cluster.summary(), summary);
    assert_eq!(cluster.sketch().map(Sketch::cells), Some(sketch.cells()));
}

pub(super) const SKETCH_CELLS: usize = 64;

/// Returns the owner whose state changed most recently in `cluster`.
pub(super) fn last_changed_owner(cluster: &Cluster) -> Option<NodeId> {
    cluster.recent_changes().newest_first().next().map(|change| change.id)
}

#[test]
fn interned_node_records_are_copied_on_write() {
    let interner = Interner::default();
    let mut ann = single_node_cluster("ann", 9);
    let mut bob = single_node_cluster("bob", 9);
    ann.set_interner(interner.clone());
    bob.set_interner(interner);
    let cid = node_id("cid");
    let apply = |cluster: &mut Cluster, version| {
        drop(cluster.apply_delta(&delta_with_one_write("cid", version), Moment::default(), SECOND));
    };
    let shares_record = |ann: &Cluster, bob: &Cluster| {
        Arc::ptr_eq(&ann.endpoint(cid).unwrap().record, &bob.endpoint(cid).unwrap().record)
    };
    apply(&mut ann, 1);
    apply(&mut bob, 1);
    assert!(shares_record(&ann, &bob));
    apply(&mut ann, 2);
    assert_eq!(ann.digest_entry(cid).max, Version(2));
    assert_eq!(bob.digest_entry(cid).max, Version(1));
    apply(&mut bob, 2);
    assert!(shares_record(&ann, &bob));
    ann.set_address(cid, ([10, 0, 0, 4], 1).into());
    assert_eq!(bob.endpoint(cid).unwrap().address(), ([10, 0, 0, 3], 1).into());
}

/// Setting an interner (a pool that deduplicates node records) also deduplicates the records that the cluster
/// already holds.
#[test]
fn setting_an_interner_shares_existing_records() {
    let interner = Interner::default();
    let clusters = ["ann", "bob"].map(|name| {
        let mut cluster = single_node_cluster(name, 9);
        cluster.apply_delta(&delta_with_one_write("cid", 1), at_second(0), SECOND);
        cluster.set_interner(interner.clone());
        cluster
    });
    let [ann, bob] = clusters.each_ref().map(|cluster| &cluster.endpoint(node_id("cid")).unwrap().record);
    assert!(Arc::ptr_eq(ann, bob));
}

#[test]
fn summary_and_sketch_track_every_kind_of_change() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.enable_sketch(SKETCH_CELLS);
    assert_summary_and_sketch_current(&ann);
    let certificate = || DeathCertificate {
        name: NodeName::new("bob").unwrap(),
        heartbeat: heartbeat_state(2, 7),
        entered: at_second(0),
        until: at_second(100),
    };
    let steps: [&dyn Fn(&mut Cluster); 8] = [
        &|ann| drop(ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&delta_with_one_write("bob", 2), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&first_delta("bob", heartbeat_state(2, 1), 0), at_second(0), SECOND)),
        &|ann| ann.update_own_replica(|replica| replica.write(replica.next_version(), [])),
        &|ann| assert!(ann.forget_node(bob, certificate(), at_second(0))),
        &|ann| {
            drop(ann.apply_delta(
                &death_certificate_delta("bob", heartbeat_state(2, 8), 0, 100),
                at_second(0),
                SECOND,
            ));
        },
        &|ann| ann.expire_death_certificates(at_second(50)),
        &|ann| drop(ann.apply_delta(&first_delta("bob", heartbeat_state(3, 1), 0), at_second(60), SECOND)),
    ];
    let mut summaries = BTreeSet::from([ann.summary()]);
    for (step_index, step) in steps.iter().enumerate() {
        step(&mut ann);
        assert_summary_and_sketch_current(&ann);
        assert!(summaries.insert(ann.summary()), "step {step_index} changes nothing");
    }
}

/// A delta or an update that changes nothing does not clear the list of peers known to have the same digest
/// as this node.
#[test]
fn summary_mismatch_or_local_change_clears_in_sync_peers() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
    let only_bob = [bob];
    ann.record_summary_comparison(bob, true);
    ann.record_summary_comparison(node_id("stranger"), true);
    assert_eq!(ann.in_sync_peers(), only_bob);
    ann.record_summary_comparison(node_id("stranger"), false);
    assert!(ann.in_sync_peers().is_empty());
    ann.record_summary_comparison(bob, true);
    ann.update_own_replica(|_| ());
    ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
    assert_eq!((ann.in_sync_peers(), last_changed_owner(&ann)), (&only_bob[..], Some(bob)));
    ann.update_own_replica(|replica| replica.write(replica.next_version(), []));
    assert!(ann.in_sync_peers().is_empty());
    assert_eq!(last_changed_owner(&ann), Some(ann.local_id()));
}

/// The cached hash must never describe an outdated state.
#[test]
fn every_change_invalidates_the_content_hash() {
    let expiring_delta = || {
        let mut delta = delta_with_one_write("bob", 3);
        delta.entries[0].1.expires = at_second(5);
        delta
    };
    let steps: [&dyn Fn(&mut Cluster); 6] = [
        &|ann| assert!(ann.set_member_state(node_id("bob"), MemberState::Live)),
        &|ann| drop(ann.apply_delta(&delta_with_one_write("bob", 2), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&expiring_delta(), at_second(0), SECOND)),
        &|ann| drop(ann.expire_values(at_second(5))),
        &|ann| ann.update_own_replica(|replica| replica.write(replica.next_version(), [])),
        &|ann| {
            let name = NodeName::new("bob").unwrap();
            let expires_at = at_second(99);
            let certificate = DeathCertificate {
                name,
                heartbeat: heartbeat_state(1, 5),
                entered: at_second(5),
                until: expires_at,
            };
            assert!(ann.forget_node(node_id("bob"), certificate, at_second(5)));
        },
    ];
    let mut ann = single_node_cluster("ann", 9);
    ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
    for (hash, step) in (0..).zip(steps) {
        step(&mut ann);
        assert_eq!(ann.content_hash(|| hash), hash);
    }
}

/// Heartbeats increase constantly, so they must not make two nodes' states differ.
#[test]
fn heartbeats_do_not_change_the_summary() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
    ann.record_summary_comparison(bob, true);
    let summary = ann.summary();
    ann.endpoint_mut(bob).unwrap().heartbeat = Heartbeat(9);
    ann.own_endpoint_mut().heartbeat = Heartbeat(9);
    assert_eq!(
        (ann.endpoint(bob).unwrap().heartbeat_state(), ann.own_endpoint().heartbeat_state()),
        (heartbeat_state(1, 9), heartbeat_state(1, 9))
    );
    assert_eq!((ann.summary(), ann.in_sync_peers().len()), (summary, 1));
    assert!(ann.endpoint_mut(node_id("stranger")).is_none());
}

#[test]
fn apply_delta_distinguishes_new_nodes_updates_and_restarts() {
    let mut ann = single_node_cluster("ann", 9);
    let cid = node_id("cid");
    let first_result = ann.apply_delta(&first_delta("cid", heartbeat_state(1, 4), 3), at_second(10), SECOND);
    assert!(matches!(first_result, MergeResult::NewNode(changes) if changes.len() == 1));
    assert!(
        matches!(ann.apply_delta(&delta_with_one_write("cid", 2), at_second(12), SECOND), MergeResult::Updated(changes) if changes.len() == 1)
    );
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("cid", 2), at_second(12), SECOND),
        MergeResult::Unchanged
    ));
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("cid", 4), at_second(12), SECOND),
        MergeResult::VersionGap
    ));
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("dan", 2), at_second(12), SECOND),
        MergeResult::VersionGap
    ));
    let endpoint = ann.endpoint(cid).unwrap();
    assert_eq!(
        (endpoint.heartbeat_state(), endpoint.heartbeat_authored_at, endpoint.max_version()),
        (heartbeat_state(1, 4), at_second(7), Version(2))
    );

    let mut restart_delta = first_delta("cid", heartbeat_state(2, 1), 2);
    restart_delta.introduction.as_mut().unwrap().address = ([10, 0, 0, 4], 1).into();
    let restart_result = ann.apply_delta(&restart_delta, at_second(20), SECOND);
    assert!(matches!(restart_result, MergeResult::Restarted(changes) if changes.len() == 1));
    let endpoint = ann.endpoint(cid).unwrap();
    assert_eq!(
        (endpoint.heartbeat_state(), endpoint.heartbeat_authored_at, endpoint.max_version()),
        (heartbeat_state(2, 1), at_second(18), Version(1))
    );
    assert_eq!(endpoint.address(), ([10, 0, 0, 4], 1).into());
    assert!(
        matches!(
            ann.apply_delta(&delta_with_one_write("cid", 3), at_second(20), SECOND),
            MergeResult::Unchanged
        ),
        "that incarnation has ended"
    );
}

#[test]
fn delta_without_writes_adds_a_node() {
    let mut ann = single_node_cluster("ann", 9);
    let empty_delta = Delta {
        span: DeltaSpan::After(Version(0)),
        through: Version(0),
        max: Version(0),
        entries: Vec::new(),
        ..delta_with_one_write("cid", 1)
    };
    assert!(
        matches!(ann.apply_delta(&empty_delta, at_second(0), SECOND), MergeResult::NewNode(changes) if changes.is_empty())
    );
    assert!(ann.endpoint(node_id("cid")).is_some());
}

#[test]
fn delta_with_mismatched_name_and_id_is_rejected() {
    let mut ann = single_node_cluster("ann", 9);
    let eve = node_id("eve");
    let forged_introduction = Delta { owner: eve, ..delta_with_one_write("cid", 1) };
    let forged_certificate =
        Delta { owner: eve, ..death_certificate_delta("cid", heartbeat_state(1, 1), 0, 9) };
    for forged in [forged_introduction, forged_certificate] {
        assert!(matches!(ann.apply_delta(&forged, at_second(0), SECOND), MergeResult::Rejected("forged")));
    }
    assert_eq!(ann.digest_entry(eve), DigestEntry::unknown(eve));
}

#[test]
fn rejects_new_nodes_beyond_the_node_limit() {
    let mut ann = single_node_cluster("ann", 2);
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND),
        MergeResult::NewNode(_)
    ));
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("cid", 1), at_second(0), SECOND),
        MergeResult::Rejected("full")
    ));
    assert_eq!(ann.digest_entry(node_id("cid")), DigestEntry::unknown(node_id("cid")));
    assert!(matches!(
        ann.apply_delta(&delta_with_one_write("bob", 2), at_second(0), SECOND),
        MergeResult::Updated(_)
    ));
}

#[test]
fn tracks_the_member_state_and_liveness_check_of_a_known_node() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
    assert_eq!(ann.member_state(bob), None);
    assert!(ann.set_member_state(bob, MemberState::Live));
    assert!(!ann.set_member_state(bob, MemberState::Live));
    assert_eq!((ann.member_state(bob), ann.live_members()), (Some(MemberState::Live), &[bob][..]));
    ann.schedule_liveness_check(bob, |_| at_second(5));
    assert_eq!(
        (
            ann.pop_due_liveness_check(at_second(4)),
            ann.pop_due_liveness_check(at_second(5)),
            ann.pop_due_liveness_check(at_second(6))
        ),
        (None, Some(bob), None)
    );
    assert!(ann.set_member_state(bob, MemberState::Unreachable));
    assert_eq!((ann.live_members(), ann.members_in(MemberState::Unreachable)), (&[][..], &[bob][..]));
    assert!(!ann.set_member_state(node_id("stranger"), MemberState::Live));
}

#[test]
fn a_change_stays_recent_for_the_retention_rounds() {
    let mut ann = single_node_cluster("ann", 9);
    let rounds = recent_changes::retention_rounds(1);
    for round in 0..rounds {
        assert_eq!((ann.round(), last_changed_owner(&ann)), (round, Some(ann.local_id())));
        ann.begin_round();
    }
    assert_eq!((ann.round(), last_changed_owner(&ann)), (rounds, None));
    ann.mark_changed(ann.local_id(), Version(0));
    assert_eq!(last_changed_owner(&ann), Some(ann.local_id()));
}

/// Preloaded nodes become live and get a liveness check, up to the node limit. Nodes that are already known
/// or forgotten are unaffected.
#[test]
fn preloading_adds_only_unknown_nodes_up_to_the_limit() {
    let [bob, cid] = ["bob", "cid"].map(node_id);
    let other_clusters: Vec<_> = ["bob", "cid", "dan", "eve"]
        .map(|name| {
            let mut other_cluster = single_node_cluster(name, 9);
            let expiring_entry =
                Entry { expires: at_second(30), ..Entry::new(Some("value".into()), Version(0)) };
            for _ in 0..3 {
                other_cluster.update_own_replica(|replica| {
                    replica
                        .write(replica.next_version(), [(Key::new("key").unwrap(), expiring_entry.clone())]);
                });
            }
            other_cluster
        })
        .into();
    let preloaded = PreloadedMembers::new(
        other_clusters.iter().map(|other_cluster| (other_cluster.local_id(), other_cluster.own_endpoint())),
    );
    let mut new_ids = ["dan", "eve"].map(node_id);
    new_ids.sort_unstable();
    for (max_nodes, added_count) in [(9, 2), (3, 1), (2, 0)] {
        let mut ann = single_node_cluster("ann", max_nodes);
        ann.apply_delta(&delta_with_one_write("bob", 1), at_second(0), SECOND);
        ann.apply_delta(&death_certificate_delta("cid", heartbeat_state(1, 9), 0, 99), at_second(0), SECOND);
        ann.record_summary_comparison(bob, true);
        let mut heartbeat_history = HeartbeatHistory::new(at_second(10), SECOND);
        heartbeat_history.next_liveness_check_at = at_second(20);
        ann.preload_members(&preloaded, at_second(10), &heartbeat_history);
        ann.enable_sketch(SKETCH_CELLS);
        assert_summary_and_sketch_current(&ann);
        assert_eq!(ann.live_members(), &new_ids[..added_count]);
        assert_eq!(ann.endpoints().len(), 2 + added_count);
        assert_eq!((ann.digest_entry(bob).max, ann.endpoint(cid).is_some()), (Version(1), false));
        assert!(ann.in_sync_peers().is_empty());
        assert_eq!(ann.next_expiry(), if added_count > 0 { at_second(30) } else { Moment::NEVER });
        let due_checks: Vec<_> = std::iter::from_fn(|| ann.pop_due_liveness_check(at_second(20))).collect();
        assert_eq!(due_checks, &new_ids[..added_count]);
    }
}
