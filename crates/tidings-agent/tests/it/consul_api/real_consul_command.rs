//! Runs the real `consul` command against Tidings agents, and checks the effects on another node.

use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use serde_json::{Deserializer, Value, json};
use tempfile::TempDir;

use super::lookups::sorted_ids;
use super::{CONSUL_FLAGS, consul_get};
use crate::harness::Agent;

fn consul_command(agent: &Agent, args: &[&str]) -> Command {
    let address = agent.consul_address.expect("it serves Consul's API");
    let mut command = Command::new("consul");
    command.args(args).env("CONSUL_HTTP_ADDR", address.to_string());
    command
}

#[track_caller]
fn run_consul(agent: &Agent, args: &[&str]) -> String {
    let output = consul_command(agent, args).output().expect("consul is in PATH");
    assert!(output.status.success(), "consul {args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns one column of a table that `consul` printed, without the heading.
fn column(table: &str, position: usize) -> Vec<&str> {
    table.lines().skip(1).filter_map(|row| row.split_whitespace().nth(position)).collect()
}

/// A `consul watch` process that reports the passing instances of `web`.
struct ServiceWatch {
    process: Child,
    updates: Receiver<Value>,
}

impl ServiceWatch {
    fn start(agent: &Agent) -> Self {
        let args = ["watch", "-type=service", "-service=web", "-passingonly=true", "cat"];
        let mut process =
            consul_command(agent, &args).stdout(Stdio::piped()).spawn().expect("consul is in PATH");
        let stdout = process.stdout.take().expect("a pipe");
        let (sender, updates) = mpsc::channel();
        thread::spawn(move || {
            Deserializer::from_reader(stdout)
                .into_iter()
                .map_while(Result::ok)
                .try_for_each(|update| sender.send(update))
        });
        Self { process, updates }
    }

    #[track_caller]
    fn wait_for_instances(&self, ids: &[&str]) {
        loop {
            let update = self.updates.recv_timeout(Duration::from_secs(30)).expect("an update");
            if sorted_ids(&update) == ids {
                return;
            }
        }
    }
}

impl Drop for ServiceWatch {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs the consul command"]
fn members_catalog_services_watch_and_maint_work() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let peer = Agent::start_with_seed("b", &agent, &CONSUL_FLAGS);
    peer.wait_for_live_members(2);
    let watch = ServiceWatch::start(&peer);
    watch.wait_for_instances(&[]);

    run_consul(&agent, &["services", "register", "-name=web", "-id=w1", "-port=81", "-tag=blue"]);
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("web.hcl");
    std::fs::write(&file, r#"service { name = "web" id = "w2" port = 82 }"#).expect("the file is written");
    run_consul(&agent, &["services", "register", file.to_str().expect("a path in UTF-8")]);
    watch.wait_for_instances(&["w1", "w2"]);

    let members = run_consul(&peer, &["members"]);
    assert_eq!(column(&members, 0), ["a", "b"]);
    assert_eq!(column(&members, 2), ["alive", "alive"]);
    assert_eq!(column(&members, 3), ["client", "client"]);
    assert!(run_consul(&peer, &["info"]).contains("members = 2"));
    assert_eq!(run_consul(&peer, &["catalog", "datacenters"]), "dc1\n");
    assert_eq!(column(&run_consul(&peer, &["catalog", "nodes", "-near=_agent"]), 0), ["b", "a"]);
    let services = run_consul(&peer, &["catalog", "services", "-tags"]);
    assert_eq!(services.split_whitespace().collect::<Vec<_>>(), ["web", "blue"]);

    run_consul(&agent, &["maint", "-enable", "-service=w1", "-reason=deploy"]);
    watch.wait_for_instances(&["w2"]);
    run_consul(&agent, &["maint", "-enable", "-reason=kernel"]);
    watch.wait_for_instances(&[]);
    let listing = run_consul(&agent, &["maint"]);
    assert!(listing.contains("deploy") && listing.contains("kernel") && !listing.contains("w2"), "{listing}");
    run_consul(&agent, &["maint", "-disable"]);
    watch.wait_for_instances(&["w2"]);
    run_consul(&agent, &["maint", "-disable", "-service=w1"]);
    watch.wait_for_instances(&["w1", "w2"]);

    run_consul(&agent, &["services", "deregister", "-id=w1"]);
    watch.wait_for_instances(&["w2"]);
    assert_eq!(consul_get(&peer, "catalog/services"), json!({"web": []}));
}
