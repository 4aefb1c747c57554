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
const SMALLEST_DELTA: usize = 32;
/// After this many deltas that do not fit, there is no need to look for one that does.
const MISSES: usize = 16;
/// How many bytes are little, compared with a datagram.
const SMALL: usize = 200;
/// How many owners are put in order, which is more than all messages of an answer tell of. As many are looked at to
/// know what is left. In a cluster of ten thousand, the others wait.
const LOOKED_AT: usize = 512;
/// With more than this many datagrams left to send, a stream is the better way.
pub(super) const MUCH: usize = 8;
/// How many owners a message names that need a stream.
const MOST_LARGE: usize = 8;

/// What a node lacks, in the order in which to tell it. The digest entries say where the node is once all deltas that
/// were taken out so far have arrived.
pub(super) struct Queue<'a> {
    cluster: &'a Cluster,
    now: Moment,
    /// The size of the receiver's datagrams in bytes.
    datagram: usize,
    waiting: VecDeque<DigestEntry>,
    /// Owners whose next delta fits no datagram, as far as that was found out.
    large: Vec<DigestEntry>,
}

/// Deltas, and the room that they take.
#[derive(Default)]
pub(super) struct Packed {
    pub deltas: Vec<Delta>,
    pub spent: usize,
}

/// How much of a message's room one owner takes if there is much to tell of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Portion {
    /// All of it. There is another message for the owners that wait.
    All,
    /// Half of what is left while other owners wait, unless not even one version fits in that.
    Half,
}

/// What none of the messages tells.
#[derive(Default)]
pub(super) struct Rest {
    /// This node's digest entries of owners that the receiver knows, and of which the last message tells nothing.
    pub unsent: Vec<DigestEntry>,
    /// Owners whose next delta fits no datagram.
    pub large: Vec<DigestEntry>,
    /// About how many bytes there are left to send, as far as that matters.
    pub left: usize,
    /// The same for each owner whose present life the receiver knows.
    pub late: Vec<(NodeId, usize)>,
}

impl Rest {
    /// Whether much is left, and more than a datagram of it is of owners that are `named` and whose present lives the
    /// receiver knows.
    pub(super) fn is_late(&self, named: impl Fn(NodeId) -> bool, datagram: usize) -> bool {
        let late = self.late.iter().filter(|(id, _)| named(*id)).map(|(_, left)| left);
        self.left > MUCH * datagram && late.sum::<usize>() > datagram
    }
}

impl<'a> Queue<'a> {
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
            let is_room = slice > SMALLEST_DELTA;
            let left = if is_room { cluster.left(line, SMALL) } else { usize::MAX };
            match slice.checked_sub(left).filter(|_| left <= SMALL) {
                Some(left) => {
                    slice = left;
                    waiting.push_back(*line);
                }
                None => others.push((Reverse(cluster.depth(line)), place)),
            }
        }
        let ordered = others.len().min(LOOKED_AT);
        if ordered < others.len() {
            others.select_nth_unstable(ordered);
        }
        others[..ordered].sort_unstable();
        waiting.extend(others.iter().map(|&(_, place)| lacks[place]));
        Self { cluster, now, datagram, waiting, large: Vec::new() }
    }

    /// Whether all that waits takes more than about `room`.
    pub(super) fn exceeds(&self, room: usize) -> bool {
        let mut sum = 0;
        self.waiting.iter().any(|theirs| {
            sum += self.cluster.left(theirs, room);
            sum > room
        })
    }

    /// Takes out the deltas that fit a message of `room` bytes. If there is more of an owner, the rest waits behind all
    /// others.
    pub(super) fn fill(&mut self, room: usize, portion: Portion) -> Packed {
        let mut packed = Packed::default();
        let mut missed = Vec::new();
        let mut cut = Vec::new();
        while missed.len() < MISSES && room - packed.spent >= SMALLEST_DELTA {
            let Some(theirs) = self.waiting.pop_front() else { break };
            match self.next(&theirs, room - packed.spent, portion) {
                Some(delta) => {
                    packed.spent += size::delta(&delta);
                    let at =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    packed.deltas.push(delta);
                    cut.extend(Some(at).filter(|at| self.cluster.compare(at).is_gt()));
                }
                None if self.cluster.needs_stream(&theirs, self.datagram) => self.large.push(theirs),
                None if self.cluster.compare(&theirs).is_gt() => missed.push(theirs),
                None => {}
            }
        }
        missed.into_iter().rev().for_each(|line| self.waiting.push_front(line));
        self.waiting.extend(cut);
        packed
    }

    /// The next delta for a node at `theirs`, if it fits in `room`.
    fn next(&self, theirs: &DigestEntry, room: usize, portion: Portion) -> Option<Delta> {
        let Self { cluster, now, waiting, .. } = self;
        if flaw!(SmallWaits) && is_small(cluster, theirs) {
            return None;
        }
        let others_wait = portion == Portion::Half && !waiting.is_empty();
        let half = others_wait && cluster.left(theirs, SMALL) > SMALL;
        let half = half.then(|| cluster.delta(theirs, *now, room / 2)).flatten();
        half.or_else(|| cluster.delta(theirs, *now, room))
    }

    /// What still waits after the last message, which has the deltas `told`.
    pub(super) fn rest(&self, told: &[Delta]) -> Rest {
        let mut rest = Rest::default();
        let much = MUCH * self.datagram;
        for (place, theirs) in self.large.iter().chain(&self.waiting).enumerate() {
            if place >= LOOKED_AT && rest.left > much {
                break;
            }
            let left = self.cluster.left(theirs, much);
            let may_be_large =
                left > size::room_for_a_version(self.datagram) && rest.large.len() < MOST_LARGE;
            if may_be_large && self.cluster.needs_stream(theirs, self.datagram) {
                rest.large.push(self.cluster.line(theirs.id));
                continue;
            }
            rest.left += left;
            if self.cluster.line(theirs.id).generation == theirs.generation {
                rest.late.push((theirs.id, left));
            }
            if theirs.known().is_some() && !told.iter().any(|delta| delta.owner == theirs.id) {
                rest.unsent.push(self.cluster.line(theirs.id));
            }
        }
        rest
    }
}

/// Whether there is little to tell of an owner, while another one just changed.
fn is_small(cluster: &Cluster, theirs: &DigestEntry) -> bool {
    let newest = cluster.recent().newest_first().next();
    let is_busy = newest.is_some_and(|item| item.id != theirs.id && item.round + 1 >= cluster.round());
    is_busy && cluster.left(theirs, SMALL) < SMALL
}

pub(super) fn take_lines(from: &[DigestEntry], to: &mut Vec<DigestEntry>, room: &mut usize) {
    for line in from {
        let Some(left) = room.checked_sub(size::line(line)) else { return };
        *room = left;
        to.push(*line);
    }
}
