//! The byte formats of the files in the data directory.
//!
//! Each file and each journal record starts with a magic number that identifies its kind, and ends with a
//! CRC-32 that shows whether it is intact.

use std::net::SocketAddr;

use tidings_core::internal::{Reader, Writer, read_addresses, read_entry, write_addresses, write_entry};
use tidings_core::{Generation, Key, Moment, NodeName, SavedChanges, SavedState, Version, WallClock};

const CHECKSUMMED_FILE_MAGIC: &[u8; 8] = b"tidings\x01";
const STATE_SLOT_MAGIC: &[u8; 8] = b"tidings\x02";
const JOURNAL_RECORD_MAGIC: &[u8; 8] = b"tidings\x03";
pub(crate) const SLOT_HEADER_BYTES: usize = 20;
/// The size of a journal record's header and checksum, in bytes.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 28;

/// Encodes a slot (a file that holds the full state) in chunks: magic number, sequence number, body length, `body` and
/// checksum. In the file, leftover bytes of an earlier, longer state may follow.
pub(crate) fn encode_state_slot(
    sequence: u64,
    body_len: usize,
    body: impl IntoIterator<Item = Vec<u8>>,
) -> impl Iterator<Item = Vec<u8>> {
    let len = u32::try_from(body_len).expect("a state is far below 4 GiB");
    let header = [&STATE_SLOT_MAGIC[..], &sequence.to_be_bytes(), &len.to_be_bytes()].concat();
    let mut chunks = std::iter::once(header).chain(body);
    let mut hasher = Some(crc32fast::Hasher::new());
    std::iter::from_fn(move || {
        let Some(chunk) = chunks.next() else {
            return Some(hasher.take()?.finalize().to_be_bytes().to_vec());
        };
        hasher.as_mut()?.update(&chunk);
        Some(chunk)
    })
}

/// Decodes a slot (a file that holds the full state) into its sequence number and body. Returns `None` if the
/// slot is damaged.
pub(crate) fn decode_state_slot(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (sequence, rest) = bytes.strip_prefix(STATE_SLOT_MAGIC)?.split_first_chunk::<8>()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (body, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)?;
    let (checksum, _) = rest.split_first_chunk::<4>()?;
    let is_intact =
        crc32fast::hash(bytes.get(..SLOT_HEADER_BYTES + body.len())?) == u32::from_be_bytes(*checksum);
    is_intact.then_some((u64::from_be_bytes(*sequence), body))
}

