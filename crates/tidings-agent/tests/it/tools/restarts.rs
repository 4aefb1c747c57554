//! A deployment under load: how many requests fail while instances restart one after another. It takes five minutes:
//! `cargo test -p tidings-agent --test it -- --ignored --nocapture tools::restarts`. With `COMPARE=1`, it takes fifteen more, and prints
//! the table of docs/services.md.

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

use super::{Server, with_file};
use crate::harness::{Agent, reserved};

/// How many instances there are, each beside an agent of its own.
const INSTANCES: usize = 12;
/// How many restarts there are in all.
const RESTARTS: usize = 100;
/// For how long an instance is away when it restarts.
const AWAY: Duration = Duration::from_millis(300);
/// How many callers each way has, and how long each waits between two requests.
const CALLERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(30);
const CLUSTER: &str = "restarts";

/// How an instance is taken out before it ends.
struct Wait {
    name: &'static str,
    commands: &'static [&'static [&'static str]],
    pause: Duration,
}

const MAINTENANCE: &[&str] = &["service", "maintenance", "web", "on"];
const WAITS: [Wait; 4] = [
    Wait {
        name: "drain --linger 2s",
        commands: &[&["service", "drain", "web", "--linger", "2s"]],
        pause: Duration::ZERO,
    },
    Wait { name: "drain", commands: &[&["service", "drain", "web"]], pause: Duration::ZERO },
    Wait { name: "maintenance on", commands: &[MAINTENANCE], pause: Duration::ZERO },
    Wait { name: "maintenance on; sleep 5", commands: &[MAINTENANCE], pause: Duration::from_secs(5) },
];

/// A way from a client to an instance.
#[derive(Clone)]
enum Way {
    HaProxy(SocketAddr),
    /// An agent is asked for one address.
    Pick(Arc<[SocketAddr]>),
    Balancer(Balancer),
}

/// An instance that ends as web servers do: it finishes its requests, and accepts no more.
struct Instance {
    address: SocketAddr,
    end: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Instance {
    async fn start(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("the port is free");
        let address = listener.local_addr().expect("an address");
        let (end, ended) = oneshot::channel::<()>();
        let router = Router::new().route("/", get(async || "well"));
        let serve = axum::serve(listener, router).with_graceful_shutdown(async { drop(ended.await) });
        Self { address, end, task: tokio::spawn(async { serve.await.expect("it serves") }) }
    }

    async fn restart(self) -> Self {
        drop(self.end);
        // Clients that keep their connections are not waited for.
        let _ = timeout(AWAY, self.task).await;
        sleep(AWAY).await;
        Self::start(self.address).await
    }
}

/// Asks over HTTP. `None` unless the answer is a good one.
async fn ask(address: SocketAddr, path: &str) -> Option<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        answer.starts_with("HTTP/1.1 200 ").then_some(answer)
    };
    timeout(Duration::from_secs(30), exchange).await.ok()?
}

impl Way {
    fn name(&self) -> &'static str {
        match self {
            Self::HaProxy(_) => "HAProxy",
            Self::Pick(_) => "pick",
            Self::Balancer(_) => "balancer",
        }
    }

    /// Whether a request is answered well.
    async fn serves(&self, nth: usize) -> bool {
        match self {
            Self::HaProxy(address) => ask(*address, "/").await.is_some(),
            Self::Pick(agents) => {
                let picked = ask(agents[nth % agents.len()], "/v1/services/web/pick").await;
                let body = picked.as_deref().and_then(|picked| picked.split_once("\r\n\r\n"));
                let Some(picked) =
                    body.and_then(|(_, body)| serde_json::from_str::<serde_json::Value>(body).ok())
                else {
                    return false;
                };
                let port = picked["port"].as_u64().and_then(|port| u16::try_from(port).ok()).expect("a port");
                ask((Ipv4Addr::LOCALHOST, port).into(), "/").await.is_some()
            }
            Self::Balancer(balancer) => match balancer.pick().await {
                Ok(Some(picked)) => ask(picked.address, "/").await.is_some(),
                _ => false,
            },
        }
    }
}

/// Sends requests until `is_over`. Returns how many there were, and how many of them failed.
async fn call(way: Way, is_over: Arc<AtomicBool>) -> (&'static str, usize, usize) {
    let mut all = 0;
    let mut failed = 0;
    while !is_over.load(Ordering::Relaxed) {
        failed += usize::from(!way.serves(all).await);
        all += 1;
        sleep(PAUSE).await;
    }
    (way.name(), all, failed)
}

/// Runs a command against the agent of an instance.
async fn run(agent: &Arc<Agent>, command: &'static [&'static str]) -> String {
    let agent = Arc::clone(agent);
    tokio::task::spawn_blocking(move || agent.ok(command)).await.expect("the command succeeds")
}

