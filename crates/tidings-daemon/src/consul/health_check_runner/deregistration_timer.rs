//! Times `DeregisterCriticalServiceAfter`, independently of the check's interval or TTL.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::services::sleep_for_unpaused_duration;

/// How often deregistration is retried for an instance that has been critical for too long but is still
/// registered, for example because it is in maintenance.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Calls `on_overdue` when a check has been critical for `limit`, and periodically from then on until the
/// check recovers. Returns when the sender of `critical_since` is dropped.
pub(super) async fn run(
    mut critical_since: watch::Receiver<Option<Instant>>,
    limit: Duration,
    on_overdue: impl Fn(),
) {
    loop {
        let since = *critical_since.borrow_and_update();
        let countdown = async {
            let Some(since) = since else { return std::future::pending().await };
            sleep_for_unpaused_duration(limit.saturating_sub(since.elapsed())).await;
            loop {
                on_overdue();
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = countdown => {}
            changed = critical_since.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fires_only_after_an_uninterrupted_critical_period() {
        let limit = Duration::from_secs(100);
        let (critical_since, receiver) = watch::channel(Some(Instant::now()));
        let (sender, mut calls) = mpsc::unbounded_channel();
        tokio::spawn(run(receiver, limit, move || sender.send(()).expect("the test is running")));
        sleep(limit / 2).await;
        critical_since.send_replace(None);
        sleep(limit * 2).await;
        critical_since.send_replace(Some(Instant::now()));
        sleep(limit / 2).await;
        assert!(calls.is_empty());
        assert_eq!(calls.recv().await, Some(()));
        drop(critical_since);
        assert_eq!(calls.recv().await, None);
    }
}
