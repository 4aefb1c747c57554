//! A blocking client for the HTTP API of an agent, over TCP, TLS or a Unix socket.
//!
//! All commands in this crate use it. It also defines the flags that select the agent, and converts failed
//! requests into errors with a suggested fix and an exit code.

use std::fmt;
use std::io::{self, BufReader, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tidings_api::bodies::{CURRENT_KEY_HEADER, ProblemBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::etag::ETag;
use tidings_api::timeouts::KEEP_ALIVE_INTERVAL;
use tidings_api::user_input::{parse_path, trim_and_unquote};
use ureq::http::header::RETRY_AFTER;
use ureq::http::uri::InvalidUri;
use ureq::http::{HeaderValue, Response};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector as _, RustlsConnector};
use ureq::{Agent, Body, BodyReader, RequestBuilder, Timeout};

use crate::client::bearer_auth::BearerAuth;
use crate::client::endpoint::{ApiEndpoint, DEFAULT_GOSSIP_PORT};
use crate::client::tcp::TimeLimitedTcpConnector;
use crate::client::unix_socket::UnixSocketConnector;
use crate::output::OutputArgs;

mod bearer_auth;
mod endpoint;
mod hints;
mod short_hostnames;
mod tcp;
mod tls;
mod unix_socket;

pub(crate) use short_hostnames::expand_short_name;

/// The flags that all client commands share: how to reach the agent, and the output format.
#[derive(Debug, Args)]
pub struct ClientArgs {
    /// The address of the agent's HTTP API: HOST, HOST:PORT, an http:// or https:// URL, or unix:PATH for a
    /// Unix socket
    #[arg(long, value_name = "ADDRESS", env = env_var_name_unless_empty("TIDINGS_API"), default_value = "127.0.0.1:8435",
          help_heading = CONNECTION_HELP_HEADING)]
    pub api: ApiEndpoint,
    /// A file that contains the API token, if the agent requires a token. If the file lists several tokens,
    /// the first is sent
    #[arg(long, value_name = "FILE", env = env_var_name_unless_empty("TIDINGS_API_TOKEN_FILE"), value_parser = parse_file_arg,
          help_heading = CONNECTION_HELP_HEADING)]
    pub api_token_file: Option<PathBuf>,
    /// Connect over HTTPS, and verify the agent's certificate against the CA certificates in this PEM file
    /// instead of the system's
    #[arg(long, value_name = "FILE", env = env_var_name_unless_empty("TIDINGS_API_CA"), value_parser = parse_file_arg,
          help_heading = CONNECTION_HELP_HEADING)]
    pub api_ca: Option<PathBuf>,
    #[command(flatten)]
    pub output_args: OutputArgs,
}

impl ClientArgs {
    /// Returns the endpoint of the agent, as given by `--api`.
    pub(crate) fn endpoint(&self) -> &ApiEndpoint {
        &self.api
    }
}

/// The heading under which `--help` lists the connection flags.
const CONNECTION_HELP_HEADING: &str = "Connection";

/// A blocking HTTP client for one agent.
#[derive(Debug, Clone)]
pub struct AgentClient {
    endpoint: ApiEndpoint,
    http_agent: Agent,
    timeout: Duration,
    /// An encryption key to send with `PUT` and `DELETE`. It is marked as sensitive, so that no log reveals it.
    current_key: Option<HeaderValue>,
}

/// The body of a long-lived response, from which server-sent events are read.
pub(crate) type EventStream = BufReader<BodyReader<'static>>;

/// The reason why a request to the agent failed.
#[derive(Debug)]
pub enum RequestError {
    /// The connection to the endpoint could not be established, or broke.
    Unreachable { endpoint: ApiEndpoint, cause: String },
    /// The server accepted the connection, but closed it without an HTTP response, as a gossip port does.
    ClosedWithoutResponse { endpoint: ApiEndpoint },
    /// The DNS lookup of the endpoint's host name timed out.
    DnsTimeout { endpoint: ApiEndpoint },
    /// The agent did not respond within the timeout.
    ResponseTimeout { endpoint: ApiEndpoint, timeout: Duration },
    /// The agent responded with an error.
    ErrorResponse(ProblemBody),
    /// The server responded with an error that is not in the agent's format, so it is probably another
    /// program.
    NotAnAgent { endpoint: ApiEndpoint, status: u16 },
    /// The TLS handshake failed, for example because the agent does not serve HTTPS or its certificate is not
    /// trusted.
    Tls { message: String, fix: String },
    /// The request's URL is too long, because an argument is.
    TooLong,
}

