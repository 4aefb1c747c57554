//! Tests that the basic client commands succeed, and checks their output as a table and as JSON.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::cli::shell_help::EXPECTED_SUBCOMMANDS;
use crate::harness::{Agent, run_tidings, tidings_command};

/// Returns the field names of a JSON object in alphabetical order.
fn field_names(object: &Value) -> Vec<&str> {
    let mut fields: Vec<_> = object.as_object().expect("an object").keys().map(String::as_str).collect();
    fields.sort_unstable();
    fields
}

#[test]
fn members_command_lists_the_local_node() {
    let agent = Agent::start("api-1", &[]);
    let members = agent.run_cli_json(&["members"]);
    assert_eq!(
        field_names(&members[0]),
        [
            "address",
            "answers",
            "api",
            "generation",
            "heartbeat",
            "keys",
            "max_version",
            "name",
            "phi",
            "place",
            "release",
            "self",
            "since",
            "state"
        ]
    );
    let own_member = &members[0];
    assert_eq!(
        (&own_member["name"], &own_member["state"], &own_member["self"]),
        (&json!("api-1"), &json!("live"), &json!(true))
    );
    assert_eq!(own_member["address"], agent.gossip_address.to_string());
    let table = agent.run_cli_ok(&["members"]);
    assert!(table.starts_with("NAME   STATE  SINCE"), "{table}");
    assert!(table.lines().nth(1).is_some_and(|line| line.ends_with("  this node")), "{table}");
    assert_eq!(table.lines().last(), Some("1 live · 0 unreachable · 0 departed, as seen by api-1"));
    assert!(agent.run_cli_ok(&["members", "-o", "wide"]).contains("  HEARTBEAT  "));
    assert!(!table.contains('\u{1b}'), "no colours in a pipe");
}

#[test]
fn a_key_can_be_set_read_listed_and_deleted() {
    let agent = Agent::start("api-1", &[]);
    let write_result = agent.run_cli_json(&["set", "a/b c", "é"]);
    assert_eq!(field_names(&write_result), ["generation", "key", "owner", "version"]);
    let entry = agent.poll_json_until("/v1/kv/@self/a/b%20c", |entry| entry["at"].is_string());
    let expected = json!({
        "owner": "api-1", "key": "a/b c", "value": "é",
        "version": write_result["version"], "generation": write_result["generation"], "at": entry["at"],
    });
    assert_eq!(entry, expected);
    assert_eq!(agent.run_cli_json(&["get", "@self", "a/b c"]), expected);
    let state = agent.run_cli_json(&["state", "api-1"]);
    assert_eq!(
        field_names(&state[0]),
        ["answers", "entries", "generation", "max_version", "name", "state", "suspected"]
    );
    assert_eq!(state[0]["entries"], json!([expected]));
    assert!(agent.run_cli_ok(&["state"]).ends_with("\n1 key from 1 node, as seen by api-1\n"));
    assert_eq!(agent.run_cli_ok(&["get", "api-1", "a/b c"]), "é");
    assert_eq!(agent.run_cli_ok(&["get", "a/b c"]), "é", "the agent's own node is the usual one");

    let delete_result = agent.run_cli_json(&["delete", "a/b c"]);
    assert!(delete_result["version"].as_u64() > write_result["version"].as_u64());
    assert_eq!(agent.run_cli_json(&["state"])[0]["entries"], json!([]));
}

#[test]
fn a_key_can_have_a_ttl_and_be_ephemeral() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "lease", "7", "--ttl", "1h 30m", "--ephemeral"]);
    let entry = agent.run_cli_json(&["get", "@self", "lease"]);
    assert_eq!(entry["ephemeral"], json!(true));
    let remaining_ms = entry["ttl_ms"].as_u64().expect("it expires");
    assert!(remaining_ms <= 5_400_000 && remaining_ms > 5_000_000, "{remaining_ms}");
    assert_eq!(field_names(&agent.run_cli_json(&["state"])[0]["entries"][0]), field_names(&entry));

    agent.run_cli_ok(&["set", "lease", "7"]);
    assert!(agent.run_cli_json(&["get", "@self", "lease"])["ttl_ms"].is_null());
    agent.run_cli_ok(&["set", "short", "v", "--ttl", "1ms"]);
    agent.run_cli_ok(&["set", "later", "v"]);
    let has_expired = || agent.run_cli_json(&["state"])[0]["entries"].as_array().expect("a list").len() == 2;
    assert!((0..1_000).any(|_| has_expired()), "it has expired");
}

