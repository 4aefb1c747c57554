//! The competition between the peers that fetch one owner's state from this node.
//!
//! A node cannot tell a slow uplink from slow receivers without serving more of them. It begins with one place,
//! adds more as long as the total speed grows with them, and otherwise goes back.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{MAX_PEERS, MAX_WAIT, MIN_WAIT, Speed};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::transfer_section::FetchId;

/// The time over which speeds are measured.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which no place is added after uploads have slowed each other down. It grows each time that this
/// happens again, up to three times as long.
const GROWTH_PAUSE: Duration = Duration::from_secs(4);
/// The speed that each further upload must add, as a share of the fastest peer's, for the uplink not to count as
/// full. On a full uplink it adds nothing, whereas losses can cost a slow receiver half of its speed.
const MIN_GAIN: f64 = 0.4;
/// The same for the receivers to count as the bottleneck.
const CLEAR_GAIN: f64 = 0.6;
/// The share of the fastest peer's speed that one upload must keep to count as undisturbed.
const MIN_SPEED_SHARE: f64 = 0.75;
/// The share of the highest total speed that each review still believes, because an uplink can become slower.
const PEAK_TOTAL_DECAY: f64 = 0.95;
/// The share of their own peaks below which the uploads together show that the uplink has become slower.
const COLLAPSED_SHARE: f64 = 1.0 / 3.0;
/// The factor by which the total speed may rise between two reviews, and still count as steady.
const MAX_STEADY_RISE: f64 = 1.4;
/// How many times as fast as a single upload the refused fetches must have been, for all peers to get a trial.
const MIN_REFUSED_SPEEDUP: f64 = 2.0;
/// The bytes that they must have received. Even a slow uplink lets a short burst through.
const MIN_REFUSED_BYTES: usize = 64 << 10;
/// How many times as fast as all uploads together a new fetch must be to get a place of its own. It cannot be
/// sharing their bottleneck.
const MIN_OVERTAKING_SPEEDUP: f64 = 4.0;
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
    /// The highest speed of any peer since one was last served alone, in bytes per second. Uploads that began side
    /// by side never show how fast one of them could be.
    best_peak_rate: f64,
    /// The highest total speed that the uploads have recently sustained, in bytes per second.
    peak_total_rate: f64,
    /// The bytes that fetches have received before they were refused a place, since the last review.
    refused_bytes: usize,
    /// The highest total speed of such fetches since a place was last added, in bytes per second.
    refused_rate: f64,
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
    /// The bytes that have arrived during the turn, which goes on if the peer has to reconnect.
    turn_bytes: usize,
    /// The time and the `turn_bytes` from which the next review measures.
    mark: (Moment, usize),
    /// The bytes per second in the last review.
    last_rate: Option<f64>,
    /// The highest speed that the peer has recently sustained, in bytes per second.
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
    /// Returns the bytes per second since the last call, and updates the peak. The peak falls only while the
    /// upload `is_alone`, because otherwise the others may be what slows it down.
    fn take_rate(&mut self, is_alone: bool, now: Moment) -> f64 {
        let end = self.heard_at.max(now - REVIEW_INTERVAL / 4);
        let (start, start_bytes) = std::mem::replace(&mut self.mark, (end, self.turn_bytes));
        let rate =
            (self.turn_bytes - start_bytes) as f64 / end.since(start).max(REVIEW_INTERVAL / 2).as_secs_f64();
        // After a loss, TCP holds back seconds of data and then delivers it at once, which is no real peak.
        let sustained_rate = self.last_rate.replace(rate).map_or(rate, |last_rate| last_rate.min(rate));
        let peak_rate = if is_alone { (7.0 * self.peak_rate + rate) / 8.0 } else { self.peak_rate };
        self.peak_rate = peak_rate.max(sustained_rate);
        rate
    }

    /// Returns the bytes per second since the last review, or the peak if that is higher.
    fn best_rate(&self) -> f64 {
        let (start, start_bytes) = self.mark;
        let elapsed = self.heard_at.since(start).max(REVIEW_INTERVAL / 4);
        self.peak_rate.max((self.turn_bytes - start_bytes) as f64 / elapsed.as_secs_f64())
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
        self.uploads.contains_key(&peer) || self.is_waiting(peer)
    }

    pub(super) fn is_waiting(&self, peer: NodeId) -> bool {
        self.waiting.contains_key(&peer)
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
            upload.fetch = fetch;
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
            turn_bytes: 0,
            mark: (now, 0),
            last_rate: None,
            peak_rate: 0.0,
        };
        self.uploads.insert(peer, upload);
        None
    }

    /// Records that `peer` has received another `bytes`. Returns how long it has to wait, if it has no place.
    pub(super) fn on_progress(&mut self, peer: NodeId, bytes: usize, now: Moment) -> Option<Duration> {
        let placed_count = self.placed_count();
        if placed_count == 0 {
            self.place_count = 1;
            self.reviewed_at = now;
        }
        let placed = self.uploads.values().filter(|upload| upload.state == UploadState::Placed);
        let placed_rate: f64 = placed.map(Upload::best_rate).sum();
        let upload = self.uploads.get_mut(&peer)?;
        upload.heard_at = now;
        upload.turn_bytes = upload.turn_bytes.saturating_add(bytes);
        let overtakes =
            bytes >= MIN_REFUSED_BYTES && upload.best_rate() > MIN_OVERTAKING_SPEEDUP * placed_rate;
        if upload.state == UploadState::Starting && (placed_count < self.place_count || overtakes) {
            upload.state = UploadState::Placed;
            // The newcomer needs some time before it can be compared.
            self.reviewed_at = self.reviewed_at.max(now - REVIEW_INTERVAL / 2);
        } else if upload.state == UploadState::Starting {
            upload.state = UploadState::Dismissed;
            self.refused_bytes = self.refused_bytes.saturating_add(bytes);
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
        let pause = GROWTH_PAUSE * self.shrink_count.min(3);
        let refused_bytes = std::mem::take(&mut self.refused_bytes);
        if refused_bytes >= MIN_REFUSED_BYTES {
            self.refused_rate = self.refused_rate.max(refused_bytes as f64 / REVIEW_INTERVAL.as_secs_f64());
        }
        let mut placed: Vec<_> =
            self.uploads.values_mut().filter(|upload| upload.state == UploadState::Placed).collect();
        let is_alone = placed.len() == 1;
        let has_newcomer = placed.iter().any(|upload| upload.last_rate.is_none());
        let earlier_total_rate: f64 = placed.iter().filter_map(|upload| upload.last_rate).sum();
        let mut total_rate: f64 = placed.iter_mut().map(|upload| upload.take_rate(is_alone, now)).sum();
        // A peak lags one period behind, which would make an upload that is still speeding up look slow.
        let mean_rate = total_rate / placed.len().max(1) as f64;
        let min_peak_rate = if is_alone { mean_rate } else { mean_rate.max(self.best_peak_rate) };
        let best_peak_rate = placed.iter().map(|upload| upload.peak_rate).fold(min_peak_rate, f64::max);
        self.best_peak_rate = best_peak_rate;
        let further_count = placed.len().saturating_sub(1) as f64;
        let reaches = |gain: f64| total_rate >= best_peak_rate * (1.0 + gain * further_count);
        // A full uplink slows its fastest upload first. While that keeps its speed, the others run at their own.
        let full_rate = Some(MIN_SPEED_SHARE * best_peak_rate);
        let has_full_rate = placed.iter().any(|upload| upload.last_rate >= full_rate);
        // Nor is an uplink full that has just carried much more, for example before its fastest peer finished.
        self.peak_total_rate =
            (PEAK_TOTAL_DECAY * self.peak_total_rate).max(total_rate.min(earlier_total_rate));
        if total_rate < COLLAPSED_SHARE * placed.iter().map(|upload| upload.peak_rate).sum::<f64>() {
            self.peak_total_rate = 0.0;
        }
        let has_spare_rate = total_rate < MIN_SPEED_SHARE * self.peak_total_rate;
        let are_receivers_slow = (has_full_rate || has_spare_rate)
            && total_rate.max(self.peak_total_rate) >= best_peak_rate * (1.0 + CLEAR_GAIN);
        if are_receivers_slow {
            self.best_peak_rate = 0.0;
        }
        if placed.len() < 2 || reaches(MIN_GAIN) || are_receivers_slow {
            let may_grow = self.shrunk_at.is_none_or(|at| now.since(at) >= pause);
            // The next trial is judged by this speed, which refused fetches would lower and a burst would raise.
            let is_steady =
                refused_bytes == 0 && (!is_alone || total_rate <= MAX_STEADY_RISE * earlier_total_rate);
            if may_grow && placed.len() > 1 && (reaches(CLEAR_GAIN) || are_receivers_slow) {
                self.place_count = placed.len() * placed.len();
            } else if may_grow && is_steady {
                let refused_rate = std::mem::take(&mut self.refused_rate);
                let is_uplink_fast = is_alone && refused_rate > MIN_REFUSED_SPEEDUP * best_peak_rate;
                self.place_count = if is_uplink_fast { MAX_PEERS } else { placed.len() + 1 };
            }
            return;
        }
        // A new stream often stalls after its first losses, which does no harm while another runs at full speed.
        if has_newcomer && has_full_rate {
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
