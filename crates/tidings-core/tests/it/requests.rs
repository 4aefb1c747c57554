//! What bounds requests: how many there are, how large they are, and what strangers may say in them.

use std::time::Duration;

use tidings_core::wire::Writer;
use tidings_core::{
    ABSENT_REVISION, Body, Config, DeltaBatch, Entry, Generation, Gossiper, Heartbeat, HeartbeatState,
    Identity, Introduction, Key, Lifetime, Message, MessageSource, Moment, NodeName, Request, RequestError,
    RequestOutcome, RequestPolicy, SavedState, Sender, Time, UnansweredReason, Value, Version, WallClock,
    WriteError,
};

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// How many requesters an owner remembers.
const REQUESTERS: usize = 1_024;

/// So many seconds after the start.
pub(crate) fn at(seconds: u64) -> Time {
    let moment = Moment::default() + Duration::from_secs(seconds);
    Time { moment, wall: WallClock(1_800_000_000_000 + 1_000 * seconds) }
}

pub(crate) fn node(name: &str, entries: Vec<(Key, Entry)>, requests: RequestPolicy) -> Gossiper {
    let config = Config { requests, ..Config::new("test") };
    begin(name, entries, config, at(0))
}

/// A life of that node, which begins with `entries`, at `now`.
pub(crate) fn begin(name: &str, entries: Vec<(Key, Entry)>, config: Config, now: Time) -> Gossiper {
    let saved = SavedState { max: Version(1), entries, wall: now.wall, ..SavedState::default() };
    let me = Identity {
        name: NodeName::new(name).unwrap(),
        address: ([10, 0, 0, 1], 1).into(),
        saved: Some(saved),
    };
    let mut node = Gossiper::new(config, me, 7, now).unwrap();
    node.handle_timeout(now);
    node
}

pub(crate) fn ann() -> Gossiper {
    node("ann", Vec::new(), RequestPolicy::Keys(Vec::new()))
}

pub(crate) fn owner(entries: Vec<(Key, Entry)>) -> Gossiper {
    node("owner", entries, RequestPolicy::Keys(vec!["*".to_owned()]))
}

/// What `node` has of its own is told to `to`.
pub(crate) fn tell(node: &Gossiper, to: &mut Gossiper, now: Time) {
    tell_part(node, to, now, 1 << 20);
}

/// As much of it as `room` bytes hold.
pub(crate) fn tell_part(node: &Gossiper, to: &mut Gossiper, now: Time, room: usize) {
    let name = node.name().clone();
    let address = node.address();
    let heartbeat = Heartbeat(0);
    let id = name.id();
    let introduction = Introduction { name, address, heartbeat, age: Duration::ZERO, is_unreachable: false };
    let replica = node.replica(id).unwrap();
    let theirs = to.replica(id).map(|known| (known.generation(), known.max_version()));
    let deltas = replica.build_delta(id, &introduction, theirs, now.moment, room).into_iter().collect();
    let head = HeartbeatState { generation: node.generation(), heartbeat };
    let sender = Sender { id, head, max: replica.max_version() };
    let message =
        Message { sender, exchange: 0, body: Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }) };
    to.handle_message(now, MessageSource::Datagram { from: address, len: 100 }, message).unwrap();
}

pub(crate) fn key(key: &str) -> Key {
    Key::new(key).unwrap()
}

pub(crate) fn shown(node: &Gossiper, prefix: &str) -> usize {
    let own = node.replica(node.name().id()).unwrap();
    own.entries().filter(|(key, entry)| key.as_str().starts_with(prefix) && entry.value.is_some()).count()
}

/// What an owner remembers of these nodes.
fn remembered(names: impl Iterator<Item = String>) -> Vec<(Key, Entry)> {
    let epoch = 1;
    let sequence = 1;
    let outcomes = 0;
    let watermark = Value::from([epoch, sequence, outcomes]);
    names
        .map(|name| (key(&format!("tidings/ack/{name}")), Entry::new(Some(watermark.clone()), Version(1))))
        .collect()
}

/// Ann asks `owner` once, which hears of it.
fn ask(ann: &mut Gossiper, owner: &mut Gossiper) {
    tell(owner, ann, at(1));
    ann.request(at(1), owner.name(), Request::new(key("color"), Some("green".into())), MINUTE).unwrap();
    tell(ann, owner, at(1));
    tell(owner, ann, at(1));
}

#[test]
fn an_owner_that_remembers_enough_forgets_one_that_is_not_known_any_more() {
    let mut owner = owner(remembered((0..REQUESTERS).map(|number| format!("old-{number}"))));
    let mut ann = ann();
    ask(&mut ann, &mut owner);
    assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(_))))));
    assert_eq!(shown(&owner, "tidings/ack/"), REQUESTERS);
    assert_eq!(shown(&owner, "tidings/ack/ann"), 1);
}

