//! Simulated packet loss, for tests and demonstrations.
//!
//! The fault injector asks [`PacketLossSimulator`] about each outgoing datagram. The choices are random, but
//! reproducible from a seed.

use tidings_core::{ConfigError, Rng};

/// Decides at random which outgoing datagrams to drop.
#[derive(Debug)]
pub(crate) struct PacketLossSimulator {
    /// The average number of datagrams dropped per million.
    loss_per_million: usize,
    rng: Rng,
}

/// The maximum loss rate. With more loss, nodes would take too long to discover each other.
const MAX_LOSS_RATE: f64 = 0.9;

/// The denominator of `loss_per_million`.
const MILLION: usize = 1_000_000;

impl PacketLossSimulator {
    /// Creates a simulator that drops the fraction `loss_rate` of all datagrams. `rng_seed` determines
    /// which ones.
    ///
    /// # Errors
    /// The loss rate is not between 0 and 0.9.
    pub(crate) fn new(loss_rate: f64, rng_seed: u64) -> Result<Self, ConfigError> {
        if !(0.0..=MAX_LOSS_RATE).contains(&loss_rate) {
            return Err(ConfigError::Range {
                what: "the fraction of datagrams to drop",
                given: loss_rate.to_string(),
                least: "0".to_owned(),
                most: MAX_LOSS_RATE.to_string(),
            });
        }
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // The product is between 0 and a million.
        let loss_per_million = (loss_rate * 1e6) as usize;
        // Invert the seed, because the node's own random choices use the original.
        Ok(Self { loss_per_million, rng: Rng::new(!rng_seed) })
    }

    /// Returns whether to drop the next datagram.
    pub(crate) fn should_drop(&mut self) -> bool {
        self.loss_per_million > 0 && self.rng.random_ratio(self.loss_per_million, MILLION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_the_configured_fraction_reproducibly() {
        let drop_pattern = |loss_rate| {
            let mut loss = PacketLossSimulator::new(loss_rate, 7).expect("a share");
            (0..10_000).map(|_| loss.should_drop()).collect::<Vec<_>>()
        };
        let drop_count =
            |loss_rate| drop_pattern(loss_rate).into_iter().filter(|is_dropped| *is_dropped).count();
        assert_eq!(drop_count(0.0), 0);
        assert!((2_300..2_700).contains(&drop_count(0.25)), "{}", drop_count(0.25));
        assert!((8_800..9_200).contains(&drop_count(0.9)), "{}", drop_count(0.9));
        assert_eq!(drop_pattern(0.25), drop_pattern(0.25));
    }

    #[test]
    fn invalid_loss_rate_error_states_the_allowed_range() {
        for loss_rate in [-0.1, 0.91, 2.0, f64::NAN, f64::INFINITY] {
            assert!(PacketLossSimulator::new(loss_rate, 7).is_err(), "{loss_rate}");
        }
        assert_eq!(
            PacketLossSimulator::new(2.0, 7).unwrap_err().to_string(),
            "the fraction of datagrams to drop is 2, but must be between 0 and 0.9"
        );
    }
}
