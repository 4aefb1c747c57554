//! Describes the damage that was found in the data directory at startup, and reports it in the log and the
//! status.

use std::path::PathBuf;

/// The damage that was found when the data directory was opened.
#[derive(Debug, Default)]
pub(crate) struct DamageReport {
    /// The new paths of damaged files that were moved aside. Only files without an intact second copy are
    /// listed.
    pub(crate) quarantined_files: Vec<PathBuf>,
    /// The damage that the node recovered from.
    pub(crate) recoverable_damage: Vec<RecoverableDamage>,
}

/// A kind of damage that still allowed the node to start with all or most of its saved state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecoverableDamage {
    #[error(
        "one of the two copies of the state was damaged, and the other one is used: after a crash nothing is missing; \
         otherwise check the disk, since the last writes may be lost"
    )]
    DamagedStateSlot,
    #[error(
        "the end of the journal was damaged: after a power cut nothing is missing; otherwise check the disk, since the \
         last writes may be lost"
    )]
    DamagedJournalEnd,
    #[error(
        "the journal was damaged or cut short, and the last acknowledged writes before this start are lost: check the \
         disk, and repeat them"
    )]
    LostJournalRecords,
    #[error("the journal could only be read at the second attempt ({error}): check the disk")]
    JournalReadRetried { error: String },
    #[error(
        "the journal could not be read ({error}) and was set aside as {}, so acknowledged writes may be lost: check the \
         disk, and repeat the last writes",
        quarantined_as.display()
    )]
    UnreadableJournal { error: String, quarantined_as: PathBuf },
    #[error(
        "the file `{file}` in the data directory could not be used ({error}), so this node remembers less about the other \
         nodes until it reaches one: check the disk"
    )]
    UnusableNodeListFile { file: &'static str, error: String },
}

impl DamageReport {
    /// Logs an error for each file that was moved aside, and a warning for each kind of damage that the node
    /// recovered from.
    pub(crate) fn log(&self) {
        for path in &self.quarantined_files {
            tracing::error!(path = %path.display(), "a damaged file was set aside, and is ignored");
        }
        for recovery in &self.recoverable_damage {
            tracing::warn!("{recovery}");
        }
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
            Self::LostJournalRecords | Self::UnreadableJournal { .. } => true,
            Self::DamagedStateSlot
            | Self::DamagedJournalEnd
            | Self::JournalReadRetried { .. }
            | Self::UnusableNodeListFile { .. } => false,
        }
    }
}
