//! Compares simulated Tidings nodes with plain SWIM, using the "interval" experiment of Dadgar, Phillips and
//! Currey 2018 (Lifeguard).
//!
//! Some nodes have their messages delayed in both directions while their timers keep running. In plain SWIM,
//! that makes them declare healthy nodes dead. The lab's reports call these nodes "mute". A second
//! measurement compares crash detection time and idle traffic. SWIM's suspicion timeout always equals
//! Tidings' `patience` setting. The rows are part of the `detection` experiment.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState};
use tidings_world::{LinkFault, Links, NodeIndex, PerMille, Rule};

use crate::experiment::detection::{result_row, start_lan_cluster};
use crate::findings::Row;
use crate::models::rng::LabRng;
use crate::models::swim_cluster::{self, SwimCluster};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

const NODE_COUNT: usize = 128;
/// The length of a run in which some nodes' messages are delayed, in gossip intervals.
const RUN_LENGTH_INTERVALS: u32 = 120;

/// Compares the false positives and crash detection of Tidings and plain SWIM, with suspicion timeouts
/// (`patience`) of 2 and of 10 gossip intervals.
pub(crate) fn compare_tidings_with_swim(lab: &Lab<'_>) -> Vec<Row> {
    [2, 10]
        .into_iter()
        .flat_map(|patience| {
            measure_false_positives_with_delayed_nodes(lab, patience)
                .into_iter()
                .chain(measure_crash_detection(lab, patience))
        })
        .collect()
}

fn detector_result_row(
    detector: &str,
    patience: u32,
    faulty_count: Option<usize>,
    metric: &str,
    measured: f64,
) -> Row {
    let mut params = vec![("nodes", NODE_COUNT.into()), ("patience", (patience as usize).into())];
    params.extend(faulty_count.map(|faulty_count| ("ill", faulty_count.into())));
    params.push(("detector", detector.into()));
    result_row(
        if faulty_count.is_some() { "mute nodes" } else { "crash beside SWIM" },
        params,
        metric,
        measured,
    )
}

/// The number of times that a healthy node was declared failed, as `[by any observer, by healthy observers]`.
type FalseConvictionCounts = [f64; 2];

/// Counts false positives while some nodes alternate between normal operation and delayed messages, for
/// random durations. The measurement is repeated for several numbers of faulty nodes. As in the Lifeguard
/// paper, only the total over these repetitions is checked against a limit.
fn measure_false_positives_with_delayed_nodes(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut totals = [[0.0; 2]; 2];
    for faulty_count in [1, 4, 16, 32] {
        let label = format!("detection, {faulty_count} of {NODE_COUNT} are mute, patience {patience}");
        let counts_by_run = lab.collect_parallel_runs(&label, 3, |rng| {
            let schedule = random_delay_schedule(faulty_count, rng);
            [
                simulate_swim_delays(patience, &schedule, rng),
                simulate_tidings_delays(patience, &schedule, rng),
            ]
        });
        for (detector_index, detector) in ["swim", "protocol"].into_iter().enumerate() {
            for (metric_index, metric) in FALSE_CONVICTION_METRICS.into_iter().enumerate() {
                let count =
                    Sample::new(counts_by_run.iter().map(|counts| counts[detector_index][metric_index]))
                        .mean();
                totals[detector_index][metric_index] += count;
                rows.push(detector_result_row(detector, patience, Some(faulty_count), metric, count));
            }
        }
    }
    let [swim, protocol] = totals;
    // The paper reports that Lifeguard reduces these two counts to 1.53 % and 1.89 % of plain SWIM's.
    for ((metric_index, metric), max_ratio) in
        FALSE_CONVICTION_METRICS.into_iter().enumerate().zip([0.03, 0.04])
    {
        let ratio_to_swim =
            if swim[metric_index] > 0.0 { protocol[metric_index] / swim[metric_index] } else { f64::NAN };
        let metric = format!("{metric}, share of SWIM's");
        rows.push(
            detector_result_row("protocol", patience, Some(32), &metric, ratio_to_swim).at_most(max_ratio),
        );
    }
    rows
}

const FALSE_CONVICTION_METRICS: [&str; 2] =
    ["convictions_of_the_healthy", "convictions_of_the_healthy_by_the_healthy"];

