//! How nodes are forgotten, and how death certificates keep them so.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use super::{Cluster, Learned};
use crate::state::cluster::endpoint::EndpointState;
use crate::types::death_certificate::{DeathCertificate, DeathCertificates, Held};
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
    pub(crate) fn forget(&mut self, id: NodeId, certificate: DeathCertificate, now: Moment) -> bool {
        if self.certificates.len() >= self.max_nodes && !flaw!(NodesUncounted) {
            return false;
        }
        let before = self.line(id);
        let expiry = self.endpoint(id).map_or(Moment::NEVER, |endpoint| endpoint.replica().next_expiry());
        self.await_expiry(id, expiry, Moment::NEVER);
        self.contents.take();
        self.liveness.remove(&mut self.endpoints, id);
        self.endpoints.remove(id);
        self.certificates.hold(id, certificate, false, now);
        self.changed(&before, before.max);
        true
    }

    /// Takes a death certificate of another node, which came in at `now`.
    pub(super) fn learn_of_the_forgotten(
        &mut self,
        id: NodeId,
        told: &DeathCertificate,
        now: Moment,
    ) -> Learned {
        let told = told.heard(now);
        if let Some(held) = self.certificates.get(id) {
            let merged = held.certificate.merged(&told);
            let is_refuted = held.is_refuted && merged.head == held.certificate.head;
            if merged == held.certificate {
                return Learned::Nothing;
            }
            let before = self.line(id);
            let grows = merged.head > held.certificate.head;
            self.certificates.hold(id, merged, is_refuted, now);
            self.count_again(&before);
            if grows {
                self.touch(id, Version(0));
            }
            return Learned::Nothing;
        }
        // A live node is not dropped because another one says so. It refutes that, or is declared unreachable first.
        let stays = self.endpoint(id).is_some_and(|endpoint| {
            let is_live = endpoint.seat.standing() == Some(MemberState::Live) && !flaw!(Silenced);
            is_live || !told.covers(endpoint.head(), endpoint.authored)
        });
        match (stays, self.endpoints.contains(id)) {
            (true, _) => Learned::Nothing,
            // From now on, the certificate also covers what is known here. Otherwise nodes that forget and nodes that
            // know would tell each other for ever.
            (false, true) => {
                let known = self.endpoint(id).map(EndpointState::end).filter(|_| !flaw!(Shortsighted));
                Learned::Forgotten(DeathCertificate {
                    head: told.head.max(known.unwrap_or_default()),
                    ..told
                })
            }
            (false, false) if self.forget(id, told, now) => Learned::Nothing,
            (false, false) => Learned::Refused("full"),
        }
    }

    /// Takes a heartbeat of an unknown node that was authored at `authored`. If the node's death certificate does not
    /// cover it, the node is back, and this node asks for it. Returns whether that is news.
    pub(crate) fn hear_of_forgotten(&mut self, id: NodeId, head: HeartbeatState, authored: Moment) -> bool {
        let before = self.line(id);
        let is_back = |held: &Held| !held.is_refuted && !held.certificate.covers(head, authored);
        let returns = self.certificates.get(id).is_some_and(is_back) && self.certificates.refute(id);
        if returns {
            self.count_again(&before);
            self.touch(id, Version(0));
        }
        returns
    }

    /// Whether a node that is introduced with this heartbeat was forgotten, and is not back.
    pub(super) fn is_forgotten(&self, id: NodeId, head: HeartbeatState, authored: Moment) -> bool {
        // The age of an introduction that comes in pieces is unknown. So once the certificate was refuted, only the
        // heartbeat counts.
        let covers = |held: &Held| {
            let Held { certificate, is_refuted, .. } = held;
            if *is_refuted { head <= certificate.head } else { certificate.covers(head, authored) }
        };
        self.certificates.get(id).is_some_and(covers) && !flaw!(Haunted)
    }

    /// Ends certificates, and stops telling others, when it is time.
    pub(crate) fn expire_certificates(&mut self, now: Moment) {
        for line in self.certificates.expire(now) {
            self.count_again(&line);
        }
    }

    /// All digest entries that the summary covers, from `first` on, by id.
    pub(crate) fn lines_since(&self, first: NodeId) -> impl Iterator<Item = DigestEntry> {
        let mut known = self.endpoints.since(first).map(|(id, endpoint)| endpoint.line(id)).peekable();
        let mut forgotten = self.certificates.lines_since(first).peekable();
        std::iter::from_fn(move || match (known.peek(), forgotten.peek()) {
            (Some(one), Some(other)) if other.id < one.id => forgotten.next(),
            (Some(_), _) => known.next(),
            (None, _) => forgotten.next(),
        })
    }

    /// The ids of all digest entries that the summary covers between two ids, both included.
    pub(crate) fn ids_between(&self, bounds: RangeInclusive<NodeId>) -> impl Iterator<Item = NodeId> {
        let known = self.endpoints.between(bounds.clone()).iter().copied();
        known.chain(self.certificates.lines_between(bounds).map(|line| line.id))
    }

    /// Compares what is known here of a node with `theirs`, if one of the two has forgotten that node. `None` if
    /// neither has.
    pub(super) fn compare_forgotten(&self, theirs: &DigestEntry) -> Option<Ordering> {
        let end = theirs.certificate();
        let Some(Held { certificate, is_refuted, is_told }) = self.certificates.get(theirs.id) else {
            let end = end?;
            let known = self.endpoint(theirs.id)?;
            // A certificate of a node that is live here is not taken, and not asked for. There are two exceptions: the
            // node departed, or the certificate is of a later life, of which the node has to hear.
            let is_live = known.seat.standing() == Some(MemberState::Live)
                && end.heartbeat != DigestEntry::HIGHEST
                && !flaw!(Silenced);
            return Some(match known.head() {
                head if head > end => Ordering::Greater,
                head if is_live && head.generation == end.generation => Ordering::Equal,
                _ => Ordering::Less,
            });
        };
        let ours = certificate.head;
        Some(match (theirs.known(), end) {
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
        CELLS, SECOND, alone, at, begin, check_sums, forgotten, head, id, newest, write,
    };
    use super::*;
    use crate::types::delta::Delta;
    use crate::types::version::Generation;

    fn hear(cluster: &mut Cluster, delta: &Delta) -> Learned {
        cluster.apply(delta, at(0), SECOND)
    }

    /// Ann, who knows bob as `standing`. His heartbeat `head(1, 1)` has just begun.
    fn knowing_bob(standing: MemberState) -> Cluster {
        let mut ann = alone("ann", 9);
        hear(&mut ann, &write("bob", 1));
        ann.enter(id("bob"), standing);
        ann
    }

    /// Ann, who holds a death certificate of bob up to `head(2, 5)`. It was entered just now, and lasts for a hundred
    /// seconds.
    fn without_bob() -> Cluster {
        let mut ann = alone("ann", 9);
        ann.keep_sketch(CELLS);
        assert!(matches!(hear(&mut ann, &forgotten("bob", head(2, 5), 0, 100)), Learned::Nothing));
        assert_eq!(newest(&ann), Some(id("bob")));
        ann.touch(ann.me(), Version(0));
        ann
    }

    fn held(cluster: &Cluster) -> &Held {
        cluster.certificates().get(id("bob")).unwrap()
    }

    #[test]
    fn whoever_is_believed_to_run_is_not_forgotten_for_a_word() {
        let bob = id("bob");
        let word = forgotten("bob", head(1, 1), 0, 100);
        let mut ann = knowing_bob(MemberState::Live);
        assert!(matches!(hear(&mut ann, &word), Learned::Nothing));
        for standing in [MemberState::Unreachable, MemberState::Departed] {
            let mut ann = knowing_bob(standing);
            assert!(matches!(hear(&mut ann, &word), Learned::Forgotten(told) if told.head == head(1, 1)));
            let outdated = forgotten("bob", head(1, 0), 9, 100);
            assert!(matches!(hear(&mut ann, &outdated), Learned::Nothing), "he was heard of since");
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.certificates().len()),
                (true, 0),
                "nothing has moved"
            );
        }
    }

    #[test]
    fn whoever_is_forgotten_leaves_a_certificate_while_there_is_room_for_one() {
        let bob = id("bob");
        let mut ann = alone("ann", 2);
        hear(&mut ann, &write("bob", 1));
        ann.enter(bob, MemberState::Unreachable);
        for name in ["cid", "dan"] {
            assert!(matches!(hear(&mut ann, &forgotten(name, head(1, 1), 0, 100)), Learned::Nothing));
            assert!(ann.certificates().get(id(name)).is_some());
        }
        assert!(matches!(hear(&mut ann, &forgotten("eve", head(1, 1), 0, 100)), Learned::Refused("full")));
        let Learned::Forgotten(told) = hear(&mut ann, &forgotten("bob", head(1, 1), 0, 100)) else {
            panic!("bob may be forgotten");
        };
        assert!(!ann.forget(bob, told.clone(), at(0)), "there is no room");
        assert_eq!((ann.endpoint(bob).is_some(), ann.roll(MemberState::Unreachable)), (true, &[bob][..]));
        ann.expire_certificates(at(100));
        assert!(ann.forget(bob, told, at(0)));
        assert_eq!((ann.endpoint(bob).is_some(), ann.roll(MemberState::Unreachable)), (false, &[][..]));
        assert_eq!((ann.line(bob), newest(&ann)), (DigestEntry::certified(bob, head(1, 1)), Some(bob)));
    }

    /// A greater heartbeat in a certificate is news. An earlier end is none.
    #[test]
    fn of_two_certificates_the_greater_head_is_passed_on() {
        for (told, line, is_news, left) in [
            (forgotten("bob", head(2, 5), 0, 100), head(2, 5), false, 100),
            (forgotten("bob", head(2, 5), 0, 60), head(2, 5), false, 60),
            (forgotten("bob", head(2, 4), 0, 60), head(2, 5), false, 100),
            (forgotten("bob", head(2, 6), 0, 60), head(2, 6), true, 60),
        ] {
            let mut ann = without_bob();
            assert!(matches!(hear(&mut ann, &told), Learned::Nothing));
            assert_eq!(ann.line(id("bob")), DigestEntry::certified(id("bob"), line), "{told:?}");
            assert_eq!(newest(&ann) == Some(id("bob")), is_news, "{told:?}");
            assert_eq!(held(&ann).certificate.until, at(left), "{told:?}");
            check_sums(&ann);
        }
    }

    /// A heartbeat that a certificate covers does not refute it. One beyond that does, once. Then no node is told of
    /// the certificate, until one with a greater heartbeat comes.
    #[test]
    fn a_node_that_is_heard_of_again_refutes_its_certificate() {
        let mut ann = without_bob();
        let bob = id("bob");
        for (covered, authored) in [(head(2, 5), 9), (head(2, 6), 0)] {
            assert!(!ann.hear_of_forgotten(bob, covered, at(authored)));
            assert_eq!(ann.line(bob), DigestEntry::certified(bob, head(2, 5)));
        }
        for is_news in [true, false] {
            assert_eq!(ann.hear_of_forgotten(bob, head(2, 6), at(1)), is_news);
            assert_eq!((ann.line(bob), newest(&ann) == Some(bob)), (DigestEntry::unknown(bob), is_news));
            ann.touch(ann.me(), Version(0));
            check_sums(&ann);
        }
        hear(&mut ann, &forgotten("bob", head(2, 5), 0, 60));
        assert!(held(&ann).is_refuted, "it is the same one");
        hear(&mut ann, &forgotten("bob", head(2, 7), 0, 60));
        assert_eq!((held(&ann).is_refuted, ann.line(bob)), (false, DigestEntry::certified(bob, head(2, 7))));
        check_sums(&ann);
        ann.hear_of_forgotten(id("stranger"), head(2, 6), at(1));
        assert_eq!(newest(&ann), Some(bob));
    }

    /// Once a node was heard of again, only the heartbeat says whether an introduction is older than the node's end.
    #[test]
    fn whoever_was_forgotten_is_not_introduced_by_what_is_older() {
        for (told, seconds, is_refuted, is_met) in [
            (head(2, 5), 0, false, false),
            (head(2, 6), 9, false, false),
            (head(2, 6), 0, false, true),
            (head(3, 0), 9, false, true),
            (head(2, 5), 0, true, false),
            (head(2, 6), 9, true, true),
        ] {
            let mut ann = without_bob();
            let bob = id("bob");
            if is_refuted {
                ann.hear_of_forgotten(bob, head(2, 6), at(1));
            }
            let learned = ann.apply(&begin("bob", told, seconds), at(5), SECOND);
            let is_refused = matches!(learned, Learned::Refused("forgotten"));
            let why = format!("{told:?} of {seconds}, {is_refuted}: {learned:?}");
            assert_eq!((matches!(learned, Learned::Newcomer(_)), is_refused), (is_met, !is_met), "{why}");
            assert_eq!(
                (ann.endpoint(bob).is_some(), ann.certificates().len()),
                (is_met, usize::from(!is_met))
            );
        }
    }

    #[test]
    fn a_certificate_stands_in_the_sums_for_half_its_life() {
        let mut ann = without_bob();
        let bob = id("bob");
        ann.expire_certificates(at(49));
        assert_eq!(ann.line(bob), DigestEntry::certified(bob, head(2, 5)));
        ann.expire_certificates(at(50));
        assert_eq!((ann.line(bob), ann.certificates().len()), (DigestEntry::unknown(bob), 1));
        check_sums(&ann);
    }

    #[test]
    fn the_known_and_the_forgotten_are_listed_together_by_id() {
        let names = ["ann", "bob", "cid", "dan", "eve", "fay", "gus", "hal"];
        let mut ids = names.map(id);
        ids.sort_unstable();
        // Known and forgotten nodes take turns, and either kind is the last one once.
        for last_is_known in [true, false] {
            let mut ann = alone("ann", 9);
            for name in &names[1..] {
                let place = ids.iter().position(|&one| one == id(name)).unwrap();
                if (place % 2 == 1) == last_is_known {
                    hear(&mut ann, &write(name, 1));
                } else {
                    hear(&mut ann, &forgotten(name, head(1, 1), 0, 100));
                }
            }
            let lines: Vec<_> = ann.lines_since(NodeId(0)).collect();
            assert_eq!(lines.iter().map(|line| line.id).collect::<Vec<_>>(), ids);
            assert!(lines.iter().all(|line| *line == ann.line(line.id)));
            assert!(ann.lines_since(ids[3]).eq(lines[3..].iter().copied()));
            let mut between: Vec<_> = ann.ids_between(ids[2]..=ids[5]).collect();
            between.sort_unstable();
            assert_eq!(between, ids[2..=5]);
        }
    }

    /// Greater: this node tells the other one. Less: it asks. Equal: neither.
    #[test]
    fn nodes_that_only_one_of_two_has_forgotten_are_compared_by_how_far_they_came() {
        let bob = id("bob");
        let certified = |generation, heartbeat| DigestEntry::certified(bob, head(generation, heartbeat));
        let state =
            |generation, max| DigestEntry { id: bob, generation: Generation(generation), max: Version(max) };
        let check = |ann: &Cluster, theirs: DigestEntry, expected: Ordering, why: &str| {
            assert_eq!(ann.compare(&theirs), expected, "{why}: {theirs:?}");
        };
        use Ordering::{Equal, Greater, Less};

        let stranger = alone("ann", 9);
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
        ann.expire_certificates(at(50));
        check(&ann, DigestEntry::unknown(bob), Equal, "it is not told any more");
        check(&ann, certified(2, 5), Greater, "the other one tells it for too long");
        check(&ann, certified(2, 4), Greater, "he came further");
        check(&ann, certified(2, 6), Less, "he came further there");
        check(&ann, state(2, 9), Greater, "he is forgotten here");

        let mut ann = without_bob();
        ann.hear_of_forgotten(bob, head(2, 6), at(1));
        check(&ann, DigestEntry::unknown(bob), Equal, "it is refuted");
        check(&ann, certified(2, 5), Equal, "what is refuted is not told");
        check(&ann, state(2, 9), Less, "he is back");
        check(&ann, state(3, 0), Less, "he is back");
        check(&ann, state(1, 9), Greater, "he is not back by that");
    }
}
