//! Membership in large clusters under stress: mass starts, partitions, and nodes that are starved of CPU or
//! lose packets.
//!
//! The tests model incidents reported for other gossip systems, and put bounds on detection times, traffic
//! and false positives.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment};
use tidings_sim::{LinkFault, Links, NodeIndex, PausedDelivery, PerMille, Rule, Simulation};

use crate::{SECOND, config, offset_seed};

/// Returns a converged cluster with LAN latencies that has run for about twenty seconds.
fn lan_cluster(seed: u64, node_count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 2_000, SECOND * 3 / 2_000);
    let nodes = sim.start_with_known_members(node_count, config);
    sim.run(20 * SECOND + u32::try_from(seed % 10).unwrap() * SECOND / 10);
    (sim, nodes)
}

/// Returns how many times, since `since`, any node has marked a node outside `faulty` as unreachable.
fn count_false_positives(sim: &Simulation, faulty: &[NodeIndex], since: Moment) -> usize {
    let faulty_names: Vec<_> = faulty.iter().map(|&node| sim.name(node)).collect();
    let convictions_at = |node: NodeIndex| {
        let events = sim.events(node).iter().filter(|(event_at, _)| *event_at >= since);
        let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| is_conviction(&event.kind) && !faulty_names.contains(&&event.node)).count()
    };
    sim.node_indices().into_iter().map(convictions_at).sum()
}

/// Runs until all `viewers` report `subject` in the `expected` state, and returns the seconds that they took,
/// in ascending order.
fn run_until_all_report_state(
    sim: &mut Simulation,
    subject: NodeIndex,
    viewers: &[NodeIndex],
    expected: MemberState,
) -> Vec<f64> {
    let name = sim.name(subject).clone();
    let reports_expected = |core: &Gossiper| {
        core.state(&name, Moment::default()).is_some_and(|state| state.member.standing == expected)
    };
    let arrival_times = sim.run_until_each(viewers, 120 * SECOND, reports_expected);
    assert_eq!(arrival_times.len(), viewers.len(), "all viewers report the expected state");
    arrival_times.iter().map(Duration::as_secs_f64).collect()
}

/// All nodes mark a crashed node as unreachable within half a second of the first, even under 25 % loss, and
/// each sends only a few extra messages.
#[test]
fn all_nodes_detect_a_crash_at_nearly_the_same_time() {
    for (loss, max_messages) in [(0, 30.0), (250, 60.0)] {
        let mut extra_messages = 0.0;
        let mut first_verdict_secs = 0.0;
        for seed in 0..4_u64 {
            let (mut sim, nodes) = lan_cluster(offset_seed(seed), 128, &config());
            sim.network.loss = PerMille(loss);
            sim.run(30 * SECOND);
            let victim = nodes[usize::try_from(seed).unwrap() * 13];
            let others: Vec<_> = nodes.iter().copied().filter(|&node| node != victim).collect();
            let counts_before = sim.counts();
            sim.crash(victim);
            let arrival_times =
                run_until_all_report_state(&mut sim, victim, &others, MemberState::Unreachable);
            let first_secs = arrival_times[0];
            let last_secs = arrival_times[arrival_times.len() - 1];
            assert!(last_secs - first_secs < 0.5, "seed {seed}, loss {loss}: {first_secs} to {last_secs}");
            first_verdict_secs += first_secs;
            let counts = sim.counts() - counts_before;
            extra_messages += (counts.syns + counts.help + counts.pushes) as f64 / 128.0 - last_secs;
        }
        // The patience counts from the first failed probe, which in a single run may precede the crash.
        assert!(first_verdict_secs / 4.0 >= 2.0, "loss {loss}: {:.2} s", first_verdict_secs / 4.0);
        println!("loss {loss}: {:.1} messages of each node", extra_messages / 4.0);
        assert!(extra_messages / 4.0 <= max_messages, "{:.1} messages of each node", extra_messages / 4.0);
    }
}

/// Two halves of a cluster are partitioned for sixty gossip intervals. After healing, they converge within
/// five rounds, or within three rounds at a fan-out of three.
#[test]
fn partitioned_halves_converge_within_a_few_rounds() {
    for (fanout, max_intervals) in [(1, 5.0), (3, 3.0)] {
        let mut total_secs = 0.0;
        for seed in 0..4 {
            let mut sim = Simulation::new(1_400 + seed);
            sim.network.latency = (SECOND / 10, SECOND / 10);
            let nodes = sim.start_warm(40, &Config { fanout, ..config() });
            let (left, right) = nodes.split_at(20);
            sim.network.partition(left, right);
            sim.run(30 * SECOND);
            for &node in &nodes {
                sim.set(node, "key", "value");
            }
            sim.run(30 * SECOND + u32::try_from(seed).unwrap() * SECOND / 6);
            sim.network.heal();
            total_secs += sim
                .run_until(60 * SECOND, Simulation::has_converged)
                .expect("the halves merge")
                .as_secs_f64();
        }
        println!("fan-out {fanout}: {:.2} intervals", total_secs / 4.0);
        assert!(total_secs / 4.0 <= max_intervals, "fan-out {fanout}: {:.2} intervals", total_secs / 4.0);
    }
}

