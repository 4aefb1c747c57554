//! The agent's catalog of all nodes' service instances, with the indexes that Consul's blocking queries wait
//! on.
//!
//! Consul's indexes come from its Raft log. Here, an index is the time in milliseconds at which this agent
//! noticed a change, raised if necessary so that it always increases. Indexes therefore need no storage, and
//! keep increasing across a restart of the agent. Indexes from different agents cannot be compared.

mod endpoints;
mod instance;
mod json_cache;
mod node;
mod stored_instance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use tidings_core::{Key, Value};
use tidings_services::Registration;
use tidings_services::machine::shares_loopback;

pub use endpoints::ServiceEndpoint;
pub(crate) use instance::{CatalogInstance, GossipedHealthCheckResult, MAINTENANCE_CHECK_TYPE};
pub(crate) use node::CatalogNode;
pub use node::Host;
use node::NodeMaintenance;
pub(crate) use stored_instance::ListedInstance;
use stored_instance::{InstanceCache, StoredInstance};

/// The key that a node has while it is in maintenance. Its value is the reason.
const NODE_MAINTENANCE_KEY: &str = "service/_maintenance";

/// A service instance, with its node's name and that node's record.
pub(crate) type InstanceRef<'a> = (&'a str, &'a CatalogNode, &'a CatalogInstance);

/// The identity of a service instance: its node's name, and the gossip state key that holds its registration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct InstanceId {
    node: Arc<str>,
    key: Key,
}

/// Each spelling of a service's name, with the tags of the instances that use it.
pub(crate) type TagsByName = Vec<(String, Vec<String>)>;

/// Returns the lower-case form under which a service's name is looked up. Consul ignores case in lookups, but
/// shows each instance with the spelling that it was registered with.
pub(crate) fn lowercase_service_name(name: &str) -> String {
    name.to_lowercase()
}

/// One service's instances and its blocking-query index. Service names that differ only in case share one
/// entry.
#[derive(Debug, Default)]
struct IndexedService {
    modify_index: u64,
    /// The service's instances. A service stays listed after its last instance is gone, so that its
    /// blocking-query index is remembered.
    instance_ids: BTreeSet<InstanceId>,
    /// The service's part of `catalog/services`, once that has been requested.
    tags_by_name: OnceLock<TagsByName>,
}

/// An agent's view of all nodes and their service instances, from which it answers Consul's read requests.
#[derive(Debug)]
pub struct Directory {
    pub(crate) local_node: String,
    pub(crate) datacenter: String,
    pub(crate) hosts: BTreeMap<String, CatalogNode>,
    /// The nodes that are down only as far as this agent can tell while it is isolated.
    pub(crate) hosts_lost_in_isolation: BTreeSet<String>,
    /// The nodes in maintenance. `hosts` has copies, but a node's keys may arrive before it is listed there.
    node_maintenance: BTreeMap<String, NodeMaintenance>,
    /// The instances, by node and key.
    instances: BTreeMap<Arc<str>, BTreeMap<Key, StoredInstance>>,
    instance_count: usize,
    instance_cache: InstanceCache,
    /// The keys of the local node's instances, by Consul service ID.
    local_keys_by_id: BTreeMap<String, BTreeSet<Key>>,
    /// The services, keyed by their names in lower case.
    services: BTreeMap<Arc<str>, IndexedService>,
    /// The blocking-query index that is reported for a service with no entry in `services`.
    unknown_service_index: u64,
    /// The blocking-query index of the most recent change to any service or node.
    latest_index: u64,
    /// The index at which a node was last added, removed or given another address.
    pub(crate) node_list_index: u64,
    /// The index at which an instance was last added, removed or redefined. Check results do not count.
    pub(crate) definitions_index: u64,
    /// The services that have changed since the last call to [`Self::take_changes`].
    changed_services: BTreeSet<String>,
}

/// Bounds the memory for services without instances, which are kept only to remember their blocking-query
/// indexes. They are dropped once the catalog's total number of services exceeds its total number of
/// instances by this constant.
const MAX_SERVICES_WITHOUT_INSTANCES: usize = 10_000;

