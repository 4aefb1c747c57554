//! What the protocol tells of requests: entries that changed, lives that began, and the end of each call.

use std::collections::BTreeMap;

use super::asking::OwnRequests;
use super::granting::Grants;
use super::{Acknowledgement, RequestEntry};
use crate::cluster::Cluster;
use crate::entry::Value;
use crate::gossiper::{Kernel, Parts};
use crate::name::{NodeId, NodeName};
use crate::replica::Replica;
use crate::time::Moment;
use crate::version::{Generation, Version};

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
    pub(crate) fn meet(&mut self, cluster: &Cluster, own: &Replica, (id, max): (NodeId, Version)) {
        self.grants.meet(cluster, own, (id, max));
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

impl Kernel<'_, Requests> {
    /// A request of `id` is new, or gone. Its owner hears of a new one at once.
    pub(crate) fn hear_request(&mut self, id: NodeId, value: Option<&Value>) {
        let Parts { cluster, data: requests, .. } = self.parts();
        if id != cluster.me() {
            requests.grants.hear(id);
        } else if let Some(posted) = value.and_then(|value| RequestEntry::decode(value).ok()) {
            self.gossip_soon(posted.owner);
        }
    }

    /// The answers of `id` to the requester named `to` changed. The requester hears of new ones at once.
    pub(crate) fn hear_answers(&mut self, id: NodeId, to: &str, value: Option<&Value>) {
        let Parts { cluster, data: requests, .. } = self.parts();
        if id != cluster.me() {
            if to == cluster.own().name().as_str() {
                requests.own.hear(id);
            }
            return;
        }
        let is_telling = |value| Acknowledgement::decode(value).is_ok_and(|known| known.is_telling());
        if value.is_some_and(is_telling)
            && let Ok(name) = NodeName::new(to)
        {
            self.gossip_soon(name.id());
        }
    }

    /// Ends a call: does what the requests and the answers that came in it ask for.
    pub(crate) fn settle_requests(&mut self) {
        for owner in self.parts().data.own.take_answered() {
            self.hear_owner(owner);
        }
        for id in self.parts().data.grants.take_changed() {
            self.answer_requests(id);
        }
    }
}

/// The `value` of an entry with answers, where writes of this `life` have the new versions in `moved`.
pub(crate) fn corrected(value: Value, life: Generation, moved: &BTreeMap<Version, Version>) -> Value {
    let told = Acknowledgement::decode(&value);
    told.map_or(value, |told| told.corrected(life, moved).encode())
}
