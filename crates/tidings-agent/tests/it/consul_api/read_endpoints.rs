//! Tests the fields, statuses, indexes and parameters of the Consul API's read endpoints.

use std::thread;

use serde_json::{Value, json};

use super::lookups::{path_with_filter, sorted_ids};
use super::{
    CONSUL_FLAGS, consul_get, consul_index, consul_put, consul_request, repeat_blocking_query_until,
};
use crate::harness::{Agent, HttpResponse, http_request};

/// Starts the node `n` with two passing instances of `web`: `w1` with the TTL check `beat`, and `w2`.
fn agent_with_instances() -> Agent {
    let agent = Agent::start("n", &CONSUL_FLAGS);
    let check = json!({"CheckID": "beat", "TTL": "1h", "Status": "passing", "Notes": "a note"});
    let first = json!({
        "Name": "web", "ID": "w1", "Address": "::1", "Port": 1, "Tags": ["É"], "Meta": {"env": "prod"},
        "EnableTagOverride": true, "Check": check,
    });
    consul_put(&agent, "agent/service/register", &first);
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "ID": "w2", "Port": 2}));
    agent
}

fn get(agent: &Agent, path: &str) -> HttpResponse {
    consul_request(agent, "GET", path, &Value::Null)
}

fn get_with_header(agent: &Agent, target: &str, header: &str) -> HttpResponse {
    let address = agent.consul_address.expect("it serves Consul's API");
    http_request(address, &format!("GET {target} HTTP/1.1"), &["Host: localhost", header], b"")
}

#[test]
fn entries_have_the_fields_that_consul_fills_in() {
    let agent = agent_with_instances();
    let entry = &consul_get(&agent, "health/service/web")[0];
    assert_eq!(entry["Node"]["TaggedAddresses"]["lan_ipv4"], "127.0.0.1");
    assert_eq!(entry["Service"]["TaggedAddresses"]["wan_ipv6"], json!({"Address": "::1", "Port": 1}));
    assert_eq!(entry["Service"]["EnableTagOverride"], true);
    assert_eq!([&entry["Checks"][1]["Type"], &entry["Checks"][1]["Notes"]], ["ttl", "a note"]);

    for node in ["N", entry["Node"]["ID"].as_str().expect("an ID")] {
        let listed =
            consul_get(&agent, &path_with_filter(&format!("catalog/node-services/{node}"), "Port == 1"));
        assert_eq!(listed, json!({"Node": entry["Node"], "Services": [entry["Service"]]}));
    }
    assert_eq!(consul_get(&agent, "catalog/node-services/x"), json!({"Node": null, "Services": null}));
}

#[test]
fn agent_describes_itself() {
    let agent = Agent::start("n", &CONSUL_FLAGS);
    let description = consul_get(&agent, "agent/self");
    assert_eq!(description["Member"], consul_get(&agent, "agent/members")[0]);
    assert_eq!(description["Member"]["Tags"]["build"], "1.15.0:tidings");
    assert_eq!(description["Stats"]["consul"]["leader_addr"], consul_get(&agent, "status/leader"));
    // The agent reads the amount of memory from `/proc`.
    assert_eq!(consul_get(&agent, "agent/host")["Memory"]["total"].is_u64(), cfg!(target_os = "linux"));
    assert_eq!(get_with_header(&agent, "/", "Accept: */*").status, 200);
}

