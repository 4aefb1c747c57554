//! The cache for `GET /v1/views`, which holds the views that were last collected from all nodes.

use std::sync::Arc;
use std::time::Instant;

use tidings::{Generation, MemberState, NodeName};
use tidings_api::views::ClusterViewsBody;
use tokio::sync::Mutex;

/// The most recently collected views, or `None` before the first request. The lock is held during a
/// collection, so that concurrent requests share its result.
#[derive(Debug, Default)]
pub(super) struct ViewsCache(pub(super) Mutex<Option<CachedViews>>);

#[derive(Debug)]
pub(super) struct CachedViews {
    pub(super) collected_at: Instant,
    /// The state of each member just before the views were collected. The cache is stale once these change.
    pub(super) member_states: Vec<MemberStateEntry>,
    pub(super) views: Arc<ClusterViewsBody>,
}

/// A member's name, generation and state.
type MemberStateEntry = (NodeName, Generation, MemberState);
