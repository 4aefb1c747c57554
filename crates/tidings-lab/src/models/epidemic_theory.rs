//! The expected values for the epidemic models, from published formulae and from independent computations.
//!
//! Tabulated values take precedence. They were computed by programs that share no code with the lab's models.
//! Other cluster sizes use the asymptotic formulae, and other loss rates and fan-outs use a recurrence for
//! the fraction of uninformed nodes.

use tidings_core::Mode;

/// A predicted value, with the range in which a measurement counts as matching it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ExpectedValue {
    pub(crate) value: f64,
    pub(crate) min_accepted: f64,
    pub(crate) max_accepted: f64,
}

/// The cluster sizes that the reference tables in this module cover, in the order of their entries.
const TABULATED_NODE_COUNTS: [usize; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];

impl ExpectedValue {
    fn with_margin(value: f64, margin: f64) -> Self {
        Self { value, min_accepted: value - margin, max_accepted: value + margin }
    }
}

/// Returns the expected mean number of synchronous rounds until the last node is informed.
pub(crate) fn expected_rounds(mode: Mode, node_count: usize, fanout: usize, loss: f64) -> ExpectedValue {
    if fanout == 1 && loss == 0.0 {
        return lossless_single_fanout_rounds(mode, node_count);
    }
    if let Some(value) = tabulated_rounds_with_fanout(mode, node_count, fanout).filter(|_| loss == 0.0) {
        return ExpectedValue::with_margin(value, 0.25);
    }
    if let Some(value) = tabulated_rounds_with_loss(mode, node_count, loss).filter(|_| fanout == 1) {
        return ExpectedValue::with_margin(value, f64::max(0.3, value * 0.04));
    }
    let value = estimate_rounds_by_recurrence(mode, node_count, fanout, loss);
    ExpectedValue::with_margin(value, f64::max(0.4, value * 0.04))
}

/// Returns the expected mean number of synchronous rounds until the last node is informed, with no loss and a
/// fan-out of one.
///
/// For the tabulated cluster sizes, the values come from a computation that shares no code with the lab's
/// models. For push and pull with a million nodes, that computation had only twelve runs, so the table uses
/// the asymptotic formulae there.
fn lossless_single_fanout_rounds(mode: Mode, node_count: usize) -> ExpectedValue {
    let margins = match mode {
        Mode::Push | Mode::Pull => [0.4, 0.4, 0.4, 0.4, 0.5],
        Mode::PushPull => [0.2; 5],
    };
    match (table_index(node_count), mode, node_count) {
        (Some(index), Mode::Push, 1_000) => {
            ExpectedValue { min_accepted: 17.7, max_accepted: 18.4, ..tabulated_rounds(mode, index, 0.0) }
        }
        (Some(index), Mode::Pull, 1_000) => {
            ExpectedValue { min_accepted: 13.4, max_accepted: 14.2, ..tabulated_rounds(mode, index, 0.0) }
        }
        (Some(index), Mode::Push | Mode::Pull | Mode::PushPull, _) => {
            tabulated_rounds(mode, index, margins[index])
        }
        (None, Mode::Push | Mode::Pull | Mode::PushPull, 100..) => {
            ExpectedValue::with_margin(asymptotic_rounds(mode, node_count), 0.5)
        }
        (None, Mode::Push | Mode::Pull | Mode::PushPull, ..100) => {
            ExpectedValue::with_margin(estimate_rounds_by_recurrence(mode, node_count, 1, 0.0), 0.6)
        }
    }
}

fn tabulated_rounds(mode: Mode, index: usize, margin: f64) -> ExpectedValue {
    let values = match mode {
        Mode::Push => [12.3, 18.0, 23.7, 29.3, 34.85],
        Mode::Pull => [9.8, 13.8, 17.4, 21.3, 24.7],
        Mode::PushPull => [6.53, 9.16, 11.59, 14.02, 16.33],
    };
    ExpectedValue::with_margin(values[index], margin)
}

/// Returns the index of `node_count` in the reference tables, or `None` if that size is not tabulated.
fn table_index(node_count: usize) -> Option<usize> {
    TABULATED_NODE_COUNTS.iter().position(|&tabulated_count| tabulated_count == node_count)
}

/// Returns the number of rounds to inform all nodes according to the asymptotic formula for `mode`.
///
/// - Push: log2 n + ln n + 1.1 (Pittel 1987).
/// - Pull: log2 n + log2 ln n + 1.0.
/// - Push-pull: log3 n + log2 ln n (Karp, Schindelhauer, Shenker and Vöcking 2000; Doerr and Kostrygin 2017).
///
/// The additive constants were found by computation.
pub(crate) fn asymptotic_rounds(mode: Mode, node_count: usize) -> f64 {
    let node_count = node_count as f64;
    match mode {
        Mode::Push => node_count.log2() + node_count.ln() + 1.1,
        Mode::Pull => node_count.log2() + node_count.ln().log2() + 1.0,
        Mode::PushPull => node_count.ln() / 3_f64.ln() + node_count.ln().log2(),
    }
}

