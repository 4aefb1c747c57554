//! What theory and earlier computations expect of an epidemic.
//!
//! If a table has a value, that value counts. The tables were computed by programs that share nothing with the models
//! here. For other numbers of nodes, the formulae hold. For losses and fan-outs without a table, the recursion of the
//! epidemic holds.

use tidings_core::Mode;

/// An expected value, and the range that is accepted around it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ExpectedValue {
    pub(crate) value: f64,
    pub(crate) min_accepted: f64,
    pub(crate) max_accepted: f64,
}

/// The numbers of nodes in the tables: 10^2 to 10^6.
const TABULATED_NODE_COUNTS: [usize; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];

impl ExpectedValue {
    fn with_margin(value: f64, margin: f64) -> Self {
        Self { value, min_accepted: value - margin, max_accepted: value + margin }
    }
}

/// The mean number of synchronous rounds until the last node knows.
pub(crate) fn expected_rounds(mode: Mode, nodes: usize, fanout: usize, loss: f64) -> ExpectedValue {
    if fanout == 1 && loss == 0.0 {
        return lossless_single_fanout_rounds(mode, nodes);
    }
    if let Some(value) = tabulated_rounds_with_fanout(mode, nodes, fanout).filter(|_| loss == 0.0) {
        return ExpectedValue::with_margin(value, 0.25);
    }
    if let Some(value) = tabulated_rounds_with_loss(mode, nodes, loss).filter(|_| fanout == 1) {
        return ExpectedValue::with_margin(value, f64::max(0.3, value * 0.04));
    }
    let value = rounds_by_recurrence(mode, nodes, fanout, loss);
    ExpectedValue::with_margin(value, f64::max(0.4, value * 0.04))
}

/// The same without loss and with one call in a round. For push and pull among 10^6 nodes, the table has the values of
/// the formulae, since the computation had only twelve runs.
fn lossless_single_fanout_rounds(mode: Mode, nodes: usize) -> ExpectedValue {
    let margins = match mode {
        Mode::Push | Mode::Pull => [0.4, 0.4, 0.4, 0.4, 0.5],
        Mode::PushPull => [0.2; 5],
    };
    match (table_index(nodes), mode, nodes) {
        (Some(place), Mode::Push, 1_000) => {
            ExpectedValue { min_accepted: 17.7, max_accepted: 18.4, ..tabulated_rounds(mode, place, 0.0) }
        }
        (Some(place), Mode::Pull, 1_000) => {
            ExpectedValue { min_accepted: 13.4, max_accepted: 14.2, ..tabulated_rounds(mode, place, 0.0) }
        }
        (Some(place), Mode::Push | Mode::Pull | Mode::PushPull, _) => {
            tabulated_rounds(mode, place, margins[place])
        }
        (None, Mode::Push | Mode::Pull | Mode::PushPull, 100..) => {
            ExpectedValue::with_margin(asymptotic_rounds(mode, nodes), 0.5)
        }
        (None, Mode::Push | Mode::Pull | Mode::PushPull, ..100) => {
            ExpectedValue::with_margin(rounds_by_recurrence(mode, nodes, 1, 0.0), 0.6)
        }
    }
}

fn tabulated_rounds(mode: Mode, place: usize, margin: f64) -> ExpectedValue {
    let figures = match mode {
        Mode::Push => [12.3, 18.0, 23.7, 29.3, 34.85],
        Mode::Pull => [9.8, 13.8, 17.4, 21.3, 24.7],
        Mode::PushPull => [6.53, 9.16, 11.59, 14.02, 16.33],
    };
    ExpectedValue::with_margin(figures[place], margin)
}

/// The place of `nodes` in the tables.
fn table_index(nodes: usize) -> Option<usize> {
    TABULATED_NODE_COUNTS.iter().position(|&number| number == nodes)
}

