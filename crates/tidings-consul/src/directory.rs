//! What an agent knows of the instances of all nodes, and when it noticed their last changes.
//!
//! An index is a time: the milliseconds of this agent's clock when it noticed the last change, and always more than before. So
//! it needs no disk, and after a restart it is above all of the life before. Agents don't agree on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;
use tidings_services::{Health, Registration};

use crate::check::Status;
use crate::instance::{ConsulService, TaggedAddress, Weights, maintenance_reason};
use crate::names;

/// A node that has not left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Where it is.
    pub address: IpAddr,
    /// Whether it runs and answers.
    pub is_up: bool,
}

/// An instance of any node, as Consul's clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatalogInstance {
    pub(crate) service: ConsulService,
    /// Whether its address is that of its node.
    pub(crate) uses_node_address: bool,
    pub(crate) checks: Vec<CheckResult>,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct CheckResult {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) status: Status,
    pub(crate) output: String,
    #[serde(default)]
    pub(crate) notes: String,
}

/// A node, and the key of an instance there.
type NodeAndKey = (String, String);

/// The form of a service's name under which it is looked up. Consul ignores case there, but shows each instance with the
/// spelling that it was registered with.
pub(crate) fn fold_case(name: &str) -> String {
    name.to_lowercase()
}

/// A service, in all spellings of its name.
#[derive(Debug, Default)]
struct ServiceIndex {
    modify_index: u64,
    /// Its instances. Without any, only the index is kept.
    instance_keys: BTreeSet<NodeAndKey>,
}

/// What an agent knows of the instances of all nodes.
#[derive(Debug)]
pub struct Directory {
    pub(crate) local_node: String,
    pub(crate) datacenter: String,
    pub(crate) hosts: BTreeMap<String, Host>,
    instances: BTreeMap<NodeAndKey, (u64, CatalogInstance)>,
    /// By their names in lower case.
    services: BTreeMap<String, ServiceIndex>,
    /// The index of all that has never changed, and the newest one.
    base_index: u64,
    latest_index: u64,
    /// The services that changed since they were [taken](Self::take_changes).
    changed_services: BTreeSet<String>,
}

/// Of how many services without instances an index is kept.
const MAX_EMPTY_SERVICES: usize = 10_000;

/// What a question is about, which says when it is answered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchScope {
    /// A service. A [`Question`](crate::Question) has its name in lower case.
    Service(String),
    /// All services and nodes.
    All,
    /// What no agent of Tidings has, and so never changes.
    Nothing,
}

impl Directory {
    /// The directory of the agent at the node `me`, which began at `now`, in milliseconds. It knows nothing yet.
    #[must_use]
    pub fn new(me: &str, datacenter: &str, now: u64) -> Self {
        let me = me.to_owned();
        let datacenter = datacenter.to_owned();
        let (hosts, entries, services, changes) = Default::default();
        Self {
            local_node: me,
            datacenter,
            hosts,
            instances: entries,
            services,
            base_index: now.max(1),
            latest_index: now.max(1),
            changed_services: changes,
        }
    }

    /// Sets which nodes there are. Those that have left are not among them.
    pub fn set_hosts(&mut self, hosts: BTreeMap<String, Host>, now: u64) {
        if hosts == self.hosts {
            return;
        }
        let before = std::mem::replace(&mut self.hosts, hosts);
        let is_other = |node: &String| before.get(node) != self.hosts.get(node);
        let touched = self.instances.iter().filter(|((node, _), _)| is_other(node));
        let touched: BTreeSet<_> = touched.map(|(_, (_, entry))| entry.service.name.clone()).collect();
        self.advance_index(now);
        for name in touched {
            self.mark_service_changed(&name);
        }
    }

    /// Takes what a node has under a key: the version of a write, and its value, or `AlwaysEmptyList` if it was deleted.
    pub fn apply_key_update(&mut self, node: &str, key: &str, version: u64, value: Option<&[u8]>, now: u64) {
        if Registration::parse_key(key).is_none() {
            return;
        }
        let place = (node.to_owned(), key.to_owned());
        let entry = value.and_then(|value| CatalogInstance::from_key_value(key, value));
        let before = match &entry {
            Some(entry) => self.instances.insert(place.clone(), (version, entry.clone())),
            None => self.instances.remove(&place),
        };
        let before = before.map(|(_, entry)| entry);
        if before == entry {
            return;
        }
        self.advance_index(now);
        if let Some(before) = before {
            self.mark_service_changed(&before.service.name).instance_keys.remove(&place);
        }
        if let Some(entry) = entry {
            self.mark_service_changed(&entry.service.name).instance_keys.insert(place);
        }
        if self.services.len() > MAX_EMPTY_SERVICES + self.instances.len() {
            // An unknown service has the newest index from now on, so that none goes back.
            self.services.retain(|_, named| !named.instance_keys.is_empty());
            self.base_index = self.latest_index;
        }
    }

