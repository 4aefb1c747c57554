//! Tests lookups through the Consul API: case-insensitive names, filter expressions, and lookups whose result
//! the agent does not know yet. The expected results are what Consul itself returns.

use std::thread;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{
    CONSUL_FLAGS, array_len, consul_get, consul_index, consul_put, consul_request,
    repeat_blocking_query_until,
};
use crate::harness::Agent;

/// Returns the sorted IDs of the instances, checks, nodes or services in a response body.
pub(super) fn sorted_ids(body: &Value) -> Vec<&str> {
    let items = body.get("Services").unwrap_or(body);
    let mut ids: Vec<_> = match items.as_object() {
        Some(by_id) => by_id.keys().map(String::as_str).collect(),
        None => items.as_array().expect("a list").iter().map(item_id).collect(),
    };
    ids.sort_unstable();
    ids
}

fn item_id(item: &Value) -> &str {
    let candidates = [&item["Service"]["ID"], &item["CheckID"], &item["ServiceID"], &item["Node"]];
    candidates.into_iter().find_map(Value::as_str).expect("an ID")
}

pub(super) fn path_with_filter(route: &str, filter: &str) -> String {
    format!("{route}?filter={}", utf8_percent_encode(filter, NON_ALPHANUMERIC))
}

#[test]
fn service_and_node_lookups_are_case_insensitive() {
    let agent_a = Agent::start("Node-A", &CONSUL_FLAGS);
    let agent_b = Agent::start_with_seed("node-b", &agent_a, &CONSUL_FLAGS);
    consul_put(
        &agent_a,
        "agent/service/register",
        &json!({"Name": "OrderService", "ID": "o1", "Port": 1, "Check": {"TTL": "1h"}}),
    );
    consul_put(&agent_b, "agent/service/register", &json!({"Name": "orderservice", "ID": "o2", "Port": 2}));
    agent_b.wait_for_live_members(2);
    repeat_blocking_query_until(&agent_b, "catalog/services", |services| {
        sorted_ids(services) == ["OrderService", "orderservice"]
    });

    let instances = consul_get(&agent_b, "health/service/ORDERSERVICE");
    assert_eq!(
        [&instances[0]["Service"]["Service"], &instances[1]["Service"]["Service"]],
        ["OrderService", "orderservice"]
    );
    for (path, expected) in [
        ("catalog/service/orderService", &["o1", "o2"][..]),
        ("health/checks/ORDERSERVICE", &["service:o1"]),
        ("catalog/node/node-a", &["o1"]),
        ("health/node/NODE-A", &["serfHealth", "service:o1"]),
    ] {
        assert_eq!(sorted_ids(&consul_get(&agent_b, path)), expected, "{path}");
    }
    assert_eq!(consul_get(&agent_b, "catalog/node/node-a")["Node"]["Node"], "Node-A");
    assert_eq!(item_id(&consul_get(&agent_b, "catalog/service/orderservice?near=NODE-B")[0]), "o2");
}

#[test]
fn blocking_query_matches_the_service_name_case_insensitively() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let index = consul_index(&consul_request(&agent, "GET", "health/service/BILLING", &Value::Null));
    let path = format!("health/service/BILLING?index={index}&wait=20s");
    let response = thread::scope(|scope| {
        let blocking_query = scope.spawn(|| consul_request(&agent, "GET", &path, &Value::Null));
        consul_put(&agent, "agent/service/register", &json!({"Name": "Billing", "Port": 1}));
        blocking_query.join().expect("an answer")
    });
    assert!(consul_index(&response) > index && array_len(&response.json()) == 1, "{}", response.body);
}

