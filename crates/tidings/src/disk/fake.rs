//! A disk in memory. It remembers all that is done to it, and shows what a power cut at any moment could leave.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::files::FileSystem;

/// The files of a disk, with their content.
pub(super) type DiskImage = BTreeMap<String, Vec<u8>>;

/// A disk in memory. Its clones are the same disk.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeDisk(Arc<Mutex<FakeDiskState>>);

#[derive(Debug, Default)]
struct FakeDiskState {
    file_ids: BTreeMap<String, usize>,
    contents: Vec<Vec<u8>>,
    operations: Vec<DiskOperation>,
    /// The files that cannot be read.
    unreadable_files: Vec<(String, io::ErrorKind)>,
    /// The file whose next read fails.
    file_failing_next_read: Option<String>,
    /// How many bytes all files together may have. `None` if there is no limit.
    capacity: Option<usize>,
}

/// What was done to the disk. Files are numbered in the order in which they were created.
#[derive(Debug, Clone)]
enum DiskOperation {
    Create(String, usize),
    Rename(String, String),
    Remove(String),
    /// All changes of names are safe.
    SyncDirectory,
    /// Bytes were written to the file, from a place on.
    Write(usize, usize, Vec<u8>),
    /// The bytes that were written to the file are safe.
    SyncFile(usize),
}

impl FakeDisk {
    /// A disk on which the files of `image` are safe.
    pub(super) fn from_image(image: &DiskImage) -> Self {
        let fake = Self::default();
        for (file, bytes) in image {
            fake.write(file, 0, bytes).expect("there is room");
        }
        fake.sync_directory().expect("names need no room");
        fake
    }

    /// How many deeds were done so far.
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

    /// Leaves room for this many more bytes. `None` removes the limit.
    pub(super) fn set_free_space(&self, more: Option<usize>) {
        let mut inner = self.lock();
        inner.capacity = more.map(|more| inner.used_bytes() + more);
    }

    /// All that a power cut after the first `moment` deeds could leave. Bytes that were not safe are there in part, in
    /// all ways in which disks leave them. Of the changes of names that were not safe, any number of the first is there.
    pub(super) fn images_after_power_cut(&self, moment: usize) -> Vec<DiskImage> {
        let inner = self.lock();
        let done = &inner.operations[..moment];
        let mut safe = vec![Vec::new(); inner.contents.len()];
        let mut torn: Option<(usize, usize, &Vec<u8>)> = None;
        for deed in done {
            match deed {
                DiskOperation::Write(file, at, bytes) => torn = Some((*file, *at, bytes)),
                DiskOperation::SyncFile(file) => {
                    let (_, at, bytes) = torn.take().expect("what is synced was written");
                    overwrite(&mut safe[*file], at, bytes);
                }
                DiskOperation::Create(..)
                | DiskOperation::Rename(..)
                | DiskOperation::Remove(_)
                | DiskOperation::SyncDirectory => {}
            }
        }
        let contents = torn.map_or_else(
            || vec![safe.clone()],
            |(file, at, bytes)| {
                let with = |left| {
                    let mut contents = safe.clone();
                    contents[file] = left;
                    contents
                };
                torn_writes_at(&safe[file], at, bytes).into_iter().map(with).collect()
            },
        );
        let sure = done.iter().rposition(|deed| matches!(deed, DiskOperation::SyncDirectory)).unwrap_or(0);
        let mut listings: Vec<_> = (sure..=moment).map(|last| file_ids_after(&done[..last])).collect();
        // Most deeds change no name.
        listings.dedup();
        let mut images = Vec::new();
        for names in listings {
            let image = |contents: &Vec<Vec<u8>>| {
                names.iter().map(|(name, file)| (name.clone(), contents[*file].clone())).collect()
            };
            images.extend(contents.iter().map(image));
        }
        images
    }

    fn lock(&self) -> MutexGuard<'_, FakeDiskState> {
        self.0.lock().expect("no test goes on after a panic")
    }
}

impl FakeDiskState {
    fn used_bytes(&self) -> usize {
        self.file_ids.values().map(|file| self.contents[*file].len()).sum()
    }
}

