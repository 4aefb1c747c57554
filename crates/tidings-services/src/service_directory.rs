//! The service catalogue of one node, and the rules for which instances a lookup returns.
//!
//! A [`Directory`] is an immutable snapshot of the gossiped state, so a lookup needs no network round trip.
//! The library, the HTTP API and DNS all look up instances here, which keeps their answers consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_core::{NodeName, NodeState, UnresponsiveNodes};

use crate::dns_label::Label;
use crate::instance_index::InstanceIndex;
use crate::isolation::Isolation;
use crate::membership::{LookupState, Membership};
use crate::node_description::NodeDescription;
use crate::rendezvous_ring::Ring;
use crate::service_entry::Contribution;
use crate::service_instance::Instance;
use crate::service_name::ServiceName;
use crate::zone_routing::{TrafficShare, ZonePreference, single_traffic_share, split_by_zone};

/// A snapshot of the service instances that a node knows, which answers lookups.
///
/// Use [`lookup`](Self::lookup) to list the instances that a client should see, and
/// [`traffic_shares`](Self::traffic_shares) to divide requests among zones.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Directory {
    services: InstanceIndex,
    membership: Membership,
}

/// The kind of client that looks up instances, which determines the instances that [`Directory::lookup`]
/// returns. An instance is "doubtful" if it was last known to be healthy, but that cannot be confirmed.
///
/// | The instance | `Caller` | `Balancer` | `Monitor` | `Reader` |
/// |---|---|---|---|---|
/// | is live | yes | yes | yes | yes |
/// | is doubtful, and no other instance is live | yes | yes | yes | yes |
/// | is doubtful, because this node is [cut off](LookupState::CutOff) | if none is live | yes | yes | yes |
/// | is doubtful, and other instances are live | no | no | yes | yes |
/// | is failing or in maintenance | no | no | yes | yes |
/// | belongs to a node that has left | no | no | no | yes |
/// | is at an address that another node has taken over | no | no | no | yes |
/// | is at a loopback address of another machine | no | no | no | yes |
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
    /// The result is not known yet, so try again later. Either the local node is starting or stopping, or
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
    /// The name is the label of [several services](Directory::names_with_label), and the exact name of none.
    #[error("the name matches several services that Consul clients have registered under different names")]
    Ambiguous,
}

/// How likely an instance is to serve requests, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Confidence {
    Unusable,
    Doubtful,
    /// The instance is doubtful only because the local node is cut off.
    PresumedLive,
    Live,
}

impl Directory {
    /// Builds a directory from the state of all `nodes`.
    ///
    /// The instances of `unresponsive` nodes are not live. `descriptions` supplies the zone of each node.
    /// `has_joined` says whether the local node has joined its cluster, and therefore knows all nodes.
    ///
    /// Whether the local node is cut off can only be estimated from these arguments. A caller that keeps a
    /// [`ContactHistory`](crate::ContactHistory) should use [`with_membership`](Self::with_membership).
    #[must_use]
    pub fn new(
        nodes: &[NodeState],
        unresponsive: &UnresponsiveNodes,
        descriptions: &BTreeMap<NodeName, NodeDescription>,
        has_joined: bool,
    ) -> Self {
        let members = nodes.iter().map(|state| &state.member);
        let isolation = Isolation::estimate(members.clone(), unresponsive);
        let membership = Membership::new(members, unresponsive, descriptions, has_joined, &isolation);
        Self::with_membership(nodes, unresponsive, membership)
    }

    /// Builds a directory from the state of all `nodes`, and a `membership` of the same nodes.
    #[must_use]
    pub fn with_membership(
        nodes: &[NodeState],
        unresponsive: &UnresponsiveNodes,
        membership: Membership,
    ) -> Self {
        Self { services: InstanceIndex::new(nodes, unresponsive), membership }
    }

    /// Brings the directory up to date without rebuilding the services that have not changed. Other holders
    /// of the `Arc` keep their snapshot, and the `Arc` stays the same if nothing has changed.
    ///
    /// `changes` lists each changed service, with the nodes that have written or deleted a key of that
    /// service. `partial` must be built from all current nodes, but only needs the keys that the listed nodes
    /// have for the listed services.
    ///
    /// Returns `false`, and changes nothing, if the nodes themselves have changed. Use
    /// [`update`](Self::update) in that case.
    #[must_use]
    pub fn try_update(
        self: &mut Arc<Self>,
        changes: &BTreeMap<Label, BTreeSet<NodeName>>,
        partial: &Self,
    ) -> bool {
        if self.membership != partial.membership {
            return false;
        }
        self.update(changes.clone(), &BTreeSet::new(), partial.clone());
        true
    }

