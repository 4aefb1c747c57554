//! Distrusts datagrams that waited in the socket while this process was paused.
//!
//! A datagram carries no send time, so one that waited looks new. Its heartbeats would make a node that has
//! since crashed look alive, first here and then at every node that this one gossips with. After a pause,
//! this node therefore distrusts incoming datagrams until it has worked through the backlog.

use std::time::Duration;

use crate::protocol::exchange::pending::PendingExchange;
use crate::types::config::Config;
use crate::types::time::Moment;
use crate::wire::transport::RejectedMessageError;

/// The longest pause of this process, in gossip intervals, after which the heartbeats that waited in the
/// socket are still fresh enough to accept.
const MAX_HARMLESS_PAUSE_INTERVALS: u32 = 2;

/// Tracks the time after a pause of this process, when incoming datagrams may be old because they waited in
/// the socket.
#[derive(Debug, Default)]
pub(crate) struct SocketBacklog(Option<ProcessPause>);

#[derive(Debug, Clone, Copy)]
struct ProcessPause {
    /// When the process resumed.
    resumed_at: Moment,
    /// The longest time that a datagram may have waited in the socket.
    max_datagram_age: Duration,
}

impl SocketBacklog {
    /// Records that this node has resumed at `now`, after reading nothing for `max_wait`.
    pub(crate) fn on_resume(&mut self, now: Moment, max_wait: Duration, config: &Config) {
        if max_wait > MAX_HARMLESS_PAUSE_INTERVALS * config.interval {
            self.0 = Some(ProcessPause { resumed_at: now, max_datagram_age: max_wait });
        }
    }

    /// Returns whether incoming datagrams may have waited in the socket during a pause of this process. If
    /// so, their heartbeats and failure reports are ignored.
    pub(crate) fn may_hold_stale_datagrams(&self, now: Moment, config: &Config) -> bool {
        self.recent_pause(now, config).is_some()
    }

    /// Checks a datagram that arrives after a pause of this process, and stops treating datagrams as possibly
    /// old if the datagram proves that the socket has been drained.
    ///
    /// Otherwise, rejects the datagram if it may be older than the lifetime of an exchange. Its sender has
    /// given up on it by then, and any new nodes that it mentions may be long gone.
    ///
    /// `answered_exchange` is the exchange that the datagram completes, if the datagram is an ACK.
    pub(crate) fn check_datagram(
        &mut self,
        now: Moment,
        answered_exchange: Option<&PendingExchange>,
        config: &Config,
    ) -> Result<(), RejectedMessageError> {
        let Some(pause) = self.recent_pause(now, config) else { return Ok(()) };
        // The socket is a queue, so the ACK for a SYN sent after the pause arrives behind the whole backlog.
        if answered_exchange.is_some_and(|exchange| exchange.sent_at >= pause.resumed_at) {
            self.0 = None;
        } else if pause.max_datagram_age > config.exchange_lifetime() {
            return Err(RejectedMessageError::Stale);
        }
        Ok(())
    }

    /// Returns the last pause of this process, unless enough time has passed to read the datagrams that
    /// queued up during it. This timeout is needed because the ACK that would prove the socket drained may
    /// never arrive.
    fn recent_pause(&self, now: Moment, config: &Config) -> Option<ProcessPause> {
        self.0.filter(|pause| now.since(pause.resumed_at) < config.pause_detection_threshold())
    }
}
