//! Builds the tokio runtime.

use std::io::{self};

use tidings_api::error::{CliError, ExitKind};
use tokio::runtime::Runtime;

/// Builds a multi-threaded tokio runtime with one worker thread for each core, but at most `max_threads`.
pub fn build_runtime(max_threads: usize) -> Result<Runtime, CliError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let result = builder.worker_threads(max_threads.min(cores)).enable_all().build();
    result.map_err(|error| system_error("cannot start the worker threads", &error))
}

pub(crate) fn system_error(message: &str, error: &io::Error) -> CliError {
    CliError::new(
        ExitKind::Failed,
        format!("{message}: {error}"),
        "check this machine's limits on threads, open files and memory (`ulimit -a`)",
    )
}
