//! How soon all subscribers have a message, what that takes, and how many messages a cluster sustains.

use std::time::Duration;

use tidings_core::Config;

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::publish_workload::{DeliveryStats, PublishWorkload, cdf_series};
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;

const NODE_COUNT: usize = 30;
/// How many bytes a message has.
const MESSAGE_BYTES: usize = 64;
/// How long a datagram travels on one host, or on a local network.
const LINK_LATENCY: (Duration, Duration) = (Duration::from_micros(500), Duration::ZERO);

/// What 30 serf agents on one machine took for a user event to one agent and to all, in milliseconds: the median and the
/// 99th percentile.
const SERF_TO_ONE_NODE_MS: (f64, f64) = (240.0, 540.0);
const SERF_TO_ALL_NODES_MS: (f64, f64) = (420.0, 710.0);
/// How often serf sends an event for each of 30 nodes.
const SERF_COPIES_PER_NODE: f64 = 8.0;

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let (mut rows, alone) = measure_isolated_messages(lab);
    let (more, together) = measure_steady_load(lab);
    rows.extend(more);
    rows.push(measure_max_sustained_rate(lab));
    let serf = vec![(SERF_TO_ALL_NODES_MS.0, 50.0), (SERF_TO_ALL_NODES_MS.1, 99.0)];
    let figure = Figure {
        title: "Messages that all of 30 nodes have".to_owned(),
        x: Axis::log("milliseconds"),
        y: Axis::linear("per cent"),
        series: vec![
            cdf_series("one alone", 0, &alone),
            cdf_series("100 a second", 1, &together),
            Series::new("serf, measured by others", 2, SeriesStyle::Points, serf),
        ],
    };
    Findings { experiment: Experiment::Messages, rows, figures: vec![figure] }
}

fn result_row(load: &str, system: &str, metric: &str, measured: f64) -> Row {
    let params = vec![("load", load.into()), ("system", system.into()), ("metric", metric.into())];
    Row::new(Experiment::Messages, params, measured)
}

/// Messages one after the other, each alone.
fn measure_isolated_messages(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const MESSAGES_PER_RUN: usize = 20;
    let runs = lab.measure_runs("messages, one alone", 25, |chance| {
        let mut traffic = PublishWorkload::new(NODE_COUNT, &Config::new("lab"), LINK_LATENCY, chance);
        let (datagrams, bytes) = traffic.measure_idle_traffic(20 * GOSSIP_INTERVAL);
        let begun = traffic.sim.now();
        for _ in 0..MESSAGES_PER_RUN {
            traffic.sim.run(
                2 * GOSSIP_INTERVAL
                    + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000,
            );
            traffic.publish(traffic.nodes[chance.gen_below(NODE_COUNT)], MESSAGE_BYTES);
        }
        traffic.sim.run(2 * GOSSIP_INTERVAL);
        let span = (traffic.sim.now() - begun).as_secs_f64();
        let delivered = traffic.delivery_stats();
        assert!(delivered.is_complete(), "all have each message");
        let spent = delivered.network_counts;
        let of_each = |spent: u64, idle: f64| (spent as f64 - idle * span) / MESSAGES_PER_RUN as f64;
        let costs = (of_each(spent.messages(), datagrams), of_each(spent.bytes, bytes));
        (delivered, costs)
    });
    let all =
        |of: fn(&DeliveryStats) -> &[f64]| Sample::new(runs.iter().flat_map(|(run, _)| of(run)).copied());
    let each = all(|run| &run.subscriber_latencies_ms);
    let last = all(|run| &run.last_subscriber_latencies_ms);
    let mean = |of: fn(&(DeliveryStats, (f64, f64))) -> f64| Sample::new(runs.iter().map(of)).mean();
    let ours = |metric, measured| result_row("one alone", "tidings", metric, measured);
    let serf = |metric, measured| result_row("one alone", "serf, measured by others", metric, measured);
    let rows = vec![
        ours("to_one_median_ms", each.median()),
        ours("to_one_p99_ms", each.percentile(99)),
        ours("to_all_median_ms", last.median()).at_most(SERF_TO_ALL_NODES_MS.0 / 5.0),
        ours("to_all_p99_ms", last.percentile(99)).at_most(SERF_TO_ALL_NODES_MS.1 / 5.0),
        ours("copies_per_node", mean(|(run, _)| copies_per_node(run))).with_expected(1.0).at_most(1.1),
        ours("datagrams", mean(|(_, costs)| costs.0)),
        ours("bytes", mean(|(_, costs)| costs.1)),
        serf("to_one_median_ms", SERF_TO_ONE_NODE_MS.0),
        serf("to_one_p99_ms", SERF_TO_ONE_NODE_MS.1),
        serf("to_all_median_ms", SERF_TO_ALL_NODES_MS.0),
        serf("to_all_p99_ms", SERF_TO_ALL_NODES_MS.1),
        serf("copies_per_node", SERF_COPIES_PER_NODE),
    ];
    (rows, last)
}

