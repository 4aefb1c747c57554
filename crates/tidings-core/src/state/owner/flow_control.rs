//! Flow control: limits this node's write rate while the cluster produces more updates than gossip can
//! spread.
//!
//! This follows section 4 of the Scuttlebutt paper (van Renesse, Dumitriu, Gough and Thomas 2008). A round is
//! *congested* if a peer still lacks many updates afterwards, and TCP streams are not delivering them either.
//! A node has no limit until three congested rounds in a row. It then cuts its rate by a quarter, and raises
//! it again while rounds are uncongested. When two limited nodes gossip, they divide the sum of their limits
//! according to how much each wants to write.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::config::{Config, TopicOverflow};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::WriteQuota;

/// The number of consecutive congested rounds that lowers the rate limit, and of consecutive uncongested
/// rounds that raises it.
const ROUNDS_PER_ADJUSTMENT: u32 = 3;
/// The factor by which the rate is multiplied at the first decrease in a period of congestion.
const FIRST_DECREASE_FACTOR: f64 = 0.75;
/// The factor by which the rate is multiplied at each further decrease while the congestion lasts.
const REPEATED_DECREASE_FACTOR: f64 = 0.5;
/// The number of consecutive uncongested rounds after which the rate limit is removed.
const UNCONGESTED_ROUNDS_TO_LIFT_LIMIT: u32 = 60;
/// The number of consecutive rounds for which a lagging peer (one that still lacks updates after this node
/// has sent it some) counts as congestion. A peer that lags for longer has some other problem.
const MAX_LAGGING_ROUNDS: u32 = 32;
/// The maximum number of gossip intervals for which one write, however large, can delay the following writes.
const MAX_WRITE_DELAY_INTERVALS: f64 = 64.0;
/// For how many rounds after a fast TCP transfer peers that lack updates do not count as congestion. A
/// transfer is fast if it delivers everything requested within one gossip interval, which shows that peers
/// can catch up over TCP even if datagrams are not enough.
const IGNORE_LAG_AFTER_STREAM_ROUNDS: u32 = 8;
/// The maximum number of lagging peers that are tracked per round.
const MAX_LAGGING_PEERS: usize = 64;

/// The adaptive rate limiter for the local node's writes. All amounts are bytes of keys and values, and all
/// rates are bytes per gossip interval.
#[derive(Debug)]
pub(crate) struct FlowControl {
    is_enabled: bool,
    topic_overflow: TopicOverflow,
    gossip_interval: Duration,
    datagram_size: f64,
    /// The floor below which the rate limit is never lowered.
    min_bytes_per_round: f64,
    limit: Option<WriteRateLimit>,
    /// The number of bytes written since the current round began.
    bytes_written_this_round: f64,
    /// The number of bytes written in a recent busy round. It decays by an eighth in each round with fewer
    /// writes.
    recent_peak_bytes_per_round: f64,
    /// The peers that were sent updates in this round, but still lack some.
    lagging_peers: Vec<NodeId>,
    /// The peers that lagged in the previous round, each with the number of consecutive rounds in which it
    /// lagged.
    lagging_rounds_by_peer: BTreeMap<NodeId, u32>,
    /// The number of consecutive congested rounds so far.
    congested_rounds: u32,
    /// The number of consecutive uncongested rounds so far.
    uncongested_rounds: u32,
    /// The number of further rounds in which peers that lack updates do not count as congestion, because a
    /// recent TCP transfer brought a peer up to date quickly.
    ignore_lag_rounds_left: u32,
}

/// A token bucket that enforces the current rate limit.
#[derive(Debug, Clone, Copy)]
struct WriteRateLimit {
    bytes_per_round: f64,
    /// The write rate at which congestion began. Once congestion ends, the limit rises in multiples of one
    /// sixteenth of this rate.
    rate_at_congestion_start: f64,
    /// The number of bytes that could be written immediately as of `refilled_at`. Negative after a large
    /// write.
    available_bytes: f64,
    refilled_at: Moment,
    /// Whether a write was throttled, and the token bucket has been empty at the start of every round since.
    is_throttled: bool,
}

