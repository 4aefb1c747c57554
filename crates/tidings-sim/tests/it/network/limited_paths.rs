//! Network paths with limitations: a small MTU (as in a tunnel, or behind a firewall that drops fragments),
//! nodes with different IP address families, and NAT.

use tidings_core::{AddressFamily, Config, EventKind};
use tidings_sim::{LinkFault, Links, NodeIndex, Rule, Simulation, StreamFault, ballast};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, are_mutually_live, config, start_cluster, value_text};

#[test]
fn node_shrinks_datagrams_on_a_low_mtu_path() {
    for (mtu, seed) in [(1_472, 0), (1_472, 1), (576, 2), (576, 3)] {
        let config = Config { datagram: 8_900, ..config() };
        let mut sim = Simulation::new(seed);
        let mut nodes = start_cluster(&mut sim, 4, &config);
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Largest(mtu) });
        let value = "x".repeat(200);
        let keys: Vec<_> = (0..20).map(|index| format!("key-{index}")).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (key.as_str(), value.as_str())).collect();
        sim.set_many(nodes[0], &pairs);
        sim.run_until(2 * MINUTE, Simulation::has_converged)
            .unwrap_or_else(|| panic!("paths of {mtu}, seed {seed}: the keys reach all"));
        nodes.push(sim.start("newcomer", config, &[nodes[0]]));
        sim.run_until(2 * MINUTE, |sim| are_mutually_live(sim, &nodes) && sim.has_converged())
            .unwrap_or_else(|| panic!("paths of {mtu}, seed {seed}: a newcomer learns all"));
        let has_reduced_mtu = |sim: &Simulation| {
            nodes.iter().any(|&node| !sim.core(node).reduced_path_mtus(sim.moment()).is_empty())
        };
        assert!(has_reduced_mtu(&sim), "paths of {mtu}, seed {seed}: somebody says so");
    }
}

/// During an outage in one direction, a peer keeps asking for the same update, as if it were too large.
#[test]
fn healed_outage_is_not_blamed_on_the_datagram_size() {
    for (seed, node_count) in (0..24).zip([2, 3, 12].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, node_count, &config());
        sim.network.streams = StreamFault::Stalled;
        for outage in 0..4 {
            let victim = [nodes[1]].into();
            let links = if outage % 2 == 0 { Links::ToAny(victim) } else { Links::FromAny(victim) };
            let value_len = if seed % 4 == 3 { 20_000 } else { 800 };
            let rule = sim.network.add_rule(Rule { links, fault: LinkFault::Cut });
            for &node in &nodes[..2] {
                sim.set(node, &format!("key-{outage}"), &ballast(0, value_len));
            }
            sim.run(10 * SECOND);
            sim.network.remove_rule(rule);
            sim.run_until(MINUTE, Simulation::has_converged).expect("the values arrive");
            sim.run(10 * SECOND);
            for &node in &nodes {
                assert_eq!(
                    sim.core(node).reduced_path_mtus(sim.moment()),
                    [],
                    "seed {seed}, outage {outage}"
                );
            }
        }
    }
}

#[test]
fn one_value_reveals_a_path_that_drops_large_datagrams() {
    for (seed, node_count) in (0..24).zip([2, 3].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, node_count, &config());
        sim.network.streams = StreamFault::Stalled;
        sim.network.add_rule(Rule { links: Links::ToAny([nodes[1]].into()), fault: LinkFault::Largest(600) });
        sim.set(nodes[0], "key", &ballast(0, 800));
        sim.run_until(MINUTE, Simulation::has_converged).expect("the value arrives");
        let expected = [(sim.name(nodes[1]).clone(), 512)];
        let has_reported = |&node: &NodeIndex| sim.core(node).reduced_path_mtus(sim.moment()) == expected;
        assert!(nodes.iter().any(has_reported), "seed {seed}");
    }
}

/// Sixty nodes form a cluster over paths that drop datagrams above 576 bytes, although a joining node's
/// digest grows with the cluster until it exceeds that size.
#[test]
fn many_nodes_join_over_low_mtu_paths() {
    for seed in [0, 3] {
        let mut sim = Simulation::new(seed);
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Largest(576) });
        let start_node = |index: usize| {
            sim.start(&format!("a-node-with-a-long-name-{index}"), config(), &[NodeIndex(0)][..index.min(1)])
        };
        let nodes: Vec<_> = (0..60).map(start_node).collect();
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the cluster forms");
    }
}

