//! Chooses which deltas go into a message of limited size, and in which order.
//!
//! As in Scuttlebutt's depth-first ordering, an owner has priority if the peer lacks many of its versions.
//! Unlike in Scuttlebutt, small deltas go first and may fill half of the message, so that a busy owner cannot
//! starve the others.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::state::cluster::Cluster;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::size;

/// The practical minimum size of a delta, in bytes. Packing stops when less space than this remains.
pub(super) const MIN_DELTA_LEN: usize = 32;
/// The number of deltas that may fail to fit before the packer stops searching for one that does.
const MAX_SKIPPED_DELTAS: usize = 16;
/// The size in bytes up to which a delta counts as small, and is packed before larger ones.
const SMALL_DELTA_BYTES: usize = 200;
/// The maximum number of owners whose deltas are sorted by priority. The estimate of the unsent bytes
/// normally stops at this many owners too. The limit bounds the work in very large clusters, and is more than
/// one response can carry.
const MAX_OWNERS_EXAMINED: usize = 512;
/// If the updates that a peer lacks would fill more than this many datagrams, the peer is advised to fetch
/// them over a TCP stream.
pub(super) const STREAM_THRESHOLD_DATAGRAMS: usize = 8;
/// The maximum number of owners that one message lists as having a delta too large for any datagram.
const MAX_OVERSIZED_OWNERS: usize = 8;

/// Packs the deltas that a peer lacks into successive messages, in order of priority. It keeps a queue of the
/// peer's outdated digest entries, and advances each entry as if the deltas packed so far had arrived.
pub(super) struct DeltaPacker<'a> {
    cluster: &'a Cluster,
    now: Moment,
    /// The maximum size of a datagram to the peer, in bytes.
    datagram_size: usize,
    pending_owners: VecDeque<DigestEntry>,
    /// The peer's digest entries for the owners found so far whose next delta does not fit in any datagram.
    oversized_owners: Vec<DigestEntry>,
}

/// The deltas chosen for one message, with an upper bound for their encoded size.
#[derive(Default)]
pub(super) struct PackedDeltas {
    pub deltas: Vec<Delta>,
    pub used_bytes: usize,
}

/// The share of a message that a single owner with a large backlog may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerSpaceLimit {
    /// The owner may fill the message, because another message follows for the other owners.
    WholeMessage,
    /// The owner may take half of the remaining space while other owners are waiting, or more if not even one
    /// version fits in that half.
    HalfOfRemaining,
}

/// The updates that the peer still lacks after the last message of a response.
#[derive(Default)]
pub(super) struct UnsentUpdates {
    /// This node's digest entries for the owners that got no delta in the last message, although the peer
    /// lacks some of their updates. Owners that the peer does not know are omitted.
    pub unsent_owners: Vec<DigestEntry>,
    /// This node's digest entries for the owners whose next delta does not fit in any datagram.
    pub oversized_owners: Vec<DigestEntry>,
    /// The estimated number of bytes still to send, excluding oversized owners. Counting may stop once the
    /// total is so large that the peer will be advised to fetch over TCP.
    pub remaining_bytes: usize,
    /// The estimated number of bytes still to send for each owner whose current incarnation the peer knows.
    pub remaining_bytes_by_known_owner: Vec<(NodeId, usize)>,
}

impl UnsentUpdates {
    /// Returns whether the receiver cannot keep up with writes. Two conditions must hold. The unsent data
    /// exceeds the threshold for using a stream. More than one datagram of that data comes from owners that
    /// the receiver listed and already knows in their current incarnation.
    pub(super) fn is_receiver_lagging(
        &self,
        is_listed_by_receiver: impl Fn(NodeId) -> bool,
        datagram_size: usize,
    ) -> bool {
        let backlog_sizes = self
            .remaining_bytes_by_known_owner
            .iter()
            .filter(|(id, _)| is_listed_by_receiver(*id))
            .map(|(_, bytes)| bytes);
        self.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram_size
            && backlog_sizes.sum::<usize>() > datagram_size
    }
}

impl<'a> DeltaPacker<'a> {
    /// Creates a packer for a peer whose outdated digest entries are `peer_lacks`. Small deltas are packed
    /// first, up to half of `max_bytes`. The other deltas follow, with nodes that the peer does not know first,
    /// and then ordered by how many versions the peer lacks, most first.
    pub(super) fn new(
        cluster: &'a Cluster,
        peer_lacks: &[DigestEntry],
        now: Moment,
        max_bytes: usize,
        datagram_size: usize,
    ) -> Self {
        let mut small_delta_budget = max_bytes / 2;
        let mut pending_owners = VecDeque::new();
        let mut larger_owners = Vec::new();
        for (index, digest_entry) in peer_lacks.iter().enumerate() {
            let missing_bytes = if small_delta_budget > MIN_DELTA_LEN {
                cluster.estimate_missing_bytes(digest_entry, SMALL_DELTA_BYTES)
            } else {
                usize::MAX
            };
            if missing_bytes <= SMALL_DELTA_BYTES && missing_bytes <= small_delta_budget {
                small_delta_budget -= missing_bytes;
                pending_owners.push_back(*digest_entry);
            } else {
                // A new node has few versions, so backlogs that never end would keep it unknown.
                let is_known = digest_entry.known_revision().is_some();
                larger_owners.push(((is_known, Reverse(cluster.versions_behind(digest_entry))), index));
            }
        }
        let sorted_len = larger_owners.len().min(MAX_OWNERS_EXAMINED);
        if sorted_len < larger_owners.len() {
            larger_owners.select_nth_unstable(sorted_len);
        }
        larger_owners[..sorted_len].sort_unstable();
        pending_owners.extend(larger_owners.iter().map(|&(_, index)| peer_lacks[index]));
        Self { cluster, now, datagram_size, pending_owners, oversized_owners: Vec::new() }
    }

