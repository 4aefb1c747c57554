//! The encoded sizes of message parts, in bytes. The code that builds messages uses these sizes, many of
//! which are upper bounds, to fill a datagram without exceeding its limit and without encoding anything.

use std::net::IpAddr;

use crate::types::config::Config;
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::key_value::{Entry, Key};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::Version;
use crate::wire::message::{Ack, DigestFingerprints, Evidence, ShortHeartbeats, WriteQuota};

/// The size of the frame header in bytes: the magic byte, the message's protocol version, the sender's
/// highest protocol version, the message kind, the cluster tag and the checksum.
pub(crate) const FRAME_HEADER_LEN: usize = 12;
/// The maximum size of a section's tag and length prefix within a datagram, in bytes.
pub(crate) const SECTION_OVERHEAD: usize = 4;
/// The maximum size of a message's fixed part in bytes: the frame header and the sender, exchange id and
/// summary sections.
pub(crate) const MESSAGE_OVERHEAD: usize = FRAME_HEADER_LEN
    + (SECTION_OVERHEAD + 8 + 3 * MAX_VARINT_LEN)
    + (SECTION_OVERHEAD + 4)
    + (SECTION_OVERHEAD + 8);
/// The maximum size of a varint, in bytes.
pub(crate) const MAX_VARINT_LEN: usize = 10;
/// The maximum size of the item count that precedes a list, in bytes.
pub(crate) const MAX_COUNT_LEN: usize = 4;
/// The maximum size of an encoded digest entry, in bytes.
pub(crate) const MAX_DIGEST_ENTRY_LEN: usize = 8 + 2 * MAX_VARINT_LEN;
/// The maximum size of a digest window section without its entries, in bytes: the section header, two ids and
/// the count.
pub(crate) const DIGEST_WINDOW_OVERHEAD: usize = SECTION_OVERHEAD + 16 + MAX_COUNT_LEN;
/// The maximum size of a list section without its items, in bytes: the section header and the count.
pub(crate) const LIST_OVERHEAD: usize = SECTION_OVERHEAD + MAX_COUNT_LEN;
/// The maximum size of the cookie section in bytes, including the section header.
pub(crate) const COOKIE_SECTION_LEN: usize = SECTION_OVERHEAD + 8;
/// The maximum size of the write quota section in bytes, including the section header.
const QUOTA_SECTION_LEN: usize = SECTION_OVERHEAD + 2 * MAX_COUNT_LEN;
/// The maximum size of the section that carries a piece (a datagram-sized fragment) of a delta, in bytes,
/// excluding the piece's content.
pub(crate) const PIECE_OVERHEAD: usize = SECTION_OVERHEAD + 8 + 7 * MAX_VARINT_LEN;

/// The maximum size of the section that carries a part of a query reply, in bytes, excluding the part's
/// content.
pub(crate) const REPLY_PART_OVERHEAD: usize = SECTION_OVERHEAD + 8 + 4 + 2 * MAX_VARINT_LEN;

/// The size of one XOR sum of unreachable node ids, in bytes.
pub(crate) const UNREACHABLE_SUM_LEN: usize = 4;

/// The size of one digest entry fingerprint, in bytes.
pub(crate) const FINGERPRINT_LEN: usize = 2;
/// The maximum bytes of deltas in one stream frame or chunk.
pub(crate) const MAX_FRAME_BYTES: usize = 64 << 10;

/// Returns the maximum size of the fingerprints section in bytes, or 0 for `None`.
pub(crate) fn fingerprints_len(fingerprints: Option<&DigestFingerprints>) -> usize {
    fingerprints
        .map_or(0, |fingerprints| LIST_OVERHEAD + 1 + FINGERPRINT_LEN * fingerprints.fingerprints.len())
}

/// Returns the maximum size in bytes of the ACK section that lists the SYN's fingerprints (digest entry
/// hashes) that the responder did not recognise, or 0 if there are none.
pub(crate) fn missing_fingerprints_len(fingerprints: &[u16]) -> usize {
    if fingerprints.is_empty() { 0 } else { LIST_OVERHEAD + FINGERPRINT_LEN * fingerprints.len() }
}

