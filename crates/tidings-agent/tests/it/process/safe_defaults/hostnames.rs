//! Tests that an agent without a `name` keeps its data when the hostname changes, and takes nobody else's.

use std::process::Command;

use super::{Machine, stop};
use crate::harness::process::{captured_stderr, isolated_command};
use crate::harness::{Agent, CommandOutput};

/// A hostname and a machine ID, which may be empty. All hosts of a test share one home directory.
struct Host<'a> {
    home: &'a Machine,
    hostname: &'a str,
    machine_id: &'a str,
}

impl Host<'_> {
    fn command(&self, subcommand: &str, args: &[&str]) -> Command {
        const SCRIPT: &str = r#"hostname "$NEW_HOSTNAME" && echo "$MACHINE_ID" >"id-$$" &&
            for file in /etc/machine-id /var/lib/dbus/machine-id; do
                [ ! -e $file ] || mount --bind "id-$$" $file
            done && exec "$0" "$@""#;
        let mut command = isolated_command("unshare");
        command.args(["--uts", "--mount", "sh", "-c", SCRIPT, env!("CARGO_BIN_EXE_tidings")]);
        command
            .args(subcommand.split(' '))
            .args(["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"])
            .args(args);
        command.env("NEW_HOSTNAME", self.hostname).env("MACHINE_ID", self.machine_id);
        command.env("XDG_STATE_HOME", self.home.path("state")).current_dir(self.home.path(""));
        command
    }

    fn start(&self, args: &[&str]) -> Agent {
        assert_eq!(self.show_config(args).exit_code, Some(0));
        let name = args.iter().skip_while(|arg| **arg != "--name").nth(1).unwrap_or(&self.hostname);
        let mut command = self.command("agent", args);
        command.stderr(captured_stderr());
        Agent::spawn(name, command)
    }

    fn show_config(&self, args: &[&str]) -> CommandOutput {
        self.command("config show", args).output().unwrap().into()
    }
}

fn host<'a>(home: &'a Machine, hostname: &'a str, machine_id: &'a str) -> Host<'a> {
    Host { home, hostname, machine_id }
}

/// Returns a home directory in which 0.2.0 has run as `keeper`.
fn home_of_the_last_release() -> Machine {
    let home = Machine::new();
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/0.2.0/state");
    assert!(Command::new("cp").args(["-R", stored]).arg(home.path("state")).status().unwrap().success());
    home
}

fn write_role(agent: Agent, role: &str) {
    agent.run_cli_ok(&["set", "role", role]);
    stop(agent);
}

/// Returns the agent's key `role`, or nothing if it has none.
fn read_role(agent: Agent) -> String {
    let role = agent.run_cli(&["get", "@self", "role"]).stdout;
    stop(agent);
    role
}

