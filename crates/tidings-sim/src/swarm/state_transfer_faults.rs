//! Fault patterns for swarm scenarios that make it hard to transfer state to a node.
//!
//! They exercise the transfer of large values and large replicas, for example over a low path MTU or a slow
//! link. `cluster_faults.rs` decides which seeds get one.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Mode;
use tidings_world::scenario::{Action, Scenario, StreamFaultKind, Topology, defaults};

use super::scenario_generator::{SMALL_MAX_BYTES, ScenarioGenerator, choose_random};

/// A condition that makes it hard for a node to receive the state of other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StateTransferFault {
    /// Large datagrams are dropped and streams stall or are refused, while a node writes a large value.
    LowPathMtu,
    /// A node joins over a slow link, after an owner with a lot of data has garbage-collected a tombstone.
    SlowLinks,
    /// A node joins with a `max_bytes` limit that is lower than the size of one owner's data.
    UnequalSizeLimits,
    /// Many nodes join at the same time.
    MassJoin,
}

const SECOND: Duration = Duration::from_secs(1);
/// The extra time that a scenario's fault phase gets when a transfer fault is its only fault. All state must
/// reach every node within this time, while the fault is still active.
const EXTRA_CONVERGENCE_TIME: Duration = Duration::from_secs(240);

impl StateTransferFault {
    /// Adjusts the scenario's topology, size limit and cluster size to what this fault needs.
    pub(super) fn adjust_scenario(self, scenario: &mut Scenario) {
        scenario.shape = Topology::Full;
        scenario.max_bytes = SMALL_MAX_BYTES;
        if self != Self::MassJoin {
            scenario.nodes = scenario.nodes.min(8);
        }
    }

    /// Adds the steps that cause this fault.
    ///
    /// In half of the scenarios, this also removes all other faults, so that the invariant checker can
    /// require progress while this fault is active. `MassJoin` always keeps the other faults.
    pub(super) fn add_steps(self, generator: &mut ScenarioGenerator<'_>) {
        let is_only_fault = self != Self::MassJoin && generator.chance_one_in(2);
        if is_only_fault {
            remove_faults(generator.scenario);
        }
        let node = generator.random_in_range(0, generator.scenario.nodes - 1);
        let starts_at = generator.random_fault_time() / 2;
        match self {
            Self::LowPathMtu => {
                let path_mtu = generator.random_in_range(512, 1_150);
                generator.add_step(starts_at, None, Action::Largest { bytes: path_mtu });
                let fault =
                    choose_random(generator.rng, &[StreamFaultKind::Stalled, StreamFaultKind::Refused]);
                generator.add_step(starts_at, None, Action::Streams { fault });
                add_bulk_writes(generator, starts_at + SECOND, node, 1, 20_000);
            }
            Self::SlowLinks => {
                generator.scenario.grace = generator.scenario.interval;
                add_bulk_writes(generator, SECOND, node, 4, 50_000);
                generator.add_step(2 * SECOND, None, Action::Delete { node, key: "bulk0".to_owned() });
                let joins_at = generator.scenario.chaos * 3 / 4;
                let bandwidth = to_non_zero_u32(generator.random_in_range(6_000, 12_000));
                generator.add_step(joins_at, None, Action::Bandwidth { bytes: bandwidth });
                generator.add_step(joins_at, None, Action::Join {});
            }
            Self::UnequalSizeLimits => {
                let max_bytes = to_non_zero_u32(generator.random_in_range(4_000, 16_000));
                generator.add_step(starts_at, None, Action::JoinWithLimit { bytes: max_bytes });
                let (key_count, value_bytes) = choose_random(generator.rng, &[(3, 20_000), (100, 500)]);
                let writes_at = generator.random_fault_time() / 2;
                add_bulk_writes(generator, writes_at, node, key_count, value_bytes);
            }
            Self::MassJoin => {
                let value_bytes = choose_random(generator.rng, &[100, 5_000]);
                add_bulk_writes(generator, starts_at / 2, node, 10, value_bytes);
                for _ in 0..generator.random_in_range(4, 16) {
                    generator.add_step(starts_at, None, Action::Join {});
                }
            }
        }
        if is_only_fault {
            generator.scenario.chaos += EXTRA_CONVERGENCE_TIME;
        }
    }
}

/// Removes all faults from the scenario, and restores the default gossip mode and timing. The only steps that
/// remain are the plain writes and deletes of keys during the fault phase.
fn remove_faults(scenario: &mut Scenario) {
    let fault_phase = scenario.chaos;
    scenario.steps.retain(|step| {
        step.at < fault_phase && matches!(step.action, Action::Set { .. } | Action::Delete { .. })
    });
    scenario.mode = Mode::PushPull;
    scenario.interval = SECOND;
    scenario.load = Duration::ZERO;
    scenario.tail = Duration::ZERO;
    scenario.latency.1 = scenario.latency.1.min(SECOND / 5);
    scenario.forget_after = defaults::forget_after();
}

/// Adds steps in which `node` writes `key_count` keys, each with a value of `value_bytes` bytes.
pub(super) fn add_bulk_writes(
    generator: &mut ScenarioGenerator<'_>,
    writes_at: Duration,
    node: usize,
    key_count: usize,
    value_bytes: usize,
) {
    for index in 0..key_count {
        generator.add_step(
            writes_at,
            None,
            Action::Set { node, key: format!("bulk{index}"), value: None, bytes: Some(value_bytes) },
        );
    }
}

fn to_non_zero_u32(number: usize) -> NonZeroU32 {
    u32::try_from(number).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}
