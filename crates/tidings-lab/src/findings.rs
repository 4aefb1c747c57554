//! The results of an experiment, as rows of measured and expected values.
//!
//! A row may have an accepted range, which turns it into a pass/fail check. This module also formats rows as
//! table cells, for all kinds of report.

use std::fmt;

use crate::experiment::Experiment;
use crate::report::figure::Figure;

/// The results of one experiment: a table of measurements, and charts.
#[derive(Debug, Clone)]
pub struct Findings {
    /// The experiment that produced these results.
    pub experiment: Experiment,
    /// The measurements, each with its expected value and accepted range.
    pub rows: Vec<Row>,
    /// Charts of the results.
    pub figures: Vec<Figure>,
}

/// One measurement, with its parameters and optionally an expected value and an accepted range.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// The experiment that produced this row.
    pub experiment: Experiment,
    /// The parameters of the measurement as name-value pairs, for example `nodes` = 100.
    pub params: Vec<(&'static str, Param)>,
    /// The measured value.
    pub measured: f64,
    /// The value that theory or a publication predicts, or `None` if there is no prediction.
    pub expected: Option<f64>,
    /// The inclusive lower bound of the accepted range, or `None` if there is no lower bound.
    pub low: Option<f64>,
    /// The inclusive upper bound of the accepted range, or `None` if there is no upper bound.
    pub high: Option<f64>,
}

/// The value of one parameter of a [`Row`].
#[derive(Debug, Clone, PartialEq)]
pub enum Param {
    /// A text value, for example a gossip mode or the name of a metric.
    Word(String),
    /// A non-negative integer, for example a number of nodes.
    Whole(u64),
    /// A floating-point number, for example a loss rate.
    Real(f64),
}

impl Row {
    /// Creates a row with no expected value and no accepted range.
    #[must_use]
    pub fn new(experiment: Experiment, params: Vec<(&'static str, Param)>, measured: f64) -> Self {
        Self { experiment, params, measured, expected: None, low: None, high: None }
    }

    /// Appends a text parameter to the row.
    #[must_use]
    pub fn with_param(mut self, name: &'static str, value: &str) -> Self {
        self.params.push((name, value.into()));
        self
    }

    /// Sets the expected value. This value is only displayed: the accepted range decides whether the row
    /// passes.
    #[must_use]
    pub fn with_expected(self, expected: f64) -> Self {
        Self { expected: Some(expected), ..self }
    }

    /// Sets the accepted range to `low..=high`.
    #[must_use]
    pub fn within(self, low: f64, high: f64) -> Self {
        Self { low: Some(low), high: Some(high), ..self }
    }

    /// Sets the expected value, and accepts measurements that differ from it by at most `margin`.
    #[must_use]
    pub fn with_absolute_tolerance(self, expected: f64, margin: f64) -> Self {
        self.with_expected(expected).within(expected - margin, expected + margin)
    }

    /// Sets the expected value, and accepts measurements that differ from it by at most
    /// `expected * fraction`.
    #[must_use]
    pub fn with_relative_tolerance(self, expected: f64, fraction: f64) -> Self {
        self.with_absolute_tolerance(expected, expected * fraction)
    }

    /// Sets the inclusive upper bound of the accepted range.
    #[must_use]
    pub fn at_most(self, high: f64) -> Self {
        Self { high: Some(high), ..self }
    }

    /// Sets the inclusive lower bound of the accepted range.
    #[must_use]
    pub fn at_least(self, low: f64) -> Self {
        Self { low: Some(low), ..self }
    }

    /// Returns whether the measured value is within the accepted range. A row without a range is always
    /// accepted.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.low.is_none_or(|low| low <= self.measured) && self.high.is_none_or(|high| self.measured <= high)
    }

    /// Returns whether the row has a lower or an upper bound, and can therefore fail.
    #[must_use]
    pub fn has_accepted_range(&self) -> bool {
        self.low.is_some() || self.high.is_some()
    }

    /// Returns the parameter called `name`, if the row has one.
    #[must_use]
    pub fn param(&self, name: &str) -> Option<&Param> {
        self.params.iter().find(|(param_name, _)| *param_name == name).map(|(_, param)| param)
    }

    /// Returns whether the row has a text parameter called `name` that equals `value`.
    #[must_use]
    pub fn param_equals(&self, name: &str, value: &str) -> bool {
        matches!(self.param(name), Some(Param::Word(actual)) if actual == value)
    }

    /// Returns the parameter called `name` as a number, or zero if the parameter is missing or is text.
    #[must_use]
    pub fn numeric_param(&self, name: &str) -> f64 {
        match self.param(name) {
            Some(Param::Whole(number)) => *number as f64,
            Some(Param::Real(number)) => *number,
            Some(Param::Word(_)) | None => 0.0,
        }
    }

    /// Formats the accepted range for display, for example `≤ 5.00`. Returns an empty string if the row has
    /// no range.
    #[must_use]
    pub fn format_accepted_range(&self) -> String {
        match (self.low, self.high) {
            (None, None) => String::new(),
            (Some(low), None) => format!("≥ {}", format_number(low)),
            (None, Some(high)) => format!("≤ {}", format_number(high)),
            (Some(low), Some(high)) => format!("{} – {}", format_number(low), format_number(high)),
        }
    }

