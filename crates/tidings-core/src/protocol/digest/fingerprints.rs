//! Marks: digest entries in two bytes each. Where many nodes join, a SYN has room for the marks of all of them.
//!
//! They show which of its own recent changes the receiver need not send, and how many of the sender's it lacks. Two
//! digest entries may have the same mark. Then a change waits for another exchange: marks depend on the summary of the
//! SYN, and so differ each time.

use std::collections::BTreeSet;

use super::compare::{PeerDigest, digest_entry_before_change, insert_if_absent};
use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::RecentChange;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::summary::Summary;
use crate::wire::message::{Ack, DigestFingerprints};
use crate::wire::size;

/// With so many nodes that became known in the last rounds, or fewer, a SYN has digest entries.
const NEW_NODE_THRESHOLD: usize = 16;
/// How many rounds these are. Marks go back further. Where more changed at once than fits, they would show too little.
const NEW_NODE_ROUNDS: u64 = 4;
/// About how many bytes a SYN has besides its marks.
const TYPICAL_SYN_OVERHEAD: usize = 512;

/// Whether so many nodes are new here that a SYN of `datagram` bytes has marks.
pub(crate) fn syn_uses_fingerprints(cluster: &Cluster, datagram: usize) -> bool {
    should_use_fingerprints(cluster, datagram.saturating_sub(TYPICAL_SYN_OVERHEAD) / size::FINGERPRINT_LEN)
}

/// Whether marks are better than digest entries. Of a new node, another one has all or nothing. Of other changes it may have
/// some, which only digest entries show.
fn should_use_fingerprints(cluster: &Cluster, most: usize) -> bool {
    let recent = cluster.recent_changes();
    if recent.len() <= NEW_NODE_THRESHOLD {
        return false; // As mostly.
    }
    let is_late = |item: &&RecentChange| item.last_change_round + NEW_NODE_ROUNDS > cluster.round();
    let new = recent.newest_first().take_while(is_late).filter(|item| item.is_new_owner()).count();
    new > NEW_NODE_THRESHOLD && recent.newest_first().nth(most).is_none_or(|item| !is_late(&item))
}

/// The mark of `line` in an exchange that began with `summary`.
#[allow(clippy::cast_possible_truncation)] // The highest quarter.
fn fingerprint(line: &DigestEntry, summary: Summary) -> u16 {
    let sum = line.id.0 ^ line.generation.0.rotate_left(32) ^ line.max.0.rotate_left(16) ^ summary.0;
    (sum.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

/// The marks of the owners that changed here lately: the newest first, and `most` at most. `None` if digest entries are
/// better.
pub(super) fn recent_change_fingerprints(cluster: &Cluster, most: usize) -> Option<DigestFingerprints> {
    let summary = cluster.summary();
    let recent = cluster.recent_changes();
    let marks = recent
        .newest_first()
        .take(most)
        .filter(|item| item.is_new_owner())
        .map(|item| fingerprint(&cluster.digest_entry(item.id), summary));
    should_use_fingerprints(cluster, most)
        .then(|| DigestFingerprints { is_whole: recent.len() <= most, marks: marks.collect() })
}

/// Names the owners of which the sender of `theirs` has what changed here lately. Returns the marks of changes that are
/// missing here.
pub(super) fn compare_fingerprints(
    cluster: &Cluster,
    summary: Summary,
    theirs: &DigestFingerprints,
    named: &mut PeerDigest,
) -> Vec<u16> {
    let mut left: BTreeSet<u16> = theirs.marks.iter().copied().collect();
    // What changed earlier here may have had no room there.
    let told = if theirs.is_whole { usize::MAX } else { theirs.marks.len() / 2 };
    for (place, item) in cluster.recent_changes().newest_first().enumerate() {
        let line = cluster.digest_entry(item.id);
        if left.remove(&fingerprint(&line, summary)) || item.is_new_owner() && place >= told {
            insert_if_absent(named, line);
        }
    }
    for line in named.values() {
        left.remove(&fingerprint(line, summary));
    }
    left.into_iter().collect()
}

/// The digest entries of a node that sent `ack`, and lacks the changes with the marks in it. These are of this node's SYN,
/// which had `summary`.
pub(crate) fn resolve_missing_fingerprints(
    cluster: &Cluster,
    summary: Summary,
    ack: &Ack,
) -> Vec<DigestEntry> {
    if ack.missing.is_empty() {
        return Vec::new();
    }
    let missing: BTreeSet<u16> = ack.missing.iter().copied().collect();
    // The sender may have a later change in the place of this one.
    let told: BTreeSet<NodeId> = ack.deltas.iter().map(|delta| delta.owner).collect();
    let recent = cluster.recent_changes().newest_first();
    let is_missing =
        |id| missing.contains(&fingerprint(&cluster.digest_entry(id), summary)) && !told.contains(&id);
    recent.filter(|item| is_missing(item.id)).map(|item| digest_entry_before_change(cluster, item)).collect()
}
