//! Tests that default settings keep a cluster private and its data safe.
//!
//! These agents get none of the harness's flags that turn such defaults off. An agent that advertises a documentation
//! address counts as being on a network, although it listens on loopback and has nobody to send to.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::keyring::{generate_key, write_key_file};
use crate::harness::process::captured_stderr;
use crate::harness::{Agent, CommandOutput, tidings_command};

mod data_dir;
#[cfg(target_os = "linux")]
mod hostnames;
mod installations;
mod joining;
mod secrets;
mod start_check;
mod tokens;

const ON_NETWORK: [&str; 2] = ["--advertise", "192.0.2.1:8434"];

/// The working directory and the state directory of the agent `api-1`.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn default_data_dir(&self) -> PathBuf {
        self.path("state/tidings-agent/shop/api-1")
    }

    /// Writes a file with a new encryption key, and returns the key's fingerprint.
    fn new_key_file(&self, name: &str) -> String {
        let key = generate_key();
        self.write_secret(name, &key);
        tidings::config::fingerprints(&key).expect("a key").remove(0)
    }

    fn write_secret(&self, name: &str, text: &str) {
        write_key_file(&self.0, name, &[text]);
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("the file exists")
    }

    fn command(&self, subcommand: &[&str], args: &[&str]) -> Command {
        let mut command = tidings_command();
        command
            .current_dir(self.0.path())
            .env("XDG_STATE_HOME", self.path("state"))
            .env("TIDINGS_CLUSTER", "shop");
        command.args(subcommand).args(["--name", "api-1", "--listen", "127.0.0.1:0", "--interval", "100ms"]);
        if !args.contains(&"--api") {
            command.args(["--api", "127.0.0.1:0"]);
        }
        command.args(args);
        command
    }

    fn run(&self, subcommand: &[&str], args: &[&str]) -> CommandOutput {
        self.command(subcommand, args).output().expect("the binary runs").into()
    }

    /// Starts the agent, after `config show` has accepted its settings.
    #[track_caller]
    fn start(&self, args: &[&str]) -> Agent {
        let shown = self.run(&["config", "show"], args);
        assert_eq!(shown.exit_code, Some(0), "{}", shown.stderr);
        let mut command = self.command(&["agent"], args);
        command.stderr(captured_stderr());
        Agent::spawn("api-1", command)
    }

    /// Asserts that `config show`, the doctor and a start all refuse `args`, with each of `texts`.
    #[track_caller]
    fn assert_refuses(&self, args: &[&str], texts: &[&str]) {
        // `config show` comes first, because an agent that accepted the settings would never exit.
        for (subcommand, exit_code) in [(&["config", "show"][..], 2), (&["doctor"], 1), (&["agent"], 2)] {
            let output = self.run(subcommand, args);
            assert_eq!(output.exit_code, Some(exit_code), "{subcommand:?}: {}", output.stderr);
            let report = if exit_code == 1 { &output.stdout } else { &output.stderr };
            for text in texts {
                assert!(report.contains(text), "{subcommand:?} does not say {text:?}: {report}");
            }
        }
    }
}

fn stop(mut agent: Agent) {
    agent.signal("TERM");
    assert!(agent.wait_for_exit().success());
}