/// A sixteenth of what an owner may have: above that, room is made first.
#[test]
fn an_owner_that_remembers_too_many_bytes_forgets_one_that_is_not_known_any_more() {
    let old = || remembered((0..10).map(|number| format!("old-{number}")));
    let full = owner(old());
    let bytes = full.replica(full.name().id()).unwrap().bytes();
    for (max_bytes, left) in [(16 * bytes, 11), (16 * bytes - 1, 10)] {
        let requests = RequestPolicy::Keys(vec!["*".to_owned()]);
        let config = Config { requests, max_bytes, ..Config::new("test") };
        let mut ann = ann();
        let mut owner = begin("owner", old(), config, at(0));
        ask(&mut ann, &mut owner);
        assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Applied(_))))));
        assert_eq!(shown(&owner, "tidings/ack/"), left, "{max_bytes}");
    }
}

#[test]
fn a_requester_too_many_waits_where_all_the_others_are_known() {
    let names = || (0..REQUESTERS).map(|number| format!("old-{number}"));
    let mut owner = owner(remembered(names()));
    let others: Vec<_> =
        names().map(|name| node(&name, Vec::new(), RequestPolicy::Keys(Vec::new()))).collect();
    owner.warm_start(at(0), &Gossiper::warm_start_nodes(&others));
    let mut ann = ann();
    ask(&mut ann, &mut owner);
    owner.handle_timeout(at(2));
    tell(&owner, &mut ann, at(3));
    assert_eq!(ann.poll_request_outcome(), None);
    assert_eq!((shown(&owner, "tidings/ack/"), shown(&owner, "color")), (REQUESTERS, 0));
    ann.handle_timeout(at(61));
    assert!(matches!(ann.poll_request_outcome(), Some((_, Err(UnansweredReason::Late)))));
}

#[test]
fn a_value_is_that_much_shorter_that_the_request_is_a_value_itself() {
    let mut ann = ann();
    let mut owner = owner(Vec::new());
    tell(&owner, &mut ann, at(1));
    let mut ask = |len| {
        let request = Request::new(key("color"), Some(Value::from(vec![7; len])));
        ann.request(at(1), owner.name(), request, MINUTE)
    };
    let refused = ask(Value::MAX_LEN).unwrap_err();
    let RequestError::Write(WriteError::ValueTooLong { most, .. }) = refused else { panic!("{refused}") };
    assert!(ask(most + 1).is_err());
    ask(most).unwrap();
    tell(&ann, &mut owner, at(1));
    let (_, found) = owner.value(owner.name(), "color").unwrap();
    assert_eq!(found.value.as_bytes().len(), most);
}

/// What nobody can have asked is no request, and what nobody would read is not granted. What can be, is.
#[test]
fn a_request_beyond_belief_is_not_granted() {
    let year: u64 = 365 * 24 * 3_600_000;
    let believable = at(0).wall.0 + 23 * 3_600_000;
    for (epoch, life, is_one) in [
        (believable, 1, true),
        (believable, 10 * year, true),
        (believable, 0, false),
        (believable, 10 * year + 1, false),
        (believable, u64::MAX, false),
        (at(0).wall.0 + year, 1, false),
        (u64::MAX, 1, false),
    ] {
        let mut owner = owner(Vec::new());
        let mut out = Writer::default();
        out.write_u64(owner.name().id().0);
        out.write_varint(epoch);
        out.write_varint(1);
        let has_a_life = 8;
        out.write_u8(has_a_life);
        out.write_length_prefixed(b"color");
        out.write_length_prefixed(b"green");
        out.write_varint(life);
        let posted = (key("tidings/req/00"), Entry::new(Some(Value::from(out.into_bytes())), Version(1)));
        let mallory = node("mallory", vec![posted], RequestPolicy::Keys(Vec::new()));
        tell(&mallory, &mut owner, at(1));
        assert_eq!(shown(&owner, "color"), usize::from(is_one), "{epoch} {life}");
        assert_eq!(shown(&owner, "tidings/ack/"), usize::from(epoch == believable), "{epoch} {life}");
    }
}

/// A node that hears of itself what it cannot have asked goes on as if it had not heard.
#[test]
fn a_watermark_that_nobody_reaches_stops_nobody() {
    for sequence in [1 << 62, (1 << 61) + 1, u64::MAX] {
        let mut out = Writer::default();
        out.write_varint(at(0).wall.0);
        out.write_varint(sequence);
        out.write_varint(0);
        let watermark = Entry::new(Some(Value::from(out.into_bytes())), Version(1));
        let forger =
            node("forger", vec![(key("tidings/ack/ann"), watermark)], RequestPolicy::Keys(Vec::new()));
        let mut ann = ann();
        let mut owner = owner(Vec::new());
        tell(&forger, &mut ann, at(1));
        tell(&owner, &mut ann, at(1));
        let request = || Request::new(key("color"), Some("green".into()));
        ann.request(at(1), forger.name(), request(), MINUTE).unwrap();
        ask(&mut ann, &mut owner);
        assert!(
            matches!(ann.poll_request_outcome(), Some((id, Ok(RequestOutcome::Applied(_)))) if id.sequence == 2)
        );
    }
}

