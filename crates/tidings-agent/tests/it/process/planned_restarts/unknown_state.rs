//! What an agent answers about state that it does not have.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use domain::base::iana::{Rcode, Rtype};

use super::*;
use crate::harness::process::{OUTPUT_TIMEOUT, Process, captured_stderr};
use crate::harness::tidings_command;
use crate::services::discovery::dns_lookup;

/// Opens a stream, and returns a function that reads through the next line with some text.
fn open_stream(agent: &Agent, path: &str) -> impl FnMut(&str) -> String + use<> {
    let mut stream = TcpStream::connect(agent.api_address).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    let mut reader = BufReader::new(stream);
    move |awaited| {
        let started_at = std::time::Instant::now();
        let mut text = String::new();
        while !text.contains(awaited) {
            assert!(
                reader.read_line(&mut text).unwrap() > 0 && started_at.elapsed() < OUTPUT_TIMEOUT,
                "{text}"
            );
        }
        text
    }
}

#[test]
fn state_is_not_called_complete_before_the_join() {
    let peer = Agent::start("peer", &[]);
    peer.run_cli_ok(&["set", "config/rate", "100"]);
    peer.signal("STOP");
    let agent =
        Agent::start_with_seed("api-1", &peer, &["--ready-alone-after", "1ms", "--consul", "127.0.0.1:0"]);
    agent.run_cli_ok(&["wait", "--ready"]);
    let mut read_through = open_stream(&agent, "/v1/events");
    read_through("data: ");
    agent.run_cli_ok(&["set", "own", "1"]);
    let early = read_through("\"own\"");
    assert!(!early.contains("synced"), "{early}");
    assert!(early.lines().all(|line| !line.starts_with("id:") || line.ends_with("begun")), "{early}");
    open_stream(&agent, "/v1/events?node=@self")("synced");
    open_stream(&agent, "/v1/events?partial")("\"partial\"");
    open_stream(&agent, "/v1/topics")("tidings-warning: incomplete");
    for (path, status) in [
        ("/v1/kv", 503),
        ("/v1/members?node=peer", 503),
        ("/v1/kv?partial", 200),
        ("/v1/kv?owner=@self", 200),
    ] {
        assert_eq!(agent.request("GET", path, b"").status, status, "{path}");
    }
    for (path, status) in [
        ("catalog/services", 500),
        ("catalog/nodes", 500),
        ("health/state/any", 500),
        ("catalog/node/api-1", 200),
    ] {
        let request = format!("GET /v1/{path} HTTP/1.1");
        let response = http_request(agent.consul_address.unwrap(), &request, &["Host: localhost"], b"");
        assert_eq!(response.status, status, "{path}");
    }
    peer.signal("CONT");
    assert!(read_through("synced").contains("config/rate"));
}

/// Restarts an agent into a cluster that has never heard of its former peer `owner`. Also returns its seed.
fn restart_without_owner(machine: &Machine, args: &[&str]) -> [Agent; 2] {
    let owner = Agent::start("owner", &[]);
    let agent = machine.start("api-1", &[]);
    agent.run_cli_ok(&["join", &owner.gossip_address.to_string()]);
    drop((agent, owner));
    let seed = Agent::start("seed", &[]);
    let agent = machine.start("api-1", &[args, &["--seed", &seed.gossip_address.to_string()]].concat());
    agent.run_cli_ok(&["wait", "--ready"]);
    [agent, seed]
}

