//! The competition between the peers that fetch one owner's state from this node.
//!
//! A node cannot tell a slow uplink from slow receivers without serving more of them. It begins with one place,
//! adds more as long as that does not slow the fastest upload down, and otherwise goes back.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{MAX_PEERS, MAX_WAIT, MIN_WAIT, Speed};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::transfer_section::FetchId;

/// The time over which speeds are measured.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which no place is added after uploads have slowed each other down. It grows each time that this
/// happens again, up to twice as long while an untried peer is waiting, and otherwise six times.
const GROWTH_PAUSE: Duration = Duration::from_secs(2);
/// The share of its recent speed below which the fastest upload counts as slowed down by the others.
const MIN_SPEED_SHARE: f64 = 0.8;
/// How many times as fast as the fastest one all uploads must be to show that the receivers are the bottleneck.
const MIN_SPEEDUP: f64 = 1.6;
/// The time for which a place is reserved for a fetch that has not reported yet.
const RESERVATION_TIME: Duration = Duration::from_millis(1_500);
/// The time without a report after which a peer loses its place.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// The wait for each peer that is waiting, so that together they ask four times a second.
const WAIT_PER_PEER: Duration = Duration::from_millis(250);
/// How much a peer may receive beyond what it lacked before its turn ends. A busy owner's stream never ends
/// by itself.
const EXTRA_BYTES_PER_TURN: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Places {
    uploads: BTreeMap<NodeId, Upload>,
    /// The peers that were told to wait.
    waiting: BTreeMap<NodeId, WaitingPeer>,
    place_count: usize,
    reviewed_at: Moment,
    shrunk_at: Option<Moment>,
    shrink_count: u32,
}

#[derive(Debug)]
struct WaitingPeer {
    speed: Speed,
    since: Moment,
    /// When the peer is forgotten unless it has asked again.
    expires_at: Moment,
}

#[derive(Debug)]
struct Upload {
    fetch: FetchId,
    state: UploadState,
    /// When the peer last reported, or started the fetch.
    heard_at: Moment,
    /// The most that the peer has lacked during its turn.
    size: usize,
    /// The bytes in the fetch's last report.
    reported_bytes: usize,
    /// The bytes that have arrived during the turn, which goes on if the peer has to reconnect.
    turn_bytes: usize,
    /// The time and the `turn_bytes` from which the next review measures.
    mark: (Moment, usize),
    /// The speed that the peer has recently shown, in bytes per second.
    peak_rate: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadState {
    /// The fetch has not reported yet.
    Starting,
    Placed,
    /// The fetch has to end, and is told so whenever it reports.
    Dismissed,
}

impl Upload {
    /// Returns the bytes per second since the last call.
    fn take_rate(&mut self, now: Moment) -> f64 {
        let end = self.heard_at.max(now - REVIEW_INTERVAL / 2);
        let (start, start_bytes) = std::mem::replace(&mut self.mark, (end, self.turn_bytes));
        (self.turn_bytes - start_bytes) as f64 / end.since(start).max(REVIEW_INTERVAL / 4).as_secs_f64()
    }

