//! The checks of an instance, as Consul's clients register them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::fields::JsonFields;

/// How an instance is, as one of its checks says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// It can serve.
    Passing,
    /// It can serve, and something is wrong.
    Warning,
    /// It can't serve.
    Critical,
}

impl Status {
    /// The status of that name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical].into_iter().find(|status| status.as_str() == name)
    }

    /// Its name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A check of an instance, and its last result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Its ID, to which heartbeats go.
    pub id: String,
    /// Its name, for people.
    pub name: String,
    /// How it is made.
    pub kind: CheckKind,
    /// How often it is made, or how long a heartbeat holds.
    pub every: Duration,
    /// How long it may take.
    pub limit: Duration,
    /// For how long it may be critical before its instance is deregistered. `AlwaysEmptyList` stands for ever.
    pub remove_after: Option<Duration>,
    /// How many results in a row are needed to make it passing, and to make it critical.
    pub needed: (u16, u16),
    /// Its status.
    pub status: Status,
    /// What the instance said last.
    pub output: String,
    /// When its last result came, in milliseconds of the clock on the wall. `AlwaysEmptyList` before the first one. A TTL counts from
    /// this time, so a registration that starts a TTL sets it too.
    #[serde(default)]
    pub heard: Option<u64>,
}

/// How a check is made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The instance sends heartbeats.
    Ttl,
    /// It takes a connection at `HOST:PORT`.
    Tcp(String),
    /// It answers a request.
    Http(HttpCheckRequest),
}

/// The request of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpCheckRequest {
    /// `http://…` or `https://…`.
    pub url: String,
    /// `GET`, if nothing else was given.
    pub method: String,
    /// More headers.
    pub headers: BTreeMap<String, Vec<String>>,
    /// The body.
    pub body: String,
    /// Whether any certificate is taken.
    pub is_any_certificate: bool,
}

/// How often a check may be made at most, and how short a heartbeat may hold.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit of a check if its client gives none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an instance stays at least after its check became critical.
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(60);
/// How many bytes of an output are kept, and told to all nodes.
const MAX_OUTPUT_BYTES: usize = 512;
/// The output of a check that passed before the agent restarted, until it has run again.
const AWAITING_RECHECK_OUTPUT: &str = "not checked since the agent started";

impl Check {
    /// The output of a check whose heartbeat did not come in time.
    pub const TTL_EXPIRED: &str = "TTL expired";

