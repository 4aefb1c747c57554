//! The nodes, instances and checks in Consul's responses, as views that borrow from the catalog.
//!
//! Serialising these views directly is much cheaper than building a `serde_json::Value` first. Their fields
//! are in the order in which a `Value` sorts its keys, so both ways produce the same text.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;

use crate::health_check::Status;
use crate::name_conversion;
use crate::service_catalog::{GossipedHealthCheckResult, Host, InstanceRef};
use crate::service_instance::{ConsulService, TaggedAddress, Weights};

/// The `CreateIndex` and `ModifyIndex` of every item. Tidings has no Raft log to take them from.
const RAFT_INDEX: u64 = 1;

#[derive(Serialize)]
struct EmptyObject {}

/// An item of `catalog/nodes`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeItem<'a> {
    address: IpAddr,
    create_index: u64,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: String,
    meta: EmptyObject,
    modify_index: u64,
    node: &'a str,
    tagged_addresses: NodeAddresses,
}

#[derive(Serialize)]
struct NodeAddresses {
    lan: IpAddr,
    wan: IpAddr,
}

impl<'a> NodeItem<'a> {
    pub(crate) fn new(node: &'a str, host: &Host, datacenter: &'a str) -> Self {
        Self {
            address: host.address,
            create_index: RAFT_INDEX,
            datacenter,
            id: name_conversion::node_uuid(node),
            meta: EmptyObject {},
            modify_index: RAFT_INDEX,
            node,
            tagged_addresses: NodeAddresses { lan: host.address, wan: host.address },
        }
    }
}

/// A service instance, without its node and its checks.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceItem<'a> {
    address: ServiceAddress<'a>,
    create_index: u64,
    enable_tag_override: bool,
    #[serde(rename = "ID")]
    id: &'a str,
    meta: &'a BTreeMap<String, String>,
    modify_index: u64,
    port: u16,
    service: &'a str,
    tagged_addresses: &'a BTreeMap<String, TaggedAddress>,
    tags: &'a [String],
    weights: Weights,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ServiceAddress<'a> {
    Node(IpAddr),
    Registered(&'a str),
}

impl<'a> ServiceItem<'a> {
    pub(crate) fn new((_, host, instance): InstanceRef<'a>) -> Self {
        let service = &instance.service;
        let address = if instance.uses_node_address {
            ServiceAddress::Node(host.address)
        } else {
            ServiceAddress::Registered(&service.address)
        };
        Self {
            address,
            create_index: RAFT_INDEX,
            enable_tag_override: false,
            id: &service.id,
            meta: &service.meta,
            modify_index: RAFT_INDEX,
            port: service.port,
            service: &service.name,
            tagged_addresses: &service.tagged_addresses,
            tags: &service.tags,
            weights: service.weights,
        }
    }
}

/// A health check of a node or of an instance.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckItem<'a> {
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    create_index: u64,
    definition: EmptyObject,
    modify_index: u64,
    name: &'a str,
    node: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    pub(crate) status: Status,
    #[serde(rename = "Type")]
    kind: &'a str,
}

impl<'a> CheckItem<'a> {
    pub(crate) fn new(
        node: &'a str,
        check: &'a GossipedHealthCheckResult,
        service: &'a ConsulService,
    ) -> Self {
        Self {
            check_id: &check.id,
            create_index: RAFT_INDEX,
            definition: EmptyObject {},
            modify_index: RAFT_INDEX,
            name: &check.name,
            node,
            notes: &check.notes,
            output: &check.output,
            service_id: &service.id,
            service_name: &service.name,
            service_tags: &service.tags,
            status: check.status,
            kind: "",
        }
    }

    /// Builds the `serfHealth` check that every Consul node has, which reports whether the node is reachable.
    pub(crate) fn serf_health(node: &'a str, host: &Host) -> Self {
        let (status, output) = if host.is_up {
            (Status::Passing, "Agent alive and reachable")
        } else {
            (Status::Critical, "Agent not live or unreachable")
        };
        Self {
            check_id: "serfHealth",
            create_index: RAFT_INDEX,
            definition: EmptyObject {},
            modify_index: RAFT_INDEX,
            name: "Serf Health Status",
            node,
            notes: "",
            output,
            service_id: "",
            service_name: "",
            service_tags: &[],
            status,
            kind: "",
        }
    }
}

/// An item of `health/service/NAME`: an instance, its node, and the checks of both.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HealthEntry<'a> {
    checks: Vec<CheckItem<'a>>,
    node: NodeItem<'a>,
    service: ServiceItem<'a>,
}

impl<'a> HealthEntry<'a> {
    pub(crate) fn new(instance_ref: InstanceRef<'a>, datacenter: &'a str) -> Self {
        let (node, host, instance) = instance_ref;
        let service_checks =
            instance.checks.iter().map(|check| CheckItem::new(node, check, &instance.service));
        Self {
            checks: std::iter::once(CheckItem::serf_health(node, host)).chain(service_checks).collect(),
            node: NodeItem::new(node, host, datacenter),
            service: ServiceItem::new(instance_ref),
        }
    }
}

/// An item of `catalog/service/NAME`, which has the node's and the instance's fields in one flat object.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CatalogEntry<'a> {
    address: IpAddr,
    create_index: u64,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: String,
    modify_index: u64,
    node: &'a str,
    node_meta: EmptyObject,
    service_address: ServiceAddress<'a>,
    service_enable_tag_override: bool,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_meta: &'a BTreeMap<String, String>,
    service_name: &'a str,
    service_port: u16,
    service_tagged_addresses: &'a BTreeMap<String, TaggedAddress>,
    service_tags: &'a [String],
    service_weights: Weights,
    tagged_addresses: NodeAddresses,
}

impl<'a> CatalogEntry<'a> {
    pub(crate) fn new(instance_ref: InstanceRef<'a>, datacenter: &'a str) -> Self {
        let (node_name, host, _) = instance_ref;
        let node = NodeItem::new(node_name, host, datacenter);
        let service = ServiceItem::new(instance_ref);
        Self {
            address: node.address,
            create_index: RAFT_INDEX,
            datacenter,
            id: node.id,
            modify_index: RAFT_INDEX,
            node: node_name,
            node_meta: node.meta,
            service_address: service.address,
            service_enable_tag_override: service.enable_tag_override,
            service_id: service.id,
            service_meta: service.meta,
            service_name: service.service,
            service_port: service.port,
            service_tagged_addresses: service.tagged_addresses,
            service_tags: service.tags,
            service_weights: service.weights,
            tagged_addresses: node.tagged_addresses,
        }
    }
}
