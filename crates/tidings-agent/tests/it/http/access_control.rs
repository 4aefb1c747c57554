//! Tests access control for the HTTP API: bearer tokens, HTTPS and the Unix socket.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{
    Agent, CommandOutput, HttpResponse, http_request, run_failing_agent, run_tidings, tidings_command,
    wait_for_log,
};

/// A temporary directory for token files, certificates, logs and sockets.
struct TestDir(TempDir);

impl TestDir {
    fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("a path in UTF-8").to_owned()
    }

    /// Writes a file that only its owner may read, and returns its path.
    fn write_private_file(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        fs::write(&path, text).expect("the file is written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
        path
    }
}

const OLD_TOKEN: &str = "the-old-token-0123456789";
const NEW_TOKEN: &str = "the-new-token-0123456789";
const WRONG_TOKEN: &str = "no-token-of-the-agent-01";

/// Sends `request` (a method and a path) to the agent, with `token` as the bearer token if one is given.
fn request_with_token(agent: &Agent, request: &str, token: Option<&str>) -> HttpResponse {
    let host = format!("Host: {}", agent.api_address);
    let authorization = token.map(|token| format!("Authorization: Bearer {token}"));
    let headers: Vec<_> =
        [Some(&host), authorization.as_ref()].into_iter().flatten().map(String::as_str).collect();
    http_request(agent.api_address, &format!("{request} HTTP/1.1"), &headers, b"v")
}

#[test]
fn writes_require_a_token() {
    let dir = TestDir::new();
    let token_file = dir.write_private_file(
        "tokens",
        &format!("\u{feff}# both count\r\n{NEW_TOKEN}\r\n\r\n  {OLD_TOKEN}\r\n"),
    );
    let agent = Agent::start("api-1", &["--api-token-file", &token_file, "--api-token-for", "writes"]);
    let put_key = |token| request_with_token(&agent, "PUT /v1/kv/@self/k", token);

    let response = put_key(None);
    response.assert_problem_json(401, "no-token");
    assert!(
        response.headers.contains("www-authenticate: bearer realm=\"tidings\"\r\n"),
        "{}",
        response.headers
    );
    assert!(response.body.contains("TIDINGS_API_TOKEN_FILE"), "{}", response.body);
    let response = put_key(Some(WRONG_TOKEN));
    response.assert_problem_json(401, "wrong-token");
    assert!(response.headers.contains("error=\"invalid_token\""), "{}", response.headers);
    request_with_token(&agent, "POST /v1/leave", None).assert_problem_json(401, "no-token");
    for token in [OLD_TOKEN, NEW_TOKEN] {
        assert_eq!(put_key(Some(token)).status, 200);
    }
    for path in ["/v1/status", "/v1/kv/@self/k", "/metrics", "/livez", "/readyz"] {
        assert_eq!(request_with_token(&agent, &format!("GET {path}"), None).status, 200, "{path}");
    }

    agent.run_cli(&["set", "a", "1"]).assert_failed(5, "this agent requires an API token");
    agent.run_cli(&["set", "a", "1"]).assert_failed(5, "--api-token-file or TIDINGS_API_TOKEN_FILE");
    agent.run_cli_ok(&["set", "a", "1", "--api-token-file", &token_file]);
    let mut command_with_env = tidings_command();
    command_with_env.env("TIDINGS_API_TOKEN_FILE", &token_file).args([
        "set",
        "a",
        "2",
        "--api",
        &agent.api_endpoint,
    ]);
    assert!(command_with_env.status().expect("the binary runs").success());
    assert_eq!(agent.run_cli_ok(&["get", "@self", "a"]), "2");
    let wrong_token_file = dir.write_private_file("wrong", WRONG_TOKEN);
    agent
        .run_cli(&["delete", "a", "--api-token-file", &wrong_token_file])
        .assert_failed(5, "the API token is not valid for this agent");
}

