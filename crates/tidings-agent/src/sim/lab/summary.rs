//! The main result of an experiment in plain sentences, one per line.

use tidings_sim::lab::{Experiment, Findings, Row};

use crate::sim::list;

/// The first paragraph of the output. `None` for experiments that only have a table.
pub(super) fn result(findings: &Findings) -> Option<Vec<String>> {
    if findings.experiment == Experiment::Spread {
        spread(&findings.rows)
    } else if findings.experiment == Experiment::Balancing {
        balancing(&findings.rows)
    } else {
        None
    }
}

fn spread(rows: &[Row]) -> Option<Vec<String>> {
    let means: Vec<_> =
        rows.iter().filter(|row| row.is("timing", "sync") && row.is("metric", "rounds")).collect();
    let mut lines = vec![
        "In a model with synchronous rounds, one write reached every node after this many rounds on average:"
            .to_owned(),
    ];
    let mut growth = Vec::new();
    for series in means.chunk_by(|one, other| one.param("mode") == other.param("mode")) {
        let mode = series.first()?.param("mode")?;
        let points: Vec<_> = series
            .iter()
            .map(|row| format!("{:.1} for {} nodes", row.measured, row.number("nodes")))
            .collect();
        lines.push(format!("With {mode}, {}.", list(&points)));
        growth.extend(rounds_per_tenfold(series).map(|rounds| format!("{rounds:.1} rounds with {mode}")));
    }
    if !growth.is_empty() {
        lines.push(format!("Ten times as many nodes added about {}.", list(&growth)));
    }
    Some(lines)
}

/// How many rounds a tenfold cluster adds. `None` unless the measured sizes span at least that factor.
fn rounds_per_tenfold(series: &[&Row]) -> Option<f64> {
    let by_nodes = |one: &&&Row, other: &&&Row| one.number("nodes").total_cmp(&other.number("nodes"));
    let smallest = series.iter().min_by(by_nodes)?;
    let largest = series.iter().max_by(by_nodes)?;
    let factor = largest.number("nodes") / smallest.number("nodes");
    (factor >= 10.0).then(|| (largest.measured - smallest.measured) / factor.log10())
}

fn balancing(rows: &[Row]) -> Option<Vec<String>> {
    let wait = |by: &str, age: f64| {
        rows.iter().find(|row| row.is("by", by) && row.number("age_s") == age).map(|row| row.measured)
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
