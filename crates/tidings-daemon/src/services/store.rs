//! Writes the instances of this agent's node to the disk. A change is added to a journal, so it costs the same for any
//! number of instances. Once the journal is as long as the file `services`, that is written anew.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use tidings::services::Label;

use crate::disk::{sync_data, sync_parent_directory};
use crate::services::definition::LocalInstance;
use crate::services::saved_files::{ServiceFiles, encode_count_line, encode_journal_line};

/// Instances by service and ID. `None` stands for one that is gone.
pub(super) type InstanceChanges = BTreeMap<(Label, Label), Option<LocalInstance>>;

/// What is on the disk.
#[derive(Debug)]
pub(super) struct InstanceStore {
    files: ServiceFiles,
    /// Whether the files are damaged and have not been set aside yet. They are not overwritten until they have been.
    is_damaged: bool,
    instances: BTreeMap<(Label, Label), LocalInstance>,
    /// `None` until the file is written.
    journal: Option<InstanceJournal>,
}

#[derive(Debug)]
struct InstanceJournal {
    file: File,
    /// The file `services.count`, if it could be created.
    count_file: Option<File>,
    /// Identifies the `services` file that this journal continues.
    snapshot_written_at_micros: u128,
    len: usize,
    /// How long it may become.
    max_len: usize,
}

/// How long a journal may become beside a shorter file, in bytes.
const MIN_JOURNAL_CAPACITY_BYTES: usize = 64 << 10;

impl InstanceStore {
    pub(super) fn new(saved: ServiceFiles, is_damaged: bool) -> Self {
        Self { files: saved, is_damaged, instances: BTreeMap::new(), journal: None }
    }

    /// Saves changes, and those that the disk did not take before. Once this returns, they survive a crash of the machine.
    pub(super) fn save(&mut self, changes: InstanceChanges) -> io::Result<()> {
        // If the journal fails, its last line may be torn. So nothing may follow it.
        self.journal = self.journal.take().and_then(|journal| journal.append(&changes).ok());
        for (names, own) in changes {
            match own {
                Some(own) => _ = self.instances.insert(names, own),
                None => _ = self.instances.remove(&names),
            }
        }
        if self.journal.is_none() {
            self.journal = Some(self.rewrite_snapshot()?);
        }
        Ok(())
    }

    /// Writes the file anew if there are changes in the journal, which earlier releases do not read.
    pub(super) fn close(&mut self) -> io::Result<()> {
        if self.journal.as_ref().is_some_and(|journal| journal.len > 0) {
            self.journal = None;
            self.journal = Some(self.rewrite_snapshot()?);
        }
        Ok(())
    }

    fn rewrite_snapshot(&mut self) -> io::Result<InstanceJournal> {
        if self.is_damaged {
            self.files.back_up_damaged_files()?;
            self.is_damaged = false;
        }
        let written = self.files.write_snapshot(self.instances.values())?;
        let path = self.files.journal_path();
        let mut file = File::create(&path)?;
        file.write_all(format!("{}\n", written.written_at_micros).as_bytes())?;
        sync_data(&file)?;
        sync_parent_directory(&path)?;
        let count = File::create(self.files.count_path()).ok();
        Ok(InstanceJournal {
            file,
            count_file: count,
            snapshot_written_at_micros: written.written_at_micros,
            len: 0,
            max_len: written.len.max(MIN_JOURNAL_CAPACITY_BYTES),
        })
    }
}

