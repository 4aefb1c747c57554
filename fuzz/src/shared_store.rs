//! Fuzzes the shared keys: the entries in their files, and their messages.

use tidings_core::internal::{
    Body, DeltaBatch, DeltaSpan, MessageParts, Reader, StoreMessage, TransferSection, Writer,
    read_shared_entries, write_shared_entries,
};
use tidings_core::{Entry, Key, Mode, SharedEntry, SharedStore, Value, Version};

use crate::node_harness::{NodeHarness, PEER_ADDRESS, message_from_peer, new_member_delta};

const KIND_PUSH: u8 = 2;
const KIND_REQUEST: u8 = 4;
const KIND_PAGE: u8 = 5;
const KIND_PIECE: u8 = 6;
const RECORD: &[u8] = b"\x05color\x20\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07\x03annred";
const COMPACT_TOMBSTONE: &[u8] = b"\0twelve bytes\0\0\0\0\0\0\0\x09";

/// Parses `bytes` as the entries of a file, and as length-prefixed messages from a ready holder to a node that pulls
/// from it. Returns whether anything was valid.
///
/// # Panics
/// Panics if something does not round-trip, or if the node panics or loses an entry.
pub fn fuzz_store(bytes: &[u8]) -> bool {
    let entries = read_shared_entries::<Vec<SharedEntry>>(&mut Reader::new(bytes)).ok();
    if let Some(entries) = &entries {
        let mut writer = Writer::default();
        write_shared_entries(&mut writer, entries.iter().cloned());
        assert_eq!(writer.into_bytes(), bytes, "the entries do not round-trip");
        let store: SharedStore = entries.iter().cloned().collect();
        assert!(entries.iter().all(|entry| store.covers(entry)), "the store lacks an entry");
    }
    let mut reader = Reader::new(bytes);
    let mut encoded_messages = std::iter::from_fn(|| reader.read_length_prefixed().ok()).peekable();
    if encoded_messages.peek().is_none_or(|first| StoreMessage::decode(first).is_err()) {
        return entries.is_some();
    }
    let mut harness = start_pulling();
    for encoded in encoded_messages {
        let Ok(message) = StoreMessage::decode(encoded) else { break };
        assert_eq!(message.encode(), encoded, "the message does not round-trip");
        let message = into_piece(&harness, encoded).unwrap_or(message);
        let before = harness.node.shared_store().cloned().unwrap_or_default();
        let body = Body::Transfer(TransferSection::Store(Box::new(message)));
        harness.deliver_datagram(PEER_ADDRESS, 1_200, message_from_peer(0, body));
        let after = harness.node.shared_store().cloned().unwrap_or_default();
        assert!(before.entries().all(|entry| after.covers(&entry)), "the node has lost an entry");
    }
    harness.run_timers(20);
    harness.assert_state_intact();
    true
}

/// Returns a node with a saved store, whose peer has just announced that it is a ready holder.
fn start_pulling() -> NodeHarness {
    let mut harness = NodeHarness::new(Mode::PushPull);
    harness.node.enable_shared_keys(harness.now, read_shared_entries(&mut Reader::new(RECORD)).ok());
    harness.node.found(harness.now);
    let mut delta = new_member_delta(("carl", PEER_ADDRESS));
    let version = Version(2);
    let entry = |key, flags| {
        (Key::new(key).expect("the key is valid"), Entry::new(Some(Value::from([flags])), version))
    };
    delta.entries = vec![entry("tidings/map/held", 0), entry("tidings/map/role", 0b111_0000)];
    (delta.span, delta.through, delta.max) = (DeltaSpan::After(Version(1)), version, version);
    let batch = DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() };
    harness.deliver_datagram(PEER_ADDRESS, 1_200, message_from_peer(0, Body::Ack2(batch)));
    // A digest that differs, and asks for a receipt.
    let digest = StoreMessage::decode(b"\x01\0\0\0\0\0\0\0\x01\x00\x01").expect("the message is valid");
    let mut message = message_from_peer(0, Body::Transfer(TransferSection::Store(Box::new(digest))));
    message.sender_mut().max = version;
    harness.deliver_datagram(PEER_ADDRESS, 1_200, message);
    assert!(pull_token(&harness).is_some(), "the node does not pull");
    harness
}

/// Wraps a push or a page in the piece that the node expects, which a mutator would never guess.
fn into_piece(harness: &NodeHarness, encoded: &[u8]) -> Option<StoreMessage> {
    let token = match *encoded.first()? {
        KIND_PUSH => 0,
        KIND_PAGE => pull_token(harness)?,
        _ => return None,
    };
    let mut writer = Writer::default();
    writer.write_u8(KIND_PIECE);
    writer.write_u64(token);
    writer.write_u32(crc32fast::hash(encoded));
    writer.write_varint(encoded.len() as u64);
    writer.write_varint(0);
    StoreMessage::decode(&[&writer.into_bytes(), encoded].concat()).ok()
}

fn pull_token(harness: &NodeHarness) -> Option<u64> {
    let mut reader = Reader::new(harness.last_store_message.strip_prefix(&[KIND_REQUEST])?);
    Some(reader.read_u64().ok()?.wrapping_add(reader.read_varint().ok()?))
}

/// Returns the entries of a file, and a pull of two pages that is followed by every other kind of message.
pub(crate) fn seed_corpus() -> Vec<(String, Vec<u8>)> {
    let page_header = b"\x05\0\0\0\0\0\0\0\x01\x01\x01\x01";
    let messages = [
        b"\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02".to_vec(),
        [&page_header[..], b"\x01\x01\x07\0\0\0\0\0\0\0\x05"].concat(),
        [&page_header[..], b"\x00", COMPACT_TOMBSTONE].concat(),
        [&b"\x02\x01\x02"[..], RECORD].concat(),
        b"\x01\0\0\0\0\0\0\0\x01\x01\x00".to_vec(),
        b"\x03\x01\x02".to_vec(),
        b"\x04\0\0\0\0\0\0\0\x01\x01\0\0\0\0\0\0\0\x03\x01\x04\x00\x06\x07\x01\x00\0\0\0\0\0\0\0\0".to_vec(),
        b"\x08\0\0\0\0\0\0\0\x01".to_vec(),
    ];
    let mut writer = Writer::default();
    for message in messages {
        writer.write_length_prefixed(&message);
    }
    vec![
        ("entries".to_owned(), [RECORD, COMPACT_TOMBSTONE].concat()),
        ("messages".to_owned(), writer.into_bytes()),
    ]
}
