//! Incidents that papers report of other membership services, in the full protocol: nodes that stall, starve or return.

use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};

use crate::failure_detection::{count_convictions, result_row, start_lan_cluster};
use crate::findings::Row;
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::runner::Lab;
use crate::sample::Sample;
use tidings_world::{PausedDelivery, PerMille};

pub(crate) fn measure_incidents(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = measure_stalling_nodes(lab);
    rows.extend([measure_cpu_starved_nodes(lab), measure_return_after_partition(lab)]);
    rows
}

/// Some of 128 nodes stall and run in turn, each time for a random time (the interval experiment of Dadgar, Phillips
/// and Currey 2018). Counts how often healthy nodes are convicted.
fn measure_stalling_nodes(lab: &Lab<'_>) -> Vec<Row> {
    const NODE_COUNT: usize = 128;
    let mut rows = Vec::new();
    for ill in [1, 4, 16, 32] {
        let what = format!("detection, {ill} of {NODE_COUNT} stall");
        let counts = lab.measure_runs(&what, 6, |chance| {
            let (mut sim, places) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), chance);
            let since = sim.moment();
            let mut turns: Vec<_> = (0..ill).map(|_| (sim.now(), false)).collect();
            for _ in 0..240 {
                for (&place, (at, is_stalled)) in places.iter().zip(&mut turns) {
                    if sim.now() >= *at {
                        let span = Duration::from_millis(128 << chance.gen_below(9));
                        *at = sim.now() + span;
                        *is_stalled = !*is_stalled;
                        if *is_stalled { sim.pause(place, PausedDelivery::Wait) } else { sim.resume(place) }
                    }
                }
                sim.run(GOSSIP_INTERVAL / 2);
            }
            count_convictions(&sim, since, |place| place.0 >= ill) as f64
        });
        let params = vec![("nodes", NODE_COUNT.into()), ("ill", ill.into())];
        let count = counts.iter().sum::<f64>();
        rows.push(
            result_row("stalling nodes", params, "convictions_of_the_healthy", count)
                .with_expected(0.0)
                .at_most(0.0),
        );
    }
    rows
}

/// Four of a hundred nodes get a twentieth of a processor for five minutes: of each second, they run for fifty
/// milliseconds.
fn measure_cpu_starved_nodes(lab: &Lab<'_>) -> Row {
    let counts = lab.measure_runs("detection, 4 of 100 starve", 4, |chance| {
        let (mut sim, places) = start_lan_cluster(100, &Config::new("lab"), PerMille(0), chance);
        let since = sim.moment();
        for _ in 0..300 {
            places[..4].iter().for_each(|&place| sim.pause(place, PausedDelivery::Wait));
            sim.run(GOSSIP_INTERVAL * 19 / 20);
            places[..4].iter().for_each(|&place| sim.resume(place));
            sim.run(GOSSIP_INTERVAL / 20);
        }
        count_convictions(&sim, since, |place| place.0 >= 4) as f64
    });
    let params = vec![("nodes", 100.into()), ("ill", 4.into())];
    result_row("starved nodes", params, "convictions_of_the_healthy", counts.iter().sum())
        .with_expected(0.0)
        .at_most(0.0)
}

/// A node that all others took for dead returns in the same life, since only its link was cut.
fn measure_return_after_partition(lab: &Lab<'_>) -> Row {
    const NODE_COUNT: usize = 1_000;
    let times = lab.measure_runs("detection, a return among 1000", 6, |chance| {
        let (mut sim, places) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), chance);
        let lost = places[0];
        let others = &places[1..];
        sim.network.partition(&[lost], others);
        let id = sim.id(lost);
        let given_up = |core: &Gossiper| core.member_state(id) == Some(MemberState::Unreachable);
        assert_eq!(
            sim.run_until_each(others, 120 * GOSSIP_INTERVAL, given_up).len(),
            others.len(),
            "all give it up"
        );
        sim.run(10 * GOSSIP_INTERVAL);
        sim.network.heal();
        let is_back = |core: &Gossiper| core.member_state(id) == Some(MemberState::Live);
        let times = sim.run_until_each(others, 120 * GOSSIP_INTERVAL, is_back);
        assert_eq!(times.len(), others.len(), "all take it back");
        times[times.len() - 1].as_secs_f64()
    });
    // Twice what a write takes to reach all nodes with one exchange in an interval, which is 9.2 rounds.
    result_row(
        "a return",
        vec![("nodes", NODE_COUNT.into())],
        "known_by_all_intervals",
        Sample::new(times).mean(),
    )
    .at_most(18.4)
}
