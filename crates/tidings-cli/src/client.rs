//! A client for the HTTP interface of an agent, and its errors.

use std::fmt;
use std::io::{self, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tidings_api::body::{ProblemBody, StatusBody};
use tidings_api::failure::{Exit, Failure};
use tidings_api::input::{clean_text, path};
use tidings_api::stamp::Tag;
use tidings_api::timing::KEEP_ALIVE;
use tidings_api::tokens;
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request, Response};
use ureq::middleware::{Middleware, MiddlewareNext};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::{Agent, Body, BodyReader, SendBody, Timeout};

use crate::client::api::{Api, GOSSIP};
use crate::client::socket::Socket;
use crate::output::Print;

mod api;
mod names;
mod socket;
mod trust;

pub(crate) use names::only;

/// Which agent to ask, and how to print its answer.
#[derive(Debug, Args)]
pub struct To {
    /// The agent to ask: HOST, HOST:PORT, an http:// or https:// URL, or a Unix socket as unix:PATH
    #[arg(long, value_name = "ADDRESS", env = variable("TIDINGS_API"), default_value = "127.0.0.1:8435",
          help_heading = CONNECTION)]
    pub api: Api,
    /// A file with the token to send, if the agent requires one. Of several, the first one is sent
    #[arg(long, value_name = "FILE", env = variable("TIDINGS_API_TOKEN_FILE"), value_parser = file,
          help_heading = CONNECTION)]
    pub api_token_file: Option<PathBuf>,
    /// Use HTTPS, and trust the certificate authorities in this PEM file instead of those of this system
    #[arg(long, value_name = "FILE", env = variable("TIDINGS_API_CA"), value_parser = file,
          help_heading = CONNECTION)]
    pub api_ca: Option<PathBuf>,
    #[command(flatten)]
    pub print: Print,
}

impl To {
    /// Which agent is asked.
    pub(crate) fn api(&self) -> &Api {
        &self.api
    }
}

/// The heading of the options that say which agent to ask.
const CONNECTION: &str = "Connection";

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Client {
    api: Api,
    agent: Agent,
    patience: Duration,
}

/// An answer that does not end: the events of an agent.
pub(crate) type Stream = BufReader<BodyReader<'static>>;

/// Why a request failed.
#[derive(Debug)]
pub enum CallError {
    /// Nothing answers at this address.
    Unreachable { api: Api, cause: String },
    /// No name server said in time where that is.
    Unfound { api: Api },
    /// The agent did not answer in time.
    Late { api: Api, patience: Duration },
    /// The agent refused the request.
    Refused(ProblemBody),
    /// Something answered that is no agent.
    Stranger { api: Api, status: u16 },
    /// The agent speaks no TLS, or not with a certificate to trust.
    Distrusted { fact: String, fix: String },
}

impl Client {
    /// A client of the agent that `to` names. It waits for an answer as long as `patience`.
    pub fn new(to: &To, patience: Duration) -> Result<Self, Failure> {
        let api = to.api.clone().with_scheme(to.api_ca.is_some());
        let mut config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // An agent is on this machine or near it, so a proxy from the environment would only be in the way.
            .proxy(None)
            // Otherwise a name server that does not answer takes the time of the agent.
            .timeout_resolve(Some(patience * 4 / 5))
            .timeout_connect(Some(CONNECT))
            .user_agent(concat!("tidings/", env!("CARGO_PKG_VERSION")));
        if let Api::Socket(path) = &api {
            // The agent knows its user by the mode of the socket, so no token is needed.
            let agent = Agent::with_parts(config.build(), Socket(path.clone()), DefaultResolver::default());
            return Ok(Self { api, agent, patience });
        }
        if api.is_https() {
            config = config.tls_config(trust::those_of(to.api_ca.as_deref())?);
        }
        if let Some(file) = &to.api_token_file {
            if api.is_open() {
                // With stderr closed there is nobody to warn.
                let _ = writeln!(io::stderr(), "warning: the token goes to {api} unencrypted: {ENCRYPT}");
            }
            config = config.middleware(Bearer::read(file)?);
        }
        Ok(Self { api, agent: config.build().new_agent(), patience })
    }

    /// The same client, with another time to wait for answers.
    pub(crate) fn with_patience(&self, patience: Duration) -> Self {
        Self { patience, ..self.clone() }
    }

    /// The body of `GET path`.
    pub fn get(&self, path: &str) -> Result<String, CallError> {
        let request = self.agent.get(self.url(path));
        self.read(request.config().timeout_global(Some(self.patience)).build().call())
    }

    /// The body of `GET path` and its entity tag. `None` if the tag is still the `known` one.
    pub(crate) fn get_if_changed(
        &self,
        path: &str,
        known: Option<&str>,
    ) -> Result<Option<(String, String)>, CallError> {
        let mut request = self.agent.get(self.url(path));
        if let Some(tag) = known {
            request = request.header("if-none-match", tag);
        }
        let answer = request.config().timeout_global(Some(self.patience)).build().call();
        let answer = answer.map_err(|error| self.no_answer(&error))?;
        if answer.status() == NOT_MODIFIED {
            return Ok(None);
        }
        let tag =
            answer.headers().get("etag").and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
        Ok(Some((self.read(Ok(answer))?, tag)))
    }

