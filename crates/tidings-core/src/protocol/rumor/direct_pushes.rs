//! The state of a busy writer that pushes its writes straight to all peers (rule M6 in
//! docs/protocol/rumors.md).
//!
//! A pull adapts to a slow link, because the next one waits for the last response. A push does not, and a full
//! queue on the link would delay probes. Each peer therefore has a window of bytes that it has not confirmed.
//! A full window pauses the pushes to that peer, because they would take the bandwidth that it needs to catch up.
//! If the queue is on the writer's own link, all receipts are late, and all pushes pause.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;

/// The largest number of peers to which writes are pushed directly.
pub(crate) const MAX_DIRECT_PEERS: usize = 64;
/// The window of one peer, which a link of 1 Mbit/s carries in an eighth of a second.
const MAX_WINDOW_BYTES: usize = 16 << 10;
/// The windows of all peers together, because the slow link may be the writer's own.
const MAX_TOTAL_WINDOW_BYTES: usize = 64 << 10;
/// The first and the longest pause for one peer. The first is short, because the peer may only have stalled.
const PEER_PAUSES: RangeInclusive<Duration> = Duration::from_millis(500)..=Duration::from_secs(8);
/// The first and the longest pause for all peers. Each attempt after one fills the queue for a moment.
const UPLINK_PAUSES: RangeInclusive<Duration> = Duration::from_secs(16)..=Duration::from_secs(1_024);
/// A pause doubles if the next one is needed within this many pushes, however long they take.
const RELAPSE_PUSHES: u32 = 1_000;
/// How long all receipts must have been late. Those that waited out a stall arrive together.
const MIN_LATE_TIME: Duration = Duration::from_millis(100);
/// The minimum time between two requests for a receipt. A request and its response are RUMORs, and so count
/// towards the 256 messages a second that a node accepts from one address.
const MIN_RECEIPT_SPACING: Duration = Duration::from_millis(20);
/// How much of the budget may be spent in advance. A longer burst of small datagrams would fill the windows.
const BURST_WINDOW: Duration = Duration::from_millis(20);

/// The writes that are waiting for a direct push, and the limits on such pushes.
#[derive(Debug)]
pub(crate) struct DirectPushes {
    /// How long one datagram takes at the allowed rate, or `None` if direct pushes are turned off.
    time_per_datagram: Option<Duration>,
    /// The time up to which the budget is already spent.
    spent_until: Moment,
    /// The local node's digest entry before the writes that the next push has to carry.
    base: Option<DigestEntry>,
    is_due: bool,
    windows: BTreeMap<NodeId, Window>,
    /// Since when the last receipt of every peer has been late.
    late_since: Option<Moment>,
    uplink_pause: Pause,
}

/// The pushes that one peer has not confirmed.
#[derive(Debug, Default)]
struct Window {
    /// The unconfirmed pushes, oldest first.
    pushes: VecDeque<SentPush>,
    total_bytes: usize,
    bytes_since_receipt_request: usize,
    next_receipt_request_at: Moment,
    is_receipt_late: bool,
    pause: Pause,
}

/// The last pause of pushes, which has no length if there was none.
#[derive(Debug, Default, Clone, Copy)]
struct Pause {
    ends_at: Moment,
    length: Duration,
    pushes_since: u32,
}

impl Pause {
    fn begin(&mut self, lengths: RangeInclusive<Duration>, now: Moment) {
        let length = if self.pushes_since < RELAPSE_PUSHES { 2 * self.length } else { Duration::ZERO };
        let length = length.clamp(*lengths.start(), *lengths.end());
        *self = Self { ends_at: now + length, length, pushes_since: 0 };
    }

    /// Returns whether the pause is over, and counts a push if so.
    fn try_push(&mut self, now: Moment) -> bool {
        self.pushes_since = self.pushes_since.saturating_add(u32::from(now >= self.ends_at));
        now >= self.ends_at
    }
}

#[derive(Debug)]
struct SentPush {
    through: Version,
    bytes: usize,
    sent_at: Moment,
}

/// What to send to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushPermit {
    Nothing,
    Push,
    PushAndRequestReceipt,
}

