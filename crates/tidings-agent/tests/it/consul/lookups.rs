//! Which instances Consul's clients find: names in any case, and filters. The expected results are those of Consul itself.

use std::thread;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{CONSUL, ask, get, index_of, len, put, watch};
use crate::harness::Agent;

/// The sorted IDs of the instances, checks, nodes or services in an answer.
fn ids(answer: &Value) -> Vec<&str> {
    let items = answer.get("Services").unwrap_or(answer);
    let mut ids: Vec<_> = match items.as_object() {
        Some(by_id) => by_id.keys().map(String::as_str).collect(),
        None => items.as_array().expect("a list").iter().map(id).collect(),
    };
    ids.sort_unstable();
    ids
}

fn id(item: &Value) -> &str {
    let candidates = [&item["Service"]["ID"], &item["CheckID"], &item["ServiceID"], &item["Node"]];
    candidates.into_iter().find_map(Value::as_str).expect("an ID")
}

fn filtered(route: &str, filter: &str) -> String {
    format!("{route}?filter={}", utf8_percent_encode(filter, NON_ALPHANUMERIC))
}

#[test]
fn names_are_looked_up_in_any_case() {
    let a = Agent::start("Node-A", &CONSUL);
    let b = Agent::join("node-b", &a, &CONSUL);
    put(
        &a,
        "agent/service/register",
        &json!({"Name": "OrderService", "ID": "o1", "Port": 1, "Check": {"TTL": "1h"}}),
    );
    put(&b, "agent/service/register", &json!({"Name": "orderservice", "ID": "o2", "Port": 2}));
    b.wait_for_members(2);
    watch(&b, "catalog/services", |all| ids(all) == ["OrderService", "orderservice"]);

    let found = get(&b, "health/service/ORDERSERVICE");
    assert_eq!(
        [&found[0]["Service"]["Service"], &found[1]["Service"]["Service"]],
        ["OrderService", "orderservice"]
    );
    for (path, expected) in [
        ("catalog/service/orderService", &["o1", "o2"][..]),
        ("health/checks/ORDERSERVICE", &["service:o1"]),
        ("catalog/node/node-a", &["o1"]),
        ("health/node/NODE-A", &["serfHealth", "service:o1"]),
    ] {
        assert_eq!(ids(&get(&b, path)), expected, "{path}");
    }
    assert_eq!(get(&b, "catalog/node/node-a")["Node"]["Node"], "Node-A");
    assert_eq!(id(&get(&b, "catalog/service/orderservice?near=NODE-B")[0]), "o2");
}

#[test]
fn a_blocking_query_wakes_for_any_spelling() {
    let agent = Agent::start("a", &CONSUL);
    let index = index_of(&ask(&agent, "GET", "health/service/BILLING", &Value::Null));
    let path = format!("health/service/BILLING?index={index}&wait=20s");
    let woken = thread::scope(|scope| {
        let waiting = scope.spawn(|| ask(&agent, "GET", &path, &Value::Null));
        put(&agent, "agent/service/register", &json!({"Name": "Billing", "Port": 1}));
        waiting.join().expect("an answer")
    });
    assert!(index_of(&woken) > index && len(&woken.json()) == 1, "{}", woken.body);
}

#[test]
fn filters_select_what_they_select_in_consul() {
    let agent = Agent::start("n", &CONSUL);
    for (id, status, meta) in [
        ("a1", "passing", json!({"env": "prod"})),
        ("a2", "critical", json!({"env": "dev"})),
        ("a3", "warning", json!({})),
    ] {
        let check = json!({"TTL": "1h", "Status": status});
        let instance =
            json!({"Name": "api", "ID": id, "Port": 1, "Tags": [id], "Meta": meta, "Check": check});
        put(&agent, "agent/service/register", &instance);
    }
    put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 2}));
    watch(&agent, "catalog/services", |all| ids(all) == ["api", "web"]);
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
        assert_eq!(ids(&get(&agent, &filtered(route, filter))), expected, "{route}: {filter}");
    }
    assert_eq!(get(&agent, &filtered("catalog/services", "ServiceMeta.env == prod")), json!({"api": ["a1"]}));
    for route in ["catalog/nodes", "health/state/any"] {
        assert_eq!(get(&agent, &format!("{route}?node-meta=rack:1")), json!([]), "{route}");
    }
    for route in ["health/service/api", "health/service/none", "catalog/services", "catalog/node/n"] {
        let answer = ask(&agent, "GET", &filtered(route, "Service.Nope != 1"), &Value::Null);
        assert!(answer.status == 400 && answer.body.contains("is not valid"), "{route}: {}", answer.body);
    }
}

#[cfg(feature = "cassandra")]
#[test]
fn cassandra_is_unknown_until_it_has_been_observed() {
    use domain::base::iana::{Rcode, Rtype};

    // It accepts connections and never answers.
    let cassandra = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let seed = cassandra.local_addr().expect("an address").to_string();
    let flags = [&CONSUL[..], &["--dns", "127.0.0.1:0"]].concat();
    let observing = ["--cassandra-seed", &seed, "--cassandra-listen", "127.0.0.1"];
    let observer = Agent::start("observer", &[&flags[..], &observing].concat());
    let assert_unknown = |agent: &Agent| {
        for path in [
            "/v1/services/cassandra",
            "/v1/services/cassandra/pick",
            "/v1/route/key?service=cassandra",
            "/v1/sd/prometheus?service=cassandra",
        ] {
            let answer = agent.http("GET", path, b"");
            assert!(answer.status == 503 && answer.body.contains("not known yet"), "{path}: {}", answer.body);
        }
        assert_eq!(ask(agent, "GET", "health/service/cassandra", &Value::Null).status, 500);
        let reply =
            crate::dns::ask(agent.dns.expect("it serves DNS"), "cassandra.service.tidings", Rtype::A, 0);
        assert_eq!(reply.header().rcode(), Rcode::SERVFAIL);
        assert_eq!(agent.fetch("/v1/services/web"), json!([]));
    };
    assert_unknown(&observer);
    let other = Agent::join("other", &observer, &flags);
    other.wait_for_key("observer/service/cassandra/_pending");
    assert_unknown(&other);

    crate::outside::end(observer);
    watch(&other, "catalog/nodes", |nodes| len(nodes) == 1);
    assert_eq!(other.fetch("/v1/services/cassandra"), json!([]), "nobody observes it any more");
}

#[test]
fn lookups_that_are_under_way_while_the_agent_joins_get_all_instances_or_an_error() {
    const INSTANCES: usize = 100;
    let seed = Agent::start("seed", &CONSUL);
    for id in 0..INSTANCES {
        put(&seed, "agent/service/register", &json!({"Name": "web", "ID": id.to_string(), "Port": 80}));
    }
    for round in 0..10 {
        seed.signal("STOP");
        let newcomer = Agent::join(&format!("newcomer-{round}"), &seed, &CONSUL);
        let first_answer = || loop {
            let answer = ask(&newcomer, "GET", "health/service/web", &Value::Null);
            if answer.status == 200 {
                return len(&answer.json());
            }
        };
        thread::scope(|scope| {
            let clients = [(); 8].map(|()| scope.spawn(first_answer));
            seed.signal("CONT");
            assert_eq!(clients.map(|client| client.join().unwrap()), [INSTANCES; 8]);
        });
    }
}
