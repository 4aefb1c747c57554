//! With which nodes this one has contact at all, which ones came back lately, and since when unreachable ones had not
//! answered.

use std::collections::BTreeMap;

use crate::types::name::NodeId;
use crate::types::time::Moment;

/// This many other nodes are enough to decide with: see [`Company::others_since`].
const OTHERS: usize = 3;

/// What tells a failure of this node's own network from a failure of its peers.
#[derive(Debug)]
pub(crate) struct Company {
    /// The nodes that were heard of last, and when they ran.
    latest: [(NodeId, Moment); OTHERS + 1],
    /// When a message last came in, and when one last came in after this node had been alone.
    heard_at: Moment,
    alone_until: Option<Moment>,
    /// When this machine last refused to send something.
    unsent_at: Option<Moment>,
    /// The node whose message is being read, or was the last one.
    speaker: NodeId,
    /// When nodes came back that were marked as unreachable, or nearly were, and whose messages showed it.
    returned: BTreeMap<NodeId, (Moment, NodeId)>,
    /// The nodes that were marked as unreachable, and since when they had not answered then.
    unanswered: BTreeMap<NodeId, Moment>,
    /// When the first heartbeat of an unreachable node arrived that was too old to bring it back.
    old_heartbeats: BTreeMap<NodeId, Moment>,
}

impl Company {
    /// The company of a node that begins at `now`, and hears no other one yet.
    pub(crate) fn new(now: Moment) -> Self {
        let nobody = (NodeId(0), Moment::from_micros(i64::MIN));
        let returned = BTreeMap::new();
        let unanswered = BTreeMap::new();
        Self {
            latest: [nobody; OTHERS + 1],
            heard_at: now,
            alone_until: None,
            unsent_at: None,
            speaker: NodeId(0),
            returned,
            unanswered,
            old_heartbeats: BTreeMap::new(),
        }
    }

    /// `id` ran at `at`.
    pub(crate) fn hear(&mut self, id: NodeId, at: Moment) {
        let known = self.latest.iter().position(|(known, _)| *known == id);
        let oldest = || (0..=OTHERS).min_by_key(|&place| self.latest[place].1).unwrap_or_default();
        let place = known.unwrap_or_else(oldest);
        if self.latest[place].1 < at {
            self.latest[place] = (id, at);
        }
    }

    /// How many nodes other than `id` are known to have run since `first`: three at most.
    pub(crate) fn others_since(&self, first: Moment, id: NodeId) -> usize {
        self.latest.iter().filter(|(other, at)| *other != id && *at >= first).count().min(OTHERS)
    }

    /// When a node other than `id` was last known to run.
    pub(crate) fn others_heard(&self, id: NodeId) -> Moment {
        let others = self.latest.iter().filter(|(other, _)| *other != id);
        others.map(|(_, at)| *at).max().unwrap_or_default()
    }

    /// What is learned from now on, `id` says.
    pub(crate) fn listen_to(&mut self, id: NodeId) {
        self.speaker = id;
    }

    /// A message came in.
    pub(crate) fn hear_message(&mut self, now: Moment) {
        self.heard_at = now;
    }

    /// When a message came in last.
    pub(crate) fn heard_at(&self) -> Moment {
        self.heard_at
    }

    /// A message came in after this node had been alone.
    pub(crate) fn end_alone(&mut self, now: Moment) {
        self.alone_until = Some(now);
    }

    /// This machine refused to send something.
    pub(crate) fn fail_to_send(&mut self, now: Moment) {
        self.unsent_at = Some(now);
    }

    /// When this machine last refused to send something.
    pub(crate) fn unsent_at(&self) -> Option<Moment> {
        self.unsent_at
    }

    /// When a message last came in after this node had been alone.
    pub(crate) fn alone_until(&self) -> Option<Moment> {
        self.alone_until
    }

    /// `id` was marked as unreachable. It had not answered since `first`.
    pub(crate) fn mark_unreachable(&mut self, id: NodeId, first: Moment) {
        self.unanswered.insert(id, first);
    }

    /// Since when `id` had not answered when it was marked as unreachable, if it was.
    pub(crate) fn unanswered_since(&self, id: NodeId) -> Option<Moment> {
        self.unanswered.get(&id).copied()
    }

    /// Records that an old heartbeat of the unreachable node `id` arrived at `now`. Returns when the first one did.
    pub(crate) fn record_old_heartbeat(&mut self, id: NodeId, now: Moment) -> Moment {
        *self.old_heartbeats.entry(id).or_insert(now)
    }

    /// `id` is back at `now`, as the present speaker shows.
    pub(crate) fn take_back(&mut self, id: NodeId, now: Moment) {
        self.old_heartbeats.remove(&id);
        self.unanswered.remove(&id);
        self.returned.insert(id, (now, self.speaker));
    }

    /// When `id` last came back, if that was lately.
    pub(crate) fn returned_at(&self, id: NodeId) -> Option<Moment> {
        self.returned.get(&id).map(|(at, _)| *at)
    }

    /// Whether a node came back since `then`.
    pub(crate) fn has_returns_since(&self, then: Moment) -> bool {
        self.returned.values().any(|(at, _)| *at >= then)
    }

    /// Whose message showed that `id` is back, if it came back lately.
    pub(crate) fn returned_through(&self, id: NodeId) -> Option<NodeId> {
        self.returned.get(&id).map(|(_, through)| *through)
    }

    /// `id` is in another life, has departed, or is forgotten. What is known of it from before no longer counts.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.old_heartbeats.remove(&id);
        self.unanswered.remove(&id);
        self.returned.remove(&id);
    }

    /// `id` did not come back, but began a new life.
    pub(crate) fn forget_return(&mut self, id: NodeId) {
        self.returned.remove(&id);
    }

    /// Forgets returns from before `then`.
    pub(crate) fn forget_returns(&mut self, then: Moment) {
        if !self.returned.is_empty() {
            self.returned.retain(|_, (at, _)| *at >= then);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: i64) -> Moment {
        Moment::from_micros(micros)
    }

    #[test]
    fn others_are_counted_once_and_without_the_one_in_question() {
        let mut company = Company::new(at(0));
        assert_eq!(company.others_since(at(0), NodeId(1)), 0);
        for (id, when) in [(1, 5), (2, 6), (2, 7), (3, 4)] {
            company.hear(NodeId(id), at(when));
        }
        assert_eq!(company.others_since(at(5), NodeId(1)), 1);
        assert_eq!(company.others_since(at(4), NodeId(9)), 3);
        // The newest ones stay, even if older ones come later.
        (10..90).for_each(|id| company.hear(NodeId(id), at(1)));
        assert_eq!(company.others_since(at(4), NodeId(9)), 3);
        (10..90).for_each(|id| company.hear(NodeId(id), at(8)));
        assert_eq!(company.others_since(at(8), NodeId(9)), 3);
    }
}
