//! Builds the JSON responses to Consul read requests from the [`Directory`].
//!
//! The responses have the shape that Consul's clients expect. Fields without an equivalent in Tidings, such
//! as the Serf port, hold fixed values.

mod agent_info;
mod isolation;
mod local_services;
mod read_response;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

use crate::health_check::Status;
use crate::request::{HealthCheckSelector, ReadEndpoint, ReadRequest};
use crate::response_items::{CatalogEntry, CheckItem, HealthEntry, NodeItem, ServiceItem};
use crate::service_catalog::{CatalogInstance, Directory, InstanceRef};
pub use local_services::LatestCheckOutputs;
pub use read_response::ReadResponse;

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
        self.response_body(request, &LatestCheckOutputs::default()).map(|body| json!(body))
    }

    /// Returns the same response as [`answer`](Self::answer), as compact JSON text. This is much faster than
    /// serialising the result of `answer`.
    #[must_use]
    pub fn answer_text(&self, request: &ReadRequest) -> Option<String> {
        self.response_text(request, &LatestCheckOutputs::default())
    }

    /// Returns the whole response to a read request, including its HTTP status. `outputs` matters only if the
    /// request [shows local checks](ReadRequest::shows_local_checks).
    #[must_use]
    pub fn respond(&self, request: &ReadRequest, outputs: &LatestCheckOutputs) -> ReadResponse {
        if let ReadEndpoint::AgentHealth(selector) = &request.endpoint {
            return self.local_health(selector, outputs).into_response(request.wants_plain_text);
        }
        if let ReadEndpoint::AgentService(id) = &request.endpoint {
            return self.local_service_response(id);
        }
        match self.response_text(request, outputs) {
            Some(body) => ReadResponse::json(200, body),
            None => ReadResponse::text(404, String::new()),
        }
    }

    /// Returns the value of `X-Consul-Index` for `request`, or 0 if its endpoint has no index.
    ///
    /// This is more precise than the [index](Self::index) of the request's scope: the catalog's lists of
    /// nodes and services do not change when only a check does.
    #[must_use]
    pub fn request_index(&self, request: &ReadRequest) -> u64 {
        use ReadEndpoint::{CatalogNode, CatalogNodeServices, CatalogNodes, CatalogServices};
        if request.endpoint == CatalogNodes {
            self.node_list_index
        } else if matches!(request.endpoint, CatalogServices | CatalogNode(_) | CatalogNodeServices(_)) {
            self.node_list_index.max(self.definitions_index)
        } else {
            request.subject.as_ref().map_or(0, |scope| self.index(scope))
        }
    }

    /// Returns whether a blocking query has to keep waiting, because its `?index` or `?hash` shows that the
    /// client already has the current response.
    #[must_use]
    pub fn should_block(&self, request: &ReadRequest) -> bool {
        if let ReadEndpoint::AgentService(id) = &request.endpoint {
            return self
                .local_service_with_hash(id)
                .is_some_and(|(_, hash)| Some(hash) == request.content_hash);
        }
        request.subject.is_some() && self.request_index(request) <= request.index
    }

    fn response_text(&self, request: &ReadRequest, outputs: &LatestCheckOutputs) -> Option<String> {
        if let ReadEndpoint::HealthService(name) = &request.endpoint {
            return Some(self.health_entries_text(request, name));
        }
        let body = self.response_body(request, outputs)?;
        Some(serde_json::to_string(&body).expect("text and numbers are JSON"))
    }

    fn response_body(&self, request: &ReadRequest, outputs: &LatestCheckOutputs) -> Option<ResponseBody<'_>> {
        let response = match &request.endpoint {
            ReadEndpoint::AgentSelf => self.agent_self_json(),
            ReadEndpoint::AgentHost => json!({}),
            ReadEndpoint::StatusLeader => json!(self.leader_address()),
            ReadEndpoint::StatusPeers => self.leader_address().into_iter().collect(),
            ReadEndpoint::CatalogDatacenters => json!([self.datacenter]),
            ReadEndpoint::AgentMembers => self.members_json(request),
            ReadEndpoint::AgentServices => self.local_services_json(request),
            ReadEndpoint::AgentService(id) => self.local_service_with_hash(id)?.0,
            ReadEndpoint::AgentChecks => self.local_checks_json(request, outputs),
            ReadEndpoint::AgentHealth(selector) => self.local_health(selector, outputs).into_json()?,
            ReadEndpoint::CatalogNodes => json!(self.nodes(request)),
            ReadEndpoint::CatalogNode(name) => match self.node_with_services(request, name) {
                Some((node, services)) => json!({"Node": node, "Services": BTreeMap::from_iter(services)}),
                None => Value::Null,
            },
            ReadEndpoint::CatalogNodeServices(name) => match self.node_with_services(request, name) {
                Some((node, services)) => {
                    let services: Vec<_> = services.into_iter().map(|(_, service)| service).collect();
                    json!({"Node": node, "Services": services})
                }
                None => json!({"Node": null, "Services": null}),
            },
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
        if request.excludes_all_nodes {
            return Vec::new();
        }
        let has_tag = |instance: &CatalogInstance, tag: &str| {
            instance.service.tags.iter().any(|instance_tag| eq_ignore_case(instance_tag, tag))
        };
        instances.retain(|(_, _, instance)| request.required_tags.iter().all(|tag| has_tag(instance, tag)));
        self.move_near_node_first(request, &mut instances, |(node, ..)| node);
        instances
    }

    /// Moves the items of the node that `?near` names to the front.
    fn move_near_node_first<T>(&self, request: &ReadRequest, items: &mut [T], node_of: fn(&T) -> &str) {
        let Some(name) = &request.sort_near_node else { return };
        let name = if name == "_agent" { &self.local_node } else { name };
        if let Some((near_node, _)) = self.find_host(name) {
            items.sort_by_key(|item| node_of(item) != near_node);
        }
    }

    fn nodes(&self, request: &ReadRequest) -> Vec<NodeItem<'_>> {
        if request.excludes_all_nodes {
            return Vec::new();
        }
        let mut hosts: Vec<_> = self.hosts.iter().collect();
        self.move_near_node_first(request, &mut hosts, |(name, _)| name);
        hosts
            .into_iter()
            .map(|(name, host)| NodeItem::new(name, host, &self.datacenter))
            .filter(|node| request.matches_filter(node))
            .collect()
    }

    /// Returns a node, and those of its instances that match the request's filter, each with its service ID.
    fn node_with_services(
        &self,
        request: &ReadRequest,
        name_or_id: &str,
    ) -> Option<(NodeItem<'_>, Vec<(&str, ServiceItem<'_>)>)> {
        let (name, host) = self.find_host_by_name_or_id(name_or_id)?;
        let services = self
            .instances_on_node(name)
            .into_iter()
            .map(|instance_ref @ (_, _, instance)| {
                (instance.service.id.as_str(), ServiceItem::new(instance_ref))
            })
            .filter(|(_, service)| request.matches_filter(service));
        Some((NodeItem::new(name, host, &self.datacenter), services.collect()))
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

    /// Returns the instances that a request for `health/service/NAME` selects.
    fn health_instances(&self, request: &ReadRequest, service: &str) -> Vec<InstanceRef<'_>> {
        let mut instances = self.matching_instances(request, self.instances_on_known_hosts(Some(service)));
        if request.passing_only {
            instances.retain(|(_, host, instance)| host.is_passing() && instance.status() == Status::Passing);
        }
        if request.has_filter() {
            instances.retain(|instance_ref| {
                request.matches_filter(&HealthEntry::new(*instance_ref, &self.datacenter))
            });
        }
        instances
    }

    fn health_entries(&self, request: &ReadRequest, service: &str) -> Vec<HealthEntry<'_>> {
        let instances = self.health_instances(request, service).into_iter();
        instances.map(|instance_ref| HealthEntry::new(instance_ref, &self.datacenter)).collect()
    }

    /// Returns the JSON text of [`Self::health_entries`], joined from the cached text of each entry.
    fn health_entries_text(&self, request: &ReadRequest, service: &str) -> String {
        let mut text = String::from("[");
        for instance_ref @ (_, _, instance) in self.health_instances(request, service) {
            if text.len() > 1 {
                text.push(',');
            }
            instance
                .health_entry_json
                .append_to(&mut text, || HealthEntry::new(instance_ref, &self.datacenter));
        }
        text.push(']');
        text
    }

    fn catalog_entries(&self, request: &ReadRequest, service: &str) -> Vec<CatalogEntry<'_>> {
        self.matching_instances(request, self.instances_on_known_hosts(Some(service)))
            .into_iter()
            .map(|instance_ref| CatalogEntry::new(instance_ref, &self.datacenter))
            .filter(|entry| request.matches_filter(entry))
            .collect()
    }

    fn checks(&self, request: &ReadRequest, selector: &HealthCheckSelector) -> Vec<CheckItem<'_>> {
        if request.excludes_all_nodes {
            return Vec::new();
        }
        let mut checks = Vec::new();
        let instances = match selector {
            HealthCheckSelector::ByService(name) => self.instances_on_known_hosts(Some(name)),
            HealthCheckSelector::ByNode(name) => {
                let Some((node, host)) = self.find_host(name) else { return Vec::new() };
                checks.extend(CheckItem::of_node(node, host));
                self.instances_on_node(node)
            }
            HealthCheckSelector::ByStatus(_) | HealthCheckSelector::All => {
                checks.extend(self.hosts.iter().flat_map(|(node, host)| CheckItem::of_node(node, host)));
                self.instances_on_known_hosts(None)
            }
        };
        for (node, _, instance) in instances {
            checks.extend(instance.checks.iter().map(|check| CheckItem::new(node, check, &instance.service)));
        }
        if let HealthCheckSelector::ByStatus(status) = selector {
            checks.retain(|check| check.status == *status);
        }
        checks.retain(|check| request.matches_filter(check));
        self.move_near_node_first(request, &mut checks, |check| check.node);
        checks
    }
}

fn eq_ignore_case(left: &str, right: &str) -> bool {
    left.eq_ignore_ascii_case(right) || (!right.is_ascii() && left.to_lowercase() == right.to_lowercase())
}
