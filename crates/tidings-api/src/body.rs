//! The JSON of the interface: bodies that the agent serves and the commands read.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use tidings::diagnostics::{BlockedStream, SeedContact, Status, Traffic};
use tidings::membership::{ForgottenNode, PhiBreakdown, RemovedNode, UnresponsiveNodes};
use tidings::services::Instance;
use tidings::{KeyRecord, Member, MemberState, NodeState, Value, VersionedValue};

use crate::address::ApiAddress;
use crate::text::{format_count, format_truncated_list};
use crate::time::{saturating_millis, timestamp_ago};

/// A node, as the agent sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberBody {
    pub name: String,
    /// Where it gossips.
    pub address: SocketAddr,
    /// The incarnation of the node: it grows with each start.
    pub generation: u64,
    /// The newest round of the node that is known.
    pub heartbeat: u64,
    pub state: MemberStateBody,
    /// The suspicion that it crashed.
    pub phi: f64,
    /// How many keys it has.
    pub keys: usize,
    /// Up to which version it is known.
    pub max_version: u64,
    /// Whether it is the agent's own node.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// Whether the node is live and answers others. If it is `false` for a live node, the node is suspected. Absent
    /// from agents of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<bool>,
    /// In how many milliseconds the node is forgotten if it stays away. Absent if it is live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten_in_ms: Option<u64>,
    /// The release that it runs. Absent for early releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Its failure domain, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Since when it is in its state, if this agent knows that. It can be longer ago than the changes in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// How many milliseconds ago it last showed that it runs, to this agent or to a node that told it. Absent for the
    /// agent's own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_contact_ms: Option<u64>,
    /// Since when it is suspected. Absent if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspected_since: Option<String>,
    /// Where its agent serves HTTP, as `10.0.0.7:8435`. Absent if other machines can't reach it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Its place on the ring of ids, counted from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
}

/// A node that was forgotten.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ForgottenBody")]
pub struct ForgottenMemberBody {
    pub name: String,
    pub generation: u64,
    /// The newest heartbeat that is known. Absent if the node had departed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<u64>,
    pub state: MemberStateBody,
    /// How many milliseconds ago the node was forgotten.
    pub forgotten_for_ms: u64,
    /// For how many more milliseconds this is remembered.
    pub remembered_for_ms: u64,
}

/// A node, also one that was forgotten.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "AnyMember")]
pub enum KnownOrForgottenMember {
    Known(MemberBody),
    Forgotten(ForgottenMemberBody),
}

impl KnownOrForgottenMember {
    /// Returns the node, unless it was forgotten.
    pub fn as_known(&self) -> Option<&MemberBody> {
        match self {
            Self::Known(known) => Some(known),
            Self::Forgotten(_) => None,
        }
    }
}

/// An instance of a service, as the agent sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceBody {
    pub service: String,
    pub id: String,
    pub node: String,
    pub address: IpAddr,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    pub weight: u16,
    pub zone: Option<String>,
    /// `passing`, `failing` or `maintenance`.
    pub health: String,
    /// Whether a check decides about its health. Without one, an instance is `passing` unless it was registered otherwise.
    /// Absent if its node does not say, as those of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// Since when it has this health, as this agent saw it. Absent if that was so before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Whether it can be asked now.
    pub live: bool,
    /// Whether it was last known to be passing, but its node is unreachable, does not answer, or can no longer observe it.
    /// Absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubtful: bool,
    /// Why it is not live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How many requests it has under way. Lists leave it out, since it changes so often that no client could wait for
    /// other changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// Its check. Only the agent that registered the instance knows it, and the next four.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// The time between two checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// The time limit of a check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// For how long it may fail before it is deregistered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove_after: Option<String>,
    /// Why the last check failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// A likely mistake in the registration, which is no error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The names of an instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceName {
    pub service: String,
    pub id: String,
    pub node: String,
}

impl fmt::Display for InstanceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, id, node } = self;
        write!(f, "{service} {id} of {node}")
    }
}

