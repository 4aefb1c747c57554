//! The JSON bodies of the cluster timeline and of a single node's history.
//!
//! Both list the changes that this agent observed. A change of a node's state comes with the failure
//! detector's reasons, such as failed probes or the time without contact.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::internal::shared::KeySummary;
use tidings::membership::{CrashEvidence, UnreachableCause};

use crate::bodies::AccuserBody;
use crate::text_format::{escape_for_terminal, format_truncated_list};

/// The number of names in the short description of some keys.
const MAX_SHORT_NAMES: usize = 5;

/// The recent changes of nodes and service instances, with a time series of the number of writes and the
/// number of nodes in each state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineBody {
    pub at: String,
    /// When the timeline begins, which is when this agent started.
    pub began: String,
    /// The changes of nodes and instances, oldest first.
    pub changes: Vec<TimelineChangeBody>,
    /// The number of additional changes that occurred, but that the agent has since discarded.
    pub omitted: u64,
    pub counts: CountSeriesBody,
    /// The changes of shared keys, oldest first.
    #[serde(default)]
    pub shared_changes: Vec<SharedChangeBody>,
    /// Present if shared keys were changed up to this time, before the agent started or too often for it to keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_omitted_until: Option<String>,
}

/// What one request has changed in the shared keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharedChangeBody {
    /// When the request was made, by its writer's clock.
    pub at: String,
    /// The node that accepted the request. Absent if this agent cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
    /// The keys that were created, or got another value or other flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<KeySummaryBody>,
    /// The keys that were deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<KeySummaryBody>,
}

/// Some shared keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeySummaryBody {
    /// The number of keys.
    pub count: usize,
    /// Their first hundred names, in sorted order.
    pub names: Vec<String>,
    /// The longest text with which all names begin.
    pub prefix: String,
}

impl KeySummaryBody {
    /// Returns `None` if there is no key.
    pub fn new(KeySummary { count, names, prefix }: KeySummary) -> Option<Self> {
        (count > 0).then_some(Self { count, names, prefix })
    }

    /// Describes the keys with all names that are known, instead of the first few.
    pub fn with_names(&self) -> String {
        if self.count <= MAX_SHORT_NAMES {
            return self.to_string();
        }
        let folder = if self.prefix.is_empty() { String::new() } else { format!(" under {}", self.prefix) };
        let unnamed = self.count.saturating_sub(self.names.len());
        let rest = if unnamed == 0 { String::new() } else { format!(" and {unnamed} more") };
        format!("{} shared keys{folder}: {}{rest}", self.count, self.names.join(", "))
    }
}

impl fmt::Display for KeySummaryBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names[..self.names.len().min(MAX_SHORT_NAMES)].join(", ");
        match (self.count, self.prefix.as_str()) {
            (1, _) => write!(f, "shared key {names}"),
            (count, _) if count <= MAX_SHORT_NAMES => write!(f, "shared keys {names}"),
            (count, "") => write!(f, "{count} shared keys, such as {names}"),
            (count, prefix) => write!(f, "{count} shared keys under {prefix}"),
        }
    }
}

/// A change of a node's state, or of a service instance's health.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangedBody")]
pub struct TimelineChangeBody {
    pub at: String,
    pub node: String,
    /// The node's new state: `joined`, `live`, `suspected`, `unreachable`, `departed`, `restarted` or
    /// `forgotten`. Absent if the change concerns an instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The service of the instance that changed. Absent if the change concerns a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The name under which a Consul client registered the instance, if that is not `service`. Absent from a
    /// deregistration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_name: Option<String>,
    /// The ID of the instance that changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The instance's new health: `passing`, `failing`, `maintenance` or `deregistered`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// The previous state or health. Absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// Whether a health check determines the instance's health. Absent if its node does not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// The reason why the instance is failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
    /// The failure detector's reasons for changing the node's state, such as failed probes or the time
    /// without contact.
    #[serde(flatten)]
    pub evidence: EvidenceBody,
}

/// A time series of counts in buckets of equal length, oldest first. Buckets during which the agent was
/// paused are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CountsBody")]
pub struct CountSeriesBody {
    /// The length of each bucket in milliseconds.
    pub every_ms: u64,
    pub values: Vec<CountBucketBody>,
}

/// One interval (bucket) of the time series, with the number of writes and the number of nodes in each state.
/// The last bucket is still in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CountBody")]
pub struct CountBucketBody {
    /// When the bucket starts.
    pub at: String,
    /// The number of writes, by any node, that this agent learned of during the bucket.
    pub writes: u32,
    /// The number of live nodes, including suspected ones, at the moment in this interval when the cluster
    /// was least healthy.
    pub live: u32,
    /// The number of suspected nodes at the moment in this interval when the cluster was least healthy.
    pub suspected: u32,
    /// The number of unreachable nodes at the moment in this interval when the cluster was least healthy.
    pub unreachable: u32,
}

/// An entry in a node's history: one change of its state, as observed by this agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangeBody")]
pub struct NodeChangeBody {
    /// When this agent noticed the change.
    pub at: String,
    /// The node's new state: `joined`, `live`, `suspected`, `unreachable`, `departed`, `restarted` or
    /// `forgotten`.
    pub state: String,
    /// The node's previous state. Absent if there was none, or if an earlier release saved the entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// The node's generation (incarnation number), if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    #[serde(flatten)]
    pub evidence: EvidenceBody,
}

