//! One copy of what many cores in one process hold alike.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::state::cluster::endpoint::{EndpointState, NodeRecord};
use crate::types::name::NodeId;
use crate::types::summary::Summary;
use crate::types::version::Heartbeat;

/// Keeps one copy of node records that are equal. It is for simulations, in which thousands of cores know the same of
/// each other.
///
/// Clones share what they hold. An interner keeps no record alive, and what a core does does not depend on it: see
/// [`Gossiper::set_interner`](crate::Gossiper::set_interner).
#[derive(Debug, Clone, Default)]
pub struct Interner(Arc<Mutex<BTreeMap<NodeId, Vec<Weak<NodeRecord>>>>>);

impl Interner {
    /// The common record of `id` that equals `record`. If there is none yet, that is `record` itself.
    pub(crate) fn intern(&self, id: NodeId, record: Arc<NodeRecord>) -> Arc<NodeRecord> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.entry(id).or_default();
        // There are about as many records as the owner has versions on their way.
        known.retain(|known| known.strong_count() > 0);
        let equal = known.iter().filter_map(Weak::upgrade).find(|known| *known == record);
        equal.unwrap_or_else(|| {
            known.push(Arc::downgrade(&record));
            record
        })
    }
}

/// Nodes as they are now, for others to know. Large simulations begin with such a list. It is made once, and then given
/// to each of its nodes with [`Gossiper::warm_start`](crate::Gossiper::warm_start).
#[derive(Debug)]
pub struct PreloadedMembers(Vec<PreloadedMember>);

/// One node of the list.
#[derive(Debug)]
pub(crate) struct PreloadedMember {
    pub id: NodeId,
    pub record: Arc<NodeRecord>,
    pub heartbeat: Heartbeat,
    /// Its part of the summary.
    pub summary_term: Summary,
}

impl PreloadedMembers {
    pub(crate) fn new<'a>(nodes: impl Iterator<Item = (NodeId, &'a EndpointState)>) -> Self {
        let present = nodes.filter(|(_, own)| !own.has_departed());
        let mut all: Vec<_> = present.map(|(id, own)| PreloadedMember::new(id, own)).collect();
        // Of two processes of one name, the later life counts.
        all.sort_by_key(|one| (one.id, Reverse(one.record.replica.generation())));
        all.dedup_by_key(|one| one.id);
        Self(all)
    }

    /// All nodes of the list, by id.
    pub(crate) fn members(&self) -> &[PreloadedMember] {
        &self.0
    }
}

impl PreloadedMember {
    fn new(id: NodeId, own: &EndpointState) -> Self {
        Self {
            id,
            record: Arc::clone(&own.record),
            heartbeat: own.heartbeat,
            summary_term: own.summary_term(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::replica::Replica;
    use crate::types::name::NodeName;
    use crate::types::version::Generation;

    fn record(generation: u64) -> Arc<NodeRecord> {
        let name = NodeName::new("ann").unwrap();
        Arc::new(NodeRecord {
            replica: Replica::new(Generation(generation)),
            address: ([10, 0, 0, 1], 1).into(),
            name,
        })
    }

    #[test]
    fn equal_records_become_one_and_others_do_not() {
        let interner = Interner::default();
        let share = |generation| interner.intern(NodeId(1), record(generation));
        let one = share(1);
        let same = share(1);
        let other = share(2);
        assert!(Arc::ptr_eq(&one, &same));
        assert!(!Arc::ptr_eq(&one, &other));
    }

    #[test]
    fn what_nobody_holds_is_forgotten() {
        let interner = Interner::default();
        (1..100).for_each(|generation| drop(interner.intern(NodeId(1), record(generation))));
        assert_eq!(interner.0.lock().unwrap()[&NodeId(1)].len(), 1);
    }
}
