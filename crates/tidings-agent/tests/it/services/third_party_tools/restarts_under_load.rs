//! Measures how many requests fail during a rolling restart of a service under load.
//!
//! Run with `cargo test -p tidings-agent --test it -- --ignored --nocapture tools::restarts`, which takes
//! five minutes. With `COMPARE=1`, it takes fifteen more, and prints the numbers for the table in
//! docs/proxies.md.

use std::collections::BTreeMap;
use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use tidings::Node;
use tidings::services::{Balancer, BalancingStrategy};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::{start_server, write_temp_file};
use crate::harness::process::Process;
use crate::harness::{Agent, reserve_address};

/// The number of service instances. Each has its own agent.
const INSTANCE_COUNT: usize = 12;
/// The total number of instance restarts in one deployment.
const RESTART_COUNT: usize = 100;
/// The time for which an instance is down during its restart.
const RESTART_DOWNTIME: Duration = Duration::from_millis(300);
/// The number of concurrent clients for each discovery method.
const CLIENTS_PER_DISCOVERY_METHOD: usize = 8;
/// The time that each client waits between two requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(30);
const CLUSTER_NAME: &str = "restarts";

/// The steps that take an instance out of service before it stops: `tidings` commands, followed by a pause.
struct ShutdownProcedure {
    name: &'static str,
    commands: &'static [&'static [&'static str]],
    pause: Duration,
}

const ENABLE_MAINTENANCE_ARGS: &[&str] = &["service", "maintenance", "web", "on"];
const SHUTDOWN_PROCEDURES: [ShutdownProcedure; 4] = [
    ShutdownProcedure {
        name: "drain --linger 2s",
        commands: &[&["service", "drain", "web", "--linger", "2s"]],
        pause: Duration::ZERO,
    },
    ShutdownProcedure { name: "drain", commands: &[&["service", "drain", "web"]], pause: Duration::ZERO },
    ShutdownProcedure { name: "maintenance on", commands: &[ENABLE_MAINTENANCE_ARGS], pause: Duration::ZERO },
    ShutdownProcedure {
        name: "maintenance on; sleep 5",
        commands: &[ENABLE_MAINTENANCE_ARGS],
        pause: Duration::from_secs(5),
    },
];

/// The method by which a client finds an instance for its request.
#[derive(Clone)]
enum DiscoveryMethod {
    HaProxy(SocketAddr),
    /// The client gets one instance from the `/pick` route of one of these agents.
    HttpPickEndpoint(Arc<[SocketAddr]>),
    InProcessBalancer(Balancer),
}

/// A service instance that shuts down like a typical web server: it stops accepting connections, and finishes
/// the requests in progress.
struct WebInstance {
    address: SocketAddr,
    shutdown: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl WebInstance {
    async fn start(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("the port is free");
        let address = listener.local_addr().expect("an address");
        let (shutdown, shutdown_receiver) = oneshot::channel::<()>();
        let router = Router::new().route("/", get(async || "well"));
        let serve =
            axum::serve(listener, router).with_graceful_shutdown(async { drop(shutdown_receiver.await) });
        Self { address, shutdown, task: tokio::spawn(async { serve.await.expect("it serves") }) }
    }

    async fn restart(self) -> Self {
        drop(self.shutdown);
        // The timeout avoids waiting for clients that keep their connections open.
        let _ = timeout(RESTART_DOWNTIME, self.task).await;
        sleep(RESTART_DOWNTIME).await;
        Self::start(self.address).await
    }
}

/// Sends a GET request, and returns the raw response if its status is 200. Returns `None` on any failure.
async fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        response.starts_with("HTTP/1.1 200 ").then_some(response)
    };
    timeout(Duration::from_secs(30), exchange).await.ok()?
}

