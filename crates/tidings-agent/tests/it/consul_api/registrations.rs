//! Tests which registrations the Consul API accepts, and how they change existing instances and checks.

use serde_json::{Value, json};

use super::{CONSUL_FLAGS, array_len, consul_get, consul_put, consul_request, repeat_blocking_query_until};
use crate::harness::{Agent, http_request, reserve_address};

const REGISTER: &str = "agent/service/register";

#[test]
fn empty_and_default_values_are_accepted() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let body = json!({
        "Name": "web", "Namespace": "default", "Partition": "", "Meta": {"a": null}, "Weights": {},
        "Proxy": {"MeshGateway": {}, "Expose": {}, "LocalServicePort": 0},
        "Check": {"HTTP": null, "TTL": "0s", "Interval": "", "UDP": "", "SuccessBeforePassing": 0},
    });
    consul_put(&agent, REGISTER, &body);
    assert_eq!(consul_get(&agent, "agent/checks"), json!({}));
    assert_eq!(consul_get(&agent, "agent/service/web")["Meta"], json!({"a": ""}));
}

#[test]
fn byte_order_mark_is_ignored_in_a_registration_but_kept_in_a_value() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let address = agent.consul_address.expect("it serves Consul's API");
    let body = "\u{feff}{\"Name\": \"web\"}\r\n";
    let request_line = format!("PUT /v1/{REGISTER} HTTP/1.1");
    let response = http_request(address, &request_line, &[&format!("Host: {address}")], body.as_bytes());
    assert_eq!(response.status, 200, "{}", response.body);
    assert_eq!(consul_get(&agent, "agent/service/web")["Service"], "web");

    agent.request("PUT", "/v1/kv/@self/file", body.as_bytes());
    assert_eq!(agent.get_json("/v1/kv/@self/file")["value"], body);
}

/// Consul refuses these definitions, but scripts written for earlier releases of Tidings may rely on them.
#[test]
fn harmless_deviations_from_consul_are_accepted() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let meta = json!({"app.version": "2", "consul-role": "a".repeat(513)});
    let body = json!({
        "Name": "web", "Comment": "the shop", "Owner": {"Team": "sales"},
        "Beta": true, "Sort": 1, "Links": {"http": "http://shop.example"},
        "Meta": meta, "Weights": {"Warning": 3},
        "Check": {"TTL": "1h", "Interval": "1s", "Comment": "cron"},
    });
    consul_put(&agent, REGISTER, &body);
    let service = consul_get(&agent, "agent/service/web");
    assert_eq!(service["Meta"], meta);
    assert_eq!(service["Weights"], json!({"Passing": 1, "Warning": 3}));

    consul_put(&agent, "agent/check/register", &json!({"ID": "unnamed", "ServiceID": "web", "TTL": "1h"}));
    let checks = consul_get(&agent, "agent/checks");
    assert_eq!([&checks["service:web"]["Type"], &checks["unnamed"]["Type"]], ["ttl", "ttl"]);
}

/// Release 0.1.0 accepted all of these, so they must keep working.
#[test]
fn ignorable_mistakes_are_accepted_with_a_warning() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let target = reserve_address().to_string();
    let tcp = |field: &str, value: Value| json!({"TCP": target, "Interval": "1h", field: value});
    let http = format!("http://{target}");
    for (field, value, warning) in [
        ("Tag", json!("a"), "unknown field \"tag\""),
        ("Weight", json!(2), "unknown field \"weight\""),
        ("Cache", json!({"ttl": 3}), "unknown field \"cache\""),
        ("Ports", json!([80, 443]), "ports must be"),
        ("Ports", json!({"http": 80}), "ports must be"),
        ("Locality", json!("eu"), "locality must be"),
        ("EnableTagOverride", json!("no"), "enabletagoverride must be"),
        ("SocketPath", json!(["a"]), "socketpath must be"),
        ("Address", json!("[::]"), "the node's address is used"),
        ("Weights", json!({"Passing": 0, "Warning": 1}), "weight 0 counts as 1"),
        ("Weights", json!({"Passing": "0"}), "weight 0 counts as 1"),
        ("Check", json!({"TTL": "9999999999999999999s"}), "292 years"),
        ("Check", tcp("Headers", json!({"a": ["b"]})), "unknown field \"headers\""),
        ("Check", tcp("HTTPS", json!(true)), "unknown field \"https\""),
        ("Check", tcp("GRPC", json!(target)), "ignoring grpc"),
        ("Check", tcp("UDP", json!(target)), "ignoring udp"),
        ("Check", tcp("H2PING", json!(target)), "ignoring h2ping"),
        ("Check", tcp("OSService", json!("db")), "ignoring osservice"),
        ("Check", tcp("TCPUseTLS", json!("no")), "tcpusetls must be"),
        ("Check", tcp("Notes", json!(["a"])), "notes must be"),
        ("Check", tcp("OutputMaxSize", json!(-1)), "outputmaxsize must be"),
        ("Check", tcp("FailuresBeforeWarning", json!("few")), "failuresbeforewarning must be"),
        ("Check", tcp("FailuresBeforeWarning", json!(2)), "ignoring failuresbeforewarning"),
        ("Check", json!({"HTTP": http, "Interval": "1h", "DisableRedirects": "no"}), "disableredirects must"),
        ("Check", json!({"HTTP": http, "Interval": "1h", "TLSServerName": {"a": 1}}), "tlsservername must"),
    ] {
        let response = consul_request(&agent, "PUT", REGISTER, &json!({"Name": "web", field: value}));
        assert_eq!(response.status, 200, "{warning}: {}", response.body);
        assert!(response.headers.contains(warning), "{warning}: {}", response.headers);
    }
    for connect in [json!(false), json!(""), json!([])] {
        consul_put(&agent, &format!("{REGISTER}?peer=a&wan=1"), &json!({"Name": "web", "Connect": connect}));
    }
    consul_put(&agent, "agent/check/register", &json!({"ServiceID": "web", "TTL": "1h"}));
    consul_put(&agent, "agent/check/pass/Service%20'web'%20check", &Value::Null);
}

