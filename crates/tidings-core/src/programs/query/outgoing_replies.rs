//! What this node answers to the questions of others: which parts are sent, and when they are sent again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::Writer;
use crate::wire::message::{QueryId, ReplyPart};

/// How many parts may be on their way at a time.
const MAX_PARTS_IN_FLIGHT: usize = 8;
/// How often the first words go to an address that is not proved, at most.
const MAX_UNVALIDATED_ATTEMPTS: u32 = 10;

/// A question that this node has heard.
#[derive(Debug)]
pub(crate) struct ReceivedQuery {
    pub requester: NodeId,
    /// Where it stands in the asker's state.
    pub slot: u8,
    /// When nobody waits for answers any more.
    pub deadline: Moment,
    /// How many subscribers may answer, once this node's user has said so; and those that did.
    pub subscriber_count: Option<u32>,
    pub answered_subscribers: BTreeSet<u32>,
    pub reply: OutgoingReply,
}

/// All that this node answers to one question, as a row of bytes.
///
/// Invariant: `rest` begins at `confirmed`, and `sent` lies within it.
#[derive(Debug)]
pub(crate) struct OutgoingReply {
    /// A random number. Another process of the same name has another one, and answers by itself.
    pub responder_nonce: u32,
    /// How many bytes the asker has, as far as it has confirmed that. The bytes after them follow.
    acked_offset: u32,
    unacked: VecDeque<u8>,
    /// Up to where the bytes were sent since the last try.
    sent_offset: u32,
    /// How many bytes may go to an address that is not proved: those that say how many subscribers there are.
    header_bytes: u32,
    /// When to try again, or to begin. [`Moment::NEVER`] if there is nothing to send.
    next_send_at: Moment,
    /// How long the present try takes, and how often the same bytes were sent.
    retry_delay: Duration,
    attempts: u32,
    /// Before this time, nothing is sent.
    not_before: Moment,
    /// When something was sent first, and when something was confirmed first.
    first_sent_at: Option<Moment>,
    first_acked_at: Option<Moment>,
}

/// The asker first heard from this node between these two moments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FirstContactWindow {
    pub earliest: Moment,
    pub latest: Moment,
}

/// How the link to the asker is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyLink {
    /// How many bytes fit a part.
    pub max_part_bytes: usize,
    /// How soon the asker can have confirmed a part.
    pub receipt_timeout: Duration,
    /// Whether the address is proved.
    pub is_validated: bool,
}

impl OutgoingReply {
    /// Has nothing to say yet, and says nothing before `begins`.
    pub(crate) fn new(start: u32, begins: Moment) -> Self {
        Self {
            responder_nonce: start,
            acked_offset: 0,
            unacked: VecDeque::new(),
            sent_offset: 0,
            header_bytes: 0,
            next_send_at: Moment::NEVER,
            retry_delay: Duration::ZERO,
            attempts: 0,
            not_before: begins,
            first_sent_at: None,
            first_acked_at: None,
        }
    }

    /// Waits only for a quarter of the time until it begins, since all that it has to say takes a byte.
    pub(crate) fn shorten_initial_delay(&mut self, now: Moment) {
        self.not_before = now + self.not_before.since(now) / 4;
    }

    /// Says how many subscribers may answer. `None` says that the question was not understood.
    pub(crate) fn push_subscriber_count(&mut self, count: Option<u32>, now: Moment) {
        let mut out = Writer::default();
        out.write_varint(count.map_or(0, |count| 1 + u64::from(count)));
        self.push_bytes(&out.into_bytes(), now);
        self.header_bytes = self.end_offset();
    }

    /// Adds the answer of a subscriber.
    pub(crate) fn push_answer(&mut self, nth: u32, value: &Value, now: Moment) {
        let mut out = Writer::default();
        out.write_varint(nth.into());
        out.write_length_prefixed(value.as_bytes());
        self.push_bytes(&out.into_bytes(), now);
    }

    fn push_bytes(&mut self, bytes: &[u8], now: Moment) {
        if self.unacked.is_empty() {
            self.next_send_at = now.max(self.not_before);
            self.retry_delay = Duration::ZERO;
            self.attempts = 0;
        }
        self.unacked.extend(bytes);
    }

