//! What a reload that changes access does to the requests that are open.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use super::*;
use crate::harness::process::{OUTPUT_TIMEOUT, Process};
use crate::harness::wait::wait_until;
use crate::harness::{CommandOutput, tidings_command};

const OLD_TOKEN: &str = "the-old-token-0123456789";
const NEW_TOKEN: &str = "the-new-token-0123456789";
const LONG_POLL: &str = "/v1/kv/@self/secret?wait=10m";

/// An agent whose access is changed through its Unix socket.
struct GuardedAgent {
    agent: Agent,
    dir: TempDir,
}

impl GuardedAgent {
    fn start(settings: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let tokens = write_file(&dir, "tokens", &format!("{OLD_TOKEN}\n{NEW_TOKEN}"));
        let config = write_file(&dir, "agent.toml", settings);
        let api = format!("127.0.0.1:0,unix:{}/api.sock", dir.path().display());
        let mut args =
            vec!["--api-token-file", &tokens, "--config", &config, "--api", &api, "--encryption", "off"];
        if cfg!(feature = "consul") {
            args.extend(["--consul", "127.0.0.1:0"]);
        }
        let guarded = Self { agent: Agent::start("ann", &args), dir };
        guarded.run_ok(&["wait", "--ready"]);
        guarded
    }

    fn run_ok(&self, args: &[&str]) {
        let api = format!("unix:{}/api.sock", self.dir.path().display());
        let output = run_tidings(&[args, &["--api", &api]].concat());
        assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    }

    fn reload_with(&self, file: &str, text: &str) {
        write_file(&self.dir, file, text);
        self.run_ok(&["reload"]);
    }

    fn get(&self, path: &str, token: &str) -> OpenRequest {
        OpenRequest::over_tcp(self.agent.api_address, path, token)
    }

    fn stream_over_unix_socket(&self) -> OpenRequest {
        let socket = UnixStream::connect(self.dir.path().join("api.sock")).unwrap();
        socket.set_read_timeout(Some(OUTPUT_TIMEOUT)).unwrap();
        OpenRequest::send(socket, "/v1/events", OLD_TOKEN).started()
    }

    /// Waits until the agent has `count` streams and blocking queries.
    fn wait_for_readers(&self, count: usize) {
        let line = format!("\ntidings_event_readers {count}\n");
        wait_until(&line, || self.get("/metrics", NEW_TOKEN).rest().contains(&line));
    }

    fn write_secrets(&self) {
        self.run_ok(&["set", "secret", "s3cret"]);
        self.run_ok(&["publish", "news", "s3cret"]);
        self.run_ok(&["service", "register", "s3cret", "--address", ":80"]);
    }
}

struct OpenRequest(BufReader<Box<dyn Read>>);

impl OpenRequest {
    fn over_tcp(address: SocketAddr, path: &str, token: &str) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(OUTPUT_TIMEOUT)).unwrap();
        Self::send(socket, path, token)
    }

    fn send(mut socket: impl Read + Write + 'static, path: &str, token: &str) -> Self {
        let head = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        Self(BufReader::new(Box::new(socket)))
    }

    fn started(mut self) -> Self {
        self.read_through("200 OK");
        self
    }

    #[track_caller]
    fn read_through(&mut self, text: &str) {
        assert!(self.0.by_ref().lines().any(|line| line.unwrap().contains(text)), "ended before {text}");
    }

    /// Reads to the end of the response, which must not contain the secret.
    #[track_caller]
    fn rest(self) -> String {
        let mut text = String::new();
        for line in self.0.lines() {
            text += &(line.unwrap() + "\n");
            assert!(!text.contains("s3cret"), "{text}");
        }
        text
    }
}

