//! Handles the store's messages.

use std::net::SocketAddr;

use super::Participant;
use super::confirmations::MAX_PUSH_BYTES;
use super::merges::Origin;
use super::page_fetch::PageFetch;
use super::page_server::Snapshot;
use super::pull::PullProgress;
use super::sources::Source;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::machine::is_same_machine;
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time, WallClock};
use crate::wire::store_message::{Page, StoreBody, StorePiece, WriteRange};
use crate::wire::transfer_section::FetchId;
use crate::wire::transport::{StreamEnd, StreamId};

const MAX_INCOMPLETE_PUSHES: usize = 64;
/// An upper bound on what a push adds to its entries.
const PUSH_OVERHEAD: usize = 32;

/// A new node can send a receipt before its state has arrived. Only the datagram's source shows its machine then.
fn is_on_own_machine(link: &StoreLink<'_>, peer: NodeId, source: SocketAddr) -> bool {
    let address = link.cluster.endpoint(peer).map_or(source, |endpoint| endpoint.address());
    is_same_machine(address.ip(), link.cluster.own_endpoint().address().ip())
}

impl Participant {
    pub(crate) fn on_datagram(
        &mut self,
        link: &mut StoreLink<'_>,
        (peer, address): (NodeId, SocketAddr),
        body: StoreBody,
        now: WallClock,
    ) {
        match body {
            StoreBody::Digest { digest, wants_response, unconfirmed } => {
                self.on_digest(link, peer, digest, wants_response, unconfirmed);
            }
            StoreBody::Receipt(_)
                if self.survey.needs_other_machine && is_on_own_machine(link, peer, address) => {}
            StoreBody::Receipt(writes) => {
                let has_confirmed = self.confirmations.on_receipt(writes);
                self.on_confirmed(has_confirmed);
            }
            StoreBody::Request(request) => {
                let snapshot = self.snapshot();
                self.server.on_datagram(link, (peer, address), &request, snapshot);
            }
            StoreBody::Piece(piece) if piece.token == 0 => self.on_push_piece(peer, &piece),
            StoreBody::Piece(piece) => {
                if let Some(page) = self.fetch().and_then(|fetch| fetch.on_piece(link, &piece)) {
                    self.on_page(link, page, now);
                }
            }
            StoreBody::Retry { pull, cookie } => {
                if let Some(fetch) = self.fetch().filter(|fetch| fetch.request.pull == pull) {
                    fetch.on_retry(link, cookie);
                }
            }
            StoreBody::Busy { pull } => self.on_busy(link, FetchId(pull)),
            StoreBody::Claim => self.anti_entropy.claims.on_claim(link, peer),
            // These always travel in pieces.
            StoreBody::Push { .. } | StoreBody::Page(_) => {}
        }
    }

    pub(crate) fn on_frame(
        &mut self,
        link: &mut StoreLink<'_>,
        (peer, stream): (NodeId, StreamId),
        body: StoreBody,
        now: WallClock,
    ) {
        match (body, self.fetch().filter(|fetch| fetch.uses(stream))) {
            (StoreBody::Page(page), Some(fetch)) if fetch.source == peer => {
                fetch.on_frame(link);
                self.on_page(link, page, now);
            }
            (StoreBody::Busy { pull }, Some(_)) => self.on_busy(link, FetchId(pull)),
            (_, Some(fetch)) => fetch.fall_back(link, StreamEnd::Refused),
            (StoreBody::Request(request), None) => {
                let snapshot = self.snapshot();
                self.server.on_frame(link, (peer, stream), &request, snapshot);
            }
            (_, None) => link.close_stream(stream),
        }
    }

    pub(crate) fn on_stream_bytes(&mut self, link: &StoreLink<'_>, stream: StreamId, len: usize) {
        if let Some(fetch) = self.fetch().filter(|fetch| fetch.uses(stream)) {
            fetch.on_stream_bytes(len, link.now);
        }
    }

    pub(crate) fn on_stream_closed(&mut self, link: &mut StoreLink<'_>, stream: StreamId, end: StreamEnd) {
        self.server.on_stream_closed(stream);
        if let Some(fetch) = self.fetch().filter(|fetch| fetch.uses(stream)) {
            fetch.fall_back(link, end);
        }
    }