#[test]
fn token_can_protect_all_routes_except_health_probes() {
    let dir = TestDir::new();
    let token_file = dir.write_private_file("tokens", OLD_TOKEN);
    let agent = Agent::start("api-1", &["--api-token-file", &token_file, "--api-token-for", "all"]);
    for path in ["/v1/status", "/v1/kv", "/v1/events", "/metrics", "/nowhere"] {
        request_with_token(&agent, &format!("GET {path}"), None).assert_problem_json(401, "no-token");
    }
    for path in ["/livez", "/readyz"] {
        assert_eq!(request_with_token(&agent, &format!("GET {path}"), None).status, 200, "{path}");
    }
    assert_eq!(request_with_token(&agent, "GET /v1/status", Some(OLD_TOKEN)).status, 200);
    agent.run_cli_ok(&["wait", "--ready"]);
    agent.run_cli(&["members"]).assert_failed(5, "this agent requires an API token");
    agent.run_cli_ok(&["members", "--api-token-file", &token_file]);
}

#[test]
fn sighup_reloads_tokens_and_logs_no_secrets() {
    let dir = TestDir::new();
    let token_file = dir.write_private_file("tokens", OLD_TOKEN);
    let log_path = dir.path("log");
    let log_path = Path::new(&log_path);
    let agent = Agent::start_with_log_file("api-1", &["--api-token-file", &token_file], log_path);
    let put_key = |token| request_with_token(&agent, "PUT /v1/kv/@self/k", Some(token)).status;
    assert_eq!((put_key(OLD_TOKEN), put_key(NEW_TOKEN)), (200, 401));

    dir.write_private_file("tokens", &format!("{NEW_TOKEN}\n{OLD_TOKEN}"));
    agent.signal("HUP");
    wait_for_log(log_path, &["reloaded the configuration: api_token_file changed"]);
    assert_eq!((put_key(OLD_TOKEN), put_key(NEW_TOKEN)), (200, 200));

    dir.write_private_file("tokens", "# none");
    agent.signal("HUP");
    let rejection_message =
        "cannot reload the configuration, so the agent keeps its previous settings: the token file";
    let log = wait_for_log(log_path, &[rejection_message, "contains no token"]);
    assert_eq!((put_key(OLD_TOKEN), put_key(NEW_TOKEN), put_key(WRONG_TOKEN)), (200, 200, 401));
    let config_output =
        tidings_command().args(["config", "show", "--name", "a", "--api-token-file", &token_file]).output();
    let config_output = CommandOutput::from(config_output.expect("the binary runs"));
    for text in [log, config_output.stdout, config_output.stderr] {
        assert!(![OLD_TOKEN, NEW_TOKEN, WRONG_TOKEN].iter().any(|token| text.contains(token)), "{text}");
    }
}

#[test]
fn invalid_token_file_prevents_startup() {
    let dir = TestDir::new();
    let try_start = |token_file: &str| run_failing_agent(&["--name", "a", "--api-token-file", token_file]);
    try_start(&dir.path("missing")).assert_failed(1, "missing cannot be read: ");
    try_start(&dir.write_private_file("empty", "\n")).assert_failed(1, "empty contains no token");
    try_start(&dir.write_private_file("short", "secret"))
        .assert_failed(1, "line 1: the token has 6 characters, but must have 16 to 4096");
    let output = try_start(&dir.write_private_file("short", "secret"));
    assert!(!output.stderr.contains("secret"), "{}", output.stderr);
}

/// The CLI warns about plain HTTP and then fails to read the token file, so the test never contacts the
/// remote host.
#[test]
fn cli_warns_before_sending_a_token_over_plain_http() {
    let missing_file = TestDir::new().path("missing");
    let run_status_against =
        |api: &str| run_tidings(&["status", "--api", api, "--api-token-file", &missing_file]);
    for api in ["192.0.2.1:1", "api.example:1"] {
        let output = run_status_against(api);
        output.assert_failed(5, "missing cannot be read");
        assert!(
            output
                .stderr
                .starts_with(&format!("warning: the API token is sent to http://{api} unencrypted: ")),
            "{}",
            output.stderr
        );
    }
    assert!(!run_status_against("127.0.0.1:1").stderr.contains("warning"));
}

#[test]
fn warns_if_the_token_file_is_world_readable() {
    let dir = TestDir::new();
    let token_file = dir.write_private_file("tokens", OLD_TOKEN);
    let log_path = dir.path("log");
    fs::set_permissions(&token_file, fs::Permissions::from_mode(0o644)).expect("the test owns the file");
    let _agent =
        Agent::start_with_log_file("api-1", &["--api-token-file", &token_file], Path::new(&log_path));
    wait_for_log(
        Path::new(&log_path),
        &["other users of this machine can access it", &format!("chmod 600 {token_file}")],
    );
}

