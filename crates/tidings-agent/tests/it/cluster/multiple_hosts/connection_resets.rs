//! Tests that the crash watch does not mistake a paused agent behind a firewall for a dead one.
//!
//! The test resets connections with `ss --kill`, which needs a kernel with `CONFIG_INET_DIAG_DESTROY`.

use std::time::Duration;

use serde_json::{Value, json};

use super::NamespacedHosts;
use crate::harness::wait::poll_until_ok;

const HOSTS: [&str; 3] = ["a", "b", "c"];

/// Polls the status of the agent on `host` until it satisfies `condition`, and returns that status.
fn wait_for_status(hosts: &NamespacedHosts, host: &str, condition: impl Fn(&Value) -> bool) -> Value {
    poll_until_ok(Duration::from_secs(90), || {
        let stdout = hosts.run(host, &["status", "-o", "json"]).stdout;
        let status: Value = serde_json::from_slice(&stdout).unwrap_or_default();
        if condition(&status) { Ok(status) } else { Err(format!("the status of {host} is still {status}")) }
    })
}

fn wait_for_three_rounds(hosts: &NamespacedHosts) {
    let status = wait_for_status(hosts, "a", Value::is_object);
    let rounds = status["rounds"].as_u64().expect("a number");
    wait_for_status(hosts, "a", |status| status["rounds"].as_u64() >= Some(rounds + 3));
}

fn wait_for_watch_connections(hosts: &NamespacedHosts) {
    for host in HOSTS {
        wait_for_status(hosts, host, |status| status["watched"].as_array().map(Vec::len) == Some(2));
    }
    // An agent suspends all verdicts for two intervals after it has joined, or has been paused or isolated.
    wait_for_three_rounds(hosts);
}

/// Pauses the agent on c, and resets all watch connections while every host rejects new TCP connections and
/// loses `loss_percent` of its incoming packets. Ends these faults once any crash check has expired.
fn pause_agent_and_reset_connections(hosts: &NamespacedHosts, loss_percent: u32) {
    hosts.run_script(&format!(
        "
        for h in a b c; do ip netns exec @$h nft 'table ip faults {{ chain in {{ type filter hook input priority 0; iifname eth0 numgen random mod 100 < {loss_percent} drop; tcp dport 8434 reject with tcp reset; }}; }}' || exit 1; done
        kill -STOP $(ip netns pids @c)
        for h in a b c; do ip netns exec @$h ss --kill --tcp state established '( sport = :8434 or dport = :8434 )' || exit 1; done
        "
    ));
    // The empty lists prove that the connections were really reset.
    for host in ["a", "b"] {
        wait_for_status(hosts, host, |status| status["watched"] == json!([]));
    }
    wait_for_three_rounds(hosts);
    hosts.run_script(
        "
        kill -CONT $(ip netns pids @c)
        for h in a b c; do ip netns exec @$h nft delete table ip faults || exit 1; done
        ",
    );
}

#[test]
#[ignore = "needs root, ip, ss and nft"]
fn reset_and_rejected_connections_do_not_make_a_paused_agent_unreachable() {
    let mut hosts = NamespacedHosts::new("resets");
    hosts.run_script(
        "
        ip netns add @switch && ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up
        n=0; for h in a b c; do n=$((n + 1)); ip netns add @$h && ip -n @$h link set lo up && ip link add eth0 netns @$h type veth peer name port-$h netns @switch && ip -n @switch link set port-$h master br0 up && ip -n @$h addr add 10.9.0.$n/24 dev eth0 && ip -n @$h link set eth0 up || exit 1; done
        ",
    );
    for host in HOSTS {
        hosts.start_agent(host, &["--seed", "10.9.0.1", "--patience", "1000"]);
    }
    wait_for_watch_connections(&hosts);

    for loss_percent in [0, 25] {
        pause_agent_and_reset_connections(&hosts, loss_percent);
        wait_for_watch_connections(&hosts);
        for host in HOSTS {
            let output = hosts.run(host, &["timeline"]);
            assert!(output.status.success());
            let timeline = String::from_utf8_lossy(&output.stdout);
            assert!(!timeline.contains("unreachable"), "{host} with {loss_percent} % loss: {timeline}");
        }
    }

    // The crash watch does work on this network, also with connections that were opened again.
    hosts.run_script("kill -KILL $(ip netns pids @c)");
    hosts.wait_for_output("a", &["why", "c"], "gossip port refused UDP and TCP, confirmed by b");
}
