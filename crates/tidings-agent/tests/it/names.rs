//! One name, one process; and where the process of a name is may change.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::UdpSocket;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::harness::{Agent, fail_to_start};

#[test]
fn a_second_agent_of_a_name_does_not_start_and_the_first_goes_on() {
    let first = Agent::start("twin", &[]);
    let other = Agent::join("other", &first, &[]);
    other.wait_for_members(2);
    let generation = first.member("twin")["generation"].clone();
    // Whether it asks the one who has its name, or somebody who knows of that one.
    for seed in [&first, &other] {
        let second = fail_to_start(&["--name", "twin", "--seed", &seed.gossip.to_string()]);
        second.failed(1, "the name twin is taken: ");
        second.failed(1, &format!("a process at {} has it, and this one is at 127.0.0.1:", first.gossip));
        let fix = format!(
            "\nfix: give this node another name with --name (the default is the hostname), or stop the process at {}\n",
            first.gossip
        );
        assert!(second.err.ends_with(&fix), "{}", second.err);
        assert_eq!(second.out, "", "it was never ready");
    }
    first.ok(&["set", "still", "here"]);
    other.wait_for_key("twin/still=here");
    let seen = other.member("twin");
    assert_eq!((&seen["generation"], &seen["address"]), (&generation, &first.gossip.to_string().into()));
}

#[test]
fn of_two_agents_of_a_name_that_meet_soon_the_younger_ends_and_says_why() {
    let dir = TempDir::new().expect("a directory");
    let log = dir.path().join("log");
    let elder = Agent::start("twin", &[]);
    // Age is told by rounds, of which a busy machine can lose some.
    elder.fetch_until("/v1/members/twin", |twin| twin["heartbeat"].as_u64() >= Some(10));
    let mut younger = Agent::start_logged("twin", &[], &log);
    // Neither knew anybody to ask, until somebody comes who knows both.
    let seeds = [&elder, &younger].map(|twin| twin.gossip.to_string());
    let between = Agent::start("between", &["--seed", &seeds[0], "--seed", &seeds[1]]);
    assert_eq!(younger.ended().code(), Some(1));
    let log = fs::read_to_string(&log).expect("the agent wrote it");
    let error = format!(
        "\nerror: the name twin is taken: a process at {} has it, and this one is at {}\nfix: give this node another \
         name with --name (the default is the hostname), or stop the process at {}\n",
        elder.gossip, younger.gossip, elder.gossip
    );
    assert!(log.ends_with(&error), "{log}");
    elder.ok(&["set", "still", "here"]);
    between.wait_for_key("twin/still=here");
}

#[test]
fn a_restart_at_another_address_is_found_under_its_name() {
    let seed = Agent::start("seed", &[]);
    let other = Agent::join("other", &seed, &[]);
    let moved = Agent::join("moved", &seed, &[]);
    for agent in [&seed, &other, &moved] {
        agent.wait_for_members(3);
    }
    let before = other.member("moved");
    let old = moved.gossip;
    assert_eq!(before["address"], old.to_string());
    moved.signal("KILL");
    drop(moved);
    // So that it does not get its old port by chance. If somebody else has it by now, that serves as well.
    let _held = UdpSocket::bind(old);

    let moved = Agent::join("moved", &seed, &[]);
    assert_ne!(moved.gossip, old);
    moved.ok(&["set", "new", "home"]);
    for agent in [&seed, &other] {
        agent.wait_for_key("moved/new=home");
        agent.wait_for_members(3);
        let after = agent.member("moved");
        assert_eq!(after["address"], moved.gossip.to_string());
        assert!(after["generation"].as_u64() > before["generation"].as_u64(), "{after}");
    }
}

/// What a GET on a Unix socket answers, if anybody listens there.
fn ask(socket: &Path, path: &str) -> Option<String> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("more than nothing");
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    Some(answer)
}

/// Whoever replaces an agent starts the new one before the old one ends.
#[test]
fn an_agent_that_waits_for_another_one_says_that_it_starts() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data").to_string_lossy().into_owned();
    let socket = dir.path().join("api.sock");
    let place = format!("unix:{}", socket.display());
    let mut former = Agent::start("ann", &["--data-dir", &data]);
    former.ok(&["set", "color", "green"]);
    std::thread::scope(|scope| {
        let next = scope.spawn(|| {
            let script = "TIDINGS_WAIT_FOR_NAME=1m exec \"$0\" \"$@\"";
            Agent::start_by(script, "ann", &["--data-dir", &data, "--api", &place])
        });
        let answers = std::iter::repeat_with(|| ask(&socket, "/readyz"));
        let answer = answers.take_while(|_| !next.is_finished()).flatten().next().expect("it waits");
        assert!(answer.starts_with("HTTP/1.0 503 ") && answer.contains(":starting"), "{answer}");
        assert!(ask(&socket, "/livez").is_some_and(|answer| answer.starts_with("HTTP/1.0 200 ")));

        former.ok(&["leave"]);
        assert!(former.ended().success());
        let next = next.join().expect("it starts");
        next.ok(&["wait", "--ready", "--key", "ann/color=green"]);
    });
}
