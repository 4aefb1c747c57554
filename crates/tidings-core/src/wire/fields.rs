//! The parts of messages as bytes. Reading is strict: bytes that no honest sender can have written are an error.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::{Reader, WireError, Writer, size};
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::entry::{Entry, Key, Lifetime, Value};
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};
use crate::wire::message::{
    CompactDuration, Cookie, DigestFingerprints, DigestWindow, Evidence, FetchPieces, JoinStatus,
    MAX_UNREACHABLE_SUMS, NameHolder, Piece, ProcessId, QueryId, ReplyPart, ReplyReceipt, Sender,
    ShortHeartbeat, ShortHeartbeats, WriteQuota,
};

const DELTA_FLAG_RESET: u8 = 0b01;
const DELTA_FLAG_INTRODUCTION: u8 = 0b10;
pub(super) const DELTA_FLAG_FORGOTTEN: u8 = 0b100;
const ENTRY_FLAG_TOMBSTONE: u8 = 0b001;
const ENTRY_FLAG_EXPIRES: u8 = 0b010;
const ENTRY_FLAG_EPHEMERAL: u8 = 0b100;

pub(super) fn write_sender(out: &mut Writer, sender: &Sender) {
    out.write_u64(sender.id.0);
    out.write_varint(sender.head.generation.0);
    out.write_varint(sender.head.heartbeat.0);
    out.write_varint(sender.max.0);
}

pub(super) fn read_sender(bytes: &mut Reader<'_>) -> Result<Sender, WireError> {
    let id = NodeId(bytes.read_u64()?);
    let generation = nonzero_generation(bytes.read_varint()?)?;
    let heartbeat = Heartbeat(bytes.read_varint()?);
    Ok(Sender { id, head: HeartbeatState { generation, heartbeat }, max: Version(bytes.read_varint()?) })
}

/// In columns: ids, then generations above the lowest one, then heartbeats, then ages.
pub(super) fn write_heartbeats(out: &mut Writer, heads: &[HeartbeatEntry]) {
    let lowest = heads.iter().map(|head| head.generation.0).min().unwrap_or(0);
    out.write_varint(heads.len() as u64);
    out.write_varint(lowest);
    heads.iter().for_each(|head| out.write_u64(head.id.0));
    heads.iter().for_each(|head| out.write_varint(head.generation.0 - lowest));
    heads.iter().for_each(|head| out.write_varint(head.heartbeat.0));
    heads.iter().for_each(|head| out.write_varint(saturating_millis(head.age)));
}

pub(super) fn read_heartbeats(bytes: &mut Reader<'_>) -> Result<Vec<HeartbeatEntry>, WireError> {
    let count = bytes.read_item_count(11)?;
    let lowest = bytes.read_varint()?;
    let blank = HeartbeatEntry {
        id: NodeId(0),
        generation: Generation(0),
        heartbeat: Heartbeat(0),
        age: Duration::ZERO,
    };
    let mut heads = vec![blank; count];
    for head in &mut heads {
        head.id = NodeId(bytes.read_u64()?);
    }
    for head in &mut heads {
        head.generation = Generation(bytes.read_varint()?);
    }
    for head in &mut heads {
        head.heartbeat = Heartbeat(bytes.read_varint()?);
    }
    for head in &mut heads {
        head.age = Duration::from_millis(bytes.read_varint()?);
    }
    if heads.iter().all(|head| head.generation > Generation(0)) {
        return Err(WireError::Malformed("a lowest generation that is none"));
    }
    for head in &mut heads {
        let generation = lowest.checked_add(head.generation.0);
        head.generation =
            nonzero_generation(generation.ok_or(WireError::Malformed("a generation above 64 bits"))?)?;
    }
    Ok(heads)
}

/// At most one run of short heartbeats.
pub(super) fn write_short_heartbeats(out: &mut Writer, runs: &[ShortHeartbeats]) {
    for ShortHeartbeats { first, beats } in runs {
        out.write_varint(u64::from(*first));
        out.write_varint(beats.len() as u64);
        for ShortHeartbeat { round, age } in beats {
            out.write_bytes(&round.to_be_bytes());
            out.write_u8(age.0);
        }
    }
}

