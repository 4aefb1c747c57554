//! Lets a node whose peers are all gone count as joined, although its seeds are silent, because they are those very
//! peers (docs/protocol/incomplete-state.md, J2).
//!
//! Only a departure or a removal shows that a peer is gone. A node that has merely forgotten its peers may be cut off.

use std::net::SocketAddr;

use tidings_core::{Heartbeat, Member, MemberState};
use tokio::time::Instant;

use crate::diagnostics::status_builder::{DriverStateView, DriverStats};
use crate::driver::Driver;

/// The round until which a restarted node waits for seeds that were gone, in case one has returned. This is as long as
/// the default search for a joined node (J4).
const SEED_SEARCH_ROUNDS: Heartbeat = Heartbeat(5);

impl Driver {
    /// Handles the removal of the member at `address`, or of a missing member, whose address is unknown.
    pub(crate) fn on_node_removed(&mut self, address: Option<SocketAddr>) {
        self.persistence.peer_save_deadline = Instant::now();
        self.stats.record_gone_seeds(address);
        if self.conclude_if_last_member() {
            self.stats.record_gone_seeds(self.persistence.saved_peers.addresses.iter().copied());
        }
    }

    pub(crate) fn check_for_last_member_if_due(&mut self) {
        if !self.may_be_last_member || self.core.heartbeat() < SEED_SEARCH_ROUNDS {
            return;
        }
        self.may_be_last_member = false;
        let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
        if view.unheard_seeds_except(&self.stats.gone_seeds).names.is_empty() {
            self.conclude_if_last_member();
        }
    }

    /// Makes this node its cluster's last member if it has not joined, and knows of no other. Returns whether it did.
    fn conclude_if_last_member(&mut self) -> bool {
        let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
        let [(_, live_count), (_, unreachable_count), _] = self.core.member_counts();
        let knows_other_nodes = live_count + unreachable_count > 1 || !view.missing_members().is_empty();
        if knows_other_nodes || view.has_joined() || self.core.is_joining() {
            return false;
        }
        tracing::info!("this node is the last member of its cluster, and no longer waits for its seeds");
        self.stats.is_last_member = true;
        self.stats.has_seed_news = true;
        true
    }
}

impl DriverStats {
    /// Records the seeds that have departed among `members`, and drops those that have returned.
    pub(crate) fn update_gone_seeds(&mut self, members: &[Member]) {
        let has_departed = |member: &&Member| member.standing == MemberState::Departed;
        let peers = members.iter().filter(|member| !member.is_self);
        self.record_gone_seeds(peers.clone().filter(has_departed).map(|member| member.address));
        for member in peers.filter(|member| !has_departed(member)) {
            self.gone_seeds.remove(&member.address);
        }
    }

    /// Adds those of `addresses` that are seeds. Former seeds are dropped then, so that the set stays bounded.
    fn record_gone_seeds(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let seeds = self.seeds.as_ref().map(|seeds| seeds.borrow().addresses()).unwrap_or_default();
        for address in addresses {
            if seeds.contains(&address) && self.gone_seeds.insert(address) {
                self.gone_seeds.retain(|gone| seeds.contains(gone));
            }
        }
    }
}
