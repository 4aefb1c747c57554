//! Serves the pulls of peers, each from one snapshot of the store (SK6).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::merges::SLICE_LEN;
use crate::protocol::transfer::store_link::{EncodedBody, StoreLink};
use crate::protocol::transfer::uploads::MAX_SMALL_UPLOAD_BYTES;
use crate::types::node_name::NodeId;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;
use crate::wire::store_message::{Page, PageRequest, StoreBody};
use crate::wire::transfer_section::FetchId;
use crate::wire::transport::StreamId;

const MAX_SNAPSHOTS: usize = 16;
/// How long a snapshot outlasts its reader's last request or report.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(10);
/// The size after which a page ends. Its last bucket can take it beyond that.
pub(super) const MAX_PAGE_LEN: usize = 256 << 10;
pub(super) const MAX_BURST_LEN: usize = 16 << 10;
pub(super) const MIN_PIECE_LEN: usize = 384;
/// The size up to which a bucket is sent instead of split, if the peer has some of its entries.
const MAX_DIFFERING_BUCKET_LEN: usize = 512;
/// The same, if the peer has none of them.
const MAX_MISSING_BUCKET_LEN: usize = 32 << 10;
/// The owner under which pulls compete for the places of uploads (T10).
const STORE_OWNER: NodeId = NodeId(0);

/// What this node has at the moment when a pull begins.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub store: SharedStore,
    pub is_whole: bool,
    pub unconfirmed: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct PageServer {
    /// A peer runs one pull at a time.
    sessions: BTreeMap<NodeId, Session>,
}

#[derive(Debug)]
struct Session {
    pull: u64,
    snapshot: Snapshot,
    stream: Option<StreamId>,
    /// The page that the peer is fetching in pieces.
    page: Option<EncodedBody>,
    /// The size of the pages so far.
    content_len: usize,
    expires_at: Moment,
}

impl Session {
    /// Returns the requested page, unless the pull is a large one that has to wait for a place.
    fn next_page(&mut self, link: &mut StoreLink<'_>, peer: NodeId, request: &PageRequest) -> Option<Page> {
        let page = build_page(&self.snapshot, request);
        self.content_len += page.content_len();
        let is_large =
            self.content_len > MAX_SMALL_UPLOAD_BYTES || link.streams.uploads.is_waiting(STORE_OWNER, peer);
        if !is_large || link.is_local(peer) || planted!(ServesAllPullsAtOnce) {
            return Some(page);
        }
        let size = self.snapshot.store.encoded_len();
        link.streams
            .uploads
            .admit(STORE_OWNER, peer, FetchId(self.pull), size, link.now)
            .is_none()
            .then_some(page)
    }

    /// Returns the requested page for sending in pieces, and builds it only once.
    fn encoded_page(
        &mut self,
        link: &mut StoreLink<'_>,
        peer: NodeId,
        request: &PageRequest,
    ) -> Option<&EncodedBody> {
        if self.page.as_ref().is_none_or(|page| page.token != request.token()) {
            self.page = Some(EncodedBody::new(
                request.token(),
                &StoreBody::Page(self.next_page(link, peer, request)?),
            ));
        }
        self.page.as_ref()
    }
}

