//! Tracks how much of each peer's writes the store has, so that the peer's messages can wait for them (SK11).

use std::collections::{BTreeMap, BTreeSet};

use super::announcement::Announcement;
use super::anti_entropy::ready_holders;
use super::merges::CompletedPull;
use super::sources::{Source, Sources};
use super::survey::Peer;
use crate::protocol::transfer::store_link::StoreLink;
use crate::state::cluster::Cluster;
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::shared::store::SharedStore;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

#[derive(Debug, Default)]
pub(super) struct WriteOrder {
    /// The watermarks that peers have published, until the store has them.
    markers: BTreeMap<NodeId, u64>,
    /// The peers whose offers wait to be merged.
    pub unmerged: BTreeSet<NodeId>,
    missed: BTreeMap<NodeId, MissedOffer>,
}

/// An offer that was gone before this node saw it. Only a later pull can make up for it.
#[derive(Debug)]
struct MissedOffer {
    noticed_at: Moment,
    /// Whether the writer has published a message, without which the pull is not urgent.
    is_awaited: bool,
    /// Whether any ready holder will do, because the writer cannot be asked.
    has_silent_writer: bool,
}

impl WriteOrder {
    /// Returns the watermark up to which `store` has the writes of `peer`, or `None` if it may lack any small one.
    pub(super) fn written_through(&self, peer: NodeId, store: &SharedStore) -> Option<u64> {
        let has_unmerged_offer = self.unmerged.contains(&peer) && !planted!(IgnoresUnmergedOffers);
        let has_missed_offer = self.missed.contains_key(&peer) && !planted!(IgnoresMissedOffers);
        (!has_unmerged_offer && !has_missed_offer).then(|| store.watermark(peer))
    }

    pub(super) fn on_marker(&mut self, peer: NodeId, marker: Option<&Value>) {
        match marker.and_then(|marker| marker.first_chunk()) {
            Some(stamp) => self.markers.insert(peer, u64::from_be_bytes(*stamp)),
            None => self.markers.remove(&peer),
        };
    }

    /// Returns whether a live peer has made a large write that `store` lacks.
    pub(super) fn is_behind(&self, cluster: &Cluster, store: &SharedStore) -> bool {
        self.markers.iter().any(|(&peer, &stamp)| {
            cluster.member_state(peer) == Some(MemberState::Live) && store.watermark(peer) < stamp
        })
    }

    pub(super) fn drop_reached_markers(&mut self, store: &SharedStore) {
        self.markers.retain(|&peer, stamp| store.watermark(peer) < *stamp);
    }

    pub(super) fn on_missed_offer(&mut self, peer: NodeId, has_messages: bool, now: Moment) {
        self.missed.insert(
            peer,
            MissedOffer { noticed_at: now, is_awaited: has_messages, has_silent_writer: false },
        );
    }

    pub(super) fn on_message(&mut self, peer: NodeId) {
        if let Some(missed) = self.missed.get_mut(&peer) {
            missed.is_awaited = true;
        }
    }

    /// Queues a source for a missed offer that holds up messages, if there is one.
    pub(super) fn seek_missed_offer(
        &mut self,
        link: &mut StoreLink<'_>,
        (peers, contacts): (&BTreeMap<NodeId, Announcement>, &[Peer]),
        sources: &mut Sources,
    ) {
        let awaited = self.missed.iter_mut().filter(|(_, missed)| missed.is_awaited);
        let Some((&id, missed)) = awaited.min_by_key(|(_, missed)| missed.has_silent_writer) else { return };
        missed.has_silent_writer |= peers.get(&id).is_none_or(|peer| peer.header.is_none())
            || !link.routes.address_book.can_gossip_with(id);
        if !missed.has_silent_writer {
            sources.push_urgent(Source { id, digest: None });
        } else if sources.is_empty()
            && let Some(&id) = link.rng.pick(&ready_holders(contacts))
        {
            sources.push(Source { id, digest: None });
        }
    }

    pub(super) fn on_pull_failed(&mut self, source: NodeId) {
        if let Some(missed) = self.missed.get_mut(&source) {
            missed.has_silent_writer = true;
        }
    }

    /// Returns whether `pull` has made up for a missed offer.
    pub(super) fn on_pull_merged(&mut self, pull: &CompletedPull) -> bool {
        let count = self.missed.len();
        self.missed.retain(|&writer, missed| {
            missed.noticed_at > pull.started_at
                || writer != pull.source && !(missed.has_silent_writer && pull.is_whole)
        });
        self.missed.len() < count
    }

    pub(super) fn forget_node(&mut self, id: NodeId) {
        self.markers.remove(&id);
        self.missed.remove(&id);
    }
}
