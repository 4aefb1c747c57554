//! Ends the fault phase of some swarm scenarios with a large transfer over links of unequal quality.
//!
//! The links are very slow, so that a transfer that is cheap to simulate takes far longer than its deadline if a
//! node sticks to the wrong source.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Mode, Rng};
use tidings_world::scenario::{Action, LinkLimit, Scenario, Topology};

use super::scenario_generator::{SMALL_MAX_BYTES, ScenarioGenerator, choose_random};
use super::state_transfer_faults::add_bulk_writes;

const SECOND: Duration = Duration::from_secs(1);
/// The time for the cluster to spread the initial state, before the links are limited.
const PREPARATION_TIME: Duration = Duration::from_secs(15);
const TRANSFER_TIME: Duration = Duration::from_secs(45);
const INSTANCE_KEY: &str = "service/web/1";

/// Extends the fault phase of an otherwise complete scenario, if it has a small cluster with the default
/// settings. Returns the link limits that go with the new steps.
pub(super) fn append_transfer(scenario: &mut Scenario) -> Vec<LinkLimit> {
    let is_suitable = (3..=8).contains(&scenario.nodes)
        && scenario.shape == Topology::Full
        && scenario.mode == Mode::PushPull
        && scenario.interval == SECOND
        && scenario.max_bytes == SMALL_MAX_BYTES;
    if !is_suitable {
        return Vec::new();
    }
    let starts_at = scenario.chaos;
    scenario.chaos += PREPARATION_TIME + TRANSFER_TIME;
    for step in scenario.steps.iter_mut().filter(|step| step.at >= starts_at) {
        step.at += PREPARATION_TIME + TRANSFER_TIME;
    }
    // A separate generator leaves the scenario's other random draws as they are.
    let mut rng = Rng::new(!scenario.seed.rotate_left(53));
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario };
    let mut limit = LinkLimit::default();
    limit.at = starts_at + PREPARATION_TIME;
    limit.bandwidth = NonZeroU32::new(choose_random(generator.rng, &[4_000, 5_000, 8_000, 16_000]));
    if generator.scenario.seeds > 1 && generator.rng.random_ratio(2, 3) {
        add_join_through_bad_seeds(&mut generator, starts_at, &mut limit);
    } else {
        add_withdrawal_behind_backlog(&mut generator, starts_at, &mut limit);
    }
    vec![limit]
}

/// Lets a node join while all seeds but one are slow or drop full-sized packets.
fn add_join_through_bad_seeds(
    generator: &mut ScenarioGenerator<'_>,
    starts_at: Duration,
    limit: &mut LinkLimit,
) {
    let owner = generator.random_node();
    add_backlog(generator, starts_at, owner);
    let good_seed = generator.rng.random_below(generator.scenario.seeds);
    limit.from = Some((0..generator.scenario.seeds).filter(|seed| *seed != good_seed).collect());
    if generator.chance_one_in(3) {
        limit.bandwidth = None;
        limit.largest = Some(generator.random_in_range(1_200, 1_400));
    }
    generator.add_step(limit.at + SECOND, None, Action::Join {});
}

/// Withdraws an instance right after large writes, while one path or all paths to a node are slow.
fn add_withdrawal_behind_backlog(
    generator: &mut ScenarioGenerator<'_>,
    starts_at: Duration,
    limit: &mut LinkLimit,
) {
    let node_count = generator.scenario.nodes;
    let owner = generator.random_node();
    limit.to = Some(vec![(owner + generator.random_in_range(1, node_count - 1)) % node_count]);
    limit.from = generator.chance_one_in(3).then(|| vec![owner]);
    let register = |health: &str| {
        let value = Some(format!(r#"{{"port":80,"health":"{health}"}}"#));
        Action::Set { node: owner, key: INSTANCE_KEY.to_owned(), value, bytes: None }
    };
    generator.add_step(starts_at, None, register("passing"));
    add_backlog(generator, limit.at + SECOND, owner);
    let withdrawn_at = limit.at + generator.random_duration_in_intervals(1, 4);
    let withdrawal = if generator.chance_one_in(2) {
        register("maintenance")
    } else {
        Action::Delete { node: owner, key: INSTANCE_KEY.to_owned() }
    };
    generator.add_step(withdrawn_at, None, withdrawal);
    if generator.chance_one_in(2) {
        generator.add_step(withdrawn_at + 15 * SECOND, None, register("passing"));
    }
}

/// Writes 200 kB. Sometimes the owner then collects a tombstone, so that its state travels as a single reset.
fn add_backlog(generator: &mut ScenarioGenerator<'_>, writes_at: Duration, owner: usize) {
    add_bulk_writes(generator, writes_at, owner, 10, 20_000);
    if generator.chance_one_in(3) {
        generator.scenario.grace = generator.scenario.grace.min(5 * SECOND);
        generator.add_step(writes_at + SECOND, None, Action::Delete { node: owner, key: "bulk0".to_owned() });
    }
}