    /// Drops all keys but these, after some events were missed.
    pub fn retain_keys(&mut self, there: &BTreeSet<(String, String)>, now: u64) {
        let gone: Vec<_> = self.instances.keys().filter(|place| !there.contains(place)).cloned().collect();
        for (node, key) in gone {
            self.apply_key_update(&node, &key, 0, None, now);
        }
    }

    /// Drops all keys of a node that was forgotten.
    pub fn forget_node(&mut self, node: &str, now: u64) {
        let there = self.instances.keys().filter(|(other, _)| other != node).cloned().collect();
        self.retain_keys(&there, now);
    }

    fn advance_index(&mut self, now: u64) {
        self.latest_index = now.max(self.latest_index + 1);
    }

    fn mark_service_changed(&mut self, name: &str) -> &mut ServiceIndex {
        let name = fold_case(name);
        self.changed_services.insert(name.clone());
        let named = self.services.entry(name).or_default();
        named.modify_index = self.latest_index;
        named
    }

    /// The lower-case names of the services that have changed since this was called last. All services and nodes count as
    /// changed whenever the [index](Self::index) of [`WatchScope::All`] is another one.
    pub fn take_changes(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed_services)
    }

    /// The index of the last change.
    #[must_use]
    pub fn index(&self, of: &WatchScope) -> u64 {
        match of {
            WatchScope::Service(name) => {
                self.services.get(&fold_case(name)).map_or(self.base_index, |named| named.modify_index)
            }
            WatchScope::All => self.latest_index,
            WatchScope::Nothing => 1,
        }
    }

    /// The version of a key that was heard last. `AlwaysEmptyList` if there is no instance.
    #[must_use]
    pub fn key_version(&self, node: &str, key: &str) -> Option<u64> {
        self.instances.get(&(node.to_owned(), key.to_owned())).map(|(version, _)| *version)
    }

    /// The key of the instance with this ID at this agent's node.
    #[must_use]
    pub fn local_instance_key(&self, id: &str) -> Option<&str> {
        let own = self.instances.iter().filter(|((node, _), _)| *node == self.local_node);
        own.filter(|(_, (_, entry))| entry.service.id == id).map(|((_, key), _)| key.as_str()).next()
    }

    /// Finds a node by its name in any case. Node names of Tidings may differ in case alone, so an exact match wins.
    pub(crate) fn find_host(&self, name: &str) -> Option<(&String, &Host)> {
        let in_any_case = || self.hosts.iter().find(|(node, _)| node.eq_ignore_ascii_case(name));
        self.hosts.get_key_value(name).or_else(in_any_case)
    }

    /// The instances of a service, or of all, whose nodes have not left.
    pub(crate) fn instances_on_known_hosts<'a>(
        &'a self,
        name: Option<&str>,
    ) -> Vec<(&'a str, &'a Host, &'a CatalogInstance)> {
        let shown = |((node, _), (_, entry)): (&'a NodeAndKey, &'a (u64, CatalogInstance))| {
            Some((node.as_str(), self.hosts.get(node)?, entry))
        };
        match name {
            None => self.instances.iter().filter_map(shown).collect(),
            Some(name) => {
                let places = self
                    .services
                    .get(&fold_case(name))
                    .map(|named| &named.instance_keys)
                    .into_iter()
                    .flatten();
                places.filter_map(|place| shown(self.instances.get_key_value(place)?)).collect()
            }
        }
    }
}

