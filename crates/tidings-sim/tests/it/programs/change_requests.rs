//! Change requests, with which one node (the requester) asks another (the owner) to write one of the owner's
//! keys.
//!
//! A request is applied at most once and gets a response, despite lost datagrams and restarts of either node.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    Config, EventKind, Key, Lifetime, Request, RequestError, RequestId, RequestOutcome, RequestPolicy,
    Revision, UnansweredReason, Value,
};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::{MINUTE, SECOND, config, durable_config, start_cluster, value_text};

fn with_change_requests_allowed(config: Config) -> Config {
    Config { requests: RequestPolicy::Keys(vec!["config/*".to_owned()]), ..config }
}

fn build_change_request(key: &str, value: Option<&str>, expected_revision: Option<Revision>) -> Request {
    Request { expected: expected_revision, ..Request::new(Key::new(key).unwrap(), value.map(Value::from)) }
}

/// Asks `owner` to set `config/color` to `value`, with a timeout of one minute.
fn request_color_change(
    sim: &mut Simulation,
    requester: NodeIndex,
    owner: NodeIndex,
    value: &str,
) -> RequestId {
    sim.request(requester, owner, build_change_request("config/color", Some(value), None), MINUTE)
        .expect("it asks")
}

/// Returns a cluster of three nodes that accept change requests (requests to write one of their keys), with
/// the invariant checker enabled. The tests use the nodes as requester, relay and owner, in that order.
fn three_node_cluster(seed: u64, config: Config) -> (Simulation, [NodeIndex; 3]) {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 3, &with_change_requests_allowed(config));
    (sim, [nodes[0], nodes[1], nodes[2]])
}

fn run_until_answered(sim: &mut Simulation, requester: NodeIndex, answer_count: usize) -> Duration {
    let elapsed = sim.run_until(2 * MINUTE, |sim| sim.answers(requester).len() == answer_count);
    elapsed.unwrap_or_else(|| panic!("no answer: {:?} {:?}", sim.answers(requester), sim.first_violation()))
}

/// Returns the outcome of the most recently answered request of `requester`.
fn last_request_outcome(sim: &Simulation, requester: NodeIndex) -> &Result<RequestOutcome, UnansweredReason> {
    &sim.answers(requester).last().expect("an answer").1
}

fn is_last_request_applied(sim: &Simulation, requester: NodeIndex) -> bool {
    matches!(last_request_outcome(sim, requester), Ok(RequestOutcome::Applied(_)))
}

/// Returns how many events `viewer` emitted that set `owner`'s `config/color` to `color`.
fn count_color_set_events(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex, color: &str) -> usize {
    let sets_color = |kind: &EventKind| {
        let EventKind::Set { key, value, .. } = kind else { return false };
        key.as_str() == "config/color" && value.as_str() == Some(color)
    };
    let owner_events = sim.events(viewer).iter().filter(|(_, event)| event.node == *sim.name(owner));
    owner_events.filter(|(_, event)| sets_color(&event.kind)).count()
}

/// Returns how many of `node`'s own keys start with `prefix`, not counting tombstones.
fn count_keys_with_prefix(sim: &Simulation, node: NodeIndex, prefix: &str) -> usize {
    let own_replica = sim.core(node).replica(sim.name(node).id()).expect("a node has its own replica");
    own_replica
        .entries()
        .filter(|(key, entry)| key.as_str().starts_with(prefix) && entry.value.is_some())
        .count()
}

/// Runs for twenty seconds, then asserts that no invariant was violated, `requester` has no pending request,
/// and the cluster has converged.
fn assert_cluster_settles(sim: &mut Simulation, requester: NodeIndex) {
    sim.run(20 * SECOND);
    assert_eq!(sim.first_violation(), None);
    assert_eq!(count_keys_with_prefix(sim, requester, "tidings/req/"), 0);
    assert!(sim.has_converged());
}

