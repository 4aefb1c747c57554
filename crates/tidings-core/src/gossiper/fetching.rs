//! Connects the table of needs to the fetch scheduler, and carries out the scheduler's decisions.
//!
//! Message handlers only record what peers have. Every fetch starts in [`Gossiper::schedule_fetches`], and
//! `state_transfer.rs` handles the frames and pieces that it brings.

use std::collections::BTreeSet;

use super::Gossiper;
use crate::protocol::transfer::fetch_planner::{FetchPlanner, SOURCE_LIFETIME_INTERVALS};
use crate::protocol::transfer::scheduler::{Action, Subject};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::wire::transfer_section::TransferSection;

/// The number of peers that one search for further sources contacts.
const PEERS_PER_SEARCH: usize = 3;
/// How many nodes of the whole cluster ask a restarted owner in one round. Its uplink may be slow.
const ASKERS_PER_ROUND: usize = 4;

impl Gossiper {
    /// Returns the handler that records what to fetch and from whom, and how each fetch has ended.
    pub(super) fn fetch_planner(&mut self) -> FetchPlanner<'_> {
        FetchPlanner {
            config: &self.config,
            cluster: &self.cluster,
            rtt_estimator: &self.paths.rtt_estimator,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            has_joined: self.has_joined(),
            address_validator: &self.address_validator,
            transfers: &mut self.transfers,
            outbox: &mut self.outbox,
        }
    }

    /// Runs the scheduler if the needs have changed or its timer is due.
    pub(super) fn schedule_fetches(&mut self, now: Time) {
        for action in self.fetch_planner().plan_fetches(now) {
            match action {
                Action::Start(fetch) => self.transfer_handler().start_fetch(now, &fetch),
                Action::Close(fetch) => self.transfer_handler().close_fetch(now, fetch),
                Action::FindSources(subject) => self.find_sources(now, subject),
                Action::Report(address, progress) => {
                    self.outbox.send_transfer_section(
                        &self.cluster,
                        address,
                        TransferSection::Progress(progress),
                    );
                }
            }
        }
    }

    /// Starts an exchange with a restarted owner whose health keys have arrived, but whose state is not being
    /// fetched. A fetch begins only when a source offers the state, and random rounds are slow to find the only one.
    pub(super) fn ask_restarted_owner(&mut self, now: Time) {
        // A node that had departed or crashed becomes live only with its state, unless it has stopped again.
        let may_be_running = |id| {
            self.cluster.member_state(id) == Some(MemberState::Live)
                || self.health.owners.get(&id).is_some_and(|owner| {
                    now.moment.since(owner.used_at) < SOURCE_LIFETIME_INTERVALS * self.config.interval
                })
        };
        let unfetched = self.health.changes_ahead_of(&self.cluster).find(|change| {
            change.generation > self.cluster.digest_entry(change.id).generation
                && self
                    .transfers
                    .needs
                    .subjects_to_fetch()
                    .all(|subject| subject != Subject::Owner(change.id))
                && may_be_running(change.id)
                && self.paths.address_book.can_gossip_with(change.id)
        });
        if let Some(address) = unfetched.and_then(|change| self.routes().sendable_address(change.id))
            && self.rng.random_below(self.cluster.live_members().len().max(1)) < ASKERS_PER_ROUND
        {
            self.begin_exchange(now, address, None);
        }
    }

    /// Starts exchanges with a few peers that are not known as sources of `subject`. Their responses show
    /// whether they are. A missing response is not a failed probe, because the transfer may fill the link.
    fn find_sources(&mut self, now: Time, subject: Subject) {
        let routes = self.routes();
        let mut addresses: BTreeSet<_> =
            routes.gossip_partners().iter().filter_map(|&id| routes.sendable_address(id)).collect();
        if !self.has_joined() {
            addresses.extend(self.paths.address_book.usable_seeds());
            addresses.extend(self.paths.address_book.remembered_addresses());
        }
        for source in self.transfers.needs.sources(subject) {
            addresses.remove(&source.address);
        }
        let mut addresses = Vec::from_iter(addresses);
        self.rng.shuffle(&mut addresses);
        let regular_window_start = self.exchanges.digest_window_start;
        for address in addresses.into_iter().take(PEERS_PER_SEARCH) {
            self.exchanges.digest_window_start = subject.owner().unwrap_or(NodeId(0));
            self.begin_exchange(now, address, None);
        }
        self.exchanges.digest_window_start = regular_window_start;
    }
}
