//! The driver's part of the shared keys: saves them on a blocking thread, and wakes those who wait for them.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tidings_core::{Gossiper, SharedRecord, Time};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::diagnostics::status_builder::DriverStats;
use crate::runtime::clock::Clock;
use crate::shared::link::SharedLink;
use crate::shared::reader::SharedSnapshot;
use crate::shared::store::{SavedMap, SharedStore};
use crate::shared::warnings::default_cluster_warning;
use crate::shared::watchers::SharedWatchers;

#[derive(Debug, Default)]
pub(crate) struct SharedKeysIo {
    /// `None` without a data directory. Only blocking threads lock it.
    store: Option<Arc<Mutex<SharedStore>>>,
    pub(crate) save_task: Option<JoinHandle<io::Result<()>>>,
    has_last_save_failed: bool,
    /// The intact records of a damaged map, until a peer has supplied the rest.
    damaged_map_remains: Vec<SharedRecord>,
    changes: watch::Sender<()>,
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
        let store = data_dir.map(|dir| SharedStore::load(dir, &core.config().cluster));
        let saved = store.as_ref().map_or(Some(Vec::new()), SharedStore::loaded_records);
        core.enable_shared_keys(now, saved);
        if let Some(store) = &store {
            self.damaged_map_remains = store.remains();
            for warning in &store.warnings {
                tracing::warn!("{warning}");
            }
            stats.custom_warnings.insert("tidings/shared".to_owned(), store.warnings.clone());
        }
        let saved_map = store.as_ref().map_or(SavedMap::NoDataDir, |store| store.saved_map);
        self.store = store.map(|store| Arc::new(Mutex::new(store)));
        self.first_use_warning =
            default_cluster_warning(&core.config().cluster).filter(|_| !stats.is_encrypted());
        SharedLink {
            progress: self.changes.subscribe(),
            snapshots: self.snapshots.subscribe(),
            watchers: Arc::downgrade(&self.watchers),
            saved_map,
        }
    }

    /// Adds what is left of a damaged map once the node is ready, because its peers' copies may be older.
    pub(crate) fn merge_remains_if_ready(&mut self, core: &mut Gossiper, clock: &mut Clock) {
        if !self.damaged_map_remains.is_empty() && core.check_shared_ready().is_ok() {
            core.merge_saved_shared(clock.now(), &std::mem::take(&mut self.damaged_map_remains));
        }
    }

    pub(crate) fn flush(&mut self, core: &mut Gossiper) {
        let updates = core.poll_shared_updates();
        self.snapshots.send_if_modified(|snapshot| snapshot.update(core, &updates));
        if !updates.is_empty() {
            self.watchers.wake(&updates);
            if let Some(warning) = self.first_use_warning.take() {
                tracing::warn!("{warning}");
            }
        }
        if core.poll_shared_change() {
            self.changes.send_replace(());
        }
        if let Some(records) = core.poll_shared_save()
            && let Some(store) = self.store.clone()
        {
            self.save_task = Some(tokio::task::spawn_blocking(move || {
                store.lock().expect("saving does not panic").save(records)
            }));
        }
    }

    /// Returns a blocking function that saves the map again if its files have been deleted.
    pub(crate) fn file_restorer(&self) -> impl FnOnce() -> io::Result<()> + use<> {
        let store = self.store.clone();
        // A running save restores the files itself, and may hang.
        move || {
            let idle_store = store.as_ref().and_then(|store| store.try_lock().ok());
            idle_store.map_or(Ok(()), |store| store.restore_vanished_files())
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
