//! Tests the limits on write requests (their number, their size and implausible contents), and conditional
//! writes.
//!
//! This file also has the helpers with which other tests start nodes and copy state between them.

use std::time::Duration;

use tidings_core::internal::{
    Body, DeltaBatch, HeartbeatState, Introduction, MessageParts, Sender, SimulatorHooks, Writer,
};
use tidings_core::{
    ABSENT_REVISION, Config, Entry, Generation, Gossiper, Heartbeat, Identity, Key, Lifetime, Message,
    MessageSource, NodeName, Request, RequestError, RequestOutcome, RequestPolicy, SavedState, Time,
    UnansweredReason, Value, Version, WriteError,
};

use crate::network::poll_whole_save;
use crate::network::time_at_second;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// The maximum number of nodes for which an owner keeps an acknowledgement, the record of how it answered
/// that node's write requests.
const MAX_REQUESTERS: usize = 1_024;

pub(crate) fn node_with_policy(name: &str, entries: Vec<(Key, Entry)>, policy: RequestPolicy) -> Gossiper {
    let config = Config { requests: policy, ..Config::new("test") };
    start_node(name, entries, config, time_at_second(0))
}

/// Starts an incarnation of the node `name` at `now`, with `entries` as its saved state.
pub(crate) fn start_node(name: &str, entries: Vec<(Key, Entry)>, config: Config, now: Time) -> Gossiper {
    let saved = SavedState { max: Version(1), entries, wall: now.wall, ..SavedState::default() };
    let identity = Identity {
        name: NodeName::new(name).unwrap(),
        address: ([10, 0, 0, 1], 1).into(),
        saved: Some(saved),
    };
    let mut node = Gossiper::new(config, identity, 7, now).unwrap();
    node.handle_timeout(now);
    node
}

pub(crate) fn start_requester_ann() -> Gossiper {
    node_with_policy("ann", Vec::new(), RequestPolicy::Keys(Vec::new()))
}

pub(crate) fn start_owner(entries: Vec<(Key, Entry)>) -> Gossiper {
    node_with_policy("owner", entries, RequestPolicy::Keys(vec!["*".to_owned()]))
}

/// Sends `target` all entries that `source` owns and `target` lacks, in one ACK2.
pub(crate) fn replicate(source: &Gossiper, target: &mut Gossiper, now: Time) {
    replicate_with_byte_limit(source, target, now, 1 << 20);
}

/// Sends `target` the entries that `source` owns and `target` lacks, in one delta of at most `max_bytes`.
pub(crate) fn replicate_with_byte_limit(
    source: &Gossiper,
    target: &mut Gossiper,
    now: Time,
    max_bytes: usize,
) {
    let name = source.name().clone();
    let address = source.address();
    let heartbeat = Heartbeat(0);
    let id = name.id();
    let introduction = Introduction { name, address, heartbeat, age: Duration::ZERO, is_unreachable: false };
    let replica = source.replica(id).unwrap();
    let known_revision =
        target.replica(id).map(|known_replica| (known_replica.generation(), known_replica.max_version()));
    let deltas =
        replica.build_delta(id, &introduction, known_revision, now.moment, max_bytes).into_iter().collect();
    let heartbeat_state = HeartbeatState { generation: source.generation(), heartbeat };
    let sender = Sender { id, heartbeat: heartbeat_state, max: replica.max_version() };
    let message = Message::new(sender, 0, Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }));
    target.handle_message(now, MessageSource::Datagram { from: address, len: 100 }, message).unwrap();
}

pub(crate) fn key(key: &str) -> Key {
    Key::new(key).unwrap()
}

/// Returns the number of keys with a value that `node` owns under `prefix`.
pub(crate) fn count_own_keys(node: &Gossiper, prefix: &str) -> usize {
    let own_replica = node.replica(node.name().id()).unwrap();
    own_replica
        .entries()
        .filter(|(key, entry)| key.as_str().starts_with(prefix) && entry.value.is_some())
        .count()
}

/// Builds the acknowledgement entries that an owner has after serving one request from each of `names`.
fn ack_entries(names: impl Iterator<Item = String>) -> Vec<(Key, Entry)> {
    let epoch = 1;
    let sequence = 1;
    let outcome_count = 0;
    let watermark = Value::from([epoch, sequence, outcome_count]);
    names
        .map(|name| (key(&format!("tidings/ack/{name}")), Entry::new(Some(watermark.clone()), Version(1))))
        .collect()
}

