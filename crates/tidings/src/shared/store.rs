//! Saves the shared keys in a subdirectory of the data directory.
//!
//! The subdirectory's name contains a hash of the cluster's name, so a node that moves to another cluster does not
//! bring its store along. The store has the same slots and journal as the node's own state, one level further down,
//! where the previous release does not look.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tidings_core::{SharedEntry, SharedRecord, SharedSave, SharedStore};

use super::previous_files;
use crate::disk::state_format::{SharedEntries, store_owner};
use crate::disk::{
    Disk, FileSystem as _, JOURNAL_FILE, OsDirectory, SHARED_MAP_DIR_PREFIX as DIR_PREFIX, STATE_SLOT_FILES,
    STORE_FILES_DIR, fsync, permissions,
};
use crate::error::Error;

/// The file that keeps the remains of a damaged store from passing for the whole, until a complete one is saved.
const DAMAGE_MARKER: &str = "damaged";

/// The name of a store's directory while it is deleted. A part of a store would look like a damaged one.
const RETIRED_DIR: &str = "retired";

/// What a node found of the shared keys in its data directory. Of several findings, the last in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SavedMap {
    /// The node has no data directory.
    NoDataDir,
    /// No map was ever saved there.
    Absent,
    /// There is a map of this cluster. It is empty if the operator has accepted the loss of all its records.
    Present,
    /// There is a map of a cluster with another name.
    OtherCluster,
    /// This cluster's map lacks some or all of its records.
    Damaged,
}

#[derive(Debug)]
pub(crate) struct StoreFiles {
    pub(crate) saved_map: SavedMap,
    dir: PathBuf,
    /// `None` until there is something to load or to save.
    disk: Option<Disk<SharedStore>>,
    /// What was intact in a store that could not be loaded whole, until the node has merged it.
    pub(crate) remains: Option<SharedStore>,
    /// Whether the saved entries are only the remains of a damaged store.
    is_incomplete: bool,
    /// The checksum of the previous release's files, as they were loaded.
    previous_checksum: Option<[u8; 4]>,
    /// The `save_count` at which the files could not be shrunk. Only a further save allows another attempt.
    unshrinkable_at: Option<u64>,
    /// The number of saves that have begun.
    pub(crate) save_count: u64,
    /// What the operator should know about the files that were found at startup.
    pub(crate) warnings: Vec<String>,
}

impl StoreFiles {
    /// Loads the store of `cluster`, which is `None` if it is lost. No fault of it keeps the node from starting.
    pub(crate) fn load(data_dir: &Path, cluster: &str) -> (Self, Option<SharedStore>) {
        // A crash may have interrupted `delete_store`.
        let _ = fs::remove_dir_all(data_dir.join(RETIRED_DIR));
        let dir = map_dir(data_dir, cluster);
        let warnings = other_maps(data_dir, &dir).map(|other| {
            format!(
                "{} has the shared keys of a cluster with another name, which are not used: pass that directory \
                 to `tidings shared import` if you need them, and then remove it and restart",
                other.display()
            )
        });
        let warnings: Vec<_> = warnings.collect();
        let own_map = if dir.exists() { SavedMap::Present } else { SavedMap::Absent };
        let saved_map = if warnings.is_empty() { own_map } else { SavedMap::OtherCluster };
        let mut files = Self {
            saved_map,
            dir,
            disk: None,
            remains: None,
            is_incomplete: false,
            previous_checksum: None,
            unshrinkable_at: None,
            save_count: 0,
            warnings,
        };
        let opened = if files.dir.exists() { files.open() } else { Ok(Some(SharedStore::default())) };
        let store = opened.unwrap_or_else(|error| {
            files.remains = Some(SharedStore::default());
            files.saved_map = SavedMap::Damaged;
            files
                .warnings
                .push(format!("cannot load the saved shared keys ({error}): check the disk, then restart"));
            None
        });
        (files, store)
    }

