//! Tests how an agent responds to lookups while it lacks the state of other nodes, either because a state
//! transfer is incomplete or because it rejects another node's updates.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::wait::wait_within;
use crate::harness::{Agent, HttpResponse, http_request, reserve_address, run_tidings, wait_for_log};
use crate::services::discovery::dns_lookup;

const DNS_AND_CONSUL_FLAGS: [&str; 4] = ["--dns", "127.0.0.1:0", "--consul", "127.0.0.1:0"];

fn consul_get(agent: &Agent, path: &str) -> HttpResponse {
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    http_request(
        consul_address,
        &format!("GET /v1/{path} HTTP/1.1"),
        &[&format!("Host: {consul_address}")],
        b"",
    )
}

/// Spawns a thread that forwards datagrams from `inbound` to `destination` through `outbound`, and drops
/// those that `should_forward` rejects.
fn spawn_filtering_udp_relay(
    inbound: &UdpSocket,
    outbound: &UdpSocket,
    destination: SocketAddr,
    should_forward: impl Fn(&[u8]) -> bool + Send + 'static,
) {
    let [inbound, outbound] = [inbound, outbound].map(|socket| socket.try_clone().expect("a socket"));
    thread::spawn(move || {
        let mut buffer = [0; 2_000];
        while let Ok(len) = inbound.recv(&mut buffer) {
            if should_forward(&buffer[..len]) {
                // The agent may have exited already.
                let _ = outbound.send_to(&buffer[..len], destination);
            }
        }
    });
}

/// The two agents reach each other only through a UDP relay, which at first drops the fragments of a long
/// value. The service is registered after that value is written, so the registration cannot arrive before the
/// value.
#[test]
fn initial_state_transfer_delays_readiness_beyond_the_join_timeout() {
    const FRAGMENT_MESSAGE_KIND: u8 = 11;
    let [hq_listen, edge_listen, hq_advertised, edge_advertised] = [(); 4].map(|()| reserve_address());
    let sockets =
        [hq_advertised, edge_advertised].map(|address| UdpSocket::bind(address).expect("a free port"));
    let forwards_pieces = Arc::new(AtomicBool::new(false));
    let relay_forwards_pieces = Arc::clone(&forwards_pieces);
    spawn_filtering_udp_relay(&sockets[0], &sockets[1], hq_listen, |_| true);
    spawn_filtering_udp_relay(&sockets[1], &sockets[0], edge_listen, move |datagram| {
        datagram[3] != FRAGMENT_MESSAGE_KIND || relay_forwards_pieces.load(Relaxed)
    });
    let [hq_listen, edge_listen, hq_advertised, edge_advertised] =
        [hq_listen, edge_listen, hq_advertised, edge_advertised].map(|address| address.to_string());

    let hq = Agent::start("hq", &["--listen", &hq_listen, "--advertise", &hq_advertised]);
    hq.run_cli_ok(&["set", "certificate", &"x".repeat(20_000)]);
    hq.run_cli_ok(&["service", "register", "db", "--address", "10.0.0.7:5432"]);
    let address_flags = ["--listen", &edge_listen, "--advertise", &edge_advertised, "--seed", &hq_advertised];
    let edge = Agent::start(
        "edge",
        &[&address_flags[..], &DNS_AND_CONSUL_FLAGS, &["--ready-alone-after", "0s"]].concat(),
    );
    edge.poll_json_until("/v1/status", |status| {
        status.to_string().contains("still downloading the cluster's state")
    });

    edge.request("GET", "/readyz", b"").assert_problem_json(503, "alone");
    assert_eq!(edge.run_cli(&["status", "--check"]).exit_code, Some(1));
    for path in ["services", "services/db?live=true", "services/db/pick", "route/user", "sd/prometheus"] {
        edge.request("GET", &format!("/v1/{path}"), b"").assert_problem_json(503, "starting");
    }
    assert_eq!(
        dns_lookup(edge.dns_address.expect("it serves DNS"), "db.service.tidings", Rtype::A).rcode,
        Rcode::SERVFAIL
    );
    for path in ["health/service/db", "catalog/services"] {
        assert!(consul_get(&edge, path).body.starts_with("No cluster leader"), "{path}");
    }

    forwards_pieces.store(true, Relaxed);
    edge.run_cli_ok(&["wait", "--service", "db"]);
    assert_eq!(edge.get_json("/v1/services/db")[0]["node"], "hq");
}

