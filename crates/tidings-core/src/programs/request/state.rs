//! What the protocol tells of requests: entries that changed, lives that began, and the end of each call.

use std::collections::BTreeMap;

use super::acknowledgement::Acknowledgement;
use super::incoming::IncomingRequests;
use super::outgoing::OwnRequests;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// What this node keeps of requests, its own and those to it.
#[derive(Debug, Default)]
pub(crate) struct RequestsState {
    pub(super) own: OwnRequests,
    pub(super) incoming: IncomingRequests,
}

impl RequestsState {
    /// The requests of a node whose state begins as `own`.
    pub(crate) fn from_replica(own: &Replica) -> Self {
        Self { own: OwnRequests::from_replica(own), incoming: IncomingRequests::default() }
    }

    /// `id` became known, or is in a new life, and had state up to version `max` then.
    pub(crate) fn on_remote_incarnation(
        &mut self,
        cluster: &Cluster,
        own: &Replica,
        id: NodeId,
        max: Version,
    ) {
        self.incoming.on_remote_incarnation(cluster, own, id, max);
    }

    /// `id` is forgotten.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.incoming.forget_node(id);
    }

    /// This node begins the life of `generation`.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.own.begin_incarnation(generation);
    }

    /// Writes that were to be saved are lost. This node's state is `own` again.
    pub(crate) fn on_writes_lost(&mut self, cluster: &Cluster, own: &Replica, now: Moment) {
        self.own.drop_unsaved(own, now);
        self.incoming.recheck_all_requesters(cluster);
    }

    /// How many requests of this node are under way.
    pub(crate) fn len(&self) -> usize {
        self.own.len()
    }

    /// How many answers and questions wait to be polled.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.own.unpolled_count() + self.incoming.unpolled_count()
    }

    /// When the next request is to be withdrawn.
    pub(crate) fn next_expiry(&self) -> Option<Moment> {
        self.own.next_expiry()
    }
}

/// The `value` of an entry with answers, where writes of this `life` have the new versions in `moved`.
pub(crate) fn remap_acknowledged_versions(
    value: Value,
    life: Generation,
    moved: &BTreeMap<Version, Version>,
) -> Value {
    let told = Acknowledgement::decode(&value);
    told.map_or(value, |told| told.with_remapped_versions(life, moved).encode())
}
