//! Encoders and decoders for the contents of message sections, such as heartbeats, digest entries, reports of
//! failed probes (`Evidence`) and deltas.
//!
//! Decoding is strict: bytes that a correct sender cannot have written are an error. The number passed to
//! `read_item_count` is the minimum encoded size of one item, which bounds allocations by the size of the
//! input.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::{Reader, WireError, Writer, size};
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::key_value::{Entry, Key, Lifetime, Value};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};
use crate::wire::message::{
    CompactDuration, Cookie, DigestFingerprints, DigestWindow, Evidence, FetchPieces, JoinStatus,
    MAX_UNREACHABLE_SUMS, NameHolder, Piece, ProcessId, QueryId, ReplyPart, ReplyReceipt, Sender,
    ShortHeartbeat, ShortHeartbeats, WriteQuota,
};
use crate::wire::transfer_section::TransferRequest;

const DELTA_FLAG_RESET: u8 = 0b01;
const DELTA_FLAG_HAS_INTRODUCTION: u8 = 0b10;
pub(super) const DELTA_FLAG_FORGOTTEN: u8 = 0b100;
const ENTRY_FLAG_TOMBSTONE: u8 = 0b001;
const ENTRY_FLAG_EXPIRES: u8 = 0b010;
const ENTRY_FLAG_EPHEMERAL: u8 = 0b100;

pub(super) fn write_sender(out: &mut Writer, sender: &Sender) {
    out.write_u64(sender.id.0);
    out.write_varint(sender.heartbeat.generation.0);
    out.write_varint(sender.heartbeat.heartbeat.0);
    out.write_varint(sender.max.0);
}

pub(super) fn read_sender(reader: &mut Reader<'_>) -> Result<Sender, WireError> {
    let id = NodeId(reader.read_u64()?);
    let generation = nonzero_generation(reader.read_varint()?)?;
    let heartbeat = Heartbeat(reader.read_varint()?);
    Ok(Sender {
        id,
        heartbeat: HeartbeatState { generation, heartbeat },
        max: Version(reader.read_varint()?),
    })
}

/// Writes heartbeats column by column: first all ids, then all generations as offsets from the lowest one,
/// then all heartbeat counters, and then all ages.
pub(super) fn write_heartbeats(out: &mut Writer, heartbeats: &[HeartbeatEntry]) {
    let min_generation = heartbeats.iter().map(|entry| entry.generation.0).min().unwrap_or(0);
    out.write_varint(heartbeats.len() as u64);
    out.write_varint(min_generation);
    for entry in heartbeats {
        out.write_u64(entry.id.0);
    }
    for entry in heartbeats {
        out.write_varint(entry.generation.0 - min_generation);
    }
    for entry in heartbeats {
        out.write_varint(entry.heartbeat.0);
    }
    for entry in heartbeats {
        out.write_varint(saturating_millis(entry.age));
    }
}

pub(super) fn read_heartbeats(reader: &mut Reader<'_>) -> Result<Vec<HeartbeatEntry>, WireError> {
    let count = reader.read_item_count(11)?;
    let min_generation = reader.read_varint()?;
    let placeholder = HeartbeatEntry {
        id: NodeId(0),
        generation: Generation(0),
        heartbeat: Heartbeat(0),
        age: Duration::ZERO,
    };
    let mut heartbeats = vec![placeholder; count];
    for entry in &mut heartbeats {
        entry.id = NodeId(reader.read_u64()?);
    }
    for entry in &mut heartbeats {
        entry.generation = Generation(reader.read_varint()?);
    }
    for entry in &mut heartbeats {
        entry.heartbeat = Heartbeat(reader.read_varint()?);
    }
    for entry in &mut heartbeats {
        entry.age = Duration::from_millis(reader.read_varint()?);
    }
    // The generations are still offsets from the lowest one, so at least one of them must be zero.
    if heartbeats.iter().all(|entry| entry.generation > Generation(0)) {
        return Err(WireError::Malformed("an invalid lowest generation"));
    }
    for entry in &mut heartbeats {
        let generation = min_generation.checked_add(entry.generation.0);
        entry.generation =
            nonzero_generation(generation.ok_or(WireError::Malformed("a generation above 64 bits"))?)?;
    }
    Ok(heartbeats)
}

