//! Tests that an HTTP server that passes its check at Consul also passes here, on both APIs.

use serde_json::json;

use super::CONSUL_FLAGS;
use super::http_checks::run_check_once;
use super::secure_checks::{register_native, wait_for_native};
use crate::harness::Agent;
use crate::harness::stub_server::RecordingServer;

#[test]
fn unusual_responses_pass() {
    let with_headers = |headers: &str| format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: 4\r\n\r\nwell");
    let with_status_line = |line: &str| format!("{line}\r\nContent-Length: 4\r\n\r\nwell");
    let many_headers: String = (0..30_000).map(|index| format!("X-{index}: a\r\n")).collect();
    let agent = Agent::start("a", &CONSUL_FLAGS);
    for (name, response) in [
        ("folded", with_headers("Content-Security-Policy: default-src 'self';\n    img-src *\r\n")),
        ("space-before-colon", with_headers("X-A : b\r\n")),
        ("invalid-name", with_headers("X (a): b\r\n: c\r\n")),
        ("control-character", with_headers("X-A: b\0\x01\rc\r\n")),
        ("many-headers", with_headers(&many_headers)),
        ("large-header", with_headers(&format!("X-A: {}\r\n", "b".repeat(1 << 20)))),
        ("spaces-in-status", with_status_line("HTTP/1.1  200  OK")),
        ("control-in-reason", with_status_line("HTTP/1.1 200 O\x01K")),
        ("other-version", with_status_line("HTTP/2.0 200 OK")),
        ("empty-length", "HTTP/1.1 200 OK\r\nContent-Length:\r\n\r\nwell".to_owned()),
        (
            "chunked-1-0",
            "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nwell\r\n0\r\n\r\n".to_owned(),
        ),
    ] {
        let server = RecordingServer::start(move |_| response.clone());
        let url = format!("http://{}/", server.address);
        let output = run_check_once(&agent, &format!("consul-{name}"), json!({"HTTP": url}), "passing");
        assert!(output.ends_with("Output: well"), "{name}: {output}");
        register_native(&agent, name, &url);
        wait_for_native(&agent, name, None);
        agent.run_cli_ok(&["service", "deregister", name]);
    }
}

/// Native checks always send `GET`.
#[test]
fn request_has_a_length_if_it_has_a_body_or_its_method_expects_one() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let server = RecordingServer::start_ok();
    for (method, body, expected_length) in [
        ("POST", "", Some("0")),
        ("PUT", "", Some("0")),
        ("PATCH", "", Some("0")),
        ("GET", "", None),
        ("DELETE", "abc", Some("3")),
    ] {
        let check = json!({"HTTP": format!("http://{}/", server.address), "Method": method, "Body": body,
                           "Header": {"content-length": ["9"], "x-api-key": ["k"]}});
        run_check_once(&agent, method, check, "passing");
        let request = server.next_raw_request();
        let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: "));
        assert_eq!(length, expected_length, "{request}");
        assert!(request.contains("\r\nx-api-key: k\r\n"), "{request}");
    }
}

/// Linux drops the packets for a listener whose accept queue is full. Each address family is the broken one
/// once, because the resolver decides which comes first.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root and IPv6"]
fn host_passes_if_one_of_its_addresses_drops_packets() {
    use std::net::{SocketAddr, TcpListener, TcpStream};

    use crate::harness::stub_server::OK_RESPONSE;

    let dir = tempfile::tempdir().expect("a directory");
    let hosts_path = dir.path().join("hosts");
    std::fs::write(&hosts_path, "::1 web.test\n127.0.0.1 web.test\n").expect("a writable file");
    let script = format!(
        r#"exec unshare --mount sh -c 'mount --bind {} /etc/hosts && exec "$0" "$@"' "$0" "$@""#,
        hosts_path.display()
    );
    let agent = Agent::start_via_shell(&script, "a", &CONSUL_FLAGS);
    for (name, working_ip, broken_ip) in [("ipv6", "127.0.0.1", "::1"), ("ipv4", "::1", "127.0.0.1")] {
        let port = crate::harness::reserve_address().port();
        let working = TcpListener::bind((working_ip, port)).expect("a free port");
        let _server = RecordingServer::start_on(working, None, |_| OK_RESPONSE.to_owned());
        let broken = TcpListener::bind((broken_ip, port)).expect("a free port");
        rustix::net::listen(&broken, 0).expect("a shorter queue");
        let broken_address: SocketAddr = broken.local_addr().expect("an address");
        let _queued = TcpStream::connect(broken_address).expect("the queue has one place");

        let url = format!("http://web.test:{port}/");
        run_check_once(&agent, &format!("{name}-http"), json!({"HTTP": url}), "passing");
        run_check_once(&agent, &format!("{name}-tcp"), json!({"TCP": format!("web.test:{port}")}), "passing");
        register_native(&agent, name, &url);
        wait_for_native(&agent, name, None);
    }
}