    /// Returns `ok` or `NOT OK`, or `not checked` if the row has no accepted range.
    #[must_use]
    pub fn verdict_label(&self) -> &'static str {
        match (self.has_accepted_range(), self.is_accepted()) {
            (false, _) => "not checked",
            (true, true) => "ok",
            (true, false) => "NOT OK",
        }
    }
}

impl Findings {
    /// Returns the number of rows whose measured value is outside the accepted range.
    #[must_use]
    pub fn failure_count(&self) -> usize {
        self.rows.iter().filter(|row| !row.is_accepted()).count()
    }

    /// Returns the headers of the results table.
    ///
    /// The parameters come first, in order of first appearance but with `metric` last. They are followed by
    /// `measured`, `expected`, `accepted`, and an empty header for the verdict.
    #[must_use]
    pub fn column_names(&self) -> Vec<&'static str> {
        let mut columns = Vec::new();
        for (name, _) in self.rows.iter().flat_map(|row| &row.params) {
            if !columns.contains(name) {
                columns.push(*name);
            }
        }
        columns.sort_by_key(|name| *name == "metric");
        columns.extend(["measured", "expected", "accepted", ""]);
        columns
    }

    /// Formats each row as table cells, in the order of [`Self::column_names`].
    #[must_use]
    pub fn formatted_rows(&self) -> Vec<Vec<String>> {
        let columns = self.column_names();
        let param_columns = &columns[..columns.len() - 4];
        let format_row = |row: &Row| {
            let format_param = |name: &&str| row.param(name).map_or(String::new(), Param::to_string);
            let mut cells: Vec<String> = param_columns.iter().map(format_param).collect();
            cells.push(format_number(row.measured));
            cells.push(row.expected.map_or(String::new(), format_number));
            cells.extend([row.format_accepted_range(), row.verdict_label().to_owned()]);
            cells
        };
        self.rows.iter().map(format_row).collect()
    }
}

impl fmt::Display for Param {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => f.write_str(word),
            Self::Whole(number) => number.fmt(f),
            Self::Real(number) => number.fmt(f),
        }
    }
}

impl From<&str> for Param {
    fn from(word: &str) -> Self {
        Self::Word(word.to_owned())
    }
}

impl From<usize> for Param {
    fn from(number: usize) -> Self {
        Self::Whole(number as u64)
    }
}

impl From<f64> for Param {
    fn from(number: f64) -> Self {
        Self::Real(number)
    }
}

/// Formats a number for display, with more decimals for smaller magnitudes and scientific notation below
/// 0.001.
#[must_use]
pub(crate) fn format_number(number: f64) -> String {
    let magnitude = number.abs();
    if magnitude == 0.0 {
        "0".to_owned()
    } else if magnitude < 0.001 {
        format!("{number:.2e}")
    } else if magnitude < 0.1 {
        format!("{number:.4}")
    } else if magnitude < 1.0 {
        format!("{number:.3}")
    } else if magnitude < 1_000.0 {
        format!("{number:.2}")
    } else {
        format!("{number:.0}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread_row(measured: f64) -> Row {
        Row::new(Experiment::Spread, vec![("nodes", 100.into()), ("mode", "push".into())], measured)
    }

    #[test]
    fn accepts_a_row_only_within_its_accepted_range() {
        assert!(spread_row(5.0).is_accepted() && !spread_row(5.0).has_accepted_range());
        assert!(spread_row(5.2).with_absolute_tolerance(5.0, 0.25).is_accepted());
        assert!(!spread_row(5.3).with_absolute_tolerance(5.0, 0.25).is_accepted());
        assert!(spread_row(-9.0).at_most(5.0).is_accepted() && !spread_row(5.1).at_most(5.0).is_accepted());
        assert!(spread_row(5.1).at_least(5.0).is_accepted() && !spread_row(4.9).at_least(5.0).is_accepted());
        assert!(
            !spread_row(f64::NAN).with_relative_tolerance(5.0, 0.1).is_accepted(),
            "NaN is never accepted"
        );
    }

    #[test]
    fn formats_rows_as_table_cells() {
        let unjudged_row = Row::new(Experiment::Spread, vec![("k", 2.into())], 0.000_004);
        let rows = vec![
            spread_row(5.2).with_absolute_tolerance(5.0, 0.25),
            unjudged_row,
            spread_row(7.0).with_absolute_tolerance(5.0, 0.25),
        ];
        let findings = Findings { experiment: Experiment::Spread, rows, figures: Vec::new() };
        assert_eq!(findings.column_names(), ["nodes", "mode", "k", "measured", "expected", "accepted", ""]);
        assert_eq!(findings.formatted_rows()[0], ["100", "push", "", "5.20", "5.00", "4.75 – 5.25", "ok"]);
        assert_eq!(findings.formatted_rows()[1], ["", "", "2", "4.00e-6", "", "", "not checked"]);
        assert_eq!(findings.formatted_rows()[2][6], "NOT OK");
        assert_eq!(findings.failure_count(), 1);
    }
}
