//! Owners whose state exceeds the limits of other nodes. Those nodes reject the owner's updates and report
//! why.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Mode, RejectionCause};
use tidings_sim::{Links, NodeIndex, PausedDelivery, Simulation, StreamFault, ballast};

use super::{assert_runs_within, kbit_per_second};
use crate::{MINUTE, SECOND, config, start_cluster, value_text};

fn low_size_limits_config() -> Config {
    Config { max_bytes: 100_000, max_keys: 200, ..config() }
}

/// Returns why `viewer` rejects the updates of `owner`, or `None` if it accepts them.
fn rejection_cause(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex) -> Option<RejectionCause> {
    let rejected = sim.core(viewer).rejected_owners();
    rejected.into_iter().find(|rejected| rejected.name == *sim.name(owner)).map(|rejected| rejected.cause)
}

fn write_keys(sim: &mut Simulation, owner: NodeIndex, key_count: usize, value_bytes: usize) {
    for index in 0..key_count {
        sim.set(owner, &format!("key-{index}"), &ballast(index as u64, value_bytes));
    }
}

/// An owner's state is too large for a peer, until the owner deletes its oldest keys. The peer must then
/// accept the state, although the tombstones that free the space come after the remaining values in version
/// order.
#[test]
fn rejection_is_reported_until_oversized_state_shrinks() {
    for (key_count, value_bytes) in [(6, 50_000), (380, 700)] {
        let mut sim = Simulation::new(1);
        sim.enable_checker();
        let large_owner = sim.start("big", config(), &[]);
        let peer = sim.start("peer", low_size_limits_config(), &[large_owner]);
        sim.run(5 * SECOND);
        write_keys(&mut sim, large_owner, key_count, value_bytes);
        sim.run_until(10 * SECOND, |sim| {
            rejection_cause(sim, peer, large_owner) == Some(RejectionCause::Bytes)
        })
        .expect("the rejection is reported");
        assert_eq!(sim.run_until(20 * MINUTE, |sim| rejection_cause(sim, peer, large_owner).is_none()), None);
        assert_eq!(sim.core(peer).unresponsive_nodes(sim.moment()).rejected, [sim.name(large_owner).clone()]);
        for index in 0..key_count / 2 {
            sim.delete(large_owner, &format!("key-{index}"));
        }
        sim.run_until(35 * SECOND, |sim| rejection_cause(sim, peer, large_owner).is_none())
            .expect("the owner is accepted again");
        sim.run_until(5 * SECOND, Simulation::has_converged).expect("the peer has caught up");
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn rejection_cause_names_the_exceeded_limit() {
    let mut sim = Simulation::new(2);
    let nodes = start_cluster(&mut sim, 2, &config());
    let peer = sim.start("peer", Config { max_nodes: 3, ..low_size_limits_config() }, &[nodes[0]]);
    sim.run(5 * SECOND);
    write_keys(&mut sim, nodes[1], 500, 1);
    let late_joiner = sim.start("late", config(), &[nodes[0]]);
    sim.run(20 * SECOND);
    let causes = [nodes[0], nodes[1], late_joiner].map(|owner| rejection_cause(&sim, peer, owner));
    assert_eq!(causes, [None, Some(RejectionCause::Keys), Some(RejectionCause::Nodes)]);
}

/// Every node must soon report that it rejects the state of an owner that exceeds its size limit. That is
/// hard in a large cluster, because no node relays rejected updates, and a node gossips directly with the
/// owner only once in hundreds of rounds.
#[test]
fn all_nodes_of_a_large_cluster_report_oversized_state() {
    for mode in [Mode::PushPull, Mode::Pull, Mode::Push] {
        let mut sim = Simulation::new(3);
        let nodes = sim.start_warm(200, &Config { mode, max_bytes: 5_000, ..config() });
        let large_owner = sim.start("big", Config { mode, ..config() }, &[nodes[0]]);
        sim.run(30 * SECOND);
        write_keys(&mut sim, large_owner, 1, 20_000);
        let detection_times =
            sim.run_until_each(&nodes, 15 * SECOND, |core| !core.rejected_owners().is_empty());
        assert_eq!(detection_times.len(), nodes.len(), "{mode}");
    }
}

#[test]
fn oversized_state_is_reported_beyond_direct_neighbours() {
    let mut sim = Simulation::new(4);
    let [large_owner, middle_node, far_node] =
        [("big", config()), ("middle", low_size_limits_config()), ("far", config())]
            .map(|(name, config)| sim.start(name, config, &[]));
    sim.set_neighbours(large_owner, &[middle_node]);
    sim.set_neighbours(middle_node, &[large_owner, far_node]);
    sim.set_neighbours(far_node, &[middle_node]);
    sim.run(20 * SECOND);
    write_keys(&mut sim, large_owner, 5, 50_000);
    sim.run_until(20 * SECOND, |sim| {
        rejection_cause(sim, far_node, large_owner) == Some(RejectionCause::Peers)
    })
    .expect("the update arrives");
}

/// At the lower rate, a single message of the transfer takes longer than a node waits for a rejected update.
#[test]
fn slow_transfer_is_not_mistaken_for_a_rejection() {
    for bytes_per_second in [20_000, 4_000] {
        let mut sim = Simulation::new(5);
        let nodes = start_cluster(&mut sim, 2, &config());
        let (owner, slow_node) = (nodes[0], nodes[1]);
        let strict_node = sim.start("strict", low_size_limits_config(), &[owner]);
        sim.run(10 * SECOND);
        let rate = NonZeroU32::new(bytes_per_second).unwrap();
        sim.network.limit_bandwidth(Links::ToAny([slow_node].into()), rate);
        write_keys(&mut sim, owner, 150, 5_000);
        for _ in 0..30 {
            sim.run(SECOND);
            assert_eq!(rejection_cause(&sim, slow_node, owner), None, "{rate} bytes a second");
        }
        assert_eq!(rejection_cause(&sim, strict_node, owner), Some(RejectionCause::Bytes));
        assert_eq!(value_text(&sim, slow_node, owner, "key-149"), None, "the transfer is still running");
    }
}

#[test]
fn nodes_with_higher_limits_accept_state_rejected_elsewhere() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 8, &config());
    let peer = sim.start("peer", low_size_limits_config(), &[nodes[0]]);
    write_keys(&mut sim, nodes[1], 5, 50_000);
    for turn in 0..60 {
        sim.set(nodes[1], "turn", &turn.to_string());
        let any_rejects_owner =
            |sim: &Simulation| nodes.iter().any(|&node| rejection_cause(sim, node, nodes[1]).is_some());
        assert_eq!(sim.run_until(SECOND, any_rejects_owner), None);
    }
    assert!(rejection_cause(&sim, peer, nodes[1]).is_some());
}

