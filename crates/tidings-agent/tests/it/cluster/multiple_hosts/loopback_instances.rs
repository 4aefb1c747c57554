//! Tests that no machine is sent to an address that means something else there.

use std::io::{Read as _, Write as _};

use super::NamespacedHosts;

/// Returns the output of a shell command on `host`.
fn output_of(hosts: &NamespacedHosts, host: &str, script: &str) -> String {
    String::from_utf8(hosts.command(host, "sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

fn start_two_hosts(test_name: &str) -> NamespacedHosts {
    let mut hosts = NamespacedHosts::on_one_switch(test_name, &["a", "b"]);
    for host in ["a", "b"] {
        let flags = "--seed 10.9.0.1 --api 0.0.0.0:8435 --dns 0.0.0.0:8600 --consul 0.0.0.0:8500";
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
    let mut lookups = Vec::new();
    // Host b asks both its own agent and that of the instance.
    for agent in ["127.0.0.1", "10.9.0.1"] {
        let routes =
            ["services/db?live", "services/db/pick", "route/k?service=db", "sd/prometheus?service=db"];
        lookups.push(format!("curl -s '{agent}:8500/v1/health/service/db?passing'"));
        lookups.extend(routes.map(|route| format!("curl -s '{agent}:8435/v1/{route}'")));
        lookups.extend(
            ["tidings", "consul"].map(|zone| format!("dig +short -p 8600 @{agent} db.service.{zone}")),
        );
    }
    for lookup in lookups {
        assert!(output_of(&hosts, "a", &lookup).contains("127.0.0.1"), "{lookup}");
        assert!(!output_of(&hosts, "b", &lookup).contains("127.0.0.1"), "{lookup}");
    }
    assert!(output_of(&hosts, "b", "curl -s 10.9.0.1:8435/v1/services/db").contains(r#""live":false"#));

    let definition = r#"{"Name": "cache", "Address": "localhost", "Port": 9001}"#;
    output_of(
        &hosts,
        "a",
        &format!("curl -X PUT -d '{definition}' 127.0.0.1:8500/v1/agent/service/register"),
    );
    let lookup = "dig +short -p 8600 @10.9.0.1 cache.service.consul";
    assert_eq!(["a", "b"].map(|host| output_of(&hosts, host, lookup).contains("localhost")), [true, false]);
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

#[test]
#[ignore = "needs root, ip and python3"]
fn instance_whose_address_has_moved_to_another_machine_can_be_registered_again() {
    let mut hosts = start_two_hosts("moved");
    hosts.run_script("ip -n @a addr add 10.9.0.11/24 dev eth0");
    let script =
        "import socket; listener = socket.create_server(('10.9.0.11', 8080)); print(flush=True); input()";
    let mut server = hosts.command("a", "python3");
    let (mut stdin, mut stdout) = hosts.spawn_piped(server.args(["-c", script]));
    stdout.read_exact(&mut [0]).unwrap();
    let register = || hosts.run("a", &["service", "register", "web", "--address", "10.9.0.11:8080"]);
    register();
    writeln!(stdin).unwrap();
    hosts.wait_for_output("b", &["services", "web"], "nothing listens");
    hosts.run_script("ip -n @a addr del 10.9.0.11/24 dev eth0");
    register();
    hosts.wait_for_output("b", &["services", "web"], "1 live");
}

#[test]
#[ignore = "needs root, ip and python3"]
fn instance_stays_out_of_lookups_after_a_restart_without_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data-dir", dir.path().to_str().unwrap(), "--advertise", "10.9.0.1"];
    let mut hosts = NamespacedHosts::on_one_switch("lost", &["a"]);
    hosts.run_script("ip -n @a addr add 10.9.0.11/24 dev eth0");
    let script =
        "import socket; listener = socket.create_server(('10.9.0.11', 8080)); print(flush=True); input()";
    let mut server = hosts.command("a", "python3");
    let (_stdin, mut stdout) = hosts.spawn_piped(server.args(["-c", script]));
    stdout.read_exact(&mut [0]).unwrap();
    hosts.start_agent("a", &flags);
    hosts.wait_for_output("a", &["members"], "1 live");
    assert!(hosts.run("a", &["service", "register", "web", "--address", "10.9.0.11:8080"]).status.success());
    hosts.children.clear();
    hosts.run_script("ip -n @a addr del 10.9.0.11/24 dev eth0");
    hosts.start_agent("a", &flags);
    hosts.wait_for_output("a", &["services", "web"], "nothing listens");
}
