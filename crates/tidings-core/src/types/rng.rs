//! The core's only source of chance: a ChaCha stream from the seed that was handed in.
//!
//! It is ChaCha rather than something faster, so that no node that sees this one's choices can foretell its next
//! partner. All draws are made from 64-bit words, so that 32-bit machines see the same run as others.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

/// A reproducible stream of random choices.
#[derive(Debug, Clone)]
pub struct Rng(ChaCha8Rng);

impl Rng {
    /// The stream of `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Sixty-four random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `bound`, each equally likely: Lemire's multiplication with rejection, so exactly uniform.
    ///
    /// # Panics
    /// If `bound` is zero: there is no such number.
    pub fn random_below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "no number is below zero");
        let bound = bound as u64;
        let unfair = bound.wrapping_neg() % bound;
        loop {
            let product = u128::from(self.next_u64()) * u128::from(bound);
            let high = (product >> 64) as u64;
            let low = product & u128::from(u64::MAX);
            if low >= u128::from(unfair) {
                return usize::try_from(high).expect("below a usize");
            }
        }
    }

    /// True `part` times out of `whole`; always if `part >= whole`.
    pub fn random_ratio(&mut self, part: usize, whole: usize) -> bool {
        part >= whole || self.random_below(whole) < part
    }

    /// A random part of `span`.
    pub(crate) fn random_fraction_of(&mut self, span: Duration) -> Duration {
        span * u32::try_from(self.random_below(1_000)).expect("below a thousand") / 1_000
    }

    /// One of `items`, each equally likely; `None` if there are none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { items.get(self.random_below(items.len())) }
    }

    /// Puts `items` in random order, each order equally likely.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.random_below(last + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R45: a pick that favours some peers misses others. Chi-squared over 80,000 draws, p = 0.001.
    #[test]
    fn r45_every_item_is_picked_equally_often() {
        const CRITICAL: [f64; 9] = [0.0, 0.0, 10.83, 13.82, 16.27, 18.47, 20.52, 22.46, 24.32];
        for (n, critical) in CRITICAL.iter().enumerate().skip(2) {
            let mut rng = Rng::new(n as u64);
            let mut seen = vec![0_u32; n];
            for _ in 0..80_000 {
                seen[rng.random_below(n)] += 1;
            }
            let expected = 80_000.0 / n as f64;
            let off = |&s| f64::from(s) - expected;
            let chi: f64 = seen.iter().map(|s| off(s) * off(s) / expected).sum();
            assert!(chi < *critical, "n = {n}: chi squared {chi:.1} of {seen:?}");
        }
    }

    #[test]
    fn one_seed_gives_one_stream() {
        let words = |seed| {
            (0..8)
                .map({
                    let mut rng = Rng::new(seed);
                    move |_| rng.next_u64()
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(words(7), words(7));
        assert_ne!(words(7), words(8));
    }
}
