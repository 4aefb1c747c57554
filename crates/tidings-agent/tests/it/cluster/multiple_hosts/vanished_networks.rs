//! Tests health checks that fail with "network unreachable", through the instance's fault or the agent's.

use std::io::Read as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::NamespacedHosts;
use crate::harness::wait::poll_until_ok;

/// Starts an agent on `a`, and optionally its peer beyond the router. The host `box` runs a server, which `a`
/// reaches over a link of its own at 172.20.0.2, and through the router at 10.9.3.1.
fn start_hosts(has_peer: bool) -> NamespacedHosts {
    let mut hosts = NamespacedHosts::new("vanished");
    hosts.run_script(
        "
        for h in a b box router; do ip netns add @$h && ip -n @$h link set lo up || exit 1; done
        n=0; for h in a b box; do n=$((n + 1)); ip link add eth0 netns @$h type veth peer name to-$h netns @router && ip -n @$h addr add 10.9.$n.1/24 dev eth0 && ip -n @router addr add 10.9.$n.254/24 dev to-$h && ip -n @$h link set eth0 up && ip -n @router link set to-$h up && ip -n @$h route add default via 10.9.$n.254 || exit 1; done
        ip netns exec @router sysctl -qw net.ipv4.ip_forward=1 net.ipv4.icmp_ratelimit=0
        ip link add eth1 netns @a type veth peer name eth1 netns @box
        ip -n @a addr add 172.20.0.1/24 dev eth1 && ip -n @a link set eth1 up
        ip -n @box addr add 172.20.0.2/24 dev eth1 && ip -n @box link set eth1 up
        ip netns exec @router nft 'table ip way { chain f { type filter hook prerouting priority 0; }; }'
        ",
    );
    let mut server = hosts.command("box", "python3");
    let script =
        "import socket\ns = socket.create_server(('', 80))\nprint(flush=True)\nwhile True: s.accept()";
    let (_, mut stdout) = hosts.spawn_piped(server.args(["-c", script]));
    stdout.read_exact(&mut [0]).expect("the server listens");
    hosts.start_agent("a", &["--listen", "10.9.1.1", "--consul", "127.0.0.1:8500"]);
    hosts.wait_for_output("a", &["members"], "1 live");
    if has_peer {
        hosts.start_agent("b", &["--listen", "10.9.2.1", "--seed", "10.9.1.1"]);
        hosts.wait_for_output("a", &["members"], "2 live");
    }
    hosts
}

/// Makes the router answer "network unreachable" for `network`. Its own answers to a missing route are limited to
/// one a second, by a setting that a namespace cannot change.
fn reject_at_router(hosts: &NamespacedHosts, network: &str) {
    hosts.run_script(&format!(
        "ip netns exec @router nft add rule ip way f ip daddr {network} reject with icmp type net-unreachable"
    ));
}

fn register(hosts: &NamespacedHosts, name: &str, ip: &str, scheme: &str, remove_after: &str) {
    let address = format!("--address={ip}:80");
    let check = format!("--check={scheme}://:80");
    let args = ["service", "register", name, &address, &check, "--every=1s", "--remove-after", remove_after];
    let output = hosts.run("a", &args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn curl(hosts: &NamespacedHosts, args: &[&str]) -> Value {
    let output = hosts.command("a", "curl").arg("-sf").args(args).output().expect("curl runs");
    assert!(output.status.success(), "{args:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn wait_for_instances(hosts: &NamespacedHosts, condition: impl Fn(&[Value]) -> bool) {
    poll_until_ok(Duration::from_secs(60), || {
        let instances = curl(hosts, &["http://127.0.0.1:8435/v1/services?node=@self"]);
        condition(instances.as_array().expect("a list")).then_some(()).ok_or_else(|| instances.to_string())
    });
}

fn are_all_live(instances: &[Value]) -> bool {
    !instances.is_empty() && instances.iter().all(|instance| instance["live"] == true)
}

#[test]
#[ignore = "needs root, ip and nft"]
fn instance_on_a_vanished_network_fails_and_is_removed() {
    for (has_peer, has_route) in [(true, true), (true, false), (false, true), (false, false)] {
        let hosts = start_hosts(has_peer);
        register(&hosts, "box", "172.20.0.2", "tcp", "3s");
        wait_for_instances(&hosts, are_all_live);
        reject_at_router(&hosts, "172.20.0.0/24");
        if !has_route {
            hosts.run_script("ip -n @a route add 10.9.2.0/24 via 10.9.1.254 && ip -n @a route del default");
        }
        hosts.run_script("ip -n @a link del eth1");
        wait_for_instances(&hosts, <[Value]>::is_empty);

        for scheme in ["http", "https", "grpc", "grpcs"] {
            register(&hosts, scheme, "172.20.0.2", scheme, "1s");
        }
        wait_for_instances(&hosts, <[Value]>::is_empty);

        for (kind, scheme) in [("TCP", ""), ("HTTP", "http://"), ("GRPC", "")] {
            let check =
                json!({kind: format!("{scheme}172.20.0.2:80"), "Interval": "1h", "Status": "passing"});
            let body = json!({"Name": kind, "Port": 80, "Check": check}).to_string();
            curl(&hosts, &["-XPUT", "-d", &body, "http://127.0.0.1:8500/v1/agent/service/register"]);
        }
        wait_for_instances(&hosts, |instances| {
            instances.len() == 3 && instances.iter().all(|instance| instance["health"] == "failing")
        });
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn outage_of_the_agents_own_network_removes_no_instance() {
    let restore_route = "ip -n @a route add default via 10.9.1.254";
    for (has_peer, outage, repair) in [
        (true, None, "ip netns exec @router nft flush chain ip way f".to_owned()),
        (true, Some("ip -n @a route del default"), restore_route.to_owned()),
        (true, Some("ip -n @a link set eth0 down"), format!("ip -n @a link set eth0 up && {restore_route}")),
        (false, Some("ip -n @a link set eth0 down"), format!("ip -n @a link set eth0 up && {restore_route}")),
    ] {
        let hosts = start_hosts(has_peer);
        register(&hosts, "box", "10.9.3.1", "tcp", "3s");
        wait_for_instances(&hosts, are_all_live);
        match outage {
            Some(script) => hosts.run_script(script),
            None => reject_at_router(&hosts, "10.9.0.0/16"),
        }
        wait_for_instances(&hosts, |instances| {
            assert!(matches!(instances, [only] if only["health"] == "passing"), "{outage:?}: {instances:?}");
            instances[0]["doubtful"] == true
        });
        hosts.run_script(&repair);
        wait_for_instances(&hosts, are_all_live);
    }
}
