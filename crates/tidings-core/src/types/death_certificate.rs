//! Death certificates: what is kept of forgotten nodes, so that stale peers do not bring them back.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, millis};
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
    pub const LONGEST: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);

    /// Whether a heartbeat that was authored at `authored` is no sign that the node is back.
    pub(crate) fn covers(&self, head: HeartbeatState, authored: Moment) -> bool {
        let is_of_its_life = head.generation <= self.head.generation;
        head <= self.head || is_of_its_life && authored <= self.entered
    }

    /// Whether the node departed in the life of `generation`, and so ended it itself.
    pub(crate) fn ends(&self, generation: Generation) -> bool {
        self.head == HeartbeatState { generation, heartbeat: DigestEntry::HIGHEST }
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
    pub(crate) fn is_young(&self, now: Moment) -> bool {
        self.until.since(now) > now.since(self.entered)
    }

    /// The certificate as it is sent at `now`. Its times are on a clock that begins then.
    pub(crate) fn told(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let whole = |span: Duration| Duration::from_millis(millis(span));
        let age = whole(now.since(self.entered));
        let left = whole(self.until.since(now));
        Self { entered: origin - age, until: origin + left, ..self.clone() }
    }

    /// The certificate as this node holds it, if it came in at `now`.
    pub(crate) fn heard(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let age = origin.since(self.entered);
        let left = self.until.since(origin);
        Self { entered: now - age, until: now + left, ..self.clone() }
    }
}

impl DigestEntry {
    /// This bit makes a version higher than any node believes. It says that the entry is that of a certificate, and
    /// that the other bits are the heartbeat.
    const MARK: u64 = 1 << 63;

    /// The highest heartbeat in the entry of a certificate. The certificate of a departed node has it, so that it
    /// covers all of that incarnation.
    pub const HIGHEST: Heartbeat = Heartbeat(Self::MARK - 1);

    /// The entry of a forgotten node. It is above all others of that incarnation, and below those of any later one.
    #[must_use]
    pub fn certified(id: NodeId, head: HeartbeatState) -> Self {
        let max = Version(Self::MARK | head.heartbeat.min(Self::HIGHEST).0);
        Self { id, generation: head.generation, max }
    }

    /// The heartbeat up to which the node is forgotten, if this is the entry of a certificate.
    #[must_use]
    pub fn certificate(&self) -> Option<HeartbeatState> {
        let is_certified = self.max.0 & Self::MARK != 0 && self.generation > Generation(0);
        let heartbeat = Heartbeat(self.max.0 & !Self::MARK);
        is_certified.then_some(HeartbeatState { generation: self.generation, heartbeat })
    }

    /// How far the node's life and state have come at least, by this entry.
    pub(crate) fn claim(&self) -> (HeartbeatState, Version) {
        let of_state = HeartbeatState { generation: self.generation, heartbeat: Heartbeat(0) };
        let ended = |head: HeartbeatState| if head.heartbeat == Self::HIGHEST { of_state } else { head };
        self.certificate().map_or((of_state, self.max), |head| (ended(head), Version(0)))
    }

    /// The state that the entry says is known. `None` if it is the entry of a certificate.
    pub(crate) fn state(&self) -> Option<(Generation, Version)> {
        self.known().filter(|_| self.certificate().is_none())
    }
}

/// A certificate that is held.
#[derive(Debug, Clone)]
pub(crate) struct Held {
    pub certificate: DeathCertificate,
    /// Whether a heartbeat came that the certificate does not cover. Then it is sent to no node.
    pub is_refuted: bool,
    /// Whether the summary covers it.
    pub is_told: bool,
}

/// All certificates that are held.
///
/// Invariant: nothing is to be done with any of them before `next`.
#[derive(Debug)]
pub(crate) struct DeathCertificates {
    all: BTreeMap<NodeId, Held>,
    next: Moment,
}

impl Default for DeathCertificates {
    fn default() -> Self {
        Self { all: BTreeMap::new(), next: Moment::NEVER }
    }
}

impl DeathCertificates {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The certificate of `id`.
    pub(crate) fn get(&self, id: NodeId) -> Option<&Held> {
        if self.all.is_empty() {
            return None; // As mostly.
        }
        self.all.get(&id)
    }

    /// All of them, by id.
    pub(crate) fn all(&self) -> impl Iterator<Item = &DeathCertificate> {
        self.all.values().map(|held| &held.certificate)
    }

    /// Holds `certificate` of `id`, in the place of an earlier one.
    pub(crate) fn hold(&mut self, id: NodeId, certificate: DeathCertificate, is_refuted: bool, now: Moment) {
        let is_told = !is_refuted && certificate.is_young(now);
        let held = Held { certificate, is_refuted, is_told };
        self.next = self.next.min(held.due(now));
        self.all.insert(id, held);
    }

