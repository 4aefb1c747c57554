//! Keeps the [`RestartRecord`] on disk up to date.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::ServiceRegistry;
use crate::services::restart_record::RestartRecord;
use crate::services::scheduler::now;

/// The shortest time between two writes, so that a burst of changes does not rewrite the file for each of them.
const WRITE_SPACING: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct RecordKeeper {
    /// The file's path, locked during each write. `None` once the agent has written its last record.
    path: Mutex<Option<PathBuf>>,
    changes: watch::Sender<()>,
    started_at_ms: u64,
}

impl RecordKeeper {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path: Mutex::new(Some(path)), changes: watch::Sender::new(()), started_at_ms: now().unix_ms }
    }

    /// Has the record rewritten soon.
    pub(super) fn mark_outdated(&self) {
        self.changes.send_replace(());
    }
}

impl ServiceRegistry {
    /// Replaces the record of the previous run, and from then on follows each change.
    pub(super) fn keep_restart_record(self: &Arc<Self>) {
        if let Some(keeper) = &self.record_keeper {
            tokio::spawn(write_records(Arc::downgrade(self), keeper.changes.subscribe()));
            keeper.mark_outdated();
        }
    }

    /// Saves which checks are passing, so that their instances stay passing after a planned restart. Call it after
    /// [`stop`](Self::stop).
    pub(crate) async fn save_restart_record(&self, stopped_at_ms: u64) -> io::Result<()> {
        self.write_restart_record(Some(stopped_at_ms)).await
    }

    async fn write_restart_record(&self, stopped_at_ms: Option<u64>) -> io::Result<()> {
        let Some(keeper) = &self.record_keeper else { return Ok(()) };
        let mut locked_path = keeper.path.lock().await;
        let path = if stopped_at_ms.is_some() { locked_path.take() } else { locked_path.clone() };
        let Some(path) = path else { return Ok(()) };
        let entries = self.entries.lock().await;
        let record =
            RestartRecord::new(entries.iter().map(|(_, state)| state.to_restart_entry()), stopped_at_ms)
                .with_start_time(keeper.started_at_ms);
        drop(entries);
        spawn_blocking(move || record.save(&path)).await?
    }
}

async fn write_records(registry: Weak<ServiceRegistry>, mut changes: watch::Receiver<()>) {
    while changes.changed().await.is_ok() {
        let Some(registry) = registry.upgrade() else { return };
        // The node's status already reports a failing disk.
        if let Err(error) = registry.write_restart_record(None).await {
            tracing::debug!(%error, "cannot record which health checks are passing");
        }
        drop(registry);
        sleep(WRITE_SPACING).await;
    }
}
