//! Fetches the pages of one pull: on a stream if much is missing, and otherwise in pieces (SK6).

use std::time::Duration;

use super::page_server::{MAX_BURST_LEN, MAX_PAGE_LEN, MIN_PIECE_LEN};
use crate::protocol::transfer::piece_pacing::{MIN_WINDOW, PiecePacing};
use crate::protocol::transfer::reassembly::Reassembly;
use crate::protocol::transfer::store_link::StoreLink;
use crate::protocol::transfer::uploads::{MAX_SMALL_UPLOAD_BYTES, REPORT_INTERVAL, first_report_delay};
use crate::types::node_name::NodeId;
use crate::types::shared::tree::Bucket;
use crate::types::time::Moment;
use crate::wire::store_message::{MAX_REQUESTED_BUCKETS, Page, PageRequest, StoreBody, StorePiece};
use crate::wire::transfer_section::{FetchId, Progress};
use crate::wire::transport::{StreamEnd, StreamId};

/// The number of buckets that fit into the smallest datagram at any depth.
const MAX_BUCKETS_PER_DATAGRAM: usize = 16;
const MIN_PAGE_LEN: usize = 16 << 10;
/// An upper bound on a page that ends with the largest value.
const MAX_ENCODED_PAGE_LEN: usize = 1 << 20;
/// How long a page on a stream may take, or else four round trips of up to a second in all.
const MAX_PAGE_TIME: Duration = Duration::from_millis(250);
/// The time without a byte after which a stream is given up. The source's snapshot outlasts it.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);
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
    reassembly: Reassembly,
    pacing: PiecePacing,
    /// The offset that was last requested again.
    retried_offset: Option<usize>,
    received_bytes: usize,
    /// When to tell the source of `received_bytes` (T10). A source on this machine has no uplink to share.
    next_report_at: Option<Moment>,
    requested_at: Moment,
    deadline: Moment,
    timeout_count: u32,
    has_response: bool,
}

impl PageFetch {
    pub(super) fn new(link: &mut StoreLink<'_>, source: NodeId) -> Self {
        let request = PageRequest {
            pull: link.rng.next_u64().max(1),
            accepts_compression: link.config.compression,
            page_len: MIN_PAGE_LEN,
            piece_len: link.max_piece_len(source),
            ..PageRequest::default()
        };
        Self {
            source,
            request,
            stream: None,
            reassembly: Reassembly::default(),
            pacing: PiecePacing::default(),
            retried_offset: None,
            received_bytes: 0,
            next_report_at: (!link.is_local(source))
                .then(|| link.now + first_report_delay(link.rtt_estimator.peer_rtt(source))),
            requested_at: link.now,
            deadline: link.now,
            timeout_count: 0,
            has_response: false,
        }
    }

