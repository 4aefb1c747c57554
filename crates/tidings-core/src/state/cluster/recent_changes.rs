//! The owners that changed here lately, newest first. An exchange settles these before all others.

use std::collections::BTreeMap;

use crate::types::name::NodeId;
use crate::types::version::Version;

/// Owners by the time of their last change at this node.
///
/// Invariant: `places` and `items` name the same owners.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    by_sequence: BTreeMap<u64, RecentChange>,
    sequence_by_owner: BTreeMap<NodeId, u64>,
    next_sequence: u64,
}

/// An owner that changed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentChange {
    pub id: NodeId,
    /// The round in which it changed last.
    pub last_change_round: u64,
    /// Its `max_version` before the run of changes that is still young.
    pub base_version: Version,
    /// The round in which that run began.
    first_change_round: u64,
}

impl RecentChange {
    /// Whether the owner became known lately, and has not changed since.
    pub(crate) fn is_new_owner(&self) -> bool {
        self.base_version == Version(0) && self.first_change_round == self.last_change_round
    }
}

/// For how many rounds a change counts as young. That is about as long as it takes to reach all nodes.
pub(crate) fn propagation_rounds(nodes: usize) -> u64 {
    u64::from(usize::BITS - nodes.leading_zeros()) + 2
}

/// For how many rounds a change is listed. That is twice as long as it is young. So a node that still passes on a young
/// change finds it listed by all nodes that have it, and does not send it to them again.
pub(crate) fn retention_rounds(nodes: usize) -> u64 {
    2 * propagation_rounds(nodes)
}

impl RecentChanges {
    /// Notes that `id` changed in `round`, from version `since`. `young` is the number that [`propagation_rounds`] gives.
    pub(crate) fn record_change(&mut self, id: NodeId, round: u64, since: Version, young: u64) {
        let place = self
            .sequence_by_owner
            .insert(id, self.next_sequence)
            .filter(|_| !planted!(DuplicatesRecentChanges));
        let old = place.and_then(|place| self.by_sequence.remove(&place));
        let (since, began) = match old {
            Some(old) if old.first_change_round + young > round && old.base_version <= since => {
                (old.base_version, old.first_change_round)
            }
            Some(_) | None => (since, round),
        };
        self.by_sequence.insert(
            self.next_sequence,
            RecentChange { id, last_change_round: round, base_version: since, first_change_round: began },
        );
        self.next_sequence += 1;
    }

    /// Drops owners that changed `listed` rounds before `round`, or longer ago.
    pub(crate) fn expire(&mut self, round: u64, listed: u64) {
        while let Some(oldest) = self.by_sequence.first_entry() {
            if oldest.get().last_change_round + listed > round {
                return;
            }
            let item = oldest.remove();
            self.sequence_by_owner.remove(&item.id);
        }
    }

    /// The owners that changed before the last change of `id`, newest first. There are none if `id` did not change.
    pub(crate) fn older_than_owner(&self, id: NodeId) -> impl Iterator<Item = &RecentChange> {
        let place = self.sequence_by_owner.get(&id).copied().unwrap_or(0);
        self.by_sequence.range(..place).rev().map(|(_, item)| item)
    }

    /// How many owners there are.
    pub(crate) fn len(&self) -> usize {
        self.by_sequence.len()
    }

    /// The owners, newest change first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &RecentChange> {
        self.by_sequence.values().rev()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_comes_first_and_the_old_go() {
        let mut recent = RecentChanges::default();
        let young = propagation_rounds(100);
        for (id, round) in [(1, 0), (2, 1), (3, 2), (1, 3)] {
            recent.record_change(NodeId(id), round, Version(round), young);
        }
        let order = |recent: &RecentChanges| recent.newest_first().map(|item| item.id.0).collect::<Vec<_>>();
        assert_eq!(order(&recent), [1, 3, 2]);
        assert_eq!(recent.older_than_owner(NodeId(3)).map(|item| item.id.0).collect::<Vec<_>>(), [2]);
        assert_eq!(recent.older_than_owner(NodeId(4)).count(), 0);
        recent.expire(1 + retention_rounds(100), retention_rounds(100));
        assert_eq!(order(&recent), [1, 3]);
    }

    #[test]
    fn a_run_begins_anew_when_it_is_no_longer_young() {
        let mut recent = RecentChanges::default();
        let since = |recent: &RecentChanges| recent.newest_first().next().unwrap().base_version;
        recent.record_change(NodeId(1), 0, Version(5), 10);
        recent.record_change(NodeId(1), 9, Version(6), 10);
        assert_eq!(since(&recent), Version(5));
        recent.record_change(NodeId(1), 10, Version(7), 10);
        assert_eq!(since(&recent), Version(7));
    }
}
