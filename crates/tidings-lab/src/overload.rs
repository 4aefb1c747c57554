//! Scuttlebutt's overload in the full protocol: how stale copies become if nodes write more than messages carry.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::Config;

use crate::experiment::Experiment;
use crate::findings::Row;
use crate::full_protocol::{GOSSIP_INTERVAL, config_without_rumors};
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::scuttlebutt::KEYS_PER_NODE;
use crate::staleness::{NODE_COUNT, OverloadStats, writes_in_second};
use tidings_world::{NodeIndex, Simulation};

/// The length of a datagram with a hundred updates of as many owners. Each takes forty bytes, with key, value and
/// versions.
const DATAGRAM_BYTES: usize = 4_000;
const RUN_COUNT: usize = 1;

/// The full protocol by rounds alone, with as much room in its messages as the models have.
pub(crate) fn measure_protocol_overload(lab: &Lab<'_>) -> Vec<Row> {
    let results = lab.measure_runs("staleness, the full protocol, overload", RUN_COUNT, simulate_overload);
    let mean = |of: fn(&OverloadStats) -> f64| Sample::new(results.iter().map(of)).mean();
    let row = |metric: &str, measured| {
        let params =
            vec![("ordering", "protocol".into()), ("nodes", NODE_COUNT.into()), ("room", 100.into())];
        Row::new(Experiment::Staleness, params, measured).with_param("metric", metric)
    };
    vec![
        row("staleness_at_normal_load_s", mean(|result| result.baseline_staleness_secs)).at_most(9.0),
        row("stale_at_75_s", mean(|result| result.stale_copies_by_second[73..76].iter().sum::<f64>() / 3.0)),
        row("peak_staleness_s", mean(|result| result.peak_staleness_secs)).at_most(55.0),
        row("all_fresh_after_s", mean(|result| result.converged_after_secs)).at_most(132.0),
    ]
}

/// The writes of each owner's keys that `viewer` has not seen, each with its number and its time.
struct UnseenWrites {
    observer: NodeIndex,
    writes_by_key: Vec<VecDeque<(u64, Duration)>>,
    write_count: u64,
}

fn simulate_overload(chance: &mut LabRng) -> OverloadStats {
    let mut sim = Simulation::new(chance.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
    let places = sim.start_with_known_members(
        NODE_COUNT,
        &Config { datagram: DATAGRAM_BYTES, ..config_without_rumors() },
    );
    let begin = sim.now();
    let mut unseen = UnseenWrites {
        observer: places[0],
        writes_by_key: vec![VecDeque::new(); NODE_COUNT * KEYS_PER_NODE],
        write_count: 0,
    };
    let mut result = OverloadStats::new();
    for second in 0..160 {
        let mut moments: Vec<_> = (0..NODE_COUNT)
            .flat_map(|owner| vec![owner; writes_in_second(second)])
            .map(|owner| (chance.gen_below(1_000_000) as u64, owner))
            .collect();
        moments.sort_unstable();
        for (micros, owner) in moments {
            let at = begin + Duration::from_secs(second) + Duration::from_micros(micros);
            sim.run(at.saturating_sub(sim.now()));
            unseen.write_key(&mut sim, places[owner], owner, chance.gen_below(KEYS_PER_NODE));
        }
        let end = begin + Duration::from_secs(second + 1);
        sim.run(end.saturating_sub(sim.now()));
        let (stale, oldest) = unseen.stale_count_and_oldest(&sim, &places);
        if result.record_second(second, stale, oldest.map_or(0.0, |at| (end - at).as_secs_f64())) {
            break;
        }
    }
    result.finish()
}

impl UnseenWrites {
    fn write_key(&mut self, sim: &mut Simulation, place: NodeIndex, owner: usize, key: usize) {
        self.write_count += 1;
        sim.set(place, &format!("key-{key:02}"), &format!("{:08}", self.write_count));
        if place != self.observer {
            self.writes_by_key[owner * KEYS_PER_NODE + key].push_back((self.write_count, sim.now()));
        }
    }

    /// How many copies are stale, and since when the stalest one is.
    fn stale_count_and_oldest(&mut self, sim: &Simulation, places: &[NodeIndex]) -> (f64, Option<Duration>) {
        for (at, writes) in self.writes_by_key.iter_mut().enumerate().filter(|(_, writes)| !writes.is_empty())
        {
            let owner = places[at / KEYS_PER_NODE];
            let key = at % KEYS_PER_NODE;
            let seen = sim.value(self.observer, owner, &format!("key-{key:02}"));
            let seen = seen.and_then(|shown| shown.value.as_str()?.parse().ok()).unwrap_or(0);
            while writes.front().is_some_and(|&(number, _)| number <= seen) {
                writes.pop_front();
            }
        }
        let stale = self.writes_by_key.iter().filter_map(|writes| writes.front());
        (stale.clone().count() as f64, stale.map(|&(_, at)| at).min())
    }
}
