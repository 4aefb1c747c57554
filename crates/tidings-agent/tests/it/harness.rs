//! The test harness: starts agent processes, runs `tidings` commands against them, and sends HTTP requests.
//!
//! Agents listen on loopback and are killed when their handle is dropped. Each test gets its own cluster
//! name, so tests can run in parallel.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, WaitId, WaitIdOptions, getrlimit, setrlimit, waitid};
use serde_json::Value;

use process::{Process, captured_stderr, isolated_command};
use wait::poll_until_ok;

pub(crate) mod process;
#[cfg_attr(not(feature = "consul"), allow(dead_code, reason = "only the Consul tests read requests"))]
pub(crate) mod stub_server;
pub(crate) mod wait;

/// A running `tidings agent` process, which is killed when this handle is dropped.
pub(crate) struct Agent {
    process: Process,
    pub(crate) name: String,
    pub(crate) gossip_address: SocketAddr,
    /// The TCP address of the HTTP API. The port is 0 if the API is served only on a Unix socket.
    pub(crate) api_address: SocketAddr,
    /// The API's endpoint in the form that `--api` accepts: `IP:PORT` or `unix:PATH`.
    pub(crate) api_endpoint: String,
    /// The address of the DNS server, or `None` if the agent does not serve DNS.
    pub(crate) dns_address: Option<SocketAddr>,
    /// The address of the Consul-compatible API, or `None` if the agent does not serve that API.
    pub(crate) consul_address: Option<SocketAddr>,
}

/// The exit code and output of a finished command.
pub(crate) struct CommandOutput {
    /// The exit code, or `None` if a signal killed the command.
    pub(crate) exit_code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A complete HTTP response.
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// The status line and the header lines, in lower case. Each line ends with CRLF.
    pub(crate) headers: String,
    pub(crate) body: String,
}

/// Returns a `tidings` command that inherits no `TIDINGS_` variables and uses this test's cluster name.
pub(crate) fn tidings_command() -> Command {
    let mut command = command_with_default_signals(env!("CARGO_BIN_EXE_tidings"));
    apply_test_defaults(&mut command);
    command
}

/// Returns a command that runs `program` with the default handling of SIGHUP and SIGINT.
///
/// The test process ignores these signals if it runs in the background or under `nohup`, and a child would
/// inherit that.
fn command_with_default_signals(program: &str) -> Command {
    if read_signal_mask("self", "SigIgn") & 0b11 == 0 {
        return isolated_command(program);
    }
    let mut command = isolated_command("env");
    command.args(["--default-signal=HUP,INT", program]);
    command
}

/// Closes the command's stdin, limits its log to warnings, and gives it a cluster name that is unique to this
/// test.
///
/// The cluster name makes agents of different tests ignore each other when they meet at a reused port.
fn apply_test_defaults(command: &mut Command) {
    // Each test has its own thread. With `--test-threads=1` they may share one, but then a test's agents are
    // gone before the next test starts.
    let cluster = format!("test {} {:?}", std::process::id(), std::thread::current().id());
    command.env("TIDINGS_CLUSTER", cluster).env("TIDINGS_LOG", "warn").stdin(Stdio::null());
}

/// Raises the test process's limit on open files to the default of Linux. macOS allows only 256 by default,
/// and some tests open more connections than that.
fn ensure_enough_file_descriptors() {
    const MIN_OPEN_FILES: u64 = 1_024;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < MIN_OPEN_FILES) {
        // If the hard limit is too low, most tests can still pass.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(MIN_OPEN_FILES), ..limit });
    }
}

/// Returns a signal mask, such as `SigIgn`, from `/proc/PID/status`. Returns 0 on systems without that file.
fn read_signal_mask(pid: &str, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let hex_mask = status.lines().find_map(|line| line.strip_prefix(field));
    hex_mask.map_or(0, |hex_mask| {
        u64::from_str_radix(hex_mask.trim_start_matches(':').trim(), 16).expect("a hexadecimal mask")
    })
}

/// Runs a `tidings` command and waits for it to exit.
pub(crate) fn run_tidings(args: &[&str]) -> CommandOutput {
    tidings_command().args(args).output().expect("the binary runs").into()
}

/// The flags that an agent gets unless the test overrides them: free loopback ports and a short gossip
/// interval.
const DEFAULT_AGENT_FLAGS: [&str; 6] =
    ["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--interval", "100ms"];

