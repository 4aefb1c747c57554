//! The agent's log, on stderr: what is logged, and in which form. Whoever does not read it holds up nobody.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};
use std::{panic, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry};

use queue::LogQueue;

mod queue;

/// The format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

impl LogFormat {
    /// The format of that name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Text, Self::Json].into_iter().find(|format| format.as_str() == name)
    }

    /// Its name.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// The log of the agent. What is logged can change while the agent runs.
pub(crate) struct LogHandle(Handle<Targets, Registry>);

impl LogHandle {
    /// Begins to log.
    pub(crate) fn init(level: &str, format: LogFormat) -> Self {
        let (filter, handle) = reload::Layer::new(parse_validated_filter(level));
        let colours =
            io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
        let lines = tracing_subscriber::fmt::layer().with_writer(|| LogQueueWriter);
        let lines = match format {
            LogFormat::Text => lines.with_ansi(colours).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry().with(filter).with(lines).init();
        let write = || {
            LOG_QUEUE.run_writer(io::stderr(), |lost| {
                tracing::warn!("{lost} lines of the log were lost: nobody read it for a while");
            });
        };
        // Where no thread can be had, the agent does not start, and says so.
        let _ = thread::Builder::new().name("log".to_owned()).spawn(write);
        panic::set_hook(Box::new(log_panic));
        Self(handle)
    }

    /// Logs what `level` says from now on.
    pub(crate) fn set_level(&self, level: &str) {
        // This fails only if the log has ended.
        let _ = self.0.reload(parse_validated_filter(level));
    }
}

/// The lines of the log that are not written yet.
static LOG_QUEUE: LogQueue = LogQueue::new();

/// How many lines of the log were lost, since nobody read it.
pub(crate) fn dropped_line_count() -> u64 {
    LOG_QUEUE.dropped_lines()
}

/// Waits until the whole log is written. Returns whether it is: that it is read can't be waited for.
pub(crate) fn flush_before_exit() -> bool {
    LOG_QUEUE.flush(is_stderr_writable)
}

/// Whether stderr takes more without waiting, as a file does, and a pipe that is not full.
fn is_stderr_writable() -> bool {
    let stderr = io::stderr();
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&Timespec::default())) == Ok(1)
}

/// Takes what is logged at a time.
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

/// Says what panicked, as the standard library does. That one would write by itself, and wait for the reader.
fn log_panic(panic: &panic::PanicHookInfo<'_>) {
    let thread = thread::current();
    let trace = Backtrace::capture();
    let trace =
        if trace.status() == BacktraceStatus::Captured { format!("{trace}\n") } else { String::new() };
    let name = thread.name().unwrap_or("<unnamed>");
    LOG_QUEUE.push(format!("thread '{name}' {panic}\n{trace}").as_bytes());
    // The process may be about to end.
    flush_before_exit();
}

/// The filter for the value of a setting. The setting accepts only valid filters.
fn parse_validated_filter(level: &str) -> Targets {
    parse_log_filter(level).expect("a level, or modules with levels")
}

/// The filter in `text`. `None` if it is not valid.
pub(crate) fn parse_log_filter(text: &str) -> Option<Targets> {
    let parts = split_directives(text);
    let is_one = |part: &&str| match part.split_once('=') {
        Some((module, level)) => !module.is_empty() && !level.is_empty(),
        // A word that is no level may be the name of a module. Any other word is a typing error.
        None => part.parse::<LevelFilter>().is_ok() || part.starts_with("tidings") || part.contains("::"),
    };
    let is_whole = !parts.is_empty() && parts.iter().all(is_one);
    is_whole.then(|| parts.join(",").parse().ok()).flatten().map(with_module_aliases)
}

