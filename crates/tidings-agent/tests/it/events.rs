//! What happens, as programs read it from `/v1/events` and people from `tidings watch`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Agent, run, tidings};

/// A reader of events. It passes over those that have a name. It holds the agent to what Firefox and Safari need:
/// they forget an id that comes without data.
pub(crate) struct Events {
    stream: BufReader<TcpStream>,
    /// The last id that came.
    pub(crate) id: String,
}

impl Events {
    /// Begins to read; after the id `after`, if there is one.
    pub(crate) fn of(agent: &Agent, query: &str, after: Option<&str>) -> Self {
        Self::at(agent.api, query, after)
    }

    /// Begins to read at an address, behind which an agent may be.
    pub(crate) fn at(address: SocketAddr, query: &str, after: Option<&str>) -> Self {
        Self::by(address, &format!("/v1/events{query}"), after)
    }

    /// Begins to read what the route `path` tells.
    pub(crate) fn by(address: SocketAddr, path: &str, after: Option<&str>) -> Self {
        let mut stream = BufReader::new(ask(address, path, after));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).expect("the agent answers"), 0, "{head}");
        }
        let head = head.to_lowercase();
        assert!(head.contains(" 200 ") && head.contains("content-type: text/event-stream\r\n"), "{head}");
        Self { stream, id: String::new() }
    }

    /// The next event; `None` at the end.
    pub(crate) fn next(&mut self) -> Option<Value> {
        loop {
            let (name, data) = self.block()?;
            if name.is_empty() {
                return Some(serde_json::from_str(&data).expect("JSON"));
            }
        }
    }

    /// The name and the data of the next block that has data; `None` at the end.
    fn block(&mut self) -> Option<(String, String)> {
        let mut name = String::new();
        let mut id = None;
        let mut data = None;
        loop {
            let mut line = String::new();
            if self.stream.read_line(&mut line).expect("something comes in time") == 0 {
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
                        self.id = id.unwrap_or(std::mem::take(&mut self.id));
                        return Some((name, data));
                    }
                    assert_eq!(id, None, "an id came without data");
                    name.clear();
                }
                _ => {}
            }
        }
    }

    /// So many events, in brief.
    fn several(&mut self, number: usize) -> Vec<String> {
        (0..number).map(|_| brief(&self.next().expect("an event"))).collect()
    }
}

/// What an ordinary client makes of the stream: it takes an id with the event that has it, as Firefox, Safari and the package
/// `eventsource` do, and keeps a map of the keys.
#[derive(Default)]
struct Client {
    id: Option<String>,
    keys: BTreeMap<String, String>,
}

impl Client {
    /// Reads until the event `last`; `None`: until the state is whole.
    fn read(&mut self, agent: &Agent, last: &str) {
        let mut events = Events::of(agent, "", self.id.as_deref());
        events.id.clear();
        loop {
            let event = events.next().expect("an event");
            if !events.id.is_empty() {
                self.id = Some(std::mem::take(&mut events.id));
            }
            let key = event["key"].as_str().unwrap_or_default().to_owned();
            match event["type"].as_str().expect("text") {
                "gap" => self.keys.clear(),
                "set" => drop(self.keys.insert(key, event["value"].to_string())),
                "deleted" => drop(self.keys.remove(&key)),
                _ => {}
            }
            if brief(&event) == last {
                return;
            }
        }
    }

    fn keys(&self) -> Vec<&str> {
        self.keys.keys().map(String::as_str).collect()
    }
}

/// Asks for events. HTTP/1.0 gives them as they are, without lengths in between.
fn ask(address: SocketAddr, path: &str, after: Option<&str>) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the agent listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    let after = after.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n{after}\r\n");
    stream.write_all(request.as_bytes()).expect("the agent reads");
    stream
}

fn brief(event: &Value) -> String {
    let text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
    format!("{} {} {} {}", text("type"), text("node"), text("key"), text("value")).trim_end().to_owned()
}

fn put(agent: &Agent, key: &str, value: &str) {
    let answer = agent.http("PUT", &format!("/v1/kv/@self/{key}"), value.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.body);
}

