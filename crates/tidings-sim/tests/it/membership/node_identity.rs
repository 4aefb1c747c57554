//! Node identity: name conflicts between two processes, nodes that change their address, and addresses that
//! are reused by another node or cluster.

use std::time::Duration;

use tidings_core::internal::{
    Body, DeltaBatch, DigestEntry, HeartbeatState, MessageParts, NameHolder, PlantedFault, ProcessId, Sender,
    Summary, Syn, plant,
};
use tidings_core::{
    Config, EventKind, Generation, Heartbeat, MemberState, Message, MessageCodec, NodeId, Version,
};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::{
    MINUTE, SECOND, are_mutually_live, config, durable_config, live_member_count, member_state,
    start_cluster, value_text,
};

/// Returns how many restarts of the node called `name` were reported by `viewer`.
fn count_restart_events(sim: &Simulation, viewer: NodeIndex, name: &str) -> usize {
    let is_restart = |kind: &EventKind| matches!(kind, EventKind::Restarted);
    sim.events(viewer)
        .iter()
        .filter(|(_, event)| event.node.as_str() == name && is_restart(&event.kind))
        .count()
}

/// Before a new node joins, it checks whether its name is in use. If so, it reports the address of the node
/// that has the name, and no member mistakes the newcomer for a restart of that node.
#[test]
fn new_node_with_a_duplicate_name_does_not_join() {
    for seed in 0..10 {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, 6, &config());
        sim.set(nodes[3], "color", "green");
        sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
        let duplicate = sim.start("node-3", config(), &[nodes[1]]);
        sim.run_until(3 * SECOND, |sim| sim.core(duplicate).name_conflict().is_some())
            .expect("the duplicate yields");
        let conflict = sim.core(duplicate).name_conflict().unwrap();
        assert_eq!((conflict.here, conflict.there), (duplicate.address(), nodes[3].address()));
        assert!(conflict.at_start);
        sim.run(MINUTE);
        assert!(nodes.iter().all(|&node| count_restart_events(&sim, node, "node-3") == 0));
        assert_eq!(value_text(&sim, nodes[0], nodes[3], "color").as_deref(), Some("green"));
        assert!(sim.core(nodes[3]).name_conflict().is_none());
    }
}

/// Two processes with the same node name do not notice each other at startup, because the seed is
/// unreachable. Once they can communicate, exactly one of them stops, and other nodes do not keep switching
/// between the two.
#[test]
fn name_conflict_missed_at_startup_is_resolved_later() {
    for seed in 0..10 {
        let mut sim = Simulation::new(100 + seed);
        let nodes = start_cluster(&mut sim, 6, &config());
        sim.network.partition(&[NodeIndex(6)], &nodes);
        let duplicate = sim.start("node-3", config(), &[nodes[0]]);
        sim.run(MINUTE);
        assert!(sim.core(duplicate).has_started());
        sim.set(nodes[3], "mine", "first");
        sim.set(duplicate, "mine", "second");
        sim.network.heal();
        let find_loser = |sim: &Simulation| {
            [nodes[3], duplicate].into_iter().find(|&node| sim.core(node).name_conflict().is_some())
        };
        sim.run_until(20 * SECOND, |sim| find_loser(sim).is_some()).expect("one of them stops");
        let loser = find_loser(&sim).unwrap();
        let winner = if loser == duplicate { nodes[3] } else { duplicate };
        assert!(!sim.core(loser).name_conflict().unwrap().at_start);
        sim.crash(loser);
        let others: Vec<_> = nodes.iter().copied().filter(|&node| node != nodes[3]).collect();
        let winner_value = if winner == duplicate { "second" } else { "first" };
        sim.run_until(MINUTE, |sim| {
            others.iter().all(|&node| value_text(sim, node, winner, "mine").as_deref() == Some(winner_value))
        })
        .expect("the winner is believed");
        let restart_counts: Vec<_> =
            others.iter().map(|&node| count_restart_events(&sim, node, "node-3")).collect();
        assert!(restart_counts.iter().all(|&count| count <= 4), "{restart_counts:?}");
        sim.run(2 * MINUTE);
        assert!(sim.core(winner).name_conflict().is_none());
        assert!(
            others
                .iter()
                .zip(restart_counts)
                .all(|(&node, count_before)| count_restart_events(&sim, node, "node-3") == count_before)
        );
        assert!(others.iter().all(|&node| live_member_count(&sim, node) == 6));
    }
}

