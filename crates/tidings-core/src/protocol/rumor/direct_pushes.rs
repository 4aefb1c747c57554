//! The state of a busy writer that pushes its writes straight to all peers (rule M6 in
//! docs/protocol/rumors.md).
//!
//! A pull adapts to a slow link, because the next one waits for the last response. A push does not, and a full
//! queue on the link would delay probes. Each peer therefore has a window of bytes that it has not confirmed.
//! A full window pauses the pushes to that peer, because they would take the bandwidth that it needs to catch up.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::uplink_check::UplinkCheck;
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
/// The first pause after a peer's window has filled up. It is short, because the peer may only have stalled.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The limit to which the pause doubles, as long as the window fills up again within this time.
const MAX_PAUSE: Duration = Duration::from_secs(8);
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
    pub uplink: UplinkCheck,
}

/// The pushes that one peer has not confirmed.
#[derive(Debug, Default)]
struct Window {
    /// The unconfirmed pushes, oldest first.
    pushes: VecDeque<SentPush>,
    total_bytes: usize,
    /// The end and the length of the last pause.
    pause: Option<(Moment, Duration)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SentPush {
    pub through: Version,
    pub bytes: usize,
}

impl Window {
    fn admit(&mut self, push: SentPush, capacity: usize, now: Moment) -> bool {
        if self.total_bytes >= capacity {
            let recent_pause = self.pause.filter(|(ended_at, _)| now.since(*ended_at) < MAX_PAUSE);
            let length = recent_pause.map_or(MIN_PAUSE, |(_, length)| MAX_PAUSE.min(2 * length));
            *self = Self { pause: Some((now + length, length)), ..Self::default() };
        }
        if self.pause.is_some_and(|(ends_at, _)| now < ends_at) {
            return false;
        }
        self.total_bytes += push.bytes;
        self.pushes.push_back(push);
        true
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
            uplink: UplinkCheck::default(),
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
        self.base.take().filter(|_| self.uplink.poll_allowance(now) > 0)
    }

    /// Forgets the windows of all nodes but `peers`.
    pub(crate) fn retain_peers(&mut self, peers: &[NodeId]) {
        self.windows.retain(|peer, _| peers.contains(peer));
    }

    /// Removes those of `peers` that must not get `push`, and charges it to the limits. Returns whether to ask the
    /// others for receipts, of which the first must arrive within `timeout`.
    pub(crate) fn admit(
        &mut self,
        peers: &mut Vec<NodeId>,
        push: SentPush,
        timeout: Duration,
        now: Moment,
    ) -> bool {
        let capacity = MAX_WINDOW_BYTES.min(MAX_TOTAL_WINDOW_BYTES / peers.len().max(1));
        let allowance = self.uplink.poll_allowance(now);
        // Asking after a third of the window leaves time for the receipts, and for a second try.
        let receipt_interval = (capacity / 3).min(allowance / peers.len().max(1));
        peers.truncate(allowance.div_ceil(push.bytes));
        peers.retain(|&peer| self.windows.entry(peer).or_default().admit(push, capacity, now));
        let wants_receipts =
            !peers.is_empty() && self.uplink.on_push(push, receipt_interval, now + timeout, now);
        let datagram_count =
            u32::try_from(peers.len() * (1 + usize::from(wants_receipts))).unwrap_or(u32::MAX);
        self.spent_until =
            self.spent_until.max(now) + self.time_per_datagram.unwrap_or_default() * datagram_count;
        wants_receipts
    }

    /// Records that `peer` has the local node's writes up to `version`.
    pub(crate) fn on_receipt(&mut self, peer: NodeId, version: Version) {
        let Some(window) = self.windows.get_mut(&peer) else { return };
        while let Some(push) = window.pushes.front().filter(|push| push.through <= version) {
            window.total_bytes -= push.bytes;
            window.pushes.pop_front();
        }
    }
}