/// Lets `ann` send one request to `owner`, and delivers the owner's state back to `ann`.
fn request_round_trip(ann: &mut Gossiper, owner: &mut Gossiper) {
    replicate(owner, ann, time_at_second(1));
    ann.request(time_at_second(1), owner.name(), Request::new(key("color"), Some("green".into())), MINUTE)
        .unwrap();
    replicate(ann, owner, time_at_second(1));
    replicate(owner, ann, time_at_second(1));
}

#[test]
fn requester_limit_evicts_an_unknown_nodes_ack() {
    let mut owner = start_owner(ack_entries((0..MAX_REQUESTERS).map(|number| format!("old-{number}"))));
    let mut ann = start_requester_ann();
    request_round_trip(&mut ann, &mut owner);
    assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(_))))));
    assert_eq!(count_own_keys(&owner, "tidings/ack/"), MAX_REQUESTERS);
    assert_eq!(count_own_keys(&owner, "tidings/ack/ann"), 1);
}

/// An owner's records of request outcomes (acknowledgements) may use a sixteenth of its byte limit. Above
/// that, the owner evicts one record before it adds another.
#[test]
fn ack_byte_limit_evicts_an_unknown_nodes_ack() {
    let old_acks = || ack_entries((0..10).map(|number| format!("old-{number}")));
    let owner_with_acks = start_owner(old_acks());
    let ack_bytes = owner_with_acks.replica(owner_with_acks.name().id()).unwrap().bytes();
    for (max_bytes, expected_ack_count) in [(16 * ack_bytes, 11), (16 * ack_bytes - 1, 10)] {
        let policy = RequestPolicy::Keys(vec!["*".to_owned()]);
        let config = Config { requests: policy, max_bytes, ..Config::new("test") };
        let mut ann = start_requester_ann();
        let mut owner = start_node("owner", old_acks(), config, time_at_second(0));
        request_round_trip(&mut ann, &mut owner);
        assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(_))))));
        assert_eq!(count_own_keys(&owner, "tidings/ack/"), expected_ack_count, "{max_bytes}");
    }
}

#[test]
fn new_requester_times_out_if_no_ack_can_be_evicted() {
    let names = || (0..MAX_REQUESTERS).map(|number| format!("old-{number}"));
    let mut owner = start_owner(ack_entries(names()));
    let old_requesters: Vec<_> =
        names().map(|name| node_with_policy(&name, Vec::new(), RequestPolicy::Keys(Vec::new()))).collect();
    owner.warm_start(time_at_second(0), &Gossiper::warm_start_nodes(&old_requesters));
    let mut ann = start_requester_ann();
    request_round_trip(&mut ann, &mut owner);
    owner.handle_timeout(time_at_second(2));
    replicate(&owner, &mut ann, time_at_second(3));
    assert_eq!(ann.poll_request_outcome(), None);
    assert_eq!(
        (count_own_keys(&owner, "tidings/ack/"), count_own_keys(&owner, "color")),
        (MAX_REQUESTERS, 0)
    );
    ann.handle_timeout(time_at_second(61));
    assert!(matches!(ann.poll_request_outcome(), Some((_, Err(UnansweredReason::Late)))));
}

#[test]
fn request_value_limit_accounts_for_encoding_overhead() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let mut request_with_len = |len| {
        let request = Request::new(key("color"), Some(Value::from(vec![7; len])));
        ann.request(time_at_second(1), owner.name(), request, MINUTE)
    };
    let error = request_with_len(Value::MAX_LEN).unwrap_err();
    let RequestError::Write(WriteError::ValueTooLong { most: max_len, .. }) = error else {
        panic!("{error}")
    };
    assert!(request_with_len(max_len + 1).is_err());
    request_with_len(max_len).unwrap();
    replicate(&ann, &mut owner, time_at_second(1));
    let (_, stored) = owner.value(owner.name(), "color").unwrap();
    assert_eq!(stored.value.as_bytes().len(), max_len);
}

