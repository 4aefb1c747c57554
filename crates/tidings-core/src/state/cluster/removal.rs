//! How nodes are forgotten, and how death certificates keep them so.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use super::{Cluster, MergeResult};
use crate::state::cluster::endpoint::EndpointState;
use crate::types::death_certificate::{DeathCertificate, DeathCertificates, StoredCertificate};
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::{HeartbeatState, Version};

impl Cluster {
    /// The death certificates of forgotten nodes.
    pub(crate) fn certificates(&self) -> &DeathCertificates {
        &self.certificates
    }

    /// Forgets the known node `id`, and holds `certificate` of it. Returns whether there was room for that.
    pub(crate) fn forget_node(&mut self, id: NodeId, certificate: DeathCertificate, now: Moment) -> bool {
        if self.certificates.len() >= self.max_nodes && !planted!(IgnoresNodeLimit) {
            return false;
        }
        let before = self.digest_entry(id);
        let expiry = self.endpoint(id).map_or(Moment::NEVER, |endpoint| endpoint.replica().next_expiry());
        self.reschedule_expiry(id, expiry, Moment::NEVER);
        self.content_hash.take();
        self.liveness.remove(&mut self.endpoints, id);
        self.endpoints.remove(id);
        self.certificates.insert(id, certificate, false, now);
        self.on_owner_changed(&before, before.max);
        true
    }

    /// Takes a death certificate of another node, which came in at `now`.
    pub(super) fn merge_certificate(
        &mut self,
        id: NodeId,
        told: &DeathCertificate,
        now: Moment,
    ) -> MergeResult {
        let told = told.to_local_time(now);
        if let Some(held) = self.certificates.get(id) {
            let merged = held.certificate.merged(&told);
            let is_refuted = held.is_refuted && merged.head == held.certificate.head;
            if merged == held.certificate {
                return MergeResult::Unchanged;
            }
            let before = self.digest_entry(id);
            let grows = merged.head > held.certificate.head;
            self.certificates.insert(id, merged, is_refuted, now);
            self.update_summary_and_sketch(&before);
            if grows {
                self.mark_changed(id, Version(0));
            }
            return MergeResult::Unchanged;
        }
        // A live node is not dropped because another one says so. It refutes that, or is declared unreachable first.
        let stays = self.endpoint(id).is_some_and(|endpoint| {
            let is_live = endpoint.list_position.member_state() == Some(MemberState::Live)
                && !planted!(ForgetsLiveNode);
            is_live || !told.covers_heartbeat(endpoint.heartbeat_state(), endpoint.heartbeat_authored_at)
        });
        match (stays, self.endpoints.contains(id)) {
            (true, _) => MergeResult::Unchanged,
            // From now on, the certificate also covers what is known here. Otherwise nodes that forget and nodes that
            // know would tell each other for ever.
            (false, true) => {
                let known = self
                    .endpoint(id)
                    .map(EndpointState::certificate_heartbeat)
                    .filter(|_| !planted!(BackdatesDeathCertificate));
                MergeResult::ShouldForget(DeathCertificate {
                    head: told.head.max(known.unwrap_or_default()),
                    ..told
                })
            }
            (false, false) if self.forget_node(id, told, now) => MergeResult::Unchanged,
            (false, false) => MergeResult::Rejected("full"),
        }
    }

    /// Takes a heartbeat of an unknown node that was authored at `authored`. If the node's death certificate does not
    /// cover it, the node is back, and this node asks for it. Returns whether that is news.
    pub(crate) fn on_forgotten_node_heartbeat(
        &mut self,
        id: NodeId,
        head: HeartbeatState,
        authored: Moment,
    ) -> bool {
        let before = self.digest_entry(id);
        let is_back =
            |held: &StoredCertificate| !held.is_refuted && !held.certificate.covers_heartbeat(head, authored);
        let returns = self.certificates.get(id).is_some_and(is_back) && self.certificates.mark_refuted(id);
        if returns {
            self.update_summary_and_sketch(&before);
            self.mark_changed(id, Version(0));
        }
        returns
    }

