//! Gets this node's writes confirmed by another node (SK5).

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::status::{SharedWriteId, SharedWriteState};
use super::survey::Peer;
use crate::protocol::transfer::store_link::{EncodedBody, StoreLink};
use crate::types::node_name::NodeId;
use crate::types::shared::batch::SharedBatch;
use crate::types::shared::record::SharedRecord;
use crate::types::time::Moment;
use crate::wire::store_message::{StoreBody, WriteRange};

/// The maximum size of the entries in one push.
pub(super) const MAX_PUSH_BYTES: usize = 16 << 10;
/// The size of the pushed entries without a receipt at which further pushes wait.
const MAX_BYTES_IN_FLIGHT: usize = 2 * MAX_PUSH_BYTES;
/// The size of the unconfirmed entries beyond which only a pull can confirm them.
const MAX_RECENT_BYTES: usize = 256 << 10;
const CONFIRMER_COUNT: usize = 2;
/// What the wait for a receipt allows for the peer's disk.
const SAVE_ALLOWANCE: Duration = Duration::from_millis(50);

/// A batch that this node has accepted. An empty batch asks for a receipt of the whole store.
#[derive(Debug, Clone)]
pub(super) struct Write {
    /// Numbers count records, so the difference of two is the number of records in between.
    pub number: u64,
    pub batch: SharedBatch,
}

/// The progress of this node's writes, which pass each stage in the order of their numbers.
#[derive(Debug)]
pub(super) struct Confirmations {
    accepted: u64,
    applied: u64,
    confirmed: u64,
    /// The writes that the latest series of failed saves has dropped.
    failed: RangeInclusive<u64>,
    /// The last write that was not pushed, so that only a receipt of the whole store confirms it.
    backlog: u64,
    /// The unconfirmed writes after `backlog`.
    recent: VecDeque<RecentWrite>,
    recent_bytes: usize,
    /// When to ask for a receipt of the whole store.
    remind_at: Option<Moment>,
    reminder_count: u32,
}

#[derive(Debug)]
struct RecentWrite {
    range: WriteRange,
    batch: SharedBatch,
    stage: PushStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PushStage {
    Unsent,
    Sent,
    Received,
}

impl Confirmations {
    /// A `random` first number keeps the receipts for an earlier process from counting for this one.
    pub(super) fn new(random: u64) -> Self {
        let start = (random >> 8) + 1;
        Self {
            accepted: start,
            applied: start,
            confirmed: start,
            failed: start..=start,
            backlog: 0,
            recent: VecDeque::new(),
            recent_bytes: 0,
            remind_at: None,
            reminder_count: 0,
        }
    }

    pub(super) fn accept(&mut self, batch: SharedBatch) -> Write {
        self.accepted += batch.len().max(1) as u64;
        Write { number: self.accepted, batch }
    }

    /// Records that all writes which have not been applied are lost.
    pub(super) fn on_save_failed(&mut self) {
        if self.accepted > self.applied {
            self.failed = self.applied + 1..=self.accepted;
        }
    }

    pub(super) fn on_applied(&mut self, Write { number, batch }: Write) {
        let range = WriteRange { after: std::mem::replace(&mut self.applied, number), last: number };
        self.recent_bytes += batch.encoded_len;
        if batch.is_empty()
            || batch.is_large
            || batch.encoded_len > MAX_PUSH_BYTES
            || self.recent_bytes > MAX_RECENT_BYTES
        {
            self.backlog = number;
            self.recent.clear();
            self.recent_bytes = 0;
            self.restart_reminders();
        } else {
            self.recent.push_back(RecentWrite { range, batch, stage: PushStage::Unsent });
        }
    }

    pub(super) fn state(&self, SharedWriteId(number): SharedWriteId) -> SharedWriteState {
        if self.failed.contains(&number) {
            SharedWriteState::Failed
        } else if number > self.applied {
            SharedWriteState::Saving
        } else if number > self.confirmed {
            SharedWriteState::Unconfirmed
        } else {
            SharedWriteState::Confirmed
        }
    }

    pub(super) fn last_confirmed(&self) -> SharedWriteId {
        SharedWriteId(self.confirmed)
    }

    /// Returns the last write in the store, unless it is confirmed.
    pub(super) fn last_unconfirmed(&self) -> Option<u64> {
        (self.applied > self.confirmed).then_some(self.applied)
    }

