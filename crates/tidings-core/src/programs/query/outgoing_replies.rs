//! Buffers this node's reply to a query, and decides which parts to send and when to retransmit them.
//!
//! This is a small go-back-N protocol with cumulative acknowledgements (receipts) and exponential backoff.
//! Until the requester's address is validated, only the subscriber count is sent, so that a query cannot be
//! used for amplification.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::Writer;
use crate::wire::message::{QueryId, ReplyPart};

/// The maximum number of datagram-sized parts of one query reply that may be sent but not yet acknowledged.
const MAX_PARTS_IN_FLIGHT: usize = 8;
/// The maximum number of attempts to send a reply's header (the subscriber count) to a requester that has not
/// yet proved that it receives datagrams at its address.
const MAX_UNVALIDATED_ATTEMPTS: u32 = 10;

/// A query that this node has received, with the state of its reply.
#[derive(Debug)]
pub(crate) struct ReceivedQuery {
    pub requester: NodeId,
    /// The number of the requester's query key (`tidings/query/SLOT`) that holds the query.
    pub slot: u8,
    /// When the requester stops waiting for answers.
    pub deadline: Moment,
    /// The number of local subscribers that may answer, or `None` until the driver has reported it.
    pub subscriber_count: Option<u32>,
    /// The indexes of the local subscribers that have answered.
    pub answered_subscribers: BTreeSet<u32>,
    pub reply: OutgoingReply,
}

/// The send buffer for this node's reply to one query. The reply is a byte stream.
///
/// Invariant: `unacked_bytes` starts at `acked_offset`, and `sent_offset` lies within that buffer or at its
/// end.
#[derive(Debug)]
pub(crate) struct OutgoingReply {
    /// A random number that distinguishes this process's reply from that of another process with the same
    /// node name.
    pub responder_nonce: u32,
    /// The number of bytes that the requester has acknowledged.
    acked_offset: u32,
    unacked_bytes: VecDeque<u8>,
    /// The offset up to which bytes have been sent in the current attempt.
    sent_offset: u32,
    /// The length of the encoded subscriber count, which is the only part that may be sent to an unvalidated
    /// address.
    header_bytes: u32,
    /// When to make the first or the next attempt. [`Moment::NEVER`] if there is nothing to send.
    next_send_at: Moment,
    /// The time to wait for the requester's acknowledgement before the next attempt.
    retry_delay: Duration,
    /// The number of attempts to send since the requester last acknowledged new bytes.
    attempts: u32,
    /// The earliest time at which anything is sent. It is random, so that nodes do not all reply at once.
    not_before: Moment,
    /// When the first part was sent, or `None` if none has been.
    first_sent_at: Option<Moment>,
    /// When the requester's first acknowledgement arrived, or `None` if none has.
    first_acked_at: Option<Moment>,
}

/// The time range in which the first part of this node's reply reached the requester. It starts when the part
/// was sent, and ends when the acknowledgement arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FirstPartArrivalWindow {
    pub earliest: Moment,
    pub latest: Moment,
}

/// The properties of the path to the requester that govern how a reply is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyPathParams {
    /// The maximum number of reply bytes in one part.
    pub max_part_bytes: usize,
    /// How long to wait for the requester's acknowledgement before retransmitting.
    pub reply_ack_timeout: Duration,
    /// Whether the requester has proved that it receives datagrams at its address.
    pub is_address_validated: bool,
}

impl OutgoingReply {
    /// Creates an empty reply that sends nothing before `not_before`.
    pub(crate) fn new(responder_nonce: u32, not_before: Moment) -> Self {
        Self {
            responder_nonce,
            acked_offset: 0,
            unacked_bytes: VecDeque::new(),
            sent_offset: 0,
            header_bytes: 0,
            next_send_at: Moment::NEVER,
            retry_delay: Duration::ZERO,
            attempts: 0,
            not_before,
            first_sent_at: None,
            first_acked_at: None,
        }
    }

    /// Cuts the remaining random delay before the first send to a quarter. This is for a node without
    /// subscribers, whose whole reply is one byte.
    pub(crate) fn shorten_initial_delay(&mut self, now: Moment) {
        self.not_before = now + self.not_before.since(now) / 4;
    }

    /// Appends the number of subscribers that may answer. `None` reports that the query was not understood.
    pub(crate) fn push_subscriber_count(&mut self, count: Option<u32>, now: Moment) {
        let mut writer = Writer::default();
        writer.write_varint(count.map_or(0, |count| 1 + u64::from(count)));
        self.push_bytes(&writer.into_bytes(), now);
        self.header_bytes = self.end_offset();
    }

    /// Appends the answer of the subscriber with this index.
    pub(crate) fn push_answer(&mut self, subscriber_index: u32, value: &Value, now: Moment) {
        let mut writer = Writer::default();
        writer.write_varint(subscriber_index.into());
        writer.write_length_prefixed(value.as_bytes());
        self.push_bytes(&writer.into_bytes(), now);
    }

