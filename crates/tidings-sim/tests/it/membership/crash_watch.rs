//! The crash watch detects a dead process within milliseconds, never convicts a running node, and costs little.

use std::time::Duration;

use tidings_core::internal::{
    Body, DigestEntry, HeartbeatState, MessageParts, Rumor, Sender, SimulatorHooks,
};
use tidings_core::{Config, EventKind, MemberState, Message, MessageCodec, Version};
use tidings_encryption::{Key, Keyring};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation, StreamFault, ballast};

use crate::{MINUTE, SECOND, are_mutually_live, config, member_state, start_cluster, value_text};

const DETECTION_TIME: Duration = Duration::from_millis(100);

fn watching_config() -> Config {
    Config { crash_watch: true, ..config() }
}

fn checked_simulation(seed: u64) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim
}

fn encrypted_simulation(seed: u64) -> Simulation {
    let mut sim = checked_simulation(seed);
    sim.set_encryption(Some(Keyring::new([Key::new([7; Key::LEN])]).expect("one key")), false);
    sim
}

/// Starts `count` nodes in `sim`, and waits until each of them watches its neighbours on the ring.
fn watching_cluster(mut sim: Simulation, count: usize) -> (Simulation, Vec<NodeIndex>) {
    let nodes = start_cluster(&mut sim, count, &watching_config());
    sim.run(15 * SECOND);
    assert_ring_is_watched(&sim);
    (sim, nodes)
}

/// Starts six nodes, of which the last two have the crash watch turned off.
fn mixed_cluster(seed: u64) -> (Simulation, Vec<NodeIndex>) {
    let (mut sim, mut nodes) = watching_cluster(checked_simulation(seed), 4);
    for name in ["off-1", "off-2"] {
        nodes.push(sim.start(name, config(), &nodes[..1]));
    }
    sim.run(15 * SECOND);
    (sim, nodes)
}

fn running_nodes(sim: &Simulation) -> Vec<NodeIndex> {
    sim.node_indices().into_iter().filter(|&node| sim.is_up(node)).collect()
}

fn first_watched_node(sim: &Simulation) -> NodeIndex {
    let is_watched = |node: &NodeIndex| !sim.core(*node).watched_nodes().is_empty();
    running_nodes(sim).into_iter().find(is_watched).expect("some node has a watch connection")
}

/// Returns how many running nodes have marked `subject` as unreachable because of the crash watch.
fn crash_verdict_count(sim: &Simulation, subject: NodeIndex) -> usize {
    let has_verdict = |viewer: &NodeIndex| sim.core(*viewer).crash_evidence(sim.name(subject)).is_some();
    running_nodes(sim).into_iter().filter(has_verdict).count()
}

#[track_caller]
fn assert_ring_is_watched(sim: &Simulation) {
    assert_eq!(sim.first_violation(), None);
    let nodes = running_nodes(sim);
    for &node in &nodes {
        assert_eq!(sim.core(node).watched_nodes().len(), 2.min(nodes.len() - 1), "{node:?}");
    }
}

#[track_caller]
fn assert_all_see(sim: &Simulation, subject: NodeIndex, expected: MemberState) {
    assert_eq!(sim.first_violation(), None);
    for viewer in running_nodes(sim) {
        assert_eq!(member_state(sim, viewer, subject), Some(expected), "as seen by {viewer:?}");
    }
}

#[track_caller]
fn assert_no_node_was_convicted(sim: &Simulation) {
    assert_eq!(sim.first_violation(), None);
    let mut events = sim.node_indices().into_iter().flat_map(|node| sim.events(node));
    assert_eq!(events.find(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. })), None);
}

