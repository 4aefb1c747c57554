//! What a node knows of all services, and which instances it names to whom.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Member, MemberState, NodeName, NodeState, UnresponsiveNodes};

use crate::description::NodeDescription;
use crate::instance::{Instance, collect_instances, is_responsive};
use crate::label::Label;
use crate::registration::Registration;
use crate::zone_routing::{CallerCounts, TrafficShare, ZonePreference, single_share, split_by_zone};

/// What a node knows of the services of its cluster. Whoever names instances asks it, so that all name the same ones.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Directory {
    instances: Arc<[Instance]>,
    has_joined: bool,
    /// The services whose instances are not known yet.
    pending_services: BTreeSet<Label>,
    nodes: BTreeMap<NodeName, NodeInfo>,
    /// The zone of this node, and how many live nodes there are in each zone, and in all.
    own_zone: Option<String>,
    live_nodes_by_zone: BTreeMap<String, usize>,
    live_node_count: usize,
}

/// What counts of a node here.
#[derive(Debug, Clone, PartialEq)]
struct NodeInfo {
    zone: Option<String>,
    has_left: bool,
    /// Whether this node lost contact with it when it lost contact with all others.
    was_lost_in_isolation: bool,
}

/// Who asks for instances. What is said of an instance depends on what they do with it:
///
/// | the instance | `Caller` | `Balancer` | `Monitor` | `Reader` |
/// |---|---|---|---|---|
/// | is live | yes | yes | yes | yes |
/// | is doubtful, and no other is live | yes | yes | yes | yes |
/// | is doubtful, and this node lost contact with all others at once | no | yes | yes | yes |
/// | is doubtful, and others are live | no | no | yes | yes |
/// | fails, or is in maintenance | no | no | yes | yes |
/// | belongs to a node that has left | no | no | no | yes |
/// | is at an address that another node has taken | no | no | no | yes |
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientKind {
    /// Sends requests to any of them.
    Caller,
    /// Finds out for itself which of them answer, as `HAProxy` does.
    Balancer,
    /// Wants to know which ones fail, as Prometheus does.
    Monitor,
    /// Wants to see what is known.
    Reader,
}

/// Why no instance is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum LookupError {
    /// The node has not joined its cluster yet. Others may have instances that it does not know. Or the service is
    /// [pending](Directory::is_pending).
    #[error(
        "the node has not joined its cluster yet, or the instances of the service are still being discovered"
    )]
    Unknown,
    /// No node has registered such a service.
    #[error("no such service is registered")]
    NoSuchService,
    /// There are instances, and none that was asked for is live.
    #[error("no instance that was asked for is live")]
    NoneLive,
}

/// Nodes that were last heard of within this time were lost at once.
const SIMULTANEOUS_LOSS_WINDOW: Duration = Duration::from_secs(30);
/// From how many other nodes on it is likelier that this one is cut off than that all of them crashed at once. A smaller
/// cluster may have lost a zone.
const MIN_LOST_NODES_FOR_ISOLATION: usize = 3;

impl Directory {
    /// What the node knows that has these `nodes`, and that heard nothing of those in `silence`. `about` has the zones of
    /// nodes. `has_joined` says whether it knows all nodes.
    #[must_use]
    pub fn new(
        nodes: &[NodeState],
        silence: &UnresponsiveNodes,
        about: &BTreeMap<NodeName, NodeDescription>,
        has_joined: bool,
    ) -> Self {
        let out_of_sight = nodes_lost_in_isolation(nodes, silence);
        let mut new =
            Self { instances: collect_instances(nodes, silence).into(), has_joined, ..Self::default() };
        new.pending_services = find_pending_services(nodes, &new.instances);
        for NodeState { member, .. } in nodes {
            let zone = about.get(&member.name).and_then(|about| about.zone.clone());
            if is_responsive(member, silence) {
                new.live_node_count += 1;
                if let Some(zone) = &zone {
                    *new.live_nodes_by_zone.entry(zone.clone()).or_default() += 1;
                }
            }
            if member.is_self {
                new.own_zone.clone_from(&zone);
            }
            let has_left = member.standing == MemberState::Departed;
            let is_out_of_sight = out_of_sight.contains(&member.name);
            new.nodes.insert(
                member.name.clone(),
                NodeInfo { zone, has_left, was_lost_in_isolation: is_out_of_sight },
            );
        }
        new
    }

    /// The instances of all services, live or not, sorted by service, ID and node.
    #[must_use]
    pub fn instances(&self) -> &Arc<[Instance]> {
        &self.instances
    }

    /// Whether the node has joined its cluster. Before that, there may be instances that it does not know.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Whether a node has [announced](Registration::pending_key) that it is still finding out which instances `service` has,
    /// and no node has registered any. A lookup then fails with [`LookupError::Unknown`] instead of denying that the service exists.
    #[must_use]
    pub fn is_pending(&self, service: &Label) -> bool {
        self.pending_services.contains(service)
    }

