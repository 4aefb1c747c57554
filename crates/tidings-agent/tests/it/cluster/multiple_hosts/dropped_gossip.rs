//! Tests what an agent answers at every moment while a firewall drops its gossip, and after the rule is gone.

use serde_json::Value;

use super::NamespacedHosts;

const PASSING_WEB_URL: &str = "http://127.0.0.1:8500/v1/health/service/web?passing";

/// Starts an agent on each of the hosts `names`. All but the first, `a`, have an instance of `web`.
fn start_cluster(names: &[&str]) -> NamespacedHosts {
    let mut hosts = NamespacedHosts::on_one_switch("dropped", names);
    for (host, number) in names.iter().zip(1..) {
        let address = format!("10.9.0.{number}");
        hosts.start_agent(host, &["--listen", &address, "--seed", "10.9.0.1", "--consul", "127.0.0.1:8500"]);
        assert!(hosts.run(host, &["wait", "--ready"]).status.success());
        if number > 1 {
            assert!(hosts.run(host, &["service", "register", "web", "--address", ":80"]).status.success());
        }
    }
    assert!(hosts.run("a", &["wait", "--service", &format!("web={}", names.len() - 1)]).status.success());
    hosts
}

/// Returns the status and body of a GET request on host `a`.
fn get(hosts: &NamespacedHosts, url: &str) -> (u16, String) {
    let output =
        hosts.command("a", "curl").args(["-s", "-w", "%{http_code}", url]).output().expect("curl runs");
    let mut body = String::from_utf8(output.stdout).expect("the response is text");
    let status = body.split_off(body.len() - 3).parse().expect("a status");
    (status, body)
}

/// Returns how many nodes share the keys, and whether the route has a warning.
fn route(hosts: &NamespacedHosts) -> (usize, bool) {
    let assignees: Vec<Value> =
        serde_json::from_str(&get(hosts, "http://127.0.0.1:8435/v1/route/key").1).expect("a list");
    (assignees.len(), assignees[0]["warning"].is_string())
}

/// Makes `a` drop the packets that `matching` selects, and later stop doing so. Calls `check` all the while.
fn isolate_and_heal(
    hosts: &NamespacedHosts,
    matching: &str,
    route_when_isolated: (usize, bool),
    check: impl Fn(),
) {
    let normal_route = route(hosts);
    let check_until_members_are = |summary: &str| {
        while !String::from_utf8_lossy(&hosts.run("a", &["members"]).stdout).contains(summary) {
            assert_ne!(get(hosts, PASSING_WEB_URL), (200, "[]".to_owned()));
            check();
        }
    };
    hosts.run_script(&format!(
        "ip netns exec @a nft 'table ip firewall {{ chain i {{ type filter hook input priority 0; iifname eth0 {matching} drop; }}; }}'"
    ));
    check_until_members_are(&format!("1 live · {} unreachable", normal_route.0 - 1));
    assert_eq!(get(hosts, PASSING_WEB_URL).0, 500);
    assert_eq!(route(hosts), route_when_isolated);

    hosts.run_script("ip netns exec @a nft delete table ip firewall");
    check_until_members_are(&format!("{} live · 0 unreachable", normal_route.0));
    while route(hosts) != normal_route {
        assert_ne!(get(hosts, PASSING_WEB_URL), (200, "[]".to_owned()));
        check();
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn agent_without_udp_keeps_its_routes_and_never_denies_a_service() {
    let hosts = start_cluster(&["a", "b", "c"]);
    isolate_and_heal(&hosts, "meta l4proto udp", (3, true), || assert_eq!(route(&hosts).0, 3));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn agent_without_a_network_keeps_its_routes_and_never_denies_a_service() {
    let hosts = start_cluster(&["a", "b", "c"]);
    isolate_and_heal(&hosts, "", (3, true), || assert_eq!(route(&hosts).0, 3));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn survivor_of_two_takes_over_all_keys_with_a_warning() {
    let hosts = start_cluster(&["a", "b"]);
    isolate_and_heal(&hosts, "", (1, true), || assert_ne!(route(&hosts), (1, false)));
}

/// Starts a cluster in which only `b` has an instance of `web`, and `a` has a second member.
fn start_cluster_with_worker(names: &[&str]) -> NamespacedHosts {
    let mut hosts = start_cluster(names);
    for host in &names[2..] {
        assert!(hosts.run(host, &["service", "deregister", "web"]).status.success());
    }
    let mut worker = hosts.tidings_command("a");
    worker.args("agent --name worker --listen 10.9.0.1:9400 --seed 10.9.0.1 --api 127.0.0.1:0".split(' '));
    hosts.spawn_piped(&mut worker);
    hosts.wait_for_output("a", &["members"], &format!("{} live", names.len() + 1));
    hosts
}

#[test]
#[ignore = "needs root, ip and nft"]
fn member_on_the_same_machine_does_not_confirm_that_another_machine_has_failed() {
    for (names, link) in
        [(&["a", "b"][..], "@switch link set port-b"), (&["a", "b", "c", "d"], "@a link set eth0")]
    {
        let hosts = start_cluster_with_worker(names);
        let check_until_members_are = |summary: String| {
            while !String::from_utf8_lossy(&hosts.run("a", &["members"]).stdout).contains(&summary) {
                assert_ne!(get(&hosts, PASSING_WEB_URL), (200, "[]".to_owned()));
            }
        };
        hosts.run_script(&format!("ip -n {link} down"));
        check_until_members_are(format!("2 live · {} unreachable", names.len() - 1));
        assert_eq!(get(&hosts, PASSING_WEB_URL).0, 500);
        let entries: Value =
            serde_json::from_str(&get(&hosts, "http://127.0.0.1:8500/v1/health/service/web").1).unwrap();
        assert_eq!(entries[0]["Checks"][0]["Status"], "warning");
        hosts.run_script(&format!("ip -n {link} up"));
        check_until_members_are(format!("{} live · 0 unreachable", names.len() + 1));
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn crashed_machine_stays_failed_when_the_last_other_machine_leaves() {
    let hosts = start_cluster_with_worker(&["a", "b", "c"]);
    hosts.run_script("kill -9 $(ip netns pids @b)");
    hosts.wait_for_output("a", &["members"], "3 live · 1 unreachable");
    assert!(hosts.run("c", &["leave"]).status.success());
    hosts.wait_for_output("a", &["members"], "2 live · 1 unreachable");
    assert_eq!(get(&hosts, &format!("{PASSING_WEB_URL}&stale")), (200, "[]".to_owned()));
}