/// Returns the periods during which each of the first `faulty_count` nodes has its messages delayed, as
/// `(start, node, end)` in milliseconds, sorted by start time.
fn random_delay_schedule(faulty_count: usize, rng: &mut LabRng) -> Vec<(u64, usize, u64)> {
    let mut schedule = Vec::new();
    for node in 0..faulty_count {
        let mut time_ms = 0;
        while time_ms < u64::from(RUN_LENGTH_INTERVALS) * 1_000 {
            let healthy_ms = 128 << rng.gen_below(9);
            let delayed_ms = 128 << rng.gen_below(9);
            schedule.push((time_ms + healthy_ms, node, time_ms + healthy_ms + delayed_ms));
            time_ms += healthy_ms + delayed_ms;
        }
    }
    schedule.sort_unstable();
    schedule.retain(|&(start_ms, _, _)| start_ms < u64::from(RUN_LENGTH_INTERVALS) * 1_000);
    schedule
}

/// Returns the number of nodes that `schedule` delays. These are always the nodes with the lowest indices.
fn faulty_node_count(schedule: &[(u64, usize, u64)]) -> usize {
    schedule.iter().map(|&(_, node, _)| node + 1).max().unwrap_or(0)
}

fn simulate_swim_delays(
    patience: u32,
    schedule: &[(u64, usize, u64)],
    rng: &mut LabRng,
) -> FalseConvictionCounts {
    const WARMUP_MS: u64 = 30_000;
    let mut swim = SwimCluster::new(NODE_COUNT, u64::from(patience) * swim_cluster::MICROS_PER_SECOND, rng);
    for &(start_ms, node, end_ms) in schedule {
        swim.run_until((WARMUP_MS + start_ms) * 1_000);
        swim.delay_messages(node, (WARMUP_MS + end_ms) * 1_000);
    }
    swim.run_until((WARMUP_MS + u64::from(RUN_LENGTH_INTERVALS) * 1_000) * 1_000);
    let faulty_count = faulty_node_count(schedule);
    let false_convictions = swim.convictions.iter().filter(|&&(_, _, subject)| subject >= faulty_count);
    let by_healthy_observers =
        false_convictions.clone().filter(|&&(_, observer, _)| observer >= faulty_count);
    [false_convictions.count() as f64, by_healthy_observers.count() as f64]
}

fn simulate_tidings_delays(
    patience: u32,
    schedule: &[(u64, usize, u64)],
    rng: &mut LabRng,
) -> FalseConvictionCounts {
    let (mut sim, nodes) =
        start_lan_cluster(NODE_COUNT, &Config { patience, ..Config::new("lab") }, PerMille(0), rng);
    let since = sim.moment();
    let started_at = sim.now();
    let mut rule_by_node = vec![None; NODE_COUNT];
    for &(start_ms, node, end_ms) in schedule {
        sim.run((started_at + Duration::from_millis(start_ms)).saturating_sub(sim.now()));
        if let Some(rule) = rule_by_node[node].take() {
            sim.network.remove_rule(rule);
        }
        let links = Links::between([nodes[node]], nodes.iter().copied());
        let fault = LinkFault::Wait { until: started_at + Duration::from_millis(end_ms) };
        rule_by_node[node] = Some(sim.network.add_rule(Rule { links, fault }));
    }
    sim.run((started_at + RUN_LENGTH_INTERVALS * GOSSIP_INTERVAL).saturating_sub(sim.now()));
    let faulty_count = faulty_node_count(schedule);
    let healthy_names: Vec<_> = nodes[faulty_count..].iter().map(|&node| sim.name(node)).collect();
    let count_by_observer = |observer: &NodeIndex| {
        let events = sim.events(*observer).iter().filter(|(emitted_at, _)| *emitted_at >= since);
        let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| is_conviction(&event.kind) && healthy_names.contains(&&event.node)).count()
    };
    let count_by_observers =
        |observers: &[NodeIndex]| observers.iter().map(count_by_observer).sum::<usize>() as f64;
    [count_by_observers(&nodes), count_by_observers(&nodes[faulty_count..])]
}

/// The times at which the first and the last observer detected a crash, and the message rate of the idle
/// cluster before the crash.
struct DetectionTimesAndIdleTraffic {
    first_detection_secs: f64,
    last_detection_secs: f64,
    idle_messages_per_node_second: f64,
}

