//! A rate limit that several nodes share without a coordinator.
//!
//! This is the escrow method (O'Neil, "The Escrow Transactional Method", 1986; Balegas et al., "Extending
//! Eventually Consistent Cloud Databases for Enforcing Numeric Invariants", 2015), applied to a rate instead
//! of a stock. Each node gossips a record, its [`Ledger`], with its starting amount and the total that it has
//! given to each other node. A node's share is its starting amount, plus what it has received, minus what it
//! has given. A node stops using an amount before it publishes the transfer. Late or lost gossip therefore
//! cannot make the shares exceed the limit.
//!
//! A node with more than its fair share gives the surplus to nodes that need more. Capacity that no node
//! holds, for example because a node is gone, is divided equally after one second. Capacity that is held
//! twice, because two groups of nodes did not know each other, is given up. To avoid the one-second wait for
//! a new limit, see [`Quota::enable_fast_start`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{Moment, Rng, Value};

use credit::Credit;
use demand_estimator::DemandEstimator;
use initial_share::FastStartState;
use strict::StrictClaim;
use token_bucket::TokenBucket;

mod credit;
mod demand_estimator;
mod initial_share;
mod strict;
mod token_bucket;

pub use strict::Membership;

#[cfg(test)]
mod tests;

/// The record that a node publishes about its share of a rate limit. It is stored as JSON under the node's
/// key `limit/NAME`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ledger {
    /// The cluster-wide limit that is configured on this node, in requests per second.
    pub limit: f64,
    /// The node's estimated demand, in requests per second.
    pub demand: f64,
    /// A random number that identifies this ledger (one node's record of its share of the rate limit).
    pub id: u32,
    /// The share of the rate limit that this record started with, in requests per second, before any
    /// transfers between nodes.
    pub start: f64,
    /// The total capacity that this node has given to each other node, in requests per second. The map is
    /// keyed by the `id` of the recipient's record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given: BTreeMap<u32, f64>,
    /// The total capacity that this node has received from each other node, keyed by the giver's `id`. Only a strict
    /// limit publishes it, so that an unreachable node's share is still known after a giver's record has disappeared.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub received: BTreeMap<u32, f64>,
    /// Whether the limit is strict on this node, which therefore acknowledges transfers in `received`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
}

/// Another node's record of its share of a rate limit (its ledger), and whether that node is reachable.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerLedger {
    /// The node's most recently published record of its share of the rate limit.
    pub ledger: Ledger,
    /// When the node became unreachable, or `None` if it is live.
    pub lost: Option<Moment>,
}

/// The reason why the definition of a rate limit is invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidLimit {
    /// The rate is zero, negative, above 10¹² or NaN.
    #[error("invalid rate limit of {0} requests per second: use a number above 0, up to 1e12")]
    Rate(f64),
    /// The name is empty, is too long, or contains a control character.
    #[error("invalid rate limit name {0:?}: use 1 to 128 bytes without control characters")]
    Name(String),
}

/// One node's share of a cluster-wide rate limit.
///
/// Call [`try_acquire`](Self::try_acquire) for each request, and [`update`](Self::update) to exchange
/// capacity with other nodes.
///
/// # Examples
///
/// ```
/// use tidings_core::Moment;
/// use tidings_services::limit::Quota;
///
/// let now = Moment::default();
/// // This node is alone, so it holds the whole limit of ten requests per second.
/// let mut quota = Quota::new(10.0, 7, true, now);
/// assert_eq!(quota.try_acquire(10, now), Ok(()));
/// let wait = quota.try_acquire(1, now).expect_err("the next request has to wait a tenth of a second");
/// assert_eq!(quota.try_acquire(1, now + wait), Ok(()));
/// ```
#[derive(Debug, Clone)]
pub struct Quota {
    /// The cluster-wide limit that is configured on this node, in requests per second.
    limit: f64,
    /// This node's own record of its share of the rate limit, which it gossips to the other nodes.
    ledger: Ledger,
    /// When this node last gossiped its ledger (the record of its share), or `None` before the first update.
    published_at: Option<Moment>,
    /// The total capacity that each other node has given to this node, keyed by the ID of the giver's
    /// [`Ledger`].
    received_capacity_by_ledger_id: BTreeMap<u32, f64>,
    /// Whether this node's ledger (the record of its share) has a change that cannot be gossiped until
    /// [`MIN_PUBLISH_INTERVAL`] has passed.
    has_unpublished_change: bool,
    imbalance: Option<CapacityImbalance>,
    /// When this node last took a part of the rate limit that no node held.
    free_capacity_acquired_at: Option<Moment>,
    fast_start: Option<FastStartState>,
    demand_estimator: DemandEstimator,
    bucket: TokenBucket,
    /// `None` if the node may always admit a first request, and go into any debt.
    credit: Option<Credit>,
    /// The highest cost of the requests that are waiting, and until when they count as demand.
    waiting_request: Option<(f64, Moment)>,
    /// For how long the nodes together may save up unused capacity, or `None` for the default.
    burst: Option<Duration>,
    /// The number of nodes among which the burst is divided.
    node_count: usize,
    /// Whether this node has held the whole limit from the start, and has had no request.
    is_unused_and_alone: bool,
    /// The most that such a node can have saved up before its start.
    initial_savings: f64,
    /// The other members, if the limit is strict.
    strict_membership: Option<Membership>,
    strict_claim: Option<StrictClaim>,
    /// The lowest limit of any live node, as of the last rebalancing.
    applied_limit: f64,
    rng: Rng,
}

