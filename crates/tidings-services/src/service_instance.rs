//! Builds service instances from the gossiped state.
//!
//! An [`Instance`] combines the [`Registration`] that a node publishes with the failure detector's verdict on
//! that node. Together they determine whether the instance is live, not live, or doubtful (possibly live, but
//! unconfirmed).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::ser::{Serialize, SerializeStruct as _, Serializer};
use tidings_core::{Key, Member, MemberState, NodeName, NodeState, UnresponsiveNodes, Value, Version};

use crate::address_reuse::displaced_nodes;
use crate::dns_label::Label;
use crate::machine::{REMOTE_LOOPBACK_REASON, shares_loopback};
use crate::registration::{Health, Registration, load_key};

/// A running copy of a service, with its health and liveness as seen by the local node.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Instance {
    /// The name of the service, as a label. Services that Consul clients have registered may share a label,
    /// so group instances by [`service_name`](Self::service_name).
    pub service: Label,
    /// The name under which a Consul client registered the instance, in lower case. `None` if that is the
    /// label in `service`, or if the instance was registered in another way.
    pub original_name: Option<Arc<str>>,
    /// The ID of the instance, which is unique among the service's instances on the same node.
    pub id: Label,
    /// The node that registered the instance.
    pub node: NodeName,
    /// The address at which clients reach the instance.
    pub address: SocketAddr,
    /// The key-value tags of the instance, by which lookups can filter.
    pub tags: BTreeMap<String, String>,
    /// The load balancing weight. An instance receives requests in proportion to its weight.
    pub weight: u16,
    /// The instance's failure domain, such as a rack, a site or a cloud availability zone. If this is `None`,
    /// lookups use the zone of its node.
    pub zone: Option<String>,
    /// The health of the instance, as reported by its node.
    pub health: Health,
    /// Whether clients can use the instance now: its health is passing, and its node is live and responsive.
    pub is_live: bool,
    /// Whether the instance may be live, but that cannot be confirmed.
    ///
    /// The instance was last known to be passing, but its node is unreachable, does not respond, or [can no
    /// longer observe the instance](Registration::doubtful). The same applies if the local node [rejects that
    /// node's updates](UnresponsiveNodes::rejected).
    pub is_doubtful: bool,
    /// The reason why the instance is not live, or `None` if it is live.
    pub reason: Option<String>,
    /// The load of the instance, or `None` if its node reports none.
    pub load: Option<Load>,
    /// Whether a health check monitors the instance, or `None` if its node does not report this.
    pub checked: Option<bool>,
    /// Whether another node has taken over the address of the instance's node, so that requests would reach a
    /// different service.
    pub(crate) is_node_address_reused: bool,
    /// Whether the address is on another machine's loopback interface, so that requests would reach this machine.
    pub(crate) is_on_remote_loopback: bool,
    /// Whether the instance's own node has marked it as doubtful, whatever the local node thinks of that node.
    pub(crate) is_doubted_by_owner: bool,
}

/// A report of how busy an instance is, for load balancing.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Load {
    /// The number of requests that were in flight at the instance.
    pub requests: f64,
    /// A cap on the age that load balancers assume for this report, since they trust older reports less. The
    /// cap is safe because the node reports again whenever the load changes significantly, so an old report
    /// is still accurate. With `None`, the age is the full time since the report arrived.
    pub holds: Option<Duration>,
    /// The version of the write that reported this load. It distinguishes reports that have the same number
    /// of requests.
    pub version: Version,
}

impl Load {
    /// Creates a report of `requests` in flight, published by the write with this `version`.
    #[must_use]
    pub fn new(requests: f64, version: Version) -> Self {
        Self { requests, holds: None, version }
    }

    /// Parses a gossiped load report: the number of requests, optionally followed by the report's maximum
    /// assumed age (`holds`) in milliseconds.
    pub(crate) fn from_value(value: &Value, version: Version) -> Option<Self> {
        let mut numbers = value.as_str()?.split_whitespace();
        let requests: f64 = numbers.next()?.parse().ok()?;
        let max_report_age = numbers.next().and_then(|text| text.parse().ok()).map(Duration::from_millis);
        (0.0..=1e9).contains(&requests).then_some(Self { requests, holds: max_report_age, version })
    }
}

impl Instance {
    /// Creates a live instance with weight 1 and no tags.
    #[must_use]
    pub fn new(service: Label, id: Label, node: NodeName, address: SocketAddr) -> Self {
        let tags = BTreeMap::new();
        let weight = 1;
        let zone = None;
        let health = Health::Passing;
        Self {
            service,
            original_name: None,
            id,
            node,
            address,
            tags,
            weight,
            zone,
            health,
            is_live: true,
            is_doubtful: false,
            reason: None,
            load: None,
            checked: None,
            is_node_address_reused: false,
            is_on_remote_loopback: false,
            is_doubted_by_owner: false,
        }
    }

