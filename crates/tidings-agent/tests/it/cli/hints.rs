//! Tests that a request which is valid, but probably mistaken, gets a warning over HTTP and on the command line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use crate::harness::{Agent, run_tidings};
use crate::services::third_party_tools::write_temp_file;

/// Returns the headers and the comments with which the event stream at `path` begins.
fn start_of_stream(agent: &Agent, path: &str) -> String {
    let mut stream = TcpStream::connect(agent.api_address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    lines.take_while(|line| !line.starts_with("data:")).map(|line| line + "\n").collect()
}

#[track_caller]
fn assert_warns_once(agent: &Agent, args: &[&str], text: &str) {
    let stderr = agent.run_cli(args).stderr;
    assert!(stderr.starts_with("warning: ") && stderr.matches(text).count() == 1, "{args:?}: {stderr}");
}

#[test]
fn patterns_in_topics_and_counters_get_a_warning() {
    const PATTERN: &str = "is not a pattern";
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["publish", "cache.products", "7"]);
    let start = start_of_stream(&agent, "/v1/topics/cache.*");
    assert!(
        start.contains("\ntidings-warning: hint: a topic is not") && start.contains("\n: hint: a topic"),
        "{start}"
    );
    assert_warns_once(&agent, &["query", "cache.*", "--wait", "100ms"], PATTERN);
    for command in ["get", "clear"] {
        assert_warns_once(&agent, &["counter", command, "login/*"], PATTERN);
    }
    let cleared = agent.request("DELETE", "/v1/counters/login/*", b"").json();
    assert!(cleared["warning"].as_str().unwrap().contains(PATTERN), "{cleared}");

    // A name that is in use means what it says.
    for args in [&["counter", "increment", "login/*", "--ttl", "1h"][..], &["counter", "clear", "login/*"]] {
        assert_eq!(agent.run_cli(args).stderr, "");
    }
    assert_warns_once(&agent, &["publish", "cache.*", "7"], PATTERN);
    assert_eq!(agent.run_cli(&["subscribe", "cache.*", "--since", "1m", "-n", "1"]).stderr, "");
}

#[test]
fn stream_of_owned_keys_points_to_shared_keys_with_its_prefix() {
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["shared", "set", "prod/color", "green"]);
    let start = start_of_stream(&agent, "/v1/events?prefix=prod/");
    assert_eq!(start.matches("write `tidings shared watch prod/`").count(), 2, "{start}");
    assert!(agent.request("GET", "/v1/kv?prefix=prod/", b"").headers.contains("tidings shared list prod/"));
    agent.run_cli_ok(&["set", "prod/role", "api"]);
    assert!(!start_of_stream(&agent, "/v1/events?prefix=prod/").contains("hint"));
}

#[test]
fn window_in_months_gets_a_warning() {
    let agent = Agent::start("a", &[]);
    assert_warns_once(&agent, &["counter", "increment", "z", "--ttl", "15M"], "means months");
    let counter = agent.request("POST", "/v1/counters/z?ttl=15M", b"").json();
    assert!(counter["warning"].as_str().unwrap().contains("means months"), "{counter}");
    assert!(agent.request("GET", "/v1/timeline?since=15M", b"").headers.contains("means months"));
}

#[test]
fn tags_in_a_configuration_file_get_advice_in_toml() {
    for (tags, advice) in [
        (r#"{ traefik.enable = "true" }"#, r#"{ "traefik.enable" = "true" }"#),
        (r#""version=2""#, r#"{ version = "2" }"#),
    ] {
        let text = format!("[[service]]\nname = \"web\"\naddress = \":80\"\ntags = {tags}\n");
        let (_dir, file) = write_temp_file("agent.toml", &text);
        run_tidings(&["config", "show", "--config", &file]).assert_failed(2, advice);
    }
}
