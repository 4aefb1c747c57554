//! The checks by which an agent finds out whether an instance can serve.
//!
//! [`tcp`] and [`http`] make the checks of both APIs, the agent's own and Consul's. Each API supplies only its request, its
//! redirect rule and the meaning of a status.

mod command;
pub(crate) mod http;
pub(crate) mod tcp;
mod tls;

use std::net::{Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use axum::http::{HeaderValue, Uri, header};
use rustix::io::Errno;
use tidings_api::instance::{DefinitionError, parse_port};
use tokio::time::{Instant, sleep_until, timeout};

/// How to find out whether an instance can serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HealthCheck {
    /// It answers `GET` with a status of 2xx. The host may be missing: then it is the instance's own.
    Http { host: Option<String>, port: u16, path: String },
    /// It takes a connection.
    Tcp { host: Option<String>, port: u16 },
    /// It is registered again within this time.
    Ttl(Duration),
    /// The command ends with exit code 0.
    Command(String),
}

/// A check, and how often it is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckSchedule {
    pub(crate) check: HealthCheck,
    pub(crate) interval: Duration,
    /// How long a check may take. After that, it has failed.
    pub(crate) timeout: Duration,
    /// For how long the instance may fail before it is deregistered. `None` stands for ever.
    pub(crate) remove_after: Option<Duration>,
}

/// Why an instance can't serve, or why a check could not find out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckError {
    /// What all nodes are told. It has no address and no output of a command.
    pub(crate) reason: String,
    /// What else this agent knows, in a few words.
    detail: String,
    /// What the instance answered, or the command printed: the first [`MAX_OUTPUT_BYTES`] bytes.
    output: String,
    /// Whether it is the agent that lacks something. That says nothing of the instance.
    pub(crate) is_agent_failure: bool,
}

/// The time limit of a check, if the user sets none: this, or the time between two checks if that is shorter.
pub(crate) const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// By how much a timer is late at least if the agent stood still: because its process was stopped, for example.
const PAUSE_DETECTION_THRESHOLD: Duration = Duration::from_millis(500);
/// How many bytes of the output of a command, or of an answer, are kept.
pub(super) const MAX_OUTPUT_BYTES: usize = 2 << 10;

impl HealthCheck {
    /// Reads `http://[HOST]:PORT/PATH`, `tcp://[HOST]:PORT`, `ttl:DURATION` or `cmd:COMMAND`.
    pub(crate) fn parse(text: &str) -> Result<Self, DefinitionError> {
        let text = text.trim();
        if let Some(span) = text.strip_prefix("ttl:") {
            let span = humantime::parse_duration(span.trim())
                .map_err(|_| DefinitionError::new(format!("{span:?} is no duration"), "give ttl:15s"))?;
            let is_fit = (Duration::from_millis(100)..=Duration::from_secs(24 * 3_600)).contains(&span);
            return is_fit.then_some(Self::Ttl(span)).ok_or_else(|| {
                DefinitionError::new(
                    format!("{text} is too short or too long"),
                    "give a ttl from 100ms to 24h",
                )
            });
        }
        if let Some(command) = text.strip_prefix("cmd:") {
            let command = command.trim();
            return if command.is_empty() {
                Err(DefinitionError::new("the check cmd: has no command", "give cmd:COMMAND"))
            } else {
                Ok(Self::Command(command.to_owned()))
            };
        }
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "http" => {
                let (authority, path) = rest.find(['/', '?']).map_or((rest, ""), |at| rest.split_at(at));
                let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
                path.parse::<Uri>().map_err(|error| {
                    DefinitionError::new(
                        format!("{path:?} is no path ({error})"),
                        "escape what a URL can't have, as %20",
                    )
                })?;
                let (host, port) = parse_authority(authority, Some(80))?;
                Ok(Self::Http { host, port, path })
            }
            "tcp" => {
                let (host, port) = parse_authority(rest.trim_end_matches('/'), None)?;
                Ok(Self::Tcp { host, port })
            }
            "https" => Err(DefinitionError::new(
                "https is not checked",
                "use tcp://HOST:PORT, or a path that http serves",
            )),
            _ => Err(DefinitionError::new(
                format!("{text:?} is no check"),
                "give http://HOST:PORT/PATH, tcp://HOST:PORT or ttl:15s",
            )),
        }
    }

    /// Whether it asks at the address of the instance.
    pub(super) fn uses_instance_address(&self) -> bool {
        matches!(self, Self::Http { host: None, .. } | Self::Tcp { host: None, .. })
    }

    /// Whether a web page, another program or another node may ask for it. Only the agent's own file may have a
    /// command.
    pub(crate) fn is_allowed_via_api(&self) -> bool {
        !matches!(self, Self::Command(_))
    }
}

