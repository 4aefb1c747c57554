//! Which deltas go into a message, and in which order. Each owner has its turn, however much there is to tell of
//! others.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::state::cluster::Cluster;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::size;

/// Hardly any delta is smaller than this. With less room left, there is no need to look for one that fits.
const MIN_DELTA_LEN: usize = 32;
/// After this many deltas that do not fit, there is no need to look for one that does.
const MAX_SKIPPED_DELTAS: usize = 16;
/// How many bytes are little, compared with a datagram.
const SMALL_DELTA_BYTES: usize = 200;
/// How many owners are put in order, which is more than all messages of an answer tell of. As many are looked at to
/// know what is left. In a cluster of ten thousand, the others wait.
const MAX_OWNERS_EXAMINED: usize = 512;
/// With more than this many datagrams left to send, a stream is the better way.
pub(super) const STREAM_THRESHOLD_DATAGRAMS: usize = 8;
/// How many owners a message names that need a stream.
const MAX_OVERSIZED_OWNERS: usize = 8;

/// What a node lacks, in the order in which to tell it. The digest entries say where the node is once all deltas that
/// were taken out so far have arrived.
pub(super) struct DeltaPacker<'a> {
    cluster: &'a Cluster,
    now: Moment,
    /// The size of the receiver's datagrams in bytes.
    datagram_size: usize,
    pending_owners: VecDeque<DigestEntry>,
    /// Owners whose next delta fits no datagram, as far as that was found out.
    oversized_owners: Vec<DigestEntry>,
}

/// Deltas, and the room that they take.
#[derive(Default)]
pub(super) struct PackedDeltas {
    pub deltas: Vec<Delta>,
    pub used_bytes: usize,
}

/// How much of a message's room one owner takes if there is much to tell of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerSpaceLimit {
    /// All of it. There is another message for the owners that wait.
    WholeMessage,
    /// Half of what is left while other owners wait, unless not even one version fits in that.
    HalfOfRemaining,
}

/// What none of the messages tells.
#[derive(Default)]
pub(super) struct UnsentRemainder {
    /// This node's digest entries of owners that the receiver knows, and of which the last message tells nothing.
    pub unsent_owners: Vec<DigestEntry>,
    /// Owners whose next delta fits no datagram.
    pub oversized_owners: Vec<DigestEntry>,
    /// About how many bytes there are left to send, as far as that matters.
    pub remaining_bytes: usize,
    /// The same for each owner whose present life the receiver knows.
    pub remaining_bytes_by_known_owner: Vec<(NodeId, usize)>,
}

impl UnsentRemainder {
    /// Whether much is left, and more than a datagram of it is of owners that are `named` and whose present lives the
    /// receiver knows.
    pub(super) fn is_receiver_lagging(&self, named: impl Fn(NodeId) -> bool, datagram: usize) -> bool {
        let late =
            self.remaining_bytes_by_known_owner.iter().filter(|(id, _)| named(*id)).map(|(_, left)| left);
        self.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram && late.sum::<usize>() > datagram
    }
}

impl<'a> DeltaPacker<'a> {
    /// A queue for a node at `lacks`. First come owners of which there is little to tell, as far as half the `room`
    /// goes, however much there is of others. Then come owners in which the node is most versions behind, so that each
    /// has its turn.
    pub(super) fn new(
        cluster: &'a Cluster,
        lacks: &[DigestEntry],
        now: Moment,
        room: usize,
        datagram: usize,
    ) -> Self {
        let mut slice = room / 2;
        let mut waiting = VecDeque::new();
        let mut others = Vec::new();
        for (place, line) in lacks.iter().enumerate() {
            let is_room = slice > MIN_DELTA_LEN;
            let left =
                if is_room { cluster.estimate_missing_bytes(line, SMALL_DELTA_BYTES) } else { usize::MAX };
            match slice.checked_sub(left).filter(|_| left <= SMALL_DELTA_BYTES) {
                Some(left) => {
                    slice = left;
                    waiting.push_back(*line);
                }
                None => others.push((Reverse(cluster.versions_behind(line)), place)),
            }
        }
        let ordered = others.len().min(MAX_OWNERS_EXAMINED);
        if ordered < others.len() {
            others.select_nth_unstable(ordered);
        }
        others[..ordered].sort_unstable();
        waiting.extend(others.iter().map(|&(_, place)| lacks[place]));
        Self { cluster, now, datagram_size: datagram, pending_owners: waiting, oversized_owners: Vec::new() }
    }