/// The failure detector's reasons for changing a node's state, such as failed probes or the time without
/// contact.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceBody {
    /// Why the node was declared unreachable: `silence` (no contact for too long) or `unanswered attempts`
    /// (failed probes).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phi: Option<f64>,
    /// Present if the crash watch declared the node unreachable. `cause` is then `unanswered attempts`, and
    /// `phi` is the threshold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<CrashEvidenceBody>,
    /// The nodes that reported failed probes of the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accusers: Vec<AccuserBody>,
    /// The time in milliseconds between the last known contact with the node and the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiet_ms: Option<u64>,
    /// For an unreachable node that has returned: the name of the node through which this agent learned of
    /// the return. If the returning node replied directly, this is its own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_through: Option<String>,
}

/// The evidence that a node's process has ended. In addition to what the fields say, the node's gossip port
/// refused both UDP and TCP, and a probe got no response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CrashEvidenceBody {
    /// Whether this agent saw its own watch connection to the node close. Otherwise, another node's report
    /// made this agent test the port.
    pub watch_closed: bool,
    /// The first other node that also found the port closed. Absent if no other node was live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_by: Option<String>,
}

impl From<CrashEvidence> for CrashEvidenceBody {
    fn from(evidence: CrashEvidence) -> Self {
        Self {
            watch_closed: evidence.was_watch_closed,
            confirmed_by: evidence.confirmed_by.map(|name| name.to_string()),
        }
    }
}

impl CrashEvidenceBody {
    /// Describes the evidence as a list of phrases for the user.
    pub fn describe(&self) -> Vec<String> {
        // This is no certainty, because a firewall that rejects both protocols gives the same evidence.
        let mut phrases = vec!["the process appears to have ended".to_owned()];
        if self.watch_closed {
            phrases.push("watch connection closed".to_owned());
        }
        let confirmation =
            self.confirmed_by.as_deref().map(|name| format!(", confirmed by {}", escape_for_terminal(name)));
        phrases.push(format!("gossip port refused UDP and TCP{}", confirmation.unwrap_or_default()));
        phrases
    }
}

/// The maximum number of accusers (nodes that reported failed probes) that a description names. Further
/// accusers are only counted.
const MAX_LISTED_ACCUSERS: usize = 8;

impl EvidenceBody {
    /// Estimates the memory that this value occupies, in bytes.
    pub fn estimated_size(&self) -> usize {
        let confirmed_by = self.crash.as_ref().and_then(|crash| crash.confirmed_by.as_ref());
        let string_bytes =
            self.cause.iter().chain(&self.heard_through).chain(confirmed_by).map(String::len).sum::<usize>();
        let accuser_size = |accuser: &AccuserBody| size_of::<AccuserBody>() + accuser.name.len();
        size_of::<Self>() + string_bytes + self.accusers.iter().map(accuser_size).sum::<usize>()
    }

    /// Describes why the failure detector changed the state of `node`, as a list of phrases for the user.
    ///
    /// Phi and the cause (failed probes or missed heartbeats) are included if `verbose` is true, or if there
    /// is nothing else to report. A verdict of the crash watch depends on neither, so they are then omitted.
    pub fn describe(&self, node: &str, verbose: bool) -> Vec<String> {
        let mut phrases = self.crash.as_ref().map(CrashEvidenceBody::describe).unwrap_or_default();
        if !self.accusers.is_empty() {
            let failed_probes_by_node: Vec<_> = self
                .accusers
                .iter()
                .map(|accuser| format!("{} by {}", accuser.failed, accuser.name))
                .collect();
            phrases.push(format!(
                "failed probes: {}",
                format_truncated_list(&failed_probes_by_node, MAX_LISTED_ACCUSERS)
            ));
        }
        if let Some(quiet_ms) = self.quiet_ms {
            phrases.push(format!("last contact {:.1} s earlier", quiet_ms as f64 / 1_000.0));
        }
        match self.heard_through.as_deref() {
            Some(witness) if witness == node => {
                phrases.push(format!("{} replied directly", escape_for_terminal(node)));
            }
            Some(witness) => phrases.push(format!(
                "{} had contact with {}",
                escape_for_terminal(witness),
                escape_for_terminal(node)
            )),
            None => {}
        }
        if self.crash.is_none() && (verbose || phrases.is_empty()) {
            phrases.extend(
                self.cause
                    .as_deref()
                    .map(|cause| format!("detected by {}", describe_unreachable_cause(cause))),
            );
            phrases.extend(self.phi.map(|phi| format!("phi {phi:.1}")));
        }
        phrases
    }
}

/// Converts the reason why a node was declared unreachable to the wording that users see. The JSON API and
/// the metrics still say "unanswered attempts" for failed probes, and "silence" for missed heartbeats.
pub fn describe_unreachable_cause(cause: &str) -> String {
    if cause == UnreachableCause::Attempts.to_string() {
        "failed probes".to_owned()
    } else if cause == UnreachableCause::Silence.to_string() {
        "missed heartbeats".to_owned()
    } else {
        escape_for_terminal(cause)
    }
}
