//! How many files this process may open, and how many connections of each kind it can therefore have.
//! Clients leave enough for gossip, checks and the disk.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Lets the process open as many files as it may.
pub fn raise_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_err() {
        tracing::debug!("the limit on open files can't be raised");
    }
}

/// How many files the process may open, connections among them.
pub fn open_files() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// How many connections the API may have open: five eighths of the files, up to [`MAX_API_CONNECTIONS`]. Most are for
/// readers of events.
pub(crate) fn api_connections() -> usize {
    (open_files() / 8 * 5).min(MAX_API_CONNECTIONS)
}

/// How many connections may ask for DNS at a time.
pub(crate) fn dns_connections() -> usize {
    (open_files() / 16).clamp(1, 64)
}

/// How many readers of events an agent accepts: half as many as it may open files.
pub fn readers() -> usize {
    (open_files() / 2).min(MOST_READERS)
}

/// The most readers of events, even if the process may open more files. So few can all be told of a change at once.
const MOST_READERS: usize = 10_000;
/// Each connection has buffers, and containers often allow a million open files.
const MAX_API_CONNECTIONS: usize = MOST_READERS / 4 * 5;
