//! Finds out whether a writer's own link is fast enough for direct pushes (rule M6 in docs/protocol/rumors.md).
//!
//! The requests for receipts queue behind the pushes to all peers, so even the first receipt is late if that link is
//! slow. As in TCP's slow start, the writer risks few bytes at first, and twice as many after each timely receipt.

use std::time::Duration;

use super::direct_pushes::SentPush;
use crate::types::time::Moment;
use crate::types::version::Version;

/// The first allowance, which a link of 1 Mbit/s carries in 8 ms.
const MIN_ALLOWANCE_BYTES: usize = 1 << 10;
const MAX_DOUBLINGS: u32 = 6;
/// The minimum time between two requests for receipts. A request and its response are RUMORs, and so count
/// towards the 256 messages a second that a node accepts from one address.
const MIN_REQUEST_SPACING: Duration = Duration::from_millis(20);
/// The first pause after a late receipt. It is short, because the receipt may only have waited out a stall.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(64);

/// The requests for receipts, and the pause that follows if all receipts are late.
#[derive(Debug, Default)]
pub(crate) struct UplinkCheck {
    doublings: u32,
    /// The deadline for a receipt, and the version that it must exceed so as not to answer an earlier request.
    awaited_receipt: Option<(Moment, Version)>,
    last_requested_version: Version,
    bytes_since_request: usize,
    next_request_at: Moment,
    pause_length: Duration,
    pause_ends_at: Moment,
}

impl UplinkCheck {
    /// Returns how many bytes the copies of a push may have together. That is zero during a pause, which begins
    /// once the awaited receipt is overdue.
    pub(crate) fn poll_allowance(&mut self, now: Moment) -> usize {
        if let Some((deadline, _)) = self.awaited_receipt.take_if(|(deadline, _)| *deadline <= now) {
            self.doublings = 0;
            self.pause_length = (4 * self.pause_length).clamp(MIN_PAUSE, MAX_PAUSE);
            self.pause_ends_at = deadline + self.pause_length;
        }
        if now < self.pause_ends_at { 0 } else { MIN_ALLOWANCE_BYTES << self.doublings }
    }

    /// Records a push, and returns whether to ask for receipts. They are due every `max_bytes`, or sooner while
    /// the allowance is small, and the first must arrive by `deadline`.
    pub(super) fn on_push(
        &mut self,
        push: SentPush,
        max_bytes: usize,
        deadline: Moment,
        now: Moment,
    ) -> bool {
        self.bytes_since_request += push.bytes;
        if self.bytes_since_request < max_bytes || now < self.next_request_at {
            return false;
        }
        self.awaited_receipt.get_or_insert((deadline, self.last_requested_version));
        self.last_requested_version = push.through;
        self.bytes_since_request = 0;
        self.next_request_at = now + MIN_REQUEST_SPACING;
        true
    }

    /// Records that a peer has responded to a request, and has the local node's writes up to `version`.
    pub(crate) fn on_receipt(&mut self, version: Version, now: Moment) {
        if self.awaited_receipt.take_if(|(deadline, earlier)| now < *deadline && version > *earlier).is_some()
        {
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
        if self.doublings == MAX_DOUBLINGS {
            self.pause_length = Duration::ZERO;
        }
    }
}
