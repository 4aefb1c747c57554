//! Tests how values disappear: expiry after a time to live (TTL), loss of ephemeral values at a restart, and
//! garbage collection of tombstones.
//!
//! Each test runs a single node on a virtual clock.

use std::time::Duration;

use tidings_core::internal::{Reader, SimulatorHooks, Writer, read_entry};
use tidings_core::{
    Config, EventKind, Gossiper, Identity, Key, Lifetime, Moment, NodeName, SavedState, Time, Value, Version,
    WallClock, WriteError,
};

use crate::network::poll_whole_save;

const DAY_MILLIS: u64 = 24 * 3_600_000;
const START_WALL_MILLIS: u64 = 1_800_000_000_000;

/// Returns the time `millis` milliseconds after the start, with a wall clock that is `clock_skew`
/// milliseconds ahead.
fn time_at_millis(millis: i64, clock_skew: i64) -> Time {
    let wall = WallClock(START_WALL_MILLIS.saturating_add_signed(millis + clock_skew));
    Time { moment: Moment::from_micros(millis * 1_000), wall }
}

fn start_node(config: Config, saved: Option<SavedState>, now: Time) -> Gossiper {
    let identity = Identity { name: node_name(), address: ([10, 0, 0, 1], 1).into(), saved };
    Gossiper::new(config, identity, 7, now).unwrap()
}

fn node_name() -> NodeName {
    NodeName::new("ann").unwrap()
}

fn key_value(key: &str, value: &str) -> [(Key, Value); 1] {
    [(Key::new(key).unwrap(), Value::from(value))]
}

fn has_value(node: &Gossiper, key: &str) -> bool {
    node.value(&node_name(), key).is_some()
}

/// Fires every timer of `node` that is due up to `end_millis`, with the wall clock `clock_skew` milliseconds
/// ahead.
fn run_until(node: &mut Gossiper, end_millis: i64, clock_skew: i64) {
    while node.poll_timeout() <= time_at_millis(end_millis, 0).moment {
        let millis = (node.poll_timeout().as_micros() + 999) / 1_000;
        node.handle_timeout(time_at_millis(millis, clock_skew));
    }
    node.handle_timeout(time_at_millis(end_millis, clock_skew));
}

fn durable_config() -> Config {
    Config { durable: true, ..Config::new("test") }
}

/// Reports every pending save of `node` as successful, and returns the state that was saved last.
fn complete_saves(node: &mut Gossiper, now: Time) -> Option<SavedState> {
    let mut last_saved = None;
    while let Some(persist) = poll_whole_save(node) {
        node.handle_persisted(now, persist.mark);
        last_saved = Some(persist.saved);
    }
    last_saved
}

#[test]
fn value_expires_after_its_ttl() {
    let mut node = start_node(Config::new("test"), None, time_at_millis(0, 0));
    let write_result = node.set_with_lifetime(
        time_at_millis(0, 0),
        key_value("key", "v"),
        Lifetime::ttl(Duration::from_secs(5)),
    );
    node.handle_timeout(time_at_millis(4_000, 0));
    let (_, visible) = node.value(&node_name(), "key").unwrap();
    assert_eq!(visible.lifetime, Lifetime::ttl(Duration::from_secs(1)));
    run_until(&mut node, 5_000, 0);
    assert!(!has_value(&node, "key"));
    assert_eq!(node.own_version(), write_result.clone().unwrap(), "expiry uses no version");
    let mut events = std::iter::from_fn(|| node.poll_event()).map(|event| event.kind);
    assert!(matches!(events.next(), Some(EventKind::Set { .. })));
    let key = Key::new("key").unwrap();
    let version = write_result.unwrap();
    assert_eq!(events.next(), Some(EventKind::Deleted { key, version }));
    assert_eq!(events.next(), None);
}

