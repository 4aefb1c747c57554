//! The JSON bodies of the HTTP API for members, keys, service instances, status and errors.
//!
//! The daemon builds them from the library's types, and the command-line client parses them. Doc comments on
//! types that derive `JsonSchema` appear in `/openapi.json`, so they are written for API users.

pub mod agent_control;
pub mod cluster_views;
pub mod counters;
pub mod event;
pub mod health_check;
pub mod instance_drain;
pub mod node_maintenance;
pub mod shared_keys;
pub mod timeline;
pub mod topics;
pub mod write_trace;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use tidings::diagnostics::{BlockedStream, SeedContact, Status, Traffic};
use tidings::membership::{ForgottenNode, PhiBreakdown, RemovedNode, UnresponsiveNodes};
use tidings::services::Instance;
use tidings::{KeyRecord, Member, MemberState, NodeState, Value, VersionedValue};

use crate::listen_address::ApiAddress;
use crate::text_format::{format_count, format_truncated_list};
use crate::timestamps::{saturating_millis, timestamp_ago};
use shared_keys::SharedStatusBody;

/// A member of the cluster, as seen by this agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberBody {
    pub name: String,
    /// The address on which the node gossips.
    pub address: SocketAddr,
    /// The number of the node's current incarnation, which increases with each restart.
    pub generation: u64,
    /// The node's latest heartbeat that this agent knows. The heartbeat counts the node's gossip rounds since
    /// the node last started.
    pub heartbeat: u64,
    pub state: MemberStateBody,
    /// The failure detector's suspicion level (phi accrual). The higher it is, the more likely the node has
    /// crashed.
    pub phi: f64,
    /// The number of keys that the node owns.
    pub keys: usize,
    /// The highest version of the node's writes that this agent has received.
    pub max_version: u64,
    /// Whether this member is the agent's own node.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// Whether the node is live and responds to other nodes. If a live node has `false` here, it is suspected
    /// of having failed.
    pub answers: bool,
    /// The time in milliseconds until the node is forgotten (dropped from the member list), unless it returns
    /// first. Absent if the node is live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten_in_ms: Option<u64>,
    /// The Tidings release that the node runs. Absent for nodes of early releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The node's zone (failure domain), if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// When the node entered its current membership state, if this agent knows. The time can precede the
    /// oldest state change that the agent still keeps for the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The time in milliseconds since the last contact with the node, either directly or as reported by
    /// another node. Absent for the agent's own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_contact_ms: Option<u64>,
    /// When the node became suspected. Absent if it is not suspected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspected_since: Option<String>,
    /// The address of the node's HTTP API, for example `10.0.0.7:8435`. Absent if other machines cannot reach
    /// that API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// The node's zero-based position when the nodes are arranged in a ring by node ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
}

/// A former member that an operator removed, or that was gone for too long. The agent keeps only a death
/// certificate: a record that stops stale gossip from bringing the node back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ForgottenBody")]
pub struct ForgottenMemberBody {
    pub name: String,
    pub generation: u64,
    /// The node's last known heartbeat. Absent if the node had left the cluster gracefully.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<u64>,
    pub state: MemberStateBody,
    /// The time in milliseconds since the node was forgotten (dropped from the member list).
    pub forgotten_for_ms: u64,
    /// The remaining time in milliseconds for which the agent keeps the node's death certificate.
    pub remembered_for_ms: u64,
}

/// An entry of the member list: either a current member, or a former member whose state was dropped
/// ("forgotten").
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "AnyMember")]
pub enum KnownOrForgottenMember {
    Known(MemberBody),
    Forgotten(ForgottenMemberBody),
}

impl KnownOrForgottenMember {
    /// Returns the member, or `None` if it has been forgotten.
    pub fn as_known(&self) -> Option<&MemberBody> {
        match self {
            Self::Known(member) => Some(member),
            Self::Forgotten(_) => None,
        }
    }
}

