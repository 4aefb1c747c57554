//! Runs the convergence phase of a scenario, in which there are no faults and no writes, and checks the
//! liveness promises.
//!
//! During this phase the nodes must converge (L1 to L3), detect all crashes (F1), release temporary state
//! (L5) and return to their idle message rate (B3). This module also checks that a heavy writer starves no
//! other writer (L4), and that nodes recover from overload (L6).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Entry, Generation, MemberState, Mode, Moment, NodeId, SeedRule, Value, Version};

use super::allowances::Allowance;
use super::crash_detection::max_intervals_without_probes;
use super::resource_bounds::ExchangeLimits;
use super::{Checker, Promise};
use crate::host_cpu_scheduler::HostId;
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The parameters for checking that a node that writes heavily does not delay the writes of other nodes for
/// too long (promise L4, no starvation).
#[derive(Debug)]
pub(crate) struct StarvationCheck {
    /// The time within which every write of a node in `light_writers` must reach all `receivers`.
    pub max_propagation_time: Duration,
    pub receivers: BTreeSet<NodeIndex>,
    pub light_writers: BTreeSet<NodeId>,
}

/// The deadline for one write to reach the nodes that still lack it. It is used to check that a node that
/// writes heavily does not starve the other writers.
#[derive(Debug)]
pub(super) struct PropagationDeadline {
    deadline: Moment,
    pending_receivers: BTreeSet<NodeIndex>,
}

/// The number of gossip intervals that a scenario keeps running after the last membership change, so that
/// temporary state can expire.
///
/// That state includes the records of failed probes, which are kept for ten intervals after the last probe.
/// It also includes each node's list of recent changes, which keeps an update for twice as long as the node
/// treats it as new.
const STABLE_MEMBERSHIP_INTERVALS: u32 = 60;
/// The maximum number of gossip intervals to wait for stable membership, while nodes keep marking each other
/// as unreachable or forgetting each other.
const MAX_STABILITY_WAIT_INTERVALS: u32 = 10 * STABLE_MEMBERSHIP_INTERVALS;
/// The extra convergence time allowed if streams were used. A stream that was opened during a fault may stall
/// for ten seconds before it is closed. A state fetch that received no data is then not retried for another
/// ten seconds.
const EXTRA_TIME_FOR_STREAMS: Duration = Duration::from_secs(20);
/// The time until the first message of a new watch connection arrives. Before that, a node cannot tell the
/// connection from a stream that it serves.
const MAX_WATCH_HANDSHAKE_TIME: Duration = Duration::from_secs(1);
/// The time within which a node stops serving a stream that has failed silently. The node waits one minute,
/// plus one second for each KiB that it has sent.
const MAX_TIME_TO_CLOSE_ABANDONED_STREAM: Duration = Duration::from_secs(6 * 60);
/// The extra convergence time allowed if peers told a node that it has a later generation than it really has.
/// A node refutes such a claim by starting a new generation. After two refutations, it may wait this long
/// before the next one.
const EXTRA_TIME_FOR_REFUTATIONS: Duration = Duration::from_secs(40);
/// The number of gossip intervals within which nodes must recover after an overload ends.
const OVERLOAD_RECOVERY_INTERVALS: u32 = 10;
/// The number of gossip intervals over which CPU usage is measured after recovery from an overload.
const CPU_SAMPLE_INTERVALS: u32 = 3;
/// The number of gossip intervals within which a running node must refute reports that probes to it have
/// failed.
const MAX_INTERVALS_TO_REFUTE_SUSPICION: u32 = 12;
/// The number of running peers that a node may wrongly suspect at any moment, if the network delays some
/// replies for a very long time.
const MAX_TRANSIENT_SUSPECTS: usize = 2;
/// The extra gossip intervals allowed for convergence if a node is still starting when the fault phase ends.
/// A starting node first checks whether another process uses its name.
const EXTRA_INTERVALS_FOR_STARTUP: u32 = 12;

/// Returns the number of gossip intervals within which a cluster of n = `node_count` running nodes must
/// converge. That is three times the expected duration of an epidemic, which is log2 n + ln n rounds.
pub(crate) fn max_convergence_rounds(node_count: usize) -> u32 {
    let cluster_size = f64::from(u32::try_from(node_count.max(2)).unwrap_or(u32::MAX));
    // The logarithms are computed by repeated multiplication, so that every platform gets the same result.
    let mut ceil_log2 = 0_u32;
    let mut ceil_ln = 0_u32;
    let mut power = 1.0;
    while power < cluster_size {
        power *= 2.0;
        ceil_log2 += 1;
    }
    power = 1.0;
    while power < cluster_size {
        power *= std::f64::consts::E;
        ceil_ln += 1;
    }
    3 * (ceil_log2 + ceil_ln)
}

