//! The reasons for which the checker excuses what would otherwise be a violation.
//!
//! Each use is counted, so that a campaign shows how much its scenarios were excused.

use super::Checker;
use crate::simulation::Simulation;

/// The prefix of the coverage counters that count allowances.
pub const ALLOWANCE_PREFIX: &str = "allowance: ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Allowance {
    /// A late detection by a node that was paused or slowed down, and so could not probe.
    ObserverHindered,
    /// A late detection by a node whose own links were faulty, so that the silence proved nothing.
    ObserverLinksFaulty,
    /// A late detection on a host that had less than twice the CPU time that its nodes need at rest.
    Starvation,
    /// A late detection on a busy host, whose nodes send fewer probes so that the overload can end.
    BusyHost,
    /// A late verdict on a node that had recently recovered. Lookups have no such allowance.
    FlapDamping,
    /// A dead node that returned while its messages were delayed on the way. No node can measure such a delay.
    DelayedSignOfLife,
    /// A running node that was dropped soon after it or its observer had a fault or started.
    DroppedNearFault,
    /// A running node that was dropped from the lookups of a node that had lost most of its peers.
    DroppedWhileIsolated,
    /// A convergence that had to wait for streams, or for a node to refute a claim about its state.
    SlowConvergence,
    /// A slow transfer through a bottleneck that also had to carry copies for nodes without another source.
    SharedBottleneck,
    /// A slow transfer whose best path lost packets or carried no streams, which only a timeout reveals.
    PathNeedsTimeout,
    /// A slow transfer to a node that could use only some of its peers, and so heard of the data later.
    UnusablePeers,
    /// A slow transfer during which a much faster path appeared, which the node first had to find.
    FasterPathAppeared,
    /// A transfer whose deadline started again, because no usable peer had the data.
    NoSource,
}

impl Simulation {
    pub(super) fn use_allowance(&mut self, allowance: Allowance) {
        if let Some(checker) = &mut self.checker {
            checker.use_allowance(allowance);
        }
    }
}

impl Checker {
    pub(super) fn use_allowance(&mut self, allowance: Allowance) {
        self.increment_coverage_counter(match allowance {
            Allowance::ObserverHindered => "allowance: late detection by a paused or slow node",
            Allowance::ObserverLinksFaulty => "allowance: late detection over faulty links",
            Allowance::Starvation => "allowance: late detection on a starved host",
            Allowance::BusyHost => "allowance: late detection on a busy host",
            Allowance::FlapDamping => "allowance: late verdict after a recovery",
            Allowance::DelayedSignOfLife => "allowance: dead node revived by delayed messages",
            Allowance::DroppedNearFault => "allowance: running node dropped near a fault",
            Allowance::DroppedWhileIsolated => "allowance: running node dropped by an isolated node",
            Allowance::SlowConvergence => "allowance: slow convergence with streams or refutations",
            Allowance::SharedBottleneck => "allowance: slow transfer through a shared bottleneck",
            Allowance::PathNeedsTimeout => "allowance: slow transfer with loss or without streams",
            Allowance::UnusablePeers => "allowance: slow transfer while some peers were unusable",
            Allowance::FasterPathAppeared => "allowance: slow transfer after a faster path appeared",
            Allowance::NoSource => "allowance: transfer without a usable source",
        });
    }
}
