//! Random probes of members, as in SWIM: Das, Gupta and Motivala 2002.

use crate::rng::{LabRng, Probability};

/// In which period a crashed member is first probed, if each other member probes a random one in every period.
pub(crate) fn simulate_first_detection_period(members: usize, chance: &mut LabRng) -> u32 {
    let mut period = 0;
    loop {
        period += 1;
        if (1..members).any(|member| chance.gen_index_excluding(member, members) == 0) {
            return period;
        }
    }
}

/// How many of `probes` probes suspect a living member, if a share of all messages is lost. A probe and its answer are
/// two messages, and four through a helper.
pub(crate) fn count_false_suspicions(
    helpers: usize,
    loss: Probability,
    probes: usize,
    chance: &mut LabRng,
) -> usize {
    let arrive = |messages: usize, chance: &mut LabRng| (0..messages).all(|_| !chance.gen_bool(loss));
    let answered = |chance: &mut LabRng| {
        arrive(2, chance) || (0..helpers).fold(false, |any, _| arrive(4, chance) || any)
    };
    (0..probes).filter(|_| !answered(chance)).count()
}

/// How many periods the first detection takes on average. For many members, that is e / (e - 1). For few, it follows
/// from the chance that no member probes the crashed one.
pub(crate) fn expected_detection_periods(members: usize) -> f64 {
    let others = (members - 1) as f64;
    1.0 / (1.0 - (1.0 - 1.0 / others).powf(others))
}

/// What share of the probes of a living member suspect it.
pub(crate) fn expected_false_suspicion_rate(helpers: i32, loss: f64) -> f64 {
    let there = 1.0 - loss;
    (1.0 - there.powi(2)) * (1.0 - there.powi(4)).powi(helpers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_members_detect_as_fast_as_few() {
        assert!((expected_detection_periods(100_000) - 1.582).abs() < 0.001);
        for members in [8, 128] {
            let periods: u32 = (0..4_000)
                .map(|number| simulate_first_detection_period(members, &mut LabRng::new(1, "swim", number)))
                .sum();
            let mean = f64::from(periods) / 4_000.0;
            assert!((mean - expected_detection_periods(members)).abs() < 0.06, "{mean} of {members}");
        }
    }

    #[test]
    fn helpers_keep_the_living_from_suspicion() {
        let chance = &mut LabRng::new(1, "suspicion", 0);
        for helpers in [1_u8, 3] {
            let count =
                count_false_suspicions(helpers.into(), Probability::from_fraction(0.1), 300_000, chance);
            let expected = expected_false_suspicion_rate(helpers.into(), 0.1) * 300_000.0;
            assert!((count as f64 / expected - 1.0).abs() < 0.1, "{count}, not {expected}");
        }
    }
}
