//! `tidings agent` as a process: how it ends, whatever those around it do.

use std::process::{self, ExitCode};
use std::thread;
use std::time::Duration;

use tidings_api::failure::{Exit, Failure};

use crate::agent;
use crate::config::Flags;
use crate::log;

mod init;

/// How long the process waits for somebody to read why it failed.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs an agent until it ends, and reports its failure.
pub fn run(flags: &Flags) -> ExitCode {
    if init::is_needed() {
        match init::run() {
            Ok(code) => return code,
            // The agent can run all the same.
            Err(error) => eprintln!("warning: processes that end are not collected: {error}"),
        }
    }
    let ended = agent::run(flags);
    let is_read = log::finish();
    let Err(Failure::Told { exit, fact, fix }) = ended else { return ExitCode::SUCCESS };
    if !is_read {
        return ExitCode::from(exit as u8);
    }
    end_after(PATIENCE, exit);
    Failure::Told { exit, fact, fix }.report()
}

/// Ends the process with the code of `exit` after this time, unless it has ended before.
fn end_after(span: Duration, exit: Exit) {
    let end = move || {
        thread::sleep(span);
        process::exit(exit as i32)
    };
    // Without a thread, the process waits for its reader.
    let _ = thread::Builder::new().spawn(end);
}
