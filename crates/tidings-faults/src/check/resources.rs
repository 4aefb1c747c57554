//! Guarantee 7: agents stay within fixed bounds, and stop growing in a long run. They also must not exit by themselves.

use super::Guarantee::{AgentKeepsRunning, BoundedResources};
use super::{CheckResults, Violation};
use crate::history::Condition::PreviousRelease;
use crate::history::{History, Node, Sample, Span};

/// The manual allows 32 MiB for responses and 16 MiB for recent changes. The rest is for the state, and for the allocator.
const MAX_MEMORY_KIB: u64 = 96 * 1024;
/// Trends are only meaningful for a process that has run for this many seconds.
const MIN_TREND_UPTIME_SECS: f64 = 1_800.0;

/// How one resource of a long-running agent developed.
pub(crate) struct ResourceTrend {
    pub(crate) node: Node,
    pub(crate) resource: &'static str,
    /// The lower quartile in each quarter of the process's life. Unlike the peak, this ignores the faults of the moment.
    pub(crate) usage_by_quarter: [u64; 4],
    /// Growth up to this amount is noise.
    growth_tolerance: u64,
}

impl ResourceTrend {
    /// Compares the last quarter with the second, because the first one includes the warm-up.
    fn has_levelled_off(&self) -> bool {
        self.usage_by_quarter[3]
            <= self.usage_by_quarter[1] + self.usage_by_quarter[1] / 10 + self.growth_tolerance
    }
}

pub(crate) fn resource_trends(history: &History) -> Vec<ResourceTrend> {
    let mut trends = Vec::new();
    for (&(node, _), samples) in &history.resource_samples {
        if samples[samples.len() - 1].time - samples[0].time < MIN_TREND_UPTIME_SECS {
            continue;
        }
        let mut add = |resource, slack, read: fn(&Sample) -> u64| {
            let quarters = std::array::from_fn(|quarter| {
                let mut values: Vec<_> =
                    samples.chunks(samples.len() / 4).nth(quarter).into_iter().flatten().map(read).collect();
                values.sort_unstable();
                values[values.len() / 4]
            });
            trends.push(ResourceTrend {
                node,
                resource,
                usage_by_quarter: quarters,
                growth_tolerance: slack,
            });
        };
        add("memory in KiB", 2_048, |sample| sample.memory_kib);
        add("file descriptors", 4, |sample| sample.descriptors);
        add("disk use in KiB", 1_024, |sample| sample.disk_kib);
    }
    trends
}

pub(super) fn check_resources(history: &History, verdict: &mut CheckResults) {
    let violation = |node, time, text| Violation { time, observer: node, subject: node, description: text };
    for (&(node, _), samples) in &history.resource_samples {
        verdict.0.entry(AgentKeepsRunning).or_default().check_count += 1;
        for &Sample { time, memory_kib, .. } in samples {
            if !history.was_true_during(PreviousRelease(node), Span { start: time, end: time }) {
                verdict.record_check(BoundedResources, memory_kib <= MAX_MEMORY_KIB, || {
                    violation(node, time, format!("{node} uses {} MiB of private memory", memory_kib / 1024))
                });
            }
        }
    }
    for trend in resource_trends(history) {
        verdict.record_check(BoundedResources, trend.has_levelled_off(), || {
            let ResourceTrend { node, resource, usage_by_quarter: quarters, .. } = trend;
            violation(node, history.ended_at, format!("{node}'s {resource} keeps growing: {quarters:?}"))
        });
    }
    for failure in &history.process_failures {
        let node = failure.node.expect("a process belongs to a node");
        verdict.record_check(AgentKeepsRunning, false, || {
            violation(node, failure.time, format!("{node} {}", failure.text))
        });
    }
}
