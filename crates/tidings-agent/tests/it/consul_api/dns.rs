//! Tests the DNS names under `consul.`, and checks the expected answers against a real Consul.

use std::net::SocketAddr;
use std::process::Command;

use domain::base::iana::Rtype;
use serde_json::{Value, json};

use super::{consul_put, repeat_blocking_query_until};
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address};
use crate::process::resilience::lookups_before_join::UNREACHABLE_SEED_FLAGS;
use crate::services::discovery::dns_lookup;
use crate::services::dns_protocol::{answer_summary, query_with_edns};
use crate::services::third_party_tools::{start_server, write_temp_file};

const FLAGS: [&str; 4] = ["--consul", "127.0.0.1:0", "--dns", "127.0.0.1:0"];

const WEB_A: &str = "A 127.0.0.1, A 127.0.0.2";
const WEB_SRV: &str = "SRV 1 2 82 7f000002.addr.dc1.consul, SRV 1 7 81 n1.node.dc1.consul";

/// Questions about the [example services](register_examples), with the answers that Consul gives too.
const SHARED_ANSWERS: &[(&str, &str)] = &[
    ("web.service.consul A", WEB_A),
    ("WEB.Service.DC1.Consul A", WEB_A),
    ("web.service.consul ANY", WEB_A),
    ("web.service.consul AAAA", "NODATA"),
    ("web.service.consul MX", "NODATA"),
    ("web.service.consul SRV", WEB_SRV),
    ("web.service.dc2.consul A", "SERVFAIL"),
    ("web.service.dc1.x.consul A", "NXDOMAIN"),
    ("primary.web.service.consul A", "A 127.0.0.1"),
    ("v1.2.web.service.dc1.consul A", "A 127.0.0.1"),
    ("env=prod.web.service.consul A", "A 127.0.0.1"),
    ("env.web.service.consul A", "NXDOMAIN"),
    ("tcp.web.service.consul A", "NXDOMAIN"),
    ("standby.web.service.consul A", "NXDOMAIN"),
    ("_web._tcp.service.consul SRV", WEB_SRV),
    ("_web._tcp.service.dc1.consul A", WEB_A),
    ("_web._tcp.consul SRV", WEB_SRV),
    ("_web._tcp.dc1.consul SRV", WEB_SRV),
    ("_web._udp.service.consul SRV", "NXDOMAIN"),
    ("_web._primary.service.consul SRV", "SRV 1 7 81 n1.node.dc1.consul"),
    ("sick.service.consul A", "NXDOMAIN"),
    ("drained.service.consul SRV", "NXDOMAIN"),
    ("unknown.service.consul A", "NXDOMAIN"),
    ("no_port.service.consul A", "A 127.0.0.1"),
    ("no_port.service.consul SRV", "SRV 1 1 0 n1.node.dc1.consul"),
    ("no-port.service.consul A", "NXDOMAIN"),
    ("six.service.consul A", "NODATA"),
    ("six.service.consul AAAA", "AAAA ::1"),
    ("six.service.consul SRV", "SRV 1 1 80 00000000000000000000000000000001.addr.dc1.consul"),
    ("dual.service.consul A", "A 127.0.0.5"),
    ("dual.service.consul AAAA", "AAAA ::1"),
    ("named.service.consul A", "CNAME localhost."),
    ("named.service.consul SRV", "SRV 1 1 80 localhost"),
    ("mixed.service.consul A", "A 127.0.0.1"),
    ("mixed.service.consul AAAA", "CNAME localhost."),
    ("consul.service.consul A", "A 127.0.0.1"),
    ("N1.node.consul A", "A 127.0.0.1"),
    ("n1.node.dc1.consul A", "A 127.0.0.1"),
    ("n1.node.consul AAAA", "NODATA"),
    ("n1.node.consul SRV", "NODATA"),
    ("n1.node.dc2.consul A", "SERVFAIL"),
    ("n2.node.consul A", "NXDOMAIN"),
    ("7f000009.addr.consul A", "A 127.0.0.9"),
    ("7f000009.addr.dc2.consul A", "A 127.0.0.9"),
    ("00000000000000000000000000000001.addr.dc1.consul AAAA", "AAAA ::1"),
    ("consul NS", "NS n1.node.dc1.consul."),
    ("web.consul A", "NXDOMAIN"),
    ("web.query.consul A", "NXDOMAIN"),
    ("web.connect.consul A", "NXDOMAIN"),
];

