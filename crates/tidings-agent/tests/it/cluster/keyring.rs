//! Tests gossip encryption, and the management of keys in a running cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Agent, http_request, run_failing_agent, run_tidings, wait_for_log};

/// Writes a key file that only its owner may read, and returns its path. Each agent needs its own file.
pub(crate) fn write_key_file(dir: &TempDir, name: &str, keys: &[&str]) -> String {
    let path = dir.path().join(name);
    fs::write(&path, keys.join("\n")).expect("the file is written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
    path.to_str().expect("a path in UTF-8").to_owned()
}

fn key_lockout_message(nodes: &str) -> String {
    format!("this change would lock out nodes that lack the required encryption key: {nodes}")
}

pub(crate) fn generate_key() -> String {
    let output = run_tidings(&["keyring", "generate"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    output.stdout.trim().to_owned()
}

/// A guard that sets a flag on drop, so that a background thread that polls the flag stops even if an
/// assertion fails.
struct SetFlagOnDrop<'a>(&'a AtomicBool);

impl Drop for SetFlagOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Returns the fingerprints of the encryption keys of `node`, as known to `agent`. The first one belongs to
/// the key that `node` encrypts with.
fn key_fingerprints(agent: &Agent, node: &str) -> Vec<String> {
    let keyrings = agent.run_cli_json(&["keyring", "list"]);
    let keyrings = keyrings.as_array().expect("an array");
    let keyring = keyrings.iter().find(|keyring| keyring["node"] == node).expect("the node is there");
    let keys = keyring["keys"].as_array().expect("an array").iter();
    keys.map(|key| key.as_str().expect("a text").to_owned()).collect()
}

/// Waits until `agent` knows that every node's key fingerprints satisfy `condition`. Under load, that takes
/// several rounds.
fn wait_for_all_keyrings(agent: &Agent, condition: impl Fn(&[Value]) -> bool) {
    agent.poll_json_until("/v1/keyring", |keyrings| {
        let keyrings = keyrings.as_array().expect("an array").iter();
        keyrings.map(|keyring| keyring["keys"].as_array().expect("an array")).all(|keys| condition(keys))
    });
}

/// Ten agents write continuously while the cluster's encryption key is rotated. No write may be lost, and no
/// node may be declared unreachable.
#[test]
fn key_rotation_under_load_loses_no_writes_and_no_members() {
    let dir = TempDir::new().expect("a directory");
    let old_key = generate_key();
    let new_key = generate_key();
    // The writer uses much of the CPU, so a short interval could make a starved agent look unreachable.
    let slow_gossip_flags = ["--interval", "1s", "--key-file"];
    let first_agent = Agent::start(
        "api-0",
        &[&slow_gossip_flags[..], &[&write_key_file(&dir, "api-0", &[&old_key])]].concat(),
    );
    let mut agents = vec![first_agent];
    for number in 1..10 {
        let name = format!("api-{number}");
        let key_file = write_key_file(&dir, &name, &[&old_key]);
        agents.push(Agent::start_with_seed(
            &name,
            &agents[0],
            &[&slow_gossip_flags[..], &[&key_file]].concat(),
        ));
    }
    for agent in &agents {
        agent.wait_for_live_members(10);
    }
    assert_eq!(agents[3].run_cli_json(&["status"])["encrypted"], true);
    let new_key_file = write_key_file(&dir, "new", &[&new_key]);

    let should_stop = AtomicBool::new(false);
    let write_count: u32 = std::thread::scope(|scope| {
        let stop_writer = SetFlagOnDrop(&should_stop);
        let writer = scope.spawn(|| {
            let mut write_count = 0;
            while !should_stop.load(Ordering::SeqCst) {
                write_count += 1;
                for agent in &agents {
                    let response =
                        agent.request("PUT", "/v1/kv/@self/count", write_count.to_string().as_bytes());
                    assert_eq!(response.status, 200, "{}", response.body);
                }
            }
            write_count
        });
        let old_fingerprints = key_fingerprints(&agents[0], "api-7");
        assert_eq!(old_fingerprints.len(), 1);
        agents[2].run_cli_ok(&["keyring", "install", &new_key_file]);
        wait_for_all_keyrings(&agents[4], |keys| keys.len() == 2);
        agents[4]
            .run_cli(&["keyring", "remove", &old_fingerprints[0]])
            .assert_failed(1, &key_lockout_message("api-0, api-1"));
        wait_for_all_keyrings(&agents[6], |keys| keys.len() == 2);
        agents[6].run_cli_ok(&["keyring", "use", &new_key_file]);
        wait_for_all_keyrings(&agents[8], |keys| keys[0] != old_fingerprints[0].as_str());
        agents[8].run_cli_ok(&["keyring", "remove", &old_fingerprints[0]]);
        drop(stop_writer);
        writer.join().expect("it wrote")
    });
    for agent in &agents {
        for owner in &agents {
            agent.wait_for_key(&format!("{}/count={write_count}", owner.name));
        }
        let status = agent.run_cli_json(&["status"]);
        assert_eq!((&status["live"], &status["ok"]), (&Value::from(10), &Value::from(true)), "{status}");
        let metrics = agent.request("GET", "/metrics", b"").body;
        for cause in ["silence", "unanswered attempts"] {
            let zero_convictions = format!("tidings_convictions_total{{cause=\"{cause}\"}} 0");
            assert!(metrics.lines().any(|line| line == zero_convictions), "{}: {metrics}", agent.name);
        }
        let saved_keys = fs::read_to_string(dir.path().join(&agent.name)).expect("a key file");
        assert!(saved_keys.contains(&new_key) && !saved_keys.contains(&old_key));
    }
}

/// Encryption is enabled in two steps: nodes first accept both encrypted and plaintext messages, and then
/// require encryption.
#[test]
fn encryption_can_be_enabled_in_a_running_cluster() {
    let dir = TempDir::new().expect("a directory");
    let key_file = write_key_file(&dir, "keys", &[&generate_key()]);
    let plaintext_agent = Agent::start("plain", &[]);
    let config_path = dir.path().join("agent.toml");
    let write_config = |encryption: &str| {
        let text = format!("key_file = \"{key_file}\"\nencryption = \"{encryption}\"\n");
        fs::write(&config_path, text).expect("the file is written");
    };
    write_config("Accept");
    let log_path = dir.path().join("log");
    let seed = plaintext_agent.gossip_address.to_string();
    let path = config_path.to_str().expect("a path");
    let accepting_agent = Agent::start_with_log_file("both", &["--config", path, "--seed", &seed], &log_path);
    for agent in [&plaintext_agent, &accepting_agent] {
        agent.wait_for_live_members(2);
    }
    let status = accepting_agent.run_cli_json(&["status"]);
    assert_eq!(
        (&status["encrypted"], &status["unencrypted"][0]),
        (&Value::from(false), &Value::from("plain"))
    );
    assert!(accepting_agent.run_cli_ok(&["status"]).contains("gossip with plain is not encrypted"));

    write_config("on");
    accepting_agent.signal("HUP");
    wait_for_log(&log_path, &[&key_lockout_message("plain")]);
    assert_eq!(accepting_agent.run_cli_json(&["status"])["encrypted"], false);
    plaintext_agent.run_cli_ok(&["leave"]);
    accepting_agent.run_cli_ok(&["wait", "--members", "1"]);
    accepting_agent.signal("HUP");
    wait_for_log(&log_path, &["encryption changed"]);
    assert_eq!(accepting_agent.run_cli_json(&["status"])["encrypted"], true);
}

#[test]
fn keyring_errors_are_reported_and_listings_reveal_no_keys() {
    let dir = TempDir::new().expect("a directory");
    let invalid_key_file = write_key_file(&dir, "wrong", &["not a key at all"]);
    let output = run_failing_agent(&["--key-file", &invalid_key_file]);
    output.assert_failed(1, "line 1 is not a valid encryption key: the text is not base64");
    run_failing_agent(&["--key-file", "/no/such/file"])
        .assert_failed(1, "cannot use the key file /no/such/file");

    let plaintext_agent = Agent::start("plain", &[]);
    let key_file = write_key_file(&dir, "key", &[&generate_key()]);
    plaintext_agent
        .run_cli(&["keyring", "install", &key_file])
        .assert_failed(1, "this node has no encryption keys");
    plaintext_agent
        .run_cli(&["keyring", "install", &invalid_key_file])
        .assert_failed(1, "this node has no encryption keys");
    plaintext_agent
        .run_cli(&["keyring", "use", "no-such-file"])
        .assert_failed(2, "cannot read encryption keys from no-such-file");

    // Other machines could use this API without a token, so it changes keys only for a client that has one.
    let exposed_agent =
        Agent::start("open", &["--api", "0.0.0.0:0", "--api-token-for", "none", "--key-file", &key_file]);
    let api = format!("127.0.0.1:{}", exposed_agent.api_address.port());
    http_request(api.parse().unwrap(), "PUT /v1/keyring HTTP/1.1", &["Host: localhost"], b"")
        .assert_problem_json(403, "no-current-key");
    let list_output = run_tidings(&["keyring", "list", "--api", &api]);
    assert_eq!(list_output.exit_code, Some(0), "{}", list_output.stderr);
    assert!(!list_output.stdout.contains(fs::read_to_string(&key_file).expect("a key").trim()));
}

/// A node that cannot write its key file is reported, but still uses the new encryption key. Once the file is
/// writable again, the node saves the next keyring change.
#[test]
fn keyring_command_reports_an_unwritable_key_file() {
    let dir = TempDir::new().expect("a directory");
    let old_key = generate_key();
    let new_key = generate_key();
    let first_agent = Agent::start("first", &["--key-file", &write_key_file(&dir, "first", &[&old_key])]);
    let key_file = write_key_file(&dir, "stuck", &[&old_key]);
    let stuck_agent = Agent::start_with_seed("stuck", &first_agent, &["--key-file", &key_file]);
    first_agent.wait_for_live_members(2);
    // A directory blocks the path of the temporary key file. Unlike file permissions, this also works as
    // root.
    let obstacle = dir.path().join("stuck.new");
    fs::create_dir(&obstacle).expect("the directory is created");
    let new_key_file = write_key_file(&dir, "new", &[&new_key]);
    let output = first_agent.run_cli(&["keyring", "install", &new_key_file]);
    output.assert_failed(
        1,
        "keys were changed, but these nodes cannot save the change to their key file: stuck\n",
    );
    assert!(
        first_agent.run_cli_ok(&["keyring", "list"]).ends_with("\nnot saved to the key file on: stuck\n")
    );
    assert!(stuck_agent.run_cli_ok(&["status"]).contains("cannot write the key file"));
    assert_eq!(key_fingerprints(&first_agent, "stuck").len(), 2);
    assert!(!fs::read_to_string(&key_file).expect("a key file").contains(&new_key));

    fs::remove_dir(&obstacle).expect("it is empty");
    first_agent.run_cli_ok(&["keyring", "install", &new_key_file]);
    first_agent.run_cli_ok(&["keyring", "use", &new_key_file]);
    assert!(fs::read_to_string(&key_file).expect("a key file").contains(&new_key));
    assert!(!stuck_agent.run_cli_ok(&["status"]).contains("the key file"));
}

/// The encryption keys are rotated while a node is down. When the node returns, its status names the key that
/// it lacks. So does the status of a node that has no keys at all.
#[test]
fn node_reports_the_missing_key_after_a_missed_rotation() {
    let dir = TempDir::new().expect("a directory");
    let old_key = generate_key();
    let remaining_agent = Agent::start("stays", &["--key-file", &write_key_file(&dir, "stays", &[&old_key])]);
    let key_file = write_key_file(&dir, "away", &[&old_key]);
    let absent_agent = Agent::start_with_seed("away", &remaining_agent, &["--key-file", &key_file]);
    remaining_agent.wait_for_live_members(2);
    drop(absent_agent);
    remaining_agent.wait_for_live_members(1);
    let new_key_file = write_key_file(&dir, "new", &[&generate_key()]);
    let old_fingerprint = key_fingerprints(&remaining_agent, "stays").remove(0);
    remaining_agent.run_cli_ok(&["keyring", "install", &new_key_file]);
    remaining_agent
        .run_cli(&["keyring", "use", &new_key_file])
        .assert_failed(1, &key_lockout_message("away"));
    remaining_agent.run_cli_ok(&["keyring", "use", &new_key_file, "--force"]);
    remaining_agent.run_cli_ok(&["keyring", "remove", &old_fingerprint, "--force"]);
    let active_fingerprint = key_fingerprints(&remaining_agent, "stays").remove(0);

    let returned_agent = Agent::start_with_seed("away", &remaining_agent, &["--key-file", &key_file]);
    let plaintext_agent = Agent::start_with_seed("plain", &remaining_agent, &[]);
    for (agent, expected_warning) in [
        (
            &returned_agent,
            format!(
                "other nodes use an encryption key that this node does not have \
                 (their fingerprint: {active_fingerprint}; this node's: {old_fingerprint})"
            ),
        ),
        (
            &plaintext_agent,
            format!(
                "this node has no encryption key: start this node with a copy of their key file \
                 (fingerprint of their encryption key: {active_fingerprint})"
            ),
        ),
    ] {
        let is_expected =
            |warning: &Value| warning.as_str().is_some_and(|warning| warning.contains(&expected_warning));
        agent.poll_json_until("/v1/status", |status| {
            status["warnings"].as_array().is_some_and(|warnings| warnings.iter().any(is_expected))
        });
    }
    assert_eq!(remaining_agent.run_cli_json(&["status"])["live"], 1);
}

/// `tidings keyring use` must refuse to switch to an encryption key that a departed node lacks. An agent
/// leaves the cluster whenever its machine reboots, so a departed node is likely to return.
#[test]
fn key_rotation_does_not_lock_out_a_departed_node() {
    let dir = TempDir::new().expect("a directory");
    let old_key = generate_key();
    let first_agent = Agent::start("api-1", &["--key-file", &write_key_file(&dir, "api-1", &[&old_key])]);
    let second_key_file = write_key_file(&dir, "api-2", &[&old_key]);
    let mut second_agent = Agent::start_with_seed("api-2", &first_agent, &["--key-file", &second_key_file]);
    first_agent.wait_for_live_members(2);
    second_agent.signal("TERM");
    second_agent.wait_for_exit();
    first_agent.poll_json_until("/v1/status", |status| status["live"] == 1);

    let new_key_file = write_key_file(&dir, "new", &[&generate_key()]);
    first_agent.run_cli_ok(&["keyring", "install", &new_key_file]);
    first_agent.run_cli(&["keyring", "use", &new_key_file]).assert_failed(1, &key_lockout_message("api-2"));
    let new_fingerprint = key_fingerprints(&first_agent, "api-1").pop().expect("the new key");
    let headers =
        ["Host: localhost", &format!("Tidings-Key: {}", fs::read_to_string(&new_key_file).unwrap().trim())];
    http_request(
        first_agent.api_address,
        &format!("PUT /v1/keyring/{new_fingerprint} HTTP/1.1"),
        &headers,
        b"",
    )
    .assert_problem_json(409, "locked-out");

    let second_agent = Agent::start_with_seed("api-2", &first_agent, &["--key-file", &second_key_file]);
    wait_for_all_keyrings(&first_agent, |keys| keys.len() == 2);
    first_agent.run_cli_ok(&["keyring", "use", &new_key_file]);
    assert_eq!(key_fingerprints(&second_agent, "api-2")[0], new_fingerprint);
}