    /// Whether a node that is introduced with this heartbeat was forgotten, and is not back.
    pub(super) fn is_forgotten(&self, id: NodeId, head: HeartbeatState, authored: Moment) -> bool {
        // The age of an introduction that comes in pieces is unknown. So once the certificate was refuted, only the
        // heartbeat counts.
        let covers = |held: &StoredCertificate| {
            let StoredCertificate { certificate, is_refuted, .. } = held;
            if *is_refuted { head <= certificate.head } else { certificate.covers_heartbeat(head, authored) }
        };
        self.certificates.get(id).is_some_and(covers) && !planted!(RevivesForgottenNode)
    }

    /// Ends certificates, and stops telling others, when it is time.
    pub(crate) fn expire_certificates(&mut self, now: Moment) {
        for line in self.certificates.expire(now) {
            self.update_summary_and_sketch(&line);
        }
    }

    /// All digest entries that the summary covers, from `first` on, by id.
    pub(crate) fn digest_entries_from(&self, first: NodeId) -> impl Iterator<Item = DigestEntry> {
        let mut known =
            self.endpoints.iter_from_id(first).map(|(id, endpoint)| endpoint.digest_entry(id)).peekable();
        let mut forgotten = self.certificates.digest_entries_from(first).peekable();
        std::iter::from_fn(move || match (known.peek(), forgotten.peek()) {
            (Some(one), Some(other)) if other.id < one.id => forgotten.next(),
            (Some(_), _) => known.next(),
            (None, _) => forgotten.next(),
        })
    }

    /// The ids of all digest entries that the summary covers between two ids, both included.
    pub(crate) fn digest_ids_in_range(&self, bounds: RangeInclusive<NodeId>) -> impl Iterator<Item = NodeId> {
        let known = self.endpoints.ids_in_range(bounds.clone()).iter().copied();
        known.chain(self.certificates.digest_entries_in_range(bounds).map(|line| line.id))
    }

    /// Compares what is known here of a node with `theirs`, if one of the two has forgotten that node. `None` if
    /// neither has.
    pub(super) fn compare_with_certificate(&self, theirs: &DigestEntry) -> Option<Ordering> {
        let end = theirs.certificate_heartbeat();
        let Some(StoredCertificate { certificate, is_refuted, is_gossiped: is_told }) =
            self.certificates.get(theirs.id)
        else {
            let end = end?;
            let known = self.endpoint(theirs.id)?;
            // A certificate of a node that is live here is not taken, and not asked for. There are two exceptions: the
            // node departed, or the certificate is of a later life, of which the node has to hear.
            let is_live = known.list_position.member_state() == Some(MemberState::Live)
                && end.heartbeat != DigestEntry::DEPARTED_HEARTBEAT
                && !planted!(ForgetsLiveNode);
            return Some(match known.heartbeat_state() {
                head if head > end => Ordering::Greater,
                head if is_live && head.generation == end.generation => Ordering::Equal,
                _ => Ordering::Less,
            });
        };
        let ours = certificate.head;
        Some(match (theirs.known_revision(), end) {
            (None, _) if *is_told => Ordering::Greater,
            (None, _) => Ordering::Equal,
            // The other node tells the certificate for longer than this one does. So it does not know when the
            // certificate ends.
            (Some(_), Some(end)) if ours == end && !is_told && !is_refuted => Ordering::Greater,
            (Some(_), Some(end)) => ours.cmp(&end),
            (Some((generation, _)), None) => {
                let is_back = generation > ours.generation || *is_refuted && generation == ours.generation;
                if is_back { Ordering::Less } else { Ordering::Greater }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{
        SECOND, SKETCH_CELLS, assert_summary_and_sketch_match, at_second, certificate_delta, first_delta,
        heartbeat_state, last_changed_owner, node_id, single_node_cluster, write_delta,
    };
    use super::*;
    use crate::types::delta::Delta;
    use crate::types::version::Generation;

    fn hear(cluster: &mut Cluster, delta: &Delta) -> MergeResult {
        cluster.apply_delta(delta, at_second(0), SECOND)
    }

    /// Ann, who knows bob as `standing`. His heartbeat `head(1, 1)` has just begun.
    fn knowing_bob(standing: MemberState) -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        hear(&mut ann, &write_delta("bob", 1));
        ann.set_member_state(node_id("bob"), standing);
        ann
    }

    /// Ann, who holds a death certificate of bob up to `head(2, 5)`. It was entered just now, and lasts for a hundred
    /// seconds.
    fn without_bob() -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        ann.enable_sketch(SKETCH_CELLS);
        assert!(matches!(
            hear(&mut ann, &certificate_delta("bob", heartbeat_state(2, 5), 0, 100)),
            MergeResult::Unchanged
        ));
        assert_eq!(last_changed_owner(&ann), Some(node_id("bob")));
        ann.mark_changed(ann.local_id(), Version(0));
        ann
    }

    fn held(cluster: &Cluster) -> &StoredCertificate {
        cluster.certificates().get(node_id("bob")).unwrap()
    }

    #[test]
    fn whoever_is_believed_to_run_is_not_forgotten_for_a_word() {
        let bob = node_id("bob");
        let word = certificate_delta("bob", heartbeat_state(1, 1), 0, 100);
        let mut ann = knowing_bob(MemberState::Live);
        assert!(matches!(hear(&mut ann, &word), MergeResult::Unchanged));
        for standing in [MemberState::Unreachable, MemberState::Departed] {
            let mut ann = knowing_bob(standing);
            assert!(
                matches!(hear(&mut ann, &word), MergeResult::ShouldForget(told) if told.head == heartbeat_state(1, 1))
            );
            let outdated = certificate_delta("bob", heartbeat_state(1, 0), 9, 100);
            assert!(matches!(hear(&mut ann, &outdated), MergeResult::Unchanged), "he was heard of since");
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.certificates().len()),
                (true, 0),
                "nothing has moved"
            );
        }
    }