#[test]
#[ignore = "needs root"]
fn agent_of_the_last_release_keeps_everything_through_new_hostnames() {
    let home = home_of_the_last_release();
    for hostname in ["keeper", "second", "third", "keeper"] {
        let agent = host(&home, hostname, "a").start(&[]);
        agent.run_cli_ok(&["wait", "--ready", "--shared"]);
        assert_eq!(agent.run_cli_ok(&["shared", "get", "color"]), "green");
        assert_eq!(agent.run_cli_ok(&["get", hostname, "role"]), "primary");
        let instances = agent.get_json("/v1/services/web");
        assert_eq!(instances[0]["node"], hostname);
        assert_eq!(instances[0]["reason"], "its node is in maintenance: new rack");
        // Every other run crashes.
        if hostname == "keeper" {
            stop(agent);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn agent_takes_no_directory_of_another_name_or_machine() {
    let home = Machine::new();
    write_role(host(&home, "one", "a").start(&["--name", "named"]), "named");
    assert_eq!(read_role(host(&home, "one", "a").start(&[])), "");
    write_role(host(&home, "one", "a").start(&[]), "first");
    assert_eq!(read_role(host(&home, "two", "b").start(&[])), "");
    write_role(host(&home, "two", "b").start(&[]), "second");
    host(&home, "one", "c").show_config(&[]).assert_failed(2, "was last used on another machine");

    let mut copy = Command::new("cp");
    assert!(
        copy.args(["-R", "one", "one.bak"])
            .current_dir(home.path("state/tidings-agent/tidings"))
            .status()
            .unwrap()
            .success()
    );
    write_role(host(&home, "one", "a").start(&[]), "after the backup");
    for hostname in ["two", "named", "three"] {
        assert_eq!(read_role(host(&home, hostname, "a").start(&[])), "after the backup");
    }
    assert_eq!(read_role(host(&home, "two", "b").start(&[])), "second");
    assert_eq!(read_role(host(&home, "three", "a").start(&["--name", "named"])), "named");
}

#[test]
#[ignore = "needs root"]
fn chosen_directory_follows_only_the_hostname_of_its_machine() {
    for machine_id in ["a", ""] {
        let home = Machine::new();
        let args = ["--data-dir", "data"];
        write_role(host(&home, "one", machine_id).start(&args), "first");
        assert_eq!(read_role(host(&home, "two", machine_id).start(&args)), "first");
        host(&home, "clone", "b").show_config(&args).assert_failed(1, "belongs to a different node, two");
        stop(host(&home, "two", machine_id).start(&["--data-dir", "data", "--name", "two"]));
        host(&home, "three", machine_id)
            .show_config(&args)
            .assert_failed(1, "belongs to a different node, two");
    }
}

#[test]
#[ignore = "needs root"]
fn agent_does_not_start_empty_beside_data_that_may_be_its_own() {
    // Without a machine ID, a new hostname could also be another machine.
    for (machine_id, hostname, args) in [("a", "one", &["--name", "two"][..]), ("", "two", &[])] {
        let home = Machine::new();
        write_role(host(&home, "one", machine_id).start(&[]), "first");
        let renamed = host(&home, hostname, machine_id);
        renamed.show_config(args).assert_failed(2, "set `renamed_from = \"one\"`");
        assert_eq!(read_role(renamed.start(&[args, &["--renamed-from", "one"]].concat())), "first");
        assert_eq!(read_role(renamed.start(args)), "first");
    }

    // `renamed_from` may stay in the configuration.
    let home = home_of_the_last_release();
    for hostname in ["second", "third"] {
        assert_eq!(read_role(host(&home, hostname, "a").start(&["--renamed-from", "keeper"])), "primary");
    }
}

#[test]
#[ignore = "needs root"]
fn directory_of_the_last_release_is_not_left_behind_silently() {
    for (hostname, args) in [("other", &[][..]), ("keeper", &["--name", "other"])] {
        let home = home_of_the_last_release();
        let renamed = host(&home, hostname, "a");
        renamed.show_config(args).assert_failed(2, "set `renamed_from = \"keeper\"`");
        assert_eq!(read_role(renamed.start(&[args, &["--renamed-from", "keeper"]].concat())), "primary");
    }

    // Clones can have the same machine ID.
    let home = home_of_the_last_release();
    write_role(
        host(&home, "clone", "a").start(&["--data-dir", "state/tidings-agent/tidings/clone"]),
        "clone",
    );
    host(&home, "keeper", "a").show_config(&[]).assert_failed(2, "set `name = \"keeper\"`");
    assert_eq!(read_role(host(&home, "keeper", "a").start(&["--name", "keeper"])), "primary");
}

#[test]
#[ignore = "needs root"]
fn failed_start_under_a_taken_hostname_does_not_block_the_next() {
    let home = Machine::new();
    let peer = Agent::start("peer", &["--cluster", "tidings"]);
    let args = ["--seed", &peer.gossip_address.to_string()].map(str::to_owned);
    let args = args.each_ref().map(String::as_str);
    write_role(host(&home, "one", "a").start(&args), "first");
    let output = host(&home, "peer", "a").command("agent", &args).output().unwrap();
    CommandOutput::from(output).assert_failed(1, "choose a different node name");
    assert_eq!(read_role(host(&home, "one", "a").start(&args)), "first");

    // Neither does a failed start under a `name`.
    stop(host(&home, "two", "a").start(&args));
    let renamed = [&args[..], &["--name", "peer", "--renamed-from", "two"]].concat();
    assert!(!host(&home, "two", "a").command("agent", &renamed).output().unwrap().status.success());
    assert_eq!(read_role(host(&home, "two", "a").start(&args)), "first");
}
