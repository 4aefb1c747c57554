//! Tests that the log records membership changes, as text and as JSON.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Agent, tidings_command, wait_for_log};

#[test]
fn logs_each_membership_change() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("api-1", &[], &log_path);
    let departed = Agent::start_with_seed("api-2", &agent, &[]);
    let crashed = Agent::start_with_seed("api-3", &agent, &[]);
    agent.wait_for_live_members(3);
    departed.run_cli_ok(&["leave"]);
    drop(crashed);
    agent.wait_for_live_members(1);
    let _restarted = Agent::start_with_seed("api-3", &agent, &[]);
    let expected_lines = [
        "a node is live node=api-2",
        "a node departed (left the cluster gracefully) node=api-2",
        "a node is unreachable node=api-3 phi=",
        "a node is live again node=api-3 away_s=",
    ];
    let log = wait_for_log(&log_path, &expected_lines);
    assert_eq!(log.matches("a node is unreachable").count(), 1, "{log}");
}

#[test]
fn json_log_format_writes_one_object_per_line() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let script = format!("TIDINGS_LOG=info exec \"$0\" \"$@\" 2>{}", log_path.display());
    let agent = Agent::start_via_shell(&script, "api-1", &["--log-format", "json"]);
    let _peer = Agent::start_with_seed("api-2", &agent, &[]);
    let log = wait_for_log(&log_path, &["a node is live"]);
    let records = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let live_nodes =
        records.filter(|record| record["message"] == "a node is live").map(|record| record["node"].clone());
    assert_eq!(live_nodes.collect::<Vec<_>>(), ["api-2"]);
}

#[test]
fn json_log_has_fatal_errors_and_warnings_about_settings_at_any_level() {
    let dir = TempDir::new().expect("a directory");
    let config = dir.path().join("agent.toml");
    let run = |settings: &str, flags: &[&str], exit_code| -> Vec<Value> {
        std::fs::write(&config, settings).expect("the file is written");
        let mut command = tidings_command();
        command.args(["agent", "--name", "ann", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
        command.args(flags).arg("--config").arg(&config).env("TIDINGS_LOG", "off").current_dir(dir.path());
        let output = command.output().expect("the binary runs");
        let log = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(exit_code), "{log}");
        log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    let assert_record = |record: &Value, level: &str, text: &str| {
        assert_eq!(record["level"], level);
        assert!(record["message"].as_str().is_some_and(|message| message.contains(text)), "{record}");
        assert!(record["timestamp"].is_string(), "{record}");
        assert_eq!(record["fix"].is_string(), level == "ERROR", "{record}");
    };

    let records = run("log_format = 'json'\nforget_after = '1M'\nkey_file = 'absent'", &[], 1);
    assert_eq!(records.len(), 2);
    assert_record(&records[0], "WARN", "forget_after");
    assert_record(&records[1], "ERROR", "absent");
    for (settings, flags, text) in [
        ("patiense = 9", &["--log-format", "json"][..], "unknown setting"),
        ("patience = 'much'\nlog_format = 'json'", &[], "invalid value"),
        ("log_format = 'json' # for the collector\nseed = [", &[], "invalid TOML"),
    ] {
        assert_record(&run(settings, flags, 2)[0], "ERROR", text);
    }
}
