//! Subjects simulated Tidings nodes to incidents that papers report for other membership services.
//!
//! The incidents are nodes that pause repeatedly, nodes starved of CPU, and a node that returns after a
//! partition. The rows are part of the `detection` experiment.

use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};
use tidings_world::{PausedDelivery, PerMille};

use crate::experiment::detection::{count_convictions, result_row, start_lan_cluster};
use crate::findings::Row;
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

/// Measures failure detection with pausing nodes, with CPU-starved nodes, and with a node that returns after
/// a partition. Returns the result rows.
pub(crate) fn measure_incidents(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = measure_false_positives_with_pausing_nodes(lab);
    rows.extend([measure_false_positives_with_cpu_starved_nodes(lab), measure_return_after_partition(lab)]);
    rows
}

/// Counts how often healthy nodes are marked as unreachable while some of 128 nodes alternate between pausing
/// and running, for random durations. This follows the "interval" experiment of Dadgar, Phillips and Currey
/// 2018 (Lifeguard).
fn measure_false_positives_with_pausing_nodes(lab: &Lab<'_>) -> Vec<Row> {
    const NODE_COUNT: usize = 128;
    let mut rows = Vec::new();
    for faulty_count in [1, 4, 16, 32] {
        let label = format!("detection, {faulty_count} of {NODE_COUNT} stall");
        let convictions_by_run = lab.collect_parallel_runs(&label, 6, |rng| {
            let (mut sim, nodes) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), rng);
            let since = sim.moment();
            let mut stall_states: Vec<_> = (0..faulty_count).map(|_| (sim.now(), false)).collect();
            for _ in 0..240 {
                for (&node, (next_toggle_at, is_stalled)) in nodes.iter().zip(&mut stall_states) {
                    if sim.now() >= *next_toggle_at {
                        let duration = Duration::from_millis(128 << rng.gen_below(9));
                        *next_toggle_at = sim.now() + duration;
                        *is_stalled = !*is_stalled;
                        if *is_stalled {
                            sim.pause(node, PausedDelivery::Wait);
                        } else {
                            sim.resume(node);
                        }
                    }
                }
                sim.run(GOSSIP_INTERVAL / 2);
            }
            count_convictions(&sim, since, |node| node.0 >= faulty_count) as f64
        });
        let params = vec![("nodes", NODE_COUNT.into()), ("ill", faulty_count.into())];
        let total_convictions = convictions_by_run.iter().sum::<f64>();
        rows.push(
            result_row("stalling nodes", params, "convictions_of_the_healthy", total_convictions)
                .with_expected(0.0)
                .at_most(0.0),
        );
    }
    rows
}

/// Counts how often healthy nodes are marked as unreachable while 4 of 100 nodes are starved of CPU for five
/// minutes. A starved node runs for only 50 ms of each second.
fn measure_false_positives_with_cpu_starved_nodes(lab: &Lab<'_>) -> Row {
    let convictions_by_run = lab.collect_parallel_runs("detection, 4 of 100 starve", 4, |rng| {
        let (mut sim, nodes) = start_lan_cluster(100, &Config::new("lab"), PerMille(0), rng);
        let since = sim.moment();
        for _ in 0..300 {
            for &node in &nodes[..4] {
                sim.pause(node, PausedDelivery::Wait);
            }
            sim.run(GOSSIP_INTERVAL * 19 / 20);
            for &node in &nodes[..4] {
                sim.resume(node);
            }
            sim.run(GOSSIP_INTERVAL / 20);
        }
        count_convictions(&sim, since, |node| node.0 >= 4) as f64
    });
    let params = vec![("nodes", 100.into()), ("ill", 4.into())];
    result_row("starved nodes", params, "convictions_of_the_healthy", convictions_by_run.iter().sum())
        .with_expected(0.0)
        .at_most(0.0)
}

/// Measures how long all nodes take to see a node as live again after a partition had made it unreachable.
/// The node never restarted, so it returns in the same incarnation.
fn measure_return_after_partition(lab: &Lab<'_>) -> Row {
    const NODE_COUNT: usize = 1_000;
    let recovery_times = lab.collect_parallel_runs("detection, a return among 1000", 6, |rng| {
        let (mut sim, nodes) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), rng);
        let isolated_node = nodes[0];
        let others = &nodes[1..];
        sim.network.partition(&[isolated_node], others);
        let isolated_id = sim.id(isolated_node);
        let has_convicted =
            |core: &Gossiper| core.member_state(isolated_id) == Some(MemberState::Unreachable);
        assert_eq!(
            sim.run_until_each(others, 120 * GOSSIP_INTERVAL, has_convicted).len(),
            others.len(),
            "all give it up"
        );
        sim.run(10 * GOSSIP_INTERVAL);
        sim.network.heal();
        let sees_node_live = |core: &Gossiper| core.member_state(isolated_id) == Some(MemberState::Live);
        let times = sim.run_until_each(others, 120 * GOSSIP_INTERVAL, sees_node_live);
        assert_eq!(times.len(), others.len(), "all take it back");
        times[times.len() - 1].as_secs_f64()
    });
    // The limit is twice the 9.2 rounds that a write takes to reach all nodes with one exchange per interval.
    result_row(
        "a return",
        vec![("nodes", NODE_COUNT.into())],
        "known_by_all_intervals",
        Sample::new(recovery_times).mean(),
    )
    .at_most(18.4)
}
