//! The model of the simulated network: latency, loss, duplication, reordering, bandwidth and stream faults.
//!
//! [`Network`] holds the conditions that apply to all links, and [`Rule`]s add faults to particular links.
//! All randomness comes from the simulation's seeded generator and uses integer arithmetic, so results are
//! the same on every machine.

mod bandwidth;
mod fault_rule;
mod path_quality;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Rng;

use crate::sim_node::NodeIndex;
pub(crate) use bandwidth::STREAM_QUEUE_DELAY;
use bandwidth::{Bottleneck, Queue};
use fault_rule::ActiveRule;
pub use fault_rule::{LinkFault, Links, Rule, RuleId};
pub(crate) use path_quality::PathQuality;

/// The payload of a full-sized stream segment, as for TCP over Ethernet.
pub(crate) const SEGMENT_BYTES: usize = 1_448;

/// A probability or fraction in thousandths. For example, `PerMille(100)` is 10%.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PerMille(pub u16);

/// The conditions of the network between all simulated nodes. The fields may be changed at any time. Use a
/// [`Rule`] for a fault that is temporary or affects only some links.
#[derive(Debug, Clone)]
pub struct Network {
    /// The minimum and maximum one-way latency. Each datagram's latency is drawn uniformly from this range,
    /// so datagrams can be reordered.
    pub latency: (Duration, Duration),
    /// The mean of an additional, exponentially distributed delay, which makes a few datagrams very late.
    pub tail: Duration,
    /// The fraction of datagrams and stream segments that are lost.
    pub loss: PerMille,
    /// The fraction of datagrams that are delivered twice.
    pub duplicates: PerMille,
    /// The fraction of datagrams that get an extra delay of up to the duration in the `hold` field, so that
    /// many later datagrams overtake them.
    pub held: PerMille,
    /// The maximum extra delay of a datagram that is held back. The `held` field sets the fraction of such
    /// datagrams.
    pub hold: Duration,
    /// The fault that applies to all streams, unless a [`Rule`] overrides it for some links.
    pub streams: StreamFault,
    /// The bandwidth of each link in each direction, in bytes per second, or `None` for no limit. A link's
    /// streams and datagrams share it. Use [`limit_bandwidth`](Self::limit_bandwidth) for particular links or nodes.
    pub bandwidth: Option<NonZeroU32>,
    /// The queue of each link, for the limit in `bandwidth`.
    link_queues: BTreeMap<(NodeIndex, NodeIndex), Queue>,
    bottlenecks: BTreeMap<RuleId, Bottleneck>,
    /// The links with a latency of their own, which replaces `latency`.
    link_latencies: BTreeMap<RuleId, (Links, (Duration, Duration))>,
    rules: BTreeMap<RuleId, ActiveRule>,
    next_rule_id: u64,
}

/// A fault that affects streams, the simulator's equivalent of TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamFault {
    /// Streams work normally.
    None,
    /// Every attempt to open a stream is refused.
    Refused,
    /// Streams open, but never deliver any data.
    Stalled,
    /// Each message on a stream is delayed by this additional time.
    Slow(Duration),
    /// A stream breaks after one side has sent this number of messages.
    Broken(u32),
}

impl Default for Network {
    /// Returns a fault-free network with a one-way latency of one millisecond.
    fn default() -> Self {
        let millisecond = Duration::from_millis(1);
        Self {
            latency: (millisecond, millisecond),
            tail: Duration::ZERO,
            loss: PerMille(0),
            duplicates: PerMille(0),
            held: PerMille(0),
            hold: Duration::ZERO,
            streams: StreamFault::None,
            bandwidth: None,
            link_queues: BTreeMap::new(),
            bottlenecks: BTreeMap::new(),
            link_latencies: BTreeMap::new(),
            rules: BTreeMap::new(),
            next_rule_id: 0,
        }
    }
}