fn register_examples(api: SocketAddr) {
    let put = |path: &str, body: &str| {
        let request = format!("PUT /v1/agent/service/{path} HTTP/1.1");
        let response = http_request(api, &request, &[&format!("Host: {api}")], body.as_bytes());
        assert_eq!(response.status, 200, "{body}: {}", response.body);
    };
    let weights = json!({"Passing": 7, "Warning": 2});
    let check = |status| json!({"TTL": "1h", "Status": status});
    for registration in [
        json!({"Name": "Web", "Port": 81, "Tags": ["Primary", "v1.2", "env=prod"], "Weights": weights}),
        json!({"Name": "web", "ID": "w2", "Address": "127.0.0.2", "Port": 82, "Weights": weights,
               "Check": check("warning")}),
        json!({"Name": "web", "ID": "w3", "Address": "127.0.0.3", "Port": 83, "Tags": ["standby"],
               "Check": check("critical")}),
        json!({"Name": "sick", "Port": 80, "Check": check("critical")}),
        json!({"Name": "drained", "Port": 80}),
        json!({"Name": "no_port"}),
        json!({"Name": "no_port", "ID": "duplicate"}),
        json!({"Name": "six", "Address": "::1", "Port": 80}),
        json!({"Name": "dual", "Address": "127.0.0.5", "TaggedAddresses": {"lan_ipv6": {"Address": "::1"}}}),
        json!({"Name": "named", "Address": "localhost", "Port": 80}),
        json!({"Name": "mixed", "Address": "localhost", "Port": 80}),
        json!({"Name": "mixed", "ID": "m2", "Port": 80}),
    ] {
        put("register", &registration.to_string());
    }
    put("maintenance/drained?enable=true", "");
}

fn dns_address(agent: &Agent) -> SocketAddr {
    agent.dns_address.expect("the agent serves DNS")
}

#[track_caller]
fn assert_answers(agent: &Agent, answers: &[(&str, &str)]) {
    for (question, expected) in answers {
        assert_eq!(answer_summary(dns_address(agent), question), *expected, "{question}");
    }
}

fn start_agent_with_examples() -> Agent {
    let agent = Agent::start("n1", &FLAGS);
    register_examples(agent.consul_address.expect("the agent serves the Consul API"));
    agent
}

#[test]
fn resolves_the_names_that_consul_defines() {
    assert_answers(&start_agent_with_examples(), SHARED_ANSWERS);
}

#[test]
#[ignore = "needs consul"]
fn real_consul_gives_the_same_answers() {
    let [http, dns, serf, server] = std::array::from_fn(|_| reserve_address());
    let ports = json!({"http": http.port(), "dns": dns.port(), "serf_lan": serf.port(),
                       "server": server.port(), "serf_wan": -1, "grpc": -1});
    let config = json!({"bind_addr": "127.0.0.1", "disable_update_check": true, "ports": ports});
    let (_dir, path) = write_temp_file("consul.json", &config.to_string());
    let args = ["agent", "-dev", "-node", "n1", "-config-file", &path];
    let _consul = start_server(Command::new("consul").args(args), http);
    wait_until("Consul has a leader", || answer_summary(dns, "consul.service.consul A") == "A 127.0.0.1");
    register_examples(http);

    let agent = start_agent_with_examples();
    for (question, _) in SHARED_ANSWERS {
        assert_eq!(
            answer_summary(dns_address(&agent), question),
            answer_summary(dns, question),
            "{question}"
        );
    }
}

/// Resolvers that minimise query names (RFC 9156) may stop at the first NXDOMAIN.
#[test]
fn parents_of_existing_names_are_not_denied() {
    let agent = start_agent_with_examples();
    for parent in ["", "dc1.", "service.", "node.dc1.", "_tcp.", "_primary.service.", "2.web.service."] {
        assert_answers(&agent, &[(&format!("{parent}consul A"), "NODATA")]);
    }
}

#[test]
fn zone_follows_the_consul_settings() {
    let agent = Agent::start("n1", &["--dns", "127.0.0.1:0"]);
    assert_answers(&agent, &[("n1.node.consul A", "REFUSED")]);
    let agent = Agent::start("n1", &[&FLAGS[..], &["--consul-datacenter", "EU_1"]].concat());
    assert_answers(
        &agent,
        &[
            ("n1.node.eu_1.consul A", "A 127.0.0.1"),
            ("n1.node.dc1.consul A", "SERVFAIL"),
            ("consul SOA", "SOA n1.node.EU_1.consul. hostmaster.consul. 1 3600 3600 86400 0"),
            ("consul AXFR", "REFUSED"),
        ],
    );
}

#[test]
fn srv_target_is_an_address_if_the_node_name_is_too_long_for_dns() {
    let agent = Agent::start(&"n".repeat(64), &FLAGS);
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 80}));
    assert_answers(&agent, &[("web.service.consul SRV", "SRV 1 1 80 7f000001.addr.dc1.consul")]);
}

