//! Detects an agent that reports itself as ready, although it does not know its cluster's state.
//!
//! An agent whose seeds are down is ready after `ready_alone_after` without having joined. A handler that acted
//! on its lists would drop every other node. The same holds after the restart of an agent that has neither seeds
//! nor a data directory. It cannot remember its peers, so the command remembers them in its place.

use tidings_api::bodies::StatusBody;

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
        if !status.joined {
            return Err("the agent has not joined its cluster; run `tidings status` to see why");
        }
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
        let has_forgotten_peers = self.had_peers && status.disk == "none";
        match (has_forgotten_peers, is_alone) {
            (true, true) => {
                Err("the agent has found no other node since it restarted; if it is now the only \
                                 node, restart this command")
            }
            (true, false) => Ok(JoinProgress::CatchingUp { since_round: status.rounds }),
            (false, _) => Ok(JoinProgress::Joined),
        }
    }
}
