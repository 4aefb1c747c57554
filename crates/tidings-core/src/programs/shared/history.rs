//! Remembers who has recently changed which keys. It keeps no values.

use std::collections::BTreeMap;

use crate::types::shared::entry::SharedEntry;
use crate::types::shared::key_summary::KeySummary;
use crate::types::shared::record::SharedRecord;
use crate::types::time::WallClock;

const MAX_CHANGES: usize = 2_048;
/// The number of names that all changes list together.
const MAX_NAMES: usize = 16_384;

/// The latest changes of the shared keys that a node has seen since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedHistory {
    /// The changes, oldest first.
    pub changes: Vec<SharedChange>,
    /// The time up to which changes are missing, because they preceded the start, or were dropped to make room.
    pub last_dropped_at: Option<WallClock>,
}

/// What one request has changed. Requests at one node within a millisecond count as one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedChange {
    /// The time of the request by its writer's clock, but no later than its arrival.
    pub at: WallClock,
    /// The node that accepted the request, or `None` if its entries do not say. That holds for compact tombstones,
    /// and for the unchanged keys of an import that has undone a concurrent write.
    pub writer: Option<String>,
    /// The keys that were created, or got another value or other flags.
    pub set: KeySummary,
    /// The keys that were deleted.
    pub deleted: KeySummary,
}

/// All records of a request have the same time and writer, in whatever pieces they arrive.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The changes of each millisecond.
    changes: BTreeMap<WallClock, Vec<SharedChange>>,
    len: usize,
    name_count: usize,
    started_at: WallClock,
    last_dropped_at: Option<WallClock>,
}

impl SharedChange {
    fn name_count(&self) -> usize {
        self.set.names.len() + self.deleted.names.len()
    }
}

impl History {
    pub(super) fn new(started_at: WallClock) -> Self {
        Self { started_at, ..Self::default() }
    }

    /// Records that keys were written before the start.
    pub(super) fn note_earlier_writes(&mut self) {
        self.last_dropped_at.get_or_insert(WallClock(self.started_at.0.saturating_sub(1)));
    }

    /// Records that `entry` has changed a key by replacing `previous`.
    pub(super) fn record(
        &mut self,
        previous: Option<&SharedEntry>,
        entry: &SharedEntry,
        arrived_at: WallClock,
    ) {
        let live = entry.live_record().or_else(|| previous?.live_record());
        let Some(name) = live.map(SharedRecord::name) else { return };
        let record =
            entry.record().filter(|record| !previous.is_some_and(|previous| is_restored(record, previous)));
        let at = record.map_or(WallClock(entry.stamp()), SharedRecord::written_at).min(arrived_at);
        // Of an earlier request, this node may see only a part.
        if at < self.started_at || Some(at) <= self.last_dropped_at {
            return self.note_earlier_writes();
        }
        let writer = record.map(SharedRecord::writer);
        let changes = self.changes.entry(at).or_default();
        let index =
            changes.iter().position(|change| change.writer.as_deref() == writer).unwrap_or_else(|| {
                let writer = writer.map(str::to_owned);
                changes.reserve_exact(1);
                changes.push(SharedChange {
                    at,
                    writer,
                    set: KeySummary::default(),
                    deleted: KeySummary::default(),
                });
                self.len += 1;
                changes.len() - 1
            });
        let change = &mut changes[index];
        self.name_count -= change.name_count();
        if entry.live_record().is_some() { &mut change.set } else { &mut change.deleted }.add(name);
        self.name_count += change.name_count();
        if (self.len > MAX_CHANGES || self.name_count > MAX_NAMES)
            && let Some((at, dropped)) = self.changes.pop_first()
        {
            self.len -= dropped.len();
            self.name_count -= dropped.iter().map(SharedChange::name_count).sum::<usize>();
            self.last_dropped_at = Some(at);
        }
    }

    pub(super) fn snapshot(&self) -> SharedHistory {
        let changes = self.changes.values().flat_map(|changes| attribute_anonymous(changes.clone()));
        SharedHistory { changes: changes.collect(), last_dropped_at: self.last_dropped_at }
    }
}

/// Returns whether `record` comes from an import that had not seen `previous`, and so took its value for unchanged.
/// The record then names an earlier writer. A writer whose clock is merely behind adds one to the previous stamp.
fn is_restored(record: &SharedRecord, previous: &SharedEntry) -> bool {
    record.written_at().0 < previous.stamp().min(record.stamp())
        && record.stamp() > previous.stamp().saturating_add(1)
}