/// A lease: one takes it, and the next one only once it shows nothing any more.
#[test]
fn a_key_may_be_expected_to_show_nothing() {
    let mut ann = ann();
    let mut owner = owner(Vec::new());
    tell(&owner, &mut ann, at(1));
    for (second, is_taken) in [(1, true), (2, false), (12, true)] {
        owner.handle_timeout(at(second));
        let request = Request {
            expected: Some(ABSENT_REVISION),
            lifetime: Lifetime::ttl(Duration::from_secs(10)),
            ..Request::new(key("lease"), Some("ann".into()))
        };
        ann.request(at(second), owner.name(), request, MINUTE).unwrap();
        tell(&ann, &mut owner, at(second));
        tell(&owner, &mut ann, at(second));
        let (_, outcome) = ann.poll_request_outcome().unwrap();
        assert_eq!(matches!(outcome, Ok(RequestOutcome::Applied(_))), is_taken, "{second} s: {outcome:?}");
        assert_eq!(
            matches!(outcome, Ok(RequestOutcome::Conflict(Some(_)))),
            !is_taken,
            "{second} s: {outcome:?}"
        );
    }
}

#[test]
fn what_nobody_waits_for_is_withdrawn() {
    let mut ann = ann();
    let owner = owner(Vec::new());
    tell(&owner, &mut ann, at(1));
    let request = Request::new(key("color"), None);
    let id = ann.request(at(1), owner.name(), request, MINUTE).unwrap();
    assert_eq!(shown(&ann, "tidings/req/"), 1);
    ann.withdraw_request(at(2), id);
    ann.withdraw_request(at(2), id);
    assert_eq!(
        (shown(&ann, "tidings/req/"), ann.poll_request_outcome()),
        (0, Some((id, Err(UnansweredReason::Late))))
    );
    assert_eq!(ann.poll_request_outcome(), None);
}

/// Strangers that ask for what nobody may have take a part of what an owner may have, and its own writes the rest.
#[test]
fn refusals_leave_an_owner_its_room() {
    let max_bytes = 64 << 10;
    let config = Config { max_bytes, ..Config::new("test") };
    let me =
        Identity { name: NodeName::new("owner").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let mut owner = Gossiper::new(config, me, 7, at(0)).unwrap();
    owner.handle_timeout(at(0));
    for number in 0..600 {
        let mut stranger = node(&format!("stranger-{number}"), Vec::new(), RequestPolicy::Keys(Vec::new()));
        tell(&owner, &mut stranger, at(1));
        for _ in 0..8 {
            let request = Request::new(key("color"), Some("green".into()));
            stranger.request(at(1), owner.name(), request, MINUTE).unwrap();
        }
        tell(&stranger, &mut owner, at(1));
    }
    let own = owner.replica(owner.name().id()).unwrap();
    let most = max_bytes / 16 + 1_024;
    assert!((1_024..most).contains(&own.bytes()), "{} bytes", own.bytes());
}

/// The user decides after the key has expired, and before this node had anything else to do.
#[test]
fn what_expired_while_the_user_decided_is_not_what_was_expected() {
    let mut owner = node("owner", Vec::new(), RequestPolicy::Decided);
    let lifetime = Lifetime::ttl(Duration::from_secs(10));
    let version = owner.set_with_lifetime(at(0), [(key("color"), Value::from("red"))], lifetime).unwrap();
    let mut ann = ann();
    tell(&owner, &mut ann, at(1));
    let expected = Some((owner.generation(), version));
    let request = Request { expected, ..Request::new(key("color"), Some("green".into())) };
    ann.request(at(1), owner.name(), request, MINUTE).unwrap();
    tell(&ann, &mut owner, at(9));
    let question = owner.poll_incoming_request().unwrap();
    owner.handle_decision(at(11), &question, Ok(()));
    tell(&owner, &mut ann, at(11));
    assert!(matches!(ann.poll_request_outcome(), Some((_, Ok(RequestOutcome::Conflict(None))))));
}

/// Each request is asked about once, also one after the other.
#[test]
fn the_user_decides_each_request_once() {
    let mut ann = ann();
    let mut owner = node("owner", Vec::new(), RequestPolicy::Decided);
    tell(&owner, &mut ann, at(1));
    for value in ["red", "green"] {
        ann.request(at(1), owner.name(), Request::new(key("color"), Some(value.into())), MINUTE).unwrap();
    }
    tell(&ann, &mut owner, at(1));
    for value in ["red", "green"] {
        owner.handle_timeout(at(2));
        let question = owner.poll_incoming_request().unwrap();
        assert_eq!(question.request.value, Some(Value::from(value)));
        assert_eq!(owner.poll_incoming_request(), None);
        owner.handle_decision(at(2), &question, Ok(()));
        owner.handle_decision(at(2), &question, Err("too late".to_owned()));
    }
    tell(&owner, &mut ann, at(2));
    let answers: Vec<_> =
        std::iter::from_fn(|| ann.poll_request_outcome()).map(|(_, answer)| answer).collect();
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RequestOutcome::Applied(_)))), "{answers:?}");
    assert_eq!(answers.len(), 2);
    assert_eq!(owner.poll_incoming_request(), None);
}