    /// The body of the answer to `PUT path` with `value`, if the key shows the `expected` write.
    pub(crate) fn put(&self, path: &str, value: &[u8], expected: Option<Tag>) -> Result<String, CallError> {
        let mut request = self.agent.put(self.url(path)).header("content-type", "application/octet-stream");
        if let Some((name, condition)) = expected.map(Tag::condition) {
            request = request.header(name, condition);
        }
        self.read(request.config().timeout_global(Some(self.patience)).build().send(value))
    }

    /// The body of the answer to `DELETE path`, if the key shows the `expected` write.
    pub(crate) fn delete(&self, path: &str, expected: Option<Tag>) -> Result<String, CallError> {
        let mut request = self.agent.delete(self.url(path));
        if let Some((name, condition)) = expected.map(Tag::condition) {
            request = request.header(name, condition);
        }
        self.read(request.config().timeout_global(Some(self.patience)).build().call())
    }

    /// The body of the answer to `POST path`.
    pub(crate) fn post(&self, path: &str) -> Result<String, CallError> {
        let request = self.agent.post(self.url(path));
        self.read(request.config().timeout_global(Some(self.patience)).build().send_empty())
    }

    /// The body of the answer to `POST path` with `content`.
    pub(crate) fn post_bytes(&self, path: &str, content: &[u8]) -> Result<String, CallError> {
        let request = self.agent.post(self.url(path)).header("content-type", "application/octet-stream");
        self.read(request.config().timeout_global(Some(self.patience)).build().send(content))
    }

    /// The events that `GET path` answers with, from the one after the id `after` on. Reading fails if nothing comes
    /// for [`SILENCE`].
    pub(crate) fn follow(&self, path: &str, after: Option<&str>) -> Result<Stream, CallError> {
        let mut request = self.agent.get(self.url(path));
        if let Some(id) = after {
            request = request.header("last-event-id", id);
        }
        let config = request.config().timeout_recv_response(Some(self.patience));
        let answer = config.timeout_per_read(Some(SILENCE)).build().call();
        let mut answer = answer.map_err(|error| self.no_answer(&error))?;
        if !answer.status().is_success() {
            return Err(self.refusal(&mut answer));
        }
        Ok(BufReader::new(answer.into_body().into_reader()))
    }

    fn url(&self, path: &str) -> String {
        match &self.api {
            Api::Network { .. } => format!("{}{path}", self.api),
            // The host stands for nothing. It only has to be one that needs no look-up.
            Api::Socket(_) => format!("http://127.0.0.1{path}"),
        }
    }

    fn read(&self, answer: Result<Response<Body>, ureq::Error>) -> Result<String, CallError> {
        let mut answer = answer.map_err(|error| self.no_answer(&error))?;
        if !answer.status().is_success() {
            return Err(self.refusal(&mut answer));
        }
        self.text(&mut answer)
    }

    fn text(&self, answer: &mut Response<Body>) -> Result<String, CallError> {
        let body = answer.body_mut().with_config().limit(ANSWER_LIMIT).read_to_string();
        body.map_err(|error| self.no_answer(&error))
    }

    /// The error for an answer whose status is no success.
    fn refusal(&self, answer: &mut Response<Body>) -> CallError {
        let body = match self.text(answer) {
            Ok(body) => body,
            Err(error) => return error,
        };
        match serde_json::from_str(&body) {
            Ok(problem) => CallError::Refused(problem),
            Err(_) => CallError::Stranger { api: self.api.clone(), status: answer.status().as_u16() },
        }
    }

    fn no_answer(&self, error: &ureq::Error) -> CallError {
        let api = self.api.clone();
        if let ureq::Error::Timeout(phase) = error
            && *phase != Timeout::Connect
        {
            let is_unfound = *phase == Timeout::Resolve && self.api.has_name();
            return if is_unfound {
                CallError::Unfound { api }
            } else {
                CallError::Late { api, patience: self.patience }
            };
        }
        if let Some((fact, fix)) = trust::fault(&api, error) {
            return CallError::Distrusted { fact, fix };
        }
        let cause = if let ureq::Error::Io(error) = error { error.to_string() } else { error.to_string() };
        CallError::Unreachable { api, cause }
    }
}

/// The token that each request sends. `{:?}` does not show it, nor does the library that sends it.
struct Bearer(HeaderValue);

impl Bearer {
    /// Takes the first token in `file`.
    fn read(file: &Path) -> Result<Self, Failure> {
        let tokens = tokens::read(file)?;
        let token = tokens.first().expect("a file that was read has a token");
        let mut line =
            HeaderValue::try_from(format!("Bearer {}", token.secret())).expect("a token is visible ASCII");
        line.set_sensitive(true);
        Ok(Self(line))
    }
}

