//! A row of a result: what was measured, and what was expected.

use std::fmt;

use crate::experiment::Experiment;
use crate::figure::Figure;

/// What an experiment found.
#[derive(Debug, Clone)]
pub struct Findings {
    /// Which experiment.
    pub experiment: Experiment,
    /// Measured values beside expected ones.
    pub rows: Vec<Row>,
    /// Pictures of the results.
    pub figures: Vec<Figure>,
}

/// A measured value beside the expected one.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// The experiment it belongs to.
    pub experiment: Experiment,
    /// The settings of the measurement, by name.
    pub params: Vec<(&'static str, Param)>,
    /// The measured value.
    pub measured: f64,
    /// The expected value. `None` if none is known.
    pub expected: Option<f64>,
    /// The least value that is accepted. `None` if nothing is too little.
    pub low: Option<f64>,
    /// The greatest value that is accepted. `None` if nothing is too much.
    pub high: Option<f64>,
}

/// A setting of a row.
#[derive(Debug, Clone, PartialEq)]
pub enum Param {
    /// A word.
    Word(String),
    /// A whole number.
    Whole(u64),
    /// A share, or another number with a fraction.
    Real(f64),
}

impl Row {
    /// A row that is not judged yet.
    #[must_use]
    pub fn new(experiment: Experiment, params: Vec<(&'static str, Param)>, measured: f64) -> Self {
        Self { experiment, params, measured, expected: None, low: None, high: None }
    }

    /// The same row with another word among its settings.
    #[must_use]
    pub fn with_param(mut self, name: &'static str, word: &str) -> Self {
        self.params.push((name, word.into()));
        self
    }

    /// The same row with an expected value. That alone does not judge the row.
    #[must_use]
    pub fn with_expected(self, expected: f64) -> Self {
        Self { expected: Some(expected), ..self }
    }

    /// The same row, accepted from `low` to `high`.
    #[must_use]
    pub fn within(self, low: f64, high: f64) -> Self {
        Self { low: Some(low), high: Some(high), ..self }
    }

    /// The same row, accepted up to `margin` below or above `expected`.
    #[must_use]
    pub fn with_absolute_tolerance(self, expected: f64, margin: f64) -> Self {
        self.with_expected(expected).within(expected - margin, expected + margin)
    }

    /// The same row, accepted up to a `share` of `expected` below or above it.
    #[must_use]
    pub fn with_relative_tolerance(self, expected: f64, share: f64) -> Self {
        self.with_absolute_tolerance(expected, expected * share)
    }

    /// The same row, accepted up to `high`.
    #[must_use]
    pub fn at_most(self, high: f64) -> Self {
        Self { high: Some(high), ..self }
    }

    /// The same row, accepted from `low` on.
    #[must_use]
    pub fn at_least(self, low: f64) -> Self {
        Self { low: Some(low), ..self }
    }

    /// Whether the measured value is accepted. A row that is not judged is always ok.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.low.is_none_or(|low| low <= self.measured) && self.high.is_none_or(|high| self.measured <= high)
    }

    /// Whether there are values that are not accepted.
    #[must_use]
    pub fn has_accepted_range(&self) -> bool {
        self.low.is_some() || self.high.is_some()
    }

    /// The setting `name`.
    #[must_use]
    pub fn param(&self, name: &str) -> Option<&Param> {
        self.params.iter().find(|(other, _)| *other == name).map(|(_, param)| param)
    }

    /// Whether the setting `name` is the word `word`.
    #[must_use]
    pub fn param_equals(&self, name: &str, word: &str) -> bool {
        matches!(self.param(name), Some(Param::Word(other)) if other == word)
    }

    /// The setting `name` as a number. Zero if it has none.
    #[must_use]
    pub fn numeric_param(&self, name: &str) -> f64 {
        match self.param(name) {
            Some(Param::Whole(number)) => *number as f64,
            Some(Param::Real(number)) => *number,
            Some(Param::Word(_)) | None => 0.0,
        }
    }

