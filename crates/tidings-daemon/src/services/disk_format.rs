//! The on-disk format of the saved service instances: the snapshot `services` and the journal
//! `services.journal` in the data directory.
//!
//! These files hold the instances of this node with their health checks. At each start, the node's gossiped
//! registrations are derived from the files. Health check definitions are stored only in these files and are
//! not gossiped, because they can contain secrets.
//!
//! `services` is JSON with one instance on each line, and the journal has one change on each line. Every line
//! has a checksum, so only the damaged lines of a file are lost.
//!
//! A journal that has lost its last lines looks like a valid, shorter journal. The file `services.count`
//! therefore holds the journal's length. That file is updated before a change is acknowledged, but is not
//! synced. The recorded length is thus exact after `kill -9`, and never too high after a power cut. The
//! directories of some earlier releases have no `services.count`.

mod checksum;
mod instance_row;
mod recovery_reader;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use tidings::diagnostics::DiskHealth;
use tidings::services::Label;
use tidings_api::timestamps::unix_time_ms;

use crate::durable_fs::{create_file, replace_atomically, sync_data};
use crate::services::local_instance::LocalInstance;
use checksum::ChecksummedLineFormat;
use instance_row::{InstanceRow, JournalRecord};
use recovery_reader::RecoveryReader;

/// The version of the file format. Earlier releases refuse any other version.
const FORMAT_VERSION: u32 = 1;
/// The last line of the snapshot file `services`.
const SNAPSHOT_FOOTER: &[u8] = b"]}";
/// How many times reading a file is attempted before the error counts as permanent.
const MAX_READ_ATTEMPTS: usize = 3;

/// The path of the snapshot file `services`, which holds the saved service instances. The paths of
/// `services.journal` (later changes) and `services.count` (the journal's length) are derived from it.
#[derive(Debug, Clone)]
pub(crate) struct SavedServiceFiles(PathBuf);

/// The instances read from the saved files, and any damage found in those files.
#[derive(Debug, Default)]
pub(super) struct LoadedInstances {
    pub(super) instances: Vec<LocalInstance>,
    /// A description of each part of the files that could not be read. If this list is not empty, instances
    /// may be missing or out of date.
    pub(super) damage_reports: Vec<String>,
    /// Whether the journal ends in the middle of a line, as it may after a power cut.
    pub(super) is_journal_torn: bool,
    /// Whether an earlier release saved the instances, without checksums and without the times of TTL
    /// heartbeats.
    pub(super) is_legacy_format: bool,
}

/// The size and the timestamp of a `services` snapshot that was just written.
#[derive(Debug, Clone, Copy)]
pub(super) struct WrittenSnapshot {
    pub(super) len_bytes: usize,
    /// The Unix time of writing in microseconds, which ties a journal to this snapshot.
    pub(super) written_at_micros: u128,
}

impl LoadedInstances {
    pub(super) fn disk_health(&self) -> DiskHealth {
        match (self.damage_reports.is_empty(), self.is_journal_torn) {
            (false, _) => DiskHealth::Damaged,
            (true, true) => DiskHealth::Recovered,
            (true, false) => DiskHealth::Well,
        }
    }
}

impl SavedServiceFiles {
    /// Records whether the files lack changes. The mark is an empty file, for which even a full disk has space.
    pub(super) fn set_outdated(&self, is_outdated: bool) {
        let path = self.outdated_mark_path();
        // The caller already reports a failing disk.
        let _ = if is_outdated { create_file(&path).map(drop) } else { fs::remove_file(path) };
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.outdated_mark_path().exists()
    }

    fn outdated_mark_path(&self) -> PathBuf {
        self.journal_path().with_extension("outdated")
    }

