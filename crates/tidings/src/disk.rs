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
mod examine;
#[cfg(test)]
mod fake;
mod files;
mod format;
pub(crate) mod fsync;
mod journal;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use tidings_core::{NodeName, Saved, SavedChanges};

use crate::error::Error;
use crate::held::{Held, Thing};
pub(crate) use damage::Damage;
use damage::Recovery;
pub(crate) use examine::examine;
use files::{Directory, Files, in_file, is_damage};
use journal::{Integrity, JOURNAL, Journal};

const SLOTS: [&str; 2] = ["state-0", "state-1"];
const PEERS: &str = "peers";
const MEMBERS: &str = "members";
const BESIDE: &str = "peers.new";
const LOCK: &str = "lock";
/// What changes take in the journal beside the node's name and what the core counts.
const BESIDE_CHANGES: usize = 64;

/// A node's data directory.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    files: Box<dyn Files>,
    name: NodeName,
    slots: Mutex<Slots>,
    /// A lock on the directory until the node stops, against other processes, and against other nodes of this process.
    _lock: Option<(File, Held)>,
}

/// Which slot is written next. Invariant: it is never the only slot with the newest state.
#[derive(Debug, Default)]
struct Slots {
    next: usize,
    /// The sequence number of the newest slot that is whole.
    sequence: u64,
    /// Where changes go. `None` if the whole state has to be written first.
    journal: Option<Journal>,
}

/// What an earlier life left.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// Its state, if a slot is whole.
    pub(crate) saved: Option<Saved>,
    /// The addresses of other nodes.
    pub(crate) peers: Vec<SocketAddr>,
    /// The names of other nodes.
    pub(crate) members: Vec<NodeName>,
    /// What was wrong with the files.
    pub(crate) damage: Damage,
}

/// The newest slot that is whole.
struct Newest {
    place: usize,
    sequence: u64,
    owner: NodeName,
    saved: Saved,
}

/// What the two slots hold.
struct ReadSlots {
    newest: Option<Newest>,
    whole: usize,
    damaged: Vec<&'static str>,
}

/// The content of a slot.
enum Slot {
    Empty,
    Damaged,
    Whole(u64, NodeName, Saved),
}

impl Disk {
    /// Opens `dir` for the node `name`, and creates it if it does not exist. What the node saved under its `former`
    /// name is still its own.
    pub(crate) fn open(
        dir: &Path,
        name: &NodeName,
        former: Option<&NodeName>,
    ) -> Result<(Self, Found), Error> {
        let failed = |source| Error::DataDir { path: dir.to_owned(), source };
        files::create(dir, fsync::sync_dir).map_err(failed)?;
        let lock = File::create(dir.join(LOCK)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(Error::DataDirInUse { path: dir.to_owned() }),
            Err(fs::TryLockError::Error(source)) => return Err(failed(source)),
        }
        let lock = (lock, Thing::directory(dir).hold());
        Self::over(Box::new(Directory(dir.to_owned())), dir, name, former, Some(lock))
    }

