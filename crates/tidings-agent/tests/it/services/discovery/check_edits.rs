//! Edits the health checks in the files of a running agent, and asks another node about the instances while the
//! new checks have no result yet.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::stub_server::RecordingServer;
use crate::harness::{Agent, http_request};

/// Defines the service `native` in the configuration file and the service `consul` in a definition file, each
/// with an HTTP check of `checked`.
fn write_definitions(dir: &Path, checked: SocketAddr, health: &str) {
    let url = format!("http://{checked}/");
    let table = format!(
        "[[service]]\nname = 'native'\nport = 1\ncheck = '{url}'\nevery = '1h'\ntimeout = '1h'\nhealth = '{health}'\n"
    );
    fs::write(dir.join("tidings.toml"), table).expect("the file is written");
    let check = json!({"id": url, "name": "http", "http": url, "interval": "1h", "timeout": "1h"});
    let definition = json!({"service": {"name": "consul", "port": 1, "check": check}});
    fs::write(dir.join("consul.json"), definition.to_string()).expect("the file is written");
}

fn start_owner(dir: &Path) -> Agent {
    let path = |name: &str| dir.join(name).to_str().expect("a path").to_owned();
    let flags =
        ["--config", &path("tidings.toml"), "--consul-config-dir", &path(""), "--data-dir", &path("data")];
    Agent::start("owner", &[&flags[..], &["--consul", "127.0.0.1:0"]].concat())
}

fn wait_for_health(agent: &Agent, service: &str, health: &str) {
    agent.poll_json_until(&format!("/v1/services/{service}"), |instances| instances[0]["health"] == health);
}

#[test]
fn edited_checks_keep_their_instances_live_until_they_have_a_result() {
    let dir = TempDir::new().expect("a directory");
    write_definitions(dir.path(), RecordingServer::start_ok().address, "passing");
    let owner = start_owner(dir.path());
    let observer = Agent::start_with_seed("observer", &owner, &["--consul", "127.0.0.1:0"]);
    let slow_server = RecordingServer::start_ok();
    slow_server.hold_requests();
    for service in ["native", "consul"] {
        observer.run_cli_ok(&["wait", "--service", service]);
    }

    write_definitions(dir.path(), slow_server.address, "passing");
    owner.run_cli_ok(&["reload"]);
    let unanswered_checks = [(); 2].map(|()| slow_server.next_request());
    // A node's writes arrive in order, so the observer then knows whatever the reload has published.
    owner.run_cli_ok(&["set", "reloaded", "yes"]);
    observer.wait_for_key("owner/reloaded");
    let consul_address = observer.consul_address.expect("it serves Consul's API");
    for service in ["native", "consul"] {
        assert_eq!(
            observer.get_json(&format!("/v1/services/{service}"))[0]["health"],
            "passing",
            "{service}"
        );
        let request_line = format!("GET /v1/health/checks/{service} HTTP/1.1");
        let checks = http_request(consul_address, &request_line, &["Host: consul"], b"").json();
        assert_eq!(checks[0]["Status"], "passing", "{service}");
    }

    for _ in unanswered_checks {
        slow_server.answer_held_request(500);
    }
    wait_for_health(&observer, "native", "failing");
    wait_for_health(&observer, "consul", "failing");
}

#[test]
fn removing_maintenance_from_the_file_ends_it_at_a_reload_or_a_restart() {
    let dir = TempDir::new().expect("a directory");
    let server = RecordingServer::start_ok();
    write_definitions(dir.path(), server.address, "maintenance");
    let owner = start_owner(dir.path());
    wait_for_health(&owner, "native", "maintenance");
    for health in ["passing", "maintenance"] {
        write_definitions(dir.path(), server.address, health);
        owner.run_cli_ok(&["reload"]);
        wait_for_health(&owner, "native", health);
    }
    drop(owner);
    write_definitions(dir.path(), server.address, "passing");
    wait_for_health(&start_owner(dir.path()), "native", "passing");
}
