//! Checks that dead and hung nodes are not reported as live.
//!
//! Every running node must detect a failure within a bounded number of intervals (promise F1), also while other
//! faults last. Once all other nodes have marked a crashed node as unreachable, a node that joins later must not
//! report it as live (promise F5).

use tidings_core::{Config, Generation, MemberState, Mode, Moment, NodeId};

use super::allowances::Allowance;
use super::link_fault_history::LinkEffect::{Delays, Harmless, Loses, Queues};
use super::{Checker, NodeObservations, Promise};
use crate::sim_node::NodeIndex;

/// The largest number of crashed nodes for which [`DETECTION_INTERVALS_FEW_CRASHES`] applies.
const FAST_DETECTION_MAX_CRASHES: usize = 2;
/// The number of gossip intervals within which every node must detect a crash, if at most
/// [`FAST_DETECTION_MAX_CRASHES`] nodes are down or paused, and the node has no fault of its own.
const DETECTION_INTERVALS_FEW_CRASHES: u32 = 15;
/// The same if more nodes are down, or between the node's own short stalls.
const DETECTION_INTERVALS_MANY_CRASHES: u32 = 30;
/// The same on a host that is busy, but not starved.
const DETECTION_INTERVALS_BUSY_HOST: u32 = 60;
/// The number of gossip intervals for which flap damping follows a recovery, and by which it delays a verdict.
const FLAP_DAMPING_INTERVALS: u32 = 60;
/// The number of gossip intervals after a fault within which a message that it held back may still arrive.
const LATE_MESSAGE_INTERVALS: u32 = 30;

/// Returns the number of gossip intervals within which missing heartbeats alone must reveal a crash among
/// `node_count` nodes. `slowdown_factor` is how many times longer updates take than in a full mesh.
pub(super) fn max_intervals_without_probes(config: &Config, node_count: usize, slowdown_factor: u32) -> u32 {
    let spacing = u32::try_from(node_count.div_ceil(config.heartbeats * config.fanout)).unwrap_or(u32::MAX);
    let longest_spacing = spacing * if config.mode == Mode::Push { 16 } else { 4 };
    // A phi of 8 takes 18.4 spacings. The rest is for the age of heartbeats and the time between evaluations.
    (FLAP_DAMPING_INTERVALS + 25 * longest_spacing.max(slowdown_factor)).min(1_500)
}

/// What may slow down the failure detection of one node at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObserverConditions {
    now: Moment,
    node_index: NodeIndex,
    /// The number of gossip intervals that detection may take once the node's own faults have ended.
    fault_free_limit: u32,
    own_link_faults_until: Moment,
}

impl Checker {
    pub(super) fn observer_conditions(&self, now: Moment, node_index: NodeIndex) -> ObserverConditions {
        let down_nodes = self.owner_histories.values().filter(|history| {
            let mut processes = history.running_processes.iter();
            processes.all(|process| self.node_observations[process.0].is_in_noticeable_pause(now))
        });
        let fault_free_limit = if down_nodes.count() <= FAST_DETECTION_MAX_CRASHES {
            DETECTION_INTERVALS_FEW_CRASHES
        } else {
            DETECTION_INTERVALS_MANY_CRASHES
        };
        ObserverConditions {
            now,
            node_index,
            fault_free_limit,
            own_link_faults_until: self.own_link_faults_until(node_index),
        }
    }

