//! Weather: faults of a whole cluster, which seldom come about by steps that are drawn one by one.

use std::time::Duration;

use tidings_core::Rng;

use super::generate::{ScenarioGenerator, choose, sample_range};
use super::transfer_faults::TransferFault;
use tidings_world::scenario::{Action, LossDirection, Scenario, Topology};

/// What is wrong with a whole cluster. About every second seed has bad weather.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterFault {
    NoFault,
    /// Some nodes lose much of what they send, or of what is sent to them.
    LossyNodes,
    /// Some nodes are cut off again and again, one way or both ways.
    FlappingPartition,
    /// Most of the nodes leave at once.
    MassLeave,
    /// Half of the nodes crash at once.
    MassCrash,
    /// There are twenty rounds in a second.
    ShortIntervals,
    /// An answer takes longer than half an interval.
    HighLatency,
    /// A node is away for a while, and another process takes its place.
    NameTakeover,
    /// Waves of short-lived nodes join a small cluster and crash.
    ShortLivedNodes,
    /// Nodes crash, and new nodes take their addresses.
    AddressReuse,
    /// State is hard to transfer.
    Transfer(TransferFault),
}

impl ClusterFault {
    /// The weather of `seed`. It has random numbers of its own, so all else of a seed is the same as without weather.
    pub(super) fn from_seed(seed: u64) -> Self {
        match Rng::new(!seed).random_below(100) {
            0..5 => Self::LossyNodes,
            5..10 => Self::FlappingPartition,
            10..15 => Self::MassLeave,
            15..20 => Self::MassCrash,
            20..25 => Self::ShortIntervals,
            25..30 => Self::HighLatency,
            30..33 => Self::NameTakeover,
            33..37 => Self::ShortLivedNodes,
            37..40 => Self::AddressReuse,
            88..91 => Self::Transfer(TransferFault::LowPathMtu),
            91..94 => Self::Transfer(TransferFault::SlowLinks),
            94..97 => Self::Transfer(TransferFault::UnequalLimits),
            97..100 => Self::Transfer(TransferFault::MassJoin),
            _ => Self::NoFault,
        }
    }

    /// Changes the settings of the cluster as the weather needs it.
    pub(super) fn configure(self, rng: &mut Rng, scenario: &mut Scenario) {
        let interval = match self {
            Self::NoFault => return,
            Self::Transfer(obstacle) => return obstacle.configure(scenario),
            Self::ShortIntervals => Duration::from_millis(50),
            Self::HighLatency => Duration::from_millis(200),
            Self::ShortLivedNodes | Self::AddressReuse => {
                // With so few nodes, the failure detector needs a report from each of them.
                scenario.nodes = sample_range(rng, 2, 4);
                scenario.seeds = scenario.seeds.min(scenario.nodes - 1);
                scenario.shape = Topology::Full;
                return;
            }
            Self::LossyNodes
            | Self::FlappingPartition
            | Self::MassLeave
            | Self::MassCrash
            | Self::NameTakeover => {
                scenario.nodes = scenario.nodes.max(sample_range(rng, 4, 30));
                scenario.shape = Topology::Full;
                return;
            }
        };
        let rounds = u32::try_from(scenario.chaos.as_micros() / scenario.interval.as_micros()).unwrap_or(30);
        scenario.interval = interval;
        scenario.chaos = interval * rounds;
        scenario.latency = if self == Self::HighLatency {
            (interval * 3 / 10, interval * 9 / 20)
        } else {
            (Duration::from_millis(1), choose(rng, &[interval / 25, interval / 5]))
        };
    }

