//! Tests service discovery: registration, health checks, lookups over HTTP, DNS and the command line, and
//! persistence across a restart.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use domain::base::name::Name;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, Srv};
use serde_json::{Value, json};

use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_within;
use crate::harness::{Agent, HttpResponse, http_request, wait_for_log};

#[cfg(feature = "consul")]
mod check_edits;
#[cfg(feature = "consul")]
mod consul_checks;
mod crash_recovery;
#[cfg(feature = "consul")]
mod hostnames;
mod listeners;
mod replacements;

/// Returns the node names of the live instances in a lookup response.
fn nodes_with_live_instances(instances: &Value) -> Vec<&str> {
    let instances = instances.as_array().expect("an array").iter();
    instances
        .filter(|instance| instance["live"] == true)
        .map(|instance| instance["node"].as_str().expect("a name"))
        .collect()
}

#[test]
fn failure_maintenance_or_unreachability_makes_an_instance_not_live() {
    let web = RecordingServer::start_ok();
    let first_agent = Agent::start("one", &[]);
    let second_agent = Agent::start_with_seed("other", &first_agent, &[]);
    let check_url = format!("http://:{}/health", web.address.port());
    let address = format!(":{}", web.address.port());
    let register_args = [
        "service",
        "register",
        "Web",
        "--address",
        &address,
        "--id",
        "1",
        "--check",
        &check_url,
        "--every",
        "100ms",
    ];
    assert!(first_agent.run_cli_ok(&register_args).starts_with("web (ID 1) on one at 127.0.0.1:"));
    second_agent.run_cli_ok(&[
        "service",
        "register",
        "web",
        "--address",
        "10.0.0.7:80",
        "--tag",
        "version=2",
        "--weight",
        "3",
    ]);
    for agent in [&first_agent, &second_agent] {
        agent.poll_json_until("/v1/services/web", |instances| {
            nodes_with_live_instances(instances) == ["one", "other"]
        });
    }
    let mut tagged_instances = first_agent.get_json("/v1/services/web?tag=version=2");
    let since = tagged_instances[0].as_object_mut().and_then(|instance| instance.remove("since"));
    assert!(since.is_some_and(|since| since.is_string()), "it was registered after the agent started");
    let expected = json!([{
        "service": "web", "id": "80", "node": "other", "address": "10.0.0.7", "port": 80, "tags": {"version": "2"},
        "weight": 3, "zone": null, "health": "passing", "checked": false, "live": true,
    }]);
    assert_eq!(tagged_instances, expected);

    web.set_status(500);
    second_agent
        .poll_json_until("/v1/services/web", |instances| nodes_with_live_instances(instances) == ["other"]);
    let error = first_agent.get_json("/v1/services/web/1")["error"].clone();
    assert!(error.as_str().is_some_and(|error| error.contains("/health returned 500")), "{error}");
    web.set_status(200);
    second_agent.poll_json_until("/v1/services/web", |instances| {
        nodes_with_live_instances(instances) == ["one", "other"]
    });

    assert!(first_agent.run_cli_ok(&["service", "maintenance", "web", "on"]).contains("is in maintenance"));
    second_agent
        .poll_json_until("/v1/services/web", |instances| nodes_with_live_instances(instances) == ["other"]);
    assert!(first_agent.run_cli_ok(&["service", "maintenance", "web", "off"]).contains("is passing"));
    second_agent.poll_json_until("/v1/services/web?live=true", |instances| {
        nodes_with_live_instances(instances) == ["one", "other"]
    });
    drop(first_agent);
    second_agent
        .poll_json_until("/v1/services/web", |instances| nodes_with_live_instances(instances) == ["other"]);
    assert!(
        second_agent
            .run_cli_ok(&["service", "deregister", "web"])
            .contains("deregistered web (ID 80) on other")
    );
    assert_eq!(
        nodes_with_live_instances(&second_agent.get_json("/v1/services/web?live=true")),
        Vec::<&str>::new()
    );
}