#[test]
fn oversized_node_state_makes_instance_health_unconfirmed() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let large_owner = Agent::start("big", &[]);
    let seed = large_owner.gossip_address.to_string();
    let args = [&DNS_AND_CONSUL_FLAGS[..], &["--seed", &seed, "--max-bytes", "8KiB"]].concat();
    let limited_agent = Agent::start_with_log_file("small", &args, &log_path);
    large_owner.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    limited_agent.run_cli_ok(&["wait", "--service", "web"]);

    large_owner.run_cli_ok(&["set", "large", &"x".repeat(20_000)]);
    let instances =
        limited_agent.poll_json_until("/v1/services/web", |instances| instances[0]["doubtful"] == true);
    assert_eq!(instances[0]["live"], false);
    assert_eq!(limited_agent.get_json("/v1/services/web/pick")["doubtful"], true);
    let targets = limited_agent.get_json("/v1/sd/prometheus?service=web");
    assert_eq!(targets[0]["labels"]["__meta_tidings_live"], "false");
    wait_within(Duration::from_secs(20), "Consul's clients get no instance", || {
        consul_get(&limited_agent, "health/service/web?passing").body == "[]"
    });
    let status_output = limited_agent.run_cli(&["status", "--check"]);
    let expected_texts = ["updates from big are rejected", "`max_bytes`"];
    let report = format!("{}{}", status_output.stdout, status_output.stderr);
    assert!(
        status_output.exit_code == Some(1) && expected_texts.iter().all(|text| report.contains(text)),
        "{report}"
    );
    wait_for_log(&log_path, &expected_texts);

    // A live instance takes precedence over the doubtful one.
    limited_agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.8:80"]);
    assert_eq!(
        dns_lookup(limited_agent.dns_address.expect("it serves DNS"), "web.service.tidings", Rtype::A)
            .records,
        ["10.0.0.8"]
    );
    assert_eq!(limited_agent.get_json("/v1/route/user?service=web").as_array().map(Vec::len), Some(1));

    large_owner.run_cli_ok(&["delete", "large"]);
    let is_live = |instance: &Value| instance["live"] == true;
    limited_agent
        .poll_json_until("/v1/services/web", |instances| is_live(&instances[0]) && is_live(&instances[1]));
    assert!(!limited_agent.run_cli_ok(&["status"]).contains("rejected"));
    wait_for_log(&log_path, &["accepting updates from a node whose updates were previously rejected"]);
}

#[test]
fn doctor_recommends_a_valid_datagram_size() {
    let seed = Agent::start("seed", &[]);
    let relay_socket = UdpSocket::bind(reserve_address()).expect("a free port");
    let relay_address = relay_socket.local_addr().expect("an address").to_string();
    let seed_address = seed.gossip_address;
    thread::spawn(move || {
        let mut buffer = [0; 2_000];
        let mut doctor_address = seed_address;
        while let Ok((len, sender)) = relay_socket.recv_from(&mut buffer) {
            let destination = if sender == seed_address { doctor_address } else { seed_address };
            if sender != seed_address {
                doctor_address = sender;
            }
            if len <= 1_020 {
                // The doctor may have exited already.
                let _ = relay_socket.send_to(&buffer[..len], destination);
            }
        }
    });
    let address_flags = ["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
    let report =
        run_tidings(&[&["doctor", "--name", "new", "--seed", &relay_address][..], &address_flags].concat())
            .stdout;
    let advised_setting =
        report.split('`').find(|text| text.starts_with("datagram = ")).unwrap_or_else(|| panic!("{report}"));
    let dir = TempDir::new().expect("a directory");
    let config_path = dir.path().join("tidings.toml");
    std::fs::write(&config_path, advised_setting).expect("the file is written");
    Agent::start("new", &["--config", config_path.to_str().expect("a path")]);
}
