//! Regression tests for protocol bugs that `tidings sim fuzz` found.
//!
//! Each file in `regressions/` is the smallest scenario that violated one of the protocol's invariants before
//! the bug was fixed. The file also describes what went wrong.

use tidings_sim::scenario::Scenario;

use crate::offset_seed;
use crate::sample::{Sample, sampled_test};

fn assert_no_violation(scenario_toml: &str) {
    let scenario = Scenario::parse(scenario_toml).expect("a scenario that was written by a program");
    let outcome = scenario.run_unmeasured();
    assert_eq!(outcome.violation, None, "{}", scenario.name);
}

/// A leaving node asks only four peers at a time, so in about 8 % of the runs, one of the 48 runs out of time before a
/// staying node confirms its departure. The limits are about three standard deviations above that rate.
fn leave_is_confirmed_when_almost_all_nodes_leave(sample: Sample) {
    let text = include_str!("regressions/leave-is-confirmed-when-almost-all-nodes-leave.toml");
    let mut scenario = Scenario::parse(text).unwrap();
    let (run_count, max_unconfirmed) = sample.pick((10, 3), (100, 16));
    let mut unconfirmed_count = 0;
    for seed in 0..run_count {
        scenario.seed = offset_seed(seed);
        if let Some(violation) = scenario.run_unmeasured().violation {
            assert!(
                violation.description.contains("departed without a confirmation"),
                "seed {seed}: {violation:?}"
            );
            unconfirmed_count += 1;
        }
    }
    assert!(unconfirmed_count <= max_unconfirmed, "{unconfirmed_count} of {run_count}");
}
sampled_test!(leave_is_confirmed_when_almost_all_nodes_leave);

macro_rules! regression_tests {
    ($($(#[$attribute:meta])* $name:ident: $file:literal;)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            assert_no_violation(include_str!(concat!("regressions/", $file, ".toml")));
        }
    )*};
}