/// Returns the number of whole gossip intervals in `duration`.
fn whole_intervals(duration: Duration, interval: Duration) -> u32 {
    u32::try_from(duration.as_millis() / interval.as_millis().max(1)).unwrap_or(0)
}

impl Checker {
    /// Starts checking that a heavy writer does not starve other writers (promise L4), with the parameters in
    /// `load`. Stops checking if `load` is `None`.
    pub(crate) fn set_starvation_check(&mut self, load: Option<StarvationCheck>) {
        self.starvation_check = load;
    }

    /// Sets the deadline by which a new write must reach all receivers, to check that a heavy writer does not
    /// starve `owner` (promise L4). Does nothing unless `owner` is in [`StarvationCheck::light_writers`].
    pub(super) fn set_propagation_deadline(&mut self, now: Moment, owner: NodeId, version: Version) {
        if let Some(load) = self.starvation_check.as_ref().filter(|load| load.light_writers.contains(&owner))
        {
            let pending_write = PropagationDeadline {
                deadline: now + load.max_propagation_time,
                pending_receivers: load.receivers.clone(),
            };
            self.propagation_deadlines.insert((owner, version), pending_write);
        }
    }

    /// Records that the node at `node_index` holds all writes of `owner` up to `version`.
    pub(super) fn record_writes_received(&mut self, node_index: NodeIndex, owner: NodeId, version: Version) {
        if !self.propagation_deadlines.is_empty() {
            for (_, pending_write) in
                self.propagation_deadlines.range_mut((owner, Version(0))..=(owner, version))
            {
                pending_write.pending_receivers.remove(&node_index);
            }
        }
    }

    /// Exempts the node at `node_index` from all propagation deadlines, because it has stopped.
    pub(super) fn exempt_from_propagation_deadlines(&mut self, node_index: NodeIndex) {
        if let Some(load) = &mut self.starvation_check {
            load.receivers.remove(&node_index);
        }
        for pending_write in self.propagation_deadlines.values_mut() {
            pending_write.pending_receivers.remove(&node_index);
        }
    }

    pub(super) fn check_propagation_deadlines(&mut self, now: Moment) {
        self.propagation_deadlines.retain(|_, pending_write| !pending_write.pending_receivers.is_empty());
        let overdue =
            self.propagation_deadlines.iter().find(|(_, pending_write)| pending_write.deadline < now);
        if let Some((&(owner, version), pending_write)) = overdue {
            let name = self.display_name(owner);
            let node_index = pending_write.pending_receivers.first().copied();
            let description = format_args!(
                "the node still lacks version {version} of {name}, whose few writes must not be starved by a \
                 busier writer"
            );
            self.record_violation(Promise::L4, now, node_index, description);
        }
    }
}

