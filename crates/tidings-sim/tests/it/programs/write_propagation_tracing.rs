//! Tests `tidings trace`, which measures how a write spreads, against the simulator. Covers both the arrival
//! times that the command reports and the model that predicts them.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{ArrivalPath, Config, EventKind, NodeName, QueryReply, TraceArrival};
use tidings_services::spread_model::SpreadModel;
use tidings_sim::{NodeIndex, Simulation};

use crate::{MINUTE, SECOND, config};

const MILLISECOND: Duration = Duration::from_millis(1);

fn converged_cluster(seed: u64, count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (MILLISECOND, MILLISECOND);
    let nodes = sim.start_with_known_members(count, config);
    sim.run(3 * SECOND + u32::try_from(seed).unwrap() * SECOND / 64);
    (sim, nodes)
}

/// Returns how long after `written_at` each node received the write of `key`, according to its events.
fn actual_arrival_times(
    sim: &Simulation,
    nodes: &[NodeIndex],
    key: &str,
    written_at: Duration,
) -> BTreeMap<NodeName, Duration> {
    let mut arrival_times = BTreeMap::new();
    for &node in nodes {
        let sets_key =
            |kind: &EventKind| matches!(kind, EventKind::Set { key: set_key, .. } if set_key.as_str() == key);
        let (moment, _) = sim.events(node).iter().find(|(_, event)| sets_key(&event.kind)).unwrap();
        let since_start = Duration::from_micros(u64::try_from(moment.as_micros()).unwrap());
        arrival_times.insert(sim.name(node).clone(), since_start.checked_sub(written_at).unwrap());
    }
    arrival_times
}

fn reported_write_arrivals(sim: &mut Simulation, node: NodeIndex) -> BTreeMap<NodeName, TraceArrival> {
    let arrivals = sim.replies(node).into_iter().filter_map(|reply| {
        let QueryReply::Arrival(arrival) = reply else { return None };
        Some((arrival.node.clone(), arrival))
    });
    arrivals.collect()
}

/// The arrival times reported for a traced write are accurate, whether the value travels in datagrams or over
/// streams, on links with varying latency.
#[test]
fn write_trace_reports_accurate_arrival_times() {
    for (seed, value_len, expected_path) in
        [(1, 20, ArrivalPath::Rumor), (2, 60_000, ArrivalPath::Stream), (3, 900, ArrivalPath::Rumor)]
    {
        let (mut sim, nodes) = converged_cluster(seed, 40, &config());
        sim.network.latency = (MILLISECOND / 2, 40 * MILLISECOND);
        let written_at = sim.now();
        sim.set_traced(nodes[7], "traced", &"v".repeat(value_len), 10 * SECOND);
        sim.run(11 * SECOND);
        let actual_times = actual_arrival_times(&sim, &nodes, "traced", written_at);
        let arrivals = reported_write_arrivals(&mut sim, nodes[7]);
        assert_eq!(arrivals.len(), nodes.len());
        for (node, arrival) in &arrivals {
            let deviation = arrival.after.abs_diff(actual_times[node]);
            assert!(deviation <= arrival.error, "seed {seed}: {:?}, and not {arrival:?}", actual_times[node]);
            assert!(arrival.error <= 60 * MILLISECOND, "seed {seed}: {arrival:?}");
            assert!(arrival.bytes >= u64::from(arrival.copies) * value_len as u64);
        }
        let expected_path_count = arrivals.values().filter(|arrival| arrival.way == expected_path).count();
        assert!(
            expected_path_count > nodes.len() / 2,
            "seed {seed}: {expected_path_count} came by {expected_path:?}"
        );
    }
}

/// Compares the spread times that `SpreadModel` predicts with the median of many simulated runs. It does so
/// for the time until half of the nodes have a write, and the time until all have it.
#[test]
fn predicted_spread_matches_simulated_times() {
    for (strategy, count, runs) in [
        ("ring", 5, 40),
        ("ring", 100, 20),
        ("ring+4", 100, 20),
        ("blind-counter-9x2", 60, 20),
        ("off", 30, 30),
    ] {
        let config = Config { mongering: strategy.parse().unwrap(), ..config() };
        let model = SpreadModel {
            nodes: count,
            link: MILLISECOND,
            interval: config.interval,
            fanout: u32::try_from(config.fanout).unwrap(),
            hold: config.hold,
            spread: config.mongering,
        };
        let expected = model.estimate(7);
        assert_eq!(expected, model.estimate(7));
        let samples = (0..runs).map(|seed| {
            let (mut sim, nodes) = converged_cluster(seed, count, &config);
            let written_at = sim.now();
            let writer = nodes[usize::try_from(seed).unwrap() % count];
            let owner = sim.name(writer).clone();
            sim.set(writer, "key", "value");
            sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "key").is_some());
            let mut arrival_times: Vec<_> =
                actual_arrival_times(&sim, &nodes, "key", written_at).into_values().collect();
            arrival_times.sort_unstable();
            (arrival_times[count.div_ceil(2) - 1], arrival_times[count - 1])
        });
        let (mut half_times, mut all_times): (Vec<_>, Vec<_>) = samples.unzip();
        for (label, times, reached_count) in
            [("half", &mut half_times, count.div_ceil(2)), ("all", &mut all_times, count)]
        {
            times.sort_unstable();
            let median = times[times.len() / 2];
            let estimate = expected.iter().find(|estimate| estimate.nodes >= reached_count).unwrap();
            println!("{strategy} {count} {label}: {median:?} {estimate:?}");
            let ratio = estimate.after.as_secs_f64() / median.as_secs_f64();
            assert!(
                (0.75..1.34).contains(&ratio),
                "{strategy}, {count} nodes, {label}: {median:?}, and not {estimate:?}"
            );
        }
    }
}
