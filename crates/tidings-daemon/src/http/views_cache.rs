//! The views that were last gathered from all nodes.

use std::sync::Arc;
use std::time::Instant;

use tidings::{Generation, MemberState, NodeName};
use tidings_api::views::ClusterViewsBody;
use tokio::sync::Mutex;

/// The last views that were gathered.
#[derive(Debug, Default)]
pub(super) struct ViewsCache(pub(super) Mutex<Option<CachedViews>>);

#[derive(Debug)]
pub(super) struct CachedViews {
    pub(super) collected_at: Instant,
    /// What each node was before the others were asked.
    pub(super) member_states: Vec<MemberStateEntry>,
    pub(super) views: Arc<ClusterViewsBody>,
}

/// A node, its life and its state.
type MemberStateEntry = (NodeName, Generation, MemberState);
