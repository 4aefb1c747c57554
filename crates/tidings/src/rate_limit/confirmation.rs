//! Confirms that all live nodes have received this node's rate limit ledgers, so that the shares claimed in
//! them can be used.
//!
//! The confirmation is a query. A query is stored as a key of the querying node and is written after the
//! ledgers, so any node that answers it has also received the ledgers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings_core::NodeView;
use tokio::task::JoinHandle;

use crate::driver::Command;
use crate::error::Error;
use crate::node::Node;
use crate::queries;
use crate::rate_limit::SharedLimit;

/// How long to wait for all nodes to answer. After that time, a claim is used without confirmation anyway.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// A running query whose answers confirm this node's claims to shares of some rate limits.
pub(super) struct ClaimConfirmation {
    limits: Vec<Weak<SharedLimit>>,
    query_task: JoinHandle<Vec<NodeView>>,
}

impl ClaimConfirmation {
    /// Starts the query to all nodes. The ledgers of `limits` must already have been written.
    pub(super) async fn begin(node: &Node, limits: &[Arc<SharedLimit>]) -> Result<Self, Error> {
        let replies = node.call_driver(|reply| Command::QueryViews(CONFIRMATION_TIMEOUT, reply)).await??;
        let limits = limits.iter().map(Arc::downgrade).collect();
        Ok(Self { limits, query_task: tokio::spawn(replies.collect_views()) })
    }

    /// Waits for the query to finish, and returns the answers. This method is cancel safe.
    pub(super) async fn wait_for_views(&mut self) -> Vec<NodeView> {
        (&mut self.query_task).await.unwrap_or_default()
    }

    /// Confirms the claims if `views` contains an up-to-date answer from every live node.
    pub(super) async fn confirm_if_all_answered(
        self,
        node: &Node,
        views: Vec<NodeView>,
    ) -> Result<(), Error> {
        let up_to_date = views.into_iter().filter(|view| !view.behind.contains_key(node.name()));
        let responders = up_to_date.map(|view| view.node).collect();
        let (silent_nodes, older_nodes) = node
            .inspect(move |view| queries::classify_non_responders(view.core, view.now, &responders))
            .await?;
        if silent_nodes.is_empty() && older_nodes.is_empty() {
            for limit in self.limits.iter().filter_map(Weak::upgrade) {
                if let Some(quota) = &mut limit.lock_state().quota {
                    quota.confirm_claim();
                }
            }
        }
        Ok(())
    }
}
