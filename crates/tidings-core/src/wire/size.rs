//! How many bytes things take on the wire, so that a message can be filled to its limit and no further.

use std::net::IpAddr;

use crate::types::config::Config;
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::entry::{Entry, Key};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::Version;
use crate::wire::message::{Ack, DigestFingerprints, Evidence, ShortHeartbeats, WriteQuota};

/// The frame around a message.
pub(crate) const FRAME_HEADER_LEN: usize = 12;
/// The most that a section of a datagram takes besides its content.
pub(crate) const SECTION_OVERHEAD: usize = 4;
/// The sender, the exchange and the summary, with their sections.
pub(crate) const MESSAGE_OVERHEAD: usize = FRAME_HEADER_LEN
    + (SECTION_OVERHEAD + 8 + 3 * MAX_VARINT_LEN)
    + (SECTION_OVERHEAD + 4)
    + (SECTION_OVERHEAD + 8);
/// The longest varint.
pub(crate) const MAX_VARINT_LEN: usize = 10;
/// The longest count of things in a message.
pub(crate) const MAX_COUNT_LEN: usize = 4;
/// The longest digest entry.
pub(crate) const MAX_DIGEST_ENTRY_LEN: usize = 8 + 2 * MAX_VARINT_LEN;
/// A window's bounds and count, with the section.
pub(crate) const WINDOW_OVERHEAD: usize = SECTION_OVERHEAD + 16 + MAX_COUNT_LEN;
/// A list's count, with the section.
pub(crate) const LIST_OVERHEAD: usize = SECTION_OVERHEAD + MAX_COUNT_LEN;
/// A cookie, with the section.
pub(crate) const COOKIE_SECTION_LEN: usize = SECTION_OVERHEAD + 8;
/// A share, with the section.
const QUOTA_SECTION_LEN: usize = SECTION_OVERHEAD + 2 * MAX_COUNT_LEN;
/// What a piece takes beside its bytes, with the section.
pub(crate) const PIECE_OVERHEAD: usize = SECTION_OVERHEAD + 8 + 7 * MAX_VARINT_LEN;

/// What a part of a reply takes beside its bytes, with the section.
pub(crate) const REPLY_PART_OVERHEAD: usize = SECTION_OVERHEAD + 8 + 4 + 2 * MAX_VARINT_LEN;

/// A sum of ids.
pub(crate) const UNREACHABLE_SUM_LEN: usize = 4;

/// A mark.
pub(crate) const FINGERPRINT_LEN: usize = 2;

/// The bytes of marks, with the section, if there are some.
pub(crate) fn fingerprints_len(marks: Option<&DigestFingerprints>) -> usize {
    marks.map_or(0, |marks| LIST_OVERHEAD + 1 + FINGERPRINT_LEN * marks.marks.len())
}

/// The bytes of sums of ids, with the section, if there are some.
pub(crate) fn unreachable_sums_len(sums: &[u32]) -> usize {
    if sums.is_empty() { 0 } else { SECTION_OVERHEAD + UNREACHABLE_SUM_LEN * sums.len() }
}

/// The bytes of a varint.
pub(crate) const fn varint_len(number: u64) -> usize {
    let bits = 64 - (number | 1).leading_zeros() as usize;
    (9 * bits + 64) / 64 // Up to 64 bits, this is a seventh of them, rounded up. Divisions take longer.
}

/// The bytes of a digest entry.
pub(crate) fn digest_entry_len(line: &DigestEntry) -> usize {
    8 + varint_len(line.generation.0) + varint_len(line.max.0)
}

/// The shortest cell of a sketch.
pub(crate) const MIN_SKETCH_CELL_LEN: usize = 8 + 1 + 1 + 4;

/// The bytes of a cell of a sketch.
pub(crate) fn sketch_cell_len(cell: &SketchCell) -> usize {
    8 + varint_len(cell.generation) + varint_len(cell.max) + 4
}

/// The most bytes that a heartbeat takes, whichever others are sent with it.
pub(crate) fn heartbeat_len(head: &HeartbeatEntry) -> usize {
    8 + varint_len(head.generation.0) + varint_len(head.heartbeat.0) + varint_len(saturating_millis(head.age))
}

/// The bytes of short heartbeats, with the section.
pub(crate) fn short_heartbeats_len(run: &ShortHeartbeats) -> usize {
    const SHORT_HEARTBEAT_LEN: usize = 3;
    LIST_OVERHEAD + MAX_VARINT_LEN + run.beats.len() * SHORT_HEARTBEAT_LEN
}

/// The bytes of a share, with the section, if there is one.
pub(crate) fn quota_len(share: Option<&WriteQuota>) -> usize {
    share.map_or(0, |_| QUOTA_SECTION_LEN)
}

/// The bytes of evidence.
pub(crate) fn evidence_len(evidence: &Evidence) -> usize {
    let accusers = evidence.accusers.iter().map(|(_, failed)| 8 + varint_len(u64::from(*failed)));
    heartbeat_len(&evidence.head)
        + varint_len(saturating_millis(evidence.since))
        + varint_len(saturating_millis(evidence.until))
        + MAX_COUNT_LEN
        + accusers.sum::<usize>()
}

