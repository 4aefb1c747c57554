//! The random numbers of the models: fast, and the same on every machine.
//!
//! The protocol draws from ChaCha, so that no stranger can predict its choices. A model has no strangers, and one of a
//! million nodes draws a hundred million numbers. So models use a faster generator: xoshiro256** (Blackman and Vigna
//! 2018), seeded by SplitMix64.

/// A reproducible stream of random choices.
#[derive(Debug, Clone)]
pub(crate) struct LabRng([u64; 4]);

/// How likely something is, in units of 2^-64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Probability(u64);

impl LabRng {
    /// The stream of run `number` of the measurement `label`.
    pub(crate) fn new(seed: u64, label: &str, number: u64) -> Self {
        let mut state = splitmix64_mix(seed.wrapping_add(SPLITMIX64_INCREMENT));
        for word in label.bytes().map(u64::from).chain([number]) {
            state = splitmix64_mix((state ^ word).wrapping_add(SPLITMIX64_INCREMENT));
        }
        Self([(); 4].map(|()| {
            state = state.wrapping_add(SPLITMIX64_INCREMENT);
            splitmix64_mix(state)
        }))
    }

    /// Sixty-four random bits.
    pub(crate) fn next_u64(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.0;
        let word = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        word
    }

    /// A random number below `bound`. All are equally likely.
    ///
    /// # Panics
    /// If `bound` is zero: there is no such number.
    pub(crate) fn gen_below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "no number is below zero");
        let bound = bound as u64;
        loop {
            let product = u128::from(self.next_u64()) * u128::from(bound);
            #[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
            let low = product as u64;
            // The slow division is needed only for the few products where it could matter.
            if low >= bound || low >= bound.wrapping_neg() % bound {
                return usize::try_from(product >> 64).expect("below a usize");
            }
        }
    }

    /// A random number below `count` other than `me`. All are equally likely.
    pub(crate) fn gen_index_excluding(&mut self, me: usize, count: usize) -> usize {
        let other = self.gen_below(count - 1);
        other + usize::from(other >= me)
    }

    /// Whether something with these odds happens.
    pub(crate) fn gen_bool(&mut self, odds: Probability) -> bool {
        odds.0 > 0 && self.next_u64() < odds.0
    }

    /// A random number from 0 to 1, without 1.
    pub(crate) fn gen_unit_f64(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// A random number of the normal distribution, up to six deviations from the mean. It is the sum of twelve uniform
    /// numbers, less six, so that it is the same on every machine.
    pub(crate) fn gen_standard_normal(&mut self) -> f64 {
        (0..12).map(|_| self.gen_unit_f64()).sum::<f64>() - 6.0
    }

    /// Puts `items` in random order. All orders are equally likely.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.gen_below(last + 1));
        }
    }
}

impl Probability {
    /// The odds of a share from 0 to below 1.
    pub(crate) fn from_fraction(share: f64) -> Self {
        // Exact down to 2^-64, since a multiplication by a power of two does not round.
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share is from 0 to 1")]
        Self((share * 18_446_744_073_709_551_616.0) as u64)
    }
}

/// The step of SplitMix64.
const SPLITMIX64_INCREMENT: u64 = 0x9E37_79B9_7F4A_7C15;

/// The scrambler of SplitMix64.
fn splitmix64_mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_differ_by_seed_label_and_number_and_by_nothing_else() {
        let words = |seed, label, number| {
            let mut chance = LabRng::new(seed, label, number);
            [(); 4].map(|()| chance.next_u64())
        };
        assert_eq!(words(1, "a", 0), words(1, "a", 0));
        let all = [words(1, "a", 0), words(2, "a", 0), words(1, "b", 0), words(1, "a", 1), words(1, "aa", 0)];
        for (place, one) in all.iter().enumerate() {
            assert!(all[..place].iter().all(|other| other != one));
        }
    }

    #[test]
    fn every_other_is_drawn_equally_often() {
        let mut chance = LabRng::new(1, "others", 0);
        let mut seen = [0; 7];
        for _ in 0..60_000 {
            seen[chance.gen_index_excluding(3, 7)] += 1;
        }
        assert_eq!(seen[3], 0);
        for (place, &count) in seen.iter().enumerate().filter(|&(place, _)| place != 3) {
            assert!((9_600..10_400).contains(&count), "{place} was drawn {count} times");
        }
    }

    #[test]
    fn what_is_likely_happens_so_often() {
        let mut chance = LabRng::new(1, "odds", 0);
        let mut often =
            |share| (0..100_000).filter(|_| chance.gen_bool(Probability::from_fraction(share))).count();
        assert_eq!(often(0.0), 0);
        assert!((24_400..25_600).contains(&often(0.25)));
        let normal: Vec<f64> = (0..100_000).map(|_| chance.gen_standard_normal()).collect();
        let mean = normal.iter().sum::<f64>() / 1e5;
        let spread = normal.iter().map(|x| x * x).sum::<f64>() / 1e5;
        assert!(mean.abs() < 0.02 && (spread - 1.0).abs() < 0.02, "{mean} {spread}");
    }
}