    /// Estimates the seconds until the peer's turn ends. A peer whose turn is over ranks last.
    fn seconds_left(&self) -> f64 {
        let bytes_left = self.size.saturating_add(EXTRA_BYTES_PER_TURN).checked_sub(self.turn_bytes);
        bytes_left.map_or(f64::INFINITY, |bytes| bytes as f64 / self.peak_rate.max(1.0))
    }
}

impl Places {
    pub(super) fn is_empty(&self) -> bool {
        self.uploads.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn knows(&self, peer: NodeId) -> bool {
        self.uploads.contains_key(&peer) || self.waiting.contains_key(&peer)
    }

    pub(super) fn serves(&self, peer: NodeId, fetch: FetchId) -> bool {
        self.uploads.get(&peer).is_some_and(|upload| upload.fetch == fetch)
    }

    pub(super) fn is_starting(&self, peer: NodeId) -> bool {
        self.uploads.get(&peer).is_some_and(|upload| upload.state == UploadState::Starting)
    }

    pub(super) fn remove(&mut self, peer: NodeId) {
        self.uploads.remove(&peer);
    }

    /// Returns how long `peer` has to wait, or `None` if it is served.
    pub(super) fn admit(
        &mut self,
        peer: NodeId,
        fetch: FetchId,
        speed: Speed,
        size: usize,
        now: Moment,
    ) -> Option<Duration> {
        self.review(now);
        if let Some(upload) = self.uploads.get_mut(&peer)
            && (upload.fetch == fetch || upload.state == UploadState::Placed)
        {
            upload.size = upload.size.max(size);
            if std::mem::replace(&mut upload.fetch, fetch) != fetch {
                upload.reported_bytes = 0;
            }
            return (upload.state == UploadState::Dismissed).then(|| self.postpone(peer, speed, now));
        }
        self.uploads.remove(&peer);
        if self.uploads.len() >= MAX_PEERS || !self.has_place_for(peer, speed, now) {
            return Some(self.postpone(peer, speed, now));
        }
        self.waiting.remove(&peer);
        let upload = Upload {
            fetch,
            state: UploadState::Starting,
            heard_at: now,
            size,
            reported_bytes: 0,
            turn_bytes: 0,
            mark: (now, 0),
            peak_rate: 0.0,
        };
        self.uploads.insert(peer, upload);
        None
    }

    /// Records that `peer` has received `bytes` so far. Returns how long it has to wait, if it has no place.
    pub(super) fn on_progress(&mut self, peer: NodeId, bytes: usize, now: Moment) -> Option<Duration> {
        let placed_count = self.placed_count();
        if placed_count == 0 {
            self.place_count = 1;
            self.reviewed_at = now;
        }
        let upload = self.uploads.get_mut(&peer)?;
        upload.heard_at = now;
        upload.turn_bytes = upload.turn_bytes.saturating_add(bytes.saturating_sub(upload.reported_bytes));
        upload.reported_bytes = upload.reported_bytes.max(bytes);
        if upload.state == UploadState::Starting && placed_count < self.place_count {
            upload.state = UploadState::Placed;
            upload.turn_bytes = 0;
            upload.mark = (now, 0);
            // The newcomer needs some time before it can be compared.
            self.reviewed_at = self.reviewed_at.max(now - REVIEW_INTERVAL / 4);
        } else if upload.state == UploadState::Starting {
            upload.state = UploadState::Dismissed;
        }
        self.review(now);
        let is_dismissed = self.uploads.get(&peer)?.state == UploadState::Dismissed;
        is_dismissed.then(|| self.postpone(peer, Speed::Slow, now))
    }

    pub(super) fn expire(&mut self, now: Moment) {
        self.uploads.retain(|_, upload| {
            let timeout = if upload.state == UploadState::Placed { SILENCE_TIMEOUT } else { MAX_WAIT };
            now.since(upload.heard_at) < timeout
        });
        self.waiting.retain(|_, waiting| waiting.expires_at > now);
    }

    fn placed_count(&self) -> usize {
        self.uploads.values().filter(|upload| upload.state == UploadState::Placed).count()
    }

    fn is_untried_peer_waiting(&self) -> bool {
        self.waiting.values().any(|waiting| waiting.speed == Speed::Unknown)
    }

    fn has_place_for(&self, peer: NodeId, speed: Speed, now: Moment) -> bool {
        let placed_count = self.placed_count();
        let is_reserved = |upload: &&Upload| {
            upload.state == UploadState::Starting && now.since(upload.heard_at) < RESERVATION_TIME
        };
        let mut taken_count = placed_count + self.uploads.values().filter(is_reserved).count();
        if speed == Speed::Slow && placed_count > 0 {
            // A place is kept for untried peers, which may be fast, and for those that have waited longer.
            let since = self.waiting.get(&peer).map_or(now, |waiting| waiting.since);
            let goes_first = |other: &WaitingPeer| other.speed == Speed::Unknown || other.since < since;
            taken_count += usize::from(self.waiting.values().any(goes_first));
        }
        // Until some peer has had to wait, nothing suggests that the uplink is slow.
        let is_contended = !self.waiting.is_empty()
            || self.uploads.values().any(|upload| upload.state == UploadState::Dismissed);
        speed == Speed::Fast || !is_contended || taken_count < self.place_count.max(1)
    }

    fn postpone(&mut self, peer: NodeId, speed: Speed, now: Moment) -> Duration {
        let since = self.waiting.remove(&peer).map_or(now, |waiting| waiting.since);
        let peer_count = u32::try_from(self.waiting.len() + 1).unwrap_or(u32::MAX);
        let delay = (WAIT_PER_PEER * peer_count).clamp(MIN_WAIT, MAX_WAIT);
        if self.waiting.len() < MAX_PEERS {
            self.waiting
                .insert(peer, WaitingPeer { speed, since, expires_at: now + delay + RESERVATION_TIME });
        }
        delay
    }

    /// Measures the uploads and adjusts the number of places, if that is due.
    fn review(&mut self, now: Moment) {
        if now.since(self.reviewed_at) < REVIEW_INTERVAL {
            return;
        }
        self.reviewed_at = now;
        self.expire(now);
        let pause = GROWTH_PAUSE * self.shrink_count.min(if self.is_untried_peer_waiting() { 2 } else { 6 });
        // Fetches without a place take bandwidth too, and would make the others seem slower than they are.
        let is_undisturbed = self.uploads.values().all(|upload| {
            upload.state == UploadState::Placed || now.since(upload.heard_at) > REVIEW_INTERVAL
        });
        let mut placed: Vec<_> =
            self.uploads.values_mut().filter(|upload| upload.state == UploadState::Placed).collect();
        let mut total_rate = 0.0;
        let mut best_rate = 0.0;
        let mut best_peak_rate = 0.0;
        for upload in &mut placed {
            let rate = upload.take_rate(now);
            total_rate += rate;
            best_rate = rate.max(best_rate);
            best_peak_rate = upload.peak_rate.max(best_peak_rate);
            upload.peak_rate = rate.max((7.0 * upload.peak_rate + rate) / 8.0);
        }
        if placed.len() < 2 || best_rate >= MIN_SPEED_SHARE * best_peak_rate {
            let may_grow = self.shrunk_at.is_none_or(|at| now.since(at) >= pause);
            if may_grow && total_rate > MIN_SPEEDUP * best_peak_rate.max(best_rate) {
                self.place_count = placed.len() * placed.len();
            } else if may_grow && is_undisturbed {
                self.place_count = placed.len() + 1;
            }
            return;
        }
        // Keep the most promising peers, one fewer than the uplink seems to serve at full speed. The peak may
        // itself have been measured on a shared link, which only serving fewer can reveal.
        placed.sort_by(|first, second| first.seconds_left().total_cmp(&second.seconds_left()));
        self.place_count = 0;
        self.shrunk_at = Some(now);
        self.shrink_count = self.shrink_count.saturating_add(1);
        for upload in placed {
            total_rate -= best_peak_rate;
            if self.place_count == 0 || total_rate >= best_peak_rate {
                self.place_count += 1;
            } else {
                upload.state = UploadState::Dismissed;
            }
        }
    }
}
