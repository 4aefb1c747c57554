//! The cluster's nodes as lookups see them, and the state of the local node that decides how it answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidings_core::{Member, MemberState, NodeName, UnresponsiveNodes};

use crate::address_reuse::displaced_nodes;
use crate::isolation::Isolation;
use crate::node_description::NodeDescription;
use crate::rendezvous_ring::{Ring, node_spec};
use crate::service_instance::{OwnerStatus, is_responsive, local_ip};
use crate::zone_routing::CallersPerZone;

/// The number of machines that must fall silent together before the local network is the more likely cause.
const MIN_SILENT_MACHINES_FOR_CUT_OFF: usize = 2;

/// How far the local node can trust what it knows about the cluster. Every feature follows this state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum LookupState {
    /// The node is still looking for its cluster, so it may not know all nodes and instances.
    #[default]
    Starting,
    /// The node is in contact with its cluster, or knows that its peers have crashed or left.
    Normal,
    /// The only other machine has fallen silent. The node cannot tell which of the two has lost its
    /// network. It takes over that machine's keys, because a cluster of two could otherwise never fail over.
    LastPeerLost,
    /// Several machines have fallen silent together, and no other was left. They are probably still running, so
    /// lists and rings keep them.
    CutOff,
    /// The node is leaving its cluster.
    Stopping,
}

impl LookupState {
    /// Returns whether the node hears from none of the members that it expects, so that its answers may be out of date.
    /// A node that has restarted alone is in such a state before it [has joined](Membership::has_joined).
    #[must_use]
    pub fn is_cut_off(self) -> bool {
        matches!(self, Self::LastPeerLost | Self::CutOff)
    }
}

/// Decides the state of a node (docs/readiness.md).
#[must_use]
pub fn decide_state(is_leaving: bool, has_joined: bool, isolation: &Isolation) -> LookupState {
    let has_lost_peers = has_joined && (!isolation.lost_peers.is_empty() || isolation.is_unanswered);
    let silent_count = if has_lost_peers { isolation.silent_machine_count } else { isolation.missing_count };
    if is_leaving {
        LookupState::Stopping
    } else if !has_lost_peers && isolation.missing_count == 0 {
        if has_joined { LookupState::Normal } else { LookupState::Starting }
    } else if silent_count >= MIN_SILENT_MACHINES_FOR_CUT_OFF || isolation.has_just_woken {
        LookupState::CutOff
    } else {
        LookupState::LastPeerLost
    }
}

/// A snapshot of the nodes that the local node knows, with its [`LookupState`].
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Membership {
    state: LookupState,
    pub(crate) has_joined: bool,
    nodes: BTreeMap<NodeName, MemberStatus>,
    /// The zone of the local node, if it has one.
    own_zone: Option<String>,
    /// The number of live, responsive nodes in each zone.
    live_nodes_by_zone: BTreeMap<String, usize>,
    /// The number of live, responsive nodes, including those without a zone.
    live_node_count: usize,
}

/// The facts about a node that affect lookups.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The node's gossip address.
    pub address: SocketAddr,
    /// Whether the node has announced that it leaves.
    pub has_left: bool,
    /// Whether the node is live, and has not been silent for longer than the `patience`.
    pub is_responsive: bool,
    /// Whether another node has [taken over](displaced_nodes) the node's gossip address.
    pub is_displaced: bool,
    /// Whether the local copy of the node's keys is [stale](UnresponsiveNodes::is_stale).
    pub is_stale: bool,
    /// Whether the node is unresponsive or stale only as far as an [isolated](Isolation) node can tell.
    pub is_lost_in_isolation: bool,
    pub(crate) zone: Option<String>,
    weight: Option<u16>,
    /// What the node's instances depend on, besides its keys.
    pub(crate) owner: OwnerStatus,
}