    #[test]
    fn whoever_is_forgotten_leaves_a_certificate_while_there_is_room_for_one() {
        let bob = node_id("bob");
        let mut ann = single_node_cluster("ann", 2);
        hear(&mut ann, &write_delta("bob", 1));
        ann.set_member_state(bob, MemberState::Unreachable);
        for name in ["cid", "dan"] {
            assert!(matches!(
                hear(&mut ann, &certificate_delta(name, heartbeat_state(1, 1), 0, 100)),
                MergeResult::Unchanged
            ));
            assert!(ann.certificates().get(node_id(name)).is_some());
        }
        assert!(matches!(
            hear(&mut ann, &certificate_delta("eve", heartbeat_state(1, 1), 0, 100)),
            MergeResult::Rejected("full")
        ));
        let MergeResult::ShouldForget(told) =
            hear(&mut ann, &certificate_delta("bob", heartbeat_state(1, 1), 0, 100))
        else {
            panic!("bob may be forgotten");
        };
        assert!(!ann.forget_node(bob, told.clone(), at_second(0)), "there is no room");
        assert_eq!(
            (ann.endpoint(bob).is_some(), ann.members_in(MemberState::Unreachable)),
            (true, &[bob][..])
        );
        ann.expire_certificates(at_second(100));
        assert!(ann.forget_node(bob, told, at_second(0)));
        assert_eq!((ann.endpoint(bob).is_some(), ann.members_in(MemberState::Unreachable)), (false, &[][..]));
        assert_eq!(
            (ann.digest_entry(bob), last_changed_owner(&ann)),
            (DigestEntry::for_certificate(bob, heartbeat_state(1, 1)), Some(bob))
        );
    }

    /// A greater heartbeat in a certificate is news. An earlier end is none.
    #[test]
    fn of_two_certificates_the_greater_head_is_passed_on() {
        for (told, line, is_news, left) in [
            (certificate_delta("bob", heartbeat_state(2, 5), 0, 100), heartbeat_state(2, 5), false, 100),
            (certificate_delta("bob", heartbeat_state(2, 5), 0, 60), heartbeat_state(2, 5), false, 60),
            (certificate_delta("bob", heartbeat_state(2, 4), 0, 60), heartbeat_state(2, 5), false, 100),
            (certificate_delta("bob", heartbeat_state(2, 6), 0, 60), heartbeat_state(2, 6), true, 60),
        ] {
            let mut ann = without_bob();
            assert!(matches!(hear(&mut ann, &told), MergeResult::Unchanged));
            assert_eq!(
                ann.digest_entry(node_id("bob")),
                DigestEntry::for_certificate(node_id("bob"), line),
                "{told:?}"
            );
            assert_eq!(last_changed_owner(&ann) == Some(node_id("bob")), is_news, "{told:?}");
            assert_eq!(held(&ann).certificate.until, at_second(left), "{told:?}");
            assert_summary_and_sketch_match(&ann);
        }
    }

