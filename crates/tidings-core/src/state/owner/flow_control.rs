//! Flow control: how much this node may write while the cluster gets more news than it takes in.
//!
//! This is section 4 of van Renesse, Dumitriu, Gough and Thomas (2008). No node is limited until three rounds in a row
//! left some node without much of what there was to tell, and no stream brought it. Then each node that sees that
//! writes a quarter less than it did, and more again while all news fits. Two limited nodes that gossip share what both
//! may write. What one does not need, the other one gets.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::WriteQuota;

/// After this many rounds in a row that were too full, a node may write less. After this many that were not, it may
/// write more.
const ROUNDS_PER_ADJUSTMENT: u32 = 3;
/// What is left of the limit after a streak of rounds that were too full, and after each streak that follows at once.
const FIRST_DECREASE_FACTOR: f64 = 0.75;
const REPEATED_DECREASE_FACTOR: f64 = 0.5;
/// After this many rounds in a row that were not too full, a node has no limit.
const UNCONGESTED_ROUNDS_TO_LIFT_LIMIT: u32 = 60;
/// A node that was left without all news for more rounds in a row than this is held up by something else.
const MAX_LAGGING_ROUNDS: u32 = 32;
/// For how many intervals one write, however large, makes the next ones wait at most.
const MAX_DEBT_INTERVALS: f64 = 64.0;
/// For this many rounds, one stream that was served in time shows that streams bring what datagrams do not.
const STREAM_RELIEF_ROUNDS: u32 = 8;
/// How many nodes are remembered that did not get all news in a round.
const MAX_LAGGING_PEERS: usize = 64;

/// What a node may write. All amounts are bytes of keys and values; rates are for an interval.
#[derive(Debug)]
pub(crate) struct FlowControl {
    is_enabled: bool,
    interval: Duration,
    datagram_size: f64,
    /// The lowest limit.
    min_rate: f64,
    limit: Option<WriteRateLimit>,
    /// `written` is what was written since the round began. `pace` is what is written in a busy round. It falls by an
    /// eighth with each round that has less.
    bytes_written_this_round: f64,
    recent_peak_rate: f64,
    /// `left` are the nodes that were told something in this round, but not all. `behind` are those of the last round,
    /// and for how many rounds in a row they were. `full` and `roomy` count the rounds in a row that were too full, or
    /// were not.
    lagging_peers: Vec<NodeId>,
    lagging_rounds_by_peer: BTreeMap<NodeId, u32>,
    congested_rounds: u32,
    uncongested_rounds: u32,
    /// For how many more rounds streams are known to bring what datagrams do not.
    stream_relief_rounds_left: u32,
}

/// The limit of a node.
#[derive(Debug, Clone, Copy)]
struct WriteRateLimit {
    rate: f64,
    /// The rate that was too much.
    congestion_rate: f64,
    /// What may be written at once, and the time at which that was so. It is below zero after a large write.
    credit: f64,
    refilled_at: Moment,
    /// Whether a write had to wait, and there was no credit at the beginning of any round since.
    is_throttled: bool,
}

