//! Tests that `/openapi.json` describes what the agent really does: its routes, parameters, responses and
//! errors.

mod schema_validator;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, HttpResponse, http_request, run_tidings};
use crate::http::event_stream::EventStream;
use schema_validator::OpenApiDocument;

/// An HTTP client that validates each request and response against the OpenAPI document.
struct OpenApiValidatingClient {
    document: OpenApiDocument,
    /// The IDs of the operations that have returned status 200 so far.
    covered_operations: BTreeSet<String>,
}

impl OpenApiValidatingClient {
    fn new(agent: &Agent) -> Self {
        Self {
            document: OpenApiDocument(agent.get_json("/openapi.json")),
            covered_operations: BTreeSet::new(),
        }
    }

    /// Sends `request` (a method and a path), and asserts that the response has `status` and matches the
    /// document.
    #[track_caller]
    fn request(&mut self, agent: &Agent, status: u16, request: &str, body: &[u8]) -> HttpResponse {
        self.request_with_headers(agent, status, request, &[&format!("Host: {}", agent.api_address)], body)
    }

    #[track_caller]
    fn request_with_headers(
        &mut self,
        agent: &Agent,
        status: u16,
        request: &str,
        headers: &[&str],
        body: &[u8],
    ) -> HttpResponse {
        let response = http_request(agent.api_address, &format!("{request} HTTP/1.1"), headers, body);
        assert_eq!(response.status, status, "{request}: {}", response.body);
        let (content, operation_id) = self.documented_response_content(request, status);
        let Some(content) = content else {
            assert_eq!(response.body, "", "{request}");
            return response;
        };
        let content_type =
            response.headers.split("content-type: ").nth(1).and_then(|rest| rest.split([';', '\r']).next());
        let media_type = &content[content_type.expect("a type")];
        assert!(media_type.is_object(), "{request}: {content_type:?} is not described");
        if content_type.is_some_and(|content_type| content_type.ends_with("json")) {
            let validation = self.document.validate(&media_type["schema"], &response.json());
            assert_eq!(validation, Ok(()), "{request}: {}", response.body);
        }
        if status == 200 {
            self.covered_operations.insert(operation_id);
        } else {
            let body = response.json();
            let examples = media_type["examples"].as_object().expect("the problems").values();
            let is_documented =
                examples.map(|example| &self.document.resolve_ref(example)["value"]).any(|example| {
                    ["type", "title", "status"].into_iter().all(|field| example[field] == body[field])
                });
            assert!(is_documented, "{request}: {body} is not described");
        }
        response
    }

    /// Returns the documented `content` of the response with `status`, if it has a body, and the operation's
    /// ID. Panics if the status or a query parameter is undocumented.
    #[track_caller]
    fn documented_response_content(&self, request: &str, status: u16) -> (Option<Value>, String) {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let operation = self.document.operation(method, path);
        let parameters = operation["parameters"].as_array().expect("a list");
        for name in query.split('&').filter_map(|pair| pair.split('=').next()).filter(|name| !name.is_empty())
        {
            assert!(
                parameters.iter().any(|parameter| parameter["name"] == name && parameter["in"] == "query"),
                "{request}: {name}"
            );
        }
        let response = &operation["responses"][status.to_string()];
        assert!(response.is_object(), "{request}: {status} is not described");
        (response.get("content").cloned(), operation["operationId"].as_str().expect("text").to_owned())
    }

    /// Opens an event stream, and reads and validates its first `count` events. Returns the stream and those
    /// events.
    fn read_events(&mut self, agent: &Agent, path: &str, count: usize) -> (EventStream, Vec<Value>) {
        let mut stream = EventStream::open_route(agent.api_address, path, None);
        let (content, operation_id) = self.documented_response_content(&format!("GET {path}"), 200);
        let schema = &content.expect("there is one")["text/event-stream"]["schema"];
        let events: Vec<_> = (0..count).map(|_| stream.next_event().expect("an event")).collect();
        for event in &events {
            assert_eq!(self.document.validate(schema, event), Ok(()), "{path}: {event}");
        }
        self.covered_operations.insert(operation_id);
        (stream, events)
    }
}

/// Starts an agent that encrypts gossip with `key`, which is written to its own key file.
fn start_encrypted_agent(name: &str, dir: &TempDir, key: &str, seed: Option<&Agent>) -> Agent {
    let key_file = dir.path().join(name);
    fs::write(&key_file, key).expect("the file is written");
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
    let args = ["--key-file", key_file.to_str().expect("a path in UTF-8")];
    match seed {
        Some(seed) => Agent::start_with_seed(name, seed, &args),
        None => Agent::start(name, &args),
    }
}