#[test]
fn reachable_owner_responds_within_a_few_round_trips() {
    let (mut sim, [requester, relay, owner]) = three_node_cluster(1, config());
    request_color_change(&mut sim, requester, owner, "green");
    let elapsed = run_until_answered(&mut sim, requester, 1);
    assert!(elapsed < SECOND / 10, "{elapsed:?}");
    let Ok(RequestOutcome::Applied((generation, version))) = last_request_outcome(&sim, requester).clone()
    else {
        panic!()
    };
    let versioned = sim.value(owner, owner, "config/color").unwrap();
    assert_eq!((sim.core(owner).generation(), versioned.version), (generation, version));
    assert_eq!(
        value_text(&sim, requester, owner, "config/color").as_deref(),
        Some("green"),
        "the value arrives with the response"
    );
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(value_text(&sim, relay, owner, "config/color").as_deref(), Some("green"));
}

#[test]
fn request_and_response_are_relayed_by_a_third_node() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(2, config());
    sim.network.partition(&[requester], &[owner]);
    request_color_change(&mut sim, requester, owner, "green");
    let elapsed = run_until_answered(&mut sim, requester, 1);
    assert!(is_last_request_applied(&sim, requester) && elapsed < 5 * SECOND, "{elapsed:?}");
    sim.network.heal();
    assert_cluster_settles(&mut sim, requester);
}

#[test]
fn request_is_relayed_by_a_shared_neighbour() {
    let mut sim = Simulation::new(3);
    sim.enable_checker();
    let nodes: Vec<_> = (0..3)
        .map(|index| sim.start(&format!("node-{index}"), with_change_requests_allowed(config()), &[]))
        .collect();
    for (index, neighbours) in [(0, vec![nodes[1]]), (1, vec![nodes[0], nodes[2]]), (2, vec![nodes[1]])] {
        sim.set_neighbours(nodes[index], &neighbours);
    }
    sim.run_until(MINUTE, |sim| sim.has_converged()).expect("all nodes see each other as live");
    request_color_change(&mut sim, nodes[0], nodes[2], "green");
    run_until_answered(&mut sim, nodes[0], 1);
    assert!(is_last_request_applied(&sim, nodes[0]));
    assert_cluster_settles(&mut sim, nodes[0]);
}

/// With 25 % of datagrams lost and 25 % duplicated, each of two hundred requests is applied exactly once.
#[test]
fn each_request_is_applied_once_despite_loss_and_duplication() {
    let (mut sim, [requester, relay, owner]) = three_node_cluster(4, config());
    sim.network.loss = PerMille(250);
    sim.network.duplicates = PerMille(250);
    for turn in 0..200 {
        let sender = if turn % 2 == 0 { requester } else { relay };
        request_color_change(&mut sim, sender, owner, &format!("{turn}"));
        sim.run(SECOND / 5);
    }
    run_until_answered(&mut sim, requester, 100);
    run_until_answered(&mut sim, relay, 100);
    for sender in [requester, relay] {
        assert!(
            sim.answers(sender).iter().all(|(_, answer)| matches!(answer, Ok(RequestOutcome::Applied(_))))
        );
    }
    for turn in 0..200 {
        assert_eq!(count_color_set_events(&sim, owner, owner, &format!("{turn}")), 1, "{turn}");
    }
    sim.network.loss = PerMille(0);
    assert_cluster_settles(&mut sim, requester);
}

