//! Describes the damage that was found in the data directory at startup, and reports it in the log and the
//! status.

use std::path::PathBuf;

/// The damage that was found when the data directory was opened.
#[derive(Debug, Default)]
pub(crate) struct DamageReport {
    /// The new paths of damaged files that were moved aside. A file is listed only if no intact copy of its
    /// contents remained.
    pub(crate) quarantined_files: Vec<PathBuf>,
    /// The damage that the node recovered from.
    pub(crate) recoverable_damage: Vec<RecoverableDamage>,
}

/// A kind of damage that left no file to set aside, or still allowed the node to load its saved state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecoverableDamage {
    #[error(
        "one of the two copies of the saved state was damaged, so the node loaded the other copy. If the \
         node had crashed, this is expected and nothing is lost. Otherwise check the disk, because the \
         latest writes may be lost"
    )]
    DamagedStateSlot,
    #[error(
        "the data directory has been used before, but its files `state-0` and `state-1` are missing or empty, so \
         the keys that they held are lost: restore a backup, or write the keys again"
    )]
    MissingState,
    #[error(
        "the end of the journal (the log of recent writes) was damaged. After a power cut, this is expected \
         and nothing is lost. Otherwise check the disk, because the latest writes may be lost"
    )]
    DamagedJournalEnd,
    #[error(
        "the journal (the log of recent writes) was damaged or truncated, or is newer than the saved state, so the \
         last acknowledged writes from before this start are lost: check the disk, then repeat those writes"
    )]
    LostJournalRecords,
    #[error(
        "the first attempt to read the journal (the log of recent writes) failed ({error}), but a retry \
         succeeded: check the disk"
    )]
    JournalReadRetried { error: String },
    #[error(
        "cannot read the journal, which logs recent writes ({error}). The file was moved to {}, and \
         acknowledged writes may be lost: check the disk, then repeat the latest writes",
        quarantined_as.display()
    )]
    UnreadableJournal { error: String, quarantined_as: PathBuf },
    #[error(
        "cannot use the file `{file}` in the data directory ({error}), so some saved information about \
         other nodes is missing until this node reaches the cluster: check the disk"
    )]
    UnusableNodeListFile { file: &'static str, error: String },
}

impl DamageReport {
    /// Logs an error for each file that was moved aside, and a warning for each kind of damage that the node
    /// recovered from.
    pub(crate) fn log(&self) {
        for path in &self.quarantined_files {
            tracing::error!(
                path = %path.display(),
                "ignoring a damaged file in the data directory; the file was renamed and kept for inspection"
            );
        }
        for recovery in &self.recoverable_damage {
            tracing::warn!("{recovery}");
        }
    }

    pub(crate) fn is_state_missing(&self) -> bool {
        self.recoverable_damage.contains(&RecoverableDamage::MissingState)
    }

    /// Returns status warnings for the damage that may have lost acknowledged writes, although the node
    /// recovered from it.
    pub(crate) fn lost_write_warnings(&self) -> Vec<String> {
        self.recoverable_damage
            .iter()
            .filter(|recovery| recovery.may_have_lost_writes())
            .map(ToString::to_string)
            .collect()
    }
}

impl RecoverableDamage {
    fn may_have_lost_writes(&self) -> bool {
        match self {
            Self::MissingState | Self::LostJournalRecords | Self::UnreadableJournal { .. } => true,
            Self::DamagedStateSlot
            | Self::DamagedJournalEnd
            | Self::JournalReadRetried { .. }
            | Self::UnusableNodeListFile { .. } => false,
        }
    }
}