/// The way in which a node is unavailable while another process replaces it.
#[derive(Debug, Clone, Copy)]
enum NodeOutage {
    /// The node is paused, and its datagrams are either queued or lost.
    Paused(PausedDelivery),
    /// The node is partitioned from all others.
    PartitionedAlone,
    /// The node is partitioned from the cluster together with one other node.
    PartitionedWithPeer,
}

/// Makes node-3 unavailable after `uptime`, starts a replacement with the same name ten seconds later, and
/// ends the outage when the replacement has run for `replacement_age`.
///
/// Returns `true` if only the old process gives up the name, and the other nodes hold the replacement's keys
/// half a minute later.
fn replacement_wins_name_conflict(
    seed: u64,
    outage: NodeOutage,
    uptime: Duration,
    replacement_age: Duration,
) -> bool {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 6, &config());
    sim.run(uptime);
    sim.set(nodes[3], "who", "old");
    sim.run(5 * SECOND);
    let isolated = if let NodeOutage::PartitionedWithPeer = outage { &nodes[3..5] } else { &nodes[3..4] };
    if let NodeOutage::Paused(paused_delivery) = outage {
        sim.pause(nodes[3], paused_delivery);
    } else {
        let others = nodes.iter().copied().chain([NodeIndex(6)]).filter(|node| !isolated.contains(node));
        sim.network.partition(isolated, &others.collect::<Vec<_>>());
    }
    sim.run(10 * SECOND);
    let replacement = sim.start("node-3", config(), &[nodes[0]]);
    sim.run_until(5 * SECOND, |sim| sim.core(replacement).has_started()).expect("the name is free");
    sim.set(replacement, "who", "new");
    sim.run(replacement_age);
    sim.network.heal();
    if matches!(outage, NodeOutage::Paused(_)) {
        sim.resume(nodes[3]);
    }
    let has_conflict = |sim: &Simulation, node| sim.core(node).name_conflict().is_some();
    sim.run_until(MINUTE, |sim| has_conflict(sim, nodes[3]) || has_conflict(sim, replacement))
        .expect("one process yields");
    let loser = if has_conflict(&sim, replacement) { replacement } else { nodes[3] };
    sim.crash(loser);
    sim.run(MINUTE / 2);
    let others = [0, 1, 2, 4, 5].map(|index| nodes[index]);
    loser == nodes[3]
        && !has_conflict(&sim, replacement)
        && others.iter().all(|&node| value_text(&sim, node, replacement, "who").as_deref() == Some("new"))
}

/// A machine is lost, and a scheduler starts its node elsewhere. When the machine returns, the new process
/// keeps the name, no matter how recently it started.
#[test]
fn replacement_wins_the_name_conflict_with_a_returning_node() {
    let outages = [
        NodeOutage::Paused(PausedDelivery::Wait),
        NodeOutage::Paused(PausedDelivery::AreLost),
        NodeOutage::PartitionedAlone,
        NodeOutage::PartitionedWithPeer,
    ];
    let mut seed = 800;
    for outage in outages {
        for uptime in [SECOND, MINUTE, 5 * MINUTE] {
            for replacement_age in [Duration::ZERO, SECOND, 20 * SECOND, 2 * MINUTE] {
                seed += 1;
                assert!(
                    replacement_wins_name_conflict(seed, outage, uptime, replacement_age),
                    "{outage:?}, {uptime:?}, {replacement_age:?}"
                );
            }
        }
        plant(Some(PlantedFault::YieldsNameToReplacedProcess));
        let keeps_name = replacement_wins_name_conflict(seed, outage, MINUTE, SECOND);
        plant(None);
        assert!(!keeps_name, "the planted fault must change the result");
    }
}

