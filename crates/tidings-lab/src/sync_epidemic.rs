//! An epidemic in synchronous rounds. In each round, every node calls random other nodes, and all act on what they knew
//! when the round began.
//!
//! This is the model of Demers et al. 1987 (section 1.3) and Karp et al. 2000. Sets of nodes are stored as bits, so
//! that a million nodes fit into a processor's cache. Nodes that have nothing to do in a mode are skipped, sixty-four
//! at a time.

use tidings_core::Mode;

use crate::rng::{LabRng, Probability};

/// The settings of an epidemic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncEpidemic {
    pub(crate) mode: Mode,
    pub(crate) nodes: usize,
    /// How many other nodes a node calls in a round.
    pub(crate) fanout: usize,
    /// What share of messages is lost.
    pub(crate) loss_probability: Probability,
    /// How many nodes know the value at the beginning.
    pub(crate) initially_informed: usize,
}

/// How an epidemic went.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EpidemicOutcome {
    /// Rounds, or intervals, until the last node knew the value.
    pub(crate) time_to_last_node: f64,
    /// When a node learned it on average, without the nodes that knew it at the beginning.
    pub(crate) mean_time_to_node: f64,
    /// How many copies of it were sent, for each node.
    pub(crate) copies_per_node: f64,
    /// In how many exchanges only one of the two nodes knew it, for each node.
    pub(crate) differing_exchanges_per_node: f64,
}

/// A set of nodes.
#[derive(Debug, Clone)]
struct NodeBitSet(Vec<u64>);

/// What the nodes know and learn in a round, and the counts of all rounds.
struct RoundState {
    informed_nodes: NodeBitSet,
    newly_informed_nodes: NodeBitSet,
    newly_informed_count: usize,
    copies_sent: u64,
    differing_exchanges: u64,
}

impl SyncEpidemic {
    /// Lets the value spread until all nodes know it.
    pub(crate) fn run(&self, chance: &mut LabRng) -> EpidemicOutcome {
        let mut round = RoundState {
            informed_nodes: NodeBitSet::with_first_nodes(self.initially_informed, self.nodes),
            newly_informed_nodes: NodeBitSet::with_first_nodes(0, self.nodes),
            newly_informed_count: 0,
            copies_sent: 0,
            differing_exchanges: 0,
        };
        let mut rounds = 0_u32;
        let mut knowing = self.initially_informed;
        let mut sum = 0.0;
        while knowing < self.nodes {
            rounds += 1;
            round.newly_informed_count = 0;
            self.run_round(&mut round, chance);
            round.informed_nodes.drain_from(&mut round.newly_informed_nodes);
            knowing += round.newly_informed_count;
            sum += f64::from(rounds) * round.newly_informed_count as f64;
        }
        let nodes = self.nodes as f64;
        EpidemicOutcome {
            time_to_last_node: f64::from(rounds),
            mean_time_to_node: sum / (self.nodes - self.initially_informed).max(1) as f64,
            copies_per_node: round.copies_sent as f64 / nodes,
            differing_exchanges_per_node: round.differing_exchanges as f64 / nodes,
        }
    }

    fn run_round(&self, round: &mut RoundState, chance: &mut LabRng) {
        for word in 0..round.informed_nodes.0.len() {
            let known = round.informed_nodes.0[word];
            let all = NodeBitSet::prefix_mask(self.nodes, word);
            let mut callers = match self.mode {
                Mode::Push => known,
                Mode::Pull => all & !known,
                Mode::PushPull => all,
            };
            while callers != 0 {
                let bit = callers.trailing_zeros();
                callers &= callers - 1;
                let caller = word * 64 + bit as usize;
                for _ in 0..self.fanout {
                    self.simulate_exchange(round, caller, known >> bit & 1 == 1, chance);
                }
            }
        }
    }

