//! Tests that no lookup mixes the instances of services whose names share a label.

use std::collections::{BTreeMap, BTreeSet};

use tidings::services::{
    BalancingStrategy, ClientKind, Directory, Instance, Label, LookupError, ServiceName, ZonePreference,
};
use tidings::testing::Network;
use tidings::{Error, Node};
use tidings_core::Rng;

/// Service names, each with the label under which all releases store a Consul client's instances of it.
const NAMES: [(&str, &str); 11] = [
    ("api", "api"),
    ("API", "api"),
    ("订单-api", "api"),
    ("支付-api", "api"),
    ("user-rpc", "user-rpc"),
    ("user.rpc", "user-rpc"),
    ("User.RPC", "user-rpc"),
    ("user_rpc", "user-rpc"),
    ("x", "x"),
    ("ЗАКАЗЫ", "x"),
    ("주문", "x"),
];

/// The ports of each service's instances, by label and then by lower-case name.
type Model = BTreeMap<&'static str, BTreeMap<String, BTreeSet<u16>>>;

/// Registers random instances by writing their keys as release 0.1.1 does.
async fn register_random_instances(node: &Node, rng: &mut Rng) -> Model {
    let mut model = Model::new();
    for port in 1..=u16::try_from(rng.random_below(9)).unwrap() {
        let &(name, label) = rng.pick(&NAMES).unwrap();
        let is_native = name == label && rng.random_ratio(1, 2);
        let consul = format!(r#","consul":{{"ID":"{port}","Port":{port},"Service":"{name}"}}"#);
        let value =
            format!(r#"{{"port":{port},"health":"passing"{}}}"#, if is_native { "" } else { &consul });
        node.set(format!("service/{label}/{port}"), value).await.unwrap();
        model.entry(label).or_default().entry(name.to_lowercase()).or_default().insert(port);
    }
    model
}

fn expected_ports(model: &Model, name: &str, label: &str) -> Result<BTreeSet<u16>, LookupError> {
    let services = model.get(label).ok_or(LookupError::NoSuchService)?;
    match services.get(&name.to_lowercase()) {
        Some(ports) => Ok(ports.clone()),
        None if name.to_lowercase() != label => Err(LookupError::NoSuchService),
        None if services.len() > 1 => Err(LookupError::Ambiguous),
        None => Ok(services.values().flatten().copied().collect()),
    }
}

fn ports<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> BTreeSet<u16> {
    instances.into_iter().map(|instance| instance.address.port()).collect()
}

/// Looks `text` up in every way that a directory offers.
fn directory_lookups(directory: &Directory, text: &str) -> Vec<Result<BTreeSet<u16>, LookupError>> {
    let name = ServiceName::new(text).unwrap();
    let kinds = [ClientKind::Caller, ClientKind::Balancer, ClientKind::Monitor, ClientKind::Reader];
    let mut results =
        Vec::from(kinds.map(|kind| directory.lookup_named(kind, Some(&name), |_| true).map(ports)));
    results.push(directory.ring_named(&name, |_| true).map(|ring| ports(ring.owners("key", 99))));
    let shares = directory.traffic_shares_named(&name, &ZonePreference::Near, |_| true);
    results.push(shares.map(|shares| ports(shares.into_iter().flat_map(|share| share.instances))));
    if let Ok(label) = Label::new(text) {
        let by_label = directory.lookup(ClientKind::Caller, Some(&label), |_| true).map(ports);
        assert_eq!(ports(directory.instances_of(&label)), by_label.clone().unwrap_or_default());
        results.push(by_label);
    }
    results
}

async fn picked_ports(node: &Node, name: &str) -> Result<BTreeSet<u16>, LookupError> {
    let balancer = node.balancer(name, BalancingStrategy::RoundRobin).await.unwrap();
    let mut ports = BTreeSet::new();
    for _ in 0..20 {
        match balancer.choose().await {
            Ok(instance) => ports.insert(instance.address.port()),
            Err(Error::NoInstance(error)) => return Err(error),
            Err(error) => panic!("{error}"),
        };
    }
    Ok(ports)
}

#[tokio::test(start_paused = true)]
async fn every_lookup_returns_the_instances_of_exactly_one_service() {
    let mut ambiguous_count = 0;
    for seed in 0..100 {
        let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
        let model = register_random_instances(&node, &mut Rng::new(seed)).await;
        let directory = node.services().await.unwrap().directory().await.unwrap();
        for (name, label) in NAMES {
            let expected = expected_ports(&model, name, label);
            ambiguous_count += usize::from(expected == Err(LookupError::Ambiguous));
            let mut results = directory_lookups(&directory, name);
            results.push(node.live_service(name).await.unwrap().try_instances().map(|live| ports(&*live)));
            results.push(picked_ports(&node, name).await);
            for (index, result) in results.into_iter().enumerate() {
                assert_eq!(result, expected, "seed {seed}, lookup {index} of {name} in {model:?}");
            }
        }
        for instance in directory.instances().iter() {
            assert!(
                model[instance.service.as_str()][instance.service_name()].contains(&instance.address.port())
            );
        }
    }
    assert!(ambiguous_count > 0);
}
