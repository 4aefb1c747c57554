//! The agent's memory stays bounded when clients never read, or wait for a long time.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::events::Events;
use crate::harness::{Agent, look_again};
use crate::outside::{connect, figure};

static LARGE: [u8; 60_000] = [b'x'; 60_000];

/// Checks that `load` raises the agent's resident memory by less than `max_mib`, while its result is still alive.
#[track_caller]
fn assert_grows_less<T>(agent: &Agent, max_mib: f64, load: impl FnOnce() -> T) -> T {
    let resident = || figure(agent, "process_resident_memory_bytes") / f64::from(1 << 20);
    let before = resident();
    let held = load();
    let growth = resident() - before;
    assert!(growth < max_mib, "the agent grew by {growth:.0} MiB");
    held
}

fn put(agent: &Agent, key: &str, value: &[u8]) {
    let answer = agent.http("PUT", &format!("/v1/kv/@self/{key}"), value);
    assert_eq!(answer.status, 200, "{}", answer.body);
}

fn agent_with_6_mb_of_keys() -> Agent {
    let agent = Agent::start("a", &[]);
    for number in 0..100 {
        put(&agent, &format!("large/{number}"), &LARGE);
    }
    agent
}

/// Requests `path`, and waits for the response to begin without reading any of it.
fn never_read(agent: &Agent, path: &str) -> TcpStream {
    let stream = connect(agent.api, 1, Some(path)).remove(0);
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    let mut status = [0; 12];
    stream.peek(&mut status).expect("the agent answers");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[test]
fn event_readers_that_do_not_read_share_the_state() {
    let agent = agent_with_6_mb_of_keys();
    let open = |number: usize| {
        put(&agent, "tick", number.to_string().as_bytes());
        Events::of(&agent, "", None)
    };
    let mut readers: Vec<_> = assert_grows_less(&agent, 40.0, || (0..30).map(open).collect());
    // A paused reader still gets the state as it was when it connected.
    let events = std::iter::from_fn(|| readers[28].next());
    let state: Vec<_> = events.take_while(|event| event["type"] != "synced").collect();
    assert_eq!((state.len(), &state[102]["value"]), (103, &json!("28")));
    assert_eq!(readers[28].next().expect("a change")["value"], "29");
}

#[test]
fn listings_that_are_never_read_give_way_to_new_ones() {
    let agent = agent_with_6_mb_of_keys();
    let open = || (0..30).map(|_| never_read(&agent, "/v1/kv")).collect::<Vec<_>>();
    let _stalled = assert_grows_less(&agent, 130.0, open);
    assert_eq!(agent.fetch("/v1/kv")[0]["entries"].as_array().map(Vec::len), Some(100));
}

#[test]
fn subscribers_that_do_not_read_do_not_copy_the_backlog() {
    let agent =
        Agent::start("a", &["--max-bytes", "16MiB", "--topic-bytes", "8MiB", "--topic-rate", "16MiB"]);
    for _ in 0..120 {
        assert_eq!(agent.http("POST", "/v1/topics/news", &LARGE).status, 200);
    }
    let open = || (0..40).map(|_| never_read(&agent, "/v1/topics/news?since=1m")).collect::<Vec<_>>();
    assert_grows_less(&agent, 80.0, open);
}

#[test]
fn overwritten_values_do_not_pile_up() {
    let agent = Agent::start("a", &[]);
    // The agent keeps a reader of services and a balancer from these requests, and both are idle afterwards.
    agent.ok(&["service", "register", "web", "--address", ":80"]);
    agent.fetch("/v1/services/web/pick");
    assert_grows_less(&agent, 40.0, || {
        for _ in 0..1_100 {
            put(&agent, "large", &LARGE);
        }
    });
}

#[test]
fn requests_that_wait_for_a_list_hold_no_copy_of_it() {
    let agent = Agent::start("a", &[]);
    let tags: serde_json::Map<_, _> = (0..8).map(|tag| (format!("t{tag}"), json!("x".repeat(100)))).collect();
    let instance = json!({"address": ":80", "tags": tags}).to_string();
    for id in 0..200 {
        assert_eq!(agent.http("PUT", &format!("/v1/services/web/{id}"), instance.as_bytes()).status, 200);
    }
    let wait = |_| {
        let mut stream = TcpStream::connect(agent.api).expect("it listens");
        let request = "GET /v1/services/web?wait=5m HTTP/1.0\r\nIf-None-Match: *\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("the agent reads");
        stream
    };
    assert_grows_less(&agent, 15.0, || {
        let waiting: Vec<_> = (0..100).map(wait).collect();
        let deadline = Instant::now() + Duration::from_secs(60);
        while figure(&agent, "tidings_event_readers") < 100.0 {
            assert!(Instant::now() < deadline, "not all requests are waiting");
            look_again();
        }
        // Each request reads the list once more before it waits. These queue behind that.
        for _ in 0..3 {
            agent.fetch("/v1/services/web");
        }
        waiting
    });
}
