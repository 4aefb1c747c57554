//! Forgetting nodes, either on an operator's command or after `forget_after`.
//!
//! Death certificates keep stale replicas from resurrecting a forgotten node, and only the node itself can
//! return. Forgotten nodes must cost no memory or traffic in the long run.

use std::time::Duration;

use tidings_core::internal::{
    Body, DeathCertificate, Delta, DeltaBatch, HeartbeatState, MessageParts, PlantedFault, Sender,
    SimulatorHooks, plant,
};
use tidings_core::{
    Config, EventKind, Heartbeat, MemberState, Message, MessageCodec, Moment, NodeId, NodeName, RemoveError,
    Version,
};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation, StreamFault, ballast};

use crate::sample::{Sample, sampled_test};
use crate::{
    MINUTE, SECOND, are_mutually_live, config, live_member_count, member_state, offset_seed, start_cluster,
    value_text,
};

/// Returns a configuration that forgets unreachable and departed nodes after two minutes.
fn short_forget_after_config() -> Config {
    Config { forget_after: 2 * MINUTE, ..config() }
}

fn has_member(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> bool {
    sim.member(viewer, subject).is_some()
}

fn has_death_certificate(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> bool {
    let forgotten = sim.core(viewer).forgotten_nodes(sim.moment());
    forgotten.iter().any(|entry| entry.name == *sim.name(subject))
}

fn run_until_unreachable(sim: &mut Simulation, viewers: &[NodeIndex], subject: NodeIndex) {
    let all_see_unreachable = |sim: &Simulation| {
        viewers.iter().all(|&node| member_state(sim, node, subject) == Some(MemberState::Unreachable))
    };
    sim.run_until(2 * MINUTE, all_see_unreachable).expect("all viewers mark the node as unreachable");
}

fn run_until_forgotten(
    sim: &mut Simulation,
    viewers: &[NodeIndex],
    subject: NodeIndex,
    limit: Duration,
) -> Duration {
    sim.run_until(limit, |sim| viewers.iter().all(|&node| !has_member(sim, node, subject)))
        .expect("all viewers forget the node")
}

/// Makes `node` leave gracefully, and then ends its process.
fn leave_and_stop(sim: &mut Simulation, node: NodeIndex) {
    sim.leave(node);
    sim.run_until(MINUTE, |sim| sim.core(node).has_left()).expect("the leave completes");
    sim.crash(node);
}

/// Returns how many `Joined` events `viewer` emitted for `subject`.
fn join_event_count(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> usize {
    let is_join =
        |event: &tidings_core::Event| event.kind == EventKind::Joined && event.node == *sim.name(subject);
    sim.events(viewer).iter().filter(|(_, event)| is_join(event)).count()
}

#[test]
fn node_removal_spreads_immediately() {
    let mut sim = Simulation::new(1);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 16, &config());
    sim.set(nodes[3], "color", "green");
    sim.run(5 * SECOND);
    sim.crash(nodes[3]);
    let others: Vec<_> = nodes.iter().copied().filter(|&node| node != nodes[3]).collect();
    run_until_unreachable(&mut sim, &others, nodes[3]);
    let removed = sim.remove(nodes[0], nodes[3]).expect("an unreachable node can be removed");
    assert_eq!((removed.was, removed.keys), (Some(MemberState::Unreachable), 1));
    assert!(removed.quiet > 2 * SECOND && removed.remembered_for == 2 * config().forget_after);
    let elapsed = run_until_forgotten(&mut sim, &others, nodes[3], MINUTE);
    assert!(elapsed < SECOND, "all forget it within {elapsed:?}");
    assert!(others.iter().all(|&node| has_death_certificate(&sim, node, nodes[3])));
    let removed_again = sim.remove(nodes[5], nodes[3]).expect("removing a forgotten node succeeds");
    assert_eq!((removed_again.was, removed_again.keys), (None, 0));
    sim.run(MINUTE);
    assert!(sim.has_converged() && sim.first_violation().is_none(), "{:?}", sim.first_violation());
}

#[test]
fn removing_a_local_live_or_unknown_node_fails() {
    let mut sim = Simulation::new(2);
    let nodes = start_cluster(&mut sim, 3, &config());
    let outsider = sim.start("stranger", Config::new("another"), &[]);
    let node_name = |node| sim.name(node).clone();
    let [own_name, live_name, unknown_name] = [node_name(nodes[0]), node_name(nodes[1]), node_name(outsider)];
    assert_eq!(sim.remove(nodes[0], nodes[0]), Err(RemoveError::Myself { node: own_name }));
    assert_eq!(sim.remove(nodes[0], nodes[1]), Err(RemoveError::Live { node: live_name }));
    assert_eq!(sim.remove(nodes[0], outsider), Err(RemoveError::Unknown { node: unknown_name }));
    assert!(are_mutually_live(&sim, &nodes));
}

/// A node that is removed while it is still running refutes the removal within the same incarnation, and all
/// peers fetch its keys again.
#[test]
fn running_node_refutes_being_removed() {
    for seed in 0..10 {
        let mut sim = Simulation::new(300 + seed);
        sim.enable_checker();
        let nodes = start_cluster(&mut sim, 8, &config());
        sim.set(nodes[5], "color", "green");
        sim.run(5 * SECOND);
        let paused = nodes[5];
        let others = [&nodes[..5], &nodes[6..]].concat();
        let generation = sim.core(paused).generation();
        sim.pause(paused, PausedDelivery::AreLost);
        run_until_unreachable(&mut sim, &others, paused);
        sim.remove(nodes[0], paused).expect("an unreachable node can be removed");
        run_until_forgotten(&mut sim, &others, paused, MINUTE);
        sim.resume(paused);
        let elapsed = sim
            .run_until(MINUTE, |sim| are_mutually_live(sim, &nodes))
            .expect("all nodes see the node as live again");
        assert!(elapsed < 15 * SECOND, "seed {seed}: all know it again in {elapsed:?}");
        let all_have_key = |sim: &Simulation| {
            others.iter().all(|&node| value_text(sim, node, paused, "color").as_deref() == Some("green"))
        };
        sim.run_until(MINUTE, all_have_key).expect("all nodes have the key");
        assert_eq!(sim.core(paused).generation(), generation, "the node keeps its incarnation");
        sim.run(2 * MINUTE);
        assert!(
            sim.has_converged() && sim.first_violation().is_none(),
            "seed {seed}: {:?}",
            sim.first_violation()
        );
    }
}

/// A node is removed while a peer is partitioned away. In some runs, the partition outlasts the death
/// certificates. The peer does not resurrect the node when the partition heals, which was a bug in Cassandra
/// (CASSANDRA-2371, CASSANDRA-2961 and CASSANDRA-5216).
#[test]
fn node_removed_during_a_partition_never_reappears() {
    for (seed, partition_duration) in
        (0..6).zip([MINUTE, 3 * MINUTE / 2, 3 * MINUTE, 5 * MINUTE, 8 * MINUTE, 12 * MINUTE])
    {
        let mut sim = Simulation::new(1_900 + seed);
        sim.enable_checker();
        let nodes = start_cluster(&mut sim, 10, &short_forget_after_config());
        let dead = nodes[4];
        let peer = nodes[7];
        let others: Vec<_> = nodes.iter().copied().filter(|&node| node != dead && node != peer).collect();
        sim.network.partition(&[peer], &others);
        // The partitioned peer receives later heartbeats from the node than the others do.
        sim.run(3 * SECOND);
        sim.crash(dead);
        run_until_unreachable(&mut sim, &others, dead);
        sim.remove(nodes[0], dead).expect("an unreachable node can be removed");
        run_until_forgotten(&mut sim, &others, dead, MINUTE);
        sim.run(partition_duration);
        sim.network.heal();
        let survivors = [others.as_slice(), &[peer]].concat();
        let has_settled = |sim: &Simulation| {
            !has_member(sim, peer, dead)
                && survivors.iter().all(|&node| live_member_count(sim, node) == survivors.len())
        };
        let elapsed = sim.run_until(3 * MINUTE, has_settled).expect("the peer forgets it");
        sim.run(10 * MINUTE);
        for &node in &others {
            assert_eq!(
                join_event_count(&sim, node, dead),
                1,
                "away for {partition_duration:?}, heal took {elapsed:?}"
            );
            assert!(!has_member(&sim, node, dead));
        }
        assert!(
            sim.has_converged() && sim.first_violation().is_none(),
            "away for {partition_duration:?}: {:?}",
            sim.first_violation()
        );
    }
}

/// The last heartbeat that a cut-off node knows is older than the one that the others know, so its `forget_after`
/// would end first, and its death certificate would apply to all.
#[test]
fn earlier_partition_does_not_make_the_cluster_forget_a_node_early() {
    for seed in 0..40 {
        let mut sim = Simulation::new(2_000 + seed);
        sim.enable_checker();
        let nodes = start_cluster(&mut sim, 7, &short_forget_after_config());
        let (gone, survivors) = (nodes[5], &nodes[..5]);
        sim.network.partition(&nodes[..2], &nodes[2..]);
        sim.run(40 * SECOND);
        if seed % 2 == 0 {
            leave_and_stop(&mut sim, gone);
        } else {
            sim.crash(gone);
        }
        // An unreachable node stops the short heartbeats, which include those of departed nodes.
        sim.run(15 * SECOND);
        if seed % 4 < 2 {
            sim.crash(nodes[6]);
        }
        sim.run(5 * SECOND);
        sim.network.heal();
        sim.run(98 * SECOND);
        assert!(survivors.iter().all(|&node| has_member(&sim, node, gone)), "seed {seed}");
        run_until_forgotten(&mut sim, survivors, gone, 5 * SECOND);
        assert!(sim.first_violation().is_none(), "seed {seed}: {:?}", sim.first_violation());
    }
}

#[test]
fn pause_during_a_departure_does_not_make_the_cluster_forget_the_node_early() {
    for seed in 0..10 {
        let mut sim = Simulation::new(2_100 + seed);
        let nodes = start_cluster(&mut sim, 5, &short_forget_after_config());
        let (gone, survivors) = (nodes[4], &nodes[..3]);
        sim.pause(nodes[0], PausedDelivery::AreLost);
        sim.run(MINUTE);
        leave_and_stop(&mut sim, gone);
        sim.run(10 * SECOND);
        sim.crash(nodes[3]);
        sim.run(10 * SECOND);
        sim.resume(nodes[0]);
        sim.run(98 * SECOND);
        assert!(survivors.iter().all(|&node| has_member(&sim, node, gone)), "seed {seed}");
        run_until_forgotten(&mut sim, survivors, gone, 5 * SECOND);
    }
}

/// Pieces overstate the age of their owner's heartbeat.
#[test]
fn join_without_streams_does_not_make_the_cluster_forget_a_node_early() {
    for seed in 0..10 {
        let mut sim = Simulation::new(2_200 + seed);
        sim.network.streams = StreamFault::Refused;
        let nodes = start_cluster(&mut sim, 3, &short_forget_after_config());
        let (&gone, survivors) = nodes.split_last().unwrap();
        sim.set(gone, "large", &ballast(seed, 20_000));
        sim.run(20 * SECOND);
        sim.lose_machine(gone);
        sim.run(10 * SECOND);
        sim.start("newcomer", short_forget_after_config(), survivors);
        sim.run(107 * SECOND);
        assert!(survivors.iter().all(|&node| has_member(&sim, node, gone)), "seed {seed}");
        run_until_forgotten(&mut sim, survivors, gone, 6 * SECOND);
    }
}

/// Two hundred nodes join and then crash or leave. All are forgotten, none is resurrected, and the member
/// table returns to its original size.
#[test]
fn member_table_shrinks_back_after_two_hundred_transient_nodes() {
    let mut sim = Simulation::new(20);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 8, &short_forget_after_config());
    for turn in 0..50 {
        let transient_nodes: Vec<_> = (0..4)
            .map(|offset| {
                sim.start(&format!("guest-{turn}-{offset}"), short_forget_after_config(), &[nodes[0]])
            })
            .collect();
        sim.run(15 * SECOND);
        for (index, transient) in transient_nodes.into_iter().enumerate() {
            if index % 2 == 0 { sim.crash(transient) } else { leave_and_stop(&mut sim, transient) }
        }
        let max_known = nodes.iter().map(|&node| sim.core(node).node_ids().len()).max().unwrap();
        // The bound allows for the nodes of the last two minutes, and those whose crash is still being
        // detected.
        assert!(max_known <= 8 + 4 * 12, "{max_known} nodes are known in turn {turn}");
    }
    sim.run(2 * short_forget_after_config().forget_after);
    for &node in &nodes {
        assert_eq!(sim.core(node).node_ids().len(), nodes.len(), "{:?}", sim.first_violation());
    }
    sim.run(2 * short_forget_after_config().forget_after);
    for &node in &nodes {
        assert_eq!(
            sim.core(node).bookkeeping_stats(sim.moment()).certificates,
            0,
            "death certificates expire"
        );
    }
    assert!(
        are_mutually_live(&sim, &nodes) && sim.has_converged() && sim.first_violation().is_none(),
        "{:?}",
        sim.first_violation()
    );
}

/// Two hundred nodes join and leave a cluster of twenty. Every join succeeds, and each node holds only live
/// members and those that left within `forget_after`.
#[test]
fn churn_keeps_only_live_and_recently_departed_nodes_in_memory() {
    let mut sim = Simulation::new(6);
    let nodes = start_cluster(&mut sim, 20, &short_forget_after_config());
    let join_interval = 5 * SECOND;
    let mut departure_times = Vec::new();
    for turn in 0..200 {
        let transient = sim.start(&format!("guest-{turn}"), short_forget_after_config(), &[nodes[turn % 20]]);
        sim.run(join_interval);
        assert!(live_member_count(&sim, transient) >= 20, "guest {turn} joins");
        leave_and_stop(&mut sim, transient);
        departure_times.push(sim.moment());
        let recent_departures = departure_times
            .iter()
            .filter(|left_at| {
                sim.moment().since(**left_at) <= short_forget_after_config().forget_after + join_interval
            })
            .count();
        for &node in &nodes {
            let known_count = sim.core(node).node_ids().len();
            let stats = sim.core(node).bookkeeping_stats(sim.moment());
            assert!(
                known_count <= 20 + 1 + recent_departures,
                "{known_count} nodes are held, {recent_departures} left of late"
            );
            assert!(stats.certificates <= 2 * (recent_departures + 1), "{stats:?}");
        }
    }
}

/// Departed nodes are eventually purged from memory, and idle traffic returns to its level from before they
/// joined.
#[test]
fn departed_nodes_are_purged() {
    // The first ratio averages 1.22 with a standard deviation of 0.05, so its bound needs a large sample.
    let runs: Vec<_> = (28..64).map(|seed| idle_traffic_after_departures(offset_seed(seed))).collect();
    for (phase, max_ratio) in [1.25, 3.0, 1.1].into_iter().enumerate() {
        let mean = runs.iter().map(|ratios| ratios[phase]).sum::<f64>() / runs.len() as f64;
        assert!(mean < max_ratio, "phase {phase}: {runs:.2?}");
    }
}

/// Returns the idle traffic while the certificates of forty departed nodes exist, while they expire, and afterwards,
/// relative to the traffic before those nodes joined.
fn idle_traffic_after_departures(seed: u64) -> [f64; 3] {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 12, &short_forget_after_config());
    let idle_bytes_per_minute = |sim: &mut Simulation| {
        let counts_before = sim.counts();
        sim.run(MINUTE);
        (sim.counts() - counts_before).bytes
    };
    sim.run(2 * MINUTE);
    let baseline_bytes = idle_bytes_per_minute(&mut sim);
    let transient_nodes: Vec<_> = (0..40)
        .map(|index| sim.start(&format!("guest-{index}"), short_forget_after_config(), &[nodes[0]]))
        .collect();
    sim.run(MINUTE);
    for &transient in &transient_nodes {
        leave_and_stop(&mut sim, transient);
    }
    sim.run(short_forget_after_config().forget_after + MINUTE / 2);
    assert!(nodes.iter().all(|&node| sim.core(node).node_ids().len() == 12));
    let bytes_with_certificates = idle_bytes_per_minute(&mut sim);
    // Traffic rises for a while, because the certificates do not stop being gossiped at quite the same time.
    let bytes_while_expiring = idle_bytes_per_minute(&mut sim);
    sim.run(4 * short_forget_after_config().forget_after);
    let final_bytes = idle_bytes_per_minute(&mut sim);
    assert!(nodes.iter().all(|&node| sim.core(node).bookkeeping_stats(sim.moment()).certificates == 0));
    [bytes_with_certificates, bytes_while_expiring, final_bytes]
        .map(|bytes| bytes as f64 / baseline_bytes as f64)
}

