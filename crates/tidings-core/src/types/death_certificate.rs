//! Death certificates: what is kept of forgotten nodes, so that stale peers do not bring them back.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// Says that a node was forgotten, and up to which heartbeat.
///
/// It covers that heartbeat and all before it. It also covers what was authored in the same incarnation before the
/// certificate was entered. None of these brings the node back, and anything else does. In the first half of its time,
/// the certificate is sent to all nodes. After that, it is sent only to nodes that show that they still hold what it
/// covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeathCertificate {
    /// The node's name.
    pub name: NodeName,
    /// The newest heartbeat of the node that was known where the certificate was entered.
    pub head: HeartbeatState,
    /// When the certificate was entered. On the wire, how many milliseconds ago that was.
    pub entered: Moment,
    /// When the certificate ends. On the wire, in how many milliseconds that is.
    pub until: Moment,
}

impl DeathCertificate {
    /// How long a certificate can last.
    pub const MAX_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);

    /// Whether a heartbeat that was authored at `authored` is no sign that the node is back.
    pub(crate) fn covers_heartbeat(&self, head: HeartbeatState, authored: Moment) -> bool {
        let is_of_its_life = head.generation <= self.head.generation;
        head <= self.head || is_of_its_life && authored <= self.entered
    }

    /// Whether the node departed in the life of `generation`, and so ended it itself.
    pub(crate) fn is_departure_in_generation(&self, generation: Generation) -> bool {
        self.head == HeartbeatState { generation, heartbeat: DigestEntry::DEPARTED_HEARTBEAT }
    }

    /// One certificate for both. The result is the same in any order, and however often they are merged. It covers what
    /// either of them covers. It ends with the one that has the greater heartbeat. If the heartbeats are equal, it ends
    /// with the one that ends first.
    #[must_use]
    pub fn merged(&self, other: &Self) -> Self {
        let until = match self.head.cmp(&other.head) {
            Ordering::Less => other.until,
            Ordering::Equal => self.until.min(other.until),
            Ordering::Greater => self.until,
        };
        let head = self.head.max(other.head);
        let entered = self.entered.max(other.entered);
        Self { head, entered, until, ..self.clone() }
    }

    /// Whether the certificate is told to all nodes at `now`: in the first half of its life.
    pub(crate) fn should_gossip(&self, now: Moment) -> bool {
        self.until.since(now) > now.since(self.entered)
    }

    /// The certificate as it is sent at `now`. Its times are on a clock that begins then.
    pub(crate) fn to_relative_time(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let whole = |span: Duration| Duration::from_millis(saturating_millis(span));
        let age = whole(now.since(self.entered));
        let left = whole(self.until.since(now));
        Self { entered: origin - age, until: origin + left, ..self.clone() }
    }

    /// The certificate as this node holds it, if it came in at `now`.
    pub(crate) fn to_local_time(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let age = origin.since(self.entered);
        let left = self.until.since(origin);
        Self { entered: now - age, until: now + left, ..self.clone() }
    }
}

impl DigestEntry {
    /// This bit makes a version higher than any node believes. It says that the entry is that of a certificate, and
    /// that the other bits are the heartbeat.
    const CERTIFICATE_BIT: u64 = 1 << 63;

    /// The highest heartbeat in the entry of a certificate. The certificate of a departed node has it, so that it
    /// covers all of that incarnation.
    pub const DEPARTED_HEARTBEAT: Heartbeat = Heartbeat(Self::CERTIFICATE_BIT - 1);

    /// The entry of a forgotten node. It is above all others of that incarnation, and below those of any later one.
    #[must_use]
    pub fn for_certificate(id: NodeId, head: HeartbeatState) -> Self {
        let max = Version(Self::CERTIFICATE_BIT | head.heartbeat.min(Self::DEPARTED_HEARTBEAT).0);
        Self { id, generation: head.generation, max }
    }

    /// The heartbeat up to which the node is forgotten, if this is the entry of a certificate.
    #[must_use]
    pub fn certificate_heartbeat(&self) -> Option<HeartbeatState> {
        let is_certified = self.max.0 & Self::CERTIFICATE_BIT != 0 && self.generation > Generation(0);
        let heartbeat = Heartbeat(self.max.0 & !Self::CERTIFICATE_BIT);
        is_certified.then_some(HeartbeatState { generation: self.generation, heartbeat })
    }

