//! One name, one process. A newcomer asks before it takes part. If two processes with one name run, one of them stops.

use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::peers::contacts::Contacts;
use crate::protocol::peers::name_check::{Answerer, Conflict, NameCheck, OwnProcess, Question};
use crate::protocol::peers::proof::Proofs;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::state::owner::Owner;
use crate::types::bounds;
use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Heartbeat};
use crate::wire::message::{Body, Namesake, ProcessId};
use crate::wire::transport::{Received, Rejected};

impl Gossiper {
    /// Borrows what the name check may change.
    pub(super) fn name_checker(&mut self) -> NameChecker<'_> {
        NameChecker {
            config: &self.config,
            cluster: &self.cluster,
            owner: &self.owner,
            name_check: &mut self.name_check,
            contacts: &mut self.contacts,
            proofs: &mut self.proofs,
            next_round: &mut self.clock.next,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// The other process that has this node's name, if this node gave way to it. It then takes no part any more.
    #[must_use]
    pub fn conflict(&self) -> Option<Conflict> {
        self.name_check.conflict()
    }

    /// Whether another process ever sent a message in this node's name.
    #[must_use]
    pub fn has_namesake(&self) -> bool {
        self.name_check.is_met()
    }

    /// Whether this node has begun to take part. Before that, its generation has to be safe, and the search for another
    /// process of its name has to be over.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.owner.is_announced && self.name_check.is_settled()
    }
}

/// Asks and answers whether another process uses a name.
pub(super) struct NameChecker<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    owner: &'a Owner,
    name_check: &'a mut NameCheck,
    contacts: &'a mut Contacts,
    proofs: &'a mut Proofs,
    next_round: &'a mut Moment,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl NameChecker<'_> {
    /// Looks for another process of this name before this one takes part.
    pub(super) fn search(&mut self, now: Time) {
        let was_settled = self.name_check.is_settled();
        let questions = self.name_check.search(self.contacts, self.rng, now.moment);
        self.begin_if_settled(now, was_settled);
        questions.into_iter().for_each(|question| self.ask_who(question));
    }

    /// Begins a round at once, if the search is over that was not before.
    fn begin_if_settled(&mut self, now: Time, was_settled: bool) {
        if !was_settled && self.name_check.is_settled() {
            *self.next_round = now.moment;
        }
    }

    fn ask_who(&mut self, (number, address): Question) {
        let process = self.name_check.process();
        self.outbox.send(self.cluster, address, number, Body::Who(process));
    }

    /// Asks `address` who uses this node's name. Another process used the name from there, or a node said that one is
    /// there.
    pub(super) fn look_for_namesake(&mut self, now: Time, address: SocketAddr) {
        if address != self.cluster.own().address() {
            let question = self.name_check.look_into(self.rng, address, now.moment);
            question.into_iter().for_each(|question| self.ask_who(question));
        }
    }

    /// The node at `address` may have claimed another life of this node. This node would answer that with a new life, and
    /// then look younger than another process that has its name. So it first asks where that node knows the name.
    pub(super) fn look_into_claims(&mut self, now: Time, address: SocketAddr) {
        if self.owner.may_refute(self.cluster.own().generation(), now.moment) {
            self.look_for_namesake(now, address);
        }
    }

    /// Another node introduces this node's name at `address`, in a life that began at `generation`.
    pub(super) fn hear_of_namesake(&mut self, now: Time, generation: Generation, address: SocketAddr) {
        if generation >= self.cluster.own().generation() {
            self.look_for_namesake(now, address);
        }
    }

    pub(super) fn receive_who(&mut self, received: &Received, process: ProcessId) -> Result<(), Rejected> {
        let &Received { now, from, sender, exchange, .. } = received;
        if !self.proofs.spend(from, 4, now.moment) {
            return Err(Rejected::Flood);
        }
        if !bounds::is_believable(now.wall, sender.head, sender.max) {
            return Err(Rejected::Unbelievable);
        }
        let answer = if sender.id != self.cluster.me() {
            self.who_has(sender.id)
        } else if process == self.name_check.process() {
            let was_settled = self.name_check.is_settled();
            if let Some(asked) = self.name_check.hear_echo(exchange, now.moment) {
                self.contacts.shun(asked, now.moment + 30 * self.config.interval);
                self.begin_if_settled(now, was_settled);
            }
            return Err(Rejected::Echo);
        } else {
            // The other process may be the one that stays, and may have no other way to say so. A heartbeat of zero
            // means that it only asks whether it may begin.
            if sender.head.heartbeat > Heartbeat(0) {
                self.look_for_namesake(now, from);
            }
            self.name_check.answer(self.cluster.own().head(), (sender.head, process))
        };
        if self.owner.is_announced {
            self.outbox.send(self.cluster, from, exchange, Body::Namesake(answer));
        }
        Ok(())
    }

    /// Where the node `id` is, for another process that has its name.
    fn who_has(&self, id: NodeId) -> Namesake {
        let Some(known) = self.cluster.endpoint(id) else {
            let is_forgotten = self.cluster.certificates().get(id).is_some();
            return if is_forgotten { Namesake::Gone(None) } else { Namesake::Nobody };
        };
        match self.cluster.standing(id) {
            _ if known.has_departed() => Namesake::Nobody,
            Some(MemberState::Unreachable) => Namesake::Gone(Some(known.address())),
            Some(MemberState::Live | MemberState::Departed) | None => Namesake::At(known.address()),
        }
    }

    pub(super) fn receive_namesake(
        &mut self,
        received: &Received,
        namesake: Namesake,
    ) -> Result<(), Rejected> {
        let &Received { now, from, sender, exchange, .. } = received;
        if !bounds::is_believable(now.wall, sender.head, sender.max) {
            return Err(Rejected::Unbelievable);
        }
        let was_settled = self.name_check.is_settled();
        let is_namesake = sender.id == self.cluster.me();
        let own = OwnProcess { head: self.cluster.own().head(), address: self.cluster.own().address() };
        let answerer = Answerer { is_namesake, head: sender.head, address: from };
        let heard = self.name_check.hear(self.rng, exchange, own, answerer, namesake, now.moment);
        let question = heard.ok_or(Rejected::Unsolicited)?;
        question.into_iter().for_each(|question| self.ask_who(question));
        self.begin_if_settled(now, was_settled);
        Ok(())
    }
}
