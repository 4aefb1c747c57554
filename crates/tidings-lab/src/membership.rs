//! Incidents that papers report of other membership services, in the full protocol: nodes that stall, starve or return.

use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};

use crate::crew::Lab;
use crate::detection::{cluster, convictions, row};
use crate::protocol::INTERVAL;
use crate::row::Row;
use crate::sample::Sample;
use tidings_world::{Arrivals, Share};

pub(crate) fn rows(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = stalled(lab);
    rows.extend([starved(lab), returned(lab)]);
    rows
}

/// Some of 128 nodes stall and run in turn, each time for a random time (the interval experiment of Dadgar, Phillips
/// and Currey 2018). Counts how often healthy nodes are convicted.
fn stalled(lab: &Lab<'_>) -> Vec<Row> {
    const NODES: usize = 128;
    let mut rows = Vec::new();
    for ill in [1, 4, 16, 32] {
        let what = format!("detection, {ill} of {NODES} stall");
        let counts = lab.measure(&what, 6, |chance| {
            let (mut sim, places) = cluster(NODES, &Config::new("lab"), Share(0), chance);
            let since = sim.moment();
            let mut turns: Vec<_> = (0..ill).map(|_| (sim.now(), false)).collect();
            for _ in 0..240 {
                for (&place, (at, is_stalled)) in places.iter().zip(&mut turns) {
                    if sim.now() >= *at {
                        let span = Duration::from_millis(128 << chance.below(9));
                        *at = sim.now() + span;
                        *is_stalled = !*is_stalled;
                        if *is_stalled { sim.pause(place, Arrivals::Wait) } else { sim.resume(place) }
                    }
                }
                sim.run(INTERVAL / 2);
            }
            convictions(&sim, since, |place| place.0 >= ill) as f64
        });
        let params = vec![("nodes", NODES.into()), ("ill", ill.into())];
        let count = counts.iter().sum::<f64>();
        rows.push(
            row("stalling nodes", params, "convictions_of_the_healthy", count).expect(0.0).at_most(0.0),
        );
    }
    rows
}

/// Four of a hundred nodes get a twentieth of a processor for five minutes: of each second, they run for fifty
/// milliseconds.
fn starved(lab: &Lab<'_>) -> Row {
    let counts = lab.measure("detection, 4 of 100 starve", 4, |chance| {
        let (mut sim, places) = cluster(100, &Config::new("lab"), Share(0), chance);
        let since = sim.moment();
        for _ in 0..300 {
            places[..4].iter().for_each(|&place| sim.pause(place, Arrivals::Wait));
            sim.run(INTERVAL * 19 / 20);
            places[..4].iter().for_each(|&place| sim.resume(place));
            sim.run(INTERVAL / 20);
        }
        convictions(&sim, since, |place| place.0 >= 4) as f64
    });
    let params = vec![("nodes", 100.into()), ("ill", 4.into())];
    row("starved nodes", params, "convictions_of_the_healthy", counts.iter().sum()).expect(0.0).at_most(0.0)
}

/// A node that all others took for dead returns in the same life, since only its link was cut.
fn returned(lab: &Lab<'_>) -> Row {
    const NODES: usize = 1_000;
    let times = lab.measure("detection, a return among 1000", 6, |chance| {
        let (mut sim, places) = cluster(NODES, &Config::new("lab"), Share(0), chance);
        let lost = places[0];
        let others = &places[1..];
        sim.network.part(&[lost], others);
        let id = sim.id(lost);
        let given_up = |core: &Gossiper| core.standing(id) == Some(MemberState::Unreachable);
        assert_eq!(sim.until_each(others, 120 * INTERVAL, given_up).len(), others.len(), "all give it up");
        sim.run(10 * INTERVAL);
        sim.network.heal();
        let is_back = |core: &Gossiper| core.standing(id) == Some(MemberState::Live);
        let times = sim.until_each(others, 120 * INTERVAL, is_back);
        assert_eq!(times.len(), others.len(), "all take it back");
        times[times.len() - 1].as_secs_f64()
    });
    // Twice what a write takes to reach all nodes with one exchange in an interval, which is 9.2 rounds.
    row("a return", vec![("nodes", NODES.into())], "known_by_all_intervals", Sample::new(times).mean())
        .at_most(18.4)
}
