//! Works beside nodes of 0.1.5, whose *keepers* publish the whole store as their own keys (SK10).
//!
//! Only the upgrade from that release needs this module.

use std::collections::BTreeMap;

use super::announcement::{Announcement, HEADER_KEY, published_value};
use super::confirmations::Confirmations;
use super::offers::{MAX_OFFER_BYTES, MAX_OFFERED_VALUE_LEN, allowance};
use super::survey::Survey;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeId;
use crate::types::shared::batch::SharedBatch;
use crate::types::shared::record::SharedRecord;
use crate::types::shared::store::{SharedStore, StoreUsage};
use crate::types::state_size::StateSize;
use crate::wire::store_message::WriteRange;

pub(super) const ENDORSEMENTS_KEY: &str = "tidings/map/endorsed";
const SEAL_KEY: &str = "tidings/map/seal";
const IS_KEEPER: u8 = 2;
const IS_AVAILABLE: u8 = 4;
/// What each name counts towards the limit of 0.1.5, besides its own length and that of its value.
const RECORD_OVERHEAD: usize = 105;
/// The number of unready keepers that a holder watches at a time. One ready keeper makes all others ready.
const MAX_ENDORSEMENTS: usize = 16;
/// The number of versions with which one review repairs the keepers' copies.
const MAX_REPAIR_VERSIONS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct PreviousRelease {
    /// The participants that run 0.1.5 and have not departed.
    pub nodes: Vec<NodeId>,
    /// Whether the store has more than those nodes can hold, so that they are left behind.
    pub is_outgrown: bool,
    keepers: Vec<Keeper>,
    /// For each unready keeper, by ID and generation, the records that it has to publish to be endorsed.
    endorsements: BTreeMap<[u8; 16], Vec<SharedRecord>>,
}

#[derive(Debug, Clone, Copy)]
struct Keeper {
    id: NodeId,
    is_available: bool,
    seal: Option<Seal>,
}

/// The entry that follows a keeper's copy.
#[derive(Debug, Clone, Copy)]
struct Seal {
    checksum: u64,
    /// Whether the copy has everything with which the keeper became a ready holder.
    is_ready: bool,
}

impl Keeper {
    fn read(id: NodeId, replica: &Replica) -> Option<Self> {
        let flags = published_value(replica, HEADER_KEY)?.first().filter(|flags| *flags & IS_KEEPER != 0)?;
        let seal = published_value(replica, SEAL_KEY).and_then(|value| {
            let (flags, checksum) = value.split_first()?;
            Some(Seal { checksum: u64::from_be_bytes(*checksum.first_chunk()?), is_ready: flags & 1 != 0 })
        });
        Some(Self { id, is_available: flags & IS_AVAILABLE != 0, seal })
    }

    fn is_ready(&self) -> bool {
        self.seal.is_some_and(|seal| seal.is_ready)
    }

    fn is_working(&self) -> bool {
        self.is_ready() && self.is_available
    }
}

impl PreviousRelease {
    pub(super) fn review(
        &mut self,
        cluster: &Cluster,
        peers: &BTreeMap<NodeId, Announcement>,
        survey: &Survey,
    ) {
        let runs_it =
            |(_, peer): &(&NodeId, &Announcement)| peer.header.is_some_and(|header| !header.can_pull);
        self.nodes = peers.iter().filter(runs_it).map(|(&id, _)| id).collect();
        let live = survey.live.iter().filter(|peer| !peer.header.can_pull);
        self.keepers = live.filter_map(|peer| Keeper::read(peer.id, replica_of(cluster, peer.id)?)).collect();
    }

    pub(super) fn measure(&mut self, store: &SharedStore, config: &Config) {
        self.is_outgrown = !self.nodes.is_empty()
            && (store.has_compact_tombstones()
                || !size_of(store.usage()).is_within(allowance(config))
                || store.records("").any(|record| record.value().len() > MAX_OFFERED_VALUE_LEN));
    }

    /// Returns whether the store has to remain one that 0.1.5 can hold.
    pub(super) fn restricts_store(&self) -> bool {
        !self.nodes.is_empty() && !self.is_outgrown
    }

    pub(super) fn allows(&self, usage: StoreUsage, batch: &SharedBatch, config: &Config) -> bool {
        let before = size_of(usage);
        let limit = limit(config);
        let limit = StateSize { keys: before.keys.max(limit.keys), bytes: before.bytes.max(limit.bytes) };
        !self.restricts_store()
            || batch.max_value_len <= MAX_OFFERED_VALUE_LEN
                && size_of(usage.plus(batch.growth)).is_within(limit)
    }

    pub(super) fn has_keeper(&self) -> bool {
        !self.keepers.is_empty()
    }

    pub(super) fn working_keepers(&self) -> impl Iterator<Item = NodeId> {
        self.keepers.iter().filter(|keeper| keeper.is_working()).map(|keeper| keeper.id)
    }