    pub(crate) fn on_progress(&mut self, peer: NodeId, FetchId(pull): FetchId, now: Moment) {
        self.server.on_progress(peer, pull, now);
    }

    /// Ends `pull`, because its source has no place for it.
    pub(crate) fn on_busy(&mut self, link: &mut StoreLink<'_>, FetchId(pull): FetchId) {
        if self.fetch().is_some_and(|fetch| fetch.request.pull == pull) {
            self.abandon_pull(link);
        }
    }

    pub(super) fn abandon_pull(&mut self, link: &mut StoreLink<'_>) {
        if let Some(source) = self.fetch().map(|fetch| fetch.source) {
            self.order.on_pull_failed(source);
            self.anti_entropy.interrupt_pull(link);
        }
    }

    fn fetch(&mut self) -> Option<&mut PageFetch> {
        self.anti_entropy.pull.as_mut().map(|pull| &mut pull.fetch)
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            store: self.store.clone(),
            is_whole: self.readiness.is_ready_holder(),
            unconfirmed: self.confirmations.last_unconfirmed(),
        }
    }

    /// Returns whether this node may compare its store with that of `peer`, or confirm its writes.
    fn exchanges_with(&self, peer: NodeId) -> bool {
        self.readiness.is_ready_holder() && self.peers.get(&peer).is_some_and(|peer| peer.header.is_some())
    }

    fn on_digest(
        &mut self,
        link: &mut StoreLink<'_>,
        peer: NodeId,
        digest: u64,
        wants_response: bool,
        unconfirmed: Option<u64>,
    ) {
        // A node with a claim also sends periodic digests and reminders while it is still pulling.
        if !wants_response && unconfirmed.is_none() && digest != self.store.digest() {
            self.anti_entropy.claims.on_digest(peer, link.now);
        }
        if !self.exchanges_with(peer) {
            return;
        }
        if digest != self.store.digest() && !(planted!(ReceiptWithoutPull) && unconfirmed.is_some()) {
            let source = Source { id: peer, digest: Some(digest) };
            if unconfirmed.is_some() {
                self.anti_entropy.sources.push_urgent(source);
            } else {
                self.anti_entropy.sources.push(source);
            }
            if wants_response && !self.anti_entropy.is_catching_up() {
                let digest = self.store.digest();
                link.send(peer, StoreBody::Digest { digest, wants_response: false, unconfirmed: None });
            }
            return;
        }
        self.anti_entropy.draft.on_caught_up(0, link.now);
        self.retain_refusals(|id| id != peer);
        if let Some(last) = unconfirmed {
            self.owe_receipt(peer, WriteRange { after: 0, last });
        }
    }

    fn on_push_piece(&mut self, peer: NodeId, piece: &StorePiece) {
        if !self.exchanges_with(peer) || piece.total_len > MAX_PUSH_BYTES + PUSH_OVERHEAD {
            return;
        }
        let key = (peer, piece.checksum);
        let mut reassembly = self.pushes.remove(&key).unwrap_or_default();
        let is_new = reassembly.accepts(piece.total_len, piece.checksum)
            && reassembly.insert(piece.offset, &piece.bytes);
        if !is_new || !reassembly.is_complete() {
            // The pieces of a push arrive together, so a full table holds almost only pushes that lost a piece.
            if self.pushes.len() >= MAX_INCOMPLETE_PUSHES {
                self.pushes.clear();
            }
            self.pushes.insert(key, reassembly);
        } else if let Some(Ok(StoreBody::Push { writes, entries })) =
            reassembly.finish().map(|bytes| StoreBody::decode(&bytes))
        {
            self.merges.push(entries, Origin::Push { writer: peer, writes });
        }
    }

    fn on_page(&mut self, link: &mut StoreLink<'_>, page: Page, now: WallClock) {
        let Some(pull) = &mut self.anti_entropy.pull else { return };
        match pull.on_page(page, &self.store, &self.anti_entropy.draft, Time { moment: link.now, wall: now })
        {
            PullProgress::Running => {
                self.anti_entropy.continue_pull(link, &self.contacts, &self.store, self.readiness.is_ready());
            }
            PullProgress::Complete(outcome) => {
                self.anti_entropy.complete_pull(link, outcome, &mut self.merges);
            }
            PullProgress::Broken => self.abandon_pull(link),
        }
    }
}
