//! The service catalogue of one node, and the rules for which instances a lookup returns.
//!
//! A [`Directory`] is an immutable snapshot of the gossiped state, so a lookup needs no network round trip.
//! The library, the HTTP API and DNS all look up instances here, which keeps their answers consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Member, MemberState, NodeName, NodeState, UnresponsiveNodes};

use crate::address_reuse::displaced_nodes;
use crate::dns_label::Label;
use crate::instance_index::InstanceIndex;
use crate::node_description::NodeDescription;
use crate::service_instance::{Instance, OwnerStatus, is_responsive};
use crate::zone_routing::{
    CallersPerZone, TrafficShare, ZonePreference, single_traffic_share, split_by_zone,
};

/// A snapshot of the service instances that a node knows, which answers lookups.
///
/// Use [`lookup`](Self::lookup) to list the instances that a client should see, and
/// [`traffic_shares`](Self::traffic_shares) to divide requests among zones.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Directory {
    services: InstanceIndex,
    membership: Membership,
}

/// The part of a [`Directory`] that does not depend on any service key.
#[derive(Debug, Clone, PartialEq, Default)]
struct Membership {
    has_joined: bool,
    nodes: BTreeMap<NodeName, NodeInfo>,
    /// The zone of the local node, if it has one.
    own_zone: Option<String>,
    /// The number of live, responsive nodes in each zone.
    live_nodes_by_zone: BTreeMap<String, usize>,
    /// The number of live, responsive nodes, including those without a zone.
    live_node_count: usize,
}

/// The facts about a node that affect lookups of its instances.
#[derive(Debug, Clone, PartialEq)]
struct NodeInfo {
    zone: Option<String>,
    status: OwnerStatus,
    /// Whether the local node lost contact with this node and with all other peers at the same time. That
    /// suggests a failure of the local network.
    was_lost_in_local_isolation: bool,
}

/// The kind of client that looks up instances, which determines the instances that [`Directory::lookup`]
/// returns. An instance is "doubtful" if it was last known to be healthy, but that cannot be confirmed.
///
/// | The instance | `Caller` | `Balancer` | `Monitor` | `Reader` |
/// |---|---|---|---|---|
/// | is live | yes | yes | yes | yes |
/// | is doubtful, and no other instance is live | yes | yes | yes | yes |
/// | is doubtful, and the local node lost contact with all other nodes at once | no | yes | yes | yes |
/// | is doubtful, and other instances are live | no | no | yes | yes |
/// | is failing or in maintenance | no | no | yes | yes |
/// | belongs to a node that has left | no | no | no | yes |
/// | is at an address that another node has taken over | no | no | no | yes |
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientKind {
    /// A client that sends requests to any returned instance, without checking it first.
    Caller,
    /// A load balancer that runs its own health checks, such as `HAProxy`.
    Balancer,
    /// A monitoring system that also needs the failing instances, such as Prometheus.
    Monitor,
    /// A person or tool that inspects the catalogue, and gets every known instance.
    Reader,
}

/// The reason why a lookup returned no instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum LookupError {
    /// The result is not known yet, so try again later. Either the local node has not joined its cluster, or
    /// the service's instances are [still being discovered](Directory::is_pending).
    #[error(
        "the service's instances are not known yet: this node has not joined its cluster, or is still \
         discovering the instances"
    )]
    Unknown,
    /// No node has registered the service.
    #[error("no such service is registered")]
    NoSuchService,
    /// The service has instances, but no instance that matches the lookup is live.
    #[error("the service has no live instance that matches the lookup")]
    NoneLive,
}

/// If the local node's last contacts with several peers all fall within this time window, it counts as having
/// lost those peers at the same time.
const SIMULTANEOUS_CONTACT_LOSS_WINDOW: Duration = Duration::from_secs(30);
/// The minimum number of peers that the local node must lose at once before it assumes that its own network
/// has failed. A smaller number of peers could all have crashed in one zone failure.
const MIN_LOST_NODES_FOR_ISOLATION: usize = 3;

