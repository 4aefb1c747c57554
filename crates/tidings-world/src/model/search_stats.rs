//! Coverage counters of the model checker. Tests use them to confirm that a search reaches the situations
//! that it is meant to test.

use tidings_core::internal::{Delta, DeltaSpan};

use super::key_owner::{KeyChange, OwnerAction};
use super::memoized_core::{CompactKeyEntry, CompactReplica, DeltaOutcome};

/// Counters of the situations that one run of the model checker encountered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SearchStats {
    /// The number of transitions tried, summed over all states.
    pub steps: u64,
    /// The number of distinct replicas that occurred.
    pub replicas: u64,
    /// The number of distinct deltas that occurred.
    pub deltas: u64,
    /// The number of times that a delta was applied.
    pub taken: u64,
    /// The number of applied deltas that were resets, which replace the whole replica.
    pub resets: u64,
    /// The number of times that a whole replica was replaced within the same incarnation. That happens when
    /// the replica has missed tombstones that were since garbage collected.
    pub caught_up: u64,
    /// The number of times that a replica's highest version went down, because it applied a delta of a later
    /// incarnation of the owner.
    pub fell_back: u64,
    /// The number of applied deltas that were truncated, and so did not reach their sender's highest version.
    pub cut: u64,
    /// The number of applied deltas that replaced a known incarnation with a later one.
    pub new_lives: u64,
    /// The number of deltas that could not be applied, because the receiver lacked the versions that they
    /// build on.
    pub gaps: u64,
    /// The number of applied deltas that made a visible value disappear.
    pub gone: u64,
    /// The number of delayed deltas that were applied.
    pub late_taken: u64,
    /// The number of delayed deltas that were ignored, because the receiver already had those versions of the
    /// same incarnation.
    pub overtaken: u64,
    /// The number of delayed deltas that were ignored, because the receiver already knew a later incarnation.
    pub outlived: u64,
    /// The number of transitions in which values expired.
    pub expiries: u64,
    /// The number of transitions in which the owner collected tombstones, which raises its `gc_version`.
    pub raises: u64,
    /// The number of writes that changed both of the model's two keys in one version.
    pub together: u64,
    /// The number of restarts in which the owner kept its state.
    pub lives: u64,
    /// The number of restarts in which the owner lost its state.
    pub lives_anew: u64,
    /// The number of truncated deltas that the decoder rejected.
    pub unreadable: u64,
}

impl SearchStats {
    pub(super) fn count_owner_action(&mut self, action: OwnerAction) {
        match action {
            OwnerAction::Write(changes) => {
                self.together += u64::from(changes.iter().all(Option::<KeyChange>::is_some));
            }
            OwnerAction::ExpireValues => self.expiries += 1,
            OwnerAction::RaiseGcVersion(_) => self.raises += 1,
            OwnerAction::RestartWithState => self.lives += 1,
            OwnerAction::RestartWithoutState => self.lives_anew += 1,
        }
    }

    pub(super) fn count_delta(
        &mut self,
        delta: &Delta,
        is_delayed: bool,
        outcome: DeltaOutcome,
        old: CompactReplica,
        new: CompactReplica,
    ) {
        match outcome {
            DeltaOutcome::Applied => self.count_applied_delta(delta, is_delayed, old, new),
            DeltaOutcome::VersionGap => self.gaps += 1,
            DeltaOutcome::IgnoredAsStale if is_delayed => {
                let is_earlier_incarnation = delta.generation.0 < u64::from(old.generation);
                if is_earlier_incarnation {
                    self.outlived += 1;
                } else {
                    self.overtaken += 1;
                }
            }
            DeltaOutcome::IgnoredAsStale => {}
        }
    }

    fn count_applied_delta(
        &mut self,
        delta: &Delta,
        is_delayed: bool,
        old: CompactReplica,
        new: CompactReplica,
    ) {
        let visible_versions = |replica: CompactReplica| replica.keys.map(CompactKeyEntry::visible_version);
        let has_disappeared = |(old_version, new_version): (Option<u8>, Option<u8>)| {
            old_version.is_some() && new_version.is_none()
        };
        let is_reset = delta.span == DeltaSpan::Reset;
        let is_new_incarnation = old.generation != 0 && old.generation < new.generation;
        self.taken += 1;
        self.resets += u64::from(is_reset);
        self.caught_up += u64::from(is_reset && old.generation == new.generation);
        self.fell_back += u64::from(is_new_incarnation && new.max_version < old.max_version);
        self.cut += u64::from(delta.through < delta.max);
        self.new_lives += u64::from(is_new_incarnation);
        self.gone +=
            u64::from(visible_versions(old).into_iter().zip(visible_versions(new)).any(has_disappeared));
        self.late_taken += u64::from(is_delayed);
    }
}
