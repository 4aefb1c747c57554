//! Runs the `--exec` command once, with its input on stdin.

use std::io::{self, PipeReader, Write as _};
use std::process::{Command, ExitStatus};
use std::thread;

use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::print_warning;

/// Runs `command` in a shell with the line `json` on stdin, and waits for it to exit.
///
/// A command that fails causes only a warning. It stays in our process group, so Ctrl-C stops it too.
pub(super) fn run_handler(command: &str, json: &str) -> Result<(), CliError> {
    let status = run_with_input(command, json).map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot start the --exec command: {error}"),
            "check that `sh` is in PATH, and that this user may start more processes",
        )
    })?;
    if !status.success() {
        print_warning(&format!("the --exec command failed ({status}); it will run again at the next change"));
    }
    Ok(())
}

fn run_with_input(command: &str, line: &str) -> io::Result<ExitStatus> {
    let (reader, mut writer) = io::pipe()?;
    let mut child = Command::new("sh").args(["-c", command]).stdin(reader.try_clone()?).spawn()?;
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, move || writeln!(writer, "{line}"))?;
        let status = child.wait();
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
