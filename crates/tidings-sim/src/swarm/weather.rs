//! Weather: faults of a whole cluster, which seldom come about by steps that are drawn one by one.

use std::time::Duration;

use tidings_core::Rng;

use super::draw::{Draw, between, pick};
use super::transfers::Obstacle;
use tidings_world::scenario::{Action, Scenario, Shape, Way};

/// What is wrong with a whole cluster. About every second seed has bad weather.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Weather {
    Fine,
    /// Some nodes lose much of what they send, or of what is sent to them.
    LossyNodes,
    /// Some nodes are cut off again and again, one way or both ways.
    ComingAndGoing,
    /// Most of the nodes leave at once.
    Departures,
    /// Half of the nodes crash at once.
    Crashes,
    /// There are twenty rounds in a second.
    ShortIntervals,
    /// An answer takes longer than half an interval.
    LongLinks,
    /// A node is away for a while, and another process takes its place.
    Replacements,
    /// Waves of short-lived nodes join a small cluster and crash.
    Waves,
    /// Nodes crash, and new nodes take their addresses.
    Successors,
    /// State is hard to transfer.
    Transfers(Obstacle),
}

impl Weather {
    /// The weather of `seed`. It has random numbers of its own, so all else of a seed is the same as without weather.
    pub(super) fn of(seed: u64) -> Self {
        match Rng::new(!seed).below(100) {
            0..5 => Self::LossyNodes,
            5..10 => Self::ComingAndGoing,
            10..15 => Self::Departures,
            15..20 => Self::Crashes,
            20..25 => Self::ShortIntervals,
            25..30 => Self::LongLinks,
            30..33 => Self::Replacements,
            33..37 => Self::Waves,
            37..40 => Self::Successors,
            88..91 => Self::Transfers(Obstacle::NarrowPaths),
            91..94 => Self::Transfers(Obstacle::SlowLinks),
            94..97 => Self::Transfers(Obstacle::UnequalLimits),
            97..100 => Self::Transfers(Obstacle::Newcomers),
            _ => Self::Fine,
        }
    }

    /// Changes the settings of the cluster as the weather needs it.
    pub(super) fn settle(self, rng: &mut Rng, scenario: &mut Scenario) {
        let interval = match self {
            Self::Fine => return,
            Self::Transfers(obstacle) => return obstacle.configure(scenario),
            Self::ShortIntervals => Duration::from_millis(50),
            Self::LongLinks => Duration::from_millis(200),
            Self::Waves | Self::Successors => {
                // With so few nodes, the failure detector needs a report from each of them.
                scenario.nodes = between(rng, 2, 4);
                scenario.seeds = scenario.seeds.min(scenario.nodes - 1);
                scenario.shape = Shape::Full;
                return;
            }
            Self::LossyNodes
            | Self::ComingAndGoing
            | Self::Departures
            | Self::Crashes
            | Self::Replacements => {
                scenario.nodes = scenario.nodes.max(between(rng, 4, 30));
                scenario.shape = Shape::Full;
                return;
            }
        };
        let rounds = u32::try_from(scenario.chaos.as_micros() / scenario.interval.as_micros()).unwrap_or(30);
        scenario.interval = interval;
        scenario.chaos = interval * rounds;
        scenario.latency = if self == Self::LongLinks {
            (interval * 3 / 10, interval * 9 / 20)
        } else {
            (Duration::from_millis(1), pick(rng, &[interval / 25, interval / 5]))
        };
    }

    /// Adds the steps of the weather.
    pub(super) fn come(self, draw: &mut Draw<'_>) {
        let mut all: Vec<usize> = (0..draw.scenario.nodes).collect();
        draw.rng.shuffle(&mut all);
        let few = draw.number(1, all.len().div_ceil(5));
        match self {
            Self::Fine | Self::ShortIntervals | Self::LongLinks => {}
            Self::Transfers(obstacle) => obstacle.add_steps(draw),
            Self::LossyNodes => {
                let way = pick(draw.rng, &[Way::Both, Way::Out, Way::In]);
                let share = draw.share(30, 90);
                draw.for_a_while(Action::LossAt { nodes: all[..few].to_vec(), share, way });
            }
            Self::ComingAndGoing => {
                let ones = all[..few].to_vec();
                let others = all[few..].to_vec();
                let action = match draw.rng.below(3) {
                    0 => Action::OneWay { from: ones, to: others },
                    1 => Action::OneWay { from: others, to: ones },
                    _ => Action::Split { sides: vec![ones, others] },
                };
                let at = draw.intervals(5, 15);
                let lasts = draw.intervals(3, 20);
                draw.again_and_again(at, lasts, action);
            }
            Self::Departures => {
                let at = draw.moment();
                let stay = draw.number(1, 3);
                let seeds = draw.scenario.seeds;
                // The seeds stay, since newcomers turn to them.
                for node in all.into_iter().skip(stay).filter(|node| *node >= seeds) {
                    draw.at(at, None, Action::Leave { node });
                }
            }
            Self::Crashes => {
                let at = draw.moment();
                let stays = draw.one_in(2);
                let half = all.len().div_ceil(2);
                for node in all.into_iter().take(half) {
                    let stays = stays && node >= draw.scenario.seeds;
                    draw.at(at, None, Action::Crash { node, stays });
                }
            }
            Self::Waves => waves(draw),
            Self::Successors => {
                let node = draw.number(draw.scenario.seeds, all.len() - 1);
                let at = draw.moment();
                draw.at(at, None, Action::Successor { node });
            }
            Self::Replacements => {
                let seeds = draw.scenario.seeds;
                for node in all.into_iter().filter(|node| *node >= seeds).take(few) {
                    let away = match draw.rng.below(3) {
                        0 => Action::Pause { node, lossy: false },
                        1 => Action::Pause { node, lossy: true },
                        _ => Action::LossAt { nodes: vec![node], share: 1.0, way: Way::Both },
                    };
                    let at = draw.intervals(5, 15);
                    let lasts = draw.intervals(8, 40);
                    let after = draw.intervals(5, 40).min(lasts);
                    draw.at(at, Some(lasts), away);
                    draw.at(at + after, None, Action::Namesake { node });
                }
            }
        }
    }
}

/// Adds a few waves of short-lived nodes, and sometimes a node that joins after they have crashed.
fn waves(draw: &mut Draw<'_>) {
    let mut at = draw.intervals(3, 15);
    for _ in 0..draw.number(3, 5) {
        let lifetime = draw.intervals(0, 1);
        let action = Action::Wave { count: draw.number(5, 20), lifetime };
        draw.at(at, None, action);
        at += lifetime;
    }
    if draw.one_in(2) {
        let later = at + draw.intervals(10, 30);
        draw.at(later, None, Action::Join {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_weather_comes_once_in_fifty_seeds() {
        let all = [
            Weather::LossyNodes,
            Weather::ComingAndGoing,
            Weather::Departures,
            Weather::Crashes,
            Weather::ShortIntervals,
            Weather::LongLinks,
            Weather::Replacements,
            Weather::Waves,
            Weather::Successors,
            Weather::Transfers(Obstacle::NarrowPaths),
            Weather::Transfers(Obstacle::SlowLinks),
            Weather::Transfers(Obstacle::UnequalLimits),
            Weather::Transfers(Obstacle::Newcomers),
        ];
        for weather in all {
            let seeds = (0..2_000).filter(|&seed| Weather::of(seed) == weather).count();
            assert!(seeds >= 40, "{weather:?} in {seeds} seeds of 2000");
        }
    }
}
