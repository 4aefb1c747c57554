//! Tests the timeline of recent changes, and other time-related details in the API: the last contact with a
//! member, the responses of seeds, and the latest check results.

use std::net::UdpSocket;

use serde_json::{Value, json};
use tidings::Node;
use tidings::services::Registration;

use crate::consul_api::consul_request;
use crate::harness::Agent;
use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_until;

/// Returns the given `fields` of each change in `timeline` that satisfies `condition`.
fn select_timeline_changes(
    timeline: &Value,
    fields: &[&str],
    condition: impl Fn(&Value) -> bool,
) -> Vec<Vec<Value>> {
    let matching =
        timeline["changes"].as_array().expect("an array").iter().filter(|change| condition(change));
    matching.map(|change| fields.iter().map(|field| change[*field].clone()).collect()).collect()
}

#[test]
fn timeline_lists_node_changes_instance_changes_and_write_counts() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    ann.wait_for_live_members(2);
    let pay_changes = |timeline: &Value| {
        select_timeline_changes(timeline, &["health", "was", "checked", "node"], |change| {
            change["service"] == "pay"
        })
    };
    bob.run_cli_ok(&["service", "register", "pay", "--address", ":80", "--zone", "a", "--tag", "b=c"]);
    let timeline = ann.poll_json_until("/v1/timeline", |timeline| pay_changes(timeline).len() == 1);
    assert_eq!(pay_changes(&timeline), [[json!("passing"), Value::Null, json!(false), json!("bob")]]);
    let identities =
        select_timeline_changes(&timeline, &["id", "zone", "tags"], |change| change["service"] == "pay");
    assert_eq!(identities, [[json!("80"), json!("a"), json!({"b": "c"})]]);
    let since = ann.get_json("/v1/services/pay")[0]["since"].clone();
    assert_eq!(
        since,
        timeline["changes"].as_array().and_then(|changes| changes.last()).expect("a change")["at"]
    );
    bob.run_cli_ok(&["service", "maintenance", "pay", "on"]);
    ann.poll_json_until("/v1/timeline", |timeline| pay_changes(timeline).len() == 2);
    bob.run_cli_ok(&["service", "deregister", "pay"]);
    ann.poll_json_until("/v1/timeline", |timeline| pay_changes(timeline).len() == 3);
    drop(bob);
    let state_changes = |timeline: &Value| {
        select_timeline_changes(timeline, &["state", "was"], |change| change["state"].is_string())
    };
    let timeline = ann.poll_json_until("/v1/timeline?since=2h", |timeline| state_changes(timeline).len() > 1);
    let healths = pay_changes(&timeline).into_iter().map(|change| change[0].clone()).collect::<Vec<_>>();
    assert_eq!(healths, ["passing", "maintenance", "deregistered"]);
    assert_eq!(state_changes(&timeline)[0], [json!("joined"), Value::Null]);
    assert_eq!(state_changes(&timeline).last().expect("two")[0], "unreachable");
    let counts = &timeline["counts"];
    assert_eq!((&timeline["omitted"], &counts["every_ms"]), (&json!(0), &json!(300_000)));
    let latest_counts = counts["values"].as_array().and_then(|values| values.last()).expect("a count");
    assert!(latest_counts["writes"].as_u64() >= Some(3), "{latest_counts}");
    assert_eq!((&latest_counts["live"], &latest_counts["unreachable"]), (&json!(1), &json!(1)));
    let table = ann.run_cli_ok(&["timeline", "--since", "5m"]);
    assert!(table.contains("bob   pay 80    no check\n"), "{table}");
    assert!(table.contains("  unreachable: ") && table.contains(" changes and "), "{table}");
    for invalid_since in ["soon", "25h", "0s"] {
        ann.request("GET", &format!("/v1/timeline?since={invalid_since}"), b"")
            .assert_problem_json(400, "bad-request");
    }
    ann.run_cli(&["timeline", "--since", "25h"]).assert_failed(1, "--since is out of range");
}

