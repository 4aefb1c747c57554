//! Lets a node whose peers are all gone count as joined, although its seeds are silent (docs/protocol/incomplete-state.md,
//! J2). The seeds of such a node are usually those very peers.

use tidings_core::Heartbeat;

use super::Driver;
use crate::diagnostics::status_builder::DriverStateView;

/// The round until which a node that was the last member before its restart waits for a seed, in case the cluster has
/// grown since. This is as long as the default search for a joined node (J4).
pub(super) const SEED_SEARCH_ROUNDS: Heartbeat = Heartbeat(5);

impl Driver {
    /// Concludes that this node is its cluster's last member, if the check is due and it knows of no other.
    pub(super) fn check_for_last_member_if_due(&mut self) {
        if self.last_member_check_at.take_if(|round| self.core.heartbeat() >= *round).is_none() {
            return;
        }
        let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
        let [(_, live_count), (_, unreachable_count), _] = self.core.member_counts();
        let knows_other_nodes = live_count + unreachable_count > 1 || !view.missing_members().is_empty();
        if knows_other_nodes || view.has_joined() || self.core.is_joining() {
            return;
        }
        tracing::info!("this node is the last member of its cluster, and no longer waits for its seeds");
        self.stats.is_last_member = true;
        self.stats.has_seed_news = true;
    }
}