impl AgentClient {
    /// Creates a client for the agent that `client_args` selects. Each request may take up to `timeout`.
    ///
    /// Fails if the token file or the CA certificates cannot be read.
    pub fn new(client_args: &ClientArgs, timeout: Duration) -> Result<Self, CliError> {
        let endpoint = client_args.api.clone().with_default_scheme(client_args.api_ca.is_some());
        let mut config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // The agent is on this machine or nearby, so ignore any proxy in the environment.
            .proxy(None)
            // Let DNS time out first, so that a slow name server is not reported as a slow agent.
            .timeout_resolve(Some(timeout * 4 / 5))
            .user_agent(concat!("tidings/", env!("CARGO_PKG_VERSION")));
        if let ApiEndpoint::UnixSocket(path) = &endpoint {
            // The socket's file permissions control access, so no token is needed.
            let http_agent = Agent::with_parts(
                config.build(),
                UnixSocketConnector(path.clone()),
                DefaultResolver::default(),
            );
            return Ok(Self { endpoint, http_agent, timeout, current_key: None });
        }
        if endpoint.is_https() {
            let tls_config = tls::build_tls_config(client_args.api_ca.as_deref());
            config = config
                .tls_config(tls_config.map_err(|error| error.with_exit_kind(ExitKind::AgentUnreachable))?);
        }
        if let Some(file) = &client_args.api_token_file {
            if endpoint.is_remote_plaintext() {
                // The warning is best effort, because stderr may be closed.
                let _ = writeln!(
                    io::stderr(),
                    "warning: the API token is sent to {endpoint} unencrypted: {USE_HTTPS_HINT}"
                );
            }
            config = config.middleware(BearerAuth::from_token_file(file)?);
        }
        let connector = TimeLimitedTcpConnector.chain(RustlsConnector::default());
        let http_agent = Agent::with_parts(config.build(), connector, DefaultResolver::default());
        Ok(Self { endpoint, http_agent, timeout, current_key: None })
    }

    /// Returns a copy of this client with a different request timeout.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Makes this client's writes carry an encryption `key`, unless the agent is on another machine.
    pub(crate) fn send_current_key(&mut self, key: &str) {
        self.current_key = HeaderValue::from_str(key).ok().filter(|_| !self.endpoint.is_remote());
        if let Some(value) = &mut self.current_key {
            value.set_sensitive(true);
        }
    }

