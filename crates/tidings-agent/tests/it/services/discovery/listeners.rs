//! Tests that an instance without a health check follows its TCP listener.
#![cfg(target_os = "linux")]

use std::net::{SocketAddr, TcpListener};

use tempfile::TempDir;

use crate::harness::{Agent, reserve_address};

fn register(agent: &Agent, id: &str, address: SocketAddr) {
    agent.run_cli_ok(&["service", "register", "web", "--id", id, "--address", &address.to_string()]);
}

/// Waits until a lookup at `agent` returns the instances with these IDs.
fn wait_for_ids(agent: &Agent, ids: &[&str]) {
    agent.poll_json_until("/v1/services/web?live=true", |instances| {
        instances.as_array().unwrap().iter().map(|instance| &instance["id"]).eq(ids)
    });
}

#[test]
fn instance_leaves_lookups_while_its_listener_is_gone() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    let address = reserve_address();
    let listener = TcpListener::bind(address).unwrap();
    register(&ann, "local", address);
    register(&ann, "never", reserve_address());
    register(&ann, "remote", ([192, 0, 2, 1], address.port()).into());
    drop(listener);
    wait_for_ids(&bob, &["never", "remote"]);
    ann.run_cli(&["status", "--check"]).assert_failed(1, "");
    assert!(ann.run_cli_ok(&["status"]).contains("nothing listens on its port"));

    // Neither a repeated registration nor a response that is sent back changes that.
    register(&ann, "local", address);
    let response = ann.get_json("/v1/services/web/local");
    assert_eq!(response["health"], "failing");
    assert_eq!(ann.request("PUT", "/v1/services/web/local", response.to_string().as_bytes()).status, 200);
    let _listener = TcpListener::bind(address).unwrap();
    wait_for_ids(&bob, &["local", "never", "remote"]);
}

#[test]
fn restarted_agent_does_not_return_an_instance_whose_listener_has_gone_meanwhile() {
    let dir = TempDir::new().unwrap();
    let start = || Agent::start("ann", &["--data-dir", dir.path().to_str().unwrap()]);
    let addresses = [(); 2].map(|()| reserve_address());
    let [ended, _running] = addresses.map(|address| TcpListener::bind(address).unwrap());
    let agent = start();
    register(&agent, "ended", addresses[0]);
    register(&agent, "running", addresses[1]);
    drop(agent);
    drop(ended);

    let agent = start();
    assert_eq!(agent.get_json("/v1/services/web/ended")["health"], "failing");
    assert_eq!(agent.get_json("/v1/services/web/running")["health"], "passing");
    let _restarted = TcpListener::bind(addresses[0]).unwrap();
    wait_for_ids(&agent, &["ended", "running"]);
}

#[test]
#[cfg(feature = "consul")]
fn consul_registration_without_a_check_outlasts_its_listener() {
    let agent = Agent::start("ann", &["--consul", "127.0.0.1:0"]);
    let address = reserve_address();
    let listener = TcpListener::bind(address).unwrap();
    let definition = serde_json::json!({"Name": "web", "ID": "consul", "Port": address.port()});
    assert_eq!(
        crate::consul_api::consul_request(&agent, "PUT", "agent/service/register", &definition).status,
        200
    );
    register(&agent, "native", address);
    drop(listener);
    wait_for_ids(&agent, &["consul"]);
}
