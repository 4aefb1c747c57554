//! Turns the states of a watched prefix into dictionaries, and converts only the keys that have changed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;
use pyo3::types::PyDict;
use tidings::internal::shared::{SharedStore, next_store};
use tidings::shared::{SharedKeys, SharedRecord, SharedWatch};

pub(crate) struct Watch {
    watch: SharedWatch,
    cache: Arc<Cache>,
}

/// A state of the watched keys, which becomes a dictionary that is sorted by name.
pub(crate) struct WatchedKeys {
    store: SharedStore,
    cache: Arc<Cache>,
}

struct Cache {
    prefix: String,
    /// The last dictionary, and the index of its prefix.
    last: Mutex<Option<(Py<PyDict>, u64)>>,
}

impl Watch {
    pub(crate) fn new(keys: &SharedKeys, prefix: String) -> Self {
        Self { watch: keys.watch(&prefix), cache: Arc::new(Cache { prefix, last: Mutex::default() }) }
    }

    pub(crate) async fn next(&mut self) -> Option<WatchedKeys> {
        Some(WatchedKeys { store: next_store(&mut self.watch).await?, cache: Arc::clone(&self.cache) })
    }
}

impl Cache {
    fn lock(&self) -> MutexGuard<'_, Option<(Py<PyDict>, u64)>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'py> IntoPyObject<'py> for WatchedKeys {
    type Target = PyDict;
    type Output = Bound<'py, PyDict>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let Self { store, cache } = self;
        // Python may switch threads during the conversion, so the lock is not held.
        let last = cache.lock().take();
        let changed = last.and_then(|(keys, index)| Some((keys, store.changes_since(&cache.prefix, index)?)));
        let keys = match changed {
            Some((keys, changes)) => apply(keys.into_bound(py), changes)?,
            None => apply(PyDict::new(py), store.records(&cache.prefix))?,
        };
        // The program may change its dictionary.
        let copy = keys.copy()?;
        let replaced = cache.lock().replace((keys.unbind(), store.prefix_index(&cache.prefix)));
        drop(replaced);
        Ok(copy)
    }
}

/// Applies `changes` to `keys`. Both are sorted by name, and so is the result.
fn apply<'py, 'a>(
    keys: Bound<'py, PyDict>,
    changes: impl IntoIterator<Item = &'a SharedRecord>,
) -> PyResult<Bound<'py, PyDict>> {
    let had_keys = !keys.is_empty();
    let mut has_new_name = false;
    for record in changes {
        let is_known = had_keys && keys.contains(record.name())?;
        if !record.is_deleted() {
            keys.set_item(record.name(), record.value())?;
            has_new_name |= !is_known;
        } else if is_known {
            keys.del_item(record.name())?;
        }
    }
    if !had_keys || !has_new_name {
        return Ok(keys);
    }
    let names = keys.keys();
    names.sort()?;
    let sorted = PyDict::new(keys.py());
    for name in names {
        sorted.set_item(&name, keys.get_item(&name)?)?;
    }
    Ok(sorted)
}
