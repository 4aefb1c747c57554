//! One limit for several nodes: how much of it each of them may use now.
//!
//! Each node has a [`Ledger`], which all others read: with how much it began, and what it has given to each other node
//! since. A node holds what it began with and what others gave it, less what it gave. It stops using a part before it
//! tells that it gives it, so all parts together are the limit, however late or lost the news are (O'Neil, "The Escrow
//! Transactional Method", 1986; Balegas et al., "Extending Eventually Consistent Cloud Databases for Enforcing Numeric
//! Invariants", 2015).
//!
//! A node that has more than its fair share gives to those that lack some. What nobody holds, since a node is gone, is
//! taken in equal parts after a second. What is held twice, since two groups of nodes did not know each other, is given
//! up. A limit that is new to all nodes does not wait for that second: see [`Quota::enable_fast_start`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{Moment, Rng, Value};

use demand::DemandEstimator;
use startup::StartupState;
use token_bucket::TokenBucket;

mod demand;
mod startup;
mod token_bucket;
// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {MIN_PUBLISH_INTERVAL as APART, PeerLedger as Other, fair_shares as shares, validate_rate as check};

#[cfg(test)]
mod tests;

/// What a node tells of its part in a limit. It is the value of the node's key `limit/NAME`, as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ledger {
    /// The limit for all nodes, in requests a second.
    pub limit: f64,
    /// How many requests a second the node needs.
    pub demand: f64,
    /// A random number that identifies this ledger.
    pub id: u32,
    /// With how much of the limit it began.
    pub start: f64,
    /// How much of it went to each other ledger since.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given: BTreeMap<u32, f64>,
}

/// The ledger of another node.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerLedger {
    /// What it told last.
    pub ledger: Ledger,
    /// Since when the node is unreachable.
    pub lost: Option<Moment>,
}

/// Why a limit is refused.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidLimit {
    /// It is zero, negative, endless, or no number.
    #[error("{0} requests a second can't be a limit: give a number above 0, up to 1e12")]
    Rate(f64),
    /// Its name is empty or too long, or has a control character.
    #[error("{0:?} can't be the name of a limit: give 1 to 128 bytes without control characters")]
    Name(String),
}

/// One node's part in a limit that it shares with others.
///
/// ```
/// use tidings_core::Moment;
/// use tidings_services::limit::Quota;
///
/// let now = Moment::default();
/// // There is no other node, so this one has all of it: ten requests a second.
/// let mut quota = Quota::new(10.0, 7, true, now);
/// assert_eq!(quota.take(1, now), Ok(()));
/// let wait = quota.take(1, now).expect_err("the next one may come after a tenth of a second");
/// assert_eq!(quota.take(1, now + wait), Ok(()));
/// ```
#[derive(Debug, Clone)]
pub struct Quota {
    /// The limit that this node was given.
    limit: f64,
    /// What it tells, and since when.
    ledger: Ledger,
    published_at: Option<Moment>,
    /// What each other ledger has given to this one.
    received_by_ledger: BTreeMap<u32, f64>,
    /// Whether the ledger changed when it was too soon to tell.
    has_unpublished_change: bool,
    imbalance: Option<Imbalance>,
    /// When this node last took a part of what nobody held.
    acquired_free_at: Option<Moment>,
    startup: Option<StartupState>,
    demand: DemandEstimator,
    bucket: TokenBucket,
    rng: Rng,
}

/// A difference between the limit and what all ledgers hold.
#[derive(Debug, Clone)]
struct Imbalance {
    /// How much nobody held before any node took its part, or how much was held twice if it is negative.
    amount: f64,
    detected_at: Moment,
    /// The ledgers that `amount` accounts for.
    ledger_ids: BTreeSet<u32>,
}

/// What a node knows of a ledger that counts.
#[derive(Debug)]
struct LedgerBalance {
    id: u32,
    demand: f64,
    balance: f64,
    is_live: bool,
}

