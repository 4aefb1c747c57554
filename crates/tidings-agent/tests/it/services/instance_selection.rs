//! Tests which service instances a lookup returns. Instances in the local zone are preferred. Doubtful
//! instances (whose health cannot be confirmed) serve as a fallback.

use std::collections::BTreeSet;

use domain::base::iana::{ExtendedErrorCode, Rcode, Rtype};
use serde_json::{Value, json};

use crate::harness::Agent;
use crate::manual::simulated_machines::SimulatedMachines;
use crate::services::discovery::{DnsResponse, dns_lookup};
use crate::services::dns_protocol::query_with_edns;

/// Calls `lookup` often enough to see every possible result, and returns all addresses that it returned.
fn collect_lookup_addresses(lookup: impl FnMut() -> Vec<String>) -> BTreeSet<String> {
    std::iter::repeat_with(lookup).take(40).flatten().collect()
}

#[test]
fn single_address_lookups_prefer_the_local_zone() {
    let zone_args = |zone| ["--zone", zone, "--dns", "127.0.0.1:0"];
    let first_agent = Agent::start("one", &zone_args("a"));
    let peers = [
        Agent::start_with_seed("two", &first_agent, &zone_args("b")),
        Agent::start_with_seed("three", &first_agent, &zone_args("c")),
    ];
    for (agent, address) in
        [&first_agent, &peers[0], &peers[1]].iter().zip(["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"])
    {
        agent.wait_for_live_members(3);
        agent.run_cli_ok(&["service", "register", "web", "--address", address]);
    }
    for (agent, nearby_ip) in [(&first_agent, "10.0.0.1"), (&peers[0], "10.0.0.2")] {
        agent.run_cli_ok(&["wait", "--service", "web=3"]);
        let dns_server = agent.dns_address.expect("the agent serves DNS");
        assert_eq!(
            collect_lookup_addresses(|| dns_lookup(dns_server, "web.service.tidings", Rtype::A).records),
            [nearby_ip.to_owned()].into()
        );
        assert_eq!(
            dns_lookup(dns_server, "web.service.tidings", Rtype::SRV).records.len(),
            3,
            "this is all that there is"
        );
        let pick = |query: &str| {
            let picked = agent.get_json(&format!("/v1/services/web/pick{query}"));
            vec![picked["address"].as_str().expect("it has one").to_owned()]
        };
        assert_eq!(collect_lookup_addresses(|| pick("")), [nearby_ip.to_owned()].into());
        assert_eq!(collect_lookup_addresses(|| pick("?zone=any")).len(), 3);
        assert_eq!(collect_lookup_addresses(|| pick("?zone=c")), ["10.0.0.3".to_owned()].into());
        assert_eq!(agent.get_json("/v1/services/web?live=true").as_array().map(Vec::len), Some(3));
        assert_eq!(agent.get_json("/v1/services/web?zone=c")[0]["node"], "three");
    }
    assert_eq!(first_agent.run_cli_ok(&["pick", "web", "--zone", "b"]), "10.0.0.2:80\n");
    first_agent.run_cli(&["pick", "web", "--zone", "d"]).assert_failed(
        1,
        "in zone \"d\" is live\nfix: choose a zone in which the service has instances: a, b, c\n",
    );
}

#[test]
fn lookup_falls_back_to_instances_with_unconfirmed_health() {
    let first_agent = Agent::start("one", &["--dns", "127.0.0.1:0"]);
    let dns_server = first_agent.dns_address.expect("the agent serves DNS");
    let peer = Agent::start_with_seed("other", &first_agent, &[]);
    peer.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.2:80"]);
    first_agent.run_cli_ok(&["wait", "--service", "web"]);
    drop(peer);
    first_agent.poll_json_until("/v1/services/web", |instances| instances[0]["live"] == false);

    let instances = first_agent.get_json("/v1/services/web?live=true");
    assert_eq!(
        (&instances[0]["live"], &instances[0]["doubtful"], instances.get(1)),
        (&json!(false), &json!(true), None)
    );
    let picked = first_agent.run_cli(&["pick", "web"]);
    assert_eq!((picked.exit_code, picked.stdout.as_str()), (Some(0), "10.0.0.2:80\n"));
    assert!(picked.stderr.starts_with(
        "warning: web has no live instance, so instance 80 on other was picked although it may be down: "
    ));
    let response = query_with_edns(dns_server, "web.service.tidings", Rtype::A, 0);
    let extended_error = response.opt().and_then(|opt| opt.opt().extended_error()).map(|error| error.code());
    assert_eq!(
        (response.header_counts().ancount(), extended_error),
        (1, Some(ExtendedErrorCode::STALE_ANSWER))
    );
    let targets = first_agent.get_json("/v1/sd/prometheus?service=web");
    assert_eq!(targets[0]["labels"]["__meta_tidings_live"], "false");
    first_agent
        .run_cli(&["wait", "--service", "web", "--timeout", "0s"])
        .assert_failed(4, "0 live instances of web");

    // A live instance takes precedence over the doubtful one.
    first_agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.1:80"]);
    assert_eq!(
        dns_lookup(dns_server, "web.service.tidings", Rtype::SRV).records,
        ["1 1 80 0a000001.addr.tidings"]
    );
    first_agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    assert_eq!(first_agent.run_cli_ok(&["pick", "web"]), "10.0.0.2:80\n");
    first_agent.run_cli_ok(&["remove", "other"]);
    assert_eq!(dns_lookup(dns_server, "web.service.tidings", Rtype::SRV), DnsResponse::empty(Rcode::NOERROR));
    first_agent.request("GET", "/v1/services/web/pick", b"").assert_problem_json(503, "none-live");
}