#[test]
fn local_health_reports_the_worst_status_as_an_http_status() {
    let agent = agent_with_instances();
    for (change, status, text) in [
        ("agent/check/warn/beat", 429, "warning"),
        ("agent/check/fail/beat", 503, "critical"),
        ("agent/check/pass/beat", 200, "passing"),
        ("agent/maintenance?enable=true", 503, "maintenance"),
        ("agent/maintenance?enable=false", 200, "passing"),
        ("agent/service/maintenance/w1?enable=true", 503, "maintenance"),
    ] {
        consul_put(&agent, change, &Value::Null);
        let by_name = get(&agent, "agent/health/service/name/web?format=text");
        assert_eq!((by_name.status, by_name.body.as_str()), (status, text), "{change}");
        let by_id = get(&agent, "agent/health/service/id/w1");
        assert_eq!((by_id.status, &by_id.json()["AggregatedStatus"]), (status, &json!(text)), "{change}");
        assert!(by_id.headers.contains(&format!("x-consul-reason: {text}")));
    }
    let other = get_with_header(&agent, "/v1/agent/health/service/id/w2", "Accept: text/plain");
    assert_eq!(other.body, "passing");
    for unknown in ["id/web", "name/WEB", "name/a%0Ab"] {
        assert_eq!(get(&agent, &format!("agent/health/service/{unknown}")).status, 404, "{unknown}");
    }
}

#[test]
fn node_maintenance_is_one_node_check_on_every_agent() {
    let agent = agent_with_instances();
    let peer = Agent::start_with_seed("peer", &agent, &CONSUL_FLAGS);
    peer.wait_for_key("n/service/web/w2");
    peer.wait_for_live_members(2);
    for reason in ["kernel", "ignored"] {
        consul_put(&agent, &format!("agent/maintenance?enable=true&reason={reason}"), &Value::Null);
        assert_eq!(consul_get(&agent, "agent/checks")["_node_maintenance"]["Notes"], "kernel");
    }
    let first_check_is = |id: &'static str| move |body: &Value| body[1]["Checks"][0]["CheckID"] == id;
    repeat_blocking_query_until(&peer, "health/service/web", first_check_is("_node_maintenance"));
    assert_eq!(sorted_ids(&consul_get(&peer, "health/state/critical")), ["_node_maintenance"]);
    assert_eq!(consul_get(&peer, "health/service/web?passing"), json!([]));
    assert_eq!(get(&agent, "agent/maintenance?enable=false").status, 405);
    consul_put(&agent, "agent/maintenance?enable=false", &Value::Null);
    repeat_blocking_query_until(&peer, "health/service/web", first_check_is("serfHealth"));
    assert_eq!(sorted_ids(&consul_get(&peer, "health/service/web?passing")), ["w1", "w2"]);
}

#[test]
fn indexes_advance_only_for_the_data_that_changed() {
    let agent = agent_with_instances();
    let list_indexes = || ["catalog/nodes", "catalog/services"].map(|path| consul_index(&get(&agent, path)));
    let [nodes_index, services_index] = list_indexes();
    let before = &consul_get(&agent, "health/service/web")[0];
    consul_put(&agent, "agent/check/fail/beat", &Value::Null);
    assert_eq!(list_indexes(), [nodes_index, services_index]);
    let after = &consul_get(&agent, "health/service/web")[0];
    assert_eq!(after["Service"], before["Service"]);
    assert_eq!(after["Checks"][1]["CreateIndex"], before["Checks"][1]["CreateIndex"]);
    assert!(after["Checks"][1]["ModifyIndex"].as_u64() > before["Checks"][1]["ModifyIndex"].as_u64());

    consul_put(&agent, "agent/service/deregister/w1", &Value::Null);
    assert!(list_indexes()[0] == nodes_index && list_indexes()[1] > services_index);
}

#[test]
fn hash_query_waits_for_a_new_definition() {
    let agent = agent_with_instances();
    let service = consul_get(&agent, "agent/service/w1");
    let path = format!("agent/service/w1?hash={}", service["ContentHash"].as_str().expect("a hash"));
    assert_eq!(consul_get(&agent, &format!("{path}&wait=1ms")), service);
    thread::scope(|scope| {
        let blocking_query = scope.spawn(|| consul_get(&agent, &path));
        consul_put(&agent, "agent/check/fail/beat", &Value::Null);
        consul_put(&agent, "agent/service/register", &json!({"Name": "web", "ID": "w1", "Port": 7}));
        assert_eq!(blocking_query.join().expect("an answer")["Port"], 7);
    });
}