/// Writes the compact heartbeats of consecutive nodes, if there are any. `runs` stands in for an `Option`,
/// and has at most one item.
pub(super) fn write_short_heartbeats(out: &mut Writer, runs: &[ShortHeartbeats]) {
    for ShortHeartbeats { first, short_heartbeats } in runs {
        out.write_varint(u64::from(*first));
        out.write_varint(short_heartbeats.len() as u64);
        for ShortHeartbeat { round, age } in short_heartbeats {
            out.write_bytes(&round.to_be_bytes());
            out.write_u8(age.0);
        }
    }
}

pub(super) fn read_short_heartbeats(reader: &mut Reader<'_>) -> Result<ShortHeartbeats, WireError> {
    let first_index = read_varint_u32(reader)?;
    let count = reader.read_item_count(3)?;
    let short_heartbeats = read_items(count, || {
        Ok(ShortHeartbeat { round: reader.read_u16()?, age: CompactDuration(reader.read_u8()?) })
    })?;
    if short_heartbeats.is_empty() {
        Err(WireError::Malformed("an empty run of heartbeats"))
    } else {
        Ok(ShortHeartbeats { first: first_index, short_heartbeats })
    }
}

pub(super) fn nonzero_generation(number: u64) -> Result<Generation, WireError> {
    if number == 0 { Err(WireError::Malformed("a generation of zero")) } else { Ok(Generation(number)) }
}

pub(super) fn write_evidence_list(out: &mut Writer, evidence: &[Evidence]) {
    out.write_varint(evidence.len() as u64);
    for Evidence { heartbeat, since, until, accusers } in evidence {
        out.write_u64(heartbeat.id.0);
        let numbers = [
            heartbeat.generation.0,
            heartbeat.heartbeat.0,
            saturating_millis(heartbeat.age),
            saturating_millis(*since),
            saturating_millis(*until),
        ];
        for number in numbers {
            out.write_varint(number);
        }
        out.write_varint(accusers.len() as u64);
        for (reporter_id, failed_probes) in accusers {
            out.write_u64(reporter_id.0);
            out.write_varint(u64::from(*failed_probes));
        }
    }
}

pub(super) fn read_evidence_list(reader: &mut Reader<'_>) -> Result<Vec<Evidence>, WireError> {
    let count = reader.read_item_count(14)?;
    (0..count).map(|_| read_evidence_item(reader)).collect()
}

fn read_evidence_item(reader: &mut Reader<'_>) -> Result<Evidence, WireError> {
    let id = NodeId(reader.read_u64()?);
    let generation = nonzero_generation(reader.read_varint()?)?;
    let heartbeat = Heartbeat(reader.read_varint()?);
    let age = Duration::from_millis(reader.read_varint()?);
    let since = Duration::from_millis(reader.read_varint()?);
    let until = Duration::from_millis(reader.read_varint()?);
    let reporter_count = reader.read_item_count(9)?;
    let accusers = read_items(reporter_count, || {
        let reporter_id = NodeId(reader.read_u64()?);
        Ok((reporter_id, read_varint_u32(reader)?))
    })?;
    Ok(Evidence { heartbeat: HeartbeatEntry { id, generation, heartbeat, age }, since, until, accusers })
}

pub(super) fn read_single_evidence(reader: &mut Reader<'_>) -> Result<Evidence, WireError> {
    match <[Evidence; 1]>::try_from(read_evidence_list(reader)?) {
        Ok([evidence]) => Ok(evidence),
        Err(_) => Err(WireError::Malformed("a failure report that is not about exactly one node")),
    }
}

pub(crate) fn write_digest_entries(out: &mut Writer, digest_entries: &[DigestEntry]) {
    out.write_varint(digest_entries.len() as u64);
    for digest_entry in digest_entries {
        write_digest_entry(out, digest_entry);
    }
}

pub(crate) fn read_digest_entries(reader: &mut Reader<'_>) -> Result<Vec<DigestEntry>, WireError> {
    let count = reader.read_item_count(10)?;
    read_items(count, || read_digest_entry(reader))
}

