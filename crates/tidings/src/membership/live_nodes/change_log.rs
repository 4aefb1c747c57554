//! The latest changes of a snapshot, with which a reader can compare two snapshots without visiting every key.

use rpds::ListSync;
use tidings_core::{Key, NodeName};

/// The number of changes that are always kept. A reader that is further behind compares all keys.
const MIN_CHANGES: usize = 1_024;

#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) node: NodeName,
    /// `None` if any of the node's keys may have changed.
    pub(crate) key: Option<Key>,
}

/// Two shared lists, newest change first. Dropping the older one as a whole keeps each update constant in time.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeLog {
    recent: ListSync<Change>,
    older: ListSync<Change>,
    total_count: u64,
}

impl ChangeLog {
    pub(super) fn push(&mut self, change: Change) {
        if self.recent.len() == MIN_CHANGES {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.push_front_mut(change);
        self.total_count += 1;
    }

    /// Returns the changes after the `earlier` state of this log, or `None` if some are no longer kept.
    pub(crate) fn since(&self, earlier: &Self) -> Option<impl Iterator<Item = &Change>> {
        let count = usize::try_from(self.total_count - earlier.total_count).ok()?;
        (count <= self.recent.len() + self.older.len())
            .then(|| self.recent.iter().chain(&self.older).take(count))
    }
}
