//! The lock on the agent's own files in the data directory: the saved services and the membership history.
//!
//! The node has its own lock, but holds it only while the node runs. That is not long enough, because the
//! agent reads its files before the node starts, and writes them for the last time after the node has
//! stopped.

use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use tidings::Error;
use tidings::internal::permissions;
use tokio::time::{Instant, sleep};

use crate::durable_fs::create_directory_durably;

const LOCK_FILE_NAME: &str = "agent.lock";
/// The files that the agent writes beside the node's.
const AGENT_FILES: [&str; 9] = [
    LOCK_FILE_NAME,
    "addresses",
    "has-services",
    "history",
    "owner",
    "restart",
    "services",
    "services.count",
    "services.journal",
];
/// How long to wait for the previous agent to release the lock. After leaving the cluster, an agent exits
/// within this time. A script may therefore start a new agent as soon as `tidings leave` returns.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The device and inode of the file that this process has locked.
static LOCKED_FILE_ID: OnceLock<Option<(u64, u64)>> = OnceLock::new();

/// Locks the agent's files in `dir` until the process exits, and makes them private.
///
/// # Errors
/// Fails if another agent holds the lock. Other failures are only logged, because starting the node then
/// fails with a better explanation of what is wrong with the directory.
pub(super) async fn acquire(dir: &Path) -> Result<(), Error> {
    let open_lock_file = |()| permissions::private_file().open(dir.join(LOCK_FILE_NAME));
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let file = create_directory_durably(dir).and_then(open_lock_file).map_err(TryLockError::Error);
        match file.and_then(|file| file.try_lock().map(|()| file)) {
            Ok(file) => {
                permissions::restrict(dir, &AGENT_FILES);
                LOCKED_FILE_ID.get_or_init(|| file_id(&file));
                // Never release the lock, because a write may still be running on a blocking thread when
                // `main` returns.
                std::mem::forget(file);
                return Ok(());
            }
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Err(TryLockError::WouldBlock) => return Err(Error::DataDirInUse { path: dir.to_owned() }),
            Err(TryLockError::Error(error)) => {
                tracing::info!(
                    path = %dir.join(LOCK_FILE_NAME).display(), %error,
                    "cannot use the agent's lock file in the data directory"
                );
                return Ok(());
            }
        }
    }
}

/// Returns whether another agent has locked `dir`, which it can do once this agent's lock file has been deleted.
pub(super) fn is_held_by_another_agent(dir: &Path) -> bool {
    File::open(dir.join(LOCK_FILE_NAME)).is_ok_and(|file| {
        LOCKED_FILE_ID.get() != Some(&file_id(&file))
            && matches!(file.try_lock(), Err(TryLockError::WouldBlock))
    })
}

fn file_id(file: &File) -> Option<(u64, u64)> {
    file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}
