//! What a node says of its present does not wait for its disk, and has room of its own. What has to last does wait.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{
    Config, Gossiper, Key, Lifetime, Moment, PersistRequest, Request, RequestOutcome, RequestPolicy, Time,
    Value, Version, WallClock, WriteError,
};

use crate::requests::{MINUTE, ann, begin, key, tell};

/// So many milliseconds after the start.
fn at(millis: u64) -> Time {
    let moment = Moment::default() + Duration::from_millis(millis);
    Time { moment, wall: WallClock(1_800_000_000_000 + millis) }
}

fn with_disk(config: Config) -> Gossiper {
    let mut node = begin("ann", Vec::new(), Config { durable: true, ..config }, at(0));
    save(&mut node, at(0));
    node.handle_timeout(at(0));
    assert!(node.has_started());
    node
}

fn save(node: &mut Gossiper, now: Time) {
    while let Some(PersistRequest { mark, .. }) = node.poll_persist() {
        node.handle_persisted(now, mark);
    }
}

fn pair(name: &str, value: &str) -> [(Key, Value); 1] {
    [(key(name), Value::from(value))]
}

fn announce(node: &mut Gossiper, name: &str, value: Option<&str>) -> Result<Version, WriteError> {
    node.announce(at(0), [(key(name), value.map(Value::from))])
}

fn shows(node: &Gossiper, name: &str) -> Option<(String, Version)> {
    let (_, shown) = node.value(node.name(), name)?;
    Some((shown.value.to_string(), shown.version))
}

/// The disk takes no end with a write. Health, loads and deregistrations show at once all the same, each under the version
/// that it was told to have, and the write shows once it is safe, under a version above.
#[test]
fn the_present_shows_while_the_disk_hangs() {
    let mut node = with_disk(Config::new("test"));
    announce(&mut node, "service/web/1", Some("passing")).unwrap();
    node.set_with_lifetime(at(0), pair("load", "7"), Lifetime::ephemeral()).unwrap();
    save(&mut node, at(0));
    let promised = node.set(at(0), pair("color", "green")).unwrap();
    let PersistRequest { mark, .. } = node.poll_persist().unwrap();
    let waits = node.set_with_lifetime(at(0), pair("load", "8"), Lifetime::ephemeral()).unwrap();
    assert_eq!(shows(&node, "load").unwrap().0, "7", "the disk is not late yet");
    let moved = node.handle_persist_late(at(250), mark);
    assert_eq!(shows(&node, "load"), Some(("8".to_owned(), waits)));
    let later = moved[&promised];
    let failing = announce(&mut node, "service/web/1", Some("failing")).unwrap();
    assert_eq!(shows(&node, "service/web/1"), Some(("failing".to_owned(), failing)));
    node.delete(at(300), key("load")).unwrap();
    announce(&mut node, "service/web/1", None).unwrap();
    assert_eq!((shows(&node, "load"), shows(&node, "service/web/1")), (None, None));
    assert!(shows(&node, "color").is_none() && node.own_version() < later);
    assert_eq!(node.handle_persist_late(at(500), mark), BTreeMap::new(), "there is room by now");

    // What was on its way had the former version. It is saved again before it shows.
    node.handle_persisted(at(600), mark);
    assert!(shows(&node, "color").is_none());
    let PersistRequest { mark, saved } = node.poll_persist().unwrap();
    let entry = saved.entries.iter().find(|(name, _)| name.as_str() == "color").unwrap();
    assert_eq!((entry.1.version, saved.max), (later, later));
    assert!(saved.entries.iter().all(|(name, entry)| name.as_str() == "color" || entry.value.is_none()));
    node.handle_persisted(at(600), mark);
    assert_eq!(shows(&node, "color"), Some(("green".to_owned(), later)));
}

/// The disk fails. A write that has to last is refused, and what came after it shows.
#[test]
fn the_present_shows_while_the_disk_fails() {
    let mut node = with_disk(Config::new("test"));
    let refused = node.set(at(0), pair("color", "green")).unwrap();
    let failing = announce(&mut node, "service/web/1", Some("failing")).unwrap();
    let PersistRequest { mark, .. } = node.poll_persist().unwrap();
    node.handle_persist_failed(at(0), mark);
    assert_eq!(shows(&node, "service/web/1"), Some(("failing".to_owned(), failing)));
    assert!(
        shows(&node, "color").is_none() && node.is_write_visible(failing) && !node.is_write_visible(refused)
    );
    // The next write waits until the disk is tried again, and nothing waits for it.
    let promised = node.set(at(1), pair("color", "red")).unwrap();
    let passing = announce(&mut node, "service/web/1", Some("passing")).unwrap();
    assert_eq!(shows(&node, "service/web/1"), Some(("passing".to_owned(), passing)));
    assert!(node.pending_persist_mark().is_some());
    node.handle_timeout(at(2_000));
    save(&mut node, at(2_000));
    assert_eq!(shows(&node, "color"), Some(("red".to_owned(), promised)));
    assert_eq!(node.pending_persist_mark(), None);
    assert_eq!(
        node.set(at(2_001), pair("color", "blue")),
        Ok(Version(promised.0 + 1)),
        "the disk is well again"
    );
}

