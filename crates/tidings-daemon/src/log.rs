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

use lines::Lines;

mod lines;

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
    pub(crate) fn named(name: &str) -> Option<Self> {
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
pub(crate) struct Log(Handle<Targets, Registry>);

impl Log {
    /// Begins to log.
    pub(crate) fn begin(level: &str, format: LogFormat) -> Self {
        let (filter, handle) = reload::Layer::new(chosen(level));
        let colours =
            io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
        let lines = tracing_subscriber::fmt::layer().with_writer(|| Line);
        let lines = match format {
            LogFormat::Text => lines.with_ansi(colours).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry().with(filter).with(lines).init();
        let write = || {
            LINES.write(io::stderr(), |lost| {
                tracing::warn!("{lost} lines of the log were lost: nobody read it for a while");
            });
        };
        // Where no thread can be had, the agent does not start, and says so.
        let _ = thread::Builder::new().name("log".to_owned()).spawn(write);
        panic::set_hook(Box::new(tell_panic));
        Self(handle)
    }

    /// Logs what `level` says from now on.
    pub(crate) fn change(&self, level: &str) {
        // This fails only if the log has ended.
        let _ = self.0.reload(chosen(level));
    }
}

/// The lines of the log that are not written yet.
static LINES: Lines = Lines::new();

/// How many lines of the log were lost, since nobody read it.
pub(crate) fn lost() -> u64 {
    LINES.lost()
}

/// Waits until the whole log is written. Returns whether it is: that it is read can't be waited for.
pub(crate) fn finish() -> bool {
    LINES.finish(has_room)
}

/// Whether stderr takes more without waiting, as a file does, and a pipe that is not full.
fn has_room() -> bool {
    let stderr = io::stderr();
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&Timespec::default())) == Ok(1)
}

/// Takes what is logged at a time.
struct Line;

impl io::Write for Line {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        LINES.add(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Says what panicked, as the standard library does. That one would write by itself, and wait for the reader.
fn tell_panic(panic: &panic::PanicHookInfo<'_>) {
    let thread = thread::current();
    let trace = Backtrace::capture();
    let trace =
        if trace.status() == BacktraceStatus::Captured { format!("{trace}\n") } else { String::new() };
    let name = thread.name().unwrap_or("<unnamed>");
    LINES.add(format!("thread '{name}' {panic}\n{trace}").as_bytes());
    // The process may be about to end.
    finish();
}

/// The filter for the value of a setting. The setting accepts only valid filters.
fn chosen(level: &str) -> Targets {
    filter(level).expect("a level, or modules with levels")
}

/// The filter in `text`. `None` if it is not valid.
pub(crate) fn filter(text: &str) -> Option<Targets> {
    let parts = parts(text);
    let is_one = |part: &&str| match part.split_once('=') {
        Some((module, level)) => !module.is_empty() && !level.is_empty(),
        // A word that is no level may be the name of a module. Any other word is a typing error.
        None => part.parse::<LevelFilter>().is_ok() || part.starts_with("tidings") || part.contains("::"),
    };
    let is_whole = !parts.is_empty() && parts.iter().all(is_one);
    is_whole.then(|| parts.join(",").parse().ok()).flatten().map(with_current_names)
}

/// Modules that were moved, by the names that they had in the program `tidings` before it was split into crates.
const MOVED_MODULES: [(&str, &str); 3] = [
    ("chronicle", "timeline::chronicle"),
    ("history", "timeline::history"),
    ("http::events", "http::event_log"),
];

/// Applies each level of a module `tidings::…` to the daemon's module of that name, too. Users' configuration files name the
/// modules that way.
fn with_current_names(given: Targets) -> Targets {
    let mut aliases = Vec::new();
    for (target, level) in given.iter() {
        let Some(module) = target.strip_prefix("tidings::") else { continue };
        let moved = MOVED_MODULES.iter().filter(|(old, _)| *old == module).map(|(_, new)| *new);
        aliases.extend(moved.chain([module]).map(|module| (format!("tidings_daemon::{module}"), level)));
    }
    given.with_targets(aliases)
}

fn parts(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_or_modules_with_levels_are_a_filter() {
        for text in ["info", " DEBUG ", "warn,tidings=debug", "info,,", "off", "tidings", "tidings::driver"] {
            assert!(filter(text).is_some(), "{text}");
        }
        for text in ["", " , ", "loud", "=debug", "tidings=", "tidings=loud"] {
            assert!(filter(text).is_none(), "{text}");
        }
    }

    #[test]
    fn a_level_applies_to_a_module_under_its_former_name() {
        let filter = filter("warn,tidings::http=debug,tidings::chronicle=trace").expect("a valid filter");
        assert!(filter.would_enable("tidings_daemon::http::server", &tracing::Level::DEBUG));
        assert!(filter.would_enable("tidings_daemon::timeline::chronicle", &tracing::Level::TRACE));
        assert!(!filter.would_enable("tidings_daemon::dns", &tracing::Level::INFO));
    }
}
