//! Decides when a node asks for an owner's health keys, and whom.
//!
//! Ordinary updates arrive within a few round trips of being announced, and cost nothing here. Only an update
//! that is still missing after the polling period leads to a request. Requests go to the announcing peers in
//! turn, so that one that is slow, unreachable or of an earlier release delays a notice by just one period.

use std::collections::VecDeque;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Revision;

/// The maximum number of peers that are remembered for each owner.
const MAX_SOURCES: usize = 4;
/// The number of consecutive unanswered requests after which a node waits for the next announcement.
const MAX_UNANSWERED_REQUESTS: u8 = 8;

/// The peers that have announced newer versions of one owner.
#[derive(Debug)]
pub(crate) struct HealthPoll {
    /// The peers and their revisions, in the order in which they will be asked.
    sources: VecDeque<(NodeId, Revision)>,
    /// The revision that has to arrive by `due_at`, for this node not to count as lagging.
    awaited: Revision,
    pub due_at: Moment,
    unanswered_requests: u8,
}

/// What to do about a [`HealthPoll`] that is due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PollStep {
    Ask(NodeId),
    Wait,
    End,
}

impl HealthPoll {
    pub(crate) fn new(awaited: Revision, due_at: Moment) -> Self {
        Self { sources: VecDeque::new(), awaited, due_at, unanswered_requests: 0 }
    }

    pub(crate) fn add_source(&mut self, peer: NodeId, revision: Revision) {
        if let Some((_, known)) = self.sources.iter_mut().find(|(id, _)| *id == peer) {
            *known = revision.max(*known);
        } else {
            self.sources.truncate(MAX_SOURCES - 1);
            self.sources.push_back((peer, revision));
        }
    }

    pub(crate) fn on_response(&mut self) {
        self.unanswered_requests = 0;
    }

    /// Takes the next step for a node that has the health keys up to `held`. `is_lagging` says that the replica
    /// is already known to be behind them, so that waiting for it is pointless.
    pub(crate) fn step(&mut self, held: Revision, is_lagging: bool) -> PollStep {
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
        self.unanswered_requests += 1;
        let (peer, _) = self.sources[0];
        self.sources.rotate_left(1);
        PollStep::Ask(peer)
    }
}
