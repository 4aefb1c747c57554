//! Tests `tidings join` and `tidings reload`, which change a running agent.

mod open_reads;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, reserve_address, run_tidings};

/// Writes a file that only its owner may read, and returns its path.
fn write_file(dir: &TempDir, name: &str, text: &str) -> String {
    let path = dir.path().join(name);
    fs::write(&path, text).expect("the file is written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
    path.to_str().expect("a path in UTF-8").to_owned()
}

fn write_key_file(dir: &TempDir, name: &str) -> String {
    write_file(dir, name, &run_tidings(&["keyring", "generate"]).stdout)
}

fn address_of(agent: &Agent) -> String {
    agent.gossip_address.to_string()
}

/// Asserts that `agent` joins through none of the addresses, each with the given outcome.
#[track_caller]
fn assert_join_fails(agent: &Agent, cases: &[(String, &str)]) {
    let mut args = vec!["join", "-o", "json"];
    args.extend(cases.iter().map(|(address, _)| address.as_str()));
    let output = agent.run_cli(&args);
    output.assert_failed(1, "did not join");
    let body: Value = serde_json::from_str(&output.stdout).expect("JSON");
    for (index, (_, outcome)) in cases.iter().enumerate() {
        assert_eq!(body["attempts"][index]["outcome"], *outcome, "{body}");
    }
}

#[test]
fn join_merges_two_running_clusters_in_every_gossip_mode() {
    for mode in ["push-pull", "push", "pull"] {
        let args = ["--mode", mode];
        let ann = Agent::start("ann", &args);
        let bob = Agent::start_with_seed("bob", &ann, &args);
        let cat = Agent::start("cat", &args);
        let dan = Agent::start_with_seed("dan", &cat, &args);
        bob.wait_for_live_members(2);
        cat.wait_for_live_members(2);
        dan.run_cli_ok(&["set", "color", "green"]);
        let list = format!("\u{feff}{}, LocalHost:{}\r\n", bob.gossip_address, cat.gossip_address.port());
        let output = bob.run_cli_ok(&["join", &list]);
        assert!(output.contains("this node itself") && output.contains("joined cat"), "{output}");
        ann.wait_for_key("dan/color=green");
        dan.wait_for_live_members(4);
        assert_eq!(bob.run_cli_json(&["join", &address_of(&cat)])["attempts"][0]["node"], "cat");
    }
}

#[test]
fn failed_join_gives_each_cause_and_changes_nothing() {
    let dir = TempDir::new().expect("a directory");
    let ann = Agent::start("ann", &[]);
    let foreign = Agent::start("bob", &["--cluster", "another"]);
    let encrypted = Agent::start("cat", &["--key-file", &write_key_file(&dir, "key")]);
    let namesake = Agent::start("ann", &[]);
    let namesake_peer = Agent::start_with_seed("dan", &namesake, &[]);
    namesake_peer.wait_for_live_members(2);
    let cases = [
        (address_of(&ann), "self"),
        (address_of(&foreign), "ignored"),
        (address_of(&encrypted), "unknown-key"),
        (address_of(&namesake), "name-taken"),
        (address_of(&namesake_peer), "name-taken"),
        (reserve_address().to_string(), "no-answer"),
        (format!("[::1]:{}", reserve_address().port()), "other-ip-version"),
    ];
    assert_join_fails(&ann, &cases);
    ann.get_json("/readyz");
    ann.wait_for_live_members(1);
    namesake.wait_for_live_members(2);

    let fixed = Agent::start("eve", &["--neighbour", &reserve_address().to_string()]);
    assert_join_fails(&fixed, &[(address_of(&ann), "fixed-neighbours")]);
}

#[test]
fn join_recognises_itself_behind_another_address() {
    let dir = TempDir::new().expect("a directory");
    let key_file = write_key_file(&dir, "key");
    for key_args in [&[][..], &["--key-file", &key_file]] {
        let listen = reserve_address().to_string();
        let advertise = reserve_address().to_string();
        let ann =
            Agent::start("ann", &[&["--listen", &listen, "--advertise", &advertise], key_args].concat());
        assert_join_fails(&ann, &[(listen, "self")]);
    }
}

#[test]
fn encrypted_join_outlasts_a_restart_with_a_data_directory() {
    let dir = TempDir::new().expect("a directory");
    let key_file = write_key_file(&dir, "key");
    let data_dir = dir.path().join("data");
    let args = ["--key-file", &key_file, "--data-dir", data_dir.to_str().expect("a path in UTF-8")];
    let ann = Agent::start("ann", &args[..2]);
    let mut bob = Agent::start("bob", &args);
    bob.run_cli_ok(&["join", &address_of(&ann)]);
    bob.run_cli_ok(&["leave"]);
    bob.wait_for_exit();
    Agent::start("bob", &args).wait_for_live_members(2);
}

#[test]
fn join_rejects_invalid_requests() {
    let ann = Agent::start("ann", &[]);
    ann.run_cli(&["join", "127.0.0.1:0"]).assert_failed(1, "invalid address");
    ann.run_cli(&["join", ","]).assert_failed(1, "give 1 to 32 addresses");
    ann.run_cli(&["join", &vec![address_of(&ann); 33].join(",")]).assert_failed(1, "33 addresses");
    ann.request("POST", "/v1/join", b"text").assert_problem_json(400, "bad-request");
}

#[test]
fn join_and_reload_need_write_access() {
    let dir = TempDir::new().expect("a directory");
    let token_file = write_file(&dir, "token", "a-token-0123456789-abcdef");
    let ann = Agent::start("ann", &["--api-token-file", &token_file]);
    for path in ["/v1/join", "/v1/reload"] {
        ann.request("POST", path, b"").assert_problem_json(401, "no-token");
    }
    assert!(ann.run_cli_ok(&["reload", "--api-token-file", &token_file]).contains("nothing changed"));
}

#[test]
fn reload_reports_what_changed_and_what_needs_a_restart() {
    let dir = TempDir::new().expect("a directory");
    let ann = Agent::start("ann", &["--config", &write_file(&dir, "tidings.toml", "")]);
    write_file(&dir, "tidings.toml", &format!("patience = 9\nneighbour = [\"{}\"]", reserve_address()));
    let report = ann.run_cli_json(&["reload"]);
    assert_eq!(report["changed"], json!(["patience"]));
    assert_eq!(report["needs_restart"], json!(["neighbour"]));
    let output = ann.run_cli_ok(&["reload"]);
    assert!(
        output.contains("nothing changed") && output.contains("restart the agent: neighbour"),
        "{output}"
    );
}

#[test]
fn reload_reports_an_invalid_file_and_applies_nothing() {
    let dir = TempDir::new().expect("a directory");
    let key_file = write_key_file(&dir, "key");
    let bob_key_file = write_file(&dir, "copy", &fs::read_to_string(&key_file).expect("the key"));
    let ann =
        Agent::start("ann", &["--key-file", &key_file, "--config", &write_file(&dir, "tidings.toml", "")]);
    let bob = Agent::start_with_seed("bob", &ann, &["--key-file", &bob_key_file]);
    bob.wait_for_live_members(2);

    write_file(&dir, "tidings.toml", "patience = \"much\"");
    ann.run_cli(&["reload"]).assert_failed(1, "tidings.toml");
    write_file(&dir, "tidings.toml", "[requests]\nallow = [\"*\"]");
    write_file(&dir, "key", "not a key");
    ann.request("POST", "/v1/reload", b"").assert_problem_json(409, "reload-failed");
    bob.request("PUT", "/v1/kv/ann/color?wait=20s", b"green").assert_problem_json(403, "refused");
}

#[test]
fn failed_reload_is_a_problem_until_a_reload_succeeds() {
    let dir = TempDir::new().expect("a directory");
    let ann = Agent::start("ann", &["--config", &write_file(&dir, "tidings.toml", "")]);
    write_file(&dir, "tidings.toml", "patiense = 9");
    ann.signal("HUP");
    // The web page shows the status's `warnings`.
    ann.poll_json_until("/v1/status", |status| {
        status["warnings"].to_string().contains("the last reload failed")
    });
    ann.run_cli(&["status", "--check"]).assert_failed(1, "did you mean patience?");

    write_file(&dir, "tidings.toml", "patience = \"much\"");
    ann.run_cli(&["reload"]).assert_failed(1, "much");
    let check = ann.run_cli(&["status", "--check"]);
    check.assert_failed(1, "this node has 1 problem");
    check.assert_failed(1, "much");

    write_file(&dir, "tidings.toml", "patience = 9");
    ann.run_cli_ok(&["reload"]);
    ann.run_cli_ok(&["status", "--check"]);
}
