//! Decides when to send digests, and from whom to pull (SK6).

use std::collections::VecDeque;

use super::merges::Merges;
use super::page_fetch::PageFetch;
use super::pull::Pull;
use super::survey::Peer;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;
use crate::wire::store_message::StoreBody;

/// The gossip rounds between two digests of an idle node.
const ROUNDS_PER_DIGEST: u64 = 8;
/// The number of random peers that hear of a change, besides this node's successor.
const RANDOM_ANNOUNCEMENTS: usize = 2;
/// The number of pauses, between pulls or between announcements, that make a gossip interval.
const PAUSES_PER_INTERVAL: u32 = 5;
const MAX_QUEUED_SOURCES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    pub pull: Option<Pull>,
    /// The peers that wait for a receipt of their stores.
    writers: VecDeque<NodeId>,
    /// The last peer that sent a different digest.
    differing_peer: Option<NodeId>,
    /// The source of the last pull, which a node that is not ready avoids for the next.
    last_source: Option<NodeId>,
    pull_paused_until: Option<Moment>,
    streams_blocked_until: Moment,
    /// Whether the store has a change that offers do not spread.
    pub has_change_to_announce: bool,
    announcement_paused_until: Option<Moment>,
    next_digest_round: u64,
}

impl AntiEntropy {
    /// Records that `peer` has sent a different digest.
    pub(super) fn on_difference(&mut self, peer: NodeId, wants_receipt: bool) {
        if !wants_receipt {
            self.differing_peer = Some(peer);
        } else if self.writers.len() < MAX_QUEUED_SOURCES && !self.writers.contains(&peer) {
            self.writers.push_back(peer);
        }
    }

    /// Makes the next round send a digest, because a peer that was away may have or lack writes.
    pub(super) fn on_new_peer(&mut self) {
        self.next_digest_round = 0;
    }

    /// Returns whether this node's digest is about to change.
    pub(super) fn is_catching_up(&self) -> bool {
        self.pull.as_ref().is_some_and(Pull::has_unmerged_entries)
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        let request_deadline = self.pull.as_ref().map(|pull| pull.fetch.deadline());
        [request_deadline, self.pull_paused_until, self.announcement_paused_until].into_iter().flatten().min()
    }

    pub(super) fn run_timers(&mut self, link: &mut StoreLink<'_>, merges: &mut Merges) {
        self.pull_paused_until.take_if(|until| *until <= link.now);
        self.announcement_paused_until.take_if(|until| *until <= link.now);
        if let Some(pull) = &mut self.pull
            && pull.fetch.deadline() <= link.now
            && !pull.fetch.on_timeout(link)
        {
            self.end_pull(link, merges);
        }
    }

    pub(super) fn end_pull(&mut self, link: &mut StoreLink<'_>, merges: &mut Merges) {
        if let Some(pull) = self.pull.take() {
            self.streams_blocked_until = pull.fetch.streams_blocked_until;
            self.pull_paused_until = Some(link.now + link.config.interval / PAUSES_PER_INTERVAL);
            pull.close(link, merges);
        }
    }

    /// Starts the next pull of a ready holder, if one is due.
    pub(super) fn pull_differences(&mut self, link: &mut StoreLink<'_>, store: &SharedStore) {
        if self.pull.is_none() {
            let is_paused = self.pull_paused_until.is_some();
            let source = self.writers.pop_front().or_else(|| self.differing_peer.take_if(|_| !is_paused));
            self.start_pull(link, source, store);
        }
    }

    /// Starts the next pull of a node that is not ready, if one is due.
    pub(super) fn pull_whole_store(
        &mut self,
        link: &mut StoreLink<'_>,
        contacts: &[Peer],
        store: &SharedStore,
    ) {
        if self.pull.is_some() || self.pull_paused_until.is_some() {
            return;
        }
        let mut sources = ready_holders(contacts);
        if sources.is_empty() {
            let differs = |peer: &&Peer| peer.header.digest.is_some_and(|digest| digest != store.digest());
            sources.extend(contacts.iter().filter(differs).map(|peer| peer.id));
        }
        if sources.len() > 1 {
            sources.retain(|&source| Some(source) != self.last_source);
        }
        let source = link.rng.pick(&sources).copied();
        self.start_pull(link, source, store);
    }

    fn start_pull(&mut self, link: &mut StoreLink<'_>, source: Option<NodeId>, store: &SharedStore) {
        if let Some(source) = source {
            let fetch = PageFetch::new(link, source, self.streams_blocked_until);
            self.pull = Some(Pull::start(link, fetch, store));
            self.last_source = Some(source);
        }
    }

    /// Sends the digests of a ready holder that are due.
    pub(super) fn send_digests(&mut self, link: &mut StoreLink<'_>, contacts: &[Peer], digest: u64) {
        if self.is_catching_up() {
            return;
        }
        if self.has_change_to_announce && self.announcement_paused_until.is_none() {
            self.has_change_to_announce = false;
            self.announcement_paused_until = Some(link.now + link.config.interval / PAUSES_PER_INTERVAL);
            for peer in announcement_targets(link, contacts) {
                link.send(peer, StoreBody::Digest { digest, wants_response: false, unconfirmed: None });
            }
        }
        if link.cluster.round() >= self.next_digest_round && !planted!(OmitsPeriodicDigest) {
            self.next_digest_round = link.cluster.round() + ROUNDS_PER_DIGEST;
            if let Some(&peer) = link.rng.pick(&ready_holders(contacts)) {
                link.send(peer, StoreBody::Digest { digest, wants_response: true, unconfirmed: None });
            }
        }
    }
}

fn ready_holders(contacts: &[Peer]) -> Vec<NodeId> {
    contacts.iter().filter(|peer| peer.header.is_ready_holder).map(|peer| peer.id).collect()
}

/// Random peers spread a change quickly, and the successor on the ring of IDs ensures that it misses no node.
fn announcement_targets(link: &mut StoreLink<'_>, contacts: &[Peer]) -> Vec<NodeId> {
    let mut others = ready_holders(contacts);
    let own_id = link.cluster.local_id();
    let successor = others.iter().copied().min_by_key(|id| id.0.wrapping_sub(own_id.0));
    others.retain(|&id| Some(id) != successor);
    link.rng.shuffle(&mut others);
    others.into_iter().take(RANDOM_ANNOUNCEMENTS).chain(successor).collect()
}