/// Pauses a node until all death certificates have expired. Returns whether the resumed node then
/// reintroduces another node that crashed during the pause.
fn resumed_node_resurrects_dead_node() -> bool {
    let mut sim = Simulation::new(30);
    let nodes = start_cluster(&mut sim, 5, &short_forget_after_config());
    let paused = nodes[0];
    let dead = nodes[1];
    let others = &nodes[2..];
    sim.pause(paused, PausedDelivery::AreLost);
    sim.crash(dead);
    run_until_forgotten(&mut sim, others, dead, 4 * MINUTE);
    sim.run(3 * short_forget_after_config().forget_after);
    let joins_before = join_event_count(&sim, others[0], dead);
    sim.resume(paused);
    sim.run(MINUTE);
    assert!(
        nodes
            .iter()
            .all(|&viewer| viewer == dead || member_state(&sim, viewer, paused) == Some(MemberState::Live))
    );
    assert!(!has_member(&sim, paused, dead), "the resumed node forgets the dead node too");
    join_event_count(&sim, others[0], dead) > joins_before
}

#[test]
fn pause_outlasting_death_certificates_resurrects_no_node() {
    assert!(!resumed_node_resurrects_dead_node());
    plant(Some(PlantedFault::AcceptsExpiredIntroduction));
    let is_resurrected = resumed_node_resurrects_dead_node();
    plant(None);
    assert!(is_resurrected, "the planted fault must change the result");
}

