//! Removes nodes from the cluster, and keeps them removed with death certificates.
//!
//! These methods merge received death certificates, detect that a forgotten node has come back, and list
//! death certificates in digests like ordinary replicas. docs/protocol/membership.md specifies the behaviour
//! in its rules on forgetting nodes (X1 to X8).

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use super::{Cluster, MergeResult};
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::death_certificate::{DeathCertificate, DeathCertificates, StoredDeathCertificate};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::{HeartbeatState, Version};

impl Cluster {
    /// Returns the death certificates of the forgotten nodes.
    pub(crate) fn death_certificates(&self) -> &DeathCertificates {
        &self.death_certificates
    }

    /// Removes the node `id` and stores its death certificate instead. Returns false, and changes nothing, if
    /// the limit on death certificates has been reached.
    pub(crate) fn forget_node(&mut self, id: NodeId, certificate: DeathCertificate, now: Moment) -> bool {
        if self.death_certificates.len() >= self.max_nodes && !planted!(IgnoresNodeLimit) {
            return false;
        }
        let old_entry = self.digest_entry(id);
        let expiry = self.endpoint(id).map_or(Moment::NEVER, |endpoint| endpoint.replica().next_expiry());
        self.reschedule_expiry(id, expiry, Moment::NEVER);
        self.content_hash.take();
        self.member_lists.remove(&mut self.endpoints, id);
        self.endpoints.remove(id);
        self.death_certificates.insert(id, certificate, false, now);
        self.on_owner_changed(&old_entry, old_entry.max);
        true
    }

    /// Handles a death certificate for the node `id` that was received at `now`.
    pub(super) fn merge_death_certificate(
        &mut self,
        id: NodeId,
        received: &DeathCertificate,
        now: Moment,
    ) -> MergeResult {
        let received = received.to_local_time(now);
        if let Some(stored) = self.death_certificates.get(id) {
            let merged = stored.certificate.merged(&received);
            let is_refuted = stored.is_refuted && merged.heartbeat == stored.certificate.heartbeat;
            if merged == stored.certificate {
                return MergeResult::Unchanged;
            }
            let old_entry = self.digest_entry(id);
            let has_higher_heartbeat = merged.heartbeat > stored.certificate.heartbeat;
            self.death_certificates.insert(id, merged, is_refuted, now);
            self.update_summary_and_sketch(&old_entry);
            if has_higher_heartbeat {
                self.mark_changed(id, Version(0));
            }
            return MergeResult::Unchanged;
        }
        // A certificate alone never removes a live node. The node either refutes the certificate or is marked
        // as unreachable first.
        let keeps_node = self.endpoint(id).is_some_and(|endpoint| {
            let is_live = endpoint.member_list_position.member_state() == Some(MemberState::Live)
                && !planted!(ForgetsLiveNode);
            is_live || !received.covers_heartbeat(endpoint.heartbeat_state(), endpoint.heartbeat_authored_at)
        });
        match (keeps_node, self.endpoints.contains(id)) {
            (true, _) => MergeResult::Unchanged,
            // Extend the certificate to cover the heartbeat known here. Otherwise, nodes that have forgotten
            // the node and nodes that still know it would keep correcting each other forever.
            (false, true) => {
                let known_heartbeat = self
                    .endpoint(id)
                    .map(EndpointState::heartbeat_for_death_certificate)
                    .filter(|_| !planted!(BackdatesDeathCertificate));
                MergeResult::DeathCertificateReceived(DeathCertificate {
                    heartbeat: received.heartbeat.max(known_heartbeat.unwrap_or_default()),
                    ..received
                })
            }
            (false, false) if self.forget_node(id, received, now) => MergeResult::Unchanged,
            (false, false) => MergeResult::Rejected("full"),
        }
    }

