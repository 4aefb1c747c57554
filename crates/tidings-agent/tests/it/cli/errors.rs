//! Tests that failing commands state the problem, suggest a fix, and exit with the right code.

use std::io::Write as _;
use std::net::{TcpListener, UdpSocket};
use std::process::Stdio;

use crate::harness::{Agent, CommandOutput, run_failing_agent, run_tidings, tidings_command};

#[test]
fn status_warns_about_messages_from_another_cluster() {
    let blue_agent = Agent::start("blue-1", &["--cluster", "blue"]);
    let red_agent = Agent::start_with_seed("red-1", &blue_agent, &["--cluster", "red"]);
    let status = blue_agent.poll_json_until("/v1/status", |status| {
        status["dropped"]["cluster"].as_u64() > Some(0) && status["warnings"] != serde_json::json!([])
    });
    assert_eq!((&status["live"], &red_agent.get_json("/v1/status")["live"]), (&1.into(), &1.into()));
    let table = blue_agent.run_cli_ok(&["status"]);
    assert!(table.starts_with("1 problem:\n  ! "), "{table}");
    assert!(table.lines().nth(1).is_some_and(|warning| warning.contains("cluster")), "{table}");
}

#[test]
fn startup_fails_if_the_gossip_port_is_in_use() {
    let occupying_socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let occupied_address = occupying_socket.local_addr().expect("an address").to_string();
    let output = run_failing_agent(&["--name", "late", "--listen", &occupied_address]);
    output.assert_failed(1, &format!("cannot listen for gossip on {occupied_address}"));
    assert!(output.stderr.contains("another port"), "{}", output.stderr);
    assert_eq!(output.stdout, "");
}

#[test]
fn startup_fails_if_the_api_port_is_in_use() {
    let occupying_socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let occupied_address = occupying_socket.local_addr().expect("an address").to_string();
    let output = run_failing_agent(&["--name", "late", "--api", &occupied_address]);
    output.assert_failed(1, &format!("cannot serve the API on {occupied_address}"));
    assert_eq!(output.stdout, "");
}

#[test]
fn invalid_agent_flags_exit_with_2() {
    run_failing_agent(&["--name", "not a name"]).assert_failed(2, "name");
    run_failing_agent(&["--name", "a", "--listen", "0.0.0.0:0"]).assert_failed(2, "0.0.0.0");
    run_failing_agent(&["--name", "a", "--seed", "no port"]).assert_failed(2, "no port");
    run_failing_agent(&["--name", "a", "--interval", "soon"]).assert_failed(2, "soon");
    run_failing_agent(&["--name", &"x".repeat(69)])
        .assert_failed(2, "the name is 69 characters long, but the limit is 64");
    run_failing_agent(&["--name", "a", "--listen", "::1:8434"])
        .assert_failed(2, "must be in brackets: [::1]:8434");
}

#[test]
fn usage_errors_exit_with_2() {
    for (args, expected_message) in [
        (&["members", "--api", "ftp://127.0.0.1:1"][..], "ftp:// is not supported"),
        (&["members", "--api", "8435"], "expected HOST, HOST:PORT, an http:// or https:// URL"),
        (&["wait"], "required"),
        (&["wait", "--key", "no-key"], "OWNER/KEY=VALUE"),
        (&["wait", "--members", "1", "--timeout", "long"], "long"),
        (&["members", "-o", "yaml"], "yaml"),
        (&["demo", "--nodes", "1"], "2..=1000"),
        (&["demo", "--nodes", "1001"], "2..=1000"),
        (&["gossip"], "gossip"),
    ] {
        run_tidings(args).assert_failed(2, expected_message);
    }
}

#[test]
fn commands_exit_with_3_if_no_agent_listens() {
    // Binding and closing a port yields an address at which nothing listens.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let unused_address = listener.local_addr().expect("an address").to_string();
    drop(listener);
    for command in [
        &["members"][..],
        &["state"],
        &["get", "a", "k"],
        &["set", "k", "v"],
        &["delete", "k"],
        &["status"],
        &["leave"],
        &["wait", "--members", "1", "--timeout", "100ms"],
    ] {
        run_tidings(&[command, &["--api", &unused_address]].concat())
            .assert_failed(3, &format!("cannot reach an agent at http://{unused_address}"));
    }
}

#[test]
fn response_timeout_exits_with_4() {
    // The kernel accepts connections into this listener's backlog, and nothing ever responds.
    let mute_listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = mute_listener.local_addr().expect("an address").to_string();
    run_tidings(&["wait", "--members", "1", "--timeout", "300ms", "--api", &address])
        .assert_failed(4, "did not respond");
}

