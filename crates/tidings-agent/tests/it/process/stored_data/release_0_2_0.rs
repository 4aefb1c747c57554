//! The formats that release 0.2.0 has added.

use super::{Installation, SHARED_FIELDS, SHARED_KEYS, copy_stored, items, lines, shared_keys};
use crate::harness::{Agent, run_failing_agent, run_tidings, tidings_command};

const RELEASE: &str = "0.2.0";

/// Checks the keys that the store has in common with that of 0.1.5, its two large values, and its number of names.
fn check_store(agent: &Agent) {
    let (large, small): (Vec<_>, Vec<_>) =
        shared_keys(agent, &SHARED_FIELDS).into_iter().partition(|line| line.starts_with("large/"));
    assert_eq!(small, SHARED_KEYS);
    assert_eq!(large.len(), 2);
    for (name, line) in [("first", "fffffff\n"), ("second", "sssssss\n")] {
        let value = &agent.get_json(&format!("/v1/shared/large/{name}"))["value"];
        assert!(*value == line.repeat((512 << 10) / line.len()), "large/{name} differs");
    }
    let deleted_count = 8_203;
    assert_eq!(agent.get_json("/v1/status")["shared"]["names"], small.len() + large.len() + deleted_count);
}

#[test]
fn store_opens_whole() {
    Installation::copy(RELEASE).check_twice(|keeper| {
        check_store(keeper);
        let entry = keeper.get_json("/v1/shared/second/remote");
        assert_eq!(entry["writer"], "other");
        assert!(entry["written_at"].as_str().is_some_and(|time| time.starts_with("2025-06-01T12:00")));
    });
}

#[test]
fn compact_tombstone_beats_the_value_of_a_stale_peer() {
    let installation = Installation::copy(RELEASE);
    let keeper = installation.start_keeper();
    let path = |name| installation.dir.path().join(name).display().to_string();
    let flags = ["--cluster", "stored", "--key-file", &path("keys"), "--data-dir", &path("other")];
    let other = Agent::start_with_seed("other", &keeper, &flags);
    other.run_cli_ok(&["wait", "--ready", "--shared"]);
    check_store(&other);
}

#[test]
fn own_keys_and_counters_open_whole() {
    let keeper = Installation::copy(RELEASE).check_twice(|keeper| {
        for name in ["first", "second"] {
            assert_eq!(keeper.get_json(&format!("/v1/kv/keeper/{name}"))["value"], name);
        }
        let counters = ["both", "cleared", "expired", "first", "remote", "second"]
            .map(|key| keeper.get_json(&format!("/v1/counters/{key}")));
        assert_eq!(
            lines(&counters, &["key", "value"]),
            ["both 7", "cleared 0", "expired 0", "first 1", "remote 2", "second 4000000000"]
        );
    });
    let counter = keeper.request("POST", "/v1/counters/both?ttl=60s", b"").json();
    assert_eq!(counter["value"], 8);
    assert!(counter["expires_in_ms"].as_u64() > Some(60_000), "the saved window goes on");
}

#[test]
fn installation_file_refuses_another_key() {
    let dir = copy_stored(RELEASE);
    let path = |name| dir.path().join(name).display().to_string();
    std::fs::write(path("keys"), run_tidings(&["keyring", "generate"]).stdout).expect("the key file exists");
    let flags =
        ["--name", "keeper", "--cluster", "stored", "--key-file", &path("keys"), "--data-dir", &path("data")];
    let output = run_failing_agent(&flags);
    assert!(
        output.exit_code != Some(0) && output.stderr.contains("another installation"),
        "{}",
        output.stderr
    );
}

#[test]
fn default_data_directory_opens_whole() {
    let dir = copy_stored(RELEASE);
    // The second start reads what the first has rewritten.
    for _ in 0..2 {
        let mut command = tidings_command();
        command.args(["agent", "--name", "keeper", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
        command.env_remove("TIDINGS_CLUSTER").env("XDG_STATE_HOME", dir.path().join("state"));
        let keeper = Agent::spawn("keeper", command);
        keeper.run_cli_ok(&["wait", "--ready", "--shared"]);
        assert_eq!(shared_keys(&keeper, &SHARED_FIELDS), ["color green"]);
        assert_eq!(keeper.get_json("/v1/kv/keeper/role")["value"], "primary");
        assert_eq!(keeper.get_json("/v1/services/web/8080")["port"], 8080);
        assert_eq!(
            lines(items(&keeper.get_json("/v1/services")), &["service", "port", "reason"]),
            ["web 8080 its node is in maintenance: new rack"]
        );
    }
}