/// Push: log2 n + ln n + 1.1 (Pittel 1987); pull: log2 n + log2 ln n + 1.0; push-pull: log3 n + log2 ln n (Karp,
/// Schindelhauer, Shenker, Vöcking 2000; Doerr and Kostrygin 2017). The constants were found by computation.
pub(crate) fn asymptotic_rounds(mode: Mode, nodes: usize) -> f64 {
    let nodes = nodes as f64;
    match mode {
        Mode::Push => nodes.log2() + nodes.ln() + 1.1,
        Mode::Pull => nodes.log2() + nodes.ln().log2() + 1.0,
        Mode::PushPull => nodes.ln() / 3_f64.ln() + nodes.ln().log2(),
    }
}

/// The mean number of rounds of push-pull with two to five calls in a round.
fn tabulated_rounds_with_fanout(mode: Mode, nodes: usize, fanout: usize) -> Option<f64> {
    const ROUNDS_BY_SIZE_AND_FANOUT: [[f64; 4]; 4] =
        [[4.5, 3.9, 3.3, 3.0], [6.2, 5.1, 4.9, 4.1], [8.0, 6.7, 6.0, 5.1], [9.7, 8.0, 7.0, 6.4]];
    let row = ROUNDS_BY_SIZE_AND_FANOUT.get(table_index(nodes)?).filter(|_| mode == Mode::PushPull)?;
    row.get(fanout.checked_sub(2)?).copied()
}

/// The mean number of rounds for a thousand nodes, if 5, 10, 20, 30 or 50 % of all messages are lost.
fn tabulated_rounds_with_loss(mode: Mode, nodes: usize, loss: f64) -> Option<f64> {
    let place = [0.05, 0.1, 0.2, 0.3, 0.5].iter().position(|&share| share == loss && nodes == 1_000)?;
    let figures = match mode {
        Mode::Push => [18.9, 19.7, 21.8, 24.5, 33.4],
        Mode::Pull => [15.7, 17.7, 22.9, 30.0, 60.5],
        Mode::PushPull => [10.0, 10.8, 12.8, 15.2, 22.8],
    };
    Some(figures[place])
}

/// The mean round in which a node learns the value, without loss and with one call in a round.
pub(crate) fn expected_mean_infection_round(mode: Mode, nodes: usize) -> Option<ExpectedValue> {
    let figures = match mode {
        Mode::Push => [6.8, 10.1, 13.4, 16.7, 20.0],
        Mode::Pull => return None,
        Mode::PushPull => [4.3, 6.4, 8.5, 10.6, 12.8],
    };
    table_index(nodes).map(|place| ExpectedValue::with_margin(figures[place], 0.2))
}

/// How many copies are sent for each node, without loss and with one call in a round. A node that pushes does so from
/// the round in which it learns the value to the end. So by push, this is the number of rounds, less the mean round of
/// learning.
pub(crate) fn expected_copies_per_node(mode: Mode, nodes: usize) -> Option<ExpectedValue> {
    let figures = match mode {
        Mode::Push => [5.6, 8.0, 10.3, 12.5, 14.85],
        // All nodes but one ask once.
        Mode::Pull => [0.99, 0.999, 1.0, 1.0, 1.0],
        Mode::PushPull => [1.324, 1.334, 1.335, 1.335, 1.335],
    };
    table_index(nodes).map(|place| ExpectedValue::with_margin(figures[place], 0.03 * figures[place]))
}

/// The number of rounds that one run of a hundred exceeds, by push-pull without loss and with one call in a round.
pub(crate) fn expected_p99_rounds(nodes: usize) -> Option<f64> {
    table_index(nodes).map(|place| [8.0, 10.0, 13.0, 15.0, 17.0][place])
}