/// The log targets of earlier releases whose modules have been renamed, with their current targets.
const RENAMED_TARGETS: &[(&str, &str)] = &[
    ("tidings::agent::addresses", "tidings_daemon::agent::address_monitor"),
    ("tidings::cassandra::link", "tidings_daemon::cassandra::driver"),
    ("tidings::cassandra::link", "tidings_daemon::cassandra::transport"),
    ("tidings::chronicle", "tidings_daemon::timeline::logger"),
    ("tidings::config::places", "tidings_daemon::config::advertise"),
    ("tidings::consul::keeper", "tidings_daemon::consul::check_runner"),
    ("tidings::decider", "tidings::request_handler"),
    ("tidings::driver::home", "tidings::driver::local_address"),
    ("tidings::driver::keys", "tidings::driver::key_manager"),
    ("tidings::driver::saving", "tidings::driver::persistence"),
    ("tidings::history", "tidings_daemon::timeline::store"),
    ("tidings::http::events", "tidings_daemon::http::event_log"),
    ("tidings::http::joining", "tidings_daemon::http::join_progress"),
    ("tidings::limit::follower", "tidings::rate_limit::sync_task"),
    ("tidings::loads", "tidings::load_reports"),
    ("tidings::refused", "tidings::socket_errors"),
    ("tidings::seeds::silence", "tidings::seeds::warnings"),
    ("tidings::services::registry::of_consul", "tidings_daemon::services::registry::consul_updates"),
    ("tidings::services::saved", "tidings_daemon::services::store"),
];

/// Extends `filter` so that the module names of earlier releases keep working in `log_level`.
///
/// The daemon's modules used to be part of the crate `tidings`, and some modules have been renamed since.
fn with_module_aliases(filter: Targets) -> Targets {
    let mut aliases = Vec::new();
    for (target, level) in filter.iter() {
        if let Some(module) = target.strip_prefix("tidings::") {
            aliases.push((format!("tidings_daemon::{module}"), level));
        }
    }
    for (old, new) in RENAMED_TARGETS {
        // As in `Targets`, the longest prefix decides. A directive that names the current module takes precedence.
        let directive = filter
            .iter()
            .filter(|(target, _)| old.starts_with(target) || new.starts_with(target))
            .max_by_key(|(target, _)| (new == target, target.split("::").count(), new.starts_with(target)));
        if let Some((_, level)) = directive {
            aliases.push(((*new).to_owned(), level));
        }
    }
    filter.with_targets(aliases)
}

fn split_directives(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_or_modules_with_levels_are_a_filter() {
        for text in ["info", " DEBUG ", "warn,tidings=debug", "info,,", "off", "tidings", "tidings::driver"] {
            assert!(parse_log_filter(text).is_some(), "{text}");
        }
        for text in ["", " , ", "loud", "=debug", "tidings=", "tidings=loud"] {
            assert!(parse_log_filter(text).is_none(), "{text}");
        }
    }

    #[test]
    fn a_level_applies_to_a_module_under_its_former_name() {
        let filter =
            parse_log_filter("warn,tidings::http=debug,tidings::chronicle=trace").expect("a valid filter");
        assert!(filter.would_enable("tidings_daemon::http::server", &tracing::Level::DEBUG));
        assert!(filter.would_enable("tidings_daemon::timeline::logger", &tracing::Level::TRACE));
        assert!(!filter.would_enable("tidings_daemon::dns", &tracing::Level::INFO));
    }

    #[test]
    fn old_and_new_names_of_a_renamed_module_set_its_level() {
        let is_debug = |text: &str, target: &str| {
            parse_log_filter(text).expect("a valid filter").would_enable(target, &tracing::Level::DEBUG)
        };
        assert!(is_debug("warn,tidings::limit=debug", "tidings::rate_limit::sync_task"));
        assert!(is_debug(
            "tidings::driver=off,tidings::driver::home=debug",
            "tidings::driver::local_address"
        ));
        assert!(!is_debug(
            "tidings::driver=debug,tidings::driver::home=off",
            "tidings::driver::local_address"
        ));
        assert!(is_debug("tidings=warn,tidings_daemon::timeline=debug", "tidings_daemon::timeline::logger"));
        assert!(is_debug("tidings::refused=off,tidings::socket_errors=debug", "tidings::socket_errors"));
    }
}