/// A node is partitioned, and then paused for longer than `forget_after`. When it resumes, it does not forget
/// its peers, which are still running.
#[test]
fn node_paused_during_a_partition_forgets_no_running_node() {
    let mut sim = Simulation::new(31);
    let nodes = start_cluster(&mut sim, 5, &short_forget_after_config());
    let (paused, others) = nodes.split_first().unwrap();
    sim.network.partition(&nodes[..1], others);
    sim.run(MINUTE / 2);
    assert_eq!(live_member_count(&sim, *paused), 1);
    sim.pause(*paused, PausedDelivery::AreLost);
    sim.network.heal();
    sim.run(2 * short_forget_after_config().forget_after);
    sim.resume(*paused);
    sim.run(MINUTE / 2);
    assert_eq!(live_member_count(&sim, *paused), 5);
    let is_forgotten_event =
        |(_, event): &(Moment, tidings_core::Event)| matches!(event.kind, EventKind::Forgotten { .. });
    assert!(!sim.events(*paused).iter().any(is_forgotten_event));
}

/// A restart starts a new incarnation of the same member and never adds a member, even under 20 % packet
/// loss.
fn restarts_do_not_inflate_the_member_count(sample: Sample) {
    let mut sim = Simulation::new(29);
    let nodes = sim.start_with_known_members(100, &short_forget_after_config());
    sim.network.loss = PerMille(200);
    for turn in 0..sample.pick(2, 20) {
        for batch in nodes.chunks(10).skip(turn % 2).step_by(2) {
            for &node in batch {
                sim.crash(node);
            }
            sim.run(SECOND);
            for &node in batch {
                sim.restart(node, DiskAfterCrash::Lost);
            }
        }
        sim.run(5 * SECOND);
        assert!(nodes.iter().all(|&node| sim.core(node).node_ids().len() <= nodes.len()));
    }
    sim.network.loss = PerMille(0);
    sim.run_until(3 * MINUTE, |sim| are_mutually_live(sim, &nodes))
        .expect("all nodes see each other as live");
    assert!(nodes.iter().all(|&node| sim.core(node).bookkeeping_stats(sim.moment()).certificates == 0));
}
sampled_test!(restarts_do_not_inflate_the_member_count);

