//! Notices owners whose updates this node may have missed (PROTOCOL.md, "Outdated owners").

use super::Gossiper;
use super::rejection::REPORTED;
use crate::digest_entry::DigestEntry;
use crate::failure::silence::ONE_WAY;
use crate::name::{NodeId, NodeName};
use crate::time::{Moment, Time};
use crate::transfer::staleness::Lag;

/// How many intervals gossip gets to bring an owner's updates, or to show that there are some.
const GRACE: u32 = 3;
/// How many owners are asked for their missing updates in a round.
const PROBES: usize = 4;

impl Gossiper {
    /// Returns the live owners whose copies can't be relied on at `now`, sorted by name.
    pub(super) fn outdated_owners(&self, now: Moment) -> Vec<NodeName> {
        self.rules(now).sorted_names(self.outdated(now).map(|(id, _)| id))
    }

    fn outdated(&self, now: Moment) -> impl Iterator<Item = (NodeId, Lag)> {
        self.staleness.current(&self.cluster, now).filter(move |&(id, lag)| match lag {
            Lag::Unconfirmed { .. } | Lag::CatchingUp { .. } | Lag::Reported { .. } => true,
            Lag::Unrequested { since, .. } => {
                self.is_one_way(id) && now.since(since) >= GRACE * self.config.interval
            }
        })
    }

    /// Returns the missing versions to report in an ACK of at most `room` bytes, and the room that they leave.
    ///
    /// An owner that can't receive only shows its version to the nodes that it already knows. All others, and newcomers in
    /// particular, get nothing but its relayed heartbeats.
    pub(super) fn outdated_to_report(&self, now: Moment, room: usize) -> (Vec<DigestEntry>, usize) {
        let missing = self.outdated(now).filter_map(|(id, lag)| match lag {
            Lag::Unrequested { missing, .. } | Lag::Reported { missing } => Some(missing),
            Lag::CatchingUp { missing } => (self.contacts.astray(id).missed > 0).then_some(missing),
            Lag::Unconfirmed { .. } => None,
        });
        self.select_reports(missing.collect(), room)
    }

    /// Takes the versions that a peer can't get.
    pub(super) fn on_reported_outdated(&mut self, now: Time, reported: &[DigestEntry]) {
        self.track_returns(now);
        for entry in reported.iter().take(REPORTED) {
            if self.lacks(now, entry) {
                self.staleness.on_report(&self.cluster, *entry);
            }
        }
    }

    /// Asks owners directly for updates that gossip has not brought. Either the updates arrive, or the failed probes show
    /// that they can't.
    pub(super) fn probe_lagging_owners(&mut self, now: Time) {
        self.staleness.expire(&self.cluster, self.has_joined(), now.moment);
        let is_due = |&(id, lag): &(NodeId, Lag)| {
            let is_overdue = match lag {
                Lag::Unrequested { since, .. } => now.moment.since(since) >= self.config.interval,
                Lag::Reported { .. } => true,
                Lag::Unconfirmed { .. } | Lag::CatchingUp { .. } => false,
            };
            is_overdue && self.contacts.allows(id) && !self.is_one_way(id)
        };
        let due = self.staleness.current(&self.cluster, now.moment).filter(is_due).map(|(id, _)| id);
        let due: Vec<_> = due.take(PROBES).collect();
        for id in due {
            self.detection(now).request_probe(id);
        }
    }

    /// Takes an answer of `id`, before that resets its count of missed probes.
    pub(super) fn on_lagging_owner_answer(&mut self, now: Time, id: NodeId) {
        if self.staleness.is_tracked(id) {
            let is_outdated = self.outdated(now.moment).any(|(outdated, _)| outdated == id);
            self.staleness.on_answer(id, is_outdated);
        }
    }

    fn is_one_way(&self, id: NodeId) -> bool {
        self.contacts.astray(id).missed >= ONE_WAY
    }

    /// Puts the copies of the nodes in doubt with which contact has just resumed.
    pub(super) fn track_returns(&mut self, now: Time) {
        for id in std::mem::take(&mut self.outbox.returned) {
            self.staleness.on_return(id, now.moment + GRACE * self.config.interval);
        }
    }

    /// Compares this node's copy of a message's sender with the sender's own digest entry, after the message was handled.
    pub(super) fn compare_with_owner(&mut self, now: Time, entry: DigestEntry) {
        self.compare_with_peer(now, entry.id, [&entry]);
        if self.staleness.is_tracked(entry.id)
            && self.cluster.compare(&entry).is_eq()
            && !self.is_reading_backlog(now.moment)
        {
            self.staleness.confirm(entry.id);
        }
    }

    /// Records which of the `entries` that `peer` holds are missing here, if there is a reason to doubt that they will come.
    pub(super) fn compare_with_peer<'a>(
        &mut self,
        now: Time,
        peer: NodeId,
        entries: impl IntoIterator<Item = &'a DigestEntry>,
    ) {
        self.track_returns(now);
        let is_unanswered = self.contacts.astray(peer).missed > 0;
        if !is_unanswered && self.staleness.is_empty() {
            return;
        }
        for entry in entries {
            if (is_unanswered || self.staleness.is_tracked(entry.id))
                && self.cluster.endpoint(entry.id).is_some()
                && self.lacks(now, entry)
            {
                self.staleness.on_missing(*entry, now.moment);
            }
        }
    }
}
