//! When the exchanges of a gossip round start, and how much extra traffic a round may cause.

use std::time::Duration;

use crate::protocol::peers::Paths;
use crate::protocol::peers::partner_selection::RoundTargets;
use crate::protocol::rumor::NewNodeCounts;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time, WallClock};

/// The node's clock readings, and the timing and the budget of its gossip rounds.
#[derive(Debug)]
pub(crate) struct Rounds {
    /// The latest monotonic time that the driver passed in.
    pub now: Moment,
    /// The wall clock reading of the driver's most recent call.
    pub wall: WallClock,
    /// When the next gossip exchange starts.
    pub next_exchange_at: Moment,
    /// The index of the next exchange within the current round. A round has `fanout` exchanges.
    exchange_index_in_round: usize,
    /// The delay between this node's first contact with a peer and its first regular round, or `None` once
    /// the delay has been applied. The delay is random, so that nodes that start together do not gossip in
    /// lockstep.
    first_round_delay: Option<Duration>,
    pub backup_round: Option<BackupRound>,
    /// The last time that this node finished an exchange holding every update that the peer had.
    pub last_caught_up_at: Moment,
    pub new_node_counts: NewNodeCounts,
    /// The number of repairs so far. A repair is an extra pull, sent when a message reveals that this node
    /// lacks some state.
    pub repair_count: u64,
    pub budget: RoundBudget,
    pub targets: RoundTargets,
}

impl Rounds {
    /// Creates the schedule of a node that starts at `now`. The first exchange is due immediately.
    pub(crate) fn new(now: Time, config: &Config, rng: &mut Rng) -> Self {
        Self {
            now: now.moment,
            wall: now.wall,
            next_exchange_at: now.moment,
            exchange_index_in_round: 0,
            first_round_delay: Some(rng.random_fraction_of(config.interval)),
            backup_round: None,
            last_caught_up_at: now.moment,
            new_node_counts: NewNodeCounts::default(),
            repair_count: 0,
            budget: RoundBudget { extra_datagrams: 0, ..RoundBudget::FULL },
            targets: RoundTargets::default(),
        }
    }

    /// Schedules the exchange after the one that is due, and returns the index of the due one within its round.
    pub(crate) fn take_slot(&mut self, now: Moment, config: &Config) -> usize {
        let slot_duration =
            config.interval / u32::try_from(config.fanout).expect("the validated fanout fits into a u32");
        self.next_exchange_at = match self.first_round_delay.take() {
            Some(first_round_delay) => now + first_round_delay,
            None => self.next_exchange_at + slot_duration,
        };
        let slot = self.exchange_index_in_round;
        self.exchange_index_in_round = (slot + 1) % config.fanout;
        slot
    }

    /// Records the driver's time. The monotonic clock never moves backwards.
    pub(crate) fn advance_clock(&mut self, now: Time) {
        self.now = self.now.max(now.moment);
        self.wall = now.wall;
    }

    /// Starts a round immediately if no live node is known. Callers use this when there are new addresses to
    /// try.
    pub(crate) fn start_round_if_alone(
        &mut self,
        cluster: &Cluster,
        config: &Config,
        rng: &mut Rng,
        now: Time,
    ) {
        if cluster.live_members().is_empty() {
            self.next_exchange_at = now.moment;
            self.exchange_index_in_round = 0;
            self.first_round_delay = Some(rng.random_fraction_of(config.interval));
        }
    }

    /// Returns how many datagrams an exchange with `peer` may take beyond the usual ones.
    pub(crate) fn extra_datagrams_for(&self, paths: &Paths, peer: NodeId) -> usize {
        if paths.rtt_estimator.congestion.is_path_congested(peer) { 0 } else { self.budget.extra_datagrams }
    }
}

/// The further exchanges that a round starts unless it gets a response first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackupRound {
    pub due_at: Moment,
    /// The round's regular partner.
    pub partner: NodeId,
}

/// The extra traffic that this node may still send in the current round, on top of its regular exchanges.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundBudget {
    /// How many more times the node may immediately repeat an exchange that could not carry all updates.
    pub repeat_exchanges: u32,
    /// How many more extra pulls the node may send when a message reveals that it lacks some state.
    pub repair_pulls: u32,
    /// How many more datagrams the node may send for deltas that do not fit into an exchange's own datagram.
    pub extra_datagrams: usize,
}

impl RoundBudget {
    /// The allowance of extra exchanges, pulls and datagrams at the start of each gossip round.
    pub(crate) const FULL: Self = Self { repeat_exchanges: 4, repair_pulls: 4, extra_datagrams: 8 };
}