impl Membership {
    /// Returns whether the local node has joined its cluster, even if it is stopping by now.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Builds the snapshot from all `members`, including the local node.
    ///
    /// `descriptions` supplies the zone and weight of each node. `has_joined` says whether the local node has
    /// joined its cluster, and therefore knows all nodes.
    #[must_use]
    pub fn new<'a>(
        members: impl Iterator<Item = &'a Member> + Clone,
        unresponsive: &UnresponsiveNodes,
        descriptions: &BTreeMap<NodeName, NodeDescription>,
        has_joined: bool,
        isolation: &Isolation,
    ) -> Self {
        let is_leaving =
            members.clone().any(|member| member.is_self && member.standing == MemberState::Departed);
        let state = decide_state(is_leaving, has_joined, isolation);
        let displaced = displaced_nodes(members.clone(), unresponsive);
        let local_ip = local_ip(members.clone());
        let mut membership = Self { state, has_joined, ..Self::default() };
        for member in members {
            let description = descriptions.get(&member.name);
            let is_displaced = displaced.contains(&member.name);
            let is_lost = isolation.lost_peers.contains(&member.name);
            let status = MemberStatus {
                address: member.address,
                has_left: member.standing == MemberState::Departed,
                is_responsive: is_responsive(member, unresponsive),
                is_displaced,
                is_stale: unresponsive.is_stale(&member.name),
                is_lost_in_isolation: is_lost && !is_displaced,
                zone: description.and_then(|description| description.zone.clone()),
                weight: description.and_then(|description| description.weight),
                owner: OwnerStatus::new(member, unresponsive, &displaced, local_ip),
            };
            if status.is_responsive {
                membership.live_node_count += 1;
                if let Some(zone) = &status.zone {
                    *membership.live_nodes_by_zone.entry(zone.clone()).or_default() += 1;
                }
            }
            if member.is_self {
                membership.own_zone.clone_from(&status.zone);
            }
            membership.nodes.insert(member.name.clone(), status);
        }
        membership
    }

    /// Returns the state of the local node.
    #[must_use]
    pub fn state(&self) -> LookupState {
        self.state
    }

    /// Returns all known nodes, including the local one and those that have left.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeName, MemberStatus> {
        &self.nodes
    }

    /// Returns whether `node` should keep its place in lists and rings. That is so if it is responsive, or if
    /// the local node lost it by being [cut off](LookupState::CutOff).
    #[must_use]
    pub fn is_presumed_running(&self, node: &NodeName) -> bool {
        self.nodes.get(node).is_some_and(|status| status.is_responsive) || self.is_cut_off_from(node)
    }

    /// Returns a ring of the nodes that are [presumed to be running](Self::is_presumed_running), with their
    /// weights and zones.
    #[must_use]
    pub fn ring(&self) -> Ring<NodeName> {
        let running = self.nodes.iter().filter(|(name, _)| self.is_presumed_running(name));
        Ring::new(
            running.map(|(name, status)| (name.clone(), node_spec(name, status.weight, status.zone.clone()))),
        )
        .with_completeness(self.has_joined)
    }

    /// Returns the nodes whose status differs in `other`, or that only one of the snapshots has.
    pub(crate) fn differing_nodes<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a NodeName> {
        let changed = self.nodes.iter().filter(|(name, status)| other.nodes.get(*name) != Some(status));
        let added = other.nodes.keys().filter(|name| !self.nodes.contains_key(*name));
        changed.map(|(name, _)| name).chain(added)
    }

    pub(crate) fn is_cut_off_from(&self, node: &NodeName) -> bool {
        self.state == LookupState::CutOff
            && self.nodes.get(node).is_some_and(|status| status.is_lost_in_isolation)
    }

    pub(crate) fn callers_per_zone(&self) -> CallersPerZone<'_> {
        CallersPerZone {
            own_zone: self.own_zone.as_deref(),
            by_zone: &self.live_nodes_by_zone,
            total_callers: self.live_node_count,
        }
    }
}
