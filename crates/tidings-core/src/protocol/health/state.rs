//! The data that a node keeps for health notices. All tables hold known nodes only.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::listing::PageAssembler;
use super::pacing::PagePacing;
use super::view::HealthView;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Revision};

/// A node's state of the exchange of health notices.
#[derive(Debug, Default)]
pub(crate) struct HealthState {
    /// The owners on which this node, or a peer that asks it, has recently lagged.
    pub owners: BTreeMap<NodeId, TrackedOwner>,
    /// The revision up to which each peer has confirmed this node's own health keys.
    pub receipts: BTreeMap<NodeId, Revision>,
    /// The keys whose change the driver has not polled yet.
    pub changed_keys: BTreeSet<(NodeId, Key)>,
    /// No value of any view expires before this time.
    pub next_expiry: Option<Moment>,
    pub next_tick_at: Moment,
    pub has_pending_offers: bool,
    /// The number of listings that were continued since the last tick.
    pub follow_up_count: u32,
    pub page_pacing: PagePacing,
}

/// The view of one owner, with the state of filling and offering it.
#[derive(Debug)]
pub(crate) struct TrackedOwner {
    pub view: HealthView,
    pub assembler: PageAssembler,
    /// The address that a page gave for a generation of the owner.
    pub listed_address: Option<(Generation, SocketAddr)>,
    /// When a notice about this owner was last requested, received or served.
    pub used_at: Moment,
    pub next_offer_at: Moment,
    /// How many more offers follow in quick succession, because a notice has changed a key.
    pub quick_offers: u8,
}

impl HealthState {
    pub(crate) fn view(&self, id: NodeId) -> Option<&HealthView> {
        self.owners.get(&id).map(|owner| &owner.view)
    }

    /// Returns the revision of the view of owner `id`, or that of its replica if there is no view.
    pub(crate) fn revision(&self, cluster: &Cluster, id: NodeId) -> Option<Revision> {
        match self.view(id) {
            Some(view) => Some(view.revision()),
            None => cluster.endpoint(id).map(|endpoint| (endpoint.generation(), endpoint.max_version())),
        }
    }

    /// Returns the address of owner `id` in the generation whose health keys lookups show, if it is known.
    pub(crate) fn owner_address(&self, cluster: &Cluster, id: NodeId) -> Option<SocketAddr> {
        let endpoint = cluster.endpoint(id)?;
        let (generation, _) = self.revision(cluster, id)?;
        if generation == endpoint.generation() {
            return Some(endpoint.address());
        }
        let (listed_generation, address) = self.owners.get(&id)?.listed_address?;
        (listed_generation == generation).then_some(address)
    }

    /// Returns the revision up to which lookups are right about owner `id`. They take its IP address from the
    /// replica, so the view of a later generation counts only if the owner is known not to have moved.
    pub(crate) fn trusted_revision(&self, cluster: &Cluster, id: NodeId) -> Option<Revision> {
        let endpoint = cluster.endpoint(id)?;
        if self.owner_address(cluster, id).is_some_and(|address| address.ip() == endpoint.address().ip()) {
            self.revision(cluster, id)
        } else {
            Some((endpoint.generation(), endpoint.max_version()))
        }
    }

    /// Returns the owners whose health keys lookups would combine with an address that may be outdated.
    pub(crate) fn untrusted_owners(&self, cluster: &Cluster) -> impl Iterator<Item = NodeId> {
        self.owners
            .keys()
            .copied()
            .filter(|&id| self.trusted_revision(cluster, id) < self.revision(cluster, id))
    }

    /// Returns each owner's last change of a health key, if the replica has not reached that change.
    pub(crate) fn changes_ahead_of(&self, cluster: &Cluster) -> impl Iterator<Item = DigestEntry> {
        let last_changes = self.owners.iter().map(|(&id, owner)| {
            let store = owner.view.store();
            DigestEntry { id, generation: store.generation(), max: store.max_version() }
        });
        last_changes.filter(|change| cluster.compare_digest_entry(change).is_lt())
    }

    /// Returns the state for owner `id`, whose view starts as a copy of the health keys in its `replica`. Call
    /// [`collect_changes`](Self::collect_changes) afterwards.
    pub(crate) fn track(&mut self, id: NodeId, replica: &Replica, now: Moment) -> &mut TrackedOwner {
        let owner = self.owners.entry(id).or_insert_with(|| TrackedOwner {
            view: HealthView::from_replica(replica),
            assembler: PageAssembler::default(),
            listed_address: None,
            used_at: now,
            next_offer_at: now,
            quick_offers: 0,
        });
        owner.used_at = now;
        owner
    }

    /// Queues the changed keys of a view for the driver, and schedules its next expiry. Returns whether any key
    /// has changed.
    pub(crate) fn collect_changes(&mut self, id: NodeId) -> bool {
        let Some(TrackedOwner { view, .. }) = self.owners.get_mut(&id) else { return false };
        self.next_expiry = Some(view.store().next_expiry().min(self.next_expiry.unwrap_or(Moment::NEVER)));
        let keys = view.take_changed_keys();
        let has_changed = !keys.is_empty();
        self.changed_keys.extend(keys.into_iter().map(|key| (id, key)));
        has_changed
    }

    /// Drops the view of owner `id`, so that lookups read its `replica` again.
    pub(crate) fn untrack(&mut self, id: NodeId, replica: &Replica) {
        if let Some(owner) = self.owners.get_mut(&id) {
            owner.view.replace_with(HealthView::from_replica(replica));
            self.collect_changes(id);
            self.owners.remove(&id);
        }
    }

    pub(crate) fn expire_values(&mut self, now: Moment) {
        if self.next_expiry.take_if(|expiry| *expiry <= now).is_none() {
            return;
        }
        for owner in self.owners.values_mut() {
            owner.view.expire(now);
        }
        for id in self.owners.keys().copied().collect::<Vec<_>>() {
            self.collect_changes(id);
        }
    }

    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.owners.remove(&id);
        self.receipts.remove(&id);
    }

    /// Returns when the next timer is due. Work that can wait is done whenever another timer fires.
    pub(crate) fn next_deadline(&self, has_polls: bool, now: Moment) -> Option<Moment> {
        let is_busy = self.has_pending_offers || has_polls;
        is_busy.then(|| self.next_tick_at.max(now)).into_iter().chain(self.next_expiry).min()
    }
}