#[test]
fn redundant_registrations_cause_no_writes() {
    let agent = Agent::start("a", &[]);
    let body = br#"{"address": ":80", "tags": ["a=b"]}"#;
    let put_and_get_version = |path: &str, body: &[u8]| {
        let response = agent.request("PUT", path, body);
        assert_eq!(response.status, 200, "{}", response.body);
        agent.member("a")["max_version"].clone()
    };
    let version = put_and_get_version("/v1/services/web/1", body);
    assert_eq!(put_and_get_version("/v1/services/WEB/1", body), version);
    let instance_body = agent.request("GET", "/v1/services/web/1", b"").body;
    assert_eq!(
        put_and_get_version("/v1/services/web/1", instance_body.as_bytes()),
        version,
        "what is shown can be sent back"
    );
    assert_ne!(put_and_get_version("/v1/services/web/1/load", b"8"), version);
    agent.run_cli_ok(&["set", "service/web", "10.0.0.7:80"]);
    agent.run_cli_ok(&["set", "service/web/note", "other keys are left alone"]);
    assert_eq!(agent.get_json("/v1/services").as_array().map(Vec::len), Some(1));
}

/// Looks up the instances of `web`, and blocks for up to `wait` while their ETag is still `etag`.
fn blocking_lookup(agent: &Agent, etag: &str, wait: &str) -> HttpResponse {
    let host = format!("Host: {}", agent.api_address);
    let condition = format!("If-None-Match: {etag}");
    http_request(
        agent.api_address,
        &format!("GET /v1/services/web?wait={wait} HTTP/1.1"),
        &[&host, &condition],
        b"",
    )
}

fn response_etag(response: &HttpResponse) -> String {
    let etag = response.headers.lines().find_map(|etag| etag.strip_prefix("etag: "));
    etag.expect("a tag").to_owned()
}

#[test]
fn blocking_lookup_returns_when_the_instances_change() {
    let agent = Agent::start("a", &[]);
    let empty_response = blocking_lookup(&agent, "\"another\"", "30s");
    assert_eq!((empty_response.status, empty_response.body.as_str()), (200, "[]"));
    let etag = response_etag(&empty_response);
    assert_eq!(blocking_lookup(&agent, &etag, "0s").status, 304);
    std::thread::scope(|scope| {
        let blocking_query = scope.spawn(|| blocking_lookup(&agent, &etag, "30s"));
        agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
        let changed_response = blocking_query.join().expect("it does not panic");
        assert_eq!((changed_response.status, changed_response.json()[0]["id"].as_str()), (200, Some("80")));
        assert_ne!(response_etag(&changed_response), etag);
    });
}

#[test]
fn blocking_lookup_returns_503_when_the_agent_leaves() {
    let mut agent = Agent::start("a", &[]);
    let etag = response_etag(&blocking_lookup(&agent, "\"another\"", "0s"));
    std::thread::scope(|scope| {
        let blocking_query = scope.spawn(|| blocking_lookup(&agent, &etag, "1h"));
        wait_within(Duration::from_secs(20), "the request waits", || {
            agent.request("GET", "/metrics", b"").body.contains("\ntidings_event_readers 1\n")
        });
        agent.signal("TERM");
        blocking_query.join().expect("it does not panic").assert_problem_json(503, "leaving");
    });
    assert!(agent.wait_for_exit().success());
}

/// Service registrations and maintenance mode survive a restart of the agent. A heartbeat that was sent to a
/// TTL health check before the restart still counts afterwards.
#[test]
fn services_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = dir.path().join("data");
    let config_path = dir.path().join("tidings.toml");
    let write_services = |ids: &str| {
        let tables = ids
            .chars()
            .map(|id| format!("[[service]]\nname = \"of-file\"\nid = \"{id}\"\naddress = \":{id}\"\n"));
        std::fs::write(&config_path, tables.collect::<String>()).expect("the file is written");
    };
    write_services("12");
    let flags =
        ["--data-dir", data_dir.to_str().expect("UTF-8"), "--config", config_path.to_str().expect("UTF-8")];
    let ids_and_health = |agent: &Agent| {
        let instances = agent.get_json("/v1/services");
        let instances = instances.as_array().expect("an array").iter();
        let format_row =
            |instance: &Value| format!("{} {}", instance["id"], instance["health"]).replace('"', "");
        instances.map(format_row).collect::<Vec<_>>()
    };
    let mut agent = Agent::start("a", &flags);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:1h"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":4"]);
    agent.run_cli_ok(&["service", "maintenance", "web", "--id", "4", "on"]);
    agent.run_cli_ok(&["service", "maintenance", "of-file", "--id", "1", "on"]);
    let expected_health = ["1 maintenance", "2 passing", "3 passing", "4 maintenance"];
    assert_eq!(ids_and_health(&agent), expected_health);
    agent.signal("KILL");
    agent.wait_for_exit();
    write_services("1");
    let agent = Agent::start("a", &flags);
    assert_eq!(ids_and_health(&agent), ["1 maintenance", "3 passing", "4 maintenance"]);
    assert_eq!(
        agent.request("PUT", "/v1/services/web/3", b"").json()["health"],
        "passing",
        "a heartbeat is enough"
    );
    write_services("15");
    agent.signal("HUP");
    agent.poll_json_until("/v1/services/of-file", |instances| instances.as_array().map(Vec::len) == Some(2));
}

