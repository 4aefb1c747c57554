//! Generates scenarios in which nodes fail while the others are throttled, stalled or overloaded, or while nodes
//! come and go.
//!
//! The stress lasts well beyond the deadline for detecting the failures.

use std::time::Duration;

use tidings_core::Rng;
use tidings_world::scenario::{Action, Scenario, Step};

use super::scenario_generator::ScenarioGenerator;

const SECOND: Duration = Duration::from_secs(1);
/// Lower seeds have no scenario with 150 nodes or megabytes of state, so that a short campaign stays quick.
pub(super) const FIRST_HEAVY_SEED: u64 = 10_000;

/// Returns the stress scenario for `seed`, or `None` for the seeds that have an ordinary scenario.
pub(super) fn generate(seed: u64) -> Option<Scenario> {
    if seed % 25 != 11 {
        return None;
    }
    let latency = (Duration::from_micros(100), Duration::from_millis(2));
    let mut scenario =
        Scenario { seed, latency, ..Scenario::new(format!("stress, seed {seed}"), 3, 60 * SECOND) };
    let mut rng = Rng::new(seed);
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    if generator.chance_one_in(2) {
        generator.add_step(Duration::ZERO, None, Action::CrashWatch { except: Vec::new() });
    }
    match generator.rng.random_below(3) {
        _ if seed >= FIRST_HEAVY_SEED && seed % 250 == 11 => add_crashes_on_busy_host(&mut generator),
        0 => add_hangs_under_cpu_quota(&mut generator),
        1 => add_failure_during_stalls(&mut generator),
        _ => add_rapid_turnover(&mut generator),
    }
    scenario.steps.sort_by_key(|step| step.at);
    Some(scenario)
}

fn random_millis(generator: &mut ScenarioGenerator<'_>, min: usize, max: usize) -> Duration {
    Duration::from_millis(generator.random_in_range(min, max) as u64)
}

/// Stops `node` for `stall` in every `period`.
fn add_stalls(scenario: &mut Scenario, node: usize, starts_at: Duration, stall: Duration, period: Duration) {
    let action = Action::Pause { node, lossy: false };
    scenario.steps.push(Step { at: starts_at, lasts: Some(stall), every: Some(period), action });
}

fn add_hangs_under_cpu_quota(generator: &mut ScenarioGenerator<'_>) {
    generator.scenario.nodes = generator.random_in_range(15, 45);
    let survivor_count = generator.random_in_range(3, 6);
    let stall = random_millis(generator, 150, 400);
    let period = stall + random_millis(generator, 40, 100);
    let max_offset_millis = if generator.chance_one_in(2) { 0 } else { 500 };
    for node in 0..survivor_count {
        let starts_at = 10 * SECOND + random_millis(generator, 0, max_offset_millis);
        add_stalls(generator.scenario, node, starts_at, stall, period);
    }
    for node in survivor_count..generator.scenario.nodes {
        generator.add_step(20 * SECOND, None, Action::Pause { node, lossy: false });
    }
}

fn add_failure_during_stalls(generator: &mut ScenarioGenerator<'_>) {
    generator.scenario.nodes = generator.random_in_range(2, 12);
    let stall = random_millis(generator, 1_000, 1_600);
    let period = stall + random_millis(generator, 200, 350);
    add_stalls(generator.scenario, 0, 10 * SECOND, stall, period);
    let node = generator.random_in_range(1, generator.scenario.nodes - 1);
    let failure = if generator.chance_one_in(2) {
        Action::Crash { node, stays: true }
    } else {
        Action::LoseMachine { node, stays: true }
    };
    let fails_at = generator.random_duration_in_intervals(15, 20);
    generator.add_step(fails_at, None, failure);
}

fn add_rapid_turnover(generator: &mut ScenarioGenerator<'_>) {
    generator.scenario.nodes = generator.random_in_range(2, 5);
    let spacing = random_millis(generator, 200, 600);
    let lifetime = random_millis(generator, 100, 1_000);
    for wave in 0..40 {
        generator.add_step(10 * SECOND + wave * spacing, None, Action::Wave { count: 1, lifetime });
    }
}

fn add_crashes_on_busy_host(generator: &mut ScenarioGenerator<'_>) {
    generator.scenario.nodes = 150;
    generator.scenario.chaos = 110 * SECOND;
    let left = generator.random_probability(40, 70);
    generator.add_step(20 * SECOND, None, Action::Overload { left });
    for node in generator.random_in_range(100, 120)..150 {
        generator.add_step(35 * SECOND, None, Action::LoseMachine { node, stays: true });
    }
}
