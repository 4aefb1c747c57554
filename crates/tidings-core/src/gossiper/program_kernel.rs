//! The interface between the gossip protocol and the features built on it, called *programs*: requests,
//! queries, topics and node descriptions.
//!
//! A program acts through a [`ProgramKernel`], which it gets from [`run_program`](Gossiper::run_program).
//! When one of a program's reserved keys changes at any node, `program_dispatch.rs` notifies the program. The
//! fields of [`Gossiper`] are private to this folder, so a program can reach nothing else.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::programs::ProgramState;
use crate::programs::shared::Participant;
use crate::programs::topic::state::TopicsState;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::protocol::transfer::store_link::StoreLink;
use crate::state::cluster::Cluster;
use crate::state::owner::{StateChange, WriteBatch, WriteLimitHeadroom};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::contact::ContactState;
use crate::types::key_value::{Key, WriteError};
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::state_size::key_value_bytes;
use crate::types::time::{Moment, Time};
use crate::types::version::{Revision, Version};
use crate::wire::message::Body;
use crate::wire::size;
use crate::wire::transport::DatagramMetadata;

/// A handle through which a program (a feature built on gossip, such as topics or queries) writes keys and
/// sends messages during one `Gossiper` call. `P` is the program's state.
#[derive(Debug)]
pub(crate) struct ProgramKernel<'a, P> {
    /// The time of the current call.
    pub now: Time,
    gossiper: &'a mut Gossiper,
    program: PhantomData<P>,
}

/// Read access to the node, together with mutable access to the state `P` of one program (a feature built on
/// gossip, such as topics).
#[derive(Debug)]
pub(crate) struct ProgramContext<'a, P> {
    /// The latest time that the driver passed in.
    pub now: Moment,
    pub config: &'a Config,
    pub rng: &'a mut Rng,
    /// The replicas and member states of all known nodes.
    pub cluster: &'a Cluster,
    /// This node's own state, including the writes that still wait for the disk.
    pub own_replica: &'a Replica,
    pub state: &'a mut P,
}

/// The address and size limit for sending a datagram to a peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerRoute {
    address: SocketAddr,
    /// The maximum size of a message body, in bytes.
    pub max_body_bytes: usize,
    /// Whether the peer has proved that it receives datagrams at this address.
    pub is_address_validated: bool,
}

impl Gossiper {
    /// Runs the `action` of a program (a feature built on gossip, such as topics) as one complete `Gossiper`
    /// call, between `begin_call` and `end_call`.
    pub(crate) fn run_program<P, T>(
        &mut self,
        now: Time,
        action: impl FnOnce(&mut ProgramKernel<'_, P>) -> T,
    ) -> T {
        self.begin_call(now);
        let result = action(&mut self.program_kernel(now));
        self.end_call(now);
        result
    }

    /// Returns the handle through which a program, such as topics or queries, acts during a `Gossiper` call
    /// that has already begun.
    pub(super) fn program_kernel<P>(&mut self, now: Time) -> ProgramKernel<'_, P> {
        ProgramKernel { now, gossiper: self, program: PhantomData }
    }

    /// Returns the state of program `P` (a feature built on gossip, such as topics), together with read
    /// access to the node.
    pub(crate) fn program_context<P: ProgramState>(&mut self) -> ProgramContext<'_, P> {
        ProgramContext {
            now: self.rounds.now,
            config: &self.config,
            rng: &mut self.rng,
            cluster: &self.cluster,
            own_replica: self.local.owner.persistence.staged_state(self.cluster.own_endpoint().replica()),
            state: P::select(&mut self.programs),
        }
    }

    /// Returns the replicas and member states of all known nodes.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the state of the shared keys, if this node takes part in them.
    pub(crate) fn shared_state(&self) -> Option<&Participant> {
        self.programs.shared.as_deref()
    }

    /// Runs `action` if this node takes part in the shared keys.
    pub(super) fn with_store_link<T>(
        &mut self,
        action: impl FnOnce(&mut Participant, &mut StoreLink<'_>) -> T,
    ) -> Option<T> {
        let participant = self.programs.shared.as_deref_mut()?;
        let mut link = StoreLink {
            now: self.rounds.now,
            config: &self.config,
            cluster: &self.cluster,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            rtt_estimator: &self.paths.rtt_estimator,
            address_validator: &self.address_validator,
            streams: &mut self.transfers.streams,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        };
        Some(action(participant, &mut link))
    }

    /// Returns the state of the topics program.
    pub(crate) fn topics(&self) -> &TopicsState {
        &self.programs.topics
    }
}

