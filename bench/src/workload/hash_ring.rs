//! The `ring` workload: how evenly keys are assigned to nodes, and how fast a key's owner is found.

use std::hint::black_box;

use hashring::HashRing;
use hrw_hash::{HrwNode, HrwNodes};
use tidings_services::{Ring, RingMemberSpec};

use crate::cpu_time::{as_micros_f64, measure_cpu_time};
use crate::library_versions;
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::synthetic_data;
use crate::workload::{BenchContext, Workload};

/// Assigns a thousand keys per node, and measures the load of the fullest node relative to the mean, and the
/// CPU time of one lookup.
///
/// Tidings and `hrw-hash` use rendezvous hashing, which picks the node with the highest score. `hashring`
/// uses consistent hashing with 160 virtual nodes per node, as ketama does. It searches a sorted list instead
/// of scoring every node, so it is faster but less even. Tidings hashes each key with SHA-256, so that every
/// platform and every later release finds the same owner.
pub(crate) const WORKLOAD: Workload = Workload { name: "ring", run };

/// The number of virtual nodes per node on the `hashring` crate's ring. ketama, memcached's consistent
/// hashing, uses the same number.
const VIRTUAL_NODES: usize = 160;

/// A node's number and name, as a type that `hrw-hash` accepts.
#[derive(PartialEq, Eq, Hash)]
struct RendezvousHashMember(usize, String);

impl HrwNode for RendezvousHashMember {}

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let sizes: &[usize] = if bench.is_quick { &[10] } else { &[10, 100, 1_000] };
    sizes.iter().flat_map(|&node_count| run_case(bench, node_count)).collect()
}

fn run_case(bench: &BenchContext<'_>, node_count: usize) -> Vec<Row> {
    bench.report_progress(&format!("hash ring, {node_count} nodes"));
    let names: Vec<String> = (0..node_count).map(synthetic_data::node_name).collect();
    let tidings_ring =
        Ring::new(names.iter().enumerate().map(|(number, name)| (number, RingMemberSpec::from_name(name))));
    let hrw_nodes = HrwNodes::new(
        names.iter().enumerate().map(|(number, name)| RendezvousHashMember(number, name.clone())),
    );
    let mut hash_ring = HashRing::new();
    hash_ring.batch_add(
        names
            .iter()
            .enumerate()
            .flat_map(|(number, name)| {
                (0..VIRTUAL_NODES).map(move |virtual_node| (number, format!("{name}/{virtual_node}")))
            })
            .collect(),
    );
    let ours = measure_ring(bench, node_count, |key| *tidings_ring.owners(key, 1)[0]);
    let peers = [
        (
            library_versions::hrw_hash_label(),
            measure_ring(bench, node_count, |key| hrw_nodes.sorted(&key).next().map_or(0, |node| node.0)),
        ),
        (
            library_versions::hashring_label(),
            measure_ring(bench, node_count, |key| hash_ring.get(&key).map_or(0, |(number, _)| *number)),
        ),
    ];
    let mut rows = Vec::new();
    for (peer, theirs) in peers {
        let row = |measure, unit, ours, theirs, goal| {
            Row::new(measure, unit, BetterDirection::Less, Some(ours))
                .with_param("nodes", node_count)
                .with_peer(peer.clone(), Some(theirs), 0.0)
                .with_goal(goal)
        };
        rows.push(row("ring/fullest", "× mean", ours.max_to_mean_load, theirs.max_to_mean_load, None));
        rows.push(row("ring/cpu", "µs", ours.lookup_micros, theirs.lookup_micros, Some(5.0)));
    }
    rows
}

struct RingMeasurement {
    /// The number of keys on the fullest node, divided by the mean.
    max_to_mean_load: f64,
    /// The CPU time to find the owner of one key, in microseconds.
    lookup_micros: f64,
}

fn measure_ring(
    bench: &BenchContext<'_>,
    node_count: usize,
    find_owner: impl Fn(&str) -> usize,
) -> RingMeasurement {
    let keys: Vec<String> = (0..1_000 * node_count).map(synthetic_data::key_name).collect();
    let mut keys_per_node = vec![0_u32; node_count];
    for key in &keys {
        keys_per_node[find_owner(key)] += 1;
    }
    let max_load_ratio = keys_per_node.into_iter().max().map_or(0.0, f64::from) / 1_000.0;
    let timed_keys = &keys[..keys.len().min(10_000)];
    let time_lookups =
        || measure_cpu_time(|| timed_keys.iter().map(|key| black_box(find_owner(key))).sum::<usize>()).1;
    let micros_per_lookup =
        (0..bench.full_or_quick(9, 1)).map(|_| as_micros_f64(time_lookups()) / timed_keys.len() as f64);
    RingMeasurement {
        max_to_mean_load: max_load_ratio,
        lookup_micros: SortedMeasurements::new(micros_per_lookup).median().unwrap_or_default(),
    }
}
