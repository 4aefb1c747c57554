//! Zone-aware routing: a request stays in its caller's zone as long as that zone has capacity.
//!
//! A zone with a fraction `c` of the callers and a fraction `w` of the instance weights keeps `min(1, w / c)`
//! of its requests. The rest goes to the zones with spare capacity, in proportion to `w - c`. Every caller
//! computes this from the same gossiped state, so each instance gets its fair share of all requests without
//! coordination.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use crate::service_instance::Instance;

/// The zones from which a caller wants an instance to be chosen.
///
/// # Examples
///
/// ```
/// use tidings_services::ZonePreference;
///
/// assert_eq!("any".parse(), Ok(ZonePreference::Any));
/// assert_eq!("eu-1".parse(), Ok(ZonePreference::Zone("eu-1".to_owned())));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum ZonePreference {
    /// Prefers the caller's zone as long as its instances would not get more than their fair share of all
    /// traffic. Behaves like `Any` if the caller or the instances have no zones.
    #[default]
    Near,
    /// Chooses among all instances, regardless of their zones.
    Any,
    /// Chooses only among the instances in the named zone.
    Zone(String),
}

/// A group of a service's instances, usually those of one zone, with the fraction of the caller's requests
/// that it should receive.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct TrafficShare<'a> {
    /// The zone of the instances. `None` if they have no zone, or were not grouped by zone.
    pub zone: Option<&'a str>,
    /// The probability, from 0 to 1, that a request of this caller goes to the group.
    pub odds: f64,
    /// The effective number of clients of this group of instances: the group's traffic from all nodes,
    /// divided by its traffic from the local node. A [`Picker`](crate::Picker) multiplies its own request
    /// rate by this number to estimate the group's total request rate.
    pub callers: usize,
    /// The instances in the group.
    pub instances: Vec<&'a Instance>,
}

/// The number of nodes in each zone that send requests to a service. Every live node is assumed to call every
/// service equally often.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallersPerZone<'a> {
    /// The zone of the local node, if it has one.
    pub(crate) own_zone: Option<&'a str>,
    /// The number of live nodes in each zone.
    pub(crate) by_zone: &'a BTreeMap<String, usize>,
    /// The number of live nodes, including those without a zone.
    pub(crate) total_callers: usize,
}

/// The threshold below which a probability is treated as a rounding error.
const PROBABILITY_EPSILON: f64 = 1e-9;

/// Groups `instances`, each given with its zone, and computes the fraction of the local node's requests that
/// each group gets. Groups that get no requests are omitted.
pub(crate) fn split_by_zone<'a>(
    instances: Vec<(Option<&'a str>, &'a Instance)>,
    callers: CallersPerZone<'_>,
) -> Vec<TrafficShare<'a>> {
    let mut instances_by_zone = BTreeMap::<Option<&str>, Vec<&Instance>>::new();
    for (zone, instance) in instances {
        instances_by_zone.entry(zone).or_default().push(instance);
    }
    let own_zone = callers.own_zone.filter(|_| instances_by_zone.keys().any(Option::is_some));
    let Some(own_zone) = own_zone else {
        return vec![single_traffic_share(
            instances_by_zone.into_values().flatten().collect(),
            callers.total_callers,
        )];
    };
    let weight_of =
        |instances: &[&Instance]| instances.iter().map(|instance| f64::from(instance.weight)).sum::<f64>();
    let weights: BTreeMap<_, _> =
        instances_by_zone.iter().map(|(zone, instances)| (*zone, weight_of(instances))).collect();
    let probabilities = zone_probabilities(own_zone, callers.by_zone, &weights);
    let total_weight: f64 = weights.values().sum();
    let to_share = |(zone, instances): (Option<&'a str>, _)| {
        let probability = probabilities[&zone];
        // Summed over all callers, a zone gets requests in proportion to its weight.
        let equivalent_callers =
            count_as_f64(callers.total_callers) * weights[&zone] / total_weight / probability;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // The cast saturates, and the value is at least 1.
        (probability > PROBABILITY_EPSILON).then(|| TrafficShare {
            zone,
            odds: probability,
            callers: equivalent_callers.round().max(1.0) as usize,
            instances,
        })
    };
    instances_by_zone.into_iter().filter_map(to_share).collect()
}

