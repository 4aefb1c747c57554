//! Tests `tidings remove`, which makes the cluster forget a node that is gone for good.

use crate::harness::Agent;

#[test]
fn removed_node_is_forgotten_everywhere_and_can_rejoin() {
    let seed = Agent::start("api-1", &[]);
    let peer = Agent::start_with_seed("api-2", &seed, &[]);
    let victim = Agent::start_with_seed("api-3", &seed, &[]);
    for agent in [&seed, &peer, &victim] {
        agent.wait_for_live_members(3);
    }
    victim.run_cli_ok(&["set", "color", "green"]);
    peer.wait_for_key("api-3/color=green");
    seed.run_cli(&["remove", "api-3"]).assert_failed(1, "cannot remove api-3, because it is live");
    seed.run_cli(&["remove", "api-1"])
        .assert_failed(1, "cannot remove api-1, because it is this agent's own node");
    seed.run_cli(&["remove", "nobody"]).assert_failed(1, "unknown node \"nobody\"");
    seed.request("DELETE", "/v1/members/api-3", b"").assert_problem_json(409, "still-live");
    seed.request("DELETE", "/v1/members/nobody", b"").assert_problem_json(404, "no-such-node");
    seed.request("DELETE", "/v1/members/no%20name", b"").assert_problem_json(404, "no-such-node");

    victim.signal("KILL");
    drop(victim);
    for agent in [&seed, &peer] {
        agent.wait_for_live_members(2);
    }
    let forgotten_in_ms = seed.member("api-3")["forgotten_in_ms"].as_u64().expect("it is unreachable");
    assert!(forgotten_in_ms <= 24 * 3_600_000 && forgotten_in_ms > 23 * 3_600_000, "{forgotten_in_ms}");
    let removal = seed.run_cli_json(&["remove", "api-3"]);
    assert_eq!(
        (&removal["name"], &removal["was"], &removal["keys"]),
        (&"api-3".into(), &"unreachable".into(), &1.into())
    );
    assert_eq!(removal["remembered_for_ms"], 48 * 3_600_000);
    let second_removal = seed.run_cli_ok(&["remove", "api-3"]);
    assert!(second_removal.starts_with("api-3 was already removed "), "{second_removal}");

    for agent in [&seed, &peer] {
        let members =
            agent.poll_json_until("/v1/members?all=true", |members| members[2]["state"] == "forgotten");
        assert_eq!(members[2]["name"], "api-3");
        assert!(members[2]["remembered_for_ms"].as_u64().expect("a number") > 47 * 3_600_000, "{members}");
        assert_eq!(agent.run_cli_json(&["members"]).as_array().map(Vec::len), Some(2));
        assert!(
            agent
                .run_cli_ok(&["members", "--all"])
                .contains("2 live · 0 unreachable · 0 departed · 1 forgotten")
        );
        agent.run_cli(&["get", "api-3", "color"]).assert_failed(1, "unknown node");
    }
    seed.request("GET", "/v1/members?all=perhaps", b"").assert_problem_json(400, "bad-request");

    // A later incarnation of the removed node may join again.
    let restarted = Agent::start_with_seed("api-3", &seed, &[]);
    for agent in [&seed, &peer, &restarted] {
        agent.wait_for_live_members(3);
    }
    assert_eq!(seed.get_json("/v1/members?all=true").as_array().map(Vec::len), Some(3));
}

/// After a power cut, the nodes that restart must report the former members that have not come back.
#[test]
fn restarted_agent_reports_missing_members_until_removal() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let data_dir_flags = ["--data-dir", dir.path().to_str().expect("a path of text")];
    let peer = Agent::start("other", &[]);
    let mut survivor = Agent::start_with_seed("keeper", &peer, &data_dir_flags);
    survivor.wait_for_live_members(2);
    survivor.signal("TERM");
    assert!(survivor.wait_for_exit().success());
    peer.signal("KILL");
    drop(peer);
    let survivor = Agent::start("keeper", &data_dir_flags);
    let reports_missing_peer = |status: &serde_json::Value| {
        status["warnings"].to_string().contains("other was in the cluster before")
    };
    survivor.poll_json_until("/v1/status", reports_missing_peer);
    let removal = survivor.run_cli_ok(&["remove", "other"]);
    assert_eq!(removal.trim(), "other was already forgotten; this agent will no longer report it as missing");
    assert!(!reports_missing_peer(&survivor.get_json("/v1/status")));
    survivor.run_cli(&["remove", "other"]).assert_failed(1, "unknown node \"other\"");
}
