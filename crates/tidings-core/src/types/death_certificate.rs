//! Death certificates: the record that is kept of a forgotten node, so that stale peers do not bring the node
//! back.
//!
//! The idea comes from Demers et al. (1987), where certificates stand for deleted items; here they stand for
//! whole nodes. A certificate is gossiped during the first half of its lifetime and then lies dormant until
//! it expires.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// A record that a node was forgotten, and up to which of its heartbeats.
///
/// The certificate *covers* that heartbeat, all earlier ones, and any heartbeat of the same incarnation that
/// was produced before the certificate was issued. Only a heartbeat that is not covered brings the node back.
///
/// During the first half of its lifetime, the certificate is gossiped to all nodes. After that, it is sent
/// only to nodes that turn out to still hold state that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeathCertificate {
    /// The name of the forgotten node.
    pub name: NodeName,
    /// The forgotten node's newest heartbeat, as known to the node that issued the death certificate.
    pub heartbeat: HeartbeatState,
    /// When the certificate was issued. On the wire, this is an age in milliseconds.
    pub entered: Moment,
    /// When the certificate expires. On the wire, this is the remaining lifetime in milliseconds.
    pub until: Moment,
}

impl DeathCertificate {
    /// The maximum lifetime of a certificate: twenty years.
    pub const MAX_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);

    /// Returns whether this death certificate covers `heartbeat`, which the node produced at `authored_at`. A
    /// covered heartbeat is too old to show that the node has come back.
    pub(crate) fn covers_heartbeat(&self, heartbeat: HeartbeatState, authored_at: Moment) -> bool {
        let is_same_or_older_incarnation = heartbeat.generation <= self.heartbeat.generation;
        heartbeat <= self.heartbeat || is_same_or_older_incarnation && authored_at <= self.entered
    }

    /// Returns whether the certificate records that the node left voluntarily in the incarnation
    /// `generation`.
    pub(crate) fn is_departure_in_generation(&self, generation: Generation) -> bool {
        self.heartbeat == HeartbeatState { generation, heartbeat: DigestEntry::DEPARTED_HEARTBEAT }
    }

    /// Merges two death certificates of the same node. The result covers (treats as outdated) every heartbeat
    /// that either of them covers.
    ///
    /// The result expires when the certificate with the higher heartbeat does, or at the earlier expiry time
    /// if the heartbeats are equal. Merging is commutative, associative and idempotent.
    #[must_use]
    pub fn merged(&self, other: &Self) -> Self {
        let until = match self.heartbeat.cmp(&other.heartbeat) {
            Ordering::Less => other.until,
            Ordering::Equal => self.until.min(other.until),
            Ordering::Greater => self.until,
        };
        let newest_heartbeat = self.heartbeat.max(other.heartbeat);
        let entered = self.entered.max(other.entered);
        Self { heartbeat: newest_heartbeat, entered, until, ..self.clone() }
    }

    /// Returns whether the certificate should still be gossiped to all nodes, which is the case during the
    /// first half of its lifetime.
    pub(crate) fn should_gossip(&self, now: Moment) -> bool {
        self.until.since(now) > now.since(self.entered)
    }

    /// Returns a copy for sending, with its times made relative to `now` and truncated to whole milliseconds.
    pub(crate) fn to_relative_time(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let truncate_to_millis = |duration: Duration| Duration::from_millis(saturating_millis(duration));
        let age = truncate_to_millis(now.since(self.entered));
        let remaining = truncate_to_millis(self.until.since(now));
        Self { entered: origin - age, until: origin + remaining, ..self.clone() }
    }

    /// Converts the relative times of a certificate that was received at `now` to this node's monotonic
    /// clock.
    pub(crate) fn to_local_time(&self, now: Moment) -> Self {
        let origin = Moment::default();
        let age = origin.since(self.entered);
        let remaining = self.until.since(origin);
        Self { entered: now - age, until: now + remaining, ..self.clone() }
    }
}