impl FlowControl {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            is_enabled: config.flow_control,
            topic_overflow: config.topic_overflow,
            gossip_interval: config.interval,
            datagram_size: config.datagram as f64,
            min_bytes_per_round: 1.0,
            limit: None,
            bytes_written_this_round: 0.0,
            recent_peak_bytes_per_round: 0.0,
            lagging_peers: Vec::new(),
            lagging_rounds_by_peer: BTreeMap::new(),
            congested_rounds: 0,
            uncongested_rounds: 0,
            ignore_lag_rounds_left: 0,
        }
    }

    /// Returns whether a write was recently throttled and the token bucket has not refilled yet.
    pub(crate) fn is_throttled(&self) -> bool {
        self.limit.is_some_and(|limit| limit.is_throttled)
    }

    /// Admits a write of `bytes` bytes, or returns as an error how long to wait before retrying.
    pub(crate) fn admit_write(&mut self, bytes: usize, now: Moment) -> Result<(), Duration> {
        self.admit_write_keeping_reserve(0.0, bytes, now)
    }

    /// Admits a topic publication of `bytes` bytes, or returns as an error how long to wait before retrying.
    /// Publications may use only half of the token bucket, so that they cannot starve ordinary writes.
    pub(crate) fn admit_publication(&mut self, bytes: usize, now: Moment) -> Result<(), Duration> {
        if self.topic_overflow == TopicOverflow::DropOldest {
            // The publisher paces itself, and a lagging peer gets a gap instead of slowing it down.
            self.count_paced_write(bytes);
            return Ok(());
        }
        let max_burst = self.limit.map_or(0.0, |limit| limit.max_burst(self.datagram_size));
        self.admit_write_keeping_reserve(max_burst / 2.0, bytes, now)
    }

    /// Counts a write towards the measured rate, without delaying other writes.
    pub(crate) fn count_paced_write(&mut self, bytes: usize) {
        self.bytes_written_this_round += bytes as f64;
    }

    /// Accounts for a write of `bytes` bytes that must not be delayed. Later writes wait longer to make up
    /// for it.
    pub(crate) fn charge_write(&mut self, bytes: usize, now: Moment) {
        let bytes = bytes as f64;
        if let Some(limit) = &mut self.limit {
            limit.refill(self.gossip_interval, self.datagram_size, now);
            limit.available_bytes =
                (limit.available_bytes - bytes).max(-MAX_WRITE_DELAY_INTERVALS * limit.bytes_per_round);
        }
        self.bytes_written_this_round += bytes;
    }

    fn admit_write_keeping_reserve(
        &mut self,
        reserve: f64,
        bytes: usize,
        now: Moment,
    ) -> Result<(), Duration> {
        if let Some(limit) = &mut self.limit {
            limit.refill(self.gossip_interval, self.datagram_size, now);
            if limit.available_bytes <= reserve {
                limit.is_throttled = true;
                let intervals = ((reserve - limit.available_bytes) / limit.bytes_per_round)
                    .min(MAX_WRITE_DELAY_INTERVALS);
                return Err(self.gossip_interval.mul_f64(intervals) + Duration::from_millis(1));
            }
        }
        self.charge_write(bytes, now);
        Ok(())
    }

    /// Records that updates were sent to `peer` in this round, and whether the peer still lacks some.
    pub(crate) fn record_delivery(&mut self, peer: NodeId, is_lagging: bool) {
        self.lagging_peers.retain(|&lagging_peer| lagging_peer != peer);
        if is_lagging && self.is_enabled && self.lagging_peers.len() < MAX_LAGGING_PEERS {
            self.lagging_peers.push(peer);
        }
    }

    /// Records that a stream delivered everything that a peer requested, and took `duration` to do so.
    pub(crate) fn on_stream_served(&mut self, duration: Duration) {
        if duration <= self.gossip_interval {
            self.ignore_lag_rounds_left = IGNORE_LAG_AFTER_STREAM_ROUNDS;
        }
    }

    /// Starts a new round in a cluster of `node_count` nodes, and adjusts the rate limit according to whether
    /// the previous round was congested.
    pub(crate) fn begin_round(&mut self, node_count: usize, now: Moment) {
        self.recent_peak_bytes_per_round = std::mem::take(&mut self.bytes_written_this_round)
            .max(self.recent_peak_bytes_per_round * 7.0 / 8.0);
        let previous_lagging_rounds = std::mem::take(&mut self.lagging_rounds_by_peer);
        let lagging_rounds = |peer| {
            previous_lagging_rounds
                .get(&peer)
                .map_or(1, |lagging_rounds: &u32| lagging_rounds.saturating_add(1))
        };
        self.lagging_rounds_by_peer =
            self.lagging_peers.drain(..).map(|peer| (peer, lagging_rounds(peer))).collect();
        let is_congested = self.ignore_lag_rounds_left == 0
            && self.lagging_rounds_by_peer.values().any(|&rounds| rounds <= MAX_LAGGING_ROUNDS);
        self.ignore_lag_rounds_left = self.ignore_lag_rounds_left.saturating_sub(1);
        if is_congested {
            self.congested_rounds = self.congested_rounds.saturating_add(1);
            self.uncongested_rounds = 0;
        } else {
            self.congested_rounds = 0;
            self.uncongested_rounds = self.uncongested_rounds.saturating_add(1);
        }
        self.min_bytes_per_round = self.datagram_size / 4.0 / node_count.max(1) as f64;
        if is_congested && self.congested_rounds.is_multiple_of(ROUNDS_PER_ADJUSTMENT) {
            self.decrease_rate(now);
        }
        if self.uncongested_rounds >= UNCONGESTED_ROUNDS_TO_LIFT_LIMIT {
            self.limit = None;
        }
        if let Some(limit) = &mut self.limit {
            if !is_congested && self.uncongested_rounds.is_multiple_of(ROUNDS_PER_ADJUSTMENT) {
                // Each increase is larger than the previous one, for as long as there is no congestion.
                let streaks = f64::from(self.uncongested_rounds / ROUNDS_PER_ADJUSTMENT);
                limit.bytes_per_round = (limit.bytes_per_round
                    + streaks * limit.rate_at_congestion_start / 16.0)
                    .min(f64::from(WriteQuota::MAX_RATE));
            }
            limit.refill(self.gossip_interval, self.datagram_size, now);
            limit.is_throttled &= limit.available_bytes <= 0.0;
        }
    }

    fn decrease_rate(&mut self, now: Moment) {
        let initial_limit = self.initial_limit(now);
        let limit = self.limit.get_or_insert(initial_limit);
        // Start from the rate that was actually used, because unused allowance did not cause the congestion.
        let rate = limit.bytes_per_round.min(self.recent_peak_bytes_per_round);
        if self.congested_rounds == ROUNDS_PER_ADJUSTMENT {
            limit.rate_at_congestion_start = rate.max(4.0 * self.min_bytes_per_round);
        }
        let decrease_factor = if self.congested_rounds > ROUNDS_PER_ADJUSTMENT {
            REPEATED_DECREASE_FACTOR
        } else {
            FIRST_DECREASE_FACTOR
        };
        limit.bytes_per_round = (decrease_factor * rate).max(self.min_bytes_per_round);
    }

    /// Returns the starting token bucket for a node that had no limit. The caller sets the real rate.
    fn initial_limit(&self, now: Moment) -> WriteRateLimit {
        WriteRateLimit {
            bytes_per_round: f64::MAX,
            rate_at_congestion_start: 0.0,
            available_bytes: self.datagram_size,
            refilled_at: now,
            is_throttled: false,
        }
    }

    /// Returns this node's write rate limit and the rate at which it wants to write, to send to peers.
    /// Returns `None` if this node has no limit.
    pub(crate) fn own_quota(&self) -> Option<WriteQuota> {
        let WriteRateLimit { bytes_per_round: rate, is_throttled, .. } = self.limit?;
        let desired_rate = if is_throttled {
            f64::from(WriteQuota::MAX_RATE)
        } else {
            1.25 * self.recent_peak_bytes_per_round
        };
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // The value is clamped to the range of a quota.
        let to_quota_rate = |amount: f64| amount.clamp(0.0, f64::from(WriteQuota::MAX_RATE)).ceil() as u32;
        Some(WriteQuota { limit: to_quota_rate(rate), wants: to_quota_rate(desired_rate) })
    }

    /// Handles the write quota, if any, of a peer that started an exchange, and returns this node's quota for
    /// the response. If both nodes have a rate limit, they divide the sum of their limits between them.
    pub(crate) fn exchange_quotas(
        &mut self,
        peer_quota: Option<WriteQuota>,
        now: Moment,
    ) -> Option<WriteQuota> {
        if peer_quota.is_some() {
            self.limit_to_current_rate(now);
        }
        let own_quota = self.own_quota();
        if let Some(peer_quota) = peer_quota {
            self.rebalance_with_peer(peer_quota);
        }
        own_quota
    }

    /// Handles the write quota in a peer's response. If both nodes have a rate limit, they divide the sum of
    /// their limits between them. If only the peer has one, this node may start to limit its writes too.
    pub(crate) fn on_quota_reply(&mut self, peer_quota: Option<WriteQuota>, now: Moment) {
        match peer_quota {
            Some(peer_quota) if self.limit.is_some() => self.rebalance_with_peer(peer_quota),
            Some(_) => self.limit_to_current_rate(now),
            None => {}
        }
    }

    /// Limits this node to its recent write rate, because a peer has reported a limit. Does nothing if this
    /// node already has a limit, or has seen no congestion for a long time.
    fn limit_to_current_rate(&mut self, now: Moment) {
        if self.limit.is_none()
            && self.is_enabled
            && self.uncongested_rounds < UNCONGESTED_ROUNDS_TO_LIFT_LIMIT
        {
            let rate = self.recent_peak_bytes_per_round.max(self.min_bytes_per_round);
            self.limit = Some(WriteRateLimit {
                bytes_per_round: rate,
                rate_at_congestion_start: rate.max(4.0 * self.min_bytes_per_round),
                ..self.initial_limit(now)
            });
        }
    }

    /// Divides the sum of this node's and a peer's rate limits between the two, with max-min fairness. A
    /// node's *demand* is the rate at which it wants to write.
    ///
    /// If the sum covers both demands, each node gets its demand plus half of the remainder. Otherwise, a
    /// node that demands at most half of the sum gets its demand and the other gets the rest. If both demand
    /// more, each gets half.
    fn rebalance_with_peer(&mut self, peer_quota: WriteQuota) {
        let (Some(own_quota), Some(limit)) = (self.own_quota(), &mut self.limit) else { return };
        let own_demand = f64::from(own_quota.wants);
        let peer_demand = f64::from(peer_quota.wants);
        let total = limit.bytes_per_round + f64::from(peer_quota.limit);
        let spare_per_node = (total - own_demand - peer_demand) / 2.0;
        let half = total / 2.0;
        limit.bytes_per_round = if spare_per_node >= 0.0 {
            own_demand + spare_per_node
        } else if own_demand <= half {
            own_demand
        } else if peer_demand <= half {
            total - peer_demand
        } else {
            half
        };
        limit.bytes_per_round =
            limit.bytes_per_round.clamp(self.min_bytes_per_round, f64::from(WriteQuota::MAX_RATE));
    }
}