/// Returns the tabulated mean number of rounds for push-pull with a fan-out of two to five, or `None` for
/// other parameters.
fn tabulated_rounds_with_fanout(mode: Mode, node_count: usize, fanout: usize) -> Option<f64> {
    const ROUNDS_BY_SIZE_AND_FANOUT: [[f64; 4]; 4] =
        [[4.5, 3.9, 3.3, 3.0], [6.2, 5.1, 4.9, 4.1], [8.0, 6.7, 6.0, 5.1], [9.7, 8.0, 7.0, 6.4]];
    let row = ROUNDS_BY_SIZE_AND_FANOUT.get(table_index(node_count)?).filter(|_| mode == Mode::PushPull)?;
    row.get(fanout.checked_sub(2)?).copied()
}

/// Returns the tabulated mean number of rounds for 1,000 nodes at 5, 10, 20, 30 or 50 % message loss, or
/// `None` for other parameters.
fn tabulated_rounds_with_loss(mode: Mode, node_count: usize, loss: f64) -> Option<f64> {
    let index = [0.05, 0.1, 0.2, 0.3, 0.5]
        .iter()
        .position(|&tabulated_loss| tabulated_loss == loss && node_count == 1_000)?;
    let values = match mode {
        Mode::Push => [18.9, 19.7, 21.8, 24.5, 33.4],
        Mode::Pull => [15.7, 17.7, 22.9, 30.0, 60.5],
        Mode::PushPull => [10.0, 10.8, 12.8, 15.2, 22.8],
    };
    Some(values[index])
}

/// Returns the expected mean round in which a node learns a gossiped value, with no loss and a fan-out of
/// one. Returns `None` for pull, and for sizes that are not tabulated.
pub(crate) fn expected_mean_infection_round(mode: Mode, node_count: usize) -> Option<ExpectedValue> {
    let values = match mode {
        Mode::Push => [6.8, 10.1, 13.4, 16.7, 20.0],
        Mode::Pull => return None,
        Mode::PushPull => [4.3, 6.4, 8.5, 10.6, 12.8],
    };
    table_index(node_count).map(|index| ExpectedValue::with_margin(values[index], 0.2))
}

/// Returns the expected number of copies of a gossiped value sent per node, with no loss and a fan-out of
/// one, or `None` for sizes that are not tabulated.
///
/// With push, a node sends a copy in every round after it has learned the value. The result is therefore the
/// total number of rounds minus the mean round in which a node learns the value.
pub(crate) fn expected_copies_per_node(mode: Mode, node_count: usize) -> Option<ExpectedValue> {
    let values = match mode {
        Mode::Push => [5.6, 8.0, 10.3, 12.5, 14.85],
        // Every node except the origin receives exactly one copy.
        Mode::Pull => [0.99, 0.999, 1.0, 1.0, 1.0],
        Mode::PushPull => [1.324, 1.334, 1.335, 1.335, 1.335],
    };
    table_index(node_count).map(|index| ExpectedValue::with_margin(values[index], 0.03 * values[index]))
}

/// Returns the expected 99th percentile of the number of rounds for push-pull with no loss and a fan-out of
/// one, or `None` for sizes that are not tabulated.
pub(crate) fn expected_p99_rounds(node_count: usize) -> Option<f64> {
    table_index(node_count).map(|index| [8.0, 10.0, 13.0, 15.0, 17.0][index])
}

/// Estimates the mean number of rounds until the last node is informed, from a recurrence for the fraction of
/// uninformed nodes.
///
/// The recurrence follows the mean of that fraction, which is exact in the limit of many nodes. The last few
/// uninformed nodes are treated as independent, so their number is nearly Poisson. At the start, while few
/// nodes are informed, the epidemic is a branching process. Its growth varies by a random factor W with mean
/// one, which is approximated by a lognormal distribution with the same variance (Athreya and Ney 1972,
/// section I.6).
pub(crate) fn estimate_rounds_by_recurrence(mode: Mode, node_count: usize, fanout: usize, loss: f64) -> f64 {
    let (pushes, pulls) = match mode {
        Mode::Push => (1.0, 0.0),
        Mode::Pull => (0.0, 1.0),
        Mode::PushPull => (1.0, 1.0),
    };
    let node_count = node_count as f64;
    let fanout = fanout as f64;
    let delivery_rate = 1.0 - loss;
    let push_rate = fanout * delivery_rate * pushes;
    let pull_rate = fanout * delivery_rate * delivery_rate * pulls;
    let growth = 1.0 + push_rate + pull_rate;
    let variance = (push_rate * loss + pull_rate) / (growth * (growth - 1.0));
    let log_std_deviation = (1.0 + variance).ln().sqrt();
    let rounds_for_growth_factor = |growth_factor: f64| {
        let mut uninformed_fraction = 1.0 - (growth_factor / node_count).min(0.5);
        let mut rounds = 0.0;
        while node_count * uninformed_fraction > 1e-9 && rounds < 10_000.0 {
            rounds += 1.0 - (-node_count * uninformed_fraction).exp();
            let informed_peer_fraction = node_count * (1.0 - uninformed_fraction) / (node_count - 1.0);
            let not_pushed = (1.0 - pushes * delivery_rate / (node_count - 1.0))
                .powf(fanout * node_count * (1.0 - uninformed_fraction));
            let not_pulled =
                (1.0 - pulls * delivery_rate * delivery_rate * informed_peer_fraction.min(1.0)).powf(fanout);
            uninformed_fraction *= not_pushed * not_pulled;
        }
        rounds
    };
    // The five `(point, weight)` pairs of the Gauss-Hermite quadrature for a standard normal distribution.
    const GAUSS_HERMITE_POINTS: [(f64, f64); 5] = [
        (0.0, 0.533_333),
        (1.355_626, 0.222_076),
        (-1.355_626, 0.222_076),
        (2.856_970, 0.011_257),
        (-2.856_970, 0.011_257),
    ];
    GAUSS_HERMITE_POINTS
        .iter()
        .map(|&(deviation, weight)| {
            weight
                * rounds_for_growth_factor(
                    (log_std_deviation * deviation - log_std_deviation * log_std_deviation / 2.0).exp(),
                )
        })
        .sum()
}