    /// Returns whether the estimated size of all pending deltas exceeds `max_bytes`.
    pub(super) fn has_more_bytes_than(&self, max_bytes: usize) -> bool {
        let mut total_bytes = 0;
        for peer_entry in &self.pending_owners {
            total_bytes += self.cluster.estimate_missing_bytes(peer_entry, max_bytes);
            if total_bytes > max_bytes {
                return true;
            }
        }
        false
    }

    /// Removes and returns the next deltas that fit in `max_bytes`. An owner whose delta was truncated moves
    /// to the back of the queue.
    pub(super) fn pack_message(&mut self, max_bytes: usize, owner_limit: OwnerSpaceLimit) -> PackedDeltas {
        let mut packed = PackedDeltas::default();
        let mut skipped = Vec::new();
        let mut partly_sent = Vec::new();
        while skipped.len() < MAX_SKIPPED_DELTAS && max_bytes - packed.used_bytes >= MIN_DELTA_LEN {
            let Some(peer_entry) = self.pending_owners.pop_front() else { break };
            match self.next_delta(&peer_entry, max_bytes - packed.used_bytes, owner_limit) {
                Some(delta) => {
                    packed.used_bytes += size::delta_len(&delta);
                    let entry_after_delta =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    packed.deltas.push(delta);
                    if self.cluster.compare_digest_entry(&entry_after_delta).is_gt() {
                        partly_sent.push(entry_after_delta);
                    }
                }
                None if self.cluster.needs_stream(&peer_entry, self.datagram_size) => {
                    self.oversized_owners.push(peer_entry);
                }
                None if self.cluster.compare_digest_entry(&peer_entry).is_gt() => skipped.push(peer_entry),
                None => {}
            }
        }
        for peer_entry in skipped.into_iter().rev() {
            self.pending_owners.push_front(peer_entry);
        }
        self.pending_owners.extend(partly_sent);
        packed
    }

    /// Builds the next delta after `peer_entry`. Returns `None` if no delta fits in `max_bytes`.
    fn next_delta(
        &self,
        peer_entry: &DigestEntry,
        max_bytes: usize,
        owner_limit: OwnerSpaceLimit,
    ) -> Option<Delta> {
        let Self { cluster, now, pending_owners, .. } = self;
        if planted!(StarvesSmallDeltas) && should_prioritise_small_delta(cluster, peer_entry) {
            return None;
        }
        let must_share = owner_limit == OwnerSpaceLimit::HalfOfRemaining && !pending_owners.is_empty();
        if must_share
            && cluster.estimate_missing_bytes(peer_entry, SMALL_DELTA_BYTES) > SMALL_DELTA_BYTES
            && let Some(delta) = cluster.next_delta(peer_entry, *now, max_bytes / 2)
        {
            return Some(delta);
        }
        cluster.next_delta(peer_entry, *now, max_bytes)
    }

    /// Summarises what the peer will still lack after the last message, which carries `last_message_deltas`.
    pub(super) fn unsent_updates(&self, last_message_deltas: &[Delta]) -> UnsentUpdates {
        let mut remainder = UnsentUpdates::default();
        let stream_threshold = STREAM_THRESHOLD_DATAGRAMS * self.datagram_size;
        for (index, peer_entry) in self.oversized_owners.iter().chain(&self.pending_owners).enumerate() {
            if index >= MAX_OWNERS_EXAMINED && remainder.remaining_bytes > stream_threshold {
                break;
            }
            let missing_bytes = self.cluster.estimate_missing_bytes(peer_entry, stream_threshold);
            let may_be_oversized = missing_bytes > size::max_bytes_per_version(self.datagram_size)
                && remainder.oversized_owners.len() < MAX_OVERSIZED_OWNERS;
            if may_be_oversized && self.cluster.needs_stream(peer_entry, self.datagram_size) {
                remainder.oversized_owners.push(self.cluster.digest_entry(peer_entry.id));
                continue;
            }
            remainder.remaining_bytes += missing_bytes;
            if self.cluster.digest_entry(peer_entry.id).generation == peer_entry.generation {
                remainder.remaining_bytes_by_known_owner.push((peer_entry.id, missing_bytes));
            }
            if peer_entry.known_revision().is_some()
                && !last_message_deltas.iter().any(|delta| delta.owner == peer_entry.id)
            {
                remainder.unsent_owners.push(self.cluster.digest_entry(peer_entry.id));
            }
        }
        remainder
    }
}

/// Returns whether the delta after `peer_entry` is small and a different owner has just changed. Used only by
/// a planted fault (a deliberate bug that the tests must catch).
fn should_prioritise_small_delta(cluster: &Cluster, peer_entry: &DigestEntry) -> bool {
    let newest_change = cluster.recent_changes().newest_first().next();
    let is_other_owner_busy = newest_change
        .is_some_and(|change| change.id != peer_entry.id && change.last_change_round + 1 >= cluster.round());
    is_other_owner_busy && cluster.estimate_missing_bytes(peer_entry, SMALL_DELTA_BYTES) < SMALL_DELTA_BYTES
}

pub(super) fn append_entries_that_fit(
    source: &[DigestEntry],
    destination: &mut Vec<DigestEntry>,
    remaining_bytes: &mut usize,
) {
    for digest_entry in source {
        let Some(bytes_left) = remaining_bytes.checked_sub(size::digest_entry_len(digest_entry)) else {
            return;
        };
        *remaining_bytes = bytes_left;
        destination.push(*digest_entry);
    }
}
