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

use tidings::{DiskHealth, Label};
use tidings_api::time::wall;

use crate::disk::{replace, sync_data};
use crate::services::wanted::Own;
use checksum::LineFormat;
use recovery::Recovery;
use row::{Change, Row};

/// The version of the format. Earlier releases refuse any other.
const FORMAT: u32 = 1;
/// The last line of `services`.
const FOOTER: &[u8] = b"]}";
/// How often a file is read before an error counts as permanent.
const READ_ATTEMPTS: usize = 3;

/// The location of the saved instances.
#[derive(Debug, Clone)]
pub(crate) struct Saved(PathBuf);

/// The saved instances, and the condition in which the files were found.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) instances: Vec<Own>,
    /// What could not be read. Instances may be missing or out of date.
    pub(super) damage: Vec<String>,
    /// Whether the journal ends in the middle of a line, as it may after a power cut.
    pub(super) is_torn: bool,
    /// Whether an earlier release wrote the files, without checksums and without the times of heartbeats.
    pub(super) is_legacy: bool,
}

/// A `services` file that was just written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    pub(super) len: usize,
    /// The time in microseconds, which ties a journal to this file.
    pub(super) stamp: u128,
}

impl Loaded {
    pub(super) fn health(&self) -> DiskHealth {
        match (self.damage.is_empty(), self.is_torn) {
            (false, _) => DiskHealth::Damaged,
            (true, true) => DiskHealth::Recovered,
            (true, false) => DiskHealth::Well,
        }
    }
}

impl Saved {
    pub(crate) fn within(data_dir: &Path) -> Self {
        Self(data_dir.join("services"))
    }

    pub(super) fn journal(&self) -> PathBuf {
        self.0.with_extension("journal")
    }

    pub(super) fn count(&self) -> PathBuf {
        self.0.with_extension("count")
    }

    /// Reads everything that is intact. This changes no file.
    pub(super) fn load(&self) -> Loaded {
        let mut recovery = Recovery::default();
        let journal = read(&self.journal());
        match read(&self.0) {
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
                recovery
                    .check_journal_len(bytes.len(), &read(&self.count()).ok().flatten().unwrap_or_default());
            }
            Err(error) => recovery.record_damage(format!("`services.journal` can't be read: {error}")),
        }
        recovery.finish()
    }

    /// Preserves both files as `*.damaged-TIME`, so that they can be overwritten.
    pub(super) fn set_aside(&self) -> io::Result<()> {
        let suffix = format!(".damaged-{}", wall());
        for path in [self.0.clone(), self.journal()] {
            let mut aside = path.clone().into_os_string();
            aside.push(&suffix);
            match read(&path) {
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
    pub(super) fn write<'a>(&self, all: impl ExactSizeIterator<Item = &'a Own>) -> io::Result<Written> {
        let stamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let header = format!(r#"{{"format":{FORMAT},"written":{stamp},"count":{},"services":["#, all.len());
        let mut bytes = LineFormat::HEADER.seal(header.as_bytes());
        for (index, own) in all.enumerate() {
            bytes.extend_from_slice(if index == 0 { b"\n" } else { b",\n" });
            bytes.extend(LineFormat::ROW.seal(&serde_json::to_vec(&Row::new(own))?));
        }
        bytes.extend([b"\n", FOOTER, b"\n"].concat());
        replace(&self.0, &bytes)?;
        Ok(Written { len: bytes.len(), stamp })
    }
}

/// The journal line with the new state of an instance, or `None` if it was deregistered. `stamp` is that of [`Written`].
pub(super) fn line(stamp: u128, (service, id): &(Label, Label), own: Option<&Own>) -> io::Result<Vec<u8>> {
    let gone = || Change::Deregistered { service: service.to_string(), id: id.to_string() };
    let change = own.map_or_else(gone, |own| Change::Registered(Box::new(Row::new(own))));
    let mut line = LineFormat::change(stamp).seal(&serde_json::to_vec(&change)?);
    line.push(b'\n');
    Ok(line)
}

/// The content of `services.count` for a journal of `len` bytes. It never gets shorter as the journal grows.
pub(super) fn count_line(stamp: u128, len: u64) -> Vec<u8> {
    LineFormat::change(stamp).seal(format!(r#"{{"journal":{{"bytes":{len}}}}}"#).as_bytes())
}

/// The content of a file, or `None` if there is no such file.
fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut attempts = 1;
    loop {
        match fs::read(path) {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if attempts == READ_ATTEMPTS => return Err(error),
            Err(_) => attempts += 1,
        }
    }
}