/// Writes an optional digest window (all digest entries for one range of node ids), given as a slice of at
/// most one item.
pub(super) fn write_optional_digest_window(out: &mut Writer, windows: &[DigestWindow]) {
    for window in windows {
        out.write_u64(window.first.0);
        out.write_u64(window.last.0);
        write_digest_entries(out, &window.digest_entries);
    }
}

/// Writes an optional address validation cookie, given as a slice of at most one item.
pub(super) fn write_optional_cookie(out: &mut Writer, cookies: &[Cookie]) {
    for cookie in cookies {
        out.write_u64(cookie.0);
    }
}

/// Writes an optional write quota, given as a slice of at most one item.
pub(super) fn write_optional_quota(out: &mut Writer, quotas: &[WriteQuota]) {
    for quota in quotas {
        out.write_varint(quota.limit.into());
        out.write_varint(quota.wants.into());
    }
}

pub(super) fn read_quota(reader: &mut Reader<'_>) -> Result<WriteQuota, WireError> {
    let quota = WriteQuota { limit: read_varint_u32(reader)?, wants: read_varint_u32(reader)? };
    let is_in_range = quota.limit <= WriteQuota::MAX_RATE && quota.wants <= WriteQuota::MAX_RATE;
    if is_in_range { Ok(quota) } else { Err(WireError::Malformed("a flow control share above the maximum")) }
}

pub(super) fn write_digest_entry(out: &mut Writer, digest_entry: &DigestEntry) {
    out.write_u64(digest_entry.id.0);
    out.write_varint(digest_entry.generation.0);
    out.write_varint(digest_entry.max.0);
}

pub(super) fn read_digest_entry(reader: &mut Reader<'_>) -> Result<DigestEntry, WireError> {
    let id = NodeId(reader.read_u64()?);
    let digest_entry = DigestEntry {
        id,
        generation: Generation(reader.read_varint()?),
        max: Version(reader.read_varint()?),
    };
    let has_version_without_generation =
        digest_entry.known_revision().is_none() && digest_entry.max > Version(0);
    if has_version_without_generation {
        Err(WireError::Malformed("a version for an unknown node"))
    } else {
        Ok(digest_entry)
    }
}

pub(super) fn write_sketch_cells(out: &mut Writer, cells: &[SketchCell]) {
    out.write_varint(cells.len() as u64);
    for cell in cells {
        out.write_u64(cell.id);
        out.write_varint(cell.generation);
        out.write_varint(cell.max);
        out.write_u32(cell.check);
    }
}

pub(super) fn read_sketch_cells(reader: &mut Reader<'_>) -> Result<Vec<SketchCell>, WireError> {
    let count = reader.read_item_count(size::MIN_SKETCH_CELL_LEN)?;
    read_items(count, || {
        let id = reader.read_u64()?;
        let generation = reader.read_varint()?;
        let max = reader.read_varint()?;
        Ok(SketchCell { id, generation, max, check: reader.read_u32()? })
    })
}

/// Writes an optional list of digest fingerprints (two-byte hashes of digest entries), given as a slice of at
/// most one list.
pub(super) fn write_digest_fingerprints(out: &mut Writer, lists: &[DigestFingerprints]) {
    for DigestFingerprints { is_whole, fingerprints } in lists {
        out.write_u8(u8::from(*is_whole));
        write_fingerprint_list(out, fingerprints);
    }
}

pub(super) fn read_digest_fingerprints(reader: &mut Reader<'_>) -> Result<DigestFingerprints, WireError> {
    let is_whole = match reader.read_u8()? {
        0 => false,
        1 => true,
        _ => return Err(WireError::Malformed("an invalid completeness flag on its fingerprints")),
    };
    Ok(DigestFingerprints { is_whole, fingerprints: read_fingerprint_list(reader)? })
}

pub(super) fn write_fingerprint_list(out: &mut Writer, fingerprints: &[u16]) {
    out.write_varint(fingerprints.len() as u64);
    for fingerprint in fingerprints {
        out.write_bytes(&fingerprint.to_be_bytes());
    }
}

