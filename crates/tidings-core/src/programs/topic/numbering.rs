//! Relates a publisher's sequence numbers to its generations.
//!
//! Sequence numbers must keep rising across a restart without a disk, so each incarnation derives its first
//! number from its generation, which is its start time in milliseconds. A saved position can also hold
//! *legacy* numbers, which start at the generation itself.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_sequence_number_leads_back_to_its_generation() {
        let generation = Generation(1_800_000_000_000);
        let first_seq = first_seq_of(generation);
        assert!(first_seq < 1 << 53);
        assert_eq!(latest_generation_of(first_seq), generation);
        assert_eq!(latest_generation_of(generation.0), generation);
    }
}
