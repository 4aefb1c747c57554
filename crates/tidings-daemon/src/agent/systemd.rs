//! Reports the agent's state to systemd with the `sd_notify` protocol (`Type=notify`).
//!
//! The notifier extends the startup timeout until the node is ready, then reports readiness, and then sends
//! watchdog keep-alives for as long as the node responds. It does nothing unless `NOTIFY_SOCKET` is set.

use std::convert::Infallible;
use std::env;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::http::state::AppState;

/// The extra startup time that the agent requests in each notification to systemd, in microseconds. Without
/// it, systemd would kill an agent that is waiting for its network, a DNS name or other nodes.
const STARTUP_TIMEOUT_EXTENSION_MICROS: u32 = 60_000_000;
/// How often a starting agent requests more startup time.
const STARTUP_TIMEOUT_EXTENSION_INTERVAL: Duration = Duration::from_secs(20);

/// Spawns the task that notifies systemd.
///
/// Send the agent's state through the returned channel once the node has started. The task then waits for
/// readiness.
pub(super) fn spawn_notifier() -> oneshot::Sender<Arc<AppState>> {
    let (state_sender, state_receiver) = oneshot::channel();
    tokio::spawn(run_notifier(state_receiver));
    state_sender
}

async fn run_notifier(state_receiver: oneshot::Receiver<Arc<AppState>>) {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let wait_until_ready = async {
        let state = state_receiver.await.ok()?;
        state.wait_until_ready().await;
        Some(state)
    };
    let state = tokio::select! {
        state = wait_until_ready => state,
        never = extend_startup_timeout() => match never {},
    };
    let Some(state) = state else { return };
    let watchdog_interval = sd_notify::watchdog_enabled()
        .map_or(Duration::from_secs(1), |watchdog_timeout| {
            (watchdog_timeout / 3).min(Duration::from_secs(1))
        });
    let mut notification = NotifyState::Ready;
    // `is_ready` succeeds only if the node's driver responds, so a hung driver trips the watchdog.
    while state.is_ready().await.is_ok() {
        send_notification(std::mem::replace(&mut notification, NotifyState::Watchdog)).await;
        sleep(watchdog_interval).await;
    }
}

async fn extend_startup_timeout() -> Infallible {
    loop {
        send_notification(NotifyState::ExtendTimeoutUsec(STARTUP_TIMEOUT_EXTENSION_MICROS)).await;
        sleep(STARTUP_TIMEOUT_EXTENSION_INTERVAL).await;
    }
}

/// Sends one `sd_notify` message to systemd. This runs on a blocking thread, because sending blocks while
/// systemd is not reading.
async fn send_notification(notification: NotifyState<'static>) {
    // Errors are ignored, because they mean that the supervisor is gone.
    let _ = spawn_blocking(move || sd_notify::notify(&[notification])).await;
}
