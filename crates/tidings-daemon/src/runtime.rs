//! Builds the tokio runtime.

use std::io::{self};

use tidings_api::failure::{Exit, Failure};
use tokio::runtime::Runtime;

/// A runtime for nodes, with `most` threads, or one for each core if there are fewer.
pub fn runtime(most: usize) -> Result<Runtime, Failure> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let built = builder.worker_threads(most.min(cores)).enable_all().build();
    built.map_err(|error| system("no threads can be started", &error))
}

pub(crate) fn system(fact: &str, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{fact}: {error}"), "look at this host's limits")
}