#[test]
fn rewriting_a_key_replaces_its_ttl() {
    let mut node = start_node(Config::new("test"), None, time_at_millis(0, 0));
    node.set_with_lifetime(
        time_at_millis(0, 0),
        key_value("key", "v"),
        Lifetime::ttl(Duration::from_secs(5)),
    )
    .unwrap();
    node.set_with_lifetime(
        time_at_millis(4_000, 0),
        key_value("key", "v"),
        Lifetime::ttl(Duration::from_secs(5)),
    )
    .unwrap();
    run_until(&mut node, 8_000, 0);
    assert!(has_value(&node, "key"));
    node.set(time_at_millis(8_000, 0), key_value("key", "v")).unwrap();
    run_until(&mut node, 100_000, 0);
    assert!(has_value(&node, "key"));
}

#[test]
fn ttl_must_be_between_one_millisecond_and_ten_years() {
    let mut node = start_node(Config::new("test"), None, time_at_millis(0, 0));
    let mut set_with_ttl =
        |ttl| node.set_with_lifetime(time_at_millis(0, 0), key_value("key", "v"), Lifetime::ttl(ttl));
    for ttl in [Duration::ZERO, Lifetime::MAX_TTL + Duration::from_millis(1), Duration::MAX] {
        assert_eq!(set_with_ttl(ttl), Err(WriteError::Lifetime { ttl }));
    }
    assert_eq!(set_with_ttl(Lifetime::MIN_TTL), Ok(Version(1)));
    assert_eq!(set_with_ttl(Lifetime::MAX_TTL), Ok(Version(2)));
}

/// After a restart, the remaining TTL is at most what it was at the time of the save, however the wall clock
/// has changed.
#[test]
fn restart_never_extends_a_ttl() {
    let day = Duration::from_millis(DAY_MILLIS);
    let year_millis = 365 * DAY_MILLIS.cast_signed();
    let mut node = start_node(durable_config(), None, time_at_millis(0, 0));
    complete_saves(&mut node, time_at_millis(0, 0));
    node.set_with_lifetime(time_at_millis(0, 0), key_value("key", "v"), Lifetime::ttl(day)).unwrap();
    let saved = complete_saves(&mut node, time_at_millis(2, 0)).unwrap();
    assert!(has_value(&node, "key"));
    let hour = Duration::from_secs(3_600);
    let cases = [
        (0, Some(day)),
        (3_600_000, Some(day - hour)),
        (-10 * year_millis, Some(day)),
        (10 * year_millis, None),
    ];
    for (clock_skew, expected_ttl) in cases {
        let restarted = start_node(durable_config(), Some(saved.clone()), time_at_millis(0, clock_skew));
        let remaining_ttl =
            restarted.value(&node_name(), "key").map(|(_, visible)| visible.lifetime.ttl.unwrap());
        assert_eq!(remaining_ttl, expected_ttl, "{clock_skew}");
    }
}

/// A running node measures TTLs with the monotonic clock only.
#[test]
fn wall_clock_jump_neither_shortens_nor_extends_a_ttl() {
    let year_millis = 365 * DAY_MILLIS.cast_signed();
    for clock_skew in [-10 * year_millis, 10 * year_millis] {
        let mut node = start_node(Config::new("test"), None, time_at_millis(0, 0));
        node.set_with_lifetime(
            time_at_millis(0, 0),
            key_value("key", "v"),
            Lifetime::ttl(Duration::from_secs(60)),
        )
        .unwrap();
        run_until(&mut node, 59_999, clock_skew);
        assert!(has_value(&node, "key"), "{clock_skew}");
        run_until(&mut node, 60_000, clock_skew);
        assert!(!has_value(&node, "key"), "{clock_skew}");
    }
}

#[test]
fn ephemeral_value_does_not_survive_a_restart() {
    let mut node = start_node(durable_config(), None, time_at_millis(0, 0));
    complete_saves(&mut node, time_at_millis(0, 0));
    node.set(time_at_millis(0, 0), key_value("key", "old")).unwrap();
    node.set_with_lifetime(time_at_millis(0, 0), key_value("key", "new"), Lifetime::ephemeral()).unwrap();
    node.set(time_at_millis(0, 0), key_value("other", "v")).unwrap();
    let saved = complete_saves(&mut node, time_at_millis(2, 0)).unwrap();
    assert!(has_value(&node, "key") && has_value(&node, "other"));
    let restarted = start_node(durable_config(), Some(saved), time_at_millis(0, 10_000));
    assert!(!has_value(&restarted, "key") && has_value(&restarted, "other"));
}

