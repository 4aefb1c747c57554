//! The JSON of the timeline, and of the history of a node.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::membership::UnreachableCause;

use crate::body::AccuserBody;
use crate::text::{escape_for_terminal, format_truncated_list};

/// What changed lately, and how many writes there were.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineBody {
    pub at: String,
    /// Since when this agent keeps it: its start.
    pub began: String,
    /// The changes of nodes and instances, the oldest first.
    pub changes: Vec<TimelineChangeBody>,
    /// How many more changes there were, which are no longer kept.
    pub omitted: u64,
    pub counts: CountSeriesBody,
}

/// A change of a node or of an instance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangedBody")]
pub struct TimelineChangeBody {
    pub at: String,
    pub node: String,
    /// What the node became: `joined`, `live`, `suspected`, `unreachable`, `departed`, `restarted` or `forgotten`. Absent if
    /// an instance changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The service of the instance that changed, its ID, and its new health: `passing`, `failing`, `maintenance` or
    /// `deregistered`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// The state or the health before. Absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// Whether a check decides about the health. Absent if the node does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// Why the instance fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
    /// What spoke for the change of a node.
    #[serde(flatten)]
    pub evidence: EvidenceBody,
}

/// Counts of spans of equal length, the oldest first. Spans in which the agent stood still are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CountsBody")]
pub struct CountSeriesBody {
    pub every_ms: u64,
    pub values: Vec<CountBucketBody>,
}

/// The counts of a span of time. The last span is not over yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CountBody")]
pub struct CountBucketBody {
    /// When the span began.
    pub at: String,
    /// How many writes this agent learned of, of all nodes.
    pub writes: u32,
    /// How many nodes were live, those that were suspected among them, and how many were unreachable: at the worst moment of the
    /// span.
    pub live: u32,
    pub suspected: u32,
    pub unreachable: u32,
}

/// A change of a node, as this agent noticed it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangeBody")]
pub struct NodeChangeBody {
    /// When this agent noticed it.
    pub at: String,
    /// What the node became: `joined`, `live`, `suspected`, `unreachable`, `departed`, `restarted` or `forgotten`.
    pub state: String,
    /// The state before. Absent if there was none, and in changes that earlier releases have saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// The incarnation of the node, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    #[serde(flatten)]
    pub evidence: EvidenceBody,
}

/// What spoke for a change of a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceBody {
    /// Which evidence decided that it is unreachable: `silence`, or `unanswered attempts`, which are failed probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phi: Option<f64>,
    /// The nodes whose probes it did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accusers: Vec<AccuserBody>,
    /// How long before that the last contact with it was, as far as this agent knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiet_ms: Option<u64>,
    /// The node that had contact with an unreachable one that is back. It is that one if it answered itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_through: Option<String>,
}

/// How many nodes with failed probes are named.
const MAX_LISTED_ACCUSERS: usize = 8;

impl EvidenceBody {
    /// How much memory it takes, about.
    pub fn estimated_size(&self) -> usize {
        let texts = self.cause.iter().chain(&self.heard_through).map(String::len).sum::<usize>();
        let accuser = |one: &AccuserBody| size_of::<AccuserBody>() + one.name.len();
        size_of::<Self>() + texts + self.accusers.iter().map(accuser).sum::<usize>()
    }

    /// The evidence about `node` in words. If it is to be `whole`, the measures of the protocol are in it.
    pub fn describe(&self, node: &str, whole: bool) -> Vec<String> {
        let mut said = Vec::new();
        if !self.accusers.is_empty() {
            let by = |one: &AccuserBody| format!("{} by {}", one.failed, one.name);
            said.push(format!(
                "failed probes: {}",
                format_truncated_list(&self.accusers.iter().map(by).collect::<Vec<_>>(), MAX_LISTED_ACCUSERS)
            ));
        }
        said.extend(self.quiet_ms.map(|ms| format!("last contact {:.1} s earlier", ms as f64 / 1_000.0)));
        said.extend(self.heard_through.as_deref().map(|through| {
            if through == node {
                "it answered".to_owned()
            } else {
                format!("{} had contact with it", escape_for_terminal(through))
            }
        }));
        if whole || said.is_empty() {
            said.extend(self.cause.as_deref().map(|cause| format!("decided by {}", describe_cause(cause))));
            said.extend(self.phi.map(|phi| format!("phi {phi:.1}")));
        }
        said
    }
}

/// The name of a cause in the words of the manual. The one in JSON and in metrics is older.
pub fn describe_cause(cause: &str) -> String {
    if cause == UnreachableCause::Attempts.to_string() {
        "failed probes".to_owned()
    } else {
        escape_for_terminal(cause)
    }
}
