//! The public methods that list the nodes of the cluster, and report on or change this node's membership.
//!
//! The protocol behind them is in `join.rs`, `leave.rs` and `node_removal.rs`.

use std::net::SocketAddr;
use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::node_removal::{RemoveError, RemovedNode};
use crate::protocol::lifecycle::name_claims::ContestedName;
use crate::protocol::lifecycle::name_conflict::NameConflict;
use crate::types::contact::{ContactState, ExpectedPeer};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{ForgottenNode, Member, MemberState};
use crate::types::time::{Moment, Time};
use crate::types::version::Generation;

/// # Membership
///
/// A node [starts](Self::has_started), [joins](Self::has_joined) through its seeds, and finally
/// [leaves](Self::leave). Every other node is live, unreachable or departed, until it is forgotten.
impl Gossiper {
    /// Returns all known nodes, including this one, sorted by name.
    #[must_use]
    pub fn members(&self, now: Moment) -> Vec<Member> {
        let mut members: Vec<_> =
            self.cluster.endpoints().ids().iter().filter_map(|&id| self.member(id, now)).collect();
        members.sort_by(|left, right| left.name.cmp(&right.name));
        members
    }

    /// Returns the number of live, unreachable and departed nodes, including this node.
    #[must_use]
    pub fn member_counts(&self) -> [(MemberState, usize); 3] {
        let self_departed = usize::from(self.cluster.own_endpoint().has_departed());
        [
            (MemberState::Live, self.cluster.live_members().len() + 1 - self_departed),
            (MemberState::Unreachable, self.cluster.members_in(MemberState::Unreachable).len()),
            (MemberState::Departed, self.cluster.members_in(MemberState::Departed).len() + self_departed),
        ]
    }

    /// Returns the gossip address and the generation of the node `name`, or `None` if it is unknown.
    #[must_use]
    pub fn address_and_generation(&self, name: &NodeName) -> Option<(SocketAddr, Generation)> {
        let endpoint = self.cluster.endpoint(name.id())?;
        Some((endpoint.address(), endpoint.generation()))
    }