impl InstanceJournal {
    /// Appends changes. An error also says that there is no room.
    fn append(mut self, changes: &InstanceChanges) -> io::Result<Self> {
        let mut lines = Vec::new();
        for (names, own) in changes {
            lines.extend(encode_journal_line(self.snapshot_written_at_micros, names, own.as_ref())?);
        }
        if self.len + lines.len() > self.max_len {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all(&lines)?;
        sync_data(&self.file)?;
        self.len += lines.len();
        // The changes are safe either way. A count that is too low only makes damage harder to notice.
        if let Err(error) = self.write_count_file() {
            tracing::debug!(%error, "the length of `services.journal` could not be saved");
        }
        Ok(self)
    }

    fn write_count_file(&mut self) -> io::Result<()> {
        let Some(count) = &mut self.count_file else { return Ok(()) };
        count.rewind()?;
        count.write_all(&encode_count_line(self.snapshot_written_at_micros, self.file.stream_position()?))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidings::diagnostics::DiskHealth;
    use tidings::services::Registration;

    use super::*;
    use crate::services::definition::RegistrationSource;

    fn own(id: &str, port: u16) -> LocalInstance {
        LocalInstance {
            service: Label::new("web").expect("a label"),
            id: Label::new(id).expect("a label"),
            registration: Registration::new(port),
            check_schedule: None,
            heartbeat: None,
            drain_state: None,
            source: RegistrationSource::Api,
            consul_instance: None,
        }
    }

    fn registered(id: &str, port: u16) -> InstanceChanges {
        let own = own(id, port);
        BTreeMap::from([(own.key(), Some(own))])
    }

    #[test]
    fn each_change_survives_a_crash_at_any_moment() {
        let dir = tempfile::tempdir().expect("a directory");
        let saved = ServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(saved.clone(), false);
        let gone = BTreeMap::from([(own("1", 0).key(), None)]);
        let changes = [registered("1", 1), registered("2", 2), gone, registered("2", 3)];
        let mut states = Vec::new();
        for change in changes {
            store.save(change).expect("the directory takes a file");
            states.push((fs::read(saved.journal_path()).expect("it is there").len(), saved.load().instances));
        }
        assert_eq!(states.last().expect("there are four").1, [own("2", 3)]);
        let whole = fs::read(saved.journal_path()).expect("it is there");
        // A crash never leaves the count ahead of the journal.
        fs::remove_file(saved.count_path()).expect("it is there");
        for len in states[0].0..=whole.len() {
            fs::write(saved.journal_path(), &whole[..len]).expect("the directory takes a file");
            // A line that lacks only its newline is complete.
            let last =
                states.iter().rev().find(|(end, _)| *end <= len + 1).expect("the first is in the file");
            assert_eq!(saved.load().instances, last.1, "after {len} of {} bytes", whole.len());
            assert_eq!(saved.load().is_journal_torn, last.0 < len, "after {len} of {} bytes", whole.len());
            assert_eq!(saved.load().damage_reports, Vec::<String>::new());
        }
    }

    #[test]
    fn a_full_journal_goes_into_the_file_and_so_does_the_last_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let saved = ServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(saved.clone(), false);
        let mut longest = 0;
        let long = |port| {
            let mut own = own("1", port);
            own.registration.tags = (0..32).map(|tag| (format!("{tag}"), "x".repeat(120))).collect();
            own
        };
        for port in 1..40 {
            let own = long(port);
            store.save(BTreeMap::from([(own.key(), Some(own))])).expect("the directory takes a file");
            longest = longest.max(fs::read(saved.journal_path()).expect("it is there").len());
            assert_eq!(saved.load().instances, [long(port)]);
        }
        assert!(
            (MIN_JOURNAL_CAPACITY_BYTES / 2..=MIN_JOURNAL_CAPACITY_BYTES + 32).contains(&longest),
            "{longest}"
        );
        store.close().expect("the directory takes a file");
        fs::remove_file(saved.journal_path()).expect("it is there");
        assert_eq!(saved.load().instances, [long(39)]);
    }

    #[test]
    fn a_journal_of_another_file_does_not_count() {
        let dir = tempfile::tempdir().expect("a directory");
        let saved = ServiceFiles::in_data_dir(dir.path());
        let mut store = InstanceStore::new(saved.clone(), false);
        store.save(registered("1", 1)).expect("the directory takes a file");
        store.save(registered("2", 2)).expect("the directory takes a file");
        // The agent crashes after it has replaced the file, and before it has emptied the journal.
        saved.write_snapshot([own("1", 7)].iter()).expect("the directory takes a file");
        let loaded = saved.load();
        assert_eq!((loaded.disk_health(), loaded.instances), (DiskHealth::Well, vec![own("1", 7)]));
        // An earlier release replaces the file, and does not know the journal.
        let earlier =
            r#"{"format": 1, "services": [{"service": "web", "id": "1", "port": 1, "from": "api"}]}"#;
        fs::write(dir.path().join("services"), earlier).expect("the directory takes a file");
        let loaded = saved.load();
        assert_eq!((loaded.disk_health(), loaded.instances), (DiskHealth::Well, vec![own("1", 1)]));
    }
}