impl Simulation {
    /// Runs the simulation without faults until the cluster has converged and settled, and checks the
    /// liveness promises.
    ///
    /// `down_nodes` holds the ids of the nodes that are not running. `slowdown_factor` is how many times
    /// longer updates take to spread than in a cluster where every node gossips with every other.
    pub(crate) fn run_convergence_phase(&mut self, down_nodes: &BTreeSet<NodeId>, slowdown_factor: u32) {
        let running = self.running_nodes();
        let Some(&first_running) = running.first() else { return };
        let config = &self.nodes[first_running.0].config;
        let interval = config.interval;
        let detection_limit = max_intervals_without_probes(config, self.nodes.len(), slowdown_factor);
        self.check_events_match_snapshots_on_all_nodes();
        let stream_allowance = whole_intervals(EXTRA_TIME_FOR_STREAMS, interval);
        let refutation_allowance = whole_intervals(EXTRA_TIME_FOR_REFUTATIONS, interval);
        let startup_allowance = if running.iter().all(|&node_index| self.core(node_index).has_started()) {
            0
        } else {
            EXTRA_INTERVALS_FOR_STARTUP
        };
        let slowdown_factor = slowdown_factor * self.push_mode_slowdown_factor(&running);
        let base_limit = max_convergence_rounds(running.len()) * slowdown_factor + 4 + startup_allowance;
        let base_limit = base_limit + self.estimate_backlog_datagram_count() * slowdown_factor;
        let mut elapsed_intervals = 0;
        while let Some((promise, node_index, description)) = self.find_convergence_violation() {
            // Convergence takes longer if state is transferred by stream or in pieces, or if a node must
            // refute a claim.
            let mut max_intervals = base_limit;
            let transfer_streams = self.traffic_counts.streams - self.traffic_counts.watches;
            if transfer_streams + self.traffic_counts.pieces > 0 {
                max_intervals += stream_allowance;
            }
            if self.checker.as_ref().is_some_and(|checker| checker.has_any_peer_claimed_newer_state()) {
                max_intervals += refutation_allowance;
            }
            if elapsed_intervals >= max_intervals {
                let description =
                    format_args!("{description} after {elapsed_intervals} gossip intervals without faults");
                self.record_violation(promise, node_index, description);
                return;
            }
            self.run_fault_free_interval(interval);
            elapsed_intervals += 1;
        }
        if let Some(checker) = self.checker.as_mut().filter(|_| elapsed_intervals > base_limit) {
            checker.use_allowance(Allowance::SlowConvergence);
        }
        self.run_until_crashes_detected(down_nodes, interval, detection_limit);
        self.run_until_shared_keys_converge(interval, slowdown_factor);
        self.run_until_abandoned_streams_closed(interval);
        let mut stable_intervals = self.run_until_membership_stable(interval);
        // A probe may fail at any time. The suspicion is soon refuted, but nodes keep gossiping about it for
        // a while. An owner may also collect tombstones at any time, which is a new change, and takes longer to
        // cross a sparse cluster. A watch that was refused earlier may connect at any time too.
        let max_wait_intervals = 2 * MAX_INTERVALS_TO_REFUTE_SUSPICION
            + max_convergence_rounds(running.len()) * (slowdown_factor - 1);
        let mut serving_since = BTreeMap::new();
        // An update in the last of those intervals gets as many again.
        for waited_intervals in 0..2 * max_wait_intervals {
            let last_update_at = self.checker.as_ref().map_or(self.now, |checker| checker.last_own_update_at);
            let is_update_recent = self.now.since(last_update_at) < max_wait_intervals * interval;
            let mut has_recent_activity = is_update_recent && self.find_convergence_violation().is_some();
            for node_index in self.running_nodes() {
                let stats = self
                    .core(node_index)
                    .bookkeeping_stats(self.nodes[node_index.0].local_monotonic_time(self.now));
                has_recent_activity |= stats.accused + stats.acquitted > 0
                    && waited_intervals < max_wait_intervals
                    || is_update_recent && stats.recent > stats.certificates;
                if stats.serving > 0 {
                    let since = *serving_since.entry(node_index).or_insert(self.now);
                    has_recent_activity |= self.now.since(since) < MAX_WATCH_HANDSHAKE_TIME;
                } else {
                    serving_since.remove(&node_index);
                }
            }
            if !has_recent_activity {
                break;
            }
            self.run_fault_free_interval(interval);
            stable_intervals += 1;
        }
        self.check_final_state(stable_intervals);
    }

    /// Runs until no node serves a stream, if one may have failed silently. A lost machine never closes its
    /// connections, and neither does a watcher whose request stalled, so their peers wait for a timeout.
    fn run_until_abandoned_streams_closed(&mut self, interval: Duration) {
        if !self.streams.has_silent_failures {
            return;
        }
        for _ in 0..whole_intervals(MAX_TIME_TO_CLOSE_ABANDONED_STREAM, interval) {
            let is_serving = |&node_index: &NodeIndex| {
                let now = self.nodes[node_index.0].local_monotonic_time(self.now);
                self.core(node_index).bookkeeping_stats(now).serving > 0
            };
            if !self.running_nodes().iter().any(is_serving) {
                return;
            }
            self.run_fault_free_interval(interval);
        }
    }

    /// Returns the factor by which push-only gossip is slower because some pushes go to nodes that are down.
    /// It is the number of nodes that are considered live, divided by the number that are running. Pushes get
    /// no reply, so a sender cannot tell which peers are down.
    fn push_mode_slowdown_factor(&self, running: &[NodeIndex]) -> u32 {
        let is_push_only = |node_index: &&NodeIndex| self.nodes[node_index.0].config.mode == Mode::Push;
        let max_live_count = running
            .iter()
            .filter(is_push_only)
            .map(|&node_index| self.core(node_index).member_counts()[0].1)
            .max();
        u32::try_from(max_live_count.unwrap_or(0).div_ceil(running.len())).unwrap_or(u32::MAX).max(1)
    }

