//! Which instances a service lookup returns, and where zone-aware load balancing sends requests. Each node
//! decides both from its local state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::NodeName;
use tidings_services::{
    BalancingStrategy, ClientKind, Directory, Health, Label, LookupError, NodeDescription, Registration,
    ZoneAwarePicker, ZonePreference,
};
use tidings_sim::{NodeIndex, Simulation};

use crate::{MINUTE, SECOND, config, start_cluster};

fn web_service_name() -> Label {
    Label::new("web").expect("a label")
}

fn register_web_instance(sim: &mut Simulation, node: NodeIndex, health: Health) {
    let key = Registration::key(&web_service_name(), &web_service_name());
    let mut registration = Registration::new(8080);
    registration.health = health;
    let value = registration.to_value();
    sim.set(node, key.as_str(), value.as_str().expect("it is JSON"));
}

/// Builds the service directory from `viewer`'s state. Each slice in `zones` lists the nodes of one zone.
fn build_directory(sim: &Simulation, viewer: NodeIndex, zones: &[&[NodeIndex]]) -> Directory {
    let core = sim.core(viewer);
    let now = sim.moment();
    let mut descriptions = BTreeMap::new();
    for (zone, nodes) in zones.iter().enumerate() {
        for node in *nodes {
            let mut description = NodeDescription::default();
            description.zone = Some(format!("zone-{zone}"));
            descriptions.insert(sim.name(*node).clone(), description);
        }
    }
    let nodes = core.snapshot_with_prefix(Registration::PREFIX, now).nodes;
    Directory::new(&nodes, &core.unresponsive_nodes(now), &descriptions, core.has_joined())
}

/// Looks up the service `web` on `viewer`, and returns the nodes of the resulting instances.
fn resolve_web_service_nodes(
    sim: &Simulation,
    viewer: NodeIndex,
    client_kind: ClientKind,
) -> Result<BTreeSet<NodeName>, LookupError> {
    let directory = build_directory(sim, viewer, &[]);
    let instances = directory.lookup(client_kind, Some(&web_service_name()), |_| true)?;
    Ok(instances.into_iter().map(|instance| instance.node.clone()).collect())
}

fn node_names(sim: &Simulation, nodes: &[NodeIndex]) -> BTreeSet<NodeName> {
    nodes.iter().map(|node| sim.name(*node).clone()).collect()
}

/// A service lookup falls back to instances on unreachable nodes, because those may still respond. It never
/// returns instances on nodes that have left.
#[test]
fn lookup_fallback_includes_unreachable_but_not_departed_nodes() {
    let mut sim = Simulation::new(40);
    let nodes = start_cluster(&mut sim, 8, &config());
    let caller = nodes[7];
    assert_eq!(resolve_web_service_nodes(&sim, caller, ClientKind::Caller), Err(LookupError::NoSuchService));
    for node in &nodes[..3] {
        register_web_instance(&mut sim, *node, Health::Passing);
    }
    register_web_instance(&mut sim, nodes[3], Health::Failing);
    let expected_names = node_names(&sim, &nodes[..3]);
    sim.run_until(MINUTE, |sim| {
        resolve_web_service_nodes(sim, caller, ClientKind::Caller).as_ref() == Ok(&expected_names)
    })
    .expect("all instances are known");

    // A crashed instance is left out while other instances are live.
    sim.crash(nodes[0]);
    let remaining_names = node_names(&sim, &nodes[1..3]);
    sim.run_until(4 * SECOND, |sim| {
        resolve_web_service_nodes(sim, caller, ClientKind::Caller).as_ref() == Ok(&remaining_names)
    })
    .expect("the crashed instance is left out");
    // One node leaves and the last live one crashes, so only unreachable instances remain.
    sim.leave(nodes[1]);
    sim.run(2 * SECOND);
    sim.crash(nodes[2]);
    sim.run(MINUTE);
    let unreachable_names = node_names(&sim, &[nodes[0], nodes[2]]);
    assert_eq!(
        resolve_web_service_nodes(&sim, caller, ClientKind::Caller),
        Ok(unreachable_names),
        "unreachable nodes may still run, unlike the departed one"
    );
    let registered_names = node_names(&sim, &[nodes[0], nodes[2], nodes[3]]);
    assert_eq!(resolve_web_service_nodes(&sim, caller, ClientKind::Monitor), Ok(registered_names));
}