impl DigestEntry {
    /// The bit of `max` that marks a digest entry as standing for a death certificate. The other bits then
    /// hold the certificate's heartbeat. No plausible version is high enough to have this bit set.
    const DEATH_CERTIFICATE_BIT: u64 = 1 << 63;

    /// The highest heartbeat that the digest entry of a death certificate can hold. The death certificate of
    /// a departed node uses this value, so that no heartbeat of the same incarnation can bring the node back.
    pub const DEPARTED_HEARTBEAT: Heartbeat = Heartbeat(Self::DEATH_CERTIFICATE_BIT - 1);

    /// Creates the digest entry for the death certificate of a node whose last known heartbeat was
    /// `last_heartbeat`. The entry compares higher than every ordinary entry of that incarnation, and lower
    /// than entries of later incarnations.
    #[must_use]
    pub fn for_certificate(id: NodeId, last_heartbeat: HeartbeatState) -> Self {
        let max =
            Version(Self::DEATH_CERTIFICATE_BIT | last_heartbeat.heartbeat.min(Self::DEPARTED_HEARTBEAT).0);
        Self { id, generation: last_heartbeat.generation, max }
    }

    /// If this entry stands for a death certificate, returns the forgotten node's last known heartbeat.
    /// Otherwise returns `None`.
    #[must_use]
    pub fn certificate_heartbeat(&self) -> Option<HeartbeatState> {
        let is_certificate = self.max.0 & Self::DEATH_CERTIFICATE_BIT != 0 && self.generation > Generation(0);
        let heartbeat = Heartbeat(self.max.0 & !Self::DEATH_CERTIFICATE_BIT);
        is_certificate.then_some(HeartbeatState { generation: self.generation, heartbeat })
    }

    /// Returns the minimum heartbeat and version that the owner must have reached for this entry to be true.
    /// Plausibility checks use these numbers.
    pub(crate) fn implied_heartbeat_and_version(&self) -> (HeartbeatState, Version) {
        let incarnation_start = HeartbeatState { generation: self.generation, heartbeat: Heartbeat(0) };
        match self.certificate_heartbeat() {
            None => (incarnation_start, self.max),
            Some(state) if state.heartbeat == Self::DEPARTED_HEARTBEAT => (incarnation_start, Version(0)),
            Some(state) => (state, Version(0)),
        }
    }

    /// Returns the generation and version of the replica that this entry describes. Returns `None` if the
    /// owner is unknown, or if the entry stands for a death certificate.
    pub(crate) fn replica_revision(&self) -> Option<(Generation, Version)> {
        self.known_revision().filter(|_| self.certificate_heartbeat().is_none())
    }
}

/// A death certificate that this node stores, with its local status.
#[derive(Debug, Clone)]
pub(crate) struct StoredDeathCertificate {
    pub certificate: DeathCertificate,
    /// Whether a newer heartbeat has shown that the node is running after all. A refuted death certificate is
    /// never sent.
    pub is_refuted: bool,
    /// Whether the death certificate is being gossiped, and is therefore part of this node's digest.
    pub is_gossiped: bool,
}

/// The death certificates that this node stores, by node id.
///
/// Invariant: no certificate expires or stops being gossiped before `next_deadline`.
#[derive(Debug)]
pub(crate) struct DeathCertificates {
    by_node: BTreeMap<NodeId, StoredDeathCertificate>,
    next_deadline: Moment,
}

impl Default for DeathCertificates {
    fn default() -> Self {
        Self { by_node: BTreeMap::new(), next_deadline: Moment::NEVER }
    }
}

impl DeathCertificates {
    /// Returns the number of stored certificates.
    pub(crate) fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Returns the certificate of the node `id`, if there is one.
    pub(crate) fn get(&self, id: NodeId) -> Option<&StoredDeathCertificate> {
        if self.by_node.is_empty() {
            return None; // Fast path for the common case.
        }
        self.by_node.get(&id)
    }

