//! Tests the server-sent event stream at `/v1/events`, and `tidings watch`, which prints that stream.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::process::Process;
use crate::harness::{Agent, run_tidings, tidings_command};

/// A client for a stream of server-sent events.
///
/// It panics if an ID arrives without data, because Firefox and Safari ignore such an ID.
pub(crate) struct EventStream {
    stream: BufReader<TcpStream>,
    /// The most recent event ID that was received, or an empty string before the first one.
    pub(crate) last_event_id: String,
}

impl EventStream {
    /// Opens the agent's `/v1/events` stream, resuming after `last_event_id` if one is given.
    pub(crate) fn open(agent: &Agent, query: &str, last_event_id: Option<&str>) -> Self {
        Self::open_at(agent.api_address, query, last_event_id)
    }

    /// Opens the `/v1/events` stream at `address`, which may be that of a proxy in front of an agent.
    pub(crate) fn open_at(address: SocketAddr, query: &str, last_event_id: Option<&str>) -> Self {
        Self::open_route(address, &format!("/v1/events{query}"), last_event_id)
    }

    /// Opens the event stream of the route `path`.
    pub(crate) fn open_route(address: SocketAddr, path: &str, last_event_id: Option<&str>) -> Self {
        let mut stream = BufReader::new(send_stream_request(address, path, last_event_id));
        let mut headers = String::new();
        while !headers.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut headers).expect("the agent answers"), 0, "{headers}");
        }
        let headers = headers.to_lowercase();
        assert!(
            headers.contains(" 200 ") && headers.contains("content-type: text/event-stream\r\n"),
            "{headers}"
        );
        Self { stream, last_event_id: String::new() }
    }

    /// Returns the JSON data of the next server-sent event that has no `event:` field, skipping those that
    /// have one. Returns `None` when the stream ends.
    pub(crate) fn next_event(&mut self) -> Option<Value> {
        loop {
            let (name, data) = self.next_sse_block()?;
            if name.is_empty() {
                return Some(serde_json::from_str(&data).expect("JSON"));
            }
        }
    }

    /// Returns the `event:` and `data:` fields of the next server-sent event that has data, or `None` when
    /// the stream ends.
    fn next_sse_block(&mut self) -> Option<(String, String)> {
        let mut name = String::new();
        let mut id = None;
        let mut data = None;
        loop {
            let mut line = String::new();
            if self.stream.read_line(&mut line).expect("a line arrives in time") == 0 {
                return None;
            }
            let line = line.trim_end_matches('\n');
            let (field, value) = line.split_once(':').unwrap_or((line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                "event" => value.clone_into(&mut name),
                "id" => id = Some(value.to_owned()),
                "data" => data = Some(value.to_owned()),
                "" if line.is_empty() => {
                    if let Some(data) = data.take() {
                        if let Some(id) = id {
                            self.last_event_id = id;
                        }
                        return Some((name, data));
                    }
                    assert_eq!(id, None, "an id came without data");
                    name.clear();
                }
                _ => {}
            }
        }
    }

    /// Reads `count` events, and returns a one-line summary of each.
    fn next_event_summaries(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| summarise_event(&self.next_event().expect("an event"))).collect()
    }
}

/// A typical event stream client that mirrors the agent's keys in a map. Like Firefox, Safari and the
/// `eventsource` package, it remembers an event ID only if the ID arrives together with event data.
#[derive(Default)]
struct KeyMirroringClient {
    last_event_id: Option<String>,
    keys: BTreeMap<String, String>,
}

impl KeyMirroringClient {
    /// Connects, resuming from the last ID, and applies events up to the one whose summary is `last_summary`.
    fn apply_events_until(&mut self, agent: &Agent, last_summary: &str) {
        let mut events = EventStream::open(agent, "", self.last_event_id.as_deref());
        events.last_event_id.clear();
        loop {
            let event = events.next_event().expect("an event");
            if !events.last_event_id.is_empty() {
                self.last_event_id = Some(std::mem::take(&mut events.last_event_id));
            }
            let key = event["key"].as_str().unwrap_or_default().to_owned();
            match event["type"].as_str().expect("text") {
                "gap" => self.keys.clear(),
                "set" => drop(self.keys.insert(key, event["value"].to_string())),
                "deleted" => drop(self.keys.remove(&key)),
                _ => {}
            }
            if summarise_event(&event) == last_summary {
                return;
            }
        }
    }

