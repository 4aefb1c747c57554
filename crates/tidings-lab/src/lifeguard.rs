//! The full protocol beside plain SWIM with as much patience, in the interval experiment of Dadgar, Phillips and Currey
//! 2018 (Lifeguard). The messages of some members wait while their clocks run on. Such mute members convict healthy
//! ones. A second measurement tells how soon a crash is seen.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState};

use crate::failure_detection::{result_row, start_lan_cluster};
use crate::findings::Row;
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::swim_cluster::{self, SwimCluster};
use tidings_world::{LinkFault, Links, NodeIndex, PerMille, Rule};

const NODE_COUNT: usize = 128;
/// For how many intervals a cluster with mute nodes is watched.
const OBSERVED_INTERVALS: u32 = 120;

pub(crate) fn measure_against_swim(lab: &Lab<'_>) -> Vec<Row> {
    [2, 10]
        .into_iter()
        .flat_map(|patience| {
            measure_delayed_nodes(lab, patience).into_iter().chain(measure_crash_detection(lab, patience))
        })
        .collect()
}

fn detector_result_row(
    detector: &str,
    patience: u32,
    ill: Option<usize>,
    metric: &str,
    measured: f64,
) -> Row {
    let mut params = vec![("nodes", NODE_COUNT.into()), ("patience", (patience as usize).into())];
    params.extend(ill.map(|ill| ("ill", ill.into())));
    params.push(("detector", detector.into()));
    result_row(if ill.is_some() { "mute nodes" } else { "crash beside SWIM" }, params, metric, measured)
}

/// How often healthy nodes were convicted: by all nodes, and by healthy ones.
type FalseConvictionCounts = [f64; 2];

/// Some nodes turn mute and speak again, each time for a random time. As in the paper, the total over all numbers of
/// mute nodes is judged.
fn measure_delayed_nodes(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut totals = [[0.0; 2]; 2];
    for ill in [1, 4, 16, 32] {
        let what = format!("detection, {ill} of {NODE_COUNT} are mute, patience {patience}");
        let both = lab.measure_runs(&what, 3, |chance| {
            let turns = random_delay_schedule(ill, chance);
            [
                simulate_swim_delays(patience, &turns, chance),
                simulate_protocol_delays(patience, &turns, chance),
            ]
        });
        for (at, detector) in ["swim", "protocol"].into_iter().enumerate() {
            for (by, metric) in FALSE_CONVICTION_METRICS.into_iter().enumerate() {
                let count = Sample::new(both.iter().map(|both| both[at][by])).mean();
                totals[at][by] += count;
                rows.push(detector_result_row(detector, patience, Some(ill), metric, count));
            }
        }
    }
    let [swim, protocol] = totals;
    // The paper has 1.53 % and 1.89 % for what it adds to SWIM.
    for ((by, metric), most) in FALSE_CONVICTION_METRICS.into_iter().enumerate().zip([0.03, 0.04]) {
        let share = if swim[by] > 0.0 { protocol[by] / swim[by] } else { f64::NAN };
        let metric = format!("{metric}, share of SWIM's");
        rows.push(detector_result_row("protocol", patience, Some(32), &metric, share).at_most(most));
    }
    rows
}

const FALSE_CONVICTION_METRICS: [&str; 2] =
    ["convictions_of_the_healthy", "convictions_of_the_healthy_by_the_healthy"];

/// When a node turns mute, which one it is, and until when it is mute. Times are in milliseconds, and turns are in
/// order of time.
fn random_delay_schedule(ill: usize, chance: &mut LabRng) -> Vec<(u64, usize, u64)> {
    let mut turns = Vec::new();
    for node in 0..ill {
        let mut at = 0;
        while at < u64::from(OBSERVED_INTERVALS) * 1_000 {
            let well = 128 << chance.gen_below(9);
            let mute = 128 << chance.gen_below(9);
            turns.push((at + well, node, at + well + mute));
            at += well + mute;
        }
    }
    turns.sort_unstable();
    turns.retain(|&(at, _, _)| at < u64::from(OBSERVED_INTERVALS) * 1_000);
    turns
}