/// `tidings watch`, killed when dropped.
struct Watch {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Watch {
    fn start(agent: &Agent, args: &[&str]) -> Self {
        let mut command = tidings();
        command.arg("watch").args(args).args(["--api", &agent.api.to_string()]);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
        let out = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Self { child, out }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).expect("a line");
        line.trim_end().to_owned()
    }

    /// The next event of JSON, in brief.
    fn brief(&mut self) -> String {
        let line = self.line();
        brief(&serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}")))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn what_is_so_comes_first_and_then_what_changes() {
    let agent = Agent::start("api-1", &[]);
    put(&agent, "color", "green");
    agent.http("PUT", "/v1/kv/@self/bytes", b"\xff\0");
    let mut events = Events::of(&agent, "", None);
    let state: Vec<_> = (0..5).map(|_| events.next().expect("an event")).collect();
    let types: Vec<_> = state.iter().map(|event| event["type"].as_str().expect("text")).collect();
    assert_eq!(types, ["joined", "live", "set", "set", "synced"]);
    assert_eq!(state[2]["value_base64"], "/wA=");
    assert_eq!((&state[3]["value"], &state[3]["node"]), (&json!("green"), &json!("api-1")));
    assert!(state.iter().all(|event| event["seq"] == state[0]["seq"]), "{state:?}");
    put(&agent, "color", "blue");
    assert_eq!(agent.http("DELETE", "/v1/kv/@self/color", b"").status, 200);
    let set = events.next().expect("an event");
    let deleted = events.next().expect("an event");
    assert_eq!(brief(&set), "set api-1 color blue");
    assert_eq!(brief(&deleted), "deleted api-1 color");
    assert_eq!(set["seq"].as_u64(), state[0]["seq"].as_u64().map(|seq| seq + 1));
    assert_eq!(set["generation"], agent.fetch("/v1/status")["generation"]);
    assert!(set["at"].as_str().is_some_and(|at| at.ends_with('Z') && at.len() == 24), "{set}");
    assert!(deleted["version"].is_u64() && deleted.get("value").is_none(), "{deleted}");
}

#[test]
fn what_becomes_of_other_nodes_is_told() {
    let first = Agent::start("api-1", &[]);
    let mut events = Events::of(&first, "?prefix=none/", None);
    let mut second = Agent::join("api-2", &first, &[]);
    let told = ["joined api-1", "live api-1", "synced api-1", "joined api-2", "live api-2"];
    assert_eq!(events.several(5), told);
    put(&second, "color", "green");
    second.signal("TERM");
    assert!(second.ended().success());
    assert_eq!(events.several(1), ["departed api-2"]);
}

#[test]
fn only_keys_with_the_prefix_are_told() {
    let agent = Agent::start("api-1", &[]);
    put(&agent, "a/1", "x");
    put(&agent, "b/1", "x");
    let mut events = Events::of(&agent, "?prefix=a%2F", None);
    put(&agent, "b/2", "y");
    put(&agent, "a/2", "y");
    let told = ["joined api-1", "live api-1", "set api-1 a/1 x", "synced api-1", "set api-1 a/2 y"];
    assert_eq!(events.several(5), told);
    agent.http("GET", "/v1/events?prefix=a&prefix=b", b"").is_problem(400, "bad-request");
}

#[test]
fn a_reader_goes_on_where_it_was_without_loss_or_repetition() {
    let agent = Agent::start("api-1", &[]);
    let mut events = Events::of(&agent, "", None);
    put(&agent, "count", "0");
    assert_eq!(events.several(4), ["joined api-1", "live api-1", "synced api-1", "set api-1 count 0"]);
    for number in 1..=20 {
        put(&agent, "count", &number.to_string());
        put(&agent, "other", &number.to_string());
        let mut again = Events::of(&agent, "?prefix=count", Some(&events.id));
        assert_eq!(again.several(1), [format!("set api-1 count {number}")]);
        events = again;
    }
}

#[test]
fn a_reader_that_was_away_for_too_long_is_told_of_the_gap_and_of_what_is_so() {
    let agent = Agent::start("api-1", &[]);
    let mut events = Events::of(&agent, "", None);
    put(&agent, "count", "first");
    events.several(4);
    let mut there = BufReader::new(TcpStream::connect(agent.api).expect("the agent listens"));
    for number in 0..4_097 {
        let text = number.to_string();
        let head = format!("PUT /v1/kv/@self/count HTTP/1.1\r\nHost: {}\r\n", agent.api);
        let request = format!("{head}Content-Length: {}\r\n\r\n{text}", text.len());
        there.get_mut().write_all(request.as_bytes()).expect("the agent reads");
        read_answer(&mut there);
    }
    let mut again = Events::of(&agent, "", Some(&events.id));
    let gap = again.next().expect("an event");
    assert_eq!((&gap["type"], &gap["missed"], &gap["node"]), (&json!("gap"), &json!(4_097), &json!("api-1")));
    let state = ["joined api-1", "live api-1", "set api-1 count 4096", "synced api-1"];
    assert_eq!(again.several(4), state);
    put(&agent, "count", "last");
    assert_eq!(again.several(1), ["set api-1 count last"]);
}

#[test]
fn a_client_that_takes_ids_with_events_alone_keeps_its_map_up_to_date() {
    let agent = Agent::start("api-1", &[]);
    for key in ["a", "b", "c"] {
        put(&agent, key, "1");
    }
    let mut client = Client::default();
    client.read(&agent, "set api-1 b 1");
    assert!(client.keys().contains(&"b"), "the connection broke off in the middle of the state");
    assert_eq!(agent.http("DELETE", "/v1/kv/@self/a", b"").status, 200);
    client.read(&agent, "synced api-1");
    assert_eq!(client.keys(), ["b", "c"]);
    assert_eq!(agent.http("DELETE", "/v1/kv/@self/b", b"").status, 200);
    put(&agent, "d", "1");
    client.read(&agent, "set api-1 d 1");
    assert_eq!(client.keys(), ["c", "d"]);
}

/// The browser's connection may break off before the first change or message.
#[test]
fn whoever_connects_again_has_missed_nothing_on_any_stream() {
    let agent = Agent::start("api-1", &[]);
    let description = agent.fetch("/openapi.json");
    let paths = description["paths"].as_object().expect("a map").iter();
    let is_stream =
        |about: &Value| about["get"]["responses"]["200"]["content"]["text/event-stream"].is_object();
    let streams: Vec<_> =
        paths.filter(|(_, about)| is_stream(about)).map(|(path, _)| path.as_str()).collect();
    assert!(streams.contains(&"/v1/events") && streams.contains(&"/v1/topics/{topic}"), "{streams:?}");
    for stream in streams {
        let path = stream.replace("{topic}", "news");
        let mut events = Events::by(agent.api, &path, None);
        events.block().expect("it tells its place at once");
        let id = std::mem::take(&mut events.id);
        drop(events);
        match stream {
            "/v1/events" => put(&agent, "color", "missed"),
            "/v1/topics/{topic}" => drop(agent.ok(&["publish", "news", "missed"])),
            _ => panic!("write here how something happens on {stream}"),
        }
        let mut again = Events::by(agent.api, &path, Some(&id));
        while again.next().expect("an event")["value"] != "missed" {}
    }
}

/// Otherwise it would get the whole state again once these are no longer kept.
#[test]
fn a_reader_to_whom_nothing_is_told_learns_its_place() {
    let agent = Agent::start("api-1", &[]);
    let mut events = Events::of(&agent, "?prefix=none/", None);
    events.several(3);
    let synced = events.id.clone();
    put(&agent, "color", "green");
    assert_eq!(events.block(), Some(("here".to_owned(), String::new())));
    assert_ne!(events.id, synced);
    assert_eq!(Events::of(&agent, "", Some(&synced)).several(1), ["set api-1 color green"]);
    put(&agent, "color", "blue");
    assert_eq!(Events::of(&agent, "", Some(&events.id)).several(1), ["set api-1 color blue"]);
}

#[test]
fn a_key_that_is_set_to_what_it_shows_is_told_as_no_change() {
    let agent = Agent::start("api-1", &[]);
    put(&agent, "lease", "7");
    let mut all = Watch::start(&agent, &["-o", "jsonl"]);
    let mut changes = Watch::start(&agent, &["-o", "jsonl", "--changes"]);
    for watch in [&mut all, &mut changes] {
        while watch.brief() != "synced api-1" {}
    }
    for value in ["7", "8", "8", "7"] {
        put(&agent, "lease", value);
    }
    let told = |watch: &mut Watch, number: usize| -> Vec<_> {
        let events = (0..number).map(|_| serde_json::from_str::<Value>(&watch.line()).expect("JSON"));
        events.map(|event| (event["value"].clone(), event["changed"].clone())).collect()
    };
    let as_before = json!(false);
    let is_new = Value::Null;
    let expected = [("7", &as_before), ("8", &is_new), ("8", &as_before), ("7", &is_new)];
    assert_eq!(told(&mut all, 4), expected.map(|(value, changed)| (json!(value), changed.clone())));
    assert_eq!(told(&mut changes, 2), ["8", "7"].map(|value| (json!(value), Value::Null)));
}

/// Reads an answer that has a length, and leaves the connection open.
pub(crate) fn read_answer(there: &mut BufReader<TcpStream>) -> Vec<u8> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(there.read_line(&mut head).expect("the agent answers"), 0, "{head}");
    }
    let head = head.to_lowercase();
    assert!(head.starts_with("http/1.1 200 "), "{head}");
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
    let mut body = vec![0; len.parse().expect("a number")];
    there.read_exact(&mut body).expect("a body");
    body
}

