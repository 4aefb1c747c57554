//! The `join` workload: how fast a cluster forms when all nodes start at once with one seed.

use std::time::Duration;

use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup};
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::{BenchContext, Workload};

/// Starts all nodes at once with node 0 as their only seed. Measures the one-second rounds until every node
/// sees all others as live, and the payload bytes per node until then.
///
/// A foca node announces itself to the seed every second while it knows no members. A thousand chitchat nodes
/// take minutes of CPU time, so they run only with `--slow`.
///
/// Tidings sends more than foca, whose nodes learn only an address. A Tidings node also learns each member's
/// name, generation and heartbeat, and validates its address. That takes about 240 bytes for each member that
/// a node learns of and introduces itself to.
pub(crate) const WORKLOAD: Workload = Workload { name: "join", run };

/// How long a run waits for the cluster to form.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in bench.full_or_quick(vec![128, 1_000], vec![8]) {
        bench.report_progress(&format!("join, {node_count} nodes"));
        let setup = ClusterSetup {
            starts_with_full_membership: false,
            ..ClusterSetup::with_full_membership(node_count, 1)
        };
        let ours = measure_join::<TidingsCluster>(&setup);
        let mut peer_results = Vec::new();
        if node_count < 500 || bench.includes_slow_cases {
            peer_results.push((library_versions::chitchat_label(), measure_join::<ChitchatCluster>(&setup)));
        }
        bench.report_progress(&format!("join, {node_count} nodes, foca"));
        peer_results.push((library_versions::foca_label(), measure_join::<FocaCluster>(&setup)));
        for (peer, theirs) in peer_results {
            let row = |measure, unit, metric: fn(&JoinCost) -> f64, goal| {
                let row = Row::new(measure, unit, BetterDirection::Less, ours.as_ref().map(metric))
                    .with_param("nodes", node_count);
                let row = row.with_peer(peer.clone(), theirs.as_ref().map(metric), 0.0).with_goal(goal);
                if theirs.is_some() {
                    row
                } else {
                    row.with_note("the cluster had not formed after 600 simulated seconds")
                }
            };
            let goal = (node_count == 1_000).then_some(15.0);
            rows.push(row("join/rounds", "rounds", |cost| cost.rounds, goal));
            rows.push(row("join/bytes", "B/node", |cost| cost.bytes_per_node, None));
        }
    }
    rows
}

/// The time and traffic until every node saw all others as live.
struct JoinCost {
    rounds: f64,
    bytes_per_node: f64,
}

/// Starts a cluster and runs it until its membership is complete. Returns `None` if that takes longer than
/// [`JOIN_TIMEOUT`].
fn measure_join<C: Cluster>(setup: &ClusterSetup) -> Option<JoinCost> {
    let mut cluster = C::start(setup);
    let started_at = cluster.now();
    while !cluster.has_full_membership() {
        if cluster.now() - started_at > JOIN_TIMEOUT {
            return None;
        }
        cluster.run_for(POLL_INTERVAL);
    }
    let bytes_per_node = cluster.traffic().payload_bytes as f64 / setup.node_count as f64;
    Some(JoinCost { rounds: (cluster.now() - started_at).as_secs_f64(), bytes_per_node })
}
