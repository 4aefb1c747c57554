//! Fast start: gives a node a share of a new rate limit without the usual wait of one second.
//!
//! 1. The node takes a **provisional share** at once: the limit divided by the cluster size. These shares add
//!    up to at most the limit, however many nodes start together and however slow gossip is.
//! 2. Nodes that do not use the limit leave their shares free. If there is demand for that capacity, the node
//!    **claims** its part: it adds the part to its ledger, but uses it only once all nodes have confirmed
//!    that they have that ledger.
//!
//! A node that sees the ledgers add up to more than the limit immediately gives up its unconfirmed claim and
//! its provisional share. Of two conflicting claims, the one that is confirmed later always sees the other,
//! so they are never both used.

use tidings_core::Moment;

use super::{FREE_CAPACITY_DELAY, PeerLedger, Quota, count_as_f64, round_amount};

/// The fast-start state of a quota, which lasts for two seconds or until its claim is decided.
#[derive(Debug, Clone)]
pub(super) struct StartupState {
    /// The number of nodes in the cluster.
    cluster_size: usize,
    /// When the provisional share was taken, or `None` before the first update.
    started_at: Option<Moment>,
    provisional_share: f64,
    claim: Option<Claim>,
}

/// Free capacity that this node has added to its ledger, but may not use until the other nodes have seen the
/// claim.
#[derive(Debug, Clone, Copy)]
struct Claim {
    amount: f64,
    claimed_at: Moment,
    is_confirmed: bool,
}

impl Quota {
    /// Lets the first [`update`](Self::update) take a provisional share of the free capacity, up to the limit
    /// divided by `cluster_size`.
    ///
    /// Call this only if the node has received all ledgers that were published so far. It has no effect after
    /// the first update.
    pub fn enable_fast_start(&mut self, cluster_size: usize) {
        if self.published_at.is_none() {
            self.startup = Some(StartupState {
                cluster_size: cluster_size.max(1),
                started_at: None,
                provisional_share: 0.0,
                claim: None,
            });
        }
    }

    /// Returns whether the ledger last returned by [`update`](Self::update) claims capacity that this node
    /// may not use yet. The capacity becomes usable after [`confirm_claim`](Self::confirm_claim), or after
    /// one second.
    #[must_use]
    pub fn has_unconfirmed_claim(&self) -> bool {
        self.claim().is_some_and(|claim| !claim.is_confirmed)
    }

    /// Records that all live nodes have received the ledger with the claim.
    ///
    /// The next [`update`](Self::update) makes the claimed capacity usable. That call must be given all
    /// ledgers that have arrived by now, so that it can detect conflicts.
    pub fn confirm_claim(&mut self) {
        if let Some(StartupState { claim: Some(claim), .. }) = &mut self.startup {
            claim.is_confirmed = true;
        }
    }

    /// Returns the capacity in the ledger that is claimed but not yet usable.
    pub(super) fn claimed_amount(&self) -> f64 {
        self.claim().map_or(0.0, |claim| claim.amount)
    }

    /// Counts `amount`, which was acquired without confirmation, as provisional during the startup, because
    /// another node's claim to it may still be in flight.
    pub(super) fn add_provisional_share(&mut self, amount: f64) {
        if let Some(startup) = &mut self.startup {
            startup.provisional_share += amount;
        }
    }

    fn claim(&self) -> Option<Claim> {
        self.startup.as_ref()?.claim
    }

    /// Advances the fast start: takes the provisional share on the first call, gives up capacity if the
    /// ledgers exceed the limit, and ends the startup when it is over.
    pub(super) fn advance_startup(&mut self, limit: f64, active_peers: &[&PeerLedger], now: Moment) {
        if self.startup.is_none() {
            return;
        }
        let free = limit - self.total_held(active_peers);
        let share = self.share();
        let Some(startup) = &mut self.startup else { return };
        let Some(started_at) = startup.started_at else {
            startup.started_at = Some(now);
            startup.provisional_share = (limit / count_as_f64(startup.cluster_size)).min(free).max(0.0);
            self.ledger.start = round_amount(self.ledger.start + startup.provisional_share, limit);
            return;
        };
        if free < -limit / 1_000.0 {
            let surrendered = startup.surrender_excess(-free, share);
            self.ledger.start = round_amount(self.ledger.start - surrendered, limit);
            self.has_unpublished_change |= surrendered > 0.0;
        }
        let is_startup_over = match startup.claim {
            Some(claim) => claim.is_confirmed || now.since(claim.claimed_at) >= FREE_CAPACITY_DELAY,
            // Wait long enough to cover the first regular acquisition of free capacity.
            None => now.since(started_at) >= 2 * FREE_CAPACITY_DELAY,
        };
        if is_startup_over {
            self.startup = None;
        }
    }

    /// Claims this node's part of the free capacity if the total demand exceeds the total held. Returns
    /// whether it made a claim.
    pub(super) fn claim_free_capacity(
        &mut self,
        limit: f64,
        demand: f64,
        active_peers: &[&PeerLedger],
        now: Moment,
    ) -> bool {
        if self.startup.as_ref().is_none_or(|startup| startup.claim.is_some()) {
            return false;
        }
        let total_held = self.total_held(active_peers);
        let total_demand = demand + active_peers.iter().map(|peer| peer.ledger.demand).sum::<f64>();
        if total_demand <= total_held
            || self.imbalance.as_ref().is_none_or(|imbalance| imbalance.amount <= 0.0)
        {
            return false;
        }
        let amount = self.acquire_free_capacity(limit, active_peers, now);
        if amount > 0.0
            && let Some(startup) = &mut self.startup
        {
            startup.claim = Some(Claim { amount, claimed_at: now, is_confirmed: false });
        }
        amount > 0.0
    }
}

impl StartupState {
    /// Gives up as much of `excess` as possible, first from the claim and then from the provisional share. No
    /// more than the node's current `share` is taken from the latter. Returns the amount given up.
    fn surrender_excess(&mut self, excess: f64, share: f64) -> f64 {
        let mut from_claim = 0.0;
        if let Some(claim) = &mut self.claim {
            from_claim = excess.min(claim.amount);
            claim.amount -= from_claim;
        }
        let from_provisional = (excess - from_claim).min(self.provisional_share).min(share);
        self.provisional_share -= from_provisional;
        from_claim + from_provisional
    }
}
