//! Counts the exchanges that a node begins with its seeds, and notes the last answer of each.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidings_core::{Body, Message};
use tokio::time::Instant;

use super::Found;
use crate::status::SeedContact;
use crate::view::View;

/// The exchanges with each address of a seed.
#[derive(Debug, Default)]
pub(crate) struct Attempts(BTreeMap<SocketAddr, Attempt>);

#[derive(Debug, Default)]
struct Attempt {
    /// How many there were since the last answer, and the number of the last one.
    count: u64,
    exchange: u32,
    answered: Option<Instant>,
}

impl Attempts {
    /// Notes a message to `to`, if it begins an exchange with one of `seeds`.
    pub(crate) fn send(&mut self, seeds: &Found, to: SocketAddr, message: &Message) {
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
        known.count += 1;
        known.exchange = message.exchange;
    }

    /// Notes that the exchange with this number was answered.
    pub(crate) fn hear(&mut self, exchange: u32) {
        let known = self.0.values_mut().find(|known| known.count > 0 && known.exchange == exchange);
        if let Some(known) = known {
            known.count = 0;
            known.answered = Some(Instant::now());
        }
    }
}

/// The number of the exchange that `message` answers, if it answers one.
pub(crate) fn answers(message: &Message) -> Option<u32> {
    matches!(message.body, Body::Ack(_) | Body::Refusal(_)).then_some(message.exchange)
}

impl View<'_> {
    /// The seeds or the neighbours, and whether they answer.
    pub(crate) fn seeds(&self) -> Vec<SeedContact> {
        let Some(seeds) = &self.books.seeds else { return Vec::new() };
        let contact = |(seed, addresses): &(String, Vec<SocketAddr>)| {
            let known: Vec<_> =
                addresses.iter().filter_map(|address| self.books.attempts.0.get(address)).collect();
            SeedContact {
                seed: seed.clone(),
                addresses: addresses.clone(),
                attempts: known.iter().map(|known| known.count).sum(),
                answered: known.iter().filter_map(|known| known.answered).map(|at| at.elapsed()).min(),
            }
        };
        seeds.borrow().seeds.iter().map(contact).collect()
    }
}
