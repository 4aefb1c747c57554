//! Health checks, by which an agent finds out whether a service instance can serve clients.
//!
//! The [`tcp`], [`http`] and [`grpc`] modules run the checks for both the agent's own API and its
//! Consul-compatible API. Each API supplies only the request, the TLS options, the rule for following
//! redirects, and the rule for which HTTP statuses pass.
//!
//! A check may fail for a reason on the agent's side, such as a lack of file descriptors. Such a check is
//! inconclusive, and leaves the instance's health unchanged.

pub(crate) mod consul;
mod grpc;
mod http;
pub(super) mod own_network;
mod shell_command;
mod tcp;
mod tls;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use axum::http::{HeaderValue, Uri, header};
use rustix::io::Errno;
use tidings_api::bodies::health_check::reword_check_message;
use tidings_api::instance_address::{InstanceDefinitionError, parse_port};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::shell_command::kill_check_processes;
use self::tls::TlsOptions;

/// The kind and the target of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HealthCheck {
    /// Passes if a `GET` request returns a 2xx status. If `host` is `None`, the instance's own IP address is
    /// used.
    Http { host: Option<String>, port: u16, path: String, tls: Option<TlsOptions> },
    /// Passes if `grpc.health.v1` reports `service` as serving. An empty `service` stands for the whole
    /// server. If `host` is `None`, the instance's own IP address is used.
    Grpc { host: Option<String>, port: u16, service: String, tls: Option<TlsOptions> },
    /// Passes if a TCP connection is accepted. If `host` is `None`, the instance's own IP address is used.
    Tcp { host: Option<String>, port: u16 },
    /// Passes as long as the instance is registered again within this duration. Each repeated registration
    /// counts as a TTL heartbeat.
    Ttl(Duration),
    /// Passes if this shell command exits with code 0.
    Command(String),
}

/// A health check together with its interval and timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckSchedule {
    pub(crate) check: HealthCheck,
    pub(crate) interval: Duration,
    /// How long a single check may take before it counts as failed.
    pub(crate) timeout: Duration,
    /// How long the instance may keep failing before it is deregistered. `None` means that it is never
    /// deregistered.
    pub(crate) deregister_after_failing_for: Option<Duration>,
}

/// The reason why a health check failed or was inconclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckError {
    /// A short reason that is gossiped to all nodes. It never contains addresses or command output.
    pub(crate) gossiped_reason: String,
    /// Additional detail that is not gossiped, such as the address and the operating system's error.
    local_detail: String,
    /// The beginning of the HTTP response body, or the end of the command's output.
    output: String,
    pub(crate) kind: CheckErrorKind,
    /// Whether the instance's network could not be reached. That is inconclusive until the agent has found that
    /// its own network works.
    pub(super) is_network_unreachable: bool,
}

/// What a [`CheckError`] says about the instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckErrorKind {
    /// The TCP connection was not accepted. Unlike a timeout or an error status, a single failure of this
    /// kind shows that the instance's process is gone.
    ConnectFailed,
    /// The cause lies with the agent, for example a lack of file descriptors, so the result says nothing about
    /// the instance's health.
    Inconclusive,
    /// The instance failed the check in any other way.
    Unhealthy,
}

/// A host name that a check does not resolve, because its IP address is already chosen. The check still uses
/// the name for `Host`, SNI and the gRPC authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PinnedHost {
    pub(crate) name: String,
    pub(crate) ip: IpAddr,
}

impl PinnedHost {
    /// Returns whether `host` is the pinned name, ignoring ASCII case and a trailing dot.
    fn matches(&self, host: &str) -> bool {
        let name = self.name.strip_suffix('.').unwrap_or(&self.name);
        name.eq_ignore_ascii_case(host.strip_suffix('.').unwrap_or(host))
    }
}

/// The default timeout of a check. If the check's interval is shorter, the interval is used instead.
pub(crate) const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times as often a check runs while a change of health is expected.
pub(super) const RECHECK_SPEEDUP: u32 = 5;
/// How late a timer must fire for the agent to conclude that its own process was paused, for example by
/// SIGSTOP.
const PAUSE_DETECTION_THRESHOLD: Duration = Duration::from_millis(500);
/// The longest pause that a client is assumed to wait out when it sends a heartbeat.
const MAX_STALL: Duration = Duration::from_secs(2);
/// The maximum number of bytes kept of a command's output or of an HTTP response body.
pub(super) const MAX_OUTPUT_BYTES: usize = 2 << 10;
/// The `state` of a reported check result if the instance's node replied with a health check result.
pub(crate) const STATE_ANSWERED: &str = "answered";
/// The `state` of a reported check result if the instance has no health check.
pub(crate) const STATE_NO_CHECK: &str = "none";
const USER_AGENT: &str = concat!("tidings/", env!("CARGO_PKG_VERSION"));