pub(super) fn read_short_heartbeats(bytes: &mut Reader<'_>) -> Result<ShortHeartbeats, WireError> {
    let first = read_varint_u32(bytes)?;
    let count = bytes.read_item_count(3)?;
    let beats = read_items(count, || {
        Ok(ShortHeartbeat { round: bytes.read_u16()?, age: CompactDuration(bytes.read_u8()?) })
    })?;
    if beats.is_empty() {
        Err(WireError::Malformed("a run of no beats"))
    } else {
        Ok(ShortHeartbeats { first, beats })
    }
}

pub(super) fn nonzero_generation(number: u64) -> Result<Generation, WireError> {
    if number == 0 { Err(WireError::Malformed("a generation of zero")) } else { Ok(Generation(number)) }
}

pub(super) fn write_evidence(out: &mut Writer, evidence: &[Evidence]) {
    out.write_varint(evidence.len() as u64);
    for Evidence { head, since, until, accusers } in evidence {
        out.write_u64(head.id.0);
        let numbers = [
            head.generation.0,
            head.heartbeat.0,
            saturating_millis(head.age),
            saturating_millis(*since),
            saturating_millis(*until),
        ];
        numbers.into_iter().for_each(|number| out.write_varint(number));
        out.write_varint(accusers.len() as u64);
        for (accuser, failed) in accusers {
            out.write_u64(accuser.0);
            out.write_varint(u64::from(*failed));
        }
    }
}

pub(super) fn read_evidence(bytes: &mut Reader<'_>) -> Result<Vec<Evidence>, WireError> {
    let count = bytes.read_item_count(14)?;
    let mut read = || {
        let id = NodeId(bytes.read_u64()?);
        let generation = nonzero_generation(bytes.read_varint()?)?;
        let heartbeat = Heartbeat(bytes.read_varint()?);
        let mut age = || bytes.read_varint().map(Duration::from_millis);
        let (age, since, until) = (age()?, age()?, age()?);
        let accusers = (0..bytes.read_item_count(9)?).map(|_| {
            let accuser = NodeId(bytes.read_u64()?);
            Ok((accuser, read_varint_u32(bytes)?))
        });
        let accusers = accusers.collect::<Result<_, _>>()?;
        Ok(Evidence { head: HeartbeatEntry { id, generation, heartbeat, age }, since, until, accusers })
    };
    (0..count).map(|_| read()).collect()
}

pub(super) fn read_single_evidence(bytes: &mut Reader<'_>) -> Result<Evidence, WireError> {
    let mut evidence = read_evidence(bytes)?;
    let only = evidence.pop().filter(|_| evidence.is_empty());
    only.ok_or(WireError::Malformed("evidence against none, or several"))
}

pub(crate) fn write_digest_entries(out: &mut Writer, lines: &[DigestEntry]) {
    out.write_varint(lines.len() as u64);
    lines.iter().for_each(|line| write_digest_entry(out, line));
}

pub(crate) fn read_digest_entries(bytes: &mut Reader<'_>) -> Result<Vec<DigestEntry>, WireError> {
    let count = bytes.read_item_count(10)?;
    read_items(count, || read_digest_entry(bytes))
}

/// At most one window.
pub(super) fn write_windows(out: &mut Writer, windows: &[DigestWindow]) {
    for window in windows {
        out.write_u64(window.first.0);
        out.write_u64(window.last.0);
        write_digest_entries(out, &window.lines);
    }
}

/// At most one cookie.
pub(super) fn write_cookies(out: &mut Writer, cookies: &[Cookie]) {
    cookies.iter().for_each(|cookie| out.write_u64(cookie.0));
}

/// At most one share.
pub(super) fn write_quotas(out: &mut Writer, shares: &[WriteQuota]) {
    for share in shares {
        out.write_varint(share.limit.into());
        out.write_varint(share.wants.into());
    }
}

pub(super) fn read_quota(bytes: &mut Reader<'_>) -> Result<WriteQuota, WireError> {
    let share = WriteQuota { limit: read_varint_u32(bytes)?, wants: read_varint_u32(bytes)? };
    let is_told = share.limit <= WriteQuota::MAX_RATE && share.wants <= WriteQuota::MAX_RATE;
    if is_told { Ok(share) } else { Err(WireError::Malformed("a share above the most")) }
}

fn write_digest_entry(out: &mut Writer, line: &DigestEntry) {
    out.write_u64(line.id.0);
    out.write_varint(line.generation.0);
    out.write_varint(line.max.0);
}

