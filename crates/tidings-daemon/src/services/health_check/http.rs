//! HTTP and HTTPS health checks.
//!
//! Every request gets a new connection, so that a check also shows that the instance still accepts
//! connections. The client connects directly, and ignores proxy environment variables.
//!
//! This module follows redirects itself. HTTP client libraries remove only well-known credential headers on a
//! redirect, but a check may carry a secret in any header.

mod exchange;
mod http1;
mod http2;

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use axum::http::uri::{Authority, Scheme};
use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::body::Bytes;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use url::{Position, Url};

use self::exchange::{Connection, ResponseHead};
use super::tls::{self, TlsOptions};
use super::{CheckDeadline, CheckError, PinnedHost, tcp};

/// The protocols offered in a TLS handshake. HTTP/1.1 comes first, because a single request gains nothing
/// from HTTP/2.
const ALPN_PROTOCOLS: [&str; 2] = ["http/1.1", "h2"];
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
    /// Header names in the letter case in which they are to be sent.
    pub(super) header_spellings: Vec<String>,
    pub(super) body: Bytes,
    /// The maximum number of redirects to follow. With 0, a redirect is returned as the check's response.
    pub(super) max_redirects: usize,
    pub(super) tls: TlsOptions,
}

/// The response to an HTTP check, after following any redirects.
#[derive(Debug)]
pub(super) struct CheckResponse {
    pub(super) status: StatusCode,
    /// The beginning of the response body, up to [`exchange::MAX_BODY_BYTES`].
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
    // Unboxed, this large future would be part of every check's task, whatever the kind of check.
    let (head, unread_body) = deadline.run(Box::pin(follow_redirects(request, pinned))).await?;
    let mut body = Vec::new();
    // Closing with unread data resets the connection, which many servers log as an error.
    // If this fails or times out, the part of the body that has arrived is used as the output.
    let _ = timeout(deadline.remaining().min(BODY_READ_TIMEOUT), unread_body.read_prefix(&mut body)).await;
    Ok(CheckResponse { status: head.status, body })
}

/// Returns the error for a check whose definition does not yield a valid HTTP request.
pub(super) fn invalid_request_error(error: impl fmt::Display) -> CheckError {
    CheckError::new("its check is not a valid HTTP request", error)
}

async fn follow_redirects(
    mut request: CheckRequest,
    pinned: Option<&PinnedHost>,
) -> Result<(ResponseHead, UnreadBody), CheckError> {
    for _ in 0..=request.max_redirects {
        let (head, body) = request.send(pinned).await?;
        let should_follow =
            request.max_redirects > 0 && matches!(head.status.as_u16(), 301..=303 | 307 | 308);
        let Some(location) = head.location.as_ref().filter(|_| should_follow) else {
            return Ok((head, body));
        };
        tokio::spawn(timeout(BODY_READ_TIMEOUT, async { body.read_prefix(&mut Vec::new()).await }));
        request
            .apply_redirect(head.status, location)
            .map_err(|error| CheckError::new("it redirects to an invalid URL", error))?;
    }
    Err(CheckError::new(format!("it redirects more than {} times", request.max_redirects), ""))
}

enum UnreadBody {
    Http1(http1::Body),
    Http2(http2::Body),
}

impl UnreadBody {
    async fn read_prefix(self, prefix: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Http1(body) => body.read_prefix(prefix).await,
            Self::Http2(body) => body.read_prefix(prefix).await,
        }
    }
}

