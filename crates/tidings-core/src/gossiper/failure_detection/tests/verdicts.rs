//! Whose evidence counts, and what holds a verdict back.

use super::*;

#[test]
fn one_node_cannot_convict_while_witnesses_are_running() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.fail_probes(&[peer], 9);
    observer.hear_all_except(&[peer]);
    assert_eq!(observer.judge(peer), Live);
}

#[test]
fn node_with_neighbours_counts_all_reporters_but_itself_only_once() {
    let mut observer = Observer::with_peers(40);
    let peers = observer.peers.clone();
    let address = observer.node.cluster.endpoint(peers[39]).unwrap().address();
    observer.node.paths.address_book.set_neighbours(&[address], observer.now.moment);
    observer.fail_probes(&peers[..1], 8);
    observer.hear_all_except(&peers[..1]);
    observer.report(peers[0], &[observer.node.cluster.local_id(), peers[1], peers[2]], 2 * SECOND);
    assert_eq!(observer.judge(peers[0]), Live);
    observer.report(peers[0], &[peers[3]], 2 * SECOND);
    assert_eq!(observer.judge(peers[0]), Unreachable);
}

#[test]
fn reports_alone_wait_for_a_confirmation_probe_and_need_most_helpers() {
    let mut observer = Observer::with_peers(12);
    let peer = observer.peers[0];
    let helpers: Vec<_> = observer.rules().indirect_probe_helpers(peer);
    observer.wait(millis(2_500));
    observer.hear_all_except(&[peer]);
    observer.report(peer, &helpers[..4], 2 * SECOND);
    assert_eq!(observer.probes_within(Duration::ZERO), [peer].into());
    observer.wait(SECOND);
    assert_eq!(observer.judge(peer), Live, "half of the helpers may be cut off");
    observer.report(peer, &helpers[..5], 2 * SECOND);
    assert_eq!(observer.judge(peer), Unreachable);
}

#[test]
fn failed_probes_from_a_time_of_isolation_do_not_count() {
    let mut observer = Observer::with_peers(5);
    let peers = observer.peers.clone();
    observer.fail_probes(&peers[..1], 12);
    observer.detection().on_any_message();
    assert_eq!(observer.judge(peers[0]), Live);
}

#[test]
fn node_without_probes_gives_up_on_all_peers_once_all_are_silent() {
    let mut observer = Observer::with_peers(3);
    observer.wait(30 * SECOND);
    assert_eq!(observer.judge(observer.peers[0]), Unreachable);
}

#[test]
fn overloaded_node_does_not_give_up_on_peers_that_it_has_not_searched_for() {
    let mut observer = Observer::with_peers(30);
    let peers = observer.peers.clone();
    observer.fail_probes(&peers[..1], 1);
    observer.wait(11 * SECOND);
    observer.node.detector.local_health.record_answer(true);
    for state in [Live, Live, Unreachable] {
        observer.node.detector.local_health.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
        assert_eq!(observer.judge(peers[1]), state);
    }
}

#[test]
fn refused_sends_show_isolation_before_enough_probes_have_failed() {
    let mut observer = Observer::with_peers(5);
    observer.fail_probes(&[observer.peers[0]], 1);
    observer.wait(3 * SECOND);
    assert!(!observer.rules().unresponsive_nodes().is_alone);
    observer.node.detector.recent_contacts.record_send_failure(observer.now.moment);
    assert!(observer.rules().unresponsive_nodes().is_alone);
}

#[test]
fn time_in_a_local_pause_is_not_silence() {
    let mut observer = Observer::with_peers(1);
    observer.wait(60 * SECOND);
    observer.detection().on_resume_after_pause(59 * SECOND, 60 * SECOND);
    observer.wait(10 * SECOND);
    assert_eq!(observer.judge(observer.peers[0]), Live);
    observer.wait(10 * SECOND);
    assert_eq!(observer.judge(observer.peers[0]), Unreachable);
}

#[test]
fn verdicts_wait_for_the_socket_after_a_stall_and_for_two_intervals_after_a_long_pause() {
    let mut observer = Observer::with_peers(5);
    observer.node.detector.local_stalls.on_stall(observer.now.moment);
    let peer = observer.lose_first_peer();
    assert_eq!(observer.judge(peer), Live);
    observer.node.detector.local_stalls.finish_drain();
    observer.detection().on_resume_after_pause(SECOND, 2 * SECOND);
    observer.wait(millis(1_900));
    assert_eq!(observer.judge(peer), Live);
    observer.wait(millis(100));
    observer.detection().on_resume_after_pause(SECOND, millis(1_900));
    assert_eq!(observer.judge(peer), Unreachable);
}

#[test]
fn silence_is_judged_sooner_once_the_cluster_has_shrunk() {
    let mut observer = Observer::with_peers(1);
    let peer = observer.peers[0];
    // A low rate of heartbeats has the same effect on the expected spacing as a large cluster.
    observer.node.config.heartbeats = 1;
    for _ in 0..100 {
        observer.node.detector.update_heartbeat_rate(&observer.node.config);
    }
    observer.wait(19 * SECOND);
    assert_eq!(observer.judge(peer), Live);
    for _ in 0..300 {
        observer.node.detector.count_heartbeats(1);
        observer.node.detector.update_heartbeat_rate(&observer.node.config);
    }
    observer.wait(25 * SECOND);
    assert_eq!(observer.judge(peer), Unreachable);
}

#[test]
fn joining_node_expects_old_heartbeats_until_it_knows_the_size_of_the_cluster() {
    let initial_state = |heartbeat_age, are_many_more_expected| {
        let mut observer = Observer::with_peers(1);
        let peer = observer.peers[0];
        observer.wait(heartbeat_age);
        observer.detection().expect_unknown_nodes(1, are_many_more_expected);
        observer.detection().decide_initial_member_state(peer, false);
        observer.node.member_state(peer).unwrap()
    };
    assert_eq!(initial_state(40 * SECOND, false), Live);
    assert_eq!(initial_state(400 * SECOND, false), Unreachable);
    assert_eq!(initial_state(400 * SECOND, true), Live);
}
