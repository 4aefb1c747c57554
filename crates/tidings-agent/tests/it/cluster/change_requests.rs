//! Tests change requests, with which one node asks another node (the owner) to change one of the owner's
//! keys. Covers requests through an intermediate node, with preconditions, and across a restart of the owner.

use std::path::Path;
use std::process::Stdio;

use serde_json::Value;

use crate::harness::process::Process;
use crate::harness::{Agent, CommandOutput, HttpResponse, http_request, tidings_command};
use crate::http::event_stream::EventStream;

/// Three agents connected in a chain: `requester` and `owner` each gossip only with `middle`. In the tests,
/// `requester` asks `owner` to change one of `owner`'s keys.
struct LineTopology {
    requester: Agent,
    middle: Agent,
    owner: Agent,
}

impl LineTopology {
    fn start(owner_args: &[&str]) -> Self {
        let middle = Agent::start("middle", &[]);
        let requester = Agent::start("requester", &["--neighbour", &middle.gossip_address.to_string()]);
        let owner = start_owner(&middle, owner_args);
        for agent in [&requester, &middle, &owner] {
            agent.wait_for_live_members(3);
        }
        Self { requester, middle, owner }
    }
}

fn start_owner(middle: &Agent, args: &[&str]) -> Agent {
    let neighbour = middle.gossip_address.to_string();
    let base_args = ["--neighbour", &neighbour, "--allow-requests", "config/*", "--allow-requests", "mode"];
    Agent::start("owner", &[&base_args[..], args].concat())
}

/// Sends an HTTP request with `etag` in its `If-Match` header.
fn request_if_match(agent: &Agent, method: &str, path: &str, etag: &str) -> HttpResponse {
    let host = format!("Host: {}", agent.api_address);
    let condition = format!("If-Match: {etag}");
    http_request(agent.api_address, &format!("{method} {path} HTTP/1.1"), &[&host, &condition], b"by terms")
}

/// Returns the current ETag of the key at `path`.
fn fetch_etag(agent: &Agent, path: &str) -> String {
    let response = agent.request("GET", path, b"");
    let etag = response.headers.lines().find_map(|etag| etag.strip_prefix("etag: "));
    etag.unwrap_or_else(|| panic!("no tag in {}", response.headers)).to_owned()
}

#[test]
fn change_request_reaches_the_key_owner_through_an_intermediate_node() {
    let LineTopology { requester, middle, owner } = LineTopology::start(&[]);
    let stdout = requester.run_cli_ok(&["set", "config/color", "green", "--owner", "owner"]);
    assert!(stdout.starts_with("set config/color on owner (version "), "{stdout}");
    assert_eq!(owner.run_cli_ok(&["get", "@self", "config/color"]), "green");
    assert_eq!(requester.run_cli_ok(&["get", "owner", "config/color"]), "green", "it comes with the answer");
    middle.wait_for_key("owner/config/color=green");
    let write_result = requester.run_cli_json(&["set", "mode", "fast", "--owner", "owner"]);
    let entry = owner.run_cli_json(&["get", "owner", "mode"]);
    for field in ["owner", "key", "version", "generation"] {
        assert_eq!(write_result[field], entry[field], "{field}");
    }
    let stdout = requester.run_cli_ok(&["delete", "mode", "--owner", "owner"]);
    assert!(stdout.starts_with("deleted mode on owner (version "), "{stdout}");
    owner.run_cli(&["get", "@self", "mode"]).assert_failed(1, "has no key");
}

#[test]
fn refused_change_request_gives_exit_1_or_http_403() {
    let LineTopology { requester, middle: _middle, owner } = LineTopology::start(&[]);
    let output = requester.run_cli(&["set", "secret", "x", "--owner", "owner"]);
    output.assert_failed(1, "owner does not allow other nodes to change its key \"secret\"");
    requester.request("PUT", "/v1/kv/owner/secret", b"x").assert_problem_json(403, "refused");
    requester.request("DELETE", "/v1/kv/owner/config/none", b"").assert_problem_json(404, "no-such-key");
    requester.request("PUT", "/v1/kv/nobody/k", b"x").assert_problem_json(404, "no-such-node");
    requester.request("PUT", "/v1/kv/no%20name/k", b"x").assert_problem_json(404, "no-such-node");
    requester.request("PUT", "/v1/kv/owner/tidings/x", b"x").assert_problem_json(400, "bad-key");
    requester.request("PUT", "/v1/kv/owner/config/a?wait=soon", b"x").assert_problem_json(400, "bad-request");
    // The requester was started without `--allow-requests`, so it refuses all requests.
    owner
        .run_cli(&["set", "config/color", "red", "--owner", "requester"])
        .assert_failed(1, "requester does not allow other nodes to change");
}

