//! Tests resolvers and other programs that discover services through an agent, with the configurations from
//! `docs/dns.md` and `docs/proxies.md`. They run on the simulated machine api-1.
//!
//! Run as root with `cargo test -p tidings-agent --test it -- --ignored resolvers`.

use std::process::Command;

use tempfile::TempDir;

use crate::manual::doc_example_parser;
use crate::manual::simulated_machines::{ShellOutput, SimulatedMachines};

/// Returns the only example in the pages on DNS, proxies and recipes that contains `marker`.
pub(super) fn documented_config(marker: &str) -> String {
    let examples = doc_example_parser::parse_examples(
        &["docs/dns.md", "docs/proxies.md", crate::manual::recipes::PAGE]
            .map(doc_example_parser::read_page)
            .concat(),
    );
    let mut matching = examples.into_iter().map(|example| example.text).filter(|text| text.contains(marker));
    let text = matching.next().unwrap_or_else(|| panic!("no example has {marker:?}"));
    assert_eq!(matching.next(), None, "only one example has {marker:?}");
    text
}

/// The simulated machine api-1, with a running agent.
struct AgentMachine(SimulatedMachines);

impl AgentMachine {
    fn new(test_name: &str, dns_address: &str) -> Self {
        let mut machine = Self(SimulatedMachines::new(test_name));
        machine.run_ok(&format!("tidings agent --dns {dns_address} >agent.log 2>&1 & tidings wait --ready"));
        machine
    }

    fn write_file(&self, name: &str, text: &str) {
        self.0.write_file("api-1", name, text);
    }

    /// Runs a shell command, asserts that it succeeds, and returns its stdout.
    fn run_ok(&mut self, command: &str) -> String {
        let ShellOutput { exit_code, stdout, stderr } = self.0.run("api-1", command, None);
        assert_eq!(exit_code, "0", "{command}\n{stdout}{stderr}");
        stdout
    }

    /// Starts a resolver in the background, and waits until it responds to queries.
    fn start_resolver(&mut self, resolver_command: &str) {
        let wait_for_resolver =
            format!("until {DIG_COMMAND} version.bind CH TXT >/dev/null; do kill -0 $! || exit; done");
        self.run_ok(&format!(
            "{resolver_command} >resolver.log 2>&1 & ({wait_for_resolver}) || ! cat resolver.log"
        ));
    }

    /// Queries the resolver, and returns the response code and the answer records.
    fn dig(&mut self, name: &str, record_type: &str) -> (String, Vec<String>) {
        let dig_output = self.run_ok(&format!("{DIG_COMMAND} {name} {record_type}"));
        let rcode = dig_output.split("status: ").nth(1).and_then(|rest| rest.split(',').next());
        let records = dig_output.lines().filter(|line| !line.starts_with(';') && !line.is_empty());
        let records = records.map(|line| line.split_whitespace().skip(3).collect::<Vec<_>>().join(" "));
        (rcode.unwrap_or_else(|| panic!("no code: {dig_output}")).to_owned(), records.collect())
    }

    /// Asserts that queries through the resolver return the agent's current instances, never cached ones.
    fn assert_resolves_services(&mut self) {
        let noerror_with =
            |records: &[&str]| ("NOERROR".to_owned(), records.iter().map(|&record| record.into()).collect());
        for _ in 0..2 {
            assert_eq!(self.dig("web.service.tidings", "A").0, "NXDOMAIN");
            self.run_ok("tidings service register web --address 10.0.0.7:8080");
            assert_eq!(self.dig("web.service.tidings", "A"), noerror_with(&["A 10.0.0.7"]));
            assert_eq!(self.dig("web.service.tidings", "AAAA"), noerror_with(&[]));
            let record = "SRV 1 1 8080 0a000007.addr.tidings.";
            assert_eq!(self.dig("_web._tcp.service.tidings", "SRV"), noerror_with(&[record]));
            assert_eq!(self.dig("0a000007.addr.tidings", "A"), noerror_with(&["A 10.0.0.7"]));
            self.run_ok("tidings service maintenance web on");
            assert_eq!(self.dig("web.service.tidings", "A"), noerror_with(&[]));
            assert_eq!(self.dig("_web._tcp.service.tidings", "SRV").0, "NXDOMAIN");
            self.run_ok("tidings service maintenance web off");
            assert_eq!(self.dig("_web._tcp.service.tidings", "SRV"), noerror_with(&[record]));
            self.run_ok("tidings service deregister web");
        }
        // This many records do not fit into a UDP response of the usual size.
        self.run_ok("for n in $(seq 100); do tidings service register many --id $n --address 10.0.1.$n:80 || exit; done");
        assert_eq!(self.dig("many.service.tidings", "A").1.len(), 100);
    }
}

