//! The `broadcast` experiment: the workload of fly.io's broadcast challenge, run on Tidings topics.
//!
//! 25 nodes on links with 100 ms of latency publish 100 messages per second in total. The challenge limits
//! both the time until all nodes have a broadcast and the number of network messages per operation.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::publish::{DeliveryStats, PublishWorkload, cdf_series};
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

const NODE_COUNT: usize = 25;
const BROADCASTS_PER_SECOND: usize = 100;
/// The payload size of a broadcast. It is small because fly.io's broadcast challenge sends only a number.
const MESSAGE_BYTES: usize = 5;
const LINK_LATENCY: Duration = Duration::from_millis(100);

/// A part of fly.io's challenge. Each part has its own limits and runs with its own node configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlyChallengePart {
    /// Part 3e of fly.io's broadcast challenge, which allows few messages per operation. Runs with the
    /// default configuration.
    FewMessages,
    /// Part 3d of fly.io's broadcast challenge, which requires low latency. Runs with rumors pushed to random
    /// nodes.
    LowLatency,
}

/// The latency and connectivity of the simulated network links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkModel {
    /// Each message takes 100 ms.
    ConstantLatency,
    /// Latencies are exponentially distributed with a mean of 100 ms.
    ExponentialLatency,
    /// Each message takes 100 ms, and the cluster is partitioned into two halves for the second half of the
    /// run.
    Partitioned,
}

impl FlyChallengePart {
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

    /// Returns the limits for this part of fly.io's broadcast challenge as
    /// `(messages per operation, median latency, maximum latency)`. A latency is the time in milliseconds
    /// until all nodes have a broadcast.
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

/// Runs the `broadcast` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    for (colour, part) in
        [FlyChallengePart::FewMessages, FlyChallengePart::LowLatency].into_iter().enumerate()
    {
        for link_model in [LinkModel::ConstantLatency, LinkModel::ExponentialLatency, LinkModel::Partitioned]
        {
            let (part_rows, latencies_ms) =
                measure_challenge_part(lab, part, link_model, 10 * GOSSIP_INTERVAL);
            rows.extend(part_rows);
            if link_model == LinkModel::ConstantLatency {
                series.push(cdf_series(
                    &format!("{}, {}", part.name(), part.config_description()),
                    colour,
                    &latencies_ms,
                ));
            }
        }
    }
    let figure = Figure {
        title: "Time for a broadcast to reach all 25 nodes, with 100 ms latency".to_owned(),
        x: Axis::linear("milliseconds"),
        y: Axis::linear("per cent of broadcasts"),
        series,
    };
    Findings { experiment: Experiment::Broadcast, rows, figures: vec![figure] }
}

/// Runs one part of fly.io's broadcast challenge for twice `half_duration`. Returns rows that compare the
/// results with the challenge's limits, and the time in milliseconds that each broadcast took to reach all
/// nodes.
fn measure_challenge_part(
    lab: &Lab<'_>,
    part: FlyChallengePart,
    link_model: LinkModel,
    half_duration: Duration,
) -> (Vec<Row>, Sample) {
    let label = format!("broadcast, {}, {}", part.name(), link_model.name());
    let runs = lab.collect_parallel_runs(
        &label,
        if link_model == LinkModel::ConstantLatency { 2 } else { 1 },
        |rng| simulate_broadcasts(part, link_model, half_duration, rng),
    );
    let latencies_ms = Sample::new(runs.iter().flat_map(|run| &run.last_subscriber_latencies_ms).copied());
    let messages_per_broadcast = |run: &DeliveryStats| {
        (run.network_traffic.messages() + run.network_traffic.frames) as f64
            / run.last_subscriber_latencies_ms.len() as f64
    };
    let row = |metric: &str, measured| {
        let params = vec![
            ("challenge", part.name().into()),
            ("setting", part.config_description().into()),
            ("links", link_model.name().into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Broadcast, params, measured)
    };
    let missing: usize =
        runs.iter().map(|run| run.undelivered_messages + run.reported_gaps + run.refused_publish_count).sum();
    let mut rows = vec![row("missing", missing as f64).at_most(0.0)];
    if link_model != LinkModel::Partitioned {
        let (max_messages, max_median_ms, max_latency_ms) = part.message_and_latency_limits();
        let limit_rows = [
            row("messages_per_broadcast", Sample::new(runs.iter().map(messages_per_broadcast)).mean())
                .at_most(max_messages),
            row("to_all_median_ms", latencies_ms.median()).at_most(max_median_ms),
            row("to_all_longest_ms", latencies_ms.percentile(100)).at_most(max_latency_ms),
        ];
        // The challenge's limits apply only to a constant latency of 100 ms.
        rows.extend(limit_rows.map(|row| {
            if link_model == LinkModel::ConstantLatency { row } else { Row { high: None, ..row } }
        }));
    }
    (rows, latencies_ms)
}

/// Publishes broadcasts for two periods of `half_duration`, and returns the delivery statistics. With
/// [`LinkModel::Partitioned`], the cluster is partitioned during the second period.
fn simulate_broadcasts(
    part: FlyChallengePart,
    link_model: LinkModel,
    half_duration: Duration,
    rng: &mut LabRng,
) -> DeliveryStats {
    let latency = match link_model {
        LinkModel::ConstantLatency | LinkModel::Partitioned => (LINK_LATENCY, Duration::ZERO),
        LinkModel::ExponentialLatency => (Duration::ZERO, LINK_LATENCY),
    };
    let mut workload = PublishWorkload::new(NODE_COUNT, &part.config(), latency, rng);
    workload.publish_for(half_duration, BROADCASTS_PER_SECOND, MESSAGE_BYTES, rng);
    if link_model == LinkModel::Partitioned {
        let (first_half, second_half) = workload.nodes.split_at(NODE_COUNT / 2);
        workload.sim.network.partition(first_half, second_half);
    }
    workload.publish_for(half_duration, BROADCASTS_PER_SECOND, MESSAGE_BYTES, rng);
    workload.sim.network.heal();
    // In the challenge, all nodes have to have all values ten seconds after the network has healed.
    workload.sim.run(if link_model == LinkModel::Partitioned {
        10 * GOSSIP_INTERVAL
    } else {
        2 * GOSSIP_INTERVAL
    });
    workload.delivery_stats()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broadcasts_meet_fly_io_message_and_latency_limits() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        for part in [FlyChallengePart::FewMessages, FlyChallengePart::LowLatency] {
            let (rows, _) =
                measure_challenge_part(&lab, part, LinkModel::ConstantLatency, 3 * GOSSIP_INTERVAL);
            let rejected_rows: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
            assert!(rejected_rows.is_empty(), "{rejected_rows:#?}");
        }
    }

    #[test]
    fn broadcasts_arrive_within_ten_seconds_of_partition_healing() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        let (rows, _) = measure_challenge_part(
            &lab,
            FlyChallengePart::FewMessages,
            LinkModel::Partitioned,
            10 * GOSSIP_INTERVAL,
        );
        assert!(rows.iter().all(Row::is_accepted), "{rows:#?}");
    }
}
