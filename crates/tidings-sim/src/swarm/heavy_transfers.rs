//! Generates scenarios that move up to megabytes of state over slow links, breaking connections or no TCP at all.
//!
//! The faults last beyond the deadline for the transfer, so that a transfer which never ends is a violation.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Rng;
use tidings_world::DiskAfterCrash;
use tidings_world::scenario::{Action, LinkLimit, Scenario, Step, StreamFaultKind};

use super::scenario_generator::{ScenarioGenerator, choose_random};
use super::state_transfer_faults::add_bulk_writes;
use super::stress_scenarios::FIRST_HEAVY_SEED;

const SECOND: Duration = Duration::from_secs(1);
/// When the links become slow. The cluster has spread the owners' initial state by then.
const LIMITS_START_AT: Duration = Duration::from_secs(19);
const TRANSFER_STARTS_AT: Duration = Duration::from_secs(20);
/// Exceeds the part of a transfer's deadline that does not depend on its size.
const SEARCH_TIME: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 20_000;

/// Returns the heavy scenario for `seed`, or `None` for the seeds that have another kind of scenario.
pub(super) fn generate(seed: u64) -> Option<Scenario> {
    if seed < FIRST_HEAVY_SEED || seed % 25 != 7 {
        return None;
    }
    let mut scenario =
        Scenario { seed, disk: true, grace: 5 * SECOND, ..Scenario::new(String::new(), 3, 60 * SECOND) };
    let mut rng = Rng::new(seed);
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    if generator.chance_one_in(2) {
        generator.add_step(Duration::ZERO, None, Action::CrashWatch { except: Vec::new() });
    }
    let (kind, links) = match seed / 25 % 4 {
        0 => ("busy owner without TCP", add_busy_owner_without_tcp(&mut generator)),
        1 => ("breaking connections", add_breaking_connections(&mut generator)),
        2 => ("slow owners", add_slow_owners(&mut generator)),
        _ => ("one slow uplink", add_one_slow_uplink(&mut generator)),
    };
    scenario.name = format!("{kind}, seed {seed}");
    scenario.steps.sort_by_key(|step| step.at);
    scenario.links = links;
    Some(scenario)
}

fn add_busy_owner_without_tcp(generator: &mut ScenarioGenerator<'_>) -> Vec<LinkLimit> {
    generator.scenario.nodes = generator.random_in_range(3, 4);
    let fault = choose_random(generator.rng, &[StreamFaultKind::Refused, StreamFaultKind::Stalled]);
    generator.add_step(Duration::ZERO, None, Action::Streams { fault });
    let bytes = generator.random_in_range(400_000, 1_000_000);
    // Without streams, the deadline follows from the round-trip time, which gives about this rate.
    add_transfer(generator, 1, bytes, 9_000);
    let period = SECOND / choose_random(generator.rng, &[5, 10]);
    add_periodic_step(generator, period, status_write(1));
    let bandwidth = choose_random(generator.rng, &[100_000, 250_000]);
    vec![add_slow_receiver(generator, bandwidth)]
}

fn add_breaking_connections(generator: &mut ScenarioGenerator<'_>) -> Vec<LinkLimit> {
    generator.scenario.nodes = generator.random_in_range(3, 5);
    let bytes = generator.random_in_range(1_000_000, 3_000_000);
    let bandwidth = choose_random(generator.rng, &[16_000, 32_000]);
    add_transfer(generator, 1, bytes, bandwidth);
    let period = generator.random_duration_in_intervals(15, 50);
    add_periodic_step(generator, period, Action::ResetConnections { node: None });
    vec![add_slow_receiver(generator, bandwidth)]
}

/// Lets a fast node keep writing while the states of several slow owners are in transit.
fn add_slow_owners(generator: &mut ScenarioGenerator<'_>) -> Vec<LinkLimit> {
    let owner_count = generator.random_in_range(3, 4);
    generator.scenario.nodes = owner_count + generator.random_in_range(2, 3);
    let mut links = Vec::new();
    for owner in 1..=owner_count {
        let bytes = generator.random_in_range(1_000_000, 1_500_000);
        let bandwidth = choose_random(generator.rng, &[16_000, 32_000]);
        add_transfer(generator, owner, bytes, bandwidth);
        links.push(slow_uplink(owner, bandwidth));
    }
    let period = generator.random_duration_in_intervals(5, 15);
    add_periodic_step(generator, period, status_write(0));
    links
}

