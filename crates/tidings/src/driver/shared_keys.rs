//! The driver's part of the shared keys: saves them on a blocking thread, and wakes those who wait for them.

use std::io;
use std::path::Path;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::Driver;
use crate::shared::store::SharedStore;

type SaveResult = (SharedStore, io::Result<()>);

#[derive(Debug, Default)]
pub(super) struct SharedKeysIo {
    /// `None` without a data directory, and while `save_task` has the store.
    store: Option<SharedStore>,
    pub(super) save_task: Option<JoinHandle<SaveResult>>,
    has_last_save_failed: bool,
    changes: watch::Sender<()>,
}

impl Driver {
    /// Loads the saved keys, and returns the signal that wakes those who wait for them.
    pub(crate) fn enable_shared_keys(&mut self, data_dir: Option<&Path>) -> watch::Receiver<()> {
        let store = data_dir.map(|dir| SharedStore::load(dir, &self.core.config().cluster));
        let saved = store.as_ref().map_or(Some(Vec::new()), SharedStore::loaded_records);
        self.core.enable_shared_keys(self.clock.now(), saved);
        if let Some(store) = &store {
            for warning in &store.warnings {
                tracing::warn!("{warning}");
            }
            self.stats.custom_warnings.insert("tidings/shared".to_owned(), store.warnings.clone());
        }
        self.shared_keys.store = store;
        self.shared_keys.changes.subscribe()
    }

    pub(super) fn flush_shared_keys(&mut self) {
        self.stats.shared_warnings.sample(&self.core);
        if self.core.poll_shared_change() {
            self.shared_keys.changes.send_replace(());
        }
        if let Some(records) = self.core.poll_shared_save()
            && let Some(mut store) = self.shared_keys.store.take()
        {
            self.shared_keys.save_task = Some(tokio::task::spawn_blocking(move || {
                let result = store.save(records);
                (store, result)
            }));
        }
    }

    pub(super) fn on_shared_keys_saved(&mut self, (store, result): SaveResult) {
        self.shared_keys.store = Some(store);
        self.core.handle_shared_saved(self.clock.now(), result.is_ok());
        let had_failed = std::mem::replace(&mut self.shared_keys.has_last_save_failed, result.is_err());
        match result {
            Err(error) if !had_failed => {
                tracing::error!(%error, "cannot save the shared keys to the data directory");
            }
            Ok(()) if had_failed => tracing::info!("saving the shared keys works again"),
            Ok(()) | Err(_) => {}
        }
    }
}
