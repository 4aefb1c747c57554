//! Changes of registrations overtake their owner's values and messages on a saturated link.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, MemberState};
use tidings_sim::{LinkFault, Links, NodeIndex, PerMille, Rule, Simulation, StreamFault, ballast};

use crate::{MINUTE, SECOND, config, durable_config, start_cluster, value_text};

const WEB: &str = "service/web/1";
const OWNER: NodeIndex = NodeIndex(0);
const RELAY: NodeIndex = NodeIndex(1);
const OBSERVER: NodeIndex = NodeIndex(2);
const CHANGES: [Option<&str>; 4] = [Some("failing"), Some("recovered"), Some("drained"), None];
const STEP: Duration = Duration::from_millis(50);

/// Starts three nodes that know the instance, and then limits all traffic to `slow_node`.
fn start(mut sim: Simulation, config: &Config, slow_node: NodeIndex, kbit_per_second: u32) -> Simulation {
    start_cluster(&mut sim, 3, config);
    sim.set(OWNER, WEB, "passing");
    sim.run(5 * SECOND);
    sim.network
        .limit_bandwidth(Links::ToAny([slow_node].into()), NonZeroU32::new(125 * kbit_per_second).unwrap());
    sim
}

fn write_large_values(sim: &mut Simulation) {
    for number in 0..20 {
        sim.set(OWNER, &format!("large/{number}"), &ballast(number, 60_000));
    }
    sim.run(2 * SECOND);
}

fn disturb_observer(sim: &mut Simulation, fault: LinkFault) {
    sim.network.add_rule(Rule { links: Links::between([OWNER, RELAY], [OBSERVER]), fault });
}

fn lookup(sim: &Simulation) -> Option<String> {
    sim.core(OBSERVER).lookup_value(sim.name(OWNER), WEB).map(|(_, entry)| entry.value.to_string())
}

/// Makes each of the [`CHANGES`], while `load` runs at every step. The observer's lookups must show each within
/// `deadline`, before its replica does, and must not doubt the owner.
fn assert_changes_overtake(sim: &mut Simulation, deadline: Duration, load: impl Fn(&mut Simulation)) {
    for change in CHANGES {
        let before = lookup(sim);
        match change {
            Some(value) => sim.set(OWNER, WEB, value),
            None => sim.delete(OWNER, WEB),
        }
        let changed_at = sim.now();
        while lookup(sim) == before {
            assert!(sim.now() < changed_at + deadline, "{change:?} is late");
            load(sim);
            sim.run(STEP);
        }
        assert_eq!(lookup(sim).as_deref(), change);
        assert_ne!(value_text(sim, OBSERVER, OWNER, WEB).as_deref(), change, "there is no backlog");
        assert!(!sim.core(OBSERVER).unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER)));
    }
    let has_returned_or_arrived =
        |sim: &Simulation| lookup(sim).is_some() || value_text(sim, OBSERVER, OWNER, WEB).is_none();
    sim.run_until(20 * MINUTE, has_returned_or_arrived).expect("the backlog drains");
    assert_eq!(lookup(sim), None);
}

fn assert_changes_overtake_large_values(slow_node: NodeIndex, prepare: impl Fn(&mut Simulation)) {
    for seed in 0..10 {
        let mut sim = start(Simulation::new(seed), &config(), slow_node, 256);
        prepare(&mut sim);
        write_large_values(&mut sim);
        assert_changes_overtake(&mut sim, 5 * SECOND, |_| {});
    }
}

#[test]
fn health_overtakes_large_values() {
    assert_changes_overtake_large_values(OBSERVER, |_| {});
}

#[test]
fn health_overtakes_large_values_without_tcp() {
    assert_changes_overtake_large_values(OBSERVER, |sim| {
        disturb_observer(sim, LinkFault::Streams(StreamFault::Refused));
    });
}