/// The least time between two tellings.
pub const MIN_PUBLISH_INTERVAL: Duration = Duration::from_millis(250);
/// How long something has to be free before it is taken, and held twice before it is given up. News take less.
const FREE_CAPACITY_DELAY: Duration = Duration::from_secs(1);
const EXCESS_CAPACITY_DELAY: Duration = Duration::from_millis(300);
/// What a node keeps that needs nothing, as a part of an equal share. So its first requests don't wait for others.
const IDLE_SHARE_FRACTION: f64 = 0.02;
/// Smaller parts of an equal share are not worth a message.
const MIN_TRANSFER_FRACTION: f64 = 0.02;
/// How many others a ledger may name.
const MAX_LEDGER_RECIPIENTS: usize = 4_096;

impl Ledger {
    /// The prefix of the keys of all limits.
    pub const PREFIX: &'static str = "limit/";

    /// The ledger as the value of a key.
    #[must_use]
    pub fn to_value(&self) -> Value {
        serde_json::to_vec(self).expect("numbers are JSON").into()
    }

    /// Reads the value of a key. `None` if it is no ledger.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        let ledger: Self = serde_json::from_slice(value.as_bytes()).ok()?;
        let amounts = [ledger.demand, ledger.start].into_iter().chain(ledger.given.values().copied());
        let is_sound = validate_rate(ledger.limit).is_ok()
            && ledger.given.len() <= MAX_LEDGER_RECIPIENTS
            && amounts.into_iter().all(|amount| (0.0..=1e15).contains(&amount));
        is_sound.then_some(ledger)
    }
}

/// Checks a limit in requests a second.
///
/// # Errors
/// No node could keep to it.
pub fn validate_rate(limit: f64) -> Result<(), InvalidLimit> {
    if limit > 0.0 && limit <= 1e12 { Ok(()) } else { Err(InvalidLimit::Rate(limit)) }
}

/// The fair shares of `all` for nodes with these demands. Who wants less than an equal share gets that, and the others
/// share the rest. What nobody wants is shared equally.
#[must_use]
pub fn fair_shares(all: f64, demands: &[f64]) -> Vec<f64> {
    let mut order: Vec<_> = (0..demands.len()).collect();
    order.sort_by(|a, b| demands[*a].total_cmp(&demands[*b]));
    let mut rest = all;
    let mut shares = vec![0.0; demands.len()];
    for (place, node) in order.iter().enumerate() {
        shares[*node] = demands[*node].min(rest / count_as_f64(demands.len() - place));
        rest -= shares[*node];
    }
    let more = rest.max(0.0) / count_as_f64(demands.len().max(1));
    shares.into_iter().map(|share| share + more).collect()
}

fn count_as_f64(nodes: usize) -> f64 {
    f64::from(u32::try_from(nodes).unwrap_or(u32::MAX))
}

impl Quota {
    /// A part in a limit of so many requests a second. If this node is alone, it has all of it at once. Otherwise it has one
    /// request until others give it more. The random choices come from `seed`.
    #[must_use]
    pub fn new(limit: f64, seed: u64, is_alone: bool, now: Moment) -> Self {
        let mut rng = Rng::new(seed);
        let start = if is_alone { limit } else { 0.0 };
        let ledger =
            Ledger { limit, demand: 0.0, id: random_ledger_id(&mut rng), start, given: BTreeMap::new() };
        let mut quota = Self {
            limit,
            ledger,
            published_at: None,
            received_by_ledger: BTreeMap::new(),
            has_unpublished_change: false,
            imbalance: None,
            acquired_free_at: None,
            startup: None,
            demand: DemandEstimator::new(now),
            bucket: TokenBucket::new(now),
            rng,
        };
        quota.configure_bucket(limit, 1, now);
        quota
    }

    /// The limit that this node was given.
    #[must_use]
    pub fn limit(&self) -> f64 {
        self.limit
    }

