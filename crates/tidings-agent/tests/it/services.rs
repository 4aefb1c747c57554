//! Services: registered, checked, found over HTTP, DNS and on the command line, and there again after a restart.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use domain::base::iana::{Rcode, Rtype};
use domain::base::name::Name;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, Srv};
use serde_json::{Value, json};

use crate::harness::{Agent, Answer, http, logged};

#[cfg(feature = "consul")]
mod consul;
mod restart;

/// A web server that is well or not. It ends with the test.
struct Web {
    address: SocketAddr,
    is_well: Arc<AtomicBool>,
}

impl Web {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let is_well = Arc::new(AtomicBool::new(true));
        let well = Arc::clone(&is_well);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut head = [0; 1_024];
                let _ = stream.read(&mut head);
                let status = if well.load(Ordering::SeqCst) { "200 OK" } else { "500 Broken" };
                let _ =
                    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok");
            }
        });
        Self { address, is_well }
    }
}

/// The nodes that have live instances of `web`, as an agent sees it.
fn live(all: &Value) -> Vec<&str> {
    let all = all.as_array().expect("an array").iter();
    all.filter(|one| one["live"] == true).map(|one| one["node"].as_str().expect("a name")).collect()
}

/// Whoever is not well, or gone, is listed as live nowhere.
#[test]
fn only_instances_that_can_serve_are_live() {
    let web = Web::start();
    let one = Agent::start("one", &[]);
    let other = Agent::join("other", &one, &[]);
    let check = format!("http://:{}/health", web.address.port());
    let address = format!(":{}", web.address.port());
    let register = [
        "service",
        "register",
        "Web",
        "--address",
        &address,
        "--id",
        "1",
        "--check",
        &check,
        "--every",
        "100ms",
    ];
    assert!(one.ok(&register).starts_with("web 1 of one at 127.0.0.1:"));
    other.ok(&[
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
    for agent in [&one, &other] {
        agent.fetch_until("/v1/services/web", |all| live(all) == ["one", "other"]);
    }
    let mut shown = one.fetch("/v1/services/web?tag=version=2");
    let since = shown[0].as_object_mut().and_then(|shown| shown.remove("since"));
    assert!(since.is_some_and(|since| since.is_string()), "it was registered after the agent started");
    let expected = json!([{
        "service": "web", "id": "80", "node": "other", "address": "10.0.0.7", "port": 80, "tags": {"version": "2"},
        "weight": 3, "zone": null, "health": "passing", "checked": false, "live": true,
    }]);
    assert_eq!(shown, expected);

    web.is_well.store(false, Ordering::SeqCst);
    other.fetch_until("/v1/services/web", |all| live(all) == ["other"]);
    let error = one.fetch("/v1/services/web/1")["error"].clone();
    assert!(error.as_str().is_some_and(|error| error.contains("status 500")), "{error}");
    web.is_well.store(true, Ordering::SeqCst);
    other.fetch_until("/v1/services/web", |all| live(all) == ["one", "other"]);

    assert!(one.ok(&["service", "maintenance", "web", "on"]).contains("is maintenance"));
    other.fetch_until("/v1/services/web", |all| live(all) == ["other"]);
    assert!(one.ok(&["service", "maintenance", "web", "off"]).contains("is passing"));
    other.fetch_until("/v1/services/web?live=true", |all| live(all) == ["one", "other"]);
    drop(one);
    other.fetch_until("/v1/services/web", |all| live(all) == ["other"]);
    assert!(other.ok(&["service", "deregister", "web"]).contains("deregistered web 80 of other"));
    assert_eq!(live(&other.fetch("/v1/services/web?live=true")), Vec::<&str>::new());
}

#[test]
fn what_says_nothing_new_writes_nothing() {
    let agent = Agent::start("a", &[]);
    let body = br#"{"address": ":80", "tags": ["a=b"]}"#;
    let put = |path: &str, body: &[u8]| {
        let answer = agent.http("PUT", path, body);
        assert_eq!(answer.status, 200, "{}", answer.body);
        agent.member("a")["max_version"].clone()
    };
    let version = put("/v1/services/web/1", body);
    assert_eq!(put("/v1/services/WEB/1", body), version);
    let shown = agent.http("GET", "/v1/services/web/1", b"").body;
    assert_eq!(put("/v1/services/web/1", shown.as_bytes()), version, "what is shown can be sent back");
    let loaded = put("/v1/services/web/1/load", b"8");
    assert_ne!(loaded, version);
    assert_eq!(put("/v1/services/web/1/load", b"9"), loaded, "a steady load costs nothing");
    agent.ok(&["set", "service/web", "10.0.0.7:80"]);
    agent.ok(&["set", "service/web/note", "other keys are left alone"]);
    assert_eq!(agent.fetch("/v1/services").as_array().map(Vec::len), Some(1));
}

/// Asks for the instances of `web`, unless they are those of this entity tag for as long as `wait`.
fn ask(agent: &Agent, tag: &str, wait: &str) -> Answer {
    let host = format!("Host: {}", agent.api);
    let tag = format!("If-None-Match: {tag}");
    http(agent.api, &format!("GET /v1/services/web?wait={wait} HTTP/1.1"), &[&host, &tag], b"")
}

fn tag_of(answer: &Answer) -> String {
    let line = answer.head.lines().find_map(|line| line.strip_prefix("etag: "));
    line.expect("a tag").to_owned()
}

#[test]
fn whoever_waits_is_told_of_a_change() {
    let agent = Agent::start("a", &[]);
    let empty = ask(&agent, "\"another\"", "30s");
    assert_eq!((empty.status, empty.body.as_str()), (200, "[]"));
    let tag = tag_of(&empty);
    assert_eq!(ask(&agent, &tag, "0s").status, 304);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| ask(&agent, &tag, "30s"));
        agent.ok(&["service", "register", "web", "--address", ":80"]);
        let changed = waiting.join().expect("it does not panic");
        assert_eq!((changed.status, changed.json()[0]["id"].as_str()), (200, Some("80")));
        assert_ne!(tag_of(&changed), tag);
    });
}

