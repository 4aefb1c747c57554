//! The `messages` experiment: the latency, network cost and sustainable rate of messages published on a
//! topic.
//!
//! Thirty nodes on a simulated LAN each have one subscriber. Latencies and copies are compared with figures
//! that others measured for Serf's user events.

use std::time::Duration;

use tidings_core::{Config, TopicOverflow};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::publish::{DeliveryStats, PublishWorkload, cdf_series};
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

const NODE_COUNT: usize = 30;
/// The payload size of each published message.
const MESSAGE_BYTES: usize = 64;
/// The one-way latency of a datagram on one host or a LAN, as
/// `(fixed latency, mean of a random extra delay)`.
const LINK_LATENCY: (Duration, Duration) = (Duration::from_micros(500), Duration::ZERO);

/// The time for a Serf user event to reach one agent, as `(median, 99th percentile)` in milliseconds, with 30
/// agents on one machine.
const SERF_LATENCY_TO_ONE_NODE_MS: (f64, f64) = (240.0, 540.0);
/// The time for a Serf user event to reach all 30 agents, as `(median, 99th percentile)` in milliseconds.
const SERF_LATENCY_TO_ALL_NODES_MS: (f64, f64) = (420.0, 710.0);
/// The number of copies of an event that Serf sends per node in a cluster of 30 nodes.
const SERF_COPIES_PER_NODE: f64 = 8.0;

/// Runs the `messages` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let (mut rows, isolated_latencies) = measure_infrequent_messages(lab);
    let (steady_load_rows, steady_load_latencies) = measure_steady_load(lab);
    rows.extend(steady_load_rows);
    rows.push(measure_max_sustained_rate(lab));
    let serf_points = vec![(SERF_LATENCY_TO_ALL_NODES_MS.0, 50.0), (SERF_LATENCY_TO_ALL_NODES_MS.1, 99.0)];
    let figure = Figure {
        title: "Time for a message to reach all 30 nodes".to_owned(),
        x: Axis::log("milliseconds"),
        y: Axis::linear("per cent of messages"),
        series: vec![
            cdf_series("single message", 0, &isolated_latencies),
            cdf_series("100 messages per second", 1, &steady_load_latencies),
            Series::new("Serf, measured by others", 2, SeriesStyle::Points, serf_points),
        ],
    };
    Findings { experiment: Experiment::Messages, rows, figures: vec![figure] }
}

fn result_row(load: &str, system: &str, metric: &str, measured: f64) -> Row {
    let params = vec![("load", load.into()), ("system", system.into()), ("metric", metric.into())];
    Row::new(Experiment::Messages, params, measured)
}

/// Measures messages that are published seconds apart, so that they do not affect each other. Returns the
/// result rows, and the time in milliseconds that each message took to reach all subscribers.
fn measure_infrequent_messages(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const MESSAGES_PER_RUN: usize = 20;
    let runs = lab.collect_parallel_runs("messages, one alone", 25, |rng| {
        let mut workload = PublishWorkload::new(NODE_COUNT, &Config::new("lab"), LINK_LATENCY, rng);
        let (idle_datagram_rate, idle_byte_rate) = workload.measure_idle_traffic(20 * GOSSIP_INTERVAL);
        let started_at = workload.sim.now();
        for _ in 0..MESSAGES_PER_RUN {
            let phase = GOSSIP_INTERVAL * u32::try_from(rng.gen_below(1_000)).unwrap_or(0) / 1_000;
            workload.sim.run(2 * GOSSIP_INTERVAL + phase);
            workload.publish(workload.nodes[rng.gen_below(NODE_COUNT)], MESSAGE_BYTES);
        }
        workload.sim.run(2 * GOSSIP_INTERVAL);
        let elapsed_secs = (workload.sim.now() - started_at).as_secs_f64();
        let stats = workload.delivery_stats();
        assert!(stats.is_fully_delivered(), "all have each message");
        let traffic = stats.network_traffic;
        let cost_per_message =
            |total: u64, idle_rate: f64| (total as f64 - idle_rate * elapsed_secs) / MESSAGES_PER_RUN as f64;
        let costs = (
            cost_per_message(traffic.messages(), idle_datagram_rate),
            cost_per_message(traffic.bytes, idle_byte_rate),
        );
        (stats, costs)
    });
    let latency_sample = |metric: fn(&DeliveryStats) -> &[f64]| {
        Sample::new(runs.iter().flat_map(|(run, _)| metric(run)).copied())
    };
    let to_one_ms = latency_sample(|run| &run.subscriber_latencies_ms);
    let to_all_ms = latency_sample(|run| &run.last_subscriber_latencies_ms);
    let mean = |metric: fn(&(DeliveryStats, (f64, f64))) -> f64| Sample::new(runs.iter().map(metric)).mean();
    let tidings_row = |metric, measured| result_row("one alone", "tidings", metric, measured);
    let serf_row = |metric, measured| result_row("one alone", "serf, measured by others", metric, measured);
    let rows = vec![
        tidings_row("to_one_median_ms", to_one_ms.median()),
        tidings_row("to_one_p99_ms", to_one_ms.percentile(99)),
        tidings_row("to_all_median_ms", to_all_ms.median()).at_most(SERF_LATENCY_TO_ALL_NODES_MS.0 / 5.0),
        tidings_row("to_all_p99_ms", to_all_ms.percentile(99)).at_most(SERF_LATENCY_TO_ALL_NODES_MS.1 / 5.0),
        tidings_row("copies_per_node", mean(|(run, _)| copies_per_node(run))).with_expected(1.0).at_most(1.1),
        tidings_row("datagrams", mean(|(_, costs)| costs.0)),
        tidings_row("bytes", mean(|(_, costs)| costs.1)),
        serf_row("to_one_median_ms", SERF_LATENCY_TO_ONE_NODE_MS.0),
        serf_row("to_one_p99_ms", SERF_LATENCY_TO_ONE_NODE_MS.1),
        serf_row("to_all_median_ms", SERF_LATENCY_TO_ALL_NODES_MS.0),
        serf_row("to_all_p99_ms", SERF_LATENCY_TO_ALL_NODES_MS.1),
        serf_row("copies_per_node", SERF_COPIES_PER_NODE),
    ];
    (rows, to_all_ms)
}