#[test]
fn conditional_write_with_a_stale_etag_reports_the_current_version() {
    let LineTopology { requester, middle: _middle, owner } = LineTopology::start(&[]);
    for (agent, path, owner_name) in
        [(&requester, "/v1/kv/owner/config/color", "owner"), (&owner, "/v1/kv/@self/config/own", "owner")]
    {
        agent.request("PUT", path, b"first");
        let first_etag = fetch_etag(agent, path);
        assert_eq!(request_if_match(agent, "PUT", path, &first_etag).status, 200);
        let second_etag = fetch_etag(agent, path);
        for method in ["PUT", "DELETE"] {
            let response = request_if_match(agent, method, path, &first_etag);
            response.assert_problem_json(412, "conflict");
            let detail = response.json()["detail"].as_str().expect("text").to_owned();
            let expected =
                format!("on node {owner_name} is at version {}, which is not", second_etag.trim_matches('"'));
            assert!(detail.contains(&expected), "{detail}");
        }
        let stale_version = first_etag.trim_matches('"');
        let key = path.rsplit_once("/config/").map(|(_, key)| format!("config/{key}")).expect("a key");
        agent
            .run_cli(&["set", &key, "x", "--owner", owner_name, "--if-version", stale_version])
            .assert_failed(1, "not the version that the conditional write expected");
        agent.run_cli_ok(&[
            "delete",
            &key,
            "--owner",
            owner_name,
            "--if-version",
            second_etag.trim_matches('"'),
        ]);
        request_if_match(agent, "PUT", path, &second_etag).assert_problem_json(412, "conflict");
        request_if_match(agent, "PUT", path, "nonsense").assert_problem_json(412, "conflict");
    }
}

#[test]
fn etag_stays_valid_after_the_key_owner_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--data-dir", dir.path().to_str().expect("UTF-8")];
    let path = "/v1/kv/@self/lease";
    let mut owner = Agent::start("owner", &flags);
    owner.request("PUT", &format!("{path}?ttl=1h"), b"mine");
    let lease_etag = fetch_etag(&owner, path);
    owner.signal("KILL");
    owner.wait_for_exit();
    let owner = Agent::start("owner", &flags);
    assert_ne!(fetch_etag(&owner, path), lease_etag, "it is another life");
    assert_eq!(request_if_match(&owner, "PUT", path, &lease_etag).status, 200);
    request_if_match(&owner, "PUT", path, &lease_etag).assert_problem_json(412, "conflict");
}

/// `If-Match` and `If-None-Match` follow RFC 9110: `*` and lists are accepted, and a weak ETag never
/// satisfies `If-Match`.
#[test]
fn preconditions_support_wildcards_and_etag_lists() {
    let agent = Agent::start("api-1", &[]);
    let path = "/v1/kv/@self/k";
    request_if_match(&agent, "PUT", path, "*").assert_problem_json(412, "conflict");
    agent.request("PUT", path, b"v");
    assert_eq!(request_if_match(&agent, "PUT", path, "*").status, 200);
    let current_etag = fetch_etag(&agent, path);
    request_if_match(&agent, "PUT", path, &format!("W/{current_etag}")).assert_problem_json(412, "conflict");
    assert_eq!(request_if_match(&agent, "PUT", path, &format!("\"other\", {current_etag}")).status, 200);
    let host = format!("Host: {}", agent.api_address);
    let if_none_match = format!("If-None-Match: {}", fetch_etag(&agent, path));
    let response =
        http_request(agent.api_address, &format!("GET {path} HTTP/1.1"), &[&host, &if_none_match], b"");
    assert_eq!((response.status, response.body.as_str()), (304, ""));
    agent.request("PUT", path, b"w");
    assert_eq!(
        http_request(agent.api_address, &format!("GET {path} HTTP/1.1"), &[&host, &if_none_match], b"")
            .status,
        200
    );
    assert_eq!(request_if_match(&agent, "DELETE", path, "*").status, 200);
}

#[test]
fn change_request_timeout_gives_exit_4_or_http_504() {
    let LineTopology { requester, middle: _middle, owner } = LineTopology::start(&[]);
    owner.signal("STOP");
    let output = requester.run_cli(&["set", "config/color", "red", "--owner", "owner", "--wait", "300ms"]);
    output.assert_failed(
        4,
        "owner did not reply to the change request within 300 ms; the request was withdrawn, but the change \
         may still be applied",
    );
    requester
        .request("PUT", "/v1/kv/owner/config/color?wait=100ms", b"red")
        .assert_problem_json(504, "no-answer");
    owner.signal("CONT");
    requester.run_cli_ok(&["set", "config/color", "green", "--owner", "owner"]);
    requester.wait_for_key("owner/config/color=green");
}