    /// A heartbeat that a certificate covers does not refute it. One beyond that does, once. Then no node is told of
    /// the certificate, until one with a greater heartbeat comes.
    #[test]
    fn a_node_that_is_heard_of_again_refutes_its_certificate() {
        let mut ann = without_bob();
        let bob = node_id("bob");
        for (covered, authored) in [(heartbeat_state(2, 5), 9), (heartbeat_state(2, 6), 0)] {
            assert!(!ann.on_forgotten_node_heartbeat(bob, covered, at_second(authored)));
            assert_eq!(ann.digest_entry(bob), DigestEntry::for_certificate(bob, heartbeat_state(2, 5)));
        }
        for is_news in [true, false] {
            assert_eq!(ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1)), is_news);
            assert_eq!(
                (ann.digest_entry(bob), last_changed_owner(&ann) == Some(bob)),
                (DigestEntry::unknown(bob), is_news)
            );
            ann.mark_changed(ann.local_id(), Version(0));
            assert_summary_and_sketch_match(&ann);
        }
        hear(&mut ann, &certificate_delta("bob", heartbeat_state(2, 5), 0, 60));
        assert!(held(&ann).is_refuted, "it is the same one");
        hear(&mut ann, &certificate_delta("bob", heartbeat_state(2, 7), 0, 60));
        assert_eq!(
            (held(&ann).is_refuted, ann.digest_entry(bob)),
            (false, DigestEntry::for_certificate(bob, heartbeat_state(2, 7)))
        );
        assert_summary_and_sketch_match(&ann);
        ann.on_forgotten_node_heartbeat(node_id("stranger"), heartbeat_state(2, 6), at_second(1));
        assert_eq!(last_changed_owner(&ann), Some(bob));
    }

    /// Once a node was heard of again, only the heartbeat says whether an introduction is older than the node's end.
    #[test]
    fn whoever_was_forgotten_is_not_introduced_by_what_is_older() {
        for (told, seconds, is_refuted, is_met) in [
            (heartbeat_state(2, 5), 0, false, false),
            (heartbeat_state(2, 6), 9, false, false),
            (heartbeat_state(2, 6), 0, false, true),
            (heartbeat_state(3, 0), 9, false, true),
            (heartbeat_state(2, 5), 0, true, false),
            (heartbeat_state(2, 6), 9, true, true),
        ] {
            let mut ann = without_bob();
            let bob = node_id("bob");
            if is_refuted {
                ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1));
            }
            let learned = ann.apply_delta(&first_delta("bob", told, seconds), at_second(5), SECOND);
            let is_refused = matches!(learned, MergeResult::Rejected("forgotten"));
            let why = format!("{told:?} of {seconds}, {is_refuted}: {learned:?}");
            assert_eq!((matches!(learned, MergeResult::NewNode(_)), is_refused), (is_met, !is_met), "{why}");
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.certificates().len()),
                (is_met, usize::from(!is_met))
            );
        }
    }

    #[test]
    fn a_certificate_stands_in_the_sums_for_half_its_life() {
        let mut ann = without_bob();
        let bob = node_id("bob");
        ann.expire_certificates(at_second(49));
        assert_eq!(ann.digest_entry(bob), DigestEntry::for_certificate(bob, heartbeat_state(2, 5)));
        ann.expire_certificates(at_second(50));
        assert_eq!((ann.digest_entry(bob), ann.certificates().len()), (DigestEntry::unknown(bob), 1));
        assert_summary_and_sketch_match(&ann);
    }

    #[test]
    fn the_known_and_the_forgotten_are_listed_together_by_id() {
        let names = ["ann", "bob", "cid", "dan", "eve", "fay", "gus", "hal"];
        let mut ids = names.map(node_id);
        ids.sort_unstable();
        // Known and forgotten nodes take turns, and either kind is the last one once.
        for last_is_known in [true, false] {
            let mut ann = single_node_cluster("ann", 9);
            for name in &names[1..] {
                let place = ids.iter().position(|&one| one == node_id(name)).unwrap();
                if (place % 2 == 1) == last_is_known {
                    hear(&mut ann, &write_delta(name, 1));
                } else {
                    hear(&mut ann, &certificate_delta(name, heartbeat_state(1, 1), 0, 100));
                }
            }
            let lines: Vec<_> = ann.digest_entries_from(NodeId(0)).collect();
            assert_eq!(lines.iter().map(|line| line.id).collect::<Vec<_>>(), ids);
            assert!(lines.iter().all(|line| *line == ann.digest_entry(line.id)));
            assert!(ann.digest_entries_from(ids[3]).eq(lines[3..].iter().copied()));
            let mut between: Vec<_> = ann.digest_ids_in_range(ids[2]..=ids[5]).collect();
            between.sort_unstable();
            assert_eq!(between, ids[2..=5]);
        }
    }

    /// Greater: this node tells the other one. Less: it asks. Equal: neither.
    #[test]
    fn nodes_that_only_one_of_two_has_forgotten_are_compared_by_how_far_they_came() {
        let bob = node_id("bob");
        let certified =
            |generation, heartbeat| DigestEntry::for_certificate(bob, heartbeat_state(generation, heartbeat));
        let state =
            |generation, max| DigestEntry { id: bob, generation: Generation(generation), max: Version(max) };
        let check = |ann: &Cluster, theirs: DigestEntry, expected: Ordering, why: &str| {
            assert_eq!(ann.compare_digest_entry(&theirs), expected, "{why}: {theirs:?}");
        };
        use Ordering::{Equal, Greater, Less};

        let stranger = single_node_cluster("ann", 9);
        check(&stranger, certified(1, 1), Less, "this one knows nothing");
        check(&stranger, DigestEntry::unknown(bob), Equal, "neither knows anything");
        for (standing, unless_ahead) in [(MemberState::Live, Equal), (MemberState::Unreachable, Less)] {
            let ann = knowing_bob(standing);
            check(&ann, certified(1, 0), Greater, "he came further");
            check(&ann, certified(1, 1), unless_ahead, "he came so far");
            check(&ann, certified(1, 2), unless_ahead, "he came further there");
            check(&ann, certified(2, 0), Less, "he has to hear of that life");
            check(&ann, state(1, 0), Greater, "neither has forgotten him");
            check(&ann, state(1, 2), Less, "neither has forgotten him");
        }

        let mut ann = without_bob();
        check(&ann, DigestEntry::unknown(bob), Greater, "it is told");
        check(&ann, certified(2, 5), Equal, "both tell it");
        check(&ann, certified(2, 4), Greater, "he came further");
        check(&ann, certified(2, 6), Less, "he came further there");
        check(&ann, state(2, 9), Greater, "he is forgotten here");
        check(&ann, state(1, 9), Greater, "he is forgotten here");
        check(&ann, state(3, 0), Less, "he is back");
        ann.expire_certificates(at_second(50));
        check(&ann, DigestEntry::unknown(bob), Equal, "it is not told any more");
        check(&ann, certified(2, 5), Greater, "the other one tells it for too long");
        check(&ann, certified(2, 4), Greater, "he came further");
        check(&ann, certified(2, 6), Less, "he came further there");
        check(&ann, state(2, 9), Greater, "he is forgotten here");

        let mut ann = without_bob();
        ann.on_forgotten_node_heartbeat(bob, heartbeat_state(2, 6), at_second(1));
        check(&ann, DigestEntry::unknown(bob), Equal, "it is refuted");
        check(&ann, certified(2, 5), Equal, "what is refuted is not told");
        check(&ann, state(2, 9), Less, "he is back");
        check(&ann, state(3, 0), Less, "he is back");
        check(&ann, state(1, 9), Greater, "he is not back by that");
    }
}
