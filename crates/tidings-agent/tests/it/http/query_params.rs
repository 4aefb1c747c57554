//! Every query parameter is applied, refused or warned about.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::harness::{Agent, http_request};

/// The parameters of all routes, and some that people guess. No value names what the paths below name.
const PARAMS: &str = "again all answer by=random checks ephemeral force health=failing id=9 key=other live n=1 \
    node=bob owner=bob prefix=other raw reason=other service=other since=1m state=live tag=a=b topic=other \
    ttl=1h wait=1ms zone=west partial passing cas=1 recurse after=0 flags=1 index=0 amount=1 limit=1 unknown=1 \
    dry_run=1 restore=1 stale=1 prune=a search=a separator=a start=a _=1";
/// What `FILTERS` stands for in [`ROUTES`].
const FILTERS: &str = "health id key live node owner passing prefix service since state tag topic zone";

/// Each route, with the parameters that it applies, and those of the others that it refuses. `ALL` stands for
/// everything but the cache buster and Consul's `stale`.
/// Where `cas` is refused, so is `dry_run`, and `unknown` also stands for the
/// parameters that only the shared keys have.
const ROUTES: &str = "
    GET / | |
    GET /openapi.json | |
    GET /metrics | |
    GET /livez | |
    GET /readyz | |
    GET /v1/status | | node owner
    GET /v1/maintenance | | node owner service id
    PUT /v1/maintenance | reason | ALL
    POST /v1/join | | node owner cas
    POST /v1/reload | | node owner cas
    POST /v1/restart | | ALL
    GET /v1/members | all live passing node owner state health zone | FILTERS
    GET /v1/members/{name} | | node owner
    DELETE /v1/members/{name} | | node owner cas live passing state health tag zone
    GET /v1/members/{name}/history | since | FILTERS
    GET /v1/views | | FILTERS
    GET /v1/timeline | since node owner service | FILTERS
    GET /v1/exchanges | | node owner
    POST /v1/trace/{key} | wait ttl ephemeral again | ALL
    GET /v1/kv | partial node owner prefix key live passing state health zone | FILTERS
    GET /v1/kv/{owner}/{key} | wait raw live passing | node owner key prefix recurse
    PUT /v1/kv/{owner}/{key} | wait ttl ephemeral | ALL
    DELETE /v1/kv/{owner}/{key} | wait | ALL
    GET /v1/shared | prefix index wait limit search separator start | FILTERS after
    POST /v1/shared | wait dry_run prune restore stale | ALL
    DELETE /v1/shared | wait prefix | ALL
    GET /v1/spread | prefix | FILTERS cas after flags index amount limit unknown
    GET /v1/shared/{key} | after wait raw | node owner key prefix recurse index
    PUT /v1/shared/{key} | wait flags | ALL
    DELETE /v1/shared/{key} | wait | ALL
    POST /v1/counters/{key} | ttl amount limit | ALL
    GET /v1/counters/{key} | | node owner key prefix raw recurse ttl wait cas after flags index amount limit unknown
    DELETE /v1/counters/{key} | | ALL
    GET /v1/events | partial prefix key node owner | FILTERS
    GET /v1/topics | node owner prefix topic | FILTERS
    GET /v1/topics/{topic} | since answer | FILTERS cas after flags index amount limit unknown
    POST /v1/topics/{topic} | | node owner topic service tag zone cas
    POST /v1/topics/{topic}/query | wait | ALL
    POST /v1/topics/{topic}/answers/{query} | | node owner topic cas
    GET /v1/services | live passing health state service id tag node owner zone wait | FILTERS checks cas after flags index amount limit unknown
    GET /v1/services/{name} | live passing health state id tag node owner zone wait checks | FILTERS cas after flags index amount limit unknown
    GET /v1/route/{key} | n service live passing tag node owner zone | FILTERS cas after flags index amount limit unknown
    GET /v1/sd/prometheus | service live passing health state id tag node owner zone | FILTERS
    GET /v1/services/{name}/pick | by live passing tag node owner zone | FILTERS cas after flags index amount limit unknown
    GET /v1/services/{name}/{id} | | node owner service id
    PUT /v1/services/{name}/{id} | | node owner service id cas
    DELETE /v1/services/{name}/{id} | | node owner service id cas live passing state health tag zone
    PUT /v1/services/{name}/{id}/maintenance | | node owner service id cas live passing state health tag zone
    POST /v1/services/{name}/{id}/drain | wait | ALL
    PUT /v1/services/{name}/{id}/load | | node owner service id cas
    GET /v1/keyring | node owner | FILTERS
    PUT /v1/keyring | | FILTERS cas
    PUT /v1/keyring/{key} | force | FILTERS cas
    DELETE /v1/keyring/{key} | force | FILTERS cas
    POST /v1/leave | | node owner service id cas";

