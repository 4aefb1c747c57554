//! Named tokens, each of which may write only what it lists.

use std::fs;
use std::net::SocketAddr;

use tempfile::TempDir;

use crate::harness::{Agent, HttpResponse, http_request, reserve_address, tidings_command, wait_for_log};

/// Each token's name, with its rights. `full` and `read` are the two token files.
const NAMED_TOKENS: [(&str, &str); 7] = [
    ("idle", ""),
    ("deploy", "'shared:prod/'"),
    ("shared", "'shared'"),
    ("messages", "'messages'"),
    ("services", "'services'"),
    ("counters", "'counters'"),
    ("keys", "'keys'"),
];

/// A directory with the tokens, and a configuration that lists them.
pub(super) struct Tokens(pub(super) TempDir);

impl Tokens {
    pub(super) fn new() -> Self {
        let tokens = Self(TempDir::new().unwrap());
        let mut config =
            "data_dir = 'off'\nencryption = 'off'\nlisten = '127.0.0.1:0'\napi = '127.0.0.1:0'\n\
                          interval = '100ms'\napi_token_file = 'full'\napi_read_token_file = 'read'\n"
                .to_owned();
        config.extend(NAMED_TOKENS.map(|(name, rights)| {
            format!("[[token]]\nname = '{name}'\nfile = '{name}'\nwrite = [{rights}]\n")
        }));
        tokens.write("tidings.toml", &config);
        for name in all_names() {
            tokens.write(name, &secret(name));
        }
        tokens
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    /// Starts an agent, which logs to `NAME.log`.
    pub(super) fn start(&self, name: &str, args: &[&str]) -> Agent {
        let log = fs::File::create(self.0.path().join(format!("{name}.log"))).unwrap();
        let mut command = tidings_command();
        command.current_dir(self.0.path()).env("TIDINGS_LOG", "info").stderr(log);
        command.args(["agent", "--name", name, "--config", "tidings.toml"]).args(args);
        Agent::spawn(name, command)
    }
}

fn all_names() -> impl Iterator<Item = &'static str> {
    NAMED_TOKENS.map(|(name, _)| name).into_iter().chain(["read", "full"])
}

fn secret(name: &str) -> String {
    format!("the-secret-of-the-token-{name}")
}

/// Sends a request with the token of this name, or without a token if the name is empty.
pub(super) fn request(server: SocketAddr, token: &str, method_and_path: &str, body: &str) -> HttpResponse {
    let authorization = format!("Authorization: Bearer {}", secret(token));
    let headers = ["Host: localhost", &authorization];
    let count = if token.is_empty() { 1 } else { 2 };
    http_request(server, &format!("{method_and_path} HTTP/1.1"), &headers[..count], body.as_bytes())
}

/// Asserts that the request, whose keys are outside `prod/`, is open to the full token and the token `right` alone.
fn assert_needs(server: SocketAddr, method_and_path: &str, right: &str) {
    let stops_agent = ["/v1/leave", "/v1/restart"].iter().any(|path| method_and_path.contains(path));
    let is_check_update = method_and_path.contains("check/update");
    let body = if is_check_update {
        r#"{"Status": "passing"}"#
    } else {
        r#"{"keys": [{"key": "x/a", "value": ""}]}"#
    };
    for token in
        ["", "unknown"].into_iter().chain(all_names()).filter(|token| *token != "full" || !stops_agent)
    {
        let response = request(server, token, method_and_path, body);
        let is_refused = matches!(response.status, 401 | 403) && response.body.contains("token");
        let context = format!("{method_and_path} with {token:?}: {} {}", response.status, response.body);
        assert_eq!(is_refused, token != "full" && token != right, "{context}");
        if is_refused && !matches!(token, "" | "unknown") {
            assert!(
                response.body.contains(if right == "full" { "the full token" } else { right }),
                "{context}"
            );
        }
    }
}

