//! The JSON response of `/v1/views`, which collects every live node's view of the cluster.
//!
//! `tidings views` compares these views to reveal partitions and missing updates.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::bodies::MemberStateBody;

/// Each live node's view of the cluster (the updates it lacks and the members it considers down), as
/// collected by one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ViewsBody")]
pub struct ClusterViewsBody {
    pub at: String,
    /// The name of the node that asked the other nodes for their views of the cluster.
    pub asker: String,
    pub nodes: Vec<NodeViewBody>,
}

/// One node's view of the cluster: which updates it lacks, and which nodes it does not consider live.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeView")]
pub struct NodeViewBody {
    pub name: String,
    /// Whether the node reported its view of the cluster: `answered`, or `silent` if it did not reply.
    pub state: String,
    /// Whether this node has all the updates that the requesting node had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agrees: Option<bool>,
    /// For each node whose updates this node lacks: the number of versions by which this node is behind.
    pub behind: BTreeMap<String, u64>,
    /// The members that this node does not consider live, each with the membership state that this node has
    /// for it.
    pub not_live: BTreeMap<String, MemberStateBody>,
}
