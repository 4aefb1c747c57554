//! Compatibility tests for the behaviour that scripts rely on: output formats, flags and exit codes.

use std::io::Read as _;
use std::process::Stdio;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::process::Process;
use crate::harness::{Agent, CommandOutput, run_failing_agent, run_tidings, tidings_command};

fn parse_json_lines(text: &str) -> Vec<Value> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}")))
        .collect()
}

#[test]
fn each_command_supports_table_json_and_jsonl_output() {
    let agent = Agent::start("api-1", &[]);
    for (command, expected_line_count) in [
        (&["set", "a", "1"][..], 1),
        (&["set", "b", "2"], 1),
        (&["members"], 1),
        (&["state"], 1),
        (&["state", "api-1"], 1),
        (&["get", "api-1", "a"], 1),
        (&["delete", "b"], 1),
        (&["status"], 1),
        (&["wait", "--members", "1"], 1),
    ] {
        let run_with_format = |format: &[&str]| {
            if command[0] == "delete" {
                agent.run_cli_ok(&["set", "b", "2"]);
            }
            agent.run_cli_ok(&[command, format].concat())
        };
        let table = run_with_format(&[]);
        assert!(serde_json::from_str::<Value>(&table).is_err() || command[0] == "get", "{table}");
        // `get` writes the raw value to a pipe, without a trailing newline.
        assert_eq!(run_with_format(&["-o", "table"]).ends_with('\n'), command[0] != "get", "{command:?}");
        assert_eq!(parse_json_lines(&run_with_format(&["--output", "json"])).len(), 1, "{command:?}");
        let json_lines = parse_json_lines(&run_with_format(&["-o", "jsonl"]));
        assert_eq!(json_lines.len(), expected_line_count, "{command:?}");
        assert!(json_lines.iter().all(Value::is_object), "{command:?}");
    }
    assert_eq!(
        parse_json_lines(&agent.run_cli_ok(&["leave", "-o", "jsonl"])),
        [json!({"name": "api-1", "state": "departed"})]
    );
}

#[test]
fn lists_are_arrays_in_json_and_one_element_per_line_in_jsonl() {
    let agent = Agent::start("b", &[]);
    let peers = ["c", "a"].map(|name| Agent::start_with_seed(name, &agent, &[]));
    for agent in peers.iter().chain([&agent]) {
        agent.wait_for_live_members(3);
    }
    let names = |list: &[Value]| list.iter().map(|item| item["name"].clone()).collect::<Vec<_>>();
    for command in ["members", "state"] {
        let array = agent.run_cli_json(&[command]);
        assert_eq!(names(array.as_array().expect("an array")), ["a", "b", "c"], "{command}");
        assert_eq!(
            names(&parse_json_lines(&agent.run_cli_ok(&[command, "-o", "jsonl"]))),
            ["a", "b", "c"],
            "{command}"
        );
    }
    let members = agent.get_json("/v1/members");
    let self_flags: Vec<_> =
        members.as_array().expect("an array").iter().map(|member| &member["self"]).collect();
    assert_eq!(self_flags, [false, true, false]);
    assert_eq!(agent.get_json("/v1/members/a")["self"], false);
}

