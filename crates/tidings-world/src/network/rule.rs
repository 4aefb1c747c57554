//! Rules: faults of some links, each for as long as its rule holds. If several rules concern a datagram, each does its
//! part.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::Rng;

use super::{LinkEffects, PerMille, SentDatagram, StreamFault, sample_bernoulli, sample_uniform_duration};
use crate::node::NodeIndex;

/// The id of a rule that holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(pub(super) u64);

/// A fault, and the links that have it.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The links.
    pub links: Links,
    /// The fault.
    pub trouble: LinkFault,
}

/// Links, each in one direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Links {
    /// All links.
    All,
    /// The links from a node in the first set to a node in the second one.
    FromTo(BTreeSet<NodeIndex>, BTreeSet<NodeIndex>),
    /// All links from these nodes.
    FromAny(BTreeSet<NodeIndex>),
    /// All links to these nodes.
    ToAny(BTreeSet<NodeIndex>),
    /// The links between a node in the first set and a node in the second one, both ways.
    Between(BTreeSet<NodeIndex>, BTreeSet<NodeIndex>),
    /// The links between nodes that are more than `reach` places apart on a ring of `nodes` nodes. If `reach` is a
    /// quarter of the ring or more, each node sees a majority, and no two nodes see the same one.
    BeyondRing {
        /// How many places apart two nodes may be and still reach each other.
        reach: usize,
        /// How many nodes the ring has.
        nodes: usize,
    },
}

/// A fault of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Nothing comes through.
    Cut,
    /// This share of datagrams is lost.
    Loss(PerMille),
    /// Losses come in bursts. At each datagram, a link may turn bad, or well again. A bad link loses the share `loss`
    /// (Gilbert 1960, Elliott 1963).
    Bursts {
        /// How often a link that is well turns bad.
        begins: PerMille,
        /// How often a bad link turns well.
        ends: PerMille,
        /// The share of datagrams that a bad link loses.
        loss: PerMille,
    },
    /// This share of datagrams arrives twice.
    Duplicates(PerMille),
    /// A share of datagrams is held back.
    Hold {
        /// Which share.
        share: PerMille,
        /// For how long at most.
        most: Duration,
    },
    /// All datagrams are held back until a certain time. So the messages of a node wait while its clocks run on.
    Wait {
        /// Until when, since the start of the simulation.
        until: Duration,
    },
    /// This share of datagrams is damaged: a bit is flipped, the end is lost, or noise takes its place.
    Damage(PerMille),
    /// Datagrams of more bytes are lost.
    Largest(usize),
    /// Streams have this fault.
    Streams(StreamFault),
}

impl Links {
    /// The links from any node in `from` to any node in `to`.
    #[must_use]
    pub fn from_to(
        from: impl IntoIterator<Item = NodeIndex>,
        to: impl IntoIterator<Item = NodeIndex>,
    ) -> Self {
        Self::FromTo(from.into_iter().collect(), to.into_iter().collect())
    }

    /// The links between any node in `one` and any node in `other`, both ways.
    #[must_use]
    pub fn between(
        one: impl IntoIterator<Item = NodeIndex>,
        other: impl IntoIterator<Item = NodeIndex>,
    ) -> Self {
        Self::Between(one.into_iter().collect(), other.into_iter().collect())
    }

    pub(crate) fn contains(&self, from: NodeIndex, to: NodeIndex) -> bool {
        match self {
            Self::All => true,
            Self::FromTo(one, other) => one.contains(&from) && other.contains(&to),
            Self::FromAny(ones) => ones.contains(&from),
            Self::ToAny(ones) => ones.contains(&to),
            Self::Between(one, other) => {
                one.contains(&from) && other.contains(&to) || one.contains(&to) && other.contains(&from)
            }
            Self::BeyondRing { reach, nodes } => {
                let apart = from.0.abs_diff(to.0);
                from.0 < *nodes && to.0 < *nodes && apart.min(nodes - apart) > *reach
            }
        }
    }
}

