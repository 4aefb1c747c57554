use super::*;
use crate::types::entry::{Entry, Key};
use crate::types::name::NodeName;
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

/// A node that knows no other one, and has room for `max_nodes` nodes.
pub(super) fn single_node_cluster(name: &str, max_nodes: usize) -> Cluster {
    let name = NodeName::new(name).unwrap();
    let id = name.id();
    let now = Moment::default();
    let record =
        NodeRecord { replica: Replica::new(Generation(1)), address: ([10, 0, 0, 1], 1).into(), name };
    let own = EndpointState::new(record, Heartbeat(0), now, HeartbeatHistory::new(now, SECOND));
    Cluster::new(id, own, StateSize { keys: 9, bytes: 9_999 }, max_nodes)
}

/// One write of a node in its first life. The first write introduces the node.
pub(super) fn write_delta(name: &str, version: u64) -> Delta {
    let name = NodeName::new(name).unwrap();
    let owner = name.id();
    let introduction = Introduction {
        name,
        address: ([10, 0, 0, 3], 1).into(),
        heartbeat: Heartbeat(1),
        age: Duration::ZERO,
        is_unreachable: false,
    };
    let key = (Key::new("key").unwrap(), Entry::new(Some("value".into()), Version(version)));
    Delta {
        owner,
        generation: Generation(1),
        introduction: (version == 1).then_some(introduction),
        span: DeltaSpan::After(Version(version - 1)),
        through: Version(version),
        gc: Version(0),
        max: Version(version),
        entries: vec![key],
    }
}

/// The first write of a node in the life of `head`. The node's last round began this many seconds before the write is
/// told.
pub(super) fn first_delta(name: &str, head: HeartbeatState, seconds: u64) -> Delta {
    let mut delta = write_delta(name, 1);
    delta.generation = head.generation;
    let introduction = delta.introduction.as_mut().expect("it is the first write");
    introduction.heartbeat = head.heartbeat;
    introduction.age = Duration::from_secs(seconds);
    delta
}

/// The news that a node was forgotten at `head`. The certificate was entered `ago` seconds ago, and ends `left` seconds
/// from now.
pub(super) fn certificate_delta(name: &str, head: HeartbeatState, ago: i64, left: i64) -> Delta {
    let name = NodeName::new(name).unwrap();
    Delta::forgotten(
        name.id(),
        DeathCertificate { name, head, entered: at_second(-ago), until: at_second(left) },
    )
}

/// Checks that the sums are those over all digest entries that are told, added up just now.
pub(super) fn assert_summary_and_sketch_match(cluster: &Cluster) {
    let mut summary = Summary::default();
    let mut sketch = Sketch::new(SKETCH_CELLS);
    for line in cluster.digest_entries_from(NodeId(0)) {
        let summand = Summary::from_digest_entry(&line).unwrap();
        summary = summary.plus(summand);
        sketch.add(&line, summand);
    }
    assert_eq!(cluster.summary(), summary);
    assert_eq!(cluster.sketch().map(Sketch::cells), Some(sketch.cells()));
}

pub(super) const SKETCH_CELLS: usize = 64;

/// The owner that changed last here.
pub(super) fn last_changed_owner(cluster: &Cluster) -> Option<NodeId> {
    cluster.recent_changes().newest_first().next().map(|item| item.id)
}

#[test]
fn two_views_have_one_record_while_they_are_equal_and_neither_changes_the_other() {
    let interner = Interner::default();
    let mut ann = single_node_cluster("ann", 9);
    let mut bob = single_node_cluster("bob", 9);
    ann.set_interner(interner.clone());
    bob.set_interner(interner);
    let cid = node_id("cid");
    let apply = |view: &mut Cluster, version| {
        drop(view.apply_delta(&write_delta("cid", version), Moment::default(), SECOND));
    };
    let is_one = |ann: &Cluster, bob: &Cluster| {
        Arc::ptr_eq(&ann.endpoint(cid).unwrap().record, &bob.endpoint(cid).unwrap().record)
    };
    apply(&mut ann, 1);
    apply(&mut bob, 1);
    assert!(is_one(&ann, &bob));
    apply(&mut ann, 2);
    assert_eq!(ann.digest_entry(cid).max, Version(2));
    assert_eq!(bob.digest_entry(cid).max, Version(1));
    apply(&mut bob, 2);
    assert!(is_one(&ann, &bob));
    ann.set_address(cid, ([10, 0, 0, 4], 1).into());
    assert_eq!(bob.endpoint(cid).unwrap().address(), ([10, 0, 0, 3], 1).into());
}

