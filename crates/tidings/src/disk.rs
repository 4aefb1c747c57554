//! The data directory, which holds everything that survives a restart: a snapshot of the state plus a
//! write-ahead journal.
//!
//! The full state is kept in two **slots**: files that are overwritten in place, one after the other, each
//! with a sequence number and a checksum. The newest intact slot is used. Later changes are appended to the
//! **journal**. When the journal is full, the full state is written again and a new journal starts.
//!
//! The only copy of the newest state is therefore never overwritten. A kill, a power cut, a full disk or a
//! torn sector can damage the data being written, but the previous state remains. Nothing depends on the
//! order in which a file system persists renames and directory entries. The files of a node's own state never
//! shrink, so a full disk still has room for a state that is no larger than an earlier one, provided that the file
//! system writes in place.
//!
//! # Damage
//! - Both slots hold the same state, so one damaged slot loses nothing.
//! - An unreadable slot counts as damaged if the other slot is intact. Otherwise the node refuses to start.
//! - An unreadable journal is quarantined (renamed). The node starts from the slots and reports the loss.
//! - If no slot is intact, the damaged slots are quarantined and reported, and the node starts as on an empty
//!   disk. Its generation then comes from the wall clock and from what other nodes remember about it.
//! - Slots that are older than the journal or its count are used, and the loss is reported.
//! - Missing or empty slots are reported too, unless no other file shows that the directory has been used.
//!
//! # Other files
//! The files `peers`, `members`, `departed` and `gone-seeds` hold the addresses and the names of other nodes, and
//! are only hints for the next start. Each is written to a temporary file and then renamed over the old one.
//!
//! # Design
//! An embedded database would also work, but it would add its own pages and format for a single value that is
//! always read in full.

mod damage_report;
#[cfg(test)]
mod fake;
pub(crate) mod file_formats;
pub(crate) mod file_system;
pub mod fsync;
mod journal;
mod lock;
pub mod permissions;
mod preflight_check;
pub mod secret_file;
pub(crate) mod state_format;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod vanished_files;

use std::fs::TryLockError;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use tidings_core::{NodeName, SavedState};

use crate::error::Error;
pub(crate) use damage_report::DamageReport;
use damage_report::RecoverableDamage;
pub(crate) use file_system::{FileSystem, OsDirectory};
use file_system::{add_file_name_context, indicates_damaged_file};
pub(crate) use journal::JOURNAL_FILE;
use journal::{Journal, JournalIntegrity};
use lock::DirectoryLock;
pub use preflight_check::saved_node_name;
pub(crate) use preflight_check::{check_data_dir_free, check_data_dir_usable};
use state_format::{EncodeState, StateFormat};
use vanished_files::SavedCopy;

pub(crate) const STATE_SLOT_FILES: [&str; 2] = ["state-0", "state-1"];
pub(crate) const PEER_ADDRESSES_FILE: &str = "peers";
const MEMBER_NAMES_FILE: &str = "members";
const DEPARTED_NAMES_FILE: &str = "departed";
const GONE_SEEDS_FILE: &str = "gone-seeds";
/// An empty file that stands for a whole store without any shared key.
pub(crate) const EMPTY_STORE_FILE: &str = "empty-store";
/// An empty file that shows that no run has finished its start since the state was lost or first saved.
const STARTING_FILE: &str = "starting";
const NODE_LIST_TEMP_FILE: &str = "peers.new";
pub(crate) const LOCK_FILE: &str = "lock";
/// The bytes to reserve for encoding overhead each time a set of changes is appended to the journal. The
/// node's name and the changes themselves (whose size the protocol core estimates) are counted separately.
const CHANGE_SET_OVERHEAD_BYTES: usize = 64;
/// The start of the name of a subdirectory with shared keys. Eight hexadecimal digits follow it.
pub(crate) const SHARED_MAP_DIR_PREFIX: &str = "shared-";
/// The directory within that subdirectory which has the slots and the journal.
pub(crate) const STORE_FILES_DIR: &str = "store";