    /// Handles a heartbeat of an unknown node, produced at `authored_at`. If the node has a death certificate
    /// and the heartbeat shows that it ran afterwards, the certificate is refuted. The next exchanges then
    /// request the node's state. Returns whether this call refuted the certificate.
    pub(crate) fn on_forgotten_node_heartbeat(
        &mut self,
        id: NodeId,
        heartbeat: HeartbeatState,
        authored_at: Moment,
    ) -> bool {
        let old_entry = self.digest_entry(id);
        let is_refuted_by_heartbeat = |stored: &StoredDeathCertificate| {
            !stored.is_refuted && !stored.certificate.covers_heartbeat(heartbeat, authored_at)
        };
        let has_returned = self.death_certificates.get(id).is_some_and(is_refuted_by_heartbeat)
            && self.death_certificates.mark_refuted(id);
        if has_returned {
            self.update_summary_and_sketch(&old_entry);
            self.mark_changed(id, Version(0));
        }
        has_returned
    }

    /// Returns whether gossip that would add the node `id` again must be rejected. This is the case if the
    /// node has a death certificate, and `heartbeat` is too old to show that the node has come back.
    pub(super) fn is_forgotten(&self, id: NodeId, heartbeat: HeartbeatState, authored_at: Moment) -> bool {
        // The age of an introduction that arrives in pieces is unknown. Once the certificate is refuted, only
        // the heartbeat's value is therefore compared.
        let covers_heartbeat = |stored: &StoredDeathCertificate| {
            let StoredDeathCertificate { certificate, is_refuted, .. } = stored;
            if *is_refuted {
                heartbeat <= certificate.heartbeat
            } else {
                certificate.covers_heartbeat(heartbeat, authored_at)
            }
        };
        self.death_certificates.get(id).is_some_and(covers_heartbeat) && !planted!(RevivesForgottenNode)
    }

    /// Removes expired death certificates. Also removes from the digest's hash (the summary) and its
    /// invertible Bloom lookup table (the sketch) those death certificates that are no longer gossiped.
    pub(crate) fn expire_death_certificates(&mut self, now: Moment) {
        for digest_entry in self.death_certificates.expire(now) {
            self.update_summary_and_sketch(&digest_entry);
        }
    }

    /// Iterates in order of id over the digest entries of known nodes and of gossiped death certificates,
    /// starting at `first_id`.
    pub(crate) fn digest_entries_from(&self, first_id: NodeId) -> impl Iterator<Item = DigestEntry> {
        let mut known_entries =
            self.endpoints.iter_from_id(first_id).map(|(id, endpoint)| endpoint.digest_entry(id)).peekable();
        let mut certificate_entries = self.death_certificates.digest_entries_from(first_id).peekable();
        std::iter::from_fn(move || match (known_entries.peek(), certificate_entries.peek()) {
            (Some(known_entry), Some(certificate_entry)) if certificate_entry.id < known_entry.id => {
                certificate_entries.next()
            }
            (Some(_), _) => known_entries.next(),
            (None, _) => certificate_entries.next(),
        })
    }

    /// Iterates over the ids within `id_range` that have a digest entry: first the known nodes, then the
    /// nodes with a gossiped death certificate.
    pub(crate) fn digest_ids_in_range(
        &self,
        id_range: RangeInclusive<NodeId>,
    ) -> impl Iterator<Item = NodeId> {
        let known_ids = self.endpoints.ids_in_range(id_range.clone()).iter().copied();
        known_ids.chain(self.death_certificates.digest_entries_in_range(id_range).map(|entry| entry.id))
    }