/// The combined effect of all network faults on one datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DatagramFaultEffects {
    pub is_lost: bool,
    pub is_duplicated: bool,
    pub extra_delay: Duration,
    pub is_corrupted: bool,
}

/// The metadata of a datagram or stream segment that is entering the network.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DatagramMetadata {
    /// When the datagram was sent, measured from the start of the simulation.
    pub sent_at: Duration,
    pub from: NodeIndex,
    pub to: NodeIndex,
    /// The size of the datagram, in bytes.
    pub len: usize,
}

impl Network {
    /// Activates `rule`, and returns the id with which it can be [removed](Self::remove_rule).
    pub fn add_rule(&mut self, rule: Rule) -> RuleId {
        let id = self.allocate_rule_id();
        self.rules.insert(id, ActiveRule::new(rule));
        id
    }

    /// Gives `links` their own minimum and maximum latency, until the returned rule is removed.
    pub(crate) fn set_link_latency(&mut self, links: Links, latency: (Duration, Duration)) -> RuleId {
        let id = self.allocate_rule_id();
        self.link_latencies.insert(id, (links, latency));
        id
    }

    /// Returns the minimum and maximum latency of a link. If several rules apply, the most recently added one wins.
    fn link_latency(&self, from: NodeIndex, to: NodeIndex) -> (Duration, Duration) {
        let own = self.link_latencies.values().rfind(|(links, _)| links.contains(from, to));
        own.map_or(self.latency, |&(_, latency)| latency)
    }

    fn allocate_rule_id(&mut self) -> RuleId {
        self.next_rule_id += 1;
        RuleId(self.next_rule_id - 1)
    }

    /// Removes a rule, which ends its fault.
    pub fn remove_rule(&mut self, rule: RuleId) {
        self.rules.remove(&rule);
        self.bottlenecks.remove(&rule);
        self.link_latencies.remove(&rule);
    }

    /// Cuts the link from `from` to `to`. The reverse direction keeps working.
    pub fn cut(&mut self, from: NodeIndex, to: NodeIndex) {
        self.add_rule(Rule { links: Links::from_to([from], [to]), fault: LinkFault::Cut });
    }

    /// Cuts all links between the nodes in `side_a` and the nodes in `side_b`, in both directions.
    pub fn partition(&mut self, side_a: &[NodeIndex], side_b: &[NodeIndex]) {
        let links = Links::between(side_a.iter().copied(), side_b.iter().copied());
        self.add_rule(Rule { links, fault: LinkFault::Cut });
    }

    /// Removes all rules, including cuts and partitions.
    pub fn heal(&mut self) {
        self.rules.clear();
        self.bottlenecks.clear();
        self.link_latencies.clear();
    }

    /// Randomly decides whether a datagram is lost, duplicated, delayed or corrupted.
    pub(crate) fn sample_link_effects(
        &mut self,
        rng: &mut Rng,
        datagram: DatagramMetadata,
    ) -> DatagramFaultEffects {
        let mut effects = DatagramFaultEffects::default();
        for rule in self.rules.values_mut().filter(|rule| rule.affects_link(datagram.from, datagram.to)) {
            rule.apply_to_datagram(rng, datagram, &mut effects);
        }
        effects.is_lost = effects.is_lost || sample_bernoulli(rng, self.loss);
        if !effects.is_lost {
            match self.enqueue_datagram(datagram) {
                Some(delay) => effects.extra_delay += delay,
                None => effects.is_lost = true,
            }
        }
        if !effects.is_lost {
            effects.is_duplicated |= sample_bernoulli(rng, self.duplicates);
        }
        effects
    }

    /// Randomly decides whether a stream's segment is lost, or fails its checksum.
    pub(crate) fn sample_segment_loss(&mut self, rng: &mut Rng, segment: DatagramMetadata) -> bool {
        let mut effects = DatagramFaultEffects::default();
        for rule in self.rules.values_mut() {
            if rule.affects_segments() && rule.affects_link(segment.from, segment.to) {
                rule.apply_to_datagram(rng, segment, &mut effects);
            }
        }
        effects.is_lost || effects.is_corrupted || sample_bernoulli(rng, self.loss)
    }

