//! Counters that expire.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use tidings::Error;
use tidings::internal::counters::merge_saved;
use tidings::rate_limit::{Count, ExpiringCounters};

use crate::errors::to_exception;
use crate::process_local::ProcessLocal;

/// Python checks for a fork whenever it looks up the process's counters.
#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct Counters(ProcessLocal<ExpiringCounters>);

#[pymethods]
impl Counters {
    fn increment(&self, key: &str, amount: i64, ttl: f64, limit: Option<u64>) -> PyResult<(u64, f64)> {
        let ttl = Duration::try_from_secs_f64(ttl).unwrap_or(Duration::MAX);
        let counters = self.0.get_unchecked();
        let count = match limit {
            Some(limit) => counters.increment_with_limit(key, amount, ttl, limit),
            None => counters.increment(key, amount, ttl),
        };
        count.map(to_tuple).map_err(to_exception)
    }

    fn get(&self, key: &str) -> PyResult<(u64, f64)> {
        self.0.get_unchecked().get(key).map(to_tuple).map_err(to_exception)
    }

    fn clear(&self, key: &str) -> PyResult<()> {
        self.0.get_unchecked().clear(key).map_err(to_exception)
    }
}

/// Returns the counters of `node` with the counts that are saved in `data_dirs`, and the errors of unreadable ones.
pub(crate) async fn load(
    node: tidings::Node,
    data_dirs: Vec<PathBuf>,
) -> Result<(Counters, Vec<String>), Error> {
    let counters = node.expiring_counters().await?;
    let mut failures = Vec::new();
    for data_dir in data_dirs {
        match merge_saved(&counters, &node, data_dir).await {
            Err(error @ Error::DataDir { .. }) => failures.push(error.to_string()),
            result => result?,
        }
    }
    Ok((Counters(ProcessLocal::new(counters)), failures))
}

fn to_tuple(count: Count) -> (u64, f64) {
    (count.value, count.expires_in.as_secs_f64())
}