    /// Sends `GET path` and returns the response body.
    pub fn get(&self, path: &str) -> Result<String, RequestError> {
        let request = self.http_agent.get(self.url(path));
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().call())
    }

    /// Like [`get`](Self::get), for a request that the user has not made, and whose hints would therefore mislead.
    pub(crate) fn get_without_hints(&self, path: &str) -> Result<String, RequestError> {
        let request = self.http_agent.get(self.url(path)).config().timeout_global(Some(self.timeout)).build();
        self.read_response(request.call().map(|mut response| {
            response.headers_mut().remove("tidings-warning");
            response
        }))
    }

    /// Sends a conditional `GET path`. Returns the response body and its entity tag, or `None` if the tag
    /// still equals `known_etag`.
    pub(crate) fn get_if_changed(
        &self,
        path: &str,
        known_etag: Option<&str>,
    ) -> Result<Option<(String, String)>, RequestError> {
        let mut request = self.http_agent.get(self.url(path));
        if let Some(etag) = known_etag {
            request = request.header("if-none-match", etag);
        }
        let response = request.config().timeout_global(Some(self.timeout)).build().call();
        let response = response.map_err(|error| self.classify_transport_error(&error))?;
        if response.status() == NOT_MODIFIED {
            return Ok(None);
        }
        let etag =
            response.headers().get("etag").and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned();
        Ok(Some((self.read_response(Ok(response))?, etag)))
    }

    /// Sends `PUT path` with `value` and returns the response body. With `expected_etag`, the write is
    /// conditional on the key's revision.
    pub(crate) fn put(
        &self,
        path: &str,
        value: &[u8],
        expected_etag: Option<ETag>,
    ) -> Result<String, RequestError> {
        let request = self.http_agent.put(self.url(path)).header("content-type", "application/octet-stream");
        let request = self.add_write_headers(request, expected_etag);
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().send(value))
    }

    /// Sends `DELETE path` and returns the response body. With `expected_etag`, the deletion is conditional
    /// on the key's revision.
    pub(crate) fn delete(&self, path: &str, expected_etag: Option<ETag>) -> Result<String, RequestError> {
        let request = self.add_write_headers(self.http_agent.delete(self.url(path)), expected_etag);
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().call())
    }

    fn add_write_headers<B>(&self, mut request: RequestBuilder<B>, etag: Option<ETag>) -> RequestBuilder<B> {
        if let Some((header_name, header_value)) = etag.map(ETag::precondition_header) {
            request = request.header(header_name, header_value);
        }
        if let Some(key) = &self.current_key {
            request = request.header(CURRENT_KEY_HEADER, key);
        }
        request
    }

    /// Sends `POST path` without content and returns the response body.
    pub(crate) fn post(&self, path: &str) -> Result<String, RequestError> {
        let request = self.http_agent.post(self.url(path));
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().send_empty())
    }

    /// Sends `POST path` with `content` and returns the response body.
    pub(crate) fn post_bytes(&self, path: &str, content: &[u8]) -> Result<String, RequestError> {
        self.read_response(self.send_post(path, content))
    }

    /// Sends `POST path` like [`post_bytes`](Self::post_bytes), but repeats it for as long as the agent refuses
    /// it because of a rate limit. Calls `on_wait` with each refusal and the delay that the agent asks for.
    pub(crate) fn post_bytes_patiently(
        &self,
        path: &str,
        content: &[u8],
        mut on_wait: impl FnMut(&ProblemBody, Duration),
    ) -> Result<String, RequestError> {
        loop {
            let response = self.send_post(path, content);
            let delay = response.as_ref().ok().and_then(retry_after);
            match (self.read_response(response), delay) {
                (Err(RequestError::ErrorResponse(problem)), Some(delay)) if problem.status == 429 => {
                    on_wait(&problem, delay);
                    std::thread::sleep(delay);
                }
                (result, _) => return result,
            }
        }
    }

    fn send_post(&self, path: &str, content: &[u8]) -> Result<Response<Body>, ureq::Error> {
        let request = self.http_agent.post(self.url(path)).header("content-type", "application/octet-stream");
        request.config().timeout_global(Some(self.timeout)).build().send(content)
    }

    /// Opens the stream of server-sent events at `path`, resuming after `last_event_id` if given.
    ///
    /// Reading from the stream fails if nothing arrives for [`STREAM_IDLE_TIMEOUT`].
    pub(crate) fn open_event_stream(
        &self,
        path: &str,
        last_event_id: Option<&str>,
    ) -> Result<EventStream, RequestError> {
        let mut request = self.http_agent.get(self.url(path));
        if let Some(id) = last_event_id {
            request = request.header("last-event-id", id);
        }
        // A stream has no overall timeout, so the TLS handshake and the response each need their own.
        let config =
            request.config().timeout_connect(Some(self.timeout)).timeout_recv_response(Some(self.timeout));
        let response = config.timeout_per_read(Some(STREAM_IDLE_TIMEOUT)).build().call();
        let mut response = response.map_err(|error| self.classify_transport_error(&error))?;
        if !response.status().is_success() {
            return Err(self.error_from_response(&mut response));
        }
        hints::print_new(response.headers());
        Ok(BufReader::new(response.into_body().into_reader()))
    }

    fn url(&self, path: &str) -> String {
        match &self.endpoint {
            ApiEndpoint::Tcp { .. } => format!("{}{path}", self.endpoint),
            // The connector ignores the host. An IP address avoids a DNS lookup.
            ApiEndpoint::UnixSocket(_) => format!("http://127.0.0.1{path}"),
        }
    }

    fn read_response(&self, response: Result<Response<Body>, ureq::Error>) -> Result<String, RequestError> {
        let mut response = response.map_err(|error| self.classify_transport_error(&error))?;
        if !response.status().is_success() {
            return Err(self.error_from_response(&mut response));
        }
        hints::print_new(response.headers());
        self.read_body(&mut response)
    }

    fn read_body(&self, response: &mut Response<Body>) -> Result<String, RequestError> {
        let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_string();
        body.map_err(|error| self.classify_transport_error(&error))
    }

    /// Converts a response with an unsuccessful status into an error.
    fn error_from_response(&self, response: &mut Response<Body>) -> RequestError {
        let body = match self.read_body(response) {
            Ok(body) => body,
            Err(error) => return error,
        };
        let is_uncertain = response.headers().get_all("tidings-warning").iter().any(|warning| {
            ["possibly stale", "incomplete"]
                .iter()
                .any(|start| warning.as_bytes().starts_with(start.as_bytes()))
        });
        match serde_json::from_str(&body) {
            Ok(problem) => RequestError::ErrorResponse(ProblemBody { is_uncertain, ..problem }),
            Err(_) => RequestError::NotAnAgent {
                endpoint: self.endpoint.clone(),
                status: response.status().as_u16(),
            },
        }
    }

    fn classify_transport_error(&self, error: &ureq::Error) -> RequestError {
        let endpoint = self.endpoint.clone();
        // The endpoint is valid and everything else is escaped, so only its length can make a URL invalid.
        if let ureq::Error::Http(error) = error
            && error.is::<InvalidUri>()
        {
            return RequestError::TooLong;
        }
        if let ureq::Error::Timeout(phase) = error {
            let is_dns_timeout = *phase == Timeout::Resolve && self.endpoint.has_hostname();
            return if is_dns_timeout {
                RequestError::DnsTimeout { endpoint }
            } else {
                RequestError::ResponseTimeout { endpoint, timeout: self.timeout }
            };
        }
        if let Some((message, fix)) = tls::describe_tls_error(&endpoint, error) {
            return RequestError::Tls { message, fix };
        }
        if let ureq::Error::Io(error) = error
            && matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        {
            return RequestError::ClosedWithoutResponse { endpoint };
        }
        let cause = if let ureq::Error::Io(error) = error { error.to_string() } else { error.to_string() };
        RequestError::Unreachable { endpoint, cause }
    }
}

