//! Tests node names: only one process may use a name at a time, but a node may restart at a different
//! address.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::UdpSocket;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::harness::{Agent, run_failing_agent};

#[test]
fn duplicate_name_stops_only_the_new_agent() {
    let original = Agent::start("twin", &[]);
    let peer = Agent::start_with_seed("other", &original, &[]);
    peer.wait_for_live_members(2);
    let generation = original.member("twin")["generation"].clone();
    // The conflict is found whether the seed is the node that has the name, or another member.
    for seed in [&original, &peer] {
        let duplicate_output =
            run_failing_agent(&["--name", "twin", "--seed", &seed.gossip_address.to_string()]);
        duplicate_output.assert_failed(1, "the node name twin is already in use ");
        duplicate_output.assert_failed(
            1,
            &format!("a process at {} (this process is at 127.0.0.1:", original.gossip_address),
        );
        let expected_fix = format!(
            "\nfix: choose a different node name with --name (the default is the hostname), or stop the process at {}\n",
            original.gossip_address
        );
        assert!(duplicate_output.stderr.ends_with(&expected_fix), "{}", duplicate_output.stderr);
        assert_eq!(duplicate_output.stdout, "", "it was never ready");
    }
    original.run_cli_ok(&["set", "still", "here"]);
    peer.wait_for_key("twin/still=here");
    let member = peer.member("twin");
    assert_eq!(
        (&member["generation"], &member["address"]),
        (&generation, &original.gossip_address.to_string().into())
    );
}

#[test]
fn name_conflict_soon_after_startup_stops_the_younger_agent() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let older = Agent::start("twin", &[]);
    // Age is measured in gossip rounds, and a busy machine may skip some, so the older agent gets a clear
    // lead.
    older.poll_json_until("/v1/members/twin", |twin| twin["heartbeat"].as_u64() >= Some(10));
    let mut younger = Agent::start_with_log_file("twin", &[], &log_path);
    // Neither agent has a seed, so they meet only through a third agent that has both as seeds.
    let seeds = [&older, &younger].map(|twin| twin.gossip_address.to_string());
    let bridge = Agent::start("between", &["--seed", &seeds[0], "--seed", &seeds[1]]);
    assert_eq!(younger.wait_for_exit().code(), Some(1));
    let log = fs::read_to_string(&log_path).expect("the agent wrote it");
    let expected_error = format!(
        "\nerror: the node name twin is already in use by a process at {} (this process is at {})\n\
         fix: choose a different node name with --name (the default is the hostname), or stop the process at {}\n",
        older.gossip_address, younger.gossip_address, older.gossip_address
    );
    assert!(log.ends_with(&expected_error), "{log}");
    older.run_cli_ok(&["set", "still", "here"]);
    bridge.wait_for_key("twin/still=here");
}

#[test]
fn node_can_restart_at_another_address() {
    let seed = Agent::start("seed", &[]);
    let peer = Agent::start_with_seed("other", &seed, &[]);
    let moved = Agent::start_with_seed("moved", &seed, &[]);
    for agent in [&seed, &peer, &moved] {
        agent.wait_for_live_members(3);
    }
    let member_before = peer.member("moved");
    let old_address = moved.gossip_address;
    assert_eq!(member_before["address"], old_address.to_string());
    moved.signal("KILL");
    drop(moved);
    // Binding the old port keeps the restarted agent from getting it by chance. If binding fails, another
    // process has the port, which works too.
    let _occupying_socket = UdpSocket::bind(old_address);

    let moved = Agent::start_with_seed("moved", &seed, &[]);
    assert_ne!(moved.gossip_address, old_address);
    moved.run_cli_ok(&["set", "new", "home"]);
    for agent in [&seed, &peer] {
        agent.wait_for_key("moved/new=home");
        agent.wait_for_live_members(3);
        let member_after = agent.member("moved");
        assert_eq!(member_after["address"], moved.gossip_address.to_string());
        assert!(member_after["generation"].as_u64() > member_before["generation"].as_u64(), "{member_after}");
    }
}

/// Sends a GET request over a Unix socket and returns the raw response, or `None` if nothing listens there.
fn get_over_unix_socket(socket: &Path, path: &str) -> Option<String> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("the timeout is valid");
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("an answer");
    Some(response)
}

/// Starts a new agent while an old one with the same name and data directory is still running. The new agent
/// must pass `/livez` but fail `/readyz` until the old one exits.
#[test]
fn replacement_agent_is_not_ready_until_the_old_agent_exits() {
    let dir = TempDir::new().expect("a directory");
    let data_dir = dir.path().join("data").to_string_lossy().into_owned();
    let socket = dir.path().join("api.sock");
    let endpoint = format!("unix:{}", socket.display());
    let mut old_agent = Agent::start("ann", &["--data-dir", &data_dir]);
    old_agent.run_cli_ok(&["set", "color", "green"]);
    std::thread::scope(|scope| {
        let new_agent = scope.spawn(|| {
            let script = "TIDINGS_WAIT_FOR_NAME=1m exec \"$0\" \"$@\"";
            Agent::start_via_shell(script, "ann", &["--data-dir", &data_dir, "--api", &endpoint])
        });
        let responses = std::iter::repeat_with(|| get_over_unix_socket(&socket, "/readyz"));
        let response = responses.take_while(|_| !new_agent.is_finished()).flatten().next().expect("it waits");
        assert!(response.starts_with("HTTP/1.0 503 ") && response.contains(":starting"), "{response}");
        assert!(
            get_over_unix_socket(&socket, "/livez")
                .is_some_and(|response| response.starts_with("HTTP/1.0 200 "))
        );

        old_agent.run_cli_ok(&["leave"]);
        assert!(old_agent.wait_for_exit().success());
        let new_agent = new_agent.join().expect("it starts");
        new_agent.run_cli_ok(&["wait", "--ready", "--key", "ann/color=green"]);
    });
}
