//! Who may use the API: tokens, HTTPS, and the Unix socket.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{Agent, Answer, Done, fail_to_start, http, logged, run, tidings};

/// A folder with files.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("a path in UTF-8").to_owned()
    }

    /// Writes a file that only its owner may read, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        fs::write(&path, text).expect("the directory takes a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
        path
    }
}

const OLD: &str = "the-old-token-0123456789";
const NEW: &str = "the-new-token-0123456789";
const WRONG: &str = "no-token-of-the-agent-01";

/// Asks with a token, if there is one.
fn ask(agent: &Agent, request: &str, token: Option<&str>) -> Answer {
    let host = format!("Host: {}", agent.api);
    let line = token.map(|token| format!("Authorization: Bearer {token}"));
    let headers: Vec<_> = [Some(&host), line.as_ref()].into_iter().flatten().map(String::as_str).collect();
    http(agent.api, &format!("{request} HTTP/1.1"), &headers, b"v")
}

#[test]
fn whoever_writes_needs_a_token() {
    let folder = Folder::new();
    let file = folder.write("tokens", &format!("\u{feff}# both count\r\n{NEW}\r\n\r\n  {OLD}\r\n"));
    let agent = Agent::start("api-1", &["--api-token-file", &file]);
    let put = |token| ask(&agent, "PUT /v1/kv/@self/k", token);

    let answer = put(None);
    answer.is_problem(401, "no-token");
    assert!(answer.head.contains("www-authenticate: bearer realm=\"tidings\"\r\n"), "{}", answer.head);
    assert!(answer.body.contains("TIDINGS_API_TOKEN_FILE"), "{}", answer.body);
    let answer = put(Some(WRONG));
    answer.is_problem(401, "wrong-token");
    assert!(answer.head.contains("error=\"invalid_token\""), "{}", answer.head);
    ask(&agent, "POST /v1/leave", None).is_problem(401, "no-token");
    for token in [OLD, NEW] {
        assert_eq!(put(Some(token)).status, 200);
    }
    for path in ["/v1/status", "/v1/kv/@self/k", "/metrics", "/livez", "/readyz"] {
        assert_eq!(ask(&agent, &format!("GET {path}"), None).status, 200, "{path}");
    }

    agent.run(&["set", "a", "1"]).failed(1, "this agent requires a token");
    agent.run(&["set", "a", "1"]).failed(1, "--api-token-file or TIDINGS_API_TOKEN_FILE");
    agent.ok(&["set", "a", "1", "--api-token-file", &file]);
    let mut by_variable = tidings();
    by_variable.env("TIDINGS_API_TOKEN_FILE", &file).args(["set", "a", "2", "--api", &agent.place]);
    assert!(by_variable.status().expect("the binary runs").success());
    assert_eq!(agent.ok(&["get", "@self", "a"]), "2");
    let wrong = folder.write("wrong", WRONG);
    agent
        .run(&["delete", "a", "--api-token-file", &wrong])
        .failed(1, "the token is not valid for this agent");
}

#[test]
fn all_but_probes_may_need_a_token() {
    let folder = Folder::new();
    let file = folder.write("tokens", OLD);
    let agent = Agent::start("api-1", &["--api-token-file", &file, "--api-token-for", "all"]);
    for path in ["/v1/status", "/v1/kv", "/v1/events", "/metrics", "/nowhere"] {
        ask(&agent, &format!("GET {path}"), None).is_problem(401, "no-token");
    }
    for path in ["/livez", "/readyz"] {
        assert_eq!(ask(&agent, &format!("GET {path}"), None).status, 200, "{path}");
    }
    assert_eq!(ask(&agent, "GET /v1/status", Some(OLD)).status, 200);
    agent.ok(&["wait", "--ready"]);
    agent.run(&["members"]).failed(1, "this agent requires a token");
    agent.ok(&["members", "--api-token-file", &file]);
}

#[test]
fn tokens_are_changed_by_a_hangup_and_are_never_shown() {
    let folder = Folder::new();
    let file = folder.write("tokens", OLD);
    let log = folder.path("log");
    let log = Path::new(&log);
    let agent = Agent::start_logged("api-1", &["--api-token-file", &file], log);
    let put = |token| ask(&agent, "PUT /v1/kv/@self/k", Some(token)).status;
    assert_eq!((put(OLD), put(NEW)), (200, 401));

    folder.write("tokens", &format!("{NEW}\n{OLD}"));
    agent.signal("HUP");
    logged(log, &["the configuration was read again: api_token_file changed"]);
    assert_eq!((put(OLD), put(NEW)), (200, 200));

    folder.write("tokens", "# none");
    agent.signal("HUP");
    let refused = "the configuration is not valid, and the agent keeps its former one: the token file";
    let told = logged(log, &[refused, "has no token"]);
    assert_eq!((put(OLD), put(NEW), put(WRONG)), (200, 200, 401));
    let shown = tidings().args(["config", "show", "--name", "a", "--api-token-file", &file]).output();
    let shown = Done::from(shown.expect("the binary runs"));
    for text in [told, shown.out, shown.err] {
        assert!(![OLD, NEW, WRONG].iter().any(|token| text.contains(token)), "{text}");
    }
}

