//! Asks every interface the same questions of agents that are starting, stopping, cut off or normal.
//!
//! SIGSTOP stands in for a lost machine, because a paused agent is silent and its ports stay open.
//! `multiple_hosts::dropped_gossip` drops real packets, and the library's `isolation` tests cover the timing.

mod answers;
mod backlog;

use std::fs;
use std::io::{Write as _, read_to_string};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::crash_watch::wait_until_crashes_are_detectable;
use crate::harness::process::Process;
use crate::harness::wait::{poll_until_ok, sleep_between_polls, wait_until};
use crate::harness::{Agent, http_request};
use crate::process::resilience::lookups_before_join::UNREACHABLE_SEED_FLAGS;
use crate::services::third_party_tools::write_temp_file;
use answers::{NO_RESPONSE, ask, try_get};

/// The interval is long enough that a busy machine does not make a running peer look silent.
const FLAGS: [&str; 6] = ["--consul", "127.0.0.1:0", "--dns", "127.0.0.1:0", "--interval", "500ms"];

/// What agent `a` answers. `web` runs on `a`, `b` and `c`, and `db` runs on `b`. The notation is that of
/// [`ask`].
const ANSWERS: &str = "
    question                                    | starting | normal   | cut off   | stopping
    http /v1/services/web                       | 503      | a b c    | a b? c?   | 503
    http /v1/services/web?live=true             | 503      | a b c    | a b? c?   | 503
    http /v1/services/db?live=true              | 503      | b        | b?        | 503
    http /v1/services/none                      | 503      | -        | -         | 503
    http /v1/services?node=@self                | a        | a        | a         | 503
    http /v1/services/web/pick?node=a           | 503      | a        | a         | 503
    http /v1/services/db/pick                   | 503      | b        | b?        | 503
    http /v1/route/key                          | 503      | a b c    | a b? c? ! | 503
    http /v1/route/key?service=web              | 503      | a b c    | a b? c? ! | 503
    http /v1/sd/prometheus?service=web          | 503      | a b c    | a b? c?   | 503
    http /v1/sd/prometheus?service=web&live     | 503      | a b c    | a b? c?   | 503
    http /readyz                                | 503      | ok       | ok        | 503
    cli route key -n 3                          | error    | a b c    | a b? c? ! | error
    cli pick db                                 | error    | b        | b?        | error
    dns web.service.tidings SRV                 | SERVFAIL | a b c    | a b c !   | SERVFAIL
    dns web.service.tidings A                   | SERVFAIL | a b c    | a         | SERVFAIL
    dns db.service.tidings A                    | SERVFAIL | b        | b !       | SERVFAIL
    dns none.service.tidings A                  | SERVFAIL | NXDOMAIN | NXDOMAIN  | SERVFAIL
    dns a.node.tidings A                        | a        | a        | a         | SERVFAIL
    dns web.service.consul A                    | SERVFAIL | a b c    | a         | SERVFAIL
    dns db.service.consul A                     | SERVFAIL | b        | SERVFAIL  | SERVFAIL
    dns none.service.consul A                   | SERVFAIL | NXDOMAIN | NXDOMAIN  | SERVFAIL
    dns a.node.consul A                         | a        | a        | a         | SERVFAIL
    consul health/service/web?passing           | 500      | a b c    | a !       | 503
    consul health/service/web                   | 500      | a b c    | a b c !   | 503
    consul health/service/db?passing            | 500      | b        | 500       | 503
    consul health/service/db                    | 500      | b        | b !       | 503
    consul health/service/none?passing          | 500      | -        | - !       | 503
    consul health/state/passing?filter=Node==b  | 500      | b        | b !       | 503
    consul health/state/any                     | 500      | a b c    | a b c !   | 503
    consul catalog/service/db                   | 500      | b        | b !       | 503
    consul status/leader                        | -        | a        | -         | 503
    consul agent/services                       | a        | a        | a         | 503
    consul agent/checks                         | a        | a        | a         | 503
    consul agent/health/service/name/web        | a        | a        | a         | 503
";

