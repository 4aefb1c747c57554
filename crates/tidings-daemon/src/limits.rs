//! How many files this process may open, and how many connections of each kind it can therefore have.
//! Clients leave enough for gossip, checks and the disk.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Lets the process open as many files as it may.
pub fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_err() {
        tracing::debug!("the limit on open files can't be raised");
    }
}

/// How many files the process may open, connections among them.
pub fn open_file_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// How many connections the API may have open: five eighths of the files, up to [`MAX_API_CONNECTIONS`]. Most are for
/// readers of events.
pub(crate) fn max_api_connections() -> usize {
    (open_file_limit() / 8 * 5).min(MAX_API_CONNECTIONS)
}

/// How many connections may ask for DNS at a time.
pub(crate) fn max_dns_connections() -> usize {
    (open_file_limit() / 16).clamp(1, 64)
}

/// How many readers of events an agent accepts: half as many as it may open files.
pub fn max_event_readers() -> usize {
    (open_file_limit() / 2).min(MAX_EVENT_READERS)
}

/// The most readers of events, even if the process may open more files. So few can all be told of a change at once.
const MAX_EVENT_READERS: usize = 10_000;
/// Each connection has buffers, and containers often allow a million open files.
const MAX_API_CONNECTIONS: usize = MAX_EVENT_READERS / 4 * 5;