#[test]
fn node_maintenance_hides_the_instances_but_not_the_node() {
    let agent = start_agent_with_examples();
    consul_put(&agent, "agent/maintenance?enable=true", &Value::Null);
    assert_answers(&agent, &[("web.service.consul A", "NXDOMAIN"), ("n1.node.consul A", "A 127.0.0.1")]);
}

#[test]
fn follows_cnames_within_its_zones_and_stops_at_loops() {
    let agent = Agent::start("n1", &FLAGS);
    for (service, host) in [
        ("alias", "n1.node.consul"),
        ("native", "n1.node.tidings."),
        ("dangling", "n2.node.consul"),
        ("own", "OWN.service.consul"),
        ("ping", "pong.service.consul"),
        ("pong", "ping.service.consul"),
        ("invalid", "a..b"),
    ] {
        // A registration would make the agent send the hostname to the machine's resolver.
        let value = json!({"port": 80, "consul": {"ID": service, "Service": service, "Address": host}});
        agent.run_cli_ok(&["set", &format!("service/{service}/1"), &value.to_string()]);
    }
    repeat_blocking_query_until(&agent, "catalog/services", |services| services.get("invalid").is_some());
    assert_answers(
        &agent,
        &[
            ("alias.service.consul A", "CNAME n1.node.consul., n1.node.consul A 127.0.0.1"),
            ("alias.service.consul CNAME", "CNAME n1.node.consul."),
            ("native.service.consul A", "CNAME n1.node.tidings., n1.node.tidings A 127.0.0.1"),
            ("dangling.service.consul A", "CNAME n2.node.consul."),
            ("own.service.consul A", "A 127.0.0.1"),
            ("ping.service.consul A", "SERVFAIL"),
            ("invalid.service.consul SRV", "NODATA"),
        ],
    );
}

#[test]
fn denies_nothing_before_joining() {
    for (ready_alone_after, own_instance) in [("never", "SERVFAIL"), ("0s", "A 127.0.0.1")] {
        let flags = [&FLAGS[..], &UNREACHABLE_SEED_FLAGS, &["--ready-alone-after", ready_alone_after]];
        let agent = Agent::start("n1", &flags.concat());
        consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 80}));
        assert_answers(
            &agent,
            &[
                ("web.service.consul A", own_instance),
                ("web.service.consul AAAA", "SERVFAIL"),
                ("primary.web.service.consul A", "SERVFAIL"),
                ("primary.web.service.tidings A", "SERVFAIL"),
                ("db.service.consul A", "SERVFAIL"),
                ("n2.node.consul A", "SERVFAIL"),
            ],
        );
    }
}

#[test]
fn large_answers_are_truncated_to_the_client_buffer() {
    let agent = Agent::start("n1", &FLAGS);
    for port in 1..=40 {
        let registration = json!({"Name": "many", "ID": port.to_string(), "Port": port});
        consul_put(&agent, "agent/service/register", &registration);
    }
    assert!(dns_lookup(dns_address(&agent), "many.service.consul", Rtype::SRV).is_truncated);
    let counts = query_with_edns(dns_address(&agent), "many.service.consul", Rtype::SRV, 0).header_counts();
    // The additional records are the node's address and the OPT record.
    assert_eq!((counts.ancount(), counts.arcount()), (40, 2));
}

#[test]
fn newer_names_select_a_datacentre_and_a_named_port() {
    let agent = Agent::start("n1", &FLAGS);
    let ports = json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "Admin", "Port": 81}]);
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Ports": ports}));
    for (question, expected) in [
        ("web.service.dc1.dc.consul SRV", "SRV 1 1 80 n1.node.dc1.consul"),
        ("web.service.admin.port.consul SRV", "SRV 1 1 81 n1.node.dc1.consul"),
        ("_web._tcp.service.admin.port.default.ns.dc1.dc.consul SRV", "SRV 1 1 81 n1.node.dc1.consul"),
        ("n1.node.dc1.dc.consul A", "A 127.0.0.1"),
        ("web.service.other.port.consul A", "NXDOMAIN"),
        ("web.service.dc2.dc.consul A", "SERVFAIL"),
        ("web.service.eu.peer.consul A", "SERVFAIL"),
        ("service.admin.port.consul A", "NODATA"),
        ("dc1.dc.consul A", "NODATA"),
        ("dc.consul A", "NODATA"),
    ] {
        assert_eq!(answer_summary(agent.dns_address.unwrap(), question), expected, "{question}");
    }
}