/// How many nodes turn mute at some time. They are the first ones.
fn faulty_node_count(turns: &[(u64, usize, u64)]) -> usize {
    turns.iter().map(|&(_, node, _)| node + 1).max().unwrap_or(0)
}

fn simulate_swim_delays(
    patience: u32,
    turns: &[(u64, usize, u64)],
    chance: &mut LabRng,
) -> FalseConvictionCounts {
    const WARMUP_MS: u64 = 30_000;
    let mut swim =
        SwimCluster::new(NODE_COUNT, u64::from(patience) * swim_cluster::MICROS_PER_SECOND, chance);
    for &(at, node, until) in turns {
        swim.run_until((WARMUP_MS + at) * 1_000);
        swim.delay_messages(node, (WARMUP_MS + until) * 1_000);
    }
    swim.run_until((WARMUP_MS + u64::from(OBSERVED_INTERVALS) * 1_000) * 1_000);
    let ill = faulty_node_count(turns);
    let wrong = swim.convictions.iter().filter(|&&(_, _, of)| of >= ill);
    let by_the_healthy = wrong.clone().filter(|&&(_, by, _)| by >= ill);
    [wrong.count() as f64, by_the_healthy.count() as f64]
}

fn simulate_protocol_delays(
    patience: u32,
    turns: &[(u64, usize, u64)],
    chance: &mut LabRng,
) -> FalseConvictionCounts {
    let (mut sim, places) =
        start_lan_cluster(NODE_COUNT, &Config { patience, ..Config::new("lab") }, PerMille(0), chance);
    let since = sim.moment();
    let begin = sim.now();
    let mut rules = vec![None; NODE_COUNT];
    for &(at, node, until) in turns {
        sim.run((begin + Duration::from_millis(at)).saturating_sub(sim.now()));
        if let Some(rule) = rules[node].take() {
            sim.network.remove_rule(rule);
        }
        let links = Links::between([places[node]], places.iter().copied());
        let trouble = LinkFault::Wait { until: begin + Duration::from_millis(until) };
        rules[node] = Some(sim.network.add_rule(Rule { links, trouble }));
    }
    sim.run((begin + OBSERVED_INTERVALS * GOSSIP_INTERVAL).saturating_sub(sim.now()));
    let ill = faulty_node_count(turns);
    let healthy: Vec<_> = places[ill..].iter().map(|&place| sim.name(place)).collect();
    let wrong = |by: &NodeIndex| {
        let events = sim.events(*by).iter().filter(|(at, _)| *at >= since);
        let is_wrong = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| is_wrong(&event.kind) && healthy.contains(&&event.node)).count()
    };
    let count = |by: &[NodeIndex]| by.iter().map(wrong).sum::<usize>() as f64;
    [count(&places), count(&places[ill..])]
}

/// When the first and the last node saw a crash, and how many messages each node sends in a second while nothing
/// happens.
struct CrashComparisonStats {
    first_detection_secs: f64,
    last_detection_secs: f64,
    idle_messages_per_node_second: f64,
}

