//! A client for the HTTP interface of an agent, and its errors.

use std::fmt;
use std::io::{self, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tidings_api::body::{ProblemBody, StatusBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::etag::ETag;
use tidings_api::input::{parse_path, trim_and_unquote};
use tidings_api::timeouts::KEEP_ALIVE_INTERVAL;
use tidings_api::tokens;
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request, Response};
use ureq::middleware::{Middleware, MiddlewareNext};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::{Agent, Body, BodyReader, SendBody, Timeout};

use crate::client::endpoint::{ApiEndpoint, DEFAULT_GOSSIP_PORT};
use crate::client::unix_socket::UnixSocketConnector;
use crate::output::OutputArgs;

mod endpoint;
mod short_names;
mod tls;
mod unix_socket;

pub(crate) use short_names::expand_short_name;

/// Which agent to ask, and how to print its answer.
#[derive(Debug, Args)]
pub struct ClientArgs {
    /// The agent to ask: HOST, HOST:PORT, an http:// or https:// URL, or a Unix socket as unix:PATH
    #[arg(long, value_name = "ADDRESS", env = non_empty_env_name("TIDINGS_API"), default_value = "127.0.0.1:8435",
          help_heading = CONNECTION_HELP_HEADING)]
    pub api: ApiEndpoint,
    /// A file with the token to send, if the agent requires one. Of several, the first one is sent
    #[arg(long, value_name = "FILE", env = non_empty_env_name("TIDINGS_API_TOKEN_FILE"), value_parser = parse_file_arg,
          help_heading = CONNECTION_HELP_HEADING)]
    pub api_token_file: Option<PathBuf>,
    /// Use HTTPS, and trust the certificate authorities in this PEM file instead of those of this system
    #[arg(long, value_name = "FILE", env = non_empty_env_name("TIDINGS_API_CA"), value_parser = parse_file_arg,
          help_heading = CONNECTION_HELP_HEADING)]
    pub api_ca: Option<PathBuf>,
    #[command(flatten)]
    pub print: OutputArgs,
}

impl ClientArgs {
    /// Which agent is asked.
    pub(crate) fn endpoint(&self) -> &ApiEndpoint {
        &self.api
    }
}

/// The heading of the options that say which agent to ask.
const CONNECTION_HELP_HEADING: &str = "Connection";

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: ApiEndpoint,
    http_agent: Agent,
    timeout: Duration,
}

/// An answer that does not end: the events of an agent.
pub(crate) type EventStream = BufReader<BodyReader<'static>>;

/// Why a request failed.
#[derive(Debug)]
pub enum RequestError {
    /// Nothing answers at this address.
    Unreachable { endpoint: ApiEndpoint, cause: String },
    /// No name server said in time where that is.
    DnsTimeout { endpoint: ApiEndpoint },
    /// The agent did not answer in time.
    ResponseTimeout { endpoint: ApiEndpoint, timeout: Duration },
    /// The agent refused the request.
    Refused(ProblemBody),
    /// Something answered that is no agent.
    NotAnAgent { endpoint: ApiEndpoint, status: u16 },
    /// The agent speaks no TLS, or not with a certificate to trust.
    Tls { message: String, fix: String },
}

impl Client {
    /// A client of the agent that `to` names. It waits for an answer as long as `patience`.
    pub fn new(to: &ClientArgs, patience: Duration) -> Result<Self, CliError> {
        let api = to.api.clone().with_default_scheme(to.api_ca.is_some());
        let mut config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // An agent is on this machine or near it, so a proxy from the environment would only be in the way.
            .proxy(None)
            // Otherwise a name server that does not answer takes the time of the agent.
            .timeout_resolve(Some(patience * 4 / 5))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .user_agent(concat!("tidings/", env!("CARGO_PKG_VERSION")));
        if let ApiEndpoint::UnixSocket(path) = &api {
            // The agent knows its user by the mode of the socket, so no token is needed.
            let agent = Agent::with_parts(
                config.build(),
                UnixSocketConnector(path.clone()),
                DefaultResolver::default(),
            );
            return Ok(Self { endpoint: api, http_agent: agent, timeout: patience });
        }
        if api.is_https() {
            config = config.tls_config(tls::build_tls_config(to.api_ca.as_deref())?);
        }
        if let Some(file) = &to.api_token_file {
            if api.is_remote_plaintext() {
                // With stderr closed there is nobody to warn.
                let _ =
                    writeln!(io::stderr(), "warning: the token goes to {api} unencrypted: {USE_HTTPS_HINT}");
            }
            config = config.middleware(BearerAuth::from_token_file(file)?);
        }
        Ok(Self { endpoint: api, http_agent: config.build().new_agent(), timeout: patience })
    }

