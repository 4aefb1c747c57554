//! Tests agents together with Debian's `nginx`, `haproxy`, `prometheus` and `promtool`, each on loopback.
//!
//! Run with `cargo test -p tidings-agent --test it -- --ignored tools`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::process::Process;
use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address, run_tidings};
use crate::http::event_stream::EventStream;

#[cfg(feature = "consul")]
mod consul_dns;
mod dns_resolvers;
mod restarts_under_load;

/// Spawns a third-party server, and waits until it accepts connections at `address`.
pub(crate) fn start_server(command: &mut Command, address: SocketAddr) -> Process {
    let server =
        Process::spawn_server(command.stdout(Stdio::null()).stderr(Stdio::null()).stdin(Stdio::null()));
    wait_until("it listens", || TcpStream::connect(address).is_ok());
    server
}

/// Writes a file into a new temporary directory. Returns the directory and the file's path.
pub(crate) fn write_temp_file(name: &str, text: &str) -> (TempDir, String) {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join(name).to_str().expect("a path in UTF-8").to_owned();
    fs::write(&path, text).expect("the file is written");
    (dir, path)
}

fn start_nginx(dir: &Path, http_directives: &str, location: &str, address: SocketAddr) -> Process {
    let path = dir.display();
    let config = format!(
        "daemon off; pid {path}/pid; error_log {path}/error; events {{}}
         http {{ access_log off; client_body_temp_path {path}/b; proxy_temp_path {path}/p; fastcgi_temp_path {path}/f;
                 uwsgi_temp_path {path}/u; scgi_temp_path {path}/s; {http_directives}
                 server {{ listen {address}; location / {{ {location} }} }} }}"
    );
    fs::write(dir.join("conf"), config).expect("the file is written");
    start_server(
        Command::new("nginx").args(["-p", &path.to_string(), "-c", &format!("{path}/conf")]),
        address,
    )
}

/// With a plain `proxy_pass`, nginx uses HTTP/1.0, sends the upstream's name as `Host`, and buffers small
/// responses unless the agent disables that.
#[test]
#[ignore = "needs nginx"]
fn nginx_proxies_requests_and_does_not_buffer_events() {
    let first_agent = Agent::start("api-1", &["--api-host", "agents"]);
    let second_agent = Agent::start_with_seed("api-2", &first_agent, &["--api-host", "agents"]);
    let dir = TempDir::new().expect("a directory");
    let address = reserve_address();
    let upstream = format!(
        "upstream agents {{ server {}; server {}; }}",
        first_agent.api_address, second_agent.api_address
    );
    let _nginx = start_nginx(dir.path(), &upstream, "proxy_pass http://agents;", address);
    let request_via_proxy =
        |request: &str, body: &[u8]| http_request(address, request, &["Host: tidings.example"], body);
    let nodes: Vec<_> =
        (0..4).map(|_| request_via_proxy("GET /v1/status HTTP/1.1", b"").json()["name"].clone()).collect();
    assert!(nodes.contains(&"api-1".into()) && nodes.contains(&"api-2".into()), "{nodes:?}");

    let mut events = EventStream::open_at(address, "", None);
    let streaming_node = loop {
        let event = events.next_event().expect("an event");
        if event["type"] == "synced" {
            break event["node"].clone();
        }
    };
    let agent = if streaming_node == "api-1" { &first_agent } else { &second_agent };
    agent.run_cli_ok(&["set", "color", "green"]);
    let set_event = loop {
        let event = events.next_event().expect("an event");
        if event["type"] == "set" {
            break event;
        }
    };
    assert_eq!((&set_event["node"], &set_event["value"]), (&streaming_node, &"green".into()));
    let write_response = request_via_proxy("PUT /v1/kv/@self/through HTTP/1.1", b"a proxy");
    assert_eq!(write_response.status, 200, "{}", write_response.body);
}

/// By default, nginx closes a connection on which the upstream has sent nothing for a minute.
#[test]
#[ignore = "needs nginx, and takes three minutes"]
fn nginx_keeps_a_filtered_stream_open_for_minutes_under_unrelated_writes() {
    let agent = Agent::start("api-1", &[]);
    let dir = TempDir::new().expect("a directory");
    let address = reserve_address();
    let _nginx = start_nginx(dir.path(), "", &format!("proxy_pass http://{};", agent.api_address), address);
    let mut events = EventStream::open_at(address, "?prefix=config/", None);
    while events.next_event().expect("an event")["type"] != "synced" {}

    let started_at = Instant::now();
    for index in 0..150 * 180 {
        let due_at = started_at + Duration::from_secs(index) / 150;
        std::thread::sleep(due_at.saturating_duration_since(Instant::now()));
        assert_eq!(
            agent.request("PUT", "/v1/kv/@self/stats/count", index.to_string().as_bytes()).status,
            200
        );
    }
    agent.request("PUT", "/v1/kv/@self/config/color", b"green");
    let event = events.next_event().expect("the stream is still open");
    assert_eq!((&event["type"], &event["key"]), (&"set".into(), &"config/color".into()));
}

