//! Sends fewer rumors over a congested link, whether it is that of the peer or that of this node.

use super::{RumorHandler, max_digest_entries};
use crate::protocol::rumor::RumorClass;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::wire::message::Rumor;

impl RumorHandler<'_> {
    /// Returns whether `rumor` must not be sent to `peer`, in which case its updates are offered later. News of a
    /// failure never waits.
    pub(super) fn defer_if_congested(
        &mut self,
        now: Time,
        peer: NodeId,
        class: RumorClass,
        rumor: &Rumor,
    ) -> bool {
        if !self.rtt_estimator.congestion.is_path_congested(peer)
            || !rumor.evidence.is_empty()
            || rumor.crashed.is_some()
        {
            return false;
        }
        // Every rumor states the version of its sender.
        let owners = [self.cluster.local_id()]
            .into_iter()
            .chain(rumor.digest_entries.iter().map(|digest_entry| digest_entry.id))
            .chain(rumor.deltas.iter().map(|delta| delta.owner));
        let peer_count = self.cluster.live_members().len();
        !self.rumors.queue_mut(class).paced_offers.admit(peer, owners, peer_count, now.moment)
    }

    pub(super) fn send_deferred_offers(&mut self, now: Time, class: RumorClass) {
        for (peer, owners) in self.rumors.queue_mut(class).paced_offers.take_due(now.moment) {
            if self.rumors.queue_mut(class).rumor_budget().earliest_send_at() > now.moment {
                return;
            }
            let digest_entries = owners.into_iter().map(|owner| self.cluster.digest_entry(owner));
            let mut rumor = self.build_lazy_rumor(digest_entries.collect());
            rumor.digest_entries.retain(|digest_entry| digest_entry.replica_revision().is_some());
            rumor.digest_entries.truncate(max_digest_entries(self.config.datagram));
            self.send_rumor(now, peer, class, rumor);
        }
    }
}
