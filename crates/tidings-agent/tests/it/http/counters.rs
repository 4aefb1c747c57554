//! Tests of the expiring counters, over HTTP and on the command line.

use serde_json::json;
use tempfile::TempDir;

use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address};

fn increment(agent: &Agent, key_and_query: &str) -> u64 {
    let response = agent.request("POST", &format!("/v1/counters/{key_and_query}"), b"");
    assert_eq!(response.status, 200, "{key_and_query}: {}", response.body);
    response.json()["value"].as_u64().unwrap()
}

fn wait_for_value(agent: &Agent, key: &str, value: u64) {
    agent.poll_json_until(&format!("/v1/counters/{key}"), |counter| counter["value"] == value);
}

fn has_pages(observer: &Agent, owner: &str, prefix: &str) -> bool {
    let states = observer.get_json(&format!("/v1/kv?owner={owner}&prefix=_counters/{prefix}"));
    !states[0]["entries"][0].is_null()
}

/// Stops an agent for good, so that no node has its keys any more.
fn leave_and_remove(mut leaver: Agent, remaining: &Agent) {
    leaver.run_cli_ok(&["leave"]);
    leaver.wait_for_exit();
    remaining
        .poll_json_until(&format!("/v1/members/{}", leaver.name), |member| member["state"] == "departed");
    remaining.run_cli_ok(&["remove", &leaver.name]);
}

#[test]
fn two_agents_share_a_limit_until_it_is_cleared() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    bob.run_cli_ok(&["wait", "--ready"]);
    assert_eq!(bob.get_json("/v1/counters/login"), json!({"key": "login", "value": 0, "expires_in_ms": 0}));
    for (value, agent) in (1..).zip([&ann, &bob, &ann, &bob, &ann]) {
        wait_for_value(agent, "login", value - 1);
        assert_eq!(increment(agent, "login?ttl=1h&limit=5"), value);
    }
    wait_for_value(&bob, "login", 5);
    bob.request("POST", "/v1/counters/login?ttl=1h&limit=5", b"").assert_problem_json(429, "over-limit");
    let cli_increment = ["counter", "increment", "login", "--ttl", "1h", "--limit", "5"];
    wait_for_value(&ann, "login", 6);
    ann.run_cli(&cli_increment).assert_failed(1, "the counter is at 7, above the limit of 5");

    assert_eq!(ann.run_cli_ok(&["counter", "clear", "login"]), "cleared login, which was at 7\n");
    assert_eq!(ann.run_cli_ok(&["counter", "clear", "logn"]), "logn was already at 0\n");
    wait_for_value(&bob, "login", 0);
    assert_eq!(bob.run_cli_ok(&cli_increment), "1\n");
}

#[test]
fn retry_after_is_the_rest_of_the_window() {
    let agent = Agent::start("ann", &[]);
    let response = agent.request("POST", "/v1/counters/a?ttl=1h&amount=6&limit=5", b"");
    assert!(response.headers.contains("retry-after: 3600\r\n"), "{}", response.headers);
    let counter = agent.request("POST", "/v1/counters/a?ttl=2h", b"").json();
    assert!((1..=3_600_000).contains(&counter["expires_in_ms"].as_u64().unwrap()), "{counter}");
    increment(&agent, "brief?ttl=50ms");
    wait_for_value(&agent, "brief", 0);
}

#[test]
fn amounts_are_signed_and_have_64_bits() {
    let agent = Agent::start("ann", &[]);
    assert_eq!(increment(&agent, "bytes?ttl=1h&amount=5000000000"), 5_000_000_000);
    assert_eq!(
        agent.run_cli_ok(&["counter", "increment", "bytes", "--ttl=1h", "--amount", "-1"]),
        "4999999999\n"
    );
    assert_eq!(increment(&agent, &format!("bytes?ttl=1h&amount={}", i64::MIN)), 0);
    for _ in 0..3 {
        let path = format!("/v1/counters/bytes?ttl=20y&limit=5&amount={}", i64::MAX);
        agent.request("POST", &path, b"").assert_problem_json(429, "over-limit");
    }
}