/// What `a` answers after its cluster has lost `b`, or all of `a`'s peers have ended.
const SURVIVOR_ANSWERS: &str = "
    question                                    | one of two | one of three | crashed  | left
    http /v1/services/web?live=true             | a          | a c          | a        | a
    http /v1/services/db/pick                   | b?         | b?           | b?       | 503
    http /v1/route/key                          | a !        | a c          | a        | a
    http /v1/route/key?service=web              | a !        | a c          | a        | a
    dns web.service.tidings SRV                 | a          | a c          | a        | a
    dns web.service.consul A                    | a          | a c          | a        | a
    dns db.service.consul A                     | SERVFAIL   | NXDOMAIN     | NXDOMAIN | NXDOMAIN
    consul health/service/web?passing           | a          | a c          | a        | a
    consul health/service/db?passing            | 500        | -            | -        | -
    consul status/leader                        | a          | a            | a        | a
    consul agent/services                       | a          | a            | a        | a
";

/// Returns each question of `table` with its answer in `column`.
fn table_column(table: &'static str, column: &str) -> Vec<(&'static str, &'static str)> {
    let mut rows = table.trim().lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let index =
        rows.next().and_then(|names| names.iter().position(|name| *name == column)).expect("a column");
    rows.map(|row| (row[0], row[index])).collect()
}

/// Waits until `agent` gives all the answers in one `column` of `table`.
#[track_caller]
fn wait_for_answers(agent: &Agent, table: &'static str, column: &str) {
    poll_until_ok(Duration::from_secs(40), || {
        let mut mismatches = String::new();
        for (question, expected) in table_column(table, column) {
            let actual = ask(agent, question);
            if actual != expected {
                mismatches.push_str(&format!("\n{question}: {actual:?} instead of {expected:?}"));
            }
        }
        if mismatches.is_empty() { Ok(()) } else { Err(format!("{column}:{mismatches}")) }
    });
}

/// Registers `service` at the address that stands for the agent's node: 127.0.0.1 for `a`, and so on.
fn register(agent: &Agent, service: &str) {
    let address = format!("127.0.0.{}:80", agent.name.as_bytes()[0] - b'a' + 1);
    agent.run_cli_ok(&["service", "register", service, "--address", &address]);
}

/// Starts `a` and the peers with the given names, and waits until `a` has all their instances.
fn start_cluster<const PEERS: usize>(names: [&str; PEERS]) -> (Agent, [Agent; PEERS]) {
    let agent = Agent::start("a", &FLAGS);
    let peers = names.map(|name| Agent::start_with_seed(name, &agent, &FLAGS));
    register(&peers[0], "db");
    for owner in peers.iter().chain([&agent]) {
        register(owner, "web");
    }
    agent.run_cli_ok(&["wait", "--service", &format!("web={}", PEERS + 1)]);
    wait_until("db is passing", || ask(&agent, "consul health/service/db?passing") == "b");
    (agent, peers)
}

#[test]
fn starting_agent_answers_only_about_itself() {
    let agent =
        Agent::start("a", &[&FLAGS[..], &UNREACHABLE_SEED_FLAGS, &["--ready-alone-after", "never"]].concat());
    register(&agent, "web");
    wait_for_answers(&agent, ANSWERS, "starting");
}

#[test]
fn cut_off_agent_keeps_what_it_knew_until_contact_resumes() {
    let (agent, peers) = start_cluster(["b", "c"]);
    wait_for_answers(&agent, ANSWERS, "normal");
    Agent::signal_all(&peers, "STOP");
    wait_for_answers(&agent, ANSWERS, "cut off");
    // The verdicts on the peers come later, and change nothing.
    agent.wait_for_live_members(1);
    wait_for_answers(&agent, ANSWERS, "cut off");
    Agent::signal_all(&peers, "CONT");
    wait_for_answers(&agent, ANSWERS, "normal");
}

