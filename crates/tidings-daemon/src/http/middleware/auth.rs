//! Middleware that authorises requests. It checks the `Host` header, the bearer token and, for writes, the
//! `Origin` header.
//!
//! A web page from another site can make a browser on this machine send requests to the agent in two ways.
//! The site's hostname may resolve to loopback (DNS rebinding), which the `Host` header reveals. Or the page
//! may post a form to the agent (cross-site request forgery), which the `Origin` header reveals.
//!
//! An IP address in `Host` is safe, because no site can make an IP address point elsewhere. Any hostname is
//! safe over HTTPS, because the name must be in the TLS certificate. A Unix socket is safe, because no web
//! page can use one.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::http::access_control::ConnectionKind;
use crate::http::access_control::exempt_paths::is_monitoring_path;
use crate::http::handlers::fallback::https_required_problem;
use crate::http::middleware::revocation::run_while_authorized;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::routes::table::need_of;
use crate::http::state::AppState;

/// The response header that names the responding node, which a client behind a load balancer cannot otherwise
/// know.
const NODE_NAME_HEADER: HeaderName = HeaderName::from_static("tidings-node");

/// Passes an authorised request on to its handler, and answers any other request with an error response. Adds
/// the API's common headers to the response.
pub(crate) async fn authorize_request(
    State(state): State<Arc<AppState>>,
    request: Request,
    next: Next,
) -> Response {
    let connection_kind = request.extensions().get().copied().unwrap_or(ConnectionKind::PlaintextRemote);
    let result = async {
        check_host_and_origin(&request, connection_kind, &state.allowed_hosts, request.method().is_safe())?;
        // The connection may be older than the certificate.
        let is_plain_http =
            matches!(connection_kind, ConnectionKind::PlaintextLoopback | ConnectionKind::PlaintextRemote);
        let plain_http_refusal = is_plain_http.then_some(https_required_problem as fn() -> Problem);
        let need =
            need_of(request.method(), request.extensions().get::<MatchedPath>().map(MatchedPath::as_str));
        run_while_authorized(&state, connection_kind, plain_http_refusal, need, request, next).await
    };
    let mut response = result.await.into_response();
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    if let Ok(name) = HeaderValue::from_str(state.node.name().as_str()) {
        headers.insert(NODE_NAME_HEADER, name);
    }
    response
}

pub(super) fn check_host_and_origin<B>(
    request: &axum::http::Request<B>,
    connection_kind: ConnectionKind,
    allowed_hosts: &[String],
    is_safe_method: bool,
) -> Result<(), Problem> {
    check_host_and_origin_with_aliases(request, connection_kind, allowed_hosts, is_safe_method, |_| false)
}

/// Like [`check_host_and_origin`], but also accepts a `Host` for which `is_alias` returns true. The operator
/// has not vouched for such a name, so a web page that was loaded from it may not write.
pub(crate) fn check_host_and_origin_with_aliases<B>(
    request: &axum::http::Request<B>,
    connection_kind: ConnectionKind,
    allowed_hosts: &[String],
    is_safe_method: bool,
    is_alias: fn(&str) -> bool,
) -> Result<(), Problem> {
    if connection_kind == ConnectionKind::UnixSocket {
        return Ok(());
    }
    let uri = request.uri();
    let headers = request.headers();
    let host = request_host(uri, headers, request.version())?;
    let allows_any_host = connection_kind == ConnectionKind::Tls || is_monitoring_path(uri.path());
    let is_trusted_host = |host: &Authority| allows_any_host || is_allowed_host(host.host(), allowed_hosts);
    if let Some(host) = host.as_ref().filter(|host| !is_trusted_host(host) && !is_alias(host.host())) {
        return Err(Problem::new(
            ProblemKind::HostNotAllowed,
            format!("this agent does not accept requests addressed to the host name {host}"),
            format!(
                "connect by IP address, or allow the host name by starting the agent with --api-host {}",
                host.host()
            ),
        ));
    }
    let Some(origin) = headers.get(header::ORIGIN).filter(|_| !is_safe_method) else { return Ok(()) };
    let origin = origin.to_str().ok().and_then(|origin| origin.parse::<Uri>().ok());
    let is_trusted_origin = origin.is_some_and(|origin| {
        let is_listed =
            || origin.host().is_some_and(|origin_host| matches_host_name(origin_host, allowed_hosts));
        host.is_some_and(|host| is_trusted_host(&host) && is_same_origin(&origin, &host)) || is_listed()
    });
    if is_trusted_origin {
        return Ok(());
    }
    Err(Problem::new(
        ProblemKind::CrossOriginWrite,
        "the agent refuses write requests from web pages on other sites (cross-origin requests)",
        "send the request from outside a browser, or allow the page's host name by starting the \
         agent with --api-host HOST",
    ))
}