    /// The zone of an instance: its own one, or else that of its node.
    #[must_use]
    pub fn instance_zone<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        let of_node = || self.nodes.get(&instance.node)?.zone.as_deref();
        instance.zone.as_deref().or_else(of_node)
    }

    /// Whether `within` lets an instance be chosen. If it stands for no certain zone, it does.
    #[must_use]
    pub fn matches_zone(&self, instance: &Instance, within: &ZonePreference) -> bool {
        match within {
            ZonePreference::Zone(zone) => self.instance_zone(instance) == Some(zone),
            ZonePreference::Near | ZonePreference::Any => true,
        }
    }

    /// Those instances of `service`, or of all services, that `to` is told of, and that `fits` takes. There is at least
    /// one.
    ///
    /// # Errors
    /// There is none: [`LookupError`] says why.
    pub fn lookup(
        &self,
        to: ClientKind,
        service: Option<&Label>,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, LookupError> {
        let is_of = |one: &&Instance| service.is_none_or(|service| one.service == *service);
        let all: Vec<_> = self.instances.iter().filter(is_of).collect();
        // A part of what there is tells a monitor that the rest is gone.
        if !self.has_joined && to == ClientKind::Monitor {
            return Err(LookupError::Unknown);
        }
        let mut named: Vec<_> = all.iter().copied().filter(|one| fits(one)).collect();
        let live: BTreeSet<_> = named.iter().filter(|one| one.is_live).map(|one| &one.service).collect();
        named.retain(|one| {
            let seat = self.nodes.get(&one.node);
            let is_last = one.is_doubtful && !live.contains(&one.service);
            match to {
                ClientKind::Caller => one.is_live || is_last,
                ClientKind::Balancer => {
                    let is_out_of_sight = seat.is_some_and(|seat| seat.was_lost_in_isolation);
                    one.is_live || is_last || one.is_doubtful && is_out_of_sight
                }
                ClientKind::Monitor => !one.is_displaced && !seat.is_some_and(|seat| seat.has_left),
                ClientKind::Reader => true,
            }
        });
        if !named.is_empty() {
            Ok(named)
        } else if !self.has_joined || service.is_some_and(|service| self.is_pending(service)) {
            Err(LookupError::Unknown)
        } else if all.is_empty() {
            Err(LookupError::NoSuchService)
        } else {
            Err(LookupError::NoneLive)
        }
    }

    /// The instances of `service` to which this node's requests go, and which part of them each takes. [`TrafficShare::choose_weighted`]
    /// chooses one of these portions.
    ///
    /// # Errors
    /// There is none: [`LookupError`] says why.
    pub fn traffic_shares(
        &self,
        service: &Label,
        within: &ZonePreference,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<TrafficShare<'_>>, LookupError> {
        let fits = |one: &Instance| self.matches_zone(one, within) && fits(one);
        let named = self.lookup(ClientKind::Caller, Some(service), fits)?;
        if *within != ZonePreference::Near {
            return Ok(vec![single_share(named, self.live_node_count)]);
        }
        let callers = CallerCounts {
            own_zone: self.own_zone.as_deref(),
            by_zone: &self.live_nodes_by_zone,
            total: self.live_node_count,
        };
        Ok(split_by_zone(named.into_iter().map(|one| (self.instance_zone(one), one)).collect(), callers))
    }
}

/// The nodes with which this one lost contact at once, if it has none with any other node. If they are many, its own network
/// is the likelier cause, and they most likely run.
fn nodes_lost_in_isolation(nodes: &[NodeState], silence: &UnresponsiveNodes) -> BTreeSet<NodeName> {
    let others = || nodes.iter().map(|state| &state.member).filter(|member| !member.is_self);
    if others().any(|member| is_responsive(member, silence)) {
        return BTreeSet::new();
    }
    let lost = || others().filter(|member| member.standing != MemberState::Departed);
    // The later a node was heard of, the longer it takes until it is forgotten. One that is taken for live was heard of
    // just now.
    let left = |member: &Member| member.forgotten_in.unwrap_or(Duration::MAX);
    let last = lost().map(left).max().unwrap_or_default();
    let at_once = lost().filter(|member| left(member).saturating_add(SIMULTANEOUS_LOSS_WINDOW) >= last);
    let names: BTreeSet<_> = at_once.map(|member| member.name.clone()).collect();
    if names.len() >= MIN_LOST_NODES_FOR_ISOLATION { names } else { BTreeSet::new() }
}

/// The services that are marked as pending and have no instances. Nodes that have left count for neither.
fn find_pending_services(nodes: &[NodeState], instances: &[Instance]) -> BTreeSet<Label> {
    let present = || nodes.iter().filter(|state| state.member.standing != MemberState::Departed);
    let keys = present().flat_map(|state| state.entries.keys());
    let mut pending: BTreeSet<_> =
        keys.filter_map(|key| Registration::parse_pending_key(key.as_str())).collect();
    if !pending.is_empty() {
        let names: BTreeSet<_> = present().map(|state| &state.member.name).collect();
        for instance in instances.iter().filter(|instance| names.contains(&instance.node)) {
            pending.remove(&instance.service);
        }
    }
    pending
}
