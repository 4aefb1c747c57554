//! Which peers a node probes, and how it works with helpers.

use super::*;

impl Observer {
    fn help_request_count(&mut self) -> usize {
        self.sent().iter().filter(|body| matches!(body, Body::IndirectProbe(_))).count()
    }

    /// Returns how many nodes each round of a search probes, while no probe is answered.
    fn search_sizes<const ROUNDS: usize>(&mut self) -> [usize; ROUNDS] {
        self.wait(SECOND);
        [(); ROUNDS].map(|()| self.detection().select_quiet_nodes_to_probe().len())
    }
}

#[test]
fn probes_that_one_glitch_can_fail_count_once() {
    let mut observer = Observer::with_peers(1);
    let peer = observer.peers[0];
    for _ in 0..3 {
        let sent_at = observer.now.moment;
        observer.detection().record_failed_probe(peer, sent_at);
        observer.wait(millis(10));
    }
    assert_eq!(observer.rules().suspicion(peer).unwrap().own_failed_probes, 1);
}

#[test]
fn retries_slow_down_after_sixteen_failures() {
    let mut observer = Observer::with_peers(1);
    let peer = observer.peers[0];
    observer.fail_probes(&[peer], 15);
    assert_eq!(observer.probes_within(Duration::ZERO), [peer].into());
    observer.fail_probes(&[peer], 1);
    assert_eq!(observer.probes_within(4 * SECOND), [].into());
    assert_eq!(observer.probes_within(5 * SECOND), [peer].into());
}

#[test]
fn silent_peer_is_the_preferred_partner_for_two_rounds_in_a_cluster_of_up_to_nine() {
    for (peer_count, preferences) in [(8, [false, true, true, false]), (9, [false; 4])] {
        let mut observer = Observer::with_peers(peer_count);
        let peer = observer.peers[0];
        for is_preferred in preferences {
            observer.wait(SECOND);
            observer.hear_all_except(&[peer]);
            assert_eq!(observer.rules().overdue_partner(), is_preferred.then_some(peer));
        }
    }
}

#[test]
fn silent_peer_is_not_preferred_after_it_has_missed_a_probe() {
    let mut observer = Observer::with_peers(1);
    let peer = observer.peers[0];
    observer.wait(2 * SECOND);
    assert_eq!(observer.rules().overdue_partner(), Some(peer));
    let address = observer.node.routes().sendable_address(peer).unwrap();
    observer.node.address_tracker().on_address_failed(peer, address);
    assert_eq!(observer.rules().overdue_partner(), None);
}

/// More probes would only lengthen the queue of a peer that is silent because it is slow.
#[test]
fn silent_peer_is_not_preferred_while_answers_are_late() {
    let mut observer = Observer::with_peers(1);
    observer.wait(2 * SECOND);
    observer.node.detector.local_health.record_answer(true);
    observer.node.detector.local_health.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
    assert_eq!(observer.rules().overdue_partner(), None);
}

#[test]
fn in_a_mass_failure_only_helpers_retry_and_they_probe_again_after_the_patience() {
    let mut observer = Observer::with_peers(200);
    let peers = observer.peers[..60].to_vec();
    observer.fail_probes(&peers[..16], 1);
    observer.probes_within(10 * SECOND);
    observer.fail_probes(&peers[16..], 1);
    let helped = Vec::from_iter(observer.probes_within(Duration::ZERO));
    assert!((1..15).contains(&helped.len()), "{}", helped.len());
    observer.fail_probes(&helped[..1], 2);
    observer.probes_within(Duration::ZERO);
    observer.fail_probes(&helped[..1], 1);
    assert_eq!(observer.probes_within(millis(500)), [].into());
    assert_eq!(observer.probes_within(SECOND), [helped[0]].into());
}

#[test]
fn in_a_mass_failure_reports_are_checked_only_when_they_stop() {
    let mut observer = Observer::with_peers(40);
    let peers = observer.peers.clone();
    observer.wait(SECOND);
    for &peer in &peers[..20] {
        observer.report(peer, &peers[39..], SECOND);
    }
    assert_eq!(observer.probes_within(5 * SECOND).len(), 15);
    observer.wait(11 * SECOND);
    observer.detection().expire_evidence();
    assert_eq!(observer.probes_within(Duration::ZERO).len(), 20);
}

