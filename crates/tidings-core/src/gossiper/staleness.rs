//! Notices owners whose updates this node may have missed (PROTOCOL.md, "Outdated owners").

use super::Gossiper;
use super::rejection::{MAX_REPORTED_OWNERS, is_replica_behind};
use crate::protocol::failure::rules::DetectionRules;
use crate::protocol::failure::unresponsive::ONE_WAY_MISSED_ANSWERS;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::transfer::rejections::RejectedOwners;
use crate::protocol::transfer::staleness::{ReplicaLag, StaleOwners};
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, Time};
use crate::wire::message::Ack;
use crate::wire::size;

/// How many intervals gossip gets to bring an owner's updates, or to show that there are some.
const GRACE_INTERVALS: u32 = 3;
/// How many owners are asked for their missing updates in a round.
const MAX_PROBES_PER_ROUND: usize = 4;

impl Gossiper {
    /// Borrows what the tracking of outdated owners may change.
    pub(super) fn staleness_tracker(&mut self) -> StalenessTracker<'_> {
        StalenessTracker {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            staleness: &mut self.staleness,
            outbox: &mut self.outbox,
        }
    }

    /// Returns the known gaps in this node's state.
    pub(super) fn missing_updates(&self) -> MissingUpdates<'_> {
        MissingUpdates {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            rejections: &self.rejections,
            staleness: &self.staleness,
            rules: DetectionRules {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                detector: &self.detector,
            },
        }
    }

    /// Asks owners directly for updates that gossip has not brought. Either the updates arrive, or the failed probes show
    /// that they can't.
    pub(super) fn probe_lagging_owners(&mut self, now: Time) {
        self.staleness.expire(&self.cluster, self.has_joined(), now.moment);
        let is_due = |&(id, lag): &(NodeId, ReplicaLag)| {
            let is_overdue = match lag {
                ReplicaLag::Unrequested { since, .. } => now.moment.since(since) >= self.config.interval,
                ReplicaLag::Reported { .. } => true,
                ReplicaLag::Unconfirmed { .. } | ReplicaLag::CatchingUp { .. } => false,
            };
            is_overdue && self.contacts.can_gossip_with(id) && !self.missing_updates().is_one_way(id)
        };
        let due = self.staleness.lagging_owners(&self.cluster, now.moment).filter(is_due).map(|(id, _)| id);
        let due: Vec<_> = due.take(MAX_PROBES_PER_ROUND).collect();
        for id in due {
            self.detection(now).request_probe(id);
        }
    }

    /// Takes an answer of `id`, before that resets its count of missed probes.
    pub(super) fn on_lagging_owner_answer(&mut self, now: Time, id: NodeId) {
        if self.staleness.is_tracked(id) {
            let is_outdated =
                self.missing_updates().outdated_lags(now.moment).any(|(outdated, _)| outdated == id);
            self.staleness.on_owner_answer(id, is_outdated);
        }
    }

    /// Compares this node's copy of a message's sender with the sender's own digest entry, after the message was handled.
    pub(super) fn compare_with_owner(&mut self, now: Time, entry: DigestEntry) {
        self.staleness_tracker().compare_with_peer(now, entry.id, [&entry]);
        if self.staleness.is_tracked(entry.id)
            && self.cluster.compare_digest_entry(&entry).is_eq()
            && !self.socket_backlog.is_pending(now.moment, &self.config)
        {
            self.staleness.confirm_up_to_date(entry.id);
        }
    }
}

/// Answers which updates this node lacks because it rejects them or cannot request them.
pub(super) struct MissingUpdates<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    rejections: &'a RejectedOwners,
    staleness: &'a StaleOwners,
    rules: DetectionRules<'a>,
}

