//! Checks that an agent's memory stays below a fixed limit, and that its resource use levels off in a long
//! run.
//!
//! This module also reports agents that exited unexpectedly, or did not start or stop on request.

use super::Rule::{AgentKeepsRunning, BoundedResources};
use super::findings::Explanation;
use super::{CheckResults, Violation};
use crate::results::run_history::{History, Node, ResourceSample, UNEXPECTED_EXIT};

/// The limit on an agent's private memory, in KiB. The manual allows 32 MiB for responses and 16 MiB for
/// recent changes. The rest is for the cluster state and allocator overhead.
const MAX_MEMORY_KIB: u64 = 96 * 1024;
/// The minimum uptime, in seconds, for a process's resource trend to be meaningful.
const MIN_TREND_UPTIME_SECS: f64 = 1_800.0;

/// A long-running agent's use of one resource, such as memory, over its lifetime.
pub(crate) struct ResourceTrend {
    pub(crate) node: Node,
    pub(crate) resource: &'static str,
    /// The typical usage in each quarter of the process's lifetime, taken as the 25th percentile of the
    /// samples. Unlike the peak, this ignores spikes caused by individual faults.
    pub(crate) usage_by_quarter: [u64; 4],
    /// The amount of growth that counts as noise, in the resource's unit.
    growth_tolerance: u64,
}

impl ResourceTrend {
    /// Returns whether the usage has stopped growing. From the second quarter of the process's lifetime to
    /// the last, it may grow by at most 10 % plus `growth_tolerance`. The first quarter is ignored because it
    /// includes the warm-up.
    fn has_levelled_off(&self) -> bool {
        self.usage_by_quarter[3]
            <= self.usage_by_quarter[1] + self.usage_by_quarter[1] / 10 + self.growth_tolerance
    }
}

/// Returns the trends of memory, file descriptors and disk use for each agent process that ran long enough.
pub(crate) fn resource_trends(history: &History) -> Vec<ResourceTrend> {
    let mut trends = Vec::new();
    for (&(node, _), samples) in &history.resource_samples {
        if samples[samples.len() - 1].time - samples[0].time < MIN_TREND_UPTIME_SECS {
            continue;
        }
        let mut add_trend = |resource, growth_tolerance, read_usage: fn(&ResourceSample) -> u64| {
            let usage_by_quarter = std::array::from_fn(|quarter| {
                let mut values: Vec<_> = samples
                    .chunks(samples.len() / 4)
                    .nth(quarter)
                    .into_iter()
                    .flatten()
                    .map(read_usage)
                    .collect();
                values.sort_unstable();
                values[values.len() / 4]
            });
            trends.push(ResourceTrend { node, resource, usage_by_quarter, growth_tolerance });
        };
        add_trend("memory in KiB", 2_048, |sample| sample.memory_kib);
        add_trend("file descriptors", 4, |sample| sample.open_fd_count);
        add_trend("disk use in KiB", 1_024, |sample| sample.disk_kib);
    }
    trends
}

pub(super) fn check_resource_usage(history: &History, results: &mut CheckResults) {
    let make_violation = |node, time, description| Violation {
        time,
        observer: node,
        subject: node,
        description,
        explanation: Explanation::Impossible,
    };
    for (&(node, _), samples) in &history.resource_samples {
        *results.check_counts.entry(AgentKeepsRunning).or_default() += 1;
        for &ResourceSample { time, memory_kib, .. } in samples {
            results.record_check(BoundedResources, memory_kib <= MAX_MEMORY_KIB, || {
                make_violation(node, time, format!("{node} uses {} MiB of private memory", memory_kib / 1024))
            });
        }
    }
    for trend in resource_trends(history) {
        results.record_check(BoundedResources, trend.has_levelled_off(), || {
            let ResourceTrend { node, resource, usage_by_quarter, .. } = trend;
            make_violation(
                node,
                history.ended_at,
                format!(
                    "{node}'s {resource} kept growing over the four quarters of the run: {usage_by_quarter:?}"
                ),
            )
        });
    }
    for failure in &history.process_failures {
        let node = failure.node.expect("a process belongs to a node");
        results.record_check(AgentKeepsRunning, false, || {
            let explanation =
                if failure.text == UNEXPECTED_EXIT { Explanation::Impossible } else { Explanation::Timeout };
            Violation {
                explanation,
                ..make_violation(node, failure.time, format!("{node} {}", failure.text))
            }
        });
    }
}
