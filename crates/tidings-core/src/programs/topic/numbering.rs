//! Relates a publisher's sequence numbers to its generations.
//!
//! Sequence numbers must keep rising across a restart without a disk, so each incarnation derives its first
//! number from its generation, which is its start time in milliseconds. Earlier releases start at the
//! generation itself (*legacy* numbers), and outrun the clock above 1,000 messages a second.

use crate::types::version::Generation;

/// How many messages a node can publish per millisecond without outrunning the clock.
const NUMBERS_PER_MILLISECOND: u64 = 1_000;
/// The offset that tells current numbers from legacy ones. Numbers still stay below 2^53 until the year 2223,
/// so JavaScript clients read them exactly.
const BASE_SEQ: u64 = 1_000_000_000_000_000;

/// Returns the lowest sequence number at which the incarnation `generation` starts a range.
pub(super) fn first_seq_of(generation: Generation) -> u64 {
    // An absurd clock must not push numbers beyond 2^62, where readers reject them.
    BASE_SEQ + generation.0.saturating_mul(NUMBERS_PER_MILLISECOND).min(1 << 61)
}

/// Returns the latest generation that can have started a range at `first_seq`.
pub(super) fn latest_generation_of(first_seq: u64) -> Generation {
    Generation(first_seq.checked_sub(BASE_SEQ).map_or(first_seq, |offset| offset / NUMBERS_PER_MILLISECOND))
}

/// Returns whether the range that starts at `first_seq` is later than the one at `previous_first_seq` despite
/// its lower numbers, because the publisher was downgraded to a release with legacy numbers.
pub(super) fn is_after_downgrade(first_seq: u64, previous_first_seq: u64) -> bool {
    first_seq < previous_first_seq
        && latest_generation_of(first_seq) > latest_generation_of(previous_first_seq)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_legacy_range_counts_as_a_downgrade() {
        let generation = Generation(1_800_000_000_000);
        let first_seq = first_seq_of(generation);
        assert!(first_seq < 1 << 53);
        assert_eq!(latest_generation_of(first_seq), generation);
        assert!(is_after_downgrade(generation.0 + 1, first_seq));
        assert!(!is_after_downgrade(generation.0 - 1, first_seq));
        assert!(!is_after_downgrade(first_seq - 5_000, first_seq));
    }
}
