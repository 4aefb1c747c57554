//! Tests HTTPS checks, on both APIs, against nginx and Node.js with certificates from `openssl`.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::CONSUL_FLAGS;
use super::http_checks::run_check_once;
use super::secure_checks::{assert_https_result, register_native, wait_for_native};
use crate::harness::process::Process;
use crate::harness::{Agent, reserve_address};
use crate::process::resilience::agent_launch_script;
use crate::services::third_party_tools::start_server;

/// Creates `NAME.pem` and `NAME.key` for each server, and `trusted.pem` with the authorities.
const CREATE_CERTIFICATES: &str = r#"
    create() {
        name=$1 key=$2
        shift 2
        openssl req -x509 -nodes -subj "/CN=$name" -newkey "$key" -keyout "$name.key" -out "$name.pem" "$@"
    }
    issue() {
        name=$1 key=$2 ca=$3
        shift 3
        create "$name" "$key" -CA "$ca.pem" -CAkey "$ca.key" "$@"
    }
    names=subjectAltName=DNS:web.test
    create ca rsa:2048
    create short-ca rsa:1024
    cat ca.pem short-ca.pem >trusted.pem
    issue default rsa:2048 ca -addext $names
    issue short rsa:1024 ca -addext $names
    issue short-issuer rsa:2048 short-ca -addext $names
    issue sha1 rsa:2048 ca -addext $names -sha1
    issue p521 ec ca -addext $names -pkeyopt ec_paramgen_curve:P-521
    issue web.test rsa:2048 ca
    issue wildcard rsa:2048 ca -addext 'subjectAltName=DNS:*.test'
"#;

fn create_certificates() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new("sh").args(["-ec", CREATE_CERTIFICATES]).current_dir(&dir).output();
    let output = output.expect("sh runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    dir
}

fn start_agent(dir: &Path) -> Agent {
    let script = agent_launch_script(&format!("export SSL_CERT_FILE='{}/trusted.pem'", dir.display()));
    Agent::start_via_shell(&script, "a", &CONSUL_FLAGS)
}

/// Starts nginx with one `server` block for each of `sites`, all at `address`.
fn start_nginx(dir: &Path, address: SocketAddr, certificate: &str, sites: &[&str]) -> Process {
    let sites: String =
        sites.iter().map(|site| format!("server {{ listen {address} ssl; {site} }}")).collect();
    let config = format!(
        "daemon off; pid pid; error_log error; events {{}}
         http {{
             access_log off; client_body_temp_path b; proxy_temp_path p; fastcgi_temp_path f;
             uwsgi_temp_path u; scgi_temp_path s; ssl_ciphers DEFAULT:@SECLEVEL=0;
             ssl_certificate {certificate}.pem; ssl_certificate_key {certificate}.key;
             {sites}
         }}"
    );
    let config_path = dir.join("nginx.conf");
    fs::write(&config_path, config).expect("a writable file");
    start_server(Command::new("nginx").arg("-p").arg(dir).arg("-c").arg(config_path), address)
}

#[test]
#[ignore = "needs nginx and openssl"]
fn nginx_passes_or_the_message_names_the_tls_limit() {
    let dir = create_certificates();
    let agent = start_agent(dir.path());
    let folded_header = "add_header Content-Security-Policy \"default-src 'self';\n    img-src *\";";
    let cbc_only = "ssl_protocols TLSv1.2; ssl_ciphers ECDHE-RSA-AES128-SHA;";
    // Each case has the error with verification, and whether skipping verification removes that error.
    for (name, certificate, settings, error, passes_unverified) in [
        ("ca-flag", "default", "", None, true),
        ("folded", "default", folded_header, None, true),
        ("p521-key", "p521", "ssl_protocols TLSv1.2;", None, true),
        ("p521-group", "default", "ssl_protocols TLSv1.3; ssl_ecdh_curve secp521r1;", None, true),
        ("short-12", "short", "ssl_protocols TLSv1.2;", Some("RSA key of 1024 bits"), true),
        ("short-13", "short", "ssl_protocols TLSv1.3;", Some("RSA key of 1024 bits"), true),
        ("short-issuer", "short-issuer", "", Some("RSA key of 1024 bits"), true),
        ("sha1", "sha1", "", Some("such as SHA-1"), true),
        ("common-name", "web.test", "", Some("no subject alternative names"), true),
        ("wildcard", "wildcard", "", Some("a wildcard needs two labels"), true),
        ("tls-11", "default", "ssl_protocols TLSv1.1;", Some("neither TLS 1.2 nor TLS 1.3"), false),
        ("cbc", "default", cbc_only, Some("a cipher other than AES-GCM"), false),
    ] {
        let address = reserve_address();
        let _nginx = start_nginx(dir.path(), address, certificate, &[&format!("{settings} return 200;")]);
        assert_https_result(&agent, name, address, false, error);
        let unverified_error = error.filter(|_| !passes_unverified);
        assert_https_result(&agent, &format!("{name}-skip"), address, true, unverified_error);
    }
}

#[test]
#[ignore = "needs nginx and openssl"]
fn native_check_asks_nginx_for_the_site_that_it_names() {
    let dir = create_certificates();
    let agent = start_agent(dir.path());
    let address = reserve_address();
    let _nginx =
        start_nginx(dir.path(), address, "default", &["return 200;", "server_name web.test; return 503;"]);
    register_native(&agent, "native", &format!("https://:{}/ server_name=web.test", address.port()));
    wait_for_native(&agent, "native", Some("503"));

    // As at Consul, `TLSServerName` affects only the handshake, and a header selects the site.
    let mut check = json!({"HTTP": format!("https://{address}/"), "TLSServerName": "web.test"});
    run_check_once(&agent, "default-site", check.clone(), "passing");
    check["Header"] = json!({"Host": ["web.test"]});
    assert!(run_check_once(&agent, "named-site", check, "critical").contains("503"));
}

/// Starts the HTTPS server that `constructor` creates with the additional `options`.
fn start_node(dir: &Path, address: SocketAddr, constructor: &str, options: &str) -> Process {
    let program = format!(
        "const identity = {{key: fs.readFileSync('default.key'), cert: fs.readFileSync('default.pem')}};
         {constructor}({{...identity, {options}}}, (request, response) => response.end('well'))
             .listen({}, '127.0.0.1');",
        address.port()
    );
    start_server(Command::new("node").args(["-e", &program]).current_dir(dir), address)
}

#[test]
#[ignore = "needs node and openssl"]
fn node_passes_with_http2_only_but_not_if_it_requires_a_client_certificate() {
    let dir = create_certificates();
    let agent = start_agent(dir.path());
    let address = reserve_address();
    let _node = start_node(dir.path(), address, "http2.createSecureServer", "");
    assert_https_result(&agent, "http2", address, false, None);
    let address = reserve_address();
    let _node = start_node(dir.path(), address, "https.createServer", "requestCert: true");
    assert_https_result(&agent, "mutual", address, false, Some("requires a client certificate"));
}
