//! Reads a gossiped registration into the form in which Consul clients see it.

use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;
use tidings_services::machine::REMOTE_LOOPBACK_REASON;
use tidings_services::{Health, Registration};

use super::json_cache::JsonCache;
use crate::health_check::Status;
use crate::name_conversion;
use crate::service_instance::{ConsulService, TaggedAddress, Weights, maintenance_reason};

/// The `Type` of the checks that represent the maintenance mode of a node or an instance.
pub(crate) const MAINTENANCE_CHECK_TYPE: &str = "maintenance";

/// The blocking-query indexes at which this agent first saw a catalog item, and last saw it change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ItemIndexes {
    pub(crate) create: u64,
    pub(crate) modify: u64,
}

impl ItemIndexes {
    /// Records a change at `index`. The first change is the item's creation.
    pub(super) fn record_change(&mut self, index: u64) {
        if self.create == 0 {
            self.create = index;
        }
        self.modify = index;
    }
}

/// A service instance on any node, as Consul clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatalogInstance {
    pub(crate) service: ConsulService,
    /// Whether the instance has no address of its own, so that responses show its node's address instead.
    pub(crate) uses_node_address: bool,
    pub(crate) checks: Vec<GossipedHealthCheckResult>,
    /// The indexes of the service definition. Each check has its own.
    pub(crate) indexes: ItemIndexes,
    /// The instance's item in `health/service/NAME`. It also describes the instance's node.
    pub(crate) health_entry_json: JsonCache,
}

/// The gossiped result of one health check of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct GossipedHealthCheckResult {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) status: Status,
    pub(crate) output: String,
    #[serde(default)]
    pub(crate) notes: String,
    /// The check's `Type`, which is empty if its agent does not gossip it.
    #[serde(skip)]
    pub(crate) kind: String,
    #[serde(skip)]
    pub(crate) indexes: ItemIndexes,
}

/// The fields of a gossiped registration that [`Registration`] does not hold.
#[derive(Deserialize)]
struct ExtraFields {
    #[serde(default)]
    consul: Value,
    #[serde(default)]
    own: Value,
}

/// The health that an instance would have if its node were not in maintenance.
#[derive(Deserialize)]
struct OwnHealth {
    health: Health,
    reason: Option<String>,
}

impl CatalogInstance {
    /// Parses an instance from a gossiped key and value, or returns `None` if they are not a valid
    /// registration.
    ///
    /// If a Consul client registered the instance, the registration's `consul` field reproduces it exactly.
    /// Otherwise the native Tidings registration is translated to Consul's form. `shares_loopback` says whether the
    /// local node can use the loopback addresses of the instance's node.
    pub(super) fn from_key_value(
        key: &str,
        value: &tidings_core::Value,
        shares_loopback: bool,
    ) -> Option<Self> {
        let mut registration = Registration::from_value(value)?;
        let extra_fields = serde_json::from_slice::<ExtraFields>(value).ok()?;
        // Consul shows node maintenance as one check of the node, and leaves the instances as they are.
        if let Ok(own) = OwnHealth::deserialize(&extra_fields.own) {
            registration.health = own.health;
            registration.reason = own.reason;
        }
        let mut instance = Self::from_consul_field(&extra_fields.consul)
            .or_else(|| Self::from_native_registration(key, &registration))?;
        if registration.health == Health::Maintenance {
            instance.checks.push(GossipedHealthCheckResult {
                id: format!("_service_maintenance:{}", instance.service.id),
                name: "Service Maintenance Mode".to_owned(),
                status: Status::Critical,
                output: String::new(),
                notes: maintenance_reason(&instance.service).to_owned(),
                kind: MAINTENANCE_CHECK_TYPE.to_owned(),
                indexes: ItemIndexes::default(),
            });
        }
        if !shares_loopback && instance.is_on_loopback() {
            instance.checks.push(GossipedHealthCheckResult {
                id: format!("_service_loopback:{}", instance.service.id),
                name: "Service Address".to_owned(),
                status: Status::Critical,
                output: REMOTE_LOOPBACK_REASON.to_owned(),
                notes: String::new(),
                kind: String::new(),
                indexes: ItemIndexes::default(),
            });
        }
        instance.checks.sort_by_cached_key(|check| check.id.to_lowercase());
        instance.add_default_tagged_addresses();
        Some(instance)
    }

