//! Parses `services` and its journal, keeps everything that is intact, and records what is not.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checksum::LineFormat;
use super::row::{InstanceRow, JournalRecord};
use super::{FORMAT_VERSION, LoadedInstances, SNAPSHOT_FOOTER};

/// The content of `services`. Releases before the checksums wrote neither `count` nor `checksum`.
#[derive(Debug, Deserialize)]
struct SnapshotFile {
    format: u32,
    /// When it was written, in microseconds. Its journal begins with the same number.
    #[serde(default)]
    written: u128,
    count: Option<usize>,
    checksum: Option<String>,
    services: Vec<InstanceRow>,
}

/// What has been read so far.
#[derive(Debug, Default)]
pub(super) struct RecoveryReader {
    rows: BTreeMap<(String, String), InstanceRow>,
    /// `None` if `services` is missing or its header is damaged.
    snapshot_written_at_micros: Option<u128>,
    loaded: LoadedInstances,
}

impl RecoveryReader {
    pub(super) fn record_damage(&mut self, problem: String) {
        self.loaded.damage_reports.push(problem);
    }

    pub(super) fn read_snapshot(&mut self, bytes: &[u8]) {
        let is_legacy = |file: &SnapshotFile| {
            file.format == FORMAT_VERSION && file.count.is_none() && file.checksum.is_none()
        };
        if let Some(legacy) = serde_json::from_slice(bytes).ok().filter(is_legacy) {
            self.loaded.is_legacy_format = true;
            self.snapshot_written_at_micros = Some(legacy.written);
            for row in legacy.services {
                self.insert_row(row);
            }
            return;
        }
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let header = lines.next().filter(|line| LineFormat::HEADER.verify(line));
        let header = header
            .and_then(|line| serde_json::from_slice::<SnapshotFile>(&[line, SNAPSHOT_FOOTER].concat()).ok());
        let header = header.filter(|header| header.format == FORMAT_VERSION);
        for line in lines {
            let line = line.strip_suffix(b",").unwrap_or(line);
            if let Some(row) =
                LineFormat::ROW.verify(line).then(|| serde_json::from_slice(line).ok()).flatten()
            {
                self.insert_row(row);
            }
        }
        self.snapshot_written_at_micros = header.as_ref().map(|header| header.written);
        match header.and_then(|header| header.count) {
            Some(count) if count == self.rows.len() => {}
            Some(count) => {
                self.record_damage(format!(
                    "only {} of {count} records in `services` are intact",
                    self.rows.len()
                ));
            }
            None => self.record_damage("`services` has no valid header".to_owned()),
        }
    }

    /// Applies the journal. Each line holds the whole state of one instance, so the lines after a damaged one still apply.
    pub(super) fn read_journal(&mut self, bytes: &[u8]) {
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let Some(first) = lines.next() else { return };
        let stated: Option<u128> = serde_json::from_slice(first).ok();
        let format = LineFormat::for_journal(self.snapshot_written_at_micros.or(stated).unwrap_or_default());
        let is_legacy = self.loaded.is_legacy_format;
        let parse = |line: &[u8]| {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            (is_legacy || format.verify(line))
                .then(|| serde_json::from_slice::<JournalRecord>(line).ok())
                .flatten()
        };
        if stated.is_none() || self.snapshot_written_at_micros.is_some_and(|written| stated != Some(written))
        {
            // A crash while `services` was replaced leaves the previous journal, whose changes are already in the new file.
            let is_stale = stated.is_some() && (is_legacy || lines.clone().all(|line| parse(line).is_none()));
            if is_stale {
                return;
            }
            self.record_invalid_line(1, first);
            if is_legacy {
                // Nothing shows which file these changes belong to.
                return;
            }
        }
        for (number, line) in (2..).zip(lines) {
            match parse(line) {
                Some(JournalRecord::Registered(row)) => self.insert_row(*row),
                Some(JournalRecord::Deregistered { service, id }) => _ = self.rows.remove(&(service, id)),
                None => self.record_invalid_line(number, line),
            }
        }
    }

    /// Compares the journal's length with the content of `services.count`, if that is intact and belongs to `services`.
    pub(super) fn check_journal_len(&mut self, len: usize, count: &[u8]) {
        let is_valid = self
            .snapshot_written_at_micros
            .is_some_and(|written| LineFormat::for_journal(written).verify(count));
        let count = serde_json::from_slice::<serde_json::Value>(count).ok().filter(|_| is_valid);
        if let Some(saved) = count.and_then(|count| count["journal"]["bytes"].as_u64())
            && saved > len as u64
        {
            self.record_damage(format!("`services.journal` has only {len} of its {saved} bytes"));
        }
    }

    pub(super) fn finish(mut self) -> LoadedInstances {
        for ((service, id), row) in self.rows {
            match row.into_instance() {
                Some(own) => self.loaded.instances.push(own),
                None => {
                    self.loaded
                        .damage_reports
                        .push(format!("the record of {service:?} {id:?} can't be used"));
                }
            }
        }
        self.loaded
    }

    fn insert_row(&mut self, row: InstanceRow) {
        self.rows.insert((row.service.clone(), row.id.clone()), row);
    }

    fn record_invalid_line(&mut self, number: usize, line: &[u8]) {
        if line.ends_with(b"\n") {
            self.record_damage(format!("line {number} of `services.journal` is damaged"));
        } else {
            self.loaded.is_journal_torn = true;
        }
    }
}
