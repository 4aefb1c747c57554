use super::*;
use crate::types::entry::{Entry, Key};
use crate::types::name::NodeName;
use crate::types::version::{Generation, Heartbeat};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn at(seconds: i64) -> Moment {
    Moment::from_micros(seconds * 1_000_000)
}

pub(super) fn id(name: &str) -> NodeId {
    NodeName::new(name).unwrap().id()
}

pub(super) fn head(generation: u64, heartbeat: u64) -> HeartbeatState {
    HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
}

/// A node that knows no other one, and has room for `max_nodes` nodes.
pub(super) fn alone(name: &str, max_nodes: usize) -> Cluster {
    let name = NodeName::new(name).unwrap();
    let id = name.id();
    let now = Moment::default();
    let record = Record { replica: Replica::new(Generation(1)), address: ([10, 0, 0, 1], 1).into(), name };
    let own = EndpointState::new(record, Heartbeat(0), now, HeartbeatHistory::new(now, SECOND));
    Cluster::new(id, own, Limits { keys: 9, bytes: 9_999 }, max_nodes)
}

/// One write of a node in its first life. The first write introduces the node.
pub(super) fn write(name: &str, version: u64) -> Delta {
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
        span: Span::After(Version(version - 1)),
        through: Version(version),
        gc: Version(0),
        max: Version(version),
        entries: vec![key],
    }
}

/// The first write of a node in the life of `head`. The node's last round began this many seconds before the write is
/// told.
pub(super) fn begin(name: &str, head: HeartbeatState, seconds: u64) -> Delta {
    let mut delta = write(name, 1);
    delta.generation = head.generation;
    let introduction = delta.introduction.as_mut().expect("it is the first write");
    introduction.heartbeat = head.heartbeat;
    introduction.age = Duration::from_secs(seconds);
    delta
}

/// The news that a node was forgotten at `head`. The certificate was entered `ago` seconds ago, and ends `left` seconds
/// from now.
pub(super) fn forgotten(name: &str, head: HeartbeatState, ago: i64, left: i64) -> Delta {
    let name = NodeName::new(name).unwrap();
    Delta::forgotten(name.id(), DeathCertificate { name, head, entered: at(-ago), until: at(left) })
}

/// Checks that the sums are those over all digest entries that are told, added up just now.
pub(super) fn check_sums(cluster: &Cluster) {
    let mut summary = Summary::default();
    let mut sketch = Sketch::new(CELLS);
    for line in cluster.lines_since(NodeId(0)) {
        let summand = Summary::of_line(&line).unwrap();
        summary = summary.plus(summand);
        sketch.add(&line, summand);
    }
    assert_eq!(cluster.summary(), summary);
    assert_eq!(cluster.sketch().map(Sketch::cells), Some(sketch.cells()));
}

pub(super) const CELLS: usize = 64;

/// The owner that changed last here.
pub(super) fn newest(cluster: &Cluster) -> Option<NodeId> {
    cluster.recent().newest_first().next().map(|item| item.id)
}

#[test]
fn two_views_have_one_record_while_they_are_equal_and_neither_changes_the_other() {
    let interner = Interner::default();
    let mut ann = alone("ann", 9);
    let mut bob = alone("bob", 9);
    ann.share(interner.clone());
    bob.share(interner);
    let cid = id("cid");
    let apply =
        |view: &mut Cluster, version| drop(view.apply(&write("cid", version), Moment::default(), SECOND));
    let is_one = |ann: &Cluster, bob: &Cluster| {
        Arc::ptr_eq(&ann.endpoint(cid).unwrap().record, &bob.endpoint(cid).unwrap().record)
    };
    apply(&mut ann, 1);
    apply(&mut bob, 1);
    assert!(is_one(&ann, &bob));
    apply(&mut ann, 2);
    assert_eq!(ann.line(cid).max, Version(2));
    assert_eq!(bob.line(cid).max, Version(1));
    apply(&mut bob, 2);
    assert!(is_one(&ann, &bob));
    ann.move_to(cid, ([10, 0, 0, 4], 1).into());
    assert_eq!(bob.endpoint(cid).unwrap().address(), ([10, 0, 0, 3], 1).into());
}

