//! Nodes that share the CPUs of a simulated host: how they behave when CPU time is scarce, and when many
//! nodes start or crash at once.

use tidings_core::{Config, EventKind, Gossiper, MemberState};
use tidings_sim::{Host, HostId, NodeIndex, Simulation};

use crate::{SECOND, are_mutually_live, config, member_state};

/// Puts `nodes` on one new simulated host. The host's CPU capacity is `cpu_factor` times what these nodes
/// need when idle.
pub(crate) fn place_on_shared_host(sim: &mut Simulation, nodes: &[NodeIndex], cpu_factor: f64) -> HostId {
    let host = sim.add_host(Host { processors: 1, ..Host::default() });
    let idle_cpu = Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() * f64::from(u32::try_from(nodes.len()).unwrap());
    sim.set_cpu_share(host, cpu_factor * idle_cpu);
    sim.assign_to_host(host, nodes);
    host
}

/// Two hundred nodes that start on one machine soon settle to idle traffic, and none is marked as unreachable
/// on the way.
#[test]
fn mass_start_on_one_host_settles_to_idle_traffic() {
    let mut sim = Simulation::new(11);
    let mut nodes = Vec::new();
    for index in 0..200 {
        let seeds: Vec<_> = nodes.first().copied().into_iter().collect();
        nodes.push(sim.start(&format!("n{index}"), config(), &seeds));
    }
    place_on_shared_host(&mut sim, &nodes, 5.0);
    let are_all_live =
        |sim: &Simulation| nodes.iter().all(|&node| sim.core(node).member_counts()[0].1 == nodes.len());
    let mut waited_secs = 0;
    while !are_all_live(&sim) {
        waited_secs += 1;
        assert!(waited_secs <= 15, "they know each other within fifteen seconds");
        sim.run(SECOND);
    }
    sim.run(5 * SECOND);
    let messages_before = sim.counts().messages();
    sim.run(10 * SECOND);
    let messages_sent = sim.counts().messages() - messages_before;
    assert!(
        messages_sent <= 3 * 10 * nodes.len() as u64,
        "at rest, a round takes two messages or three: {messages_sent}"
    );
    let has_convicted = |node: &&NodeIndex| {
        sim.events(**node).iter().any(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }))
    };
    assert_eq!(nodes.iter().find(has_convicted), None);
}

/// Nodes that join at the same time discover each other with few, small messages.
#[test]
fn mass_join_needs_little_traffic() {
    let mut sim = Simulation::new(14);
    sim.network.latency = (SECOND / 2_000, SECOND * 3 / 2_000);
    let start_node =
        |index: usize| sim.start(&format!("n{index}"), config(), &[NodeIndex(0)][..index.min(1)]);
    let nodes: Vec<_> = (0..128).map(start_node).collect();
    let elapsed =
        sim.run_until(10 * SECOND, |sim| are_mutually_live(sim, &nodes)).expect("they know each other");
    let counts = sim.counts();
    let bytes_per_node = (counts.bytes + counts.stream_bytes) / 128;
    let messages_per_node = counts.messages() / 128;
    println!("{elapsed:?}, {bytes_per_node} bytes and {messages_per_node} messages each");
    assert!(bytes_per_node <= 11_500, "{bytes_per_node} bytes each");
    assert!(messages_per_node <= 40, "{messages_per_node} messages each");
}

/// A third of all nodes crash on hosts with little spare CPU. The survivors detect exactly those nodes,
/// quickly and with little traffic.
#[test]
fn mass_crash_is_detected_on_busy_hosts() {
    let mut sim = Simulation::new(200);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let nodes = sim.start_with_known_members(200, &config());
    for group in nodes.chunks(50) {
        place_on_shared_host(&mut sim, group, 2.5);
    }
    sim.run(10 * SECOND);
    let (crashed, survivors): (Vec<NodeIndex>, Vec<NodeIndex>) =
        nodes.iter().partition(|node| node.0 % 3 == 0);
    for &node in &crashed {
        sim.crash(node);
    }
    let messages_before = sim.counts().messages();
    let unreachable_count = |sim: &Simulation, node| sim.core(node).member_counts()[1].1;
    let elapsed = sim.run_until(25 * SECOND, |sim| {
        survivors.iter().all(|&node| unreachable_count(sim, node) == crashed.len())
    });
    let messages_sent = (sim.counts().messages() - messages_before) / survivors.len() as u64;
    assert!(elapsed.is_some() && messages_sent <= 450, "{elapsed:?}, {messages_sent} messages each");
    let missed_a_crash = |node: &&NodeIndex| {
        crashed.iter().any(|&crashed_node| {
            sim.core(**node).member_state(sim.id(crashed_node)) != Some(MemberState::Unreachable)
        })
    };
    assert_eq!(survivors.iter().find(missed_a_crash), None, "the unreachable nodes are the crashed ones");
}