fn read_digest_entry(bytes: &mut Reader<'_>) -> Result<DigestEntry, WireError> {
    let id = NodeId(bytes.read_u64()?);
    let line =
        DigestEntry { id, generation: Generation(bytes.read_varint()?), max: Version(bytes.read_varint()?) };
    let unknown = line.known_revision().is_none() && line.max > Version(0);
    if unknown { Err(WireError::Malformed("a version of an unknown owner")) } else { Ok(line) }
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

pub(super) fn read_sketch_cells(bytes: &mut Reader<'_>) -> Result<Vec<SketchCell>, WireError> {
    let count = bytes.read_item_count(size::MIN_SKETCH_CELL_LEN)?;
    read_items(count, || {
        let id = bytes.read_u64()?;
        let generation = bytes.read_varint()?;
        let max = bytes.read_varint()?;
        Ok(SketchCell { id, generation, max, check: bytes.read_u32()? })
    })
}

/// At most one list of marks.
pub(super) fn write_digest_fingerprints(out: &mut Writer, lists: &[DigestFingerprints]) {
    for DigestFingerprints { is_whole, marks } in lists {
        out.write_u8(u8::from(*is_whole));
        write_fingerprint_list(out, marks);
    }
}

pub(super) fn read_digest_fingerprints(bytes: &mut Reader<'_>) -> Result<DigestFingerprints, WireError> {
    let is_whole = match bytes.read_u8()? {
        0 => false,
        1 => true,
        _ => return Err(WireError::Malformed("marks that are neither whole nor cut")),
    };
    Ok(DigestFingerprints { is_whole, marks: read_fingerprint_list(bytes)? })
}

pub(super) fn write_fingerprint_list(out: &mut Writer, marks: &[u16]) {
    out.write_varint(marks.len() as u64);
    marks.iter().for_each(|mark| out.write_bytes(&mark.to_be_bytes()));
}

pub(super) fn read_fingerprint_list(bytes: &mut Reader<'_>) -> Result<Vec<u16>, WireError> {
    let count = bytes.read_item_count(size::FINGERPRINT_LEN)?;
    read_items(count, || bytes.read_u16())
}

/// As many as there are bytes for.
pub(super) fn write_unreachable_sums(out: &mut Writer, sums: &[u32]) {
    sums.iter().for_each(|sum| out.write_u32(*sum));
}

pub(super) fn read_unreachable_sums(bytes: &mut Reader<'_>) -> Result<Vec<u32>, WireError> {
    let count = bytes.len().div_ceil(size::UNREACHABLE_SUM_LEN);
    if count.is_power_of_two() && count <= MAX_UNREACHABLE_SUMS {
        read_items(count, || bytes.read_u32())
    } else {
        Err(WireError::Malformed("sums in a wrong number"))
    }
}

/// Reads `count` items. The count was checked against the bytes at hand.
fn read_items<T>(count: usize, mut read: impl FnMut() -> Result<T, WireError>) -> Result<Vec<T>, WireError> {
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(read()?);
    }
    Ok(items)
}

/// A number of at most 32 bits.
fn read_varint_u32(bytes: &mut Reader<'_>) -> Result<u32, WireError> {
    u32::try_from(bytes.read_varint()?).map_err(|_| WireError::Malformed("a number above 32 bits"))
}

pub(super) fn write_fetch_pieces(out: &mut Writer, fetch: &FetchPieces) {
    write_digest_entry(out, &fetch.line);
    out.write_varint(fetch.offset.into());
    out.write_varint(fetch.count.into());
}

pub(super) fn read_fetch_pieces(bytes: &mut Reader<'_>) -> Result<FetchPieces, WireError> {
    Ok(FetchPieces {
        line: read_digest_entry(bytes)?,
        offset: read_varint_u32(bytes)?,
        count: read_varint_u32(bytes)?,
    })
}

pub(super) fn write_piece(out: &mut Writer, piece: &Piece) {
    write_digest_entry(out, &piece.line);
    out.write_varint(piece.total.into());
    out.write_u32(piece.checksum);
    out.write_varint(saturating_millis(piece.age));
    out.write_varint(piece.offset.into());
    out.write_length_prefixed(&piece.bytes);
}

