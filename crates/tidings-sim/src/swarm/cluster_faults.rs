//! Cluster-wide fault patterns for swarm scenarios, such as a mass crash or a flapping partition.
//!
//! These patterns need many coordinated steps, so they would rarely arise from the independently drawn steps
//! of `scenario_generator.rs`.

use std::time::Duration;

use tidings_core::Rng;

use super::scenario_generator::{ScenarioGenerator, choose_random, sample_range};
use super::state_transfer_faults::StateTransferFault;
use tidings_world::scenario::{Action, LossDirection, Scenario, Topology};

/// A fault pattern that affects a whole cluster. About half of all generated scenarios have one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterFault {
    NoFault,
    /// A few nodes lose 30 to 90 % of their inbound messages, their outbound messages, or both.
    LossyNodes,
    /// A few nodes are repeatedly partitioned from the rest, in one or both directions.
    FlappingPartition,
    /// Most nodes leave gracefully at the same time.
    MassLeave,
    /// Half of the nodes crash at the same time.
    MassCrash,
    /// The gossip interval is only 50 ms.
    ShortGossipInterval,
    /// The round-trip time is more than half of the gossip interval.
    HighLatency,
    /// A node is paused or cut off for a while, and another process starts with the same name.
    NameTakeover,
    /// Waves of short-lived nodes join a small cluster and crash.
    ShortLivedNodes,
    /// A node crashes, and a new node takes over its address.
    AddressReuse,
    /// A condition that makes it hard to transfer state to a node.
    StateTransfer(StateTransferFault),
}

impl ClusterFault {
    /// Chooses the cluster fault for `seed`. The choice uses its own random number generator, so it does not
    /// shift the scenario's other random draws.
    pub(super) fn from_seed(seed: u64) -> Self {
        match Rng::new(!seed).random_below(100) {
            0..5 => Self::LossyNodes,
            5..10 => Self::FlappingPartition,
            10..15 => Self::MassLeave,
            15..20 => Self::MassCrash,
            20..25 => Self::ShortGossipInterval,
            25..30 => Self::HighLatency,
            30..33 => Self::NameTakeover,
            33..37 => Self::ShortLivedNodes,
            37..40 => Self::AddressReuse,
            88..91 => Self::StateTransfer(StateTransferFault::LowPathMtu),
            91..94 => Self::StateTransfer(StateTransferFault::SlowLinks),
            94..97 => Self::StateTransfer(StateTransferFault::UnequalSizeLimits),
            97..100 => Self::StateTransfer(StateTransferFault::MassJoin),
            _ => Self::NoFault,
        }
    }