#[test]
fn a_key_may_contain_any_text() {
    let agent = Agent::start("ann", &[]);
    for (key, path) in [
        ("login/2001:db8::7", "login/2001:db8::7"),
        ("a+b@example.org", "a+b@example.org"),
        ("/a//b/", "/a//b/"),
        ("..", "%2E%2E"),
        ("50% of é?#\n", "50%25%20of%20%C3%A9%3F%23%0A"),
        (&"k".repeat(1_000), &"k".repeat(1_000)),
    ] {
        assert_eq!(increment(&agent, &format!("{path}?ttl=1h")), 1, "{key}");
        let counter = agent.run_cli_json(&["counter", "increment", key, "--ttl", "1h"]);
        assert_eq!((&counter["key"], &counter["value"]), (&json!(key), &json!(2)));
        assert_eq!(agent.run_cli_ok(&["counter", "get", key]), "2\n");
        assert_eq!(agent.run_cli_ok(&["counter", "get", key, "-o", "wide"]).lines().count(), 2);
        assert_eq!(agent.run_cli_json(&["counter", "clear", key]), json!({"key": key, "previous_value": 2}));
    }
}

#[test]
fn a_bad_request_names_the_fix_and_changes_nothing() {
    let agent = Agent::start("ann", &[]);
    increment(&agent, "a?ttl=1h");
    for (method, path, body, text) in [
        ("POST", "a", "", "as in ?ttl=60s"),
        ("POST", "a?ttl=60", "", "a duration needs a unit"),
        ("POST", "a?ttl=0s", "", "use a time to live such as"),
        ("POST", "a?ttl=1h&amount=1.5", "", "invalid query parameter amount"),
        ("POST", "a?ttl=1h&amount=9223372036854775808", "", "invalid query parameter amount"),
        ("POST", "a?ttl=1h&limit=-1", "", "invalid query parameter limit"),
        ("POST", "a?ttl=1h&limit=", "", "invalid query parameter limit"),
        ("POST", "a?ttl=1h&limt=5", "", "did you mean `limit`"),
        ("POST", "a?ttl=1h&max=5", "", "cannot apply"),
        ("POST", "a?ttl=1h", "limit=5", "into the URL"),
        ("POST", "?ttl=1h", "", "name the counter"),
        ("GET", "a?ttl=1h&limit=5", "", "use the method POST"),
        ("DELETE", "a?amount=1", "", "cannot apply"),
        ("DELETE", "", "", "name the counter"),
    ] {
        let response = agent.request(method, &format!("/v1/counters/{path}"), body.as_bytes());
        assert!(response.status == 400 && response.body.contains(text), "{path}: {}", response.body);
    }
    agent.run_cli(&["counter", "increment", "a"]).assert_failed(2, "--ttl");
    agent.run_cli(&["counter", "clear", ""]).assert_failed(2, "KEY");
    assert_eq!(agent.get_json("/v1/counters/a")["value"], 1);
}

#[test]
fn an_agent_refuses_until_it_has_joined_and_keeps_counting_when_cut_off() {
    let seed = reserve_address().to_string();
    let ann = Agent::start("ann", &["--seed", &seed, "--ready-alone-after", "100ms"]);
    for (method, query) in [("POST", "?ttl=1h"), ("GET", ""), ("DELETE", "")] {
        ann.request(method, &format!("/v1/counters/a{query}"), b"").assert_problem_json(503, "starting");
    }
    ann.run_cli(&["counter", "clear", "a"]).assert_failed(6, "does not know the counts");

    let bob = Agent::start("bob", &["--listen", &seed]);
    let cid = Agent::start_with_seed("cid", &bob, &[]);
    increment(&bob, "a?ttl=1h&amount=3");
    wait_until("ann has joined", || ann.request("GET", "/v1/counters/a", b"").status == 200);
    wait_for_value(&ann, "a", 3);
    ann.wait_for_live_members(3);
    drop((bob, cid));
    ann.wait_for_live_members(1);
    assert_eq!(increment(&ann, "a?ttl=1h"), 4);
}