#[test]
fn proxies_keep_the_servers_that_a_missing_member_may_have() {
    let machine = Machine::new();
    let [agent, _seed] = restart_without_owner(&machine, &["--dns", "127.0.0.1:0"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    let rcodes = || {
        ["_web._tcp.service.tidings", "_db._tcp.service.tidings"]
            .map(|name| dns_lookup(agent.dns_address.unwrap(), name, Rtype::SRV).rcode)
    };
    assert_eq!(rcodes(), [Rcode::SERVFAIL; 2]);
    // Once a proxy has had this agent's list, it has no server of the missing member left.
    agent.run_cli_ok(&["service", "maintenance", "web", "off"]);
    assert_eq!(rcodes(), [Rcode::NOERROR, Rcode::SERVFAIL]);
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    assert_eq!(rcodes(), [Rcode::NXDOMAIN, Rcode::SERVFAIL]);
    agent.run_cli_ok(&["remove", "owner"]);
    assert_eq!(rcodes(), [Rcode::NXDOMAIN; 2]);
}

#[test]
fn missing_member_is_unknown_until_it_is_removed() {
    let machine = Machine::new();
    let [agent, _seed] = restart_without_owner(&machine, &["--consul", "127.0.0.1:0"]);
    for path in ["/v1/kv/owner/rate", "/v1/kv?owner=owner", "/v1/members/owner", "/v1/services?node=owner"] {
        assert_eq!(agent.request("GET", path, b"").status, 503, "{path}");
    }
    assert_eq!(agent.request("PUT", "/v1/kv/owner/rate?wait=1ms", b"1").status, 503);
    assert_eq!(agent.request("GET", "/v1/kv/stranger/rate", b"").status, 404);
    let request = "GET /v1/catalog/node/owner HTTP/1.1";
    assert_eq!(http_request(agent.consul_address.unwrap(), request, &["Host: localhost"], b"").status, 500);
    assert!(open_stream(&agent, "/v1/events")("synced").contains(r#""missing":["owner"]"#));
    let lookups: [&[&str]; 4] =
        [&["services"], &["services", "web"], &["pick", "web"], &["route", "key", "--service", "web"]];
    for lookup in lookups {
        let stderr = agent.run_cli(lookup).stderr;
        assert!(stderr.contains("services of owner are unknown"), "{lookup:?}: {stderr}");
    }
    assert!(agent.run_cli(&["services", "web"]).stdout.contains("no service named web was found"));

    let log = machine.dir.path().join("log");
    let start_watch = |args: &[&str]| {
        let mut command = tidings_command();
        command.args(args).args(["--api", &agent.api_address.to_string()]);
        Process::spawn_reading(command.stderr(Stdio::from(fs::File::create(&log).unwrap())))
    };
    for flags in [["-o", "jsonl"], ["--exec", "cat"]] {
        let watch = start_watch(&[&["services", "web", "--watch"][..], &flags].concat());
        assert_eq!(watch.next_line(), "[]");
        assert!(fs::read_to_string(&log).unwrap().contains("owner"), "{flags:?}");
    }

    let watch = start_watch(&["watch", "--exec", "echo ran"]);
    wait_for_log(&log, &["a member has been missing"]);
    agent.run_cli_ok(&["remove", "owner"]);
    assert_eq!(agent.request("GET", "/v1/kv/owner/rate", b"").status, 404);
    assert_eq!(watch.next_line(), "ran");
}

#[test]
fn publishers_and_subscribers_learn_that_their_agent_is_cut_off() {
    let peer = Agent::start("peer", &[]);
    let agent = Agent::start_with_seed("api-1", &peer, &[]);
    agent.run_cli_ok(&["wait", "--ready"]);
    let mut read_through = open_stream(&agent, "/v1/topics/news");
    peer.signal("STOP");
    read_through("event: cut-off\ndata:\n");
    assert!(agent.run_cli(&["publish", "news", "hello"]).stderr.contains("cut off"));
    peer.signal("CONT");
    read_through("event: in-contact\ndata:\n");
}

#[test]
fn isolated_agent_does_not_confirm_a_drain() {
    let peer = Agent::start("peer", &[]);
    let machine = Machine::new();
    let agent = machine.start("api-1", &[]);
    agent.run_cli_ok(&["join", &peer.gossip_address.to_string()]);
    agent.request("PUT", "/v1/services/web/1", br#"{"port": 9}"#);
    peer.signal("STOP");
    agent.poll_json_until("/v1/members/peer", |member| member["state"] == "unreachable");
    let drain = ["service", "drain", "web", "--timeout", "100ms"];
    agent.run_cli(&drain).assert_failed(4, "peer");
    drop(agent);
    machine.start("api-1", &[]).run_cli(&drain).assert_failed(4, "peer");
}

#[test]
fn ready_agent_learns_of_a_missing_member_from_a_later_peer() {
    let dir = TempDir::new().unwrap();
    let flags = ["--data-dir", dir.path().to_str().unwrap()];
    let bob = Agent::start("bob", &[]);
    let mut ann = Agent::start_with_seed("ann", &bob, &flags);
    ann.run_cli_ok(&["wait", "--ready", "--members", "2"]);
    ann.run_cli_ok(&["leave"]);
    ann.wait_for_exit();
    drop(bob);

    let seed = Agent::start("seed", &[]);
    assert!(seed.get_json("/v1/status")["missing"][0].is_null());
    let mut command = tidings_command();
    command.args(["watch", "--exec", "cat; echo", "--api", &seed.api_address.to_string()]);
    let watch = Process::spawn_reading(command.stderr(captured_stderr()));
    watch.next_line();
    let _ann = Agent::start_with_seed("ann", &seed, &flags);
    wait_until("the seed misses bob", || seed.get_json("/v1/status")["missing"] == json!(["bob"]));

    // The handler has already run without bob, so it has nothing to wait for.
    seed.run_cli_ok(&["set", "color", "green"]);
    while !watch.next_line().contains("green") {}
}
