//! Renders experiment results as a self-contained Markdown report, which `tidings sim lab --docs` writes.
//!
//! `markdown_layout.rs` declares the page's sections and tables, and this module fills them with measured
//! rows. Unlike the HTML report, the page shows only a selection of the rows.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::findings::{Findings, Param, Row};
use crate::report::figure::Figure;
use crate::report::markdown_layout::{CellFormat, ColumnSpec, PAGE_SECTIONS, PageSection, TableSpec};

/// Renders `all_findings` as a Markdown page that links to nothing but its own charts.
///
/// The page has one section per question about performance, and ends with a count of the rows that were
/// checked against an accepted range. Sections without results are omitted. `seed` is the lab's random seed,
/// which the page states. Images link into `figures_dir`, using the file names that [`render_page_figures`]
/// returns.
#[must_use]
pub fn render_markdown_page(all_findings: &[Findings], seed: u64, figures_dir: &str) -> String {
    let mut page = format!(
        "# Measured in the simulator\n\n\
         This report shows how fast Tidings works and how much traffic it causes, at different cluster sizes \
         and under different faults. The simulator runs the real protocol with its real encoding in virtual \
         time, so the figures do not depend on the machine and do not include CPU time. Unless a table says \
         otherwise, a datagram takes 0.5 to 1.5 ms one way. The gossip interval is one second by default.\n\n\
         Each section ends with the command that runs its experiment. That command prints all the results, and \
         writes an HTML report with sources, accepted ranges and charts. The random seed {seed} gives the \
         same figures on every machine, but a new release can change them slightly.\n"
    );
    for section in PAGE_SECTIONS {
        write_section(&mut page, section, all_findings, figures_dir);
    }
    write_accepted_results_summary(&mut page, all_findings);
    page
}

/// Renders the charts that the Markdown page links to, as `(file name, SVG document)` pairs.
#[must_use]
pub fn render_page_figures(all_findings: &[Findings]) -> Vec<(String, String)> {
    let figures = PAGE_SECTIONS.iter().filter_map(|section| section_figure(section, all_findings));
    figures.map(|(name, figure)| (name, figure.to_svg())).collect()
}

fn section_figure<'a>(section: &PageSection, all_findings: &'a [Findings]) -> Option<(String, &'a Figure)> {
    let (experiment, figure_index) = section.figure?;
    let findings = all_findings.iter().find(|findings| findings.experiment == experiment)?;
    Some((findings.figure_file_name(figure_index), findings.figures.get(figure_index)?))
}

/// Appends `section` to `page`, unless none of the section's tables has any measurements.
fn write_section(page: &mut String, section: &PageSection, all_findings: &[Findings], figures_dir: &str) {
    let findings_for =
        |table: &TableSpec| all_findings.iter().find(|findings| findings.experiment == table.experiment);
    let tables = section
        .tables
        .iter()
        .filter_map(|table| Some((table, table_rows(table, &findings_for(table)?.rows))));
    let tables: Vec<_> = tables.filter(|(_, body_rows)| !body_rows.is_empty()).collect();
    if tables.is_empty() {
        return;
    }
    let _ = writeln!(page, "\n## {}\n\n{}", section.title, section.introduction);
    for (table, body_rows) in &tables {
        if !table.introduction.is_empty() {
            let _ = writeln!(page, "\n{}", table.introduction);
        }
        let param_headings = table.row_header_params.iter().map(|(_, heading)| *heading);
        let headings: Vec<_> =
            param_headings.chain(table.columns.iter().map(|column| column.heading)).collect();
        let alignment_row =
            "---|".repeat(table.row_header_params.len()) + &"--:|".repeat(table.columns.len());
        let _ = writeln!(page, "\n| {} |\n|{alignment_row}", headings.join(" | "));
        for cells in body_rows {
            let _ = writeln!(page, "| {} |", cells.join(" | "));
        }
    }
    if let Some((name, figure)) = section_figure(section, all_findings) {
        let _ = writeln!(page, "\n![{}]({figures_dir}/{name})", figure.title);
    }
    let mut experiment_names: Vec<_> = tables.iter().map(|(table, _)| table.experiment.name()).collect();
    experiment_names.dedup();
    let commands: Vec<_> = experiment_names.iter().map(|name| format!("`tidings sim lab {name}`")).collect();
    let _ = writeln!(page, "\nReproduce with {}.", commands.join(", "));
}

/// Returns the cells of a table's body. There is one table row for each distinct combination of the table's
/// `row_header_params`, in order of first appearance in `rows`.
fn table_rows(table: &TableSpec, rows: &[Row]) -> Vec<Vec<String>> {
    let has_param = |row: &Row, (name, value): &(&str, &str)| {
        row.param(name).map(Param::to_string).unwrap_or_default() == *value
    };
    let belongs_to = |row: &Row, column: &ColumnSpec| {
        row.param_equals("metric", column.metric)
            && column.result_filter.iter().all(|param| has_param(row, param))
    };
    let mut row_keys = Vec::new();
    let mut cells = BTreeMap::new();
    for row in rows.iter().filter(|row| table.result_filter.iter().all(|param| has_param(row, param))) {
        let row_key: Vec<_> =
            table.row_header_params.iter().map(|(name, _)| format_param(row, name)).collect();
        for (column_index, _) in
            table.columns.iter().enumerate().filter(|(_, column)| belongs_to(row, column))
        {
            if !row_keys.contains(&row_key) {
                row_keys.push(row_key.clone());
            }
            cells.insert(
                (row_key.clone(), column_index),
                format_cell(row, table.columns[column_index].cell_format),
            );
        }
    }
    let append_cells = |mut row_key: Vec<String>| {
        let cell = |column_index| cells.get(&(row_key.clone(), column_index)).cloned().unwrap_or_default();
        let values: Vec<_> = (0..table.columns.len()).map(cell).collect();
        row_key.extend(values);
        row_key
    };
    row_keys.into_iter().map(append_cells).collect()
}