/// Returns a single [`TrafficShare`] that contains all `instances` and receives all requests.
pub(crate) fn single_traffic_share(instances: Vec<&Instance>, callers: usize) -> TrafficShare<'_> {
    TrafficShare { zone: None, odds: 1.0, callers, instances }
}

/// Computes the probability that a request from `own_zone` goes to each zone. `weights` has the total
/// instance weight of each zone.
fn zone_probabilities<'a>(
    own_zone: &str,
    callers_by_zone: &BTreeMap<String, usize>,
    weights: &BTreeMap<Option<&'a str>, f64>,
) -> BTreeMap<Option<&'a str>, f64> {
    let total_callers = count_as_f64(callers_by_zone.values().sum::<usize>().max(1));
    let total_weight: f64 = weights.values().sum();
    let caller_fraction = |zone: Option<&str>| {
        count_as_f64(zone.and_then(|zone| callers_by_zone.get(zone)).copied().unwrap_or(0)) / total_callers
    };
    let weight_fraction = |zone: Option<&str>| weights.get(&zone).copied().unwrap_or(0.0) / total_weight;
    let spare_capacity = |zone: Option<&str>| (weight_fraction(zone) - caller_fraction(zone)).max(0.0);
    let total_spare_capacity: f64 = weights.keys().map(|zone| spare_capacity(*zone)).sum();
    let own_caller_fraction = caller_fraction(Some(own_zone));
    let own_weight_fraction = weight_fraction(Some(own_zone));
    let kept_fraction =
        if own_weight_fraction > 0.0 { (own_weight_fraction / own_caller_fraction).min(1.0) } else { 0.0 };
    let probability_of = |zone: Option<&'a str>| {
        let overflow_fraction = if total_spare_capacity > PROBABILITY_EPSILON {
            spare_capacity(zone) / total_spare_capacity
        } else {
            weight_fraction(zone)
        };
        let local_fraction = if zone == Some(own_zone) { kept_fraction } else { 0.0 };
        (zone, local_fraction + (1.0 - kept_fraction) * overflow_fraction)
    };
    weights.keys().map(|zone| probability_of(*zone)).collect()
}

impl<'a> TrafficShare<'a> {
    /// Chooses one of `shares` for the next request, according to their [`odds`](Self::odds). Returns `None`
    /// if `shares` is empty.
    ///
    /// `random` must be 64 uniformly random bits.
    #[must_use]
    pub fn choose_weighted(shares: &[Self], random: u64) -> Option<&Self> {
        weighted_index(shares.iter().map(|share| share.odds), random).map(|index| &shares[index])
    }
}

/// Chooses an index according to `probabilities`, using the 64 random bits in `random`. Returns `None` if
/// there are no probabilities.
pub(crate) fn weighted_index(probabilities: impl Iterator<Item = f64>, random: u64) -> Option<usize> {
    #[allow(clippy::cast_precision_loss)] // An `f64` holds 53 bits exactly.
    let mut remaining = (random >> 11) as f64 / 9_007_199_254_740_992.0;
    let mut chosen = None;
    for (index, probability) in probabilities.enumerate() {
        chosen = Some(index);
        if remaining < probability {
            break;
        }
        remaining -= probability;
    }
    chosen
}

fn count_as_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

impl FromStr for ZonePreference {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        let text = text.trim();
        Ok(if text.eq_ignore_ascii_case("any") { Self::Any } else { Self::Zone(text.to_owned()) })
    }
}

impl fmt::Display for ZonePreference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Near => "near",
            Self::Any => "any",
            Self::Zone(zone) => zone,
        })
    }
}

#[cfg(test)]
mod tests {
    use tidings_core::Rng;

