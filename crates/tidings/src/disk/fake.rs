//! An in-memory disk for tests. It records every operation, and can enumerate the states that a power cut at
//! any point could leave behind.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::file_system::FileSystem;

/// The contents of all files on a disk, by file name.
pub(super) type DiskImage = BTreeMap<String, Vec<u8>>;

/// An in-memory disk. Clones share the same files.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeDisk(Arc<Mutex<FakeDiskState>>);

#[derive(Debug, Default)]
struct FakeDiskState {
    file_ids_by_name: BTreeMap<String, usize>,
    contents_by_file_id: Vec<Vec<u8>>,
    operations: Vec<DiskOperation>,
    /// The files whose reads fail, each with the kind of error to return.
    unreadable_files: Vec<(String, io::ErrorKind)>,
    /// The file whose next read fails.
    file_failing_next_read: Option<String>,
    /// The maximum total size of all files, in bytes. `None` if there is no limit.
    capacity_bytes: Option<usize>,
}

/// One recorded operation on the disk. Files are identified by ids, which are assigned in order of creation.
#[derive(Debug, Clone)]
enum DiskOperation {
    Create(String, usize),
    Rename(String, String),
    Remove(String),
    /// A sync of the directory, which makes all earlier creations, renames and removals durable.
    SyncDirectory,
    /// A write to a file: the file's id, the offset and the bytes.
    Write(usize, usize, Vec<u8>),
    /// A sync of the file with this id, which makes the preceding write durable.
    SyncFile(usize),
}

impl FakeDisk {
    /// Creates a disk on which the files of `image` are already durable.
    pub(super) fn from_image(image: &DiskImage) -> Self {
        let disk = Self::default();
        for (file, bytes) in image {
            disk.write(file, 0, bytes).expect("a new disk has no capacity limit");
        }
        disk.sync_directory().expect("syncing the directory cannot fail");
        disk
    }

    /// Returns the number of operations recorded so far.
    pub(super) fn operation_count(&self) -> usize {
        self.lock().operations.len()
    }

    /// Makes a file unreadable.
    pub(super) fn set_unreadable(&self, file: &str) {
        self.fail_reads(file, io::ErrorKind::Other);
    }

    /// Makes reads of a file fail with this kind of error.
    pub(super) fn fail_reads(&self, file: &str, kind: io::ErrorKind) {
        self.lock().unreadable_files.push((file.to_owned(), kind));
    }

    /// Makes only the next read of a file fail.
    pub(super) fn fail_next_read(&self, file: &str) {
        self.lock().file_failing_next_read = Some(file.to_owned());
    }

    /// Limits the disk to `free_bytes` more than it uses now. `None` removes the limit.
    pub(super) fn set_free_space(&self, free_bytes: Option<usize>) {
        let mut state = self.lock();
        state.capacity_bytes = free_bytes.map(|free_bytes| state.used_bytes() + free_bytes);
    }

    /// Returns the possible contents of the disk (one [`DiskImage`] each) if power is cut after the first
    /// `operation_count` operations.
    ///
    /// An unsynced write yields one image for each partial result from [`possible_torn_writes`]. Unsynced
    /// directory changes persist in order, up to an arbitrary point.
    pub(super) fn images_after_power_cut(&self, operation_count: usize) -> Vec<DiskImage> {
        let state = self.lock();
        let operations = &state.operations[..operation_count];
        let mut durable_contents = vec![Vec::new(); state.contents_by_file_id.len()];
        let mut unsynced_write: Option<(usize, usize, &Vec<u8>)> = None;
        for operation in operations {
            match operation {
                DiskOperation::Write(file_id, offset, bytes) => {
                    unsynced_write = Some((*file_id, *offset, bytes));
                }
                DiskOperation::SyncFile(file_id) => {
                    let (_, offset, bytes) = unsynced_write.take().expect("what is synced was written");
                    overwrite(&mut durable_contents[*file_id], offset, bytes);
                }
                DiskOperation::Create(..)
                | DiskOperation::Rename(..)
                | DiskOperation::Remove(_)
                | DiskOperation::SyncDirectory => {}
            }
        }
        let possible_contents = unsynced_write.map_or_else(
            || vec![durable_contents.clone()],
            |(file_id, offset, bytes)| {
                let with_torn_file = |torn_contents| {
                    let mut contents = durable_contents.clone();
                    contents[file_id] = torn_contents;
                    contents
                };
                possible_torn_writes_at(&durable_contents[file_id], offset, bytes)
                    .into_iter()
                    .map(with_torn_file)
                    .collect()
            },
        );
        let last_directory_sync = operations
            .iter()
            .rposition(|operation| matches!(operation, DiskOperation::SyncDirectory))
            .unwrap_or(0);
        let mut listings: Vec<_> =
            (last_directory_sync..=operation_count).map(|end| file_ids_after(&operations[..end])).collect();
        // Most operations leave the directory listing unchanged.
        listings.dedup();
        let mut images = Vec::new();
        for file_ids in listings {
            let to_image = |contents: &Vec<Vec<u8>>| {
                file_ids.iter().map(|(name, file_id)| (name.clone(), contents[*file_id].clone())).collect()
            };
            images.extend(possible_contents.iter().map(to_image));
        }
        images
    }

    fn lock(&self) -> MutexGuard<'_, FakeDiskState> {
        self.0.lock().expect("no test goes on after a panic")
    }
}

impl FakeDiskState {
    fn used_bytes(&self) -> usize {
        self.file_ids_by_name.values().map(|file_id| self.contents_by_file_id[*file_id].len()).sum()
    }
}

