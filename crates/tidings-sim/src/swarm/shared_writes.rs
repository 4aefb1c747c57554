//! Adds writes of shared keys to a scenario, so that they meet every kind of fault.

use std::time::Duration;

use tidings_core::Rng;
use tidings_world::scenario::{Scenario, SharedWrite};

/// The first seed with shared keys. Lower seeds keep the scenarios by which known faults are reproduced.
const FIRST_SEED: u64 = 9_000_000;

/// Returns writes for half of all seeds. Many come just before a step, which may then stop their writer.
pub(super) fn generate(scenario: &Scenario) -> Vec<SharedWrite> {
    let mut rng = Rng::new(scenario.seed.rotate_left(29));
    if scenario.seed < FIRST_SEED || scenario.chaos.is_zero() || rng.random_ratio(1, 2) {
        return Vec::new();
    }
    let mut writes = vec![SharedWrite::default(); 1 + rng.random_below(40)];
    for write in &mut writes {
        let thousandths = u32::try_from(rng.random_below(1_000)).unwrap_or_default();
        write.at = match rng.pick(&scenario.steps).filter(|step| step.at < scenario.chaos) {
            Some(step) if rng.random_ratio(1, 2) => {
                step.at.saturating_sub(Duration::from_micros(50) * thousandths)
            }
            _ => scenario.chaos / 1_000 * thousandths,
        };
        write.node = rng.random_below(scenario.nodes);
        write.key = format!("s{}", rng.random_below(6));
        let max_bytes = if rng.random_ratio(1, 10) { 2_000 } else { 50 };
        write.bytes = rng.random_ratio(3, 4).then(|| rng.random_below(max_bytes));
        // Such a batch can be too large for a push or an offer.
        write.count = rng.random_ratio(1, 8).then(|| rng.pick(&[3, 40, 300]).copied()).flatten();
        write.bytes =
            write.bytes.map(|bytes| if write.count.is_some() { (8 * bytes).min(400) } else { bytes });
    }
    writes.sort_by_key(|write| write.at);
    writes
}
