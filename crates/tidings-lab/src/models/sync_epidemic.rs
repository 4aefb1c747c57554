//! A model of an epidemic in synchronous rounds, as in Demers et al. 1987 (section 1.3) and Karp et al. 2000.
//!
//! In each round, every node calls random peers, and all nodes act on what they knew at the start of the
//! round. A node that knows the value is "informed".
//!
//! Sets of nodes are bit sets, so that a million nodes fit in a CPU cache, and nodes with nothing to do are
//! skipped 64 at a time.

use tidings_core::Mode;

use crate::models::rng::{LabRng, Probability};

/// The parameters of an epidemic that spreads one value in synchronous rounds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncEpidemic {
    pub(crate) mode: Mode,
    pub(crate) nodes: usize,
    /// The number of random peers that each node calls per round.
    pub(crate) fanout: usize,
    /// The probability that a message is lost.
    pub(crate) loss_probability: Probability,
    /// The number of nodes that know the gossiped value at the start.
    pub(crate) initially_informed_count: usize,
}

/// The time and cost of spreading one value to all nodes. Times are in rounds for the synchronous model, and
/// otherwise in gossip intervals.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EpidemicOutcome {
    /// The time until the last node learned the value.
    pub(crate) time_to_last_node: f64,
    /// The mean time at which a node learned the value, excluding the nodes that knew it from the start.
    pub(crate) mean_arrival_time: f64,
    /// The number of copies of the value that were sent, divided by the number of nodes.
    pub(crate) copies_per_node: f64,
    /// The number of exchanges in which exactly one of the two gossiping nodes knew the value being spread,
    /// divided by the number of nodes.
    pub(crate) informed_uninformed_exchanges_per_node: f64,
}

/// A set of node indices, stored as one bit per node.
#[derive(Debug, Clone)]
struct NodeBitSet(Vec<u64>);

/// The state of an epidemic during one round: the nodes that knew the value when the round began, the nodes
/// that learned it during the round, and counters for the whole run.
struct RoundState {
    informed_nodes: NodeBitSet,
    newly_informed_nodes: NodeBitSet,
    newly_informed_count: usize,
    copies_sent: u64,
    exchanges_with_one_informed_node: u64,
}

impl SyncEpidemic {
    /// Runs rounds until all nodes know the value, and returns the time and cost.
    pub(crate) fn run(&self, rng: &mut LabRng) -> EpidemicOutcome {
        let mut round = RoundState {
            informed_nodes: NodeBitSet::with_first_nodes(self.initially_informed_count, self.nodes),
            newly_informed_nodes: NodeBitSet::with_first_nodes(0, self.nodes),
            newly_informed_count: 0,
            copies_sent: 0,
            exchanges_with_one_informed_node: 0,
        };
        let mut rounds = 0_u32;
        let mut informed_count = self.initially_informed_count;
        let mut sum_of_informed_rounds = 0.0;
        while informed_count < self.nodes {
            rounds += 1;
            round.newly_informed_count = 0;
            self.run_round(&mut round, rng);
            round.informed_nodes.drain_from(&mut round.newly_informed_nodes);
            informed_count += round.newly_informed_count;
            sum_of_informed_rounds += f64::from(rounds) * round.newly_informed_count as f64;
        }
        let node_count = self.nodes as f64;
        EpidemicOutcome {
            time_to_last_node: f64::from(rounds),
            mean_arrival_time: sum_of_informed_rounds
                / (self.nodes - self.initially_informed_count).max(1) as f64,
            copies_per_node: round.copies_sent as f64 / node_count,
            informed_uninformed_exchanges_per_node: round.exchanges_with_one_informed_node as f64
                / node_count,
        }
    }

    fn run_round(&self, round: &mut RoundState, rng: &mut LabRng) {
        for word_index in 0..round.informed_nodes.0.len() {
            let informed_bits = round.informed_nodes.0[word_index];
            let existing_bits = NodeBitSet::prefix_mask(self.nodes, word_index);
            let mut callers = match self.mode {
                Mode::Push => informed_bits,
                Mode::Pull => existing_bits & !informed_bits,
                Mode::PushPull => existing_bits,
            };
            while callers != 0 {
                let bit = callers.trailing_zeros();
                callers &= callers - 1;
                let caller = word_index * 64 + bit as usize;
                for _ in 0..self.fanout {
                    self.simulate_exchange(round, caller, informed_bits >> bit & 1 == 1, rng);
                }
            }
        }
    }

