//! A store that was never written is not passed off as an empty configuration.

use std::fs::{self, File};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::consul_api::kv::kv_status;
use crate::harness::process::Process;
use crate::harness::{Agent, reserve_address, tidings_command, wait_for_log};

#[test]
fn listing_tells_a_new_store_from_an_emptied_one() {
    let agent = Agent::start("ann", &[]);
    for (command, exit_code) in [("list", 0), ("export", 1)] {
        let output = agent.run_cli(&["shared", command]);
        assert!(
            output.exit_code == Some(exit_code) && output.stderr.contains("new or lost"),
            "{}",
            output.stderr
        );
    }
    let index = agent.get_json("/v1/shared")["index"].clone();
    assert_eq!(agent.get_json(&format!("/v1/shared?index={index}&wait=1ms"))["never_written"], true);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    agent.run_cli_ok(&["shared", "delete", "color"]);
    let listing = agent.get_json("/v1/shared");
    assert_eq!([&listing["keys"], &listing["never_written"]], [&json!([]), &Value::Null]);
    agent.run_cli(&["shared", "export"]).assert_failed(1, "no shared key exists");
}

#[test]
fn watchers_keep_their_keys_when_the_store_is_lost() {
    let api = reserve_address().to_string();
    let agent = Agent::start_with_api_address("ann", &api);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    let dir = TempDir::new().unwrap();
    let log = dir.path().join("log");
    let args = ["shared", "watch", "color", "--exec", "cat", "--api", &api];
    let watch = Process::spawn_reading(tidings_command().args(args).stderr(File::create(&log).unwrap()));
    let index = watch.next_json()["index"].clone();
    drop(agent);

    let agent = Agent::start_with_api_address("ann", &api);
    wait_for_log(&log, &["the agent has lost the shared keys"]);
    agent.run_cli_ok(&["shared", "set", "unrelated", "1"]);
    agent
        .request("GET", &format!("/v1/shared?prefix=color&index={index}"), b"")
        .assert_problem_json(503, "shared-unknown");
    agent.run_cli_ok(&["shared", "set", "color", "green"]);
    assert_eq!(watch.next_json()["keys"][0]["value"], "green");
}

#[test]
fn export_fails_if_the_saved_map_is_foreign_or_damaged() {
    let dir = TempDir::new().unwrap();
    let start =
        |cluster| Agent::start("ann", &["--data-dir", dir.path().to_str().unwrap(), "--cluster", cluster]);
    let agent = start("export-staging");
    for key in ["in-slot", "in-journal"] {
        agent.run_cli_ok(&["shared", "set", key, "1"]);
    }
    drop(agent);

    let map =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap();
    fs::remove_file(map.join("store/journal")).unwrap();
    start("export-staging").run_cli(&["shared", "export"]).assert_failed(6, "damaged");
    for slot in ["store/state-0", "store/state-1"] {
        fs::write(map.join(slot), "garbage").unwrap();
    }
    // The first start replaces the damaged files.
    drop(start("export-staging"));
    fs::remove_file(map.join("damaged")).unwrap();
    start("export-staging").run_cli(&["shared", "export"]).assert_failed(6, "none is left");

    let renamed = start("export-production");
    renamed.run_cli(&["shared", "export"]).assert_failed(6, "another name");
    renamed.run_cli_ok(&["shared", "set", "unrelated", "1"]);
    renamed.run_cli(&["shared", "export"]).assert_failed(6, "another name");
}

#[test]
fn survivor_does_not_wait_for_a_missing_member_that_had_left() {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let [ann_flags, bob_flags] = dirs.each_ref().map(|dir| ["--data-dir", dir.path().to_str().unwrap()]);
    let mut ann = Agent::start("ann", &ann_flags);
    let mut bob = Agent::start_with_seed("bob", &ann, &bob_flags);
    bob.run_cli_ok(&["wait", "--shared"]);
    bob.run_cli_ok(&["shared", "set", "color", "red"]);
    ann.wait_for_live_members(2);
    for agent in [&mut bob, &mut ann] {
        agent.run_cli_ok(&["leave"]);
        agent.wait_for_exit();
    }

    let ann = Agent::start("ann", &ann_flags);
    assert_eq!(ann.get_json("/v1/status")["missing"], json!(["bob"]));
    ann.run_cli_ok(&["shared", "set", "color", "green"]);
}

