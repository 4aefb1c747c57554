//! Consul health checks: their definitions, as clients register them, and their latest results.
//!
//! TTL, HTTP and TCP checks are supported. Script and Docker checks are rejected, because anyone who can
//! reach the API could use them to run commands. This module only holds state; the agent runs the checks.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::json_fields::JsonFields;

/// The status that a health check reports for an instance, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The instance is healthy.
    Passing,
    /// The instance can serve requests, but has a problem.
    Warning,
    /// The instance cannot serve requests.
    Critical,
}

impl Status {
    /// Parses `passing`, `warning` or `critical`. Returns `None` for any other name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical].into_iter().find(|status| status.as_str() == name)
    }

    /// Returns the status's name in Consul's API: `passing`, `warning` or `critical`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A health check of a service instance: its definition and its latest result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The check's ID (`CheckID`), by which clients address TTL updates to it.
    pub id: String,
    /// The check's human-readable name.
    pub name: String,
    /// The type of check, with the target to probe for an HTTP or TCP check.
    pub kind: CheckKind,
    /// The interval between runs of an HTTP or TCP check, or the TTL of a TTL check.
    pub every: Duration,
    /// The timeout for one run of the check.
    pub limit: Duration,
    /// How long the check may stay critical before its instance is deregistered
    /// (`DeregisterCriticalServiceAfter`). `None` means that the instance is never deregistered.
    pub remove_after: Option<Duration>,
    /// How many consecutive results change the status, as a pair: (successes needed to become passing,
    /// failures needed to become critical).
    pub needed: (u16, u16),
    /// The check's current status.
    pub status: Status,
    /// The text that came with the latest result, truncated to 512 bytes.
    pub output: String,
    /// The time of the latest result in milliseconds since the Unix epoch, or `None` before the first result.
    /// The countdown of a TTL check runs from this time, so registering a TTL check can also set it.
    #[serde(default)]
    pub heard: Option<u64>,
}

/// The type of a health check, which determines how its result is obtained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The instance must report its own status before the time to live (TTL) expires.
    Ttl,
    /// The agent opens a TCP connection to the given `HOST:PORT`.
    Tcp(String),
    /// The agent sends the given HTTP request.
    Http(HttpCheckRequest),
}

/// The request that an HTTP health check sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpCheckRequest {
    /// The URL to request, starting with `http://` or `https://`.
    pub url: String,
    /// The HTTP method, which defaults to `GET`.
    pub method: String,
    /// Additional request headers, each with one or more values.
    pub headers: BTreeMap<String, Vec<String>>,
    /// The request body, which may be empty.
    pub body: String,
    /// Whether TLS certificate verification is skipped (`TLSSkipVerify`).
    pub is_any_certificate: bool,
}

/// The shortest allowed check interval or TTL. Shorter values are raised to it.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a check whose definition has no `Timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest allowed `DeregisterCriticalServiceAfter`. Shorter values are raised to it.
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of bytes of a check's output that are stored and gossiped to all nodes.
const MAX_OUTPUT_BYTES: usize = 512;
/// The output that an HTTP or TCP health check shows after an agent restart, until the check runs again. A
/// check that was already critical keeps its old output.
const AWAITING_RECHECK_OUTPUT: &str = "not checked since the agent started";

impl Check {
    /// The output of a TTL check whose TTL expired without an update.
    pub const TTL_EXPIRED: &str = "TTL expired";