    fn keys(&self) -> Vec<&str> {
        self.keys.keys().map(String::as_str).collect()
    }
}

/// Sends the request for an event stream. It uses HTTP/1.0, so that the response has no chunked encoding.
fn send_stream_request(address: SocketAddr, path: &str, last_event_id: Option<&str>) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the agent listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    let resume_header = last_event_id.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n{resume_header}\r\n");
    stream.write_all(request.as_bytes()).expect("the agent reads");
    stream
}

/// Formats an event as `TYPE NODE KEY VALUE`.
fn summarise_event(event: &Value) -> String {
    let field_text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
    format!("{} {} {} {}", field_text("type"), field_text("node"), field_text("key"), field_text("value"))
        .trim_end()
        .to_owned()
}

fn put_key(agent: &Agent, key: &str, value: &str) {
    let response = agent.request("PUT", &format!("/v1/kv/@self/{key}"), value.as_bytes());
    assert_eq!(response.status, 200, "{}", response.body);
}

fn start_watch(agent: &Agent, args: &[&str]) -> Process {
    let mut command = tidings_command();
    command.arg("watch").args(args).args(["--api", &agent.api_address.to_string()]);
    Process::spawn_reading(command.stderr(Stdio::piped()))
}

#[test]
fn stream_starts_with_a_snapshot_followed_by_changes() {
    let agent = Agent::start("api-1", &[]);
    put_key(&agent, "color", "green");
    agent.request("PUT", "/v1/kv/@self/bytes", b"\xff\0");
    let mut events = EventStream::open(&agent, "", None);
    let snapshot: Vec<_> = (0..5).map(|_| events.next_event().expect("an event")).collect();
    let types: Vec<_> = snapshot.iter().map(|event| event["type"].as_str().expect("text")).collect();
    assert_eq!(types, ["joined", "live", "set", "set", "synced"]);
    assert_eq!(snapshot[2]["value_base64"], "/wA=");
    assert_eq!((&snapshot[3]["value"], &snapshot[3]["node"]), (&json!("green"), &json!("api-1")));
    assert!(snapshot.iter().all(|event| event["seq"] == snapshot[0]["seq"]), "{snapshot:?}");
    put_key(&agent, "color", "blue");
    assert_eq!(agent.request("DELETE", "/v1/kv/@self/color", b"").status, 200);
    let set_event = events.next_event().expect("an event");
    let deleted_event = events.next_event().expect("an event");
    assert_eq!(summarise_event(&set_event), "set api-1 color blue");
    assert_eq!(summarise_event(&deleted_event), "deleted api-1 color");
    assert_eq!(set_event["seq"].as_u64(), snapshot[0]["seq"].as_u64().map(|seq| seq + 1));
    assert_eq!(set_event["generation"], agent.get_json("/v1/status")["generation"]);
    assert!(
        set_event["at"].as_str().is_some_and(|timestamp| timestamp.ends_with('Z') && timestamp.len() == 24),
        "{set_event}"
    );
    assert!(deleted_event["version"].is_u64() && deleted_event.get("value").is_none(), "{deleted_event}");
}

#[test]
fn stream_reports_membership_changes() {
    let first_agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&first_agent, "?prefix=none/", None);
    let mut second_agent = Agent::start_with_seed("api-2", &first_agent, &[]);
    let expected = ["joined api-1", "live api-1", "synced api-1", "joined api-2", "live api-2"];
    assert_eq!(events.next_event_summaries(5), expected);
    put_key(&second_agent, "color", "green");
    second_agent.signal("TERM");
    assert!(second_agent.wait_for_exit().success());
    assert_eq!(events.next_event_summaries(1), ["departed api-2"]);
}

