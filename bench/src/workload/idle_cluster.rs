//! The `idle-cluster` workload: the background cost of a cluster without writes or failures.

use chitchat::ProtocolVersion;

use crate::cpu_time::{as_micros_f64, measure_cpu_time};
use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup, ROUND_INTERVAL};
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::{BenchContext, Workload};

/// Measures the payload bytes and the CPU time per node and second in a converged, idle cluster. The CPU time
/// includes the simulated network.
///
/// A Tidings node compares its whole state with one node per second. A chitchat node does so with three,
/// which is not configurable, so chitchat's disadvantage is larger here than in a single exchange. foca uses
/// fewer bytes and less CPU time, but is not comparable, because it only probes one node and compares no
/// state.
pub(crate) const WORKLOAD: Workload = Workload { name: "idle-cluster", run };

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in bench.full_or_quick(vec![128, 1_000], vec![8]) {
        bench.report_progress(&format!("idle cluster, {node_count} nodes"));
        let setup = ClusterSetup::with_full_membership(node_count, 1);
        let ours = measure_idle_cost(&mut TidingsCluster::start(&setup), &setup, bench.full_or_quick(60, 5));
        let mut peer_results = Vec::new();
        if node_count < 500 {
            for protocol_version in [ProtocolVersion::V0, ProtocolVersion::V1] {
                let mut cluster = ChitchatCluster::with_protocol_version(protocol_version, &setup);
                let cost = measure_idle_cost(&mut cluster, &setup, bench.full_or_quick(10, 5));
                peer_results.push((
                    library_versions::chitchat_label(),
                    Some(format!("{protocol_version:?}")),
                    cost,
                ));
            }
        }
        peer_results.push((
            library_versions::foca_label(),
            None,
            measure_idle_cost(&mut FocaCluster::start(&setup), &setup, bench.full_or_quick(60, 5)),
        ));
        for (peer, protocol_version, theirs) in peer_results {
            let row = |measure, unit, ours, theirs, goal| {
                let row = Row::new(measure, unit, BetterDirection::Less, Some(ours))
                    .with_param("nodes", node_count);
                let row = row.with_peer(peer.clone(), Some(theirs), 0.0).with_goal(goal);
                match &protocol_version {
                    Some(protocol_version) => row.with_param("wire", protocol_version.clone()),
                    None => row.mark_not_comparable(),
                }
            };
            let goal = (node_count == 128).then_some(128.0);
            rows.push(row("idle-cluster/bytes", "B/node-s", ours.payload_bytes, theirs.payload_bytes, goal));
            rows.push(row("idle-cluster/cpu", "µs/node-s", ours.cpu_micros, theirs.cpu_micros, None));
        }
    }
    rows
}

/// The cost of an idle cluster, per node and second.
struct IdleCost {
    payload_bytes: f64,
    cpu_micros: f64,
}

fn measure_idle_cost(cluster: &mut impl Cluster, setup: &ClusterSetup, seconds: u32) -> IdleCost {
    cluster.run_for(5 * ROUND_INTERVAL);
    let traffic_before = cluster.traffic();
    let ((), cpu_time) = measure_cpu_time(|| cluster.run_for(seconds * ROUND_INTERVAL));
    let node_seconds = setup.node_count as f64 * f64::from(seconds);
    IdleCost {
        payload_bytes: (cluster.traffic().payload_bytes - traffic_before.payload_bytes) as f64 / node_seconds,
        cpu_micros: as_micros_f64(cpu_time) / node_seconds,
    }
}