/// A node restarts after all others have marked it as unreachable or have forgotten it. They all see it as
/// live within twice the time that a write needs to spread, plus two intervals. Cassandra has had a similar
/// problem (CASSANDRA-14001).
fn unreachable_or_removed_node_rejoins_quickly_after_restart(sample: Sample) {
    for is_removed in [false, true] {
        let mut sim = Simulation::new(14);
        let nodes = sim.start_with_known_members(sample.pick(200, 1_000), &config());
        let dead = nodes[sample.pick(77, 777)];
        let others = [&nodes[..dead.0], &nodes[dead.0 + 1..]].concat();
        sim.run(10 * SECOND);
        // Measure how long a write takes to spread, by rounds and rumors together.
        sim.set(nodes[3], "key", "value");
        let spread_time = sim
            .run_until(MINUTE, |sim| {
                others.iter().all(|&node| value_text(sim, node, nodes[3], "key").is_some())
            })
            .expect("the write spreads");
        sim.crash(dead);
        run_until_unreachable(&mut sim, &others, dead);
        if is_removed {
            sim.remove(nodes[3], dead).expect("an unreachable node can be removed");
            run_until_forgotten(&mut sim, &others, dead, MINUTE);
        }
        sim.restart(dead, DiskAfterCrash::Lost);
        sim.run_until(MINUTE, |sim| sim.core(dead).has_started()).expect("the node starts");
        let all_see_live = |sim: &Simulation| {
            others.iter().all(|&node| member_state(sim, node, dead) == Some(MemberState::Live))
        };
        let elapsed = sim.run_until(MINUTE, all_see_live).expect("all nodes see the node as live");
        // The restarted node first needs a round to discover a peer to notify.
        let max_elapsed = 2 * spread_time + 2 * config().interval;
        assert!(elapsed <= max_elapsed, "removed: {is_removed}: {elapsed:?}, and news takes {spread_time:?}");
    }
}
sampled_test!(unreachable_or_removed_node_rejoins_quickly_after_restart);

