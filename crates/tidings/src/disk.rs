//! The data directory: what survives a restart.
//!
//! The whole state is kept in two **slots**, which are written one after the other and in place, with a sequence number
//! and a checksum. The newest slot that is whole counts. What changed since then is in the **journal**. Once that is
//! full, the whole state is written again, and a new journal begins.
//!
//! So the newest state is never touched while the next one is written. A kill, a power cut, a full disk or a torn
//! sector can damage what is being written, but the state before it is still there. Nothing depends on the order in
//! which a file system makes renames and directories safe. No file gets shorter. So a full disk still has room for a
//! state that is no larger than an earlier one, if the file system writes in place.
//!
//! Both slots hold the same state. So a damaged one costs nothing.
//!
//! Releases up to 23e323f know no journal, and write only one slot for most writes. They read what this one left when it
//! stopped, since it writes the whole state then.
//!
//! A slot that cannot be read counts as damaged if the other one is whole. Otherwise the node does not start.
//! A journal that cannot be read is set aside, and the node starts from the slots and reports the loss.
//!
//! If no slot is whole, the damaged ones are set aside and reported, and the node begins as on an empty disk. Its
//! generation then follows from the wall clock, and from what other nodes still claim of it.
//!
//! The files `peers` and `members` have the addresses and the names of other nodes. They only help at the next start.
//! Each is written beside the old file, and then renamed over it.
//!
//! An embedded database would do as well. But it would bring pages and a format of its own, for one value that is always
//! read as a whole.

mod damage;
#[cfg(test)]
mod fake;
mod files;
mod format;
pub(crate) mod fsync;
mod journal;
mod preflight;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use tidings_core::{NodeName, SavedChanges, SavedState};

use crate::error::Error;
use crate::reservations::{Reservation, Resource};
pub(crate) use damage::DamageReport;
use damage::Recovery;
use files::{FileSystem, OsDirectory, is_file_damage, with_file_context};
use journal::{JOURNAL_FILE, Journal, JournalIntegrity};
pub(crate) use preflight::check_data_dir;

const SLOT_FILES: [&str; 2] = ["state-0", "state-1"];
const PEERS_FILE: &str = "peers";
const MEMBERS_FILE: &str = "members";
const TEMP_FILE: &str = "peers.new";
const LOCK_FILE: &str = "lock";
/// What changes take in the journal beside the node's name and what the core counts.
const CHANGES_OVERHEAD_BYTES: usize = 64;

/// A node's data directory.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    files: Box<dyn FileSystem>,
    node_name: NodeName,
    write_state: Mutex<WriteState>,
    /// A lock on the directory until the node stops, against other processes, and against other nodes of this process.
    _lock: Option<(File, Reservation)>,
}

/// Which slot is written next. Invariant: it is never the only slot with the newest state.
#[derive(Debug, Default)]
struct WriteState {
    next_slot: usize,
    /// The sequence number of the newest slot that is whole.
    sequence: u64,
    /// Where changes go. `None` if the whole state has to be written first.
    journal: Option<Journal>,
}

/// What an earlier life left.
#[derive(Debug, Default)]
pub(crate) struct RecoveredState {
    /// Its state, if a slot is whole.
    pub(crate) saved: Option<SavedState>,
    /// The addresses of other nodes.
    pub(crate) peers: Vec<SocketAddr>,
    /// The names of other nodes.
    pub(crate) members: Vec<NodeName>,
    /// What was wrong with the files.
    pub(crate) damage: DamageReport,
}

/// The newest slot that is whole.
struct NewestSlot {
    index: usize,
    sequence: u64,
    owner: NodeName,
    saved: SavedState,
}

/// What the two slots hold.
struct SlotScan {
    newest: Option<NewestSlot>,
    intact_count: usize,
    damaged_files: Vec<&'static str>,
}

/// The content of a slot.
enum SlotContent {
    Empty,
    Damaged,
    Intact(u64, NodeName, SavedState),
}

