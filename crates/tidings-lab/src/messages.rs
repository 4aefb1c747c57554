//! How soon all subscribers have a message, what that takes, and how many messages a cluster sustains.

use std::time::Duration;

use tidings_core::Config;

use crate::chance::Chance;
use crate::crew::Lab;
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Marks, Series};
use crate::protocol::INTERVAL;
use crate::row::{Findings, Row};
use crate::sample::Sample;
use crate::traffic::{Delivered, Traffic, course};

const NODES: usize = 30;
/// How many bytes a message has.
const BYTES: usize = 64;
/// How long a datagram travels on one host, or on a local network.
const LINK: (Duration, Duration) = (Duration::from_micros(500), Duration::ZERO);

/// What 30 serf agents on one machine took for a user event to one agent and to all, in milliseconds: the median and the
/// 99th percentile.
const SERF_EACH: (f64, f64) = (240.0, 540.0);
const SERF_ALL: (f64, f64) = (420.0, 710.0);
/// How often serf sends an event for each of 30 nodes.
const SERF_COPIES: f64 = 8.0;

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let (mut rows, alone) = alone(lab);
    let (more, together) = together(lab);
    rows.extend(more);
    rows.push(sustained(lab));
    let serf = vec![(SERF_ALL.0, 50.0), (SERF_ALL.1, 99.0)];
    let figure = Figure {
        title: "Messages that all of 30 nodes have".to_owned(),
        x: Axis::log("milliseconds"),
        y: Axis::linear("per cent"),
        series: vec![
            course("one alone", 0, &alone),
            course("100 a second", 1, &together),
            Series::new("serf, measured by others", 2, Marks::Points, serf),
        ],
    };
    Findings { experiment: Experiment::Messages, rows, figures: vec![figure] }
}

fn row(load: &str, system: &str, metric: &str, measured: f64) -> Row {
    let params = vec![("load", load.into()), ("system", system.into()), ("metric", metric.into())];
    Row::new(Experiment::Messages, params, measured)
}

/// Messages one after the other, each alone.
fn alone(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const MESSAGES: usize = 20;
    let runs = lab.measure("messages, one alone", 25, |chance| {
        let mut traffic = Traffic::new(NODES, &Config::new("lab"), LINK, chance);
        let (datagrams, bytes) = traffic.idle(20 * INTERVAL);
        let begun = traffic.sim.now();
        for _ in 0..MESSAGES {
            traffic
                .sim
                .run(2 * INTERVAL + INTERVAL * u32::try_from(chance.below(1_000)).unwrap_or(0) / 1_000);
            traffic.publish(traffic.places[chance.below(NODES)], BYTES);
        }
        traffic.sim.run(2 * INTERVAL);
        let span = (traffic.sim.now() - begun).as_secs_f64();
        let delivered = traffic.delivered();
        assert!(delivered.is_whole(), "all have each message");
        let spent = delivered.spent;
        let of_each = |spent: u64, idle: f64| (spent as f64 - idle * span) / MESSAGES as f64;
        let costs = (of_each(spent.messages(), datagrams), of_each(spent.bytes, bytes));
        (delivered, costs)
    });
    let all = |of: fn(&Delivered) -> &[f64]| Sample::new(runs.iter().flat_map(|(run, _)| of(run)).copied());
    let each = all(|run| &run.each);
    let last = all(|run| &run.last);
    let mean = |of: fn(&(Delivered, (f64, f64))) -> f64| Sample::new(runs.iter().map(of)).mean();
    let ours = |metric, measured| row("one alone", "tidings", metric, measured);
    let serf = |metric, measured| row("one alone", "serf, measured by others", metric, measured);
    let rows = vec![
        ours("to_one_median_ms", each.median()),
        ours("to_one_p99_ms", each.percentile(99)),
        ours("to_all_median_ms", last.median()).at_most(SERF_ALL.0 / 5.0),
        ours("to_all_p99_ms", last.percentile(99)).at_most(SERF_ALL.1 / 5.0),
        ours("copies_per_node", mean(|(run, _)| copies(run))).expect(1.0).at_most(1.1),
        ours("datagrams", mean(|(_, costs)| costs.0)),
        ours("bytes", mean(|(_, costs)| costs.1)),
        serf("to_one_median_ms", SERF_EACH.0),
        serf("to_one_p99_ms", SERF_EACH.1),
        serf("to_all_median_ms", SERF_ALL.0),
        serf("to_all_p99_ms", SERF_ALL.1),
        serf("copies_per_node", SERF_COPIES),
    ];
    (rows, last)
}

