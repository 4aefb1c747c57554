//! Handles the store's messages.

use std::net::SocketAddr;

use super::Participant;
use super::confirmations::MAX_PUSH_BYTES;
use super::merges::Origin;
use super::page_fetch::PageFetch;
use super::page_server::Snapshot;
use super::pull::PullProgress;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::time::WallClock;
use crate::wire::store_message::{Page, StoreBody, StorePiece, WriteRange};
use crate::wire::transport::StreamId;

const MAX_INCOMPLETE_PUSHES: usize = 64;
/// An upper bound on what a push adds to its entries.
const PUSH_OVERHEAD: usize = 32;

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
            StoreBody::Receipt(writes) => {
                let has_confirmed = self.confirmations.on_receipt(writes);
                self.on_confirmed(has_confirmed);
            }
            StoreBody::Request(request) => {
                let snapshot = self.snapshot();
                self.server.on_datagram(link, (peer, address), &request, snapshot);
            }
            StoreBody::Piece(piece) if piece.token == 0 => self.on_push_piece(peer, piece),
            StoreBody::Piece(piece) => {
                if let Some(page) = self.fetch().and_then(|fetch| fetch.on_piece(link, piece)) {
                    self.on_page(link, page, now);
                }
            }
            StoreBody::Retry { pull, cookie } => {
                if let Some(fetch) = self.fetch().filter(|fetch| fetch.request.pull == pull) {
                    fetch.on_retry(link, cookie);
                }
            }
            StoreBody::Busy { pull } => self.on_busy(link, pull),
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
            (StoreBody::Busy { pull }, Some(_)) => self.on_busy(link, pull),
            (_, Some(fetch)) => fetch.fall_back(link),
            (StoreBody::Request(request), None) => {
                let snapshot = self.snapshot();
                self.server.on_frame(link, (peer, stream), &request, snapshot);
            }
            (_, None) => link.close_stream(stream),
        }
    }

    pub(crate) fn on_stream_bytes(&mut self, link: &StoreLink<'_>, stream: StreamId) {
        if let Some(fetch) = self.fetch().filter(|fetch| fetch.uses(stream)) {
            fetch.on_stream_bytes(link.now);
        }
    }

    pub(crate) fn on_stream_closed(&mut self, link: &mut StoreLink<'_>, stream: StreamId) {
        self.server.on_stream_closed(stream, link.now);
        if let Some(fetch) = self.fetch().filter(|fetch| fetch.uses(stream)) {
            fetch.fall_back(link);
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
        if !self.exchanges_with(peer) {
            return;
        }
        if digest != self.store.digest() && !(planted!(ReceiptWithoutPull) && unconfirmed.is_some()) {
            self.anti_entropy.on_difference(peer, unconfirmed.is_some());
            if wants_response && !self.anti_entropy.is_catching_up() {
                let digest = self.store.digest();
                link.send(peer, StoreBody::Digest { digest, wants_response: false, unconfirmed: None });
            }
        } else if let Some(last) = unconfirmed {
            self.owe_receipt(peer, WriteRange { after: 0, last });
        }
    }

    fn on_push_piece(&mut self, peer: NodeId, piece: StorePiece) {
        if !self.exchanges_with(peer) {
            return;
        }
        let key = (peer, piece.checksum);
        let mut reassembly = self.pushes.remove(&key).unwrap_or_default();
        if let Some(StoreBody::Push { writes, entries }) =
            reassembly.add(piece, MAX_PUSH_BYTES + PUSH_OVERHEAD)
        {
            let origin =
                Origin::Peer { id: peer, receipt: Some(writes), is_pull: false, completes_store: false };
            self.merges.push(entries, origin);
        } else {
            // The pieces of a push arrive together, so a full table holds almost only pushes that lost a piece.
            if self.pushes.len() >= MAX_INCOMPLETE_PUSHES {
                self.pushes.clear();
            }
            self.pushes.insert(key, reassembly);
        }
    }

    fn on_busy(&mut self, link: &mut StoreLink<'_>, pull: u64) {
        if self.fetch().is_some_and(|fetch| fetch.request.pull == pull) {
            self.anti_entropy.end_pull(link, &mut self.merges);
        }
    }

    fn on_page(&mut self, link: &mut StoreLink<'_>, page: Page, now: WallClock) {
        let Some(pull) = &mut self.anti_entropy.pull else { return };
        let is_ready = self.readiness.is_ready();
        let progress =
            pull.on_page(page, &self.store, &mut self.merges, is_ready, |entry| entry.is_plausible(now));
        if progress == PullProgress::Running && (is_ready || !pull.has_had_its_turn(link.now)) {
            pull.request_page(link, &self.store);
        } else {
            self.anti_entropy.end_pull(link, &mut self.merges);
        }
    }
}