impl WriteRateLimit {
    /// Refills the token bucket for the time since the last refill. The bucket holds at most one datagram or
    /// one gossip interval's worth of bytes, whichever is larger.
    fn refill(&mut self, interval: Duration, datagram_size: f64, now: Moment) {
        let intervals = now.since(self.refilled_at).as_secs_f64() / interval.as_secs_f64();
        let max_credit = self.max_burst(datagram_size);
        self.available_bytes = (self.available_bytes + self.bytes_per_round * intervals)
            .clamp(-MAX_WRITE_DELAY_INTERVALS * self.bytes_per_round, max_credit);
        self.refilled_at = now;
    }

    fn max_burst(&self, datagram_size: f64) -> f64 {
        datagram_size.max(self.bytes_per_round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn rate_limit(flow_control: &FlowControl) -> Option<f64> {
        flow_control.limit.map(|limit| limit.bytes_per_round)
    }

    fn at_second(second: u64) -> Moment {
        Moment::default() + SECOND * u32::try_from(second).unwrap()
    }

    /// Returns the flow control of a node that tried to write 800 bytes in each of `rounds` rounds, of which
    /// the last `congested_rounds` were congested.
    fn simulate_write_rounds(rounds: u64, congested_rounds: u64) -> FlowControl {
        let mut flow_control = FlowControl::new(&Config::new("test"));
        for round in 0..rounds {
            let _ = flow_control.admit_write(800, at_second(round));
            flow_control.record_delivery(NodeId(1), round + congested_rounds >= rounds);
            flow_control.begin_round(10, at_second(round));
        }
        flow_control
    }

    #[test]
    fn limits_writes_only_after_three_congested_rounds() {
        assert_eq!(rate_limit(&simulate_write_rounds(50, 0)), None);
        assert_eq!(rate_limit(&simulate_write_rounds(50, 2)), None);
        let rate = rate_limit(&simulate_write_rounds(50, 3)).unwrap();
        assert!((590.0..=600.0).contains(&rate), "{rate}");
        let lower_rate = rate_limit(&simulate_write_rounds(50, 6)).unwrap();
        assert!((lower_rate - rate / 2.0).abs() < 10.0, "{lower_rate}");
    }

    #[test]
    fn catching_up_within_the_round_clears_peer_lag() {
        let mut flow_control = simulate_write_rounds(50, 2);
        flow_control.record_delivery(NodeId(1), true);
        flow_control.record_delivery(NodeId(1), false);
        flow_control.begin_round(10, at_second(50));
        assert_eq!(rate_limit(&flow_control), None);
    }

    #[test]
    fn a_throttled_write_succeeds_after_the_returned_delay() {
        let mut flow_control = simulate_write_rounds(50, 3);
        let rate = rate_limit(&flow_control).unwrap();
        let now = at_second(50);
        let admitted = (0..100).take_while(|_| flow_control.admit_write(100, now).is_ok()).count();
        assert!((12..=13).contains(&admitted), "a datagram's worth: {admitted}");
        let wait = flow_control.admit_write(100, now).unwrap_err();
        assert!(wait <= SECOND.mul_f64(100.0 / rate) + Duration::from_millis(1), "{wait:?}");
        assert_eq!(flow_control.admit_write(100, now + wait), Ok(()));
        // A large write is admitted, and delays the next one by at most about a minute.
        let later = now + 60 * SECOND;
        assert_eq!(flow_control.admit_write(8 << 20, later), Ok(()));
        let wait = flow_control.admit_write(1, later).unwrap_err();
        assert!(wait <= 64 * SECOND + Duration::from_millis(1), "{wait:?}");
    }

    #[test]
    fn limit_rises_without_congestion_and_is_eventually_lifted() {
        let mut flow_control = simulate_write_rounds(50, 3);
        let initial_rate = rate_limit(&flow_control).unwrap();
        for round in 0..3 {
            flow_control.begin_round(10, at_second(51 + round));
        }
        assert!((rate_limit(&flow_control).unwrap() - initial_rate - 50.0).abs() < 1.0, "a sixteenth of 800");
        for round in 0..60 {
            flow_control.begin_round(10, at_second(54 + round));
        }
        assert_eq!(rate_limit(&flow_control), None);
    }

    #[test]
    fn rate_limit_is_lifted_despite_an_abandoned_throttled_write() {
        let mut flow_control = simulate_write_rounds(50, 3);
        while flow_control.admit_write(1_000, at_second(50)).is_ok() {}
        assert!(flow_control.is_throttled());
        for round in 0..10 {
            flow_control.begin_round(10, at_second(51 + round));
        }
        assert!(!flow_control.is_throttled() && flow_control.limit.is_some(), "it could write again");
        for round in 0..50 {
            flow_control.begin_round(10, at_second(61 + round));
        }
        assert!(flow_control.limit.is_none());
    }

    #[test]
    fn rate_recovers_quickly_after_long_congestion() {
        let mut flow_control = simulate_write_rounds(80, 30);
        assert!(rate_limit(&flow_control).unwrap() < 100.0);
        let rounds = (0..60).find(|round| {
            flow_control.begin_round(10, at_second(80 + round));
            rate_limit(&flow_control).is_none_or(|rate| rate >= 800.0)
        });
        assert!(rounds.unwrap() < 20, "{rounds:?}");
    }

    /// If a peer that lags permanently counted as congestion, then in a cluster of two, a node that cannot
    /// accept some update would throttle the other node forever.
    #[test]
    fn a_permanently_lagging_peer_does_not_count_as_congestion() {
        let mut flow_control = FlowControl::new(&Config::new("test"));
        for round in 0..200 {
            flow_control.record_delivery(NodeId(1), true);
            flow_control.begin_round(2, at_second(round));
        }
        assert_eq!(rate_limit(&flow_control), None);
    }

    #[test]
    fn rebalancing_is_fair_and_preserves_the_total_rate() {
        for (own_quota, peer_quota) in [((100, 10), (20, 90)), ((100, 10), (20, 900)), ((50, 900), (70, 900))]
        {
            let to_quota = |(limit, demand)| WriteQuota { limit, wants: demand };
            let rate_after_rebalance = |(limit, demand): (u32, u32), peer_quota| {
                let rate = f64::from(limit);
                let limit = WriteRateLimit {
                    bytes_per_round: rate,
                    rate_at_congestion_start: rate,
                    available_bytes: 0.0,
                    refilled_at: at_second(0),
                    is_throttled: false,
                };
                let peak_rate = f64::from(demand) / 1.25;
                let mut flow_control = FlowControl {
                    limit: Some(limit),
                    recent_peak_bytes_per_round: peak_rate,
                    ..FlowControl::new(&Config::new("test"))
                };
                flow_control.rebalance_with_peer(to_quota(peer_quota));
                rate_limit(&flow_control).unwrap()
            };
            let own_rate = rate_after_rebalance(own_quota, peer_quota);
            let peer_rate = rate_after_rebalance(peer_quota, own_quota);
            assert!(
                (own_rate + peer_rate - f64::from(own_quota.0 + peer_quota.0)).abs() < 1e-6,
                "{own_rate} {peer_rate}"
            );
            assert!(
                own_rate >= f64::from(own_quota.1.min((own_quota.0 + peer_quota.0) / 2)) - 1e-6,
                "{own_rate}"
            );
        }
    }
}
