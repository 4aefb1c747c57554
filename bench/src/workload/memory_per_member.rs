//! The `memory` workload: the heap memory that a node needs for each member that it knows.

use chitchat::ProtocolVersion;
use foca::{AccumulatingRuntime, Member};

use crate::ALLOCATOR;
use crate::library_versions;
use crate::peer_libraries::chitchat_pair::ChitchatPair;
use crate::peer_libraries::foca_node::{FocaId, new_foca_node};
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::directly_linked_nodes::DirectlyLinkedNodes;
use crate::tidings_nodes::prebuilt_cluster::PrebuiltCluster;
use crate::workload::{BenchContext, Workload};

/// Measures the bytes allocated per known member, for 500 members with ten keys of 32 bytes each, and with no
/// keys. The allocator's own overhead is not counted.
///
/// The Tidings node learns the members from messages and gossips with them for half an hour. All memory that
/// it holds afterwards is counted. For chitchat, the growth in memory while it learns the members is counted.
/// That leaves out the copy of all states that chitchat keeps for watchers of the live nodes, because no
/// member is live here. foca gets all members in one call. For each member it keeps an address of eight bytes
/// and no state.
///
/// Tidings misses its target values. A member without keys takes 150 bytes for its record (name, address,
/// generation and an empty map) and 80 for its heartbeat and failure detection. It also has entries in the
/// index by id, in the list of live nodes and in the address validation state. Each key string is shared by
/// all members that have the key, and each value by all that hold or watch it. With handles, reference
/// counts, version and expiry, a value of 32 bytes takes 105 bytes. foca's twelve bytes per member are only
/// an address and an incarnation number, without state, name or heartbeat.
pub(crate) const WORKLOAD: Workload = Workload { name: "memory", run };

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let node_count = bench.full_or_quick(500, 50);
    bench.report_progress(&format!("memory, {node_count} nodes"));
    let row = |keys_per_node: usize, ours: f64, peer, theirs: f64| {
        let row = Row::new("memory", "B/known node", BetterDirection::Less, Some(ours))
            .with_param("nodes", node_count);
        let row = row.with_param("keys", keys_per_node).with_peer(peer, Some(theirs), 0.0);
        row.with_goal(Some(if keys_per_node == 0 { 100.0 } else { 1_200.0 }))
    };
    let mut rows = Vec::new();
    for keys_per_node in [10, 0] {
        let ours = tidings_bytes_per_node(node_count, keys_per_node);
        rows.push(row(
            keys_per_node,
            ours,
            library_versions::chitchat_label(),
            chitchat_bytes_per_node(node_count, keys_per_node),
        ));
        if keys_per_node == 0 {
            rows.push(
                row(keys_per_node, ours, library_versions::foca_label(), foca_bytes_per_node(node_count))
                    .mark_not_comparable(),
            );
        }
    }
    rows
}

/// Runs `operation`, and returns the growth in allocated bytes divided by `node_count`.
fn allocated_bytes_per_node(node_count: usize, operation: impl FnOnce()) -> f64 {
    let allocated_before = ALLOCATOR.allocated();
    operation();
    ALLOCATOR.allocated().saturating_sub(allocated_before) as f64 / node_count as f64
}

fn tidings_bytes_per_node(node_count: usize, keys_per_node: usize) -> f64 {
    let mut group =
        DirectlyLinkedNodes::pair_with_joining_node(&PrebuiltCluster::new(node_count, keys_per_node));
    let knows_all =
        |group: &DirectlyLinkedNodes| group.has_converged() && group.nodes[&1].node_ids().len() >= node_count;
    group.run_until(4_000, knows_all).expect("the new node receives the whole state");
    group.run_exchanges(3_600);
    let allocated_before = ALLOCATOR.allocated();
    group.nodes.remove(&1);
    (allocated_before - ALLOCATOR.allocated()) as f64 / node_count as f64
}

fn chitchat_bytes_per_node(node_count: usize, keys_per_node: usize) -> f64 {
    let pair = ChitchatPair::new(ProtocolVersion::V1);
    pair.learn_members_by_gossip(node_count, keys_per_node, 1);
    let target_node_count = pair.known_node_count(1);
    let target_version_sum = pair.sum_of_max_versions(1);
    let mut exchanges = 0;
    let state_bytes = allocated_bytes_per_node(node_count, || {
        while pair.known_node_count(0) < target_node_count || pair.sum_of_max_versions(0) < target_version_sum
        {
            pair.run_exchange();
            exchanges += 1;
            assert!(exchanges < 1_000, "the new node receives the whole state");
        }
    });
    // chitchat's failure detector allocates its window of intervals only at a member's second heartbeat.
    pair.learn_members_by_gossip(node_count, keys_per_node, 5);
    let detector_bytes = allocated_bytes_per_node(node_count, || {
        pair.run_exchange();
    });
    state_bytes + detector_bytes
}

fn foca_bytes_per_node(node_count: usize) -> f64 {
    let (mut foca, _received_updates) = new_foca_node(0, node_count, None, 1);
    let mut runtime = AccumulatingRuntime::new();
    allocated_bytes_per_node(node_count, || {
        let members = (1..=node_count).map(|number| Member::alive(FocaId::new(number)));
        foca.apply_many(members, false, &mut runtime).expect("foca accepts the members");
        while runtime.to_notify().is_some() {}
        runtime = AccumulatingRuntime::new();
    })
}