pub(super) fn read_fingerprint_list(reader: &mut Reader<'_>) -> Result<Vec<u16>, WireError> {
    let count = reader.read_item_count(size::FINGERPRINT_LEN)?;
    read_items(count, || reader.read_u16())
}

/// Writes the XOR sums of unreachable node ids. There is no count, because the section length implies it.
pub(super) fn write_unreachable_sums(out: &mut Writer, sums: &[u32]) {
    for sum in sums {
        out.write_u32(*sum);
    }
}

pub(super) fn read_unreachable_sums(reader: &mut Reader<'_>) -> Result<Vec<u32>, WireError> {
    let count = reader.len().div_ceil(size::UNREACHABLE_SUM_LEN);
    if count.is_power_of_two() && count <= MAX_UNREACHABLE_SUMS {
        read_items(count, || reader.read_u32())
    } else {
        Err(WireError::Malformed("the wrong number of sums"))
    }
}

/// Calls `read_item` `count` times and collects the results. The caller must have checked `count` against the
/// remaining input, because this function allocates for that many items.
fn read_items<T>(
    count: usize,
    mut read_item: impl FnMut() -> Result<T, WireError>,
) -> Result<Vec<T>, WireError> {
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(read_item()?);
    }
    Ok(items)
}

/// Reads a varint, and fails if the value does not fit in a `u32`.
fn read_varint_u32(reader: &mut Reader<'_>) -> Result<u32, WireError> {
    u32::try_from(reader.read_varint()?).map_err(|_| WireError::Malformed("a number above 32 bits"))
}

pub(super) fn write_piece_request(out: &mut Writer, request: &FetchPieces) {
    write_digest_entry(out, &request.digest_entry);
    out.write_varint(request.offset.into());
    out.write_varint(request.count.into());
}

/// Reads a request without its `transfer`, which has a section of its own.
pub(super) fn read_piece_request(reader: &mut Reader<'_>) -> Result<FetchPieces, WireError> {
    Ok(FetchPieces {
        digest_entry: read_digest_entry(reader)?,
        offset: read_varint_u32(reader)?,
        count: read_varint_u32(reader)?,
        transfer: TransferRequest::default(),
    })
}

pub(super) fn write_piece(out: &mut Writer, piece: &Piece) {
    write_digest_entry(out, &piece.digest_entry);
    out.write_varint(piece.total.into());
    out.write_u32(piece.checksum);
    out.write_varint(saturating_millis(piece.age));
    out.write_varint(piece.offset.into());
    out.write_length_prefixed(&piece.bytes);
}

pub(super) fn read_piece(reader: &mut Reader<'_>) -> Result<Piece, WireError> {
    let digest_entry = read_digest_entry(reader)?;
    let total = read_varint_u32(reader)?;
    let checksum = reader.read_u32()?;
    let age = Duration::from_millis(reader.read_varint()?);
    let offset = read_varint_u32(reader)?;
    let content = reader.read_length_prefixed()?.to_vec();
    let end_offset = u64::from(offset) + content.len() as u64;
    if content.is_empty() || end_offset > total.into() {
        return Err(WireError::Malformed("a fragment that extends past the end of its delta"));
    }
    Ok(Piece { digest_entry, total, checksum, age, offset, bytes: content })
}

pub(super) fn write_reply_part(out: &mut Writer, part: &ReplyPart) {
    out.write_u64(part.query.0);
    out.write_u32(part.start);
    out.write_varint(part.offset.into());
    out.write_length_prefixed(&part.bytes);
}

pub(super) fn read_reply_part(reader: &mut Reader<'_>) -> Result<ReplyPart, WireError> {
    let query = QueryId(reader.read_u64()?);
    let start = reader.read_u32()?;
    let offset = read_varint_u32(reader)?;
    let content = reader.read_length_prefixed()?.to_vec();
    if u64::from(offset) + content.len() as u64 >= u32::MAX.into() {
        return Err(WireError::Malformed("a reply that is too long"));
    }
    Ok(ReplyPart { query, start, offset, bytes: content })
}

pub(super) fn write_reply_receipt(out: &mut Writer, receipt: ReplyReceipt) {
    out.write_u64(receipt.query.0);
    out.write_u32(receipt.start);
    out.write_varint(receipt.through.into());
}

