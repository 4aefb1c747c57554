//! The main result of an experiment in plain sentences, one per line.

use tidings_sim::lab::{Experiment, Findings, Row};

use crate::sim::join_with_and;

/// The first paragraph of the output. `None` for experiments that only have a table.
pub(super) fn summarise_findings(findings: &Findings) -> Option<Vec<String>> {
    if findings.experiment == Experiment::Spread {
        summarise_spread(&findings.rows)
    } else if findings.experiment == Experiment::Balancing {
        summarise_balancing(&findings.rows)
    } else {
        None
    }
}

fn summarise_spread(rows: &[Row]) -> Option<Vec<String>> {
    let means: Vec<_> = rows
        .iter()
        .filter(|row| row.param_equals("timing", "sync") && row.param_equals("metric", "rounds"))
        .collect();
    let mut lines = vec![
        "In a model with synchronous rounds, one write reached every node after this many rounds on average:"
            .to_owned(),
    ];
    let mut growth = Vec::new();
    for series in means.chunk_by(|one, other| one.param("mode") == other.param("mode")) {
        let mode = series.first()?.param("mode")?;
        let points: Vec<_> = series
            .iter()
            .map(|row| format!("{:.1} for {} nodes", row.measured, row.numeric_param("nodes")))
            .collect();
        lines.push(format!("With {mode}, {}.", join_with_and(&points)));
        growth.extend(
            added_rounds_per_tenfold_growth(series).map(|rounds| format!("{rounds:.1} rounds with {mode}")),
        );
    }
    if !growth.is_empty() {
        lines.push(format!("Ten times as many nodes added about {}.", join_with_and(&growth)));
    }
    Some(lines)
}

/// How many rounds a tenfold cluster adds. `None` unless the measured sizes span at least that factor.
fn added_rounds_per_tenfold_growth(series: &[&Row]) -> Option<f64> {
    let by_nodes =
        |one: &&&Row, other: &&&Row| one.numeric_param("nodes").total_cmp(&other.numeric_param("nodes"));
    let smallest = series.iter().min_by(by_nodes)?;
    let largest = series.iter().max_by(by_nodes)?;
    let factor = largest.numeric_param("nodes") / smallest.numeric_param("nodes");
    (factor >= 10.0).then(|| (largest.measured - smallest.measured) / factor.log10())
}

fn summarise_balancing(rows: &[Row]) -> Option<Vec<String>> {
    let wait = |by: &str, age: f64| {
        rows.iter()
            .find(|row| row.param_equals("by", by) && row.numeric_param("age_s") == age)
            .map(|row| row.measured)
    };
    let fresh_and_stale = |by: &str| {
        let fresh = wait(by, 0.0)?;
        let stale = wait(by, 1.0)?;
        Some(format!("{fresh:.2} with fresh load figures and {stale:.2} with figures 1 s old"))
    };
    Some(vec![
        format!(
            "With round robin, which ignores load, a request waited {:.2} times as long as it takes to serve.",
            wait("round-robin", 0.0)?
        ),
        format!("With the least loaded server, that factor was {}.", fresh_and_stale("least-load")?),
        format!("With the default, adaptive, it was {}.", fresh_and_stale("adaptive")?),
    ])
}
