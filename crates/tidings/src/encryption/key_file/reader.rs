//! Reads the key file without blocking the node or the runtime's shutdown, even on a mount that hangs.
//!
//! Each read runs on its own detached thread, and the number of such threads is limited.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tidings_encryption::Keyring;
use tokio::sync::Semaphore;

use super::file;
use crate::error::Error;

/// The maximum number of key file reads in progress at once. The limit exists because each hung read occupies
/// a thread.
const MAX_CONCURRENT_READS: usize = 8;

type KeyFileReadResult = Result<(Keyring, u64), Error>;

/// A reader of one key file. Its clones share the limit on concurrent reads.
#[derive(Debug, Clone)]
pub(crate) struct KeyFileReader {
    path: PathBuf,
    read_permits: Arc<Semaphore>,
}

/// A guard held by the future of a key file read. If the future is dropped, the guard wakes the blocking task
/// that is waiting for the read's result.
struct CancelReadOnDrop(mpsc::Sender<Option<KeyFileReadResult>>);

impl KeyFileReader {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), read_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the keys and the time of their last change, in milliseconds since the Unix epoch. Fails if the
    /// read takes longer than `timeout`.
    pub(crate) async fn read(&self, timeout: Duration) -> KeyFileReadResult {
        let key_error = |reason: String| Error::Keys { path: self.path.clone(), reason };
        let permit = Arc::clone(&self.read_permits).try_acquire_owned();
        let permit = permit.map_err(|_| {
            key_error(format!("{MAX_CONCURRENT_READS} earlier attempts to read the file are still blocked"))
        })?;
        let (sender, receiver) = mpsc::channel();
        let _cancel_guard = CancelReadOnDrop(sender.clone());
        let path = self.path.clone();
        // A runtime that shuts down waits for its blocking tasks, so the read gets a detached thread.
        let read = move || {
            let result = file::read(&path);
            drop(permit);
            // The caller may have given up.
            let _ = sender.send(Some(result));
        };
        let spawned = thread::Builder::new().name("tidings-key-file".to_owned()).spawn(read);
        spawned.map_err(|error| key_error(error.to_string()))?;
        // Unlike a timer, a blocking task keeps tokio's paused test clock from running past the timeout.
        match tokio::task::spawn_blocking(move || receiver.recv_timeout(timeout)).await {
            Ok(Ok(Some(result))) => result,
            Ok(Err(RecvTimeoutError::Timeout)) => {
                Err(key_error(format!("reading the file timed out after {timeout:?}")))
            }
            Ok(Ok(None) | Err(RecvTimeoutError::Disconnected)) | Err(_) => Err(Error::Stopped),
        }
    }
}

impl Drop for CancelReadOnDrop {
    fn drop(&mut self) {
        // Sending fails harmlessly in the usual case, in which the wait has already ended.
        let _ = self.0.send(None);
    }
}