/// Reads `[HOST]:PORT`.
fn parse_authority(text: &str, usual: Option<u16>) -> Result<(Option<String>, u16), DefinitionError> {
    if text.contains('@') {
        // The text is not repeated: errors get into logs.
        return Err(DefinitionError::new(
            "the host of the check has a user",
            "give HOST:PORT: checks have no passwords",
        ));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let port = port.map(parse_port).transpose()?.or(usual);
    let port = port.ok_or_else(|| DefinitionError::new(format!("{text:?} has no port"), "give HOST:PORT"))?;
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    if !host.chars().all(plain) {
        return Err(DefinitionError::new(
            format!("{host:?} is no host"),
            "give a name or an IP address, or none for the instance's own",
        ));
    }
    Ok((Some(host.to_owned()).filter(|host| !host.is_empty()), port))
}

impl CheckSchedule {
    /// How long to wait for the next check: the usual time if the last results are settled, and otherwise a fifth of
    /// it.
    pub(crate) fn next_check_delay(&self, is_settled: bool) -> Duration {
        if is_settled { self.interval } else { self.interval / 5 }
    }

    /// Checks the instance at `address` once.
    pub(crate) async fn run(&self, address: SocketAddr) -> Result<(), CheckError> {
        match &self.check {
            HealthCheck::Http { host, port, path } => {
                check_http_get(&target_host_port(host.as_deref(), *port, address), path, self.timeout).await
            }
            HealthCheck::Tcp { host, port } => {
                tcp::check(&target_host_port(host.as_deref(), *port, address), self.timeout).await
            }
            HealthCheck::Command(command) => command::check(command, self.timeout).await,
            HealthCheck::Ttl(_) => Ok(()),
        }
    }
}

/// The time limit of a running check.
#[derive(Debug, Clone, Copy)]
struct CheckDeadline {
    started_at: Instant,
    timeout: Duration,
}

impl CheckDeadline {
    fn after(limit: Duration) -> Self {
        Self { started_at: Instant::now(), timeout: limit }
    }

    fn remaining(self) -> Duration {
        self.timeout.saturating_sub(self.started_at.elapsed())
    }

    /// Runs `check` until the deadline. If the timer fires much too late, the agent was paused and the fault is its own.
    async fn run<T>(self, check: impl Future<Output = Result<T, CheckError>>) -> Result<T, CheckError> {
        match timeout(self.remaining(), check).await {
            Ok(result) => result,
            Err(_) if self.started_at.elapsed() > self.timeout.saturating_add(PAUSE_DETECTION_THRESHOLD) => {
                Err(CheckError::new("the agent stood still during the check", "").into_agent_failure())
            }
            Err(_) => Err(CheckError::new(
                format!("no result within {}", humantime::format_duration(self.timeout)),
                "",
            )),
        }
    }
}

impl CheckError {
    pub(crate) fn new(reason: impl Into<String>, detail: impl fmt::Display) -> Self {
        Self {
            reason: reason.into(),
            detail: detail.to_string(),
            output: String::new(),
            is_agent_failure: false,
        }
    }

    /// The same fault, with what the instance answered, or the command printed.
    fn with_output(self, output: &[u8]) -> Self {
        let output = String::from_utf8_lossy(&output[..output.len().min(MAX_OUTPUT_BYTES)]);
        Self { output: truncate_to_bytes(output.trim(), MAX_OUTPUT_BYTES).to_owned(), ..self }
    }

    /// The output, or what else is known of the fault.
    pub(super) fn output_or_message(&self) -> String {
        if self.output.is_empty() { self.to_string() } else { self.output.clone() }
    }

    /// The same fault, as one of the agent.
    pub(super) fn into_agent_failure(self) -> Self {
        Self { is_agent_failure: true, ..self }
    }

    /// A fault that `error` explains. It is the agent's own if its machine had no room, no file or no way for a check.
    fn from_io_error(reason: &str, detail: impl fmt::Display, error: &io::Error) -> Self {
        let fault = |reason| Self::new(reason, format_args!("{detail}{error}"));
        if is_local_resource_error(error) {
            fault("the check did not start").into_agent_failure()
        } else {
            fault(reason)
        }
    }
}

/// The beginning of `text`, with at most this many bytes.
pub(crate) fn truncate_to_bytes(text: &str, most: usize) -> &str {
    let mut end = most.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Whether `error` says that this process or its machine lacks something.
fn is_local_resource_error(error: &io::Error) -> bool {
    const LOCAL_RESOURCE_ERRNOS: [Errno; 8] = [
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOMEM,
        Errno::NOBUFS,
        Errno::AGAIN,
        Errno::ADDRNOTAVAIL,
        Errno::NETDOWN,
        Errno::NETUNREACH,
    ];
    // The system's resolver has numbers of its own, which the standard library turns into text.
    let text = error.to_string();
    let has_no_resolver =
        ["emporary failure in name resolution", "Try again"].iter().any(|e| text.contains(e));
    Errno::from_io_error(error).is_some_and(|error| LOCAL_RESOURCE_ERRNOS.contains(&error)) || has_no_resolver
}

impl fmt::Display for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, detail, .. } = self;
        if detail.is_empty() { f.write_str(reason) } else { write!(f, "{reason} ({detail})") }
    }
}

