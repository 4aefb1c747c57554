//! Prints the output of commands: tables for people, and JSON for programs.
//!
//! JSON output is the agent's response passed through unchanged, so it includes fields that this client does
//! not know.

pub mod loopback_warning;
pub(crate) mod service_health;
pub(crate) mod suspicion_table;

use std::io::{self, IsTerminal as _, Write as _};

use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{escape_for_terminal, format_count};

/// The `--output` flag, which selects the output format.
#[derive(Debug, Args)]
pub struct OutputArgs {
    /// Output format: table, wide (a table with extra columns), json, or jsonl (one JSON object per line)
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Table, hide_possible_values = true)]
    pub output: OutputFormat,
}

/// The format in which a command prints its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// A table
    Table,
    /// A table with extra columns
    Wide,
    /// One JSON document
    Json,
    /// One JSON object per line
    Jsonl,
}

impl OutputFormat {
    /// Returns whether the format is a table for people, rather than JSON.
    pub fn is_human_readable(self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }
}

/// A table column: its title and the alignment of its cells.
#[derive(Debug, Clone, Copy)]
pub enum Column {
    /// A left-aligned column, for text.
    LeftAligned(&'static str),
    /// A right-aligned column, for numbers.
    RightAligned(&'static str),
}

/// Writes `text` and a newline to stdout, and flushes it.
pub fn print_line(text: &str) -> Result<(), CliError> {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Writes `bytes` to stdout unchanged, and flushes it.
pub fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()?;
    Ok(())
}

/// Prints a response `body` that is a JSON object: verbatim for the JSON formats, and through
/// `format_as_table` otherwise.
pub fn print_object<T: DeserializeOwned>(
    format: OutputFormat,
    body: &str,
    format_as_table: impl FnOnce(T) -> Result<String, CliError>,
) -> Result<(), CliError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => print_line(&format_as_table(parse_response(body)?)?),
        OutputFormat::Json | OutputFormat::Jsonl => print_line(body),
    }
}

/// Prints a response `body` that is a JSON array: verbatim for `json`, one element per line for `jsonl`, and
/// through `format_as_table` otherwise.
pub fn print_list<T: DeserializeOwned>(
    format: OutputFormat,
    body: &str,
    format_as_table: impl FnOnce(Vec<T>) -> Result<String, CliError>,
) -> Result<(), CliError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => print_line(&format_as_table(parse_response(body)?)?),
        OutputFormat::Json => print_line(body),
        OutputFormat::Jsonl => parse_response::<Vec<&RawValue>>(body)?
            .into_iter()
            .try_for_each(|element| print_line(element.get())),
    }
}

/// Parses the JSON body of a response from the agent.
pub fn parse_response<'a, T: serde::Deserialize<'a>>(body: &'a str) -> Result<T, CliError> {
    serde_json::from_str(body).map_err(|error| {
        CliError::new(
            ExitKind::Unavailable,
            format!("cannot parse the agent's response: {error}"),
            "check that --api points to a Tidings agent of the same version as this command",
        )
    })
}

/// Formats a headline that says whether the node has problems, followed by one line for each problem in
/// `reasons` and each informational message in `notes`. The texts are escaped, because they may come from
/// other nodes.
pub fn format_health_summary(reasons: &[String], notes: &[String]) -> Vec<String> {
    format_problem_list(NO_PROBLEMS_HEADLINE, reasons, notes)
}

/// The headline of a health summary without problems, unless the command has a more specific one.
pub(crate) const NO_PROBLEMS_HEADLINE: &str = "no problems found";

/// Like [`format_health_summary`], but starts with `healthy_headline` if there are no problems.
pub(crate) fn format_problem_list(
    healthy_headline: &str,
    reasons: &[String],
    notes: &[String],
) -> Vec<String> {
    let mut lines = match reasons.len() {
        0 => vec![healthy_headline.to_owned()],
        count => vec![format!("{}:", format_count(count, "problem"))],
    };
    lines.extend(reasons.iter().map(|reason| format!("  ! {}", escape_for_terminal(reason))));
    lines.extend(notes.iter().map(|note| format!("  - {}", escape_for_terminal(note))));
    lines
}

/// Lays out a table: a header, no borders, two spaces between columns.
pub fn format_table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(columns.iter().map(|column| match column {
        Column::LeftAligned(title) | Column::RightAligned(title) => *title,
    }));
    table.add_rows(rows);
    for (column, layout) in columns.iter().zip(table.column_iter_mut()) {
        layout.set_padding((0, 2));
        layout.set_cell_alignment(match column {
            Column::LeftAligned(_) => CellAlignment::Left,
            Column::RightAligned(_) => CellAlignment::Right,
        });
    }
    table.trim_fmt()
}

/// Colours the node state in the second column of a table row. Returns the line unchanged if `use_colour` is
/// false.
pub fn colourise_member_state(line: &str, use_colour: bool) -> String {
    if !use_colour {
        return line.to_owned();
    }
    let Some((name, rest)) = line.split_once("  ") else { return line.to_owned() };
    let rest = rest.trim_start();
    let state = rest.split("  ").next().unwrap_or_default();
    let ansi_colour = match state {
        "live" => 32,
        "unreachable" => 31,
        "suspected" => 33,
        "departed" | "forgotten" => 90,
        _ => return line.to_owned(),
    };
    let padding = line.len() - name.len() - rest.len();
    format!("{name}{:padding$}\u{1b}[{ansi_colour}m{state}\u{1b}[0m{}", "", &rest[state.len()..])
}

/// Returns whether to colour the output, which requires that stdout is a terminal and `NO_COLOR` is unset or
/// empty.
pub fn should_use_colour() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn tables_have_a_header_and_no_borders() {
        let columns =
            [Column::LeftAligned("STATE"), Column::LeftAligned("NAME"), Column::RightAligned("KEYS")];
        let rows = [["live", "api-1", "7"], ["unreachable", "a", "1200"]];
        let table = format_table(&columns, rows.map(|row| row.map(str::to_owned).to_vec()));
        expect![[r#"
            STATE        NAME   KEYS
            live         api-1     7
            unreachable  a      1200"#]]
        .assert_eq(&table);
    }

    #[test]
    fn colours_only_the_state_column() {
        assert_eq!(colourise_member_state("live-1   live  x", true), "live-1   \u{1b}[32mlive\u{1b}[0m  x");
        assert_eq!(colourise_member_state("live  lively  live", true), "live  lively  live");
        assert_eq!(colourise_member_state("live-1  live", false), "live-1  live");
    }
}
