//! What happens to datagrams and streams on their way.

mod rule;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::Rng;

use crate::node::NodeIndex;
use rule::ActiveRule;
pub use rule::{LinkFault, Links, Rule, RuleId};

/// A share, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PerMille(pub u16);

/// The network between all nodes. Its fields may be changed at any time. Faults of some links only, or for some time
/// only, are [`Rule`]s.
#[derive(Debug, Clone)]
pub struct Network {
    /// The shortest and the longest time that a datagram travels. All times between them are equally likely, so
    /// datagrams overtake each other.
    pub latency: (Duration, Duration),
    /// The mean of a further delay, which is exponentially distributed: a few datagrams are very late.
    pub tail: Duration,
    /// The share of datagrams that are lost.
    pub loss: PerMille,
    /// The share of datagrams that arrive twice.
    pub duplicates: PerMille,
    /// The share of datagrams that are held back, so that many others overtake them.
    pub held: PerMille,
    /// The longest time for which such a datagram is held back.
    pub hold: Duration,
    /// What goes wrong with streams.
    pub streams: StreamFault,
    /// How many bytes per second each link carries in each direction, if that is limited. Each stream gets this rate,
    /// and so do all datagrams on a link together.
    pub bandwidth: Option<NonZeroU32>,
    /// When each link will have sent the datagrams in its queue, since the start of the simulation.
    link_busy_until: BTreeMap<(NodeIndex, NodeIndex), Duration>,
    rules: BTreeMap<RuleId, ActiveRule>,
    next_rule_id: u64,
}

/// What goes wrong with streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamFault {
    /// No fault.
    None,
    /// No stream can be opened.
    Refused,
    /// Streams are opened, and nothing ever comes through.
    Stalled,
    /// Each message takes longer by this time.
    Slow(Duration),
    /// Streams break after this number of messages.
    Broken(u32),
}

impl Default for Network {
    /// Datagrams take one millisecond one way, and nothing goes wrong.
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
            link_busy_until: BTreeMap::new(),
            rules: BTreeMap::new(),
            next_rule_id: 0,
        }
    }
}

/// What happens to one datagram, by all rules together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LinkEffects {
    pub is_lost: bool,
    pub is_duplicated: bool,
    pub extra_delay: Duration,
    pub is_corrupted: bool,
}

/// A datagram that was just sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SentDatagram {
    /// When it was sent, since the start of the simulation.
    pub sent_at: Duration,
    pub from: NodeIndex,
    pub to: NodeIndex,
    /// How many bytes it has.
    pub len: usize,
}

impl Network {
    /// Lets `rule` hold until it is [lifted](Self::remove_rule).
    pub fn add_rule(&mut self, rule: Rule) -> RuleId {
        let id = RuleId(self.next_rule_id);
        self.next_rule_id += 1;
        self.rules.insert(id, ActiveRule::new(rule));
        id
    }

    /// Ends a rule.
    pub fn remove_rule(&mut self, rule: RuleId) {
        self.rules.remove(&rule);
    }

    /// Cuts the link from `from` to `to`. The way back stays open.
    pub fn cut(&mut self, from: NodeIndex, to: NodeIndex) {
        self.add_rule(Rule { links: Links::from_to([from], [to]), trouble: LinkFault::Cut });
    }

    /// Cuts all links between the nodes in `one` and those in `other`, both ways.
    pub fn partition(&mut self, one: &[NodeIndex], other: &[NodeIndex]) {
        let links = Links::between(one.iter().copied(), other.iter().copied());
        self.add_rule(Rule { links, trouble: LinkFault::Cut });
    }

    /// Ends all rules.
    pub fn heal(&mut self) {
        self.rules.clear();
    }

    /// Decides what happens to a datagram.
    pub(crate) fn sample_link_effects(&mut self, rng: &mut Rng, sent: SentDatagram) -> LinkEffects {
        let mut verdict = LinkEffects::default();
        for rule in self.rules.values_mut().filter(|rule| rule.affects_link(sent.from, sent.to)) {
            rule.apply_to_datagram(rng, sent, &mut verdict);
        }
        verdict.is_lost = verdict.is_lost || sample_bernoulli(rng, self.loss);
        if !verdict.is_lost {
            self.apply_bandwidth_limit(sent, &mut verdict);
        }
        verdict.is_duplicated =
            !verdict.is_lost && sample_bernoulli(rng, self.duplicates) || verdict.is_duplicated;
        verdict
    }

