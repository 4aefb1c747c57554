//! The `idle-exchange` workload: the cost of one exchange between two nodes that already agree.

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

/// Measures the bytes of one gossip exchange between two nodes that already agree, and the CPU time of both
/// nodes including encoding and decoding. Both nodes know the same members, which own ten keys of 32 bytes
/// each.
///
/// The Tidings nodes impersonate all other members, so that every heartbeat advances, and their time includes
/// timers and all other work of a round. The chitchat nodes do less: no other member's heartbeat advances,
/// and the exchange is triggered directly, without a round's pass over all nodes. However, chitchat's channel
/// transport compares each message with its decoded copy, which a real transport would not do. Above 1,280
/// nodes, or 4,835 with the format V1, chitchat's digest exceeds a UDP datagram and it sends nothing.
///
/// Tidings misses the goal of 2 µs. The two nodes execute about 16,000 instructions, with 1,000 members as
/// with 100: they encode and decode two datagrams, send and apply about twenty heartbeats, and run two
/// timers. The extra time with 10,000 members is cache misses, because each heartbeat needs a lookup in the
/// member index and in a member's record at an arbitrary memory address.
pub(crate) const WORKLOAD: Workload = Workload { name: "idle-exchange", run };

/// The number of batches of gossip exchanges that are measured. The reported cost is the median over the
/// batches.
const BATCH_COUNT: usize = 9;

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let sizes: &[usize] = bench.full_or_quick(&[100, 1_000, 5_000, 10_000], &[20, 50]);
    sizes.iter().flat_map(|&node_count| run_case(bench, node_count)).collect()
}

fn run_case(bench: &BenchContext<'_>, node_count: usize) -> Vec<Row> {
    bench.report_progress(&format!("idle exchange, {node_count} nodes"));
    let cluster = PrebuiltCluster::new(node_count, 10);
    let chitchat_pairs = [ProtocolVersion::V0, ProtocolVersion::V1].map(|protocol_version| {
        let pair = ChitchatPair::new(protocol_version);
        pair.preload_members(0, node_count, 10, |owner, _| synthetic_data::key_rewrite_count(owner));
        pair.preload_members(1, node_count, 10, |owner, _| synthetic_data::key_rewrite_count(owner));
        (protocol_version, pair.try_exchange().then_some(pair))
    });
    let mut our_bytes = Vec::new();
    let mut our_cpu_micros = Vec::new();
    let mut their_cpu_micros = [Vec::new(), Vec::new()];
    let mut their_bytes = [None, None];
    let exchanges_per_batch = bench.full_or_quick(20, 2);
    for _ in 0..bench.full_or_quick(BATCH_COUNT, 2) {
        let mut pair = converged_node_pair(&cluster);
        let exchanges_before = pair.exchange_count;
        let bytes_before = pair.total_bytes;
        let ((), cpu_time) = measure_cpu_time(|| pair.run_exchanges(exchanges_per_batch));
        let exchanges = (pair.exchange_count - exchanges_before) as f64;
        assert!(!pair.has_unreachable_member(), "an idle cluster has no unreachable member");
        our_bytes.push((pair.total_bytes - bytes_before) as f64 / exchanges);
        our_cpu_micros.push(as_micros_f64(cpu_time) / exchanges);
        for (index, (_, pair)) in chitchat_pairs.iter().enumerate() {
            let Some(pair) = pair else { continue };
            let exchange_count =
                if node_count > 500 { exchanges_per_batch.div_ceil(4) } else { exchanges_per_batch };
            let (sent_bytes, cpu_time) = measure_cpu_time(|| {
                (0..exchange_count).map(|_| pair.run_exchange().total_bytes).sum::<u64>()
            });
            their_cpu_micros[index].push(as_micros_f64(cpu_time) / exchange_count as f64);
            their_bytes[index] = Some(sent_bytes as f64 / exchange_count as f64);
        }
    }
    let our_bytes = SortedMeasurements::new(our_bytes).median();
    let our_cpu_micros = SortedMeasurements::new(our_cpu_micros).median();
    let has_goals = [100, 1_000, 10_000].contains(&node_count);
    let mut rows = Vec::new();
    for (index, (protocol_version, pair)) in chitchat_pairs.iter().enumerate() {
        let row = |measure, unit, ours, theirs, goal: f64| {
            let row = Row::new(measure, unit, BetterDirection::Less, ours)
                .with_param("nodes", node_count)
                .with_param("keys", 10);
            let row = row.with_param("wire", format!("{protocol_version:?}")).with_peer(
                library_versions::chitchat_label(),
                theirs,
                0.0,
            );
            let row = row.with_goal(has_goals.then_some(goal));
            if pair.is_some() { row } else { row.with_note(DIGEST_TOO_LARGE_NOTE) }
        };
        rows.push(row("idle-exchange/bytes", "B", our_bytes, their_bytes[index], 128.0));
        rows.push(row(
            "idle-exchange/cpu",
            "µs",
            our_cpu_micros,
            SortedMeasurements::new(their_cpu_micros[index].clone()).median(),
            2.0,
        ));
    }
    rows
}

/// The footnote for cluster sizes at which chitchat has no result because its digest exceeds a datagram.
const DIGEST_TOO_LARGE_NOTE: &str =
    "chitchat sends nothing at this cluster size, because its digest does not fit in a datagram";

/// Returns two Tidings nodes that know all of `cluster`, and have run enough exchanges to agree.
fn converged_node_pair(cluster: &PrebuiltCluster) -> DirectlyLinkedNodes {
    let mut pair = DirectlyLinkedNodes::pair_simulating_cluster(cluster);
    pair.run_exchanges(20);
    assert!(pair.has_converged(), "the nodes have converged");
    pair
}
