//! Decides when this node has joined its cluster (docs/protocol/incomplete-state.md, "Joining").
//!
//! A node has joined once it holds the state of a peer that had already joined, or once it starts a new
//! cluster as the first node. Until then the node may lack part of the cluster's state, and its ACKs say so.
//! This module applies the rules of [`JoinProgress`] to rounds and ACKs.

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::protocol::digest::{is_replica_behind, sender_digest_entry};
use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::failure::detection_rules::ISOLATION_TIMEOUT_INTERVALS;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::join_progress::{JoinProgress, JoinStage, seeds_per_round};
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::needs::fetches::Bulk;
use crate::protocol::transfer::scheduler::{Scheduler, Subject};
use crate::protocol::transfer::tcp_streams::OutboundStream;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::{Ack, JoinStatus, Sender};

fn is_lone_founder(progress: &JoinProgress, address_book: &AddressBook) -> bool {
    let has_no_contacts =
        || address_book.usable_seeds().is_empty() && address_book.remembered_addresses().is_empty();
    !progress.has_joined()
        && !progress.is_fetching_initial_state()
        && progress.starts_new_cluster.unwrap_or_else(has_no_contacts)
}

impl Gossiper {
    /// Declares this node the first of its cluster. Unlike [`set_founder`](Self::set_founder), this is final: the
    /// node [has joined](Self::has_joined), and its shared keys no longer wait for a cluster to contact it.
    pub fn found(&mut self, now: Time) {
        self.begin_call(now);
        if !self.has_joined() {
            self.join_tracker().mark_joined();
            self.join_progress.is_unsynced_founder = !self.cluster.live_members().is_empty();
        }
        self.join_progress.is_declared_founder = true;
        self.end_call(now);
    }

    pub(crate) fn join_stage(&self) -> JoinStage {
        // A declared founder waits to catch up only while there is a peer to catch up with.
        let is_declared_and_alone =
            self.join_progress.is_declared_founder && self.cluster.live_members().is_empty();
        if self.join_progress.is_unsynced_founder && !is_declared_and_alone {
            JoinStage::Contacted
        } else if self.has_joined() {
            JoinStage::Synced
        } else if is_lone_founder(&self.join_progress, &self.address_book) {
            JoinStage::Alone
        } else {
            JoinStage::Joining
        }
    }

    /// Returns the section of an ACK that keeps a new node from taking this node's state for current. That is needed
    /// until this node has joined, and while it doubts a peer after waking.
    pub(super) fn newcomer_section(&mut self, now: Time) -> Option<JoinStatus> {
        if let Some(status) = self.join_tracker().join_status_for_ack(now) {
            return Some(status);
        }
        self.doubts_peer_after_waking(ISOLATION_TIMEOUT_INTERVALS * self.config.interval, now.moment)
            .then_some(JoinStatus { informed_ago: Some(Duration::ZERO) })
    }

    /// Returns whether this node woke from sleep less than `within` ago, and still doubts a peer that counts as live.
    #[must_use]
    pub fn doubts_peer_after_waking(&self, within: Duration, now: Moment) -> bool {
        let rules = self.detection_rules(now);
        let is_doubted = |id: &NodeId| {
            self.cluster.member_state(*id) == Some(MemberState::Live)
                && (rules.outage(*id).is_some() || self.needs.is_doubted(*id))
        };
        now.since(self.detector.woke_at) < within && self.detector.may_have_run_until.keys().any(is_doubted)
    }