impl DiscoveryMethod {
    fn name(&self) -> &'static str {
        match self {
            Self::HaProxy(_) => "HAProxy",
            Self::HttpPickEndpoint(_) => "pick",
            Self::InProcessBalancer(_) => "balancer",
        }
    }

    /// Sends one request to an instance that this method finds, and returns whether it succeeded.
    async fn send_request(&self, request_index: usize) -> bool {
        match self {
            Self::HaProxy(address) => http_get(*address, "/").await.is_some(),
            Self::HttpPickEndpoint(agents) => {
                let picked = http_get(agents[request_index % agents.len()], "/v1/services/web/pick").await;
                let head_and_body = picked.as_deref().and_then(|picked| picked.split_once("\r\n\r\n"));
                let Some(picked) =
                    head_and_body.and_then(|(_, body)| serde_json::from_str::<serde_json::Value>(body).ok())
                else {
                    return false;
                };
                let port = picked["port"].as_u64().and_then(|port| u16::try_from(port).ok()).expect("a port");
                http_get((Ipv4Addr::LOCALHOST, port).into(), "/").await.is_some()
            }
            Self::InProcessBalancer(balancer) => match balancer.pick().await {
                Ok(Some(picked)) => http_get(picked.address, "/").await.is_some(),
                _ => false,
            },
        }
    }
}

/// Sends requests until `should_stop` is set. Returns the method's name, the number of requests, and the
/// number of failures.
async fn run_client(method: DiscoveryMethod, should_stop: Arc<AtomicBool>) -> (&'static str, usize, usize) {
    let mut total = 0;
    let mut failed = 0;
    while !should_stop.load(Ordering::Relaxed) {
        if !method.send_request(total).await {
            failed += 1;
        }
        total += 1;
        sleep(REQUEST_INTERVAL).await;
    }
    (method.name(), total, failed)
}

/// Runs a `tidings` command against `agent` without blocking the runtime, and returns its stdout.
async fn run_command(agent: &Arc<Agent>, command: &'static [&'static str]) -> String {
    let agent = Arc::clone(agent);
    tokio::task::spawn_blocking(move || agent.run_cli_ok(command)).await.expect("the command succeeds")
}

async fn wait_for_all_instances(agents: &[Arc<Agent>]) {
    let condition = format!("web={INSTANCE_COUNT}");
    let agent = agents[0].clone();
    let wait = move || agent.run_cli_ok(&["wait", "--service", &condition]);
    tokio::task::spawn_blocking(wait).await.expect("all instances are live");
}

/// Restarts the instances one at a time, and returns how long the whole deployment took.
async fn rolling_restart(
    agents: &[Arc<Agent>],
    instances: &mut BTreeMap<usize, WebInstance>,
    procedure: &ShutdownProcedure,
) -> Duration {
    let started_at = Instant::now();
    for index in (0..RESTART_COUNT).map(|index| index % INSTANCE_COUNT) {
        for command in procedure.commands {
            run_command(&agents[index], command).await;
        }
        sleep(procedure.pause).await;
        let instance = instances.remove(&index).expect("it runs");
        instances.insert(index, instance.restart().await);
        if procedure.commands.contains(&ENABLE_MAINTENANCE_ARGS) {
            run_command(&agents[index], &["service", "maintenance", "web", "off"]).await;
        }
        wait_for_all_instances(agents).await;
    }
    started_at.elapsed()
}

fn start_haproxy(dns_address: SocketAddr) -> (Process, SocketAddr) {
    let address = reserve_address();
    let config = super::dns_resolvers::documented_config("server-template")
        // Retries on another server would hide requests to a stopped instance.
        .replace("option redispatch 1", "")
        // This test never reloads HAProxy, so it needs no saved servers.
        .replace("stats socket", "# stats socket")
        .replace("use_backend saved", "# use_backend saved")
        .replace("127.0.0.1:8600", &dns_address.to_string())
        .replace("bind :8000", &format!("bind {address}"));
    let (dir, path) = write_temp_file("haproxy.cfg", &config);
    let server = start_server(Command::new("haproxy").args(["-db", "-f", &path]), address);
    drop(dir);
    (server, address)
}

