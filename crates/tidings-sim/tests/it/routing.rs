//! Which instances callers are told of, and where their requests go. Each node decides it by what it knows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::NodeName;
use tidings_services::{
    BalancingStrategy, ClientKind, Directory, Health, Label, LookupError, NodeDescription, Registration,
    ZoneAwarePicker, ZonePreference,
};
use tidings_sim::{NodeIndex, Simulation};

use crate::{MINUTE, SECOND, cluster, config};

fn web() -> Label {
    Label::new("web").expect("a label")
}

fn register(sim: &mut Simulation, place: NodeIndex, health: Health) {
    let key = Registration::key(&web(), &web());
    let mut registration = Registration::new(8080);
    registration.health = health;
    let value = registration.to_value();
    sim.set(place, key.as_str(), value.as_str().expect("it is JSON"));
}

/// What `viewer` knows. The nodes of each list in `zones` are in one zone.
fn directory(sim: &Simulation, viewer: NodeIndex, zones: &[&[NodeIndex]]) -> Directory {
    let core = sim.core(viewer);
    let now = sim.moment();
    let mut about = BTreeMap::new();
    for (zone, nodes) in zones.iter().enumerate() {
        for node in *nodes {
            let mut of_node = NodeDescription::default();
            of_node.zone = Some(format!("zone-{zone}"));
            about.insert(sim.name(*node).clone(), of_node);
        }
    }
    let nodes = core.snapshot_with_prefix(Registration::PREFIX, now).nodes;
    Directory::new(&nodes, &core.unresponsive_nodes(now), &about, core.has_joined())
}

/// The nodes whose instances `viewer` names.
fn named(sim: &Simulation, viewer: NodeIndex, to: ClientKind) -> Result<BTreeSet<NodeName>, LookupError> {
    let known = directory(sim, viewer, &[]);
    let named = known.lookup(to, Some(&web()), |_| true)?;
    Ok(named.into_iter().map(|one| one.node.clone()).collect())
}

fn names(sim: &Simulation, places: &[NodeIndex]) -> BTreeSet<NodeName> {
    places.iter().map(|place| sim.name(*place).clone()).collect()
}

/// A list is empty only if nothing in it could be asked.
#[test]
fn the_last_instances_are_named_until_it_is_known_that_they_are_gone() {
    let mut sim = Simulation::new(40);
    let nodes = cluster(&mut sim, 8, &config());
    let caller = nodes[7];
    assert_eq!(named(&sim, caller, ClientKind::Caller), Err(LookupError::NoSuchService));
    for node in &nodes[..3] {
        register(&mut sim, *node, Health::Passing);
    }
    register(&mut sim, nodes[3], Health::Failing);
    let all = names(&sim, &nodes[..3]);
    sim.run_until(MINUTE, |sim| named(sim, caller, ClientKind::Caller).as_ref() == Ok(&all))
        .expect("all are known");

    // One is lost, and the others are live.
    sim.crash(nodes[0]);
    let rest = names(&sim, &nodes[1..3]);
    sim.run_until(4 * SECOND, |sim| named(sim, caller, ClientKind::Caller).as_ref() == Ok(&rest))
        .expect("it is gone");
    // One leaves, and the last one is lost.
    sim.leave(nodes[1]);
    sim.run(2 * SECOND);
    sim.crash(nodes[2]);
    sim.run(MINUTE);
    let lost = names(&sim, &[nodes[0], nodes[2]]);
    assert_eq!(
        named(&sim, caller, ClientKind::Caller),
        Ok(lost),
        "they may run, and the one that left does not"
    );
    let registered = names(&sim, &[nodes[0], nodes[2], nodes[3]]);
    assert_eq!(named(&sim, caller, ClientKind::Monitor), Ok(registered));
}

