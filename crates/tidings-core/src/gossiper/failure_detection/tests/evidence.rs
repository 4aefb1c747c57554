//! How reports of failed probes, and their refutations, are spread.

use super::*;
use crate::gossiper::api::simulator_hooks::SimulatorHooks;

#[test]
fn evidence_is_broadcast_when_it_is_strong_and_again_when_it_is_conclusive() {
    let mut observer = Observer::with_peers(1);
    let peer = observer.peers[0];
    for (failure_count, is_broadcast) in [(3, false), (1, true), (2, false), (2, true)] {
        observer.fail_probes(&[peer], failure_count);
        assert_eq!(observer.broadcast(), Vec::from_iter(is_broadcast.then_some((peer, true))));
    }
}

#[test]
fn gossip_carries_two_strong_reports_and_more_in_a_mass_failure() {
    for (suspect_count, report_count) in [(5, 2), (20, 20)] {
        let mut observer = Observer::with_peers(30);
        let suspects = observer.peers[..suspect_count].to_vec();
        observer.fail_probes(&suspects, 4);
        assert_eq!(observer.detection().evidence_to_piggyback().len(), report_count);
    }
}

#[test]
fn later_contact_refutes_a_report_by_broadcast_and_in_gossip() {
    let mut observer = Observer::with_peers(40);
    let peers = observer.peers.clone();
    observer.report(peers[0], &peers[1..3], SECOND);
    assert_eq!(observer.broadcast(), [(peers[0], false)]);
    assert_eq!(observer.probes_within(5 * SECOND), [].into());
    for _ in 0..3 {
        let piggyback = observer.node.liveness_piggyback(observer.now, None);
        assert_eq!((piggyback.heartbeats[0].id, piggyback.evidence[0].heartbeat.id), (peers[0], peers[0]));
    }
}

#[test]
fn node_refutes_a_report_about_itself() {
    let mut observer = Observer::with_peers(5);
    let own_id = observer.node.cluster.local_id();
    observer.report(own_id, &[observer.peers[0]], SECOND);
    assert_eq!(observer.broadcast(), [(own_id, false)]);
}

#[test]
fn contact_does_not_refute_the_later_part_of_long_failures() {
    let mut observer = Observer::with_peers(5);
    let peers = observer.peers.clone();
    observer.wait(2 * SECOND);
    observer.report(peers[0], &peers[1..3], 3 * SECOND);
    assert!(observer.rules().suspicion(peers[0]).is_some());
}

#[test]
fn old_contact_that_contradicts_a_report_causes_a_probe() {
    let mut observer = Observer::with_peers(5);
    let peers = observer.peers.clone();
    observer.wait(5 * SECOND);
    let evidence = Evidence { until: 6 * SECOND, ..observer.evidence(peers[0], &peers[1..3], 6 * SECOND) };
    observer.detection().merge_evidence(&evidence);
    assert_eq!(observer.probes_within(Duration::ZERO), [peers[0]].into());
}

#[test]
fn report_of_an_answer_is_not_believed_long_after_the_last_heartbeat() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.peers[0];
    observer.wait(2 * SECOND);
    observer.fail_probes(&[peer], 1);
    let answered_at = observer.now.moment;
    observer.detection().on_alive_report(peer, answered_at);
    assert!(observer.rules().suspicion(peer).is_some());
}

#[test]
fn peer_that_missed_a_verdict_gets_a_report_even_after_the_evidence_has_expired() {
    let mut observer = Observer::with_peers(5);
    let peer = observer.lose_first_peer();
    for _ in 0..2 {
        let reports = observer.rules().evidence_missed_by_peer(&[]);
        assert!(
            matches!(&reports[..], [report] if report.heartbeat.id == peer && !report.accusers.is_empty())
        );
        observer.wait(11 * SECOND);
        observer.detection().expire_evidence();
    }
}

/// A node that has just started, or whose link is lossy, gives little weight to each failed probe.
#[test]
fn peer_that_missed_a_verdict_probes_even_if_the_report_seems_weak() {
    let mut observer = Observer::with_peers(5);
    let peers = observer.peers.clone();
    observer.node.detector.probe_loss.record_failures(500);
    for (age, is_probed) in [(SECOND, false), (2 * SECOND, true)] {
        observer.wait(SECOND);
        let accusers = vec![(peers[1], 2)];
        let evidence = Evidence { until: age, accusers, ..observer.evidence(peers[0], &[], age) };
        observer.detection().merge_evidence(&evidence);
        assert_eq!(observer.probes_within(5 * SECOND).contains(&peers[0]), is_probed);
    }
}

#[test]
fn refutation_counts_while_the_state_of_a_restarted_node_is_on_its_way() {
    let [mut witness, mut observer] = [(); 2].map(|()| Observer::with_peers(5));
    let peers = observer.peers.clone();
    observer.wait(10 * SECOND);
    observer.fail_probes(&peers[..1], 3);

    witness.wait(11 * SECOND);
    let mut restarted = witness.node.heartbeat_state(peers[0]).unwrap();
    restarted.generation.0 += 1;
    let now = witness.now.moment;
    witness.detection().on_heartbeat(peers[0], restarted, now);
    witness.report(peers[0], &peers[1..3], SECOND);
    let refutations = witness.detection().poll_evidence_broadcast();

    assert!(observer.rules().suspicion(peers[0]).is_some());
    observer.node.merge_failure_evidence(observer.now, peers[1], &refutations);
    assert!(observer.rules().suspicion(peers[0]).is_none());
}
