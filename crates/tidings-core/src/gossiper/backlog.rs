//! Datagrams that waited in the socket while this process was paused.
//!
//! A datagram does not say when it was sent, so one that waited looks new. Its heartbeats would make a node that has
//! crashed in the meantime look alive, first here and then at every node that this one tells. After a pause, this node
//! therefore distrusts what it reads until it has worked through the backlog.

use std::time::Duration;

use super::Gossiper;
use super::call::Received;
use crate::message::Body;
use crate::time::Moment;
use crate::transport::Rejected;

/// A pause of up to this many intervals leaves heartbeats fresh enough to be taken as usual.
const HARMLESS_PAUSE: u32 = 2;

/// The time after a pause during which incoming datagrams may be old.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    /// When the process resumed.
    resumed_at: Moment,
    /// How long a datagram may have waited.
    max_wait: Duration,
}

impl Gossiper {
    /// Records that this node has resumed at `now`, after reading nothing for `max_wait`.
    pub(super) fn expect_backlog(&mut self, now: Moment, max_wait: Duration) {
        if max_wait > HARMLESS_PAUSE * self.config.interval {
            self.backlog = Some(Backlog { resumed_at: now, max_wait });
        }
    }

    /// Returns whether incoming datagrams may have waited. Their heartbeats and evidence are ignored if so.
    pub(super) fn is_reading_backlog(&self, now: Moment) -> bool {
        self.backlog_at(now).is_some()
    }

    /// Ends the backlog if the datagram proves that it is over, and otherwise refuses the datagram if it may be older than
    /// any exchange. Its sender has given up on it then, and the nodes that it introduces may be long gone.
    pub(super) fn check_backlog(&mut self, received: &Received, body: &Body) -> Result<(), Rejected> {
        let Some(backlog) = self.backlog_at(received.now.moment) else { return Ok(()) };
        // The socket is a queue: an answer to a SYN from after the pause comes after everything that waited.
        let exchange = self.exchanges.get(received.exchange).filter(|_| matches!(body, Body::Ack(_)));
        if exchange.is_some_and(|exchange| exchange.sent >= backlog.resumed_at) {
            self.backlog = None;
        } else if backlog.max_wait > self.config.exchange_lifetime() {
            return Err(Rejected::Stale);
        }
        Ok(())
    }

    /// The backlog, unless there has been enough time to read all of it. No answer may ever come to end it sooner.
    fn backlog_at(&self, now: Moment) -> Option<Backlog> {
        self.backlog.filter(|backlog| now.since(backlog.resumed_at) < self.config.pause_threshold())
    }
}
