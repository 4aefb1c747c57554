//! What goes to stdout: tables for people, JSON for programs.

use std::io::{self, IsTerminal as _, Write as _};

use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{escape_for_terminal, format_count};

/// How to print.
#[derive(Debug, Args)]
pub struct OutputArgs {
    /// How to print: table, wide (with all columns), json, or jsonl (one element per line)
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Table, hide_possible_values = true)]
    pub output: OutputFormat,
}

/// How to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// For people
    Table,
    /// For people, with all columns
    Wide,
    /// One JSON document
    Json,
    /// One JSON document a line
    Jsonl,
}

impl OutputFormat {
    /// Whether people read it. Programs get JSON.
    pub fn is_human_readable(self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }
}

/// The title of a column, and the side on which its text is aligned.
#[derive(Debug, Clone, Copy)]
pub enum Column {
    /// For words.
    LeftAligned(&'static str),
    /// For numbers.
    RightAligned(&'static str),
}

/// Prints a line, and flushes it.
pub fn print_line(text: &str) -> Result<(), CliError> {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Prints bytes as they are, and flushes them.
pub fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()?;
    Ok(())
}

/// Prints an agent's answer that is one object.
pub fn print_object<T: DeserializeOwned>(
    format: OutputFormat,
    body: &str,
    table: impl FnOnce(T) -> Result<String, CliError>,
) -> Result<(), CliError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => print_line(&table(parse_response(body)?)?),
        OutputFormat::Json | OutputFormat::Jsonl => print_line(body),
    }
}

/// Prints an agent's answer that is an array.
pub fn print_list<T: DeserializeOwned>(
    format: OutputFormat,
    body: &str,
    table: impl FnOnce(Vec<T>) -> Result<String, CliError>,
) -> Result<(), CliError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => print_line(&table(parse_response(body)?)?),
        OutputFormat::Json => print_line(body),
        OutputFormat::Jsonl => parse_response::<Vec<&RawValue>>(body)?
            .into_iter()
            .try_for_each(|element| print_line(element.get())),
    }
}

/// Reads an agent's answer.
pub fn parse_response<'a, T: serde::Deserialize<'a>>(body: &'a str) -> Result<T, CliError> {
    serde_json::from_str(body).map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("the agent's answer is not understood: {error}"),
            "check that --api is a tidings agent, and that it has the same version as this command",
        )
    })
}

/// Whether all is well, the reasons if it is not, and what is worth knowing: a line each. The texts may come from other
/// nodes.
pub fn format_health_summary(reasons: &[String], notes: &[String]) -> Vec<String> {
    let mut lines = match reasons.len() {
        0 => vec!["all is well".to_owned()],
        number => vec![format!("{}:", format_count(number, "problem"))],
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

/// Colours the state in the second column of a line, if `colours`.
pub fn colourise_state(line: &str, colours: bool) -> String {
    let Some((name, rest)) = line.split_once("  ").filter(|_| colours) else { return line.to_owned() };
    let rest = rest.trim_start();
    let word = rest.split("  ").next().unwrap_or_default();
    let colour = match word {
        "live" => 32,
        "unreachable" => 31,
        "suspected" => 33,
        "departed" | "forgotten" => 90,
        _ => return line.to_owned(),
    };
    let gap = line.len() - name.len() - rest.len();
    format!("{name}{:gap$}\u{1b}[{colour}m{word}\u{1b}[0m{}", "", &rest[word.len()..])
}

/// Whether stdout takes colours: it is a terminal, and `NO_COLOR` does not forbid them.
pub fn should_use_colour() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty())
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
    fn only_the_state_is_coloured() {
        assert_eq!(colourise_state("live-1   live  x", true), "live-1   \u{1b}[32mlive\u{1b}[0m  x");
        assert_eq!(colourise_state("live  lively  live", true), "live  lively  live");
        assert_eq!(colourise_state("live-1  live", false), "live-1  live");
    }
}
