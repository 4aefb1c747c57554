//! Tests how write requests get their outcomes, also when the requester or the owner restarts, leaves or has
//! a failing disk.
//!
//! A requester publishes a request under `tidings/req/`, and the owner publishes the outcome under
//! `tidings/ack/`. The limits on requests are tested in `write_request_limits.rs`.

use std::time::Duration;

use tidings_core::internal::{Body, MessageParts, Reader, SimulatorHooks, Writer};
use tidings_core::{
    Config, Entry, Gossiper, Identity, Key, NodeName, Request, RequestError, RequestId, RequestOutcome,
    RequestPolicy, Time, Transmit, UnansweredReason, Value, Version, WriteError,
};

use crate::network::time_at_second;
use crate::write_request_limits::{
    MINUTE, count_own_keys, key, node_with_policy, replicate, replicate_with_byte_limit, start_node,
    start_owner, start_requester_ann,
};

const HOUR: Duration = Duration::from_secs(3_600);

fn set_color_request() -> Request {
    Request::new(key("color"), Some("green".into()))
}

fn send_request(requester: &mut Gossiper, owner: &Gossiper, now: Time) -> RequestId {
    requester.request(now, owner.name(), set_color_request(), HOUR).unwrap()
}

/// Starts a node that has a disk and grants requests for every key.
fn durable_node(name: &str) -> Gossiper {
    let policy = RequestPolicy::Keys(vec!["*".to_owned()]);
    let mut node = start_node(
        name,
        Vec::new(),
        Config { durable: true, requests: policy, ..Config::new("test") },
        time_at_second(0),
    );
    complete_saves(&mut node, time_at_second(0));
    node.handle_timeout(time_at_second(0));
    assert!(node.has_started());
    node
}

/// Reports every pending save of `node` as successful.
fn complete_saves(node: &mut Gossiper, now: Time) {
    while let Some(persist) = node.poll_save(0) {
        node.handle_persisted(now, persist.mark);
    }
}

/// Reports the next pending save of `node` as failed.
fn fail_pending_save(node: &mut Gossiper, now: Time) {
    let persist = node.poll_save(0).expect("a save is pending");
    node.handle_persist_failed(now, persist.mark);
}

/// Returns the entries that `node` owns, so that a test can start its next incarnation with them.
fn own_entries(node: &Gossiper) -> Vec<(Key, Entry)> {
    node.replica(node.name().id())
        .unwrap()
        .entries()
        .map(|(key, entry)| (key.clone(), entry.clone()))
        .collect()
}

/// Returns how many outcomes of `requester`'s write requests `owner` currently publishes in its state.
fn published_outcome_count(owner: &Gossiper, requester: &str) -> u64 {
    let own_replica = owner.replica(owner.name().id()).unwrap();
    let value = own_replica.entry(&format!("tidings/ack/{requester}")).and_then(|entry| entry.value.as_ref());
    let reader = &mut Reader::new(value.expect("the requester is remembered").as_bytes());
    let [_epoch, _sequence, outcome_count] = [(); 3].map(|()| reader.read_varint().unwrap());
    outcome_count
}

/// Builds an owner's entry that acknowledges all requests of the node ann up to `last_acked`, but lists no
/// outcomes.
fn ack_without_outcomes(last_acked: RequestId) -> (Key, Entry) {
    let mut writer = Writer::default();
    writer.write_varint(last_acked.epoch.0);
    writer.write_varint(last_acked.sequence);
    writer.write_varint(0);
    (key("tidings/ack/ann"), Entry::new(Some(Value::from(writer.into_bytes())), Version(1)))
}

/// Drains the outgoing queue of `node` and returns the number of SYNs that were in it.
fn drain_and_count_syns(node: &mut Gossiper) -> usize {
    std::iter::from_fn(|| node.poll_transmit())
        .filter(|transmit| {
            matches!(transmit, Transmit::Datagram { message, .. } if matches!(message.body(), Body::Syn(_)))
        })
        .count()
}