#[test]
fn rejects_invalid_ttl_and_ephemeral_parameters() {
    let agent = Agent::start("api-1", &[]);
    for (query, hint) in [
        ("ttl=5", "30s"),
        ("ttl=soon", "30s"),
        ("ttl=0s", "30s"),
        ("ttl=11years", "30s"),
        ("ephemeral=perhaps", "true or false"),
        ("tll=5s", "`ttl`"),
    ] {
        let problem = agent.request("PUT", &format!("/v1/kv/@self/key?{query}"), b"v").json();
        assert_eq!(
            (&problem["status"], &problem["type"]),
            (&json!(400), &json!("urn:tidings:problem:bad-request"))
        );
        assert!(problem["fix"].as_str().is_some_and(|fix| fix.contains(hint)), "{query}: {problem}");
    }
    assert_eq!(agent.run_cli_json(&["state"])[0]["entries"], json!([]));
}

#[test]
fn a_value_from_stdin_may_be_any_bytes() {
    let agent = Agent::start("api-1", &[]);
    let api = agent.api_address.to_string();
    let mut set_command = tidings_command();
    set_command.args(["set", "raw", "-", "--api", &api]).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut set_process = set_command.spawn().expect("the binary runs");
    set_process.stdin.take().expect("stdin is piped").write_all(b"\xff\0\n").expect("it reads");
    assert!(set_process.wait().expect("it ends").success());

    let entry = agent.run_cli_json(&["get", "@self", "raw"]);
    assert_eq!((&entry["value_base64"], &entry["value"]), (&json!("/wAK"), &Value::Null));
    let get_output =
        tidings_command().args(["get", "@self", "raw", "--api", &api]).output().expect("the binary runs");
    assert_eq!(get_output.stdout, b"\xff\0\n");
    assert!(agent.run_cli_ok(&["state"]).contains("(3 bytes)"));
}

#[test]
fn set_accepts_negative_numbers_and_empty_values() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "n", "-5"]);
    assert_eq!(agent.run_cli_ok(&["get", "@self", "n"]), "-5");
    agent.run_cli_ok(&["set", "o", "", "-o", "jsonl"]);
    assert_eq!(agent.run_cli_ok(&["get", "@self", "o"]), "");
}

#[test]
fn status_reports_all_documented_fields() {
    let agent = Agent::start("api-1", &["--cluster", "blue"]);
    agent.run_cli_ok(&["wait", "--shared"]);
    let status = agent.run_cli_json(&["status"]);
    let expected = [
        "api",
        "blocked_streams",
        "cluster",
        "converged",
        "cut_off",
        "departed",
        "digest",
        "disk",
        "dropped",
        "encrypted",
        "extra_workers",
        "generation",
        "gossip",
        "joined",
        "live",
        "loopback",
        "mode",
        "name",
        "ok",
        "reasons",
        "received",
        "repairs",
        "rounds",
        "seeds",
        "sent",
        "shared",
        "silent",
        "unreachable",
        "uptime_ms",
        "version",
        "warnings",
        "watched",
        "write_limit",
    ];
    assert_eq!(field_names(&status), expected);
    let traffic_fields = ["datagram_bytes", "datagrams", "stream_bytes", "streams"];
    assert_eq!(
        (field_names(&status["sent"]), field_names(&status["received"])),
        (traffic_fields.to_vec(), traffic_fields.to_vec())
    );
    assert_eq!((&status["name"], &status["cluster"]), (&json!("api-1"), &json!("blue")));
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(
        (&status["gossip"], &status["api"]),
        (&json!(agent.gossip_address), &json!(agent.api_address))
    );
    assert_eq!((&status["live"], &status["unreachable"]), (&json!(1), &json!(0)));
    assert_eq!(status["digest"].as_str().map(str::len), Some(16));
    let brief_status = agent.run_cli_ok(&["status"]);
    let verbose_status = agent.run_cli_ok(&["status", "--verbose"]);
    assert!(brief_status.contains("node        api-1 in cluster blue, not encrypted\n"), "{brief_status}");
    assert!(
        !brief_status.contains("digest") && verbose_status.contains("\ndigest      "),
        "{verbose_status}"
    );
}