#[test]
fn peer_is_a_gossip_partner_again_once_its_failures_have_expired() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.fail_probes(&[peer], 1);
    assert_ne!(observer.node.partner_chooser().replace_partner_if_suspected(peer), peer);
    observer.wait(11 * SECOND);
    observer.detection().expire_evidence();
    assert_eq!(observer.node.partner_chooser().replace_partner_if_suspected(peer), peer);
}

/// The peer's own messages refute each suspicion, so it stays a partner. Lookups take a round without any response
/// as a sign that the local node is cut off.
#[test]
fn round_with_a_one_way_peer_also_reaches_a_peer_that_responds() {
    let mut observer = Observer::with_peers(2);
    let (deaf_peer, other_peer) = (observer.peers[0], observer.peers[1]);
    let address = observer.node.routes().sendable_address(deaf_peer).unwrap();
    for _ in 0..12 {
        observer.node.address_tracker().on_address_failed(deaf_peer, address);
    }
    observer.node.paths.rtt_estimator.record_sample(other_peer, millis(1), SECOND);
    let mut deaf_peer_rounds = 0;
    for _ in 0..20 {
        observer.wait(millis(750));
        observer.hear_all_except(&[]);
        observer.node.start_scheduled_exchange(observer.now);
        observer.wait(millis(250));
        observer.node.start_backup_round_if_due(observer.now);
        let recipients: Vec<_> = (observer.node.outbox.transmits.drain(..))
            .filter_map(|action| if let Transmit::Datagram { to, .. } = action { Some(to) } else { None })
            .collect();
        assert!(recipients.contains(&observer.node.routes().sendable_address(other_peer).unwrap()));
        deaf_peer_rounds += usize::from(recipients.contains(&address));
    }
    assert!(deaf_peer_rounds > 0, "the link is tested for recovery");
}

#[test]
fn search_for_survivors_grows_while_nobody_answers_and_starts_early_in_a_small_cluster() {
    for (peer_count, suspect_count, sizes) in [(99, 2, [0, 0, 0]), (99, 3, [4, 16, 64]), (20, 2, [8, 18, 18])]
    {
        let mut observer = Observer::with_peers(peer_count);
        let suspects = observer.peers[..suspect_count].to_vec();
        observer.fail_probes(&suspects, 1);
        assert_eq!(observer.search_sizes(), sizes);
    }
}

#[test]
fn silent_helpers_are_asked_again_and_failed_ones_are_replaced() {
    let mut observer = Observer::with_peers(40);
    let peer = observer.peers[0];
    let helpers = observer.rules().indirect_probe_helpers(peer);
    observer.fail_probes(&[peer], 1);
    assert_eq!(observer.help_request_count(), 8);
    observer.detection().record_probe_reporter(helpers[0], peer);
    observer.fail_probes(&helpers[1..3], 1);
    observer.sent();
    observer.fail_probes(&[peer], 1);
    assert_eq!(observer.help_request_count(), 5 + 2);
}

#[test]
fn helpers_are_told_when_the_suspect_is_alive() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.fail_probes(&[peer], 1);
    observer.hear(peer, Duration::ZERO);
    assert_eq!(observer.node.outbox.alive_reports.len(), 4);
}

#[test]
fn helper_answers_from_its_verdict_a_later_contact_or_a_departure() {
    let mut observer = Observer::with_peers(5);
    let peers = observer.peers.clone();
    observer.lose_first_peer();
    observer.sent();
    observer.detection().on_leave(peers[2]);
    for (suspect, reporter_count) in [(peers[0], 1), (peers[1], 0), (peers[2], 1)] {
        let request = observer.evidence(suspect, &peers[4..], SECOND);
        assert!(observer.detection().try_answer_without_probing(peers[4], &request));
        assert!(
            matches!(&observer.sent()[..], [Body::ProbeReport(report)] if report.accusers.len() == reporter_count)
        );
    }
}

#[test]
fn second_search_for_survivors_starts_as_small_as_the_first() {
    let mut observer = Observer::with_peers(99);
    for first_suspect in [0, 3] {
        let suspects = observer.peers[first_suspect..][..3].to_vec();
        observer.fail_probes(&suspects, 1);
        assert_eq!(observer.search_sizes(), [4, 16, 64]);
        observer.hear_all_except(&[]);
        assert_eq!(observer.search_sizes(), [0]);
    }
}
