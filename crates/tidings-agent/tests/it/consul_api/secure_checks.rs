//! Tests TLS and gRPC health checks, registered through the Consul API or the native API.

use std::error::Error;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::{fs, thread};

use axum::body::Bytes;
use axum::http::{HeaderMap, Request, Response};
use h2::RecvStream;
use h2::server::SendResponse;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

use super::http_checks::run_check_once;
use super::{CONSUL_FLAGS, consul_put, repeat_blocking_query_until};
use crate::harness::Agent;
use crate::harness::process::Process;
use crate::harness::stub_server::{OK_RESPONSE, RecordingServer};
use crate::process::resilience::agent_launch_script;

const SERVER_NAME: &str = "web.test";
const X509_V1_PEM: &str = include_str!("x509_v1.pem");

type ServerResult = Result<(), Box<dyn Error + Send + Sync>>;

/// A certificate for [`SERVER_NAME`], with its key.
struct Identity {
    params: CertificateParams,
    certificate: Certificate,
    key: KeyPair,
}

impl Identity {
    /// Creates a self-signed CA certificate, as `openssl req -x509` does.
    fn self_signed_ca(expiry_year: i32) -> Self {
        let mut params = CertificateParams::new([SERVER_NAME.to_owned()]).expect("a valid name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        Self { params, certificate, key }
    }

    fn issue_leaf(&self) -> Self {
        self.issue("leaf", |_| {})
    }

    /// Issues a certificate with `CA:TRUE`, as `openssl req -x509 -CA` does.
    fn issue_ca(&self, common_name: &str, edit: impl FnOnce(&mut CertificateParams)) -> Self {
        self.issue(common_name, |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            edit(params);
        })
    }

    fn issue(&self, common_name: &str, edit: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::new([SERVER_NAME.to_owned()]).expect("a valid name");
        params.distinguished_name.push(DnType::CommonName, common_name);
        edit(&mut params);
        let key = KeyPair::generate().expect("a key");
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&key, &issuer).expect("a certificate");
        Self { params, certificate, key }
    }

    fn server_config(&self) -> ServerConfig {
        server_config(&self.certificate.pem(), &self.key.serialize_pem(), &TLS13)
    }
}

/// Builds a server's configuration without checking that the key belongs to the certificate.
fn server_config(
    certificate_pem: &str,
    key_pem: &str,
    version: &'static SupportedProtocolVersion,
) -> ServerConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = CertificateDer::pem_slice_iter(certificate_pem.as_bytes()).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("a supported key");
    ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
}

fn start_https_server(config: ServerConfig) -> SocketAddr {
    RecordingServer::start_with_tls(Some(Arc::new(config)), |_| OK_RESPONSE.to_owned()).address
}

/// Starts an agent that trusts `identities`. Its `SSL_CERT_FILE` has a BOM and CRLF line endings.
fn start_agent_trusting(identities: &[&Identity]) -> (Agent, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("trusted.pem");
    let bundle: String = identities.iter().map(|identity| identity.certificate.pem()).collect();
    fs::write(&path, format!("\u{feff}{}", bundle.replace('\n', "\r\n"))).expect("a writable file");
    let script = agent_launch_script(&format!("export SSL_CERT_FILE='{}'", path.display()));
    (Agent::start_via_shell(&script, "a", &CONSUL_FLAGS), dir)
}

pub(super) fn register_native(agent: &Agent, name: &str, check: &str) {
    agent.run_cli_ok(&[
        "service",
        "register",
        name,
        "--address",
        "127.0.0.1:1",
        "--check",
        check,
        "--every",
        "1s",
    ]);
}

/// Waits until the native instance fails with `expected_error`, or passes if that is `None`.
pub(super) fn wait_for_native(agent: &Agent, name: &str, expected_error: Option<&str>) {
    agent.poll_json_until(&format!("/v1/services/{name}/1"), |instance| match expected_error {
        Some(text) => instance["health"] == "failing" && instance["error"].to_string().contains(text),
        None => instance["health"] == "passing",
    });
}

fn consul_status(expected_error: Option<&str>) -> &'static str {
    if expected_error.is_some() { "critical" } else { "passing" }
}

