//! The full protocol beside plain SWIM with as much patience, in the interval experiment of Dadgar, Phillips and Currey
//! 2018 (Lifeguard). The messages of some members wait while their clocks run on. Such mute members convict healthy
//! ones. A second measurement tells how soon a crash is seen.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState};

use crate::chance::Chance;
use crate::crew::Lab;
use crate::detection::{cluster, row};
use crate::pings::{self, Pings};
use crate::protocol::INTERVAL;
use crate::row::Row;
use crate::sample::Sample;
use tidings_world::{Links, Place, Rule, Share, Trouble};

const NODES: usize = 128;
/// For how many intervals a cluster with mute nodes is watched.
const WATCHED: u32 = 120;

pub(crate) fn rows(lab: &Lab<'_>) -> Vec<Row> {
    [2, 10]
        .into_iter()
        .flat_map(|patience| mute(lab, patience).into_iter().chain(crash(lab, patience)))
        .collect()
}

fn of(detector: &str, patience: u32, ill: Option<usize>, metric: &str, measured: f64) -> Row {
    let mut params = vec![("nodes", NODES.into()), ("patience", (patience as usize).into())];
    params.extend(ill.map(|ill| ("ill", ill.into())));
    params.push(("detector", detector.into()));
    row(if ill.is_some() { "mute nodes" } else { "crash beside SWIM" }, params, metric, measured)
}

/// How often healthy nodes were convicted: by all nodes, and by healthy ones.
type Wrong = [f64; 2];

/// Some nodes turn mute and speak again, each time for a random time. As in the paper, the total over all numbers of
/// mute nodes is judged.
fn mute(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut totals = [[0.0; 2]; 2];
    for ill in [1, 4, 16, 32] {
        let what = format!("detection, {ill} of {NODES} are mute, patience {patience}");
        let both = lab.measure(&what, 3, |chance| {
            let turns = turns(ill, chance);
            [of_swim(patience, &turns, chance), of_protocol(patience, &turns, chance)]
        });
        for (at, detector) in ["swim", "protocol"].into_iter().enumerate() {
            for (by, metric) in METRICS.into_iter().enumerate() {
                let count = Sample::new(both.iter().map(|both| both[at][by])).mean();
                totals[at][by] += count;
                rows.push(of(detector, patience, Some(ill), metric, count));
            }
        }
    }
    let [swim, protocol] = totals;
    // The paper has 1.53 % and 1.89 % for what it adds to SWIM.
    for ((by, metric), most) in METRICS.into_iter().enumerate().zip([0.03, 0.04]) {
        let share = if swim[by] > 0.0 { protocol[by] / swim[by] } else { f64::NAN };
        let metric = format!("{metric}, share of SWIM's");
        rows.push(of("protocol", patience, Some(32), &metric, share).at_most(most));
    }
    rows
}

const METRICS: [&str; 2] = ["convictions_of_the_healthy", "convictions_of_the_healthy_by_the_healthy"];

/// When a node turns mute, which one it is, and until when it is mute. Times are in milliseconds, and turns are in
/// order of time.
fn turns(ill: usize, chance: &mut Chance) -> Vec<(u64, usize, u64)> {
    let mut turns = Vec::new();
    for node in 0..ill {
        let mut at = 0;
        while at < u64::from(WATCHED) * 1_000 {
            let well = 128 << chance.below(9);
            let mute = 128 << chance.below(9);
            turns.push((at + well, node, at + well + mute));
            at += well + mute;
        }
    }
    turns.sort_unstable();
    turns.retain(|&(at, _, _)| at < u64::from(WATCHED) * 1_000);
    turns
}

/// How many nodes turn mute at some time. They are the first ones.
fn ill(turns: &[(u64, usize, u64)]) -> usize {
    turns.iter().map(|&(_, node, _)| node + 1).max().unwrap_or(0)
}

fn of_swim(patience: u32, turns: &[(u64, usize, u64)], chance: &mut Chance) -> Wrong {
    const BEGIN: u64 = 30_000;
    let mut swim = Pings::new(NODES, u64::from(patience) * pings::SECOND, chance);
    for &(at, node, until) in turns {
        swim.run((BEGIN + at) * 1_000);
        swim.mute(node, (BEGIN + until) * 1_000);
    }
    swim.run((BEGIN + u64::from(WATCHED) * 1_000) * 1_000);
    let ill = ill(turns);
    let wrong = swim.convictions.iter().filter(|&&(_, _, of)| of >= ill);
    let by_the_healthy = wrong.clone().filter(|&&(_, by, _)| by >= ill);
    [wrong.count() as f64, by_the_healthy.count() as f64]
}

