//! What theory expects of the demo, in rounds.

use std::time::Duration;

/// How many rounds push-pull takes to bring one write to the last of `nodes`: log3 n + log2 ln n, for synchronised
/// rounds (Karp, Schindelhauer, Shenker, Vöcking 2000). The formula is for many nodes; no spread takes less than one.
pub(super) fn expected_spread_rounds(nodes: usize) -> f64 {
    let ln = as_f64(nodes).ln();
    (ln / 3_f64.ln() + ln.log2()).max(1.0)
}

/// How many rounds it takes until the first node notices a crash. On average, an attempt to reach the crashed node
/// fails after one round. After that, the node has two more rounds to answer: the patience that every node is given.
/// The number of nodes does not matter.
pub(super) const EXPECTED_DETECTION_ROUNDS: f64 = 3.0;

/// The interval at which the demo takes about half of `limit`, since it takes some forty rounds. It is at least 20 and
/// at most 200 ms, and longer where `nodes` are so many that their rounds would take all of a small machine's processor.
pub(super) fn choose_gossip_interval(limit: Duration, nodes: usize) -> Duration {
    let short = (limit / 80).clamp(Duration::from_millis(20), Duration::from_millis(200));
    short.max(Duration::from_micros(500) * u32::try_from(nodes).unwrap_or(u32::MAX))
}

fn as_f64(nodes: usize) -> f64 {
    u32::try_from(nodes).map_or(f64::MAX, f64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_are_those_of_the_papers() {
        let rounded = |nodes| (expected_spread_rounds(nodes) * 10.0).round() / 10.0;
        assert_eq!([2, 5, 100, 1000].map(rounded), [1.0, 2.2, 6.4, 9.1]);
    }

    #[test]
    fn the_interval_fits_the_time() {
        let millis = |seconds, nodes| choose_gossip_interval(Duration::from_secs(seconds), nodes).as_millis();
        assert_eq!([millis(30, 5), millis(10, 5), millis(1, 5), millis(30, 1_000)], [200, 125, 20, 500]);
    }
}