/// A process that starts from a copy of another node's disk must report a name conflict. It has the same
/// saved generation and versions as the original, but could write different values.
#[test]
fn node_started_from_a_cloned_disk_reports_a_name_conflict() {
    let mut sim = Simulation::new(10);
    let nodes = start_cluster(&mut sim, 4, &durable_config());
    sim.set(nodes[2], "color", "green");
    sim.run(5 * SECOND);
    let cloned_node = sim.start_from_disk_copy(nodes[2], &[nodes[0]]);
    sim.run_until(3 * SECOND, |sim| sim.core(cloned_node).name_conflict().is_some())
        .expect("the duplicate yields");
    sim.run(MINUTE);
    assert!(nodes.iter().all(|&node| value_text(&sim, node, nodes[2], "color").as_deref() == Some("green")));
}

/// A node restarts at a new address, as containers do. Nothing responds at the old address, so the startup
/// check for duplicate names passes.
#[test]
fn node_can_restart_at_a_new_address() {
    let mut sim = Simulation::new(11);
    let nodes = start_cluster(&mut sim, 5, &config());
    sim.set(nodes[2], "old", "1");
    sim.run(5 * SECOND);
    sim.crash(nodes[2]);
    let moved = sim.start("node-2", config(), &[nodes[0]]);
    let others: Vec<_> = [0, 1, 3, 4].map(|index| nodes[index]).into();
    sim.run_until(10 * SECOND, |sim| {
        others.iter().all(|&node| sim.member(node, moved).unwrap().address == moved.address())
    })
    .expect("all nodes know the new address");
    sim.run(MINUTE);
    assert!(others.iter().all(|&node| member_state(&sim, node, moved) == Some(MemberState::Live)));
    assert!(others.iter().all(|&node| value_text(&sim, node, moved, "old").is_none()));
}

/// A node that restarts twenty times appears once in every member list.
#[test]
fn twenty_restarts_leave_one_member_entry() {
    let mut sim = Simulation::new(12);
    let nodes = start_cluster(&mut sim, 5, &config());
    for turn in 0..20 {
        sim.crash(nodes[3]);
        sim.run(SECOND / 2 * (turn % 7));
        sim.restart(nodes[3], if turn % 2 == 0 { DiskAfterCrash::Lost } else { DiskAfterCrash::Kept });
        sim.run(SECOND * (turn % 5));
    }
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("all are live");
    for &node in &nodes {
        assert_eq!(sim.core(node).members(sim.moment()).len(), 5);
    }
}

/// Two nodes swap their addresses. Each is found at its new address under its own name, and their state is
/// not mixed up.
#[test]
fn address_swap_preserves_node_identities() {
    for seed in 0..10 {
        let mut sim = Simulation::new(400 + seed);
        let nodes = start_cluster(&mut sim, 6, &config());
        sim.set(nodes[2], "who", "two");
        sim.set(nodes[4], "who", "four");
        sim.run(5 * SECOND);
        sim.swap_addresses(nodes[2], nodes[4]);
        let all_addresses_correct = |sim: &Simulation| {
            nodes.iter().all(|&viewer| {
                nodes.iter().all(|&node| {
                    let member = sim.member(viewer, node);
                    member.is_some_and(|member| {
                        member.address == sim.address(node) && member.standing == MemberState::Live
                    })
                })
            })
        };
        sim.run_until(MINUTE, all_addresses_correct).expect("all nodes know the new addresses");
        sim.set(nodes[2], "who", "again");
        sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
        assert_eq!(value_text(&sim, nodes[0], nodes[2], "who").as_deref(), Some("again"));
        assert_eq!(live_member_count(&sim, nodes[0]), 6);
    }
}

