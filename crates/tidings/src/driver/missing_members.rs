//! Passes the names of missing members on to new nodes, which would otherwise deny those members' keys.

use tidings_core::{Gossiper, Heartbeat, MemberState, NodeName};

use super::Driver;
use super::keyring_manager::publish_own_description;
use crate::status_builder::{DriverStateView, DriverStats};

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
pub(super) enum MissingMemberSync {
    /// The node remembers members, and has not published its list yet.
    Publish,
    /// The node updates its published list in this round.
    UpdateAt(Heartbeat),
    Done,
}

impl Driver {
    pub(super) fn sync_missing_members(&mut self) {
        let round = self.core.heartbeat();
        match self.missing_member_sync {
            MissingMemberSync::Publish if self.core.has_joined() || round >= FIRST_PUBLICATION_ROUND => {
                self.publish_missing_members();
            }
            MissingMemberSync::UpdateAt(due) if round >= due => self.publish_missing_members(),
            MissingMemberSync::Publish | MissingMemberSync::UpdateAt(_) | MissingMemberSync::Done => {}
        }
    }

    /// Withdraws a removed member's name at once, because a new node would otherwise adopt it.
    pub(super) fn on_missing_member_removed(&mut self) {
        if !self.own_description.missing.is_empty() {
            self.publish_missing_members();
        }
    }

    fn publish_missing_members(&mut self) {
        let now = self.clock.now();
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let names: Vec<_> =
            view.missing_members().iter().take(MAX_PUBLISHED_NAMES).map(ToString::to_string).collect();
        self.missing_member_sync = if names.is_empty() {
            MissingMemberSync::Done
        } else {
            MissingMemberSync::UpdateAt(Heartbeat(self.core.heartbeat().0 + UPDATE_ROUNDS))
        };
        if names != self.own_description.missing {
            self.own_description.missing = names;
            publish_own_description(&mut self.core, now, &self.own_description);
        }
    }
}

/// Takes over the missing members that `peer` lists, if this node is new and remembers no members itself.
pub(super) fn adopt_missing_members(
    core: &Gossiper,
    stats: &mut DriverStats,
    peer: &NodeName,
    names: &[String],
) {
    // Nobody can remove a name from the list of a peer that is down.
    let is_peer_live = core.member_state(peer.id()) == Some(MemberState::Live);
    if stats.has_loaded_members || core.heartbeat() > LAST_ADOPTION_ROUND || !is_peer_live {
        return;
    }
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