impl HealthCheck {
    /// Parses `http[s]://[HOST]:PORT/PATH`, `grpc[s]://[HOST]:PORT[/SERVICE]`, `tcp://[HOST]:PORT`,
    /// `ttl:DURATION` or `cmd:COMMAND`. [`TlsOptions`] may follow an `https` or `grpcs` URL.
    pub(crate) fn parse(text: &str) -> Result<Self, InstanceDefinitionError> {
        let text = text.trim();
        if let Some(ttl_text) = text.strip_prefix("ttl:") {
            let ttl = humantime::parse_duration(ttl_text.trim()).map_err(|_| {
                InstanceDefinitionError::new(
                    format!("invalid duration {ttl_text:?} in the TTL check"),
                    "use a duration with a unit, for example ttl:15s",
                )
                .with_lookalike_fix(ttl_text)
            })?;
            let is_in_range = (Duration::from_millis(100)..=Duration::from_secs(24 * 3_600)).contains(&ttl);
            if !is_in_range {
                return Err(InstanceDefinitionError::new(
                    format!("the TTL of the health check {text} is out of range"),
                    "use a TTL from 100ms to 24h",
                ));
            }
            return Ok(Self::Ttl(ttl));
        }
        if let Some(command) = text.strip_prefix("cmd:") {
            let command = command.trim();
            return if command.is_empty() {
                Err(InstanceDefinitionError::new(
                    "the cmd: health check has no command",
                    "write the command after the prefix, as in cmd:COMMAND",
                ))
            } else {
                Ok(Self::Command(command.to_owned()))
            };
        }
        Self::parse_url(text).map_err(|error| error.with_lookalike_fix(text))
    }

    fn parse_url(text: &str) -> Result<Self, InstanceDefinitionError> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        let (rest, tls) = split_tls_options(&scheme, rest)?;
        match scheme.as_str() {
            "http" | "https" => {
                let (authority, path) =
                    rest.find(['/', '?']).map_or((rest, ""), |index| rest.split_at(index));
                let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
                path.parse::<Uri>().map_err(|error| {
                    InstanceDefinitionError::new(
                        format!("invalid path {path:?} in the health check URL ({error})"),
                        "percent-encode special characters, for example a space as %20",
                    )
                })?;
                let default_port = if tls.is_some() { 443 } else { 80 };
                let (host, port) = parse_authority(authority, Some(default_port))?;
                Ok(Self::Http { host, port, path, tls })
            }
            "grpc" | "grpcs" => {
                let (authority, service) = rest.split_once('/').unwrap_or((rest, ""));
                let (host, port) = parse_authority(authority, None)?;
                if service.contains(|c: char| c.is_whitespace() || c.is_control() || c == '?') {
                    return Err(InstanceDefinitionError::new(
                        format!("invalid gRPC service name {service:?} in the health check"),
                        "use a name such as grpc://:50051/shop.Cart, or omit it to check the whole server",
                    ));
                }
                Ok(Self::Grpc { host, port, service: service.to_owned(), tls })
            }
            "tcp" => {
                let (host, port) = parse_authority(rest.trim_end_matches('/'), None)?;
                Ok(Self::Tcp { host, port })
            }
            _ => Err(InstanceDefinitionError::new(
                format!("invalid health check {text:?}"),
                "use http://HOST:PORT/PATH, grpc://HOST:PORT (https:// or grpcs:// for TLS), \
                 tcp://HOST:PORT or a TTL check such as ttl:15s",
            )),
        }
    }

    /// Returns whether the check connects to the instance's own IP address, because it names no host.
    pub(super) fn uses_instance_address(&self) -> bool {
        matches!(
            self,
            Self::Http { host: None, .. } | Self::Grpc { host: None, .. } | Self::Tcp { host: None, .. }
        )
    }

    /// Returns whether this check may be registered through the API. Commands are allowed only in the agent's
    /// configuration file, because a web page or another program must not be able to run them.
    pub(crate) fn is_allowed_via_api(&self) -> bool {
        !matches!(self, Self::Command(_))
    }
}