/// Lets many nodes need the state of one slow owner. Sometimes a node joins through a fast seed meanwhile.
fn add_one_slow_uplink(generator: &mut ScenarioGenerator<'_>) -> Vec<LinkLimit> {
    generator.scenario.nodes = generator.random_in_range(15, 25);
    let bytes = generator.random_in_range(400_000, 1_000_000);
    let bandwidth = choose_random(generator.rng, &[32_000, 64_000]);
    add_transfer(generator, 1, bytes, bandwidth);
    if generator.chance_one_in(3) {
        let joins_at = TRANSFER_STARTS_AT + generator.random_duration_in_intervals(2, 10);
        generator.add_step(joins_at, None, Action::Join {});
    }
    vec![slow_uplink(1, bandwidth)]
}

/// Makes all peers need `bytes` from `owner`, which either restarts with them or writes them. During the transfer,
/// the owner may collect a tombstone or restart. Extends the fault phase to suit a path of `bytes_per_second`.
fn add_transfer(generator: &mut ScenarioGenerator<'_>, owner: usize, bytes: usize, bytes_per_second: u32) {
    let key_count = bytes / VALUE_BYTES;
    if generator.chance_one_in(4) {
        add_bulk_writes(generator, TRANSFER_STARTS_AT, owner, key_count, VALUE_BYTES);
    } else {
        add_bulk_writes(generator, 5 * SECOND, owner, key_count, VALUE_BYTES);
        add_restart(generator, TRANSFER_STARTS_AT, owner);
    }
    let disturbed_at = TRANSFER_STARTS_AT + generator.random_duration_in_intervals(3, 15);
    match generator.rng.random_below(6) {
        0 => add_restart(generator, disturbed_at, owner),
        1 | 2 => {
            generator.add_step(disturbed_at, None, Action::Delete { node: owner, key: "bulk0".to_owned() });
        }
        _ => {}
    }
    let copy_time = Duration::from_secs(bytes as u64 / u64::from(bytes_per_second));
    generator.scenario.chaos = generator.scenario.chaos.max(disturbed_at + SEARCH_TIME + 2 * copy_time);
}

fn add_restart(generator: &mut ScenarioGenerator<'_>, crashes_at: Duration, node: usize) {
    generator.add_step(crashes_at, None, Action::Crash { node, stays: false });
    generator.add_step(crashes_at + SECOND, None, Action::Restart { node, disk: DiskAfterCrash::Kept });
}

fn add_periodic_step(generator: &mut ScenarioGenerator<'_>, period: Duration, action: Action) {
    let step = Step { at: TRANSFER_STARTS_AT + period, lasts: None, every: Some(period), action };
    generator.scenario.steps.push(step);
}

/// Returns a write that is small, but too large for a datagram.
fn status_write(node: usize) -> Action {
    Action::Set { node, key: "status".to_owned(), value: None, bytes: Some(2_000) }
}

/// Returns a limit on the downlink of the last node, which sometimes joins only when the transfer has begun.
fn add_slow_receiver(generator: &mut ScenarioGenerator<'_>, bandwidth: u32) -> LinkLimit {
    let mut limit = bandwidth_limit(bandwidth);
    limit.to = Some(vec![generator.scenario.nodes - 1]);
    if generator.chance_one_in(3) {
        generator.scenario.nodes -= 1;
        generator.add_step(TRANSFER_STARTS_AT + 5 * SECOND, None, Action::Join {});
    }
    limit
}

fn slow_uplink(node: usize, bandwidth: u32) -> LinkLimit {
    let mut limit = bandwidth_limit(bandwidth);
    limit.from = Some(vec![node]);
    limit
}

fn bandwidth_limit(bytes_per_second: u32) -> LinkLimit {
    let mut limit = LinkLimit::default();
    limit.at = LIMITS_START_AT;
    limit.bandwidth = NonZeroU32::new(bytes_per_second);
    limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_scenarios_are_valid_and_have_high_seeds() {
        for scenario in (0..).filter_map(generate).take(40) {
            assert!(scenario.seed >= FIRST_HEAVY_SEED);
            assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
        }
    }
}
