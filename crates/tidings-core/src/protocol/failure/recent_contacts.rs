//! Tracks which nodes this node has had contact with most recently, which nodes have recovered, and since
//! when unreachable nodes have not responded.
//!
//! The failure detector uses the contacts to distinguish a failure of the local network from the failure of a
//! peer, and the recoveries for flap damping.

use std::collections::BTreeMap;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of witnesses that are counted, since more would not affect failure detection. A witness
/// is a third node that is known to be running while another node is suspected. See
/// [`RecentContacts::witness_count_since`].
const MAX_WITNESSES: usize = 3;

/// The recent history of contacts and recoveries, which distinguishes a failure of this node's own network
/// from a failure of its peers.
#[derive(Debug)]
pub(crate) struct RecentContacts {
    /// The nodes with the most recent contacts, each with the time at which it was last known to be running.
    latest_contacts: [(NodeId, Moment); MAX_WITNESSES + 1],
    /// The time at which this node last received any message.
    last_message_at: Moment,
    /// The time at which a message last ended a period of isolation. `None` if that has never happened.
    isolation_ended_at: Option<Moment>,
    /// The time at which the operating system last refused to send a datagram. `None` if it never has.
    last_send_failure_at: Option<Moment>,
    /// The sender of the message that is being handled, or was handled last.
    current_sender: NodeId,
    /// The nodes that recently recovered from being unreachable or nearly so. Each has the time of its
    /// recovery and the node whose message revealed the recovery.
    recoveries: BTreeMap<NodeId, (Moment, NodeId)>,
    /// The nodes that are marked as unreachable, each with the time from which it had not responded.
    unanswered_since: BTreeMap<NodeId, Moment>,
    /// For each unreachable node, the time at which a stale heartbeat of that node first arrived. A stale
    /// heartbeat is new to this node, but was produced too long ago to show that its node is still running.
    first_stale_heartbeat_at: BTreeMap<NodeId, Moment>,
}

impl RecentContacts {
    /// Creates an empty history for a node that starts at `now`.
    pub(crate) fn new(now: Moment) -> Self {
        let empty_slot = (NodeId(0), Moment::from_micros(i64::MIN));
        Self {
            latest_contacts: [empty_slot; MAX_WITNESSES + 1],
            last_message_at: now,
            isolation_ended_at: None,
            last_send_failure_at: None,
            current_sender: NodeId(0),
            recoveries: BTreeMap::new(),
            unanswered_since: BTreeMap::new(),
            first_stale_heartbeat_at: BTreeMap::new(),
        }
    }

    /// Records that the node `id` was running at `contact_at`. Only the most recent few contacts are kept.
    pub(crate) fn record_contact(&mut self, id: NodeId, contact_at: Moment) {
        let known_index = self.latest_contacts.iter().position(|(peer, _)| *peer == id);
        let oldest_index =
            || (0..=MAX_WITNESSES).min_by_key(|&index| self.latest_contacts[index].1).unwrap_or_default();
        let index = known_index.unwrap_or_else(oldest_index);
        if self.latest_contacts[index].1 < contact_at {
            self.latest_contacts[index] = (id, contact_at);
        }
    }

    /// Returns the number of nodes other than `excluded_id` that are known to have been running at or after
    /// `since`, up to [`MAX_WITNESSES`].
    pub(crate) fn witness_count_since(&self, since: Moment, excluded_id: NodeId) -> usize {
        self.latest_contacts
            .iter()
            .filter(|(peer, contact_at)| *peer != excluded_id && *contact_at >= since)
            .count()
            .min(MAX_WITNESSES)
    }

    /// Returns the most recent time at which any node other than `excluded_id` is known to have been running.
    pub(crate) fn last_contact_excluding(&self, excluded_id: NodeId) -> Moment {
        let other_contacts = self.latest_contacts.iter().filter(|(peer, _)| *peer != excluded_id);
        other_contacts.map(|(_, contact_at)| *contact_at).max().unwrap_or_default()
    }

    /// Records `id` as the sender of the message being handled.
    pub(crate) fn set_current_sender(&mut self, id: NodeId) {
        self.current_sender = id;
    }

    /// Records that a message arrived at `now`.
    pub(crate) fn record_message(&mut self, now: Moment) {
        self.last_message_at = now;
    }

    /// Returns the time at which this node last received any message.
    pub(crate) fn last_message_at(&self) -> Moment {
        self.last_message_at
    }

    /// Records that a message ended a period of isolation at `now`.
    pub(crate) fn record_isolation_end(&mut self, now: Moment) {
        self.isolation_ended_at = Some(now);
    }