/// The mean number of rounds until the last node knows, by the recursion of the epidemic.
///
/// The share of nodes that do not know yet follows its mean, which is exact for many nodes. At the end, a few
/// stragglers are left, which are independent, and whose number is nearly Poisson. At the beginning, while few nodes
/// know, the epidemic is a branching process. Its growth varies by a factor W of mean one, which is taken as lognormal
/// with the variance of W (Athreya and Ney 1972, section I.6).
pub(crate) fn rounds_by_recurrence(mode: Mode, nodes: usize, fanout: usize, loss: f64) -> f64 {
    let (pushes, pulls) = match mode {
        Mode::Push => (1.0, 0.0),
        Mode::Pull => (0.0, 1.0),
        Mode::PushPull => (1.0, 1.0),
    };
    let n = nodes as f64;
    let f = fanout as f64;
    let there = 1.0 - loss;
    let push = f * there * pushes;
    let pull = f * there * there * pulls;
    let growth = 1.0 + push + pull;
    let variance = (push * loss + pull) / (growth * (growth - 1.0));
    let spread = (1.0 + variance).ln().sqrt();
    let rounds = |w: f64| {
        let mut missing = 1.0 - (w / n).min(0.5);
        let mut rounds = 0.0;
        while n * missing > 1e-9 && rounds < 10_000.0 {
            rounds += 1.0 - (-n * missing).exp();
            let informed = n * (1.0 - missing) / (n - 1.0);
            let not_pushed = (1.0 - pushes * there / (n - 1.0)).powf(f * n * (1.0 - missing));
            let not_pulled = (1.0 - pulls * there * there * informed.min(1.0)).powf(f);
            missing *= not_pushed * not_pulled;
        }
        rounds
    };
    // The five points of the Gauss-Hermite quadrature for a normal distribution.
    const GAUSS_HERMITE_POINTS: [(f64, f64); 5] = [
        (0.0, 0.533_333),
        (1.355_626, 0.222_076),
        (-1.355_626, 0.222_076),
        (2.856_970, 0.011_257),
        (-2.856_970, 0.011_257),
    ];
    GAUSS_HERMITE_POINTS
        .iter()
        .map(|&(z, weight)| weight * rounds((spread * z - spread * spread / 2.0).exp()))
        .sum()
}

/// The mean number of intervals until the last node knows, with free timers and push-pull. `latency` is in hundredths
/// of the interval.
pub(crate) fn expected_async_intervals(
    nodes: usize,
    fanout: usize,
    loss: f64,
    latency: u64,
    burst: bool,
) -> Option<ExpectedValue> {
    let figures = match (fanout, latency, loss, burst) {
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
    let value = figures.get(table_index(nodes)?).copied().filter(|value| value.is_finite())?;
    Some(ExpectedValue::with_margin(value, f64::max(0.15, value * 0.03)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODES: [Mode; 3] = [Mode::Push, Mode::Pull, Mode::PushPull];

    #[test]
    fn tables_formulae_and_recursion_agree() {
        for mode in MODES {
            for nodes in TABULATED_NODE_COUNTS {
                let table = expected_rounds(mode, nodes, 1, 0.0).value;
                assert!((asymptotic_rounds(mode, nodes) - table).abs() < 0.6, "formula for {mode}, {nodes}");
                let recursion = rounds_by_recurrence(mode, nodes, 1, 0.0);
                assert!((recursion - table).abs() < 0.45, "{recursion} for {mode}, {nodes}, not {table}");
            }
            for loss in [0.05, 0.1, 0.2, 0.3, 0.5] {
                let table = expected_rounds(mode, 1_000, 1, loss).value;
                let recursion = rounds_by_recurrence(mode, 1_000, 1, loss);
                assert!(
                    (recursion / table - 1.0).abs() < 0.04,
                    "{recursion} for {mode}, {loss}, not {table}"
                );
            }
        }
        for fanout in 2..=5 {
            for nodes in &TABULATED_NODE_COUNTS[..4] {
                let table = expected_rounds(Mode::PushPull, *nodes, fanout, 0.0).value;
                let recursion = rounds_by_recurrence(Mode::PushPull, *nodes, fanout, 0.0);
                assert!((recursion - table).abs() < 0.4, "{recursion} for {nodes}, {fanout}, not {table}");
            }
        }
    }

    #[test]
    fn what_is_in_no_table_is_told_so() {
        assert_eq!(expected_copies_per_node(Mode::Push, 200), None);
        assert_eq!(expected_async_intervals(100, 2, 0.0, 10, false), None);
        assert_eq!(expected_async_intervals(100_000, 3, 0.0, 10, false), None);
        assert_eq!(expected_async_intervals(1_000_000, 1, 0.0, 0, false), None);
    }
}
