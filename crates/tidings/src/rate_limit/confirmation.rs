//! Finds out when all live nodes have this node's ledgers, so that the claims in them can be used.
//!
//! The question of a query is a key of the asking node, written after the ledgers. So a node that answers has them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings_core::NodeView;
use tokio::task::JoinHandle;

use crate::driver::Command;
use crate::error::Error;
use crate::node::Node;
use crate::queries;
use crate::rate_limit::SharedLimit;

/// How long to wait for the answers. After that, a claim is used without them anyway.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// A query that confirms the claims of some limits.
pub(super) struct ClaimConfirmation {
    limits: Vec<Weak<SharedLimit>>,
    query_task: JoinHandle<Vec<NodeView>>,
}

impl ClaimConfirmation {
    /// Asks all nodes. The ledgers of `limits` must have been written.
    pub(super) async fn begin(node: &Node, limits: &[Arc<SharedLimit>]) -> Result<Self, Error> {
        let asked = node.call_driver(|reply| Command::QueryViews(CONFIRMATION_TIMEOUT, reply)).await??;
        let limits = limits.iter().map(Arc::downgrade).collect();
        Ok(Self { limits, query_task: tokio::spawn(asked.collect_views()) })
    }

    /// Waits until the query is over. This is safe to cancel.
    pub(super) async fn wait_for_views(&mut self) -> Vec<NodeView> {
        (&mut self.query_task).await.unwrap_or_default()
    }

    /// Confirms the claims if `views` has the answers of all live nodes.
    pub(super) async fn confirm_if_all_answered(
        self,
        node: &Node,
        views: Vec<NodeView>,
    ) -> Result<(), Error> {
        let up_to_date = views.into_iter().filter(|view| !view.behind.contains_key(node.name()));
        let heard = up_to_date.map(|view| view.node).collect();
        let (silent, older) =
            node.inspect(move |view| queries::classify_non_responders(view.core, view.now, &heard)).await?;
        if silent.is_empty() && older.is_empty() {
            for limit in self.limits.iter().filter_map(Weak::upgrade) {
                if let Some(quota) = &mut limit.lock_state().quota {
                    quota.confirm_claim();
                }
            }
        }
        Ok(())
    }
}
