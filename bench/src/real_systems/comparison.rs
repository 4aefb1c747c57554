//! Takes several systems through the same steps, and turns their results into rows.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::system::System;
use crate::result_row::{BetterDirection, Row};
use crate::workload::BenchContext;

/// The smallest measurement that counts as different from zero, in any of the units in use.
const RESOLUTION: f64 = 0.001;

/// One value for each system under test, such as its cluster or its measurements. Tidings comes first.
///
/// A system that fails in one step skips all later steps, and its rows have a note instead of a figure.
pub(crate) struct Comparison<T>(Vec<Entry<T>>);

struct Entry<T> {
    system: System,
    label: String,
    outcome: Result<T>,
}

/// The description of a figure that is reported for every system.
pub(crate) struct Metric {
    name: &'static str,
    unit: &'static str,
    better: BetterDirection,
    goal: Option<f64>,
    relative_goals: Vec<(System, f64)>,
}

impl Metric {
    /// Creates a metric without a goal.
    pub(crate) fn new(name: &'static str, unit: &'static str, better: BetterDirection) -> Self {
        Self { name, unit, better, goal: None, relative_goals: Vec::new() }
    }

    /// Sets a fixed target value for Tidings.
    pub(crate) fn with_goal(mut self, goal: f64) -> Self {
        self.goal = Some(goal);
        self
    }

    /// Sets the target value in the row of `peer` to `factor` times that peer's measurement.
    pub(crate) fn with_relative_goal(mut self, peer: System, factor: f64) -> Self {
        self.relative_goals.push((peer, factor));
        self
    }

    fn goal_beside(&self, peer: System, theirs: Option<f64>) -> Option<f64> {
        match self.relative_goals.iter().find(|(system, _)| *system == peer) {
            Some((_, factor)) => theirs.map(|theirs| theirs * factor),
            None => self.goal,
        }
    }
}

impl<T> Comparison<T> {
    /// Calls `step` with the executable of Tidings, of the baseline if there is one, and of each of `peers`.
    pub(crate) async fn start(
        bench: &BenchContext<'_>,
        peers: &[System],
        mut step: impl AsyncFnMut(System, &Path) -> Result<T>,
    ) -> Self {
        let mut systems = vec![System::Tidings];
        systems.extend(bench.baseline.map(|_| System::Baseline));
        systems.extend(peers);
        let mut entries = Vec::new();
        for system in systems {
            let label = system.label(bench);
            let outcome = match system.program(bench) {
                Ok(program) => step(system, &program).await,
                Err(error) => Err(error),
            };
            entries.push(Entry { system, label, outcome });
        }
        Self(entries)
    }

    /// Returns the number of systems that have not failed.
    pub(crate) fn running_count(&self) -> usize {
        self.0.iter().filter(|entry| entry.outcome.is_ok()).count()
    }

    /// Runs `step` for one system after the other.
    pub(crate) async fn take_turns(&mut self, mut step: impl AsyncFnMut(&mut T) -> Result<()>) {
        for entry in &mut self.0 {
            entry.advance(&mut step).await;
        }
    }

    /// Runs `step` for all systems at once, starting each one `offset` after the previous one.
    pub(crate) async fn overlap(&mut self, offset: Duration, step: impl AsyncFn(&mut T) -> Result<()>) {
        let step = &step;
        join_all(self.0.iter_mut().zip(0..).map(|(entry, index)| async move {
            sleep(offset * index).await;
            entry.advance(step).await;
        }))
        .await;
    }

    /// Returns one row of `metric` for each peer, or a row with only Tidings if there are no peers.
    pub(crate) fn rows(&self, metric: &Metric, figure: impl Fn(&T) -> Option<f64>) -> Vec<Row> {
        let figure_of = |entry: &Entry<T>| entry.outcome.as_ref().ok().and_then(&figure);
        let (tidings, peers) = self.0.split_first().expect("Tidings always takes part");
        let mut our_row = Row::new(metric.name, metric.unit, metric.better, figure_of(tidings));
        our_row.note = tidings.failure_note();
        if peers.is_empty() {
            return vec![our_row.with_goal(metric.goal)];
        }
        let mut rows = Vec::new();
        for peer in peers {
            let theirs = figure_of(peer);
            let mut row = our_row.clone().with_peer(peer.label.clone(), theirs, RESOLUTION);
            row.note = row
                .note
                .into_iter()
                .chain(peer.failure_note())
                .reduce(|first, second| format!("{first}; {second}"));
            rows.push(row.with_goal(metric.goal_beside(peer.system, theirs)));
        }
        rows
    }
}

impl<T> Entry<T> {
    async fn advance(&mut self, step: impl AsyncFnOnce(&mut T) -> Result<()>) {
        if let Ok(value) = &mut self.outcome
            && let Err(error) = step(value).await
        {
            self.outcome = Err(error);
        }
    }

    fn failure_note(&self) -> Option<String> {
        self.outcome.as_ref().err().map(|error| format!("cannot measure {}: {error:#}", self.system.name()))
    }
}