impl Directory {
    /// Builds a directory from the state of all `nodes`.
    ///
    /// The instances of `unresponsive` nodes are not live. `descriptions` supplies the zone of each node.
    /// `has_joined` says whether the local node has joined its cluster, and therefore knows all nodes.
    #[must_use]
    pub fn new(
        nodes: &[NodeState],
        unresponsive: &UnresponsiveNodes,
        descriptions: &BTreeMap<NodeName, NodeDescription>,
        has_joined: bool,
    ) -> Self {
        let lost_in_isolation = peers_lost_in_local_isolation(nodes, unresponsive);
        let displaced = displaced_nodes(nodes.iter().map(|state| &state.member), unresponsive);
        let mut membership = Membership { has_joined, ..Membership::default() };
        for NodeState { member, .. } in nodes {
            let zone = descriptions.get(&member.name).and_then(|description| description.zone.clone());
            if is_responsive(member, unresponsive) {
                membership.live_node_count += 1;
                if let Some(zone) = &zone {
                    *membership.live_nodes_by_zone.entry(zone.clone()).or_default() += 1;
                }
            }
            if member.is_self {
                membership.own_zone.clone_from(&zone);
            }
            let status = OwnerStatus::new(member, unresponsive, &displaced);
            let was_lost_in_isolation = lost_in_isolation.contains(&member.name);
            membership.nodes.insert(
                member.name.clone(),
                NodeInfo { zone, status, was_lost_in_local_isolation: was_lost_in_isolation },
            );
        }
        Self { services: InstanceIndex::new(nodes, unresponsive), membership }
    }

    /// Brings the directory up to date without rebuilding the services that have not changed. Other holders
    /// of the `Arc` keep their snapshot, and the `Arc` stays the same if nothing has changed.
    ///
    /// `changes` lists each changed service, with the nodes that have written or deleted a key of that
    /// service. `partial` must be built from all current nodes, but only needs the keys that the listed nodes
    /// have for the listed services.
    ///
    /// Returns `false`, and changes nothing, if the nodes themselves have changed. That can affect any
    /// service, so the caller must build a [new](Self::new) directory instead.
    #[must_use]
    pub fn try_update(
        self: &mut Arc<Self>,
        changes: &BTreeMap<Label, BTreeSet<NodeName>>,
        partial: &Self,
    ) -> bool {
        if self.membership != partial.membership {
            return false;
        }
        for (service, owners) in changes {
            let current = self.services.get(service);
            let merged = current.merged_with(partial.services.get(service), owners);
            if merged != *current {
                Arc::make_mut(self).services.set(service.clone(), merged);
            }
        }
        true
    }

    /// Returns the instances of all services, live or not, sorted by service, ID and node.
    #[must_use]
    pub fn instances(&self) -> &Arc<[Instance]> {
        self.services.flattened()
    }

    /// Returns the instances of `service`, live or not, sorted by ID and node.
    #[must_use]
    pub fn instances_of(&self, service: &Label) -> &[Instance] {
        &self.services.get(service).instances
    }

    /// Returns whether `other` has the same instances as this directory, apart from their loads.
    #[must_use]
    pub fn has_same_instances(&self, other: &Self) -> bool {
        self.services.has_same_instances(&other.services)
    }

