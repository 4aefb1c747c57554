//! The JSON of how all nodes see each other.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::body::MemberStateBody;

/// How each node sees the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ViewsBody")]
pub struct ClusterViewsBody {
    pub at: String,
    /// The node that asked the others.
    pub asker: String,
    pub nodes: Vec<NodeViewBody>,
}

/// How one node sees the others.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeView")]
pub struct NodeViewBody {
    pub name: String,
    /// `answered`, `silent`, or `older` if its release can't be asked.
    pub state: String,
    /// Whether it lacks nothing that the asker knew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agrees: Option<bool>,
    /// By how many versions it is behind, for each owner of which it lacks something.
    #[serde(default)]
    pub behind: BTreeMap<String, u64>,
    /// The nodes that it does not consider live.
    #[serde(default)]
    pub not_live: BTreeMap<String, MemberStateBody>,
}
