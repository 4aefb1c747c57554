//! The record of a suspected node's failed probes, both this node's own and those that other nodes report.
//!
//! As in Lifeguard, independent reports strengthen a suspicion, but here they add to phi instead of
//! shortening a timeout. The counts are unversioned soft state: of two counts from the same node, the larger
//! wins. A suspicion is dropped when the node turns out to be alive, or when no failure was added for ten
//! rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The failed probes of one node since the last contact with that node, and the state of probing it further.
#[derive(Debug, Clone)]
pub(crate) struct Suspicion {
    /// When the first failed probe was sent, by any node. Only proof that the node was alive after this time
    /// ends the suspicion.
    pub first_failure_at: Moment,
    /// When the latest failed probe was sent, by any node.
    pub latest_failure_at: Moment,
    /// When a failed probe was last added.
    pub updated_at: Moment,
    /// The number of this node's own probes that failed, counting only probes that were sent at least
    /// `MIN_PROBE_SPACING` or one smoothed round-trip time apart, whichever is longer.
    pub own_failed_probes: u32,
    /// When the last probe counted in `own_failed_probes` was sent.
    pub last_own_failure_at: Moment,
    /// The delay between the next probe and the one after it. The delay grows with each probe.
    pub retry_delay: Duration,
    /// The number of failed probes that each other node has reported.
    failures_by_reporter: BTreeMap<NodeId, u32>,
    /// The helpers: the nodes that this node has asked to probe the suspected node indirectly.
    pub asked_helpers: BTreeSet<NodeId>,
    /// The helpers in `asked_helpers` that have not reported yet.
    pub pending_helpers: BTreeSet<NodeId>,
    /// The nodes that asked this node to probe the suspected node for them.
    pub indirect_probe_requesters: BTreeSet<NodeId>,
    /// The helpers that every node asks to probe the suspected node, chosen by their position on the ring of
    /// ids. They are computed lazily, at most once per round.
    pub ring_helpers: OnceLock<Vec<NodeId>>,
    /// When this node will probe, or has probed, the suspected node to confirm other nodes' reports.
    pub confirmation_probe_at: Option<Moment>,
    /// What all nodes have been told about the suspected node: nothing, that many probes have failed, or that
    /// enough have failed to mark it as unreachable.
    pub broadcast_stage: BroadcastStage,
}

/// What all nodes have been told about a suspected node: nothing, that many probes have failed, or that
/// enough have failed to mark it as unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BroadcastStage {
    NotBroadcast,
    /// All nodes were notified that many probes have failed, so that any node in contact with the suspected
    /// node can refute the suspicion in time.
    StrongEvidence,
    /// All nodes were notified that enough probes have failed, for at least the configured `patience`, to
    /// mark the node as unreachable.
    Verdict,
}

/// The number of failed probes that one reporting node needs to contribute its maximum phi. A single failed
/// probe proves little, because packet loss can start suddenly.
pub(crate) const MIN_FAILURES_FOR_MAX_PHI: u32 = 4;

/// The number of failed probes that this node reports for a node that it has already marked as unreachable. A
/// death certificate counts as this many failed probes too. A higher count from a single node would not raise
/// the phi.
pub(crate) const MAX_REPORTED_FAILURES: u32 = 16;

/// The maximum number of nodes whose failed probes one suspicion stores. Half of the slots are reserved for
/// the suspect's helpers (the nodes that probe it indirectly), because usually only their failures count.
pub(crate) const MAX_REPORTERS: usize = 64;

impl Suspicion {
    /// Creates a suspicion from a failed probe that was sent at `first_failure_at`. `retry_delay` is the
    /// initial delay between further probes.
    pub(crate) fn new(first_failure_at: Moment, retry_delay: Duration) -> Self {
        Self {
            first_failure_at,
            latest_failure_at: first_failure_at,
            updated_at: first_failure_at,
            own_failed_probes: 0,
            last_own_failure_at: first_failure_at,
            retry_delay,
            failures_by_reporter: BTreeMap::new(),
            asked_helpers: BTreeSet::new(),
            pending_helpers: BTreeSet::new(),
            indirect_probe_requesters: BTreeSet::new(),
            ring_helpers: OnceLock::new(),
            confirmation_probe_at: None,
            broadcast_stage: BroadcastStage::NotBroadcast,
        }
    }

    /// Records that `failed_probes` probes from the node `reporter` to the suspected node have failed.
    /// `is_helper` returns whether `reporter` is in `ring_helpers`, and is a closure because that is
    /// expensive to compute.
    pub(crate) fn record_report(
        &mut self,
        reporter: NodeId,
        failed_probes: u32,
        is_helper: impl FnOnce() -> bool,
        now: Moment,
    ) {
        let previous_failures = self.failures_by_reporter.get(&reporter).copied();
        let reporter_count = self.failures_by_reporter.len();
        let has_capacity = previous_failures.is_some()
            || reporter_count < MAX_REPORTERS / 2
            || (reporter_count < MAX_REPORTERS && is_helper());
        if previous_failures.unwrap_or(0) < failed_probes && has_capacity {
            self.failures_by_reporter.insert(reporter, failed_probes);
            self.updated_at = now;
        }
    }