impl FlowControl {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            is_enabled: config.flow_control,
            interval: config.interval,
            datagram_size: config.datagram as f64,
            min_rate: 1.0,
            limit: None,
            bytes_written_this_round: 0.0,
            recent_peak_rate: 0.0,
            lagging_peers: Vec::new(),
            lagging_rounds_by_peer: BTreeMap::new(),
            congested_rounds: 0,
            uncongested_rounds: 0,
            stream_relief_rounds_left: 0,
        }
    }

    /// Whether a write had to wait lately.
    pub(crate) fn is_throttled(&self) -> bool {
        self.limit.is_some_and(|limit| limit.is_throttled)
    }

    /// Takes a write of `bytes` bytes, or returns how long it has to wait.
    pub(crate) fn admit_write(&mut self, bytes: usize, now: Moment) -> Result<(), Duration> {
        self.admit_above_reserve(0.0, bytes, now)
    }

    /// Takes a publication of `bytes` bytes, or returns how long it has to wait. Half of what may be written at once is
    /// left to writes.
    pub(crate) fn admit_publication(&mut self, bytes: usize, now: Moment) -> Result<(), Duration> {
        let most = self.limit.map_or(0.0, |limit| limit.max_burst(self.datagram_size));
        self.admit_above_reserve(most / 2.0, bytes, now)
    }

    /// Takes a write of `bytes` bytes that does not wait. Later ones wait for it.
    pub(crate) fn charge_write(&mut self, bytes: usize, now: Moment) {
        let bytes = bytes as f64;
        if let Some(limit) = &mut self.limit {
            limit.refill(self.interval, self.datagram_size, now);
            limit.credit = (limit.credit - bytes).max(-MAX_DEBT_INTERVALS * limit.rate);
        }
        self.bytes_written_this_round += bytes;
    }

    fn admit_above_reserve(&mut self, left: f64, len: usize, now: Moment) -> Result<(), Duration> {
        if let Some(limit) = &mut self.limit {
            limit.refill(self.interval, self.datagram_size, now);
            if limit.credit <= left {
                limit.is_throttled = true;
                let intervals = ((left - limit.credit) / limit.rate).min(MAX_DEBT_INTERVALS);
                return Err(self.interval.mul_f64(intervals) + Duration::from_millis(1));
            }
        }
        self.charge_write(len, now);
        Ok(())
    }

    /// Notes that `to` was told something in this round, and whether it still lacks some of that.
    pub(crate) fn record_delivery(&mut self, to: NodeId, is_left: bool) {
        self.lagging_peers.retain(|&other| other != to);
        if is_left && self.is_enabled && self.lagging_peers.len() < MAX_LAGGING_PEERS {
            self.lagging_peers.push(to);
        }
    }

    /// Notes that all that was asked for on a stream was told there, and how long that took.
    pub(crate) fn on_stream_served(&mut self, took: Duration) {
        if took <= self.interval {
            self.stream_relief_rounds_left = STREAM_RELIEF_ROUNDS;
        }
    }

    /// Begins a round, in a cluster of this many nodes. What the last round was like decides on the limit.
    pub(crate) fn begin_round(&mut self, nodes: usize, now: Moment) {
        self.recent_peak_rate =
            std::mem::take(&mut self.bytes_written_this_round).max(self.recent_peak_rate * 7.0 / 8.0);
        let before = std::mem::take(&mut self.lagging_rounds_by_peer);
        let rounds = |to| before.get(&to).map_or(1, |rounds: &u32| rounds.saturating_add(1));
        self.lagging_rounds_by_peer = self.lagging_peers.drain(..).map(|to| (to, rounds(to))).collect();
        let is_full = self.stream_relief_rounds_left == 0
            && self.lagging_rounds_by_peer.values().any(|&rounds| rounds <= MAX_LAGGING_ROUNDS);
        self.stream_relief_rounds_left = self.stream_relief_rounds_left.saturating_sub(1);
        (self.congested_rounds, self.uncongested_rounds) = if is_full {
            (self.congested_rounds.saturating_add(1), 0)
        } else {
            (0, self.uncongested_rounds.saturating_add(1))
        };
        self.min_rate = self.datagram_size / 4.0 / nodes.max(1) as f64;
        if is_full && self.congested_rounds.is_multiple_of(ROUNDS_PER_ADJUSTMENT) {
            self.decrease_rate(now);
        }
        self.limit.take_if(|_| self.uncongested_rounds >= UNCONGESTED_ROUNDS_TO_LIFT_LIMIT);
        if let Some(limit) = &mut self.limit {
            if !is_full && self.uncongested_rounds.is_multiple_of(ROUNDS_PER_ADJUSTMENT) {
                // The steps grow for as long as all news fits.
                let streaks = f64::from(self.uncongested_rounds / ROUNDS_PER_ADJUSTMENT);
                limit.rate = (limit.rate + streaks * limit.congestion_rate / 16.0)
                    .min(f64::from(WriteQuota::MAX_RATE));
            }
            limit.refill(self.interval, self.datagram_size, now);
            limit.is_throttled &= limit.credit <= 0.0;
        }
    }

    fn decrease_rate(&mut self, now: Moment) {
        let start = self.initial_limit(now);
        let limit = self.limit.get_or_insert(start);
        // The part of the limit that the node did not use was no part of what was too much.
        let rate = limit.rate.min(self.recent_peak_rate);
        if self.congested_rounds == ROUNDS_PER_ADJUSTMENT {
            limit.congestion_rate = rate.max(4.0 * self.min_rate);
        }
        let left = if self.congested_rounds > ROUNDS_PER_ADJUSTMENT {
            REPEATED_DECREASE_FACTOR
        } else {
            FIRST_DECREASE_FACTOR
        };
        limit.rate = (left * rate).max(self.min_rate);
    }

    /// The limit of a node that has had none, from `now` on.
    fn initial_limit(&self, now: Moment) -> WriteRateLimit {
        WriteRateLimit {
            rate: f64::MAX,
            congestion_rate: 0.0,
            credit: self.datagram_size,
            refilled_at: now,
            is_throttled: false,
        }
    }

    /// The share to tell others, if there is a limit.
    pub(crate) fn own_quota(&self) -> Option<WriteQuota> {
        let WriteRateLimit { rate, is_throttled: is_short, .. } = self.limit?;
        let wants = if is_short { f64::from(WriteQuota::MAX_RATE) } else { 1.25 * self.recent_peak_rate };
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Bounded, and not below zero.
        let whole = |amount: f64| amount.clamp(0.0, f64::from(WriteQuota::MAX_RATE)).ceil() as u32;
        Some(WriteQuota { limit: whole(rate), wants: whole(wants) })
    }

    /// Takes the share of a node that asks, if it has one, and returns the share to answer. If both nodes have a share,
    /// they divide what both may write.
    pub(crate) fn exchange_quotas(&mut self, theirs: Option<WriteQuota>, now: Moment) -> Option<WriteQuota> {
        if theirs.is_some() {
            self.limit_to_current_rate(now);
        }
        let ours = self.own_quota();
        theirs.into_iter().for_each(|theirs| self.rebalance_with_peer(theirs));
        ours
    }

    /// Takes the share of a node that this one asked. If this node is limited, it told its own share, and both divide
    /// what both may write.
    pub(crate) fn on_quota_reply(&mut self, theirs: Option<WriteQuota>, now: Moment) {
        match theirs {
            Some(theirs) if self.limit.is_some() => self.rebalance_with_peer(theirs),
            Some(_) => self.limit_to_current_rate(now),
            None => {}
        }
    }

    /// Another node is limited. If this one is not, and was not calm for long, it may write what it does now from now
    /// on.
    fn limit_to_current_rate(&mut self, now: Moment) {
        if self.limit.is_none()
            && self.is_enabled
            && self.uncongested_rounds < UNCONGESTED_ROUNDS_TO_LIFT_LIMIT
        {
            let rate = self.recent_peak_rate.max(self.min_rate);
            self.limit = Some(WriteRateLimit {
                rate,
                congestion_rate: rate.max(4.0 * self.min_rate),
                ..self.initial_limit(now)
            });
        }
    }

    /// Divides what both may write with a node that this one gossips with. If there is enough for both, each gets what
    /// it wants, and half of the rest. Otherwise a node that wants no more than half of all gets that, and the other
    /// one gets the rest.
    fn rebalance_with_peer(&mut self, theirs: WriteQuota) {
        let (Some(mine), Some(limit)) = (self.own_quota(), &mut self.limit) else { return };
        let wants = [mine.wants, theirs.wants].map(f64::from);
        let all = limit.rate + f64::from(theirs.limit);
        let spare = (all - wants[0] - wants[1]) / 2.0;
        let half = all / 2.0;
        limit.rate = if spare >= 0.0 {
            wants[0] + spare
        } else if wants[0] <= half {
            wants[0]
        } else if wants[1] <= half {
            all - wants[1]
        } else {
            half
        };
        limit.rate = limit.rate.clamp(self.min_rate, f64::from(WriteQuota::MAX_RATE));
    }
}

