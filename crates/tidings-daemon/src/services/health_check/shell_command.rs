//! Health checks that run a shell command or a script.
//!
//! The command runs in its own process group, so that it and its children can be killed at the check's timeout.

mod output;
mod process_group;

use std::ffi::OsStr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tidings_consul::Status;
use tokio::process::Command;

use self::output::OutputCapture;
use self::process_group::ProcessGroup;
pub(crate) use self::process_group::kill_check_processes;
use super::{CheckDeadline, CheckError, MAX_OUTPUT_BYTES};

/// Runs `command`, and passes if it exits with code 0 within `time_limit`.
pub(super) async fn run_command_check(command: &str, time_limit: Duration) -> Result<(), CheckError> {
    let mut output = OutputCapture::default();
    // The shell begins its errors with `$0`, and clients can read those, so the command must not be `$0`.
    let error = match run_shell("eval \"shift; $1\"", &["sh", command], time_limit, &mut output).await {
        Ok(status) if status.success() => return Ok(()),
        // Unlike a script, a command needs the agent's shell to fork.
        Ok(status) if is_fork_failure(&output.first_line()) => {
            CheckError::inconclusive(exit_reason(status), output.first_line())
        }
        Ok(status) => CheckError::new(exit_reason(status), output.first_line()),
        Err(error) => error,
    };
    Err(error.with_output(output.end(MAX_OUTPUT_BYTES).as_bytes()))
}

/// Runs the program `args[0]` with the other `args`, which no shell interprets. Returns the last `max_bytes` of
/// its output, and a status as Consul and Nagios define it: passing for exit code 0, and a warning for 1.
pub(super) async fn run_script_check(
    args: &[String],
    time_limit: Duration,
    max_bytes: usize,
) -> Result<(Status, String), CheckError> {
    let mut output = OutputCapture::default();
    // The shell also runs a script that lacks a `#!` line.
    let result = run_shell("exec \"$0\" \"$@\"", args, time_limit, &mut output).await;
    // A script that was killed could not explain its failure.
    let result = result.and_then(|status| match status.code() {
        Some(_) => Ok(status),
        None => Err(CheckError::new(exit_reason(status), "")),
    });
    let text = output.end(max_bytes);
    match result {
        Ok(status) if status.success() => Ok((Status::Passing, text)),
        Ok(status) if status.code() == Some(1) => Ok((Status::Warning, text)),
        Ok(status) if text.trim().is_empty() => Err(CheckError::new(exit_reason(status), "")),
        Ok(_) => Ok((Status::Critical, text)),
        Err(error) if error.is_inconclusive() || text.is_empty() => Err(error),
        Err(error) => {
            let heading = format!("{}\n", error.describe());
            let text = output.end(max_bytes.saturating_sub(heading.len()));
            Ok((Status::Critical, heading + &text))
        }
    }
}

/// Runs `script` under `sh`, with `args` as its parameters from `$0` on.
async fn run_shell(
    script: &str,
    args: &[impl AsRef<OsStr>],
    time_limit: Duration,
    output: &mut OutputCapture,
) -> Result<ExitStatus, CheckError> {
    let deadline = CheckDeadline::after(time_limit);
    let mut shell = Command::new("sh");
    // Redirect stderr to stdout, so that the output contains both.
    shell.args(["-c", &format!("exec 2>&1; {script}")]).args(args);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let spawn_result = shell.process_group(0).kill_on_drop(true).spawn();
    // If the shell can't be started, nothing was checked, so this is an agent failure whatever the cause.
    let mut child =
        spawn_result.map_err(|error| CheckError::inconclusive("its command can't be run", error))?;
    let group = ProcessGroup::led_by(&child);
    let exit = async {
        let result = output.read_until_exit(&mut child).await;
        result.map_err(|error| CheckError::inconclusive("its command was lost", error))
    };
    let status = deadline.run(exit).await?;
    if let Some(group) = group {
        tokio::spawn(group.kill_after(deadline.remaining()));
    }
    output.read_remaining().await;
    Ok(status)
}

fn exit_reason(status: ExitStatus) -> String {
    format!("its command ended with {status}")
}

/// Returns whether a shell's output says that it could not fork.
fn is_fork_failure(output: &str) -> bool {
    let output = output.to_ascii_lowercase();
    ["cannot fork", "can't fork", "fork: "].iter().any(|message| output.contains(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_a_fork_failure_in_shell_output() {
        assert!(is_fork_failure("sh: 1: Cannot fork") && !is_fork_failure("no fork in the road"));
    }
}
