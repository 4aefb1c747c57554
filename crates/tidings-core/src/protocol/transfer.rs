//! How a node obtains the state that it knows it lacks.
//!
//! Messages update the table of `needs`. If state is too large for datagrams, the `scheduler` decides from
//! which peers to fetch it, over TCP (`tcp_streams`) or, where that fails, in UDP pieces (`delta_pieces`).
//! `over_limit_deltas` merges the deltas of an owner that exceeded this node's limits. The chunks of a large
//! delta go from a source's `pinned_replicas` into the receiver's `shadows`, and `uploads` decides whom a
//! source serves first. The shared keys have transfers of their own, which they send through `store_link`.

pub(crate) mod delta_pieces;
pub(crate) mod fetch_planner;
pub(crate) mod handler;
pub(crate) mod held_deltas;
pub(crate) mod lag_tracker;
mod lru_list;
pub(crate) mod missing_updates;
pub(crate) mod needs;
pub(crate) mod over_limit_deltas;
pub(crate) mod piece_pacing;
pub(crate) mod pinned_replicas;
pub(crate) mod reassembly;
pub(crate) mod rejection_tracker;
pub(crate) mod scheduler;
pub(crate) mod serving;
pub(crate) mod shadows;
pub(crate) mod store_link;
pub(crate) mod tcp_streams;
pub(crate) mod uploads;

use std::time::Duration;

use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::scheduler::Scheduler;
use crate::protocol::transfer::tcp_streams::Streams;
use crate::protocol::transfer::uploads::{MAX_WAIT, MIN_WAIT};
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time};
use crate::wire::transfer_section::FetchId;

/// The state that this node knows it lacks, and the transfers that bring it or serve it to peers.
#[derive(Debug)]
pub(crate) struct Transfers {
    pub needs: Needs,
    pub scheduler: Scheduler,
    pub streams: Streams,
}

impl Transfers {
    pub(crate) fn new(config: &Config) -> Self {
        Self { needs: Needs::default(), scheduler: Scheduler::default(), streams: Streams::new(config) }
    }

    /// Returns when the next transfer times out, or the next fetch or pull is due.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        [self.streams.next_deadline(), self.scheduler.next_deadline(), self.needs.next_pull_at()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles the request of `peer` to end `fetch`. The wait varies, so that the waiting peers take turns.
    pub(crate) fn receive_wait(
        &mut self,
        rng: &mut Rng,
        now: Time,
        peer: NodeId,
        fetch: FetchId,
        delay: Duration,
    ) {
        let delay = delay.clamp(MIN_WAIT, MAX_WAIT);
        let until = now.moment + (delay - rng.random_fraction_of(delay / 4));
        for subject in self.scheduler.postpone(fetch, peer, until, now.moment) {
            self.needs.refresh_source(subject, peer, now.moment);
        }
    }
}
