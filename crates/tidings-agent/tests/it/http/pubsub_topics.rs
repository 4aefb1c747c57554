//! Tests publish/subscribe topics and queries, over HTTP and through the commands.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::harness::process::Process;
use crate::harness::{Agent, tidings_command, wait_for_log};
use crate::http::event_stream::EventStream;

fn publish(agent: &Agent, topic: &str, message: &[u8]) -> Value {
    let response = agent.request("POST", &format!("/v1/topics/{topic}"), message);
    assert_eq!(response.status, 200, "{}", response.body);
    serde_json::from_str(&response.body).expect("JSON")
}

fn start_subscriber(agent: &Agent, args: &[&str]) -> Process {
    Process::spawn_reading(tidings_command().arg("subscribe").args(args).args(["--api", &agent.api_endpoint]))
}

#[test]
fn subscription_can_resume_at_another_agent() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let bob = Agent::start_with_seed("bob", &ann, &["--interval", "100ms"]);
    let first_publication = publish(&ann, "a%2Fb%20c", "größer".as_bytes());
    assert_eq!((&first_publication["topic"], &first_publication["node"]), (&json!("a/b c"), &json!("ann")));
    let mut events = EventStream::open_route(bob.api_address, "/v1/topics/a%2Fb%20c?since=1m", None);
    let message = events.next_event().expect("a message");
    assert_eq!(message["value"], "größer");
    assert_eq!(message["seq"], first_publication["seq"]);
    assert!(message["at"].as_str().expect("text").starts_with("20"), "{message}");
    publish(&bob, "a%2Fb%20c", &[0xff, 0]);
    assert_eq!(events.next_event().expect("a message")["value_base64"], "/wA=");
    let last_event_id = events.last_event_id.clone();
    drop(events);
    for index in 0..20 {
        publish(&ann, "a%2Fb%20c", index.to_string().as_bytes());
    }
    let mut events = EventStream::open_route(ann.api_address, "/v1/topics/a%2Fb%20c", Some(&last_event_id));
    for index in 0..20 {
        assert_eq!(events.next_event().expect("a message")["value"], index.to_string());
    }
    assert_rejects_invalid_requests(&ann);
}

fn assert_rejects_invalid_requests(agent: &Agent) {
    agent.request("POST", "/v1/topics/a", &vec![b'x'; 70_000]).assert_problem_json(413, "too-large");
    agent
        .request("POST", &format!("/v1/topics/{}", "t".repeat(129)), b"x")
        .assert_problem_json(400, "bad-request");
    agent.request("GET", "/v1/topics/a?since=soon", b"").assert_problem_json(400, "bad-request");
}

#[test]
fn publish_and_subscribe_commands_exchange_messages() {
    let ann = Agent::start("ann", &["--topic-keys", "5", "--topic-overflow", "refuse"]);
    assert!(ann.run_cli_ok(&["publish", "news", "-5"]).starts_with("published to topic news\n"));
    let jsonl_subscriber = start_subscriber(&ann, &["news", "--since", "1m", "-o", "jsonl"]);
    let table_subscriber = start_subscriber(&ann, &["news", "--since", "1m"]);
    let message = jsonl_subscriber.next_json();
    assert_eq!((&message["node"], &message["value"]), (&json!("ann"), &json!("-5")));
    assert!(table_subscriber.next_line().ends_with("Z  ann  -5"));
    let mut command = tidings_command();
    command.args(["publish", "news", "--lines", "--api", &ann.api_endpoint]).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
    child.stdin.take().expect("it is piped").write_all(b"a\r\n\nb").expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success());
    assert_eq!(output.stdout, b"published 3 messages to topic news\n");
    for text in ["", "a", "", "b"].iter().skip(1) {
        assert!(table_subscriber.next_line().ends_with(format!("  ann  {text}").trim_end()));
    }
    ann.run_cli(&["publish", "news", "more"]).assert_failed(1, "space becomes free in");
}

