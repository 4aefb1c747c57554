//! Runs the overload scenario of the Scuttlebutt paper (van Renesse et al. 2008) in the full protocol.
//!
//! Nodes write more updates than gossip messages can carry, and one observer measures how stale its copies
//! become. The rows are part of the `staleness` experiment, where they stand beside the paper's model.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::Config;
use tidings_world::{NodeIndex, Simulation};

use crate::experiment::Experiment;
use crate::experiment::staleness::{NODE_COUNT, OverloadStaleness, writes_in_second};
use crate::findings::Row;
use crate::models::rng::LabRng;
use crate::models::scuttlebutt::KEYS_PER_NODE;
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{GOSSIP_INTERVAL, config_without_rumors};

/// The size of a datagram that holds 100 updates from 100 different owners. Each update takes 40 bytes,
/// including its key, value and versions.
const DATAGRAM_BYTES: usize = 4_000;
const RUN_COUNT: usize = 1;

/// Measures how stale the replicas of simulated Tidings nodes become under overload. Rumors are disabled, and
/// messages have the same capacity as in the Scuttlebutt model.
pub(crate) fn measure_tidings_overload(lab: &Lab<'_>) -> Vec<Row> {
    let runs =
        lab.collect_parallel_runs("staleness, the full protocol, overload", RUN_COUNT, simulate_overload);
    let mean = |metric: fn(&OverloadStaleness) -> f64| Sample::new(runs.iter().map(metric)).mean();
    let row = |metric: &str, measured| {
        let params =
            vec![("ordering", "protocol".into()), ("nodes", NODE_COUNT.into()), ("room", 100.into())];
        Row::new(Experiment::Staleness, params, measured).with_param("metric", metric)
    };
    vec![
        row("staleness_at_normal_load_s", mean(|stats| stats.baseline_staleness_secs)).at_most(9.0),
        row("stale_at_75_s", mean(|stats| stats.stale_copies_by_second[73..76].iter().sum::<f64>() / 3.0)),
        row("peak_staleness_s", mean(|stats| stats.peak_staleness_secs)).at_most(55.0),
        row("all_fresh_after_s", mean(|stats| stats.converged_after_secs)).at_most(132.0),
    ]
}

/// The writes that `observer` has not received yet, queued per owner and key as
/// `(write number, time of the write)`.
struct UnseenWrites {
    observer: NodeIndex,
    writes_by_key: Vec<VecDeque<(u64, Duration)>>,
    write_count: u64,
}

fn simulate_overload(rng: &mut LabRng) -> OverloadStaleness {
    let mut sim = Simulation::new(rng.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
    let nodes = sim.start_with_known_members(
        NODE_COUNT,
        &Config { datagram: DATAGRAM_BYTES, ..config_without_rumors() },
    );
    let started_at = sim.now();
    let mut unseen_writes = UnseenWrites {
        observer: nodes[0],
        writes_by_key: vec![VecDeque::new(); NODE_COUNT * KEYS_PER_NODE],
        write_count: 0,
    };
    let mut stats = OverloadStaleness::new();
    for second in 0..160 {
        let mut scheduled_writes: Vec<_> = (0..NODE_COUNT)
            .flat_map(|owner| vec![owner; writes_in_second(second)])
            .map(|owner| (rng.gen_below(1_000_000) as u64, owner))
            .collect();
        scheduled_writes.sort_unstable();
        for (offset_micros, owner) in scheduled_writes {
            let write_at = started_at + Duration::from_secs(second) + Duration::from_micros(offset_micros);
            sim.run(write_at.saturating_sub(sim.now()));
            unseen_writes.write_key(&mut sim, nodes[owner], owner, rng.gen_below(KEYS_PER_NODE));
        }
        let second_ends_at = started_at + Duration::from_secs(second + 1);
        sim.run(second_ends_at.saturating_sub(sim.now()));
        let (stale_count, oldest_written_at) = unseen_writes.prune_and_measure_staleness(&sim, &nodes);
        if stats.record_second(
            second,
            stale_count,
            oldest_written_at.map_or(0.0, |written_at| (second_ends_at - written_at).as_secs_f64()),
        ) {
            break;
        }
    }
    stats.pad_series_to_run_length()
}

impl UnseenWrites {
    fn write_key(&mut self, sim: &mut Simulation, writer: NodeIndex, owner_index: usize, key_index: usize) {
        self.write_count += 1;
        sim.set(writer, &format!("key-{key_index:02}"), &format!("{:08}", self.write_count));
        if writer != self.observer {
            self.writes_by_key[owner_index * KEYS_PER_NODE + key_index]
                .push_back((self.write_count, sim.now()));
        }
    }

    /// Forgets the writes that the observer has received. Returns the number of keys that are still stale at
    /// the observer, and the time of the oldest write that it lacks.
    fn prune_and_measure_staleness(
        &mut self,
        sim: &Simulation,
        nodes: &[NodeIndex],
    ) -> (f64, Option<Duration>) {
        for (slot, writes) in
            self.writes_by_key.iter_mut().enumerate().filter(|(_, writes)| !writes.is_empty())
        {
            let owner = nodes[slot / KEYS_PER_NODE];
            let key_index = slot % KEYS_PER_NODE;
            let observed = sim.value(self.observer, owner, &format!("key-{key_index:02}"));
            let observed_write_number =
                observed.and_then(|entry| entry.value.as_str()?.parse().ok()).unwrap_or(0);
            while writes.front().is_some_and(|&(write_number, _)| write_number <= observed_write_number) {
                writes.pop_front();
            }
        }
        let oldest_unseen_writes = self.writes_by_key.iter().filter_map(|writes| writes.front());
        (
            oldest_unseen_writes.clone().count() as f64,
            oldest_unseen_writes.map(|&(_, written_at)| written_at).min(),
        )
    }
}