impl CatalogInstance {
    /// Reads the registration of an instance. What Consul's clients wrote is there exactly, and all else as Tidings has it.
    fn from_key_value(key: &str, value: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct ConsulExtension {
            #[serde(default)]
            consul: Value,
        }
        let registration = Registration::from_value(&value.into())?;
        let consul = serde_json::from_slice::<ConsulExtension>(value).ok()?.consul;
        let mut entry = Self::from_consul_field(&consul)
            .or_else(|| Self::from_native_registration(key, &registration))?;
        if registration.health == Health::Maintenance {
            entry.checks.push(CheckResult {
                id: format!("_service_maintenance:{}", entry.service.id),
                name: "Service Maintenance Mode".to_owned(),
                status: Status::Critical,
                output: String::new(),
                notes: maintenance_reason(&entry.service).to_owned(),
            });
        }
        Some(entry)
    }

    /// What one of Consul's clients registered. `AlwaysEmptyList` if it was none, or if another node wrote nonsense.
    fn from_consul_field(consul: &Value) -> Option<Self> {
        let service = ConsulService::deserialize(consul).ok()?;
        let checks = consul.get("Checks").map_or(Ok(Vec::new()), Vec::<CheckResult>::deserialize).ok()?;
        Some(Self { service, uses_node_address: false, checks })
    }

