//! Saves the shared keys in a subdirectory of the data directory, which earlier releases leave alone.
//!
//! The subdirectory has the same slots and journal as the node's own state. Its name contains a hash of the
//! cluster's name, so a node that moves to another cluster does not bring its map along.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tidings_core::{Entry, NodeName, SavedChanges, SavedState, SharedRecord, Version};

use crate::disk::{
    Disk, FileSystem as _, OsDirectory, RecoveredState, SHARED_MAP_DIR_PREFIX as DIR_PREFIX, fsync,
    permissions,
};
use crate::error::Error;

/// The file that keeps the remains of a damaged map from passing for the whole map, until a complete one is saved.
const DAMAGE_MARKER: &str = "damaged";
/// The version of every saved entry. Records have their own order.
const VERSION: Version = Version(1);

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
pub(crate) struct SharedStore {
    pub(crate) saved_map: SavedMap,
    dir: PathBuf,
    /// `None` until there is something to load or to save.
    disk: Option<Disk>,
    records: BTreeMap<String, SharedRecord>,
    /// Whether the directory had a map that could not be loaded whole.
    has_lost_map: bool,
    /// Whether the saved records are only the remains of a damaged map.
    is_incomplete: bool,
    /// What the operator should know about the files that were found at startup.
    pub(crate) warnings: Vec<String>,
}

impl SharedStore {
    /// Loads the map of `cluster`. No fault of the map keeps the node from starting.
    pub(crate) fn load(data_dir: &Path, cluster: &str) -> Self {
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
        let mut store = Self {
            saved_map,
            dir,
            disk: None,
            records: BTreeMap::new(),
            has_lost_map: false,
            is_incomplete: false,
            warnings,
        };
        if store.dir.exists()
            && let Err(error) = store.open()
        {
            store.has_lost_map = true;
            store.saved_map = SavedMap::Damaged;
            store
                .warnings
                .push(format!("cannot load the saved shared keys ({error}): check the disk, then restart"));
        }
        store
    }

    /// Returns the loaded records, or `None` if they are lost.
    pub(crate) fn loaded_records(&self) -> Option<Vec<SharedRecord>> {
        (!self.has_lost_map).then(|| self.records.values().cloned().collect())
    }

    /// Returns the intact records of a damaged map, and nothing for any other map.
    pub(crate) fn remains(&self) -> Vec<SharedRecord> {
        if self.has_lost_map { self.records.values().cloned().collect() } else { Vec::new() }
    }

    /// Adds `records` to the saved map. The cost does not depend on the size of the map, unless the journal is full.
    pub(crate) fn save(&mut self, mut records: Vec<SharedRecord>) -> io::Result<()> {
        // Records that appeared only now would stay hidden from the node.
        if self.disk.is_none() && !self.has_lost_map {
            self.open().map_err(io::Error::other)?;
        }
        self.restore_vanished_files()?;
        let disk =
            self.disk.as_ref().ok_or_else(|| io::Error::other("they could not be loaded at the start"))?;
        // A node saves nothing until it has a peer's copy or an import, but a retry can be empty.
        let completes_map = self.is_incomplete && !records.is_empty();
        records.sort_unstable();
        records.retain(|record| self.records.get(record.name()) < Some(record));
        let changes = by_name(records);
        if disk.save_changes(&SavedChanges { state: to_state(&changes), dropped: Vec::new() }).is_err() {
            let mut all_records = self.records.clone();
            all_records.extend(changes.clone());
            if let Err(error) = disk.save(&to_state(&all_records)) {
                // One of the two copies may be complete, and would apply the refused writes at the next start.
                let _ = disk.save(&to_state(&self.records));
                return Err(error);
            }
        }
        self.records.extend(changes);
        if completes_map {
            // If this fails, the next start only waits for a copy again.
            let files = OsDirectory(self.dir.clone());
            self.is_incomplete = files.remove(DAMAGE_MARKER).and_then(|()| files.sync_directory()).is_err();
        }
        Ok(())
    }

    /// Saves the whole map again if any of its files has been deleted.
    pub(crate) fn restore_vanished_files(&self) -> io::Result<()> {
        let Some(disk) = self.disk.as_ref().filter(|disk| disk.has_vanished_files()) else { return Ok(()) };
        // The data directory itself is not created, because it may belong on a volume that is no longer mounted.
        if !self.dir.exists() {
            permissions::private_dir().create(&self.dir)?;
            self.dir.parent().map_or(Ok(()), fsync::sync_dir)?;
        }
        self.save_all(disk)
    }

