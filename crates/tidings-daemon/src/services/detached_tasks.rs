//! Runs changes to service instances to completion, even if the calling future is dropped.
//!
//! The HTTP server drops a handler when its client disconnects. A registration that was cancelled halfway
//! could leave an instance marked as passing, with no health check running.

use std::panic::resume_unwind;
use std::sync::Arc;

use tokio::sync::Semaphore;

/// The maximum number of concurrent tasks. It bounds the memory that clients can occupy by sending requests
/// and disconnecting.
const MAX_DETACHED_TASKS: usize = 256;

/// Runs futures on tasks of their own, a bounded number at a time.
#[derive(Debug)]
pub(crate) struct DetachedTasks {
    permits: Arc<Semaphore>,
}

impl Default for DetachedTasks {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_DETACHED_TASKS)) }
    }
}

impl DetachedTasks {
    /// Runs `change` on its own task and returns its output. If the caller is dropped, `change` either never
    /// starts or runs to completion.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let task = tokio::spawn(async move {
            let _permit = permit;
            change.await
        });
        match task.await {
            Ok(output) => output,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops the caller too.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn task_completes_after_the_caller_is_dropped() {
        let tasks = DetachedTasks::default();
        let (proceed_sender, proceed_receiver) = oneshot::channel();
        let (result_sender, result_receiver) = oneshot::channel();
        let change = async move { result_sender.send(proceed_receiver.await.is_ok()) };
        assert!(tasks.run_to_completion(change).now_or_never().is_none());
        proceed_sender.send(()).expect("the change is still waiting");
        assert_eq!(result_receiver.await, Ok(true));
    }
}