    pub(super) fn unconfirmed_count(&self) -> usize {
        usize::try_from(self.applied - self.confirmed).unwrap_or(usize::MAX)
    }

    fn has_backlog(&self) -> bool {
        self.backlog > self.confirmed
    }

    /// Returns whether `record` may belong to a write that is applied but not confirmed.
    pub(super) fn may_be_unconfirmed(&self, record: &SharedRecord) -> bool {
        self.has_backlog() || self.recent.iter().any(|write| write.batch.get(record.name()) == Some(record))
    }

    /// Returns whether the receipt has confirmed a write.
    pub(super) fn on_receipt(&mut self, range: WriteRange) -> bool {
        if range.last > self.applied {
            return false;
        }
        for write in &mut self.recent {
            if range.after <= write.range.after && write.range.last <= range.last {
                write.stage = PushStage::Received;
            }
        }
        self.advance_to(if range.after <= self.confirmed { range.last } else { 0 })
    }

    fn advance_to(&mut self, number: u64) -> bool {
        let previous = self.confirmed;
        self.confirmed = previous.max(number);
        while let Some(write) = self.recent.front()
            && write.stage == PushStage::Received
            && write.range.after <= self.confirmed
        {
            self.confirmed = self.confirmed.max(write.range.last);
            self.recent_bytes -= write.batch.encoded_len;
            self.recent.pop_front();
        }
        if self.confirmed > previous {
            self.restart_reminders();
        }
        self.confirmed > previous
    }

    pub(super) fn restart_reminders(&mut self) {
        self.remind_at = None;
        self.reminder_count = 0;
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        self.remind_at
    }

    /// Pushes new writes, and asks for a receipt of the whole store if one is overdue.
    pub(super) fn send<'a>(
        &mut self,
        link: &mut StoreLink<'_>,
        peers: impl Iterator<Item = &'a Peer> + Clone,
        digest: u64,
        is_being_pulled: bool,
    ) {
        let Some(last) = self.last_unconfirmed() else { return };
        let confirmers = peers.filter(|peer| peer.header.can_confirm()).map(|peer| peer.id);
        let mut targets: Vec<_> = confirmers.clone().take(CONFIRMER_COUNT).collect();
        let Some(&best) = targets.first() else { return self.restart_reminders() };
        self.push(link, &targets);
        let timeout = link.response_timeout(best) + SAVE_ALLOWANCE;
        let first_at = if self.has_backlog() { link.now } else { link.now + timeout };
        if *self.remind_at.get_or_insert(first_at) > link.now {
            return;
        }
        // The best-ranked peers may be down. Each further pull slows those that are running, however.
        if self.reminder_count > 0 && !is_being_pulled {
            targets.extend(link.rng.pick(&Vec::from_iter(confirmers.skip(CONFIRMER_COUNT))));
        }
        for target in targets {
            link.send(target, StoreBody::Digest { digest, wants_response: false, unconfirmed: Some(last) });
        }
        let backoff = timeout * (1 << self.reminder_count.min(8));
        self.remind_at = Some(link.now + backoff.min(timeout.max(link.config.interval)));
        self.reminder_count = self.reminder_count.saturating_add(1);
    }

    fn push(&mut self, link: &mut StoreLink<'_>, targets: &[NodeId]) {
        let sent = self.recent.iter().filter(|write| write.stage == PushStage::Sent);
        let mut bytes_in_flight: usize = sent.map(|write| write.batch.encoded_len).sum();
        let mut unsent = self.recent.iter_mut().filter(|write| write.stage == PushStage::Unsent).peekable();
        while bytes_in_flight < MAX_BYTES_IN_FLIGHT
            && let Some(first) = unsent.peek()
        {
            let mut writes = WriteRange { after: first.range.after, last: first.range.after };
            let mut entries = Vec::new();
            let mut len = 0;
            while let Some(write) = unsent.next_if(|write| {
                write.range.after == writes.last && len + write.batch.encoded_len <= MAX_PUSH_BYTES
            }) {
                write.stage = PushStage::Sent;
                writes.last = write.range.last;
                entries.extend(write.batch.entries.iter().cloned());
                len += write.batch.encoded_len;
            }
            bytes_in_flight += len;
            let body = EncodedBody::new(0, &StoreBody::Push { writes, entries });
            for &target in targets {
                if let Some(address) = link.routes.address_to_try(target) {
                    link.send_pieces(address, &body, 0..usize::MAX, link.max_piece_len(target));
                }
            }
        }
    }
}
