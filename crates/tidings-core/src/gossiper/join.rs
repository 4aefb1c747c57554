//! Decides when this node has joined its cluster (docs/protocol/incomplete-state.md, "Joining").
//!
//! A node has joined once it holds the state of a peer that had already joined, or once it starts a new
//! cluster as the first node. Until then the node may lack part of the cluster's state, and its ACKs say so.
//! `protocol::lifecycle` has the rules.

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::protocol::failure::detection_rules::ISOLATION_TIMEOUT_INTERVALS;
use crate::protocol::lifecycle::join_progress::{JoinStage, seeds_per_round};
use crate::protocol::lifecycle::join_tracker::JoinTracker;
use crate::protocol::lifecycle::name_checker::NameChecker;
use crate::types::contact::ContactState;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::wire::message::JoinStatus;

impl Gossiper {
    pub(crate) fn contact(&self) -> ContactState {
        self.lifecycle.contact
    }

    pub(crate) fn join_stage(&self) -> JoinStage {
        self.lifecycle.join_stage(&self.cluster, &self.paths.address_book)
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

    /// Returns the handler that tracks this node's progress in joining.
    pub(super) fn join_tracker(&mut self) -> JoinTracker<'_> {
        JoinTracker {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            needs: &mut self.transfers.needs,
            scheduler: &self.transfers.scheduler,
            needs_deep_digest: self.exchanges.needs_deep_digest,
            join_progress: &mut self.lifecycle.join_progress,
        }
    }

    /// Ends a founder's wait to catch up with a peer, once it would have forgotten the one that contacted it.
    pub(super) fn forget_first_contact(&mut self, now: Time) {
        let contacted_at = self.lifecycle.join_progress.first_contacted_at;
        if self.lifecycle.join_progress.is_unsynced_founder
            && contacted_at.is_some_and(|at| now.moment.since(at) >= self.config.forget_after)
            && self.node_ids().len() == 1
        {
            self.lifecycle.join_progress.is_unsynced_founder = false;
        }
    }

    /// Contacts several seeds per round until a node that has already joined responds. Regular rounds would
    /// take too long to find the few joined nodes among many that are new or down. Skips the addresses that the
    /// round has already `contacted`.
    pub(super) fn search_for_joined_node(&mut self, now: Time, contacted: &[Option<SocketAddr>]) {
        let Some(round) = self.lifecycle.join_progress.begin_round(now.moment, &self.config) else { return };
        let seeds =
            [self.paths.address_book.usable_seeds(), self.paths.address_book.remembered_addresses()].concat();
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

    /// Returns the handler that sends and answers the queries that detect two processes with the same node
    /// name.
    pub(super) fn name_checker(&mut self) -> NameChecker<'_> {
        NameChecker {
            config: &self.config,
            cluster: &self.cluster,
            owner: &self.local.owner,
            name_check: &mut self.lifecycle.name_check,
            name_claims: &mut self.lifecycle.name_claims,
            address_book: &mut self.paths.address_book,
            address_validator: &mut self.address_validator,
            next_round_at: &mut self.rounds.next_exchange_at,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }
}