    /// Returns whether all that a ready keeper has sealed has arrived. After a truncated delta, a replica can lack a
    /// record that was overwritten later.
    pub(super) fn has_whole_copy(&self, cluster: &Cluster) -> bool {
        self.keepers.iter().filter(|keeper| keeper.is_ready()).any(|keeper| {
            let checksum = replica_of(cluster, keeper.id).map(copy_checksum);
            checksum == keeper.seal.map(|seal| seal.checksum)
        })
    }

    /// Confirms the writes that a working keeper publishes, and returns whether there were any.
    pub(super) fn confirm(
        &self,
        cluster: &Cluster,
        store: &SharedStore,
        confirmations: &mut Confirmations,
    ) -> bool {
        let mut has_confirmed = false;
        for copy in self.working_keepers().filter_map(|id| replica_of(cluster, id)) {
            has_confirmed |= confirmations.confirm_if(|record| is_published_in(record, copy));
            if let Some(last) = confirmations.last_unconfirmed()
                && confirmations.has_backlog()
                && !self.is_outgrown
                && store.records("").all(|record| is_published_in(record, copy))
            {
                has_confirmed |= confirmations.on_receipt(WriteRange { after: 0, last });
            }
        }
        has_confirmed
    }

    /// Returns the records that a sealed keeper lacks and that no live node offers, in groups that fit into a version.
    pub(super) fn repairs(
        &self,
        cluster: &Cluster,
        survey: &Survey,
        store: &SharedStore,
    ) -> Vec<Vec<SharedRecord>> {
        let sealed = self.keepers.iter().filter(|keeper| keeper.seal.is_some() && !self.is_outgrown);
        let copies: Vec<_> = sealed.filter_map(|keeper| replica_of(cluster, keeper.id)).collect();
        if copies.is_empty() {
            return Vec::new();
        }
        let publishers = survey.live.iter().map(|peer| peer.id).chain([cluster.local_id()]);
        let publishers: Vec<_> =
            copies.iter().copied().chain(publishers.filter_map(|id| replica_of(cluster, id))).collect();
        let mut groups: Vec<Vec<SharedRecord>> = Vec::new();
        let mut room = 0;
        for record in store.records("") {
            if publishers.iter().any(|replica| is_published_in(record, replica)) {
                continue;
            }
            let len = record.name().len() + record.value().len() + RECORD_OVERHEAD;
            if len > room {
                if groups.len() == MAX_REPAIR_VERSIONS {
                    break;
                }
                groups.push(Vec::new());
                room = MAX_OFFER_BYTES;
            }
            room = room.saturating_sub(len);
            groups.last_mut().expect("a group was added").push(record.clone());
        }
        groups
    }

    /// While no keeper works, follows the unready ones until they publish all that this holder had on first seeing them.
    pub(super) fn review_endorsements(&mut self, cluster: &Cluster, store: &SharedStore, is_holder: bool) {
        let mut previous = std::mem::take(&mut self.endorsements);
        if !is_holder || self.is_outgrown || self.working_keepers().next().is_some() {
            return;
        }
        for keeper in self.keepers.iter().filter(|keeper| !keeper.is_ready()).take(MAX_ENDORSEMENTS) {
            let Some(copy) = replica_of(cluster, keeper.id) else { continue };
            let incarnation = (u128::from(keeper.id.0) << 64 | u128::from(copy.generation().0)).to_be_bytes();
            let mut owed =
                previous.remove(&incarnation).unwrap_or_else(|| store.records("").cloned().collect());
            while owed.pop_if(|record| is_published_in(record, copy)).is_some() {}
            self.endorsements.insert(incarnation, owed);
        }
    }

    pub(super) fn encode_endorsements(&self) -> Option<Value> {
        let endorsed = self.endorsements.iter().filter(|(_, owed)| owed.is_empty());
        let bytes: Vec<_> = endorsed.flat_map(|(incarnation, _)| *incarnation).collect();
        (!bytes.is_empty()).then(|| bytes.into())
    }
}

/// Returns the size beyond which 0.1.5 refuses to enlarge a store, where deleted names count as keys.
pub(super) fn limit(config: &Config) -> StateSize {
    StateSize { keys: config.max_keys / 8, bytes: config.max_bytes / 8 }
}

fn replica_of(cluster: &Cluster, id: NodeId) -> Option<&Replica> {
    cluster.endpoint(id).map(|endpoint| endpoint.replica())
}

/// Returns whether `replica` has `record`, or one that beats it.
fn is_published_in(record: &SharedRecord, replica: &Replica) -> bool {
    published_value(replica, record.gossip_key().as_str()).is_some_and(|value| **value >= *record.fields())
}

fn copy_checksum(replica: &Replica) -> u64 {
    let checksums = replica.entries_with_prefix(Key::SHARED_RECORD_PREFIX).filter_map(|(key, entry)| {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(key.as_bytes());
        hasher.update(entry.value.as_ref()?);
        Some(u64::from(hasher.finalize()))
    });
    checksums.sum()
}

/// Returns the size of a store as 0.1.5 counts it, apart from the names of deleted keys.
fn size_of(usage: StoreUsage) -> StateSize {
    let names = usage.names.max(0).cast_unsigned();
    StateSize { keys: names, bytes: usage.bytes.max(0).cast_unsigned() + names * RECORD_OVERHEAD }
}
