//! Applies the rules of [`JoinProgress`] to the ACKs and streams that a new node receives.

use crate::protocol::digest::{is_replica_behind, sender_digest_entry};
use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::lifecycle::join_progress::JoinProgress;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::scheduler::{Scheduler, Subject};
use crate::protocol::transfer::tcp_streams::OutboundStream;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::Time;
use crate::wire::message::{Ack, JoinStatus, Sender};

pub(crate) fn is_lone_founder(progress: &JoinProgress, address_book: &AddressBook) -> bool {
    let has_no_contacts =
        || address_book.usable_seeds().is_empty() && address_book.remembered_addresses().is_empty();
    !progress.has_joined()
        && !progress.is_fetching_initial_state()
        && progress.starts_new_cluster.unwrap_or_else(has_no_contacts)
}

/// Tracks a new node's progress in fetching the state of a node that has joined.
pub(crate) struct JoinTracker<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub needs: &'a mut Needs,
    pub scheduler: &'a Scheduler,
    pub needs_deep_digest: bool,
    pub join_progress: &'a mut JoinProgress,
}

impl JoinTracker<'_> {
    /// Returns the join status to put in an ACK, or `None` once this node has joined. A node that starts a
    /// new cluster (a founder) counts as joined from its first ACK.
    pub(crate) fn join_status_for_ack(&mut self, now: Time) -> Option<JoinStatus> {
        if is_lone_founder(self.join_progress, self.address_book) {
            self.mark_joined();
            self.join_progress.is_unsynced_founder = true;
            self.join_progress.first_contacted_at = Some(now.moment);
        }
        self.join_progress.join_status(now.moment, self.config)
    }

    /// Updates the join progress from an ACK. Call it after `reconcile_summaries` and before the ACK's deltas
    /// are applied. Returns whether the sender should be a source of the whole state.
    pub(crate) fn on_ack(
        &mut self,
        now: Time,
        sender: Sender,
        exchange: &PendingExchange,
        ack: &Ack,
    ) -> bool {
        if self.join_progress.has_joined() {
            return false;
        }
        let source = (sender.id, sender.heartbeat.generation);
        let was_founding = self.join_progress.is_founding();
        let is_enough_to_join = if let Some(join_status) = ack.newcomer {
            self.join_progress.on_unjoined_peer_answer(
                source,
                join_status,
                exchange.sent_at,
                now.moment,
                self.config,
            )
        } else if self.lacks_acceptable_owner(ack) && self.may_find_complete_source(now) {
            self.join_progress.on_incomplete_peer_answer(source, now.moment);
            false
        } else {
            self.join_progress.on_joined_peer_answer(source, now.moment);
            true
        };
        if was_founding && !self.join_progress.is_founding() {
            self.needs.clear_join_targets();
        }
        if !is_enough_to_join {
            return false;
        }
        // An ACK that accounts for the difference between the summaries lists every owner for which the
        // sender is ahead.
        if !self.needs_deep_digest {
            let delta_entries =
                ack.deltas.iter().map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() });
            let listed_entries = ack
                .digest_entries
                .iter()
                .chain(&ack.oversized)
                .copied()
                .chain(delta_entries)
                .chain([sender_digest_entry(sender)]);
            self.needs
                .set_join_targets(listed_entries.filter(|entry| is_replica_behind(self.cluster, now, entry)));
        }
        self.scheduler.is_fetching(Subject::Everything)
            || self.scheduler.is_idle() && self.join_progress.is_sync_overdue(now.moment, self.config)
    }

    /// Returns whether the sender of `ack` rejects an owner whose state this node could hold (rule R3).
    fn lacks_acceptable_owner(&self, ack: &Ack) -> bool {
        ack.outdated.iter().any(|entry| {
            entry.known_revision().is_none()
                && entry.id != self.cluster.local_id()
                && !self.needs.is_rejected_locally(entry.id)
        })
    }

    fn may_find_complete_source(&mut self, now: Time) -> bool {
        let is_fetching_from = |peer| self.scheduler.is_fetching_from(peer);
        self.join_progress.keep_waiting_for_complete_peer(now.moment, self.config, is_fetching_from)
    }

    /// Marks this node as joined once it has caught up with one of the peers that it is syncing from. Owners
    /// whose state exceeds this node's limits do not block the join.
    pub(crate) fn join_if_caught_up(&mut self) {
        if self.needs.has_reached_join_targets() && !self.needs.is_polling_doubted_owner(self.cluster) {
            self.mark_joined();
        }
    }

    /// Records that `sender` has finished its response on `stream`. If that was the whole state of a
    /// suitable peer, no join target remains.
    pub(crate) fn on_stream_complete(&mut self, stream: &OutboundStream, sender: Sender) {
        if stream.sync_peer == Some((sender.id, sender.heartbeat.generation))
            && self.join_progress.sync_started_at().is_some_and(|started_at| started_at <= stream.opened_at)
        {
            self.needs.clear_join_targets();
            self.needs.set_join_targets([]);
        }
    }

    pub(crate) fn mark_joined(&mut self) {
        self.join_progress.mark_joined();
        self.needs.clear_join_targets();
        self.needs.clear_partial_states();
        self.needs.cancel_fetch(Subject::Everything);
    }
}
