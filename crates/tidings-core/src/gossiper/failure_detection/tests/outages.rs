//! When a peer is dropped from lookups, and what brings it back.

use super::*;

/// Returns an observer that marked its first peer as unreachable `ago`.
fn after_verdict(ago: Duration) -> (Observer, NodeId) {
    let mut observer = Observer::with_peers(5);
    let peer = observer.lose_first_peer();
    assert_eq!(observer.judge(peer), Unreachable);
    observer.broadcast();
    observer.wait(ago);
    (observer, peer)
}

impl Observer {
    fn get_answer(&mut self, peer: NodeId, round_trip: Duration) {
        let sent_at = self.now.moment - round_trip;
        self.detection().on_answer(peer, sent_at);
    }

    fn learn_of_restart(&mut self, peer: NodeId, heartbeat_age: Duration) {
        self.node.cluster.endpoint_mut(peer).unwrap().heartbeat_authored_at = self.now.moment - heartbeat_age;
        self.detection().evaluate_restarted_node(peer, false);
    }
}

#[test]
fn news_causes_a_probe_and_is_passed_on_but_only_the_answer_revives() {
    let (mut observer, peer) = after_verdict(5 * SECOND);
    observer.hear(peer, Duration::ZERO);
    assert_eq!(observer.judge(peer), Unreachable);
    assert_eq!(observer.probes_within(millis(50)), [peer].into());
    assert_eq!(observer.broadcast(), [(peer, false)]);
    observer.get_answer(peer, 6 * SECOND);
    assert_eq!(observer.judge(peer), Unreachable, "that probe was sent before the verdict");
    observer.get_answer(peer, millis(100));
    assert_eq!(observer.judge(peer), Live);
    assert_eq!(observer.broadcast(), [(peer, false)]);
}

#[test]
fn sign_of_life_from_well_after_the_news_revives_without_an_answer() {
    let (mut observer, peer) = after_verdict(5 * SECOND);
    observer.hear(peer, Duration::ZERO);
    observer.wait(millis(20));
    observer.hear(peer, Duration::ZERO);
    assert_eq!(observer.judge(peer), Unreachable, "it may have been in transit for that long");
    observer.wait(SECOND);
    observer.hear(peer, millis(500));
    assert_eq!(observer.judge(peer), Live);
}

#[test]
fn sign_of_life_from_before_the_failures_is_no_news() {
    let (mut observer, peer) = after_verdict(5 * SECOND);
    observer.hear(peer, 10 * SECOND);
    assert_eq!(observer.probes_within(SECOND), [].into());
}

#[test]
fn stalled_peers_that_relay_the_last_heartbeats_do_not_revive_a_node() {
    let (mut observer, peer) = after_verdict(Duration::ZERO);
    for _ in 0..3 {
        observer.hear(peer, Duration::ZERO);
        observer.wait(millis(500));
    }
    assert_eq!(observer.judge(peer), Unreachable);
}

#[test]
fn probes_after_news_are_spread_out_in_a_large_cluster() {
    let mut observer = Observer::with_peers(250);
    let peers = observer.peers[..20].to_vec();
    for &peer in &peers {
        observer.detection().decide_initial_member_state(peer, true);
        observer.wait(millis(1));
        observer.hear(peer, Duration::ZERO);
    }
    let early_count = observer.probes_within(millis(100)).len();
    assert!(early_count < 10, "{early_count}");
    assert_eq!(early_count + observer.probes_within(SECOND).len(), peers.len());
}

#[test]
fn one_recovery_causes_probes_of_other_unreachable_nodes() {
    let (mut observer, peer) = after_verdict(SECOND);
    let other = observer.peers[1];
    observer.detection().decide_initial_member_state(other, true);
    observer.get_answer(peer, millis(1));
    assert_eq!(observer.probes_within(Duration::ZERO), [other].into());
}

#[test]
fn new_incarnation_is_live_at_once_unless_its_heartbeat_is_old() {
    for (heartbeat_age, state) in [(SECOND, Live), (10 * SECOND, Unreachable)] {
        let (mut observer, peer) = after_verdict(20 * SECOND);
        observer.hear_all_except(&[peer]);
        observer.learn_of_restart(peer, heartbeat_age);
        assert_eq!(observer.judge(peer), state);
        observer.get_answer(peer, millis(1));
        observer.lose_first_peer();
        assert_eq!(observer.judge(peer), Unreachable, "a restart does not start flap damping");
    }
}