#[test]
fn an_id_that_this_agent_did_not_give_is_a_gap() {
    let agent = Agent::start("api-1", &[]);
    let mut events = Events::of(&agent, "", None);
    put(&agent, "color", "green");
    events.several(4);
    let (start, _) = events.id.split_once('-').expect("a start and a number");
    for id in ["", "1", "7f-2", "x", "-1", &format!("{start}-x"), &format!("{start}-999999")] {
        let told = Events::of(&agent, "", Some(id)).several(5);
        let state = ["gap api-1", "joined api-1", "live api-1", "set api-1 color green", "synced api-1"];
        assert_eq!(told, state, "{id:?}");
    }
}

/// Its map would be empty otherwise, whenever an agent starts anew.
#[test]
fn a_reader_keeps_what_it_has_until_the_agent_has_come_to_its_cluster() {
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let seed = silent.local_addr().expect("it has one").to_string();
    let ann = Agent::start("ann", &["--seed", &seed, "--ready-alone-after", "never"]);
    let state = ["joined ann", "live ann", "synced ann"];
    assert_eq!(Events::of(&ann, "", None).several(3), state, "a new reader has nothing to lose");
    let mut ahead = Events::of(&ann, "", Some("of-before-7"));
    let _bob = Agent::join("bob", &ann, &[]);
    let told: Vec<_> = std::iter::from_fn(|| Some(brief(&ahead.next()?)))
        .take_while(|event| event != "synced ann")
        .collect();
    assert_eq!(told[0], "gap ann");
    assert!(told.contains(&"live bob".to_owned()), "{told:?}");
}

