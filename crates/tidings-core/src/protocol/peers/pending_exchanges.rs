//! The exchanges that this node began and that are not over. An ACK or a refusal has to match one of them.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::summary::Summary;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// Exchanges under way, by their number. An ACK or a refusal that matches none is dropped.
///
/// Mostly there is one or none, so that a list costs less than a tree. Invariant: the numbers rise.
#[derive(Debug, Default)]
pub(crate) struct PendingExchanges(Vec<(u32, PendingExchange)>);

/// One exchange under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingExchange {
    /// Where the SYN went.
    pub peer_address: SocketAddr,
    /// The node that was expected there. `None` if only the address was known.
    pub expected_peer: Option<NodeId>,
    /// When it was sent.
    pub sent_at: Moment,
    /// When it counts as a failed attempt. `None` once it does.
    pub times_out_at: Option<Moment>,
    /// The life in which it was begun.
    pub own_generation: Generation,
    /// This node's newest version that the SYN told.
    pub own_max_version: Version,
    /// The summary that the SYN told.
    pub summary: Summary,
    /// The last owner that the SYN listed, of those that changed lately.
    pub last_listed_owner: Option<NodeId>,
    /// Whether this node leaves, and the SYN told of all others that departed lately.
    pub includes_departures: bool,
}

impl PendingExchanges {
    /// How many may be under way; the oldest make room.
    const MAX_PENDING: usize = 256;

    /// Enters `exchange`, under a number that no other node can guess.
    pub(crate) fn insert(&mut self, rng: &mut Rng, exchange: PendingExchange) -> u32 {
        if self.0.len() >= Self::MAX_PENDING && !planted!(LeaksExchanges) {
            let oldest =
                self.0.iter().min_by_key(|(_, exchange)| exchange.sent_at).map(|(number, _)| *number);
            oldest.and_then(|number| self.remove(number));
        }
        loop {
            #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
            let number = rng.next_u64() as u32;
            if let Err(place) = self.find_index(number) {
                self.0.insert(place, (number, exchange));
                return number;
            }
        }
    }

    /// The exchange of this number.
    pub(crate) fn get(&self, number: u32) -> Option<&PendingExchange> {
        Some(&self.0[self.find_index(number).ok()?].1)
    }

    /// Ends the exchange of this number, and returns it.
    pub(crate) fn remove(&mut self, number: u32) -> Option<PendingExchange> {
        let place = self.find_index(number).ok()?;
        Some(self.0.remove(place).1)
    }

    /// Where the exchange of this number is, or would be.
    fn find_index(&self, number: u32) -> Result<usize, usize> {
        self.0.binary_search_by_key(&number, |(number, _)| *number)
    }

    /// Marks exchanges whose time has run out by `now` as failed, and returns them. A late answer still finds them.
    pub(crate) fn mark_timed_out(&mut self, now: Moment) -> Vec<PendingExchange> {
        let mut failed = Vec::new();
        for (_, exchange) in &mut self.0 {
            if exchange.times_out_at.is_some_and(|fails| fails <= now) {
                exchange.times_out_at = None;
                failed.push(*exchange);
            }
        }
        failed
    }

    /// Datagrams `to` this address were not sent. The answers that will not come count against no node.
    pub(crate) fn on_send_failure(&mut self, to: SocketAddr) {
        for (_, exchange) in self.0.iter_mut().filter(|(_, exchange)| exchange.peer_address == to) {
            exchange.expected_peer = None;
        }
    }

    /// Drops exchanges that began longer than `age` before `now`.
    pub(crate) fn expire(&mut self, now: Moment, age: Duration) {
        if !planted!(LeaksExchanges) {
            self.0.retain(|(_, exchange)| now.since(exchange.sent_at) < age);
        }
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// When the oldest of them began.
    pub(crate) fn oldest_sent_at(&self) -> Option<Moment> {
        self.0.iter().map(|(_, exchange)| exchange.sent_at).min()
    }

    /// When the next one fails.
    pub(crate) fn next_timeout(&self) -> Option<Moment> {
        self.0.iter().filter_map(|(_, exchange)| exchange.times_out_at).min()
    }
}