fn measure_crash_detection(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let label = |detector| format!("detection, a crash beside SWIM, {detector}, patience {patience}");
    let swim_runs = lab.collect_parallel_runs(&label("swim"), 100, |rng| simulate_swim_crash(patience, rng));
    let protocol_runs =
        lab.collect_parallel_runs(&label("protocol"), 40, |rng| simulate_tidings_crash(patience, rng));
    let summarise = |runs: &[DetectionTimesAndIdleTraffic]| {
        let sample = |metric: fn(&DetectionTimesAndIdleTraffic) -> f64| Sample::new(runs.iter().map(metric));
        let first_detection = sample(|stats| stats.first_detection_secs);
        let last_detection = sample(|stats| stats.last_detection_secs);
        [
            first_detection.median(),
            first_detection.percentile(99),
            last_detection.median(),
            last_detection.percentile(99),
            sample(|stats| stats.idle_messages_per_node_second).mean(),
        ]
    };
    let swim = summarise(&swim_runs);
    let protocol = summarise(&protocol_runs);
    let metrics = [
        "first_observer",
        "first_observer_p99",
        "last_observer",
        "last_observer_p99",
        "messages_per_node_second",
    ];
    // Compared with plain SWIM, Lifeguard has the same median detection time, a 10 % longer 99th percentile,
    // and 11 %
    // more messages.
    let max_ratios = [1.02, 1.1, 1.02, 1.1, 1.15];
    for (index, metric) in metrics.into_iter().enumerate() {
        let limit = swim[index] * max_ratios[index];
        rows.push(detector_result_row("swim", patience, None, metric, swim[index]));
        rows.push(detector_result_row("protocol", patience, None, metric, protocol[index]).at_most(limit));
    }
    rows
}

fn simulate_swim_crash(patience: u32, rng: &mut LabRng) -> DetectionTimesAndIdleTraffic {
    let crashed_at = 30 * swim_cluster::MICROS_PER_SECOND + rng.next_u64() % swim_cluster::MICROS_PER_SECOND;
    let victim = rng.gen_below(NODE_COUNT);
    let mut swim = SwimCluster::new(NODE_COUNT, u64::from(patience) * swim_cluster::MICROS_PER_SECOND, rng);
    swim.run_until(crashed_at);
    let idle_message_rate = swim.messages_sent as f64
        / NODE_COUNT as f64
        / (crashed_at as f64 / swim_cluster::MICROS_PER_SECOND as f64);
    swim.crash(victim);
    swim.run_until(crashed_at + 120 * swim_cluster::MICROS_PER_SECOND);
    let victim_convictions = swim.convictions.iter().filter(|&&(_, _, subject)| subject == victim);
    let times: Vec<_> = victim_convictions
        .map(|&(convicted_at, _, _)| {
            (convicted_at - crashed_at) as f64 / swim_cluster::MICROS_PER_SECOND as f64
        })
        .collect();
    assert!(times.len() >= NODE_COUNT - 1, "all see it within two minutes");
    DetectionTimesAndIdleTraffic {
        first_detection_secs: times[0],
        last_detection_secs: times[NODE_COUNT - 2],
        idle_messages_per_node_second: idle_message_rate,
    }
}

fn simulate_tidings_crash(patience: u32, rng: &mut LabRng) -> DetectionTimesAndIdleTraffic {
    let (mut sim, nodes) =
        start_lan_cluster(NODE_COUNT, &Config { patience, ..Config::new("lab") }, PerMille(0), rng);
    let counts_before = sim.counts();
    sim.run(10 * GOSSIP_INTERVAL);
    let idle_message_rate = (sim.counts() - counts_before).messages() as f64 / NODE_COUNT as f64 / 10.0;
    let victim = nodes[rng.gen_below(NODE_COUNT)];
    let victim_id = sim.id(victim);
    let observers = nodes.into_iter().filter(|&node| node != victim).collect::<Vec<_>>();
    sim.crash(victim);
    let has_convicted = |core: &Gossiper| core.member_state(victim_id) == Some(MemberState::Unreachable);
    let times = sim.run_until_each(&observers, 600 * GOSSIP_INTERVAL, has_convicted);
    assert_eq!(times.len(), observers.len(), "all see it");
    DetectionTimesAndIdleTraffic {
        first_detection_secs: times[0].as_secs_f64(),
        last_detection_secs: times[observers.len() - 1].as_secs_f64(),
        idle_messages_per_node_second: idle_message_rate,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_nodes_cause_many_false_positives_only_in_plain_swim() {
        let rng = &mut LabRng::new(1, "mute", 0);
        let schedule = random_delay_schedule(4, rng);
        let swim = simulate_swim_delays(2, &schedule, rng);
        let protocol = simulate_tidings_delays(2, &schedule, rng);
        // In the full protocol, a node that receives nothing for a long time marks all others as unreachable,
        // once. Healthy nodes never convict a healthy node.
        assert!(swim[0] > 20.0 && protocol[0] <= swim[0] * 0.05, "{swim:?} {protocol:?}");
        assert!(protocol[1] == 0.0, "{protocol:?}");
    }
}
