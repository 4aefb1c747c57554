//! Holds back a delta that introduces an incarnation, until its owner has responded to a probe.
//!
//! The heartbeat in a delta that travels in pieces is artificially old, because the transfer can take any
//! time. Applied at once, such a delta would introduce a running owner as unreachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::Sender;
use crate::wire::transfer_section::FetchId;

/// The maximum number of deltas that are held at a time, which equals the number of concurrent fetches.
const MAX_HELD_DELTAS: usize = 4;
/// The number of unanswered probes after which a delta is released without a sign of life.
const PROBES_PER_OWNER: u32 = 3;

/// The reassembled deltas that wait for a sign of life from their owners.
#[derive(Debug, Default)]
pub(crate) struct HeldDeltas(BTreeMap<NodeId, HeldDelta>);

#[derive(Debug)]
pub(crate) struct HeldDelta {
    pub delta: Delta,
    /// The fetch that brought the delta, which ends when the delta is applied.
    pub fetch: FetchId,
    /// The node that sent the delta.
    pub peer: NodeId,
    probes_left: u32,
    /// When to send the next probe, or to release the delta if no probe is left.
    due_at: Moment,
}

impl HeldDeltas {
    pub(crate) fn can_hold(&self, owner: NodeId) -> bool {
        self.0.len() < MAX_HELD_DELTAS && !self.0.contains_key(&owner)
    }

    pub(crate) fn hold(&mut self, delta: Delta, fetch: FetchId, peer: NodeId, now: Moment) {
        self.0.insert(
            delta.owner,
            HeldDelta { delta, fetch, peer, probes_left: PROBES_PER_OWNER, due_at: now },
        );
    }

    /// Makes the delta of `sender` due, if one is held for that incarnation.
    pub(crate) fn on_direct_contact(&mut self, sender: Sender, now: Moment) {
        if let Some(held) = self.0.get_mut(&sender.id)
            && refresh_heartbeat(&mut held.delta, sender)
        {
            held.probes_left = 0;
            held.due_at = now;
        }
    }

    /// Removes and returns the deltas whose owners have responded, or have missed their last probe.
    pub(crate) fn take_released(&mut self, now: Moment) -> Vec<HeldDelta> {
        let released = self.0.iter().filter(|(_, held)| held.due_at <= now && held.probes_left == 0);
        let owners: Vec<NodeId> = released.map(|(&owner, _)| owner).collect();
        owners.iter().filter_map(|owner| self.0.remove(owner)).collect()
    }

    /// Returns the addresses to probe now. An owner has `timeout` to respond to the first probe. That time
    /// doubles with each further one, because the owner's link may have a far longer queue than the known ones.
    pub(crate) fn poll_probes(&mut self, now: Moment, timeout: Duration) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for held in self.0.values_mut().filter(|held| held.due_at <= now && held.probes_left > 0) {
            held.due_at = now + timeout * (1 << (PROBES_PER_OWNER - held.probes_left));
            held.probes_left -= 1;
            addresses.extend(held.delta.introduction.as_ref().map(|introduction| introduction.address));
        }
        addresses
    }

    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.0.values().map(|held| held.due_at).min()
    }
}

/// Makes `delta` introduce its owner as unreachable, unless its heartbeat is [refreshed](refresh_heartbeat).
/// Pieces carry no verdict, and a node that is still discovering the cluster overlooks an old heartbeat.
pub(crate) fn presume_unreachable(delta: &mut Delta) {
    if let Some(introduction) = &mut delta.introduction {
        introduction.is_unreachable = true;
    }
}

/// Gives the introduction in `delta` the heartbeat of `sender`, whose message has just arrived. Returns `false`,
/// and changes nothing, unless `sender` is the incarnation that the delta introduces.
pub(crate) fn refresh_heartbeat(delta: &mut Delta, sender: Sender) -> bool {
    let is_owner = (delta.owner, delta.generation) == (sender.id, sender.heartbeat.generation);
    let Some(introduction) = delta.introduction.as_mut().filter(|_| is_owner) else { return false };
    introduction.heartbeat = introduction.heartbeat.max(sender.heartbeat.heartbeat);
    introduction.age = Duration::ZERO;
    introduction.is_unreachable = false;
    true
}
