//! Compares a peer's partial digest with the local state, to find which nodes' updates each side lacks.
//!
//! A message lists only some digest entries, but also carries a summary of the whole digest: the sum of one
//! hash per entry. The listed entries explain part of the difference between the two summaries. What remains
//! shows whether any unlisted entry differs, and often which one.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::fingerprints;
use crate::state::cluster::Cluster;
use crate::state::cluster::digest_sketch::SketchDifference;
use crate::state::cluster::recent_changes::{self, RecentChange};
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::version::Version;
use crate::wire::message::{Ack, DigestWindow, Syn};

/// Returns the peer's digest entries that are out of date, in the order in which their deltas should be sent.
/// `peer_entries` and `window` describe what the peer has. If a node's id is in the range of `window` but is
/// not listed there, the peer does not know that node.
pub(crate) fn find_outdated_peer_entries(
    cluster: &Cluster,
    peer_entries: &[DigestEntry],
    window: Option<&DigestWindow>,
    rng: &mut Rng,
) -> Vec<DigestEntry> {
    let mut local_lacks = Vec::new();
    let mut peer_lacks = Vec::new();
    let mut older_peer_lacks = Vec::new();
    let mut peer_digest = PeerDigest::new();
    for peer_entry in peer_entries {
        if insert_if_absent(&mut peer_digest, *peer_entry) {
            classify_digest_entry(cluster, peer_entry, &mut local_lacks, &mut peer_lacks);
        }
    }
    if let Some(window) = window {
        let omitted_ids =
            compare_window(cluster, window, &mut peer_digest, &mut local_lacks, &mut older_peer_lacks);
        older_peer_lacks.extend(omitted_ids.into_iter().map(DigestEntry::unknown));
    }
    rng.shuffle(&mut older_peer_lacks);
    peer_lacks.append(&mut older_peer_lacks);
    peer_lacks
}

/// The part of a peer's digest that is known from its message, by owner id.
pub(super) type PeerDigest = BTreeMap<NodeId, DigestEntry>;

/// Adds `peer_entry` to `peer_digest` unless that already has an entry for the owner. Returns whether the
/// entry was added.
pub(super) fn insert_if_absent(peer_digest: &mut PeerDigest, peer_entry: DigestEntry) -> bool {
    let slot = peer_digest.entry(peer_entry.id);
    let is_new = matches!(slot, Entry::Vacant(_));
    slot.or_insert(peer_entry);
    is_new
}

/// Infers which updates the sender of `ack` lacks, beyond those that the ACK mentions.
///
/// The candidates are the recent local changes that did not fit in the SYN, that is, the changes older than
/// that of the node `last_listed`. Returns the digest entries that the sender presumably has for the changed
/// nodes. Returns `None` if no consecutive candidates explain the difference between this node's summary
/// (digest hash) and the sender's.
pub(crate) fn infer_unlisted_differences(
    cluster: &Cluster,
    sender_entry: &DigestEntry,
    ack: &Ack,
    last_listed: Option<NodeId>,
) -> Option<Vec<DigestEntry>> {
    let entry_from_delta =
        |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.max };
    let ack_entries = ack
        .digest_entries
        .iter()
        .chain(&ack.oversized)
        .copied()
        .chain(ack.deltas.iter().map(entry_from_delta));
    let mut peer_digest = PeerDigest::new();
    for peer_entry in std::iter::once(*sender_entry).chain(ack_entries) {
        insert_if_absent(&mut peer_digest, peer_entry);
    }
    let unexplained = unexplained_summary_difference(cluster, ack.summary, &peer_digest);
    let older_changes = last_listed
        .into_iter()
        .flat_map(|last_listed| cluster.recent_changes().changes_older_than(last_listed));
    let unlisted_changes = older_changes
        .filter(|change| change.id != cluster.local_id() && !peer_digest.contains_key(&change.id));
    find_entries_explaining_difference(
        cluster,
        unexplained,
        unlisted_changes.map(|change| digest_entry_before_change(cluster, change)),
    )
}

/// Returns the difference between the local summary (digest hash) and `peer_summary` that the entries in
/// `peer_digest` do not account for.
fn unexplained_summary_difference(
    cluster: &Cluster,
    peer_summary: Summary,
    peer_digest: &PeerDigest,
) -> Summary {
    let total_difference = cluster.summary().minus(peer_summary);
    peer_digest.values().fold(total_difference, |difference, peer_entry| {
        difference.minus(summary_difference_for_owner(cluster, peer_entry))
    })
}

/// Returns how much one node contributes to the difference between the local summary (digest hash) and the
/// peer's. `peer_entry` is the peer's digest entry for that node.
fn summary_difference_for_owner(cluster: &Cluster, peer_entry: &DigestEntry) -> Summary {
    let local_entry = cluster.digest_entry(peer_entry.id);
    if local_entry == *peer_entry {
        Summary::default()
    } else {
        digest_entry_hash(&local_entry).minus(digest_entry_hash(peer_entry))
    }
}