    /// Checks that `observer` is not overdue in detecting that node `id`, which it considers live, has been down
    /// or paused since `silent_since` (promise F1).
    pub(super) fn check_detection_time(
        &mut self,
        observer: ObserverConditions,
        id: NodeId,
        silent_since: Moment,
        is_in_lookups: bool,
    ) {
        let ObserverConditions { now, node_index, fault_free_limit, own_link_faults_until } = observer;
        let record = &self.node_observations[node_index.0];
        let Some(observed) = record.observed_members.get(&id) else { return };
        let interval = record.gossip_interval;
        let is_within = |start: Moment, intervals: u32| now.since(start) <= intervals * interval;
        let since = silent_since.max(observed.live_since.unwrap_or_default());
        if is_within(since, fault_free_limit) {
            return;
        }
        let limit = if self.node_faults.busy_until > since {
            DETECTION_INTERVALS_BUSY_HOST
        } else {
            DETECTION_INTERVALS_MANY_CRASHES
        };
        let stalled_until = record.last_stalled_at.unwrap_or_default();
        let own_faults_until = own_link_faults_until.max(stalled_until).max(self.node_faults.busy_until);
        let is_recent = |fault_until| fault_until > since && is_within(fault_until, limit);
        let allowances = [
            (Allowance::Starvation, is_recent(self.node_faults.starved_until)),
            (Allowance::BusyHost, self.node_faults.busy_until > since && is_within(since, limit)),
            (Allowance::ObserverHindered, is_recent(record.hindered_until(now))),
            (Allowance::ObserverLinksFaulty, is_recent(own_link_faults_until)),
            (Allowance::ObserverHindered, is_within(since, limit)),
        ];
        // A fault can cause a further recovery without an event, and a silence that follows renews the damping.
        let is_damped = observed.recovered_at.is_some_and(|recovered_at| {
            let faults_until = own_faults_until.max(self.subject_faults_until(id));
            since.since(recovered_at.max(faults_until)) <= (FLAP_DAMPING_INTERVALS + limit) * interval
                && is_within(since.max(faults_until), FLAP_DAMPING_INTERVALS + limit)
        });
        let allowance = allowances
            .into_iter()
            .find(|(_, applies)| *applies && is_within(own_faults_until, fault_free_limit))
            .map(|(allowance, _)| allowance)
            .or((is_damped && !is_in_lookups).then_some(Allowance::FlapDamping));
        if let Some(allowance) = allowance {
            self.use_allowance(allowance);
            return;
        }
        let name = self.display_name(id);
        let symptom = if is_in_lookups { "lookups still return" } else { "the node has no verdict on" };
        let description = format_args!("{symptom} {name}, which failed {:?} ago", now.since(silent_since));
        self.record_violation(Promise::F1, now, node_index, description);
    }

    /// Returns when a process of node `id` last stalled, resumed or had a harmful fault on its links.
    fn subject_faults_until(&self, id: NodeId) -> Moment {
        let processes =
            self.node_observations.iter().enumerate().filter(|(_, record)| record.node_id == Some(id));
        let fault_ends = processes.map(|(index, record)| {
            self.own_link_faults_until(NodeIndex(index)).max(record.last_stalled_at.unwrap_or_default())
        });
        fault_ends.max().unwrap_or_default()
    }

    /// Checks that the node at `node_index`, on first learning of node `id`, does not report a dead node as
    /// live (promise F5). Reporting `id` as live is a violation if every peer that could have passed on the
    /// news had already marked that generation of `id` as unreachable.
    pub(super) fn check_discovered_node_liveness(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        id: NodeId,
        generation: Generation,
    ) {
        let interval = self.node_observations_mut(node_index).gossip_interval;
        // After any fault, the introduction may have been sent long before it arrived.
        let faults_until =
            self.link_faults_until(&[Harmless, Queues, Loses, Delays]).max(self.node_faults_until(now));
        let is_introduction_fresh = self.assumptions.is_prompt && self.assumptions.is_heard
            || self.assumptions.is_close && now.since(faults_until) > LATE_MESSAGE_INTERVALS * interval;
        let is_down = self.owner_history(id).is_some_and(|history| history.running_processes.is_empty());
        if !is_introduction_fresh || !is_down {
            return;
        }
        let ran_recently = |record: &NodeObservations| {
            let history = record.node_id.and_then(|own_id| self.owner_history(own_id));
            history.is_some_and(|history| {
                !history.running_processes.is_empty()
                    || history
                        .last_unavailable_at
                        .is_some_and(|unavailable_at| now.since(unavailable_at) < interval)
            })
        };
        let recent_peers = self
            .node_observations
            .iter()
            .enumerate()
            .filter(|(peer_index, record)| *peer_index != node_index.0 && ran_recently(record));
        let mut observations =
            recent_peers.filter_map(|(_, record)| record.observed_members.get(&id)).peekable();
        let is_unanimous = observations.peek().is_some()
            && observations.all(|observed| {
                observed.state_from_events.member_state == Some(MemberState::Unreachable)
                    && observed.last_marked_unreachable.is_some_and(|(convicted_at, convicted_generation)| {
                        convicted_generation == generation && now.since(convicted_at) >= interval
                    })
            });
        if is_unanimous {
            let name = self.display_name(id);
            let description = format_args!(
                "the node added {name} as live, although all other nodes had marked {name} as unreachable"
            );
            self.record_violation(Promise::F5, now, node_index, description);
        }
    }
}