    /// Brings the directory up to date like [`try_update`](Self::try_update), even if nodes have changed.
    /// `partial` must also have all service keys of `changed_nodes`, which must include the new nodes.
    ///
    /// Returns the services whose instances, or the nodes of whose instances, have changed. A change of the
    /// [`LookupState`] affects the lookups of all other services too.
    pub fn update(
        self: &mut Arc<Self>,
        mut changes: BTreeMap<Label, BTreeSet<NodeName>>,
        changed_nodes: &BTreeSet<NodeName>,
        partial: Self,
    ) -> BTreeSet<Label> {
        let mut services = self.services.clone();
        let mut affected = BTreeSet::new();
        for node in changed_nodes {
            for service in self.services.services_of(node).chain(partial.services.services_of(node)) {
                changes.entry(service.clone()).or_default().insert(node.clone());
            }
        }
        for (service, owners) in changes {
            let entry = partial.services.get(&service);
            if services.replace_contributions(&service, &owners, |node| entry.contribution_of(node).cloned())
            {
                affected.insert(service);
            }
        }
        // A node's status can change without any of its keys, for example when it falls silent.
        let mut status_changes = BTreeMap::<Label, BTreeSet<NodeName>>::new();
        for node in self.membership.differing_nodes(&partial.membership) {
            for service in services.services_of(node) {
                status_changes.entry(service.clone()).or_default().insert(node.clone());
            }
        }
        let with_old_statuses = services.clone();
        for (service, owners) in status_changes {
            services.replace_contributions(&service, &owners, |node| {
                let status = partial.membership.nodes().get(node)?.owner.clone();
                Some(Contribution {
                    status,
                    ..with_old_statuses.get(&service).contribution_of(node)?.clone()
                })
            });
            affected.insert(service);
        }
        if !affected.is_empty() || self.membership != partial.membership {
            *self = Arc::new(Self { services, membership: partial.membership });
        }
        affected
    }

    /// Iterates over the services of which any node has a key, sorted by name. Unlike
    /// [`instances`](Self::instances), this parses no registration.
    pub fn service_names(&self) -> impl Iterator<Item = &Label> {
        self.services.names()
    }

    /// Returns the instances of all services, live or not, sorted by service, ID and node.
    #[must_use]
    pub fn instances(&self) -> &Arc<[Instance]> {
        self.services.flattened()
    }

    /// Returns the instances of `service`, live or not, sorted by ID and node. The result is empty if the
    /// label is [ambiguous](LookupError::Ambiguous).
    #[must_use]
    pub fn instances_of(&self, service: &Label) -> &[Instance] {
        self.instances_named(&service.clone().into()).unwrap_or_default()
    }

    /// Returns the instances of one service, live or not, sorted by ID and node.
    ///
    /// An exact match of `name` wins. Otherwise, a label stands for the only service that has that label.
    ///
    /// # Errors
    /// Returns [`LookupError::Ambiguous`] if `name` is the label of several services, and the name of none.
    pub fn instances_named(&self, name: &ServiceName) -> Result<&[Instance], LookupError> {
        let entry = self.services.get(name.label());
        let exact_matches = entry.instances_named(name.as_str());
        if !exact_matches.is_empty() || !name.is_label() {
            return Ok(exact_matches);
        }
        match entry.instances() {
            [first, .., last] if first.original_name != last.original_name => Err(LookupError::Ambiguous),
            instances => Ok(instances),
        }
    }

