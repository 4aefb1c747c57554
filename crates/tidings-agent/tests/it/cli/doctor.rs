//! Tests `tidings doctor` against agents on loopback. The cases that need separate networks are in
//! `multiple_hosts.rs`.

use std::net::UdpSocket;

use serde_json::{Value, json};

use crate::harness::{Agent, CommandOutput, run_tidings, tidings_command};

mod loopback_notice;

/// Runs `tidings doctor`. Unless `args` overrides them, it checks a node `ann` that is not running, on free
/// ports.
fn run_doctor(args: &[&str]) -> CommandOutput {
    let default_args = ["doctor", "--name", "ann", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
    let missing_flags =
        default_args[1..].chunks(2).filter(|flag| !args.contains(&flag[0])).flatten().copied();
    run_tidings(&[&["doctor"], args, &missing_flags.collect::<Vec<_>>()].concat())
}

fn parse_report(output: &CommandOutput) -> Value {
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}{}", output.stdout, output.stderr))
}

#[test]
fn doctor_reports_no_problems_if_the_seed_responds() {
    let bob = Agent::start("bob", &[]);
    let seed = bob.gossip_address.to_string();
    let output = run_doctor(&["--seed", &seed]);
    assert_eq!((output.exit_code, output.stderr.as_str()), (Some(0), ""));
    assert!(output.stdout.starts_with("no problems found\n"), "{}", output.stdout);
    assert!(
        output.stdout.contains(&format!("  - the seed {seed} is reachable over UDP and TCP; ")),
        "{}",
        output.stdout
    );

    let report = parse_report(&run_doctor(&["--seed", &seed, "-o", "json"]));
    let fields: Vec<_> = report.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(
        fields,
        [
            "cluster",
            "datagram",
            "encrypted",
            "gossip",
            "listen",
            "loopback",
            "name",
            "notes",
            "ok",
            "reasons",
            "running",
            "seeds"
        ]
    );
    assert_eq!(
        (&report["ok"], &report["reasons"], &report["running"]),
        (&json!(true), &json!([]), &json!(false))
    );
    let probe_result = &report["seeds"][0]["addresses"][0];
    assert_eq!((&probe_result["udp"], &probe_result["tcp"]), (&json!("answered"), &json!("answered")));
    assert_eq!((&probe_result["longest_datagram"], &probe_result["self"]), (&json!(1_200), &json!(false)));
    assert!(
        probe_result["clock_ahead_ms"].is_i64()
            && probe_result["clock_error_ms"].is_u64()
            && probe_result["seen"].is_string()
    );
}

#[test]
fn doctor_lists_each_problem_and_exits_with_1() {
    let bob = Agent::start("bob", &[]);
    let occupying_socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let occupied_address = occupying_socket.local_addr().expect("an address").to_string();
    let seed = bob.gossip_address.to_string();
    let output = run_doctor(&[
        "--name",
        "bob",
        "--listen",
        &occupied_address,
        "--key-file",
        "/nowhere",
        "--seed",
        &seed,
    ]);
    output.assert_failed(1, "3 problems found");
    for reason in [
        "  ! cannot use the key file /nowhere: ",
        &format!("  ! cannot listen for gossip on {occupied_address}: "),
        &format!("  ! the node name bob is already in use by a process at {seed}: choose another name"),
    ] {
        assert!(output.stdout.contains(reason), "{reason:?} is not in {}", output.stdout);
    }
    let output = run_doctor(&["--seed", &seed, "--cluster", "another"]);
    output.assert_failed(1, "1 problem found");
    assert!(
        output.stdout.contains("does not reply as a node of the cluster \"another\""),
        "{}",
        output.stdout
    );
    let output = run_doctor(&["--seed", "nowhere.invalid", "-o", "json"]);
    output.assert_failed(1, "1 problem found");
    assert!(parse_report(&output)["seeds"][0]["error"].is_string(), "{}", output.stdout);
}