pub(super) fn read_reply_receipt(reader: &mut Reader<'_>) -> Result<ReplyReceipt, WireError> {
    Ok(ReplyReceipt {
        query: QueryId(reader.read_u64()?),
        start: reader.read_u32()?,
        through: read_varint_u32(reader)?,
    })
}

pub(super) fn write_name_holder(out: &mut Writer, holder: &NameHolder) {
    match holder {
        NameHolder::Nobody | NameHolder::Gone(None) => out.write_u8(0),
        NameHolder::Me(process_id) | NameHolder::Replacement(process_id) => {
            out.write_u8(1);
            out.write_u64(process_id.0);
        }
        NameHolder::At(address) | NameHolder::Gone(Some(address)) => {
            out.write_u8(2);
            write_address(out, *address);
        }
    }
}

pub(super) fn read_name_holder(reader: &mut Reader<'_>) -> Result<NameHolder, WireError> {
    match reader.read_u8()? {
        0 => Ok(NameHolder::Nobody),
        1 => reader.read_u64().map(|process_id| NameHolder::Me(ProcessId(process_id))),
        2 => read_address(reader).map(NameHolder::At),
        _ => Err(WireError::Malformed("an unknown kind of name conflict reply")),
    }
}

pub(super) fn read_digest_window(reader: &mut Reader<'_>) -> Result<DigestWindow, WireError> {
    let first_id = NodeId(reader.read_u64()?);
    let last_id = NodeId(reader.read_u64()?);
    let window =
        DigestWindow { first: first_id, last: last_id, digest_entries: read_digest_entries(reader)? };
    let are_all_in_range = window.digest_entries.iter().all(|digest_entry| {
        (first_id..=last_id).contains(&digest_entry.id) && digest_entry.known_revision().is_some()
    });
    let is_sorted = window.digest_entries.is_sorted_by(|previous, next| previous.id < next.id);
    if first_id <= last_id && are_all_in_range && is_sorted {
        Ok(window)
    } else {
        Err(WireError::Malformed("a digest window that is out of order"))
    }
}

pub(super) fn write_deltas(out: &mut Writer, deltas: &[Delta]) {
    out.write_varint(deltas.len() as u64);
    for delta in deltas {
        write_delta(out, delta);
    }
}

pub(super) fn read_deltas(reader: &mut Reader<'_>) -> Result<Vec<Delta>, WireError> {
    let count = reader.read_item_count(15)?;
    let mut deltas = Vec::<Delta>::with_capacity(count);
    for _ in 0..count {
        let delta = read_delta(reader, deltas.last())?;
        deltas.push(delta);
    }
    Ok(deltas)
}

/// Parses only the header of an encoded delta. Returns the sender's digest entry for the owner, and the
/// owner's name if the delta includes it.
pub(crate) fn peek_delta_owner(bytes: &[u8]) -> Result<(DigestEntry, Option<NodeName>), WireError> {
    let mut reader = Reader::new(bytes);
    let id = NodeId(reader.read_u64()?);
    let flags = reader.read_u8()?;
    let generation = nonzero_generation(reader.read_varint()?)?;
    let _base_version = reader.read_varint()?;
    let _gc_version = reader.read_varint()?;
    let _end_version = reader.read_varint()?;
    let max = Version(reader.read_varint()?);
    let name =
        if flags & DELTA_FLAG_HAS_INTRODUCTION == 0 { None } else { Some(read_node_name(&mut reader)?) };
    Ok((DigestEntry { id, generation, max }, name))
}

pub(super) fn write_join_status(out: &mut Writer, statuses: &[JoinStatus]) {
    for status in statuses {
        if let Some(elapsed) = status.informed_ago {
            out.write_varint(saturating_millis(elapsed));
        }
    }
}

pub(super) fn read_join_status(reader: &mut Reader<'_>) -> Result<JoinStatus, WireError> {
    let informed_ago =
        if reader.is_empty() { None } else { Some(Duration::from_millis(reader.read_varint()?)) };
    Ok(JoinStatus { informed_ago })
}

