//! Generates scenarios in which imports and their writers' messages cross links that break or change speed.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Rng;
use tidings_world::DiskAfterCrash;
use tidings_world::scenario::{Action, LinkLimit, Scenario, SharedWrite, Step, StreamFaultKind};

use super::scenario_generator::{ScenarioGenerator, choose_random};

/// Lower seeds keep the scenarios by which known faults are reproduced.
const FIRST_SEED: u64 = 10_000_000;
const SECOND: Duration = Duration::from_secs(1);
/// When all nodes have the store's first key.
const IMPORTS_START_AT: Duration = Duration::from_secs(20);

/// Returns the scenario for `seed`, or `None` for the seeds that have another kind of scenario.
pub(super) fn generate(seed: u64) -> Option<Scenario> {
    if seed < FIRST_SEED || seed % 25 != 13 {
        return None;
    }
    let mut rng = Rng::new(seed);
    let node_count = 3 + rng.random_below(5);
    let name = format!("large imports, seed {seed}");
    let mut scenario =
        Scenario { seed, disk: rng.random_ratio(3, 4), ..Scenario::new(name, node_count, 130 * SECOND) };
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    for node in 0..node_count {
        generator.add_step(
            5 * SECOND,
            None,
            Action::Subscribe { node, topic: "reload".to_owned(), since: None },
        );
    }
    add_write(&mut generator, 10 * SECOND, 0, None, Some(10));
    if generator.chance_one_in(6) {
        let fault = choose_random(generator.rng, &[StreamFaultKind::Refused, StreamFaultKind::Stalled]);
        generator.add_step(Duration::ZERO, None, Action::Streams { fault });
    }
    for _ in 0..generator.random_in_range(1, 3) {
        add_import(&mut generator);
    }
    for _ in 0..generator.random_in_range(0, 20) {
        let at = IMPORTS_START_AT + generator.random_duration_in_intervals(0, 80);
        let node = generator.random_node();
        add_write(&mut generator, at, node, None, Some(50));
    }
    scenario.steps.sort_by_key(|step| step.at);
    scenario.shared_writes.sort_by_key(|write| write.at);
    Some(scenario)
}

/// Adds an import or a deletion by prefix, and faults while it spreads.
fn add_import(generator: &mut ScenarioGenerator<'_>) {
    let at = IMPORTS_START_AT + generator.random_duration_in_intervals(0, 30);
    let writer = generator.random_node();
    let count = choose_random(generator.rng, &[300, 1_000, 2_500]);
    let bytes = (!generator.chance_one_in(5)).then_some(400);
    add_write(generator, at, writer, Some(count), bytes);
    for _ in 0..generator.random_in_range(1, 3) {
        let node = if generator.chance_one_in(2) { writer } else { generator.random_node() };
        let mut limit = LinkLimit::default();
        limit.at = at - SECOND + generator.random_duration_in_intervals(0, 1);
        limit.lasts = Some(generator.random_duration_in_intervals(5, 40));
        limit.bandwidth = NonZeroU32::new(choose_random(generator.rng, &[32_000, 125_000, 500_000]));
        *(if node == writer { &mut limit.from } else { &mut limit.to }) = Some(vec![node]);
        generator.scenario.links.push(limit);
        let fault_at = at + generator.random_duration_in_intervals(0, 8);
        add_fault(generator, fault_at, node);
    }
}

fn add_fault(generator: &mut ScenarioGenerator<'_>, at: Duration, node: usize) {
    match generator.rng.random_below(5) {
        0 => {
            let every = Some(generator.random_duration_in_intervals(1, 5));
            generator.scenario.steps.push(Step {
                at,
                lasts: None,
                every,
                action: Action::ResetConnections { node: None },
            });
        }
        1 | 2 => {
            let others = (0..generator.scenario.nodes).filter(|&other| other != node).collect();
            // Offers expire after a minute.
            let lasts = choose_random(generator.rng, &[3, 15, 70]) * SECOND;
            generator.add_step(at, Some(lasts), Action::Split { sides: vec![vec![node], others] });
        }
        3 => {
            generator.add_step(at, None, Action::Crash { node, stays: false });
            let disk = choose_random(generator.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let restarts_at = at + generator.random_duration_in_intervals(1, 30);
            generator.add_step(restarts_at, None, Action::Restart { node, disk });
        }
        _ => generator.add_step(at, None, Action::Join {}),
    }
}

/// Adds a write, and a message of the same node after it.
fn add_write(
    generator: &mut ScenarioGenerator<'_>,
    at: Duration,
    node: usize,
    count: Option<u16>,
    bytes: Option<usize>,
) {
    let mut write = SharedWrite::default();
    write.at = at;
    write.node = node;
    write.key = format!("app{}/", generator.rng.random_below(if count.is_some() { 2 } else { 20 }));
    write.count = count;
    write.bytes = bytes;
    generator.scenario.shared_writes.push(write);
    let delay = choose_random(generator.rng, &[SECOND / 20, SECOND, 25 * SECOND]);
    generator.add_step(at + delay, None, Action::Publish { node, topic: "reload".to_owned(), bytes: None });
}
