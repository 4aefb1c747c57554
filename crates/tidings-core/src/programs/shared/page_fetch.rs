//! Fetches the pages of one pull: on a stream if much is missing, and otherwise in pieces (SK6).

use std::time::Duration;

use super::page_server::{MAX_BURST_LEN, MAX_PAGE_LEN, MIN_PIECE_LEN};
use super::reassembly::Reassembly;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::shared::tree::Bucket;
use crate::types::time::Moment;
use crate::wire::store_message::{MAX_REQUESTED_BUCKETS, Page, PageRequest, StoreBody, StorePiece};
use crate::wire::transport::StreamId;

/// The number of buckets that fit into the smallest datagram at any depth.
const MAX_BUCKETS_PER_DATAGRAM: usize = 16;
const MIN_PAGE_LEN: usize = 16 << 10;
/// An upper bound on a page that ends with the largest value.
const MAX_ENCODED_PAGE_LEN: usize = 1 << 20;
const MIN_BURST_LEN: usize = 2 << 10;
/// How long a burst of pieces may take, or else four round trips. Longer ones would delay probes on a slow link.
const MAX_BURST_TIME: Duration = Duration::from_millis(120);
/// The same for a page on a stream.
const MAX_PAGE_TIME: Duration = Duration::from_millis(250);
/// The time without a byte after which a stream is given up. The source's snapshot outlasts it.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The gossip intervals for which a node uses pieces after a stream has failed.
const STREAM_BACKOFF_INTERVALS: u32 = 30;
const MAX_PIECE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of timeouts in a row after which a request asks for the smallest pieces, in case large ones are dropped.
const TIMEOUTS_BEFORE_SMALL_PIECES: u32 = 2;
/// The number of timeouts in a row that end a pull, before and after its source has responded.
const MAX_TIMEOUTS: (u32, u32) = (3, 10);

#[derive(Debug)]
pub(super) struct PageFetch {
    pub source: NodeId,
    /// The request for the current page.
    pub request: PageRequest,
    stream: Option<StreamId>,
    /// Until when this node opens no stream. Later pulls inherit it.
    pub streams_blocked_until: Moment,
    reassembly: Reassembly,
    requested_at: Moment,
    deadline: Moment,
    timeout_count: u32,
    has_response: bool,
}

impl PageFetch {
    pub(super) fn new(link: &mut StoreLink<'_>, source: NodeId, streams_blocked_until: Moment) -> Self {
        let request = PageRequest {
            pull: link.rng.next_u64(),
            accepts_compression: link.config.compression,
            page_len: MIN_PAGE_LEN,
            burst_len: MIN_BURST_LEN,
            piece_len: link.max_piece_len(source),
            ..PageRequest::default()
        };
        Self {
            source,
            request,
            stream: None,
            streams_blocked_until,
            reassembly: Reassembly::default(),
            requested_at: link.now,
            deadline: link.now,
            timeout_count: 0,
            has_response: false,
        }
    }

    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    pub(super) fn uses(&self, stream: StreamId) -> bool {
        self.stream == Some(stream)
    }

    /// Requests a page about the first of `buckets`, each of which comes with this node's digest.
    pub(super) fn request_page(
        &mut self,
        link: &mut StoreLink<'_>,
        buckets: impl ExactSizeIterator<Item = (Bucket, u64)>,
    ) {
        let is_large = buckets.len() > MAX_BUCKETS_PER_DATAGRAM;
        if is_large && self.stream.is_none() && link.now >= self.streams_blocked_until {
            self.stream = link.open_stream(self.source);
        }
        let max_count = match self.stream {
            Some(_) => self.request.page_len * MAX_REQUESTED_BUCKETS / MAX_PAGE_LEN,
            None => MAX_BUCKETS_PER_DATAGRAM,
        };
        self.request.buckets = buckets.take(max_count).collect();
        self.send_new_request(link);
    }

    fn send_new_request(&mut self, link: &mut StoreLink<'_>) {
        self.request.step += 1;
        self.reassembly = Reassembly::default();
        self.send_request(link);
    }

    fn send_request(&mut self, link: &mut StoreLink<'_>) {
        self.request.offset = self.reassembly.len();
        self.requested_at = link.now;
        let body = StoreBody::Request(self.request.clone());
        if let Some(stream) = self.stream {
            link.send_frame(stream, body, false);
            self.deadline = link.now + STALL_TIMEOUT;
        } else {
            link.send(self.source, body);
            self.deadline = link.now + self.piece_timeout(link);
        }
    }

