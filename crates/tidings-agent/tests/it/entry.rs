//! `GET /v1/kv/{owner}/{key}` by programs that want the value alone, or that wait for a change.

use std::thread;

use crate::harness::{Agent, Answer, http};

const PATH: &str = "/v1/kv/@self/config/color";

fn tag(answer: &Answer) -> String {
    answer.head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("a tag").to_owned()
}

/// Asks for a key, unless it still shows the write with the tag `known`.
fn ask(agent: &Agent, path: &str, known: &str) -> Answer {
    let host = format!("Host: {}", agent.api);
    let known = format!("If-None-Match: {known}");
    http(agent.api, &format!("GET {path} HTTP/1.1"), &[&host, &known], b"")
}

#[test]
fn a_value_alone_is_no_page() {
    let agent = Agent::start("api-1", &[]);
    agent.http("PUT", "/v1/kv/@self/k", b"<b>text</b>\n");
    for path in ["/v1/kv/api-1/k?raw", "/v1/kv/api-1/k?raw=true"] {
        let answer = agent.http("GET", path, b"");
        assert_eq!((answer.status, answer.body.as_str()), (200, "<b>text</b>\n"));
        let head = &answer.head;
        assert!(head.contains("content-type: application/octet-stream\r\n"), "{head}");
        assert!(head.contains("x-content-type-options: nosniff\r\n"), "{head}");
        assert_eq!(ask(&agent, path, &tag(&answer)).status, 304);
    }
}

#[test]
fn whoever_waits_is_told_of_the_next_write() {
    let agent = &Agent::start("api-1", &[]);
    let brief = &format!("{PATH}?wait=1ms");
    let slow = &format!("{PATH}?wait=1m");
    agent.http("GET", brief, b"").is_problem(404, "no-such-key");
    agent.http("GET", &format!("{PATH}?wait=soon"), b"").is_problem(400, "bad-request");
    agent.http("GET", &format!("{PATH}?wait=2h"), b"").is_problem(400, "bad-request");
    thread::scope(|scope| {
        // Whoever names no write waits for the key to be there.
        let waiting = scope.spawn(move || agent.http("GET", slow, b""));
        agent.http("PUT", "/v1/kv/@self/config/color-2", b"another key");
        agent.http("PUT", PATH, b"green");
        let green = waiting.join().expect("an answer");
        assert_eq!(green.json()["value"], "green");
        let known = tag(&green);
        assert_eq!(ask(agent, brief, &known).status, 304);
        let waiting = scope.spawn(move || ask(agent, slow, &known));
        agent.http("PUT", &format!("{PATH}?ttl=1h"), b"red");
        let red = waiting.join().expect("an answer");
        assert_eq!(red.json()["value"], "red");
        let known = tag(&red);
        assert_eq!(ask(agent, brief, &known).status, 304, "its time to live is no news");
        let waiting = scope.spawn(move || ask(agent, slow, &known));
        agent.http("DELETE", PATH, b"");
        waiting.join().expect("an answer").is_problem(404, "no-such-key");
    });
}
