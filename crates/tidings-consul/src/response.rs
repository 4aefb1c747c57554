//! Builds the JSON responses to Consul read requests from the [`Directory`].
//!
//! The responses have the shape that Consul's clients expect. Fields without an equivalent in Tidings, such
//! as `CreateIndex` or the Serf port, hold fixed values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::health_check::Status;
use crate::name_conversion;
use crate::request::{HealthCheckSelector, ReadEndpoint, ReadRequest};
use crate::service_catalog::{CatalogInstance, Directory, GossipedHealthCheckResult, Host};

/// The Consul version that the agent reports. Clients compare it with the minimum version that they require.
const CONSUL_VERSION: &str = "1.15.0";

/// A service instance, with its node's name and that node's [`Host`] record.
type InstanceRef<'a> = (&'a str, &'a Host, &'a CatalogInstance);

impl Directory {
    /// Returns the JSON response to a read request, or `None` if the requested instance or key does not
    /// exist.
    #[must_use]
    pub fn answer(&self, request: &ReadRequest) -> Option<Value> {
        let response = match &request.endpoint {
            ReadEndpoint::AgentSelf => self.agent_self_json(),
            ReadEndpoint::AgentHost => json!({}),
            ReadEndpoint::StatusLeader => json!(self.leader_address()),
            ReadEndpoint::StatusPeers => self.leader_address().into_iter().collect(),
            ReadEndpoint::CatalogDatacenters => json!([self.datacenter]),
            ReadEndpoint::AgentMembers => self.members_json(),
            ReadEndpoint::AgentServices => {
                let services = self.local_instances().map(|instance_ref @ (_, _, instance)| {
                    (instance.service.id.clone(), self.agent_service_json(instance_ref))
                });
                Value::Object(services.filter(|(_, service)| request.matches_filter(service)).collect())
            }
            ReadEndpoint::AgentService(id) => {
                let instance_ref =
                    self.local_instances().find(|(_, _, instance)| instance.service.id == *id)?;
                self.agent_service_json(instance_ref)
            }
            ReadEndpoint::AgentChecks => {
                let checks = self.local_instances().flat_map(|(node, _, instance)| {
                    instance
                        .checks
                        .iter()
                        .map(move |check| (check.id.clone(), check_json(node, check, Some(instance))))
                });
                Value::Object(checks.filter(|(_, check)| request.matches_filter(check)).collect())
            }
            ReadEndpoint::CatalogNodes => self
                .hosts
                .iter()
                .filter(|_| !request.has_node_meta_filter)
                .map(|(name, host)| self.node_json(name, host))
                .filter(|node| request.matches_filter(node))
                .collect(),
            ReadEndpoint::CatalogNode(name) => {
                let Some((name, host)) = self.find_host(name) else { return Some(Value::Null) };
                let node = self.node_json(name, host);
                let services: Map<_, _> = self
                    .matching_instances(request, None)
                    .into_iter()
                    .filter(|(node, ..)| node == name)
                    .map(|instance_ref @ (_, _, instance)| {
                        (instance.service.id.clone(), service_json(instance_ref))
                    })
                    .filter(|(_, service)| request.matches_filter(service))
                    .collect();
                json!({"Node": node, "Services": services})
            }
            ReadEndpoint::CatalogServices => self.service_names_json(request),
            ReadEndpoint::CatalogService(name) => self
                .matching_instances(request, Some(name))
                .into_iter()
                .map(|instance_ref| self.catalog_entry_json(instance_ref))
                .filter(|entry| request.matches_filter(entry))
                .collect(),
            ReadEndpoint::HealthService(name) => {
                let is_passing = |(_, host, instance): &InstanceRef<'_>| {
                    host.is_up && instance.checks.iter().all(|check| check.status == Status::Passing)
                };
                self.matching_instances(request, Some(name))
                    .into_iter()
                    .filter(|instance_ref| !request.passing_only || is_passing(instance_ref))
                    .map(|instance_ref| self.health_entry_json(instance_ref))
                    .filter(|entry| request.matches_filter(entry))
                    .collect()
            }
            ReadEndpoint::HealthChecks(selector) => self.checks_json(request, selector),
            ReadEndpoint::AlwaysEmptyList => json!([]),
            ReadEndpoint::MissingKvKey => return None,
        };
        Some(response)
    }

    fn local_instances(&self) -> impl Iterator<Item = InstanceRef<'_>> {
        self.instances_on_known_hosts(None).into_iter().filter(|(node, ..)| *node == self.local_node)
    }

    /// Returns the instances of `service_name`, or of all services, that have the tags that `request`
    /// requires. Instances on the node named by `?near` come first.
    fn matching_instances<'a>(
        &'a self,
        request: &ReadRequest,
        service_name: Option<&str>,
    ) -> Vec<InstanceRef<'a>> {
        // Tidings nodes have no metadata, so no node can match `?node-meta`.
        if request.has_node_meta_filter {
            return Vec::new();
        }
        let has_tag = |instance: &CatalogInstance, tag: &str| {
            instance.service.tags.iter().any(|instance_tag| instance_tag.eq_ignore_ascii_case(tag))
        };
        let mut instances = self.instances_on_known_hosts(service_name);
        instances.retain(|(_, _, instance)| request.required_tags.iter().all(|tag| has_tag(instance, tag)));
        if let Some(near_name) = &request.sort_near_node {
            let near_name = if near_name == "_agent" { &self.local_node } else { near_name };
            let near_node = self.find_host(near_name).map(|(name, _)| name.as_str());
            instances.sort_by_key(|(node, ..)| Some(*node) != near_node);
        }
        instances
    }

    fn leader_address(&self) -> Option<String> {
        self.hosts.get(&self.local_node).map(|host| std::net::SocketAddr::new(host.address, 8300).to_string())
    }

    fn agent_self_json(&self) -> Value {
        let address =
            self.hosts.get(&self.local_node).map(|host| host.address.to_string()).unwrap_or_default();
        json!({
            "Config": {
                "Datacenter": self.datacenter, "PrimaryDatacenter": self.datacenter, "NodeName": self.local_node, "NodeID": name_conversion::node_uuid(&self.local_node),
                "Revision": concat!("tidings-", env!("CARGO_PKG_VERSION")), "Server": false, "Version": CONSUL_VERSION,
            },
            "DebugConfig": {}, "Coord": null, "Stats": {}, "Meta": {},
            "Member": {"Name": self.local_node, "Addr": address, "Port": 8301, "Tags": {}, "Status": 1},
        })
    }

    fn members_json(&self) -> Value {
        let member_json = |(name, host): (&String, &Host)| {
            let status = if host.is_up { 1 } else { 4 };
            json!({"Name": name, "Addr": host.address, "Port": 8301, "Tags": {"dc": self.datacenter}, "Status": status})
        };
        self.hosts.iter().map(member_json).collect()
    }

    fn node_json(&self, name: &str, host: &Host) -> Value {
        json!({
            "ID": name_conversion::node_uuid(name), "Node": name, "Address": host.address, "Datacenter": self.datacenter,
            "TaggedAddresses": {"lan": host.address, "wan": host.address}, "Meta": {}, "CreateIndex": 1, "ModifyIndex": 1,
        })
    }

    /// Builds the response to `catalog/services`: each service's name, with the tags of all its instances.
    fn service_names_json(&self, request: &ReadRequest) -> Value {
        let mut tags_by_service = BTreeMap::<&str, BTreeSet<&str>>::new();
        for instance_ref @ (_, _, instance) in self.matching_instances(request, None) {
            if request.has_filter() && !request.matches_filter(&self.catalog_entry_json(instance_ref)) {
                continue;
            }
            tags_by_service
                .entry(&instance.service.name)
                .or_default()
                .extend(instance.service.tags.iter().map(String::as_str));
        }
        json!(tags_by_service)
    }

    fn agent_service_json(&self, instance_ref: InstanceRef<'_>) -> Value {
        let mut service = service_json(instance_ref);
        service["Datacenter"] = json!(self.datacenter);
        service
    }

    fn health_entry_json(&self, instance_ref: InstanceRef<'_>) -> Value {
        let (node, host, instance) = instance_ref;
        let checks = instance.checks.iter().map(|check| check_json(node, check, Some(instance)));
        let checks: Vec<_> = std::iter::once(serf_health_check_json(node, host)).chain(checks).collect();
        json!({"Node": self.node_json(node, host), "Service": service_json(instance_ref), "Checks": checks})
    }

    /// Builds an item of `catalog/service/NAME`, which has the node's and the instance's fields in one flat
    /// object.
    fn catalog_entry_json(&self, instance_ref: InstanceRef<'_>) -> Value {
        let (node, host, _) = instance_ref;
        let mut entry_json = self.node_json(node, host);
        entry_json["NodeMeta"] = entry_json["Meta"].take();
        let Value::Object(service) = service_json(instance_ref) else { return entry_json };
        for (name, value) in service {
            match name.as_str() {
                "Service" => entry_json["ServiceName"] = value,
                "CreateIndex" | "ModifyIndex" => entry_json[name] = value,
                _ => entry_json[format!("Service{name}")] = value,
            }
        }
        if let Value::Object(entry_json) = &mut entry_json {
            entry_json.remove("Meta");
        }
        entry_json
    }

    fn checks_json(&self, request: &ReadRequest, selector: &HealthCheckSelector) -> Value {
        let name =
            if let HealthCheckSelector::ByService(name) = selector { Some(name.as_str()) } else { None };
        let node_checks = self.hosts.iter().filter(|_| name.is_none() && !request.has_node_meta_filter);
        let node_checks = node_checks.map(|(name, host)| serf_health_check_json(name, host));
        let instances = self.matching_instances(request, name);
        let service_checks = instances.into_iter().flat_map(|(node, _, instance)| {
            instance.checks.iter().map(move |check| check_json(node, check, Some(instance)))
        });
        let node = if let HealthCheckSelector::ByNode(name) = selector { self.find_host(name) } else { None };
        let is_selected = |check: &Value| match selector {
            HealthCheckSelector::ByService(_) | HealthCheckSelector::All => true,
            HealthCheckSelector::ByNode(_) => node.is_some_and(|(node, _)| check["Node"] == **node),
            HealthCheckSelector::ByStatus(status) => check["Status"] == status.as_str(),
        };
        node_checks
            .chain(service_checks)
            .filter(|check| is_selected(check) && request.matches_filter(check))
            .collect()
    }
}