/// The owner ignores a request whose id contains an implausible generation (its epoch). It acknowledges a
/// request whose TTL is out of range, but does not apply it.
#[test]
fn owner_never_grants_an_implausible_generation_or_ttl() {
    let year_millis: u64 = 365 * 24 * 3_600_000;
    let plausible_epoch = time_at_second(0).wall.0 + 23 * 3_600_000;
    for (epoch, ttl_millis, is_granted) in [
        (plausible_epoch, 1, true),
        (plausible_epoch, 10 * year_millis, true),
        (plausible_epoch, 0, false),
        (plausible_epoch, 10 * year_millis + 1, false),
        (plausible_epoch, u64::MAX, false),
        (time_at_second(0).wall.0 + year_millis, 1, false),
        (u64::MAX, 1, false),
    ] {
        let mut owner = start_owner(Vec::new());
        let mut writer = Writer::default();
        writer.write_u64(owner.name().id().0);
        writer.write_varint(epoch);
        writer.write_varint(1);
        let has_ttl_flag = 8;
        writer.write_u8(has_ttl_flag);
        writer.write_length_prefixed(b"color");
        writer.write_length_prefixed(b"green");
        writer.write_varint(ttl_millis);
        let request_entry =
            (key("tidings/req/00"), Entry::new(Some(Value::from(writer.into_bytes())), Version(1)));
        let mallory = node_with_policy("mallory", vec![request_entry], RequestPolicy::Keys(Vec::new()));
        replicate(&mallory, &mut owner, time_at_second(1));
        assert_eq!(count_own_keys(&owner, "color"), usize::from(is_granted), "{epoch} {ttl_millis}");
        assert_eq!(
            count_own_keys(&owner, "tidings/ack/"),
            usize::from(epoch == plausible_epoch),
            "{epoch} {ttl_millis}"
        );
    }
}

/// A node that sends write requests ignores an acknowledgement whose request id it cannot have issued.
#[test]
fn implausible_acked_request_id_does_not_block_later_requests() {
    for sequence in [1 << 62, (1 << 61) + 1, u64::MAX] {
        let mut writer = Writer::default();
        writer.write_varint(time_at_second(0).wall.0);
        writer.write_varint(sequence);
        writer.write_varint(0);
        let watermark = Entry::new(Some(Value::from(writer.into_bytes())), Version(1));
        let forger = node_with_policy(
            "forger",
            vec![(key("tidings/ack/ann"), watermark)],
            RequestPolicy::Keys(Vec::new()),
        );
        let mut ann = start_requester_ann();
        let mut owner = start_owner(Vec::new());
        replicate(&forger, &mut ann, time_at_second(1));
        replicate(&owner, &mut ann, time_at_second(1));
        let request = || Request::new(key("color"), Some("green".into()));
        ann.request(time_at_second(1), forger.name(), request(), MINUTE).unwrap();
        request_round_trip(&mut ann, &mut owner);
        assert!(
            matches!(ann.poll_request_outcome(), Some((id, Ok(RequestOutcome::Applied(_)))) if id.sequence == 2)
        );
    }
}

/// A write request can be conditional on the key being absent, which is how a lease is acquired. A second
/// such request succeeds only after the value written by the first has expired.
#[test]
fn request_can_require_the_key_to_be_absent() {
    let mut ann = start_requester_ann();
    let mut owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    for (second, is_acquired) in [(1, true), (2, false), (12, true)] {
        owner.handle_timeout(time_at_second(second));
        let request = Request {
            expected: Some(ABSENT_REVISION),
            lifetime: Lifetime::ttl(Duration::from_secs(10)),
            ..Request::new(key("lease"), Some("ann".into()))
        };
        ann.request(time_at_second(second), owner.name(), request, MINUTE).unwrap();
        replicate(&ann, &mut owner, time_at_second(second));
        replicate(&owner, &mut ann, time_at_second(second));
        let (_, outcome) = ann.poll_request_outcome().unwrap();
        assert_eq!(matches!(outcome, Ok(RequestOutcome::Applied(_))), is_acquired, "{second} s: {outcome:?}");
        assert_eq!(
            matches!(outcome, Ok(RequestOutcome::Conflict(Some(_)))),
            !is_acquired,
            "{second} s: {outcome:?}"
        );
    }
}

