//! Conditions under which state is hard to transfer to a node.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Mode;
use tidings_world::scenario::{Action, Scenario, StreamFaultKind, Topology, defaults};

use super::generate::{ScenarioGenerator, choose};

/// What stands between a node and the state of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferFault {
    /// Long datagrams are dropped and streams stall, while a node writes a long value.
    LowPathMtu,
    /// A node joins over a slow link, after a large owner has collected a tombstone.
    SlowLinks,
    /// A node joins whose `max_bytes` is too low for one of the owners.
    UnequalLimits,
    /// Many nodes join at once.
    MassJoin,
}

const SECOND: Duration = Duration::from_secs(1);
/// How long the obstacle lasts after the last write if it is the only fault. All state has to arrive in that time.
const CONVERGENCE_ALLOWANCE: Duration = Duration::from_secs(240);

impl TransferFault {
    /// Changes the settings of the cluster as the obstacle needs it.
    pub(super) fn configure(self, scenario: &mut Scenario) {
        scenario.shape = Topology::Full;
        scenario.max_bytes = defaults::max_bytes();
        if self != Self::MassJoin {
            scenario.nodes = scenario.nodes.min(8);
        }
    }

    /// Adds the steps of the obstacle. In half of the scenarios they replace all other faults, so that the checker can
    /// demand progress while the obstacle lasts.
    pub(super) fn add_steps(self, draw: &mut ScenarioGenerator<'_>) {
        let is_only_fault = self != Self::MassJoin && draw.chance_one_in(2);
        if is_only_fault {
            remove_faults(draw.scenario);
        }
        let node = draw.random_in_range(0, draw.scenario.nodes - 1);
        let at = draw.random_fault_time() / 2;
        match self {
            Self::LowPathMtu => {
                let bytes = draw.random_in_range(512, 1_150);
                draw.add_step(at, None, Action::Largest { bytes });
                let fault = choose(draw.rng, &[StreamFaultKind::Stalled, StreamFaultKind::Refused]);
                draw.add_step(at, None, Action::Streams { fault });
                add_bulk_writes(draw, at + SECOND, node, 1, 20_000);
            }
            Self::SlowLinks => {
                draw.scenario.grace = draw.scenario.interval;
                add_bulk_writes(draw, SECOND, node, 4, 50_000);
                draw.add_step(2 * SECOND, None, Action::Delete { node, key: "bulk0".to_owned() });
                let at = draw.scenario.chaos * 3 / 4;
                let bytes = to_non_zero_u32(draw.random_in_range(6_000, 12_000));
                draw.add_step(at, None, Action::Bandwidth { bytes });
                draw.add_step(at, None, Action::Join {});
            }
            Self::UnequalLimits => {
                let bytes = to_non_zero_u32(draw.random_in_range(4_000, 16_000));
                draw.add_step(at, None, Action::JoinWithLimit { bytes });
                let (count, bytes) = choose(draw.rng, &[(3, 20_000), (100, 500)]);
                let at = draw.random_fault_time() / 2;
                add_bulk_writes(draw, at, node, count, bytes);
            }
            Self::MassJoin => {
                let bytes = choose(draw.rng, &[100, 5_000]);
                add_bulk_writes(draw, at / 2, node, 10, bytes);
                for _ in 0..draw.random_in_range(4, 16) {
                    draw.add_step(at, None, Action::Join {});
                }
            }
        }
        if is_only_fault {
            draw.scenario.chaos += CONVERGENCE_ALLOWANCE;
        }
    }
}

/// Keeps only the plain writes of the chaos, in a cluster with the default mode and interval.
fn remove_faults(scenario: &mut Scenario) {
    let chaos = scenario.chaos;
    scenario
        .steps
        .retain(|step| step.at < chaos && matches!(step.action, Action::Set { .. } | Action::Delete { .. }));
    scenario.mode = Mode::PushPull;
    scenario.interval = SECOND;
    scenario.load = Duration::ZERO;
    scenario.tail = Duration::ZERO;
    scenario.latency.1 = scenario.latency.1.min(SECOND / 5);
    scenario.forget_after = defaults::forget_after();
}

/// Lets `node` write `count` values of `bytes` bytes.
fn add_bulk_writes(draw: &mut ScenarioGenerator<'_>, at: Duration, node: usize, count: usize, bytes: usize) {
    for number in 0..count {
        draw.add_step(
            at,
            None,
            Action::Set { node, key: format!("bulk{number}"), value: None, bytes: Some(bytes) },
        );
    }
}

fn to_non_zero_u32(number: usize) -> NonZeroU32 {
    u32::try_from(number).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}
