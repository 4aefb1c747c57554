//! Tests that the agent's memory stays bounded when clients never read their responses, or block for a long
//! time.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;

use crate::harness::Agent;
use crate::harness::wait::wait_until;
use crate::http::event_stream::EventStream;
use crate::process::resilience::{metric_value, open_connections};

static LARGE_VALUE: [u8; 60_000] = [b'x'; 60_000];

/// Runs `load`, and asserts that the agent's resident memory has grown by less than `max_mib` MiB. Returns
/// the result of `load`, which stays alive during the measurement.
#[track_caller]
fn assert_memory_growth_below<T>(agent: &Agent, max_mib: f64, load: impl FnOnce() -> T) -> T {
    let resident_mib = || metric_value(agent, "process_resident_memory_bytes") / f64::from(1 << 20);
    let initial_mib = resident_mib();
    let load_result = load();
    let growth_mib = resident_mib() - initial_mib;
    assert!(growth_mib < max_mib, "the agent grew by {growth_mib:.0} MiB");
    load_result
}

fn put_key(agent: &Agent, key: &str, value: &[u8]) {
    let response = agent.request("PUT", &format!("/v1/kv/@self/{key}"), value);
    assert_eq!(response.status, 200, "{}", response.body);
}

fn agent_with_6_mb_of_keys() -> Agent {
    let agent = Agent::start("a", &[]);
    for number in 0..100 {
        put_key(&agent, &format!("large/{number}"), &LARGE_VALUE);
    }
    agent
}

/// Requests `path`, and waits for the response to begin without reading any of it.
fn request_without_reading(agent: &Agent, path: &str) -> TcpStream {
    let stream = open_connections(agent.api_address, 1, Some(path)).remove(0);
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    let mut status = [0; 12];
    stream.peek(&mut status).expect("the agent answers");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[test]
fn stalled_event_readers_do_not_copy_the_state() {
    let agent = agent_with_6_mb_of_keys();
    let open_reader = |number: usize| {
        put_key(&agent, "tick", number.to_string().as_bytes());
        EventStream::open(&agent, "", None)
    };
    let mut readers: Vec<_> = assert_memory_growth_below(&agent, 40.0, || (0..30).map(open_reader).collect());
    // A paused reader still gets the state as it was when it connected.
    let events = std::iter::from_fn(|| readers[28].next_event());
    let snapshot: Vec<_> = events.take_while(|event| event["type"] != "synced").collect();
    assert_eq!((snapshot.len(), &snapshot[102]["value"]), (103, &json!("28")));
    assert_eq!(readers[28].next_event().expect("a change")["value"], "29");
}

#[test]
fn new_list_responses_evict_unread_responses() {
    let agent = agent_with_6_mb_of_keys();
    let open_clients = || (0..30).map(|_| request_without_reading(&agent, "/v1/kv")).collect::<Vec<_>>();
    let _stalled = assert_memory_growth_below(&agent, 130.0, open_clients);
    assert_eq!(agent.get_json("/v1/kv")[0]["entries"].as_array().map(Vec::len), Some(100));
}

#[test]
fn stalled_subscribers_hold_no_copy_of_the_message_backlog() {
    let agent =
        Agent::start("a", &["--max-bytes", "16MiB", "--topic-bytes", "8MiB", "--topic-rate", "16MiB"]);
    for _ in 0..120 {
        assert_eq!(agent.request("POST", "/v1/topics/news", &LARGE_VALUE).status, 200);
    }
    let open_clients =
        || (0..40).map(|_| request_without_reading(&agent, "/v1/topics/news?since=1m")).collect::<Vec<_>>();
    assert_memory_growth_below(&agent, 80.0, open_clients);
}

#[test]
fn overwritten_values_are_freed() {
    let agent = Agent::start("a", &[]);
    // These requests make the agent create a service watcher and a balancer, which then stay idle and must
    // not retain old values.
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    agent.get_json("/v1/services/web/pick");
    assert_memory_growth_below(&agent, 40.0, || {
        for _ in 0..1_100 {
            put_key(&agent, "large", &LARGE_VALUE);
        }
    });
}

#[test]
fn blocking_queries_hold_no_copy_of_the_instance_list() {
    let agent = Agent::start("a", &[]);
    let tags: serde_json::Map<_, _> = (0..8).map(|tag| (format!("t{tag}"), json!("x".repeat(100)))).collect();
    let instance = json!({"address": ":80", "tags": tags}).to_string();
    for id in 0..200 {
        assert_eq!(agent.request("PUT", &format!("/v1/services/web/{id}"), instance.as_bytes()).status, 200);
    }
    let start_blocking_query = |_| {
        let mut stream = TcpStream::connect(agent.api_address).expect("it listens");
        let request = "GET /v1/services/web?wait=5m HTTP/1.0\r\nIf-None-Match: *\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("the agent reads");
        stream
    };
    assert_memory_growth_below(&agent, 15.0, || {
        let blocking_queries: Vec<_> = (0..100).map(start_blocking_query).collect();
        wait_until("all requests wait", || metric_value(&agent, "tidings_event_readers") >= 100.0);
        // Each blocking query reads the list once more before it waits. These requests queue behind those
        // reads.
        for _ in 0..3 {
            agent.get_json("/v1/services/web");
        }
        blocking_queries
    });
}
