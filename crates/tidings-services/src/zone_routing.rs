//! Near first: a request goes to an instance in the zone of its caller, as long as that zone has room.
//!
//! A zone with a share c of the callers and a share w of the instances' weights keeps min(1, w / c) of its requests. The
//! rest goes to the zones that have room, in proportion to their room w - c. Each caller computes this from what all
//! know, and each instance gets its share of all requests.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use crate::instance::Instance;

/// In which zone to choose an instance.
///
/// ```
/// use tidings_services::Within;
///
/// assert_eq!("any".parse(), Ok(Within::Any));
/// assert_eq!("eu-1".parse(), Ok(Within::Zone("eu-1".to_owned())));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum ZonePreference {
    /// In that of the caller, as long as it has room. Where nodes or instances have no zones, in any.
    #[default]
    Near,
    /// In any.
    Any,
    /// In this one alone.
    Zone(String),
}

/// Some instances of a service, and how many requests go to them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct TrafficShare<'a> {
    /// The zone of all of them. `None` if they are in several, or in none.
    pub zone: Option<&'a str>,
    /// Which part of the caller's requests goes to them, from 0 to 1.
    pub odds: f64,
    /// How many callers that send them as much as this one would send as much as all callers do.
    pub callers: usize,
    /// The instances.
    pub instances: Vec<&'a Instance>,
}

/// The live nodes, which stand for the callers of each service.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallerCounts<'a> {
    /// The zone of this one.
    pub(crate) own_zone: Option<&'a str>,
    /// How many are in each zone.
    pub(crate) by_zone: &'a BTreeMap<String, usize>,
    /// How many there are, also without a zone.
    pub(crate) total: usize,
}

/// What is less than this comes from rounding.
const EPSILON: f64 = 1e-9;

/// Divides `instances`, which are in these zones, by the odds with which the caller's requests go there.
pub(crate) fn split_by_zone<'a>(
    instances: Vec<(Option<&'a str>, &'a Instance)>,
    callers: CallerCounts<'_>,
) -> Vec<TrafficShare<'a>> {
    let mut zones = BTreeMap::<Option<&str>, Vec<&Instance>>::new();
    for (zone, instance) in instances {
        zones.entry(zone).or_default().push(instance);
    }
    let own = callers.own_zone.filter(|_| zones.keys().any(Option::is_some));
    let Some(own) = own else {
        return vec![single_share(zones.into_values().flatten().collect(), callers.total)];
    };
    let weigh = |all: &[&Instance]| all.iter().map(|one| f64::from(one.weight)).sum::<f64>();
    let weights: BTreeMap<_, _> = zones.iter().map(|(zone, all)| (*zone, weigh(all))).collect();
    let odds = zone_probabilities(own, callers.by_zone, &weights);
    let sum: f64 = weights.values().sum();
    let portion = |(zone, instances): (Option<&'a str>, _)| {
        let odds = odds[&zone];
        // In all, a zone gets its share of all requests, whoever sends them.
        let callers = count_as_f64(callers.total) * weights[&zone] / sum / odds;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // A cast stops at the largest number.
        (odds > EPSILON).then(|| TrafficShare {
            zone,
            odds,
            callers: callers.round().max(1.0) as usize,
            instances,
        })
    };
    zones.into_iter().filter_map(portion).collect()
}

/// All `instances` as one portion.
pub(crate) fn single_share(instances: Vec<&Instance>, callers: usize) -> TrafficShare<'_> {
    TrafficShare { zone: None, odds: 1.0, callers, instances }
}

/// For a caller in the zone `own`, which part of its requests goes to each zone. `callers` has how many there are in each
/// zone, and `weights` the weights of the instances there.
fn zone_probabilities<'a>(
    own: &str,
    callers: &BTreeMap<String, usize>,
    weights: &BTreeMap<Option<&'a str>, f64>,
) -> BTreeMap<Option<&'a str>, f64> {
    let all_callers = count_as_f64(callers.values().sum::<usize>().max(1));
    let all_weights: f64 = weights.values().sum();
    let of_callers = |zone: Option<&str>| {
        count_as_f64(zone.and_then(|zone| callers.get(zone)).copied().unwrap_or(0)) / all_callers
    };
    let of_weights = |zone: Option<&str>| weights.get(&zone).copied().unwrap_or(0.0) / all_weights;
    let room = |zone: Option<&str>| (of_weights(zone) - of_callers(zone)).max(0.0);
    let all_room: f64 = weights.keys().map(|zone| room(*zone)).sum();
    let here = of_callers(Some(own));
    let there = of_weights(Some(own));
    let stay = if there > 0.0 { (there / here).min(1.0) } else { 0.0 };
    let part = |zone: Option<&'a str>| {
        let of_rest = if all_room > EPSILON { room(zone) / all_room } else { of_weights(zone) };
        let own = if zone == Some(own) { stay } else { 0.0 };
        (zone, own + (1.0 - stay) * of_rest)
    };
    weights.keys().map(|zone| part(*zone)).collect()
}