    fn simulate_exchange(&self, round: &mut RoundState, caller: usize, knows: bool, chance: &mut LabRng) {
        let called = chance.gen_index_excluding(caller, self.nodes);
        let other_knows = round.informed_nodes.contains(called);
        round.differing_exchanges += u64::from(knows != other_knows);
        let arrives = |chance: &mut LabRng| !chance.gen_bool(self.loss_probability);
        match (self.mode, knows, other_knows) {
            // A node that pushes cannot know whether the other one lacks the value.
            (Mode::Push, true, _) | (Mode::PushPull, true, false) => {
                round.copies_sent += 1;
                if arrives(chance) {
                    round.mark_informed(called);
                }
            }
            // The question has to arrive, and then the answer.
            (Mode::Pull | Mode::PushPull, false, true) if arrives(chance) => {
                round.copies_sent += 1;
                if arrives(chance) {
                    round.mark_informed(caller);
                }
            }
            (Mode::Push, false, _) | (Mode::Pull | Mode::PushPull, _, _) => {}
        }
    }
}

impl RoundState {
    fn mark_informed(&mut self, node: usize) {
        if !self.informed_nodes.contains(node) && !self.newly_informed_nodes.contains(node) {
            self.newly_informed_nodes.0[node / 64] |= 1 << (node % 64);
            self.newly_informed_count += 1;
        }
    }
}

impl NodeBitSet {
    /// The first `count` of `nodes` nodes.
    fn with_first_nodes(count: usize, nodes: usize) -> Self {
        Self((0..nodes.div_ceil(64)).map(|word| Self::prefix_mask(count, word)).collect())
    }

    /// The bits of the first `count` nodes that are in `word`.
    fn prefix_mask(count: usize, word: usize) -> u64 {
        match count.saturating_sub(word * 64) {
            left @ 0..64 => (1 << left) - 1,
            _ => u64::MAX,
        }
    }

    fn contains(&self, node: usize) -> bool {
        self.0[node / 64] >> (node % 64) & 1 == 1
    }

    /// Takes all nodes out of `other`, and adds them to this set.
    fn drain_from(&mut self, other: &mut Self) {
        for (mine, theirs) in self.0.iter_mut().zip(&mut other.0) {
            *mine |= std::mem::take(theirs);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epidemic(mode: Mode, nodes: usize) -> SyncEpidemic {
        SyncEpidemic {
            mode,
            nodes,
            fanout: 1,
            loss_probability: Probability::from_fraction(0.0),
            initially_informed: 1,
        }
    }

    #[test]
    fn two_nodes_need_one_round() {
        for mode in [Mode::Push, Mode::Pull, Mode::PushPull] {
            let outcome = epidemic(mode, 2).run(&mut LabRng::new(1, "two", 0));
            assert_eq!((outcome.time_to_last_node, outcome.mean_time_to_node), (1.0, 1.0), "{mode}");
        }
    }

    #[test]
    fn push_doubles_at_best_and_pull_sends_one_copy_each() {
        for number in 0..50 {
            let chance = &mut LabRng::new(1, "bounds", number);
            assert!(epidemic(Mode::Push, 1_000).run(chance).time_to_last_node >= 10.0);
            let pull = epidemic(Mode::Pull, 1_000).run(chance);
            assert_eq!(pull.copies_per_node, 0.999, "nobody asks twice");
        }
    }

    /// Without loss, each exchange of two nodes that differ costs one copy. This is the conservation law d = c U / f.
    #[test]
    fn differences_are_copies() {
        let outcome = epidemic(Mode::PushPull, 777).run(&mut LabRng::new(1, "law", 0));
        assert_eq!(outcome.copies_per_node, outcome.differing_exchanges_per_node);
    }

    #[test]
    fn loss_delays() {
        let mean = |loss| {
            let lossy = SyncEpidemic {
                loss_probability: Probability::from_fraction(loss),
                ..epidemic(Mode::PushPull, 500)
            };
            (0..100)
                .map(|number| lossy.run(&mut LabRng::new(1, "loss", number)).time_to_last_node)
                .sum::<f64>()
                / 100.0
        };
        assert!(mean(0.3) > mean(0.0) + 4.0);
    }
}