/// Returns the expected mean number of gossip intervals until the last node is informed, for push-pull with
/// unsynchronised timers. Returns `None` for parameters that are not tabulated.
///
/// `latency_percent` is the one-way latency as a percentage of the interval.
pub(crate) fn expected_async_intervals(
    node_count: usize,
    fanout: usize,
    loss: f64,
    latency_percent: u64,
    is_burst: bool,
) -> Option<ExpectedValue> {
    let values = match (fanout, latency_percent, loss, is_burst) {
        (1, 0, 0.0, _) => [4.4, 6.2, 8.0, 9.6],
        (1, 10, 0.0, _) => [5.2, 7.5, 9.5, 11.3],
        (1, 0, 0.1, _) => [6.1, 8.8, 11.5, 14.5],
        (3, 0, 0.0, true) => [2.0, 2.9, 3.6, 4.4],
        (3, 10, 0.0, true) => [2.73, 3.79, 4.75, 5.8],
        (3, 10, 0.1, true) => [3.17, 4.45, 5.68, 6.9],
        (3, 0, 0.25, true) => [3.7, 5.3, 6.8, 8.3],
        (3, 10, 0.0, false) => [2.24, 3.09, 3.94, f64::NAN],
        (3, 10, 0.1, false) => [2.75, 3.95, 5.13, f64::NAN],
        _ => return None,
    };
    let value = values.get(table_index(node_count)?).copied().filter(|value| value.is_finite())?;
    Some(ExpectedValue::with_margin(value, f64::max(0.15, value * 0.03)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODES: [Mode; 3] = [Mode::Push, Mode::Pull, Mode::PushPull];

    #[test]
    fn tabulated_rounds_agree_with_asymptotic_and_recurrence_estimates() {
        for mode in MODES {
            for node_count in TABULATED_NODE_COUNTS {
                let tabulated = expected_rounds(mode, node_count, 1, 0.0).value;
                assert!(
                    (asymptotic_rounds(mode, node_count) - tabulated).abs() < 0.6,
                    "formula for {mode}, {node_count}"
                );
                let recurrence = estimate_rounds_by_recurrence(mode, node_count, 1, 0.0);
                assert!(
                    (recurrence - tabulated).abs() < 0.45,
                    "{recurrence} for {mode}, {node_count}, not {tabulated}"
                );
            }
            for loss in [0.05, 0.1, 0.2, 0.3, 0.5] {
                let tabulated = expected_rounds(mode, 1_000, 1, loss).value;
                let recurrence = estimate_rounds_by_recurrence(mode, 1_000, 1, loss);
                assert!(
                    (recurrence / tabulated - 1.0).abs() < 0.04,
                    "{recurrence} for {mode}, {loss}, not {tabulated}"
                );
            }
        }
        for fanout in 2..=5 {
            for node_count in &TABULATED_NODE_COUNTS[..4] {
                let tabulated = expected_rounds(Mode::PushPull, *node_count, fanout, 0.0).value;
                let recurrence = estimate_rounds_by_recurrence(Mode::PushPull, *node_count, fanout, 0.0);
                assert!(
                    (recurrence - tabulated).abs() < 0.4,
                    "{recurrence} for {node_count}, {fanout}, not {tabulated}"
                );
            }
        }
    }

    #[test]
    fn returns_none_for_parameters_outside_the_tables() {
        assert_eq!(expected_copies_per_node(Mode::Push, 200), None);
        assert_eq!(expected_async_intervals(100, 2, 0.0, 10, false), None);
        assert_eq!(expected_async_intervals(100_000, 3, 0.0, 10, false), None);
        assert_eq!(expected_async_intervals(1_000_000, 1, 0.0, 0, false), None);
    }
}