#[test]
fn rejects_requests_for_unknown_owners_reserved_keys_or_over_the_limit() {
    let mut ann = start_requester_ann();
    let owner = start_owner(Vec::new());
    for name in [ann.name().clone(), owner.name().clone()] {
        let result = ann.request(time_at_second(1), &name, set_color_request(), MINUTE);
        assert_eq!(result, Err(RequestError::UnknownOwner { owner: name }));
    }
    replicate(&owner, &mut ann, time_at_second(1));
    let reserved_request = Request { key: key("tidings/departed"), ..set_color_request() };
    let result = ann.request(time_at_second(1), owner.name(), reserved_request, MINUTE);
    assert!(matches!(result, Err(RequestError::Write(WriteError::Reserved { .. }))));
    for _ in 0..64 {
        send_request(&mut ann, &owner, time_at_second(1));
    }
    assert_eq!(
        ann.request(time_at_second(1), owner.name(), set_color_request(), MINUTE),
        Err(RequestError::TooMany)
    );
    assert_eq!(
        (ann.bookkeeping_stats(time_at_second(1).moment).requests, count_own_keys(&ann, "tidings/req/")),
        (64, 64)
    );
}

#[test]
fn owner_keeps_a_request_outcome_until_delivered() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let ids = [(); 2].map(|()| send_request(&mut ann, &owner, time_at_second(1)));
    replicate(&ann, &mut owner, time_at_second(1));
    owner.handle_timeout(time_at_second(3));
    assert_eq!(published_outcome_count(&owner, "ann"), 2);
    replicate(&owner, &mut ann, time_at_second(3));
    assert_eq!(ids.map(|_| ann.poll_request_outcome().map(|(id, _)| id)), ids.map(Some));
    assert_eq!((ann.poll_request_outcome(), count_own_keys(&ann, "tidings/req/")), (None, 0));
    replicate(&ann, &mut owner, time_at_second(4));
    owner.handle_timeout(time_at_second(6));
    assert_eq!(published_outcome_count(&owner, "ann"), 0);
}

/// A restarted owner has no replicas of its requesters. It must keep the outcomes that it had published until
/// it can tell whether the requesters still wait for them.
#[test]
fn restarted_owner_keeps_outcomes_until_synced_with_the_requester() {
    // Only a node that started without any state can be introduced by a part of its state.
    let identity =
        Identity { name: NodeName::new("ann").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let mut ann = Gossiper::new(Config::new("test"), identity, 7, time_at_second(0)).unwrap();
    ann.handle_timeout(time_at_second(0));
    let mut previous_owner = start_owner(Vec::new());
    replicate(&previous_owner, &mut ann, time_at_second(1));
    ann.set(time_at_second(1), [(key("other"), Value::from("x"))]).unwrap();
    let large_request = Request { value: Some(Value::from(vec![7; 1_000])), ..set_color_request() };
    let id = ann.request(time_at_second(1), previous_owner.name(), large_request, HOUR).unwrap();
    replicate(&ann, &mut previous_owner, time_at_second(1));
    let mut owner = start_owner(own_entries(&previous_owner));
    // A node that is still joining would decline the truncated delta.
    owner.found(time_at_second(2));
    replicate_with_byte_limit(&ann, &mut owner, time_at_second(2), 600);
    let known_version = owner.replica(ann.name().id()).unwrap().max_version();
    assert!(known_version < ann.own_version(), "the request has not come yet");
    for seconds in 3..9 {
        owner.handle_timeout(time_at_second(seconds));
        assert_eq!(published_outcome_count(&owner, "ann"), 1, "after {seconds} seconds");
    }
    replicate(&ann, &mut owner, time_at_second(9));
    owner.handle_timeout(time_at_second(10));
    assert_eq!(published_outcome_count(&owner, "ann"), 1, "ann still publishes the request");
    ann.withdraw_request(time_at_second(10), id);
    replicate(&ann, &mut owner, time_at_second(10));
    owner.handle_timeout(time_at_second(12));
    assert_eq!(published_outcome_count(&owner, "ann"), 0);
}

#[test]
fn restarted_owner_drops_the_outcome_of_a_withdrawn_request() {
    let mut ann = start_requester_ann();
    let mut previous_owner = start_owner(Vec::new());
    replicate(&previous_owner, &mut ann, time_at_second(1));
    let id = send_request(&mut ann, &previous_owner, time_at_second(1));
    replicate(&ann, &mut previous_owner, time_at_second(1));
    let mut owner = start_owner(own_entries(&previous_owner));
    ann.withdraw_request(time_at_second(2), id);
    replicate(&ann, &mut owner, time_at_second(2));
    owner.handle_timeout(time_at_second(4));
    assert_eq!(published_outcome_count(&owner, "ann"), 0);
}

#[test]
fn owner_ignores_requests_addressed_to_another_owner() {
    let mut ann = start_requester_ann();
    let other_owner = node_with_policy("other", Vec::new(), RequestPolicy::Decided);
    let mut owner = start_owner(Vec::new());
    replicate(&other_owner, &mut ann, time_at_second(1));
    send_request(&mut ann, &other_owner, time_at_second(1));
    replicate(&ann, &mut owner, time_at_second(1));
    owner.handle_timeout(time_at_second(3));
    assert_eq!((count_own_keys(&owner, "color"), count_own_keys(&owner, "tidings/ack/")), (0, 0));
}

/// An acknowledgement from another owner covers only the requests addressed to that owner. This holds even if
/// the highest id that it acknowledges is at or above the id of the pending request.
#[test]
fn requester_ignores_acks_from_other_owners() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let id = send_request(&mut ann, &owner, time_at_second(1));
    let other_owner = node_with_policy("other", vec![ack_without_outcomes(id)], RequestPolicy::Decided);
    replicate(&other_owner, &mut ann, time_at_second(1));
    assert_eq!(ann.poll_request_outcome(), None);
    replicate(&ann, &mut owner, time_at_second(1));
    replicate(&owner, &mut ann, time_at_second(1));
    assert!(
        matches!(ann.poll_request_outcome(), Some((answered_id, Ok(RequestOutcome::Applied(_)))) if answered_id == id)
    );
}

