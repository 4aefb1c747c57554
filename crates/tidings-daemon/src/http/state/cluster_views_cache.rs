//! The cache for `GET /v1/views`. It holds each node's view of the cluster, as last collected from all nodes.

use std::sync::Arc;
use std::time::Instant;

use tidings::{Generation, MemberState, NodeName};
use tidings_api::bodies::cluster_views::ClusterViewsBody;
use tokio::sync::Mutex;

/// Each node's view of the cluster, as most recently collected, or `None` before the first request. The lock
/// is held while the views are being collected, so that concurrent requests share the result.
#[derive(Debug, Default)]
pub(crate) struct ClusterViewsCache(pub(crate) Mutex<Option<CachedClusterViews>>);

#[derive(Debug)]
pub(crate) struct CachedClusterViews {
    pub(crate) collected_at: Instant,
    /// The state of each member just before this agent asked all nodes for their views of the cluster. The
    /// cache is stale once any member's state changes.
    pub(crate) member_states: Vec<MemberStateEntry>,
    pub(crate) views: Arc<ClusterViewsBody>,
}

/// A member's name, generation and state.
type MemberStateEntry = (NodeName, Generation, MemberState);
