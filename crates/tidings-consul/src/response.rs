//! Builds the JSON responses to Consul read requests from the [`Directory`].
//!
//! The responses have the shape that Consul's clients expect. Fields without an equivalent in Tidings, such
//! as the Serf port, hold fixed values.

mod agent_info;
mod health_checks;
mod isolation;
mod json_array;
mod local_services;
mod read;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::health_check::Status;
use crate::request::{ReadEndpoint, ReadRequest};
use crate::response_items::{CatalogEntry, HealthEntry, NodeItem, ServiceItem};
use crate::service_catalog::{Directory, InstanceRef, ListedInstance, TagsByName};
use json_array::JsonArray;
pub use local_services::LatestCheckOutputs;
pub use read::ReadResponse;

impl Directory {
    /// Returns the whole response to a read request, including its HTTP status. `outputs` matters only if the
    /// request [shows local checks](ReadRequest::shows_local_checks).
    #[must_use]
    pub fn respond(&self, request: &ReadRequest, outputs: &LatestCheckOutputs) -> ReadResponse {
        let found = |body| ReadResponse::json(200, body);
        let response = match &request.endpoint {
            ReadEndpoint::AgentSelf => self.agent_self_json(),
            ReadEndpoint::AgentHost => json!({}),
            ReadEndpoint::AgentVersion => agent_info::version_json(),
            ReadEndpoint::AgentMetrics => {
                json!({"Timestamp": "", "Gauges": [], "Points": [], "Counters": [], "Samples": []})
            }
            ReadEndpoint::StatusLeader => json!(self.leader_address()),
            ReadEndpoint::StatusPeers => self.leader_address().into_iter().collect(),
            ReadEndpoint::CatalogDatacenters => json!([self.datacenter]),
            ReadEndpoint::AgentMembers => self.members_json(request),
            ReadEndpoint::AgentServices => self.local_services_json(request),
            ReadEndpoint::AgentService(id) => return self.local_service_response(id),
            ReadEndpoint::AgentChecks => self.local_checks_json(request, outputs),
            ReadEndpoint::AgentHealth(selector) => {
                return self.local_health(selector, outputs).into_response(request.wants_plain_text);
            }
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
            ReadEndpoint::CatalogServices => return found(self.service_names_text(request)),
            ReadEndpoint::CatalogService(name) => return found(self.catalog_entries_text(request, name)),
            ReadEndpoint::HealthService(name) => return found(self.health_entries_text(request, name)),
            ReadEndpoint::HealthChecks(selector) => return found(self.checks_text(request, selector)),
            ReadEndpoint::AlwaysEmptyList => json!([]),
            ReadEndpoint::MissingKvKey => return ReadResponse::text(404, String::new()),
        };
        found(response.to_string())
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

    fn local_instances(&self) -> impl Iterator<Item = ListedInstance<'_>> {
        self.instances_on_node(&self.local_node)
    }

    /// Calls `visit` with those of `instances` that have the tags that `request` requires. Instances on the
    /// node named by `?near` come first.
    fn for_each_match(
        &self,
        request: &ReadRequest,
        mut instances: Vec<ListedInstance<'_>>,
        mut visit: impl FnMut(InstanceRef<'_>),
    ) {
        if request.excludes_all_nodes {
            return;
        }
        self.move_near_node_first(request, &mut instances, |listed| listed.node);
        for listed in instances {
            listed.read(|instance_ref @ (_, _, instance)| {
                let has_tag = |tag: &String| instance.service.tags.iter().any(|own| eq_ignore_case(own, tag));
                let is_out_of_reach = request.is_from_other_machine && instance.is_on_loopback();
                if request.required_tags.iter().all(has_tag) && !is_out_of_reach {
                    visit(instance_ref);
                }
            });
        }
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
    ) -> Option<(NodeItem<'_>, Vec<(String, Value)>)> {
        let (name, host) = self.find_host_by_name_or_id(name_or_id)?;
        let to_item = |instance_ref: InstanceRef<'_>| {
            (instance_ref.2.service.id.clone(), json!(ServiceItem::new(instance_ref)))
        };
        let services = self
            .instances_on_node(name)
            .map(|listed| listed.read(to_item))
            .filter(|(_, service)| request.matches_filter(service));
        Some((NodeItem::new(name, host, &self.datacenter), services.collect()))
    }

    /// Builds the response to `catalog/services`: each service's name, with the tags of all its instances.
    fn service_names_text(&self, request: &ReadRequest) -> String {
        let selects_instances =
            request.has_filter() || !request.required_tags.is_empty() || request.excludes_all_nodes;
        let selected_tags;
        let tags_by_name: BTreeMap<_, _> = if selects_instances {
            selected_tags = self.collect_tags(request, self.all_instances().collect());
            selected_tags.iter().map(|(name, tags)| (name, tags)).collect()
        } else {
            let cached_tags = self.cached_service_tags(|instances| self.collect_tags(request, instances));
            cached_tags.map(|(name, tags)| (name, tags)).collect()
        };
        serde_json::to_string(&tags_by_name).expect("text is JSON")
    }

    fn collect_tags(&self, request: &ReadRequest, instances: Vec<ListedInstance<'_>>) -> TagsByName {
        let mut tags_by_name = BTreeMap::<String, BTreeSet<String>>::new();
        self.for_each_match(request, instances, |instance_ref @ (_, _, instance)| {
            if request.matches_filter(&CatalogEntry::new(instance_ref, &self.datacenter)) {
                let service = &instance.service;
                tags_by_name.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
            }
        });
        let mut tags: TagsByName =
            tags_by_name.into_iter().map(|(name, tags)| (name, Vec::from_iter(tags))).collect();
        tags.shrink_to_fit();
        tags
    }

    /// Calls `visit` with the instances that a request for `health/service/NAME` selects.
    fn for_each_health_entry(
        &self,
        request: &ReadRequest,
        service: &str,
        mut visit: impl FnMut(InstanceRef<'_>),
    ) {
        let mut instances: Vec<_> = self.instances_of_service(service).collect();
        if request.passing_only {
            instances.retain(|listed| listed.host.status().max(listed.status()) == Status::Passing);
        }
        self.for_each_match(request, instances, |instance_ref| {
            if !request.has_filter()
                || request.matches_filter(&HealthEntry::new(instance_ref, &self.datacenter))
            {
                visit(instance_ref);
            }
        });
    }

    fn health_entries_text(&self, request: &ReadRequest, service: &str) -> String {
        let mut entries = JsonArray::new();
        self.for_each_health_entry(request, service, |instance_ref @ (node, _, instance)| {
            let build_entry = || HealthEntry::new(instance_ref, &self.datacenter);
            if self.hosts_lost_in_isolation.contains(node) {
                // This node's status depends on the request, so the entry must not be cached.
                entries.push(&build_entry());
            } else {
                instance.health_entry_json.append_to(entries.begin_item(), build_entry);
            }
        });
        entries.finish()
    }

    fn catalog_entries_text(&self, request: &ReadRequest, service: &str) -> String {
        let mut entries = JsonArray::new();
        self.for_each_match(request, self.instances_of_service(service).collect(), |instance_ref| {
            let entry = CatalogEntry::new(instance_ref, &self.datacenter);
            if request.matches_filter(&entry) {
                entries.push(&entry);
            }
        });
        entries.finish()
    }
}

fn eq_ignore_case(left: &str, right: &str) -> bool {
    left.eq_ignore_ascii_case(right) || (!right.is_ascii() && left.to_lowercase() == right.to_lowercase())
}