/// The disk never had the ephemeral value. So a lasting one that it takes the place of must leave the disk first.
#[test]
fn what_ends_something_that_lasts_waits_for_the_disk() {
    let mut node = with_disk(Config::new("test"));
    node.set(at(0), pair("color", "green")).unwrap();
    save(&mut node, at(0));
    node.set_with_lifetime(at(0), pair("color", "red"), Lifetime::ephemeral()).unwrap();
    assert_eq!(shows(&node, "color").unwrap().0, "green");
    // An announcement waits for a write of its own key, and comes after it.
    announce(&mut node, "color", Some("blue")).unwrap();
    let PersistRequest { mark, .. } = node.poll_persist().unwrap();
    node.handle_persist_late(at(250), mark);
    assert_eq!(shows(&node, "color").unwrap().0, "green");
    save(&mut node, at(300));
    node.handle_persisted(at(300), mark);
    save(&mut node, at(300));
    assert_eq!(shows(&node, "color").unwrap().0, "blue");
}

/// A requester is told the version that the change has in the end.
#[test]
fn an_answer_has_the_version_that_its_change_got() {
    let requests = RequestPolicy::Keys(vec!["*".to_owned()]);
    let config = Config { durable: true, requests, ..Config::new("test") };
    let mut bob = begin("bob", Vec::new(), config, at(0));
    save(&mut bob, at(0));
    bob.handle_timeout(at(0));
    let mut ann = ann();
    tell(&bob, &mut ann, at(0));
    let green = Request::new(key("color"), Some("green".into()));
    let id = ann.request(at(0), bob.name(), green, MINUTE).unwrap();
    tell(&ann, &mut bob, at(0));
    let PersistRequest { mark, .. } = bob.poll_persist().expect("the change is to be saved");
    assert_eq!(bob.handle_persist_late(at(250), mark).len(), 1);
    bob.handle_persisted(at(300), mark);
    save(&mut bob, at(300));
    tell(&bob, &mut ann, at(300));
    let (_, version) = shows(&bob, "color").unwrap();
    assert_eq!(
        ann.poll_request_outcome(),
        Some((id, Ok(RequestOutcome::Applied((bob.generation(), version)))))
    );
}

/// A user's keys take all that they may. What the node says of its present still has room, and what takes no more room than
/// before always has.
#[test]
fn the_present_has_room_of_its_own() {
    let config = Config { max_bytes: 8 << 10, max_keys: 100, ..Config::new("test") };
    let mut node = with_disk(config);
    announce(&mut node, "service/web/1", Some("passing")).unwrap();
    node.set(at(0), pair("large", &"x".repeat(8_000))).unwrap();
    let full = (0..).find(|n| node.set(at(0), pair(&format!("k{n}"), "1")).is_err()).unwrap();
    assert!(full > 10);
    save(&mut node, at(0));
    let reason = "x".repeat(128);
    announce(&mut node, "service/web/1", Some(&reason)).unwrap();
    node.set_with_lifetime(at(0), pair("load", "7"), Lifetime::ephemeral()).unwrap();
    let refused = node.set(at(0), pair("color", "green")).unwrap_err();
    assert!(matches!(refused, WriteError::TooManyBytes { .. }));
    node.set(at(0), pair("k1", "2")).expect("it takes no more room than before");
    node.delete(at(0), key("k2")).expect("it takes less");
    let more =
        (0..).find(|n| announce(&mut node, &format!("service/web/{n}"), Some(&reason)).is_err()).unwrap();
    assert!((4..9).contains(&more), "an eighth more at most: {more}");
}

/// The disk does not answer for as long as the last writes may take. Then the others are told of the departure without them.
#[test]
fn a_departure_does_not_wait_for_a_disk_that_hangs() {
    let mut node = with_disk(Config::new("test"));
    node.set(at(0), pair("color", "green")).unwrap();
    let PersistRequest { mark, .. } = node.poll_persist().unwrap();
    node.leave(at(0));
    (1..10).for_each(|turn| drop(node.handle_persist_late(at(250 * turn), mark)));
    let is_departed = |node: &Gossiper| node.member_counts()[2].1 == 1;
    assert!(!is_departed(&node) && !node.has_left(), "the last write has a while to get on the disk");
    node.handle_timeout(at(2_500));
    assert!(is_departed(&node) && shows(&node, "color").is_none());
    assert!(node.has_left(), "there is nobody to tell");
}
