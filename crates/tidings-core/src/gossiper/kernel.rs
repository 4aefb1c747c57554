//! The interface through which programs use the protocol.
//!
//! A program starts to act with [`call`](Gossiper::call), and `programs.rs` tells it which of its keys changed at any node.
//! The fields of [`Gossiper`] are private to this folder, so a program can reach nothing else.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::programs::ProgramData;
use crate::programs::topic::topics::Topics;
use crate::state::cluster::Cluster;
use crate::state::owner::{Reserve, Step, Write};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Key, WriteError};
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time};
use crate::types::version::{Revision, Version};
use crate::wire::message::Body;
use crate::wire::size;
use crate::wire::transport::Received;

/// The protocol, as the program with the data `P` sees it while it acts.
#[derive(Debug)]
pub(crate) struct Kernel<'a, P> {
    /// The present time.
    pub now: Time,
    node: &'a mut Gossiper,
    program: PhantomData<P>,
}

/// What a program may read, and its own data.
#[derive(Debug)]
pub(crate) struct Parts<'a, P> {
    /// The last time that this node was told.
    pub now: Moment,
    pub config: &'a Config,
    pub rng: &'a mut Rng,
    /// The states of all nodes, and which nodes are live.
    pub cluster: &'a Cluster,
    /// This node's own state, as it will be once all that waits for the disk shows.
    pub own: &'a Replica,
    pub data: &'a mut P,
}

/// The way to a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    to: SocketAddr,
    /// How many bytes the body of a message may have.
    pub room: usize,
    /// Whether the node has shown that it is at its address.
    pub is_proved: bool,
}

impl Gossiper {
    /// Lets a program `act`, as a call of its own.
    pub(crate) fn call<P, T>(&mut self, now: Time, act: impl FnOnce(&mut Kernel<'_, P>) -> T) -> T {
        self.enter(now);
        let done = act(&mut self.kernel(now));
        self.settle(now);
        done
    }

    /// The protocol, for a program that is told something within a call.
    pub(super) fn kernel<P>(&mut self, now: Time) -> Kernel<'_, P> {
        Kernel { now, node: self, program: PhantomData }
    }

    /// What a program may read, and its own data.
    pub(crate) fn parts<P: ProgramData>(&mut self) -> Parts<'_, P> {
        Parts {
            now: self.clock.now,
            config: &self.config,
            rng: &mut self.rng,
            cluster: &self.cluster,
            own: self.owner.saving.drafted(self.cluster.own().replica()),
            data: P::select(&mut self.programs),
        }
    }

    /// The states of all nodes, and which nodes are live.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// What the program for topics keeps.
    pub(crate) fn topics(&self) -> &Topics {
        &self.programs.topics
    }
}

impl<P: ProgramData> Kernel<'_, P> {
    /// What the program may read, and its own data.
    pub(crate) fn parts(&mut self) -> Parts<'_, P> {
        self.node.parts()
    }

    // Writing keys of this node.

    /// Refuses if this node leaves, and may not write any more.
    pub(crate) fn may_write(&self) -> Result<(), WriteError> {
        if self.node.farewell.is_some() { Err(WriteError::Leaving) } else { Ok(()) }
    }

    /// Refuses if `key` does not show the `expected` write: see [`Request::expected`](crate::Request::expected).
    pub(crate) fn expect(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        self.node.own_state().expect(key, expected)
    }

    /// Makes room for `write`, if it lacks some and tombstones can be collected. That takes a version.
    pub(crate) fn make_room(&mut self, write: &Write) -> Result<(), WriteError> {
        self.node.make_room(self.now, write, Reserve::Nothing)
    }

    /// The revision of the next write.
    pub(crate) fn next_revision(&self) -> Revision {
        self.node.own_state().next_revision()
    }

    /// Writes keys. What has to last shows once it is on disk.
    pub(crate) fn put(&mut self, write: Write) -> Result<Version, WriteError> {
        self.node.put(self.now, write)
    }

    /// Refuses if this node has to wait before it says `len` bytes to all nodes.
    pub(crate) fn admit(&mut self, len: usize) -> Result<(), WriteError> {
        let admitted = self.node.flow.admit_publication(len, self.now.moment);
        admitted.map_err(|wait| WriteError::Busy { wait })
    }

    /// Writes keys that show at once, whatever the disk does. What bounds them comes [before](Self::admit).
    pub(crate) fn show(&mut self, write: Write) {
        self.node.take(self.now, Step::Present(write));
    }

    /// Deletes what is over, even while writes are limited, since that makes room. Keys that are gone already, and a lack of
    /// versions, do no harm.
    pub(crate) fn clear(&mut self, write: Write) {
        if self.node.own_state().check(self.now, &write, Reserve::Nothing, false).is_ok() {
            let step = if self.node.own_state().is_ephemeral(&write) { Step::Present } else { Step::Write };
            self.node.take(self.now, step(write));
        }
    }

    // Messages.

    /// The way to `id`. `None` if the node is not known, or nothing can be sent there.
    pub(crate) fn route(&self, id: NodeId) -> Option<Route> {
        let to = self.node.routes().address_to_try(id)?;
        let room = self.node.routes().room_to(Some(id)) - size::GREETING;
        Some(Route { to, room, is_proved: self.node.proofs.is_proved(to, self.now.moment) })
    }

    /// How long an answer takes, once there was one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.node.round_trips.smoothed()
    }

    /// Sends messages to a node. What goes to an address that is not proved counts as if it had come from there, so it may
    /// be too much. The answer to a message [proves](Self::prove) the address.
    pub(crate) fn send(&mut self, Route { to, is_proved, .. }: Route, bodies: Vec<Body>) {
        let now = self.now.moment;
        if bodies.is_empty() || !is_proved && !self.node.proofs.spend(to, 4, now) {
            return;
        }
        let number = self.node.proofs.number(to, now);
        bodies.into_iter().for_each(|body| self.node.transmit(to, number, body));
    }

    /// Answers a message.
    pub(crate) fn answer(&mut self, received: &Received, body: Body) {
        self.node.transmit(received.from, received.exchange, body);
    }

    /// This message was expected. So its sender runs.
    pub(crate) fn hear(&mut self, received: &Received) {
        self.node.hear(self.now, received.sender);
    }

    /// This message answers one that was [sent](Self::send) to its sender. It may come from another address.
    pub(crate) fn prove(&mut self, received: &Received) {
        for address in
            self.node.routes().address_to_try(received.sender.id).into_iter().chain([received.from])
        {
            self.node.proofs.check_number(address, received.exchange, self.now.moment);
        }
    }

    /// Counts something that was dropped, by the `reason`.
    pub(crate) fn drop_for(&mut self, reason: &'static str) {
        self.node.drop_for(reason);
    }

    /// Gossips with `id` at the end of the call, since it waits for what was written. There may be too many such nodes in
    /// a round. Then it hears of that as all nodes do.
    pub(crate) fn gossip_soon(&mut self, id: NodeId) {
        self.node.outbox.concerned.insert(id);
    }
}