impl CheckRequest {
    /// Creates a `GET` request that follows no redirects.
    pub(super) fn get(uri: Uri) -> Self {
        Self {
            method: Method::GET,
            uri,
            headers: HeaderMap::new(),
            header_spellings: Vec::new(),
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

    pub(super) fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(default_port(&self.uri))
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
        self.headers.remove(header::CONTENT_TYPE);
    }

    async fn send(&self, pinned: Option<&PinnedHost>) -> Result<(ResponseHead, UnreadBody), CheckError> {
        let request = self.to_message().map_err(invalid_request_error)?;
        let host_port = host_and_port(&self.uri);
        let mut is_http2 = false;
        let connection: Connection = if is_https(&self.uri) {
            let stream = tls::connect(&host_port, &self.tls, &ALPN_PROTOCOLS, pinned).await?;
            is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            Box::new(stream)
        } else {
            Box::new(tcp::connect(&host_port, pinned).await?)
        };
        let response = if is_http2 {
            http2::send(connection, request).await.map(|(head, body)| (head, UnreadBody::Http2(body)))
        } else {
            http1::send(connection, &request, &self.header_spellings)
                .await
                .map(|(head, body)| (head, UnreadBody::Http1(body)))
        };
        response.map_err(|error| {
            if tls::is_alert(&error) {
                tls::handshake_error(&host_port, &error)
            } else {
                CheckError::new("its answer is not HTTP", format_args!("{host_port}: {error}"))
            }
        })
    }

    /// Builds the message to send. Its URI names the requested site, which a `Host` header may override.
    fn to_message(&self) -> Result<Request<Bytes>, Box<dyn Error>> {
        let mut headers = self.headers.clone();
        let mut uri = self.uri.clone().into_parts();
        if let Some(host) = headers.remove(header::HOST).filter(|host| !host.is_empty()) {
            // Go drops everything from a space or a slash onwards, as in `web.example/`.
            let host = host.as_bytes().split(|byte| b" /".contains(byte)).next().unwrap_or_default();
            uri.authority = Some(Authority::try_from(host)?);
        } else if self.uri.port_u16() == Some(default_port(&self.uri)) {
            uri.authority = Some(self.uri.host().unwrap_or_default().parse()?);
        }
        // As in Go, the body alone decides the framing. Some servers refuse an empty POST without a length
        // (RFC 9110, section 8.6).
        headers.remove(header::TRANSFER_ENCODING);
        headers.remove(header::CONTENT_LENGTH);
        if !self.body.is_empty() || matches!(self.method, Method::POST | Method::PUT | Method::PATCH) {
            headers.try_insert(header::CONTENT_LENGTH, self.body.len().into())?;
        }
        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = Uri::from_parts(uri)?;
        *request.headers_mut() = headers;
        Ok(request)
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

fn default_port(uri: &Uri) -> u16 {
    if is_https(uri) { 443 } else { 80 }
}

fn host_and_port(uri: &Uri) -> String {
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port(uri)))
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
    async fn a_redirect_to_the_pinned_name_keeps_that_name_as_the_host() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let site = format!("web..invalid:{}", address.port());
        let responses =
            [format!("HTTP/1.1 302 Found\r\nLocation: //{site}/\r\n\r\n"), "HTTP/1.1 204\r\n\r\n".to_owned()];
        let server = std::thread::spawn(move || {
            responses.map(|response| {
                let (mut stream, _) = listener.accept().expect("a connection");
                stream.write_all(response.as_bytes()).expect("an open connection");
                io::read_to_string(stream).expect("a request")
            })
        });
        let request = CheckRequest { max_redirects: 1, ..request_for(&format!("http://{address}/")) };
        let pinned = PinnedHost { name: "web..invalid".to_owned(), ip: address.ip() };
        let response = run_http_check(request, Some(&pinned), Duration::from_secs(60)).await;
        assert_eq!(response.expect("a response").status, StatusCode::NO_CONTENT);
        let [_, redirected] = server.join().expect("no panic");
        assert!(redirected.contains(&format!("\r\nHost: {site}\r\n")), "{redirected}");
    }

    /// The clock stands still while the blocking server runs, so the time limit for the body cannot expire.
    #[tokio::test(start_paused = true)]
    async fn a_large_body_is_read_before_the_connection_is_closed() {
        let text = "x".repeat(12 << 20);
        for rest in [
            format!("Content-Length: {}\r\n\r\n{text}", text.len()),
            format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{text}\r\n0\r\nA: b\r\n\r\n", text.len()),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let request = request_for(&format!("http://{}/", listener.local_addr().unwrap()));
            let server = tokio::task::spawn_blocking(move || {
                let (mut stream, _) = listener.accept()?;
                write!(stream, "HTTP/1.1 200 OK\r\n{rest}")?;
                io::read_to_string(stream)
            });
            let response = run_http_check(request, None, Duration::from_secs(60)).await.unwrap();
            assert_eq!(response.body.len(), exchange::MAX_BODY_BYTES);
            server.await.unwrap().expect("the connection is not reset");
        }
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
