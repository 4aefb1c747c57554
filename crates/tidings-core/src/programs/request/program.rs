//! What the protocol tells of requests: entries that changed, lives that began, and the end of each call.

use std::collections::BTreeMap;

use super::acknowledged::Acknowledgement;
use super::asking::OwnRequests;
use super::granting::Grants;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// What this node keeps of requests, its own and those to it.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(super) own: OwnRequests,
    pub(super) grants: Grants,
}

impl Requests {
    /// The requests of a node whose state begins as `own`.
    pub(crate) fn restored(own: &Replica) -> Self {
        Self { own: OwnRequests::restored(own), grants: Grants::default() }
    }

    /// `id` became known, or is in a new life, and had state up to version `max` then.
    pub(crate) fn meet(&mut self, cluster: &Cluster, own: &Replica, id: NodeId, max: Version) {
        self.grants.meet(cluster, own, id, max);
    }

    /// `id` is forgotten.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.grants.forget(id);
    }

    /// This node begins the life of `generation`.
    pub(crate) fn begin_life(&mut self, generation: Generation) {
        self.own.begin_life(generation);
    }

    /// Writes that were to be saved are lost. This node's state is `own` again.
    pub(crate) fn lose_writes(&mut self, cluster: &Cluster, own: &Replica, now: Moment) {
        self.own.drop_unsaved(own, now);
        self.grants.look_again(cluster);
    }

    /// How many requests of this node are under way.
    pub(crate) fn len(&self) -> usize {
        self.own.len()
    }

    /// How many answers and questions wait to be polled.
    pub(crate) fn unpolled(&self) -> usize {
        self.own.unpolled() + self.grants.unpolled()
    }

    /// When the next request is to be withdrawn.
    pub(crate) fn next_end(&self) -> Option<Moment> {
        self.own.next_end()
    }
}

/// The `value` of an entry with answers, where writes of this `life` have the new versions in `moved`.
pub(crate) fn corrected(value: Value, life: Generation, moved: &BTreeMap<Version, Version>) -> Value {
    let told = Acknowledgement::decode(&value);
    told.map_or(value, |told| told.corrected(life, moved).encode())
}
