//! What this machine itself refuses a node: to send datagrams, or to accept streams. No other node is at fault then,
//! and nothing got lost on the way.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The errors that came up, by their text.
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

/// For how long an error counts as present after it last came up, and how often it is logged.
const ERROR_TTL: Duration = Duration::from_secs(30);
const LOG_INTERVAL: Duration = Duration::from_secs(3_600);
/// How many different errors are kept.
const MAX_DISTINCT_ERRORS: usize = 16;

impl SocketErrors {
    /// Notes an `error`, which came up with a datagram of `bytes` for `to`. Logs it if it is new, or was last logged an
    /// hour ago.
    pub(crate) fn record(&mut self, to: SocketAddr, bytes: usize, error: &io::Error) {
        let now = Instant::now();
        let text = error.to_string();
        if self.0.len() >= MAX_DISTINCT_ERRORS && !self.0.contains_key(&text) {
            return;
        }
        let mut is_new = false;
        let refusal = self.0.entry(text).or_insert_with(|| {
            is_new = true;
            SocketErrorRecord {
                destination: to,
                datagram_bytes: bytes,
                kind: error.kind(),
                last_seen_at: now,
                logged_at: now,
            }
        });
        if is_new || now - refusal.logged_at >= LOG_INTERVAL {
            refusal.logged_at = now;
            tracing::warn!(%to, %error, "this machine refuses network traffic; `tidings status` shows further errors");
        }
        refusal.destination = to;
        refusal.datagram_bytes = bytes;
        refusal.last_seen_at = now;
    }

    fn recent_errors(&self) -> impl Iterator<Item = (&String, &SocketErrorRecord)> {
        self.0.iter().filter(|(_, refusal)| refusal.last_seen_at.elapsed() < ERROR_TTL)
    }

    /// Warnings about datagrams that could not be sent from the address `own`.
    pub(crate) fn send_warnings(&self, own: SocketAddr) -> Vec<String> {
        let say = |(error, refusal): (&String, &SocketErrorRecord)| {
            let SocketErrorRecord { destination: to, datagram_bytes: bytes, kind, .. } = refusal;
            if *kind == io::ErrorKind::InvalidInput && own.ip().is_loopback() {
                return format!(
                    "this node listens on {own}, which other machines can't reach, and {to} is on one: listen on an address that they \
                     can reach"
                );
            }
            let fix = if *kind == io::ErrorKind::PermissionDenied { "its firewall" } else { "its network" };
            format!("this machine does not send {bytes} bytes to {to} ({error}): look at {fix}")
        };
        self.recent_errors().map(say).collect()
    }

    /// Warnings about what a transport of the user refuses to do.
    pub(crate) fn transport_warnings(&self, what: &str) -> Vec<String> {
        let say = |(error, refusal): (&String, &SocketErrorRecord)| {
            format!("the transport does not {what} {} ({error}): mend it", refusal.destination)
        };
        self.recent_errors().map(say).collect()
    }

    /// Warnings about streams that could not be accepted.
    pub(crate) fn accept_warnings(&self) -> Vec<String> {
        let say = |(error, _): (&String, &SocketErrorRecord)| {
            format!("this machine accepts no more streams ({error}): allow the process more open files")
        };
        self.recent_errors().map(say).collect()
    }
}