/// Sends a request, and returns the lines of the response, which may be a stream.
fn send(agent: &Agent, request: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(agent.api_address).unwrap();
    stream.write_all(format!("{request} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

/// Only a request that reaches its handler gets the warning about the cache buster `cb`.
fn outcome(agent: &Agent, route: &str, param: &str) -> &'static str {
    let request = format!("{}?{param}&cb=1", route.replace(['{', '}'], ""));
    let head: Vec<_> = send(agent, &request).take_while(|line| !line.is_empty()).collect();
    match head.iter().find_map(|line| line.strip_prefix("tidings-warning: ignored query parameters: ")) {
        Some("cb") => "applied",
        Some(names) if names == format!("{}, cb", name_of(param)) => "ignored",
        None if head[0].contains(" 400 ") => "refused",
        _ => panic!("{request}: {head:?}"),
    }
}

fn name_of(param: &str) -> &str {
    param.split('=').next().unwrap()
}

#[test]
fn every_parameter_is_applied_refused_or_warned_about_on_every_route() {
    let mut agent = Agent::start("ann", &[]);
    let mut untested = BTreeSet::new();
    for (path, methods) in agent.get_json("/openapi.json")["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            untested.insert(format!("{} {path}", method.to_uppercase()));
            for param in
                operation["parameters"].as_array().unwrap().iter().filter(|param| param["in"] == "query")
            {
                assert!(PARAMS.split(' ').any(|known| param["name"] == name_of(known)), "{param}");
            }
        }
    }
    let routes = ROUTES.replace("FILTERS", FILTERS).replace(" cas", " cas dry_run");
    for row in routes.replace(" unknown", " unknown prune restore search separator start").lines().skip(1) {
        let [route, applied, refused] = Vec::from_iter(row.split('|').map(str::trim)).try_into().unwrap();
        assert!(untested.remove(route), "{route}");
        for param in PARAMS.split(' ') {
            let expected = [(applied, "applied"), (refused, "refused")]
                .into_iter()
                .find(|(names, _)| {
                    names.split(' ').any(|name| {
                        name == name_of(param) || name == "ALL" && !["_=1", "stale=1"].contains(&param)
                    })
                })
                .map_or("ignored", |(_, outcome)| outcome);
            assert_eq!(outcome(&agent, route, param), expected, "{route}?{param}");
            if route == "POST /v1/leave" && expected == "ignored" {
                agent = Agent::start("ann", &[]);
            }
        }
    }
    assert_eq!(untested, BTreeSet::new());
}

/// Returns ann, who has a passing and a failing instance. Bob, in another zone, has left.
fn start_with_state() -> Agent {
    let ann = Agent::start("ann", &["--zone", "east"]);
    let bob = Agent::start_with_seed("bob", &ann, &["--zone", "west"]);
    ann.wait_for_live_members(2);
    for agent in [&ann, &bob] {
        agent.run_cli_ok(&["publish", &format!("{}-news", agent.name), "x"]);
        agent.run_cli_ok(&["set", "color", &agent.name]);
        agent.run_cli_ok(&["set", "colors", "all"]);
    }
    bob.run_cli_ok(&["leave"]);
    ann.poll_json_until("/v1/members/bob", |member| member["state"] == "departed");
    for (path, health) in [("db/1", "passing"), ("db/2", "failing"), ("web/3", "passing")] {
        let body = json!({"address": ":80", "health": health}).to_string();
        assert_eq!(ann.request("PUT", &format!("/v1/services/{path}"), body.as_bytes()).status, 200);
    }
    ann
}

#[test]
fn filters_select_what_they_name() {
    let ann = start_with_state();
    for (path, field, expected) in [
        ("services/db?passing", "/id", "1"),
        ("services/db?passing=", "/id", "1"),
        ("services/db?LIVE=True", "/id", "1"),
        ("services/db?live=&ttl=5s&_=1", "/id", "1 2"),
        ("services/db?status=critical", "/id", "2"),
        ("services?service=web&service=web", "/id", "3"),
        ("services?id=2", "/id", "2"),
        ("services?owner=bob", "/id", ""),
        ("sd/prometheus?service=db&health=failing", "/labels/__meta_tidings_id", "2"),
        ("sd/prometheus?service=db&zone=west", "/labels/__meta_tidings_id", ""),
        ("route/a?zone=east", "/name", "ann"),
        ("route/a?zone=west", "/name", ""),
        ("members?state=unreachable", "/name", ""),
        ("members?state=Departed", "/name", "bob"),
        ("members?status=alive&stale", "/name", "ann"),
        ("kv?state=all&keys", "/name", "ann bob"),
        ("members?live", "/name", "ann"),
        ("members?zone=east", "/name", "ann"),
        ("members?name=@self", "/name", "ann"),
        ("kv?node=bob", "/name", "bob"),
        ("kv?state=departed", "/name", "bob"),
        ("kv?zone=east", "/name", "ann"),
        ("kv?key=colors", "/entries/0/key", "colors colors"),
        ("kv?key=color", "/entries/1/key", "null null"),
        ("kv?prefix=color", "/answers", "true false"),
        ("topics?node=ann", "/topic", "ann-news"),
        ("topics?prefix=c", "/topic", ""),
        ("keyring?node=bob", "/node", "bob"),
        ("members/bob/history?since=1ms", "/state", ""),
    ] {
        let items = ann.get_json(&format!("/v1/{path}"));
        let fields = items.as_array().unwrap().iter().map(|item| item.pointer(field).unwrap_or(&Value::Null));
        assert_eq!(
            Vec::from_iter(fields.map(Value::to_string)).join(" ").replace('"', ""),
            expected,
            "{path}"
        );
    }
    for (field, value) in [("node", "bob"), ("service", "web")] {
        let timeline = ann.get_json(&format!("/v1/timeline?{field}={value}"));
        let changes = timeline["changes"].as_array().unwrap();
        assert!(!changes.is_empty() && changes.iter().all(|change| change[field] == value), "{timeline}");
    }
    for (owner, status) in [("ann", 200), ("bob", 404)] {
        assert_eq!(ann.request("GET", &format!("/v1/kv/{owner}/color?live"), b"").status, status);
    }
}

#[test]
fn an_event_stream_filters_its_state_and_its_changes() {
    let ann = start_with_state();
    let mut events = send(&ann, "GET /v1/events?owner=@self&key=color").filter_map(|line| {
        let event: Value = serde_json::from_str(line.strip_prefix("data: ")?).ok()?;
        assert_eq!(event["node"], "ann");
        Some(event.get("value").unwrap_or(&event["type"]).clone())
    });
    assert_eq!(Vec::from_iter(events.by_ref().take(4)), ["joined", "live", "ann", "synced"]);
    ann.run_cli_ok(&["remove", "bob"]);
    ann.run_cli_ok(&["set", "colors", "none"]);
    ann.run_cli_ok(&["set", "color", "red"]);
    assert_eq!(events.next().unwrap(), "red");
}

#[test]
fn a_refusal_names_the_fix_and_changes_nothing() {
    let ann = start_with_state();
    for (method, path, text) in [
        ("DELETE", "services/db/1?node=bob", "the agent of that node"),
        ("DELETE", "services/db/1?id=2", "but the path names"),
        ("DELETE", "services/db/1?dry-run", "cannot apply"),
        ("PUT", "kv/ann/color?tll=5s", "did you mean `ttl`"),
        ("PUT", "maintenance?name=bob", "the agent of that node"),
        ("POST", "reload?host=bob", "the agent of that node"),
        ("PUT", "kv/ann/color?cas=", "cannot apply"),
        ("DELETE", "kv/ann/color?dryRun=All", "cannot apply"),
        ("PUT", "kv/ann/color?prevExist=false", "cannot apply"),
        ("PUT", "kv/ann/color?ttl=5", "invalid query parameter ttl"),
        ("GET", "services?node=ann&owner=bob", "two different values"),
        ("GET", "services?live=perhaps", "use true or false"),
        ("GET", "members?state=dead", "unreachable"),
        ("GET", "route/a?tag=b", "add `service=NAME`"),
    ] {
        let response = ann.request(method, &format!("/v1/{path}"), b"");
        assert!(response.status == 400 && response.body.contains(text), "{path}: {}", response.body);
    }
    assert_eq!(ann.get_json("/v1/kv/@self/color?node=ann")["value"], "ann");
    let response = ann.request("DELETE", "/v1/services/db/1?node=ann&%0D%0Ax=secret", b"");
    assert_eq!(response.status, 200);
    assert!(response.headers.contains("parameters: node, %0d%0ax\r\n"), "{}", response.headers);
}

#[test]
fn a_crashed_node_has_no_passing_instance_and_no_live_key() {
    let ann = Agent::start("ann", &[]);
    let _cid = Agent::start_with_seed("cid", &ann, &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    for agent in [&ann, &bob] {
        agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    }
    ann.wait_for_live_members(3);
    let path = "/v1/kv/bob/service/web/80?live&wait=1h";
    let headers = ann.request("GET", path, b"").headers;
    let etag = headers.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    drop(bob);
    let headers = ["Host: localhost", &format!("If-None-Match: {etag}")];
    assert_eq!(http_request(ann.api_address, &format!("GET {path} HTTP/1.1"), &headers, b"").status, 404);
    ann.poll_json_until("/v1/services/web?health=passing", |list| {
        list[0]["node"] == "ann" && list[1].is_null()
    });
}
