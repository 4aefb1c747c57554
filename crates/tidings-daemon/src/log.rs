//! Sets up the agent's log on stderr: its level filter and its format.
//!
//! Log lines pass through a bounded queue to a writer thread, so a stalled reader of stderr never blocks the
//! agent. When the queue is full, lines are dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};
use std::sync::OnceLock;
use std::{fmt, panic, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tidings_api::text_format::escape_for_terminal;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry};

use queue::LogQueue;

mod queue;
mod unfiltered;

/// The output format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl LogFormat {
    /// Parses the value of the `log_format` setting: `text` or `json`.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Text, Self::Json].into_iter().find(|format| format.as_str().eq_ignore_ascii_case(name))
    }

    /// Returns the format's name as it is written in the configuration.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// A handle for changing the log level while the agent runs.
pub(crate) struct LogHandle(Handle<Targets, Registry>);

impl LogHandle {
    /// Installs the global tracing subscriber and the panic hook, and starts the thread that writes the log.
    pub(crate) fn init(level: &str, format: LogFormat) -> Self {
        let (filter, handle) = reload::Layer::new(parse_validated_filter(level));
        let use_colours =
            io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let format_layer = tracing_subscriber::fmt::layer().with_writer(|| LogQueueWriter);
        let format_layer = match format {
            LogFormat::Text => format_layer.with_ansi(use_colours).fmt_fields(EscapedFields).boxed(),
            LogFormat::Json => format_layer.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry().with(filter).with(format_layer).init();
        let run_writer = || {
            LOG_QUEUE.run_writer(io::stderr(), |dropped_lines| {
                tracing::warn!(
                    "dropped {dropped_lines} log lines, because the program that reads the log was not \
                     keeping up"
                );
            });
        };
        // If no thread can be spawned, building the runtime fails too, and that error is reported.
        let _ = thread::Builder::new().name("log".to_owned()).spawn(run_writer);
        ACTIVE_FORMAT.get_or_init(|| format);
        panic::set_hook(Box::new(move |panic_info| log_panic(panic_info, format)));
        Self(handle)
    }

    /// Replaces the log filter with `level`, which must be a valid value of the `log_level` setting.
    pub(crate) fn set_level(&self, level: &str) {
        // This fails only if the subscriber has been dropped.
        let _ = self.0.reload(parse_validated_filter(level));
    }
}

/// Escapes the message and the fields of a text line, so that text from outside cannot start another line or
/// control a terminal.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_for_terminal(&text))
    }
}

static ACTIVE_FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Returns the format of the log, or `None` if the log has not been set up.
pub(crate) fn active_format() -> Option<LogFormat> {
    ACTIVE_FORMAT.get().copied()
}

/// The log lines that have not been written to stderr yet.
static LOG_QUEUE: LogQueue = LogQueue::new();

/// Returns the number of log lines that were dropped because stderr was not being read or could not be
/// written.
pub(crate) fn dropped_line_count() -> u64 {
    LOG_QUEUE.dropped_lines()
}

/// Waits until all queued log lines are written, and returns `true`. Gives up and returns `false` if the
/// reader of stderr is stalled or too slow.
pub(crate) fn flush_before_exit() -> bool {
    LOG_QUEUE.flush(is_stderr_writable)
}

/// Returns whether a write to stderr would not block, as is the case for a file or for a pipe that is not
/// full.
fn is_stderr_writable() -> bool {
    let stderr = io::stderr();
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&Timespec::default())) == Ok(1)
}

/// The writer given to `tracing`, which appends each formatted event to [`LOG_QUEUE`].
struct LogQueueWriter;

impl io::Write for LogQueueWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        LOG_QUEUE.push(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The panic hook. Prints the panic as the default hook does, but through the log queue, because the default
/// hook would block if nobody reads stderr.
fn log_panic(panic_info: &panic::PanicHookInfo<'_>, format: LogFormat) {
    let thread = thread::current();
    let backtrace = Backtrace::capture();
    let backtrace = if backtrace.status() == BacktraceStatus::Captured {
        format!("{backtrace}\n")
    } else {
        String::new()
    };
    let thread_name = thread.name().unwrap_or("<unnamed>");
    let report = format!("thread '{thread_name}' {panic_info}\n{backtrace}");
    LOG_QUEUE.push(format.format_panic(report).as_bytes());
    // The process may be about to end.
    flush_before_exit();
}

/// Parses a value of the `log_level` setting that has already been validated. Panics if it is invalid.
fn parse_validated_filter(level: &str) -> Targets {
    parse_log_filter(level).expect("a level, or modules with levels")
}

/// Parses a log filter such as `info` or `warn,tidings=debug`. Returns `None` if `text` is not a valid
/// filter.
pub(crate) fn parse_log_filter(text: &str) -> Option<Targets> {
    let directives = split_directives(text);
    let is_valid_directive = |directive: &&str| match directive.split_once('=') {
        Some((module, level)) => !module.is_empty() && !level.is_empty(),
        // A bare word must be a level or look like a module path. Anything else is probably a typo.
        None => {
            directive.parse::<LevelFilter>().is_ok()
                || directive.starts_with("tidings")
                || directive.contains("::")
        }
    };
    let is_valid = !directives.is_empty() && directives.iter().all(is_valid_directive);
    if !is_valid {
        return None;
    }
    directives.join(",").parse().ok()
}

fn split_directives(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_levels_and_module_directives() {
        for text in ["info", " DEBUG ", "warn,tidings=debug", "info,,", "off", "tidings", "tidings::driver"] {
            assert!(parse_log_filter(text).is_some(), "{text}");
        }
        for text in ["", " , ", "loud", "=debug", "tidings=", "tidings=loud"] {
            assert!(parse_log_filter(text).is_none(), "{text}");
        }
    }
}