#[test]
fn agent_prints_only_the_ready_line_on_stdout() {
    let mut command = tidings_command();
    command.env("TIDINGS_LOG", "info").args(["agent", "--name", "a", "--encryption", "off"]);
    command.args(["--listen", "0.0.0.0:0", "--advertise", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    let mut agent = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut ready_line = Vec::new();
    let mut stdout = agent.child.stdout.take().expect("stdout is piped");
    while ready_line.last() != Some(&b'\n') {
        let mut byte = [0];
        stdout.read_exact(&mut byte).expect("the agent says something");
        ready_line.extend(byte);
    }
    let ready: Value = serde_json::from_slice(&ready_line).expect("the line is JSON");
    let fields: Vec<_> = ready.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(fields, ["api", "gossip", "name", "ready"]);
    let address = |field: &str| ready[field].as_str().expect("text").to_owned();
    assert!(
        address("gossip").starts_with("127.0.0.1:"),
        "the advertised address, with the port listened on: {ready}"
    );
    assert!(!address("gossip").ends_with(":0") && !address("api").ends_with(":0"), "{ready}");

    let status = run_tidings(&["status", "-o", "json", "--api", &format!("http://{}", address("api"))]);
    assert_eq!(parse_json_lines(&status.stdout)[0]["gossip"], ready["gossip"]);
    assert_eq!(run_tidings(&["leave", "--api", &address("api")]).exit_code, Some(0));
    let output: CommandOutput = agent.wait_with_output().into();
    let mut remaining_stdout = String::new();
    stdout.read_to_string(&mut remaining_stdout).expect("the agent has ended");
    assert_eq!((output.exit_code, remaining_stdout.as_str()), (Some(0), ""));
    assert!(
        output.stderr.contains("started") && output.stderr.contains("left"),
        "the log is on stderr: {}",
        output.stderr
    );
}

#[test]
fn values_over_http_may_be_any_bytes() {
    let agent = Agent::start("api-1", &[]);
    let put_result = agent.request("PUT", "/v1/kv/@self/raw", b"\xff\0\n").json();
    let entry = agent.get_json("/v1/kv/@self/raw");
    let expected = json!({
        "owner": "api-1", "key": "raw", "value_base64": "/wAK",
        "version": put_result["version"], "generation": put_result["generation"],
    });
    // Only these fields are compared, because later releases may add more.
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(entry[name], *value, "{name}");
    }
    let delete_result = agent.request("DELETE", "/v1/kv/@self/raw", b"").json();
    assert!(delete_result["version"].as_u64() > put_result["version"].as_u64());
}

#[test]
fn wait_exits_with_4_on_timeout() {
    let agent = Agent::start("api-1", &["--seed", "127.0.0.1:1"]);
    for (conditions, expected_message) in [
        (&["--members", "2"][..], "1 live (expected: 2 live)"),
        (&["--key", "nobody/k=v"], "nobody/k does not exist"),
        (&["--members", "1", "--key", "api-1/k=v"], "api-1/k does not exist"),
    ] {
        let output = agent.run_cli(&[&["wait", "--timeout", "100ms"], conditions].concat());
        output.assert_failed(4, expected_message);
        assert_eq!(output.stdout, "");
    }
    let output = agent.run_cli(&["wait", "--members", "2", "--timeout", "100ms", "-o", "json"]);
    output.assert_failed(4, "1 live");
    assert_eq!(parse_json_lines(&output.stdout)[0]["met"], false);
}

#[test]
fn wait_converged_returns_only_after_convergence() {
    let first_agent = Agent::start("first", &[]);
    let second_agent = Agent::start_with_seed("second", &first_agent, &[]);
    for agent in [&first_agent, &second_agent] {
        let stdout = agent.run_cli_ok(&["wait", "--members", "2", "--converged", "--timeout", "20s"]);
        assert!(stdout.starts_with("2 live · converged, after "), "{stdout}");
        assert_eq!(agent.get_json("/v1/status")["converged"], true);
    }
}

#[test]
fn unusable_data_directory_exits_with_1() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let owning_agent = Agent::start("holder", &["--data-dir", path]);
    let try_start = |name: &str| run_failing_agent(&["--name", name, "--data-dir", path]);
    try_start("holder").assert_failed(1, &format!("the data directory {path} is in use by another process"));
    owning_agent.run_cli_ok(&["leave"]);
    drop(owning_agent);
    try_start("other").assert_failed(1, "belongs to a different node, holder");
    let file = dir.path().join("file");
    std::fs::write(&file, "").expect("the directory takes a file");
    run_failing_agent(&["--name", "a", "--data-dir", file.to_str().expect("a path in UTF-8")])
        .assert_failed(1, "cannot use the data directory");
}

#[test]
fn invalid_arguments_exit_with_2() {
    for (args, expected_message) in [
        (&["get"][..], "<KEY>"),
        (&["set", "key-alone"], "<VALUE>"),
        (&["delete"], "<KEY>"),
        (&["members", "--live"], "--live"),
        (&["status", "--api", ""], "--api"),
        (&["wait", "--members", "-1"], "-1"),
        (&["wait", "--converged", "--timeout", ""], "--timeout"),
        (&["demo", "--seconds", "0"], "--seconds"),
        (&["demo", "--seed-number", "x"], "--seed-number"),
        (&["demo", "-o", "xml"], "xml"),
        (&["config"], "show"),
        (&["config", "show", "--nodes", "5"], "--nodes"),
        (&["completions", "tcl"], "tcl"),
        (&["completions"], "<SHELL>"),
        (&["agent", "--name", "a", "--name", "b"], "--name"),
    ] {
        let output = run_tidings(args);
        assert_eq!(output.exit_code, Some(2), "{args:?}: {}", output.stderr);
        assert!(output.stderr.contains(expected_message), "{args:?}: {}", output.stderr);
        assert_eq!(output.stdout, "", "{args:?}");
    }
    let output: CommandOutput = tidings_command()
        .args(["agent", "--name", "a"])
        .env("TIDINGS_LOG", "=,=")
        .output()
        .expect("it runs")
        .into();
    output.assert_failed(2, "TIDINGS_LOG");
}