    /// Changes the limit. If nodes have different ones, the lowest holds for all.
    pub fn set_limit(&mut self, limit: f64) {
        self.limit = limit;
    }

    /// Admits a request that counts as `n`, or says after which time there may be room for it. A request that takes more than
    /// a minute of the whole limit never has room: it gets [`Duration::MAX`].
    ///
    /// # Errors
    /// There is no room now.
    pub fn try_acquire(&mut self, n: u32, now: Moment) -> Result<(), Duration> {
        let n = f64::from(n);
        if n <= 0.0 {
            return Ok(());
        }
        if n > 60.0 * self.limit.max(1.0) {
            return Err(Duration::MAX);
        }
        self.demand.record_request(n);
        self.bucket.try_acquire(n, now)
    }

    /// Asks again for a request for which there was no room before. It does not count as another one.
    ///
    /// # Errors
    /// There still is no room.
    pub fn retry_acquire(&mut self, n: u32, now: Moment) -> Result<(), Duration> {
        self.bucket.try_acquire(f64::from(n), now)
    }

    /// How many requests a second this node may admit now.
    #[must_use]
    pub fn share(&self) -> f64 {
        let received: f64 = self.received_by_ledger.values().sum();
        let given: f64 = self.ledger.given.values().sum();
        (self.ledger.start + received - given - self.claimed_amount()).max(0.0)
    }

    /// Whether no request has come for a while, so that only news of others can change anything.
    #[must_use]
    pub fn is_idle(&self, now: Moment) -> bool {
        self.published_at.is_some()
            && self.imbalance.is_none()
            && !self.has_unpublished_change
            && self.demand.is_idle(now)
    }

    /// Takes what the other nodes tell, and returns what to tell them. An unreachable node keeps its part for as long as
    /// `keep`, or until its ledger is gone if that is `None`. Call this when the others tell something, and every 50 ms
    /// while requests come.
    pub fn update(&mut self, others: &[&PeerLedger], keep: Option<Duration>, now: Moment) -> Option<Ledger> {
        let is_kept = |lost: Moment| keep.is_none_or(|keep| now.since(lost) < keep);
        let present: Vec<_> = others.iter().copied().filter(|other| other.lost.is_none_or(is_kept)).collect();
        for other in &present {
            if let Some(amount) = other.ledger.given.get(&self.ledger.id) {
                let received = self.received_by_ledger.entry(other.ledger.id).or_default();
                *received = received.max(*amount);
            }
        }
        let live = present.iter().filter(|other| other.lost.is_none());
        let limit = live.clone().map(|other| other.ledger.limit).fold(self.limit, f64::min);
        let demand = self.demand.estimate_rate(now) + self.bucket.debt(now);
        self.advance_startup(limit, &present, now);
        let mut is_news = self.published_at.is_none();
        if self.published_at.is_none_or(|told| now.since(told) >= MIN_PUBLISH_INTERVAL) {
            let ids: BTreeSet<_> = present.iter().map(|other| other.ledger.id).collect();
            let is_expired = |id: &u32| others.iter().any(|other| other.ledger.id == *id);
            is_news |= self.settle_absent_ledgers(&ids, is_expired);
            is_news |= self.correct_imbalance(limit, &present, now);
            is_news |= self.claim_free_capacity(limit, demand, &present, now);
            is_news |= std::mem::take(&mut self.has_unpublished_change);
            // A provisional share may have to be surrendered, which is impossible once it is given away.
            let is_provisional = self.published_at.is_none() && self.startup.is_some();
            is_news |= !is_provisional && self.transfer_surplus(limit, demand, &present);
            is_news |= self.ledger.limit.total_cmp(&self.limit).is_ne();
        }
        self.configure_bucket(limit, 1 + live.count(), now);
        if !is_news {
            return None;
        }
        self.ledger.limit = self.limit;
        self.ledger.demand = round_amount(demand, limit);
        self.published_at = Some(now);
        Some(self.ledger.clone())
    }

