//! The files `services` and `services.journal` in the data directory.
//!
//! They hold the instances of this node with their checks. The node's keys are derived from them at each start. Check
//! definitions are only here, because they can contain secrets and keys are gossiped.
//!
//! `services` is JSON with one instance on each line, and the journal has one change on each line. Every line has a checksum,
//! so damage costs only the lines that it touches.
//!
//! A journal that has lost its last lines looks like a shorter journal, so `services.count` holds its length. That file is
//! updated before a change is acknowledged, without a sync of its own. It is therefore exact after `kill -9`, and never too
//! high after a power cut. Earlier releases neither read nor write it.

mod checksum;
mod recovery;
mod row;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use tidings::diagnostics::DiskHealth;
use tidings::services::Label;
use tidings_api::time::unix_time_ms;

use crate::disk::{replace_atomically, sync_data};
use crate::services::definition::LocalInstance;
use checksum::LineFormat;
use recovery::RecoveryReader;
use row::{InstanceRow, JournalRecord};

/// The version of the format. Earlier releases refuse any other.
const FORMAT_VERSION: u32 = 1;
/// The last line of `services`.
const SNAPSHOT_FOOTER: &[u8] = b"]}";
/// How often a file is read before an error counts as permanent.
const MAX_READ_ATTEMPTS: usize = 3;

/// The location of the saved instances.
#[derive(Debug, Clone)]
pub(crate) struct ServiceFiles(PathBuf);

/// The saved instances, and the condition in which the files were found.
#[derive(Debug, Default)]
pub(super) struct LoadedInstances {
    pub(super) instances: Vec<LocalInstance>,
    /// What could not be read. Instances may be missing or out of date.
    pub(super) damage_reports: Vec<String>,
    /// Whether the journal ends in the middle of a line, as it may after a power cut.
    pub(super) is_journal_torn: bool,
    /// Whether an earlier release wrote the files, without checksums and without the times of heartbeats.
    pub(super) is_legacy_format: bool,
}

/// A `services` file that was just written.
#[derive(Debug, Clone, Copy)]
pub(super) struct WrittenSnapshot {
    pub(super) len: usize,
    /// The time in microseconds, which ties a journal to this file.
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

impl ServiceFiles {
    pub(crate) fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("services"))
    }

    pub(super) fn journal_path(&self) -> PathBuf {
        self.0.with_extension("journal")
    }

    pub(super) fn count_path(&self) -> PathBuf {
        self.0.with_extension("count")
    }

    /// Reads everything that is intact. This changes no file.
    pub(super) fn load(&self) -> LoadedInstances {
        let mut recovery = RecoveryReader::default();
        let journal = read_with_retries(&self.journal_path());
        match read_with_retries(&self.0) {
            Ok(Some(bytes)) => recovery.read_snapshot(&bytes),
            // The journal is only ever created after the file.
            Ok(None) if matches!(journal, Ok(Some(_))) => {
                recovery.record_damage("`services` is missing".to_owned());
            }
            Ok(None) => {}
            Err(error) => recovery.record_damage(format!("`services` can't be read: {error}")),
        }
        match journal {
            Ok(bytes) => {
                let bytes = bytes.unwrap_or_default();
                recovery.read_journal(&bytes);
                recovery.check_journal_len(
                    bytes.len(),
                    &read_with_retries(&self.count_path()).ok().flatten().unwrap_or_default(),
                );
            }
            Err(error) => recovery.record_damage(format!("`services.journal` can't be read: {error}")),
        }
        recovery.finish()
    }

    /// Preserves both files as `*.damaged-TIME`, so that they can be overwritten.
    pub(super) fn back_up_damaged_files(&self) -> io::Result<()> {
        let suffix = format!(".damaged-{}", unix_time_ms());
        for path in [self.0.clone(), self.journal_path()] {
            let mut aside = path.clone().into_os_string();
            aside.push(&suffix);
            match read_with_retries(&path) {
                Ok(None) => {}
                // A copy leaves the intact lines in place, in case the agent crashes before it has saved them again.
                Ok(Some(_)) => {
                    let copied = fs::copy(&path, &aside).and_then(|_| sync_data(&File::open(&aside)?));
                    copied.inspect_err(|_| _ = fs::remove_file(&aside))?;
                }
                Err(_) => fs::rename(&path, &aside)?,
            }
        }
        Ok(())
    }

    /// Replaces `services` with these instances. Once this returns, they survive a crash of the machine.
    pub(super) fn write_snapshot<'a>(
        &self,
        all: impl ExactSizeIterator<Item = &'a LocalInstance>,
    ) -> io::Result<WrittenSnapshot> {
        let stamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let header =
            format!(r#"{{"format":{FORMAT_VERSION},"written":{stamp},"count":{},"services":["#, all.len());
        let mut bytes = LineFormat::HEADER.add_checksum(header.as_bytes());
        for (index, own) in all.enumerate() {
            bytes.extend_from_slice(if index == 0 { b"\n" } else { b",\n" });
            bytes.extend(LineFormat::ROW.add_checksum(&serde_json::to_vec(&InstanceRow::new(own))?));
        }
        bytes.extend([b"\n", SNAPSHOT_FOOTER, b"\n"].concat());
        replace_atomically(&self.0, &bytes)?;
        Ok(WrittenSnapshot { len: bytes.len(), written_at_micros: stamp })
    }
}

/// The journal line with the new state of an instance, or `None` if it was deregistered. `stamp` is that of [`WrittenSnapshot`].
pub(super) fn encode_journal_line(
    stamp: u128,
    (service, id): &(Label, Label),
    own: Option<&LocalInstance>,
) -> io::Result<Vec<u8>> {
    let gone = || JournalRecord::Deregistered { service: service.to_string(), id: id.to_string() };
    let change = own.map_or_else(gone, |own| JournalRecord::Registered(Box::new(InstanceRow::new(own))));
    let mut line = LineFormat::for_journal(stamp).add_checksum(&serde_json::to_vec(&change)?);
    line.push(b'\n');
    Ok(line)
}

/// The content of `services.count` for a journal of `len` bytes. It never gets shorter as the journal grows.
pub(super) fn encode_count_line(stamp: u128, len: u64) -> Vec<u8> {
    LineFormat::for_journal(stamp).add_checksum(format!(r#"{{"journal":{{"bytes":{len}}}}}"#).as_bytes())
}

/// The content of a file, or `None` if there is no such file.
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