    fn end_offset(&self) -> u32 {
        self.acked_offset.saturating_add(u32::try_from(self.unacked.len()).unwrap_or(u32::MAX))
    }

    /// How many bytes the asker has not confirmed.
    pub(crate) fn unacked_len(&self) -> usize {
        self.unacked.len()
    }

    /// When the asker first heard from this node, if it is known to have done so.
    pub(crate) fn first_contact_window(&self) -> Option<FirstContactWindow> {
        Some(FirstContactWindow { earliest: self.first_sent_at?, latest: self.first_acked_at? })
    }

    /// When there is something to do.
    pub(crate) fn next_send_at(&self) -> Moment {
        self.next_send_at
    }

    /// All that is not confirmed, as one part. It counts as confirmed.
    pub(crate) fn take_unacked(&mut self, query: QueryId) -> ReplyPart {
        let offset = self.acked_offset;
        let bytes = self.unacked.iter().copied().collect();
        self.on_receipt(u32::MAX, Moment::default(), Duration::ZERO);
        ReplyPart { query, start: self.responder_nonce, offset, bytes }
    }

    /// The parts to send at `now`: new ones, and once in a while again all that is not confirmed.
    pub(crate) fn parts_to_send(&mut self, query: QueryId, link: ReplyLink, now: Moment) -> Vec<ReplyPart> {
        if self.unacked.is_empty() || now < self.not_before {
            return Vec::new();
        }
        let is_again = self.next_send_at <= now;
        if is_again {
            self.attempts = self.attempts.saturating_add(1);
            self.sent_offset = self.acked_offset;
        }
        let ahead = u32::try_from(MAX_PARTS_IN_FLIGHT * link.max_part_bytes).unwrap_or(u32::MAX);
        let end = if link.is_validated {
            self.end_offset().min(self.acked_offset.saturating_add(ahead))
        } else {
            self.header_bytes.max(self.acked_offset)
        };
        let mut parts = Vec::new();
        // A part without bytes asks the asker to show that it is at its address.
        let asks = is_again && !link.is_validated;
        while self.sent_offset < end || asks && parts.is_empty() {
            let from = (self.sent_offset - self.acked_offset) as usize;
            let len = ((end.max(self.sent_offset) - self.sent_offset) as usize).min(link.max_part_bytes);
            let bytes: Vec<u8> = self.unacked.range(from..from + len).copied().collect();
            parts.push(ReplyPart { query, start: self.responder_nonce, offset: self.sent_offset, bytes });
            self.sent_offset += u32::try_from(len).unwrap_or(u32::MAX);
        }
        if is_again {
            self.back_off(now, link.receipt_timeout);
        }
        if !link.is_validated && self.attempts > MAX_UNVALIDATED_ATTEMPTS {
            parts.clear();
        }
        if !parts.is_empty() {
            self.first_sent_at.get_or_insert(now);
        }
        parts
    }

    /// Tries again after `wait` at the earliest, and half as long again as the last time. So an asker that is gone costs
    /// little, however long it would have waited.
    pub(crate) fn back_off(&mut self, now: Moment, wait: Duration) {
        if !self.unacked.is_empty() {
            self.retry_delay = (self.retry_delay * 3 / 2).max(wait);
            self.next_send_at = (now + self.retry_delay).max(self.not_before);
        }
    }

    /// The asker has all bytes before `through`. Others are awaited for `wait`.
    pub(crate) fn on_receipt(&mut self, through: u32, now: Moment, wait: Duration) {
        let through = through.min(self.end_offset());
        if through <= self.acked_offset {
            return;
        }
        self.first_acked_at.get_or_insert(now);
        self.unacked.drain(..(through - self.acked_offset) as usize);
        self.acked_offset = through;
        self.sent_offset = self.sent_offset.max(through);
        self.retry_delay = wait;
        self.attempts = 0;
        self.next_send_at = if self.unacked.is_empty() { Moment::NEVER } else { now + wait };
    }
}
