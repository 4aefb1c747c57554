//! The calm: nothing goes wrong, nothing is written, and L1 to L5, F1 and B3 have to come true.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Entry, Generation, MemberState, Mode, Moment, NodeId, SeedRule, Value, Version};

use super::bounds::ExchangeLimits;
use super::{Checker, Promise};
use crate::hosts::HostId;
use crate::node::NodeIndex;
use crate::simulation::Simulation;

/// What L4 demands while one node writes much.
#[derive(Debug)]
pub(crate) struct HeavyWriteLoad {
    /// Within this time, all of `places` have to hold each write of an owner in `light`.
    pub max_propagation_time: Duration,
    pub receivers: BTreeSet<NodeIndex>,
    pub light_writers: BTreeSet<NodeId>,
}

/// A write that has to be everywhere by `deadline`.
#[derive(Debug)]
pub(super) struct PropagationDeadline {
    deadline: Moment,
    pending_receivers: BTreeSet<NodeIndex>,
}

/// For how many intervals the calm lasts once all has come true. Evidence is kept for ten intervals after the last
/// attempt, and recent changes are listed for twice as long as news is young.
const SETTLE_INTERVALS: u32 = 60;
/// For how many intervals the calm lasts at most, if nodes go on to convict and to forget each other.
const MAX_SETTLE_INTERVALS: u32 = 10 * SETTLE_INTERVALS;
/// How much longer the calm may take because of streams. A stream of the chaos may be silent for ten seconds before it
/// ends (T1), and what was fetched in vain is left alone for ten more (T3).
const STREAM_ALLOWANCE: Duration = Duration::from_secs(20);
/// How long a node may wait that hears claims of a later life of its own, after it refuted two of them (G2).
const REFUTATION_ALLOWANCE: Duration = Duration::from_secs(40);
/// How many intervals after an overload its traces are gone, and over how many that is measured.
const OVERLOAD_RECOVERY_INTERVALS: u32 = 10;
const CPU_SAMPLE_INTERVALS: u32 = 3;
/// Within how many intervals the evidence against a running node is refuted.
const REFUTATION_INTERVALS: u32 = 12;
/// How many nodes may be suspects at any time, if some answers are very late.
const MAX_TRANSIENT_SUSPECTS: usize = 2;
/// Within how many intervals a node looks again at all nodes that it takes for live.
const LIVENESS_RECHECK_INTERVALS: u32 = 12;
/// After how many intervals silence alone convicts a node, at the latest.
const MAX_SILENCE_INTERVALS: u32 = 1_500;
/// How many intervals longer the calm may take if a node starts as the chaos ends. Such a node first looks for another
/// process of its name.
const STARTUP_ALLOWANCE_INTERVALS: u32 = 12;

/// R(n): within how many intervals all running nodes are equal. That is three times what an epidemic takes, which is
/// log2 n + ln n.
pub(crate) fn max_convergence_rounds(nodes: usize) -> u32 {
    let n = f64::from(u32::try_from(nodes.max(2)).unwrap_or(u32::MAX));
    // Both logarithms are rounded up. They are found by multiplication, so that every machine gets the same.
    let mut log2 = 0_u32;
    let mut ln = 0_u32;
    let mut power = 1.0;
    while power < n {
        power *= 2.0;
        log2 += 1;
    }
    power = 1.0;
    while power < n {
        power *= std::f64::consts::E;
        ln += 1;
    }
    3 * (log2 + ln)
}

/// How many whole intervals `span` has.
fn whole_intervals(span: Duration, interval: Duration) -> u32 {
    u32::try_from(span.as_millis() / interval.as_millis().max(1)).unwrap_or(0)
}

impl Checker {
    /// From now on, one node writes much. `None` ends that.
    pub(crate) fn set_heavy_write_load(&mut self, load: Option<HeavyWriteLoad>) {
        self.heavy_write_load = load;
    }