/// Resets all connections and rejects new ones, while a watched node is paused for `pause`.
fn assert_firewall_causes_no_verdict(sim: &mut Simulation, pause: Duration) {
    let paused_node = first_watched_node(sim);
    sim.pause(paused_node, PausedDelivery::Wait);
    sim.network.streams = StreamFault::Refused;
    for node in sim.node_indices() {
        sim.reset_connections(node);
    }
    sim.run(pause);
    sim.resume(paused_node);
    sim.run(5 * SECOND);
    assert!(sim.counts().port_checks > 0, "the resets start checks");
    assert_no_node_was_convicted(sim);
}

#[test]
fn all_nodes_know_of_a_crash_within_100_ms() {
    for count in [2, 5, 30] {
        for seed in 0..4 {
            let sim = if seed == 0 { encrypted_simulation(seed) } else { checked_simulation(seed) };
            let (mut sim, nodes) = watching_cluster(sim, count);
            let crashed = nodes[usize::try_from(seed).unwrap() % count];
            let watchers = sim.core(crashed).watched_nodes();
            sim.crash(crashed);
            sim.run(DETECTION_TIME);
            assert_all_see(&sim, crashed, MemberState::Unreachable);
            for viewer in running_nodes(&sim) {
                let evidence = sim.core(viewer).crash_evidence(sim.name(crashed)).expect("a crash verdict");
                assert_eq!(evidence.was_watch_closed, watchers.contains(sim.name(viewer)));
                assert_eq!(evidence.confirmed_by.is_some(), count > 2);
            }
            sim.run(10 * SECOND);
            assert_eq!(crash_verdict_count(&sim, crashed), count - 1, "late heartbeats revive nothing");
            assert_ring_is_watched(&sim);
        }
    }
}

#[test]
fn resets_and_refused_tcp_cause_no_verdict_with_or_without_loss() {
    for count in [2, 5] {
        for (seed, loss) in (0..).zip([0, 250, 250, 250, 250]) {
            let (mut sim, _) = watching_cluster(checked_simulation(seed), count);
            sim.network.loss = PerMille(loss);
            assert_firewall_causes_no_verdict(&mut sim, Duration::ZERO);
        }
    }
}

#[test]
fn resets_and_refused_tcp_cause_no_verdict_during_a_pause_shorter_than_the_patience() {
    for (mut sim, _) in [
        watching_cluster(checked_simulation(1), 2),
        watching_cluster(checked_simulation(2), 5),
        watching_cluster(encrypted_simulation(3), 5),
        mixed_cluster(4),
    ] {
        assert_firewall_causes_no_verdict(&mut sim, SECOND * 3 / 2);
    }
}

/// A node behind a NAT can open a watch connection, although the ports at its advertised address are closed.
#[test]
fn reset_causes_no_verdict_on_a_node_whose_advertised_ports_were_never_open() {
    for seed in 0..4 {
        let (mut sim, nodes) = watching_cluster(checked_simulation(seed), 30);
        let gateway = sim.start("gateway", config(), &[]);
        sim.crash(gateway);
        sim.restart_advertising(nodes[1], sim.address(gateway));
        for _ in 0..20 {
            sim.run(SECOND / 2);
            sim.reset_connections(nodes[1]);
        }
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn watches_return_after_tcp_was_refused_for_a_long_time() {
    let (mut sim, _) = watching_cluster(checked_simulation(1), 30);
    assert_firewall_causes_no_verdict(&mut sim, Duration::ZERO);
    sim.run(2 * MINUTE);
    sim.network.streams = StreamFault::None;
    sim.run(70 * SECOND);
    assert_ring_is_watched(&sim);
}

#[test]
fn nodes_without_the_crash_watch_are_not_watched_and_use_probes() {
    let (mut sim, nodes) = mixed_cluster(1);
    assert!(nodes[4..].iter().all(|&node| sim.core(node).watched_nodes().is_empty()));
    let crashed = first_watched_node(&sim);
    sim.crash(crashed);
    sim.run(10 * SECOND);
    assert_all_see(&sim, crashed, MemberState::Unreachable);
    assert_eq!(crash_verdict_count(&sim, crashed), 3);
}

#[test]
fn lost_machine_is_detected_by_probes_after_the_patience() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 5);
    // Even a closed watch connection is not enough, because no machine is left to refuse the port checks.
    sim.reset_connections(nodes[2]);
    sim.lose_machine(nodes[2]);
    sim.run(SECOND * 3 / 2);
    assert_all_see(&sim, nodes[2], MemberState::Live);
    sim.run(10 * SECOND);
    assert_all_see(&sim, nodes[2], MemberState::Unreachable);
    assert_eq!(crash_verdict_count(&sim, nodes[2]), 0);
    assert_ring_is_watched(&sim);
}