/// An instance of a service, as seen by this agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceBody {
    pub service: String,
    /// The name under which a Consul client registered the instance, in lower case. Absent if that is the same
    /// as `service`. Instances that differ in this field belong to different services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_name: Option<String>,
    pub id: String,
    pub node: String,
    pub address: IpAddr,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    pub weight: u16,
    /// The instance's own zone, or else the zone of its node.
    pub zone: Option<String>,
    /// The instance's health: `passing`, `failing` or `maintenance`.
    pub health: String,
    /// Whether a health check determines `health`. An instance without a health check is `passing`, unless
    /// its registration set another status. Absent if the instance's node does not report this field, as in
    /// earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// When this agent saw the instance change to its current health. Absent if the agent did not see the
    /// change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Whether the instance can serve requests now: it is passing, and its node is live.
    pub live: bool,
    /// Whether the instance's health is in doubt: it was last known to be passing, but its node is
    /// unreachable, is suspected, or can no longer observe the instance. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubtful: bool,
    /// The reason why the instance is not live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The number of requests that the instance is handling. Lists omit this field, because it changes so
    /// often that it would wake every blocking query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// The definition of the health check. This field, `every`, `timeout`, `remove_after` and `error` are
    /// present only on the agent that registered the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// The interval between health checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// The timeout of each health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// How long the instance may keep failing before it is deregistered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove_after: Option<String>,
    /// The reason why the last health check failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// A warning about a likely mistake in the instance's registration. The agent accepted the registration
    /// despite the warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The service name, instance ID and node name that together identify a service instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceName {
    pub service: String,
    pub id: String,
    pub node: String,
}

impl fmt::Display for InstanceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, id, node } = self;
        write!(f, "{service} (ID {id}) on {node}")
    }
}

/// A node or service instance to which rendezvous hashing assigns a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlaceBody")]
pub struct KeyAssigneeBody {
    /// The name of the node.
    pub name: String,
    /// The ID of the instance. Present only if the key was assigned among the instances of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub address: SocketAddr,
    /// Whether the agent cannot confirm that the node or instance is running. Present only if true.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubtful: bool,
    /// Why other nodes may map the key differently, for example because the agent is cut off from them. All
    /// items of a response have the same warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl InstanceBody {
    /// Returns the name that distinguishes the instance's service from all others.
    pub fn service_name(&self) -> &str {
        self.original_name.as_deref().unwrap_or(&self.service)
    }
}

impl From<&Instance> for InstanceBody {
    fn from(instance: &Instance) -> Self {
        Self {
            service: instance.service.to_string(),
            original_name: instance.original_name.as_deref().map(str::to_owned),
            id: instance.id.to_string(),
            node: instance.node.to_string(),
            address: instance.address.ip(),
            port: instance.address.port(),
            tags: instance.tags.clone(),
            weight: instance.weight,
            zone: instance.zone.clone(),
            health: instance.health.to_string(),
            checked: instance.checked,
            since: None,
            live: instance.is_live,
            doubtful: instance.is_doubtful,
            reason: instance.reason.clone(),
            load: None,
            check: None,
            every: None,
            timeout: None,
            remove_after: None,
            error: None,
            warning: None,
        }
    }
}

impl From<&Instance> for KeyAssigneeBody {
    fn from(instance: &Instance) -> Self {
        let name = instance.node.to_string();
        let id = Some(instance.id.to_string());
        Self { name, id, address: instance.address, doubtful: instance.is_doubtful, warning: None }
    }
}

/// The result of removing a node from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RemovedBody")]
pub struct RemovedNodeBody {
    pub name: String,
    /// The node's state before the removal: `unreachable`, `departed` or `forgotten`.
    pub was: MemberStateBody,
    /// The time in milliseconds since the last contact with the node. If the node was already forgotten
    /// (dropped from the member list), this is the time since then.
    pub quiet_ms: u64,
    /// The number of the node's keys that were dropped with it.
    pub keys: usize,
    /// How long the node's death certificate is kept, in milliseconds.
    pub remembered_for_ms: u64,
}

