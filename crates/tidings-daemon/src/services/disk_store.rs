//! Writes this node's service instances to disk, as a snapshot plus a journal.
//!
//! Each change is appended to the journal, so its cost does not depend on the number of instances. When the
//! journal outgrows the snapshot `services`, the snapshot is rewritten and the journal starts over.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use tidings::services::Label;

use crate::durable_fs::{create_file, replace_atomically, sync_data};
use crate::services::disk_format::{SavedServiceFiles, encode_journal_len_line, encode_journal_line};
use crate::services::local_instance::LocalInstance;

/// The new state of each changed instance, by service and ID. `None` means that the instance was
/// deregistered.
pub(super) type InstanceChanges = BTreeMap<(Label, Label), Option<LocalInstance>>;

/// Writes the service instances to disk, using blocking I/O. The store keeps a copy of all instances, from
/// which it rewrites the snapshot.
#[derive(Debug)]
pub(super) struct InstanceStore {
    files: SavedServiceFiles,
    /// Whether the saved snapshot and journal are damaged and have not been backed up yet. They are not
    /// overwritten before the backup succeeds.
    has_damaged_files: bool,
    instances: BTreeMap<(Label, Label), LocalInstance>,
    /// The open journal. `None` before the first snapshot is written and after a failed write, so that the
    /// next save writes a snapshot.
    journal: Option<InstanceJournal>,
    /// Whether nothing has changed since the final save. Files that are deleted after it stay deleted.
    is_closed: bool,
}

#[derive(Debug)]
struct InstanceJournal {
    file: File,
    /// The file `services.count`, which records the journal's length. `None` if the file could not be
    /// created.
    journal_len_file: Option<File>,
    /// The timestamp that identifies the snapshot that this journal continues.
    snapshot_written_at_micros: u128,
    len_bytes: usize,
    /// The length in bytes beyond which the snapshot is rewritten instead of appending to the journal.
    max_len_bytes: usize,
}

/// The minimum size limit of the journal. The journal may always grow to this size before the snapshot is
/// rewritten, even if the snapshot is smaller.
const MIN_JOURNAL_CAPACITY_BYTES: usize = 64 << 10;

impl InstanceStore {
    pub(super) fn new(files: SavedServiceFiles, has_damaged_files: bool) -> Self {
        Self { files, has_damaged_files, instances: BTreeMap::new(), journal: None, is_closed: false }
    }

    /// Saves `changes`, along with earlier changes whose save failed. Once this returns `Ok`, they survive a
    /// crash of the machine.
    pub(super) fn save(&mut self, changes: InstanceChanges) -> io::Result<()> {
        if self.is_closed && changes.is_empty() {
            return Ok(());
        }
        self.is_closed = false;
        if self.journal.is_some() && self.files.is_any_missing() {
            tracing::warn!(
                "the saved services were deleted from the data directory, so the agent writes them again"
            );
            self.journal = None;
        }
        // After a failed append, the journal's last line may be torn, so nothing more may be appended to it.
        self.journal = self.journal.take().and_then(|journal| journal.append(&changes).ok());
        for (instance_key, instance) in changes {
            match instance {
                Some(instance) => _ = self.instances.insert(instance_key, instance),
                None => _ = self.instances.remove(&instance_key),
            }
        }
        if self.journal.is_none() {
            let result = self.rewrite_snapshot();
            self.files.set_outdated(result.is_err());
            self.journal = Some(result?);
        }
        Ok(())
    }

    /// Makes the final save of `changes`.
    pub(super) fn close(&mut self, changes: InstanceChanges) -> io::Result<()> {
        self.save(changes)?;
        self.is_closed = true;
        Ok(())
    }

    fn rewrite_snapshot(&mut self) -> io::Result<InstanceJournal> {
        if self.has_damaged_files {
            self.files.back_up_damaged_files()?;
            self.has_damaged_files = false;
        }
        let snapshot = self.files.write_snapshot(self.instances.values())?;
        let path = self.files.journal_path();
        // A crash must not leave an empty journal, which counts as damage.
        replace_atomically(&path, format!("{}\n", snapshot.written_at_micros).as_bytes())?;
        let file = File::options().append(true).open(&path)?;
        self.files.mark_as_used();
        let count_file = create_file(&self.files.journal_len_path()).ok();
        Ok(InstanceJournal {
            file,
            journal_len_file: count_file,
            snapshot_written_at_micros: snapshot.written_at_micros,
            len_bytes: 0,
            max_len_bytes: snapshot.len_bytes.max(MIN_JOURNAL_CAPACITY_BYTES),
        })
    }
}

impl InstanceJournal {
    /// Appends `changes` and syncs the file. Fails with `FileTooLarge` if the journal would exceed
    /// `max_len_bytes`.
    fn append(mut self, changes: &InstanceChanges) -> io::Result<Self> {
        if changes.is_empty() {
            return Ok(self);
        }
        let mut lines = Vec::new();
        for (instance_key, instance) in changes {
            lines.extend(encode_journal_line(
                self.snapshot_written_at_micros,
                instance_key,
                instance.as_ref(),
            )?);
        }
        if self.len_bytes + lines.len() > self.max_len_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all(&lines)?;
        sync_data(&self.file)?;
        self.len_bytes += lines.len();
        // The changes are safe either way. A count that is too low only makes damage harder to notice.
        if let Err(error) = self.write_journal_len_file() {
            tracing::debug!(%error, "cannot record the length of the file `services.journal`, so a later truncation of that \
                 file may go unnoticed");
        }
        Ok(self)
    }