impl FileSystem for FakeDisk {
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        let mut inner = self.lock();
        if inner.file_failing_next_read.take_if(|failing| failing == file).is_some() {
            return Err(io::ErrorKind::Other.into());
        }
        if let Some((_, kind)) = inner.unreadable_files.iter().find(|(unreadable, _)| unreadable == file) {
            return Err((*kind).into());
        }
        Ok(inner.file_ids.get(file).map(|file| inner.contents[*file].clone()))
    }

    fn len(&self, file: &str) -> io::Result<usize> {
        let inner = self.lock();
        Ok(inner.file_ids.get(file).map_or(0, |file| inner.contents[*file].len()))
    }

    fn write(&self, file: &str, at: usize, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.lock();
        let inner = &mut *inner;
        let number = *inner.file_ids.entry(file.to_owned()).or_insert_with(|| {
            inner.contents.push(Vec::new());
            inner.operations.push(DiskOperation::Create(file.to_owned(), inner.contents.len() - 1));
            inner.contents.len() - 1
        });
        let used = inner.used_bytes();
        let has = inner.contents[number].len();
        let fits = inner
            .capacity
            .map_or(bytes.len(), |room| bytes.len().min((room + has - used).saturating_sub(at)));
        overwrite(&mut inner.contents[number], at, &bytes[..fits]);
        inner.operations.push(DiskOperation::Write(number, at, bytes[..fits].to_vec()));
        if fits < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inner.operations.push(DiskOperation::SyncFile(number));
        Ok(())
    }

    /// Makes the bytes safe at once. Tests that need them lost remove the file from the image.
    fn write_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.write(file, 0, bytes)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.lock();
        let file = inner.file_ids.remove(from).ok_or(io::ErrorKind::NotFound)?;
        inner.file_ids.insert(to.to_owned(), file);
        inner.operations.push(DiskOperation::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        let mut inner = self.lock();
        if inner.file_ids.remove(file).is_some() {
            inner.operations.push(DiskOperation::Remove(file.to_owned()));
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.lock().operations.push(DiskOperation::SyncDirectory);
        Ok(())
    }
}

/// The names of all files after the deeds `done`, with the number of each file.
fn file_ids_after(done: &[DiskOperation]) -> BTreeMap<String, usize> {
    let mut names = BTreeMap::new();
    for deed in done {
        match deed {
            DiskOperation::Create(name, file) => drop(names.insert(name.clone(), *file)),
            DiskOperation::Rename(from, to) => {
                let file = names.remove(from).expect("what is renamed is there");
                names.insert(to.clone(), file);
            }
            DiskOperation::Remove(name) => drop(names.remove(name)),
            DiskOperation::SyncDirectory | DiskOperation::Write(..) | DiskOperation::SyncFile(_) => {}
        }
    }
    names
}

fn overwrite(contents: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    contents.resize(contents.len().max(at), 0);
    let (over, beyond) = bytes.split_at(bytes.len().min(contents.len() - at));
    contents[at..at + over.len()].copy_from_slice(over);
    contents.extend_from_slice(beyond);
}

/// What a power cut could leave of `old` while `new` is written over it from `at` on.
fn torn_writes_at(old: &[u8], at: usize, new: &[u8]) -> Vec<Vec<u8>> {
    let mut before = old.to_vec();
    before.resize(old.len().max(at), 0);
    let torn = torn_writes(&before.split_off(at), new).into_iter();
    torn.map(|rest| [before.as_slice(), &rest].concat()).collect()
}

/// The same from the start on. The new bytes end at any byte of the first 150 and the last 50, and at some in between,
/// before old bytes or before NULs. Or, with sectors of either size, all sectors but one are new, or only one is, or only
/// the last ones are.
fn torn_writes(old: &[u8], new: &[u8]) -> Vec<Vec<u8>> {
    let mut before = old.to_vec();
    before.resize(old.len().max(new.len()), 0);
    let mut after = old.to_vec();
    overwrite(&mut after, 0, new);
    let mut tears = vec![old.to_vec()];
    let is_tried = |cut: &usize| *cut < 150 || cut.is_multiple_of(61) || new.len() - cut < 50;
    for cut in (0..=new.len()).filter(is_tried) {
        let mut short = old.to_vec();
        overwrite(&mut short, 0, &new[..cut]);
        tears.push(short);
        tears.push([&new[..cut], &before[cut..]].concat());
        tears.push([&new[..cut], &vec![0; new.len() - cut], &before[new.len()..]].concat());
    }
    for sector in [512, 4_096] {
        for start in (0..new.len()).step_by(sector) {
            let end = (start + sector).min(new.len());
            tears.push([&after[..start], &before[start..end], &after[end..]].concat());
            tears.push([&before[..start], &after[start..end], &before[end..]].concat());
            tears.push([&before[..start], &after[start..]].concat());
        }
    }
    tears
}