/// The `dig` command that queries the machine's resolver.
const DIG_COMMAND: &str = "dig +noall +comments +answer +time=5 +tries=1 @127.0.0.53";

#[test]
#[ignore = "needs root and dnsmasq"]
fn dnsmasq_forwards_queries_to_the_agent() {
    let mut machine = AgentMachine::new("dnsmasq", "127.0.0.1:8600");
    machine.write_file("tidings.conf", &documented_config("rebind-domain-ok"));
    machine.start_resolver(
        "dnsmasq --keep-in-foreground --user=root --pid-file= --listen-address=127.0.0.53 --bind-interfaces --no-resolv --no-hosts \
         --stop-dns-rebind --conf-file=tidings.conf",
    );
    machine.assert_resolves_services();
}

/// The DNSSEC trust anchor of the root zone. When unbound has this anchor but cannot reach the root servers,
/// it rejects every name that is not configured as insecure.
const ROOT_TRUST_ANCHOR: &str =
    ". IN DS 20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D";

#[test]
#[ignore = "needs root and unbound"]
fn unbound_forwards_queries_to_the_agent() {
    let mut machine = AgentMachine::new("unbound", "127.0.0.1:8600");
    machine.write_file("tidings.conf", &documented_config("domain-insecure"));
    let base_config = format!(
        "server:\n directory: \".\"\n chroot: \"\"\n username: \"\"\n pidfile: \"\"\n use-syslog: no\n interface: 127.0.0.53\n \
         private-address: 10.0.0.0/8\n trust-anchor: \"{ROOT_TRUST_ANCHOR}\"\ninclude: tidings.conf\n"
    );
    machine.write_file("unbound.conf", &base_config);
    machine.start_resolver("unbound -d -c unbound.conf");
    machine.assert_resolves_services();
}