/// Returns `args`, preceded by each of the [`DEFAULT_AGENT_FLAGS`] that `args` does not set. Unless `args` may say
/// otherwise, the agent also does without a data directory and a key.
fn with_default_flags<'a>(args: &[&'a str]) -> Vec<&'a str> {
    let lacks =
        |flags: &[&str]| !args.iter().any(|arg| flags.iter().any(|flag| arg.split('=').next() == Some(flag)));
    let mut flags: Vec<_> =
        DEFAULT_AGENT_FLAGS.chunks(2).filter(|flag| lacks(&flag[..1])).flatten().copied().collect();
    if lacks(&["--data-dir", "--config"]) {
        flags.extend(["--data-dir", "off"]);
    }
    if lacks(&["--key-file", "--encryption", "--config"]) {
        flags.extend(["--encryption", "off"]);
    }
    [&flags, args].concat()
}

/// Runs an agent that is expected to exit during startup, and returns its output.
pub(crate) fn run_failing_agent(args: &[&str]) -> CommandOutput {
    run_tidings(&[&["agent"][..], &with_default_flags(args)].concat())
}

impl Agent {
    /// Starts an agent and waits until it has printed the JSON line that announces that it is ready.
    pub(crate) fn start(name: &str, args: &[&str]) -> Self {
        let mut command = tidings_command();
        command.stderr(captured_stderr());
        Self::spawn_with_default_flags(command, name, args)
    }

    /// Starts an agent that writes its stderr, including the debug log and any final error, to `log_path`.
    pub(crate) fn start_with_log_file(name: &str, args: &[&str], log_path: &Path) -> Self {
        let log_file = File::create(log_path).expect("the file is written");
        let mut command = tidings_command();
        command.env("TIDINGS_LOG", "tidings=debug").stderr(log_file);
        Self::spawn_with_default_flags(command, name, args)
    }

    /// Starts an agent that serves HTTP at `api` and gossips at the default interval.
    pub(crate) fn start_with_api_address(name: &str, api: &str) -> Self {
        let mut command = tidings_command();
        command
            .args(["agent", "--name", name, "--listen", "127.0.0.1:0", "--api", api, "--data-dir", "off"])
            .stderr(captured_stderr());
        Self::spawn(name, command)
    }

    fn spawn_with_default_flags(mut command: Command, name: &str, args: &[&str]) -> Self {
        command.args(["agent", "--name", name]).args(with_default_flags(args));
        Self::spawn(name, command)
    }

    /// Starts an agent through a shell script, which must end with `exec "$0" "$@"`.
    pub(crate) fn start_via_shell(script: &str, name: &str, args: &[&str]) -> Self {
        let mut command = command_with_default_signals("sh");
        command.args(["-c", script, env!("CARGO_BIN_EXE_tidings")]).stderr(captured_stderr());
        apply_test_defaults(&mut command);
        Self::spawn_with_default_flags(command, name, args)
    }

    /// Starts an agent through a shell script with a configuration file, without the [`DEFAULT_AGENT_FLAGS`].
    pub(crate) fn start_with_config_file(script: &str, name: &str, config_path: &str) -> Self {
        let mut command = command_with_default_signals("sh");
        command.args([
            "-c",
            script,
            env!("CARGO_BIN_EXE_tidings"),
            "agent",
            "--name",
            name,
            "--config",
            config_path,
        ]);
        apply_test_defaults(command.stderr(captured_stderr()));
        Self::spawn(name, command)
    }

    /// Spawns `command` and reads the agent's addresses from the JSON ready line on its stdout.
    pub(crate) fn spawn(name: &str, mut command: Command) -> Self {
        ensure_enough_file_descriptors();
        let process = Process::spawn_reading(&mut command);
        let ready = process.next_json();
        assert_eq!(ready["ready"], true);
        assert_eq!(ready["name"], name);
        let parse_address = |field: &str| ready[field].as_str().expect(field).parse().expect("an address");
        let [dns, consul] = ["dns", "consul"]
            .map(|field| ready[field].as_str().map(|address| address.parse().expect("an address")));
        let api_endpoint = ready["api"].as_str().expect("an API endpoint").to_owned();
        let api =
            if api_endpoint.starts_with("unix:") { ([127, 0, 0, 1], 0).into() } else { parse_address("api") };
        Self {
            process,
            name: name.to_owned(),
            gossip_address: parse_address("gossip"),
            api_address: api,
            api_endpoint,
            dns_address: dns,
            consul_address: consul,
        }
    }

