//! Divides the process's file descriptor limit among the kinds of client connections.
//!
//! However many clients connect, enough descriptors remain for gossip, health checks and files on disk.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` of macOS. The hard limit there is usually infinite, but the kernel may refuse a soft limit above
/// this number, or accept it without granting that many files.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on open files to the hard limit, or to 10,240 if there is no hard limit.
pub fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let target = maximum.unwrap_or(MACOS_OPEN_MAX);
    let is_below_target = current.is_some_and(|current| current < target);
    if is_below_target && setrlimit(Resource::Nofile, Rlimit { current: Some(target), maximum }).is_err() {
        tracing::debug!("cannot raise the limit on open files");
    }
}

/// Returns the process's current limit on file descriptors, which includes sockets.
pub fn open_file_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Returns the maximum number of open API connections: five eighths of the file descriptor limit, up to
/// [`MAX_API_CONNECTIONS`].
///
/// Most of those connections are meant for event streams.
pub(crate) fn max_api_connections() -> usize {
    (open_file_limit() / 8 * 5).min(MAX_API_CONNECTIONS)
}

/// Returns the maximum number of concurrent TCP connections to the DNS server.
pub(crate) fn max_dns_connections() -> usize {
    (open_file_limit() / 16).clamp(1, 64)
}

/// Returns the maximum number of concurrent event streams and blocking queries: half of the file descriptor
/// limit, but at most 10,000.
pub fn max_watchers() -> usize {
    (open_file_limit() / 2).min(MAX_WATCHERS)
}

/// The upper bound on concurrent event streams and blocking queries, however high the file descriptor limit
/// is. It is low enough that all of them can be notified of a change at once.
const MAX_WATCHERS: usize = 10_000;
/// The upper bound on API connections. It limits memory use, because each connection has buffers and
/// containers often allow a million open files.
const MAX_API_CONNECTIONS: usize = MAX_WATCHERS / 4 * 5;
