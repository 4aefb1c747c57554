//! Fast start: gives a node a share of a new rate limit without the usual wait of one second.
//!
//! First, the node takes a **provisional share** at once: the limit divided by the cluster size. These shares
//! add up to at most the limit, however many nodes start together and however slow gossip is.
//!
//! Nodes that do not use the limit leave their shares free. If there is demand for that capacity, the node
//! **claims** its part. It adds the part to its ledger (the gossiped record of its share). It uses the part
//! only after all nodes have confirmed that they received this ledger.
//!
//! If a node sees the ledgers add up to more than the limit, it immediately gives up its unconfirmed claim
//! and its provisional share. When two claims conflict, the node whose claim is confirmed later always sees
//! the other claim. The two claims are therefore never both used.

use tidings_core::Moment;

use super::{ACQUIRE_FREE_CAPACITY_DELAY, PeerLedger, Quota, count_as_f64, round_capacity};

/// The state of a node's fast start: the initial phase in which the node takes a share of a rate limit at
/// once, instead of after the usual wait of one second. The phase normally lasts two seconds. If the node
/// claims more of the limit during it, the phase ends when the peers have confirmed that claim, or one second
/// after the claim.
#[derive(Debug, Clone)]
pub(super) struct FastStartState {
    /// The number of nodes in the cluster.
    cluster_size: usize,
    /// When this node took its provisional share (its initial equal part of the rate limit), or `None` before
    /// the first update.
    started_at: Option<Moment>,
    provisional_share: f64,
    capacity_claim: Option<CapacityClaim>,
}

/// A part of the rate limit that no node held and that this node has announced it is taking. The node may not
/// use this capacity until the other nodes have seen the announcement.
#[derive(Debug, Clone, Copy)]
struct CapacityClaim {
    requests_per_second: f64,
    claimed_at: Moment,
    is_confirmed: bool,
}

impl Quota {
    /// Lets the first [`update`](Self::update) take a share of the rate limit at once. Normally, a node takes
    /// only capacity that no node has held for one second. The share is provisional, and is at most the limit
    /// divided by `cluster_size`.
    ///
    /// Call this only if the node has received every [`Ledger`](super::Ledger) that other nodes have
    /// published so far. It has no effect after the first update.
    pub fn enable_fast_start(&mut self, cluster_size: usize) {
        if self.published_at.is_none() {
            self.fast_start = Some(FastStartState {
                cluster_size: cluster_size.max(1),
                started_at: None,
                provisional_share: 0.0,
                capacity_claim: None,
            });
        }
    }

    /// Returns whether this node has announced that it is taking a part of the rate limit that no node held
    /// (a claim), but may not use that capacity yet.
    ///
    /// The claim is in the record that [`update`](Self::update) last returned. The capacity becomes usable
    /// after [`confirm_claim`](Self::confirm_claim), or after one second unless the limit is strict.
    #[must_use]
    pub fn has_unconfirmed_claim(&self) -> bool {
        self.capacity_claim().is_some_and(|claim| !claim.is_confirmed)
            || self.strict_claim.is_some_and(|claim| !claim.is_confirmed)
    }

    /// Records that all live nodes have received this node's claim: the [`Ledger`](super::Ledger) in which it
    /// announced that it is taking a part of the rate limit that no node held.
    ///
    /// The next [`update`](Self::update) makes the claimed capacity usable. Pass all ledgers that have
    /// arrived by now to that call, so that it can detect conflicting claims.
    pub fn confirm_claim(&mut self) {
        if let Some(FastStartState { capacity_claim: Some(claim), .. }) = &mut self.fast_start {
            claim.is_confirmed = true;
        }
        if let Some(claim) = &mut self.strict_claim {
            claim.is_confirmed = true;
        }
    }

    /// Returns the previously unowned part of the rate limit that this node has announced it is taking, but
    /// may not use yet, in requests per second.
    pub(super) fn claimed_capacity(&self) -> f64 {
        self.capacity_claim().map_or(0.0, |claim| claim.requests_per_second)
            + self.strict_claim.map_or(0.0, |claim| claim.requests_per_second)
    }