#[test]
fn wait_timeout_lists_unmet_conditions_and_exits_with_4() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "k", "old"]);
    let wait_args =
        ["wait", "--members", "2", "--key", "api-1/k=new", "--key", "api-1/x=1", "--timeout", "200ms"];
    let output = agent.run_cli(&wait_args);
    output.assert_failed(4, "timed out after 200ms: 1 live (expected: 2 live)");
    output.assert_failed(4, "api-1/k = old (expected: api-1/k = new)");
    output.assert_failed(4, "api-1/x does not exist (expected: api-1/x = 1)");
    assert_eq!(output.stdout, "");
}

#[test]
fn rejected_writes_exit_with_1() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli(&["set", "", "v"]).assert_failed(1, "the key name is empty");
    agent.run_cli(&["set", &"k".repeat(257), "v"]).assert_failed(1, "257");
    agent.run_cli(&["set", "a\nb", "v"]).assert_failed(1, "control character");
    agent.run_cli(&["set", "tidings/departed", "v"]).assert_failed(1, "tidings/");
    agent.run_cli(&["set", "k", &"v".repeat(65_537)]).assert_failed(1, "65536");
    agent.run_cli(&["delete", "never-set"]).assert_failed(1, "never-set");
    set_key_from_stdin(&agent, &vec![b'v'; 1 << 20]).assert_failed(1, "too large: the limit is 65536 bytes");
    set_key_from_stdin(&agent, &vec![b'v'; 900]).assert_succeeded();
}

#[test]
fn unknown_key_or_node_exits_with_1() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli(&["get", "@self", "nix"]).assert_failed(1, "api-1 has no key \"nix\"");
    agent
        .run_cli(&["get", "nix"])
        .assert_failed(1, "fix: run `tidings state api-1` to list the existing names");
    agent.run_cli(&["get", "nobody", "k"]).assert_failed(1, "unknown node \"nobody\"");
    agent.run_cli(&["state", "nobody"]).assert_failed(1, "unknown node \"nobody\"");
}

/// For a misspelt key, node or service, the error suggests the likely name and the command that lists all
/// names.
#[test]
fn errors_suggest_the_closest_existing_name() {
    let agent = Agent::start("node-7.eu.example.org", &[]);
    agent.run_cli_ok(&["set", "color", "green"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":8080"]);
    for (command, expected_fix) in [
        (
            &["get", "colour"][..],
            "did you mean color? Run `tidings state node-7.eu.example.org` for the full list",
        ),
        (&["delete", "colour"], "did you mean color? "),
        (
            &["set", "k", "v", "--owner", "node-7"],
            "did you mean node-7.eu.example.org? Run `tidings members` for the full list",
        ),
        (&["remove", "node-7"], "did you mean node-7.eu.example.org? "),
        (&["pick", "wbe"], "did you mean web? Run `tidings services` for the full list"),
        (&["views", "node-7.eu.example.com"], "did you mean node-7.eu.example.org? "),
    ] {
        agent.run_cli(command).assert_failed(1, expected_fix);
    }
    let stdout = agent.run_cli_ok(&["services", "wbe"]);
    assert_eq!(stdout, "no service named wbe is registered: did you mean web?\n");
    assert_eq!(agent.run_cli_ok(&["services", "wbe", "-o", "json"]), "[]\n");
}

/// Only read-only commands accept a short node name. Commands that change something require the full name.
#[test]
fn read_only_commands_accept_unqualified_node_names() {
    let agent = Agent::start("node-7.eu.example.org", &[]);
    agent.run_cli_ok(&["set", "color", "green"]);
    assert_eq!(agent.run_cli_ok(&["get", "node-7", "color"]), "green");
    assert!(agent.run_cli_ok(&["state", "node-7.eu"]).contains("color"));
    agent.run_cli_ok(&["why", "node-7"]);
    assert!(agent.run_cli_ok(&["views", "node-7"]).ends_with("as seen by node-7.eu.example.org\n"));
}

#[test]
fn second_leave_fails_because_the_agent_has_exited() {
    let mut agent = Agent::start("api-1", &[]);
    assert_eq!(agent.run_cli_ok(&["leave"]), "api-1 departed from the cluster\n");
    assert_eq!(agent.wait_for_exit().code(), Some(0));
    agent.run_cli(&["leave"]).assert_failed(3, "cannot reach an agent");
}

fn set_key_from_stdin(agent: &Agent, value: &[u8]) -> CommandOutput {
    let mut command = tidings_command();
    command.args(["set", "big", "-", "--api", &agent.api_address.to_string()]);
    let mut child =
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    // The write may fail, because the command stops reading once the value is too large.
    let _ = child.stdin.take().expect("stdin is piped").write_all(value);
    child.wait_with_output().expect("it ends").into()
}

impl CommandOutput {
    /// Asserts that the command exited with code 0.
    #[track_caller]
    fn assert_succeeded(&self) {
        assert_eq!(self.exit_code, Some(0), "{}", self.stderr);
    }
}
