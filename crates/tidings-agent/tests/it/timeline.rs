//! What changed lately, and what agents know of each other: the last contact, the seeds, the checks.

use std::net::UdpSocket;

use serde_json::{Value, json};
use tidings::Node;
use tidings::services::Registration;

use crate::harness::Agent;

/// The fields `names` of the changes in a timeline for which `holds`.
fn changes(timeline: &Value, names: &[&str], holds: impl Fn(&Value) -> bool) -> Vec<Vec<Value>> {
    let all = timeline["changes"].as_array().expect("an array").iter().filter(|change| holds(change));
    all.map(|change| names.iter().map(|name| change[*name].clone()).collect()).collect()
}

#[test]
fn a_timeline_has_nodes_instances_and_writes() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::join("bob", &ann, &[]);
    ann.wait_for_members(2);
    let pay = |timeline: &Value| {
        changes(timeline, &["health", "was", "checked", "node"], |one| one["service"] == "pay")
    };
    bob.ok(&["service", "register", "pay", "--address", ":80", "--zone", "a", "--tag", "b=c"]);
    let timeline = ann.fetch_until("/v1/timeline", |timeline| pay(timeline).len() == 1);
    assert_eq!(pay(&timeline), [[json!("passing"), Value::Null, json!(false), json!("bob")]]);
    let named = changes(&timeline, &["id", "zone", "tags"], |one| one["service"] == "pay");
    assert_eq!(named, [[json!("80"), json!("a"), json!({"b": "c"})]]);
    let seen = ann.fetch("/v1/services/pay")[0]["since"].clone();
    assert_eq!(seen, timeline["changes"].as_array().and_then(|all| all.last()).expect("a change")["at"]);
    bob.ok(&["service", "maintenance", "pay", "on"]);
    ann.fetch_until("/v1/timeline", |timeline| pay(timeline).len() == 2);
    bob.ok(&["service", "deregister", "pay"]);
    ann.fetch_until("/v1/timeline", |timeline| pay(timeline).len() == 3);
    drop(bob);
    let of_bob = |timeline: &Value| changes(timeline, &["state", "was"], |one| one["state"].is_string());
    let timeline = ann.fetch_until("/v1/timeline?since=2h", |timeline| of_bob(timeline).len() > 1);
    let healths = pay(&timeline).into_iter().map(|change| change[0].clone()).collect::<Vec<_>>();
    assert_eq!(healths, ["passing", "maintenance", "deregistered"]);
    assert_eq!(of_bob(&timeline)[0], [json!("joined"), Value::Null]);
    assert_eq!(of_bob(&timeline).last().expect("two")[0], "unreachable");
    let counts = &timeline["counts"];
    assert_eq!((&timeline["omitted"], &counts["every_ms"]), (&json!(0), &json!(300_000)));
    let last = counts["values"].as_array().and_then(|all| all.last()).expect("a count");
    assert!(last["writes"].as_u64() >= Some(3), "{last}");
    assert_eq!((&last["live"], &last["unreachable"]), (&json!(1), &json!(1)));
    let shown = ann.ok(&["timeline", "--since", "5m"]);
    assert!(shown.contains("bob   pay 80    passing, without a check\n"), "{shown}");
    assert!(shown.contains("  unreachable: ") && shown.contains(" changes; "), "{shown}");
    for wrong in ["soon", "25h", "0s", ""] {
        ann.http("GET", &format!("/v1/timeline?since={wrong}"), b"").is_problem(400, "bad-request");
    }
    ann.run(&["timeline", "--since", "25h"]).failed(1, "since can't be \"1day 1h\"");
}

/// What was there before an agent started did not change when it learned of it.
#[test]
fn what_was_there_before_is_no_change() {
    let ann = Agent::start("ann", &[]);
    ann.ok(&["service", "register", "pay", "--address", ":80"]);
    ann.ok(&["set", "color", "green"]);
    let bob = Agent::join("bob", &ann, &[]);
    bob.ok(&["wait", "--key", "ann/color"]);
    let pay = bob.fetch_until("/v1/services/pay", |all| all[0].is_object());
    assert_eq!((&pay[0]["checked"], &pay[0]["since"]), (&json!(false), &Value::Null));
    assert_eq!(bob.fetch("/v1/timeline")["changes"], json!([]));
    ann.ok(&["service", "maintenance", "pay", "on"]);
    bob.fetch_until("/v1/services/pay", |all| all[0]["since"].is_string());
}

