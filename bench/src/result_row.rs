//! One row of the results: a measurement of Tidings, next to the same measurement of a peer library.
//!
//! The fields of `Row` are also the fields of the JSON output.

use serde::Serialize;
use serde_json::{Map, Value};

/// One row of the benchmark results: one metric of one workload, for Tidings and for at most one peer
/// library.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    /// The name of the workload. If the workload has several metrics, the metric's name follows, as in
    /// `crash/median`.
    pub(crate) work: String,
    /// The parameters of the run, for example the number of nodes and the loss rate.
    pub(crate) params: Map<String, Value>,
    /// The name and version of the peer library. `None` if the workload measures only Tidings.
    pub(crate) peer: Option<String>,
    /// The measurement of the library that Tidings is compared with. `None` if that library cannot run the
    /// workload, or was not measured.
    pub(crate) theirs: Option<f64>,
    /// The measurement of Tidings. `None` if it could not be taken.
    pub(crate) ours: Option<f64>,
    /// The ratio between `ours` and `theirs`, oriented so that a value above 1 means that the other library
    /// beats Tidings. `None` if either measurement is missing.
    pub(crate) ratio: Option<f64>,
    /// The unit of the measurements and of the goal.
    pub(crate) unit: &'static str,
    /// Whether lower or higher measurements are better.
    pub(crate) better: BetterDirection,
    /// The target value for Tidings. `None` if the measure has no target.
    pub(crate) goal: Option<f64>,
    /// Whether the comparison is fair. It is `false` if the other library does less work than Tidings in this
    /// workload.
    pub(crate) comparable: bool,
    /// A footnote for the table that explains a missing measurement.
    #[serde(skip)]
    pub(crate) note: Option<String>,
}

/// The direction in which a measurement improves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BetterDirection {
    /// Lower values are better, as for latency.
    Less,
    /// Higher values are better, as for the largest cluster size.
    More,
}

impl Row {
    /// Creates a row with only the measurement of Tidings. [`Self::with_peer`] adds another library's.
    pub(crate) fn new(measure: &str, unit: &'static str, better: BetterDirection, ours: Option<f64>) -> Self {
        Self {
            work: measure.to_owned(),
            params: Map::new(),
            peer: None,
            theirs: None,
            ours: ours.map(round_to_four_significant_digits),
            ratio: None,
            unit,
            better,
            goal: None,
            comparable: true,
            note: None,
        }
    }

    /// Adds the parameter `name` to the row.
    pub(crate) fn with_param(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.params.insert(name.to_owned(), value.into());
        self
    }

    /// Returns whether the row has the parameter `name` with this `value`.
    pub(crate) fn has_param(&self, name: &str, value: impl Into<Value>) -> bool {
        self.params.get(name) == Some(&value.into())
    }

    /// Adds a peer library's measurement and computes its ratio to the measurement of Tidings.
    ///
    /// `resolution` is the smallest value that the workload can distinguish from zero. The ratio treats any
    /// lower measurement as `resolution`, so two such measurements count as equal.
    pub(crate) fn with_peer(mut self, peer: String, theirs: Option<f64>, resolution: f64) -> Self {
        self.peer = Some(peer);
        self.theirs = theirs.map(round_to_four_significant_digits);
        self.ratio = self.theirs.zip(self.ours).map(|(theirs, ours)| {
            let theirs = theirs.max(resolution);
            let ours = ours.max(resolution);
            round_to_four_significant_digits(match self.better {
                BetterDirection::Less => ours / theirs,
                BetterDirection::More => theirs / ours,
            })
        });
        self
    }

    /// Sets the target value for Tidings.
    pub(crate) fn with_goal(mut self, goal: Option<f64>) -> Self {
        self.goal = goal;
        self
    }

    /// Marks the comparison as unfair, because the other library does less work than Tidings.
    pub(crate) fn mark_not_comparable(mut self) -> Self {
        self.comparable = false;
        self
    }

    /// Adds a footnote that explains a missing measurement, or how one was obtained.
    pub(crate) fn with_note(mut self, note: impl Into<String>) -> Self {
        self.note = Some(note.into());
        self
    }

    /// Returns whether Tidings meets the goal, or `None` if the row has no goal or no measurement.
    pub(crate) fn is_goal_reached(&self) -> Option<bool> {
        let ours = self.ours?;
        let goal = self.goal?;
        Some(match self.better {
            BetterDirection::Less => ours <= goal,
            BetterDirection::More => ours >= goal,
        })
    }

    /// Formats the parameters as one comma-separated line.
    pub(crate) fn format_params(&self) -> String {
        let format_value = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let pairs: Vec<_> =
            self.params.iter().map(|(name, value)| format!("{name} {}", format_value(value))).collect();
        pairs.join(", ")
    }
}

/// Rounds `value` to four significant digits, which is more precision than any of the measurements has.
fn round_to_four_significant_digits(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    format!("{value:.3e}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row_with_peer(better: BetterDirection, ours: f64, theirs: f64) -> Row {
        Row::new("w", "s", better, Some(ours)).with_peer("peer 1".to_owned(), Some(theirs), 0.5)
    }

    #[test]
    fn ratio_is_above_one_when_the_peer_is_better() {
        assert_eq!(row_with_peer(BetterDirection::Less, 4.0, 2.0).ratio, Some(2.0));
        assert_eq!(row_with_peer(BetterDirection::More, 4.0, 2.0).ratio, Some(0.5));
    }

    #[test]
    fn measurements_below_the_resolution_count_as_equal() {
        assert_eq!(row_with_peer(BetterDirection::Less, 0.0, 0.0).ratio, Some(1.0));
        assert_eq!(row_with_peer(BetterDirection::Less, 1.0, 0.0).ratio, Some(2.0));
    }

    #[test]
    fn row_without_a_peer_measurement_has_no_ratio() {
        let row =
            Row::new("w", "s", BetterDirection::Less, Some(1.0)).with_peer("peer 1".to_owned(), None, 0.0);
        assert_eq!((row.theirs, row.ratio), (None, None));
    }

    #[test]
    fn goal_check_respects_whether_lower_or_higher_is_better() {
        assert_eq!(
            row_with_peer(BetterDirection::Less, 4.0, 2.0).with_goal(Some(4.0)).is_goal_reached(),
            Some(true)
        );
        assert_eq!(
            row_with_peer(BetterDirection::More, 3.0, 2.0).with_goal(Some(4.0)).is_goal_reached(),
            Some(false)
        );
        assert_eq!(row_with_peer(BetterDirection::More, 3.0, 2.0).is_goal_reached(), None);
    }
}