/// The owner has acknowledged the request but no longer knows its outcome, so waiting for the request's
/// deadline would be pointless.
#[test]
fn ack_without_an_outcome_times_out_the_request_immediately() {
    let mut ann = start_requester_ann();
    let previous_owner = start_owner(Vec::new());
    replicate(&previous_owner, &mut ann, time_at_second(1));
    let ids = [(); 2].map(|()| send_request(&mut ann, &previous_owner, time_at_second(1)));
    let config = Config { requests: RequestPolicy::Decided, ..Config::new("test") };
    let restarted_owner = start_node("owner", vec![ack_without_outcomes(ids[0])], config, time_at_second(2));
    replicate(&restarted_owner, &mut ann, time_at_second(2));
    assert_eq!(ann.poll_request_outcome(), Some((ids[0], Err(UnansweredReason::Late))));
    assert_eq!(
        (ann.poll_request_outcome(), ann.bookkeeping_stats(time_at_second(2).moment).requests),
        (None, 1)
    );
}

#[test]
fn request_is_withdrawn_exactly_at_its_deadline() {
    let mut ann = start_requester_ann();
    let owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let timeout = Duration::from_micros(7_654_321);
    let id = ann.request(time_at_second(1), owner.name(), set_color_request(), timeout).unwrap();
    let deadline = time_at_second(1).moment + timeout;
    while ann.poll_timeout() < deadline {
        ann.handle_timeout(Time { moment: ann.poll_timeout(), ..time_at_second(1) });
        assert_eq!(ann.poll_request_outcome(), None);
    }
    assert_eq!(ann.poll_timeout(), deadline);
    let now = Time { moment: deadline, ..time_at_second(9) };
    ann.set(now, [(key("other"), Value::from("x"))]).unwrap();
    assert_eq!(count_own_keys(&ann, "tidings/req/"), 0, "the request's key has expired");
    assert_eq!(ann.poll_timeout(), deadline, "the withdrawal is still due");
    ann.handle_timeout(now);
    assert_eq!(ann.poll_request_outcome(), Some((id, Err(UnansweredReason::Late))));
}

