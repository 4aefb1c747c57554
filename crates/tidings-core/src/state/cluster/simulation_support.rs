//! Support for simulating thousands of nodes in one process.
//!
//! [`Interner`] lets the simulated nodes share identical node records, and [`PreloadedMembers`] lets them
//! start as a converged cluster instead of discovering each other by gossip.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::state::cluster::endpoint_state::{EndpointState, NodeRecord};
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::version::Heartbeat;

/// A pool that deduplicates equal node records. It saves memory in simulations, where thousands of nodes in
/// one process hold the same state about each other.
///
/// Clones share the same pool. The pool holds only weak references, and does not affect how a node behaves.
/// See [`SimulatorHooks::set_interner`](crate::internal::SimulatorHooks::set_interner).
#[derive(Debug, Clone, Default)]
pub struct Interner(Arc<Mutex<BTreeMap<NodeId, Vec<Weak<NodeRecord>>>>>);

impl Interner {
    /// Returns the pooled record of the node `id` that equals `record`. If there is none, adds `record` to
    /// the pool and returns it.
    pub(crate) fn intern(&self, id: NodeId, record: Arc<NodeRecord>) -> Arc<NodeRecord> {
        let mut records_by_node = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let records = records_by_node.entry(id).or_default();
        // A linear scan is enough, because there is only about one record per version that is still
        // spreading.
        records.retain(|weak_record| weak_record.strong_count() > 0);
        let existing = records.iter().filter_map(Weak::upgrade).find(|candidate| *candidate == record);
        existing.unwrap_or_else(|| {
            records.push(Arc::downgrade(&record));
            record
        })
    }
}

/// A snapshot of many nodes' own states, which lets a large simulation start with every node already knowing
/// the others. Build it once, and pass it to each node's
/// [`SimulatorHooks::warm_start`](crate::internal::SimulatorHooks::warm_start).
#[derive(Debug)]
pub struct PreloadedMembers(Vec<PreloadedMember>);

/// One node's state in [`PreloadedMembers`].
#[derive(Debug)]
pub(crate) struct PreloadedMember {
    pub id: NodeId,
    pub record: Arc<NodeRecord>,
    pub heartbeat: Heartbeat,
    /// The hash of the node's digest entry. It is computed once here, instead of by every simulated node that
    /// loads this member.
    pub digest_entry_hash: Summary,
}

impl PreloadedMembers {
    pub(crate) fn new<'a>(nodes: impl Iterator<Item = (NodeId, &'a EndpointState)>) -> Self {
        let not_departed = nodes.filter(|(_, endpoint)| !endpoint.has_departed());
        let mut members: Vec<_> =
            not_departed.map(|(id, endpoint)| PreloadedMember::new(id, endpoint)).collect();
        // If two processes have the same name, keep the one with the later incarnation.
        members.sort_by_key(|member| (member.id, Reverse(member.record.replica.generation())));
        members.dedup_by_key(|member| member.id);
        Self(members)
    }

    /// Returns the members, sorted by id.
    pub(crate) fn members(&self) -> &[PreloadedMember] {
        &self.0
    }
}

impl PreloadedMember {
    fn new(id: NodeId, endpoint: &EndpointState) -> Self {
        Self {
            id,
            record: Arc::clone(&endpoint.record),
            heartbeat: endpoint.heartbeat,
            digest_entry_hash: endpoint.digest_entry_hash(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::replica::Replica;
    use crate::types::node_name::NodeName;
    use crate::types::version::Generation;

    fn node_record(generation: u64) -> Arc<NodeRecord> {
        let name = NodeName::new("ann").unwrap();
        Arc::new(NodeRecord {
            replica: Replica::new(Generation(generation)),
            address: ([10, 0, 0, 1], 1).into(),
            name,
        })
    }

    #[test]
    fn interns_only_equal_records() {
        let interner = Interner::default();
        let intern_generation = |generation| interner.intern(NodeId(1), node_record(generation));
        let first = intern_generation(1);
        let equal_record = intern_generation(1);
        let different_record = intern_generation(2);
        assert!(Arc::ptr_eq(&first, &equal_record));
        assert!(!Arc::ptr_eq(&first, &different_record));
    }

    #[test]
    fn interner_drops_unreferenced_records() {
        let interner = Interner::default();
        for generation in 1..100 {
            drop(interner.intern(NodeId(1), node_record(generation)));
        }
        assert_eq!(interner.0.lock().unwrap()[&NodeId(1)].len(), 1);
    }
}