/// The requester crashes soon after making a request, and restarts with its disk. The request is applied
/// exactly once if it was saved before the crash, and never otherwise.
#[test]
fn request_is_not_repeated_when_the_requester_restarts() {
    for (seed, crash_after_micros) in
        [0, 1_000, 3_000, 6_000, 20_000, 40_000, 200_000].into_iter().enumerate()
    {
        let (mut sim, [requester, _, owner]) = three_node_cluster(50 + seed as u64, durable_config());
        request_color_change(&mut sim, requester, owner, "green");
        sim.run(Duration::from_micros(crash_after_micros));
        sim.crash(requester);
        sim.run(10 * SECOND);
        // A request that was already applied must not overwrite this value after the restart.
        sim.set(owner, "config/color", "black");
        sim.run(SECOND);
        sim.restart(requester, DiskAfterCrash::Kept);
        sim.run(30 * SECOND);
        assert_cluster_settles(&mut sim, requester);
        let was_saved = crash_after_micros > 2_000;
        let applied_count = count_color_set_events(&sim, owner, owner, "green");
        assert_eq!(applied_count, usize::from(was_saved), "a crash after {crash_after_micros} us");
    }
}

/// The owner crashes between a change request and its response, and restarts with its disk. The test tries a
/// crash at every millisecond. The request is not applied a second time, even after the owner overwrites the
/// same key itself.
#[test]
fn change_request_is_applied_once_despite_owner_restarts() {
    for step in 0..40_u32 {
        let (mut sim, [requester, relay, owner]) =
            three_node_cluster(100 + u64::from(step), durable_config());
        request_color_change(&mut sim, requester, owner, "green");
        sim.run(step * Duration::from_millis(1));
        sim.crash(owner);
        sim.run(SECOND);
        sim.restart(owner, DiskAfterCrash::Kept);
        run_until_answered(&mut sim, requester, 1);
        assert!(is_last_request_applied(&sim, requester), "step {step}: {:?}", sim.answers(requester));
        sim.run(5 * SECOND);
        sim.set(owner, "config/color", "black");
        sim.run(SECOND);
        sim.crash(owner);
        sim.restart(owner, DiskAfterCrash::Kept);
        sim.run_until(MINUTE, |sim| {
            value_text(sim, relay, owner, "config/color").as_deref() == Some("black")
        })
        .unwrap();
        assert_cluster_settles(&mut sim, requester);
        assert_eq!(value_text(&sim, owner, owner, "config/color").as_deref(), Some("black"));
        assert_eq!(count_color_set_events(&sim, relay, owner, "green"), 1, "step {step}");
    }
}

/// Without a disk, an owner remembers nothing of its earlier incarnation. A request that is still pending is
/// applied again, but only once in the new incarnation.
#[test]
fn diskless_owner_applies_a_change_request_once_per_incarnation() {
    for step in 0..20_u32 {
        let (mut sim, [requester, _, owner]) = three_node_cluster(200 + u64::from(step), config());
        request_color_change(&mut sim, requester, owner, "green");
        sim.run(step * Duration::from_millis(5));
        sim.crash(owner);
        sim.run(SECOND);
        sim.restart(owner, DiskAfterCrash::Lost);
        run_until_answered(&mut sim, requester, 1);
        sim.run(10 * SECOND);
        sim.set(owner, "config/color", "black");
        assert_cluster_settles(&mut sim, requester);
        assert_eq!(value_text(&sim, owner, owner, "config/color").as_deref(), Some("black"), "step {step}");
    }
}

/// When a node without a disk restarts, its old change requests end, and the owner treats its later requests
/// as new. This holds even if the requester's clock went back by an hour, which gives its old requests a
/// higher generation than its new ones.
#[test]
fn requests_of_a_new_incarnation_are_not_treated_as_duplicates() {
    for skew_millis in [0, -3_600_000] {
        let (mut sim, [requester, _, owner]) = three_node_cluster(300, config());
        for value in ["red", "green"] {
            request_color_change(&mut sim, requester, owner, value);
        }
        run_until_answered(&mut sim, requester, 2);
        sim.crash(requester);
        sim.run(5 * SECOND);
        sim.set_clock_skew(requester, skew_millis);
        sim.restart(requester, DiskAfterCrash::Lost);
        sim.run(20 * SECOND);
        request_color_change(&mut sim, requester, owner, "blue");
        run_until_answered(&mut sim, requester, 3);
        assert!(is_last_request_applied(&sim, requester), "{:?}", sim.answers(requester));
        assert_cluster_settles(&mut sim, requester);
        assert_eq!(value_text(&sim, requester, owner, "config/color").as_deref(), Some("blue"));
    }
}