    /// `owner` wrote something. If it is an owner that writes little, the write has to be everywhere soon.
    pub(super) fn set_propagation_deadline(&mut self, now: Moment, owner: NodeId, version: Version) {
        if let Some(load) = self.heavy_write_load.as_ref().filter(|load| load.light_writers.contains(&owner))
        {
            let urgent = PropagationDeadline {
                deadline: now + load.max_propagation_time,
                pending_receivers: load.receivers.clone(),
            };
            self.propagation_deadlines.insert((owner, version), urgent);
        }
    }

    /// The node at `place` holds all that `owner` wrote up to `version`.
    pub(super) fn record_propagation(&mut self, place: NodeIndex, owner: NodeId, version: Version) {
        if !self.propagation_deadlines.is_empty() {
            for (_, urgent) in self.propagation_deadlines.range_mut((owner, Version(0))..=(owner, version)) {
                urgent.pending_receivers.remove(&place);
            }
        }
    }

    /// The node at `place` has ended, so no write has to reach it any more.
    pub(super) fn stop_awaiting_receiver(&mut self, place: NodeIndex) {
        if let Some(load) = &mut self.heavy_write_load {
            load.receivers.remove(&place);
        }
        for urgent in self.propagation_deadlines.values_mut() {
            urgent.pending_receivers.remove(&place);
        }
    }

    pub(super) fn check_propagation_deadlines(&mut self, now: Moment) {
        self.propagation_deadlines.retain(|_, urgent| !urgent.pending_receivers.is_empty());
        let overdue = self.propagation_deadlines.iter().find(|(_, urgent)| urgent.deadline < now);
        if let Some((&(owner, version), urgent)) = overdue {
            let name = self.display_name(owner);
            let place = urgent.pending_receivers.first().copied();
            let what = format_args!("still lacks version {version} of {name}, which writes little");
            self.record_violation(Promise::L4, now, place, what);
        }
    }
}

impl Simulation {
    /// Lets time pass in which nothing goes wrong, and checks that all comes true. `down` are the ids of the nodes that
    /// do not run. `slowness` says how many times longer news takes than where all nodes gossip with all.
    pub(crate) fn run_convergence_phase(&mut self, down: &BTreeSet<NodeId>, slowness: u32) {
        let running = self.running_nodes();
        let Some(&first) = running.first() else { return };
        let config = &self.nodes[first.0].config;
        let interval = config.interval;
        self.check_all_event_views();
        let of_streams = whole_intervals(STREAM_ALLOWANCE, interval);
        let of_refutation = whole_intervals(REFUTATION_ALLOWANCE, interval);
        let start = if running.iter().all(|&place| self.core(place).has_started()) {
            0
        } else {
            STARTUP_ALLOWANCE_INTERVALS
        };
        let slowness = slowness * self.push_slowdown_factor(&running);
        let least = max_convergence_rounds(running.len()) * slowness + 4 + start;
        let least = least + self.backlog_datagrams() * slowness;
        let mut waited = 0;
        while let Some((promise, place, what)) = self.first_unmet_promise() {
            // Streams and pieces may take longer, and so may nodes that have to refute a claim.
            let mut limit = least;
            limit += if self.counts.streams + self.counts.pieces > 0 { of_streams } else { 0 };
            let has_claims = self.checker.as_ref().is_some_and(|checker| checker.has_generation_claims());
            limit += if has_claims { of_refutation } else { 0 };
            if waited >= limit {
                let what = format_args!("{what}, after {waited} calm intervals");
                return self.record_violation(promise, place, what);
            }
            self.run_fault_free_interval(interval);
            waited += 1;
        }
        self.run_until_crashes_detected(down, interval);
        let mut settled = self.run_until_membership_stable(down, interval);
        // An attempt may fail at any time, and is refuted soon after. Nodes tell of that for a while.
        for _ in 0..2 * REFUTATION_INTERVALS {
            let is_in_doubt = |&place: &NodeIndex| {
                let load = self.core(place).bookkeeping_stats(self.nodes[place.0].local_moment(self.now));
                load.accused + load.acquitted > 0
            };
            if !self.running_nodes().iter().any(is_in_doubt) {
                break;
            }
            self.run_fault_free_interval(interval);
            settled += 1;
        }
        self.check_final_state(settled);
    }

