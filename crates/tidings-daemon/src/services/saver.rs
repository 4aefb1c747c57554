//! Has the instances of this agent's node saved in the background, until the disk takes them.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::Node;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::services::saved_files::ServiceFiles;
use crate::services::store::{InstanceChanges, InstanceStore};

/// Saves changes of instances. The task behind it ends when this is dropped.
#[derive(Debug)]
pub(super) struct BackgroundSaver {
    queue: SaveQueue,
    /// The number of the last change.
    requested_seq: watch::Sender<u64>,
    /// The number of the last change that the disk took, or did not take.
    attempted_seq: watch::Receiver<u64>,
    /// The number of the last change for which a caller gave up waiting.
    overdue_seq: Arc<AtomicU64>,
}

/// The disk, and what it is to take next.
#[derive(Debug, Clone)]
struct SaveQueue {
    store: Arc<Mutex<InstanceStore>>,
    pending_changes: Arc<Mutex<InstanceChanges>>,
}

/// How long a caller waits for the disk at most. A disk in trouble must not keep an instance in service.
const SAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// After how long the status says that the disk does not answer.
const DISK_STALL_THRESHOLD: Duration = Duration::from_secs(3);
/// The subject of the warnings in the status.
const WARNING_SUBJECT: &str = "saved services";
/// How long after a failure the disk is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl BackgroundSaver {
    /// Begins to save into `saved`. The status of `node` tells if that fails. Damaged files are set aside first.
    pub(super) fn spawn(saved: ServiceFiles, is_damaged: bool, node: Node) -> Self {
        let disk = SaveQueue {
            store: Arc::new(Mutex::new(InstanceStore::new(saved, is_damaged))),
            pending_changes: Arc::default(),
        };
        let (last, numbers) = watch::channel(0);
        let (done, tried) = watch::channel(0);
        tokio::spawn(run_save_loop(disk.clone(), node, numbers, done));
        Self { queue: disk, requested_seq: last, attempted_seq: tried, overdue_seq: Arc::default() }
    }

    /// Saves how instances are now. Returns once that was tried, or after a second: a disk that does not take it now is
    /// tried again and again. While an earlier change is overdue, this does not wait at all.
    pub(super) fn save(&self, changes: InstanceChanges) -> impl Future<Output = ()> + Send + use<> {
        lock(&self.queue.pending_changes).extend(changes);
        let mut number = 0;
        self.requested_seq.send_modify(|last| {
            *last += 1;
            number = *last;
        });
        let mut tried = self.attempted_seq.clone();
        let overdue = Arc::clone(&self.overdue_seq);
        async move {
            let is_stalled = *tried.borrow() < overdue.load(Ordering::Relaxed);
            if !is_stalled
                && timeout(SAVE_WAIT_TIMEOUT, tried.wait_for(|tried| *tried >= number)).await.is_err()
            {
                overdue.fetch_max(number, Ordering::Relaxed);
            }
        }
    }

    /// Leaves a file on the disk that has all, also for earlier releases.
    pub(super) async fn close(&self) {
        let disk = self.queue.clone();
        let closing = tokio::task::spawn_blocking(move || {
            let mut store = lock(&disk.store);
            store.save(std::mem::take(&mut *lock(&disk.pending_changes)))?;
            store.close()
        });
        // If that fails, what was saved before is still there.
        let _ = closing.await;
    }
}

async fn run_save_loop(
    disk: SaveQueue,
    node: Node,
    mut last: watch::Receiver<u64>,
    done: watch::Sender<u64>,
) {
    let mut fails = false;
    while last.changed().await.is_ok() {
        while let Err(error) = save_once(&disk, &node, &mut last, &done).await {
            if !std::mem::replace(&mut fails, true) {
                tracing::error!(%error, "the services can't be saved; other nodes still receive them");
            }
            let warning = format!(
                "the services of this node can't be saved ({error}), and a restart brings the former ones back: check the disk \
                 and its free space"
            );
            // The node may have stopped.
            let _ = node.set_warnings(WARNING_SUBJECT, vec![warning]).await;
            if let Ok(Err(_)) = timeout(RETRY_INTERVAL, last.changed()).await {
                return;
            }
        }
        if std::mem::take(&mut fails) {
            tracing::info!("the services can be saved again");
            let _ = node.set_warnings(WARNING_SUBJECT, Vec::new()).await;
        }
    }
}

async fn save_once(
    disk: &SaveQueue,
    node: &Node,
    last: &mut watch::Receiver<u64>,
    done: &watch::Sender<u64>,
) -> io::Result<()> {
    let number = *last.borrow_and_update();
    let disk = disk.clone();
    let mut saving = tokio::task::spawn_blocking(move || {
        let mut store = lock(&disk.store);
        let changes = std::mem::take(&mut *lock(&disk.pending_changes));
        store.save(changes)
    });
    let saved = match timeout(DISK_STALL_THRESHOLD, &mut saving).await {
        Ok(saved) => saved,
        Err(_) => {
            let warning = "the disk does not answer while the services of this node are saved, and a restart brings the \
                           former ones back: check the disk";
            // The node may have stopped.
            let _ = node.set_warnings(WARNING_SUBJECT, vec![warning.to_owned()]).await;
            let saved = saving.await;
            let _ = node.set_warnings(WARNING_SUBJECT, Vec::new()).await;
            saved
        }
    };
    done.send_replace(number);
    saved.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// What a panic leaves is whole: each change is one step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
