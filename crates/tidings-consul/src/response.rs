//! The answers to questions, as JSON that Consul's clients read.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::check::Status;
use crate::directory::{CatalogInstance, CheckResult, Directory, Host};
use crate::names;
use crate::request::{CheckSelector, ReadEndpoint, ReadRequest};

/// The release of Consul whose API this is. Clients compare it with what they need.
const CONSUL_VERSION: &str = "1.15.0";

type InstanceRef<'a> = (&'a str, &'a Host, &'a CatalogInstance);

impl Directory {
    /// What a client that asks gets. `AlwaysEmptyList` if there is no such thing.
    #[must_use]
    pub fn answer(&self, question: &ReadRequest) -> Option<Value> {
        let found = |name: Option<&str>| self.matching_instances(question, name);
        let all = match &question.endpoint {
            ReadEndpoint::AgentSelf => self.agent_self_json(),
            ReadEndpoint::AgentHost => json!({}),
            ReadEndpoint::StatusLeader => json!(self.leader_address()),
            ReadEndpoint::StatusPeers => self.leader_address().into_iter().collect(),
            ReadEndpoint::CatalogDatacenters => json!([self.datacenter]),
            ReadEndpoint::AgentMembers => self.members_json(),
            ReadEndpoint::AgentServices => {
                let own = self
                    .instances_on_known_hosts(None)
                    .into_iter()
                    .filter(|(node, ..)| *node == self.local_node);
                let own = own.map(|found| (found.2.service.id.clone(), self.agent_service_json(found)));
                Value::Object(own.filter(|(_, service)| question.matches_filter(service)).collect())
            }
            ReadEndpoint::AgentService(id) => {
                let own = self
                    .instances_on_known_hosts(None)
                    .into_iter()
                    .find(|(node, _, entry)| *node == self.local_node && entry.service.id == *id);
                self.agent_service_json(own?)
            }
            ReadEndpoint::AgentChecks => {
                let own = self
                    .instances_on_known_hosts(None)
                    .into_iter()
                    .filter(|(node, ..)| *node == self.local_node);
                let checks = own.flat_map(|found| {
                    found
                        .2
                        .checks
                        .iter()
                        .map(move |one| (one.id.clone(), check_json(found.0, one, Some(found.2))))
                });
                Value::Object(checks.filter(|(_, check)| question.matches_filter(check)).collect())
            }
            ReadEndpoint::CatalogNodes => self
                .hosts
                .iter()
                .filter(|_| !question.has_node_meta_filter)
                .map(|(name, host)| self.node_json(name, host))
                .filter(|node| question.matches_filter(node))
                .collect(),
            ReadEndpoint::CatalogNode(name) => {
                let Some((name, host)) = self.find_host(name) else { return Some(Value::Null) };
                let node = self.node_json(name, host);
                let services = found(None).into_iter().filter(|(node, ..)| node == name);
                let services = services.map(|found| (found.2.service.id.clone(), service_json(found)));
                let services: Map<_, _> =
                    services.filter(|(_, service)| question.matches_filter(service)).collect();
                json!({"Node": node, "Services": services})
            }
            ReadEndpoint::CatalogServices => self.service_names_json(question),
            ReadEndpoint::CatalogService(name) => found(Some(name))
                .into_iter()
                .map(|found| self.catalog_entry_json(found))
                .filter(|one| question.matches_filter(one))
                .collect(),
            ReadEndpoint::HealthService(name) => {
                let is_wanted = |found: &InstanceRef<'_>| {
                    !question.passing_only
                        || found.1.is_up && found.2.checks.iter().all(|one| one.status == Status::Passing)
                };
                let wanted = found(Some(name))
                    .into_iter()
                    .filter(is_wanted)
                    .map(|found| self.health_entry_json(found));
                wanted.filter(|one| question.matches_filter(one)).collect()
            }
            ReadEndpoint::HealthChecks(which) => self.checks_json(question, which),
            ReadEndpoint::AlwaysEmptyList => json!([]),
            ReadEndpoint::MissingKvKey => return None,
        };
        Some(all)
    }

    /// The instances that a question is about.
    fn matching_instances<'a>(&'a self, question: &ReadRequest, name: Option<&str>) -> Vec<InstanceRef<'a>> {
        // No node of Tidings has metadata, and so none has what is asked for.
        if question.has_node_meta_filter {
            return Vec::new();
        }
        let has_tag = |entry: &CatalogInstance, tag: &str| {
            entry.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
        };
        let mut all = self.instances_on_known_hosts(name);
        all.retain(|(_, _, entry)| question.required_tags.iter().all(|tag| has_tag(entry, tag)));
        if let Some(near) = &question.near_node {
            let near = if near == "_agent" { &self.local_node } else { near };
            let near = self.find_host(near).map(|(name, _)| name.as_str());
            all.sort_by_key(|(node, ..)| Some(*node) != near);
        }
        all
    }

    fn leader_address(&self) -> Option<String> {
        self.hosts.get(&self.local_node).map(|host| std::net::SocketAddr::new(host.address, 8300).to_string())
    }

    fn agent_self_json(&self) -> Value {
        let address =
            self.hosts.get(&self.local_node).map(|host| host.address.to_string()).unwrap_or_default();
        json!({
            "Config": {
                "Datacenter": self.datacenter, "PrimaryDatacenter": self.datacenter, "NodeName": self.local_node, "NodeID": names::node_uuid(&self.local_node),
                "Revision": concat!("tidings-", env!("CARGO_PKG_VERSION")), "Server": false, "Version": CONSUL_VERSION,
            },
            "DebugConfig": {}, "Coord": null, "Stats": {}, "Meta": {},
            "Member": {"Name": self.local_node, "Addr": address, "Port": 8301, "Tags": {}, "Status": 1},
        })
    }

    fn members_json(&self) -> Value {
        let member = |(name, host): (&String, &Host)| {
            let status = if host.is_up { 1 } else { 4 };
            json!({"Name": name, "Addr": host.address, "Port": 8301, "Tags": {"dc": self.datacenter}, "Status": status})
        };
        self.hosts.iter().map(member).collect()
    }

    fn node_json(&self, name: &str, host: &Host) -> Value {
        json!({
            "ID": names::node_uuid(name), "Node": name, "Address": host.address, "Datacenter": self.datacenter,
            "TaggedAddresses": {"lan": host.address, "wan": host.address}, "Meta": {}, "CreateIndex": 1, "ModifyIndex": 1,
        })
    }

    /// The names of all services, with the tags of their instances.
    fn service_names_json(&self, question: &ReadRequest) -> Value {
        let mut all = BTreeMap::<&str, BTreeSet<&str>>::new();
        for found @ (_, _, entry) in self.matching_instances(question, None) {
            if question.has_filter() && !question.matches_filter(&self.catalog_entry_json(found)) {
                continue;
            }
            all.entry(&entry.service.name).or_default().extend(entry.service.tags.iter().map(String::as_str));
        }
        json!(all)
    }

    fn agent_service_json(&self, found: InstanceRef<'_>) -> Value {
        let mut service = service_json(found);
        service["Datacenter"] = json!(self.datacenter);
        service
    }

    fn health_entry_json(&self, found: InstanceRef<'_>) -> Value {
        let (node, host, entry) = found;
        let checks = entry.checks.iter().map(|one| check_json(node, one, Some(entry)));
        let checks: Vec<_> = std::iter::once(serf_health_check_json(node, host)).chain(checks).collect();
        json!({"Node": self.node_json(node, host), "Service": service_json(found), "Checks": checks})
    }

    /// An instance as the catalogue has it, with all fields in one object.
    fn catalog_entry_json(&self, found: InstanceRef<'_>) -> Value {
        let mut flat = self.node_json(found.0, found.1);
        flat["NodeMeta"] = flat["Meta"].take();
        let Value::Object(service) = service_json(found) else { return flat };
        for (name, value) in service {
            match name.as_str() {
                "Service" => flat["ServiceName"] = value,
                "CreateIndex" | "ModifyIndex" => flat[name] = value,
                _ => flat[format!("Service{name}")] = value,
            }
        }
        if let Value::Object(flat) = &mut flat {
            flat.remove("Meta");
        }
        flat
    }

    fn checks_json(&self, question: &ReadRequest, which: &CheckSelector) -> Value {
        let name = if let CheckSelector::ByService(name) = which { Some(name.as_str()) } else { None };
        let of_nodes = self.hosts.iter().filter(|_| name.is_none() && !question.has_node_meta_filter);
        let of_nodes = of_nodes.map(|(name, host)| serf_health_check_json(name, host));
        let services = self.matching_instances(question, name);
        let of_services = services.into_iter().flat_map(|(node, _, entry)| {
            entry.checks.iter().map(move |one| check_json(node, one, Some(entry)))
        });
        let node = if let CheckSelector::ByNode(name) = which { self.find_host(name) } else { None };
        let is_wanted = |check: &Value| match which {
            CheckSelector::ByService(_) | CheckSelector::All => true,
            CheckSelector::ByNode(_) => node.is_some_and(|(node, _)| check["Node"] == **node),
            CheckSelector::ByStatus(status) => check["Status"] == status.as_str(),
        };
        of_nodes
            .chain(of_services)
            .filter(|check| is_wanted(check) && question.matches_filter(check))
            .collect()
    }
}