/// Searches `candidates` for consecutive entries that together account for exactly the difference
/// `unexplained` between this node's summary (digest hash) and a peer's. Each candidate is a guess at one of
/// the peer's digest entries. Returns `None` if there are no such entries.
fn find_entries_explaining_difference(
    cluster: &Cluster,
    unexplained: Summary,
    candidates: impl Iterator<Item = DigestEntry>,
) -> Option<Vec<DigestEntry>> {
    let mut prefix_sum = Summary::default();
    let mut run = Vec::new();
    // A run adds up to the target if two prefix sums differ by the target.
    let mut prefix_lens_by_sum = BTreeMap::from([(prefix_sum, 0)]);
    let mut candidates = candidates.take(MAX_RECENT_CHANGES_SEARCHED);
    loop {
        if let Some(&run_start) = prefix_lens_by_sum.get(&prefix_sum.minus(unexplained)) {
            return Some(run.split_off(run_start));
        }
        let peer_entry = candidates.next()?;
        prefix_sum = prefix_sum.plus(summary_difference_for_owner(cluster, &peer_entry));
        run.push(peer_entry);
        prefix_lens_by_sum.insert(prefix_sum, run.len());
    }
}

/// The maximum number of recent changes that are searched to explain why this node's summary (digest hash)
/// differs from a peer's. Larger differences are repaired over a TCP stream.
const MAX_RECENT_CHANGES_SEARCHED: usize = 512;

fn digest_entry_hash(digest_entry: &DigestEntry) -> Summary {
    Summary::from_digest_entry(digest_entry).unwrap_or_default()
}

/// The result of comparing a SYN with the local state. Both lists of entries are in the order in which they
/// should be handled.
pub(super) struct DigestComparison {
    /// This node's digest entries that are older than the peer's.
    pub outdated_local_entries: Vec<DigestEntry>,
    /// The peer's digest entries that are, or may be, older than this node's.
    pub outdated_peer_entries: Vec<DigestEntry>,
    /// Whether every entry in `outdated_peer_entries` is certainly out of date. If `false`, some entries are
    /// guesses: the peer may have those recent changes, but had no space to list them in its SYN.
    pub is_peer_certainly_behind: bool,
    /// Whether the peer lacks so many owners that only a sample of them was compared.
    pub is_sampled: bool,
    /// The peer's digest entries that the SYN stated, or implied by omitting an owner.
    pub peer_digest: PeerDigest,
    /// The fingerprints (two-byte hashes of digest entries) in the SYN that match no local digest entry.
    pub missing_fingerprints: Vec<u16>,
}

/// Bounds the work for a SYN from a peer that knows few of the owners. Without it, each small SYN from a new
/// node would cost a pass over the whole cluster, and many new nodes would overwhelm their seed.
#[derive(Clone, Copy)]
pub(super) struct SamplingLimits {
    /// The number of unknown owners above which the peer is far behind, however small their states are.
    pub max_unknown_owners: usize,
    /// The number of unknown owners that are compared for such a peer.
    pub sample_len: usize,
}

pub(super) fn compare_syn(
    cluster: &Cluster,
    sender_entry: &DigestEntry,
    syn: &Syn,
    limits: SamplingLimits,
    rng: &mut Rng,
) -> DigestComparison {
    let mut local_lacks = Vec::new();
    let mut peer_lacks = Vec::new();
    let mut older_peer_lacks = Vec::new();
    let mut peer_digest = PeerDigest::new();
    for peer_entry in std::iter::once(sender_entry).chain(&syn.digest_entries) {
        if insert_if_absent(&mut peer_digest, *peer_entry) {
            classify_digest_entry(cluster, peer_entry, &mut local_lacks, &mut peer_lacks);
        }
    }
    if let Some(sketch) = cluster.sketch().filter(|_| !syn.sketch.is_empty()) {
        compare_sketch(
            cluster,
            &sketch.difference(&syn.sketch),
            &mut peer_digest,
            &mut local_lacks,
            &mut older_peer_lacks,
        );
    }
    let mut omitted_ids = match &syn.window {
        Some(window) => {
            compare_window(cluster, window, &mut peer_digest, &mut local_lacks, &mut older_peer_lacks)
        }
        None => Vec::new(),
    };
    let is_sampled = omitted_ids.len() > limits.max_unknown_owners;
    if is_sampled {
        rng.shuffle(&mut omitted_ids);
        omitted_ids.truncate(limits.sample_len);
    }
    for id in omitted_ids {
        peer_digest.insert(id, DigestEntry::unknown(id));
        older_peer_lacks.push(DigestEntry::unknown(id));
    }
    let peer_fingerprints = syn.fingerprints.as_ref();
    let missing_fingerprints = match peer_fingerprints {
        Some(peer_fingerprints) => {
            fingerprints::compare_fingerprints(cluster, syn.summary, peer_fingerprints, &mut peer_digest)
        }
        None => Vec::new(),
    };
    // A sample fills the response, so no guesses are needed.
    let mut possible_lacks =
        if is_sampled { Vec::new() } else { guess_unlisted_peer_entries(cluster, &peer_digest) };
    let explaining_run = match peer_fingerprints {
        Some(_) => None,
        None if is_sampled => Some(Vec::new()),
        None => {
            let unexplained = unexplained_summary_difference(cluster, syn.summary, &peer_digest);
            find_entries_explaining_difference(cluster, unexplained, possible_lacks.iter().copied())
        }
    };
    let is_peer_lack_certain = explaining_run.is_some() || peer_fingerprints.is_some();
    // The response may not have space for all of these, so shuffle them to give every owner a chance.
    rng.shuffle(&mut possible_lacks);
    peer_lacks.extend(explaining_run.unwrap_or(possible_lacks));
    rng.shuffle(&mut older_peer_lacks);
    peer_lacks.append(&mut older_peer_lacks);
    DigestComparison {
        outdated_local_entries: local_lacks,
        outdated_peer_entries: peer_lacks,
        is_peer_certainly_behind: is_peer_lack_certain,
        is_sampled,
        peer_digest,
        missing_fingerprints,
    }
}