    /// Starts an agent with `seed` as its seed node.
    pub(crate) fn start_with_seed(name: &str, seed: &Self, args: &[&str]) -> Self {
        let seed = seed.gossip_address.to_string();
        Self::start(name, &[&["--seed", &seed], args].concat())
    }

    /// Runs a `tidings` command against this agent's API.
    pub(crate) fn run_cli(&self, args: &[&str]) -> CommandOutput {
        tidings_command()
            .args(args)
            .args(["--api", &self.api_endpoint])
            .output()
            .expect("the binary runs")
            .into()
    }

    /// Runs a command against this agent, asserts that it succeeds, and returns its stdout.
    pub(crate) fn run_cli_ok(&self, args: &[&str]) -> String {
        let output = self.run_cli(args);
        assert_eq!(output.exit_code, Some(0), "{args:?} of {}: {}", self.name, output.stderr);
        output.stdout
    }

    /// Runs a command against this agent with `-o json`, asserts that it succeeds, and parses its stdout.
    pub(crate) fn run_cli_json(&self, args: &[&str]) -> Value {
        let stdout = self.run_cli_ok(&[args, &["-o", "json"]].concat());
        serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{args:?}: {error}: {stdout}"))
    }

    /// Returns the entry for the node `name` in this agent's member list.
    pub(crate) fn member(&self, name: &str) -> Value {
        let members = self.run_cli_json(&["members"]);
        let mut members = members.as_array().expect("an array").iter();
        members.find(|member| member["name"] == name).unwrap_or_else(|| panic!("no member {name}")).clone()
    }

    /// Waits until this agent has a key, given as `OWNER/KEY` or `OWNER/KEY=VALUE`.
    pub(crate) fn wait_for_key(&self, key: &str) {
        self.run_cli_ok(&["wait", "--key", key]);
    }

    /// Waits until this agent counts exactly `count` live members.
    pub(crate) fn wait_for_live_members(&self, count: usize) {
        self.run_cli_ok(&["wait", "--members", &count.to_string()]);
    }

    /// Sends the agent a signal, given by its name, for example `HUP`.
    pub(crate) fn signal(&self, signal_name: &str) {
        Self::signal_all(std::slice::from_ref(self), signal_name);
    }

    /// Sends all `agents` a signal at practically the same moment.
    pub(crate) fn signal_all(agents: &[Self], signal_name: &str) {
        let pids = agents.iter().map(|agent| agent.process.child.id().to_string());
        let status = Command::new("kill").args(["-s", signal_name]).args(pids).status().expect("kill runs");
        assert!(status.success());
        // On a busy machine, an agent can still answer a peer after `kill` has returned.
        for agent in agents.iter().filter(|_| signal_name == "STOP") {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(Pid::from_child(&agent.process.child)), options)
                .expect("the agent is a child");
        }
    }

    /// Sets the running agent's soft limit on file descriptors, and returns the previous limit.
    #[cfg(target_os = "linux")]
    pub(crate) fn set_open_file_limit(&self, max_files: u64) -> u64 {
        use rustix::process::prlimit;
        let limit = Rlimit { current: Some(max_files), ..getrlimit(Resource::Nofile) };
        let previous_limit = prlimit(Some(Pid::from_child(&self.process.child)), Resource::Nofile, limit);
        previous_limit.expect("the agent runs").current.expect("there is a limit")
    }

    /// Returns one of the agent's signal masks from `/proc`, for example `SigIgn`.
    pub(crate) fn signal_mask(&self, field: &str) -> u64 {
        read_signal_mask(&self.process.child.id().to_string(), field)
    }

    /// Waits up to a minute for the agent to exit, and returns its exit status.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        poll_until_ok(Duration::from_secs(60), || {
            let status = self.process.child.try_wait().expect("the agent is a child");
            status.ok_or_else(|| format!("{} goes on", self.name))
        })
    }

    /// Sends an HTTP request to this agent's API and returns the response.
    pub(crate) fn request(&self, method: &str, path: &str, body: &[u8]) -> HttpResponse {
        let host = format!("Host: {}", self.api_address);
        http_request(self.api_address, &format!("{method} {path} HTTP/1.1"), &[&host], body)
    }

    /// Sends a GET request for `path`, asserts status 200, and parses the body as JSON.
    pub(crate) fn get_json(&self, path: &str) -> Value {
        let response = self.request("GET", path, b"");
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        response.json()
    }

    /// Polls `path` until its JSON body satisfies `condition`, and returns that body. Panics after 20
    /// seconds.
    pub(crate) fn poll_json_until(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        poll_until_ok(Duration::from_secs(20), || {
            let body = self.get_json(path);
            if condition(&body) { Ok(body) } else { Err(format!("{path} of {} is still {body}", self.name)) }
        })
    }
}

