//! What an agent answers while the state of other nodes does not arrive.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use domain::base::iana::{Rcode, Rtype};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Agent, Answer, http, logged, look_again, reserved, run};
use crate::services::dns;

const FRONT_ENDS: [&str; 4] = ["--dns", "127.0.0.1:0", "--consul", "127.0.0.1:0"];

fn consul(agent: &Agent, path: &str) -> Answer {
    let to = agent.consul.expect("it serves Consul's API");
    http(to, &format!("GET /v1/{path} HTTP/1.1"), &[&format!("Host: {to}")], b"")
}

/// Passes the datagrams that arrive at `inbound` and that `passes` accepts on to `to`, from `outbound`.
fn relay(
    inbound: &UdpSocket,
    outbound: &UdpSocket,
    to: SocketAddr,
    passes: impl Fn(&[u8]) -> bool + Send + 'static,
) {
    let [inbound, outbound] = [inbound, outbound].map(|socket| socket.try_clone().expect("a socket"));
    thread::spawn(move || {
        let mut buffer = [0; 2_000];
        while let Ok(len) = inbound.recv(&mut buffer) {
            if passes(&buffer[..len]) {
                // The agent may have ended.
                let _ = outbound.send_to(&buffer[..len], to);
            }
        }
    });
}

/// The two agents reach each other only through a relay, which carries no streams and holds back the pieces of a long
/// value. The service is registered after that value, so it cannot arrive before it.
#[test]
fn an_agent_is_not_ready_until_it_has_fetched_the_state_even_if_it_may_be_ready_alone() {
    const PIECE: u8 = 11;
    let [hq, edge, hq_outside, edge_outside] = [(); 4].map(|()| reserved());
    let sockets = [hq_outside, edge_outside].map(|address| UdpSocket::bind(address).expect("a free port"));
    let is_open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&is_open);
    relay(&sockets[0], &sockets[1], hq, |_| true);
    relay(&sockets[1], &sockets[0], edge, move |datagram| datagram[3] != PIECE || gate.load(Relaxed));
    let [hq, edge, hq_outside, edge_outside] = [hq, edge, hq_outside, edge_outside].map(|at| at.to_string());

    let hq = Agent::start("hq", &["--listen", &hq, "--advertise", &hq_outside]);
    hq.ok(&["set", "certificate", &"x".repeat(20_000)]);
    hq.ok(&["service", "register", "db", "--address", "10.0.0.7:5432"]);
    let place = ["--listen", &edge, "--advertise", &edge_outside, "--seed", &hq_outside];
    let edge = Agent::start("edge", &[&place[..], &FRONT_ENDS, &["--ready-alone-after", "0s"]].concat());
    edge.fetch_until("/v1/status", |status| status.to_string().contains("still fetching the state"));

    edge.http("GET", "/readyz", b"").is_problem(503, "alone");
    assert_eq!(edge.run(&["status", "--check"]).code, Some(1));
    for path in ["services", "services/db?live=true", "services/db/pick", "route/user", "sd/prometheus"] {
        edge.http("GET", &format!("/v1/{path}"), b"").is_problem(503, "starting");
    }
    assert_eq!(dns(edge.dns.expect("it serves DNS"), "db.service.tidings", Rtype::A).0, Rcode::SERVFAIL);
    for path in ["health/service/db", "catalog/services"] {
        assert!(consul(&edge, path).body.starts_with("No cluster leader"), "{path}");
    }

    is_open.store(true, Relaxed);
    edge.ok(&["wait", "--service", "db"]);
    assert_eq!(edge.fetch("/v1/services/db")[0]["node"], "hq");
}

#[test]
fn the_instances_of_a_rejected_owner_are_doubtful_until_its_updates_are_accepted_again() {
    let dir = TempDir::new().expect("a directory");
    let log = dir.path().join("log");
    let big = Agent::start("big", &[]);
    let seed = big.gossip.to_string();
    let args = [&FRONT_ENDS[..], &["--seed", &seed, "--max-bytes", "8KiB"]].concat();
    let small = Agent::start_logged("small", &args, &log);
    big.ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    small.ok(&["wait", "--service", "web"]);

    big.ok(&["set", "large", &"x".repeat(20_000)]);
    let instances = small.fetch_until("/v1/services/web", |all| all[0]["doubtful"] == true);
    assert_eq!(instances[0]["live"], false);
    assert_eq!(small.fetch("/v1/services/web/pick")["doubtful"], true);
    let targets = small.fetch("/v1/sd/prometheus?service=web");
    assert_eq!(targets[0]["labels"]["__meta_tidings_live"], "false");
    let deadline = Instant::now() + Duration::from_secs(20);
    while consul(&small, "health/service/web?passing").body != "[]" {
        assert!(Instant::now() < deadline, "Consul's clients still get the instance");
        look_again();
    }
    let check = small.run(&["status", "--check"]);
    let cause = ["updates from big are rejected", "`max_bytes`"];
    let said = format!("{}{}", check.out, check.err);
    assert!(check.code == Some(1) && cause.iter().all(|text| said.contains(text)), "{said}");
    logged(&log, &cause);

    // A live instance takes precedence over the doubtful one.
    small.ok(&["service", "register", "web", "--address", "10.0.0.8:80"]);
    assert_eq!(dns(small.dns.expect("it serves DNS"), "web.service.tidings", Rtype::A).2, ["10.0.0.8"]);
    assert_eq!(small.fetch("/v1/route/user?service=web").as_array().map(Vec::len), Some(1));

    big.ok(&["delete", "large"]);
    let is_live = |one: &Value| one["live"] == true;
    small.fetch_until("/v1/services/web", |all| is_live(&all[0]) && is_live(&all[1]));
    assert!(!small.ok(&["status"]).contains("rejected"));
    logged(&log, &["no longer rejected"]);
}

#[test]
fn the_doctor_advises_a_datagram_size_that_the_agent_accepts() {
    let seed = Agent::start("seed", &[]);
    let outside = UdpSocket::bind(reserved()).expect("a free port");
    let address = outside.local_addr().expect("an address").to_string();
    let inside = seed.gossip;
    thread::spawn(move || {
        let mut buffer = [0; 2_000];
        let mut doctor = inside;
        while let Ok((len, from)) = outside.recv_from(&mut buffer) {
            let to = if from == inside { doctor } else { inside };
            if from != inside {
                doctor = from;
            }
            if len <= 1_020 {
                // The doctor may have ended.
                let _ = outside.send_to(&buffer[..len], to);
            }
        }
    });
    let place = ["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
    let said = run(&[&["doctor", "--name", "new", "--seed", &address][..], &place].concat()).out;
    let line =
        said.split('`').find(|text| text.starts_with("datagram = ")).unwrap_or_else(|| panic!("{said}"));
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("tidings.toml");
    std::fs::write(&file, line).expect("the directory takes a file");
    Agent::start("new", &["--config", file.to_str().expect("a path")]);
}
