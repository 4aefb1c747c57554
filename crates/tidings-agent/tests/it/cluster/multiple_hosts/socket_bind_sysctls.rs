//! Tests hosts whose kernel settings change the effect of binding a socket. Each setting applies to one
//! network namespace only.

use super::NamespacedHosts;

/// Creates two hosts, `x` and `y`, that share one link.
fn linked_hosts(test_name: &str) -> NamespacedHosts {
    let hosts = NamespacedHosts::new(test_name);
    hosts.run_script(
        "
        ip netns add @x && ip netns add @y && ip link add eth0 netns @x type veth peer name eth0 netns @y
        for h in x y; do ip -n @$h link set lo up && ip -n @$h link set eth0 up || exit 1; done
        ",
    );
    hosts
}

#[test]
#[ignore = "needs root and ip"]
fn hosts_with_ip_nonlocal_bind_notice_a_lost_address() {
    for (family, agent_ip, suffix, listen) in
        [("ipv4", "10.9.0.2", "/24", "10.9.0.2"), ("ipv6", "fd09::2", "/64 nodad", "[fd09::2]")]
    {
        let mut hosts = linked_hosts(&format!("nonlocal-{family}"));
        // The agent uses a secondary address, which is not the source that IPv4 prefers.
        let primary_ip = agent_ip.replace('2', "1");
        hosts.run_script(&format!(
            "
            ip netns exec @y sh -c 'echo 1 >/proc/sys/net/{family}/ip_nonlocal_bind'
            ip -n @y addr add dev eth0 {primary_ip}{suffix} && ip -n @y addr add dev eth0 {agent_ip}{suffix}
            "
        ));
        hosts.start_agent("y", &["--listen", listen, "--dns", &format!("{listen}:5353")]);
        hosts.wait_for_output("y", &["status"], "this node is healthy\n");
        hosts.run_script(&format!("ip -n @y addr del dev eth0 {agent_ip}{suffix}"));
        hosts.wait_for_output(
            "y",
            &["status"],
            &format!("no longer has the IP address {agent_ip}, on which this node listens"),
        );
        hosts.wait_for_output(
            "y",
            &["status"],
            &format!("no longer has the IP address {agent_ip} from the `dns` setting"),
        );
        hosts.run_script(&format!("ip -n @y addr add dev eth0 {agent_ip}{suffix}"));
        hosts.wait_for_output("y", &["status"], "this node is healthy\n");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn hosts_with_bindv6only_serve_ipv4_on_the_ipv6_wildcard() {
    let mut hosts = linked_hosts("v6only");
    hosts.run_script(
        "
        ip -n @x addr add 10.9.0.1/24 dev eth0 && ip -n @y addr add 10.9.0.2/24 dev eth0
        ip netns exec @y sh -c 'echo 1 >/proc/sys/net/ipv6/bindv6only'
        ",
    );
    hosts.start_agent("x", &["--listen", "10.9.0.1"]);
    hosts.start_agent(
        "y",
        &["--listen", "[::]", "--advertise", "10.9.0.2", "--seed", "10.9.0.1", "--api", "[::]:8435"],
    );
    hosts.wait_for_output("x", &["members"], "2 live");
    hosts.wait_for_output("x", &["members", "--api", "10.9.0.2:8435"], "2 live");
    let connect_status = hosts.command("x", "bash").args(["-c", ": </dev/tcp/10.9.0.2/8434"]).status();
    assert!(connect_status.expect("bash runs").success(), "the port for streams takes IPv4");
}
