//! When the agent refuses to use its expiring counters.

use std::sync::Arc;
use std::time::Duration;

use tidings::Error;
use tidings::rate_limit::ExpiringCounters;
use tidings::services::LookupState;
use tokio::time::timeout;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// How long a request waits for the peers of an agent that has joined to return its counts.
const MAX_WAIT_FOR_COUNTS: Duration = Duration::from_secs(4);

impl AppState {
    /// Starts the counters without a request, so that every agent has all counts.
    pub fn start_counters(self: &Arc<Self>) {
        let state = Arc::clone(self);
        // This fails only if the node stops.
        tokio::spawn(async move { state.whole_counters().await.map(drop) });
    }

    /// Returns the counters, unless the agent is starting or stopping. It then does not wait for the driver.
    pub(crate) async fn counters(&self) -> Result<&ExpiringCounters, Problem> {
        let counters = match self.counters.get() {
            Some(counters) => counters,
            None => self.wait_for_counts().await?,
        };
        // A stopping node saves its last changes only once, so a later increment would be lost.
        if self.is_leaving() {
            return Err(Problem::node_leaving());
        }
        Ok(counters)
    }

    pub(crate) fn has_counts(&self) -> bool {
        self.counters.initialized()
    }

    async fn wait_for_counts(&self) -> Result<&ExpiringCounters, Problem> {
        self.wait_for_initial_join().await;
        if self.catalog.life_cycle().await?.state == LookupState::Starting {
            return Err(Problem::new(
                ProblemKind::AgentStarting,
                "this node has not joined its cluster yet, so it does not know the counts",
                "try again shortly, or run `tidings status` to find out why it has not joined",
            ));
        }
        let counters = timeout(MAX_WAIT_FOR_COUNTS, self.whole_counters()).await.map_err(|_| {
            let detail = "this node is still receiving the counts from its peers";
            Problem::new(ProblemKind::AgentStarting, detail, "try again after `tidings wait --shared`")
        })?;
        Ok(counters?)
    }

    async fn whole_counters(&self) -> Result<&ExpiringCounters, Error> {
        self.counters.get_or_try_init(|| self.node.expiring_counters()).await
    }
}