fn measure_crash_detection(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let what = |detector| format!("detection, a crash beside SWIM, {detector}, patience {patience}");
    let swim = lab.measure_runs(&what("swim"), 100, |chance| simulate_swim_crash(patience, chance));
    let protocol =
        lab.measure_runs(&what("protocol"), 40, |chance| simulate_protocol_crash(patience, chance));
    let all = |seen: &[CrashComparisonStats]| {
        let of = |of: fn(&CrashComparisonStats) -> f64| Sample::new(seen.iter().map(of));
        let first = of(|seen| seen.first_detection_secs);
        let last = of(|seen| seen.last_detection_secs);
        [
            first.median(),
            first.percentile(99),
            last.median(),
            last.percentile(99),
            of(|seen| seen.idle_messages_per_node_second).mean(),
        ]
    };
    let swim = all(&swim);
    let protocol = all(&protocol);
    let metrics = [
        "first_observer",
        "first_observer_p99",
        "last_observer",
        "last_observer_p99",
        "messages_per_node_second",
    ];
    // What the paper adds to SWIM takes as long in the median, a tenth longer in one run of a hundred, and 11 % more
    // messages.
    for ((metric, swim), (protocol, most)) in
        metrics.into_iter().zip(swim).zip(protocol.into_iter().zip([1.02, 1.1, 1.02, 1.1, 1.15]))
    {
        rows.push(detector_result_row("swim", patience, None, metric, swim));
        rows.push(detector_result_row("protocol", patience, None, metric, protocol).at_most(swim * most));
    }
    rows
}

fn simulate_swim_crash(patience: u32, chance: &mut LabRng) -> CrashComparisonStats {
    let begin = 30 * swim_cluster::MICROS_PER_SECOND + chance.next_u64() % swim_cluster::MICROS_PER_SECOND;
    let victim = chance.gen_below(NODE_COUNT);
    let mut swim =
        SwimCluster::new(NODE_COUNT, u64::from(patience) * swim_cluster::MICROS_PER_SECOND, chance);
    swim.run_until(begin);
    let messages = swim.messages_sent as f64
        / NODE_COUNT as f64
        / (begin as f64 / swim_cluster::MICROS_PER_SECOND as f64);
    swim.crash(victim);
    swim.run_until(begin + 120 * swim_cluster::MICROS_PER_SECOND);
    let times = swim.convictions.iter().filter(|&&(_, _, of)| of == victim);
    let times: Vec<_> =
        times.map(|&(at, _, _)| (at - begin) as f64 / swim_cluster::MICROS_PER_SECOND as f64).collect();
    assert!(times.len() >= NODE_COUNT - 1, "all see it within two minutes");
    CrashComparisonStats {
        first_detection_secs: times[0],
        last_detection_secs: times[NODE_COUNT - 2],
        idle_messages_per_node_second: messages,
    }
}

fn simulate_protocol_crash(patience: u32, chance: &mut LabRng) -> CrashComparisonStats {
    let (mut sim, places) =
        start_lan_cluster(NODE_COUNT, &Config { patience, ..Config::new("lab") }, PerMille(0), chance);
    let before = sim.counts();
    sim.run(10 * GOSSIP_INTERVAL);
    let messages = (sim.counts() - before).messages() as f64 / NODE_COUNT as f64 / 10.0;
    let victim = places[chance.gen_below(NODE_COUNT)];
    let id = sim.id(victim);
    let others = places.into_iter().filter(|&place| place != victim).collect::<Vec<_>>();
    sim.crash(victim);
    let convicts = |core: &Gossiper| core.member_state(id) == Some(MemberState::Unreachable);
    let times = sim.run_until_each(&others, 600 * GOSSIP_INTERVAL, convicts);
    assert_eq!(times.len(), others.len(), "all see it");
    CrashComparisonStats {
        first_detection_secs: times[0].as_secs_f64(),
        last_detection_secs: times[others.len() - 1].as_secs_f64(),
        idle_messages_per_node_second: messages,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mute_harm_others_in_plain_swim_alone() {
        let chance = &mut LabRng::new(1, "mute", 0);
        let turns = random_delay_schedule(4, chance);
        let swim = simulate_swim_delays(2, &turns, chance);
        let protocol = simulate_protocol_delays(2, &turns, chance);
        // A node that hears no other one for long takes all others for unreachable, once. The other nodes convict no
        // healthy node.
        assert!(swim[0] > 20.0 && protocol[0] <= swim[0] * 0.05, "{swim:?} {protocol:?}");
        assert!(protocol[1] == 0.0, "{protocol:?}");
    }
}