    /// How many nodes are taken for live for each that runs, where pushes go to all of them, and no missing answer shows
    /// which ones are down.
    fn push_slowdown_factor(&self, running: &[NodeIndex]) -> u32 {
        let pushes = |place: &&NodeIndex| self.nodes[place.0].config.mode == Mode::Push;
        let believed =
            running.iter().filter(pushes).map(|&place| self.core(place).member_counts()[0].1).max();
        u32::try_from(believed.unwrap_or(0).div_ceil(running.len())).unwrap_or(u32::MAX).max(1)
    }

    /// L6: the nodes on `host` were overloaded until now, and nothing else befell them. Within ten intervals, they need no
    /// more than at rest, which is this many processors, and all see each other as live.
    pub(crate) fn check_overload_recovery(&mut self, host: HostId, interval: Duration, at_rest: f64) {
        self.run(OVERLOAD_RECOVERY_INTERVALS * interval);
        let before = self.cpu_time_used(host);
        self.run(CPU_SAMPLE_INTERVALS * interval);
        let used = (self.cpu_time_used(host) - before).as_secs_f64()
            / (CPU_SAMPLE_INTERVALS * interval).as_secs_f64();
        if used > 2.0 * at_rest {
            let what =
                format_args!("all take {used:.3} processors after an overload, and {at_rest:.3} at rest");
            return self.record_violation(Promise::L6, None, what);
        }
        let running = self.running_nodes();
        let gone = running.iter().find_map(|&place| {
            let is_gone = |other: &&NodeIndex| {
                self.core(place).member_state(self.id(**other)).is_some_and(|seen| seen != MemberState::Live)
            };
            Some((place, self.name(*running.iter().find(is_gone)?).clone()))
        });
        if let Some((place, name)) = gone {
            let what = format_args!("does not see {name} as live after an overload");
            self.record_violation(Promise::L6, place, what);
        }
    }

    /// Lets time pass until no node takes one of `down` for live. Where nodes ask for no answers, silence alone
    /// convicts, and that may take long.
    fn run_until_crashes_detected(&mut self, down: &BTreeSet<NodeId>, interval: Duration) {
        for _ in 0..MAX_SILENCE_INTERVALS {
            if !self.running_nodes().iter().any(|&place| self.considers_any_live(place, down)) {
                return;
            }
            self.run_fault_free_interval(interval);
            self.check_crashed_nodes_convicted(down, interval);
        }
        self.record_violation(Promise::F1, None, format_args!("somebody takes for live who is down"));
    }

    /// Lets calm intervals pass until all is gone that nodes keep for a while. Nodes still convict others whose silence
    /// grows long enough, and forget those that are gone for long. After each such change of belief, the count begins
    /// anew. Returns how many intervals passed since the last change.
    fn run_until_membership_stable(&mut self, down: &BTreeSet<NodeId>, interval: Duration) -> u32 {
        let enough = SETTLE_INTERVALS.max(whole_intervals(STREAM_ALLOWANCE, interval) + 1);
        let mut settled = 0;
        // With short intervals `enough` is high, and each late change of belief begins that many anew.
        for _ in 0..MAX_SETTLE_INTERVALS.max(4 * enough) {
            if let Some(checker) = self.checker.as_mut().filter(|_| settled == 0) {
                checker.reset_exchange_counts();
            }
            self.run_fault_free_interval(interval);
            self.check_crashed_nodes_convicted(down, interval);
            settled = if self.has_membership_changed_within(interval) { 0 } else { settled + 1 };
            if settled == enough {
                return settled;
            }
        }
        self.record_violation(
            Promise::L3,
            None,
            format_args!("some go on to believe else of others in the calm"),
        );
        settled
    }

    pub(crate) fn running_nodes(&self) -> Vec<NodeIndex> {
        self.node_indices().into_iter().filter(|&place| self.is_up(place)).collect()
    }

