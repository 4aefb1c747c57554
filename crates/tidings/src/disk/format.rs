//! The files of the data directory as bytes. Each begins with a mark that says that it is from Tidings, and a checksum
//! says whether it is whole.

use std::net::SocketAddr;

use tidings_core::wire::{self, Reader, Writer};
use tidings_core::{Generation, Key, Moment, NodeName, SavedChanges, SavedState, Version, WallClock};

const MAGIC: &[u8; 8] = b"tidings\x01";
const SLOT_MAGIC: &[u8; 8] = b"tidings\x02";
const RECORD_MAGIC: &[u8; 8] = b"tidings\x03";
/// What a record of the journal takes beside its body.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 28;

/// A slot that holds `body`: the mark, the sequence number, the length of the body, the body, and the checksum. In the
/// file, bytes of a longer state may follow.
pub(crate) fn encode_slot(sequence: u64, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("an owner's state is far below 4 GiB");
    let mut bytes = [&SLOT_MAGIC[..], &sequence.to_be_bytes(), &len.to_be_bytes(), body].concat();
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// The sequence number and the body of a slot. `None` if the slot is not whole.
pub(crate) fn decode_slot(bytes: &[u8]) -> Option<(u64, &[u8])> {
    const HEADER_BYTES: usize = 20;
    let (sequence, rest) = bytes.strip_prefix(SLOT_MAGIC)?.split_first_chunk::<8>()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (body, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)?;
    let (checksum, _) = rest.split_first_chunk::<4>()?;
    let whole = crc32fast::hash(bytes.get(..HEADER_BYTES + body.len())?) == u32::from_be_bytes(*checksum);
    whole.then_some((u64::from_be_bytes(*sequence), body))
}

/// A record of the journal: the mark, the sequence number of the slots that it follows, its own number, the length of the
/// body, the body, and the checksum.
pub(crate) fn encode_record(sequence: u64, index: u32, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("changes are far below 4 GiB");
    let numbers = [&sequence.to_be_bytes()[..], &index.to_be_bytes(), &len.to_be_bytes()].concat();
    let mut bytes = [&RECORD_MAGIC[..], &numbers, body].concat();
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// The body of the record `index` that follows the slots `sequence`. `None` if it is another one, or not whole.
pub(crate) fn decode_record(bytes: &[u8], sequence: u64, index: u32) -> Option<&[u8]> {
    let (_, _, len) = decode_record_header(bytes).filter(|of| (of.0, of.1) == (sequence, index))?;
    let (whole, rest) = bytes.split_at_checked(RECORD_OVERHEAD_BYTES - 4 + usize::try_from(len).ok()?)?;
    let (checksum, _) = rest.split_first_chunk::<4>()?;
    (crc32fast::hash(whole) == u32::from_be_bytes(*checksum)).then(|| &whole[RECORD_OVERHEAD_BYTES - 4..])
}

/// Which slots a record follows, its own number, and the length of its body. `None` if no record begins here.
pub(crate) fn decode_record_header(bytes: &[u8]) -> Option<(u64, u32, u32)> {
    let (sequence, rest) = bytes.strip_prefix(RECORD_MAGIC)?.split_first_chunk::<8>()?;
    let (index, rest) = rest.split_first_chunk::<4>()?;
    let (len, _) = rest.split_first_chunk::<4>()?;
    Some((u64::from_be_bytes(*sequence), u32::from_be_bytes(*index), u32::from_be_bytes(*len)))
}

/// A file that holds `body`: the mark, the body, and the checksum.
pub(crate) fn add_checksum(body: &[u8]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(body);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// The body of such a file. `None` if the file is not whole.
pub(crate) fn verify_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = bytes.split_last_chunk::<4>()?;
    let whole = crc32fast::hash(content) == u32::from_be_bytes(*checksum);
    content.strip_prefix(MAGIC).filter(|_| whole)
}

/// What the node `name` keeps from life to life.
pub(crate) fn encode_state(name: &NodeName, saved: &SavedState) -> Vec<u8> {
    let mut out = Writer::default();
    out.write_length_prefixed(name.as_str().as_bytes());
    let numbers = [saved.generation.0, saved.accepted.0, saved.max.0, saved.gc.0, saved.entries.len() as u64];
    numbers.into_iter().for_each(|number| out.write_varint(number));
    for (key, entry) in &saved.entries {
        wire::write_entry(&mut out, Version(0), key, entry);
    }
    // If a value has a time to live, the state also says when it was saved. What is left of that time counts from then
    // on.
    if saved.entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER) {
        out.write_varint(saved.wall.0);
    }
    out.into_bytes()
}

/// Reads what [`encode_state`] wrote. `None` for all other bytes. No bytes make it panic.
pub(crate) fn decode_state(bytes: &[u8]) -> Option<(NodeName, SavedState)> {
    let mut bytes = Reader::new(bytes);
    let name = NodeName::new(std::str::from_utf8(bytes.read_length_prefixed().ok()?).ok()?).ok()?;
    let generation = Generation(bytes.read_varint().ok()?);
    let accepted = Generation(bytes.read_varint().ok()?);
    let max = Version(bytes.read_varint().ok()?);
    let gc = Version(bytes.read_varint().ok()?);
    if max >= VERSION_LIMIT {
        return None;
    }
    let count = bytes.read_item_count(4).ok()?;
    let entries = (0..count).map(|_| wire::read_entry(&mut bytes, Version(0), max));
    let entries: Vec<_> = entries.collect::<Result<_, _>>().ok()?;
    let ends = entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER);
    let wall = if ends { WallClock(bytes.read_varint().ok()?) } else { WallClock::default() };
    let saved = SavedState { generation, accepted, max, gc, entries, wall };
    bytes.is_empty().then_some((name, saved))
}

