//! Chooses the partners of a gossip round by the three rules of Cassandra's Gossiper: a live node, sometimes
//! an unreachable node, and sometimes a seed.
//!
//! Unlike in Cassandra, unreachable nodes do not lower the chance of contacting a seed, and recently lost
//! nodes are favoured. So a partition heals quickly even among hundreds of dead members.

use std::cmp::Reverse;

use crate::types::config::SeedRule;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;

/// The inputs for choosing gossip partners. None of the counts includes this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerCounts {
    /// The number of live nodes.
    pub live: usize,
    /// The number of unreachable nodes, plus the number of addresses remembered from before a restart.
    pub unreachable: usize,
    /// The number of seed addresses.
    pub seeds: usize,
    /// The condition under which a round may also contact a seed.
    pub seed_rule: SeedRule,
}

/// The partners chosen for one round, as indices into the lists of live nodes, unreachable nodes and seeds.
/// `None` means no partner of that kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PartnerIndices {
    pub live: Option<usize>,
    pub unreachable: Option<usize>,
    pub seed: Option<usize>,
}

/// Chooses up to three partners for a gossip round:
///
/// - a random live node;
/// - a random unreachable node, with probability unreachable / (live + 1);
/// - a seed, if the chosen live node is not a seed, or if there are fewer live nodes than seeds. The seed is
///   always chosen if no node is live, and otherwise with probability seeds / live. Cassandra also counts
///   unreachable nodes here, which would make seeds useless for healing a partition once hundreds of members
///   are dead.
///
/// `is_seed` says whether the live node at an index is a seed.
pub(crate) fn choose_partners(
    rng: &mut Rng,
    counts: PeerCounts,
    is_seed: impl Fn(usize) -> bool,
) -> PartnerIndices {
    let PeerCounts { live, unreachable, seeds, seed_rule } = counts;
    let mut partners = PartnerIndices::default();
    if live > 0 {
        partners.live = Some(rng.random_below(live));
    }
    if unreachable > 0 && rng.random_ratio(unreachable, live + 1) {
        partners.unreachable = Some(rng.random_below(unreachable));
    }
    let has_fewer_live_than_seeds = match seed_rule {
        SeedRule::NoSeedOrFewLive => live < seeds,
        SeedRule::NoSeed => false,
    };
    let should_consider_seed =
        seeds > 0 && (has_fewer_live_than_seeds || !partners.live.is_some_and(is_seed));
    if should_consider_seed && (live == 0 || rng.random_ratio(seeds, live)) {
        partners.seed = Some(rng.random_below(seeds));
    }
    partners
}

/// How many unreachable nodes count as recently lost. They are the ones with which this node had contact
/// last.
const MAX_RECENTLY_UNREACHABLE: usize = 8;

/// Returns the unreachable node to contact: half of the time the one at `random_index`, and otherwise one of
/// the few with the most recent contact. Those are the most likely to be behind a partition rather than gone
/// for good.
pub(crate) fn choose_unreachable_favouring_recent(
    rng: &mut Rng,
    unreachable: &[NodeId],
    random_index: usize,
    last_contact_at: impl Fn(NodeId) -> Option<Moment>,
) -> NodeId {
    if unreachable.len() <= MAX_RECENTLY_UNREACHABLE || rng.random_ratio(1, 2) {
        return unreachable[random_index];
    }
    let mut by_recency: Vec<_> = unreachable.iter().map(|&id| (Reverse(last_contact_at(id)), id)).collect();
    let (_, &mut (_, id), _) = by_recency.select_nth_unstable(rng.random_below(MAX_RECENTLY_UNREACHABLE));
    id
}

/// Counters for the gossip rounds that a node has run, and for the kinds of partner that it chose. One round
/// can contact a live node, an unreachable node and a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RoundTargets {
    /// The total number of gossip rounds.
    pub rounds: u64,
    /// The number of rounds that contacted a random live node, which may happen to be a seed.
    pub live: u64,
    /// The number of rounds that contacted an unreachable node, or an address remembered from before a
    /// restart.
    pub unreachable: u64,
    /// The number of rounds that added an exchange with a seed.
    pub seed: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_COUNT: u32 = 20_000;

    /// Returns the fractions of rounds that choose a live node, an unreachable node and a seed. The first
    /// `live_seed_count` live nodes are seeds.
    fn selection_rates(
        live: usize,
        unreachable: usize,
        seeds: usize,
        seed_rule: SeedRule,
        live_seed_count: usize,
    ) -> [f64; 3] {
        let mut rng = Rng::new(1);
        let mut selection_counts = [0_u32; 3];
        for _ in 0..ROUND_COUNT {
            let counts = PeerCounts { live, unreachable, seeds, seed_rule };
            let PartnerIndices { live, unreachable, seed } =
                choose_partners(&mut rng, counts, |index| index < live_seed_count);
            for (count, index) in selection_counts.iter_mut().zip([live, unreachable, seed]) {
                *count += u32::from(index.is_some());
            }
        }
        selection_counts.map(|count| f64::from(count) / f64::from(ROUND_COUNT))
    }

    fn assert_near(actual: f64, expected: f64) {
        assert!((actual - expected).abs() < 0.015, "{actual} instead of {expected}");
    }

    const DEFAULT_SEED_RULE: SeedRule = SeedRule::NoSeedOrFewLive;

    #[test]
    fn round_without_live_nodes_picks_seed_and_unreachable_node() {
        assert_eq!(selection_rates(0, 0, 2, DEFAULT_SEED_RULE, 0), [0.0, 0.0, 1.0]);
        assert_eq!(selection_rates(0, 0, 0, DEFAULT_SEED_RULE, 0), [0.0, 0.0, 0.0]);
        assert_eq!(selection_rates(0, 1, 0, DEFAULT_SEED_RULE, 0), [0.0, 1.0, 0.0]);
    }

    #[test]
    fn unreachable_pick_rate_grows_with_the_unreachable_count() {
        assert_near(selection_rates(3, 1, 0, DEFAULT_SEED_RULE, 0)[1], 0.25);
        assert_near(selection_rates(3, 2, 0, DEFAULT_SEED_RULE, 0)[1], 0.5);
    }

    #[test]
    fn round_with_a_non_seed_partner_sometimes_adds_a_seed() {
        // The live partner is not the seed with probability 3/4. The seed is then added with probability 1/4,
        // regardless of the number of unreachable nodes.
        assert_near(selection_rates(4, 1, 1, DEFAULT_SEED_RULE, 1)[2], 0.75 * 0.25);
        assert_near(selection_rates(4, 600, 1, DEFAULT_SEED_RULE, 1)[2], 0.75 * 0.25);
    }

    #[test]
    fn round_adds_a_seed_while_seeds_outnumber_live_nodes() {
        // Only one of three seeds is live. Without this rule, the other two would never be contacted.
        assert_eq!(selection_rates(1, 0, 3, DEFAULT_SEED_RULE, 1)[2], 1.0);
        assert_eq!(selection_rates(1, 0, 3, SeedRule::NoSeed, 1)[2], 0.0);
    }
}
