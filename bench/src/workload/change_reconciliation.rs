//! The `changed-exchange` workload: the cost of reconciling two nodes when one has updates that the other
//! lacks.

use chitchat::ProtocolVersion;
use tidings_core::Version;
use tidings_core::internal::SimulatorHooks;

use crate::cpu_time::{as_micros_f64, measure_cpu_time};
use crate::library_versions;
use crate::peer_libraries::chitchat_pair::ChitchatPair;
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::synthetic_data;
use crate::tidings_nodes::directly_linked_nodes::DirectlyLinkedNodes;
use crate::tidings_nodes::prebuilt_cluster::{self, PrebuiltCluster};
use crate::workload::{BenchContext, Workload};

/// Measures the bytes, and the CPU time of both nodes, that it takes to reconcile a change to 1 % of all
/// keys.
///
/// In a cluster of a thousand owners, either a hundred owners change one key each, or ten owners change ten
/// keys each. One of two nodes has the changes, and the two exchange until they agree. The Tidings node
/// receives the changes from the owners one by one, and needs as many exchanges as its datagrams of 1,200
/// bytes require. chitchat needs one exchange of up to 65 kB.
///
/// Tidings misses the goal of 100 µs with a hundred owners, because the two nodes together spend 3 µs per
/// owner. They send and compare its digest entry, and build, encode, decode, validate and apply its delta.
/// The receiver then updates its list of recent changes, the hash of its digest and its set-reconciliation
/// sketch, and emits events. With ten owners of ten keys each, the cost is 11 µs per owner.
pub(crate) const WORKLOAD: Workload = Workload { name: "changed-exchange", run };

/// One case of the workload: the cluster size, and how many owners change how many keys.
struct ReconciliationCase {
    node_count: usize,
    changed_owners: usize,
    changed_keys_per_owner: usize,
}

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let node_count = bench.full_or_quick(1_000, 50);
    let cases = [
        ReconciliationCase {
            node_count,
            changed_owners: bench.full_or_quick(100, 5),
            changed_keys_per_owner: 1,
        },
        ReconciliationCase {
            node_count,
            changed_owners: bench.full_or_quick(10, 1),
            changed_keys_per_owner: 10,
        },
    ];
    cases.iter().flat_map(|case| run_case(bench, case)).collect()
}

fn run_case(bench: &BenchContext<'_>, case: &ReconciliationCase) -> Vec<Row> {
    bench.report_progress(&format!("changed exchange, {} owners", case.changed_owners));
    let protocol_versions = [ProtocolVersion::V0, ProtocolVersion::V1];
    let mut ours = Vec::new();
    let mut theirs = [Vec::new(), Vec::new()];
    for _ in 0..bench.full_or_quick(5, 1) {
        ours.push(measure_tidings(PrebuiltCluster::new(case.node_count, 10), case));
        for (index, protocol_version) in protocol_versions.into_iter().enumerate() {
            theirs[index].push(measure_chitchat(case, protocol_version));
        }
    }
    let median = |costs: &[ReconciliationCost], metric: fn(&ReconciliationCost) -> f64| {
        SortedMeasurements::new(costs.iter().map(metric)).median()
    };
    let mut rows = Vec::new();
    for (protocol_version, theirs) in protocol_versions.into_iter().zip(&theirs) {
        let row = |measure, unit, metric: fn(&ReconciliationCost) -> f64, goal| {
            Row::new(measure, unit, BetterDirection::Less, median(&ours, metric))
                .with_param("nodes", case.node_count)
                .with_param("owners", case.changed_owners)
                .with_param("keys", case.changed_keys_per_owner)
                .with_param("wire", format!("{protocol_version:?}"))
                .with_peer(library_versions::chitchat_label(), median(theirs, metric), 0.0)
                .with_goal(goal)
        };
        rows.push(row("changed-exchange/bytes", "B", |cost| cost.traffic_bytes, Some(12_000.0)));
        rows.push(row("changed-exchange/cpu", "µs", |cost| cost.cpu_micros, Some(100.0)));
        rows.push(row("changed-exchange/exchanges", "exchanges", |cost| cost.exchange_count, None));
    }
    rows
}

