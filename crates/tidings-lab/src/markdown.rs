//! The page of the manual: one table for each question that a reader has, made of the measured rows.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::figure::Figure;
use crate::findings::{Findings, Param, Row};
use crate::page_layout::{CellFormat, ColumnSpec, PAGE_SECTIONS, PageSection, TableSpec};

/// The findings as Markdown: what answers a question, and how much was compared with published results. All rows are in
/// the report. The pictures are in the folder `pictures`, with the names that [`pictures`] gives them.
#[must_use]
pub fn render_markdown_page(findings: &[Findings], seed: u64, pictures: &str) -> String {
    let mut book = format!(
        "# Measured in the simulator\n\n\
         How soon and at what cost Tidings does its work, at which size and under which faults. The simulator runs the real \
         protocol with its real encoding in virtual time: no figure depends on a machine, and none counts the time to \
         compute. Unless a table says otherwise, a datagram takes 0.5 to 1.5 ms one way. An interval is one second by \
         default. [Figures](figures.md) has what real agents take, [messages](messages.md#figures) how soon subscribers get them, \
         and [services](services.md#balance) how well requests are balanced.\n\n\
         Each section names the command that prints its figures and the rest of the experiment. It also writes a report, with \
         sources, accepted ranges and charts. `tidings sim lab all --docs docs/lab.md` generates this page. Random seed {seed} \
         gives these figures on every machine; a new release can change them a little.\n"
    );
    for question in PAGE_SECTIONS {
        write_section(&mut book, question, findings, pictures);
    }
    write_range_check_summary(&mut book, findings);
    book
}

/// The pictures that the page shows, as SVG, each with the name of its file.
#[must_use]
pub fn render_page_figures(findings: &[Findings]) -> Vec<(String, String)> {
    let shown = PAGE_SECTIONS.iter().filter_map(|question| section_figure(question, findings));
    shown.map(|(name, figure)| (name, figure.to_svg())).collect()
}

fn section_figure<'a>(question: &PageSection, findings: &'a [Findings]) -> Option<(String, &'a Figure)> {
    let (experiment, number) = question.figure?;
    let found = findings.iter().find(|findings| findings.experiment == experiment)?;
    Some((found.figure_file_name(number), found.figures.get(number)?))
}

/// Writes the section of a question, if anything of it was measured.
fn write_section(book: &mut String, question: &PageSection, findings: &[Findings], pictures: &str) {
    let of = |table: &TableSpec| findings.iter().find(|findings| findings.experiment == table.experiment);
    let tables =
        question.tables.iter().filter_map(|table| Some((table, table_rows(table, &of(table)?.rows))));
    let tables: Vec<_> = tables.filter(|(_, lines)| !lines.is_empty()).collect();
    if tables.is_empty() {
        return;
    }
    let _ = writeln!(book, "\n## {}\n\n{}", question.title, question.introduction);
    for (table, lines) in &tables {
        if !table.introduction.is_empty() {
            let _ = writeln!(book, "\n{}", table.introduction);
        }
        let names = table.row_params.iter().map(|(_, heading)| *heading);
        let heads: Vec<_> = names.chain(table.columns.iter().map(|column| column.heading)).collect();
        let marks = "---|".repeat(table.row_params.len()) + &"--:|".repeat(table.columns.len());
        let _ = writeln!(book, "\n| {} |\n|{marks}", heads.join(" | "));
        for line in lines {
            let _ = writeln!(book, "| {} |", line.join(" | "));
        }
    }
    if let Some((name, figure)) = section_figure(question, findings) {
        let _ = writeln!(book, "\n![{}]({pictures}/{name})", figure.title);
    }
    let mut names: Vec<_> = tables.iter().map(|(table, _)| table.experiment.name()).collect();
    names.dedup();
    let commands: Vec<_> = names.iter().map(|name| format!("`tidings sim lab {name}`")).collect();
    let _ = writeln!(book, "\n{}", commands.join(", "));
}

/// The lines of a table: one for each combination of the settings by which they differ, in the order of the rows.
fn table_rows(table: &TableSpec, rows: &[Row]) -> Vec<Vec<String>> {
    let has = |row: &Row, (name, value): &(&str, &str)| {
        row.param(name).map(Param::to_string).unwrap_or_default() == *value
    };
    let is_in = |row: &Row, column: &ColumnSpec| {
        row.param_equals("metric", column.metric)
            && column.column_params.iter().all(|setting| has(row, setting))
    };
    let mut order = Vec::new();
    let mut cells = BTreeMap::new();
    for row in rows.iter().filter(|row| table.required_params.iter().all(|setting| has(row, setting))) {
        let line: Vec<_> = table.row_params.iter().map(|(name, _)| format_param(row, name)).collect();
        for (number, _) in table.columns.iter().enumerate().filter(|(_, column)| is_in(row, column)) {
            if !order.contains(&line) {
                order.push(line.clone());
            }
            cells.insert((line.clone(), number), format_cell(row, table.columns[number].cell_format));
        }
    }
    let whole = |mut line: Vec<String>| {
        let cell = |number| cells.get(&(line.clone(), number)).cloned().unwrap_or_default();
        let figures: Vec<_> = (0..table.columns.len()).map(cell).collect();
        line.extend(figures);
        line
    };
    order.into_iter().map(whole).collect()
}