/// How often each message was sent for each node that lacked it.
fn copies_per_node(run: &DeliveryStats) -> f64 {
    run.network_counts.published as f64
        / run.last_subscriber_latencies_ms.len() as f64
        / (NODE_COUNT - 1) as f64
}

/// All nodes together publish a hundred messages in a second.
fn measure_steady_load(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const PUBLISH_DURATION: Duration = Duration::from_secs(20);
    let runs = lab.measure_runs("messages, 100 a second", 4, |chance| {
        let mut traffic = PublishWorkload::new(NODE_COUNT, &Config::new("lab"), LINK_LATENCY, chance);
        traffic.publish_for(PUBLISH_DURATION, 100, MESSAGE_BYTES, chance);
        traffic.sim.run(GOSSIP_INTERVAL);
        traffic.delivery_stats()
    });
    let last = Sample::new(runs.iter().flat_map(|run| &run.last_subscriber_latencies_ms).copied());
    let mean = |of: &dyn Fn(&DeliveryStats) -> f64| Sample::new(runs.iter().map(of)).mean();
    let each = NODE_COUNT as f64 * (PUBLISH_DURATION + GOSSIP_INTERVAL).as_secs_f64();
    let row = |metric, measured| result_row("100 a second", "tidings", metric, measured);
    let rows = vec![
        row("to_all_median_ms", last.median()).at_most(SERF_TO_ALL_NODES_MS.0 / 2.0),
        row("to_all_longest_ms", last.percentile(100)).at_most(SERF_TO_ALL_NODES_MS.1),
        row("copies_per_node", mean(&copies_per_node)).with_expected(1.0).at_most(1.1),
        row("datagrams_per_node_second", mean(&|run| run.network_counts.messages() as f64 / each)),
        row("bytes_per_node_second", mean(&|run| run.network_counts.bytes as f64 / each)),
        row("incomplete", runs.iter().filter(|run| !run.is_complete()).count() as f64).at_most(0.0),
    ];
    (rows, last)
}

/// The most messages that all nodes together publish in a second, such that all subscribers get each one.
fn measure_max_sustained_rate(lab: &Lab<'_>) -> Row {
    const RATE_STEP: usize = 500;
    let is_sustained = |rate: &usize| {
        let runs = lab.measure_runs(&format!("messages, {rate} a second"), 1, |chance| {
            simulate_publishing_at_rate(*rate, chance)
        });
        runs.iter().all(DeliveryStats::is_complete)
    };
    let rates = (2..).map(|steps| steps * RATE_STEP);
    let most = rates.take_while(is_sustained).last().unwrap_or(0);
    // A node keeps 4,096 messages for a minute.
    result_row("all that is sustained", "tidings", "messages_per_second", most as f64)
        .with_expected(4_096.0 / 60.0 * NODE_COUNT as f64)
        .at_least(1_000.0)
}

/// All nodes together publish at this rate for longer than it takes to fill their room for messages. That is a twentieth of
/// what nodes have by default, as is the time for which they keep messages.
fn simulate_publishing_at_rate(rate: usize, chance: &mut LabRng) -> DeliveryStats {
    let usual = Config::new("lab");
    let config = Config {
        retention: usual.retention / 20,
        topic_keys: usual.topic_keys / 20,
        topic_bytes: usual.topic_bytes / 20,
        ..usual
    };
    let mut traffic = PublishWorkload::new(NODE_COUNT, &config, LINK_LATENCY, chance);
    traffic.publish_for(config.retention * 3 / 2, rate, MESSAGE_BYTES, chance);
    traffic.sim.run(2 * GOSSIP_INTERVAL);
    traffic.delivery_stats()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_have_a_message_at_once_and_once() {
        let (rows, _) = measure_isolated_messages(&Lab { runs: Some(2), ..Lab::default() });
        let wrong: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