/// A difference between the rate limit and the sum of all nodes' shares. The nodes correct the difference if
/// it persists.
#[derive(Debug, Clone)]
struct CapacityImbalance {
    /// The rate limit minus the sum of all nodes' shares, in requests per second, measured before any node
    /// corrected the difference. Negative if the nodes together held more than the limit.
    unheld_capacity: f64,
    detected_at: Moment,
    /// The IDs of the peers' ledgers (their records of their shares) from which `unheld_capacity` was
    /// computed.
    counted_ledger_ids: BTreeSet<u32>,
}

/// One node's current share of the rate limit and its demand, as the local node computes them from the
/// gossiped [`Ledger`]s.
#[derive(Debug)]
struct NodeShareAndDemand {
    ledger_id: u32,
    demand_rate: f64,
    share_rate: f64,
    is_live: bool,
}

/// The minimum time between two gossiped updates of a node's [`Ledger`], the record of its share of a rate
/// limit.
pub const MIN_PUBLISH_INTERVAL: Duration = Duration::from_millis(250);
const MIN_DEFAULT_BURST: Duration = Duration::from_secs(1);
/// The number of requests that the default burst holds for each node, at least. With fewer, requests that arrive at
/// random moments are rejected far below the limit.
const DEFAULT_SAVED_REQUESTS_PER_NODE: f64 = 4.0;
/// How long a part of the rate limit must belong to no node before the nodes take it. This is longer than
/// gossip needs to spread a change of shares.
const ACQUIRE_FREE_CAPACITY_DELAY: Duration = Duration::from_secs(1);
/// How long the nodes' shares must add up to more than the rate limit before the nodes give up the excess.
/// This is longer than gossip needs to spread a change of shares.
const RELEASE_EXCESS_CAPACITY_DELAY: Duration = Duration::from_millis(300);
/// The request rate that an idle node keeps, as a fraction of an equal share (the rate limit divided by the
/// number of nodes). It lets the node admit its first requests without waiting for other nodes to give it
/// more.
const IDLE_SHARE_FRACTION: f64 = 0.02;
/// The fraction of its fair share below which a node is given more, although its demand is met. A node with few
/// requests cannot estimate its demand, so it relies on its part of the spare capacity.
const MIN_FAIR_SHARE_FRACTION: f64 = 0.75;
/// The smallest change in request rate that is worth transferring to another node or gossiping, as a fraction
/// of an equal share (the rate limit divided by the number of nodes).
const MIN_TRANSFER_FRACTION: f64 = 0.02;
/// The maximum number of entries in [`Ledger::given`] or [`Ledger::received`] that a valid ledger may have.
const MAX_LEDGER_RECIPIENTS: usize = 4_096;

impl Ledger {
    /// The prefix of the gossip keys under which nodes publish their shares of rate limits.
    pub const PREFIX: &'static str = "limit/";

    /// Serialises this record as the JSON value that the node gossips.
    #[must_use]
    pub fn to_value(&self) -> Value {
        serde_json::to_vec(self).expect("numbers are JSON").into()
    }

