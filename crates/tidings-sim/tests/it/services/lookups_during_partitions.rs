//! Service lookups during and just after a partition. A node must not present stale health as current.

use std::time::Duration;

use tidings_core::{EventKind, MemberState};
use tidings_services::{Health, Label, Registration, collect_instances};
use tidings_sim::{NodeIndex, PausedDelivery, PerMille, Simulation, StreamFault, ballast};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, live_member_count, member_state, start_cluster};

/// Returns a cluster of six nodes that has run for a minute, in which the last node has a healthy service
/// instance.
fn settled_cluster(seed: u64) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 6, &config());
    set_health(&mut sim, nodes[5], Health::Passing);
    sim.run(MINUTE);
    (sim, nodes)
}

fn set_health(sim: &mut Simulation, owner: NodeIndex, health: Health) {
    let label = Label::new("web").expect("a label");
    let mut registration = Registration::new(8080);
    registration.health = health;
    let key = Registration::key(&label, &label);
    sim.set(owner, key.as_str(), registration.to_value().as_str().expect("it is JSON"));
}

fn reports_live_instance(sim: &Simulation, viewer: NodeIndex) -> bool {
    let core = sim.core(viewer);
    let now = sim.moment();
    collect_instances(&core.lookup_snapshot(Registration::PREFIX, now).nodes, &core.unresponsive_nodes(now))
        .iter()
        .any(|instance| instance.is_live)
}

/// Drops all traffic from `senders` to `receivers`. The opposite direction stays open.
fn cut_one_way(sim: &mut Simulation, senders: &[NodeIndex], receivers: &[NodeIndex]) {
    for &sender in senders {
        for &receiver in receivers {
            sim.network.cut(sender, receiver);
        }
    }
}

fn became_live_since(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex, since: Duration) -> bool {
    sim.events(viewer).iter().any(|(event_at, event)| {
        event_at.since(Default::default()) >= since
            && event.node == *sim.name(subject)
            && event.kind == EventKind::Live
    })
}

#[test]
fn healing_a_partition_does_not_revive_a_crashed_node() {
    for seed in 0..20 {
        let (mut sim, nodes) = settled_cluster(seed);
        cut_one_way(&mut sim, &nodes[2..], &nodes[..2]);
        sim.run(15 * SECOND);
        sim.crash(nodes[5]);
        sim.run(10 * SECOND);
        let healed_at = sim.now();
        sim.network.heal();
        sim.run(20 * SECOND);
        for &viewer in &nodes[..2] {
            assert!(!became_live_since(&sim, viewer, nodes[5], healed_at), "seed {seed}");
            assert_eq!(live_member_count(&sim, viewer), 5, "seed {seed}");
        }
    }
}

#[test]
fn healing_a_partition_does_not_revive_a_failed_instance() {
    for seed in 0..20 {
        let (mut sim, nodes) = settled_cluster(seed);
        sim.network.partition(&nodes[..5], &nodes[5..]);
        set_health(&mut sim, nodes[5], Health::Failing);
        sim.run(20 * SECOND);
        sim.network.heal();
        let any_reports_live =
            |sim: &Simulation| nodes.iter().any(|&viewer| reports_live_instance(sim, viewer));
        assert_eq!(sim.run_until(20 * SECOND, any_reports_live), None, "seed {seed}");
    }
}

#[test]
fn a_healthy_instance_is_live_again_soon_after_a_partition() {
    for seed in 0..20 {
        let (mut sim, nodes) = settled_cluster(seed);
        sim.network.partition(&nodes[..5], &nodes[5..]);
        sim.run(20 * SECOND);
        sim.network.heal();
        let all_report_live =
            |sim: &Simulation| nodes.iter().all(|&viewer| reports_live_instance(sim, viewer));
        assert!(sim.run_until(5 * SECOND, all_report_live).is_some(), "seed {seed}");
    }
}

#[test]
fn failed_instance_is_not_live_despite_blocked_outbound_traffic() {
    for (seed, muted_count) in (0..20).zip([1, 2].into_iter().cycle()) {
        let (mut sim, nodes) = settled_cluster(seed);
        cut_one_way(&mut sim, &nodes[..muted_count], &nodes[muted_count..]);
        sim.run(10 * SECOND);
        set_health(&mut sim, nodes[5], Health::Failing);
        sim.run(8 * SECOND);
        assert_eq!(sim.run_until(MINUTE, |sim| reports_live_instance(sim, nodes[0])), None, "seed {seed}");
    }
}

