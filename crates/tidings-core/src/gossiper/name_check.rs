//! One name, one process. A newcomer asks before it takes part. If two processes with one name run, one of them stops.

use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::name_check::{NameCheck, NameConflict, NameQuery, NameResponder, OwnProcess};
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::state::owner::Owner;
use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Heartbeat};
use crate::wire::message::{Body, NameHolder, ProcessId};
use crate::wire::transport::{Envelope, RejectedMessageError};

impl Gossiper {
    /// Borrows what the name check may change.
    pub(super) fn name_checker(&mut self) -> NameChecker<'_> {
        NameChecker {
            config: &self.config,
            cluster: &self.cluster,
            owner: &self.owner,
            name_check: &mut self.name_check,
            contacts: &mut self.contacts,
            address_validator: &mut self.address_validator,
            next_round_at: &mut self.schedule.next_exchange_at,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// The other process that has this node's name, if this node gave way to it. It then takes no part any more.
    #[must_use]
    pub fn name_conflict(&self) -> Option<NameConflict> {
        self.name_check.conflict()
    }

    /// Whether another process ever sent a message in this node's name.
    #[must_use]
    pub fn has_seen_duplicate_name(&self) -> bool {
        self.name_check.has_seen_duplicate()
    }

    /// Whether this node has begun to take part. Before that, its generation has to be safe, and the search for another
    /// process of its name has to be over.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.owner.is_generation_durable && self.name_check.has_acquired_name()
    }
}

/// Asks and answers whether another process uses a name.
pub(super) struct NameChecker<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    owner: &'a Owner,
    name_check: &'a mut NameCheck,
    contacts: &'a mut AddressBook,
    address_validator: &'a mut AddressValidator,
    next_round_at: &'a mut Moment,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl NameChecker<'_> {
    /// Looks for another process of this name before this one takes part.
    pub(super) fn check_name(&mut self, now: Time) {
        let was_settled = self.name_check.has_acquired_name();
        let questions = self.name_check.advance_search(self.contacts, self.rng, now.moment);
        self.start_round_if_check_finished(now, was_settled);
        questions.into_iter().for_each(|question| self.send_name_query(question));
    }

    /// Begins a round at once, if the search is over that was not before.
    fn start_round_if_check_finished(&mut self, now: Time, was_settled: bool) {
        if !was_settled && self.name_check.has_acquired_name() {
            *self.next_round_at = now.moment;
        }
    }

    fn send_name_query(&mut self, (number, address): NameQuery) {
        let process = self.name_check.process_id();
        self.outbox.send_datagram(self.cluster, address, number, Body::Who(process));
    }

    /// Asks `address` who uses this node's name. Another process used the name from there, or a node said that one is
    /// there.
    pub(super) fn query_name_at(&mut self, now: Time, address: SocketAddr) {
        if address != self.cluster.own_endpoint().address() {
            let question = self.name_check.query_rate_limited(self.rng, address, now.moment);
            question.into_iter().for_each(|question| self.send_name_query(question));
        }
    }

    /// The node at `address` may have claimed another life of this node. This node would answer that with a new life, and
    /// then look younger than another process that has its name. So it first asks where that node knows the name.
    pub(super) fn query_name_before_refuting(&mut self, now: Time, address: SocketAddr) {
        if self.owner.should_refute_claim(self.cluster.own_endpoint().generation(), now.moment) {
            self.query_name_at(now, address);
        }
    }

    /// Another node introduces this node's name at `address`, in a life that began at `generation`.
    pub(super) fn on_own_name_introduced(&mut self, now: Time, generation: Generation, address: SocketAddr) {
        if generation >= self.cluster.own_endpoint().generation() {
            self.query_name_at(now, address);
        }
    }

    pub(super) fn receive_name_query(
        &mut self,
        received: &Envelope,
        process: ProcessId,
    ) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        if !self.address_validator.try_spend_budget(from, 4, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        if !plausibility::is_plausible(now.wall, sender.head, sender.max) {
            return Err(RejectedMessageError::Unbelievable);
        }
        let answer = if sender.id != self.cluster.local_id() {
            self.locate_name_holder(sender.id)
        } else if process == self.name_check.process_id() {
            let was_settled = self.name_check.has_acquired_name();
            if let Some(asked) = self.name_check.on_own_query_echoed(exchange, now.moment) {
                self.contacts.block_address(asked, now.moment + 30 * self.config.interval);
                self.start_round_if_check_finished(now, was_settled);
            }
            return Err(RejectedMessageError::Echo);
        } else {
            // The other process may be the one that stays, and may have no other way to say so. A heartbeat of zero
            // means that it only asks whether it may begin.
            if sender.head.heartbeat > Heartbeat(0) {
                self.query_name_at(now, from);
            }
            self.name_check
                .answer_query(self.cluster.own_endpoint().heartbeat_state(), (sender.head, process))
        };
        if self.owner.is_generation_durable {
            self.outbox.send_datagram(self.cluster, from, exchange, Body::Namesake(answer));
        }
        Ok(())
    }

    /// Where the node `id` is, for another process that has its name.
    fn locate_name_holder(&self, id: NodeId) -> NameHolder {
        let Some(known) = self.cluster.endpoint(id) else {
            let is_forgotten = self.cluster.certificates().get(id).is_some();
            return if is_forgotten { NameHolder::Gone(None) } else { NameHolder::Nobody };
        };
        match self.cluster.member_state(id) {
            _ if known.has_departed() => NameHolder::Nobody,
            Some(MemberState::Unreachable) => NameHolder::Gone(Some(known.address())),
            Some(MemberState::Live | MemberState::Departed) | None => NameHolder::At(known.address()),
        }
    }

    pub(super) fn receive_name_reply(
        &mut self,
        received: &Envelope,
        namesake: NameHolder,
    ) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        if !plausibility::is_plausible(now.wall, sender.head, sender.max) {
            return Err(RejectedMessageError::Unbelievable);
        }
        let was_settled = self.name_check.has_acquired_name();
        let is_namesake = sender.id == self.cluster.local_id();
        let own = OwnProcess {
            heartbeat_state: self.cluster.own_endpoint().heartbeat_state(),
            address: self.cluster.own_endpoint().address(),
        };
        let answerer =
            NameResponder { has_same_name: is_namesake, heartbeat_state: sender.head, address: from };
        let heard = self.name_check.on_response(self.rng, exchange, own, answerer, namesake, now.moment);
        let question = heard.ok_or(RejectedMessageError::Unsolicited)?;
        question.into_iter().for_each(|question| self.send_name_query(question));
        self.start_round_if_check_finished(now, was_settled);
        Ok(())
    }
}