/// Nodes that already know others when they begin to share have one record of these, too.
#[test]
fn what_was_known_before_is_shared() {
    let interner = Interner::default();
    let views = ["ann", "bob"].map(|name| {
        let mut view = alone(name, 9);
        view.apply(&write("cid", 1), at(0), SECOND);
        view.share(interner.clone());
        view
    });
    let [ann, bob] = views.each_ref().map(|view| &view.endpoint(id("cid")).unwrap().record);
    assert!(Arc::ptr_eq(ann, bob));
}

#[test]
fn the_sums_are_over_all_lines_whatever_becomes_of_them() {
    let mut ann = alone("ann", 9);
    let bob = id("bob");
    ann.keep_sketch(CELLS);
    check_sums(&ann);
    let certificate = || DeathCertificate {
        name: NodeName::new("bob").unwrap(),
        head: head(2, 7),
        entered: at(0),
        until: at(100),
    };
    let steps: [&dyn Fn(&mut Cluster); 8] = [
        &|ann| drop(ann.apply(&write("bob", 1), at(0), SECOND)),
        &|ann| drop(ann.apply(&write("bob", 2), at(0), SECOND)),
        &|ann| drop(ann.apply(&begin("bob", head(2, 1), 0), at(0), SECOND)),
        &|ann| ann.change_own(|own| own.write(own.next_version(), [])),
        &|ann| assert!(ann.forget(bob, certificate(), at(0))),
        &|ann| drop(ann.apply(&forgotten("bob", head(2, 8), 0, 100), at(0), SECOND)),
        &|ann| ann.expire_certificates(at(50)),
        &|ann| drop(ann.apply(&begin("bob", head(3, 1), 0), at(60), SECOND)),
    ];
    let mut summaries = BTreeSet::from([ann.summary()]);
    for (number, step) in steps.iter().enumerate() {
        step(&mut ann);
        check_sums(&ann);
        assert!(summaries.insert(ann.summary()), "step {number} changes nothing");
    }
}

/// A delta that changes nothing is no news, and nodes stay equal.
#[test]
fn nodes_are_equal_until_a_difference_or_a_change() {
    let mut ann = alone("ann", 9);
    let bob = id("bob");
    ann.apply(&write("bob", 1), at(0), SECOND);
    let equal = [bob];
    ann.compared(bob, true);
    ann.compared(id("stranger"), true);
    assert_eq!(ann.equals(), equal);
    ann.compared(id("stranger"), false);
    assert!(ann.equals().is_empty());
    ann.compared(bob, true);
    ann.change_own(|_| ());
    ann.apply(&write("bob", 1), at(0), SECOND);
    assert_eq!((ann.equals(), newest(&ann)), (&equal[..], Some(bob)));
    ann.change_own(|own| own.write(own.next_version(), []));
    assert!(ann.equals().is_empty());
    assert_eq!(newest(&ann), Some(ann.me()));
}

/// Whoever asks for the hash of all state gets that of the present one.
#[test]
fn contents_are_hashed_again_after_each_change() {
    let lasting = || {
        let mut delta = write("bob", 3);
        delta.entries[0].1.expires = at(5);
        delta
    };
    let steps: [&dyn Fn(&mut Cluster); 6] = [
        &|ann| assert!(ann.enter(id("bob"), MemberState::Live)),
        &|ann| drop(ann.apply(&write("bob", 2), at(0), SECOND)),
        &|ann| drop(ann.apply(&lasting(), at(0), SECOND)),
        &|ann| drop(ann.expire(at(5))),
        &|ann| ann.change_own(|own| own.write(own.next_version(), [])),
        &|ann| {
            let name = NodeName::new("bob").unwrap();
            let until = at(99);
            let certificate = DeathCertificate { name, head: head(1, 5), entered: at(5), until };
            assert!(ann.forget(id("bob"), certificate, at(5)));
        },
    ];
    let mut ann = alone("ann", 9);
    ann.apply(&write("bob", 1), at(0), SECOND);
    for (hash, step) in (0..).zip(steps) {
        step(&mut ann);
        assert_eq!(ann.contents(|| hash), hash);
    }
}