/// The gossip of one node is blocked, and all services go on.
#[test]
fn a_node_that_is_cut_off_goes_on_naming_what_it_knows() {
    for has_own in [false, true] {
        let mut sim = Simulation::new(41);
        let nodes = cluster(&mut sim, 8, &config());
        let (own, others) = nodes.split_first().expect("there are nodes");
        let with_web = if has_own { &nodes[..] } else { others };
        with_web.iter().for_each(|node| register(&mut sim, *node, Health::Passing));
        let all = names(&sim, with_web);
        sim.run_until(MINUTE, |sim| named(sim, *own, ClientKind::Caller).as_ref() == Ok(&all))
            .expect("all are known");

        sim.network.partition(&[*own], others);
        for _ in 0..300 {
            sim.run(SECOND);
            assert_eq!(named(&sim, *own, ClientKind::Balancer).as_ref(), Ok(&all), "after {:?}", sim.now());
            let called = named(&sim, *own, ClientKind::Caller).expect("there is one");
            assert!(called == all || has_own && called == names(&sim, &[*own]), "{called:?}");
        }
        assert!(
            !named(&sim, others[0], ClientKind::Balancer).expect("there are some").contains(sim.name(*own))
        );
        sim.network.heal();
        sim.run_until(MINUTE, |sim| !directory(sim, *own, &[]).instances().iter().any(|one| one.is_doubtful))
            .expect("it knows again that they are live");
    }
}

/// Three zones of four nodes. Each has an instance, and sends a request ten times a second. Then a zone is lost.
#[test]
fn requests_stay_in_their_zone_and_none_goes_to_a_zone_that_is_lost() {
    let mut sim = Simulation::new(42);
    let nodes = cluster(&mut sim, 12, &config());
    nodes.iter().for_each(|node| register(&mut sim, *node, Health::Passing));
    let all = names(&sim, &nodes);
    let knows_all =
        |sim: &Simulation, node: &NodeIndex| named(sim, *node, ClientKind::Caller).as_ref() == Ok(&all);
    sim.run_until(MINUTE, |sim| nodes.iter().all(|node| knows_all(sim, node))).expect("all are known");
    let zones: Vec<_> = nodes.chunks(4).collect();
    let mut choosers: Vec<_> =
        (0..12).map(|seed| ZoneAwarePicker::new(BalancingStrategy::default(), seed)).collect();
    // How many requests stay in their zone, and how many go to nodes that are gone.
    let mut send = |sim: &mut Simulation, span: Duration, from: &[NodeIndex]| {
        let mut requests = 0_u32;
        let mut near = 0_u32;
        let mut failed = 0_u32;
        let end = sim.now() + span;
        while sim.now() < end {
            sim.run(SECOND / 10);
            for caller in from {
                let known = directory(sim, *caller, &zones);
                let portions = known
                    .traffic_shares(&web(), &ZonePreference::Near, |_| true)
                    .expect("there are instances");
                let chooser = &mut choosers[caller.0];
                chooser.update(&portions, sim.moment());
                let picked = chooser.pick(sim.moment()).expect("there is one");
                chooser.release(&picked);
                let zone = zones.iter().find(|zone| zone.contains(caller)).expect("each is in one");
                requests += 1;
                near += u32::from(names(sim, zone).contains(&picked.node));
                failed +=
                    u32::from(!nodes.iter().any(|node| sim.is_up(*node) && *sim.name(*node) == picked.node));
            }
        }
        (f64::from(near) / f64::from(requests), failed)
    };
    let (near, failed) = send(&mut sim, 20 * SECOND, &nodes);
    assert!(near >= 0.95 && failed == 0, "{near} stayed, and {failed} failed");

    zones[2].iter().for_each(|node| sim.crash(*node));
    let left = &nodes[..8];
    send(&mut sim, 4 * SECOND, left);
    let (near, failed) = send(&mut sim, 20 * SECOND, left);
    assert!(near >= 0.95 && failed == 0, "{near} stayed, and {failed} failed");
}
