//! Tests that state that is too large for datagrams reaches a new node over streams.

use crate::harness::Agent;

#[test]
fn state_is_compressed_only_if_both_agents_allow_it() {
    let value = "v".repeat(60_000);
    for (at_owner, at_reader, is_compressed) in
        [("on", "on", true), ("off", "on", false), ("on", "off", false)]
    {
        let owner = Agent::start("owner", &["--compression", at_owner]);
        assert_eq!(owner.request("PUT", "/v1/kv/@self/large", value.as_bytes()).status, 200);
        let reader = Agent::start_with_seed("reader", &owner, &["--compression", at_reader]);
        reader.poll_json_until("/v1/members", |members| members[0]["keys"] == 1);
        assert_eq!(reader.get_json("/v1/kv/owner/large")["value"], value);
        let stream_bytes = reader.get_json("/v1/status")["received"]["stream_bytes"].as_u64().unwrap();
        assert_eq!(stream_bytes < 6_000, is_compressed, "{at_owner}, {at_reader}: {stream_bytes}");
    }
}

#[test]
fn largest_value_and_thousands_of_keys_reach_a_new_node() {
    // A watch connection would count as a stream too.
    let owner = Agent::start("rich", &["--crash-watch", "off"]);
    let largest_value = "v".repeat(64 << 10);
    assert_eq!(owner.request("PUT", "/v1/kv/@self/largest", largest_value.as_bytes()).status, 200);
    for number in 0..3_000 {
        let path = format!("/v1/kv/@self/many/{number}");
        assert_eq!(owner.request("PUT", &path, number.to_string().as_bytes()).status, 200);
    }
    let new_agent = Agent::start_with_seed("newcomer", &owner, &[]);
    new_agent.poll_json_until("/v1/members", |members| members[1]["keys"] == 3_001);
    assert_eq!(new_agent.get_json("/v1/kv/rich/largest")["value"], largest_value);
    assert_eq!(new_agent.get_json("/v1/kv/rich/many/2999")["value"], "2999");
    new_agent.wait_for_live_members(2);
    let digest = owner.poll_json_until("/v1/status", |status| status["live"] == 2)["digest"].clone();
    let status = new_agent.poll_json_until("/v1/status", |status| status["digest"] == digest);
    let stream_count = status["sent"]["streams"].as_u64().max(status["received"]["streams"].as_u64());
    assert!(stream_count > Some(0), "{status}");
    assert_eq!(status["blocked_streams"], serde_json::json!([]));
}
