//! Fuzzes the parsers for the files in the data directory, and starts a node from each state that parses.

use tidings_core::{
    Config, Generation, Gossiper, Identity, Key, Moment, NodeName, SavePayload, SaveRequest, SavedState,
    Time, Value, WallClock,
};

use crate::format;
use crate::node_harness::{CLUSTER_NAME, LOCAL_ADDRESS, PEER_ADDRESS};

/// The length in bytes of the magic number that precedes the content of a file.
const MAGIC_LEN: usize = 8;
/// The length in bytes of the checksum that follows the content of a file.
const CHECKSUM_LEN: usize = 4;

/// Gives `bytes` a correct magic number and checksum, and parses them as a file from a node's data directory.
/// Returns whether the content is valid as a node's saved state, as an incremental change to that state, or
/// as a list of peer addresses.
///
/// # Panics
/// Panics if the content does not round-trip, or if a node that restarts from it panics or reuses a
/// generation or a version.
pub fn fuzz_state(bytes: &[u8]) -> bool {
    let _ = (format::decode_checksummed_file(bytes), format::decode_state_slot(bytes));
    let _ = format::peek_slot_sequence(bytes);
    let Some(content) = bytes.len().checked_sub(CHECKSUM_LEN).and_then(|end| bytes.get(MAGIC_LEN..end))
    else {
        return false;
    };
    let file = format::encode_checksummed_file(content);
    let content = format::decode_checksummed_file(&file).expect("the checksum was just added");
    let peers = format::decode_peer_addresses(content);
    if let Some(peers) = &peers {
        // The bytes may differ, because an IPv4-mapped IPv6 address is decoded as IPv4.
        let decoded = format::decode_peer_addresses(&format::encode_peer_addresses(peers));
        assert_eq!(decoded.as_ref(), Some(peers), "the peer list does not round-trip");
    }
    if let Some((sequence, records)) = format::decode_record_count(content) {
        assert_eq!(
            format::encode_record_count(sequence, records),
            content,
            "the record count does not round-trip"
        );
    }
    let state = format::decode_state(content);
    if let Some((name, saved)) = &state {
        assert_eq!(format::encode_state(name, saved), content, "the state does not round-trip");
        restart_from_saved_state(name, saved);
    }
    let changes = format::decode_changes(content);
    if let Some(changes) = &changes {
        let name = NodeName::new("me").expect("the name is valid");
        let record = format::encode_journal_record(7, 2, &format::encode_changes(&name, changes));
        let decoded = format::decode_journal_record(&record, 7, 2).and_then(format::decode_changes);
        assert_eq!(decoded.as_ref(), Some(changes), "the changes do not round-trip through a record");
        restart_from_saved_state(&name, &SavedState::default().with_changes([changes.clone()]));
    }
    peers.is_some() || state.is_some() || changes.is_some()
}

/// Restarts the node `name` from `saved`, and makes it write a key, delete its saved keys and leave the
/// cluster. Panics if the node reuses a generation or a version.
fn restart_from_saved_state(name: &NodeName, saved: &SavedState) {
    let now = Time { moment: Moment::from_micros(5_000_000), wall: WallClock(1_799_999_100_000) };
    let identity = Identity { name: name.clone(), address: LOCAL_ADDRESS, saved: Some(saved.clone()) };
    let config = Config { durable: true, ..Config::new(CLUSTER_NAME) };
    let mut node = Gossiper::new(config, identity, 1, now).expect("this configuration works");
    assert_saved_states_round_trip(&mut node, now, name);
    node.handle_seeds(now, vec![PEER_ADDRESS]);
    node.handle_timeout(now);
    let is_last_generation = saved.generation == Generation(u64::MAX);
    assert!(is_last_generation || node.generation() > saved.generation, "a generation was reused");
    if let Ok(version) = node.set(now, [(Key::new("new").expect("the key is valid"), Value::from("1"))]) {
        assert!(version > saved.max, "a version was reused");
    }
    for (key, entry) in saved.entries.iter().filter(|(key, _)| !key.is_reserved()) {
        let delete_result = node.delete(now, key.clone());
        assert!(entry.value.is_some() || delete_result.is_err() || saved.entries.len() > 1);
    }
    assert_saved_states_round_trip(&mut node, now, name);
    let _ = node.snapshot(now.moment);
    node.leave(now);
    assert_saved_states_round_trip(&mut node, now, name);
    while node.poll_transmit().is_some() {}
    while node.poll_event().is_some() {}
}

/// Completes every pending save of `node`, and asserts that the saved state round-trips through the file
/// format.
fn assert_saved_states_round_trip(node: &mut Gossiper, now: Time, name: &NodeName) {
    while let Some(SaveRequest { mark, what: SavePayload::Whole(saved) }) = node.poll_save(0) {
        let body = format::encode_state(name, &saved);
        let slot: Vec<_> = format::encode_state_slot(7, body.len(), [body]).flatten().collect();
        let decoded = format::decode_state_slot(&slot).and_then(|(_, content)| format::decode_state(content));
        // The time of the save only matters, and is only stored, if an entry has a TTL.
        let has_expiring_entry = saved.entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER);
        let wall_clock = if has_expiring_entry { saved.wall } else { WallClock::default() };
        let saved = SavedState { wall: wall_clock, ..saved };
        assert_eq!(decoded, Some((name.clone(), saved)), "the saved state does not round-trip");
        node.handle_persisted(now, mark);
    }
}