    /// Lets a calm interval pass. A node that was leaving when the calm began may have left by its end.
    fn run_fault_free_interval(&mut self, interval: Duration) {
        self.run(interval);
        self.stop_exited_nodes();
        self.check_detection_time();
        self.observe(|observer, sim| observer.traffic.on_fault_free_interval(sim));
    }

    /// The groups of nodes that have to converge. All running nodes form one group, unless the seed rule is off: then
    /// nothing promises that islands merge.
    fn converging_groups(&self) -> Vec<Vec<NodeIndex>> {
        let has_seed_rule = self.nodes.iter().any(|node| node.config.seed_rule == SeedRule::NoSeedOrFewLive);
        if has_seed_rule { vec![self.running_nodes()] } else { self.islands() }
    }

    /// Ends the nodes that gave way to another process of their name, or have left, as their processes would end.
    pub(crate) fn stop_exited_nodes(&mut self) {
        for place in self.running_nodes() {
            let gives_way = self.core(place).name_conflict().is_some();
            if gives_way || self.core(place).has_left() {
                self.crash(place);
                self.nodes[place.0].has_yielded_name = gives_way;
            }
        }
    }

    fn record_violation(
        &mut self,
        promise: Promise,
        place: impl Into<Option<NodeIndex>>,
        what: std::fmt::Arguments<'_>,
    ) {
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.record_violation(promise, now, place, what);
        }
    }

    /// The first thing that should have come true, and has not. All running nodes have to know each other (L2), take
    /// each other for live (L3), and hold all that each of them has (L1).
    fn first_unmet_promise(&self) -> Option<(Promise, NodeIndex, String)> {
        self.converging_groups().iter().find_map(|group| self.first_unmet_promise_among(group))
    }

    fn first_unmet_promise_among(&self, running: &[NodeIndex]) -> Option<(Promise, NodeIndex, String)> {
        for &place in running {
            let core = self.core(place);
            if !core.has_started() {
                return Some((Promise::L2, place, "has not begun".to_owned()));
            }
            for &other in running.iter().filter(|&&other| self.name(other) != self.name(place)) {
                let name = self.name(other);
                match core.member_state(self.id(other)) {
                    Some(MemberState::Live) => {}
                    None => return Some((Promise::L2, place, format!("does not know {name}"))),
                    Some(standing) => {
                        return Some((Promise::L3, place, format!("takes {name} for {standing}")));
                    }
                }
            }
        }
        running.iter().find_map(|&place| {
            let differs = |&&owner: &&NodeIndex| {
                self.replica_revision(place, owner) != self.replica_revision(owner, owner)
            };
            let owner = *running.iter().find(differs)?;
            let held = self.replica_revision(place, owner)?;
            let own = self.replica_revision(owner, owner)?;
            let name = self.name(owner);
            let what = format!("holds {}/{} of {name}, which is at {}/{}", held.0, held.1, own.0, own.1);
            Some((Promise::L1, place, what))
        })
    }

    /// How many datagrams the node that lacks most has to be sent, if it gossips by push or pull alone. With push-pull
    /// this is zero, since the news has other ways.
    fn backlog_datagrams(&self) -> u32 {
        let running = self.running_nodes();
        let lacks = |place: NodeIndex, owner: NodeIndex| {
            let held =
                self.core(place).replica(self.id(owner)).map(|held| (held.generation(), held.max_version()));
            let Some(own) = self.core(owner).replica(self.id(owner)) else { return 0 };
            let later = |entry: &Entry| held.is_none_or(|held| held < (own.generation(), entry.version));
            let later = own.entries().filter(|(_, entry)| later(entry));
            let len = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.as_bytes().len());
            later.map(|(key, entry)| key.as_str().len() + len(&entry.value)).sum::<usize>()
        };
        let lacks_most = running
            .iter()
            .map(|&place| running.iter().map(|&owner| lacks(place, owner)).sum::<usize>())
            .max();
        let config = &self.nodes[running[0].0].config;
        // An owner with much to tell takes half of a datagram as long as others wait.
        let datagrams = 2 * lacks_most.unwrap_or(0) / config.datagram;
        if config.mode != Mode::PushPull { u32::try_from(datagrams).unwrap_or(u32::MAX) } else { 0 }
    }

    /// How far a node knows the state of another one, or its own.
    pub(crate) fn replica_revision(
        &self,
        place: NodeIndex,
        owner: NodeIndex,
    ) -> Option<(Generation, Version)> {
        let replica = self.core(place).replica(self.id(owner))?;
        Some((replica.generation(), replica.max_version()))
    }

    /// F1: no node takes a node for live that is down. With each conviction, the heads of the other nodes are due
    /// sooner. A node takes that into account when it looks at them again, so this check waits until no belief has
    /// changed for a while.
    fn check_crashed_nodes_convicted(&mut self, down: &BTreeSet<NodeId>, interval: Duration) {
        if self.has_membership_changed_within(LIVENESS_RECHECK_INTERVALS * interval) {
            return;
        }
        for place in self.running_nodes() {
            let node = &self.nodes[place.0];
            let Some(core) = &node.core else { continue };
            let now = node.local_moment(self.now);
            let overdue = |id: &&NodeId| {
                core.member_state(**id) == Some(MemberState::Live)
                    && core.silence_deadline(**id).is_some_and(|at| at + 3 * interval < now)
            };
            if let Some(&id) = down.iter().find(overdue) {
                let name = self.checker.as_ref().map(|checker| checker.display_name(id)).unwrap_or_default();
                self.record_violation(
                    Promise::F1,
                    place,
                    format_args!("takes {name} for live, which is down"),
                );
            }
        }
    }

    /// Whether any node changed its belief of another one in the last `interval`.
    fn has_membership_changed_within(&self, interval: Duration) -> bool {
        self.checker
            .as_ref()
            .and_then(|checker| checker.last_membership_change_at)
            .is_some_and(|at| at + interval > self.now)
    }

    fn considers_any_live(&self, place: NodeIndex, down: &BTreeSet<NodeId>) -> bool {
        down.iter().any(|&id| self.core(place).member_state(id) == Some(MemberState::Live))
    }

    /// Checks S11 at all running nodes.
    fn check_all_event_views(&mut self) {
        let now = self.now;
        let running = self.running_nodes();
        let Some(checker) = &mut self.checker else { return };
        for place in running {
            let node = &self.nodes[place.0];
            if let Some(core) = &node.core {
                checker.check_events_match_snapshot(now, place, node, core);
            }
        }
    }

    fn check_final_state(&mut self, settled: u32) {
        if let Some((promise, place, what)) = self.first_unmet_promise() {
            self.record_violation(promise, place, format_args!("{what} at the end of the calm"));
        }
        let running = self.running_nodes();
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.check_subscribers_caught_up(now, &running);
        }
        let groups = self.converging_groups();
        for (place, group) in groups.iter().flat_map(|group| group.iter().map(move |&place| (place, group))) {
            if let Some(name) = self.find_missed_departure(place, group) {
                let what = format_args!("does not know that {name} departed");
                self.record_violation(Promise::F6, place, what);
            }
            let node = &self.nodes[place.0];
            let Some(core) = &node.core else { continue };
            let load = core.bookkeeping_stats(node.local_moment(self.now));
            // Death certificates end at times of their own, and come again from nodes that entered them later.
            let recent = load.recent.saturating_sub(load.certificates);
            // If some answers are very late, there may be a suspect at any time, and it is soon cleared.
            let usual = if self.network.tail.is_zero() { 0 } else { MAX_TRANSIENT_SUSPECTS };
            let soft = (load.accused + load.acquitted).saturating_sub(usual) + recent + load.requests;
            let soft = soft + load.fetching + load.serving;
            let most = ExchangeLimits::from_config(&node.config, 0).max_after_convergence(settled);
            if soft > 0 {
                self.record_violation(Promise::L5, place, format_args!("keeps {load:?} after the calm"));
            }
            let now = self.now;
            if let Some(checker) = &mut self.checker {
                checker.check_idle_exchange_rate(now, place, most);
                checker.check_full_state(now, place, &self.nodes[place.0]);
            }
        }
    }
}
