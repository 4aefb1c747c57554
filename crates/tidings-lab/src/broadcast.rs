//! The broadcast challenge of fly.io: 25 nodes on slow links, a hundred messages in a second, and limits for how soon all
//! nodes have each one and for what that takes.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::chance::Chance;
use crate::crew::Lab;
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure};
use crate::protocol::INTERVAL;
use crate::row::{Findings, Row};
use crate::sample::Sample;
use crate::traffic::{Delivered, Traffic, course};

const NODES: usize = 25;
const RATE: usize = 100;
/// A message is a number, as in the challenge.
const BYTES: usize = 5;
const LINK: Duration = Duration::from_millis(100);

/// A part of the challenge, and the configuration that it is tried with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Few messages: the default configuration.
    Frugal,
    /// Little delay: random rumors.
    Fast,
}

/// What the links do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Links {
    /// Each message takes 100 ms.
    Constant,
    /// Each message takes 100 ms on the mean, by an exponential distribution.
    Exponential,
    /// Each message takes 100 ms. For the second half of the time, no message comes from one half of the nodes to the other.
    Parted,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Self::Frugal => "3e",
            Self::Fast => "3d",
        }
    }

    fn setting(self) -> &'static str {
        match self {
            Self::Frugal => "default",
            Self::Fast => "rumors blind-counter-12x4, hold 50ms, datagram 4KiB",
        }
    }

    fn config(self) -> Config {
        let config = Config::new("lab");
        match self {
            Self::Frugal => config,
            Self::Fast => {
                let mongering: RumorSpread = "blind-counter-12x4".parse().expect("it is a way");
                Config { mongering, hold: Duration::from_millis(50), datagram: 4_096, ..config }
            }
        }
    }

    /// The limits of messages between nodes for each operation, and of the time until all nodes have it, in milliseconds: the
    /// median and the longest.
    fn limits(self) -> (f64, f64, f64) {
        match self {
            Self::Frugal => (20.0, 1_000.0, 2_000.0),
            Self::Fast => (30.0, 400.0, 600.0),
        }
    }
}

impl Links {
    fn name(self) -> &'static str {
        match self {
            Self::Constant => "100 ms",
            Self::Exponential => "exponential",
            Self::Parted => "parted",
        }
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    for (colour, part) in [Part::Frugal, Part::Fast].into_iter().enumerate() {
        for links in [Links::Constant, Links::Exponential, Links::Parted] {
            let (more, last) = measure(lab, part, links, 10 * INTERVAL);
            rows.extend(more);
            if links == Links::Constant {
                series.push(course(&format!("{}, {}", part.name(), part.setting()), colour, &last));
            }
        }
    }
    let figure = Figure {
        title: "Broadcasts that all of 25 nodes have, with links of 100 ms".to_owned(),
        x: Axis::linear("milliseconds"),
        y: Axis::linear("per cent"),
        series,
    };
    Findings { experiment: Experiment::Broadcast, rows, figures: vec![figure] }
}

/// Lets nodes broadcast twice for `half`, and compares what came of it with the limits.
fn measure(lab: &Lab<'_>, part: Part, links: Links, half: Duration) -> (Vec<Row>, Sample) {
    let what = format!("broadcast, {}, {}", part.name(), links.name());
    let runs = lab.measure(&what, if links == Links::Constant { 2 } else { 1 }, |chance| {
        broadcast(part, links, half, chance)
    });
    let last = Sample::new(runs.iter().flat_map(|run| &run.last).copied());
    let messages = |run: &Delivered| (run.spent.messages() + run.spent.frames) as f64 / run.last.len() as f64;
    let row = |metric: &str, measured| {
        let params = vec![
            ("challenge", part.name().into()),
            ("setting", part.setting().into()),
            ("links", links.name().into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Broadcast, params, measured)
    };
    let missing: usize = runs.iter().map(|run| run.missing + run.gaps + run.refused).sum();
    let mut rows = vec![row("missing", missing as f64).at_most(0.0)];
    if links != Links::Parted {
        let (most, median, longest) = part.limits();
        let of = [
            row("messages_per_broadcast", Sample::new(runs.iter().map(messages)).mean()).at_most(most),
            row("to_all_median_ms", last.median()).at_most(median),
            row("to_all_longest_ms", last.percentile(100)).at_most(longest),
        ];
        // The limits are for links of 100 ms.
        rows.extend(of.map(|row| if links == Links::Constant { row } else { Row { high: None, ..row } }));
    }
    (rows, last)
}

/// Lets all nodes together broadcast for `half`, and as long again with what the links do then.
fn broadcast(part: Part, links: Links, half: Duration, chance: &mut Chance) -> Delivered {
    let latency = match links {
        Links::Constant | Links::Parted => (LINK, Duration::ZERO),
        Links::Exponential => (Duration::ZERO, LINK),
    };
    let mut traffic = Traffic::new(NODES, &part.config(), latency, chance);
    traffic.publish_for(half, RATE, BYTES, chance);
    if links == Links::Parted {
        let (one, other) = traffic.places.split_at(NODES / 2);
        traffic.sim.network.part(one, other);
    }
    traffic.publish_for(half, RATE, BYTES, chance);
    traffic.sim.network.heal();
    // In the challenge, all nodes have to have all values ten seconds after the network has healed.
    traffic.sim.run(if links == Links::Parted { 10 * INTERVAL } else { 2 * INTERVAL });
    traffic.delivered()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_parts_keep_to_their_limits() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        for part in [Part::Frugal, Part::Fast] {
            let (rows, _) = measure(&lab, part, Links::Constant, 3 * INTERVAL);
            let wrong: Vec<_> = rows.iter().filter(|row| !row.ok()).collect();
            assert!(wrong.is_empty(), "{wrong:#?}");
        }
    }

    #[test]
    fn halves_have_everything_ten_seconds_after_they_meet() {
        let lab = Lab { runs: Some(1), ..Lab::default() };
        let (rows, _) = measure(&lab, Part::Frugal, Links::Parted, 10 * INTERVAL);
        assert!(rows.iter().all(Row::ok), "{rows:#?}");
    }
}
