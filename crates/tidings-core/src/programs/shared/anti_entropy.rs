//! Sends digests, and runs the pulls that they cause, one at a time (SK6).

use std::collections::BTreeMap;

use super::claims::{Claims, MAX_UNCLAIMED_LEN};
use super::draft::Draft;
use super::merges::{CompletedPull, Merges};
use super::pull::Pull;
use super::sources::{Source, Sources};
use super::survey::Peer;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;
use crate::types::version::Generation;
use crate::wire::store_message::StoreBody;

/// The gossip rounds between two digests of an idle node.
const ROUNDS_PER_DIGEST: u64 = 8;
/// The number of random peers that hear of a change, besides this node's successor.
const RANDOM_ANNOUNCEMENTS: usize = 2;
/// The number of pauses, between pulls or between announcements, that make a gossip interval.
const PAUSES_PER_INTERVAL: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    pub pull: Option<Pull>,
    pub draft: Draft,
    pub sources: Sources,
    pub claims: Claims,
    /// The source of the last pull, which a node that is not ready avoids for the next.
    last_source: Option<NodeId>,
    pull_paused_until: Option<Moment>,
    /// Whether the store has a change that offers do not spread.
    pub has_change_to_announce: bool,
    announcement_paused_until: Option<Moment>,
    next_digest_round: u64,
}

impl AntiEntropy {
    /// Sends the next periodic digest at once, because this node or a peer may lack writes.
    pub(super) fn hasten_digest(&mut self) {
        self.next_digest_round = 0;
    }

    /// Returns whether this node's digest is about to change.
    pub(super) fn is_catching_up(&self) -> bool {
        self.pull.as_ref().is_some_and(Pull::has_new_entries)
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        let request_deadline = self.pull.as_ref().map(|pull| pull.fetch.deadline());
        [request_deadline, self.pull_paused_until, self.announcement_paused_until].into_iter().flatten().min()
    }

    /// Returns whether the running pull has to be [interrupted](Self::interrupt_pull), because its source is silent.
    pub(super) fn run_timers(&mut self, link: &mut StoreLink<'_>) -> bool {
        self.pull_paused_until.take_if(|until| *until <= link.now);
        self.announcement_paused_until.take_if(|until| *until <= link.now);
        self.pull.as_mut().is_some_and(|pull| !pull.fetch.run_timers(link))
    }

    /// Requests the next page of the running pull, unless that gives way to another node or source.
    pub(super) fn continue_pull(
        &mut self,
        link: &mut StoreLink<'_>,
        contacts: &[Peer],
        store: &SharedStore,
        is_ready: bool,
    ) {
        let Some(pull) = &mut self.pull else { return };
        let source = pull.fetch.source;
        let needs_claim = pull.content_len > MAX_UNCLAIMED_LEN && !link.is_local(source);
        if (!needs_claim || self.claims.claim(link, contacts))
            && !pull.gaining_since.is_some_and(|since| self.sources.ends_turn(source, link.now.since(since)))
        {
            return pull.request_page(link, store);
        }
        self.interrupt_pull(link);
        self.pull_paused_until = None;
        // Any other node tries all of its sources in turn.
        if is_ready {
            self.sources.push_last(source);
        }
    }

    pub(super) fn complete_pull(
        &mut self,
        link: &mut StoreLink<'_>,
        outcome: CompletedPull,
        merges: &mut Merges,
    ) {
        if let Some(pull) = self.take_pull(link) {
            pull.complete(link, outcome, &mut self.draft, merges);
        }
        self.sources.reset_turn();
    }

    pub(super) fn interrupt_pull(&mut self, link: &mut StoreLink<'_>) {
        if let Some(pull) = self.take_pull(link) {
            pull.interrupt(link, &mut self.draft);
            self.claims.on_pull_interrupted();
        }
    }

    fn take_pull(&mut self, link: &StoreLink<'_>) -> Option<Pull> {
        if !self.sources.was_last_urgent() {
            self.pull_paused_until = Some(link.now + link.config.interval / PAUSES_PER_INTERVAL);
        }
        self.pull.take()
    }

    /// Queues a source for a node that is not ready, unless one is queued. Its own machine comes first.
    pub(super) fn seek_whole_store(
        &mut self,
        link: &mut StoreLink<'_>,
        contacts: &[Peer],
        digest: u64,
        pulled: &BTreeMap<NodeId, Generation>,
    ) {
        if !self.sources.is_empty() || self.pull_paused_until.is_some() {
            return;
        }
        let mut sources = ready_holders(contacts);
        if sources.is_empty() {
            let differs = |peer: &&Peer| {
                peer.header.digest.is_some_and(|other| other != digest)
                    && pulled.get(&peer.id) != Some(&peer.generation)
            };
            sources.extend(contacts.iter().filter(differs).map(|peer| peer.id));
        }
        if sources.iter().any(|&source| link.is_local(source)) {
            sources.retain(|&source| link.is_local(source));
        }
        if sources.len() > 1 {
            sources.retain(|&source| Some(source) != self.last_source);
        }
        if let Some(&id) = link.rng.pick(&sources) {
            self.sources.push(Source { id, digest: None });
        }
    }

    /// Starts the next pull, if one is due.
    pub(super) fn start_pull(&mut self, link: &mut StoreLink<'_>, store: &SharedStore) {
        if self.pull.is_some() {
            return;
        }
        let source = self.claims.take_ended(link.now).or_else(|| {
            let is_eligible = |source| !self.claims.is_held_by_other() || link.is_local(source);
            self.sources.pop(link.now, store.digest(), self.pull_paused_until.is_some(), is_eligible)
        });
        if let Some(source) = source {
            self.pull = Some(Pull::start(link, source, store));
            self.last_source = Some(source);
        }
    }

    /// Sends the digests of a ready holder that are due.
    pub(super) fn send_digests(&mut self, link: &mut StoreLink<'_>, contacts: &[Peer], digest: u64) {
        if self.has_change_to_announce && self.announcement_paused_until.is_none() && !self.is_catching_up() {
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

pub(super) fn ready_holders(contacts: &[Peer]) -> Vec<NodeId> {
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