impl<'a> TrafficShare<'a> {
    /// The portion that takes the next request: one of `portions`, by their odds. `random` has 64 random bits. `None` if there
    /// are no portions.
    #[must_use]
    pub fn choose_weighted(portions: &[Self], random: u64) -> Option<&Self> {
        weighted_index(portions.iter().map(|portion| portion.odds), random).map(|place| &portions[place])
    }
}

/// A random place, by its odds. `None` if there is no place.
pub(crate) fn weighted_index(odds: impl Iterator<Item = f64>, random: u64) -> Option<usize> {
    #[allow(clippy::cast_precision_loss)] // 53 bits fit.
    let mut left = (random >> 11) as f64 / 9_007_199_254_740_992.0;
    let mut last = None;
    for (place, odds) in odds.enumerate() {
        last = Some(place);
        if left < odds {
            break;
        }
        left -= odds;
    }
    last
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

    /// Sends `requests` from random callers, and returns which part stayed in its zone, and what the busiest instance got
    /// beside the mean. `zones` has how many callers and how many instances there are in each zone.
    fn spread(zones: &[(&str, usize, usize)], requests: usize) -> (f64, f64) {
        let label = |text: &str| text.parse().expect("a label");
        let node = tidings_core::NodeName::new("n").expect("a name");
        let instances: Vec<_> = zones
            .iter()
            .flat_map(|(zone, _, instances)| (0..*instances).map(move |id| (*zone, id)))
            .map(|(zone, id)| {
                let id = label(&format!("{zone}-{id}"));
                (zone, Instance::new(label("web"), id, node.clone(), ([10, 0, 0, 7], 80).into()))
            })
            .collect();
        let callers: BTreeMap<_, _> =
            zones.iter().map(|(zone, callers, _)| ((*zone).to_owned(), *callers)).collect();
        let all = callers.values().sum();
        let portions = |own| {
            let known = CallerCounts { own_zone: Some(own), by_zone: &callers, total: all };
            split_by_zone(instances.iter().map(|(zone, one)| (Some(*zone), one)).collect(), known)
        };
        let portions: Vec<_> = zones.iter().map(|(zone, ..)| portions(*zone)).collect();
        let mut rng = Rng::new(40);
        let mut stayed = 0_u32;
        let mut counts = BTreeMap::<_, u32>::new();
        for _ in 0..requests {
            let mut caller = rng.random_below(all);
            let mut of_caller = |(_, callers, _): &&(&str, usize, usize)| {
                let is_it = caller < *callers;
                caller = caller.saturating_sub(*callers);
                is_it
            };
            let from = zones.iter().take_while(|zone| !of_caller(zone)).count();
            let portion =
                TrafficShare::choose_weighted(&portions[from], rng.next_u64()).expect("there are instances");
            stayed += u32::from(portion.zone == Some(zones[from].0));
            *counts.entry(&rng.pick(&portion.instances).expect("it has some").id).or_default() += 1;
        }
        let all = count_as_f64(requests);
        let most = f64::from(*counts.values().max().expect("requests"));
        (f64::from(stayed) / all, most * count_as_f64(instances.len()) / all)
    }

    #[test]
    fn requests_stay_near_and_no_instance_gets_much_more_than_the_others() {
        for (zones, stay) in [
            ([("a", 10, 4), ("b", 10, 4), ("c", 10, 4)], 1.0),
            ([("a", 10, 6), ("b", 10, 4), ("c", 10, 2)], 0.83),
            ([("a", 20, 4), ("b", 5, 4), ("c", 5, 4)], 0.67),
            ([("a", 10, 6), ("b", 10, 6), ("c", 10, 0)], 0.67),
            ([("a", 10, 0), ("b", 0, 3), ("c", 0, 3)], 0.0),
            ([("a", 1, 1), ("b", 98, 98), ("c", 1, 1)], 1.0),
        ] {
            let (stayed, most) = spread(&zones, 100_000);
            assert!((stayed - stay).abs() < 0.01, "{zones:?}: {stayed} stayed");
            assert!(most < 1.2, "{zones:?}: {most} times the mean");
        }
    }

    #[test]
    fn the_word_any_is_no_zone() {
        assert_eq!(
            [" ANY\n", "Any-1"].map(str::parse),
            [Ok(ZonePreference::Any), Ok(ZonePreference::Zone("Any-1".to_owned()))]
        );
    }
}