    /// How far the node's life and state have come at least, by this entry.
    pub(crate) fn claimed_progress(&self) -> (HeartbeatState, Version) {
        let of_state = HeartbeatState { generation: self.generation, heartbeat: Heartbeat(0) };
        let ended =
            |head: HeartbeatState| if head.heartbeat == Self::DEPARTED_HEARTBEAT { of_state } else { head };
        self.certificate_heartbeat().map_or((of_state, self.max), |head| (ended(head), Version(0)))
    }

    /// The state that the entry says is known. `None` if it is the entry of a certificate.
    pub(crate) fn replica_revision(&self) -> Option<(Generation, Version)> {
        self.known_revision().filter(|_| self.certificate_heartbeat().is_none())
    }
}

/// A certificate that is held.
#[derive(Debug, Clone)]
pub(crate) struct StoredCertificate {
    pub certificate: DeathCertificate,
    /// Whether a heartbeat came that the certificate does not cover. Then it is sent to no node.
    pub is_refuted: bool,
    /// Whether the summary covers it.
    pub is_gossiped: bool,
}

/// All certificates that are held.
///
/// Invariant: nothing is to be done with any of them before `next`.
#[derive(Debug)]
pub(crate) struct DeathCertificates {
    by_node: BTreeMap<NodeId, StoredCertificate>,
    next_deadline: Moment,
}

impl Default for DeathCertificates {
    fn default() -> Self {
        Self { by_node: BTreeMap::new(), next_deadline: Moment::NEVER }
    }
}

impl DeathCertificates {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.by_node.len()
    }

    /// The certificate of `id`.
    pub(crate) fn get(&self, id: NodeId) -> Option<&StoredCertificate> {
        if self.by_node.is_empty() {
            return None; // As mostly.
        }
        self.by_node.get(&id)
    }

    /// All of them, by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &DeathCertificate> {
        self.by_node.values().map(|held| &held.certificate)
    }

    /// Holds `certificate` of `id`, in the place of an earlier one.
    pub(crate) fn insert(
        &mut self,
        id: NodeId,
        certificate: DeathCertificate,
        is_refuted: bool,
        now: Moment,
    ) {
        let is_told = !is_refuted && certificate.should_gossip(now);
        let held = StoredCertificate { certificate, is_refuted, is_gossiped: is_told };
        self.next_deadline = self.next_deadline.min(held.next_deadline(now));
        self.by_node.insert(id, held);
    }

    /// Drops the certificate of `id`, which is back.
    pub(crate) fn remove(&mut self, id: NodeId) {
        self.by_node.remove(&id);
    }

    /// Marks the certificate of `id` as refuted. Returns whether it was not refuted before.
    pub(crate) fn mark_refuted(&mut self, id: NodeId) -> bool {
        let Some(held) = self.by_node.get_mut(&id) else { return false };
        held.is_gossiped = false;
        !std::mem::replace(&mut held.is_refuted, true)
    }

    /// Drops certificates that have ended by `now`, and no longer tells those in the second half of their lives.
    /// Returns the digest entries that are no longer told.
    pub(crate) fn expire(&mut self, now: Moment) -> Vec<DigestEntry> {
        if self.next_deadline > now {
            return Vec::new(); // As mostly.
        }
        let mut untold = Vec::new();
        self.by_node.retain(|&id, held| {
            let ends = held.is_gossiped && !held.certificate.should_gossip(now);
            if ends {
                untold.push(DigestEntry::for_certificate(id, held.certificate.head));
                held.is_gossiped = false;
            }
            held.certificate.until > now
        });
        self.next_deadline =
            self.by_node.values().map(|held| held.next_deadline(now)).min().unwrap_or(Moment::NEVER);
        untold
    }

    /// The digest entries of certificates that are told, from `first` on, by id.
    pub(crate) fn digest_entries_from(&self, first: NodeId) -> impl Iterator<Item = DigestEntry> {
        self.gossiped_digest_entries(self.by_node.range((Bound::Included(first), Bound::Unbounded)))
    }

    /// The digest entries of certificates that are told, between two ids, both included.
    pub(crate) fn digest_entries_in_range(
        &self,
        bounds: RangeInclusive<NodeId>,
    ) -> impl Iterator<Item = DigestEntry> {
        self.gossiped_digest_entries(self.by_node.range(bounds))
    }

    fn gossiped_digest_entries<'a>(
        &self,
        held: impl Iterator<Item = (&'a NodeId, &'a StoredCertificate)>,
    ) -> impl Iterator<Item = DigestEntry> {
        held.filter_map(|(&id, held)| held.digest_entry(id))
    }
}

