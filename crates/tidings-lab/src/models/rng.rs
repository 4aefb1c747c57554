//! A fast random number generator for the lab's models that gives the same results on every machine.
//!
//! The protocol uses ChaCha so that attackers cannot predict its choices. A model has no attackers, and a
//! model of a million nodes draws a hundred million numbers, so models use the faster xoshiro256** (Blackman
//! and Vigna 2018), seeded by SplitMix64.

/// A reproducible random number generator (xoshiro256**).
#[derive(Debug, Clone)]
pub(crate) struct LabRng([u64; 4]);

/// A probability in fixed-point form, in units of 2^-64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Probability(u64);

impl LabRng {
    /// Creates the generator for run `run_index` of the measurement named `label`.
    ///
    /// The label is hashed into the state, so changing a measurement's label changes its results.
    pub(crate) fn new(seed: u64, label: &str, run_index: u64) -> Self {
        let mut state = splitmix64_mix(seed.wrapping_add(SPLITMIX64_INCREMENT));
        for word in label.bytes().map(u64::from).chain([run_index]) {
            state = splitmix64_mix((state ^ word).wrapping_add(SPLITMIX64_INCREMENT));
        }
        Self([(); 4].map(|()| {
            state = state.wrapping_add(SPLITMIX64_INCREMENT);
            splitmix64_mix(state)
        }))
    }

    /// Returns 64 random bits.
    pub(crate) fn next_u64(&mut self) -> u64 {
        let [s0, s1, s2, s3] = &mut self.0;
        let output = s1.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = *s1 << 17;
        *s2 ^= *s0;
        *s3 ^= *s1;
        *s1 ^= *s2;
        *s0 ^= *s3;
        *s2 ^= shifted;
        *s3 = s3.rotate_left(45);
        output
    }

    /// Returns a uniformly distributed number in `0..bound`.
    ///
    /// # Panics
    /// Panics if `bound` is zero.
    pub(crate) fn gen_below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "no number is below zero");
        let bound = bound as u64;
        loop {
            let product = u128::from(self.next_u64()) * u128::from(bound);
            #[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
            let low_bits = product as u64;
            // Rejecting some products removes the modulo bias. The first test skips the slow division in
            // almost all cases.
            if low_bits >= bound || low_bits >= bound.wrapping_neg() % bound {
                return usize::try_from(product >> 64).expect("below a usize");
            }
        }
    }

    /// Returns a uniformly distributed index in `0..count` other than `excluded`, for example to pick a
    /// node's peer.
    pub(crate) fn gen_index_excluding(&mut self, excluded: usize, count: usize) -> usize {
        let other = self.gen_below(count - 1);
        other + usize::from(other >= excluded)
    }

    /// Returns `true` with the given probability. A probability of zero consumes no random number.
    pub(crate) fn gen_bool(&mut self, probability: Probability) -> bool {
        probability.0 > 0 && self.next_u64() < probability.0
    }

    /// Returns a uniformly distributed number in `[0, 1)`.
    pub(crate) fn gen_unit_f64(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns an approximately standard normal number, at most six standard deviations from zero.
    ///
    /// The result is the sum of twelve uniform numbers minus six, because that needs no platform-dependent
    /// maths functions.
    pub(crate) fn gen_standard_normal(&mut self) -> f64 {
        (0..12).map(|_| self.gen_unit_f64()).sum::<f64>() - 6.0
    }

    /// Shuffles `items` uniformly (Fisher-Yates).
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in (1..items.len()).rev() {
            items.swap(index, self.gen_below(index + 1));
        }
    }
}

impl Probability {
    /// Converts a fraction in `[0, 1)` to a probability.
    pub(crate) fn from_fraction(fraction: f64) -> Self {
        // This is exact down to 2^-64, because multiplying by a power of two does not round.
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share is from 0 to 1")]
        Self((fraction * 18_446_744_073_709_551_616.0) as u64)
    }
}

/// The constant that SplitMix64 adds to its state at each step.
const SPLITMIX64_INCREMENT: u64 = 0x9E37_79B9_7F4A_7C15;

/// Scrambles the bits of `word` with SplitMix64's output function.
fn splitmix64_mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_label_and_run_index_determine_the_random_sequence() {
        let first_outputs = |seed, label, run_index| {
            let mut rng = LabRng::new(seed, label, run_index);
            [(); 4].map(|()| rng.next_u64())
        };
        assert_eq!(first_outputs(1, "a", 0), first_outputs(1, "a", 0));
        let streams = [
            first_outputs(1, "a", 0),
            first_outputs(2, "a", 0),
            first_outputs(1, "b", 0),
            first_outputs(1, "a", 1),
            first_outputs(1, "aa", 0),
        ];
        for (index, stream) in streams.iter().enumerate() {
            assert!(streams[..index].iter().all(|other| other != stream));
        }
    }

    #[test]
    fn gen_index_excluding_is_uniform_over_the_other_indices() {
        let mut rng = LabRng::new(1, "others", 0);
        let mut draw_counts = [0; 7];
        for _ in 0..60_000 {
            draw_counts[rng.gen_index_excluding(3, 7)] += 1;
        }
        assert_eq!(draw_counts[3], 0);
        for (index, &count) in draw_counts.iter().enumerate().filter(|&(index, _)| index != 3) {
            assert!((9_600..10_400).contains(&count), "{index} was drawn {count} times");
        }
    }

    #[test]
    fn bool_and_normal_draws_match_their_distributions() {
        let mut rng = LabRng::new(1, "odds", 0);
        let mut count_hits =
            |fraction| (0..100_000).filter(|_| rng.gen_bool(Probability::from_fraction(fraction))).count();
        assert_eq!(count_hits(0.0), 0);
        assert!((24_400..25_600).contains(&count_hits(0.25)));
        let samples: Vec<f64> = (0..100_000).map(|_| rng.gen_standard_normal()).collect();
        let mean = samples.iter().sum::<f64>() / 1e5;
        let variance = samples.iter().map(|x| x * x).sum::<f64>() / 1e5;
        assert!(mean.abs() < 0.02 && (variance - 1.0).abs() < 0.02, "{mean} {variance}");
    }
}