/// One node's gossip is blocked while all services keep running, so its lookups must keep returning
/// instances.
#[test]
fn partitioned_node_keeps_returning_known_instances() {
    for has_local_instance in [false, true] {
        let mut sim = Simulation::new(41);
        let nodes = start_cluster(&mut sim, 8, &config());
        let (isolated, others) = nodes.split_first().expect("there are nodes");
        let providers = if has_local_instance { &nodes[..] } else { others };
        for &node in providers {
            register_web_instance(&mut sim, node, Health::Passing);
        }
        let expected_names = node_names(&sim, providers);
        sim.run_until(MINUTE, |sim| {
            resolve_web_service_nodes(sim, *isolated, ClientKind::Caller).as_ref() == Ok(&expected_names)
        })
        .expect("all instances are known");

        sim.network.partition(&[*isolated], others);
        for _ in 0..300 {
            sim.run(SECOND);
            assert_eq!(
                resolve_web_service_nodes(&sim, *isolated, ClientKind::Balancer).as_ref(),
                Ok(&expected_names),
                "after {:?}",
                sim.now()
            );
            let resolved =
                resolve_web_service_nodes(&sim, *isolated, ClientKind::Caller).expect("there is one");
            assert!(
                resolved == expected_names
                    || has_local_instance && resolved == node_names(&sim, &[*isolated]),
                "{resolved:?}"
            );
        }
        assert!(
            !resolve_web_service_nodes(&sim, others[0], ClientKind::Balancer)
                .expect("there are some")
                .contains(sim.name(*isolated))
        );
        sim.network.heal();
        sim.run_until(MINUTE, |sim| {
            !build_directory(sim, *isolated, &[]).instances().iter().any(|instance| instance.is_doubtful)
        })
        .expect("no instance is doubtful any more");
    }
}

/// Each of twelve nodes in three zones runs an instance and sends ten requests per second. Requests stay
/// within their zone, and avoid a zone whose nodes crash.
#[test]
fn load_balancing_prefers_the_local_zone_and_avoids_failed_zones() {
    let mut sim = Simulation::new(42);
    let nodes = start_cluster(&mut sim, 12, &config());
    for &node in &nodes {
        register_web_instance(&mut sim, node, Health::Passing);
    }
    let expected_names = node_names(&sim, &nodes);
    let resolves_all = |sim: &Simulation, node: &NodeIndex| {
        resolve_web_service_nodes(sim, *node, ClientKind::Caller).as_ref() == Ok(&expected_names)
    };
    sim.run_until(MINUTE, |sim| nodes.iter().all(|node| resolves_all(sim, node)))
        .expect("all instances are known");
    let zones: Vec<_> = nodes.chunks(4).collect();
    let mut pickers: Vec<_> =
        (0..12).map(|seed| ZoneAwarePicker::new(BalancingStrategy::default(), seed)).collect();
    // Returns the share of requests that stayed in their zone, and the number that went to crashed nodes.
    let mut send_requests = |sim: &mut Simulation, duration: Duration, callers: &[NodeIndex]| {
        let mut request_count = 0_u32;
        let mut same_zone_count = 0_u32;
        let mut failed = 0_u32;
        let deadline = sim.now() + duration;
        while sim.now() < deadline {
            sim.run(SECOND / 10);
            for caller in callers {
                let directory = build_directory(sim, *caller, &zones);
                let shares = directory
                    .traffic_shares(&web_service_name(), &ZonePreference::Near, |_| true)
                    .expect("there are instances");
                let picker = &mut pickers[caller.0];
                picker.update(&shares, sim.moment());
                let picked = picker.pick(sim.moment()).expect("there is one");
                picker.release(&picked);
                let zone = zones.iter().find(|zone| zone.contains(caller)).expect("every node is in a zone");
                request_count += 1;
                same_zone_count += u32::from(node_names(sim, zone).contains(&picked.node));
                failed +=
                    u32::from(!nodes.iter().any(|node| sim.is_up(*node) && *sim.name(*node) == picked.node));
            }
        }
        (f64::from(same_zone_count) / f64::from(request_count), failed)
    };
    let (same_zone_share, failed) = send_requests(&mut sim, 20 * SECOND, &nodes);
    assert!(same_zone_share >= 0.95 && failed == 0, "{same_zone_share} stayed, and {failed} failed");

    for &node in zones[2] {
        sim.crash(node);
    }
    let survivors = &nodes[..8];
    send_requests(&mut sim, 4 * SECOND, survivors);
    let (same_zone_share, failed) = send_requests(&mut sim, 20 * SECOND, survivors);
    assert!(same_zone_share >= 0.95 && failed == 0, "{same_zone_share} stayed, and {failed} failed");
}
