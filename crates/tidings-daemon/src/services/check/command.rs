//! Health checks that run a shell command.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::{Deadline, Fault, OUTPUT, shortened};

/// How many bytes of the first line of output are part of a fault's detail.
const LINE: usize = 200;

/// Passes if `command` exits with 0 within `limit`.
pub(super) async fn check(command: &str, limit: Duration) -> Result<(), Fault> {
    Deadline::after(limit).run(run(command)).await
}

async fn run(command: &str) -> Result<(), Fault> {
    let mut shell = Command::new("sh");
    // What the command says on stderr is part of its output.
    shell.args(["-c", "exec 2>&1; eval \"$0\"", command]);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let started = shell.process_group(0).kill_on_drop(true).spawn();
    // Without a shell, nothing was checked, whatever the cause.
    let mut child = started.map_err(|error| Fault::new("its command can't be run", error).of_agent())?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut output = Output { from: child.stdout.take(), start: Vec::new() };
    let ended = output.read_until_end_of(&mut child).await;
    group.0 = None;
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let line = output.first_line();
            let fault =
                Fault::new(format!("its command ended with {status}"), &line).with_output(&output.start);
            Err(if is_without_processes(&line) { fault.of_agent() } else { fault })
        }
        Err(error) => Err(Fault::new("its command was lost", error).of_agent()),
    }
}

/// The processes of a command. They are killed if this is dropped before the command has ended.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The output of a command. All of it is read, since the command would otherwise stand still. Only the start is kept.
struct Output {
    from: Option<ChildStdout>,
    start: Vec<u8>,
}

impl Output {
    async fn read_until_end_of(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        let status = loop {
            tokio::select! {
                () = self.read(), if self.from.is_some() => {}
                status = child.wait() => break status,
            }
        };
        // The last output may still be on its way. This waits only for a moment, since a process that the command left
        // behind keeps the pipe open.
        let rest = async {
            while self.from.is_some() {
                self.read().await;
            }
        };
        let _ = timeout(Duration::from_millis(100), rest).await;
        status
    }

    async fn read(&mut self) {
        let Some(from) = &mut self.from else { return };
        let mut bytes = [0; 1_024];
        match from.read(&mut bytes).await {
            Ok(len) if len > 0 => {
                let room = OUTPUT - self.start.len();
                self.start.extend_from_slice(&bytes[..len.min(room)]);
            }
            _ => self.from = None,
        }
    }

    fn first_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.start);
        let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        shortened(line, LINE).replace(char::is_control, "")
    }
}

/// Whether the output of a shell says that it could start no other process.
fn is_without_processes(output: &str) -> bool {
    let output = output.to_ascii_lowercase();
    ["cannot fork", "can't fork", "fork: "].iter().any(|said| output.contains(said))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_that_cannot_fork_is_recognised() {
        assert!(is_without_processes("sh: 1: Cannot fork") && !is_without_processes("no fork in the road"));
    }
}
