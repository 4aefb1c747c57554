//! Tests that endless input, huge counts and huge durations get a quick error that states the limit.

use std::fs::{self, File};
use std::thread;

use tempfile::TempDir;

use crate::harness::process::isolated_command;
use crate::harness::{Agent, CommandOutput};

/// Runs `tidings` in 1 GB of address space, with endless zeros on stdin.
fn run_with_endless_input(args: &str) -> CommandOutput {
    let mut command = isolated_command("sh");
    command.args(["-c", "ulimit -v 1000000; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_tidings")]);
    command.args(args.split(' ')).stdin(File::open("/dev/zero").unwrap()).output().unwrap().into()
}

#[test]
fn every_file_and_stdin_has_a_limit() {
    let agent = Agent::start("a", &[]);
    let dir = TempDir::new().unwrap();
    let dir_name = dir.path().display();
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(dir.path().join("cert"), identity.cert.pem()).unwrap();
    std::os::unix::fs::symlink("/dev/zero", dir.path().join("web.json")).unwrap();
    let start = "agent --name b --listen 127.0.0.1:0 --api 127.0.0.1:0 --encryption off";
    let api = format!("--api {}", agent.api_endpoint);
    for (args, exit_code, limit) in [
        (format!("{start} --config /dev/zero"), 2, "16 MiB"),
        (start.replace("--encryption off", "--key-file /dev/zero"), 1, "65536 bytes"),
        (format!("{start} --api-token-file /dev/zero"), 1, "16 MiB"),
        (format!("{start} --api-cert /dev/zero --api-key /dev/zero"), 1, "16 MiB"),
        (format!("{start} --api-cert {dir_name}/cert --api-key /dev/zero"), 1, "16 MiB"),
        #[cfg(feature = "consul")]
        (format!("{start} --consul 127.0.0.1:0 --consul-config-dir {dir_name}"), 2, "16 MiB"),
        (format!("{start} --ready-alone-after 500000000000y"), 2, "10000 years"),
        (format!("members {api} --api-token-file /dev/zero"), 5, "16 MiB"),
        (format!("members {api} --api-ca /dev/zero"), 3, "16 MiB"),
        (format!("keyring install /dev/zero {api}"), 2, "16 MiB"),
        (format!("keyring use /dev/stdin {api}"), 2, "16 MiB"),
        (format!("set a - {api}"), 1, "65536 bytes"),
        (format!("trace a - {api}"), 1, "65536 bytes"),
        (format!("query a - {api}"), 1, "65536 bytes"),
        (format!("publish a {api}"), 1, "65536 bytes"),
        (format!("publish a --lines {api}"), 1, "65536 bytes"),
        (format!("wait --ready --timeout 500000000000y {api}"), 2, "10000 years"),
        #[cfg(feature = "sim")]
        ("sim run /dev/zero".to_owned(), 2, "16 MiB"),
        #[cfg(feature = "sim")]
        ("sim replay /dev/zero".to_owned(), 2, "16 MiB"),
        #[cfg(feature = "sim")]
        ("sim lab spread --nodes 10 --runs 4000000000".to_owned(), 2, "1000000"),
    ] {
        let output = run_with_endless_input(&args);
        assert!(
            output.exit_code == Some(exit_code) && output.stderr.contains(limit),
            "{args}: {}",
            output.stderr
        );
    }
}

#[test]
fn an_error_names_the_limit_that_was_exceeded() {
    let agent = Agent::start("a", &[]);
    let huge = "x".repeat(70_000);
    agent
        .run_cli(&["publish", &huge[..129], "m"])
        .assert_failed(1, "fix: use a topic name of 1 to 128 bytes");
    agent.run_cli(&["maintenance", "on", "--reason", &huge]).assert_failed(1, "at most 1024 bytes");
    agent.run_cli(&["get", &huge]).assert_failed(1, "an argument is too long");
}

#[test]
fn the_seventeenth_open_query_is_told_the_limit() {
    let agent = Agent::start("a", &[]);
    // This subscriber never answers, so every query stays open.
    let path = "/v1/topics/t?answer=true";
    let streams = crate::process::resilience::open_connections(agent.api_address, 1, Some(path));
    streams[0].peek(&mut [0]).unwrap();
    let refused: Vec<_> = thread::scope(|scope| {
        let send_query = || agent.request("POST", "/v1/topics/t/query?wait=6s", b"");
        let queries: Vec<_> = (0..17).map(|_| scope.spawn(send_query)).collect();
        queries
            .into_iter()
            .map(|query| query.join().unwrap())
            .filter(|response| response.status != 200)
            .collect()
    });
    assert_eq!(refused.len(), 1);
    refused[0].assert_problem_json(429, "too-fast");
    assert!(refused[0].body.contains("already has 16 open queries"), "{}", refused[0].body);
    assert!(refused[0].headers.contains("retry-after: 1\r\n"), "{}", refused[0].headers);
}

#[test]
fn toml_with_millions_of_items_is_refused_before_it_exhausts_memory() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("large.toml");
    for item in ["1,", "\n", "{a.b=1},"] {
        fs::write(&path, format!("seed = [{}]", item.repeat(14_000_000 / item.len()))).unwrap();
        run_with_endless_input(&format!("config show --config {}", path.display()))
            .assert_failed(2, "TOML tokens");
    }
}