    /// Adds the steps of the weather.
    pub(super) fn add_steps(self, draw: &mut ScenarioGenerator<'_>) {
        let mut all: Vec<usize> = (0..draw.scenario.nodes).collect();
        draw.rng.shuffle(&mut all);
        let few = draw.random_in_range(1, all.len().div_ceil(5));
        match self {
            Self::NoFault | Self::ShortIntervals | Self::HighLatency => {}
            Self::Transfer(obstacle) => obstacle.add_steps(draw),
            Self::LossyNodes => {
                let way = choose(draw.rng, &[LossDirection::Both, LossDirection::Out, LossDirection::In]);
                let share = draw.random_probability(30, 90);
                draw.add_temporary_fault(Action::LossAt { nodes: all[..few].to_vec(), share, way });
            }
            Self::FlappingPartition => {
                let ones = all[..few].to_vec();
                let others = all[few..].to_vec();
                let action = match draw.rng.random_below(3) {
                    0 => Action::OneWay { from: ones, to: others },
                    1 => Action::OneWay { from: others, to: ones },
                    _ => Action::Split { sides: vec![ones, others] },
                };
                let at = draw.random_duration_in_intervals(5, 15);
                let lasts = draw.random_duration_in_intervals(3, 20);
                draw.add_repeating_step(at, lasts, action);
            }
            Self::MassLeave => {
                let at = draw.random_fault_time();
                let stay = draw.random_in_range(1, 3);
                let seeds = draw.scenario.seeds;
                // The seeds stay, since newcomers turn to them.
                for node in all.into_iter().skip(stay).filter(|node| *node >= seeds) {
                    draw.add_step(at, None, Action::Leave { node });
                }
            }
            Self::MassCrash => {
                let at = draw.random_fault_time();
                let stays = draw.chance_one_in(2);
                let half = all.len().div_ceil(2);
                for node in all.into_iter().take(half) {
                    let stays = stays && node >= draw.scenario.seeds;
                    draw.add_step(at, None, Action::Crash { node, stays });
                }
            }
            Self::ShortLivedNodes => add_short_lived_nodes(draw),
            Self::AddressReuse => {
                let node = draw.random_in_range(draw.scenario.seeds, all.len() - 1);
                let at = draw.random_fault_time();
                draw.add_step(at, None, Action::Successor { node });
            }
            Self::NameTakeover => {
                let seeds = draw.scenario.seeds;
                for node in all.into_iter().filter(|node| *node >= seeds).take(few) {
                    let away = match draw.rng.random_below(3) {
                        0 => Action::Pause { node, lossy: false },
                        1 => Action::Pause { node, lossy: true },
                        _ => Action::LossAt { nodes: vec![node], share: 1.0, way: LossDirection::Both },
                    };
                    let at = draw.random_duration_in_intervals(5, 15);
                    let lasts = draw.random_duration_in_intervals(8, 40);
                    let after = draw.random_duration_in_intervals(5, 40).min(lasts);
                    draw.add_step(at, Some(lasts), away);
                    draw.add_step(at + after, None, Action::Namesake { node });
                }
            }
        }
    }
}

/// Adds a few waves of short-lived nodes, and sometimes a node that joins after they have crashed.
fn add_short_lived_nodes(draw: &mut ScenarioGenerator<'_>) {
    let mut at = draw.random_duration_in_intervals(3, 15);
    for _ in 0..draw.random_in_range(3, 5) {
        let lifetime = draw.random_duration_in_intervals(0, 1);
        let action = Action::Wave { count: draw.random_in_range(5, 20), lifetime };
        draw.add_step(at, None, action);
        at += lifetime;
    }
    if draw.chance_one_in(2) {
        let later = at + draw.random_duration_in_intervals(10, 30);
        draw.add_step(later, None, Action::Join {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_weather_comes_once_in_fifty_seeds() {
        let all = [
            ClusterFault::LossyNodes,
            ClusterFault::FlappingPartition,
            ClusterFault::MassLeave,
            ClusterFault::MassCrash,
            ClusterFault::ShortIntervals,
            ClusterFault::HighLatency,
            ClusterFault::NameTakeover,
            ClusterFault::ShortLivedNodes,
            ClusterFault::AddressReuse,
            ClusterFault::Transfer(TransferFault::LowPathMtu),
            ClusterFault::Transfer(TransferFault::SlowLinks),
            ClusterFault::Transfer(TransferFault::UnequalLimits),
            ClusterFault::Transfer(TransferFault::MassJoin),
        ];
        for weather in all {
            let seeds = (0..2_000).filter(|&seed| ClusterFault::from_seed(seed) == weather).count();
            assert!(seeds >= 40, "{weather:?} in {seeds} seeds of 2000");
        }
    }
}