/// Returns the delay in the `Retry-After` header of `response`, if it has one.
fn retry_after(response: &Response<Body>) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

impl RequestError {
    /// Returns whether the same request may succeed later, unlike one with a rejected token.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::ClosedWithoutResponse { .. }
            | Self::DnsTimeout { .. }
            | Self::ResponseTimeout { .. } => true,
            // A proxy in front of a restarting agent responds in its own format.
            Self::ErrorResponse(ProblemBody { status, .. }) | Self::NotAnAgent { status, .. } => {
                matches!(status, 408 | 429 | 500..)
            }
            Self::Tls { .. } | Self::TooLong => false,
        }
    }
}

impl From<RequestError> for CliError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Unreachable { endpoint, cause } => {
                let fix = gossip_port_hint(&endpoint).unwrap_or_else(|| {
                    if endpoint.is_remote() { REMOTE_AGENT_HINT } else { START_AGENT_HINT }.to_owned()
                });
                Self::new(
                    ExitKind::AgentUnreachable,
                    format!("cannot reach an agent at {endpoint}: {cause}"),
                    fix,
                )
            }
            RequestError::ClosedWithoutResponse { endpoint } => Self::new(
                ExitKind::AgentUnreachable,
                format!("cannot reach an agent at {endpoint}: the connection was closed without a response"),
                gossip_port_hint(&endpoint).unwrap_or_else(|| closed_connection_hint(&endpoint).to_owned()),
            ),
            RequestError::DnsTimeout { endpoint } => Self::new(
                ExitKind::AgentUnreachable,
                format!("the DNS lookup for {endpoint} timed out"),
                "check this machine's DNS resolver, or give an IP address with --api or TIDINGS_API",
            ),
            RequestError::ResponseTimeout { endpoint, timeout } => Self::new(
                ExitKind::TimedOut,
                format!("the agent at {endpoint} did not respond within {} ms", timeout.as_millis()),
                gossip_port_hint(&endpoint).unwrap_or_else(|| {
                    "check the agent's log, because the agent may be overloaded or suspended".to_owned()
                }),
            ),
            RequestError::ErrorResponse(problem) => {
                let fix = suggested_fix_for_cli(&problem).to_owned();
                Self::new(exit_kind_of_problem(&problem), problem.detail, fix)
            }
            RequestError::NotAnAgent { endpoint, status } => Self::new(
                exit_kind_of_status(status).unwrap_or(ExitKind::AgentUnreachable),
                format!(
                    "{endpoint} does not look like a Tidings agent: it returned HTTP status {status} in an unknown format"
                ),
                "give the agent's API address with --api or TIDINGS_API",
            ),
            RequestError::Tls { message, fix } => Self::new(ExitKind::AgentUnreachable, message, fix),
            RequestError::TooLong => Self::new(
                ExitKind::Failed,
                "an argument is too long: the request exceeds the limit of 64 KiB for a URL",
                "shorten the argument; the limit is 256 bytes for a key, and 128 bytes for a topic or a tag",
            ),
        }
    }
}

