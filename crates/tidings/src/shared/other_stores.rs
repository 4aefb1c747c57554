//! Takes over the shared keys that other nodes of this machine have saved.

use std::path::PathBuf;
use std::time::Duration;

use tidings_core::SharedEntry;

use super::{SharedKeys, store};
use crate::disk::{EMPTY_STORE_FILE, check_data_dir_free};
use crate::driver::Driver;
use crate::error::Error;

const SAVE_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Merged {
    /// The number of names in the other store, including deleted ones.
    pub name_count: usize,
    /// Whether this node now has all of it. A store refuses implausible stamps, and merges that are too large.
    pub is_complete: bool,
}

/// Carries out [`SharedKeys::merge_saved`].
pub(super) async fn merge(keys: &SharedKeys, data_dir: PathBuf) -> Result<Merged, Error> {
    let cluster = keys.node.cluster().to_owned();
    let own = keys.snapshot()?.store;
    let read = move || {
        let saved = store::read_store_of_other_node(&data_dir, &cluster)?;
        let mut names = Vec::from_iter(saved.iter().map(SharedEntry::hash));
        names.sort_unstable();
        names.dedup();
        // Even an entry that changes nothing tells the node that it has a saved store.
        let news =
            Vec::from_iter(saved.iter().filter(|entry| !own.covers(entry)).chain(saved.first()).cloned());
        Ok::<_, Error>((news, names.len(), data_dir.join(EMPTY_STORE_FILE).exists()))
    };
    let (news, name_count, has_empty_store) = keys.run_blocking(read).await??;
    let entries = news.clone();
    let merge = move |driver: &mut Driver, now| {
        driver.core.merge_saved_shared(now, entries);
        if has_empty_store {
            driver.core.load_empty_shared_store(now);
        }
    };
    keys.node.run_in_driver(merge).await?;
    let own =
        keys.wait_for(|core| core.shared_store().filter(|_| !core.is_merging_shared()).cloned()).await?;
    let is_complete = keys.run_blocking(move || news.iter().all(|entry| own.covers(entry))).await?;
    Ok(Merged { name_count, is_complete })
}

/// Merges the store in `data_dir` like [`SharedKeys::merge_saved`], and deletes it once this node has saved all of it.
/// It stays if that fails, or if its node is running. The caller must keep that node from starting meanwhile.
pub async fn retire_saved(keys: &SharedKeys, data_dir: PathBuf) -> Result<(), Error> {
    let dir = data_dir.clone();
    let is_vacant = keys.run_blocking(move || check_data_dir_free(&dir).is_ok()).await?;
    if merge(keys, data_dir.clone()).await?.is_complete && is_vacant && wait_for_save(keys).await? {
        let cluster = keys.node.cluster().to_owned();
        if let Err(error) = keys.run_blocking(move || store::delete_store(&data_dir, &cluster)).await? {
            tracing::debug!(%error, "cannot delete the shared keys of a stopped node");
        }
    }
    Ok(())
}

/// Waits until the disk has all that the store has now. Returns false if there is no disk, or if it fails or hangs.
async fn wait_for_save(keys: &SharedKeys) -> Result<bool, Error> {
    let Some(mark) = keys.node.inspect_state(|view| view.core.shared_save_mark()).await? else {
        return Ok(false);
    };
    loop {
        if let Some(is_saved) =
            keys.node.inspect_state(move |view| view.core.shared_save_outcome(mark)).await?
        {
            return Ok(is_saved);
        }
        keys.node.runtime().sleep(SAVE_POLL_INTERVAL).await?;
    }
}