/// The test unpacks the systemd-resolved package instead of installing it, because installing it would
/// replace the host's resolver. systemd-resolved also needs its own user and a network link that is up.
#[test]
#[ignore = "needs root and apt-get"]
fn systemd_resolved_forwards_queries_to_the_agent() {
    let dir = TempDir::new().expect("a directory");
    let unpack_script = "apt-get download systemd-resolved libsystemd-shared && for file in *.deb; do dpkg-deb -x $file . || exit; done";
    let output =
        Command::new("sh").args(["-c", unpack_script]).current_dir(&dir).output().expect("a shell runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut machine = AgentMachine::new("resolved", "127.0.0.1:8600");
    machine.write_file("tidings.conf", &documented_config("Domains=~tidings"));
    let root = dir.path().display();
    machine.run_ok(&format!(
        "cp /etc/passwd . && echo systemd-resolve:x:990:990::/:/bin/false >>passwd && mount --bind passwd /etc/passwd &&
         mkdir {root}/etc/systemd/resolved.conf.d /run/systemd && mount --bind {root}/etc/systemd /etc/systemd &&
         cp tidings.conf /etc/systemd/resolved.conf.d && printf '[Resolve]\nDNSSEC=yes\n' >/etc/systemd/resolved.conf.d/own.conf &&
         mkdir /run/dnssec-trust-anchors.d && echo tidings >/run/dnssec-trust-anchors.d/tidings.negative"
    ));
    machine.start_resolver(&format!(
        "LD_LIBRARY_PATH=$(echo {root}/usr/lib/*/systemd) {root}/lib/systemd/systemd-resolved"
    ));
    machine.assert_resolves_services();
}

#[test]
#[ignore = "needs root and coredns"]
fn coredns_forwards_queries_to_the_agent() {
    let mut machine = AgentMachine::new("coredns", "127.0.0.1:8600");
    machine.write_file("Corefile", &documented_config("forward . "));
    machine.start_resolver("coredns -conf Corefile");
    machine.assert_resolves_services();
}

/// HAProxy treats a truncated DNS response as complete, and would take the missing instances out of service.
#[test]
#[ignore = "needs root and haproxy"]
fn haproxy_discovers_all_instances_by_dns() {
    let AgentMachine(mut machines) = AgentMachine::new("haproxy", "0.0.0.0:8600");
    let mut write_and_run = |machine: &str, command: &str, files: &[(&str, &str)]| {
        for (name, text) in files {
            machines.write_file(machine, name, text);
        }
        let output = machines.run(machine, command, None);
        assert_eq!(output.exit_code, "0", "{machine}: {command}\n{}{}", output.stdout, output.stderr);
        output.stdout
    };
    let mut registered_count = 0;
    let base_config = ("own.cfg", "global\n stats socket ipv4@127.0.0.1:9999\nbackend saved\n mode http\n");
    let fast_resolve_config =
        documented_config("server-template").replace("  accepted", "  timeout resolve 50ms\n  accepted");
    // The second and third cases cover users who omit `tcp@`. In the last, the answer exceeds 8 KiB.
    for (machine, server, instance_count, expected) in [
        ("api-1", "tcp@127.0.0.1:8600", 40, "40\n"),
        ("api-1", "127.0.0.1:8600", 40, "40\n"),
        ("api-2", "10.0.0.7:8600", 40, "40\n"),
        ("api-1", "tcp@127.0.0.1:8600", 200, "60\n"),
    ] {
        let register_script = format!(
            "for n in $(seq {} {instance_count}); do
                tidings service register web --address 10.0.0.7:$((9000 + n)) || exit
            done",
            registered_count + 1
        );
        write_and_run("api-1", &register_script, &[]);
        registered_count = instance_count;
        let config = ("haproxy.cfg", &*fast_resolve_config.replace("tcp@127.0.0.1:8600", server));
        let command = "
            ask() { (exec 4<>/dev/tcp/127.0.0.1/9999 && echo \"$1\" >&4 && cat <&4); }
            haproxy -db -f own.cfg -f haproxy.cfg >haproxy.log 2>&1 &
            until ask 'show resolvers' | awk '$1 == \"valid:\" { answers += $2 } END { exit answers < 20 }'; do :; done
            ask 'show stat' | grep -c '^web,web.*,no check,'; kill $!; wait $!; grep 'going DOWN' haproxy.log; true";
        assert_eq!(write_and_run(machine, command, &[base_config, config]), expected, "{server}");
    }
}

#[test]
#[ignore = "needs root and prometheus"]
fn prometheus_finds_instances() {
    let mut machine = AgentMachine::new("prometheus", "off");
    // The agent's own API serves metrics, so it can stand in for the service.
    machine.run_ok("tidings service register web --address 127.0.0.1:8435");
    machine.write_file(
        "own.yaml",
        &format!("global:\n  scrape_interval: 1s\n{}", documented_config("http_sd_configs")),
    );
    machine.run_ok("prometheus --config.file=own.yaml >prometheus.log 2>&1 &
        until curl -s 127.0.0.1:9090/api/v1/targets | grep '\"__meta_tidings_node\":\"api-1\".*\"health\":\"up\"'; do :; done");
}