impl FileSystem for FakeDisk {
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.lock();
        if state.file_failing_next_read.take_if(|failing_file| failing_file == file).is_some() {
            return Err(io::ErrorKind::Other.into());
        }
        if let Some((_, kind)) =
            state.unreadable_files.iter().find(|(unreadable_file, _)| unreadable_file == file)
        {
            return Err((*kind).into());
        }
        Ok(state.file_ids_by_name.get(file).map(|file_id| state.contents_by_file_id[*file_id].clone()))
    }

    fn len(&self, file: &str) -> io::Result<usize> {
        let state = self.lock();
        Ok(state.file_ids_by_name.get(file).map_or(0, |file_id| state.contents_by_file_id[*file_id].len()))
    }

    fn is_missing(&self, file: &str) -> bool {
        !self.lock().file_ids_by_name.contains_key(file)
    }

    fn write(&self, file: &str, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.lock();
        let state = &mut *state;
        let file_id = *state.file_ids_by_name.entry(file.to_owned()).or_insert_with(|| {
            state.contents_by_file_id.push(Vec::new());
            state
                .operations
                .push(DiskOperation::Create(file.to_owned(), state.contents_by_file_id.len() - 1));
            state.contents_by_file_id.len() - 1
        });
        let used_bytes = state.used_bytes();
        let file_len = state.contents_by_file_id[file_id].len();
        let writable_len = state.capacity_bytes.map_or(bytes.len(), |capacity| {
            bytes.len().min((capacity + file_len - used_bytes).saturating_sub(offset))
        });
        overwrite(&mut state.contents_by_file_id[file_id], offset, &bytes[..writable_len]);
        state.operations.push(DiskOperation::Write(file_id, offset, bytes[..writable_len].to_vec()));
        if writable_len < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.operations.push(DiskOperation::SyncFile(file_id));
        Ok(())
    }

    /// Writes `bytes` at the start of `file`. Unlike a real disk, the fake makes even this unsynced write
    /// durable at once. To simulate losing the write, a test takes a copy of the disk's files (a
    /// [`DiskImage`]), removes `file` from it, and restarts from that copy.
    fn write_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.write(file, 0, bytes)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        let file_id = state.file_ids_by_name.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.file_ids_by_name.insert(to.to_owned(), file_id);
        state.operations.push(DiskOperation::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        let mut state = self.lock();
        if state.file_ids_by_name.remove(file).is_some() {
            state.operations.push(DiskOperation::Remove(file.to_owned()));
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.lock().operations.push(DiskOperation::SyncDirectory);
        Ok(())
    }
}

/// Returns the directory listing after `operations`, as a map from file name to file id.
fn file_ids_after(operations: &[DiskOperation]) -> BTreeMap<String, usize> {
    let mut file_ids = BTreeMap::new();
    for operation in operations {
        match operation {
            DiskOperation::Create(name, file_id) => drop(file_ids.insert(name.clone(), *file_id)),
            DiskOperation::Rename(from, to) => {
                let file_id = file_ids.remove(from).expect("what is renamed is there");
                file_ids.insert(to.clone(), file_id);
            }
            DiskOperation::Remove(name) => drop(file_ids.remove(name)),
            DiskOperation::SyncDirectory | DiskOperation::Write(..) | DiskOperation::SyncFile(_) => {}
        }
    }
    file_ids
}

fn overwrite(contents: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    contents.resize(contents.len().max(offset), 0);
    let (overlapping, appended) = bytes.split_at(bytes.len().min(contents.len() - offset));
    contents[offset..offset + overlapping.len()].copy_from_slice(overlapping);
    contents.extend_from_slice(appended);
}

/// Returns the contents that a power cut could leave while `new` is written over `old`, starting at `offset`.
fn possible_torn_writes_at(old: &[u8], offset: usize, new: &[u8]) -> Vec<Vec<u8>> {
    let mut prefix = old.to_vec();
    prefix.resize(old.len().max(offset), 0);
    let torn_tails = possible_torn_writes(&prefix.split_off(offset), new).into_iter();
    torn_tails.map(|tail| [prefix.as_slice(), &tail].concat()).collect()
}

/// Returns the file contents that a power cut could leave while `new` is written over the start of `old`.
///
/// Some results model an interrupted write: the write stops early, and old bytes or NULs follow. It stops at
/// each of the first 150 and last 50 bytes, and at a sample of the bytes in between.
///
/// In the other results, only some sectors (of 512 or 4,096 bytes) are written: all but one, only one, or
/// only the last ones.
fn possible_torn_writes(old: &[u8], new: &[u8]) -> Vec<Vec<u8>> {
    let mut before = old.to_vec();
    before.resize(old.len().max(new.len()), 0);
    let mut after = old.to_vec();
    overwrite(&mut after, 0, new);
    let mut outcomes = vec![old.to_vec()];
    let is_sampled = |cut: &usize| *cut < 150 || cut.is_multiple_of(61) || new.len() - cut < 50;
    for cut in (0..=new.len()).filter(is_sampled) {
        let mut partly_written = old.to_vec();
        overwrite(&mut partly_written, 0, &new[..cut]);
        outcomes.push(partly_written);
        outcomes.push([&new[..cut], &before[cut..]].concat());
        outcomes.push([&new[..cut], &vec![0; new.len() - cut], &before[new.len()..]].concat());
    }
    for sector_bytes in [512, 4_096] {
        for start in (0..new.len()).step_by(sector_bytes) {
            let end = (start + sector_bytes).min(new.len());
            outcomes.push([&after[..start], &before[start..end], &after[end..]].concat());
            outcomes.push([&before[..start], &after[start..end], &before[end..]].concat());
            outcomes.push([&before[..start], &after[start..]].concat());
        }
    }
    outcomes
}
