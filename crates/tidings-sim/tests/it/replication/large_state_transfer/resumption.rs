//! Large state arrives although connections break, the source changes, or the owner keeps writing.

use std::time::Duration;

use tidings_core::Config;
use tidings_core::internal::SimulatorHooks;
use tidings_sim::{LinkFault, Links, NodeIndex, PerMille, Rule, Simulation, StreamFault, ballast};

use super::{assert_runs_within, assert_sample_within, kbit_per_second, restart_with_marker, write_values};
use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, durable_config, start_cluster, value_text};

/// Starts three nodes that hold 1 MB of the first. The last one then has 128 kbit/s, so a copy takes 63 s.
fn start_with_slow_viewer(sim: &mut Simulation) -> [NodeIndex; 3] {
    let nodes = start_cluster(sim, 3, &Config { grace: 20 * SECOND, ..durable_config() });
    write_values(sim, nodes[0], 100, 10_000);
    sim.run(10 * SECOND);
    sim.network.limit_bandwidth(Links::ToAny([nodes[2]].into()), kbit_per_second(128));
    nodes.try_into().unwrap()
}

/// Calls `each_second` until `viewer` has the marker of `owner`. No key may be missing meanwhile.
fn time_until_marker(
    sim: &mut Simulation,
    [owner, _, viewer]: [NodeIndex; 3],
    each_second: impl Fn(&mut Simulation, u32),
) -> Option<Duration> {
    let second = (1..400).find(|&second| {
        each_second(sim, second);
        sim.run(SECOND);
        assert!((0..100).all(|index| sim.value(viewer, owner, &format!("key-{index}")).is_some()));
        sim.value(viewer, owner, "marker").is_some()
    });
    second.map(|second| second * SECOND)
}

fn break_connections_every_40_s(sim: &mut Simulation, node: NodeIndex, second: u32) {
    if second.is_multiple_of(40) {
        sim.reset_connections(node);
    }
}

fn leave_a_tombstone(sim: &mut Simulation, owner: NodeIndex, second: u32) {
    sim.set(owner, &format!("job-{second}"), "running");
    sim.delete(owner, &format!("job-{second}"));
}

#[test]
fn reset_survives_broken_connections_and_collections() {
    assert_runs_within(90 * SECOND, |sim| {
        let nodes @ [owner, _, viewer] = start_with_slow_viewer(sim);
        restart_with_marker(sim, owner);
        time_until_marker(sim, nodes, |sim, second| {
            leave_a_tombstone(sim, owner, second);
            break_connections_every_40_s(sim, viewer, second);
        })
    });
}

#[test]
fn large_atomic_write_survives_broken_connections() {
    assert_runs_within(90 * SECOND, |sim| {
        let nodes @ [owner, _, viewer] = start_with_slow_viewer(sim);
        let values: Vec<_> = (0..20).map(|index| (format!("part-{index}"), ballast(index, 50_000))).collect();
        let pairs = values.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        sim.set_many(owner, &Vec::from_iter(pairs.chain([("marker", "x")])));
        let time = time_until_marker(sim, nodes, |sim, second| {
            assert_eq!(sim.value(viewer, owner, "part-0"), None);
            break_connections_every_40_s(sim, viewer, second);
        });
        assert!(values.iter().all(|(key, _)| sim.value(viewer, owner, key).is_some()));
        time
    });
}

#[test]
fn source_with_later_writes_continues_a_reset() {
    for streams in [StreamFault::None, StreamFault::Refused] {
        assert_runs_within(100 * SECOND, |sim| {
            let nodes @ [owner, relay, viewer] = start_with_slow_viewer(sim);
            sim.network.streams = streams;
            let cut = Rule { links: Links::from_to([relay], [viewer]), fault: LinkFault::Cut };
            let cut = sim.network.add_rule(cut);
            restart_with_marker(sim, owner);
            let time = time_until_marker(sim, nodes, |sim, second| match second {
                45 => sim.set(owner, "key-0", "rewritten"),
                46 => sim.network.remove_rule(cut),
                50 => sim.crash(owner),
                _ => {}
            });
            assert_eq!(value_text(sim, viewer, owner, "key-0").as_deref(), Some("rewritten"));
            time
        });
    }
}

#[test]
fn reset_arrives_although_its_owner_writes_faster_than_the_link() {
    assert_runs_within(100 * SECOND, |sim| {
        let [owner, _, viewer] = start_with_slow_viewer(sim);
        restart_with_marker(sim, owner);
        let generation = sim.core(owner).replica(sim.id(owner))?.generation();
        let second = (1..400).find(|&second| {
            write_values(sim, owner, 20, 10_000);
            break_connections_every_40_s(sim, viewer, second);
            sim.run(SECOND);
            sim.core(viewer).replica(sim.id(owner)).unwrap().generation() == generation
        });
        second.map(|second| second * SECOND)
    });
}

#[test]
fn slow_peer_catches_up_across_several_collections() {
    assert_runs_within(5 * SECOND, |sim| {
        let nodes @ [owner, relay, viewer] = start_with_slow_viewer(sim);
        sim.network.partition(&[owner, relay], &[viewer]);
        for second in 0..85 {
            leave_a_tombstone(sim, owner, second);
            sim.run(SECOND);
        }
        sim.set(owner, "marker", "x");
        sim.network.heal();
        sim.network.limit_bandwidth(Links::ToAny([viewer].into()), kbit_per_second(128));
        time_until_marker(sim, nodes, |sim, second| leave_a_tombstone(sim, owner, second))
    });
}

