//! Runs one HTTP, TCP, gRPC or script check. Follows Consul's rules for building the request, following
//! redirects and interpreting status codes.
//!
//! The output of a check is gossiped, so the output never includes the request's credentials, query string,
//! headers or body.

use std::error::Error;
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use tidings_consul::{Check, CheckKind, CheckTls, GrpcTarget, HttpCheckRequest, Status};
use url::{ParseError, Position, Url};

use super::tls::{self, TlsOptions};
use super::{CheckError, PinnedHost, grpc, http, shell_command, tcp};

const MAX_REDIRECTS: usize = 10;

/// Runs a health check once, and returns its status and output. A TTL check has nothing to run, and returns
/// the status and output that it already has.
///
/// # Errors
///
/// Fails if the instance gave no response that has a status, or if the run was inconclusive.
pub(crate) async fn run_check(
    check: &Check,
    pinned: Option<&PinnedHost>,
) -> Result<(Status, String), CheckError> {
    let timeout = check.timeout;
    match &check.kind {
        CheckKind::Ttl => Ok((check.status, check.output.clone())),
        CheckKind::Tcp { address, tls } => check_tcp(address, tls.as_ref(), pinned, timeout).await,
        CheckKind::Http(definition) => check_http(definition, pinned, timeout).await,
        CheckKind::Grpc { target, tls } => check_grpc(target, tls.as_ref(), pinned, timeout).await,
        CheckKind::Script(args) => shell_command::run_script_check(args, timeout, check.output_limit()).await,
    }
}

fn tls_options(tls: &CheckTls) -> TlsOptions {
    TlsOptions { skip_verify: tls.skip_verify, server_name: tls.server_name.clone() }
}

async fn check_grpc(
    target: &GrpcTarget,
    tls: Option<&CheckTls>,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(Status, String), CheckError> {
    let GrpcTarget { address, service } = target;
    grpc::run_grpc_check(address, service, tls.map(tls_options).as_ref(), pinned, timeout).await?;
    let slash = if service.is_empty() { "" } else { "/" };
    Ok((Status::Passing, format!("gRPC check {address}{slash}{service}: success")))
}

async fn check_tcp(
    address: &str,
    tls: Option<&CheckTls>,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(Status, String), CheckError> {
    match tls {
        Some(tls) => tls::run_handshake_check(address, &tls_options(tls), pinned, timeout).await?,
        None => tcp::run_tcp_check(address, pinned, timeout).await?,
    }
    let protocol = if tls.is_some() { "TCP+TLS" } else { "TCP" };
    Ok((Status::Passing, format!("{protocol} connect {address}: Success")))
}

async fn check_http(
    definition: &HttpCheckRequest,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(Status, String), CheckError> {
    let url = parse_url(&definition.url).map_err(http::invalid_request_error)?;
    let request = build_request(definition, &url).map_err(http::invalid_request_error)?;
    let response = http::run_http_check(request, pinned, timeout).await?;
    let status = match response.status {
        status if status.is_success() => Status::Passing,
        StatusCode::TOO_MANY_REQUESTS => Status::Warning,
        _ => Status::Critical,
    };
    let target = format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPath]);
    let body = String::from_utf8_lossy(&response.body);
    Ok((status, format!("HTTP {} {target}: {} Output: {}", definition.method, response.status, body.trim())))
}

/// Parses the URL of a check. As in Go, a URL with a port but no host, such as `http://:8080/`, means
/// localhost.
fn parse_url(text: &str) -> Result<Url, ParseError> {
    match Url::parse(text) {
        Err(ParseError::EmptyHost) if text.contains("@:") => {
            Url::parse(&text.replacen("@:", "@localhost:", 1))
        }
        Err(ParseError::EmptyHost) => Url::parse(&text.replacen("://:", "://localhost:", 1)),
        parsed => parsed,
    }
}

fn build_request(definition: &HttpCheckRequest, url: &Url) -> Result<http::CheckRequest, Box<dyn Error>> {
    let mut request = http::CheckRequest::from_url(url)?;
    request.method = definition.method.parse()?;
    request.body = definition.body.clone().into();
    request.max_redirects = if definition.disable_redirects { 0 } else { MAX_REDIRECTS };
    request.tls = tls_options(&definition.tls);
    request.headers.insert(header::USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    request.headers.insert(header::ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    request.header_spellings = definition.headers.keys().cloned().collect();
    for (name, values) in &definition.headers {
        let name: HeaderName = name.parse()?;
        request.headers.remove(&name);
        for value in values {
            request.headers.try_append(&name, value.parse()?)?;
        }
    }
    Ok(request)
}