fn exit_kind_of_problem(problem: &ProblemBody) -> ExitKind {
    match problem.kind.rsplit(':').next().unwrap_or_default() {
        "no-such-key" | "no-such-node" | "no-such-service" | "none-live" if problem.is_uncertain => {
            ExitKind::Unavailable
        }
        // These are definite answers, although they share their status with failures.
        "none-live" | "no-room" | "refused" => ExitKind::Failed,
        "https-required" | "foreign-host" => ExitKind::AgentUnreachable,
        // The agent is of an earlier release.
        "no-such-route" | "no-such-method" => ExitKind::Unavailable,
        _ => exit_kind_of_status(problem.status).unwrap_or(ExitKind::Failed),
    }
}

/// Returns the exit code for an HTTP status that says nothing about the request's subject.
fn exit_kind_of_status(status: u16) -> Option<ExitKind> {
    match status {
        401 | 403 => Some(ExitKind::TokenRefused),
        408 | 504 => Some(ExitKind::TimedOut),
        500.. => Some(ExitKind::Unavailable),
        _ => None,
    }
}

/// The suggested fix when no agent is reachable on this machine.
const START_AGENT_HINT: &str =
    "start an agent with `tidings agent`, or give the address of a running agent with --api or TIDINGS_API";

/// The suggested fix when no agent is reachable on another machine.
const REMOTE_AGENT_HINT: &str = "an agent serves its API on loopback only by default: run this command on that \
                                 machine (for example over ssh), or start the agent there with --api ADDRESS";

/// Returns the suggested fix if `endpoint` has the default gossip port, which is easily mistaken for the API
/// port because `tidings members` shows it.
fn gossip_port_hint(endpoint: &ApiEndpoint) -> Option<String> {
    let api_endpoint = endpoint.swap_gossip_port_for_api_port()?;
    Some(format!(
        "{DEFAULT_GOSSIP_PORT} is the default gossip port, not the API port: use --api {api_endpoint}"
    ))
}

/// Returns the suggested fix when the server at `endpoint` closed the connection without responding.
fn closed_connection_hint(endpoint: &ApiEndpoint) -> &'static str {
    match endpoint {
        ApiEndpoint::Tcp { .. } => {
            "check that --api gives the agent's API port (8435 by default) and not its gossip port, and that \
             the agent is still running"
        }
        ApiEndpoint::UnixSocket(_) => "check that the agent is still running, and read its log",
    }
}

