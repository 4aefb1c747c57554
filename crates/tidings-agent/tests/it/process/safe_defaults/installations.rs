//! Tests that saved keys stay in their installation.

use std::fs;
use std::process::Command;

use super::{Machine, ON_NETWORK, stop};
use crate::harness::Agent;

const OTHER_INSTALLATION: &str = "may belong to another installation";

fn write_url(agent: Agent) {
    agent.run_cli_ok(&["shared", "set", "db/url", "staging"]);
    stop(agent);
}

#[track_caller]
fn assert_has_url(agent: Agent) {
    assert_eq!(agent.run_cli_ok(&["shared", "get", "db/url"]).trim(), "staging");
    stop(agent);
}

#[test]
fn directory_refuses_another_key_unless_that_key_is_adopted() {
    let machine = Machine::new();
    machine.new_key_file("staging");
    let production = machine.new_key_file("production");
    let third = machine.new_key_file("third");
    write_url(machine.start(&["--key-file", "staging"]));

    let fix = format!("TIDINGS_ADOPT_KEY={production}");
    machine.assert_refuses(&["--key-file", "production"], &[OTHER_INSTALLATION, &fix]);
    machine.assert_refuses(&["--key-file", "production", "--encryption", "accept"], &[&fix]);
    machine.assert_refuses(&["--key-file", "production", "--adopt-key", &third], &[&fix]);
    machine.assert_refuses(&["--key-file", "production", "--adopt-key", "none"], &[&fix]);
    machine.assert_refuses(&[], &["TIDINGS_ADOPT_KEY=none"]);

    assert_has_url(machine.start(&["--key-file", "production", "--adopt-key", &production.to_uppercase()]));
    assert_has_url(machine.start(&["--key-file", "production"]));
    assert_has_url(machine.start(&["--key-file", "staging"]));
}

#[test]
fn first_key_may_be_a_mistake_until_the_node_has_met_a_peer() {
    let machine = Machine::new();
    for file in ["mistake", "keys"] {
        machine.new_key_file(file);
    }
    let agent = machine.start(&["--key-file", "mistake"]);
    agent.run_cli_ok(&["set", "color", "green"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":8080"]);
    stop(agent);
    let agent = machine.start(&["--key-file", "keys"]);
    assert_eq!(agent.run_cli_ok(&["get", "api-1", "color"]), "green");

    let key_file = machine.path("keys").display().to_string();
    let _peer = Agent::start_with_seed("peer", &agent, &["--cluster", "shop", "--key-file", &key_file]);
    agent.wait_for_live_members(2);
    stop(agent);
    machine.assert_refuses(&["--key-file", "mistake"], &[OTHER_INSTALLATION]);
}

#[test]
fn unencrypted_network_is_an_installation_of_its_own() {
    let machine = Machine::new();
    let production = machine.new_key_file("production");
    write_url(machine.start(&[&ON_NETWORK[..], &["--encryption", "off"]].concat()));
    let encrypted = [&ON_NETWORK[..], &["--key-file", "production"]].concat();
    machine.assert_refuses(&encrypted, &[OTHER_INSTALLATION, &production]);
    assert_has_url(machine.start(&[&encrypted[..], &["--adopt-key", &production]].concat()));
}

#[test]
fn damaged_record_accepts_no_key_by_itself() {
    let machine = Machine::new();
    machine.new_key_file("staging");
    let production = machine.new_key_file("production");
    write_url(machine.start(&["--key-file", "staging"]));
    for damage in ["", "\0\0\0\0", "encrypt"] {
        fs::write(machine.default_data_dir().join("installation"), damage).unwrap();
        machine
            .assert_refuses(&["--key-file", "production", "--encryption", "accept"], &[OTHER_INSTALLATION]);
        machine.assert_refuses(&[], &[OTHER_INSTALLATION]);
    }
    assert_has_url(machine.start(&["--key-file", "production", "--adopt-key", &production]));
}

/// A node that was down during a rotation is in the same position as the backup.
#[test]
fn rotation_needs_no_step_but_a_backup_from_before_it_does() {
    let machine = Machine::new();
    let old = machine.new_key_file("keys");
    let new = machine.new_key_file("new");
    write_url(machine.start(&["--key-file", "keys"]));
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-R").args([machine.default_data_dir(), machine.path("backup")]).status().unwrap().success()
    );

    let agent = machine.start(&["--key-file", "keys"]);
    agent.run_cli_ok(&["keyring", "install", machine.path("new").to_str().unwrap()]);
    agent.run_cli_ok(&["keyring", "use", &new]);
    agent.run_cli_ok(&["keyring", "remove", &old]);
    drop(agent);
    assert_has_url(machine.start(&["--key-file", "keys"]));

    let restored = ["--key-file", "keys", "--data-dir", "backup"];
    machine.assert_refuses(&restored, &[&format!("adopt_key = \"{new}\"")]);
    assert_has_url(machine.start(&[&restored[..], &["--adopt-key", &new]].concat()));
}