pub(super) fn read_piece(bytes: &mut Reader<'_>) -> Result<Piece, WireError> {
    let line = read_digest_entry(bytes)?;
    let total = read_varint_u32(bytes)?;
    let checksum = bytes.read_u32()?;
    let age = Duration::from_millis(bytes.read_varint()?);
    let offset = read_varint_u32(bytes)?;
    let bytes = bytes.read_length_prefixed()?.to_vec();
    let end = u64::from(offset) + bytes.len() as u64;
    if bytes.is_empty() || end > total.into() {
        return Err(WireError::Malformed("a piece beyond the whole"));
    }
    Ok(Piece { line, total, checksum, age, offset, bytes })
}

pub(super) fn write_reply_part(out: &mut Writer, part: &ReplyPart) {
    out.write_u64(part.query.0);
    out.write_u32(part.start);
    out.write_varint(part.offset.into());
    out.write_length_prefixed(&part.bytes);
}

pub(super) fn read_reply_part(bytes: &mut Reader<'_>) -> Result<ReplyPart, WireError> {
    let query = QueryId(bytes.read_u64()?);
    let start = bytes.read_u32()?;
    let offset = read_varint_u32(bytes)?;
    let bytes = bytes.read_length_prefixed()?.to_vec();
    if u64::from(offset) + bytes.len() as u64 >= u32::MAX.into() {
        return Err(WireError::Malformed("a reply that is too long"));
    }
    Ok(ReplyPart { query, start, offset, bytes })
}

pub(super) fn write_receipt(out: &mut Writer, receipt: ReplyReceipt) {
    out.write_u64(receipt.query.0);
    out.write_u32(receipt.start);
    out.write_varint(receipt.through.into());
}

pub(super) fn read_receipt(bytes: &mut Reader<'_>) -> Result<ReplyReceipt, WireError> {
    Ok(ReplyReceipt {
        query: QueryId(bytes.read_u64()?),
        start: bytes.read_u32()?,
        through: read_varint_u32(bytes)?,
    })
}

pub(super) fn write_name_holder(out: &mut Writer, namesake: &NameHolder) {
    match namesake {
        NameHolder::Nobody | NameHolder::Gone(None) => out.write_u8(0),
        NameHolder::Me(instance) | NameHolder::Replacement(instance) => {
            out.write_u8(1);
            out.write_u64(instance.0);
        }
        NameHolder::At(address) | NameHolder::Gone(Some(address)) => {
            out.write_u8(2);
            write_address(out, *address);
        }
    }
}

pub(super) fn read_name_holder(bytes: &mut Reader<'_>) -> Result<NameHolder, WireError> {
    match bytes.read_u8()? {
        0 => Ok(NameHolder::Nobody),
        1 => bytes.read_u64().map(|word| NameHolder::Me(ProcessId(word))),
        2 => read_address(bytes).map(NameHolder::At),
        _ => Err(WireError::Malformed("an unknown kind of namesake")),
    }
}

pub(super) fn read_window(bytes: &mut Reader<'_>) -> Result<DigestWindow, WireError> {
    let first = NodeId(bytes.read_u64()?);
    let last = NodeId(bytes.read_u64()?);
    let window = DigestWindow { first, last, lines: read_digest_entries(bytes)? };
    let inside =
        window.lines.iter().all(|line| (first..=last).contains(&line.id) && line.known_revision().is_some());
    let sorted = window.lines.is_sorted_by(|a, b| a.id < b.id);
    if first <= last && inside && sorted {
        Ok(window)
    } else {
        Err(WireError::Malformed("a window out of order"))
    }
}

pub(super) fn write_deltas(out: &mut Writer, deltas: &[Delta]) {
    out.write_varint(deltas.len() as u64);
    for delta in deltas {
        write_delta(out, delta);
    }
}

pub(super) fn read_deltas(bytes: &mut Reader<'_>) -> Result<Vec<Delta>, WireError> {
    let count = bytes.read_item_count(15)?;
    let mut deltas = Vec::<Delta>::with_capacity(count);
    for _ in 0..count {
        let delta = read_delta(bytes, deltas.last())?;
        deltas.push(delta);
    }
    Ok(deltas)
}

/// A delta by itself, as bytes.
pub(crate) fn encode_delta(delta: &Delta) -> Vec<u8> {
    let mut out = Writer::default();
    write_delta(&mut out, delta);
    out.into_bytes()
}