#[test]
fn health_overtakes_large_values_despite_loss() {
    assert_changes_overtake_large_values(OBSERVER, |sim| {
        disturb_observer(sim, LinkFault::Loss(PerMille(100)));
    });
}

#[test]
fn health_overtakes_large_values_before_and_behind_a_relay() {
    for slow_node in [RELAY, OBSERVER] {
        assert_changes_overtake_large_values(slow_node, |sim| {
            sim.set_neighbours(OWNER, &[RELAY]);
            sim.set_neighbours(RELAY, &[OWNER, OBSERVER]);
            sim.set_neighbours(OBSERVER, &[RELAY]);
            sim.run(5 * SECOND);
        });
    }
}

#[test]
fn health_overtakes_a_reset() {
    for seed in 0..10 {
        let mut sim = start(Simulation::new(seed), &Config { grace: 10 * SECOND, ..config() }, OBSERVER, 256);
        write_large_values(&mut sim);
        sim.delete(OWNER, "large/0");
        let needs_reset = |sim: &Simulation| {
            let [own, copy] = [OWNER, OBSERVER].map(|node| sim.core(node).replica(sim.id(OWNER)).unwrap());
            own.gc_version() > copy.max_version()
        };
        sim.run_until(MINUTE, needs_reset).expect("the owner collects the tombstone");
        assert_changes_overtake(&mut sim, 5 * SECOND, |_| {});
    }
}

#[test]
fn health_overtakes_topic_messages() {
    let publish = |sim: &mut Simulation| {
        for number in 0..10 {
            let seed = u64::try_from(sim.now().as_millis()).unwrap() + number;
            sim.publish(OWNER, "news", &ballast(seed, 1_000));
        }
    };
    for seed in 0..10 {
        let mut sim = start(Simulation::new(seed), &config(), OBSERVER, 1_000);
        if seed % 2 == 1 {
            disturb_observer(&mut sim, LinkFault::Streams(StreamFault::Refused));
        }
        for _ in 0..200 {
            publish(&mut sim);
            sim.run(STEP);
        }
        assert_changes_overtake(&mut sim, 3 * SECOND, publish);
    }
}

#[test]
fn health_waits_in_order_without_notices() {
    for is_legacy in [false, true] {
        let mut sim = Simulation::new(1);
        if is_legacy {
            sim.set_legacy_nodes([OWNER, RELAY, OBSERVER]);
        }
        let mut sim = start(sim, &Config { health_notices: is_legacy, ..config() }, OBSERVER, 256);
        write_large_values(&mut sim);
        sim.delete(OWNER, WEB);
        let delay = sim.run_until(10 * MINUTE, |sim| lookup(sim).is_none()).expect("the backlog drains");
        assert!(delay > 20 * SECOND, "{delay:?}");
    }
}

#[test]
fn health_of_a_restarted_owner_is_trusted_only_at_the_same_address() {
    for moves in [false, true] {
        let mut sim = start(Simulation::new(1), &durable_config(), OBSERVER, 256);
        write_large_values(&mut sim);
        let address = if moves { ([10, 9, 9, 9], 7_000).into() } else { sim.address(OWNER) };
        sim.forward_address(address, OWNER);
        sim.restart_advertising(OWNER, address);
        sim.set(OWNER, WEB, "new");
        let is_stale =
            |sim: &Simulation| sim.core(OBSERVER).unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER));
        sim.run_until(6 * SECOND, |sim| lookup(sim).as_deref() == Some("new")).expect("the health arrives");
        assert_eq!(is_stale(&sim), moves, "the new health must not meet the old address");
        sim.run(4 * SECOND);
        let has_state = |sim: &Simulation| {
            sim.member(OBSERVER, OWNER).unwrap().generation == sim.core(OWNER).generation()
        };
        assert!(!has_state(&sim));
        let is_over = |sim: &Simulation| has_state(sim) || is_stale(sim) != moves;
        sim.run_until(3 * MINUTE, is_over).expect("the state arrives");
        assert!(has_state(&sim) && !is_stale(&sim), "moves: {moves}");
    }
}