    /// Iterates over all certificates, in order of node id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &DeathCertificate> {
        self.by_node.values().map(|stored| &stored.certificate)
    }

    /// Stores `certificate` for the node `id`, replacing any earlier certificate.
    pub(crate) fn insert(
        &mut self,
        id: NodeId,
        certificate: DeathCertificate,
        is_refuted: bool,
        now: Moment,
    ) {
        let is_gossiped = !is_refuted && certificate.should_gossip(now);
        let stored = StoredDeathCertificate { certificate, is_refuted, is_gossiped };
        self.next_deadline = self.next_deadline.min(stored.next_deadline(now));
        self.by_node.insert(id, stored);
    }

    /// Removes the certificate of the node `id`. Called when that node has come back.
    pub(crate) fn remove(&mut self, id: NodeId) {
        self.by_node.remove(&id);
    }

    /// Marks the certificate of the node `id` as refuted. Returns true if there is a certificate and it was
    /// not already refuted.
    pub(crate) fn mark_refuted(&mut self, id: NodeId) -> bool {
        let Some(stored) = self.by_node.get_mut(&id) else { return false };
        stored.is_gossiped = false;
        !std::mem::replace(&mut stored.is_refuted, true)
    }

    /// Removes expired certificates, and stops gossiping those that have reached the second half of their
    /// lifetime. Returns the digest entries of the certificates that have just stopped being gossiped.
    pub(crate) fn expire(&mut self, now: Moment) -> Vec<DigestEntry> {
        if self.next_deadline > now {
            return Vec::new(); // Fast path for the common case.
        }
        let mut no_longer_gossiped = Vec::new();
        self.by_node.retain(|&id, stored| {
            let stops_gossiping = stored.is_gossiped && !stored.certificate.should_gossip(now);
            if stops_gossiping {
                no_longer_gossiped.push(DigestEntry::for_certificate(id, stored.certificate.heartbeat));
                stored.is_gossiped = false;
            }
            stored.certificate.until > now
        });
        self.next_deadline =
            self.by_node.values().map(|stored| stored.next_deadline(now)).min().unwrap_or(Moment::NEVER);
        no_longer_gossiped
    }

    /// Iterates over the digest entries of the gossiped certificates in order of node id, starting at
    /// `first_id`.
    pub(crate) fn digest_entries_from(&self, first_id: NodeId) -> impl Iterator<Item = DigestEntry> {
        self.gossiped_digest_entries(self.by_node.range((Bound::Included(first_id), Bound::Unbounded)))
    }

    /// Iterates over the digest entries of the gossiped certificates whose node ids are in `id_range`.
    pub(crate) fn digest_entries_in_range(
        &self,
        id_range: RangeInclusive<NodeId>,
    ) -> impl Iterator<Item = DigestEntry> {
        self.gossiped_digest_entries(self.by_node.range(id_range))
    }

    fn gossiped_digest_entries<'a>(
        &self,
        certificates: impl Iterator<Item = (&'a NodeId, &'a StoredDeathCertificate)>,
    ) -> impl Iterator<Item = DigestEntry> {
        certificates.filter_map(|(&id, stored)| stored.digest_entry(id))
    }
}

impl StoredDeathCertificate {
    /// Returns the certificate's digest entry, or `None` if the certificate is no longer gossiped.
    pub(crate) fn digest_entry(&self, id: NodeId) -> Option<DigestEntry> {
        self.is_gossiped.then(|| DigestEntry::for_certificate(id, self.certificate.heartbeat))
    }