/// What changed of the state of the node `name`, and when that was saved.
pub(crate) fn encode_changes(name: &NodeName, changes: &SavedChanges) -> Vec<u8> {
    let mut out = Writer::default();
    out.write_varint(changes.state.wall.0);
    out.write_length_prefixed(&encode_state(name, &changes.state));
    out.write_varint(changes.dropped.len() as u64);
    changes.dropped.iter().for_each(|key| out.write_length_prefixed(key.as_str().as_bytes()));
    out.into_bytes()
}

/// Reads what [`encode_changes`] wrote. `None` for all other bytes. No bytes make it panic.
pub(crate) fn decode_changes(bytes: &[u8]) -> Option<SavedChanges> {
    let mut bytes = Reader::new(bytes);
    let wall = WallClock(bytes.read_varint().ok()?);
    let (_, state) = decode_state(bytes.read_length_prefixed().ok()?)?;
    let dropped = (0..bytes.read_item_count(1).ok()?).map(|_| {
        let key = std::str::from_utf8(bytes.read_length_prefixed().ok()?).ok()?;
        Key::new(key).ok()
    });
    let dropped = dropped.collect::<Option<_>>()?;
    bytes.is_empty().then_some(SavedChanges { state: SavedState { wall, ..state }, dropped })
}

/// How many records the journal of the slots `sequence` has.
pub(crate) fn encode_record_count(sequence: u64, records: u32) -> Vec<u8> {
    [&sequence.to_be_bytes()[..], &records.to_be_bytes()].concat()
}

/// Reads what [`encode_record_count`] wrote. `None` for all other bytes.
pub(crate) fn decode_record_count(bytes: &[u8]) -> Option<(u64, u32)> {
    let (sequence, records) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*sequence), u32::from_be_bytes(records.try_into().ok()?)))
}

/// The addresses of other nodes.
pub(crate) fn encode_peers(peers: &[SocketAddr]) -> Vec<u8> {
    let mut out = Writer::default();
    wire::write_addresses(&mut out, peers);
    out.into_bytes()
}

/// No owner reaches this version, since the bound on versions is far lower.
const VERSION_LIMIT: Version = Version(1 << 60);