impl Disk {
    /// Opens `dir` for the node `name`, and creates it if it does not exist. What the node saved under its `former`
    /// name is still its own.
    pub(crate) fn open(
        dir: &Path,
        name: &NodeName,
        former: Option<&NodeName>,
    ) -> Result<(Self, RecoveredState), Error> {
        let failed = |source| Error::DataDir { path: dir.to_owned(), source };
        files::create_dir_durably(dir, fsync::sync_dir).map_err(failed)?;
        let lock = File::create(dir.join(LOCK_FILE)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(Error::DataDirInUse { path: dir.to_owned() }),
            Err(fs::TryLockError::Error(source)) => return Err(failed(source)),
        }
        let lock = (lock, Resource::directory(dir).reserve());
        Self::from_files(Box::new(OsDirectory(dir.to_owned())), dir, name, former, Some(lock))
    }

    /// Reads `files`, the files of the directory `dir`.
    fn from_files(
        files: Box<dyn FileSystem>,
        dir: &Path,
        name: &NodeName,
        former: Option<&NodeName>,
        lock: Option<(File, Reservation)>,
    ) -> Result<(Self, RecoveredState), Error> {
        let failed = |source| Error::DataDir { path: dir.to_owned(), source };
        let slots = Mutex::default();
        let disk =
            Self { dir: dir.to_owned(), files, node_name: name.clone(), write_state: slots, _lock: lock };
        let slots = disk.scan_slots().map_err(failed)?;
        if let Some(NewestSlot { owner, .. }) = &slots.newest
            && owner != name
            && former != Some(owner)
        {
            return Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() });
        }
        let mut damage = DamageReport::default();
        let saved = disk.recover_state(slots, &mut damage).map_err(failed)?;
        let peers = disk.load_peers(&mut damage).map_err(failed)?;
        let members = disk.load_members(&mut damage);
        disk.create_files().map_err(failed)?;
        let found = RecoveredState { saved, peers, members, damage };
        Ok((disk, found))
    }

    /// Saves the state `saved` in the place of the old one. Once this returns, `saved` is safe. If it fails, the disk
    /// has the old state or `saved`.
    pub(crate) fn save(&self, saved: &SavedState) -> io::Result<()> {
        let mut slots = self.lock_write_state();
        let body = format::encode_state(&self.node_name, saved);
        let sequence = slots.sequence + 1;
        slots.journal = None;
        for _ in SLOT_FILES {
            self.files.write(SLOT_FILES[slots.next_slot], 0, &format::encode_slot(sequence, &body))?;
            slots.next_slot = 1 - slots.next_slot;
        }
        slots.sequence = sequence;
        slots.journal = Journal::create(&*self.files, sequence, body.len()).ok();
        Ok(())
    }

    /// How many bytes of changes can be saved now. None if the whole state has to be.
    pub(crate) fn journal_capacity(&self) -> usize {
        let beside = self.node_name.as_str().len() + CHANGES_OVERHEAD_BYTES;
        self.lock_write_state()
            .journal
            .as_ref()
            .map_or(0, |journal| journal.remaining_capacity().saturating_sub(beside))
    }

    /// Saves what changed of the state that was saved last. Once this returns, it is safe. If it fails, the disk has the
    /// old state or the new one, and the whole state has to be saved next.
    pub(crate) fn save_changes(&self, changes: &SavedChanges) -> io::Result<()> {
        let mut slots = self.lock_write_state();
        let mut journal = slots.journal.take().ok_or(io::ErrorKind::InvalidInput)?;
        journal.append(&*self.files, &format::encode_changes(&self.node_name, changes))?;
        slots.journal = Some(journal);
        Ok(())
    }

    /// Writes the whole state if there are changes in the journal, which earlier releases do not read. Files that were
    /// damaged while the node ran are left as they are, so that the next start reports the damage.
    pub(crate) fn compact_journal(&self) -> io::Result<()> {
        if self.lock_write_state().journal.as_ref().is_none_or(Journal::is_empty) {
            return Ok(());
        }
        let damaged = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        let newest =
            self.scan_slots()?.newest.ok_or_else(|| damaged("both copies of the state are damaged"))?;
        let journal =
            self.files.read(JOURNAL_FILE).map_err(with_file_context(JOURNAL_FILE))?.unwrap_or_default();
        match journal::replay(&*self.files, &journal, newest.sequence, newest.saved) {
            (saved, JournalIntegrity::Intact) => self.save(&saved),
            (_, JournalIntegrity::TornEnd | JournalIntegrity::RecordsLost) => {
                Err(damaged("the journal is damaged"))
            }
        }
    }

    fn lock_write_state(&self) -> MutexGuard<'_, WriteState> {
        self.write_state.lock().expect("saving does not panic")
    }

    /// Saves the addresses of other nodes.
    pub(crate) fn save_peers(&self, peers: &[SocketAddr]) -> io::Result<()> {
        // A crash may have left a longer file, and writing does not make it shorter.
        self.files.remove(TEMP_FILE)?;
        self.files.write(TEMP_FILE, 0, &format::add_checksum(&format::encode_peers(peers)))?;
        self.files.rename(TEMP_FILE, PEERS_FILE)?;
        self.files.sync_directory()
    }

    /// Saves the names of other nodes.
    pub(crate) fn save_members(&self, names: &[NodeName]) -> io::Result<()> {
        let text: String = names.iter().map(|name| format!("{name}\n")).collect();
        self.files.remove(TEMP_FILE)?;
        self.files.write(TEMP_FILE, 0, &format::add_checksum(text.as_bytes()))?;
        self.files.rename(TEMP_FILE, MEMBERS_FILE)
    }

    /// The names of other nodes. The status needs them to say which nodes are missing, and nothing else does. So a
    /// damaged file counts as empty.
    fn load_members(&self, damage: &mut DamageReport) -> Vec<NodeName> {
        let Some(bytes) = self.read_node_list(MEMBERS_FILE, damage) else { return Vec::new() };
        let Some(text) = format::verify_checksum(&bytes).and_then(|text| std::str::from_utf8(text).ok())
        else {
            self.discard_node_list(MEMBERS_FILE, &io::ErrorKind::InvalidData.into(), damage);
            return Vec::new();
        };
        text.lines().filter_map(|name| NodeName::new(name).ok()).collect()
    }

    /// Reads `peers` or `members`. `None` if the file is missing or can't be read.
    fn read_node_list(&self, file: &'static str, damage: &mut DamageReport) -> Option<Vec<u8>> {
        self.files.read(file).inspect_err(|error| self.discard_node_list(file, error, damage)).ok().flatten()
    }

    fn discard_node_list(&self, file: &'static str, error: &io::Error, damage: &mut DamageReport) {
        if is_file_damage(error) {
            // A file that stays in place is reported again at the next start, unless a new list has replaced it by then.
            let _ = self.quarantine_file(file);
        }
        damage.recoveries.push(Recovery::UnusableNodeList { file, error: error.to_string() });
    }

    /// Reads both slots, and changes nothing. Fails if none is whole and one can't be read, since that one may be whole.
    fn scan_slots(&self) -> io::Result<SlotScan> {
        let mut slots = SlotScan { newest: None, intact_count: 0, damaged_files: Vec::new() };
        let mut unreadable = None;
        for (place, file) in SLOT_FILES.into_iter().enumerate() {
            match self.read_slot(file) {
                Ok(SlotContent::Intact(sequence, owner, saved)) => {
                    slots.intact_count += 1;
                    if slots.newest.as_ref().is_none_or(|newest| sequence >= newest.sequence) {
                        slots.newest = Some(NewestSlot { index: place, sequence, owner, saved });
                    }
                }
                Ok(SlotContent::Empty) => {}
                Ok(SlotContent::Damaged) => slots.damaged_files.push(file),
                Err(error) => unreadable = Some(with_file_context(file)(error)),
            }
        }
        match unreadable {
            Some(error) if slots.newest.is_none() => Err(error),
            Some(_) | None => Ok(slots),
        }
    }

    /// The newest state that is whole, with the changes in the journal. If there is none, the damaged slots are set aside.
    fn recover_state(&self, slots: SlotScan, damage: &mut DamageReport) -> io::Result<Option<SavedState>> {
        let readable = self.read_journal(damage)?;
        let journal = readable.as_deref().unwrap_or_default();
        let Some(NewestSlot { index: place, sequence, saved, .. }) = slots.newest else {
            for file in slots.damaged_files {
                damage.quarantined_files.push(self.quarantine_file(file)?);
            }
            journal::clear_if_stale(&*self.files, journal, 0).map_err(with_file_context(JOURNAL_FILE))?;
            return Ok(None);
        };
        if slots.intact_count < SLOT_FILES.len() {
            damage.recoveries.push(Recovery::DamagedSlot);
        }
        *self.lock_write_state() = WriteState { next_slot: 1 - place, sequence, journal: None };
        if readable.is_none() {
            return Ok(Some(saved));
        }
        let (saved, integrity) = journal::replay(&*self.files, journal, sequence, saved);
        match integrity {
            JournalIntegrity::Intact => {}
            JournalIntegrity::TornEnd => damage.recoveries.push(Recovery::DamagedJournalEnd),
            JournalIntegrity::RecordsLost => damage.recoveries.push(Recovery::LostRecords),
        }
        journal::clear_if_stale(&*self.files, journal, sequence).map_err(with_file_context(JOURNAL_FILE))?;
        Ok(Some(saved))
    }

    /// The content of the journal. `None` if it can't be read. It is then set aside.
    fn read_journal(&self, damage: &mut DamageReport) -> io::Result<Option<Vec<u8>>> {
        // Giving up costs acknowledged writes, and a second attempt is often enough on network storage.
        let read = self.files.read(JOURNAL_FILE).or_else(|error| {
            let bytes = self.files.read(JOURNAL_FILE)?;
            damage.recoveries.push(Recovery::JournalReread { error: error.to_string() });
            Ok(bytes)
        });
        match read {
            Ok(bytes) => Ok(Some(bytes.unwrap_or_default())),
            Err(error) if is_file_damage(&error) => {
                let kept_as = self.quarantine_file(JOURNAL_FILE)?;
                damage
                    .recoveries
                    .push(Recovery::UnreadableJournal { error: error.to_string(), quarantined_as: kept_as });
                Ok(None)
            }
            Err(error) => Err(with_file_context(JOURNAL_FILE)(error)),
        }
    }

    fn read_slot(&self, file: &str) -> io::Result<SlotContent> {
        let bytes = self.files.read(file)?.unwrap_or_default();
        if bytes.is_empty() {
            return Ok(SlotContent::Empty);
        }
        let whole = format::decode_slot(&bytes).and_then(|(sequence, body)| {
            let (owner, saved) = format::decode_state(body)?;
            Some(SlotContent::Intact(sequence, owner, saved))
        });
        Ok(whole.unwrap_or(SlotContent::Damaged))
    }

    /// Creates the slots and the journal if they do not exist, so that no save has to.
    fn create_files(&self) -> io::Result<()> {
        for file in SLOT_FILES.into_iter().chain([JOURNAL_FILE]) {
            self.files.write(file, 0, b"").map_err(with_file_context(file))?;
        }
        self.files.sync_directory()
    }

    fn load_peers(&self, damage: &mut DamageReport) -> io::Result<Vec<SocketAddr>> {
        let Some(bytes) = self.read_node_list(PEERS_FILE, damage) else { return Ok(Vec::new()) };
        let peers = format::verify_checksum(&bytes).and_then(format::decode_peers);
        if peers.is_none() {
            damage.quarantined_files.push(self.quarantine_file(PEERS_FILE)?);
        }
        Ok(peers.unwrap_or_default())
    }

    /// Renames a damaged file, and returns its new path.
    fn quarantine_file(&self, file: &str) -> io::Result<PathBuf> {
        let stamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let aside = format!("{file}.damaged-{stamp}");
        self.files.rename(file, &aside).map_err(with_file_context(file))?;
        Ok(self.dir.join(aside))
    }
}