/// The delta that `bytes` are, and nothing else.
pub(crate) fn decode_delta(bytes: &[u8]) -> Result<Delta, WireError> {
    let mut bytes = Reader::new(bytes);
    let delta = read_delta(&mut bytes, None)?;
    if bytes.is_empty() { Ok(delta) } else { Err(WireError::Malformed("a delta with a rest")) }
}

/// Reads from the first bytes of a delta how far its sender knows the owner, and the owner's name if it is introduced.
pub(crate) fn peek_delta_owner(bytes: &[u8]) -> Result<(DigestEntry, Option<NodeName>), WireError> {
    let mut bytes = Reader::new(bytes);
    let id = NodeId(bytes.read_u64()?);
    let flags = bytes.read_u8()?;
    let generation = nonzero_generation(bytes.read_varint()?)?;
    let _after = bytes.read_varint()?;
    let _gc = bytes.read_varint()?;
    let _through = bytes.read_varint()?;
    let max = Version(bytes.read_varint()?);
    let name = if flags & DELTA_FLAG_INTRODUCTION == 0 { None } else { Some(read_node_name(&mut bytes)?) };
    Ok((DigestEntry { id, generation, max }, name))
}

pub(super) fn write_join_status(out: &mut Writer, newcomer: &[JoinStatus]) {
    for ago in newcomer.iter().filter_map(|newcomer| newcomer.informed_ago) {
        out.write_varint(saturating_millis(ago));
    }
}

pub(super) fn read_join_status(bytes: &mut Reader<'_>) -> Result<JoinStatus, WireError> {
    let informed_ago =
        if bytes.is_empty() { None } else { Some(Duration::from_millis(bytes.read_varint()?)) };
    Ok(JoinStatus { informed_ago })
}

fn write_delta(out: &mut Writer, delta: &Delta) {
    out.write_u64(delta.owner.0);
    if let DeltaSpan::Forgotten(certificate) = &delta.span {
        return write_certificate(out, certificate);
    }
    let reset = if delta.span == DeltaSpan::Reset { DELTA_FLAG_RESET } else { 0 };
    let introduced = if delta.introduction.is_some() { DELTA_FLAG_INTRODUCTION } else { 0 };
    out.write_u8(reset | introduced);
    let numbers = [delta.generation.0, delta.base_version().0, delta.gc.0, delta.through.0, delta.max.0];
    numbers.into_iter().for_each(|number| out.write_varint(number));
    if let Some(who) = &delta.introduction {
        out.write_length_prefixed(who.name.as_str().as_bytes());
        write_address(out, who.address);
        out.write_varint(who.heartbeat.0);
        out.write_varint(saturating_millis(who.age));
    }
    out.write_varint(delta.entries.len() as u64);
    let mut before = delta.base_version();
    for (key, entry) in &delta.entries {
        write_entry(out, before, key, entry);
        before = entry.version;
    }
}

/// Most owners have the same keys. So where a key is the same as in the delta before, both share it.
fn read_delta(bytes: &mut Reader<'_>, previous: Option<&Delta>) -> Result<Delta, WireError> {
    let owner = NodeId(bytes.read_u64()?);
    let flags = bytes.read_u8()?;
    if flags == DELTA_FLAG_FORGOTTEN {
        return Ok(Delta::forgotten(owner, read_certificate(bytes)?));
    }
    if flags & !(DELTA_FLAG_RESET | DELTA_FLAG_INTRODUCTION) != 0 {
        return Err(WireError::Malformed("an unknown kind of delta"));
    }
    let generation = nonzero_generation(bytes.read_varint()?)?;
    let after = Version(bytes.read_varint()?);
    let span = if flags & DELTA_FLAG_RESET == 0 { DeltaSpan::After(after) } else { DeltaSpan::Reset };
    let gc = Version(bytes.read_varint()?);
    let through = Version(bytes.read_varint()?);
    let max = Version(bytes.read_varint()?);
    let introduction =
        if flags & DELTA_FLAG_INTRODUCTION == 0 { None } else { Some(read_introduction(bytes)?) };
    // Entries after a version must not begin below the `gc_version`. A reset has to go up to the newest version.
    let in_order = match &span {
        DeltaSpan::After(after) => {
            (gc <= *after || planted!(SkipsResetBelowGcVersion)) && *after <= through && through <= max
        }
        DeltaSpan::Forgotten(_) => false,
        DeltaSpan::Reset => {
            after == Version(0) && gc <= through && (through == max || planted!(TruncatesReset))
        }
    };
    if !in_order || introduction.is_some() != (after == Version(0)) {
        return Err(WireError::Malformed("a delta whose versions are out of order"));
    }
    let count = bytes.read_item_count(4)?;
    let mut entries = Vec::with_capacity(count);
    let mut before = after;
    for place in 0..count {
        let like = previous.and_then(|previous| previous.entries.get(place)).map(|(key, _)| key);
        let (key, entry) = read_entry_reusing_key(bytes, before, through, like)?;
        before = entry.version;
        entries.push((key, entry));
    }
    if has_duplicate_key(&entries) {
        return Err(WireError::Malformed("a delta that names a key twice"));
    }
    Ok(Delta { owner, generation, introduction, span, through, gc, max, entries })
}

