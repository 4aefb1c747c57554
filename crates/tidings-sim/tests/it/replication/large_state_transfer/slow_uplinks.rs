//! An owner with a slow uplink sends its state about once, and holds nobody else up.

use std::time::Duration;

use tidings_core::EventKind;
use tidings_sim::{Links, NodeIndex, Simulation, StreamFault, ballast};

use super::{assert_runs_within, assert_sample_within, kbit_per_second, restart_with_marker, write_values};
use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, durable_config, start_cluster};

/// The time for one copy of 500 kB at 256 kbit/s.
const ONE_COPY: Duration = Duration::from_secs(16);

fn limit_uplink(sim: &mut Simulation, node: NodeIndex) {
    sim.network.limit_bandwidth(Links::FromAny([node].into()), kbit_per_second(256));
}

/// Starts `count` nodes that hold 500 kB of the first.
fn start_with_large_owner(sim: &mut Simulation, count: usize) -> Vec<NodeIndex> {
    let nodes = start_cluster(sim, count, &durable_config());
    write_values(sim, nodes[0], 10, 50_000);
    sim.run(10 * SECOND);
    nodes
}

/// Returns the time until `viewers` have the marker of `owner`. None of them may mark a node as unreachable.
fn time_until_marker(sim: &mut Simulation, owner: NodeIndex, viewers: &[NodeIndex]) -> Option<Duration> {
    let time = sim.run_until(10 * MINUTE, |sim| {
        viewers.iter().all(|&viewer| sim.value(viewer, owner, "marker").is_some())
    });
    let mut events = viewers.iter().flat_map(|&viewer| sim.events(viewer));
    assert_eq!(events.find(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. })), None);
    time
}

fn restarted_owner_sends_about_one_copy(sample: Sample) {
    for (count, streams) in [(20, StreamFault::None), (40, StreamFault::None), (20, StreamFault::Refused)] {
        assert_sample_within(sample, ONE_COPY * 5 / 2, |sim| {
            let nodes = start_with_large_owner(sim, count);
            sim.network.streams = streams;
            limit_uplink(sim, nodes[0]);
            restart_with_marker(sim, nodes[0]);
            time_until_marker(sim, nodes[0], &nodes)
        });
    }
}
sampled_test!(restarted_owner_sends_about_one_copy);

fn ordinary_writes_leave_their_owner_about_once(sample: Sample) {
    for value_bytes in [500, 5_000, 50_000] {
        assert_sample_within(sample, ONE_COPY * 5 / 2, |sim| {
            let nodes = start_cluster(sim, 30, &config());
            sim.run(10 * SECOND);
            limit_uplink(sim, nodes[0]);
            write_values(sim, nodes[0], 500_000 / value_bytes, value_bytes);
            sim.set(nodes[0], "marker", "x");
            time_until_marker(sim, nodes[0], &nodes)
        });
    }
}
sampled_test!(ordinary_writes_leave_their_owner_about_once);

#[test]
fn slow_receivers_lose_their_places() {
    assert_runs_within(3 * ONE_COPY, |sim| {
        let nodes = start_with_large_owner(sim, 8);
        limit_uplink(sim, nodes[0]);
        for &node in &nodes[3..] {
            sim.network.limit_bandwidth(Links::from_to([nodes[0]], [node]), kbit_per_second(40));
        }
        restart_with_marker(sim, nodes[0]);
        time_until_marker(sim, nodes[0], &nodes)
    });
}

#[test]
fn fast_owner_serves_many_slow_receivers_at_once() {
    assert_runs_within(2 * ONE_COPY, |sim| {
        let nodes = start_with_large_owner(sim, 12);
        for &node in &nodes[1..] {
            sim.network.limit_bandwidth(Links::ToAny([node].into()), kbit_per_second(256));
        }
        restart_with_marker(sim, nodes[0]);
        time_until_marker(sim, nodes[0], &nodes)
    });
}