#[test]
fn a_member_says_when_the_last_contact_was_and_since_when_it_is_suspected() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::join("bob", &ann, &[]);
    ann.wait_for_members(2);
    let known = ann.fetch("/v1/members/bob");
    assert!(known["last_contact_ms"].is_u64() && known["suspected_since"].is_null(), "{known}");
    assert!(known["api"].is_null(), "others can't ask at a loopback address: {known}");
    let own = ann.fetch("/v1/members/@self");
    assert_eq!((&own["api"], &own["last_contact_ms"]), (&json!(ann.api.to_string()), &Value::Null));
    let fields = |member: &Value| member.as_object().expect("an object").keys().cloned().collect::<Vec<_>>();
    assert_eq!(fields(&ann.member("ann")), fields(&own), "the list has the same fields");
    // A node that is gone again soon after it came back stays live for longer.
    bob.signal("STOP");
    ann.fetch_until("/v1/members/bob", |bob| bob["state"] == "unreachable");
    bob.signal("CONT");
    ann.fetch_until("/v1/members/bob", |bob| bob["answers"] == true);
    bob.signal("STOP");
    let suspected = ann.fetch_until("/v1/members/bob", |bob| bob["suspected_since"].is_string());
    assert_eq!((&suspected["state"], &suspected["answers"]), (&json!("live"), &json!(false)));
    bob.signal("CONT");
    ann.fetch_until("/v1/members/bob", |bob| bob["answers"] == true && bob["suspected_since"].is_null());
}

#[test]
fn the_status_has_the_seeds_and_whether_they_answer() {
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    let silent = silent.local_addr().expect("it is bound").to_string();
    let ann = Agent::start("ann", &[]);
    let seeds = format!("{silent},{}", ann.gossip);
    let bob = Agent::start("bob", &["--seed", &seeds]);
    let both = bob.fetch_until("/v1/status", |status| {
        status["seeds"][0]["attempts"].as_u64() > Some(0) && status["seeds"][1]["answered_at"].is_string()
    });
    let seed = &both["seeds"][0];
    assert_eq!((&seed["address"], &seed["source"]), (&json!(silent), &json!("the flag --seed")));
    assert!(seed["answered_at"].is_null(), "{seed}");
    let table = bob.ok(&["status", "--verbose"]);
    assert!(table.contains(&format!("{silent}: never answered, ")), "{table}");
    assert_eq!(ann.fetch("/v1/status")["seeds"], json!([]));
}

#[test]
fn the_last_checks_are_asked_from_the_nodes_of_the_instances() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::join("bob", &ann, &[]);
    let cid = Agent::join("cid", &ann, &[]);
    // A port that nobody listens on any more.
    let port =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|one| one.local_addr()).expect("a port").port();
    let check = format!("tcp://:{port}");
    bob.ok(&["service", "register", "pay", "--address", ":80", "--check", &check, "--every", "100ms"]);
    cid.ok(&["service", "register", "pay", "--address", ":80"]);
    let cluster = ann.fetch("/v1/status")["cluster"].as_str().expect("text").to_owned();
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let library = runtime.block_on(async {
        let node =
            Node::builder("lib").cluster(cluster).listen(([127, 0, 0, 1], 0)).seeds([ann.gossip.to_string()]);
        let node = node.start().await.expect("it starts");
        node.register("pay", "80", &Registration::new(80)).await.expect("it has room");
        node
    });
    let path = "/v1/services/pay?checks=true";
    let state = |all: &Value, nth: usize| all[nth]["check"]["state"].clone();
    let all =
        ann.fetch_until(path, |all| all[0]["check"]["failures"].as_u64() > Some(2) && all[2].is_object());
    let check = &all[0]["check"];
    assert_eq!(
        (&check["state"], &check["passed"], &check["every_ms"]),
        (&json!("answered"), &json!(false), &json!(100))
    );
    assert_eq!(check["what"], format!("tcp://:{port}"));
    assert!(
        check["output"].as_str().is_some_and(|output| output.contains("it takes no connection")),
        "{check}"
    );
    assert!(check["at"].is_string() && check["took_ms"].is_u64(), "{check}");
    assert_eq!((state(&all, 1), state(&all, 2)), (json!("none"), json!("older")));
    let table = ann.ok(&["services", "pay", "--checks"]);
    assert!(
        table.contains("in a row") && table.contains("no check") && table.contains("its node can't say"),
        "{table}"
    );
    assert!(bob.fetch("/v1/services/pay")[0]["check"].is_null(), "only who asks for checks gets them");
    bob.signal("STOP");
    ann.fetch_until(path, |all| state(all, 0) == "silent");
    for path in
        ["/v1/services?checks=true", "/v1/services/pay?checks=true&wait=1s", "/v1/services/pay?checks=some"]
    {
        ann.http("GET", path, b"").is_problem(400, "bad-request");
    }
    runtime.block_on(library.stop());
}

#[test]
fn a_key_says_when_the_agent_learned_of_it() {
    let ann = Agent::start("ann", &[]);
    ann.ok(&["set", "color", "green"]);
    let first = ann.fetch_until("/v1/kv/ann/color", |key| key["at"].is_string())["at"].clone();
    ann.ok(&["set", "color", "red"]);
    let second = ann.fetch_until("/v1/kv/ann/color", |key| key["at"].is_string() && key["at"] != first);
    assert!(second["at"].as_str() > first.as_str(), "{second}");
    let all = ann.fetch_until("/v1/kv", |all| all[0]["entries"][0]["at"].is_string());
    assert_eq!(all[0]["entries"][0]["at"], second["at"]);
}
