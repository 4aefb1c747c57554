//! The JSON response of `/v1/views`, which collects every live node's view of the cluster.
//!
//! `tidings views` compares these views to reveal partitions and missing updates.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::body::MemberStateBody;

/// The views that the live nodes have of the cluster, collected by one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ViewsBody")]
pub struct ClusterViewsBody {
    pub at: String,
    /// The name of the node that collected the views.
    pub asker: String,
    pub nodes: Vec<NodeViewBody>,
}

/// One node's view of the cluster: which updates it lacks, and which nodes it does not consider live.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeView")]
pub struct NodeViewBody {
    pub name: String,
    /// Whether the node reported its view: `answered`, `silent` if it did not reply, or `older` if its
    /// release does not support the request.
    pub state: String,
    /// Whether the node has all updates that the collecting node had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agrees: Option<bool>,
    /// The number of versions by which the node is behind, for each owner whose updates it lacks.
    #[serde(default)]
    pub behind: BTreeMap<String, u64>,
    /// The members that the node does not consider live, with the state in which it sees each.
    #[serde(default)]
    pub not_live: BTreeMap<String, MemberStateBody>,
}
