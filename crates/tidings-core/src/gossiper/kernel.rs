//! The interface through which programs use the protocol.
//!
//! A program starts to act with [`run_program`](Gossiper::run_program), and `programs.rs` tells it which of its keys changed at any node.
//! The fields of [`Gossiper`] are private to this folder, so a program can reach nothing else.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::programs::ProgramState;
use crate::programs::topic::state::TopicsState;
use crate::state::cluster::Cluster;
use crate::state::owner::{Headroom, StateChange, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Key, WriteError};
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time};
use crate::types::version::{Revision, Version};
use crate::wire::message::Body;
use crate::wire::size;
use crate::wire::transport::Envelope;

/// The protocol, as the program with the data `P` sees it while it acts.
#[derive(Debug)]
pub(crate) struct ProgramKernel<'a, P> {
    /// The present time.
    pub now: Time,
    gossiper: &'a mut Gossiper,
    program: PhantomData<P>,
}

/// What a program may read, and its own data.
#[derive(Debug)]
pub(crate) struct ProgramContext<'a, P> {
    /// The last time that this node was told.
    pub now: Moment,
    pub config: &'a Config,
    pub rng: &'a mut Rng,
    /// The states of all nodes, and which nodes are live.
    pub cluster: &'a Cluster,
    /// This node's own state, as it will be once all that waits for the disk shows.
    pub own_replica: &'a Replica,
    pub state: &'a mut P,
}

/// The way to a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerRoute {
    address: SocketAddr,
    /// How many bytes the body of a message may have.
    pub max_body_bytes: usize,
    /// Whether the node has shown that it is at its address.
    pub is_validated: bool,
}

impl Gossiper {
    /// Lets a program `act`, as a call of its own.
    pub(crate) fn run_program<P, T>(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut ProgramKernel<'_, P>) -> T,
    ) -> T {
        self.begin_call(now);
        let done = act(&mut self.program_kernel(now));
        self.end_call(now);
        done
    }

    /// The protocol, for a program that is told something within a call.
    pub(super) fn program_kernel<P>(&mut self, now: Time) -> ProgramKernel<'_, P> {
        ProgramKernel { now, gossiper: self, program: PhantomData }
    }

    /// What a program may read, and its own data.
    pub(crate) fn program_context<P: ProgramState>(&mut self) -> ProgramContext<'_, P> {
        ProgramContext {
            now: self.schedule.now,
            config: &self.config,
            rng: &mut self.rng,
            cluster: &self.cluster,
            own_replica: self.owner.persistence.staged_state(self.cluster.own_endpoint().replica()),
            state: P::select(&mut self.programs),
        }
    }

    /// The states of all nodes, and which nodes are live.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// What the program for topics keeps.
    pub(crate) fn topics(&self) -> &TopicsState {
        &self.programs.topics
    }
}

