//! Parses the `services` snapshot and its journal, keeping every intact record and reporting the damaged
//! ones.
//!
//! It also reads the files of earlier releases, which have no checksums.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checksum::ChecksummedLineFormat;
use super::instance_row::{InstanceRow, JournalRecord};
use super::{FORMAT_VERSION, LoadedInstances, SNAPSHOT_FOOTER};

/// The JSON structure of the `services` snapshot. Releases from before checksums were added wrote neither
/// `count` nor `checksum`.
#[derive(Debug, Deserialize)]
struct SnapshotFile {
    format: u32,
    /// When the snapshot was written, in microseconds since the Unix epoch. The first line of its journal
    /// holds the same number.
    #[serde(default)]
    written: u128,
    count: Option<usize>,
    checksum: Option<String>,
    services: Vec<InstanceRow>,
}

/// Accumulates the intact instances and the damage reports while the snapshot and then the journal are read.
#[derive(Debug, Default)]
pub(super) struct RecoveryReader {
    rows: BTreeMap<(String, String), InstanceRow>,
    /// The timestamp in the snapshot's header. `None` if `services` is missing or its header is damaged.
    snapshot_written_at_micros: Option<u128>,
    loaded_instances: LoadedInstances,
}

impl RecoveryReader {
    pub(super) fn record_damage(&mut self, problem: String) {
        self.loaded_instances.damage_reports.push(problem);
    }

    pub(super) fn read_snapshot(&mut self, bytes: &[u8]) {
        let is_legacy = |file: &SnapshotFile| {
            file.format == FORMAT_VERSION && file.count.is_none() && file.checksum.is_none()
        };
        if let Some(legacy_file) = serde_json::from_slice(bytes).ok().filter(is_legacy) {
            self.loaded_instances.is_legacy_format = true;
            self.snapshot_written_at_micros = Some(legacy_file.written);
            for row in legacy_file.services {
                self.insert_row(row);
            }
            return;
        }
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let header = lines.next().filter(|line| ChecksummedLineFormat::HEADER.verify(line));
        let header = header
            .and_then(|line| serde_json::from_slice::<SnapshotFile>(&[line, SNAPSHOT_FOOTER].concat()).ok());
        let header = header.filter(|header| header.format == FORMAT_VERSION);
        for line in lines {
            let line = line.strip_suffix(b",").unwrap_or(line);
            if ChecksummedLineFormat::INSTANCE_ROW.verify(line)
                && let Ok(row) = serde_json::from_slice(line)
            {
                self.insert_row(row);
            }
        }
        self.snapshot_written_at_micros = header.as_ref().map(|header| header.written);
        match header.and_then(|header| header.count) {
            Some(count) if count == self.rows.len() => {}
            Some(count) => {
                self.record_damage(format!(
                    "only {} of {count} records in the file `services` are intact",
                    self.rows.len()
                ));
            }
            None => self.record_damage("the file `services` has no valid header".to_owned()),
        }
    }

    /// Applies the changes in `services.journal` to the instances read from the snapshot. Each line holds the
    /// whole state of one instance, so the lines after a damaged one still apply.
    pub(super) fn read_journal(&mut self, bytes: &[u8]) {
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let Some(first_line) = lines.next() else { return };
        let journal_timestamp: Option<u128> = serde_json::from_slice(first_line).ok();
        let format = ChecksummedLineFormat::for_journal(
            self.snapshot_written_at_micros.or(journal_timestamp).unwrap_or_default(),
        );
        let is_legacy = self.loaded_instances.is_legacy_format;
        let parse_record = |line: &[u8]| {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            if !is_legacy && !format.verify(line) {
                return None;
            }
            serde_json::from_slice::<JournalRecord>(line).ok()
        };
        let is_for_other_snapshot =
            self.snapshot_written_at_micros.is_some_and(|written_at| journal_timestamp != Some(written_at));
        if journal_timestamp.is_none() || is_for_other_snapshot {
            // A crash while `services` was replaced leaves the previous journal, whose changes are already in
            // the new file.
            let is_stale = journal_timestamp.is_some()
                && (is_legacy || lines.clone().all(|line| parse_record(line).is_none()));
            if is_stale {
                return;
            }
            self.record_invalid_line(1, first_line);
            if is_legacy {
                // Without checksums, nothing shows which snapshot these changes belong to.
                return;
            }
        }
        for (line_number, line) in (2..).zip(lines) {
            match parse_record(line) {
                Some(JournalRecord::Registered(row)) => self.insert_row(*row),
                Some(JournalRecord::Deregistered { service, id }) => _ = self.rows.remove(&(service, id)),
                None => self.record_invalid_line(line_number, line),
            }
        }
    }

    /// Reports damage if the journal is shorter than the length recorded in `services.count`.
    ///
    /// `count_line` is the content of that file. It is ignored if it is damaged or belongs to another
    /// snapshot.
    pub(super) fn check_journal_len(&mut self, len: usize, count_line: &[u8]) {
        let is_valid = self
            .snapshot_written_at_micros
            .is_some_and(|written_at| ChecksummedLineFormat::for_journal(written_at).verify(count_line));
        let count = serde_json::from_slice::<serde_json::Value>(count_line).ok().filter(|_| is_valid);
        if let Some(recorded_len) = count.and_then(|count| count["journal"]["bytes"].as_u64())
            && recorded_len > len as u64
        {
            self.record_damage(format!(
                "the file `services.journal` is truncated to {len} of its {recorded_len} bytes"
            ));
        }
    }

    /// Reports damage if the journal has lost its first line, or continues a later snapshot. Unlike its length, that
    /// shows without a valid `services.count`.
    pub(super) fn check_journal_timestamp(&mut self, timestamp: Option<u128>) {
        if self.loaded_instances.is_legacy_format || !self.loaded_instances.damage_reports.is_empty() {
            return;
        }
        if timestamp.is_none() {
            self.record_damage("the file `services.journal` is missing or has no valid header".to_owned());
        } else if timestamp > self.snapshot_written_at_micros {
            self.record_damage("the file `services` is older than `services.journal`".to_owned());
        }
    }

    pub(super) fn finish(mut self) -> LoadedInstances {
        for ((service, id), row) in self.rows {
            match row.into_instance() {
                Some(instance) => self.loaded_instances.instances.push(instance),
                None => {
                    self.loaded_instances
                        .damage_reports
                        .push(format!("the saved record of service {service:?} (ID {id:?}) is invalid"));
                }
            }
        }
        self.loaded_instances
    }

    fn insert_row(&mut self, row: InstanceRow) {
        self.rows.insert((row.service.clone(), row.id.clone()), row);
    }

    fn record_invalid_line(&mut self, line_number: usize, line: &[u8]) {
        if line.ends_with(b"\n") {
            self.record_damage(format!("line {line_number} of `services.journal` is damaged"));
        } else {
            self.loaded_instances.is_journal_torn = true;
        }
    }
}