/// The two halves of a partitioned cluster forget each other. They merge when the partition heals, and no
/// node starts a new incarnation.
#[test]
fn partitioned_halves_merge_despite_mutual_removal() {
    for seed in 0..6 {
        let mut sim = Simulation::new(500 + seed);
        sim.enable_checker();
        let nodes = start_cluster(&mut sim, 12, &short_forget_after_config());
        for &node in &nodes {
            sim.set(node, "key", "value");
        }
        sim.run(10 * SECOND);
        let generations: Vec<_> = nodes.iter().map(|&node| sim.core(node).generation()).collect();
        let (left, right) = nodes.split_at(6);
        sim.network.partition(left, right);
        sim.run(4 * MINUTE);
        assert!(nodes.iter().all(|&node| sim.core(node).node_ids().len() == 6));
        sim.network.heal();
        let elapsed =
            sim.run_until(5 * MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the halves merge");
        sim.run(2 * MINUTE);
        assert!(elapsed < MINUTE, "seed {seed}: after {elapsed:?}");
        assert!(
            nodes.iter().map(|&node| sim.core(node).generation()).eq(generations),
            "no node starts a new incarnation"
        );
        assert!(
            sim.has_converged() && sim.first_violation().is_none(),
            "seed {seed}: {:?}",
            sim.first_violation()
        );
    }
}

/// Sends `deltas` to `receiver` from a sender that is not a member, in a message with a valid checksum.
fn inject_forged_deltas(sim: &mut Simulation, receiver: NodeIndex, deltas: Vec<Delta>) {
    let heartbeat_state =
        HeartbeatState { generation: sim.core(receiver).generation(), heartbeat: Heartbeat(1) };
    let sender = Sender { id: NodeId(99), heartbeat: heartbeat_state, max: Version(0) };
    let message = Message::new(sender, 7, Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }));
    sim.inject(receiver, NodeIndex(200).address(), &MessageCodec::new("test").encode(&message));
}

