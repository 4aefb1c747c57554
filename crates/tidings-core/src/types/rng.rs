//! The core's only source of randomness: a ChaCha stream, seeded by the caller.
//!
//! ChaCha is used instead of a faster generator, so that a node that observes this node's choices cannot
//! predict its next gossip partner. All draws use 64-bit words, so that a run is the same on 32-bit and
//! 64-bit machines.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

/// A deterministic random number generator. The same seed always produces the same sequence.
#[derive(Debug, Clone)]
pub struct Rng(ChaCha8Rng);

impl Rng {
    /// Creates a generator from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a uniformly random number in `0..bound`. Uses Lemire's multiplication method with rejection,
    /// so there is no bias.
    ///
    /// # Panics
    /// Panics if `bound` is zero.
    pub fn random_below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "no number is below zero");
        let bound = bound as u64;
        let rejection_threshold = bound.wrapping_neg() % bound;
        loop {
            let product = u128::from(self.next_u64()) * u128::from(bound);
            let high = (product >> 64) as u64;
            let low = product & u128::from(u64::MAX);
            if low >= u128::from(rejection_threshold) {
                return usize::try_from(high).expect("below a usize");
            }
        }
    }

    /// Returns true with probability `part / whole`, and always if `part >= whole`.
    pub fn random_ratio(&mut self, part: usize, whole: usize) -> bool {
        part >= whole || self.random_below(whole) < part
    }

    /// Returns a random duration shorter than `duration`, in steps of one thousandth of it.
    pub(crate) fn random_fraction_of(&mut self, duration: Duration) -> Duration {
        duration * u32::try_from(self.random_below(1_000)).expect("below a thousand") / 1_000
    }

    /// Returns a uniformly random element of `items`, or `None` if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { items.get(self.random_below(items.len())) }
    }

    /// Shuffles `items` so that every order is equally likely.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last_index in (1..items.len()).rev() {
            items.swap(last_index, self.random_below(last_index + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A biased choice of peers would neglect some of them. This is a chi-squared test over 80,000 draws,
    /// with p = 0.001.
    #[test]
    fn every_item_is_picked_equally_often() {
        const CHI_SQUARED_CRITICAL_VALUES: [f64; 9] =
            [0.0, 0.0, 10.83, 13.82, 16.27, 18.47, 20.52, 22.46, 24.32];
        for (item_count, critical_value) in CHI_SQUARED_CRITICAL_VALUES.iter().enumerate().skip(2) {
            let mut rng = Rng::new(item_count as u64);
            let mut pick_counts = vec![0_u32; item_count];
            for _ in 0..80_000 {
                pick_counts[rng.random_below(item_count)] += 1;
            }
            let expected = 80_000.0 / item_count as f64;
            let deviation = |&count| f64::from(count) - expected;
            let chi_squared: f64 =
                pick_counts.iter().map(|count| deviation(count) * deviation(count) / expected).sum();
            assert!(
                chi_squared < *critical_value,
                "n = {item_count}: chi squared {chi_squared:.1} of {pick_counts:?}"
            );
        }
    }

    #[test]
    fn same_seed_produces_the_same_sequence() {
        let first_words = |seed| {
            let mut rng = Rng::new(seed);
            (0..8).map(|_| rng.next_u64()).collect::<Vec<_>>()
        };
        assert_eq!(first_words(7), first_words(7));
        assert_ne!(first_words(7), first_words(8));
    }
}
