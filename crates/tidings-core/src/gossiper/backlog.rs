//! Datagrams that waited in the socket while this process was paused.
//!
//! A datagram does not say when it was sent, so one that waited looks new. Its heartbeats would make a node that has
//! crashed in the meantime look alive, first here and then at every node that this one tells. After a pause, this node
//! therefore distrusts what it reads until it has worked through the backlog.

use std::time::Duration;

use crate::protocol::peers::pending::Exchange;
use crate::types::config::Config;
use crate::types::time::Moment;
use crate::wire::transport::Rejected;

/// A pause of up to this many intervals leaves heartbeats fresh enough to be taken as usual.
const HARMLESS_PAUSE: u32 = 2;

/// Tracks the time after a pause during which incoming datagrams may be old.
#[derive(Debug, Default)]
pub(super) struct Backlog(Option<Pause>);

#[derive(Debug, Clone, Copy)]
struct Pause {
    /// When the process resumed.
    resumed_at: Moment,
    /// How long a datagram may have waited.
    max_wait: Duration,
}

impl Backlog {
    /// Records that this node has resumed at `now`, after reading nothing for `max_wait`.
    pub(super) fn on_resume(&mut self, now: Moment, max_wait: Duration, config: &Config) {
        if max_wait > HARMLESS_PAUSE * config.interval {
            self.0 = Some(Pause { resumed_at: now, max_wait });
        }
    }

    /// Returns whether incoming datagrams may have waited. Their heartbeats and evidence are ignored if so.
    pub(super) fn is_pending(&self, now: Moment, config: &Config) -> bool {
        self.pause_at(now, config).is_some()
    }

    /// Ends the backlog if a datagram proves that it is over, and otherwise refuses the datagram if it may be older than
    /// any exchange. Its sender has given up on it then, and the nodes that it introduces may be long gone.
    ///
    /// `answered` is the exchange that the datagram answers, if it is an ACK.
    pub(super) fn check(
        &mut self,
        now: Moment,
        answered: Option<&Exchange>,
        config: &Config,
    ) -> Result<(), Rejected> {
        let Some(pause) = self.pause_at(now, config) else { return Ok(()) };
        // The socket is a queue: an answer to a SYN from after the pause comes after everything that waited.
        if answered.is_some_and(|exchange| exchange.sent >= pause.resumed_at) {
            self.0 = None;
        } else if pause.max_wait > config.exchange_lifetime() {
            return Err(Rejected::Stale);
        }
        Ok(())
    }

    /// The last pause, unless there has been enough time to read its backlog. No answer may ever come to end it sooner.
    fn pause_at(&self, now: Moment, config: &Config) -> Option<Pause> {
        self.0.filter(|pause| now.since(pause.resumed_at) < config.pause_threshold())
    }
}