/// An unknown sender forges a death certificate for a running node. Peers that are in contact with that node
/// keep it as a member. The other peers add it again once it has refuted the death certificate.
#[test]
fn forged_death_certificate_does_not_evict_a_running_node() {
    let mut sim = Simulation::new(40);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 6, &config());
    sim.run(10 * SECOND);
    let victim = nodes[2];
    let new_node = sim.start("newcomer", config(), &[nodes[0]]);
    for (heartbeat_lead, expiry_secs) in [(0, 3_600), (50, 3_600), (50, 20 * 365 * 24 * 3_600)] {
        let core = sim.core(victim);
        let heartbeat = Heartbeat(core.heartbeat().0 + heartbeat_lead);
        let heartbeat_state = HeartbeatState { generation: core.generation(), heartbeat };
        let entered_at = Moment::default();
        let expires_at = Moment::from_micros(expiry_secs * 1_000_000);
        let name = sim.name(victim).clone();
        let delta = Delta::forgotten(
            name.id(),
            DeathCertificate { name, heartbeat: heartbeat_state, entered: entered_at, until: expires_at },
        );
        for &receiver in nodes.iter().chain([&new_node]) {
            inject_forged_deltas(&mut sim, receiver, vec![delta.clone()]);
        }
        let all_see_seven_live =
            |sim: &Simulation| nodes.iter().chain([&new_node]).all(|&node| live_member_count(sim, node) == 7);
        sim.run_until(MINUTE, all_see_seven_live).expect("all believe that all run");
        sim.run(20 * SECOND);
        assert!(all_see_seven_live(&sim), "the victim stays live");
    }
    assert!(sim.core(victim).heartbeat() > Heartbeat(50));
    assert!(sim.has_converged() && sim.first_violation().is_none(), "{:?}", sim.first_violation());
}