#[test]
fn a_heartbeat_for_the_default_id_of_a_probe_goes_to_the_only_ttl_check() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let tcp = json!({"TCP": reserve_address(), "Interval": "1h"});
    consul_put(&agent, REGISTER, &json!({"Name": "web", "Check": {"TTL": "1h"}, "Checks": [tcp]}));
    consul_put(&agent, "agent/check/pass/service:web:2", &Value::Null);
    let checks = consul_get(&agent, "agent/checks");
    assert_eq!(
        [&checks["service:web:1"]["Status"], &checks["service:web:2"]["Status"]],
        ["passing", "critical"]
    );

    consul_put(&agent, "agent/check/register", &json!({"Name": "second", "ServiceID": "web", "TTL": "1h"}));
    assert_eq!(consul_request(&agent, "PUT", "agent/check/pass/service:web:2", &Value::Null).status, 500);
}

#[test]
fn invalid_and_unsupported_options_are_refused_by_name() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    for (field, value, expected) in [
        ("Chek", json!({"TTL": "1h"}), "Chek"),
        ("Namespace", json!("team"), "Namespace"),
        ("Adress", json!("127.0.0.2"), "Adress"),
        ("Prot", json!(80), "Prot"),
        ("TTL", json!("1h"), "TTL"),
        ("Check", json!({"TTL": "1h", "HTTPS": "https://localhost/"}), "HTTPS"),
        ("Check", json!({"TTL": "1h", "GRPC": "localhost:1"}), "Interval must be > 0"),
        ("Check", json!({"TTL": "1h", "UDP": "localhost:1"}), "UDP"),
        ("HealthChecks", json!([{"TTL": "1h"}]), "HealthChecks"),
        ("Health", json!({"Args": ["true"], "Interval": "1h"}), "Health"),
        ("Check", json!({"TTL": "soon"}), "invalid duration"),
        ("Check", json!({"TCP": reserve_address(), "TTL": "1h", "Interval": "1h"}), "Interval and TTL"),
        ("Check", json!({"TTL": "1h", "AliasService": "db"}), "AliasService"),
        ("Check", json!({"GRPC": "localhost", "Interval": "1h"}), "HOST:PORT/SERVICE"),
    ] {
        let response = consul_request(&agent, "PUT", REGISTER, &json!({"Name": "web", field: value}));
        assert!(response.status == 400 && response.body.contains(expected), "{expected}: {}", response.body);
    }
    assert_eq!(consul_get(&agent, "agent/services"), json!({}));
}

#[test]
fn check_is_numbered_before_checks_and_tcp_defaults_to_localhost() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let port = agent.consul_address.expect("it serves Consul's API").port();
    let tcp = json!({"TCP": format!(":{port}"), "Interval": "1h"});
    consul_put(&agent, REGISTER, &json!({"Name": "web", "Check": {"TTL": "1h"}, "Checks": [tcp]}));
    consul_put(&agent, "agent/check/pass/service:web:1", &Value::Null);
    repeat_blocking_query_until(&agent, "health/checks/web", |checks| checks[1]["Status"] == "passing");
}