/// A node returns after all others have marked it as unreachable. They all see it as live again within twice
/// the time that a write needs to spread.
#[test]
fn peers_quickly_mark_a_recovered_node_live() {
    for (seed, node_count) in [(0, 250), (1, 250), (2, 1_000)] {
        let (mut sim, nodes) = lan_cluster(seed, node_count, &config());
        let isolated = nodes[7];
        let others = [&nodes[..7], &nodes[8..]].concat();
        sim.network.partition(&[isolated], &others);
        run_until_all_report_state(&mut sim, isolated, &others, MemberState::Unreachable);
        sim.run(10 * SECOND);
        sim.network.heal();
        let arrival_times = run_until_all_report_state(&mut sim, isolated, &others, MemberState::Live);
        let last_secs = arrival_times[arrival_times.len() - 1];
        assert!(last_secs <= 2.0 * 7.7, "seed {seed}: {last_secs}");
        assert!(
            last_secs - arrival_times[0] < 0.5,
            "seed {seed}: once one knows it, all do: {} to {last_secs}",
            arrival_times[0]
        );
    }
}

/// A node that joins a large cluster marks no member as unreachable, although relayed heartbeats are already
/// old on arrival in a cluster of that size.
#[test]
fn new_node_in_a_large_cluster_marks_no_member_unreachable() {
    let (mut sim, nodes) = lan_cluster(3, 600, &config());
    sim.run(20 * SECOND);
    let new_node = sim.start("newcomer", config(), &[nodes[0]]);
    sim.run_until(20 * SECOND, |sim| sim.core(new_node).member_counts()[0] == (MemberState::Live, 601))
        .expect("the new node sees all members");
    sim.run(10 * SECOND);
    assert_eq!(count_false_positives(&sim, &[], Moment::default()), 0);
}

/// Two hundred nodes that start at the same time with one seed see each other as live within fifteen gossip
/// intervals.
#[test]
fn simultaneous_start_completes_discovery_within_fifteen_intervals() {
    let mut sim = Simulation::new(12);
    let start_node = |index| sim.start(&format!("node-{index}"), config(), &[NodeIndex(0)]);
    let nodes: Vec<_> = (0..200).map(start_node).collect();
    let sees_all_live = |core: &Gossiper| core.member_counts()[0] == (MemberState::Live, 200);
    let arrival_times = sim.run_until_each(&nodes, 15 * SECOND, sees_all_live);
    assert_eq!(arrival_times.len(), 200);
    assert_eq!(count_false_positives(&sim, &[], Moment::default()), 0);
}

/// Four nodes run for only a twentieth of each second. Neither they nor the other nodes mark a healthy node
/// as unreachable.
#[test]
fn cpu_starved_nodes_cause_no_false_positives() {
    let (mut sim, nodes) = lan_cluster(8, 50, &config());
    let started_at = sim.moment();
    for _ in 0..120 {
        for &node in &nodes[..4] {
            sim.pause(node, PausedDelivery::Wait);
        }
        sim.run(SECOND * 19 / 20);
        for &node in &nodes[..4] {
            sim.resume(node);
        }
        sim.run(SECOND / 20);
    }
    assert_eq!(count_false_positives(&sim, &nodes[..4], started_at), 0);
}

/// One node loses 80 % of the messages that it sends. No other node is marked as unreachable as a result.
#[test]
fn lossy_node_causes_no_false_positives() {
    let (mut sim, nodes) = lan_cluster(10, 100, &config());
    let started_at = sim.moment();
    let links = Links::from_to([nodes[0]], nodes.iter().copied());
    sim.network.add_rule(Rule { links, fault: LinkFault::Loss(PerMille(800)) });
    sim.run(300 * SECOND);
    assert_eq!(count_false_positives(&sim, &nodes[..1], started_at), 0);
}

/// Five nodes receive nothing for twenty seconds out of every forty, but can always send. The healthy nodes
/// never mark each other as unreachable. On average, they mark each of the five faulty nodes as unreachable
/// at most once.
#[test]
fn intermittent_inbound_loss_does_not_cause_flapping() {
    let (mut sim, nodes) = lan_cluster(11, 50, &config());
    let started_at = sim.moment();
    for _ in 0..3 {
        let links = Links::from_to(nodes.iter().copied(), nodes[..5].iter().copied());
        let rule = sim.network.add_rule(Rule { links, fault: LinkFault::Cut });
        sim.run(20 * SECOND);
        sim.network.remove_rule(rule);
        sim.run(20 * SECOND);
    }
    // The cut-off nodes suspect all others, but the healthy nodes must not adopt those verdicts.
    let cut_off_names: Vec<_> = nodes[..5].iter().map(|&node| sim.name(node)).collect();
    let convicted_are_cut_off = |node: &NodeIndex| {
        let events = sim.events(*node).iter().filter(|(event_at, _)| *event_at >= started_at);
        let convictions = events.filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }));
        convictions.map(|(_, event)| cut_off_names.contains(&&event.node)).collect::<Vec<_>>()
    };
    let verdicts: Vec<_> = nodes[5..].iter().flat_map(convicted_are_cut_off).collect();
    assert!(
        verdicts.iter().all(|is_about_cut_off_node| *is_about_cut_off_node),
        "a healthy node convicted another healthy node"
    );
    assert!(verdicts.len() <= 45 * 5, "{} convictions by {} pairs", verdicts.len(), 45 * 5);
}
