//! Tests `GET /v1/kv/{owner}/{key}` with `?raw`, which returns only the value, and with `?wait`, which blocks
//! until the key changes.

use std::thread;

use crate::harness::{Agent, HttpResponse, http_request};

const KEY_PATH: &str = "/v1/kv/@self/config/color";

fn etag(response: &HttpResponse) -> String {
    response.headers.lines().find_map(|line| line.strip_prefix("etag: ")).expect("a tag").to_owned()
}

/// Sends a conditional GET request, which yields status 304 if the key's ETag is still `known_etag`.
fn get_if_none_match(agent: &Agent, path: &str, known_etag: &str) -> HttpResponse {
    let host = format!("Host: {}", agent.api_address);
    let condition = format!("If-None-Match: {known_etag}");
    http_request(agent.api_address, &format!("GET {path} HTTP/1.1"), &[&host, &condition], b"")
}

#[test]
fn raw_value_is_served_as_octet_stream_with_an_etag() {
    let agent = Agent::start("api-1", &[]);
    agent.request("PUT", "/v1/kv/@self/k", b"<b>text</b>\n");
    for path in ["/v1/kv/api-1/k?raw", "/v1/kv/api-1/k?raw=true"] {
        let response = agent.request("GET", path, b"");
        assert_eq!((response.status, response.body.as_str()), (200, "<b>text</b>\n"));
        let headers = &response.headers;
        assert!(headers.contains("content-type: application/octet-stream\r\n"), "{headers}");
        assert!(headers.contains("x-content-type-options: nosniff\r\n"), "{headers}");
        assert_eq!(get_if_none_match(&agent, path, &etag(&response)).status, 304);
    }
}

#[test]
fn blocking_query_returns_on_the_next_write() {
    let agent = &Agent::start("api-1", &[]);
    let short_wait_path = &format!("{KEY_PATH}?wait=1ms");
    let long_wait_path = &format!("{KEY_PATH}?wait=1m");
    agent.request("GET", short_wait_path, b"").assert_problem_json(404, "no-such-key");
    agent.request("GET", &format!("{KEY_PATH}?wait=soon"), b"").assert_problem_json(400, "bad-request");
    agent.request("GET", &format!("{KEY_PATH}?wait=2h"), b"").assert_problem_json(400, "bad-request");
    thread::scope(|scope| {
        // Without an ETag, the request waits until the key exists.
        let blocking_query = scope.spawn(move || agent.request("GET", long_wait_path, b""));
        agent.request("PUT", "/v1/kv/@self/config/color-2", b"another key");
        agent.request("PUT", KEY_PATH, b"green");
        let green_response = blocking_query.join().expect("an answer");
        assert_eq!(green_response.json()["value"], "green");
        let known_etag = etag(&green_response);
        assert_eq!(get_if_none_match(agent, short_wait_path, &known_etag).status, 304);
        let blocking_query = scope.spawn(move || get_if_none_match(agent, long_wait_path, &known_etag));
        agent.request("PUT", &format!("{KEY_PATH}?ttl=1h"), b"red");
        let red_response = blocking_query.join().expect("an answer");
        assert_eq!(red_response.json()["value"], "red");
        let known_etag = etag(&red_response);
        assert_eq!(
            get_if_none_match(agent, short_wait_path, &known_etag).status,
            304,
            "its time to live is no news"
        );
        let blocking_query = scope.spawn(move || get_if_none_match(agent, long_wait_path, &known_etag));
        agent.request("DELETE", KEY_PATH, b"");
        blocking_query.join().expect("an answer").assert_problem_json(404, "no-such-key");
    });
}

/// The ETags name writes that the owner has not made yet, so the peer is behind the client as if it lagged.
#[test]
fn blocking_query_on_a_lagging_agent_never_returns_an_older_state() {
    let owner = Agent::start("api-1", &[]);
    let peer = &Agent::start_with_seed("api-2", &owner, &[]);
    owner.request("PUT", KEY_PATH, b"green");
    let green = peer.request("GET", "/v1/kv/api-1/config/color?wait=1m", b"");
    let green_etag = etag(&green);
    let (generation, version) = green_etag.trim_matches('"').split_once(':').unwrap();
    let etag_after = |writes: u64| format!("\"{generation}:{}\"", version.parse::<u64>().unwrap() + writes);

    for key in ["config/color", "config/not-here-yet"] {
        let response = get_if_none_match(peer, &format!("/v1/kv/api-1/{key}?wait=1ms"), &etag_after(1_000));
        assert_eq!((response.status, etag(&response)), (304, etag_after(1_000)), "{key}");
    }
    thread::scope(|scope| {
        let path = "/v1/kv/api-1/config/color?wait=1m";
        let blocking_query = scope.spawn(|| get_if_none_match(peer, path, &etag_after(1)));
        owner.request("PUT", KEY_PATH, b"red");
        owner.request("PUT", KEY_PATH, b"red");
        assert_eq!(blocking_query.join().unwrap().json()["value"], "red");
    });
    get_if_none_match(peer, "/v1/kv/api-1/config/deleted?wait=1m", &green_etag)
        .assert_problem_json(404, "no-such-key");
}