#[test]
fn the_streams_end_with_the_agent() {
    let mut agent = Agent::start("api-1", &[]);
    let mut events = Events::of(&agent, "", None);
    events.several(3);
    agent.signal("TERM");
    assert!(agent.ended().success());
    while events.next().is_some() {}
}

#[test]
fn five_hundred_readers_that_do_not_read_delay_nobody() {
    let first = Agent::start("api-1", &[]);
    let second = Agent::join("api-2", &first, &[]);
    first.wait_for_members(2);
    let stuck: Vec<_> = (0..500).map(|_| ask(first.api, "", None)).collect();
    let large = "x".repeat(60_000);
    for number in 0..100 {
        put(&first, &format!("large/{}", number % 10), &large);
    }
    let rounds = |body: &Value| body["rounds"].as_u64().expect("a number");
    let before = rounds(&first.fetch("/v1/status"));
    first.fetch_until("/v1/status", |status| rounds(status) >= before + 20);
    put(&first, "small", "arrives");
    second.wait_for_key("api-1/small=arrives");
    put(&second, "small", "returns");
    first.wait_for_key("api-2/small=returns");
    drop(stuck);
}

/// With 64 open files there is room for 32 readers. The 33rd is told so, and everybody else is served.
#[test]
fn readers_do_not_take_the_places_of_others() {
    let agent = Agent::start_by("ulimit -n 64; exec \"$0\" \"$@\"", "api-1", &[]);
    let readers: Vec<_> = (0..32).map(|_| Events::of(&agent, "", None)).collect();
    let refused = agent.http("GET", "/v1/events", b"");
    refused.is_problem(503, "crowded");
    assert!(refused.head.contains("\r\nretry-after: "), "{}", refused.head);
    assert_eq!(agent.http("GET", "/livez", b"").status, 200);
    assert!(agent.ok(&["status"]).starts_with("all is well\n"));
    assert!(agent.http("GET", "/metrics", b"").body.contains("\ntidings_event_readers 32\n"));
    drop(readers);
    // Also when all files are open, and connections wait: they get their turn.
    let mut waiting: Vec<_> =
        (0..100).map(|_| TcpStream::connect(agent.api).expect("the system takes it")).collect();
    let last = waiting.pop().expect("there are many");
    drop(waiting);
    last.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout can be set");
    (&last).write_all(b"GET /livez HTTP/1.0\r\n\r\n").expect("the agent reads");
    let mut answer = String::new();
    (&last).read_to_string(&mut answer).expect("the agent answers");
    assert!(answer.starts_with("HTTP/1.0 200 "), "{answer}");
}