/// Heartbeats rise all the time, and do not change what two nodes hold.
#[test]
fn a_beat_is_no_change() {
    let mut ann = alone("ann", 9);
    let bob = id("bob");
    ann.apply(&write("bob", 1), at(0), SECOND);
    ann.compared(bob, true);
    let summary = ann.summary();
    ann.life_mut(bob).unwrap().heartbeat = Heartbeat(9);
    ann.own_mut().heartbeat = Heartbeat(9);
    assert_eq!((ann.endpoint(bob).unwrap().head(), ann.own().head()), (head(1, 9), head(1, 9)));
    assert_eq!((ann.summary(), ann.equals().len()), (summary, 1));
    assert!(ann.life_mut(id("stranger")).is_none());
}

#[test]
fn a_stranger_more_of_a_life_and_a_new_life_are_told_apart() {
    let mut ann = alone("ann", 9);
    let cid = id("cid");
    let met = ann.apply(&begin("cid", head(1, 4), 3), at(10), SECOND);
    assert!(matches!(met, Learned::Newcomer(changes) if changes.len() == 1));
    assert!(
        matches!(ann.apply(&write("cid", 2), at(12), SECOND), Learned::News(changes) if changes.len() == 1)
    );
    assert!(matches!(ann.apply(&write("cid", 2), at(12), SECOND), Learned::Nothing));
    assert!(matches!(ann.apply(&write("cid", 4), at(12), SECOND), Learned::Gap));
    assert!(matches!(ann.apply(&write("dan", 2), at(12), SECOND), Learned::Gap));
    let known = ann.endpoint(cid).unwrap();
    assert_eq!((known.head(), known.authored, known.max_version()), (head(1, 4), at(7), Version(2)));

    let mut again = begin("cid", head(2, 1), 2);
    again.introduction.as_mut().unwrap().address = ([10, 0, 0, 4], 1).into();
    let restart = ann.apply(&again, at(20), SECOND);
    assert!(matches!(restart, Learned::Restart(changes) if changes.len() == 1));
    let known = ann.endpoint(cid).unwrap();
    assert_eq!((known.head(), known.authored, known.max_version()), (head(2, 1), at(18), Version(1)));
    assert_eq!(known.address(), ([10, 0, 0, 4], 1).into());
    assert!(matches!(ann.apply(&write("cid", 3), at(20), SECOND), Learned::Nothing), "that life is over");
}

#[test]
fn a_node_that_never_wrote_is_known_all_the_same() {
    let mut ann = alone("ann", 9);
    let nothing = Delta {
        span: Span::After(Version(0)),
        through: Version(0),
        max: Version(0),
        entries: Vec::new(),
        ..write("cid", 1)
    };
    assert!(matches!(ann.apply(&nothing, at(0), SECOND), Learned::Newcomer(changes) if changes.is_empty()));
    assert!(ann.endpoint(id("cid")).is_some());
}

#[test]
fn nobody_is_introduced_by_the_name_of_another() {
    let mut ann = alone("ann", 9);
    let eve = id("eve");
    let introduced = Delta { owner: eve, ..write("cid", 1) };
    let buried = Delta { owner: eve, ..forgotten("cid", head(1, 1), 0, 9) };
    for forged in [introduced, buried] {
        assert!(matches!(ann.apply(&forged, at(0), SECOND), Learned::Refused("forged")));
    }
    assert_eq!(ann.line(eve), DigestEntry::unknown(eve));
}

