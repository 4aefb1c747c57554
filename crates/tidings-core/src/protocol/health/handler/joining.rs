//! Passes the changes that have overtaken a node's replicas on to the nodes that join through it.
//!
//! A join copies replicas, so by itself it would bring back an instance that the seed knows to be withdrawn.

use super::HealthNoticeHandler;
use crate::protocol::digest::is_replica_behind;
use crate::types::digest_entry::DigestEntry;
use crate::wire::health_notice::HealthNotice;
use crate::wire::size;
use crate::wire::transport::DatagramMetadata;

impl HealthNoticeHandler<'_> {
    /// Returns the notice for an ACK of at most `max_bytes`, and the bytes that are left for the rest of the ACK.
    /// A SYN does not say whether its sender has joined, so every ACK gets the notice.
    pub(crate) fn notice_for_ack(&self, max_bytes: usize) -> (Option<HealthNotice>, usize) {
        let mut changes = Vec::new();
        let mut used_bytes = size::LIST_OVERHEAD;
        for change in self.health.changes_ahead_of(self.cluster) {
            if used_bytes + size::digest_entry_len(&change) <= max_bytes / 3 {
                used_bytes += size::digest_entry_len(&change);
                changes.push(change);
            }
        }
        let free_bytes = if changes.is_empty() { max_bytes } else { max_bytes - used_bytes };
        (HealthNotice::ahead(changes), free_bytes)
    }

    /// Makes this node fetch the `changes` that the sender of an ACK has listed, before it counts as joined.
    pub(super) fn await_changes_to_join(&mut self, received: &DatagramMetadata, changes: &[DigestEntry]) {
        let &DatagramMetadata { now, sender, .. } = received;
        if self.has_joined {
            return;
        }
        for change in changes {
            if is_replica_behind(self.cluster, now, change)
                && self.health_revision(change.id) < change.known_revision()
                && self.needs.on_health_change_missed(self.cluster, *change)
            {
                self.needs.poll_health(sender.id, change, now.moment);
            }
        }
    }
}