regression_tests! {
    founder_outlasts_a_peer_that_only_sent_a_syn: "founder-outlasts-a-peer-that-only-sent-a-syn";
    checker_allows_for_each_handshake_of_a_watch: "checker-allows-for-each-handshake-of-a-watch";
    checker_waits_for_a_collection_to_cross_a_line: "checker-waits-for-a-collection-to-cross-a-line";
    starved_sleepers_do_not_prolong_an_overload: "starved-sleepers-do-not-prolong-an-overload";
    checker_allows_a_publisher_to_push_a_write_at_once: "checker-allows-a-publisher-to-push-a-write-at-once";
    slow_node_detects_a_crash_despite_late_datagrams: "slow-node-detects-a-crash-despite-late-datagrams";
    new_nodes_that_know_only_each_other_have_not_joined: "new-nodes-that-know-only-each-other-have-not-joined";
    node_joins_only_after_fetching_the_state: "node-joins-only-after-fetching-the-state";
    long_value_crosses_a_low_mtu_path: "long-value-crosses-a-low-mtu-path";
    reset_completes_on_a_slow_link: "reset-completes-on-a-slow-link";
    rejection_of_an_oversized_owner_is_reported: "rejection-of-an-oversized-owner-is-reported";
    evidence_against_a_crashed_node_stops_spreading: "evidence-against-a-crashed-node-stops-spreading";
    star_leaf_falls_back_when_its_only_neighbour_refuses: "star-leaf-falls-back-when-its-only-neighbour-refuses";
    implausible_generation_is_refused_in_push_mode: "implausible-generation-is-refused-in-push-mode";
    superseded_process_learns_of_its_successor_in_push_mode: "superseded-process-learns-of-its-successor-in-push-mode";
    seed_with_an_implausible_generation_joins: "seed-with-an-implausible-generation-joins";
    silence_check_follows_a_shorter_heartbeat_spacing: "silence-check-follows-a-shorter-heartbeat-spacing";
    first_long_heartbeat_gap_in_a_push_star_convicts_no_node: "first-long-heartbeat-gap-in-a-push-star-convicts-no-node";
    name_conflict_with_an_implausible_generation_is_resolved: "name-conflict-with-an-implausible-generation-is-resolved";
    large_state_offered_in_an_ack2_is_fetched: "large-state-offered-in-an-ack2-is-fetched";
    name_conflict_noticed_by_one_side_is_resolved: "name-conflict-noticed-by-one-side-is-resolved";
    recent_changes_drain_when_peers_disagree_about_a_forgotten_node: "recent-changes-drain-when-peers-disagree-about-a-forgotten-node";
    queued_messages_do_not_revive_a_removed_node: "queued-messages-do-not-revive-a-removed-node";
    last_node_to_convict_stops_accusing: "last-node-to-convict-stops-accusing";
    death_certificates_reach_the_last_node_that_sees_it_live: "death-certificates-reach-the-last-node-that-sees-it-live";
    fetch_backoff_ends_when_a_node_returns: "fetch-backoff-ends-when-a-node-returns";
    resumed_node_does_not_reintroduce_a_removed_node: "resumed-node-does-not-reintroduce-a-removed-node";
    isolated_reporters_do_not_convict_a_healthy_node: "isolated-reporters-do-not-convict-a-healthy-node";
    ended_later_incarnation_does_not_revive_a_node: "ended-later-incarnation-does-not-revive-a-node";
    state_arriving_by_datagram_does_not_fail_its_stream_fetch: "state-arriving-by-datagram-does-not-fail-its-stream-fetch";
    name_conflict_winner_is_contacted_at_its_own_address: "name-conflict-winner-is-contacted-at-its-own-address";
    evidence_expires_on_high_latency_links: "evidence-expires-on-high-latency-links";
    resumed_nodes_do_not_revive_a_dead_node_from_an_old_heartbeat: "resumed-nodes-do-not-revive-a-dead-node-from-an-old-heartbeat";
    old_heartbeat_does_not_get_a_newly_met_node_convicted: "old-heartbeat-does-not-get-a-newly-met-node-convicted";
    rarely_contacted_star_leaf_converges_in_push_mode: "rarely-contacted-star-leaf-converges-in-push-mode";
    helpers_with_failing_links_do_not_cause_a_false_verdict: "helpers-with-failing-links-do-not-cause-a-false-verdict";
    reused_topic_slots_count_against_the_topic_budget: "reused-topic-slots-count-against-the-topic-budget";
    checker_allows_a_delete_in_a_refused_incarnation: "checker-allows-a-delete-in-a-refused-incarnation";
    gap_is_reported_when_a_publisher_returns_without_state: "gap-is-reported-when-a-publisher-returns-without-state";
    gap_is_reported_after_two_missed_incarnations: "gap-is-reported-after-two-missed-incarnations";
    no_gap_before_a_restarted_publishers_state_arrives: "no-gap-before-a-restarted-publishers-state-arrives";
    checker_allows_leaves_during_a_partition: "checker-allows-leaves-during-a-partition";
    publisher_paused_while_leaving_still_announces_it: "publisher-paused-while-leaving-still-announces-it";
    no_gap_when_a_return_and_leave_arrive_in_parts: "no-gap-when-a-return-and-leave-arrive-in-parts";
    failing_disk_does_not_queue_repeated_tombstone_collections: "failing-disk-does-not-queue-repeated-tombstone-collections";
    incarnation_without_state_for_twelve_rounds_is_a_gap: "incarnation-without-state-for-twelve-rounds-is-a-gap";
    confirmation_does_not_cover_a_leave_learned_later: "confirmation-does-not-cover-a-leave-learned-later";
    survivors_converge_in_push_mode_when_most_nodes_are_down: "survivors-converge-in-push-mode-when-most-nodes-are-down";
    node_that_started_alone_does_not_convict_new_peers: "node-that-started-alone-does-not-convict-new-peers";
    expired_publications_do_not_crowd_out_other_updates: "expired-publications-do-not-crowd-out-other-updates";
    leave_delayed_by_a_slow_disk_is_not_counted_as_running: "leave-delayed-by-a-slow-disk-is-not-counted-as-running";
    local_subscriber_gets_messages_after_a_clock_rollback: "local-subscriber-gets-messages-after-a-clock-rollback";
    subscriber_does_not_wait_for_an_abandoned_generation: "subscriber-does-not-wait-for-an-abandoned-generation";
    reused_generation_loses_no_publication: "reused-generation-loses-no-publication";
    later_isolation_does_not_delay_a_verdict: "later-isolation-does-not-delay-a-verdict";
    last_node_in_push_mode_detects_all_crashes: "last-node-in-push-mode-detects-all-crashes";
    checker_allows_a_round_and_a_new_incarnation_in_one_call: "checker-allows-a-round-and-a-new-incarnation-in-one-call";
    no_gap_when_the_first_part_omits_how_an_incarnation_ended: "no-gap-when-the-first-part-omits-how-an-incarnation-ended";
    running_node_rejected_as_long_gone_is_requested_again: "running-node-rejected-as-long-gone-is-requested-again";
    messages_after_a_lost_disk_and_clock_rollback_are_delivered: "messages-after-a-lost-disk-and-clock-rollback-are-delivered";
    no_gap_when_a_publisher_leaves_twice_during_a_partition: "no-gap-when-a-publisher-leaves-twice-during-a-partition";
    late_update_about_an_ended_incarnation_does_not_revive_it: "late-update-about-an-ended-incarnation-does-not-revive-it";
    delayed_stream_request_does_not_revive_a_crashed_node: "delayed-stream-request-does-not-revive-a-crashed-node";
    gap_is_reported_after_the_clock_went_back: "gap-is-reported-after-the-clock-went-back";
    leave_with_a_lower_generation_is_not_falsely_confirmed: "leave-with-a-lower-generation-is-not-falsely-confirmed";
    leaving_node_hands_its_whole_backlog_to_one_peer: "leaving-node-hands-its-whole-backlog-to-one-peer";
    checker_allows_a_delete_and_collection_in_one_call: "checker-allows-a-delete-and-collection-in-one-call";
    checker_allows_a_watch_handshake_at_the_end: "checker-allows-a-watch-handshake-at-the-end";
    checker_allows_a_delete_to_wait_behind_a_requested_write: "checker-allows-a-delete-to-wait-behind-a-requested-write";
    checker_allows_joining_without_an_oversized_unreachable_owner: "checker-allows-joining-without-an-oversized-unreachable-owner";
    hub_of_a_star_keeps_its_watch_connections: "hub-of-a-star-keeps-its-watch-connections";
    checker_waits_for_a_stream_to_a_lost_machine: "checker-waits-for-a-stream-to-a-lost-machine";
    reported_verdict_has_full_weight_after_heavy_loss: "reported-verdict-has-full-weight-after-heavy-loss";
    successive_processes_refute_with_different_generations: "successive-processes-refute-with-different-generations";
    checker_waits_for_a_stalled_watch_connection: "checker-waits-for-a-stalled-watch-connection";
    helpers_are_asked_again_after_heavy_loss: "helpers-are-asked-again-after-heavy-loss";
    helpers_confirm_the_crash_of_a_forgotten_node: "helpers-confirm-the-crash-of-a-forgotten-node";
    checker_allows_flap_damping_after_the_reporter_is_forgotten: "checker-allows-flap-damping-after-the-reporter-is-forgotten";
    truncated_leave_list_is_not_confirmed_in_full: "truncated-leave-list-is-not-confirmed-in-full";
    new_node_does_not_report_crashed_nodes_as_live: "new-node-does-not-report-crashed-nodes-as-live";
    node_at_a_reused_address_reports_failed_probes: "node-at-a-reused-address-reports-failed-probes";
    survivors_do_not_wait_for_crashed_witnesses: "survivors-do-not-wait-for-crashed-witnesses";
    crash_during_a_pause_is_detected: "crash-during-a-pause-is-detected";
    name_conflict_between_processes_in_the_same_round_is_resolved: "name-conflict-between-processes-in-the-same-round-is-resolved";
    stalled_stream_that_the_peer_closes_first_falls_back_to_pieces: "stalled-stream-that-the-peer-closes-first-falls-back-to-pieces";
    challenger_has_time_to_find_the_path_mtu: "challenger-has-time-to-find-the-path-mtu";
    growing_backlog_crosses_a_low_mtu_path: "growing-backlog-crosses-a-low-mtu-path";
    helpers_confirm_a_departure_that_the_requester_missed: "helpers-confirm-a-departure-that-the-requester-missed";
    helpers_confirm_the_crash_of_an_earlier_incarnation: "helpers-confirm-the-crash-of-an-earlier-incarnation";
    state_is_not_fetched_from_an_earlier_namesake: "state-is-not-fetched-from-an-earlier-namesake";
    checker_waits_for_late_tombstone_collection: "checker-waits-for-late-tombstone-collection";
    checker_allows_for_gossip_on_a_shared_uplink: "checker-allows-for-gossip-on-a-shared-uplink";
    join_does_not_wait_for_a_slow_owners_backlog: "join-does-not-wait-for-a-slow-owners-backlog";
    busy_owners_do_not_hide_a_small_path_mtu: "busy-owners-do-not-hide-a-small-path-mtu";
    often_relayed_heartbeat_is_no_proof: "often-relayed-heartbeat-is-no-proof";
    #[ignore = "needs a large cluster"]
    stress_overload_of_a_large_cluster_ends_with_its_cause: "overload-of-a-large-cluster-ends-with-its-cause";
    restart_of_a_rejected_owner_is_noticed: "restart-of-a-rejected-owner-is-noticed";
    restarted_helper_is_asked_again: "restarted-helper-is-asked-again";
    new_node_detects_a_crash_at_a_short_interval: "new-node-detects-a-crash-at-a-short-interval";
    verdict_does_not_wait_for_an_overloaded_witness: "verdict-does-not-wait-for-an-overloaded-witness";
    challenger_is_timed_after_its_pieces_fit: "challenger-is-timed-after-its-pieces-fit";
    joiner_gives_distant_peers_a_fair_trial: "joiner-gives-distant-peers-a-fair-trial";
    verdict_does_not_wait_for_a_witness_that_rejects_the_suspect: "verdict-does-not-wait-for-a-witness-that-rejects-the-suspect";
    superseded_process_hears_of_a_large_successor: "superseded-process-hears-of-a-large-successor";
    paused_node_hears_nothing_from_its_disk: "paused-node-hears-nothing-from-its-disk";
    checker_waits_for_shared_keys_after_an_overload: "checker-waits-for-shared-keys-after-an-overload";
}

/// The first seed ended while an owner's collection was in flight. In the second, a node learned of the first holder in
/// the message that confirmed its departure.
#[test]
fn seeds_with_shared_keys_keep_the_promises() {
    for seed in [10_100_117, 10_101_723] {
        assert_eq!(tidings_sim::internal::generate_scenario(seed).run_unmeasured().violation, None, "{seed}");
    }
}