impl<P: ProgramState> ProgramKernel<'_, P> {
    /// Returns the state of the calling program (a feature built on gossip, such as topics), together with
    /// read access to the node.
    pub(crate) fn context(&mut self) -> ProgramContext<'_, P> {
        self.gossiper.program_context()
    }

    pub(crate) fn join_stage(&self) -> JoinStage {
        self.gossiper.join_stage()
    }

    pub(crate) fn contact(&self) -> ContactState {
        self.gossiper.contact()
    }

    pub(crate) fn has_rejected_owners(&self) -> bool {
        !self.gossiper.rejected_owners().is_empty()
    }

    /// Runs `action` if this node takes part in the shared keys.
    pub(crate) fn with_store_link<T>(
        &mut self,
        action: impl FnOnce(&mut Participant, &mut StoreLink<'_>) -> T,
    ) -> Option<T> {
        self.gossiper.with_store_link(action)
    }

    // Writing keys of this node.

    /// Collects this node's tombstones before their grace period ends, unless it has only just done so.
    pub(crate) fn collect_tombstones_early(&mut self) {
        if self.gossiper.own_state().wait_for_early_collection(self.now).is_zero()
            && !self.gossiper.local.owner.persistence.has_pending_tombstone_collection()
            && !self.gossiper.lifecycle.is_leaving()
        {
            self.gossiper.collect_tombstones(self.now);
        }
    }

    /// Fails with [`WriteError::Leaving`] if this node is leaving and therefore accepts no more writes.
    pub(crate) fn check_writable(&self) -> Result<(), WriteError> {
        if self.gossiper.lifecycle.is_leaving() { Err(WriteError::Leaving) } else { Ok(()) }
    }

    /// Fails with [`WriteError::Conflict`] unless `key` is at the `expected` revision. See
    /// [`Request::expected`](crate::Request::expected).
    pub(crate) fn check_revision(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        self.gossiper.own_state().check_revision(key, expected)
    }

    /// Checks that `write` fits within this node's limits, and collects tombstones first if that makes it
    /// fit. Collecting tombstones uses up one version number.
    pub(crate) fn ensure_capacity(&mut self, write: &WriteBatch) -> Result<(), WriteError> {
        self.gossiper.ensure_capacity(self.now, write, WriteLimitHeadroom::None)
    }

    /// Returns the revision that this node's next write will get.
    pub(crate) fn next_revision(&self) -> Revision {
        self.gossiper.own_state().next_revision()
    }

    /// Writes keys of this node, including reserved ones. A durable write becomes visible once it is on disk.
    pub(crate) fn write_keys(&mut self, write: WriteBatch) -> Result<Version, WriteError> {
        self.gossiper.write_keys(self.now, write)
    }

    /// Charges a publication of `len` bytes to flow control, or fails with [`WriteError::Busy`] if this node
    /// must wait first.
    pub(crate) fn check_publish_rate(&mut self, len: usize) -> Result<(), WriteError> {
        let admission = self.gossiper.local.flow_control.admit_publication(len, self.now.moment);
        admission.map_err(|wait| WriteError::Busy { wait })
    }

    /// Writes keys that become visible immediately, without waiting for the disk. This checks no limit, so
    /// call [`check_publish_rate`](Self::check_publish_rate) first.
    pub(crate) fn write_immediately(&mut self, write: WriteBatch) -> Version {
        self.gossiper.stage_write(self.now, StateChange::VolatileWrite(write))
    }

    /// Writes keys [immediately](Self::write_immediately) for a program that limits their size and rate itself.
    /// The write takes nothing from the application's share of flow control.
    pub(crate) fn write_paced(&mut self, write: WriteBatch) -> Version {
        let bytes = write.iter().map(|(key, entry)| key_value_bytes(key, entry.value.as_ref())).sum();
        self.gossiper.local.flow_control.count_paced_write(bytes);
        self.write_immediately(write)
    }

    /// Deletes keys that the calling feature, such as topics or queries, no longer needs. Flow control does
    /// not apply, because deleting frees space. Does nothing if the write is invalid, for example because a
    /// key is already gone or no version is available.
    pub(crate) fn delete_keys(&mut self, write: WriteBatch) {
        let own_state = self.gossiper.own_state();
        if own_state.check_write_limits(self.now, &write, WriteLimitHeadroom::None, false).is_err() {
            return;
        }
        let change = if own_state.is_ephemeral(&write) {
            StateChange::VolatileWrite(write)
        } else {
            StateChange::DurableWrite(write)
        };
        self.gossiper.stage_write(self.now, change);
    }

    // Sending and receiving messages.

    /// Returns the route to node `id`, or `None` if the node is unknown or its address is unroutable.
    pub(crate) fn route_to(&self, id: NodeId) -> Option<PeerRoute> {
        let address = self.gossiper.routes().address_to_try(id)?;
        let max_body_bytes = self.gossiper.routes().max_datagram_bytes(Some(id)) - size::MESSAGE_OVERHEAD;
        Some(PeerRoute {
            address,
            max_body_bytes,
            is_address_validated: self.gossiper.address_validator.is_validated(address, self.now.moment),
        })
    }

    /// Returns the smoothed round-trip time to peers, or `None` before the first measurement.
    pub(crate) fn smoothed_rtt(&self) -> Option<Duration> {
        self.gossiper.paths.rtt_estimator.smoothed_rtt()
    }

    /// Sends each of `bodies` as a datagram along `route`.
    ///
    /// Sending to an unvalidated address is charged to that address's rate limit, and nothing is sent if the
    /// limit is exhausted. A response to one of the messages [validates](Self::validate_sender_address) the
    /// address.
    pub(crate) fn send(&mut self, route: PeerRoute, bodies: Vec<Body>) {
        let now = self.now.moment;
        if bodies.is_empty() {
            return;
        }
        if !route.is_address_validated
            && !self.gossiper.address_validator.try_charge_rate_limit(route.address, 4, now)
        {
            return;
        }
        let token = self.gossiper.address_validator.rumor_token(route.address, now);
        for body in bodies {
            self.gossiper.send_datagram(route.address, token, body);
        }
    }

    /// Sends `body` to the source address of `received`, with the same exchange id.
    pub(crate) fn send_response(&mut self, received: &DatagramMetadata, body: Body) {
        self.gossiper.send_datagram(received.source_address, received.exchange_id, body);
    }

    /// Tells the failure detector that the sender of `received` is running. Call it only for a message that
    /// the calling feature, such as queries, expected.
    pub(crate) fn on_direct_contact(&mut self, received: &DatagramMetadata) {
        self.gossiper.on_direct_contact(self.now, received.sender);
    }

    /// Marks the sender's address as validated if `received` echoes the token of a message [sent](Self::send)
    /// to that address. The token is checked against both the sender's known address and the datagram's
    /// source address, because the two may differ.
    pub(crate) fn validate_sender_address(&mut self, received: &DatagramMetadata) {
        let known_address = self.gossiper.routes().address_to_try(received.sender.id);
        for address in known_address.into_iter().chain([received.source_address]) {
            self.gossiper.address_validator.validate_with_rumor_token(
                address,
                received.exchange_id,
                self.now.moment,
            );
        }
    }

    /// Increments the counter of messages, or parts of messages, dropped for `reason`.
    pub(crate) fn count_drop(&mut self, reason: &'static str) {
        self.gossiper.count_drop(reason);
    }

    /// Schedules an exchange with node `id` at the end of the call, because that node is waiting for one of
    /// this node's writes. If the round's budget of extra exchanges is used up, the write reaches the node
    /// through ordinary gossip instead.
    pub(crate) fn schedule_gossip_with(&mut self, id: NodeId) {
        self.gossiper.outbox.nodes_awaiting_writes.insert(id);
    }
}
