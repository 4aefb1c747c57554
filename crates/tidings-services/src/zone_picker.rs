//! Chooses for each request a zone, and an instance there.

use std::sync::Arc;

use tidings_core::{Moment, Rng};

use crate::instance::Instance;
use crate::picker::{BalancingStrategy, Picker};
use crate::zone_routing::{TrafficShare, weighted_index};

/// Chooses among the instances of a service, for one caller: first a zone, by the odds that all callers know, and then an
/// instance there, as a [`Picker`] does.
#[derive(Debug)]
pub struct ZoneAwarePicker {
    strategy: BalancingStrategy,
    rng: Rng,
    zones: Vec<ZoneGroup>,
}

/// The instances of one zone, or of all.
#[derive(Debug)]
struct ZoneGroup {
    zone_name: Option<String>,
    probability: f64,
    picker: Picker,
}

impl ZoneAwarePicker {
    /// A chooser that knows no instance yet. Callers with different seeds do not all choose the same instance at the same
    /// time.
    #[must_use]
    pub fn new(by: BalancingStrategy, seed: u64) -> Self {
        Self { strategy: by, rng: Rng::new(seed), zones: Vec::new() }
    }

    /// Sets the instances to choose among, and how many requests go to them. Requests that are under way at instances that
    /// stay still count.
    pub fn update(&mut self, portions: &[TrafficShare<'_>], now: Moment) {
        let mut known = std::mem::take(&mut self.zones);
        for TrafficShare { zone, odds, callers, instances } in portions {
            let found = known.iter().position(|known| known.zone_name.as_deref() == *zone);
            let picker = found.map(|found| known.swap_remove(found).picker);
            let mut picker = picker.unwrap_or_else(|| Picker::new(self.strategy, self.rng.next_u64()));
            picker.update_from_iter(instances.iter().copied(), *callers, now);
            self.zones.push(ZoneGroup { zone_name: zone.map(str::to_owned), probability: *odds, picker });
        }
    }

    /// The instance that takes the next request at `now`. `None` if there is none. Call [`release`](Self::release) when the
    /// request is over.
    pub fn pick(&mut self, now: Moment) -> Option<Arc<Instance>> {
        let place = weighted_index(self.zones.iter().map(|zone| zone.probability), self.rng.next_u64())?;
        self.zones[place].picker.pick(now)
    }

    /// Ends a request that `instance` took.
    pub fn release(&mut self, instance: &Instance) {
        // Those that do not have it ignore this.
        self.zones.iter_mut().for_each(|zone| zone.picker.release(instance));
    }
}