#[test]
fn removing_a_token_ends_its_reads_and_no_others() {
    let ann = GuardedAgent::start("api_token_for = 'all'");
    let open_reads = |token| {
        let mut reads = vec![
            (ann.get("/v1/events", token).started(), ""),
            (ann.get("/v1/topics/news", token).started(), ""),
            (ann.get(LONG_POLL, token), "problem:wrong-token"),
        ];
        if let Some(consul) = ann.agent.consul_address {
            let path = "/v1/catalog/service/s3cret";
            let response = OpenRequest::over_tcp(consul, path, token).rest();
            let index = response.lines().find_map(|line| line.strip_prefix("x-consul-index: ")).unwrap();
            reads.push((
                OpenRequest::over_tcp(consul, &format!("{path}?index={index}"), token),
                "403 Forbidden",
            ));
        }
        reads
    };
    let revoked = open_reads(OLD_TOKEN);
    let mut kept = open_reads(NEW_TOKEN);
    kept.push((ann.stream_over_unix_socket(), ""));
    ann.wait_for_readers(revoked.len() + kept.len());

    ann.reload_with("tokens", NEW_TOKEN);
    ann.write_secrets();
    for (read, refusal) in revoked {
        let response = read.rest();
        assert!(response.contains(refusal), "{response}");
    }
    for (mut read, _) in kept {
        read.read_through("s3cret");
    }
}

#[test]
fn open_reads_end_once_reads_need_a_token() {
    let ann = GuardedAgent::start("api_token_for = 'writes'");
    let mut stream = ann.get("/v1/events", OLD_TOKEN).started();
    ann.reload_with("tokens", NEW_TOKEN);
    ann.run_ok(&["set", "color", "green"]);
    stream.read_through("green");

    ann.reload_with("agent.toml", "api_token_for = 'all'");
    ann.write_secrets();
    stream.rest();
}

#[test]
fn plain_http_reads_end_once_the_agent_requires_https() {
    let ann = GuardedAgent::start("");
    let stream = ann.get("/v1/events", NEW_TOKEN).started();
    let long_poll = ann.get(LONG_POLL, NEW_TOKEN);
    let mut local_stream = ann.stream_over_unix_socket();
    ann.wait_for_readers(3);

    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let cert = write_file(&ann.dir, "cert.pem", &identity.cert.pem());
    let key = write_file(&ann.dir, "key.pem", &identity.signing_key.serialize_pem());
    ann.reload_with("agent.toml", &format!("api_cert = '{cert}'\napi_key = '{key}'"));
    ann.write_secrets();
    stream.rest();
    assert!(long_poll.rest().contains("this agent requires HTTPS"));
    local_stream.read_through("s3cret");
}

#[test]
fn write_in_progress_outlasts_its_token() {
    let ann = GuardedAgent::start("api_token_for = 'all'");
    let mut socket = TcpStream::connect(ann.agent.api_address).unwrap();
    let head = format!(
        "PUT /v1/kv/@self/color HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {OLD_TOKEN}\r\n\
         Expect: 100-continue\r\nContent-Length: 5\r\nConnection: close\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).unwrap();
    let mut response = OpenRequest(BufReader::new(Box::new(socket.try_clone().unwrap())));
    response.read_through("100 Continue");
    ann.reload_with("tokens", NEW_TOKEN);
    socket.write_all(b"green").unwrap();
    response.read_through("200 OK");
}

#[test]
fn watch_commands_follow_a_token_rotation_or_fail() {
    let ann = GuardedAgent::start("api_token_for = 'all'");
    let commands: [&[&str]; 5] = [
        &["watch"],
        &["watch", "--exec", "cat; echo"],
        &["subscribe", "news"],
        &["services", "--watch"],
        &["shared", "watch", "", "-o", "json"],
    ];
    let start_all = |token_file: String| {
        commands.map(|args| {
            let mut command = tidings_command();
            command.args(args).args(["--api", &ann.agent.api_endpoint, "--api-token-file", &token_file]);
            Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
        })
    };
    let outdated = start_all(write_file(&ann.dir, "outdated", OLD_TOKEN));
    let rotated = start_all(write_file(&ann.dir, "rotated", OLD_TOKEN)).map(Process::read_stdout);
    ann.wait_for_readers(2 * commands.len());

    write_file(&ann.dir, "rotated", NEW_TOKEN);
    ann.reload_with("tokens", NEW_TOKEN);
    ann.write_secrets();
    ann.run_ok(&["shared", "set", "secret", "s3cret"]);
    for watch in rotated {
        assert!(watch.lines().any(|line| line.contains("s3cret")));
    }
    for mut watch in outdated {
        wait_until("the watch exits", || watch.child.try_wait().unwrap().is_some());
        let output = CommandOutput::from(watch.wait_with_output());
        output.assert_failed(5, "the API token is not valid");
        assert!(!output.stdout.contains("s3cret"), "{}", output.stdout);
    }
}