#[test]
fn jsonl_output_has_one_element_per_line() {
    let agent = Agent::start("api-1", &[]);
    let peer = Agent::start_with_seed("api-2", &agent, &[]);
    peer.wait_for_live_members(2);
    let stdout = peer.run_cli_ok(&["members", "-o", "jsonl"]);
    let members: Vec<_> =
        stdout.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")).collect();
    assert_eq!(
        (&members[0]["name"], &members[1]["name"], members.len()),
        (&json!("api-1"), &json!("api-2"), 2)
    );
    assert_eq!(peer.run_cli_ok(&["status", "-o", "jsonl"]).lines().count(), 1);
}

#[test]
fn json_output_matches_the_http_response_body() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "k", "v"]);
    assert_eq!(agent.run_cli_json(&["state"]), agent.get_json("/v1/kv"));
    assert_eq!(agent.run_cli_json(&["get", "@self", "k"]), agent.get_json("/v1/kv/@self/k"));
    assert_eq!(
        field_names(&agent.run_cli_json(&["members"])[0]),
        field_names(&agent.get_json("/v1/members")[0])
    );
    assert_eq!(field_names(&agent.run_cli_json(&["status"])), field_names(&agent.get_json("/v1/status")));
}

#[test]
fn wait_command_returns_when_all_conditions_hold() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "a/b", "x=y"]);
    let stdout = agent.run_cli_ok(&["wait", "--members", "1", "--key", "api-1/a/b=x=y"]);
    assert!(stdout.starts_with("1 live · api-1/a/b = x=y, after "), "{stdout}");
    agent.run_cli_ok(&["wait", "--key", "api-1/a/b"]);
    let wait_result = agent.run_cli_json(&["wait", "--members", "1"]);
    assert_eq!(field_names(&wait_result), ["after_ms", "conditions", "met"]);
    assert_eq!(wait_result["conditions"], json!([{"asked": "1 live", "holds": true, "found": "1 live"}]));
}

#[test]
fn wait_command_accepts_member_minimums_and_equals_signs_in_keys() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "a=b", "c=d"]);
    let stdout = agent.run_cli_ok(&["wait", "--at-least", "1", "--key", "api-1/a\\=b=c=d"]);
    assert!(stdout.starts_with("1 live · api-1/a=b = c=d, after "), "{stdout}");
    let peer = Agent::start_with_seed("api-2", &agent, &[]);
    peer.run_cli_ok(&["wait", "--at-least", "1", "--members", "2"]);
    agent
        .run_cli(&["wait", "--at-least", "3", "--timeout", "10ms"])
        .assert_failed(4, "live (expected: at least 3 live)");
}

#[test]
fn unreachable_node_makes_status_check_fail() {
    let agent = Agent::start("api-1", &[]);
    let status = agent.run_cli_json(&["status", "--check"]);
    assert_eq!((&status["ok"], &status["reasons"]), (&json!(true), &json!([])));
    let peer = Agent::start_with_seed("api-2", &agent, &[]);
    let _third = Agent::start_with_seed("api-3", &agent, &[]);
    agent.wait_for_live_members(3);
    drop(peer);
    agent.wait_for_live_members(2);
    let output = agent.run_cli(&["status", "--check", "-o", "json"]);
    output.assert_failed(1, "this node has 1 problem");
    let status: Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!((&status["ok"], &status["warnings"]), (&json!(false), &json!([])));
    let reason = status["reasons"][0].as_str().expect("text");
    assert_eq!(reason, "1 node unreachable (api-2): run `tidings why api-2` to find out why");
    assert_eq!(agent.run_cli(&["status"]).exit_code, Some(0), "it tells, and does not judge");
}