/// The value expires while its deletion is still being saved. The expiry and the deletion together must
/// produce one `Deleted` event.
#[test]
fn expiry_during_a_save_emits_one_delete_event() {
    let mut node = start_node(durable_config(), None, time_at_millis(0, 0));
    complete_saves(&mut node, time_at_millis(0, 0));
    node.set(time_at_millis(0, 0), key_value("key", "long")).unwrap();
    complete_saves(&mut node, time_at_millis(1, 0));
    node.set_with_lifetime(
        time_at_millis(1, 0),
        key_value("key", "short"),
        Lifetime::ttl(Duration::from_millis(5)),
    )
    .unwrap();
    let persist = poll_whole_save(&mut node).unwrap();
    node.handle_persisted(time_at_millis(4, 0), persist.mark);
    node.delete(time_at_millis(5, 0), Key::new("key").unwrap()).unwrap();
    let persist = poll_whole_save(&mut node).unwrap();
    node.handle_timeout(time_at_millis(6, 0));
    assert!(!has_value(&node, "key"));
    node.handle_persisted(time_at_millis(7, 0), persist.mark);
    let events = std::iter::from_fn(|| node.poll_event());
    let delete_count = events.filter(|event| matches!(event.kind, EventKind::Deleted { .. })).count();
    assert_eq!((delete_count, node.own_version()), (1, Version(3)));
}

#[test]
fn tombstones_are_collected_after_the_grace_period() {
    let config = || Config { grace: Duration::from_secs(100), ..Config::new("test") };
    let mut node = start_node(config(), None, time_at_millis(0, 0));
    node.set(time_at_millis(0, 0), key_value("key", "v")).unwrap();
    run_until(&mut node, 500_000, 0);
    assert_eq!(node.own_version(), Version(1), "there is nothing to collect");
    node.delete(time_at_millis(500_000, 0), Key::new("key").unwrap()).unwrap();
    run_until(&mut node, 599_000, 0);
    let id = node_name().id();
    let replica = |node: &Gossiper| node.replica(node_name().id()).unwrap().clone();
    assert_eq!(node.own_version(), Version(2));
    run_until(&mut node, 602_000, 0);
    assert_eq!((replica(&node).max_version(), replica(&node).gc_version()), (Version(3), Version(2)));
    assert_eq!(node.replica(id).unwrap().entries().len(), 0);
    run_until(&mut node, 2_000_000, 0);
    assert_eq!(node.own_version(), Version(3));
}

/// Returns a node with a disk that has run for 110 seconds. Its only key was deleted at the start, so the
/// tombstone is older than the grace period of 100 seconds.
fn node_with_old_tombstone() -> Gossiper {
    let config = Config { grace: Duration::from_secs(100), ..durable_config() };
    let mut node = start_node(config, None, time_at_millis(0, 0));
    complete_saves(&mut node, time_at_millis(0, 0));
    run_until(&mut node, 0, 0);
    node.set(time_at_millis(0, 0), key_value("key", "v")).unwrap();
    complete_saves(&mut node, time_at_millis(0, 0));
    node.delete(time_at_millis(0, 0), Key::new("key").unwrap()).unwrap();
    complete_saves(&mut node, time_at_millis(0, 0));
    run_until(&mut node, 110_000, 0);
    node
}

/// Like any other write, a tombstone collection becomes visible only once it is on disk.
#[test]
fn tombstone_collection_takes_effect_only_once_saved() {
    let mut node = node_with_old_tombstone();
    assert_eq!(node.own_version(), Version(2));
    let persist = poll_whole_save(&mut node).unwrap();
    assert_eq!((persist.saved.max, persist.saved.gc), (Version(3), Version(2)));
    node.handle_persisted(time_at_millis(110_000, 0), persist.mark);
    assert_eq!(node.own_version(), Version(3));
}

