//! Detects an agent that reports itself as ready, although it does not know its cluster's state.
//!
//! An agent without seeds is ready as soon as it has restarted, and one whose seeds are down is ready after
//! `ready_alone_after`. A handler that acted on such an agent's lists would drop every other node.

use tidings_api::json_bodies::StatusBody;

/// How many gossip rounds to wait for a rejoined agent to converge. A busy cluster may never converge.
const MAX_CATCH_UP_ROUNDS: u64 = 10;

/// Follows the agent's contact with its cluster across restarts.
#[derive(Default)]
pub(super) struct JoinTracker {
    /// The agent's generation at the last check.
    generation: u64,
    progress: JoinProgress,
    /// Whether the agent had peers at the last successful check.
    had_peers: bool,
}

/// How far the agent's current incarnation has come.
#[derive(Default, Clone, Copy)]
enum JoinProgress {
    #[default]
    Alone,
    CatchingUp {
        since_round: u64,
    },
    Joined,
}

impl JoinTracker {
    /// Checks the `status` of a ready agent. Fails with the reason if the agent's lists may be incomplete.
    pub(super) fn check(&mut self, status: &StatusBody) -> Result<(), &'static str> {
        if status.generation != self.generation {
            self.generation = status.generation;
            self.progress = JoinProgress::Alone;
        }
        if matches!(self.progress, JoinProgress::Alone) {
            self.progress = self.check_first_contact(status)?;
        }
        if let JoinProgress::CatchingUp { since_round } = self.progress
            && !status.converged
            && status.rounds.saturating_sub(since_round) < MAX_CATCH_UP_ROUNDS
        {
            return Err("the agent is catching up with its cluster after a restart");
        }
        self.progress = JoinProgress::Joined;
        self.had_peers = status.live > 1 || status.unreachable > 0;
        Ok(())
    }

    fn check_first_contact(&self, status: &StatusBody) -> Result<JoinProgress, &'static str> {
        let is_alone = status.live <= 1 && status.unreachable == 0 && status.departed == 0;
        let mut other_seeds = status.seeds.iter().filter(|seed| seed.found != [status.gossip]).peekable();
        if is_alone && other_seeds.peek().is_some() && other_seeds.all(|seed| seed.answered_at.is_none()) {
            return Err("the agent has not reached any of its seeds; run `tidings status` to see why");
        }
        match (self.had_peers, is_alone) {
            (true, true) => {
                Err("the agent has found no other node since it restarted; if it is now the only \
                                 node, restart this command")
            }
            (true, false) => Ok(JoinProgress::CatchingUp { since_round: status.rounds }),
            (false, _) => Ok(JoinProgress::Joined),
        }
    }
}