#[test]
fn compare_and_set_conflict_returns_the_current_revision() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(5, config());
    let request_if_revision = |sim: &mut Simulation, value, expected| {
        let answer_count = sim.answers(requester).len() + 1;
        sim.request(requester, owner, build_change_request("config/color", value, expected), MINUTE).unwrap();
        run_until_answered(sim, requester, answer_count);
        last_request_outcome(sim, requester).clone().expect("an outcome")
    };
    let generation = sim.core(owner).generation();
    let unwritten_revision = (generation, sim.core(owner).own_version());
    assert_eq!(
        request_if_revision(&mut sim, Some("red"), Some(unwritten_revision)),
        RequestOutcome::Conflict(None)
    );
    let RequestOutcome::Applied(first_revision) = request_if_revision(&mut sim, Some("red"), None) else {
        panic!("the request is applied")
    };
    let RequestOutcome::Applied(second_revision) =
        request_if_revision(&mut sim, Some("green"), Some(first_revision))
    else {
        panic!("the expected revision matches")
    };
    assert_eq!(
        request_if_revision(&mut sim, None, Some(first_revision)),
        RequestOutcome::Conflict(Some(second_revision))
    );
    assert!(matches!(request_if_revision(&mut sim, None, Some(second_revision)), RequestOutcome::Applied(_)));
    assert_eq!(sim.value(owner, owner, "config/color"), None);
    assert_cluster_settles(&mut sim, requester);
}

#[test]
fn refused_change_request_reports_the_reason() {
    let (mut sim, [requester, _, owner]) =
        three_node_cluster(6, Config { max_value: 100, max_keys: 4, ..config() });
    let refusal_reason = |sim: &mut Simulation, key: &str, value: Option<&str>| {
        let answer_count = sim.answers(requester).len() + 1;
        sim.request(requester, owner, build_change_request(key, value, None), MINUTE).unwrap();
        run_until_answered(sim, requester, answer_count);
        match last_request_outcome(sim, requester) {
            Ok(RequestOutcome::Refused(reason)) => reason.clone(),
            Ok(RequestOutcome::NotAllowed) => "not allowed".to_owned(),
            Ok(RequestOutcome::Absent) => "absent".to_owned(),
            other => panic!("{key}: {other:?}"),
        }
    };
    assert_eq!(refusal_reason(&mut sim, "secret", Some("x")), "not allowed");
    assert_eq!(refusal_reason(&mut sim, "config/none", None), "absent");
    let long_value = "x".repeat(101);
    let reason = refusal_reason(&mut sim, "config/long", Some(&long_value));
    assert_eq!(reason, "the value of config/long has 101 bytes: the limit is 100");
    for key in ["a", "b", "c"] {
        sim.set(owner, key, "full");
    }
    let reason = refusal_reason(&mut sim, "config/more", Some("x"));
    assert_eq!(reason, "this node would have more than 4 keys, deleted ones included");
    let reserved_key_result =
        sim.request(requester, owner, build_change_request("tidings/departed", Some(""), None), MINUTE);
    assert!(matches!(reserved_key_result, Err(RequestError::Write(_))));
    assert_cluster_settles(&mut sim, requester);
}

/// By default, a node refuses every request from another node to change one of its keys.
#[test]
fn change_requests_are_refused_by_default() {
    let mut sim = Simulation::new(7);
    let nodes = start_cluster(&mut sim, 2, &config());
    request_color_change(&mut sim, nodes[0], nodes[1], "green");
    run_until_answered(&mut sim, nodes[0], 1);
    assert!(matches!(last_request_outcome(&sim, nodes[0]), Ok(RequestOutcome::NotAllowed)));
    assert_eq!(sim.value(nodes[1], nodes[1], "config/color"), None);
}