/// The membership state of a node, as seen by this agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "State")]
pub enum MemberStateBody {
    Live,
    Unreachable,
    Departed,
    Forgotten,
}

/// A key with its value, its version and the node that owns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EntryBody")]
pub struct KeyEntryBody {
    pub owner: String,
    pub key: String,
    #[serde(flatten)]
    pub value: ValueBody,
    /// The version that the owner assigned to this write.
    pub version: u64,
    /// The generation (incarnation number) that the owner had when it wrote the value.
    pub generation: u64,
    /// When this agent learned of the write. Absent if the key existed before the agent started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The time in milliseconds until the key expires. Absent if the key has no TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether the key is removed when its owner restarts or leaves. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

/// A value in JSON: text if the bytes are valid UTF-8, and base64 otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueBody {
    #[serde(rename = "value")]
    Text(String),
    #[serde(rename = "value_base64")]
    Base64(String),
}

/// The schema describes two optional fields, `value` and `value_base64`, of which exactly one is present. It
/// does not use `oneOf`, because client generators would then drop the other fields of the enclosing object.
impl JsonSchema for ValueBody {
    fn schema_name() -> Cow<'static, str> {
        "ValueBody".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "properties": {
                "value": {"type": "string", "description": "The value, if it is valid UTF-8."},
                "value_base64": {"type": "string", "description": "The value encoded as base64, if it is not valid UTF-8."},
            },
        })
    }
}

/// The confirmation of a write, with the version and generation that the key's owner assigned to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WrittenBody")]
pub struct WriteReceiptBody {
    pub owner: String,
    pub key: String,
    pub version: u64,
    pub generation: u64,
    /// Why the write is probably a mistake, for example because a service key has invalid JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Present if a shared key has the same name, and may have been meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The state of one node: its keys, and how strongly the failure detector suspects that the node has failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StateBody")]
pub struct NodeStateBody {
    pub name: String,
    /// The node's membership state, as seen by this agent.
    pub state: MemberStateBody,
    pub generation: u64,
    pub max_version: u64,
    /// Whether the node is live and not suspected.
    pub answers: bool,
    /// The failure detector's suspicion level for the node, with its components. Healthy peers have one too, so
    /// test `answers` instead. Null for the agent's own node and for departed nodes.
    pub suspected: Option<SuspicionBody>,
    pub entries: Vec<KeyEntryBody>,
}

/// How strongly the failure detector suspects a node: the suspicion level (phi), its two components (time
/// without contact, and failed probes), and the threshold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SuspectedBody")]
pub struct SuspicionBody {
    /// The suspicion level. It is the larger of its two components: `silence` (time without contact) and
    /// `attempts` (failed probes).
    pub phi: f64,
    /// The component of phi that results from the time since the last contact with the node.
    pub silence: f64,
    /// The component of phi that results from failed probes.
    pub attempts: f64,
    /// The phi at which the node is declared unreachable.
    pub threshold: f64,
    /// The time in milliseconds since the last contact with the node.
    pub quiet_ms: u64,
    pub accusers: Vec<AccuserBody>,
}

/// A node that has reported failed probes of a suspected node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccuserBody {
    /// The name of the reporting node, or its ID in hexadecimal if the name is unknown.
    pub name: String,
    /// The number of probes from the reporting node that went unanswered.
    pub failed: u32,
}

