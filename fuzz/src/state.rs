//! The files of the data directory.

use tidings_core::{
    Config, Generation, Gossiper, Identity, Key, Moment, NodeName, SavedState, Time, Value, WallClock,
};

use crate::format;
use crate::world::{CLUSTER, FRIEND, ME};

/// How many bytes stand before the content of a file, and after it.
const BEFORE: usize = 8;
const AFTER: usize = 4;

/// `bytes` are a file, but for its mark and its checksum, which are made to fit. If it is a state, it is the one that
/// would be written, and a node can go on from it; if it is a list of addresses, or changes of a state, likewise.
pub fn state(bytes: &[u8]) -> bool {
    let _ = (format::verify_checksum(bytes), format::decode_slot(bytes));
    let Some(content) = bytes.len().checked_sub(AFTER).and_then(|end| bytes.get(BEFORE..end)) else {
        return false;
    };
    let file = format::add_checksum(content);
    let content = format::verify_checksum(&file).expect("it was just sealed");
    let peers = format::decode_peers(content);
    if let Some(peers) = &peers {
        assert_eq!(format::encode_peers(peers), content, "addresses have one form");
    }
    if let Some((sequence, records)) = format::decode_record_count(content) {
        assert_eq!(format::encode_record_count(sequence, records), content, "a count has one form");
    }
    let state = format::decode_state(content);
    if let Some((name, saved)) = &state {
        assert_eq!(format::encode_state(name, saved), content, "a state has one form");
        go_on(name, saved);
    }
    let changes = format::decode_changes(content);
    if let Some(changes) = &changes {
        let name = NodeName::new("me").expect("a proper name");
        let record = format::encode_record(7, 2, &format::encode_changes(&name, changes));
        let found = format::decode_record(&record, 7, 2).and_then(format::decode_changes);
        assert_eq!(found.as_ref(), Some(changes), "changes that were written are not found");
        go_on(&name, &SavedState::default().with_changes([changes.clone()]));
    }
    peers.is_some() || state.is_some() || changes.is_some()
}

/// A node of this name begins its next life with what was saved.
fn go_on(name: &NodeName, saved: &SavedState) {
    let now = Time { moment: Moment::from_micros(5_000_000), wall: WallClock(1_799_999_100_000) };
    let me = Identity { name: name.clone(), address: ME, saved: Some(saved.clone()) };
    let config = Config { durable: true, ..Config::new(CLUSTER) };
    let mut node = Gossiper::new(config, me, 1, now).expect("this configuration works");
    save(&mut node, now, name);
    node.handle_seeds(now, vec![FRIEND]);
    node.handle_timeout(now);
    let is_last = saved.generation == Generation(u64::MAX);
    assert!(is_last || node.generation() > saved.generation, "a life was begun twice");
    if let Ok(version) = node.set(now, [(Key::new("new").expect("a key"), Value::from("1"))]) {
        assert!(version > saved.max, "a version was given twice");
    }
    for (key, entry) in saved.entries.iter().filter(|(key, _)| !key.is_reserved()) {
        let deleted = node.delete(now, key.clone());
        assert!(entry.value.is_some() || deleted.is_err() || saved.entries.len() > 1);
    }
    save(&mut node, now, name);
    let _ = node.snapshot(now.moment);
    node.leave(now);
    save(&mut node, now, name);
    while node.poll_transmit().is_some() {}
    while node.poll_event().is_some() {}
}

/// Saves all that the node wants to be saved, and finds it again.
fn save(node: &mut Gossiper, now: Time, name: &NodeName) {
    while let Some(persist) = node.poll_persist() {
        let slot = format::encode_slot(7, &format::encode_state(name, &persist.saved));
        let found = format::decode_slot(&slot).and_then(|(_, content)| format::decode_state(content));
        // When it was saved does not matter where nothing ends by itself.
        let ends = persist.saved.entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER);
        let wall = if ends { persist.saved.wall } else { WallClock::default() };
        let saved = SavedState { wall, ..persist.saved };
        assert_eq!(found, Some((name.clone(), saved)), "what was saved is not found");
        node.handle_persisted(now, persist.mark);
    }
}
