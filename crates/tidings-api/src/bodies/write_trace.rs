//! The JSON response of `tidings trace`, which measures how one write spreads through the cluster.
//!
//! The response has the measured arrival time at each node, and the times that a model of gossip predicts.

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
    /// How many times the traced key and value were received in total, summed over all nodes.
    pub copies: u64,
    /// The total size in bytes of all copies of the traced write that the nodes received.
    pub bytes: u64,
    /// The median one-way latency from this node to the other nodes, in milliseconds.
    pub link_ms: f64,
    /// The nodes in the order in which they received the write, followed by the nodes that did not report an
    /// arrival time.
    pub nodes: Vec<TracedNode>,
    /// The times that a model of gossip predicts for the write to reach a given number of nodes, in ascending
    /// order of that number.
    pub expected: Vec<ExpectedSpreadBody>,
}

/// When and how one node received a traced write.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TracedNode {
    pub name: String,
    /// Whether the node reported when the write arrived: `answered`, or `silent` if the node did not reply.
    pub state: String,
    /// How the write first reached the node: `own` (the node is the writer), `rumor` (pushed right after the
    /// write), `round` (a regular gossip round) or `stream` (a TCP transfer).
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
    /// The lower bound of the predicted time, in milliseconds. The actual time is rarely shorter.
    pub least_ms: f64,
    /// The upper bound of the predicted time, in milliseconds. The actual time is rarely longer.
    pub most_ms: f64,
}

/// Returns the label, such as `rumor` or `round`, with which JSON and tables show how a write reached a node.
pub fn delivery_path_label(path: ArrivalPath) -> &'static str {
    match path {
        ArrivalPath::Own => "own",
        ArrivalPath::Rumor => "rumor",
        ArrivalPath::Round => "round",
        ArrivalPath::Stream => "stream",
        _ => "another way",
    }
}