/// A key's owner is paused when another node asks it to change the key, and is then killed and restarted from
/// its data directory. It must grant the request exactly once, and the requester must learn the resulting
/// version.
#[test]
fn restarted_key_owner_applies_a_pending_change_request_once() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let LineTopology { requester, middle, owner } = LineTopology::start(&["--data-dir", path]);
    let mut events = EventStream::open(&middle, "?prefix=config/", None);
    owner.signal("STOP");
    let request = PendingChangeRequest::spawn(&requester, "green");
    middle.poll_json_until("/v1/members", |members| {
        // The request is in transit once its key has reached the middle node.
        let version = |name: &str| {
            let member = members.as_array().expect("an array").iter().find(|member| member["name"] == name);
            member.expect(name)["max_version"].as_u64()
        };
        version("requester") > Some(0)
    });
    drop(owner);
    let owner = start_owner(&middle, &["--data-dir", path]);
    let write_result = request.wait_for_grant();
    let entry = owner.run_cli_json(&["get", "@self", "config/color"]);
    assert_eq!(
        (&write_result["version"], &write_result["generation"]),
        (&entry["version"], &entry["generation"])
    );
    owner.run_cli_ok(&["set", "config/color", "black"]);
    let owner = restart_owner(owner, &middle, dir.path());
    middle.wait_for_live_members(3);
    requester.wait_for_key("owner/config/color=black");
    assert_eq!(owner.run_cli_ok(&["get", "@self", "config/color"]), "black");
    owner.run_cli_ok(&["set", "config/end", ""]);
    assert_eq!(collect_color_key_values(&mut events), ["green", "black"]);
}

/// One node asks another, the key's owner, to change a key. The owner is killed as soon as the change is
/// visible, possibly before it has sent its response. The response is saved together with the change, so the
/// restarted owner sends it without applying the request again.
#[test]
fn granted_change_request_is_answered_despite_a_key_owner_crash() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let LineTopology { requester, middle, mut owner } = LineTopology::start(&["--data-dir", path]);
    let mut versions = Vec::new();
    for color in ["red", "green", "blue"] {
        let request = PendingChangeRequest::spawn(&requester, color);
        owner.wait_for_key(&format!("owner/config/color={color}"));
        let version = owner.run_cli_json(&["get", "@self", "config/color"])["version"].clone();
        owner = restart_owner(owner, &middle, dir.path());
        assert_eq!(request.wait_for_grant()["version"], version, "{color}");
        let entry = owner.run_cli_json(&["get", "@self", "config/color"]);
        assert_eq!((&entry["version"], &entry["value"]), (&version, &color.into()));
        versions.push(version.as_u64().expect("a number"));
    }
    assert!(versions.is_sorted_by(|version, next_version| version < next_version), "{versions:?}");
}

fn restart_owner(owner: Agent, middle: &Agent, dir: &Path) -> Agent {
    drop(owner);
    start_owner(middle, &["--data-dir", dir.to_str().expect("a path in UTF-8")])
}

/// Returns the successive values of the key `config/color` until the key `config/end` is set. A repeated
/// value counts once, for example when a restarted owner announces it again.
fn collect_color_key_values(events: &mut EventStream) -> Vec<String> {
    let mut values: Vec<String> = Vec::new();
    loop {
        let event = events.next_event().expect("an event");
        let value = event["value"].as_str().unwrap_or_default().to_owned();
        match event["key"].as_str() {
            Some("config/end") => return values,
            Some("config/color") if values.last() != Some(&value) => values.push(value),
            _ => {}
        }
    }
}

/// A running `tidings set --owner` command that waits for the owner's response.
struct PendingChangeRequest(Process);

impl PendingChangeRequest {
    fn spawn(requester: &Agent, value: &str) -> Self {
        let mut command = tidings_command();
        command.args(["set", "config/color", value, "--owner", "owner", "--wait", "30s", "-o", "json"]);
        command
            .args(["--api", &requester.api_address.to_string()])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Self(Process::spawn(&mut command))
    }

    /// Waits for the command, asserts that the owner granted the request, and returns the JSON result.
    fn wait_for_grant(self) -> Value {
        let output: CommandOutput = self.0.wait_with_output().into();
        assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
        serde_json::from_str(&output.stdout).expect("JSON")
    }
}
