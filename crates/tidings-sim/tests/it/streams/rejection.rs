//! Owners whose state exceeds the limits of other nodes.

use tidings_core::{Config, Mode, RejectionCause};
use tidings_sim::{NodeIndex, Simulation, StreamFault};

use crate::{MINUTE, SECOND, cluster, config, text};

fn small() -> Config {
    Config { max_bytes: 100_000, max_keys: 200, ..config() }
}

/// Why `viewer` rejects the updates of `owner`, if it does.
fn cause(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex) -> Option<RejectionCause> {
    let rejected = sim.core(viewer).rejected_owners();
    rejected.into_iter().find(|rejected| rejected.name == *sim.name(owner)).map(|rejected| rejected.cause)
}

fn fill(sim: &mut Simulation, owner: NodeIndex, keys: usize, bytes: usize) {
    for number in 0..keys {
        sim.set(owner, &format!("key-{number}"), &"x".repeat(bytes));
    }
}

/// The owner deletes its oldest keys. Their tombstones come after the values for which they make room.
#[test]
fn a_rejection_is_reported_until_the_owner_has_shrunk() {
    for (keys, bytes) in [(6, 50_000), (380, 700)] {
        let mut sim = Simulation::new(1);
        sim.enable_checker();
        let big = sim.start("big", config(), &[]);
        let peer = sim.start("peer", small(), &[big]);
        sim.run(5 * SECOND);
        fill(&mut sim, big, keys, bytes);
        sim.run_until(10 * SECOND, |sim| cause(sim, peer, big) == Some(RejectionCause::Bytes))
            .expect("it is noticed");
        assert_eq!(sim.run_until(20 * MINUTE, |sim| cause(sim, peer, big).is_none()), None);
        assert_eq!(sim.core(peer).unresponsive_nodes(sim.moment()).rejected, [sim.name(big).clone()]);
        for number in 0..keys / 2 {
            sim.delete(big, &format!("key-{number}"));
        }
        sim.run_until(35 * SECOND, |sim| cause(sim, peer, big).is_none()).expect("it is accepted again");
        sim.run_until(5 * SECOND, Simulation::has_converged).expect("the peer has caught up");
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn the_cause_names_the_limit() {
    let mut sim = Simulation::new(2);
    let nodes = cluster(&mut sim, 2, &config());
    let peer = sim.start("peer", Config { max_nodes: 3, ..small() }, &[nodes[0]]);
    sim.run(5 * SECOND);
    fill(&mut sim, nodes[1], 500, 1);
    let late = sim.start("late", config(), &[nodes[0]]);
    sim.run(20 * SECOND);
    let causes = [nodes[0], nodes[1], late].map(|owner| cause(&sim, peer, owner));
    assert_eq!(causes, [None, Some(RejectionCause::Keys), Some(RejectionCause::Nodes)]);
}

/// No node relays the rejected updates, and each gossips with the owner only once in some hundred rounds.
#[test]
fn all_nodes_of_a_large_cluster_notice_a_rejection_soon() {
    for mode in [Mode::PushPull, Mode::Pull, Mode::Push] {
        let mut sim = Simulation::new(3);
        let nodes = sim.start_warm(200, &Config { mode, max_bytes: 5_000, ..config() });
        let big = sim.start("big", Config { mode, ..config() }, &[nodes[0]]);
        sim.run(30 * SECOND);
        fill(&mut sim, big, 1, 20_000);
        let noticed = sim.run_until_each(&nodes, 15 * SECOND, |core| !core.rejected_owners().is_empty());
        assert_eq!(noticed.len(), nodes.len(), "{mode}");
    }
}

#[test]
fn a_node_behind_a_rejecting_neighbour_notices_too() {
    let mut sim = Simulation::new(4);
    let [big, middle, far] = [("big", config()), ("middle", small()), ("far", config())]
        .map(|(name, config)| sim.start(name, config, &[]));
    sim.set_neighbours(big, &[middle]);
    sim.set_neighbours(middle, &[big, far]);
    sim.set_neighbours(far, &[middle]);
    sim.run(20 * SECOND);
    fill(&mut sim, big, 5, 50_000);
    sim.run_until(20 * SECOND, |sim| cause(sim, far, big) == Some(RejectionCause::Peers))
        .expect("it is told");
}

#[test]
fn nodes_that_accept_an_owner_do_not_doubt_it_because_another_node_rejects_it() {
    let mut sim = Simulation::new(5);
    let nodes = cluster(&mut sim, 8, &config());
    let peer = sim.start("peer", small(), &[nodes[0]]);
    fill(&mut sim, nodes[1], 5, 50_000);
    for turn in 0..60 {
        sim.set(nodes[1], "turn", &turn.to_string());
        let doubts = |sim: &Simulation| nodes.iter().any(|&node| cause(sim, node, nodes[1]).is_some());
        assert_eq!(sim.run_until(SECOND, doubts), None);
    }
    assert!(cause(&sim, peer, nodes[1]).is_some());
}

/// With a collected tombstone, the owner comes as one message that is longer than the newcomer reads at all.
#[test]
fn a_rejected_owner_does_not_keep_a_newcomer_from_joining() {
    for fault in [StreamFault::None, StreamFault::Refused] {
        for (keys, has_collected) in [(5, false), (5, true), (30, true)] {
            let mut sim = Simulation::new(6);
            let nodes = cluster(&mut sim, 3, &Config { grace: SECOND, ..config() });
            fill(&mut sim, nodes[1], keys + 1, 60_000);
            if has_collected {
                sim.delete(nodes[1], "key-0");
            }
            sim.set(nodes[2], "db", "5432");
            sim.run(20 * SECOND);
            sim.network.streams = fault;
            let new = sim.start("new", small(), &[nodes[0]]);
            let case = format!("{fault:?}, {keys} keys, collected: {has_collected}");
            assert!(sim.run_until(20 * SECOND, |sim| sim.core(new).has_joined()).is_some(), "{case}");
            assert!(text(&sim, new, nodes[2], "db").is_some(), "{case}");
            assert_eq!(cause(&sim, new, nodes[1]), Some(RejectionCause::Bytes), "{case}");
        }
    }
}