/// Returns the sequence number at the start of a slot, which may be damaged or incomplete.
pub(crate) fn peek_slot_sequence(bytes: &[u8]) -> Option<u64> {
    bytes.strip_prefix(STATE_SLOT_MAGIC)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// Encodes a journal record: magic number, the `sequence` number of the state snapshot that the record
/// applies to, the record's `index` in the journal, body length, `body` and checksum.
pub(crate) fn encode_journal_record(sequence: u64, index: u32, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("changes are far below 4 GiB");
    let header_fields = [&sequence.to_be_bytes()[..], &index.to_be_bytes(), &len.to_be_bytes()].concat();
    let mut bytes = [&JOURNAL_RECORD_MAGIC[..], &header_fields, body].concat();
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Returns the body of the record at the start of `bytes`. Returns `None` if the record is damaged, or does
/// not have the expected `sequence` and `index`.
pub(crate) fn decode_journal_record(bytes: &[u8], sequence: u64, index: u32) -> Option<&[u8]> {
    let (_, _, len) =
        decode_record_header(bytes).filter(|header| (header.0, header.1) == (sequence, index))?;
    let (checksummed, rest) =
        bytes.split_at_checked(usize::try_from(len).ok()?.checked_add(RECORD_OVERHEAD_BYTES - 4)?)?;
    let (checksum, _) = rest.split_first_chunk::<4>()?;
    (crc32fast::hash(checksummed) == u32::from_be_bytes(*checksum))
        .then(|| &checksummed[RECORD_OVERHEAD_BYTES - 4..])
}

/// Decodes the header of a journal record into the state's sequence number, the record's index and the body
/// length. Returns `None` if `bytes` do not start with a record.
pub(crate) fn decode_record_header(bytes: &[u8]) -> Option<(u64, u32, u32)> {
    let (sequence, rest) = bytes.strip_prefix(JOURNAL_RECORD_MAGIC)?.split_first_chunk::<8>()?;
    let (index, rest) = rest.split_first_chunk::<4>()?;
    let (len, _) = rest.split_first_chunk::<4>()?;
    Some((u64::from_be_bytes(*sequence), u32::from_be_bytes(*index), u32::from_be_bytes(*len)))
}

/// Wraps `body` in a magic number and a checksum, ready to be written as a file.
pub(crate) fn encode_checksummed_file(body: &[u8]) -> Vec<u8> {
    let mut bytes = CHECKSUMMED_FILE_MAGIC.to_vec();
    bytes.extend_from_slice(body);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Returns the body of a file that [`encode_checksummed_file`] produced, or `None` if the file is damaged.
pub(crate) fn decode_checksummed_file(bytes: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = bytes.split_last_chunk::<4>()?;
    let is_intact = crc32fast::hash(content) == u32::from_be_bytes(*checksum);
    if is_intact { content.strip_prefix(CHECKSUMMED_FILE_MAGIC) } else { None }
}

/// Encodes the state that the node `name` keeps across restarts.
pub(crate) fn encode_state(name: &NodeName, saved: &SavedState) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.write_length_prefixed(name.as_str().as_bytes());
    let header_fields =
        [saved.generation.0, saved.accepted.0, saved.max.0, saved.gc.0, saved.entries.len() as u64];
    for number in header_fields {
        writer.write_varint(number);
    }
    for (key, entry) in &saved.entries {
        write_entry(&mut writer, Version(0), key, entry);
    }
    // Remaining times to live count from the time of the save, so that time is stored if any value expires.
    if saved.entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER) {
        writer.write_varint(saved.wall.0);
    }
    writer.into_bytes()
}

/// Decodes the output of [`encode_state`]. Returns `None` for any other input, and never panics.
pub(crate) fn decode_state(bytes: &[u8]) -> Option<(NodeName, SavedState)> {
    let mut reader = Reader::new(bytes);
    let name = NodeName::new(std::str::from_utf8(reader.read_length_prefixed().ok()?).ok()?).ok()?;
    let generation = Generation(reader.read_varint().ok()?);
    let accepted_generation = Generation(reader.read_varint().ok()?);
    let max_version = Version(reader.read_varint().ok()?);
    let gc_version = Version(reader.read_varint().ok()?);
    if max_version >= SAVED_VERSION_LIMIT {
        return None;
    }
    let entry_count = reader.read_item_count(4).ok()?;
    let entries = (0..entry_count).map(|_| read_entry(&mut reader, Version(0), max_version));
    let entries: Vec<_> = entries.collect::<Result<_, _>>().ok()?;
    let has_expiring_entry = entries.iter().any(|(_, entry)| entry.expires != Moment::NEVER);
    let saved_at =
        if has_expiring_entry { WallClock(reader.read_varint().ok()?) } else { WallClock::default() };
    let saved = SavedState {
        generation,
        accepted: accepted_generation,
        max: max_version,
        gc: gc_version,
        entries,
        wall: saved_at,
    };
    reader.is_empty().then_some((name, saved))
}

/// Encodes changes to the state of the node `name`, together with the time of the save.
pub(crate) fn encode_changes(name: &NodeName, changes: &SavedChanges) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.write_varint(changes.state.wall.0);
    writer.write_length_prefixed(&encode_state(name, &changes.state));
    writer.write_varint(changes.dropped.len() as u64);
    for key in &changes.dropped {
        writer.write_length_prefixed(key.as_str().as_bytes());
    }
    writer.into_bytes()
}

/// Decodes the output of [`encode_changes`]. Returns `None` for any other input, and never panics.
pub(crate) fn decode_changes(bytes: &[u8]) -> Option<SavedChanges> {
    let mut reader = Reader::new(bytes);
    let saved_at = WallClock(reader.read_varint().ok()?);
    let (_, state) = decode_state(reader.read_length_prefixed().ok()?)?;
    let dropped_keys = (0..reader.read_item_count(1).ok()?).map(|_| {
        let key = std::str::from_utf8(reader.read_length_prefixed().ok()?).ok()?;
        Key::new(key).ok()
    });
    let dropped_keys = dropped_keys.collect::<Option<_>>()?;
    reader
        .is_empty()
        .then_some(SavedChanges { state: SavedState { wall: saved_at, ..state }, dropped: dropped_keys })
}

/// Encodes the number of journal records that were written since the state snapshot with the number
/// `sequence`.
pub(crate) fn encode_record_count(sequence: u64, record_count: u32) -> Vec<u8> {
    [&sequence.to_be_bytes()[..], &record_count.to_be_bytes()].concat()
}

/// Decodes the output of [`encode_record_count`] into the sequence number and the count. Returns `None` for
/// any other input.
pub(crate) fn decode_record_count(bytes: &[u8]) -> Option<(u64, u32)> {
    let (sequence, record_count) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*sequence), u32::from_be_bytes(record_count.try_into().ok()?)))
}