fn new_nodes_omit_a_failed_instance_despite_blocked_inbound_traffic(sample: Sample) {
    for (seed, first_cut_off) in (0..sample.pick(2, 20)).zip([4, 5].into_iter().cycle()) {
        let (mut sim, nodes) = settled_cluster(seed);
        cut_one_way(&mut sim, &nodes[..first_cut_off], &nodes[first_cut_off..]);
        let join = |sim: &mut Simulation, name: &str| {
            let new_node = sim.start(name, config(), &nodes[..1]);
            cut_one_way(sim, &[new_node], &nodes[first_cut_off..]);
            new_node
        };
        let early_joiner = join(&mut sim, "early");
        sim.run(15 * SECOND);
        set_health(&mut sim, nodes[5], Health::Failing);
        sim.run(12 * SECOND);
        let late_joiner = join(&mut sim, "late");
        let any_reports_live = |sim: &Simulation| {
            [nodes[0], early_joiner, late_joiner]
                .into_iter()
                .any(|node| sim.core(node).has_joined() && reports_live_instance(sim, node))
        };
        assert_eq!(sim.run_until(MINUTE, any_reports_live), None, "seed {seed}");
    }
}
sampled_test!(new_nodes_omit_a_failed_instance_despite_blocked_inbound_traffic);

#[test]
fn failed_instance_is_not_live_during_replica_catch_up() {
    for seed in 0..10 {
        let (mut sim, nodes) = settled_cluster(seed);
        cut_one_way(&mut sim, &nodes[..5], &nodes[5..]);
        sim.run(15 * SECOND);
        sim.set(nodes[5], "long", &ballast(0, 30_000));
        set_health(&mut sim, nodes[5], Health::Failing);
        sim.run(15 * SECOND);
        sim.network.streams = StreamFault::Slow(3 * SECOND);
        sim.network.heal();
        assert_eq!(sim.run_until(MINUTE, |sim| reports_live_instance(sim, nodes[0])), None, "seed {seed}");
    }
}

#[test]
fn relayed_updates_keep_an_instance_live() {
    for seed in 0..10 {
        let (mut sim, nodes) = settled_cluster(seed);
        sim.network.partition(&nodes[..1], &nodes[5..]);
        for turn in 0..60 {
            sim.set(nodes[5], "turn", &turn.to_string());
            assert_eq!(
                sim.run_until(SECOND, |sim| !reports_live_instance(sim, nodes[0])),
                None,
                "seed {seed}"
            );
        }
    }
}

/// Flap damping keeps a node that recently came back from being marked as unreachable for sixty gossip
/// intervals. If it crashes in that time, it is only suspected. A new node must still not report its service
/// instances as live.
#[test]
fn new_node_omits_instances_of_suspected_nodes() {
    for seed in 0..10 {
        let (mut sim, nodes) = settled_cluster(seed);
        sim.network.partition(&nodes[..5], &nodes[5..]);
        sim.run(20 * SECOND);
        sim.network.heal();
        sim.run(10 * SECOND);
        sim.crash(nodes[5]);
        sim.run(10 * SECOND);
        assert_eq!(member_state(&sim, nodes[0], nodes[5]), Some(MemberState::Live));
        let new_node = sim.start("newcomer", config(), &nodes[..1]);
        assert_eq!(
            sim.run_until(20 * SECOND, |sim| reports_live_instance(sim, new_node)),
            None,
            "seed {seed}"
        );
    }
}

/// The returning node reports the updates that it could not fetch, some of which another node has just lost too.
fn another_nodes_partition_casts_no_doubt_on_a_healthy_instance(sample: Sample) {
    for seed in 0..sample.pick(3, 20) {
        let (mut sim, nodes) = settled_cluster(seed);
        sim.network.loss = PerMille(200);
        sim.network.partition(&nodes[..1], &nodes[1..]);
        let any_doubts =
            |sim: &Simulation| nodes[1..].iter().any(|&viewer| !reports_live_instance(sim, viewer));
        for turn in 0..100 {
            if turn == 60 {
                sim.network.heal();
            }
            sim.set(nodes[5], "turn", &turn.to_string());
            assert_eq!(sim.run_until(SECOND / 10, any_doubts), None, "seed {seed}");
        }
    }
}
sampled_test!(another_nodes_partition_casts_no_doubt_on_a_healthy_instance);

#[test]
fn instance_that_a_resumed_node_introduces_is_live_only_if_its_node_still_runs() {
    for (seed, is_running) in (0..20).zip([false, true].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, 4, &config());
        let (&paused, viewers) = nodes.split_first().unwrap();
        sim.run(20 * SECOND);
        let owner = sim.start("owner", config(), &[paused]);
        sim.network.partition(&[paused, owner], viewers);
        set_health(&mut sim, owner, Health::Passing);
        sim.run_until(5 * SECOND, |sim| reports_live_instance(sim, paused)).unwrap();
        sim.pause(paused, PausedDelivery::Wait);
        if !is_running {
            sim.lose_machine(owner);
        }
        sim.run(15 * SECOND);
        sim.network.heal();
        sim.resume(paused);
        let knows_owner = |sim: &Simulation| member_state(sim, viewers[0], owner).is_some();
        sim.run_until(10 * SECOND, knows_owner).unwrap();
        let limit = if is_running { SECOND } else { 20 * SECOND };
        let became_live = sim.run_until(limit, |sim| reports_live_instance(sim, viewers[0])).is_some();
        assert_eq!(became_live, is_running, "seed {seed}");
    }
}