    /// The same client, with another time to wait for answers.
    pub(crate) fn with_timeout(&self, patience: Duration) -> Self {
        Self { timeout: patience, ..self.clone() }
    }

    /// The body of `GET path`.
    pub fn get(&self, path: &str) -> Result<String, RequestError> {
        let request = self.http_agent.get(self.url(path));
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().call())
    }

    /// The body of `GET path` and its entity tag. `None` if the tag is still the `known` one.
    pub(crate) fn get_if_changed(
        &self,
        path: &str,
        known: Option<&str>,
    ) -> Result<Option<(String, String)>, RequestError> {
        let mut request = self.http_agent.get(self.url(path));
        if let Some(tag) = known {
            request = request.header("if-none-match", tag);
        }
        let answer = request.config().timeout_global(Some(self.timeout)).build().call();
        let answer = answer.map_err(|error| self.classify_transport_error(&error))?;
        if answer.status() == NOT_MODIFIED {
            return Ok(None);
        }
        let tag =
            answer.headers().get("etag").and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
        Ok(Some((self.read_response(Ok(answer))?, tag)))
    }

    /// The body of the answer to `PUT path` with `value`, if the key shows the `expected` write.
    pub(crate) fn put(
        &self,
        path: &str,
        value: &[u8],
        expected: Option<ETag>,
    ) -> Result<String, RequestError> {
        let mut request =
            self.http_agent.put(self.url(path)).header("content-type", "application/octet-stream");
        if let Some((name, condition)) = expected.map(ETag::precondition_header) {
            request = request.header(name, condition);
        }
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().send(value))
    }

    /// The body of the answer to `DELETE path`, if the key shows the `expected` write.
    pub(crate) fn delete(&self, path: &str, expected: Option<ETag>) -> Result<String, RequestError> {
        let mut request = self.http_agent.delete(self.url(path));
        if let Some((name, condition)) = expected.map(ETag::precondition_header) {
            request = request.header(name, condition);
        }
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().call())
    }

    /// The body of the answer to `POST path`.
    pub(crate) fn post(&self, path: &str) -> Result<String, RequestError> {
        let request = self.http_agent.post(self.url(path));
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().send_empty())
    }

    /// The body of the answer to `POST path` with `content`.
    pub(crate) fn post_bytes(&self, path: &str, content: &[u8]) -> Result<String, RequestError> {
        let request = self.http_agent.post(self.url(path)).header("content-type", "application/octet-stream");
        self.read_response(request.config().timeout_global(Some(self.timeout)).build().send(content))
    }

    /// The events that `GET path` answers with, from the one after the id `after` on. Reading fails if nothing comes
    /// for [`STREAM_IDLE_TIMEOUT`].
    pub(crate) fn open_event_stream(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> Result<EventStream, RequestError> {
        let mut request = self.http_agent.get(self.url(path));
        if let Some(id) = after {
            request = request.header("last-event-id", id);
        }
        let config = request.config().timeout_recv_response(Some(self.timeout));
        let answer = config.timeout_per_read(Some(STREAM_IDLE_TIMEOUT)).build().call();
        let mut answer = answer.map_err(|error| self.classify_transport_error(&error))?;
        if !answer.status().is_success() {
            return Err(self.error_from_response(&mut answer));
        }
        Ok(BufReader::new(answer.into_body().into_reader()))
    }

    fn url(&self, path: &str) -> String {
        match &self.endpoint {
            ApiEndpoint::Network { .. } => format!("{}{path}", self.endpoint),
            // The host stands for nothing. It only has to be one that needs no look-up.
            ApiEndpoint::UnixSocket(_) => format!("http://127.0.0.1{path}"),
        }
    }

    fn read_response(&self, answer: Result<Response<Body>, ureq::Error>) -> Result<String, RequestError> {
        let mut answer = answer.map_err(|error| self.classify_transport_error(&error))?;
        if !answer.status().is_success() {
            return Err(self.error_from_response(&mut answer));
        }
        self.read_body(&mut answer)
    }

    fn read_body(&self, answer: &mut Response<Body>) -> Result<String, RequestError> {
        let body = answer.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_string();
        body.map_err(|error| self.classify_transport_error(&error))
    }

    /// The error for an answer whose status is no success.
    fn error_from_response(&self, answer: &mut Response<Body>) -> RequestError {
        let body = match self.read_body(answer) {
            Ok(body) => body,
            Err(error) => return error,
        };
        match serde_json::from_str(&body) {
            Ok(problem) => RequestError::Refused(problem),
            Err(_) => {
                RequestError::NotAnAgent { endpoint: self.endpoint.clone(), status: answer.status().as_u16() }
            }
        }
    }

    fn classify_transport_error(&self, error: &ureq::Error) -> RequestError {
        let api = self.endpoint.clone();
        if let ureq::Error::Timeout(phase) = error
            && *phase != Timeout::Connect
        {
            let is_unfound = *phase == Timeout::Resolve && self.endpoint.has_hostname();
            return if is_unfound {
                RequestError::DnsTimeout { endpoint: api }
            } else {
                RequestError::ResponseTimeout { endpoint: api, timeout: self.timeout }
            };
        }
        if let Some((fact, fix)) = tls::describe_tls_error(&api, error) {
            return RequestError::Tls { message: fact, fix };
        }
        let cause = if let ureq::Error::Io(error) = error { error.to_string() } else { error.to_string() };
        RequestError::Unreachable { endpoint: api, cause }
    }
}