/// A node with a different name starts at the address of a crashed node. The cluster keeps the two apart.
#[test]
fn new_node_at_a_reused_address_is_a_separate_member() {
    let mut sim = Simulation::new(13);
    let nodes = start_cluster(&mut sim, 5, &config());
    sim.crash(nodes[3]);
    sim.rename(nodes[3], "other");
    let others: Vec<_> = [0, 1, 2, 4].map(|index| nodes[index]).into();
    sim.run_until(2 * MINUTE, |sim| {
        others.iter().all(|&node| member_state(sim, node, nodes[3]) == Some(MemberState::Live))
    })
    .expect("the newcomer is known");
    let old_name = tidings_core::NodeName::new("node-3").unwrap();
    let is_old_node_unreachable = |sim: &Simulation| {
        others.iter().all(|&node| {
            let state = sim.core(node).state(&old_name, sim.moment());
            state.is_some_and(|state| state.member.standing == MemberState::Unreachable)
        })
    };
    sim.run_until(2 * MINUTE, is_old_node_unreachable).expect("the old one is not taken for the new one");
    sim.run(5 * MINUTE);
    assert!(is_old_node_unreachable(&sim) && others.iter().all(|&node| live_member_count(&sim, node) == 5));
}

/// Nodes of two different clusters swap addresses. No state crosses from one cluster to the other.
#[test]
fn address_reuse_does_not_merge_clusters() {
    let mut sim = Simulation::new(38);
    let our_nodes = start_cluster(&mut sim, 4, &config());
    let other_config = Config::new("other");
    let their_nodes: Vec<_> = (0..4)
        .map(|index| sim.start(&format!("their-{index}"), other_config.clone(), &[NodeIndex(4)]))
        .collect();
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &their_nodes)).expect("the other cluster forms");
    sim.set(our_nodes[2], "color", "green");
    sim.set(their_nodes[2], "color", "red");
    sim.run(5 * SECOND);
    sim.swap_addresses(our_nodes[2], their_nodes[2]);
    sim.run(2 * MINUTE);
    for (nodes, foreign_prefix) in [(&our_nodes, "their-"), (&their_nodes, "node-")] {
        for &node in nodes.iter() {
            let members = sim.core(node).members(sim.moment());
            assert_eq!(members.len(), 4);
            assert!(members.iter().all(|member| !member.name.as_str().starts_with(foreign_prefix)));
        }
        assert!(are_mutually_live(&sim, nodes));
    }
    assert!(sim.counts().refused > 0);
}

/// A node advertises an address at which it cannot be reached. Its peers try the source address of its
/// datagrams, and use that instead.
#[test]
fn observed_address_replaces_a_wrong_advertised_address() {
    let mut sim = Simulation::new(39);
    let nodes = start_cluster(&mut sim, 4, &config());
    sim.restart_advertising(nodes[3], NodeIndex(77).address());
    let all_know_real_address = |sim: &Simulation| {
        nodes[..3].iter().all(|&node| sim.member(node, nodes[3]).unwrap().address == nodes[3].address())
    };
    sim.run_until(MINUTE, |sim| !all_know_real_address(sim)).expect("the peers use the advertised address");
    sim.run_until(2 * MINUTE, all_know_real_address).expect("the peers use the observed address");
    sim.run(Duration::from_secs(600));
    assert!(nodes[..3].iter().all(|&node| member_state(&sim, node, nodes[3]) == Some(MemberState::Live)));
}

/// A new node with a duplicate name gives way to the running node, which is never stopped. This holds even if
/// one seed knows no members, replies are late or lost, or the new node is paused while it checks whether the
/// name is in use.
#[test]
fn duplicate_name_is_detected_despite_late_or_lost_replies() {
    let mut incumbents_stopped = 0;
    for seed in 0..40_u64 {
        let mut sim = Simulation::new(500 + seed);
        let nodes = start_cluster(&mut sim, 5, &config());
        let uninformed_seed = sim.start("fresh", config(), &[]);
        match seed % 4 {
            0 => sim.network.loss = PerMille(100),
            1 => sim.network.latency = (SECOND / 10, 2 * SECOND / 5),
            _ => {}
        }
        let duplicate = sim.start("node-3", config(), &[nodes[1], uninformed_seed]);
        if seed % 4 == 2 {
            sim.run(SECOND / 1_000);
            sim.pause(duplicate, PausedDelivery::Wait);
            sim.run(3 * SECOND);
            sim.resume(duplicate);
        }
        sim.run(30 * SECOND);
        let conflicts = [duplicate, nodes[3]].map(|node| sim.core(node).name_conflict().is_some());
        assert_eq!(conflicts.iter().filter(|conflict| **conflict).count(), 1, "seed {seed}");
        incumbents_stopped += u32::from(conflicts[1]);
    }
    assert_eq!(incumbents_stopped, 0, "a running node was stopped");
}