    /// Carries out `save`. The cost does not depend on the size of the store, unless the journal is full.
    pub(crate) fn save(&mut self, save: &SharedSave) -> io::Result<()> {
        self.save_count += 1;
        if self.disk.is_none() && self.remains.is_none() {
            self.open_empty()?;
        }
        self.restore_vanished_files(save.before())?;
        let disk =
            self.disk.as_ref().ok_or_else(|| io::Error::other("they could not be loaded at the start"))?;
        let changes = save.changes().map(|changes| changes.cloned().collect());
        if changes.is_none_or(|changes| disk.save_changes(&changes).is_err())
            && let Err(error) = self.save_all(disk, save.after())
        {
            // One of the two copies may be complete, and would apply the refused writes at the next start.
            let _ = self.save_all(disk, save.before().clone());
            return Err(error);
        }
        self.remains.take_if(|remains| remains.entries().all(|entry| save.before().covers(&entry)));
        // A node saves nothing until it has a peer's copy or an import, but a retry can be empty.
        if self.is_incomplete && !save.is_empty() {
            // If this fails, the next start only waits for a copy again.
            let files = OsDirectory(self.dir.clone());
            self.is_incomplete = files.remove(DAMAGE_MARKER).and_then(|()| files.sync_directory()).is_err();
        }
        Ok(())
    }

    /// Saves `store` if any of the files has been deleted. It must have all that they had.
    pub(crate) fn restore_vanished_files(&self, store: &SharedStore) -> io::Result<()> {
        let Some(disk) = self.disk.as_ref().filter(|disk| disk.has_vanished_files()) else { return Ok(()) };
        // The data directory itself is not created, because it may belong on a volume that is no longer mounted.
        for dir in [self.dir.clone(), self.dir.join(STORE_FILES_DIR)].into_iter().filter(|dir| !dir.exists())
        {
            permissions::private_dir().create(&dir)?;
            dir.parent().map_or(Ok(()), fsync::sync_dir)?;
        }
        self.save_all(disk, store.clone())
    }

    /// Saves `store` again if it has become much smaller than its files. It must have all that they have.
    pub(crate) fn shrink(&mut self, store: SharedStore) {
        let len = store.encoded_len();
        let is_whole = !store.is_empty() && self.remains.is_none();
        if let Some(disk) = self.disk.as_ref().filter(|disk| is_whole && disk.has_unused_space(len))
            && self.unshrinkable_at != Some(self.save_count)
        {
            // The next save reports a failing disk.
            let has_failed = self.save_all(disk, store).is_err() || disk.has_unused_space(len);
            self.unshrinkable_at = has_failed.then_some(self.save_count);
        }
    }

    fn save_all(&self, disk: &Disk<SharedStore>, mut store: SharedStore) -> io::Result<()> {
        if self.is_incomplete {
            let files = OsDirectory(self.dir.clone());
            files.write(DAMAGE_MARKER, 0, b"")?;
            files.sync_directory()?;
        }
        store.extend(self.remains.iter().flat_map(SharedStore::entries));
        disk.save(&store)?;
        // The store is saved, and the next full save repeats these steps if they fail.
        let _ = disk.release_unused_space(store.encoded_len());
        let _ = self.previous_checksum.map(|checksum| previous_files::mark_as_migrated(&self.dir, checksum));
        Ok(())
    }

    /// Creates the directory for the first save.
    fn open_empty(&mut self) -> io::Result<()> {
        // Keys that appeared only now are hidden from the node, but must not be overwritten.
        if let Some(store) = self.open().map_err(io::Error::other)?.filter(|store| !store.is_empty()) {
            self.remains = Some(store);
        }
        Ok(())
    }

    /// Opens the directory, and returns the store unless it is damaged. The remains are not used alone, because the
    /// node would deny the lost keys. They are saved again beside the marker, so that deleting it accepts the loss.
    fn open(&mut self) -> Result<Option<SharedStore>, Error> {
        let lacks_journal = lacks_journal(&self.dir);
        let (disk, recovered) =
            Disk::<SharedStore>::open(&self.dir.join(STORE_FILES_DIR), &store_owner(), None)?;
        // The warning below names the right remedy.
        if !recovered.damage.is_state_missing() {
            recovered.damage.log();
        }
        let mut is_damaged =
            lacks_journal || is_marked_as_damaged(&self.dir) || recovered.has_lost_writes(&disk);
        is_damaged |= recovered.saved_state.is_none() && previous_files::were_migrated(&self.dir);
        let mut store = recovered.saved_state.unwrap_or_default();
        if previous_files::exist(&self.dir) {
            let (previous, is_previous_damaged) = previous_files::recover(&self.dir)?;
            store.extend(previous.entries());
            is_damaged |= is_previous_damaged && previous_files::may_have_unmigrated_writes(&self.dir);
            self.previous_checksum = previous_files::checksum(&self.dir);
        }
        let store = if is_damaged {
            self.saved_map = SavedMap::Damaged;
            self.remains = Some(store);
            self.is_incomplete = true;
            self.warnings.push(format!(
                "the shared keys in {} were damaged, so writes that no other node has are lost: check the disk, get \
                 the keys from another node or a backup or else delete {} to accept the loss, and then restart this \
                 node",
                self.dir.display(),
                self.dir.join(DAMAGE_MARKER).display()
            ));
            // If this fails, the next start reports the damage again.
            let _ = self.save_all(&disk, SharedStore::default());
            None
        } else {
            Some(store)
        };
        self.disk = Some(disk);
        Ok(store)
    }
}