    /// Parses a record from its gossiped JSON value. Returns `None` if it is malformed, or if its numbers are
    /// out of range.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        let ledger: Self = serde_json::from_slice(value.as_bytes()).ok()?;
        let transfers = ledger.given.values().chain(ledger.received.values()).copied();
        let amounts = [ledger.demand, ledger.start].into_iter().chain(transfers);
        let is_valid = validate_rate(ledger.limit).is_ok()
            && ledger.given.len().max(ledger.received.len()) <= MAX_LEDGER_RECIPIENTS
            && amounts.into_iter().all(|amount| (0.0..=1e15).contains(&amount));
        is_valid.then_some(ledger)
    }
}

/// Validates a rate limit, given in requests per second.
///
/// # Errors
/// Returns [`InvalidLimit::Rate`] unless `limit` is above 0 and at most 10¹².
pub fn validate_rate(limit: f64) -> Result<(), InvalidLimit> {
    if limit > 0.0 && limit <= 1e12 { Ok(()) } else { Err(InvalidLimit::Rate(limit)) }
}

/// Divides `total` among nodes with the given `demands` by max-min fairness, and returns the shares in the
/// same order.
///
/// A node that needs less than an equal share gets its demand, and the other nodes share the rest. Capacity
/// beyond all demands is divided equally.
#[must_use]
pub fn fair_shares(total: f64, demands: &[f64]) -> Vec<f64> {
    let mut by_demand: Vec<_> = (0..demands.len()).collect();
    by_demand.sort_by(|a, b| demands[*a].total_cmp(&demands[*b]));
    let mut remaining = total;
    let mut shares = vec![0.0; demands.len()];
    for (rank, index) in by_demand.iter().enumerate() {
        shares[*index] = demands[*index].min(remaining / count_as_f64(demands.len() - rank));
        remaining -= shares[*index];
    }
    let spare_per_node = remaining.max(0.0) / count_as_f64(demands.len().max(1));
    shares.into_iter().map(|share| share + spare_per_node).collect()
}

fn count_as_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

impl Quota {
    /// Creates this node's quota for a cluster-wide `limit`, in requests per second.
    ///
    /// If `is_alone` is true, the node starts with the whole limit. Otherwise it can admit only one request
    /// until it gets a share. `seed` determines the random IDs of this node's [`Ledger`]s, so it must differ
    /// between nodes.
    #[must_use]
    pub fn new(limit: f64, seed: u64, is_alone: bool, now: Moment) -> Self {
        let mut rng = Rng::new(seed);
        let initial_share = if is_alone { limit } else { 0.0 };
        let ledger = Ledger {
            limit,
            demand: 0.0,
            id: random_ledger_id(&mut rng),
            start: initial_share,
            given: BTreeMap::new(),
            received: BTreeMap::new(),
            strict: false,
        };
        let mut quota = Self {
            limit,
            ledger,
            published_at: None,
            received_capacity_by_ledger_id: BTreeMap::new(),
            has_unpublished_change: false,
            imbalance: None,
            free_capacity_acquired_at: None,
            fast_start: None,
            demand_estimator: DemandEstimator::new(now),
            bucket: TokenBucket::new(now),
            credit: None,
            waiting_request: None,
            burst: None,
            node_count: 1,
            is_unused_and_alone: is_alone,
            initial_savings: f64::INFINITY,
            strict_membership: None,
            strict_claim: None,
            applied_limit: limit,
            rng,
        };
        quota.configure_bucket(limit, 1, now);
        quota.set_burst(None);
        quota
    }

    /// Returns the cluster-wide limit that is configured on this node, in requests per second.
    #[must_use]
    pub fn limit(&self) -> f64 {
        self.limit
    }

    /// Changes the limit, with effect from the next [`update`](Self::update). If live nodes have different
    /// limits, the lowest applies to all.
    pub fn set_limit(&mut self, limit: f64) {
        self.limit = limit;
    }

    /// Lets the nodes together save up `burst` worth of the limit while it is unused, with effect from the next
    /// [`update`](Self::update). With `None`, the default, that is a second, or four requests for each node if that is
    /// more.
    ///
    /// A node that is alone, and has had no request yet, gets the whole burst at once, or what it has saved up in
    /// its [idle time](Self::set_idle_seconds).
    pub fn set_burst(&mut self, burst: Option<Duration>) {
        self.burst = burst;
        if self.is_unused_and_alone {
            self.bucket.fill(self.limit * self.burst().as_secs_f64(), self.initial_savings);
        }
    }

    /// Tells a node that is alone for how long the limit has been unused since an earlier run. A negative time is a
    /// debt that this run has to repay. Call this before the first request.
    pub fn set_idle_seconds(&mut self, seconds: f64) {
        self.initial_savings = self.limit * seconds;
        self.bucket.limit_tokens(self.initial_savings);
    }