    /// Checks that the nodes on `host` recover from a CPU overload (promise L6). The overload was their only
    /// fault, and has just ended.
    ///
    /// After ten intervals, they must use at most twice `idle_cpu_cores`, and all nodes must consider each
    /// other live. If shared keys are still spreading then, the CPU time is measured once they have arrived.
    pub(crate) fn check_overload_recovery(
        &mut self,
        host: HostId,
        interval: Duration,
        idle_cpu_cores: f64,
        slowdown_factor: u32,
    ) {
        self.run(OVERLOAD_RECOVERY_INTERVALS * interval);
        let are_shared_keys_spreading = self.find_shared_problem(&self.running_nodes()).is_some();
        let mut used_cpu_cores = self.measure_cpu_cores(host, interval);
        self.check_all_live_after_overload();
        if are_shared_keys_spreading {
            self.run_until_shared_keys_converge(interval, slowdown_factor);
            used_cpu_cores = self.measure_cpu_cores(host, interval);
        }
        if used_cpu_cores > 2.0 * idle_cpu_cores {
            let description = format_args!(
                "the nodes still use {used_cpu_cores:.3} CPU cores after an overload has ended, compared \
                 with {idle_cpu_cores:.3} when idle"
            );
            self.record_violation(Promise::L6, None, description);
        }
    }

    fn measure_cpu_cores(&mut self, host: HostId, interval: Duration) -> f64 {
        let cpu_time_before = self.cpu_time_used(host);
        self.run(CPU_SAMPLE_INTERVALS * interval);
        (self.cpu_time_used(host) - cpu_time_before).as_secs_f64()
            / (CPU_SAMPLE_INTERVALS * interval).as_secs_f64()
    }

    fn check_all_live_after_overload(&mut self) {
        let running = self.running_nodes();
        let not_live_peer = running.iter().find_map(|&node_index| {
            let is_not_live = |peer: &&NodeIndex| {
                self.core(node_index)
                    .member_state(self.id(**peer))
                    .is_some_and(|state| state != MemberState::Live)
            };
            Some((node_index, self.name(*running.iter().find(is_not_live)?).clone()))
        });
        if let Some((node_index, name)) = not_live_peer {
            let description =
                format_args!("the node does not consider {name} live after an overload has ended");
            self.record_violation(Promise::L6, node_index, description);
        }
    }

    /// Runs the simulation until no node considers any of `down_nodes` live, for at most `limit` intervals. This
    /// can take long in push-only gossip, where no probe can fail and only missing heartbeats reveal a crash.
    fn run_until_crashes_detected(&mut self, down_nodes: &BTreeSet<NodeId>, interval: Duration, limit: u32) {
        for _ in 0..limit {
            if !self
                .running_nodes()
                .iter()
                .any(|&node_index| self.considers_any_down_node_live(node_index, down_nodes))
            {
                return;
            }
            self.run_fault_free_interval(interval);
        }
        self.record_violation(
            Promise::F1,
            None,
            format_args!("a node that is down is still considered live by another node"),
        );
    }

    /// Runs fault-free intervals until membership has been stable long enough for all temporary state to
    /// expire. Returns the number of intervals since the last membership change.
    ///
    /// Nodes may still mark peers as unreachable whose heartbeats stopped long ago, and forget peers that
    /// have been gone for long. Each such change restarts the count.
    fn run_until_membership_stable(&mut self, interval: Duration) -> u32 {
        let required_intervals =
            STABLE_MEMBERSHIP_INTERVALS.max(whole_intervals(EXTRA_TIME_FOR_STREAMS, interval) + 1);
        let mut stable_intervals = 0;
        // With short intervals, `required_intervals` is large, and each late membership change restarts the
        // count.
        for _ in 0..MAX_STABILITY_WAIT_INTERVALS.max(4 * required_intervals) {
            if stable_intervals == 0
                && let Some(checker) = &mut self.checker
            {
                checker.reset_exchange_counts();
            }
            self.run_fault_free_interval(interval);
            stable_intervals =
                if self.has_membership_changed_within(interval) { 0 } else { stable_intervals + 1 };
            if stable_intervals == required_intervals {
                return stable_intervals;
            }
        }
        self.record_violation(
            Promise::L3,
            None,
            format_args!("the node states keep changing although all faults have ended"),
        );
        stable_intervals
    }