/// Returns the records in the `shared-` directory `dir`, which stays as it is. Fails if any may be missing.
pub fn read_saved_records(dir: &Path) -> io::Result<Vec<SharedRecord>> {
    let is_named_like_map =
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIR_PREFIX));
    let store = match inspect(dir) {
        // Any other directory would be reported as a damaged store.
        Err(error) if error.kind() == io::ErrorKind::InvalidData && !is_named_like_map => {
            SharedStore::default()
        }
        result => result?,
    };
    if store.is_empty() {
        return Err(io::Error::other(
            "it has no readable shared keys, which are saved in a directory named `shared-…`",
        ));
    }
    Ok(store.records("").cloned().collect())
}

/// Returns the entries of `cluster` in the data directory of another node, which may be running.
pub(super) fn read_store_of_other_node(data_dir: &Path, cluster: &str) -> Result<Vec<SharedEntry>, Error> {
    let dir = map_dir(data_dir, cluster);
    inspect(&dir).map_err(|source| Error::DataDir { path: dir, source })
}

/// Deletes the store of `cluster` in the data directory of a node that is not running.
pub(super) fn delete_store(data_dir: &Path, cluster: &str) -> io::Result<()> {
    let (dir, retired) = (map_dir(data_dir, cluster), data_dir.join(RETIRED_DIR));
    let _ = fs::remove_dir_all(&retired);
    if dir.exists() {
        fs::rename(dir, &retired)?;
        fsync::sync_dir(data_dir)?;
        fs::remove_dir_all(retired)?;
    }
    Ok(())
}

fn inspect<T: SharedEntries>(dir: &Path) -> io::Result<T> {
    let mut store = match Disk::<T>::inspect_completed_writes(&dir.join(STORE_FILES_DIR), store_owner())? {
        None if previous_files::were_migrated(dir) => {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the files in `store` are missing"));
        }
        _ if lacks_journal(dir) => {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the journal is missing"));
        }
        store => store.unwrap_or_default(),
    };
    match previous_files::inspect(dir) {
        Ok(previous) => store.extend(previous.entries()),
        Err(error) if previous_files::may_have_unmigrated_writes(dir) => {
            return Err(error);
        }
        Err(_) => {}
    }
    // The marker is written before the remains are saved, so it is checked after they are read.
    refuse_if_marked(dir).map(|()| store)
}

/// Returns whether the journal was deleted. It is created before the first save.
fn lacks_journal(dir: &Path) -> bool {
    let files = OsDirectory(dir.join(STORE_FILES_DIR));
    files.is_missing(JOURNAL_FILE)
        && STATE_SLOT_FILES.iter().any(|slot| files.len(slot).is_ok_and(|len| len > 0))
}

fn is_marked_as_damaged(dir: &Path) -> bool {
    dir.join(DAMAGE_MARKER).exists()
}

fn refuse_if_marked(dir: &Path) -> io::Result<()> {
    if is_marked_as_damaged(dir) {
        let reason =
            format!("the keys are damaged, and deleting the file `{DAMAGE_MARKER}` there uses what is left");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(())
}

fn map_dir(data_dir: &Path, cluster: &str) -> PathBuf {
    data_dir.join(format!("{DIR_PREFIX}{:08x}", crc32fast::hash(cluster.as_bytes())))
}

fn other_maps(data_dir: &Path, own_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let maps = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DIR_PREFIX));
    maps.map(|entry| entry.path()).filter(move |path| path != own_dir && path.is_dir())
}