#[test]
fn silent_incarnation_that_a_peer_has_given_up_on_is_dropped_until_it_answers() {
    for (silence, is_unreachable, is_dropped) in [(10, true, true), (10, false, false), (2, true, false)] {
        let mut observer = Observer::with_peers(4);
        let peer = observer.peers[0];
        observer.wait(silence * SECOND);
        observer.hear_all_except(&[peer]);
        observer.detection().evaluate_restarted_node(peer, is_unreachable);
        assert_eq!(observer.has_dropped(peer), is_dropped);
        assert_eq!(observer.probes_within(millis(1)).contains(&peer), is_dropped);
        observer.get_answer(peer, Duration::ZERO);
        assert!(!observer.has_dropped(peer));
    }
}

#[test]
fn late_state_of_a_new_incarnation_does_not_refute_later_failures() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.wait(SECOND);
    observer.fail_probes(&[peer], 3);
    observer.learn_of_restart(peer, millis(1_500));
    assert!(observer.rules().suspicion(peer).is_some());
}

#[test]
fn flapping_node_stays_live_but_is_dropped_until_it_proves_that_it_runs() {
    let (mut observer, peer) = after_verdict(SECOND);
    // The third failure comes more than a minute after the first recovery.
    for _ in 0..3 {
        observer.get_answer(peer, millis(1));
        assert!(!observer.has_dropped(peer));
        observer.wait(30 * SECOND);
        observer.hear_all_except(&[]);
        observer.lose_first_peer();
        assert_eq!((observer.judge(peer), observer.has_dropped(peer)), (Live, true));
        observer.hear(peer, Duration::ZERO);
        assert!(observer.has_dropped(peer));
        observer.wait(SECOND);
    }
}

#[test]
fn own_failed_probes_drop_a_node_only_after_the_patience() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.wait(3 * SECOND);
    observer.hear_all_except(&[peer]);
    observer.fail_probes(&[peer], 6);
    observer.hear_all_except(&[peer]);
    assert!(!observer.has_dropped(peer));
    observer.wait(millis(1_300));
    assert_eq!((observer.has_dropped(peer), observer.judge(peer)), (true, Live));
}

#[test]
fn peers_that_failed_during_isolation_are_probed_before_they_return() {
    let mut observer = Observer::with_peers(40);
    let peers = observer.peers.clone();
    observer.fail_probes(&peers[..10], 1);
    observer.wait(3 * SECOND);
    observer.detection().evaluate_due_nodes();
    observer.probes_within(10 * SECOND);
    observer.hear(peers[20], Duration::ZERO);
    assert!(observer.has_dropped(peers[0]) && !observer.has_dropped(peers[30]));
    assert_eq!(observer.probes_within(Duration::ZERO), peers[..10].iter().copied().collect());
}

#[test]
fn dropped_node_is_probed_again_if_news_overtakes_a_lost_probe() {
    let (mut observer, peer) = after_verdict(SECOND);
    observer.get_answer(peer, millis(1));
    observer.lose_first_peer();
    let sent_at = observer.now.moment;
    observer.wait(millis(10));
    observer.hear(peer, Duration::ZERO);
    observer.probes_within(10 * SECOND);
    observer.detection().record_failed_probe(peer, sent_at);
    assert_eq!(observer.probes_within(Duration::ZERO), [peer].into());
}

#[test]
fn incarnation_that_was_introduced_as_unreachable_is_not_flap_damped() {
    let (mut observer, peer) = after_verdict(5 * SECOND);
    observer.detection().evaluate_restarted_node(peer, true);
    observer.wait(millis(17));
    observer.get_answer(peer, millis(2));
    assert_eq!(observer.judge(peer), Live);
    observer.wait(SECOND);
    observer.lose_first_peer();
    assert_eq!(observer.judge(peer), Unreachable);
}

#[test]
fn few_failures_drop_a_node_after_four_silent_intervals_if_a_small_cluster_confirms_them() {
    for (peer_count, is_reported, is_dropped) in [(8, true, true), (8, false, false), (9, true, false)] {
        let mut observer = Observer::with_peers(peer_count);
        let peers = observer.peers.clone();
        observer.fail_probes(&peers[..1], 1);
        for _ in 0..2 {
            observer.wait(millis(1_750));
            observer.hear_all_except(&peers[..1]);
        }
        if is_reported {
            observer.report(peers[0], &peers[1..2], 2 * SECOND);
        }
        assert!(!observer.has_dropped(peers[0]));
        observer.wait(millis(200));
        assert_eq!((observer.has_dropped(peers[0]), observer.judge(peers[0])), (is_dropped, Live));
    }
}