/// An owner of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlaceBody")]
pub struct AssignedNodeBody {
    /// The node.
    pub name: String,
    /// The ID of the instance, if the owners are instances of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub address: SocketAddr,
}

impl From<&Instance> for InstanceBody {
    fn from(instance: &Instance) -> Self {
        Self {
            service: instance.service.to_string(),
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

impl From<&Instance> for AssignedNodeBody {
    fn from(instance: &Instance) -> Self {
        let name = instance.node.to_string();
        let id = Some(instance.id.to_string());
        Self { name, id, address: instance.address }
    }
}

/// What a removal did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RemovedBody")]
pub struct RemovedNodeBody {
    pub name: String,
    /// The state of the node before: `unreachable`, `departed`, or `forgotten`.
    pub was: MemberStateBody,
    /// How many milliseconds ago the last contact with the node was. If it was forgotten before, how many
    /// milliseconds ago that was.
    pub quiet_ms: u64,
    /// How many of its keys are no longer shared.
    pub keys: usize,
    /// For how many milliseconds it is remembered that it was forgotten.
    pub remembered_for_ms: u64,
}

/// The state of a node, as the agent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "State")]
pub enum MemberStateBody {
    Live,
    Unreachable,
    Departed,
    Forgotten,
}

/// A key of an owner, and its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EntryBody")]
pub struct KeyEntryBody {
    pub owner: String,
    pub key: String,
    #[serde(flatten)]
    pub value: ValueBody,
    /// Which write of the owner's it shows.
    pub version: u64,
    /// The incarnation of the owner that wrote it.
    pub generation: u64,
    /// When this agent learned of the write. Absent if the key was there before the agent started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// In how many milliseconds the key expires. Absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether the key ends when its owner restarts or leaves. Absent if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

/// A value: text if it is UTF-8, and otherwise base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueBody {
    #[serde(rename = "value")]
    Text(String),
    #[serde(rename = "value_base64")]
    Base64(String),
}

/// The schema has two fields, of which one is there. If it had two alternatives, programs that make clients would lose the
/// fields beside the value.
impl JsonSchema for ValueBody {
    fn schema_name() -> Cow<'static, str> {
        "ValueBody".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "properties": {
                "value": {"type": "string", "description": "The value, if it is text in UTF-8."},
                "value_base64": {"type": "string", "description": "The value as base64, if it is not."},
            },
        })
    }
}

/// A write that the owner of the key made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WrittenBody")]
pub struct WriteReceiptBody {
    pub owner: String,
    pub key: String,
    pub version: u64,
    pub generation: u64,
}

/// A node and its keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StateBody")]
pub struct NodeStateBody {
    pub name: String,
    /// The state of the node, as the agent sees it. Absent from agents of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<MemberStateBody>,
    pub generation: u64,
    pub max_version: u64,
    /// Null for the agent's own node, and for a node that departed.
    pub suspected: Option<SuspicionBody>,
    pub entries: Vec<KeyEntryBody>,
}

/// The suspicion against a node: its phi, the two parts of phi, and the threshold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SuspectedBody")]
pub struct SuspicionBody {
    /// The larger of the two parts.
    pub phi: f64,
    /// The phi that the silence of the node gives.
    pub silence: f64,
    /// The phi that unanswered attempts give.
    pub attempts: f64,
    /// The phi at which the node is declared unreachable.
    pub threshold: f64,
    pub quiet_ms: u64,
    pub accusers: Vec<AccuserBody>,
}

/// A node whose attempts to reach the suspected one failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccuserBody {
    /// Its name, or its id in hex if the name is unknown.
    pub name: String,
    /// How many attempts failed.
    pub failed: u32,
}