    pub(crate) fn running_nodes(&self) -> Vec<NodeIndex> {
        self.node_indices().into_iter().filter(|&node_index| self.is_up(node_index)).collect()
    }

    /// Runs the simulation for one interval of the convergence phase, the fault-free end of a scenario.
    /// Afterwards it stops the nodes that have exited, because a node that was leaving when the phase began
    /// may have finished by now.
    pub(super) fn run_fault_free_interval(&mut self, interval: Duration) {
        self.run(interval);
        self.stop_exited_nodes();
        self.check_failure_detection(interval);
        self.with_observer(|observer, sim| observer.traffic_meter.on_fault_free_interval(sim));
    }

    /// Returns the groups of nodes that must converge. Normally, all running nodes form one group. With
    /// `SeedRule::NoSeed`, groups that do not know each other are not guaranteed to merge, so each is
    /// returned separately.
    pub(super) fn groups_required_to_converge(&self) -> Vec<Vec<NodeIndex>> {
        let has_seed_rule = self.nodes.iter().any(|node| node.config.seed_rule == SeedRule::NoSeedOrFewLive);
        if has_seed_rule { vec![self.running_nodes()] } else { self.disconnected_groups() }
    }

    /// Stops the nodes whose real processes would have exited, because they have left or have yielded their
    /// name to another process.
    pub(crate) fn stop_exited_nodes(&mut self) {
        for node_index in self.running_nodes() {
            let has_name_conflict = self.core(node_index).name_conflict().is_some();
            if has_name_conflict || self.core(node_index).has_left() {
                self.crash(node_index);
                self.nodes[node_index.0].has_lost_name_conflict = has_name_conflict;
            }
        }
    }