pub(super) fn write_delta(out: &mut Writer, delta: &Delta) {
    out.write_u64(delta.owner.0);
    if let DeltaSpan::Forgotten(certificate) = &delta.span {
        write_death_certificate(out, certificate);
        return;
    }
    let reset_flag = if delta.span == DeltaSpan::Reset { DELTA_FLAG_RESET } else { 0 };
    let introduction_flag = if delta.introduction.is_some() { DELTA_FLAG_HAS_INTRODUCTION } else { 0 };
    out.write_u8(reset_flag | introduction_flag);
    let numbers = [delta.generation.0, delta.base_version().0, delta.gc.0, delta.through.0, delta.max.0];
    for number in numbers {
        out.write_varint(number);
    }
    if let Some(introduction) = &delta.introduction {
        out.write_length_prefixed(introduction.name.as_str().as_bytes());
        write_address(out, introduction.address);
        out.write_varint(introduction.heartbeat.0);
        out.write_varint(saturating_millis(introduction.age));
    }
    out.write_varint(delta.entries.len() as u64);
    let mut previous_version = delta.base_version();
    for (key, entry) in &delta.entries {
        write_entry(out, previous_version, key, entry);
        previous_version = entry.version;
    }
}

/// Reads one delta. Most owners have the same keys, so a key that equals the key at the same position in
/// `previous_delta` shares that key's allocation.
pub(super) fn read_delta(
    reader: &mut Reader<'_>,
    previous_delta: Option<&Delta>,
) -> Result<Delta, WireError> {
    let owner = NodeId(reader.read_u64()?);
    let flags = reader.read_u8()?;
    if flags == DELTA_FLAG_FORGOTTEN {
        return Ok(Delta::forgotten(owner, read_death_certificate(reader)?));
    }
    if flags & !(DELTA_FLAG_RESET | DELTA_FLAG_HAS_INTRODUCTION) != 0 {
        return Err(WireError::Malformed("an unknown kind of delta"));
    }
    let generation = nonzero_generation(reader.read_varint()?)?;
    let base_version = Version(reader.read_varint()?);
    let span = if flags & DELTA_FLAG_RESET == 0 { DeltaSpan::After(base_version) } else { DeltaSpan::Reset };
    let gc_version = Version(reader.read_varint()?);
    let through = Version(reader.read_varint()?);
    let max = Version(reader.read_varint()?);
    let introduction =
        if flags & DELTA_FLAG_HAS_INTRODUCTION == 0 { None } else { Some(read_introduction(reader)?) };
    // An incremental delta must not start below the owner's `gc_version`, because tombstones may be missing
    // there. A reset must extend to the owner's newest version.
    let are_versions_ordered = match &span {
        DeltaSpan::After(base_version) => {
            (gc_version <= *base_version || planted!(SkipsResetBelowGcVersion))
                && *base_version <= through
                && through <= max
        }
        DeltaSpan::Forgotten(_) => false,
        DeltaSpan::Reset => {
            base_version == Version(0)
                && gc_version <= through
                && (through == max || planted!(TruncatesReset))
        }
    };
    if !are_versions_ordered || introduction.is_some() != (base_version == Version(0)) {
        return Err(WireError::Malformed("a delta whose versions are out of order"));
    }
    let count = reader.read_item_count(4)?;
    let mut entries = Vec::with_capacity(count);
    let mut previous_version = base_version;
    for index in 0..count {
        let reusable_key =
            previous_delta.and_then(|previous_delta| previous_delta.entries.get(index)).map(|(key, _)| key);
        let (key, entry) = read_entry_reusing_key(reader, previous_version, through, reusable_key)?;
        previous_version = entry.version;
        entries.push((key, entry));
    }
    if has_duplicate_key(&entries) {
        return Err(WireError::Malformed("a delta that contains the same key twice"));
    }
    Ok(Delta { owner, generation, introduction, span, through, gc: gc_version, max, entries })
}

pub(super) fn read_node_name(reader: &mut Reader<'_>) -> Result<NodeName, WireError> {
    let name = parse_utf8(reader.read_length_prefixed()?)?;
    NodeName::new(name).map_err(|_| WireError::Malformed("a node name out of bounds"))
}

