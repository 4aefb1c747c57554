//! The entry point of the `tidings agent` process.
//!
//! It runs the agent, flushes the log, reports a failure, and makes sure that the process exits even if
//! nobody reads stderr. As PID 1 of a container, the process acts as an init instead, and runs the agent as
//! its child.

use std::process::{self, ExitCode};
use std::thread;
use std::time::Duration;

use tidings_api::error::{CliError, ExitKind};

use crate::config::AgentFlags;
use crate::{agent, log};

mod container_init;
mod restart;

/// How long printing the final error may block on stderr before the process exits anyway.
const ERROR_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the agent until it ends, prints its error if it failed, and returns the exit code.
pub fn run(flags: &AgentFlags) -> ExitCode {
    if container_init::is_pid_1() {
        match container_init::run() {
            Ok(code) => return code,
            // The agent still works without an init, so run it in this process.
            Err(error) => flags.requested_log_format().print_warning(&format!(
                "cannot reap orphaned child processes, so zombie processes may accumulate: {error}"
            )),
        }
    }
    let program = restart::program_path();
    let mut result = agent::run(flags, &program);
    let is_log_flushed = log::flush_before_exit();
    if matches!(result, Ok(agent::AfterStop::StartAgain)) {
        result = Err(restart::exec(&program));
    }
    let Err(CliError::Message { exit_kind, message, fix }) = result else {
        return ExitCode::SUCCESS;
    };
    if !is_log_flushed {
        return ExitCode::from(exit_kind as u8);
    }
    let format = log::active_format().unwrap_or_else(|| flags.requested_log_format());
    force_exit_after(ERROR_REPORT_TIMEOUT, exit_kind);
    format.report_error(CliError::Message { exit_kind, message, fix })
}

/// Starts a thread that terminates the process with the code of `exit_kind` after `delay`.
fn force_exit_after(delay: Duration, exit_kind: ExitKind) {
    let exit_later = move || {
        thread::sleep(delay);
        process::exit(exit_kind as i32)
    };
    // If no thread can be spawned, the process exits only once stderr has accepted the error.
    let _ = thread::Builder::new().spawn(exit_later);
}