    /// Compares this node's state of an owner with a peer's digest entry, for the case that at least one side
    /// has a death certificate for that owner. `Greater` means that this node should send, and `Less` that it
    /// should request. Returns `None` if the ordinary comparison of revisions applies.
    pub(super) fn compare_with_death_certificate(&self, peer_entry: &DigestEntry) -> Option<Ordering> {
        let peer_heartbeat = peer_entry.certificate_heartbeat();
        let Some(StoredDeathCertificate { certificate, is_refuted, is_gossiped }) =
            self.death_certificates.get(peer_entry.id)
        else {
            let peer_heartbeat = peer_heartbeat?;
            let endpoint = self.endpoint(peer_entry.id)?;
            // A certificate for a node that is live here is neither accepted nor requested. There are two
            // exceptions: the node has left, or the certificate is for a later incarnation, which the node
            // needs to learn about.
            let is_live = endpoint.member_list_position.member_state() == Some(MemberState::Live)
                && peer_heartbeat.heartbeat != DigestEntry::DEPARTED_HEARTBEAT
                && !planted!(ForgetsLiveNode);
            return Some(match endpoint.heartbeat_state() {
                heartbeat if heartbeat > peer_heartbeat => Ordering::Greater,
                heartbeat if is_live && heartbeat.generation == peer_heartbeat.generation => Ordering::Equal,
                _ => Ordering::Less,
            });
        };
        let local_heartbeat = certificate.heartbeat;
        Some(match (peer_entry.known_revision(), peer_heartbeat) {
            (None, _) if *is_gossiped => Ordering::Greater,
            (None, _) => Ordering::Equal,
            // The peer still gossips a certificate that this node has stopped gossiping, so the peer needs
            // this node's earlier expiry time.
            (Some(_), Some(peer_heartbeat))
                if local_heartbeat == peer_heartbeat && !is_gossiped && !is_refuted =>
            {
                Ordering::Greater
            }
            (Some(_), Some(peer_heartbeat)) => local_heartbeat.cmp(&peer_heartbeat),
            (Some((generation, _)), None) => {
                let is_back = generation > local_heartbeat.generation
                    || *is_refuted && generation == local_heartbeat.generation;
                if is_back { Ordering::Less } else { Ordering::Greater }
            }
        })
    }

    /// Returns whether this node holds a death certificate for the owner of `digest_entry`, and the
    /// certificate is newer than the entry.
    pub(crate) fn has_forgotten(&self, digest_entry: &DigestEntry) -> bool {
        self.death_certificates().get(digest_entry.id).is_some()
            && self.compare_digest_entry(digest_entry) == Ordering::Greater
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{
        SECOND, SKETCH_CELLS, assert_summary_and_sketch_current, at_second, death_certificate_delta,
        delta_with_one_write, first_delta, heartbeat_state, last_changed_owner, node_id, single_node_cluster,
    };
    use super::*;
    use crate::types::delta::Delta;
    use crate::types::version::Generation;

    fn apply_at_time_zero(cluster: &mut Cluster, delta: &Delta) -> MergeResult {
        cluster.apply_delta(delta, at_second(0), SECOND)
    }

    /// Returns the cluster state of the node "ann", in which the node "bob" is in `member_state`. Bob has
    /// just produced heartbeat 1 of generation 1.
    fn cluster_with_peer_in_state(member_state: MemberState) -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        apply_at_time_zero(&mut ann, &delta_with_one_write("bob", 1));
        ann.set_member_state(node_id("bob"), member_state);
        ann
    }

