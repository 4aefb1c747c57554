//! Formats the messages that no `log_level` hides: warnings about settings, panics and the fatal error.
//!
//! As text, they look as they do in every other command. As JSON, they look like the other lines of the log.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::SystemTime;

use serde_json::json;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tracing::Level;

use super::LogFormat;

impl LogFormat {
    /// Prints `warning` on stderr.
    pub(crate) fn print_warning(self, warning: &str) {
        match self {
            Self::Text => print_warning(warning),
            Self::Json => print_json_line(Level::WARN, warning, None),
        }
    }

    /// Prints `error` on stderr, and returns its exit code.
    pub(crate) fn report_error(self, error: CliError) -> ExitCode {
        let (Self::Json, CliError::Message { exit_kind, message, fix }) = (self, &error) else {
            return error.report();
        };
        print_json_line(Level::ERROR, message, Some(fix));
        ExitCode::from(*exit_kind as u8)
    }

    /// Formats the `report` of a panic, which may have several lines.
    pub(super) fn format_panic(self, report: String) -> String {
        match self {
            Self::Text => report,
            Self::Json => json_line(Level::ERROR, report.trim_end(), None),
        }
    }
}

fn print_json_line(level: Level, message: &str, fix: Option<&str>) {
    // If stderr is closed, the message can't be shown anywhere.
    let _ = io::stderr().write_all(json_line(level, message, fix).as_bytes());
}

fn json_line(level: Level, message: &str, fix: Option<&str>) -> String {
    let mut record = json!({
        "timestamp": humantime::format_rfc3339_micros(SystemTime::now()).to_string(),
        "level": level.as_str(),
        "message": message,
        "target": env!("CARGO_CRATE_NAME"),
    });
    if let Some(fix) = fix {
        record["fix"] = fix.into();
    }
    format!("{record}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_with_a_backtrace_is_one_json_line() {
        let line = LogFormat::Json.format_panic("panicked at a.rs:1:\nboom\n   0: main\n".to_owned());
        assert_eq!(line.find('\n'), Some(line.len() - 1));
        let record: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(record["level"], "ERROR");
        assert_eq!(record["message"], "panicked at a.rs:1:\nboom\n   0: main");
    }
}