/// Compares the entries of `window` that are not yet in `peer_digest`, and adds them to `local_lacks` or
/// `peer_lacks`. Returns the other owners in the window's range, which the peer does not know.
fn compare_window(
    cluster: &Cluster,
    window: &DigestWindow,
    peer_digest: &mut PeerDigest,
    local_lacks: &mut Vec<DigestEntry>,
    peer_lacks: &mut Vec<DigestEntry>,
) -> Vec<NodeId> {
    for peer_entry in &window.digest_entries {
        if insert_if_absent(peer_digest, *peer_entry) {
            classify_digest_entry(cluster, peer_entry, local_lacks, peer_lacks);
        }
    }
    cluster
        .digest_ids_in_range(window.first..=window.last)
        .filter(|id| !peer_digest.contains_key(id))
        .collect()
}

/// Compares the owners on which the local and the peer's sketch (invertible Bloom lookup table) differ,
/// except those already in `peer_digest`, and adds them to `local_lacks` or `peer_lacks`. If the sketch was
/// decoded completely, an owner that appears only on the local side is unknown to the peer.
fn compare_sketch(
    cluster: &Cluster,
    difference: &SketchDifference,
    peer_digest: &mut PeerDigest,
    local_lacks: &mut Vec<DigestEntry>,
    peer_lacks: &mut Vec<DigestEntry>,
) {
    for peer_entry in &difference.peer_only_entries {
        if insert_if_absent(peer_digest, *peer_entry) {
            classify_digest_entry(cluster, peer_entry, local_lacks, peer_lacks);
        }
    }
    for local_entry in &difference.local_only_entries {
        if difference.is_complete && insert_if_absent(peer_digest, DigestEntry::unknown(local_entry.id)) {
            peer_lacks.push(DigestEntry::unknown(local_entry.id));
        }
    }
}

fn classify_digest_entry(
    cluster: &Cluster,
    peer_entry: &DigestEntry,
    local_lacks: &mut Vec<DigestEntry>,
    peer_lacks: &mut Vec<DigestEntry>,
) {
    match cluster.compare_digest_entry(peer_entry) {
        Ordering::Less => local_lacks.push(cluster.digest_entry(peer_entry.id)),
        Ordering::Greater => peer_lacks.push(*peer_entry),
        Ordering::Equal => {}
    }
}

/// Guesses the peer's digest entries for the nodes that changed recently here but are missing from
/// `peer_digest`. A peer lists the recent changes that it has, so it most likely still has the version from
/// before each change.
pub(super) fn guess_unlisted_peer_entries(cluster: &Cluster, peer_digest: &PeerDigest) -> Vec<DigestEntry> {
    let propagation_rounds = recent_changes::propagation_rounds(cluster.endpoints().len());
    let recent_changes = cluster
        .recent_changes()
        .newest_first()
        .take_while(|change| change.last_change_round + propagation_rounds > cluster.round());
    let unlisted_changes = recent_changes.filter(|change| !peer_digest.contains_key(&change.id));
    let presumed_entries = unlisted_changes.map(|change| digest_entry_before_change(cluster, change));
    presumed_entries
        .filter(|digest_entry| cluster.compare_digest_entry(digest_entry) == Ordering::Greater)
        .collect()
}

/// Returns the digest entry that a peer has for the owner of `change` if the peer missed the owner's most
/// recent series of updates.
pub(super) fn digest_entry_before_change(cluster: &Cluster, change: &RecentChange) -> DigestEntry {
    match change.base_version {
        Version(0) => DigestEntry::unknown(change.id),
        base_version => DigestEntry { max: base_version, ..cluster.digest_entry(change.id) },
    }
}