    /// Returns whether the node has joined its cluster. Until then, instances may be missing from the
    /// directory.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.membership.has_joined
    }

    /// Returns whether the instances of `service` are still being discovered. That is the case if a node has
    /// [marked the service as pending](crate::Registration::pending_key), and no node has an instance
    /// yet.
    ///
    /// A lookup of a pending service fails with [`LookupError::Unknown`] instead of denying that the service
    /// exists.
    #[must_use]
    pub fn is_pending(&self, service: &Label) -> bool {
        let entry = self.services.get(service);
        !entry.pending_nodes.is_empty()
            && entry.instances.iter().all(|instance| self.has_left(&instance.node))
    }

    fn has_left(&self, node: &NodeName) -> bool {
        self.membership.nodes.get(node).is_some_and(|node_info| node_info.status.has_left)
    }

    /// Returns the zone of `instance`, falling back to the zone of its node.
    #[must_use]
    pub fn instance_zone<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        let node_zone = || self.membership.nodes.get(&instance.node)?.zone.as_deref();
        instance.zone.as_deref().or_else(node_zone)
    }

    /// Returns whether `instance` is in a zone that `preference` allows. This is always true unless
    /// `preference` is [`ZonePreference::Zone`], which allows only the named zone.
    #[must_use]
    pub fn matches_zone(&self, instance: &Instance, preference: &ZonePreference) -> bool {
        match preference {
            ZonePreference::Zone(zone) => self.instance_zone(instance) == Some(zone),
            ZonePreference::Near | ZonePreference::Any => true,
        }
    }

    /// Returns the instances of `service` that pass `filter` and that suit `client_kind`. If `service` is
    /// `None`, all services are searched. The result is never empty.
    ///
    /// # Errors
    /// Returns a [`LookupError`] that says why there are no such instances. A [`ClientKind::Monitor`] always
    /// gets [`LookupError::Unknown`] until the node has joined its cluster.
    pub fn lookup(
        &self,
        client_kind: ClientKind,
        service: Option<&Label>,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, LookupError> {
        let service_instances: Vec<_> = match service {
            Some(service) => self.instances_of(service).iter().collect(),
            None => self.services.iter().collect(),
        };
        // A monitor would conclude from a partial list that the missing instances are gone.
        if !self.membership.has_joined && client_kind == ClientKind::Monitor {
            return Err(LookupError::Unknown);
        }
        let mut selected: Vec<_> =
            service_instances.iter().copied().filter(|instance| filter(instance)).collect();
        let services_with_live_instances: BTreeSet<_> =
            selected.iter().filter(|instance| instance.is_live).map(|instance| &instance.service).collect();
        selected.retain(|instance| {
            let node_info = self.membership.nodes.get(&instance.node);
            let is_fallback =
                instance.is_doubtful && !services_with_live_instances.contains(&instance.service);
            match client_kind {
                ClientKind::Caller => instance.is_live || is_fallback,
                ClientKind::Balancer => {
                    let was_lost_in_isolation =
                        node_info.is_some_and(|node_info| node_info.was_lost_in_local_isolation);
                    instance.is_live || is_fallback || instance.is_doubtful && was_lost_in_isolation
                }
                ClientKind::Monitor => !instance.is_node_address_reused && !self.has_left(&instance.node),
                ClientKind::Reader => true,
            }
        });
        if !selected.is_empty() {
            Ok(selected)
        } else if !self.membership.has_joined || service.is_some_and(|service| self.is_pending(service)) {
            Err(LookupError::Unknown)
        } else if service_instances.is_empty() {
            Err(LookupError::NoSuchService)
        } else {
            Err(LookupError::NoneLive)
        }
    }

    /// Divides this node's requests for `service` among groups of instances, according to the zone
    /// `preference`. Only instances that pass `filter` are considered.
    ///
    /// Pass the result to [`TrafficShare::choose_weighted`] to select the group for one request.
    ///
    /// # Errors
    /// Returns a [`LookupError`] if no matching instance can take requests.
    pub fn traffic_shares(
        &self,
        service: &Label,
        preference: &ZonePreference,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<TrafficShare<'_>>, LookupError> {
        let zone_and_filter =
            |instance: &Instance| self.matches_zone(instance, preference) && filter(instance);
        let selected = self.lookup(ClientKind::Caller, Some(service), zone_and_filter)?;
        if *preference != ZonePreference::Near {
            return Ok(vec![single_traffic_share(selected, self.membership.live_node_count)]);
        }
        let callers = CallersPerZone {
            own_zone: self.membership.own_zone.as_deref(),
            by_zone: &self.membership.live_nodes_by_zone,
            total_callers: self.membership.live_node_count,
        };
        Ok(split_by_zone(
            selected.into_iter().map(|instance| (self.instance_zone(instance), instance)).collect(),
            callers,
        ))
    }
}

/// If the local node has contact with no peer at all, returns the peers that it lost at the same time. The
/// result is empty if it lost fewer than [`MIN_LOST_NODES_FOR_ISOLATION`] peers at once.
///
/// When many peers disappear together, the local network is the more likely cause, and the peers are probably
/// still running.
fn peers_lost_in_local_isolation(
    nodes: &[NodeState],
    unresponsive: &UnresponsiveNodes,
) -> BTreeSet<NodeName> {
    let peers = || nodes.iter().map(|state| &state.member).filter(|member| !member.is_self);
    if peers().any(|member| is_responsive(member, unresponsive)) {
        return BTreeSet::new();
    }
    let lost_peers = || peers().filter(|member| member.standing != MemberState::Departed);
    // The time until a node is forgotten shows how recent its last contact was. A node that still counts as
    // live has no such deadline, and ranks as the most recent.
    let time_until_forgotten = |member: &Member| member.forgotten_in.unwrap_or(Duration::MAX);
    let longest_remaining = lost_peers().map(time_until_forgotten).max().unwrap_or_default();
    let lost_together = lost_peers().filter(|member| {
        time_until_forgotten(member).saturating_add(SIMULTANEOUS_CONTACT_LOSS_WINDOW) >= longest_remaining
    });
    let names: BTreeSet<_> = lost_together.map(|member| member.name.clone()).collect();
    if names.len() >= MIN_LOST_NODES_FOR_ISOLATION { names } else { BTreeSet::new() }
}
