//! The fields that Consul filter expressions may select, for each kind of item in a response.
//!
//! Some fields, such as `Kind` and `Proxy`, are always empty in Tidings. They are listed because clients
//! filter on them to exclude service mesh proxies.

use FieldType::{Bool, Integer, List, Map, String, Struct};

/// The type of a field in Consul's API.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FieldType {
    String,
    Integer,
    Bool,
    List(&'static Self),
    /// A map with values of the given type, in which a selector may name any key.
    Map(&'static Self),
    Struct(&'static [(&'static str, Self)]),
}

impl FieldType {
    /// Returns the type of the field `name` within a value of this type, or `None` if there is no such field.
    /// For a list, `name` refers to a field of the items.
    pub(super) fn child_type(self, name: &str) -> Option<Self> {
        match self {
            String | Integer | Bool => None,
            List(item_type) => item_type.child_type(name),
            Map(value_type) => Some(*value_type),
            Struct(fields) => {
                fields.iter().find(|(field, _)| *field == name).map(|(_, child_type)| *child_type)
            }
        }
    }
}

const TAGGED_ADDRESSES_SCHEMA: FieldType = Map(&Struct(&[("Address", String), ("Port", Integer)]));
const WEIGHTS_SCHEMA: FieldType = Struct(&[("Passing", Integer), ("Warning", Integer)]);
const PORTS_SCHEMA: FieldType = List(&Struct(&[("Default", Bool), ("Name", String), ("Port", Integer)]));
const CONNECT_SCHEMA: FieldType = Struct(&[("Native", Bool)]);
const MESH_GATEWAY_SCHEMA: FieldType = Struct(&[("Mode", String)]);

const UPSTREAM_SCHEMA: FieldType = Struct(&[
    ("Datacenter", String),
    ("DestinationName", String),
    ("DestinationNamespace", String),
    ("DestinationType", String),
    ("LocalBindAddress", String),
    ("LocalBindPort", Integer),
    ("MeshGateway", MESH_GATEWAY_SCHEMA),
]);

const PROXY_SCHEMA: FieldType = Struct(&[
    ("DestinationServiceID", String),
    ("DestinationServiceName", String),
    ("LocalServiceAddress", String),
    ("LocalServicePort", Integer),
    ("MeshGateway", MESH_GATEWAY_SCHEMA),
    ("Mode", String),
    ("TransparentProxy", Struct(&[("OutboundListenerPort", Integer)])),
    ("Upstreams", List(&UPSTREAM_SCHEMA)),
]);

/// The filterable fields of a member in `agent/members`.
pub(crate) const MEMBER_SCHEMA: FieldType = Struct(&[
    ("Addr", String),
    ("Name", String),
    ("Port", Integer),
    ("Status", Integer),
    ("Tags", Map(&String)),
]);

/// The filterable fields of a node in `catalog/nodes`.
pub(crate) const NODE_SCHEMA: FieldType = Struct(&[
    ("Address", String),
    ("Datacenter", String),
    ("ID", String),
    ("Meta", Map(&String)),
    ("Node", String),
    ("PeerName", String),
    ("TaggedAddresses", Map(&String)),
]);

/// The filterable fields of an instance in `agent/services` and `catalog/node/NAME`.
pub(crate) const SERVICE_SCHEMA: FieldType = Struct(&[
    ("Address", String),
    ("Connect", CONNECT_SCHEMA),
    ("Datacenter", String),
    ("EnableTagOverride", Bool),
    ("ID", String),
    ("Kind", String),
    ("Meta", Map(&String)),
    ("PeerName", String),
    ("Port", Integer),
    ("Ports", PORTS_SCHEMA),
    ("Proxy", PROXY_SCHEMA),
    ("Service", String),
    ("SocketPath", String),
    ("TaggedAddresses", TAGGED_ADDRESSES_SCHEMA),
    ("Tags", List(&String)),
    ("Weights", WEIGHTS_SCHEMA),
]);

/// The filterable fields of a check in `agent/checks`, `health/checks/NAME`, `health/node/NAME` and
/// `health/state/STATUS`.
pub(crate) const HEALTH_CHECK_SCHEMA: FieldType = Struct(&[
    ("CheckID", String),
    ("Name", String),
    ("Node", String),
    ("Notes", String),
    ("Output", String),
    ("ServiceID", String),
    ("ServiceName", String),
    ("ServiceTags", List(&String)),
    ("Status", String),
    ("Type", String),
]);

/// The filterable fields of an item in `health/service/NAME`.
pub(crate) const HEALTH_ENTRY_SCHEMA: FieldType =
    Struct(&[("Checks", List(&HEALTH_CHECK_SCHEMA)), ("Node", NODE_SCHEMA), ("Service", SERVICE_SCHEMA)]);

/// The filterable fields of an item in `catalog/service/NAME`. `catalog/services` also filters these items,
/// before grouping them by name.
pub(crate) const CATALOG_ENTRY_SCHEMA: FieldType = Struct(&[
    ("Address", String),
    ("Datacenter", String),
    ("ID", String),
    ("Node", String),
    ("NodeMeta", Map(&String)),
    ("ServiceAddress", String),
    ("ServiceConnect", CONNECT_SCHEMA),
    ("ServiceEnableTagOverride", Bool),
    ("ServiceID", String),
    ("ServiceKind", String),
    ("ServiceMeta", Map(&String)),
    ("ServiceName", String),
    ("ServicePort", Integer),
    ("ServicePorts", PORTS_SCHEMA),
    ("ServiceProxy", PROXY_SCHEMA),
    ("ServiceSocketPath", String),
    ("ServiceTaggedAddresses", TAGGED_ADDRESSES_SCHEMA),
    ("ServiceTags", List(&String)),
    ("ServiceWeights", WEIGHTS_SCHEMA),
    ("TaggedAddresses", Map(&String)),
]);