/// Starts two agents with the same `seeds`, the first two of which are their own addresses.
fn start_two_of_three(seeds: &[String; 3]) -> [Agent; 2] {
    let list = seeds.join(",");
    let agents = [("ann", &seeds[0]), ("bob", &seeds[1])]
        .map(|(name, address)| Agent::start(name, &["--listen", address, "--seed", &list]));
    agents[0].run_cli_ok(&["wait", "--at-least", "2"]);
    agents
}

#[test]
fn default_cannot_replace_the_value_of_a_silent_seed() {
    let old = Agent::start("old", &[]);
    old.run_cli_ok(&["shared", "set", "db/url", "real"]);
    old.signal("STOP");
    let seeds = [reserve_address(), reserve_address(), old.gossip_address].map(|seed| seed.to_string());
    let [ann, _bob] = start_two_of_three(&seeds);
    ann.request("GET", "/v1/shared/db/url", b"").assert_problem_json(503, "shared-unknown");
    ann.run_cli(&["shared", "get", "db/url"]).assert_failed(6, &seeds[2]);
    ann.run_cli(&["shared", "set", "db/url", "default"]).assert_failed(6, &seeds[2]);
    assert_eq!(ann.get_json("/v1/status")["shared"]["waiting_for"], json!([seeds[2]]));

    old.signal("CONT");
    ann.run_cli_ok(&["wait", "--shared"]);
    assert_eq!(ann.run_cli_ok(&["shared", "get", "db/url"]).trim(), "real");
}

#[test]
fn first_write_succeeds_once_the_last_seed_has_joined() {
    let mut seeds = [(); 3].map(|()| reserve_address().to_string());
    let listen = seeds[2].clone();
    seeds[2] = listen.replace("127.0.0.1", "localhost");
    let [ann, _bob] = start_two_of_three(&seeds);
    let _cid = Agent::start("cid", &["--listen", &listen, "--seed", &seeds.join(",")]);
    ann.run_cli_ok(&["wait", "--at-least", "3"]);
    ann.run_cli_ok(&["shared", "set", "color", "red"]);
}

#[test]
fn only_a_restore_does_not_wait_for_a_silent_seed() {
    let [ann, bob] = start_two_of_three(&[(); 3].map(|()| reserve_address().to_string()));
    restore_color(&ann);
    assert_eq!(bob.run_cli_ok(&["shared", "get", "color"]).trim(), "red");
}

fn restore_color(agent: &Agent) {
    let dir = TempDir::new().unwrap();
    let backup = dir.path().join("backup.json");
    fs::write(&backup, r#"{"keys": [{"key": "color", "value": "red"}]}"#).unwrap();
    let import = ["shared", "import", backup.to_str().unwrap(), "--restore"];
    agent.run_cli(&import[..3]).assert_failed(6, "--restore");
    agent.run_cli_ok(&import);
}

#[test]
fn damage_outlasts_restarts_until_a_restore() {
    let dir = TempDir::new().unwrap();
    let flags = ["--data-dir", dir.path().to_str().unwrap(), "--consul", "127.0.0.1:0", "--consul-kv", "on"];
    let agent = Agent::start("ann", &flags);
    for key in ["in-slot", "color"] {
        agent.run_cli_ok(&["shared", "set", key, "1"]);
    }
    drop(agent);
    let map =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap();
    fs::write(map.join("store/journal"), "").unwrap();
    drop(Agent::start("ann", &flags));

    let agent = Agent::start("ann", &flags);
    agent.request("GET", "/v1/shared/color", b"").assert_problem_json(503, "shared-unknown");
    assert_eq!(kv_status(&agent, "GET", "color"), 500);
    agent.run_cli(&["shared", "export"]).assert_failed(6, "damaged");
    assert!(agent.run_cli(&["status"]).stdout.contains(map.join("damaged").to_str().unwrap()));
    restore_color(&agent);
    agent.poll_json_until("/v1/shared", |listing| listing["keys"][1].is_object());
    // This write is saved after the remains.
    agent.run_cli_ok(&["shared", "set", "size", "9"]);
    drop(agent);

    let export = Agent::start("ann", &flags).run_cli_json(&["shared", "export"]);
    let values: Vec<_> = export["keys"].as_array().unwrap().iter().map(|key| &key["value"]).collect();
    assert_eq!(values, ["red", "1", "9"]);
}