#[test]
fn node_without_tcp_joins_a_busy_owner() {
    assert_runs_within(10 * SECOND, |sim| {
        sim.network.streams = StreamFault::Refused;
        let nodes = start_cluster(sim, 2, &durable_config());
        write_values(sim, nodes[0], 20, 50_000);
        sim.run(10 * SECOND);
        restart_with_marker(sim, nodes[0]);
        sim.run(10 * SECOND);
        let joiner = sim.start("joiner", durable_config(), &nodes);
        sim.network.limit_bandwidth(Links::ToAny([joiner].into()), kbit_per_second(2_000));
        let tick = (1..600).find(|&tick| {
            sim.set(nodes[0], "status", &ballast(u64::from(tick), 2_000));
            sim.run(SECOND / 10);
            sim.core(joiner).has_joined()
        });
        tick.map(|tick| tick * SECOND / 10)
    });
}

#[test]
fn backlog_of_small_writes_needs_no_tcp() {
    for count in [30, 100] {
        assert_runs_within(SECOND / 4, |sim| {
            sim.network.streams = StreamFault::Refused;
            let nodes = start_cluster(sim, 2, &config());
            sim.run(10 * SECOND);
            sim.network.cut(nodes[0], nodes[1]);
            write_values(sim, nodes[0], count, 1_000);
            sim.run(SECOND / 4);
            sim.network.heal();
            sim.set(nodes[0], "marker", "x");
            sim.run_until(MINUTE, Simulation::has_converged)
        });
    }
}

#[test]
fn path_that_drops_large_packets_costs_one_stall_timeout() {
    assert_runs_within(16 * SECOND, |sim| {
        let nodes = start_cluster(sim, 5, &config());
        sim.run(20 * SECOND);
        let links = Links::ToAny([nodes[0]].into());
        sim.network.add_rule(Rule { links, fault: LinkFault::Largest(950) });
        sim.set(nodes[4], "large", &ballast(0, 7_400));
        sim.run(2 * SECOND);
        sim.network.partition(&nodes[..4], &nodes[4..]);
        let time = sim.run_until(MINUTE, |sim| sim.value(nodes[0], nodes[4], "large").is_some())?;
        Some(time + 2 * SECOND)
    });
}

/// Datagrams skip the overwritten versions. That must not end each fetch before its stream can time out.
#[test]
fn large_value_that_keeps_changing_arrives_although_streams_stall() {
    let outcome = tidings_sim::internal::generate_scenario(8_802_807).run_unmeasured();
    assert_eq!(outcome.violation, None);
}

fn random_loss_does_not_throttle_pieces(sample: Sample) {
    assert_sample_within(sample, 10 * SECOND, |sim| {
        sim.network.streams = StreamFault::Refused;
        let nodes = start_cluster(sim, 2, &config());
        sim.run(10 * SECOND);
        sim.network.loss = PerMille(100);
        write_values(sim, nodes[0], 20, 50_000);
        sim.run_until(5 * MINUTE, Simulation::has_converged)
    });
}
sampled_test!(random_loss_does_not_throttle_pieces);

#[test]
fn owner_that_keeps_restarting_does_not_prevent_a_join() {
    assert_runs_within(MINUTE, |sim| {
        let nodes = start_cluster(sim, 2, &durable_config());
        write_values(sim, nodes[1], 60, 10_000);
        sim.run(10 * SECOND);
        let joiner = sim.start("joiner", config(), &nodes[..1]);
        sim.network.limit_bandwidth(Links::ToAny([joiner].into()), kbit_per_second(256));
        let restarts = (1..20).find(|_| {
            sim.run(12 * SECOND);
            restart_with_marker(sim, nodes[1]);
            sim.core(joiner).has_joined()
        });
        restarts.map(|restarts| restarts * 12 * SECOND)
    });
}

#[test]
fn reset_survives_collections_while_its_only_source_keeps_restarting() {
    assert_runs_within(3 * MINUTE, |sim| {
        let nodes = start_cluster(sim, 3, &Config { grace: 2 * SECOND, ..durable_config() });
        let nodes @ [owner, relay, viewer] = nodes.try_into().unwrap();
        write_values(sim, owner, 100, 10_000);
        sim.set(owner, "early", "x");
        sim.run(10 * SECOND);
        sim.network.limit_bandwidth(Links::ToAny([viewer].into()), kbit_per_second(256));
        sim.network.cut(owner, viewer);
        sim.network.cut(viewer, owner);
        restart_with_marker(sim, owner);
        let time = time_until_marker(sim, nodes, |sim, second| {
            leave_a_tombstone(sim, owner, second);
            if second == 8 {
                sim.delete(owner, "early");
            } else if second.is_multiple_of(15) {
                restart_with_marker(sim, relay);
            }
        });
        assert_eq!(sim.value(viewer, owner, "early"), None);
        time
    });
}

#[test]
fn backlog_of_a_busy_owner_does_not_wait_for_a_stalled_stream() {
    assert_runs_within(2 * SECOND, |sim| {
        sim.network.streams = StreamFault::Stalled;
        let nodes = start_cluster(sim, 2, &config());
        sim.run(10 * SECOND);
        sim.network.cut(nodes[0], nodes[1]);
        write_values(sim, nodes[0], 200, 400);
        sim.run(SECOND / 4);
        sim.network.heal();
        let tick = (1..600).find(|_| {
            sim.set(nodes[0], "marker", "x");
            sim.run(SECOND / 10);
            sim.value(nodes[1], nodes[0], "marker").is_some()
        });
        tick.map(|tick| tick * SECOND / 10)
    });
}

#[test]
fn slow_peer_turns_to_a_relay_if_the_owner_keeps_restarting() {
    assert_runs_within(2 * MINUTE, |sim| {
        let nodes = start_with_slow_viewer(sim);
        time_until_marker(sim, nodes, |sim, second| {
            if second % 12 == 1 {
                restart_with_marker(sim, nodes[0]);
            }
        })
    });
}
