//! Why a command did not succeed: the fact, what to do about it, and the exit code.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::text::escape_for_terminal;

/// How a command ended without success.
#[derive(Debug)]
pub enum CliError {
    /// The reader of the output is gone, as with `| head`. That is no error.
    BrokenPipe,
    /// A failure to report.
    Message {
        /// The kind of failure, as scripts see it.
        exit_kind: ExitKind,
        /// What is wrong.
        message: String,
        /// What to do about it.
        fix: String,
    },
}

/// The exit codes for failures; success is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitKind {
    /// Failed or refused.
    Failed = 1,
    /// Wrong usage.
    Usage = 2,
    /// The agent is not reachable.
    AgentUnreachable = 3,
    /// A condition was not met, or an answer did not come, in time.
    TimedOut = 4,
}

impl CliError {
    /// A failure with `exit`, a `fact` and its `fix`.
    pub fn new(exit: ExitKind, fact: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::Message { exit_kind: exit, message: fact.into(), fix: fix.into() }
    }

    /// Reports the failure on stderr, and returns the exit code.
    pub fn report(self) -> ExitCode {
        match self {
            Self::BrokenPipe => ExitCode::SUCCESS,
            Self::Message { exit_kind: exit, message: fact, fix } => {
                // If stderr is closed, only the exit code tells of the failure. Some of the text may come from other
                // nodes, so it is made safe for a terminal.
                let lines = format!("error: {fact}\nfix: {fix}");
                let _ = lines
                    .lines()
                    .try_for_each(|line| writeln!(io::stderr(), "{}", escape_for_terminal(line)));
                ExitCode::from(exit as u8)
            }
        }
    }
}

impl From<io::Error> for CliError {
    /// Takes the error of a write to stdout.
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::BrokenPipe;
        }
        Self::new(
            ExitKind::Failed,
            format!("the output can't be written: {error}"),
            "look at what stdout is connected to",
        )
    }
}
