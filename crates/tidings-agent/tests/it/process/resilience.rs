//! Tests that an agent keeps working, and still shuts down on request, when its environment misbehaves:
//! nothing reads its log, clients hog its resources, or its seeds do not respond.
//!
//! This file holds the helpers that the submodules share.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::harness::{Agent, HttpResponse};

mod container;
mod greedy_clients;
pub(crate) mod lookups_before_join;
mod nonblocking_logging;

/// The longest time that an agent may take to exit after SIGTERM, whatever state its environment is in.
const MAX_SHUTDOWN_TIME: Duration = Duration::from_secs(8);
/// The time to wait for an HTTP response before the agent counts as blocked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a script for [`Agent::start_via_shell`] that runs the shell commands in `setup` and then starts
/// the agent.
pub(crate) fn agent_launch_script(setup: &str) -> String {
    format!("{setup}; exec \"$0\" \"$@\"")
}

/// Sends a GET request for `path`. Returns `None` if the agent does not respond within [`RESPONSE_TIMEOUT`].
pub(crate) fn try_get(agent: &Agent, path: &str) -> Option<HttpResponse> {
    let mut stream = TcpStream::connect(agent.api_address).ok()?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", agent.api_address).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (headers, body) = response.split_once("\r\n\r\n")?;
    let status = headers.split(' ').nth(1)?.parse().ok()?;
    Some(HttpResponse { status, headers: headers.to_lowercase(), body: body.to_owned() })
}

/// Returns the current value of the agent's metric `name`.
pub(crate) fn metric_value(agent: &Agent, name: &str) -> f64 {
    let metrics = agent.request("GET", "/metrics", b"").body;
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap_or_else(|| panic!("no {name}: {metrics}"));
    value.trim().parse().expect("a number")
}

/// Sends SIGTERM, and asserts that the agent exits successfully within [`MAX_SHUTDOWN_TIME`].
pub(crate) fn assert_exits_on_sigterm(mut agent: Agent) {
    let started_at = Instant::now();
    agent.signal("TERM");
    assert!(agent.wait_for_exit().success());
    assert!(started_at.elapsed() < MAX_SHUTDOWN_TIME, "it took {:?}", started_at.elapsed());
}

/// Opens `count` TCP connections, and sends a GET request for `path` on each. Without a path, nothing is
/// sent.
pub(crate) fn open_connections(server: SocketAddr, count: usize, path: Option<&str>) -> Vec<TcpStream> {
    let open_connection = |_| {
        let mut stream = TcpStream::connect(server).expect("it listens");
        if let Some(path) = path {
            // The write may fail, because the agent may already have closed a connection that it rejected.
            let _ = write!(stream, "GET {path} HTTP/1.1\r\nHost: {server}\r\n\r\n");
        }
        stream
    };
    (0..count).map(open_connection).collect()
}
