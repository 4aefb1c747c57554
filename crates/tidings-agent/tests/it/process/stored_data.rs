//! Tests that the data in `tests/stored`, which earlier releases have written, opens whole.

mod release_0_2_0;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, http_request};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored");

fn copy_stored(release: &str) -> TempDir {
    let dir = TempDir::new().expect("a directory");
    let status = Command::new("cp").arg("-R").arg(format!("{STORED}/{release}/.")).arg(dir.path()).status();
    assert!(status.expect("cp runs").success());
    fs::set_permissions(dir.path().join("keys"), Permissions::from_mode(0o600)).expect("the key file exists");
    dir
}

/// A copy of the stored files, and a new agent with their key, through which the stored agent can join.
struct Installation {
    peer: Agent,
    dir: TempDir,
}

impl Installation {
    fn copy(release: &str) -> Self {
        let dir = copy_stored(release);
        let key_file = dir.path().join("keys");
        let key_file = key_file.to_str().expect("UTF-8");
        let peer =
            Agent::start("peer", &["--cluster", "stored", "--key-file", key_file, "--encryption", "on"]);
        Self { peer, dir }
    }

    fn start_keeper(&self) -> Agent {
        let script = format!(r#"cd '{}' && exec "$0" "$@""#, self.dir.path().display());
        let seed = self.peer.gossip_address.to_string();
        let flags =
            ["--config", "tidings.toml", "--cluster", "stored", "--data-dir", "data", "--encryption", "on"];
        let keeper = Agent::start_via_shell(&script, "keeper", &[&flags[..], &["--seed", &seed]].concat());
        keeper.run_cli_ok(&["wait", "--ready", "--shared"]);
        assert_eq!(keeper.get_json("/v1/status")["disk"], "well");
        keeper
    }

    /// Runs `check` on the stored agent twice, with a crash in between, because a start rewrites the files.
    fn check_twice(&self, check: impl Fn(&Agent)) -> Agent {
        check(&self.start_keeper());
        let keeper = self.start_keeper();
        check(&keeper);
        keeper
    }
}

/// Returns the `fields` of each item as one line, without the fields that the item lacks.
fn lines<'a>(items: impl IntoIterator<Item = &'a Value>, fields: &[&str]) -> Vec<String> {
    let line = |item: &Value| {
        let values = fields.iter().map(|field| &item[field]).filter(|value| !value.is_null());
        values.map(|value| value.to_string().replace('"', "")).collect::<Vec<_>>().join(" ")
    };
    items.into_iter().map(line).collect()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().expect("an array")
}

fn consul_get(agent: &Agent, path: &str) -> Value {
    let address = agent.consul_address.expect("it serves Consul's API");
    http_request(address, &format!("GET /v1/{path} HTTP/1.1"), &[&format!("Host: {address}")], b"").json()
}

fn shared_keys(agent: &Agent, fields: &[&str]) -> Vec<String> {
    lines(items(&agent.get_json("/v1/shared")["keys"]), fields)
}

const SHARED_FIELDS: [&str; 4] = ["key", "value", "value_base64", "flags"];
const SHARED_KEYS: [&str; 9] = [
    "changed second",
    "first/binary AP8K 42",
    "first/empty ",
    "first/remote other",
    "first/text grün first",
    "second/binary AP8K 42",
    "second/empty ",
    "second/remote other",
    "second/text grün second",
];

#[test]
fn own_keys_of_0_1_5_open_whole() {
    Installation::copy("0.1.5").check_twice(|keeper| {
        let state = keeper.run_cli_json(&["state", "keeper"]);
        let names = lines(items(&state[0]["entries"]), &["key"]);
        let names =
            names.iter().filter(|name| !name.starts_with("service/") && !name.starts_with("tidings/"));
        let entries: Vec<_> = names.map(|name| keeper.get_json(&format!("/v1/kv/keeper/{name}"))).collect();
        // The deleted, expired and ephemeral keys are absent.
        let expected = [
            "changed second",
            "first/binary AP8K",
            "first/empty ",
            "first/expiring yes",
            "first/text grün first",
            "lease/job other",
            "second/binary AP8K",
            "second/empty ",
            "second/expiring yes",
            "second/text grün second",
        ];
        assert_eq!(lines(&entries, &["key", "value", "value_base64"]), expected);
        let expiring = entries.iter().filter(|entry| entry["ttl_ms"].is_u64());
        assert_eq!(lines(expiring, &["key", "version"]), ["first/expiring 10", "second/expiring 67"]);
        assert_eq!(keeper.get_json("/v1/status")["missing"], json!(["other"]));
    });
}