#[test]
fn orderly_exit_is_a_departure() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 30);
    sim.leave(nodes[2]);
    sim.run_until(5 * SECOND, |sim| sim.core(nodes[2]).has_left()).expect("the node leaves");
    assert!(sim.core(nodes[2]).watched_nodes().is_empty());
    sim.crash(nodes[2]);
    sim.run(5 * SECOND);
    assert_all_see(&sim, nodes[2], MemberState::Departed);
    assert_no_node_was_convicted(&sim);
    assert_eq!(sim.counts().port_checks, 0);
}

#[test]
fn quickly_restarted_node_is_live_at_once_and_not_flap_damped() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 5);
    let node = nodes[2];
    for _ in 0..3 {
        sim.crash(node);
        sim.run(DETECTION_TIME);
        assert_all_see(&sim, node, MemberState::Unreachable);
        sim.restart(node, DiskAfterCrash::Kept);
        sim.run_until(5 * SECOND, |sim| sim.core(node).has_started()).expect("the name check ends");
        sim.run(DETECTION_TIME);
        assert_all_see(&sim, node, MemberState::Live);
        assert_eq!(crash_verdict_count(&sim, node), 0);
        sim.run(5 * SECOND);
    }
}

/// Delivers a report from `reporter` to `recipient`, which claims that the ports of `accused` are closed.
fn inject_crash_report(sim: &mut Simulation, reporter: NodeIndex, recipient: NodeIndex, accused: NodeIndex) {
    let generation = sim.core(accused).generation();
    let crashed = Some(DigestEntry { id: sim.id(accused), generation, max: Version(0) });
    let core = sim.core(reporter);
    let heartbeat = HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
    let sender = Sender { id: sim.id(reporter), heartbeat, max: core.own_version() };
    let report = Message::new(sender, 0, Body::Rumor(Rumor { crashed, ..Rumor::default() }));
    sim.inject(recipient, sim.address(reporter), &MessageCodec::new(&config().cluster).encode(&report));
}

#[test]
fn false_reports_convict_no_node_and_are_not_relayed() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 5);
    let accused = nodes[4];
    sim.pause(accused, PausedDelivery::Wait);
    for &reporter in &nodes[1..4] {
        inject_crash_report(&mut sim, reporter, nodes[0], accused);
    }
    sim.run(SECOND);
    sim.resume(accused);
    sim.run(5 * SECOND);
    assert_no_node_was_convicted(&sim);
    assert_eq!(sim.counts().port_checks, 1);
}

/// A NAT refuses everything on a port that it chose, except for the one UDP flow that the port belongs to.
#[test]
fn port_chosen_by_a_nat_is_not_checked() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(5), 3);
    let translated = sim.address(nodes[2]);
    let advertised = (translated.ip(), 9_999).into();
    let gateway = sim.start("gateway", config(), &[]);
    sim.crash(gateway);
    sim.forward_address(advertised, gateway);
    sim.restart_advertising(nodes[2], advertised);
    for address in [advertised, translated] {
        sim.run_until(MINUTE, |sim| sim.member(nodes[0], nodes[2]).unwrap().address == address).unwrap();
    }
    sim.run(2 * MINUTE);
    let earlier_checks = sim.counts().port_checks;
    inject_crash_report(&mut sim, nodes[1], nodes[0], nodes[2]);
    sim.run(SECOND);
    assert_eq!(sim.counts().port_checks, earlier_checks);
}

