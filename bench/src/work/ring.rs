//! How evenly keys are spread over nodes, and how long it takes to find a key's owner.

use std::hint::black_box;

use hashring::HashRing;
use hrw_hash::{HrwNode, HrwNodes};
use tidings_services::{Ring, RingMemberSpec};

use crate::data;
use crate::row::{Better, Row};
use crate::sample::Sample;
use crate::stopwatch::{micros, timed};
use crate::versions;
use crate::work::{Bench, Work};

/// A thousand keys for each node: how many more the fullest node has than the mean, and the processor time
/// until the owner of a key is found. `hashring` has 160 places on its ring for each node, as ketama does;
/// the others choose the node with the highest score.
///
/// A ring with virtual nodes searches a sorted list, where scores look at every node: it finds an owner
/// sooner, and spreads keys less evenly. Ours hashes each key by SHA-256, so that every later release and
/// every platform finds the same owner.
pub(crate) const WORK: Work = Work { name: "ring", run };

/// How many places on its ring a node has: as in ketama.
const PLACES: usize = 160;

/// A node as the peer with scores wants it.
#[derive(PartialEq, Eq, Hash)]
struct Named(usize, String);

impl HrwNode for Named {}

fn run(bench: &Bench<'_>) -> Vec<Row> {
    let sizes: &[usize] = if bench.quick { &[10] } else { &[10, 100, 1_000] };
    sizes.iter().flat_map(|&nodes| of(bench, nodes)).collect()
}

fn of(bench: &Bench<'_>, nodes: usize) -> Vec<Row> {
    bench.tell(&format!("ring of {nodes}"));
    let names: Vec<String> = (0..nodes).map(data::node).collect();
    let ours =
        Ring::new(names.iter().enumerate().map(|(number, name)| (number, RingMemberSpec::from_name(name))));
    let scores = HrwNodes::new(names.iter().enumerate().map(|(number, name)| Named(number, name.clone())));
    let mut places = HashRing::new();
    places.batch_add(
        names
            .iter()
            .enumerate()
            .flat_map(|(number, name)| (0..PLACES).map(move |place| (number, format!("{name}/{place}"))))
            .collect(),
    );
    let ours = measure(bench, nodes, |key| *ours.owners(key, 1)[0]);
    let peers = [
        (
            versions::hrw_hash(),
            measure(bench, nodes, |key| scores.sorted(&key).next().map_or(0, |node| node.0)),
        ),
        (
            versions::hashring(),
            measure(bench, nodes, |key| places.get(&key).map_or(0, |(number, _)| *number)),
        ),
    ];
    let mut rows = Vec::new();
    for (peer, theirs) in peers {
        let row = |work, unit, ours, theirs, goal| {
            Row::new(work, unit, Better::Less, Some(ours))
                .with("nodes", nodes)
                .beside(peer.clone(), Some(theirs), 0.0)
                .goal(goal)
        };
        rows.push(row("ring/fullest", "× mean", ours.fullest, theirs.fullest, None));
        rows.push(row("ring/cpu", "µs", ours.cpu, theirs.cpu, Some(5.0)));
    }
    rows
}

struct Measured {
    /// How many times the mean the fullest node has.
    fullest: f64,
    /// How long it takes to find an owner, in microseconds.
    cpu: f64,
}

fn measure(bench: &Bench<'_>, nodes: usize, owner: impl Fn(&str) -> usize) -> Measured {
    let keys: Vec<String> = (0..1_000 * nodes).map(data::key).collect();
    let mut loads = vec![0_u32; nodes];
    keys.iter().for_each(|key| loads[owner(key)] += 1);
    let fullest = loads.into_iter().max().map_or(0.0, f64::from) / 1_000.0;
    let some = &keys[..keys.len().min(10_000)];
    let once = || timed(|| some.iter().map(|key| black_box(owner(key))).sum::<usize>()).1;
    let spans = (0..bench.size(9, 1)).map(|_| micros(once()) / some.len() as f64);
    Measured { fullest, cpu: Sample::new(spans).median().unwrap_or_default() }
}