pub(crate) fn is_shared_map_dir(name: &str) -> bool {
    let hash = name.strip_prefix(SHARED_MAP_DIR_PREFIX);
    hash.is_some_and(|hash| hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// A node's data directory, or its subdirectory for shared keys.
#[derive(Debug)]
pub(crate) struct Disk<S = SavedState> {
    dir: PathBuf,
    files: Box<dyn FileSystem>,
    node_name: NodeName,
    write_position: Mutex<NextWritePosition>,
    /// `None` until [`save_own_state`](Self::save_own_state) has succeeded.
    own_state: Mutex<Option<SavedCopy>>,
    was_restored: AtomicBool,
    lock: Option<DirectoryLock>,
    format: PhantomData<fn() -> S>,
}

/// The position of the next write: which of the two state files (slots) is next, and where the journal ends.
#[derive(Debug, Default)]
struct NextWritePosition {
    /// The index of the state file (slot) to overwrite next. Invariant: this slot never holds the only copy
    /// of the newest state.
    next_state_slot: usize,
    /// The sequence number of the latest snapshot of the state.
    snapshot_sequence: u64,
    /// The journal to which changes are appended. `None` if the full state must be written first.
    journal: Option<Journal>,
    /// Whether a file was found missing, and the full state has not been saved since.
    has_vanished_files: bool,
}

/// The data that the node's previous incarnation left in the data directory.
#[derive(Debug, Default)]
pub(crate) struct RecoveredState<S = SavedState> {
    /// The saved state, or `None` if neither of the two state files is intact.
    pub(crate) saved_state: Option<S>,
    pub(crate) peers: SavedPeers,
    /// The damage that was found while reading the files.
    pub(crate) damage: DamageReport,
}

/// The other nodes, as saved in the data directory for the next start.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedPeers {
    pub(crate) addresses: Vec<SocketAddr>,
    /// The live and unreachable nodes.
    pub(crate) members: Vec<NodeName>,
    /// The nodes that have only just left, and so may be restarting together with this node.
    pub(crate) departed: Vec<NodeName>,
    /// The seed addresses whose nodes have left or were removed.
    pub(crate) gone_seeds: Vec<SocketAddr>,
    /// Whether this node has agreed with its peers that there are no shared keys.
    pub(crate) has_empty_store: bool,
    /// Whether this node began without saved state, and has yet to get back what its cluster knows.
    pub(crate) is_starting: bool,
}

/// The decoded contents of the newest intact slot (one of the two files that hold the full state).
struct NewestStateSlot<S> {
    index: usize,
    snapshot_sequence: u64,
    node_name: NodeName,
    saved_state: S,
}

/// The result of reading both slots, the two files that each hold a copy of the full state.
struct StateSlotScan<S> {
    newest: Option<NewestStateSlot<S>>,
    intact_slot_count: usize,
    damaged_files: Vec<&'static str>,
}

impl<S: StateFormat> RecoveredState<S> {
    /// Returns whether acknowledged writes may be missing from the state that `disk` has yielded.
    pub(crate) fn has_lost_writes(&self, disk: &Disk<S>) -> bool {
        self.saved_state.is_none() && disk.has_been_used() || !self.damage.lost_write_warnings().is_empty()
    }
}

impl<S: StateFormat> Disk<S> {
    /// Opens and locks the data directory `dir` for the node `name`, creating it if necessary, and recovers
    /// the saved data. A state that was saved under `former_name` is accepted as this node's own.
    pub(crate) fn open(
        dir: &Path,
        name: &NodeName,
        former_name: Option<&NodeName>,
    ) -> Result<(Self, RecoveredState<S>), Error> {
        let data_dir_error = |source| Error::DataDir { path: dir.to_owned(), source };
        file_system::create_dir_durably(dir, fsync::sync_dir).map_err(data_dir_error)?;
        let lock = DirectoryLock::acquire(dir).map_err(|error| match error {
            TryLockError::WouldBlock => Error::DataDirInUse { path: dir.to_owned() },
            TryLockError::Error(source) => data_dir_error(source),
        })?;
        permissions::restrict(dir, &[]);
        Self::from_files(Box::new(OsDirectory(dir.to_owned())), dir, name, former_name, Some(lock))
    }

    /// Recovers the saved data from `files`, which gives access to the files in the directory `dir`.
    fn from_files(
        files: Box<dyn FileSystem>,
        dir: &Path,
        name: &NodeName,
        former_name: Option<&NodeName>,
        lock: Option<DirectoryLock>,
    ) -> Result<(Self, RecoveredState<S>), Error> {
        let data_dir_error = |source| Error::DataDir { path: dir.to_owned(), source };
        let disk = Self { files, lock, ..Self::unlocked(dir, name.clone()) };
        let slot_scan = disk.scan_state_slots().map_err(data_dir_error)?;
        if let Some(NewestStateSlot { node_name: owner, .. }) = &slot_scan.newest
            && owner != name
            && former_name != Some(owner)
        {
            return Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() });
        }
        let mut damage = DamageReport::default();
        let saved = disk.recover_state(slot_scan, &mut damage).map_err(data_dir_error)?;
        let peers = SavedPeers {
            addresses: disk.load_addresses(PEER_ADDRESSES_FILE, &mut damage).map_err(data_dir_error)?,
            members: disk.load_node_names(MEMBER_NAMES_FILE, &mut damage),
            departed: disk.load_node_names(DEPARTED_NAMES_FILE, &mut damage),
            gone_seeds: disk.load_addresses(GONE_SEEDS_FILE, &mut damage).map_err(data_dir_error)?,
            has_empty_store: !disk.files.is_missing(EMPTY_STORE_FILE),
            is_starting: !disk.files.is_missing(STARTING_FILE),
        };
        disk.create_missing_files().map_err(data_dir_error)?;
        Ok((disk, RecoveredState { saved_state: saved, peers, damage }))
    }

    /// Replaces the saved state with `state`, which is durable once this returns. On failure, the disk holds
    /// either the old state or the new one.
    pub(crate) fn save(&self, state: &S) -> io::Result<()>
    where
        S: EncodeState,
    {
        let mut write_position = self.lock_write_position();
        let sequence = write_position.snapshot_sequence + 1;
        let mut state_len = 0;
        write_position.journal = None;
        if write_position.has_vanished_files {
            self.lock.as_ref().map_or(Ok(()), DirectoryLock::renew)?;
            // A remaining slot is the only copy, so it is overwritten last.
            if let Some(index) = STATE_SLOT_FILES.iter().position(|file| self.files.is_missing(file)) {
                write_position.next_state_slot = index;
            }
            self.create_missing_files()?;
        }
        for _ in STATE_SLOT_FILES {
            let (body_len, body) = state.encode(&self.node_name);
            let slot = &mut file_formats::encode_state_slot(sequence, body_len, body);
            self.files.write_chunks(STATE_SLOT_FILES[write_position.next_state_slot], 0, slot)?;
            state_len = body_len;
            write_position.next_state_slot = 1 - write_position.next_state_slot;
        }
        write_position.snapshot_sequence = sequence;
        write_position.journal = Journal::create(&*self.files, sequence, state_len).ok();
        if std::mem::take(&mut write_position.has_vanished_files) {
            self.was_restored.store(true, Ordering::Relaxed);
        }
        if let Some(lock) = &self.lock {
            lock.mark_directory_used(write_position.journal.as_ref().is_some_and(Journal::is_preallocated));
        }
        Ok(())
    }

    /// Cuts the files to what a state of `state_len` bytes needs, with some room to grow. That state must have just
    /// been [saved](Self::save).
    pub(crate) fn release_unused_space(&self, state_len: usize) -> io::Result<()> {
        let max_len = state_len + state_len / 8 + journal::MIN_JOURNAL_BYTES;
        for file in STATE_SLOT_FILES.into_iter().chain([JOURNAL_FILE]) {
            if self.files.len(file)? > max_len {
                OsDirectory(self.dir.clone()).open_for_writing(file)?.set_len(max_len as u64)?;
            }
        }
        Ok(())
    }

    /// Returns whether the slots are much larger than a state of `state_len` bytes needs.
    pub(crate) fn has_unused_space(&self, state_len: usize) -> bool {
        let max_len = state_len + state_len / 4 + journal::MIN_JOURNAL_BYTES;
        self.files.len(STATE_SLOT_FILES[0]).is_ok_and(|len| len > max_len)
    }

    /// Merges the journal's changes, if any, into a new snapshot of the full state. Files that were damaged while the
    /// node ran are left untouched, so that the next start reports the damage.
    pub(crate) fn compact_journal(&self) -> io::Result<()>
    where
        S: EncodeState,
    {
        if self.lock_write_position().journal.as_ref().is_none_or(Journal::is_empty) {
            return Ok(());
        }
        self.save(&self.read_intact_state()?)
    }

    /// Returns how many bytes of changes the journal can still take. Zero means that the full state must be
    /// saved.
    pub(crate) fn remaining_journal_bytes(&self) -> usize {
        let overhead_bytes = self.node_name.as_str().len() + CHANGE_SET_OVERHEAD_BYTES;
        // The caller must not wait for a disk that hangs while vanished files are restored.
        let Ok(write_position) = self.write_position.try_lock() else { return 0 };
        write_position
            .journal
            .as_ref()
            .map_or(0, |journal| journal.remaining_capacity().saturating_sub(overhead_bytes))
    }

    /// Appends `changes` to the journal, where they are durable once this returns. On failure, the disk holds
    /// either the old state or the new one, and the next save must write the full state.
    pub(crate) fn save_changes(&self, changes: &S::Changes) -> io::Result<()>
    where
        S: EncodeState,
    {
        let mut write_position = self.lock_write_position();
        let mut journal = write_position.journal.take().ok_or(io::ErrorKind::InvalidInput)?;
        journal.append(&*self.files, &S::encode_changes(&self.node_name, changes))?;
        write_position.journal = Some(journal);
        Ok(())
    }

    /// Returns the state in `dir` without changing or locking any file, or `None` if nothing was ever saved there. Its
    /// node may be running, or may have been interrupted in a write. Fails if a completed write may be missing.
    pub(crate) fn inspect_completed_writes(dir: &Path, node_name: NodeName) -> io::Result<Option<S>> {
        // A save that runs at the same time can look like damage.
        const MAX_ATTEMPTS: usize = 5;
        let disk = Self::unlocked(dir, node_name);
        for _ in 0..MAX_ATTEMPTS {
            let has_been_used = disk.has_been_used();
            let sequences = disk.peek_slot_sequences();
            // The other slot matters only if this one is damaged, or is just being written.
            let latest = usize::from(sequences[1] > sequences[0]);
            let newest = match disk.scan_slots([latest]) {
                Ok(StateSlotScan { newest: Some(newest), .. }) => Some(newest),
                Ok(_) | Err(_) => disk.scan_state_slots()?.newest,
            };
            let Some(NewestStateSlot { snapshot_sequence, saved_state, .. }) = newest else {
                if has_been_used {
                    continue;
                }
                return Ok(None);
            };
            let journal = disk.files.read(JOURNAL_FILE)?.unwrap_or_default();
            let (state, integrity) = journal::replay(&*disk.files, &journal, snapshot_sequence, saved_state);
            if disk.peek_slot_sequences() == sequences && !matches!(integrity, JournalIntegrity::RecordsLost)
            {
                return Ok(Some(state));
            }
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "the saved state is damaged"))
    }

    fn peek_slot_sequences(&self) -> [Option<u64>; 2] {
        STATE_SLOT_FILES.map(|file| {
            file_formats::peek_slot_sequence(
                &self.files.read_start(file, file_formats::SLOT_HEADER_BYTES).ok()??,
            )
        })
    }

    fn unlocked(dir: &Path, node_name: NodeName) -> Self {
        Self {
            dir: dir.to_owned(),
            files: Box::new(OsDirectory(dir.to_owned())),
            node_name,
            write_position: Mutex::default(),
            own_state: Mutex::default(),
            was_restored: AtomicBool::new(false),
            lock: None,
            format: PhantomData,
        }
    }

    /// Returns whether a save has ever been completed in this directory.
    pub(crate) fn has_been_used(&self) -> bool {
        [LOCK_FILE, JOURNAL_FILE, journal::RECORD_COUNT_FILE, PEER_ADDRESSES_FILE, MEMBER_NAMES_FILE]
            .into_iter()
            .any(|file| self.files.len(file).is_ok_and(|len| len > 0))
    }

    fn read_intact_state(&self) -> io::Result<S> {
        let damage_error = |message| io::Error::new(io::ErrorKind::InvalidData, message);
        let newest = self
            .scan_state_slots()?
            .newest
            .ok_or_else(|| damage_error("both copies of the saved state are damaged"))?;
        let journal =
            self.files.read(JOURNAL_FILE).map_err(add_file_name_context(JOURNAL_FILE))?.unwrap_or_default();
        match journal::replay(&*self.files, &journal, newest.snapshot_sequence, newest.saved_state) {
            (saved, JournalIntegrity::Intact) => Ok(saved),
            (_, JournalIntegrity::TornEnd | JournalIntegrity::RecordsLost) => {
                Err(damage_error("the journal (the log of recent writes) is damaged"))
            }
        }
    }

    fn lock_write_position(&self) -> MutexGuard<'_, NextWritePosition> {
        self.write_position.lock().expect("saving does not panic")
    }

    /// Saves all lists of other nodes.
    pub(crate) fn save_peers(&self, peers: &SavedPeers) -> io::Result<()> {
        // This list comes first, so that a crash cannot leave a departed node in neither.
        if peers.departed.is_empty() {
            self.files.remove(DEPARTED_NAMES_FILE)?;
        } else {
            self.save_node_names(DEPARTED_NAMES_FILE, &peers.departed)?;
        }
        if peers.gone_seeds.is_empty() {
            self.files.remove(GONE_SEEDS_FILE)?;
        } else {
            self.save_addresses(GONE_SEEDS_FILE, &peers.gone_seeds)?;
        }
        if peers.has_empty_store {
            self.files.write(EMPTY_STORE_FILE, 0, b"")?;
        } else {
            self.files.remove(EMPTY_STORE_FILE)?;
        }
        self.save_node_names(MEMBER_NAMES_FILE, &peers.members)?;
        self.save_addresses(PEER_ADDRESSES_FILE, &peers.addresses)?;
        if peers.is_starting { Ok(()) } else { self.files.remove(STARTING_FILE) }
    }

    /// Sets [`SavedPeers::is_starting`]. Call this before the first save of the state.
    pub(crate) fn mark_as_starting(&self) -> io::Result<()> {
        self.files.write(STARTING_FILE, 0, b"").and_then(|()| self.files.sync_directory())
    }

    /// Saves the addresses of other nodes.
    fn save_addresses(&self, file: &str, peers: &[SocketAddr]) -> io::Result<()> {
        // A crash may have left a longer temporary file, and `write` does not truncate.
        self.files.remove(NODE_LIST_TEMP_FILE)?;
        self.files.write(
            NODE_LIST_TEMP_FILE,
            0,
            &file_formats::encode_checksummed_file(&file_formats::encode_peer_addresses(peers)),
        )?;
        self.files.rename(NODE_LIST_TEMP_FILE, file)?;
        self.files.sync_directory()
    }

    /// Saves the names of other nodes.
    fn save_node_names(&self, file: &str, names: &[NodeName]) -> io::Result<()> {
        let text: String = names.iter().map(|name| format!("{name}\n")).collect();
        self.files.remove(NODE_LIST_TEMP_FILE)?;
        self.files.write(NODE_LIST_TEMP_FILE, 0, &file_formats::encode_checksummed_file(text.as_bytes()))?;
        self.files.rename(NODE_LIST_TEMP_FILE, file)
    }

    /// Loads the saved names of other nodes. A damaged file counts as empty, because the names serve only to
    /// report missing nodes in the status.
    fn load_node_names(&self, file: &'static str, damage: &mut DamageReport) -> Vec<NodeName> {
        let Some(bytes) = self.read_node_list(file, damage) else { return Vec::new() };
        let Some(text) =
            file_formats::decode_checksummed_file(&bytes).and_then(|text| std::str::from_utf8(text).ok())
        else {
            self.on_node_list_read_error(file, &io::ErrorKind::InvalidData.into(), damage);
            return Vec::new();
        };
        text.lines().filter_map(|name| NodeName::new(name).ok()).collect()
    }

    /// Reads a saved list of other nodes: the file `peers` (their addresses) or `members` (their names).
    /// Returns `None` if the file is missing or unreadable.
    fn read_node_list(&self, file: &'static str, damage: &mut DamageReport) -> Option<Vec<u8>> {
        self.files
            .read(file)
            .inspect_err(|error| self.on_node_list_read_error(file, error, damage))
            .ok()
            .flatten()
    }

    fn on_node_list_read_error(&self, file: &'static str, error: &io::Error, damage: &mut DamageReport) {
        if indicates_damaged_file(error) {
            // If the rename fails, the file is reported again at the next start, unless a new list has
            // replaced it by then.
            let _ = self.quarantine_file(file);
        }
        damage
            .recoverable_damage
            .push(RecoverableDamage::UnusableNodeListFile { file, error: error.to_string() });
    }

    /// Reads both state files (slots) without modifying them. Fails if one slot is unreadable and the other
    /// is not intact, because the unreadable slot may hold the state.
    fn scan_state_slots(&self) -> io::Result<StateSlotScan<S>> {
        self.scan_slots(0..STATE_SLOT_FILES.len())
    }

    fn scan_slots(&self, indexes: impl IntoIterator<Item = usize>) -> io::Result<StateSlotScan<S>> {
        let mut slot_scan = StateSlotScan { newest: None, intact_slot_count: 0, damaged_files: Vec::new() };
        let mut read_error = None;
        let mut newest_checksum = 0;
        for index in indexes {
            let file = STATE_SLOT_FILES[index];
            let bytes = self.files.read(file).unwrap_or_else(|error| {
                read_error = Some(add_file_name_context(file)(error));
                None
            });
            let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { continue };
            let Some((snapshot_sequence, body)) = file_formats::decode_state_slot(&bytes) else {
                slot_scan.damaged_files.push(file);
                continue;
            };
            let checksum = crc32fast::hash(body);
            // The slots are normally equal, and decoding a large state takes time.
            if let Some(newest) = &mut slot_scan.newest
                && (newest.snapshot_sequence, newest_checksum) == (snapshot_sequence, checksum)
            {
                newest.index = index;
            } else if let Some((node_name, saved_state)) = S::decode(body) {
                if slot_scan
                    .newest
                    .as_ref()
                    .is_none_or(|newest| snapshot_sequence >= newest.snapshot_sequence)
                {
                    slot_scan.newest =
                        Some(NewestStateSlot { index, snapshot_sequence, node_name, saved_state });
                    newest_checksum = checksum;
                }
            } else {
                slot_scan.damaged_files.push(file);
                continue;
            }
            slot_scan.intact_slot_count += 1;
        }
        match read_error {
            Some(error) if slot_scan.newest.is_none() => Err(error),
            Some(_) | None => Ok(slot_scan),
        }
    }

    /// Returns the newest intact state with the journal's changes applied. If neither state file is intact,
    /// moves the damaged files aside and returns `None`.
    fn recover_state(&self, slot_scan: StateSlotScan<S>, damage: &mut DamageReport) -> io::Result<Option<S>> {
        let journal_contents = self.read_journal(damage)?;
        let journal = journal_contents.as_deref().unwrap_or_default();
        // The next snapshot must not look older than a count that a power cut brings back.
        let latest_sequence = journal::latest_sequence(&*self.files, journal);
        self.lock_write_position().snapshot_sequence = latest_sequence;
        let Some(NewestStateSlot {
            index: slot_index, snapshot_sequence: sequence, saved_state: saved, ..
        }) = slot_scan.newest
        else {
            if slot_scan.damaged_files.is_empty() && self.has_been_used() {
                damage.recoverable_damage.push(RecoverableDamage::MissingState);
            }
            for file in slot_scan.damaged_files {
                damage.quarantined_files.push(self.quarantine_file(file)?);
            }
            journal::zero_if_from_other_snapshot(&*self.files, journal, 0)
                .map_err(add_file_name_context(JOURNAL_FILE))?;
            return Ok(None);
        };
        if slot_scan.intact_slot_count < STATE_SLOT_FILES.len() {
            damage.recoverable_damage.push(RecoverableDamage::DamagedStateSlot);
        }
        *self.lock_write_position() = NextWritePosition {
            next_state_slot: 1 - slot_index,
            snapshot_sequence: sequence.max(latest_sequence),
            ..NextWritePosition::default()
        };
        if journal_contents.is_none() {
            return Ok(Some(saved));
        }
        let (saved, integrity) = journal::replay(&*self.files, journal, sequence, saved);
        match integrity {
            JournalIntegrity::Intact => {}
            JournalIntegrity::TornEnd => damage.recoverable_damage.push(RecoverableDamage::DamagedJournalEnd),
            JournalIntegrity::RecordsLost => {
                damage.recoverable_damage.push(RecoverableDamage::LostJournalRecords);
            }
        }
        journal::zero_if_from_other_snapshot(&*self.files, journal, sequence)
            .map_err(add_file_name_context(JOURNAL_FILE))?;
        Ok(Some(saved))
    }

    /// Returns the contents of the journal. If the journal is unreadable, quarantines it and returns `None`.
    fn read_journal(&self, damage: &mut DamageReport) -> io::Result<Option<Vec<u8>>> {
        // The read is retried because giving up loses acknowledged writes, and a second attempt often
        // succeeds on network storage.
        let read_result = self.files.read(JOURNAL_FILE).or_else(|error| {
            let bytes = self.files.read(JOURNAL_FILE)?;
            damage
                .recoverable_damage
                .push(RecoverableDamage::JournalReadRetried { error: error.to_string() });
            Ok(bytes)
        });
        match read_result {
            Ok(bytes) => Ok(Some(bytes.unwrap_or_default())),
            Err(error) if indicates_damaged_file(&error) => {
                let quarantined_as = self.quarantine_file(JOURNAL_FILE)?;
                damage
                    .recoverable_damage
                    .push(RecoverableDamage::UnreadableJournal { error: error.to_string(), quarantined_as });
                Ok(None)
            }
            Err(error) => Err(add_file_name_context(JOURNAL_FILE)(error)),
        }
    }

    /// Creates the two state files (slots) and the journal if they are missing, so that no later save needs
    /// to sync the directory.
    fn create_missing_files(&self) -> io::Result<()> {
        for file in STATE_SLOT_FILES.into_iter().chain([JOURNAL_FILE]) {
            self.files.write(file, 0, b"").map_err(add_file_name_context(file))?;
        }
        self.files.sync_directory()
    }

    fn load_addresses(&self, file: &'static str, damage: &mut DamageReport) -> io::Result<Vec<SocketAddr>> {
        let Some(bytes) = self.read_node_list(file, damage) else { return Ok(Vec::new()) };
        let peers =
            file_formats::decode_checksummed_file(&bytes).and_then(file_formats::decode_peer_addresses);
        if peers.is_none() {
            damage.quarantined_files.push(self.quarantine_file(file)?);
        }
        Ok(peers.unwrap_or_default())
    }

    /// Moves a damaged file aside by renaming it, and returns its new path.
    fn quarantine_file(&self, file: &str) -> io::Result<PathBuf> {
        let timestamp_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let quarantine_name = format!("{file}.damaged-{timestamp_ms}");
        self.files.rename(file, &quarantine_name).map_err(add_file_name_context(file))?;
        Ok(self.dir.join(quarantine_name))
    }
}
