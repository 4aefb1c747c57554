//! Consul health checks: their definitions, as clients register them, and their latest results.
//!
//! This module only holds state. `check_parser.rs` reads the definitions, and the agent runs the checks.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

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
    /// The agent sends the given HTTP request, or makes a [gRPC call](crate::CheckOptions::grpc).
    Http(HttpCheckRequest),
}

/// The request that an HTTP health check sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpCheckRequest {
    /// The URL to request, starting with `http://` or `https://`, or with `grpc://` for a gRPC check.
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

/// The maximum number of bytes of a check's output that are stored and gossiped to all nodes.
pub(crate) const MAX_OUTPUT_BYTES: usize = 512;
/// The output that an HTTP or TCP health check shows after an agent restart, until the check runs again. A
/// check that was already critical keeps its old output.
const AWAITING_RECHECK_OUTPUT: &str = "not checked since the agent started";

impl Check {
    /// The output of a TTL check whose TTL expired without an update.
    pub const TTL_EXPIRED: &str = "TTL expired";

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
        truncate_output(output, MAX_OUTPUT_BYTES).clone_into(&mut self.output);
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

/// Returns the longest prefix of `output` that has at most `max_bytes` bytes.
pub(crate) fn truncate_output(output: &str, max_bytes: usize) -> &str {
    let mut len = max_bytes.min(output.len());
    while !output.is_char_boundary(len) {
        len -= 1;
    }
    &output[..len]
}