#[test]
fn watch_prints_a_line_for_each_event() {
    let agent = Agent::start("api-1", &[]);
    put(&agent, "a/color", "two\nlines");
    let mut watch = Watch::start(&agent, &["a/"]);
    let rest = |line: String| line.split_once("Z  ").expect("a time").1.to_owned();
    assert_eq!(watch.line(), "now:");
    assert_eq!(rest(watch.line()), "live         api-1");
    assert_eq!(watch.line().trim_start(), "key          api-1  a/color  two\\nlines");
    assert_eq!(watch.line(), "changes:");
    put(&agent, "b/color", "blue");
    assert_eq!(agent.http("DELETE", "/v1/kv/@self/a/color", b"").status, 200);
    assert_eq!(rest(watch.line()), "deleted      api-1  a/color");
}

#[test]
fn watch_prints_the_json_of_the_route() {
    let agent = Agent::start("api-1", &[]);
    for format in ["json", "jsonl"] {
        let mut watch = Watch::start(&agent, &["-o", format]);
        assert_eq!([(); 3].map(|()| watch.brief()), ["joined api-1", "live api-1", "synced api-1"]);
        let mut events = Events::of(&agent, "", None);
        events.several(3);
        put(&agent, "color", format);
        let line: Value = serde_json::from_str(&watch.line()).expect("JSON");
        assert_eq!(Some(line), events.next());
        assert_eq!(agent.http("DELETE", "/v1/kv/@self/color", b"").status, 200);
        assert_eq!(watch.brief(), "deleted api-1 color");
    }
}

#[test]
fn watch_ends_quietly_when_nobody_reads() {
    let agent = Agent::start("api-1", &[]);
    let mut watch = Watch::start(&agent, &[]);
    watch.line();
    let mut child = tidings();
    child.args(["watch", "--api", &agent.api.to_string()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.spawn().expect("the binary runs");
    drop(child.stdout.take());
    let done = child.wait_with_output().expect("the command ends");
    assert_eq!((done.status.code(), String::from_utf8_lossy(&done.stderr).as_ref()), (Some(0), ""));
}

#[test]
fn watch_goes_on_when_the_agent_comes_back() {
    let mut agent = Agent::start("api-1", &[]);
    let api = agent.api.to_string();
    let mut watch = Watch::start(&agent, &["-o", "jsonl"]);
    assert_eq!([(); 3].map(|()| watch.brief()), ["joined api-1", "live api-1", "synced api-1"]);
    agent.signal("KILL");
    agent.ended();
    let again = Agent::start_at("api-1", &api);
    let state = ["gap api-1", "joined api-1", "live api-1", "synced api-1"];
    assert_eq!([(); 4].map(|()| watch.brief()), state);
    put(&again, "color", "green");
    assert_eq!(watch.brief(), "set api-1 color green");
}

#[test]
fn watch_fails_with_3_where_no_agent_is_or_stays() {
    let mut agent = Agent::start("api-1", &[]);
    let mut watch = Watch::start(&agent, &[]);
    watch.line();
    let api = agent.api.to_string();
    agent.signal("KILL");
    agent.ended();
    run(&["watch", "--api", &api]).failed(3, "no agent answers");
    assert_eq!(watch.child.wait().expect("the command ends").code(), Some(3));
}