    /// Returns the handler that tracks this node's progress in joining.
    pub(super) fn join_tracker(&mut self) -> JoinTracker<'_> {
        JoinTracker {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.address_book,
            needs: &mut self.needs,
            scheduler: &self.scheduler,
            needs_deep_digest: self.needs_deep_digest,
            join_progress: &mut self.join_progress,
        }
    }

    /// Returns whether this joining node has to fetch the whole of a `delta` that a datagram has brought in part.
    /// Applying the part would make the join depend on a sender that may be slow (rule J1).
    pub(super) fn declines_truncated_delta(&self, delta: &Delta) -> bool {
        delta.through < delta.max
            && !self.has_joined()
            && !self.driver_drops_sections
            && !self.needs.has_partial_state(delta.owner)
    }

    /// Requests the [declined](Self::declines_truncated_delta) `deltas` from the peer at the validated `address`.
    pub(super) fn fetch_declined_deltas(
        &mut self,
        now: Time,
        address: SocketAddr,
        peer: NodeId,
        deltas: &[Delta],
    ) {
        let declined = deltas.iter().filter(|delta| self.declines_truncated_delta(delta));
        let offered: Vec<_> =
            declined.map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() }).collect();
        self.fetch_planner().request_fetches(now, address, peer, &offered, Bulk::Oversized);
    }

    /// Contacts several seeds per round until a node that has already joined responds. Regular rounds would
    /// take too long to find the few joined nodes among many that are new or down. Skips the addresses that the
    /// round has already `contacted`.
    pub(super) fn search_for_joined_node(&mut self, now: Time, contacted: &[Option<SocketAddr>]) {
        let Some(round) = self.join_progress.begin_round(now.moment, &self.config) else { return };
        let seeds = [self.address_book.usable_seeds(), self.address_book.remembered_addresses()].concat();
        let count = seeds_per_round(seeds.len());
        // Each new node starts at a different seed, so that together they cover a long list quickly.
        let offset = usize::try_from(self.cluster.local_id().0 >> 48).unwrap_or_default() + round * count;
        for index in 0..count {
            let seed = seeds[(offset + index) % seeds.len()];
            if contacted.contains(&Some(seed)) {
                continue;
            }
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
    address_book: &'a AddressBook,
    needs: &'a mut Needs,
    scheduler: &'a Scheduler,
    needs_deep_digest: bool,
    join_progress: &'a mut JoinProgress,
}

impl JoinTracker<'_> {
    /// Returns the join status to put in an ACK, or `None` once this node has joined. A node that starts a
    /// new cluster (a founder) counts as joined from its first ACK.
    pub(super) fn join_status_for_ack(&mut self, now: Time) -> Option<JoinStatus> {
        if is_lone_founder(self.join_progress, self.address_book) {
            self.mark_joined();
            self.join_progress.is_unsynced_founder = true;
        }
        self.join_progress.join_status(now.moment, self.config)
    }

    /// Updates the join progress from an ACK. Call it after `reconcile_summaries` and before the ACK's deltas
    /// are applied. Returns whether the sender should be a source of the whole state.
    pub(super) fn on_ack(
        &mut self,
        now: Time,
        sender: Sender,
        exchange: &PendingExchange,
        ack: &Ack,
    ) -> bool {
        if self.join_progress.has_joined() {
            return false;
        }
        let source = (sender.id, sender.head.generation);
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
                .lines
                .iter()
                .chain(&ack.large)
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
    pub(super) fn join_if_caught_up(&mut self) {
        if self.needs.has_reached_join_targets() && !self.needs.is_polling_doubted_owner(self.cluster) {
            self.mark_joined();
        }
    }

    /// Records that `sender` has finished its response on `stream`. If that was the whole state of a
    /// suitable peer, no join target remains.
    pub(super) fn on_stream_complete(&mut self, stream: &OutboundStream, sender: Sender) {
        if stream.sync_peer == Some((sender.id, sender.head.generation))
            && self.join_progress.sync_started_at().is_some_and(|started_at| started_at <= stream.opened_at)
        {
            self.needs.clear_join_targets();
            self.needs.set_join_targets([]);
        }
    }

    fn mark_joined(&mut self) {
        self.join_progress.mark_joined();
        self.needs.clear_join_targets();
        self.needs.clear_partial_states();
        self.needs.cancel_fetch(Subject::Everything);
    }
}
