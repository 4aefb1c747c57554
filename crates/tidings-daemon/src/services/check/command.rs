//! Health checks that run a shell command.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::{CheckDeadline, CheckError, MAX_OUTPUT_BYTES, truncate_to_bytes};

/// How many bytes of the first line of output are part of a fault's detail.
const MAX_FIRST_LINE_BYTES: usize = 200;

/// Passes if `command` exits with 0 within `limit`.
pub(super) async fn check(command: &str, limit: Duration) -> Result<(), CheckError> {
    CheckDeadline::after(limit).run(run_command(command)).await
}

async fn run_command(command: &str) -> Result<(), CheckError> {
    let mut shell = Command::new("sh");
    // What the command says on stderr is part of its output.
    shell.args(["-c", "exec 2>&1; eval \"$0\"", command]);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let started = shell.process_group(0).kill_on_drop(true).spawn();
    // Without a shell, nothing was checked, whatever the cause.
    let mut child =
        started.map_err(|error| CheckError::new("its command can't be run", error).into_agent_failure())?;
    let mut group = ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut output = OutputCapture { stdout: child.stdout.take(), captured_bytes: Vec::new() };
    let ended = output.read_until_exit(&mut child).await;
    group.0 = None;
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let line = output.first_line();
            let fault = CheckError::new(format!("its command ended with {status}"), &line)
                .with_output(&output.captured_bytes);
            Err(if is_fork_failure(&line) { fault.into_agent_failure() } else { fault })
        }
        Err(error) => Err(CheckError::new("its command was lost", error).into_agent_failure()),
    }
}

/// The processes of a command. They are killed if this is dropped before the command has ended.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The output of a command. All of it is read, since the command would otherwise stand still. Only the start is kept.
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
        // The last output may still be on its way. This waits only for a moment, since a process that the command left
        // behind keeps the pipe open.
        let rest = async {
            while self.stdout.is_some() {
                self.read_chunk().await;
            }
        };
        let _ = timeout(Duration::from_millis(100), rest).await;
        status
    }

    async fn read_chunk(&mut self) {
        let Some(from) = &mut self.stdout else { return };
        let mut bytes = [0; 1_024];
        match from.read(&mut bytes).await {
            Ok(len) if len > 0 => {
                let room = MAX_OUTPUT_BYTES - self.captured_bytes.len();
                self.captured_bytes.extend_from_slice(&bytes[..len.min(room)]);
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

/// Whether the output of a shell says that it could start no other process.
fn is_fork_failure(output: &str) -> bool {
    let output = output.to_ascii_lowercase();
    ["cannot fork", "can't fork", "fork: "].iter().any(|said| output.contains(said))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_that_cannot_fork_is_recognised() {
        assert!(is_fork_failure("sh: 1: Cannot fork") && !is_fork_failure("no fork in the road"));
    }
}