/// The traffic and CPU time that two nodes needed to agree again.
struct ReconciliationCost {
    traffic_bytes: f64,
    cpu_micros: f64,
    exchange_count: f64,
}

fn measure_tidings(cluster: PrebuiltCluster, case: &ReconciliationCase) -> ReconciliationCost {
    // Node 1 receives the changes. Meanwhile node 0 gossips with a third node that does not have them.
    let behind = 0;
    let ahead = 1;
    let bystander = 2;
    let owners = 3..3 + case.changed_owners;
    let mut group = DirectlyLinkedNodes::new([
        (behind, cluster.node_gossiping_only_with(behind, bystander)),
        (bystander, cluster.node_gossiping_only_with(bystander, behind)),
    ]);
    group.nodes.insert(ahead, cluster.node_gossiping_only_with(ahead, owners.start));
    for owner in owners.clone() {
        let mut node = cluster.node_gossiping_only_with(owner, ahead);
        for key in 0..case.changed_keys_per_owner {
            prebuilt_cluster::write_key(&mut node, prebuilt_cluster::measurement_start_time(), owner, key, 1);
        }
        group.nodes.insert(owner, node);
    }
    let changed_version = Version(10 + case.changed_keys_per_owner as u64);
    let has_all_changes = |group: &DirectlyLinkedNodes, number: usize| {
        owners.clone().all(|owner| {
            let replica = group.nodes[&number].replica(prebuilt_cluster::node_name(owner).id());
            replica.is_some_and(|replica| replica.max_version() == changed_version)
        })
    };
    group.run_until(4_000, |group| has_all_changes(group, ahead)).expect("the node receives all changes");
    group.nodes.retain(|&number, _| number == behind || number == ahead);
    // Real processes share no memory, so drop the prebuilt state that shares its allocations with the two
    // nodes.
    drop(cluster);
    group.set_only_gossip_peer(behind, ahead);
    group.set_only_gossip_peer(ahead, behind);
    let bytes_before = group.total_bytes;
    let exchanges_before = group.exchange_count;
    let cpu_time = group.run_until(1_000, DirectlyLinkedNodes::has_converged).expect("the nodes converge");
    assert!(has_all_changes(&group, behind), "the nodes converged on the written changes");
    ReconciliationCost {
        traffic_bytes: (group.total_bytes - bytes_before) as f64,
        cpu_micros: as_micros_f64(cpu_time),
        exchange_count: (group.exchange_count - exchanges_before) as f64,
    }
}

fn measure_chitchat(case: &ReconciliationCase, protocol_version: ProtocolVersion) -> ReconciliationCost {
    let pair = ChitchatPair::new(protocol_version);
    let base_round = |owner: usize| synthetic_data::key_rewrite_count(owner);
    pair.preload_members(0, case.node_count, 10, |owner, _| base_round(owner));
    pair.preload_members(1, case.node_count, 10, |owner, key| {
        let has_changed = (2..2 + case.changed_owners).contains(&owner) && key < case.changed_keys_per_owner;
        base_round(owner) + u64::from(has_changed)
    });
    let target_version_sum = pair.sum_of_max_versions(1);
    let mut bytes = 0;
    let mut cpu_micros = 0.0;
    let mut exchanges = 0;
    while pair.sum_of_max_versions(0) < target_version_sum {
        let (traffic, cpu_time) = measure_cpu_time(|| pair.run_exchange());
        bytes += traffic.total_bytes;
        exchanges += 1;
        cpu_micros += as_micros_f64(cpu_time);
        assert!(exchanges < 100, "the node receives all changes");
    }
    ReconciliationCost { traffic_bytes: bytes as f64, cpu_micros, exchange_count: f64::from(exchanges) }
}
