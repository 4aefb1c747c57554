//! The public methods that read service registrations, including those that have overtaken their replica.

use crate::gossiper::Gossiper;
use crate::types::key_value::Key;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{NodeState, Snapshot, VersionedValue};
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Revision};
use crate::wire::health_notice::NoticeBody;

/// # Lookups
///
/// A replica receives its owner's writes in order, so on a slow link it can be minutes behind. [Health
/// keys](Key::is_health_key) also travel ahead of that order. These methods show their newest known values,
/// whereas [`value`](Self::value), snapshots and events follow the replica.
impl Gossiper {
    /// Returns `owner`'s `key` like [`value`](Self::value), but the newest known value if it is a health key.
    #[must_use]
    pub fn lookup_value(&self, owner: &NodeName, key: &str) -> Option<(Generation, VersionedValue)> {
        let Some(view) = self.health.view(owner.id()).filter(|_| Key::names_health_key(key)) else {
            return self.value(owner, key);
        };
        let value = VersionedValue::from_entry(view.store().entry(key)?, self.rounds.now)?;
        Some((view.store().generation(), value))
    }

    /// Returns the node `name` like [`state_with_prefix`](Self::state_with_prefix), but with the newest known
    /// health keys.
    #[must_use]
    pub fn lookup_state(&self, name: &NodeName, prefix: &str, now: Moment) -> Option<NodeState> {
        let mut state = self.state_with_prefix(name, prefix, now)?;
        self.overlay_health_keys(&mut state, prefix, now);
        Some(state)
    }

    /// Returns all nodes like [`snapshot_with_prefix`](Self::snapshot_with_prefix), but with the newest known
    /// health keys.
    #[must_use]
    pub fn lookup_snapshot(&self, prefix: &str, now: Moment) -> Snapshot {
        let mut snapshot = self.snapshot_with_prefix(prefix, now);
        if !self.health.owners.is_empty() {
            for state in &mut snapshot.nodes {
                self.overlay_health_keys(state, prefix, now);
            }
        }
        snapshot
    }

    /// Returns the next owner and key whose [`lookup_value`](Self::lookup_value) may have changed without an
    /// event. Drain these changes together with [`poll_event`](Self::poll_event).
    #[must_use]
    pub fn poll_lookup_change(&mut self) -> Option<(NodeName, Key)> {
        std::iter::from_fn(|| self.health.changed_keys.pop_first())
            .find_map(|(id, key)| Some((self.cluster.endpoint(id)?.name().clone(), key)))
    }

    /// Returns the revision up to which lookups have the health keys of node `id`, or `None` if that node is
    /// unknown. It is never below the revision of the replica.
    #[must_use]
    pub fn health_revision(&self, id: NodeId) -> Option<Revision> {
        self.health.revision(&self.cluster, id)
    }

    /// Asks each of `peers` for its [`health_revision`](Self::health_revision) of this node, with one datagram.
    /// Repeat the call until [`health_receipt`](Self::health_receipt) shows the revision that you wait for.
    /// Peers without health notices do not respond.
    pub fn request_health_receipts(&mut self, now: Time, peers: &[NodeName]) {
        self.begin_call(now);
        if self.is_active() && self.config.health_notices {
            for peer in peers {
                self.health_notice_handler().send_notice_to_peer(peer.id(), 0, NoticeBody::ReceiptRequest);
            }
        }
        self.end_call(now);
    }

    /// Returns the revision up to which `peer` last confirmed that its lookups have this node's health keys.
    #[must_use]
    pub fn health_receipt(&self, peer: &NodeName) -> Option<Revision> {
        self.health.receipts.get(&peer.id()).copied()
    }

    fn overlay_health_keys(&self, state: &mut NodeState, prefix: &str, now: Moment) {
        let Some(view) = self.health.view(state.member.name.id()) else { return };
        state.entries.retain(|key, _| !key.is_health_key());
        let entries = view.store().entries_with_prefix(prefix);
        state.entries.extend(
            entries.filter_map(|(key, entry)| Some((key.clone(), VersionedValue::from_entry(entry, now)?))),
        );
    }
}