/// Returns the maximum size of the section with the XOR sums of unreachable node ids, or 0 if there are no
/// sums.
pub(crate) fn unreachable_sums_len(sums: &[u32]) -> usize {
    if sums.is_empty() { 0 } else { SECTION_OVERHEAD + UNREACHABLE_SUM_LEN * sums.len() }
}

/// Returns the number of bytes that `number` takes as a varint.
pub(crate) const fn varint_len(number: u64) -> usize {
    let bits = 64 - (number | 1).leading_zeros() as usize;
    (9 * bits + 64) / 64 // This equals `bits.div_ceil(7)` for up to 64 bits, and avoids a division.
}

/// Returns the encoded size of a digest entry, in bytes.
pub(crate) fn digest_entry_len(digest_entry: &DigestEntry) -> usize {
    8 + varint_len(digest_entry.generation.0) + varint_len(digest_entry.max.0)
}

/// The minimum size of an encoded sketch cell, in bytes.
pub(crate) const MIN_SKETCH_CELL_LEN: usize = 8 + 1 + 1 + 4;

/// Returns the encoded size of a sketch cell, in bytes.
pub(crate) fn sketch_cell_len(cell: &SketchCell) -> usize {
    8 + varint_len(cell.generation) + varint_len(cell.max) + 4
}

/// Returns an upper bound for the encoded size of a heartbeat. The actual size depends on the other
/// heartbeats in the list, because generations are encoded as offsets from the lowest one.
pub(crate) fn heartbeat_len(entry: &HeartbeatEntry) -> usize {
    8 + varint_len(entry.generation.0)
        + varint_len(entry.heartbeat.0)
        + varint_len(saturating_millis(entry.age))
}

pub(crate) const SHORT_HEARTBEAT_LEN: usize = 3;

/// Returns the maximum size in bytes of the section that carries the compact heartbeats in `run`.
pub(crate) fn short_heartbeats_len(run: &ShortHeartbeats) -> usize {
    LIST_OVERHEAD + MAX_VARINT_LEN + run.short_heartbeats.len() * SHORT_HEARTBEAT_LEN
}

/// Returns the maximum size of the write quota section in bytes, or 0 for `None`.
pub(crate) fn quota_len(quota: Option<&WriteQuota>) -> usize {
    quota.map_or(0, |_| QUOTA_SECTION_LEN)
}

/// Returns an upper bound for the encoded size of `evidence`, in bytes.
pub(crate) fn evidence_len(evidence: &Evidence) -> usize {
    let reporter_lens =
        evidence.accusers.iter().map(|(_, failed_probes)| 8 + varint_len(u64::from(*failed_probes)));
    heartbeat_len(&evidence.heartbeat)
        + varint_len(saturating_millis(evidence.since))
        + varint_len(saturating_millis(evidence.until))
        + MAX_COUNT_LEN
        + reporter_lens.sum::<usize>()
}

/// The maximum encoded size of a value's remaining TTL in bytes, which is enough for ten years in
/// milliseconds.
pub(crate) const MAX_TTL_LEN: usize = 6;

/// Returns an upper bound for the encoded size of a key and its entry, when they follow an entry with
/// `previous_version`. The bound holds for any remaining TTL.
pub(crate) fn entry_len(previous_version: Version, key: &Key, entry: &Entry) -> usize {
    let value_len = entry.value.as_ref().map_or(0, |value| {
        let len = value.as_bytes().len();
        varint_len(len as u64) + len
    });
    let key_len = key.as_str().len();
    let ttl_len = if entry.expires == Moment::NEVER { 0 } else { MAX_TTL_LEN };
    1 + varint_len(entry.version.0 - previous_version.0)
        + ttl_len
        + varint_len(key_len as u64)
        + key_len
        + value_len
}