#[test]
fn topic_list_includes_publishers() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    assert_eq!(ann.get_json("/v1/topics"), json!([]));
    let first_publication = publish(&ann, "a%2Fb", b"1");
    publish(&ann, "news", b"2");
    let last_publication = publish(&bob, "news", b"3");
    let topics = ann.poll_json_until("/v1/topics", |topics| topics[1]["publishers"][1].is_object());
    assert_eq!(
        (&topics[0]["topic"], &topics[1]["topic"], &topics[2]),
        (&json!("a/b"), &json!("news"), &Value::Null)
    );
    assert_eq!(topics[0]["publishers"][0]["seq"], first_publication["seq"]);
    let publishers = topics[1]["publishers"].as_array().expect("an array");
    let bob_publisher =
        publishers.iter().find(|publisher| publisher["node"] == "bob").expect("bob published");
    assert_eq!((&bob_publisher["seq"], &bob_publisher["kept"]), (&last_publication["seq"], &json!(1)));
    assert!(publishers[0]["at"].as_str() >= publishers[1]["at"].as_str(), "the last one is first: {topics}");
    let table = ann.run_cli_ok(&["topics"]);
    assert!(table.contains("s ago ") && table.ends_with("\n2 topics\n"), "{table}");
}

#[test]
fn subscribers_answer_queries_via_cli_and_http() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let bob = Agent::start_with_seed("bob", &ann, &["--interval", "100ms"]);
    let script = "read question; echo \"$question of $TIDINGS_TOPIC for $TIDINGS_NODE\"";
    let command_subscriber = start_subscriber(&bob, &["load", "--since", "1m", "--answer", script]);
    let mut http_subscriber =
        EventStream::open_route(bob.api_address, "/v1/topics/load?answer=true&since=1m", None);
    // Receiving this message proves that both subscriptions are active.
    ann.run_cli_ok(&["publish", "load", "ready?"]);
    assert!(command_subscriber.next_line().ends_with("ready?"));
    assert_eq!(http_subscriber.next_event().expect("a message")["value"], "ready?");
    let client = std::thread::spawn(move || {
        let query = http_subscriber.next_event().expect("a query");
        assert_eq!((&query["node"], &query["value"]), (&json!("ann"), &json!("Last\nminute")));
        let answer_path = format!("/v1/topics/load/answers/{}", query["query"].as_str().expect("text"));
        assert_eq!(bob.request("POST", &answer_path, b"7").status, 200);
        (bob, http_subscriber)
    });
    let query_result = ann.run_cli_json(&["query", "load", "Last\nminute", "--wait", "1m"]);
    let mut answers: Vec<_> = query_result["answers"].as_array().expect("a list").clone();
    answers.sort_by_key(ToString::to_string);
    let expected_answers =
        [json!({"node": "bob", "value": "7"}), json!({"node": "bob", "value": "Last of load for ann"})];
    assert_eq!(answers, expected_answers);
    assert_eq!(
        (&query_result["missing"], &query_result["silent"], &query_result["older"]),
        (&json!({}), &json!([]), &json!([]))
    );
    let (bob, _http_subscriber) = client.join().expect("it answered");

    // The HTTP subscriber is still connected, but no longer answers queries.
    let table = ann.run_cli_ok(&["query", "load", "again", "--wait", "2s"]);
    assert!(table.contains("again of load for ann") && table.contains("did not reply: 1 on bob"), "{table}");
    bob.request("POST", "/v1/topics/load/answers/0123456789abcdef-0", b"7")
        .assert_problem_json(410, "query-over");
    ann.request("POST", "/v1/topics/load/query?wait=2h", b"").assert_problem_json(400, "bad-request");
}

#[test]
fn full_topic_storage_names_the_setting_that_drops_old_messages() {
    let refusing = Agent::start("ann", &["--topic-keys", "2", "--topic-overflow", "refuse"]);
    publish(&refusing, "news", b"old");
    let response = refusing.request("POST", "/v1/topics/news", b"new");
    assert!(response.body.contains("--topic-overflow drop-oldest"), "{}", response.body);
    response.assert_problem_json(429, "too-fast");

    let dropping = Agent::start("bob", &["--topic-keys", "2"]);
    let old = publish(&dropping, "news", b"old");
    assert_eq!(old.get("last_dropped_seq"), None);
    assert_eq!(publish(&dropping, "news", b"new")["last_dropped_seq"], old["seq"]);
    let mut events = EventStream::open_route(dropping.api_address, "/v1/topics/news?since=1m", None);
    assert_eq!(events.next_event().expect("a message")["value"], "new");
}