/// A rule that holds, with its state.
#[derive(Debug, Clone)]
pub(super) struct ActiveRule {
    rule: Rule,
    /// Whether a link is in a burst of losses.
    is_in_loss_burst: BTreeMap<(NodeIndex, NodeIndex), bool>,
}

impl ActiveRule {
    pub(super) fn new(rule: Rule) -> Self {
        Self { rule, is_in_loss_burst: BTreeMap::new() }
    }

    pub(super) fn affects_link(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.rule.links.contains(from, to)
    }

    pub(super) fn is_cut(&self) -> bool {
        self.rule.trouble == LinkFault::Cut
    }

    pub(super) fn stream_fault(&self) -> Option<StreamFault> {
        if let LinkFault::Streams(fault) = self.rule.trouble { Some(fault) } else { None }
    }

    pub(super) fn apply_to_datagram(&mut self, rng: &mut Rng, sent: SentDatagram, verdict: &mut LinkEffects) {
        let SentDatagram { sent_at: at, from, to, len } = sent;
        match self.rule.trouble {
            LinkFault::Cut => verdict.is_lost = true,
            LinkFault::Loss(share) => verdict.is_lost |= sample_bernoulli(rng, share),
            LinkFault::Bursts { begins, ends, loss } => {
                let bad = self.is_in_loss_burst.entry((from, to)).or_default();
                *bad ^= sample_bernoulli(rng, if *bad { ends } else { begins });
                verdict.is_lost |= *bad && sample_bernoulli(rng, loss);
            }
            LinkFault::Duplicates(share) => verdict.is_duplicated |= sample_bernoulli(rng, share),
            LinkFault::Hold { share, most } => {
                if sample_bernoulli(rng, share) {
                    verdict.extra_delay += sample_uniform_duration(rng, most);
                }
            }
            LinkFault::Wait { until } => {
                verdict.extra_delay = verdict.extra_delay.max(until.saturating_sub(at));
            }
            LinkFault::Damage(share) => verdict.is_corrupted |= sample_bernoulli(rng, share),
            LinkFault::Largest(most) => verdict.is_lost |= len > most,
            LinkFault::Streams(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(of: &[usize]) -> Vec<NodeIndex> {
        of.iter().copied().map(NodeIndex).collect()
    }

    #[test]
    fn links_have_directions() {
        let one_way = Links::from_to(places(&[1]), places(&[2, 3]));
        assert!(
            one_way.contains(NodeIndex(1), NodeIndex(3)) && !one_way.contains(NodeIndex(3), NodeIndex(1))
        );
        let both = Links::between(places(&[1]), places(&[2]));
        assert!(both.contains(NodeIndex(1), NodeIndex(2)) && both.contains(NodeIndex(2), NodeIndex(1)));
        // On a ring of five nodes, each node reaches its two neighbours.
        let ring = Links::BeyondRing { reach: 1, nodes: 5 };
        assert!(!ring.contains(NodeIndex(0), NodeIndex(4)) && ring.contains(NodeIndex(0), NodeIndex(2)));
        assert!(!ring.contains(NodeIndex(0), NodeIndex(7)), "newcomers are beside the ring");
    }

    #[test]
    fn bursts_lose_as_much_as_they_say_and_in_a_row() {
        let bursts = LinkFault::Bursts { begins: PerMille(50), ends: PerMille(200), loss: PerMille(1_000) };
        let mut rule = ActiveRule::new(Rule { links: Links::All, trouble: bursts });
        let mut rng = Rng::new(1);
        let lost: Vec<bool> = (0..50_000)
            .map(|_| {
                let mut verdict = LinkEffects::default();
                let sent =
                    SentDatagram { sent_at: Duration::ZERO, from: NodeIndex(0), to: NodeIndex(1), len: 100 };
                rule.apply_to_datagram(&mut rng, sent, &mut verdict);
                verdict.is_lost
            })
            .collect();
        let all = lost.iter().filter(|lost| **lost).count();
        let runs = lost.windows(2).filter(|pair| !pair[0] && pair[1]).count();
        assert!((9_300..10_700).contains(&all), "a fifth of the time is bad: {all}");
        assert!((4..7).contains(&(all / runs)), "five in a row: {}", all / runs);
    }
}