/// Waits until the log file contains all `expected_texts`, and returns the whole log. Panics after 20
/// seconds.
pub(crate) fn wait_for_log(log_path: &Path, expected_texts: &[&str]) -> String {
    poll_until_ok(Duration::from_secs(20), || {
        let log = std::fs::read_to_string(log_path).expect("there is a log");
        let Some(missing) = expected_texts.iter().find(|text| !log.contains(**text)) else { return Ok(log) };
        Err(format!("{missing:?} is not in the log: {log}"))
    })
}

/// Returns a free loopback address for a process that starts later.
///
/// The port is below the ephemeral range, so the kernel will not assign it to another socket in the meantime.
pub(crate) fn reserve_address() -> SocketAddr {
    static NEXT_PORT_OFFSET: AtomicU32 = AtomicU32::new(0);
    loop {
        let offset = std::process::id()
            .wrapping_mul(101)
            .wrapping_add(NEXT_PORT_OFFSET.fetch_add(1, Ordering::Relaxed));
        let port = 20_000 + u16::try_from(offset % 10_000).expect("the offset is below 10,000");
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let to_text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            exit_code: output.status.code(),
            stdout: to_text(&output.stdout),
            stderr: to_text(&output.stderr),
        }
    }
}

impl CommandOutput {
    /// Asserts that the command exited with `exit_code`, and printed an error with `expected_message` and a
    /// `fix:` line.
    #[track_caller]
    pub(crate) fn assert_failed(&self, exit_code: i32, expected_message: &str) {
        assert_eq!(self.exit_code, Some(exit_code), "{}", self.stderr);
        assert!(self.stderr.starts_with("error: ") || self.stderr.contains("\nerror: "), "{}", self.stderr);
        assert!(
            self.stderr.contains(expected_message),
            "{:?} does not say {expected_message:?}",
            self.stderr
        );
        // Usage errors (exit code 2) may come from clap, which prints no `fix:` line.
        assert!(exit_code == 2 || self.stderr.contains("\nfix: "), "{}", self.stderr);
    }
}

impl HttpResponse {
    /// Parses the body as JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }

    /// Asserts that this is an `application/problem+json` response with the given status and problem type.
    #[track_caller]
    pub(crate) fn assert_problem_json(&self, status: u16, kind: &str) {
        assert_eq!(self.status, status, "{}", self.body);
        assert!(self.headers.contains("content-type: application/problem+json\r\n"), "{}", self.headers);
        let body = self.json();
        assert_eq!(body["type"], format!("urn:tidings:problem:{kind}"));
        assert_eq!(body["status"], status);
        for field in ["title", "detail", "fix"] {
            assert!(body[field].as_str().is_some_and(|text| !text.is_empty()), "{field} in {body}");
        }
    }
}

/// Sends one HTTP request on a new connection, and reads the response until the server closes the connection.
pub(crate) fn http_request(
    server: SocketAddr,
    request_line: &str,
    headers: &[&str],
    body: &[u8],
) -> HttpResponse {
    let mut stream = TcpStream::connect(server).expect("the agent listens");
    let mut request_head =
        format!("{request_line}\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    for header in headers {
        request_head.push_str(header);
        request_head.push_str("\r\n");
    }
    request_head.push_str("\r\n");
    stream.write_all(request_head.as_bytes()).and_then(|()| stream.write_all(body)).expect("the agent reads");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the agent answers");
    let response = String::from_utf8(response).expect("an answer is text");
    let (head, body) = response.split_once("\r\n\r\n").expect("headers and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    HttpResponse { status, headers: format!("{}\r\n", head.to_lowercase()), body: body.to_owned() }
}