    /// Sets how many requests the bucket admits. What it saves while nothing comes is a fortieth of a second's requests of
    /// an equal share and of its own. That is a twentieth of the limit for all nodes together.
    fn configure_bucket(&mut self, limit: f64, nodes: usize, now: Moment) {
        let share = self.share();
        self.bucket.set_rate_and_capacity(share, (limit / count_as_f64(nodes) + share) / 40.0, now);
    }

    /// Takes over what went to and came from ledgers that are gone. If one is only out of reach, it may come back, and must
    /// not find what it gave to this ledger: so that ends, too.
    fn settle_absent_ledgers(&mut self, present: &BTreeSet<u32>, is_expired: impl Fn(&u32) -> bool) -> bool {
        let known = self.received_by_ledger.keys().chain(self.ledger.given.keys());
        let absent: BTreeSet<_> = known.filter(|id| !present.contains(id)).copied().collect();
        if absent.is_empty() {
            return false;
        }
        if absent.iter().any(is_expired) {
            self.ledger.start = round_amount(self.share(), self.limit);
            self.ledger.id = random_ledger_id(&mut self.rng);
            self.ledger.given = BTreeMap::new();
            self.received_by_ledger.clear();
            self.startup = None;
            return true;
        }
        for id in absent {
            let received = self.received_by_ledger.remove(&id).unwrap_or_default();
            self.ledger.start += received - self.ledger.given.remove(&id).unwrap_or_default();
        }
        self.ledger.start = round_amount(self.ledger.start, self.limit);
        true
    }

    /// How much of the limit all ledgers hold together.
    fn total_held(&self, present: &[&PeerLedger]) -> f64 {
        let ids: BTreeSet<_> = present.iter().map(|other| other.ledger.id).chain([self.ledger.id]).collect();
        let lost = |ledger: &Ledger| -> f64 {
            ledger.given.iter().filter(|(id, _)| !ids.contains(id)).map(|(_, amount)| amount).sum()
        };
        let ledgers = present.iter().map(|other| &other.ledger).chain([&self.ledger]);
        ledgers.map(|ledger| ledger.start - lost(ledger)).sum()
    }

    /// Takes a part of what nobody has held for a while, or gives up a part of what is held twice.
    fn correct_imbalance(&mut self, limit: f64, present: &[&PeerLedger], now: Moment) -> bool {
        let all = self.total_held(present);
        let free = limit - all;
        // Right after this node took its part, the rest belongs to nodes that are about to take theirs.
        let is_for_others =
            free > 0.0 && self.acquired_free_at.is_some_and(|at| now.since(at) < FREE_CAPACITY_DELAY);
        if free.abs() < limit / 1_000.0 || is_for_others {
            self.imbalance = None;
            return false;
        }
        let ledgers: BTreeSet<_> = present.iter().map(|other| other.ledger.id).collect();
        let same_sign = |imbalance: &&mut Imbalance| (imbalance.amount > 0.0) == (free > 0.0);
        let Some(imbalance) = self.imbalance.as_mut().filter(same_sign) else {
            self.imbalance = Some(Imbalance { amount: free, detected_at: now, ledger_ids: ledgers });
            return false;
        };
        if free > 0.0 && !ledgers.is_subset(&imbalance.ledger_ids) {
            // A new ledger began with a share of what was free.
            imbalance.amount = imbalance.amount.min(free);
            imbalance.ledger_ids = ledgers;
        }
        if now.since(imbalance.detected_at)
            < if free > 0.0 { FREE_CAPACITY_DELAY } else { EXCESS_CAPACITY_DELAY }
        {
            return false;
        }
        if free > 0.0 {
            let part = self.acquire_free_capacity(limit, present, now);
            self.add_provisional_share(part);
        } else {
            let excess = imbalance.amount;
            self.ledger.start =
                round_amount(self.ledger.start + (excess * self.share() / all).max(free), limit);
            self.imbalance = None;
        }
        true
    }