#[test]
fn ttl_heartbeat_can_report_a_failure() {
    let agent = Agent::start("a", &[]);
    let send_heartbeat = |body: &str| agent.request("PUT", "/v1/services/web/1", body.as_bytes()).json();
    let failing = send_heartbeat(r#"{"address": ":1", "check": "ttl:1h", "health": "failing"}"#);
    assert_eq!((failing["health"].as_str(), failing["live"].as_bool()), (Some("failing"), Some(false)));
    assert_eq!(failing["reason"], "reported as failing");
    assert_eq!(send_heartbeat("")["health"], "failing", "it says the same again");
    assert_eq!(send_heartbeat(r#"{"address": ":1", "check": "ttl:1h"}"#)["health"], "passing");
}

#[test]
fn failing_instance_is_deregistered_after_the_configured_delay() {
    let agent = Agent::start("a", &[]);
    let body = br#"{"address": ":1", "check": "ttl:100ms", "remove_after": "200ms"}"#;
    let registered = agent.request("PUT", "/v1/services/web/1", body).json();
    assert_eq!(
        (registered["health"].as_str(), &registered["remove_after"]),
        (Some("passing"), &json!("200ms"))
    );
    agent.run_cli_ok(&["service", "register", "web", "--address", ":2", "--check", "ttl:100ms"]);
    // The first instance may be removed before the second one fails.
    let remaining = agent.poll_json_until("/v1/services", |instances| {
        instances.get(1).is_none() && instances[0]["health"] == "failing"
    });
    assert_eq!(remaining[0]["id"], "2");
    let renewed = agent.request("PUT", "/v1/services/web/1", b"");
    renewed.assert_problem_json(404, "no-such-service");
    assert!(renewed.body.contains("register the instance with a body"), "{}", renewed.body);
}

#[test]
fn pick_can_filter_by_tag_and_node() {
    let agent = Agent::start("a", &[]);
    for version in ["1", "2"] {
        let address = format!(":{version}");
        let tag = format!("version={version}");
        agent.run_cli_ok(&["service", "register", "web", "--address", &address, "--tag", &tag]);
    }
    for _ in 0..4 {
        assert!(agent.run_cli_ok(&["pick", "web", "--tag", "version=2"]).ends_with(":2\n"));
    }
    agent.request("GET", "/v1/services/web/pick?tag=version=3", b"").assert_problem_json(503, "none-live");
    agent.request("GET", "/v1/services/web/pick?node=b", b"").assert_problem_json(503, "none-live");
    assert_eq!(agent.get_json("/v1/services/web/pick?node=@self&tag=version=1")["id"], "1");
    agent.run_cli_ok(&["service", "maintenance", "web", "--id", "1", "on"]);
    let remaining = agent.get_json("/v1/services/web?live");
    assert_eq!((remaining[0]["id"].as_str(), remaining.get(1)), (Some("2"), None), "the word alone says yes");
}

#[test]
fn ttl_expiry_marks_an_instance_as_failing() {
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:200ms"]);
    agent.poll_json_until("/v1/services/web", |instances| instances[0]["health"] == "failing");
    let stdout = agent.run_cli_ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:200ms"]);
    assert!(stdout.contains("is passing; health check: ttl:200ms"), "{stdout}");
}

#[test]
fn invalid_service_requests_are_rejected_with_the_cause() {
    let agent = Agent::start("a", &[]);
    for (path, body, problem_type, expected_text) in [
        ("/v1/services/a_b/1", r#"{"port": 1}"#, "bad-service", "a-z"),
        (
            "/v1/services/web/1",
            r#"{"port": 1, "check": "cmd:true"}"#,
            "bad-service",
            "only in the agent's configuration file",
        ),
        ("/v1/services/web/1", r#"{"port": 0}"#, "bad-service", r#"invalid port \"0\""#),
        ("/v1/services/web/1", r#"{"port": 1, "tag": []}"#, "bad-service", "unknown field"),
        ("/v1/services/web/1", "[]", "bad-service", "must be a JSON object"),
        ("/v1/services/web/1", "", "no-such-service", "has no instance with ID 1"),
        ("/v1/services/web/1", r#"{"port": 1, "id": "2"}"#, "bad-service", "is 1 in the URL path, but 2"),
        ("/v1/services/web/pick", r#"{"port": 1}"#, "bad-service", "is reserved"),
        ("/v1/services/web/1/load", "7", "no-such-service", "has no instance with ID 1"),
    ] {
        let response = agent.request("PUT", path, body.as_bytes());
        response.assert_problem_json(if problem_type == "bad-service" { 400 } else { 404 }, problem_type);
        assert!(response.body.contains(expected_text), "{path} {body}: {}", response.body);
    }
    agent.request("GET", "/v1/services/web/pick", b"").assert_problem_json(404, "no-such-service");
    agent.request("GET", "/v1/services?tags=a", b"").assert_problem_json(400, "bad-request");
    agent
        .run_cli(&["service", "register", "web", "--address", ":1", "--check", "cmd:true"])
        .assert_failed(1, "only in the agent's configuration file");
    for (address, expected_message) in [
        (":99999", "invalid port \"99999\"\nfix: use a port from 1 to 65535\n"),
        ("http://127.0.0.1:80/", "is a URL\nfix: use 127.0.0.1:80\n"),
        ("[::1]", "the address [::1] has no port\nfix: use an address such as 10.0.0.7:8080 "),
        ("::1:80", "the address ::1:80 has no port\nfix: use [::1]:80, with the square brackets\n"),
    ] {
        agent
            .run_cli(&["service", "register", "web", "--id", "1", "--address", address])
            .assert_failed(2, expected_message);
    }
    agent.run_cli(&["wait", "--service", " "]).assert_failed(1, "empty");
    agent.run_cli(&["service", "deregister", "web"]).assert_failed(1, "no service named web is registered");
    agent.run_cli(&["pick", "web"]).assert_failed(1, "no service named web is registered");
    agent.run_cli(&["route", "a", "--service", "web"]).assert_failed(1, "no service named web is registered");
    agent
        .run_cli(&["wait", "--service", "web", "--timeout", "0s"])
        .assert_failed(4, "0 live instances of web");
}

#[test]
fn consistent_hashing_agrees_across_agents_and_round_robin_rotates() {
    let first_agent = Agent::start("one", &["--zone", "a"]);
    let peers = ["two", "three"].map(|name| Agent::start_with_seed(name, &first_agent, &["--zone", "b"]));
    for agent in peers.iter().chain([&first_agent]) {
        agent.wait_for_live_members(3);
        agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    }
    for agent in peers.iter().chain([&first_agent]) {
        agent.poll_json_until("/v1/services/web?live=true", |instances| {
            instances.as_array().map(Vec::len) == Some(3)
        });
    }
    for key in ["user/7", "a%20b", "é"] {
        let owners = first_agent.get_json(&format!("/v1/route/{key}?n=2"));
        let names: Vec<_> = (0..2).map(|index| owners[index]["name"].clone()).collect();
        assert!(names.contains(&json!("one")), "copies are in both zones: {owners}");
        let command_output: Value = peers[0].run_cli_json(&["route", &key.replace("%20", " "), "-n", "2"]);
        assert_eq!(command_output, owners);
        let instances = first_agent.get_json(&format!("/v1/route/{key}?n=1&service=web"));
        assert_eq!(instances[0]["id"], "80");
    }
    let picked: std::collections::BTreeSet<_> = (0..9)
        .map(|_| {
            first_agent.run_cli_json(&["pick", "web", "--by", "round-robin", "--zone", "any"])["node"]
                .to_string()
        })
        .collect();
    assert_eq!(picked.len(), 3);
}

/// The parts of a DNS response that tests check.
#[derive(Debug, PartialEq)]
pub(crate) struct DnsResponse {
    pub(crate) rcode: Rcode,
    pub(crate) is_truncated: bool,
    /// The data of the answer records, as text.
    pub(crate) records: Vec<String>,
}

impl DnsResponse {
    /// Returns an untruncated response that has `rcode` and no answer records.
    pub(crate) fn empty(rcode: Rcode) -> Self {
        Self { rcode, is_truncated: false, records: Vec::new() }
    }
}

/// Sends a DNS query over UDP, without EDNS, and returns the response.
pub(crate) fn dns_lookup(server: SocketAddr, name: &str, record_type: Rtype) -> DnsResponse {
    let mut query = MessageBuilder::new_vec().question();
    query
        .push((Name::<Vec<u8>>::vec_from_str(name).expect("a name"), record_type))
        .expect("the limit is not exceeded");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("the timeout is valid");
    // Like a real resolver, the connected socket accepts a response only from the queried address.
    socket.connect(server).and_then(|()| socket.send(&query.finish())).expect("it is sent");
    let mut buffer = [0; 2_000];
    let len = socket.recv(&mut buffer).expect("an answer");
    let response = Message::from_octets(&buffer[..len]).expect("a message");
    let records = response.answer().expect("a section").flatten();
    let format_record = |record: domain::base::ParsedRecord<'_, _>| {
        let address = record.to_record::<A>().ok().flatten().map(|record| record.data().to_string());
        address
            .or_else(|| Some(record.to_record::<Srv<_>>().ok()??.data().to_string()))
            .expect("it is of a known kind")
    };
    DnsResponse {
        rcode: response.header().rcode(),
        is_truncated: response.header().tc(),
        records: records.map(format_record).collect(),
    }
}

#[test]
fn services_and_nodes_are_found_by_dns() {
    let agent = Agent::start("one.example", &["--dns", "127.0.0.1:0"]);
    let dns_server = agent.dns_address.expect("the agent serves DNS");
    assert_eq!(dns_lookup(dns_server, "web.service.tidings", Rtype::A), DnsResponse::empty(Rcode::NXDOMAIN));
    agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80", "--weight", "3"]);
    assert_eq!(
        dns_lookup(dns_server, "Web.Service.Tidings", Rtype::A),
        DnsResponse { rcode: Rcode::NOERROR, is_truncated: false, records: vec!["10.0.0.7".to_owned()] }
    );
    let DnsResponse { records, .. } = dns_lookup(dns_server, "web.service.tidings", Rtype::SRV);
    assert_eq!(records, ["1 3 80 0a000007.addr.tidings"]);
    assert_eq!(dns_lookup(dns_server, "0a000007.addr.tidings", Rtype::A).records, ["10.0.0.7"]);
    assert_eq!(dns_lookup(dns_server, "one.example.node.tidings", Rtype::A).records, ["127.0.0.1"]);
    assert_eq!(
        dns_lookup(dns_server, "web.service.tidings", Rtype::AAAA),
        DnsResponse::empty(Rcode::NOERROR)
    );
    assert_eq!(dns_lookup(dns_server, "example.org", Rtype::A), DnsResponse::empty(Rcode::REFUSED));
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    assert_eq!(dns_lookup(dns_server, "web.service.tidings", Rtype::A), DnsResponse::empty(Rcode::NOERROR));
    for id in 0..60 {
        agent.request(
            "PUT",
            &format!("/v1/services/many/{id}"),
            format!(r#"{{"address": "10.0.1.{id}:80"}}"#).as_bytes(),
        );
    }
    let DnsResponse { is_truncated, records, .. } = dns_lookup(dns_server, "many.service.tidings", Rtype::A);
    assert!(is_truncated && (20..60).contains(&records.len()), "{} fit 512 bytes", records.len());
}

#[test]
fn prometheus_finds_instances_and_agents() {
    let agent = Agent::start("one", &["--zone", "a"]);
    assert_eq!(agent.get_json("/v1/sd/prometheus"), json!([]), "nobody else reaches its API");
    agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80", "--tag", "a-b=c"]);
    let expected = json!([{
        "targets": ["10.0.0.7:80"],
        "labels": {
            "__meta_tidings_health": "passing", "__meta_tidings_id": "80", "__meta_tidings_live": "true",
            "__meta_tidings_node": "one", "__meta_tidings_service": "web", "__meta_tidings_tag_a_b": "c",
            "__meta_tidings_zone": "a",
        },
    }]);
    assert_eq!(agent.get_json("/v1/sd/prometheus?service=Web"), expected);
    assert_eq!(agent.get_json("/v1/sd/prometheus?service=db"), json!([]));
    assert_eq!(agent.get_json("/v1/sd/prometheus?service=a_b"), json!([]));
}

/// A check command that takes too long is killed together with its child processes.
#[test]
fn configured_command_checks_run_with_a_timeout() {
    let dir = tempfile::tempdir().expect("a directory");
    let config_path = dir.path().join("tidings.toml");
    let ready_file = dir.path().join("ready");
    // The unique duration lets `pgrep` find this test's `sleep` processes.
    let unique_duration = format!("300.{}", std::process::id());
    let text = format!(
        "[[service]]\nname = \"job\"\nport = 1\ncheck = \"cmd:test -f {}\"\nevery = \"100ms\"\n\
         [[service]]\nname = \"slow\"\nport = 2\ncheck = \"cmd:sleep {unique_duration} & wait\"\nevery = \"100ms\"\n\
         [[service]]\nname = \"full\"\nport = 3\ncheck = \"cmd:echo the disk is full >&2; exit 3\"\n",
        ready_file.display()
    );
    std::fs::write(&config_path, text).expect("the file is written");
    let mut agent = Agent::start("a", &["--config", config_path.to_str().expect("UTF-8")]);
    agent.poll_json_until("/v1/services/job/1", |instance| {
        instance["error"].as_str().is_some_and(|error| error.contains("exited with status 1"))
    });
    std::fs::write(&ready_file, "").expect("the file is written");
    agent.poll_json_until("/v1/services/job/1", |instance| instance["live"] == true);
    agent.poll_json_until("/v1/services/slow/2", |instance| {
        instance["error"].as_str().is_some_and(|error| error.contains("the check timed out after"))
    });
    agent.poll_json_until("/v1/services/full/3", |instance| {
        instance["error"] == "the check command exited with status 3 (the disk is full)"
            && instance["reason"] == "its command ended with exit status: 3"
    });
    agent.signal("TERM");
    agent.wait_for_exit();
    let leftover_processes =
        std::process::Command::new("pgrep").args(["-f", &unique_duration]).output().expect("pgrep runs");
    assert_eq!(String::from_utf8_lossy(&leftover_processes.stdout), "", "commands end with the agent");
}

/// Reloading the configuration applies the changed fields of a service instance, but does not count as a TTL
/// heartbeat.
#[test]
fn sighup_applies_changes_to_configured_services() {
    let dir = tempfile::tempdir().expect("a directory");
    let config_path = dir.path().join("tidings.toml");
    let write_config = |weight: u16| {
        let text = format!(
            "[[service]]\nname = \"web\"\naddress = \"localhost:80\"\nweight = {weight}\ncheck = \"ttl:1h\"\n"
        );
        std::fs::write(&config_path, text).expect("the file is written");
    };
    write_config(1);
    let agent = Agent::start("a", &["--config", config_path.to_str().expect("UTF-8")]);
    let instances = agent.get_json("/v1/services");
    assert_eq!(
        (instances[0]["health"].as_str(), instances[0]["weight"].as_u64()),
        (Some("failing"), Some(1))
    );
    assert_eq!(instances[0]["reason"], "it was not checked yet");
    write_config(7);
    agent.signal("HUP");
    agent.poll_json_until("/v1/services", |instances| instances[0]["weight"] == 7);
    assert_eq!(agent.get_json("/v1/services")[0]["health"], "failing");
    assert!(agent.run_cli_ok(&["service", "renew", "web"]).contains("is passing"));
}

/// After SIGHUP, as after a restart, the configuration file's definition of an instance overrides changes
/// that were made over the API.
#[test]
fn sighup_reverts_api_changes_to_configured_services() {
    let dir = tempfile::tempdir().expect("a directory");
    let config_path = dir.path().join("tidings.toml");
    let log_path = dir.path().join("log");
    let text = "[[service]]\nname = \"web\"\nport = 1\nweight = 7\n[[service]]\nname = \"web\"\nport = 2\n";
    std::fs::write(&config_path, text).expect("the file is written");
    let agent =
        Agent::start_with_log_file("a", &["--config", config_path.to_str().expect("UTF-8")], &log_path);
    // The `since` field is ignored, because it changes when an instance is deregistered and restored.
    let without_since = |instances: &Value| {
        let mut instances = instances.clone();
        for instance in
            instances.as_array_mut().expect("an array").iter_mut().filter_map(Value::as_object_mut)
        {
            instance.remove("since");
        }
        instances
    };
    let configured_instances = without_since(&agent.get_json("/v1/services"));
    agent.run_cli_ok(&["service", "register", "web", "--address", ":1"]);
    agent.run_cli_ok(&["service", "deregister", "web", "--id", "2"]);
    assert_ne!(without_since(&agent.get_json("/v1/services")), configured_instances);
    agent.signal("HUP");
    agent.poll_json_until("/v1/services", |instances| without_since(instances) == configured_instances);
    wait_for_log(&log_path, &["reloaded the configuration: service changed"]);
    agent.signal("HUP");
    wait_for_log(&log_path, &["reloaded the configuration: nothing changed"]);
    assert_eq!(without_since(&agent.get_json("/v1/services")), configured_instances);
}
