//! Tests instances and checks with host names that stop resolving, begin to resolve, or move.

use serde_json::json;

use super::crash_recovery::status_problems;
use crate::harness::Agent;
use crate::manual::simulated_machines::SimulatedMachines;

#[test]
fn agent_starts_although_the_host_of_a_service_does_not_resolve() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("tidings.toml");
    // The resolver rejects an empty label without asking a name server.
    std::fs::write(&config, "[[service]]\nname = 'db'\naddress = 'db..invalid:9000'\n").expect("a file");
    let agent = Agent::start("a", &["--config", config.to_str().expect("a path")]);
    assert_eq!(agent.get_json("/v1/services/db?live=true"), json!([]));
    assert!(format!("{:?}", status_problems(&agent)).contains("db..invalid"));
}

#[test]
fn heartbeat_and_drain_survive_a_restart_that_replaces_an_ip_address_by_its_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("a path").to_owned();
    let start_with_host = |host: &str| {
        let table = format!("[[service]]\nname = 'db'\naddress = '{host}:1'\ncheck = 'ttl:1h'\n");
        std::fs::write(path("tidings.toml"), table).expect("a file");
        Agent::start("a", &["--config", &path("tidings.toml"), "--data-dir", &path("data")])
    };
    // Release 0.1.1 saved only the IP address, so an upgrade looks the same.
    let agent = start_with_host("127.0.0.1");
    agent.run_cli_ok(&["service", "renew", "db"]);
    agent.run_cli_ok(&["service", "drain", "db"]);
    drop(agent);
    let agent = start_with_host("localhost");
    assert_eq!(agent.get_json("/v1/services/db/1")["health"], "maintenance");
    agent.run_cli_ok(&["service", "maintenance", "db", "off"]);
    assert_eq!(agent.get_json("/v1/services/db/1")["live"], true);
}

/// Three machines without a name server, so that a lookup fails temporarily unless `/etc/hosts` has the name.
/// The agent on api-1 has the same instance twice, as the services `native` and `consul`.
struct Machines(SimulatedMachines);

impl Machines {
    fn start(test_name: &str, address: &str, checked_host: &str) -> Self {
        let mut machines = Self(SimulatedMachines::new(test_name));
        let target = format!("{checked_host}:9000");
        let table = format!(
            "[[service]]\nname = 'native'\naddress = '{address}:9000'\ncheck = 'tcp://{target}'\nevery = '1s'\n"
        );
        machines.0.write_file("api-1", "tidings.toml", &table);
        let check = json!({"tcp": target, "interval": "1s"});
        let definition =
            json!({"service": {"name": "consul", "address": address, "port": 9000, "check": check}});
        machines.0.write_file("api-1", "consul.json", &definition.to_string());
        machines.run(
            "api-1",
            "echo 'nameserver 127.0.0.1' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf",
        );
        for machine in ["api-2", "api-3"] {
            machines.run(machine, "python3 -m http.server 9000 >/dev/null 2>&1 & echo $! >server.pid");
        }
        let agent = "tidings agent --config tidings.toml --consul 127.0.0.1:8500 --consul-config-dir .";
        machines.run("api-1", &format!("{agent} >/dev/null 2>agent.log & tidings wait --ready"));
        machines
    }

    #[track_caller]
    fn run(&mut self, machine: &str, command: &str) -> String {
        let output = self.0.run(machine, command, None);
        assert_eq!(output.exit_code, "0", "{command}: {}{}", output.stdout, output.stderr);
        output.stdout
    }

    /// Makes `db.example` resolve to `ip`, or not at all.
    fn set_record(&mut self, ip: Option<&str>) {
        let record = ip.map(|ip| format!("{ip} db.example")).unwrap_or_default();
        self.run("api-1", &format!("printf '127.0.0.1 localhost\\n{record}\\n' >/etc/hosts"));
    }

    /// Waits until the instances of both services satisfy the `jq` expression `condition`.
    #[track_caller]
    fn wait_until(&mut self, condition: &str) {
        for service in ["native", "consul"] {
            let test = format!("tidings services {service} -o json | jq -e '.[0] | {condition}' >/dev/null");
            self.run("api-1", &format!("until {test}; do sleep 0.1; done"));
        }
    }

    fn count_passing_for_consul_clients(&mut self) -> String {
        let urls = "'http://127.0.0.1:8500/v1/health/service/{native,consul}?passing'";
        self.run("api-1", &format!("curl -sf {urls} | jq -s 'add | length'")).trim().to_owned()
    }
}

#[test]
#[ignore = "needs root, iproute2, python3, curl and jq"]
fn instance_follows_its_host_name_and_outlasts_a_dns_outage() {
    let mut machines = Machines::start("moving-name", "db.example", "db.example");
    machines.wait_until(r#".health == "failing""#);
    machines.set_record(Some("10.0.0.8"));
    machines.wait_until(r#".live and .address == "10.0.0.8""#);

    // The old address is the one that clients get, so it is the one whose failure counts.
    machines.set_record(None);
    machines.run("api-2", "kill $(cat server.pid)");
    machines.wait_until(r#".health == "failing" and .address == "10.0.0.8""#);
    machines.set_record(Some("10.0.0.9"));
    machines.wait_until(".live");
    assert_eq!(
        machines.run("api-1", "tidings services -o json | jq -r '.[].address'"),
        "10.0.0.9\n10.0.0.9\n"
    );
}

#[test]
#[ignore = "needs root, iproute2, python3, curl and jq"]
fn instance_whose_check_cannot_run_is_doubtful_and_critical() {
    let mut machines = Machines::start("dns-outage", "10.0.0.8", "db.example");
    machines.set_record(Some("10.0.0.8"));
    machines.wait_until(".live");
    machines.set_record(None);
    machines.wait_until(".doubtful and (.live | not)");
    assert_eq!(machines.count_passing_for_consul_clients(), "0");
    let status = machines.0.run("api-1", "tidings status --check", None);
    assert_eq!(status.exit_code, "1");
    assert_eq!(status.stdout.matches("db.example").count(), 2, "{}", status.stdout);
    machines.set_record(Some("10.0.0.8"));
    machines.wait_until(".live");
}
