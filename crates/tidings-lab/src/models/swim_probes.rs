//! A probabilistic model of SWIM's random probing (Das, Gupta and Motivala 2002), with the paper's formulae
//! for comparison.
//!
//! The `detect` experiment uses it to measure the time to first detection and the rate of false suspicions.
//! Unlike `swim_cluster`, it models neither timers nor the dissemination of membership updates.

use crate::models::rng::{LabRng, Probability};

/// Returns the protocol period, counted from 1, in which a crashed member is first probed. Each of the other
/// members probes one random member per period.
pub(crate) fn simulate_first_detection_period(member_count: usize, rng: &mut LabRng) -> u32 {
    let mut period = 0;
    loop {
        period += 1;
        if (1..member_count).any(|member| rng.gen_index_excluding(member, member_count) == 0) {
            return period;
        }
    }
}

/// Simulates `probe_count` probes of a running member under message loss, and returns how many end in a
/// suspicion. A direct probe needs two messages to arrive, and an indirect probe through a helper needs four.
pub(crate) fn count_false_suspicions(
    helper_count: usize,
    loss: Probability,
    probe_count: usize,
    rng: &mut LabRng,
) -> usize {
    let all_arrive = |message_count: usize, rng: &mut LabRng| (0..message_count).all(|_| !rng.gen_bool(loss));
    let is_probe_acked = |rng: &mut LabRng| {
        if all_arrive(2, rng) {
            return true;
        }
        // The helpers probe in parallel, so all of them are simulated even after one has succeeded.
        let mut is_acked = false;
        for _ in 0..helper_count {
            is_acked |= all_arrive(4, rng);
        }
        is_acked
    };
    (0..probe_count).filter(|_| !is_probe_acked(rng)).count()
}

/// Returns the expected number of protocol periods until a crashed member is first probed.
///
/// This follows from the probability that no member probes it in a period, and tends to e / (e - 1) for large
/// groups.
pub(crate) fn expected_detection_periods(member_count: usize) -> f64 {
    let prober_count = (member_count - 1) as f64;
    1.0 / (1.0 - (1.0 - 1.0 / prober_count).powf(prober_count))
}

/// Returns the expected fraction of probes of a running member that end in a suspicion, when each message is
/// lost with probability `loss`.
pub(crate) fn expected_false_suspicion_rate(helper_count: i32, loss: f64) -> f64 {
    let delivery_rate = 1.0 - loss;
    (1.0 - delivery_rate.powi(2)) * (1.0 - delivery_rate.powi(4)).powi(helper_count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_detection_time_matches_swim_formula_at_any_cluster_size() {
        assert!((expected_detection_periods(100_000) - 1.582).abs() < 0.001);
        for member_count in [8, 128] {
            let total_periods: u32 = (0..4_000)
                .map(|run_index| {
                    simulate_first_detection_period(member_count, &mut LabRng::new(1, "swim", run_index))
                })
                .sum();
            let mean = f64::from(total_periods) / 4_000.0;
            assert!(
                (mean - expected_detection_periods(member_count)).abs() < 0.06,
                "{mean} of {member_count}"
            );
        }
    }

    #[test]
    fn false_suspicion_rate_matches_the_formula_for_indirect_probes() {
        let rng = &mut LabRng::new(1, "suspicion", 0);
        for helper_count in [1_u8, 3] {
            let suspicion_count =
                count_false_suspicions(helper_count.into(), Probability::from_fraction(0.1), 300_000, rng);
            let expected = expected_false_suspicion_rate(helper_count.into(), 0.1) * 300_000.0;
            assert!(
                (suspicion_count as f64 / expected - 1.0).abs() < 0.1,
                "{suspicion_count}, not {expected}"
            );
        }
    }
}
