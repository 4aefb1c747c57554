//! Decides which requests are answered: those for this host, with a token if they need one, and no writes from web pages of
//! other sites.
//!
//! A web page of another site can use a browser on this host to send requests to the agent. Its host name may resolve
//! to loopback (DNS rebinding), which shows in `Host`. Or it has a form that posts to the agent, which shows in
//! `SettingOrigin`. An IP address in `Host` is safe, since no site can make it point elsewhere. So is any name over HTTPS, since it
//! is in the certificate. No web page can use a Unix socket.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::http::access::ConnectionKind;
use crate::http::paths::is_monitoring_path;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// The header that names the node that answered. A client behind a load balancer cannot know it otherwise.
const NODE_NAME_HEADER: HeaderName = HeaderName::from_static("tidings-node");

/// Lets a request pass, or answers why it may not.
pub(crate) async fn authorize_request(
    State(desk): State<Arc<AppState>>,
    request: Request,
    next: Next,
) -> Response {
    let way = request.extensions().get().copied().unwrap_or(ConnectionKind::PlainRemote);
    let method = request.method();
    let path = request.uri().path();
    let admitted = check_host_and_origin(&request, way, &desk.allowed_hosts, method.is_safe())
        .and_then(|()| desk.access().authorize(way, method, path, request.headers()));
    let mut response = match admitted {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    if let Ok(name) = HeaderValue::from_str(desk.node.name().as_str()) {
        headers.insert(NODE_NAME_HEADER, name);
    }
    response
}

pub(super) fn check_host_and_origin<B>(
    request: &axum::http::Request<B>,
    way: ConnectionKind,
    names: &[String],
    safe: bool,
) -> Result<(), Problem> {
    if way == ConnectionKind::UnixSocket {
        return Ok(());
    }
    let uri = request.uri();
    let headers = request.headers();
    let host = request_host(uri, headers, request.version())?;
    let is_open = way == ConnectionKind::Tls || is_monitoring_path(uri.path());
    if let Some(host) = host.as_ref().filter(|host| !is_open && !is_allowed_host(host.host(), names)) {
        return Err(Problem::new(
            ProblemKind::ForeignHost,
            format!("this agent does not serve the host {host}"),
            format!("ask by an IP address, or start the agent with --api-host {}", host.host()),
        ));
    }
    let Some(origin) = headers.get(header::ORIGIN).filter(|_| !safe) else { return Ok(()) };
    let origin = origin.to_str().ok().and_then(|origin| origin.parse::<Uri>().ok());
    let same = origin.is_some_and(|origin| {
        let is_named = || origin.host().is_some_and(|site| matches_host_name(site, names));
        host.is_some_and(|host| is_same_origin(&origin, &host)) || is_named()
    });
    if same {
        return Ok(());
    }
    Err(Problem::new(
        ProblemKind::ForeignSite,
        "a web page of another site asked for this",
        "write with a program, from a page that is served under the agent's own name, or allow the page's host by --api-host",
    ))
}

/// The host that is asked for. It is in the target of the request, or else in the header `Host`, which HTTP/1.0 may
/// lack.
fn request_host(uri: &Uri, headers: &HeaderMap, version: Version) -> Result<Option<Authority>, Problem> {
    let bad = |detail| {
        Problem::new(ProblemKind::BadRequest, detail, "send one header Host with the agent's address")
    };
    if let Some(authority) = uri.authority() {
        return Ok(Some(authority.clone()));
    }
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = match (hosts.next(), hosts.next()) {
        (None, _) if version <= Version::HTTP_10 => return Ok(None),
        (Some(host), None) => host.to_str().ok().and_then(|host| host.parse::<Authority>().ok()),
        _ => return Err(bad("the request has no header Host, or more than one")),
    };
    host.map(Some).ok_or_else(|| bad("the header Host is no host"))
}

/// Whether `host` is an IP address, `localhost`, or one of the `names` that are served.
fn is_allowed_host(host: &str, names: &[String]) -> bool {
    let literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    literal.parse::<IpAddr>().is_ok()
        || matches_host_name(host, &["localhost".to_owned()])
        || matches_host_name(host, names)
}

fn matches_host_name(host: &str, names: &[String]) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    names.iter().any(|name| name == "*" || name.eq_ignore_ascii_case(host))
}