#[test]
fn responses_of_every_route_match_the_openapi_document() {
    let dir = TempDir::new().expect("a directory");
    let keys = [(); 2].map(|()| run_tidings(&["keyring", "generate"]).stdout);
    let mut ann = start_encrypted_agent("ann", &dir, &keys[0], None);
    let bob = start_encrypted_agent("bob", &dir, &keys[0], Some(&ann));
    ann.wait_for_live_members(2);
    bob.wait_for_live_members(2);
    let mut client = OpenApiValidatingClient::new(&ann);
    exercise_key_routes(&mut client, &ann);
    exercise_counter_routes(&mut client, &ann);
    exercise_topic_routes(&mut client, &ann);
    exercise_service_routes(&mut client, &ann);
    exercise_keyring_routes(&mut client, &ann, &keys[1]);
    let join_request = json!({"addresses": [ann.gossip_address, bob.gossip_address]}).to_string();
    client.request(&ann, 200, "POST /v1/join", join_request.as_bytes());
    client.request(&ann, 400, "POST /v1/join", b"{}");
    client.request(&ann, 200, "POST /v1/reload", b"");
    client.request(&ann, 409, "POST /v1/restart", b"");
    let data_dir = TempDir::new().unwrap();
    let durable = Agent::start("durable", &["--data-dir", data_dir.path().to_str().unwrap()]);
    client.request(&durable, 200, "POST /v1/restart", b"");
    exercise_member_routes(&mut client, &ann, bob);
    for path in ["/", "/openapi.json", "/v1/status", "/metrics", "/livez", "/readyz"] {
        client.request(&ann, 200, &format!("GET {path}"), b"");
    }
    let host = format!("Host: {}", ann.api_address);
    let accept_openmetrics = "Accept: application/openmetrics-text";
    client.request_with_headers(&ann, 200, "GET /metrics", &[&host, accept_openmetrics], b"");
    client.request_with_headers(&ann, 421, "GET /v1/status", &["Host: other.example"], b"");
    client.request_with_headers(&ann, 403, "POST /v1/leave", &[&host, "Origin: http://other.example"], b"");
    client.request(&ann, 200, "POST /v1/leave", b"");
    ann.wait_for_exit();
    let operation_ids =
        client.document.operations().map(|(_, _, operation)| operation["operationId"].as_str());
    let operation_ids: BTreeSet<_> = operation_ids.map(|id| id.expect("text").to_owned()).collect();
    assert_eq!(client.covered_operations, operation_ids, "each route was asked");
}