    /// Marks `amount`, a newly acquired part of the rate limit, as provisional: this node gives it up if all
    /// nodes' shares turn out to exceed the limit. Another node may have taken the same part in an update
    /// that has not arrived yet. Does nothing after the quota's initial phase (the fast start).
    pub(super) fn add_provisional_share(&mut self, amount: f64) {
        if let Some(startup) = &mut self.fast_start {
            startup.provisional_share += amount;
        }
    }

    fn capacity_claim(&self) -> Option<CapacityClaim> {
        self.fast_start.as_ref()?.capacity_claim
    }

    /// Advances the fast start, the initial phase in which this node takes a share of the rate limit without
    /// waiting. The first call takes up to `limit` divided by the cluster size. Later calls give capacity
    /// back if all nodes' shares add up to more than `limit`, and clear `fast_start` once the phase is over.
    pub(super) fn advance_fast_start(&mut self, limit: f64, active_peers: &[&PeerLedger], now: Moment) {
        if self.fast_start.is_none() {
            return;
        }
        let free_capacity = self.free_capacity(limit, active_peers);
        let uncontested_capacity = self.uncontested_capacity(limit, active_peers);
        let share = self.share();
        let Some(startup) = &mut self.fast_start else { return };
        let Some(started_at) = startup.started_at else {
            startup.started_at = Some(now);
            startup.provisional_share =
                (limit / count_as_f64(startup.cluster_size)).min(uncontested_capacity).max(0.0);
            self.ledger.start = round_capacity(self.ledger.start + startup.provisional_share, limit);
            return;
        };
        if free_capacity < -limit / 1_000.0 {
            let surrendered = startup.surrender_excess_capacity(-free_capacity, share);
            self.ledger.start = round_capacity(self.ledger.start - surrendered, limit);
            self.has_unpublished_change |= surrendered > 0.0;
        }
        let is_startup_over = match startup.capacity_claim {
            Some(claim) => claim.is_confirmed || now.since(claim.claimed_at) >= ACQUIRE_FREE_CAPACITY_DELAY,
            // Wait long enough to cover the first regular acquisition of free capacity.
            None => now.since(started_at) >= 2 * ACQUIRE_FREE_CAPACITY_DELAY,
        };
        if is_startup_over {
            self.fast_start = None;
        }
    }

    /// Claims this node's portion of the rate-limit capacity that no node holds, if the nodes' total demand
    /// exceeds the sum of their shares. Returns whether it made a claim. A node claims at most once, during
    /// the quota's initial phase (the fast start).
    pub(super) fn claim_free_capacity(
        &mut self,
        limit: f64,
        demand: f64,
        active_peers: &[&PeerLedger],
        now: Moment,
    ) -> bool {
        if self.strict_membership.is_some()
            || self.fast_start.as_ref().is_none_or(|startup| startup.capacity_claim.is_some())
        {
            return false;
        }
        let total_held = self.total_capacity_held(active_peers);
        let total_demand = demand + active_peers.iter().map(|peer| peer.ledger.demand).sum::<f64>();
        if total_demand <= total_held
            || self.imbalance.as_ref().is_none_or(|imbalance| imbalance.unheld_capacity <= 0.0)
        {
            return false;
        }
        let amount = self.acquire_free_capacity(limit, active_peers, now);
        if amount > 0.0
            && let Some(startup) = &mut self.fast_start
        {
            startup.capacity_claim =
                Some(CapacityClaim { requests_per_second: amount, claimed_at: now, is_confirmed: false });
        }
        amount > 0.0
    }
}

impl FastStartState {
    /// Gives up as much capacity as possible out of `excess`, the amount by which all nodes' shares
    /// exceed the rate limit, and returns the amount given up.
    ///
    /// The node first reduces its claim (capacity that it has announced it is taking, but may not use yet).
    /// It then reduces the provisional share that it took at startup, by no more than its current `share`.
    fn surrender_excess_capacity(&mut self, excess: f64, share: f64) -> f64 {
        let mut from_claim = 0.0;
        if let Some(claim) = &mut self.capacity_claim {
            from_claim = excess.min(claim.requests_per_second);
            claim.requests_per_second -= from_claim;
        }
        let from_provisional = (excess - from_claim).min(self.provisional_share).min(share);
        self.provisional_share -= from_provisional;
        from_claim + from_provisional
    }
}