    pub(super) fn record_violation(
        &mut self,
        promise: Promise,
        node_index: impl Into<Option<NodeIndex>>,
        description: std::fmt::Arguments<'_>,
    ) {
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.record_violation(promise, now, node_index, description);
        }
    }

    /// Returns the first convergence promise that is not met yet, with the offending node and a description.
    /// All running nodes must know each other (L2), consider each other live (L3), and hold each other's
    /// complete state (L1).
    fn find_convergence_violation(&self) -> Option<(Promise, NodeIndex, String)> {
        self.groups_required_to_converge()
            .iter()
            .find_map(|group| self.find_convergence_violation_among(group))
    }

    fn find_convergence_violation_among(
        &self,
        running: &[NodeIndex],
    ) -> Option<(Promise, NodeIndex, String)> {
        for &node_index in running {
            let core = self.core(node_index);
            if !core.has_started() {
                return Some((Promise::L2, node_index, "the node has not finished starting".to_owned()));
            }
            for &peer in running.iter().filter(|&&peer| self.name(peer) != self.name(node_index)) {
                let name = self.name(peer);
                match core.member_state(self.id(peer)) {
                    Some(MemberState::Live) => {}
                    None => return Some((Promise::L2, node_index, format!("the node does not know {name}"))),
                    Some(state) => {
                        return Some((
                            Promise::L3,
                            node_index,
                            format!("the node considers the running node {name} {state}"),
                        ));
                    }
                }
            }
        }
        running.iter().find_map(|&node_index| {
            let is_out_of_date = |&&owner: &&NodeIndex| {
                self.replica_revision(node_index, owner) != self.replica_revision(owner, owner)
            };
            let owner = *running.iter().find(is_out_of_date)?;
            let replica_revision = self.replica_revision(node_index, owner)?;
            let owner_revision = self.replica_revision(owner, owner)?;
            let name = self.name(owner);
            let description = format!(
                "the node's replica is at generation/version {}/{}, but its owner {name} is at {}/{}",
                replica_revision.0, replica_revision.1, owner_revision.0, owner_revision.1
            );
            Some((Promise::L1, node_index, description))
        })
    }

    /// Estimates how many datagrams are needed to catch up the node that is furthest behind, in push-only or
    /// pull-only mode. Returns zero in push-pull mode, which has other ways to transfer a backlog.
    fn estimate_backlog_datagram_count(&self) -> u32 {
        let running = self.running_nodes();
        let missing_bytes = |node_index: NodeIndex, owner: NodeIndex| {
            let held_revision = self
                .core(node_index)
                .replica(self.id(owner))
                .map(|replica| (replica.generation(), replica.max_version()));
            let Some(owner_replica) = self.core(owner).replica(self.id(owner)) else { return 0 };
            let is_missing = |entry: &Entry| {
                held_revision.is_none_or(|revision| revision < (owner_replica.generation(), entry.version))
            };
            let missing_entries = owner_replica.entries().filter(|(_, entry)| is_missing(entry));
            let value_len = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.as_bytes().len());
            missing_entries.map(|(key, entry)| key.as_str().len() + value_len(&entry.value)).sum::<usize>()
        };
        let max_missing_bytes = running
            .iter()
            .map(|&node_index| running.iter().map(|&owner| missing_bytes(node_index, owner)).sum::<usize>())
            .max();
        let config = &self.nodes[running[0].0].config;
        // An owner with a large backlog gets only half of each datagram while other owners have updates
        // waiting.
        let datagrams = 2 * max_missing_bytes.unwrap_or(0) / config.datagram;
        if config.mode != Mode::PushPull { u32::try_from(datagrams).unwrap_or(u32::MAX) } else { 0 }
    }

    /// Returns the generation and highest version of `owner` that the node at `node_index` holds, or `None`
    /// if that node does not know `owner`. The two may be the same node.
    pub(crate) fn replica_revision(
        &self,
        node_index: NodeIndex,
        owner: NodeIndex,
    ) -> Option<(Generation, Version)> {
        let replica = self.core(node_index).replica(self.id(owner))?;
        Some((replica.generation(), replica.max_version()))
    }

    /// Returns whether any node emitted a membership event within the last `duration`.
    fn has_membership_changed_within(&self, duration: Duration) -> bool {
        self.checker
            .as_ref()
            .and_then(|checker| checker.last_membership_change_at)
            .is_some_and(|changed_at| changed_at + duration > self.now)
    }

    fn considers_any_down_node_live(&self, node_index: NodeIndex, down_nodes: &BTreeSet<NodeId>) -> bool {
        down_nodes.iter().any(|&id| self.core(node_index).member_state(id) == Some(MemberState::Live))
    }

    /// Checks at every running node that replaying its events gives the same state as its current snapshot
    /// (promise S11).
    fn check_events_match_snapshots_on_all_nodes(&mut self) {
        let now = self.now;
        let running = self.running_nodes();
        let Some(checker) = &mut self.checker else { return };
        for node_index in running {
            let node = &self.nodes[node_index.0];
            if let Some(core) = &node.core {
                checker.check_events_match_snapshot(now, node_index, node, core);
            }
        }
    }

    fn check_final_state(&mut self, stable_intervals: u32) {
        if let Some((promise, node_index, description)) = self.find_convergence_violation() {
            self.record_violation(promise, node_index, format_args!("{description} at the end of the run"));
        }
        let running = self.running_nodes();
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.check_subscribers_caught_up(now, &running);
            checker.check_gaps_after_late_writes(now, &self.nodes);
        }
        let groups = self.groups_required_to_converge();
        for (node_index, group) in
            groups.iter().flat_map(|group| group.iter().map(move |&node_index| (node_index, group)))
        {
            if let Some(name) = self.find_missed_departure(node_index, group) {
                let description = format_args!("the node does not know that {name} departed");
                self.record_violation(Promise::F6, node_index, description);
            }
            let node = &self.nodes[node_index.0];
            let Some(core) = &node.core else { continue };
            let stats = core.bookkeeping_stats(node.local_monotonic_time(self.now));
            // Death certificates expire on their own schedule, and are sent again by nodes that stored them
            // later.
            let recent_changes = stats.recent.saturating_sub(stats.certificates);
            // If some replies are very late, a node may briefly suspect a peer at any time.
            let tolerated_suspects = if self.network.tail.is_zero() { 0 } else { MAX_TRANSIENT_SUSPECTS };
            let leftover_count = (stats.accused + stats.acquitted).saturating_sub(tolerated_suspects)
                + recent_changes
                + stats.requests;
            let leftover_count = leftover_count + stats.fetching + stats.serving;
            let max_exchanges =
                ExchangeLimits::from_config(&node.config, 0).max_after_convergence(stable_intervals);
            if leftover_count > 0 {
                self.record_violation(
                    Promise::L5,
                    node_index,
                    format_args!("the node still has temporary state at the end of the run: {stats:?}"),
                );
            }
            let now = self.now;
            if let Some(checker) = &mut self.checker {
                checker.check_idle_exchange_rate(now, node_index, max_exchanges);
                checker.check_full_state(now, node_index, &self.nodes[node_index.0]);
            }
        }
    }
}
