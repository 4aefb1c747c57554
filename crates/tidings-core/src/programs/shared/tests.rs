//! The rules that need a peer's replica in a state which a simulation passes through only briefly.

use super::announcement::Seal;
use super::survey::Peer;
use super::*;
use crate::internal::Replica;
use crate::{Entry, Generation, Gossiper, Identity, NodeName, Version, WallClock};

const NOW: Time = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };

fn record(name: &str) -> SharedRecord {
    SharedRecord::new(
        SharedRecord::key_of(name).unwrap(),
        Some(b"v"),
        0,
        &NodeName::new("ann").unwrap(),
        None,
        NOW.wall,
    )
}

fn replica(names: &[&str]) -> Replica {
    let entries = names
        .iter()
        .map(|name| record(name).encode())
        .map(|(key, value)| (key, Entry::new(Some(value), Version(1))));
    Replica::restored(Generation(1), Version(1), Version(0), entries.collect::<Vec<_>>())
}

fn seal(names: &[&str]) -> Option<Seal> {
    Some(Seal { checksum: names.iter().map(|name| record(name).checksum()).sum(), is_ready: true })
}

fn participant(saved: &[&str]) -> Participant {
    Participant::new(&Config::new("test"), Some(saved.iter().map(|name| record(name)).collect()), NOW)
}

/// Runs the rules at `seconds`, among `count` better-ranked keepers that publish `names`.
fn review(participant: &mut Participant, seconds: u64, count: u64, names: &[&str], seal: Option<Seal>) {
    let identity =
        Identity { name: NodeName::new("ann").unwrap(), address: ([127, 0, 0, 1], 1).into(), saved: None };
    let node = Gossiper::new(Config::new("test"), identity, 1, NOW).unwrap();
    let replica = &replica(names);
    let header = Header { has_disk: true, is_keeper: true, is_available: true, has_lost_map: false };
    let mut survey =
        Survey::new(node.cluster(), &BTreeMap::new(), node.config().interval, JoinStage::Synced, false);
    survey.live =
        (0..count).map(|id| Peer { id: NodeId(id), header, is_holder: true, seal, replica }).collect();
    participant.searched_in_round = u64::MAX;
    participant.review(&survey, node.config(), NOW.moment + Duration::from_secs(seconds));
}

#[test]
fn empty_node_is_ready_only_without_holders_or_with_a_whole_copy() {
    let mut node = participant(&[]);
    review(&mut node, 0, 0, &[], None);
    assert!(node.readiness.is_ready());
    review(&mut node, 0, 3, &["a"], seal(&["a", "b"]));
    assert!(!node.readiness.is_ready());
    review(&mut node, 0, 3, &["a", "b"], seal(&["a", "b"]));
    assert!(node.readiness.is_ready());
}

#[test]
fn surplus_keeper_stays_until_the_others_have_its_records() {
    let mut node = participant(&["a", "b"]);
    review(&mut node, 0, 2, &["a"], seal(&["a"]));
    review(&mut node, 9, 3, &["a"], seal(&["a"]));
    assert!(node.role.is_keeper());
    review(&mut node, 9, 3, &["a", "b"], seal(&["a", "b"]));
    assert!(!node.role.is_keeper());
}

#[test]
fn repair_waits_for_copies_that_are_still_arriving() {
    let mut node = participant(&["a", "b"]);
    for (seconds, seal) in [(0, seal(&["a"])), (1, None), (60, None), (61, seal(&["a"])), (62, seal(&["a"]))]
    {
        review(&mut node, seconds, 3, &["a"], seal);
        assert!(!node.role.is_keeper(), "{seconds}");
    }
    review(&mut node, 63, 3, &["a"], seal(&["a"]));
    assert!(node.role.is_keeper());
}

#[test]
fn claim_comes_before_the_copy_and_the_seal_after_it() {
    let mut node = participant(&["a"]);
    review(&mut node, 0, 1, &["a"], seal(&["a"]));
    let own = replica(&[]);
    let later = NOW.moment + Duration::from_secs(1);
    let keys =
        |write: Vec<(Key, Entry)>| write.into_iter().map(|(key, _)| key.to_string()).collect::<Vec<_>>();
    assert_eq!(node.next_record_write(&own, NOW.moment), None);
    assert_eq!(keys(node.role_write(&own, NOW.moment)), ["tidings/map/role", "tidings/map/held"]);
    assert_eq!(keys(node.next_record_write(&own, later).unwrap()), ["tidings/shared/a"]);
    assert_eq!(node.next_record_write(&own, later), None);
    assert_eq!(keys(node.role_write(&own, later))[2], "tidings/map/seal");
}

#[test]
fn queued_records_share_versions_of_up_to_64_kib() {
    let mut node = participant(&[]);
    // Each record has 256 bytes.
    let records: Vec<_> = (0..300).map(|index| record(&format!("{index:0211}"))).collect();
    node.write(&records).unwrap();
    let later = NOW.moment + Duration::from_secs(1);
    let writes = std::iter::from_fn(|| node.next_record_write(&replica(&[]), later));
    assert_eq!(writes.map(|write| write.len()).collect::<Vec<_>>(), [256, 44]);
}

#[test]
fn map_stays_bounded_and_admits_that_it_is_incomplete() {
    let mut node = Participant::new(&Config { max_keys: 8, ..Config::new("test") }, Some(Vec::new()), NOW);
    for index in 0..100 {
        let (key, value) = record(&index.to_string()).encode();
        node.on_record(key, value, NOW);
    }
    review(&mut node, 0, 0, &[], None);
    assert_eq!((node.map.size.keys, node.readiness.is_ready()), (16, false));
}