/// Returns an upper bound for the encoded size of `delta` without its entries. The bound still holds after
/// the delta is truncated.
pub(crate) fn delta_header_len(delta: &Delta) -> usize {
    if let DeltaSpan::Forgotten(certificate) = &delta.span {
        return 8 + 1 + 4 * MAX_VARINT_LEN + 1 + certificate.name.as_str().len();
    }
    let introduction_len = delta.introduction.as_ref().map_or(0, |introduction| {
        let address_len = match introduction.address.ip() {
            IpAddr::V4(_) => 7,
            IpAddr::V6(_) => 19,
        };
        let verdict_len = if introduction.is_unreachable { MAX_UNREACHABLE_FLAG_LEN } else { 0 };
        1 + introduction.name.as_str().len()
            + address_len
            + varint_len(introduction.heartbeat.0)
            + varint_len(saturating_millis(introduction.age))
            + verdict_len
    });
    let numbers = [delta.generation.0, delta.base_version().0, delta.gc.0, delta.max.0, delta.max.0];
    8 + 1 + numbers.map(varint_len).iter().sum::<usize>() + MAX_COUNT_LEN + introduction_len
}

/// Returns an upper bound for the encoded size of `delta` with its entries, in bytes.
pub(crate) fn delta_len(delta: &Delta) -> usize {
    let mut previous_version = delta.base_version();
    let mut total_len = delta_header_len(delta);
    for (key, entry) in &delta.entries {
        total_len += entry_len(previous_version, key, entry);
        previous_version = entry.version;
    }
    total_len
}

/// The maximum encoded size of any delta without its entries, in bytes.
pub(crate) const MAX_DELTA_HEADER_LEN: usize =
    8 + 1 + 5 * MAX_VARINT_LEN + MAX_COUNT_LEN + MAX_INTRODUCTION_LEN;
const MAX_INTRODUCTION_LEN: usize = 1 + 64 + 19 + 2 * MAX_VARINT_LEN + MAX_UNREACHABLE_FLAG_LEN;
/// The maximum number of bytes needed to flag the owner of one delta as unreachable: the delta's position in
/// the message, plus the header of the section that lists such positions.
const MAX_UNREACHABLE_FLAG_LEN: usize = SECTION_OVERHEAD + MAX_COUNT_LEN;

/// Returns whether it is certain that the responder omitted no digest entry from `ack` for lack of space,
/// given a limit of `max_datagram_len` bytes.
///
/// That is certain if one more entry would have fitted. The responder also reserves a third of the space for
/// digest entries. So it is certain too if the entries took less than that third, and no delta was larger
/// than the other two thirds.
pub(crate) fn has_all_digest_entries(ack: &Ack, max_datagram_len: usize) -> bool {
    let capacity = max_datagram_len.saturating_sub(
        MESSAGE_OVERHEAD
            + 4 * LIST_OVERHEAD
            + MAX_VARINT_LEN
            + SECTION_OVERHEAD
            + COOKIE_SECTION_LEN
            + QUOTA_SECTION_LEN,
    );
    let missing_len = missing_fingerprints_len(&ack.missing);
    let digest_len =
        ack.digest_entries.iter().map(digest_entry_len).sum::<usize>() + MAX_DIGEST_ENTRY_LEN + missing_len;
    let delta_lens: Vec<_> = ack.deltas.iter().map(delta_len).collect();
    let had_spare_capacity = delta_lens.iter().sum::<usize>() + digest_len <= capacity;
    let reserved_len = capacity / 3;
    had_spare_capacity
        || (digest_len <= reserved_len && delta_lens.iter().all(|len| *len <= capacity - reserved_len))
}

/// Returns how many bytes the entries of a single write may take when encoded, so that they are guaranteed to
/// fit in one datagram even with the largest possible headers.
pub(crate) const fn max_bytes_per_version(max_datagram_len: usize) -> usize {
    max_datagram_len
        - (MESSAGE_OVERHEAD
            + 4 * LIST_OVERHEAD
            + MAX_VARINT_LEN
            + SECTION_OVERHEAD
            + COOKIE_SECTION_LEN
            + QUOTA_SECTION_LEN
            + MAX_DELTA_HEADER_LEN)
}

impl Config {
    /// Returns the maximum length in bytes of a message that a node with this configuration accepts on a
    /// stream. The limit is enough for the whole state of the largest allowed owner.
    #[must_use]
    pub fn max_stream_message_len(&self) -> usize {
        const MAX_ENTRY_OVERHEAD: usize = 1 + 3 * MAX_VARINT_LEN + MAX_TTL_LEN;
        (1 << 20) + 2 * (self.max_bytes + self.max_keys * MAX_ENTRY_OVERHEAD)
    }
}