    fn push_bytes(&mut self, bytes: &[u8], now: Moment) {
        if self.unacked_bytes.is_empty() {
            self.next_send_at = now.max(self.not_before);
            self.retry_delay = Duration::ZERO;
            self.attempts = 0;
        }
        self.unacked_bytes.extend(bytes);
    }

    fn end_offset(&self) -> u32 {
        self.acked_offset.saturating_add(u32::try_from(self.unacked_bytes.len()).unwrap_or(u32::MAX))
    }

    /// Returns the number of bytes that the requester has not acknowledged.
    pub(crate) fn unacked_len(&self) -> usize {
        self.unacked_bytes.len()
    }

    /// Returns the time range in which the requester first got a part of this reply, or `None` if no
    /// acknowledgement has arrived yet.
    pub(crate) fn first_part_arrival_window(&self) -> Option<FirstPartArrivalWindow> {
        Some(FirstPartArrivalWindow { earliest: self.first_sent_at?, latest: self.first_acked_at? })
    }

    /// Returns when the next attempt to send is due.
    pub(crate) fn next_send_at(&self) -> Moment {
        self.next_send_at
    }

    /// Removes all unacknowledged bytes and returns them as one part, treating them as acknowledged. This is
    /// for replies to this node's own queries.
    pub(crate) fn take_unacked(&mut self, query_id: QueryId) -> ReplyPart {
        let offset = self.acked_offset;
        let bytes = self.unacked_bytes.iter().copied().collect();
        self.on_reply_ack(u32::MAX, Moment::default(), Duration::ZERO);
        ReplyPart { query: query_id, start: self.responder_nonce, offset, bytes }
    }

    /// Returns the parts to send at `now`: the unsent ones, or all unacknowledged ones if a retransmission is
    /// due.
    pub(crate) fn parts_to_send(
        &mut self,
        query_id: QueryId,
        link: ReplyPathParams,
        now: Moment,
    ) -> Vec<ReplyPart> {
        if self.unacked_bytes.is_empty() || now < self.not_before {
            return Vec::new();
        }
        let is_new_attempt = self.next_send_at <= now;
        if is_new_attempt {
            self.attempts = self.attempts.saturating_add(1);
            self.sent_offset = self.acked_offset;
        }
        let window_bytes = u32::try_from(MAX_PARTS_IN_FLIGHT * link.max_part_bytes).unwrap_or(u32::MAX);
        let send_limit = if link.is_address_validated {
            self.end_offset().min(self.acked_offset.saturating_add(window_bytes))
        } else {
            self.header_bytes.max(self.acked_offset)
        };
        let mut parts = Vec::new();
        // An unvalidated address gets at least an empty part, because the receipt for it validates the
        // address.
        let needs_validation = is_new_attempt && !link.is_address_validated;
        while self.sent_offset < send_limit || (needs_validation && parts.is_empty()) {
            let buffer_offset = (self.sent_offset - self.acked_offset) as usize;
            let len =
                ((send_limit.max(self.sent_offset) - self.sent_offset) as usize).min(link.max_part_bytes);
            let bytes: Vec<u8> =
                self.unacked_bytes.range(buffer_offset..buffer_offset + len).copied().collect();
            parts.push(ReplyPart {
                query: query_id,
                start: self.responder_nonce,
                offset: self.sent_offset,
                bytes,
            });
            self.sent_offset += u32::try_from(len).unwrap_or(u32::MAX);
        }
        if is_new_attempt {
            self.back_off(now, link.reply_ack_timeout);
        }
        if !link.is_address_validated && self.attempts > MAX_UNVALIDATED_ATTEMPTS {
            parts.clear();
        }
        if !parts.is_empty() {
            self.first_sent_at.get_or_insert(now);
        }
        parts
    }

    /// Schedules the next attempt after 1.5 times the previous delay, and at least `min_delay`. A requester
    /// that has disappeared thus costs little, however long its query lasts.
    pub(crate) fn back_off(&mut self, now: Moment, min_delay: Duration) {
        if !self.unacked_bytes.is_empty() {
            self.retry_delay = (self.retry_delay * 3 / 2).max(min_delay);
            self.next_send_at = (now + self.retry_delay).max(self.not_before);
        }
    }

    /// Records that the requester has all bytes before `acked_offset`. Any remaining bytes are retransmitted
    /// after `receipt_timeout`.
    pub(crate) fn on_reply_ack(&mut self, acked_offset: u32, now: Moment, receipt_timeout: Duration) {
        let acked_offset = acked_offset.min(self.end_offset());
        if acked_offset <= self.acked_offset {
            return;
        }
        self.first_acked_at.get_or_insert(now);
        self.unacked_bytes.drain(..(acked_offset - self.acked_offset) as usize);
        self.acked_offset = acked_offset;
        self.sent_offset = self.sent_offset.max(acked_offset);
        self.retry_delay = receipt_timeout;
        self.attempts = 0;
        self.next_send_at = if self.unacked_bytes.is_empty() { Moment::NEVER } else { now + receipt_timeout };
    }
}