/// A setting of a row, for people.
fn format_param(row: &Row, name: &str) -> String {
    match row.param(name) {
        Some(Param::Real(share)) if name == "loss" => format!("{:.0} %", share * 100.0),
        Some(Param::Whole(number)) => group_thousands(&number.to_string()),
        Some(Param::Word(word)) if word == "protocol" => "Tidings".to_owned(),
        Some(Param::Word(word)) if word == "swim" => "SWIM".to_owned(),
        Some(param) => param.to_string(),
        None => String::new(),
    }
}

fn format_cell(row: &Row, shown: CellFormat) -> String {
    match (shown, row.expected) {
        (CellFormat::MeasuredAndExpected, Some(expected)) => format!(
            "{} ({})",
            format_three_significant_digits(row.measured),
            format_three_significant_digits(expected)
        ),
        _ => format_three_significant_digits(row.measured),
    }
}

/// A number with three digits that count.
fn format_three_significant_digits(number: f64) -> String {
    let size = number.abs();
    let digits = match size {
        0.0 | 99.95.. => 0,
        9.995.. => 1,
        0.9995.. => 2,
        0.0995.. => 3,
        0.001.. => 4,
        _ => return format!("{number:.0e}"),
    };
    let text = format!("{number:.digits$}");
    if size < 999.5 { text } else { group_thousands(&text) }
}

/// Digits with a comma before each three.
fn group_thousands(digits: &str) -> String {
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// How many figures have an accepted range, and how many are within it.
fn write_range_check_summary(book: &mut String, findings: &[Findings]) {
    let _ = write!(
        book,
        "\n## How much is checked\n\n\
         Where a published result, a formula or a goal says what to expect, the lab accepts a range, and the command fails \
         outside of it. The report names the sources. Two published figures are not reproduced: the mean delay of rumor \
         mongering (Demers et al. 1987, tables 1 and 2), and the stalest copy of Scuttlebutt, which is staler here.\n\n\
         | experiment | figures | with a range | within it |\n|---|--:|--:|--:|\n"
    );
    for findings in findings {
        let judged = findings.rows.iter().filter(|row| row.has_accepted_range()).count();
        let within = judged - findings.failure_count();
        let _ =
            writeln!(book, "| `{}` | {} | {judged} | {within} |", findings.experiment, findings.rows.len());
    }
}

impl Findings {
    /// The name of the file for picture `number` of the findings, counted from zero.
    fn figure_file_name(&self, number: usize) -> String {
        format!("{}-{}.svg", self.experiment, number + 1)
    }

    /// All pictures as SVG, each with the name of its file.
    #[must_use]
    pub fn render_figures(&self) -> Vec<(String, String)> {
        let figures = self.figures.iter().enumerate();
        figures.map(|(number, figure)| (self.figure_file_name(number), figure.to_svg())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Experiment;

    fn row(loss: f64, metric: &str, measured: f64) -> Row {
        let params = vec![("way", "ring".into()), ("nodes", 1_000.into()), ("loss", loss.into())];
        Row::new(Experiment::Mongering, params, measured)
            .with_param("trouble", "none")
            .with_param("metric", metric)
    }

    #[test]
    fn a_question_is_answered_by_what_was_measured() {
        let rows = vec![
            row(0.0, "last_ms", 47.38),
            row(0.25, "last_ms", 197.16).at_most(200.0),
            row(0.25, "bytes", 1_081.4),
            row(0.25, "late", 0.0),
        ];
        let findings = Findings { experiment: Experiment::Mongering, rows, figures: Vec::new() };
        let page = render_markdown_page(&[findings], 7, "lab");
        assert!(
            page.contains("| 1,000 | 0 % |  | 47.4 |  |  |  |\n| 1,000 | 25 % |  | 197 |  |  | 1,081 |\n"),
            "{page}"
        );
        assert!(page.contains("| `mongering` | 4 | 1 | 1 |") && page.contains("seed 7 "), "{page}");
        assert!(!page.contains("crash detected"), "nothing was measured of it: {page}");
    }

    #[test]
    fn numbers_have_three_digits_that_count() {
        let numbers = [0.0, 4e-6, 0.0372, 0.996, 9.996, 41.26, 391.81, 1_877.4, 1_000_000.0];
        let texts = ["0", "4e-6", "0.0372", "0.996", "10.0", "41.3", "392", "1,877", "1,000,000"];
        assert_eq!(numbers.map(format_three_significant_digits), texts);
    }
}
