//! HTTP and HTTPS health checks, on hyper-util's client.
//!
//! Every request gets a new connection, so that a check also shows that the instance still accepts connections. The client
//! connects directly, whatever proxy variables are set. Redirects are followed here, because the redirect policies of HTTP
//! clients remove only well-known credential headers, and a check may carry a secret in any header.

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
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::{Position, Url};

use super::{CheckDeadline, CheckError, tcp, tls};

/// How many bytes of a response body are read.
const MAX_BODY_BYTES: usize = 4 << 10;
/// How long to wait for the body. The status alone decides the check, so a body that stays open must not delay the result.
const BODY_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// The only headers that follow a redirect to another origin.
const CROSS_ORIGIN_SAFE_HEADERS: [HeaderName; 2] = [header::ACCEPT, header::USER_AGENT];

/// The request of a check.
#[derive(Debug)]
pub(crate) struct CheckRequest {
    pub(crate) method: Method,
    /// An absolute URI without user info.
    uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// With 0, a redirect is the response of the check.
    pub(crate) max_redirects: usize,
    pub(crate) skip_tls_verify: bool,
}

/// The final response to a check.
#[derive(Debug)]
pub(crate) struct CheckResponse {
    pub(crate) status: StatusCode,
    /// The start of the body.
    pub(crate) body: Vec<u8>,
}

/// Sends `request`, and returns the response if its status arrives within `limit`. The caller decides what the status means.
pub(crate) async fn check(request: CheckRequest, limit: Duration) -> Result<CheckResponse, CheckError> {
    let deadline = CheckDeadline::after(limit);
    let tasks = ConnectionTasks::default();
    let response = deadline.run(follow_redirects(request, &tasks)).await?;
    let status = response.status();
    let mut body = Vec::new();
    // Whatever has arrived by then is the output.
    let _ = timeout(
        deadline.remaining().min(BODY_READ_TIMEOUT),
        read_body_prefix(response.into_body(), &mut body),
    )
    .await;
    Ok(CheckResponse { status, body })
}

/// The fault of a check whose definition does not make a valid request.
pub(crate) fn invalid_request_error(error: impl fmt::Display) -> CheckError {
    CheckError::new("its check is not a valid HTTP request", error)
}

async fn follow_redirects(
    mut request: CheckRequest,
    tasks: &ConnectionTasks,
) -> Result<hyper::Response<Incoming>, CheckError> {
    for _ in 0..=request.max_redirects {
        let response = request.send(tasks).await?;
        let is_followed = request.max_redirects > 0 && response.status().is_redirection();
        let Some(location) = response.headers().get(header::LOCATION).filter(|_| is_followed) else {
            return Ok(response);
        };
        request
            .apply_redirect(response.status(), &String::from_utf8_lossy(location.as_bytes()))
            .map_err(|error| CheckError::new("it redirects to an invalid URL", error))?;
    }
    Err(CheckError::new(format!("it redirects more than {} times", request.max_redirects), ""))
}

async fn read_body_prefix(mut body: Incoming, start: &mut Vec<u8>) {
    while start.len() < MAX_BODY_BYTES {
        let Some(Ok(frame)) = body.frame().await else { return };
        let room = MAX_BODY_BYTES - start.len();
        start.extend(frame.data_ref().into_iter().flatten().take(room));
    }
}

impl CheckRequest {
    /// A `GET` that follows no redirects.
    pub(super) fn get(uri: Uri) -> Self {
        Self {
            method: Method::GET,
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            max_redirects: 0,
            skip_tls_verify: false,
        }
    }

    /// A `GET` of `url` that follows no redirects. The URL's user info becomes an `Authorization` header.
    pub(crate) fn from_url(url: &Url) -> Result<Self, Box<dyn Error>> {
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

    /// Turns this into the request that follows a redirect to `location`.
    fn apply_redirect(&mut self, status: StatusCode, location: &str) -> Result<(), Box<dyn Error>> {
        let from = Url::parse(&self.uri.to_string())?;
        let to = from.join(location)?;
        let target = Self::from_url(&to)?;
        if !matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT) {
            if self.method != Method::HEAD {
                self.method = Method::GET;
            }
            self.remove_body();
        }
        if !may_share_credentials(&from, &to) {
            // Any other header may be a credential, as may the body, and a `Host` override was meant for the first host.
            let public = self.headers.iter().filter(|(name, _)| CROSS_ORIGIN_SAFE_HEADERS.contains(name));
            self.headers = public.map(|(name, value)| (name.clone(), value.clone())).collect();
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

    async fn send(&self, tasks: &ConnectionTasks) -> Result<hyper::Response<Incoming>, CheckError> {
        let mut request = hyper::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().entry(header::CONNECTION).or_insert(HeaderValue::from_static("close"));

        // HTTP checks connect as TCP checks do, so that both tell the agent's own failures from those of the instance.
        let connector = tower::service_fn(|uri: Uri| {
            Box::pin(async move { tcp::connect(&host_and_port(&uri)).await.map(TokioIo::new) })
        });
        let mut client = Client::builder(tasks.clone());
        client.pool_max_idle_per_host(0);
        let response = if is_https(&self.uri) {
            let config = tls::client_config(self.skip_tls_verify)?;
            client.build(HttpsConnector::from((connector, config))).request(request)
        } else {
            client.build(connector).request(request)
        };
        response.await.map_err(|error| self.to_check_error(&error))
    }

    fn to_check_error(&self, error: &legacy::Error) -> CheckError {
        let causes = || successors(error.source(), |cause| (*cause).source());
        if let Some(fault) = causes().find_map(|cause| cause.downcast_ref::<CheckError>()) {
            return fault.clone();
        }
        let reason = if error.is_connect() { "its TLS handshake fails" } else { "its answer is not HTTP" };
        let cause = causes().last().unwrap_or(error);
        CheckError::new(reason, format_args!("{}: {cause}", host_and_port(&self.uri)))
    }
}

/// Whether a redirect stays at the same scheme, host and port, or only upgrades to HTTPS on the default ports.
fn may_share_credentials(from: &Url, to: &Url) -> bool {
    let has_default_ports = from.port().is_none() && to.port().is_none();
    from.origin() == to.origin() || (from.host() == to.host() && has_default_ports && to.scheme() == "https")
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme() == Some(&Scheme::HTTPS)
}

fn host_and_port(uri: &Uri) -> String {
    let default_port = if is_https(uri) { 443 } else { 80 };
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port))
}

/// The tasks that drive the connections of one check. They are aborted with the check, so a server that hangs cannot hold on
/// to the agent's file descriptors.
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
    fn credentials_follow_only_redirects_within_the_origin_or_to_its_https() {
        for (from, location, is_kept) in [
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
            let mut request = request_for(from);
            let credentials = request.headers[header::AUTHORIZATION].clone();
            request.apply_redirect(StatusCode::FOUND, location).expect("a valid location");
            let sent = request.headers.get(header::AUTHORIZATION);
            assert_eq!(sent == Some(&credentials), is_kept, "{from} to {location}");
        }
    }

    #[test]
    fn a_redirect_to_another_scheme_is_refused() {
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
        let fault = check(request, Duration::from_secs(1)).await.expect_err("the status never ends");
        assert!(fault.is_agent_failure || fault.reason == "no result within 1s", "{fault}");
        server.await.expect("no panic").expect("the client closes the connection");
    }
}
