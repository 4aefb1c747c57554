//! Tests that joining a cluster needs a secret.

use super::{Machine, ON_NETWORK};
use crate::harness::run_tidings;
use crate::manual::simulated_machines::SimulatedMachines;

const KEY_FIX: [&str; 3] = ["tidings keyring generate >keys", "--key-file keys", "encryption = \"off\""];

#[test]
fn agent_on_a_network_needs_a_key_or_an_explicit_off() {
    let machine = Machine::new();
    machine.assert_refuses(&ON_NETWORK, &KEY_FIX);
    drop(machine.start(&[&ON_NETWORK[..], &["--encryption", "off"]].concat()));
    machine.new_key_file("keys");
    let agent = machine.start(&[&ON_NETWORK[..], &["--key-file", "keys"]].concat());
    assert_eq!(agent.get_json("/v1/status")["encrypted"], true);
}

#[test]
fn config_show_foresees_the_address_that_a_start_would_choose() {
    let show = |args: &[&str]| run_tidings(&[&["config", "show", "--name", "a"], args].concat());
    for args in [["--seed", "192.0.2.1"], ["--neighbour", "192.0.2.1"], ["--listen", "192.0.2.1"]] {
        show(&args).assert_failed(2, "without an encryption key");
    }
    for args in [["--seed", "localhost:1"], ["--seed", "127.0.0.1:1"], ["--listen", "[::1]:0"]] {
        assert_eq!(show(&args).exit_code, Some(0), "{args:?}");
    }
}

#[test]
fn protected_api_cannot_be_bypassed_by_joining_on_loopback() {
    let machine = Machine::new();
    machine.write_secret("token", "a-token-of-sixteen-characters");
    let socket = format!("unix:{}", machine.path("api.sock").display());
    for args in [["--api-token-file", "token"], ["--api-read-token-file", "token"], ["--api", &socket]] {
        machine.assert_refuses(&args, &KEY_FIX);
        drop(machine.start(&[&args[..], &["--encryption", "off"]].concat()));
    }
}

#[test]
#[ignore = "needs root and ip"]
fn host_that_knows_the_seeds_and_the_name_learns_and_changes_nothing() {
    let mut machines = SimulatedMachines::new("stranger");
    let mut run = |machine, command: &str| machines.run(machine, command, None);
    let agent = "tidings agent --cluster shop --seed 10.0.0.7 --seed 10.0.0.8";
    for machine in ["api-1", "api-2"] {
        run(machine, &format!("{agent} --key-file keys >log 2>&1 &"));
    }
    assert_eq!(
        run("api-1", "tidings wait --at-least 2 --shared && tidings shared set db/url real").exit_code,
        "0"
    );

    assert_eq!(run("api-3", agent).exit_code, "2");
    run("api-3", "tidings keyring generate >keys");
    for (flags, complaint) in
        [("--encryption off", "rejected unencrypted"), ("--key-file keys", "does not have")]
    {
        run("api-3", &format!("{agent} {flags} --data-dir off >log 2>&1 & tidings wait --at-least 1"));
        assert_eq!(run("api-3", "tidings set color red").exit_code, "0");
        run("api-1", &format!("until tidings status | grep '{complaint}'; do :; done"));
        assert_ne!(run("api-3", "tidings shared get db/url").exit_code, "0");
        assert_eq!(run("api-3", "tidings members -o jsonl | wc -l").stdout, "1\n");
        run("api-3", "kill -9 $!; wait");
    }
    assert_eq!(run("api-1", "tidings members --all -o jsonl | wc -l").stdout, "2\n");
    assert_eq!(run("api-1", "tidings shared get db/url").stdout.trim(), "real");
}
