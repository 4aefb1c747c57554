//! Tests volatile writes: announcements, such as service health, and ephemeral values.
//!
//! A volatile write describes the node's current condition, so it must become visible even if the disk hangs
//! or fails, and it has capacity of its own. A durable write becomes visible only once it is saved.

use std::collections::BTreeMap;

use tidings_core::{
    Config, Gossiper, Key, Lifetime, Request, RequestOutcome, RequestPolicy, SaveRequest, Time, Value,
    Version, WriteError,
};

use crate::network::time_at_millis;
use crate::network::{WholeSave, poll_whole_save};
use crate::write_request_limits::{MINUTE, key, replicate, start_node, start_requester_ann};

fn durable_node(config: Config) -> Gossiper {
    let mut node = start_node("ann", Vec::new(), Config { durable: true, ..config }, time_at_millis(0));
    complete_saves(&mut node, time_at_millis(0));
    node.handle_timeout(time_at_millis(0));
    assert!(node.has_started());
    node
}

fn complete_saves(node: &mut Gossiper, now: Time) {
    while let Some(SaveRequest { mark, .. }) = node.poll_save(0) {
        node.handle_persisted(now, mark);
    }
}

fn key_value(key_name: &str, value: &str) -> [(Key, Value); 1] {
    [(key(key_name), Value::from(value))]
}

fn announce(node: &mut Gossiper, key_name: &str, value: Option<&str>) -> Result<Version, WriteError> {
    node.announce(time_at_millis(0), [(key(key_name), value.map(Value::from))])
}

fn visible_value(node: &Gossiper, key_name: &str) -> Option<(String, Version)> {
    let (_, visible) = node.value(node.name(), key_name)?;
    Some((visible.value.to_string(), visible.version))
}

/// A save hangs. Volatile writes (health, load and deregistrations) still become visible immediately, each
/// under the version that its call returned. The durable write that waits for the save gets a higher version,
/// and becomes visible once it is saved.
#[test]
fn volatile_writes_become_visible_while_the_disk_hangs() {
    let mut node = durable_node(Config::new("test"));
    announce(&mut node, "service/web/1", Some("passing")).unwrap();
    node.set_with_lifetime(time_at_millis(0), key_value("load", "7"), Lifetime::ephemeral()).unwrap();
    complete_saves(&mut node, time_at_millis(0));
    let promised_version = node.set(time_at_millis(0), key_value("color", "green")).unwrap();
    let SaveRequest { mark, .. } = node.poll_save(0).unwrap();
    let load_version =
        node.set_with_lifetime(time_at_millis(0), key_value("load", "8"), Lifetime::ephemeral()).unwrap();
    assert_eq!(visible_value(&node, "load").unwrap().0, "7", "the disk is not late yet");
    let renumbered = node.handle_persist_late(time_at_millis(250), mark);
    assert_eq!(visible_value(&node, "load"), Some(("8".to_owned(), load_version)));
    let renumbered_version = renumbered[&promised_version];
    let failing_version = announce(&mut node, "service/web/1", Some("failing")).unwrap();
    assert_eq!(visible_value(&node, "service/web/1"), Some(("failing".to_owned(), failing_version)));
    node.delete(time_at_millis(300), key("load")).unwrap();
    announce(&mut node, "service/web/1", None).unwrap();
    assert_eq!((visible_value(&node, "load"), visible_value(&node, "service/web/1")), (None, None));
    assert!(visible_value(&node, "color").is_none() && node.own_version() < renumbered_version);
    assert_eq!(
        node.handle_persist_late(time_at_millis(500), mark),
        BTreeMap::new(),
        "no write needs renumbering a second time"
    );

    // The save in flight had the write's old version, so the write is saved again before it becomes visible.
    node.handle_persisted(time_at_millis(600), mark);
    assert!(visible_value(&node, "color").is_none());
    let WholeSave { mark, saved } = poll_whole_save(&mut node).unwrap();
    let entry = saved.entries.iter().find(|(key, _)| key.as_str() == "color").unwrap();
    assert_eq!((entry.1.version, saved.max), (renumbered_version, renumbered_version));
    assert!(saved.entries.iter().all(|(key, entry)| key.as_str() == "color" || entry.value.is_none()));
    node.handle_persisted(time_at_millis(600), mark);
    assert_eq!(visible_value(&node, "color"), Some(("green".to_owned(), renumbered_version)));
}

/// A failed save rejects the durable write, but the volatile write that was queued behind it becomes visible.
#[test]
fn volatile_writes_become_visible_while_saves_fail() {
    let mut node = durable_node(Config::new("test"));
    let failed_version = node.set(time_at_millis(0), key_value("color", "green")).unwrap();
    let failing_version = announce(&mut node, "service/web/1", Some("failing")).unwrap();
    let SaveRequest { mark, .. } = node.poll_save(0).unwrap();
    node.handle_persist_failed(time_at_millis(0), mark);
    assert_eq!(visible_value(&node, "service/web/1"), Some(("failing".to_owned(), failing_version)));
    assert!(
        visible_value(&node, "color").is_none()
            && node.is_write_visible(failing_version)
            && !node.is_write_visible(failed_version)
    );
    // The next durable write waits for the retry of the disk, without blocking volatile writes.
    let promised_version = node.set(time_at_millis(1), key_value("color", "red")).unwrap();
    let passing_version = announce(&mut node, "service/web/1", Some("passing")).unwrap();
    assert_eq!(visible_value(&node, "service/web/1"), Some(("passing".to_owned(), passing_version)));
    assert!(node.pending_persist_mark().is_some());
    node.handle_timeout(time_at_millis(2_000));
    complete_saves(&mut node, time_at_millis(2_000));
    assert_eq!(visible_value(&node, "color"), Some(("red".to_owned(), promised_version)));
    assert_eq!(node.pending_persist_mark(), None);
    assert_eq!(
        node.set(time_at_millis(2_001), key_value("color", "blue")),
        Ok(Version(promised_version.0 + 1)),
        "the disk has recovered"
    );
}

