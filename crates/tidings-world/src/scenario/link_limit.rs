//! The `[[link]]` tables of a scenario file, which set the latency, the bandwidth or the packet size of some links.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::runner::{ScenarioRunner, ScheduledTask};
use super::serde_duration;
use super::step::serde_optional_duration;
use crate::checker::LinkEffect;
use crate::{LinkFault, Links, NodeIndex, Rule};

/// A limit on the directed links from some nodes to others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LinkLimit {
    /// When the limit begins, measured from the start of the simulation.
    #[serde(with = "serde_duration")]
    pub at: Duration,
    /// How long the limit lasts, or `None` if it lasts until the fault phase ends.
    #[serde(rename = "for", with = "serde_optional_duration", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<Duration>,
    /// The sending nodes, or `None` for all nodes.
    pub from: Option<Vec<usize>>,
    /// The receiving nodes, or `None` for all nodes.
    pub to: Option<Vec<usize>>,
    /// The bytes per second that all these links share.
    pub bandwidth: Option<NonZeroU32>,
    /// The size above which datagrams and stream segments are lost, in bytes.
    pub largest: Option<usize>,
    /// The minimum and maximum one-way latency, in place of the scenario's.
    #[serde(with = "serde_optional_range", skip_serializing_if = "Option::is_none")]
    pub latency: Option<(Duration, Duration)>,
}

impl LinkLimit {
    fn links(&self) -> Links {
        let indices = |nodes: &[usize]| nodes.iter().copied().map(NodeIndex).collect();
        match (&self.from, &self.to) {
            (None, None) => Links::All,
            (Some(from), None) => Links::FromAny(indices(from)),
            (None, Some(to)) => Links::ToAny(indices(to)),
            (Some(from), Some(to)) => Links::FromTo(indices(from), indices(to)),
        }
    }
}

impl ScenarioRunner<'_> {
    /// Applies `limit`, and schedules its end.
    pub(super) fn limit_links(&mut self, limit: &LinkLimit) {
        let config = self.node_config();
        let node_count = self.scenario.total_node_count();
        if let Some(latency) = limit.latency {
            let rule = self.sim.network.set_link_latency(limit.links(), latency);
            self.schedule_after(limit.lasts, ScheduledTask::RemoveNetworkRule(rule));
        }
        let network = &mut self.sim.network;
        let bottleneck = limit.bandwidth.map(|rate| {
            let effect = LinkEffect::of_bandwidth_limit(&limit.links(), rate, node_count, &config);
            ("bottlenecks", network.limit_bandwidth(limit.links(), rate), effect)
        });
        let black_hole = limit.largest.map(|bytes| {
            let rule = Rule { links: limit.links(), fault: LinkFault::Largest(bytes) };
            ("black holes", network.add_rule(rule), LinkEffect::Delays)
        });
        for (name, rule, effect) in bottleneck.into_iter().chain(black_hole) {
            *self.action_counts.entry(name).or_default() += 1;
            if let Some(checker) = &mut self.sim.checker {
                checker.on_link_limit_started(self.sim.now, rule, limit.links(), effect);
            }
            self.schedule_after(limit.lasts, ScheduledTask::RemoveNetworkRule(rule));
        }
    }
}

mod serde_optional_range {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    use crate::scenario::serde_duration_range;

    pub(super) fn serialize<S: Serializer>(
        range: &Option<(Duration, Duration)>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match range {
            Some(range) => serde_duration_range::serialize(range, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<(Duration, Duration)>, D::Error> {
        serde_duration_range::deserialize(deserializer).map(Some)
    }
}