    /// Clients resolve a host name themselves, so it does not matter what the instance's agent resolves it to.
    pub(crate) fn is_on_loopback(&self) -> bool {
        let host = self.service.address.trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
    }

    /// Lists the instance's IP address under the LAN and WAN tags of its address family, as Consul does.
    fn add_default_tagged_addresses(&mut self) {
        let service = &mut self.service;
        let Ok(ip) = service.address.parse::<IpAddr>() else { return };
        for tag in address_family_tags(ip) {
            let address = TaggedAddress { address: service.address.clone(), port: service.port };
            service.tagged_addresses.entry(tag.to_owned()).or_insert(address);
        }
    }

    fn has_same_definition(&self, other: &Self) -> bool {
        self.service == other.service && self.uses_node_address == other.uses_node_address
    }

    /// Takes over the indexes of `previous`, and marks the parts that differ from it as changed at `index`.
    pub(super) fn assign_indexes(&mut self, previous: Option<&Self>, index: u64) {
        self.indexes = previous.map(|previous| previous.indexes).unwrap_or_default();
        if !previous.is_some_and(|previous| self.has_same_definition(previous)) {
            self.indexes.record_change(index);
        }
        for check in &mut self.checks {
            let old_check =
                previous.and_then(|previous| previous.checks.iter().find(|old| old.id == check.id));
            check.indexes = old_check.map(|old| old.indexes).unwrap_or_default();
            if old_check != Some(check) {
                check.indexes.record_change(index);
            }
        }
    }

    /// Returns the worst status of the instance's own checks.
    pub(crate) fn status(&self) -> Status {
        self.checks.iter().map(|check| check.status).max().unwrap_or(Status::Passing)
    }

    /// Parses the `consul` field of a registration. Returns `None` if the field is malformed, or is absent
    /// because no Consul client registered the instance.
    fn from_consul_field(consul_field: &Value) -> Option<Self> {
        let service = ConsulService::deserialize(consul_field).ok()?;
        let mut checks = consul_field
            .get("Checks")
            .map_or(Ok(Vec::new()), Vec::<GossipedHealthCheckResult>::deserialize)
            .ok()?;
        for (position, check) in checks.iter_mut().enumerate() {
            check.kind = consul_field["CheckTypes"][position].as_str().unwrap_or_default().to_owned();
        }
        Some(Self {
            service,
            uses_node_address: false,
            checks,
            health_entry_json: JsonCache::default(),
            indexes: ItemIndexes::default(),
        })
    }

    fn from_native_registration(key: &str, registration: &Registration) -> Option<Self> {
        let (name, id) = Registration::parse_key(key)?;
        let Registration { address, port, tags, weight, zone, health, doubtful, reason, .. } = registration;
        let mut meta = tags.clone();
        meta.extend(zone.iter().map(|zone| ("zone".to_owned(), zone.clone())));
        let service = ConsulService {
            id: format!("{name}:{id}"),
            name: name.to_string(),
            tags: name_conversion::to_consul_tags(tags),
            meta,
            address: address.map_or_else(String::new, |ip| ip.to_string()),
            port: *port,
            weights: Weights { passing: *weight, warning: 1 },
            ..ConsulService::default()
        };
        let status = match health {
            Health::Failing => Status::Critical,
            Health::Passing if registration.inconclusive => Status::Critical,
            Health::Passing if *doubtful => Status::Warning,
            // Maintenance is reported as a separate check.
            Health::Passing | Health::Maintenance => Status::Passing,
        };
        let check = GossipedHealthCheckResult {
            id: format!("service:{}", service.id),
            name: format!("Service '{name}' check"),
            status,
            output: reason.clone().unwrap_or_default(),
            notes: String::new(),
            kind: String::new(),
            indexes: ItemIndexes::default(),
        };
        // Not all clients fall back to the node's address when a service has none, so responses fill it in.
        Some(Self {
            service,
            uses_node_address: address.is_none(),
            checks: vec![check],
            health_entry_json: JsonCache::default(),
            indexes: ItemIndexes::default(),
        })
    }
}

/// Returns the keys in `TaggedAddresses` that name the address family of `ip`.
pub(super) fn address_family_tags(ip: IpAddr) -> [&'static str; 2] {
    if ip.to_canonical().is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] }
}