/// An ephemeral value is never saved. The durable value that it replaces must be removed from the disk first,
/// or a restart would bring the old value back.
#[test]
fn volatile_overwrite_of_a_durable_value_waits_for_disk() {
    let mut node = durable_node(Config::new("test"));
    node.set(time_at_millis(0), key_value("color", "green")).unwrap();
    complete_saves(&mut node, time_at_millis(0));
    node.set_with_lifetime(time_at_millis(0), key_value("color", "red"), Lifetime::ephemeral()).unwrap();
    assert_eq!(visible_value(&node, "color").unwrap().0, "green");
    // An announcement stays in order behind a pending write of the same key.
    announce(&mut node, "color", Some("blue")).unwrap();
    let SaveRequest { mark, .. } = node.poll_save(0).unwrap();
    node.handle_persist_late(time_at_millis(250), mark);
    assert_eq!(visible_value(&node, "color").unwrap().0, "green");
    complete_saves(&mut node, time_at_millis(300));
    node.handle_persisted(time_at_millis(300), mark);
    complete_saves(&mut node, time_at_millis(300));
    assert_eq!(visible_value(&node, "color").unwrap().0, "blue");
}

/// A node asks a key's owner to write the key. The owner's save is slow, so the owner moves the pending write
/// to a new version. The outcome that the requester receives must carry that version, not the original one.
#[test]
fn request_outcome_reports_the_final_version_after_slow_save() {
    let policy = RequestPolicy::Keys(vec!["*".to_owned()]);
    let config = Config { durable: true, requests: policy, ..Config::new("test") };
    let mut bob = start_node("bob", Vec::new(), config, time_at_millis(0));
    complete_saves(&mut bob, time_at_millis(0));
    bob.handle_timeout(time_at_millis(0));
    let mut ann = start_requester_ann();
    replicate(&bob, &mut ann, time_at_millis(0));
    let request = Request::new(key("color"), Some("green".into()));
    let id = ann.request(time_at_millis(0), bob.name(), request, MINUTE).unwrap();
    replicate(&ann, &mut bob, time_at_millis(0));
    let SaveRequest { mark, .. } = bob.poll_save(0).expect("the change is to be saved");
    assert_eq!(bob.handle_persist_late(time_at_millis(250), mark).len(), 1);
    bob.handle_persisted(time_at_millis(300), mark);
    complete_saves(&mut bob, time_at_millis(300));
    replicate(&bob, &mut ann, time_at_millis(300));
    let (_, version) = visible_value(&bob, "color").unwrap();
    assert_eq!(
        ann.poll_request_outcome(),
        Some((id, Ok(RequestOutcome::Applied((bob.generation(), version)))))
    );
}

/// Ordinary keys have used up the byte limit. Volatile writes may still exceed the limit by an eighth. Any
/// write that does not grow the state also succeeds.
#[test]
fn volatile_writes_have_reserved_capacity() {
    let config = Config { max_bytes: 8 << 10, max_keys: 100, ..Config::new("test") };
    let mut node = durable_node(config);
    announce(&mut node, "service/web/1", Some("passing")).unwrap();
    node.set(time_at_millis(0), key_value("large", &"x".repeat(8_000))).unwrap();
    let accepted_key_count = (0..)
        .find(|number| node.set(time_at_millis(0), key_value(&format!("k{number}"), "1")).is_err())
        .unwrap();
    assert!(accepted_key_count > 10);
    complete_saves(&mut node, time_at_millis(0));
    let reason = "x".repeat(128);
    announce(&mut node, "service/web/1", Some(&reason)).unwrap();
    node.set_with_lifetime(time_at_millis(0), key_value("load", "7"), Lifetime::ephemeral()).unwrap();
    let error = node.set(time_at_millis(0), key_value("color", "green")).unwrap_err();
    assert!(matches!(error, WriteError::TooManyBytes { .. }));
    node.set(time_at_millis(0), key_value("k1", "2"))
        .expect("an overwrite of the same size does not grow the state");
    node.delete(time_at_millis(0), key("k2")).expect("a delete shrinks the state");
    let accepted_announcement_count = (0..)
        .find(|number| announce(&mut node, &format!("service/web/{number}"), Some(&reason)).is_err())
        .unwrap();
    assert!(
        (4..9).contains(&accepted_announcement_count),
        "an eighth more at most: {accepted_announcement_count}"
    );
}

/// A leaving node waits a limited time for its pending writes to be saved. If the disk still hangs after
/// that, the node announces its departure without those writes.
#[test]
fn node_leaves_despite_a_hung_disk() {
    let mut node = durable_node(Config::new("test"));
    node.set(time_at_millis(0), key_value("color", "green")).unwrap();
    let SaveRequest { mark, .. } = node.poll_save(0).unwrap();
    node.leave(time_at_millis(0));
    for turn in 1..10 {
        node.handle_persist_late(time_at_millis(250 * turn), mark);
    }
    let is_departed = |node: &Gossiper| node.member_counts()[2].1 == 1;
    assert!(!is_departed(&node) && !node.has_left(), "the last write still has time to be saved");
    node.handle_timeout(time_at_millis(2_500));
    assert!(is_departed(&node) && visible_value(&node, "color").is_none());
    assert!(node.has_left(), "there is no other node to notify");
}