    /// The accepted range, for people. Empty if the row is not judged.
    #[must_use]
    pub fn format_accepted_range(&self) -> String {
        match (self.low, self.high) {
            (None, None) => String::new(),
            (Some(low), None) => format!("≥ {}", format_number(low)),
            (None, Some(high)) => format!("≤ {}", format_number(high)),
            (Some(low), Some(high)) => format!("{} – {}", format_number(low), format_number(high)),
        }
    }

    /// The result as a word.
    #[must_use]
    pub fn verdict_label(&self) -> &'static str {
        match (self.has_accepted_range(), self.is_accepted()) {
            (false, _) => "not judged",
            (true, true) => "ok",
            (true, false) => "NOT OK",
        }
    }
}

impl Findings {
    /// How many rows are not ok.
    #[must_use]
    pub fn failure_count(&self) -> usize {
        self.rows.iter().filter(|row| !row.is_accepted()).count()
    }

    /// The names of the columns: all settings in the order in which they appear, with the metric last, and then the
    /// measured value, the expected one, the accepted range and the result.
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

    /// Each row as text, in the order of the columns.
    #[must_use]
    pub fn formatted_rows(&self) -> Vec<Vec<String>> {
        let columns = self.column_names();
        let settings = &columns[..columns.len() - 4];
        let line = |row: &Row| {
            let setting = |name: &&str| row.param(name).map_or(String::new(), Param::to_string);
            let mut line: Vec<String> = settings.iter().map(setting).collect();
            line.push(format_number(row.measured));
            line.push(row.expected.map_or(String::new(), format_number));
            line.extend([row.format_accepted_range(), row.verdict_label().to_owned()]);
            line
        };
        self.rows.iter().map(line).collect()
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

/// A number for people. Small numbers have more decimals.
#[must_use]
pub(crate) fn format_number(number: f64) -> String {
    let size = number.abs();
    if size == 0.0 {
        "0".to_owned()
    } else if size < 0.001 {
        format!("{number:.2e}")
    } else if size < 0.1 {
        format!("{number:.4}")
    } else if size < 1.0 {
        format!("{number:.3}")
    } else if size < 1_000.0 {
        format!("{number:.2}")
    } else {
        format!("{number:.0}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(measured: f64) -> Row {
        Row::new(Experiment::Spread, vec![("nodes", 100.into()), ("mode", "push".into())], measured)
    }

    #[test]
    fn a_row_is_ok_within_its_band_alone() {
        assert!(row(5.0).is_accepted() && !row(5.0).has_accepted_range());
        assert!(row(5.2).with_absolute_tolerance(5.0, 0.25).is_accepted());
        assert!(!row(5.3).with_absolute_tolerance(5.0, 0.25).is_accepted());
        assert!(row(-9.0).at_most(5.0).is_accepted() && !row(5.1).at_most(5.0).is_accepted());
        assert!(row(5.1).at_least(5.0).is_accepted() && !row(4.9).at_least(5.0).is_accepted());
        assert!(
            !row(f64::NAN).with_relative_tolerance(5.0, 0.1).is_accepted(),
            "what is no number is not ok"
        );
    }

    #[test]
    fn people_see_each_row_as_words() {
        let other = Row::new(Experiment::Spread, vec![("k", 2.into())], 0.000_004);
        let rows = vec![
            row(5.2).with_absolute_tolerance(5.0, 0.25),
            other,
            row(7.0).with_absolute_tolerance(5.0, 0.25),
        ];
        let findings = Findings { experiment: Experiment::Spread, rows, figures: Vec::new() };
        assert_eq!(findings.column_names(), ["nodes", "mode", "k", "measured", "expected", "accepted", ""]);
        assert_eq!(findings.formatted_rows()[0], ["100", "push", "", "5.20", "5.00", "4.75 – 5.25", "ok"]);
        assert_eq!(findings.formatted_rows()[1], ["", "", "2", "4.00e-6", "", "", "not judged"]);
        assert_eq!(findings.formatted_rows()[2][6], "NOT OK");
        assert_eq!(findings.failure_count(), 1);
    }
}
