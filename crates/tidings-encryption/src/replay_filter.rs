//! Replay protection: remembers which packet numbers were accepted from each sender's session.
//!
//! The purpose is the same as that of the anti-replay window in IPsec and DTLS. The window is a sorted list
//! instead of a bitmap, because one receiver sees only a sparse subset of a sender's packet numbers.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of packet numbers remembered per session, which is enough for the reordering on a busy
/// network. A packet is dropped if it arrives after a whole window of later packets.
const MAX_WINDOW_LEN: usize = 1_024;
/// The minimum size of a session's replay window, in packet numbers. It applies however many sessions there
/// are.
const MIN_WINDOW_LEN: usize = 32;
/// The total size of all sessions' replay windows, in packet numbers. With many sessions, each window shrinks
/// to an equal share of this total.
const TOTAL_WINDOW_CAPACITY: usize = 256 * MAX_WINDOW_LEN;

/// The replay windows of all senders from which this node has accepted messages, by session id.
#[derive(Debug, Default)]
pub(crate) struct ReplayFilter(BTreeMap<u64, ReplayWindow>);

/// The packet numbers accepted from one session. Every number up to `all_seen_up_to` counts as already seen.
/// The accepted numbers have gaps, because a sender uses one counter for all its peers.
#[derive(Debug, Default)]
struct ReplayWindow {
    all_seen_up_to: u64,
    /// The accepted packet numbers above `all_seen_up_to`, in ascending order.
    recent_packet_numbers: VecDeque<u64>,
}

impl ReplayFilter {
    /// Returns the number of sessions that have a replay window.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn has_session(&self, session_id: u64) -> bool {
        self.0.contains_key(&session_id)
    }

    /// Returns whether `packet_number` is certainly new for this session. A number that is older than the
    /// replay window counts as already seen.
    pub(crate) fn is_new(&self, session_id: u64, packet_number: u64) -> bool {
        let is_unseen = |window: &ReplayWindow| {
            packet_number > window.all_seen_up_to
                && window.recent_packet_numbers.binary_search(&packet_number).is_err()
        };
        self.0.get(&session_id).is_none_or(is_unseen)
    }

    /// Records that `packet_number` was accepted from this session, and evicts the oldest numbers if the
    /// window is full.
    pub(crate) fn record_packet(&mut self, session_id: u64, packet_number: u64) {
        let max_window_len =
            (TOTAL_WINDOW_CAPACITY / self.0.len().max(1)).clamp(MIN_WINDOW_LEN, MAX_WINDOW_LEN);
        let ReplayWindow { all_seen_up_to: seen_through, recent_packet_numbers: recent } =
            self.0.entry(session_id).or_default();
        let excess = (recent.len() + 1).saturating_sub(max_window_len);
        *seen_through = recent.drain(..excess).next_back().unwrap_or(*seen_through);
        if excess > 1 {
            recent.shrink_to(max_window_len);
        }
        if let Err(index) = recent.binary_search(&packet_number)
            && packet_number > *seen_through
        {
            recent.insert(index, packet_number);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_each_packet_number_once() {
        let mut filter = ReplayFilter::default();
        for packet_number in [5, 1, 9, 3] {
            assert!(filter.is_new(7, packet_number));
            filter.record_packet(7, packet_number);
            assert!(!filter.is_new(7, packet_number) && filter.is_new(8, packet_number));
        }
        assert!(filter.is_new(7, 4));
        // A thousand later packets overtake one packet, which can happen on a busy machine with several
        // receive queues.
        for packet_number in 1_000..2_000 {
            filter.record_packet(7, packet_number);
        }
        assert!(filter.is_new(7, 4) && !filter.is_new(7, 5) && filter.is_new(7, 999));
        for packet_number in 2_000..3_000 {
            filter.record_packet(7, packet_number);
        }
        assert!(
            (0..3_000).all(|packet_number| !filter.is_new(7, packet_number)),
            "numbers below the window count as seen"
        );
        assert!(filter.is_new(7, 3_000));
    }

    #[test]
    fn replay_windows_of_many_sessions_share_one_total_capacity() {
        let mut filter = ReplayFilter::default();
        for session_id in 0..2_048 {
            for packet_number in 1..1_100 {
                filter.record_packet(session_id, packet_number);
            }
        }
        let total_capacity = |filter: &ReplayFilter| {
            filter.0.values().map(|window| window.recent_packet_numbers.capacity()).sum::<usize>()
        };
        assert!(total_capacity(&filter) <= 4 * TOTAL_WINDOW_CAPACITY, "idle sessions keep their old windows");
        for session_id in 0..2_048 {
            filter.record_packet(session_id, 1_100);
        }
        assert!(
            total_capacity(&filter) <= TOTAL_WINDOW_CAPACITY
                && filter
                    .0
                    .values()
                    .all(|window| window.recent_packet_numbers.len() == TOTAL_WINDOW_CAPACITY / 2_048)
        );
    }
}
