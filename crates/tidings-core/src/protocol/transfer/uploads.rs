//! Decides how many peers a node serves at a time (docs/protocol/transfers.md, "Sharing an uplink").
//!
//! If twenty peers share a slow uplink, none has the data until all do. It is faster to serve one, from which
//! the others can fetch. Only fetches that last long enough to report their progress compete for [`Places`],
//! so nothing is limited on a fast network.

mod places;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use self::places::Places;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::transfer_section::{FetchId, Progress};

/// A peer that lacks at most this many bytes of an owner is always served.
pub(crate) const MAX_SMALL_UPLOAD_BYTES: usize = 8 << 10;
/// The shortest time for which a peer can be told to wait.
pub(crate) const MIN_WAIT: Duration = Duration::from_millis(500);
/// The longest time for which a peer can be told to wait.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(10);
/// The time between two reports of a fetch's progress. The first report waits twice as long, and for
/// [`SLOW_START_ROUND_TRIPS`].
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The round trips during which the speed of a new stream says little about its link.
const SLOW_START_ROUND_TRIPS: u32 = 8;
/// The maximum number of owners whose uploads are limited at a time.
const MAX_OWNERS: usize = 64;
/// The maximum number of peers whose speed is remembered.
const MAX_PEERS: usize = 1_024;
/// The time for which a fetch's last report is remembered.
const REPORT_LIFETIME: Duration = Duration::from_secs(60);

pub(crate) fn first_report_delay(round_trip_time: Duration) -> Duration {
    2 * REPORT_INTERVAL + SLOW_START_ROUND_TRIPS * round_trip_time
}

/// How a peer's last large fetch went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Speed {
    Unknown,
    /// The fetch ended before its first report. Such a peer does not share the bottleneck of slow ones.
    Fast,
    Slow,
}

/// The large fetches that this node is serving, by the owner whose state they carry.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    by_owner: BTreeMap<NodeId, Places>,
    speeds: BTreeMap<NodeId, Speed>,
    /// Reports count all bytes of a fetch, which can outlast its place, or go on with another owner.
    last_reports: BTreeMap<(NodeId, FetchId), Report>,
}

#[derive(Debug)]
struct Report {
    bytes: usize,
    received_at: Moment,
}

impl Uploads {
    /// Decides whether to send more of `owner` to `peer`, which lacks `missing_bytes` of it. Returns how long the
    /// peer has to wait, if at all.
    pub(crate) fn admit(
        &mut self,
        owner: NodeId,
        peer: NodeId,
        fetch: FetchId,
        missing_bytes: usize,
        now: Moment,
    ) -> Option<Duration> {
        let is_full = self.by_owner.len() >= MAX_OWNERS && !self.by_owner.contains_key(&owner);
        if missing_bytes <= MAX_SMALL_UPLOAD_BYTES || is_full {
            return None;
        }
        let speed = self.speeds.get(&peer).copied().unwrap_or(Speed::Unknown);
        let wait = self.by_owner.entry(owner).or_default().admit(peer, fetch, speed, missing_bytes, now);
        if wait.is_none() {
            // A fetch carries one owner after another.
            self.by_owner.retain(|&other, places| {
                if other != owner && places.serves(peer, fetch) {
                    places.remove(peer);
                }
                !places.is_empty()
            });
        }
        wait
    }

    /// Handles a report from `peer`. Returns how long the peer has to wait, if it has no place.
    pub(crate) fn on_progress(&mut self, peer: NodeId, progress: Progress, now: Moment) -> Option<Duration> {
        let new_bytes = self.record_report(peer, progress, now);
        let places = self.by_owner.values_mut().find(|places| places.serves(peer, progress.fetch))?;
        if self.speeds.len() >= MAX_PEERS {
            self.speeds.pop_first();
        }
        let is_fast = progress.is_complete && places.is_starting(peer);
        self.speeds.insert(peer, if is_fast { Speed::Fast } else { Speed::Slow });
        if progress.is_complete {
            places.remove(peer);
            return None;
        }
        places.on_progress(peer, new_bytes, now)
    }

    /// Returns the bytes that have arrived since the fetch's previous report, or zero if that cannot be tracked.
    fn record_report(&mut self, peer: NodeId, progress: Progress, now: Moment) -> usize {
        let key = (peer, progress.fetch);
        let earlier_bytes = self.last_reports.remove(&key).map_or(0, |report| report.bytes);
        if progress.is_complete || self.last_reports.len() >= MAX_PEERS {
            return 0;
        }
        // The count can fall, because a peer that restarts uses the same fetch ids again.
        self.last_reports.insert(key, Report { bytes: progress.bytes, received_at: now });
        progress.bytes.saturating_sub(earlier_bytes)
    }

    /// Returns whether `peer` is being served, or is waiting for its turn.
    pub(crate) fn knows(&self, peer: NodeId) -> bool {
        self.by_owner.values().any(|places| places.knows(peer))
    }

    /// Returns whether `peer` was told to wait for its turn to fetch `owner`.
    pub(crate) fn is_waiting(&self, owner: NodeId, peer: NodeId) -> bool {
        self.by_owner.get(&owner).is_some_and(|places| places.is_waiting(peer))
    }

    /// Returns whether some peer has to wait for its turn.
    pub(crate) fn has_waiting_peers(&self) -> bool {
        self.by_owner.values().any(|places| places.waiting_count() > 0)
    }

    pub(crate) fn expire(&mut self, now: Moment) {
        self.last_reports.retain(|_, report| now.since(report.received_at) < REPORT_LIFETIME);
        self.by_owner.retain(|_, places| {
            places.expire(now);
            !places.is_empty()
        });
    }
}