fn of_protocol(patience: u32, turns: &[(u64, usize, u64)], chance: &mut Chance) -> Wrong {
    let (mut sim, places) = cluster(NODES, &Config { patience, ..Config::new("lab") }, Share(0), chance);
    let since = sim.moment();
    let begin = sim.now();
    let mut rules = vec![None; NODES];
    for &(at, node, until) in turns {
        sim.run((begin + Duration::from_millis(at)).saturating_sub(sim.now()));
        if let Some(rule) = rules[node].take() {
            sim.network.lift(rule);
        }
        let links = Links::between([places[node]], places.iter().copied());
        let trouble = Trouble::Wait { until: begin + Duration::from_millis(until) };
        rules[node] = Some(sim.network.impose(Rule { links, trouble }));
    }
    sim.run((begin + WATCHED * INTERVAL).saturating_sub(sim.now()));
    let ill = ill(turns);
    let healthy: Vec<_> = places[ill..].iter().map(|&place| sim.name(place)).collect();
    let wrong = |by: &Place| {
        let events = sim.events(*by).iter().filter(|(at, _)| *at >= since);
        let is_wrong = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| is_wrong(&event.kind) && healthy.contains(&&event.node)).count()
    };
    let count = |by: &[Place]| by.iter().map(wrong).sum::<usize>() as f64;
    [count(&places), count(&places[ill..])]
}

/// When the first and the last node saw a crash, and how many messages each node sends in a second while nothing
/// happens.
struct Seen {
    first: f64,
    last: f64,
    messages: f64,
}

fn crash(lab: &Lab<'_>, patience: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    let what = |detector| format!("detection, a crash beside SWIM, {detector}, patience {patience}");
    let swim = lab.measure(&what("swim"), 100, |chance| swim_crash(patience, chance));
    let protocol = lab.measure(&what("protocol"), 40, |chance| protocol_crash(patience, chance));
    let all = |seen: &[Seen]| {
        let of = |of: fn(&Seen) -> f64| Sample::new(seen.iter().map(of));
        let first = of(|seen| seen.first);
        let last = of(|seen| seen.last);
        [
            first.median(),
            first.percentile(99),
            last.median(),
            last.percentile(99),
            of(|seen| seen.messages).mean(),
        ]
    };
    let swim = all(&swim);
    let protocol = all(&protocol);
    let metrics = [
        "first_observer",
        "first_observer_p99",
        "last_observer",
        "last_observer_p99",
        "messages_per_node_second",
    ];
    // What the paper adds to SWIM takes as long in the median, a tenth longer in one run of a hundred, and 11 % more
    // messages.
    for ((metric, swim), (protocol, most)) in
        metrics.into_iter().zip(swim).zip(protocol.into_iter().zip([1.02, 1.1, 1.02, 1.1, 1.15]))
    {
        rows.push(of("swim", patience, None, metric, swim));
        rows.push(of("protocol", patience, None, metric, protocol).at_most(swim * most));
    }
    rows
}

fn swim_crash(patience: u32, chance: &mut Chance) -> Seen {
    let begin = 30 * pings::SECOND + chance.word() % pings::SECOND;
    let victim = chance.below(NODES);
    let mut swim = Pings::new(NODES, u64::from(patience) * pings::SECOND, chance);
    swim.run(begin);
    let messages = swim.messages as f64 / NODES as f64 / (begin as f64 / pings::SECOND as f64);
    swim.crash(victim);
    swim.run(begin + 120 * pings::SECOND);
    let times = swim.convictions.iter().filter(|&&(_, _, of)| of == victim);
    let times: Vec<_> = times.map(|&(at, _, _)| (at - begin) as f64 / pings::SECOND as f64).collect();
    assert!(times.len() >= NODES - 1, "all see it within two minutes");
    Seen { first: times[0], last: times[NODES - 2], messages }
}

fn protocol_crash(patience: u32, chance: &mut Chance) -> Seen {
    let (mut sim, places) = cluster(NODES, &Config { patience, ..Config::new("lab") }, Share(0), chance);
    let before = sim.counts();
    sim.run(10 * INTERVAL);
    let messages = (sim.counts() - before).messages() as f64 / NODES as f64 / 10.0;
    let victim = places[chance.below(NODES)];
    let id = sim.id(victim);
    let others = places.into_iter().filter(|&place| place != victim).collect::<Vec<_>>();
    sim.crash(victim);
    let convicts = |core: &Gossiper| core.standing(id) == Some(MemberState::Unreachable);
    let times = sim.until_each(&others, 600 * INTERVAL, convicts);
    assert_eq!(times.len(), others.len(), "all see it");
    Seen { first: times[0].as_secs_f64(), last: times[others.len() - 1].as_secs_f64(), messages }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mute_harm_others_in_plain_swim_alone() {
        let chance = &mut Chance::new(1, "mute", 0);
        let turns = turns(4, chance);
        let swim = of_swim(2, &turns, chance);
        let protocol = of_protocol(2, &turns, chance);
        // A node that hears no other one for long takes all others for unreachable, once. The other nodes convict no
        // healthy node.
        assert!(swim[0] > 20.0 && protocol[0] <= swim[0] * 0.05, "{swim:?} {protocol:?}");
        assert!(protocol[1] == 0.0, "{protocol:?}");
    }
}
