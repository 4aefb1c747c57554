//! Tests which registrations may replace an instance that has the same ID.

use crate::harness::{Agent, CommandOutput};

fn register(agent: &Agent, args: &[&str]) -> CommandOutput {
    agent.run_cli(&[&["service", "register", "web", "--address"], args].concat())
}

#[track_caller]
fn assert_replaces(agent: &Agent, args: &[&str], expected_ip: &str) {
    let output = register(agent, args);
    assert_eq!((output.exit_code, output.stderr.as_str()), (Some(0), ""));
    assert_eq!(agent.get_json("/v1/services/web/8080")["address"], expected_ip);
}

#[test]
fn default_id_does_not_replace_a_live_instance_on_another_host() {
    let agent = Agent::start("a", &[]);
    assert_replaces(&agent, &["192.0.2.5:8080"], "192.0.2.5");
    assert_replaces(&agent, &["192.0.2.5:8080", "--weight", "2"], "192.0.2.5");
    for address in ["192.0.2.6:8080", ":8080"] {
        let refusal = register(&agent, &[address]);
        for text in ["at 192.0.2.5:8080", "--id", "tidings service deregister web --id 8080"] {
            refusal.assert_failed(1, text);
        }
    }
    let response = agent.request("PUT", "/v1/services/web/8080", br#"{"address": "192.0.2.6:8080"}"#);
    response.assert_problem_json(409, "id-taken");
    assert_eq!(agent.get_json("/v1/services/web/8080")["weight"], 2);

    assert_replaces(&agent, &["192.0.2.7:8080", "--id", "8080"], "192.0.2.7");
    agent.run_cli_ok(&["service", "drain", "web"]);
    assert_replaces(&agent, &["192.0.2.8:8080"], "192.0.2.8");
    let failing = br#"{"address": "192.0.2.8:8080", "health": "failing"}"#;
    assert_eq!(agent.request("PUT", "/v1/services/web/8080", failing).status, 200);
    assert_replaces(&agent, &["[::1]:8080"], "::1");
    assert_replaces(&agent, &[":8080"], "127.0.0.1");
}

#[test]
fn wait_that_fails_on_a_drained_instance_names_the_command_that_ends_the_drain() {
    let agent = Agent::start("a", &[]);
    register(&agent, &["192.0.2.5:8080"]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    let waits = [&["--own-instances"][..], &["--service", "web"]].map(|args| [&["wait"], args].concat());
    for wait in &waits {
        let output = agent.run_cli(&[wait, &["--timeout", "0s"][..]].concat());
        output.assert_failed(4, "run `tidings service maintenance web --id 8080 off` on a");
    }
    agent.run_cli_ok(&["service", "maintenance", "web", "--id", "8080", "off"]);
    for wait in &waits {
        agent.run_cli_ok(wait);
    }
}
