//! Clients take all that they can get.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{after, ask, connect, end, figure};
use crate::harness::Agent;

#[cfg(target_os = "linux")]
mod memory;

#[test]
fn clients_leave_descriptors_to_others() {
    let agent = Agent::start_by(&after("ulimit -n 96"), "a", &[]);
    for path in [Some("/v1/events"), None, Some("/livez"), Some("/v1/kv/@self/none?wait=1m")] {
        let clients = connect(agent.api, 150, path);
        for probe in ["/livez", "/readyz"] {
            let answer =
                ask(&agent, probe).unwrap_or_else(|| panic!("{probe} is mute: 150 ask for {path:?}"));
            assert_eq!(answer.status, 200, "{}", answer.body);
        }
        let open = figure(&agent, "process_open_fds");
        assert!(open < 80.0, "{open} of 96 are in use: 150 ask for {path:?}");
        drop(clients);
    }
    end(agent);
}

/// Waits until the agent answers on one of `streams`.
fn first_readable(streams: &[TcpStream]) -> &TcpStream {
    let mut polled: Vec<_> = streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect();
    poll(&mut polled, Some(&Timespec { tv_sec: 45, tv_nsec: 0 })).expect("the sockets are open");
    &streams[polled.iter().position(|one| !one.revents().is_empty()).expect("the agent answers in time")]
}

/// With 64 open files, 35 busy connections leave only the spare ones for probes.
#[test]
fn clients_that_send_half_a_body_give_way() {
    let args: &[&str] = if cfg!(feature = "consul") { &["--consul", "127.0.0.1:0"] } else { &[] };
    let agent = Agent::start_by(&after("ulimit -n 64"), "a", args);
    let consul = agent.consul.map(|address| (address, "/v1/agent/service/register"));
    for (address, path) in
        [(agent.api, "/v1/kv/@self/k"), (agent.api, "/v1/services/web/1")].into_iter().chain(consul)
    {
        let stall = |_| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            write!(stream, "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8\r\n\r\nhalf")
                .expect("it reads");
            stream
        };
        let stalled: Vec<_> = (0..35).map(stall).collect();
        let mut answer = String::new();
        first_readable(&stalled).read_to_string(&mut answer).expect("the agent closes the connection");
        assert!(answer.starts_with("HTTP/1.1 408 ") && answer.contains("too-slow"), "{path}: {answer}");
        assert_eq!(ask(&agent, "/v1/status").expect("an answer").status, 200);
        for mut stream in stalled {
            // Wait until the agent has freed the connection. It may have been reset.
            let _ = stream.shutdown(Shutdown::Write);
            let _ = stream.read_to_end(&mut Vec::new());
        }
    }
    agent.http("GET", "/v1/kv/@self/k", b"").is_problem(404, "no-such-key");
}
