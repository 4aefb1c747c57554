//! Groups the parts that decide about the local node's writes, and checks what peers claim about that node.

use crate::state::cluster::Cluster;
use crate::state::owner::flow_control::FlowControl;
use crate::state::owner::tombstone_gc::TombstoneCollector;
use crate::state::owner::{LocalOwner, SavedState};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::time::Time;
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// Decides when this node's own state may change: by a write, a collection of tombstones, or a new generation.
#[derive(Debug)]
pub(crate) struct LocalState {
    pub owner: LocalOwner,
    pub tombstone_collector: TombstoneCollector,
    pub flow_control: FlowControl,
}

impl LocalState {
    pub(crate) fn new(config: &Config, saved: &SavedState) -> Self {
        Self {
            owner: LocalOwner::new(config.durable, saved),
            tombstone_collector: TombstoneCollector::default(),
            flow_control: FlowControl::new(config),
        }
    }

    /// Returns whether any peer has responded to this incarnation, and its generation is still plausible.
    /// Otherwise peers may be refusing the generation, and push-only gossip would never reveal that.
    pub(crate) fn is_generation_accepted(&self, cluster: &Cluster, now: Time) -> bool {
        let max_plausible = counter_plausibility::max_plausible_generation(now.wall);
        cluster.own_endpoint().generation() <= self.owner.accepted_generation.min(max_plausible)
    }

    /// Tells the tombstone collector whether this node has tombstones, so that the grace period of new
    /// tombstones starts.
    pub(crate) fn track_tombstones(&mut self, cluster: &Cluster, now: Time) {
        let has_tombstones = cluster.own_endpoint().replica().tombstone_count() > 0;
        self.tombstone_collector.track_tombstones(has_tombstones, now.moment);
    }

    /// Makes this node's visible writes part of the state with which it will first gossip.
    pub(crate) fn seal_initial_state(&mut self, cluster: &mut Cluster) {
        if cluster.own_endpoint().replica().tombstone_count() > 0 {
            // An incremental save finds deletions by their tombstones, which are about to be dropped.
            self.owner.persistence.require_whole_save();
        }
        cluster.update_own_replica(Replica::seal_initial_state);
    }

    /// Handles the generation and heartbeat that a peer reports for this node. If the heartbeat is higher
    /// than this node's own, this node raises its own heartbeat above the reported one. If the generation is
    /// higher, it is recorded so that a new incarnation can refute it.
    pub(crate) fn on_own_heartbeat_reported(
        &mut self,
        cluster: &mut Cluster,
        now: Time,
        claim: HeartbeatState,
    ) {
        let own_heartbeat = cluster.own_endpoint().heartbeat_state();
        if claim.generation > own_heartbeat.generation {
            self.owner.record_conflicting_generation(claim.generation);
        } else if claim.generation == own_heartbeat.generation && claim.heartbeat > own_heartbeat.heartbeat {
            let max_heartbeat =
                counter_plausibility::max_plausible_heartbeat(now.wall, own_heartbeat.generation);
            cluster.own_endpoint_mut().heartbeat = Heartbeat(claim.heartbeat.0 + 1).min(max_heartbeat);
        }
    }

    /// Handles a peer's report that it holds this node's state up to `max_version` of `generation`. If this
    /// incarnation never wrote that much, the peer's copy is from another incarnation. This node must then
    /// start a new incarnation with a higher generation.
    pub(crate) fn on_own_version_reported(
        &mut self,
        cluster: &Cluster,
        generation: Generation,
        max_version: Version,
    ) {
        let own_replica = cluster.own_endpoint().replica();
        if (generation, max_version) > (own_replica.generation(), own_replica.max_version()) {
            self.owner.record_conflicting_generation(generation);
        }
    }
}