/// A self-signed certificate authority that issues server certificates.
struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

impl CertificateAuthority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("a certificate"))
    }

    /// Writes `cert.pem` and `key.pem` for a server with these `names`. The certificate expires on 1 January
    /// of `expiry_year`.
    fn issue_certificate(&self, dir: &TestDir, names: &[&str], expiry_year: i32) {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate");
        dir.write_private_file("cert.pem", &certificate.pem());
        dir.write_private_file("key.pem", &key.serialize_pem());
    }
}

#[test]
fn https_clients_must_trust_the_ca() {
    let dir = TestDir::new();
    let authority = CertificateAuthority::new("ours");
    let other_authority = CertificateAuthority::new("other");
    let ca = dir.write_private_file("ca.pem", &authority.0.pem());
    let other_ca = dir.write_private_file("wrong.pem", &other_authority.0.pem());
    authority.issue_certificate(&dir, &["localhost"], 4_000);
    let log_path = dir.path("log");
    let tls_flags = ["--api-cert", &dir.path("cert.pem"), "--api-key", &dir.path("key.pem")];
    let agent = Agent::start_with_log_file("api-1", &tls_flags, Path::new(&log_path));
    let run_over_https = |host: &str, ca: &str, args: &[&str]| {
        let api = format!("{host}:{}", agent.api_address.port());
        CommandOutput::from(
            tidings_command().args(args).args(["--api", &api, "--api-ca", ca]).output().expect("it runs"),
        )
    };

    assert_eq!(run_over_https("localhost", &ca, &["set", "k", "v"]).exit_code, Some(0));
    assert_eq!(run_over_https("https://localhost", &ca, &["get", "@self", "k"]).stdout, "v");
    run_over_https("localhost", &other_ca, &["status"])
        .assert_failed(3, "a certificate authority that this command does not trust");
    run_over_https("127.0.0.1", &ca, &["status"]).assert_failed(3, "is not valid for 127.0.0.1: it covers ");
    agent.run_cli(&["status"]).assert_failed(3, "this agent requires HTTPS, but the request used plain HTTP");
    agent.run_cli(&["status"]).assert_failed(3, "--api-ca");

    other_authority.issue_certificate(&dir, &["127.0.0.1", "localhost"], 4_000);
    agent.signal("HUP");
    wait_for_log(Path::new(&log_path), &["reloaded the configuration: api_cert changed"]);
    assert_eq!(run_over_https("127.0.0.1", &other_ca, &["get", "@self", "k"]).stdout, "v");
    run_over_https("127.0.0.1", &ca, &["status"])
        .assert_failed(3, "a certificate authority that this command does not trust");

    let plain_http_agent = Agent::start("api-2", &[]);
    plain_http_agent.run_cli(&["status", "--api-ca", &ca]).assert_failed(3, "does not serve HTTPS");
}

#[test]
fn unusable_certificate_or_key_prevents_startup() {
    let dir = TestDir::new();
    let authority = CertificateAuthority::new("ours");
    authority.issue_certificate(&dir, &["127.0.0.1"], 4_000);
    let other_key = KeyPair::generate().expect("a key").serialize_pem();
    let cert = dir.path("cert.pem");
    let key = dir.path("key.pem");
    let try_start =
        |cert: &str, key: &str| run_failing_agent(&["--name", "a", "--api-cert", cert, "--api-key", key]);
    try_start(&cert, &dir.write_private_file("other.pem", &other_key))
        .assert_failed(1, "other.pem does not match the certificate");
    try_start(&cert, &dir.path("missing")).assert_failed(1, "missing cannot be read");
    try_start(&key, &key).assert_failed(1, "key.pem contains no PEM certificate");
    try_start(&cert, &cert).assert_failed(1, "cert.pem contains no valid private key");
}

