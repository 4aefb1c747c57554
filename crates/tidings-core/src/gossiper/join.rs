//! Decides when this node has joined its cluster (PROTOCOL.md, "Joining").
//!
//! A node has joined once it holds the state of a peer that had already joined, or once it founds the
//! cluster. Until then its view may be incomplete, and its ACKs say so. This module applies the rules of
//! [`JoinProgress`] to rounds and ACKs.

use super::Gossiper;
use super::exchange::sender_digest_entry;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::joining::{JoinProgress, SEEDS_PER_ROUND};
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::protocol::transfer::rejections::RejectedOwners;
use crate::protocol::transfer::streams::Streams;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::time::Time;
use crate::wire::message::{Ack, JoinStatus, Sender};

impl Gossiper {
    /// Returns the handler that tracks this node's progress in joining.
    pub(super) fn join_tracker(&mut self) -> JoinTracker<'_> {
        JoinTracker {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            rejections: &self.rejections,
            streams: &self.streams,
            needs_deep_digest: self.needs_deep_digest,
            joining: &mut self.joining,
        }
    }

    /// Contacts several seeds per round for as long as only nodes that have not joined respond. Regular
    /// rounds would take too long to find the few joined nodes among many new ones.
    pub(super) fn search_for_joined_node(&mut self, now: Time) {
        let Some(round) = self.joining.begin_round(now.moment, &self.config) else { return };
        let seeds = [self.contacts.usable_seeds(), self.contacts.remembered_addresses()].concat();
        // Each new node starts at a different seed, so that together they cover a long list quickly.
        let offset =
            usize::try_from(self.cluster.local_id().0 >> 48).unwrap_or_default() + round * SEEDS_PER_ROUND;
        for index in 0..seeds.len().min(SEEDS_PER_ROUND) {
            let seed = seeds[(offset + index) % seeds.len()];
            // A SYN to a known live node is much shorter than one to a bare address.
            let is_at_seed = |id: &NodeId| self.routes().sendable_address(*id) == Some(seed);
            let expected_peer = self.cluster.live_members().iter().copied().find(is_at_seed);
            self.begin_exchange(now, seed, expected_peer);
        }
    }
}

/// Tracks a new node's progress in fetching the state of a node that has joined.
pub(super) struct JoinTracker<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    rejections: &'a RejectedOwners,
    streams: &'a Streams,
    needs_deep_digest: bool,
    joining: &'a mut JoinProgress,
}

impl JoinTracker<'_> {
    /// Returns the join status to put in an ACK, or `None` once this node has joined. A founder joins when it
    /// sends its first ACK.
    pub(super) fn join_status_for_ack(&mut self, now: Time) -> Option<JoinStatus> {
        let has_no_contacts =
            || self.contacts.usable_seeds().is_empty() && self.contacts.remembered_addresses().is_empty();
        if !self.joining.has_joined()
            && !self.joining.is_fetching()
            && self.joining.is_founder.unwrap_or_else(has_no_contacts)
        {
            self.joining.mark_joined();
        }
        self.joining.join_status(now.moment, self.config)
    }

    /// Updates the join progress from an ACK. Call it after `reconcile_summaries` and before the ACK's deltas
    /// are applied. Returns whether to fetch the sender's whole state over a stream.
    pub(super) fn on_ack(
        &mut self,
        now: Time,
        sender: Sender,
        exchange: &PendingExchange,
        ack: &Ack,
    ) -> bool {
        if self.joining.has_joined() {
            return false;
        }
        let source = (sender.id, sender.head.generation);
        if let Some(join_status) = ack.newcomer {
            let seed_count = self.contacts.usable_seeds().len() + self.contacts.remembered_addresses().len();
            if !self.joining.on_unjoined_peer_answer(
                source,
                join_status,
                exchange.sent_at,
                now.moment,
                seed_count,
                self.config,
            ) {
                return false;
            }
        } else {
            self.joining.on_joined_peer_answer(source, now.moment);
        }
        // An ACK that accounts for the difference between the summaries lists every owner for which the
        // sender is ahead.
        if !self.needs_deep_digest {
            let delta_entries =
                ack.deltas.iter().map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() });
            let listed_entries = ack
                .lines
                .iter()
                .chain(&ack.large)
                .copied()
                .chain(delta_entries)
                .chain([sender_digest_entry(sender)]);
            let is_needed = |digest_entry: &DigestEntry| {
                digest_entry.id != self.cluster.local_id()
                    && digest_entry.certificate_heartbeat().is_none()
                    && plausibility::is_plausible_digest_entry(now.wall, digest_entry)
            };
            self.joining.add_sync_target(listed_entries.filter(is_needed).collect());
        }
        self.joining.is_sync_overdue(now.moment, self.config) && self.streams.is_idle()
    }

    /// Marks this node as joined once it holds everything that one of its sources held. Owners that this node
    /// rejects do not block the join.
    pub(super) fn join_if_caught_up(&mut self) {
        self.joining.prune_reached_targets(|digest_entry| {
            self.cluster.compare_digest_entry(digest_entry).is_ge()
                || self.rejections.is_rejected_locally(digest_entry.id)
        });
    }
}
