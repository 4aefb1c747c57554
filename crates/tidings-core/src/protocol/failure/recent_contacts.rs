//! With which nodes this one has contact at all, which ones came back lately, and since when unreachable ones had not
//! answered.

use std::collections::BTreeMap;

use crate::types::name::NodeId;
use crate::types::time::Moment;

/// This many other nodes are enough to decide with: see [`RecentContacts::witness_count_since`].
const MAX_WITNESSES: usize = 3;

/// What tells a failure of this node's own network from a failure of its peers.
#[derive(Debug)]
pub(crate) struct RecentContacts {
    /// The nodes that were heard of last, and when they ran.
    latest_contacts: [(NodeId, Moment); MAX_WITNESSES + 1],
    /// When a message last came in, and when one last came in after this node had been alone.
    last_message_at: Moment,
    isolation_ended_at: Option<Moment>,
    /// When this machine last refused to send something.
    last_send_failure_at: Option<Moment>,
    /// The node whose message is being read, or was the last one.
    current_sender: NodeId,
    /// When nodes came back that were marked as unreachable, or nearly were, and whose messages showed it.
    recoveries: BTreeMap<NodeId, (Moment, NodeId)>,
    /// The nodes that were marked as unreachable, and since when they had not answered then.
    unanswered_since: BTreeMap<NodeId, Moment>,
    /// When the first heartbeat of an unreachable node arrived that was too old to bring it back.
    first_old_heartbeat_at: BTreeMap<NodeId, Moment>,
}

impl RecentContacts {
    /// The company of a node that begins at `now`, and hears no other one yet.
    pub(crate) fn new(now: Moment) -> Self {
        let nobody = (NodeId(0), Moment::from_micros(i64::MIN));
        let returned = BTreeMap::new();
        let unanswered = BTreeMap::new();
        Self {
            latest_contacts: [nobody; MAX_WITNESSES + 1],
            last_message_at: now,
            isolation_ended_at: None,
            last_send_failure_at: None,
            current_sender: NodeId(0),
            recoveries: returned,
            unanswered_since: unanswered,
            first_old_heartbeat_at: BTreeMap::new(),
        }
    }

    /// `id` ran at `at`.
    pub(crate) fn record_contact(&mut self, id: NodeId, at: Moment) {
        let known = self.latest_contacts.iter().position(|(known, _)| *known == id);
        let oldest =
            || (0..=MAX_WITNESSES).min_by_key(|&place| self.latest_contacts[place].1).unwrap_or_default();
        let place = known.unwrap_or_else(oldest);
        if self.latest_contacts[place].1 < at {
            self.latest_contacts[place] = (id, at);
        }
    }

    /// How many nodes other than `id` are known to have run since `first`: three at most.
    pub(crate) fn witness_count_since(&self, first: Moment, id: NodeId) -> usize {
        self.latest_contacts
            .iter()
            .filter(|(other, at)| *other != id && *at >= first)
            .count()
            .min(MAX_WITNESSES)
    }

    /// When a node other than `id` was last known to run.
    pub(crate) fn last_contact_excluding(&self, id: NodeId) -> Moment {
        let others = self.latest_contacts.iter().filter(|(other, _)| *other != id);
        others.map(|(_, at)| *at).max().unwrap_or_default()
    }

    /// What is learned from now on, `id` says.
    pub(crate) fn set_current_sender(&mut self, id: NodeId) {
        self.current_sender = id;
    }

    /// A message came in.
    pub(crate) fn record_message(&mut self, now: Moment) {
        self.last_message_at = now;
    }

    /// When a message came in last.
    pub(crate) fn last_message_at(&self) -> Moment {
        self.last_message_at
    }

    /// A message came in after this node had been alone.
    pub(crate) fn record_isolation_end(&mut self, now: Moment) {
        self.isolation_ended_at = Some(now);
    }

    /// This machine refused to send something.
    pub(crate) fn record_send_failure(&mut self, now: Moment) {
        self.last_send_failure_at = Some(now);
    }

    /// When this machine last refused to send something.
    pub(crate) fn last_send_failure_at(&self) -> Option<Moment> {
        self.last_send_failure_at
    }

    /// When a message last came in after this node had been alone.
    pub(crate) fn isolation_ended_at(&self) -> Option<Moment> {
        self.isolation_ended_at
    }

    /// `id` was marked as unreachable. It had not answered since `first`.
    pub(crate) fn record_unreachable(&mut self, id: NodeId, first: Moment) {
        self.unanswered_since.insert(id, first);
    }

    /// Since when `id` had not answered when it was marked as unreachable, if it was.
    pub(crate) fn unanswered_since(&self, id: NodeId) -> Option<Moment> {
        self.unanswered_since.get(&id).copied()
    }

    /// Records that an old heartbeat of the unreachable node `id` arrived at `now`. Returns when the first one did.
    pub(crate) fn record_old_heartbeat(&mut self, id: NodeId, now: Moment) -> Moment {
        *self.first_old_heartbeat_at.entry(id).or_insert(now)
    }

    /// `id` is back at `now`, as the present speaker shows.
    pub(crate) fn record_recovery(&mut self, id: NodeId, now: Moment) {
        self.first_old_heartbeat_at.remove(&id);
        self.unanswered_since.remove(&id);
        self.recoveries.insert(id, (now, self.current_sender));
    }

    /// When `id` last came back, if that was lately.
    pub(crate) fn recovered_at(&self, id: NodeId) -> Option<Moment> {
        self.recoveries.get(&id).map(|(at, _)| *at)
    }

    /// Whether a node came back since `then`.
    pub(crate) fn has_recovery_since(&self, then: Moment) -> bool {
        self.recoveries.values().any(|(at, _)| *at >= then)
    }

    /// Whose message showed that `id` is back, if it came back lately.
    pub(crate) fn recovery_reporter(&self, id: NodeId) -> Option<NodeId> {
        self.recoveries.get(&id).map(|(_, through)| *through)
    }

    /// `id` is in another life, has departed, or is forgotten. What is known of it from before no longer counts.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.first_old_heartbeat_at.remove(&id);
        self.unanswered_since.remove(&id);
        self.recoveries.remove(&id);
    }

    /// `id` did not come back, but began a new life.
    pub(crate) fn clear_recovery(&mut self, id: NodeId) {
        self.recoveries.remove(&id);
    }

    /// Forgets returns from before `then`.
    pub(crate) fn expire_recoveries(&mut self, then: Moment) {
        if !self.recoveries.is_empty() {
            self.recoveries.retain(|_, (at, _)| *at >= then);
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
        let mut company = RecentContacts::new(at(0));
        assert_eq!(company.witness_count_since(at(0), NodeId(1)), 0);
        for (id, when) in [(1, 5), (2, 6), (2, 7), (3, 4)] {
            company.record_contact(NodeId(id), at(when));
        }
        assert_eq!(company.witness_count_since(at(5), NodeId(1)), 1);
        assert_eq!(company.witness_count_since(at(4), NodeId(9)), 3);
        // The newest ones stay, even if older ones come later.
        (10..90).for_each(|id| company.record_contact(NodeId(id), at(1)));
        assert_eq!(company.witness_count_since(at(4), NodeId(9)), 3);
        (10..90).for_each(|id| company.record_contact(NodeId(id), at(8)));
        assert_eq!(company.witness_count_since(at(8), NodeId(9)), 3);
    }
}