/// The data that a blocking query watches, which determines the changes that wake it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchScope {
    /// One service. A parsed [`ReadRequest`](crate::ReadRequest) gives the name in lower case.
    Service(String),
    /// All services and nodes.
    All,
    /// Data that never changes, because Tidings does not have it. An example is Consul's key-value store.
    Nothing,
}

impl Directory {
    /// Creates an empty directory for the agent of `local_node`. `now_ms`, the time in milliseconds since the
    /// Unix epoch, becomes the initial blocking-query index.
    #[must_use]
    pub fn new(local_node: &str, datacenter: &str, now_ms: u64) -> Self {
        Self {
            local_node: local_node.to_owned(),
            datacenter: datacenter.to_owned(),
            hosts: BTreeMap::new(),
            hosts_lost_in_isolation: BTreeSet::new(),
            node_maintenance: BTreeMap::new(),
            instances: BTreeMap::new(),
            instance_count: 0,
            instance_cache: InstanceCache::default(),
            local_keys_by_id: BTreeMap::new(),
            services: BTreeMap::new(),
            unknown_service_index: now_ms.max(1),
            latest_index: now_ms.max(1),
            node_list_index: now_ms.max(1),
            definitions_index: now_ms.max(1),
            changed_services: BTreeSet::new(),
        }
    }

    /// Replaces the catalog's nodes with `hosts`, which must not include nodes that have left. For blocking
    /// queries, a service counts as changed if it has an instance on a node that was added, removed or
    /// updated.
    pub fn set_hosts(&mut self, hosts: BTreeMap<String, Host>, now_ms: u64) {
        let has_changed =
            |name: &&String| self.hosts.get(*name).map(CatalogNode::to_host).as_ref() != hosts.get(*name);
        let changed_nodes: BTreeSet<_> =
            hosts.keys().chain(self.hosts.keys()).filter(has_changed).cloned().collect();
        if changed_nodes.is_empty() {
            return;
        }
        self.latest_index = self.next_index(now_ms);
        for name in changed_nodes {
            self.mark_services_on_node_changed(&name);
            let previous = self.hosts.remove(&name);
            let host = hosts.get(&name);
            if previous.as_ref().map(|node| node.address) != host.map(|host| host.address) {
                self.node_list_index = self.latest_index;
            }
            if let Some(host) = host {
                let mut node = CatalogNode::new(&name, host, previous.as_ref(), self.latest_index);
                node.maintenance = self.node_maintenance.get(&name).cloned();
                self.hosts.insert(name, node);
            }
        }
        if self.node_list_index == self.latest_index {
            self.reassess_loopback_instances(now_ms);
        }
    }

    /// Returns whether the local node can use the loopback addresses of `node`. It cannot if either address is unknown.
    fn shares_loopback_with(&self, node: &str) -> bool {
        let hosts = self.hosts.get(&self.local_node).zip(self.hosts.get(node));
        node == self.local_node
            || hosts.is_some_and(|(local, owner)| shares_loopback(local.address, owner.address))
    }

    /// Parses the instances of those nodes again that have moved to or from this machine.
    fn reassess_loopback_instances(&mut self, now_ms: u64) {
        let mut outdated = Vec::new();
        for (node, instances) in &self.instances {
            let shares_loopback = self.shares_loopback_with(node);
            for (key, stored) in
                instances.iter().take_while(|(_, stored)| stored.shares_loopback != shares_loopback)
            {
                outdated.push((Arc::clone(node), key.clone(), stored.version, stored.value.clone()));
            }
        }
        for (node, key, version, value) in outdated {
            self.apply_write(&node, &key, version, Some(&value), now_ms);
        }
    }

