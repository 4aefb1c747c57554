//! Tests what lookups return after a node has crashed: at an agent that starts later, and after another node
//! has reused the crashed node's address.

use domain::base::iana::Rtype;

use crate::harness::{Agent, reserve_address};
use crate::services::discovery::dns_lookup;

/// Registers an instance of `service` at `pod`, waits until `seed` has the instance, and then kills `pod`.
fn register_instance_then_crash(seed: &Agent, pod: Agent, service: &str) {
    pod.run_cli_ok(&["service", "register", service, "--address", ":8080"]);
    seed.run_cli_ok(&["wait", "--service", service]);
    pod.signal("KILL");
    drop(pod);
    seed.wait_for_live_members(1);
}

#[test]
fn a_new_agent_never_reports_a_dead_node_as_live() {
    let seed = Agent::start("seed", &[]);
    register_instance_then_crash(&seed, Agent::start_with_seed("pod", &seed, &[]), "web");

    let new_agent = Agent::start_with_seed("newcomer", &seed, &[]);
    let instances = new_agent.poll_json_until("/v1/services/web", |instances| instances[0]["node"] == "pod");
    assert_eq!((&instances[0]["live"], &instances[0]["doubtful"]), (&false.into(), &true.into()));
    assert_eq!(new_agent.member("pod")["state"], "unreachable");
}

#[test]
fn address_reuse_removes_a_dead_node_from_lookups() {
    let address = reserve_address().to_string();
    let seed = Agent::start("seed", &["--dns", "127.0.0.1:0"]);
    let dns_server = seed.dns_address.expect("the agent serves DNS");
    register_instance_then_crash(
        &seed,
        Agent::start_with_seed("pay-1", &seed, &["--listen", &address]),
        "pay",
    );
    assert_eq!(
        seed.run_cli_ok(&["pick", "pay"]).trim(),
        "127.0.0.1:8080",
        "a doubtful instance is a fallback"
    );

    let _successor = Agent::start_with_seed("blog-1", &seed, &["--listen", &address]);
    seed.wait_for_live_members(2);
    let instances = seed.poll_json_until("/v1/services/pay", |instances| instances[0]["doubtful"].is_null());
    assert_eq!(instances[0]["reason"], "another node has taken over its node's address");
    assert_eq!(seed.run_cli(&["pick", "pay"]).exit_code, Some(1));
    for path in ["/v1/services/pay?live=true", "/v1/sd/prometheus"] {
        assert_eq!(seed.get_json(path), serde_json::json!([]), "{path}");
    }
    for name in ["pay.service.tidings", "pay-1.node.tidings"] {
        assert_eq!(dns_lookup(dns_server, name, Rtype::A).records, Vec::<String>::new(), "{name}");
    }
}