    /// Records that the operating system refused to send a datagram at `now`.
    pub(crate) fn record_send_failure(&mut self, now: Moment) {
        self.last_send_failure_at = Some(now);
    }

    /// Returns the time at which the operating system last refused to send a datagram, if it ever has.
    pub(crate) fn last_send_failure_at(&self) -> Option<Moment> {
        self.last_send_failure_at
    }

    /// Returns the time at which a message last ended a period of isolation, if that has ever happened.
    pub(crate) fn isolation_ended_at(&self) -> Option<Moment> {
        self.isolation_ended_at
    }

    /// Records that the node `id` was marked as unreachable, and has not responded since `unanswered_since`.
    pub(crate) fn record_unreachable(&mut self, id: NodeId, unanswered_since: Moment) {
        self.unanswered_since.insert(id, unanswered_since);
    }

    /// Returns the time since which the unreachable node `id` has not responded, or `None` if the node is not
    /// recorded as unreachable.
    pub(crate) fn unanswered_since(&self, id: NodeId) -> Option<Moment> {
        self.unanswered_since.get(&id).copied()
    }

    /// Records that a stale heartbeat of the unreachable node `id` arrived at `now`. Returns the arrival time
    /// of the first such heartbeat. A stale heartbeat is new to this node, but too old to show that `id` is
    /// still running.
    pub(crate) fn record_stale_heartbeat(&mut self, id: NodeId, now: Moment) -> Moment {
        *self.first_stale_heartbeat_at.entry(id).or_insert(now)
    }

    /// Records that the node `id` recovered at `now`, and that the sender of the message being handled
    /// reported this.
    pub(crate) fn record_recovery(&mut self, id: NodeId, now: Moment) {
        self.first_stale_heartbeat_at.remove(&id);
        self.unanswered_since.remove(&id);
        self.recoveries.insert(id, (now, self.current_sender));
    }

    /// Returns the time at which the node `id` last recovered, or `None` if it has not recovered recently.
    pub(crate) fn recovered_at(&self, id: NodeId) -> Option<Moment> {
        self.recoveries.get(&id).map(|(recovered_at, _)| *recovered_at)
    }

    /// Returns whether any node has recovered at or after `cutoff`.
    pub(crate) fn has_recovery_since(&self, cutoff: Moment) -> bool {
        self.recoveries.values().any(|(recovered_at, _)| *recovered_at >= cutoff)
    }

    /// Returns the node whose message revealed that the node `id` had recovered, or `None` if there was no
    /// recent recovery.
    pub(crate) fn recovery_reporter(&self, id: NodeId) -> Option<NodeId> {
        self.recoveries.get(&id).map(|(_, reporter)| *reporter)
    }

    /// Removes the records of when the node `id` became unreachable and when it recovered, because it has
    /// restarted, left or been forgotten.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.first_stale_heartbeat_at.remove(&id);
        self.unanswered_since.remove(&id);
        self.recoveries.remove(&id);
    }

    /// Removes the recorded recovery of the node `id`, because the node restarted and a restart does not
    /// count as a recovery for flap damping.
    pub(crate) fn clear_recovery(&mut self, id: NodeId) {
        self.recoveries.remove(&id);
    }

    /// Drops the recoveries that happened before `cutoff`.
    pub(crate) fn expire_recoveries(&mut self, cutoff: Moment) {
        if !self.recoveries.is_empty() {
            self.recoveries.retain(|_, (recovered_at, _)| *recovered_at >= cutoff);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_micros(micros: i64) -> Moment {
        Moment::from_micros(micros)
    }

    #[test]
    fn counts_each_witness_once_and_excludes_the_suspect() {
        let mut contacts = RecentContacts::new(at_micros(0));
        assert_eq!(contacts.witness_count_since(at_micros(0), NodeId(1)), 0);
        for (id, micros) in [(1, 5), (2, 6), (2, 7), (3, 4)] {
            contacts.record_contact(NodeId(id), at_micros(micros));
        }
        assert_eq!(contacts.witness_count_since(at_micros(5), NodeId(1)), 1);
        assert_eq!(contacts.witness_count_since(at_micros(4), NodeId(9)), 3);
        // The newest contacts are kept, even if older ones are recorded later.
        for id in 10..90 {
            contacts.record_contact(NodeId(id), at_micros(1));
        }
        assert_eq!(contacts.witness_count_since(at_micros(4), NodeId(9)), 3);
        for id in 10..90 {
            contacts.record_contact(NodeId(id), at_micros(8));
        }
        assert_eq!(contacts.witness_count_since(at_micros(8), NodeId(9)), 3);
    }
}
