//! Confirms that all live nodes know which share of a rate limit this node has claimed, so that the node can
//! start to use that share.
//!
//! A node publishes its share in a key, called a ledger. The confirmation is a query, which is also stored as
//! a key and is written after the ledgers. Any node that answers the query has therefore received the
//! ledgers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings_core::NodeView;
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::node::Node;
use crate::rate_limit::SharedRateLimit;
use crate::topics::cluster_queries;

/// How long to wait for all nodes to confirm a newly claimed share of a rate limit. After that time, the
/// share is used without confirmation, unless the limit is strict.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster-wide query in progress. Its answers confirm that the other nodes have seen this node's claims to
/// rate limit shares (the parts of each limit's rate that this node will use).
pub(super) struct ShareConfirmationQuery {
    limits: Vec<Weak<SharedRateLimit>>,
    query_task: JoinHandle<Vec<NodeView>>,
}

impl ShareConfirmationQuery {
    /// Asks all nodes for their view of the cluster, to learn whether they have this node's latest writes.
    /// This node must already have published its claimed shares of `limits`.
    pub(super) async fn begin(node: &Node, limits: &[Arc<SharedRateLimit>]) -> Result<Self, Error> {
        let replies =
            node.run_in_driver(|driver, now| driver.start_views_query(now, CONFIRMATION_TIMEOUT)).await??;
        let limits = limits.iter().map(Arc::downgrade).collect();
        Ok(Self { limits, query_task: tokio::spawn(replies.collect_membership_views()) })
    }

    /// Waits for the query to finish, and returns the answers. This method is cancel safe.
    pub(super) async fn wait_for_answers(&mut self) -> Vec<NodeView> {
        (&mut self.query_task).await.unwrap_or_default()
    }

    /// Marks this node's claimed rate limit shares as confirmed, if `views` (the query's answers) show that
    /// every live node has this node's latest writes.
    pub(super) async fn confirm_if_all_answered(
        self,
        node: &Node,
        views: Vec<NodeView>,
    ) -> Result<(), Error> {
        let up_to_date = views.into_iter().filter(|view| !view.behind.contains_key(node.name()));
        let responders = up_to_date.map(|view| view.node).collect();
        let silent_nodes = node
            .inspect_state(move |view| cluster_queries::silent_nodes(view.core, view.now, &responders))
            .await?;
        if silent_nodes.is_empty() {
            for limit in self.limits.iter().filter_map(Weak::upgrade) {
                if let Some(quota) = &mut limit.lock_state().local_quota {
                    quota.confirm_claim();
                }
            }
        }
        Ok(())
    }
}
