//! The gossip modes: push, pull, push-pull, and clusters that mix them.
//!
//! Rumors are off in these tests, so updates spread by gossip rounds only.

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, MemberState, Mode, RumorSpread};
use tidings_sim::{NodeIndex, PerMille, Simulation, TrafficCounts};

use crate::{MINUTE, SECOND, are_mutually_live, config, member_state, offset_seed, value_text};

const MODES: [Mode; 3] = [Mode::PushPull, Mode::Push, Mode::Pull];

fn config_with_mode(mode: Mode) -> Config {
    Config { mode, mongering: RumorSpread::Off, ..config() }
}

/// Returns two converged nodes with a very high phi threshold. The second starts a round every second, and
/// the first only every hundred seconds.
fn converged_pair(seed: u64, mode: Mode) -> (Simulation, [NodeIndex; 2]) {
    let mut sim = Simulation::new(seed);
    let slow_config = Config { interval: 100 * SECOND, threshold: 100.0, ..config_with_mode(mode) };
    let ann = sim.start("ann", slow_config, &[]);
    let bob = sim.start("bob", Config { threshold: 100.0, ..config_with_mode(mode) }, &[ann]);
    sim.run(5 * MINUTE);
    assert!(sim.has_converged() && are_mutually_live(&sim, &[ann, bob]));
    (sim, [ann, bob])
}

/// Runs until `is_done`, plus a moment for replies to arrive, and returns the traffic during that time.
fn measure_traffic_until(sim: &mut Simulation, is_done: impl Fn(&Simulation) -> bool) -> TrafficCounts {
    let counts_before = sim.counts();
    sim.run_until(MINUTE, is_done).expect("the updates arrive");
    sim.run(SECOND / 100);
    sim.counts() - counts_before
}

/// An exchange that carries updates takes one message in push mode, two in pull mode and three in push-pull
/// mode.
#[test]
fn messages_per_exchange_match_the_gossip_mode() {
    for (mode, expected_messages) in [(Mode::PushPull, 3), (Mode::Push, 1), (Mode::Pull, 2)] {
        let (mut sim, [ann, bob]) = converged_pair(1, mode);
        if mode != Mode::Push {
            sim.set(ann, "color", "green");
        }
        if mode != Mode::Pull {
            sim.set(bob, "shape", "round");
        }
        let repairs_before = [ann, bob].map(|node| sim.core(node).repair_count());
        let traffic = measure_traffic_until(&mut sim, |sim| {
            let was_pulled =
                |viewer, owner, key| mode == Mode::Push || sim.value(viewer, owner, key).is_some();
            let was_pushed =
                |viewer, owner, key| mode == Mode::Pull || sim.value(viewer, owner, key).is_some();
            was_pulled(bob, ann, "color") && was_pushed(ann, bob, "shape")
        });
        assert_eq!(traffic.messages(), expected_messages, "{mode}: {traffic:?}");
        assert_eq!([ann, bob].map(|node| sim.core(node).repair_count()), repairs_before, "{mode}");
    }
}

/// A reply may span several datagrams, which can arrive out of order. The receiver then requests the missing
/// part immediately, instead of waiting for the next digest to reveal the gap.
#[test]
fn reordered_reply_datagrams_trigger_an_immediate_repair() {
    for seed in 0..20 {
        let (mut sim, [ann, bob]) = converged_pair(seed, Mode::Push);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        sim.network.partition(&[ann], &[bob]);
        for index in 0..40 {
            sim.set(bob, &format!("key-{index}"), &"x".repeat(100));
        }
        sim.run(20 * SECOND);
        sim.network.heal();
        let elapsed = sim.run_until(MINUTE, |sim| sim.has_converged()).expect("the updates arrive");
        assert!(elapsed < 3 * SECOND, "seed {seed}: it took {elapsed:?}");
    }
}

#[test]
fn idle_round_message_count_matches_the_gossip_mode() {
    for (mode, expected_messages) in [(Mode::PushPull, 2), (Mode::Push, 1), (Mode::Pull, 2)] {
        let (mut sim, nodes) = converged_pair(offset_seed(2), mode);
        let round_count =
            |sim: &Simulation| nodes.iter().map(|&node| sim.core(node).round_targets().rounds).sum::<u64>();
        let finish_round =
            |sim: &mut Simulation, number| measure_traffic_until(sim, |sim| round_count(sim) >= number);
        // The measurement must neither begin nor end within an exchange.
        let next_round = round_count(&sim) + 1;
        finish_round(&mut sim, next_round);
        let rounds_before = round_count(&sim);
        let traffic = finish_round(&mut sim, rounds_before + 10);
        assert_eq!(traffic.messages(), (round_count(&sim) - rounds_before) * expected_messages, "{mode}");
    }
}