#[test]
fn no_native_route_admits_more_than_it_declares() {
    let tokens = Tokens::new();
    let agent = tokens.start("ann", &[]);
    let document = agent.get_json("/openapi.json");
    let mut declared = Vec::new();
    for (template, operations) in document["paths"].as_object().unwrap() {
        let path = template.replace("{owner}", "ann").replace(['{', '}'], "");
        for (method, operation) in operations.as_object().unwrap() {
            let route = format!("{} {path}", method.to_uppercase());
            if method == "get" {
                let is_open =
                    ["/livez", "/readyz", "/openapi.json"].contains(&&*path) || !path.starts_with("/v1/");
                let is_refused = request(agent.api_address, "", &route, "").status == 401;
                assert_eq!(is_refused, !is_open || path == "/metrics", "{route}");
                continue;
            }
            let right = operation["x-right"].as_str().unwrap();
            let query = if route == "DELETE /v1/shared" { "?prefix=x/" } else { "" };
            assert_needs(agent.api_address, &format!("{route}{query}"), right);
            declared.extend((right != "full").then(|| format!("{right}: {route}\n")));
        }
    }
    declared.sort();
    expect_test::expect![[r#"
        counters: DELETE /v1/counters/key
        counters: POST /v1/counters/key
        keys: DELETE /v1/kv/ann/key
        keys: POST /v1/trace/key
        keys: PUT /v1/kv/ann/key
        messages: POST /v1/topics/topic
        messages: POST /v1/topics/topic/answers/query
        messages: POST /v1/topics/topic/query
        services: DELETE /v1/services/name/id
        services: POST /v1/services/name/id/drain
        services: PUT /v1/services/name/id
        services: PUT /v1/services/name/id/load
        services: PUT /v1/services/name/id/maintenance
        shared: DELETE /v1/shared
        shared: DELETE /v1/shared/key
        shared: POST /v1/shared
        shared: PUT /v1/shared/key
    "#]]
    .assert_eq(&declared.concat());
}

#[test]
#[cfg(feature = "consul")]
fn no_consul_route_admits_more_than_it_declares() {
    let tokens = Tokens::new();
    let agent = tokens.start("ann", &["--consul", "127.0.0.1:0", "--consul-kv", "on"]);
    let consul = agent.consul_address.unwrap();
    let services =
        ["register", "deregister/a", "maintenance/a?enable=true"].map(|path| format!("service/{path}"));
    let checks = ["register", "deregister/a", "pass/a", "warn/a", "fail/a", "update/a"]
        .map(|path| format!("check/{path}"));
    for path in services.iter().chain(&checks) {
        assert_needs(consul, &format!("PUT /v1/agent/{path}"), "services");
    }
    for path in ["maintenance?enable=false", "reload", "force-leave/bob"] {
        assert_needs(consul, &format!("PUT /v1/agent/{path}"), "full");
    }
    for route in ["PUT /v1/kv/x/a", "DELETE /v1/kv/x/a", "DELETE /v1/kv/x/?recurse", "DELETE /v1/kv/?recurse"]
    {
        assert_needs(consul, route, "shared");
    }
    for token in all_names() {
        assert_eq!(request(consul, token, "GET /v1/agent/services", "").status, 200, "{token}");
    }
}

#[test]
fn token_cannot_reach_another_feature_through_its_own() {
    let tokens = Tokens::new();
    let api = &tokens.start("ann", &[]);
    let service =
        request(api.api_address, "services", "PUT /v1/services/web/a", r#"{"address": "127.0.0.1:1"}"#);
    assert_eq!(service.status, 200, "{}", service.body);
    let command_check = r#"{"address": "127.0.0.1:1", "check": "cmd:true"}"#;
    let refusal = request(api.api_address, "services", "PUT /v1/services/web/b", command_check).body;
    assert!(refusal.contains("runs a command"), "{refusal}");
    for key in ["service/web/a", "service%2Fweb/a", "_counters/0", "limit/a"] {
        for route in ["PUT /v1/kv/@self", "DELETE /v1/kv/ann", "POST /v1/trace"] {
            request(api.api_address, "keys", &format!("{route}/{key}"), "")
                .assert_problem_json(403, "missing-right");
        }
    }
}

#[test]
fn reload_applies_new_secrets_and_rights_and_the_log_names_the_token() {
    let tokens = Tokens::new();
    let agent = tokens.start("ann", &[]);
    let status = |token, route| request(agent.api_address, token, route, "").status;
    assert_eq!(
        [status("deploy", "PUT /v1/shared/prod/a"), status("deploy", "PUT /v1/shared/test/a")],
        [200, 403]
    );
    wait_for_log(&tokens.0.path().join("ann.log"), &["token=\"deploy\" change=\"set shared key prod/a\""]);

    let config = fs::read_to_string(tokens.0.path().join("tidings.toml")).unwrap();
    tokens.write("tidings.toml", &config.replace("prod/", "test/"));
    tokens.write("deploy", &secret("next"));
    assert_eq!(request(agent.api_address, "full", "POST /v1/reload", "").json()["changed"][0], "token");
    assert_eq!(status("deploy", "GET /v1/status"), 401);
    assert_eq!(
        [status("next", "PUT /v1/shared/prod/a"), status("next", "PUT /v1/shared/test/a")],
        [403, 200]
    );

    for (right, reason) in [("shared:prod", "must name a folder"), ("admin", "there is no right")] {
        tokens.write("tidings.toml", &config.replace("shared:prod/", right));
        let refusal = request(agent.api_address, "full", "POST /v1/reload", "").body;
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn metrics_port_needs_no_token_and_serves_nothing_else() {
    let tokens = Tokens::new();
    let metrics = reserve_address();
    let _agent = tokens.start("ann", &["--metrics", &metrics.to_string()]);
    assert!(request(metrics, "", "GET /metrics", "").body.contains("tidings_members"));
    assert_eq!(request(metrics, "", "GET /livez", "").status, 200);
    assert_ne!(request(metrics, "", "GET /readyz", "").status, 404);
    for route in ["GET /", "GET /openapi.json", "GET /v1/status", "GET /v1/sd/prometheus", "POST /v1/leave"] {
        assert_eq!(["", "full"].map(|token| request(metrics, token, route, "").status), [404; 2], "{route}");
    }
}