/// Once an owner has garbage-collected a tombstone, its whole state is sent as one message. That message can
/// exceed a new node's size limit, but the new node must still join.
#[test]
fn oversized_peer_state_does_not_block_joining() {
    for fault in [StreamFault::None, StreamFault::Refused] {
        for (key_count, has_collected) in [(5, false), (5, true), (30, true)] {
            let mut sim = Simulation::new(6);
            let nodes = start_cluster(&mut sim, 3, &Config { grace: SECOND, ..config() });
            write_keys(&mut sim, nodes[1], key_count + 1, 60_000);
            if has_collected {
                sim.delete(nodes[1], "key-0");
            }
            sim.set(nodes[2], "db", "5432");
            sim.run(20 * SECOND);
            sim.network.streams = fault;
            let new_node = sim.start("new", low_size_limits_config(), &[nodes[0]]);
            let case = format!("{fault:?}, {key_count} keys, collected: {has_collected}");
            assert!(sim.run_until(20 * SECOND, |sim| sim.core(new_node).has_joined()).is_some(), "{case}");
            assert!(value_text(&sim, new_node, nodes[2], "db").is_some(), "{case}");
            assert_eq!(rejection_cause(&sim, new_node, nodes[1]), Some(RejectionCause::Bytes), "{case}");
        }
    }
}

/// Only the node with the low limit still considers the departed owner live, so no other node probes it.
#[test]
fn rejected_owner_that_has_left_is_dropped_from_lookups() {
    let outcome = tidings_sim::internal::generate_scenario(8_804_968).run_unmeasured();
    assert_eq!(outcome.violation, None);
}