#[test]
fn doctor_leaves_a_running_agent_undisturbed() {
    let bob = Agent::start("bob", &[]);
    let ann = Agent::start_with_seed("ann", &bob, &[]);
    ann.wait_for_live_members(2);
    let listen = ann.gossip_address.to_string();
    let api = ann.api_address.to_string();
    let seed = bob.gossip_address.to_string();
    let agent_flags = ["--listen", &listen, "--api", &api, "--seed", &seed, "-o", "json"];
    let output = run_doctor(&agent_flags);
    let report = parse_report(&output);
    assert_eq!(
        (output.exit_code, &report["running"], &report["reasons"]),
        (Some(0), &json!(true), &json!([]))
    );
    assert!(report["notes"][0].as_str().expect("a note").contains("probes were sent from another port"));
    for agent in [&ann, &bob] {
        assert_eq!(agent.get_json("/v1/status")["reasons"], json!([]));
    }
    let other_name_output = run_doctor(&[&["--name", "cid"], &agent_flags[..]].concat());
    other_name_output.assert_failed(1, "2 problems found");
    assert!(
        other_name_output.stdout.contains("the agent of another node, ann, already uses the API address"),
        "{}",
        other_name_output.stdout
    );
}

#[test]
fn doctor_sends_nothing_if_the_running_agent_has_other_settings() {
    let dir = tempfile::tempdir().expect("a directory");
    let key_file = dir.path().join("keys").display().to_string();
    std::fs::write(&key_file, run_tidings(&["keyring", "generate"]).stdout).expect("the file is written");
    let bob = Agent::start("bob", &["--key-file", &key_file]);
    let ann = Agent::start_with_seed("ann", &bob, &["--key-file", &key_file]);
    ann.wait_for_live_members(2);
    let listen = ann.gossip_address.to_string();
    let seed = bob.gossip_address.to_string();
    let addresses = ["--listen", &listen, "--api", &ann.api_endpoint];
    for (flags, difference) in [
        (&["--key-file", &key_file, "--cluster", "another"][..], "not \"another\""),
        (&[], "requires encryption"),
    ] {
        let output = run_doctor(&[&addresses, flags, &["--seed", &seed]].concat());
        output.assert_failed(1, "1 problem found");
        assert!(
            output.stdout.contains(difference) && output.stdout.contains("--config FILE"),
            "{}",
            output.stdout
        );

        let output = run_doctor(&[&addresses, flags, &["-o", "json"]].concat());
        let report = parse_report(&output);
        assert_eq!((output.exit_code, &report["cluster"]), (Some(0), &ann.get_json("/v1/status")["cluster"]));
        assert!(report["notes"].to_string().contains("the network was not tested"), "{report}");
    }
    let missing_file = dir.path().join("missing").display().to_string();
    let output =
        run_doctor(&[&addresses[..], &["--cluster", "another", "--key-file", &missing_file]].concat());
    output.assert_failed(1, "1 problem found");
    assert!(output.stdout.contains(&missing_file), "{}", output.stdout);
    for agent in [&ann, &bob] {
        assert_eq!(agent.get_json("/v1/status")["reasons"], json!([]));
    }
}

#[test]
fn doctor_parses_seeds_like_the_agent() {
    let bob = Agent::start("bob", &[]);
    let port = bob.gossip_address.port();
    let mut command = tidings_command();
    command.args([
        "doctor",
        "--name",
        "ann",
        "--listen",
        "127.0.0.1:0",
        "--api",
        "127.0.0.1:0",
        "-o",
        "json",
    ]);
    command.env("TIDINGS_SEED", format!(" 127.0.0.1:{port} , , LocalHost:{port},"));
    let output = CommandOutput::from(command.output().expect("the binary runs"));
    let report = parse_report(&output);
    let seeds: Vec<_> =
        report["seeds"].as_array().expect("a list").iter().map(|seed| &seed["seed"]).collect();
    assert_eq!(seeds, [&json!(format!("127.0.0.1:{port}")), &json!(format!("LocalHost:{port}"))]);
    assert_eq!(
        (output.exit_code, report["notes"].as_array().expect("a list").len()),
        (Some(0), 1),
        "{report}"
    );
    for (seed, expected_message) in [
        ("http://127.0.0.1:8434", "invalid value \"http://127.0.0.1:8434\" for seed"),
        ("::1:8434", "an IPv6 address with a port must be in brackets: [::1]:8434"),
    ] {
        run_doctor(&["--seed", seed]).assert_failed(2, expected_message);
    }
    run_doctor(&["--config", "/nowhere.toml"])
        .assert_failed(2, "cannot read the configuration file /nowhere.toml");
}