    /// Returns when the certificate next changes status: when gossiping stops, or else when the certificate
    /// expires.
    fn next_deadline(&self, now: Moment) -> Moment {
        let DeathCertificate { entered, until, .. } = self.certificate;
        let halfway_at = now + until.since(now).saturating_sub(now.since(entered)) / 2;
        if self.is_gossiped { halfway_at } else { until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_second(seconds: i64) -> Moment {
        Moment::from_micros(seconds * 1_000_000)
    }

    fn heartbeat_state(generation: u64, heartbeat: u64) -> HeartbeatState {
        HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
    }

    fn certificate(heartbeat: HeartbeatState, entered: i64, until: i64) -> DeathCertificate {
        let name = NodeName::new("ann").unwrap();
        DeathCertificate { name, heartbeat, entered: at_second(entered), until: at_second(until) }
    }

    /// A forgotten node is brought back only by a heartbeat that is higher than the one in its death
    /// certificate. The heartbeat must also be more recent than the certificate, or come from a later
    /// incarnation.
    #[test]
    fn refuting_a_certificate_requires_a_higher_and_later_heartbeat() {
        let death_certificate = certificate(heartbeat_state(5, 100), 50, 90);
        for (heartbeat, authored_at, is_covered) in [
            (heartbeat_state(5, 100), 60, true),
            (heartbeat_state(5, 99), 60, true),
            (heartbeat_state(4, 900), 60, true),
            (heartbeat_state(5, 101), 60, false),
            (heartbeat_state(5, 101), 50, true),
            (heartbeat_state(6, 0), 40, false),
        ] {
            assert_eq!(
                death_certificate.covers_heartbeat(heartbeat, at_second(authored_at)),
                is_covered,
                "{heartbeat:?} of {authored_at}"
            );
        }
    }

    /// Merging a node's death certificates gives the same result in any order.
    #[test]
    fn merging_is_commutative_associative_and_idempotent() {
        let mut rng = crate::types::rng::Rng::new(31);
        let mut random_certificate = || {
            let generation = 1 + rng.random_below(2) as u64;
            let heartbeat = rng.random_below(3) as u64;
            let entered = rng.random_below(5).cast_signed() as i64;
            let remaining = rng.random_below(5).cast_signed() as i64;
            certificate(heartbeat_state(generation, heartbeat), entered, 10 + remaining)
        };
        for _ in 0..2_000 {
            let first = random_certificate();
            let second = random_certificate();
            let third = random_certificate();
            assert_eq!(first.merged(&second), second.merged(&first));
            assert_eq!(first.merged(&second).merged(&third), first.merged(&second.merged(&third)));
            for (heartbeat, authored_at) in [
                (first.heartbeat, second.entered),
                (second.heartbeat, first.entered),
                (heartbeat_state(1, 9), first.entered),
            ] {
                let is_covered_by_either = first.covers_heartbeat(heartbeat, authored_at)
                    || second.covers_heartbeat(heartbeat, authored_at);
                assert!(
                    !is_covered_by_either || first.merged(&second).covers_heartbeat(heartbeat, authored_at),
                    "{first:?} {second:?} {heartbeat:?} {authored_at:?}"
                );
            }
            assert_eq!(first.merged(&second).merged(&second), first.merged(&second));
        }
    }

    #[test]
    fn certificate_gossip_stops_at_half_lifetime_before_expiry() {
        let mut certificates = DeathCertificates::default();
        let id = NodeId(7);
        certificates.insert(id, certificate(heartbeat_state(5, 100), 0, 40), false, at_second(0));
        let digest_entry = DigestEntry::for_certificate(id, heartbeat_state(5, 100));
        assert!(certificates.digest_entries_from(NodeId(0)).eq([digest_entry]));
        assert_eq!(digest_entry.certificate_heartbeat(), Some(heartbeat_state(5, 100)));
        assert_eq!(certificates.expire(at_second(19)), []);
        assert_eq!(certificates.expire(at_second(20)), [digest_entry]);
        assert_eq!(certificates.digest_entries_from(NodeId(0)).count(), 0);
        assert_eq!((certificates.expire(at_second(39)), certificates.len()), (Vec::new(), 1));
        assert_eq!((certificates.expire(at_second(40)), certificates.len()), (Vec::new(), 0));
    }

    #[test]
    fn sent_certificate_keeps_age_and_remaining_lifetime() {
        let sent = certificate(heartbeat_state(5, 100), 30, 90).to_relative_time(at_second(40));
        assert_eq!(sent.to_local_time(at_second(1_000)), certificate(heartbeat_state(5, 100), 990, 1_050));
    }
}
