//! [`NodeRuntime`], through which handles use the runtime on which their node was started.
//!
//! A handle may be used on any thread, and on a runtime that ends sooner than the node or has no timers. Its
//! methods therefore never call `tokio::spawn` or `tokio::time` directly.

pub(crate) mod clock;
pub(crate) mod reader_as_stream;
pub(crate) mod resource_reservations;

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use tidings_core::NameConflict;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::error::Error;

/// The reason why a node stopped by itself.
#[derive(Debug, Clone)]
pub(crate) enum StopCause {
    NameConflict(NameConflict),
    /// The driver task panicked with this message.
    Panic(String),
}

/// The driver's end of a [`NodeRuntime`]. The node counts as stopped once this is dropped.
pub(crate) type StopCauseSender = watch::Sender<Option<StopCause>>;

/// The runtime of a node, and the knowledge of whether that node still runs.
///
/// No user code runs inside its parts, so a panic cannot leave them inconsistent.
#[derive(Debug, Clone)]
pub(crate) struct NodeRuntime(Arc<AssertUnwindSafe<Parts>>);

#[derive(Debug)]
struct Parts {
    handle: Handle,
    stop_cause: watch::Receiver<Option<StopCause>>,
}

impl NodeRuntime {
    /// Captures the current runtime for a node that is about to start on it.
    pub(crate) fn current() -> (Self, StopCauseSender) {
        let (sender, stop_cause) = watch::channel(None);
        (Self(Arc::new(AssertUnwindSafe(Parts { handle: Handle::current(), stop_cause }))), sender)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.0.stop_cause.has_changed().is_err()
    }

    pub(crate) fn stop_cause(&self) -> Option<StopCause> {
        self.0.stop_cause.borrow().clone()
    }

    /// Returns a future that completes once the node has stopped.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut stop_cause = self.0.stop_cause.clone();
        async move { while stop_cause.changed().await.is_ok() {} }
    }

    /// Runs `task` in the background, until it completes or the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.handle.spawn(self.until_stopped(task));
    }

    /// Runs `task` on the node's runtime, and returns its output, or [`Error::Stopped`] if the node stops
    /// first. Dropping the future aborts the task.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let mut tasks = JoinSet::new();
        tasks.spawn_on(self.until_stopped(task), &self.0.handle);
        match tasks.join_next().await {
            Some(Ok(Some(output))) => Ok(output),
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => Err(Error::Stopped),
        }
    }

    /// Sleeps for `duration`, or fails as soon as the node stops.
    pub(crate) async fn sleep(&self, duration: Duration) -> Result<(), Error> {
        // Polling a timer directly would panic once its runtime has shut down.
        self.run(async move { tokio::time::sleep(duration).await }).await
    }

    fn until_stopped<F: Future>(&self, task: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        let stopped = self.stopped();
        async move {
            tokio::select! {
                biased;
                () = stopped => None,
                output = task => Some(output),
            }
        }
    }
}
