//! What it takes to know a node.

use chitchat::ProtocolVersion;
use foca::{AccumulatingRuntime, Member};

use crate::ALLOCATOR;
use crate::ours::group::Group;
use crate::ours::world::World;
use crate::peers::chitchat_pair::ChitchatPair;
use crate::peers::foca_node::{Id, node};
use crate::row::{Better, Row};
use crate::versions;
use crate::work::{Bench, Work};

/// A node comes to know five hundred others, by messages: bytes that are allocated for each of them, with ten keys
/// of 32 bytes each, and with none. What the allocator adds is not in it. Ours lives among them for half an hour:
/// this is all that it holds then. chitchat's is what was not there before, without the copy of all states that it
/// keeps for whoever watches the live nodes: there nobody is live. foca holds an address of eight bytes for each and
/// no state, and is told them in one go.
///
/// The goals are not reached. A node without keys is its record (name, address, life, no entries) with 150 bytes, its
/// signs of life and what is believed of it with 80, its places by id and among the live, and the proof that it is at
/// its address. A key is shared by all nodes that have it, and a value by all that hold or watch it: with handles,
/// counters, version and end, 32 bytes take 105. foca's twelve bytes are an address and a number: no state, no name, no
/// signs of life.
pub(crate) const WORK: Work = Work { name: "memory", run };

fn run(bench: &Bench<'_>) -> Vec<Row> {
    let nodes = bench.size(500, 50);
    bench.tell(&format!("memory, {nodes} nodes"));
    let row = |keys: usize, ours: f64, peer, theirs: f64| {
        let row = Row::new("memory", "B/known node", Better::Less, Some(ours)).with("nodes", nodes);
        let row = row.with("keys", keys).beside(peer, Some(theirs), 0.0);
        row.goal(Some(if keys == 0 { 100.0 } else { 1_200.0 }))
    };
    let mut rows = Vec::new();
    for keys in [10, 0] {
        let ours = ours(nodes, keys);
        rows.push(row(keys, ours, versions::chitchat(), chitchat(nodes, keys)));
        if keys == 0 {
            rows.push(row(keys, ours, versions::foca(), foca(nodes)).less_work());
        }
    }
    rows
}

/// By how many bytes more is allocated after `work`, for each of so many.
fn grown(each: usize, work: impl FnOnce()) -> f64 {
    let before = ALLOCATOR.allocated();
    work();
    ALLOCATOR.allocated().saturating_sub(before) as f64 / each as f64
}

fn ours(nodes: usize, keys: usize) -> f64 {
    let mut group = Group::newcomer_among(&World::new(nodes, keys));
    let knows_all = |group: &Group| group.is_equal() && group.cores[&1].node_ids().len() >= nodes;
    group.until(4_000, knows_all).expect("it comes to know everything");
    group.exchange(3_600);
    let before = ALLOCATOR.allocated();
    group.cores.remove(&1);
    (before - ALLOCATOR.allocated()) as f64 / nodes as f64
}

fn chitchat(nodes: usize, keys: usize) -> f64 {
    let pair = ChitchatPair::new(ProtocolVersion::V1);
    pair.introduce(nodes, keys, 1);
    let all = (pair.nodes(1), pair.versions(1));
    let mut exchanges = 0;
    let joined = grown(nodes, || {
        while pair.nodes(0) < all.0 || pair.versions(0) < all.1 {
            pair.exchange();
            exchanges += 1;
            assert!(exchanges < 1_000, "it comes to know everything");
        }
    });
    // Only with the second heartbeat does it keep the intervals in between.
    pair.introduce(nodes, keys, 5);
    let beating = grown(nodes, || {
        pair.exchange();
    });
    joined + beating
}

fn foca(nodes: usize) -> f64 {
    let (mut foca, _heard) = node(0, nodes, None, 1);
    let mut runtime = AccumulatingRuntime::new();
    grown(nodes, || {
        let members = (1..=nodes).map(|number| Member::alive(Id::new(number)));
        foca.apply_many(members, false, &mut runtime).expect("it knows them");
        while runtime.to_notify().is_some() {}
        runtime = AccumulatingRuntime::new();
    })
}