/// The status of the agent's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusBody {
    pub name: String,
    pub cluster: String,
    /// The version of the program.
    pub version: String,
    pub gossip: SocketAddr,
    /// Where it serves HTTP: the address, or the Unix socket if there is none.
    pub api: String,
    /// The Unix socket, if it serves HTTP on one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_socket: Option<String>,
    pub generation: u64,
    pub live: usize,
    /// How many of the live nodes do not answer.
    #[serde(default)]
    pub silent: usize,
    pub unreachable: usize,
    pub departed: usize,
    /// Whether its last exchanges found nothing to send.
    pub converged: bool,
    /// A hash of what it holds of live nodes: two nodes with the same one hold the same.
    pub digest: String,
    /// How many rounds it has had since it started.
    pub rounds: u64,
    /// In which direction updates are exchanged in its rounds.
    pub mode: String,
    /// How often missing updates were fetched between the rounds.
    pub repairs: u64,
    /// How many bytes it may write in an interval. Null if nothing limits it.
    pub write_limit: Option<u64>,
    /// The state of the data directory: `none`, `well`, `recovered`, `damaged` or `failing`.
    pub disk: String,
    /// The addresses to which no TCP connection worked lately.
    pub blocked_streams: Vec<BlockedStreamBody>,
    pub sent: TrafficBody,
    pub received: TrafficBody,
    /// How many datagrams were refused, by reason.
    pub dropped: BTreeMap<String, u64>,
    /// The reasons without the nodes that are unreachable.
    pub warnings: Vec<String>,
    /// Whether all is well. Absent from agents of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ok: Option<bool>,
    /// What is wrong: the warnings, and the unreachable nodes. Agents of earlier releases send only the warnings.
    #[serde(default)]
    pub reasons: Vec<String>,
    /// Whether the node encrypts all that it sends, and refuses what is not encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// The live nodes with which it communicates without encryption, although it has keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unencrypted: Vec<String>,
    /// Notes for the user about what is not wrong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The seeds, or the neighbours if it has those. Absent from agents of earlier releases.
    #[serde(default)]
    pub seeds: Vec<SeedBody>,
    /// The live nodes whose last answers did not arrive here, although others reach them. It is known only while somebody asks
    /// for the status at least every ten seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<OneWayNodeBody>,
    /// Present if the node gossips on loopback only, so that other machines cannot join it. This does not affect `ok`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loopback: Option<LoopbackNotice>,
}

/// A node that runs, and whose last answers did not arrive at the agent's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UnansweredBody")]
pub struct OneWayNodeBody {
    pub name: String,
    /// How many answers in a row did not arrive: 3 or more.
    pub answers: usize,
    /// When the first of them was asked for.
    pub since: String,
}

/// A seed or a neighbour of the agent's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedBody {
    /// The seed as it was given, with its port.
    pub address: String,
    /// The addresses of its name. Empty while the name is not found.
    #[serde(default)]
    pub found: Vec<SocketAddr>,
    /// How many exchanges were begun there since the last answer.
    pub attempts: u64,
    /// When a node last answered there. Absent if none ever did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_at: Option<String>,
    /// Where the setting comes from, as `the flag --seed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

impl SeedBody {
    /// The body for `seed`, which the setting at `source` gives.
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

/// The encryption keys of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HolderBody")]
pub struct KeyringBody {
    pub node: String,
    pub state: MemberStateBody,
    /// The fingerprints of its keys. It encrypts with the first one. Empty if it has none, or is of an earlier release.
    pub keys: Vec<String>,
    /// Whether it has saved them.
    pub saved: bool,
    /// Whether it tried to save them and could not. Nodes of earlier releases do not say.
    #[serde(default)]
    pub save_failed: bool,
}

/// An address to which no TCP connection worked lately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedStreamBody {
    pub address: SocketAddr,
    /// How the last connection ended: `refused`, `stalled` or `broken`.
    pub end: String,
}

/// How much was sent or received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficBody {
    pub datagrams: u64,
    pub datagram_bytes: u64,
    pub streams: u64,
    pub stream_bytes: u64,
}

/// The line that says that the agent is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadyBody {
    pub ready: bool,
    pub name: String,
    pub gossip: SocketAddr,
    /// As in the status, as is the next one.
    pub api: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_socket: Option<String>,
    /// Where it answers DNS, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<SocketAddr>,
    /// Where it serves Consul's API, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consul: Option<SocketAddr>,
}