/// SYNs are long while many nodes are being forgotten. If the repeated probes of a suspect did not shrink, they
/// would all be lost, the link would seem to be one-way, and the peer's instances would become doubtful.
fn lost_large_probes_do_not_make_a_peer_outdated(sample: Sample) {
    for seed in 0..sample.pick(2, 10) {
        let config = Config { grace: 5 * SECOND, forget_after: MINUTE, retention: 10 * SECOND, ..config() };
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, 3, &config);
        for wave in 0..10 {
            let start_pod = |index| sim.start(&format!("pod-{wave}-{index}"), config.clone(), &nodes);
            let pods: Vec<_> = (0..8).map(start_pod).collect();
            sim.run(2 * SECOND);
            for pod in pods {
                sim.crash(pod);
            }
        }
        sim.run(45 * SECOND);
        for links in [Links::FromAny([nodes[0]].into()), Links::ToAny([nodes[0]].into())] {
            sim.network.add_rule(Rule { links, fault: LinkFault::Largest(746) });
        }
        sim.network.streams = StreamFault::Stalled;

        for step in 0..100 {
            let value_len = if step % 25 == 0 { 20_000 } else { 50 };
            for &node in &nodes {
                sim.set(node, &format!("key-{step}"), &"x".repeat(value_len));
                sim.run(SECOND / 10);
            }
            for &viewer in &nodes {
                let unresponsive = sim.core(viewer).unresponsive_nodes(sim.moment());
                assert!(unresponsive.outdated.is_empty(), "seed {seed}: {unresponsive:?}");
                assert!(unresponsive.one_way.is_empty(), "seed {seed}: {unresponsive:?}");
            }
        }
    }
}
sampled_test!(lost_large_probes_do_not_make_a_peer_outdated);

#[test]
fn dual_stack_node_bridges_ipv4_and_ipv6_nodes() {
    for seed in 0..5 {
        let mut sim = Simulation::new(seed);
        let seeds = [NodeIndex(0)];
        let config_for = |family| Config { reach: family, ..config() };
        let dual_stack = sim.start("both", config_for(AddressFamily::All), &[]);
        let [ipv4_node, other_ipv4_node, ipv6_node] =
            [("four", AddressFamily::V4), ("other-four", AddressFamily::V4), ("six", AddressFamily::V6)]
                .map(|(name, family)| sim.start(name, config_for(family), &seeds));
        let nodes = [dual_stack, ipv4_node, other_ipv4_node, ipv6_node];
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes))
            .expect("all nodes see each other as live");
        for node in nodes {
            sim.set(node, "from", "here");
        }
        sim.run(10 * MINUTE);
        for viewer in nodes {
            assert!(
                nodes.iter().all(|&node| value_text(&sim, viewer, node, "from").as_deref() == Some("here"))
            );
            let is_unreachable = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
            assert!(sim.events(viewer).iter().all(|(_, event)| !is_unreachable(&event.kind)), "seed {seed}");
        }
        assert!(
            sim.core(ipv6_node).unresponsive_nodes(sim.moment()).nodes.is_empty(),
            "no node is reported as unresponsive"
        );
    }
}

/// Values keep arriving over a path with a low MTU, even though a node remembers the reduced MTU for only ten
/// minutes and must then discover it again.
#[test]
fn values_keep_arriving_across_path_mtu_rediscovery() {
    for (mtu, value_len) in [(1_100, 20_000), (600, 700)] {
        let mut sim = Simulation::new(4);
        let nodes = start_cluster(&mut sim, 2, &config());
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Largest(mtu) });
        sim.network.streams = StreamFault::Stalled;
        for color in ["green", "red"] {
            sim.set(nodes[0], "certificate", &ballast(0, value_len));
            sim.set(nodes[0], "color", color);
            sim.run_until(30 * SECOND, |sim| {
                value_text(sim, nodes[1], nodes[0], "color").as_deref() == Some(color)
            })
            .unwrap_or_else(|| panic!("{color} does not arrive after {value_len} bytes"));
            sim.run(11 * MINUTE);
        }
    }
}

/// NAT rewrites the source port of a node's datagrams, and for a while the node's advertised address receives
/// nothing. Peers switch back to the advertised address once it works again.
#[test]
fn peers_switch_back_to_a_recovered_advertised_address() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 2, &config());
    let translated = sim.address(nodes[1]);
    let advertised = (NodeIndex(9).address().ip(), 9_999).into();
    let is_known_at = |sim: &Simulation, address| sim.member(nodes[0], nodes[1]).unwrap().address == address;
    sim.restart_advertising(nodes[1], advertised);
    sim.run_until(MINUTE, |sim| is_known_at(sim, advertised)).expect("the restart is noticed");
    sim.run_until(MINUTE, |sim| is_known_at(sim, translated)).expect("the peer uses the observed address");
    sim.run(5 * MINUTE);
    sim.forward_address(advertised, nodes[1]);
    sim.run_until(20 * SECOND, |sim| is_known_at(sim, advertised))
        .expect("the advertised address is tried again");
    sim.run(MINUTE);
    assert!(is_known_at(&sim, advertised) && are_mutually_live(&sim, &nodes));
}
