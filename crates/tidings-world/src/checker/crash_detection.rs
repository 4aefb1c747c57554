//! Checks that crashed nodes are not reported as live.
//!
//! Every running node must detect a crash within a bounded number of intervals (promise F1). Once all other
//! nodes have marked a crashed node as unreachable, a node that joins later must not report it as live
//! (promise F5).

use tidings_core::{Generation, MemberState, Moment, NodeId};

use super::{Checker, NodeObservations, Promise};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The largest number of crashed nodes for which [`DETECTION_INTERVALS_FEW_CRASHES`] applies.
const FAST_DETECTION_MAX_CRASHES: usize = 2;
/// The number of gossip intervals within which every node must detect a crash, if at most
/// [`FAST_DETECTION_MAX_CRASHES`] nodes are down.
const DETECTION_INTERVALS_FEW_CRASHES: u32 = 15;
/// The number of gossip intervals within which every node must detect a crash, if more than
/// [`FAST_DETECTION_MAX_CRASHES`] nodes are down.
const DETECTION_INTERVALS_MANY_CRASHES: u32 = 30;

impl Checker {
    /// Records that the scenario's faults are over.
    pub(crate) fn on_faults_ended(&mut self, now: Moment) {
        self.faults_ended_at = Some(now);
    }

    /// Returns the time since which no fault has hindered failure detection, or `None` if one still does.
    fn fault_free_since(&self) -> Option<Moment> {
        if !self.assumptions.is_close {
            None
        } else if self.assumptions.no_false_conviction {
            Some(Moment::default())
        } else {
            self.faults_ended_at
        }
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
        // Without these assumptions, the introduction may have been sent long before it arrived.
        let is_introduction_fresh = self.assumptions.is_prompt && self.assumptions.is_heard;
        let is_down = self.owner_history(id).is_some_and(|history| history.running_processes.is_empty());
        if !is_introduction_fresh || !is_down {
            return;
        }
        let interval = self.node_observations_mut(node_index).gossip_interval;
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
                    && observed.last_marked_unreachable.is_some_and(
                        |(convicted_at, convicted_generation, _)| {
                            convicted_generation == generation && now.since(convicted_at) >= interval
                        },
                    )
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

impl Simulation {
    /// Checks that every running node has detected each crash within the documented detection time (promise
    /// F1).
    pub(crate) fn check_crash_detection_time(&mut self) {
        let Some((node_index, id)) = self.find_overdue_crash_detection() else { return };
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            let name = checker.display_name(id);
            let description = format_args!("the node still considers {name} live long after {name} crashed");
            checker.record_violation(Promise::F1, now, node_index, description);
        }
    }

    /// Finds a running node, and a crashed node that it should have marked as unreachable by now.
    fn find_overdue_crash_detection(&self) -> Option<(NodeIndex, NodeId)> {
        let checker = self.checker.as_ref()?;
        let undisturbed_since = checker.fault_free_since()?;
        let down_nodes =
            checker.owner_histories.iter().filter(|(_, history)| history.running_processes.is_empty());
        let down_nodes: Vec<_> =
            down_nodes.filter_map(|(&id, history)| Some((id, history.last_unavailable_at?))).collect();
        let max_intervals = if down_nodes.len() <= FAST_DETECTION_MAX_CRASHES {
            DETECTION_INTERVALS_FEW_CRASHES
        } else {
            DETECTION_INTERVALS_MANY_CRASHES
        };
        for node_index in self.node_indices().into_iter().filter(|&node_index| self.is_up(node_index)) {
            let core = self.core(node_index);
            let record = checker.node_observations.get(node_index.0)?;
            for &(id, crashed_at) in &down_nodes {
                let Some(observed) = record.observed_members.get(&id) else { continue };
                // A node that recovered recently is protected from another conviction for sixty intervals
                // (D7).
                if observed.state_from_events.member_state != Some(MemberState::Live)
                    || core.has_recovered_recently(id)
                {
                    continue;
                }
                let detectable_since =
                    crashed_at.max(undisturbed_since).max(observed.live_since.unwrap_or_default());
                if self.now.since(detectable_since) > max_intervals * record.gossip_interval {
                    return Some((node_index, id));
                }
            }
        }
        None
    }
}
