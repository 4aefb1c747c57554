//! Keeps both sides of a partition from taking the same free capacity.
//!
//! Each node takes an equal part of the free capacity. If a partition begins just then, the other side's parts still
//! look free, and would be divided again. A strict limit therefore reserves each peer's part until it has heard from
//! that peer, whose ledger then shows whether it took the part.

use std::time::Duration;

use tidings_core::Moment;

use super::{ACQUIRE_FREE_CAPACITY_DELAY, PeerLedger, Quota};

/// A peer's part of the free capacity, which that peer may have taken without this node knowing.
#[derive(Debug, Clone, Default)]
pub(super) struct ReservedPart {
    requests_per_second: f64,
    reserved_at: Moment,
}

impl Quota {
    /// Sets whether the other nodes' parts of any free capacity stay reserved until
    /// [`record_contact`](Self::record_contact) releases them. By default, they are free again after one second.
    pub fn set_strict(&mut self, is_strict: bool) {
        self.is_strict = is_strict;
        if !is_strict {
            self.reserved_parts_by_ledger_id.clear();
        }
    }

    /// Returns whether any capacity is reserved until a call of [`record_contact`](Self::record_contact).
    #[must_use]
    pub fn has_reserved_parts(&self) -> bool {
        !self.reserved_parts_by_ledger_id.is_empty()
    }

    /// Records that this node last heard from the node of `peer` at `age` before `now`.
    pub fn record_contact(&mut self, peer: &PeerLedger, age: Duration, now: Moment) {
        // The peer may have noticed the free capacity later than this node, and so needs time to take its part.
        let is_settled = |part: &ReservedPart| {
            now.since(part.reserved_at).saturating_sub(age) >= ACQUIRE_FREE_CAPACITY_DELAY
        };
        if self.reserved_parts_by_ledger_id.get(&peer.ledger.id).is_some_and(is_settled) {
            self.reserved_parts_by_ledger_id.remove(&peer.ledger.id);
        }
    }

    /// Reserves `part` for each of `peers`, if the limit is strict.
    pub(super) fn reserve_parts(&mut self, peers: &[&PeerLedger], part: f64, now: Moment) {
        if !self.is_strict {
            return;
        }
        for peer in peers {
            let reserved = self.reserved_parts_by_ledger_id.entry(peer.ledger.id).or_default();
            reserved.requests_per_second += part;
            reserved.reserved_at = now;
        }
    }

    pub(super) fn reserved_parts_total(&self) -> f64 {
        self.reserved_parts_by_ledger_id.values().map(|part| part.requests_per_second).sum()
    }
}
