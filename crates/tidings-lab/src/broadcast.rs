//! The broadcast challenge of fly.io: 25 nodes on slow links, a hundred messages in a second, and limits for how soon all
//! nodes have each one and for what that takes.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure};
use crate::findings::{Findings, Row};
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::publish_workload::{DeliveryStats, PublishWorkload, cdf_series};
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;

const NODE_COUNT: usize = 25;
const BROADCASTS_PER_SECOND: usize = 100;
/// A message is a number, as in the challenge.
const MESSAGE_BYTES: usize = 5;
const LINK_LATENCY: Duration = Duration::from_millis(100);

/// A part of the challenge, and the configuration that it is tried with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChallengePart {
    /// Few messages: the default configuration.
    FewMessages,
    /// Little delay: random rumors.
    LowLatency,
}

/// What the links do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkModel {
    /// Each message takes 100 ms.
    ConstantLatency,
    /// Each message takes 100 ms on the mean, by an exponential distribution.
    ExponentialLatency,
    /// Each message takes 100 ms. For the second half of the time, no message comes from one half of the nodes to the other.
    Partitioned,
}

impl ChallengePart {
    fn name(self) -> &'static str {
        match self {
            Self::FewMessages => "3e",
            Self::LowLatency => "3d",
        }
    }

    fn config_description(self) -> &'static str {
        match self {
            Self::FewMessages => "default",
            Self::LowLatency => "rumors blind-counter-12x4, hold 50ms, datagram 4KiB",
        }
    }

    fn config(self) -> Config {
        let config = Config::new("lab");
        match self {
            Self::FewMessages => config,
            Self::LowLatency => {
                let mongering: RumorSpread = "blind-counter-12x4".parse().expect("it is a way");
                Config { mongering, hold: Duration::from_millis(50), datagram: 4_096, ..config }
            }
        }
    }

    /// The limits of messages between nodes for each operation, and of the time until all nodes have it, in milliseconds: the
    /// median and the longest.
    fn message_and_latency_limits(self) -> (f64, f64, f64) {
        match self {
            Self::FewMessages => (20.0, 1_000.0, 2_000.0),
            Self::LowLatency => (30.0, 400.0, 600.0),
        }
    }
}

impl LinkModel {
    fn name(self) -> &'static str {
        match self {
            Self::ConstantLatency => "100 ms",
            Self::ExponentialLatency => "exponential",
            Self::Partitioned => "parted",
        }
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    for (colour, part) in [ChallengePart::FewMessages, ChallengePart::LowLatency].into_iter().enumerate() {
        for links in [LinkModel::ConstantLatency, LinkModel::ExponentialLatency, LinkModel::Partitioned] {
            let (more, last) = measure_challenge_part(lab, part, links, 10 * GOSSIP_INTERVAL);
            rows.extend(more);
            if links == LinkModel::ConstantLatency {
                series.push(cdf_series(
                    &format!("{}, {}", part.name(), part.config_description()),
                    colour,
                    &last,
                ));
            }
        }
    }
    let figure = Figure {
        title: "Broadcasts that all of 25 nodes have, with links of 100 ms".to_owned(),
        x: Axis::linear("milliseconds"),
        y: Axis::linear("per cent"),
        series,
    };
    Findings { experiment: Experiment::Broadcast, rows, figures: vec![figure] }
}

/// Lets nodes broadcast twice for `half`, and compares what came of it with the limits.
fn measure_challenge_part(
    lab: &Lab<'_>,
    part: ChallengePart,
    links: LinkModel,
    half: Duration,
) -> (Vec<Row>, Sample) {
    let what = format!("broadcast, {}, {}", part.name(), links.name());
    let runs = lab.measure_runs(&what, if links == LinkModel::ConstantLatency { 2 } else { 1 }, |chance| {
        simulate_broadcasts(part, links, half, chance)
    });
    let last = Sample::new(runs.iter().flat_map(|run| &run.last_subscriber_latencies_ms).copied());
    let messages = |run: &DeliveryStats| {
        (run.network_counts.messages() + run.network_counts.frames) as f64
            / run.last_subscriber_latencies_ms.len() as f64
    };
    let row = |metric: &str, measured| {
        let params = vec![
            ("challenge", part.name().into()),
            ("setting", part.config_description().into()),
            ("links", links.name().into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Broadcast, params, measured)
    };
    let missing: usize =
        runs.iter().map(|run| run.undelivered_messages + run.reported_gaps + run.refused_publishes).sum();
    let mut rows = vec![row("missing", missing as f64).at_most(0.0)];
    if links != LinkModel::Partitioned {
        let (most, median, longest) = part.message_and_latency_limits();
        let of = [
            row("messages_per_broadcast", Sample::new(runs.iter().map(messages)).mean()).at_most(most),
            row("to_all_median_ms", last.median()).at_most(median),
            row("to_all_longest_ms", last.percentile(100)).at_most(longest),
        ];
        // The limits are for links of 100 ms.
        rows.extend(
            of.map(|row| if links == LinkModel::ConstantLatency { row } else { Row { high: None, ..row } }),
        );
    }
    (rows, last)
}

/// Lets all nodes together broadcast for `half`, and as long again with what the links do then.
fn simulate_broadcasts(
    part: ChallengePart,
    links: LinkModel,
    half: Duration,
    chance: &mut LabRng,
) -> DeliveryStats {
    let latency = match links {
        LinkModel::ConstantLatency | LinkModel::Partitioned => (LINK_LATENCY, Duration::ZERO),
        LinkModel::ExponentialLatency => (Duration::ZERO, LINK_LATENCY),
    };
    let mut traffic = PublishWorkload::new(NODE_COUNT, &part.config(), latency, chance);
    traffic.publish_for(half, BROADCASTS_PER_SECOND, MESSAGE_BYTES, chance);
    if links == LinkModel::Partitioned {
        let (one, other) = traffic.nodes.split_at(NODE_COUNT / 2);
        traffic.sim.network.partition(one, other);
    }
    traffic.publish_for(half, BROADCASTS_PER_SECOND, MESSAGE_BYTES, chance);
    traffic.sim.network.heal();
    // In the challenge, all nodes have to have all values ten seconds after the network has healed.
    traffic.sim.run(if links == LinkModel::Partitioned { 10 * GOSSIP_INTERVAL } else { 2 * GOSSIP_INTERVAL });
    traffic.delivery_stats()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_parts_keep_to_their_limits() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        for part in [ChallengePart::FewMessages, ChallengePart::LowLatency] {
            let (rows, _) =
                measure_challenge_part(&lab, part, LinkModel::ConstantLatency, 3 * GOSSIP_INTERVAL);
            let wrong: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
            assert!(wrong.is_empty(), "{wrong:#?}");
        }
    }

    #[test]
    fn halves_have_everything_ten_seconds_after_they_meet() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        let (rows, _) = measure_challenge_part(
            &lab,
            ChallengePart::FewMessages,
            LinkModel::Partitioned,
            10 * GOSSIP_INTERVAL,
        );
        assert!(rows.iter().all(Row::is_accepted), "{rows:#?}");
    }
}
