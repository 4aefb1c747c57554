//! Passes the names of missing members on to new nodes, which would otherwise deny those members' keys.

use std::collections::BTreeSet;

use tidings_core::{Heartbeat, NodeName};
use tidings_services::NodeDescription;

use super::Driver;
use super::keyring_manager::publish_own_description;
use crate::status_builder::DriverStateView;

/// The maximum number of names in a description. In a cold start, every node misses almost all others at first.
const MAX_PUBLISHED_NAMES: usize = 16;
/// The round in which a node that has not joined publishes its list. An ordinary restart has ended by then, and the
/// search before a cold start has not (J4).
const FIRST_PUBLICATION_ROUND: Heartbeat = Heartbeat(3);
/// The number of rounds between two updates of the published list.
const UPDATE_ROUNDS: u64 = 5;

/// What a node still has to do about the names of missing members.
#[derive(Debug, Clone, Copy)]
pub(super) enum MissingMemberSync {
    /// The node remembers no members, so it takes over its peers' lists when it joins. It does not publish them, or
    /// a removed name would live on among short-lived nodes.
    Adopt,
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
            MissingMemberSync::Adopt if self.core.has_joined() => self.adopt_missing_members(),
            MissingMemberSync::Publish if self.core.has_joined() || round >= FIRST_PUBLICATION_ROUND => {
                self.publish_missing_members();
            }
            MissingMemberSync::UpdateAt(due) if round >= due => self.publish_missing_members(),
            MissingMemberSync::Adopt
            | MissingMemberSync::Publish
            | MissingMemberSync::UpdateAt(_)
            | MissingMemberSync::Done => {}
        }
    }

    /// Withdraws a removed member's name at once, because a new node would otherwise adopt it.
    pub(super) fn on_missing_member_removed(&mut self) {
        if !self.own_description.missing.is_empty() {
            self.publish_missing_members();
        }
    }

    fn adopt_missing_members(&mut self) {
        let descriptions = self.core.descriptions();
        let names: BTreeSet<_> = descriptions
            .values()
            .flat_map(|value| {
                NodeDescription::from_value(value).missing.into_iter().take(MAX_PUBLISHED_NAMES)
            })
            .filter_map(|name| NodeName::new(&name).ok())
            .filter(|name| self.core.address_and_generation(name).is_none())
            .collect();
        self.stats.missing_previous_members = names.iter().cloned().collect();
        // This node has no address of these members, so like departed ones, they must not delay its next start.
        self.stats.previously_departed = names;
        self.missing_member_sync = MissingMemberSync::Done;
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