/// When a push reveals a missing update, the receiver pulls it immediately and counts that as a repair.
#[test]
fn version_gap_in_a_push_triggers_a_pull() {
    let (mut sim, [ann, bob]) = converged_pair(3, Mode::Push);
    sim.network.loss = PerMille(1_000);
    sim.set(bob, "color", "green");
    // The outage is short enough that ann's address does not have to be validated again.
    sim.run(4 * MINUTE);
    assert!(sim.value(ann, bob, "color").is_none());
    let repairs_before = sim.core(ann).repair_count();
    sim.network.loss = PerMille(0);
    let traffic = measure_traffic_until(&mut sim, |sim| sim.value(ann, bob, "color").is_some());
    assert_eq!((traffic.pushes, traffic.syns, traffic.acks, traffic.ack2s), (1, 1, 1, 0));
    assert_eq!(sim.core(ann).repair_count() - repairs_before, 1);
}

/// Clusters in each mode, and with mixed modes, converge from a cold start under 25 % loss. Once the loss
/// ends, they stay converged and mark no node as unreachable.
#[test]
fn every_mode_converges_without_false_positives() {
    let mode_mixes: [&[Mode]; 6] = [
        &MODES[..1],
        &MODES[1..2],
        &MODES[2..],
        &MODES,
        &[Mode::Push, Mode::Pull],
        &[Mode::PushPull, Mode::Push, Mode::Push, Mode::Push],
    ];
    for (seed, modes) in mode_mixes.into_iter().enumerate() {
        let mut sim = Simulation::new(100 + seed as u64);
        sim.network.loss = PerMille(250);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let seed_node = NodeIndex(0);
        let nodes: Vec<_> = (0..24)
            .map(|index| {
                sim.start(
                    &format!("node-{index}"),
                    config_with_mode(modes[index % modes.len()]),
                    &[seed_node],
                )
            })
            .collect();
        sim.run_until(5 * MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the cluster forms");
        for (turn, &node) in nodes.iter().enumerate() {
            sim.set(node, "turn", &turn.to_string());
        }
        sim.run_until(5 * MINUTE, Simulation::has_converged).unwrap_or_else(|| panic!("{modes:?}"));
        assert_eq!(value_text(&sim, nodes[3], nodes[9], "turn").as_deref(), Some("9"));
        sim.network.loss = PerMille(0);
        for &node in &nodes {
            sim.set(node, "turn", "last");
        }
        sim.run_until(MINUTE, Simulation::has_converged).unwrap_or_else(|| panic!("{modes:?}, without loss"));
        let started_at = sim.now();
        sim.run(30 * MINUTE);
        let has_no_convictions = |node: &NodeIndex| {
            let is_conviction =
                |kind: &tidings_core::EventKind| matches!(kind, tidings_core::EventKind::Unreachable { .. });
            !sim.events(*node).iter().any(|(event_at, event)| {
                event_at.since(tidings_core::Moment::default()) > started_at && is_conviction(&event.kind)
            })
        };
        assert!(nodes.iter().all(has_no_convictions), "{modes:?}");
        assert!(nodes.iter().all(|&node| sim.core(node).is_converged()), "{modes:?}");
    }
}

#[test]
fn every_mode_detects_a_crash_and_a_leave() {
    for (seed, mode) in MODES.into_iter().enumerate() {
        let mut sim = Simulation::new(200 + seed as u64);
        let nodes: Vec<_> = (0..8)
            .map(|index| sim.start(&format!("node-{index}"), config_with_mode(mode), &[NodeIndex(0)]))
            .collect();
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the cluster forms");
        sim.run(MINUTE);
        sim.crash(nodes[5]);
        sim.leave(nodes[6]);
        let all_detected = |sim: &Simulation| {
            nodes[..5].iter().all(|&node| {
                member_state(sim, node, nodes[5]) == Some(MemberState::Unreachable)
                    && member_state(sim, node, nodes[6]) == Some(MemberState::Departed)
            })
        };
        sim.run_until(MINUTE, all_detected).unwrap_or_else(|| panic!("{mode}"));
    }
}

/// In push mode, each digest covers only a window of the members, and that window rotates. A node that missed
/// a write discovers it when the window covers the node that made the write, and does not report itself as
/// converged until then.
#[test]
fn push_mode_recovers_a_write_missed_long_ago() {
    for seed in 0..5 {
        let mut sim = Simulation::new(300 + seed);
        let nodes = sim
            .start_warm(100, &Config { threshold: 100.0, patience: 1_000, ..config_with_mode(Mode::Push) });
        sim.run(30 * SECOND);
        let others: Vec<_> = nodes.iter().copied().filter(|node| *node != nodes[5]).collect();
        sim.network.partition(&[nodes[5]], &others);
        sim.set(nodes[9], "color", "green");
        sim.run(3 * MINUTE);
        sim.network.heal();
        let repairs_before = sim.core(nodes[5]).repair_count();
        // Six rounds are enough for some node to push to this one, except in about one case in four hundred.
        sim.run(6 * SECOND);
        let mut seconds = 6;
        while sim.value(nodes[5], nodes[9], "color").is_none() {
            assert!(!sim.core(nodes[5]).is_converged(), "seed {seed}, after {seconds} s");
            assert!(seconds < 60, "seed {seed}");
            sim.run(SECOND);
            seconds += 1;
        }
        assert!(sim.core(nodes[5]).repair_count() - repairs_before <= 2, "seed {seed}");
    }
}
