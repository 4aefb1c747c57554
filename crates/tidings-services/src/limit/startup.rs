//! How a node gets a share of a limit that nobody holds yet, without the usual wait of a second.
//!
//! 1. It takes a **provisional share** at once: the limit divided by the number of nodes in the cluster. These shares
//!    add up to at most the limit, however many nodes start together and however slowly news travels.
//! 2. Nodes that don't use the limit leave their shares free. If there is demand for them, the node **claims** its part:
//!    it adds that to its ledger, and uses it only once all nodes have confirmed that they have that ledger.
//!
//! A node that sees more than the limit in all ledgers gives up its unconfirmed claim and its provisional share at once.
//! Of two conflicting claims, the one that is confirmed later always sees the other, so they are never both used.

use tidings_core::Moment;

use super::{FREE_CAPACITY_DELAY, PeerLedger, Quota, count_as_f64, round_amount};

/// The state of a quota in its first two seconds, or until its claim is decided.
#[derive(Debug, Clone)]
pub(super) struct StartupState {
    /// How many nodes the cluster has.
    cluster_size: usize,
    /// When the provisional share was taken.
    started_at: Option<Moment>,
    provisional_share: f64,
    claim: Option<Claim>,
}

#[derive(Debug, Clone, Copy)]
struct Claim {
    amount: f64,
    claimed_at: Moment,
    is_confirmed: bool,
}

impl Quota {
    /// Lets the first [`update`](Self::update) take an equal share of what nobody holds, in a cluster of so many `nodes`.
    /// Call this only if this node has all ledgers that were written before. After the first update, it does nothing.
    pub fn enable_fast_start(&mut self, nodes: usize) {
        if self.published_at.is_none() {
            self.startup = Some(StartupState {
                cluster_size: nodes.max(1),
                started_at: None,
                provisional_share: 0.0,
                claim: None,
            });
        }
    }

    /// Whether the ledger that [`update`](Self::update) returned last claims a part that this node does not use yet. It
    /// is used after [`confirm_claim`](Self::confirm_claim), or else after a second.
    #[must_use]
    pub fn has_unconfirmed_claim(&self) -> bool {
        self.claim().is_some_and(|claim| !claim.is_confirmed)
    }

    /// Reports that all live nodes have the ledger with the claim. The next [`update`](Self::update), which has to get
    /// all ledgers that have arrived by now, lets this node use it.
    pub fn confirm_claim(&mut self) {
        if let Some(StartupState { claim: Some(claim), .. }) = &mut self.startup {
            claim.is_confirmed = true;
        }
    }

    /// The part of the ledger that is claimed and may not be used yet.
    pub(super) fn claimed_amount(&self) -> f64 {
        self.claim().map_or(0.0, |claim| claim.amount)
    }

    /// Counts a `part` that was taken without confirmation as provisional, if the startup is not over. Another node's
    /// claim to it may be on its way.
    pub(super) fn add_provisional_share(&mut self, part: f64) {
        if let Some(startup) = &mut self.startup {
            startup.provisional_share += part;
        }
    }

    fn claim(&self) -> Option<Claim> {
        self.startup.as_ref()?.claim
    }

    /// Takes the provisional share, gives way in a conflict, and ends the startup when it is time.
    pub(super) fn advance_startup(&mut self, limit: f64, present: &[&PeerLedger], now: Moment) {
        if self.startup.is_none() {
            return;
        }
        let free = limit - self.total_held(present);
        let share = self.share();
        let Some(startup) = &mut self.startup else { return };
        let Some(began) = startup.started_at else {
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
        let is_over = match startup.claim {
            Some(claim) => claim.is_confirmed || now.since(claim.claimed_at) >= FREE_CAPACITY_DELAY,
            // The first regular take of what is free falls into this time.
            None => now.since(began) >= 2 * FREE_CAPACITY_DELAY,
        };
        if is_over {
            self.startup = None;
        }
    }

    /// Claims this node's part of what is free, if the nodes want more than they hold. Returns whether it did.
    pub(super) fn claim_free_capacity(
        &mut self,
        limit: f64,
        demand: f64,
        present: &[&PeerLedger],
        now: Moment,
    ) -> bool {
        if self.startup.as_ref().is_none_or(|startup| startup.claim.is_some()) {
            return false;
        }
        let held = self.total_held(present);
        let wanted = demand + present.iter().map(|other| other.ledger.demand).sum::<f64>();
        if wanted <= held || self.imbalance.as_ref().is_none_or(|imbalance| imbalance.amount <= 0.0) {
            return false;
        }
        let amount = self.acquire_free_capacity(limit, present, now);
        if let Some(startup) = self.startup.as_mut().filter(|_| amount > 0.0) {
            startup.claim = Some(Claim { amount, claimed_at: now, is_confirmed: false });
        }
        amount > 0.0
    }
}

impl StartupState {
    /// Gives up as much of `excess` as possible: first of the claim, then of what is left of the provisional share in
    /// the node's `share`. Returns how much that is.
    fn surrender_excess(&mut self, excess: f64, share: f64) -> f64 {
        let mut of_claim = 0.0;
        if let Some(claim) = &mut self.claim {
            of_claim = excess.min(claim.amount);
            claim.amount -= of_claim;
        }
        let of_provisional = (excess - of_claim).min(self.provisional_share).min(share);
        self.provisional_share -= of_provisional;
        of_claim + of_provisional
    }
}
