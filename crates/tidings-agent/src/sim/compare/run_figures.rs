//! Runs a scenario with several random seeds, and reduces each run to the figures that are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::thread;
use std::time::Duration;

use tidings_api::error::CliError;
use tidings_sim::scenario::{Action, Measurements, Scenario};

use crate::sim::run::{fail_on_violation, read_scenario, replay_command};

/// The gossip intervals within which a write or a crash must be known everywhere, as in the fault test.
const DEADLINE_INTERVALS: u32 = 6;
/// A larger write is bulk data, whose time depends on the links and has no deadline.
const MAX_URGENT_BYTES: usize = 64 << 10;
/// Ends the name of each figure that is a time. The other figures are traffic.
pub(super) const TIME_SUFFIX: &str = " (ms)";

pub(super) struct RunFigures {
    pub(super) is_late: bool,
    pub(super) values: BTreeMap<String, f64>,
}

/// Runs the scenario in `path` with its own seed and the following ones. Fails if any run breaks a promise.
pub(super) fn measure_runs(path: &Path, run_count: u16) -> Result<Vec<RunFigures>, CliError> {
    let scenario = read_scenario(path)?;
    let measure = |&seed: &u64| {
        let scenario = Scenario { seed, ..scenario.clone() };
        let (outcome, measurements) = scenario.run();
        fail_on_violation(&scenario, &outcome, &replay_command(&path.to_string_lossy(), Some(seed)))?;
        Ok(RunFigures { is_late: is_late(&scenario, &measurements), values: figures(&measurements) })
    };
    let seeds: Vec<_> = (0..run_count).map(|offset| scenario.seed.wrapping_add(offset.into())).collect();
    let thread_count = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    thread::scope(|scope| {
        let threads: Vec<_> = seeds
            .chunks(seeds.len().div_ceil(thread_count))
            .map(|seeds| scope.spawn(move || seeds.iter().map(measure).collect::<Result<Vec<_>, CliError>>()))
            .collect();
        let mut runs = Vec::new();
        for thread in threads {
            runs.extend(thread.join().expect("a run reports a panic as a broken promise")?);
        }
        Ok(runs)
    })
}

/// Returns whether a write or a verdict missed its deadline, or a node that never paused was marked as unreachable.
fn is_late(scenario: &Scenario, measurements: &Measurements) -> bool {
    let mut bulk_keys = BTreeSet::new();
    let mut paused_nodes = BTreeSet::new();
    for step in &scenario.steps {
        if let Action::SetMany { keys, bytes: Some(bytes), .. } = &step.action
            && bytes.saturating_mul(keys.len()) > MAX_URGENT_BYTES
        {
            bulk_keys.extend(keys);
        } else if let Action::Pause { node, .. } = step.action {
            paused_nodes.insert(node);
        }
    }
    let deadline = Some(DEADLINE_INTERVALS * scenario.interval);
    measurements
        .writes
        .iter()
        .any(|write| write.missing > 0 || (write.took > deadline && !bulk_keys.contains(&write.key)))
        || measurements.crashes.iter().any(|crash| crash.took.is_none() || crash.took > deadline)
        || measurements.marked_while_running > paused_nodes.len()
}

fn figures(measurements: &Measurements) -> BTreeMap<String, f64> {
    let writes = measurements.writes.iter().map(|write| (format!("writes of {}", write.key), write.took));
    let crashes = measurements.crashes.iter().map(|crash| ("crash detection".to_owned(), crash.took));
    let mut times = BTreeMap::<String, Vec<Duration>>::new();
    for (name, took) in writes.chain(crashes) {
        times.entry(name).or_default().extend(took);
    }
    times.insert("delivery of messages".to_owned(), measurements.message_delays.clone());
    let counts = measurements.traffic.counts;
    let mut figures = BTreeMap::from([
        ("bytes".to_owned(), (counts.bytes + counts.stream_bytes) as f64),
        ("messages".to_owned(), counts.messages() as f64),
    ]);
    for (name, mut times) in times.into_iter().filter(|(_, times)| !times.is_empty()) {
        times.sort_unstable();
        for percent in [50, 90] {
            let time = times[(times.len() * percent).div_ceil(100) - 1];
            figures.insert(format!("{name}, p{percent}{TIME_SUFFIX}"), time.as_secs_f64() * 1_000.0);
        }
    }
    figures
}
