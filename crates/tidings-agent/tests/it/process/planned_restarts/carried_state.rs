//! Health and withdrawals survive a restart only as far as they still apply.

use super::*;

fn register(agent: &Agent, name: &str, definition: &Value) {
    let response = agent.request("PUT", &format!("/v1/services/{name}/1"), definition.to_string().as_bytes());
    assert!(response.status < 300, "{}", response.body);
}

fn own_health(agent: &Agent) -> Value {
    let instances = agent.get_json("/v1/services?node=@self");
    let health = |instance: &Value| {
        let is_drained = instance["reason"] == "it was drained";
        (
            instance["service"].as_str().unwrap().to_owned(),
            if is_drained { json!("drained") } else { instance["health"].clone() },
        )
    };
    instances.as_array().unwrap().iter().map(health).collect()
}

#[test]
fn health_does_not_move_to_a_new_node_address() {
    let machine = Machine::new();
    let args = [&RESTART_ON_INTERRUPT[..], &LONG_PATIENCE].concat();
    let agent = machine.start("api-1", &args);
    let service = RecordingServer::start_ok();
    register_web(&agent, &service);
    register(&agent, "beat", &json!({"port": 80, "check": "ttl:1h"}));
    register(&agent, "fixed", &json!({"address": "127.0.0.9:80", "check": "ttl:1h"}));
    service.hold_requests();
    stop(agent, "INT");
    let agent = machine.start("api-1", &[&args[..], &["--advertise", "127.0.0.2"]].concat());
    assert_eq!(own_health(&agent), json!({"web": "failing", "beat": "failing", "fixed": "passing"}));
}

#[test]
fn older_saved_instances_do_not_undo_withdrawals() {
    for (signal, is_marked) in [("INT", true), ("TERM", true), ("TERM", false)] {
        let machine = Machine::new();
        let path = |name: &str| machine.dir.path().join(name);
        fs::write(path("agent.toml"), "[[service]]\nname = 'file'\nid = '1'\nport = 80\n").unwrap();
        let config_flag = format!("--config={}", path("agent.toml").display());
        let args = [&RESTART_ON_INTERRUPT[..], &[&config_flag]].concat();
        let agent = machine.start("api-1", &args);
        for name in ["drained", "failed", "gone", "kept", "retagged"] {
            register(&agent, name, &json!({"port": 9, "check": "ttl:1h"}));
        }
        stop(agent, "INT");

        // This makes saving the services fail, while the node's keys are still saved, as on a full disk.
        fs::create_dir(path("services.new")).unwrap();
        let agent = machine.start("api-1", &args);
        agent.request("PUT", "/v1/services/file/1/maintenance", b"on");
        agent.request("POST", "/v1/services/drained/1/drain", b"");
        let mut expected =
            json!({"file": "maintenance", "drained": "drained", "failed": "failing", "kept": "passing"});
        if is_marked {
            agent.request("DELETE", "/v1/services/gone/1", b"");
            register(&agent, "failed", &json!({"port": 9, "check": "ttl:1h", "health": "failing"}));
            register(&agent, "retagged", &json!({"port": 9, "check": "ttl:1h", "tags": {"role": "replica"}}));
            expected["retagged"] = json!("failing");
        }
        stop(agent, signal);
        fs::remove_dir(path("services.new")).unwrap();
        // A full disk can also tear one of the two snapshots.
        fs::write(path("state-0"), "torn").unwrap();
        if !is_marked {
            fs::remove_file(path("services.outdated")).unwrap();
            expected["retagged"] = json!("passing");
            expected["gone"] = json!("passing");
            expected["failed"] = json!("passing");
        }
        assert_eq!(own_health(&machine.start("api-1", &args)), expected, "{signal}");
    }
}

#[test]
fn pause_extends_a_ttl_only_once() {
    let machine = Machine::new();
    let args = [&RESTART_ON_INTERRUPT[..], &LONG_PATIENCE].concat();
    let mut agent = machine.start("api-1", &args);
    register(&agent, "web", &json!({"port": 80, "check": "ttl:1h"}));
    let mut starts = Vec::new();
    for _ in 0..3 {
        starts.push(agent.get_json(&format!("{OWN_WEB}&checks=true"))[0]["check"]["at"].to_string());
        stop(agent, "INT");
        agent = machine.start("api-1", &args);
    }
    assert!(starts[0] < starts[1] && starts[1] == starts[2], "{starts:?}");
}

#[test]
fn drained_instance_blocks_the_wait_for_own_instances() {
    let agent = Agent::start("api-1", &[]);
    register(&agent, "web", &json!({"port": 9}));
    agent.run_cli_ok(&["service", "drain", "web"]);
    agent.run_cli(&["wait", "--own-instances", "--timeout", "0s"]).assert_failed(4, "web/1 is drained");
    agent.request("PUT", "/v1/services/web/1/maintenance", b"on");
    agent.run_cli_ok(&["wait", "--own-instances"]);
}
