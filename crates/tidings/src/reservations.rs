//! The ports and data directories that nodes of this process hold. A node that was dropped holds them for a moment
//! longer, and a new node waits for that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::error::Error;

static RESERVED_RESOURCES: Mutex<BTreeSet<Resource>> = Mutex::new(BTreeSet::new());

/// How long a start waits for another node of this process to let go.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits if there is none. A program that this process is just starting has what a node held before.
const INHERITED_FD_TIMEOUT: Duration = Duration::from_millis(250);

/// A port or a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Port(u16),
    Directory(PathBuf),
}

/// Says that a node holds a thing, until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation(Resource);

impl Resource {
    /// The directory `dir`. It is the same thing under all names of the directory.
    pub(crate) fn directory(dir: &Path) -> Self {
        Self::Directory(dir.canonicalize().unwrap_or_else(|_| dir.to_owned()))
    }

    pub(crate) fn reserve(self) -> Reservation {
        lock_reserved_resources().insert(self.clone());
        Reservation(self)
    }

    fn is_reserved(&self) -> bool {
        lock_reserved_resources().contains(self)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock_reserved_resources().remove(&self.0);
    }
}

fn lock_reserved_resources() -> MutexGuard<'static, BTreeSet<Resource>> {
    RESERVED_RESOURCES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `take`, which takes `thing`. Calls it again for up to a second, while another node of this process holds the
/// thing, or may have held it just now.
pub(crate) async fn retry_while_in_use<T, F: Future<Output = Result<T, Error>>>(
    thing: Resource,
    mut take: impl FnMut() -> F,
) -> Result<T, Error> {
    // Programs are started in real time, also where tests pause that of the runtime.
    let begun = Instant::now();
    loop {
        // The other node may let go after `take` has failed.
        let patience = if thing.is_reserved() { RELEASE_TIMEOUT } else { INHERITED_FD_TIMEOUT };
        match take().await {
            Err(error) if error.is_in_use() && begun.elapsed() < patience => {
                sleep(Duration::from_millis(5)).await;
            }
            taken => return taken,
        }
    }
}
