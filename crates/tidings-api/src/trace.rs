//! The JSON of a traced write.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::diagnostics::ArrivalPath;

/// One write, and when each node had it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceBody {
    pub owner: String,
    pub key: String,
    pub generation: u64,
    pub version: u64,
    /// How many copies of the key and value went to all nodes together, and their bytes.
    pub copies: u64,
    pub bytes: u64,
    /// How long a datagram takes from this node to another one, in the median.
    pub link_ms: f64,
    /// The nodes in the order in which they had it, and then those of which nothing is known.
    pub nodes: Vec<TracedNode>,
    /// What theory expects, by rising numbers of nodes.
    pub expected: Vec<ExpectedSpreadBody>,
}

/// When one node had the write.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TracedNode {
    pub name: String,
    /// `answered`, `silent`, or `older` if its release can't be asked.
    pub state: String,
    /// `own`, `rumor`, `round` or `stream`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// How long after the writer, and by how much that may be wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_ms: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// When this many nodes should have a write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExpectedBody")]
pub struct ExpectedSpreadBody {
    pub nodes: usize,
    pub after_ms: f64,
    /// Nearly always it is within these two.
    pub least_ms: f64,
    pub most_ms: f64,
}

/// The word for a way in JSON and in tables.
pub fn delivery_path_label(way: ArrivalPath) -> &'static str {
    match way {
        ArrivalPath::Own => "own",
        ArrivalPath::Rumor => "rumor",
        ArrivalPath::Round => "round",
        ArrivalPath::Stream => "stream",
        _ => "another way",
    }
}