/// A request that times out is withdrawn, so an owner that returns later does not apply it.
#[test]
fn timed_out_change_request_is_withdrawn() {
    let (mut sim, [requester, relay, owner]) = three_node_cluster(8, durable_config());
    sim.crash(owner);
    let request = build_change_request("config/color", Some("green"), None);
    sim.request(requester, owner, request, 3 * SECOND).unwrap();
    assert_eq!(run_until_answered(&mut sim, requester, 1), 3 * SECOND);
    assert_eq!(*last_request_outcome(&sim, requester), Err(UnansweredReason::Late));
    sim.run(10 * SECOND);
    sim.restart(owner, DiskAfterCrash::Kept);
    sim.run(30 * SECOND);
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(value_text(&sim, relay, owner, "config/color"), None);
}

/// A node may have at most 64 change requests pending. The owner tracks them in a single entry per requester.
/// Once the requests are complete, that entry shrinks to a few bytes, which only record up to which request
/// all are complete.
#[test]
fn change_requests_are_capped_and_cleaned_up() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(9, config());
    sim.network.partition(&[requester], &[owner]);
    for turn in 0..64 {
        request_color_change(&mut sim, requester, owner, &format!("{turn}"));
    }
    let request = || build_change_request("config/color", Some("one too many"), None);
    assert_eq!(sim.request(requester, owner, request(), MINUTE), Err(RequestError::TooMany));
    run_until_answered(&mut sim, requester, 64);
    assert_eq!(value_text(&sim, owner, owner, "config/color").as_deref(), Some("63"), "in their order");
    sim.network.heal();
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(count_keys_with_prefix(&sim, owner, "tidings/ack/"), 1);
    let own_replica = sim.core(owner).replica(sim.name(owner).id()).unwrap();
    let watermark = own_replica.entry("tidings/ack/node-0").and_then(|entry| entry.value.as_ref()).unwrap();
    assert!(watermark.as_bytes().len() < 16, "{} bytes", watermark.as_bytes().len());
}

/// A change request that the requester cannot save to disk is never sent, and does not block later requests.
#[test]
fn change_request_is_not_sent_after_a_failed_save() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(10, durable_config());
    sim.break_disk(requester, true);
    request_color_change(&mut sim, requester, owner, "green");
    run_until_answered(&mut sim, requester, 1);
    assert_eq!(*last_request_outcome(&sim, requester), Err(UnansweredReason::Unsaved));
    sim.break_disk(requester, false);
    sim.run(5 * SECOND);
    request_color_change(&mut sim, requester, owner, "blue");
    run_until_answered(&mut sim, requester, 2);
    assert!(is_last_request_applied(&sim, requester));
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(count_color_set_events(&sim, owner, owner, "green"), 0);
}

/// An owner that cannot save its response to a change request sends that response once its disk works again.
#[test]
fn owner_responds_after_recovering_from_a_disk_failure() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(11, durable_config());
    sim.break_disk(owner, true);
    request_color_change(&mut sim, requester, owner, "green");
    sim.run(10 * SECOND);
    assert!(sim.answers(requester).is_empty());
    sim.break_disk(owner, false);
    run_until_answered(&mut sim, requester, 1);
    assert!(is_last_request_applied(&sim, requester));
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(count_color_set_events(&sim, owner, owner, "green"), 1);
}