    /// Reads `files`, the files of the directory `dir`.
    fn over(
        files: Box<dyn Files>,
        dir: &Path,
        name: &NodeName,
        former: Option<&NodeName>,
        lock: Option<(File, Held)>,
    ) -> Result<(Self, Found), Error> {
        let failed = |source| Error::DataDir { path: dir.to_owned(), source };
        let slots = Mutex::default();
        let disk = Self { dir: dir.to_owned(), files, name: name.clone(), slots, _lock: lock };
        let slots = disk.read_slots().map_err(failed)?;
        if let Some(Newest { owner, .. }) = &slots.newest
            && owner != name
            && former != Some(owner)
        {
            return Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() });
        }
        let mut damage = Damage::default();
        let saved = disk.recover_state(slots, &mut damage).map_err(failed)?;
        let peers = disk.find_peers(&mut damage).map_err(failed)?;
        let members = disk.find_members(&mut damage);
        disk.make_files().map_err(failed)?;
        let found = Found { saved, peers, members, damage };
        Ok((disk, found))
    }

    /// Saves the state `saved` in the place of the old one. Once this returns, `saved` is safe. If it fails, the disk
    /// has the old state or `saved`.
    pub(crate) fn save(&self, saved: &Saved) -> io::Result<()> {
        let mut slots = self.slots();
        let body = format::write_state(&self.name, saved);
        let sequence = slots.sequence + 1;
        slots.journal = None;
        for _ in SLOTS {
            self.files.write(SLOTS[slots.next], 0, &format::slot(sequence, &body))?;
            slots.next = 1 - slots.next;
        }
        slots.sequence = sequence;
        slots.journal = Journal::begin(&*self.files, sequence, body.len()).ok();
        Ok(())
    }

    /// How many bytes of changes can be saved now. None if the whole state has to be.
    pub(crate) fn room(&self) -> usize {
        let beside = self.name.as_str().len() + BESIDE_CHANGES;
        self.slots().journal.as_ref().map_or(0, |journal| journal.room().saturating_sub(beside))
    }

    /// Saves what changed of the state that was saved last. Once this returns, it is safe. If it fails, the disk has the
    /// old state or the new one, and the whole state has to be saved next.
    pub(crate) fn save_changes(&self, changes: &SavedChanges) -> io::Result<()> {
        let mut slots = self.slots();
        let mut journal = slots.journal.take().ok_or(io::ErrorKind::InvalidInput)?;
        journal.add(&*self.files, &format::write_changes(&self.name, changes))?;
        slots.journal = Some(journal);
        Ok(())
    }

    /// Writes the whole state if there are changes in the journal, which earlier releases do not read. Files that were
    /// damaged while the node ran are left as they are, so that the next start reports the damage.
    pub(crate) fn settle(&self) -> io::Result<()> {
        if self.slots().journal.as_ref().is_none_or(Journal::is_empty) {
            return Ok(());
        }
        let damaged = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        let newest =
            self.read_slots()?.newest.ok_or_else(|| damaged("both copies of the state are damaged"))?;
        let journal = self.files.read(JOURNAL).map_err(in_file(JOURNAL))?.unwrap_or_default();
        match journal::replay(&*self.files, &journal, newest.sequence, newest.saved) {
            (saved, Integrity::Intact) => self.save(&saved),
            (_, Integrity::Doubtful | Integrity::RecordsLost) => Err(damaged("the journal is damaged")),
        }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().expect("saving does not panic")
    }

    /// Saves the addresses of other nodes.
    pub(crate) fn save_peers(&self, peers: &[SocketAddr]) -> io::Result<()> {
        // A crash may have left a longer file, and writing does not make it shorter.
        self.files.remove(BESIDE)?;
        self.files.write(BESIDE, 0, &format::sealed(&format::write_peers(peers)))?;
        self.files.rename(BESIDE, PEERS)?;
        self.files.sync()
    }

    /// Saves the names of other nodes.
    pub(crate) fn save_members(&self, names: &[NodeName]) -> io::Result<()> {
        let text: String = names.iter().map(|name| format!("{name}\n")).collect();
        self.files.remove(BESIDE)?;
        self.files.write(BESIDE, 0, &format::sealed(text.as_bytes()))?;
        self.files.rename(BESIDE, MEMBERS)
    }

    /// The names of other nodes. The status needs them to say which nodes are missing, and nothing else does. So a
    /// damaged file counts as empty.
    fn find_members(&self, damage: &mut Damage) -> Vec<NodeName> {
        let Some(bytes) = self.read_node_list(MEMBERS, damage) else { return Vec::new() };
        let Some(text) = format::opened(&bytes).and_then(|text| std::str::from_utf8(text).ok()) else {
            self.do_without(MEMBERS, &io::ErrorKind::InvalidData.into(), damage);
            return Vec::new();
        };
        text.lines().filter_map(|name| NodeName::new(name).ok()).collect()
    }

    /// Reads `peers` or `members`. `None` if the file is missing or can't be read.
    fn read_node_list(&self, file: &'static str, damage: &mut Damage) -> Option<Vec<u8>> {
        self.files.read(file).inspect_err(|error| self.do_without(file, error, damage)).ok().flatten()
    }

    fn do_without(&self, file: &'static str, error: &io::Error, damage: &mut Damage) {
        if is_damage(error) {
            // A file that stays in place is reported again at the next start, unless a new list has replaced it by then.
            let _ = self.set_aside(file);
        }
        damage.recoveries.push(Recovery::NodeList { file, error: error.to_string() });
    }

    /// Reads both slots, and changes nothing. Fails if none is whole and one can't be read, since that one may be whole.
    fn read_slots(&self) -> io::Result<ReadSlots> {
        let mut slots = ReadSlots { newest: None, whole: 0, damaged: Vec::new() };
        let mut unreadable = None;
        for (place, file) in SLOTS.into_iter().enumerate() {
            match self.read_slot(file) {
                Ok(Slot::Whole(sequence, owner, saved)) => {
                    slots.whole += 1;
                    if slots.newest.as_ref().is_none_or(|newest| sequence >= newest.sequence) {
                        slots.newest = Some(Newest { place, sequence, owner, saved });
                    }
                }
                Ok(Slot::Empty) => {}
                Ok(Slot::Damaged) => slots.damaged.push(file),
                Err(error) => unreadable = Some(in_file(file)(error)),
            }
        }
        match unreadable {
            Some(error) if slots.newest.is_none() => Err(error),
            Some(_) | None => Ok(slots),
        }
    }

    /// The newest state that is whole, with the changes in the journal. If there is none, the damaged slots are set aside.
    fn recover_state(&self, slots: ReadSlots, damage: &mut Damage) -> io::Result<Option<Saved>> {
        let readable = self.read_journal(damage)?;
        let journal = readable.as_deref().unwrap_or_default();
        let Some(Newest { place, sequence, saved, .. }) = slots.newest else {
            for file in slots.damaged {
                damage.set_aside.push(self.set_aside(file)?);
            }
            journal::forget_others(&*self.files, journal, 0).map_err(in_file(JOURNAL))?;
            return Ok(None);
        };
        if slots.whole < SLOTS.len() {
            damage.recoveries.push(Recovery::Slot);
        }
        *self.slots() = Slots { next: 1 - place, sequence, journal: None };
        if readable.is_none() {
            return Ok(Some(saved));
        }
        let (saved, integrity) = journal::replay(&*self.files, journal, sequence, saved);
        match integrity {
            Integrity::Intact => {}
            Integrity::Doubtful => damage.recoveries.push(Recovery::JournalEnd),
            Integrity::RecordsLost => damage.recoveries.push(Recovery::LostRecords),
        }
        journal::forget_others(&*self.files, journal, sequence).map_err(in_file(JOURNAL))?;
        Ok(Some(saved))
    }

    /// The content of the journal. `None` if it can't be read. It is then set aside.
    fn read_journal(&self, damage: &mut Damage) -> io::Result<Option<Vec<u8>>> {
        // Giving up costs acknowledged writes, and a second attempt is often enough on network storage.
        let read = self.files.read(JOURNAL).or_else(|error| {
            let bytes = self.files.read(JOURNAL)?;
            damage.recoveries.push(Recovery::JournalReread { error: error.to_string() });
            Ok(bytes)
        });
        match read {
            Ok(bytes) => Ok(Some(bytes.unwrap_or_default())),
            Err(error) if is_damage(&error) => {
                let kept_as = self.set_aside(JOURNAL)?;
                damage.recoveries.push(Recovery::UnreadableJournal { error: error.to_string(), kept_as });
                Ok(None)
            }
            Err(error) => Err(in_file(JOURNAL)(error)),
        }
    }

    fn read_slot(&self, file: &str) -> io::Result<Slot> {
        let bytes = self.files.read(file)?.unwrap_or_default();
        if bytes.is_empty() {
            return Ok(Slot::Empty);
        }
        let whole = format::open_slot(&bytes).and_then(|(sequence, body)| {
            let (owner, saved) = format::read_state(body)?;
            Some(Slot::Whole(sequence, owner, saved))
        });
        Ok(whole.unwrap_or(Slot::Damaged))
    }

    /// Creates the slots and the journal if they do not exist, so that no save has to.
    fn make_files(&self) -> io::Result<()> {
        for file in SLOTS.into_iter().chain([JOURNAL]) {
            self.files.write(file, 0, b"").map_err(in_file(file))?;
        }
        self.files.sync()
    }

    fn find_peers(&self, damage: &mut Damage) -> io::Result<Vec<SocketAddr>> {
        let Some(bytes) = self.read_node_list(PEERS, damage) else { return Ok(Vec::new()) };
        let peers = format::opened(&bytes).and_then(format::read_peers);
        if peers.is_none() {
            damage.set_aside.push(self.set_aside(PEERS)?);
        }
        Ok(peers.unwrap_or_default())
    }

    /// Renames a damaged file, and returns its new path.
    fn set_aside(&self, file: &str) -> io::Result<PathBuf> {
        let stamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let aside = format!("{file}.damaged-{stamp}");
        self.files.rename(file, &aside).map_err(in_file(file))?;
        Ok(self.dir.join(aside))
    }
}
