//! Decides when a node asks for an owner's health keys, and whom.
//!
//! Ordinary updates arrive within a few round trips of being announced, and cost nothing here. Only an update
//! that is still missing after the polling period leads to a request. Requests go to the announcing peers in
//! turn, so that one that is slow, unreachable or without health notices delays a notice by just one period.

use std::collections::VecDeque;
use std::time::Duration;

use super::Needs;
use crate::protocol::peers::congestion::Congestion;
use crate::protocol::peers::rtt::RttEstimator;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Revision;

/// The maximum number of peers that are remembered for each owner.
const MAX_SOURCES: usize = 4;
/// The number of consecutive unanswered requests after which a node waits for the next announcement.
const MAX_UNANSWERED_REQUESTS: u8 = 8;

/// The peers that have announced newer versions of one owner.
#[derive(Debug)]
pub(super) struct HealthPoll {
    /// The peers and their revisions, in the order in which they will be asked.
    sources: VecDeque<(NodeId, Revision)>,
    /// The revision that has to arrive by `due_at`, for this node not to count as lagging.
    awaited: Revision,
    due_at: Moment,
    unanswered_requests: u8,
}

/// What to do about a [`HealthPoll`] that is due.
#[derive(Debug, PartialEq, Eq)]
enum PollStep {
    Ask(NodeId),
    Wait,
    End,
}

impl HealthPoll {
    fn new(awaited: Revision, due_at: Moment) -> Self {
        Self { sources: VecDeque::new(), awaited, due_at, unanswered_requests: 0 }
    }

    fn add_source(&mut self, peer: NodeId, revision: Revision) {
        if let Some((_, known)) = self.sources.iter_mut().find(|(id, _)| *id == peer) {
            *known = revision.max(*known);
        } else {
            self.sources.truncate(MAX_SOURCES - 1);
            self.sources.push_back((peer, revision));
        }
    }

    /// Returns whether any source has more than a replica that is at `held`.
    pub(super) fn is_ahead_of(&self, held: &DigestEntry) -> bool {
        self.sources.iter().any(|(_, revision)| Some(*revision) > held.known_revision())
    }

    /// Returns the period at which the quickest source can respond before its next turn.
    fn min_period(&self, rtts: &RttEstimator) -> Duration {
        let shortest_rtt =
            self.sources.iter().map(|&(peer, _)| rtts.peer_rtt(peer)).min().unwrap_or_default();
        shortest_rtt / u32::try_from(self.sources.len().max(1)).unwrap_or(u32::MAX)
    }

    fn on_response(&mut self) {
        self.unanswered_requests = 0;
    }

    /// Takes the next step for a node that has the health keys up to `held`. `is_lagging` says that the replica
    /// is already known to be behind them, so that waiting for it is pointless.
    fn step(&mut self, held: Revision, is_lagging: bool, congestion: &Congestion) -> PollStep {
        self.sources.retain(|(_, revision)| *revision > held);
        let Some(newest) = self.sources.iter().map(|(_, revision)| *revision).max() else {
            return PollStep::End;
        };
        if self.unanswered_requests == MAX_UNANSWERED_REQUESTS {
            return PollStep::End;
        }
        if std::mem::replace(&mut self.awaited, newest) <= held && !is_lagging {
            return PollStep::Wait;
        }
        if self.unanswered_requests == 0 {
            // A congested source is spared for as long as the others respond.
            let index = self.sources.iter().position(|&(peer, _)| !congestion.is_peer_congested(peer));
            self.sources.rotate_left(index.unwrap_or(0));
        }
        self.unanswered_requests += 1;
        let (peer, _) = self.sources[0];
        self.sources.rotate_left(1);
        PollStep::Ask(peer)
    }
}

impl Needs {
    /// Records that `peer` has newer health keys, up to `held`. A new poll is first due at `due_at`.
    pub(crate) fn poll_health(&mut self, peer: NodeId, held: &DigestEntry, due_at: Moment) {
        let revision = (held.generation, held.max);
        self.update_or_insert(held.id, |need| {
            need.health_poll
                .get_or_insert_with(|| HealthPoll::new(revision, due_at))
                .add_source(peer, revision);
        });
    }

    pub(crate) fn on_health_response(&mut self, owner: NodeId) {
        self.update(owner, |need| {
            if let Some(poll) = &mut need.health_poll {
                poll.on_response();
            }
        });
    }

    pub(crate) fn has_health_polls(&self) -> bool {
        self.health_poll_count > 0
    }

    /// Returns the owners whose polls are due, longest overdue first.
    pub(crate) fn due_health_polls(&self, now: Moment) -> Vec<NodeId> {
        let polls = self
            .by_owner
            .iter()
            .filter_map(|(&owner, need)| Some((need.health_poll.as_ref()?.due_at, owner)));
        let mut due_polls: Vec<_> = polls.filter(|(due_at, _)| *due_at <= now).collect();
        due_polls.sort_unstable();
        due_polls.into_iter().map(|(_, owner)| owner).collect()
    }

    /// Takes the [next step](HealthPoll::step) of the poll for `owner`, and returns the peer to ask now.
    pub(crate) fn step_health_poll(
        &mut self,
        owner: NodeId,
        held: Revision,
        is_lagging: bool,
        now: Moment,
        period: Duration,
        rtts: &RttEstimator,
    ) -> Option<NodeId> {
        let mut peer_to_ask = None;
        self.update(owner, |need| {
            let Some(poll) = &mut need.health_poll else { return };
            poll.due_at = now + period.max(poll.min_period(rtts));
            match poll.step(held, is_lagging, &rtts.congestion) {
                PollStep::Ask(peer) => peer_to_ask = Some(peer),
                PollStep::Wait => {}
                PollStep::End => need.health_poll = None,
            }
        });
        peer_to_ask
    }
}