fn service_json((_, host, CatalogInstance { service, uses_node_address, .. }): InstanceRef<'_>) -> Value {
    let address = if *uses_node_address { host.address.to_string() } else { service.address.clone() };
    json!({
        "ID": service.id, "Service": service.name, "Tags": service.tags, "Meta": service.meta, "Port": service.port, "Address": address,
        "TaggedAddresses": service.tagged_addresses, "Weights": service.weights, "EnableTagOverride": false,
        "CreateIndex": 1, "ModifyIndex": 1,
    })
}

/// Builds the `serfHealth` check that every Consul node has, which reports whether the node is reachable.
fn serf_health_check_json(node: &str, host: &Host) -> Value {
    let (status, output) = if host.is_up {
        (Status::Passing, "Agent alive and reachable")
    } else {
        (Status::Critical, "Agent not live or unreachable")
    };
    let id = "serfHealth".to_owned();
    let name = "Serf Health Status".to_owned();
    check_json(
        node,
        &GossipedHealthCheckResult { id, name, status, output: output.to_owned(), notes: String::new() },
        None,
    )
}

fn check_json(node: &str, check: &GossipedHealthCheckResult, instance: Option<&CatalogInstance>) -> Value {
    let service = instance.map(|instance| &instance.service);
    json!({
        "Node": node, "CheckID": check.id, "Name": check.name, "Status": check.status, "Notes": check.notes, "Output": check.output,
        "ServiceID": service.map_or("", |service| &service.id), "ServiceName": service.map_or("", |service| &service.name),
        "ServiceTags": service.map_or(&[][..], |service| &service.tags), "Type": "", "Definition": {}, "CreateIndex": 1, "ModifyIndex": 1,
    })
}