    /// Returns the name that distinguishes the instance's service from all others.
    #[must_use]
    pub fn service_name(&self) -> &str {
        self.original_name.as_deref().unwrap_or(&self.service)
    }

    /// Returns the key by which lists are sorted. It keeps each service's instances together.
    pub(crate) fn sort_key(&self) -> impl Ord {
        (&self.service, self.service_name(), &self.id, &self.node)
    }

    /// Returns whether the instance has all of the given key-value `tags`.
    #[must_use]
    pub fn has_tags(&self, tags: &[(String, String)]) -> bool {
        tags.iter().all(|(key, value)| self.tags.get(key) == Some(value))
    }

    /// Returns whether `other` has the same node, service and ID. Its other fields, such as the health, may
    /// differ.
    #[must_use]
    pub fn has_same_identity(&self, other: &Self) -> bool {
        (&self.node, &self.id, &self.service) == (&other.node, &other.id, &other.service)
    }

    /// Returns whether the instance equals `other` in every field except `load`.
    #[must_use]
    pub fn eq_ignoring_load(&self, other: &Self) -> bool {
        Self { load: None, ..self.clone() } == Self { load: None, ..other.clone() }
    }
}

/// Serialises the instance with the field names of the HTTP API.
impl Serialize for Instance {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Instance", 15)?;
        fields.serialize_field("service", &self.service)?;
        match self.original_name.as_deref() {
            Some(name) => fields.serialize_field("original_name", name)?,
            None => fields.skip_field("original_name")?,
        }
        fields.serialize_field("id", &self.id)?;
        fields.serialize_field("node", self.node.as_str())?;
        fields.serialize_field("address", &self.address.ip())?;
        fields.serialize_field("port", &self.address.port())?;
        fields.serialize_field("tags", &self.tags)?;
        fields.serialize_field("weight", &self.weight)?;
        fields.serialize_field("zone", &self.zone)?;
        fields.serialize_field("health", &self.health)?;
        fields.serialize_field("live", &self.is_live)?;
        if self.is_doubtful {
            fields.serialize_field("doubtful", &true)?;
        } else {
            fields.skip_field("doubtful")?;
        }
        match &self.reason {
            Some(reason) => fields.serialize_field("reason", reason)?,
            None => fields.skip_field("reason")?,
        }
        match &self.load {
            Some(load) => fields.serialize_field("load", &load.requests)?,
            None => fields.skip_field("load")?,
        }
        match &self.checked {
            Some(checked) => fields.serialize_field("checked", checked)?,
            None => fields.skip_field("checked")?,
        }
        fields.end()
    }
}

/// Everything about a node, apart from its name and keys, that determines its instances. As long as this
/// stays the same, an instance only changes when one of its keys does.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OwnerStatus {
    ip: IpAddr,
    pub(crate) has_left: bool,
    unavailability_reason: Option<&'static str>,
    is_rejected: bool,
    is_stale: bool,
    is_displaced: bool,
    shares_loopback: bool,
}

/// Returns the IP address that the local node advertises, if it is among `members`.
pub(crate) fn local_ip<'a>(mut members: impl Iterator<Item = &'a Member>) -> Option<IpAddr> {
    members.find(|member| member.is_self).map(|member| member.address.ip())
}

impl OwnerStatus {
    pub(crate) fn new(
        member: &Member,
        unresponsive: &UnresponsiveNodes,
        displaced: &BTreeSet<&NodeName>,
        local_ip: Option<IpAddr>,
    ) -> Self {
        Self {
            ip: member.address.ip(),
            has_left: member.standing == MemberState::Departed,
            unavailability_reason: unavailability_reason(member, unresponsive),
            is_rejected: unresponsive.rejected.binary_search(&member.name).is_ok(),
            is_stale: unresponsive.is_stale(&member.name),
            is_displaced: displaced.contains(&member.name),
            shares_loopback: local_ip.is_none_or(|local_ip| shares_loopback(local_ip, member.address.ip())),
        }
    }

    /// Returns whether the node has stopped responding without announcing that it leaves.
    fn may_still_be_running(&self) -> bool {
        !self.has_left && self.unavailability_reason.is_some()
    }
}

