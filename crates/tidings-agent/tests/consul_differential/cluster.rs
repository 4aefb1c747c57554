//! Starts a cluster of Consul agents or of Tidings agents on loopback, and sends requests to it.

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::Process;
use crate::request::{NODES, Request, Response};

/// The service whose registrations show that earlier writes have reached all nodes.
const BARRIER_SERVICE: &str = "barrier";

/// A running cluster, whose processes are killed when it is dropped.
pub(crate) struct Cluster {
    processes: Vec<Process>,
    /// The address of each node's Consul API.
    addresses: Vec<SocketAddr>,
    client: ureq::Agent,
    /// Whether there has been a write that may not have reached all nodes yet.
    has_pending_writes: bool,
    barrier_count: u64,
    directory: TempDir,
}

impl Cluster {
    fn new() -> Self {
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_recv_response(Some(Duration::from_secs(30)));
        Self {
            processes: Vec::new(),
            addresses: Vec::new(),
            client: config.build().into(),
            has_pending_writes: false,
            barrier_count: 0,
            directory: TempDir::new().expect("a temporary directory"),
        }
    }

    /// Starts a Consul server and a Consul client.
    pub(crate) fn start_consul() -> Self {
        let mut cluster = Self::new();
        let mut seeds = Vec::new();
        for name in NODES {
            let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
            let [http, rpc, gossip] = listeners.map(|listener| listener.local_addr().expect("an address"));
            let config = json!({
                "node_name": name,
                "server": seeds.is_empty(),
                "data_dir": cluster.directory.path().join(name),
                "bind_addr": "127.0.0.1",
                "client_addr": "127.0.0.1",
                "ports": {
                    "http": http.port(), "server": rpc.port(), "serf_lan": gossip.port(),
                    "serf_wan": -1, "dns": -1, "grpc": -1,
                },
                "retry_join": seeds,
                "retry_interval": "100ms",
                // `-dev` shortens these times so much that a busy machine causes false failures.
                "gossip_lan": { "probe_interval": "10s", "probe_timeout": "5s" },
                "connect": { "enabled": false },
                "disable_update_check": true,
                "log_level": "err",
            });
            let path = cluster.directory.path().join(format!("{name}.json"));
            std::fs::write(&path, config.to_string()).expect("the directory is writable");
            let mut command = Command::new("consul");
            command.args(["agent", "-dev", "-config-file"]).arg(path).stdout(Stdio::null());
            cluster.processes.push(Process::spawn(&mut command));
            cluster.addresses.push(http);
            seeds.push(gossip);
        }
        cluster.wait_until_formed();
        // A node's addresses reach the catalogue with its first full synchronisation.
        cluster.wait_for_all_nodes("catalog/nodes", "", |node| node["TaggedAddresses"].is_object());
        cluster
    }

    /// Starts agents from the executable `program`.
    pub(crate) fn start_tidings(program: &str, serves_kv: bool) -> Self {
        let mut cluster = Self::new();
        let mut seed_flags = Vec::new();
        for name in NODES {
            let mut command = Command::new(program);
            command.env_clear().env("TIDINGS_LOG", "error");
            command.args(["agent", "--name", name, "--hold=0s", "--patience=30"]).args(&seed_flags);
            command.args(["--listen=127.0.0.1:0", "--api=127.0.0.1:0", "--consul=127.0.0.1:0"]);
            if serves_kv {
                command.args(["--consul-kv=on", "--data-dir"]).arg(cluster.directory.path().join(name));
            } else {
                command.arg("--data-dir=off");
            }
            let process = Process::spawn_reading(&mut command);
            let ready = process.next_json();
            cluster.processes.push(process);
            let address = |field: &str| ready[field].as_str().expect(field);
            cluster.addresses.push(address("consul").parse().expect("an address"));
            seed_flags.push(format!("--seed={}", address("gossip")));
        }
        cluster.wait_until_formed();
        cluster
    }

    fn wait_until_formed(&self) {
        self.wait_for_all_nodes("health/state/", "passing", |check| check["CheckID"] == "serfHealth");
    }

    /// Waits until a query at each node lists as many items that satisfy `condition` as there are nodes.
    fn wait_for_all_nodes(&self, route: &'static str, subject: &str, condition: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        for node in 0..NODES.len() {
            let request = Request::get(node, route, subject);
            loop {
                let response = self.try_send(&request);
                let items = response.iter().filter_map(|response| response.body.as_array()).flatten();
                if items.filter(|item| condition(item)).count() == NODES.len() {
                    break;
                }
                assert!(Instant::now() < deadline, "{request} still returns {response:?}");
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }

    /// Waits until all earlier writes are visible at all nodes. Neither system lets a write overtake an
    /// earlier one of the same node, so it is enough to write once more at each node and to wait for that.
    fn wait_for_replication(&mut self) {
        self.barrier_count += 1;
        let meta = json!({ "count": self.barrier_count.to_string() });
        for node in 0..NODES.len() {
            let service = json!({ "Name": BARRIER_SERVICE, "Port": 1, "Meta": meta });
            self.send(&Request::put(node, "agent/service/register", "").with_body(service));
        }
        self.wait_for_all_nodes("catalog/service/", BARRIER_SERVICE, |entry| entry["ServiceMeta"] == meta);
        self.has_pending_writes = false;
    }

    /// Removes all services with their checks, and ends node maintenance.
    pub(crate) fn reset(&mut self) {
        for node in 0..NODES.len() {
            self.send(&Request::put(node, "agent/maintenance", "").with_param("enable", "false"));
            let services = self.try_send(&Request::get(node, "agent/services", "")).expect("a response").body;
            for id in services.as_object().expect("services by ID").keys() {
                self.send(&Request::put(node, "agent/service/deregister/", id));
            }
        }
    }

    /// Sends `request`. A read first waits for all earlier writes, so that its response is deterministic.
    pub(crate) fn send(&mut self, request: &Request) -> Response {
        if request.is_write {
            self.has_pending_writes = true;
        } else if self.has_pending_writes {
            self.wait_for_replication();
        }
        self.try_send(request).unwrap_or_else(|error| panic!("{request}: {error}"))
    }

    /// Sends a request for `path` below `kv/`, exactly as it is written. Also returns the response's index.
    pub(crate) fn send_kv(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> (Response, Option<u64>) {
        let url = format!("http://{}/v1/kv/{path}", self.addresses[node]);
        let result = match method {
            "GET" => self.client.get(url).call(),
            "PUT" => self.client.put(url).config().max_redirects(0).build().send(body),
            _ => self.client.delete(url).config().max_redirects(0).build().call(),
        };
        let response = result.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let index =
            response.headers().get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        (read_response(response).expect("a body"), index)
    }

    fn try_send(&self, request: &Request) -> Result<Response, ureq::Error> {
        let url = format!("http://{}{}", self.addresses[request.node], request.path());
        let params = request.params.iter().cloned();
        let response = if request.is_write {
            let body = request.body.as_ref().map(Value::to_string).unwrap_or_default();
            self.client.put(url).query_pairs(params).send(body)?
        } else {
            self.client.get(url).query_pairs(params).call()?
        };
        read_response(response)
    }
}

fn read_response(mut response: ureq::http::Response<ureq::Body>) -> Result<Response, ureq::Error> {
    let text = response.body_mut().read_to_string()?;
    let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
    Ok(Response { status: response.status().as_u16(), body })
}