#[test]
fn prefix_filters_the_key_events() {
    let agent = Agent::start("api-1", &[]);
    put_key(&agent, "a/1", "x");
    put_key(&agent, "b/1", "x");
    let mut events = EventStream::open(&agent, "?prefix=a%2F", None);
    put_key(&agent, "b/2", "y");
    put_key(&agent, "a/2", "y");
    let expected = ["joined api-1", "live api-1", "set api-1 a/1 x", "synced api-1", "set api-1 a/2 y"];
    assert_eq!(events.next_event_summaries(5), expected);
    agent.request("GET", "/v1/events?prefix=a&prefix=b", b"").assert_problem_json(400, "bad-request");
}

#[test]
fn resumed_stream_neither_loses_nor_repeats_events() {
    let agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&agent, "", None);
    put_key(&agent, "count", "0");
    assert_eq!(
        events.next_event_summaries(4),
        ["joined api-1", "live api-1", "synced api-1", "set api-1 count 0"]
    );
    for number in 1..=20 {
        put_key(&agent, "count", &number.to_string());
        put_key(&agent, "other", &number.to_string());
        let mut resumed = EventStream::open(&agent, "?prefix=count", Some(&events.last_event_id));
        assert_eq!(resumed.next_event_summaries(1), [format!("set api-1 count {number}")]);
        events = resumed;
    }
}

#[test]
fn resuming_too_late_yields_a_gap_event_and_a_snapshot() {
    let agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&agent, "", None);
    put_key(&agent, "count", "first");
    events.next_event_summaries(4);
    let mut connection = BufReader::new(TcpStream::connect(agent.api_address).expect("the agent listens"));
    for number in 0..4_097 {
        let text = number.to_string();
        let request_head = format!("PUT /v1/kv/@self/count HTTP/1.1\r\nHost: {}\r\n", agent.api_address);
        let request = format!("{request_head}Content-Length: {}\r\n\r\n{text}", text.len());
        connection.get_mut().write_all(request.as_bytes()).expect("the agent reads");
        read_response_body(&mut connection);
    }
    let mut resumed = EventStream::open(&agent, "", Some(&events.last_event_id));
    let gap = resumed.next_event().expect("an event");
    assert_eq!((&gap["type"], &gap["missed"], &gap["node"]), (&json!("gap"), &json!(4_097), &json!("api-1")));
    let expected_snapshot = ["joined api-1", "live api-1", "set api-1 count 4096", "synced api-1"];
    assert_eq!(resumed.next_event_summaries(4), expected_snapshot);
    put_key(&agent, "count", "last");
    assert_eq!(resumed.next_event_summaries(1), ["set api-1 count last"]);
}

#[test]
fn mirroring_client_stays_consistent_across_reconnects() {
    let agent = Agent::start("api-1", &[]);
    for key in ["a", "b", "c"] {
        put_key(&agent, key, "1");
    }
    let mut client = KeyMirroringClient::default();
    client.apply_events_until(&agent, "set api-1 b 1");
    assert!(client.keys().contains(&"b"), "the connection broke off in the middle of the state");
    assert_eq!(agent.request("DELETE", "/v1/kv/@self/a", b"").status, 200);
    client.apply_events_until(&agent, "synced api-1");
    assert_eq!(client.keys(), ["b", "c"]);
    assert_eq!(agent.request("DELETE", "/v1/kv/@self/b", b"").status, 200);
    put_key(&agent, "d", "1");
    client.apply_events_until(&agent, "set api-1 d 1");
    assert_eq!(client.keys(), ["c", "d"]);
}

