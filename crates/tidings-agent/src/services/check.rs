//! The checks by which an agent finds out whether an instance can serve.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use axum::http::{Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, sleep_until, timeout};

use crate::services::Wrong;
use crate::services::wanted::port_of;

/// How to find out whether an instance can serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Check {
    /// It answers `GET` with a status of 2xx. The host may be missing: then it is the instance's own.
    Http { host: Option<String>, port: u16, path: String },
    /// It takes a connection.
    Tcp { host: Option<String>, port: u16 },
    /// It is registered again within this time.
    Heartbeat(Duration),
    /// The command ends with exit code 0.
    Command(String),
}

/// A check, and how often it is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checked {
    pub(crate) check: Check,
    pub(crate) every: Duration,
    /// How long a check may take. After that, it has failed.
    pub(crate) limit: Duration,
    /// For how long the instance may fail before it is deregistered. `None` stands for ever.
    pub(crate) remove_after: Option<Duration>,
}

/// Why an instance can't serve, or why a check could not find out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    /// What all nodes are told. It has no address and no output of a command.
    pub(crate) reason: String,
    /// What else this agent knows, in a few words.
    detail: String,
    /// What the instance answered, or the command printed: the first [`OUTPUT`] bytes.
    output: String,
    /// Whether it is the agent that lacks something. That says nothing of the instance.
    pub(crate) is_of_agent: bool,
}

/// The time limit of a check, if the user sets none: this, or the time between two checks if that is shorter.
pub(crate) const LIMIT: Duration = Duration::from_secs(2);
/// By how much a timer is late at least if the agent stood still: because its process was stopped, for example.
const ASLEEP: Duration = Duration::from_millis(500);
/// How many bytes of an answer are read.
const ANSWER: usize = 4 << 10;
/// How many bytes of the output of a command, or of an answer, are kept; and how many of its first line are part of a reason.
pub(super) const OUTPUT: usize = 2 << 10;
const LINE: usize = 200;

impl Check {
    /// Reads `http://[HOST]:PORT/PATH`, `tcp://[HOST]:PORT`, `ttl:DURATION` or `cmd:COMMAND`.
    pub(crate) fn read(text: &str) -> Result<Self, Wrong> {
        let text = text.trim();
        if let Some(span) = text.strip_prefix("ttl:") {
            let span = humantime::parse_duration(span.trim())
                .map_err(|_| Wrong::new(format!("{span:?} is no duration"), "give ttl:15s"))?;
            let is_fit = (Duration::from_millis(100)..=Duration::from_secs(24 * 3_600)).contains(&span);
            return is_fit.then_some(Self::Heartbeat(span)).ok_or_else(|| {
                Wrong::new(format!("{text} is too short or too long"), "give a ttl from 100ms to 24h")
            });
        }
        if let Some(command) = text.strip_prefix("cmd:") {
            let command = command.trim();
            return if command.is_empty() {
                Err(Wrong::new("the check cmd: has no command", "give cmd:COMMAND"))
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
                    Wrong::new(
                        format!("{path:?} is no path ({error})"),
                        "escape what a URL can't have, as %20",
                    )
                })?;
                let (host, port) = authority_of(authority, Some(80))?;
                Ok(Self::Http { host, port, path })
            }
            "tcp" => {
                let (host, port) = authority_of(rest.trim_end_matches('/'), None)?;
                Ok(Self::Tcp { host, port })
            }
            "https" => {
                Err(Wrong::new("https is not checked", "use tcp://HOST:PORT, or a path that http serves"))
            }
            _ => Err(Wrong::new(
                format!("{text:?} is no check"),
                "give http://HOST:PORT/PATH, tcp://HOST:PORT or ttl:15s",
            )),
        }
    }

    /// Whether it asks at the address of the instance.
    pub(super) fn is_at_instance(&self) -> bool {
        matches!(self, Self::Http { host: None, .. } | Self::Tcp { host: None, .. })
    }

    /// Whether a web page, another program or another node may ask for it. Only the agent's own file may have a
    /// command.
    pub(crate) fn is_for_all(&self) -> bool {
        !matches!(self, Self::Command(_))
    }
}