#[test]
fn whoever_waits_is_told_that_the_agent_leaves() {
    let mut agent = Agent::start("a", &[]);
    let tag = tag_of(&ask(&agent, "\"another\"", "0s"));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| ask(&agent, &tag, "1h"));
        let deadline = Instant::now() + Duration::from_secs(20);
        while !agent.http("GET", "/metrics", b"").body.contains("\ntidings_event_readers 1\n") {
            assert!(Instant::now() < deadline, "the request does not wait");
        }
        agent.signal("TERM");
        waiting.join().expect("it does not panic").is_problem(503, "leaving");
    });
    assert!(agent.ended().success());
}

/// What was registered, and what was in maintenance, is so after a restart. A heartbeat stays valid.
#[test]
fn services_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let file = dir.path().join("tidings.toml");
    let services = |ids: &str| {
        let tables = ids
            .chars()
            .map(|id| format!("[[service]]\nname = \"of-file\"\nid = \"{id}\"\naddress = \":{id}\"\n"));
        std::fs::write(&file, tables.collect::<String>()).expect("the directory takes a file");
    };
    services("12");
    let flags = ["--data-dir", data.to_str().expect("UTF-8"), "--config", file.to_str().expect("UTF-8")];
    let health = |agent: &Agent| {
        let all = agent.fetch("/v1/services");
        let all = all.as_array().expect("an array").iter();
        let row = |one: &Value| format!("{} {}", one["id"], one["health"]).replace('"', "");
        all.map(row).collect::<Vec<_>>()
    };
    let mut agent = Agent::start("a", &flags);
    agent.ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:1h"]);
    agent.ok(&["service", "register", "web", "--address", ":4"]);
    agent.ok(&["service", "maintenance", "web", "--id", "4", "on"]);
    agent.ok(&["service", "maintenance", "of-file", "--id", "1", "on"]);
    let before = ["1 maintenance", "2 passing", "3 passing", "4 maintenance"];
    assert_eq!(health(&agent), before);
    agent.signal("KILL");
    agent.ended();
    services("1");
    let agent = Agent::start("a", &flags);
    assert_eq!(health(&agent), ["1 maintenance", "3 passing", "4 maintenance"]);
    assert_eq!(
        agent.http("PUT", "/v1/services/web/3", b"").json()["health"],
        "passing",
        "a heartbeat is enough"
    );
    services("15");
    agent.signal("HUP");
    agent.fetch_until("/v1/services/of-file", |all| all.as_array().map(Vec::len) == Some(2));
}