    /// Returns whether this node has started to take part in the protocol. It starts once its generation and
    /// the writes that preceded the first save are saved, and the check for another process with its name has
    /// finished. Other nodes never see this node without the writes that were visible by then.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.local.owner.is_generation_durable && self.lifecycle.name_check.has_acquired_name()
    }

    /// Returns whether this node has joined the cluster. It has once it has fetched the state of a peer that
    /// had already joined, or once other nodes take part in a cluster that this node started.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.lifecycle.join_progress.has_joined()
    }

    /// Returns whether this node is fetching the state of a joined peer, which is the last step before it
    /// [has joined](Self::has_joined).
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.lifecycle.join_progress.is_fetching_initial_state()
    }

    /// Sets whether this node founds a cluster, so that new nodes may treat its state as complete.
    ///
    /// By default, a node is a founder if it has no seeds, neighbours or peer addresses saved before a
    /// restart. A driver may know better, for example while the seeds' hostnames are still being resolved.
    /// This has no effect once the node has joined.
    pub fn set_founder(&mut self, is_founder: bool) {
        self.lifecycle.join_progress.starts_new_cluster = Some(is_founder);
    }

    /// Returns the other process that uses this node's name, if this node has given up the name to that
    /// process. This node then no longer takes part in the cluster.
    #[must_use]
    pub fn name_conflict(&self) -> Option<NameConflict> {
        self.lifecycle.name_check.conflict()
    }

    /// Returns the live nodes, possibly including this one, under whose names other processes keep trying to
    /// start. A node knows only of the attempts in which it was asked whether the name is free.
    #[must_use]
    pub fn contested_names(&self, now: Moment) -> Vec<ContestedName> {
        let contested = self.lifecycle.name_claims.repeated_claims(now).filter_map(|(id, claim)| {
            let holder = self.member(id, now)?;
            let is_running =
                holder.standing == MemberState::Live && holder.generation == claim.holder_generation;
            is_running.then_some(ContestedName { name: holder.name, claimant: claim.claimant })
        });
        contested.collect()
    }

    /// Starts a graceful departure: withdraws this node's requests, refuses further writes and announces that
    /// it is leaving. Keep driving the node until [`has_left`](Self::has_left) returns `true`.
    ///
    /// The announcement starts once the last writes are saved, or after 2.5 seconds if the disk is
    /// [slow](Self::handle_persist_late). It ends when a node that stays has confirmed it. The whole
    /// departure takes at most eight seconds, not counting pauses of this process.
    pub fn leave(&mut self, now: Time) {
        self.begin_call(now);
        if !self.lifecycle.is_leaving() || self.is_stopping_for_restart() && !self.has_left() {
            self.begin_leave(now, false);
        }
        self.end_call(now);
    }

    /// Prepares this node to stop for a restart. Keep driving the node until [`has_left`](Self::has_left)
    /// returns `true`, and deliver the last frames of its streams before the process exits.
    ///
    /// This is like [`leave`](Self::leave), but the node does not depart, and it waits only half a second for
    /// a peer to confirm its last writes. Peers keep the node live if it is back within their patience.
    pub fn stop_for_restart(&mut self, now: Time) {
        self.begin_call(now);
        if !self.lifecycle.is_leaving() {
            self.begin_leave(now, true);
        }
        self.end_call(now);
    }

    /// Returns whether this node is [stopping for a restart](Self::stop_for_restart), or has done so.
    #[must_use]
    pub fn is_stopping_for_restart(&self) -> bool {
        self.lifecycle.leave_state.as_ref().is_some_and(|leave| leave.is_restart)
    }

    /// Returns whether the departure, or the stop for a restart, is confirmed or has timed out, so that the
    /// driver may stop the node.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let Some(leave) = &self.lifecycle.leave_state else { return false };
        leave.is_confirmed || (self.rounds.now >= leave.deadline && !self.is_leave_blocked_on_disk())
    }

    /// Returns whether a node that stays has confirmed this node's departure, or no node is left to confirm
    /// it.
    #[must_use]
    pub fn is_departure_confirmed(&self) -> bool {
        self.lifecycle.leave_state.as_ref().is_some_and(|leave| leave.is_confirmed && !leave.is_restart)
    }

    /// Forgets an unreachable or departed node immediately. Other nodes forget it too as its death
    /// certificate spreads. If the node is in fact still running, it rejoins.
    ///
    /// # Errors
    /// Returns a [`RemoveError`], and removes nothing, if the node is live, is unknown or is this node
    /// itself.
    pub fn remove(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, RemoveError> {
        self.begin_call(now);
        let result = self.remove_if_gone(now, name);
        self.end_call(now);
        result
    }

    /// Returns the forgotten nodes for which this node still holds a death certificate, sorted by name.
    #[must_use]
    pub fn forgotten_nodes(&self, now: Moment) -> Vec<ForgottenNode> {
        let mut forgotten: Vec<_> = self
            .cluster
            .death_certificates()
            .iter()
            .map(|certificate| certificate.to_forgotten_node(now))
            .collect();
        forgotten.sort_by(|left, right| left.name.cmp(&right.name));
        forgotten
    }

    /// Returns the membership details of node `id`, or `None` if it is unknown.
    pub(in crate::gossiper) fn member(&self, id: NodeId, now: Moment) -> Option<Member> {
        let endpoint = self.cluster.endpoint(id)?;
        let is_self = id == self.cluster.local_id();
        let own_member_state =
            if endpoint.has_departed() { MemberState::Departed } else { MemberState::Live };
        let member_state = if is_self { own_member_state } else { self.cluster.member_state(id)? };
        let phi = self
            .detection_rules(now)
            .phi_breakdown(id)
            .map_or(0.0, |breakdown| breakdown.silence.max(breakdown.attempts));
        Some(Member {
            name: endpoint.name().clone(),
            address: endpoint.address(),
            generation: endpoint.generation(),
            heartbeat: endpoint.heartbeat,
            standing: member_state,
            phi,
            keys: endpoint.replica().user_key_count(),
            max_version: endpoint.max_version(),
            is_self,
            forgotten_in: self.retention_rules().time_until_forgotten(id, now),
        })
    }

    /// Declares this node the first of its cluster. Unlike [`set_founder`](Self::set_founder), this is final: the
    /// node [has joined](Self::has_joined), and its shared keys no longer wait for a cluster to contact it.
    pub fn found(&mut self, now: Time) {
        self.begin_call(now);
        if !self.has_joined() {
            self.join_tracker().mark_joined();
            self.lifecycle.join_progress.is_unsynced_founder = !self.cluster.live_members().is_empty();
        }
        self.lifecycle.join_progress.is_declared_founder = true;
        self.end_call(now);
    }

    /// Returns the other nodes that have not left, which is cheaper than listing the [members](Self::members).
    pub fn expected_peers(&self) -> impl Iterator<Item = ExpectedPeer> + Clone {
        [MemberState::Live, MemberState::Unreachable].into_iter().flat_map(move |state| {
            self.cluster.members_in(state).iter().filter_map(move |&id| {
                Some(ExpectedPeer {
                    id,
                    ip: self.cluster.endpoint(id)?.address().ip(),
                    is_live: state == MemberState::Live,
                    is_neighbour: self.paths.address_book.can_gossip_with(id),
                })
            })
        })
    }

    /// Returns the IP address of the known node `id`.
    #[must_use]
    pub fn advertised_ip(&self, id: NodeId) -> Option<std::net::IpAddr> {
        Some(self.cluster.endpoint(id)?.address().ip())
    }

    /// Takes in what the driver has concluded about this node's contact. A node that is cut off forgets no member, and
    /// serves its saved shared keys even if it has not joined.
    pub fn set_contact(&mut self, now: Time, contact: ContactState) {
        if self.lifecycle.contact != contact {
            self.begin_call(now);
            self.lifecycle.contact = contact;
            self.end_call(now);
        }
    }

    /// Returns whether this node woke from sleep less than `within` ago, and still doubts a peer that counts as live.
    #[must_use]
    pub fn doubts_peer_after_waking(&self, within: Duration, now: Moment) -> bool {
        let rules = self.detection_rules(now);
        let is_doubted = |id: &NodeId| {
            self.cluster.member_state(*id) == Some(MemberState::Live)
                && (rules.outage(*id).is_some() || self.transfers.needs.is_doubted(*id))
        };
        now.since(self.detector.woke_at) < within && self.detector.may_have_run_until.keys().any(is_doubted)
    }

    /// Returns whether any former member that this node does not know has been gone for `forget_after`.
    #[must_use]
    pub fn knows_all_recent_members(&self) -> bool {
        self.lifecycle.join_progress.has_matched_long_running_peer
            || self.has_joined() && self.retention_rules().has_run_for_forget_after(self.cluster.local_id())
    }

    /// Returns the ids of all known nodes, including this one, in ascending order.
    #[must_use]
    pub fn node_ids(&self) -> &[NodeId] {
        self.cluster.endpoints().ids()
    }

    /// Returns whether node `id` is live, unreachable or departed. Returns `None` for this node itself and
    /// for an unknown node.
    #[must_use]
    pub fn member_state(&self, id: NodeId) -> Option<MemberState> {
        self.cluster.member_state(id)
    }
}