#[test]
fn check_id_moves_to_the_later_instance_with_its_result() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let assert_moved = |from: &str, to: &str| {
        assert_eq!(consul_get(&agent, &format!("health/checks/{from}")), json!([]));
        let check = &consul_get(&agent, &format!("health/checks/{to}"))[0];
        assert_eq!([&check["Status"], &check["Output"]], ["warning", "slow"]);
    };
    let check = json!({"CheckID": "alive", "TTL": "1h"});
    consul_put(&agent, REGISTER, &json!({"Name": "one", "Check": check}));
    consul_put(&agent, "agent/check/warn/alive?note=slow", &Value::Null);
    consul_put(&agent, REGISTER, &json!({"Name": "two", "Check": check}));
    assert_moved("one", "two");
    consul_put(&agent, "agent/check/register", &json!({"Name": "alive", "ServiceID": "one", "TTL": "1h"}));
    assert_moved("two", "one");
}

#[test]
fn maintenance_keeps_its_first_reason_until_its_check_is_deregistered() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    consul_put(&agent, REGISTER, &json!({"Name": "web"}));
    for reason in ["first", "second"] {
        consul_put(
            &agent,
            &format!("agent/service/maintenance/web?enable=true&reason={reason}"),
            &Value::Null,
        );
    }
    consul_put(&agent, &format!("{REGISTER}?replace-existing-checks"), &json!({"Name": "web"}));
    assert_eq!(consul_get(&agent, "health/checks/web")[0]["Notes"], "first");
    consul_put(&agent, "agent/check/deregister/_service_maintenance:web", &Value::Null);
    assert_eq!(consul_get(&agent, "health/checks/web"), json!([]));
}

#[test]
fn reregistration_keeps_the_options_of_other_checks() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let check = json!({"TTL": "1h", "Notes": "cron", "OutputMaxSize": 3});
    consul_put(&agent, REGISTER, &json!({"Name": "web", "Check": check}));
    consul_put(&agent, REGISTER, &json!({"Name": "web"}));
    consul_put(&agent, "agent/check/pass/service:web?note=abcdef", &Value::Null);
    let check = &consul_get(&agent, "health/checks/web")[0];
    assert_eq!([&check["Notes"], &check["Type"]], ["cron", "ttl"]);
    assert_eq!(check["Output"], "abc ... (captured 3 of 6 bytes)");
}

#[test]
fn kept_checks_show_the_new_name_and_tags() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    consul_put(
        &agent,
        REGISTER,
        &json!({"ID": "one", "Name": "old", "Check": {"TTL": "1h", "Status": "passing"}}),
    );
    consul_put(&agent, REGISTER, &json!({"ID": "one", "Name": "new", "Tags": ["v2"]}));
    let check = &consul_get(&agent, "agent/health/service/id/one")["Checks"][0];
    assert_eq!([&check["ServiceName"], &check["ServiceTags"][0], &check["Type"]], ["new", "v2", "ttl"]);
}

#[test]
fn ids_that_differ_in_case_are_separate_instances() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    for id in ["web", "Web"] {
        consul_put(&agent, REGISTER, &json!({"ID": id, "Name": "web"}));
    }
    assert_eq!(consul_request(&agent, "PUT", "agent/service/deregister/WEB", &Value::Null).status, 404);
    assert_eq!(array_len(&consul_get(&agent, "catalog/node-services/a")["Services"]), 2);
}

#[test]
fn socket_path_ports_and_locality_reach_other_agents() {
    let ann = Agent::start("ann", &CONSUL_FLAGS);
    let bob = Agent::start_with_seed("bob", &ann, &CONSUL_FLAGS);
    bob.run_cli_ok(&["wait", "--ready"]);
    for (field, value) in [
        ("SocketPath", json!("/run/web.sock")),
        ("Ports", json!([{"Name": "http", "Port": 80, "Default": true}])),
        ("Locality", json!({"Region": "north", "Zone": "north-1"})),
    ] {
        consul_put(&ann, REGISTER, &json!({"Name": field, field: value}));
        let path = format!("health/service/{field}");
        let entries = repeat_blocking_query_until(&bob, &path, |entries| array_len(entries) == 1);
        assert_eq!(entries[0]["Service"][field], value);
    }
}

#[test]
fn failures_before_warning_degrades_a_passing_check() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let check = json!({
        "TCP": reserve_address().to_string(), "Interval": "1h", "Status": "passing",
        "FailuresBeforeWarning": 1, "FailuresBeforeCritical": 10,
    });
    consul_put(&agent, REGISTER, &json!({"Name": "web", "Check": check}));
    repeat_blocking_query_until(&agent, "health/checks/web", |checks| checks[0]["Status"] == "warning");
}

#[test]
fn check_that_makes_an_instance_too_large_to_gossip_is_refused() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    consul_put(&agent, REGISTER, &json!({"Name": "web"}));
    let check = |id: &str| json!({"ID": id, "Name": "n".repeat(40_000), "ServiceID": "web", "TTL": "1h"});
    consul_put(&agent, "agent/check/register", &check("first"));
    assert_eq!(consul_request(&agent, "PUT", "agent/check/register", &check("second")).status, 413);
    assert_eq!(array_len(&consul_get(&agent, "health/checks/web")), 1);
}