/// A browser's connection may break before the first change or message arrives. Each stream must therefore
/// send an event ID at once, from which the browser can resume.
#[test]
fn every_stream_can_resume_from_the_initial_event_id() {
    let agent = Agent::start("api-1", &[]);
    let openapi = agent.get_json("/openapi.json");
    let paths = openapi["paths"].as_object().expect("a map").iter();
    let is_stream =
        |path_item: &Value| path_item["get"]["responses"]["200"]["content"]["text/event-stream"].is_object();
    let stream_routes: Vec<_> =
        paths.filter(|(_, path_item)| is_stream(path_item)).map(|(path, _)| path.as_str()).collect();
    assert!(
        stream_routes.contains(&"/v1/events") && stream_routes.contains(&"/v1/topics/{topic}"),
        "{stream_routes:?}"
    );
    for route in stream_routes {
        let path = route.replace("{topic}", "news");
        let mut events = EventStream::open_route(agent.api_address, &path, None);
        events.next_sse_block().expect("the stream sends an ID at once");
        let id = std::mem::take(&mut events.last_event_id);
        drop(events);
        match route {
            "/v1/events" => put_key(&agent, "color", "missed"),
            "/v1/topics/{topic}" => drop(agent.run_cli_ok(&["publish", "news", "missed"])),
            _ => panic!("write here how something happens on {route}"),
        }
        let mut resumed = EventStream::open_route(agent.api_address, &path, Some(&id));
        while resumed.next_event().expect("an event")["value"] != "missed" {}
    }
}

/// The stream must advance its event ID even when it filters out all events. Otherwise a reader would resume
/// from an ID that the agent has already discarded, and would get a `gap` event and a full snapshot.
#[test]
fn stream_advances_the_event_id_past_filtered_events() {
    let agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&agent, "?prefix=none/", None);
    events.next_event_summaries(3);
    let synced_id = events.last_event_id.clone();
    put_key(&agent, "color", "green");
    assert_eq!(events.next_sse_block(), Some(("here".to_owned(), String::new())));
    assert_ne!(events.last_event_id, synced_id);
    assert_eq!(
        EventStream::open(&agent, "", Some(&synced_id)).next_event_summaries(1),
        ["set api-1 color green"]
    );
    put_key(&agent, "color", "blue");
    assert_eq!(
        EventStream::open(&agent, "", Some(&events.last_event_id)).next_event_summaries(1),
        ["set api-1 color blue"]
    );
}

#[test]
fn rewriting_the_same_value_is_marked_as_unchanged() {
    let agent = Agent::start("api-1", &[]);
    put_key(&agent, "lease", "7");
    let all_watch = start_watch(&agent, &["-o", "jsonl"]);
    let changes_watch = start_watch(&agent, &["-o", "jsonl", "--changes"]);
    for watch in [&all_watch, &changes_watch] {
        while summarise_event(&watch.next_json()) != "synced api-1" {}
    }
    for value in ["7", "8", "8", "7"] {
        put_key(&agent, "lease", value);
    }
    let read_changes = |watch: &Process, count: usize| -> Vec<_> {
        let events = (0..count).map(|_| watch.next_json());
        events.map(|event| (event["value"].clone(), event["changed"].clone())).collect()
    };
    let unchanged = json!(false);
    let changed_marker = Value::Null;
    let expected = [("7", &unchanged), ("8", &changed_marker), ("8", &unchanged), ("7", &changed_marker)];
    assert_eq!(read_changes(&all_watch, 4), expected.map(|(value, changed)| (json!(value), changed.clone())));
    assert_eq!(read_changes(&changes_watch, 2), ["8", "7"].map(|value| (json!(value), Value::Null)));
}

/// Reads a 200 response that has a `Content-Length`, and returns its body. The connection stays open.
pub(crate) fn read_response_body(connection: &mut BufReader<TcpStream>) -> Vec<u8> {
    let mut headers = String::new();
    while !headers.ends_with("\r\n\r\n") {
        assert_ne!(connection.read_line(&mut headers).expect("the agent answers"), 0, "{headers}");
    }
    let headers = headers.to_lowercase();
    assert!(headers.starts_with("http/1.1 200 "), "{headers}");
    let content_length =
        headers.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
    let mut body = vec![0; content_length.parse().expect("a number")];
    connection.read_exact(&mut body).expect("a body");
    body
}

