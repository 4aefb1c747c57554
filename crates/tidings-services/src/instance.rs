//! The instances of services that a node knows, including its own.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::ser::{Serialize, SerializeStruct as _, Serializer};
use tidings_core::{
    Key, Member, MemberState, NodeName, NodeState, UnresponsiveNodes, Value, Version, VersionedValue,
};

use crate::displaced::displaced_nodes;
use crate::label::Label;
use crate::registration::{Health, Registration, load_key};

/// A running copy of a service, as a node knows it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Instance {
    /// The name of the service.
    pub service: Label,
    /// The ID of the instance. No other instance of the service at the same node has it.
    pub id: Label,
    /// The node that registered it.
    pub node: NodeName,
    /// The address at which clients reach it.
    pub address: SocketAddr,
    /// Its tags, which say more about it.
    pub tags: BTreeMap<String, String>,
    /// Its weight: how much of the load it takes, in proportion to the weights of the others.
    pub weight: u16,
    /// Its failure domain: a rack, a site, or a zone of a cloud.
    pub zone: Option<String>,
    /// Its health, as its node reports it.
    pub health: Health,
    /// Whether clients can use it now, as far as is known: its health is passing, and its node runs and answers.
    pub is_live: bool,
    /// Whether it is unknown if the instance is live. It was last known to be passing, but its node is unreachable, does not
    /// answer, [can no longer observe it](Registration::doubtful), or sends updates that are
    /// [rejected](UnresponsiveNodes::rejected).
    pub is_doubtful: bool,
    /// Why it is not live. `None` if it is.
    pub reason: Option<String>,
    /// Its load, if its node reports one.
    pub load: Option<Load>,
    /// Whether something checks its health. `None` if its node does not say.
    pub checked: Option<bool>,
    /// Whether another node has taken the address of its node, so that something else would answer in its place.
    pub(crate) is_displaced: bool,
}

/// The load of an instance.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Load {
    /// How many requests it had under way.
    pub requests: f64,
    /// How old the number can be at most, however long ago it came. A node reports a new number when the load changes
    /// much, so the last one holds until then. `None` if this is not known: then the number ages from when it came.
    pub holds: Option<Duration>,
    /// The version of the write that reported this load. Each new load has another one.
    pub version: Version,
}

impl Load {
    /// A load of `requests` under way, reported by the write of this `version`.
    #[must_use]
    pub fn new(requests: f64, version: Version) -> Self {
        Self { requests, holds: None, version }
    }

    /// Reads the value of a load: the number of requests, and perhaps `holds` in milliseconds.
    fn from_value(value: &Value, version: Version) -> Option<Self> {
        let mut numbers = value.as_str()?.split_whitespace();
        let requests: f64 = numbers.next()?.parse().ok()?;
        let holds = numbers.next().and_then(|text| text.parse().ok()).map(Duration::from_millis);
        (0.0..=1e9).contains(&requests).then_some(Self { requests, holds, version })
    }
}

impl Instance {
    /// A live instance of weight 1 without tags.
    #[must_use]
    pub fn new(service: Label, id: Label, node: NodeName, address: SocketAddr) -> Self {
        let tags = BTreeMap::new();
        let weight = 1;
        let zone = None;
        let health = Health::Passing;
        Self {
            service,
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
            is_displaced: false,
        }
    }

    /// Whether the instance has all these tags.
    #[must_use]
    pub fn has_tags(&self, tags: &[(String, String)]) -> bool {
        tags.iter().all(|(key, value)| self.tags.get(key) == Some(value))
    }

    /// Whether `other` is the same instance, at the same or another time.
    #[must_use]
    pub fn has_same_identity(&self, other: &Self) -> bool {
        (&self.node, &self.id, &self.service) == (&other.node, &other.id, &other.service)
    }

    /// Whether the instance differs from `other` in nothing but the load.
    #[must_use]
    pub fn eq_ignoring_load(&self, other: &Self) -> bool {
        Self { load: None, ..self.clone() } == Self { load: None, ..other.clone() }
    }
}

/// Under the names that it has over HTTP.
impl Serialize for Instance {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut all = to.serialize_struct("Instance", 14)?;
        all.serialize_field("service", &self.service)?;
        all.serialize_field("id", &self.id)?;
        all.serialize_field("node", self.node.as_str())?;
        all.serialize_field("address", &self.address.ip())?;
        all.serialize_field("port", &self.address.port())?;
        all.serialize_field("tags", &self.tags)?;
        all.serialize_field("weight", &self.weight)?;
        all.serialize_field("zone", &self.zone)?;
        all.serialize_field("health", &self.health)?;
        all.serialize_field("live", &self.is_live)?;
        if self.is_doubtful {
            all.serialize_field("doubtful", &true)?;
        } else {
            all.skip_field("doubtful")?;
        }
        match &self.reason {
            Some(reason) => all.serialize_field("reason", reason)?,
            None => all.skip_field("reason")?,
        }
        match &self.load {
            Some(load) => all.serialize_field("load", &load.requests)?,
            None => all.skip_field("load")?,
        }
        match &self.checked {
            Some(checked) => all.serialize_field("checked", checked)?,
            None => all.skip_field("checked")?,
        }
        all.end()
    }
}

