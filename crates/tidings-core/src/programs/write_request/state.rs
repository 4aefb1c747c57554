//! The local state of the request program.
//!
//! It combines the requester's side and the owner's side, and passes the state machine's lifecycle
//! notifications to them.

use std::collections::BTreeMap;

use super::acknowledgement::Acknowledgement;
use super::incoming::IncomingRequests;
use super::outgoing::OwnRequests;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// The state of write requests, by which one node asks another to change a key: this node's own requests and
/// those that other nodes sent to it.
#[derive(Debug, Default)]
pub(crate) struct RequestsState {
    pub(super) own: OwnRequests,
    pub(super) incoming: IncomingRequests,
}

impl RequestsState {
    /// Restores the state of a node that starts with `own_replica`.
    pub(crate) fn from_replica(own_replica: &Replica) -> Self {
        Self { own: OwnRequests::from_replica(own_replica), incoming: IncomingRequests::default() }
    }

    /// Records that node `id` is new or has restarted, with state up to `target_version`.
    pub(crate) fn on_remote_incarnation(
        &mut self,
        cluster: &Cluster,
        own_replica: &Replica,
        id: NodeId,
        target_version: Version,
    ) {
        self.incoming.on_remote_incarnation(cluster, own_replica, id, target_version);
    }

    /// Drops the bookkeeping for the forgotten node `id`.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.incoming.forget_node(id);
    }

    /// Records that this node has started a new incarnation with the given `generation`.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.own.begin_incarnation(generation);
    }

    /// Recovers from a failed save, after which this node's state has reverted to `own_replica`.
    pub(crate) fn on_writes_lost(&mut self, cluster: &Cluster, own_replica: &Replica, now: Moment) {
        self.own.drop_unsaved(own_replica, now);
        self.incoming.recheck_all_requesters(cluster);
    }

    /// Returns the number of this node's pending requests.
    pub(crate) fn len(&self) -> usize {
        self.own.len()
    }

    /// Returns the number of results and incoming requests that have not been polled yet.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.own.unpolled_count() + self.incoming.unpolled_count()
    }

    /// Returns when this node's next pending request times out, or `None` if there is none.
    pub(crate) fn next_expiry(&self) -> Option<Moment> {
        self.own.next_expiry()
    }
}

/// Re-encodes the request outcomes in `value`, with their versions replaced according to
/// `renumbered_versions`. Only versions of this `generation` are replaced. Returns `value` unchanged if it is
/// malformed.
pub(crate) fn remap_acknowledged_versions(
    value: Value,
    generation: Generation,
    renumbered_versions: &BTreeMap<Version, Version>,
) -> Value {
    match Acknowledgement::decode(&value) {
        Ok(acknowledgement) => {
            acknowledgement.with_remapped_versions(generation, renumbered_versions).encode()
        }
        Err(_) => value,
    }
}
