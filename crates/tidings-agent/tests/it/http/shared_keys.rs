//! `tidings shared` and `/v1/shared`.

mod deployments;
mod hints;
pub(crate) mod import;
mod listing;
mod lost_store;
mod repository;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::process::Process;
use crate::harness::{Agent, reserve_address, tidings_command};
use crate::services::third_party_tools::write_temp_file;

fn start_pair(args: &[&str]) -> (Agent, Agent) {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, args);
    ann.wait_for_live_members(2);
    ann.run_cli_ok(&["shared", "set", "flags/a", "1"]);
    (ann, bob)
}

#[test]
fn key_outlives_its_writer_and_an_unconfirmed_write_says_so() {
    let (mut ann, bob) = start_pair(&[]);
    ann.signal("KILL");
    ann.wait_for_exit();
    assert_eq!(bob.run_cli_json(&["shared", "get", "flags/a"])["writer"], "ann");
    assert_eq!(bob.run_cli(&["shared", "set", "flags/a", "2", "--wait", "10ms"]).exit_code, Some(4));
    assert_eq!(bob.run_cli_ok(&["shared", "get", "flags/a"]), "2");
    assert_eq!(bob.request("DELETE", "/v1/shared/flags/a?wait=10ms", b"").status, 202);
    assert!(bob.request("GET", "/metrics", b"").body.contains("tidings_shared_unconfirmed_writes 1\n"));
}

#[test]
fn handler_gets_each_change_from_another_node() {
    let (ann, bob) = start_pair(&[]);
    let args = ["shared", "watch", "flags/", "--exec", "cat", "--api", &bob.api_endpoint];
    let watch = Process::spawn_reading(tidings_command().args(args));
    assert_eq!(watch.next_json()["keys"][0]["value"], "1");
    ann.run_cli_ok(&["shared", "set", "other", "1"]);
    ann.run_cli_ok(&["shared", "delete", "flags/a"]);
    assert_eq!(watch.next_json()["keys"], json!([]));
}

#[test]
fn read_waits_for_a_stamp() {
    let (ann, bob) = start_pair(&[]);
    let stamp = ann.request("PUT", "/v1/shared/flags/a?wait=0s", b"2").json()["stamp"].as_u64().unwrap();
    assert_eq!(bob.request("GET", &format!("/v1/shared/flags/a?raw&after={stamp}"), b"").body, "2");
    let path = format!("/v1/shared/flags/a?after={}&wait=1ms", stamp + 1);
    bob.request("GET", &path, b"").assert_problem_json(503, "shared-unknown");
}

#[test]
fn refused_writes_change_nothing() {
    let (ann, bob) = start_pair(&["--shared-writes", "off"]);
    let before = ann.get_json("/v1/shared");
    bob.request("PUT", "/v1/shared/flags/a", b"2").assert_problem_json(403, "refused");
    bob.request("DELETE", "/v1/shared/flags/a", b"").assert_problem_json(403, "refused");
    for query in ["cas=1", "ttl=1s", "wait=2h"] {
        ann.request("PUT", &format!("/v1/shared/flags/a?{query}"), b"2")
            .assert_problem_json(400, "bad-request");
    }
    for name in ["", "%0A", "/a", &"k".repeat(241)] {
        ann.request("PUT", &format!("/v1/shared/{name}"), b"2").assert_problem_json(400, "bad-key");
    }
    ann.request("PUT", "/v1/shared/flags/a", &vec![0; 524_289]).assert_problem_json(413, "too-large");
    ann.request("PUT", "/v1/kv/@self/tidings/shared/flags/a", b"2").assert_problem_json(400, "bad-key");
    let (_dir, file) = write_temp_file("bad.json", r#"{"keys": [{"key": "b", "value": "1"}, {"key": "c"}]}"#);
    ann.run_cli(&["shared", "import", &file]).assert_failed(1, "\"c\" needs a string");
    assert_eq!(ann.get_json("/v1/shared"), before);
}

#[test]
fn full_map_is_reported_and_names_the_fix() {
    let agent = Agent::start("ann", &[]);
    let put = |index| agent.request("PUT", &format!("/v1/shared/{index}"), &vec![0; 524_288]);
    assert!((0..127).all(|index| put(index).status == 200));
    put(127).assert_problem_json(507, "no-room");
    assert!(
        agent.get_json("/v1/status")["reasons"][0]
            .as_str()
            .unwrap()
            .contains("delete keys that are no longer needed")
    );
    agent.run_cli_ok(&["shared", "delete", "0"]);
    assert_eq!(put(127).status, 200);
}

#[test]
fn export_restores_binary_values_and_flags_in_another_cluster() {
    let [source, target] = ["ann", "bob"].map(|name| Agent::start(name, &[]));
    source.request("PUT", "/v1/shared/a%20%3F/?flags=18446744073709551615", b"\xff\0");
    let (_dir, file) =
        write_temp_file("backup.json", &format!("\u{feff}{}\r\n", source.run_cli_ok(&["shared", "export"])));
    target.run_cli_ok(&["shared", "import", &file]);
    let entry = target.run_cli_json(&["shared", "get", "a ?/"]);
    assert_eq!([&entry["value_base64"], &entry["flags"]], [&json!("/wA="), &json!(u64::MAX)]);
}

#[test]
fn agent_with_a_silent_seed_serves_only_saved_keys() {
    let dir = TempDir::new().unwrap();
    let seed = reserve_address().to_string();
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--seed", &seed, "--ready-alone-after", "0s"];
    let mut agent = Agent::start("ann", &args[..2]);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    agent.signal("KILL");
    agent.wait_for_exit();

    let agent = Agent::start("ann", &args);
    let output = agent.run_cli(&["shared", "get", "color"]);
    assert!(output.stdout == "red" && output.stderr.contains("possibly stale"), "{}", output.stderr);
    assert_eq!(agent.request("PUT", "/v1/shared/color?wait=10ms", b"blue").status, 202);
    let refusal = Agent::start("bob", &args[2..]).request("GET", "/v1/shared", b"");
    assert!(refusal.body.contains("take them out of its seeds"), "{}", refusal.body);
    refusal.assert_problem_json(503, "shared-unknown");
}
