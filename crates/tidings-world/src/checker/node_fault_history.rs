//! Tracks pauses, slowdowns and shortages of CPU time, so that an exemption covers only the nodes and the times
//! that a fault affects.

use std::time::Duration;

use tidings_core::{Moment, NodeId};

use super::{Checker, NodeObservations};
use crate::sim_node::{NodeIndex, PausedDelivery};

/// A host is starved below this share of its usual CPU capacity, which is twice what its nodes need at rest.
const STARVED_CPU_SHARE: f64 = 0.5;

/// When each kind of fault last affected any node. A time is [`Moment::NEVER`] while the fault lasts, and the
/// start of the simulation if there was none.
#[derive(Debug, Default)]
pub(super) struct NodeFaultHistory {
    pub stalled_until: Moment,
    pub slowed_until: Moment,
    pub busy_until: Moment,
    pub starved_until: Moment,
}

impl NodeObservations {
    /// Returns whether the node is in a pause that its peers may take for a failure. A stall of up to half an
    /// interval, as under a CPU quota, is harmless.
    pub(super) fn is_in_noticeable_pause(&self, now: Moment) -> bool {
        self.paused_at
            .is_some_and(|paused_at| self.is_pause_lossy || now.since(paused_at) > self.gossip_interval / 2)
    }

    /// Returns when the node was last unable to probe. It must keep detecting failures between stalls of less
    /// than two intervals.
    pub(super) fn hindered_until(&self, now: Moment) -> Moment {
        let is_hindered = self
            .paused_at
            .is_some_and(|paused_at| self.is_pause_lossy || now.since(paused_at) >= 2 * self.gossip_interval);
        if is_hindered { now } else { self.last_hindered_at }
    }
}

impl Checker {
    pub(crate) fn on_pause(&mut self, now: Moment, node_index: NodeIndex, delivery: PausedDelivery) {
        let record = self.node_observations_mut(node_index);
        if record.paused_at.is_none() {
            record.paused_at = Some(now);
            record.is_pause_lossy = delivery == PausedDelivery::AreLost;
        }
        record.last_stalled_at = Some(now);
    }

    pub(crate) fn on_resume(&mut self, now: Moment, node_index: NodeIndex) {
        self.node_faults.stalled_until = now;
        if self.node_observations_mut(node_index).is_in_noticeable_pause(now) {
            self.on_node_delayed(now, node_index);
        }
        let record = self.node_observations_mut(node_index);
        record.last_stalled_at = Some(now);
        record.last_hindered_at = record.hindered_until(now);
        let pause_duration = record.paused_at.take().map_or(Duration::ZERO, |paused_at| now.since(paused_at));
        // A node need not notice a pause of less than two intervals, or one that ends within 100 ms after its
        // next round was due.
        if pause_duration
            >= (2 * record.gossip_interval).max(record.gossip_interval + Duration::from_millis(100))
        {
            // The margin allows for a clock that is 1% fast.
            record.pause_grace_until = Some(now + 2 * record.gossip_interval * 98 / 100);
        }
        self.longest_pause = self.longest_pause.max(pause_duration);
    }

    /// Records that a slow node is handling a message.
    pub(crate) fn on_node_slowed(&mut self, now: Moment, node_index: NodeIndex) {
        self.node_faults.slowed_until = now;
        self.node_observations_mut(node_index).last_hindered_at = now;
        self.on_node_delayed(now, node_index);
    }

    /// Records that a node runs late, so that peers may legitimately mark it as unreachable.
    pub(crate) fn on_node_delayed(&mut self, now: Moment, node_index: NodeIndex) {
        let record = self.node_observations_mut(node_index);
        record.last_stalled_at = Some(now);
        let history = record.node_id.and_then(|own_id| self.owner_histories.get_mut(&own_id));
        if let Some(history) = history.filter(|history| history.running_processes.contains(&node_index)) {
            history.last_unavailable_at = Some(now);
        }
    }

    /// Records that the nodes' host now has the fraction `share` of its usual CPU capacity.
    pub(crate) fn on_cpu_share_changed(&mut self, now: Moment, share: f64) {
        let NodeFaultHistory { busy_until, starved_until, .. } = &mut self.node_faults;
        for (until, is_active) in [(busy_until, share < 1.0), (starved_until, share < STARVED_CPU_SHARE)] {
            *until = if is_active { Moment::NEVER } else { now.min(*until) };
        }
    }

    /// Returns when any node was last paused, slowed down or short of CPU time.
    pub(super) fn node_faults_until(&self, now: Moment) -> Moment {
        let mut processes = self.owner_histories.values().flat_map(|history| &history.running_processes);
        if processes.any(|process| self.node_observations[process.0].paused_at.is_some()) {
            return now;
        }
        let NodeFaultHistory { stalled_until, slowed_until, busy_until, .. } = self.node_faults;
        stalled_until.max(slowed_until).max(busy_until)
    }

    /// Returns since when node `id` has been down or paused, or `None` if it can answer.
    pub(super) fn silent_since(&self, id: NodeId) -> Option<Moment> {
        let history = self.owner_history(id)?;
        history.running_processes.iter().try_fold(history.last_unavailable_at?, |since, process| {
            Some(since.max(self.node_observations[process.0].paused_at?))
        })
    }
}
