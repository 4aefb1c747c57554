//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use crate::{Experiment, ExperimentDescription, Figure, Findings, Lab, Row, SpreadSettings};

#[doc(hidden)]
pub use crate::{
    ExperimentDescription as Text, SeriesStyle as Marks, SpreadSettings as Spread,
    UnknownExperimentError as Unknown, render_html_report as report, render_markdown_page as book,
    render_page_figures as pictures,
};

#[doc(hidden)]
impl Findings {
    pub fn pictures(&self) -> Vec<(String, String)> {
        self.render_figures()
    }

    pub fn failures(&self) -> usize {
        self.failure_count()
    }

    pub fn columns(&self) -> Vec<&'static str> {
        self.column_names()
    }

    pub fn lines(&self) -> Vec<Vec<String>> {
        self.formatted_rows()
    }
}

#[doc(hidden)]
impl Lab<'_> {
    pub fn spread(&self, asked: &SpreadSettings) -> Findings {
        self.run_spread(asked)
    }
}

#[doc(hidden)]
impl Experiment {
    pub fn text(self) -> ExperimentDescription {
        self.description()
    }
}

#[doc(hidden)]
impl Figure {
    pub fn svg(&self) -> String {
        self.to_svg()
    }
}

#[doc(hidden)]
impl Row {
    pub fn with(self, name: &'static str, word: &str) -> Self {
        self.with_param(name, word)
    }

    pub fn expect(self, expected: f64) -> Self {
        self.with_expected(expected)
    }

    pub fn give_or_take(self, expected: f64, margin: f64) -> Self {
        self.with_absolute_tolerance(expected, margin)
    }

    pub fn near(self, expected: f64, share: f64) -> Self {
        self.with_relative_tolerance(expected, share)
    }

    pub fn ok(&self) -> bool {
        self.is_accepted()
    }

    pub fn is_judged(&self) -> bool {
        self.has_accepted_range()
    }

    pub fn is(&self, name: &str, word: &str) -> bool {
        self.param_equals(name, word)
    }

    pub fn number(&self, name: &str) -> f64 {
        self.numeric_param(name)
    }

    pub fn band(&self) -> String {
        self.format_accepted_range()
    }

    pub fn mark(&self) -> &'static str {
        self.verdict_label()
    }
}
