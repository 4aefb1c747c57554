//! Evidence against a node: probes that it did not answer, of this node and of others.
//!
//! It is soft state. It has no versions, and of two numbers the larger one wins. It goes when the node shows signs of
//! life, or when nothing was added for ten rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use crate::types::name::NodeId;
use crate::types::time::Moment;

/// The evidence against one node since it was last heard of.
#[derive(Debug, Clone)]
pub(crate) struct Suspicion {
    /// When the first failed probe was sent, by any node. Only a sign of life after that ends the suspicion.
    pub first: Moment,
    /// When the latest failed probe was sent, by any node.
    pub latest: Moment,
    /// When evidence was last added.
    pub fresh: Moment,
    /// How many probes of this node failed, of those far enough apart; and when the last of these was sent.
    pub failed: u32,
    pub last: Moment,
    /// When to probe the node again, and how long to wait after that. The wait grows with each probe.
    pub next: Option<Moment>,
    pub wait: Duration,
    /// How many probes of each other node failed.
    others: BTreeMap<NodeId, u32>,
    /// The nodes that were asked for help, and those of them that have not reported yet.
    pub helpers: BTreeSet<NodeId>,
    pub awaited: BTreeSet<NodeId>,
    /// The nodes that asked this one for help.
    pub askers: BTreeSet<NodeId>,
    /// The nodes that all others ask for help. They are looked for once in a round, when it first matters who they are.
    pub around: OnceLock<Vec<NodeId>>,
    /// When this node is to probe the suspected one because of what others say, or when it did.
    pub check_at: Option<Moment>,
    /// Whether the evidence would be enough to mark the node as unreachable. It waits because the node had come back
    /// shortly before.
    pub is_enough: bool,
    /// Whether probes have failed for three intervals beyond the patience, although there is no verdict yet.
    pub is_persistent: bool,
    /// What all nodes were told of the suspicion so far.
    pub told: Told,
}

/// How much all nodes were told of a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Told {
    Nothing,
    /// That the evidence is strong. A node that hears from the suspected one can say so in time.
    Alarm,
    /// That the patience is over, and the evidence is enough to mark the node as unreachable.
    Verdict,
}

/// After this many failed probes, a reporting node has all the weight that it may have. Where losses begin suddenly, one
/// failed probe says little.
pub(crate) const ENOUGH: u32 = 4;

/// How many reporting nodes are remembered. Half of the places are for helpers, since mostly only their evidence counts.
pub(crate) const REPORTERS: usize = 64;

impl Suspicion {
    /// A suspicion that rests on a probe sent at `first`. Probes begin `wait` apart.
    pub(crate) fn new(first: Moment, wait: Duration) -> Self {
        Self {
            first,
            latest: first,
            fresh: first,
            failed: 0,
            last: first,
            next: None,
            wait,
            others: BTreeMap::new(),
            helpers: BTreeSet::new(),
            awaited: BTreeSet::new(),
            askers: BTreeSet::new(),
            around: OnceLock::new(),
            check_at: None,
            is_enough: false,
            is_persistent: false,
            told: Told::Nothing,
        }
    }

    /// `reporter` says that this many probes of its own failed. `is_helper` finds out whether all nodes ask it for help,
    /// which takes a while.
    pub(crate) fn add(
        &mut self,
        reporter: NodeId,
        failed: u32,
        is_helper: impl FnOnce() -> bool,
        now: Moment,
    ) {
        let known = self.others.get(&reporter).copied();
        let count = self.others.len();
        let has_room = known.is_some() || count < REPORTERS / 2 || (count < REPORTERS && is_helper());
        if known.unwrap_or(0) < failed && has_room {
            self.others.insert(reporter, failed);
            self.fresh = now;
        }
    }

    /// Whether the probes are spread over at least the `patience`. A shorter stall cannot fail both the first and the
    /// latest of them.
    pub(crate) fn is_ripe(&self, patience: Duration) -> bool {
        self.latest.since(self.first) >= patience
    }

    /// What the evidence amounts to. One failure adds `weight`. No node counts for more than `cap`, and for that much
    /// only after four probes. This node's own probes count, and those of the reporting nodes that `count` accepts.
    pub(crate) fn sum(&self, weight: f64, cap: f64, count: impl Fn(NodeId) -> bool) -> f64 {
        let weight = weight.min(cap / f64::from(ENOUGH));
        let others = self.others.iter().filter(|(reporter, _)| count(**reporter)).map(|(_, failed)| failed);
        others.chain([&self.failed]).map(|&failed| (f64::from(failed) * weight).min(cap)).sum()
    }

    /// The reporting nodes, and how many probes of each failed. This node is among them as `me`, if any of its own did.
    pub(crate) fn reports(&self, me: NodeId) -> Vec<(NodeId, u32)> {
        let own = (self.failed > 0).then_some((me, self.failed));
        own.into_iter().chain(self.others.iter().map(|(&reporter, &failed)| (reporter, failed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_larger_number_of_each_reporter_counts_up_to_the_cap() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        suspicion.failed = 1;
        for (reporter, failed) in [(1, 2), (2, 1), (1, 1), (2, 9)] {
            suspicion.add(NodeId(reporter), failed, || false, Moment::default());
        }
        assert_eq!(suspicion.reports(NodeId(7)), [(NodeId(7), 1), (NodeId(1), 2), (NodeId(2), 9)]);
        assert!((suspicion.sum(0.5, 2.0, |_| true) - (0.5 + 1.0 + 2.0)).abs() < 1e-9);
        assert!((suspicion.sum(0.5, 2.0, |reporter| reporter == NodeId(1)) - 1.5).abs() < 1e-9);
        assert!((suspicion.sum(2.0, 2.0, |_| false) - 0.5).abs() < 1e-9, "one attempt is a quarter");
    }

    #[test]
    fn reporters_are_bounded() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        let mut report = |from: u64, is_helper| {
            let ids = from..from + 1_000;
            ids.for_each(|reporter| suspicion.add(NodeId(reporter), 1, || is_helper, Moment::default()));
            suspicion.reports(NodeId(7)).len()
        };
        assert_eq!((report(0, false), report(1_000, true)), (REPORTERS / 2, REPORTERS), "helpers have room");
    }
}
