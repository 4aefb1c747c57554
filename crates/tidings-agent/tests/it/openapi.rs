//! `/openapi.json` says what agents do.

mod document;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::events::Events;
use crate::harness::{Agent, Answer, http, run};
use crate::openapi::document::Document;

/// Asks agents, and holds each answer against the document.
struct Reader {
    document: Document,
    /// The operations that were answered as asked.
    done: BTreeSet<String>,
}

impl Reader {
    fn new(agent: &Agent) -> Self {
        Self { document: Document(agent.fetch("/openapi.json")), done: BTreeSet::new() }
    }

    /// Asks for what must be answered with `status`.
    #[track_caller]
    fn ask(&mut self, agent: &Agent, status: u16, request: &str, body: &[u8]) -> Answer {
        self.ask_with(agent, status, request, &[&format!("Host: {}", agent.api)], body)
    }

    #[track_caller]
    fn ask_with(
        &mut self,
        agent: &Agent,
        status: u16,
        request: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Answer {
        let answer = http(agent.api, &format!("{request} HTTP/1.1"), headers, body);
        assert_eq!(answer.status, status, "{request}: {}", answer.body);
        let (content, operation) = self.content(request, status);
        let Some(content) = content else {
            assert_eq!(answer.body, "", "{request}");
            return answer;
        };
        let kind = answer.head.split("content-type: ").nth(1).and_then(|rest| rest.split([';', '\r']).next());
        let form = &content[kind.expect("a type")];
        assert!(form.is_object(), "{request}: {kind:?} is not described");
        if kind.is_some_and(|kind| kind.ends_with("json")) {
            let checked = self.document.check(&form["schema"], &answer.json());
            assert_eq!(checked, Ok(()), "{request}: {}", answer.body);
        }
        if status == 200 {
            self.done.insert(operation);
        } else {
            let body = answer.json();
            let known = form["examples"].as_object().expect("the problems").values();
            let is_known = known
                .map(|one| &self.document.follow(one)["value"])
                .any(|one| ["type", "title", "status"].into_iter().all(|field| one[field] == body[field]));
            assert!(is_known, "{request}: {body} is not described");
        }
        answer
    }

    /// What is said of an answer with `status`, and the name of the operation.
    #[track_caller]
    fn content(&self, request: &str, status: u16) -> (Option<Value>, String) {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let operation = self.document.operation(method, path);
        let parameters = operation["parameters"].as_array().expect("a list");
        for name in query.split('&').filter_map(|pair| pair.split('=').next()).filter(|name| !name.is_empty())
        {
            assert!(
                parameters.iter().any(|one| one["name"] == name && one["in"] == "query"),
                "{request}: {name}"
            );
        }
        let answer = &operation["responses"][status.to_string()];
        assert!(answer.is_object(), "{request}: {status} is not described");
        (answer.get("content").cloned(), operation["operationId"].as_str().expect("text").to_owned())
    }

    /// Reads the first events of a stream.
    fn read(&mut self, agent: &Agent, path: &str, number: usize) -> (Events, Vec<Value>) {
        let mut events = Events::by(agent.api, path, None);
        let (content, operation) = self.content(&format!("GET {path}"), 200);
        let schema = &content.expect("there is one")["text/event-stream"]["schema"];
        let all: Vec<_> = (0..number).map(|_| events.next().expect("an event")).collect();
        for event in &all {
            assert_eq!(self.document.check(schema, event), Ok(()), "{path}: {event}");
        }
        self.done.insert(operation);
        (events, all)
    }
}

/// An agent with a key of its own for what goes between nodes.
fn with_keys(name: &str, dir: &TempDir, key: &str, seed: Option<&Agent>) -> Agent {
    let file = dir.path().join(name);
    fs::write(&file, key).expect("the directory takes a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it is ours");
    let args = ["--key-file", file.to_str().expect("a path in UTF-8")];
    seed.map_or_else(|| Agent::start(name, &args), |seed| Agent::join(name, seed, &args))
}

#[test]
fn answers_are_as_described() {
    let dir = TempDir::new().expect("a directory");
    let keys = [(); 2].map(|()| run(&["keyring", "generate"]).out);
    let mut ann = with_keys("ann", &dir, &keys[0], None);
    let bob = with_keys("bob", &dir, &keys[0], Some(&ann));
    ann.wait_for_members(2);
    bob.wait_for_members(2);
    let mut reader = Reader::new(&ann);
    ask_about_keys(&mut reader, &ann);
    ask_about_messages(&mut reader, &ann);
    ask_about_services(&mut reader, &ann);
    ask_about_encryption(&mut reader, &ann, &keys[1]);
    ask_about_nodes(&mut reader, &ann, bob);
    for path in ["/", "/openapi.json", "/v1/status", "/metrics", "/livez", "/readyz"] {
        reader.ask(&ann, 200, &format!("GET {path}"), b"");
    }
    let host = format!("Host: {}", ann.api);
    let open = "Accept: application/openmetrics-text";
    reader.ask_with(&ann, 200, "GET /metrics", &[&host, open], b"");
    reader.ask_with(&ann, 421, "GET /v1/status", &["Host: other.example"], b"");
    reader.ask_with(&ann, 403, "POST /v1/leave", &[&host, "Origin: http://other.example"], b"");
    reader.ask(&ann, 200, "POST /v1/leave", b"");
    ann.ended();
    let all = reader.document.operations().map(|(_, _, operation)| operation["operationId"].as_str());
    let all: BTreeSet<_> = all.map(|id| id.expect("text").to_owned()).collect();
    assert_eq!(reader.done, all, "each route was asked");
}

fn ask_about_keys(reader: &mut Reader, ann: &Agent) {
    let host = format!("Host: {}", ann.api);
    reader.ask(ann, 200, "PUT /v1/kv/@self/a%2Fb?ttl=1h&ephemeral=true&wait=1s", b"text");
    let answer = reader.ask(ann, 200, "PUT /v1/kv/@self/raw", b"\xff");
    let tag = answer.head.split("etag: ").nth(1).and_then(|rest| rest.lines().next()).expect("a tag");
    reader.ask(ann, 200, "GET /v1/kv/@self/a%2Fb", b"");
    reader.ask(ann, 200, "GET /v1/kv/ann/raw", b"");
    reader.ask_with(ann, 304, "GET /v1/kv/ann/raw", &[&host, &format!("If-None-Match: {tag}")], b"");
    reader.ask(ann, 200, "GET /v1/kv/ann/a%2Fb?raw=true&wait=1s", b"");
    reader.ask(ann, 200, "GET /v1/kv", b"");
    reader.ask(ann, 200, "GET /v1/kv?owner=bob&prefix=a&live=true", b"");
    reader.ask(ann, 200, "POST /v1/trace/traced?wait=2s", b"v");
    reader.read(ann, "/v1/events?prefix=raw", 4);
    reader.ask_with(ann, 412, "PUT /v1/kv/@self/raw", &[&host, "If-None-Match: *"], b"v");
    reader.ask(ann, 403, "PUT /v1/kv/bob/k?wait=20s", b"v");
    reader.ask(ann, 413, "PUT /v1/kv/@self/k", &vec![b'v'; 70_000]);
    reader.ask(ann, 400, "PUT /v1/kv/@self/a%0Ab", b"v");
    reader.ask(ann, 400, "DELETE /v1/kv/@self/raw?wait=soon", b"");
    reader.ask(ann, 400, "POST /v1/trace/a%0Ab", b"v");
    reader.ask(ann, 404, "GET /v1/kv/@self/nix", b"");
    reader.ask(ann, 404, "GET /v1/kv/nobody/k", b"");
    reader.ask(ann, 404, "GET /v1/kv?owner=nobody", b"");
    reader.ask(ann, 200, "DELETE /v1/kv/@self/raw", b"");
    reader.ask(ann, 404, "DELETE /v1/kv/@self/raw", b"");
}

fn ask_about_messages(reader: &mut Reader, ann: &Agent) {
    reader.ask(ann, 200, "POST /v1/topics/news", b"text");
    reader.ask(ann, 200, "POST /v1/topics/news", b"\xff");
    reader.ask(ann, 200, "GET /v1/topics", b"");
    let (mut events, _) = reader.read(ann, "/v1/topics/news?since=1m&answer=true", 2);
    std::thread::scope(|scope| {
        let query = scope.spawn(|| ann.http("POST", "/v1/topics/news/query?wait=1m", b"how?"));
        let event = events.next().expect("a query");
        let (content, _) = reader.content("GET /v1/topics/news", 200);
        let schema = &content.expect("there is one")["text/event-stream"]["schema"];
        assert_eq!(reader.document.check(schema, &event), Ok(()), "{event}");
        let id = event["query"].as_str().expect("text");
        reader.ask(ann, 200, &format!("POST /v1/topics/news/answers/{id}"), b"so");
        let answer = query.join().expect("it was answered").json();
        assert_eq!(answer["answers"], json!([{"node": "ann", "value": "so"}]));
    });
    drop(events);
    reader.ask(ann, 200, "POST /v1/topics/nobody/query?wait=1s", b"how?");
    reader.ask(ann, 410, "POST /v1/topics/news/answers/0123456789abcdef-0", b"so");
    reader.ask(ann, 400, "GET /v1/topics/news?since=soon", b"");
    reader.ask(ann, 413, "POST /v1/topics/news", &vec![b'v'; 70_000]);
}

fn ask_about_services(reader: &mut Reader, ann: &Agent) {
    let host = format!("Host: {}", ann.api);
    let instance = json!({
        "name": "web", "id": "1", "address": "127.0.0.1:8080", "port": 8080, "tags": {"version": "2"}, "weight": 2,
        "zone": "a", "health": "passing", "check": "ttl:1h",
    });
    let schema =
        reader.document.operation("PUT", "/v1/services/web/1")["requestBody"]["content"]["application/json"]
            ["schema"]
            .clone();
    assert_eq!(reader.document.check(&schema, &instance), Ok(()));
    reader.ask(ann, 200, "PUT /v1/services/web/1", instance.to_string().as_bytes());
    reader.ask(ann, 200, "PUT /v1/services/web/1", b"");
    reader.ask(ann, 200, "GET /v1/services/web/1", b"");
    reader.ask(ann, 200, "PUT /v1/services/web/1/load", b"3");
    let answer = reader.ask(ann, 200, "GET /v1/services?live=true&tag=version=2&node=@self", b"");
    assert_eq!(answer.json()[0]["id"], "1");
    let tag = answer.head.split("etag: ").nth(1).and_then(|rest| rest.lines().next()).expect("a tag");
    reader.ask_with(
        ann,
        304,
        "GET /v1/services/web?wait=1ms",
        &[&host, &format!("If-None-Match: {tag}")],
        b"",
    );
    reader.ask(ann, 200, "GET /v1/services/web", b"");
    reader.ask(ann, 200, "GET /v1/services/web?checks=true", b"");
    reader.ask(ann, 200, "GET /v1/services/web/pick?by=random&tag=version=2&node=@self", b"");
    reader.ask(ann, 200, "GET /v1/route/user%2F7?n=2", b"");
    reader.ask(ann, 200, "GET /v1/route/user%2F7?service=web&live=true", b"");
    reader.ask(ann, 200, "GET /v1/sd/prometheus", b"");
    reader.ask(ann, 200, "GET /v1/sd/prometheus?service=web", b"");
    reader.ask(ann, 200, "POST /v1/services/web/1/drain?wait=5s", b"");
    reader.ask(ann, 400, "POST /v1/services/web/1/drain?wait=5", b"");
    reader.ask(ann, 404, "POST /v1/services/web/2/drain", b"");
    reader.ask(ann, 200, "PUT /v1/services/web/1/maintenance", b"on");
    reader.ask(ann, 503, "GET /v1/services/web/pick", b"");
    reader.ask(ann, 200, "DELETE /v1/services/web/1", b"");
    reader.ask(ann, 404, "DELETE /v1/services/web/1", b"");
    reader.ask(ann, 404, "GET /v1/route/k?service=web", b"");
    reader.ask(ann, 400, "PUT /v1/services/web/1", b"{}");
    reader.ask(ann, 400, "GET /v1/services/a_b", b"");
    reader.ask(ann, 400, "GET /v1/services/%ff", b"");
    reader.ask(ann, 400, "GET /v1/services?live=perhaps", b"");
}

fn ask_about_encryption(reader: &mut Reader, ann: &Agent, new: &str) {
    let answer = reader.ask(ann, 200, "GET /v1/keyring", b"").json();
    let old = answer[0]["keys"][0].as_str().expect("a fingerprint").to_owned();
    let answer = reader.ask(ann, 200, "PUT /v1/keyring", new.as_bytes()).json();
    let new = answer[0]["keys"][1].as_str().expect("a fingerprint").to_owned();
    let all_have = |keys: &[&str]| {
        let keys = json!(keys);
        ann.fetch_until("/v1/keyring", |all| (0..2).all(|node| all[node]["keys"] == keys));
    };
    all_have(&[&old, &new]);
    reader.ask(ann, 200, &format!("PUT /v1/keyring/{new}?force=false"), b"");
    all_have(&[&new, &old]);
    reader.ask(ann, 200, &format!("DELETE /v1/keyring/{old}"), b"");
    reader.ask(ann, 409, "PUT /v1/keyring/00000000", b"");
    reader.ask(ann, 404, "PUT /v1/keyring/00000000?force=true", b"");
    reader.ask(ann, 400, "PUT /v1/keyring", b"no key");
    reader.ask(ann, 400, &format!("PUT /v1/keyring/{new}?force=perhaps"), b"");
}

fn ask_about_nodes(reader: &mut Reader, ann: &Agent, mut bob: Agent) {
    for path in [
        "/v1/members",
        "/v1/members/bob",
        "/v1/members/bob/history",
        "/v1/views",
        "/v1/exchanges",
        "/v1/timeline?since=2h",
    ] {
        reader.ask(ann, 200, &format!("GET {path}"), b"");
    }
    reader.ask(ann, 409, "DELETE /v1/members/bob", b"");
    reader.ask(ann, 404, "GET /v1/members/nobody", b"");
    reader.ask(ann, 404, "GET /v1/members/nobody/history", b"");
    reader.ask(ann, 400, "GET /v1/members?all=perhaps", b"");
    reader.ask(ann, 400, "GET /v1/timeline?since=25h", b"");
    reader.ask(&bob, 200, "POST /v1/leave", b"");
    bob.ended();
    ann.fetch_until("/v1/members/bob", |bob| bob["state"] == "departed");
    reader.ask(ann, 200, "GET /v1/members", b"");
    reader.ask(ann, 200, "GET /v1/kv", b"");
    reader.ask(ann, 200, "DELETE /v1/members/bob", b"");
    let all = reader.ask(ann, 200, "GET /v1/members?all=true", b"").json();
    assert_eq!(all[1]["state"], "forgotten");
}

#[test]
fn a_token_is_asked_for_as_described() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("token");
    fs::write(&file, "0123456789abcdef").expect("the directory takes a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it is ours");
    let file = file.to_str().expect("a path in UTF-8");
    let agent = Agent::start("ann", &["--api-token-file", file, "--api-token-for", "all"]);
    // The document itself needs none.
    let mut reader = Reader::new(&agent);
    let all: Vec<_> = reader
        .document
        .operations()
        .map(|(method, path, operation)| {
            (format!("{} {path}", method.to_uppercase()), operation["security"] == json!([]))
        })
        .collect();
    for (request, is_free) in all {
        reader.ask(&agent, if is_free { 200 } else { 401 }, &request.replace(['{', '}'], ""), b"");
    }
}