/// Returns the fix to print for an error response. The agent writes its fixes for HTTP clients, so advice
/// about headers or URL parameters is replaced by advice about flags.
fn suggested_fix_for_cli(problem: &ProblemBody) -> &str {
    if problem.status == UNAUTHORIZED {
        "put a token that this agent accepts in a file, and pass the file with --api-token-file or \
         TIDINGS_API_TOKEN_FILE"
    } else if problem.status == BAD_REQUEST && mentions_url_parameter(&problem.fix) {
        "run this command with --help to see which values its flags accept"
    } else {
        &problem.fix
    }
}

/// Returns whether `text` refers to a URL parameter, either in words or in the form `?name=`.
fn mentions_url_parameter(text: &str) -> bool {
    let starts_with_parameter = |rest: &str| {
        rest.split_once('=')
            .is_some_and(|(name, _)| !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase()))
    };
    text.contains("query parameter") || text.split('?').skip(1).any(starts_with_parameter)
}

/// Returns `name`, or `None` if that environment variable is set but empty. This makes clap treat an empty
/// variable as unset, as the agent does.
fn env_var_name_unless_empty(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var(name).is_ok_and(|text| trim_and_unquote(&text).is_empty());
    (!is_empty).then_some(name)
}

/// Parses a file path argument by the same rules as the agent's settings.
fn parse_file_arg(text: &str) -> Result<PathBuf, String> {
    parse_path(trim_and_unquote(text)).ok_or_else(|| "give the path of a file".to_owned())
}

/// Returns the URL path of `owner`'s `key`. Slashes in the key are escaped, so that a key cannot be mistaken
/// for another route.
pub(crate) fn key_url_path(owner: &str, key: &str) -> String {
    format!("/v1/kv/{}/{}", percent_encode(owner), percent_encode(key))
}

/// Percent-encodes `text` for use as one path segment or as a query value.
pub fn percent_encode(text: &str) -> impl fmt::Display {
    utf8_percent_encode(text, PERCENT_ENCODE_SET)
}

const PERCENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');

/// The advice printed when the client is about to send its API token to another machine over plain HTTP.
const USE_HTTPS_HINT: &str = "start the agent with --api-cert and --api-key, and connect with https://";

/// The HTTP status for a request with an invalid parameter or body.
const BAD_REQUEST: u16 = 400;

/// The HTTP status for a request with a missing or invalid token.
const UNAUTHORIZED: u16 = 401;

/// The HTTP status for a conditional request whose entity tag still matches.
const NOT_MODIFIED: u16 = 304;
/// How long an event stream may be idle before the client considers it broken. The timeout is three times
/// [`KEEP_ALIVE_INTERVAL`], the interval at which the agent sends keep-alives on an idle stream.
const STREAM_IDLE_TIMEOUT: Duration = KEEP_ALIVE_INTERVAL.saturating_mul(3);

