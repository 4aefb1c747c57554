//! When the agent starts its expiring counters, and when it refuses to use them.

use tidings::rate_limit::ExpiringCounters;
use tidings::{Error, Node};

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// The prefix of the keys in which a node publishes its counts.
const PAGE_PREFIX: &str = "_counters/";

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
        if !self.node.membership().await?.has_joined() {
            return Err(Problem::new(
                ProblemKind::AgentStarting,
                "this node has not joined its cluster yet, so it does not know the counts",
                "try again shortly, or run `tidings status` to find out why it has not joined",
            ));
        }
        Ok(self.node.expiring_counters().await?)
    }
}

/// Starts the counters without a request if `node` has saved counts, so that it goes on taking over those of nodes
/// that disappear. Fails only if the node stops.
pub(crate) async fn resume_counters(node: Node) -> Result<(), Error> {
    let own_state = node.state_with_prefix(node.name().as_str(), PAGE_PREFIX).await?;
    if own_state.is_some_and(|state| !state.entries.is_empty()) {
        // Counters that started before the join could still be merging its pages when the first request arrives.
        node.joined().await?;
        node.expiring_counters().await?;
    }
    Ok(())
}