/// Reads `[HOST]:PORT`.
fn authority_of(text: &str, usual: Option<u16>) -> Result<(Option<String>, u16), Wrong> {
    if text.contains('@') {
        // The text is not repeated: errors get into logs.
        return Err(Wrong::new(
            "the host of the check has a user",
            "give HOST:PORT: checks have no passwords",
        ));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let port = port.map(port_of).transpose()?.or(usual);
    let port = port.ok_or_else(|| Wrong::new(format!("{text:?} has no port"), "give HOST:PORT"))?;
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    if !host.chars().all(plain) {
        return Err(Wrong::new(
            format!("{host:?} is no host"),
            "give a name or an IP address, or none for the instance's own",
        ));
    }
    Ok((Some(host.to_owned()).filter(|host| !host.is_empty()), port))
}

impl Checked {
    /// How long to wait for the next check: the usual time if the last results are settled, and otherwise a fifth of
    /// it.
    pub(crate) fn pause(&self, is_settled: bool) -> Duration {
        if is_settled { self.every } else { self.every / 5 }
    }

    /// Checks the instance at `address` once.
    pub(crate) async fn run(&self, address: SocketAddr) -> Result<(), Fault> {
        let begun = Instant::now();
        let checked = async {
            match &self.check {
                Check::Http { host, port, path } => ask(&place(host.as_deref(), *port, address), path).await,
                Check::Tcp { host, port } => connect(&place(host.as_deref(), *port, address)).await.map(drop),
                Check::Command(command) => obey(command).await,
                Check::Heartbeat(_) => Ok(()),
            }
        };
        let late = |_| {
            if begun.elapsed() > self.limit + ASLEEP {
                return Err(Fault::new("the agent stood still during the check", "").of_agent());
            }
            Err(Fault::new(format!("no result within {}", humantime::format_duration(self.limit)), ""))
        };
        timeout(self.limit, checked).await.unwrap_or_else(late)
    }
}

impl Fault {
    pub(crate) fn new(reason: impl Into<String>, detail: impl fmt::Display) -> Self {
        Self { reason: reason.into(), detail: detail.to_string(), output: String::new(), is_of_agent: false }
    }

    /// The same fault, with what the instance answered, or the command printed.
    fn with_output(self, output: &[u8]) -> Self {
        let output = String::from_utf8_lossy(&output[..output.len().min(OUTPUT)]);
        Self { output: shortened(output.trim(), OUTPUT).to_owned(), ..self }
    }

    /// The output, or what else is known of the fault.
    pub(super) fn told(&self) -> String {
        if self.output.is_empty() { self.to_string() } else { self.output.clone() }
    }

    /// The same fault, as one of the agent.
    pub(super) fn of_agent(self) -> Self {
        Self { is_of_agent: true, ..self }
    }

    /// A fault that `error` explains. It is the agent's own if its machine had no room, no file or no way for a check.
    fn of_io(reason: &str, detail: impl fmt::Display, error: &io::Error) -> Self {
        let fault = |reason| Self::new(reason, format_args!("{detail}{error}"));
        if is_of_agent(error) { fault("the check did not start").of_agent() } else { fault(reason) }
    }
}

/// The beginning of `text`, with at most this many bytes.
pub(crate) fn shortened(text: &str, most: usize) -> &str {
    let mut end = most.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Whether `error` says that this process or its machine lacks something.
fn is_of_agent(error: &io::Error) -> bool {
    const OWN: [Errno; 8] = [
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
    Errno::from_io_error(error).is_some_and(|error| OWN.contains(&error)) || has_no_resolver
}

/// Whether the output of a shell says that it could start no other process.
fn is_without_processes(output: &str) -> bool {
    let output = output.to_ascii_lowercase();
    ["cannot fork", "can't fork", "fork: "].iter().any(|said| output.contains(said))
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, detail, .. } = self;
        if detail.is_empty() { f.write_str(reason) } else { write!(f, "{reason} ({detail})") }
    }
}

/// Waits for `span` in which the agent runs all the time. If it stood still, or its machine slept, nobody could reach it,
/// and the span begins anew.
pub(crate) async fn watch_for(span: Duration) {
    watch_by(span, SystemTime::now).await;
}

async fn watch_by(span: Duration, wall: impl Fn() -> SystemTime) {
    let step = (span / 16).clamp(Duration::from_millis(50), Duration::from_secs(1));
    let (mut last, mut shown) = (Instant::now(), wall());
    let mut until = last + span;
    loop {
        let next = until.min(last + step);
        sleep_until(next).await;
        let (now, shows) = (Instant::now(), wall());
        // Only the wall clock goes on while the machine sleeps. If somebody sets it, the span begins anew for nothing.
        let slept = shows.duration_since(shown).unwrap_or_default().saturating_sub(now - last);
        if now > next + ASLEEP || slept > ASLEEP {
            until = now + span;
        } else if now >= until {
            return;
        }
        (last, shown) = (now, shows);
    }
}

/// The host and port to check. Without a `host`, it is that of the instance.
fn place(host: Option<&str>, port: u16, address: SocketAddr) -> String {
    match host {
        Some(host) => format!("{host}:{port}"),
        None => SocketAddr::new(address.ip(), port).to_string(),
    }
}

pub(crate) async fn connect(to: &str) -> Result<TcpStream, Fault> {
    let place = format!("{to}: ");
    let unknown = |error| Fault::of_io("the host of its check is not found", &place, &error);
    let refused = |error| Fault::of_io("it takes no connection", &place, &error);
    let found: Vec<_> = lookup_host(to).await.map_err(unknown)?.collect();
    TcpStream::connect(found.as_slice()).await.map_err(refused)
}

async fn ask(to: &str, path: &str) -> Result<(), Fault> {
    let broken = |error: hyper::Error| Fault::new("its answer is not HTTP", format!("{to}: {error}"));
    let stream = connect(to).await?;
    let request = Request::get(path)
        .header(header::HOST, to)
        .header(header::USER_AGENT, concat!("tidings/", env!("CARGO_PKG_VERSION")))
        .header(header::CONNECTION, "close")
        .body(Full::default())
        .map_err(|error| Fault::new("its check can't be asked for", format!("{path:?}: {error}")))?;
    let answer = exchange(stream, request).await.map_err(broken)?;
    let status = answer.status();
    let refused = || Fault::new(format!("it answers with status {status}"), format!("http://{to}{path}"));
    if status.is_success() { Ok(()) } else { Err(refused().with_output(answer.body())) }
}

/// Sends a request over `stream`. Returns the answer with the beginning of its body, and ends the connection.
pub(crate) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> Result<Response<Vec<u8>>, hyper::Error> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let (head, mut body) = sender.send_request(request).await?.into_parts();
        let mut text = Vec::new();
        while text.len() < ANSWER {
            let Some(Ok(frame)) = body.frame().await else { break };
            let room = ANSWER - text.len();
            text.extend(frame.data_ref().into_iter().flatten().take(room));
        }
        Ok(Response::from_parts(head, text))
    };
    // The connection ends with the exchange.
    tokio::join!(exchange, connection).0
}