/// The most bytes that a value's remaining time to live takes: ten years in milliseconds.
pub(crate) const MAX_TTL_LEN: usize = 6;

/// The most bytes of an entry that follows one of version `before`, whatever time to live it has left.
pub(crate) fn entry_len(before: Version, key: &Key, entry: &Entry) -> usize {
    let value = entry.value.as_ref().map_or(0, |value| {
        let len = value.as_bytes().len();
        varint_len(len as u64) + len
    });
    let key = key.as_str().len();
    let life = if entry.expires == Moment::NEVER { 0 } else { MAX_TTL_LEN };
    1 + varint_len(entry.version.0 - before.0) + life + varint_len(key as u64) + key + value
}

/// The most bytes that a delta takes beside its entries, however it is cut.
pub(crate) fn delta_header_len(delta: &Delta) -> usize {
    if let DeltaSpan::Forgotten(certificate) = &delta.span {
        return 8 + 1 + 4 * MAX_VARINT_LEN + 1 + certificate.name.as_str().len();
    }
    let introduction = delta.introduction.as_ref().map_or(0, |who| {
        let address = match who.address.ip() {
            IpAddr::V4(_) => 7,
            IpAddr::V6(_) => 19,
        };
        let verdict = if who.is_unreachable { MAX_VERDICT_LEN } else { 0 };
        1 + who.name.as_str().len()
            + address
            + varint_len(who.heartbeat.0)
            + varint_len(saturating_millis(who.age))
            + verdict
    });
    let numbers = [delta.generation.0, delta.base_version().0, delta.gc.0, delta.max.0, delta.max.0];
    8 + 1 + numbers.map(varint_len).iter().sum::<usize>() + MAX_COUNT_LEN + introduction
}

/// The most bytes that a delta takes.
pub(crate) fn delta_len(delta: &Delta) -> usize {
    let mut before = delta.base_version();
    let mut sum = delta_header_len(delta);
    for (key, entry) in &delta.entries {
        sum += entry_len(before, key, entry);
        before = entry.version;
    }
    sum
}

/// The most bytes that any delta takes beside its entries.
pub(crate) const MAX_DELTA_HEADER_LEN: usize =
    8 + 1 + 5 * MAX_VARINT_LEN + MAX_COUNT_LEN + MAX_INTRODUCTION_LEN;
const MAX_INTRODUCTION_LEN: usize = 1 + 64 + 19 + 2 * MAX_VARINT_LEN + MAX_VERDICT_LEN;
/// The most that the verdict in one introduction takes: its position, and the section if it is the only one.
const MAX_VERDICT_LEN: usize = SECTION_OVERHEAD + MAX_COUNT_LEN;

/// Whether no digest entry had to be left out of an ACK of at most `datagram` bytes. That is so if there was room for
/// one more. It is also so if the entries took less than the third of the room that is kept for them, and no delta took
/// more than the rest.
pub(crate) fn has_all_digest_entries(ack: &Ack, datagram: usize) -> bool {
    let all = datagram.saturating_sub(
        MESSAGE_OVERHEAD
            + 4 * LIST_OVERHEAD
            + MAX_VARINT_LEN
            + SECTION_OVERHEAD
            + COOKIE_SECTION_LEN
            + QUOTA_SECTION_LEN,
    );
    let missing =
        if ack.missing.is_empty() { 0 } else { LIST_OVERHEAD + FINGERPRINT_LEN * ack.missing.len() };
    let lines = ack.lines.iter().map(digest_entry_len).sum::<usize>() + MAX_DIGEST_ENTRY_LEN + missing;
    let deltas: Vec<_> = ack.deltas.iter().map(delta_len).collect();
    deltas.iter().sum::<usize>() + lines <= all
        || lines <= all / 3 && deltas.iter().all(|len| *len <= all - all / 3)
}

/// The bytes that the entries of one version may take, so that they fit a datagram whatever else is in it.
pub(crate) const fn max_bytes_per_version(datagram: usize) -> usize {
    datagram
        - (MESSAGE_OVERHEAD
            + 4 * LIST_OVERHEAD
            + MAX_VARINT_LEN
            + SECTION_OVERHEAD
            + COOKIE_SECTION_LEN
            + QUOTA_SECTION_LEN
            + MAX_DELTA_HEADER_LEN)
}

impl Config {
    /// The longest message that a node of this configuration reads from a stream. It has room for the largest owner
    /// that is allowed.
    #[must_use]
    pub fn max_stream_message_len(&self) -> usize {
        const MAX_ENTRY_OVERHEAD: usize = 1 + 3 * MAX_VARINT_LEN + MAX_TTL_LEN;
        (1 << 20) + 2 * (self.max_bytes + self.max_keys * MAX_ENTRY_OVERHEAD)
    }
}
