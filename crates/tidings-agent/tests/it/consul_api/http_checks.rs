//! Tests HTTP health checks, registered through the Consul API or the native API, against loopback servers
//! that record the requests they receive.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use super::{CONSUL_FLAGS, consul_put, repeat_blocking_query_until};
use crate::harness::stub_server::{OK_RESPONSE, RecordingServer};
use crate::harness::{Agent, reserve_address};
use crate::process::resilience::agent_launch_script;

fn redirect_response(status: u16, location: &str) -> String {
    format!("HTTP/1.1 {status} Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
}

/// Registers a service whose `check` runs once, asserts that the check gets `expected_status`, and returns
/// the check's output.
#[track_caller]
pub(super) fn run_check_once(agent: &Agent, name: &str, mut check: Value, expected_status: &str) -> String {
    check["Interval"] = json!("1h");
    check["Status"] = json!(if expected_status == "warning" { "critical" } else { "warning" });
    consul_put(agent, "agent/service/register", &json!({"Name": name, "Port": 1, "Check": check}));
    let has_result =
        |checks: &Value| checks[0]["Status"].is_string() && checks[0]["Status"] != check["Status"];
    let result = &repeat_blocking_query_until(agent, &format!("health/checks/{name}"), has_result)[0];
    assert_eq!(result["Status"], expected_status, "{check}: {result}");
    result["Output"].as_str().expect("an output").to_owned()
}

#[test]
fn redirect_to_another_server_drops_credentials() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let other_server = RecordingServer::start(|target| {
        if target == "/in" { redirect_response(307, "/end") } else { OK_RESPONSE.to_owned() }
    });
    let other_url = format!("http://{}/in", other_server.address);
    let checked_server = RecordingServer::start(move |target| {
        redirect_response(307, if target == "/out" { &other_url } else { "/out" })
    });
    let headers = json!({"Cookie": ["secret"], "X-Api-Key": ["secret"], "Host": ["secret.example"]});
    for (name, user_info, authorization) in
        [("url", "u:p%40ss@", "basic dtpwqhnz"), ("header", "", "bearer secret")]
    {
        let url = format!("http://{user_info}{}/start?token=secret", checked_server.address);
        let mut check = json!({"HTTP": url, "Method": "POST", "Header": headers, "Body": "secret"});
        if user_info.is_empty() {
            check["Header"]["Authorization"] = json!([authorization]);
        }
        let output = run_check_once(&agent, name, check, "passing");

        let checked_server_requests = [checked_server.next_request(), checked_server.next_request()];
        for target in ["/in", "/end"] {
            let request = other_server.next_request();
            assert!(request.starts_with(&format!("post {target} ")), "{request}");
            assert!(!request.contains("secret") && !request.contains("authorization"), "{request}");
            assert!(request.contains(&format!("host: {}\r\n", other_server.address)), "{request}");
        }
        for request in checked_server_requests {
            for expected_text in [
                authorization,
                "cookie: secret",
                "x-api-key: secret",
                "host: secret.example",
                "\r\n\r\nsecret",
            ] {
                assert!(request.contains(expected_text), "{expected_text:?} is not in {request}");
            }
        }
        // The output is gossiped to all nodes, so it must not contain the credentials.
        assert_eq!(output, format!("HTTP POST http://{}/start: 200 OK Output: well", checked_server.address));
    }
}

#[test]
fn only_consul_api_checks_follow_redirects() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let other_server = RecordingServer::start_ok();
    let other_url = format!("http://{}/", other_server.address);
    let checked_server = RecordingServer::start(move |_| redirect_response(302, &other_url));
    let url = format!("http://{}/", checked_server.address);

    agent.run_cli_ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    agent.poll_json_until("/v1/services/native/1", |instance| {
        instance["health"] == "failing"
            && instance["error"].as_str().is_some_and(|error| error.contains("302"))
    });
    assert!(other_server.requests.try_recv().is_err());

    run_check_once(&agent, "consul", json!({"HTTP": url, "Method": "POST", "Body": "x"}), "passing");
    let request = other_server.next_request();
    assert!(request.starts_with("get / ") && request.ends_with("\r\n\r\n"), "{request}");
}

