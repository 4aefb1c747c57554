//! Draws the chart for the Markdown report: the time to detect a crash against the rate of false
//! positives.

use std::collections::BTreeMap;

use serde_json::Value;
use tidings_sim::lab::{Axis, Figure, Series, SeriesStyle};

use crate::result_row::Row;
use crate::workload::Workload;

/// The file name of the chart, which is written to a folder next to the report.
pub(crate) const FILE_NAME: &str = "false-positives.svg";

/// The caption that the report shows below the chart.
pub(crate) const CAPTION: &str = "The chart plots how often running nodes are wrongly marked as unreachable against the time until half of \
     the nodes detect a real crash. Each library is measured with no packet loss and with 25 % loss, using both its default \
     failure detection timeout (\"patience\") and a timeout of 2 s. A logarithmic axis cannot show zero, so a run without \
     false positives is drawn as if it had one.";

/// Builds the chart of crash detection time against false positives. Returns `None` unless both the `crash`
/// and the `false-convictions` workloads ran at full size.
pub(crate) fn false_positives_chart(results: &[(Workload, Vec<Row>)]) -> Option<Figure> {
    let rows: Vec<_> = results.iter().flat_map(|(_, rows)| rows).collect();
    let mut points: BTreeMap<(String, String), Vec<(f64, f64)>> = BTreeMap::new();
    for crash_row in rows.iter().filter(|row| row.work == "crash/median" && row.has_param("nodes", 128)) {
        let is_matching_row = |row: &&&Row| {
            let has_same_param = |name| row.params.get(name) == crash_row.params.get(name);
            row.work == "false-convictions"
                && row.has_param("stalls", false)
                && has_same_param("loss")
                && has_same_param("patience")
                && row.peer == crash_row.peer
        };
        let Some(false_positive_row) = rows.iter().find(is_matching_row) else { continue };
        let Some(peer) = &crash_row.peer else { continue };
        let patience = crash_row.params.get("patience").and_then(Value::as_str).unwrap_or_default();
        let implementations = [
            ("tidings", crash_row.ours, false_positive_row.ours, "our node-hours"),
            (peer.as_str(), crash_row.theirs, false_positive_row.theirs, "their node-hours"),
        ];
        for (implementation, detection_seconds, rate, hours_param) in implementations {
            let node_hours = false_positive_row.params.get(hours_param).and_then(Value::as_f64);
            let (Some(detection_seconds), Some(rate), Some(node_hours)) =
                (detection_seconds, rate, node_hours)
            else {
                continue;
            };
            let point = (detection_seconds, rate.max(1.0 / node_hours));
            let series_points = points.entry((implementation.to_owned(), patience.to_owned())).or_default();
            // The Tidings measurement is repeated in the row of each peer, but must be drawn only once.
            if !series_points.contains(&point) {
                series_points.push(point);
            }
        }
    }
    let mut series = Vec::new();
    for (colour, ((implementation, patience), points)) in points.into_iter().enumerate() {
        series.push(Series::new(
            format!("{implementation}, patience {patience}"),
            colour,
            SeriesStyle::Points,
            points,
        ));
    }
    let figure = Figure {
        title: "False positives and the time to detect a crash".to_owned(),
        x: Axis::linear("seconds until half of the nodes detect a crash"),
        y: Axis::log("false positives per node-hour"),
        series,
    };
    (!figure.series.is_empty()).then_some(figure)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result_row::BetterDirection;
    use crate::workload;

    #[test]
    fn chart_point_needs_both_crash_and_false_positive_results() {
        let row = |measure, ours, theirs| {
            let row = Row::new(measure, "s", BetterDirection::Less, Some(ours))
                .with_param("loss", 0.25)
                .with_param("patience", "2 s");
            row.with_peer("peer 1".to_owned(), Some(theirs), 1.0)
        };
        let crash_row = row("crash/median", 2.5, 4.0).with_param("nodes", 128);
        let false_positive_row = row("false-convictions", 0.0, 7.0).with_param("stalls", false);
        let false_positive_row =
            false_positive_row.with_param("our node-hours", 50.0).with_param("their node-hours", 10.0);
        let workload = workload::ALL_WORKLOADS[0];
        let figure = false_positives_chart(&[(workload, vec![crash_row.clone(), false_positive_row])])
            .expect("the chart has points");
        let drawn: Vec<_> =
            figure.series.iter().map(|series| (series.name.as_str(), &series.points[..])).collect();
        let peer = ("peer 1, patience 2 s", &[(4.0, 7.0)][..]);
        assert_eq!(drawn, [peer, ("tidings, patience 2 s", &[(2.5, 0.02)][..])]);
        assert!(false_positives_chart(&[(workload, vec![crash_row])]).is_none());
    }
}