/// The routes in the first cell of a row of the manual. In "`GET`, `PUT /a/b`, `…/c`", both methods are for `/a/b` and for `/a/c`.
fn routes_of(row: &str) -> Vec<String> {
    let cell = row.strip_prefix("| ").and_then(|row| row.split(" | ").next()).unwrap_or_default();
    let mut methods = Vec::new();
    let mut path = String::new();
    let mut all = Vec::new();
    for part in cell.split('`').skip(1).step_by(2) {
        let (method, place) = part.split_at(part.find(['/', '…']).unwrap_or(part.len()));
        if !method.is_empty() {
            // A method after a path begins anew.
            if !std::mem::take(&mut path).is_empty() {
                methods.clear();
            }
            methods.push(method.trim());
        }
        if !place.is_empty() {
            path = match place.strip_prefix('…') {
                Some(end) => format!("{}{end}", path.rsplit_once('/').map_or("", |(folder, _)| folder)),
                None => place.to_owned(),
            };
            all.extend(methods.iter().map(|method| format!("{method} {path}")));
        }
    }
    all
}

#[test]
fn the_document_lists_what_the_agent_and_its_manual_do() {
    let agent = Agent::start("ann", &[]);
    let document = Document(agent.fetch("/openapi.json"));
    let all: BTreeSet<_> =
        document.operations().map(|(method, path, _)| format!("{} {path}", method.to_uppercase())).collect();
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/http.md")).expect("the manual");
    let section = |title: &str| {
        let rest = page.split(&format!("\n## {title}\n")).nth(1).expect("a section");
        rest.split("\n## ").next().unwrap_or_default().to_owned()
    };
    let routes = section("Routes");
    let errors = section("Errors");
    assert_eq!(routes.lines().flat_map(routes_of).collect::<BTreeSet<_>>(), all);
    let cells = errors.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").nth(1));
    let names: BTreeSet<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let problems = document.0["components"]["examples"].as_object().expect("an object").keys();
    assert_eq!(names, problems.map(String::as_str).collect());
    for path in document.0["paths"].as_object().expect("an object").keys() {
        let answer = agent.http("PATCH", &path.replace(['{', '}'], ""), b"");
        answer.is_problem(405, "no-such-method");
        let allowed =
            answer.head.split("allow: ").nth(1).and_then(|rest| rest.lines().next()).expect("a list");
        let allowed: BTreeSet<_> = allowed.split(',').filter(|method| *method != "head").collect();
        let methods = document.operations().filter(|(_, of, _)| of == path).map(|(method, _, _)| method);
        // The choice is answered where instances are, which have more methods.
        if !path.ends_with("/pick") {
            assert_eq!(methods.collect::<BTreeSet<_>>(), allowed, "{path}");
        }
    }
}

