//! HTTP and HTTPS health checks, built on hyper-util's client.
//!
//! Every request gets a new connection, so that a check also shows that the instance still accepts
//! connections. The client connects directly, and ignores proxy environment variables.
//!
//! This module follows redirects itself. HTTP client libraries remove only well-known credential headers on a
//! redirect, but a check may carry a secret in any header.

use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::rt::Executor;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::{Position, Url};

use super::tls::{HANDSHAKE_FAILED_REASON, TlsOptions};
use super::{CheckDeadline, CheckError, PinnedHost, tcp};

/// The maximum number of bytes read from a response body.
const MAX_BODY_BYTES: usize = 4 << 10;
/// How long to wait for the body. The status alone decides the check, so a body that stays open must not
/// delay the result.
const BODY_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// The only request headers that are kept when following a redirect to another origin.
const CROSS_ORIGIN_SAFE_HEADERS: [HeaderName; 2] = [header::ACCEPT, header::USER_AGENT];

/// The HTTP request that a health check sends, with its redirect and TLS options.
#[derive(Debug)]
pub(super) struct CheckRequest {
    pub(super) method: Method,
    /// An absolute URI without user info.
    uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The maximum number of redirects to follow. With 0, a redirect is returned as the check's response.
    pub(super) max_redirects: usize,
    pub(super) tls: TlsOptions,
}

/// The response to an HTTP check, after following any redirects.
#[derive(Debug)]
pub(super) struct CheckResponse {
    pub(super) status: StatusCode,
    /// The beginning of the response body, up to [`MAX_BODY_BYTES`].
    pub(super) body: Vec<u8>,
}

/// Sends `request`, and returns the response if its status arrives within `time_limit`. The caller decides
/// which statuses pass.
pub(super) async fn run_http_check(
    request: CheckRequest,
    pinned: Option<&PinnedHost>,
    time_limit: Duration,
) -> Result<CheckResponse, CheckError> {
    let deadline = CheckDeadline::after(time_limit);
    let tasks = ConnectionTasks::default();
    let response = deadline.run(follow_redirects(request, pinned, &tasks)).await?;
    let status = response.status();
    let mut body = Vec::new();
    // If this times out, the part of the body that has arrived is used as the output.
    let _ = timeout(
        deadline.remaining().min(BODY_READ_TIMEOUT),
        read_body_prefix(response.into_body(), &mut body),
    )
    .await;
    Ok(CheckResponse { status, body })
}

/// Returns the error for a check whose definition does not yield a valid HTTP request.
pub(super) fn invalid_request_error(error: impl fmt::Display) -> CheckError {
    CheckError::new("its check is not a valid HTTP request", error)
}

async fn follow_redirects(
    mut request: CheckRequest,
    pinned: Option<&PinnedHost>,
    tasks: &ConnectionTasks,
) -> Result<hyper::Response<Incoming>, CheckError> {
    for _ in 0..=request.max_redirects {
        let response = request.send(pinned, tasks).await?;
        let should_follow = request.max_redirects > 0 && response.status().is_redirection();
        let Some(location) = response.headers().get(header::LOCATION).filter(|_| should_follow) else {
            return Ok(response);
        };
        request
            .apply_redirect(response.status(), &String::from_utf8_lossy(location.as_bytes()))
            .map_err(|error| CheckError::new("it redirects to an invalid URL", error))?;
    }
    Err(CheckError::new(format!("it redirects more than {} times", request.max_redirects), ""))
}

async fn read_body_prefix(mut body: Incoming, prefix: &mut Vec<u8>) {
    while prefix.len() < MAX_BODY_BYTES {
        let Some(Ok(frame)) = body.frame().await else { return };
        let remaining_capacity = MAX_BODY_BYTES - prefix.len();
        prefix.extend(frame.data_ref().into_iter().flatten().take(remaining_capacity));
    }
}

impl CheckRequest {
    /// Creates a `GET` request that follows no redirects.
    pub(super) fn get(uri: Uri) -> Self {
        Self {
            method: Method::GET,
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            max_redirects: 0,
            tls: TlsOptions::default(),
        }
    }