/// Asserts that on both APIs, an HTTPS check of `address` for [`SERVER_NAME`] fails with `expected_error`, or
/// passes if that is `None`.
pub(super) fn assert_https_result(
    agent: &Agent,
    name: &str,
    address: SocketAddr,
    skip_verify: bool,
    expected_error: Option<&str>,
) {
    let url = format!("https://{address}/");
    let check = json!({"HTTP": url, "TLSServerName": SERVER_NAME, "TLSSkipVerify": skip_verify});
    let output = run_check_once(agent, &format!("consul-{name}"), check, consul_status(expected_error));
    assert!(expected_error.is_none_or(|error| output.contains(error)), "{name}: {output}");
    let option = if skip_verify { "skip_verify" } else { "" };
    register_native(agent, name, &format!("{url} server_name={SERVER_NAME} {option}"));
    wait_for_native(agent, name, expected_error);
}

#[test]
fn certificate_with_the_ca_flag_is_verified_like_any_other() {
    let root = Identity::self_signed_ca(4000);
    let impostor = Identity::self_signed_ca(4000);
    let (agent, _dir) = start_agent_trusting(&[&root]);
    let intermediate = root.issue_ca("intermediate", |_| {});
    let not_a_ca = root.issue("intermediate", |_| {});
    let constrained = root.issue_ca("intermediate", |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let unchanged: fn(&mut CertificateParams) = |_| {};
    let expire: fn(&mut CertificateParams) = |params| params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    let for_clients: fn(&mut CertificateParams) =
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (name, issuer, edit, error) in [
        ("direct", &root, unchanged, None),
        ("indirect", &intermediate, unchanged, None),
        ("forged", &impostor, unchanged, Some("UnknownIssuer")),
        (
            "unknown",
            &impostor.issue_ca("other", unchanged).issue_ca("intermediate", unchanged),
            unchanged,
            Some("UnknownIssuer"),
        ),
        ("not-a-ca", &not_a_ca, unchanged, Some("EndEntityUsedAsCa")),
        ("constrained", &constrained, unchanged, Some("NameConstraintViolation")),
        ("expired", &root, expire, Some("expired")),
        ("client", &root, for_clients, Some("server authentication")),
    ] {
        let leaf = issuer.issue_ca("leaf", edit);
        let chain = leaf.certificate.pem() + &issuer.certificate.pem();
        let address = start_https_server(server_config(&chain, &leaf.key.serialize_pem(), &TLS13));
        assert_https_result(&agent, name, address, false, error);
    }
}

#[test]
fn trusted_certificate_needs_no_trusted_issuer() {
    let authority = Identity::self_signed_ca(4000);
    let trusted = authority.issue_leaf();
    let (agent, _dir) = start_agent_trusting(&[&trusted]);
    assert_https_result(&agent, "trusted", start_https_server(trusted.server_config()), false, None);
    let sibling = start_https_server(authority.issue_leaf().server_config());
    assert_https_result(&agent, "sibling", sibling, false, Some("UnknownIssuer"));
}

#[test]
fn authorities_are_read_from_ssl_cert_dir() {
    let authority = Identity::self_signed_ca(4000);
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("any name"), format!("\u{feff}{}", authority.certificate.pem()))
        .expect("a writable file");
    fs::write(dir.path().join("README"), "not a certificate").expect("a writable file");
    fs::create_dir(dir.path().join("subdirectory")).expect("a directory");
    let setup = format!("mkfifo '{0}/pipe'; export SSL_CERT_DIR='{0}/missing::{0}'", dir.path().display());
    let agent = Agent::start_via_shell(&agent_launch_script(&setup), "a", &CONSUL_FLAGS);
    let address = start_https_server(authority.issue_leaf().server_config());
    assert_https_result(&agent, "web", address, false, None);
}

#[test]
fn server_name_is_the_host_header_of_native_checks_only() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let config = Arc::new(Identity::self_signed_ca(4000).server_config());
    for (index, (server_name, native_host)) in
        [(SERVER_NAME, SERVER_NAME), ("::1", "127.0.0.1")].into_iter().enumerate()
    {
        let server = RecordingServer::start_with_tls(Some(Arc::clone(&config)), |_| OK_RESPONSE.to_owned());
        let url = format!("https://{}/", server.address);
        let check = json!({"HTTP": url, "TLSServerName": server_name, "TLSSkipVerify": true});
        run_check_once(&agent, &format!("consul-{index}"), check, "passing");
        register_native(
            &agent,
            &format!("native-{index}"),
            &format!("{url} skip_verify server_name={server_name}"),
        );
        for host in ["127.0.0.1", native_host] {
            let request = server.next_request();
            assert!(
                request.contains(&format!("\r\nhost: {host}:{}\r\n", server.address.port())),
                "{request}"
            );
        }
    }
}