/// Returns the instances that `nodes` have registered, sorted by service, ID and node.
///
/// The instances of `unresponsive` nodes are not live, because these nodes do not respond or their keys are
/// [stale](UnresponsiveNodes::is_stale).
#[must_use]
pub fn collect_instances(nodes: &[NodeState], unresponsive: &UnresponsiveNodes) -> Vec<Instance> {
    let displaced = displaced_nodes(nodes.iter().map(|state| &state.member), unresponsive);
    let local_ip = local_ip(nodes.iter().map(|state| &state.member));
    let mut instances = Vec::new();
    for state in nodes {
        let owner = OwnerStatus::new(&state.member, unresponsive, &displaced, local_ip);
        for (key, entry) in &state.entries {
            let read_load = |load_key: &Key| {
                state.entries.get(load_key).and_then(|entry| Load::from_value(&entry.value, entry.version))
            };
            instances.extend(parse_instance(&state.member.name, &owner, key, &entry.value, read_load));
        }
    }
    instances.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    instances
}

/// Returns the live `instances`. If none is live, returns the doubtful ones instead: those that were last
/// known to be healthy, but cannot be confirmed.
pub(crate) fn live_or_else_doubtful_instances<'a>(
    instances: impl IntoIterator<Item = &'a Instance>,
) -> impl Iterator<Item = &'a Instance> {
    let candidates: Vec<_> = instances.into_iter().collect();
    let has_live = candidates.iter().any(|instance| instance.is_live);
    candidates.into_iter().filter(move |instance| instance.is_live || !has_live && instance.is_doubtful)
}

/// Returns whether `member` is live and responds to other nodes.
pub(crate) fn is_responsive(member: &Member, unresponsive: &UnresponsiveNodes) -> bool {
    unavailability_reason(member, unresponsive).is_none()
}

/// Returns the reason why `member` should get no requests, or `None` if it is live and responsive.
fn unavailability_reason(member: &Member, unresponsive: &UnresponsiveNodes) -> Option<&'static str> {
    match member.standing {
        MemberState::Unreachable => Some("its node is unreachable"),
        MemberState::Departed => Some("its node has departed"),
        MemberState::Live if !member.is_self && unresponsive.excludes(&member.name) => {
            Some("its node is suspected (not responding)")
        }
        MemberState::Live => None,
    }
}

/// Builds the instance that `node` registers under `key`. Returns `None` if `value` is not a valid
/// registration. `read_load` returns the node's load report under a given key.
pub(crate) fn parse_instance(
    node: &NodeName,
    owner: &OwnerStatus,
    key: &Key,
    value: &Value,
    read_load: impl FnOnce(&Key) -> Option<Load>,
) -> Option<Instance> {
    let (service, id) = Registration::parse_key(key.as_str())?;
    let Registration { address, port, tags, weight, zone, health, doubtful, reason, checked, .. } =
        Registration::from_value(value)?;
    let load = read_load(&load_key(&service, &id));
    let ip = address.unwrap_or(owner.ip);
    let reason = owner.unavailability_reason.map(str::to_owned).or(match health {
        Health::Passing if owner.is_rejected => Some(
            "its health may be stale, because this node rejects updates from the instance's node".to_owned(),
        ),
        Health::Passing if owner.is_stale => Some(
            "its health may be stale, because the latest updates from its node may not have arrived"
                .to_owned(),
        ),
        Health::Passing if doubtful => {
            Some(reason.unwrap_or_else(|| {
                "its node cannot determine the instance's health at the moment".to_owned()
            }))
        }
        Health::Passing => None,
        Health::Failing => {
            Some(reason.unwrap_or_else(|| "it was marked as failing, with no reason given".to_owned()))
        }
        Health::Maintenance => Some(reason.unwrap_or_else(|| "it is in maintenance".to_owned())),
    });
    let is_unobserved = (doubtful || owner.is_stale) && owner.unavailability_reason.is_none();
    let mut instance = Instance {
        original_name: Registration::original_name(&service, value).map(Arc::from),
        service,
        id,
        node: node.clone(),
        address: (ip, port).into(),
        tags,
        weight,
        zone,
        health,
        is_live: reason.is_none(),
        is_doubtful: health == Health::Passing && (is_unobserved || owner.may_still_be_running()),
        reason,
        load,
        checked,
        is_node_address_reused: false,
        is_on_remote_loopback: false,
        is_doubted_by_owner: doubtful,
    };
    if owner.is_displaced && ip == owner.ip {
        instance.is_doubtful = false;
        instance.is_node_address_reused = true;
        // Clients tell a retired instance from a lost one by its reason.
        if !owner.has_left {
            instance.reason = Some("another node has taken over its node's address".to_owned());
        }
    }
    if !owner.shares_loopback && ip.to_canonical().is_loopback() {
        instance.is_live = false;
        instance.is_doubtful = false;
        instance.is_on_remote_loopback = true;
        instance.reason.get_or_insert_with(|| REMOTE_LOOPBACK_REASON.to_owned());
    }
    Some(instance)
}