    pub(super) fn deadline(&self) -> Moment {
        self.next_report_at.map_or(self.deadline, |at| at.min(self.deadline))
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
        if is_large && self.stream.is_none() {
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
        self.retried_offset = None;
        self.send_request(link);
    }

    fn send_request(&mut self, link: &mut StoreLink<'_>) {
        // After a timeout on a slow link, the rest of the burst may merely be waiting in a queue.
        let is_cautious = self.timeout_count > 0 && !self.pacing.can_repeat_bursts();
        let piece_count = if is_cautious { MIN_WINDOW } else { self.pacing.window() };
        self.request.burst_len = (piece_count as usize * self.request.piece_len).min(MAX_BURST_LEN);
        self.request.offset = self.reassembly.len();
        self.pacing.on_request();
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
        self.pacing.retry_delay(link.response_timeout(self.source), self.timeout_count)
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
    pub(super) fn on_piece(&mut self, link: &mut StoreLink<'_>, piece: &StorePiece) -> Option<Page> {
        if piece.token != self.request.token()
            || self.stream.is_some()
            || piece.total_len > MAX_ENCODED_PAGE_LEN
            || !self.reassembly.accepts(piece.total_len, piece.checksum)
        {
            return None;
        }
        let timeout = link.response_timeout(self.source);
        if !self.reassembly.insert(piece.offset, &piece.bytes) {
            if Some(piece.offset) <= self.retried_offset {
                self.pacing.on_needless_retry(timeout);
            }
            return None;
        }
        self.pacing.on_new_piece(link.now, timeout);
        self.received_bytes += piece.bytes.len();
        self.has_response = true;
        self.timeout_count = 0;
        self.deadline = link.now + self.piece_timeout(link);
        if self.reassembly.is_complete() {
            let body = StoreBody::decode(&std::mem::take(&mut self.reassembly).finish()?);
            return if let Ok(StoreBody::Page(page)) = body { Some(page) } else { None };
        }
        if self.reassembly.len() >= self.request.offset + self.request.burst_len {
            self.send_request(link);
        }
        None
    }

    pub(super) fn on_stream_bytes(&mut self, len: usize, now: Moment) {
        self.received_bytes = self.received_bytes.saturating_add(len);
        self.deadline = now + STALL_TIMEOUT;
    }

    /// Records that the requested page has arrived on the stream, and doubles or halves the size of the next.
    pub(super) fn on_frame(&mut self, link: &mut StoreLink<'_>) {
        link.record_stream_outcome(self.source, None);
        let max_time = (4 * link.rtt_estimator.peer_rtt(self.source)).clamp(MAX_PAGE_TIME, 4 * MAX_PAGE_TIME);
        let page_len = match link.now.since(self.requested_at) {
            elapsed if elapsed > max_time => self.request.page_len / 2,
            elapsed if elapsed < max_time / 2 => self.request.page_len * 2,
            _ => self.request.page_len,
        };
        self.request.page_len = page_len.clamp(MIN_PAGE_LEN, MAX_PAGE_LEN);
    }

    /// Continues in pieces after the stream has failed.
    pub(super) fn fall_back(&mut self, link: &mut StoreLink<'_>, failure: StreamEnd) {
        if let Some(stream) = self.stream.take() {
            link.close_stream(stream);
        }
        link.record_stream_outcome(self.source, Some(failure));
        self.request.page_len = MIN_PAGE_LEN;
        self.request.buckets.truncate(MAX_BUCKETS_PER_DATAGRAM);
        self.send_new_request(link);
    }

    /// Reports progress and repeats the request, if either is due. Returns `false` if the source is given up instead.
    pub(super) fn run_timers(&mut self, link: &mut StoreLink<'_>) -> bool {
        if let Some(at) = self.next_report_at.as_mut().filter(|at| **at <= link.now) {
            *at = link.now + REPORT_INTERVAL;
            self.report(link, false);
        }
        if self.deadline > link.now {
            return true;
        }
        if self.stream.is_some() {
            self.fall_back(link, StreamEnd::Stalled);
            return true;
        }
        if self.timeout_count >= if self.has_response { MAX_TIMEOUTS.1 } else { MAX_TIMEOUTS.0 } {
            return false;
        }
        self.timeout_count += 1;
        self.retried_offset = Some(self.reassembly.len());
        if self.timeout_count >= TIMEOUTS_BEFORE_SMALL_PIECES {
            self.request.piece_len = MIN_PIECE_LEN;
        }
        self.send_request(link);
        true
    }

    /// Frees the place of a pull of `content_len` bytes, if it has needed one. An interrupted pull keeps its place for
    /// some seconds, in which it may resume.
    pub(super) fn report_completion(&self, link: &mut StoreLink<'_>, content_len: usize) {
        if self.next_report_at.is_some() && content_len > MAX_SMALL_UPLOAD_BYTES {
            self.report(link, true);
        }
    }

    fn report(&self, link: &mut StoreLink<'_>, is_complete: bool) {
        let progress =
            Progress { fetch: FetchId(self.request.pull), bytes: self.received_bytes, is_complete };
        link.report_progress(self.source, progress);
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
