//! Counts the unanswered gossip exchanges with each seed, and records when each seed last answered.
//!
//! `Node::seeds` reports these figures.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidings_core::Message;
use tidings_core::internal::{Body, MessageParts};
use tokio::time::Instant;

use crate::diagnostics::status::SeedContact;
use crate::diagnostics::status_builder::DriverStateView;
use crate::seeds::ResolvedSeeds;

/// The record of gossip exchanges with the seeds, by address.
#[derive(Debug, Default)]
pub(crate) struct SeedContactAttempts(BTreeMap<SocketAddr, AddressContactAttempts>);

#[derive(Debug, Default)]
struct AddressContactAttempts {
    /// The number of exchanges that were started with this address since it last answered.
    unanswered_count: u64,
    last_exchange_id: u32,
    last_answered_at: Option<Instant>,
}

impl SeedContactAttempts {
    /// Counts an attempt to contact a seed if `message` is a SYN and `to` is the address of one of the
    /// `seeds`.
    pub(crate) fn on_message_sent(&mut self, seeds: &ResolvedSeeds, to: SocketAddr, message: &Message) {
        if !matches!(message.body(), Body::Syn(_)) {
            return;
        }
        let is_seed =
            |address: &SocketAddr| seeds.seeds.iter().any(|(_, addresses)| addresses.contains(address));
        if !is_seed(&to) {
            return;
        }
        if !self.0.contains_key(&to) {
            // A new address suggests that a seed's name has moved, so addresses that are no longer seeds are
            // dropped.
            self.0.retain(|address, _| is_seed(address));
        }
        let attempts = self.0.entry(to).or_default();
        attempts.unanswered_count += 1;
        attempts.last_exchange_id = message.exchange();
    }

    /// Records an answer to the exchange `exchange_id`, if that is the latest exchange with a seed.
    pub(crate) fn on_exchange_answered(&mut self, exchange_id: u32) {
        let attempts = self
            .0
            .values_mut()
            .find(|attempts| attempts.unanswered_count > 0 && attempts.last_exchange_id == exchange_id);
        if let Some(attempts) = attempts {
            attempts.unanswered_count = 0;
            attempts.last_answered_at = Some(Instant::now());
        }
    }
}

/// Returns the id of the exchange that `message` answers, or `None` if the message is not an ACK or a
/// refusal.
pub(crate) fn answered_exchange_id(message: &Message) -> Option<u32> {
    matches!(message.body(), Body::Ack(_) | Body::Refusal(_)).then_some(message.exchange())
}

impl DriverStateView<'_> {
    /// Returns each seed (or neighbour) with its addresses, its unanswered attempts and the age of its last
    /// answer.
    pub(crate) fn seed_contacts(&self) -> Vec<SeedContact> {
        let Some(seeds) = &self.stats.seeds else { return Vec::new() };
        let to_contact = |(seed, addresses): &(String, Vec<SocketAddr>)| {
            let attempts: Vec<_> =
                addresses.iter().filter_map(|address| self.stats.seed_attempts.0.get(address)).collect();
            SeedContact {
                seed: seed.clone(),
                addresses: addresses.clone(),
                attempts: attempts.iter().map(|attempts| attempts.unanswered_count).sum(),
                answered: attempts
                    .iter()
                    .filter_map(|attempts| attempts.last_answered_at)
                    .map(|answered_at| answered_at.elapsed())
                    .min(),
            }
        };
        seeds.borrow().seeds.iter().map(to_contact).collect()
    }
}
