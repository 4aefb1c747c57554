//! [`SnapshotReader`], the reading end of a value that a node keeps up to date.

use tokio::sync::watch;

use crate::error::Error;
use crate::runtime::NodeRuntime;

/// A watch channel's receiver that only hands out copies, so that no user code runs under the channel's lock.
/// It returns no value once the node has stopped, because the last one is no longer maintained.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotReader<T> {
    receiver: watch::Receiver<T>,
    runtime: NodeRuntime,
}

impl<T: Clone> SnapshotReader<T> {
    /// Creates a reader whose first [`changed`](Self::changed) returns at once.
    pub(crate) fn new(mut receiver: watch::Receiver<T>, runtime: NodeRuntime) -> Self {
        receiver.mark_changed();
        Self { receiver, runtime }
    }

    pub(crate) fn current(&self) -> Result<T, Error> {
        self.check_running()?;
        Ok(self.receiver.borrow().clone())
    }

    pub(crate) async fn changed(&mut self) -> Result<T, Error> {
        self.receiver.changed().await.map_err(|_| Error::Stopped)?;
        self.check_running()?;
        Ok(self.receiver.borrow_and_update().clone())
    }

    /// Returns the first value, beginning with the current one, for which `predicate` is true.
    pub(crate) async fn wait_for(&mut self, mut predicate: impl FnMut(&T) -> bool) -> Result<T, Error> {
        self.receiver.mark_changed();
        loop {
            let value = self.changed().await?;
            if predicate(&value) {
                return Ok(value);
            }
        }
    }

    fn check_running(&self) -> Result<(), Error> {
        if self.runtime.has_stopped() { Err(Error::Stopped) } else { Ok(()) }
    }
}