/// The disk hangs for many grace periods while ephemeral values keep leaving tombstones. The node must not
/// queue a further collection for each period.
#[test]
fn hung_disk_queues_at_most_one_tombstone_collection() {
    let mut node = node_with_old_tombstone();
    let persist = poll_whole_save(&mut node).unwrap();
    let collection_version =
        node.handle_persist_late(time_at_millis(110_000, 0), persist.mark)[&persist.saved.max];
    let short_lifetime = Lifetime { ttl: Some(Duration::from_secs(1)), is_ephemeral: true };
    for round in 1..10 {
        node.set_with_lifetime(time_at_millis(110_000 * round, 0), key_value("load", "7"), short_lifetime)
            .unwrap();
        run_until(&mut node, 110_000 * (round + 1), 0);
    }
    node.handle_persisted(time_at_millis(1_100_000, 0), persist.mark);
    complete_saves(&mut node, time_at_millis(1_100_000, 0));
    assert_eq!(node.own_version(), collection_version);
}

/// Tombstones count against an owner's key limit. If they block a write, the owner collects them before their
/// grace period ends, but not more than once in ten seconds.
#[test]
fn key_limit_triggers_early_tombstone_collection() {
    let config = Config { max_keys: 4, ..Config::new("test") };
    let mut node = start_node(config, None, time_at_millis(0, 0));
    run_until(&mut node, 0, 0);
    for key in ["a", "b", "c", "d"] {
        node.set(time_at_millis(0, 0), key_value(key, "v")).unwrap();
    }
    let too_many_keys = Err(WriteError::TooManyKeys { most: 4 });
    assert_eq!(
        node.set(time_at_millis(0, 0), key_value("e", "v")),
        too_many_keys,
        "live values are never collected"
    );
    let delete =
        |node: &mut Gossiper, key| node.delete(time_at_millis(0, 0), Key::new(key).unwrap()).unwrap();
    delete(&mut node, "a");
    // The four writes, the delete and the collection have used versions 1 to 6.
    assert_eq!(node.set(time_at_millis(0, 0), key_value("e", "v")), Ok(Version(7)));
    delete(&mut node, "b");
    assert_eq!(
        node.set(time_at_millis(9_000, 0), key_value("f", "v")),
        Err(WriteError::Busy { wait: Duration::from_secs(1) }),
        "the last early collection is too recent"
    );
    assert_eq!(node.own_version(), Version(8), "the rejected write used no version");
    assert_eq!(node.set(time_at_millis(10_000, 0), key_value("f", "v")), Ok(Version(10)));
}

/// A tombstone cannot have a TTL or be ephemeral, and a TTL must be above zero and at most ten years.
#[test]
fn decoder_accepts_only_valid_entry_lifetimes() {
    let ten_years_millis = 10 * 365 * DAY_MILLIS;
    for (flags, ttl_millis, is_valid) in [
        (0b010, Some(1), true),
        (0b010, Some(ten_years_millis), true),
        (0b110, Some(7), true),
        (0b100, None, true),
        (0b010, Some(0), false),
        (0b010, Some(ten_years_millis + 1), false),
        (0b011, Some(7), false),
        (0b101, None, false),
        (0b1000, None, false),
    ] {
        let mut writer = Writer::default();
        writer.write_u8(flags);
        writer.write_varint(1);
        if let Some(ttl_millis) = ttl_millis {
            writer.write_varint(ttl_millis);
        }
        writer.write_length_prefixed(b"key");
        if flags & 1 == 0 {
            writer.write_length_prefixed(b"value");
        }
        let bytes = writer.into_bytes();
        let result = read_entry(&mut Reader::new(&bytes), Version(0), Version(9));
        assert_eq!(result.is_ok(), is_valid, "{flags:b} {ttl_millis:?}");
    }
}