#[test]
fn withdrawn_request_is_deleted_and_reported_once() {
    let mut ann = start_requester_ann();
    let owner = start_owner(Vec::new());
    replicate(&owner, &mut ann, time_at_second(1));
    let request = Request::new(key("color"), None);
    let id = ann.request(time_at_second(1), owner.name(), request, MINUTE).unwrap();
    assert_eq!(count_own_keys(&ann, "tidings/req/"), 1);
    ann.withdraw_request(time_at_second(2), id);
    ann.withdraw_request(time_at_second(2), id);
    assert_eq!(
        (count_own_keys(&ann, "tidings/req/"), ann.poll_request_outcome()),
        (0, Some((id, Err(UnansweredReason::Late))))
    );
    assert_eq!(ann.poll_request_outcome(), None);
}

/// Many nodes send requests that the owner refuses. The refusals take about a sixteenth of the owner's byte
/// limit, which leaves the rest for its own writes.
#[test]
fn refusals_use_only_a_bounded_share_of_the_owners_state() {
    let max_bytes = 64 << 10;
    let config = Config { max_bytes, ..Config::new("test") };
    let identity =
        Identity { name: NodeName::new("owner").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let mut owner = Gossiper::new(config, identity, 7, time_at_second(0)).unwrap();
    owner.handle_timeout(time_at_second(0));
    for number in 0..600 {
        let mut requester =
            node_with_policy(&format!("stranger-{number}"), Vec::new(), RequestPolicy::Keys(Vec::new()));
        replicate(&owner, &mut requester, time_at_second(1));
        for _ in 0..8 {
            let request = Request::new(key("color"), Some("green".into()));
            requester.request(time_at_second(1), owner.name(), request, MINUTE).unwrap();
        }
        replicate(&requester, &mut owner, time_at_second(1));
    }
    let own_replica = owner.replica(owner.name().id()).unwrap();
    let max_ack_bytes = max_bytes / 16 + 1_024;
    assert!((1_024..max_ack_bytes).contains(&own_replica.bytes()), "{} bytes", own_replica.bytes());
}

/// The owner's application approves a compare-and-set request after the key's TTL has run out, but before a
/// timer has made the owner process the expiry. The outcome must still be a conflict.
#[test]
fn conditional_write_conflicts_if_the_key_expires_before_approval() {
    let mut owner = node_with_policy("owner", Vec::new(), RequestPolicy::Decided);
    let lifetime = Lifetime::ttl(Duration::from_secs(10));
    let version =
        owner.set_with_lifetime(time_at_second(0), [(key("color"), Value::from("red"))], lifetime).unwrap();
    let mut ann = start_requester_ann();
    replicate(&owner, &mut ann, time_at_second(1));
    let expected = Some((owner.generation(), version));
    let request = Request { expected, ..Request::new(key("color"), Some("green".into())) };
    ann.request(time_at_second(1), owner.name(), request, MINUTE).unwrap();
    replicate(&ann, &mut owner, time_at_second(9));
    let incoming = owner.poll_incoming_request().unwrap();
    owner.handle_decision(time_at_second(11), &incoming, Ok(()));
    replicate(&owner, &mut ann, time_at_second(11));
    assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Conflict(None))))));
}

/// The owner's application gets write requests one at a time, to approve or refuse. If it decides the same
/// request twice, the second decision is ignored.
#[test]
fn second_decision_on_a_write_request_is_ignored() {
    let mut ann = start_requester_ann();
    let mut owner = node_with_policy("owner", Vec::new(), RequestPolicy::Decided);
    replicate(&owner, &mut ann, time_at_second(1));
    for value in ["red", "green"] {
        ann.request(time_at_second(1), owner.name(), Request::new(key("color"), Some(value.into())), MINUTE)
            .unwrap();
    }
    replicate(&ann, &mut owner, time_at_second(1));
    for value in ["red", "green"] {
        owner.handle_timeout(time_at_second(2));
        let incoming = owner.poll_incoming_request().unwrap();
        assert_eq!(incoming.request.value, Some(Value::from(value)));
        assert_eq!(owner.poll_incoming_request(), None);
        owner.handle_decision(time_at_second(2), &incoming, Ok(()));
        owner.handle_decision(time_at_second(2), &incoming, Err("too late".to_owned()));
    }
    replicate(&owner, &mut ann, time_at_second(2));
    let outcomes: Vec<_> =
        std::iter::from_fn(|| ann.poll_request_outcome()).map(|(_, outcome)| outcome).collect();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Ok(RequestOutcome::Applied(_)))), "{outcomes:?}");
    assert_eq!(outcomes.len(), 2);
    assert_eq!(owner.poll_incoming_request(), None);
}

