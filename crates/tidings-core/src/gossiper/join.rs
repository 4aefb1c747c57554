//! Decides when this node has joined its cluster (PROTOCOL.md, "Joining").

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
    /// Borrows what joining may change.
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

    /// Sets whether this node founds a cluster by itself, so that newcomers may take its state for complete. By default
    /// it does if it has no seeds, neighbours or remembered addresses. A driver may know better, for example while the
    /// names of the seeds are not resolved. This has no effect once the node has joined.
    pub fn set_founder(&mut self, is_founder: bool) {
        self.joining.is_founder = Some(is_founder);
    }

    /// Whether an informed node has answered, and this node has not [joined](Self::has_joined) only because it still
    /// has to fetch that node's state.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.joining.is_fetching()
    }

    /// Asks some seeds in turn, while only newcomers answer. A round's own partners would find the few informed nodes
    /// among many newcomers too late.
    pub(super) fn search_for_joined_node(&mut self, now: Time) {
        let Some(round) = self.joining.begin_round(now.moment, &self.config) else { return };
        let seeds = [self.contacts.usable_seeds(), self.contacts.remembered_addresses()].concat();
        // Each newcomer starts at another seed, so that together they cover a long list soon.
        let offset =
            usize::try_from(self.cluster.local_id().0 >> 48).unwrap_or_default() + round * SEEDS_PER_ROUND;
        for turn in 0..seeds.len().min(SEEDS_PER_ROUND) {
            let seed = seeds[(offset + turn) % seeds.len()];
            // A SYN to a known live node is much shorter than one to a bare address.
            let is_there = |id: &NodeId| self.routes().sendable_address(*id) == Some(seed);
            let node = self.cluster.live_members().iter().copied().find(is_there);
            self.begin_exchange(now, seed, node);
        }
    }
}

/// Tracks a newcomer's progress towards an informed node's state.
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
    /// What this node's ACKs say while it has not joined. A founder joins with its first ACK.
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

    /// Takes an ACK whose deltas are not applied yet, after `explain` has looked at it. Returns whether to fetch
    /// everything from its sender by stream.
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
        if let Some(newcomer) = ack.newcomer {
            let seeds = self.contacts.usable_seeds().len() + self.contacts.remembered_addresses().len();
            if !self.joining.on_unjoined_peer_answer(
                source,
                newcomer,
                exchange.sent_at,
                now.moment,
                seeds,
                self.config,
            ) {
                return false;
            }
        } else {
            self.joining.on_joined_peer_answer(source, now.moment);
        }
        // If the ACK explains the difference of the summaries, it names every owner in which the sender is ahead.
        if !self.needs_deep_digest {
            let of_deltas =
                ack.deltas.iter().map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() });
            let named = ack
                .lines
                .iter()
                .chain(&ack.large)
                .copied()
                .chain(of_deltas)
                .chain([sender_digest_entry(sender)]);
            let is_needed = |entry: &DigestEntry| {
                entry.id != self.cluster.local_id()
                    && entry.certificate_heartbeat().is_none()
                    && plausibility::is_plausible_digest_entry(now.wall, entry)
            };
            self.joining.add_sync_target(named.filter(is_needed).collect());
        }
        self.joining.is_sync_overdue(now.moment, self.config) && self.streams.is_idle()
    }

    /// Joins if this node holds all that a source held. Owners that it rejects do not keep it from that.
    pub(super) fn join_if_caught_up(&mut self) {
        self.joining.prune_reached_targets(|entry| {
            self.cluster.compare_digest_entry(entry).is_ge() || self.rejections.is_rejected_locally(entry.id)
        });
    }
}
