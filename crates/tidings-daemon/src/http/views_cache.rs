//! The views that were last gathered from all nodes.

use std::sync::Arc;
use std::time::Instant;

use tidings::{Generation, MemberState, NodeName};
use tidings_api::views::ViewsBody;
use tokio::sync::Mutex;

/// The last views that were gathered.
#[derive(Debug, Default)]
pub(super) struct LastViews(pub(super) Mutex<Option<Gathered>>);

#[derive(Debug)]
pub(super) struct Gathered {
    pub(super) at: Instant,
    /// What each node was before the others were asked.
    pub(super) known: Vec<Known>,
    pub(super) views: Arc<ViewsBody>,
}

/// A node, its life and its state.
type Known = (NodeName, Generation, MemberState);