fn has_duplicate_key(entries: &[(Key, Entry)]) -> bool {
    if entries.is_sorted_by(|(key, _), (next_key, _)| key < next_key) {
        return false; // Keys are usually sorted, which rules out duplicates.
    }
    let mut keys: Vec<&str> = entries.iter().map(|(key, _)| key.as_str()).collect();
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

fn read_introduction(reader: &mut Reader<'_>) -> Result<Introduction, WireError> {
    let name = read_node_name(reader)?;
    let address = read_address(reader)?;
    let heartbeat = Heartbeat(reader.read_varint()?);
    let age = Duration::from_millis(reader.read_varint()?);
    // Whether the node is unreachable is encoded in a separate section, which earlier releases skip.
    Ok(Introduction { name, address, heartbeat, age, is_unreachable: false })
}

/// Writes a key and its entry. The entry's version is encoded as the difference from `previous_version`.
pub fn write_entry(out: &mut Writer, previous_version: Version, key: &Key, entry: &Entry) {
    let has_ttl = entry.expires != Moment::NEVER;
    let tombstone_flag = if entry.value.is_none() { ENTRY_FLAG_TOMBSTONE } else { 0 };
    let expires_flag = if has_ttl { ENTRY_FLAG_EXPIRES } else { 0 };
    let ephemeral_flag = if entry.is_ephemeral { ENTRY_FLAG_EPHEMERAL } else { 0 };
    out.write_u8(tombstone_flag | expires_flag | ephemeral_flag);
    out.write_varint(entry.version.0 - previous_version.0);
    if has_ttl {
        out.write_varint(saturating_millis(entry.expires.since(Moment::default())));
    }
    out.write_length_prefixed(key.as_str().as_bytes());
    if let Some(value) = &entry.value {
        out.write_length_prefixed(value.as_bytes());
    }
}

/// Reads a key and its entry, as [`write_entry`] wrote them with the same `previous_version`.
///
/// # Errors
/// Fails if the input is truncated or malformed, or if the entry's version is zero or above `max_version`.
pub fn read_entry(
    reader: &mut Reader<'_>,
    previous_version: Version,
    max_version: Version,
) -> Result<(Key, Entry), WireError> {
    read_entry_reusing_key(reader, previous_version, max_version, None)
}

/// Reads a key and its entry like [`read_entry`], but clones `reusable_key` instead of allocating if the key
/// is equal to it.
fn read_entry_reusing_key(
    reader: &mut Reader<'_>,
    previous_version: Version,
    max_version: Version,
    reusable_key: Option<&Key>,
) -> Result<(Key, Entry), WireError> {
    let flags = reader.read_u8()?;
    let has_limited_lifetime = flags & (ENTRY_FLAG_EXPIRES | ENTRY_FLAG_EPHEMERAL) != 0;
    if flags & !(ENTRY_FLAG_TOMBSTONE | ENTRY_FLAG_EXPIRES | ENTRY_FLAG_EPHEMERAL) != 0
        || (flags & ENTRY_FLAG_TOMBSTONE != 0 && has_limited_lifetime)
    {
        return Err(WireError::Malformed("an unknown kind of entry"));
    }
    let version = previous_version.0.checked_add(reader.read_varint()?).map(Version);
    let version = version.filter(|&version| version > Version(0) && version <= max_version);
    let version = version.ok_or(WireError::Malformed("an entry with a version above its delta's version"))?;
    let expires = if flags & ENTRY_FLAG_EXPIRES == 0 { Moment::NEVER } else { read_expiry(reader)? };
    let key_bytes = reader.read_length_prefixed()?;
    let key = match reusable_key {
        Some(reusable_key) if reusable_key.as_str().as_bytes() == key_bytes => reusable_key.clone(),
        _ => Key::new(parse_utf8(key_bytes)?).map_err(|_| WireError::Malformed("a key out of bounds"))?,
    };
    let value = if flags & ENTRY_FLAG_TOMBSTONE == 0 { Some(reader.read_length_prefixed()?) } else { None };
    if value.is_some_and(|value| value.len() > Value::MAX_LEN) {
        return Err(WireError::Malformed("a value out of bounds"));
    }
    let value = value.map(Value::from);
    let is_ephemeral = flags & ENTRY_FLAG_EPHEMERAL != 0;
    Ok((key, Entry { value, version, expires, is_ephemeral }))
}

/// Reads a value's remaining TTL, and returns it as a deadline relative to `Moment::default()`.
fn read_expiry(reader: &mut Reader<'_>) -> Result<Moment, WireError> {
    let ttl = Duration::from_millis(reader.read_varint()?);
    let is_valid = Lifetime::ttl(ttl).validate().is_ok();
    if is_valid {
        Ok(Moment::default() + ttl)
    } else {
        Err(WireError::Malformed("a time to live that is out of range"))
    }
}

fn parse_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("text that is not UTF-8"))
}