/// The instances that `nodes` have registered, sorted by service, ID and node. Those of the nodes in `silence` are not
/// live, since these nodes do not answer, or their keys are [stale](UnresponsiveNodes::is_stale).
#[must_use]
pub fn collect_instances(nodes: &[NodeState], silence: &UnresponsiveNodes) -> Vec<Instance> {
    let displaced = displaced_nodes(nodes.iter().map(|state| &state.member), silence);
    let mut all = Vec::new();
    for state in nodes {
        for mut instance in
            state.entries.iter().filter_map(|(key, shown)| parse_instance(state, key, shown, silence))
        {
            if displaced.contains(&state.member.name) && instance.address.ip() == state.member.address.ip() {
                instance.is_doubtful = false;
                instance.is_displaced = true;
                instance.reason = Some("another node has taken its node's address".to_owned());
            }
            all.push(instance);
        }
    }
    all.sort_by(|a, b| (&a.service, &a.id, &a.node).cmp(&(&b.service, &b.id, &b.node)));
    all
}

/// The live ones of `instances`, or the doubtful ones if none is live.
pub(crate) fn usable_instances<'a>(
    instances: impl IntoIterator<Item = &'a Instance>,
) -> impl Iterator<Item = &'a Instance> {
    let all: Vec<_> = instances.into_iter().collect();
    let has_live = all.iter().any(|one| one.is_live);
    all.into_iter().filter(move |one| one.is_live || !has_live && one.is_doubtful)
}

/// Whether `member` runs and answers.
pub(crate) fn is_responsive(member: &Member, silence: &UnresponsiveNodes) -> bool {
    unavailability_reason(member, silence).is_none()
}

/// Whether `member` does not answer, and has not said that it leaves.
fn may_still_be_running(member: &Member, silence: &UnresponsiveNodes) -> bool {
    member.standing != MemberState::Departed && !is_responsive(member, silence)
}

/// Why no request should go to `member`. `None` if it runs and answers.
fn unavailability_reason(member: &Member, silence: &UnresponsiveNodes) -> Option<&'static str> {
    match member.standing {
        MemberState::Unreachable => Some("its node is unreachable"),
        MemberState::Departed => Some("its node has left"),
        MemberState::Live if !member.is_self && silence.excludes(&member.name) => {
            Some("its node does not answer")
        }
        MemberState::Live => None,
    }
}

fn parse_instance(
    state: &NodeState,
    key: &Key,
    shown: &VersionedValue,
    silence: &UnresponsiveNodes,
) -> Option<Instance> {
    let (service, id) = Registration::parse_key(key.as_str())?;
    let Registration { address, port, tags, weight, zone, health, doubtful, reason, checked, .. } =
        Registration::from_value(&shown.value)?;
    let load = state.entries.get(&load_key(&service, &id));
    let load = load.and_then(|shown| Load::from_value(&shown.value, shown.version));
    let ip: IpAddr = address.unwrap_or_else(|| state.member.address.ip());
    let is_rejected = silence.rejected.binary_search(&state.member.name).is_ok();
    let is_stale = silence.is_stale(&state.member.name);
    let reason = unavailability_reason(&state.member, silence).map(str::to_owned).or(match health {
        Health::Passing if is_rejected => Some("its node's updates are rejected here".to_owned()),
        Health::Passing if is_stale => Some("its node's latest updates may not have arrived".to_owned()),
        Health::Passing if doubtful => Some(reason.unwrap_or_else(|| "its node can't observe it".to_owned())),
        Health::Passing => None,
        Health::Failing => Some(reason.unwrap_or_else(|| "it says so".to_owned())),
        Health::Maintenance => Some(reason.unwrap_or_else(|| "it is in maintenance".to_owned())),
    });
    let is_unobserved = (doubtful || is_stale) && is_responsive(&state.member, silence);
    Some(Instance {
        service,
        id,
        node: state.member.name.clone(),
        address: (ip, port).into(),
        tags,
        weight,
        zone,
        health,
        is_live: reason.is_none(),
        is_doubtful: health == Health::Passing
            && (is_unobserved || may_still_be_running(&state.member, silence)),
        reason,
        load,
        checked,
        is_displaced: false,
    })
}
