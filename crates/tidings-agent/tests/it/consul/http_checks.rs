//! The HTTP checks of both APIs, against servers that record what they receive.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use super::{CONSUL, put, watch};
use crate::harness::Agent;
use crate::outside::after;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nwell";

fn redirect(status: u16, location: &str) -> String {
    format!("HTTP/1.1 {status} Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
}

/// Answers one request on each connection and leaves it open, so a check that reused a connection would hang.
struct Server {
    address: SocketAddr,
    requests: Receiver<String>,
}

impl Server {
    /// `respond` gets the request's target, such as `/health?full=1`.
    fn start(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        Self::start_with(None, respond)
    }

    fn start_with(
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (sender, requests) = channel();
        let handle = Arc::new(move |request: String| {
            let response = respond(request.split(' ').nth(1).unwrap_or_default());
            // The test may have ended.
            let _ = sender.send(request);
            response
        });
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let tls = tls.clone();
                let handle = Arc::clone(&handle);
                thread::spawn(move || match tls {
                    Some(tls) => {
                        let session = ServerConnection::new(tls).expect("valid settings");
                        serve(StreamOwned::new(session, stream), &*handle)
                    }
                    None => serve(stream, &*handle),
                });
            }
        });
        Self { address, requests }
    }

    /// The next request, in lower case.
    fn next_request(&self) -> String {
        self.requests.recv_timeout(Duration::from_secs(30)).expect("a request").to_lowercase()
    }
}

fn serve(stream: impl Read + Write, handle: &impl Fn(String) -> String) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if stream.read_line(&mut request)? == 0 {
            return Ok(());
        }
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request)?;
    stream.get_mut().write_all(handle(request).as_bytes())?;
    stream.get_mut().flush()?;
    io::copy(&mut stream, &mut io::sink()).map(drop)
}

/// Registers a service with `check`, which is made once. Asserts that it gets the `expected` status, and returns its output.
#[track_caller]
fn check_once(agent: &Agent, name: &str, mut check: Value, expected: &str) -> String {
    check["Interval"] = json!("1h");
    check["Status"] = json!(if expected == "warning" { "critical" } else { "warning" });
    put(agent, "agent/service/register", &json!({"Name": name, "Port": 1, "Check": check}));
    let has_result = |all: &Value| all[0]["Status"].is_string() && all[0]["Status"] != check["Status"];
    let result = &watch(agent, &format!("health/checks/{name}"), has_result)[0];
    assert_eq!(result["Status"], expected, "{check}: {result}");
    result["Output"].as_str().expect("an output").to_owned()
}

#[test]
fn credentials_do_not_follow_a_redirect_to_another_server() {
    let agent = Agent::start("a", &CONSUL);
    let other = Server::start(|target| if target == "/in" { redirect(307, "/end") } else { OK.to_owned() });
    let elsewhere = format!("http://{}/in", other.address);
    let own = Server::start(move |target| redirect(307, if target == "/out" { &elsewhere } else { "/out" }));
    let headers = json!({"Cookie": ["secret"], "X-Api-Key": ["secret"], "Host": ["secret.example"]});
    for (name, user_info, authorization) in
        [("url", "u:p%40ss@", "basic dtpwqhnz"), ("header", "", "bearer secret")]
    {
        let url = format!("http://{user_info}{}/start?token=secret", own.address);
        let mut check = json!({"HTTP": url, "Method": "POST", "Header": headers, "Body": "secret"});
        if user_info.is_empty() {
            check["Header"]["Authorization"] = json!([authorization]);
        }
        let output = check_once(&agent, name, check, "passing");

        let at_own = [own.next_request(), own.next_request()];
        for target in ["/in", "/end"] {
            let request = other.next_request();
            assert!(request.starts_with(&format!("post {target} ")), "{request}");
            assert!(!request.contains("secret") && !request.contains("authorization"), "{request}");
            assert!(request.contains(&format!("host: {}\r\n", other.address)), "{request}");
        }
        for request in at_own {
            for part in [
                authorization,
                "cookie: secret",
                "x-api-key: secret",
                "host: secret.example",
                "\r\n\r\nsecret",
            ] {
                assert!(request.contains(part), "{part:?} is not in {request}");
            }
        }
        // All nodes see the output.
        assert_eq!(output, format!("HTTP POST http://{}/start: 200 OK Output: well", own.address));
    }
}

#[test]
fn only_checks_of_the_consul_api_follow_redirects() {
    let agent = Agent::start("a", &CONSUL);
    let other = Server::start(|_| OK.to_owned());
    let elsewhere = format!("http://{}/", other.address);
    let own = Server::start(move |_| redirect(302, &elsewhere));
    let url = format!("http://{}/", own.address);

    agent.ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    agent.fetch_until("/v1/services/native/1", |one| {
        one["health"] == "failing" && one["error"].as_str().is_some_and(|why| why.contains("302"))
    });
    assert!(other.requests.try_recv().is_err());

    check_once(&agent, "consul", json!({"HTTP": url, "Method": "POST", "Body": "x"}), "passing");
    let request = other.next_request();
    assert!(request.starts_with("get / ") && request.ends_with("\r\n\r\n"), "{request}");
}

