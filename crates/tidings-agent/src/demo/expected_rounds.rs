//! The theoretical expectations that the demo prints next to its measurements, in gossip rounds.
//!
//! The spread of a write follows Karp et al.'s analysis of push-pull rumor spreading. This module also
//! chooses a gossip interval at which the walkthrough fits its time limit.

use std::time::Duration;

/// Returns the expected number of synchronised push-pull rounds for one write to reach all `node_count`
/// nodes: log3 n + log2 ln n (Karp, Schindelhauer, Shenker and Vöcking, 2000).
///
/// The formula is asymptotic, so the result is raised to at least one round for small clusters.
pub(super) fn expected_spread_rounds(node_count: usize) -> f64 {
    let ln_node_count = as_f64(node_count).ln();
    (ln_node_count / 3_f64.ln() + ln_node_count.log2()).max(1.0)
}

/// The expected number of gossip rounds until the first node detects a crash, regardless of cluster size.
///
/// On average, a probe of the crashed node fails after one round. The node then has two more rounds to
/// respond, which is the demo's `patience` setting (the suspicion timeout).
pub(super) const EXPECTED_DETECTION_ROUNDS: f64 = 3.0;

/// Returns a gossip interval at which the demo's walkthrough, about forty rounds long, takes half of
/// `time_limit`.
///
/// The interval is clamped to between 20 and 200 ms, and then raised to at least 0.5 ms per node, so that a
/// large cluster does not saturate a small machine's CPU.
pub(super) fn choose_gossip_interval(time_limit: Duration, node_count: usize) -> Duration {
    let interval = (time_limit / 80).clamp(Duration::from_millis(20), Duration::from_millis(200));
    interval.max(Duration::from_micros(500) * u32::try_from(node_count).unwrap_or(u32::MAX))
}

fn as_f64(node_count: usize) -> f64 {
    u32::try_from(node_count).map_or(f64::MAX, f64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_spread_rounds_match_karps_formula() {
        let rounded_rounds = |node_count| (expected_spread_rounds(node_count) * 10.0).round() / 10.0;
        assert_eq!([2, 5, 100, 1000].map(rounded_rounds), [1.0, 2.2, 6.4, 9.1]);
    }

    #[test]
    fn gossip_interval_scales_with_the_time_limit_and_cluster_size() {
        let interval_ms = |seconds, node_count| {
            choose_gossip_interval(Duration::from_secs(seconds), node_count).as_millis()
        };
        assert_eq!(
            [interval_ms(30, 5), interval_ms(10, 5), interval_ms(1, 5), interval_ms(30, 1_000)],
            [200, 125, 20, 500]
        );
    }
}
