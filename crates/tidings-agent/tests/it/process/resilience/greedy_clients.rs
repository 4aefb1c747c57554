//! Tests that greedy or stalled HTTP clients cannot use up the agent's file descriptors.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{agent_launch_script, assert_exits_on_sigterm, metric_value, open_connections, try_get};
use crate::harness::Agent;

#[cfg(target_os = "linux")]
mod memory_bounds;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn clients_cannot_exhaust_file_descriptors() {
    let agent = Agent::start_via_shell(&agent_launch_script("ulimit -n 96"), "a", &[]);
    for path in [Some("/v1/events"), None, Some("/livez"), Some("/v1/kv/@self/none?wait=1m")] {
        let clients = open_connections(agent.api_address, 150, path);
        for probe in ["/livez", "/readyz"] {
            let response =
                try_get(&agent, probe).unwrap_or_else(|| panic!("{probe} is mute: 150 ask for {path:?}"));
            assert_eq!(response.status, 200, "{}", response.body);
        }
        let open_fds = metric_value(&agent, "process_open_fds");
        assert!(open_fds < 80.0, "{open_fds} of 96 are in use: 150 ask for {path:?}");
        drop(clients);
    }
    assert_exits_on_sigterm(agent);
}

/// Waits until the agent responds on one of `streams`, and returns that stream.
fn wait_for_readable_stream(streams: &[TcpStream]) -> &TcpStream {
    let mut poll_fds: Vec<_> = streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect();
    poll(&mut poll_fds, Some(&Timespec { tv_sec: 45, tv_nsec: 0 })).expect("the sockets are open");
    &streams[poll_fds
        .iter()
        .position(|poll_fd| !poll_fd.revents().is_empty())
        .expect("the agent answers in time")]
}

/// Opens 35 connections that each send half of a request body, and expects status 408. With the agent limited
/// to 64 file descriptors, these use all its connection slots except those reserved for health probes.
#[test]
fn request_with_a_stalled_body_times_out_with_408() {
    let args: &[&str] = if cfg!(feature = "consul") { &["--consul", "127.0.0.1:0"] } else { &[] };
    let agent = Agent::start_via_shell(&agent_launch_script("ulimit -n 64"), "a", args);
    let consul_target = agent.consul_address.map(|address| (address, "/v1/agent/service/register"));
    for (address, path) in [(agent.api_address, "/v1/kv/@self/k"), (agent.api_address, "/v1/services/web/1")]
        .into_iter()
        .chain(consul_target)
    {
        let send_half_a_body = |_| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            write!(stream, "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8\r\n\r\nhalf")
                .expect("it reads");
            stream
        };
        let stalled_streams: Vec<_> = (0..35).map(send_half_a_body).collect();
        let mut response = String::new();
        wait_for_readable_stream(&stalled_streams)
            .read_to_string(&mut response)
            .expect("the agent closes the connection");
        assert!(response.starts_with("HTTP/1.1 408 ") && response.contains("too-slow"), "{path}: {response}");
        assert_eq!(try_get(&agent, "/v1/status").expect("an answer").status, 200);
        for mut stream in stalled_streams {
            // Wait until the agent has freed the connection. It may have been reset.
            let _ = stream.shutdown(Shutdown::Write);
            let _ = stream.read_to_end(&mut Vec::new());
        }
    }
    agent.request("GET", "/v1/kv/@self/k", b"").assert_problem_json(404, "no-such-key");
}