impl WriteRateLimit {
    /// Adds the credit for the time since the last call. What may be written at once is a datagram's worth, or what an
    /// interval brings.
    fn refill(&mut self, interval: Duration, datagram: f64, now: Moment) {
        let intervals = now.since(self.refilled_at).as_secs_f64() / interval.as_secs_f64();
        let most = self.max_burst(datagram);
        self.credit = (self.credit + self.rate * intervals).clamp(-MAX_DEBT_INTERVALS * self.rate, most);
        self.refilled_at = now;
    }

    fn max_burst(&self, datagram: f64) -> f64 {
        datagram.max(self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn rate_of(flow: &FlowControl) -> Option<f64> {
        flow.limit.map(|limit| limit.rate)
    }

    fn refilled_at(second: u64) -> Moment {
        Moment::default() + SECOND * u32::try_from(second).unwrap()
    }

    /// A node that wrote 800 bytes in each of this many rounds, as far as it was allowed. The last `full` of them were
    /// too full.
    fn loaded(rounds: u64, full: u64) -> FlowControl {
        let mut flow = FlowControl::new(&Config::new("test"));
        for round in 0..rounds {
            let _ = flow.admit_write(800, refilled_at(round));
            flow.record_delivery(NodeId(1), round + full >= rounds);
            flow.begin_round(10, refilled_at(round));
        }
        flow
    }

    #[test]
    fn nothing_limits_a_node_before_three_rounds_in_a_row_were_too_full() {
        assert_eq!(rate_of(&loaded(50, 0)), None);
        assert_eq!(rate_of(&loaded(50, 2)), None);
        let rate = rate_of(&loaded(50, 3)).unwrap();
        assert!((590.0..=600.0).contains(&rate), "{rate}");
        let lower = rate_of(&loaded(50, 6)).unwrap();
        assert!((lower - rate / 2.0).abs() < 10.0, "{lower}");
    }

    #[test]
    fn who_gets_the_rest_in_another_message_lacks_nothing() {
        let mut flow = loaded(50, 2);
        flow.record_delivery(NodeId(1), true);
        flow.record_delivery(NodeId(1), false);
        flow.begin_round(10, refilled_at(50));
        assert_eq!(rate_of(&flow), None);
    }

    #[test]
    fn a_write_above_the_limit_waits_as_long_as_it_is_told() {
        let mut flow = loaded(50, 3);
        let rate = rate_of(&flow).unwrap();
        let now = refilled_at(50);
        let admitted = (0..100).take_while(|_| flow.admit_write(100, now).is_ok()).count();
        assert!((12..=13).contains(&admitted), "a datagram's worth: {admitted}");
        let wait = flow.admit_write(100, now).unwrap_err();
        assert!(wait <= SECOND.mul_f64(100.0 / rate) + Duration::from_millis(1), "{wait:?}");
        assert_eq!(flow.admit_write(100, now + wait), Ok(()));
        // A large write is taken, and the next one waits for about a minute at most.
        let later = now + 60 * SECOND;
        assert_eq!(flow.admit_write(8 << 20, later), Ok(()));
        let wait = flow.admit_write(1, later).unwrap_err();
        assert!(wait <= 64 * SECOND + Duration::from_millis(1), "{wait:?}");
    }

    #[test]
    fn the_limit_grows_while_all_fits_and_goes_when_nobody_needs_it() {
        let mut flow = loaded(50, 3);
        let before = rate_of(&flow).unwrap();
        (0..3).for_each(|round| flow.begin_round(10, refilled_at(51 + round)));
        assert!((rate_of(&flow).unwrap() - before - 50.0).abs() < 1.0, "a sixteenth of 800");
        (0..60).for_each(|round| flow.begin_round(10, refilled_at(54 + round)));
        assert_eq!(rate_of(&flow), None);
    }

    #[test]
    fn a_write_that_was_refused_and_not_tried_again_leaves_no_limit() {
        let mut flow = loaded(50, 3);
        while flow.admit_write(1_000, refilled_at(50)).is_ok() {}
        assert!(flow.is_throttled());
        (0..10).for_each(|round| flow.begin_round(10, refilled_at(51 + round)));
        assert!(!flow.is_throttled() && flow.limit.is_some(), "it could write again");
        (0..50).for_each(|round| flow.begin_round(10, refilled_at(61 + round)));
        assert!(flow.limit.is_none());
    }

    #[test]
    fn after_long_trouble_a_node_soon_writes_as_before() {
        let mut flow = loaded(80, 30);
        assert!(rate_of(&flow).unwrap() < 100.0);
        let rounds = (0..60).find(|round| {
            flow.begin_round(10, refilled_at(80 + round));
            rate_of(&flow).is_none_or(|rate| rate >= 800.0)
        });
        assert!(rounds.unwrap() < 20, "{rounds:?}");
    }

    /// In a cluster of two, a node that cannot take something would hold up the other one for ever.
    #[test]
    fn whoever_never_gets_all_is_held_up_by_something_else() {
        let mut flow = FlowControl::new(&Config::new("test"));
        for round in 0..200 {
            flow.record_delivery(NodeId(1), true);
            flow.begin_round(2, refilled_at(round));
        }
        assert_eq!(rate_of(&flow), None);
    }

    #[test]
    fn two_that_meet_share_and_the_sum_stays() {
        for (mine, theirs) in [((100, 10), (20, 90)), ((100, 10), (20, 900)), ((50, 900), (70, 900))] {
            let share = |(limit, wants)| WriteQuota { limit, wants };
            let after = |(limit, wants): (u32, u32), theirs| {
                let rate = f64::from(limit);
                let limit = WriteRateLimit {
                    rate,
                    congestion_rate: rate,
                    credit: 0.0,
                    refilled_at: refilled_at(0),
                    is_throttled: false,
                };
                let pace = f64::from(wants) / 1.25;
                let mut flow = FlowControl {
                    limit: Some(limit),
                    recent_peak_rate: pace,
                    ..FlowControl::new(&Config::new("test"))
                };
                flow.rebalance_with_peer(share(theirs));
                rate_of(&flow).unwrap()
            };
            let one = after(mine, theirs);
            let other = after(theirs, mine);
            assert!((one + other - f64::from(mine.0 + theirs.0)).abs() < 1e-6, "{one} {other}");
            assert!(one >= f64::from(mine.1.min((mine.0 + theirs.0) / 2)) - 1e-6, "{one}");
        }
    }
}
