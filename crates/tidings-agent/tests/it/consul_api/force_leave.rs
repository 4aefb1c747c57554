//! Tests `agent/force-leave`, which autoscaling hooks call for a terminated machine.

use serde_json::Value;

use super::{CONSUL_FLAGS, array_len, consul_request, repeat_blocking_query_until};
use crate::harness::Agent;
use crate::services::third_party_tools::write_temp_file;

#[test]
fn force_leave_needs_the_token_and_removes_only_a_node_that_is_not_live() {
    let token = "secret".repeat(8);
    let (_dir, token_file) = write_temp_file("token", &token);
    let agent = Agent::start(
        "a",
        &[&CONSUL_FLAGS[..], &["--api-token-file", &token_file, "--api-token-for", "writes"]].concat(),
    );
    let observer = Agent::start_with_seed("b", &agent, &CONSUL_FLAGS);
    let terminated = Agent::start_with_seed("c", &agent, &[]);
    observer.wait_for_live_members(3);
    agent.wait_for_live_members(3);
    let status = |method, path: &str| {
        consul_request(&agent, method, &format!("agent/force-leave/{path}"), &Value::Null).status
    };
    let statuses = ["a", "c", "unknown", ""].map(|node| status("PUT", &format!("{node}?token={token}")));
    assert_eq!(statuses, [409, 409, 404, 400]);

    drop(terminated);
    agent.poll_json_until("/v1/members/c", |member| member["state"] == "unreachable");
    assert_eq!(status("PUT", "c"), 403);
    assert_eq!(status("GET", "c"), 405);
    assert_eq!(status("PUT", &format!("c?wan=1&token={token}")), 400);
    assert_eq!(status("PUT", &format!("c?prune=1&token={token}")), 200);
    repeat_blocking_query_until(&observer, "catalog/nodes", |nodes| array_len(nodes) == 2);
}