    /// Whether all that waits takes more than about `room`.
    pub(super) fn has_more_bytes_than(&self, room: usize) -> bool {
        let mut sum = 0;
        self.pending_owners.iter().any(|theirs| {
            sum += self.cluster.estimate_missing_bytes(theirs, room);
            sum > room
        })
    }

    /// Takes out the deltas that fit a message of `room` bytes. If there is more of an owner, the rest waits behind all
    /// others.
    pub(super) fn pack_message(&mut self, room: usize, portion: OwnerSpaceLimit) -> PackedDeltas {
        let mut packed = PackedDeltas::default();
        let mut missed = Vec::new();
        let mut cut = Vec::new();
        while missed.len() < MAX_SKIPPED_DELTAS && room - packed.used_bytes >= MIN_DELTA_LEN {
            let Some(theirs) = self.pending_owners.pop_front() else { break };
            match self.next_delta(&theirs, room - packed.used_bytes, portion) {
                Some(delta) => {
                    packed.used_bytes += size::delta_len(&delta);
                    let at =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    packed.deltas.push(delta);
                    cut.extend(Some(at).filter(|at| self.cluster.compare_digest_entry(at).is_gt()));
                }
                None if self.cluster.needs_stream(&theirs, self.datagram_size) => {
                    self.oversized_owners.push(theirs);
                }
                None if self.cluster.compare_digest_entry(&theirs).is_gt() => missed.push(theirs),
                None => {}
            }
        }
        missed.into_iter().rev().for_each(|line| self.pending_owners.push_front(line));
        self.pending_owners.extend(cut);
        packed
    }

    /// The next delta for a node at `theirs`, if it fits in `room`.
    fn next_delta(&self, theirs: &DigestEntry, room: usize, portion: OwnerSpaceLimit) -> Option<Delta> {
        let Self { cluster, now, pending_owners: waiting, .. } = self;
        if planted!(StarvesSmallDeltas) && is_small_delta_behind_busy_owner(cluster, theirs) {
            return None;
        }
        let others_wait = portion == OwnerSpaceLimit::HalfOfRemaining && !waiting.is_empty();
        let half =
            others_wait && cluster.estimate_missing_bytes(theirs, SMALL_DELTA_BYTES) > SMALL_DELTA_BYTES;
        let half = half.then(|| cluster.next_delta(theirs, *now, room / 2)).flatten();
        half.or_else(|| cluster.next_delta(theirs, *now, room))
    }

    /// What still waits after the last message, which has the deltas `told`.
    pub(super) fn remainder(&self, told: &[Delta]) -> UnsentRemainder {
        let mut rest = UnsentRemainder::default();
        let much = STREAM_THRESHOLD_DATAGRAMS * self.datagram_size;
        for (place, theirs) in self.oversized_owners.iter().chain(&self.pending_owners).enumerate() {
            if place >= MAX_OWNERS_EXAMINED && rest.remaining_bytes > much {
                break;
            }
            let left = self.cluster.estimate_missing_bytes(theirs, much);
            let may_be_large = left > size::max_bytes_per_version(self.datagram_size)
                && rest.oversized_owners.len() < MAX_OVERSIZED_OWNERS;
            if may_be_large && self.cluster.needs_stream(theirs, self.datagram_size) {
                rest.oversized_owners.push(self.cluster.digest_entry(theirs.id));
                continue;
            }
            rest.remaining_bytes += left;
            if self.cluster.digest_entry(theirs.id).generation == theirs.generation {
                rest.remaining_bytes_by_known_owner.push((theirs.id, left));
            }
            if theirs.known_revision().is_some() && !told.iter().any(|delta| delta.owner == theirs.id) {
                rest.unsent_owners.push(self.cluster.digest_entry(theirs.id));
            }
        }
        rest
    }
}

/// Whether there is little to tell of an owner, while another one just changed.
fn is_small_delta_behind_busy_owner(cluster: &Cluster, theirs: &DigestEntry) -> bool {
    let newest = cluster.recent_changes().newest_first().next();
    let is_busy =
        newest.is_some_and(|item| item.id != theirs.id && item.last_change_round + 1 >= cluster.round());
    is_busy && cluster.estimate_missing_bytes(theirs, SMALL_DELTA_BYTES) < SMALL_DELTA_BYTES
}

pub(super) fn append_fitting_entries(from: &[DigestEntry], to: &mut Vec<DigestEntry>, room: &mut usize) {
    for line in from {
        let Some(left) = room.checked_sub(size::digest_entry_len(line)) else { return };
        *room = left;
        to.push(*line);
    }
}
