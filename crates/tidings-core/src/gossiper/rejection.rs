//! Notices owners whose updates exceed this node's limits, and tells peers of them (PROTOCOL.md, "Rejected owners").

use super::Gossiper;
use crate::protocol::peers::joining::JoinProgress;
use crate::protocol::transfer::rejections::{RejectedOwner, RejectedOwners, RejectionCause};
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeName;
use crate::types::plausibility;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;

/// How many rejected or outdated owners a message reports.
pub(super) const MAX_REPORTED_OWNERS: usize = 4;
/// For how many intervals this node tries to get an update that a peer rejects, before it calls its copy out of date.
const REPORT_GRACE_INTERVALS: u32 = 10;

impl Gossiper {
    /// Borrows what the tracking of rejections may change.
    pub(super) fn rejection_tracker(&mut self) -> RejectionTracker<'_> {
        RejectionTracker {
            config: &self.config,
            cluster: &self.cluster,
            rejections: &mut self.rejections,
            joining: &mut self.joining,
        }
    }

    /// The owners whose updates this node rejects, sorted by name. What it shows of them is out of date.
    #[must_use]
    pub fn rejected_owners(&self) -> Vec<RejectedOwner> {
        let current = self.rejections.active_rejections(&self.cluster, self.schedule.now);
        let mut owners: Vec<_> = current.map(|(owner, _)| owner.clone()).collect();
        owners.sort_by(|a, b| a.name.cmp(&b.name));
        owners
    }

    /// Asks the owners for the updates that a peer rejects. This node then either has them, or rejects them itself.
    pub(super) fn on_reported_rejections(&mut self, now: Time, reported: &[DigestEntry]) {
        for entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            let is_live = self.cluster.member_state(entry.id) == Some(MemberState::Live);
            if !is_live
                || self.rejections.is_rejected_locally(entry.id)
                || !is_replica_behind(&self.cluster, now, entry)
            {
                continue;
            }
            let Some(name) = self.cluster.endpoint(entry.id).map(|owner| owner.name().clone()) else {
                continue;
            };
            self.rejections.record_peer_rejection(
                name,
                *entry,
                now.moment + REPORT_GRACE_INTERVALS * self.config.interval,
            );
            self.schedule_pull_if_behind(entry);
            self.outbox.nodes_awaiting_writes.insert(entry.id);
        }
    }
}

/// Returns whether `entry` is a plausible state of another node, which `cluster` has not reached.
pub(super) fn is_replica_behind(cluster: &Cluster, now: Time, entry: &DigestEntry) -> bool {
    entry.id != cluster.local_id()
        && entry.certificate_heartbeat().is_none()
        && plausibility::is_plausible_digest_entry(now.wall, entry)
        && cluster.compare_digest_entry(entry).is_lt()
}

/// Records the updates that exceed this node's limits.
pub(super) struct RejectionTracker<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    rejections: &'a mut RejectedOwners,
    joining: &'a mut JoinProgress,
}

impl RejectionTracker<'_> {
    /// Records that `delta` was refused for `reason`. Returns whether that was because of this node's limits.
    pub(super) fn on_refused_delta(&mut self, now: Time, delta: &Delta, reason: &str) -> bool {
        self.joining.prune_reached_targets(|entry| entry.id == delta.owner);
        let cause = match reason {
            "full" if delta.digest_entry().certificate_heartbeat().is_none() => RejectionCause::Nodes,
            "too_large" if self.key_count_after(delta) > 2 * self.config.max_keys => RejectionCause::Keys,
            "too_large" => RejectionCause::Bytes,
            _ => return false,
        };
        let name = delta.introduction.as_ref().map(|introduction| introduction.name.clone());
        self.record_rejection(now, DigestEntry { max: delta.max, ..delta.digest_entry() }, name, cause);
        true
    }

    /// How many keys the owner of `delta` would have here if the delta were applied.
    fn key_count_after(&self, delta: &Delta) -> usize {
        let extended = self.cluster.endpoint(delta.owner).filter(|_| delta.introduction.is_none());
        let entries = delta.entries.iter().map(|(key, entry)| (key, entry.value.as_ref()));
        extended.map_or(delta.entries.len(), |endpoint| endpoint.replica().size_after_writes(entries).keys)
    }

    /// Records that this node cannot reach `missing`. `introduced` is the owner's name, if the update had it.
    pub(super) fn record_rejection(
        &mut self,
        now: Time,
        missing: DigestEntry,
        introduced: Option<NodeName>,
        cause: RejectionCause,
    ) {
        let known = self.cluster.endpoint(missing.id).map(|endpoint| endpoint.name().clone());
        let name = known.or(introduced).filter(|name| name.id() == missing.id);
        if let Some(name) = name.filter(|_| is_replica_behind(self.cluster, now, &missing)) {
            self.rejections.record_local_rejection(
                self.cluster,
                RejectedOwner { name, cause },
                missing,
                now.moment,
            );
        }
    }
}
