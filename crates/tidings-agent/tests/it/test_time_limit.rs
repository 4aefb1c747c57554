//! Tests `.cargo/test-time-limit`, the Cargo runner that gives every test a time limit.

use std::env;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{Agent, CommandOutput};

const RUNNER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/test-time-limit");
const TEST_BINARY_NAME: &str = "it-0123456789abcdef";

fn runner_command(program: &Path) -> Command {
    let mut command = Command::new(RUNNER);
    command.arg(program).env("TEST_TIME_LIMIT", "1");
    command
}

/// Runs `script` in a shell whose executable has the given `name`. Also returns the runner's process ID.
fn run_script_as(name: &str, script: &str) -> (CommandOutput, u32) {
    let dir = tempfile::tempdir().expect("a directory");
    let program = dir.path().join(name);
    symlink("/bin/sh", &program).expect("a link");
    let mut command = runner_command(&program);
    command.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let runner = command.spawn().expect("the runner starts");
    let runner_id = runner.id();
    (runner.wait_with_output().expect("the runner ends").into(), runner_id)
}

/// Runs itself again, and hangs in that second run.
#[test]
fn hanging_test_is_named_and_its_agent_is_killed() {
    const NAME: &str = "test_time_limit::hanging_test_is_named_and_its_agent_is_killed";
    if env::var_os("HANG").is_some() {
        let _agent = Agent::start("a", &[]);
        loop {
            std::thread::park();
        }
    }
    let mut command = runner_command(&env::current_exe().expect("this test is a program"));
    command.args(["--exact", NAME, "--test-threads=1"]).env("HANG", "1");
    // The agent inherits stderr, so this returns only once the agent is gone.
    let output = CommandOutput::from(command.output().expect("the runner starts"));
    assert_eq!(output.exit_code, Some(101));
    assert!(output.stderr.ends_with(&format!("Unfinished tests:\n    {NAME}\n")), "{}", output.stderr);
}

/// Imitates libtest with several threads, which takes a minute to print these lines.
#[test]
fn slow_test_that_finished_is_not_named_and_other_output_is_not_progress() {
    let script = "printf 'test slow has been running for over 60 seconds\n\
        test hung has been running for over 60 seconds\ntest slow ... ok\n'
        while sleep 0.1; do echo still waiting; done";
    let (output, _) = run_script_as(TEST_BINARY_NAME, script);
    assert_eq!(output.exit_code, Some(101));
    assert!(output.stderr.ends_with("Unfinished tests:\n    hung\n"), "{}", output.stderr);
}

#[test]
fn test_binary_keeps_its_output_and_exit_code() {
    let (output, _) = run_script_as(TEST_BINARY_NAME, "echo out; echo err >&2; exit 7");
    assert_eq!(output.exit_code, Some(7));
    assert_eq!([output.stdout, output.stderr], ["out\n", "err\n"]);
}

#[test]
fn other_programs_replace_the_runner() {
    for name in ["tidings", "tidings-faults"] {
        let (output, runner_id) = run_script_as(name, "echo $$");
        assert_eq!(output.stdout, format!("{runner_id}\n"));
    }
}
