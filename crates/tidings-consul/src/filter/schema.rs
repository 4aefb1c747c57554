//! The fields that filters may select, for each kind of item in a response.
//!
//! These include fields that are always empty here, such as `Kind` and `Proxy`, because clients use them to
//! exclude mesh proxies. A check's `Type` is left out: agents do not gossip it, so a filter on it would
//! select the wrong checks.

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

const TAGGED_ADDRESSES: FieldType = Map(&Struct(&[("Address", String), ("Port", Integer)]));
const WEIGHTS: FieldType = Struct(&[("Passing", Integer), ("Warning", Integer)]);
const CONNECT: FieldType = Struct(&[("Native", Bool)]);
const MESH_GATEWAY: FieldType = Struct(&[("Mode", String)]);

const UPSTREAM: FieldType = Struct(&[
    ("Datacenter", String),
    ("DestinationName", String),
    ("DestinationNamespace", String),
    ("DestinationType", String),
    ("LocalBindAddress", String),
    ("LocalBindPort", Integer),
    ("MeshGateway", MESH_GATEWAY),
]);

const PROXY: FieldType = Struct(&[
    ("DestinationServiceID", String),
    ("DestinationServiceName", String),
    ("LocalServiceAddress", String),
    ("LocalServicePort", Integer),
    ("MeshGateway", MESH_GATEWAY),
    ("Mode", String),
    ("TransparentProxy", Struct(&[("OutboundListenerPort", Integer)])),
    ("Upstreams", List(&UPSTREAM)),
]);

/// The filterable fields of a node in `catalog/nodes`.
pub(crate) const NODE: FieldType = Struct(&[
    ("Address", String),
    ("Datacenter", String),
    ("ID", String),
    ("Meta", Map(&String)),
    ("Node", String),
    ("PeerName", String),
    ("TaggedAddresses", Map(&String)),
]);

/// The filterable fields of an instance in `agent/services` and `catalog/node/NAME`.
pub(crate) const SERVICE: FieldType = Struct(&[
    ("Address", String),
    ("Connect", CONNECT),
    ("Datacenter", String),
    ("EnableTagOverride", Bool),
    ("ID", String),
    ("Kind", String),
    ("Meta", Map(&String)),
    ("PeerName", String),
    ("Port", Integer),
    ("Proxy", PROXY),
    ("Service", String),
    ("TaggedAddresses", TAGGED_ADDRESSES),
    ("Tags", List(&String)),
    ("Weights", WEIGHTS),
]);

/// The filterable fields of a check in `agent/checks`, `health/checks/NAME`, `health/node/NAME` and
/// `health/state/STATUS`.
pub(crate) const CHECK: FieldType = Struct(&[
    ("CheckID", String),
    ("Name", String),
    ("Node", String),
    ("Notes", String),
    ("Output", String),
    ("ServiceID", String),
    ("ServiceName", String),
    ("ServiceTags", List(&String)),
    ("Status", String),
]);

/// The filterable fields of an item in `health/service/NAME`.
pub(crate) const HEALTH_ENTRY: FieldType =
    Struct(&[("Checks", List(&CHECK)), ("Node", NODE), ("Service", SERVICE)]);

/// The filterable fields of an item in `catalog/service/NAME`. `catalog/services` also filters these items,
/// before grouping them by name.
pub(crate) const CATALOG_ENTRY: FieldType = Struct(&[
    ("Address", String),
    ("Datacenter", String),
    ("ID", String),
    ("Node", String),
    ("NodeMeta", Map(&String)),
    ("ServiceAddress", String),
    ("ServiceConnect", CONNECT),
    ("ServiceEnableTagOverride", Bool),
    ("ServiceID", String),
    ("ServiceKind", String),
    ("ServiceMeta", Map(&String)),
    ("ServiceName", String),
    ("ServicePort", Integer),
    ("ServiceProxy", PROXY),
    ("ServiceTaggedAddresses", TAGGED_ADDRESSES),
    ("ServiceTags", List(&String)),
    ("ServiceWeights", WEIGHTS),
    ("TaggedAddresses", Map(&String)),
]);
