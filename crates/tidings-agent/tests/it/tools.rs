//! The tools that people put around agents, as Debian has them: `nginx`, `haproxy`, `prometheus` with `promtool`. Each runs on loopback:
//! `cargo test -p tidings-agent --test it -- --ignored tools`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::events::Events;
use crate::harness::{Agent, http, look_again, reserved};

mod resolvers;
mod restarts;

/// A server that ends with its test.
struct Server(Child);

impl Server {
    /// Starts it, and returns once it takes connections at `address`.
    fn start(command: &mut Command, address: SocketAddr) -> Self {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).stdin(Stdio::null()).spawn();
        let server = Self(child.expect("the package is installed"));
        until("it listens", || TcpStream::connect(address).is_ok());
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let pid = self.0.id().to_string();
        // By SIGTERM: nginx ends its workers then.
        let _ = Command::new("kill").arg(&pid).status();
        let _ = self.0.wait();
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "in a minute, {what} was never so");
        look_again();
    }
}

/// A folder with a file in it.
fn with_file(name: &str, text: &str) -> (TempDir, String) {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join(name).to_str().expect("a path in UTF-8").to_owned();
    fs::write(&path, text).expect("the directory takes a file");
    (dir, path)
}

fn nginx(dir: &Path, upstream: &str, address: SocketAddr) -> Server {
    let path = dir.display();
    let text = format!(
        "daemon off; pid {path}/pid; error_log {path}/error; events {{}}
         http {{ access_log off; client_body_temp_path {path}/b; proxy_temp_path {path}/p; fastcgi_temp_path {path}/f;
                 uwsgi_temp_path {path}/u; scgi_temp_path {path}/s; {upstream}
                 server {{ listen {address}; location / {{ proxy_pass http://agents; }} }} }}"
    );
    fs::write(dir.join("conf"), text).expect("the directory takes a file");
    Server::start(
        Command::new("nginx").args(["-p", &path.to_string(), "-c", &format!("{path}/conf")]),
        address,
    )
}

/// Plain `proxy_pass`: nginx speaks HTTP/1.0, names the upstream as host, and would keep small events back.
#[test]
#[ignore = "needs nginx"]
fn tools_nginx_leads_to_agents_and_events_come_at_once() {
    let first = Agent::start("api-1", &["--api-host", "agents"]);
    let second = Agent::join("api-2", &first, &["--api-host", "agents"]);
    let dir = TempDir::new().expect("a directory");
    let address = reserved();
    let upstream = format!("upstream agents {{ server {}; server {}; }}", first.api, second.api);
    let _nginx = nginx(dir.path(), &upstream, address);
    let ask = |request: &str, body: &[u8]| http(address, request, &["Host: tidings.example"], body);
    let nodes: Vec<_> = (0..4).map(|_| ask("GET /v1/status HTTP/1.1", b"").json()["name"].clone()).collect();
    assert!(nodes.contains(&"api-1".into()) && nodes.contains(&"api-2".into()), "{nodes:?}");

    let mut events = Events::at(address, "", None);
    let teller = loop {
        let event = events.next().expect("an event");
        if event["type"] == "synced" {
            break event["node"].clone();
        }
    };
    let agent = if teller == "api-1" { &first } else { &second };
    agent.ok(&["set", "color", "green"]);
    let told = loop {
        let event = events.next().expect("an event");
        if event["type"] == "set" {
            break event;
        }
    };
    assert_eq!((&told["node"], &told["value"]), (&teller, &"green".into()));
    let written = ask("PUT /v1/kv/@self/through HTTP/1.1", b"a proxy");
    assert_eq!(written.status, 200, "{}", written.body);
}

/// HAProxy as its manual begins: health checks by `/readyz`, and the client's own host.
#[test]
#[ignore = "needs haproxy"]
fn tools_haproxy_leads_to_the_agents_that_are_ready() {
    let first = Agent::start("api-1", &[]);
    let mut second = Agent::join("api-2", &first, &[]);
    let address = reserved();
    let text = format!(
        "defaults\n mode http\n timeout connect 2s\n timeout client 60s\n timeout server 60s\n\
         listen tidings\n bind {address}\n option httpchk GET /readyz\n\
         server a {} check inter 100\n server b {} check inter 100\n",
        first.api, second.api
    );
    let (_dir, path) = with_file("conf", &text);
    let _haproxy = Server::start(Command::new("haproxy").args(["-db", "-f", &path]), address);
    let host = format!("Host: {address}");
    let name = || {
        let answer = http(address, "GET /v1/status HTTP/1.1", &[&host], b"");
        (answer.status == 200).then(|| answer.json()["name"].clone())
    };
    until("both answer", || name() == Some("api-2".into()));
    second.ok(&["leave"]);
    assert!(second.ended().success());
    until("the other alone answers", || (0..4).all(|_| name() == Some("api-1".into())));
}

#[test]
#[ignore = "needs prometheus"]
fn tools_prometheus_scrapes_agents_and_finds_no_fault() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/prometheus");
    let rules = root.join("alerts.test.yaml");
    let tested =
        Command::new("promtool").args(["test", "rules"]).arg(rules).output().expect("it is installed");
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
    let config = root.join("prometheus.yaml");
    let checked =
        Command::new("promtool").args(["check", "config"]).arg(config).output().expect("it is there");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));

    let first = Agent::start("api-1", &[]);
    let others = ["api-2", "api-3"].map(|name| Agent::join(name, &first, &[]));
    first.wait_for_members(3);
    let mut check = Command::new("promtool");
    check.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut check = check.spawn().expect("it is installed");
    let page = first.http("GET", "/metrics", b"").body;
    check.stdin.take().expect("stdin is piped").write_all(page.as_bytes()).expect("it reads");
    let found = check.wait_with_output().expect("it ends");
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));

    let address = reserved();
    let targets: Vec<_> =
        [&first, &others[0], &others[1]].iter().map(|agent| format!("\"{}\"", agent.api)).collect();
    let targets = targets.join(", ");
    let text = format!(
        "scrape_configs:\n- job_name: tidings\n  scrape_interval: 1s\n  static_configs:\n  - targets: [{targets}]\n"
    );
    let (dir, path) = with_file("conf.yaml", &text);
    let mut prometheus = Command::new("prometheus");
    prometheus
        .arg(format!("--config.file={path}"))
        .arg(format!("--storage.tsdb.path={}/data", dir.path().display()));
    let _prometheus = Server::start(prometheus.arg(format!("--web.listen-address={address}")), address);
    let value = |query: &str| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        let request = format!("GET /api/v1/query?query={query} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it answers");
        let (_, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
        // It says so in words until it is ready.
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        body["data"]["result"][0]["value"][1].as_str().map(str::to_owned)
    };
    until("it scrapes all", || value("sum(up)").as_deref() == Some("3"));
    until("it has what they say", || {
        value("min(tidings_members%7Bstate=%22live%22%7D)").as_deref() == Some("3")
    });
}