    /// Returns how long the whole limit would need to repay the debt of a request that is made now, or `None` if this
    /// node has no capacity for the request.
    pub fn repayment_time(&mut self, cost: u32, now: Moment) -> Option<Duration> {
        let cost = Some(f64::from(cost)).filter(|cost| *cost > 0.0 && *cost <= self.max_cost())?;
        Duration::try_from_secs_f64(self.bucket.debt_after(cost, now)? / self.limit).ok()
    }

    fn max_cost(&self) -> f64 {
        // The product of a rate and a burst may have been rounded down.
        (60.0 * self.limit.max(1.0)).max((self.limit * self.burst().as_secs_f64()).round())
    }

    /// Returns the [burst](Self::set_burst).
    #[must_use]
    pub fn burst(&self) -> Duration {
        self.burst.unwrap_or_else(|| {
            let seconds = DEFAULT_SAVED_REQUESTS_PER_NODE * count_as_f64(self.node_count) / self.limit;
            Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX).max(MIN_DEFAULT_BURST)
        })
    }

    /// Makes the node earn its first request, and any debt, by running for as long as its share needs for them.
    /// Otherwise, processes that make one request each would never be limited. The node has run for `uptime`, in a
    /// cluster of `cluster_size` nodes.
    ///
    /// Call this before the first request. It has no effect on a node that is alone.
    pub fn set_uptime(&mut self, uptime: Duration, cluster_size: usize, now: Moment) {
        if !self.is_unused_and_alone {
            self.bucket.empty();
            self.credit = Some(Credit::new(uptime, self.limit / count_as_f64(cluster_size.max(1)), now));
        }
    }

    /// Tries to admit a request that counts as `cost` requests, and records it as demand.
    ///
    /// # Errors
    /// Returns how long to wait before calling [`retry_acquire`](Self::retry_acquire) if there is no capacity
    /// now. The wait is [`Duration::MAX`] if `cost` exceeds both the burst and what the cluster-wide
    /// limit allows in one minute, because such a request is never admitted.
    pub fn try_acquire(&mut self, cost: u32, now: Moment) -> Result<(), Duration> {
        let cost = f64::from(cost);
        if cost <= 0.0 {
            return Ok(());
        }
        if cost > self.max_cost() {
            return Err(Duration::MAX);
        }
        self.is_unused_and_alone = false;
        self.demand_estimator.record_request(cost);
        self.take_tokens(cost, now)
    }

    /// Records that a rejected request will wait until `retry_at`. Its caller may have any number of requests to
    /// follow, which it cannot show, so the node asks for more than its share for as long as callers wait.
    pub fn record_wait(&mut self, cost: u32, retry_at: Moment) {
        let (max_cost, until) = self.waiting_request.unwrap_or((0.0, retry_at));
        // The margin bridges the work between two requests.
        self.waiting_request =
            Some((max_cost.max(f64::from(cost)), until.max(retry_at + MIN_PUBLISH_INTERVAL)));
    }

    /// Retries a request that [`try_acquire`](Self::try_acquire) has rejected, without recording it as demand
    /// again.
    ///
    /// # Errors
    /// Returns how long to wait before the next retry if there is still no capacity.
    pub fn retry_acquire(&mut self, cost: u32, now: Moment) -> Result<(), Duration> {
        self.take_tokens(f64::from(cost), now)
    }

    fn take_tokens(&mut self, cost: f64, now: Moment) -> Result<(), Duration> {
        // A worker that starts its node in its first request has had no share with which to save up for the next ones.
        let max_first_tokens = if self.burst.is_none() { DEFAULT_SAVED_REQUESTS_PER_NODE } else { 1.0 };
        match &mut self.credit {
            Some(credit) => credit.try_acquire(&mut self.bucket, cost, max_first_tokens, now),
            None => self.bucket.try_acquire(cost, now),
        }
    }

    /// Returns this node's current share of the limit, in requests per second.
    #[must_use]
    pub fn share(&self) -> f64 {
        let received: f64 = self.received_capacity_by_ledger_id.values().sum();
        let given: f64 = self.ledger.given.values().sum();
        (self.ledger.start + received - given - self.claimed_capacity()).max(0.0)
    }

    /// Returns whether this node has saved up as much capacity as it may, so that its earlier requests no longer
    /// affect which ones it admits.
    pub fn is_replenished(&mut self, now: Moment) -> bool {
        self.bucket.is_full(now)
    }

    /// Returns whether the quota has had no recent requests and has no pending work. While it is idle, call
    /// [`update`](Self::update) only when another node publishes a new [`Ledger`].
    #[must_use]
    pub fn is_idle(&self, now: Moment) -> bool {
        self.published_at.is_some()
            && self.imbalance.is_none()
            && self.strict_claim.is_none()
            && !self.has_unpublished_change
            && self.waiting_request.is_none()
            && self.demand_estimator.is_idle(now)
    }

    /// Rebalances this node's share of the rate limit, given the ledgers (records of their shares) that its
    /// `peers` have published. Returns this node's ledger if it has to be published.
    ///
    /// An unreachable node keeps its share for `retention`. If `retention` is `None`, that node keeps its
    /// share until its ledger disappears. Call this method whenever a peer's ledger changes, and every 50 ms
    /// while requests arrive.
    pub fn update(
        &mut self,
        peers: &[&PeerLedger],
        retention: Option<Duration>,
        now: Moment,
    ) -> Option<Ledger> {
        self.is_unused_and_alone &= peers.is_empty();
        let is_retained = |lost_at: Moment| retention.is_none_or(|retention| now.since(lost_at) < retention);
        let active_peers: Vec<_> =
            peers.iter().copied().filter(|peer| peer.lost.is_none_or(is_retained)).collect();
        for peer in &active_peers {
            if let Some(amount) = peer.ledger.given.get(&self.ledger.id) {
                let received = self.received_capacity_by_ledger_id.entry(peer.ledger.id).or_default();
                *received = received.max(*amount);
            }
        }
        self.has_unpublished_change |= self.ledger.received != self.receipts_to_publish()
            || self.ledger.strict != self.strict_membership.is_some();
        let live_peers = active_peers.iter().filter(|peer| peer.lost.is_none());
        let limit = live_peers.map(|peer| peer.ledger.limit).fold(self.limit, f64::min);
        let demand = self.demand(now);
        self.advance_strict_claim(limit, &active_peers, now);
        self.advance_fast_start(limit, &active_peers, now);
        self.deduct_shares_of_new_ledgers(limit, &active_peers);
        let mut should_publish = self.published_at.is_none();
        if self.published_at.is_none_or(|published_at| now.since(published_at) >= MIN_PUBLISH_INTERVAL) {
            let active_ids: BTreeSet<_> = active_peers.iter().map(|peer| peer.ledger.id).collect();
            let is_expired = |id: &u32| peers.iter().any(|peer| peer.ledger.id == *id);
            should_publish |= self.settle_transfers_with_inactive_peers(&active_ids, is_expired);
            should_publish |= self.shrink_with_strict_limit(limit);
            should_publish |= self.correct_capacity_imbalance(limit, &active_peers, now);
            should_publish |= self.claim_free_capacity(limit, demand, &active_peers, now);
            should_publish |= std::mem::take(&mut self.has_unpublished_change);
            // A provisional share may have to be surrendered, which is impossible once it is given away.
            let is_provisional = self.published_at.is_none() && self.fast_start.is_some();
            should_publish |= !is_provisional && self.transfer_surplus_capacity(limit, demand, &active_peers);
            should_publish |= self.ledger.limit.total_cmp(&self.limit).is_ne();
        }
        self.configure_bucket(limit, 1 + active_peers.len() + self.unknown_user_count(&active_peers), now);
        if !should_publish {
            return None;
        }
        self.ledger.limit = self.limit;
        self.ledger.received = self.receipts_to_publish();
        self.ledger.strict = self.strict_membership.is_some();
        self.ledger.demand = round_capacity(demand, limit);
        self.published_at = Some(now);
        Some(self.ledger.clone())
    }

    /// Returns this node's demand, in requests per second.
    fn demand(&mut self, now: Moment) -> f64 {
        self.waiting_request.take_if(|(_, until)| *until < now);
        let hidden_demand = self.waiting_request.map_or(0.0, |(cost, _)| 2.0 * self.share() + cost);
        (self.demand_estimator.estimate_rate(now) + self.bucket.debt(now)).max(hidden_demand)
    }

    /// Sets the token bucket's rate to this node's share of the limit.
    ///
    /// Half of the burst is divided equally, and half by share, so the capacities of all nodes add up to the
    /// burst. `node_count` includes unreachable nodes, or each side of a partition would take the equal half.
    fn configure_bucket(&mut self, limit: f64, node_count: usize, now: Moment) {
        let share = self.share();
        if let Some(credit) = &mut self.credit {
            credit.set_rate(share.max(limit / count_as_f64(node_count)), now);
        }
        self.node_count = node_count;
        let capacity = (limit / count_as_f64(node_count) + share) / 2.0 * self.burst().as_secs_f64();
        self.bucket.set_rate_and_capacity(share, capacity, now);
    }

    /// Stops tracking the rate-limit capacity exchanged with peers whose ledgers (gossiped records of their
    /// shares) are not in `active_ids`. The net amount received from them is added to `ledger.start`, which
    /// leaves this node's share unchanged. Returns whether this node's ledger changed.
    ///
    /// `is_expired` is true for the ledger of an unreachable node that may return. After returning, that node
    /// must not count its old transfers with this node again. To prevent that, this node starts a new ledger
    /// with a new ID.
    fn settle_transfers_with_inactive_peers(
        &mut self,
        active_ids: &BTreeSet<u32>,
        is_expired: impl Fn(&u32) -> bool,
    ) -> bool {
        let counterparty_ids = self.received_capacity_by_ledger_id.keys().chain(self.ledger.given.keys());
        let absent_ids: BTreeSet<_> =
            counterparty_ids.filter(|id| !active_ids.contains(id)).copied().collect();
        if absent_ids.is_empty() {
            return false;
        }
        if absent_ids.iter().any(is_expired) {
            self.start_new_ledger();
            return true;
        }
        for id in absent_ids {
            let received = self.received_capacity_by_ledger_id.remove(&id).unwrap_or_default();
            self.ledger.start += received - self.ledger.given.remove(&id).unwrap_or_default();
        }
        self.ledger.start = round_capacity(self.ledger.start, self.limit);
        true
    }

    /// Replaces this node's ledger with one that has a new ID, no transfers, and the same share. Peers settle
    /// their transfers with the old ledger when they see that it is gone.
    fn start_new_ledger(&mut self) {
        self.ledger.start = round_capacity(self.share(), self.limit);
        self.ledger.id = random_ledger_id(&mut self.rng);
        self.ledger.given = BTreeMap::new();
        self.received_capacity_by_ledger_id.clear();
        self.fast_start = None;
        self.strict_claim = None;
    }

    /// Returns the sum of the shares of the rate limit that this node and `active_peers` hold.
    fn total_capacity_held(&self, active_peers: &[&PeerLedger]) -> f64 {
        let active_ids: BTreeSet<_> =
            active_peers.iter().map(|peer| peer.ledger.id).chain([self.ledger.id]).collect();
        let total_with_absent = |transfers: &BTreeMap<u32, f64>| -> f64 {
            transfers.iter().filter(|(id, _)| !active_ids.contains(id)).map(|(_, amount)| amount).sum()
        };
        let held = |ledger: &Ledger, received| {
            ledger.start + total_with_absent(received) - total_with_absent(&ledger.given)
        };
        let held_by_peers: f64 =
            active_peers.iter().map(|peer| held(&peer.ledger, &peer.ledger.received)).sum();
        held_by_peers + held(&self.ledger, &self.received_capacity_by_ledger_id)
    }

    /// Returns the capacity that is neither held nor reserved. It is negative only if more than `limit` is held.
    fn free_capacity(&self, limit: f64, active_peers: &[&PeerLedger]) -> f64 {
        let unheld = limit - self.total_capacity_held(active_peers);
        unheld - self.reserved_capacity(limit, active_peers).min(unheld.max(0.0))
    }

    /// Reduces the recorded free capacity when a new ledger has started with some of it.
    ///
    /// This must happen as soon as the ledger appears. Later, the ledger may include its node's part of the
    /// free capacity, and this node would divide only the remainder.
    fn deduct_shares_of_new_ledgers(&mut self, limit: f64, active_peers: &[&PeerLedger]) {
        let Some(mut imbalance) = self.imbalance.take() else { return };
        let ledger_ids: BTreeSet<_> = active_peers.iter().map(|peer| peer.ledger.id).collect();
        if !ledger_ids.is_subset(&imbalance.counted_ledger_ids) {
            let free_capacity = self.free_capacity(limit, active_peers);
            if free_capacity > 0.0 {
                imbalance.unheld_capacity = imbalance.unheld_capacity.min(free_capacity);
                imbalance.counted_ledger_ids = ledger_ids;
            }
        }
        self.imbalance = Some(imbalance);
    }

    /// Corrects a persistent difference between the rate limit and the sum of all nodes' shares. This node
    /// takes part of any free capacity, or gives up part of any excess. Returns whether this node's
    /// [`Ledger`] changed.
    fn correct_capacity_imbalance(&mut self, limit: f64, active_peers: &[&PeerLedger], now: Moment) -> bool {
        let total_held = self.total_capacity_held(active_peers);
        let free_capacity = self.free_capacity(limit, active_peers);
        // Just after this node has acquired its part, the rest belongs to nodes that are about to acquire
        // theirs.
        let is_reserved_for_peers = free_capacity > 0.0
            && self
                .free_capacity_acquired_at
                .is_some_and(|acquired_at| now.since(acquired_at) < ACQUIRE_FREE_CAPACITY_DELAY);
        if free_capacity.abs() < limit / 1_000.0 || is_reserved_for_peers || self.strict_claim.is_some() {
            self.imbalance = None;
            return false;
        }
        let ledger_ids: BTreeSet<_> = active_peers.iter().map(|peer| peer.ledger.id).collect();
        let same_sign =
            |imbalance: &&mut CapacityImbalance| (imbalance.unheld_capacity > 0.0) == (free_capacity > 0.0);
        let Some(imbalance) = self.imbalance.as_mut().filter(same_sign) else {
            self.imbalance = Some(CapacityImbalance {
                unheld_capacity: free_capacity,
                detected_at: now,
                counted_ledger_ids: ledger_ids,
            });
            return false;
        };
        let delay =
            if free_capacity > 0.0 { ACQUIRE_FREE_CAPACITY_DELAY } else { RELEASE_EXCESS_CAPACITY_DELAY };
        if now.since(imbalance.detected_at) < delay {
            return false;
        }
        let previous = (self.ledger.id, self.ledger.start);
        if free_capacity > 0.0 {
            let acquired = self.acquire_free_capacity(limit, active_peers, now);
            if self.strict_membership.is_some() {
                self.strict_claim =
                    Some(StrictClaim { requests_per_second: acquired, claimed_at: now, is_confirmed: false });
            } else {
                self.add_provisional_share(acquired);
            }
        } else {
            let excess = -imbalance.unheld_capacity;
            let released = (excess * self.share() / total_held).min(-free_capacity);
            // `start` cannot be negative, so capacity that came from peers must become part of it first.
            if released > self.ledger.start && self.share() > self.ledger.start {
                self.start_new_ledger();
            }
            self.ledger.start = round_capacity(self.ledger.start - released, limit);
            self.imbalance = None;
        }
        (self.ledger.id, self.ledger.start) != previous
    }

    /// Divides the part of the rate limit that no node holds equally among the live nodes, and adds at most
    /// one such portion to this node's share. Returns the amount added, in requests per second.
    fn acquire_free_capacity(&mut self, limit: f64, active_peers: &[&PeerLedger], now: Moment) -> f64 {
        let Some(imbalance) = self.imbalance.take() else { return 0.0 };
        let live_count = count_as_f64(1 + active_peers.iter().filter(|peer| peer.lost.is_none()).count());
        // All nodes do this at about the same time. A late node sees less free capacity than there was, so
        // the part is computed from the original amount, and capped at what is still free.
        let part = imbalance.unheld_capacity / live_count;
        let mut acquired = part.min(self.free_capacity(limit, active_peers));
        if self.fast_start.is_some() {
            // Leave enough for nodes that started without a provisional share, such as those of earlier
            // releases, because they acquire a whole equal share.
            acquired = acquired.min(limit / live_count - self.ledger.start).max(0.0);
        }
        self.ledger.start = round_capacity(self.ledger.start + acquired, limit);
        self.free_capacity_acquired_at = Some(now);
        acquired
    }

    /// Gives the part of this node's share of the rate limit that it does not need to the live nodes that
    /// need more.
    ///
    /// Returns whether this node must publish its [`Ledger`]. It must do so after a transfer, and also if its
    /// demand has outgrown its share, or has changed while some node lacks capacity.
    fn transfer_surplus_capacity(&mut self, limit: f64, demand: f64, active_peers: &[&PeerLedger]) -> bool {
        let balances = self.node_shares_and_demands(demand, active_peers);
        let live_balances: Vec<_> = balances.iter().filter(|ledger| ledger.is_live).collect();
        let equal_share = limit / count_as_f64(live_balances.len());
        let demands: Vec<_> = live_balances
            .iter()
            .map(|ledger| ledger.demand_rate.max(IDLE_SHARE_FRACTION * equal_share))
            .collect();
        let total_balance = live_balances.iter().map(|ledger| ledger.share_rate).sum();
        let fair_share = fair_shares(total_balance, &demands);
        let is_short = |index: usize| {
            let needed =
                demands[index].min(fair_share[index]).max(MIN_FAIR_SHARE_FRACTION * fair_share[index]);
            // A small shortfall still matters if it is most of what the node needs. Otherwise, a node that
            // joins late and has little demand would never get a share.
            let tolerance = (MIN_TRANSFER_FRACTION * equal_share).min(needed / 2.0);
            needed - live_balances[index].share_rate > tolerance
        };
        // Index 0 is this node.
        let own_surplus = live_balances[0].share_rate - fair_share[0];
        let has_demand_changed = (self.ledger.demand - demand).abs() > MIN_TRANSFER_FRACTION * equal_share;
        let recipients: Vec<_> = (1..live_balances.len()).filter(|index| is_short(*index)).collect();
        // Among many nodes, each has only a small surplus, but together they may owe a new node its whole share.
        let is_starved =
            |index: &usize| live_balances[*index].share_rate < demands[*index].min(fair_share[*index]) / 2.0;
        let is_worth_giving = own_surplus >= MIN_TRANSFER_FRACTION * equal_share
            || own_surplus > 0.0 && recipients.iter().any(is_starved);
        let total_surplus = (0..live_balances.len())
            .map(|index| (live_balances[index].share_rate - fair_share[index]).max(0.0))
            .sum::<f64>();
        let offered = own_surplus.min(self.transferable_capacity(active_peers));
        let amount_for =
            |index: usize| (fair_share[index] - live_balances[index].share_rate) * offered / total_surplus;
        if !is_worth_giving || !recipients.iter().any(|index| round_capacity(amount_for(*index), limit) > 0.0)
        {
            // If the published demands add up to the limit, no node looks short. Peers whose demand has fallen
            // then stay silent until they learn that this node wants more.
            let sufficient_rate = live_balances[0].share_rate + MIN_TRANSFER_FRACTION * equal_share;
            let has_outgrown_share = self.ledger.demand <= sufficient_rate && demand > sufficient_rate;
            return has_outgrown_share || has_demand_changed && (is_short(0) || !recipients.is_empty());
        }
        for index in recipients {
            let given = self.ledger.given.entry(live_balances[index].ledger_id).or_default();
            *given = round_capacity(*given + amount_for(index), limit);
        }
        true
    }

    /// Computes the current share and demand of this node, followed by those of each active peer.
    fn node_shares_and_demands(&self, demand: f64, active_peers: &[&PeerLedger]) -> Vec<NodeShareAndDemand> {
        let mut received: BTreeMap<u32, f64> = BTreeMap::new();
        for ledger in active_peers.iter().map(|peer| &peer.ledger).chain([&self.ledger]) {
            for (id, amount) in &ledger.given {
                *received.entry(*id).or_default() += amount;
            }
        }
        let balance_of = |ledger: &Ledger| {
            let received = received.get(&ledger.id).copied().unwrap_or_default();
            (ledger.start + received - ledger.given.values().sum::<f64>()).max(0.0)
        };
        let own_balance = NodeShareAndDemand {
            ledger_id: self.ledger.id,
            demand_rate: demand,
            share_rate: self.share(),
            is_live: true,
        };
        let peer_balances = active_peers.iter().map(|PeerLedger { ledger, lost }| NodeShareAndDemand {
            ledger_id: ledger.id,
            demand_rate: ledger.demand,
            share_rate: balance_of(ledger),
            is_live: lost.is_none(),
        });
        [own_balance].into_iter().chain(peer_balances).collect()
    }
}

fn random_ledger_id(rng: &mut Rng) -> u32 {
    u32::try_from(rng.next_u64() >> 32).unwrap_or_default()
}

/// Rounds `amount` to a precision of about a millionth of `limit`, which keeps the gossiped JSON short.
/// Negative amounts become zero.
fn round_capacity(amount: f64, limit: f64) -> f64 {
    let mut scale = 1.0;
    while limit * scale < 1e5 && scale < 1e12 {
        scale *= 10.0;
    }
    (amount.max(0.0) * scale).round() / scale
}
