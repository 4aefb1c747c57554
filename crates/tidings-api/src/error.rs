//! The error type of all `tidings` commands.
//!
//! An error consists of a message, a suggested fix and the exit code of the process.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::text_format::escape_for_terminal;

/// The reason why a command ended early.
#[derive(Debug)]
pub enum CliError {
    /// The reader of stdout has gone away, for example with `| head`. The command exits successfully.
    BrokenPipe,
    /// A failure to report on stderr.
    Message {
        /// The category of the failure, which determines the exit code.
        exit_kind: ExitKind,
        /// A description of the problem, printed after `error:`.
        message: String,
        /// Advice on how to solve the problem, printed after `fix:`.
        fix: String,
    },
}

/// The exit code of a command that failed. Success is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitKind {
    /// The answer is no, as for a missing key or an exceeded limit, or the operation was refused.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The command could not reach the agent.
    AgentUnreachable = 3,
    /// The command timed out while waiting for a condition or a response.
    TimedOut = 4,
    /// The agent refused the token, or the token file is unusable.
    TokenRefused = 5,
    /// The agent cannot know the answer, or cannot carry out any such request at present.
    Unavailable = 6,
    /// A preview with `--exit-code` has found differences.
    Differs = 7,
}

impl CliError {
    /// Creates an error with the given exit code, message and suggested fix.
    pub fn new(exit_kind: ExitKind, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::Message { exit_kind, message: message.into(), fix: fix.into() }
    }

    /// Replaces the exit code.
    #[must_use]
    pub fn with_exit_kind(mut self, kind: ExitKind) -> Self {
        if let Self::Message { exit_kind, .. } = &mut self {
            *exit_kind = kind;
        }
        self
    }

    /// Reports the failure on stderr, and returns the exit code.
    pub fn report(self) -> ExitCode {
        match self {
            Self::BrokenPipe => ExitCode::SUCCESS,
            Self::Message { exit_kind, message, fix } => {
                // If stderr is closed, the exit code still signals the failure. The text is escaped because
                // parts of it may come from other nodes.
                let report = format!("error: {message}\nfix: {fix}");
                let _ = report
                    .lines()
                    .try_for_each(|line| writeln!(io::stderr(), "{}", escape_for_terminal(line)));
                ExitCode::from(exit_kind as u8)
            }
        }
    }
}

impl From<io::Error> for CliError {
    /// Converts an error that occurred while writing to stdout.
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::BrokenPipe;
        }
        Self::new(
            ExitKind::Failed,
            format!("cannot write the output: {error}"),
            "check the file or pipe that stdout is redirected to",
        )
    }
}