#[test]
fn timeline_omits_changes_from_before_the_join() {
    let ann = Agent::start("ann", &[]);
    ann.run_cli_ok(&["service", "register", "pay", "--address", ":80"]);
    ann.run_cli_ok(&["set", "color", "green"]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    bob.run_cli_ok(&["wait", "--key", "ann/color"]);
    let instances = bob.poll_json_until("/v1/services/pay", |instances| instances[0].is_object());
    assert_eq!((&instances[0]["checked"], &instances[0]["since"]), (&json!(false), &Value::Null));
    assert_eq!(bob.get_json("/v1/timeline")["changes"], json!([]));
    ann.run_cli_ok(&["service", "maintenance", "pay", "on"]);
    bob.poll_json_until("/v1/services/pay", |instances| instances[0]["since"].is_string());
}

#[test]
fn member_entry_shows_last_contact_and_suspicion_times() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    ann.wait_for_live_members(2);
    let peer_member = ann.get_json("/v1/members/bob");
    assert!(
        peer_member["last_contact_ms"].is_u64() && peer_member["suspected_since"].is_null(),
        "{peer_member}"
    );
    assert!(peer_member["api"].is_null(), "others can't ask at a loopback address: {peer_member}");
    let own_member = ann.get_json("/v1/members/@self");
    assert_eq!(
        (&own_member["api"], &own_member["last_contact_ms"]),
        (&json!(ann.api_address.to_string()), &Value::Null)
    );
    let field_names =
        |member: &Value| member.as_object().expect("an object").keys().cloned().collect::<Vec<_>>();
    assert_eq!(field_names(&ann.member("ann")), field_names(&own_member), "the list has the same fields");
    // A node that fails again soon after it has recovered stays suspected for longer, which leaves time to
    // observe that state.
    bob.signal("STOP");
    ann.poll_json_until("/v1/members/bob", |member| member["state"] == "unreachable");
    bob.signal("CONT");
    ann.poll_json_until("/v1/members/bob", |member| member["answers"] == true);
    bob.signal("STOP");
    let suspected = ann.poll_json_until("/v1/members/bob", |member| member["suspected_since"].is_string());
    assert_eq!((&suspected["state"], &suspected["answers"]), (&json!("live"), &json!(false)));
    bob.signal("CONT");
    ann.poll_json_until("/v1/members/bob", |member| {
        member["answers"] == true && member["suspected_since"].is_null()
    });
}

#[test]
fn status_shows_the_reachability_of_each_seed() {
    let silent_socket = UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    let silent_seed = silent_socket.local_addr().expect("it is bound").to_string();
    let ann = Agent::start("ann", &[]);
    let seeds = format!("{silent_seed},{}", ann.gossip_address);
    let bob = Agent::start("bob", &["--seed", &seeds]);
    let status = bob.poll_json_until("/v1/status", |status| {
        status["seeds"][0]["attempts"].as_u64() > Some(0) && status["seeds"][1]["answered_at"].is_string()
    });
    let seed = &status["seeds"][0];
    assert_eq!((&seed["address"], &seed["source"]), (&json!(silent_seed), &json!("the flag --seed")));
    assert!(seed["answered_at"].is_null(), "{seed}");
    let table = bob.run_cli_ok(&["status", "--verbose"]);
    assert!(table.contains(&format!("{silent_seed}: no reply after ")), "{table}");
    assert_eq!(ann.get_json("/v1/status")["seeds"], json!([]));
}

#[test]
fn agent_fetches_health_check_results_from_remote_nodes() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    let cid = Agent::start_with_seed("cid", &ann, &[]);
    // Binding and closing a port yields one at which nothing listens.
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a port")
        .port();
    let check_url = format!("tcp://:{port}");
    bob.run_cli_ok(&[
        "service",
        "register",
        "pay",
        "--address",
        ":80",
        "--check",
        &check_url,
        "--every",
        "100ms",
    ]);
    cid.run_cli_ok(&["service", "register", "pay", "--address", ":80"]);
    let cluster = ann.get_json("/v1/status")["cluster"].as_str().expect("text").to_owned();
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let library_node = runtime.block_on(async {
        let builder = Node::builder("lib")
            .cluster(cluster)
            .listen(([127, 0, 0, 1], 0))
            .seeds([ann.gossip_address.to_string()]);
        let node = builder.start().await.expect("it starts");
        node.register("pay", "80", &Registration::new(80)).await.expect("the limit is not exceeded");
        node
    });
    let path = "/v1/services/pay?checks=true";
    let check_state = |instances: &Value, index: usize| instances[index]["check"]["state"].clone();
    let instances = ann.poll_json_until(path, |instances| {
        instances[0]["check"]["failures"].as_u64() > Some(2) && instances[2].is_object()
    });
    let check = &instances[0]["check"];
    assert_eq!(
        (&check["state"], &check["passed"], &check["every_ms"]),
        (&json!("answered"), &json!(false), &json!(100))
    );
    assert_eq!(check["what"], format!("tcp://:{port}"));
    assert!(
        check["output"].as_str().is_some_and(|output| output.contains("the health check cannot connect")),
        "{check}"
    );
    assert!(check["at"].is_string() && check["took_ms"].is_u64(), "{check}");
    assert_eq!((check_state(&instances, 1), check_state(&instances, 2)), (json!("none"), json!("older")));
    let table = ann.run_cli_ok(&["services", "pay", "--checks"]);
    assert!(
        table.contains("in a row")
            && table.contains("no check")
            && table.contains("the node does not report its checks"),
        "{table}"
    );
    assert!(bob.get_json("/v1/services/pay")[0]["check"].is_null(), "only who asks for checks gets them");
    bob.signal("STOP");
    ann.poll_json_until(path, |instances| check_state(instances, 0) == "silent");
    for path in
        ["/v1/services?checks=true", "/v1/services/pay?checks=true&wait=1s", "/v1/services/pay?checks=some"]
    {
        ann.request("GET", path, b"").assert_problem_json(400, "bad-request");
    }
    runtime.block_on(library_node.stop());
}

