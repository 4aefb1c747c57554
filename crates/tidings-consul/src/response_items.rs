//! The nodes, instances and checks in Consul's responses, as views that borrow from the catalog.
//!
//! Serialising these views directly is much cheaper than building a `serde_json::Value` first. Their fields
//! are in the order in which a `Value` sorts its keys, so both ways produce the same text.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::health_check::Status;
use crate::service_catalog::{CatalogNode, GossipedHealthCheckResult, InstanceRef, MAINTENANCE_CHECK_TYPE};
use crate::service_instance::{ConsulService, Locality, ServicePort, TaggedAddress, Weights};

/// The notes of the node maintenance check if the operator gave no reason.
const DEFAULT_NODE_MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.";
const NODE_DOWN_OUTPUT: &str = "Agent not live or unreachable";

#[derive(Default, Serialize)]
struct EmptyObject {}

/// The `Proxy` field of a service that is not a proxy.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NoProxy {
    expose: EmptyObject,
    mesh_gateway: EmptyObject,
}

/// The metadata that Consul gives every node by default. Tidings nodes have no other.
#[derive(Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct NodeMeta {
    consul_network_segment: &'static str,
}

/// An item of `catalog/nodes`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeItem<'a> {
    address: &'a str,
    create_index: u64,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    meta: NodeMeta,
    modify_index: u64,
    node: &'a str,
    tagged_addresses: &'a BTreeMap<&'static str, String>,
}

impl<'a> NodeItem<'a> {
    pub(crate) fn new(node: &'a str, host: &'a CatalogNode, datacenter: &'a str) -> Self {
        Self {
            address: &host.address_text,
            create_index: host.indexes.create,
            datacenter,
            id: &host.id,
            meta: NodeMeta::default(),
            modify_index: host.indexes.modify,
            node,
            tagged_addresses: &host.tagged_addresses,
        }
    }
}

/// A service instance, without its node and its checks.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceItem<'a> {
    address: &'a str,
    connect: EmptyObject,
    create_index: u64,
    enable_tag_override: bool,
    #[serde(rename = "ID")]
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<&'a Locality>,
    meta: &'a BTreeMap<String, String>,
    modify_index: u64,
    port: u16,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    ports: &'a [ServicePort],
    proxy: NoProxy,
    service: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    tagged_addresses: &'a BTreeMap<String, TaggedAddress>,
    tags: &'a [String],
    weights: Weights,
}

