//! Decides when the observer polls, and which nodes.
//!
//! In a healthy cluster, each round polls one node, and the nodes take turns. Any node can report on all the
//! others, so this is enough to follow every heartbeat. When a poll goes unanswered, the following rounds try
//! a few more nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::member::Member;

/// The time between two polling rounds. Cassandra increments its heartbeat at the same rate.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two polling rounds until the first seed replies. It is long because a seed that belongs
/// to another cluster logs a warning for each poll.
const SEED_ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two polling rounds during a survey, which polls every running member once.
const SURVEY_ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of extra members that one round polls during a survey (a pass that polls every running
/// member once).
const POLLS_PER_SURVEY_ROUND: usize = 64;
/// The maximum number of seeds that one round polls while no node has replied yet. The limit is needed
/// because one seed's host name can resolve to every node of a cluster.
const POLLS_PER_SEED_ROUND: usize = 16;
/// The time without any reply after which the last poll counts as unanswered.
const REPLY_OVERDUE_AFTER: Duration = Duration::from_millis(1_500);
/// The number of additional members that a round polls while the reply to an earlier poll is overdue.
const EXTRA_POLLS_WHEN_OVERDUE: usize = 2;
/// The time between two full fetches (requests for the state of all members). With this interval plus the
/// time that gossip needs to spread, the observer discovers a new node within 30 seconds.
const FULL_FETCH_INTERVAL: Duration = Duration::from_secs(20);
/// The delay before the first retry of an unanswered full fetch (a request for the state of all members).
/// Later retries wait longer, because the reply may merely be slow.
const FULL_FETCH_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Decides when the observer polls which Cassandra nodes, and when it requests the state of all members.
#[derive(Debug)]
pub(crate) struct PollSchedule {
    /// The observer's own address, which is never polled. It can appear in the member list, if a Cassandra
    /// node that is now down used the same address.
    own_address: SocketAddr,
    pub(crate) seeds: Vec<SocketAddr>,
    next_seed_index: usize,
    pub(crate) next_round_at: Duration,
    /// The address of the node that replied last, and the time of that reply. `None` before the first reply.
    last_reply: Option<(SocketAddr, Duration)>,
    next_full_fetch_at: Duration,
    /// The node that was asked for the state of all members (a full fetch) and has not replied yet. `None` if
    /// no such request is pending.
    pub(crate) pending_full_fetch_node: Option<SocketAddr>,
    pub(crate) is_polling_all_members: bool,
}

impl PollSchedule {
    pub(crate) fn new(own_address: SocketAddr, seeds: Vec<SocketAddr>, now: Duration) -> Self {
        Self {
            own_address,
            seeds,
            next_seed_index: 0,
            next_round_at: now,
            last_reply: None,
            next_full_fetch_at: now,
            pending_full_fetch_node: None,
            is_polling_all_members: false,
        }
    }

    /// Returns the time of the latest reply from any node, or `None` before the first reply.
    pub(crate) fn last_reply_at(&self) -> Option<Duration> {
        self.last_reply.map(|(_, replied_at)| replied_at)
    }

    pub(crate) fn on_reply(&mut self, now: Duration, responder: SocketAddr) {
        self.last_reply = Some((responder, now));
        self.next_round_at = self.next_round_at.min(now + self.round_interval());
    }

    /// Schedules an immediate request for the state of all members, because the cluster may have changed in
    /// any way during the disconnection.
    pub(crate) fn on_reconnect(&mut self, now: Duration) {
        self.next_full_fetch_at = now;
        self.pending_full_fetch_node = None;
    }

    /// Returns whether to ask `node` for the state of all members (a full fetch) now. If so, also schedules
    /// the next full fetch.
    ///
    /// Call this only for a node that has just replied. A Cassandra node that cannot connect back queues its
    /// replies for minutes, and replies to full fetches are large.
    pub(crate) fn try_begin_full_fetch(&mut self, now: Duration, node: SocketAddr) -> bool {
        if now < self.next_full_fetch_at {
            return false;
        }
        let is_first_attempt = self.pending_full_fetch_node.is_none();
        self.next_full_fetch_at =
            now + if is_first_attempt { FULL_FETCH_RETRY_DELAY } else { FULL_FETCH_INTERVAL };
        self.pending_full_fetch_node = Some(node);
        true
    }

    pub(crate) fn on_full_fetch_reply(&mut self, now: Duration) {
        self.next_full_fetch_at = now + FULL_FETCH_INTERVAL;
        self.pending_full_fetch_node = None;
    }

    /// Schedules the next polling round, and returns the Cassandra nodes to poll in the current round.
    pub(crate) fn begin_round(
        &mut self,
        now: Duration,
        members: &mut BTreeMap<SocketAddr, Member>,
    ) -> BTreeSet<SocketAddr> {
        let mut targets = BTreeSet::new();
        if let Some((responder, replied_at)) = self.last_reply {
            self.next_round_at = now + self.round_interval();
            let is_running = |member: &Member| member.status().is_running() && !member.is_reported_down;
            targets.extend(self.least_recently_polled_members(members, is_running, 1));
            if self.is_polling_all_members {
                let is_unpolled = |member: &Member| is_running(member) && member.last_polled_at.is_none();
                targets.extend(self.least_recently_polled_members(
                    members,
                    is_unpolled,
                    POLLS_PER_SURVEY_ROUND,
                ));
            }
            if targets.is_empty() || now.saturating_sub(replied_at) >= REPLY_OVERDUE_AFTER {
                // Members that were down are included, because they may be the first to come back.
                targets.extend(self.least_recently_polled_members(
                    members,
                    |_| true,
                    EXTRA_POLLS_WHEN_OVERDUE,
                ));
                targets.extend(self.next_seeds(1));
                targets.insert(responder);
            }
        } else {
            targets.extend(self.next_seeds(POLLS_PER_SEED_ROUND));
            let has_more_seeds = self.next_seed_index < self.seeds.len();
            self.next_round_at = now + if has_more_seeds { ROUND_INTERVAL } else { SEED_ROUND_INTERVAL };
        }
        targets.remove(&self.own_address);
        for target in &targets {
            if let Some(member) = members.get_mut(target) {
                member.last_polled_at = Some(now);
            }
        }
        targets
    }

    fn round_interval(&self) -> Duration {
        if self.is_polling_all_members { SURVEY_ROUND_INTERVAL } else { ROUND_INTERVAL }
    }

    /// Returns up to `count` eligible ring members, starting with the one that was polled least recently.
    fn least_recently_polled_members(
        &self,
        members: &BTreeMap<SocketAddr, Member>,
        is_eligible: impl Fn(&Member) -> bool,
        count: usize,
    ) -> Vec<SocketAddr> {
        let mut eligible_members: Vec<_> = members
            .iter()
            .filter(|(node, member)| **node != self.own_address && member.is_in_ring() && is_eligible(member))
            .collect();
        // Neighbouring addresses tend to fail together, so ties are broken by a hash instead of by address.
        eligible_members.sort_by_cached_key(|(node, member)| {
            (member.last_polled_at, crc32fast::hash(node.to_string().as_bytes()))
        });
        eligible_members.into_iter().take(count).map(|(node, _)| *node).collect()
    }

    /// Returns up to `count` seeds, continuing in the list where the previous call stopped.
    fn next_seeds(&mut self, count: usize) -> Vec<SocketAddr> {
        if self.next_seed_index >= self.seeds.len() {
            self.next_seed_index = 0;
        }
        let seeds: Vec<_> = self.seeds[self.next_seed_index..].iter().take(count).copied().collect();
        self.next_seed_index += seeds.len();
        seeds
    }
}
