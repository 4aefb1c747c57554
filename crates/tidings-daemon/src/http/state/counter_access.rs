//! When the agent starts its expiring counters, and when it refuses to use them.

use std::sync::Arc;

use tidings::Error;
use tidings::internal::counters::{MAX_TAKEOVER_DELAY, has_pages, stand_by};
use tidings::rate_limit::ExpiringCounters;
use tokio::time::{Instant, sleep_until};

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

impl AppState {
    /// Returns the counters, unless the agent is starting or stopping. Only the first use waits for the driver.
    pub(crate) async fn counters(&self) -> Result<&ExpiringCounters, Problem> {
        let counters = self.counters.get_or_try_init(|| self.start_counters()).await?;
        // A stopping node saves its last changes only once, so a later increment would be lost.
        if self.is_leaving() {
            return Err(Problem::node_leaving());
        }
        Ok(counters)
    }

    async fn start_counters(&self) -> Result<ExpiringCounters, Problem> {
        self.wait_for_initial_join().await;
        let membership = self.node.membership().await?;
        if !membership.has_joined() {
            return Err(Problem::new(
                ProblemKind::AgentStarting,
                "this node has not joined its cluster yet, so it does not know the counts",
                "try again shortly, or run `tidings status` to find out why it has not joined",
            ));
        }
        // The agent may have lost its counts in a restart, and would then admit blocked clients.
        if membership.nodes().len() > 1 && !has_pages(&self.node).await? {
            sleep_until(*self.joined_at.get_or_init(Instant::now) + MAX_TAKEOVER_DELAY).await;
        }
        Ok(self.node.expiring_counters().await?)
    }
}

/// Starts the counters without a request, if counts would otherwise be lost. Fails only if the node stops.
pub(crate) async fn keep_counts(state: Arc<AppState>) -> Result<(), Error> {
    // Counters that started before the join could still be merging its pages when the first request arrives.
    state.node.joined().await?;
    state.joined_at.get_or_init(Instant::now);
    stand_by(&state.node).await
}