impl StoredCertificate {
    /// The digest entry of the certificate, while it is told.
    pub(crate) fn digest_entry(&self, id: NodeId) -> Option<DigestEntry> {
        self.is_gossiped.then(|| DigestEntry::for_certificate(id, self.certificate.head))
    }

    /// When the next step is due: it is no longer told, or it ends.
    fn next_deadline(&self, now: Moment) -> Moment {
        let DeathCertificate { entered, until, .. } = self.certificate;
        let half = now + until.since(now).saturating_sub(now.since(entered)) / 2;
        if self.is_gossiped { half } else { until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Moment {
        Moment::from_micros(seconds * 1_000_000)
    }

    fn head(generation: u64, heartbeat: u64) -> HeartbeatState {
        HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
    }

    fn certificate(head: HeartbeatState, entered: i64, until: i64) -> DeathCertificate {
        let name = NodeName::new("ann").unwrap();
        DeathCertificate { name, head, entered: at(entered), until: at(until) }
    }

    /// R25: whatever is said of a forgotten node, in whatever order, only a greater and younger heartbeat brings it
    /// back.
    #[test]
    fn r25_a_certificate_covers_all_but_what_is_greater_and_younger() {
        let entered = certificate(head(5, 100), 50, 90);
        for (told, authored, is_covered) in [
            (head(5, 100), 60, true),
            (head(5, 99), 60, true),
            (head(4, 900), 60, true),
            (head(5, 101), 60, false),
            (head(5, 101), 50, true),
            (head(6, 0), 40, false),
        ] {
            assert_eq!(entered.covers_heartbeat(told, at(authored)), is_covered, "{told:?} of {authored}");
        }
    }

    /// R31: in whichever order certificates of a node meet, the same comes out.
    #[test]
    fn r31_merging_is_commutative_associative_and_idempotent() {
        let mut rng = crate::types::rng::Rng::new(31);
        let mut some = || {
            let generation = 1 + rng.random_below(2) as u64;
            let heartbeat = rng.random_below(3) as u64;
            let entered = rng.random_below(5).cast_signed() as i64;
            let left = rng.random_below(5).cast_signed() as i64;
            certificate(head(generation, heartbeat), entered, 10 + left)
        };
        for _ in 0..2_000 {
            let a = some();
            let b = some();
            let c = some();
            assert_eq!(a.merged(&b), b.merged(&a));
            assert_eq!(a.merged(&b).merged(&c), a.merged(&b.merged(&c)));
            for (told, authored) in [(a.head, b.entered), (b.head, a.entered), (head(1, 9), a.entered)] {
                let either = a.covers_heartbeat(told, authored) || b.covers_heartbeat(told, authored);
                assert!(
                    !either || a.merged(&b).covers_heartbeat(told, authored),
                    "{a:?} {b:?} {told:?} {authored:?}"
                );
            }
            assert_eq!(a.merged(&b).merged(&b), a.merged(&b));
        }
    }

    #[test]
    fn a_certificate_is_told_for_half_its_life_and_then_kept_to_its_end() {
        let mut all = DeathCertificates::default();
        let id = NodeId(7);
        all.insert(id, certificate(head(5, 100), 0, 40), false, at(0));
        let line = DigestEntry::for_certificate(id, head(5, 100));
        assert!(all.digest_entries_from(NodeId(0)).eq([line]));
        assert_eq!(line.certificate_heartbeat(), Some(head(5, 100)));
        assert_eq!(all.expire(at(19)), []);
        assert_eq!(all.expire(at(20)), [line]);
        assert_eq!(all.digest_entries_from(NodeId(0)).count(), 0);
        assert_eq!((all.expire(at(39)), all.len()), (Vec::new(), 1));
        assert_eq!((all.expire(at(40)), all.len()), (Vec::new(), 0));
    }

    #[test]
    fn what_travels_keeps_its_age_and_what_is_left() {
        let told = certificate(head(5, 100), 30, 90).to_relative_time(at(40));
        assert_eq!(told.to_local_time(at(1_000)), certificate(head(5, 100), 990, 1_050));
    }
}
