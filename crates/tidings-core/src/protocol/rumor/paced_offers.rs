//! Collects the offers for a congested link, so that it carries a few rumors instead of one for each update.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The rumors of one class per second in each direction of a congested link. Each peer may send at least one.
const RUMORS_PER_SECOND: u32 = 8;
/// The maximum number of owners that are collected for one peer. Gossip rounds deliver the rest.
const MAX_OWNERS: usize = 64;

/// The peers that have recently had a rumor over a congested link.
#[derive(Debug, Default)]
pub(crate) struct PacedOffers(BTreeMap<NodeId, Pause>);

#[derive(Debug)]
struct Pause {
    ends_at: Moment,
    /// The owners to offer when the pause ends.
    owners: BTreeSet<NodeId>,
}

impl PacedOffers {
    /// Returns whether `peer`, one of `peer_count`, may get a rumor now. Otherwise `owners` are offered later.
    pub(crate) fn admit(
        &mut self,
        peer: NodeId,
        owners: impl Iterator<Item = NodeId>,
        peer_count: usize,
        now: Moment,
    ) -> bool {
        if let Some(pause) = self.0.get_mut(&peer) {
            pause.owners.extend(owners.take(MAX_OWNERS - pause.owners.len()));
            return false;
        }
        let share = u32::try_from(peer_count).unwrap_or(u32::MAX).min(RUMORS_PER_SECOND);
        let ends_at = now + Duration::from_secs(1) * share / RUMORS_PER_SECOND;
        self.0.insert(peer, Pause { ends_at, owners: BTreeSet::new() });
        true
    }

    /// Ends the pauses that are over, and returns each peer with the owners to offer to it.
    pub(crate) fn take_due(&mut self, now: Moment) -> Vec<(NodeId, BTreeSet<NodeId>)> {
        let mut due_offers = Vec::new();
        self.0.retain(|&peer, pause| {
            if pause.ends_at <= now && !pause.owners.is_empty() {
                due_offers.push((peer, std::mem::take(&mut pause.owners)));
            }
            pause.ends_at > now
        });
        due_offers
    }

    pub(super) fn next_deadline(&self) -> Moment {
        self.0.values().map(|pause| pause.ends_at).min().unwrap_or(Moment::NEVER)
    }
}