    fn simulate_exchange(
        &self,
        round: &mut RoundState,
        caller: usize,
        caller_is_informed: bool,
        rng: &mut LabRng,
    ) {
        let callee = rng.gen_index_excluding(caller, self.nodes);
        let callee_is_informed = round.informed_nodes.contains(callee);
        round.exchanges_with_one_informed_node += u64::from(caller_is_informed != callee_is_informed);
        let message_arrives = |rng: &mut LabRng| !rng.gen_bool(self.loss_probability);
        match (self.mode, caller_is_informed, callee_is_informed) {
            // In pure push mode, the caller sends the value without knowing whether the callee needs it.
            (Mode::Push, true, _) | (Mode::PushPull, true, false) => {
                round.copies_sent += 1;
                if message_arrives(rng) {
                    round.mark_informed(callee);
                }
            }
            // A pull needs two messages to arrive: the request and the reply.
            (Mode::Pull | Mode::PushPull, false, true) if message_arrives(rng) => {
                round.copies_sent += 1;
                if message_arrives(rng) {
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
    /// Creates a set with capacity for `node_count` nodes that contains the nodes `0..count`.
    fn with_first_nodes(count: usize, node_count: usize) -> Self {
        Self((0..node_count.div_ceil(64)).map(|word_index| Self::prefix_mask(count, word_index)).collect())
    }

    /// Returns one 64-bit word of the bit set that contains the nodes `0..count`. `word_index` selects the
    /// word.
    fn prefix_mask(count: usize, word_index: usize) -> u64 {
        match count.saturating_sub(word_index * 64) {
            bits_in_word @ 0..64 => (1 << bits_in_word) - 1,
            _ => u64::MAX,
        }
    }

    fn contains(&self, node: usize) -> bool {
        self.0[node / 64] >> (node % 64) & 1 == 1
    }

    /// Moves all nodes from `other` into this set, leaving `other` empty.
    fn drain_from(&mut self, other: &mut Self) {
        for (own_word, other_word) in self.0.iter_mut().zip(&mut other.0) {
            *own_word |= std::mem::take(other_word);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lossless_epidemic(mode: Mode, node_count: usize) -> SyncEpidemic {
        SyncEpidemic {
            mode,
            nodes: node_count,
            fanout: 1,
            loss_probability: Probability::from_fraction(0.0),
            initially_informed_count: 1,
        }
    }

    #[test]
    fn value_spreads_between_two_nodes_in_one_round() {
        for mode in [Mode::Push, Mode::Pull, Mode::PushPull] {
            let outcome = lossless_epidemic(mode, 2).run(&mut LabRng::new(1, "two", 0));
            assert_eq!((outcome.time_to_last_node, outcome.mean_arrival_time), (1.0, 1.0), "{mode}");
        }
    }

    #[test]
    fn push_and_pull_obey_growth_and_copy_count_bounds() {
        for run_index in 0..50 {
            let rng = &mut LabRng::new(1, "bounds", run_index);
            assert!(lossless_epidemic(Mode::Push, 1_000).run(rng).time_to_last_node >= 10.0);
            let pull_outcome = lossless_epidemic(Mode::Pull, 1_000).run(rng);
            assert_eq!(pull_outcome.copies_per_node, 0.999, "nobody asks twice");
        }
    }

    /// Without loss, each exchange between an informed and an uninformed node sends exactly one copy of the
    /// value. The `digest` experiment relies on this to predict how many digest entries differ.
    #[test]
    fn lossless_exchange_between_informed_and_uninformed_nodes_sends_one_copy() {
        let outcome = lossless_epidemic(Mode::PushPull, 777).run(&mut LabRng::new(1, "law", 0));
        assert_eq!(outcome.copies_per_node, outcome.informed_uninformed_exchanges_per_node);
    }

    #[test]
    fn message_loss_slows_the_spread() {
        let mean_rounds = |loss| {
            let lossy = SyncEpidemic {
                loss_probability: Probability::from_fraction(loss),
                ..lossless_epidemic(Mode::PushPull, 500)
            };
            (0..100)
                .map(|run_index| lossy.run(&mut LabRng::new(1, "loss", run_index)).time_to_last_node)
                .sum::<f64>()
                / 100.0
        };
        assert!(mean_rounds(0.3) > mean_rounds(0.0) + 4.0);
    }
}
