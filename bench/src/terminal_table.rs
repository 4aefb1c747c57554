//! Formats the results as a table for the terminal.

use comfy_table::{CellAlignment, Table, presets};

use crate::result_row::Row;
use crate::workload::Workload;

const HEADINGS: [&str; 9] =
    ["workload", "parameters", "library", "its result", "Tidings", "unit", "ratio", "goal", "goal met"];

/// Renders the rows of all workloads as one table, followed by the legend and the footnotes.
pub(crate) fn render_table(results: &[(Workload, Vec<Row>)]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(HEADINGS);
    let mut footnotes = Footnotes::default();
    for row in results.iter().flat_map(|(_, rows)| rows) {
        table.add_row(row_cells(row, &mut footnotes));
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if [3, 4, 6, 7].contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    format!("{}\n\n{LEGEND}\n{}", table.trim_fmt(), footnotes.render())
}

const LEGEND: &str = "A ratio above 1 means that the other library is better than Tidings. A ratio in parentheses means that the\n\
    other library does less work in that workload, so the results are not directly comparable. See bench/README.md.";

fn row_cells(row: &Row, footnotes: &mut Footnotes) -> Vec<String> {
    let ratio = row.ratio.map_or_else(|| "-".to_owned(), format_number);
    let note = row
        .note
        .as_deref()
        .map(|note| format!(" [{}]", footnotes.get_or_assign_number(note)))
        .unwrap_or_default();
    vec![
        row.work.clone(),
        row.format_params(),
        row.peer.clone().unwrap_or_else(|| "-".to_owned()),
        row.theirs.map_or_else(|| format!("-{note}"), |theirs| format_number(theirs) + &note),
        row.ours.map_or_else(|| "-".to_owned(), format_number),
        row.unit.to_owned(),
        if row.comparable || row.ratio.is_none() { ratio } else { format!("({ratio})") },
        row.goal.map_or_else(String::new, format_number),
        match row.is_goal_reached() {
            Some(true) => "yes".to_owned(),
            Some(false) => "no".to_owned(),
            None => String::new(),
        },
    ]
}

/// Formats `value` with about three significant digits, or as a whole number with thousands separators from
/// 1,000 upwards.
pub(crate) fn format_number(value: f64) -> String {
    let magnitude = value.abs();
    if magnitude >= 1_000.0 {
        return add_thousands_separators(&format!("{value:.0}"));
    }
    let decimals = match magnitude {
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        0.0 => 0,
        _ => 4,
    };
    format!("{value:.decimals$}")
}

fn add_thousands_separators(digits: &str) -> String {
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The distinct footnotes of a table, in the order of their first use.
#[derive(Debug, Default)]
struct Footnotes(Vec<String>);

impl Footnotes {
    /// Returns the number of the footnote `note`, starting at 1, and adds the footnote if it is new.
    fn get_or_assign_number(&mut self, note: &str) -> usize {
        if let Some(index) = self.0.iter().position(|existing| existing == note) {
            return index + 1;
        }
        self.0.push(note.to_owned());
        self.0.len()
    }

    fn render(&self) -> String {
        self.0.iter().enumerate().map(|(index, note)| format!("[{}] {note}\n", index + 1)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers_with_few_digits_and_thousands_separators() {
        let format = |value| format_number(value);
        assert_eq!(
            [format(0.0), format(0.01234), format(1.2345), format(12.345), format(123.45)],
            ["0", "0.0123", "1.23", "12.3", "123"]
        );
        assert_eq!([format(1_234.5), format(1_234_567.0)], ["1,234", "1,234,567"]);
    }

    #[test]
    fn repeated_footnote_is_listed_once() {
        let mut footnotes = Footnotes::default();
        assert_eq!(
            [
                footnotes.get_or_assign_number("a"),
                footnotes.get_or_assign_number("b"),
                footnotes.get_or_assign_number("a")
            ],
            [1, 2, 1]
        );
        assert_eq!(footnotes.render(), "[1] a\n[2] b\n");
    }
}
