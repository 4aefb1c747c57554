//! Tracks owners whose updates exceed this node's limits (docs/protocol/incomplete-state.md, "Rejected
//! owners").
//!
//! This node's copy of such an owner stays out of date. This module records the cause for diagnostics.

use crate::protocol::digest::is_replica_behind;
use crate::protocol::transfer::Transfers;
use crate::protocol::transfer::needs::rejections::{RejectedOwner, RejectionCause};
use crate::protocol::transfer::scheduler::Subject;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::Time;

/// The maximum number of owners that one message reports as rejected (over the sender's limits) or as
/// outdated (the sender lacks their updates).
pub(crate) const MAX_REPORTED_OWNERS: usize = 4;

/// The number of gossip intervals without progress for which this node tries to fetch an update that a peer
/// reports as over its limits. After that, this node considers its own copy of the owner out of date.
pub(crate) const REJECTED_UPDATE_FETCH_INTERVALS: u32 = 10;

/// Records the updates that exceed this node's limits.
pub(crate) struct RejectionTracker<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub transfers: &'a mut Transfers,
    pub outbox: &'a mut Outbox,
}

impl RejectionTracker<'_> {
    /// Records that this node refused to apply `delta` for `reason`. Returns whether that was because the
    /// delta exceeds this node's limits.
    pub(crate) fn on_refused_delta(&mut self, now: Time, delta: &Delta, reason: &str) -> bool {
        self.transfers.needs.on_refused_update(delta.owner);
        let cause = match reason {
            "full" if delta.digest_entry().certificate_heartbeat().is_none() => RejectionCause::Nodes,
            "too_large" if self.key_count_after_delta(delta) > 2 * self.config.max_keys => {
                RejectionCause::Keys
            }
            "too_large" => RejectionCause::Bytes,
            _ => return false,
        };
        let name = delta.introduction.as_ref().map(|introduction| introduction.name.clone());
        self.record_rejection(now, DigestEntry { max: delta.max, ..delta.digest_entry() }, name, cause);
        true
    }

    /// Records that an update of `owner` was applied, or is being fetched.
    pub(crate) fn on_progress(&mut self, now: Time, owner: NodeId) {
        let effective_since = now.moment + REJECTED_UPDATE_FETCH_INTERVALS * self.config.interval;
        self.transfers.needs.postpone_peer_rejection(owner, now.moment, effective_since);
    }

    /// Returns how many keys the replica of `delta`'s owner would have after applying the delta.
    fn key_count_after_delta(&self, delta: &Delta) -> usize {
        let extended_endpoint = self.cluster.endpoint(delta.owner).filter(|_| delta.introduction.is_none());
        let entries = delta.entries.iter().map(|(key, entry)| (key, entry.value.as_ref()));
        extended_endpoint
            .map_or(delta.entries.len(), |endpoint| endpoint.replica().size_after_writes(entries).keys)
    }

    /// Records that this node has rejected an owner's update. `missing` is the digest entry of the rejected
    /// state. `introduced_name` is the owner's name, if the update included it.
    fn record_rejection(
        &mut self,
        now: Time,
        missing: DigestEntry,
        introduced_name: Option<NodeName>,
        cause: RejectionCause,
    ) {
        let known_name = self.cluster.endpoint(missing.id).map(|endpoint| endpoint.name().clone());
        let name = known_name.or(introduced_name).filter(|name| name.id() == missing.id);
        if let Some(name) = name
            && is_replica_behind(self.cluster, now, &missing)
        {
            self.transfers.needs.record_local_rejection(
                self.cluster,
                RejectedOwner { name, cause },
                missing,
                now.moment,
            );
        }
    }

    /// Keeps the owners whose updates are being fetched from being listed as rejected by peers. On a slow link,
    /// even one message of a transfer can take longer than this node waits for a rejected update.
    pub(crate) fn postpone_rejections_during_fetches(&mut self, now: Time) {
        for owner in Vec::from_iter(self.transfers.needs.owners_with_rejections()) {
            let sources = self.transfers.needs.sources(Subject::Owner(owner));
            if sources.iter().any(|source| self.transfers.scheduler.is_fetching_from(source.peer)) {
                self.on_progress(now, owner);
            }
        }
    }

    pub(crate) fn refuse_large_owner(
        &mut self,
        now: Time,
        offered: DigestEntry,
        name: Option<NodeName>,
        cause: RejectionCause,
    ) {
        self.record_rejection(now, offered, name, cause);
        self.transfers.needs.on_refused_update(offered.id);
        self.outbox.count_dropped_message("too_large");
    }
}