/// Whether a page from `origin` came from `host`, perhaps through a proxy that speaks TLS.
fn is_same_origin(origin: &Uri, host: &Authority) -> bool {
    let usual = match origin.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        Some(_) | None => return false,
    };
    let port = |given: Option<u16>| given.unwrap_or(usual);
    origin.host().is_some_and(|site| site.eq_ignore_ascii_case(host.host()))
        && port(origin.port_u16()) == port(host.port_u16())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::paths::MONITORING_PATHS;

    fn names() -> Vec<String> {
        vec!["tidings.example".to_owned()]
    }

    #[test]
    fn addresses_and_names_that_are_served_are_ours() {
        for host in
            ["localhost", "LocalHost", "127.0.0.1", "10.0.0.7", "[::1]", "0.0.0.0", "Tidings.Example."]
        {
            assert!(is_allowed_host(host, &names()), "{host}");
        }
        for host in
            ["evil.example", "localhost.evil.example", "x.tidings.example", "10.0.0.7.evil.example", ""]
        {
            assert!(!is_allowed_host(host, &names()), "{host}");
            assert!(is_allowed_host(host, &["*".to_owned()]), "{host}");
        }
    }

    #[test]
    fn pages_of_other_sites_may_not_write() {
        let write = |host: &str, origin: &str| {
            let request =
                axum::http::Request::post("/v1/leave").header("host", host).header("origin", origin);
            check_host_and_origin(
                &request.body(()).expect("a request"),
                ConnectionKind::PlainLoopback,
                &names(),
                false,
            )
        };
        for (host, origin) in [
            ("127.0.0.1:8435", "http://127.0.0.1:8435"),
            ("tidings.example", "https://tidings.example"),
            ("tidings.example", "http://tidings.example:80"),
            ("127.0.0.1:8435", "https://tidings.example"),
        ] {
            assert!(write(host, origin).is_ok(), "{host} {origin}");
        }
        for origin in ["http://evil.example", "http://127.0.0.1:3000", "null", "ftp://127.0.0.1:8435", ""] {
            assert_eq!(
                write("127.0.0.1:8435", origin).unwrap_err().kind(),
                ProblemKind::ForeignSite,
                "{origin}"
            );
        }
    }

    #[test]
    fn old_clients_and_probes_pass() {
        let ask_by = |way, version, path: &str, host: Option<&str>| {
            let mut request = axum::http::Request::get(path).version(version);
            if let Some(host) = host {
                request = request.header("host", host);
            }
            check_host_and_origin(&request.body(()).expect("a request"), way, &[], true)
                .map_err(|problem| problem.kind())
        };
        let ask = |version, path: &str, host| ask_by(ConnectionKind::PlainLoopback, version, path, host);
        assert_eq!(ask(Version::HTTP_10, "/v1/status", None), Ok(()));
        assert_eq!(ask(Version::HTTP_11, "/v1/status", None), Err(ProblemKind::BadRequest));
        assert_eq!(ask(Version::HTTP_11, "/v1/status", Some("a.example")), Err(ProblemKind::ForeignHost));
        for path in MONITORING_PATHS {
            assert_eq!(ask(Version::HTTP_11, path, Some("a.example")), Ok(()));
        }
        for way in [ConnectionKind::Tls, ConnectionKind::UnixSocket] {
            assert_eq!(ask_by(way, Version::HTTP_11, "/v1/status", Some("a.example")), Ok(()), "{way:?}");
        }
    }
}