/// The token that each request sends. `{:?}` does not show it, nor does the library that sends it.
struct BearerAuth(HeaderValue);

impl BearerAuth {
    /// Takes the first token in `file`.
    fn from_token_file(file: &Path) -> Result<Self, CliError> {
        let tokens = tokens::read_token_file(file)?;
        let token = tokens.first().expect("a file that was read has a token");
        let mut line =
            HeaderValue::try_from(format!("Bearer {}", token.secret())).expect("a token is visible ASCII");
        line.set_sensitive(true);
        Ok(Self(line))
    }
}

impl Middleware for BearerAuth {
    fn handle(
        &self,
        mut request: Request<SendBody<'_>>,
        next: MiddlewareNext<'_>,
    ) -> Result<Response<Body>, ureq::Error> {
        request.headers_mut().insert(AUTHORIZATION, self.0.clone());
        next.handle(request)
    }
}

impl From<RequestError> for CliError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Unreachable { endpoint: api, cause } => {
                let fact = format!("no agent answers at {api}: {cause}");
                match find_api_for_gossip_port(&api) {
                    Some(beside) => {
                        let fix = format!("8434 is the port for gossip; the API is at 8435: --api {beside}");
                        Self::new(ExitKind::AgentUnreachable, fact, fix)
                    }
                    None => Self::new(ExitKind::AgentUnreachable, fact, START_AGENT_HINT),
                }
            }
            RequestError::DnsTimeout { endpoint: api } => Self::new(
                ExitKind::AgentUnreachable,
                format!("the name in {api} could not be looked up in time"),
                "check the name server of this machine, or give an IP address with --api or TIDINGS_API",
            ),
            RequestError::ResponseTimeout { endpoint: api, timeout: patience } => Self::new(
                ExitKind::TimedOut,
                format!("the agent at {api} did not answer within {} ms", patience.as_millis()),
                "look at its log; it may be overloaded or stopped",
            ),
            RequestError::Refused(problem) => {
                let exit = if problem.kind.ends_with(":starting") {
                    ExitKind::AgentUnreachable
                } else if problem.status == GATEWAY_TIMEOUT {
                    ExitKind::TimedOut
                } else {
                    ExitKind::Failed
                };
                Self::new(exit, problem.detail, problem.fix)
            }
            RequestError::NotAnAgent { endpoint: api, status } => Self::new(
                ExitKind::Failed,
                format!("{api} answered with status {status}, and not as an agent does"),
                "name an agent with --api or TIDINGS_API",
            ),
            RequestError::Tls { message: fact, fix } => Self::new(ExitKind::Failed, fact, fix),
        }
    }
}

