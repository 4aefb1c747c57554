//! Loads definitions in the forms that people and templates write, and checks the expected result against a real
//! Consul.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;

use super::definition_files::ConfigDir;
use super::migration::RealConsul;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request};

/// Every file is valid for Consul. The probes aim at port 1 or at a name for a port, and never have to pass.
const FILES: [(&str, &str); 9] = [
    ("empty.json", ""),
    ("empty.hcl", "# Nothing here yet.\n"),
    ("meta.json", r#"{"node_meta": {"Name": "db-1"}, "dns_config": {"only_passing": true}}"#),
    (
        "generated.json",
        r#"{"services": [{"name": "generated", "port": 80.0, "checks": [
            {"tcp": "127.0.0.1:telnet", "interval": "1h"},
            {"http": "http://127.0.0.1:1/", "tcp": "127.0.0.1:1", "interval": "1h"},
            {"tcp": "127.0.0.1:1", "grpc": "127.0.0.1:1", "interval": "1h"}]}]}"#,
    ),
    (
        "scripts.json",
        r#"{"service": {"name": "scripts", "port": 5432, "checks": [
            {"args": ["sh", "-c", "echo fine"], "interval": "1s"},
            {"args": ["sh", "-c", "echo slow; exit 1"], "interval": "1s"},
            {"args": ["sh", "-c", "exit 2"], "interval": "1s", "status": "passing"}]}}"#,
    ),
    (
        "blocks.hcl",
        r#"
        /* Two services in blocks of the same name. */
        services {
          name = "shop"
          id   = "shop-1" // with an ID
          port = 443
          tags = [
            "urlprefix-/shop",
            "rule=Host(`${DOMAIN}`)",
          ]
          meta = {
            managed-by = "hand"
          }
          checks = [
            {
              id       = "shop-http"
              name     = "Home page"
              http     = "https://127.0.0.1:1/"
              interval = "1h"
              header { X-Probe = ["a", "b"] }
              tls_skip_verify = true
            },
          ]
        }
        services {
          name = "till"
          weights { passing = 3 }
          meta { "version" = "1.10" }
          check { ttl = "1h" status = "passing" }
        }
        "#,
    ),
    ("object.hcl", "service = {\r\n  name = \"订单\", port = 81,\r\n  check = { ttl = \"1h\" }\r\n}\r\n"),
    ("checks.hcl", r#"check { id = "disk" name = "Disk" service_id = "plain" ttl = "1h" }"#),
    ("plain.json", r#"{"service": {"name": "plain", "address": "127.0.0.9", "port": 82}}"#),
];

/// The services and checks that [`FILES`] define, as [`describe`] prints them.
const EXPECTED: [&str; 16] = [
    r#"disk: ["plain","Disk","ttl","critical"]"#,
    r#"generated: ["generated","",80,[],{},{"Passing":1,"Warning":1}]"#,
    r#"plain: ["plain","127.0.0.9",82,[],{},{"Passing":1,"Warning":1}]"#,
    r#"scripts: ["scripts","",5432,[],{},{"Passing":1,"Warning":1}]"#,
    r#"service:generated:1: ["generated","Service 'generated' check","tcp","critical"]"#,
    r#"service:generated:2: ["generated","Service 'generated' check","http","critical"]"#,
    r#"service:generated:3: ["generated","Service 'generated' check","tcp","critical"]"#,
    r#"service:scripts:1: ["scripts","Service 'scripts' check","script","passing"]"#,
    r#"service:scripts:2: ["scripts","Service 'scripts' check","script","warning"]"#,
    r#"service:scripts:3: ["scripts","Service 'scripts' check","script","critical"]"#,
    r#"service:till: ["till","Service 'till' check","ttl","passing"]"#,
    r#"service:订单: ["订单","Service '订单' check","ttl","critical"]"#,
    r#"shop-1: ["shop","",443,["urlprefix-/shop","rule=Host(`${DOMAIN}`)"],{"managed-by":"hand"},{"Passing":1,"Warning":1}]"#,
    r#"shop-http: ["shop-1","Home page","http","critical"]"#,
    r#"till: ["till","",0,[],{"version":"1.10"},{"Passing":3,"Warning":1}]"#,
    r#"订单: ["订单","",81,[],{},{"Passing":1,"Warning":1}]"#,
];

/// Returns one line for each service and check of the agent at `api`, sorted by ID.
fn describe(api: SocketAddr) -> Vec<String> {
    let mut lines = BTreeMap::new();
    for (path, fields) in [
        ("services", &["Service", "Address", "Port", "Tags", "Meta", "Weights"][..]),
        ("checks", &["ServiceID", "Name", "Type", "Status"]),
    ] {
        let items =
            http_request(api, &format!("GET /v1/agent/{path} HTTP/1.0"), &["Host: localhost"], b"").json();
        for (id, item) in items.as_object().unwrap() {
            let values: Value = fields.iter().map(|field| item[field].clone()).collect();
            // Consul 1.7 gives a top-level check no type, and calls a check `grpc` even if it runs it over TCP.
            let values = values.to_string().replace(r#""Disk","""#, r#""Disk","ttl""#).replace("grpc", "tcp");
            lines.insert(id.clone(), format!("{id}: {values}"));
        }
    }
    lines.into_values().collect()
}

fn assert_expected_definitions(api: SocketAddr) {
    wait_until("the scripts have run", || {
        EXPECTED[7..10].iter().all(|script| describe(api).iter().any(|line| line == script))
    });
    assert_eq!(describe(api), EXPECTED);
}

#[test]
fn ordinary_definitions_load_in_json_and_hcl() {
    let dir = ConfigDir::new(&FILES);
    let agent = Agent::start("a", &[dir.flags(), vec!["--consul-local-script-checks", "on"]].concat());
    assert_expected_definitions(agent.consul_address.unwrap());
    assert!(agent.run_cli_ok(&["status"]).contains("ignoring TCP in a check that also has HTTP"));
}

#[test]
#[ignore = "needs the consul command"]
fn real_consul_reads_the_same_definitions() {
    assert_expected_definitions(RealConsul::with_files(&FILES).address);
}