    /// Returns the cluster state of the node "ann", with a death certificate for the node "bob" at heartbeat
    /// 5 of generation 2. The certificate was just issued, and lasts for a hundred seconds.
    fn cluster_with_forgotten_peer() -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        ann.enable_sketch(SKETCH_CELLS);
        assert!(matches!(
            apply_at_time_zero(&mut ann, &death_certificate_delta("bob", heartbeat_state(2, 5), 0, 100)),
            MergeResult::Unchanged
        ));
        assert_eq!(last_changed_owner(&ann), Some(node_id("bob")));
        ann.mark_changed(ann.local_id(), Version(0));
        ann
    }

    fn peer_death_certificate(cluster: &Cluster) -> &StoredDeathCertificate {
        cluster.death_certificates().get(node_id("bob")).unwrap()
    }

    #[test]
    fn a_received_death_certificate_does_not_remove_a_live_node() {
        let bob = node_id("bob");
        let delta = death_certificate_delta("bob", heartbeat_state(1, 1), 0, 100);
        let mut ann = cluster_with_peer_in_state(MemberState::Live);
        assert!(matches!(apply_at_time_zero(&mut ann, &delta), MergeResult::Unchanged));
        for member_state in [MemberState::Unreachable, MemberState::Departed] {
            let mut ann = cluster_with_peer_in_state(member_state);
            assert!(
                matches!(apply_at_time_zero(&mut ann, &delta), MergeResult::DeathCertificateReceived(certificate) if certificate.heartbeat == heartbeat_state(1, 1))
            );
            let outdated = death_certificate_delta("bob", heartbeat_state(1, 0), 9, 100);
            assert!(
                matches!(apply_at_time_zero(&mut ann, &outdated), MergeResult::Unchanged),
                "bob has a newer heartbeat"
            );
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.death_certificates().len()),
                (true, 0),
                "the cluster is unchanged"
            );
        }
    }

    #[test]
    fn forgetting_a_node_requires_storing_a_death_certificate() {
        let bob = node_id("bob");
        let mut ann = single_node_cluster("ann", 2);
        apply_at_time_zero(&mut ann, &delta_with_one_write("bob", 1));
        ann.set_member_state(bob, MemberState::Unreachable);
        for name in ["cid", "dan"] {
            assert!(matches!(
                apply_at_time_zero(&mut ann, &death_certificate_delta(name, heartbeat_state(1, 1), 0, 100)),
                MergeResult::Unchanged
            ));
            assert!(ann.death_certificates().get(node_id(name)).is_some());
        }
        assert!(matches!(
            apply_at_time_zero(&mut ann, &death_certificate_delta("eve", heartbeat_state(1, 1), 0, 100)),
            MergeResult::Rejected("full")
        ));
        let MergeResult::DeathCertificateReceived(certificate) =
            apply_at_time_zero(&mut ann, &death_certificate_delta("bob", heartbeat_state(1, 1), 0, 100))
        else {
            panic!("bob may be forgotten");
        };
        assert!(!ann.forget_node(bob, certificate.clone(), at_second(0)), "the certificate limit is reached");
        assert_eq!(
            (ann.endpoint(bob).is_some(), ann.members_in(MemberState::Unreachable)),
            (true, &[bob][..])
        );
        ann.expire_death_certificates(at_second(100));
        assert!(ann.forget_node(bob, certificate, at_second(0)));
        assert_eq!((ann.endpoint(bob).is_some(), ann.members_in(MemberState::Unreachable)), (false, &[][..]));
        assert_eq!(
            (ann.digest_entry(bob), last_changed_owner(&ann)),
            (DigestEntry::for_certificate(bob, heartbeat_state(1, 1)), Some(bob))
        );
    }

    /// Receiving a death certificate with a higher heartbeat than the stored one counts as a recent change.
    /// Receiving one that only expires earlier does not.
    #[test]
    fn death_certificate_with_a_higher_heartbeat_is_gossiped_again() {
        for (delta, expected_heartbeat, is_change, expires_at_second) in [
            (
                death_certificate_delta("bob", heartbeat_state(2, 5), 0, 100),
                heartbeat_state(2, 5),
                false,
                100,
            ),
            (death_certificate_delta("bob", heartbeat_state(2, 5), 0, 60), heartbeat_state(2, 5), false, 60),
            (death_certificate_delta("bob", heartbeat_state(2, 4), 0, 60), heartbeat_state(2, 5), false, 100),
            (death_certificate_delta("bob", heartbeat_state(2, 6), 0, 60), heartbeat_state(2, 6), true, 60),
        ] {
            let mut ann = cluster_with_forgotten_peer();
            assert!(matches!(apply_at_time_zero(&mut ann, &delta), MergeResult::Unchanged));
            assert_eq!(
                ann.digest_entry(node_id("bob")),
                DigestEntry::for_certificate(node_id("bob"), expected_heartbeat),
                "{delta:?}"
            );
            assert_eq!(last_changed_owner(&ann) == Some(node_id("bob")), is_change, "{delta:?}");
            assert_eq!(
                peer_death_certificate(&ann).certificate.until,
                at_second(expires_at_second),
                "{delta:?}"
            );
            assert_summary_and_sketch_current(&ann);
        }
    }

    /// A heartbeat from before a death certificate does not refute it. A newer heartbeat does, but only once.
    /// The refuted certificate is not gossiped until one with a higher heartbeat arrives.
    #[test]
    fn a_newer_heartbeat_refutes_a_death_certificate() {
        let mut ann = cluster_with_forgotten_peer();
        let bob = node_id("bob");
        for (covered_heartbeat, authored_at) in [(heartbeat_state(2, 5), 9), (heartbeat_state(2, 6), 0)] {
            assert!(!ann.on_forgotten_node_heartbeat(bob, covered_heartbeat, at_second(authored_at)));
            assert_eq!(ann.digest_entry(bob), DigestEntry::for_certificate(bob, heartbeat_state(2, 5)));
        }
        for is_change in [true, false] {
            assert_eq!(ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1)), is_change);
            assert_eq!(
                (ann.digest_entry(bob), last_changed_owner(&ann) == Some(bob)),
                (DigestEntry::unknown(bob), is_change)
            );
            ann.mark_changed(ann.local_id(), Version(0));
            assert_summary_and_sketch_current(&ann);
        }
        apply_at_time_zero(&mut ann, &death_certificate_delta("bob", heartbeat_state(2, 5), 0, 60));
        assert!(peer_death_certificate(&ann).is_refuted, "the heartbeat is unchanged");
        apply_at_time_zero(&mut ann, &death_certificate_delta("bob", heartbeat_state(2, 7), 0, 60));
        assert_eq!(
            (peer_death_certificate(&ann).is_refuted, ann.digest_entry(bob)),
            (false, DigestEntry::for_certificate(bob, heartbeat_state(2, 7)))
        );
        assert_summary_and_sketch_current(&ann);
        ann.on_forgotten_node_heartbeat(node_id("stranger"), heartbeat_state(2, 6), at_second(1));
        assert_eq!(last_changed_owner(&ann), Some(bob));
    }

    /// Gossip cannot add a forgotten node again with a heartbeat from before its death certificate. Once the
    /// certificate is refuted, only the heartbeat's value is compared, and its age is ignored.
    #[test]
    fn stale_gossip_cannot_revive_a_forgotten_node() {
        for (heartbeat, age_seconds, is_refuted, is_added) in [
            (heartbeat_state(2, 5), 0, false, false),
            (heartbeat_state(2, 6), 9, false, false),
            (heartbeat_state(2, 6), 0, false, true),
            (heartbeat_state(3, 0), 9, false, true),
            (heartbeat_state(2, 5), 0, true, false),
            (heartbeat_state(2, 6), 9, true, true),
        ] {
            let mut ann = cluster_with_forgotten_peer();
            let bob = node_id("bob");
            if is_refuted {
                ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1));
            }
            let result = ann.apply_delta(&first_delta("bob", heartbeat, age_seconds), at_second(5), SECOND);
            let is_rejected = matches!(result, MergeResult::Rejected("forgotten"));
            let context = format!("{heartbeat:?} of {age_seconds}, {is_refuted}: {result:?}");
            assert_eq!(
                (matches!(result, MergeResult::NewNode(_)), is_rejected),
                (is_added, !is_added),
                "{context}"
            );
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.death_certificates().len()),
                (is_added, usize::from(!is_added))
            );
        }
    }

    #[test]
    fn death_certificate_leaves_the_digest_at_half_lifetime() {
        let mut ann = cluster_with_forgotten_peer();
        let bob = node_id("bob");
        ann.expire_death_certificates(at_second(49));
        assert_eq!(ann.digest_entry(bob), DigestEntry::for_certificate(bob, heartbeat_state(2, 5)));
        ann.expire_death_certificates(at_second(50));
        assert_eq!((ann.digest_entry(bob), ann.death_certificates().len()), (DigestEntry::unknown(bob), 1));
        assert_summary_and_sketch_current(&ann);
    }

    #[test]
    fn digest_lists_known_and_forgotten_nodes_in_id_order() {
        let names = ["ann", "bob", "cid", "dan", "eve", "fay", "gus", "hal"];
        let mut ids = names.map(node_id);
        ids.sort_unstable();
        // Known and forgotten nodes alternate, and each kind comes last in one of the two runs.
        for last_is_known in [true, false] {
            let mut ann = single_node_cluster("ann", 9);
            for name in &names[1..] {
                let index = ids.iter().position(|&id| id == node_id(name)).unwrap();
                if (index % 2 == 1) == last_is_known {
                    apply_at_time_zero(&mut ann, &delta_with_one_write(name, 1));
                } else {
                    apply_at_time_zero(
                        &mut ann,
                        &death_certificate_delta(name, heartbeat_state(1, 1), 0, 100),
                    );
                }
            }
            let entries: Vec<_> = ann.digest_entries_from(NodeId(0)).collect();
            assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), ids);
            assert!(entries.iter().all(|entry| *entry == ann.digest_entry(entry.id)));
            assert!(ann.digest_entries_from(ids[3]).eq(entries[3..].iter().copied()));
            let mut ids_in_range: Vec<_> = ann.digest_ids_in_range(ids[2]..=ids[5]).collect();
            ids_in_range.sort_unstable();
            assert_eq!(ids_in_range, ids[2..=5]);
        }
    }

    /// When this node compares its state of an owner with a peer's digest entry, `Greater` means that this
    /// node sends its state, `Less` that it requests the peer's, and `Equal` neither.
    #[test]
    fn compares_death_certificates_with_replicas_by_generation_and_heartbeat() {
        let bob = node_id("bob");
        let certificate_entry =
            |generation, heartbeat| DigestEntry::for_certificate(bob, heartbeat_state(generation, heartbeat));
        let replica_entry =
            |generation, max| DigestEntry { id: bob, generation: Generation(generation), max: Version(max) };
        let assert_ordering = |ann: &Cluster, peer_entry: DigestEntry, expected: Ordering, context: &str| {
            assert_eq!(ann.compare_digest_entry(&peer_entry), expected, "{context}: {peer_entry:?}");
        };
        use Ordering::{Equal, Greater, Less};

        let without_bob = single_node_cluster("ann", 9);
        assert_ordering(&without_bob, certificate_entry(1, 1), Less, "bob is unknown here");
        assert_ordering(&without_bob, DigestEntry::unknown(bob), Equal, "neither knows anything");
        for (member_state, expected) in [(MemberState::Live, Equal), (MemberState::Unreachable, Less)] {
            let ann = cluster_with_peer_in_state(member_state);
            assert_ordering(&ann, certificate_entry(1, 0), Greater, "this node has a higher heartbeat");
            assert_ordering(&ann, certificate_entry(1, 1), expected, "the heartbeats are equal");
            assert_ordering(&ann, certificate_entry(1, 2), expected, "the peer has a higher heartbeat");
            assert_ordering(&ann, certificate_entry(2, 0), Less, "bob must learn of the later incarnation");
            assert_ordering(&ann, replica_entry(1, 0), Greater, "neither has forgotten him");
            assert_ordering(&ann, replica_entry(1, 2), Less, "neither has forgotten him");
        }

        let mut ann = cluster_with_forgotten_peer();
        assert_ordering(&ann, DigestEntry::unknown(bob), Greater, "the certificate is gossiped");
        assert_ordering(&ann, certificate_entry(2, 5), Equal, "both gossip the certificate");
        assert_ordering(&ann, certificate_entry(2, 4), Greater, "this node has a higher heartbeat");
        assert_ordering(&ann, certificate_entry(2, 6), Less, "the peer has a higher heartbeat");
        assert_ordering(&ann, replica_entry(2, 9), Greater, "he is forgotten here");
        assert_ordering(&ann, replica_entry(1, 9), Greater, "he is forgotten here");
        assert_ordering(&ann, replica_entry(3, 0), Less, "he is back");
        ann.expire_death_certificates(at_second(50));
        assert_ordering(&ann, DigestEntry::unknown(bob), Equal, "the certificate is no longer gossiped");
        assert_ordering(&ann, certificate_entry(2, 5), Greater, "the peer gossips it for too long");
        assert_ordering(&ann, certificate_entry(2, 4), Greater, "this node has a higher heartbeat");
        assert_ordering(&ann, certificate_entry(2, 6), Less, "the peer has a higher heartbeat");
        assert_ordering(&ann, replica_entry(2, 9), Greater, "he is forgotten here");

        let mut ann = cluster_with_forgotten_peer();
        ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1));
        assert_ordering(&ann, DigestEntry::unknown(bob), Equal, "it is refuted");
        assert_ordering(&ann, certificate_entry(2, 5), Equal, "a refuted certificate is not sent");
        assert_ordering(&ann, replica_entry(2, 9), Less, "he is back");
        assert_ordering(&ann, replica_entry(3, 0), Less, "he is back");
        assert_ordering(&ann, replica_entry(1, 9), Greater, "an older incarnation is no return");
    }
}