#[test]
fn https_check_passes_on_a_server_with_http2_only() {
    let identity = Identity::self_signed_ca(4000);
    let (agent, _dir) = start_agent_trusting(&[&identity]);
    let runtime = Runtime::new().expect("a runtime");
    let address = start_grpc_server(&runtime, Some(identity.server_config()));
    assert_https_result(&agent, "web", address, false, None);

    let check = json!({"HTTP": format!("https://{address}/moved"), "TLSSkipVerify": true, "Method": "POST",
                       "Body": "ping", "Header": {"Host": ["site.test"], "Connection": ["keep-alive"]}});
    let output = run_check_once(&agent, "post", check, "passing");
    assert!(output.ends_with("Output: POST https://site.test/ ping"), "{output}");
}

#[test]
fn skip_verify_accepts_a_v1_certificate_if_the_server_has_its_key() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let wrong_key = KeyPair::generate().expect("a key").serialize_pem();
    for (name, version) in [("tls12", &TLS12), ("tls13", &TLS13)] {
        for (key, status) in [(X509_V1_PEM, "passing"), (&wrong_key, "critical")] {
            let address = start_https_server(server_config(X509_V1_PEM, key, version));
            let check = json!({"HTTP": format!("https://{address}/"), "TLSSkipVerify": true});
            run_check_once(&agent, &format!("{name}-{status}"), check, status);
        }
    }
}

#[test]
fn certificate_must_be_trusted_unexpired_and_valid_for_the_server_name() {
    let trusted = Identity::self_signed_ca(4000);
    let expired = Identity::self_signed_ca(2000);
    let untrusted = Identity::self_signed_ca(4000);
    let (agent, _dir) = start_agent_trusting(&[&trusted, &expired]);
    for (name, identity, server_name, error) in [
        ("ca", &trusted, SERVER_NAME, None),
        ("leaf", &trusted.issue_leaf(), SERVER_NAME, None),
        ("misnamed-ca", &trusted, "other.test", Some("not valid for name")),
        ("misnamed-leaf", &trusted.issue_leaf(), "::1", Some("not valid for name")),
        ("expired-ca", &expired, SERVER_NAME, Some("expired")),
        ("untrusted-ca", &untrusted, SERVER_NAME, Some("UnknownIssuer")),
        ("untrusted-leaf", &untrusted.issue_leaf(), SERVER_NAME, Some("UnknownIssuer")),
    ] {
        let address = start_https_server(identity.server_config());
        let https = json!({"HTTP": format!("https://{address}/"), "TLSServerName": server_name});
        let tcp = json!({"TCP": address, "TCPUseTLS": true, "TLSServerName": server_name});
        for (kind, check) in [("https", https), ("tcp", tcp)] {
            let output = run_check_once(&agent, &format!("{name}-{kind}"), check, consul_status(error));
            assert!(error.is_none_or(|error| output.contains(error)), "{name}: {output}");
        }
        register_native(&agent, name, &format!("https://:{} server_name={server_name}", address.port()));
        wait_for_native(&agent, name, error);
    }
}

#[test]
fn tls_and_grpc_checks_fail_on_a_port_with_another_protocol() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(OK_RESPONSE.as_bytes());
        }
    });
    let check = json!({"TCP": address, "TCPUseTLS": true, "TLSSkipVerify": true});
    let output = run_check_once(&agent, "tls", check, "critical");
    assert!(output.contains("TLS handshake"), "{output}");
    let output = run_check_once(&agent, "grpc", json!({"GRPC": address}), "critical");
    assert!(output.contains("not valid gRPC"), "{output}");
}

/// Starts a mock gRPC server, which runs until `runtime` is dropped. It also answers plain HTTP/2 requests.
fn start_grpc_server(runtime: &Runtime, tls: Option<ServerConfig>) -> SocketAddr {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("an address");
    let acceptor = tls.map(|mut config| {
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    });
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Some(acceptor) = acceptor else { return serve_grpc(stream).await };
                let stream = acceptor.accept(stream).await?;
                stream.get_ref().1.alpn_protocol().ok_or("gRPC requires ALPN")?;
                serve_grpc(stream).await
            });
        }
    });
    address
}

async fn serve_grpc(stream: impl AsyncRead + AsyncWrite + Unpin) -> ServerResult {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, responder)) = connection.accept().await.transpose()? {
        if request.headers().contains_key("content-type") {
            tokio::spawn(answer_grpc_call(request, responder));
        } else {
            tokio::spawn(echo_http2_request(request, responder));
        }
    }
    Ok(())
}

