//! Logs the state changes of other nodes at a limited rate, and counts them by kind for the metrics.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidings::NodeName;
use tidings_api::bodies::timeline::{EvidenceBody, describe_unreachable_cause};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::timeline::NodeOrInstanceState;

/// The maximum number of changes that are logged per [`RATE_LIMIT_WINDOW`]. Further changes are only counted.
const MAX_LINES_PER_WINDOW: u32 = 10;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(1);

/// The number of state changes of other nodes, by kind and cause.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeChangeCounts(BTreeMap<(&'static str, String), u64>);

impl NodeChangeCounts {
    /// Counts `change` if the node became unreachable, departed, or recovered from being unreachable.
    pub(crate) fn record_change(&mut self, change: &NodeChangeRecord) {
        if change.state == NodeOrInstanceState::Unreachable {
            let cause = change.liveness_evidence.as_ref().and_then(|evidence| evidence.cause.clone());
            self.increment("unreachable", cause.unwrap_or_default());
        } else if change.state == NodeOrInstanceState::Departed {
            self.increment("departed", String::new());
        } else if change.unreachable_for.is_some() {
            self.increment("returned", String::new());
        }
    }

    fn increment(&mut self, kind: &'static str, cause: String) {
        *self.0.entry((kind, cause)).or_default() += 1;
    }

    /// Returns the number of changes of one `kind` (`unreachable`, `departed` or `returned`) for each cause.
    pub(crate) fn counts_by_cause(&self, kind: &str) -> BTreeMap<String, u64> {
        let matching = self.0.iter().filter(|((entry_kind, _), _)| *entry_kind == kind);
        matching.map(|((_, cause), count)| (cause.clone(), *count)).collect()
    }
}

/// A state change of another node, to be logged and counted.
#[derive(Debug)]
pub(crate) struct NodeChangeRecord {
    pub(crate) node: NodeName,
    pub(crate) state: NodeOrInstanceState,
    /// How long the node was unreachable, if this change is its recovery.
    pub(crate) unreachable_for: Option<Duration>,
    pub(crate) liveness_evidence: Option<Box<EvidenceBody>>,
}

/// Spawns a task that logs the changes sent to the returned channel, until the sender is dropped.
pub(crate) fn spawn_change_logger() -> UnboundedSender<NodeChangeRecord> {
    let (sender, mut changes) = unbounded_channel();
    tokio::spawn(async move {
        let mut logger = NodeChangeLogger::default();
        loop {
            // The timer runs only while there are suppressed changes, so that it does not wake an idle agent.
            let max_wait = if logger.suppressed_changes > 0 { RATE_LIMIT_WINDOW } else { Duration::MAX };
            let received = tokio::time::timeout(max_wait, changes.recv()).await;
            logger.log_suppressed_count();
            match received {
                Ok(None) => return,
                Ok(Some(change)) => logger.log_change(&change),
                Err(_) => {}
            }
        }
    });
    sender
}

/// Writes node changes to the log, and suppresses those that exceed the rate limit.
#[derive(Default)]
struct NodeChangeLogger {
    /// The start of the current rate limit window, or `None` before the first change.
    window_started_at: Option<Instant>,
    changes_in_window: u32,
    /// The number of changes that were not logged and have not been reported in a summary line yet.
    suppressed_changes: u32,
}

impl NodeChangeLogger {
    fn log_change(&mut self, change: &NodeChangeRecord) {
        let NodeChangeRecord { node, state, unreachable_for, liveness_evidence: evidence } = change;
        let EvidenceBody { phi, cause, crash, .. } = evidence.as_deref().cloned().unwrap_or_default();
        let cause = cause.unwrap_or_default();
        match state {
            NodeOrInstanceState::Unreachable
            | NodeOrInstanceState::Departed
            | NodeOrInstanceState::Live
            | NodeOrInstanceState::Restarted
            | NodeOrInstanceState::Forgotten => {}
            // A node that joins is logged as live right afterwards. Suspected nodes appear in the status
            // instead.
            NodeOrInstanceState::Joined | NodeOrInstanceState::Suspected => return,
            NodeOrInstanceState::Passing
            | NodeOrInstanceState::Failing
            | NodeOrInstanceState::Maintenance
            | NodeOrInstanceState::Deregistered => return,
        }
        if !self.try_reserve_log_line(Instant::now()) {
            return;
        }
        let unreachable_secs = unreachable_for.map(|duration| duration.as_secs());
        match (state, unreachable_secs) {
            (_, Some(away_s)) => tracing::info!(%node, away_s, "a node is live again"),
            (NodeOrInstanceState::Unreachable, _) => {
                let cause = if crash.is_some() {
                    "crash watch".to_owned()
                } else {
                    describe_unreachable_cause(&cause)
                };
                let evidence = crash.map(|crash| tracing::field::display(crash.describe().join("; ")));
                tracing::warn!(%node, phi = phi.unwrap_or_default(), %cause, evidence, "a node is unreachable");
            }
            (NodeOrInstanceState::Departed, _) => {
                tracing::info!(%node, "a node departed (left the cluster gracefully)");
            }
            (NodeOrInstanceState::Restarted, _) => tracing::info!(%node, "a node restarted"),
            (NodeOrInstanceState::Forgotten, _) => {
                tracing::info!(%node, "a node was forgotten (removed from the member list)");
            }
            (_, None) => tracing::info!(%node, "a node is live"),
        }
    }

    /// Returns whether the rate limit allows another log line at `now`. If not, counts the change as
    /// suppressed.
    fn try_reserve_log_line(&mut self, now: Instant) -> bool {
        if self.window_started_at.is_none_or(|started_at| now - started_at >= RATE_LIMIT_WINDOW) {
            self.window_started_at = Some(now);
            self.changes_in_window = 0;
        }
        self.changes_in_window += 1;
        let is_within_limit = self.changes_in_window <= MAX_LINES_PER_WINDOW;
        self.suppressed_changes += u32::from(!is_within_limit);
        is_within_limit
    }

    /// Logs the number of suppressed changes, once the rate limit window has ended.
    fn log_suppressed_count(&mut self) {
        if self.suppressed_changes > 0
            && self.window_started_at.is_none_or(|started_at| started_at.elapsed() >= RATE_LIMIT_WINDOW)
        {
            tracing::info!(
                changes = self.suppressed_changes,
                "further node state changes were not logged, to limit log volume: run `tidings \
                 members` to see the current states"
            );
            self.suppressed_changes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_ten_changes_per_second_and_counts_suppressed_changes() {
        let mut logger = NodeChangeLogger::default();
        let started_at = Instant::now();
        let mut count_lines =
            |offset: Duration| (0..25).filter(|_| logger.try_reserve_log_line(started_at + offset)).count();
        assert_eq!(
            [count_lines(Duration::ZERO), count_lines(RATE_LIMIT_WINDOW / 2), count_lines(RATE_LIMIT_WINDOW)],
            [10, 0, 10]
        );
        assert_eq!(logger.suppressed_changes, 55);
    }
}