/// HAProxy has a basic configuration: it checks `/readyz`, and forwards the client's `Host` header.
#[test]
#[ignore = "needs haproxy"]
fn haproxy_routes_only_to_ready_agents() {
    let first_agent = Agent::start("api-1", &[]);
    let mut second_agent = Agent::start_with_seed("api-2", &first_agent, &[]);
    let address = reserve_address();
    let config = format!(
        "defaults\n mode http\n timeout connect 2s\n timeout client 60s\n timeout server 60s\n\
         listen tidings\n bind {address}\n option httpchk GET /readyz\n\
         server a {} check inter 100\n server b {} check inter 100\n",
        first_agent.api_address, second_agent.api_address
    );
    let (_dir, path) = write_temp_file("conf", &config);
    let _haproxy = start_server(Command::new("haproxy").args(["-db", "-f", &path]), address);
    let host = format!("Host: {address}");
    let responding_node = || {
        let response = http_request(address, "GET /v1/status HTTP/1.1", &[&host], b"");
        (response.status == 200).then(|| response.json()["name"].clone())
    };
    wait_until("both answer", || responding_node() == Some("api-2".into()));
    second_agent.run_cli_ok(&["leave"]);
    assert!(second_agent.wait_for_exit().success());
    wait_until("the other alone answers", || (0..4).all(|_| responding_node() == Some("api-1".into())));
}

#[test]
#[ignore = "needs prometheus"]
fn prometheus_scrapes_agents_and_promtool_accepts_metrics_and_rules() {
    let deploy_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/prometheus");
    let rules = deploy_dir.join("alerts.test.yaml");
    let rules_output =
        Command::new("promtool").args(["test", "rules"]).arg(rules).output().expect("it is installed");
    assert!(rules_output.status.success(), "{}", String::from_utf8_lossy(&rules_output.stdout));

    let (dir, token_path) = write_temp_file("tidings-token", "a-token-that-only-reads\n");
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    let key_path = path_of("keys");
    fs::write(&key_path, run_tidings(&["keyring", "generate"]).stdout).expect("the file is written");
    let flags = ["--key-file", &key_path, "--api-read-token-file", &token_path, "--metrics"];
    let targets = [(); 3].map(|()| reserve_address().to_string());
    let first_agent = Agent::start("api-1", &[&flags[..], &[&targets[0]]].concat());
    let _peers = [("api-2", &targets[1]), ("api-3", &targets[2])]
        .map(|(name, target)| Agent::start_with_seed(name, &first_agent, &[&flags[..], &[target]].concat()));
    let web_server = RecordingServer::start_ok();
    let registrar = Agent::start_with_seed("api-4", &first_agent, &flags[..2]);
    registrar.run_cli_ok(&["service", "register", "web", "--address", &web_server.address.to_string()]);
    let mut lint_command = Command::new("promtool");
    lint_command
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut lint_process = lint_command.spawn().expect("it is installed");
    let metrics = registrar.request("GET", "/metrics", b"").body;
    lint_process.stdin.take().expect("stdin is piped").write_all(metrics.as_bytes()).expect("it reads");
    let lint_output = lint_process.wait_with_output().expect("it ends");
    assert!(lint_output.status.success(), "{}", String::from_utf8_lossy(&lint_output.stderr));

    let address = reserve_address();
    let config = fs::read_to_string(deploy_dir.join("prometheus.yaml"))
        .expect("the example exists")
        .replace("127.0.0.1:8435", &first_agent.api_endpoint)
        .replace("10.0.0.1:8437", &targets[0])
        .replace("10.0.0.2:8437", &targets[1])
        .replace("10.0.0.3:8437", &targets[2])
        .replace("15s", "1s");
    let path = path_of("prometheus.yaml");
    fs::write(&path, format!("global: {{scrape_interval: 1s}}\n{config}")).expect("the file is written");
    fs::copy(deploy_dir.join("alerts.yaml"), path_of("alerts.yaml")).expect("the rules are copied");
    // Prometheus repeats a discovery only after a minute.
    first_agent.run_cli_ok(&["wait", "--service", "web", "--api-token-file", &token_path]);
    let mut prometheus = Command::new("prometheus");
    prometheus
        .arg(format!("--config.file={path}"))
        .arg(format!("--storage.tsdb.path={}/data", dir.path().display()));
    let _prometheus = start_server(prometheus.arg(format!("--web.listen-address={address}")), address);
    let query_value = |query: &str| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        let request = format!("GET /api/v1/query?query={query} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("it answers");
        let (_, body) = response.split_once("\r\n\r\n").expect("headers and a body");
        // Until Prometheus is ready, it responds with plain text instead of JSON.
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        body["data"]["result"][0]["value"][1].as_str().map(str::to_owned)
    };
    wait_until("it scrapes all", || query_value("sum(up%7Bjob=%22tidings%22%7D)").as_deref() == Some("3"));
    wait_until("it has what they say", || {
        query_value("min(tidings_members%7Bstate=%22live%22%7D)").as_deref() == Some("4")
    });
    let scrape = web_server.next_raw_request();
    assert!(!scrape.to_lowercase().contains("authorization"), "the instance gets no token: {scrape}");
}