#[test]
fn joiner_has_the_withdrawal_that_its_seed_knows() {
    for seed in 0..5 {
        let mut sim = Simulation::new(seed);
        start_cluster(&mut sim, 3, &config());
        sim.set(OWNER, WEB, "passing");
        sim.run(5 * SECOND);
        sim.network.limit_bandwidth(Links::FromAny([OWNER].into()), NonZeroU32::new(32_000).unwrap());
        write_large_values(&mut sim);
        sim.set(OWNER, WEB, "maintenance");
        sim.run(8 * SECOND);
        assert_eq!(lookup(&sim).unwrap(), "maintenance");
        let joiner = sim.start("joiner", config(), &[OBSERVER]);
        sim.run_until(5 * SECOND, |sim| sim.core(joiner).has_joined()).expect("the node joins");
        assert_eq!(value_text(&sim, joiner, OWNER, WEB).unwrap(), "passing", "there is no backlog");
        assert_eq!(sim.core(joiner).lookup_value(sim.name(OWNER), WEB).unwrap().1.value, "maintenance");
        assert!(!sim.core(joiner).unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER)));
    }
}

#[test]
fn joiner_knows_of_a_failure_during_its_transfer() {
    let mut wrong_cases = Vec::new();
    for streams in [StreamFault::None, StreamFault::Refused] {
        for (restart_count, crashes) in [(0, false), (0, true), (2, false), (2, true)] {
            let mut sim = Simulation::new(1);
            sim.network.streams = streams;
            start_cluster(&mut sim, 2, &durable_config());
            sim.set(OWNER, WEB, "passing");
            write_large_values(&mut sim);
            sim.run(10 * SECOND);
            sim.start("observer", config(), &[RELAY]);
            sim.network.limit_bandwidth(Links::ToAny([OBSERVER].into()), NonZeroU32::new(32_000).unwrap());
            sim.run(8 * SECOND);
            for _ in 0..restart_count {
                sim.restart_advertising(OWNER, sim.address(OWNER));
                sim.run(8 * SECOND);
            }
            if crashes {
                sim.crash(OWNER);
            } else {
                write_large_values(&mut sim);
                sim.set(OWNER, WEB, "failing");
            }
            let shows_live = |sim: &Simulation| {
                let observer = sim.core(OBSERVER);
                observer.has_joined()
                    && lookup(sim).as_deref() == Some("passing")
                    && sim.member(OBSERVER, OWNER).is_some_and(|member| member.standing == MemberState::Live)
                    && !observer.unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER))
            };
            if sim.run_until(2 * MINUTE, shows_live).is_some() || !sim.core(OBSERVER).has_joined() {
                wrong_cases.push((streams, restart_count, crashes));
            }
        }
    }
    assert_eq!(wrong_cases, []);
}

#[test]
fn restarted_owner_behind_a_slow_link_is_not_doubted() {
    let is_doubted = |seed: &u64| {
        let mut sim = Simulation::new(*seed);
        start_cluster(&mut sim, 5, &durable_config());
        sim.network.limit_bandwidth(Links::between([OWNER], [OBSERVER]), NonZeroU32::new(30_000).unwrap());
        for number in 0..5 {
            sim.set(OWNER, &format!("service/db/{number}"), &ballast(number, 300));
        }
        write_large_values(&mut sim);
        sim.run(SECOND * (3 + u32::try_from(*seed % 20).unwrap()));
        sim.restart_advertising(OWNER, sim.address(OWNER));
        let is_stale =
            |sim: &Simulation| sim.core(OBSERVER).unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER));
        sim.run_until(5 * SECOND, is_stale).is_some()
    };
    assert_eq!((0..30).filter(is_doubted).collect::<Vec<_>>(), [0; 0]);
}
