//! The JSON response of `tidings trace`, which measures how one write spreads through the cluster.
//!
//! It has the measured arrival time at each node, and the times that a model of gossip predicts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::diagnostics::ArrivalPath;

/// The trace of one write: when and how it reached each node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceBody {
    pub owner: String,
    pub key: String,
    pub generation: u64,
    pub version: u64,
    /// The total number of copies of the key and value that all nodes received.
    pub copies: u64,
    /// The total size of those copies in bytes.
    pub bytes: u64,
    /// The median one-way latency from this node to the other nodes, in milliseconds.
    pub link_ms: f64,
    /// The nodes in the order in which they received the write, followed by the nodes that did not report.
    pub nodes: Vec<TracedNode>,
    /// The arrival times that the gossip model predicts, by increasing number of nodes.
    pub expected: Vec<ExpectedSpreadBody>,
}

/// When and how one node received a traced write.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TracedNode {
    pub name: String,
    /// Whether the node reported: `answered`, `silent` if it did not reply, or `older` if its release does
    /// not support tracing.
    pub state: String,
    /// How the write first reached the node: `own` for the writer itself, `rumor`, `round` or `stream`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The time in milliseconds from the write to its arrival at the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<f64>,
    /// The margin of error of `after_ms`, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_ms: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// The predicted time until a write has reached a given number of nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExpectedBody")]
pub struct ExpectedSpreadBody {
    pub nodes: usize,
    pub after_ms: f64,
    /// The lower end of the range in which the time nearly always falls, in milliseconds.
    pub least_ms: f64,
    /// The upper end of the range in which the time nearly always falls, in milliseconds.
    pub most_ms: f64,
}

/// Returns the name that JSON and tables use for the path by which a write arrived.
pub fn delivery_path_label(path: ArrivalPath) -> &'static str {
    match path {
        ArrivalPath::Own => "own",
        ArrivalPath::Rumor => "rumor",
        ArrivalPath::Round => "round",
        ArrivalPath::Stream => "stream",
        _ => "another way",
    }
}