#[test]
fn a_write_is_the_same_in_the_next_life_if_the_owner_kept_it() {
    let config = || Config::new("test");
    let holds = |value: &str, version| (key("lease"), Entry::new(Some(value.into()), Version(version)));
    let saved = SavedState {
        generation: Generation(5),
        max: Version(7),
        entries: vec![holds("ann", 7)],
        ..SavedState::default()
    };
    let me = |saved| Identity {
        name: NodeName::new("owner").unwrap(),
        address: ([10, 0, 0, 1], 1).into(),
        saved: Some(saved),
    };
    let mut owner = Gossiper::new(config(), me(saved.clone()), 7, at(0)).unwrap();
    let renew =
        |expected| Request { expected: Some(expected), ..Request::new(key("lease"), Some("ann".into())) };
    // Neither a write of a life that it does not know, nor one that is not in what it kept.
    for other in [
        (Generation(4), Version(7)),
        (Generation(5), Version(6)),
        (Generation(5), Version(8)),
        ABSENT_REVISION,
    ] {
        assert!(
            matches!(owner.compare_and_write(at(1), renew(other)), Err(WriteError::Conflict { .. })),
            "{other:?}"
        );
    }
    let renewed = owner.compare_and_write(at(1), renew((Generation(5), Version(7)))).unwrap();
    assert_eq!(renewed, Version(8));
    // By now the key shows another write, though the other life may have had one of that number, too.
    for version in [7, 8] {
        let again = owner.compare_and_write(at(1), renew((Generation(5), Version(version))));
        assert!(matches!(again, Err(WriteError::Conflict { .. })), "{version}");
    }
    // An older copy of the disk does not have the write.
    let copy = SavedState { max: Version(3), entries: vec![holds("bob", 3)], ..saved };
    let mut owner = Gossiper::new(config(), me(copy), 7, at(0)).unwrap();
    for _ in 0..4 {
        owner.compare_and_write(at(1), Request::new(key("lease"), Some("bob".into()))).unwrap();
    }
    let late = owner.compare_and_write(at(1), renew((Generation(5), Version(7))));
    assert!(matches!(late, Err(WriteError::Conflict { .. })), "{late:?}");
}

/// Whoever holds a lease keeps it, however often its owner restarts meanwhile.
#[test]
fn a_write_is_the_same_after_several_lives() {
    let config = || Config { durable: true, ..Config::new("test") };
    let mut saved: Option<SavedState> = None;
    let mut lease = None;
    for life in 0..9 {
        let name = NodeName::new("owner").unwrap();
        let me = Identity { name, address: ([10, 0, 0, 1], 1).into(), saved: saved.take() };
        let now = at(60 * life);
        let mut owner = Gossiper::new(config(), me, 7, now).unwrap();
        let mut save = |owner: &mut Gossiper| {
            owner.handle_timeout(now);
            while let Some(persist) = owner.poll_persist() {
                owner.handle_persisted(now, persist.mark);
                saved = Some(persist.saved);
            }
        };
        save(&mut owner);
        let expected = *lease.get_or_insert_with(|| {
            let version = owner.set(now, [(key("lease"), "ann".into())]).unwrap();
            (owner.generation(), version)
        });
        owner.set(now, [(key("life"), life.to_string())].map(|(key, life)| (key, life.into()))).unwrap();
        save(&mut owner);
        assert_eq!(shown(&owner, "tidings/lives"), 0, "nobody else needs that");
        let renew = |expected| Request { expected: Some(expected), ..Request::new(key("lease"), None) };
        let (generation, version) = expected;
        for other in [(Generation(generation.0 + 1), version), (generation, Version(version.0 + 1))] {
            assert!(
                matches!(owner.compare_and_write(now, renew(other)), Err(WriteError::Conflict { .. })),
                "{other:?}"
            );
        }
        if life == 8 {
            owner.compare_and_write(now, renew(expected)).unwrap();
        }
    }
}