impl PageServer {
    pub(super) fn is_serving(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Responds with pieces of a page. They are much larger than the request, so it must have the address's cookie.
    pub(super) fn on_datagram(
        &mut self,
        link: &mut StoreLink<'_>,
        (peer, address): (NodeId, SocketAddr),
        request: &PageRequest,
        current: Snapshot,
    ) {
        let pull = request.pull;
        let cookie = link.address_validator.cookie(address, link.now).0;
        if request.buckets.is_empty() {
            if self.sessions.get(&peer).is_some_and(|session| session.pull == pull) {
                self.end(link, peer);
            }
        } else if request.cookie != cookie {
            link.send_to(address, StoreBody::Retry { pull, cookie });
        } else if let Some(page) = self
            .session(link, peer, pull, current)
            .and_then(|session| session.encoded_page(link, peer, request))
        {
            let end = request.offset.saturating_add(request.burst_len.min(MAX_BURST_LEN));
            let piece_len = request.piece_len.max(MIN_PIECE_LEN).min(link.max_piece_len(peer));
            link.send_pieces(address, page, request.offset..end, piece_len);
        } else {
            link.send_to(address, StoreBody::Busy { pull });
            self.end(link, peer);
        }
    }

    pub(super) fn on_frame(
        &mut self,
        link: &mut StoreLink<'_>,
        (peer, stream): (NodeId, StreamId),
        request: &PageRequest,
        current: Snapshot,
    ) {
        let Some(session) = self.session(link, peer, request.pull, current) else {
            link.send_frame(stream, StoreBody::Busy { pull: request.pull }, false);
            return link.close_stream(stream);
        };
        if let Some(previous) = session.stream.replace(stream).filter(|previous| *previous != stream) {
            link.close_stream(previous);
        }
        if let Some(page) = session.next_page(link, peer, request) {
            link.send_frame(
                stream,
                StoreBody::Page(page),
                request.accepts_compression && link.config.compression,
            );
        } else {
            link.send_frame(stream, StoreBody::Busy { pull: request.pull }, false);
            self.end(link, peer);
        }
    }

    /// Keeps the snapshot of a reader that is still receiving a page.
    pub(super) fn on_progress(&mut self, peer: NodeId, pull: u64, now: Moment) {
        if let Some(session) = self.sessions.get_mut(&peer).filter(|session| session.pull == pull) {
            session.expires_at = now + SNAPSHOT_LIFETIME;
        }
    }

    pub(super) fn on_stream_closed(&mut self, stream: StreamId) {
        for session in self.sessions.values_mut() {
            session.stream.take_if(|own| *own == stream);
        }
    }

    pub(super) fn expire(&mut self, link: &mut StoreLink<'_>) {
        let expired = self.sessions.iter().filter(|(_, session)| session.expires_at <= link.now);
        for peer in Vec::from_iter(expired.map(|(&peer, _)| peer)) {
            self.end(link, peer);
        }
    }

    /// Returns the session of `pull`, or `None` if there is no room for it. Evicting snapshots could keep all pulls
    /// from finishing.
    fn session(
        &mut self,
        link: &mut StoreLink<'_>,
        peer: NodeId,
        pull: u64,
        current: Snapshot,
    ) -> Option<&mut Session> {
        if self.sessions.get(&peer).is_some_and(|session| session.pull != pull) {
            self.end(link, peer);
        }
        if self.sessions.len() >= MAX_SNAPSHOTS && !self.sessions.contains_key(&peer) {
            return None;
        }
        let expires_at = link.now + SNAPSHOT_LIFETIME;
        let new = Session { pull, snapshot: current, stream: None, page: None, content_len: 0, expires_at };
        let session = self.sessions.entry(peer).or_insert(new);
        session.expires_at = expires_at;
        Some(session)
    }

    fn end(&mut self, link: &mut StoreLink<'_>, peer: NodeId) {
        if let Some(stream) = self.sessions.remove(&peer).and_then(|session| session.stream) {
            link.close_stream(stream);
        }
    }
}

pub(super) fn build_page(snapshot: &Snapshot, request: &PageRequest) -> Page {
    let Snapshot { store, is_whole, unconfirmed } = snapshot;
    let tree = store.tree();
    let mut page = Page {
        store_digest: store.digest(),
        is_whole: *is_whole,
        unconfirmed: *unconfirmed,
        ..Page::default()
    };
    let mut len = 0;
    for &(bucket, peer_digest) in &request.buckets {
        page.answered += 1;
        let summary = tree.summary(bucket);
        if summary.digest == peer_digest {
            continue;
        }
        let max_len = if peer_digest == 0 { MAX_MISSING_BUCKET_LEN } else { MAX_DIFFERING_BUCKET_LEN };
        if summary.count <= 1 || summary.encoded_len <= max_len {
            page.entries.extend(tree.entries(bucket));
            len += summary.encoded_len;
        } else {
            for (child, summary) in bucket.children().map(|child| (child, tree.summary(child))) {
                if summary.count > 0 {
                    page.children.push((child, summary.digest));
                    len += Page::CHILD_LEN;
                }
            }
        }
        if len >= request.page_len.min(MAX_PAGE_LEN) || page.entries.len() >= SLICE_LEN / 2 {
            break;
        }
    }
    page
}
