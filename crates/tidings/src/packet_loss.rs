//! Loss of datagrams on purpose, for tests and demonstrations.

use tidings_core::{ConfigError, Rng};

/// Chooses the datagrams that are lost.
#[derive(Debug)]
pub(crate) struct PacketLoss {
    /// How many out of [`MILLION`] datagrams are lost.
    loss_per_million: usize,
    rng: Rng,
}

/// The largest share. With more loss, it takes too long until the nodes of a cluster know each other.
const MAX_LOSS_RATE: f64 = 0.9;

/// The number of parts in which a share is counted.
const MILLION: usize = 1_000_000;

impl PacketLoss {
    /// Loses `share` of all datagrams. The seed decides which ones.
    ///
    /// # Errors
    /// The share is not from 0 to 0.9.
    pub(crate) fn new(share: f64, rng_seed: u64) -> Result<Self, ConfigError> {
        if !(0.0..=MAX_LOSS_RATE).contains(&share) {
            return Err(ConfigError::Range {
                what: "the share of datagrams to lose",
                given: share.to_string(),
                least: "0".to_owned(),
                most: MAX_LOSS_RATE.to_string(),
            });
        }
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // It is between 0 and WHOLE.
        let part = (share * 1e6) as usize;
        // This is not the seed itself, since the node's own choices follow from that.
        Ok(Self { loss_per_million: part, rng: Rng::new(!rng_seed) })
    }

    /// Whether the next datagram is lost.
    pub(crate) fn should_drop(&mut self) -> bool {
        self.loss_per_million > 0 && self.rng.random_ratio(self.loss_per_million, MILLION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_is_lost_and_a_seed_repeats_which() {
        let lost = |share| {
            let mut loss = PacketLoss::new(share, 7).expect("a share");
            (0..10_000).map(|_| loss.should_drop()).collect::<Vec<_>>()
        };
        let count = |share| lost(share).into_iter().filter(|lost| *lost).count();
        assert_eq!(count(0.0), 0);
        assert!((2_300..2_700).contains(&count(0.25)), "{}", count(0.25));
        assert!((8_800..9_200).contains(&count(0.9)), "{}", count(0.9));
        assert_eq!(lost(0.25), lost(0.25));
    }

    #[test]
    fn a_share_out_of_range_is_refused_with_the_range() {
        for share in [-0.1, 0.91, 2.0, f64::NAN, f64::INFINITY] {
            assert!(PacketLoss::new(share, 7).is_err(), "{share}");
        }
        assert_eq!(
            PacketLoss::new(2.0, 7).unwrap_err().to_string(),
            "the share of datagrams to lose is 2: it must be from 0 to 0.9"
        );
    }
}
