//! Turns the crash watch on in half of the swarm scenarios, and adds the faults that could mislead it.

use std::time::Duration;

use tidings_core::Rng;
use tidings_world::scenario::{Action, Scenario, StreamFaultKind};

use super::scenario_generator::ScenarioGenerator;

/// Adds the steps that concern the crash watch to an otherwise complete scenario.
pub(super) fn add_steps(scenario: &mut Scenario) {
    // A separate generator leaves the scenario's other random draws as they are.
    let mut rng = Rng::new(!scenario.seed.rotate_left(41));
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario };
    if generator.chance_one_in(2) {
        return;
    }
    enable_crash_watch(&mut generator);
    // The checker tests the recovery from an overload only if there is no other fault.
    if generator.scenario.steps.iter().any(|step| matches!(step.action, Action::Overload { .. })) {
        return;
    }
    replace_some_crashes_with_lost_machines(&mut generator);
    for _ in 0..generator.random_in_range(0, 3) {
        let starts_at = generator.random_fault_time();
        generator.add_step(starts_at, None, Action::ResetConnections { node: None });
    }
    if generator.chance_one_in(5) {
        add_pause_that_resembles_a_crash(&mut generator);
    }
}

fn enable_crash_watch(generator: &mut ScenarioGenerator<'_>) {
    let is_mixed_cluster = generator.chance_one_in(4);
    let nodes = 0..generator.scenario.nodes;
    let except = nodes.filter(|_| is_mixed_cluster && generator.chance_one_in(3)).collect();
    generator.add_step(Duration::ZERO, None, Action::CrashWatch { except });
}

fn replace_some_crashes_with_lost_machines(generator: &mut ScenarioGenerator<'_>) {
    for step in &mut generator.scenario.steps {
        if let Action::Crash { node, stays } = step.action
            && generator.rng.random_ratio(1, 4)
        {
            step.action = Action::LoseMachine { node, stays };
        }
    }
}

/// Pauses a node while a firewall resets its connections and rejects new ones. Only the open UDP port
/// distinguishes this from a crash.
fn add_pause_that_resembles_a_crash(generator: &mut ScenarioGenerator<'_>) {
    let node = generator.random_node();
    let starts_at = generator.random_fault_time();
    let duration = Some(generator.random_duration_in_intervals(1, 3));
    generator.add_step(starts_at, duration, Action::Pause { node, lossy: false });
    generator.add_step(starts_at, duration, Action::Streams { fault: StreamFaultKind::Refused });
    generator.add_step(starts_at, None, Action::ResetConnections { node: Some(node) });
}
