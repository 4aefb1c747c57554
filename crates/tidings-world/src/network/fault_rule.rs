//! Network rules, each of which injects one fault on a set of links until the rule is removed.
//!
//! If several rules match a datagram, all their effects apply. Burst loss follows the Gilbert-Elliott model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::Rng;

use super::{
    DatagramFaultEffects, DatagramMetadata, PerMille, StreamFault, sample_bernoulli, sample_uniform_duration,
};
use crate::sim_node::NodeIndex;

/// The identifier of an active [`Rule`], which is needed to remove the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(pub(super) u64);

/// A network fault, together with the links that it affects.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The links that the fault affects.
    pub links: Links,
    /// The fault to inject on `links`.
    pub fault: LinkFault,
}

/// A set of directed links between simulated nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Links {
    /// Every link, in both directions.
    All,
    /// The links from a node in the first set to a node in the second one.
    FromTo(BTreeSet<NodeIndex>, BTreeSet<NodeIndex>),
    /// All links from these nodes.
    FromAny(BTreeSet<NodeIndex>),
    /// All links to these nodes.
    ToAny(BTreeSet<NodeIndex>),
    /// The links between a node in the first set and a node in the second one, in both directions.
    Between(BTreeSet<NodeIndex>, BTreeSet<NodeIndex>),
    /// The links between nodes that are more than `reach` positions apart, when the first `nodes` nodes are
    /// arranged in a ring.
    ///
    /// Cutting these links creates overlapping partitions. If `reach` is at least a quarter of the ring, each
    /// node still reaches a majority, but no two nodes reach the same majority.
    BeyondRing {
        /// The largest distance between two nodes, in positions on the ring, at which the fault spares their
        /// link.
        reach: usize,
        /// The number of nodes on the ring. Nodes with higher indices are unaffected.
        nodes: usize,
    },
}

/// A fault that a [`Rule`] injects on network links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// The link delivers neither datagrams nor stream data.
    Cut,
    /// This fraction of datagrams and stream segments is lost.
    Loss(PerMille),
    /// Datagrams are lost in bursts, as in the Gilbert-Elliott model (Gilbert 1960, Elliott 1963). With each
    /// datagram, the link may switch between a good and a bad state, and only the bad state loses datagrams.
    Bursts {
        /// The probability per datagram that a loss burst begins (the link enters its bad state).
        begins: PerMille,
        /// The probability per datagram that a loss burst ends (the link returns to its good state).
        ends: PerMille,
        /// The fraction of datagrams that are lost during a burst.
        loss: PerMille,
    },
    /// This fraction of datagrams is delivered twice.
    Duplicates(PerMille),
    /// Some datagrams are delayed by a random time.
    Hold {
        /// The fraction of datagrams that are delayed.
        share: PerMille,
        /// The maximum extra delay of a datagram.
        most: Duration,
    },
    /// All datagrams are held back until a fixed time, while the nodes and their clocks keep running.
    Wait {
        /// When the datagrams are released, measured from the start of the simulation.
        until: Duration,
    },
    /// This fraction of datagrams is corrupted by a flipped bit, truncation, or noise at the end.
    Damage(PerMille),
    /// Datagrams larger than this number of bytes are lost, as on a path with a small MTU. So are stream
    /// segments, of up to 1,448 bytes, which stalls a stream at its first large frame.
    Largest(usize),
    /// Streams on the link have this fault. Datagrams are unaffected.
    Streams(StreamFault),
}

impl Links {
    /// Returns the links from any node in `from` to any node in `to`.
    #[must_use]
    pub fn from_to(
        from: impl IntoIterator<Item = NodeIndex>,
        to: impl IntoIterator<Item = NodeIndex>,
    ) -> Self {
        Self::FromTo(from.into_iter().collect(), to.into_iter().collect())
    }

    /// Returns the links between any node in `side_a` and any node in `side_b`, in both directions.
    #[must_use]
    pub fn between(
        side_a: impl IntoIterator<Item = NodeIndex>,
        side_b: impl IntoIterator<Item = NodeIndex>,
    ) -> Self {
        Self::Between(side_a.into_iter().collect(), side_b.into_iter().collect())
    }

    pub(crate) fn contains(&self, from: NodeIndex, to: NodeIndex) -> bool {
        match self {
            Self::All => true,
            Self::FromTo(senders, receivers) => senders.contains(&from) && receivers.contains(&to),
            Self::FromAny(senders) => senders.contains(&from),
            Self::ToAny(receivers) => receivers.contains(&to),
            Self::Between(side_a, side_b) => {
                side_a.contains(&from) && side_b.contains(&to)
                    || side_a.contains(&to) && side_b.contains(&from)
            }
            Self::BeyondRing { reach, nodes } => {
                let distance = from.0.abs_diff(to.0);
                from.0 < *nodes && to.0 < *nodes && distance.min(nodes - distance) > *reach
            }
        }
    }
}

