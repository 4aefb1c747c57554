//! The methods of [`Node`] that simulate failures, for tests and demonstrations.
//!
//! They work on real sockets as well as on the in-memory network.

use tokio::sync::oneshot;

use crate::driver::Command;
use crate::error::Error;
use crate::node::Node;
use crate::testing::fault_injection::{FaultInjector, NetworkFaults};

/// A guard that keeps a node paused until it is dropped. Returned by [`Node::pause`].
#[derive(Debug)]
pub struct PauseGuard {
    _resume_on_drop: oneshot::Sender<()>,
}

/// # Testing hooks
///
/// Simulate failures in tests and demonstrations. See also [`Network`](crate::testing::Network).
impl Node {
    /// Applies `faults` to everything that this node sends from now on. This replaces earlier faults and
    /// [`Builder::packet_loss`](crate::Builder::packet_loss).
    ///
    /// # Errors
    /// Returns [`Error::Config`] if the loss rate or the delay is out of range, and [`Error::Stopped`] if the
    /// node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn inject_faults(&self, faults: &NetworkFaults) -> Result<(), Error> {
        let injector = Box::new(FaultInjector::new(faults, self.address().port().into())?);
        self.run_in_driver(|driver, _| driver.fault_injector = Some(injector)).await
    }

    /// Pauses this node until the returned guard is dropped.
    ///
    /// A paused node does nothing, like a process after `SIGSTOP`. Other methods that need the node wait
    /// until it resumes.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the node does not stay paused.
    pub async fn pause(&self) -> Result<PauseGuard, Error> {
        let (resume_sender, resume_receiver) = oneshot::channel();
        self.call_driver(|reply| Command::Pause(resume_receiver, reply)).await?;
        Ok(PauseGuard { _resume_on_drop: resume_sender })
    }
}
