//! Traces beside what really happened, and what is expected of a write beside what simulations take.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{ArrivalPath, Config, EventKind, NodeName, QueryReply, TraceArrival};
use tidings_sim::wave::SpreadModel;
use tidings_sim::{NodeIndex, Simulation};

use crate::{MINUTE, SECOND, config};

const MILLISECOND: Duration = Duration::from_millis(1);

fn warm(seed: u64, count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (MILLISECOND, MILLISECOND);
    let nodes = sim.start_with_known_members(count, config);
    sim.run(3 * SECOND + u32::try_from(seed).unwrap() * SECOND / 64);
    (sim, nodes)
}

/// After how long each node had the write of `key`, which began `begun` after the start.
fn truth(sim: &Simulation, nodes: &[NodeIndex], key: &str, begun: Duration) -> BTreeMap<NodeName, Duration> {
    let mut had = BTreeMap::new();
    for &place in nodes {
        let is_it = |kind: &EventKind| matches!(kind, EventKind::Set { key: set, .. } if set.as_str() == key);
        let (moment, _) = sim.events(place).iter().find(|(_, event)| is_it(&event.kind)).unwrap();
        let since_start = Duration::from_micros(u64::try_from(moment.as_micros()).unwrap());
        had.insert(sim.name(place).clone(), since_start.checked_sub(begun).unwrap());
    }
    had
}

fn arrivals(sim: &mut Simulation, place: NodeIndex) -> BTreeMap<NodeName, TraceArrival> {
    let arrivals = sim.replies(place).into_iter().filter_map(|reply| {
        let QueryReply::Arrival(arrival) = reply else { return None };
        Some((arrival.node.clone(), arrival))
    });
    arrivals.collect()
}

/// A trace is right for what goes in datagrams and for what goes by stream, on links of all lengths.
#[test]
fn what_a_trace_says_is_what_happened() {
    for (seed, len, way) in
        [(1, 20, ArrivalPath::Rumor), (2, 60_000, ArrivalPath::Stream), (3, 900, ArrivalPath::Rumor)]
    {
        let (mut sim, nodes) = warm(seed, 40, &config());
        sim.network.latency = (MILLISECOND / 2, 40 * MILLISECOND);
        let begun = sim.now();
        sim.set_traced(nodes[7], "traced", &"v".repeat(len), 10 * SECOND);
        sim.run(11 * SECOND);
        let truth = truth(&sim, &nodes, "traced", begun);
        let arrivals = arrivals(&mut sim, nodes[7]);
        assert_eq!(arrivals.len(), nodes.len());
        for (node, arrival) in &arrivals {
            let off = arrival.after.abs_diff(truth[node]);
            assert!(off <= arrival.error, "seed {seed}: {:?}, and not {arrival:?}", truth[node]);
            assert!(arrival.error <= 60 * MILLISECOND, "seed {seed}: {arrival:?}");
            assert!(arrival.bytes >= u64::from(arrival.copies) * len as u64);
        }
        let came = arrivals.values().filter(|arrival| arrival.way == way).count();
        assert!(came > nodes.len() / 2, "seed {seed}: {came} came by {way:?}");
    }
}

/// The time until half of all nodes have a write, and until all have it, in the middle of many runs.
#[test]
fn what_is_expected_is_what_simulations_take() {
    for (spread, count, runs) in [
        ("ring", 5, 40),
        ("ring", 100, 20),
        ("ring+4", 100, 20),
        ("blind-counter-9x2", 60, 20),
        ("off", 30, 30),
    ] {
        let config = Config { mongering: spread.parse().unwrap(), ..config() };
        let wave = SpreadModel {
            nodes: count,
            link: MILLISECOND,
            interval: config.interval,
            fanout: u32::try_from(config.fanout).unwrap(),
            hold: config.hold,
            spread: config.mongering,
        };
        let expected = wave.estimate(7);
        assert_eq!(expected, wave.estimate(7));
        let took = (0..runs).map(|seed| {
            let (mut sim, nodes) = warm(seed, count, &config);
            let begun = sim.now();
            let writer = nodes[usize::try_from(seed).unwrap() % count];
            let owner = sim.name(writer).clone();
            sim.set(writer, "key", "value");
            sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "key").is_some());
            let mut had: Vec<_> = truth(&sim, &nodes, "key", begun).into_values().collect();
            had.sort_unstable();
            (had[count.div_ceil(2) - 1], had[count - 1])
        });
        let (mut half, mut all): (Vec<_>, Vec<_>) = took.unzip();
        for (name, times, number) in [("half", &mut half, count.div_ceil(2)), ("all", &mut all, count)] {
            times.sort_unstable();
            let took = times[times.len() / 2];
            let at = expected.iter().find(|at| at.nodes >= number).unwrap();
            println!("{spread} {count} {name}: {took:?} {at:?}");
            let ratio = at.after.as_secs_f64() / took.as_secs_f64();
            assert!(
                (0.75..1.34).contains(&ratio),
                "{spread}, {count} nodes, {name}: {took:?}, and not {at:?}"
            );
        }
    }
}