impl std::error::Error for CheckError {}

/// Waits for `span` in which the agent runs all the time. If it stood still, or its machine slept, nobody could reach it,
/// and the span begins anew.
pub(crate) async fn sleep_restarting_on_pause(span: Duration) {
    sleep_restarting_on_pause_with_clock(span, SystemTime::now).await;
}

async fn sleep_restarting_on_pause_with_clock(span: Duration, wall: impl Fn() -> SystemTime) {
    let step = (span / 16).clamp(Duration::from_millis(50), Duration::from_secs(1));
    let mut last = Instant::now();
    let mut shown = wall();
    let mut until = last + span;
    loop {
        let next = until.min(last + step);
        sleep_until(next).await;
        let now = Instant::now();
        let shows = wall();
        // Only the wall clock goes on while the machine sleeps. If somebody sets it, the span begins anew for nothing.
        let slept = shows.duration_since(shown).unwrap_or_default().saturating_sub(now - last);
        if now > next + PAUSE_DETECTION_THRESHOLD || slept > PAUSE_DETECTION_THRESHOLD {
            until = now + span;
        } else if now >= until {
            return;
        }
        last = now;
        shown = shows;
    }
}

/// The host and port to check. Without a `host`, it is that of the instance.
fn target_host_port(host: Option<&str>, port: u16, address: SocketAddr) -> String {
    match host {
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        Some(host) => format!("{host}:{port}"),
        None => SocketAddr::new(address.ip(), port).to_string(),
    }
}

/// The HTTP check of the agent's own API: a `GET` that passes with a status of 2xx. Redirects are not followed.
async fn check_http_get(place: &str, path: &str, limit: Duration) -> Result<(), CheckError> {
    let url = format!("http://{place}{path}");
    let mut request = http::CheckRequest::get(url.parse().map_err(http::invalid_request_error)?);
    let user_agent = HeaderValue::from_static(concat!("tidings/", env!("CARGO_PKG_VERSION")));
    request.headers.insert(header::USER_AGENT, user_agent);
    request.headers.insert(header::ACCEPT, HeaderValue::from_static("*/*"));
    let http::CheckResponse { status, body } = http::check(request, limit).await?;
    if status.is_success() {
        return Ok(());
    }
    Err(CheckError::new(format!("it answers with status {status}"), url).with_output(&body))
}