/// The status of the agent's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusBody {
    pub name: String,
    pub cluster: String,
    /// The Tidings release that the agent runs.
    pub version: String,
    pub gossip: SocketAddr,
    /// The TCP address of the HTTP API, or its Unix socket if there is no TCP address.
    pub api: String,
    /// The Unix socket of the HTTP API, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_socket: Option<String>,
    pub generation: u64,
    pub live: usize,
    /// The live Python workers beyond one for each machine, or all of them beside another kind of node. They are also
    /// counted in `live`.
    #[serde(default)]
    pub extra_workers: usize,
    /// The number of live nodes that are suspected. They are also counted in `live`.
    pub silent: usize,
    pub unreachable: usize,
    pub departed: usize,
    /// Whether the node has joined its cluster, and so knows all nodes and their keys.
    pub joined: bool,
    /// Whether the node hears from none of the members that it expects.
    #[serde(default)]
    pub cut_off: bool,
    /// Present once the node has been asked to leave.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Present until the node has the counts of the expiring counters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_counts: bool,
    /// Whether the node is in contact, and its most recent gossip exchanges found no missing updates.
    pub converged: bool,
    /// A hash of the state that this node holds for all live nodes. Two nodes with equal hashes hold the same
    /// state.
    pub digest: String,
    /// The number of gossip rounds since the node started.
    pub rounds: u64,
    /// The direction in which gossip rounds exchange updates, for example `push-pull`.
    pub mode: String,
    /// The number of times that the node pulled missing updates outside its regular gossip rounds.
    pub repairs: u64,
    /// The number of bytes that the node may write per gossip interval. Null if there is no limit.
    pub write_limit: Option<u64>,
    /// The state of the data directory: `none`, `well`, `recovered`, `damaged` or `failing`.
    pub disk: String,
    /// The addresses to which recent TCP connections have failed.
    pub blocked_streams: Vec<BlockedStreamBody>,
    /// The live nodes to which the crash watch has an idle TCP connection. There are normally two.
    pub watched: Vec<String>,
    pub sent: TrafficBody,
    pub received: TrafficBody,
    /// The number of rejected datagrams, by reason.
    pub dropped: BTreeMap<String, u64>,
    /// The node's current problems. The list equals the field `reasons`, but leaves out the entry about
    /// unreachable nodes.
    pub warnings: Vec<String>,
    /// Whether the node is healthy, which means that its list of problems (`reasons`) is empty.
    pub ok: bool,
    /// All current problems: the warnings, and an entry about unreachable nodes if there are any.
    pub reasons: Vec<String>,
    /// Whether the node encrypts all outgoing messages and rejects unencrypted ones.
    pub encrypted: bool,
    /// The live nodes with which this node communicates unencrypted, even though this node has encryption
    /// keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unencrypted: Vec<String>,
    /// Informational messages for the operator. They do not affect `ok`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The node's seeds. If the node is restricted to a fixed list of gossip peers (neighbours), these are
    /// listed instead.
    pub seeds: Vec<SeedBody>,
    /// The live nodes whose recent replies did not arrive at this node, although other nodes reach them. The
    /// agent tracks these nodes only while some client requests the status at least every ten seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<OneWayNodeBody>,
    /// The members from before the agent's restart whose state has not arrived since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The milliseconds since the agent started.
    pub uptime_ms: u64,
    /// Present if the node gossips on loopback only, so that other machines cannot join it. This does not
    /// affect `ok`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loopback: Option<LoopbackNotice>,
    /// The state of the shared keys.
    pub shared: SharedStatusBody,
    /// Whether the node is in maintenance, which takes all its service instances out of service. This does
    /// not affect `ok`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
}

/// A live node whose recent replies did not arrive at this agent's node, which suggests a one-way network
/// failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UnansweredBody")]
pub struct OneWayNodeBody {
    pub name: String,
    /// The number of consecutive replies that did not arrive, which is at least 3.
    pub answers: usize,
    /// When the first of the unanswered requests was sent.
    pub since: String,
}

/// A configured seed or neighbour (a fixed gossip peer), with the outcome of the attempts to contact it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedBody {
    /// The seed's host name or IP address as configured, with its port.
    pub address: String,
    /// The addresses to which the seed resolves. Empty until the name has been resolved.
    pub found: Vec<SocketAddr>,
    /// The number of exchanges started with the seed since its last reply.
    pub attempts: u64,
    /// When the seed last replied. Absent if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_at: Option<String>,
    /// Where the seed was configured, for example `the flag --seed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

