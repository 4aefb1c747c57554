//! The exchanges that a node began lately. They are noted only while somebody asks for them.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Body, Message, WallClock};
use tokio::time::Instant;

use crate::clock;

/// An exchange that a node began. [`Node::exchanges`](crate::Node::exchanges) returns the last ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Exchange {
    /// The address of the other node.
    pub address: SocketAddr,
    /// When it began.
    pub at: WallClock,
    /// Whether the other node has answered.
    #[cfg_attr(feature = "serde", serde(rename = "answered"))]
    pub is_answered: bool,
}

/// The last exchanges, and when somebody asked for them.
#[derive(Debug)]
pub(crate) struct ExchangeLog {
    last_read_at: Instant,
    entries: VecDeque<(u32, Exchange)>,
}

/// For how long exchanges are noted after somebody asked for them.
const RECORDING_TIMEOUT: Duration = Duration::from_secs(10);
/// How many are kept, and for how long.
const MAX_ENTRIES: usize = 256;
const MAX_ENTRY_AGE: Duration = Duration::from_secs(30);

impl ExchangeLog {
    pub(crate) fn new() -> Self {
        Self { last_read_at: Instant::now(), entries: VecDeque::new() }
    }

    /// The exchanges that were noted, the oldest first.
    pub(crate) fn read(&mut self) -> Vec<Exchange> {
        self.last_read_at = Instant::now();
        self.entries.iter().map(|(_, exchange)| *exchange).collect()
    }

    /// Whether somebody asked lately.
    pub(crate) fn has_recent_reader(&self) -> bool {
        self.last_read_at.elapsed() < RECORDING_TIMEOUT
    }

    /// Notes a message that is sent, if it begins an exchange.
    pub(crate) fn on_message_sent(&mut self, address: SocketAddr, message: &Message) {
        if !matches!(message.body, Body::Syn(_)) {
            return;
        }
        let at = clock::wall_clock_now();
        let is_old = |(_, old): &(u32, Exchange)| {
            u128::from(at.0.saturating_sub(old.at.0)) > MAX_ENTRY_AGE.as_millis()
        };
        while self.entries.len() >= MAX_ENTRIES || self.entries.front().is_some_and(is_old) {
            self.entries.pop_front();
        }
        self.entries.push_back((message.exchange, Exchange { address, at, is_answered: false }));
    }

    /// Notes a message that came in, if it answers an exchange.
    pub(crate) fn on_message_received(&mut self, message: &Message) {
        if !matches!(message.body, Body::Ack(_) | Body::Refusal(_)) {
            return;
        }
        let begun = self.entries.iter_mut().rev().find(|(number, _)| *number == message.exchange);
        if let Some((_, exchange)) = begun {
            exchange.is_answered = true;
        }
    }
}