#[test]
fn reload_and_restart_refuse_another_key() {
    let machine = Machine::new();
    let old = machine.new_key_file("keys");
    machine.write_secret("tidings.toml", "key_file = 'keys'");
    let agent = machine.start(&["--config", "tidings.toml"]);
    agent.run_cli_ok(&["shared", "set", "db/url", "staging"]);

    let new = machine.new_key_file("keys");
    for command in ["reload", "restart"] {
        agent.run_cli(&[command]).assert_failed(1, &format!("TIDINGS_ADOPT_KEY={new}"));
        assert_eq!(agent.get_json("/v1/keyring")[0]["keys"][0], old);
    }
    machine.write_secret("tidings.toml", &format!("key_file = 'keys'\nadopt_key = '{new}'"));
    agent.run_cli_ok(&["reload"]);
    assert_eq!(agent.get_json("/v1/keyring")[0]["keys"][0], new);
    drop(agent);
    assert_has_url(machine.start(&["--key-file", "keys"]));
}

#[test]
fn encryption_is_turned_on_and_off_without_adoption() {
    let machine = Machine::new();
    let on_network = |args: &[&str]| machine.start(&[&ON_NETWORK[..], args].concat());
    machine.new_key_file("keys");
    write_url(on_network(&["--encryption", "off"]));
    assert_has_url(on_network(&["--key-file", "keys", "--encryption", "accept"]));
    machine.write_secret("tidings.toml", "key_file = 'keys'");
    let agent = on_network(&["--config", "tidings.toml"]);
    machine.write_secret("tidings.toml", "key_file = 'keys'\nencryption = 'accept'");
    agent.run_cli_ok(&["reload"]);
    assert_has_url(agent);
    assert_has_url(on_network(&["--encryption", "off"]));
    machine.new_key_file("keys");
    assert_has_url(on_network(&["--key-file", "keys", "--encryption", "accept"]));
}

#[test]
fn store_from_loopback_enters_a_network_only_if_it_is_adopted() {
    let machine = Machine::new();
    let fingerprint = machine.new_key_file("keys");
    let encrypted = [&ON_NETWORK[..], &["--key-file", "keys"]].concat();
    write_url(machine.start(&[]));
    let adopt = format!("adopt_key = \"{fingerprint}\"");
    machine.assert_refuses(&encrypted, &["written on loopback", "to discard them", &adopt]);
    machine.assert_refuses(&[&ON_NETWORK[..], &["--encryption", "off"]].concat(), &["adopt_key = \"none\""]);
    assert_has_url(machine.start(&[&encrypted[..], &["--adopt-key", &fingerprint]].concat()));
    assert_has_url(machine.start(&encrypted));
}

#[test]
fn empty_store_and_directory_of_an_earlier_release_enter_a_network() {
    for is_from_earlier_release in [false, true] {
        let machine = Machine::new();
        machine.new_key_file("keys");
        let agent = machine.start(&[]);
        agent.run_cli_ok(&["set", "color", "green"]);
        if is_from_earlier_release {
            write_url(agent);
            fs::remove_file(machine.default_data_dir().join("installation")).unwrap();
            assert_has_url(machine.start(&[]));
        } else {
            stop(agent);
        }
        // Nothing shows whether the earlier release ran on a network.
        let mode = if is_from_earlier_release { "accept" } else { "on" };
        let agent = machine.start(&[&ON_NETWORK[..], &["--key-file", "keys", "--encryption", mode]].concat());
        assert_eq!(agent.run_cli_ok(&["get", "api-1", "color"]).trim(), "green");
    }
}

#[test]
fn running_agent_writes_deleted_fingerprints_again() {
    let machine = Machine::new();
    machine.new_key_file("keys");
    let agent = machine.start(&["--key-file", "keys"]);
    fs::remove_file(machine.default_data_dir().join("installation")).unwrap();
    write_url(agent);
    machine.new_key_file("keys");
    machine.assert_refuses(&["--key-file", "keys"], &[OTHER_INSTALLATION]);
}