/// Nodes that already know others when they begin to share have one record of these, too.
#[test]
fn what_was_known_before_is_shared() {
    let interner = Interner::default();
    let views = ["ann", "bob"].map(|name| {
        let mut view = single_node_cluster(name, 9);
        view.apply_delta(&write_delta("cid", 1), at_second(0), SECOND);
        view.set_interner(interner.clone());
        view
    });
    let [ann, bob] = views.each_ref().map(|view| &view.endpoint(node_id("cid")).unwrap().record);
    assert!(Arc::ptr_eq(ann, bob));
}

#[test]
fn the_sums_are_over_all_lines_whatever_becomes_of_them() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.enable_sketch(SKETCH_CELLS);
    assert_summary_and_sketch_match(&ann);
    let certificate = || DeathCertificate {
        name: NodeName::new("bob").unwrap(),
        head: heartbeat_state(2, 7),
        entered: at_second(0),
        until: at_second(100),
    };
    let steps: [&dyn Fn(&mut Cluster); 8] = [
        &|ann| drop(ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&write_delta("bob", 2), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&first_delta("bob", heartbeat_state(2, 1), 0), at_second(0), SECOND)),
        &|ann| ann.update_own_replica(|own| own.write(own.next_version(), [])),
        &|ann| assert!(ann.forget_node(bob, certificate(), at_second(0))),
        &|ann| {
            drop(ann.apply_delta(
                &certificate_delta("bob", heartbeat_state(2, 8), 0, 100),
                at_second(0),
                SECOND,
            ));
        },
        &|ann| ann.expire_certificates(at_second(50)),
        &|ann| drop(ann.apply_delta(&first_delta("bob", heartbeat_state(3, 1), 0), at_second(60), SECOND)),
    ];
    let mut summaries = BTreeSet::from([ann.summary()]);
    for (number, step) in steps.iter().enumerate() {
        step(&mut ann);
        assert_summary_and_sketch_match(&ann);
        assert!(summaries.insert(ann.summary()), "step {number} changes nothing");
    }
}

/// A delta that changes nothing is no news, and nodes stay equal.
#[test]
fn nodes_are_equal_until_a_difference_or_a_change() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
    let equal = [bob];
    ann.record_summary_comparison(bob, true);
    ann.record_summary_comparison(node_id("stranger"), true);
    assert_eq!(ann.in_sync_peers(), equal);
    ann.record_summary_comparison(node_id("stranger"), false);
    assert!(ann.in_sync_peers().is_empty());
    ann.record_summary_comparison(bob, true);
    ann.update_own_replica(|_| ());
    ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
    assert_eq!((ann.in_sync_peers(), last_changed_owner(&ann)), (&equal[..], Some(bob)));
    ann.update_own_replica(|own| own.write(own.next_version(), []));
    assert!(ann.in_sync_peers().is_empty());
    assert_eq!(last_changed_owner(&ann), Some(ann.local_id()));
}

