//! Which instances an agent names, and which of them it chooses: near first, and never none by mistake.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::base::iana::{ExtendedErrorCode, Rcode, Rtype};
use serde_json::{Value, json};

use crate::dns::ask;
use crate::harness::Agent;
use crate::machines::Machines;
use crate::services::dns;

/// The addresses of `web` that an agent names, asked often enough that each one comes up.
fn often(ask: impl FnMut() -> Vec<String>) -> BTreeSet<String> {
    std::iter::repeat_with(ask).take(40).flatten().collect()
}

#[test]
fn who_asks_for_one_address_gets_a_near_one() {
    let args = |zone| ["--zone", zone, "--dns", "127.0.0.1:0"];
    let one = Agent::start("one", &args("a"));
    let others = [Agent::join("two", &one, &args("b")), Agent::join("three", &one, &args("c"))];
    for (agent, address) in
        [&one, &others[0], &others[1]].iter().zip(["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"])
    {
        agent.wait_for_members(3);
        agent.ok(&["service", "register", "web", "--address", address]);
    }
    for (agent, own) in [(&one, "10.0.0.1"), (&others[0], "10.0.0.2")] {
        agent.ok(&["wait", "--service", "web=3"]);
        let server = agent.dns.expect("it says where");
        assert_eq!(often(|| dns(server, "web.service.tidings", Rtype::A).2), [own.to_owned()].into());
        assert_eq!(dns(server, "web.service.tidings", Rtype::SRV).2.len(), 3, "this is all that there is");
        let pick = |zone: &str| {
            let picked = agent.fetch(&format!("/v1/services/web/pick{zone}"));
            vec![picked["address"].as_str().expect("it has one").to_owned()]
        };
        assert_eq!(often(|| pick("")), [own.to_owned()].into());
        assert_eq!(often(|| pick("?zone=any")).len(), 3);
        assert_eq!(often(|| pick("?zone=c")), ["10.0.0.3".to_owned()].into());
        assert_eq!(agent.fetch("/v1/services/web?live=true").as_array().map(Vec::len), Some(3));
        assert_eq!(agent.fetch("/v1/services/web?zone=c")[0]["node"], "three");
    }
    assert_eq!(one.ok(&["pick", "web", "--zone", "b"]), "10.0.0.2:80\n");
    one.run(&["pick", "web", "--zone", "d"])
        .failed(1, "in the zone \"d\" is live\nfix: its instances are in a, b, c\n");
}

#[test]
fn the_last_instance_is_named_as_doubtful() {
    let one = Agent::start("one", &["--dns", "127.0.0.1:0"]);
    let server = one.dns.expect("it says where");
    let other = Agent::join("other", &one, &[]);
    other.ok(&["service", "register", "web", "--address", "10.0.0.2:80"]);
    one.ok(&["wait", "--service", "web"]);
    drop(other);
    one.fetch_until("/v1/services/web", |all| all[0]["live"] == false);

    let named = one.fetch("/v1/services/web?live=true");
    assert_eq!((&named[0]["live"], &named[0]["doubtful"], named.get(1)), (&json!(false), &json!(true), None));
    let picked = one.run(&["pick", "web"]);
    assert_eq!((picked.code, picked.out.as_str()), (Some(0), "10.0.0.2:80\n"));
    assert!(picked.err.starts_with("warning: no instance of web is live, and 80 of other may not answer: "));
    let answer = ask(server, "web.service.tidings", Rtype::A, 0);
    let why = answer.opt().and_then(|opt| opt.opt().extended_error()).map(|error| error.code());
    assert_eq!((answer.header_counts().ancount(), why), (1, Some(ExtendedErrorCode::STALE_ANSWER)));
    let target = one.fetch("/v1/sd/prometheus?service=web");
    assert_eq!(target[0]["labels"]["__meta_tidings_live"], "false");
    one.run(&["wait", "--service", "web", "--timeout", "0s"]).failed(4, "0 live instances of web");

    // An instance that is live takes its place.
    one.ok(&["service", "register", "web", "--address", "10.0.0.1:80"]);
    assert_eq!(dns(server, "web.service.tidings", Rtype::SRV).2, ["1 1 80 0a000001.addr.tidings"]);
    one.ok(&["service", "maintenance", "web", "on"]);
    assert_eq!(one.ok(&["pick", "web"]), "10.0.0.2:80\n");
    one.ok(&["remove", "other"]);
    assert_eq!(dns(server, "web.service.tidings", Rtype::SRV), (Rcode::NOERROR, false, vec![]));
    one.http("GET", "/v1/services/web/pick", b"").is_problem(503, "none-live");
}

