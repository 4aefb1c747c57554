//! Passes the names of missing members on to new nodes, which would otherwise deny those members' keys.

use tidings_core::{Gossiper, Heartbeat, MemberState, NodeName};
use tidings_services::NodeDescription;

use crate::diagnostics::status_builder::{DriverStateView, DriverStats};
use crate::driver::Driver;
use crate::driver::own_description::publish_own_description;

/// The maximum number of names in a description. In a cold start, every node misses almost all others at first.
const MAX_PUBLISHED_NAMES: usize = 16;
/// The round in which a node that has not joined publishes its list. An ordinary restart has ended by then, and the
/// search before a cold start has not (J4).
const FIRST_PUBLICATION_ROUND: Heartbeat = Heartbeat(3);
/// The number of rounds between two updates of the published list.
const UPDATE_ROUNDS: u64 = 5;
/// The last round in which a node adopts names. Later, they are more likely to come from an outdated disk than from a
/// restart of the cluster.
const LAST_ADOPTION_ROUND: Heartbeat = Heartbeat(600);
const MAX_ADOPTED_NAMES: usize = 1_024;

/// When a node next publishes the missing members that it has loaded from its disk.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MissingMemberSync {
    /// The node remembers members, and has not published its current list yet.
    Publish,
    /// The node updates its published list in this round.
    UpdateAt(Heartbeat),
    Done,
}

impl MissingMemberSync {
    pub(crate) fn is_due(self, core: &Gossiper) -> bool {
        match self {
            Self::Publish => core.has_joined() || core.heartbeat() >= FIRST_PUBLICATION_ROUND,
            Self::UpdateAt(round) => core.heartbeat() >= round,
            Self::Done => false,
        }
    }

    /// Makes the next update due at once, because a new node would otherwise adopt the removed member's name.
    pub(crate) fn on_member_removed(&mut self) {
        if let Self::UpdateAt(_) = self {
            *self = Self::Publish;
        }
    }

    /// Returns the names to publish, and schedules the next update.
    pub(crate) fn next_names(&mut self, view: &DriverStateView<'_>) -> Vec<String> {
        let missing = view.missing_members();
        let next_round = Heartbeat(view.core.heartbeat().0 + UPDATE_ROUNDS);
        *self = if missing.is_empty() { Self::Done } else { Self::UpdateAt(next_round) };
        missing.iter().take(MAX_PUBLISHED_NAMES).map(ToString::to_string).collect()
    }
}

/// Takes over the missing members that `peer` lists, if this node is new and remembers no members itself.
///
/// Call this when the peer's description changes, and when the peer becomes live.
pub(crate) fn adopt_missing_members(core: &Gossiper, stats: &mut DriverStats, peer: &NodeName) {
    // Nobody can remove a name from the list of a peer that is down.
    let is_peer_live = core.member_state(peer.id()) == Some(MemberState::Live);
    if stats.has_loaded_members || core.heartbeat() > LAST_ADOPTION_ROUND || !is_peer_live {
        return;
    }
    let Some(description) = core.description_of(peer) else { return };
    let names = NodeDescription::from_value(&description).missing;
    for name in names.iter().take(MAX_PUBLISHED_NAMES).filter_map(|name| NodeName::new(name).ok()) {
        // Like a departed member, this one must not delay the next start. Its name stays in that set after a removal,
        // so it is adopted only once.
        if core.address_and_generation(&name).is_none()
            && stats.previously_departed.len() < MAX_ADOPTED_NAMES
            && stats.previously_departed.insert(name.clone())
        {
            stats.missing_previous_members.push(name);
        }
    }
}

impl Driver {
    /// Tells the other nodes which of the saved members have not returned.
    pub(crate) fn publish_missing_members_if_due(&mut self) {
        if !self.missing_member_sync.is_due(&self.core) {
            return;
        }
        let now = self.clock.now();
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let names = self.missing_member_sync.next_names(&view);
        if names != self.own_description.missing {
            self.own_description.missing = names;
            publish_own_description(&mut self.core, now, &self.own_description);
        }
    }
}