/// The strict node could receive for a minute before the owner's backlog alone exceeds its limits.
#[test]
fn rejected_owner_does_not_delay_others_on_a_slow_link() {
    assert_runs_within(8 * SECOND, |sim| {
        let nodes = start_cluster(sim, 3, &config());
        let strict_node = sim.start("strict", Config { max_bytes: 500_000, ..config() }, &nodes[..1]);
        sim.run(10 * SECOND);
        write_keys(sim, nodes[0], 60, 50_000);
        sim.run(5 * SECOND);
        sim.network.limit_bandwidth(Links::ToAny([strict_node].into()), kbit_per_second(128));
        let mut worst = Duration::ZERO;
        for turn in 0..4 {
            // After a pause, the strict node learns about both owners at once.
            sim.pause(strict_node, PausedDelivery::AreLost);
            let key = format!("turn-{turn}");
            sim.set(nodes[0], &key, &ballast(turn, 2_000));
            sim.set(nodes[1], &key, &ballast(turn, 2_000));
            sim.run(35 * SECOND);
            sim.resume(strict_node);
            sim.run(3 * SECOND);
            sim.set(nodes[1], &key, &ballast(turn, 3_000));
            let has_arrived =
                |sim: &Simulation| value_text(sim, strict_node, nodes[1], &key) == Some(ballast(turn, 3_000));
            worst = worst.max(sim.run_until(2 * MINUTE, has_arrived)?);
        }
        assert_eq!(rejection_cause(sim, strict_node, nodes[0]), Some(RejectionCause::Bytes));
        Some(worst)
    });
}

/// Returns an owner, its peer, and a node that rejects the owner. That node has an old replica if it `starts_early`.
fn cluster_with_strict_node(seed: u64, starts_early: bool) -> (Simulation, [NodeIndex; 3]) {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 2, &config());
    let start_strict_node = |sim: &mut Simulation| sim.start("strict", low_size_limits_config(), &nodes);
    let early_node = starts_early.then(|| start_strict_node(&mut sim));
    sim.run(5 * SECOND);
    write_keys(&mut sim, nodes[0], 5, 50_000);
    sim.run(5 * SECOND);
    let strict_node = early_node.unwrap_or_else(|| start_strict_node(&mut sim));
    sim.run(10 * SECOND);
    assert_eq!(rejection_cause(&sim, strict_node, nodes[0]), Some(RejectionCause::Bytes));
    (sim, [nodes[0], nodes[1], strict_node])
}

#[test]
fn joining_node_fetches_the_state_that_its_seed_has_rejected() {
    for seed in 0..20 {
        let (mut sim, [owner, _, strict_node]) = cluster_with_strict_node(seed, seed % 2 == 0);
        let joiner = sim.start("joiner", config(), &[strict_node]);
        sim.run_until(4 * SECOND, |sim| sim.core(joiner).has_joined()).expect("the node joins");
        assert!(sim.value(joiner, owner, "key-4").is_some(), "seed {seed}");
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn node_joins_through_a_rejecting_seed_if_it_finds_no_other_source() {
    for seed in 0..4 {
        let (mut sim, [owner, peer, strict_node]) = cluster_with_strict_node(seed, seed % 2 == 0);
        let joiner = sim.start("joiner", config(), &[strict_node]);
        sim.network.partition(&[joiner], &[owner, peer]);
        assert_eq!(sim.run_until(3 * SECOND, |sim| sim.core(joiner).has_joined()), None, "seed {seed}");
        sim.run_until(5 * SECOND, |sim| sim.core(joiner).has_joined()).expect("the node joins");
    }
}

#[test]
fn new_nodes_do_not_found_a_cluster_beside_a_slow_rejecting_seed() {
    let (mut sim, [owner, peer, strict_node]) = cluster_with_strict_node(0, true);
    write_keys(&mut sim, strict_node, 3, 30_000);
    sim.run(5 * SECOND);
    let joiners = ["one", "two"].map(|name| sim.start(name, config(), &[strict_node]));
    sim.network.partition(&joiners, &[owner, peer]);
    sim.network.limit_bandwidth(Links::FromAny([strict_node].into()), kbit_per_second(128));
    let first_joined = |sim: &Simulation| joiners.into_iter().find(|&node| sim.core(node).has_joined());
    sim.run_until(2 * MINUTE, |sim| first_joined(sim).is_some()).expect("a node joins");
    assert!(sim.value(first_joined(&sim).unwrap(), strict_node, "key-2").is_some());
    assert_eq!(sim.first_violation(), None);
}

#[test]
fn joining_node_waits_for_a_slow_complete_source_until_that_is_lost() {
    let (mut sim, [owner, peer, strict_node]) = cluster_with_strict_node(0, false);
    sim.crash(peer);
    sim.network.limit_bandwidth(Links::FromAny([owner].into()), kbit_per_second(64));
    let joiner = sim.start("joiner", config(), &[strict_node, owner]);
    assert_eq!(sim.run_until(15 * SECOND, |sim| sim.core(joiner).has_joined()), None);
    sim.network.partition(&[joiner], &[owner]);
    sim.run_until(30 * SECOND, |sim| sim.core(joiner).has_joined()).expect("the node joins");
}
