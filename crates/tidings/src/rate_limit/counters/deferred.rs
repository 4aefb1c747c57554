//! Holds back the hits that cannot decide a limit yet (docs/protocol/counters.md, rule 10).

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::Moment;

use super::page::PartId;

/// The shortest window whose hits may be deferred.
pub(super) const MIN_WINDOW: Duration = Duration::from_secs(10);
/// How long a hit waits at most. A saved page has normally carried it by then, unless the disk is slow.
const MAX_DEFERRAL: Duration = Duration::from_millis(2_500);

#[derive(Debug, Default)]
pub(super) struct DeferredHits {
    pub live_nodes: u64,
    by_id: BTreeMap<PartId, Unsent>,
}

/// What this node has added to one part, and no page has carried yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsent {
    pub amount: u64,
    pub limit: u64,
    pub since: Moment,
}

impl Unsent {
    /// All nodes together hold back at most half of the room below the limit, and so nothing near it. None holds back
    /// more than the others know, because they could not refund that.
    fn may_wait(self, total: u64, live_nodes: u64) -> bool {
        let sent = total.saturating_sub(self.amount);
        let has_room = self.amount.saturating_mul(2 * live_nodes) <= self.limit.saturating_sub(total);
        self.amount <= sent && (has_room || sent >= self.limit)
    }
}

impl DeferredHits {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Adds `hit`, which has raised its counter to `total`. Returns whether all hits of the part may still wait.
    pub(super) fn add(&mut self, id: PartId, hit: Unsent, total: u64) -> bool {
        let unsent = self.by_id.entry(id).or_insert(Unsent { amount: 0, ..hit });
        unsent.amount = unsent.amount.saturating_add(hit.amount);
        unsent.limit = hit.limit;
        unsent.may_wait(total, self.live_nodes)
    }

    /// Returns whether the part had deferred hits.
    pub(super) fn remove(&mut self, id: PartId) -> bool {
        self.by_id.remove(&id).is_some()
    }

    /// Takes the parts of the counter `hash` that may no longer wait, now that its value is `total`.
    pub(super) fn take_urgent(&mut self, hash: u64, total: impl Fn() -> u64) -> Vec<PartId> {
        let live_nodes = self.live_nodes;
        let parts =
            self.by_id.range(PartId { hash, ..PartId::default() }..).take_while(|(id, _)| id.hash == hash);
        let ids = Vec::from_iter(
            parts.filter(|(_, unsent)| !unsent.may_wait(total(), live_nodes)).map(|(id, _)| *id),
        );
        for id in &ids {
            self.by_id.remove(id);
        }
        ids
    }

    /// Takes the parts whose wait ends by `deadline`.
    pub(super) fn take_due(&mut self, deadline: Moment) -> Vec<PartId> {
        let mut ids = Vec::new();
        self.by_id.retain(|id, unsent| {
            let is_due = unsent.since + MAX_DEFERRAL <= deadline;
            ids.extend(is_due.then_some(*id));
            !is_due
        });
        ids
    }

    pub(super) fn next_due_at(&self) -> Option<Moment> {
        self.by_id.values().map(|unsent| unsent.since + MAX_DEFERRAL).min()
    }

    pub(super) fn retain(&mut self, is_live: impl Fn(PartId) -> bool) {
        self.by_id.retain(|&id, _| is_live(id));
    }
}
