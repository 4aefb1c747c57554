//! Records errors of this machine's own sockets, from sending datagrams or accepting streams, for the log and
//! the status.
//!
//! They are reported separately from packet loss, because the cause is local: no other node or network link
//! is at fault.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The socket errors that have occurred, by error message.
#[derive(Debug, Default)]
pub(crate) struct SocketErrors(BTreeMap<String, SocketErrorRecord>);

#[derive(Debug)]
struct SocketErrorRecord {
    destination: SocketAddr,
    datagram_bytes: usize,
    kind: io::ErrorKind,
    last_seen_at: Instant,
    logged_at: Instant,
}

/// How long an error stays in the status after it last occurred.
const ERROR_WARNING_TTL: Duration = Duration::from_secs(30);
/// The minimum interval between two log lines about the same error.
const LOG_INTERVAL: Duration = Duration::from_secs(3_600);
/// The maximum number of distinct error messages that are recorded.
const MAX_DISTINCT_ERRORS: usize = 16;

impl SocketErrors {
    /// Records an `error` that occurred with a datagram of `datagram_bytes` for the address `to`. Logs the
    /// error if it is new, or was last logged at least an hour ago.
    pub(crate) fn record(&mut self, to: SocketAddr, datagram_bytes: usize, error: &io::Error) {
        let now = Instant::now();
        let message = error.to_string();
        if self.0.len() >= MAX_DISTINCT_ERRORS && !self.0.contains_key(&message) {
            return;
        }
        let mut is_new = false;
        let record = self.0.entry(message).or_insert_with(|| {
            is_new = true;
            SocketErrorRecord {
                destination: to,
                datagram_bytes,
                kind: error.kind(),
                last_seen_at: now,
                logged_at: now,
            }
        });
        if is_new || now - record.logged_at >= LOG_INTERVAL {
            record.logged_at = now;
            tracing::warn!(
                %to, %error,
                "a network operation failed on this machine; run `tidings status` to see any further errors"
            );
        }
        record.destination = to;
        record.datagram_bytes = datagram_bytes;
        record.last_seen_at = now;
    }

    fn recent_errors(&self) -> impl Iterator<Item = (&String, &SocketErrorRecord)> {
        self.0.iter().filter(|(_, record)| record.last_seen_at.elapsed() < ERROR_WARNING_TTL)
    }

    /// Returns a warning for each recent error from sending datagrams from `own_address`.
    pub(crate) fn send_error_warnings(&self, own_address: SocketAddr) -> Vec<String> {
        let format_warning = |(error, record): (&String, &SocketErrorRecord)| {
            let SocketErrorRecord { destination: to, datagram_bytes, kind, .. } = record;
            if *kind == io::ErrorKind::InvalidInput && own_address.ip().is_loopback() {
                return format!(
                    "cannot send to {to} on another machine, because this node listens on the loopback \
                     address {own_address}: listen on an address that other machines can reach"
                );
            }
            let likely_cause = if *kind == io::ErrorKind::PermissionDenied {
                "firewall rules"
            } else {
                "network configuration"
            };
            format!(
                "cannot send a datagram of {datagram_bytes} bytes to {to} ({error}): check this machine's \
                 {likely_cause}"
            )
        };
        self.recent_errors().map(format_warning).collect()
    }

    /// Returns a warning for each recent error of a custom transport. `operation` names what failed, such as
    /// "send to".
    pub(crate) fn transport_error_warnings(&self, operation: &str) -> Vec<String> {
        let format_warning = |(error, record): (&String, &SocketErrorRecord)| {
            format!(
                "the custom transport cannot {operation} {} ({error}): check the transport's implementation \
                 and connection",
                record.destination
            )
        };
        self.recent_errors().map(format_warning).collect()
    }

    /// Returns a warning for each recent error from accepting streams.
    pub(crate) fn accept_error_warnings(&self) -> Vec<String> {
        let format_warning = |(error, _): (&String, &SocketErrorRecord)| {
            format!(
                "cannot accept TCP connections on the gossip port ({error}): raise this process's limit on \
                 open files"
            )
        };
        self.recent_errors().map(format_warning).collect()
    }
}
