//! Tests agents on separate hosts: with IPv4, IPv6 or both, behind NAT, and behind routers that drop packets.
//!
//! Each host is a network namespace, so the tests need root, `ip` and `nft`. Run them with
//! `cargo test -p tidings-agent --test it -- --ignored hosts`.

use std::io::Read as _;
use std::net::SocketAddr;
use std::process::{ChildStdin, ChildStdout, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::harness::process::{Process, isolated_command};
use crate::harness::wait::poll_until_ok;

mod connection_resets;
#[cfg(feature = "consul")]
mod dropped_gossip;
mod first_time_setup;
#[cfg(feature = "consul")]
mod loopback_instances;
mod seed_aliases;
mod socket_bind_sysctls;
#[cfg(feature = "consul")]
mod traefik;
#[cfg(feature = "consul")]
mod vanished_networks;

/// The network namespaces of one test. Dropping this value kills their processes and deletes the namespaces.
pub(crate) struct NamespacedHosts {
    test_id: String,
    children: Vec<Process>,
}

impl NamespacedHosts {
    /// Creates an empty set of hosts. `test_name` becomes part of the names of their namespaces.
    pub(crate) fn new(test_name: &str) -> Self {
        // Namespaces are cleaned up by prefix, so no test's id may be a prefix of another's.
        static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        Self { test_id: format!("{}-{number}-{test_name}", std::process::id()), children: Vec::new() }
    }

    /// Creates the hosts `names` on one switch, with the addresses 10.9.0.1, 10.9.0.2 and so on.
    fn on_one_switch(test_name: &str, names: &[&str]) -> Self {
        let hosts = Self::new(test_name);
        hosts.run_script(
            "ip netns add @switch && ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up",
        );
        for (host, number) in names.iter().zip(1..) {
            hosts.run_script(&format!(
                "
                ip netns add @{host} && ip -n @{host} link set lo up
                ip link add eth0 netns @{host} type veth peer name port-{host} netns @switch
                ip -n @switch link set port-{host} master br0 up
                ip -n @{host} addr add 10.9.0.{number}/24 dev eth0 && ip -n @{host} link set eth0 up
                "
            ));
        }
        hosts
    }

    fn namespace(&self, host: &str) -> String {
        format!("tidings-{}-{host}", self.test_id)
    }

    /// Runs each line of `script` in a shell, after replacing `@host` with the name of that host's namespace.
    pub(crate) fn run_script(&self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let line = line.replace('@', &format!("tidings-{}-", self.test_id));
            let output = Command::new("sh").args(["-c", &line]).output().expect("a shell runs");
            assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }

    /// Returns a command that runs `program` in the namespace of `host`.
    pub(crate) fn command(&self, host: &str, program: &str) -> Command {
        let mut command = isolated_command("ip");
        command.args(["netns", "exec", &self.namespace(host), program]);
        command
    }

    fn tidings_command(&self, host: &str) -> Command {
        let mut command = self.command(host, env!("CARGO_BIN_EXE_tidings"));
        command.env("TIDINGS_LOG", "warn").env("TIDINGS_DATA_DIR", "off").env("TIDINGS_ENCRYPTION", "off");
        command.env("TIDINGS_API_TOKEN_FOR", "none");
        command
    }

    /// Spawns `command`, and returns the pipes to its stdin and stdout. The process is killed when the hosts
    /// are dropped.
    pub(crate) fn spawn_piped(&mut self, command: &mut Command) -> (ChildStdin, ChildStdout) {
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let pipes =
            (process.child.stdin.take().expect("a pipe"), process.child.stdout.take().expect("a pipe"));
        self.children.push(process);
        pipes
    }

    fn start_agent(&mut self, host: &str, args: &[&str]) {
        let mut command = self.tidings_command(host);
        command.args(["agent", "--name", host]).args(args).stdout(Stdio::null()).stderr(Stdio::null());
        self.children.push(Process::spawn(&mut command));
    }

    fn run(&self, host: &str, args: &[&str]) -> Output {
        self.tidings_command(host).args(args).output().expect("the command runs")
    }

    /// Repeats a `tidings` command on `host` until its stdout contains `expected_text`. Panics after a
    /// minute.
    fn wait_for_output(&self, host: &str, args: &[&str], expected_text: &str) {
        poll_until_ok(Duration::from_secs(60), || {
            let stdout = String::from_utf8_lossy(&self.run(host, args).stdout).into_owned();
            let is_expected = stdout.contains(expected_text);
            is_expected
                .then_some(())
                .ok_or_else(|| format!("{host}: {args:?} lacks {expected_text:?}: {stdout}"))
        });
    }
}

impl Drop for NamespacedHosts {
    fn drop(&mut self) {
        self.children.clear();
        // The child processes may have started further processes in the namespaces.
        let script = "for name in $(ip netns list | grep -o \"^$0[^ ]*\"); do ip netns pids $name | xargs -r kill -9; ip netns del $name; done";
        let _ = Command::new("sh").args(["-c", script, &self.namespace("")]).output();
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn ipv4_ipv6_and_nat_hosts_form_one_cluster() {
    let mut hosts = NamespacedHosts::new("all");
    hosts.run_script(
        "
        for h in a b c d router switch; do ip netns add @$h && ip -n @$h link set lo up || exit 1; done
        ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up
        for h in a b d router; do ip link add eth0 netns @$h type veth peer name port-$h netns @switch && ip -n @switch link set port-$h master br0 up && ip -n @$h link set eth0 up || exit 1; done
        ip -n @a addr add 10.9.0.1/24 dev eth0 && ip -n @a addr add fd09::1/64 dev eth0 nodad
        ip -n @b addr add fd09::2/64 dev eth0 nodad
        ip -n @router addr add 10.9.0.4/24 dev eth0 && ip -n @router addr add 10.9.0.5/24 dev eth0
        ip -n @d addr add 10.9.0.6/24 dev eth0
        ip link add eth1 netns @router type veth peer name eth0 netns @c
        ip -n @router addr add 192.168.50.1/24 dev eth1 && ip -n @router link set eth1 up
        ip -n @c addr add 192.168.50.2/24 dev eth0 && ip -n @c link set eth0 up && ip -n @c route add default via 192.168.50.1
        ip netns exec @router sysctl -qw net.ipv4.ip_forward=1
        ip netns exec @router nft 'table ip nat { chain in { type nat hook prerouting priority -100; ip daddr 10.9.0.5 dnat to numgen inc mod 2 map { 0 : 10.9.0.6, 1 : 10.9.0.1 }; iifname eth0 udp dport 8434 dnat to 192.168.50.2; iifname eth0 tcp dport 8434 dnat to 192.168.50.2; }; chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'
        ",
    );
    hosts.start_agent("a", &["--listen", "[::]", "--advertise", "10.9.0.1"]);
    hosts.start_agent("b", &["--seed", "[fd09::1]"]);
    hosts.start_agent("c", &["--seed", "10.9.0.1", "--advertise", "10.9.0.4"]);
    let cluster_hosts = ["a", "b", "c"];
    for host in cluster_hosts {
        hosts.wait_for_output(host, &["members"], "3 live · 0 unreachable");
        assert!(hosts.run(host, &["set", "from", host]).status.success());
    }
    for (host, owner) in cluster_hosts.into_iter().flat_map(|host| cluster_hosts.map(|owner| (host, owner))) {
        hosts.wait_for_output(host, &["get", owner, "from"], owner);
    }
    for host in cluster_hosts {
        hosts.wait_for_output(host, &["status"], "this node is healthy\n");
    }
    // The seed is a load balancer, which sends d's first connection back to d itself.
    hosts.start_agent("d", &["--seed", "10.9.0.5"]);
    hosts.wait_for_output("d", &["members"], "4 live · 0 unreachable");
    hosts.wait_for_output("d", &["status"], "this node is healthy\n");
    assert!(hosts.run("d", &["leave"]).status.success());
    assert!(hosts.run("c", &["leave"]).status.success());
    for host in ["a", "b"] {
        hosts.wait_for_output(host, &["members"], "2 live · 0 unreachable · 2 departed");
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn commands_report_a_firewalled_api_as_unreachable() {
    let hosts = NamespacedHosts::new("firewalled-api");
    hosts.run_script(
        "
        ip netns add @a && ip -n @a link set lo up
        ip netns exec @a nft 'table ip firewall { chain i { type filter hook input priority 0; tcp dport 8435 drop; }; }'
        ",
    );
    let output = hosts.run("a", &["status", "--api", "127.0.0.1:8435"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    assert!(stderr.contains("the connection attempt timed out"), "{stderr}");
}

/// Runs the doctor against a seed behind a router, while the router drops different kinds of packets.
#[test]
#[ignore = "needs root, ip and nft"]
fn doctor_diagnoses_packet_filtering() {
    let mut hosts = NamespacedHosts::new("way");
    hosts.run_script(
        "
        for h in a b c router; do ip netns add @$h && ip -n @$h link set lo up && ip netns exec @$h sysctl -qw net.ipv6.conf.default.accept_dad=0 || exit 1; done
        for h in a b c; do ip link add eth0 netns @$h type veth peer name to-$h netns @router && ip -n @$h link set eth0 up && ip -n @router link set to-$h up || exit 1; done
        n=0; for h in a b c; do n=$((n + 1)); ip -n @$h addr add 10.9.$n.1/24 dev eth0 && ip -n @router addr add 10.9.$n.254/24 dev to-$h && ip -n @$h route add default via 10.9.$n.254 || exit 1; done
        n=0; for h in a b; do n=$((n + 1)); ip -n @$h addr add fd09:$n::1/64 dev eth0 nodad && ip -n @router addr add fd09:$n::fe/64 dev to-$h nodad && ip -n @$h route add default via fd09:$n::fe || exit 1; done
        ip netns exec @router sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        ip netns exec @router nft 'table ip nat { chain out { type nat hook postrouting priority 100; ip saddr 10.9.3.0/24 oifname != to-c masquerade; }; }'
        ",
    );
    hosts.start_agent("b", &["--listen", "[::]", "--advertise", "10.9.2.1"]);
    hosts.wait_for_output("b", &["status"], "this node is healthy\n");
    let run_doctor = |host: &str, seed: &str| {
        let output = hosts.run(host, &["doctor", "--name", "ann", "--seed", seed]);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let [v4, v6] = ["10.9.2.1:8434", "[fd09:2::1]:8434"];
    for seed in [v4, v6] {
        let (exit_code, report) = run_doctor("a", seed);
        assert!(
            exit_code == Some(0) && report.contains(&format!("{seed} is reachable over UDP and TCP; ")),
            "{report}"
        );
    }
    for (drop_rule, expected_message) in [
        ("meta l4proto udp drop", "the seed SEED is reachable over TCP but not over UDP: "),
        ("meta l4proto tcp drop", "the seed SEED is reachable over UDP but not over TCP: "),
        ("meta l4proto { tcp, udp } drop", "no reply from the seed SEED over UDP or TCP: "),
        (
            "meta l4proto udp meta length > 1050 drop",
            "datagrams larger than 1000 bytes are lost between this node and the seed SEED, ",
        ),
    ] {
        let rule =
            format!("table inet way {{ chain f {{ type filter hook forward priority 0; {drop_rule}; }}; }}");
        hosts.run_script(&format!("ip netns exec @router nft '{rule}'"));
        for seed in [v4, v6] {
            let (exit_code, report) = run_doctor("a", seed);
            let expected_message = format!("  ! {}", expected_message.replace("SEED", seed));
            assert!(exit_code == Some(1) && report.contains(&expected_message), "{drop_rule}: {report}");
        }
        hosts.run_script("ip netns exec @router nft 'delete table inet way'");
    }
    // An MTU black hole: the router drops large "don't fragment" datagrams, and its ICMP errors are blocked.
    hosts.run_script(
        "
        ip -n @router link set to-b mtu 1000 && ip -n @b link set eth0 mtu 1000
        ip netns exec @router nft 'table ip way { chain o { type filter hook output priority 0; ip protocol icmp drop; }; }'
        ",
    );
    let (exit_code, report) = run_doctor("a", v4);
    assert!(
        exit_code == Some(1) && report.contains("  ! datagrams larger than 900 bytes are lost between "),
        "{report}"
    );
    let (exit_code, report) = run_doctor("c", v4);
    let expected_message = format!(
        "  ! the seed {v4} sees this node's traffic coming from 10.9.2.254, probably because of NAT, \
         but this node advertises 10.9.3.1:8434: "
    );
    assert!(exit_code == Some(1) && report.contains(&expected_message), "{report}");
}

/// A service's machine changes its address three times, the last time after a period without any address.
/// Clients must find the service at each new address, and its node must keep its keys and subscriptions.
#[test]
#[ignore = "needs root and ip"]
fn cluster_tracks_ip_address_changes_of_a_node() {
    let [v4, v6] = [("10.9.0.", "24"), ("fd09::", "64 nodad")];
    for (case, (network_prefix, prefix_suffix), flags) in [
        ("v4", v4, &[][..]),
        ("v6", v6, &[]),
        ("named", v4, &["--advertise", "eth0"]),
        ("all", v4, &["--listen", "0.0.0.0", "--advertise", "eth0"]),
    ] {
        let mut hosts = NamespacedHosts::new(case);
        hosts.run_script(&format!(
            "
            ip netns add @x && ip netns add @y && ip link add eth0 netns @x type veth peer name eth0 netns @y
            for h in x y; do ip -n @$h link set lo up && ip -n @$h link set eth0 up || exit 1; done
            ip -n @x addr add {network_prefix}1/{prefix_suffix} dev eth0 && ip -n @y addr add {network_prefix}2/{prefix_suffix} dev eth0
            "
        ));
        let address_of = |host_number: u8, port: u16| {
            SocketAddr::new(format!("{network_prefix}{host_number}").parse().expect("an IP"), port)
        };
        let seed = address_of(1, 8434).to_string();
        hosts.start_agent("x", &["--listen", &seed]);
        hosts.start_agent("y", &[&["--seed", &seed], flags].concat());
        // A second agent stands in for the service, because any HTTP server will do.
        let mut web_server = hosts.tidings_command("y");
        web_server.args([
            "agent",
            "--name",
            "web",
            "--cluster",
            "web",
            "--listen",
            "127.0.0.1:9",
            "--api",
            "[::]:8080",
        ]);
        hosts.spawn_piped(&mut web_server);
        hosts.wait_for_output("y", &["members"], "2 live");
        hosts.wait_for_output("y", &["status"], "this node is healthy\n");
        let check_flags = ["--address", ":8080", "--check", "http://:8080/livez", "--every", "1s"];
        assert!(
            hosts.run("y", &[&["service", "register", "web"], &check_flags[..]].concat()).status.success()
        );
        assert!(hosts.run("y", &["set", "color", "green"]).status.success());
        let mut subscriber = hosts.tidings_command("y");
        subscriber.args(["subscribe", "news", "--since", "1h", "--count", "1"]);
        let (_, mut subscriber_stdout) = hosts.spawn_piped(&mut subscriber);
        hosts.wait_for_output("x", &["pick", "web"], &address_of(2, 8080).to_string());

        for host_number in 3..=5 {
            hosts.run_script("ip -n @y addr flush dev eth0 scope global");
            if host_number == 5 {
                hosts.wait_for_output("y", &["status"], "this machine no longer has the IP address");
            }
            hosts.run_script(&format!(
                "ip -n @y addr add {network_prefix}{host_number}/{prefix_suffix} dev eth0"
            ));
            let new_address = address_of(host_number, 8080).to_string();
            hosts.wait_for_output("x", &["pick", "web"], &new_address);
            hosts.wait_for_output("x", &["members", "--api", &new_address], "1 live");
        }
        hosts.wait_for_output("x", &["get", "y", "color"], "green");
        hosts.wait_for_output("y", &["status"], "this node is healthy\n");
        assert!(hosts.run("x", &["publish", "news", "moved"]).status.success());
        let mut received = String::new();
        subscriber_stdout.read_to_string(&mut received).expect("the subscriber ends");
        assert!(received.contains("moved"), "{received}");
    }
}

/// A dual-stack machine first becomes IPv6-only, and later IPv4-only. Its node switches to the remaining
/// address each time, because its peer is reachable over both IPv4 and IPv6. The node's status reports a
/// setting that still names the lost address.
#[test]
#[ignore = "needs root and ip"]
fn cluster_tracks_a_node_switching_between_ipv4_and_ipv6() {
    for (case, flags) in [("auto", &[][..]), ("interface", &["--listen", "[::]", "--advertise", "eth0"])] {
        let mut hosts = NamespacedHosts::new(case);
        hosts.run_script(
            "
            ip netns add @x && ip netns add @y && ip link add eth0 netns @x type veth peer name eth0 netns @y
            for h in x y; do ip -n @$h link set lo up && ip -n @$h link set eth0 up || exit 1; done
            ip -n @x addr add 10.9.0.1/24 dev eth0 && ip -n @x addr add fd09::1/64 dev eth0 nodad
            ip -n @y addr add 10.9.0.2/24 dev eth0 && ip -n @y addr add fd09::2/64 dev eth0 nodad
            ",
        );
        hosts.start_agent("x", &["--listen", "[::]", "--advertise", "10.9.0.1"]);
        let network_flags = ["--seed", "10.9.0.1", "--seed", "[fd09::1]", "--dns", "10.9.0.2:5353"];
        hosts.start_agent("y", &[&network_flags[..], flags].concat());
        hosts.wait_for_output("y", &["members"], "2 live");
        hosts.wait_for_output("y", &["status"], "this node is healthy\n");
        for (id, address) in [("own", ":80"), ("written", "10.9.0.2:81"), ("other", "10.9.0.9:82")] {
            let register_args = ["service", "register", "web", "--id", id, "--address", address];
            assert!(hosts.run("y", &register_args).status.success());
        }
        let wait_for_instances_at = |ip: &str| {
            for address in [format!("{ip}:80"), format!("{ip}:81"), "10.9.0.9:82".to_owned()] {
                hosts.wait_for_output("x", &["services", "web"], &address);
            }
        };
        wait_for_instances_at("10.9.0.2");
        hosts.run_script("ip -n @y addr del 10.9.0.2/24 dev eth0");
        wait_for_instances_at("[fd09::2]");
        hosts.wait_for_output(
            "y",
            &["status"],
            "no longer has the IP address 10.9.0.2 from the `dns` setting",
        );
        assert!(hosts.run("y", &["set", "color", "green"]).status.success());
        hosts.wait_for_output("x", &["get", "y", "color"], "green");
        hosts.run_script(
            "ip -n @y addr flush dev eth0 scope global && ip -n @y addr add 10.9.0.2/24 dev eth0",
        );
        wait_for_instances_at("10.9.0.2");
        hosts.wait_for_output("x", &["members"], "2 live");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn cleanup_spares_the_hosts_of_a_test_with_a_longer_name() {
    let [short_name, long_name] = ["cleanup", "cleanup-other"].map(NamespacedHosts::new);
    long_name.run_script("ip netns add @host");
    drop(short_name);
    long_name.run_script("ip netns exec @host true");
}
