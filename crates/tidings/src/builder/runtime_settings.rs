//! The methods of [`Builder`] that choose where a node runs, and the thread of a node that has its own.

use std::thread;

use tokio::runtime;
use tokio::sync::oneshot;

use super::Builder;
use crate::error::Error;
use crate::node::Node;

/// # Runtime
///
/// Keep the node responsive while the application is busy.
impl Builder {
    /// Sets whether the node runs on a thread and a tokio runtime of its own. By default, it runs on the runtime
    /// that calls [`start`](Self::start).
    ///
    /// A node that shares a runtime cannot answer its peers while the application blocks the workers, and is
    /// marked as unreachable after a few seconds. A dedicated thread prevents that, and also lets a program
    /// without tokio start a node. The thread ends when the node stops.
    ///
    /// The thread does not follow a test's paused clock. A custom [transport](Self::transport) is polled on
    /// the thread, but sockets that it has created on another runtime still depend on that runtime.
    #[must_use]
    pub fn dedicated_thread(mut self, is_enabled: bool) -> Self {
        self.has_dedicated_thread = is_enabled;
        self
    }

    pub(super) async fn start_on_dedicated_thread(self) -> Result<Node, Error> {
        let (reply, result) = oneshot::channel();
        let builder = without_blocked_runtime_warning(self);
        let run = move || match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(builder.start_and_wait_until_ended(reply)),
            Err(error) => drop(reply.send(Err(Error::Thread(error)))),
        };
        thread::Builder::new().name("tidings".to_owned()).spawn(run).map_err(Error::Thread)?;
        result.await.unwrap_or(Err(Error::Stopped))
    }

    async fn start_and_wait_until_ended(self, mut reply: oneshot::Sender<Result<Node, Error>>) {
        let result = tokio::select! {
            result = self.start_on_current_runtime(|_| Vec::new()) => result,
            () = reply.closed() => return,
        };
        let ended = result.as_ref().ok().map(Node::ended);
        // If the caller has gone, this drops the only handle, which stops the node.
        drop(reply.send(result));
        if let Some(ended) = ended {
            ended.await;
        }
    }
}

/// Turns off the warning about a blocked runtime, for the agent, whose users cannot act on it.
#[must_use]
fn without_blocked_runtime_warning(mut builder: Builder) -> Builder {
    builder.warns_of_blocked_runtime = false;
    builder
}

/// Makes the node's warnings suit an operator of the agent, who has commands instead of methods.
#[must_use]
pub fn in_agent(mut builder: Builder) -> Builder {
    builder.is_agent = true;
    without_blocked_runtime_warning(builder)
}