#[test]
fn saved_revision_stays_valid_after_a_restart() {
    let config = || Config::new("test");
    let lease_entry = |value: &str, version| (key("lease"), Entry::new(Some(value.into()), Version(version)));
    let saved = SavedState {
        generation: Generation(5),
        max: Version(7),
        entries: vec![lease_entry("ann", 7)],
        ..SavedState::default()
    };
    let identity = |saved| Identity {
        name: NodeName::new("owner").unwrap(),
        address: ([10, 0, 0, 1], 1).into(),
        saved: Some(saved),
    };
    let mut owner = Gossiper::new(config(), identity(saved.clone()), 7, time_at_second(0)).unwrap();
    let renew =
        |expected| Request { expected: Some(expected), ..Request::new(key("lease"), Some("ann".into())) };
    // Revisions from an unknown incarnation conflict, and so do those that don't match the saved entry.
    for wrong_revision in [
        (Generation(4), Version(7)),
        (Generation(5), Version(6)),
        (Generation(5), Version(8)),
        ABSENT_REVISION,
    ] {
        assert!(
            matches!(
                owner.compare_and_write(time_at_second(1), renew(wrong_revision)),
                Err(WriteError::Conflict { .. })
            ),
            "{wrong_revision:?}"
        );
    }
    let renewed_version =
        owner.compare_and_write(time_at_second(1), renew((Generation(5), Version(7)))).unwrap();
    assert_eq!(renewed_version, Version(8));
    // The key now has a newer write. Version 8 conflicts too, although the previous incarnation may have used
    // that number.
    for version in [7, 8] {
        let result = owner.compare_and_write(time_at_second(1), renew((Generation(5), Version(version))));
        assert!(matches!(result, Err(WriteError::Conflict { .. })), "{version}");
    }
    // A node that is restored from an older copy of the disk does not have the write.
    let older_state = SavedState { max: Version(3), entries: vec![lease_entry("bob", 3)], ..saved };
    let mut owner = Gossiper::new(config(), identity(older_state), 7, time_at_second(0)).unwrap();
    for _ in 0..4 {
        owner.compare_and_write(time_at_second(1), Request::new(key("lease"), Some("bob".into()))).unwrap();
    }
    let result = owner.compare_and_write(time_at_second(1), renew((Generation(5), Version(7))));
    assert!(matches!(result, Err(WriteError::Conflict { .. })), "{result:?}");
}

/// A key's revision (the generation and version of its write) stays valid for compare-and-set, however often
/// the owner restarts. A node that uses the key as a lease can therefore still renew the lease.
#[test]
fn revision_stays_valid_across_several_restarts() {
    let config = || Config { durable: true, ..Config::new("test") };
    let mut saved: Option<SavedState> = None;
    let mut lease_revision = None;
    for incarnation in 0..9 {
        let name = NodeName::new("owner").unwrap();
        let identity = Identity { name, address: ([10, 0, 0, 1], 1).into(), saved: saved.take() };
        let now = time_at_second(60 * incarnation);
        let mut owner = Gossiper::new(config(), identity, 7, now).unwrap();
        let mut complete_saves = |owner: &mut Gossiper| {
            owner.handle_timeout(now);
            while let Some(persist) = poll_whole_save(owner) {
                owner.handle_persisted(now, persist.mark);
                saved = Some(persist.saved);
            }
        };
        complete_saves(&mut owner);
        let expected = *lease_revision.get_or_insert_with(|| {
            let version = owner.set(now, [(key("lease"), "ann".into())]).unwrap();
            (owner.generation(), version)
        });
        owner.set(now, [(key("life"), incarnation.to_string().into())]).unwrap();
        complete_saves(&mut owner);
        assert_eq!(count_own_keys(&owner, "tidings/lives"), 0, "the list of incarnations is not replicated");
        let renew = |expected| Request { expected: Some(expected), ..Request::new(key("lease"), None) };
        let (generation, version) = expected;
        for wrong_revision in [(Generation(generation.0 + 1), version), (generation, Version(version.0 + 1))]
        {
            assert!(
                matches!(
                    owner.compare_and_write(now, renew(wrong_revision)),
                    Err(WriteError::Conflict { .. })
                ),
                "{wrong_revision:?}"
            );
        }
        if incarnation == 8 {
            owner.compare_and_write(now, renew(expected)).unwrap();
        }
    }
}
