//! Builds the tokio runtime.

use std::io::{self};

use tidings_api::error::{CliError, ExitKind};
use tokio::runtime::Runtime;

/// A runtime for nodes, with `most` threads, or one for each core if there are fewer.
pub fn build_runtime(most: usize) -> Result<Runtime, CliError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let built = builder.worker_threads(most.min(cores)).enable_all().build();
    built.map_err(|error| system_error("no threads can be started", &error))
}

pub(crate) fn system_error(fact: &str, error: &io::Error) -> CliError {
    CliError::new(ExitKind::Failed, format!("{fact}: {error}"), "look at this host's limits")
}