#[test]
fn full_publisher_says_so_but_stays_healthy() {
    let dir = tempfile::tempdir().unwrap();
    let log_path = dir.path().join("log");
    let flags = ["--topic-keys", "2", "--topic-overflow", "refuse", "--log-level", "warn"];
    let agent = Agent::start_with_log_file("ann", &flags, &log_path);
    let assert_refusals = |count: u32| {
        assert_eq!(agent.run_cli_ok(&["status"]).contains("`topic_overflow`"), count > 0);
        let metrics = agent.request("GET", "/metrics", b"").body;
        assert!(metrics.contains(&format!("\ntidings_messages_refused_total {count}\n")), "{metrics}");
        agent.run_cli_ok(&["status", "--check"]);
    };
    publish(&agent, "news", b"old");
    assert_ne!(agent.request("POST", "/v1/topics/news", &[b'x'; 65_500]).status, 200);
    assert_refusals(0);
    for _ in 0..2 {
        assert_eq!(agent.request("POST", "/v1/topics/news", b"new").status, 429);
    }
    assert_refusals(2);
    assert_eq!(wait_for_log(&log_path, &["`topic_overflow`"]).matches("`topic_overflow`").count(), 1);
}

/// Runs `tidings publish log --lines` with the numbers below `count`, and returns its stderr.
fn publish_numbers(agent: &Agent, count: u32) -> String {
    let mut command = tidings_command();
    command.args(["publish", "log", "--lines", "--api", &agent.api_endpoint]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let lines: String = (0..count).map(|number| format!("{number}\n")).collect();
    child.stdin.take().expect("it is piped").write_all(lines.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stderr}");
    stderr
}

#[test]
fn publishing_lines_waits_for_room_and_says_so() {
    // The agent itself waits for up to three seconds, so the retention has to be longer.
    let ann = Agent::start("ann", &["--topic-keys", "3", "--retention", "6s", "--topic-overflow", "refuse"]);
    let mut events = EventStream::open_route(ann.api_address, "/v1/topics/log", None);
    let stderr = publish_numbers(&ann, 4);
    assert!(stderr.starts_with("waiting ") && stderr.contains("--topic-overflow drop-oldest"), "{stderr}");
    for number in 0..4 {
        assert_eq!(events.next_event().expect("a message")["value"], number.to_string());
    }
}

#[test]
fn publishing_lines_says_once_that_its_own_messages_were_dropped_early() {
    let ann = Agent::start("ann", &["--topic-keys", "4"]);
    assert_eq!(publish_numbers(&ann, 3), "");
    // These displace only the messages of the first command.
    assert_eq!(publish_numbers(&ann, 3), "");
    let stderr = publish_numbers(&ann, 6);
    assert_eq!(stderr.matches("dropped the oldest of these messages early").count(), 1, "{stderr}");
}

#[test]
fn default_agents_carry_a_busy_topic_past_a_paused_subscriber() {
    const COUNT: u32 = 9_000;
    // Two of the 8,192 keys are the topics' records, and one is the quiet message.
    const RETAINED: u32 = 8_189;
    // With the default retention, a slow machine could let messages expire.
    let ann = Agent::start("ann", &["--retention", "1h"]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    bob.wait_for_live_members(2);
    let mut busy = EventStream::open_route(bob.api_address, "/v1/topics/log", None);
    let mut quiet = EventStream::open_route(bob.api_address, "/v1/topics/quiet", None);
    publish(&ann, "log", b"ready");
    assert_eq!(busy.next_event().expect("a message")["value"], "ready");
    bob.signal("STOP");
    publish(&ann, "quiet", b"kept");
    assert!(publish_numbers(&ann, COUNT).contains("early"));
    bob.signal("CONT");
    assert_eq!(quiet.next_event().expect("a message")["value"], "kept");
    // The first messages may have waited in the socket of the paused agent.
    let mut next_number = 0;
    while next_number < u64::from(COUNT) {
        let event = busy.next_event().expect("a message or a gap");
        if let Some(missed) = event.get("missed") {
            next_number += missed.as_u64().expect("an exact gap");
            assert!(next_number <= u64::from(COUNT - RETAINED), "{event}");
        } else {
            assert_eq!(event["value"], next_number.to_string());
            next_number += 1;
        }
    }
}
