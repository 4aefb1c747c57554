//! What a node says of its present, while its disk, its files or its room are at an end. And what its status says then.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use serde_json::Value;

use crate::harness::{Agent, logged, reserved};

/// Registers `web` with a check that passes while the answer is kept.
fn serve(agent: &Agent) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let address = format!(":{port}");
    let check = format!("tcp://:{port}");
    let flags =
        ["--id", "1", "--address", &address, "--check", &check, "--every", "100ms", "--timeout", "5s"];
    assert!(agent.ok(&[&["service", "register", "web"][..], &flags].concat()).contains("is passing"));
    listener
}

fn has_health(all: &Value, health: &str) -> bool {
    all.as_array().is_some_and(|all| all.iter().any(|one| one["health"] == health))
}

fn reasons(status: &Value) -> String {
    status["reasons"].as_array().expect("reasons").iter().map(|reason| format!("{reason}\n")).collect()
}

/// Lets the disk fail, or take no end. What follows is as a user meets it on a disk that is full, read-only or frozen.
fn trouble(dir: &Path, hangs: bool) {
    for file in ["state-0", "state-1", "journal", "services.new"] {
        let file = dir.join(file);
        // The last one is there only while it is written.
        let _ = fs::rename(&file, file.with_extension("kept"));
        if hangs {
            assert!(std::process::Command::new("mkfifo").arg(&file).status().expect("it runs").success());
        } else {
            fs::create_dir(&file).expect("the place is free");
        }
    }
}

/// All that an operator does to services works, and all nodes know how they are.
#[test]
fn a_disk_in_trouble_keeps_no_health_back() {
    for hangs in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let one = Agent::start("one", &["--data-dir", dir.path().to_str().expect("text")]);
        let other = Agent::join("other", &one, &[]);
        let web = serve(&one);
        other.fetch_until("/v1/services/web", |all| has_health(all, "passing"));
        trouble(dir.path(), hangs);
        drop(web);
        other.fetch_until("/v1/services/web", |all| has_health(all, "failing"));
        assert!(
            one.http("GET", "/metrics", b"")
                .body
                .contains("tidings_service_failing{service=\"web\",id=\"1\"} 1")
        );
        one.ok(&["service", "maintenance", "web", "on"]);
        other.fetch_until("/v1/services/web", |all| has_health(all, "maintenance"));
        one.ok(&["service", "load", "web", "12"]);
        one.ok(&["set", "session", "a", "--ephemeral"]);
        other.wait_for_key("one/session=a");
        one.ok(&["service", "deregister", "web"]);
        other.fetch_until("/v1/services/web", |all| all == &Value::Array(Vec::new()));
        let what = if hangs { "the disk has not answered" } else { "the state cannot be saved" };
        one.fetch_until("/v1/status", |status| reasons(status).contains(what));
        one.signal("TERM");
        other.fetch_until("/v1/members/one", |one| one["state"] == "departed");
    }
}

/// The node's keys take all room that they may have.
#[test]
fn a_full_node_still_says_that_a_service_fails() {
    let one = Agent::start("one", &["--max-bytes", "2KiB"]);
    let other = Agent::join("other", &one, &[]);
    let web = serve(&one);
    let refused = (0..).map(|n| one.http("PUT", &format!("/v1/kv/one/k{n}"), &[b'x'; 64]).status);
    assert_eq!(refused.take(100).find(|status| *status != 200), Some(507));
    drop(web);
    other.fetch_until("/v1/services/web", |all| has_health(all, "failing"));
}

/// "All is well" only if it is so: the status of the node that checks a service names it while it fails.
#[test]
fn a_service_that_fails_is_a_reason() {
    let agent = Agent::start("a", &[]);
    let web = serve(&agent);
    assert_eq!(agent.run(&["status", "--check"]).code, Some(0));
    drop(web);
    let status = agent.fetch_until("/v1/status", |status| status["ok"] == false);
    assert!(reasons(&status).contains("web 1 fails its check (it takes no connection"), "{status}");
    assert_eq!(agent.run(&["status", "--check"]).code, Some(1));
    agent.ok(&["service", "maintenance", "web", "on"]);
    agent.fetch_until("/v1/status", |status| status["ok"] == true);
}

