//! A planned restart under another node name or cluster name, from which the old member never returns.

use super::*;
use crate::harness::process::Process;
use crate::harness::{CommandOutput, tidings_command};

/// An agent with a key and an instance, which takes its names from a file, and its peer.
struct Pair {
    agent: Process,
    peer: Agent,
    machine: Machine,
    api: String,
}

impl Pair {
    fn start() -> Self {
        let peer = Agent::start("peer", &["--cluster", "first", "--patience", "600"]);
        let machine = Machine::new();
        let api = reserve_address().to_string();
        let config = machine.dir.path().join("agent.toml");
        fs::write(&config, "name = 'ann'\ncluster = 'first'").unwrap();
        let mut command = tidings_command();
        command.env_remove("TIDINGS_CLUSTER").arg("agent").arg("--config").arg(config);
        command.arg("--data-dir").arg(machine.dir.path()).args(RESTART_ON_INTERRUPT);
        command.args(["--listen", &machine.gossip_address, "--api", &api, "--interval", "100ms"]);
        command.args(["--patience", "600", "--seed", &peer.gossip_address.to_string()]);
        let agent = Process::spawn_reading(&mut command);
        assert_eq!(agent.next_json()["ready"], true);
        let pair = Self { agent, peer, machine, api };
        assert_eq!(pair.run_cli(&["service", "register", "web", "--address", ":80"]).exit_code, Some(0));
        assert_eq!(pair.run_cli(&["set", "color", "green"]).exit_code, Some(0));
        pair.peer.wait_for_key("ann/color");
        pair
    }

    fn configure(&self, settings: &str) {
        fs::write(self.machine.dir.path().join("agent.toml"), settings).unwrap();
    }

    fn run_cli(&self, args: &[&str]) -> CommandOutput {
        tidings_command().args(args).args(["--api", &self.api]).output().unwrap().into()
    }

    fn interrupt(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.agent.child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        assert!(self.agent.child.wait().unwrap().success());
    }

    fn wait_for_departure(&self) {
        self.peer.poll_json_until("/v1/members/ann", |member| member["state"] == "departed");
    }
}

const NEW_NODE_NAME: &str = "name = 'bob'\nrenamed_from = 'ann'\ncluster = 'first'";
const NEW_CLUSTER_NAME: &str = "name = 'ann'\ncluster = 'second'";

#[test]
fn command_departs_before_it_restarts_under_a_new_node_name() {
    let pair = Pair::start();
    pair.configure("name = 'bob'\ncluster = 'first'");
    pair.run_cli(&["restart"]).assert_failed(1, "belongs to a different node, ann");

    pair.configure(NEW_NODE_NAME);
    let output = pair.run_cli(&["restart"]);
    pair.wait_for_departure();
    assert_eq!(output.stdout.trim(), "ann restarted as bob", "{}", output.stderr);
    pair.peer.wait_for_key("bob/color=green");
    pair.peer.poll_json_until("/v1/services/web", |instances| {
        let live = instances.as_array().unwrap().iter().filter(|instance| instance["live"] == true);
        live.map(|instance| &instance["node"]).eq([&json!("bob")])
    });
    pair.peer.run_cli_ok(&["status", "--check"]);
    wait_until("the renamed agent is healthy", || pair.run_cli(&["status", "--check"]).exit_code == Some(0));

    // `renamed_from` is still set, but the name stays the same.
    assert_eq!(pair.run_cli(&["restart"]).stdout.trim(), "bob restarted");
    assert!(!event_kinds(&pair.peer, "bob").contains(&json!("departed")));
}

#[test]
fn command_departs_before_it_restarts_under_a_new_cluster_name() {
    let pair = Pair::start();
    pair.configure(NEW_CLUSTER_NAME);
    assert_eq!(pair.run_cli(&["restart"]).exit_code, Some(0));
    pair.wait_for_departure();
    assert_eq!(pair.run_cli(&["get", "@self", "color"]).stdout, "green");
}

#[test]
fn restart_signal_departs_if_a_name_has_changed() {
    for settings in [NEW_NODE_NAME, NEW_CLUSTER_NAME] {
        let mut pair = Pair::start();
        pair.configure(&format!("{settings}\nsetting_of_the_next_release = 1"));
        pair.interrupt();
        pair.wait_for_departure();
    }
}

#[test]
fn restart_signal_does_not_depart_if_the_names_are_unknown() {
    let mut pair = Pair::start();
    pair.configure("name = [");
    pair.interrupt();
    assert!(!event_kinds(&pair.peer, "ann").contains(&json!("departed")));
}

#[test]
fn command_refuses_the_name_of_a_live_node() {
    let pair = Pair::start();
    assert_eq!(pair.run_cli(&["wait", "--members", "2"]).exit_code, Some(0));
    pair.configure("name = 'peer'\nrenamed_from = 'ann'\ncluster = 'first'");
    pair.run_cli(&["restart"]).assert_failed(1, "belongs to a live node");
    assert_eq!(pair.peer.member("ann")["state"], "live");
}