impl Window {
    fn admit(&mut self, push: SentPush, capacity: usize, now: Moment) -> PushPermit {
        if !self.pause.try_push(now) {
            return PushPermit::Nothing;
        }
        if self.pushes.front().is_some_and(|oldest| oldest.sent_at < self.pause.ends_at) {
            *self = Self { pause: self.pause, ..Self::default() };
        }
        if self.total_bytes >= capacity {
            self.pause.begin(PEER_PAUSES, now);
            return PushPermit::Nothing;
        }
        self.total_bytes += push.bytes;
        self.bytes_since_receipt_request += push.bytes;
        self.pushes.push_back(push);
        // Asking after a third of the window leaves time for the receipt, and for a second try.
        if self.bytes_since_receipt_request < capacity / 3 || now < self.next_receipt_request_at {
            return PushPermit::Push;
        }
        self.bytes_since_receipt_request = 0;
        self.next_receipt_request_at = now + MIN_RECEIPT_SPACING;
        PushPermit::PushAndRequestReceipt
    }
}

impl DirectPushes {
    pub(crate) fn new(datagrams_per_second: u32) -> Self {
        Self {
            time_per_datagram: Duration::from_secs(1).checked_div(datagrams_per_second),
            spent_until: Moment::default(),
            base: None,
            is_due: false,
            windows: BTreeMap::new(),
            late_since: None,
            uplink_pause: Pause::default(),
        }
    }

    /// Records a write that goes along the broadcast tree. A direct push that follows at once may overtake it,
    /// and so has to repeat it. `previous` is the local node's digest entry before the write.
    pub(crate) fn on_tree_push(&mut self, previous: DigestEntry) {
        if !self.is_due {
            self.base = Some(previous);
        }
    }

    /// Schedules a push of a write. `follows_own_write` says whether an earlier write may still be on its way.
    pub(crate) fn schedule(&mut self, previous: DigestEntry, follows_own_write: bool) {
        let earlier_base = self.base.filter(|_| self.is_due || follows_own_write);
        self.base = earlier_base.or(Some(previous));
        self.is_due = self.time_per_datagram.is_some();
    }

    /// Returns when the scheduled push may be sent, or [`Moment::NEVER`] if there is none.
    pub(crate) fn next_send_at(&self) -> Moment {
        if self.is_due { self.spent_until - BURST_WINDOW } else { Moment::NEVER }
    }

    /// Returns the base of the scheduled push if it may be sent at `now`, and unschedules it.
    pub(crate) fn take_due(&mut self, now: Moment) -> Option<DigestEntry> {
        if self.next_send_at() > now {
            return None;
        }
        self.is_due = false;
        self.base.take().filter(|_| self.uplink_pause.try_push(now))
    }

    /// Forgets the windows of all nodes but `peers`.
    pub(crate) fn retain_peers(&mut self, peers: &[NodeId]) {
        self.windows.retain(|peer, _| peers.contains(peer));
    }

    /// Decides what `peer`, one of `peer_count`, gets of a push that has `bytes` and ends at the version
    /// `through`, and charges that to the limits.
    pub(crate) fn admit(
        &mut self,
        peer: NodeId,
        peer_count: usize,
        through: Version,
        bytes: usize,
        now: Moment,
    ) -> PushPermit {
        let capacity = MAX_WINDOW_BYTES.min(MAX_TOTAL_WINDOW_BYTES / peer_count);
        let push = SentPush { through, bytes, sent_at: now };
        let permit = self.windows.entry(peer).or_default().admit(push, capacity, now);
        let datagram_count = match permit {
            PushPermit::Nothing => 0,
            PushPermit::Push => 1,
            PushPermit::PushAndRequestReceipt => 2,
        };
        self.spend(datagram_count, now);
        permit
    }

    pub(crate) fn spend(&mut self, datagram_count: usize, now: Moment) {
        let count = u32::try_from(datagram_count).unwrap_or(u32::MAX);
        self.spent_until = self.spent_until.max(now) + self.time_per_datagram.unwrap_or_default() * count;
    }

    /// Records that `peer` has the local node's writes up to `version`. The receipt is late if it leaves a push
    /// unconfirmed that is older than `max_delay`.
    pub(crate) fn on_receipt(&mut self, peer: NodeId, version: Version, max_delay: Duration, now: Moment) {
        let Some(window) = self.windows.get_mut(&peer) else { return };
        while let Some(push) = window.pushes.front().filter(|push| push.through <= version) {
            window.total_bytes -= push.bytes;
            window.pushes.pop_front();
        }
        window.is_receipt_late =
            window.pushes.front().is_some_and(|oldest| now.since(oldest.sent_at) > max_delay);
        let are_all_late = self.windows.values().all(|window| window.is_receipt_late);
        self.late_since = self.late_since.or(Some(now)).filter(|_| are_all_late);
        if self.late_since.take_if(|since| now.since(*since) >= MIN_LATE_TIME).is_some() {
            self.uplink_pause.begin(UPLINK_PAUSES, now);
            self.windows.clear();
        }
    }
}
