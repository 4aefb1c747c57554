//! Tests that Tidings' own interfaces tell apart the Consul services whose names share a label.

use serde_json::{Value, json};

use super::{CONSUL_FLAGS, consul_put};
use crate::harness::Agent;
use crate::services::dns_protocol::answer_summary;

fn register(agent: &Agent, name: &str, port: u16) {
    consul_put(agent, "agent/service/register", &json!({"Name": name, "Port": port}));
}

fn ports(instances: &Value) -> Value {
    instances.as_array().unwrap().iter().map(|instance| instance["port"].clone()).collect()
}

#[test]
fn an_exact_name_wins_over_a_shared_label() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    register(&agent, "订单-api", 9001);
    register(&agent, "支付-api", 9002);
    agent.run_cli_ok(&["service", "register", "api", "--address", ":9000"]);
    for (name, port) in [("api", 9000), ("订单-API", 9001), ("支付-api", 9002)] {
        assert_eq!(ports(&agent.run_cli_json(&["services", name, "--checks"])), json!([port]));
        assert_eq!(agent.run_cli_json(&["pick", name])["port"], port);
        let route = agent.run_cli_json(&["route", "key", "--service", name]);
        assert_eq!(
            (route.as_array().unwrap().len(), &route[0]["address"]),
            (1, &json!(format!("127.0.0.1:{port}")))
        );
    }
    assert_eq!(ports(&agent.run_cli_json(&["services", "--checks"])), json!([9000, 9002, 9001]));
    assert!(agent.run_cli_ok(&["status"]).contains("3 services in the cluster"));

    agent.run_cli_ok(&["service", "maintenance", "api", "on"]);
    agent.run_cli_ok(&["service", "deregister", "支付-api"]);
    let live = agent.run_cli_json(&["services", "--live"]);
    assert_eq!(
        [&ports(&live), &live[0]["service"], &live[0]["original_name"]],
        [&json!([9001]), &json!("api"), &json!("订单-api")]
    );
}

#[test]
fn a_label_works_until_a_second_service_claims_it() {
    let agent = Agent::start("a", &[&CONSUL_FLAGS[..], &["--dns", "127.0.0.1:0"]].concat());
    let dns = |name: &str| answer_summary(agent.dns_address.unwrap(), &format!("{name}.service.tidings SRV"));
    register(&agent, "user.rpc", 1);
    assert_eq!(ports(&agent.get_json("/v1/services/user-rpc")), json!([1]));
    assert_eq!(dns("user-rpc"), "SRV 1 1 1 7f000001.addr.tidings");

    register(&agent, "user_rpc", 2);
    for path in [
        "services/user-rpc",
        "services/user-rpc/pick",
        "route/k?service=user-rpc",
        "sd/prometheus?service=user-rpc",
    ] {
        let response = agent.request("GET", &format!("/v1/{path}"), b"");
        response.assert_problem_json(409, "ambiguous-service");
        assert!(
            response.body.contains("user.rpc") && response.body.contains("user_rpc"),
            "{}",
            response.body
        );
    }
    assert_eq!([dns("user-rpc"), dns("USER_rpc")], ["SERVFAIL", "SRV 1 1 2 7f000001.addr.tidings"]);
    assert_eq!(agent.get_json("/v1/sd/prometheus?service=user.rpc")[0]["targets"], json!(["127.0.0.1:1"]));
    assert!(agent.run_cli_ok(&["status"]).contains("share the label user-rpc"));
}