    /// Drops the certificate of `id`, which is back.
    pub(crate) fn remove(&mut self, id: NodeId) {
        self.all.remove(&id);
    }

    /// Marks the certificate of `id` as refuted. Returns whether it was not refuted before.
    pub(crate) fn refute(&mut self, id: NodeId) -> bool {
        let Some(held) = self.all.get_mut(&id) else { return false };
        held.is_told = false;
        !std::mem::replace(&mut held.is_refuted, true)
    }

    /// Drops certificates that have ended by `now`, and no longer tells those in the second half of their lives.
    /// Returns the digest entries that are no longer told.
    pub(crate) fn expire(&mut self, now: Moment) -> Vec<DigestEntry> {
        if self.next > now {
            return Vec::new(); // As mostly.
        }
        let mut untold = Vec::new();
        self.all.retain(|&id, held| {
            let ends = held.is_told && !held.certificate.is_young(now);
            if ends {
                untold.push(DigestEntry::certified(id, held.certificate.head));
                held.is_told = false;
            }
            held.certificate.until > now
        });
        self.next = self.all.values().map(|held| held.due(now)).min().unwrap_or(Moment::NEVER);
        untold
    }

    /// The digest entries of certificates that are told, from `first` on, by id.
    pub(crate) fn lines_since(&self, first: NodeId) -> impl Iterator<Item = DigestEntry> {
        self.lines(self.all.range((Bound::Included(first), Bound::Unbounded)))
    }

    /// The digest entries of certificates that are told, between two ids, both included.
    pub(crate) fn lines_between(&self, bounds: RangeInclusive<NodeId>) -> impl Iterator<Item = DigestEntry> {
        self.lines(self.all.range(bounds))
    }

    fn lines<'a>(
        &self,
        held: impl Iterator<Item = (&'a NodeId, &'a Held)>,
    ) -> impl Iterator<Item = DigestEntry> {
        held.filter_map(|(&id, held)| held.line(id))
    }
}

impl Held {
    /// The digest entry of the certificate, while it is told.
    pub(crate) fn line(&self, id: NodeId) -> Option<DigestEntry> {
        self.is_told.then(|| DigestEntry::certified(id, self.certificate.head))
    }

    /// When the next step is due: it is no longer told, or it ends.
    fn due(&self, now: Moment) -> Moment {
        let DeathCertificate { entered, until, .. } = self.certificate;
        let half = now + until.since(now).saturating_sub(now.since(entered)) / 2;
        if self.is_told { half } else { until }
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
            assert_eq!(entered.covers(told, at(authored)), is_covered, "{told:?} of {authored}");
        }
    }

    /// R31: in whichever order certificates of a node meet, the same comes out.
    #[test]
    fn r31_merging_is_commutative_associative_and_idempotent() {
        let mut rng = crate::types::rng::Rng::new(31);
        let mut some = || {
            let generation = 1 + rng.below(2) as u64;
            let heartbeat = rng.below(3) as u64;
            let entered = rng.below(5).cast_signed() as i64;
            let left = rng.below(5).cast_signed() as i64;
            certificate(head(generation, heartbeat), entered, 10 + left)
        };
        for _ in 0..2_000 {
            let a = some();
            let b = some();
            let c = some();
            assert_eq!(a.merged(&b), b.merged(&a));
            assert_eq!(a.merged(&b).merged(&c), a.merged(&b.merged(&c)));
            for (told, authored) in [(a.head, b.entered), (b.head, a.entered), (head(1, 9), a.entered)] {
                let either = a.covers(told, authored) || b.covers(told, authored);
                assert!(!either || a.merged(&b).covers(told, authored), "{a:?} {b:?} {told:?} {authored:?}");
            }
            assert_eq!(a.merged(&b).merged(&b), a.merged(&b));
        }
    }

    #[test]
    fn a_certificate_is_told_for_half_its_life_and_then_kept_to_its_end() {
        let mut all = DeathCertificates::default();
        let id = NodeId(7);
        all.hold(id, certificate(head(5, 100), 0, 40), false, at(0));
        let line = DigestEntry::certified(id, head(5, 100));
        assert!(all.lines_since(NodeId(0)).eq([line]));
        assert_eq!(line.certificate(), Some(head(5, 100)));
        assert_eq!(all.expire(at(19)), []);
        assert_eq!(all.expire(at(20)), [line]);
        assert_eq!(all.lines_since(NodeId(0)).count(), 0);
        assert_eq!((all.expire(at(39)), all.len()), (Vec::new(), 1));
        assert_eq!((all.expire(at(40)), all.len()), (Vec::new(), 0));
    }

    #[test]
    fn what_travels_keeps_its_age_and_what_is_left() {
        let told = certificate(head(5, 100), 30, 90).told(at(40));
        assert_eq!(told.heard(at(1_000)), certificate(head(5, 100), 990, 1_050));
    }
}
