//! Which nodes to gossip with: Cassandra's three rules, adapted so that dead members don't crowd out the others.

use std::cmp::Reverse;

use crate::types::config::SeedRule;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;

/// What the rules look at. None of the three counts includes this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerCounts {
    /// How many nodes are believed to run.
    pub live: usize,
    /// How many nodes are believed not to run, and how many addresses are remembered from an earlier life.
    pub unreachable: usize,
    /// How many seeds there are.
    pub seeds: usize,
    /// When a round adds an exchange with a seed.
    pub seed_rule: SeedRule,
}

/// The partners of one round, by their places among the live, the unreachable and the seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PartnerIndices {
    pub live: Option<usize>,
    pub unreachable: Option<usize>,
    pub seed: Option<usize>,
}

/// Chooses the partners of a round:
///
/// - a random live node;
/// - a random unreachable node, with probability unreachable / (live + 1);
/// - a seed, if the live node is none, or if fewer nodes are live than there are seeds. It is always chosen if no node
///   is live, and otherwise with probability seeds / live. Cassandra also counts unreachable nodes here, which would
///   make seeds useless for healing a partition once hundreds of members are dead.
pub(crate) fn choose_partners(
    rng: &mut Rng,
    among: PeerCounts,
    is_seed: impl Fn(usize) -> bool,
) -> PartnerIndices {
    let PeerCounts { live, unreachable, seeds, seed_rule: rule } = among;
    let mut partners = PartnerIndices::default();
    if live > 0 {
        partners.live = Some(rng.random_below(live));
    }
    if unreachable > 0 && rng.random_ratio(unreachable, live + 1) {
        partners.unreachable = Some(rng.random_below(unreachable));
    }
    let few_live = match rule {
        SeedRule::NoSeedOrFewLive => live < seeds,
        SeedRule::NoSeed => false,
    };
    let due = seeds > 0 && (few_live || !partners.live.is_some_and(is_seed));
    if due && (live == 0 || rng.random_ratio(seeds, live)) {
        partners.seed = Some(rng.random_below(seeds));
    }
    partners
}

/// How many unreachable nodes count as recently lost.
const RECENTLY_LOST_COUNT: usize = 8;

/// Returns the unreachable node to try: half of the time the one at `drawn`, and otherwise one of the few that were
/// heard of last. Those are the most likely to be behind a partition rather than gone for good.
pub(crate) fn choose_unreachable_favouring_recent(
    rng: &mut Rng,
    unreachable: &[NodeId],
    drawn: usize,
    last_heard: impl Fn(NodeId) -> Option<Moment>,
) -> NodeId {
    if unreachable.len() <= RECENTLY_LOST_COUNT || rng.random_ratio(1, 2) {
        return unreachable[drawn];
    }
    let mut by_recency: Vec<_> = unreachable.iter().map(|&id| (Reverse(last_heard(id)), id)).collect();
    let (_, &mut (_, id), _) = by_recency.select_nth_unstable(rng.random_below(RECENTLY_LOST_COUNT));
    id
}

/// How many gossip rounds a node has run, and how often it chose each target. One round can have all three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RoundTargets {
    /// All rounds.
    pub rounds: u64,
    /// Rounds that contacted a random live node, which may happen to be a seed.
    pub live: u64,
    /// Rounds that contacted an unreachable node, or an address remembered from before a restart.
    pub unreachable: u64,
    /// Rounds that added an exchange with a seed.
    pub seed: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNS: u32 = 20_000;

    /// How often each of the three partners is chosen, in parts of one. The first `met` live nodes are seeds.
    fn shares(live: usize, unreachable: usize, seeds: usize, rule: SeedRule, met: usize) -> [f64; 3] {
        let mut rng = Rng::new(1);
        let mut hits = [0_u32; 3];
        for _ in 0..RUNS {
            let among = PeerCounts { live, unreachable, seeds, seed_rule: rule };
            let PartnerIndices { live, unreachable, seed } =
                choose_partners(&mut rng, among, |place| place < met);
            for (hit, place) in hits.iter_mut().zip([live, unreachable, seed]) {
                *hit += u32::from(place.is_some());
            }
        }
        hits.map(|hit| f64::from(hit) / f64::from(RUNS))
    }

    fn near(share: f64, expected: f64) {
        assert!((share - expected).abs() < 0.015, "{share} instead of {expected}");
    }

    const RULE: SeedRule = SeedRule::NoSeedOrFewLive;

    #[test]
    fn alone_a_node_turns_to_a_seed_and_with_nobody_to_nobody() {
        assert_eq!(shares(0, 0, 2, RULE, 0), [0.0, 0.0, 1.0]);
        assert_eq!(shares(0, 0, 0, RULE, 0), [0.0, 0.0, 0.0]);
        assert_eq!(shares(0, 1, 0, RULE, 0), [0.0, 1.0, 0.0]);
    }

    #[test]
    fn the_unreachable_are_tried_in_their_proportion() {
        near(shares(3, 1, 0, RULE, 0)[1], 0.25);
        near(shares(3, 2, 0, RULE, 0)[1], 0.5);
    }

    #[test]
    fn a_seed_is_added_unless_one_was_met() {
        // Met with probability 1/4; else added with probability 1/4, however many nodes are unreachable.
        near(shares(4, 1, 1, RULE, 1)[2], 0.75 * 0.25);
        near(shares(4, 600, 1, RULE, 1)[2], 0.75 * 0.25);
    }

    #[test]
    fn while_fewer_are_live_than_there_are_seeds_a_seed_is_added() {
        // Three seeds, of which only one is live: without the clause, the other two are never met.
        assert_eq!(shares(1, 0, 3, RULE, 1)[2], 1.0);
        assert_eq!(shares(1, 0, 3, SeedRule::NoSeed, 1)[2], 0.0);
    }
}