/// Whoever asks for the hash of all state gets that of the present one.
#[test]
fn contents_are_hashed_again_after_each_change() {
    let lasting = || {
        let mut delta = write_delta("bob", 3);
        delta.entries[0].1.expires = at_second(5);
        delta
    };
    let steps: [&dyn Fn(&mut Cluster); 6] = [
        &|ann| assert!(ann.set_member_state(node_id("bob"), MemberState::Live)),
        &|ann| drop(ann.apply_delta(&write_delta("bob", 2), at_second(0), SECOND)),
        &|ann| drop(ann.apply_delta(&lasting(), at_second(0), SECOND)),
        &|ann| drop(ann.expire_values(at_second(5))),
        &|ann| ann.update_own_replica(|own| own.write(own.next_version(), [])),
        &|ann| {
            let name = NodeName::new("bob").unwrap();
            let until = at_second(99);
            let certificate =
                DeathCertificate { name, head: heartbeat_state(1, 5), entered: at_second(5), until };
            assert!(ann.forget_node(node_id("bob"), certificate, at_second(5)));
        },
    ];
    let mut ann = single_node_cluster("ann", 9);
    ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
    for (hash, step) in (0..).zip(steps) {
        step(&mut ann);
        assert_eq!(ann.content_hash(|| hash), hash);
    }
}

/// Heartbeats rise all the time, and do not change what two nodes hold.
#[test]
fn a_beat_is_no_change() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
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
fn a_stranger_more_of_a_life_and_a_new_life_are_told_apart() {
    let mut ann = single_node_cluster("ann", 9);
    let cid = node_id("cid");
    let met = ann.apply_delta(&first_delta("cid", heartbeat_state(1, 4), 3), at_second(10), SECOND);
    assert!(matches!(met, MergeResult::NewNode(changes) if changes.len() == 1));
    assert!(
        matches!(ann.apply_delta(&write_delta("cid", 2), at_second(12), SECOND), MergeResult::Updated(changes) if changes.len() == 1)
    );
    assert!(matches!(ann.apply_delta(&write_delta("cid", 2), at_second(12), SECOND), MergeResult::Unchanged));
    assert!(matches!(
        ann.apply_delta(&write_delta("cid", 4), at_second(12), SECOND),
        MergeResult::VersionGap
    ));
    assert!(matches!(
        ann.apply_delta(&write_delta("dan", 2), at_second(12), SECOND),
        MergeResult::VersionGap
    ));
    let known = ann.endpoint(cid).unwrap();
    assert_eq!(
        (known.heartbeat_state(), known.heartbeat_authored_at, known.max_version()),
        (heartbeat_state(1, 4), at_second(7), Version(2))
    );

    let mut again = first_delta("cid", heartbeat_state(2, 1), 2);
    again.introduction.as_mut().unwrap().address = ([10, 0, 0, 4], 1).into();
    let restart = ann.apply_delta(&again, at_second(20), SECOND);
    assert!(matches!(restart, MergeResult::Restarted(changes) if changes.len() == 1));
    let known = ann.endpoint(cid).unwrap();
    assert_eq!(
        (known.heartbeat_state(), known.heartbeat_authored_at, known.max_version()),
        (heartbeat_state(2, 1), at_second(18), Version(1))
    );
    assert_eq!(known.address(), ([10, 0, 0, 4], 1).into());
    assert!(
        matches!(ann.apply_delta(&write_delta("cid", 3), at_second(20), SECOND), MergeResult::Unchanged),
        "that life is over"
    );
}

#[test]
fn a_node_that_never_wrote_is_known_all_the_same() {
    let mut ann = single_node_cluster("ann", 9);
    let nothing = Delta {
        span: DeltaSpan::After(Version(0)),
        through: Version(0),
        max: Version(0),
        entries: Vec::new(),
        ..write_delta("cid", 1)
    };
    assert!(
        matches!(ann.apply_delta(&nothing, at_second(0), SECOND), MergeResult::NewNode(changes) if changes.is_empty())
    );
    assert!(ann.endpoint(node_id("cid")).is_some());
}

#[test]
fn nobody_is_introduced_by_the_name_of_another() {
    let mut ann = single_node_cluster("ann", 9);
    let eve = node_id("eve");
    let introduced = Delta { owner: eve, ..write_delta("cid", 1) };
    let buried = Delta { owner: eve, ..certificate_delta("cid", heartbeat_state(1, 1), 0, 9) };
    for forged in [introduced, buried] {
        assert!(matches!(ann.apply_delta(&forged, at_second(0), SECOND), MergeResult::Rejected("forged")));
    }
    assert_eq!(ann.digest_entry(eve), DigestEntry::unknown(eve));
}