    fn piece_timeout(&self, link: &StoreLink<'_>) -> Duration {
        let timeout = link.response_timeout(self.source);
        (timeout * (1 << self.timeout_count)).min(timeout.max(MAX_PIECE_TIMEOUT))
    }

    pub(super) fn on_retry(&mut self, link: &mut StoreLink<'_>, cookie: u64) {
        let is_first = self.request.cookie == 0;
        self.request.cookie = cookie;
        // A source whose cookies keep changing is asked again only after a timeout.
        if is_first && cookie != 0 && self.stream.is_none() {
            self.send_request(link);
        }
    }

    /// Returns the requested page if `piece` completes it.
    pub(super) fn on_piece(&mut self, link: &mut StoreLink<'_>, piece: StorePiece) -> Option<Page> {
        if piece.token != self.request.token() || self.stream.is_some() {
            return None;
        }
        let previous_len = self.reassembly.len();
        let body = self.reassembly.add(piece, MAX_ENCODED_PAGE_LEN);
        if body.is_none() && self.reassembly.len() == previous_len {
            return None;
        }
        self.has_response = true;
        self.timeout_count = 0;
        self.deadline = link.now + self.piece_timeout(link);
        if let Some(StoreBody::Page(page)) = body {
            return Some(page);
        }
        if self.reassembly.len() >= self.request.offset + self.request.burst_len {
            let burst_len = self.adapt(link, self.request.burst_len, MAX_BURST_TIME);
            self.request.burst_len = burst_len.clamp(MIN_BURST_LEN, MAX_BURST_LEN);
            self.send_request(link);
        }
        None
    }

    pub(super) fn on_stream_bytes(&mut self, now: Moment) {
        self.deadline = now + STALL_TIMEOUT;
    }

    /// Records that the requested page has arrived on the stream.
    pub(super) fn on_frame(&mut self, link: &StoreLink<'_>) {
        let page_len = self.adapt(link, self.request.page_len, MAX_PAGE_TIME);
        self.request.page_len = page_len.clamp(MIN_PAGE_LEN, MAX_PAGE_LEN);
    }

    /// Doubles or halves the size of a request, so that its response takes at most `max_time` or four round trips.
    fn adapt(&self, link: &StoreLink<'_>, len: usize, max_time: Duration) -> usize {
        let max_time = max_time.max(4 * link.rtt_estimator.peer_rtt(self.source)).min(MAX_PIECE_TIMEOUT);
        match link.now.since(self.requested_at) {
            elapsed if elapsed > max_time => len / 2,
            elapsed if elapsed < max_time / 2 => len * 2,
            _ => len,
        }
    }

    /// Continues in pieces after the stream has failed.
    pub(super) fn fall_back(&mut self, link: &mut StoreLink<'_>) {
        if let Some(stream) = self.stream.take() {
            link.close_stream(stream);
        }
        self.streams_blocked_until = link.now + STREAM_BACKOFF_INTERVALS * link.config.interval;
        self.request.page_len = MIN_PAGE_LEN;
        self.request.buckets.truncate(MAX_BUCKETS_PER_DATAGRAM);
        self.send_new_request(link);
    }

    /// Repeats the request after its [deadline](Self::deadline). Returns `false` if the source is given up instead.
    pub(super) fn on_timeout(&mut self, link: &mut StoreLink<'_>) -> bool {
        if self.stream.is_some() {
            self.fall_back(link);
            return true;
        }
        if self.timeout_count >= if self.has_response { MAX_TIMEOUTS.1 } else { MAX_TIMEOUTS.0 } {
            return false;
        }
        self.timeout_count += 1;
        self.request.burst_len = (self.request.burst_len / 2).max(MIN_BURST_LEN);
        if self.timeout_count >= TIMEOUTS_BEFORE_SMALL_PIECES {
            self.request.piece_len = MIN_PIECE_LEN;
        }
        self.send_request(link);
        true
    }

    /// Lets the source drop its snapshot.
    pub(super) fn close(self, link: &mut StoreLink<'_>) {
        if let Some(stream) = self.stream {
            link.close_stream(stream);
        }
        link.send(
            self.source,
            StoreBody::Request(PageRequest { pull: self.request.pull, ..PageRequest::default() }),
        );
    }
}