/// Writes a list of socket addresses, preceded by their count.
pub fn write_addresses(out: &mut Writer, addresses: &[SocketAddr]) {
    out.write_varint(addresses.len() as u64);
    for &address in addresses {
        write_address(out, address);
    }
}

/// Reads a list of socket addresses that [`write_addresses`] wrote.
///
/// # Errors
/// Fails if the input is truncated or malformed, or if an address is unspecified, is multicast or has port 0.
pub fn read_addresses(reader: &mut Reader<'_>) -> Result<Vec<SocketAddr>, WireError> {
    let count = reader.read_item_count(7)?;
    (0..count).map(|_| read_address(reader)).collect()
}

/// Writes a socket address as its IP version (4 or 6), its octets and its port.
pub(super) fn write_address(out: &mut Writer, address: SocketAddr) {
    match address.ip() {
        IpAddr::V4(ip) => {
            out.write_u8(4);
            out.write_bytes(&ip.octets());
        }
        IpAddr::V6(ip) => {
            out.write_u8(6);
            out.write_bytes(&ip.octets());
        }
    }
    out.write_bytes(&address.port().to_be_bytes());
}

pub(super) fn read_address(reader: &mut Reader<'_>) -> Result<SocketAddr, WireError> {
    let ip: IpAddr = match reader.read_u8()? {
        4 => Ipv4Addr::from(reader.read_u32()?).into(),
        6 => {
            let high = reader.read_u64()?;
            let low = reader.read_u64()?;
            // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
            IpAddr::from(Ipv6Addr::from(u128::from(high) << 64 | u128::from(low))).to_canonical()
        }
        _ => return Err(WireError::Malformed("an unknown kind of address")),
    };
    let port = reader.read_u16()?;
    if port == 0 || ip.is_unspecified() || ip.is_multicast() {
        return Err(WireError::Malformed("an address that no node can have"));
    }
    Ok(SocketAddr::new(ip, port))
}

pub(super) fn write_death_certificate(out: &mut Writer, certificate: &DeathCertificate) {
    let DeathCertificate { name, heartbeat, entered, until } = certificate;
    let origin = Moment::default();
    out.write_u8(DELTA_FLAG_FORGOTTEN);
    out.write_varint(heartbeat.generation.0);
    out.write_varint(heartbeat.heartbeat.0);
    out.write_varint(saturating_millis(origin.since(*entered)));
    out.write_varint(saturating_millis(until.since(origin)));
    out.write_length_prefixed(name.as_str().as_bytes());
}

pub(super) fn read_death_certificate(reader: &mut Reader<'_>) -> Result<DeathCertificate, WireError> {
    let generation = nonzero_generation(reader.read_varint()?)?;
    let heartbeat = Heartbeat(reader.read_varint()?);
    let age = Duration::from_millis(reader.read_varint()?);
    let remaining_lifetime = Duration::from_millis(reader.read_varint()?);
    if heartbeat > DigestEntry::DEPARTED_HEARTBEAT
        || age > DeathCertificate::MAX_LIFETIME
        || remaining_lifetime > DeathCertificate::MAX_LIFETIME
    {
        return Err(WireError::Malformed("a certificate out of bounds"));
    }
    let name = read_node_name(reader)?;
    let heartbeat = HeartbeatState { generation, heartbeat };
    let origin = Moment::default();
    Ok(DeathCertificate { name, heartbeat, entered: origin - age, until: origin + remaining_lifetime })
}
