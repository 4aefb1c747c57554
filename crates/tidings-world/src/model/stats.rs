//! How often things happened in a search. This shows whether the search goes where it should.

use tidings_core::{Delta, DeltaSpan};

use super::memoized_core::{CompactEntry, CompactReplica, DeltaOutcome};
use super::owner::{KeyChange, OwnerAction};

/// How often things happened in a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SearchStats {
    /// All steps, from all states.
    pub steps: u64,
    /// Different replicas that occurred.
    pub replicas: u64,
    /// Different deltas that occurred.
    pub deltas: u64,
    /// Deltas that were taken.
    pub taken: u64,
    /// Resets that were taken.
    pub resets: u64,
    /// Resets of a replica of the same incarnation. The node was away for longer than the tombstones were kept.
    pub caught_up: u64,
    /// Deltas of a later incarnation that end below what was known of the earlier one.
    pub fell_back: u64,
    /// Deltas that were taken, and end below what their sender knew.
    pub cut: u64,
    /// Deltas that were taken, and replace a known incarnation by a later one.
    pub new_lives: u64,
    /// Deltas of which nothing was taken, since they build upon something that is missing.
    pub gaps: u64,
    /// Deltas by which a value went.
    pub gone: u64,
    /// Delayed deltas that were taken.
    pub late_taken: u64,
    /// Delayed deltas that came too late: their receiver knew as much of the same incarnation.
    pub overtaken: u64,
    /// Delayed deltas of an earlier incarnation than the one that their receiver knew.
    pub outlived: u64,
    /// How often values expired.
    pub expiries: u64,
    /// Raises of `gc_version`.
    pub raises: u64,
    /// Changes of both keys in one version.
    pub together: u64,
    /// Incarnations that began with all that was there.
    pub lives: u64,
    /// Incarnations that began with nothing.
    pub lives_anew: u64,
    /// Deltas that were cut, and that the decoder refused.
    pub unreadable: u64,
}

impl SearchStats {
    pub(super) fn count_owner_action(&mut self, deed: OwnerAction) {
        match deed {
            OwnerAction::Write(changes) => {
                self.together += u64::from(changes.iter().all(Option::<KeyChange>::is_some));
            }
            OwnerAction::ExpireValues => self.expiries += 1,
            OwnerAction::RaiseGcVersion(_) => self.raises += 1,
            OwnerAction::RestartWithState => self.lives += 1,
            OwnerAction::RestartEmpty => self.lives_anew += 1,
        }
    }

    pub(super) fn count_delta(
        &mut self,
        delta: &Delta,
        is_late: bool,
        outcome: DeltaOutcome,
        old: CompactReplica,
        new: CompactReplica,
    ) {
        match outcome {
            DeltaOutcome::Applied => self.count_applied_delta(delta, is_late, old, new),
            DeltaOutcome::Gap => self.gaps += 1,
            DeltaOutcome::Ignored if is_late => {
                let is_outlived = delta.generation.0 < u64::from(old.generation);
                *(if is_outlived { &mut self.outlived } else { &mut self.overtaken }) += 1;
            }
            DeltaOutcome::Ignored => {}
        }
    }

    fn count_applied_delta(
        &mut self,
        delta: &Delta,
        is_late: bool,
        old: CompactReplica,
        new: CompactReplica,
    ) {
        let shown = |view: CompactReplica| view.keys.map(CompactEntry::visible_version);
        let is_gone = |(old, new): (Option<u8>, Option<u8>)| old.is_some() && new.is_none();
        let is_reset = delta.span == DeltaSpan::Reset;
        let is_new_life = old.generation != 0 && old.generation < new.generation;
        self.taken += 1;
        self.resets += u64::from(is_reset);
        self.caught_up += u64::from(is_reset && old.generation == new.generation);
        self.fell_back += u64::from(is_new_life && new.max_version < old.max_version);
        self.cut += u64::from(delta.through < delta.max);
        self.new_lives += u64::from(is_new_life);
        self.gone += u64::from(shown(old).into_iter().zip(shown(new)).any(is_gone));
        self.late_taken += u64::from(is_late);
    }
}