#[test]
#[ignore = "needs haproxy"]
fn rolling_restart_with_drain_fails_no_requests() {
    let procedures =
        if env::var_os("COMPARE").is_some() { &SHUTDOWN_PROCEDURES[..] } else { &SHUTDOWN_PROCEDURES[..1] };
    let seed =
        Agent::start("agent-0", &["--cluster", CLUSTER_NAME, "--dns", "127.0.0.1:0", "--interval", "1s"]);
    let mut agents = vec![Arc::new(seed)];
    for index in 1..INSTANCE_COUNT {
        let name = format!("agent-{index}");
        agents.push(Arc::new(Agent::start_with_seed(
            &name,
            &agents[0],
            &["--cluster", CLUSTER_NAME, "--interval", "1s"],
        )));
    }
    let runtime = tokio::runtime::Runtime::new().expect("threads start");
    runtime.block_on(async {
        let mut instances = BTreeMap::new();
        for (index, agent) in agents.iter().enumerate() {
            let instance = WebInstance::start((Ipv4Addr::LOCALHOST, 0).into()).await;
            let address = instance.address.to_string();
            let agent = Arc::clone(agent);
            instances.insert(index, instance);
            let register = move || {
                let check_url = format!("http://{address}/");
                agent.run_cli_ok(&[
                    "service",
                    "register",
                    "web",
                    "--address",
                    &address,
                    "--check",
                    &check_url,
                ])
            };
            tokio::task::spawn_blocking(register).await.expect("it is registered");
        }
        wait_for_all_instances(&agents).await;
        let builder = Node::builder("caller").cluster(CLUSTER_NAME).listen(([127, 0, 0, 1], 0));
        let node = builder.seeds([agents[0].gossip_address.to_string()]).start().await.expect("it starts");
        let mut live_instances = node.live_service("web").await.expect("it runs");
        live_instances.wait_for(|instances| instances.len() == INSTANCE_COUNT).await.expect("it runs");
        let (_server, proxy_address) = start_haproxy(agents[0].dns_address.expect("it answers DNS"));
        let methods = [
            DiscoveryMethod::HaProxy(proxy_address),
            DiscoveryMethod::HttpPickEndpoint(agents.iter().map(|agent| agent.api_address).collect()),
            DiscoveryMethod::InProcessBalancer(
                node.balancer("web", BalancingStrategy::default()).await.expect("it runs"),
            ),
        ];
        while !methods[0].send_request(0).await {}
        for procedure in procedures {
            let mut clients = JoinSet::new();
            let should_stop = Arc::new(AtomicBool::new(false));
            for method in
                methods.iter().flat_map(|method| std::iter::repeat_n(method, CLIENTS_PER_DISCOVERY_METHOD))
            {
                clients.spawn(run_client(method.clone(), Arc::clone(&should_stop)));
            }
            let duration = rolling_restart(&agents, &mut instances, procedure).await;
            should_stop.store(true, Ordering::Relaxed);
            let mut counts = BTreeMap::<_, (usize, usize)>::new();
            for (method, total, failed) in clients.join_all().await {
                let (total_sum, failed_sum) = counts.entry(method).or_default();
                *total_sum += total;
                *failed_sum += failed;
            }
            let summaries = counts
                .iter()
                .map(|(method, (total, failed))| format!("{method}: {failed} of {total} failed"));
            println!(
                "{}, {RESTART_COUNT} restarts in {} s: {}",
                procedure.name,
                duration.as_secs(),
                summaries.collect::<Vec<_>>().join("; ")
            );
            if procedure.name == SHUTDOWN_PROCEDURES[0].name {
                assert!(counts.values().all(|(total, failed)| *total > 0 && *failed == 0), "{counts:?}");
            }
        }
    });
}