#[test]
fn shared_keys_of_0_1_5_open_whole() {
    let installation = Installation::copy("0.1.5");
    let keeper = installation.check_twice(|keeper| {
        assert_eq!(shared_keys(keeper, &SHARED_FIELDS), SHARED_KEYS);
        let entry = keeper.get_json("/v1/shared/second/remote");
        assert_eq!(entry["writer"], "other");
        assert!(entry["written_at"].as_str().is_some_and(|time| time.starts_with("2025-06-01T12:00")));
    });
    keeper.run_cli_ok(&["shared", "set", "added", "later"]);
    let key_count = SHARED_KEYS.len() + 1;
    installation.peer.poll_json_until("/v1/shared", |body| items(&body["keys"]).len() == key_count);
}

#[test]
fn an_export_of_0_1_5_imports_whole() {
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["shared", "import", &format!("{STORED}/0.1.5/export.json")]);
    assert_eq!(shared_keys(&agent, &SHARED_FIELDS), SHARED_KEYS);
}

#[test]
fn instances_of_0_1_5_open_whole() {
    let installation = Installation::copy("0.1.5");
    let keeper = installation.check_twice(|keeper| {
        let reasons = lines(items(&keeper.get_json("/v1/services")), &["reason"]);
        assert_eq!(reasons, ["its node is in maintenance: new rack"; 17]);
    });
    keeper.run_cli_ok(&["maintenance", "off"]);
    let expected = [
        "cmd 1 passing",
        "consul-grpc 1 failing",
        "consul-http 1 failing",
        "consul-resting 1 maintenance",
        "consul-script 1 passing",
        "consul-tcp 1 failing",
        "drained 1 maintenance",
        "grpc 1 failing",
        "grpcs 1 failing",
        "http 1 failing",
        "https 1 failing",
        "maintained 1 maintenance",
        "order-v2 9090 passing",
        "plain 5432 passing",
        "rebooted 1 passing",
        "tcp 1 failing",
        "ttl 1 failing",
    ];
    keeper
        .poll_json_until("/v1/services", |all| lines(items(all), &["service", "port", "health"]) == expected);
    assert_eq!(keeper.get_json("/v1/services/drained/1")["reason"], "it was drained");
    let plain = keeper.get_json("/v1/services/plain/main");
    assert_eq!(lines([&plain], &["tags", "weight", "zone"]), ["{version:2} 3 a"]);
    check_native_definitions(&keeper);
    check_consul_definitions(&keeper);

    // No API shows the request that an HTTP check sends.
    let saved = fs::read_to_string(installation.dir.path().join("data/services")).expect("a snapshot");
    for text in ["http://127.0.0.1:1/ready", "POST", "X-Kept", "ping"] {
        assert!(saved.contains(text), "{text} is not in {saved}");
    }
}

fn check_native_definitions(keeper: &Agent) {
    let instances = ["cmd", "grpc", "grpcs", "http", "https", "tcp", "ttl"]
        .map(|service| keeper.get_json(&format!("/v1/services/{service}/1")));
    let expected = [
        "cmd:true 5s 2s",
        "grpc://:1/shop 5s 2s",
        "grpcs://:1 5s 2s",
        "http://:1/health 7s 3s 1day",
        "https://:1/health skip_verify server_name=web.example 5s 2s",
        "tcp://:1 5s 2s",
        "ttl:1day",
    ];
    assert_eq!(lines(&instances, &["check", "every", "timeout", "remove_after"]), expected);
}

fn check_consul_definitions(keeper: &Agent) {
    let order = consul_get(keeper, "agent/service/Order:1");
    assert_eq!(
        lines([&order], &["Service", "Tags", "Meta", "Weights"]),
        ["Order.v2 [primary,a=b] {Team:shop} {Passing:5,Warning:2}"]
    );
    let checks = consul_get(keeper, "agent/checks");
    assert_eq!(
        lines([&checks["beat"]], &["Type", "Name", "Status", "Output", "Notes"]),
        ["ttl Beat warning slow a note"]
    );
    assert_eq!(checks["_service_maintenance:consul-resting"]["Notes"], "new disks");
    for kind in ["grpc", "http", "script", "tcp"] {
        assert_eq!(checks[format!("service:consul-{kind}")]["Type"], kind);
    }
}
