//! Says in the log when the node has joined its cluster, or why it has not. It runs and answers, so that nothing else would
//! show it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::http::state::AppState;

/// Waits until the node has joined its cluster, and logs that. Until then it logs why the node has not: soon after the start,
/// and then ever more rarely.
pub(crate) async fn log_join_progress(desk: Arc<AppState>) {
    let begun = Instant::now();
    let mut pause = Duration::from_millis(50);
    let mut due = Duration::from_secs(5);
    loop {
        let Ok(status) = desk.node.status().await else { return };
        if status.joined {
            desk.event_log.mark_joined();
            // The first node of a cluster has nobody to join.
            if status.live > 1 {
                tracing::info!(live = status.live, "joined the cluster");
            }
            return;
        }
        if begun.elapsed() >= due {
            let why = if status.warnings.is_empty() && status.joining {
                "it is still fetching the cluster's state".to_owned()
            } else if status.warnings.is_empty() {
                "no seed has answered".to_owned()
            } else {
                status.warnings.join("; ")
            };
            tracing::warn!(
                waited_s = begun.elapsed().as_secs(),
                "the node has not joined its cluster: {why}"
            );
            due += begun.elapsed().min(Duration::from_secs(600));
        }
        sleep(pause).await;
        pause = (2 * pause).min(Duration::from_secs(2));
    }
}