#[test]
fn watches_neither_use_the_slots_of_transfers_nor_trigger_their_fallback() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 5);
    for &node in &nodes {
        let stats = sim.core(node).bookkeeping_stats(sim.moment());
        assert_eq!((stats.fetching, stats.serving), (0, 0));
    }
    assert_firewall_causes_no_verdict(&mut sim, Duration::ZERO);
    for &node in &nodes {
        assert_eq!(sim.core(node).blocked_streams(sim.moment()), []);
    }
    sim.network.streams = StreamFault::None;
    sim.set(nodes[0], "large", &ballast(0, 20_000));
    sim.run(5 * SECOND);
    assert!(nodes.iter().all(|&node| value_text(&sim, node, nodes[0], "large").is_some()));
    assert_eq!(sim.counts().pieces, 0, "the value travels on streams");
}

#[test]
fn starting_cluster_opens_few_watch_connections() {
    let mut sim = Simulation::new(1);
    for index in 0..200 {
        sim.start(&format!("node-{index}"), watching_config(), &[NodeIndex(0)]);
        sim.run(SECOND / 40);
    }
    sim.run(30 * SECOND);
    assert!(are_mutually_live(&sim, &sim.node_indices()));
    assert_ring_is_watched(&sim);
    assert!(sim.counts().watches <= 300, "{} connections for 200 nodes", sim.counts().watches);
    assert_eq!(sim.counts().port_checks, 0);
}

#[test]
fn idle_traffic_grows_by_less_than_a_tenth() {
    for count in [2, 5, 30] {
        let [without_watch, with_watch] = [config(), watching_config()].map(|config| {
            let mut sim = Simulation::new(1);
            start_cluster(&mut sim, count, &config);
            sim.run(MINUTE);
            let counts_before = sim.counts();
            sim.run(3 * MINUTE);
            let traffic = sim.counts() - counts_before;
            assert_eq!(traffic.streams, 0, "an idle cluster opens no connections");
            traffic.bytes + traffic.stream_bytes
        });
        assert!(10 * with_watch < 11 * without_watch, "{with_watch} bytes instead of {without_watch}");
    }
}

/// Crashes `subject`, and asserts that the crash watch of every other node notices within [`DETECTION_TIME`].
fn assert_crash_is_seen_at_once(sim: &mut Simulation, subject: NodeIndex) {
    sim.crash(subject);
    sim.run(DETECTION_TIME);
    assert_eq!(crash_verdict_count(sim, subject), running_nodes(sim).len());
}

#[test]
fn closed_ports_count_soon_after_a_recovery() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(1), 3);
    sim.network.partition(&nodes[..2], &nodes[2..]);
    sim.run(15 * SECOND);
    assert_eq!(member_state(&sim, nodes[0], nodes[2]), Some(MemberState::Unreachable));
    sim.network.heal();
    sim.run(8 * SECOND);
    assert_crash_is_seen_at_once(&mut sim, nodes[2]);
}

#[test]
fn recent_stall_does_not_delay_the_verdict() {
    for node_count in [2, 5, 30] {
        let (mut sim, nodes) = watching_cluster(checked_simulation(2), node_count);
        sim.pause(nodes[1], PausedDelivery::Wait);
        sim.run(SECOND * 3 / 2);
        sim.resume(nodes[1]);
        sim.run(4 * SECOND);
        assert_crash_is_seen_at_once(&mut sim, nodes[1]);
    }
}

#[test]
fn silently_dropped_watch_connections_are_replaced_and_working_ones_are_kept() {
    let (mut sim, nodes) = watching_cluster(checked_simulation(3), 3);
    let opened_count = sim.counts().streams;
    sim.run(2 * MINUTE);
    assert_eq!(sim.counts().streams, opened_count);
    sim.forget_connections(nodes[2]);
    sim.run(75 * SECOND);
    assert_crash_is_seen_at_once(&mut sim, nodes[2]);
}