impl SeedBody {
    /// Builds the body for `seed`. `source` describes where the seed was configured.
    pub fn new(seed: SeedContact, source: Option<&str>) -> Self {
        Self {
            address: seed.seed,
            found: seed.addresses,
            attempts: seed.attempts,
            answered_at: seed.answered.map(timestamp_ago),
            source: source.map(str::to_owned),
        }
    }
}

/// The fingerprints of the encryption keys that one node holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HolderBody")]
pub struct KeyringBody {
    pub node: String,
    pub state: MemberStateBody,
    /// The fingerprints of the node's encryption keys, starting with the key that it encrypts with. Empty if
    /// the node has no keys or runs an earlier release.
    pub keys: Vec<String>,
    /// Whether the node has saved its current encryption keys to disk.
    pub saved: bool,
    /// Whether the node tried to save its encryption keys and failed. Nodes of earlier releases do not report
    /// this.
    pub save_failed: bool,
    /// The path of the responding agent's own key file, if that agent has no tokens. A change of the keys over TCP
    /// then needs one of the keys in the header `Tidings-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
}

/// The request header with which a client shows that it has one of the cluster's current encryption keys.
pub const CURRENT_KEY_HEADER: &str = "tidings-key";

/// An address to which recent TCP connections have failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedStreamBody {
    pub address: SocketAddr,
    /// How the last connection ended: `refused`, `stalled` or `broken`.
    pub end: String,
}

/// Counters for gossip traffic in one direction, over UDP (datagrams) and TCP (streams).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficBody {
    pub datagrams: u64,
    pub datagram_bytes: u64,
    pub streams: u64,
    pub stream_bytes: u64,
}

/// The JSON line that the agent prints once it has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadyBody {
    /// Always true. It means that the agent accepts requests, but not that it has joined its cluster.
    pub ready: bool,
    pub name: String,
    pub gossip: SocketAddr,
    /// The TCP address of the HTTP API, or its Unix socket if there is no TCP address.
    pub api: String,
    /// The Unix socket of the HTTP API, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_socket: Option<String>,
    /// The address of the agent's DNS server, if it is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<SocketAddr>,
    /// The address of the agent's Consul-compatible API, if it is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consul: Option<SocketAddr>,
    /// The address that serves only the metrics and the probes, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
}

/// The confirmation that the agent's node has left the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LeftBody")]
pub struct LeaveResponseBody {
    pub name: String,
    pub state: MemberStateBody,
    /// Present if the node was cut off, so that its departure and its last writes are unconfirmed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
}

/// An error response in the problem details format of RFC 9457, extended with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemBody {
    /// A machine-readable identifier for the kind of problem.
    #[serde(rename = "type")]
    pub kind: String,
    /// A human-readable summary of the kind of problem.
    pub title: String,
    pub status: u16,
    /// An explanation of what went wrong with this request.
    pub detail: String,
    /// A suggestion for how to solve the problem.
    pub fix: String,
    /// Whether the response's header `tidings-warning` says that the agent's view is stale or incomplete.
    #[serde(skip)]
    pub is_uncertain: bool,
}

impl MemberStateBody {
    /// Returns the state's name as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Unreachable => "unreachable",
            Self::Departed => "departed",
            Self::Forgotten => "forgotten",
        }
    }
}

impl KeyEntryBody {
    /// Builds the body for `record`, the current value of `owner`'s `key`.
    pub fn new(owner: &str, key: &str, record: &KeyRecord) -> Self {
        let KeyRecord { generation, version, value, lifetime } = record;
        Self {
            owner: owner.to_owned(),
            key: key.to_owned(),
            value: value.into(),
            version: version.0,
            generation: generation.0,
            at: None,
            ttl_ms: lifetime.ttl.map(saturating_millis),
            ephemeral: lifetime.is_ephemeral,
        }
    }
}