#[test]
fn no_more_nodes_are_known_than_may_be() {
    let mut ann = alone("ann", 2);
    assert!(matches!(ann.apply(&write("bob", 1), at(0), SECOND), Learned::Newcomer(_)));
    assert!(matches!(ann.apply(&write("cid", 1), at(0), SECOND), Learned::Refused("full")));
    assert_eq!(ann.line(id("cid")), DigestEntry::unknown(id("cid")));
    assert!(matches!(ann.apply(&write("bob", 2), at(0), SECOND), Learned::News(_)));
}

#[test]
fn a_known_node_stands_on_one_roll_and_is_looked_at_when_it_is_time() {
    let mut ann = alone("ann", 9);
    let bob = id("bob");
    ann.apply(&write("bob", 1), at(0), SECOND);
    assert_eq!(ann.standing(bob), None);
    assert!(ann.enter(bob, MemberState::Live));
    assert!(!ann.enter(bob, MemberState::Live));
    assert_eq!((ann.standing(bob), ann.live()), (Some(MemberState::Live), &[bob][..]));
    ann.look(bob, |_| at(5));
    assert_eq!((ann.due(at(4)), ann.due(at(5)), ann.due(at(6))), (None, Some(bob), None));
    assert!(ann.enter(bob, MemberState::Unreachable));
    assert_eq!((ann.live(), ann.roll(MemberState::Unreachable)), (&[][..], &[bob][..]));
    assert!(!ann.enter(id("stranger"), MemberState::Live));
}

#[test]
fn what_changed_is_recent_for_some_rounds() {
    let mut ann = alone("ann", 9);
    let rounds = recent::listed_for(1);
    for round in 0..rounds {
        assert_eq!((ann.round(), newest(&ann)), (round, Some(ann.me())));
        ann.begin_round();
    }
    assert_eq!((ann.round(), newest(&ann)), (rounds, None));
    ann.touch(ann.me(), Version(0));
    assert_eq!(newest(&ann), Some(ann.me()));
}

/// New nodes are known, live and looked at from then on, as far as there is room. Nodes that are known or forgotten
/// already stay so.
#[test]
fn acquaintances_are_strangers_before() {
    let [bob, cid] = ["bob", "cid"].map(id);
    let others: Vec<_> = ["bob", "cid", "dan", "eve"]
        .map(|name| {
            let mut other = alone(name, 9);
            let lasting = Entry { expires: at(30), ..Entry::new(Some("value".into()), Version(0)) };
            for _ in 0..3 {
                other.change_own(|own| {
                    own.write(own.next_version(), [(Key::new("key").unwrap(), lasting.clone())]);
                });
            }
            other
        })
        .into();
    let with = Acquaintances::new(others.iter().map(|other| (other.me(), other.own())));
    let mut strangers = ["dan", "eve"].map(id);
    strangers.sort_unstable();
    for (max_nodes, met) in [(9, 2), (3, 1), (2, 0)] {
        let mut ann = alone("ann", max_nodes);
        ann.apply(&write("bob", 1), at(0), SECOND);
        ann.apply(&forgotten("cid", head(1, 9), 0, 99), at(0), SECOND);
        ann.compared(bob, true);
        let mut pulse = HeartbeatHistory::new(at(10), SECOND);
        pulse.look_at = at(20);
        ann.acquaint(&with, at(10), &pulse);
        ann.keep_sketch(CELLS);
        check_sums(&ann);
        assert_eq!(ann.live(), &strangers[..met]);
        assert_eq!(ann.endpoints().len(), 2 + met);
        assert_eq!((ann.line(bob).max, ann.endpoint(cid).is_some()), (Version(1), false));
        assert!(ann.equals().is_empty());
        assert_eq!(ann.next_expiry(), if met > 0 { at(30) } else { Moment::NEVER });
        let looks: Vec<_> = std::iter::from_fn(|| ann.due(at(20))).collect();
        assert_eq!(looks, &strangers[..met]);
    }
}
