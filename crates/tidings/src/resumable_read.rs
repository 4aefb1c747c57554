//! A read of the driver's state that survives the cancellation of the future that started it.
//!
//! A reader in a `select!` loop may be cancelled before every answer. If each call asked again, the reader would
//! never get one, and its requests would keep the driver busy.

use std::panic::AssertUnwindSafe;

use tokio::sync::{mpsc, oneshot};

use crate::driver::Command;
use crate::error::Error;
use crate::status_builder::DriverStateView;

#[derive(Debug)]
pub(crate) struct ResumableRead<T> {
    commands: mpsc::WeakSender<Command>,
    response: AssertUnwindSafe<Option<oneshot::Receiver<T>>>,
}

impl<T: Send + 'static> ResumableRead<T> {
    pub(crate) fn new(commands: mpsc::WeakSender<Command>) -> Self {
        Self { commands, response: AssertUnwindSafe(None) }
    }

    /// Returns whether the next [`read`](Self::read) takes over the request of a cancelled call.
    pub(crate) fn is_pending(&self) -> bool {
        self.response.is_some()
    }

    pub(crate) fn abandon(&mut self) {
        *self.response = None;
    }

    /// Runs `read` in the driver, unless a request is still pending, and returns the answer.
    pub(crate) async fn read(
        &mut self,
        read: impl FnOnce(&DriverStateView<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let response = match &mut *self.response {
            Some(response) => response,
            slot @ None => {
                let (reply, response) = oneshot::channel();
                let commands = self.commands.upgrade().ok_or(Error::Stopped)?;
                commands.send(Command::inspect(read, reply)).await.map_err(|_| Error::Stopped)?;
                slot.insert(response)
            }
        };
        let result = response.await.map_err(|_| Error::Stopped);
        self.abandon();
        result
    }
}