    /// Iterates over the names of the services whose instances are stored under `label`, in order.
    pub fn names_with_label(&self, label: &Label) -> impl Iterator<Item = &str> + use<'_> {
        let services =
            self.services.get(label).instances().chunk_by(|a, b| a.original_name == b.original_name);
        services.map(|instances| instances[0].service_name())
    }

    /// Returns whether `other` has the same instances as this directory, apart from their loads.
    #[must_use]
    pub fn has_same_instances(&self, other: &Self) -> bool {
        self.services.has_same_instances(&other.services)
    }

    /// Returns the nodes, and the [`LookupState`] of the local node.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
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
        entry.pending_nodes().next().is_some()
            && entry.instances().iter().all(|instance| self.has_left(&instance.node))
    }

    fn has_left(&self, node: &NodeName) -> bool {
        self.membership.nodes().get(node).is_some_and(|status| status.has_left)
    }

    /// Returns the zone of `instance`, falling back to the zone of its node.
    #[must_use]
    pub fn instance_zone<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        let node_zone = || self.membership.nodes().get(&instance.node)?.zone.as_deref();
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
    /// gets [`LookupError::Unknown`] while the node is starting or stopping.
    pub fn lookup(
        &self,
        client_kind: ClientKind,
        service: Option<&Label>,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, LookupError> {
        self.lookup_named(client_kind, service.cloned().map(ServiceName::from).as_ref(), filter)
    }

    /// Does the same as [`lookup`](Self::lookup), for a name that need not be a label.
    ///
    /// # Errors
    /// Fails like [`lookup`](Self::lookup).
    pub fn lookup_named(
        &self,
        client_kind: ClientKind,
        service: Option<&ServiceName>,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, LookupError> {
        let service_instances: Vec<_> = match service {
            Some(service) => self.instances_named(service)?.iter().collect(),
            None => self.services.iter().collect(),
        };
        let is_partial = !self.has_joined() || self.membership.state() == LookupState::Stopping;
        // A monitor would conclude from a partial list that the missing instances are gone.
        if is_partial && client_kind == ClientKind::Monitor {
            return Err(LookupError::Unknown);
        }
        let mut selected: Vec<_> =
            service_instances.iter().copied().filter(|instance| filter(instance)).collect();
        let mut best_by_service = BTreeMap::new();
        for instance in &selected {
            let best = best_by_service.entry(instance.service_name()).or_insert(Confidence::Unusable);
            *best = self.confidence(instance).max(*best);
        }
        selected.retain(|instance| {
            let confidence = self.confidence(instance);
            let is_best =
                confidence != Confidence::Unusable && confidence == best_by_service[instance.service_name()];
            match client_kind {
                ClientKind::Caller => is_best,
                ClientKind::Balancer => is_best || confidence == Confidence::PresumedLive,
                ClientKind::Monitor => {
                    !instance.is_node_address_reused
                        && !instance.is_on_remote_loopback
                        && !self.has_left(&instance.node)
                }
                ClientKind::Reader => true,
            }
        });
        if !selected.is_empty() {
            Ok(selected)
        } else if is_partial || service.is_some_and(|service| self.is_pending(service.label())) {
            Err(LookupError::Unknown)
        } else if service_instances.is_empty() {
            Err(LookupError::NoSuchService)
        } else {
            Err(LookupError::NoneLive)
        }
    }

    fn confidence(&self, instance: &Instance) -> Confidence {
        if instance.is_live {
            Confidence::Live
        } else if !instance.is_doubtful {
            Confidence::Unusable
        } else if self.membership.is_cut_off_from(&instance.node) && !instance.is_doubted_by_owner {
            Confidence::PresumedLive
        } else {
            Confidence::Doubtful
        }
    }

    /// Returns a ring that assigns keys to the instances of `service` that pass `filter`.
    ///
    /// The ring has the instances that a [`ClientKind::Balancer`] gets, so a node that is
    /// [cut off](LookupState::CutOff) keeps its last mapping.
    ///
    /// # Errors
    /// Returns a [`LookupError`] if no matching instance can take requests.
    pub fn ring(
        &self,
        service: &Label,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Ring<Instance>, LookupError> {
        self.ring_named(&service.clone().into(), filter)
    }

    /// Does the same as [`ring`](Self::ring), for a name that need not be a label.
    ///
    /// # Errors
    /// Fails like [`ring`](Self::ring).
    pub fn ring_named(
        &self,
        service: &ServiceName,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Ring<Instance>, LookupError> {
        let instances = self.lookup_named(ClientKind::Balancer, Some(service), filter)?;
        Ok(Ring::from_all_instances(instances).with_completeness(self.has_joined()))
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
        self.traffic_shares_named(&service.clone().into(), preference, filter)
    }

    /// Does the same as [`traffic_shares`](Self::traffic_shares), for a name that need not be a label.
    ///
    /// # Errors
    /// Fails like [`traffic_shares`](Self::traffic_shares).
    pub fn traffic_shares_named(
        &self,
        service: &ServiceName,
        preference: &ZonePreference,
        filter: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<TrafficShare<'_>>, LookupError> {
        let zone_and_filter =
            |instance: &Instance| self.matches_zone(instance, preference) && filter(instance);
        let selected = self.lookup_named(ClientKind::Caller, Some(service), zone_and_filter)?;
        let callers = self.membership.callers_per_zone();
        if *preference != ZonePreference::Near {
            return Ok(vec![single_traffic_share(selected, callers.total_callers)]);
        }
        Ok(split_by_zone(
            selected.into_iter().map(|instance| (self.instance_zone(instance), instance)).collect(),
            callers,
        ))
    }
}
