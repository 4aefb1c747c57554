//! The numbers of the messages that each process sent and this node took.

use std::collections::{BTreeMap, VecDeque};

/// How many numbers of a process are kept: as many as a busy network may mix up, and fewer where many processes share
/// the room for [`TOTAL_WINDOW_CAPACITY`], but some in any case. A message that so many others overtook is dropped.
const MAX_WINDOW_LEN: usize = 1_024;
const MIN_WINDOW_LEN: usize = 32;
const TOTAL_WINDOW_CAPACITY: usize = 256 * MAX_WINDOW_LEN;

/// The processes from which this node took messages.
#[derive(Debug, Default)]
pub(crate) struct ReplayFilter(BTreeMap<u64, ReplayWindow>);

/// The numbers that were taken from one process. All up to `floor` count as taken. A process numbers what it sends to all
/// nodes, so that most numbers never come here.
#[derive(Debug, Default)]
struct ReplayWindow {
    seen_through: u64,
    /// Rising.
    recent_packet_numbers: VecDeque<u64>,
}

impl ReplayFilter {
    /// Of how many processes numbers are kept.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn has_session(&self, process: u64) -> bool {
        self.0.contains_key(&process)
    }

    /// Whether nothing with this `number` was taken from `process`.
    pub(crate) fn is_new(&self, process: u64, number: u64) -> bool {
        let is_new = |known: &ReplayWindow| {
            number > known.seen_through && known.recent_packet_numbers.binary_search(&number).is_err()
        };
        self.0.get(&process).is_none_or(is_new)
    }

    /// Notes that something with this `number` is taken from `process`.
    pub(crate) fn record_packet(&mut self, process: u64, number: u64) {
        let most = (TOTAL_WINDOW_CAPACITY / self.0.len().max(1)).clamp(MIN_WINDOW_LEN, MAX_WINDOW_LEN);
        let ReplayWindow { seen_through: floor, recent_packet_numbers: last } =
            self.0.entry(process).or_default();
        let over = (last.len() + 1).saturating_sub(most);
        *floor = last.drain(..over).next_back().unwrap_or(*floor);
        if over > 1 {
            last.shrink_to(most);
        }
        if let Err(place) = last.binary_search(&number)
            && number > *floor
        {
            last.insert(place, number);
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
    fn each_number_is_taken_once() {
        let mut seen = ReplayFilter::default();
        for number in [5, 1, 9, 3] {
            assert!(seen.is_new(7, number));
            seen.record_packet(7, number);
            assert!(!seen.is_new(7, number) && seen.is_new(8, number));
        }
        assert!(seen.is_new(7, 4));
        // A thousand later ones overtake a message, as they may on a busy machine with several queues.
        (1_000..2_000).for_each(|number| seen.record_packet(7, number));
        assert!(seen.is_new(7, 4) && !seen.is_new(7, 5) && seen.is_new(7, 999));
        (2_000..3_000).for_each(|number| seen.record_packet(7, number));
        assert!((0..3_000).all(|number| !seen.is_new(7, number)), "what is too old counts as taken");
        assert!(seen.is_new(7, 3_000));
    }

    #[test]
    fn many_processes_share_the_room() {
        let mut seen = ReplayFilter::default();
        for process in 0..2_048 {
            (1..1_100).for_each(|number| seen.record_packet(process, number));
        }
        let kept = |seen: &ReplayFilter| {
            seen.0.values().map(|known| known.recent_packet_numbers.capacity()).sum::<usize>()
        };
        assert!(kept(&seen) <= 4 * TOTAL_WINDOW_CAPACITY, "those that are silent keep what they had");
        (0..2_048).for_each(|process| seen.record_packet(process, 1_100));
        assert!(
            kept(&seen) <= TOTAL_WINDOW_CAPACITY
                && seen
                    .0
                    .values()
                    .all(|known| known.recent_packet_numbers.len() == TOTAL_WINDOW_CAPACITY / 2_048)
        );
    }
}
