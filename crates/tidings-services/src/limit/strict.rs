//! Strict limits, which keep the sides of a partition from taking the same free capacity.
//!
//! A node counts each absent member as holding at least an equal share of the limit. A side that takes free capacity
//! therefore ends up with no more than its members' equal shares, which the other sides leave free for it.
//!
//! A partition takes seconds to detect, so a node first only claims free capacity in its ledger. It uses the claim once
//! every live member has confirmed it, or has been heard from well after it. Until then, the claim shrinks as members
//! turn out to be absent.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::Moment;

use super::{ACQUIRE_FREE_CAPACITY_DELAY, PeerLedger, Quota, count_as_f64, round_capacity};

/// A node's view of its cluster's other members, whether or not they use a rate limit.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Membership {
    /// The number of live peers.
    pub live_count: usize,
    /// The number of peers that are unreachable or missing, and so may be running behind a partition.
    pub absent_count: usize,
    /// The longest time since the last contact with any live peer.
    pub longest_silence: Duration,
}

/// Free capacity that a node has added to its ledger, but may not use yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct StrictClaim {
    pub(super) requests_per_second: f64,
    pub(super) claimed_at: Moment,
    pub(super) is_confirmed: bool,
}

impl Quota {
    /// Makes the limit strict if given a `membership`, so that the sides of a partition cannot exceed it together.
    /// Call this before each [`update`](Self::update), and let that call retain unreachable nodes indefinitely.
    pub fn set_strict(&mut self, membership: Option<Membership>) {
        self.strict_membership = membership;
    }

    /// Returns the value that [`Ledger::received`](super::Ledger::received) should have.
    pub(super) fn receipts_to_publish(&self) -> BTreeMap<u32, f64> {
        self.strict_membership.map(|_| self.received_capacity_by_ledger_id.clone()).unwrap_or_default()
    }

    /// Returns the capacity that a strict limit leaves free for the absent members.
    pub(super) fn reserved_capacity(&self, limit: f64, active_peers: &[&PeerLedger]) -> f64 {
        let Some(membership) = self.strict_membership else { return 0.0 };
        let lost_peers = active_peers.iter().copied().filter(|peer| peer.lost.is_some());
        membership.shortfall(limit, membership.absent_count, lost_peers)
    }

    /// Returns how many absent members may be using a strict limit, although their ledgers are unknown.
    pub(super) fn unknown_user_count(&self, active_peers: &[&PeerLedger]) -> usize {
        let lost_count = active_peers.iter().filter(|peer| peer.lost.is_some()).count();
        self.strict_membership.map_or(0, |membership| membership.absent_count.saturating_sub(lost_count))
    }

    /// Returns the free capacity that this node may use without having heard from any other member.
    pub(super) fn uncontested_capacity(&self, limit: f64, active_peers: &[&PeerLedger]) -> f64 {
        let Some(membership) = self.strict_membership else { return self.free_capacity(limit, active_peers) };
        let reserved = membership.shortfall(limit, membership.peer_count(), active_peers.iter().copied());
        limit - self.total_capacity_held(active_peers) - reserved
    }

    /// Returns how much this node may give away now.
    ///
    /// Nobody can use a transfer that a partition has swallowed, so a strict node risks only half of its share before
    /// it has the receipts.
    pub(super) fn transferable_capacity(&self, active_peers: &[&PeerLedger]) -> f64 {
        if self.strict_membership.is_none() {
            return f64::INFINITY;
        }
        let unacknowledged = |PeerLedger { ledger, .. }: &PeerLedger| {
            let given = self.ledger.given.get(&ledger.id).unwrap_or(&0.0);
            (given - ledger.received.get(&self.ledger.id).unwrap_or(&0.0)).max(0.0)
        };
        let strict_peers =
            active_peers.iter().copied().filter(|peer| peer.lost.is_none() && peer.ledger.strict);
        (self.share() - strict_peers.map(unacknowledged).sum::<f64>()).max(0.0) / 2.0
    }

    /// Reduces this node's share in proportion if a strict `limit` has fallen, because the shares behind a partition
    /// may be unknown and so show no excess. Returns whether this node's ledger changed.
    pub(super) fn shrink_with_strict_limit(&mut self, limit: f64) -> bool {
        let ratio = limit / std::mem::replace(&mut self.applied_limit, limit);
        if ratio >= 1.0 || self.strict_membership.is_none() || self.published_at.is_none() {
            return false;
        }
        self.start_new_ledger();
        self.ledger.start = round_capacity(self.ledger.start * ratio, limit);
        self.imbalance = None;
        true
    }

    /// Reduces the claim to what is still free, and makes it usable once every live member has it.
    pub(super) fn advance_strict_claim(&mut self, limit: f64, active_peers: &[&PeerLedger], now: Moment) {
        let Some(mut claim) = self.strict_claim else { return };
        let excess =
            self.total_capacity_held(active_peers) + self.reserved_capacity(limit, active_peers) - limit;
        if excess > limit / 1_000.0 {
            let withdrawn = excess.min(claim.requests_per_second);
            claim.requests_per_second -= withdrawn;
            self.ledger.start = round_capacity(self.ledger.start - withdrawn, limit);
            self.has_unpublished_change = true;
        }
        let is_pending = !claim.is_confirmed
            && self.strict_membership.is_some_and(|membership| {
                now.since(claim.claimed_at).saturating_sub(membership.longest_silence)
                    < ACQUIRE_FREE_CAPACITY_DELAY
            });
        self.strict_claim = (is_pending && claim.requests_per_second > 0.0).then_some(claim);
    }
}

impl Membership {
    fn peer_count(self) -> usize {
        self.live_count.saturating_add(self.absent_count)
    }

    /// Returns how much `count` members lack of an equal share each. The `peers` are those of them that have a ledger.
    fn shortfall<'a>(self, limit: f64, count: usize, peers: impl Iterator<Item = &'a PeerLedger>) -> f64 {
        let equal_share = limit / (1.0 + count_as_f64(self.peer_count()));
        // A peer that has not acknowledged a transfer may not know of it, and would take an equal share beside it.
        let acknowledged_share = |PeerLedger { ledger, .. }: &PeerLedger| {
            ledger.start + ledger.received.values().sum::<f64>() - ledger.given.values().sum::<f64>()
        };
        let held: f64 = peers.map(|peer| acknowledged_share(peer).max(0.0).min(equal_share)).sum();
        (count_as_f64(count) * equal_share - held).max(0.0)
    }
}