/// The maximum size of a response body. It is enough for the state of any cluster, and keeps a server that is
/// not an agent from exhausting memory.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::client::tcp::CONNECT_TIMEOUT;
    use crate::output::OutputFormat;

    #[test]
    fn distinguishes_a_dns_timeout_from_an_agent_timeout() {
        let exit_code_for = |endpoint_text: &str, phase| {
            let client_args = ClientArgs {
                api: endpoint_text.parse().expect("a valid endpoint"),
                api_token_file: None,
                api_ca: None,
                output_args: OutputArgs { output: OutputFormat::Json },
            };
            let client = AgentClient::new(&client_args, Duration::from_secs(1)).expect("nothing is read");
            let CliError::Message { exit_kind, .. } =
                client.classify_transport_error(&ureq::Error::Timeout(phase)).into()
            else {
                return None;
            };
            Some(exit_kind as i32)
        };
        assert_eq!(exit_code_for("localhost", Timeout::Resolve), Some(ExitKind::AgentUnreachable as i32));
        assert_eq!(exit_code_for("localhost", Timeout::RecvResponse), Some(ExitKind::TimedOut as i32));
        assert_eq!(
            exit_code_for("[::1]", Timeout::Resolve),
            Some(ExitKind::TimedOut as i32),
            "an address is no name"
        );
    }

    /// Returns an HTTPS client for a listener that behaves like a suspended agent: the kernel accepts
    /// connections, but nothing responds to them.
    fn https_client_of_a_silent_agent(timeout: Duration) -> (AgentClient, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let ca_file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&ca_file, identity.cert.pem()).expect("the file is written");
        let client_args = ClientArgs {
            api: endpoint(&listener.local_addr().expect("an address").to_string()),
            api_token_file: None,
            api_ca: Some(ca_file.path().to_owned()),
            output_args: OutputArgs { output: OutputFormat::Json },
        };
        (AgentClient::new(&client_args, timeout).expect("the certificate is valid"), listener)
    }

    #[test]
    fn tls_handshake_is_limited_by_the_request_timeout() {
        let (client, _listener) = https_client_of_a_silent_agent(CONNECT_TIMEOUT * 3 / 2);
        let error = client.get("/v1/status").err();
        assert!(matches!(error, Some(RequestError::ResponseTimeout { .. })), "{error:?}");
    }

    #[test]
    fn tls_handshake_of_an_event_stream_times_out() {
        let (client, _listener) = https_client_of_a_silent_agent(CONNECT_TIMEOUT * 3 / 2);
        let error = client.open_event_stream("/v1/events", None).err();
        assert!(matches!(error, Some(RequestError::ResponseTimeout { .. })), "{error:?}");
    }

    fn fix_for(error: RequestError) -> String {
        match error.into() {
            CliError::Message { fix, .. } => fix,
            CliError::BrokenPipe => unreachable!("a request error has a message"),
        }
    }

    fn endpoint(text: &str) -> ApiEndpoint {
        text.parse().expect("a valid endpoint")
    }

    fn connection_refused(text: &str) -> RequestError {
        RequestError::Unreachable { endpoint: endpoint(text), cause: "connection refused".to_owned() }
    }

    #[test]
    fn suggests_starting_an_agent_only_on_this_machine() {
        for text in ["127.0.0.1", "localhost", "[::1]:9000", "unix:/run/t.sock"] {
            assert_eq!(fix_for(connection_refused(text)), START_AGENT_HINT, "{text}");
        }
        for text in ["10.0.0.8", "https://node-1.example:8435"] {
            assert_eq!(fix_for(connection_refused(text)), REMOTE_AGENT_HINT, "{text}");
        }
    }

    #[test]
    fn points_out_the_gossip_port_whether_or_not_anything_listens() {
        let gossip_address = "10.0.0.8:8434";
        for error in [
            connection_refused(gossip_address),
            RequestError::ClosedWithoutResponse { endpoint: endpoint(gossip_address) },
            RequestError::ResponseTimeout { endpoint: endpoint(gossip_address), timeout: CONNECT_TIMEOUT },
        ] {
            assert_eq!(
                fix_for(error),
                "8434 is the default gossip port, not the API port: use --api http://10.0.0.8:8435"
            );
        }
    }

    #[test]
    fn replaces_advice_that_is_meant_for_http_clients() {
        let printed_fix = |status, fix: &str| {
            fix_for(RequestError::ErrorResponse(ProblemBody {
                kind: String::new(),
                title: String::new(),
                status,
                detail: String::new(),
                fix: fix.to_owned(),
                is_uncertain: false,
            }))
        };
        assert!(printed_fix(BAD_REQUEST, "use ?wait=1h or less").contains("--help"));
        assert!(printed_fix(UNAUTHORIZED, "send the header Authorization").contains("--api-token-file"));
        for fix in ["did you mean web? or use KEY=VALUE", "use a shorter key"] {
            assert_eq!(printed_fix(BAD_REQUEST, fix), fix);
        }
    }

    #[test]
    fn encodes_a_key_as_one_path_segment() {
        assert_eq!(key_url_path("@self", "a/b c%"), "/v1/kv/@self/a%2Fb%20c%25");
    }
}