impl NodeStateBody {
    /// Builds the body for a node's `state`. `answers` is whether the node is live and not suspected.
    pub fn new(state: &NodeState, answers: bool) -> Self {
        let NodeState { member, entries, suspected } = state;
        let name = member.name.to_string();
        let generation = member.generation.0;
        let entries = entries.iter().map(|(key, VersionedValue { value, version, lifetime })| KeyEntryBody {
            owner: name.clone(),
            key: key.to_string(),
            value: value.into(),
            version: version.0,
            generation,
            at: None,
            ttl_ms: lifetime.ttl.map(saturating_millis),
            ephemeral: lifetime.is_ephemeral,
        });
        Self {
            entries: entries.collect(),
            name,
            state: member.standing.into(),
            generation,
            max_version: member.max_version.0,
            answers,
            suspected: suspected.as_ref().map(SuspicionBody::from),
        }
    }
}

impl StatusBody {
    /// Builds the body from the node's `status`. `members` has the nodes to report, without extra workers, and `api`
    /// is where the agent serves HTTP.
    pub fn new(
        status: Status,
        members: &[Member],
        api: &ApiAddress,
        seeds: Vec<SeedBody>,
        notes: Vec<String>,
        uptime: Duration,
        shared: SharedStatusBody,
    ) -> Self {
        let unreachable_names = members.iter().filter(|member| member.standing == MemberState::Unreachable);
        let unreachable_names: Vec<_> = unreachable_names.map(|member| member.name.to_string()).collect();
        let unreachable_count = unreachable_names.len().max(status.unreachable.min(1));
        let reasons = unhealthy_reasons(&status.warnings, unreachable_count, &unreachable_names);
        let live_count = members.iter().filter(|member| member.standing == MemberState::Live).count();
        Self {
            name: status.name.to_string(),
            cluster: status.cluster,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            gossip: status.gossip,
            api: api.to_string(),
            api_socket: api.unix_socket_url(),
            generation: status.generation.0,
            live: status.live,
            extra_workers: status.live.saturating_sub(live_count),
            silent: status.silent,
            unreachable: status.unreachable,
            departed: status.departed,
            joined: status.joined,
            cut_off: false,
            stopping: false,
            awaits_counts: false,
            converged: status.converged,
            digest: status.digest,
            rounds: status.rounds,
            mode: status.mode.to_string(),
            repairs: status.repairs,
            write_limit: status.write_limit,
            disk: status.disk.to_string(),
            blocked_streams: status.blocked_streams.iter().map(BlockedStreamBody::from).collect(),
            watched: status.watched.iter().map(ToString::to_string).collect(),
            sent: status.sent.into(),
            received: status.received.into(),
            dropped: status.dropped.into_iter().map(|(reason, count)| (reason.to_owned(), count)).collect(),
            ok: reasons.is_empty(),
            reasons,
            warnings: status.warnings,
            encrypted: status.encrypted,
            unencrypted: status.unencrypted.iter().map(ToString::to_string).collect(),
            notes,
            seeds,
            unanswered: Vec::new(),
            missing: Vec::new(),
            uptime_ms: saturating_millis(uptime),
            loopback: None,
            shared,
            maintenance: false,
        }
    }
}

/// Lists the problems that make a node unhealthy: its `warnings`, and one entry if any nodes are unreachable.
///
/// `unreachable_names` may be empty even if the count `unreachable` is not zero, because the members are read
/// after the status.
pub fn unhealthy_reasons(
    warnings: &[String],
    unreachable: usize,
    unreachable_names: &[String],
) -> Vec<String> {
    let mut reasons = warnings.to_vec();
    if unreachable > 0 {
        let node_count = format_count(unreachable, "node");
        reasons.push(match unreachable_names.first() {
            Some(first_name) => {
                format!(
                    "{node_count} unreachable ({}): run `tidings why {first_name}` to find out why",
                    format_truncated_list(unreachable_names, MAX_LISTED_UNREACHABLE_NODES)
                )
            }
            None => format!("{node_count} unreachable: run `tidings members` to see which"),
        });
    }
    reasons
}

