//! Saves this node's service instances on a background task, and retries until the disk accepts them.
//!
//! Callers wait only briefly for a save, so a slow or failing disk does not block registrations. Disk
//! problems appear as warnings in the node's status.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::Node;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::services::disk_format::SavedServiceFiles;
use crate::services::disk_store::{InstanceChanges, InstanceStore};

/// A handle to the task that saves changes of instances. The task ends when the handle is dropped.
#[derive(Debug)]
pub(super) struct BackgroundSaver {
    queue: SaveQueue,
    /// The sequence number of the latest requested save.
    requested_save_seq: watch::Sender<u64>,
    /// The sequence number of the latest save that was attempted, whether or not it succeeded.
    attempted_save_seq: watch::Receiver<u64>,
    /// The sequence number of the latest save that succeeded.
    saved_seq: watch::Receiver<u64>,
    /// The sequence number of the latest save for which a caller gave up waiting.
    timed_out_save_seq: Arc<AtomicU64>,
}

/// The instance store and the changes that are waiting to be written to it, shared with the background task.
#[derive(Debug, Clone)]
struct SaveQueue {
    store: Arc<Mutex<InstanceStore>>,
    pending_changes: Arc<Mutex<InstanceChanges>>,
}

/// The longest time that a caller waits for service instances to be saved to disk. The wait is bounded so
/// that a failing disk cannot stop an instance from being taken out of service.
const SAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a save may run before the node's status warns that the disk is not responding.
const DISK_STALL_THRESHOLD: Duration = Duration::from_secs(3);
/// The key under which `tidings status` groups this module's warnings. Setting new warnings replaces the
/// earlier warnings with this key.
const STATUS_WARNING_KEY: &str = "saved services";
/// How long to wait before retrying a failed save.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often an idle saver makes an empty save, which writes the files again if they have been deleted.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl BackgroundSaver {
    /// Spawns the task that saves to `files`, and reports failures in the status of `node`. If
    /// `has_damaged_files` is set, the files are backed up before the first write.
    pub(super) fn spawn(files: SavedServiceFiles, has_damaged_files: bool, node: Node) -> Self {
        let queue = SaveQueue {
            store: Arc::new(Mutex::new(InstanceStore::new(files, has_damaged_files))),
            pending_changes: Arc::default(),
        };
        let (requested_sender, requested_receiver) = watch::channel(0);
        let (attempted_sender, attempted_receiver) = watch::channel(0);
        let (saved_sender, saved_receiver) = watch::channel(0);
        tokio::spawn(run_save_loop(queue.clone(), node, requested_receiver, attempted_sender, saved_sender));
        Self {
            queue,
            requested_save_seq: requested_sender,
            attempted_save_seq: attempted_receiver,
            saved_seq: saved_receiver,
            timed_out_save_seq: Arc::default(),
        }
    }

    /// Queues `changes` to be saved, whether or not the returned future is awaited.
    ///
    /// The future completes once the save has been attempted, or after [`SAVE_WAIT_TIMEOUT`]. It completes at
    /// once while an earlier save is overdue. Failed saves are retried in the background.
    pub(super) fn save(&self, changes: InstanceChanges) -> impl Future<Output = ()> + Send + Sync + use<> {
        lock(&self.queue.pending_changes).extend(changes);
        let mut seq = 0;
        self.requested_save_seq.send_modify(|requested_seq| {
            *requested_seq += 1;
            seq = *requested_seq;
        });
        let mut attempted_receiver = self.attempted_save_seq.clone();
        let overdue_seq = Arc::clone(&self.timed_out_save_seq);
        async move {
            let is_stalled = *attempted_receiver.borrow() < overdue_seq.load(Ordering::Relaxed);
            if is_stalled {
                return;
            }
            let attempted = attempted_receiver.wait_for(|attempted_seq| *attempted_seq >= seq);
            if timeout(SAVE_WAIT_TIMEOUT, attempted).await.is_err() {
                overdue_seq.fetch_max(seq, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether all changes are on disk, after waiting as long as [`save`](Self::save) does.
    pub(super) async fn is_up_to_date(&self) -> bool {
        let requested_seq = *self.requested_save_seq.borrow();
        let mut saved_receiver = self.saved_seq.clone();
        let saved = saved_receiver.wait_for(|saved_seq| *saved_seq >= requested_seq);
        timeout(SAVE_WAIT_TIMEOUT, saved).await.is_ok_and(|result| result.is_ok())
    }

    /// Saves any pending changes. Files that are deleted afterwards are not written again.
    pub(super) async fn close(&self) {
        let queue = self.queue.clone();
        let close_task = tokio::task::spawn_blocking(move || {
            let mut store = lock(&queue.store);
            store.close(std::mem::take(&mut *lock(&queue.pending_changes)))
        });
        // If this fails, the previously saved state is still on disk.
        let _ = close_task.await;
    }
}

async fn run_save_loop(
    queue: SaveQueue,
    node: Node,
    mut requested_receiver: watch::Receiver<u64>,
    attempted_sender: watch::Sender<u64>,
    saved_sender: watch::Sender<u64>,
) {
    let mut is_failing = false;
    // The store is empty until the first request, so an earlier save would erase the saved instances.
    let mut is_running = requested_receiver.changed().await.is_ok();
    while is_running {
        while let Err(error) = save_once(&queue, &node, &mut requested_receiver, &attempted_sender).await {
            if !is_failing {
                is_failing = true;
                tracing::error!(
                    %error,
                    "cannot save this node's service registrations to disk; they are still gossiped to \
                     other nodes"
                );
            }
            let warning = format!(
                "cannot save this node's service registrations ({error}), so recent changes would \
                 be lost in a restart: check the disk and its free space"
            );
            // The node may have stopped.
            let _ = node.set_warnings(STATUS_WARNING_KEY, vec![warning]).await;
            if let Ok(Err(_)) = timeout(RETRY_INTERVAL, requested_receiver.changed()).await {
                return;
            }
        }
        saved_sender.send_replace(*attempted_sender.borrow());
        if std::mem::take(&mut is_failing) {
            tracing::info!("service registrations are being saved to disk again");
            let _ = node.set_warnings(STATUS_WARNING_KEY, Vec::new()).await;
        }
        is_running = !matches!(timeout(FILE_CHECK_INTERVAL, requested_receiver.changed()).await, Ok(Err(_)));
    }
}

async fn save_once(
    queue: &SaveQueue,
    node: &Node,
    requested_receiver: &mut watch::Receiver<u64>,
    attempted_sender: &watch::Sender<u64>,
) -> io::Result<()> {
    let seq = *requested_receiver.borrow_and_update();
    let queue = queue.clone();
    let mut save_task = tokio::task::spawn_blocking(move || {
        let mut store = lock(&queue.store);
        let changes = std::mem::take(&mut *lock(&queue.pending_changes));
        store.save(changes)
    });
    let save_result = match timeout(DISK_STALL_THRESHOLD, &mut save_task).await {
        Ok(save_result) => save_result,
        Err(_) => {
            let warning = "saving this node's service registrations has stalled, so recent changes would be \
                 lost in a restart: check the disk that holds the data directory";
            // The node may have stopped.
            let _ = node.set_warnings(STATUS_WARNING_KEY, vec![warning.to_owned()]).await;
            let save_result = save_task.await;
            let _ = node.set_warnings(STATUS_WARNING_KEY, Vec::new()).await;
            save_result
        }
    };
    attempted_sender.send_replace(seq);
    save_result.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Locks `mutex`, ignoring poisoning. A panic can't leave the data inconsistent, because each change is a
/// single step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