impl fmt::Display for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { host, port, path } => {
                write!(f, "http://{}:{port}{path}", host.as_deref().unwrap_or_default())
            }
            Self::Tcp { host, port } => write!(f, "tcp://{}:{port}", host.as_deref().unwrap_or_default()),
            Self::Ttl(span) => write!(f, "ttl:{}", humantime::format_duration(*span)),
            Self::Command(command) => write!(f, "cmd:{command}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_is_the_fault_of_the_agent_only_if_it_was_paused() {
        let hang = || {
            CheckDeadline::after(DEFAULT_CHECK_TIMEOUT).run(std::future::pending::<Result<(), CheckError>>())
        };
        assert_eq!(hang().await, Err(CheckError::new("no result within 2s", "")));
        let (paused, ()) = tokio::join!(hang(), tokio::time::advance(10 * DEFAULT_CHECK_TIMEOUT));
        assert!(paused.expect_err("it never ends").is_agent_failure);
    }

    #[test]
    fn an_ipv6_host_without_brackets_gets_them() {
        let instance = SocketAddr::from(([127, 0, 0, 1], 1));
        assert_eq!(
            [Some("::1"), Some("[::1]")].map(|host| target_host_port(host, 80, instance)),
            ["[::1]:80"; 2]
        );
    }

    /// What the agent lacks says nothing of an instance.
    #[test]
    fn what_the_agent_lacks_is_told_from_what_an_instance_refuses() {
        let is_own = |error: Errno| CheckError::from_io_error("", "", &error.into()).is_agent_failure;
        assert!(
            [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::ADDRNOTAVAIL].map(is_own)
                == [true; 5]
        );
        assert!(
            [Errno::CONNREFUSED, Errno::CONNRESET, Errno::HOSTUNREACH, Errno::ACCESS].map(is_own)
                == [false; 4]
        );
    }

    /// Time passes on its own here, in one leap at the end of each pause, unless the test says how.
    #[tokio::test(start_paused = true)]
    async fn a_span_in_which_the_agent_stood_still_begins_anew() {
        let begun = Instant::now();
        let span = Duration::from_secs(15);
        let watched = tokio::spawn(sleep_restarting_on_pause(span));
        tokio::time::sleep(Duration::from_secs(10)).await;
        tokio::time::advance(Duration::from_secs(25)).await;
        watched.await.expect("it ends");
        assert!(begun.elapsed() >= Duration::from_secs(50), "{:?}", begun.elapsed());
        let begun = Instant::now();
        sleep_restarting_on_pause(span).await;
        assert!(begun.elapsed() < span + PAUSE_DETECTION_THRESHOLD);
    }

    /// The machine sleeps for an hour after ten seconds, and no clock but that on the wall shows it.
    #[tokio::test(start_paused = true)]
    async fn a_span_in_which_the_machine_slept_begins_anew() {
        let begun = Instant::now();
        let span = Duration::from_secs(15);
        let hour = Duration::from_secs(3_600);
        let slept = || if begun.elapsed() > Duration::from_secs(10) { hour } else { Duration::ZERO };
        sleep_restarting_on_pause_with_clock(span, || SystemTime::UNIX_EPOCH + begun.elapsed() + slept())
            .await;
        let watched = begun.elapsed();
        assert!((25..27).contains(&watched.as_secs()), "{watched:?}");
    }

    #[test]
    fn checks_are_read_as_people_write_them() {
        for (text, shown) in [
            ("http://127.0.0.1:8080/health", "http://127.0.0.1:8080/health"),
            (" HTTP://web.example ", "http://web.example:80/"),
            ("http://:8080", "http://:8080/"),
            ("http://[::1]:8080/a?b=c", "http://[::1]:8080/a?b=c"),
            ("http://[::1]/", "http://[::1]:80/"),
            ("tcp://10.0.0.7:5432/", "tcp://10.0.0.7:5432"),
            ("tcp://:5432", "tcp://:5432"),
            ("ttl:15s", "ttl:15s"),
            ("cmd: test -f /ready", "cmd:test -f /ready"),
        ] {
            let check = HealthCheck::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(check.to_string(), shown);
            assert_eq!(HealthCheck::parse(shown), Ok(check));
        }
        for (text, why) in [
            ("https://a:443/", "https is not checked"),
            ("tcp://a", "has no port"),
            ("tcp://a:0", "is no port"),
            ("http://user:word@a/", "has a user"),
            ("http://a b:1/", "is no host"),
            ("ttl:", "is no duration"),
            ("ttl:1ms", "from 100ms"),
            ("cmd:", "no command"),
            ("8080", "is no check"),
            ("", "is no check"),
        ] {
            let error = HealthCheck::parse(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