#[test]
fn agent_that_wakes_is_cut_off_from_the_first_request_on() {
    let (agent, peers) = start_cluster(["b", "c"]);
    agent.signal("STOP");
    peers[0].poll_json_until("/v1/members/a", |member| member["last_contact_ms"].as_u64() > Some(3_500));
    Agent::signal_all(&peers, "STOP");
    // The Consul API has a view of its own, and this request is already waiting when the agent wakes.
    let mut stream = TcpStream::connect(agent.consul_address.unwrap()).unwrap();
    stream.write_all(b"GET /v1/health/service/db?passing HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    agent.signal("CONT");
    assert_eq!(read_to_string(stream).unwrap().split(' ').nth(1), Some("500"));
    for (question, expected) in table_column(ANSWERS, "cut off") {
        assert_eq!(ask(&agent, question), expected, "{question}");
    }
    Agent::signal_all(&peers, "CONT");
    wait_for_answers(&agent, ANSWERS, "normal");
}

#[test]
fn agent_that_wakes_beside_running_peers_never_shows_them_to_consul_clients_as_failed() {
    let (agent, peers) = start_cluster(["b", "c"]);
    let consul = agent.consul_address.unwrap();
    let request = "GET /v1/health/service/web?passing";
    let headers = http_request(consul, &format!("{request} HTTP/1.1"), &["Host: localhost"], b"").headers;
    let index = headers.lines().find_map(|line| line.strip_prefix("x-consul-index: ")).unwrap();
    agent.signal("STOP");
    peers[0].poll_json_until("/v1/members/a", |member| member["last_contact_ms"].as_u64() > Some(3_500));
    let streams = [String::new(), format!("&index={index}&wait=2s")].map(|params| {
        let mut stream = TcpStream::connect(consul).unwrap();
        write!(stream, "{request}{params} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        stream
    });
    agent.signal("CONT");
    assert_eq!(ask(&agent, "dns web.service.consul A"), "a b c");
    for stream in streams {
        let response = read_to_string(stream).unwrap();
        assert_eq!(response.matches("\"Service\":{").count(), 3, "{response}");
        assert!(response.contains(&format!("x-consul-index: {index}")), "{response}");
    }
}

#[test]
fn stopping_agent_refuses_all_lookups() {
    let (agent, peers) = start_cluster(["b", "c"]);
    // Without a peer to confirm it, the leave takes seconds.
    Agent::signal_all(&peers, "STOP");
    agent.signal("TERM");
    wait_until("the agent is stopping", || ask(&agent, "http /readyz") != "ok");
    for (question, expected) in table_column(ANSWERS, "stopping") {
        let actual = ask(&agent, question);
        assert!(
            actual == expected || actual == NO_RESPONSE,
            "{question}: {actual:?} instead of {expected:?}"
        );
    }
}

#[test]
fn no_answer_is_emptied_at_any_moment_of_a_stop() {
    let (mut agent, [peer]) = start_cluster(["b"]);
    agent.run_cli_ok(&["set", "color", "green"]);
    register(&agent, "own");
    let questions = [
        "http /v1/services/own?live=true",
        "http /v1/route/key?service=own",
        "http /v1/sd/prometheus?service=own",
        "http /v1/kv?owner=a&prefix=color",
        "dns own.service.tidings A",
        "dns own.service.consul A",
        "dns a.node.consul A",
        "consul health/service/own?passing",
        "consul catalog/service/own",
        "consul agent/services",
        "consul agent/checks",
        "consul agent/health/service/name/own",
        "consul status/leader",
    ];
    wait_until("all answers are known", || questions.iter().all(|question| ask(&agent, question) == "a"));
    peer.signal("STOP");
    let has_exited = AtomicBool::new(false);
    thread::scope(|scope| {
        for question in questions {
            let (agent, has_exited) = (&agent, &has_exited);
            scope.spawn(move || {
                while !has_exited.load(Ordering::Relaxed) {
                    let answer = ask(agent, question);
                    assert!(
                        ["a", "a !", "503", "SERVFAIL", NO_RESPONSE].contains(&answer.as_str()),
                        "{question}: {answer}"
                    );
                    sleep_between_polls();
                }
            });
        }
        agent.signal("TERM");
        while ask(&agent, "http /livez") != NO_RESPONSE {
            sleep_between_polls();
        }
        has_exited.store(true, Ordering::Relaxed);
    });
    assert!(agent.wait_for_exit().success());
}

#[test]
fn waiting_consul_query_fails_instead_of_returning_an_emptied_list() {
    let (agent, peers) = start_cluster(["b", "c"]);
    let address = agent.consul_address.expect("the agent serves the Consul API");
    let (index_sender, indexes) = mpsc::channel();
    thread::scope(|scope| {
        let watcher = scope.spawn(move || {
            let mut index = "0".to_owned();
            loop {
                let path = format!("/v1/health/service/db?passing&index={index}");
                let response = try_get(address, &path).expect("a response");
                if response.status != 200 || response.body == "[]" {
                    return response;
                }
                let header = response.headers.lines().find_map(|line| line.strip_prefix("x-consul-index: "));
                index = header.expect("an index").to_owned();
                index_sender.send(()).expect("the receiver outlives the thread");
            }
        });
        indexes.recv().expect("the first query is answered");
        Agent::signal_all(&peers, "STOP");
        let response = watcher.join().expect("the watcher does not panic");
        assert_eq!(response.status, 500, "{}", response.body);
        assert!(
            response.body.starts_with("No cluster leader: this node has lost contact"),
            "{}",
            response.body
        );
    });
}

/// When contact resumes with `c` alone, `b` leaves the list although none of its instances changes.
#[test]
fn waiting_list_drops_a_peer_that_does_not_return_after_the_isolation() {
    let (agent, peers) = start_cluster(["b", "c"]);
    Agent::signal_all(&peers, "STOP");
    agent.wait_for_live_members(1);
    peers[1].signal("CONT");
    let mut etag = "\"\"".to_owned();
    loop {
        let headers = [format!("Host: {}", agent.api_address), format!("If-None-Match: {etag}")];
        let request = "GET /v1/services/web?live=true&wait=1h HTTP/1.1";
        let response = http_request(agent.api_address, request, &[&headers[0], &headers[1]], b"");
        let instances = response.json();
        if instances.as_array().expect("a list").iter().all(|instance| instance["node"] != "b") {
            return;
        }
        etag = response
            .headers
            .lines()
            .find_map(|line| line.strip_prefix("etag: "))
            .expect("an ETag")
            .to_owned();
    }
}

#[test]
fn survivor_of_two_keeps_serving_what_it_has() {
    let (agent, [peer]) = start_cluster(["b"]);
    peer.signal("STOP");
    agent.wait_for_live_members(1);
    wait_for_answers(&agent, SURVIVOR_ANSWERS, "one of two");
}

/// Returns the checks in a Consul response, as `NODE/SERVICE=STATUS`. A node's own check has no service.
fn consul_checks(agent: &Agent, path: &str) -> String {
    let response = try_get(agent.consul_address.unwrap(), &format!("/v1/health/{path}")).unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    let items: Vec<Value> = serde_json::from_str(&response.body).unwrap();
    let checks =
        items.iter().flat_map(|item| item["Checks"].as_array().cloned().unwrap_or(vec![item.clone()]));
    let describe = |check: Value| format!("{}/{}={}", check["Node"], check["ServiceName"], check["Status"]);
    checks.map(describe).collect::<Vec<_>>().join(" ").replace('"', "")
}

#[test]
fn consul_clients_fall_back_on_a_lost_peer_only_for_services_that_need_it() {
    let (agent, [peer]) = start_cluster(["b"]);
    peer.signal("STOP");
    agent.wait_for_live_members(1);
    wait_for_answers(&agent, SURVIVOR_ANSWERS, "one of two");
    for (path, expected) in [
        ("service/db", "b/=warning b/db=passing"),
        ("service/web", "a/=passing a/web=passing b/=critical b/web=passing"),
        ("service/db?passing&stale", "b/=passing b/db=passing"),
        ("service/db?stale", "b/=warning b/db=passing"),
        ("service/web?passing&stale", "a/=passing a/web=passing"),
        ("service/web?filter=Node.Node==b", "b/=warning b/web=passing"),
        ("service/web", "a/=passing a/web=passing b/=critical b/web=passing"),
        ("state/any", "a/=passing b/=warning a/web=passing b/db=passing b/web=critical"),
        ("state/critical", "b/web=critical"),
        ("node/b", "b/=warning b/db=passing b/web=critical"),
    ] {
        assert_eq!(consul_checks(&agent, path), expected, "{path}");
    }

    register(&agent, "db");
    agent.run_cli_ok(&["wait", "--service", "db"]);
    wait_until("db has a local instance", || ask(&agent, "consul health/service/db?passing") == "a");
    assert_eq!(consul_checks(&agent, "service/db"), "a/=passing a/db=passing b/=critical b/db=passing");
    assert_eq!(consul_checks(&agent, "state/critical"), "b/=critical");
}

#[test]
#[ignore = "needs consul-template"]
fn real_consul_template_renders_all_services_beside_a_lost_one() {
    let (agent, [peer]) = start_cluster(["b"]);
    peer.signal("STOP");
    agent.wait_for_live_members(1);
    let template = "{{ range services }}{{ range service .Name }}{{ .Node }}/{{ .Name }} {{ end }}{{ end }}";
    let (dir, _) = write_temp_file("in", template);
    let args = ["-consul-addr", &agent.consul_address.unwrap().to_string(), "-template", "in:out"];
    let _template = Process::spawn(Command::new("consul-template").args(args).current_dir(&dir));
    let output = || fs::read_to_string(dir.path().join("out")).unwrap_or_default();
    wait_until("the first rendering", || output() == "b/db a/web ");
    register(&agent, "shop");
    wait_until("the new service is rendered", || output() == "b/db a/shop a/web ");
}

/// `b` is down all the while, so only the end of the isolation changes the answer.
#[test]
fn waiting_consul_query_learns_that_a_lost_peer_has_failed() {
    let (agent, peers) = start_cluster(["b", "c"]);
    Agent::signal_all(&peers, "STOP");
    agent.wait_for_live_members(1);
    wait_until("b is lost", || consul_checks(&agent, "service/db") == "b/=warning b/db=passing");
    let headers = try_get(agent.consul_address.unwrap(), "/v1/health/service/db").unwrap().headers;
    let index = headers.lines().find_map(|line| line.strip_prefix("x-consul-index: ")).unwrap();
    peers[1].signal("CONT");
    let path = format!("service/db?index={index}&wait=60s");
    assert_eq!(consul_checks(&agent, &path), "b/=critical b/db=passing");
    let headers = try_get(agent.consul_address.unwrap(), "/v1/health/service/db").unwrap().headers;
    assert!(!headers.contains(&format!("x-consul-index: {index}")), "{headers}");
}

#[test]
fn survivors_of_three_are_not_cut_off() {
    let (agent, peers) = start_cluster(["b", "c"]);
    peers[0].signal("STOP");
    agent.wait_for_live_members(2);
    wait_for_answers(&agent, SURVIVOR_ANSWERS, "one of three");
}

/// No peer is left to confirm the crashes, so the failure detector treats this like a network failure.
#[test]
fn agent_whose_peers_have_closed_their_ports_is_not_cut_off() {
    let (agent, peers) = start_cluster(["b", "c"]);
    wait_until_crashes_are_detectable(&[&agent, &peers[0], &peers[1]]);
    Agent::signal_all(&peers, "KILL");
    agent.wait_for_live_members(1);
    wait_for_answers(&agent, SURVIVOR_ANSWERS, "crashed");
}

#[test]
fn agent_whose_peers_have_left_is_not_cut_off() {
    let (agent, peers) = start_cluster(["b", "c"]);
    Agent::signal_all(&peers, "TERM");
    wait_for_answers(&agent, SURVIVOR_ANSWERS, "left");
}

#[test]
fn doubtful_instance_is_no_fallback_for_a_live_one_of_the_other_ip_version() {
    let agent = Agent::start("a", &FLAGS);
    let peer = Agent::start_with_seed("b", &agent, &FLAGS);
    register(&agent, "dual");
    peer.run_cli_ok(&["service", "register", "dual", "--address", "[::1]:80"]);
    agent.run_cli_ok(&["wait", "--service", "dual=2"]);
    assert_eq!(ask(&agent, "dns dual.service.tidings AAAA"), "::1");
    drop(peer);
    agent.poll_json_until("/v1/services/dual?node=b", |instances: &Value| instances[0]["doubtful"] == true);
    assert_eq!(ask(&agent, "dns dual.service.tidings A"), "a");
    assert_eq!(ask(&agent, "dns dual.service.tidings AAAA"), "-");

    agent.run_cli_ok(&["service", "maintenance", "dual", "on"]);
    assert_eq!(ask(&agent, "dns dual.service.tidings AAAA"), "::1 !", "now no instance is live");
}