#[test]
fn unknown_last_event_id_yields_a_gap_event() {
    let agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&agent, "", None);
    put_key(&agent, "color", "green");
    events.next_event_summaries(4);
    let (id_prefix, _) = events.last_event_id.split_once('-').expect("a start and a number");
    for id in ["", "1", "7f-2", "x", "-1", &format!("{id_prefix}-x"), &format!("{id_prefix}-999999")] {
        let summaries = EventStream::open(&agent, "", Some(id)).next_event_summaries(5);
        let expected_snapshot =
            ["gap api-1", "joined api-1", "live api-1", "set api-1 color green", "synced api-1"];
        assert_eq!(summaries, expected_snapshot, "{id:?}");
    }
}

/// A restarted agent sends the `gap` event (a notice of missed events) and a new snapshot only after it has
/// joined the cluster. Otherwise a resuming client would replace its state with a nearly empty snapshot.
#[test]
fn gap_event_is_delayed_until_the_agent_has_joined() {
    let silent_seed = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let seed = silent_seed.local_addr().expect("it has one").to_string();
    let ann = Agent::start("ann", &["--seed", &seed, "--ready-alone-after", "never"]);
    let expected_snapshot = ["joined ann", "live ann"];
    assert_eq!(
        EventStream::open(&ann, "", None).next_event_summaries(2),
        expected_snapshot,
        "a new reader has nothing to lose"
    );
    let mut resumed = EventStream::open(&ann, "", Some("of-before-7"));
    let _bob = Agent::start_with_seed("bob", &ann, &[]);
    let summaries: Vec<_> = std::iter::from_fn(|| Some(summarise_event(&resumed.next_event()?)))
        .take_while(|event| event != "synced ann")
        .collect();
    assert_eq!(summaries[0], "gap ann");
    assert!(summaries.contains(&"live bob".to_owned()), "{summaries:?}");
}

#[test]
fn streams_end_when_the_agent_exits() {
    let mut agent = Agent::start("api-1", &[]);
    let mut events = EventStream::open(&agent, "", None);
    events.next_event_summaries(3);
    agent.signal("TERM");
    assert!(agent.wait_for_exit().success());
    while events.next_event().is_some() {}
}

#[test]
fn five_hundred_stalled_readers_do_not_delay_gossip() {
    let first_agent = Agent::start("api-1", &[]);
    let second_agent = Agent::start_with_seed("api-2", &first_agent, &[]);
    first_agent.wait_for_live_members(2);
    let stalled_readers: Vec<_> = (0..500).map(|_| EventStream::open(&first_agent, "", None)).collect();
    let large_value = "x".repeat(60_000);
    for number in 0..100 {
        put_key(&first_agent, &format!("large/{}", number % 10), &large_value);
    }
    let rounds = |body: &Value| body["rounds"].as_u64().expect("a number");
    let rounds_before = rounds(&first_agent.get_json("/v1/status"));
    first_agent.poll_json_until("/v1/status", |status| rounds(status) >= rounds_before + 20);
    put_key(&first_agent, "small", "arrives");
    second_agent.wait_for_key("api-1/small=arrives");
    put_key(&second_agent, "small", "returns");
    first_agent.wait_for_key("api-2/small=returns");
    drop(stalled_readers);
}

/// A limit of 64 file descriptors allows 32 open event streams. The 33rd gets status 503, and other requests
/// are still served.
#[test]
fn event_readers_cannot_exhaust_file_descriptors() {
    let agent = Agent::start_via_shell("ulimit -n 64; exec \"$0\" \"$@\"", "api-1", &[]);
    let readers: Vec<_> = (0..32).map(|_| EventStream::open(&agent, "", None)).collect();
    let rejection = agent.request("GET", "/v1/events", b"");
    rejection.assert_problem_json(503, "crowded");
    assert!(rejection.headers.contains("\r\nretry-after: "), "{}", rejection.headers);
    assert_eq!(agent.request("GET", "/livez", b"").status, 200);
    assert!(agent.run_cli_ok(&["status"]).starts_with("this node is healthy\n"));
    assert!(agent.request("GET", "/metrics", b"").body.contains("\ntidings_event_readers 32\n"));
    drop(readers);
    // Connections that arrive while all descriptors are in use are served later.
    let mut pending_connections: Vec<_> = (0..100)
        .map(|_| TcpStream::connect(agent.api_address).expect("the kernel accepts the connection"))
        .collect();
    let last_connection = pending_connections.pop().expect("there are many");
    drop(pending_connections);
    last_connection.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    (&last_connection).write_all(b"GET /livez HTTP/1.0\r\n\r\n").expect("the agent reads");
    let mut response = String::new();
    (&last_connection).read_to_string(&mut response).expect("the agent answers");
    assert!(response.starts_with("HTTP/1.0 200 "), "{response}");
}

