//! Ensures that only one process uses a node name (rule G4 of docs/protocol/membership.md).
//!
//! Before a starting node takes part in gossip, it asks its seeds who holds its name. If two running
//! processes turn out to share a name, one of them stops. [`NameConflictDetector`] makes the decisions, and
//! this module sends and receives the messages.

use std::net::SocketAddr;

use crate::protocol::lifecycle::name_claims::{NameClaim, NameClaims};
use crate::protocol::lifecycle::name_conflict::{
    LocalNameClaimant, NameConflictDetector, NameQuery, NameResponder,
};
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::state::owner::LocalOwner;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Heartbeat};
use crate::wire::message::{Body, NameHolder, ProcessId};
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

/// Sends and answers the queries that detect two processes with the same node name.
pub(crate) struct NameChecker<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub owner: &'a LocalOwner,
    pub name_check: &'a mut NameConflictDetector,
    pub name_claims: &'a mut NameClaims,
    pub address_book: &'a mut AddressBook,
    pub address_validator: &'a mut AddressValidator,
    pub next_round_at: &'a mut Moment,
    pub rng: &'a mut Rng,
    pub outbox: &'a mut Outbox,
}

impl NameChecker<'_> {
    /// Advances the startup check for another process with this node's name, and sends the queries that are
    /// due.
    pub(crate) fn advance_name_check(&mut self, now: Time) {
        let had_acquired_name = self.name_check.has_acquired_name();
        let queries = self.name_check.advance_startup_name_check(self.address_book, self.rng, now.moment);
        self.start_round_if_name_check_finished(now, had_acquired_name);
        for query in queries {
            self.send_name_query(query);
        }
    }

    /// Starts a gossip round immediately if the startup check for a duplicate node name has just finished.
    fn start_round_if_name_check_finished(&mut self, now: Time, had_acquired_name: bool) {
        if !had_acquired_name && self.name_check.has_acquired_name() {
            *self.next_round_at = now.moment;
        }
    }

    fn send_name_query(&mut self, (exchange_id, address): NameQuery) {
        let process_id = self.name_check.process_id();
        self.outbox.send_datagram(self.cluster, address, exchange_id, Body::NameQuery(process_id));
    }

    /// Asks `address` who holds this node's name, subject to a rate limit. Call it when another process has
    /// used the name from `address`, or when a peer reports that the name's holder is at `address`.
    pub(crate) fn query_name_holder(&mut self, now: Time, address: SocketAddr) {
        if address != self.cluster.own_endpoint().address()
            && let Some(query) = self.name_check.start_rate_limited_query(self.rng, address, now.moment)
        {
            self.send_name_query(query);
        }
    }

    /// Asks the peer at `address` who holds this node's name, if this node is about to refute a higher
    /// generation that peers report for the name. The query must come first: refuting starts a new
    /// incarnation, which would make this node look younger than another process with the same name.
    pub(crate) fn query_name_holder_before_refuting(&mut self, now: Time, address: SocketAddr) {
        if self
            .owner
            .should_refute_conflicting_generation(self.cluster.own_endpoint().generation(), now.moment)
        {
            self.query_name_holder(now, address);
        }
    }

    /// Handles a peer's report that a node with this node's name runs at `address`. Unless `generation` is
    /// older than this node's generation, asks `address` who holds the name.
    pub(crate) fn on_own_name_reported_at(&mut self, now: Time, generation: Generation, address: SocketAddr) {
        if generation >= self.cluster.own_endpoint().generation() {
            self.query_name_holder(now, address);
        }
    }

    pub(crate) fn receive_name_query(
        &mut self,
        received: &DatagramMetadata,
        process_id: ProcessId,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        if !self.address_validator.try_charge_rate_limit(from, 4, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        if !counter_plausibility::are_counters_plausible(now.wall, sender.heartbeat, sender.max) {
            return Err(RejectedMessageError::Unbelievable);
        }
        let name_holder = if sender.id != self.cluster.local_id() {
            self.locate_name_holder(sender.id)
        } else if process_id == self.name_check.process_id() {
            let had_acquired_name = self.name_check.has_acquired_name();
            if let Some(queried_address) = self.name_check.on_own_query_echoed(exchange_id, now.moment) {
                self.address_book.block_self_address(queried_address, now.moment + 30 * self.config.interval);
                self.start_round_if_name_check_finished(now, had_acquired_name);
            }
            return Err(RejectedMessageError::Echo);
        } else {
            // The other process may be the one that keeps the name, and may have no other way to say so. A
            // heartbeat of zero means that it has not started yet and is only checking the name.
            if sender.heartbeat.heartbeat > Heartbeat(0) {
                self.query_name_holder(now, from);
            }
            self.name_check
                .answer_query(self.cluster.own_endpoint().heartbeat_state(), (sender.heartbeat, process_id))
        };
        self.record_name_claim(received, process_id);
        if self.owner.is_generation_durable {
            self.outbox.send_datagram(self.cluster, from, exchange_id, Body::NameQueryResponse(name_holder));
        }
        Ok(())
    }

    /// Records the sender of a name query, if it is starting under the name of a node at another address.
    fn record_name_claim(&mut self, received: &DatagramMetadata, process_id: ProcessId) {
        let &DatagramMetadata { now, source_address: claimant, sender, .. } = received;
        // Diagnostic tools send name queries too, in generation 1.
        let is_starting =
            sender.heartbeat.heartbeat == Heartbeat(0) && sender.heartbeat.generation > Generation(1);
        if let Some(holder) = self.cluster.endpoint(sender.id).filter(|holder| holder.address() != claimant)
            && is_starting
        {
            let holder_generation = holder.generation();
            let claimed_at = now.moment;
            let claim = NameClaim { holder_generation, claimant, process_id, claimed_at, is_repeated: false };
            self.name_claims.record(sender.id, claim);
        }
    }

    /// Returns where this node believes node `id` to be, in reply to a process that wants to use that name.
    fn locate_name_holder(&self, id: NodeId) -> NameHolder {
        let Some(endpoint) = self.cluster.endpoint(id) else {
            let is_forgotten = self.cluster.death_certificates().get(id).is_some();
            return if is_forgotten { NameHolder::Gone(None) } else { NameHolder::Nobody };
        };
        match self.cluster.member_state(id) {
            _ if endpoint.has_departed() => NameHolder::Nobody,
            Some(MemberState::Unreachable) => NameHolder::Gone(Some(endpoint.address())),
            Some(MemberState::Live | MemberState::Departed) | None => NameHolder::At(endpoint.address()),
        }
    }

    pub(crate) fn receive_name_reply(
        &mut self,
        received: &DatagramMetadata,
        name_holder: NameHolder,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        if !counter_plausibility::are_counters_plausible(now.wall, sender.heartbeat, sender.max) {
            return Err(RejectedMessageError::Unbelievable);
        }
        let had_acquired_name = self.name_check.has_acquired_name();
        let has_same_name = sender.id == self.cluster.local_id();
        let local_claimant = LocalNameClaimant {
            heartbeat_state: self.cluster.own_endpoint().heartbeat_state(),
            address: self.cluster.own_endpoint().address(),
        };
        let responder = NameResponder { has_same_name, heartbeat_state: sender.heartbeat, address: from };
        let outcome = self.name_check.on_response(
            self.rng,
            exchange_id,
            local_claimant,
            responder,
            name_holder,
            now.moment,
        );
        let follow_up_query = outcome.ok_or(RejectedMessageError::Unsolicited)?;
        if let Some(query) = follow_up_query {
            self.send_name_query(query);
        }
        self.start_round_if_name_check_finished(now, had_acquired_name);
        Ok(())
    }
}
