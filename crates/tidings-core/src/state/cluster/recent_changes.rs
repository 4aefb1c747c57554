//! Tracks which owners' state has changed recently at this node.
//!
//! A gossip exchange reconciles these owners first, newest change first, because they are the most likely to
//! differ between two nodes.

use std::collections::BTreeMap;

use crate::types::node_name::NodeId;
use crate::types::version::Version;

/// The owners whose state changed recently at this node, ordered by their latest change.
///
/// Invariant: `by_sequence` and `sequence_by_owner` contain the same owners.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    by_sequence: BTreeMap<u64, RecentChange>,
    sequence_by_owner: BTreeMap<NodeId, u64>,
    next_sequence: u64,
}

/// A recent series of changes to one owner's state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentChange {
    pub id: NodeId,
    /// The round in which the owner last changed.
    pub last_change_round: u64,
    /// The owner's `max_version` before this series of changes. Versions above this one may not have reached
    /// all nodes yet.
    pub base_version: Version,
    /// The round in which this series of changes began.
    first_change_round: u64,
}

impl RecentChange {
    /// Returns whether the owner is new here: this series of changes started at version zero, and took place
    /// within a single round.
    pub(crate) fn is_new_owner(&self) -> bool {
        self.base_version == Version(0) && self.first_change_round == self.last_change_round
    }
}

/// Returns roughly how many rounds a change needs to reach all of `node_count` nodes.
pub(crate) fn propagation_rounds(node_count: usize) -> u64 {
    u64::from(usize::BITS - node_count.leading_zeros()) + 2
}

/// Returns for how many rounds a change counts as recent: twice [`propagation_rounds`]. With this margin, a
/// peer that got the change early keeps listing it in its digests until all nodes have stopped spreading it.
/// That keeps them from sending the change to that peer again.
pub(crate) fn retention_rounds(node_count: usize) -> u64 {
    2 * propagation_rounds(node_count)
}

impl RecentChanges {
    /// Records that the owner `id` changed in `round`, starting from `base_version`. If the owner's current
    /// series of changes began less than `propagation_rounds` ago, the change extends that series.
    pub(crate) fn record_change(
        &mut self,
        id: NodeId,
        round: u64,
        base_version: Version,
        propagation_rounds: u64,
    ) {
        let sequence = self
            .sequence_by_owner
            .insert(id, self.next_sequence)
            .filter(|_| !planted!(DuplicatesRecentChanges));
        let previous = sequence.and_then(|sequence| self.by_sequence.remove(&sequence));
        let (base_version, first_change_round) = match previous {
            Some(previous)
                if previous.first_change_round + propagation_rounds > round
                    && previous.base_version <= base_version =>
            {
                (previous.base_version, previous.first_change_round)
            }
            Some(_) | None => (base_version, round),
        };
        self.by_sequence.insert(
            self.next_sequence,
            RecentChange { id, last_change_round: round, base_version, first_change_round },
        );
        self.next_sequence += 1;
    }

    /// Removes the owners whose last change was at least `retention_rounds` before `round`.
    pub(crate) fn expire(&mut self, round: u64, retention_rounds: u64) {
        while let Some(oldest) = self.by_sequence.first_entry() {
            if oldest.get().last_change_round + retention_rounds > round {
                return;
            }
            let change = oldest.remove();
            self.sequence_by_owner.remove(&change.id);
        }
    }

    /// Iterates over the changes that are older than the last change of the owner `id`, newest first. Yields
    /// nothing if `id` is not listed.
    pub(crate) fn changes_older_than(&self, id: NodeId) -> impl Iterator<Item = &RecentChange> {
        let sequence = self.sequence_by_owner.get(&id).copied().unwrap_or(0);
        self.by_sequence.range(..sequence).rev().map(|(_, change)| change)
    }

    /// Returns the number of owners that changed recently.
    pub(crate) fn len(&self) -> usize {
        self.by_sequence.len()
    }

    /// Iterates over the recent changes, newest first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &RecentChange> {
        self.by_sequence.values().rev()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_newest_change_first_and_expires_old_changes() {
        let mut recent_changes = RecentChanges::default();
        let rounds_to_propagate = propagation_rounds(100);
        for (id, round) in [(1, 0), (2, 1), (3, 2), (1, 3)] {
            recent_changes.record_change(NodeId(id), round, Version(round), rounds_to_propagate);
        }
        let ids_newest_first = |recent_changes: &RecentChanges| {
            recent_changes.newest_first().map(|change| change.id.0).collect::<Vec<_>>()
        };
        assert_eq!(ids_newest_first(&recent_changes), [1, 3, 2]);
        assert_eq!(
            recent_changes.changes_older_than(NodeId(3)).map(|change| change.id.0).collect::<Vec<_>>(),
            [2]
        );
        assert_eq!(recent_changes.changes_older_than(NodeId(4)).count(), 0);
        recent_changes.expire(1 + retention_rounds(100), retention_rounds(100));
        assert_eq!(ids_newest_first(&recent_changes), [1, 3]);
    }

    #[test]
    fn base_version_advances_once_earlier_changes_have_propagated() {
        let mut recent_changes = RecentChanges::default();
        let newest_base_version =
            |recent_changes: &RecentChanges| recent_changes.newest_first().next().unwrap().base_version;
        recent_changes.record_change(NodeId(1), 0, Version(5), 10);
        recent_changes.record_change(NodeId(1), 9, Version(6), 10);
        assert_eq!(newest_base_version(&recent_changes), Version(5));
        recent_changes.record_change(NodeId(1), 10, Version(7), 10);
        assert_eq!(newest_base_version(&recent_changes), Version(7));
    }
}
