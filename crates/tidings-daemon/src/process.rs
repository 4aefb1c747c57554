//! `tidings agent` as a process: how it ends, whatever those around it do.

use std::process::{self, ExitCode};
use std::thread;
use std::time::Duration;

use tidings_api::error::{CliError, ExitKind};

use crate::agent;
use crate::config::AgentFlags;
use crate::log;

mod init;

/// How long the process waits for somebody to read why it failed.
const ERROR_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs an agent until it ends, and reports its failure.
pub fn run(flags: &AgentFlags) -> ExitCode {
    if init::is_pid_1() {
        match init::run() {
            Ok(code) => return code,
            // The agent can run all the same.
            Err(error) => eprintln!("warning: processes that end are not collected: {error}"),
        }
    }
    let ended = agent::run(flags);
    let is_read = log::flush_before_exit();
    let Err(CliError::Message { exit_kind: exit, message: fact, fix }) = ended else {
        return ExitCode::SUCCESS;
    };
    if !is_read {
        return ExitCode::from(exit as u8);
    }
    force_exit_after(ERROR_REPORT_TIMEOUT, exit);
    CliError::Message { exit_kind: exit, message: fact, fix }.report()
}

/// Ends the process with the code of `exit` after this time, unless it has ended before.
fn force_exit_after(span: Duration, exit: ExitKind) {
    let end = move || {
        thread::sleep(span);
        process::exit(exit as i32)
    };
    // Without a thread, the process waits for its reader.
    let _ = thread::Builder::new().spawn(end);
}