#[test]
fn disable_redirects_makes_a_redirect_critical() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start(|target| {
        if target == "/login" { OK_RESPONSE.to_owned() } else { redirect_response(302, "/login") }
    });
    let check = json!({"HTTP": format!("http://{}/", server.address), "DisableRedirects": true});
    let output = run_check_once(&agent, "web", check, "critical");
    assert!(output.contains("302 Found"), "{output}");
}

#[test]
fn resolves_relative_redirects_and_stops_redirect_loops() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let other_server = RecordingServer::start_ok();
    let without_scheme = format!("//{}/x", other_server.address);
    let server = RecordingServer::start(move |target| match target {
        "/app/plain" => redirect_response(301, "live"),
        "/app/dot" => redirect_response(302, "./live"),
        "/app/query" => redirect_response(303, "?full=1"),
        "/app/host" => redirect_response(308, &without_scheme),
        "/app/live" | "/app/query?full=1" => OK_RESPONSE.to_owned(),
        _ => redirect_response(302, "/app/loop"),
    });
    let check_for_path = |name: &str| json!({"HTTP": format!("http://{}/app/{name}", server.address)});
    for name in ["plain", "dot", "query", "host"] {
        run_check_once(&agent, name, check_for_path(name), "passing");
    }
    assert_eq!(
        run_check_once(&agent, "loop", check_for_path("loop"), "critical"),
        "the request was redirected more than 10 times"
    );
}

#[test]
fn accepts_the_same_check_urls_as_consul() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start_ok();
    let port = server.address.port();
    for (name, url, target) in [
        ("query", format!("http://127.0.0.1:{port}?a=1"), "/?a=1"),
        ("escapes", format!("http://127.0.0.1:{port}/a b/é"), "/a%20b/%c3%a9"),
        ("no-host", format!("http://:{port}/"), "/"),
        ("user-only", format!("http://u:p@:{port}/"), "/"),
    ] {
        run_check_once(&agent, name, json!({"HTTP": url}), "passing");
        let request = server.next_request();
        assert!(request.starts_with(&format!("get {target} ")), "{request}");
        assert!(request.contains("accept: text/plain, text/*, */*\r\n"), "{request}");
    }
    let output =
        run_check_once(&agent, "invalid", json!({"HTTP": "http://u:secret@127.0.0.1:port/"}), "critical");
    assert!(output.contains("invalid port") && !output.contains("secret"), "{output}");
}

#[test]
fn check_passes_on_status_200_with_an_endless_body() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start(|_| "HTTP/1.1 200 OK\r\n\r\nand so on".to_owned());
    let url = format!("http://{}/", server.address);
    run_check_once(&agent, "consul", json!({"HTTP": url}), "passing");
    agent.run_cli_ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    agent.poll_json_until("/v1/services/native/1", |instance| instance["health"] == "passing");
}

#[test]
fn checks_ignore_proxy_variables_and_reuse_no_connection() {
    let proxy = RecordingServer::start_ok();
    let server = RecordingServer::start_ok();
    let proxy_variables = "http_proxy HTTP_PROXY all_proxy ALL_PROXY";
    let script = format!(
        "unset no_proxy NO_PROXY; for name in {proxy_variables}; do export $name=http://{}; done",
        proxy.address
    );
    let agent = Agent::start_via_shell(&agent_launch_script(&script), "a", &CONSUL_FLAGS);
    let url = format!("http://{}/", server.address);
    for name in ["first", "second"] {
        run_check_once(
            &agent,
            name,
            json!({"HTTP": url, "Header": {"Connection": ["keep-alive"]}}),
            "passing",
        );
        assert!(server.next_request().contains("user-agent: consul health check"));
    }
    agent.run_cli_ok(&["service", "register", "native", "--address", ":1", "--check", &url]);
    assert!(server.next_request().contains("user-agent: tidings/"));
    assert!(proxy.requests.try_recv().is_err());
}