impl<'a> ServiceItem<'a> {
    pub(crate) fn new((_, host, instance): InstanceRef<'a>) -> Self {
        let service = &instance.service;
        let address = if instance.uses_node_address { &host.address_text } else { &service.address };
        Self {
            address,
            connect: EmptyObject {},
            create_index: instance.indexes.create,
            enable_tag_override: service.enable_tag_override,
            id: &service.id,
            locality: service.locality.as_ref(),
            meta: &service.meta,
            modify_index: instance.indexes.modify,
            port: service.port,
            ports: &service.ports,
            proxy: NoProxy::default(),
            service: &service.name,
            socket_path: &service.socket_path,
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
    pub(crate) check_id: &'a str,
    create_index: u64,
    definition: EmptyObject,
    modify_index: u64,
    name: &'a str,
    pub(crate) node: &'a str,
    notes: &'a str,
    pub(crate) output: &'a str,
    #[serde(rename = "ServiceID")]
    pub(crate) service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    pub(crate) status: Status,
    #[serde(rename = "Type")]
    pub(crate) kind: &'a str,
}

impl<'a> CheckItem<'a> {
    pub(crate) fn new(
        node: &'a str,
        check: &'a GossipedHealthCheckResult,
        service: &'a ConsulService,
    ) -> Self {
        Self {
            check_id: &check.id,
            create_index: check.indexes.create,
            definition: EmptyObject {},
            modify_index: check.indexes.modify,
            name: &check.name,
            node,
            notes: &check.notes,
            output: &check.output,
            service_id: &service.id,
            service_name: &service.name,
            service_tags: &service.tags,
            status: check.status,
            kind: &check.kind,
        }
    }

    /// Returns the checks that belong to the node itself.
    pub(crate) fn of_node(node: &'a str, host: &'a CatalogNode) -> impl Iterator<Item = Self> {
        Self::node_maintenance(node, host).into_iter().chain([Self::serf_health(node, host)])
    }

    /// Builds the critical check that a node has while it is in maintenance.
    pub(crate) fn node_maintenance(node: &'a str, host: &'a CatalogNode) -> Option<Self> {
        let maintenance = host.maintenance.as_ref()?;
        let reason = &maintenance.reason;
        Some(Self {
            check_id: "_node_maintenance",
            create_index: maintenance.indexes.create,
            modify_index: maintenance.indexes.modify,
            name: "Node Maintenance Mode",
            notes: if reason.is_empty() { DEFAULT_NODE_MAINTENANCE_REASON } else { reason },
            output: "",
            status: Status::Critical,
            kind: MAINTENANCE_CHECK_TYPE,
            ..Self::serf_health(node, host)
        })
    }

    /// Makes an instance's check show that its node is down.
    pub(crate) fn with_node_down(self) -> Self {
        Self { status: Status::Critical, output: NODE_DOWN_OUTPUT, ..self }
    }

    /// Builds the `serfHealth` check that every Consul node has, which reports whether the node is reachable.
    fn serf_health(node: &'a str, host: &'a CatalogNode) -> Self {
        let status = host.liveness;
        let output = match status {
            Status::Passing => "Agent alive and reachable",
            Status::Warning => "Agent may be alive, but this agent has lost contact with all other nodes",
            Status::Critical => NODE_DOWN_OUTPUT,
        };
        Self {
            check_id: "serfHealth",
            create_index: host.liveness_indexes.create,
            definition: EmptyObject {},
            modify_index: host.liveness_indexes.modify,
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
            checks: CheckItem::of_node(node, host).chain(service_checks).collect(),
            node: NodeItem::new(node, host, datacenter),
            service: ServiceItem::new(instance_ref),
        }
    }
}

/// An item of `catalog/service/NAME`, which has the node's and the instance's fields in one flat object.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CatalogEntry<'a> {
    address: &'a str,
    create_index: u64,
    datacenter: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    modify_index: u64,
    node: &'a str,
    node_meta: NodeMeta,
    service_address: &'a str,
    service_connect: EmptyObject,
    service_enable_tag_override: bool,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<&'a Locality>,
    service_meta: &'a BTreeMap<String, String>,
    service_name: &'a str,
    service_port: u16,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    service_ports: &'a [ServicePort],
    service_proxy: NoProxy,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_socket_path: &'a str,
    service_tagged_addresses: &'a BTreeMap<String, TaggedAddress>,
    service_tags: &'a [String],
    service_weights: Weights,
    tagged_addresses: &'a BTreeMap<&'static str, String>,
}

impl<'a> CatalogEntry<'a> {
    pub(crate) fn new(instance_ref: InstanceRef<'a>, datacenter: &'a str) -> Self {
        let (node_name, host, _) = instance_ref;
        let node = NodeItem::new(node_name, host, datacenter);
        let service = ServiceItem::new(instance_ref);
        Self {
            address: node.address,
            create_index: service.create_index,
            datacenter,
            id: node.id,
            modify_index: service.modify_index,
            node: node_name,
            node_meta: node.meta,
            service_address: service.address,
            service_connect: service.connect,
            service_enable_tag_override: service.enable_tag_override,
            service_id: service.id,
            service_kind: "",
            service_locality: service.locality,
            service_meta: service.meta,
            service_name: service.service,
            service_port: service.port,
            service_ports: service.ports,
            service_proxy: service.proxy,
            service_socket_path: service.socket_path,
            service_tagged_addresses: service.tagged_addresses,
            service_tags: service.tags,
            service_weights: service.weights,
            tagged_addresses: node.tagged_addresses,
        }
    }
}