    /// Creates a `GET` request for `url` that follows no redirects. The URL's user info becomes a basic
    /// `Authorization` header.
    pub(super) fn from_url(url: &Url) -> Result<Self, Box<dyn Error>> {
        if !matches!(url.scheme(), "http" | "https") {
            return Err(format!("the scheme {} is not supported", url.scheme()).into());
        }
        let uri = format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterQuery]);
        let mut request = Self::get(uri.parse()?);
        if !url.username().is_empty() || url.password().is_some() {
            let user_info = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let encoded = BASE64_STANDARD.encode(percent_decode_str(&user_info).collect::<Vec<_>>());
            request.headers.insert(header::AUTHORIZATION, format!("Basic {encoded}").try_into()?);
        }
        Ok(request)
    }

    /// Rewrites this request to follow a redirect to `location`. Credentials and the body are dropped if the
    /// redirect leads to another origin.
    fn apply_redirect(&mut self, status: StatusCode, location: &str) -> Result<(), Box<dyn Error>> {
        let from_url = Url::parse(&self.uri.to_string())?;
        let to_url = from_url.join(location)?;
        let target = Self::from_url(&to_url)?;
        if !matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT) {
            if self.method != Method::HEAD {
                self.method = Method::GET;
            }
            self.remove_body();
        }
        if !may_share_credentials(&from_url, &to_url) {
            // Any other header may be a credential, as may the body, and a `Host` override was meant for the
            // first host.
            let safe_headers =
                self.headers.iter().filter(|(name, _)| CROSS_ORIGIN_SAFE_HEADERS.contains(name));
            self.headers = safe_headers.map(|(name, value)| (name.clone(), value.clone())).collect();
            self.remove_body();
        }
        self.uri = target.uri;
        self.headers.extend(target.headers);
        Ok(())
    }

    fn remove_body(&mut self) {
        self.body.clear();
        for name in [header::CONTENT_LENGTH, header::CONTENT_TYPE, header::TRANSFER_ENCODING] {
            self.headers.remove(name);
        }
    }

    async fn send(
        &self,
        pinned: Option<&PinnedHost>,
        tasks: &ConnectionTasks,
    ) -> Result<hyper::Response<Incoming>, CheckError> {
        let mut request = hyper::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().entry(header::CONNECTION).or_insert(HeaderValue::from_static("close"));

        // Connect through `tcp::connect`, so that HTTP checks also distinguish agent failures from failures
        // of the instance.
        let pinned = pinned.cloned();
        let connector = tower::service_fn(move |uri: Uri| {
            let pinned = pinned.clone();
            Box::pin(
                async move { tcp::connect(&host_and_port(&uri), pinned.as_ref()).await.map(TokioIo::new) },
            )
        });
        let mut client = Client::builder(tasks.clone());
        client.pool_max_idle_per_host(0);
        let response = if is_https(&self.uri) {
            let config = self.tls.client_config()?;
            let server_name = self.tls.server_name_for(&host_and_port(&self.uri))?;
            let resolver = Arc::new(FixedServerNameResolver::new(server_name));
            client.build(HttpsConnector::new(connector, config, true, resolver)).request(request)
        } else {
            client.build(connector).request(request)
        };
        response.await.map_err(|error| self.to_check_error(&error))
    }

    fn to_check_error(&self, error: &legacy::Error) -> CheckError {
        let causes = || successors(error.source(), |cause| (*cause).source());
        if let Some(check_error) = causes().find_map(|cause| cause.downcast_ref::<CheckError>()) {
            return check_error.clone();
        }
        let reason = if error.is_connect() { HANDSHAKE_FAILED_REASON } else { "its answer is not HTTP" };
        let cause = causes().last().unwrap_or(error);
        CheckError::new(reason, format_args!("{}: {cause}", host_and_port(&self.uri)))
    }
}

/// Returns whether credentials may be sent along with a redirect. That is allowed if the redirect keeps the
/// same scheme, host and port, or only upgrades HTTP to HTTPS on the default ports.
fn may_share_credentials(from_url: &Url, to_url: &Url) -> bool {
    let has_default_ports = from_url.port().is_none() && to_url.port().is_none();
    from_url.origin() == to_url.origin()
        || (from_url.host() == to_url.host() && has_default_ports && to_url.scheme() == "https")
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme() == Some(&Scheme::HTTPS)
}

fn host_and_port(uri: &Uri) -> String {
    let default_port = if is_https(uri) { 443 } else { 80 };
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port))
}

/// The tasks that drive the connections of one check. They are aborted with the check, so a server that hangs
/// cannot hold on to the agent's file descriptors.
#[derive(Clone, Default)]
struct ConnectionTasks(Arc<Mutex<JoinSet<()>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ConnectionTasks {
    fn execute(&self, task: F) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).spawn(task);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    fn request_for(url: &str) -> CheckRequest {
        CheckRequest::from_url(&url.parse().expect("a URL")).expect("an HTTP URL")
    }

    #[test]
    fn keeps_credentials_only_for_same_origin_redirects_and_https_upgrades() {
        for (from_url, location, is_kept) in [
            ("http://u:p@a/x", "/y", true),
            ("http://u:p@a/x", "http://A:80/y", true),
            ("http://u:p@a/x", "https://a/x", true),
            ("https://u:p@a/x", "http://a/x", false),
            ("http://u:p@a/x", "https://a:8443/x", false),
            ("http://u:p@a/x", "//a:81/x", false),
            ("http://u:p@a/x", "//b/x", false),
            ("http://u:p@a/x", "https://sub.a/x", false),
            ("http://u:p@a/x", "http://a@b/x", false),
        ] {
            let mut request = request_for(from_url);
            let credentials = request.headers[header::AUTHORIZATION].clone();
            request.apply_redirect(StatusCode::FOUND, location).expect("a valid location");
            let sent_credentials = request.headers.get(header::AUTHORIZATION);
            assert_eq!(sent_credentials == Some(&credentials), is_kept, "{from_url} to {location}");
        }
    }

    #[test]
    fn rejects_a_redirect_to_a_non_http_scheme() {
        let error =
            request_for("http://a/").apply_redirect(StatusCode::FOUND, "ftp://a/").expect_err("not HTTP");
        assert_eq!(error.to_string(), "the scheme ftp is not supported");
    }

    #[tokio::test]
    async fn the_connection_is_closed_when_a_check_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let request = request_for(&format!("http://{}/", listener.local_addr().expect("an address")));
        let server = tokio::task::spawn_blocking(move || {
            let (mut stream, _) = listener.accept().expect("a connection");
            stream.set_read_timeout(Some(Duration::from_secs(30)))?;
            stream.read_exact(&mut [0])?;
            stream.write_all(b"HTTP/1.1 2")?;
            stream.read_to_end(&mut Vec::new())
        });
        let error =
            run_http_check(request, None, Duration::from_secs(1)).await.expect_err("the status never ends");
        assert!(error.is_inconclusive() || error.gossiped_reason == "no result within 1s", "{error}");
        server.await.expect("no panic").expect("the client closes the connection");
    }
}