impl Middleware for Bearer {
    fn handle(
        &self,
        mut request: Request<SendBody<'_>>,
        next: MiddlewareNext<'_>,
    ) -> Result<Response<Body>, ureq::Error> {
        request.headers_mut().insert(AUTHORIZATION, self.0.clone());
        next.handle(request)
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable { api, cause } => {
                let fact = format!("no agent answers at {api}: {cause}");
                match gossips_beside(&api) {
                    Some(beside) => {
                        let fix = format!("8434 is the port for gossip; the API is at 8435: --api {beside}");
                        Self::new(Exit::Unreachable, fact, fix)
                    }
                    None => Self::new(Exit::Unreachable, fact, START),
                }
            }
            CallError::Unfound { api } => Self::new(
                Exit::Unreachable,
                format!("the name in {api} could not be looked up in time"),
                "check the name server of this machine, or give an IP address with --api or TIDINGS_API",
            ),
            CallError::Late { api, patience } => Self::new(
                Exit::Late,
                format!("the agent at {api} did not answer within {} ms", patience.as_millis()),
                "look at its log; it may be overloaded or stopped",
            ),
            CallError::Refused(problem) => {
                let exit = if problem.kind.ends_with(":starting") {
                    Exit::Unreachable
                } else if problem.status == NO_ANSWER {
                    Exit::Late
                } else {
                    Exit::Refused
                };
                Self::new(exit, problem.detail, problem.fix)
            }
            CallError::Stranger { api, status } => Self::new(
                Exit::Refused,
                format!("{api} answered with status {status}, and not as an agent does"),
                "name an agent with --api or TIDINGS_API",
            ),
            CallError::Distrusted { fact, fix } => Self::new(Exit::Refused, fact, fix),
        }
    }
}

/// What to do where no agent answers.
const START: &str = "start one with `tidings agent`, or name another with --api or TIDINGS_API";

/// Where the API of the agent is that gossips at `api`. `None` if that is not known for sure.
fn gossips_beside(api: &Api) -> Option<Api> {
    let beside = api.beside_gossip()?;
    let agent = Agent::config_builder().proxy(None).timeout_global(Some(CONNECT)).build().new_agent();
    let body = agent.get(format!("{beside}/v1/status")).call().ok()?.into_body().read_to_string().ok()?;
    serde_json::from_str::<StatusBody>(&body)
        .is_ok_and(|status| status.gossip.port() == GOSSIP)
        .then_some(beside)
}

/// The variable `name`, unless it is empty. An empty one counts as none, as it does for an agent.
fn variable(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var(name).is_ok_and(|text| clean_text(&text).is_empty());
    (!is_empty).then_some(name)
}

/// Reads the path of a file as an agent does.
fn file(text: &str) -> Result<PathBuf, String> {
    path(clean_text(text)).ok_or_else(|| "give the path of a file".to_owned())
}

/// The path of a key. A `/` in the key is escaped, so that no key looks like another path.
pub(crate) fn key_path(owner: &str, key: &str) -> String {
    format!("/v1/kv/{}/{}", escape(owner), escape(key))
}

/// `text` as one segment of a path, or as a value in a query.
pub fn escape(text: &str) -> impl fmt::Display {
    utf8_percent_encode(text, ESCAPED)
}

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');

/// What to do about a token that others could read on its way.
const ENCRYPT: &str = "have the agent serve HTTPS by --api-cert and --api-key, and ask it by https://";

/// How long it may take to connect. An agent is on this machine or near it, so one that takes longer is not there.
const CONNECT: Duration = Duration::from_secs(2);

/// The status that says that an owner did not answer in time.
const NO_ANSWER: u16 = 504;

/// The status that says that there is nothing new.
const NOT_MODIFIED: u16 = 304;
/// How long a stream of events may be silent. If there are no events, the agent sends a comment every [`KEEP_ALIVE`].
/// This is the time of three comments.
const SILENCE: Duration = KEEP_ALIVE.saturating_mul(3);

/// How many bytes an answer may have. The state of any cluster fits. The limit keeps a server that is no agent from
/// filling the memory.
const ANSWER_LIMIT: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[test]
    fn a_silent_name_server_is_told_from_a_silent_agent() {
        let exit = |api: &str, phase| {
            let to = To {
                api: api.parse().expect("a place"),
                api_token_file: None,
                api_ca: None,
                print: Print { output: Format::Json },
            };
            let client = Client::new(&to, Duration::from_secs(1)).expect("nothing is read");
            let Failure::Told { exit, .. } = client.no_answer(&ureq::Error::Timeout(phase)).into() else {
                return None;
            };
            Some(exit as i32)
        };
        assert_eq!(exit("localhost", Timeout::Resolve), Some(Exit::Unreachable as i32));
        assert_eq!(exit("localhost", Timeout::RecvResponse), Some(Exit::Late as i32));
        assert_eq!(exit("[::1]", Timeout::Resolve), Some(Exit::Late as i32), "an address is no name");
    }

    #[test]
    fn a_key_is_one_segment() {
        assert_eq!(key_path("@self", "a/b c%"), "/v1/kv/@self/a%2Fb%20c%25");
    }
}