/// The rules of OpenAPI 3.0 that a program which reads the document relies on.
#[test]
fn the_document_is_sound() {
    let agent = Agent::start("ann", &[]);
    let document = Document(agent.fetch("/openapi.json"));
    assert_eq!(document.0["openapi"], "3.0.3");
    let mut ids = BTreeSet::new();
    for (method, path, operation) in document.operations() {
        assert!(
            ids.insert(operation["operationId"].as_str().expect("text")),
            "{method} {path}: the name is taken"
        );
        let parameters = operation["parameters"].as_array().expect("a list");
        let named = |place: &str| {
            let of_place = parameters.iter().filter(|one| one["in"] == place);
            of_place.map(|one| one["name"].as_str().expect("text")).collect::<Vec<_>>()
        };
        let in_path: Vec<_> = path.split('{').skip(1).filter_map(|rest| rest.split('}').next()).collect();
        assert_eq!(named("path"), in_path);
        assert!(
            parameters.iter().all(|one| one["schema"]["type"].is_string()),
            "{method} {path}: {parameters:?}"
        );
        for answer in operation["responses"].as_object().expect("an object").values() {
            assert!(answer["description"].as_str().is_some_and(|text| !text.is_empty()), "{method} {path}");
        }
    }
    follow_all(&document, &document.0);
}

/// Follows all references in `value`. Those that lead nowhere fail.
fn follow_all(document: &Document, value: &Value) {
    match value {
        Value::Object(fields) => {
            document.follow(value);
            assert!(
                fields.get("$ref").is_none() || fields.len() == 1,
                "what stands beside a reference is lost: {value}"
            );
            fields.values().for_each(|field| follow_all(document, field));
        }
        Value::Array(all) => all.iter().for_each(|one| follow_all(document, one)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