/// An unknown sender that uses a node's name with the maximum generation does not stop that node. Nor does
/// the node drop a seed when forged duplicate-name queries (WHO messages) in the node's own name keep
/// arriving from that seed's address.
#[test]
fn forged_name_conflicts_do_not_stop_a_node() {
    let mut sim = Simulation::new(600);
    let nodes = start_cluster(&mut sim, 4, &config());
    let codec = MessageCodec::new("test");
    let id = sim.name(nodes[2]).id();
    let unknown_address = NodeIndex(77).address();
    let heartbeat_state = HeartbeatState { generation: Generation(u64::MAX), heartbeat: Heartbeat(1) };
    let send_forged = |sim: &mut Simulation,
                       heartbeat_state: HeartbeatState,
                       exchange: u32,
                       body: Body,
                       from: std::net::SocketAddr| {
        let sender = Sender { id, heartbeat: heartbeat_state, max: Version(0) };
        sim.inject(nodes[2], from, &codec.encode(&Message::new(sender, exchange, body)));
    };
    for turn in 0..100 {
        send_forged(&mut sim, heartbeat_state, turn, Body::Ack2(DeltaBatch::default()), unknown_address);
        send_forged(
            &mut sim,
            heartbeat_state,
            turn,
            Body::NameQueryResponse(NameHolder::Me(ProcessId(u64::MAX))),
            unknown_address,
        );
        let low_heartbeat = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
        for seed in &nodes[..2] {
            send_forged(
                &mut sim,
                low_heartbeat,
                turn,
                Body::NameQuery(ProcessId(turn.into())),
                seed.address(),
            );
        }
        sim.run(SECOND / 10);
    }
    assert!(sim.core(nodes[2]).name_conflict().is_none());
    assert_eq!(sim.core(nodes[2]).seed_count(), 1);
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("all nodes are live");
}

/// A peer falsely attributes a higher generation to a node. The node still refutes that, even while it
/// receives a steady stream of messages forged in its own name.
#[test]
fn repeated_impersonation_does_not_block_refutation() {
    let mut sim = Simulation::new(700);
    let nodes = start_cluster(&mut sim, 4, &config());
    let codec = MessageCodec::new("test");
    let id = sim.name(nodes[2]).id();
    let old_generation = sim.core(nodes[2]).generation();
    let heartbeat_state = HeartbeatState { generation: old_generation, heartbeat: Heartbeat(1) };
    let impersonation = Message::new(
        Sender { id, heartbeat: heartbeat_state, max: Version(0) },
        3,
        Body::Ack2(DeltaBatch::default()),
    );
    let claimed_generation = Generation(old_generation.0 + 3_600_000);
    let digest_entry = DigestEntry { id, generation: claimed_generation, max: Version(9) };
    let heartbeats = Vec::new();
    let evidence = Vec::new();
    let syn = Syn {
        is_pull: false,
        summary: Summary(1),
        heartbeats,
        evidence,
        digest_entries: vec![digest_entry],
        fingerprints: None,
        sketch: Vec::new(),
        window: None,
        cookie: None,
        write_quota: None,
        unreachable: Vec::new(),
        rejected: Vec::new(),
    };
    let claim = Message::new(
        Sender { id: NodeId(77), heartbeat: heartbeat_state, max: Version(0) },
        3,
        Body::Syn(syn),
    );
    for turn in 0..50 {
        sim.inject(nodes[2], NodeIndex(50 + turn % 3).address(), &codec.encode(&impersonation));
        if turn == 5 {
            sim.inject(nodes[2], NodeIndex(60).address(), &codec.encode(&claim));
        }
        sim.run(SECOND / 10);
    }
    assert!(sim.core(nodes[2]).generation() > claimed_generation);
}
