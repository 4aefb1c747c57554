//! Tracks the gossip exchanges that this node has started and that still await a response.
//!
//! An ACK or a refusal is accepted only if it matches one of them. Each exchange also serves as a probe for
//! failure detection, which fails if the exchange times out.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// The exchanges that await a response, by exchange id.
///
/// There is usually at most one, so a vector is cheaper than a tree. Invariant: the vector is sorted by id.
#[derive(Debug, Default)]
pub(crate) struct PendingExchanges(Vec<(u32, PendingExchange)>);

/// A SYN that this node has sent, with what is needed to interpret the response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingExchange {
    /// The address to which the SYN was sent.
    pub peer_address: SocketAddr,
    /// The node that is expected to respond. `None` if only the address was known, or if sending failed
    /// locally.
    pub expected_peer: Option<NodeId>,
    /// The time at which the SYN was sent.
    pub sent_at: Moment,
    /// The time at which the exchange counts as a failed probe. `None` once it has timed out.
    pub times_out_at: Option<Moment>,
    /// This node's generation when the SYN was sent.
    pub own_generation: Generation,
    /// This node's newest version, as stated in the SYN.
    pub own_max_version: Version,
    /// The digest summary that the SYN carried.
    pub summary: Summary,
    /// The last of the recently changed owners that the SYN listed. `None` if it listed none.
    pub last_owner_in_syn: Option<NodeId>,
    /// Whether this node is leaving, and the SYN listed all other nodes that departed recently.
    pub lists_all_recent_departures: bool,
}

impl PendingExchanges {
    /// The maximum number of pending exchanges. Beyond that, the oldest is evicted.
    const MAX_PENDING: usize = 256;

    /// Stores `exchange` under a new random id, which other nodes cannot guess, and returns that id.
    pub(crate) fn insert(&mut self, rng: &mut Rng, exchange: PendingExchange) -> u32 {
        if self.0.len() >= Self::MAX_PENDING && !planted!(LeaksExchanges) {
            let oldest = self.0.iter().min_by_key(|(_, exchange)| exchange.sent_at);
            if let Some(&(oldest_id, _)) = oldest {
                self.remove(oldest_id);
            }
        }
        loop {
            #[allow(clippy::cast_possible_truncation)] // Any 32 bits of a random number are random.
            let exchange_id = rng.next_u64() as u32;
            if let Err(index) = self.find_index(exchange_id) {
                self.0.insert(index, (exchange_id, exchange));
                return exchange_id;
            }
        }
    }

    /// Returns the pending exchange with the given id, if there is one.
    pub(crate) fn get(&self, exchange_id: u32) -> Option<&PendingExchange> {
        Some(&self.0[self.find_index(exchange_id).ok()?].1)
    }

    /// Removes and returns the pending exchange with the given id, if there is one.
    pub(crate) fn remove(&mut self, exchange_id: u32) -> Option<PendingExchange> {
        let index = self.find_index(exchange_id).ok()?;
        Some(self.0.remove(index).1)
    }

    /// Returns the index of the exchange with the given id, or as the error the index at which to insert it.
    fn find_index(&self, exchange_id: u32) -> Result<usize, usize> {
        self.0.binary_search_by_key(&exchange_id, |(exchange_id, _)| *exchange_id)
    }

    /// Marks the exchanges whose timeout has passed at `now` as timed out, and returns them. They stay
    /// pending, so that a late response is still accepted.
    pub(crate) fn mark_timed_out(&mut self, now: Moment) -> Vec<PendingExchange> {
        let mut timed_out = Vec::new();
        for (_, exchange) in &mut self.0 {
            if exchange.times_out_at.is_some_and(|times_out_at| times_out_at <= now) {
                exchange.times_out_at = None;
                timed_out.push(*exchange);
            }
        }
        timed_out
    }

    /// Drops the exchanges that were started at least `max_age` before `now`.
    pub(crate) fn expire(&mut self, now: Moment, max_age: Duration) {
        if !planted!(LeaksExchanges) {
            self.0.retain(|(_, exchange)| now.since(exchange.sent_at) < max_age);
        }
    }

    /// Returns the number of pending exchanges.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the time at which the oldest pending exchange was started, if there is one.
    pub(crate) fn oldest_sent_at(&self) -> Option<Moment> {
        self.0.iter().map(|(_, exchange)| exchange.sent_at).min()
    }

    /// Returns the earliest time at which a pending exchange times out, if any has not timed out yet.
    pub(crate) fn next_timeout(&self) -> Option<Moment> {
        self.0.iter().filter_map(|(_, exchange)| exchange.times_out_at).min()
    }
}