/// The agent may open no more files. It can't check then, and that says nothing of the instance.
#[cfg(target_os = "linux")]
#[test]
fn what_the_agent_could_not_check_stays_as_it_was() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let one = Agent::start_logged("one", &[], &log);
    let other = Agent::join("other", &one, &[]);
    let web = serve(&one);
    other.fetch_until("/v1/services/web", |all| has_health(all, "passing"));
    // The check at the registration, and a regular one.
    assert_eq!(web.incoming().take(2).flatten().count(), 2);
    let most = one.allow_files(1);
    let known = logged(&log, &["an instance can't be checked"]);
    assert!(known.contains("Too many open files") && !known.contains("takes no connection"), "{known}");
    one.allow_files(most);
    one.fetch_until("/v1/status", |status| status["ok"] == true);
    let log = fs::read_to_string(&log).expect("there is a log");
    assert!(!log.contains("fails its check"), "{log}");
}

/// Behind a router, the machine never had the advertised address. That the agent can't look for a while changes nothing.
#[cfg(target_os = "linux")]
#[test]
fn an_address_that_the_agent_could_not_check_is_not_lost() {
    use std::io::{BufReader, Write as _};

    // The agent knows no other node, so nothing is sent from or to this address.
    let agent = Agent::start("one", &["--advertise", "192.0.2.1:8434"]);
    let mut there = BufReader::new(std::net::TcpStream::connect(agent.api).expect("the agent listens"));
    let mut heartbeat = || {
        let request = format!("GET /v1/members/one HTTP/1.1\r\nHost: {}\r\n\r\n", agent.api);
        there.get_mut().write_all(request.as_bytes()).expect("the agent reads");
        let one: Value = serde_json::from_slice(&crate::events::read_answer(&mut there)).expect("JSON");
        one["heartbeat"].as_u64().expect("a number")
    };
    // The agent checks its address at least once in ten rounds.
    let mut ten_rounds = || {
        let begun = heartbeat();
        while heartbeat() < begun + 10 {
            crate::harness::look_again();
        }
    };
    ten_rounds();
    let most = agent.allow_files(1);
    ten_rounds();
    agent.allow_files(most);
    ten_rounds();
    let status = agent.fetch("/v1/status");
    assert!(!reasons(&status).contains("no longer has the address"), "{status}");
}

/// A seed that never answers is a line in the log, and one more when it does.
#[test]
fn a_silent_seed_is_in_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let seed = reserved().to_string();
    let _one = Agent::start_logged("one", &["--seed", &seed], &log);
    logged(&log, &[&format!("no seed has answered: {seed} never answered")]);
    let _seed = Agent::start("seed", &["--listen", &seed]);
    logged(&log, &["the seeds answer"]);
}

/// Cut off for longer than others are remembered, a node with seeds elsewhere does not say that all is well.
#[test]
fn a_node_that_forgot_all_others_is_not_well() {
    let one = Agent::start("one", &[]);
    let other = Agent::join("other", &one, &["--forget-after", "6s"]);
    other.wait_for_members(2);
    one.signal("STOP");
    other.fetch_until("/v1/members?all=true", |all| {
        all.as_array().is_some_and(|all| all.iter().any(|one| one["state"] == "forgotten"))
    });
    let status = other.fetch_until("/v1/status", |status| !reasons(status).contains("unreachable"));
    let text = reasons(&status);
    assert!(
        text.contains("no other node answers, and none of the seeds: ") && text.contains("no longer answers"),
        "{text}"
    );
}

/// A name server may know a node before it knows the others. With `never`, its own address is no cluster.
#[test]
fn a_node_that_finds_itself_alone_may_have_to_wait() {
    let own = reserved().to_string();
    let ready = |args: &[&str]| {
        let one = Agent::start("one", &[&["--listen", &own, "--seed", &own][..], args].concat());
        one.fetch_until("/v1/status", |status| status["rounds"].as_u64() > Some(5));
        one.http("GET", "/readyz", b"").status
    };
    assert_eq!(ready(&[]), 200);
    assert_eq!(ready(&["--ready-alone-after", "never"]), 503);
    assert_eq!(ready(&["--ready-alone-after", "0s"]), 200);
}