/// The maximum number of unreachable nodes that the status names in its list of problems. Further nodes are
/// only counted.
const MAX_LISTED_UNREACHABLE_NODES: usize = 3;

impl ValueBody {
    /// Returns the raw bytes of the value, decoding base64 if necessary.
    pub fn to_bytes(&self) -> Result<Vec<u8>, base64::DecodeError> {
        match self {
            Self::Text(text) => Ok(text.clone().into_bytes()),
            Self::Base64(text) => BASE64_STANDARD.decode(text),
        }
    }
}

impl From<&Value> for ValueBody {
    fn from(value: &Value) -> Self {
        value.as_bytes().into()
    }
}

impl From<&[u8]> for ValueBody {
    fn from(bytes: &[u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Base64(BASE64_STANDARD.encode(bytes)),
        }
    }
}

impl MemberBody {
    /// Builds the body for `member`, which is reported as suspected if it is live and listed in
    /// `unresponsive`.
    pub fn new(member: &Member, unresponsive: &UnresponsiveNodes) -> Self {
        Self {
            name: member.name.to_string(),
            address: member.address,
            generation: member.generation.0,
            heartbeat: member.heartbeat.0,
            state: member.standing.into(),
            phi: round_phi(member.phi),
            keys: member.keys,
            max_version: member.max_version.0,
            is_self: member.is_self,
            answers: member.standing == MemberState::Live && !unresponsive.nodes.contains(&member.name),
            forgotten_in_ms: member.forgotten_in.map(saturating_millis),
            release: None,
            zone: None,
            since: None,
            last_contact_ms: None,
            suspected_since: None,
            api: None,
            place: None,
        }
    }

    /// Returns whether the node is suspected: it still counts as live, but does not respond to other nodes.
    pub fn is_suspected(&self) -> bool {
        self.state == MemberStateBody::Live && !self.answers
    }
}

impl From<&ForgottenNode> for ForgottenMemberBody {
    fn from(forgotten: &ForgottenNode) -> Self {
        Self {
            name: forgotten.name.to_string(),
            generation: forgotten.generation.0,
            heartbeat: forgotten.heartbeat.map(|heartbeat| heartbeat.0),
            state: MemberStateBody::Forgotten,
            forgotten_for_ms: saturating_millis(forgotten.forgotten_for),
            remembered_for_ms: saturating_millis(forgotten.remembered_for),
        }
    }
}

impl RemovedNodeBody {
    /// Builds the response to the removal of the node `name`.
    pub fn new(name: String, removed: &RemovedNode) -> Self {
        Self {
            name,
            was: removed.was.map_or(MemberStateBody::Forgotten, MemberStateBody::from),
            quiet_ms: saturating_millis(removed.quiet),
            keys: removed.keys,
            remembered_for_ms: saturating_millis(removed.remembered_for),
        }
    }
}

/// Clamps `phi` to a finite range, because JSON has no infinity, and rounds it to three decimal places.
pub fn round_phi(phi: f64) -> f64 {
    (phi.clamp(0.0, 1e6) * 1e3).round() / 1e3
}

impl From<MemberState> for MemberStateBody {
    fn from(state: MemberState) -> Self {
        match state {
            MemberState::Live => Self::Live,
            MemberState::Unreachable => Self::Unreachable,
            MemberState::Departed => Self::Departed,
        }
    }
}

impl From<&BlockedStream> for BlockedStreamBody {
    fn from(blocked: &BlockedStream) -> Self {
        Self { address: blocked.address, end: blocked.end.to_string() }
    }
}

