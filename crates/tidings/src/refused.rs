//! What this machine itself refuses a node: to send datagrams, or to accept streams. No other node is at fault then,
//! and nothing got lost on the way.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The errors that came up, by their text.
#[derive(Debug, Default)]
pub(crate) struct Refused(BTreeMap<String, Refusal>);

#[derive(Debug)]
struct Refusal {
    to: SocketAddr,
    bytes: usize,
    kind: io::ErrorKind,
    at: Instant,
    said: Instant,
}

/// For how long an error counts as present after it last came up, and how often it is logged.
const PRESENT: Duration = Duration::from_secs(30);
const SAID: Duration = Duration::from_secs(3_600);
/// How many different errors are kept.
const MOST: usize = 16;

impl Refused {
    /// Notes an `error`, which came up with a datagram of `bytes` for `to`. Logs it if it is new, or was last logged an
    /// hour ago.
    pub(crate) fn note(&mut self, to: SocketAddr, bytes: usize, error: &io::Error) {
        let now = Instant::now();
        let text = error.to_string();
        if self.0.len() >= MOST && !self.0.contains_key(&text) {
            return;
        }
        let mut is_new = false;
        let refusal = self.0.entry(text).or_insert_with(|| {
            is_new = true;
            Refusal { to, bytes, kind: error.kind(), at: now, said: now }
        });
        if is_new || now - refusal.said >= SAID {
            refusal.said = now;
            tracing::warn!(%to, %error, "this machine refuses network traffic; `tidings status` shows further errors");
        }
        refusal.to = to;
        refusal.bytes = bytes;
        refusal.at = now;
    }

    fn present(&self) -> impl Iterator<Item = (&String, &Refusal)> {
        self.0.iter().filter(|(_, refusal)| refusal.at.elapsed() < PRESENT)
    }

    /// Warnings about datagrams that could not be sent from the address `own`.
    pub(crate) fn of_sending(&self, own: SocketAddr) -> Vec<String> {
        let say = |(error, refusal): (&String, &Refusal)| {
            let Refusal { to, bytes, kind, .. } = refusal;
            if *kind == io::ErrorKind::InvalidInput && own.ip().is_loopback() {
                return format!(
                    "this node listens on {own}, which other machines can't reach, and {to} is on one: listen on an address that they \
                     can reach"
                );
            }
            let fix = if *kind == io::ErrorKind::PermissionDenied { "its firewall" } else { "its network" };
            format!("this machine does not send {bytes} bytes to {to} ({error}): look at {fix}")
        };
        self.present().map(say).collect()
    }

    /// Warnings about what a transport of the user refuses to do.
    pub(crate) fn of_transport(&self, what: &str) -> Vec<String> {
        let say = |(error, refusal): (&String, &Refusal)| {
            format!("the transport does not {what} {} ({error}): mend it", refusal.to)
        };
        self.present().map(say).collect()
    }

    /// Warnings about streams that could not be accepted.
    pub(crate) fn of_accepting(&self) -> Vec<String> {
        let say = |(error, _): (&String, &Refusal)| {
            format!("this machine accepts no more streams ({error}): allow the process more open files")
        };
        self.present().map(say).collect()
    }
}