/// A requester that leaves stops waiting for responses, and its pending requests are never applied.
#[test]
fn leaving_requester_withdraws_pending_change_requests() {
    let (mut sim, [requester, relay, owner]) = three_node_cluster(12, durable_config());
    sim.crash(owner);
    request_color_change(&mut sim, requester, owner, "green");
    sim.run(SECOND);
    sim.leave(requester);
    assert_eq!(*last_request_outcome(&sim, requester), Err(UnansweredReason::Left));
    sim.run_until(10 * SECOND, |sim| sim.core(requester).has_left()).expect("the leave completes");
    sim.crash(requester);
    sim.restart(owner, DiskAfterCrash::Kept);
    sim.run_until(MINUTE, |sim| sim.member(owner, requester).is_some())
        .expect("the owner learns of the requester");
    sim.run(MINUTE);
    assert_eq!(sim.first_violation(), None);
    assert_eq!(value_text(&sim, relay, owner, "config/color"), None);
}

/// A change request is complete once it has been answered, even if the requester then fails to save the
/// request's removal to disk.
#[test]
fn requester_disk_failure_causes_no_duplicate_response() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(13, durable_config());
    request_color_change(&mut sim, requester, owner, "green");
    sim.run_until(SECOND, |sim| count_keys_with_prefix(sim, requester, "tidings/req/") == 1)
        .expect("it is saved");
    sim.break_disk(requester, true);
    run_until_answered(&mut sim, requester, 1);
    sim.run(2 * MINUTE);
    assert!(is_last_request_applied(&sim, requester));
    assert_eq!(sim.answers(requester).len(), 1);
    sim.break_disk(requester, false);
    sim.run(5 * SECOND);
    request_color_change(&mut sim, requester, owner, "blue");
    run_until_answered(&mut sim, requester, 2);
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(count_color_set_events(&sim, owner, owner, "green"), 1);
}

/// A change request can give the value a TTL, which starts when the owner applies the request, however long
/// the request was in transit. It can also make the key ephemeral. Such a key is gone after the owner
/// restarts, although the owner's disk records the request as applied.
#[test]
fn change_request_can_set_a_ttl_or_ephemeral_lifetime() {
    let (mut sim, [requester, relay, owner]) = three_node_cluster(14, durable_config());
    let request_with_lifetime =
        |lifetime| Request { lifetime, ..build_change_request("config/color", Some("green"), None) };
    sim.crash(owner);
    sim.request(requester, owner, request_with_lifetime(Lifetime::ttl(5 * SECOND)), MINUTE).unwrap();
    sim.run(10 * SECOND);
    sim.restart(owner, DiskAfterCrash::Kept);
    run_until_answered(&mut sim, requester, 1);
    assert!(is_last_request_applied(&sim, requester));
    sim.run(4 * SECOND);
    assert_eq!(value_text(&sim, relay, owner, "config/color").as_deref(), Some("green"));
    sim.run(2 * SECOND);
    assert!(
        [requester, relay, owner]
            .iter()
            .all(|&viewer| value_text(&sim, viewer, owner, "config/color").is_none())
    );
    sim.request(requester, owner, request_with_lifetime(Lifetime::ephemeral()), MINUTE).unwrap();
    run_until_answered(&mut sim, requester, 2);
    assert!(is_last_request_applied(&sim, requester));
    sim.run(5 * SECOND);
    assert_eq!(value_text(&sim, relay, owner, "config/color").as_deref(), Some("green"));
    sim.crash(owner);
    sim.restart(owner, DiskAfterCrash::Kept);
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(value_text(&sim, relay, owner, "config/color"), None);
    assert_eq!(sim.answers(requester).len(), 2);
}

/// A change request that times out before the requester has saved it to disk is never sent.
#[test]
fn unsaved_change_request_is_not_sent_after_timing_out() {
    let (mut sim, [requester, _, owner]) = three_node_cluster(15, durable_config());
    sim.request(requester, owner, build_change_request("config/color", Some("green"), None), SECOND / 1_000)
        .unwrap();
    run_until_answered(&mut sim, requester, 1);
    assert_eq!(*last_request_outcome(&sim, requester), Err(UnansweredReason::Late));
    assert_cluster_settles(&mut sim, requester);
    assert_eq!(count_color_set_events(&sim, owner, owner, "green"), 0);
}
