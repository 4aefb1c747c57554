//! Tests the gossip modes (push, pull and push-pull), and topologies in which a node gossips only with its
//! configured neighbours.

use crate::harness::{Agent, run_failing_agent};

#[test]
fn writes_cross_a_line_topology_with_mixed_gossip_modes() {
    let middle = Agent::start("middle", &["--mode", "push-pull"]);
    let neighbour = middle.gossip_address.to_string();
    let left = Agent::start("left", &["--neighbour", &neighbour, "--mode", "push"]);
    let right = Agent::start("right", &["--neighbour", &neighbour, "--mode", "pull"]);
    let agents_and_modes = [(&left, "push"), (&middle, "push-pull"), (&right, "pull")];
    for (agent, mode) in agents_and_modes {
        agent.run_cli_ok(&["set", "from", &agent.name]);
        assert_eq!(agent.get_json("/v1/status")["mode"], mode);
    }
    for (agent, _) in agents_and_modes {
        agent.wait_for_live_members(3);
        for (owner, _) in agents_and_modes {
            agent.wait_for_key(&format!("{}/from={}", owner.name, owner.name));
        }
    }
    assert!(left.run_cli_ok(&["status", "--verbose"]).contains(" gossip rounds in push mode\n"));
}

#[test]
fn agent_gossips_only_with_configured_neighbours() {
    let middle = Agent::start("middle", &[]);
    let neighbour = middle.gossip_address.to_string();
    let left = Agent::start("left", &["--neighbour", &neighbour]);
    let right = Agent::start("right", &["--neighbour", &neighbour]);
    for agent in [&left, &middle, &right] {
        agent.wait_for_live_members(3);
    }
    middle.signal("KILL");
    drop(middle);
    // The outer agents know each other's address, so they would stay in contact if they gossiped with
    // non-neighbours.
    for (agent, other_name) in [(&left, "right"), (&right, "left")] {
        agent.wait_for_live_members(1);
        assert_eq!(agent.member(other_name)["state"], "unreachable");
        let table = agent.run_cli_ok(&["status"]);
        assert!(table.contains("  ! 2 nodes unreachable ("), "{table}");
    }
}

#[test]
fn invalid_mode_or_neighbour_exits_with_2() {
    let output = run_failing_agent(&["--name", "a", "--mode", "both"]);
    output.assert_failed(2, "invalid value \"both\" for mode (flag --mode)");
    output.assert_failed(2, "\nfix: use push, pull or push-pull\n");
    let output = run_failing_agent(&["--name", "a", "--neighbour", "a:1", "--neighbour", "no where"]);
    output.assert_failed(2, "invalid value \"no where\" for neighbour (flag --neighbour)");
    output.assert_failed(2, "\nfix: use a list of HOST:PORT");
    run_failing_agent(&["--name", "a", "--neighbour", "a:1", "--seed", "b:2"])
        .assert_failed(2, "seeds and neighbours cannot both be configured");
}
