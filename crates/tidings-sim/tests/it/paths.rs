//! Paths that lose what is large: a network with a smaller unit, a tunnel, a firewall that drops fragments. And nodes between which
//! there is no path, since they have addresses of different families.

use tidings_core::{AddressFamily, Config, EventKind};
use tidings_sim::{LinkFault, Links, NodeIndex, Rule, Simulation, StreamFault};

use crate::{MINUTE, SECOND, cluster, config, knows_all, text};

#[test]
fn what_a_path_does_not_carry_comes_in_smaller_datagrams() {
    for (largest, seed) in [(1_472, 0), (1_472, 1), (576, 2), (576, 3)] {
        let config = Config { datagram: 8_900, ..config() };
        let mut sim = Simulation::new(seed);
        let mut nodes = cluster(&mut sim, 4, &config);
        sim.network.add_rule(Rule { links: Links::All, trouble: LinkFault::Largest(largest) });
        let value = "x".repeat(200);
        let keys: Vec<_> = (0..20).map(|n| format!("key-{n}")).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (key.as_str(), value.as_str())).collect();
        sim.set_many(nodes[0], &pairs);
        sim.run_until(2 * MINUTE, Simulation::has_converged)
            .unwrap_or_else(|| panic!("paths of {largest}, seed {seed}: the keys reach all"));
        nodes.push(sim.start("newcomer", config, &[nodes[0]]));
        sim.run_until(2 * MINUTE, |sim| knows_all(sim, &nodes) && sim.has_converged())
            .unwrap_or_else(|| panic!("paths of {largest}, seed {seed}: a newcomer learns all"));
        let told = |sim: &Simulation| {
            nodes.iter().any(|&node| !sim.core(node).reduced_path_mtus(sim.moment()).is_empty())
        };
        assert!(told(&sim), "paths of {largest}, seed {seed}: somebody says so");
    }
}

/// What a newcomer asks with grows with the cluster, until a path no longer carries it.
#[test]
fn many_that_join_over_narrow_paths_meet() {
    for seed in [0, 3] {
        let mut sim = Simulation::new(seed);
        sim.network.add_rule(Rule { links: Links::All, trouble: LinkFault::Largest(576) });
        let start = |number: usize| {
            sim.start(
                &format!("a-node-with-a-long-name-{number}"),
                config(),
                &[NodeIndex(0)][..number.min(1)],
            )
        };
        let nodes: Vec<_> = (0..60).map(start).collect();
        sim.run_until(MINUTE, |sim| knows_all(sim, &nodes)).expect("they meet");
    }
}

#[test]
fn nodes_of_either_family_live_for_each_other_through_one_of_both() {
    for seed in 0..5 {
        let mut sim = Simulation::new(seed);
        let seeds = [NodeIndex(0)];
        let of = |reach| Config { reach, ..config() };
        let both = sim.start("both", of(AddressFamily::All), &[]);
        let [four, other_four, six] =
            [("four", AddressFamily::V4), ("other-four", AddressFamily::V4), ("six", AddressFamily::V6)]
                .map(|(name, reach)| sim.start(name, of(reach), &seeds));
        let nodes = [both, four, other_four, six];
        sim.run_until(MINUTE, |sim| knows_all(sim, &nodes)).expect("all know all");
        for node in nodes {
            sim.set(node, "from", "here");
        }
        sim.run(10 * MINUTE);
        for viewer in nodes {
            assert!(nodes.iter().all(|&node| text(&sim, viewer, node, "from").as_deref() == Some("here")));
            let lost = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
            assert!(sim.events(viewer).iter().all(|(_, event)| !lost(&event.kind)), "seed {seed}");
        }
        assert!(sim.core(six).unresponsive_nodes(sim.moment()).nodes.is_empty(), "nobody is blamed");
    }
}

/// A path counts as narrow for ten minutes. After that, its size has to be found again.
#[test]
fn long_and_short_values_keep_arriving_over_a_narrow_path() {
    for (largest, len) in [(1_100, 20_000), (600, 700)] {
        let mut sim = Simulation::new(4);
        let nodes = cluster(&mut sim, 2, &config());
        sim.network.add_rule(Rule { links: Links::All, trouble: LinkFault::Largest(largest) });
        sim.network.streams = StreamFault::Stalled;
        for color in ["green", "red"] {
            sim.set(nodes[0], "certificate", &"x".repeat(len));
            sim.set(nodes[0], "color", color);
            sim.run_until(30 * SECOND, |sim| {
                text(sim, nodes[1], nodes[0], "color").as_deref() == Some(color)
            })
            .unwrap_or_else(|| panic!("{color} does not arrive after {len} bytes"));
            sim.run(11 * MINUTE);
        }
    }
}

/// NAT sends a node's datagrams from another port, and for a while nothing gets through at the advertised one.
#[test]
fn a_node_is_back_at_its_advertised_address_once_that_answers() {
    let mut sim = Simulation::new(5);
    let nodes = cluster(&mut sim, 2, &config());
    let translated = sim.address(nodes[1]);
    let advertised = (NodeIndex(9).address().ip(), 9_999).into();
    let is_at = |sim: &Simulation, address| sim.member(nodes[0], nodes[1]).unwrap().address == address;
    sim.restart_advertising(nodes[1], advertised);
    sim.run_until(MINUTE, |sim| is_at(sim, advertised)).expect("the restart is noticed");
    sim.run_until(MINUTE, |sim| is_at(sim, translated)).expect("it is found where it answers");
    sim.run(5 * MINUTE);
    sim.forward_address(advertised, nodes[1]);
    sim.run_until(20 * SECOND, |sim| is_at(sim, advertised)).expect("the advertised address is tried again");
    sim.run(MINUTE);
    assert!(is_at(&sim, advertised) && knows_all(&sim, &nodes));
}