#[test]
fn files_without_a_proper_token_stop_the_start() {
    let folder = Folder::new();
    let start = |file: &str| fail_to_start(&["--name", "a", "--api-token-file", file]);
    start(&folder.path("missing")).failed(1, "missing can't be read: ");
    start(&folder.write("empty", "\n")).failed(1, "empty has no token");
    start(&folder.write("short", "secret"))
        .failed(1, "line 1: the token has 6 characters, and has to have 16 to 4096");
    let done = start(&folder.write("short", "secret"));
    assert!(!done.err.contains("secret"), "{}", done.err);
}

/// The file is read after the warning, so that this one sends nothing.
#[test]
fn a_token_that_goes_to_another_machine_unencrypted_is_warned_about() {
    let missing = Folder::new().path("missing");
    let at = |api: &str| run(&["status", "--api", api, "--api-token-file", &missing]);
    for api in ["192.0.2.1:1", "api.example:1"] {
        let done = at(api);
        done.failed(1, "missing can't be read");
        assert!(
            done.err.starts_with(&format!("warning: the token goes to http://{api} unencrypted: ")),
            "{}",
            done.err
        );
    }
    assert!(!at("127.0.0.1:1").err.contains("warning"));
}

#[test]
fn a_file_that_others_may_read_is_warned_about() {
    let folder = Folder::new();
    let file = folder.write("tokens", OLD);
    let log = folder.path("log");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("it is ours");
    let _agent = Agent::start_logged("api-1", &["--api-token-file", &file], Path::new(&log));
    logged(Path::new(&log), &["other users of this machine may read", &format!("chmod 600 {file}")]);
}

/// An authority that signs certificates.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("a certificate"))
    }

    /// Writes `cert.pem` and `key.pem` of a server with these names, valid until the year `until`.
    fn sign(&self, folder: &Folder, names: &[&str], until: i32) {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate");
        folder.write("cert.pem", &certificate.pem());
        folder.write("key.pem", &key.serialize_pem());
    }
}

#[test]
fn https_is_spoken_with_those_who_trust_the_authority() {
    let folder = Folder::new();
    let ours = Authority::new("ours");
    let other = Authority::new("other");
    let ca = folder.write("ca.pem", &ours.0.pem());
    let wrong = folder.write("wrong.pem", &other.0.pem());
    ours.sign(&folder, &["localhost"], 4_000);
    let log = folder.path("log");
    let certified = ["--api-cert", &folder.path("cert.pem"), "--api-key", &folder.path("key.pem")];
    let agent = Agent::start_logged("api-1", &certified, Path::new(&log));
    let ask = |host: &str, ca: &str, args: &[&str]| {
        let api = format!("{host}:{}", agent.api.port());
        Done::from(tidings().args(args).args(["--api", &api, "--api-ca", ca]).output().expect("it runs"))
    };

    assert_eq!(ask("localhost", &ca, &["set", "k", "v"]).code, Some(0));
    assert_eq!(ask("https://localhost", &ca, &["get", "@self", "k"]).out, "v");
    ask("localhost", &wrong, &["status"]).failed(1, "is from an authority that is not trusted here");
    ask("127.0.0.1", &ca, &["status"]).failed(1, "is not for 127.0.0.1, but for ");
    agent.run(&["status"]).failed(1, "this agent serves HTTPS, and got a request in plain HTTP");
    agent.run(&["status"]).failed(1, "--api-ca");

    other.sign(&folder, &["127.0.0.1", "localhost"], 4_000);
    agent.signal("HUP");
    logged(Path::new(&log), &["the configuration was read again: api_cert changed"]);
    assert_eq!(ask("127.0.0.1", &wrong, &["get", "@self", "k"]).out, "v");
    ask("127.0.0.1", &ca, &["status"]).failed(1, "is from an authority that is not trusted here");

    let plain = Agent::start("api-2", &[]);
    plain.run(&["status", "--api-ca", &ca]).failed(1, "does not serve HTTPS");
}