/// A node stores at most `max_nodes` death certificates for unknown nodes, and they all expire.
#[test]
fn number_of_forged_death_certificates_is_bounded() {
    let mut sim = Simulation::new(41);
    let config = Config { max_nodes: 50, ..short_forget_after_config() };
    let nodes = start_cluster(&mut sim, 3, &config);
    for index in 0..200 {
        let name = NodeName::new(&format!("nobody-{index}")).unwrap();
        let heartbeat_state =
            HeartbeatState { generation: sim.core(nodes[0]).generation(), heartbeat: Heartbeat(index) };
        let entered_at = Moment::default();
        let expires_at = Moment::from_micros(Moment::NEVER.as_micros() >> 20);
        inject_forged_deltas(
            &mut sim,
            nodes[0],
            vec![Delta::forgotten(
                name.id(),
                DeathCertificate { name, heartbeat: heartbeat_state, entered: entered_at, until: expires_at },
            )],
        );
    }
    let max_certificates = |sim: &Simulation| {
        nodes.iter().map(|&node| sim.core(node).bookkeeping_stats(sim.moment()).certificates).max()
    };
    assert_eq!(max_certificates(&sim), Some(50));
    sim.run(2 * short_forget_after_config().forget_after + MINUTE);
    assert_eq!(max_certificates(&sim), Some(0), "forged certificates expire like local ones");
    assert!(are_mutually_live(&sim, &nodes) && sim.has_converged());
}
