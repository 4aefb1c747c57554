//! A log of the gossip exchanges that this node initiated recently, for `Node::exchanges`.
//!
//! The driver records exchanges only while someone reads the log, so an unobserved node pays nothing for it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{Body, MessageParts};
use tidings_core::{Message, WallClock};
use tokio::time::Instant;

use crate::runtime::clock;

/// A gossip exchange that this node initiated. Returned by [`Node::exchanges`](crate::Node::exchanges).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Exchange {
    /// The address of the peer.
    pub address: SocketAddr,
    /// When this node sent the SYN that starts the exchange.
    pub at: WallClock,
    /// Whether the peer has responded.
    #[cfg_attr(feature = "serde", serde(rename = "answered"))]
    pub is_answered: bool,
}

/// The most recent gossip exchanges that this node initiated, and when a caller last read this log.
#[derive(Debug)]
pub(crate) struct ExchangeLog {
    last_read_at: Instant,
    /// The exchanges with their IDs, oldest first.
    entries: VecDeque<(u32, Exchange)>,
}

/// How long recording continues after the log was last read.
const READER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of exchanges in the log.
const MAX_ENTRIES: usize = 256;
/// The age beyond which an exchange is evicted when the next one is recorded.
const MAX_ENTRY_AGE: Duration = Duration::from_secs(30);

impl ExchangeLog {
    pub(crate) fn new() -> Self {
        Self { last_read_at: Instant::now(), entries: VecDeque::new() }
    }

    /// Returns the recorded gossip exchanges, oldest first. Each call also restarts the timeout after which
    /// recording stops.
    pub(crate) fn read_exchanges_and_keep_recording(&mut self) -> Vec<Exchange> {
        self.last_read_at = Instant::now();
        self.entries.iter().map(|(_, exchange)| *exchange).collect()
    }

    /// Returns whether the log was read within [`READER_IDLE_TIMEOUT`].
    pub(crate) fn has_recent_reader(&self) -> bool {
        self.last_read_at.elapsed() < READER_IDLE_TIMEOUT
    }

    /// Records a new exchange if the outgoing `message` is a SYN.
    pub(crate) fn on_message_sent(&mut self, address: SocketAddr, message: &Message) {
        if !matches!(message.body(), Body::Syn(_)) {
            return;
        }
        let started_at = clock::wall_clock_now();
        let is_expired = |(_, exchange): &(u32, Exchange)| {
            u128::from(started_at.0.saturating_sub(exchange.at.0)) > MAX_ENTRY_AGE.as_millis()
        };
        while self.entries.len() >= MAX_ENTRIES || self.entries.front().is_some_and(is_expired) {
            self.entries.pop_front();
        }
        self.entries
            .push_back((message.exchange(), Exchange { address, at: started_at, is_answered: false }));
    }

    /// Marks an exchange as answered if the incoming `message` is its ACK or refusal.
    pub(crate) fn on_message_received(&mut self, message: &Message) {
        if !matches!(message.body(), Body::Ack(_) | Body::Refusal(_)) {
            return;
        }
        let entry = self.entries.iter_mut().rev().find(|(exchange_id, _)| *exchange_id == message.exchange());
        if let Some((_, exchange)) = entry {
            exchange.is_answered = true;
        }
    }
}