/// What to do where no agent answers.
const START_AGENT_HINT: &str = "start one with `tidings agent`, or name another with --api or TIDINGS_API";

/// Where the API of the agent is that gossips at `api`. `None` if that is not known for sure.
fn find_api_for_gossip_port(api: &ApiEndpoint) -> Option<ApiEndpoint> {
    let beside = api.swap_gossip_port_for_api_port()?;
    let agent = Agent::config_builder().proxy(None).timeout_global(Some(CONNECT_TIMEOUT)).build().new_agent();
    let body = agent.get(format!("{beside}/v1/status")).call().ok()?.into_body().read_to_string().ok()?;
    serde_json::from_str::<StatusBody>(&body)
        .is_ok_and(|status| status.gossip.port() == DEFAULT_GOSSIP_PORT)
        .then_some(beside)
}

/// The variable `name`, unless it is empty. An empty one counts as none, as it does for an agent.
fn non_empty_env_name(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var(name).is_ok_and(|text| trim_and_unquote(&text).is_empty());
    (!is_empty).then_some(name)
}

/// Reads the path of a file as an agent does.
fn parse_file_arg(text: &str) -> Result<PathBuf, String> {
    parse_path(trim_and_unquote(text)).ok_or_else(|| "give the path of a file".to_owned())
}

/// The path of a key. A `/` in the key is escaped, so that no key looks like another path.
pub(crate) fn key_path(owner: &str, key: &str) -> String {
    format!("/v1/kv/{}/{}", percent_encode(owner), percent_encode(key))
}

/// `text` as one segment of a path, or as a value in a query.
pub fn percent_encode(text: &str) -> impl fmt::Display {
    utf8_percent_encode(text, PERCENT_ENCODE_SET)
}

const PERCENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');

/// What to do about a token that others could read on its way.
const USE_HTTPS_HINT: &str = "have the agent serve HTTPS by --api-cert and --api-key, and ask it by https://";

/// How long it may take to connect. An agent is on this machine or near it, so one that takes longer is not there.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The status that says that an owner did not answer in time.
const GATEWAY_TIMEOUT: u16 = 504;

/// The status that says that there is nothing new.
const NOT_MODIFIED: u16 = 304;
/// How long a stream of events may be silent. If there are no events, the agent sends a comment every [`KEEP_ALIVE_INTERVAL`].
/// This is the time of three comments.
const STREAM_IDLE_TIMEOUT: Duration = KEEP_ALIVE_INTERVAL.saturating_mul(3);

/// How many bytes an answer may have. The state of any cluster fits. The limit keeps a server that is no agent from
/// filling the memory.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::OutputFormat;

    #[test]
    fn a_silent_name_server_is_told_from_a_silent_agent() {
        let exit = |api: &str, phase| {
            let to = ClientArgs {
                api: api.parse().expect("a place"),
                api_token_file: None,
                api_ca: None,
                print: OutputArgs { output: OutputFormat::Json },
            };
            let client = Client::new(&to, Duration::from_secs(1)).expect("nothing is read");
            let CliError::Message { exit_kind: exit, .. } =
                client.classify_transport_error(&ureq::Error::Timeout(phase)).into()
            else {
                return None;
            };
            Some(exit as i32)
        };
        assert_eq!(exit("localhost", Timeout::Resolve), Some(ExitKind::AgentUnreachable as i32));
        assert_eq!(exit("localhost", Timeout::RecvResponse), Some(ExitKind::TimedOut as i32));
        assert_eq!(exit("[::1]", Timeout::Resolve), Some(ExitKind::TimedOut as i32), "an address is no name");
    }

    #[test]
    fn a_key_is_one_segment() {
        assert_eq!(key_path("@self", "a/b c%"), "/v1/kv/@self/a%2Fb%20c%25");
    }
}