    pub(crate) fn is_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.rules.values().any(|rule| rule.is_cut() && rule.affects_link(from, to))
    }

    /// Returns the fault of streams from `from` to `to`. If several rules apply, the most recently added one
    /// wins.
    pub(crate) fn stream_fault(&self, from: NodeIndex, to: NodeIndex) -> StreamFault {
        let matching_rules = self.rules.values().filter(|rule| rule.affects_link(from, to));
        matching_rules.filter_map(ActiveRule::stream_fault).next_back().unwrap_or(self.streams)
    }

    /// Draws a random one-way latency for a datagram or a stream message. `to` is `None` if no node has the
    /// destination address.
    pub(crate) fn sample_latency(&self, rng: &mut Rng, from: NodeIndex, to: Option<NodeIndex>) -> Duration {
        let (min_latency, max_latency) = to.map_or(self.latency, |to| self.link_latency(from, to));
        let latency = min_latency
            + sample_uniform_duration(rng, max_latency.saturating_sub(min_latency))
            + sample_exponential_duration(rng, self.tail);
        if sample_bernoulli(rng, self.held) {
            latency + sample_uniform_duration(rng, self.hold)
        } else {
            latency
        }
    }
}

pub(crate) fn sample_bernoulli(rng: &mut Rng, probability: PerMille) -> bool {
    probability.0 > 0 && rng.random_ratio(probability.0.into(), 1_000)
}

/// Draws a duration uniformly from zero to `max_duration` inclusive, in whole microseconds.
pub(crate) fn sample_uniform_duration(rng: &mut Rng, max_duration: Duration) -> Duration {
    let micros = usize::try_from(max_duration.as_micros()).expect("a simulated duration fits into usize");
    if micros == 0 { max_duration } else { Duration::from_micros(rng.random_below(micros + 1) as u64) }
}

/// Draws a duration from an approximately exponential distribution with the given `mean`. The error is a few
/// percent.
///
/// The number of leading one bits in a random word gives the whole part of a base-2 logarithm, and the
/// fraction is interpolated linearly. This avoids floating-point functions, whose results may differ between
/// platforms.
pub(crate) fn sample_exponential_duration(rng: &mut Rng, mean: Duration) -> Duration {
    if mean.is_zero() {
        return mean;
    }
    let random_bits = rng.next_u64();
    let whole_part = u64::from(random_bits.leading_ones().min(32));
    let fraction = u64::from(u32::MAX) & random_bits;
    // ln 2 in units of 1/65,536, which converts the base-2 logarithm to a natural one.
    const LN_2_FIXED_POINT: u64 = 45_426;
    let logarithm = whole_part * LN_2_FIXED_POINT + ((fraction * LN_2_FIXED_POINT) >> 32);
    Duration::from_micros((u64::try_from(mean.as_micros()).unwrap_or(u64::MAX) / 16 * logarithm) >> 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_samples_have_the_expected_mean_median_and_tail() {
        let mut rng = Rng::new(1);
        let mean = Duration::from_millis(100);
        let mut samples: Vec<_> =
            (0..100_000).map(|_| sample_exponential_duration(&mut rng, mean).as_secs_f64()).collect();
        samples.sort_by(f64::total_cmp);
        let average = samples.iter().sum::<f64>() / 1e5;
        assert!((average - 0.1).abs() < 0.006, "{average}");
        // The median of an exponential distribution is 0.69 times its mean, and one sample in a thousand
        // exceeds 6.9 times the mean.
        assert!((samples[50_000] - 0.0693).abs() < 0.003, "{}", samples[50_000]);
        assert!((samples[99_900] - 0.69).abs() < 0.06, "{}", samples[99_900]);
    }
}
