//! Builds the responses under `/v1/agent` that describe this agent's own instances and their health.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::read::ReadResponse;
use crate::health_check::Status;
use crate::request::{LocalServiceSelector, ReadRequest};
use crate::response_items::{CheckItem, ServiceItem};
use crate::service_catalog::{Directory, InstanceRef, ListedInstance, MAINTENANCE_CHECK_TYPE};

/// The latest outputs of this agent's checks. The catalog may lack them, because not every output is
/// gossiped.
#[derive(Debug, Default)]
pub struct LatestCheckOutputs(BTreeMap<(String, String, Status), String>);

impl LatestCheckOutputs {
    /// Records a check's output. Responses show it only if the catalog has the same `status` for the check.
    pub fn insert(&mut self, service_id: &str, check_id: &str, status: Status, output: String) {
        self.0.insert((service_id.to_owned(), check_id.to_owned(), status), output);
    }

    fn checks_of<'a>(&'a self, (node, _, instance): InstanceRef<'a>) -> impl Iterator<Item = CheckItem<'a>> {
        instance.checks.iter().map(move |check| {
            let mut item = CheckItem::new(node, check, &instance.service);
            if let Some(output) = self.0.get(&(instance.service.id.clone(), check.id.clone(), check.status)) {
                item.output = output;
            }
            item
        })
    }
}

/// The combined status of several checks, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AggregatedStatus {
    Checked(Status),
    Maintenance,
}

impl AggregatedStatus {
    fn of(checks: &[CheckItem<'_>]) -> Self {
        if checks.iter().any(|check| check.kind == MAINTENANCE_CHECK_TYPE) {
            return Self::Maintenance;
        }
        Self::Checked(checks.iter().map(|check| check.status).max().unwrap_or(Status::Passing))
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Checked(status) => status.as_str(),
            Self::Maintenance => "maintenance",
        }
    }

    fn http_status(self) -> u16 {
        match self {
            Self::Checked(Status::Passing) => 200,
            Self::Checked(Status::Warning) => 429,
            Self::Checked(Status::Critical) | Self::Maintenance => 503,
        }
    }
}

/// The result of `agent/health/service/…`, which load balancers judge by its HTTP status.
pub(super) struct LocalHealth {
    /// The worst status of the selected instances, or a message if there are none.
    status: Result<AggregatedStatus, String>,
    details: Value,
}

impl LocalHealth {
    pub(super) fn into_response(self, wants_plain_text: bool) -> ReadResponse {
        let (http_status, reason) = match self.status {
            Ok(status) => (status.http_status(), status.as_str().to_owned()),
            Err(message) => (404, message),
        };
        let response = if wants_plain_text {
            ReadResponse::text(http_status, reason.clone())
        } else {
            ReadResponse::json(http_status, self.details.to_string())
        };
        response.with_header("x-consul-reason", reason)
    }
}

impl Directory {
    pub(super) fn local_services_json(&self, request: &ReadRequest) -> Value {
        let to_item = |instance_ref: InstanceRef<'_>| {
            (instance_ref.2.service.id.clone(), self.local_service_json(instance_ref))
        };
        self.local_instances()
            .map(|listed| listed.read(to_item))
            .filter(|(_, service)| request.matches_filter(service))
            .collect()
    }

    fn local_instance(&self, id: &str) -> Option<ListedInstance<'_>> {
        self.instance(&self.local_node, self.local_instance_key(id)?)
    }

    fn local_service_json(&self, instance_ref: InstanceRef<'_>) -> Value {
        let mut service = json!(ServiceItem::new(instance_ref));
        if let Some(fields) = service.as_object_mut() {
            // Only the catalog shows these for a service outside the mesh.
            fields.remove("Connect");
            fields.remove("Proxy");
        }
        service["Datacenter"] = json!(self.datacenter);
        service
    }

    /// Returns the body of `agent/service/ID`, and the hash on which a client can block with `?hash`.
    pub(super) fn local_service_with_hash(&self, id: &str) -> Option<(Value, String)> {
        let mut service = self.local_instance(id)?.read(|instance_ref| self.local_service_json(instance_ref));
        let mut definition = service.clone();
        definition["CreateIndex"].take();
        definition["ModifyIndex"].take();
        let digest = Sha256::digest(definition.to_string());
        let hash: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        service["ContentHash"] = json!(hash);
        Some((service, hash))
    }

    pub(super) fn local_service_response(&self, id: &str) -> ReadResponse {
        match self.local_service_with_hash(id) {
            Some((service, hash)) => {
                ReadResponse::json(200, service.to_string()).with_header("x-consul-contenthash", hash)
            }
            None => ReadResponse::text(404, format!("unknown service ID: {id}")),
        }
    }

    fn local_maintenance_check(&self) -> Option<CheckItem<'_>> {
        CheckItem::node_maintenance(&self.local_node, self.hosts.get(&self.local_node)?)
    }

    pub(super) fn local_checks_json(&self, request: &ReadRequest, outputs: &LatestCheckOutputs) -> Value {
        let mut checks = serde_json::Map::new();
        let mut add = |check: CheckItem<'_>| {
            if request.matches_filter(&check)
                && let Some(namesake) = checks.insert(check.check_id.to_owned(), json!(check))
            {
                // Several instances share the ID, and a failing check must not be hidden.
                let service_id = namesake["ServiceID"].as_str().unwrap_or_default();
                checks.entry(format!("{}:{service_id}", check.check_id)).or_insert(namesake);
            }
        };
        for listed in self.local_instances() {
            listed.read(|instance_ref| outputs.checks_of(instance_ref).for_each(&mut add));
        }
        if let Some(check) = self.local_maintenance_check() {
            add(check);
        }
        checks.into()
    }

    pub(super) fn local_health(
        &self,
        selector: &LocalServiceSelector,
        outputs: &LatestCheckOutputs,
    ) -> LocalHealth {
        let instances: Vec<_> = match selector {
            LocalServiceSelector::Id(id) => self.local_instance(id).into_iter().collect(),
            LocalServiceSelector::Name(name) => self
                .instances_of_service(name)
                .filter(|listed| **listed.node == self.local_node)
                // Unlike its catalog, Consul's agent compares names case-sensitively.
                .filter(|listed| listed.read(|(_, _, instance)| instance.service.name == *name))
                .collect(),
        };
        let mut worst_status = None;
        let mut entries = Vec::new();
        for listed in instances {
            entries.push(listed.read(|instance_ref| {
                let checks: Vec<_> =
                    outputs.checks_of(instance_ref).chain(self.local_maintenance_check()).collect();
                let status = AggregatedStatus::of(&checks);
                worst_status = worst_status.max(Some(status));
                let service = self.local_service_json(instance_ref);
                json!({"AggregatedStatus": status.as_str(), "Service": service, "Checks": checks})
            }));
        }
        match selector {
            LocalServiceSelector::Id(id) => {
                let missing = || json!({"AggregatedStatus": "critical", "Service": null, "Checks": null});
                LocalHealth {
                    status: worst_status.ok_or_else(|| format!("ServiceId {id} not found")),
                    details: entries.pop().unwrap_or_else(missing),
                }
            }
            LocalServiceSelector::Name(name) => LocalHealth {
                status: worst_status.ok_or_else(|| format!("ServiceName {name} Not Found")),
                details: entries.into(),
            },
        }
    }
}