#[test]
fn filter_expressions_select_the_same_items_as_in_consul() {
    let agent = Agent::start("n", &CONSUL_FLAGS);
    for (id, status, meta) in [
        ("a1", "passing", json!({"env": "prod"})),
        ("a2", "critical", json!({"env": "dev"})),
        ("a3", "warning", json!({})),
    ] {
        let check = json!({"TTL": "1h", "Status": status});
        let instance =
            json!({"Name": "api", "ID": id, "Port": 1, "Tags": [id], "Meta": meta, "Check": check});
        consul_put(&agent, "agent/service/register", &instance);
    }
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 2}));
    repeat_blocking_query_until(&agent, "catalog/services", |services| {
        sorted_ids(services) == ["api", "web"]
    });
    for (route, filter, expected) in [
        ("health/service/api", "not (Checks.Status == critical)", &["a1", "a3"][..]),
        ("health/service/api", "Checks.Status == critical", &["a2"]),
        ("health/service/api", "Checks.Status != passing", &["a2", "a3"]),
        ("health/service/api", "Checks.Status != critical", &["a1", "a2", "a3"]),
        ("health/service/api", "a1 in Checks.ServiceTags", &["a1"]),
        ("health/service/api", r#"Service.Meta["env"] == "prod""#, &["a1"]),
        ("health/service/api", "Service.Meta.env != prod", &["a2", "a3"]),
        ("health/service/api", r#"Service.Kind == """#, &["a1", "a2", "a3"]),
        ("catalog/service/api", r#"ServiceKind == "" and ServiceMeta.env == dev"#, &["a2"]),
        ("catalog/node/n", "Meta.env == dev", &["a2"]),
        ("catalog/nodes", "Node == n", &["n"]),
        ("agent/services", r#"Kind == "" and Port == 2"#, &["web"]),
        ("agent/checks", "Status == critical", &["service:a2"]),
        ("health/state/any", "Status != passing", &["service:a2", "service:a3"]),
    ] {
        assert_eq!(
            sorted_ids(&consul_get(&agent, &path_with_filter(route, filter))),
            expected,
            "{route}: {filter}"
        );
    }
    assert_eq!(
        consul_get(&agent, &path_with_filter("catalog/services", "ServiceMeta.env == prod")),
        json!({"api": ["a1"]})
    );
    for route in ["catalog/nodes", "health/state/any"] {
        assert_eq!(consul_get(&agent, &format!("{route}?node-meta=rack:1")), json!([]), "{route}");
    }
    for route in ["health/service/api", "health/service/none", "catalog/services", "catalog/node/n"] {
        let response =
            consul_request(&agent, "GET", &path_with_filter(route, "Service.Nope != 1"), &Value::Null);
        assert!(
            response.status == 400 && response.body.contains("is not valid"),
            "{route}: {}",
            response.body
        );
    }
}

#[cfg(feature = "cassandra")]
#[test]
fn cassandra_lookups_fail_while_the_ring_is_unknown() {
    use domain::base::iana::{Rcode, Rtype};

    // This stand-in for Cassandra accepts connections and never responds.
    let mute_cassandra = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let seed = mute_cassandra.local_addr().expect("an address").to_string();
    let flags = [&CONSUL_FLAGS[..], &["--dns", "127.0.0.1:0"]].concat();
    let observer_flags = ["--cassandra-seed", &seed, "--cassandra-listen", "127.0.0.1"];
    let observer = Agent::start("observer", &[&flags[..], &observer_flags].concat());
    let assert_unknown = |agent: &Agent| {
        for path in [
            "/v1/services/cassandra",
            "/v1/services/cassandra/pick",
            "/v1/route/key?service=cassandra",
            "/v1/sd/prometheus?service=cassandra",
        ] {
            let response = agent.request("GET", path, b"");
            assert!(
                response.status == 503 && response.body.contains("still being discovered"),
                "{path}: {}",
                response.body
            );
        }
        assert_eq!(consul_request(agent, "GET", "health/service/cassandra", &Value::Null).status, 500);
        let reply = crate::services::dns_protocol::query_with_edns(
            agent.dns_address.expect("it serves DNS"),
            "cassandra.service.tidings",
            Rtype::A,
            0,
        );
        assert_eq!(reply.header().rcode(), Rcode::SERVFAIL);
        assert_eq!(agent.get_json("/v1/services/web"), json!([]));
    };
    assert_unknown(&observer);
    let peer = Agent::start_with_seed("other", &observer, &flags);
    peer.wait_for_key("observer/service/cassandra/_pending");
    assert_unknown(&peer);

    crate::process::resilience::assert_exits_on_sigterm(observer);
    repeat_blocking_query_until(&peer, "catalog/nodes", |nodes| array_len(nodes) == 1);
    assert_eq!(peer.get_json("/v1/services/cassandra"), json!([]), "nobody observes it any more");
}

#[test]
fn lookups_during_a_join_return_all_instances_or_an_error() {
    const INSTANCE_COUNT: usize = 100;
    let seed = Agent::start("seed", &CONSUL_FLAGS);
    for id in 0..INSTANCE_COUNT {
        consul_put(
            &seed,
            "agent/service/register",
            &json!({"Name": "web", "ID": id.to_string(), "Port": 80}),
        );
    }
    for round in 0..10 {
        seed.signal("STOP");
        let new_agent = Agent::start_with_seed(&format!("newcomer-{round}"), &seed, &CONSUL_FLAGS);
        let first_instance_count = || loop {
            let response = consul_request(&new_agent, "GET", "health/service/web", &Value::Null);
            if response.status == 200 {
                return array_len(&response.json());
            }
        };
        thread::scope(|scope| {
            let clients = [(); 8].map(|()| scope.spawn(first_instance_count));
            seed.signal("CONT");
            assert_eq!(clients.map(|client| client.join().unwrap()), [INSTANCE_COUNT; 8]);
        });
    }
}