/// A rule that is in effect, with the per-link state that burst loss needs.
#[derive(Debug, Clone)]
pub(super) struct ActiveRule {
    rule: Rule,
    /// Whether each link, keyed by sender and receiver, is currently in a loss burst.
    in_loss_burst_by_link: BTreeMap<(NodeIndex, NodeIndex), bool>,
}

impl ActiveRule {
    pub(super) fn new(rule: Rule) -> Self {
        Self { rule, in_loss_burst_by_link: BTreeMap::new() }
    }

    pub(super) fn affects_link(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.rule.links.contains(from, to)
    }

    pub(super) fn fault(&self) -> LinkFault {
        self.rule.fault
    }

    pub(super) fn is_cut(&self) -> bool {
        self.rule.fault == LinkFault::Cut
    }

    pub(super) fn affects_segments(&self) -> bool {
        !matches!(self.rule.fault, LinkFault::Duplicates(_) | LinkFault::Hold { .. } | LinkFault::Wait { .. })
    }

    pub(super) fn stream_fault(&self) -> Option<StreamFault> {
        if let LinkFault::Streams(fault) = self.rule.fault { Some(fault) } else { None }
    }

    pub(super) fn apply_to_datagram(
        &mut self,
        rng: &mut Rng,
        datagram: DatagramMetadata,
        effects: &mut DatagramFaultEffects,
    ) {
        let DatagramMetadata { sent_at, from, to, len } = datagram;
        match self.rule.fault {
            LinkFault::Cut => effects.is_lost = true,
            LinkFault::Loss(probability) => effects.is_lost |= sample_bernoulli(rng, probability),
            LinkFault::Bursts { begins, ends, loss } => {
                let is_in_burst = self.in_loss_burst_by_link.entry((from, to)).or_default();
                *is_in_burst ^= sample_bernoulli(rng, if *is_in_burst { ends } else { begins });
                effects.is_lost |= *is_in_burst && sample_bernoulli(rng, loss);
            }
            LinkFault::Duplicates(probability) => effects.is_duplicated |= sample_bernoulli(rng, probability),
            LinkFault::Hold { share: probability, most: max_delay } => {
                if sample_bernoulli(rng, probability) {
                    effects.extra_delay += sample_uniform_duration(rng, max_delay);
                }
            }
            LinkFault::Wait { until } => {
                effects.extra_delay = effects.extra_delay.max(until.saturating_sub(sent_at));
            }
            LinkFault::Damage(probability) => effects.is_corrupted |= sample_bernoulli(rng, probability),
            LinkFault::Largest(max_len) => effects.is_lost |= len > max_len,
            LinkFault::Streams(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_indices(numbers: &[usize]) -> Vec<NodeIndex> {
        numbers.iter().copied().map(NodeIndex).collect()
    }

    #[test]
    fn links_match_only_their_nodes_and_directions() {
        let one_way = Links::from_to(node_indices(&[1]), node_indices(&[2, 3]));
        assert!(
            one_way.contains(NodeIndex(1), NodeIndex(3)) && !one_way.contains(NodeIndex(3), NodeIndex(1))
        );
        let two_way = Links::between(node_indices(&[1]), node_indices(&[2]));
        assert!(two_way.contains(NodeIndex(1), NodeIndex(2)) && two_way.contains(NodeIndex(2), NodeIndex(1)));
        // On a ring of five nodes, each node reaches its two neighbours.
        let ring = Links::BeyondRing { reach: 1, nodes: 5 };
        assert!(!ring.contains(NodeIndex(0), NodeIndex(4)) && ring.contains(NodeIndex(0), NodeIndex(2)));
        assert!(!ring.contains(NodeIndex(0), NodeIndex(7)), "newcomers are beside the ring");
    }

    #[test]
    fn burst_loss_has_the_expected_rate_and_burst_length() {
        let bursts = LinkFault::Bursts { begins: PerMille(50), ends: PerMille(200), loss: PerMille(1_000) };
        let mut rule = ActiveRule::new(Rule { links: Links::All, fault: bursts });
        let mut rng = Rng::new(1);
        let losses: Vec<bool> = (0..50_000)
            .map(|_| {
                let mut effects = DatagramFaultEffects::default();
                let datagram = DatagramMetadata {
                    sent_at: Duration::ZERO,
                    from: NodeIndex(0),
                    to: NodeIndex(1),
                    len: 100,
                };
                rule.apply_to_datagram(&mut rng, datagram, &mut effects);
                effects.is_lost
            })
            .collect();
        let lost_count = losses.iter().filter(|is_lost| **is_lost).count();
        let burst_count = losses.windows(2).filter(|pair| !pair[0] && pair[1]).count();
        assert!((9_300..10_700).contains(&lost_count), "a fifth of the time is bad: {lost_count}");
        assert!((4..7).contains(&(lost_count / burst_count)), "five in a row: {}", lost_count / burst_count);
    }
}
