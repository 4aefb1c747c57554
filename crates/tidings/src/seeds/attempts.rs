//! Counts the exchanges that a node begins with its seeds, and notes the last answer of each.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidings_core::{Body, Message};
use tokio::time::Instant;

use super::ResolvedSeeds;
use crate::status::SeedContact;
use crate::status_report::DriverView;

/// The exchanges with each address of a seed.
#[derive(Debug, Default)]
pub(crate) struct SeedAttempts(BTreeMap<SocketAddr, AddressAttempts>);

#[derive(Debug, Default)]
struct AddressAttempts {
    /// How many there were since the last answer, and the number of the last one.
    unanswered_count: u64,
    last_exchange_id: u32,
    answered_at: Option<Instant>,
}

impl SeedAttempts {
    /// Notes a message to `to`, if it begins an exchange with one of `seeds`.
    pub(crate) fn on_message_sent(&mut self, seeds: &ResolvedSeeds, to: SocketAddr, message: &Message) {
        if !matches!(message.body, Body::Syn(_)) {
            return;
        }
        let is_seed =
            |address: &SocketAddr| seeds.seeds.iter().any(|(_, addresses)| addresses.contains(address));
        if !is_seed(&to) {
            return;
        }
        if !self.0.contains_key(&to) {
            // Their names may have moved on to other machines.
            self.0.retain(|address, _| is_seed(address));
        }
        let known = self.0.entry(to).or_default();
        known.unanswered_count += 1;
        known.last_exchange_id = message.exchange;
    }

    /// Notes that the exchange with this number was answered.
    pub(crate) fn on_exchange_answered(&mut self, exchange: u32) {
        let known = self
            .0
            .values_mut()
            .find(|known| known.unanswered_count > 0 && known.last_exchange_id == exchange);
        if let Some(known) = known {
            known.unanswered_count = 0;
            known.answered_at = Some(Instant::now());
        }
    }
}

/// The number of the exchange that `message` answers, if it answers one.
pub(crate) fn answered_exchange_id(message: &Message) -> Option<u32> {
    matches!(message.body, Body::Ack(_) | Body::Refusal(_)).then_some(message.exchange)
}

impl DriverView<'_> {
    /// The seeds or the neighbours, and whether they answer.
    pub(crate) fn seed_contacts(&self) -> Vec<SeedContact> {
        let Some(seeds) = &self.stats.seeds else { return Vec::new() };
        let contact = |(seed, addresses): &(String, Vec<SocketAddr>)| {
            let known: Vec<_> =
                addresses.iter().filter_map(|address| self.stats.seed_attempts.0.get(address)).collect();
            SeedContact {
                seed: seed.clone(),
                addresses: addresses.clone(),
                attempts: known.iter().map(|known| known.unanswered_count).sum(),
                answered: known.iter().filter_map(|known| known.answered_at).map(|at| at.elapsed()).min(),
            }
        };
        seeds.borrow().seeds.iter().map(contact).collect()
    }
}