async fn obey(command: &str) -> Result<(), Fault> {
    let mut shell = Command::new("sh");
    // What the command says on stderr is part of its output.
    shell.args(["-c", "exec 2>&1; eval \"$0\"", command]);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let started = shell.process_group(0).kill_on_drop(true).spawn();
    // Without a shell, nothing was checked, whatever the cause.
    let mut child = started.map_err(|error| Fault::new("its command can't be run", error).of_agent())?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut output = Output { from: child.stdout.take(), start: Vec::new() };
    let ended = output.read_until_end_of(&mut child).await;
    group.0 = None;
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let line = output.first_line();
            let fault =
                Fault::new(format!("its command ended with {status}"), &line).with_output(&output.start);
            Err(if is_without_processes(&line) { fault.of_agent() } else { fault })
        }
        Err(error) => Err(Fault::new("its command was lost", error).of_agent()),
    }
}

/// The processes of a command. They are killed if this is dropped before the command has ended.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The output of a command. All of it is read, since the command would otherwise stand still. Only the start is kept.
struct Output {
    from: Option<ChildStdout>,
    start: Vec<u8>,
}

impl Output {
    async fn read_until_end_of(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        let status = loop {
            tokio::select! {
                () = self.read(), if self.from.is_some() => {}
                status = child.wait() => break status,
            }
        };
        // The last output may still be on its way. This waits only for a moment, since a process that the command left
        // behind keeps the pipe open.
        let rest = async {
            while self.from.is_some() {
                self.read().await;
            }
        };
        let _ = timeout(Duration::from_millis(100), rest).await;
        status
    }

