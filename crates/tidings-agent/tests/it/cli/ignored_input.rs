//! Tests that input which cannot take effect is refused or reported, and is never silently misread.

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use crate::cluster::keyring::{generate_key, write_key_file};
use crate::harness::{Agent, CommandOutput, run_failing_agent, run_tidings, tidings_command, wait_for_log};
use crate::process::resilience::metric_value;

#[test]
fn encryption_without_a_key_is_refused_and_its_absence_is_shown() {
    for mode in ["on", "accept"] {
        run_failing_agent(&["--name", "a", "--encryption", mode]).assert_failed(2, "key_file is not set");
    }
    let settings = run_tidings(&["config", "show", "--name", "a", "-o", "json"]).stdout;
    assert!(settings.contains(r#"{"key":"encryption","value":"off","from":"default"}"#), "{settings}");
    assert!(Agent::start("a", &[]).run_cli_ok(&["status"]).contains(", not encrypted\n"));
    let report = run_tidings(&["doctor", "--name", "a", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    assert!(report.stdout.contains(", not encrypted\n"), "{}", report.stdout);
}

#[test]
fn a_setting_that_needs_another_causes_a_warning() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("secret"), tidings::config::random_key().unwrap()).unwrap();
    let warnings = |flags: &str| {
        let args: Vec<_> = "config show --name a".split(' ').chain(flags.split(' ')).collect();
        let mut command = tidings_command();
        command.current_dir(dir.path());
        let output =
            CommandOutput::from(command.env("TIDINGS_ENCRYPTION", "off").args(args).output().unwrap());
        assert_eq!(output.exit_code, Some(0), "{flags}: {}", output.stderr);
        output.stderr
    };
    for (flags, expected, remedy) in [
        ("--key-file secret", "traffic is not encrypted", ("--encryption off", "--encryption on")),
        ("--api-token-for writes", "without api_token_file", ("--ui on", "--api-token-file secret")),
        ("--api-host a", "without a TCP address", ("--api unix:/a", "--api 127.0.0.1:1")),
        ("--renamed-from b", "without data_dir", ("--data-dir off", "--data-dir a")),
        ("--leave-on-terminate off", "without data_dir", ("--data-dir off", "--data-dir a")),
        ("--ready-alone-after 5s", "without seed", ("--data-dir off", "--seed a")),
        ("--rumor-datagrams 9", "while rumors is off", ("--rumors off", "--rumors ring")),
        ("--topic-keys 9", "only 8 takes effect", ("--max-keys 16", "--max-keys 18")),
        ("--topic-bytes 1MiB", "only 512KiB takes effect", ("--max-bytes 1MiB", "--max-bytes 2MiB")),
        ("--forget-after 6s", "nodes are kept for 1m", ("--interval 1s", "--interval 100ms")),
        #[cfg(feature = "consul")]
        ("--consul-datacenter a", "without consul", ("--consul off", "--consul 127.0.0.1:1")),
        #[cfg(feature = "cassandra")]
        ("--cassandra-cluster a", "without cassandra_seed", ("--ui on", "--cassandra-seed a")),
    ] {
        let (ineffective, effective) = remedy;
        assert!(warnings(&format!("{flags} {ineffective}")).contains(expected), "{flags}");
        assert_eq!(warnings(&format!("{flags} {effective}")), "", "{flags}");
    }
}

#[test]
fn tags_are_published_as_written() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("tidings.toml");
    let config = "[[service]]\nname = 'web'\nport = 1\n[service.tags]\nversion = 1.10\ncheck = 'tcp://:1'\n";
    fs::write(&path, config).unwrap();
    let agent = Agent::start("a", &["--config", path.to_str().unwrap()]);
    assert_eq!(agent.run_cli_ok(&["pick", "web", "--tag", "version=1.10"]), "127.0.0.1:1\n");
    let report = agent.run_cli_ok(&["reload"]);
    assert!(report.contains("warning: `check` at") && report.contains("toml:6 is only a tag"), "{report}");

    let response = agent.request("PUT", "/v1/services/db/1", br#"{"port": 2, "tags": {"version": 1.10}}"#);
    assert_eq!(response.json()["tags"], json!({"version": "1.10"}));
    let args = ["service", "register", "db", "--address", ":3", "--tag", "primary"];
    assert_eq!(agent.run_cli_json(&args)["tags"], json!({"primary": ""}));
    assert_eq!(agent.get_json("/v1/services/db/pick?tag=primary")["port"], 3);
}

#[test]
fn a_reload_that_locks_the_node_out_says_so() {
    let dir = TempDir::new().unwrap();
    let [old_key, new_key] = [generate_key(), generate_key()];
    let ann = Agent::start("ann", &["--key-file", &write_key_file(&dir, "ann", &[&new_key])]);
    let bob = Agent::start_with_seed("bob", &ann, &["--key-file", &write_key_file(&dir, "bob", &[&new_key])]);
    bob.run_cli_ok(&["wait", "--members", "2"]);

    // This file is in UTF-16, as PowerShell writes it.
    let text = format!("\u{feff}{new_key}\r\n{old_key}\r\n");
    fs::write(dir.path().join("bob"), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .unwrap();
    let report = bob.run_cli_json(&["reload"]);
    assert_eq!([&report["changed"], &report["warnings"]], [&json!(["key_file"]), &json!([])]);

    write_key_file(&dir, "bob", &[&old_key]);
    let report = bob.run_cli_ok(&["reload"]);
    assert!(report.contains("this node can no longer communicate with ann"), "{report}");
}

#[test]
fn a_full_node_reports_a_problem() {
    for (limit, value, setting) in
        [("--max-keys=10", "1", "max_keys"), ("--max-bytes=1000", &*"v".repeat(95), "max_bytes")]
    {
        let dir = TempDir::new().unwrap();
        let log = dir.path().join("log");
        let agent = Agent::start_with_log_file("a", &[limit], &log);
        if setting == "max_keys" {
            agent.run_cli_ok(&["publish", "news", "messages do not count"]);
        }
        for index in 0..10 {
            assert_eq!(agent.get_json("/v1/status")["ok"], true);
            assert_eq!(agent.request("PUT", &format!("/v1/kv/a/{index}"), value.as_bytes()).status, 200);
        }
        agent.run_cli(&["set", "more", value]).assert_failed(1, setting);
        agent.run_cli(&["status", "--check"]).assert_failed(1, setting);
        wait_for_log(&log, &[setting]);
        assert_eq!(metric_value(&agent, "tidings_own_keys").to_string(), "10");
        assert_eq!(
            metric_value(&agent, "tidings_own_bytes").to_string(),
            (10 + 10 * value.len()).to_string()
        );
    }
}

#[test]
fn a_heartbeat_without_a_ttl_check_warns() {
    let agent = Agent::start("a", &[]);
    for (check, should_warn) in [(&[][..], true), (&["--check", "ttl:1h"], false)] {
        agent.run_cli_ok(&[&["service", "register", "web", "--address", ":80"], check].concat());
        let output = agent.run_cli(&["service", "renew", "web"]);
        assert_eq!((output.exit_code, output.stderr.contains("has no effect")), (Some(0), should_warn));
    }
}