#[test]
fn leaving_fails_pending_requests_and_rejects_new_ones() {
    let mut ann = start_requester_ann();
    let owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let id = send_request(&mut ann, &owner, time_at_second(1));
    ann.leave(time_at_second(2));
    assert_eq!(ann.poll_request_outcome(), Some((id, Err(UnansweredReason::Left))));
    assert_eq!(
        (count_own_keys(&ann, "tidings/req/"), ann.bookkeeping_stats(time_at_second(2).moment).requests),
        (0, 0)
    );
    let result = ann.request(time_at_second(2), owner.name(), set_color_request(), MINUTE);
    assert_eq!(result, Err(RequestError::Write(WriteError::Leaving)));
}

#[test]
fn restarted_requester_still_receives_the_outcome() {
    let mut previous_ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut previous_ann, time_at_second(1));
    let id = send_request(&mut previous_ann, &owner, time_at_second(1));
    let mut ann = start_node("ann", own_entries(&previous_ann), Config::new("test"), time_at_second(2));
    replicate(&ann, &mut owner, time_at_second(2));
    replicate(&owner, &mut ann, time_at_second(2));
    assert!(
        matches!(ann.poll_request_outcome(), Some((answered_id, Ok(RequestOutcome::Applied(_)))) if answered_id == id)
    );
    assert!(send_request(&mut ann, &owner, time_at_second(3)) > id);
}

/// An owner that cannot save an acknowledgement does not apply the change either. Once the disk works again,
/// the owner serves the requesters in turn, starting after the one that it served last.
#[test]
fn owner_retries_requests_round_robin_after_a_failed_save() {
    let mut owner = durable_node("owner");
    let mut requesters =
        ["ann", "bob", "cid"].map(|name| node_with_policy(name, Vec::new(), RequestPolicy::Decided));
    requesters.sort_by_key(|node| node.name().id());
    for requester in &mut requesters {
        replicate(&owner, requester, time_at_second(1));
        send_request(requester, &owner, time_at_second(1));
    }
    for index in [0, 2, 1] {
        replicate(&requesters[index], &mut owner, time_at_second(1));
    }
    fail_pending_save(&mut owner, time_at_second(1));
    assert_eq!((count_own_keys(&owner, "color"), count_own_keys(&owner, "tidings/ack/")), (0, 0));
    owner.handle_timeout(time_at_second(3));
    complete_saves(&mut owner, time_at_second(3));
    let own_replica = owner.replica(owner.name().id()).unwrap();
    let ack_version = |requester: &Gossiper| {
        own_replica.entry(&format!("tidings/ack/{}", requester.name())).unwrap().version
    };
    let [low_id_ack, middle_id_ack, high_id_ack] = requesters.each_ref().map(ack_version);
    assert!(
        high_id_ack < low_id_ack && low_id_ack < middle_id_ack,
        "{high_id_ack}, {low_id_ack}, {middle_id_ack}"
    );
    assert_eq!(
        own_replica.entries().filter(|(key, _)| key.is_reserved()).count(),
        3,
        "only the three requesters have acks"
    );
    for requester in &mut requesters {
        replicate(&owner, requester, time_at_second(4));
        assert!(matches!(requester.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(_))))));
    }
}

#[test]
fn failed_save_ends_the_request_as_unsaved() {
    let mut ann = durable_node("ann");
    let owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let saved_id = send_request(&mut ann, &owner, time_at_second(1));
    complete_saves(&mut ann, time_at_second(1));
    let unsaved_id = send_request(&mut ann, &owner, time_at_second(2));
    fail_pending_save(&mut ann, time_at_second(2));
    assert_eq!(ann.poll_request_outcome(), Some((unsaved_id, Err(UnansweredReason::Unsaved))));
    assert_eq!(
        (ann.poll_request_outcome(), ann.bookkeeping_stats(time_at_second(2).moment).requests),
        (None, 1)
    );
    ann.withdraw_request(time_at_second(3), saved_id);
    assert_eq!(ann.poll_request_outcome(), Some((saved_id, Err(UnansweredReason::Late))));
}

