//! Hosts whose kernel settings change what binding a socket means. Each setting applies to one namespace only.

use super::Hosts;

/// Two hosts, x and y, on one link.
fn linked_hosts(test: &str) -> Hosts {
    let hosts = Hosts::new(test);
    hosts.set_up(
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
    for (family, own, suffix, listen) in
        [("ipv4", "10.9.0.2", "/24", "10.9.0.2"), ("ipv6", "fd09::2", "/64 nodad", "[fd09::2]")]
    {
        let mut hosts = linked_hosts(&format!("nonlocal-{family}"));
        // The agent uses a secondary address, which is not the source that IPv4 prefers.
        let primary = own.replace('2', "1");
        hosts.set_up(&format!(
            "
            ip netns exec @y sh -c 'echo 1 >/proc/sys/net/{family}/ip_nonlocal_bind'
            ip -n @y addr add dev eth0 {primary}{suffix} && ip -n @y addr add dev eth0 {own}{suffix}
            "
        ));
        hosts.start("y", &["--listen", listen, "--dns", &format!("{listen}:5353")]);
        hosts.until("y", &["status"], "all is well");
        hosts.set_up(&format!("ip -n @y addr del dev eth0 {own}{suffix}"));
        hosts.until(
            "y",
            &["status"],
            &format!("no longer has the address {own}, on which this node listens"),
        );
        hosts.until("y", &["status"], &format!("no longer has the address {own}, which `dns` names"));
        hosts.set_up(&format!("ip -n @y addr add dev eth0 {own}{suffix}"));
        hosts.until("y", &["status"], "all is well");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn hosts_with_bindv6only_serve_ipv4_on_the_ipv6_wildcard() {
    let mut hosts = linked_hosts("v6only");
    hosts.set_up(
        "
        ip -n @x addr add 10.9.0.1/24 dev eth0 && ip -n @y addr add 10.9.0.2/24 dev eth0
        ip netns exec @y sh -c 'echo 1 >/proc/sys/net/ipv6/bindv6only'
        ",
    );
    hosts.start("x", &["--listen", "10.9.0.1"]);
    hosts.start(
        "y",
        &["--listen", "[::]", "--advertise", "10.9.0.2", "--seed", "10.9.0.1", "--api", "[::]:8435"],
    );
    hosts.until("x", &["members"], "2 live");
    hosts.until("x", &["members", "--api", "10.9.0.2:8435"], "2 live");
    let connect = hosts.command("x", "bash").args(["-c", ": </dev/tcp/10.9.0.2/8434"]).status();
    assert!(connect.expect("bash runs").success(), "the port for streams takes IPv4");
}