fn start_self_signed_server() -> RecordingServer {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the usual versions")
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key);
    RecordingServer::start_with_tls(Some(Arc::new(config.expect("the key fits"))), |_| OK_RESPONSE.to_owned())
}

#[test]
fn verifies_certificates_unless_tls_skip_verify_is_set() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = start_self_signed_server();
    let url = format!("https://{}/", server.address);
    run_check_once(&agent, "skipped", json!({"HTTP": url, "TLSSkipVerify": true}), "passing");
    let output = run_check_once(&agent, "verified", json!({"HTTP": url}), "critical");
    assert!(output.contains("certificate"), "{output}");
}

/// A health check must not fail because the agent has no file descriptor left to follow a redirect. The
/// test's HTTP server delays its redirect response to the first health check until the agent has run out of
/// file descriptors.
#[cfg(target_os = "linux")]
#[test]
fn running_out_of_file_descriptors_does_not_fail_a_check() {
    use std::net::TcpListener;

    use crate::harness::stub_server::serve_one_request;

    let plain_server = RecordingServer::start_ok();
    let tls_server = start_self_signed_server();
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = dir.path().join("log");
    for (location, later_output) in [
        (format!("http://{}/", plain_server.address), "200 OK"),
        (format!("http://localhost:{}/", plain_server.address.port()), "200 OK"),
        (format!("https://{}/", tls_server.address), "certificate"),
    ] {
        let agent = Agent::start_with_log_file("a", &CONSUL_FLAGS, &log_path);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        let check = json!({"HTTP": url, "Interval": "100ms", "Timeout": "1m", "Status": "warning"});
        consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 1, "Check": check}));
        let send_redirect = |stream| {
            serve_one_request(stream, &|_| redirect_response(302, &location))
                .expect("the agent closes the connection");
        };

        let (first_connection, _) = listener.accept().expect("a check");
        let original_limit = agent.set_open_file_limit(1);
        send_redirect(first_connection);
        crate::harness::wait_for_log(&log_path, &["cannot run", "Too many open files"]);
        agent.set_open_file_limit(original_limit);
        let (second_connection, _) = listener.accept().expect("another check");
        // Depending on how many runs had no result, the instance is doubtful by now, but it has not failed.
        assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "passing", "{location}");

        send_redirect(second_connection);
        let result = &repeat_blocking_query_until(&agent, "health/checks/web", |checks| {
            checks[0]["Output"].as_str().is_some_and(|output| output.contains(later_output))
        })[0];
        let output = result["Output"].as_str().expect("an output");
        assert!(!output.contains("open files"), "{location}: {output}");
    }
}

#[test]
fn follows_only_the_redirects_that_consul_follows() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start(|target| {
        target[1..]
            .parse()
            .map_or_else(|_| OK_RESPONSE.to_owned(), |status| redirect_response(status, "/end"))
    });
    for status in 300..=309 {
        let expected = if [301, 302, 303, 307, 308].contains(&status) { "passing" } else { "critical" };
        let check = json!({"HTTP": format!("http://{}/{status}", server.address)});
        run_check_once(&agent, &format!("web-{status}"), check, expected);
    }
}

#[test]
fn header_names_keep_their_spelling() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start_ok();
    let check = json!({"HTTP": format!("http://{}/", server.address), "Header": {"SOAPAction": ["x"]}});
    run_check_once(&agent, "web", check, "passing");
    assert!(server.next_raw_request().contains("\r\nSOAPAction: x\r\n"));
}

#[test]
fn a_refused_connection_is_described_in_plain_words() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let output = run_check_once(&agent, "web", json!({"TCP": reserve_address().to_string()}), "critical");
    assert!(output.starts_with("the health check cannot connect ("), "{output}");
}