impl From<Traffic> for TrafficBody {
    fn from(traffic: Traffic) -> Self {
        let Traffic { datagrams, datagram_bytes, streams, stream_bytes } = traffic;
        Self { datagrams, datagram_bytes, streams, stream_bytes }
    }
}

impl From<&PhiBreakdown> for SuspicionBody {
    fn from(breakdown: &PhiBreakdown) -> Self {
        let PhiBreakdown { silence, attempts, threshold, quiet, accusers } = breakdown;
        let to_accuser_body =
            |(name, failed): (&String, &u32)| AccuserBody { name: name.clone(), failed: *failed };
        Self {
            phi: round_phi(silence.max(*attempts)),
            silence: round_phi(*silence),
            attempts: round_phi(*attempts),
            threshold: round_phi(*threshold),
            quiet_ms: u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX),
            accusers: accusers.iter().map(to_accuser_body).collect(),
        }
    }
}

impl SuspicionBody {
    /// Returns whether the suspicion is strong enough to show by default: phi is at least 1, or a probe has
    /// failed.
    ///
    /// Lower values mean little: by chance alone, one healthy node in ten has a phi of 1 or more.
    pub fn should_show_by_default(&self) -> bool {
        self.phi >= 1.0 || !self.accusers.is_empty()
    }
}

/// A notice that the node gossips on loopback only, so that other machines cannot join it, with advice on how
/// to change that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoopbackNotice {
    /// Whether the user explicitly chose the loopback address for gossip, for example for a cluster on one
    /// machine. False if loopback is merely the default.
    pub chosen: bool,
    /// The IP addresses at which other machines may be able to reach this machine, starting with the most
    /// promising address.
    pub addresses: Vec<IpAddr>,
    /// The command-line flags that let other machines join, quoted for a shell. They name the first entry of
    /// `addresses`, or all interfaces if the node advertises a usable address. Absent if no address is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flags: Option<String>,
    /// A sentence for the operator that states the cause and the fix.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use tidings::{Generation, Lifetime, Version};

    use std::time::Duration;

    use super::*;

    fn entry_with_value(value: &[u8]) -> KeyEntryBody {
        entry_with_lifetime(value, Lifetime::default())
    }

    fn entry_with_lifetime(value: &[u8], lifetime: Lifetime) -> KeyEntryBody {
        let generation = Generation(9);
        let version = Version(7);
        KeyEntryBody::new(
            "api-1",
            "a/b",
            &KeyRecord { generation, version, value: Value::from(value), lifetime },
        )
    }

    #[test]
    fn serialises_ttl_and_ephemeral_flag_when_set() {
        let lifetime = Lifetime { ttl: Some(Duration::from_micros(29_999_900)), is_ephemeral: true };
        let json = serde_json::to_string(&entry_with_lifetime(b"v", lifetime)).expect("plain data");
        expect![[r#"{"owner":"api-1","key":"a/b","value":"v","version":7,"generation":9,"ttl_ms":29999,"ephemeral":true}"#]]
            .assert_eq(&json);
    }

    #[test]
    fn serialises_utf8_as_text_and_other_bytes_as_base64() {
        let to_json = |value| serde_json::to_string(&entry_with_value(value)).expect("plain data");
        expect![[r#"{"owner":"api-1","key":"a/b","value":"é","version":7,"generation":9}"#]]
            .assert_eq(&to_json("é".as_bytes()));
        expect![[r#"{"owner":"api-1","key":"a/b","value_base64":"/wA=","version":7,"generation":9}"#]]
            .assert_eq(&to_json(b"\xff\0"));
    }

    #[test]
    fn values_round_trip_through_json() {
        for value in [&b"text"[..], b"", b"\xff\0"] {
            let json = serde_json::to_string(&entry_with_value(value)).expect("plain data");
            let decoded: KeyEntryBody = serde_json::from_str(&json).expect("our own body");
            assert_eq!(decoded.value.to_bytes().expect("our own base64"), value);
        }
    }
}
