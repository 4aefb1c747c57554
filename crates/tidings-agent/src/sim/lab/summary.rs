//! Summarises the main result of a `tidings sim lab` experiment in plain sentences.
//!
//! The summary is printed above the experiment's table. Only the spread and balancing experiments have one.

use tidings_sim::lab::{Experiment, Findings, Row};

use crate::sim::join_with_and;

/// Returns the summary of an experiment, one sentence per line. Returns `None` for experiments whose results
/// are printed only as a table.
pub(super) fn summarise_findings(findings: &Findings) -> Option<Vec<String>> {
    if findings.experiment == Experiment::Spread {
        summarise_write_spread(&findings.rows)
    } else if findings.experiment == Experiment::Balancing {
        summarise_load_balancing(&findings.rows)
    } else {
        None
    }
}

fn summarise_write_spread(rows: &[Row]) -> Option<Vec<String>> {
    let mean_rows: Vec<_> = rows
        .iter()
        .filter(|row| row.param_equals("timing", "sync") && row.param_equals("metric", "rounds"))
        .collect();
    let mut lines = vec![
        "In a model with synchronous rounds, one write reached every node after this many rounds on average:"
            .to_owned(),
    ];
    let mut growth_phrases = Vec::new();
    for series in mean_rows.chunk_by(|left, right| left.param("mode") == right.param("mode")) {
        let mode = series.first()?.param("mode")?;
        let points: Vec<_> = series
            .iter()
            .map(|row| format!("{:.1} for {} nodes", row.measured, row.numeric_param("nodes")))
            .collect();
        lines.push(format!("With {mode}, {}.", join_with_and(&points)));
        growth_phrases.extend(
            rounds_per_tenfold_growth(series).map(|rounds| format!("{rounds:.1} rounds with {mode}")),
        );
    }
    if !growth_phrases.is_empty() {
        lines.push(format!("Ten times as many nodes added about {}.", join_with_and(&growth_phrases)));
    }
    Some(lines)
}

/// Returns how many more rounds a write takes to spread when the cluster grows tenfold. Returns `None` unless
/// the measured cluster sizes span at least that factor.
fn rounds_per_tenfold_growth(series: &[&Row]) -> Option<f64> {
    let compare_node_counts =
        |left: &&&Row, right: &&&Row| left.numeric_param("nodes").total_cmp(&right.numeric_param("nodes"));
    let smallest = series.iter().min_by(compare_node_counts)?;
    let largest = series.iter().max_by(compare_node_counts)?;
    let factor = largest.numeric_param("nodes") / smallest.numeric_param("nodes");
    (factor >= 10.0).then(|| (largest.measured - smallest.measured) / factor.log10())
}

fn summarise_load_balancing(rows: &[Row]) -> Option<Vec<String>> {
    let wait_factor = |strategy: &str, load_age_seconds: f64| {
        rows.iter()
            .find(|row| row.param_equals("by", strategy) && row.numeric_param("age_s") == load_age_seconds)
            .map(|row| row.measured)
    };
    let describe_fresh_and_stale = |strategy: &str| {
        let fresh = wait_factor(strategy, 0.0)?;
        let stale = wait_factor(strategy, 1.0)?;
        Some(format!("{fresh:.2} with fresh load figures and {stale:.2} with figures 1 s old"))
    };
    Some(vec![
        format!(
            "With round robin, which ignores load, a request waited {:.2} times as long as it takes to \
             serve.",
            wait_factor("round-robin", 0.0)?
        ),
        format!(
            "When callers chose the least loaded server, that factor was {}.",
            describe_fresh_and_stale("least-load")?
        ),
        format!(
            "With the default strategy, adaptive, that factor was {}.",
            describe_fresh_and_stale("adaptive")?
        ),
    ])
}
