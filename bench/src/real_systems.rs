//! Runs Tidings, etcd, Valkey, serf and Consul as real processes on loopback, for the `real-` workloads.
//!
//! The clients share the processors with the servers that they measure. They therefore all run on one thread,
//! keep their connections open, and implement only as much of each protocol as the workloads need.

pub(crate) mod comparison;
pub(crate) mod consul;
pub(crate) mod etcd;
mod grpc;
pub(crate) mod http_client;
pub(crate) mod load;
mod protobuf;
pub(crate) mod serf;
mod server_process;
pub(crate) mod shared_keys;
pub(crate) mod store;
pub(crate) mod system;
pub(crate) mod tidings;
pub(crate) mod valkey;
pub(crate) mod watched_store;

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

/// How long to wait for something that should happen before a measurement counts as failed.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two checks of [`poll_until`].
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `future` on the current thread, and then cancels the tasks that it has spawned.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the runtime starts").block_on(future)
}

/// Waits for `future`, or fails after [`TIMEOUT`] with an error that names `expected`.
pub(crate) async fn wait_for<T>(expected: &str, future: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, future).await.with_context(|| format!("timed out waiting for {expected}"))?
}

/// Calls `is_done` until it returns true or fails, for at most [`TIMEOUT`].
pub(crate) async fn poll_until(expected: &str, mut is_done: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    wait_for(expected, async {
        while !is_done().await? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    })
    .await
}

/// Returns `duration` in milliseconds.
pub(crate) fn as_millis_f64(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}
