//! Fingerprints, which are two-byte hashes of digest entries. While many nodes are joining, a SYN uses them
//! for the new nodes, because hundreds fit in a datagram.
//!
//! The receiver compares them with its own recent changes to find which changes it need not send, and which
//! it lacks. A collision only delays a change until another exchange, because fingerprints are salted with
//! the SYN's summary.

use std::collections::BTreeSet;

use super::compare::{PeerDigest, digest_entry_before_change, insert_if_absent};
use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::RecentChange;
use crate::types::digest_entry::DigestEntry;
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::wire::message::{Ack, DigestFingerprints};
use crate::wire::size;

/// The number of recently added nodes above which a SYN uses fingerprints (two-byte hashes of digest entries)
/// instead of the entries themselves.
const FINGERPRINT_NEW_NODE_THRESHOLD: usize = 16;
/// The number of rounds for which an added node counts as new, for [`FINGERPRINT_NEW_NODE_THRESHOLD`]. A SYN
/// uses fingerprints only if it can cover all changes of this many rounds, because fewer would tell the
/// receiver too little.
const NEW_NODE_WINDOW_ROUNDS: u64 = 4;
/// The approximate size of a SYN without its fingerprints (two-byte hashes of digest entries), in bytes.
const TYPICAL_SYN_OVERHEAD: usize = 512;

/// Returns whether so many nodes were added recently that a SYN of `datagram_size` bytes would use
/// fingerprints (two-byte hashes of digest entries) instead of the entries themselves.
pub(crate) fn syn_uses_fingerprints(cluster: &Cluster, datagram_size: usize) -> bool {
    should_use_fingerprints(
        cluster,
        datagram_size.saturating_sub(TYPICAL_SYN_OVERHEAD) / size::FINGERPRINT_LEN,
    )
}

/// Returns whether many nodes were added in the last few rounds, and `max_fingerprints` is enough to cover
/// all changes of those rounds.
///
/// Fingerprints (two-byte hashes of digest entries) suit new nodes, because a peer usually has all or nothing
/// of a new node's state. For other changes a peer may have some of the versions, which only a full digest
/// entry reveals.
fn should_use_fingerprints(cluster: &Cluster, max_fingerprints: usize) -> bool {
    let recent_changes = cluster.recent_changes();
    if recent_changes.len() <= FINGERPRINT_NEW_NODE_THRESHOLD {
        return false; // This is the common case.
    }
    let is_very_recent =
        |change: &&RecentChange| change.last_change_round + NEW_NODE_WINDOW_ROUNDS > cluster.round();
    let new_node_count = recent_changes
        .newest_first()
        .take_while(is_very_recent)
        .filter(|change| change.is_new_owner())
        .count();
    new_node_count > FINGERPRINT_NEW_NODE_THRESHOLD
        && recent_changes.newest_first().nth(max_fingerprints).is_none_or(|change| !is_very_recent(&change))
}

/// Returns the two-byte hash of `digest_entry`, salted with the `summary` of the SYN that began the exchange.
#[allow(clippy::cast_possible_truncation)] // Only the top 16 bits are kept.
fn fingerprint(digest_entry: &DigestEntry, summary: Summary) -> u16 {
    let mixed = digest_entry.id.0
        ^ digest_entry.generation.0.rotate_left(32)
        ^ digest_entry.max.0.rotate_left(16)
        ^ summary.0;
    (mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

/// Returns the fingerprints (two-byte hashes of the digest entries) of the new nodes among the last
/// `max_fingerprints` changes, newest first. Returns `None` if the SYN should use digest entries instead.
pub(super) fn recent_change_fingerprints(
    cluster: &Cluster,
    max_fingerprints: usize,
) -> Option<DigestFingerprints> {
    if !should_use_fingerprints(cluster, max_fingerprints) {
        return None;
    }
    let summary = cluster.summary();
    let recent_changes = cluster.recent_changes();
    let fingerprints = recent_changes
        .newest_first()
        .take(max_fingerprints)
        .filter(|change| change.is_new_owner())
        .map(|change| fingerprint(&cluster.digest_entry(change.id), summary))
        .collect();
    Some(DigestFingerprints { is_whole: recent_changes.len() <= max_fingerprints, fingerprints })
}

/// Compares a peer's fingerprints (two-byte hashes of digest entries) with this node's recent changes, and
/// adds the changes that the peer has to `peer_digest`. Returns the peer's fingerprints that match nothing
/// here.
pub(super) fn compare_fingerprints(
    cluster: &Cluster,
    summary: Summary,
    peer_fingerprints: &DigestFingerprints,
    peer_digest: &mut PeerDigest,
) -> Vec<u16> {
    let mut unmatched: BTreeSet<u16> = peer_fingerprints.fingerprints.iter().copied().collect();
    // If the peer's list was truncated, an older change may be absent only for lack of space, so assume that
    // the peer has it.
    let covered_count =
        if peer_fingerprints.is_whole { usize::MAX } else { peer_fingerprints.fingerprints.len() / 2 };
    for (index, change) in cluster.recent_changes().newest_first().enumerate() {
        let digest_entry = cluster.digest_entry(change.id);
        let is_matched = unmatched.remove(&fingerprint(&digest_entry, summary));
        if is_matched || (change.is_new_owner() && index >= covered_count) {
            insert_if_absent(peer_digest, digest_entry);
        }
    }
    for digest_entry in peer_digest.values() {
        unmatched.remove(&fingerprint(digest_entry, summary));
    }
    unmatched.into_iter().collect()
}

/// Returns the digest entries that the responder presumably has for the nodes whose fingerprints it did not
/// recognise, as listed in `ack`. `summary` is the digest summary in this node's SYN, with which the
/// fingerprints were salted.
pub(crate) fn resolve_missing_fingerprints(
    cluster: &Cluster,
    summary: Summary,
    ack: &Ack,
) -> Vec<DigestEntry> {
    if ack.missing.is_empty() {
        return Vec::new();
    }
    let missing: BTreeSet<u16> = ack.missing.iter().copied().collect();
    // Skip owners for which the ACK has a delta, because the responder's fingerprint may differ by being
    // newer.
    let owners_with_delta: BTreeSet<NodeId> = ack.deltas.iter().map(|delta| delta.owner).collect();
    let recent_changes = cluster.recent_changes().newest_first();
    let is_missing = |id| {
        missing.contains(&fingerprint(&cluster.digest_entry(id), summary)) && !owners_with_delta.contains(&id)
    };
    recent_changes
        .filter(|change| is_missing(change.id))
        .map(|change| digest_entry_before_change(cluster, change))
        .collect()
}