    use super::*;

    /// Sends `requests` from random callers. Returns the fraction that stayed in the caller's zone, and the
    /// load of the busiest instance relative to the mean. Each entry of `zones` is (name, callers,
    /// instances).
    fn simulate_requests(zones: &[(&str, usize, usize)], requests: usize) -> (f64, f64) {
        let label = |text: &str| text.parse().expect("a label");
        let node = tidings_core::NodeName::new("n").expect("a name");
        let instances: Vec<_> = zones
            .iter()
            .flat_map(|(zone, _, instance_count)| (0..*instance_count).map(move |id| (*zone, id)))
            .map(|(zone, id)| {
                let id = label(&format!("{zone}-{id}"));
                (zone, Instance::new(label("web"), id, node.clone(), ([10, 0, 0, 7], 80).into()))
            })
            .collect();
        let callers: BTreeMap<_, _> =
            zones.iter().map(|(zone, callers, _)| ((*zone).to_owned(), *callers)).collect();
        let total_callers = callers.values().sum();
        let shares_for = |own_zone| {
            let caller_counts = CallersPerZone { own_zone: Some(own_zone), by_zone: &callers, total_callers };
            split_by_zone(
                instances.iter().map(|(zone, instance)| (Some(*zone), instance)).collect(),
                caller_counts,
            )
        };
        let shares_by_zone: Vec<_> = zones.iter().map(|(zone, ..)| shares_for(*zone)).collect();
        let mut rng = Rng::new(40);
        let mut local_requests = 0_u32;
        let mut requests_by_instance = BTreeMap::<_, u32>::new();
        for _ in 0..requests {
            let mut caller = rng.random_below(total_callers);
            let mut contains_caller = |(_, callers, _): &&(&str, usize, usize)| {
                let is_in_zone = caller < *callers;
                caller = caller.saturating_sub(*callers);
                is_in_zone
            };
            let zone_index = zones.iter().take_while(|zone| !contains_caller(zone)).count();
            let share = TrafficShare::choose_weighted(&shares_by_zone[zone_index], rng.next_u64())
                .expect("there are instances");
            local_requests += u32::from(share.zone == Some(zones[zone_index].0));
            *requests_by_instance.entry(&rng.pick(&share.instances).expect("it has some").id).or_default() +=
                1;
        }
        let request_count = count_as_f64(requests);
        let max_requests = f64::from(*requests_by_instance.values().max().expect("requests"));
        (
            f64::from(local_requests) / request_count,
            max_requests * count_as_f64(instances.len()) / request_count,
        )
    }

    #[test]
    fn requests_stay_zone_local_without_overloading_instances() {
        for (zones, expected_local_fraction) in [
            ([("a", 10, 4), ("b", 10, 4), ("c", 10, 4)], 1.0),
            ([("a", 10, 6), ("b", 10, 4), ("c", 10, 2)], 0.83),
            ([("a", 20, 4), ("b", 5, 4), ("c", 5, 4)], 0.67),
            ([("a", 10, 6), ("b", 10, 6), ("c", 10, 0)], 0.67),
            ([("a", 10, 0), ("b", 0, 3), ("c", 0, 3)], 0.0),
            ([("a", 1, 1), ("b", 98, 98), ("c", 1, 1)], 1.0),
        ] {
            let (local_fraction, peak_load_ratio) = simulate_requests(&zones, 100_000);
            assert!(
                (local_fraction - expected_local_fraction).abs() < 0.01,
                "{zones:?}: {local_fraction} stayed"
            );
            assert!(peak_load_ratio < 1.2, "{zones:?}: {peak_load_ratio} times the mean");
        }
    }

    #[test]
    fn zone_preference_parses_any_as_a_keyword() {
        assert_eq!(
            [" ANY\n", "Any-1"].map(str::parse),
            [Ok(ZonePreference::Any), Ok(ZonePreference::Zone("Any-1".to_owned()))]
        );
    }
}