/// The requester saves a write request, and a later save fails. Other nodes may already have received the
/// request, so it must time out normally. Reporting it as unsaved would wrongly promise that the key's owner
/// never saw it.
#[test]
fn saved_request_times_out_normally_during_a_disk_failure() {
    let mut ann = durable_node("ann");
    let owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let id = ann.request(time_at_second(1), owner.name(), set_color_request(), MINUTE).unwrap();
    complete_saves(&mut ann, time_at_second(1));
    ann.set(time_at_second(61), [(key("other"), Value::from("x"))]).unwrap();
    fail_pending_save(&mut ann, time_at_second(61));
    assert_eq!(ann.poll_request_outcome(), None);
    ann.handle_timeout(time_at_second(62));
    assert_eq!(ann.poll_request_outcome(), Some((id, Err(UnansweredReason::Late))));
}

/// A node sends a write request to the key's owner at once, and the owner sends the outcome back at once.
/// Each uses an extra gossip exchange, and only a limited number of those are allowed between two rounds.
#[test]
fn requests_and_outcomes_are_sent_without_waiting_for_a_round() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    drain_and_count_syns(&mut ann);
    let mut request_and_count_syns = || {
        send_request(&mut ann, &owner, time_at_second(1));
        drain_and_count_syns(&mut ann)
    };
    assert_eq!([(); 6].map(|()| request_and_count_syns()), [1, 1, 1, 1, 0, 0]);
    ann.handle_timeout(time_at_second(3));
    drain_and_count_syns(&mut ann);
    send_request(&mut ann, &owner, time_at_second(3));
    assert_eq!(drain_and_count_syns(&mut ann), 1);
    drain_and_count_syns(&mut owner);
    replicate(&ann, &mut owner, time_at_second(3));
    assert!(drain_and_count_syns(&mut owner) > 0, "the owner notifies ann");
    replicate(&ann, &mut owner, time_at_second(3));
    assert_eq!(drain_and_count_syns(&mut owner), 0, "there is nothing new");
}

#[test]
fn requested_write_and_outcome_share_one_version() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    send_request(&mut ann, &owner, time_at_second(1));
    replicate(&ann, &mut owner, time_at_second(1));
    let own_replica = owner.replica(owner.name().id()).unwrap();
    let [change_version, ack_version] =
        ["color", "tidings/ack/ann"].map(|key| own_replica.entry(key).unwrap().version);
    assert_eq!((change_version, ack_version), (owner.own_version(), owner.own_version()));
    replicate(&owner, &mut ann, time_at_second(1));
    let revision = (owner.generation(), change_version);
    assert!(
        matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(applied)))) if applied == revision)
    );
}

/// The owner's limits also apply to requested writes, and the refusal gives the reason.
#[test]
fn owner_refuses_a_value_over_its_size_limit() {
    let policy = RequestPolicy::Keys(vec!["*".to_owned()]);
    let config = Config { requests: policy, max_value: 9, ..Config::new("test") };
    let mut ann = start_requester_ann();
    let mut owner = start_node("owner", Vec::new(), config, time_at_second(0));
    replicate(&owner, &mut ann, time_at_second(1));
    let request = Request { value: Some(Value::from(vec![7; 10])), ..set_color_request() };
    ann.request(time_at_second(1), owner.name(), request, MINUTE).unwrap();
    replicate(&ann, &mut owner, time_at_second(1));
    replicate(&owner, &mut ann, time_at_second(1));
    let (_, outcome) = ann.poll_request_outcome().unwrap();
    let reason = "the value of color has 10 bytes: the limit is 9".to_owned();
    assert_eq!(outcome, Ok(RequestOutcome::Refused(reason)));
}