#[test]
fn no_more_nodes_are_known_than_may_be() {
    let mut ann = single_node_cluster("ann", 2);
    assert!(matches!(ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND), MergeResult::NewNode(_)));
    assert!(matches!(
        ann.apply_delta(&write_delta("cid", 1), at_second(0), SECOND),
        MergeResult::Rejected("full")
    ));
    assert_eq!(ann.digest_entry(node_id("cid")), DigestEntry::unknown(node_id("cid")));
    assert!(matches!(ann.apply_delta(&write_delta("bob", 2), at_second(0), SECOND), MergeResult::Updated(_)));
}

#[test]
fn a_known_node_stands_on_one_roll_and_is_looked_at_when_it_is_time() {
    let mut ann = single_node_cluster("ann", 9);
    let bob = node_id("bob");
    ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
    assert_eq!(ann.member_state(bob), None);
    assert!(ann.set_member_state(bob, MemberState::Live));
    assert!(!ann.set_member_state(bob, MemberState::Live));
    assert_eq!((ann.member_state(bob), ann.live_members()), (Some(MemberState::Live), &[bob][..]));
    ann.schedule_check(bob, |_| at_second(5));
    assert_eq!(
        (ann.pop_due_check(at_second(4)), ann.pop_due_check(at_second(5)), ann.pop_due_check(at_second(6))),
        (None, Some(bob), None)
    );
    assert!(ann.set_member_state(bob, MemberState::Unreachable));
    assert_eq!((ann.live_members(), ann.members_in(MemberState::Unreachable)), (&[][..], &[bob][..]));
    assert!(!ann.set_member_state(node_id("stranger"), MemberState::Live));
}

#[test]
fn what_changed_is_recent_for_some_rounds() {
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

/// New nodes are known, live and looked at from then on, as far as there is room. Nodes that are known or forgotten
/// already stay so.
#[test]
fn acquaintances_are_strangers_before() {
    let [bob, cid] = ["bob", "cid"].map(node_id);
    let others: Vec<_> = ["bob", "cid", "dan", "eve"]
        .map(|name| {
            let mut other = single_node_cluster(name, 9);
            let lasting = Entry { expires: at_second(30), ..Entry::new(Some("value".into()), Version(0)) };
            for _ in 0..3 {
                other.update_own_replica(|own| {
                    own.write(own.next_version(), [(Key::new("key").unwrap(), lasting.clone())]);
                });
            }
            other
        })
        .into();
    let with = PreloadedMembers::new(others.iter().map(|other| (other.local_id(), other.own_endpoint())));
    let mut strangers = ["dan", "eve"].map(node_id);
    strangers.sort_unstable();
    for (max_nodes, met) in [(9, 2), (3, 1), (2, 0)] {
        let mut ann = single_node_cluster("ann", max_nodes);
        ann.apply_delta(&write_delta("bob", 1), at_second(0), SECOND);
        ann.apply_delta(&certificate_delta("cid", heartbeat_state(1, 9), 0, 99), at_second(0), SECOND);
        ann.record_summary_comparison(bob, true);
        let mut pulse = HeartbeatHistory::new(at_second(10), SECOND);
        pulse.next_check_at = at_second(20);
        ann.preload_members(&with, at_second(10), &pulse);
        ann.enable_sketch(SKETCH_CELLS);
        assert_summary_and_sketch_match(&ann);
        assert_eq!(ann.live_members(), &strangers[..met]);
        assert_eq!(ann.endpoints().len(), 2 + met);
        assert_eq!((ann.digest_entry(bob).max, ann.endpoint(cid).is_some()), (Version(1), false));
        assert!(ann.in_sync_peers().is_empty());
        assert_eq!(ann.next_expiry(), if met > 0 { at_second(30) } else { Moment::NEVER });
        let looks: Vec<_> = std::iter::from_fn(|| ann.pop_due_check(at_second(20))).collect();
        assert_eq!(looks, &strangers[..met]);
    }
}