/// Gives the entries that do not name their writer to the request with the same time, if there is just one.
fn attribute_anonymous(mut changes: Vec<SharedChange>) -> Vec<SharedChange> {
    changes.sort_by(|one, other| one.writer.cmp(&other.writer));
    if let [anonymous, named] = &mut changes[..]
        && anonymous.writer.is_none()
    {
        named.set.merge(&anonymous.set);
        named.deleted.merge(&anonymous.deleted);
        changes.remove(0);
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::node_name::NodeName;
    use crate::types::shared::entry::CompactTombstone;
    use crate::types::shared::record::NameHash;

    fn write(history: &mut History, name: &str, value: Option<&[u8]>, writer: &str, at: u64) {
        let record = SharedRecord::new(name, value, 0, &NodeName::new(writer).unwrap(), None, WallClock(at));
        history.record(Some(&first_write(name).into()), &record.into(), WallClock(10_000));
    }

    fn first_write(name: &str) -> SharedRecord {
        SharedRecord::new(name, Some(b"first"), 0, &NodeName::new("first").unwrap(), None, WallClock(0))
    }

    #[test]
    fn import_that_undoes_a_write_is_not_blamed_on_the_first_writer() {
        let mut history = History::default();
        let bob = NodeName::new("bob").unwrap();
        let concurrent = SharedRecord::new("a", Some(b""), 0, &bob, None, WallClock(20)).into();
        let with_slow_clock = SharedRecord::new("a", Some(b"1"), 0, &bob, Some(20), WallClock(10));
        for record in [with_slow_clock, first_write("a").restamped(WallClock(30))] {
            history.record(Some(&concurrent), &record.into(), WallClock(40));
        }
        let origins = history.snapshot().changes.into_iter().map(|change| (change.at.0, change.writer));
        assert_eq!(Vec::from_iter(origins), [(10, Some("bob".to_owned())), (30, None)]);
    }

    #[test]
    fn request_is_one_change_in_whatever_order_and_form_it_arrives() {
        let mut history = History::default();
        for name in ["a/é9", "a/è3", "a/é1"] {
            write(&mut history, name, None, "ann", 5);
            write(&mut history, name, Some(b""), "bob", 99_999);
        }
        for (name, stamp) in [("a/é2", 5), ("a/é5", 5), ("a/0", 5), ("b", 6)] {
            let tombstone = SharedEntry::Compact(CompactTombstone::new(NameHash::of(name), stamp));
            history.record(Some(&first_write(name).into()), &tombstone, WallClock(10_000));
        }
        let changes = history.snapshot().changes;
        let origins = changes.iter().map(|change| (change.at.0, change.writer.as_deref()));
        assert!(origins.eq([(5, Some("ann")), (6, None), (10_000, Some("bob"))]), "{changes:?}");
        let names = ["a/0", "a/è3", "a/é1", "a/é2", "a/é5", "a/é9"].map(str::to_owned).into();
        assert_eq!(changes[0].deleted, KeySummary { count: 6, names, prefix: "a/".to_owned() });
        assert_eq!((changes[2].set.count, changes[2].set.prefix.as_str()), (3, "a/"));
    }

    #[test]
    fn large_pushes_list_a_hundred_names_within_a_total_bound() {
        let mut history = History::default();
        for (at, number) in (1..=200).flat_map(|at| (0..101).map(move |number| (at, number))) {
            write(&mut history, &format!("a/{number}"), Some(b""), "ann", at);
        }
        let SharedHistory { changes, last_dropped_at } = history.snapshot();
        assert!(changes.iter().all(|change| (change.set.count, change.set.names.len()) == (101, 100)));
        assert_eq!((changes.len(), last_dropped_at), (163, Some(WallClock(37))));
    }

    #[test]
    fn oldest_changes_are_dropped_and_reported() {
        let mut history = History::default();
        for at in (1..=3_000).chain([7]) {
            write(&mut history, "color", Some(b""), "ann", at);
        }
        let SharedHistory { changes, last_dropped_at } = history.snapshot();
        assert_eq!(
            (changes.len(), changes[0].at.0, last_dropped_at),
            (MAX_CHANGES, 953, Some(WallClock(952)))
        );
    }
}
