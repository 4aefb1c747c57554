//! The driver's part of the shared keys: saves them on a blocking thread, and wakes those who wait for them.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tidings_core::{Gossiper, SharedEntry, SharedStore, SharedWriteId, SharedWriteState, Time};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::diagnostics::status_builder::DriverStats;
use crate::runtime::clock::Clock;
use crate::shared::link::SharedLink;
use crate::shared::reader::SharedSnapshot;
use crate::shared::store::{SavedMap, StoreFiles};
use crate::shared::warnings::default_cluster_warning;
use crate::shared::watchers::SharedWatchers;

#[derive(Debug, Default)]
pub(crate) struct SharedKeysIo {
    /// `None` without a data directory. Only blocking threads lock it.
    files: Option<Arc<Mutex<StoreFiles>>>,
    save_count: u64,
    pub(crate) save_task: Option<JoinHandle<io::Result<()>>>,
    has_last_save_failed: bool,
    /// The intact entries of a damaged store, until a peer has supplied the rest.
    damaged_map_remains: Vec<SharedEntry>,
    /// The writers that wait to hear whether their batches have taken effect, in order.
    pending_writes: VecDeque<(SharedWriteId, oneshot::Sender<bool>)>,
    snapshots: watch::Sender<SharedSnapshot>,
    watchers: Arc<SharedWatchers>,
    /// A warning to log once the node has a shared key.
    first_use_warning: Option<&'static str>,
}

impl SharedKeysIo {
    /// Loads the saved keys, and returns the signals that wake those who wait for them.
    pub(crate) fn enable(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        stats: &mut DriverStats,
        data_dir: Option<&Path>,
    ) -> SharedLink {
        let (files, saved) = match data_dir.map(|dir| StoreFiles::load(dir, &core.config().cluster)) {
            Some((files, saved)) => (Some(files), saved),
            None => (None, Some(SharedStore::default())),
        };
        core.enable_shared_keys(now, saved);
        if let Some(files) = &files {
            self.damaged_map_remains = files.remains.iter().flat_map(SharedStore::entries).collect();
            for warning in &files.warnings {
                tracing::warn!("{warning}");
            }
            stats.custom_warnings.insert("tidings/shared".to_owned(), files.warnings.clone());
        }
        let saved_map = files.as_ref().map_or(SavedMap::NoDataDir, |files| files.saved_map);
        self.files = files.map(|files| Arc::new(Mutex::new(files)));
        self.first_use_warning =
            default_cluster_warning(&core.config().cluster).filter(|_| !stats.is_encrypted());
        SharedLink {
            snapshots: self.snapshots.subscribe(),
            watchers: Arc::downgrade(&self.watchers),
            saved_map,
            batch_turn: tokio::sync::Mutex::default(),
        }
    }

    /// Adds what is left of a damaged map once the node is ready, because its peers' copies may be older.
    pub(crate) fn merge_remains_if_ready(&mut self, core: &mut Gossiper, clock: &mut Clock) {
        if !self.damaged_map_remains.is_empty() && core.check_shared_ready().is_ok() {
            core.merge_saved_shared(clock.now(), std::mem::take(&mut self.damaged_map_remains));
        }
    }

    /// Returns a channel that tells whether the batch `id`, which the core has just accepted, has taken effect.
    pub(super) fn follow_write(&mut self, id: SharedWriteId) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        self.pending_writes.push_back((id, sender));
        receiver
    }

    /// Returns whether the store may have changed.
    pub(crate) fn flush(&mut self, core: &mut Gossiper, clock: &Clock) -> bool {
        let has_changed = core.poll_shared_change();
        if has_changed {
            self.publish_changes(core, clock);
        }
        while let Some(&(id, _)) = self.pending_writes.front()
            && let state = core.shared_batch_state(id)
            && state != SharedWriteState::Saving
            && let Some((_, writer)) = self.pending_writes.pop_front()
        {
            // The writer may have gone.
            let _ = writer.send(state != SharedWriteState::Failed);
        }
        if let Some(save) = core.poll_shared_save()
            && let Some(files) = self.files.clone()
        {
            self.save_count += 1;
            self.save_task =
                Some(clock.spawn_blocking(move || files.lock().expect("saving does not panic").save(&save)));
        }
        has_changed
    }

    fn publish_changes(&mut self, core: &mut Gossiper, clock: &Clock) {
        let previous = self.snapshots.send_replace(SharedSnapshot::of(core));
        match core.poll_shared_updates() {
            Some(updates) if updates.is_empty() => return,
            Some(updates) => self.watchers.wake(&updates),
            None => {
                self.watchers.wake_all();
                // Freeing a store that a large merge has replaced takes time.
                clock.spawn_blocking(move || drop(previous));
            }
        }
        if let Some(warning) = self.first_use_warning.take() {
            tracing::warn!("{warning}");
        }
    }

    /// Returns a blocking function that saves the store again if its files have been deleted, or are too large.
    pub(crate) fn file_restorer(&self, core: &Gossiper) -> impl FnOnce() -> io::Result<()> + use<> {
        let files = self.files.clone().zip(core.savable_shared_store());
        let save_count = self.save_count;
        // A save that has begun since then restores the files itself, and may hang.
        move || {
            let Some((files, store)) = files else { return Ok(()) };
            let idle_files = files.try_lock().ok().filter(|files| files.save_count == save_count);
            let Some(mut files) = idle_files else { return Ok(()) };
            files.restore_vanished_files(&store)?;
            files.shrink(store);
            Ok(())
        }
    }

    pub(crate) fn on_saved(&mut self, core: &mut Gossiper, now: Time, result: io::Result<()>) {
        core.handle_shared_saved(now, result.is_ok());
        let had_failed = std::mem::replace(&mut self.has_last_save_failed, result.is_err());
        match result {
            Err(error) if !had_failed => {
                tracing::error!(%error, "cannot save the shared keys to the data directory");
            }
            Ok(()) if had_failed => tracing::info!("saving the shared keys works again"),
            Ok(()) | Err(_) => {}
        }
    }
}