/// How often each message was sent for each node that lacked it.
fn copies(run: &Delivered) -> f64 {
    run.spent.published as f64 / run.last.len() as f64 / (NODES - 1) as f64
}

/// All nodes together publish a hundred messages in a second.
fn together(lab: &Lab<'_>) -> (Vec<Row>, Sample) {
    const SPAN: Duration = Duration::from_secs(20);
    let runs = lab.measure("messages, 100 a second", 4, |chance| {
        let mut traffic = Traffic::new(NODES, &Config::new("lab"), LINK, chance);
        traffic.publish_for(SPAN, 100, BYTES, chance);
        traffic.sim.run(INTERVAL);
        traffic.delivered()
    });
    let last = Sample::new(runs.iter().flat_map(|run| &run.last).copied());
    let mean = |of: &dyn Fn(&Delivered) -> f64| Sample::new(runs.iter().map(of)).mean();
    let each = NODES as f64 * (SPAN + INTERVAL).as_secs_f64();
    let row = |metric, measured| row("100 a second", "tidings", metric, measured);
    let rows = vec![
        row("to_all_median_ms", last.median()).at_most(SERF_ALL.0 / 2.0),
        row("to_all_longest_ms", last.percentile(100)).at_most(SERF_ALL.1),
        row("copies_per_node", mean(&copies)).expect(1.0).at_most(1.1),
        row("datagrams_per_node_second", mean(&|run| run.spent.messages() as f64 / each)),
        row("bytes_per_node_second", mean(&|run| run.spent.bytes as f64 / each)),
        row("incomplete", runs.iter().filter(|run| !run.is_whole()).count() as f64).at_most(0.0),
    ];
    (rows, last)
}

/// The most messages that all nodes together publish in a second, such that all subscribers get each one.
fn sustained(lab: &Lab<'_>) -> Row {
    const STEP: usize = 500;
    let is_sustained = |rate: &usize| {
        let runs = lab.measure(&format!("messages, {rate} a second"), 1, |chance| publishes(*rate, chance));
        runs.iter().all(Delivered::is_whole)
    };
    let rates = (2..).map(|steps| steps * STEP);
    let most = rates.take_while(is_sustained).last().unwrap_or(0);
    // A node keeps 4,096 messages for a minute.
    row("all that is sustained", "tidings", "messages_per_second", most as f64)
        .expect(4_096.0 / 60.0 * NODES as f64)
        .at_least(1_000.0)
}

/// All nodes together publish at this rate for longer than it takes to fill their room for messages. That is a twentieth of
/// what nodes have by default, as is the time for which they keep messages.
fn publishes(rate: usize, chance: &mut Chance) -> Delivered {
    let usual = Config::new("lab");
    let config = Config {
        retention: usual.retention / 20,
        topic_keys: usual.topic_keys / 20,
        topic_bytes: usual.topic_bytes / 20,
        ..usual
    };
    let mut traffic = Traffic::new(NODES, &config, LINK, chance);
    traffic.publish_for(config.retention * 3 / 2, rate, BYTES, chance);
    traffic.sim.run(2 * INTERVAL);
    traffic.delivered()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_have_a_message_at_once_and_once() {
        let (rows, _) = alone(&Lab { runs: Some(2), ..Lab::default() });
        let wrong: Vec<_> = rows.iter().filter(|row| !row.ok()).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
