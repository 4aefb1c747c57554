//! Runs the `--exec` command once, with its input on stdin.

use std::io::{self, PipeReader, Write as _};
use std::process::{Command, ExitStatus};
use std::thread;

use tidings_api::error::{CliError, ExitKind};

/// Runs `command` in a shell with the line `json` on stdin, and waits for it to exit.
///
/// The inner error says why this run failed, and the outer one that no run can succeed. The command stays in our
/// process group, so Ctrl-C stops it too.
pub(super) fn run_handler(command: &str, json: &str) -> Result<Result<(), String>, CliError> {
    match run_with_input(command, json) {
        Ok(status) if status.success() => Ok(Ok(())),
        Ok(status) => Ok(Err(status.to_string())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(CliError::new(
            ExitKind::Failed,
            format!("cannot start the --exec command: {error}"),
            "check that `sh` is in PATH",
        )),
        // A shortage of processes, memory or file descriptors may pass.
        Err(error) => Ok(Err(format!("cannot start `sh`: {error}"))),
    }
}

fn run_with_input(command: &str, line: &str) -> io::Result<ExitStatus> {
    let (reader, mut writer) = io::pipe()?;
    let stdin = reader.try_clone()?;
    thread::scope(|scope| {
        // The writer starts first, so that the command never runs without its input.
        thread::Builder::new().spawn_scoped(scope, move || writeln!(writer, "{line}"))?;
        let status = Command::new("sh").args(["-c", command]).stdin(stdin).status();
        discard_unread_input(reader);
        status
    })
}

/// Unblocks the writer by emptying the pipe. Closing the pipe would not be enough, because the command may
/// have left a background process that holds it open.
fn discard_unread_input(mut reader: PipeReader) {
    // The command shared this end of the pipe, and may have made it non-blocking.
    while io::copy(&mut reader, &mut io::sink()).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    {
        thread::yield_now();
    }
}