#[test]
fn a_certificate_that_can_not_serve_is_told_with_the_fix() {
    let folder = Folder::new();
    let authority = Authority::new("ours");
    authority.sign(&folder, &["127.0.0.1"], 4_000);
    let other_key = KeyPair::generate().expect("a key").serialize_pem();
    let cert = folder.path("cert.pem");
    let key = folder.path("key.pem");
    let start = |cert: &str, key: &str| fail_to_start(&["--name", "a", "--api-cert", cert, "--api-key", key]);
    start(&cert, &folder.write("other.pem", &other_key)).failed(1, "other.pem does not fit the certificate");
    start(&cert, &folder.path("missing")).failed(1, "missing can't be read");
    start(&key, &key).failed(1, "key.pem has no certificate in PEM");
    start(&cert, &cert).failed(1, "cert.pem is not a private key");
}

#[test]
fn an_expired_certificate_is_noted_and_no_reason_not_to_be_well() {
    let folder = Folder::new();
    let authority = Authority::new("ours");
    let ca = folder.write("ca.pem", &authority.0.pem());
    authority.sign(&folder, &["127.0.0.1"], 2020);
    let cert = folder.path("cert.pem");
    let key = folder.path("key.pem");
    let socket = format!("unix:{}", folder.path("api.sock"));
    let agent = Agent::start(
        "api-1",
        &["--api-cert", &cert, "--api-key", &key, "--api", "127.0.0.1:0", "--api", &socket],
    );
    let done = agent.run(&["status", "--api-ca", &ca]);
    done.failed(1, "has expired at 2020-01-01T00:00:00Z");
    done.failed(1, "\nfix: renew the file that the agent's api_cert names, and send the agent SIGHUP\n");

    let status = |args: &[&str]| {
        Done::from(tidings().args(["status", "--api", &socket]).args(args).output().expect("it runs"))
    };
    let json: serde_json::Value = serde_json::from_str(&status(&["-o", "json"]).out).expect("JSON");
    assert_eq!((&json["ok"], &json["reasons"], &json["warnings"]), (&json!(true), &json!([]), &json!([])));
    assert_eq!((&json["api"], &json["api_socket"]), (&json!(agent.place), &json!(socket)));
    assert_eq!(json["notes"].as_array().map(Vec::len), Some(1), "{json}");
    let checked = status(&["--check"]);
    assert_eq!(checked.code, Some(0), "{}", checked.err);
    assert!(checked.out.starts_with("all is well\n  - the certificate "), "{}", checked.out);
}

#[test]
fn a_unix_socket_is_for_the_agents_user_and_needs_no_token() {
    let folder = Folder::new();
    let path = folder.path("api.sock");
    let file = folder.write("tokens", OLD);
    let place = format!("unix:{path}");
    let guarded = ["--api", &place, "--api-token-file", &file, "--api-token-for", "all"];
    let mut agent = Agent::start("api-1", &guarded);
    assert_eq!(agent.place, place);
    assert_eq!(fs::metadata(&path).expect("there is a file").permissions().mode() & 0o777, 0o600);
    agent.ok(&["set", "k", "v"]);
    assert_eq!(agent.ok(&["get", "@self", "k"]), "v");
    assert_eq!(agent.json(&["status"])["api"], place);

    // As `curl --unix-socket` asks: with any host.
    let mut stream = UnixStream::connect(&path).expect("the agent listens");
    stream
        .write_all(b"GET /v1/kv/@self/k HTTP/1.1\r\nHost: any.example\r\nConnection: close\r\n\r\n")
        .expect("the agent reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the agent answers");
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");

    fail_to_start(&["--name", "b", "--api", &place]).failed(1, "another process serves it");
    agent.ok(&["leave"]);
    assert!(agent.ended().success());
    assert!(!Path::new(&path).exists());
    agent.run(&["status"]).failed(3, &format!("no agent answers at {place}"));
}

#[test]
fn a_socket_of_a_dead_agent_is_replaced_and_other_files_are_not() {
    let folder = Folder::new();
    let place = format!("unix:{}", folder.path("api.sock"));
    let mut killed = Agent::start("api-1", &["--api", &place]);
    killed.signal("KILL");
    killed.ended();
    assert!(Path::new(&folder.path("api.sock")).exists());
    let agent = Agent::start("api-2", &["--api", &place]);
    agent.ok(&["status"]);

    let mine = folder.write("mine", "a file");
    fail_to_start(&["--name", "b", "--api", &format!("unix:{mine}")]).failed(1, "another file has this path");
    assert_eq!(fs::read_to_string(&mine).expect("it is there"), "a file");
}