    fn from_native_registration(key: &str, registration: &Registration) -> Option<Self> {
        let (name, id) = Registration::parse_key(key)?;
        let Registration { address, port, tags, weight, zone, health, doubtful, reason, .. } = registration;
        let mut meta = tags.clone();
        meta.extend(zone.iter().map(|zone| ("zone".to_owned(), zone.clone())));
        let service = ConsulService {
            id: format!("{name}:{id}"),
            name: name.to_string(),
            tags: names::to_consul_tags(tags),
            meta,
            address: address.map_or_else(String::new, |ip| ip.to_string()),
            port: *port,
            tagged_addresses: BTreeMap::<String, TaggedAddress>::new(),
            weights: Weights { passing: *weight, warning: 1 },
            reason: String::new(),
        };
        let status = match health {
            Health::Failing => Status::Critical,
            Health::Passing if *doubtful => Status::Warning,
            // Maintenance is reported as a separate check.
            Health::Passing | Health::Maintenance => Status::Passing,
        };
        let check = CheckResult {
            id: format!("service:{}", service.id),
            name: format!("Service '{name}' check"),
            status,
            output: reason.clone().unwrap_or_default(),
            notes: String::new(),
        };
        // Not all clients look at the address of the node where a service has none.
        Some(Self { service, uses_node_address: address.is_none(), checks: vec![check] })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::request::ApiRequest;

    fn directory() -> Directory {
        let mut directory = Directory::new("a", "dc1", 1_000);
        let host = |last| Host { address: [10, 0, 0, last].into(), is_up: true };
        directory.set_hosts([("a".to_owned(), host(1)), ("b".to_owned(), host(2))].into(), 1_000);
        directory
    }

    fn ask(directory: &Directory, path: &str) -> Value {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        match ApiRequest::parse("GET", &path, &[], b"", "dc1") {
            Ok(ApiRequest::Question(question)) => directory.answer(&question).expect("an answer"),
            other => panic!("{other:?}"),
        }
    }

    const WEB: &[u8] = br#"{"port": 80, "tags": {"primary": "", "version": "2"}, "zone": "a", "weight": 3}"#;
    const USER: &[u8] = br#"{"port": 90, "consul": {"ID": "u:1", "Service": "user.rpc", "Checks": [["ttl", "heartbeat", "warning", "slow"]]}}"#;

    #[test]
    fn instances_of_both_are_there_for_consul() {
        let mut directory = directory();
        directory.apply_key_update("b", "service/web/80", 1, Some(WEB), 1_100);
        directory.apply_key_update("b", "service/user-rpc/u-1", 2, Some(USER), 1_100);
        directory.apply_key_update("b", "service/web/80/load", 3, Some(b"7"), 1_100);
        assert_eq!(
            ask(&directory, "catalog/services"),
            json!({"user.rpc": [], "web": ["primary", "version=2"]})
        );
        let web = &ask(&directory, "health/service/web")[0];
        assert_eq!(web["Service"]["Address"], "10.0.0.2", "it has that of its node");
        assert_eq!((&web["Service"]["ID"], &web["Service"]["Meta"]["zone"]), (&json!("web:80"), &json!("a")));
        assert_eq!(
            (&web["Checks"][0]["CheckID"], &web["Checks"][1]["Status"]),
            (&json!("serfHealth"), &json!("passing"))
        );
        let user = &ask(&directory, "catalog/service/user.rpc")[0];
        assert_eq!(
            (&user["ServiceID"], &user["ServiceAddress"], &user["ServicePort"]),
            (&json!("u:1"), &json!(""), &json!(0))
        );
        assert_eq!(ask(&directory, "health/checks/user.rpc")[0]["Output"], "slow");
        assert_eq!(ask(&directory, "health/state/any").as_array().map(Vec::len), Some(4), "two of nodes");
    }

    #[test]
    fn what_another_node_writes_wrong_is_shown_as_tidings_has_it() {
        let mut directory = directory();
        directory.apply_key_update(
            "b",
            "service/web/80",
            1,
            Some(br#"{"port": 80, "consul": {"ID": 7}}"#),
            1_100,
        );
        directory.apply_key_update("b", "service/web/81", 1, Some(br#"{"port": "a"}"#), 1_100);
        assert_eq!(ask(&directory, "health/service/web").as_array().map(Vec::len), Some(1));
    }

    #[test]
    fn an_index_never_goes_back() {
        let mut directory = directory();
        let web = WatchScope::Service("web".to_owned());
        let mut last = directory.index(&web);
        let mut is_later = |directory: &Directory| {
            directory.index(&web) > std::mem::replace(&mut last, directory.index(&web))
        };
        directory.apply_key_update("b", "service/web/80", 1, Some(WEB), 500);
        assert!(is_later(&directory), "although the clock was put back");
        directory.apply_key_update("b", "service/web/80", 2, Some(WEB), 2_000);
        directory.apply_key_update("b", "service/user-rpc/u-1", 3, Some(USER), 2_000);
        assert!(!is_later(&directory), "nothing has changed");
        directory.apply_key_update("b", "service/web/80", 4, None, 3_000);
        assert!(is_later(&directory) && ask(&directory, "health/service/web") == json!([]));
        for name in 0..=u64::try_from(MAX_EMPTY_SERVICES).expect("a small number") {
            let key = format!("service/gone-{name}/1");
            directory.apply_key_update("b", &key, 5, Some(br#"{"port": 80}"#), 4_000);
            directory.apply_key_update("b", &key, 6, None, 4_000);
        }
        assert!(
            is_later(&directory) && directory.services.len() < MAX_EMPTY_SERVICES,
            "so many are not remembered"
        );
    }

    #[test]
    fn a_node_that_crashed_is_critical_and_one_that_left_is_gone() {
        let mut directory = directory();
        directory.apply_key_update("b", "service/web/80", 1, Some(WEB), 1_100);
        directory.take_changes();
        let mut hosts = directory.hosts.clone();
        hosts.entry("b".to_owned()).and_modify(|host| host.is_up = false);
        directory.set_hosts(hosts.clone(), 1_200);
        assert_eq!(directory.take_changes(), ["web".to_owned()].into());
        assert_eq!(ask(&directory, "health/service/web")[0]["Checks"][0]["Status"], "critical");
        hosts.remove("b");
        directory.set_hosts(hosts, 1_300);
        assert_eq!(ask(&directory, "catalog/services"), json!({}));
        directory.forget_node("b", 1_400);
        assert!(directory.instances.is_empty());
    }

    #[test]
    fn a_doubtful_registration_is_a_warning() {
        let mut directory = directory();
        let value = Registration::new(9042).doubtful("no answer").to_value();
        directory.apply_key_update("b", "service/db/1", 1, Some(value.as_bytes()), 1_100);
        let check = &ask(&directory, "health/checks/db")[0];
        assert_eq!((&check["Status"], &check["Output"]), (&json!("warning"), &json!("no answer")));
    }

    #[test]
    fn maintenance_is_one_more_check() {
        let mut directory = directory();
        let value = br#"{"port": 80, "health": "maintenance", "consul": {"ID": "w", "Service": "web", "Reason": "upgrade"}}"#;
        directory.apply_key_update("a", "service/web/w", 1, Some(value), 1_100);
        let check = &ask(&directory, "agent/checks")["_service_maintenance:w"];
        assert_eq!(
            (&check["Name"], &check["Notes"]),
            (&json!("Service Maintenance Mode"), &json!("upgrade"))
        );
        assert_eq!(directory.local_instance_key("w"), Some("service/web/w"));
    }
}