impl<P: ProgramState> ProgramKernel<'_, P> {
    /// What the program may read, and its own data.
    pub(crate) fn context(&mut self) -> ProgramContext<'_, P> {
        self.gossiper.program_context()
    }

    // Writing keys of this node.

    /// Refuses if this node leaves, and may not write any more.
    pub(crate) fn check_writable(&self) -> Result<(), WriteError> {
        if self.gossiper.leave_state.is_some() { Err(WriteError::Leaving) } else { Ok(()) }
    }

    /// Refuses if `key` does not show the `expected` write: see [`Request::expected`](crate::Request::expected).
    pub(crate) fn check_revision(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        self.gossiper.own_state().check_revision(key, expected)
    }

    /// Makes room for `write`, if it lacks some and tombstones can be collected. That takes a version.
    pub(crate) fn ensure_capacity(&mut self, write: &WriteBatch) -> Result<(), WriteError> {
        self.gossiper.ensure_capacity(self.now, write, Headroom::None)
    }

    /// The revision of the next write.
    pub(crate) fn next_revision(&self) -> Revision {
        self.gossiper.own_state().next_revision()
    }

    /// Writes keys. What has to last shows once it is on disk.
    pub(crate) fn write_keys(&mut self, write: WriteBatch) -> Result<Version, WriteError> {
        self.gossiper.write_keys(self.now, write)
    }

    /// Refuses if this node has to wait before it says `len` bytes to all nodes.
    pub(crate) fn check_publish_rate(&mut self, len: usize) -> Result<(), WriteError> {
        let admitted = self.gossiper.flow_control.admit_publication(len, self.now.moment);
        admitted.map_err(|wait| WriteError::Busy { wait })
    }

    /// Writes keys that show at once, whatever the disk does. What bounds them comes [before](Self::check_publish_rate).
    pub(crate) fn write_immediately(&mut self, write: WriteBatch) {
        self.gossiper.stage_write(self.now, StateChange::VolatileWrite(write));
    }

    /// Deletes what is over, even while writes are limited, since that makes room. Keys that are gone already, and a lack of
    /// versions, do no harm.
    pub(crate) fn delete_keys(&mut self, write: WriteBatch) {
        if self.gossiper.own_state().check_write_limits(self.now, &write, Headroom::None, false).is_ok() {
            let step = if self.gossiper.own_state().is_ephemeral(&write) {
                StateChange::VolatileWrite
            } else {
                StateChange::DurableWrite
            };
            self.gossiper.stage_write(self.now, step(write));
        }
    }

    // Messages.

    /// The way to `id`. `None` if the node is not known, or nothing can be sent there.
    pub(crate) fn route_to(&self, id: NodeId) -> Option<PeerRoute> {
        let to = self.gossiper.routes().address_to_try(id)?;
        let room = self.gossiper.routes().max_datagram_bytes(Some(id)) - size::MESSAGE_OVERHEAD;
        Some(PeerRoute {
            address: to,
            max_body_bytes: room,
            is_validated: self.gossiper.address_validator.is_validated(to, self.now.moment),
        })
    }

    /// How long an answer takes, once there was one.
    pub(crate) fn smoothed_rtt(&self) -> Option<Duration> {
        self.gossiper.round_trips.smoothed_rtt()
    }

    /// Sends messages to a node. What goes to an address that is not proved counts as if it had come from there, so it may
    /// be too much. The answer to a message [proves](Self::validate_sender_address) the address.
    pub(crate) fn send(
        &mut self,
        PeerRoute { address: to, is_validated: is_proved, .. }: PeerRoute,
        bodies: Vec<Body>,
    ) {
        let now = self.now.moment;
        if bodies.is_empty() || !is_proved && !self.gossiper.address_validator.try_spend_budget(to, 4, now) {
            return;
        }
        let number = self.gossiper.address_validator.offer_token(to, now);
        bodies.into_iter().for_each(|body| self.gossiper.send_datagram(to, number, body));
    }

    /// Answers a message.
    pub(crate) fn send_response(&mut self, received: &Envelope, body: Body) {
        self.gossiper.send_datagram(received.from, received.exchange_id, body);
    }

    /// This message was expected. So its sender runs.
    pub(crate) fn on_direct_contact(&mut self, received: &Envelope) {
        self.gossiper.on_direct_contact(self.now, received.sender);
    }

    /// This message answers one that was [sent](Self::send) to its sender. It may come from another address.
    pub(crate) fn validate_sender_address(&mut self, received: &Envelope) {
        for address in
            self.gossiper.routes().address_to_try(received.sender.id).into_iter().chain([received.from])
        {
            self.gossiper.address_validator.validate_with_offer_token(
                address,
                received.exchange_id,
                self.now.moment,
            );
        }
    }

    /// Counts something that was dropped, by the `reason`.
    pub(crate) fn count_drop(&mut self, reason: &'static str) {
        self.gossiper.count_drop(reason);
    }

    /// Gossips with `id` at the end of the call, since it waits for what was written. There may be too many such nodes in
    /// a round. Then it hears of that as all nodes do.
    pub(crate) fn schedule_gossip_with(&mut self, id: NodeId) {
        self.gossiper.outbox.nodes_awaiting_writes.insert(id);
    }
}