    fn write_journal_len_file(&mut self) -> io::Result<()> {
        let Some(count_file) = &mut self.journal_len_file else { return Ok(()) };
        count_file.rewind()?;
        count_file.write_all(&encode_journal_len_line(
            self.snapshot_written_at_micros,
            self.file.stream_position()?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidings::diagnostics::DiskHealth;
    use tidings::services::Registration;

    use super::*;
    use crate::services::local_instance::{CheckDefinitions, Listener, RegistrationSource};

    fn web_instance(id: &str, port: u16) -> LocalInstance {
        LocalInstance {
            service: Label::new("web").expect("a label"),
            id: Label::new(id).expect("a label"),
            registration: Registration::new(port),
            hostname: None,
            checks: CheckDefinitions::None,
            listener: Listener::Unseen,
            drain_state: None,
            source: RegistrationSource::Api,
            is_maintenance_from_file: false,
        }
    }

    fn registration_change(id: &str, port: u16) -> InstanceChanges {
        let instance = web_instance(id, port);
        BTreeMap::from([(instance.key(), Some(instance))])
    }

    #[test]
    fn each_change_survives_a_crash_at_any_moment() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = SavedServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(files.clone(), false);
        let deregister_change = BTreeMap::from([(web_instance("1", 0).key(), None)]);
        let changes = [
            registration_change("1", 1),
            registration_change("2", 2),
            deregister_change,
            registration_change("2", 3),
        ];
        let mut checkpoints = Vec::new();
        for change in changes {
            store.save(change).expect("the directory takes a file");
            checkpoints
                .push((fs::read(files.journal_path()).expect("it is there").len(), files.load().instances));
        }
        assert_eq!(checkpoints.last().expect("there are four").1, [web_instance("2", 3)]);
        let full_journal = fs::read(files.journal_path()).expect("it is there");
        // A crash never leaves the count ahead of the journal.
        fs::remove_file(files.journal_len_path()).expect("it is there");
        for len in checkpoints[0].0..=full_journal.len() {
            fs::write(files.journal_path(), &full_journal[..len]).expect("the directory takes a file");
            // A line that lacks only its newline is complete.
            let checkpoint =
                checkpoints.iter().rev().find(|(end, _)| *end <= len + 1).expect("the first is in the file");
            assert_eq!(files.load().instances, checkpoint.1, "after {len} of {} bytes", full_journal.len());
            assert_eq!(
                files.load().is_journal_torn,
                checkpoint.0 < len,
                "after {len} of {} bytes",
                full_journal.len()
            );
            assert_eq!(files.load().damage_reports, Vec::<String>::new());
        }
    }

    #[test]
    fn compacts_the_journal_when_it_is_full() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = SavedServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(files.clone(), false);
        let mut max_journal_len = 0;
        let large_instance = |port| {
            let mut instance = web_instance("1", port);
            instance.registration.tags = (0..32).map(|tag| (format!("{tag}"), "x".repeat(120))).collect();
            instance
        };
        for port in 1..40 {
            let instance = large_instance(port);
            store
                .save(BTreeMap::from([(instance.key(), Some(instance))]))
                .expect("the directory takes a file");
            max_journal_len = max_journal_len.max(fs::read(files.journal_path()).expect("it is there").len());
            assert_eq!(files.load().instances, [large_instance(port)]);
        }
        assert!(
            (MIN_JOURNAL_CAPACITY_BYTES / 2..=MIN_JOURNAL_CAPACITY_BYTES + 32).contains(&max_journal_len),
            "{max_journal_len}"
        );
    }

    #[test]
    fn ignores_a_journal_that_belongs_to_another_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = SavedServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(files.clone(), false);
        store.save(registration_change("1", 1)).expect("the directory takes a file");
        store.save(registration_change("2", 2)).expect("the directory takes a file");
        // Simulate a crash after the snapshot was replaced, but before the journal was emptied.
        files.write_snapshot([web_instance("1", 7)].iter()).expect("the directory takes a file");
        let loaded = files.load();
        assert_eq!((loaded.disk_health(), loaded.instances), (DiskHealth::Well, vec![web_instance("1", 7)]));
        // Simulate an earlier release, which replaces the snapshot and ignores the journal.
        let legacy_snapshot =
            r#"{"format": 1, "services": [{"service": "web", "id": "1", "port": 1, "from": "api"}]}"#;
        fs::write(dir.path().join("services"), legacy_snapshot).expect("the directory takes a file");
        let loaded = files.load();
        assert_eq!((loaded.disk_health(), loaded.instances), (DiskHealth::Well, vec![web_instance("1", 1)]));
    }
}
