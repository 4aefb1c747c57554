//! The signals that supervisors, shells and operators send.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Agent, http, logged, tidings};

/// Starts an agent by a file alone, which logs into another.
fn start(name: &str, file: &Path, log: &Path) -> Agent {
    let script = format!("unset TIDINGS_LOG; exec \"$0\" \"$@\" 2>{}", log.display());
    Agent::start_with_file(&script, name, file.to_str().expect("a path in UTF-8"))
}

#[test]
fn a_hangup_has_the_agent_read_its_configuration_again() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("tidings.toml");
    let log = dir.path().join("log");
    let base = "listen = \"127.0.0.1:0\"\napi = \"127.0.0.1:0\"\n";
    let write = |text: &str| fs::write(&file, format!("{base}{text}")).expect("the directory takes a file");
    write("interval = \"100ms\"");
    let seed = Agent::start("seed", &[]);
    let agent = start("api-1", &file, &log);
    agent.ok(&["set", "kept", "yes"]);

    write(&format!(
        "interval = \"1s\"\nseed = [\"{}\"]\nlog_level = \"debug\"\n[requests]\nallow = [\"*\"]",
        seed.gossip
    ));
    agent.signal("HUP");
    seed.wait_for_members(2);
    seed.ok(&["set", "color", "green", "--owner", "api-1"]);
    assert_eq!(seed.ok(&["get", "api-1", "kept"]), "yes", "the node went on");
    let changed = "the configuration was read again: seed, log_level, allow_requests changed";
    logged(&log, &[changed, "restart the agent to apply the changes of interval", " DEBUG "]);

    write("interval = 5");
    agent.signal("HUP");
    logged(
        &log,
        &["the configuration is not valid, and the agent keeps its former one: interval can't be 5"],
    );
    assert_eq!(agent.ok(&["get", "@self", "kept"]), "yes");
}

#[test]
fn signals_of_other_daemons_change_nothing() {
    let agent = Agent::start("api-1", &[]);
    for signal in ["USR1", "USR2", "PIPE"] {
        agent.signal(signal);
        agent.ok(&["status"]);
    }
}

/// A shell has what it starts in the background ignore SIGINT, and `nohup` SIGHUP: they are for others.
#[test]
fn what_was_ignored_at_the_start_stays_so() {
    let hangup = 1;
    let interrupt = 1 << 1;
    let terminate = 1 << 14;
    let mut agent = Agent::start_by("trap '' INT HUP; exec \"$0\" \"$@\"", "api-1", &[]);
    let ignored = agent.signals("SigIgn");
    let taken = agent.signals("SigCgt");
    assert_eq!((ignored & (hangup | interrupt), taken & (hangup | interrupt)), (hangup | interrupt, 0));
    assert_eq!(taken & terminate, terminate);
    let usual = Agent::start("api-2", &[]);
    assert_eq!(usual.signals("SigCgt") & (hangup | interrupt), hangup | interrupt);
    agent.signal("TERM");
    assert!(agent.ended().success());
}

const TOKEN: &str = "the-first-token-of-this-test";

/// Starts an agent whose reload is stuck reading the token file, as on a hung mount, until the returned file is closed.
fn with_hung_reload(tokens: &Path, log: &Path) -> (Agent, File) {
    fs::write(tokens, TOKEN).expect("the directory takes a file");
    let agent = Agent::start_logged("a", &["--api-token-file", tokens.to_str().expect("text")], log);
    fs::remove_file(tokens).expect("it is there");
    assert!(Command::new("mkfifo").arg(tokens).status().expect("mkfifo runs").success());
    agent.signal("HUP");
    // Opening a FIFO returns once the agent has opened the other end.
    (agent, File::options().write(true).open(tokens).expect("the agent opens it"))
}

#[test]
fn a_token_file_that_hangs_does_not_keep_the_agent_from_ending() {
    for is_by_signal in [true, false] {
        let dir = TempDir::new().expect("a directory");
        let (mut agent, _hung) = with_hung_reload(&dir.path().join("tokens"), &dir.path().join("log"));
        if is_by_signal {
            agent.signal("TERM");
        } else {
            let headers = ["Host: localhost", &format!("Authorization: Bearer {TOKEN}")];
            assert_eq!(http(agent.api, "POST /v1/leave HTTP/1.1", &headers, b"").status, 200);
        }
        assert!(agent.ended().success());
    }
}

#[test]
fn a_hangup_during_a_reload_is_not_lost() {
    let dir = TempDir::new().expect("a directory");
    let tokens = dir.path().join("tokens");
    let log = dir.path().join("log");
    let (agent, hung) = with_hung_reload(&tokens, &log);
    fs::remove_file(&tokens).expect("it is there");
    fs::write(&tokens, "the-second-token-of-this-test").expect("the directory takes a file");
    agent.signal("HUP");
    agent.ok(&["status"]);
    drop(hung);
    logged(&log, &["the configuration was read again: api_token_file changed"]);
}

#[test]
fn a_token_file_that_hangs_at_the_start_does_not_keep_the_agent_from_ending() {
    let dir = TempDir::new().expect("a directory");
    let tokens = dir.path().join("tokens");
    assert!(Command::new("mkfifo").arg(&tokens).status().expect("mkfifo runs").success());
    let mut command = tidings();
    command.args(["agent", "--name", "a", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    let mut agent = command.arg("--api-token-file").arg(&tokens).spawn().expect("the binary runs");
    let _hung = File::options().write(true).open(&tokens).expect("the agent opens it");
    assert!(Command::new("kill").arg(agent.id().to_string()).status().expect("kill runs").success());
    assert!(agent.wait().expect("it is a child").success());
}
