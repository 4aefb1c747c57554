//! Decides from which peer to pull next, and when a pull gives way to another (SK12).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

const MAX_URGENT_SOURCES: usize = 64;
/// Any source serves all that it has, so a longer queue would only delay the latest news.
const MAX_DIFFERING_SOURCES: usize = 3;
/// How long a pull runs before it gives way, unless earlier ones have done so.
const FIRST_TURN: Duration = Duration::from_secs(2);
/// The least time between two pulls of a store that is too large to merge.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// A peer to pull from, with the digest that it has sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    pub id: NodeId,
    pub digest: Option<u64>,
}

/// A snapshot that was too large to merge.
#[derive(Debug)]
struct Refusal {
    source_digest: u64,
    own_digest: u64,
    retry_at: Moment,
}

#[derive(Debug, Default)]
pub(super) struct Sources {
    /// The peers for whose stores a receipt or a message waits, oldest first.
    urgent: VecDeque<Source>,
    /// Other peers with a different store, latest first.
    differing: VecDeque<Source>,
    was_last_urgent: bool,
    /// The number of pulls that have given way since one was complete. Each doubles the turn, so switching ends.
    switch_count: u32,
    refusals: BTreeMap<NodeId, Refusal>,
}

impl Sources {
    pub(super) fn push_urgent(&mut self, source: Source) {
        if let Some(queued) = self.urgent.iter_mut().find(|queued| queued.id == source.id) {
            *queued = source;
        } else if self.urgent.len() < MAX_URGENT_SOURCES {
            self.urgent.push_back(source);
        }
    }

    pub(super) fn push(&mut self, source: Source) {
        self.differing.retain(|queued| queued.id != source.id);
        self.differing.push_front(source);
        self.differing.truncate(MAX_DIFFERING_SOURCES);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.differing.is_empty()
    }

    /// Takes the next source that is eligible. The two kinds alternate, but only
    /// urgent ones are taken during a pause.
    pub(super) fn pop(
        &mut self,
        now: Moment,
        own_digest: u64,
        is_paused: bool,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let is_worth_a_pull = |source: &Source| {
            self.refusals.get(&source.id).is_none_or(|refusal| {
                refusal.retry_at <= now
                    && (source.digest, own_digest) != (Some(refusal.source_digest), refusal.own_digest)
            })
        };
        self.urgent.retain(is_worth_a_pull);
        self.differing.retain(|source| source.digest != Some(own_digest) && is_worth_a_pull(source));
        let first_in = |queue: &VecDeque<Source>| queue.iter().position(|source| is_eligible(source.id));
        let differing = first_in(&self.differing).filter(|_| !is_paused);
        let urgent = first_in(&self.urgent).filter(|_| !self.was_last_urgent || differing.is_none());
        let source = match urgent {
            Some(index) => self.urgent.remove(index),
            None => self.differing.remove(differing?),
        };
        self.was_last_urgent = urgent.is_some();
        source.map(|source| source.id)
    }

    pub(super) fn was_last_urgent(&self) -> bool {
        self.was_last_urgent
    }

    /// Returns whether a pull from `source` that has run for `elapsed` has to give way to another.
    pub(super) fn ends_turn(&mut self, source: NodeId, elapsed: Duration) -> bool {
        let is_over = elapsed >= FIRST_TURN * (1 << self.switch_count.min(16))
            && self.urgent.iter().chain(&self.differing).any(|other| other.id != source)
            && !planted!(NeverGivesWay);
        if is_over {
            self.switch_count += 1;
            self.urgent.retain(|queued| queued.id != source);
            self.differing.retain(|queued| queued.id != source);
        }
        is_over
    }

    /// Queues the source of an interrupted pull behind the others.
    pub(super) fn push_last(&mut self, id: NodeId) {
        self.differing.truncate(MAX_DIFFERING_SOURCES - 1);
        self.differing.push_back(Source { id, digest: None });
    }

    pub(super) fn reset_turn(&mut self) {
        self.switch_count = 0;
    }

    /// Records that the snapshot of `source` has not fitted into this node's store.
    pub(super) fn on_refused(&mut self, source: NodeId, source_digest: u64, own_digest: u64, now: Moment) {
        self.refusals.insert(source, Refusal { source_digest, own_digest, retry_at: now + REFUSAL_PAUSE });
    }

    /// Queues the refused sources that may fit by now, because this node's store has changed.
    pub(super) fn retry_refused(&mut self, own_digest: u64, now: Moment) {
        let due = self
            .refusals
            .iter()
            .filter(|(_, refusal)| refusal.retry_at <= now && refusal.own_digest != own_digest);
        for id in Vec::from_iter(due.map(|(&id, _)| id).take(MAX_DIFFERING_SOURCES)) {
            self.push(Source { id, digest: None });
        }
    }

    /// Forgets the refusals of the sources that no longer `count`.
    pub(super) fn retain_refusals(&mut self, counts: impl Fn(NodeId) -> bool) {
        self.refusals.retain(|&id, _| counts(id));
    }

    /// Returns whether a live peer has a store that does not fit into this node's.
    pub(super) fn has_refusals(&self) -> bool {
        !self.refusals.is_empty()
    }
}