/// Says that the agent's node has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LeftBody")]
pub struct LeaveResponseBody {
    pub name: String,
    pub state: MemberStateBody,
}

/// Why the agent refused a request, in the format of RFC 9457, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemBody {
    /// The kind of problem, for programs.
    #[serde(rename = "type")]
    pub kind: String,
    /// The same for people.
    pub title: String,
    pub status: u16,
    /// What went wrong.
    pub detail: String,
    /// What to do.
    pub fix: String,
}

impl MemberStateBody {
    /// The state as a word.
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
    /// The body for what `owner` shows under `key`.
    pub fn new(owner: &str, key: &str, found: &KeyRecord) -> Self {
        let KeyRecord { generation, version, value, lifetime } = found;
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

impl From<&NodeState> for NodeStateBody {
    fn from(state: &NodeState) -> Self {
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
            state: Some(member.standing.into()),
            generation,
            max_version: member.max_version.0,
            suspected: suspected.as_ref().map(SuspicionBody::from),
        }
    }
}

impl StatusBody {
    /// The body for `status` of the node that knows `members`, and whose agent serves at `api`.
    pub fn new(
        status: Status,
        members: &[Member],
        api: &ApiAddress,
        seeds: Vec<SeedBody>,
        notes: Vec<String>,
    ) -> Self {
        let gone = members.iter().filter(|member| member.standing == MemberState::Unreachable);
        let gone: Vec<_> = gone.map(|member| member.name.to_string()).collect();
        let reasons = unhealthy_reasons(&status.warnings, status.unreachable, &gone);
        Self {
            name: status.name.to_string(),
            cluster: status.cluster,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            gossip: status.gossip,
            api: api.to_string(),
            api_socket: api.socket_url(),
            generation: status.generation.0,
            live: status.live,
            silent: status.silent,
            unreachable: status.unreachable,
            departed: status.departed,
            converged: status.converged,
            digest: status.digest,
            rounds: status.rounds,
            mode: status.mode.to_string(),
            repairs: status.repairs,
            write_limit: status.write_limit,
            disk: status.disk.to_string(),
            blocked_streams: status.blocked_streams.iter().map(BlockedStreamBody::from).collect(),
            sent: status.sent.into(),
            received: status.received.into(),
            dropped: status.dropped.into_iter().map(|(reason, n)| (reason.to_owned(), n)).collect(),
            ok: Some(reasons.is_empty()),
            reasons,
            warnings: status.warnings,
            encrypted: status.encrypted,
            unencrypted: status.unencrypted.iter().map(ToString::to_string).collect(),
            notes,
            seeds,
            unanswered: Vec::new(),
            loopback: None,
        }
    }
}

/// Why not all is well. Older agents don't say which nodes are `gone`.
pub fn unhealthy_reasons(warnings: &[String], unreachable: usize, gone: &[String]) -> Vec<String> {
    let mut reasons = warnings.to_vec();
    if unreachable > 0 {
        let nodes = format_count(unreachable, "node");
        reasons.push(match gone.first() {
            Some(first) => {
                format!(
                    "{nodes} unreachable: {}; see why with `tidings why {first}`",
                    format_truncated_list(gone, MAX_LISTED_UNREACHABLE_NODES)
                )
            }
            None => format!("{nodes} unreachable: see which with `tidings members`"),
        });
    }
    reasons
}

/// How many unreachable nodes a reason names.
const MAX_LISTED_UNREACHABLE_NODES: usize = 3;

impl ValueBody {
    /// The bytes that it stands for.
    pub fn to_bytes(&self) -> Result<Vec<u8>, base64::DecodeError> {
        match self {
            Self::Text(text) => Ok(text.clone().into_bytes()),
            Self::Base64(text) => BASE64_STANDARD.decode(text),
        }
    }
}

impl From<&Value> for ValueBody {
    fn from(value: &Value) -> Self {
        match value.as_str() {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Base64(BASE64_STANDARD.encode(value.as_bytes())),
        }
    }
}

impl MemberBody {
    /// The body for `member`. The nodes in `silence` do not answer.
    pub fn new(member: &Member, silence: &UnresponsiveNodes) -> Self {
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
            answers: Some(member.standing == MemberState::Live && !silence.nodes.contains(&member.name)),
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

    /// Whether the node is live, and answers no node.
    pub fn is_suspected(&self) -> bool {
        self.state == MemberStateBody::Live && self.answers == Some(false)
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
    /// The body for the removal of the node `name`.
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

/// A phi as JSON can have it. JSON has no infinity, and three decimal places are enough.
pub fn round_phi(phi: f64) -> f64 {
    (phi.clamp(0.0, 1e6) * 1e3).round() / 1e3
}

impl From<MemberState> for MemberStateBody {
    fn from(standing: MemberState) -> Self {
        match standing {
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
    fn from(suspected: &PhiBreakdown) -> Self {
        let PhiBreakdown { silence, attempts, threshold, quiet, accusers } = suspected;
        let accuser = |(name, failed): (&String, &u32)| AccuserBody { name: name.clone(), failed: *failed };
        Self {
            phi: round_phi(silence.max(*attempts)),
            silence: round_phi(*silence),
            attempts: round_phi(*attempts),
            threshold: round_phi(*threshold),
            quiet_ms: u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX),
            accusers: accusers.iter().map(accuser).collect(),
        }
    }
}

impl SuspicionBody {
    /// Whether to show the suspicion if the user did not ask for the node. By chance alone, one node in ten is silent
    /// enough for a phi of 1.
    pub fn is_notable(&self) -> bool {
        self.phi >= 1.0 || !self.accusers.is_empty()
    }
}

/// Why other machines cannot join the node, and how to let them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoopbackNotice {
    /// Whether a setting asks for loopback, as for a cluster on one machine. False if loopback is merely the default.
    pub chosen: bool,
    /// The addresses of this machine that other machines may reach, the most likely one first.
    pub addresses: Vec<IpAddr>,
    /// The flags that select the first of these addresses, quoted for a shell. Absent if no address is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flags: Option<String>,
    /// The cause and the fix, in one sentence.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use tidings::{Generation, Lifetime, Version};

    use std::time::Duration;

    use super::*;

    fn entry(value: &[u8]) -> KeyEntryBody {
        lasting(value, Lifetime::default())
    }

    fn lasting(value: &[u8], lifetime: Lifetime) -> KeyEntryBody {
        let generation = Generation(9);
        let version = Version(7);
        KeyEntryBody::new(
            "api-1",
            "a/b",
            &KeyRecord { generation, version, value: Value::from(value), lifetime },
        )
    }

    #[test]
    fn a_lifetime_is_told_where_there_is_one() {
        let lifetime = Lifetime { ttl: Some(Duration::from_micros(29_999_900)), is_ephemeral: true };
        let json = serde_json::to_string(&lasting(b"v", lifetime)).expect("plain data");
        expect![[r#"{"owner":"api-1","key":"a/b","value":"v","version":7,"generation":9,"ttl_ms":29999,"ephemeral":true}"#]]
            .assert_eq(&json);
    }

    #[test]
    fn a_value_is_text_where_it_is_utf8_and_base64_elsewhere() {
        let json = |value| serde_json::to_string(&entry(value)).expect("plain data");
        expect![[r#"{"owner":"api-1","key":"a/b","value":"é","version":7,"generation":9}"#]]
            .assert_eq(&json("é".as_bytes()));
        expect![[r#"{"owner":"api-1","key":"a/b","value_base64":"/wA=","version":7,"generation":9}"#]]
            .assert_eq(&json(b"\xff\0"));
    }

    #[test]
    fn a_value_survives_its_body() {
        for value in [&b"text"[..], b"", b"\xff\0"] {
            let json = serde_json::to_string(&entry(value)).expect("plain data");
            let read: KeyEntryBody = serde_json::from_str(&json).expect("our own body");
            assert_eq!(read.value.to_bytes().expect("our own base64"), value);
        }
    }
}
