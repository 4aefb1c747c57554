//! Conditions under which state is hard to transfer to a node.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Mode;
use tidings_world::scenario::{Action, Scenario, Shape, Streams, defaults};

use super::draw::{Draw, pick};

/// What stands between a node and the state of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Long datagrams are dropped and streams stall, while a node writes a long value.
    NarrowPaths,
    /// A node joins over a slow link, after a large owner has collected a tombstone.
    SlowLinks,
    /// A node joins whose `max_bytes` is too low for one of the owners.
    UnequalLimits,
    /// Many nodes join at once.
    Newcomers,
}

const SECOND: Duration = Duration::from_secs(1);
/// How long the obstacle lasts after the last write if it is the only fault. All state has to arrive in that time.
const QUIET: Duration = Duration::from_secs(240);

impl Obstacle {
    /// Changes the settings of the cluster as the obstacle needs it.
    pub(super) fn configure(self, scenario: &mut Scenario) {
        scenario.shape = Shape::Full;
        scenario.max_bytes = defaults::max_bytes();
        if self != Self::Newcomers {
            scenario.nodes = scenario.nodes.min(8);
        }
    }

    /// Adds the steps of the obstacle. In half of the scenarios they replace all other faults, so that the checker can
    /// demand progress while the obstacle lasts.
    pub(super) fn add_steps(self, draw: &mut Draw<'_>) {
        let is_only_fault = self != Self::Newcomers && draw.one_in(2);
        if is_only_fault {
            remove_faults(draw.scenario);
        }
        let node = draw.number(0, draw.scenario.nodes - 1);
        let at = draw.moment() / 2;
        match self {
            Self::NarrowPaths => {
                let bytes = draw.number(512, 1_150);
                draw.at(at, None, Action::Largest { bytes });
                let fault = pick(draw.rng, &[Streams::Stalled, Streams::Refused]);
                draw.at(at, None, Action::Streams { fault });
                write(draw, at + SECOND, node, 1, 20_000);
            }
            Self::SlowLinks => {
                draw.scenario.grace = draw.scenario.interval;
                write(draw, SECOND, node, 4, 50_000);
                draw.at(2 * SECOND, None, Action::Delete { node, key: "bulk0".to_owned() });
                let at = draw.scenario.chaos * 3 / 4;
                let bytes = positive(draw.number(6_000, 12_000));
                draw.at(at, None, Action::Bandwidth { bytes });
                draw.at(at, None, Action::Join {});
            }
            Self::UnequalLimits => {
                let bytes = positive(draw.number(4_000, 16_000));
                draw.at(at, None, Action::JoinWithLimit { bytes });
                let (count, bytes) = pick(draw.rng, &[(3, 20_000), (100, 500)]);
                let at = draw.moment() / 2;
                write(draw, at, node, count, bytes);
            }
            Self::Newcomers => {
                let bytes = pick(draw.rng, &[100, 5_000]);
                write(draw, at / 2, node, 10, bytes);
                for _ in 0..draw.number(4, 16) {
                    draw.at(at, None, Action::Join {});
                }
            }
        }
        if is_only_fault {
            draw.scenario.chaos += QUIET;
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
fn write(draw: &mut Draw<'_>, at: Duration, node: usize, count: usize, bytes: usize) {
    for number in 0..count {
        draw.at(
            at,
            None,
            Action::Set { node, key: format!("bulk{number}"), value: None, bytes: Some(bytes) },
        );
    }
}

fn positive(number: usize) -> NonZeroU32 {
    u32::try_from(number).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}