fn exercise_key_routes(client: &mut OpenApiValidatingClient, ann: &Agent) {
    let host = format!("Host: {}", ann.api_address);
    client.request(ann, 200, "PUT /v1/kv/@self/a%2Fb?ttl=1h&ephemeral=true&wait=1s", b"text");
    let response = client.request(ann, 200, "PUT /v1/kv/@self/raw", b"\xff");
    let etag = response.headers.split("etag: ").nth(1).and_then(|rest| rest.lines().next()).expect("a tag");
    client.request(ann, 200, "GET /v1/kv/@self/a%2Fb", b"");
    client.request(ann, 200, "GET /v1/kv/ann/raw", b"");
    client.request_with_headers(
        ann,
        304,
        "GET /v1/kv/ann/raw",
        &[&host, &format!("If-None-Match: {etag}")],
        b"",
    );
    client.request(ann, 200, "GET /v1/kv/ann/a%2Fb?raw=true&wait=1s", b"");
    client.request(ann, 200, "PUT /v1/shared/a%2Fb?flags=1", b"text");
    client.request(ann, 200, "GET /v1/shared/a%2Fb", b"");
    client.request(ann, 200, "POST /v1/shared", br#"{"keys": [{"key": "a", "value": "text"}]}"#);
    client.request(
        ann,
        200,
        "POST /v1/shared?dry_run&prune=a/",
        br#"{"keys": [{"key": "a/b", "value": ""}]}"#,
    );
    client.request(ann, 200, "GET /v1/shared?prefix=a", b"");
    client.request(ann, 200, "GET /v1/spread?prefix=a", b"");
    client.request(ann, 200, "GET /v1/shared?separator=/&limit=2", b"");
    client.request(ann, 200, "DELETE /v1/shared?prefix=b/", b"");
    client.request(ann, 200, "DELETE /v1/shared/a%2Fb", b"");
    client.request(ann, 404, "GET /v1/shared/a%2Fb", b"");
    client.request(ann, 200, "GET /v1/kv", b"");
    client.request(ann, 200, "GET /v1/kv?owner=bob&prefix=a&live=true", b"");
    client.request(ann, 200, "POST /v1/trace/traced?wait=2s", b"v");
    client.read_events(ann, "/v1/events?prefix=raw", 4);
    client.request_with_headers(ann, 412, "PUT /v1/kv/@self/raw", &[&host, "If-None-Match: *"], b"v");
    client.request(ann, 403, "PUT /v1/kv/bob/k?wait=20s", b"v");
    client.request(ann, 413, "PUT /v1/kv/@self/k", &vec![b'v'; 70_000]);
    client.request(ann, 400, "PUT /v1/kv/@self/a%0Ab", b"v");
    client.request(ann, 400, "DELETE /v1/kv/@self/raw?wait=soon", b"");
    client.request(ann, 400, "POST /v1/trace/a%0Ab", b"v");
    client.request(ann, 404, "GET /v1/kv/@self/nix", b"");
    client.request(ann, 404, "GET /v1/kv/nobody/k", b"");
    client.request(ann, 404, "GET /v1/kv?owner=nobody", b"");
    client.request(ann, 200, "DELETE /v1/kv/@self/raw", b"");
    client.request(ann, 404, "DELETE /v1/kv/@self/raw", b"");
}

fn exercise_counter_routes(client: &mut OpenApiValidatingClient, ann: &Agent) {
    client.request(ann, 200, "POST /v1/counters/a%2Fb?ttl=1h&amount=5&limit=5", b"");
    client.request(ann, 429, "POST /v1/counters/a%2Fb?ttl=1h&limit=5", b"");
    client.request(ann, 400, "POST /v1/counters/a%2Fb", b"");
    client.request(ann, 200, "GET /v1/counters/a%2Fb", b"");
    client.request(ann, 200, "DELETE /v1/counters/a%2Fb", b"");
    for parameter in client.document.operation("POST", "/v1/counters/a")["parameters"].as_array().unwrap() {
        let is_required = parameter["name"] == "key" || parameter["name"] == "ttl";
        assert_eq!(parameter["required"] == true, is_required, "{parameter}");
    }
}

fn exercise_topic_routes(client: &mut OpenApiValidatingClient, ann: &Agent) {
    client.request(ann, 200, "POST /v1/topics/news", b"text");
    client.request(ann, 200, "POST /v1/topics/news", b"\xff");
    client.request(ann, 200, "GET /v1/topics", b"");
    let (mut stream, _) = client.read_events(ann, "/v1/topics/news?since=1m&answer=true", 2);
    std::thread::scope(|scope| {
        let query = scope.spawn(|| ann.request("POST", "/v1/topics/news/query?wait=1m", b"how?"));
        let event = stream.next_event().expect("a query");
        let (content, _) = client.documented_response_content("GET /v1/topics/news", 200);
        let schema = &content.expect("there is one")["text/event-stream"]["schema"];
        assert_eq!(client.document.validate(schema, &event), Ok(()), "{event}");
        let id = event["query"].as_str().expect("text");
        client.request(ann, 200, &format!("POST /v1/topics/news/answers/{id}"), b"so");
        let response = query.join().expect("it was answered").json();
        assert_eq!(response["answers"], json!([{"node": "ann", "value": "so"}]));
    });
    drop(stream);
    client.request(ann, 200, "POST /v1/topics/nobody/query?wait=1s", b"how?");
    client.request(ann, 410, "POST /v1/topics/news/answers/0123456789abcdef-0", b"so");
    client.request(ann, 400, "GET /v1/topics/news?since=soon", b"");
    client.request(ann, 413, "POST /v1/topics/news", &vec![b'v'; 70_000]);
}

fn exercise_service_routes(client: &mut OpenApiValidatingClient, ann: &Agent) {
    let host = format!("Host: {}", ann.api_address);
    let instance = json!({
        "name": "web", "id": "1", "address": "127.0.0.1:8080", "port": 8080, "tags": {"version": "2"}, "weight": 2,
        "zone": "a", "health": "passing", "check": "ttl:1h",
    });
    let schema =
        client.document.operation("PUT", "/v1/services/web/1")["requestBody"]["content"]["application/json"]
            ["schema"]
            .clone();
    assert_eq!(client.document.validate(&schema, &instance), Ok(()));
    client.request(ann, 200, "PUT /v1/services/web/1", instance.to_string().as_bytes());
    client.request(ann, 200, "PUT /v1/services/web/1", b"");
    client.request(ann, 200, "GET /v1/services/web/1", b"");
    client.request(ann, 200, "PUT /v1/services/web/1/load", b"3");
    let response = client.request(ann, 200, "GET /v1/services?live=true&tag=version=2&node=@self", b"");
    assert_eq!(response.json()[0]["id"], "1");
    let etag = response.headers.split("etag: ").nth(1).and_then(|rest| rest.lines().next()).expect("a tag");
    client.request_with_headers(
        ann,
        304,
        "GET /v1/services/web?wait=1ms",
        &[&host, &format!("If-None-Match: {etag}")],
        b"",
    );
    client.request(ann, 200, "GET /v1/services/web", b"");
    client.request(ann, 200, "GET /v1/services/web?checks=true", b"");
    client.request(ann, 200, "GET /v1/services/web/pick?by=random&tag=version=2&node=@self", b"");
    client.request(ann, 200, "GET /v1/route/user%2F7?n=2", b"");
    client.request(ann, 200, "GET /v1/route/user%2F7?service=web&live=true", b"");
    client.request(ann, 200, "GET /v1/sd/prometheus", b"");
    client.request(ann, 200, "GET /v1/sd/prometheus?service=web", b"");
    client.request(ann, 200, "POST /v1/services/web/1/drain?wait=5s", b"");
    client.request(ann, 400, "POST /v1/services/web/1/drain?wait=5", b"");
    client.request(ann, 404, "POST /v1/services/web/2/drain", b"");
    client.request(ann, 200, "PUT /v1/maintenance?reason=reboot", b"on");
    client.request(ann, 200, "GET /v1/maintenance", b"");
    client.request(ann, 400, "PUT /v1/maintenance", b"");
    client.request(ann, 200, "PUT /v1/maintenance", b"off");
    client.request(ann, 200, "PUT /v1/services/web/1/maintenance", b"on");
    client.request(ann, 503, "GET /v1/services/web/pick", b"");
    client.request(ann, 200, "DELETE /v1/services/web/1", b"");
    client.request(ann, 404, "DELETE /v1/services/web/1", b"");
    client.request(ann, 404, "GET /v1/route/k?service=web", b"");
    client.request(ann, 400, "PUT /v1/services/web/1", b"{}");
    client.request(ann, 400, "GET /v1/services/%20", b"");
    client.request(ann, 400, "GET /v1/services/%ff", b"");
    client.request(ann, 400, "GET /v1/services?live=perhaps", b"");
}

fn exercise_keyring_routes(client: &mut OpenApiValidatingClient, ann: &Agent, new_key: &str) {
    let keyrings = client.request(ann, 200, "GET /v1/keyring", b"").json();
    let old_fingerprint = keyrings[0]["keys"][0].as_str().expect("a fingerprint").to_owned();
    client.request(ann, 403, "PUT /v1/keyring", new_key.as_bytes());
    let old_key = fs::read_to_string(keyrings[0]["key_file"].as_str().expect("a path")).expect("a key");
    let mut change = |key: &str, status, request: &str, body: &[u8]| {
        let headers = ["Host: localhost", &format!("Tidings-Key: {}", key.trim())];
        client.request_with_headers(ann, status, request, &headers, body)
    };
    let keyrings = change(&old_key, 200, "PUT /v1/keyring", new_key.as_bytes()).json();
    let new_fingerprint = keyrings[0]["keys"][1].as_str().expect("a fingerprint").to_owned();
    let wait_for_keyrings = |keys: &[&str]| {
        let keys = json!(keys);
        ann.poll_json_until("/v1/keyring", |keyrings| (0..2).all(|node| keyrings[node]["keys"] == keys));
    };
    wait_for_keyrings(&[&old_fingerprint, &new_fingerprint]);
    change(new_key, 200, &format!("PUT /v1/keyring/{new_fingerprint}?force=false"), b"");
    wait_for_keyrings(&[&new_fingerprint, &old_fingerprint]);
    change(new_key, 200, &format!("DELETE /v1/keyring/{old_fingerprint}"), b"");
    change(new_key, 409, "PUT /v1/keyring/00000000", b"");
    change(new_key, 404, "PUT /v1/keyring/00000000?force=true", b"");
    change(new_key, 400, "PUT /v1/keyring", b"no key");
    change(new_key, 400, &format!("PUT /v1/keyring/{new_fingerprint}?force=perhaps"), b"");
}

fn exercise_member_routes(client: &mut OpenApiValidatingClient, ann: &Agent, mut bob: Agent) {
    for path in [
        "/v1/members",
        "/v1/members/bob",
        "/v1/members/bob/history",
        "/v1/views",
        "/v1/exchanges",
        "/v1/timeline?since=2h",
    ] {
        client.request(ann, 200, &format!("GET {path}"), b"");
    }
    client.request(ann, 409, "DELETE /v1/members/bob", b"");
    client.request(ann, 404, "GET /v1/members/nobody", b"");
    client.request(ann, 404, "GET /v1/members/nobody/history", b"");
    client.request(ann, 400, "GET /v1/members?all=perhaps", b"");
    client.request(ann, 400, "GET /v1/timeline?since=25h", b"");
    client.request(&bob, 200, "POST /v1/leave", b"");
    bob.wait_for_exit();
    ann.poll_json_until("/v1/members/bob", |member| member["state"] == "departed");
    client.request(ann, 200, "GET /v1/members", b"");
    client.request(ann, 200, "GET /v1/kv", b"");
    client.request(ann, 200, "DELETE /v1/members/bob", b"");
    let members = client.request(ann, 200, "GET /v1/members?all=true", b"").json();
    assert_eq!(members[1]["state"], "forgotten");
}

#[test]
fn token_requirements_match_the_openapi_document() {
    let dir = TempDir::new().expect("a directory");
    let token_file = dir.path().join("token");
    fs::write(&token_file, "0123456789abcdef").expect("the file is written");
    fs::set_permissions(&token_file, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
    let token_file = token_file.to_str().expect("a path in UTF-8");
    let agent = Agent::start("ann", &["--api-token-file", token_file, "--api-token-for", "all"]);
    // The document itself can be fetched without a token.
    let mut client = OpenApiValidatingClient::new(&agent);
    let requests: Vec<_> = client
        .document
        .operations()
        .map(|(method, path, operation)| {
            (format!("{} {path}", method.to_uppercase()), operation["security"] == json!([]))
        })
        .collect();
    for (request, is_public) in requests {
        client.request(&agent, if is_public { 200 } else { 401 }, &request.replace(['{', '}'], ""), b"");
    }
}

#[test]
fn openapi_and_the_router_list_the_same_methods() {
    let agent = Agent::start("ann", &[]);
    let document = OpenApiDocument(agent.get_json("/openapi.json"));
    for path in document.0["paths"].as_object().expect("an object").keys() {
        let response = agent.request("PATCH", &path.replace(['{', '}'], ""), b"");
        response.assert_problem_json(405, "no-such-method");
        let allowed =
            response.headers.split("allow: ").nth(1).and_then(|rest| rest.lines().next()).expect("a list");
        let allowed: BTreeSet<_> = allowed.split(',').filter(|method| *method != "head").collect();
        let methods = document
            .operations()
            .filter(|(_, operation_path, _)| operation_path == path)
            .map(|(method, _, _)| method);
        // `/pick` is served by the route of a single instance, which allows more methods.
        if !path.ends_with("/pick") {
            assert_eq!(methods.collect::<BTreeSet<_>>(), allowed, "{path}");
        }
    }
}

/// Checks the rules of OpenAPI 3.0 that tools such as client generators rely on.
#[test]
fn openapi_document_is_well_formed() {
    let agent = Agent::start("ann", &[]);
    let document = OpenApiDocument(agent.get_json("/openapi.json"));
    assert_eq!(document.0["openapi"], "3.0.3");
    let mut ids = BTreeSet::new();
    for (method, path, operation) in document.operations() {
        assert!(
            ids.insert(operation["operationId"].as_str().expect("text")),
            "{method} {path}: the name is taken"
        );
        let parameters = operation["parameters"].as_array().expect("a list");
        let parameter_names = |location: &str| {
            let matching = parameters.iter().filter(|parameter| parameter["in"] == location);
            matching.map(|parameter| parameter["name"].as_str().expect("text")).collect::<Vec<_>>()
        };
        let path_placeholders: Vec<_> =
            path.split('{').skip(1).filter_map(|rest| rest.split('}').next()).collect();
        assert_eq!(parameter_names("path"), path_placeholders);
        assert!(
            parameters.iter().all(|parameter| parameter["schema"]["type"].is_string()),
            "{method} {path}: {parameters:?}"
        );
        for response in operation["responses"].as_object().expect("an object").values() {
            assert!(response["description"].as_str().is_some_and(|text| !text.is_empty()), "{method} {path}");
        }
    }
    assert_references_resolve(&document, &document.0);
}

/// Asserts that every `$ref` in `value` resolves and has no sibling fields.
fn assert_references_resolve(document: &OpenApiDocument, value: &Value) {
    match value {
        Value::Object(fields) => {
            document.resolve_ref(value);
            assert!(
                fields.get("$ref").is_none() || fields.len() == 1,
                "what stands beside a reference is lost: {value}"
            );
            for field in fields.values() {
                assert_references_resolve(document, field);
            }
        }
        Value::Array(items) => {
            for item in items {
                assert_references_resolve(document, item);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
