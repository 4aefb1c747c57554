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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The check's ID (`CheckID`), by which clients address TTL updates to it.
    pub id: String,
    /// The check's human-readable name.
    pub name: String,
    /// A description of the check for people.
    pub notes: String,
    /// The type of check, with the target to probe.
    pub kind: CheckKind,
    /// The interval between runs of the check, or the TTL of a TTL check.
    pub interval: Duration,
    /// The timeout for one run of the check.
    pub timeout: Duration,
    /// How long the check may stay critical before its instance is deregistered
    /// (`DeregisterCriticalServiceAfter`). `None` means that the instance is never deregistered.
    pub remove_after: Option<Duration>,
    /// How many consecutive successes make the check pass.
    pub successes_before_passing: u16,
    /// How many consecutive failures turn a passing check into a warning.
    pub failures_before_warning: Option<u16>,
    /// How many consecutive failures make the check critical.
    pub failures_before_critical: u16,
    /// The number of bytes to which outputs are truncated (`OutputMaxSize`).
    pub(crate) max_output_bytes: Option<usize>,
    /// The check's current status.
    pub status: Status,
    /// The text that came with the latest result, truncated to 512 bytes.
    pub output: String,
    /// The time of the latest result in milliseconds since the Unix epoch, or `None` before the first result.
    /// The countdown of a TTL check runs from this time, so registering a TTL check can also set it.
    pub last_heartbeat_at: Option<u64>,
}

/// The type of a health check, which determines how its result is obtained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckKind {
    /// The instance must report its own status before the time to live (TTL) expires.
    Ttl,
    /// The agent opens a TCP connection.
    Tcp {
        /// The server's `HOST:PORT`.
        address: String,
        /// The settings of the handshake, if the check has `TCPUseTLS`.
        tls: Option<CheckTls>,
    },
    /// The agent sends the given HTTP request.
    Http(HttpCheckRequest),
    /// The agent calls `grpc.health.v1`.
    Grpc {
        /// The server and the service to ask about.
        target: GrpcTarget,
        /// The settings of the handshake, if the check has `GRPCUseTLS`.
        tls: Option<CheckTls>,
    },
    /// The agent runs a program. The list has the program and its arguments, and is never empty.
    Script(Vec<String>),
}

/// The request that an HTTP health check sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpCheckRequest {
    /// The URL to request, starting with `http://` or `https://`.
    pub url: String,
    /// The HTTP method, which defaults to `GET`.
    pub method: String,
    /// Additional request headers, each with one or more values.
    pub headers: BTreeMap<String, Vec<String>>,
    /// The request body, which may be empty.
    pub body: String,
    /// The settings for `https://` URLs.
    pub tls: CheckTls,
    /// Whether a redirect counts as the final response.
    pub disable_redirects: bool,
}

/// The server and service whose health a gRPC check requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrpcTarget {
    /// The server's `HOST:PORT`.
    pub address: String,
    /// The name of the gRPC service, or an empty string for the server as a whole.
    pub service: String,
}

/// How a health check verifies the certificate of its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckTls {
    /// Whether the check accepts any certificate (`TLSSkipVerify`).
    pub skip_verify: bool,
    /// The name to use instead of the target's host, for SNI and to verify the certificate (`TLSServerName`).
    pub server_name: Option<String>,
}

/// The maximum number of bytes of a check's output that are stored and gossiped to all nodes.
const MAX_OUTPUT_BYTES: usize = 512;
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
        self.last_heartbeat_at = previous.last_heartbeat_at.filter(|_| !self.has_active_ttl_countdown());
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
        let elapsed_ms =
            self.last_heartbeat_at.map_or(0, |last_result_ms| now_ms.saturating_sub(last_result_ms));
        self.interval.saturating_sub(Duration::from_millis(elapsed_ms))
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
        self.last_heartbeat_at = Some(now_ms);
        truncate_output(output, MAX_OUTPUT_BYTES).clone_into(&mut self.output);
        let previous_status = std::mem::replace(&mut self.status, status);
        previous_status != status
    }

    /// Returns whether this is a TTL check, whose results come from the instance rather than from the agent.
    #[must_use]
    pub fn is_ttl(&self) -> bool {
        self.kind == CheckKind::Ttl
    }

    /// Returns the output that other nodes may see. A script can print any secret of its machine.
    pub(crate) fn public_output(&self) -> &str {
        match (&self.kind, self.status) {
            (CheckKind::Script(_), Status::Warning) => "the script exited with status 1",
            (CheckKind::Script(_), Status::Critical) => {
                "the script has not succeeded; its agent has the output"
            }
            (CheckKind::Script(_), Status::Passing) => "",
            _ => &self.output,
        }
    }

    /// Returns how many bytes of the check's output are kept.
    #[must_use]
    pub fn output_limit(&self) -> usize {
        self.max_output_bytes.map_or(MAX_OUTPUT_BYTES, |bytes| bytes.min(MAX_OUTPUT_BYTES))
    }

    /// Returns whether `other` differs from this check at most in its name and its latest result.
    #[must_use]
    pub fn has_same_definition(&self, other: &Self) -> bool {
        let definition = |check: &Self| Self {
            name: String::new(),
            status: Status::Critical,
            output: String::new(),
            last_heartbeat_at: None,
            ..check.clone()
        };
        definition(self) == definition(other)
    }
}

impl CheckKind {
    /// Returns the check's `Type` in Consul's API.
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            Self::Ttl => "ttl",
            Self::Tcp { .. } => "tcp",
            Self::Http(_) => "http",
            Self::Grpc { .. } => "grpc",
            Self::Script(_) => "script",
        }
    }
}

/// Formats the check's definition for people: `ttl:15s`, `tcp://10.0.0.7:80`, `script:PROGRAM` or a URL.
impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            CheckKind::Ttl => write!(f, "ttl:{:?}", self.interval),
            CheckKind::Tcp { address, .. } => write!(f, "tcp://{address}"),
            CheckKind::Http(request) => f.write_str(&request.url),
            CheckKind::Grpc { target, .. } => write!(f, "grpc://{}/{}", target.address, target.service),
            // Other nodes can see this text, and arguments may be secret.
            CheckKind::Script(args) => write!(f, "script:{}", args[0]),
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
