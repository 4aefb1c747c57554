//! Builds the JSON responses to Consul read requests from the [`Directory`].
//!
//! The responses have the shape that Consul's clients expect. Fields without an equivalent in Tidings, such
//! as `CreateIndex` or the Serf port, hold fixed values.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::health_check::Status;
use crate::name_conversion;
use crate::request::{HealthCheckSelector, ReadEndpoint, ReadRequest};
use crate::response_items::{CatalogEntry, CheckItem, HealthEntry, NodeItem, ServiceItem};
use crate::service_catalog::{CatalogInstance, Directory, Host, InstanceRef};

/// The Consul version that the agent reports. Clients compare it with the minimum version that they require.
const CONSUL_VERSION: &str = "1.15.0";

/// The body of a response. The lists that clients poll to discover services borrow from the catalog.
#[derive(Serialize)]
#[serde(untagged)]
enum ResponseBody<'a> {
    Health(Vec<HealthEntry<'a>>),
    Catalog(Vec<CatalogEntry<'a>>),
    Checks(Vec<CheckItem<'a>>),
    Other(Value),
}

impl Directory {
    /// Returns the JSON response to a read request, or `None` if the requested instance or key does not
    /// exist.
    #[must_use]
    pub fn answer(&self, request: &ReadRequest) -> Option<Value> {
        self.response_body(request).map(|body| json!(body))
    }

    /// Returns the same response as [`answer`](Self::answer), as compact JSON text. This is much faster than
    /// serialising the result of `answer`.
    #[must_use]
    pub fn answer_text(&self, request: &ReadRequest) -> Option<String> {
        let body = self.response_body(request)?;
        Some(serde_json::to_string(&body).expect("text and numbers are JSON"))
    }

    fn response_body(&self, request: &ReadRequest) -> Option<ResponseBody<'_>> {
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
                    instance.checks.iter().map(move |check| {
                        (check.id.clone(), json!(CheckItem::new(node, check, &instance.service)))
                    })
                });
                Value::Object(checks.filter(|(_, check)| request.matches_filter(check)).collect())
            }
            ReadEndpoint::CatalogNodes => self
                .hosts
                .iter()
                .filter(|_| !request.has_node_meta_filter)
                .map(|(name, host)| json!(NodeItem::new(name, host, &self.datacenter)))
                .filter(|node| request.matches_filter(node))
                .collect(),
            ReadEndpoint::CatalogNode(name) => {
                let Some((name, host)) = self.find_host(name) else {
                    return Some(ResponseBody::Other(Value::Null));
                };
                let node = NodeItem::new(name, host, &self.datacenter);
                let services: Map<_, _> = self
                    .matching_instances(request, self.instances_on_node(name))
                    .into_iter()
                    .map(|instance_ref @ (_, _, instance)| {
                        (instance.service.id.clone(), json!(ServiceItem::new(instance_ref)))
                    })
                    .filter(|(_, service)| request.matches_filter(service))
                    .collect();
                json!({"Node": node, "Services": services})
            }
            ReadEndpoint::CatalogServices => self.service_names_json(request),
            ReadEndpoint::CatalogService(name) => {
                return Some(ResponseBody::Catalog(self.catalog_entries(request, name)));
            }
            ReadEndpoint::HealthService(name) => {
                return Some(ResponseBody::Health(self.health_entries(request, name)));
            }
            ReadEndpoint::HealthChecks(selector) => {
                return Some(ResponseBody::Checks(self.checks(request, selector)));
            }
            ReadEndpoint::AlwaysEmptyList => json!([]),
            ReadEndpoint::MissingKvKey => return None,
        };
        Some(ResponseBody::Other(response))
    }

    fn local_instances(&self) -> impl Iterator<Item = InstanceRef<'_>> {
        self.instances_on_node(&self.local_node).into_iter()
    }

    /// Returns those of `instances` that have the tags that `request` requires. Instances on the node named
    /// by `?near` come first.
    fn matching_instances<'a>(
        &self,
        request: &ReadRequest,
        mut instances: Vec<InstanceRef<'a>>,
    ) -> Vec<InstanceRef<'a>> {
        // Tidings nodes have no metadata, so no node can match `?node-meta`.
        if request.has_node_meta_filter {
            return Vec::new();
        }
        let has_tag = |instance: &CatalogInstance, tag: &str| {
            instance.service.tags.iter().any(|instance_tag| instance_tag.eq_ignore_ascii_case(tag))
        };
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

    /// Builds the response to `catalog/services`: each service's name, with the tags of all its instances.
    fn service_names_json(&self, request: &ReadRequest) -> Value {
        let mut tags_by_service = BTreeMap::<&str, BTreeSet<&str>>::new();
        let instances = self.instances_on_known_hosts(None);
        for instance_ref @ (_, _, instance) in self.matching_instances(request, instances) {
            if request.has_filter()
                && !request.matches_filter(&CatalogEntry::new(instance_ref, &self.datacenter))
            {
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
        let mut service = json!(ServiceItem::new(instance_ref));
        service["Datacenter"] = json!(self.datacenter);
        service
    }

    fn health_entries(&self, request: &ReadRequest, service: &str) -> Vec<HealthEntry<'_>> {
        let is_passing = |(_, host, instance): &InstanceRef<'_>| {
            host.is_up && instance.checks.iter().all(|check| check.status == Status::Passing)
        };
        self.matching_instances(request, self.instances_on_known_hosts(Some(service)))
            .into_iter()
            .filter(|instance_ref| !request.passing_only || is_passing(instance_ref))
            .map(|instance_ref| HealthEntry::new(instance_ref, &self.datacenter))
            .filter(|entry| request.matches_filter(entry))
            .collect()
    }

    fn catalog_entries(&self, request: &ReadRequest, service: &str) -> Vec<CatalogEntry<'_>> {
        self.matching_instances(request, self.instances_on_known_hosts(Some(service)))
            .into_iter()
            .map(|instance_ref| CatalogEntry::new(instance_ref, &self.datacenter))
            .filter(|entry| request.matches_filter(entry))
            .collect()
    }

    fn checks(&self, request: &ReadRequest, selector: &HealthCheckSelector) -> Vec<CheckItem<'_>> {
        if request.has_node_meta_filter {
            return Vec::new();
        }
        let mut checks = Vec::new();
        let instances = match selector {
            HealthCheckSelector::ByService(name) => self.instances_on_known_hosts(Some(name)),
            HealthCheckSelector::ByNode(name) => {
                let Some((node, host)) = self.find_host(name) else { return Vec::new() };
                checks.push(CheckItem::serf_health(node, host));
                self.instances_on_node(node)
            }
            HealthCheckSelector::ByStatus(_) | HealthCheckSelector::All => {
                checks.extend(self.hosts.iter().map(|(node, host)| CheckItem::serf_health(node, host)));
                self.instances_on_known_hosts(None)
            }
        };
        for (node, _, instance) in self.matching_instances(request, instances) {
            checks.extend(instance.checks.iter().map(|check| CheckItem::new(node, check, &instance.service)));
        }
        if let HealthCheckSelector::ByStatus(status) = selector {
            checks.retain(|check| check.status == *status);
        }
        checks.retain(|check| request.matches_filter(check));
        checks
    }
}
