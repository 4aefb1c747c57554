//! What lookups return after a node has crashed: at an agent that starts later, and once its address is reused.

use domain::base::iana::Rtype;

use crate::harness::{Agent, reserved};
use crate::services::dns;

/// Registers an instance of `service` at `pod`, waits until `seed` knows it, and crashes the pod.
fn crash_with_instance(seed: &Agent, pod: Agent, service: &str) {
    pod.ok(&["service", "register", service, "--address", ":8080"]);
    seed.ok(&["wait", "--service", service]);
    pod.signal("KILL");
    drop(pod);
    seed.wait_for_members(1);
}

#[test]
fn a_new_agent_never_reports_a_dead_node_as_live() {
    let seed = Agent::start("seed", &[]);
    crash_with_instance(&seed, Agent::join("pod", &seed, &[]), "web");

    let newcomer = Agent::join("newcomer", &seed, &[]);
    let instances = newcomer.fetch_until("/v1/services/web", |all| all[0]["node"] == "pod");
    assert_eq!((&instances[0]["live"], &instances[0]["doubtful"]), (&false.into(), &true.into()));
    assert_eq!(newcomer.member("pod")["state"], "unreachable");
}

#[test]
fn a_dead_node_is_no_fallback_once_its_address_is_reused() {
    let address = reserved().to_string();
    let seed = Agent::start("seed", &["--dns", "127.0.0.1:0"]);
    let server = seed.dns.expect("the agent serves DNS");
    crash_with_instance(&seed, Agent::join("pay-1", &seed, &["--listen", &address]), "pay");
    assert_eq!(seed.ok(&["pick", "pay"]).trim(), "127.0.0.1:8080", "a doubtful instance is a fallback");

    let _successor = Agent::join("blog-1", &seed, &["--listen", &address]);
    seed.wait_for_members(2);
    let instances = seed.fetch_until("/v1/services/pay", |all| all[0]["doubtful"].is_null());
    assert_eq!(instances[0]["reason"], "another node has taken its node's address");
    assert_eq!(seed.run(&["pick", "pay"]).code, Some(1));
    for path in ["/v1/services/pay?live=true", "/v1/sd/prometheus"] {
        assert_eq!(seed.fetch(path), serde_json::json!([]), "{path}");
    }
    for name in ["pay.service.tidings", "pay-1.node.tidings"] {
        assert_eq!(dns(server, name, Rtype::A).2, Vec::<String>::new(), "{name}");
    }
}