/// No peer chooses a departed node for a gossip round, and none can pass on its state yet.
#[test]
fn slow_receivers_find_an_owner_that_has_returned() {
    assert_runs_within(2 * ONE_COPY, |sim| {
        let nodes = start_with_large_owner(sim, 16);
        for &node in &nodes[1..] {
            sim.network.limit_bandwidth(Links::ToAny([node].into()), kbit_per_second(256));
        }
        sim.leave(nodes[0]);
        sim.run(5 * SECOND);
        restart_with_marker(sim, nodes[0]);
        time_until_marker(sim, nodes[0], &nodes)
    });
}

#[test]
fn peers_without_another_source_are_all_served() {
    assert_runs_within(7 * ONE_COPY, |sim| {
        let nodes = start_with_large_owner(sim, 6);
        for &leaf in &nodes[1..] {
            sim.set_neighbours(leaf, &nodes[..1]);
        }
        sim.run(10 * SECOND);
        limit_uplink(sim, nodes[0]);
        restart_with_marker(sim, nodes[0]);
        time_until_marker(sim, nodes[0], &nodes)
    });
}

#[test]
fn slow_owners_do_not_delay_a_write_between_fast_nodes() {
    for slow_count in [3, 6] {
        assert_runs_within(2 * SECOND, |sim| {
            let nodes = start_cluster(sim, 2 + slow_count, &durable_config());
            for &owner in &nodes[2..] {
                write_values(sim, owner, 20, 50_000);
            }
            sim.run(10 * SECOND);
            for &owner in &nodes[2..] {
                // With a separate limit for each peer, the owners serve all of them.
                for &peer in &nodes {
                    sim.network.limit_bandwidth(Links::from_to([owner], [peer]), kbit_per_second(128));
                }
                restart_with_marker(sim, owner);
            }
            sim.run(15 * SECOND);
            sim.set(nodes[0], "marker", &ballast(0, 2_000));
            time_until_marker(sim, nodes[0], &nodes[..2])
        });
    }
}

#[test]
fn joiner_does_not_wait_for_the_backlog_of_a_slow_owner() {
    for (seed_count, value_bytes) in [(1, 500), (3, 500), (3, 20_000)] {
        assert_runs_within(6 * SECOND, |sim| {
            let nodes = start_cluster(sim, 3, &config());
            sim.set(nodes[0], "overwritten", "old");
            sim.run(10 * SECOND);
            limit_uplink(sim, nodes[0]);
            write_values(sim, nodes[0], 2_000_000 / value_bytes, value_bytes);
            sim.set(nodes[0], "overwritten", "new");
            sim.run(3 * SECOND);
            let joiner = sim.start("joiner", config(), &nodes[..seed_count]);
            sim.run_until(5 * MINUTE, |sim| sim.core(joiner).has_joined())
                .filter(|_| sim.value(joiner, nodes[0], "overwritten").is_some())
        });
    }
}

/// A wait could outlast the retention period. The messages need 6.3 s on each link.
#[test]
fn slow_subscribers_do_not_take_turns() {
    assert_runs_within(10 * SECOND, |sim| {
        let nodes = start_cluster(sim, 6, &config());
        sim.run(10 * SECOND);
        for &node in &nodes[1..] {
            sim.network.limit_bandwidth(Links::ToAny([node].into()), kbit_per_second(512));
        }
        for index in 0..40 {
            sim.publish(nodes[0], "topic", &ballast(index, 10_000));
        }
        sim.set(nodes[0], "marker", "x");
        time_until_marker(sim, nodes[0], &nodes)
    });
}

#[test]
fn fast_peer_does_not_wait_for_a_slow_one_that_reported_first() {
    assert_runs_within(2 * SECOND, |sim| {
        let nodes = start_cluster(sim, 3, &config());
        sim.run(10 * SECOND);
        sim.network.limit_bandwidth(Links::ToAny([nodes[1]].into()), kbit_per_second(244));
        sim.network.limit_bandwidth(Links::ToAny([nodes[2]].into()), kbit_per_second(16_000));
        write_values(sim, nodes[0], 50, 60_000);
        sim.set(nodes[0], "marker", "x");
        sim.pause(nodes[2], tidings_sim::PausedDelivery::Wait);
        sim.run(SECOND / 4);
        sim.resume(nodes[2]);
        sim.run_until(MINUTE, |sim| sim.value(nodes[2], nodes[0], "marker").is_some())
    });
}