#[test]
fn application_can_refuse_a_request_with_a_reason() {
    let mut ann = start_requester_ann();
    let mut owner = node_with_policy("owner", Vec::new(), RequestPolicy::Decided);
    replicate(&owner, &mut ann, time_at_second(1));
    for _ in 0..2 {
        send_request(&mut ann, &owner, time_at_second(1));
    }
    replicate(&ann, &mut owner, time_at_second(1));
    let first_request = owner.poll_incoming_request().unwrap();
    owner.handle_decision(time_at_second(2), &first_request, Err("not today".to_owned()));
    let second_request = owner.poll_incoming_request().unwrap();
    owner.handle_decision(time_at_second(3), &first_request, Ok(()));
    replicate(&owner, &mut ann, time_at_second(3));
    let refusal = Ok(RequestOutcome::Refused("not today".to_owned()));
    assert_eq!(
        (ann.poll_request_outcome(), ann.poll_request_outcome()),
        (Some((first_request.id, refusal)), None)
    );
    owner.handle_decision(time_at_second(4), &second_request, Ok(()));
    replicate(&owner, &mut ann, time_at_second(4));
    assert!(
        matches!(ann.poll_request_outcome(), Some((id, Ok(RequestOutcome::Applied(_)))) if id == second_request.id)
    );
}

/// The owner's application may approve a write request after the requester has withdrawn it. The owner must
/// then write nothing.
#[test]
fn decision_on_a_withdrawn_request_has_no_effect() {
    let mut ann = start_requester_ann();
    let mut owner = node_with_policy("owner", Vec::new(), RequestPolicy::Decided);
    replicate(&owner, &mut ann, time_at_second(1));
    let id = send_request(&mut ann, &owner, time_at_second(1));
    replicate(&ann, &mut owner, time_at_second(1));
    let incoming = owner.poll_incoming_request().unwrap();
    ann.withdraw_request(time_at_second(2), id);
    replicate(&ann, &mut owner, time_at_second(2));
    owner.handle_decision(time_at_second(3), &incoming, Ok(()));
    assert_eq!((count_own_keys(&owner, "color"), count_own_keys(&owner, "tidings/ack/")), (0, 0));
}

/// When an owner forgets a node, it discards that node's write request that still awaits the application's
/// approval. If the requester returns with the same request, the application is asked again.
#[test]
fn application_is_asked_again_when_a_forgotten_requester_returns() {
    let policy = RequestPolicy::Decided;
    let config = Config { requests: policy, forget_after: Duration::from_secs(60), ..Config::new("test") };
    let mut previous_ann = start_requester_ann();
    let mut owner = start_node("owner", Vec::new(), config, time_at_second(0));
    replicate(&owner, &mut previous_ann, time_at_second(1));
    let id = send_request(&mut previous_ann, &owner, time_at_second(1));
    replicate(&previous_ann, &mut owner, time_at_second(1));
    assert_eq!(owner.poll_incoming_request().map(|incoming| incoming.id), Some(id));
    let mut seconds = 1;
    while owner.forgotten_nodes(time_at_second(seconds).moment).is_empty() {
        seconds += 1;
        assert!(seconds < 600, "ann is not forgotten");
        owner.handle_timeout(time_at_second(seconds));
    }
    let restarted_ann =
        start_node("ann", own_entries(&previous_ann), Config::new("test"), time_at_second(seconds));
    replicate(&restarted_ann, &mut owner, time_at_second(seconds));
    assert_eq!(owner.poll_incoming_request().map(|incoming| incoming.id), Some(id));
}

#[test]
fn outcomes_and_incoming_requests_count_as_queued_until_polled() {
    let mut owner = node_with_policy("owner", Vec::new(), RequestPolicy::Decided);
    let other_owner = node_with_policy("other", Vec::new(), RequestPolicy::Decided);
    let mut ann = start_requester_ann();
    replicate(&owner, &mut ann, time_at_second(1));
    send_request(&mut ann, &owner, time_at_second(1));
    replicate(&ann, &mut owner, time_at_second(1));
    replicate(&other_owner, &mut owner, time_at_second(1));
    for _ in 0..2 {
        let id = send_request(&mut owner, &other_owner, time_at_second(1));
        owner.withdraw_request(time_at_second(1), id);
    }
    while owner.poll_transmit().is_some() || owner.poll_event().is_some() {}
    assert_eq!(owner.bookkeeping_stats(time_at_second(1).moment).queued, 3);
    assert!(owner.poll_incoming_request().is_some() && owner.poll_request_outcome().is_some());
    assert_eq!(owner.bookkeeping_stats(time_at_second(1).moment).queued, 1);
}