    /// Sets the nodes that are down only as far as this agent can tell while it is isolated. Call it after
    /// [`set_hosts`](Self::set_hosts). Responses may [fall back](Self::respond_with_fallback) on these nodes, so a
    /// change wakes the blocking queries for their services.
    pub fn set_hosts_lost_in_isolation(&mut self, mut names: BTreeSet<String>, now_ms: u64) {
        names.retain(|name| self.hosts.get(name).is_some_and(|host| !host.is_up()));
        let changed_nodes: Vec<_> =
            names.symmetric_difference(&self.hosts_lost_in_isolation).cloned().collect();
        self.hosts_lost_in_isolation = names;
        if !changed_nodes.is_empty() {
            self.latest_index = self.next_index(now_ms);
        }
        for name in changed_nodes {
            self.mark_services_on_node_changed(&name);
        }
    }

    /// Applies a write to one of `node`'s keys. `value` is `None` if the key was deleted. Keys are ignored
    /// unless they hold a service registration or the node's maintenance mode.
    pub fn apply_write(&mut self, node: &str, key: &Key, version: u64, value: Option<&Value>, now_ms: u64) {
        if key.as_str() == NODE_MAINTENANCE_KEY {
            self.apply_maintenance_update(node, version, value.map(Value::as_bytes), now_ms);
            return;
        }
        if Registration::parse_key(key).is_none() {
            return;
        }
        let shares_loopback = self.shares_loopback_with(node);
        let stored = self.instances.get_mut(node).and_then(|instances| instances.get_mut(key));
        let previous = match (stored, value) {
            (Some(stored), Some(value))
                if stored.value == *value && stored.shares_loopback == shares_loopback =>
            {
                stored.version = version;
                stored.value = value.clone();
                return;
            }
            (stored, _) => stored.map(|stored| stored.parse(key)),
        };
        let index = self.next_index(now_ms);
        let mut instance =
            value.and_then(|value| CatalogInstance::from_key_value(key, value, shares_loopback));
        if let Some(instance) = &mut instance {
            instance.assign_indexes(previous.as_ref(), index);
        }
        if previous != instance {
            self.latest_index = index;
            if instance.as_ref().is_none_or(|instance| instance.indexes.modify == index) {
                self.definitions_index = index;
            }
            for changed in previous.iter().chain(&instance) {
                self.mark_service_changed(&lowercase_service_name(&changed.service.name));
            }
        }
        let node =
            self.instances.get_key_value(node).map_or_else(|| node.into(), |(node, _)| Arc::clone(node));
        let id = InstanceId { node, key: key.clone() };
        if let Some(previous) = &previous {
            self.remove_instance(&id, previous);
        }
        if let Some((instance, value)) = instance.as_ref().zip(value) {
            self.insert_instance(id, version, value, instance);
        }
        if self.services.len() > MAX_SERVICES_WITHOUT_INSTANCES + self.instance_count {
            // Unknown services get the latest index from now on, so that no dropped service's index
            // decreases.
            self.services.retain(|_, service_index| !service_index.instance_ids.is_empty());
            self.unknown_service_index = self.latest_index;
        }
    }

    fn insert_instance(&mut self, id: InstanceId, version: u64, value: &Value, instance: &CatalogInstance) {
        let shares_loopback = self.shares_loopback_with(&id.node);
        let service = self.services.entry(lowercase_service_name(&instance.service.name).into());
        let stored =
            StoredInstance::new(version, value.clone(), shares_loopback, Arc::clone(service.key()), instance);
        service.or_default().instance_ids.insert(id.clone());
        if *id.node == self.local_node {
            self.local_keys_by_id.entry(instance.service.id.clone()).or_default().insert(id.key.clone());
        }
        self.instances.entry(id.node).or_default().insert(id.key, stored);
        self.instance_count += 1;
    }

    fn remove_instance(&mut self, id: &InstanceId, instance: &CatalogInstance) {
        let Some(node_instances) = self.instances.get_mut(&id.node) else { return };
        let Some(stored) = node_instances.remove(&id.key) else { return };
        if node_instances.is_empty() {
            self.instances.remove(&id.node);
        }
        self.instance_count -= 1;
        self.instance_cache.remove(id);
        if let Some(service) = self.services.get_mut(&stored.service) {
            service.instance_ids.remove(id);
        }
        if *id.node == self.local_node
            && let Some(keys) = self.local_keys_by_id.get_mut(&instance.service.id)
        {
            keys.remove(&id.key);
            if keys.is_empty() {
                self.local_keys_by_id.remove(&instance.service.id);
            }
        }
    }