/// Reads what [`encode_peers`] wrote. `None` for all other bytes. No bytes make it panic.
pub(crate) fn decode_peers(bytes: &[u8]) -> Option<Vec<SocketAddr>> {
    let mut bytes = Reader::new(bytes);
    let peers = wire::read_addresses(&mut bytes).ok()?;
    bytes.is_empty().then_some(peers)
}

#[cfg(test)]
pub(super) mod tests {
    use tidings_core::{Entry, Key, Value};

    use super::*;

    pub(crate) fn name() -> NodeName {
        NodeName::new("api-1").unwrap()
    }

    pub(crate) fn saved() -> SavedState {
        let entry = |version, value: Option<&str>| Entry::new(value.map(Value::from), Version(version));
        let key = |key| Key::new(key).unwrap();
        SavedState {
            generation: Generation(1_800_000_000_000),
            accepted: Generation(1_700_000_000_000),
            max: Version(9),
            gc: Version(2),
            entries: vec![(key("a"), entry(3, Some("one"))), (key("b"), entry(9, None))],
            wall: WallClock::default(),
        }
    }

    /// The same state, with a value that has three seconds to live.
    fn with_a_life() -> SavedState {
        let mut saved = saved();
        let wall = WallClock(1_800_000_000_001);
        saved.entries[0].1.expires = Moment::from_micros(3_000_000);
        saved.wall = wall;
        saved
    }

    /// A later release has to read what this one wrote. If these bytes change, nodes forget their state.
    #[test]
    fn r43_golden_state_is_written_and_read_byte_for_byte() {
        let golden = [
            &b"tidings\x01"[..],
            b"\x05api-1",
            b"\x80\xa0\xf1\xc2\xb1\x34\x80\xd0\x95\xff\xbc\x31\x09\x02\x02",
            b"\x00\x03\x01a\x03one",
            b"\x01\x09\x01b",
            b"\x16\x5d\xff\xe4",
        ]
        .concat();
        assert_eq!(add_checksum(&encode_state(&name(), &saved())), golden);
        assert_eq!(verify_checksum(&golden).and_then(decode_state), Some((name(), saved())));
    }

    /// The same for a slot. Bytes that follow it do not matter.
    #[test]
    fn r43_golden_slot_is_written_and_read_byte_for_byte() {
        let golden = b"tidings\x02\0\0\0\0\0\0\x01\x07\0\0\0\x04body\x52\x61\x54\x6b";
        assert_eq!(encode_slot(0x107, b"body"), golden);
        assert_eq!(decode_slot(&[golden, &b"left"[..]].concat()), Some((0x107, &b"body"[..])));
    }

    /// If a value has a time to live, the state has what is left of that, and when it was saved.
    #[test]
    fn r43_golden_lives_are_written_and_read_byte_for_byte() {
        let golden = [
            &b"\x05api-1"[..],
            b"\x80\xa0\xf1\xc2\xb1\x34\x80\xd0\x95\xff\xbc\x31\x09\x02\x02",
            b"\x02\x03\xb8\x17\x01a\x03one",
            b"\x01\x09\x01b",
            b"\x81\xa0\xf1\xc2\xb1\x34",
        ]
        .concat();
        assert_eq!(encode_state(&name(), &with_a_life()), golden);
        assert_eq!(decode_state(&golden), Some((name(), with_a_life())));
    }

    /// A file is not believed if it is cut at any byte, or has any bit flipped.
    #[test]
    fn a_damaged_file_is_not_believed() {
        let whole = add_checksum(&encode_state(&name(), &saved()));
        for len in 0..whole.len() {
            assert_eq!(verify_checksum(&whole[..len]), None, "cut at {len}");
        }
        for bit in 0..8 * whole.len() {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify_checksum(&flipped), None, "bit {bit}");
        }
    }

    /// A state with the right checksum can still be nonsense. No bytes make reading it panic.
    #[test]
    fn a_state_that_does_not_parse_is_none() {
        for saved in [saved(), with_a_life()] {
            let body = encode_state(&name(), &saved);
            for len in 0..body.len() {
                assert_eq!(decode_state(&body[..len]), None);
            }
            assert!(decode_state(&[body, vec![0]].concat()).is_none());
        }
    }
}