/// Encodes the addresses of other nodes for the file `peers`.
pub(crate) fn encode_peer_addresses(peers: &[SocketAddr]) -> Vec<u8> {
    let mut writer = Writer::default();
    write_addresses(&mut writer, peers);
    writer.into_bytes()
}

/// A saved state is rejected as invalid if it has a key version at or above this limit. The protocol's own
/// bound on versions is far lower.
const SAVED_VERSION_LIMIT: Version = Version(1 << 60);

/// Decodes the output of [`encode_peer_addresses`]. Returns `None` for any other input, and never panics.
pub(crate) fn decode_peer_addresses(bytes: &[u8]) -> Option<Vec<SocketAddr>> {
    let mut reader = Reader::new(bytes);
    let peers = read_addresses(&mut reader).ok()?;
    reader.is_empty().then_some(peers)
}

#[cfg(test)]
pub(super) mod tests {
    use tidings_core::{Entry, Key, Value};

    use super::*;

    pub(crate) fn node_name() -> NodeName {
        NodeName::new("api-1").unwrap()
    }

    pub(crate) fn saved_state() -> SavedState {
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

    /// Returns the state of [`saved_state`], with one value that expires in three seconds.
    fn saved_state_with_ttl() -> SavedState {
        let mut saved = saved_state();
        let saved_at = WallClock(1_800_000_000_001);
        saved.entries[0].1.expires = Moment::from_micros(3_000_000);
        saved.wall = saved_at;
        saved
    }

    /// Pins the encoding of the saved state, which later releases must be able to read. If the encoding
    /// changes, nodes lose their state on upgrade.
    #[test]
    fn state_encoding_matches_golden_bytes() {
        let golden = [
            &b"tidings\x01"[..],
            b"\x05api-1",
            b"\x80\xa0\xf1\xc2\xb1\x34\x80\xd0\x95\xff\xbc\x31\x09\x02\x02",
            b"\x00\x03\x01a\x03one",
            b"\x01\x09\x01b",
            b"\x16\x5d\xff\xe4",
        ]
        .concat();
        assert_eq!(encode_checksummed_file(&encode_state(&node_name(), &saved_state())), golden);
        assert_eq!(
            decode_checksummed_file(&golden).and_then(decode_state),
            Some((node_name(), saved_state()))
        );
    }

    /// The format of a slot (a file that holds the full state) must not change between releases. Bytes after
    /// the slot's checksum are ignored.
    #[test]
    fn slot_encoding_matches_golden_bytes() {
        let golden = b"tidings\x02\0\0\0\0\0\0\x01\x07\0\0\0\x04body\x52\x61\x54\x6b";
        assert_eq!(
            Vec::from_iter(encode_state_slot(0x107, 4, [b"bo".to_vec(), b"dy".to_vec()]).flatten()),
            golden
        );
        assert_eq!(decode_state_slot(&[golden, &b"left"[..]].concat()), Some((0x107, &b"body"[..])));
    }

    /// If a value has a time to live, the encoding includes the remaining time and the time of the save.
    #[test]
    fn state_with_a_ttl_matches_golden_bytes() {
        let golden = [
            &b"\x05api-1"[..],
            b"\x80\xa0\xf1\xc2\xb1\x34\x80\xd0\x95\xff\xbc\x31\x09\x02\x02",
            b"\x02\x03\xb8\x17\x01a\x03one",
            b"\x01\x09\x01b",
            b"\x81\xa0\xf1\xc2\xb1\x34",
        ]
        .concat();
        assert_eq!(encode_state(&node_name(), &saved_state_with_ttl()), golden);
        assert_eq!(decode_state(&golden), Some((node_name(), saved_state_with_ttl())));
    }

    #[test]
    fn checksum_rejects_any_truncation_or_bit_flip() {
        let intact = encode_checksummed_file(&encode_state(&node_name(), &saved_state()));
        for len in 0..intact.len() {
            assert_eq!(decode_checksummed_file(&intact[..len]), None, "cut at {len}");
        }
        for bit in 0..8 * intact.len() {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_checksummed_file(&flipped), None, "bit {bit}");
        }
    }

    /// A state can be malformed even if its checksum is right, and decoding it must not panic.
    #[test]
    fn rejects_a_truncated_state_or_trailing_bytes() {
        for saved in [saved_state(), saved_state_with_ttl()] {
            let body = encode_state(&node_name(), &saved);
            for len in 0..body.len() {
                assert_eq!(decode_state(&body[..len]), None);
            }
            assert!(decode_state(&[body, vec![0]].concat()).is_none());
        }
    }
}
