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
    pub first_failure_at: Moment,
    /// When the latest failed probe was sent, by any node.
    pub latest_failure_at: Moment,
    /// When evidence was last added.
    pub updated_at: Moment,
    /// How many probes of this node failed, of those far enough apart; and when the last of these was sent.
    pub own_failed_probes: u32,
    pub last_own_failure_at: Moment,
    /// When to probe the node again, and how long to wait after that. The wait grows with each probe.
    pub next_probe_at: Option<Moment>,
    pub retry_delay: Duration,
    /// How many probes of each other node failed.
    failures_by_reporter: BTreeMap<NodeId, u32>,
    /// The nodes that were asked for help, and those of them that have not reported yet.
    pub asked_helpers: BTreeSet<NodeId>,
    pub pending_helpers: BTreeSet<NodeId>,
    /// The nodes that asked this one for help.
    pub requesters: BTreeSet<NodeId>,
    /// The nodes that all others ask for help. They are looked for once in a round, when it first matters who they are.
    pub ring_helpers: OnceLock<Vec<NodeId>>,
    /// When this node is to probe the suspected one because of what others say, or when it did.
    pub confirmation_probe_at: Option<Moment>,
    /// Whether the evidence would be enough to mark the node as unreachable. It waits because the node had come back
    /// shortly before.
    pub is_verdict_deferred: bool,
    /// Whether probes have failed for three intervals beyond the patience, although there is no verdict yet.
    pub is_persistent: bool,
    /// What all nodes were told of the suspicion so far.
    pub broadcast_stage: BroadcastStage,
}

/// How much all nodes were told of a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BroadcastStage {
    NotBroadcast,
    /// That the evidence is strong. A node that hears from the suspected one can say so in time.
    StrongEvidence,
    /// That the patience is over, and the evidence is enough to mark the node as unreachable.
    Verdict,
}

/// After this many failed probes, a reporting node has all the weight that it may have. Where losses begin suddenly, one
/// failed probe says little.
pub(crate) const FAILURES_FOR_FULL_WEIGHT: u32 = 4;

/// How many reporting nodes are remembered. Half of the places are for helpers, since mostly only their evidence counts.
pub(crate) const MAX_REPORTERS: usize = 64;

impl Suspicion {
    /// A suspicion that rests on a probe sent at `first`. Probes begin `wait` apart.
    pub(crate) fn new(first: Moment, wait: Duration) -> Self {
        Self {
            first_failure_at: first,
            latest_failure_at: first,
            updated_at: first,
            own_failed_probes: 0,
            last_own_failure_at: first,
            next_probe_at: None,
            retry_delay: wait,
            failures_by_reporter: BTreeMap::new(),
            asked_helpers: BTreeSet::new(),
            pending_helpers: BTreeSet::new(),
            requesters: BTreeSet::new(),
            ring_helpers: OnceLock::new(),
            confirmation_probe_at: None,
            is_verdict_deferred: false,
            is_persistent: false,
            broadcast_stage: BroadcastStage::NotBroadcast,
        }
    }

    /// `reporter` says that this many probes of its own failed. `is_helper` finds out whether all nodes ask it for help,
    /// which takes a while.
    pub(crate) fn record_report(
        &mut self,
        reporter: NodeId,
        failed: u32,
        is_helper: impl FnOnce() -> bool,
        now: Moment,
    ) {
        let known = self.failures_by_reporter.get(&reporter).copied();
        let count = self.failures_by_reporter.len();
        let has_room = known.is_some() || count < MAX_REPORTERS / 2 || (count < MAX_REPORTERS && is_helper());
        if known.unwrap_or(0) < failed && has_room {
            self.failures_by_reporter.insert(reporter, failed);
            self.updated_at = now;
        }
    }

    /// Whether the probes are spread over at least the `patience`. A shorter stall cannot fail both the first and the
    /// latest of them.
    pub(crate) fn has_failures_spanning(&self, patience: Duration) -> bool {
        self.latest_failure_at.since(self.first_failure_at) >= patience
    }

    /// What the evidence amounts to. One failure adds `weight`. No node counts for more than `cap`, and for that much
    /// only after four probes. This node's own probes count, and those of the reporting nodes that `count` accepts.
    pub(crate) fn total_phi(&self, weight: f64, cap: f64, count: impl Fn(NodeId) -> bool) -> f64 {
        let weight = weight.min(cap / f64::from(FAILURES_FOR_FULL_WEIGHT));
        let others = self
            .failures_by_reporter
            .iter()
            .filter(|(reporter, _)| count(**reporter))
            .map(|(_, failed)| failed);
        others.chain([&self.own_failed_probes]).map(|&failed| (f64::from(failed) * weight).min(cap)).sum()
    }

    /// The reporting nodes, and how many probes of each failed. This node is among them as `me`, if any of its own did.
    pub(crate) fn failure_reports(&self, me: NodeId) -> Vec<(NodeId, u32)> {
        let own = (self.own_failed_probes > 0).then_some((me, self.own_failed_probes));
        own.into_iter()
            .chain(self.failures_by_reporter.iter().map(|(&reporter, &failed)| (reporter, failed)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_larger_number_of_each_reporter_counts_up_to_the_cap() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        suspicion.own_failed_probes = 1;
        for (reporter, failed) in [(1, 2), (2, 1), (1, 1), (2, 9)] {
            suspicion.record_report(NodeId(reporter), failed, || false, Moment::default());
        }
        assert_eq!(suspicion.failure_reports(NodeId(7)), [(NodeId(7), 1), (NodeId(1), 2), (NodeId(2), 9)]);
        assert!((suspicion.total_phi(0.5, 2.0, |_| true) - (0.5 + 1.0 + 2.0)).abs() < 1e-9);
        assert!((suspicion.total_phi(0.5, 2.0, |reporter| reporter == NodeId(1)) - 1.5).abs() < 1e-9);
        assert!((suspicion.total_phi(2.0, 2.0, |_| false) - 0.5).abs() < 1e-9, "one attempt is a quarter");
    }

    #[test]
    fn reporters_are_bounded() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        let mut report = |from: u64, is_helper| {
            let ids = from..from + 1_000;
            ids.for_each(|reporter| {
                suspicion.record_report(NodeId(reporter), 1, || is_helper, Moment::default());
            });
            suspicion.failure_reports(NodeId(7)).len()
        };
        assert_eq!(
            (report(0, false), report(1_000, true)),
            (MAX_REPORTERS / 2, MAX_REPORTERS),
            "helpers have room"
        );
    }
}