    /// Parses a check definition from a request's JSON fields. A definition without an ID gets `default_id`.
    pub(crate) fn from_fields(
        mut fields: JsonFields,
        default_id: &str,
        service_name: &str,
    ) -> Result<Self, RequestError> {
        let invalid_check = |reason: &str| RequestError::bad_request(format!("Invalid check: {reason}"));
        if ["script", "args", "scriptargs", "dockercontainerid"]
            .iter()
            .any(|name| fields.has_non_empty_field(name))
        {
            let reason = "scripts are disabled on this agent, because anyone who can reach its Consul API \
                 could run any command";
            return Err(invalid_check(&format!("{reason}: use a TTL, HTTP or TCP check")));
        }
        let ttl = fields.take_duration("ttl")?;
        let interval = fields.take_duration("interval")?;
        let url = fields.take_string("http")?;
        let tcp = fields.take_string("tcp")?;
        let kind = match (ttl, url.is_empty(), tcp.is_empty()) {
            (Some(_), true, true) => CheckKind::Ttl,
            (None, false, true) => CheckKind::Http(parse_http_request(url, &mut fields)?),
            (None, true, false) => CheckKind::Tcp(
                parse_host_port(&tcp)
                    .ok_or_else(|| invalid_check("the TCP field must have the form HOST:PORT"))?,
            ),
            (None, true, true) => {
                return Err(invalid_check(
                    "Tidings supports only TTL, HTTP and TCP checks: set one of these fields",
                ));
            }
            _ => return Err(invalid_check("set only one of the fields TTL, HTTP and TCP")),
        };
        let Some(interval) = ttl.or(interval) else {
            return Err(invalid_check(
                "Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks",
            ));
        };
        let status_name = fields.take_string("status")?;
        let status = Status::from_name(&status_name);
        if status.is_none() && !status_name.is_empty() {
            return Err(RequestError::bad_request("Status for checks must 'passing', 'warning', 'critical'"));
        }
        let name = fields.take_string("name")?;
        let id = fields.take_first_non_empty_string(&["checkid", "id"])?;
        let mut take_threshold = |name: &str| Ok::<_, RequestError>(fields.take_u16(name, 1)?.max(1));
        let thresholds = (take_threshold("successbeforepassing")?, take_threshold("failuresbeforecritical")?);
        Ok(Self {
            id: if id.is_empty() { default_id.to_owned() } else { id },
            name: if name.is_empty() { format!("Service '{service_name}' check") } else { name },
            kind,
            every: interval.max(MIN_INTERVAL),
            limit: fields.take_duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT),
            remove_after: fields
                .take_duration("deregistercriticalserviceafter")?
                .map(|delay| delay.max(MIN_DEREGISTER_AFTER)),
            needed: thresholds,
            status: status.unwrap_or(Status::Critical),
            output: String::new(),
            heard: None,
        })
    }

    /// Copies the latest result from `previous`, the health check that this one replaces, if any. As a
    /// result, the initial `Status` in a registration takes effect only for a check that did not exist
    /// before.
    pub(crate) fn inherit_result_from(&mut self, previous: Option<&Self>) {
        let Some(previous) = previous else { return };
        self.status = previous.status;
        self.output.clone_from(&previous.output);
        // As in Consul, registering a running TTL again restarts it.
        self.heard = previous.heard.filter(|_| !self.has_active_ttl_countdown());
    }

    /// Returns whether this is a TTL check that is not critical, and would therefore expire without an
    /// update.
    pub(crate) fn has_active_ttl_countdown(&self) -> bool {
        self.is_ttl() && self.status != Status::Critical
    }

    /// Returns the time left until the TTL expires, as of `now_ms` (milliseconds since the Unix epoch). The
    /// result never exceeds the TTL, even if the clock was set back.
    #[must_use]
    pub fn remaining_ttl(&self, now_ms: u64) -> Duration {
        let elapsed_ms = self.heard.map_or(0, |last_result_ms| now_ms.saturating_sub(last_result_ms));
        self.every.saturating_sub(Duration::from_millis(elapsed_ms))
    }

    /// Updates a check loaded from disk after the agent restarts. A TTL may have expired in the meantime, and
    /// any other check is critical until it has run again.
    pub(crate) fn resume_after_restart(&mut self, now_ms: u64) {
        if self.is_ttl() {
            if self.has_active_ttl_countdown() && self.remaining_ttl(now_ms).is_zero() {
                self.record_result(Status::Critical, Self::TTL_EXPIRED, now_ms);
            }
        } else if self.status != Status::Critical {
            // The instance may have stopped while the agent was down.
            self.status = Status::Critical;
            AWAITING_RECHECK_OUTPUT.clone_into(&mut self.output);
        } else if !self.awaits_recheck() {
            // Earlier releases saved outputs that repeat the check's URL with its credentials.
            self.output.clear();
        }
    }

    /// Returns whether the check is critical only because it has not run since the agent restarted.
    #[must_use]
    pub fn awaits_recheck(&self) -> bool {
        self.status == Status::Critical && self.output == AWAITING_RECHECK_OUTPUT
    }

    /// Records a check result received at `now_ms`, truncating its output. Returns whether the status
    /// changed.
    pub(crate) fn record_result(&mut self, status: Status, output: &str, now_ms: u64) -> bool {
        self.heard = Some(now_ms);
        let mut truncated_len = MAX_OUTPUT_BYTES.min(output.len());
        while !output.is_char_boundary(truncated_len) {
            truncated_len -= 1;
        }
        output[..truncated_len].clone_into(&mut self.output);
        let previous_status = std::mem::replace(&mut self.status, status);
        previous_status != status
    }

    /// Returns whether this is a TTL check, whose results come from the instance rather than from the agent.
    #[must_use]
    pub fn is_ttl(&self) -> bool {
        self.kind == CheckKind::Ttl
    }

    /// Returns whether `other` has the same type, target, timing and thresholds. IDs, names and results are
    /// ignored.
    #[must_use]
    pub fn has_same_definition(&self, other: &Self) -> bool {
        let definition =
            |check: &Self| (check.kind.clone(), check.every, check.limit, check.remove_after, check.needed);
        definition(self) == definition(other)
    }
}

/// Formats the check's definition for people: `ttl:15s`, `tcp://10.0.0.7:80` or a URL.
impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            CheckKind::Ttl => write!(f, "ttl:{:?}", self.every),
            CheckKind::Tcp(address) => write!(f, "tcp://{address}"),
            CheckKind::Http(request) => f.write_str(&request.url),
        }
    }
}

fn parse_http_request(url: String, fields: &mut JsonFields) -> Result<HttpCheckRequest, RequestError> {
    let lowercase_url = url.to_ascii_lowercase();
    if !lowercase_url.starts_with("http://") && !lowercase_url.starts_with("https://") {
        return Err(RequestError::bad_request(
            "Invalid check: the HTTP field must be a URL that starts with http:// or https://",
        ));
    }
    let method = Some(fields.take_string("method")?).filter(|method| !method.is_empty());
    let headers = fields.take_string_multimap("header")?;
    let body = fields.take_string("body")?;
    let skips_tls_verification = fields.take_bool("tlsskipverify")?;
    Ok(HttpCheckRequest {
        url,
        method: method.unwrap_or_else(|| "GET".to_owned()),
        headers,
        body,
        is_any_certificate: skips_tls_verification,
    })
}

/// Returns `text` without surrounding whitespace if it is a `HOST:PORT` with a non-zero port, and `None`
/// otherwise.
fn parse_host_port(text: &str) -> Option<String> {
    let (host, port) = text.trim().rsplit_once(':')?;
    port.parse::<u16>().ok().filter(|port| *port != 0)?;
    (!host.is_empty()).then(|| text.trim().to_owned())
}