    fn apply_maintenance_update(&mut self, node: &str, version: u64, value: Option<&[u8]>, now_ms: u64) {
        let reason = value.map(|value| String::from_utf8_lossy(value).into_owned());
        let previous = self.node_maintenance.remove(node);
        let mut indexes = previous.as_ref().map(|previous| previous.indexes).unwrap_or_default();
        if previous.map(|previous| previous.reason) != reason {
            self.latest_index = self.next_index(now_ms);
            indexes.record_change(self.latest_index);
            self.mark_services_on_node_changed(node);
        }
        if let Some(reason) = reason {
            self.node_maintenance.insert(node.to_owned(), NodeMaintenance { version, reason, indexes });
        }
        if let Some(host) = self.hosts.get_mut(node) {
            host.maintenance = self.node_maintenance.get(node).cloned();
        }
    }

    /// Removes everything unless `keep` accepts its node and key. Use this to resynchronise the catalog with the
    /// gossip state after some key updates were missed.
    pub fn retain(&mut self, keep: impl Fn(&str, &str) -> bool, now_ms: u64) {
        let owners = self.instances.keys().map(|node| &**node);
        let nodes: BTreeSet<_> =
            owners.chain(self.node_maintenance.keys().map(String::as_str)).map(str::to_owned).collect();
        for node in nodes {
            self.retain_on_node(&node, |key| keep(&node, key), now_ms);
        }
    }

    /// Removes the instances and the maintenance mode of a node that the cluster has forgotten.
    pub fn forget_node(&mut self, node: &str, now_ms: u64) {
        self.retain_on_node(node, |_| false, now_ms);
    }

    fn retain_on_node(&mut self, node: &str, keep: impl Fn(&str) -> bool, now_ms: u64) {
        let keys = self.instances.get(node).into_iter().flat_map(BTreeMap::keys);
        let stale_keys: Vec<_> = keys.filter(|key| !keep(key)).cloned().collect();
        for key in stale_keys {
            self.apply_write(node, &key, 0, None, now_ms);
        }
        if !keep(NODE_MAINTENANCE_KEY) {
            self.apply_maintenance_update(node, 0, None, now_ms);
        }
    }

    fn next_index(&self, now_ms: u64) -> u64 {
        now_ms.max(self.latest_index + 1)
    }

    fn mark_services_on_node_changed(&mut self, node: &str) {
        let Some((node, instances)) = self.instances.get_key_value(node) else { return };
        let mut names = BTreeSet::new();
        for (key, stored) in instances {
            self.instance_cache.remove(&InstanceId { node: Arc::clone(node), key: key.clone() });
            names.insert(Arc::clone(&stored.service));
        }
        for name in names {
            self.mark_service_changed(&name);
        }
    }

    fn mark_service_changed(&mut self, lowercase_name: &str) {
        self.changed_services.insert(lowercase_name.to_owned());
        let service_index = self.services.entry(lowercase_name.into()).or_default();
        service_index.modify_index = self.latest_index;
        service_index.tags_by_name.take();
    }