#[test]
fn a_restart_and_a_stop_save_the_last_changes() {
    let dir = TempDir::new().unwrap();
    let api = reserve_address().to_string();
    let flags = ["--data-dir", dir.path().to_str().unwrap(), "--api", &api];
    let mut agent = Agent::start("ann", &flags);
    increment(&agent, "a?ttl=1h");
    agent.run_cli_ok(&["restart"]);
    assert_eq!(increment(&agent, "a?ttl=1h"), 2);
    for (signal, value) in [("TERM", 3), ("INT", 4)] {
        agent.signal(signal);
        agent.wait_for_exit();
        agent = Agent::start("ann", &flags);
        assert_eq!(increment(&agent, "a?ttl=1h"), value, "{signal}");
    }
    agent.run_cli_ok(&["counter", "clear", "a"]);
    agent.run_cli_ok(&["leave"]);
    agent.wait_for_exit();
    assert_eq!(Agent::start("ann", &flags).get_json("/v1/counters/a")["value"], 0);
}

#[test]
fn counts_of_a_removed_agent_reach_a_newcomer_after_a_restart() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [ann_dir, idle_dir] = dirs.each_ref().map(|dir| dir.path().to_str().unwrap());
    let idle = Agent::start("idle", &["--data-dir", idle_dir]);
    let [api, listen] = [(); 2].map(|()| reserve_address().to_string());
    let ann =
        Agent::start_with_seed("ann", &idle, &["--data-dir", ann_dir, "--api", &api, "--listen", &listen]);
    let bob = Agent::start_with_seed("bob", &idle, &[]);
    for agent in [&ann, &bob] {
        agent.wait_for_live_members(3);
        increment(agent, &format!("{}?ttl=1h", agent.name));
    }
    ann.run_cli_ok(&["restart"]);
    wait_until("ann has bob's count", || has_pages(&ann, "bob", "saved/"));
    leave_and_remove(bob, &ann);
    idle.poll_json_until("/v1/members", |members| members[2].is_null());

    let newcomer = Agent::start_with_seed("newcomer", &idle, &[]);
    newcomer.wait_for_live_members(3);
    wait_for_value(&newcomer, "bob", 1);
}

#[test]
fn an_agent_that_has_not_counted_keeps_the_counts_of_the_last_one_that_has() {
    let ann = Agent::start("ann", &[]);
    increment(&ann, "a?ttl=1h&amount=6");
    let idle = Agent::start_with_seed("idle", &ann, &[]);
    wait_until("the idle agent has ann's page", || {
        idle.request("GET", "/v1/kv/ann/_counters/saved/0000", b"").status == 200
    });
    ann.signal("TERM");
    wait_until("the idle agent has taken over", || has_pages(&idle, "idle", "saved/"));
    idle.run_cli_ok(&["remove", "ann"]);
    assert_eq!(idle.get_json("/v1/counters/a")["value"], 6);
}

#[test]
fn a_blocked_client_stays_blocked_after_a_restart_without_a_disk() {
    let peer = Agent::start("peer", &[]);
    assert_eq!(peer.get_json("/v1/counters/a")["value"], 0);
    let listen = reserve_address().to_string();
    for (amount, value) in [(9, 9), (1, 10)] {
        let mut ann = Agent::start_with_seed("ann", &peer, &["--listen", &listen]);
        ann.run_cli_ok(&["wait", "--ready"]);
        assert_eq!(increment(&ann, &format!("a?ttl=1h&amount={amount}")), value);
        wait_for_value(&peer, "a", value);
        ann.signal("TERM");
        ann.wait_for_exit();
    }
}

#[test]
fn pages_appear_only_under_a_prefix_that_names_them() {
    let agent = Agent::start("ann", &[]);
    let mut all_keys = super::event_stream::EventStream::open(&agent, "", None);
    let mut pages = super::event_stream::EventStream::open(&agent, "?prefix=_counters/", None);
    agent.run_cli_ok(&["counter", "increment", "login", "--ttl", "1h"]);
    while pages.next_event().unwrap()["key"].is_null() {}
    let mut one_page = super::event_stream::EventStream::open(&agent, "?key=_counters/recent/00", None);
    while one_page.next_event().unwrap()["key"].is_null() {}
    agent.run_cli_ok(&["set", "color", "green"]);
    let first_write = std::iter::from_fn(|| all_keys.next_event()).find(|event| event["key"].is_string());
    assert_eq!(first_write.unwrap()["key"], "color");
    for args in [&["state"][..], &["timeline"]] {
        assert!(!agent.run_cli_ok(&[args, &["-o", "json"]].concat()).contains("_counters"), "{args:?}");
    }
    assert!(agent.run_cli_ok(&["state", "--prefix", "_counters/"]).contains("_counters/"));
}
