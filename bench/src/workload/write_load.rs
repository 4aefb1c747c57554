//! The `load` workload: latency and cost while all nodes write continuously.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cpu_time::{as_micros_f64, measure_cpu_time};
use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup, update_id};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::{BenchContext, Workload};

/// Lets each node overwrite a 64-byte value every ten seconds, with the writes spread evenly over that time.
///
/// The rows report the payload bytes and the CPU time per node and second, and the delay from each write to
/// its arrival at each node. A write that never arrives at a node is left out of the delay statistics, and
/// the row `load/met` gives the percentage that did arrive. A write that a later one overtook counts as not
/// arrived. foca does not repair lost broadcasts.
///
/// foca uses less CPU time, because it forwards each update a few times and then forgets it. Tidings stores
/// and compares every update, and asks whether a peer needs it before sending it, so that each node receives
/// one copy instead of eight.
pub(crate) const WORKLOAD: Workload = Workload { name: "load", run };

/// The time between two writes of the same node.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let node_count = bench.full_or_quick(128, 8);
    bench.report_progress(&format!("load, {node_count} nodes"));
    let setup = ClusterSetup::with_full_membership(node_count, 1);
    let measured_cycles = bench.full_or_quick(2, 1);
    let ours = measure_load(TidingsCluster::start(&setup), node_count, measured_cycles);
    let foca = measure_load(FocaCluster::start(&setup), node_count, measured_cycles);
    bench.report_progress(&format!("load, {node_count} nodes, chitchat"));
    let chitchat = measure_load(ChitchatCluster::start(&setup), node_count, 1);
    let mut rows = Vec::new();
    for (peer, theirs, is_comparable) in
        [(library_versions::chitchat_label(), chitchat, true), (library_versions::foca_label(), foca, false)]
    {
        let row = |measure, unit, better, metric: fn(&WriteLoadResults) -> Option<f64>| {
            let row = Row::new(measure, unit, better, metric(&ours))
                .with_param("nodes", node_count)
                .with_param("each", "10 s");
            let row = row.with_peer(peer.clone(), metric(&theirs), 0.0);
            if is_comparable { row } else { row.mark_not_comparable() }
        };
        rows.push(row("load/bytes", "B/node-s", BetterDirection::Less, |load| Some(load.payload_bytes)));
        rows.push(row("load/cpu", "µs/node-s", BetterDirection::Less, |load| Some(load.cpu_micros)));
        rows.push(row("load/delay", "s", BetterDirection::Less, |load| load.delivery_delays_secs.median()));
        rows.push(row("load/delay-p99", "s", BetterDirection::Less, |load| {
            load.delivery_delays_secs.percentile(99)
        }));
        rows.push(row("load/met", "%", BetterDirection::More, |load| Some(load.delivered_percent)));
    }
    rows
}

/// The results of the `load` workload: the traffic and CPU time per node and second, and the delays of the
/// writes in seconds.
struct WriteLoadResults {
    payload_bytes: f64,
    cpu_micros: f64,
    delivery_delays_secs: SortedMeasurements,
    delivered_percent: f64,
}

/// Runs cycles in which every node writes once: one cycle to warm up, `measured_cycles` cycles for the
/// measurement, and a last one during which the measured writes finish spreading.
fn measure_load(mut cluster: impl Cluster, node_count: usize, measured_cycles: u32) -> WriteLoadResults {
    let time_between_writes =
        WRITE_INTERVAL / u32::try_from(node_count).expect("the node count fits in 32 bits");
    let mut written_at = BTreeMap::new();
    let mut cpu_time = Duration::ZERO;
    let mut write_count = 0;
    let mut write_next = |cluster: &mut dyn Cluster, is_measured: bool| {
        let node = write_count % node_count;
        let cycle = write_count / node_count;
        let id = update_id(node, u32::try_from(cycle).expect("the write count fits in 32 bits") + 1);
        if is_measured {
            written_at.insert(id, cluster.now());
        }
        let ((), write_cpu_time) = measure_cpu_time(|| {
            cluster.write_update(node, id);
            cluster.run_for(time_between_writes);
        });
        write_count += 1;
        write_cpu_time
    };
    for _ in 0..node_count {
        write_next(&mut cluster, false);
    }
    cluster.take_update_arrivals();
    let traffic_before = cluster.traffic();
    for _ in 0..node_count * measured_cycles as usize {
        cpu_time += write_next(&mut cluster, true);
    }
    let bytes = cluster.traffic().payload_bytes - traffic_before.payload_bytes;
    for _ in 0..node_count {
        write_next(&mut cluster, false);
    }
    let arrivals = cluster.take_update_arrivals();
    let delays = arrivals.iter().filter_map(|arrival| {
        Some((arrival.arrived_at - *written_at.get(&arrival.update_id)?).as_secs_f64())
    });
    let delays: Vec<f64> = delays.collect();
    let node_seconds = node_count as f64 * WRITE_INTERVAL.as_secs_f64() * f64::from(measured_cycles);
    WriteLoadResults {
        payload_bytes: bytes as f64 / node_seconds,
        cpu_micros: as_micros_f64(cpu_time) / node_seconds,
        delivered_percent: 100.0 * delays.len() as f64 / (written_at.len() * (node_count - 1)) as f64,
        delivery_delays_secs: SortedMeasurements::new(delays),
    }
}
