//! Tracks which nodes this node has had contact with most recently.
//!
//! The failure detector uses the contacts to distinguish a failure of the local network from the failure of a
//! peer.

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of witnesses that are counted, since more would not affect failure detection. A witness
/// is a third node that is known to be running while another node is suspected. See
/// [`RecentContacts::witness_count_since`].
const MAX_WITNESSES: usize = 3;

/// The recent history of contacts, which distinguishes a failure of this node's own network
/// from a failure of its peers.
#[derive(Debug)]
pub(crate) struct RecentContacts {
    /// The possible witnesses with the most recent contacts, each with the time at which it was last known to be running.
    latest_contacts: [(NodeId, Moment); MAX_WITNESSES + 1],
    /// The time at which this node last received any message.
    last_message_at: Moment,
    /// The time at which the operating system last refused to send a datagram. `None` if it never has.
    last_send_failure_at: Option<Moment>,
    /// The sender of the message that is being handled, or was handled last.
    current_sender: NodeId,
}

impl RecentContacts {
    /// Creates an empty history for a node that starts at `now`.
    pub(crate) fn new(now: Moment) -> Self {
        let empty_slot = (NodeId(0), Moment::from_micros(i64::MIN));
        Self {
            latest_contacts: [empty_slot; MAX_WITNESSES + 1],
            last_message_at: now,
            last_send_failure_at: None,
            current_sender: NodeId(0),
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

    /// Returns the sender of the message being handled.
    pub(crate) fn current_sender(&self) -> NodeId {
        self.current_sender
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

    /// Records that the operating system refused to send a datagram at `now`.
    pub(crate) fn record_send_failure(&mut self, now: Moment) {
        self.last_send_failure_at = Some(now);
    }

    /// Returns the time at which the operating system last refused to send a datagram, if it ever has.
    pub(crate) fn last_send_failure_at(&self) -> Option<Moment> {
        self.last_send_failure_at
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