/// Splits the text after `SCHEME://` into the rest of the URL and, if the scheme uses TLS, the TLS options.
fn split_tls_options<'a>(
    scheme: &str,
    text: &'a str,
) -> Result<(&'a str, Option<TlsOptions>), InstanceDefinitionError> {
    let (url, options) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    if matches!(scheme, "https" | "grpcs") {
        return Ok((url, Some(TlsOptions::parse(options)?)));
    }
    if !options.is_empty() && TlsOptions::parse(options).is_ok() {
        return Err(InstanceDefinitionError::new(
            "the health check has TLS options, but does not use TLS",
            "use an https:// or grpcs:// URL, or remove the options",
        ));
    }
    Ok((text, None))
}

/// Parses `[HOST]:PORT`. The host may be omitted, and so may the port if there is a `default_port`.
fn parse_authority(
    text: &str,
    default_port: Option<u16>,
) -> Result<(Option<String>, u16), InstanceDefinitionError> {
    if text.contains('@') {
        // Don't include the text in the error, because it may contain a password and errors are logged.
        return Err(InstanceDefinitionError::new(
            "health check URLs cannot contain a user name or password",
            "remove the credentials, leaving only HOST:PORT",
        ));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let port = port.map(parse_port).transpose()?.or(default_port);
    let port = port.ok_or_else(|| {
        InstanceDefinitionError::new(
            format!("the health check address {text:?} has no port"),
            "write the address as HOST:PORT",
        )
    })?;
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    if !host.chars().all(is_host_char) {
        return Err(InstanceDefinitionError::new(
            format!("invalid host {host:?} in the health check"),
            "use a host name or an IP address, or omit the host to check the instance's own address",
        ));
    }
    Ok((Some(host.to_owned()).filter(|host| !host.is_empty()), port))
}

impl CheckSchedule {
    /// Returns the delay before the next health check: the full check interval if the instance's health is
    /// stable (`is_settled`), and otherwise a fifth of that interval, to confirm a change quickly.
    pub(crate) fn next_check_delay(&self, is_settled: bool) -> Duration {
        if is_settled { self.interval } else { self.interval / RECHECK_SPEEDUP }
    }

    /// Runs the check once against the instance at `address`. A TTL check has nothing to run, and returns
    /// `Ok`.
    pub(crate) async fn run(
        &self,
        address: SocketAddr,
        pinned: Option<&PinnedHost>,
    ) -> Result<(), CheckError> {
        match &self.check {
            HealthCheck::Http { host, port, path, tls } => {
                let host_port = target_host_port(host.as_deref(), *port, address);
                check_http_get(&host_port, path, tls.as_ref(), pinned, self.timeout).await
            }
            HealthCheck::Grpc { host, port, service, tls } => {
                let host_port = target_host_port(host.as_deref(), *port, address);
                grpc::run_grpc_check(&host_port, service, tls.as_ref(), pinned, self.timeout).await
            }
            HealthCheck::Tcp { host, port } => {
                tcp::run_tcp_check(&target_host_port(host.as_deref(), *port, address), pinned, self.timeout)
                    .await
            }
            HealthCheck::Command(command) => shell_command::run_command_check(command, self.timeout).await,
            HealthCheck::Ttl(_) => Ok(()),
        }
    }
}

/// The start time and the timeout of a running check.
#[derive(Debug, Clone, Copy)]
struct CheckDeadline {
    started_at: Instant,
    timeout: Duration,
}

impl CheckDeadline {
    fn after(timeout: Duration) -> Self {
        Self { started_at: Instant::now(), timeout }
    }

    fn remaining(self) -> Duration {
        self.timeout.saturating_sub(self.started_at.elapsed())
    }

    /// Runs `check`, and fails if it has not finished by the deadline.
    ///
    /// If the agent's process was paused in the meantime, the instance may have had no chance to respond. The
    /// error is then attributed to the agent.
    async fn run<T>(self, check: impl Future<Output = Result<T, CheckError>>) -> Result<T, CheckError> {
        let was_paused = tokio::select! {
            biased;
            result = check => return result,
            was_paused = self.wait_for_expiry() => was_paused,
        };
        Err(if was_paused {
            CheckError::inconclusive("the agent stood still during the check", "")
        } else {
            CheckError::new(format!("no result within {}", humantime::format_duration(self.timeout)), "")
        })
    }

    /// Waits for the deadline, and returns whether the agent's process was paused in the meantime.
    async fn wait_for_expiry(self) -> bool {
        let mut was_paused = false;
        while !self.remaining().is_zero() {
            let wake_at = Instant::now() + self.remaining().min(pause_detection_step(self.timeout));
            sleep_until(wake_at).await;
            was_paused |= wake_at.elapsed() > PAUSE_DETECTION_THRESHOLD;
        }
        was_paused
    }
}

/// Returns how often to wake up during a wait of `duration`, so that a late timer reveals a pause.
fn pause_detection_step(duration: Duration) -> Duration {
    (duration / 16).clamp(Duration::from_millis(50), Duration::from_secs(1))
}

impl CheckError {
    /// Creates an error of the kind [`CheckErrorKind::Unhealthy`].
    pub(crate) fn new(reason: impl Into<String>, detail: impl fmt::Display) -> Self {
        Self {
            gossiped_reason: reason.into(),
            local_detail: detail.to_string(),
            output: String::new(),
            kind: CheckErrorKind::Unhealthy,
            is_network_unreachable: false,
        }
    }

    /// Creates an error of the kind [`CheckErrorKind::Inconclusive`].
    pub(crate) fn inconclusive(reason: impl Into<String>, detail: impl fmt::Display) -> Self {
        Self { kind: CheckErrorKind::Inconclusive, ..Self::new(reason, detail) }
    }

    pub(crate) fn is_inconclusive(&self) -> bool {
        self.kind == CheckErrorKind::Inconclusive
    }

    /// Builds the error for a failed lookup of a host name. It is inconclusive unless the resolver has said that
    /// the name does not exist.
    pub(super) fn from_lookup_error(reason: &str, error: io::Error) -> Self {
        let error = explain_lookup_error(error);
        if is_local_resource_error(&error) {
            Self::inconclusive(reason, error)
        } else {
            Self::new(reason, error)
        }
    }

    /// Attaches up to [`MAX_OUTPUT_BYTES`] of an HTTP response body or of a command's output to this error.
    fn with_output(self, output: &[u8]) -> Self {
        let output = String::from_utf8_lossy(&output[..output.len().min(MAX_OUTPUT_BYTES)]);
        Self { output: truncate_to_bytes(output.trim(), MAX_OUTPUT_BYTES).to_owned(), ..self }
    }

    /// Returns the error message, reworded for display to users. In contrast, `Display` keeps the failure
    /// reason exactly as it is gossiped to other nodes.
    pub(super) fn describe(&self) -> String {
        reword_check_message(&self.to_string())
    }

    /// Returns the captured output, or the error message if there is no output.
    pub(super) fn output_or_message(&self) -> String {
        if self.output.is_empty() { self.describe() } else { self.output.clone() }
    }

    /// Builds a check error of the given `kind` from an I/O error. If the local machine lacked memory, file
    /// descriptors or a network route, the error is inconclusive instead.
    fn from_io_error(
        kind: CheckErrorKind,
        reason: &str,
        subject: impl fmt::Display,
        error: &io::Error,
    ) -> Self {
        let detail = format!("{subject}: {error}");
        if is_network_unreachable(error) {
            Self { is_network_unreachable: true, ..Self::inconclusive("its network is unreachable", detail) }
        } else if is_local_resource_error(error) {
            Self::inconclusive("the check did not start", detail)
        } else {
            Self { kind, ..Self::new(reason, detail) }
        }
    }
}

/// Returns the longest prefix of `text` that has at most `max_bytes` bytes and ends at a character boundary.
pub(crate) fn truncate_to_bytes(text: &str, max_bytes: usize) -> &str {
    let mut end = max_bytes.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Returns the real cause of a failed name lookup. Without a free file descriptor, the system's resolver may
/// claim that the name does not exist.
fn explain_lookup_error(error: io::Error) -> io::Error {
    UnixDatagram::unbound().err().filter(is_local_resource_error).unwrap_or(error)
}

/// Returns whether `error` means that this machine or a router has no route to the destination.
fn is_network_unreachable(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NETUNREACH | Errno::NETDOWN))
}