    async fn read(&mut self) {
        let Some(from) = &mut self.from else { return };
        let mut bytes = [0; 1_024];
        match from.read(&mut bytes).await {
            Ok(len) if len > 0 => {
                let room = OUTPUT - self.start.len();
                self.start.extend_from_slice(&bytes[..len.min(room)]);
            }
            _ => self.from = None,
        }
    }

    fn first_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.start);
        let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        shortened(line, LINE).replace(char::is_control, "")
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { host, port, path } => {
                write!(f, "http://{}:{port}{path}", host.as_deref().unwrap_or_default())
            }
            Self::Tcp { host, port } => write!(f, "tcp://{}:{port}", host.as_deref().unwrap_or_default()),
            Self::Heartbeat(span) => write!(f, "ttl:{}", humantime::format_duration(*span)),
            Self::Command(command) => write!(f, "cmd:{command}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_that_is_not_found_is_the_reason() {
        let fault = connect("no-such-host.invalid:1").await.expect_err("there is none");
        assert_eq!(fault.reason, "the host of its check is not found");
        assert!(fault.to_string().contains("no-such-host.invalid"), "{fault}");
    }

    /// What the agent lacks says nothing of an instance.
    #[test]
    fn what_the_agent_lacks_is_told_from_what_an_instance_refuses() {
        let is_own = |error: Errno| Fault::of_io("", "", &error.into()).is_of_agent;
        assert!(
            [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::ADDRNOTAVAIL].map(is_own)
                == [true; 5]
        );
        assert!(
            [Errno::CONNREFUSED, Errno::CONNRESET, Errno::HOSTUNREACH, Errno::ACCESS].map(is_own)
                == [false; 4]
        );
        assert!(is_without_processes("sh: 1: Cannot fork") && !is_without_processes("no fork in the road"));
    }

    /// Time passes on its own here, in one leap at the end of each pause, unless the test says how.
    #[tokio::test(start_paused = true)]
    async fn a_span_in_which_the_agent_stood_still_begins_anew() {
        let (begun, span) = (Instant::now(), Duration::from_secs(15));
        let watched = tokio::spawn(watch_for(span));
        tokio::time::sleep(Duration::from_secs(10)).await;
        tokio::time::advance(Duration::from_secs(25)).await;
        watched.await.expect("it ends");
        assert!(begun.elapsed() >= Duration::from_secs(50), "{:?}", begun.elapsed());
        let begun = Instant::now();
        watch_for(span).await;
        assert!(begun.elapsed() < span + ASLEEP);
    }

    /// The machine sleeps for an hour after ten seconds, and no clock but that on the wall shows it.
    #[tokio::test(start_paused = true)]
    async fn a_span_in_which_the_machine_slept_begins_anew() {
        let (begun, span, hour) = (Instant::now(), Duration::from_secs(15), Duration::from_secs(3_600));
        let slept = || if begun.elapsed() > Duration::from_secs(10) { hour } else { Duration::ZERO };
        watch_by(span, || SystemTime::UNIX_EPOCH + begun.elapsed() + slept()).await;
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
            let check = Check::read(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(check.to_string(), shown);
            assert_eq!(Check::read(shown), Ok(check));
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
            let error = Check::read(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
