//! Tests that no machine is sent to an address that means something else there.

use super::NamespacedHosts;

/// Returns the output of a shell command on `host`.
fn output_of(hosts: &NamespacedHosts, host: &str, script: &str) -> String {
    String::from_utf8(hosts.command(host, "sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

fn start_two_hosts(test_name: &str) -> NamespacedHosts {
    let mut hosts = NamespacedHosts::on_one_switch(test_name, &["a", "b"]);
    for host in ["a", "b"] {
        let flags = "--seed 10.9.0.1 --api 0.0.0.0:8435 --dns 0.0.0.0:8600 --consul 127.0.0.1:8500";
        hosts.start_agent(host, &Vec::from_iter(flags.split(' ')));
    }
    for host in ["a", "b"] {
        hosts.wait_for_output(host, &["members"], "2 live");
        assert!(hosts.run(host, &["wait", "--ready"]).status.success());
    }
    hosts
}

#[test]
#[ignore = "needs root, ip, curl and dig"]
fn instance_on_loopback_serves_only_its_own_machine() {
    let hosts = start_two_hosts("loopback");
    assert!(hosts.run("a", &["service", "register", "db", "--address", "127.0.0.1:9000"]).status.success());
    hosts.wait_for_output("b", &["services", "db"], "loopback interface of another machine");
    let mut lookups = vec!["curl -s '127.0.0.1:8500/v1/health/service/db?passing'".to_owned()];
    // Host b asks both its own agent and that of the instance.
    for agent in ["127.0.0.1", "10.9.0.1"] {
        let routes =
            ["services/db?live", "services/db/pick", "route/k?service=db", "sd/prometheus?service=db"];
        lookups.extend(routes.map(|route| format!("curl -s '{agent}:8435/v1/{route}'")));
        lookups.extend(
            ["tidings", "consul"].map(|zone| format!("dig +short -p 8600 @{agent} db.service.{zone}")),
        );
    }
    for lookup in lookups {
        assert!(output_of(&hosts, "a", &lookup).contains("127.0.0.1"), "{lookup}");
        assert!(!output_of(&hosts, "b", &lookup).contains("127.0.0.1"), "{lookup}");
    }
    assert!(output_of(&hosts, "b", "curl -s 10.9.0.1:8435/v1/services/db").contains("127.0.0.1"));
}

#[test]
#[ignore = "needs root and ip"]
fn bare_port_is_refused_from_another_machine() {
    let hosts = start_two_hosts("port");
    let register = |host, address| {
        hosts.run(host, &["service", "register", "web", "--address", address, "--api", "10.9.0.1"])
    };
    let refusal = String::from_utf8(register("b", ":8080").stderr).unwrap();
    assert!(refusal.contains("another machine") && refusal.contains("HOST:8080"), "{refusal}");
    assert!(register("b", "10.9.0.2:8080").status.success());
    assert!(register("a", ":8081").status.success());
}
