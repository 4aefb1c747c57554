//! Tests clusters of several agents: replication of writes, failure detection, restarts and graceful leaves.

use tempfile::TempDir;

use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address};

/// Starts `size` agents and waits until they all know each other. The first agent is the seed, and the last
/// one uses `data_dir`.
fn start_cluster(size: usize, data_dir: &TempDir) -> Vec<Agent> {
    let mut agents = vec![Agent::start("node-1", &[])];
    for number in 2..=size {
        let dir = data_dir.path().to_str().expect("a path in UTF-8");
        let flags: &[&str] = if number == size { &["--data-dir", dir] } else { &[] };
        agents.push(Agent::start_with_seed(&format!("node-{number}"), &agents[0], flags));
    }
    for agent in &agents {
        agent.wait_for_live_members(size);
    }
    agents
}

#[test]
fn write_on_one_agent_reaches_all_agents() {
    let data_dir = TempDir::new().expect("a directory");
    let agents = start_cluster(5, &data_dir);
    agents[2].run_cli_ok(&["set", "service/web", "10.0.0.3:8080"]);
    for agent in &agents {
        agent.wait_for_key("node-3/service/web=10.0.0.3:8080");
        assert_eq!(agent.run_cli_ok(&["get", "node-3", "service/web"]), "10.0.0.3:8080");
    }
    agents[2].run_cli_ok(&["delete", "service/web"]);
    agents[2].run_cli_ok(&["set", "after", "the delete"]);
    for agent in &agents {
        agent.wait_for_key("node-3/after=the delete");
        assert_eq!(agent.run_cli(&["get", "node-3", "service/web"]).exit_code, Some(1));
        agent.run_cli_ok(&["wait", "--converged", "--members", "5"]);
    }
    let digests: Vec<_> =
        agents.iter().map(|agent| agent.run_cli_json(&["status"])["digest"].clone()).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
}

#[test]
fn crashed_node_restarts_with_saved_keys_and_a_new_generation() {
    let data_dir = TempDir::new().expect("a directory");
    let mut agents = start_cluster(5, &data_dir);
    let victim = agents.pop().expect("five agents");
    victim.run_cli_ok(&["set", "kept", "on disk"]);
    for agent in &agents {
        agent.wait_for_key("node-5/kept=on disk");
    }
    let old_generation = victim.member("node-5")["generation"].as_u64().expect("a number");

    victim.signal("KILL");
    drop(victim);
    for agent in &agents {
        agent.wait_for_live_members(4);
        let member = agent.member("node-5");
        assert_eq!(member["state"], "unreachable");
        // Phi may be below the threshold, because evidence from other nodes counts as well.
        assert!(member["phi"].as_f64().expect("a number") > 0.0, "{member}");
        assert_eq!(agent.run_cli_ok(&["get", "node-5", "kept"]), "on disk");
    }
    assert!(
        agents[0].run_cli_ok(&["members"]).contains("4 live · 1 unreachable · 0 departed, as seen by node-1")
    );

    let dir = data_dir.path().to_str().expect("a path in UTF-8");
    let restarted_agent = Agent::start_with_seed("node-5", &agents[0], &["--data-dir", dir]);
    assert_eq!(restarted_agent.run_cli_ok(&["get", "@self", "kept"]), "on disk");
    for agent in agents.iter().chain([&restarted_agent]) {
        agent.wait_for_live_members(5);
        assert!(agent.member("node-5")["generation"].as_u64().expect("a number") > old_generation);
        agent.wait_for_key("node-5/kept=on disk");
    }
}

#[test]
fn graceful_leave_marks_a_node_departed_not_unreachable() {
    let data_dir = TempDir::new().expect("a directory");
    let mut agents = start_cluster(3, &data_dir);
    let mut leaving_agent = agents.pop().expect("three agents");
    assert_eq!(
        leaving_agent.run_cli_json(&["leave"]),
        serde_json::json!({"name": "node-3", "state": "departed"})
    );
    assert_eq!(leaving_agent.wait_for_exit().code(), Some(0));
    for agent in &agents {
        agent.wait_for_live_members(2);
        assert_eq!(agent.member("node-3")["state"], "departed");
        assert_eq!(agent.run_cli_json(&["status"])["departed"], 1);
    }
}

#[test]
fn sigterm_and_sigint_cause_a_graceful_leave() {
    for signal in ["TERM", "INT"] {
        let remaining_agent = Agent::start("stays", &[]);
        let mut leaving_agent = Agent::start_with_seed("goes", &remaining_agent, &[]);
        remaining_agent.wait_for_live_members(2);
        leaving_agent.signal(signal);
        assert_eq!(leaving_agent.wait_for_exit().code(), Some(0), "SIG{signal}");
        remaining_agent.wait_for_live_members(1);
        assert_eq!(remaining_agent.member("goes")["state"], "departed", "SIG{signal}");
    }
}

/// Terminals and supervisors often send a signal twice. The test first kills the only peer that could confirm
/// the agent's leave. The leave therefore lasts long enough for further signals to arrive.
#[test]
fn leaving_agent_ignores_repeated_signals_and_logs_missing_acks() {
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = dir.path().join("log");
    let mut crashed_agent = Agent::start("gone", &[]);
    let seed = crashed_agent.gossip_address.to_string();
    let mut leaving_agent = Agent::start_with_log_file("goes", &["--seed", &seed], &log_path);
    leaving_agent.wait_for_live_members(2);
    crashed_agent.signal("KILL");
    crashed_agent.wait_for_exit();
    leaving_agent.signal("INT");
    let log_contains = |text: &str| std::fs::read_to_string(&log_path).expect("a log").contains(text);
    wait_until("the agent is stopping", || log_contains("received a stop signal"));
    leaving_agent.signal("INT");
    leaving_agent.signal("TERM");
    assert_eq!(leaving_agent.wait_for_exit().code(), Some(0));
    assert!(log_contains("no other node confirmed that this node is leaving") && log_contains("left"));
}

/// `tidings wait --at-least` must not return before the agent is ready. The agents of a new cluster see each
/// other at once, but each becomes ready only after it has finished searching for an existing cluster to
/// join.
#[test]
fn waiting_for_a_member_count_also_waits_for_readiness() {
    let addresses = [reserve_address(), reserve_address()].map(|address| address.to_string());
    let start = |name, listen| {
        Agent::start(name, &["--listen", listen, "--seed", &addresses[0], "--seed", &addresses[1]])
    };
    let first_agent = start("a", &addresses[0]);
    let _second_agent = start("b", &addresses[1]);
    first_agent.run_cli_ok(&["wait", "--at-least", "2"]);
    assert_eq!(first_agent.request("GET", "/readyz", b"").status, 200);
}