/// Returns whether `error` means that this process or machine lacks a resource, such as file descriptors,
/// memory, a route or a DNS server.
fn is_local_resource_error(error: &io::Error) -> bool {
    const LOCAL_RESOURCE_ERRNOS: [Errno; 6] =
        [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS, Errno::AGAIN, Errno::ADDRNOTAVAIL];
    // `getaddrinfo` has its own error codes, which the standard library exposes only as text.
    let text = error.to_string();
    let is_resolver_unavailable =
        ["emporary failure in name resolution", "Try again"].iter().any(|message| text.contains(message));
    Errno::from_io_error(error).is_some_and(|error| LOCAL_RESOURCE_ERRNOS.contains(&error))
        || is_network_unreachable(error)
        || is_resolver_unavailable
}

impl fmt::Display for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { gossiped_reason: reason, local_detail: detail, .. } = self;
        if detail.is_empty() { f.write_str(reason) } else { write!(f, "{reason} ({detail})") }
    }
}

impl std::error::Error for CheckError {}

/// Sleeps until the agent has run for `duration` without interruption. This is used to wait for TTL
/// heartbeats.
///
/// If the process is paused or the machine is suspended, no heartbeat can reach the agent, so the wait starts
/// over. A stall that is short compared with `duration` only delays heartbeats, and must not keep a dead instance
/// live each time that it recurs.
pub(crate) async fn sleep_for_unpaused_duration(duration: Duration) {
    sleep_unpaused_with_clock(duration, SystemTime::now).await;
}