#[test]
fn filters_select_by_pattern_check_type_and_latest_output() {
    let agent = agent_with_instances();
    for note in ["published", "unpublished"] {
        consul_put(&agent, &format!("agent/check/pass/beat?note={note}"), &Value::Null);
    }
    for (route, filter, expected) in [
        ("health/service/web", r"Service.ID matches `(?i)^W\d$`", &["w1", "w2"][..]),
        ("health/service/web", "Service.Meta.env matches ro", &["w1"]),
        ("health/service/web", "Service.Meta.env not matches ro", &["w2"]),
        ("health/service/web", "Checks.Type == ttl", &["w1"]),
        ("agent/checks", "Output == unpublished", &["beat"]),
        ("agent/members", "Tags.dc != dc1", &[]),
    ] {
        assert_eq!(sorted_ids(&consul_get(&agent, &path_with_filter(route, filter))), expected, "{filter}");
    }
}

#[test]
fn parameters_apply_to_the_same_routes_as_in_consul() {
    let agent = agent_with_instances();
    for (path, expected) in [
        ("health/service/web?tag=%C3%A9", &["w1"][..]),
        ("health/checks/web?tag=other", &["beat"]),
        ("catalog/services?tag=other", &["web"]),
        ("catalog/nodes?node-meta=consul-network-segment:", &["n"]),
        ("agent/services?dc=other", &["w1", "w2"]),
        ("health/state/unknown", &[]),
    ] {
        assert_eq!(sorted_ids(&consul_get(&agent, path)), expected, "{path}");
    }
    assert_eq!(get(&agent, "health/service/").status, 400);
}

#[test]
fn unsupported_parameters_are_refused_by_name_unless_they_have_default_values() {
    let agent = agent_with_instances();
    for (method, route, name) in [
        ("GET", "health/service/web", "peer"),
        ("GET", "health/service/web", "sameness-group"),
        ("GET", "catalog/services", "partition"),
        ("GET", "agent/members", "segment"),
        ("GET", "agent/members", "wan"),
        ("PUT", "agent/service/deregister/w1", "ns"),
    ] {
        let response = consul_request(&agent, method, &format!("{route}?{name}=1"), &Value::Null);
        assert!(response.status == 400 && response.body.contains(&format!("{name:?}")), "{}", response.body);
    }
    assert_eq!(get_with_header(&agent, "/v1/catalog/services", "X-Consul-Namespace: team").status, 400);
    let instances = consul_get(&agent, "health/service/web?peer=&ns=default&partition=default");
    assert_eq!(sorted_ids(&instances), ["w1", "w2"]);
    consul_get(&agent, "agent/members?wan=False&segment=_all");
}

#[test]
fn doubled_slashes_and_informational_routes_are_served() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "ID": "http://a//b"}));
    for path in ["//v1/status/leader", "/v1//status//leader", "//v1/agent/service/http://a//b"] {
        let request_line = format!("GET {path} HTTP/1.1");
        let response = http_request(agent.consul_address.unwrap(), &request_line, &["Host: localhost"], b"");
        assert_eq!(response.status, 200, "{path}");
    }
    assert_eq!(consul_get(&agent, "agent/version")["HumanVersion"], "1.15.0");
    assert_eq!(consul_get(&agent, "agent/metrics")["Gauges"], json!([]));
    assert_eq!(consul_get(&agent, "coordinate/nodes"), json!([]));
}

#[test]
fn basic_authentication_does_not_hide_the_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "0123456789abcdef").unwrap();
    let token_flags = ["--api-token-for", "all", "--api-token-file", file.path().to_str().unwrap()];
    let agent = Agent::start("a", &[&CONSUL_FLAGS[..], &token_flags].concat());
    for (token, status) in [("X-Consul-Token: 0123456789abcdef", 200), ("X-Consul-Token: wrong", 403)] {
        let headers = ["Host: localhost", "Authorization: Basic YTpi", token];
        let response =
            http_request(agent.consul_address.unwrap(), "GET /v1/agent/self HTTP/1.1", &headers, b"");
        assert_eq!(response.status, status);
    }
}
