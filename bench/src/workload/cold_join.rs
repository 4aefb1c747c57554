//! The `cold-join` workload: the cost for a new node to receive the state of a large cluster.

use chitchat::ProtocolVersion;

use crate::cpu_time::{as_micros_f64, measure_cpu_time};
use crate::library_versions;
use crate::peer_libraries::chitchat_pair::ChitchatPair;
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::synthetic_data;
use crate::tidings_nodes::directly_linked_nodes::DirectlyLinkedNodes;
use crate::tidings_nodes::prebuilt_cluster::PrebuiltCluster;
use crate::workload::{BenchContext, Workload};

/// Measures the bytes, and the CPU time of both nodes, that a new node needs to get the whole state from one
/// member.
///
/// The state is a thousand nodes with ten keys of 32 bytes each. Bytes are counted in both directions, and
/// divided by the size of that state as one Tidings message. With chitchat, the new node starts every
/// exchange.
///
/// chitchat compresses its messages, which halves the workload's hexadecimal values. It can therefore send
/// less than the size of the state, and its protocol version V1 sends less than Tidings. Tidings does not
/// compress, because a compressible value is better compressed once by its writer than at every hop.
pub(crate) const WORKLOAD: Workload = Workload { name: "cold-join", run };

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let node_count = bench.full_or_quick(1_000, 50);
    bench.report_progress(&format!("cold join, {node_count} nodes"));
    let cluster = PrebuiltCluster::new(node_count, 10);
    let state_bytes = cluster.encoded_state_len() as f64;
    let protocol_versions = [ProtocolVersion::V0, ProtocolVersion::V1];
    let mut ours = Vec::new();
    let mut theirs = [Vec::new(), Vec::new()];
    for _ in 0..bench.full_or_quick(5, 1) {
        ours.push(measure_tidings(&cluster));
        for (index, protocol_version) in protocol_versions.into_iter().enumerate() {
            theirs[index].push(measure_chitchat(node_count, protocol_version));
        }
    }
    let median = |costs: &[ColdJoinCost], metric: &dyn Fn(&ColdJoinCost) -> f64| {
        SortedMeasurements::new(costs.iter().map(metric)).median()
    };
    let mut rows = Vec::new();
    for (protocol_version, theirs) in protocol_versions.into_iter().zip(&theirs) {
        let row = |measure, unit, metric: &dyn Fn(&ColdJoinCost) -> f64, goal| {
            Row::new(measure, unit, BetterDirection::Less, median(&ours, metric))
                .with_param("nodes", node_count)
                .with_param("keys", 10)
                .with_param("wire", format!("{protocol_version:?}"))
                .with_peer(library_versions::chitchat_label(), median(theirs, metric), 0.0)
                .with_goal(goal)
        };
        rows.push(row("cold-join/bytes", "x the data", &|cost| cost.traffic_bytes / state_bytes, Some(1.2)));
        rows.push(row("cold-join/cpu", "ms", &|cost| cost.cpu_micros / 1_000.0, Some(5.0)));
        rows.push(row("cold-join/exchanges", "exchanges", &|cost| cost.exchange_count, None));
    }
    rows
}

/// The traffic and CPU time that a new node needed to get the whole state.
struct ColdJoinCost {
    traffic_bytes: f64,
    cpu_micros: f64,
    exchange_count: f64,
}

fn measure_tidings(cluster: &PrebuiltCluster) -> ColdJoinCost {
    let member = 0;
    let new_node = cluster.node_count;
    let total_node_count = cluster.node_count + 1;
    let mut group = DirectlyLinkedNodes::new([
        (member, cluster.node_gossiping_only_with(member, new_node)),
        (new_node, cluster.isolated_node(new_node)),
    ]);
    group.set_only_gossip_peer(new_node, member);
    let is_done = |group: &DirectlyLinkedNodes| {
        group.has_converged() && group.nodes[&new_node].node_ids().len() >= total_node_count
    };
    let cpu_time = group.run_until(1_000, is_done).expect("the new node receives the whole state");
    ColdJoinCost {
        traffic_bytes: group.total_bytes as f64,
        cpu_micros: as_micros_f64(cpu_time),
        exchange_count: group.exchange_count as f64,
    }
}

fn measure_chitchat(node_count: usize, protocol_version: ProtocolVersion) -> ColdJoinCost {
    let pair = ChitchatPair::new(protocol_version);
    pair.preload_members(1, node_count, 10, |owner, _| synthetic_data::key_rewrite_count(owner));
    let target_version_sum = pair.sum_of_max_versions(1);
    let mut bytes = 0;
    let mut cpu_micros = 0.0;
    let mut exchanges = 0;
    while pair.sum_of_max_versions(0) < target_version_sum {
        let (traffic, cpu_time) = measure_cpu_time(|| pair.run_exchange());
        bytes += traffic.total_bytes;
        exchanges += 1;
        cpu_micros += as_micros_f64(cpu_time);
        assert!(exchanges < 1_000, "the new node receives the whole state");
    }
    ColdJoinCost { traffic_bytes: bytes as f64, cpu_micros, exchange_count: f64::from(exchanges) }
}