#[test]
fn expired_certificate_is_a_status_note_not_a_problem() {
    let dir = TestDir::new();
    let authority = CertificateAuthority::new("ours");
    let ca = dir.write_private_file("ca.pem", &authority.0.pem());
    authority.issue_certificate(&dir, &["127.0.0.1"], 2020);
    let cert = dir.path("cert.pem");
    let key = dir.path("key.pem");
    let socket = format!("unix:{}", dir.path("api.sock"));
    let agent = Agent::start(
        "api-1",
        &["--api-cert", &cert, "--api-key", &key, "--api", "127.0.0.1:0", "--api", &socket],
    );
    let output = agent.run_cli(&["status", "--api-ca", &ca]);
    output.assert_failed(3, "expired at 2020-01-01T00:00:00Z");
    output.assert_failed(
        3,
        "\nfix: renew the certificate in the agent's --api-cert file, and send SIGHUP to the agent to load it\n",
    );

    let run_status = |args: &[&str]| {
        CommandOutput::from(
            tidings_command().args(["status", "--api", &socket]).args(args).output().expect("it runs"),
        )
    };
    let report: serde_json::Value = serde_json::from_str(&run_status(&["-o", "json"]).stdout).expect("JSON");
    assert_eq!(
        (&report["ok"], &report["reasons"], &report["warnings"]),
        (&json!(true), &json!([]), &json!([]))
    );
    assert_eq!((&report["api"], &report["api_socket"]), (&json!(agent.api_endpoint), &json!(socket)));
    assert_eq!(report["notes"].as_array().map(Vec::len), Some(1), "{report}");
    let check_output = run_status(&["--check"]);
    assert_eq!(check_output.exit_code, Some(0), "{}", check_output.stderr);
    assert!(
        check_output.stdout.starts_with("this node is healthy\n  - the API's TLS certificate "),
        "{}",
        check_output.stdout
    );
}

#[test]
fn unix_socket_is_owner_only_and_needs_no_token() {
    let dir = TestDir::new();
    let path = dir.path("api.sock");
    let token_file = dir.write_private_file("tokens", OLD_TOKEN);
    let endpoint = format!("unix:{path}");
    let flags = ["--api", &endpoint, "--api-token-file", &token_file, "--api-token-for", "all"];
    let mut agent = Agent::start("api-1", &flags);
    assert_eq!(agent.api_endpoint, endpoint);
    assert_eq!(fs::metadata(&path).expect("there is a file").permissions().mode() & 0o777, 0o600);
    agent.run_cli_ok(&["set", "k", "v"]);
    assert_eq!(agent.run_cli_ok(&["get", "@self", "k"]), "v");
    assert_eq!(agent.run_cli_json(&["status"])["api"], endpoint);

    // `curl --unix-socket` sends an arbitrary `Host` header, so the agent must accept any.
    let mut stream = UnixStream::connect(&path).expect("the agent listens");
    stream
        .write_all(b"GET /v1/kv/@self/k HTTP/1.1\r\nHost: any.example\r\nConnection: close\r\n\r\n")
        .expect("the agent reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the agent answers");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");

    run_failing_agent(&["--name", "b", "--api", &endpoint])
        .assert_failed(1, "another process is already listening on this socket");
    agent.run_cli_ok(&["leave"]);
    assert!(agent.wait_for_exit().success());
    assert!(!Path::new(&path).exists());
    agent.run_cli(&["status"]).assert_failed(3, &format!("cannot reach an agent at {endpoint}"));
}

#[test]
fn replaces_a_stale_unix_socket_but_not_a_regular_file() {
    let dir = TestDir::new();
    let endpoint = format!("unix:{}", dir.path("api.sock"));
    let mut killed_agent = Agent::start("api-1", &["--api", &endpoint]);
    killed_agent.signal("KILL");
    killed_agent.wait_for_exit();
    assert!(Path::new(&dir.path("api.sock")).exists());
    let agent = Agent::start("api-2", &["--api", &endpoint]);
    agent.run_cli_ok(&["status"]);

    let regular_file = dir.write_private_file("mine", "a file");
    run_failing_agent(&["--name", "b", "--api", &format!("unix:{regular_file}")])
        .assert_failed(1, "a file that is not a socket already exists at this path");
    assert_eq!(fs::read_to_string(&regular_file).expect("it is there"), "a file");
}