#[test]
fn watch_prints_a_line_for_each_event() {
    let agent = Agent::start("api-1", &[]);
    put_key(&agent, "a/color", "two\nlines");
    let watch = start_watch(&agent, &["a/"]);
    let strip_timestamp = |line: String| line.split_once("Z  ").expect("a time").1.to_owned();
    assert_eq!(watch.next_line(), "now:");
    assert_eq!(strip_timestamp(watch.next_line()), "live         api-1");
    assert_eq!(watch.next_line().trim_start(), "key          api-1  a/color  two\\nlines");
    assert_eq!(watch.next_line(), "changes:");
    put_key(&agent, "b/color", "blue");
    assert_eq!(agent.request("DELETE", "/v1/kv/@self/a/color", b"").status, 200);
    assert_eq!(strip_timestamp(watch.next_line()), "deleted      api-1  a/color");
}

#[test]
fn watch_prints_the_same_json_as_the_event_stream() {
    let agent = Agent::start("api-1", &[]);
    for format in ["json", "jsonl"] {
        let watch = start_watch(&agent, &["-o", format]);
        assert_eq!(
            [(); 3].map(|()| summarise_event(&watch.next_json())),
            ["joined api-1", "live api-1", "synced api-1"]
        );
        let mut events = EventStream::open(&agent, "", None);
        events.next_event_summaries(3);
        put_key(&agent, "color", format);
        assert_eq!(Some(watch.next_json()), events.next_event());
        assert_eq!(agent.request("DELETE", "/v1/kv/@self/color", b"").status, 200);
        assert_eq!(summarise_event(&watch.next_json()), "deleted api-1 color");
    }
}

#[test]
fn watch_exits_quietly_on_a_broken_pipe() {
    let agent = Agent::start("api-1", &[]);
    let watch = start_watch(&agent, &[]);
    watch.next_line();
    let mut command = tidings_command();
    command
        .args(["watch", "--api", &agent.api_address.to_string()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the command ends");
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()), (Some(0), ""));
}

#[test]
fn watch_reconnects_after_the_agent_restarts() {
    let mut agent = Agent::start("api-1", &[]);
    let api = agent.api_address.to_string();
    let watch = start_watch(&agent, &["-o", "jsonl"]);
    assert_eq!(
        [(); 3].map(|()| summarise_event(&watch.next_json())),
        ["joined api-1", "live api-1", "synced api-1"]
    );
    agent.signal("KILL");
    agent.wait_for_exit();
    let restarted_agent = Agent::start_with_api_address("api-1", &api);
    let expected_snapshot = ["gap api-1", "joined api-1", "live api-1", "synced api-1"];
    assert_eq!([(); 4].map(|()| summarise_event(&watch.next_json())), expected_snapshot);
    put_key(&restarted_agent, "color", "green");
    assert_eq!(summarise_event(&watch.next_json()), "set api-1 color green");
}

#[test]
fn watch_exits_with_3_if_the_agent_stays_unreachable() {
    let mut agent = Agent::start("api-1", &[]);
    let mut watch = start_watch(&agent, &[]);
    watch.next_line();
    let api = agent.api_address.to_string();
    agent.signal("KILL");
    agent.wait_for_exit();
    run_tidings(&["watch", "--api", &api]).assert_failed(3, "cannot reach an agent");
    assert_eq!(watch.child.wait().expect("the command ends").code(), Some(3));
}