async fn sleep_unpaused_with_clock(duration: Duration, wall_clock: impl Fn() -> SystemTime) {
    let sleep_step = pause_detection_step(duration);
    let max_stall = (duration / 8).clamp(PAUSE_DETECTION_THRESHOLD, MAX_STALL);
    let mut last_tick = Instant::now();
    let mut last_wall_time = wall_clock();
    let mut deadline = last_tick + duration;
    loop {
        let wake_at = deadline.min(last_tick + sleep_step);
        sleep_until(wake_at).await;
        let now = Instant::now();
        let wall_time = wall_clock();
        // Only the wall clock advances while the machine is suspended. Setting the clock forward also
        // restarts the wait, needlessly.
        let suspended_for =
            wall_time.duration_since(last_wall_time).unwrap_or_default().saturating_sub(now - last_tick);
        let pause = now.saturating_duration_since(wake_at).max(suspended_for);
        if pause > max_stall {
            deadline = now + duration;
        } else if pause > PAUSE_DETECTION_THRESHOLD {
            // A heartbeat may be waiting in a socket.
            deadline = deadline.max(now + sleep_step / 4);
        } else if now >= deadline {
            return;
        }
        last_tick = now;
        last_wall_time = wall_time;
    }
}

/// Returns the `HOST:PORT` to connect to. Without a `host`, the IP address of the instance at `address` is
/// used.
fn target_host_port(host: Option<&str>, port: u16, address: SocketAddr) -> String {
    match host {
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        Some(host) => format!("{host}:{port}"),
        None => SocketAddr::new(address.ip(), port).to_string(),
    }
}

/// Runs an HTTP health check that was defined in Tidings' own format rather than Consul's. Sends a `GET`, and
/// passes on a 2xx status. Redirects are not followed.
async fn check_http_get(
    host_port: &str,
    path: &str,
    tls: Option<&TlsOptions>,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(), CheckError> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{host_port}{path}");
    let mut request = http::CheckRequest::get(url.parse().map_err(http::invalid_request_error)?);
    request.tls = tls.cloned().unwrap_or_default();
    // A server with several sites chooses the certificate by SNI, but the site by `Host`.
    if let Some(site) = request.tls.server_name.as_ref().filter(|name| is_host_name(name)) {
        let host = match request.port() {
            443 => site.clone(),
            port => format!("{site}:{port}"),
        };
        request.headers.insert(header::HOST, host.try_into().map_err(http::invalid_request_error)?);
    }
    request.headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    request.headers.insert(header::ACCEPT, HeaderValue::from_static("*/*"));
    let http::CheckResponse { status, body } = http::run_http_check(request, pinned, timeout).await?;
    if status.is_success() {
        return Ok(());
    }
    Err(CheckError::new(format!("it answers with status {status}"), url).with_output(&body))
}