#[test]
fn key_entry_shows_the_time_of_receipt() {
    let ann = Agent::start("ann", &[]);
    ann.run_cli_ok(&["set", "color", "green"]);
    let first_time = ann.poll_json_until("/v1/kv/ann/color", |entry| entry["at"].is_string())["at"].clone();
    ann.run_cli_ok(&["set", "color", "red"]);
    let second_entry =
        ann.poll_json_until("/v1/kv/ann/color", |entry| entry["at"].is_string() && entry["at"] != first_time);
    assert!(second_entry["at"].as_str() > first_time.as_str(), "{second_entry}");
    let nodes = ann.poll_json_until("/v1/kv", |nodes| nodes[0]["entries"][0]["at"].is_string());
    assert_eq!(nodes[0]["entries"][0]["at"], second_entry["at"]);
}

#[test]
fn secrets_of_checks_stay_on_their_machine() {
    let server = RecordingServer::start(|_| {
        "HTTP/1.1 500 Error\r\ncontent-length: 26\r\n\r\nCannot GET /h?token=SECRET".to_owned()
    });
    let silent_server = RecordingServer::start_ok();
    silent_server.set_status(500);
    let [echoing_url, silent_url] =
        [&server, &silent_server].map(|server| format!("http://{}/h?token=SECRET", server.address));
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("tidings.toml");
    let checks =
        ["cmd:false -pSECRET", "cmd:WORD=SECRET no-such-program -pSECRET", &echoing_url, &silent_url];
    let services = checks.iter().enumerate().map(|(index, check)| {
        format!("[[service]]\nname = \"pay\"\naddress = \":8{index}\"\ncheck = {check:?}\n")
    });
    std::fs::write(&config, services.collect::<String>()).unwrap();
    let ann = Agent::start("ann", &["--config", config.to_str().unwrap(), "--consul", "127.0.0.1:0"]);
    let definition = json!({"Name": "pay", "Port": 90, "Check": {"HTTP": echoing_url, "Interval": "1s"}});
    assert_eq!(consul_request(&ann, "PUT", "agent/service/register", &definition).status, 200);

    let bob = Agent::start_with_seed("bob", &ann, &["--consul", "127.0.0.1:0"]);
    let instances = bob.poll_json_until("/v1/services/pay?checks=true", |instances| {
        (0..5).all(|index| {
            instances[index]["check"]["passed"] == false && instances[index]["check"]["at"].is_string()
        })
    });
    assert_eq!(instances[0]["check"]["what"], "cmd:false ***");
    assert_eq!(instances[2]["check"]["what"], echoing_url.replace("token=SECRET", "***"));
    let consul_health = || consul_request(&bob, "GET", "health/service/pay", &Value::Null).body;
    wait_until("the output has been gossiped", || consul_health().contains("Cannot GET"));
    for text in [
        instances.to_string(),
        consul_health(),
        bob.run_cli_ok(&["services", "pay", "--checks", "-o", "json"]),
        bob.run_cli_ok(&["state", "-o", "json"]),
    ] {
        assert!(!text.contains("SECRET"), "{text}");
    }
}
