//! The bytes per second that a transfer can count on. A link without a fault counts as infinitely fast.

use super::bounds::{DEGRADED_BYTES_PER_SEC, USABLE_BANDWIDTH_SHARE, lossy_bytes_per_sec};
use crate::results::run_history::ClusterCondition::{Degraded, LossPercent, SlowLink, SlowPath};
use crate::results::run_history::{History, Node};
use crate::results::time_set::{ElapsedSecs, TimeSet};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Bottleneck {
    Everywhere,
    Link(Node),
    Path { from: Node, to: Node },
}

struct Limit {
    bottleneck: Bottleneck,
    bytes_per_sec: f64,
    times: TimeSet,
}

pub(super) struct LinkCapacity(Vec<Limit>);

impl LinkCapacity {
    pub(super) fn new(history: &History) -> Self {
        let usable = |kbit_per_sec: u32| f64::from(kbit_per_sec) * 125.0 * USABLE_BANDWIDTH_SHARE;
        let mut limits = Vec::new();
        for &condition in history.condition_spans.keys() {
            let (bottleneck, bytes_per_sec) = if let SlowLink { node, kbit_per_sec } = condition {
                (Bottleneck::Link(node), usable(kbit_per_sec))
            } else if let SlowPath { from, to, kbit_per_sec } = condition {
                (Bottleneck::Path { from, to }, usable(kbit_per_sec))
            } else if let Degraded(node) = condition {
                (Bottleneck::Link(node), DEGRADED_BYTES_PER_SEC)
            } else if let LossPercent(percent) = condition {
                (Bottleneck::Everywhere, lossy_bytes_per_sec(percent))
            } else {
                continue;
            };
            limits.push(Limit { bottleneck, bytes_per_sec, times: history.times(condition) });
        }
        Self(limits)
    }

    pub(super) fn limited_anywhere(&self) -> TimeSet {
        self.0.iter().map(|limit| limit.times.clone()).collect()
    }

    pub(super) fn limited_at(&self, bottleneck: Bottleneck) -> TimeSet {
        self.0
            .iter()
            .filter(|limit| limit.bottleneck == bottleneck)
            .map(|limit| limit.times.clone())
            .collect()
    }

    pub(super) fn rate_at(&self, bottleneck: Bottleneck, time: ElapsedSecs) -> f64 {
        let applies = |limit: &&Limit| limit.bottleneck == bottleneck && limit.times.contains(time);
        self.0.iter().filter(applies).map(|limit| limit.bytes_per_sec).fold(f64::INFINITY, f64::min)
    }

    pub(super) fn rate_between(&self, from: Node, to: Node, time: ElapsedSecs) -> f64 {
        [Bottleneck::Everywhere, Bottleneck::Link(from), Bottleneck::Path { from, to }, Bottleneck::Link(to)]
            .into_iter()
            .map(|bottleneck| self.rate_at(bottleneck, time))
            .fold(f64::INFINITY, f64::min)
    }
}
