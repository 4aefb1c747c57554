//! Health checks that run a shell command or a script.
//!
//! The command runs in its own process group, so that it and its children can be killed when the check times
//! out.

use std::ffi::OsStr;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tidings_consul::Status;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::{CheckDeadline, CheckError, MAX_OUTPUT_BYTES, truncate_to_bytes};

/// The maximum number of bytes of the first output line that are included in the error's detail.
const MAX_FIRST_LINE_BYTES: usize = 200;

/// Runs `command`, and passes if it exits with code 0 within `time_limit`.
pub(super) async fn run_command_check(command: &str, time_limit: Duration) -> Result<(), CheckError> {
    let (status, output) = CheckDeadline::after(time_limit).run(run_shell("eval \"$0\"", &[command])).await?;
    if status.success() { Ok(()) } else { Err(failure(status, &output)) }
}

/// Runs the program `args[0]` with the other `args`, which no shell interprets. Returns its output, and a status
/// as Consul and Nagios define it: passing for exit code 0, and a warning for 1.
pub(super) async fn run_script_check(
    args: &[String],
    time_limit: Duration,
) -> Result<(Status, String), CheckError> {
    let (status, output) =
        CheckDeadline::after(time_limit).run(run_shell("exec \"$0\" \"$@\"", args)).await?;
    let text = String::from_utf8_lossy(&output.captured_bytes).into_owned();
    match status.code() {
        Some(0) => Ok((Status::Passing, text)),
        Some(1) => Ok((Status::Warning, text)),
        Some(_) | None => Err(failure(status, &output)),
    }
}

/// Runs `script` under `sh`, with `args` as its parameters from `$0` on.
async fn run_shell(
    script: &str,
    args: &[impl AsRef<OsStr>],
) -> Result<(ExitStatus, OutputCapture), CheckError> {
    let mut shell = Command::new("sh");
    // Redirect stderr to stdout, so that the output contains both.
    shell.args(["-c", &format!("exec 2>&1; {script}")]).args(args);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let spawn_result = shell.process_group(0).kill_on_drop(true).spawn();
    // If the shell can't be started, nothing was checked, so this is an agent failure whatever the cause.
    let mut child =
        spawn_result.map_err(|error| CheckError::inconclusive("its command can't be run", error))?;
    let mut group_guard = ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut output = OutputCapture { stdout: child.stdout.take(), captured_bytes: Vec::new() };
    let exit_result = output.read_until_exit(&mut child).await;
    group_guard.0 = None;
    Ok((exit_result.map_err(|error| CheckError::inconclusive("its command was lost", error))?, output))
}

fn failure(status: ExitStatus, output: &OutputCapture) -> CheckError {
    let first_line = output.first_line();
    let reason = format!("its command ended with {status}");
    let error = if is_fork_failure(&first_line) {
        CheckError::inconclusive(reason, first_line)
    } else {
        CheckError::new(reason, first_line)
    };
    error.with_output(&output.captured_bytes)
}

/// Kills a command's process group when dropped. It is disarmed by setting the group to `None` once the
/// command has exited.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Captures the first [`MAX_OUTPUT_BYTES`] bytes of a command's output. The rest is read and discarded,
/// because a full pipe would block the command.
struct OutputCapture {
    stdout: Option<ChildStdout>,
    captured_bytes: Vec<u8>,
}

impl OutputCapture {
    async fn read_until_exit(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        let status = loop {
            tokio::select! {
                () = self.read_chunk(), if self.stdout.is_some() => {}
                status = child.wait() => break status,
            }
        };
        // Some output may still be in the pipe. Wait for it only briefly, because a background process of the
        // command can keep the pipe open.
        let read_remaining = async {
            while self.stdout.is_some() {
                self.read_chunk().await;
            }
        };
        let _ = timeout(Duration::from_millis(100), read_remaining).await;
        status
    }

    async fn read_chunk(&mut self) {
        let Some(stdout) = &mut self.stdout else { return };
        let mut buffer = [0; 1_024];
        match stdout.read(&mut buffer).await {
            Ok(len) if len > 0 => {
                let remaining_capacity = MAX_OUTPUT_BYTES - self.captured_bytes.len();
                self.captured_bytes.extend_from_slice(&buffer[..len.min(remaining_capacity)]);
            }
            _ => self.stdout = None,
        }
    }

    fn first_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.captured_bytes);
        let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        truncate_to_bytes(line, MAX_FIRST_LINE_BYTES).replace(char::is_control, "")
    }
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