    pub(crate) fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("services"))
    }

    pub(super) fn journal_path(&self) -> PathBuf {
        self.0.with_extension("journal")
    }

    pub(super) fn journal_len_path(&self) -> PathBuf {
        self.0.with_extension("count")
    }

    /// Returns whether the snapshot or the journal certainly does not exist.
    pub(super) fn is_any_missing(&self) -> bool {
        [&self.0, &self.journal_path()].iter().any(|path| matches!(path.try_exists(), Ok(false)))
    }

    /// Records that a snapshot and its journal have been written, in a file that outlasts the removal of `services*`.
    pub(super) fn mark_as_used(&self) {
        // A failure only makes such a loss harder to detect. The length needs no disk space.
        let _ = create_file(&self.used_mark_path()).and_then(|file| file.set_len(1));
    }

    /// Returns whether no crash can have left the journal empty, or with a later timestamp than its snapshot. Earlier
    /// releases do not ensure that, and their mark is empty.
    fn is_journal_guaranteed(&self) -> bool {
        fs::metadata(self.used_mark_path()).is_ok_and(|mark| mark.len() > 0)
    }

    fn has_been_used(&self) -> bool {
        self.used_mark_path().exists() || self.journal_len_path().exists()
    }

    fn used_mark_path(&self) -> PathBuf {
        self.0.with_file_name("has-services")
    }

    /// Reads the snapshot and the journal, and returns every intact instance with a report of any damage.
    /// Modifies no file.
    pub(super) fn load(&self) -> LoadedInstances {
        let mut recovery = RecoveryReader::default();
        let journal = read_with_retries(&self.journal_path());
        match read_with_retries(&self.0) {
            Ok(Some(bytes)) => recovery.read_snapshot(&bytes),
            // The journal is only ever created after the snapshot, so a journal alone means that the snapshot
            // was lost.
            Ok(None) if matches!(journal, Ok(Some(_))) || self.has_been_used() => {
                recovery.record_damage("the file `services` is missing".to_owned());
            }
            Ok(None) => {}
            Err(error) => recovery.record_damage(format!("cannot read the file `services`: {error}")),
        }
        match journal {
            Ok(bytes) => {
                let bytes = bytes.unwrap_or_default();
                recovery.read_journal(&bytes);
                let count_line =
                    read_with_retries(&self.journal_len_path()).ok().flatten().unwrap_or_default();
                recovery.check_journal_len(bytes.len(), &count_line);
                if self.is_journal_guaranteed() {
                    recovery.check_journal_timestamp(journal_timestamp(&bytes));
                }
            }
            Err(error) => recovery.record_damage(format!("cannot read the file `services.journal`: {error}")),
        }
        recovery.finish()
    }

    /// Backs up the snapshot and the journal as `*.damaged-TIME`, so that the originals can be overwritten.
    pub(super) fn back_up_damaged_files(&self) -> io::Result<()> {
        let suffix = format!(".damaged-{}", unix_time_ms());
        for path in [self.0.clone(), self.journal_path()] {
            let mut backup_path = path.clone().into_os_string();
            backup_path.push(&suffix);
            match read_with_retries(&path) {
                Ok(None) => {}
                // Copy rather than rename, so that the intact lines stay in place if the agent crashes before
                // it has saved them again.
                Ok(Some(_)) => {
                    let copy_result =
                        fs::copy(&path, &backup_path).and_then(|_| sync_data(&File::open(&backup_path)?));
                    copy_result.inspect_err(|_| _ = fs::remove_file(&backup_path))?;
                }
                Err(_) => fs::rename(&path, &backup_path)?,
            }
        }
        Ok(())
    }

    /// Replaces the snapshot file `services` with `instances`. Once this returns, the instances survive a
    /// crash of the machine.
    pub(super) fn write_snapshot<'a>(
        &self,
        instances: impl ExactSizeIterator<Item = &'a LocalInstance>,
    ) -> io::Result<WrittenSnapshot> {
        let now_micros = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        // Even if the clock has gone back, a snapshot must not look older than the journal that it replaces.
        let journal = fs::read(self.journal_path()).unwrap_or_default();
        let written_at_micros =
            now_micros.max(journal_timestamp(&journal).unwrap_or_default().saturating_add(1));
        let header = format!(
            r#"{{"format":{FORMAT_VERSION},"written":{written_at_micros},"count":{},"services":["#,
            instances.len()
        );
        let mut bytes = ChecksummedLineFormat::HEADER.add_checksum(header.as_bytes());
        for (index, instance) in instances.enumerate() {
            bytes.extend_from_slice(if index == 0 { b"\n" } else { b",\n" });
            bytes.extend(
                ChecksummedLineFormat::INSTANCE_ROW
                    .add_checksum(&serde_json::to_vec(&InstanceRow::new(instance))?),
            );
        }
        bytes.extend([b"\n", SNAPSHOT_FOOTER, b"\n"].concat());
        replace_atomically(&self.0, &bytes)?;
        Ok(WrittenSnapshot { len_bytes: bytes.len(), written_at_micros })
    }
}

/// Encodes a journal line with the new state of an instance. If `instance` is `None`, the line records a
/// deregistration.
///
/// The line's checksum is salted with the timestamp of the snapshot that the journal continues.
pub(super) fn encode_journal_line(
    snapshot_written_at_micros: u128,
    (service, id): &(Label, Label),
    instance: Option<&LocalInstance>,
) -> io::Result<Vec<u8>> {
    let deregistered = || JournalRecord::Deregistered { service: service.to_string(), id: id.to_string() };
    let record = instance.map_or_else(deregistered, |instance| {
        JournalRecord::Registered(Box::new(InstanceRow::new(instance)))
    });
    let mut line = ChecksummedLineFormat::for_journal(snapshot_written_at_micros)
        .add_checksum(&serde_json::to_vec(&record)?);
    line.push(b'\n');
    Ok(line)
}

/// Encodes the content of `services.count`, the file that records the journal's length, `len` bytes.
///
/// The content never gets shorter as the journal grows, so the file can be overwritten without truncating it.
pub(super) fn encode_journal_len_line(snapshot_written_at_micros: u128, len: u64) -> Vec<u8> {
    ChecksummedLineFormat::for_journal(snapshot_written_at_micros)
        .add_checksum(format!(r#"{{"journal":{{"bytes":{len}}}}}"#).as_bytes())
}

/// Returns the timestamp of the snapshot that `journal` continues.
fn journal_timestamp(journal: &[u8]) -> Option<u128> {
    serde_json::from_slice(journal.split(|byte| *byte == b'\n').next()?).ok()
}

/// Reads a file, trying up to [`MAX_READ_ATTEMPTS`] times. Returns `None` if the file does not exist.
fn read_with_retries(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut attempts = 1;
    loop {
        match fs::read(path) {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if attempts == MAX_READ_ATTEMPTS => return Err(error),
            Err(_) => attempts += 1,
        }
    }
}