/// Formats the parameter `name` of `row` for the report, for example a loss of 0.25 as `25 %`. Returns an
/// empty string if the row has no such parameter.
fn format_param(row: &Row, name: &str) -> String {
    match row.param(name) {
        Some(Param::Real(loss_rate)) if name == "loss" => format!("{:.0} %", loss_rate * 100.0),
        Some(Param::Whole(number)) => group_thousands(&number.to_string()),
        Some(Param::Word(word)) if word == "protocol" => "Tidings".to_owned(),
        Some(Param::Word(word)) if word == "swim" => "SWIM".to_owned(),
        Some(param) => param.to_string(),
        None => String::new(),
    }
}

fn format_cell(row: &Row, cell_format: CellFormat) -> String {
    match (cell_format, row.expected) {
        (CellFormat::MeasuredAndExpected, Some(expected)) => format!(
            "{} ({})",
            format_three_significant_digits(row.measured),
            format_three_significant_digits(expected)
        ),
        _ => format_three_significant_digits(row.measured),
    }
}

/// Formats `number` with about three significant digits. Large numbers keep all their integer digits, and
/// numbers below 0.001 use scientific notation with one digit.
fn format_three_significant_digits(number: f64) -> String {
    let magnitude = number.abs();
    let decimals = match magnitude {
        0.0 | 99.95.. => 0,
        9.995.. => 1,
        0.9995.. => 2,
        0.0995.. => 3,
        0.001.. => 4,
        _ => return format!("{number:.0e}"),
    };
    let text = format!("{number:.decimals$}");
    if magnitude < 999.5 { text } else { group_thousands(&text) }
}

/// Inserts commas as thousands separators into a string of digits.
fn group_thousands(digits: &str) -> String {
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Appends a summary table with one line per experiment. It counts the experiment's results, the results that
/// have an accepted range, and the results that lie within their range.
fn write_accepted_results_summary(page: &mut String, all_findings: &[Findings]) {
    let _ = write!(
        page,
        "\n## Which results are checked?\n\n\
         If a publication, a formula or a design target says what to expect, a result has an accepted range, \
         and `tidings sim lab` fails when the result is outside that range. The HTML report cites the sources. \
         The simulator does not reproduce two published figures: the mean delay of rumor mongering (Demers et \
         al. 1987, tables 1 and 2), and the maximum staleness in the Scuttlebutt paper, which is lower than \
         the simulated one.\n\n\
         | experiment | results | with an accepted range | within the range |\n|---|--:|--:|--:|\n"
    );
    for findings in all_findings {
        let checked_count = findings.rows.iter().filter(|row| row.has_accepted_range()).count();
        let accepted_count = checked_count - findings.failure_count();
        let _ = writeln!(
            page,
            "| `{}` | {} | {checked_count} | {accepted_count} |",
            findings.experiment,
            findings.rows.len()
        );
    }
}

impl Findings {
    /// Returns the SVG file name for the chart at `figure_index`, for example `spread-1.svg` for index 0.
    fn figure_file_name(&self, figure_index: usize) -> String {
        format!("{}-{}.svg", self.experiment, figure_index + 1)
    }

    /// Renders all of the experiment's charts, as `(file name, SVG document)` pairs.
    #[must_use]
    pub fn render_figures(&self) -> Vec<(String, String)> {
        let figures = self.figures.iter().enumerate();
        figures.map(|(figure_index, figure)| (self.figure_file_name(figure_index), figure.to_svg())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Experiment;

    fn ring_strategy_row(loss: f64, metric: &str, measured: f64) -> Row {
        let params = vec![("way", "ring".into()), ("nodes", 1_000.into()), ("loss", loss.into())];
        Row::new(Experiment::Mongering, params, measured)
            .with_param("fault", "none")
            .with_param("metric", metric)
    }

    #[test]
    fn page_contains_only_sections_with_measurements() {
        let rows = vec![
            ring_strategy_row(0.0, "last_ms", 47.38),
            ring_strategy_row(0.25, "last_ms", 197.16).at_most(200.0),
            ring_strategy_row(0.25, "bytes", 1_081.4),
            ring_strategy_row(0.25, "late", 0.0),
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
    fn page_links_to_no_other_page() {
        let rows = vec![ring_strategy_row(0.0, "last_ms", 47.38)];
        let findings = Findings { experiment: Experiment::Mongering, rows, figures: Vec::new() };
        let page = render_markdown_page(&[findings], 7, "lab");
        assert!(!page.contains("](") && !page.contains(".md"), "{page}");
    }

    #[test]
    fn partition_table_labels_the_mean_as_a_mean() {
        let params = vec![("model", "protocol".into()), ("nodes", 10.into()), ("fanout", 1.into())];
        let rows = vec![Row::new(Experiment::Heal, params, 1.5).with_param("metric", "intervals_to_equal")];
        let findings = Findings { experiment: Experiment::Heal, rows, figures: Vec::new() };
        let page = render_markdown_page(&[findings], 7, "lab");
        assert!(page.contains("| nodes | fan-out | mean | 99th percentile |"), "{page}");
    }

    #[test]
    fn formats_numbers_with_three_significant_digits() {
        let numbers = [0.0, 4e-6, 0.0372, 0.996, 9.996, 41.26, 391.81, 1_877.4, 1_000_000.0];
        let expected = ["0", "4e-6", "0.0372", "0.996", "10.0", "41.3", "392", "1,877", "1,000,000"];
        assert_eq!(numbers.map(format_three_significant_digits), expected);
    }
}