/// Redirects to `/`, and there responds with the request's method, URI and body.
async fn echo_http2_request(
    mut request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
) -> ServerResult {
    if request.uri().path() != "/" {
        responder.send_response(Response::builder().status(307).header("location", "/").body(())?, true)?;
        return Ok(());
    }
    let body = request.body_mut().data().await.transpose()?.unwrap_or_default();
    let echo = format!("{} {} {}", request.method(), request.uri(), String::from_utf8_lossy(&body));
    Ok(responder.send_response(Response::new(()), false)?.send_data(echo.into(), true)?)
}

/// Sends the response that the request's service name selects.
async fn answer_grpc_call(
    mut request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
) -> ServerResult {
    const SERVING: &[u8] = b"\0\0\0\0\x02\x08\x01";
    const SERVICE_NAME_OFFSET: usize = 7;

    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
    let message = request.body_mut().data().await.ok_or("no request body")??;
    let head = Response::builder().header("content-type", "application/grpc");
    let (body, status): (&'static [u8], _) = match message.get(SERVICE_NAME_OFFSET..).unwrap_or_default() {
        b"" | b"shop.Cart" => (SERVING, Some(0)),
        b"down" => (b"\0\0\0\0\x02\x08\x02", Some(0)),
        b"late-error" => (SERVING, Some(13)),
        b"no-status" => (SERVING, None),
        b"long" => (&[0; 8_000], Some(0)),
        _ => {
            let head = head.header("grpc-status", 5).header("grpc-message", "no%20such%0Aname");
            responder.send_response(head.body(())?, true)?;
            return Ok(());
        }
    };
    let mut stream = responder.send_response(head.body(())?, false)?;
    // A message may span several frames.
    stream.send_data(Bytes::from_static(&body[..3]), false)?;
    stream.send_data(Bytes::from_static(&body[3..]), status.is_none())?;
    if let Some(status) = status {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", status.into());
        stream.send_trailers(trailers)?;
    }
    Ok(())
}

#[test]
fn grpc_check_passes_only_on_a_complete_serving_response() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let runtime = Runtime::new().expect("a runtime");
    let address = start_grpc_server(&runtime, None);
    let cases = [
        ("", None),
        ("/shop.Cart", None),
        ("/down", Some("NOT_SERVING")),
        ("/late-error", Some("status 13")),
        ("/no-status", Some("grpc-status is missing")),
        ("/long", Some("too long")),
        ("/other", Some("does not know the checked service (no such name)")),
    ];
    for (index, (service, error)) in cases.into_iter().enumerate() {
        let check = json!({"GRPC": format!("{address}{service}")});
        let output = run_check_once(&agent, &format!("consul-{index}"), check, consul_status(error));
        assert!(output.contains(error.unwrap_or("success")), "{service}: {output}");
        let name = format!("native-{index}");
        register_native(&agent, &name, &format!("grpc://:{}{service}", address.port()));
        wait_for_native(&agent, &name, error);
    }
}

#[test]
fn grpc_check_over_tls_applies_the_tls_options() {
    let identity = Identity::self_signed_ca(4000);
    let (agent, _dir) = start_agent_trusting(&[&identity]);
    let runtime = Runtime::new().expect("a runtime");
    let address = start_grpc_server(&runtime, Some(identity.server_config()));
    for (name, mut check, status) in [
        ("named", json!({"GRPCUseTLS": true, "TLSServerName": SERVER_NAME}), "passing"),
        ("skipped", json!({"GRPCUseTLS": true, "TLSSkipVerify": true}), "passing"),
        ("unnamed", json!({"GRPCUseTLS": true}), "critical"),
        ("plaintext", json!({}), "critical"),
    ] {
        check["GRPC"] = json!(address);
        run_check_once(&agent, name, check, status);
    }
}