pub(super) fn read_node_name(bytes: &mut Reader<'_>) -> Result<NodeName, WireError> {
    let name = parse_utf8(bytes.read_length_prefixed()?)?;
    NodeName::new(name).map_err(|_| WireError::Malformed("a node name out of bounds"))
}

fn has_duplicate_key(entries: &[(Key, Entry)]) -> bool {
    if entries.is_sorted_by(|(key, _), (next, _)| key < next) {
        return false; // As mostly.
    }
    let mut keys: Vec<&str> = entries.iter().map(|(key, _)| key.as_str()).collect();
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

fn read_introduction(bytes: &mut Reader<'_>) -> Result<Introduction, WireError> {
    let name = read_node_name(bytes)?;
    let address = read_address(bytes)?;
    let heartbeat = Heartbeat(bytes.read_varint()?);
    let age = Duration::from_millis(bytes.read_varint()?);
    // The verdict has a section of its own, which earlier releases skip.
    Ok(Introduction { name, address, heartbeat, age, is_unreachable: false })
}

/// Writes an entry that follows one of version `before`.
pub fn write_entry(out: &mut Writer, before: Version, key: &Key, entry: &Entry) {
    let expires = entry.expires != Moment::NEVER;
    let flag = |is_so: bool, flag: u8| if is_so { flag } else { 0 };
    let lasts = flag(expires, ENTRY_FLAG_EXPIRES) | flag(entry.is_ephemeral, ENTRY_FLAG_EPHEMERAL);
    out.write_u8(flag(entry.value.is_none(), ENTRY_FLAG_TOMBSTONE) | lasts);
    out.write_varint(entry.version.0 - before.0);
    if expires {
        out.write_varint(saturating_millis(entry.expires.since(Moment::default())));
    }
    out.write_length_prefixed(key.as_str().as_bytes());
    if let Some(value) = &entry.value {
        out.write_length_prefixed(value.as_bytes());
    }
}

/// Reads an entry that follows one of version `before`, and is not above `through`.
///
/// # Errors
/// The bytes are no such entry.
pub fn read_entry(
    bytes: &mut Reader<'_>,
    before: Version,
    through: Version,
) -> Result<(Key, Entry), WireError> {
    read_entry_reusing_key(bytes, before, through, None)
}

/// The same, with `like` for the key if that is the same text.
fn read_entry_reusing_key(
    bytes: &mut Reader<'_>,
    before: Version,
    through: Version,
    like: Option<&Key>,
) -> Result<(Key, Entry), WireError> {
    let flags = bytes.read_u8()?;
    let ends = flags & (ENTRY_FLAG_EXPIRES | ENTRY_FLAG_EPHEMERAL) != 0;
    if flags & !(ENTRY_FLAG_TOMBSTONE | ENTRY_FLAG_EXPIRES | ENTRY_FLAG_EPHEMERAL) != 0
        || (flags & ENTRY_FLAG_TOMBSTONE != 0 && ends)
    {
        return Err(WireError::Malformed("an unknown kind of entry"));
    }
    let version = before.0.checked_add(bytes.read_varint()?).map(Version);
    let version = version.filter(|&version| version > Version(0) && version <= through);
    let version = version.ok_or(WireError::Malformed("an entry above its delta"))?;
    let expires = if flags & ENTRY_FLAG_EXPIRES == 0 { Moment::NEVER } else { read_expiry(bytes)? };
    let key = bytes.read_length_prefixed()?;
    let key = match like {
        Some(like) if like.as_str().as_bytes() == key => like.clone(),
        _ => Key::new(parse_utf8(key)?).map_err(|_| WireError::Malformed("a key out of bounds"))?,
    };
    let value = if flags & ENTRY_FLAG_TOMBSTONE == 0 { Some(bytes.read_length_prefixed()?) } else { None };
    if value.is_some_and(|value| value.len() > Value::MAX_LEN) {
        return Err(WireError::Malformed("a value out of bounds"));
    }
    let value = value.map(Value::from);
    let is_ephemeral = flags & ENTRY_FLAG_EPHEMERAL != 0;
    Ok((key, Entry { value, version, expires, is_ephemeral }))
}

/// The time to live that a value has left, as a deadline on a clock that begins now.
fn read_expiry(bytes: &mut Reader<'_>) -> Result<Moment, WireError> {
    let left = Duration::from_millis(bytes.read_varint()?);
    let is_possible = Lifetime::ttl(left).validate().is_ok();
    if is_possible { Ok(Moment::default() + left) } else { Err(WireError::Malformed("a life out of bounds")) }
}

fn parse_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("text that is not UTF-8"))
}