    /// Adjusts the scenario's cluster size, topology or timing to what this fault needs.
    pub(super) fn adjust_scenario(self, rng: &mut Rng, scenario: &mut Scenario) {
        let interval = match self {
            Self::NoFault => return,
            Self::StateTransfer(transfer_fault) => {
                transfer_fault.adjust_scenario(scenario);
                return;
            }
            Self::ShortGossipInterval => Duration::from_millis(50),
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
        let fault_phase_intervals =
            u32::try_from(scenario.chaos.as_micros() / scenario.interval.as_micros()).unwrap_or(30);
        scenario.interval = interval;
        scenario.chaos = interval * fault_phase_intervals;
        scenario.latency = if self == Self::HighLatency {
            (interval * 3 / 10, interval * 9 / 20)
        } else {
            (Duration::from_millis(1), choose_random(rng, &[interval / 25, interval / 5]))
        };
    }

    /// Adds the steps that cause this fault to the scenario.
    pub(super) fn add_steps(self, generator: &mut ScenarioGenerator<'_>) {
        let mut shuffled_nodes: Vec<usize> = (0..generator.scenario.nodes).collect();
        generator.rng.shuffle(&mut shuffled_nodes);
        let affected_count = generator.random_in_range(1, shuffled_nodes.len().div_ceil(5));
        match self {
            Self::NoFault | Self::ShortGossipInterval | Self::HighLatency => {}
            Self::StateTransfer(transfer_fault) => transfer_fault.add_steps(generator),
            Self::LossyNodes => {
                let direction = choose_random(
                    generator.rng,
                    &[LossDirection::Both, LossDirection::Out, LossDirection::In],
                );
                let loss_rate = generator.random_probability(30, 90);
                generator.add_temporary_fault(Action::LossAt {
                    nodes: shuffled_nodes[..affected_count].to_vec(),
                    share: loss_rate,
                    way: direction,
                });
            }
            Self::FlappingPartition => {
                let minority = shuffled_nodes[..affected_count].to_vec();
                let majority = shuffled_nodes[affected_count..].to_vec();
                let action = match generator.rng.random_below(3) {
                    0 => Action::OneWay { from: minority, to: majority },
                    1 => Action::OneWay { from: majority, to: minority },
                    _ => Action::Split { sides: vec![minority, majority] },
                };
                let starts_at = generator.random_duration_in_intervals(5, 15);
                let duration = generator.random_duration_in_intervals(3, 20);
                generator.add_repeating_step(starts_at, duration, action);
            }
            Self::MassLeave => {
                let starts_at = generator.random_fault_time();
                let min_remaining = generator.random_in_range(1, 3);
                let seed_count = generator.scenario.seeds;
                // Seed nodes stay, because new nodes join through them.
                for node in shuffled_nodes.into_iter().skip(min_remaining).filter(|node| *node >= seed_count)
                {
                    generator.add_step(starts_at, None, Action::Leave { node });
                }
            }
            Self::MassCrash => {
                let starts_at = generator.random_fault_time();
                let stays_down = generator.chance_one_in(2);
                let crash_count = shuffled_nodes.len().div_ceil(2);
                for node in shuffled_nodes.into_iter().take(crash_count) {
                    let stays_down = stays_down && node >= generator.scenario.seeds;
                    generator.add_step(starts_at, None, Action::Crash { node, stays: stays_down });
                }
            }
            Self::ShortLivedNodes => add_short_lived_nodes(generator),
            Self::AddressReuse => {
                let node = generator.random_in_range(generator.scenario.seeds, shuffled_nodes.len() - 1);
                let starts_at = generator.random_fault_time();
                generator.add_step(starts_at, None, Action::Successor { node });
            }
            Self::NameTakeover => {
                let seed_count = generator.scenario.seeds;
                for node in shuffled_nodes.into_iter().filter(|node| *node >= seed_count).take(affected_count)
                {
                    let absence = match generator.rng.random_below(3) {
                        0 => Action::Pause { node, lossy: false },
                        1 => Action::Pause { node, lossy: true },
                        _ => Action::LossAt { nodes: vec![node], share: 1.0, way: LossDirection::Both },
                    };
                    let starts_at = generator.random_duration_in_intervals(5, 15);
                    let duration = generator.random_duration_in_intervals(8, 40);
                    let takeover_delay = generator.random_duration_in_intervals(5, 40).min(duration);
                    generator.add_step(starts_at, Some(duration), absence);
                    generator.add_step(starts_at + takeover_delay, None, Action::Namesake { node });
                }
            }
        }
    }
}

/// Adds three to five waves of short-lived nodes and, in half of the scenarios, a node that joins after they
/// have crashed.
fn add_short_lived_nodes(generator: &mut ScenarioGenerator<'_>) {
    let mut starts_at = generator.random_duration_in_intervals(3, 15);
    for _ in 0..generator.random_in_range(3, 5) {
        let lifetime = generator.random_duration_in_intervals(0, 1);
        let action = Action::Wave { count: generator.random_in_range(5, 20), lifetime };
        generator.add_step(starts_at, None, action);
        starts_at += lifetime;
    }
    if generator.chance_one_in(2) {
        let joins_at = starts_at + generator.random_duration_in_intervals(10, 30);
        generator.add_step(joins_at, None, Action::Join {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifty_seeds_cover_every_cluster_fault() {
        let all_faults = [
            ClusterFault::LossyNodes,
            ClusterFault::FlappingPartition,
            ClusterFault::MassLeave,
            ClusterFault::MassCrash,
            ClusterFault::ShortGossipInterval,
            ClusterFault::HighLatency,
            ClusterFault::NameTakeover,
            ClusterFault::ShortLivedNodes,
            ClusterFault::AddressReuse,
            ClusterFault::StateTransfer(StateTransferFault::LowPathMtu),
            ClusterFault::StateTransfer(StateTransferFault::SlowLinks),
            ClusterFault::StateTransfer(StateTransferFault::UnequalSizeLimits),
            ClusterFault::StateTransfer(StateTransferFault::MassJoin),
        ];
        for fault in all_faults {
            let seed_count = (0..2_000).filter(|&seed| ClusterFault::from_seed(seed) == fault).count();
            assert!(seed_count >= 40, "{fault:?} in {seed_count} seeds of 2000");
        }
    }
}
