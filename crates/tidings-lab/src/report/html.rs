//! Renders experiment results as one self-contained HTML page, with inline SVG charts and light and dark
//! themes.
//!
//! This is the report that `tidings sim lab` writes.

use std::fmt::Write as _;

use crate::findings::Findings;

/// Renders `all_findings` as an HTML page that loads no external resources. `seed` is the lab's random seed,
/// which the page displays.
#[must_use]
pub fn render_html_report(all_findings: &[Findings], seed: u64) -> String {
    let mut page = String::from(HTML_HEADER);
    let row_count: usize = all_findings.iter().map(|findings| findings.rows.len()).sum();
    let failure_count: usize = all_findings.iter().map(Findings::failure_count).sum();
    let _ = writeln!(
        page,
        "<p>This report compares {row_count} simulated measurements with their expected values. Measurements \
         outside their accepted range: {failure_count}. Random seed {seed}, tidings {}.</p>",
        env!("CARGO_PKG_VERSION")
    );
    for findings in all_findings {
        write_experiment_section(&mut page, findings);
    }
    page.push_str("</main></body></html>\n");
    page
}

fn write_experiment_section(page: &mut String, findings: &Findings) {
    let description = findings.experiment.description();
    let _ =
        writeln!(page, "<section><h2>{}</h2><p>{}</p>", findings.experiment, prose_to_html(description.what));
    let _ = writeln!(page, "<p><b>Expected values</b>: {}</p>", prose_to_html(description.source));
    for figure in &findings.figures {
        let _ = writeln!(page, "<figure>{}</figure>", figure.to_svg());
    }
    page.push_str("<div class=\"wide\"><table><thead><tr>");
    for column in findings.column_names() {
        let _ = write!(page, "<th>{column}</th>");
    }
    page.push_str("</tr></thead><tbody>\n");
    for (row, cells) in findings.rows.iter().zip(findings.formatted_rows()) {
        let class = match (row.has_accepted_range(), row.is_accepted()) {
            (false, _) => "told",
            (true, true) => "ok",
            (true, false) => "bad",
        };
        let _ = write!(page, "<tr class=\"{class}\">");
        for cell in cells {
            let _ = write!(page, "<td>{}</td>", escape_html(&cell));
        }
        page.push_str("</tr>\n");
    }
    page.push_str("</tbody></table></div>\n");
    for note in description.notes {
        let _ = writeln!(page, "<p>{}</p>", prose_to_html(note));
    }
    page.push_str("</section>\n");
}

/// Escapes `text` for HTML, and wraps each span between backticks in a `<code>` element.
fn prose_to_html(text: &str) -> String {
    let escaped = escape_html(text);
    let render_part = |(index, render_part): (usize, &str)| {
        if index % 2 == 0 { render_part.to_owned() } else { format!("<code>{render_part}</code>") }
    };
    escaped.split('`').enumerate().map(render_part).collect()
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// The start of the report page, including its style sheet and main heading.
const HTML_HEADER: &str = r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>tidings sim lab</title>
<style>
:root { color-scheme: light dark; --ink: #1c2330; --paper: #fff; --line: #d4d9e2; --ok: #1a7f45; --bad: #c02b2b; --soft: #667080; }
@media (prefers-color-scheme: dark) {
  :root { --ink: #dde3ec; --paper: #14181f; --line: #333b48; --ok: #4cc583; --bad: #ff7b72; --soft: #98a3b3; }
}
body { margin: 0; background: var(--paper); color: var(--ink); font: 16px/1.5 system-ui, sans-serif; }
main { max-width: 60rem; margin: 0 auto; padding: 1rem; }
h2 { margin-top: 2.5rem; border-bottom: 1px solid var(--line); }
figure { margin: 1rem 0; }
figure svg { max-width: 100%; height: auto; }
.wide { overflow-x: auto; }
table { border-collapse: collapse; font-size: 0.875rem; font-variant-numeric: tabular-nums; }
th, td { padding: 0.15rem 0.75rem 0.15rem 0; text-align: left; white-space: nowrap; border-bottom: 1px solid var(--line); }
td:last-child { font-weight: 600; }
.ok td:last-child { color: var(--ok); }
.bad td:last-child { color: var(--bad); }
.told td:last-child { color: var(--soft); font-weight: normal; }
</style></head><body><main>
<h1>Tidings simulation results</h1>
"#;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Experiment;
    use crate::findings::Row;
    use crate::report::figure::{Axis, Figure, Series, SeriesStyle};

    #[test]
    fn report_is_self_contained_and_shows_failed_rows() {
        let row = |measured| {
            Row::new(Experiment::Heal, vec![("mode", "<pull>".into())], measured)
                .with_relative_tolerance(5.0, 0.1)
        };
        let series = vec![Series::new("a", 0, SeriesStyle::Points, vec![(1.0, 2.0)])];
        let figure =
            Figure { title: "A title".to_owned(), x: Axis::linear("x"), y: Axis::linear("y"), series };
        let rows = vec![row(5.0), row(9.0)];
        let page =
            render_html_report(&[Findings { experiment: Experiment::Heal, rows, figures: vec![figure] }], 7);
        for external_reference in ["src=", "href", "@import", "url("] {
            assert!(!page.contains(external_reference), "{external_reference}");
        }
        assert!(page.contains("outside their accepted range: 1. Random seed 7"), "{page}");
        assert!(page.contains("<td>&lt;pull&gt;</td>") && page.contains("A title"), "{page}");
        assert!(page.contains("<tr class=\"bad\">") && page.contains("prefers-color-scheme: dark"));
    }
}