async fn wait_for_all(agents: &[Arc<Agent>]) {
    let all = format!("web={INSTANCES}");
    let asked = agents[0].clone();
    let wait = move || asked.ok(&["wait", "--service", &all]);
    tokio::task::spawn_blocking(wait).await.expect("all instances are live");
}

/// Restarts the instances in turn. Returns how long that took.
async fn deploy(agents: &[Arc<Agent>], instances: &mut BTreeMap<usize, Instance>, wait: &Wait) -> Duration {
    let begun = Instant::now();
    for nth in (0..RESTARTS).map(|nth| nth % INSTANCES) {
        for command in wait.commands {
            run(&agents[nth], command).await;
        }
        sleep(wait.pause).await;
        let instance = instances.remove(&nth).expect("it runs");
        instances.insert(nth, instance.restart().await);
        if wait.commands.contains(&MAINTENANCE) {
            run(&agents[nth], &["service", "maintenance", "web", "off"]).await;
        }
        wait_for_all(agents).await;
    }
    begun.elapsed()
}

fn haproxy(dns: SocketAddr) -> (Server, SocketAddr) {
    let address = reserved();
    let config = super::resolvers::recipe("server-template")
        .replace("127.0.0.1:8600", &dns.to_string())
        .replace("bind :8000", &format!("bind {address}"));
    let (dir, path) = with_file("haproxy.cfg", &config);
    let server = Server::start(Command::new("haproxy").args(["-db", "-f", &path]), address);
    drop(dir);
    (server, address)
}

#[test]
#[ignore = "needs haproxy"]
fn restarts_fail_no_request_of_those_who_drain() {
    let waits = if env::var_os("COMPARE").is_some() { &WAITS[..] } else { &WAITS[..1] };
    let first = Agent::start("agent-0", &["--cluster", CLUSTER, "--dns", "127.0.0.1:0", "--interval", "1s"]);
    let mut agents = vec![Arc::new(first)];
    for nth in 1..INSTANCES {
        let name = format!("agent-{nth}");
        agents.push(Arc::new(Agent::join(&name, &agents[0], &["--cluster", CLUSTER, "--interval", "1s"])));
    }
    let runtime = tokio::runtime::Runtime::new().expect("threads start");
    runtime.block_on(async {
        let mut instances = BTreeMap::new();
        for (nth, agent) in agents.iter().enumerate() {
            let instance = Instance::start((Ipv4Addr::LOCALHOST, 0).into()).await;
            let address = instance.address.to_string();
            let agent = Arc::clone(agent);
            instances.insert(nth, instance);
            let register = move || {
                let check = format!("http://{address}/");
                agent.ok(&["service", "register", "web", "--address", &address, "--check", &check])
            };
            tokio::task::spawn_blocking(register).await.expect("it is registered");
        }
        wait_for_all(&agents).await;
        let node = Node::builder("caller").cluster(CLUSTER).listen(([127, 0, 0, 1], 0));
        let node = node.seeds([agents[0].gossip.to_string()]).start().await.expect("it starts");
        let mut live = node.live_service("web").await.expect("it runs");
        live.wait_for(|all| all.len() == INSTANCES).await.expect("it runs");
        let (_server, proxy) = haproxy(agents[0].dns.expect("it answers DNS"));
        let ways = [
            Way::HaProxy(proxy),
            Way::Pick(agents.iter().map(|agent| agent.api).collect()),
            Way::Balancer(node.balancer("web", BalancingStrategy::default()).await.expect("it runs")),
        ];
        while !ways[0].serves(0).await {}
        for wait in waits {
            let mut callers = JoinSet::new();
            let is_over = Arc::new(AtomicBool::new(false));
            for way in ways.iter().flat_map(|way| std::iter::repeat_n(way, CALLERS)) {
                callers.spawn(call(way.clone(), Arc::clone(&is_over)));
            }
            let took = deploy(&agents, &mut instances, wait).await;
            is_over.store(true, Ordering::Relaxed);
            let mut counts = BTreeMap::<_, (usize, usize)>::new();
            for (way, all, failed) in callers.join_all().await {
                let count = counts.entry(way).or_default();
                *count = (count.0 + all, count.1 + failed);
            }
            let shown = counts.iter().map(|(way, (all, failed))| format!("{way}: {failed} of {all} failed"));
            println!(
                "{}, {RESTARTS} restarts in {} s: {}",
                wait.name,
                took.as_secs(),
                shown.collect::<Vec<_>>().join("; ")
            );
            if wait.name == WAITS[0].name {
                assert!(counts.values().all(|(all, failed)| *all > 0 && *failed == 0), "{counts:?}");
            }
        }
    });
}