/// Returns the host that a request is addressed to, from the request target or else the `Host` header.
/// Returns `None` for an HTTP/1.0 request without that header.
fn request_host(uri: &Uri, headers: &HeaderMap, version: Version) -> Result<Option<Authority>, Problem> {
    let bad_request = |detail| {
        Problem::new(
            ProblemKind::BadRequest,
            detail,
            "send exactly one Host header, containing the agent's address",
        )
    };
    if let Some(authority) = uri.authority() {
        return Ok(Some(authority.clone()));
    }
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = match (hosts.next(), hosts.next()) {
        (None, _) if version <= Version::HTTP_10 => return Ok(None),
        (Some(host), None) => host.to_str().ok().and_then(|host| host.parse::<Authority>().ok()),
        _ => return Err(bad_request("the request has no Host header, or more than one")),
    };
    host.map(Some).ok_or_else(|| bad_request("the Host header is not a valid host name or address"))
}

/// Returns whether `host` is an IP address, `localhost`, or one of `allowed_hosts`.
fn is_allowed_host(host: &str, allowed_hosts: &[String]) -> bool {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    unbracketed.parse::<IpAddr>().is_ok()
        || matches_host_name(host, &["localhost".to_owned()])
        || matches_host_name(host, allowed_hosts)
}

fn matches_host_name(host: &str, allowed_hosts: &[String]) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    allowed_hosts.iter().any(|name| name == "*" || name.eq_ignore_ascii_case(host))
}

/// Returns whether a page with this `origin` was served by `host`, possibly through a proxy that terminates
/// TLS.
fn is_same_origin(origin: &Uri, host: &Authority) -> bool {
    let default_port = match origin.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        Some(_) | None => return false,
    };
    let port_or_default = |port: Option<u16>| port.unwrap_or(default_port);
    origin.host().is_some_and(|origin_host| origin_host.eq_ignore_ascii_case(host.host()))
        && port_or_default(origin.port_u16()) == port_or_default(host.port_u16())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::access_control::exempt_paths::MONITORING_PATHS;

    fn test_allowed_hosts() -> Vec<String> {
        vec!["tidings.example".to_owned()]
    }

    #[test]
    fn allows_ip_addresses_localhost_and_configured_hosts() {
        for host in
            ["localhost", "LocalHost", "127.0.0.1", "10.0.0.7", "[::1]", "0.0.0.0", "Tidings.Example."]
        {
            assert!(is_allowed_host(host, &test_allowed_hosts()), "{host}");
        }
        for host in
            ["evil.example", "localhost.evil.example", "x.tidings.example", "10.0.0.7.evil.example", ""]
        {
            assert!(!is_allowed_host(host, &test_allowed_hosts()), "{host}");
            assert!(is_allowed_host(host, &["*".to_owned()]), "{host}");
        }
    }

    #[test]
    fn rejects_cross_origin_writes() {
        let check_write = |host: &str, origin: &str| {
            let request =
                axum::http::Request::post("/v1/leave").header("host", host).header("origin", origin);
            check_host_and_origin(
                &request.body(()).expect("a request"),
                ConnectionKind::PlaintextLoopback,
                &test_allowed_hosts(),
                false,
            )
        };
        for (host, origin) in [
            ("127.0.0.1:8435", "http://127.0.0.1:8435"),
            ("tidings.example", "https://tidings.example"),
            ("tidings.example", "http://tidings.example:80"),
            ("127.0.0.1:8435", "https://tidings.example"),
        ] {
            assert!(check_write(host, origin).is_ok(), "{host} {origin}");
        }
        for origin in ["http://evil.example", "http://127.0.0.1:3000", "null", "ftp://127.0.0.1:8435", ""] {
            assert_eq!(
                check_write("127.0.0.1:8435", origin).unwrap_err().kind(),
                ProblemKind::CrossOriginWrite,
                "{origin}"
            );
        }
    }

    #[test]
    fn host_check_exempts_health_probes_tls_and_unix_sockets() {
        let check_read_over = |connection_kind, version, path: &str, host: Option<&str>| {
            let mut request = axum::http::Request::get(path).version(version);
            if let Some(host) = host {
                request = request.header("host", host);
            }
            check_host_and_origin(&request.body(()).expect("a request"), connection_kind, &[], true)
                .map_err(|problem| problem.kind())
        };
        let check_read = |version, path: &str, host| {
            check_read_over(ConnectionKind::PlaintextLoopback, version, path, host)
        };
        assert_eq!(check_read(Version::HTTP_10, "/v1/status", None), Ok(()));
        assert_eq!(check_read(Version::HTTP_11, "/v1/status", None), Err(ProblemKind::BadRequest));
        assert_eq!(
            check_read(Version::HTTP_11, "/v1/status", Some("a.example")),
            Err(ProblemKind::HostNotAllowed)
        );
        for path in MONITORING_PATHS {
            assert_eq!(check_read(Version::HTTP_11, path, Some("a.example")), Ok(()));
        }
        for connection_kind in [ConnectionKind::Tls, ConnectionKind::UnixSocket] {
            assert_eq!(
                check_read_over(connection_kind, Version::HTTP_11, "/v1/status", Some("a.example")),
                Ok(()),
                "{connection_kind:?}"
            );
        }
    }
}
