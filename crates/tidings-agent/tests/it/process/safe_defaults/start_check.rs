//! Tests that every command gives the same answer to whether an agent can start.

use std::fs;

use super::{Machine, stop};

const TOKEN: &str = "a-token-of-sixteen-characters";

/// Asserts that `config show`, the doctor and a start all fail, and that each says `text` once.
#[track_caller]
fn assert_cannot_start(machine: &Machine, args: &[&str], text: &str) {
    for subcommand in [&["config", "show"][..], &["doctor"], &["agent"]] {
        let output = machine.run(subcommand, args);
        assert_ne!(output.exit_code, Some(0), "{subcommand:?} accepts {args:?}");
        let report = if subcommand == ["doctor"] { &output.stdout } else { &output.stderr };
        assert_eq!(report.matches(text).count(), 1, "{subcommand:?} and {text:?}: {report}");
    }
}

#[test]
fn unusable_file_is_refused_before_the_first_start_too() {
    let machine = Machine::new();
    machine.new_key_file("keys");
    machine.write_secret("short", "short");
    machine.write_secret("empty", "");
    std::os::unix::fs::symlink("missing", machine.path("dangling")).unwrap();
    for (flags, text) in [
        ("--key-file keys --api-token-file missing", "missing cannot be read"),
        ("--key-file keys --api-token-file empty", "contains no token"),
        ("--key-file keys --api-read-token-file short", "the token has 5 characters"),
        ("--api-cert short --api-key short", "short"),
        ("--key-file missing", "cannot use the key file missing"),
        ("--key-file short", "cannot use the key file short"),
        ("--data-dir keys", "cannot use the data directory keys"),
        ("--data-dir dangling", "cannot use the data directory dangling"),
        ("--encryption off --api unix:missing/api.sock", "missing/api.sock (the `api` setting)"),
        ("--encryption off --api unix:keys", "not a socket"),
    ] {
        assert_cannot_start(&machine, &flags.split(' ').collect::<Vec<_>>(), text);
    }
}

#[test]
fn directory_of_another_node_is_refused() {
    let machine = Machine::new();
    let data_dir = machine.path("data");
    let args = ["--data-dir", data_dir.to_str().unwrap()];
    let other = crate::harness::Agent::start("other", &args);
    let shown = machine.run(&["config", "show"], &args);
    shown.assert_failed(1, "belongs to a different node, other");
    stop(other);
    assert_cannot_start(&machine, &args, "belongs to a different node, other");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a kernel that refuses foreign addresses")]
fn unusable_address_is_refused() {
    let shown = Machine::new().run(&["config", "show"], &["--dns", "192.0.2.1:53"]);
    shown.assert_failed(1, "cannot listen on 192.0.2.1:53 (the `dns` setting)");
    let shown =
        Machine::new().run(&["config", "show"], &["--api", "127.0.0.1:8600", "--dns", "127.0.0.1:8600"]);
    shown.assert_failed(1, "`api` has the same address");
    let shown = Machine::new().run(&["config", "show"], &["--advertise", "no-such-interface.invalid"]);
    shown.assert_failed(1, "cannot advertise no-such-interface.invalid");
}

#[test]
fn reload_and_restart_fail_if_the_next_start_would() {
    let machine = Machine::new();
    machine.new_key_file("keys");
    machine.write_secret("token", TOKEN);
    machine.write_secret("tidings.toml", "key_file = 'keys'");
    let args = ["--config", "tidings.toml"];
    let agent = machine.start(&args);

    for (settings, text) in [
        ("key_file = 'keys'\napi_token_file = 'missing'", "missing cannot be read"),
        ("key_file = 'missing'", "cannot use the key file missing"),
    ] {
        machine.write_secret("tidings.toml", settings);
        assert!(machine.run(&["config", "show"], &args).stderr.contains(text));
        for command in ["reload", "restart"] {
            agent.run_cli(&[command]).assert_failed(1, text);
        }
    }
}

#[test]
fn reload_applies_a_token_although_the_data_directory_is_unusable() {
    let machine = Machine::new();
    machine.new_key_file("keys");
    machine.write_secret("token", TOKEN);
    machine.write_secret("tidings.toml", "key_file = 'keys'");
    let agent = machine.start(&["--config", "tidings.toml"]);
    fs::write(
        machine.path("tidings.toml"),
        "key_file = 'keys'\napi_token_file = 'token'\ndata_dir = 'token'",
    )
    .unwrap();
    agent.run_cli(&["reload"]).assert_failed(1, "already applied: api_token_file");
    assert_eq!(agent.request("GET", "/v1/status", b"").status, 401);
}