/// Writes how many addresses there are, and then the addresses.
pub fn write_addresses(out: &mut Writer, addresses: &[SocketAddr]) {
    out.write_varint(addresses.len() as u64);
    addresses.iter().for_each(|&address| write_address(out, address));
}

/// Reads a number, and then that many addresses.
///
/// # Errors
/// The bytes are no such list, or one of them is no address that a node can be reached at.
pub fn read_addresses(bytes: &mut Reader<'_>) -> Result<Vec<SocketAddr>, WireError> {
    let count = bytes.read_item_count(7)?;
    (0..count).map(|_| read_address(bytes)).collect()
}

/// Writes an address: 4 or 6, its bytes, its port.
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

pub(super) fn read_address(bytes: &mut Reader<'_>) -> Result<SocketAddr, WireError> {
    let ip: IpAddr = match bytes.read_u8()? {
        4 => Ipv4Addr::from(bytes.read_u32()?).into(),
        6 => {
            let high = bytes.read_u64()?;
            let low = bytes.read_u64()?;
            // A socket for both IPv4 and IPv6 shows an IPv4 address in this form.
            IpAddr::from(Ipv6Addr::from(u128::from(high) << 64 | u128::from(low))).to_canonical()
        }
        _ => return Err(WireError::Malformed("an unknown kind of address")),
    };
    let port = bytes.read_u16()?;
    if port == 0 || ip.is_unspecified() || ip.is_multicast() {
        return Err(WireError::Malformed("an address that no node can have"));
    }
    Ok(SocketAddr::new(ip, port))
}

pub(super) fn write_certificate(out: &mut Writer, certificate: &DeathCertificate) {
    let DeathCertificate { name, head, entered, until } = certificate;
    let origin = Moment::default();
    out.write_u8(DELTA_FLAG_FORGOTTEN);
    out.write_varint(head.generation.0);
    out.write_varint(head.heartbeat.0);
    out.write_varint(saturating_millis(origin.since(*entered)));
    out.write_varint(saturating_millis(until.since(origin)));
    out.write_length_prefixed(name.as_str().as_bytes());
}

pub(super) fn read_certificate(bytes: &mut Reader<'_>) -> Result<DeathCertificate, WireError> {
    let generation = nonzero_generation(bytes.read_varint()?)?;
    let heartbeat = Heartbeat(bytes.read_varint()?);
    let age = Duration::from_millis(bytes.read_varint()?);
    let left = Duration::from_millis(bytes.read_varint()?);
    if heartbeat > DigestEntry::DEPARTED_HEARTBEAT
        || age > DeathCertificate::MAX_LIFETIME
        || left > DeathCertificate::MAX_LIFETIME
    {
        return Err(WireError::Malformed("a certificate out of bounds"));
    }
    let name = read_node_name(bytes)?;
    let head = HeartbeatState { generation, heartbeat };
    let origin = Moment::default();
    Ok(DeathCertificate { name, head, entered: origin - age, until: origin + left })
}
