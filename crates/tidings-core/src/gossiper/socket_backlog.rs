//! Datagrams that waited in the socket while this process was paused.
//!
//! A datagram does not say when it was sent, so one that waited looks new. Its heartbeats would make a node that has
//! crashed in the meantime look alive, first here and then at every node that this one tells. After a pause, this node
//! therefore distrusts what it reads until it has worked through the backlog.

use std::time::Duration;

use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::types::config::Config;
use crate::types::time::Moment;
use crate::wire::transport::RejectedMessageError;

/// A pause of up to this many intervals leaves heartbeats fresh enough to be taken as usual.
const MAX_HARMLESS_PAUSE_INTERVALS: u32 = 2;

/// Tracks the time after a pause during which incoming datagrams may be old.
#[derive(Debug, Default)]
pub(super) struct SocketBacklog(Option<ProcessPause>);

#[derive(Debug, Clone, Copy)]
struct ProcessPause {
    /// When the process resumed.
    resumed_at: Moment,
    /// How long a datagram may have waited.
    max_datagram_age: Duration,
}

impl SocketBacklog {
    /// Records that this node has resumed at `now`, after reading nothing for `max_wait`.
    pub(super) fn on_resume(&mut self, now: Moment, max_wait: Duration, config: &Config) {
        if max_wait > MAX_HARMLESS_PAUSE_INTERVALS * config.interval {
            self.0 = Some(ProcessPause { resumed_at: now, max_datagram_age: max_wait });
        }
    }

    /// Returns whether incoming datagrams may have waited. Their heartbeats and evidence are ignored if so.
    pub(super) fn is_pending(&self, now: Moment, config: &Config) -> bool {
        self.recent_pause(now, config).is_some()
    }

    /// Ends the backlog if a datagram proves that it is over, and otherwise refuses the datagram if it may be older than
    /// any exchange. Its sender has given up on it then, and the nodes that it introduces may be long gone.
    ///
    /// `answered` is the exchange that the datagram answers, if it is an ACK.
    pub(super) fn check_datagram(
        &mut self,
        now: Moment,
        answered: Option<&PendingExchange>,
        config: &Config,
    ) -> Result<(), RejectedMessageError> {
        let Some(pause) = self.recent_pause(now, config) else { return Ok(()) };
        // The socket is a queue: an answer to a SYN from after the pause comes after everything that waited.
        if answered.is_some_and(|exchange| exchange.sent_at >= pause.resumed_at) {
            self.0 = None;
        } else if pause.max_datagram_age > config.exchange_lifetime() {
            return Err(RejectedMessageError::Stale);
        }
        Ok(())
    }

    /// The last pause, unless there has been enough time to read its backlog. No answer may ever come to end it sooner.
    fn recent_pause(&self, now: Moment, config: &Config) -> Option<ProcessPause> {
        self.0.filter(|pause| now.since(pause.resumed_at) < config.pause_threshold())
    }
}