#[test]
fn srv_response_with_unconfirmed_instances_is_marked_stale() {
    let first_agent = Agent::start("one", &["--dns", "127.0.0.1:0"]);
    first_agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.1:80"]);
    let peers = [2, 3, 4].map(|number| {
        let peer = Agent::start_with_seed(&format!("other-{number}"), &first_agent, &[]);
        peer.run_cli_ok(&["service", "register", "web", "--address", &format!("10.0.0.{number}:80")]);
        peer
    });
    first_agent.run_cli_ok(&["wait", "--service", "web=4"]);
    // An agent that loses all its peers at once assumes that it is cut off, and keeps their instances in
    // lists.
    for peer in &peers {
        peer.signal("STOP");
    }
    first_agent.poll_json_until("/v1/services/web?live=true", |instances| {
        instances.as_array().is_some_and(|instances| {
            instances.iter().filter(|instance| instance["doubtful"] == true).count() == 3
        })
    });

    let response = query_with_edns(
        first_agent.dns_address.expect("it serves DNS"),
        "web.service.tidings",
        Rtype::SRV,
        0,
    );
    let error = response.opt().and_then(|opt| opt.opt().extended_error()).map(|error| error.code());
    assert_eq!((response.header_counts().ancount(), error), (4, Some(ExtendedErrorCode::STALE_ANSWER)));
}

/// An agent's lookups must still return working service instances while a firewall blocks all its gossip. The
/// services on the other machines stay reachable throughout.
#[test]
#[ignore = "needs root, ip and nft"]
fn service_requests_succeed_while_gossip_is_blocked() {
    let mut machines = SimulatedMachines::new("routing");
    let mut run_ok = |machine: &str, command: &str| {
        let output = machines.run(machine, command, None);
        assert_eq!(output.exit_code, "0", "{machine}: {command}\n{}{}", output.stdout, output.stderr);
        output.stdout
    };
    for (machine, ip) in [("api-1", "10.0.0.7"), ("api-2", "10.0.0.8"), ("api-3", "10.0.0.9")] {
        run_ok(
            machine,
            &format!(
                "tidings agent --key-file keys --listen {ip} --seed 10.0.0.7 --dns 127.0.0.1:8600 >agent.log 2>&1 & tidings wait --ready"
            ),
        );
        run_ok(
            machine,
            "mkdir web && cd web && hostname >name && python3 -m http.server 8080 >../web.log 2>&1 &",
        );
        if machine != "api-3" {
            run_ok(machine, "tidings service register web --address :8080 --check http://:8080/name");
        }
    }
    run_ok("api-3", "tidings wait --service web=2");
    let mut request_service =
        || run_ok("api-3", "curl -sSf --max-time 2 http://$(tidings pick web 2>picked)/name");
    assert!(request_service().starts_with("api-"));
    run_ok(
        "api-3",
        "nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }; add rule inet t in meta l4proto { tcp, udp } th dport 8434 drop; add rule inet t in meta l4proto { tcp, udp } th sport 8434 drop'",
    );
    // The loop runs until both peers are unreachable, and then for 20 more requests.
    let mut remaining_requests = 20;
    while remaining_requests > 0 {
        let mut request_service =
            || run_ok("api-3", "curl -sSf --max-time 2 http://$(tidings pick web 2>picked)/name");
        assert!(request_service().starts_with("api-"));
        let members: Value =
            serde_json::from_str(&run_ok("api-3", "tidings members -o json")).expect("it is JSON");
        let is_unreachable = |member: &&Value| member["state"] == "unreachable";
        if members.as_array().expect("a list").iter().filter(is_unreachable).count() == 2 {
            remaining_requests -= 1;
        }
    }
    let instances: Value =
        serde_json::from_str(&run_ok("api-3", "tidings services web --live -o json")).expect("it is JSON");
    assert_eq!((instances.as_array().map(Vec::len), &instances[0]["doubtful"]), (Some(2), &json!(true)));
}
