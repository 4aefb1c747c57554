//! Remembers the names for which this run of the agent has returned instances.
//!
//! A proxy replaces its servers with each such answer. Only before the first one can it still have servers from an
//! earlier run, such as those of a member that is now missing.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of names that are remembered. Beyond it, every name counts as served.
const MAX_NAMES: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct ServedNames(Mutex<BTreeSet<String>>);

impl ServedNames {
    pub(super) fn insert(&self, name: String) {
        let mut names = self.lock();
        if names.len() < MAX_NAMES {
            names.insert(name);
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        let names = self.lock();
        names.len() >= MAX_NAMES || names.contains(name)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