#[test]
fn native_tls_checks_are_read_from_the_config_file_and_the_data_directory() {
    let identity = Identity::self_signed_ca(4000);
    let runtime = Runtime::new().expect("a runtime");
    let grpc_address = start_grpc_server(&runtime, Some(identity.server_config()));
    let https_address = start_https_server(identity.server_config());
    let dir = tempfile::tempdir().expect("a directory");
    let config_path = format!("{}/tidings.toml", dir.path().display());
    let data_dir = format!("{}/data", dir.path().display());
    let config =
        format!("[[service]]\nname = 'file'\nport = 1\ncheck = 'https://{https_address} skip_verify'");
    fs::write(&config_path, config).expect("a writable file");
    let flags = ["--config", &config_path, "--data-dir", &data_dir];

    let mut agent = Agent::start("a", &flags);
    register_native(&agent, "saved", &format!("grpcs://{grpc_address}/shop.Cart skip_verify"));
    agent.signal("TERM");
    agent.wait_for_exit();

    let agent = Agent::start("a", &flags);
    wait_for_native(&agent, "file", None);
    wait_for_native(&agent, "saved", None);
}

#[test]
#[ignore = "needs python3 with grpcio and grpcio-health-checking"]
fn real_grpc_server_passes_and_fails_its_checks() {
    let authority = Identity::self_signed_ca(4000);
    let identity = authority.issue_leaf();
    let (agent, dir) = start_agent_trusting(&[&authority]);
    fs::write(dir.path().join("key.pem"), identity.key.serialize_pem()).expect("a writable file");
    fs::write(dir.path().join("cert.pem"), identity.certificate.pem()).expect("a writable file");
    let mut python = Command::new("python3");
    python.args(["-c", include_str!("grpc_server.py"), "key.pem", "cert.pem"]);
    let mut server = Process::spawn_reading(python.current_dir(&dir).stdin(Stdio::piped()));
    let ports = server.next_line();
    let (plain_port, tls_port) = ports.trim().split_once(' ').expect("the gRPC server starts");

    run_check_once(&agent, "server", json!({"GRPC": format!("127.0.0.1:{plain_port}")}), "passing");
    register_native(&agent, "plain", &format!("grpc://:{plain_port}/shop.Cart"));
    register_native(&agent, "tls", &format!("grpcs://:{tls_port}/shop.Cart server_name={SERVER_NAME}"));
    let checks = json!([
        {"GRPC": format!("127.0.0.1:{plain_port}/shop.Cart"), "Interval": "1s"},
        {"GRPC": format!("127.0.0.1:{tls_port}/shop.Cart"), "Interval": "1s",
         "GRPCUseTLS": true, "TLSServerName": SERVER_NAME},
    ]);
    consul_put(&agent, "agent/service/register", &json!({"Name": "cart", "Port": 1, "Checks": checks}));
    let wait_for_all = |error| {
        wait_for_native(&agent, "plain", error);
        wait_for_native(&agent, "tls", error);
        repeat_blocking_query_until(&agent, "health/checks/cart", |checks| {
            (0..2).all(|index| checks[index]["Status"] == consul_status(error))
        });
    };

    wait_for_all(Some("does not know the checked service"));
    let mut commands = server.child.stdin.take().expect("a pipe");
    for (status, error) in [("SERVING", None), ("NOT_SERVING", Some("NOT_SERVING")), ("SERVING", None)] {
        writeln!(commands, "{status}").expect("the server is running");
        wait_for_all(error);
    }
    drop(commands);
    server.child.wait().expect("the server stops");
    wait_for_all(Some("connect"));
}

#[test]
fn only_a_current_authority_signs_for_a_server() {
    let issuer = Identity::self_signed_ca(4000);
    let expire = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    let expired = issuer.issue_ca("expired", expire);
    let early = issuer.issue_ca("early", |params| params.not_before = rcgen::date_time_ymd(3000, 1, 1));
    let server = issuer.issue("server", |params| params.is_ca = IsCa::ExplicitNoCa);
    let restricted =
        issuer.issue_ca("restricted", |params| params.key_usages = vec![KeyUsagePurpose::CrlSign]);
    let predecessor = issuer.issue_ca("renewed", expire);
    let renewed = issuer.issue_ca("renewed", |params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign]);
    let (agent, _dir) =
        start_agent_trusting(&[&expired, &early, &server, &restricted, &predecessor, &renewed]);
    for (name, identity, error) in [
        ("expired", &expired.issue_leaf(), Some("issuer has expired")),
        ("early", &early.issue_leaf(), Some("not valid yet")),
        ("impostor", &server.issue_leaf(), Some("not a certificate authority")),
        ("restricted", &restricted.issue_leaf(), Some("not a certificate authority")),
        ("itself", &server, None),
        ("renewed", &renewed.issue_leaf(), None),
    ] {
        assert_https_result(&agent, name, start_https_server(identity.server_config()), false, error);
    }
}