#[test]
fn relative_redirects_are_resolved_and_loops_end() {
    let agent = Agent::start("a", &CONSUL);
    let other = Server::start(|_| OK.to_owned());
    let without_scheme = format!("//{}/x", other.address);
    let server = Server::start(move |target| match target {
        "/app/plain" => redirect(301, "live"),
        "/app/dot" => redirect(302, "./live"),
        "/app/query" => redirect(303, "?full=1"),
        "/app/host" => redirect(308, &without_scheme),
        "/app/live" | "/app/query?full=1" => OK.to_owned(),
        _ => redirect(302, "/app/loop"),
    });
    let check = |name: &str| json!({"HTTP": format!("http://{}/app/{name}", server.address)});
    for name in ["plain", "dot", "query", "host"] {
        check_once(&agent, name, check(name), "passing");
    }
    assert_eq!(check_once(&agent, "loop", check("loop"), "critical"), "it redirects more than 10 times");
}

#[test]
fn urls_are_accepted_as_consul_accepts_them() {
    let agent = Agent::start("a", &CONSUL);
    let server = Server::start(|_| OK.to_owned());
    let port = server.address.port();
    for (name, url, target) in [
        ("query", format!("http://127.0.0.1:{port}?a=1"), "/?a=1"),
        ("escapes", format!("http://127.0.0.1:{port}/a b/é"), "/a%20b/%c3%a9"),
        ("no-host", format!("http://:{port}/"), "/"),
        ("user-only", format!("http://u:p@:{port}/"), "/"),
    ] {
        check_once(&agent, name, json!({"HTTP": url}), "passing");
        let request = server.next_request();
        assert!(request.starts_with(&format!("get {target} ")), "{request}");
        assert!(request.contains("accept: text/plain, text/*, */*\r\n"), "{request}");
    }
    let output =
        check_once(&agent, "invalid", json!({"HTTP": "http://u:secret@127.0.0.1:port/"}), "critical");
    assert!(output.contains("invalid port") && !output.contains("secret"), "{output}");
}

#[test]
fn the_status_decides_although_the_body_stays_open() {
    let agent = Agent::start("a", &CONSUL);
    let server = Server::start(|_| "HTTP/1.1 200 OK\r\n\r\nand so on".to_owned());
    let url = format!("http://{}/", server.address);
    check_once(&agent, "consul", json!({"HTTP": url}), "passing");
    agent.ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    agent.fetch_until("/v1/services/native/1", |one| one["health"] == "passing");
}

#[test]
fn checks_ignore_proxy_variables_and_reuse_no_connection() {
    let proxy = Server::start(|_| OK.to_owned());
    let server = Server::start(|_| OK.to_owned());
    let names = "http_proxy HTTP_PROXY all_proxy ALL_PROXY";
    let script = format!(
        "unset no_proxy NO_PROXY; for name in {names}; do export $name=http://{}; done",
        proxy.address
    );
    let agent = Agent::start_by(&after(&script), "a", &CONSUL);
    let url = format!("http://{}/", server.address);
    for name in ["first", "second"] {
        check_once(&agent, name, json!({"HTTP": url, "Header": {"Connection": ["keep-alive"]}}), "passing");
        assert!(server.next_request().contains("user-agent: consul health check"));
    }
    agent.ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    assert!(server.next_request().contains("user-agent: tidings/"));
    assert!(proxy.requests.try_recv().is_err());
}

fn self_signed_server() -> Server {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the usual versions")
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key);
    Server::start_with(Some(Arc::new(config.expect("the key fits"))), |_| OK.to_owned())
}

#[test]
fn certificates_are_verified_unless_the_check_says_otherwise() {
    let agent = Agent::start("a", &CONSUL);
    let server = self_signed_server();
    let url = format!("https://{}/", server.address);
    check_once(&agent, "skipped", json!({"HTTP": url, "TLSSkipVerify": true}), "passing");
    let output = check_once(&agent, "verified", json!({"HTTP": url}), "critical");
    assert!(output.contains("certificate"), "{output}");
}

/// The first check gets a redirect that is held back until the agent can open no more files.
#[cfg(target_os = "linux")]
#[test]
fn a_lack_of_file_descriptors_does_not_count_against_an_instance() {
    let plain = Server::start(|_| OK.to_owned());
    let tls = self_signed_server();
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    for (location, later_output) in [
        (format!("http://{}/", plain.address), "200 OK"),
        (format!("http://localhost:{}/", plain.address.port()), "200 OK"),
        (format!("https://{}/", tls.address), "certificate"),
    ] {
        let agent = Agent::start_logged("a", &CONSUL, &log);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        let check = json!({"HTTP": url, "Interval": "100ms", "Timeout": "1m", "Status": "warning"});
        put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 1, "Check": check}));
        let answer =
            |stream| serve(stream, &|_| redirect(302, &location)).expect("the agent closes the connection");

        let (first, _) = listener.accept().expect("a check");
        let limit = agent.allow_files(1);
        answer(first);
        crate::harness::logged(&log, &["the agent could not make a check", "Too many open files"]);
        agent.allow_files(limit);
        let (second, _) = listener.accept().expect("another check");
        let result = &super::get(&agent, "health/checks/web")[0];
        assert_eq!(result["Status"], "warning", "{location}: {result}");

        answer(second);
        let result = &watch(&agent, "health/checks/web", |all| all[0]["Status"] != "warning")[0];
        let output = result["Output"].as_str().expect("an output");
        assert!(output.contains(later_output) && !output.contains("open files"), "{location}: {output}");
    }
}