#[test]
fn srv_records_that_mix_live_and_doubtful_instances_are_marked_as_stale() {
    let one = Agent::start("one", &["--dns", "127.0.0.1:0"]);
    one.ok(&["service", "register", "web", "--address", "10.0.0.1:80"]);
    let others = [2, 3, 4].map(|number| {
        let other = Agent::join(&format!("other-{number}"), &one, &[]);
        other.ok(&["service", "register", "web", "--address", &format!("10.0.0.{number}:80")]);
        other
    });
    one.ok(&["wait", "--service", "web=4"]);
    // An agent that loses all its peers at once assumes that it is cut off, and keeps their instances in lists.
    for other in &others {
        other.signal("STOP");
    }
    one.fetch_until("/v1/services/web?live=true", |named| {
        named.as_array().is_some_and(|named| named.iter().filter(|one| one["doubtful"] == true).count() == 3)
    });

    let answer = ask(one.dns.expect("it serves DNS"), "web.service.tidings", Rtype::SRV, 0);
    let error = answer.opt().and_then(|opt| opt.opt().extended_error()).map(|error| error.code());
    assert_eq!((answer.header_counts().ancount(), error), (4, Some(ExtendedErrorCode::STALE_ANSWER)));
}

/// Nothing between the agents passes, and the services on their machines are as reachable as before.
#[test]
#[ignore = "needs root, ip and nft"]
fn requests_go_on_while_gossip_is_blocked() {
    let mut machines = Machines::new("routing", Duration::from_secs(180));
    let mut ok = |at: &str, command: &str| {
        let said = machines.run(at, command, None);
        assert_eq!(said.code, "0", "{at}: {command}\n{}{}", said.out, said.errors);
        said.out
    };
    for (at, ip) in [("api-1", "10.0.0.7"), ("api-2", "10.0.0.8"), ("api-3", "10.0.0.9")] {
        ok(
            at,
            &format!(
                "tidings agent --listen {ip} --seed 10.0.0.7 --dns 127.0.0.1:8600 >agent.log 2>&1 & tidings wait --ready"
            ),
        );
        ok(at, "mkdir web && cd web && hostname >name && python3 -m http.server 8080 >../web.log 2>&1 &");
        if at != "api-3" {
            ok(at, "tidings service register web --address :8080 --check http://:8080/name");
        }
    }
    ok("api-3", "tidings wait --service web=2");
    let mut request = || ok("api-3", "curl -sSf --max-time 2 http://$(tidings pick web 2>picked)/name");
    assert!(request().starts_with("api-"));
    ok(
        "api-3",
        "nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }; add rule inet t in meta l4proto { tcp, udp } th dport 8434 drop; add rule inet t in meta l4proto { tcp, udp } th sport 8434 drop'",
    );
    // Until the others are unreachable, and some time after that.
    let mut rest = 20;
    while rest > 0 {
        let mut request = || ok("api-3", "curl -sSf --max-time 2 http://$(tidings pick web 2>picked)/name");
        assert!(request().starts_with("api-"));
        let known: Value = serde_json::from_str(&ok("api-3", "tidings members -o json")).expect("it is JSON");
        let is_lost = |member: &&Value| member["state"] == "unreachable";
        rest -= i32::from(known.as_array().expect("a list").iter().filter(is_lost).count() == 2);
    }
    let listed: Value =
        serde_json::from_str(&ok("api-3", "tidings services web --live -o json")).expect("it is JSON");
    assert_eq!((listed.as_array().map(Vec::len), &listed[0]["doubtful"]), (Some(2), &json!(true)));
}