    /// Reads a check. Without an ID, it has the `usual` one.
    pub(crate) fn from_fields(
        mut fields: JsonFields,
        usual: &str,
        service: &str,
    ) -> Result<Self, RequestError> {
        let bad = |why: &str| RequestError::bad_request(format!("Invalid check: {why}"));
        if ["script", "args", "scriptargs", "dockercontainerid"].iter().any(|name| fields.has_non_empty(name))
        {
            let why = "scripts are disabled on this agent, since whoever reaches its port could run anything";
            return Err(bad(&format!("{why}: use TTL, HTTP or TCP")));
        }
        let ttl = fields.take_duration("ttl")?;
        let every = fields.take_duration("interval")?;
        let url = fields.take_string("http")?;
        let tcp = fields.take_string("tcp")?;
        let kind = match (ttl, url.is_empty(), tcp.is_empty()) {
            (Some(_), true, true) => CheckKind::Ttl,
            (None, false, true) => CheckKind::Http(parse_http_request(url, &mut fields)?),
            (None, true, false) => {
                CheckKind::Tcp(parse_host_port(&tcp).ok_or_else(|| bad("TCP is no HOST:PORT"))?)
            }
            (None, true, true) => return Err(bad("give TTL, HTTP or TCP: this agent has no other checks")),
            _ => return Err(bad("give one of TTL, HTTP and TCP")),
        };
        let Some(every) = ttl.or(every) else {
            return Err(bad("Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks"));
        };
        let given = fields.take_string("status")?;
        let status = Status::from_name(&given);
        if status.is_none() && !given.is_empty() {
            return Err(RequestError::bad_request("Status for checks must 'passing', 'warning', 'critical'"));
        }
        let name = fields.take_string("name")?;
        let id = fields.take_first_non_empty_string(&["checkid", "id"])?;
        let mut needed = |name: &str| Ok::<_, RequestError>(fields.take_u16(name, 1)?.max(1));
        let needed = (needed("successbeforepassing")?, needed("failuresbeforecritical")?);
        Ok(Self {
            id: if id.is_empty() { usual.to_owned() } else { id },
            name: if name.is_empty() { format!("Service '{service}' check") } else { name },
            kind,
            every: every.max(MIN_INTERVAL),
            limit: fields.take_duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT),
            remove_after: fields
                .take_duration("deregistercriticalserviceafter")?
                .map(|after| after.max(MIN_DEREGISTER_AFTER)),
            needed,
            status: status.unwrap_or(Status::Critical),
            output: String::new(),
            heard: None,
        })
    }

    /// Takes over the result of the check that it replaces. The `Status` of a registration only says how a new check begins.
    pub(crate) fn inherit_result_from(&mut self, former: Option<&Self>) {
        let Some(former) = former else { return };
        self.status = former.status;
        self.output.clone_from(&former.output);
        // As in Consul, registering a running TTL again restarts it.
        self.heard = former.heard.filter(|_| !self.has_running_ttl());
    }

    /// Whether it waits for heartbeats, and would fail without them.
    pub(crate) fn has_running_ttl(&self) -> bool {
        self.is_ttl() && self.status != Status::Critical
    }

    /// How long it still waits for a heartbeat at `now`. It is at most the TTL, even if the clock was set back.
    #[must_use]
    pub fn remaining_ttl(&self, now: u64) -> Duration {
        let elapsed = self.heard.map_or(0, |heard| now.saturating_sub(heard));
        self.every.saturating_sub(Duration::from_millis(elapsed))
    }

    /// Brings a saved check up to date after a restart of the agent.
    pub(crate) fn resume_after_restart(&mut self, now: u64) {
        if self.is_ttl() {
            if self.has_running_ttl() && self.remaining_ttl(now).is_zero() {
                self.record_result(Status::Critical, Self::TTL_EXPIRED, now);
            }
        } else if self.status != Status::Critical {
            // The instance may have ended while the agent was down.
            self.status = Status::Critical;
            AWAITING_RECHECK_OUTPUT.clone_into(&mut self.output);
        } else if !self.awaits_recheck() {
            // Earlier releases saved outputs that repeat the check's URL with its credentials.
            self.output.clear();
        }
    }

    /// Whether it is critical only because it has not run since the agent restarted.
    #[must_use]
    pub fn awaits_recheck(&self) -> bool {
        self.status == Status::Critical && self.output == AWAITING_RECHECK_OUTPUT
    }

    /// Takes a result that came at `now`. Returns whether its status has changed.
    pub(crate) fn record_result(&mut self, status: Status, output: &str, now: u64) -> bool {
        self.heard = Some(now);
        let mut end = MAX_OUTPUT_BYTES.min(output.len());
        while !output.is_char_boundary(end) {
            end -= 1;
        }
        output[..end].clone_into(&mut self.output);
        std::mem::replace(&mut self.status, status) != status
    }

    /// Whether heartbeats go to it.
    #[must_use]
    pub fn is_ttl(&self) -> bool {
        self.kind == CheckKind::Ttl
    }

    /// Whether it asks the same as `other`, and as often.
    #[must_use]
    pub fn has_same_definition(&self, other: &Self) -> bool {
        let asks =
            |check: &Self| (check.kind.clone(), check.every, check.limit, check.remove_after, check.needed);
        asks(self) == asks(other)
    }
}

/// As it is shown to people: `ttl:15s`, `tcp://10.0.0.7:80` or a URL.
impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            CheckKind::Ttl => write!(f, "ttl:{:?}", self.every),
            CheckKind::Tcp(place) => write!(f, "tcp://{place}"),
            CheckKind::Http(request) => f.write_str(&request.url),
        }
    }
}

fn parse_http_request(url: String, fields: &mut JsonFields) -> Result<HttpCheckRequest, RequestError> {
    let lower = url.to_ascii_lowercase();
    if !lower.starts_with("http://") && !lower.starts_with("https://") {
        return Err(RequestError::bad_request("Invalid check: HTTP is no URL with http:// or https://"));
    }
    let method = Some(fields.take_string("method")?).filter(|method| !method.is_empty());
    let headers = fields.take_string_multimap("header")?;
    let body = fields.take_string("body")?;
    let is_any_certificate = fields.take_bool("tlsskipverify")?;
    Ok(HttpCheckRequest {
        url,
        method: method.unwrap_or_else(|| "GET".to_owned()),
        headers,
        body,
        is_any_certificate,
    })
}

/// The host and port to connect to.
fn parse_host_port(text: &str) -> Option<String> {
    let (host, port) = text.trim().rsplit_once(':')?;
    port.parse::<u16>().ok().filter(|port| *port != 0)?;
    (!host.is_empty()).then(|| text.trim().to_owned())
}