    /// Returns whether any other node has reported a failed probe.
    pub(crate) fn has_reports(&self) -> bool {
        !self.failures_by_reporter.is_empty()
    }

    /// Returns whether the first and the latest failed probe are at least `patience` apart. If so, a shorter
    /// stall cannot explain both failures.
    pub(crate) fn has_failures_spanning(&self, patience: Duration) -> bool {
        self.latest_failure_at.since(self.first_failure_at) >= patience
    }

    /// Computes the phi from the failed probes of this node, and of those other nodes that `should_count`
    /// accepts.
    ///
    /// Each failure adds `phi_per_failure`. No node contributes more than `max_phi_per_node`, and a node
    /// needs at least four failures to contribute that much. A report of [`MAX_REPORTED_FAILURES`] always
    /// contributes that much, because it may stand for a verdict, and the count then never grows. So do as many of
    /// this node's own failures, after which it rarely retries, provided that another node confirms them.
    pub(crate) fn total_phi(
        &self,
        phi_per_failure: f64,
        max_phi_per_node: f64,
        should_count: impl Fn(NodeId) -> bool,
    ) -> f64 {
        let phi_per_failure = phi_per_failure.min(max_phi_per_node / f64::from(MIN_FAILURES_FOR_MAX_PHI));
        let phi_of = |failed_probes: u32| (f64::from(failed_probes) * phi_per_failure).min(max_phi_per_node);
        let weight_of = |count| if count >= MAX_REPORTED_FAILURES { max_phi_per_node } else { phi_of(count) };
        let reports = self.failures_by_reporter.iter().filter(|(reporter, _)| should_count(**reporter));
        let reported_phi: f64 = reports.map(|(_, &count)| weight_of(count)).sum();
        let own_count = self.own_failed_probes;
        reported_phi + if reported_phi > 0.0 { weight_of(own_count) } else { phi_of(own_count) }
    }

    /// Returns each reporting node with its number of failed probes. The list includes this node, as
    /// `local_id`, if any of its own probes failed.
    pub(crate) fn failure_reports(&self, local_id: NodeId) -> Vec<(NodeId, u32)> {
        let own_report = (self.own_failed_probes > 0).then_some((local_id, self.own_failed_probes));
        own_report
            .into_iter()
            .chain(
                self.failures_by_reporter.iter().map(|(&reporter, &failed_probes)| (reporter, failed_probes)),
            )
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phi_counts_each_reporters_highest_failure_count_up_to_cap() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        suspicion.own_failed_probes = 1;
        for (reporter, failed_probes) in [(1, 2), (2, 1), (1, 1), (2, 9)] {
            suspicion.record_report(NodeId(reporter), failed_probes, || false, Moment::default());
        }
        assert_eq!(suspicion.failure_reports(NodeId(7)), [(NodeId(7), 1), (NodeId(1), 2), (NodeId(2), 9)]);
        assert!((suspicion.total_phi(0.5, 2.0, |_| true) - (0.5 + 1.0 + 2.0)).abs() < 1e-9);
        assert!((suspicion.total_phi(0.5, 2.0, |reporter| reporter == NodeId(1)) - 1.5).abs() < 1e-9);
        assert!((suspicion.total_phi(2.0, 2.0, |_| false) - 0.5).abs() < 1e-9, "one attempt is a quarter");
    }

    #[test]
    fn own_failures_have_full_weight_once_retries_slow_down_and_a_report_confirms_them() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        suspicion.own_failed_probes = MAX_REPORTED_FAILURES;
        assert!(suspicion.total_phi(0.22, 8.0, |_| true) < 4.0);
        suspicion.record_report(NodeId(1), MAX_REPORTED_FAILURES, || true, Moment::default());
        assert!(suspicion.total_phi(0.22, 4.0, |_| true) >= 8.0);
    }

    #[test]
    fn reporter_limit_reserves_half_the_slots_for_probe_helpers() {
        let mut suspicion = Suspicion::new(Moment::default(), Duration::ZERO);
        let mut add_reporters = |first_id: u64, is_helper| {
            for reporter in first_id..first_id + 1_000 {
                suspicion.record_report(NodeId(reporter), 1, || is_helper, Moment::default());
            }
            suspicion.failure_reports(NodeId(7)).len()
        };
        assert_eq!(
            (add_reporters(0, false), add_reporters(1_000, true)),
            (MAX_REPORTERS / 2, MAX_REPORTERS),
            "helpers have room"
        );
    }
}