    /// Returns and clears the lower-case names of the services that have changed since the last call.
    ///
    /// A node can change without affecting any service. To watch [`WatchScope::All`], compare the
    /// [index](Self::index) of that scope instead of using this list.
    pub fn take_changes(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed_services)
    }

    /// Returns the index of the latest change within `scope`, which is the value of `X-Consul-Index`.
    #[must_use]
    pub fn index(&self, scope: &WatchScope) -> u64 {
        match scope {
            WatchScope::Service(name) => self
                .services
                .get(lowercase_service_name(name).as_str())
                .map_or(self.unknown_service_index, |service_index| service_index.modify_index),
            WatchScope::All => self.latest_index,
            WatchScope::Nothing => 1,
        }
    }

    /// Returns the version of the latest write applied to `node`'s `key`, or `None` if the catalog does not
    /// hold that key.
    #[must_use]
    pub fn key_version(&self, node: &str, key: &str) -> Option<u64> {
        if key == NODE_MAINTENANCE_KEY {
            return self.node_maintenance.get(node).map(|maintenance| maintenance.version);
        }
        Some(self.instances.get(node)?.get(key)?.version)
    }

    /// Returns the gossip key that holds the registration of the local node's instance with the Consul
    /// service ID `id`, or `None` if there is no such instance.
    #[must_use]
    pub fn local_instance_key(&self, id: &str) -> Option<&str> {
        self.local_keys_by_id.get(id)?.first().map(Key::as_str)
    }

    /// Finds a node by name, ignoring case. An exact match wins, because Tidings node names may differ only
    /// in case.
    pub(crate) fn find_host(&self, name: &str) -> Option<(&String, &CatalogNode)> {
        let find_ignoring_case = || self.hosts.iter().find(|(node, _)| node.eq_ignore_ascii_case(name));
        self.hosts.get_key_value(name).or_else(find_ignoring_case)
    }

    /// Finds a node by its name, by its ID, or by a unique prefix of its ID that has at least 8 characters.
    pub(crate) fn find_host_by_name_or_id(&self, text: &str) -> Option<(&String, &CatalogNode)> {
        self.find_host(text).or_else(|| {
            let prefix = text.to_ascii_lowercase();
            let mut matches = self.hosts.iter().filter(|(_, host)| host.id.starts_with(&prefix));
            matches.next().filter(|_| prefix.len() >= 8 && matches.next().is_none())
        })
    }

    /// Returns the instance under `node`'s `key`, unless that node has left.
    pub(crate) fn instance(&self, node: &str, key: &str) -> Option<ListedInstance<'_>> {
        let host = self.hosts.get(node)?;
        let (node, instances) = self.instances.get_key_value(node)?;
        let (key, stored) = instances.get_key_value(key)?;
        Some(ListedInstance { node, host, key, stored, cache: &self.instance_cache })
    }

    /// Iterates over the instances of all services on `node`, which are none if that node has left.
    pub(crate) fn instances_on_node<'a>(
        &'a self,
        node: &str,
    ) -> impl Iterator<Item = ListedInstance<'a>> + use<'a> {
        let cache = &self.instance_cache;
        let owner = self.instances.get_key_value(node).zip(self.hosts.get(node));
        owner.into_iter().flat_map(move |((node, instances), host)| {
            instances.iter().map(move |(key, stored)| ListedInstance { node, host, key, stored, cache })
        })
    }

    /// Iterates over the instances on all nodes that have not left.
    pub(crate) fn all_instances(&self) -> impl Iterator<Item = ListedInstance<'_>> {
        self.hosts.keys().flat_map(|node| self.instances_on_node(node))
    }

    /// Iterates over the instances of the service `name`, except those on nodes that have left.
    pub(crate) fn instances_of_service<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = ListedInstance<'a>> + use<'a> {
        let service = self.services.get(lowercase_service_name(name).as_str());
        let ids = service.into_iter().flat_map(|service| &service.instance_ids);
        ids.filter_map(|id| self.instance(&id.node, &id.key))
    }

    /// Iterates over the names and tags of all services. `collect_tags` receives the instances of each service
    /// that has changed since the last call.
    pub(crate) fn cached_service_tags<'a>(
        &'a self,
        collect_tags: impl Fn(Vec<ListedInstance<'a>>) -> TagsByName,
    ) -> impl Iterator<Item = &'a (String, Vec<String>)> {
        self.services.iter().flat_map(move |(name, service)| {
            service.tags_by_name.get_or_init(|| collect_tags(self.instances_of_service(name).collect()))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::request::ApiRequest;
    use crate::response::LatestCheckOutputs;

    fn directory_with_two_hosts() -> Directory {
        let mut directory = Directory::new("a", "dc1", 1_000);
        let host = |last_octet| Host { address: [10, 0, 0, last_octet].into(), is_up: true };
        directory.set_hosts([("a".to_owned(), host(1)), ("b".to_owned(), host(2))].into(), 1_000);
        directory
    }

    fn write(
        directory: &mut Directory,
        node: &str,
        key: &str,
        version: u64,
        value: Option<&[u8]>,
        now_ms: u64,
    ) {
        let key = Key::new(key).expect("a key");
        directory.apply_write(node, &key, version, value.map(Into::into).as_ref(), now_ms);
    }

    fn response_json(directory: &Directory, path: &str) -> Value {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        match ApiRequest::parse("GET", &path, &[], b"", "dc1") {
            Ok(ApiRequest::Question(request)) => {
                let body = directory.respond(&request, &LatestCheckOutputs::default()).body;
                let answer: Value = serde_json::from_str(&body).expect("JSON");
                assert_eq!(body, answer.to_string());
                answer
            }
            other => panic!("{other:?}"),
        }
    }

    const NATIVE_WEB_REGISTRATION: &[u8] =
        br#"{"port": 80, "tags": {"primary": "", "version": "2"}, "zone": "a", "weight": 3}"#;
    const USER_SERVICE_CONSUL_REGISTRATION: &[u8] = br#"{"port": 90, "consul": {"ID": "u:1", "Service": "user.rpc", "Checks": [["ttl", "heartbeat", "warning", "slow"]]}}"#;

    #[test]
    fn lists_both_native_and_consul_registrations() {
        let mut directory = directory_with_two_hosts();
        write(&mut directory, "b", "service/web/80", 1, Some(NATIVE_WEB_REGISTRATION), 1_100);
        write(&mut directory, "b", "service/user-rpc/u-1", 2, Some(USER_SERVICE_CONSUL_REGISTRATION), 1_100);
        write(&mut directory, "b", "service/web/80/load", 3, Some(b"7"), 1_100);
        assert_eq!(
            response_json(&directory, "catalog/services"),
            json!({"user.rpc": [], "web": ["primary", "version=2"]})
        );
        let web_entry = &response_json(&directory, "health/service/web")[0];
        assert_eq!(web_entry["Service"]["Address"], "10.0.0.2", "the instance has its node's address");
        assert_eq!(
            (&web_entry["Service"]["ID"], &web_entry["Service"]["Meta"]["zone"]),
            (&json!("web:80"), &json!("a"))
        );
        assert_eq!(
            (&web_entry["Checks"][0]["CheckID"], &web_entry["Checks"][1]["Status"]),
            (&json!("serfHealth"), &json!("passing"))
        );
        let user_entry = &response_json(&directory, "catalog/service/user.rpc")[0];
        assert_eq!(
            (&user_entry["ServiceID"], &user_entry["ServiceAddress"], &user_entry["ServicePort"]),
            (&json!("u:1"), &json!(""), &json!(0))
        );
        assert_eq!(response_json(&directory, "health/checks/user.rpc")[0]["Output"], "slow");
        assert_eq!(
            response_json(&directory, "health/state/any").as_array().map(Vec::len),
            Some(4),
            "two node checks and two service checks"
        );
    }

    #[test]
    fn reading_a_large_catalog_caches_only_a_part_of_it() {
        let mut directory = directory_with_two_hosts();
        for number in 0..6_000 {
            let key = format!("service/web-{}/{number}", number / 10);
            write(&mut directory, "b", &key, number, Some(NATIVE_WEB_REGISTRATION), 1_100);
        }
        assert_eq!(directory.instance_cache.len(), 0);
        let first_answer = response_json(&directory, "health/service/web-0");
        assert_eq!(directory.instance_cache.len(), 10);
        assert_eq!(response_json(&directory, "health/state/any").as_array().map(Vec::len), Some(6_002));
        assert_eq!(directory.instance_cache.len(), 10, "a list of checks leaves the cache alone");
        assert_eq!(
            response_json(&directory, "catalog/services").as_object().map(|names| names.len()),
            Some(600)
        );
        assert!(directory.instance_cache.len() < 5_000);
        assert_eq!(response_json(&directory, "health/service/web-0"), first_answer);
    }

    #[test]
    fn lists_of_checks_follow_changes() {
        let mut directory = directory_with_two_hosts();
        let mut statuses_after = |version, checks: Value| {
            let value =
                json!({"port": 90, "consul": {"ID": "u", "Service": "u", "Checks": checks}}).to_string();
            write(&mut directory, "b", "service/u/u", version, Some(value.as_bytes()), 1_100);
            ["any", "passing", "warning"].map(|state| {
                let checks = response_json(&directory, &format!("health/state/{state}"));
                let of_service = checks.as_array().unwrap().iter().filter(|check| check["ServiceID"] == "u");
                of_service.map(|check| check["Status"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
            })
        };
        let check = |id, status| json!([id, id, status, ""]);
        let both = "passing passing";
        assert_eq!(
            statuses_after(1, json!([check("a", "passing"), check("b", "passing")])),
            [both, both, ""]
        );
        assert_eq!(
            statuses_after(2, json!([check("a", "passing"), check("b", "warning")])),
            ["passing warning", "passing", "warning"]
        );
        assert_eq!(statuses_after(3, json!([check("a", "warning")])), ["warning", "", "warning"]);
        assert_eq!(statuses_after(4, json!([])), ["", "", ""]);
    }

    #[test]
    fn service_list_follows_changes_and_sorts_names_as_written() {
        let mut directory = directory_with_two_hosts();
        write(&mut directory, "b", "service/api/80", 1, Some(NATIVE_WEB_REGISTRATION), 1_100);
        assert_eq!(response_json(&directory, "catalog/services"), json!({"api": ["primary", "version=2"]}));
        let upper_case = br#"{"port": 90, "consul": {"ID": "w", "Service": "Web", "Tags": ["b", "a"]}}"#;
        write(&mut directory, "a", "service/web/w", 1, Some(upper_case), 1_200);
        write(&mut directory, "b", "service/api/80", 2, Some(br#"{"port": 80}"#), 1_200);
        assert_eq!(response_json(&directory, "catalog/services"), json!({"Web": ["a", "b"], "api": []}));
    }

    #[test]
    fn node_queries_return_only_the_instances_of_that_node() {
        let mut directory = directory_with_two_hosts();
        write(&mut directory, "a", "service/web/a", 1, Some(NATIVE_WEB_REGISTRATION), 1_100);
        write(&mut directory, "b", "service/web/b", 1, Some(NATIVE_WEB_REGISTRATION), 1_100);
        for node in ["a", "b"] {
            let checks = response_json(&directory, &format!("health/node/{node}"));
            assert_eq!(checks.as_array().map(Vec::len), Some(2));
            assert_eq!(checks[1]["ServiceID"], format!("web:{node}"));
        }
        assert_eq!(response_json(&directory, "health/node/c"), json!([]));
    }

    #[test]
    fn invalid_consul_field_falls_back_to_the_native_registration() {
        let mut directory = directory_with_two_hosts();
        write(&mut directory, "b", "service/web/80", 1, Some(br#"{"port": 80, "consul": {"ID": 7}}"#), 1_100);
        write(&mut directory, "b", "service/web/81", 1, Some(br#"{"port": "a"}"#), 1_100);
        assert_eq!(response_json(&directory, "health/service/web").as_array().map(Vec::len), Some(1));
    }

    #[test]
    fn blocking_query_index_never_decreases() {
        let mut directory = directory_with_two_hosts();
        let web_scope = WatchScope::Service("web".to_owned());
        let mut last_index = directory.index(&web_scope);
        let mut has_index_advanced = |directory: &Directory| {
            let previous_index = std::mem::replace(&mut last_index, directory.index(&web_scope));
            last_index > previous_index
        };
        write(&mut directory, "b", "service/web/80", 1, Some(NATIVE_WEB_REGISTRATION), 500);
        assert!(has_index_advanced(&directory), "although the clock was put back");
        write(&mut directory, "b", "service/web/80", 2, Some(NATIVE_WEB_REGISTRATION), 2_000);
        write(&mut directory, "b", "service/user-rpc/u-1", 3, Some(USER_SERVICE_CONSUL_REGISTRATION), 2_000);
        assert!(!has_index_advanced(&directory), "nothing has changed");
        write(&mut directory, "b", "service/web/80", 4, None, 3_000);
        assert!(
            has_index_advanced(&directory) && response_json(&directory, "health/service/web") == json!([])
        );
        for number in 0..=u64::try_from(MAX_SERVICES_WITHOUT_INSTANCES).expect("a small number") {
            let key = format!("service/gone-{number}/1");
            write(&mut directory, "b", &key, 5, Some(br#"{"port": 80}"#), 4_000);
            write(&mut directory, "b", &key, 6, None, 4_000);
        }
        assert!(
            has_index_advanced(&directory) && directory.services.len() < MAX_SERVICES_WITHOUT_INSTANCES,
            "services without instances are dropped beyond the limit"
        );
    }

    #[test]
    fn crashed_node_is_critical_and_departed_node_is_omitted() {
        let mut directory = directory_with_two_hosts();
        write(&mut directory, "b", "service/web/80", 1, Some(NATIVE_WEB_REGISTRATION), 1_100);
        directory.take_changes();
        assert_eq!(response_json(&directory, "health/service/web")[0]["Checks"][0]["Status"], "passing");
        let mut hosts: BTreeMap<_, _> =
            directory.hosts.iter().map(|(name, node)| (name.clone(), node.to_host())).collect();
        hosts.entry("b".to_owned()).and_modify(|host| host.is_up = false);
        directory.set_hosts(hosts.clone(), 1_200);
        assert_eq!(directory.take_changes(), ["web".to_owned()].into());
        assert_eq!(response_json(&directory, "health/service/web")[0]["Checks"][0]["Status"], "critical");
        hosts.remove("b");
        directory.set_hosts(hosts, 1_300);
        assert_eq!(response_json(&directory, "catalog/services"), json!({}));
        directory.forget_node("b", 1_400);
        assert!(directory.instances.is_empty());
    }

    #[test]
    fn instance_with_uncertain_health_has_warning_status() {
        let mut directory = directory_with_two_hosts();
        let value = Registration::new(9042).doubtful("no answer").to_value();
        write(&mut directory, "b", "service/db/1", 1, Some(value.as_bytes()), 1_100);
        let check = &response_json(&directory, "health/checks/db")[0];
        assert_eq!((&check["Status"], &check["Output"]), (&json!("warning"), &json!("no answer")));
    }

    #[test]
    fn node_maintenance_lasts_exactly_as_long_as_its_key() {
        let mut directory = Directory::new("a", "dc1", 1_000);
        let value = br#"{"port": 80, "health": "maintenance", "own": {"health": "passing"}}"#;
        write(&mut directory, "b", NODE_MAINTENANCE_KEY, 1, Some(b"kernel"), 1_100);
        write(&mut directory, "b", "service/web/80", 2, Some(value), 1_100);
        let host = Host { address: [10, 0, 0, 2].into(), is_up: true };
        directory.set_hosts([("b".to_owned(), host)].into(), 1_200);
        directory.forget_node("c", 1_300);
        let critical = response_json(&directory, "health/state/critical");
        assert_eq!(critical.as_array().map(Vec::len), Some(1));
        assert_eq!(critical[0]["Notes"], "kernel");

        directory.take_changes();
        directory.retain(|node, key| (node, key) == ("b", "service/web/80"), 1_400);
        assert_eq!(directory.take_changes(), ["web".to_owned()].into());
        assert_eq!(response_json(&directory, "health/state/critical"), json!([]));
    }

    #[test]
    fn maintenance_appears_as_an_additional_check() {
        let mut directory = directory_with_two_hosts();
        let value = br#"{"port": 80, "health": "maintenance", "consul": {"ID": "w", "Service": "web", "Reason": "upgrade"}}"#;
        write(&mut directory, "a", "service/web/w", 1, Some(value), 1_100);
        let check = &response_json(&directory, "agent/checks")["_service_maintenance:w"];
        assert_eq!(
            (&check["Name"], &check["Notes"]),
            (&json!("Service Maintenance Mode"), &json!("upgrade"))
        );
        assert_eq!(directory.local_instance_key("w"), Some("service/web/w"));
    }
}
