//! The methods of [`Node`] that start, identify and stop a node.
//!
//! Only `leave` tells the cluster. `stop_for_restart` looks like a pause to other nodes, whereas `stop` and
//! dropping the last handle look like a crash.

use std::net::SocketAddr;

use tidings_core::{Generation, NameConflict, NodeName};

use super::Node;
use crate::builder::Builder;
use crate::driver::Command;
use crate::error::Error;
use crate::rate_limit::ExpiringCounters;
use crate::runtime::StopCause;

/// # Lifecycle
///
/// Start a node, identify it, and shut it down.
impl Node {
    /// Returns a [`Builder`] for a node with this name. [`Builder::start`] starts the node.
    ///
    /// The name must have 1 to 64 characters out of `A-Z a-z 0-9 . _ -`, and be unique in the cluster.
    #[must_use]
    pub fn builder(name: impl Into<String>) -> Builder {
        Builder::new(name.into())
    }

    /// Returns this node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.shared.name
    }

    /// Returns the name of this node's cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.shared.cluster
    }

    /// Returns the address at which other nodes reach this node.
    ///
    /// Unless a [listen address](Builder::listen) was configured, the address changes when the
    /// machine's IP address does.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.shared.address.get()
    }

    /// Returns this node's generation: the number of its current incarnation, which increases with every
    /// start.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn generation(&self) -> Result<Generation, Error> {
        self.inspect_state(|view| view.core.generation()).await
    }

    /// Leaves the cluster gracefully, and stops this node.
    ///
    /// 1. If the node has live service instances, it [drains](Self::drain) them, and waits up to a second
    ///    until all live nodes know. Meanwhile, it spends up to five seconds on handing over its
    ///    [expiring counters](Self::expiring_counters).
    /// 2. It withdraws its pending requests, and waits up to 2.5 seconds for its last writes to reach the
    ///    disk.
    /// 3. It announces its departure, and waits until a remaining node confirms it. Without a confirmation,
    ///    it logs a warning and gives up after two gossip intervals, clamped to between two and five seconds.
    ///
    /// The method returns once the node has stopped.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node had already stopped.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped during the first step, the node keeps
    /// running, possibly with its instances drained. If it is dropped later, the node still leaves, provided
    /// that a handle keeps it running until then. A node with [shared keys](Builder::shared_keys) leaves in either
    /// case, because it cannot take back their handover.
    pub async fn leave(&self) -> Result<(), Error> {
        let (_guard, cancelled) = tokio::sync::oneshot::channel::<()>();
        if self.shared().is_ok() {
            let node = self.clone();
            self.runtime().spawn(async move {
                let _ = cancelled.await;
                let _ = node.drain_and_depart().await;
            });
        }
        self.drain_and_depart().await
    }

    async fn drain_and_depart(&self) -> Result<(), Error> {
        // A failed drain must not prevent the node from leaving.
        let _ = tokio::join!(
            self.drain_all_instances(),
            self.hand_over_shared_keys(),
            self.rate_limits().flush(),
            ExpiringCounters::hand_over(self)
        );
        self.send_command(Command::Leave).await?;
        self.stopped().await;
        Ok(())
    }

    /// Stops this node for a restart, which other nodes treat as a short pause.
    ///
    /// Unlike [`leave`](Self::leave), this neither drains the node's service instances nor departs. The node
    /// waits for its last writes to reach the disk, and for up to half a second until a peer has them. Other
    /// nodes keep the node live if it is back within their [patience](Builder::patience), and treat it as
    /// crashed otherwise. Its keys survive only with a [data directory](Builder::data_dir). The next run then
    /// starts with the instances in service, whereas after any other stop it has to register them again.
    ///
    /// The method returns once the node has stopped.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node had already stopped.
    ///
    /// # Cancel safety
    /// The node may still stop if the future is dropped.
    pub async fn stop_for_restart(&self) -> Result<(), Error> {
        self.rate_limits().flush().await;
        ExpiringCounters::hand_over(self).await;
        self.send_command(Command::StopForRestart).await?;
        self.stopped().await;
        Ok(())
    }

    /// Stops the node without notifying the cluster, so that to other nodes it looks like a crash. Returns
    /// once the node's socket is closed.
    ///
    /// # Cancel safety
    /// The node may still stop if the future is dropped. It is safe to call this method again.
    pub async fn stop(&self) {
        self.rate_limits().flush().await;
        // If the command cannot be sent, the node has stopped already.
        let _ = self.send_command(Command::Stop).await;
        self.stopped().await;
    }

    /// Waits until the node has stopped, for any reason. [`stop_error`](Self::stop_error) then tells whether
    /// it stopped by itself.
    ///
    /// The future borrows a handle, and so keeps the node running. [`ended`](Self::ended) does not.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn stopped(&self) {
        self.commands.closed().await;
    }

    /// Returns a future that completes once the node has stopped, for any reason, and has finished writing to
    /// disk.
    ///
    /// The future does not keep the node running, so it can be awaited after the last handle is dropped.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?.keep();
    /// # let builder = tidings::Node::builder("api-1").network(&tidings::testing::Network::new());
    /// let node = builder.data_dir(&dir).start().await?;
    /// let ended = node.ended();
    /// drop(node);
    /// ended.await;
    /// std::fs::remove_dir_all(dir)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// The future is cancel safe, because it changes nothing.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.runtime().stopped()
    }

    /// Returns why the node stopped by itself: [`Error::NameTaken`] or [`Error::Panicked`]. Returns `None` if the
    /// node is running, or if the program stopped it or shut its runtime down.
    #[must_use]
    pub fn stop_error(&self) -> Option<Error> {
        Some(match self.runtime().stop_cause()? {
            StopCause::NameConflict(NameConflict { here, there, .. }) => {
                Error::NameTaken { name: self.name().clone(), here, there }
            }
            StopCause::Panic(message) => Error::Panicked { message },
        })
    }

    /// Returns [`Error::NameTaken`] if the node stopped by itself because another process uses its name.
    /// Returns `None` if the node is running, or stopped for another reason.
    #[must_use]
    pub fn name_conflict_error(&self) -> Option<Error> {
        self.stop_error().filter(|error| matches!(error, Error::NameTaken { .. }))
    }
}
