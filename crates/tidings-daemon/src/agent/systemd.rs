//! Tells a supervisor that asks for it (systemd, `Type=notify`) how the agent is.

use std::convert::Infallible;
use std::env;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::http::state::AppState;

/// For how long the supervisor waits after each word of an agent that still starts, and how often there is one. It would end one
/// that waits for its network, for a name or for other nodes otherwise.
const STARTUP_EXTENSION_MICROS: u32 = 60_000_000;
const STARTUP_EXTENSION_INTERVAL: Duration = Duration::from_secs(20);

/// Begins to tell the supervisor that the agent starts. Once it has sent its desk, the supervisor learns when the node is ready,
/// and then that it answers.
pub(super) fn spawn_notifier() -> oneshot::Sender<Arc<AppState>> {
    let (started, desk) = oneshot::channel();
    tokio::spawn(run_notifier(desk));
    started
}

async fn run_notifier(started: oneshot::Receiver<Arc<AppState>>) {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let ready = async {
        let desk = started.await.ok()?;
        desk.wait_until_ready().await;
        Some(desk)
    };
    let desk = tokio::select! {
        desk = ready => desk,
        never = extend_startup_timeout() => match never {},
    };
    let Some(desk) = desk else { return };
    let pause = sd_notify::watchdog_enabled()
        .map_or(Duration::from_secs(1), |span| (span / 3).min(Duration::from_secs(1)));
    let mut word = NotifyState::Ready;
    // The node itself has answered then.
    while desk.is_ready().await.is_ok() {
        send_notification(std::mem::replace(&mut word, NotifyState::Watchdog)).await;
        sleep(pause).await;
    }
}

async fn extend_startup_timeout() -> Infallible {
    loop {
        send_notification(NotifyState::ExtendTimeoutUsec(STARTUP_EXTENSION_MICROS)).await;
        sleep(STARTUP_EXTENSION_INTERVAL).await;
    }
}

/// Sends a word. That waits while the supervisor reads none, so it has a thread of its own.
async fn send_notification(word: NotifyState<'static>) {
    // When the supervisor is gone, there is nobody to tell.
    let _ = spawn_blocking(move || sd_notify::notify(&[word])).await;
}