    /// Adds this node's part of what nobody holds to its ledger, and returns how much that is.
    fn acquire_free_capacity(&mut self, limit: f64, present: &[&PeerLedger], now: Moment) -> f64 {
        let Some(imbalance) = self.imbalance.take() else { return 0.0 };
        let live = count_as_f64(1 + present.iter().filter(|other| other.lost.is_none()).count());
        // All do the same at about the same time. Whoever is late sees less than there was at first, and takes its part of
        // that.
        let mut part = (imbalance.amount / live).min(limit - self.total_held(present));
        if self.startup.is_some() {
            // Nodes that began without a provisional share, as those of earlier releases do, take a whole equal share.
            part = part.min(limit / live - self.ledger.start).max(0.0);
        }
        self.ledger.start = round_amount(self.ledger.start + part, limit);
        self.acquired_free_at = Some(now);
        part
    }

    /// Gives to those that lack something. Returns whether there is something to tell: that, or what this node lacks.
    fn transfer_surplus(&mut self, limit: f64, demand: f64, present: &[&PeerLedger]) -> bool {
        let holders = self.ledger_balances(demand, present);
        let live: Vec<_> = holders.iter().filter(|holder| holder.is_live).collect();
        let equal = limit / count_as_f64(live.len());
        let demands: Vec<_> =
            live.iter().map(|holder| holder.demand.max(IDLE_SHARE_FRACTION * equal)).collect();
        let all = live.iter().map(|holder| holder.balance).sum();
        let fair = fair_shares(all, &demands);
        let lacks = |place: usize| {
            demands[place].min(fair[place]) - live[place].balance > MIN_TRANSFER_FRACTION * equal
        };
        // This node is the first one.
        let has_more = live[0].balance - fair[0];
        let is_other = (self.ledger.demand - demand).abs() > MIN_TRANSFER_FRACTION * equal;
        let poor: Vec<_> = (1..live.len()).filter(|place| lacks(*place)).collect();
        if has_more < MIN_TRANSFER_FRACTION * equal || poor.is_empty() {
            return is_other && (lacks(0) || !poor.is_empty());
        }
        let more = (0..live.len()).map(|place| (live[place].balance - fair[place]).max(0.0)).sum::<f64>();
        for place in poor {
            let amount = (fair[place] - live[place].balance) * has_more / more;
            let given = self.ledger.given.entry(live[place].id).or_default();
            *given = round_amount(*given + amount, limit);
        }
        true
    }

    /// What each ledger holds, this one first.
    fn ledger_balances(&self, demand: f64, present: &[&PeerLedger]) -> Vec<LedgerBalance> {
        let mut received: BTreeMap<u32, f64> = BTreeMap::new();
        for ledger in present.iter().map(|other| &other.ledger).chain([&self.ledger]) {
            ledger.given.iter().for_each(|(id, amount)| *received.entry(*id).or_default() += amount);
        }
        let holds = |ledger: &Ledger| {
            let received = received.get(&ledger.id).copied().unwrap_or_default();
            (ledger.start + received - ledger.given.values().sum::<f64>()).max(0.0)
        };
        let own = LedgerBalance { id: self.ledger.id, demand, balance: self.share(), is_live: true };
        let others = present.iter().map(|PeerLedger { ledger, lost }| LedgerBalance {
            id: ledger.id,
            demand: ledger.demand,
            balance: holds(ledger),
            is_live: lost.is_none(),
        });
        [own].into_iter().chain(others).collect()
    }
}

fn random_ledger_id(rng: &mut Rng) -> u32 {
    u32::try_from(rng.next_u64() >> 32).unwrap_or_default()
}

/// `amount` with as many decimals as a part of `limit` needs, so that it takes few bytes.
fn round_amount(amount: f64, limit: f64) -> f64 {
    let mut scale = 1.0;
    while limit * scale < 1e5 && scale < 1e12 {
        scale *= 10.0;
    }
    (amount.max(0.0) * scale).round() / scale
}