    fn save_all(&self, disk: &Disk) -> io::Result<()> {
        if self.is_incomplete {
            let files = OsDirectory(self.dir.clone());
            files.write(DAMAGE_MARKER, 0, b"")?;
            files.sync_directory()?;
        }
        disk.save(&to_state(&self.records))
    }

    /// Opens the directory. What is left of a damaged map is not used alone, because the node would deny the
    /// lost keys. It is saved again beside the marker, so that deleting the marker accepts the loss.
    fn open(&mut self) -> Result<(), Error> {
        let (disk, RecoveredState { saved_state, damage, .. }) = Disk::open(&self.dir, &owner_name(), None)?;
        // The warning below names the right remedy.
        if !damage.is_state_missing() {
            damage.log();
        }
        let is_damaged = is_marked_as_damaged(&self.dir)
            || saved_state.is_none() && disk.has_been_used()
            || !damage.lost_write_warnings().is_empty();
        self.records = by_name(to_records(saved_state.unwrap_or_default()));
        if is_damaged {
            self.saved_map = SavedMap::Damaged;
            self.has_lost_map = true;
            self.is_incomplete = true;
            self.warnings.push(format!(
                "the shared keys in {} were damaged, so writes that no other node has are lost: check the disk, get \
                 the keys from another node or a backup or else delete {} to accept the loss, and then restart this \
                 node",
                self.dir.display(),
                self.dir.join(DAMAGE_MARKER).display()
            ));
            // If this fails, the next start reports the damage again.
            let _ = self.save_all(&disk);
        }
        self.disk = Some(disk);
        Ok(())
    }
}

/// Returns the records in the `shared-` directory `dir`, which stays as it is. Fails if any may be missing.
pub fn read_saved_records(dir: &Path) -> io::Result<Vec<SharedRecord>> {
    refuse_if_marked(dir)?;
    let is_named_like_map =
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIR_PREFIX));
    let records = match Disk::inspect(dir, owner_name()) {
        Ok(state) => to_records(state),
        // Any other directory would be reported as a damaged map.
        Err(error) if error.kind() == io::ErrorKind::InvalidData && !is_named_like_map => Vec::new(),
        Err(error) => return Err(error),
    };
    if records.is_empty() {
        return Err(io::Error::other(
            "it has no readable shared keys, which are saved in a directory named `shared-…`",
        ));
    }
    Ok(records)
}

/// Returns the records of `cluster` in the data directory of another node, which may be running.
pub(super) fn read_records_of_other_node(data_dir: &Path, cluster: &str) -> Result<Vec<SharedRecord>, Error> {
    let dir = map_dir(data_dir, cluster);
    // The marker is written before the remains are saved, so it is checked after they are read.
    match Disk::inspect_completed_writes(&dir, owner_name())
        .and_then(|state| refuse_if_marked(&dir).map(|()| state))
    {
        Ok(state) => Ok(state.map(to_records).unwrap_or_default()),
        Err(source) => Err(Error::DataDir { path: dir, source }),
    }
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

/// The map belongs to no node, so it stays valid if its node is renamed.
fn owner_name() -> NodeName {
    NodeName::new("shared").expect("the name is valid")
}

fn other_maps(data_dir: &Path, own_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let maps = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DIR_PREFIX));
    maps.map(|entry| entry.path()).filter(move |path| path != own_dir && path.is_dir())
}

fn by_name(records: Vec<SharedRecord>) -> BTreeMap<String, SharedRecord> {
    let mut by_name = BTreeMap::new();
    by_name.extend(records.into_iter().map(|record| (record.name().to_owned(), record)));
    by_name
}

fn to_state(records: &BTreeMap<String, SharedRecord>) -> SavedState {
    let entries = records
        .values()
        .map(SharedRecord::encode)
        .map(|(key, value)| (key, Entry::new(Some(value), VERSION)));
    SavedState { max: VERSION, entries: entries.collect(), ..SavedState::default() }
}

fn to_records(state: SavedState) -> Vec<SharedRecord> {
    let entries = state.entries.into_iter();
    entries.filter_map(|(key, entry)| SharedRecord::decode(key, entry.value?)).collect()
}