/// Returns the mean number of times that a message was sent, per node other than its publisher.
fn copies_per_node(run: &DeliveryStats) -> f64 {
    run.network_traffic.published as f64
        / run.last_subscriber_latencies_ms.len() as f64
        / (NODE_COUNT - 1) as f64
}

/// Measures a cluster that publishes 100 messages per second in total. Returns the result rows, and the time
/// in milliseconds that each message took to reach all subscribers.
fn measure_steady_load(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const PUBLISH_DURATION: Duration = Duration::from_secs(20);
    let runs = lab.collect_parallel_runs("messages, 100 a second", 4, |rng| {
        let mut workload = PublishWorkload::new(NODE_COUNT, &Config::new("lab"), LINK_LATENCY, rng);
        workload.publish_for(PUBLISH_DURATION, 100, MESSAGE_BYTES, rng);
        workload.sim.run(GOSSIP_INTERVAL);
        workload.delivery_stats()
    });
    let to_all_ms = Sample::new(runs.iter().flat_map(|run| &run.last_subscriber_latencies_ms).copied());
    let mean = |metric: &dyn Fn(&DeliveryStats) -> f64| Sample::new(runs.iter().map(metric)).mean();
    let node_seconds = NODE_COUNT as f64 * (PUBLISH_DURATION + GOSSIP_INTERVAL).as_secs_f64();
    let row = |metric, measured| result_row("100 a second", "tidings", metric, measured);
    let rows = vec![
        row("to_all_median_ms", to_all_ms.median()).at_most(SERF_LATENCY_TO_ALL_NODES_MS.0 / 2.0),
        row("to_all_longest_ms", to_all_ms.percentile(100)).at_most(SERF_LATENCY_TO_ALL_NODES_MS.1),
        row("copies_per_node", mean(&copies_per_node)).with_expected(1.0).at_most(1.1),
        row("datagrams_per_node_second", mean(&|run| run.network_traffic.messages() as f64 / node_seconds)),
        row("bytes_per_node_second", mean(&|run| run.network_traffic.bytes as f64 / node_seconds)),
        row("incomplete", runs.iter().filter(|run| !run.is_fully_delivered()).count() as f64).at_most(0.0),
    ];
    (rows, to_all_ms)
}

/// Measures the highest cluster-wide publishing rate at which every subscriber still receives every message,
/// in steps of 500 messages per second.
fn measure_max_sustained_rate(lab: &Lab<'_>) -> Row {
    const RATE_STEP: usize = 500;
    let is_sustained = |messages_per_second: &usize| {
        let runs =
            lab.collect_parallel_runs(&format!("messages, {messages_per_second} a second"), 1, |rng| {
                simulate_publishing_at_rate(*messages_per_second, rng)
            });
        runs.iter().all(DeliveryStats::is_fully_delivered)
    };
    let rates = (2..).map(|steps| steps * RATE_STEP);
    let max_rate = rates.take_while(is_sustained).last().unwrap_or(0);
    // The expected rate follows from each node retaining at most 8,192 messages, for one minute each.
    result_row("all that is sustained", "tidings", "messages_per_second", max_rate as f64)
        .with_expected(8_192.0 / 60.0 * NODE_COUNT as f64)
        .at_least(1_000.0)
}

/// Publishes at the given cluster-wide rate for longer than the retention time, so that a rate that is too
/// high fills the nodes' message buffers. Full nodes refuse messages instead of dropping them early.
///
/// To keep the run short, the retention time and the buffer limits are a twentieth of their defaults.
fn simulate_publishing_at_rate(messages_per_second: usize, rng: &mut LabRng) -> DeliveryStats {
    let defaults = Config::new("lab");
    let config = Config {
        retention: defaults.retention / 20,
        topic_keys: defaults.topic_keys / 20,
        topic_bytes: defaults.topic_bytes / 20,
        topic_overflow: TopicOverflow::Refuse,
        ..defaults
    };
    let mut workload = PublishWorkload::new(NODE_COUNT, &config, LINK_LATENCY, rng);
    workload.publish_for(config.retention * 3 / 2, messages_per_second, MESSAGE_BYTES, rng);
    workload.sim.run(2 * GOSSIP_INTERVAL);
    workload.delivery_stats()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn infrequent_messages_meet_latency_and_redundancy_targets() {
        let (rows, _) = measure_infrequent_messages(&Lab { runs: Some(2), ..Lab::default() });
        let rejected_rows: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
        assert!(rejected_rows.is_empty(), "{rejected_rows:#?}");
    }
}