#[test]
fn a_heartbeat_may_say_that_the_instance_fails() {
    let agent = Agent::start("a", &[]);
    let beat = |body: &str| agent.http("PUT", "/v1/services/web/1", body.as_bytes()).json();
    let failing = beat(r#"{"address": ":1", "check": "ttl:1h", "health": "failing"}"#);
    assert_eq!((failing["health"].as_str(), failing["live"].as_bool()), (Some("failing"), Some(false)));
    assert_eq!(failing["reason"], "reported as failing");
    assert_eq!(beat("")["health"], "failing", "it says the same again");
    assert_eq!(beat(r#"{"address": ":1", "check": "ttl:1h"}"#)["health"], "passing");
}

#[test]
fn what_fails_for_too_long_is_deregistered() {
    let agent = Agent::start("a", &[]);
    let body = br#"{"address": ":1", "check": "ttl:100ms", "remove_after": "200ms"}"#;
    let registered = agent.http("PUT", "/v1/services/web/1", body).json();
    assert_eq!(
        (registered["health"].as_str(), &registered["remove_after"]),
        (Some("passing"), &json!("200ms"))
    );
    agent.ok(&["service", "register", "web", "--address", ":2", "--check", "ttl:100ms"]);
    // The first one may be gone before the second one fails.
    let left = agent.fetch_until("/v1/services", |all| all.get(1).is_none() && all[0]["health"] == "failing");
    assert_eq!(left[0]["id"], "2");
    let renewed = agent.http("PUT", "/v1/services/web/1", b"");
    renewed.is_problem(404, "no-such-service");
    assert!(renewed.body.contains("register it first, with a body"), "{}", renewed.body);
}

#[test]
fn a_choice_may_be_among_some_instances() {
    let agent = Agent::start("a", &[]);
    for version in ["1", "2"] {
        let address = format!(":{version}");
        let tag = format!("version={version}");
        agent.ok(&["service", "register", "web", "--address", &address, "--tag", &tag]);
    }
    for _ in 0..4 {
        assert!(agent.ok(&["pick", "web", "--tag", "version=2"]).ends_with(":2\n"));
    }
    agent.http("GET", "/v1/services/web/pick?tag=version=3", b"").is_problem(503, "none-live");
    agent.http("GET", "/v1/services/web/pick?node=b", b"").is_problem(503, "none-live");
    assert_eq!(agent.fetch("/v1/services/web/pick?node=@self&tag=version=1")["id"], "1");
    agent.ok(&["service", "maintenance", "web", "--id", "1", "on"]);
    let left = agent.fetch("/v1/services/web?live");
    assert_eq!((left[0]["id"].as_str(), left.get(1)), (Some("2"), None), "the word alone says yes");
}

#[test]
fn a_missed_heartbeat_is_a_failure() {
    let agent = Agent::start("a", &[]);
    agent.ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:200ms"]);
    agent.fetch_until("/v1/services/web", |all| all[0]["health"] == "failing");
    let again = agent.ok(&["service", "register", "web", "--address", ":3", "--check", "ttl:200ms"]);
    assert!(again.contains("is passing; its check is ttl:200ms"), "{again}");
}

#[test]
fn what_is_no_service_is_refused_with_the_cause() {
    let agent = Agent::start("a", &[]);
    for (path, body, kind, cause) in [
        ("/v1/services/a_b/1", r#"{"port": 1}"#, "bad-service", "a-z"),
        ("/v1/services/web/1", r#"{"port": 1, "check": "cmd:true"}"#, "bad-service", "own file"),
        ("/v1/services/web/1", r#"{"port": 0}"#, "bad-service", "no port"),
        ("/v1/services/web/1", r#"{"port": 1, "tag": []}"#, "bad-service", "unknown field"),
        ("/v1/services/web/1", "[]", "bad-service", "an instance is an object"),
        ("/v1/services/web/1", "", "no-such-service", "not registered"),
        ("/v1/services/web/1", r#"{"port": 1, "id": "2"}"#, "bad-service", "the path has"),
        ("/v1/services/web/pick", r#"{"port": 1}"#, "bad-service", "stands for a choice"),
        ("/v1/services/web/1/load", "7", "no-such-service", "not registered"),
    ] {
        let answer = agent.http("PUT", path, body.as_bytes());
        answer.is_problem(if kind == "bad-service" { 400 } else { 404 }, kind);
        assert!(answer.body.contains(cause), "{path} {body}: {}", answer.body);
    }
    agent.http("GET", "/v1/services/web/pick", b"").is_problem(404, "no-such-service");
    agent.http("GET", "/v1/services?tags=a", b"").is_problem(400, "bad-request");
    agent
        .run(&["service", "register", "web", "--address", ":1", "--check", "cmd:true"])
        .failed(1, "own file");
    for (address, fact) in [
        (":99999", "\"99999\" is no port\nfix: give 1 to 65535\n"),
        ("http://127.0.0.1:80/", "an address has no scheme\nfix: give 127.0.0.1:80\n"),
        ("[::1]", "the address [::1] has no port\nfix: give 10.0.0.7:8080, "),
        ("::1:80", "the address ::1:80 has no port\nfix: give [::1]:80, with brackets\n"),
    ] {
        agent.run(&["service", "register", "web", "--id", "1", "--address", address]).failed(2, fact);
    }
    let tag = agent.run(&["service", "register", "web", "--address", ":1", "--tag", "a"]);
    tag.failed(1, "the tag \"a\" is not KEY=VALUE\nfix: give it as version=2\n");
    agent
        .run(&["wait", "--service", "no pe"])
        .failed(1, "can't have ' '\nfix: use 1 to 63 of a-z, 0-9 and -\n");
    agent.run(&["service", "deregister", "web"]).failed(1, "no service web is registered");
    agent.run(&["pick", "web"]).failed(1, "no service web is registered");
    agent.run(&["route", "a", "--service", "web"]).failed(1, "no service web is registered");
    agent.run(&["wait", "--service", "web", "--timeout", "0s"]).failed(4, "0 live instances of web");
}

/// Any agent says the same owners, and takes instances in turn.
#[test]
fn agents_agree_on_owners_and_choose_instances() {
    let one = Agent::start("one", &["--zone", "a"]);
    let others = ["two", "three"].map(|name| Agent::join(name, &one, &["--zone", "b"]));
    for agent in others.iter().chain([&one]) {
        agent.wait_for_members(3);
        agent.ok(&["service", "register", "web", "--address", ":80"]);
    }
    for agent in others.iter().chain([&one]) {
        agent.fetch_until("/v1/services/web?live=true", |all| all.as_array().map(Vec::len) == Some(3));
    }
    for key in ["user/7", "a%20b", "é"] {
        let owners = one.fetch(&format!("/v1/route/{key}?n=2"));
        let names: Vec<_> = (0..2).map(|place| owners[place]["name"].clone()).collect();
        assert!(names.contains(&json!("one")), "copies are in both zones: {owners}");
        let shown: Value = others[0].json(&["route", &key.replace("%20", " "), "-n", "2"]);
        assert_eq!(shown, owners);
        let instances = one.fetch(&format!("/v1/route/{key}?n=1&service=web"));
        assert_eq!(instances[0]["id"], "80");
    }
    let picked: std::collections::BTreeSet<_> = (0..9)
        .map(|_| one.json(&["pick", "web", "--by", "round-robin", "--zone", "any"])["node"].to_string())
        .collect();
    assert_eq!(picked.len(), 3);
}

/// Asks the agent over DNS: the status, whether the answer was cut, and the records.
pub(crate) fn dns(server: SocketAddr, name: &str, kind: Rtype) -> (Rcode, bool, Vec<String>) {
    let mut question = MessageBuilder::new_vec().question();
    question.push((Name::<Vec<u8>>::vec_from_str(name).expect("a name"), kind)).expect("it has room");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("it takes one");
    // As resolvers do, it takes nothing from other addresses.
    socket.connect(server).and_then(|()| socket.send(&question.finish())).expect("it is sent");
    let mut answer = [0; 2_000];
    let len = socket.recv(&mut answer).expect("an answer");
    let answer = Message::from_octets(&answer[..len]).expect("a message");
    let records = answer.answer().expect("a section").flatten();
    let text = |record: domain::base::ParsedRecord<'_, _>| {
        let address = record.to_record::<A>().ok().flatten().map(|a| a.data().to_string());
        address
            .or_else(|| Some(record.to_record::<Srv<_>>().ok()??.data().to_string()))
            .expect("it is of a known kind")
    };
    (answer.header().rcode(), answer.header().tc(), records.map(text).collect())
}

#[test]
fn services_and_nodes_are_found_by_dns() {
    let agent = Agent::start("one.example", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns.expect("it says where");
    assert_eq!(dns(server, "web.service.tidings", Rtype::A), (Rcode::NXDOMAIN, false, vec![]));
    agent.ok(&["service", "register", "web", "--address", "10.0.0.7:80", "--weight", "3"]);
    assert_eq!(
        dns(server, "Web.Service.Tidings", Rtype::A),
        (Rcode::NOERROR, false, vec!["10.0.0.7".to_owned()])
    );
    let (_, _, records) = dns(server, "web.service.tidings", Rtype::SRV);
    assert_eq!(records, ["1 3 80 0a000007.addr.tidings"]);
    assert_eq!(dns(server, "0a000007.addr.tidings", Rtype::A).2, ["10.0.0.7"]);
    assert_eq!(dns(server, "one.example.node.tidings", Rtype::A).2, ["127.0.0.1"]);
    assert_eq!(dns(server, "web.service.tidings", Rtype::AAAA), (Rcode::NOERROR, false, vec![]));
    assert_eq!(dns(server, "example.org", Rtype::A), (Rcode::REFUSED, false, vec![]));
    agent.ok(&["service", "maintenance", "web", "on"]);
    assert_eq!(dns(server, "web.service.tidings", Rtype::A), (Rcode::NOERROR, false, vec![]));
    for id in 0..60 {
        agent.http(
            "PUT",
            &format!("/v1/services/many/{id}"),
            format!(r#"{{"address": "10.0.1.{id}:80"}}"#).as_bytes(),
        );
    }
    let (_, is_cut, records) = dns(server, "many.service.tidings", Rtype::A);
    assert!(is_cut && (20..60).contains(&records.len()), "{} fit 512 bytes", records.len());
}

#[test]
fn prometheus_finds_instances_and_agents() {
    let agent = Agent::start("one", &["--zone", "a"]);
    assert_eq!(agent.fetch("/v1/sd/prometheus"), json!([]), "nobody else reaches its API");
    agent.ok(&["service", "register", "web", "--address", "10.0.0.7:80", "--tag", "a-b=c"]);
    let expected = json!([{
        "targets": ["10.0.0.7:80"],
        "labels": {
            "__meta_tidings_health": "passing", "__meta_tidings_id": "80", "__meta_tidings_live": "true",
            "__meta_tidings_node": "one", "__meta_tidings_service": "web", "__meta_tidings_tag_a_b": "c",
            "__meta_tidings_zone": "a",
        },
    }]);
    assert_eq!(agent.fetch("/v1/sd/prometheus?service=Web"), expected);
    assert_eq!(agent.fetch("/v1/sd/prometheus?service=db"), json!([]));
    agent.http("GET", "/v1/sd/prometheus?service=a_b", b"").is_problem(400, "bad-request");
}

/// A command of the agent's file is ended with all that it started, if it takes too long.
#[test]
fn commands_of_the_file_are_checks() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tidings.toml");
    let ready = dir.path().join("ready");
    // Nothing else on this machine sleeps for just so long.
    let mark = format!("300.{}", std::process::id());
    let text = format!(
        "[[service]]\nname = \"job\"\nport = 1\ncheck = \"cmd:test -f {}\"\nevery = \"100ms\"\n\
         [[service]]\nname = \"slow\"\nport = 2\ncheck = \"cmd:sleep {mark} & wait\"\nevery = \"100ms\"\n\
         [[service]]\nname = \"full\"\nport = 3\ncheck = \"cmd:echo the disk is full >&2; exit 3\"\n",
        ready.display()
    );
    std::fs::write(&file, text).expect("the directory takes a file");
    let mut agent = Agent::start("a", &["--config", file.to_str().expect("UTF-8")]);
    agent.fetch_until("/v1/services/job/1", |one| {
        one["error"].as_str().is_some_and(|why| why.contains("exit status: 1"))
    });
    std::fs::write(&ready, "").expect("the directory takes a file");
    agent.fetch_until("/v1/services/job/1", |one| one["live"] == true);
    agent.fetch_until("/v1/services/slow/2", |one| {
        one["error"].as_str().is_some_and(|why| why.contains("no result within"))
    });
    agent.fetch_until("/v1/services/full/3", |one| {
        one["error"] == "its command ended with exit status: 3 (the disk is full)"
            && one["reason"] == "its command ended with exit status: 3"
    });
    agent.signal("TERM");
    agent.ended();
    let left = std::process::Command::new("pgrep").args(["-f", &mark]).output().expect("pgrep runs");
    assert_eq!(String::from_utf8_lossy(&left.stdout), "", "commands end with the agent");
}

/// SIGHUP takes what changed of an instance, and is no heartbeat.
#[test]
fn the_file_can_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tidings.toml");
    let write = |weight: u16| {
        let text = format!(
            "[[service]]\nname = \"web\"\naddress = \"localhost:80\"\nweight = {weight}\ncheck = \"ttl:1h\"\n"
        );
        std::fs::write(&file, text).expect("the directory takes a file");
    };
    write(1);
    let agent = Agent::start("a", &["--config", file.to_str().expect("UTF-8")]);
    let shown = agent.fetch("/v1/services");
    assert_eq!((shown[0]["health"].as_str(), shown[0]["weight"].as_u64()), (Some("failing"), Some(1)));
    assert_eq!(shown[0]["reason"], "it was not checked yet");
    write(7);
    agent.signal("HUP");
    agent.fetch_until("/v1/services", |all| all[0]["weight"] == 7);
    assert_eq!(agent.fetch("/v1/services")[0]["health"], "failing");
    assert!(agent.ok(&["service", "renew", "web"]).contains("is passing"));
}

/// After SIGHUP as after a restart, an instance is there as the file has it.
#[test]
fn the_file_counts_again_when_it_is_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tidings.toml");
    let log = dir.path().join("log");
    let text = "[[service]]\nname = \"web\"\nport = 1\nweight = 7\n[[service]]\nname = \"web\"\nport = 2\n";
    std::fs::write(&file, text).expect("the directory takes a file");
    let agent = Agent::start_logged("a", &["--config", file.to_str().expect("UTF-8")], &log);
    // An instance that was gone meanwhile has its health since then.
    let without_since = |all: &Value| {
        let mut all = all.clone();
        let instances = all.as_array_mut().expect("an array").iter_mut().filter_map(Value::as_object_mut);
        instances.for_each(|one| drop(one.remove("since")));
        all
    };
    let before = without_since(&agent.fetch("/v1/services"));
    agent.ok(&["service", "register", "web", "--address", ":1"]);
    agent.ok(&["service", "deregister", "web", "--id", "2"]);
    assert_ne!(without_since(&agent.fetch("/v1/services")), before);
    agent.signal("HUP");
    agent.fetch_until("/v1/services", |all| without_since(all) == before);
    logged(&log, &["the configuration was read again: service changed"]);
    agent.signal("HUP");
    logged(&log, &["the configuration was read again: nothing changed"]);
    assert_eq!(without_since(&agent.fetch("/v1/services")), before);
}
