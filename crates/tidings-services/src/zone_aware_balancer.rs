//! Zone-aware load balancing: chooses a zone for each request, and then an instance in that zone.
//!
//! The probabilities of the zones come from [`Directory::traffic_shares`](crate::Directory::traffic_shares).

use std::sync::Arc;

use tidings_core::{Moment, Rng};

use crate::load_balancer::{BalancingStrategy, Picker};
use crate::service_instance::Instance;
use crate::zone_routing::{TrafficShare, weighted_index};

/// A client-side load balancer that prefers instances in the caller's zone.
///
/// For each request, it first chooses a zone at random, with the probabilities of the [`TrafficShare`]s. It
/// then chooses an instance in that zone, as a [`Picker`] does.
#[derive(Debug)]
pub struct ZoneAwarePicker {
    strategy: BalancingStrategy,
    rng: Rng,
    zones: Vec<ZoneGroup>,
}

/// The picker for the instances of one zone, or for all instances if zones are not used.
#[derive(Debug)]
struct ZoneGroup {
    zone_name: Option<String>,
    probability: f64,
    picker: Picker,
}

impl ZoneAwarePicker {
    /// Creates a picker without instances. Give each caller a different `seed`, so that callers do not all
    /// choose the same instance at the same time.
    #[must_use]
    pub fn new(strategy: BalancingStrategy, seed: u64) -> Self {
        Self { strategy, rng: Rng::new(seed), zones: Vec::new() }
    }

    /// Replaces the candidate instances and the probabilities of their zones with `shares`. Instances that
    /// remain candidates keep their count of requests in flight.
    pub fn update(&mut self, shares: &[TrafficShare<'_>], now: Moment) {
        let mut previous_groups = std::mem::take(&mut self.zones);
        for TrafficShare { zone, odds, callers, instances } in shares {
            let previous_index = previous_groups.iter().position(|group| group.zone_name.as_deref() == *zone);
            let mut picker = match previous_index {
                Some(index) => previous_groups.swap_remove(index).picker,
                None => Picker::new(self.strategy, self.rng.next_u64()),
            };
            picker.update_from_iter(instances.iter().copied(), *callers, now);
            self.zones.push(ZoneGroup { zone_name: zone.map(str::to_owned), probability: *odds, picker });
        }
    }

    /// Chooses the instance for a request that starts at `now`, or returns `None` if there are no candidates.
    ///
    /// Call [`release`](Self::release) when the request has finished.
    pub fn pick(&mut self, now: Moment) -> Option<Arc<Instance>> {
        let index = weighted_index(self.zones.iter().map(|zone| zone.probability), self.rng.next_u64())?;
        self.zones[index].picker.pick(now)
    }

    /// Records that a request to `instance` has finished.
    pub fn release(&mut self, instance: &Instance) {
        // Pickers that do not have the instance ignore the call.
        for zone in &mut self.zones {
            zone.picker.release(instance);
        }
    }
}