fn service_json(
    (_, host, CatalogInstance { service, uses_node_address: is_at_node, .. }): InstanceRef<'_>,
) -> Value {
    let address = if *is_at_node { host.address.to_string() } else { service.address.clone() };
    json!({
        "ID": service.id, "Service": service.name, "Tags": service.tags, "Meta": service.meta, "Port": service.port, "Address": address,
        "TaggedAddresses": service.tagged_addresses, "Weights": service.weights, "EnableTagOverride": false,
        "CreateIndex": 1, "ModifyIndex": 1,
    })
}

/// The check that each node of Consul has.
fn serf_health_check_json(node: &str, host: &Host) -> Value {
    let (status, output) = if host.is_up {
        (Status::Passing, "Agent alive and reachable")
    } else {
        (Status::Critical, "Agent not live or unreachable")
    };
    let id = "serfHealth".to_owned();
    let name = "Serf Health Status".to_owned();
    check_json(node, &CheckResult { id, name, status, output: output.to_owned(), notes: String::new() }, None)
}

fn check_json(node: &str, check: &CheckResult, of: Option<&CatalogInstance>) -> Value {
    let service = of.map(|entry| &entry.service);
    json!({
        "Node": node, "CheckID": check.id, "Name": check.name, "Status": check.status, "Notes": check.notes, "Output": check.output,
        "ServiceID": service.map_or("", |one| &one.id), "ServiceName": service.map_or("", |one| &one.name),
        "ServiceTags": service.map_or(&[][..], |one| &one.tags), "Type": "", "Definition": {}, "CreateIndex": 1, "ModifyIndex": 1,
    })
}
