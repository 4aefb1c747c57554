//! Reports the updates that this node lacks, to peers and to the user.

use std::collections::BTreeSet;

use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::failure::unresponsive_nodes::ONE_WAY_LOSS_MIN_FAILED_PROBES;
use crate::protocol::health::state::HealthState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::needs::staleness::ReplicaLag;
use crate::protocol::transfer::rejection_tracker::MAX_REPORTED_OWNERS;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::wire::message::Ack;
use crate::wire::size;

/// The number of gossip intervals for which this node waits for gossip to deliver an owner's updates, or to
/// reveal that some are missing.
pub(crate) const UPDATE_WAIT_INTERVALS: u32 = 3;

/// A read-only view of other nodes' updates that this node lacks, because they were rejected as over a size
/// limit or because this node cannot request them.
pub(crate) struct MissingUpdates<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub needs: &'a Needs,
    pub health: &'a HealthState,
    pub detection_rules: DetectionRules<'a>,
}

impl MissingUpdates<'_> {
    /// Returns the live owners whose replicas may be out of date at `now`, sorted by name.
    pub(crate) fn outdated_owners(&self, now: Moment) -> Vec<NodeName> {
        let is_live = |id: &NodeId| self.cluster.member_state(*id) == Some(MemberState::Live);
        let mut owners: BTreeSet<_> = self.health.untrusted_owners(self.cluster).filter(is_live).collect();
        owners.extend(self.outdated_replica_lags(now).map(|(id, _)| id));
        self.detection_rules.sorted_names(owners.into_iter())
    }

    pub(crate) fn outdated_replica_lags(&self, now: Moment) -> impl Iterator<Item = (NodeId, ReplicaLag)> {
        self.needs.doubted_owners(self.cluster, now).filter(move |&(id, lag)| self.is_outdated(id, lag, now))
    }

    pub(crate) fn is_outdated(&self, id: NodeId, lag: ReplicaLag, now: Moment) -> bool {
        match lag {
            ReplicaLag::PossiblyBehind { .. } | ReplicaLag::CatchingUp { .. } => true,
            ReplicaLag::ReportedByPeer { overdue_at, .. } | ReplicaLag::Superseded { overdue_at, .. } => {
                now >= overdue_at
            }
            ReplicaLag::NotYetRequested { since, .. } => {
                self.is_link_one_way(id) && now.since(since) >= UPDATE_WAIT_INTERVALS * self.config.interval
            }
        }
    }

    /// Returns digest entries for updates that this node knows of but cannot fetch, to list in an ACK of at
    /// most `max_bytes`. Also returns the number of bytes left for the rest of the ACK.
    ///
    /// An owner that can send but not receive gossips only with the nodes that it already knows, so only
    /// these nodes see its version. All other nodes, new ones in particular, get only its relayed heartbeats,
    /// and depend on the returned entries to learn that their replicas are out of date.
    pub(crate) fn missing_versions_to_report(
        &self,
        now: Moment,
        max_bytes: usize,
    ) -> (Vec<DigestEntry>, usize) {
        let missing_entries =
            self.needs.doubted_owners(self.cluster, now).filter_map(|(id, lag)| match lag {
                // A report is passed on at once, or the waits of all nodes on its way would add up.
                ReplicaLag::ReportedByPeer { missing, .. } => Some(missing),
                _ if !self.is_outdated(id, lag, now) => None,
                ReplicaLag::NotYetRequested { missing, .. } => Some(missing),
                ReplicaLag::CatchingUp { missing } | ReplicaLag::Superseded { missing, .. } => {
                    (self.address_book.wrong_address_hints(id).missed_answers > 0).then_some(missing)
                }
                ReplicaLag::PossiblyBehind { .. } => None,
            });
        // These entries are for joining nodes (rule R3). With a version, they would make others doubt the owner.
        let rejections = self.needs.active_rejections(self.cluster, now);
        let rejected_entries = rejections.map(|(_, missing)| DigestEntry::unknown(missing.id));
        self.select_entries_to_report(missing_entries.chain(rejected_entries).collect(), max_bytes)
    }

    pub(crate) fn is_link_one_way(&self, id: NodeId) -> bool {
        self.address_book.wrong_address_hints(id).missed_answers >= ONE_WAY_LOSS_MIN_FAILED_PROBES
    }

    /// Selects a few of `digest_entries` (updates that this node lacks) to list in an outgoing message, a
    /// different few in each round. Returns the selection and how many of `max_bytes` are left. Selects none
    /// if the entries would take more than a third of the message.
    fn select_entries_to_report(
        &self,
        mut digest_entries: Vec<DigestEntry>,
        max_bytes: usize,
    ) -> (Vec<DigestEntry>, usize) {
        let Some(rotation) = self.cluster.round().checked_rem(digest_entries.len() as u64) else {
            return (digest_entries, max_bytes);
        };
        digest_entries.rotate_left(usize::try_from(rotation).unwrap_or_default());
        digest_entries.truncate(MAX_REPORTED_OWNERS);
        let section_len =
            size::LIST_OVERHEAD + digest_entries.iter().map(size::digest_entry_len).sum::<usize>();
        if section_len <= max_bytes / 3 {
            (digest_entries, max_bytes - section_len)
        } else {
            (Vec::new(), max_bytes)
        }
    }

    /// Returns digest entries for updates that this node lacks because it or its peers rejected them as over
    /// their limits. The entries go into a SYN of at most `max_bytes`. Also returns the number of bytes left
    /// for the rest of the SYN.
    ///
    /// Nodes do not relay updates that they reject. Without these entries, the SYN's receiver would learn
    /// that its replica is out of date only when it happens to gossip with the node that wrote the updates,
    /// which takes minutes in a large cluster.
    pub(crate) fn over_limit_updates_to_report(&self, max_bytes: usize) -> (Vec<DigestEntry>, usize) {
        let missing_entries =
            self.needs.active_rejections(self.cluster, self.detection_rules.now).map(|(_, missing)| missing);
        self.select_entries_to_report(
            missing_entries.filter(|digest_entry| self.cluster.endpoint(digest_entry.id).is_some()).collect(),
            max_bytes,
        )
    }

    /// Returns the owners to fetch over a stream after `ack`. These are the owners that are too large for a
    /// datagram, and the owners that exceeded this node's limits and whose delta was truncated.
    ///
    /// An owner that exceeded the limits may fit them again only once all its updates, including later
    /// deletions, are applied together. See
    /// [`OverLimitDeltas`](crate::protocol::transfer::over_limit_deltas::OverLimitDeltas).
    pub(crate) fn owners_to_stream(&self, ack: &Ack) -> Vec<DigestEntry> {
        let is_rejected = |delta: &&Delta| {
            delta.through < delta.max
                && self.needs.is_rejected_locally(delta.owner)
                && self.cluster.endpoint(delta.owner).is_some()
                && ack.oversized.iter().all(|large_entry| large_entry.id != delta.owner)
        };
        let rejected_deltas = ack.deltas.iter().filter(is_rejected);
        ack.oversized
            .iter()
            .copied()
            .chain(rejected_deltas.map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() }))
            .collect()
    }
}