fn is_host_name(name: &str) -> bool {
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

impl fmt::Display for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { host, port, path, tls } => {
                let host = host.as_deref().unwrap_or_default();
                match tls {
                    Some(options) => write!(f, "https://{host}:{port}{path}{options}"),
                    None => write!(f, "http://{host}:{port}{path}"),
                }
            }
            Self::Grpc { host, port, service, tls } => {
                let host = host.as_deref().unwrap_or_default();
                let slash = if service.is_empty() { "" } else { "/" };
                match tls {
                    Some(options) => write!(f, "grpcs://{host}:{port}{slash}{service}{options}"),
                    None => write!(f, "grpc://{host}:{port}{slash}{service}"),
                }
            }
            Self::Tcp { host, port } => write!(f, "tcp://{}:{port}", host.as_deref().unwrap_or_default()),
            Self::Ttl(duration) => write!(f, "ttl:{}", humantime::format_duration(*duration)),
            Self::Command(command) => write!(f, "cmd:{command}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_paused_agent_is_blamed_for_a_timeout() {
        let run_hanging_check = || {
            CheckDeadline::after(DEFAULT_CHECK_TIMEOUT).run(std::future::pending::<Result<(), CheckError>>())
        };
        assert_eq!(run_hanging_check().await, Err(CheckError::new("no result within 2s", "")));
        // The shorter pause ends just before the timeout, which leaves the instance no time to respond.
        for pause in [10 * DEFAULT_CHECK_TIMEOUT, DEFAULT_CHECK_TIMEOUT * 9 / 10] {
            let (paused_result, ()) = tokio::join!(run_hanging_check(), tokio::time::advance(pause));
            assert!(paused_result.expect_err("it never ends").is_inconclusive(), "{pause:?}");
        }
    }

    /// The resolver rejects the empty label in the name without asking a name server.
    #[tokio::test]
    async fn pinned_name_is_not_resolved() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        for scheme in ["tcp", "http", "https", "grpc", "grpcs"] {
            let options = if scheme.ends_with('s') { "skip_verify server_name=web" } else { "" };
            let text = format!("{scheme}://Web..invalid:{} {options}", address.port());
            let schedule = CheckSchedule {
                check: HealthCheck::parse(&text).expect("a valid check"),
                interval: Duration::from_secs(60),
                timeout: Duration::from_secs(60),
                deregister_after_failing_for: None,
            };
            for (name, is_pinned) in [("web..INVALID.", true), ("other..invalid", false)] {
                let pinned = PinnedHost { name: name.to_owned(), ip: address.ip() };
                let result = schedule.run(address, Some(&pinned)).await;
                let is_unresolved = result.is_err_and(|error| error.gossiped_reason.contains("is not found"));
                assert_eq!(is_unresolved, !is_pinned, "{text} with {name}");
            }
        }
    }

    #[test]
    fn adds_brackets_to_a_bare_ipv6_host() {
        let instance_address = SocketAddr::from(([127, 0, 0, 1], 1));
        assert_eq!(
            [Some("::1"), Some("[::1]")].map(|host| target_host_port(host, 80, instance_address)),
            ["[::1]:80"; 2]
        );
    }

    /// A shortage of resources on the agent's side says nothing about the instance's health.
    #[test]
    fn distinguishes_local_resource_errors_from_instance_failures() {
        let is_agent_failure = |error: Errno| {
            CheckError::from_io_error(CheckErrorKind::ConnectFailed, "", "", &error.into()).is_inconclusive()
        };
        assert!(
            [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::ADDRNOTAVAIL]
                .map(is_agent_failure)
                == [true; 5]
        );
        assert!(
            [Errno::CONNREFUSED, Errno::CONNRESET, Errno::HOSTUNREACH, Errno::ACCESS].map(is_agent_failure)
                == [false; 4]
        );
    }

    /// Tokio's paused clock advances to each timer automatically. `advance` jumps past the timers, which
    /// simulates a paused process.
    #[tokio::test(start_paused = true)]
    async fn sleep_restarts_after_the_agent_was_paused() {
        let started_at = Instant::now();
        let duration = Duration::from_secs(15);
        let sleep_task = tokio::spawn(sleep_for_unpaused_duration(duration));
        tokio::time::sleep(Duration::from_secs(10)).await;
        tokio::time::advance(Duration::from_secs(25)).await;
        sleep_task.await.expect("it ends");
        assert!(started_at.elapsed() >= Duration::from_secs(50), "{:?}", started_at.elapsed());
        let started_at = Instant::now();
        sleep_for_unpaused_duration(duration).await;
        assert!(started_at.elapsed() < duration + PAUSE_DETECTION_THRESHOLD);
    }

    #[tokio::test(start_paused = true)]
    async fn short_stalls_do_not_restart_a_long_sleep() {
        let sleep_task = tokio::spawn(sleep_for_unpaused_duration(Duration::from_secs(60)));
        for _ in 0..6 {
            assert!(!sleep_task.is_finished());
            tokio::time::sleep(Duration::from_millis(9_900)).await;
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert!(sleep_task.is_finished());
    }

    /// After ten seconds the machine is suspended for an hour, which only the wall clock shows.
    #[tokio::test(start_paused = true)]
    async fn sleep_restarts_after_the_machine_was_suspended() {
        let started_at = Instant::now();
        let duration = Duration::from_secs(15);
        let hour = Duration::from_secs(3_600);
        let suspended_for =
            || if started_at.elapsed() > Duration::from_secs(10) { hour } else { Duration::ZERO };
        sleep_unpaused_with_clock(duration, || {
            SystemTime::UNIX_EPOCH + started_at.elapsed() + suspended_for()
        })
        .await;
        let elapsed = started_at.elapsed();
        assert!((25..27).contains(&elapsed.as_secs()), "{elapsed:?}");
    }

    #[test]
    fn parses_valid_checks_and_explains_invalid_ones() {
        for (text, expected) in [
            ("http://127.0.0.1:8080/health", "http://127.0.0.1:8080/health"),
            (" HTTP://web.example ", "http://web.example:80/"),
            ("http://:8080", "http://:8080/"),
            ("http://[::1]:8080/a?b=c", "http://[::1]:8080/a?b=c"),
            ("http://[::1]/", "http://[::1]:80/"),
            ("tcp://10.0.0.7:5432/", "tcp://10.0.0.7:5432"),
            ("tcp://:5432", "tcp://:5432"),
            ("HTTPS://a", "https://a:443/"),
            (
                "https://:1/A?b  Server_Name=Web\tskip_verify\r\n",
                "https://:1/A?b skip_verify server_name=web",
            ),
            ("grpc://:1/", "grpc://:1"),
            ("grpcs://[::1]:1/shop.Cart skip_verify", "grpcs://[::1]:1/shop.Cart skip_verify"),
            ("ttl:15s", "ttl:15s"),
            ("cmd: test -f /ready", "cmd:test -f /ready"),
        ] {
            let check = HealthCheck::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(check.to_string(), expected);
            assert_eq!(HealthCheck::parse(expected), Ok(check));
        }
        for (text, expected_error) in [
            ("https://a/ insecure", "use only skip_verify"),
            ("https://a/ server_name=a server_name=b", "one server_name"),
            ("https://a/ server_name=a:1", "invalid server name"),
            ("http://a/ skip_verify", "does not use TLS"),
            ("grpc://a", "has no port"),
            ("grpc://a:1/?tls", "invalid gRPC service name"),
            ("tcp://a", "has no port"),
            ("tcp://a:0", "invalid port"),
            ("http://user:word@a/", "cannot contain a user name"),
            ("http://a b:1/", "invalid host"),
            ("ttl:", "invalid duration"),
            ("ttl:1ms", "from 100ms"),
            ("cmd:", "no command"),
            ("8080", "invalid health check"),
            ("", "invalid health check"),
        ] {
            let error = HealthCheck::parse(text).expect_err(text).to_string();
            assert!(error.contains(expected_error), "{text}: {error}");
        }
    }

    #[test]
    fn describe_rewords_check_errors_but_to_string_does_not() {
        let http_error = CheckError::new("it answers with status 503 Service Unavailable", "http://a:1/(b)");
        assert_eq!(http_error.describe(), "GET http://a:1/(b) returned 503 Service Unavailable");
        let tcp_error = CheckError::new("it takes no connection", "a:1: refused");
        assert_eq!(tcp_error.describe(), "the health check cannot connect (a:1: refused)");
        assert_eq!(tcp_error.to_string(), "it takes no connection (a:1: refused)");
        assert_eq!(reword_check_message("TTL expired"), "TTL expired");
    }
}
