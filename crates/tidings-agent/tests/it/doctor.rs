//! `tidings doctor` against agents on loopback. What takes networks of its own is in `hosts.rs`.

use std::net::UdpSocket;

use serde_json::{Value, json};

use crate::harness::{Agent, Done, run, tidings};

mod loopback;

/// Runs the doctor for a node that is not there, whose API nobody has.
fn doctor(args: &[&str]) -> Done {
    let free = ["doctor", "--name", "ann", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
    let missing = free[1..].chunks(2).filter(|flag| !args.contains(&flag[0])).flatten().copied();
    run(&[&["doctor"], args, &missing.collect::<Vec<_>>()].concat())
}

fn report(done: &Done) -> Value {
    serde_json::from_str(&done.out).unwrap_or_else(|error| panic!("{error}: {}{}", done.out, done.err))
}

#[test]
fn all_is_well_where_the_seed_answers() {
    let bob = Agent::start("bob", &[]);
    let seed = bob.gossip.to_string();
    let done = doctor(&["--seed", &seed]);
    assert_eq!((done.code, done.err.as_str()), (Some(0), ""));
    assert!(done.out.starts_with("all is well\n"), "{}", done.out);
    assert!(done.out.contains(&format!("  - {seed} answers by UDP and TCP; ")), "{}", done.out);

    let report = report(&doctor(&["--seed", &seed, "-o", "json"]));
    let fields: Vec<_> = report.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(
        fields,
        [
            "cluster", "datagram", "gossip", "listen", "loopback", "name", "notes", "ok", "reasons",
            "running", "seeds"
        ]
    );
    assert_eq!(
        (&report["ok"], &report["reasons"], &report["running"]),
        (&json!(true), &json!([]), &json!(false))
    );
    let found = &report["seeds"][0]["addresses"][0];
    assert_eq!((&found["udp"], &found["tcp"]), (&json!("answered"), &json!("answered")));
    assert_eq!((&found["longest_datagram"], &found["self"]), (&json!(1_200), &json!(false)));
    assert!(
        found["clock_ahead_ms"].is_i64() && found["clock_error_ms"].is_u64() && found["seen"].is_string()
    );
}

#[test]
fn what_is_wrong_is_exit_1_with_what_to_do() {
    let bob = Agent::start("bob", &[]);
    let held = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let held = held.local_addr().expect("an address").to_string();
    let seed = bob.gossip.to_string();
    let done = doctor(&["--name", "bob", "--listen", &held, "--key-file", "/nowhere", "--seed", &seed]);
    done.failed(1, "3 problems found");
    for reason in [
        "  ! cannot use the key file /nowhere: ",
        &format!("  ! cannot listen for gossip on {held}: "),
        &format!("  ! the name bob is taken by a process at {seed}: give this node another name"),
    ] {
        assert!(done.out.contains(reason), "{reason:?} is not in {}", done.out);
    }
    let done = doctor(&["--seed", &seed, "--cluster", "another"]);
    done.failed(1, "1 problem found");
    assert!(done.out.contains("does not answer as a node of the cluster \"another\""), "{}", done.out);
    let done = doctor(&["--seed", "nowhere.invalid", "-o", "json"]);
    done.failed(1, "1 problem found");
    assert!(report(&done)["seeds"][0]["error"].is_string(), "{}", done.out);
}

#[test]
fn an_agent_that_runs_is_asked_and_not_disturbed() {
    let bob = Agent::start("bob", &[]);
    let ann = Agent::join("ann", &bob, &[]);
    ann.wait_for_members(2);
    let listen = ann.gossip.to_string();
    let api = ann.api.to_string();
    let seed = bob.gossip.to_string();
    let same = ["--listen", &listen, "--api", &api, "--seed", &seed, "-o", "json"];
    let done = doctor(&same);
    let report = report(&done);
    assert_eq!((done.code, &report["running"], &report["reasons"]), (Some(0), &json!(true), &json!([])));
    assert!(report["notes"][0].as_str().expect("a note").contains("others were asked from another port"));
    for agent in [&ann, &bob] {
        assert_eq!(agent.fetch("/v1/status")["reasons"], json!([]));
    }
    let other = doctor(&[&["--name", "cid"], &same[..]].concat());
    other.failed(1, "2 problems found");
    assert!(other.out.contains("the agent of another node, ann, has the API's place"), "{}", other.out);
}

#[test]
fn seeds_are_taken_as_an_agent_takes_them() {
    let bob = Agent::start("bob", &[]);
    let port = bob.gossip.port();
    let mut command = tidings();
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
    let done = Done::from(command.output().expect("the binary runs"));
    let report = report(&done);
    let seeds: Vec<_> =
        report["seeds"].as_array().expect("a list").iter().map(|seed| &seed["seed"]).collect();
    assert_eq!(seeds, [&json!(format!("127.0.0.1:{port}")), &json!(format!("LocalHost:{port}"))]);
    assert_eq!((done.code, report["notes"].as_array().expect("a list").len()), (Some(0), 1), "{report}");
    for (seed, fact) in [
        ("http://127.0.0.1:8434", "seed can't be"),
        ("::1:8434", "an IPv6 address needs brackets before its port: [::1]:8434"),
    ] {
        doctor(&["--seed", seed]).failed(2, fact);
    }
    doctor(&["--config", "/nowhere.toml"]).failed(2, "can't be read");
}