    /// Delays a datagram behind the earlier ones on a link with limited bandwidth, or drops it if the queue is full.
    fn apply_bandwidth_limit(&mut self, sent: SentDatagram, verdict: &mut LinkEffects) {
        const MAX_QUEUE_DELAY: Duration = Duration::from_secs(1);
        let Some(bandwidth) = self.bandwidth else { return };
        let busy_until = self.link_busy_until.entry((sent.from, sent.to)).or_default();
        let queued = busy_until.saturating_sub(sent.sent_at);
        if queued > MAX_QUEUE_DELAY {
            verdict.is_lost = true;
            return;
        }
        let delay = queued + Duration::from_micros(sent.len as u64 * 1_000_000 / u64::from(bandwidth.get()));
        *busy_until = sent.sent_at + delay;
        verdict.extra_delay += delay;
    }

    pub(crate) fn is_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.rules.values().any(|rule| rule.is_cut() && rule.affects_link(from, to))
    }

    /// What goes wrong with streams from `from` to `to`. Of several rules, the latest one counts.
    pub(crate) fn stream_fault(&self, from: NodeIndex, to: NodeIndex) -> StreamFault {
        let of_rule = self.rules.values().filter(|rule| rule.affects_link(from, to));
        of_rule.filter_map(ActiveRule::stream_fault).next_back().unwrap_or(self.streams)
    }

    /// How long a datagram, or a message on a stream, is on its way.
    pub(crate) fn sample_latency(&self, rng: &mut Rng) -> Duration {
        let (least, most) = self.latency;
        let travel = least
            + sample_uniform_duration(rng, most.saturating_sub(least))
            + sample_exponential_duration(rng, self.tail);
        if sample_bernoulli(rng, self.held) {
            travel + sample_uniform_duration(rng, self.hold)
        } else {
            travel
        }
    }
}

pub(crate) fn sample_bernoulli(rng: &mut Rng, share: PerMille) -> bool {
    share.0 > 0 && rng.random_ratio(share.0.into(), 1_000)
}

/// A random time up to `span`. Each microsecond is equally likely.
pub(crate) fn sample_uniform_duration(rng: &mut Rng, span: Duration) -> Duration {
    let micros = usize::try_from(span.as_micros()).expect("a span of virtual time fits");
    if micros == 0 { span } else { Duration::from_micros(rng.random_below(micros + 1) as u64) }
}

/// A random time, exponentially distributed around `mean`, with an error of a few hundredths. The number of coins that
/// come up heads in a row is a logarithm to base two. Between two whole numbers, the logarithm is taken for a straight
/// line. So all machines get the same time, without a mathematics library.
pub(crate) fn sample_exponential_duration(rng: &mut Rng, mean: Duration) -> Duration {
    if mean.is_zero() {
        return mean;
    }
    let word = rng.next_u64();
    let heads = u64::from(word.leading_ones().min(32));
    let part = u64::from(u32::MAX) & word;
    // ln 2, in 1/65,536. The part between two whole numbers is multiplied by it, too.
    const LN_2: u64 = 45_426;
    let logarithm = heads * LN_2 + ((part * LN_2) >> 32);
    Duration::from_micros((u64::try_from(mean.as_micros()).unwrap_or(u64::MAX) / 16 * logarithm) >> 12)
}

// Earlier names, which programs may still use.

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exponential_has_its_mean_and_its_tail() {
        let mut rng = Rng::new(1);
        let mean = Duration::from_millis(100);
        let mut drawn: Vec<_> =
            (0..100_000).map(|_| sample_exponential_duration(&mut rng, mean).as_secs_f64()).collect();
        drawn.sort_by(f64::total_cmp);
        let average = drawn.iter().sum::<f64>() / 1e5;
        assert!((average - 0.1).abs() < 0.006, "{average}");
        // The median of an exponential distribution is 0.69 of its mean. One value in a thousand is above 6.9 times the
        // mean.
        assert!((drawn[50_000] - 0.0693).abs() < 0.003, "{}", drawn[50_000]);
        assert!((drawn[99_900] - 0.69).abs() < 0.06, "{}", drawn[99_900]);
    }
}