/// A node that is starved of CPU counts the gossip rounds that it starts late. The count falls again once the
/// node has enough CPU time.
#[test]
fn node_reports_late_rounds_only_while_overloaded() {
    let mut sim = Simulation::new(13);
    let nodes = sim.start_with_known_members(20, &config());
    let host = place_on_shared_host(&mut sim, &nodes, 20.0);
    sim.run(10 * SECOND);
    let overloaded_count =
        |sim: &Simulation| nodes.iter().filter(|&&node| sim.core(node).late_rounds() >= 3).count();
    assert_eq!(overloaded_count(&sim), 0);
    sim.set_cpu_share(host, 0.000_5);
    sim.run(20 * SECOND);
    assert!(overloaded_count(&sim) > 10, "{}", overloaded_count(&sim));
    sim.run(20 * SECOND);
    let starved_count = |sim: &Simulation| nodes.iter().filter(|&&node| sim.core(node).is_starved()).count();
    assert!(starved_count(&sim) > 10, "{}", starved_count(&sim));
    sim.set_cpu_share(host, 1.0);
    sim.run(5 * SECOND);
    assert_eq!((overloaded_count(&sim), starved_count(&sim)), (0, 0));
}

/// A third of the cluster crashes at once. The survivors detect that quickly, mark no running node as
/// unreachable, and do not each probe every node.
#[test]
fn detecting_the_death_of_a_third_needs_little_traffic() {
    let mut sim = Simulation::new(12);
    sim.network.latency = (SECOND / 5_000, SECOND / 500);
    let nodes = sim.start_with_known_members(300, &Config { ..config() });
    place_on_shared_host(&mut sim, &nodes, 20.0);
    sim.run(10 * SECOND);
    let (crashed, survivors): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.0 % 3 == 0);
    for &node in &crashed {
        sim.crash(node);
    }
    let messages_before = sim.counts().messages();
    sim.run(12 * SECOND);
    let messages_sent = (sim.counts().messages() - messages_before) / survivors.len() as u64;
    let pairs = survivors.iter().flat_map(|&viewer| crashed.iter().map(move |&subject| (viewer, subject)));
    let detected_count = pairs
        .filter(|&(viewer, subject)| member_state(&sim, viewer, subject) == Some(MemberState::Unreachable))
        .count();
    let is_false_positive = |&(viewer, subject): &(NodeIndex, NodeIndex)| {
        member_state(&sim, viewer, subject) != Some(MemberState::Live)
    };
    let survivor_pairs =
        survivors.iter().flat_map(|&viewer| survivors.iter().map(move |&subject| (viewer, subject)));
    assert_eq!(survivor_pairs.filter(|(viewer, subject)| viewer != subject).find(is_false_positive), None);
    println!("{messages_sent} messages each, {detected_count} of {} known", crashed.len() * survivors.len());
    assert!(
        100 * detected_count >= 98 * crashed.len() * survivors.len(),
        "{detected_count} verdicts of {}",
        crashed.len() * survivors.len()
    );
    assert!(messages_sent <= 1_500, "{messages_sent} messages for each that is left");
}

/// When CPU time is scarce, messages that report failed probes get lost. Every survivor still detects every
/// crash eventually.
#[test]
fn every_crash_is_eventually_detected_when_cpu_is_scarce() {
    let mut sim = Simulation::new(156);
    let nodes = sim.start_with_known_members(150, &config());
    for group in nodes.chunks(50) {
        place_on_shared_host(&mut sim, group, 4.0);
    }
    sim.run(10 * SECOND);
    let (crashed, survivors): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.0 % 3 == 0);
    for &node in &crashed {
        sim.crash(node);
    }
    let has_detected_all = |core: &Gossiper| core.member_counts()[1].1 == crashed.len();
    let detection_times = sim.run_until_each(&survivors, 45 * SECOND, has_detected_all);
    assert_eq!(detection_times.len(), survivors.len(), "survivors that detected every crash");
}