#[test]
fn live_filter_omits_keys_of_departed_and_unreachable_nodes() {
    let agent = Agent::start("api-1", &[]);
    let [departed, crashed] = ["api-2", "api-3"].map(|name| Agent::start_with_seed(name, &agent, &[]));
    for owner in [&agent, &departed, &crashed] {
        owner.run_cli_ok(&["set", "service/web", &owner.name]);
        agent.wait_for_key(&format!("{0}/service/web={0}", owner.name));
    }
    departed.run_cli_ok(&["leave"]);
    // So far, the node that is about to crash may be the only one that knows of the departure.
    agent.poll_json_until("/v1/status", |status| status["departed"] == 1);
    drop(crashed);
    agent.poll_json_until("/v1/status", |status| {
        (&status["departed"], &status["unreachable"]) == (&json!(1), &json!(1))
    });
    let fetch_states = |query: &str| -> Vec<_> {
        let nodes = agent.get_json(&format!("/v1/kv{query}"));
        let nodes = nodes.as_array().expect("a list").iter();
        nodes.map(|node| (node["name"].clone(), node["state"].clone())).collect()
    };
    let expected_states = [("api-1", "live"), ("api-2", "departed"), ("api-3", "unreachable")];
    assert_eq!(fetch_states(""), expected_states.map(|(name, state)| (json!(name), json!(state))));
    assert_eq!(fetch_states("?live=true&prefix=service/"), [(json!("api-1"), json!("live"))]);
    let table = agent.run_cli_ok(&["state", "--live"]);
    assert!(table.contains("api-1") && !table.contains("api-2") && !table.contains("api-3"), "{table}");
    assert!(
        agent
            .run_cli_ok(&["state"])
            .lines()
            .any(|line| line.starts_with("api-3") && line.ends_with("(owner unreachable)"))
    );
}

#[test]
fn api_flag_overrides_the_environment_variable() {
    let agent = Agent::start("api-1", &[]);
    let run_with_api_variable =
        |address: &str| tidings_command().arg("members").env("TIDINGS_API", address).output();
    assert!(run_with_api_variable(&agent.api_address.to_string()).expect("the binary runs").status.success());
    assert!(
        run_with_api_variable(&format!("http://{}", agent.api_address))
            .expect("the binary runs")
            .status
            .success()
    );
    assert!(
        run_with_api_variable(&format!("\"{}\"\r\n", agent.api_address))
            .expect("the binary runs")
            .status
            .success()
    );
    let flag_output = tidings_command()
        .args(["members", "--api", &agent.api_address.to_string()])
        .env("TIDINGS_API", "nowhere")
        .output();
    assert!(flag_output.expect("the binary runs").status.success());
}

#[test]
fn command_exits_quietly_on_a_broken_pipe() {
    let agent = Agent::start("api-1", &[]);
    for command in [&["members"][..], &["status", "-o", "json"], &["state", "-o", "jsonl"]] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let api = agent.api_address.to_string();
        let output = tidings_command()
            .args(command)
            .args(["--api", &api])
            .stdout(writer)
            .output()
            .expect("the binary runs");
        assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]), "{command:?}");
    }
}

#[test]
fn cli_prints_the_version_and_help_for_every_command() {
    let help = run_tidings(&["--help"]);
    assert_eq!(help.exit_code, Some(0));
    for command in EXPECTED_SUBCOMMANDS {
        assert!(help.stdout.contains(&format!("\n  {command} ")), "{command} in {}", help.stdout);
        assert_eq!(run_tidings(&[command, "--help"]).exit_code, Some(0), "{command}");
    }
    assert_eq!(run_tidings(&["--version"]).stdout, format!("tidings {}\n", env!("CARGO_PKG_VERSION")));
}
