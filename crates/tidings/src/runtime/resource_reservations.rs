//! Tracks the ports and data directories that nodes in this process are using.
//!
//! A dropped node releases them slightly later, when its driver task ends. A new node in the same process
//! uses this registry to wait for that, instead of failing because the resource is in use.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::error::Error;

static RESERVED_RESOURCES: Mutex<BTreeSet<ExclusiveResource>> = Mutex::new(BTreeSet::new());

/// How long a starting node waits for another node in this process to release a resource.
pub(crate) const IN_PROCESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a starting node waits for a busy port or directory that no node in this process has reserved. The
/// wait helps because a child process that is being spawned may briefly hold a file descriptor inherited from
/// an earlier node.
const EXTERNAL_RELEASE_TIMEOUT: Duration = Duration::from_millis(250);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A port or data directory that only one node can use at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExclusiveResource {
    Port(u16),
    DataDirectory(PathBuf),
}

/// A guard that marks a resource as used by a node in this process, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct ResourceReservation(ExclusiveResource);

impl ExclusiveResource {
    /// Returns the resource for the directory `dir`. The path is canonicalised, so all paths to one directory
    /// are equal.
    pub(crate) fn directory(dir: &Path) -> Self {
        Self::DataDirectory(dir.canonicalize().unwrap_or_else(|_| dir.to_owned()))
    }

    pub(crate) fn reserve(self) -> ResourceReservation {
        lock_reserved_resources().insert(self.clone());
        ResourceReservation(self)
    }

    fn is_reserved(&self) -> bool {
        lock_reserved_resources().contains(self)
    }
}

impl Drop for ResourceReservation {
    fn drop(&mut self) {
        lock_reserved_resources().remove(&self.0);
    }
}

fn lock_reserved_resources() -> MutexGuard<'static, BTreeSet<ExclusiveResource>> {
    RESERVED_RESOURCES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `acquire`, and retries while it fails because `resource` is in use. Retries for up to a second if
/// another node in this process has reserved the resource, and for a shorter time otherwise.
pub(crate) async fn retry_while_in_use<T, F: Future<Output = Result<T, Error>>>(
    resource: ExclusiveResource,
    mut acquire: impl FnMut() -> F,
) -> Result<T, Error> {
    // This uses the real clock, because child processes start in real time even when a test pauses tokio's
    // clock.
    let started_at = Instant::now();
    loop {
        // The reservation is checked first, because the other node may release it just after `acquire` has
        // failed.
        let timeout =
            if resource.is_reserved() { IN_PROCESS_RELEASE_TIMEOUT } else { EXTERNAL_RELEASE_TIMEOUT };
        match acquire().await {
            Err(error) if error.is_port_or_data_dir_in_use() && started_at.elapsed() < timeout => {
                sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}
