//! The other participants at one moment, as the rules see them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::announcement::{Announcement, Header, Seal};
use super::record::entry_checksum;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;

pub(super) struct Survey<'a> {
    pub cluster: &'a Cluster,
    pub interval: Duration,
    pub join_stage: JoinStage,
    pub live: Vec<Peer<'a>>,
    /// The holders that are unreachable or have departed, unless their marks are provisional.
    pub absent_holders: Vec<NodeId>,
    /// Whether this node rejects the state of some node, which may be a holder.
    pub has_rejected_owners: bool,
}

/// A live participant other than this node.
pub(super) struct Peer<'a> {
    pub id: NodeId,
    pub header: Header,
    pub is_holder: bool,
    pub seal: Option<Seal>,
    pub replica: &'a Replica,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        peers: &BTreeMap<NodeId, Announcement>,
        interval: Duration,
        join_stage: JoinStage,
        has_rejected_owners: bool,
    ) -> Self {
        let mut live = Vec::new();
        let mut absent_holders = Vec::new();
        for (&id, &Announcement { header, mark, seal }) in peers {
            let endpoint =
                cluster.endpoint(id).filter(|_| cluster.member_state(id) == Some(MemberState::Live));
            if let Some((endpoint, header)) = endpoint.zip(header) {
                live.push(Peer { id, header, is_holder: mark.is_some(), seal, replica: endpoint.replica() });
            } else if mark.is_some_and(|mark| !mark.is_provisional) {
                absent_holders.push(id);
            }
        }
        Self { cluster, interval, join_stage, live, absent_holders, has_rejected_owners }
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &Peer<'a>> {
        self.live.iter().filter(|peer| peer.is_holder)
    }

    pub(super) fn keepers(&self) -> impl Iterator<Item = &Peer<'a>> {
        self.live.iter().filter(|peer| peer.header.is_keeper)
    }

    pub(super) fn working_keepers(&self) -> impl Iterator<Item = &Peer<'a>> {
        self.keepers().filter(|keeper| keeper.is_sealed_as_ready() && keeper.header.is_available)
    }
}

impl Peer<'_> {
    pub(super) fn is_sealed_as_ready(&self) -> bool {
        self.seal.is_some_and(|seal| seal.is_ready)
    }

    /// Returns whether all that the seal covers has arrived. After a truncated delta, a replica can lack a
    /// record that was overwritten later.
    pub(super) fn is_copy_whole(&self) -> bool {
        let entries = self.replica.entries_with_prefix(Key::SHARED_RECORD_PREFIX);
        let checksums = entries.filter_map(|(key, entry)| Some(entry_checksum(key, entry.value.as_ref()?)));
        self.seal.is_some_and(|seal| seal.checksum == checksums.sum::<u64>())
    }
}
