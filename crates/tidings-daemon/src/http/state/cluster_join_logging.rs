//! Logs when the node has joined its cluster, or why it has not.
//!
//! An agent that cannot join still runs and answers requests, so the failure would otherwise go unnoticed.

use std::sync::Arc;
use std::time::Duration;

use tidings::internal::status_without_digest;
use tokio::time::{Instant, sleep};

use crate::http::state::AppState;

/// Waits until the node has joined its cluster, and logs the join. Until then, logs why the node has not
/// joined: first after five seconds, and then at growing intervals.
pub(crate) async fn log_join_progress(state: Arc<AppState>) {
    let started_at = Instant::now();
    let mut poll_interval = Duration::from_millis(50);
    let mut next_warning_after = Duration::from_secs(5);
    loop {
        let Ok(status) = status_without_digest(&state.node).await else { return };
        if status.joined {
            state.event_log.mark_joined();
            // The first node of a cluster has no other node to join.
            if status.live > 1 {
                tracing::info!(live = status.live, "joined the cluster");
            }
            return;
        }
        if started_at.elapsed() >= next_warning_after {
            let reason = if status.warnings.is_empty() && status.joining {
                "it is still fetching the cluster's state".to_owned()
            } else if status.warnings.is_empty() {
                "no seed has answered".to_owned()
            } else {
                status.warnings.join("; ")
            };
            tracing::warn!(
                waited_s = started_at.elapsed().as_secs(),
                "this node has not joined its cluster yet: {reason}"
            );
            next_warning_after += started_at.elapsed().min(Duration::from_secs(600));
        }
        sleep(poll_interval).await;
        poll_interval = (2 * poll_interval).min(Duration::from_secs(2));
    }
}