impl MissingUpdates<'_> {
    /// Returns the live owners whose copies can't be relied on at `now`, sorted by name.
    pub(super) fn outdated_owners(&self, now: Moment) -> Vec<NodeName> {
        self.rules.sorted_names(self.outdated_lags(now).map(|(id, _)| id))
    }

    fn outdated_lags(&self, now: Moment) -> impl Iterator<Item = (NodeId, ReplicaLag)> {
        self.staleness.lagging_owners(self.cluster, now).filter(move |&(id, lag)| match lag {
            ReplicaLag::Unconfirmed { .. } | ReplicaLag::CatchingUp { .. } | ReplicaLag::Reported { .. } => {
                true
            }
            ReplicaLag::Unrequested { since, .. } => {
                self.is_one_way(id) && now.since(since) >= GRACE_INTERVALS * self.config.interval
            }
        })
    }

    /// Returns the missing versions to report in an ACK of at most `room` bytes, and the room that they leave.
    ///
    /// An owner that can't receive only shows its version to the nodes that it already knows. All others, and newcomers in
    /// particular, get nothing but its relayed heartbeats.
    pub(super) fn outdated_to_report(&self, now: Moment, room: usize) -> (Vec<DigestEntry>, usize) {
        let missing = self.outdated_lags(now).filter_map(|(id, lag)| match lag {
            ReplicaLag::Unrequested { missing, .. } | ReplicaLag::Reported { missing } => Some(missing),
            ReplicaLag::CatchingUp { missing } => {
                (self.contacts.address_doubt(id).missed_answers > 0).then_some(missing)
            }
            ReplicaLag::Unconfirmed { .. } => None,
        });
        self.select_reports(missing.collect(), room)
    }

    fn is_one_way(&self, id: NodeId) -> bool {
        self.contacts.address_doubt(id).missed_answers >= ONE_WAY_MISSED_ANSWERS
    }

    /// Returns those of `entries` whose turn it is, unless they would crowd a message of `room` bytes, and the room left.
    pub(super) fn select_reports(
        &self,
        mut entries: Vec<DigestEntry>,
        room: usize,
    ) -> (Vec<DigestEntry>, usize) {
        let Some(turn) = self.cluster.round().checked_rem(entries.len() as u64) else {
            return (entries, room);
        };
        entries.rotate_left(usize::try_from(turn).unwrap_or_default());
        entries.truncate(MAX_REPORTED_OWNERS);
        let len = size::LIST_OVERHEAD + entries.iter().map(size::digest_entry_len).sum::<usize>();
        if len <= room / 3 { (entries, room - len) } else { (Vec::new(), room) }
    }

    /// The rejections to report in a SYN of at most `room` bytes, in turn, and the room that they leave.
    ///
    /// Nodes do not relay what they reject. Without these reports, a node would notice the fault only when it happens
    /// to gossip with the owner, which takes minutes in a large cluster.
    pub(super) fn rejections_to_report(&self, room: usize) -> (Vec<DigestEntry>, usize) {
        let current =
            self.rejections.active_rejections(self.cluster, self.rules.now).map(|(_, missing)| missing);
        self.select_reports(current.filter(|entry| self.cluster.endpoint(entry.id).is_some()).collect(), room)
    }

    /// The owners to fetch by stream after `ack`. A rejected owner may fit again only as a whole, and not datagram by
    /// datagram: see [`Backlog`](crate::protocol::transfer::backlog::Backlog).
    pub(super) fn owners_to_stream(&self, ack: &Ack) -> Vec<DigestEntry> {
        let is_rejected = |delta: &&Delta| {
            delta.through < delta.max
                && self.rejections.is_rejected_locally(delta.owner)
                && self.cluster.endpoint(delta.owner).is_some()
                && ack.large.iter().all(|large| large.id != delta.owner)
        };
        let rejected = ack.deltas.iter().filter(is_rejected);
        ack.large
            .iter()
            .copied()
            .chain(rejected.map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() }))
            .collect()
    }
}

/// Records which updates this node has missed.
pub(super) struct StalenessTracker<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    staleness: &'a mut StaleOwners,
    outbox: &'a mut Outbox,
}

impl StalenessTracker<'_> {
    /// Takes the versions that a peer can't get.
    pub(super) fn on_reported_outdated(&mut self, now: Time, reported: &[DigestEntry]) {
        self.track_returned_nodes(now);
        for entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            if is_replica_behind(self.cluster, now, entry) {
                self.staleness.on_peer_report(self.cluster, *entry);
            }
        }
    }

    /// Puts the copies of the nodes in doubt with which contact has just resumed.
    pub(super) fn track_returned_nodes(&mut self, now: Time) {
        for id in std::mem::take(&mut self.outbox.reconnected_nodes) {
            self.staleness.on_contact_resumed(id, now.moment + GRACE_INTERVALS * self.config.interval);
        }
    }

    /// Records which of the `entries` that `peer` holds are missing here, if there is a reason to doubt that they will come.
    pub(super) fn compare_with_peer<'a>(
        &mut self,
        now: Time,
        peer: NodeId,
        entries: impl IntoIterator<Item = &'a DigestEntry>,
    ) {
        self.track_returned_nodes(now);
        let is_unanswered = self.contacts.address_doubt(peer).missed_answers > 0;
        if !is_unanswered && self.staleness.is_empty() {
            return;
        }
        for entry in entries {
            if (is_unanswered || self.staleness.is_tracked(entry.id))
                && self.cluster.endpoint(entry.id).is_some()
                && is_replica_behind(self.cluster, now, entry)
            {
                self.staleness.on_missing_version(*entry, now.moment);
            }
        }
    }
}
