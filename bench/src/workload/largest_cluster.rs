//! The `largest` workload: the largest cluster in which a library can still gossip.

use std::panic;

use chitchat::ProtocolVersion;
use foca::{AccumulatingRuntime, Member};

use crate::library_versions;
use crate::peer_libraries::chitchat_pair::ChitchatPair;
use crate::peer_libraries::foca_node::{FocaId, new_foca_node};
use crate::result_row::{BetterDirection, Row};
use crate::synthetic_data;
use crate::tidings_nodes::directly_linked_nodes::DirectlyLinkedNodes;
use crate::tidings_nodes::prebuilt_cluster::PrebuiltCluster;
use crate::workload::{BenchContext, Workload};

/// Finds the largest number of known members, up to a limit, with which two nodes can still complete an
/// exchange.
///
/// chitchat's digest has an entry for each node and must fit a datagram of 65,507 bytes. Once the digest is
/// larger, a chitchat node sends nothing, and fails when it has to respond. foca's packets do not grow with
/// the cluster. foca passes if it gossips once while it knows that many members, which is less work than
/// comparing their state.
pub(crate) const WORKLOAD: Workload = Workload { name: "largest", run };

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let max_nodes = bench.full_or_quick(50_000, 2_000);
    bench.report_progress(&format!("largest, up to {max_nodes} nodes"));
    let ours = node_count_if_tidings_can_exchange(max_nodes);
    let mut rows = Vec::new();
    for protocol_version in [ProtocolVersion::V0, ProtocolVersion::V1] {
        let theirs = without_panic_output(|| {
            find_largest_working_size(max_nodes, |node_count| {
                chitchat_can_exchange(node_count, protocol_version)
            })
        });
        let row = Row::new("largest", "nodes", BetterDirection::More, ours.map(|ours| ours as f64));
        let row = row.with_param("tried", max_nodes).with_param("wire", format!("{protocol_version:?}"));
        rows.push(row.with_peer(library_versions::chitchat_label(), Some(theirs as f64), 0.0));
    }
    let theirs = foca_can_gossip(max_nodes).then_some(max_nodes as f64);
    let row = Row::new("largest", "nodes", BetterDirection::More, ours.map(|ours| ours as f64))
        .with_param("tried", max_nodes);
    rows.push(row.with_peer(library_versions::foca_label(), theirs, 0.0).mark_not_comparable());
    rows
}

/// Returns the largest size up to `max_nodes` for which `works_with` is true, by binary search. The predicate
/// must be true for 1. If it is true for a size, it must also be true for all smaller sizes.
fn find_largest_working_size(max_nodes: usize, works_with: impl Fn(usize) -> bool) -> usize {
    if works_with(max_nodes) {
        return max_nodes;
    }
    let mut low = 1;
    let mut high = max_nodes;
    while high - low > 1 {
        let middle = (low + high) / 2;
        if works_with(middle) {
            low = middle;
        } else {
            high = middle;
        }
    }
    low
}

fn node_count_if_tidings_can_exchange(node_count: usize) -> Option<usize> {
    let cluster = PrebuiltCluster::new(node_count, 1);
    let mut pair = DirectlyLinkedNodes::new([
        (0, cluster.node_gossiping_only_with(0, 1)),
        (1, cluster.node_gossiping_only_with(1, 0)),
    ]);
    pair.run_exchanges(4);
    pair.has_converged().then_some(node_count)
}

fn chitchat_can_exchange(node_count: usize, protocol_version: ProtocolVersion) -> bool {
    let pair = ChitchatPair::new(protocol_version);
    for side in 0..2 {
        pair.preload_members(side, node_count, 1, |owner, _| synthetic_data::key_rewrite_count(owner));
    }
    pair.try_exchange()
}

fn foca_can_gossip(node_count: usize) -> bool {
    let (mut foca, _received_updates) = new_foca_node(0, node_count, None, 1);
    let mut runtime = AccumulatingRuntime::new();
    let members = (1..node_count).map(|number| Member::alive(FocaId::new(number)));
    let has_gossiped =
        foca.apply_many(members, false, &mut runtime).is_ok() && foca.gossip(&mut runtime).is_ok();
    has_gossiped && runtime.to_send().is_some()
}

/// Runs `operation` with panic messages suppressed, because chitchat is expected to panic on oversized
/// clusters.
fn without_panic_output<T>(operation: impl FnOnce() -> T) -> T {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(|_| ()));
    let result = operation();
    panic::set_hook(previous_hook);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_search_finds_the_largest_working_size() {
        assert_eq!(find_largest_working_size(1_000, |node_count| node_count <= 137), 137);
        assert_eq!(find_largest_working_size(1_000, |_| true), 1_000);
        assert_eq!(find_largest_working_size(1_000, |node_count| node_count == 1), 1);
    }
}
