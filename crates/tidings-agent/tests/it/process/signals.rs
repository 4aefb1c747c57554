//! Tests how the agent handles the signals that supervisors, shells and operators send.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::process::Process;
use crate::harness::{Agent, http_request, tidings_command, wait_for_log};

/// Starts an agent that is configured only by `config_path`, including its log level, and that logs to
/// `log_path`.
fn start_from_config(name: &str, config_path: &Path, log_path: &Path) -> Agent {
    let script = format!("unset TIDINGS_LOG; exec \"$0\" \"$@\" 2>{}", log_path.display());
    Agent::start_with_config_file(&script, name, config_path.to_str().expect("a path in UTF-8"))
}

#[test]
fn sighup_reloads_the_configuration() {
    let dir = TempDir::new().expect("a directory");
    let config_path = dir.path().join("tidings.toml");
    let log_path = dir.path().join("log");
    let base_config = "listen = \"127.0.0.1:0\"\napi = \"127.0.0.1:0\"\n";
    let write_config =
        |text: &str| fs::write(&config_path, format!("{base_config}{text}")).expect("the file is written");
    write_config("interval = \"100ms\"");
    let seed = Agent::start("seed", &[]);
    let agent = start_from_config("api-1", &config_path, &log_path);
    agent.run_cli_ok(&["set", "kept", "yes"]);

    write_config(&format!(
        "interval = \"1s\"\nseed = [\"{}\"]\nlog_level = \"debug\"\n[requests]\nallow = [\"*\"]",
        seed.gossip_address
    ));
    agent.signal("HUP");
    seed.wait_for_live_members(2);
    seed.run_cli_ok(&["set", "color", "green", "--owner", "api-1"]);
    assert_eq!(seed.run_cli_ok(&["get", "api-1", "kept"]), "yes", "the node went on");
    let reload_message = "reloaded the configuration: seed, log_level, allow_requests changed";
    wait_for_log(&log_path, &[reload_message, "only when you restart the agent: interval", " DEBUG "]);

    write_config("interval = 5");
    agent.signal("HUP");
    wait_for_log(
        &log_path,
        &[
            "cannot reload the configuration, so the agent keeps its previous settings: invalid value 5 for interval",
        ],
    );
    assert_eq!(agent.run_cli_ok(&["get", "@self", "kept"]), "yes");
}

#[test]
fn sigusr1_sigusr2_and_sigpipe_do_not_stop_the_agent() {
    let agent = Agent::start("api-1", &[]);
    for signal in ["USR1", "USR2", "PIPE"] {
        agent.signal(signal);
        agent.run_cli_ok(&["status"]);
    }
}

/// A shell makes background jobs ignore SIGINT, and `nohup` makes them ignore SIGHUP, because those signals
/// are meant for other processes.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn signals_ignored_at_startup_stay_ignored() {
    let sighup_bit = 1;
    let sigint_bit = 1 << 1;
    let sigterm_bit = 1 << 14;
    let mut agent = Agent::start_via_shell("trap '' INT HUP; exec \"$0\" \"$@\"", "api-1", &[]);
    let ignored = agent.signal_mask("SigIgn");
    let caught = agent.signal_mask("SigCgt");
    assert_eq!(
        (ignored & (sighup_bit | sigint_bit), caught & (sighup_bit | sigint_bit)),
        (sighup_bit | sigint_bit, 0)
    );
    assert_eq!(caught & sigterm_bit, sigterm_bit);
    let default_agent = Agent::start("api-2", &[]);
    assert_eq!(default_agent.signal_mask("SigCgt") & (sighup_bit | sigint_bit), sighup_bit | sigint_bit);
    agent.signal("TERM");
    assert!(agent.wait_for_exit().success());
}

const TOKEN: &str = "the-first-token-of-this-test";

/// Starts an agent and triggers a configuration reload that blocks while reading the token file, as on a hung
/// mount. The reload stays blocked until the returned file is closed.
fn start_with_hung_reload(token_file: &Path, log_path: &Path) -> (Agent, File) {
    fs::write(token_file, TOKEN).expect("the file is written");
    let agent =
        Agent::start_with_log_file("a", &["--api-token-file", token_file.to_str().expect("text")], log_path);
    fs::remove_file(token_file).expect("it is there");
    assert!(Command::new("mkfifo").arg(token_file).status().expect("mkfifo runs").success());
    agent.signal("HUP");
    // Opening a FIFO returns once the agent has opened the other end.
    (agent, File::options().write(true).open(token_file).expect("the agent opens it"))
}

#[test]
fn hung_token_reload_does_not_block_shutdown() {
    for should_use_signal in [true, false] {
        let dir = TempDir::new().expect("a directory");
        let (mut agent, _fifo_writer) =
            start_with_hung_reload(&dir.path().join("tokens"), &dir.path().join("log"));
        if should_use_signal {
            agent.signal("TERM");
        } else {
            let headers = ["Host: localhost", &format!("Authorization: Bearer {TOKEN}")];
            assert_eq!(http_request(agent.api_address, "POST /v1/leave HTTP/1.1", &headers, b"").status, 200);
        }
        assert!(agent.wait_for_exit().success());
    }
}

#[test]
fn sighup_during_a_reload_is_not_lost() {
    let dir = TempDir::new().expect("a directory");
    let token_file = dir.path().join("tokens");
    let log_path = dir.path().join("log");
    let (agent, fifo_writer) = start_with_hung_reload(&token_file, &log_path);
    fs::remove_file(&token_file).expect("it is there");
    fs::write(&token_file, "the-second-token-of-this-test").expect("the file is written");
    agent.signal("HUP");
    assert_eq!(agent.request("GET", "/livez", b"").status, 200);
    drop(fifo_writer);
    wait_for_log(&log_path, &["reloaded the configuration: api_token_file changed"]);
}

#[test]
fn hung_token_file_at_startup_does_not_block_shutdown() {
    let dir = TempDir::new().expect("a directory");
    let token_file = dir.path().join("tokens");
    assert!(Command::new("mkfifo").arg(&token_file).status().expect("mkfifo runs").success());
    let mut command = tidings_command();
    command.args(["agent", "--name", "a", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    let mut agent =
        Process::spawn(command.args(["--encryption", "off", "--api-token-file"]).arg(&token_file));
    let _fifo_writer = File::options().write(true).open(&token_file).expect("the agent opens it");
    assert!(Command::new("kill").arg(agent.child.id().to_string()).status().expect("kill runs").success());
    assert!(agent.child.wait().expect("it is a child").success());
}
