//! The single place where a peer's [`Trouble`] record changes, and the indexes that are derived from the records.

use std::collections::BTreeSet;

use crate::protocol::failure::detection::FailureDetection;
use crate::state::suspicion::Suspicion;
use crate::state::trouble::Trouble;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;

/// The peers whose records are of each kind, so that the detector need not search all peers for them.
#[derive(Debug, Default)]
pub(crate) struct TroubledPeers {
    suspected: BTreeSet<NodeId>,
    locally_suspected: BTreeSet<NodeId>,
    dropped: BTreeSet<NodeId>,
    refuted: BTreeSet<NodeId>,
}

impl TroubledPeers {
    /// Returns the peers that have failed probes, either this node's own probes or those that others report.
    pub(crate) fn suspected(&self) -> &BTreeSet<NodeId> {
        &self.suspected
    }

    /// Returns the live peers that have failed this node's own probes.
    pub(super) fn locally_suspected(&self) -> &BTreeSet<NodeId> {
        &self.locally_suspected
    }

    /// Returns the live peers that have an outage.
    pub(super) fn dropped(&self) -> &BTreeSet<NodeId> {
        &self.dropped
    }

    /// Returns the peers that this node announces as alive.
    pub(crate) fn refuted(&self) -> &BTreeSet<NodeId> {
        &self.refuted
    }

    pub(super) fn index(&mut self, id: NodeId, trouble: &Trouble, is_live: bool) {
        let has_own_failures =
            trouble.suspicion.as_ref().is_some_and(|suspicion| suspicion.own_failed_probes > 0);
        let is_still_suspected = planted!(KeepsRefutedEvidence) && self.suspected.contains(&id);
        for (peers, belongs) in [
            (&mut self.suspected, trouble.suspicion.is_some() || is_still_suspected),
            (&mut self.locally_suspected, is_live && has_own_failures),
            (&mut self.dropped, is_live && trouble.outage.is_some()),
            (&mut self.refuted, trouble.refutation.is_some()),
        ] {
            if belongs {
                peers.insert(id);
            } else {
                peers.remove(&id);
            }
        }
    }
}

impl FailureDetection<'_> {
    /// Applies `change` to the record of the node `id`, which is empty for an untroubled node. Returns `None` if
    /// the node is unknown. If the node's member state changes too, change that first.
    pub(super) fn update_trouble<T>(
        &mut self,
        id: NodeId,
        change: impl FnOnce(&mut Trouble) -> T,
    ) -> Option<T> {
        let endpoint = self.cluster.endpoint_mut(id)?;
        let is_live = endpoint.member_list_position.member_state() == Some(MemberState::Live);
        let slot = &mut endpoint.heartbeat_history.trouble;
        let trouble = slot.get_or_insert_default();
        let result = change(trouble);
        self.detector.troubled.index(id, trouble, is_live);
        slot.take_if(|trouble| trouble.is_empty());
        Some(result)
    }

    /// Returns the suspicion against the node `id`, for changes that no index depends on. The number of this
    /// node's own failed probes needs [`update_trouble`](Self::update_trouble).
    pub(super) fn suspicion_mut(&mut self, id: NodeId) -> Option<&mut Suspicion> {
        self.heartbeat_history_mut(id)?.trouble.as_mut()?.suspicion.as_deref_mut()
    }
}
