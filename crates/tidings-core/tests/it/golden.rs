//! Messages as they are on the wire, byte for byte: one file in `tests/golden` for each kind.
//!
//! Nodes of the last release read what this one writes, and the other way round: a change of these bytes breaks rolling
//! upgrades. Where that is meant, `UPDATE_EXPECT=1 cargo test -p tidings-core-tests golden` writes the files anew.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use expect_test::expect_file;
use tidings_core::wire::{PROTOCOL_VERSION, Reader, WireError};
use tidings_core::{
    Ack, Body, CheckResponse, CompactDuration, Cookie, DeathCertificate, Delta, DeltaBatch, DeltaSpan,
    DigestEntry, DigestFingerprints, DigestWindow, Entry, Evidence, Fetch, FetchPieces, Generation,
    GenerationRefusal, Heartbeat, HeartbeatEntry, HeartbeatState, Instance, Introduction, JoinStatus, Key,
    Message, MessageCodec, Moment, NameHolder, NodeId, NodeName, Padding, Piece, Push, QueryId, ReplyPart,
    ReplyReceipt, Rumor, Sender, ShortHeartbeat, ShortHeartbeats, SketchCell, Summary, Syn, Value, Version,
    WallClock, WriteQuota,
};

const LIFE: u64 = 1_799_999_000_000;

fn id(name: &str) -> NodeId {
    NodeName::new(name).unwrap().id()
}

fn v4() -> SocketAddr {
    "10.0.0.7:8434".parse().unwrap()
}

fn v6() -> SocketAddr {
    "[fd00::1:7]:8435".parse().unwrap()
}

fn line(name: &str, max: u64) -> DigestEntry {
    DigestEntry { id: id(name), generation: Generation(LIFE), max: Version(max) }
}

fn lines() -> Vec<DigestEntry> {
    vec![line("ann", 300), line("bob", 0), DigestEntry::unknown(id("eve"))]
}

fn head(name: &str, later: u64, heartbeat: u64, age: u64) -> HeartbeatEntry {
    let generation = Generation(LIFE + later);
    let heartbeat = Heartbeat(heartbeat);
    HeartbeatEntry { id: id(name), generation, heartbeat, age: Duration::from_millis(age) }
}

fn heads() -> Vec<HeartbeatEntry> {
    vec![head("ann", 0, 127, 0), head("bob", 5_000, 128, 70_000)]
}

fn evidence() -> Evidence {
    Evidence {
        head: head("ann", 0, 100, 9_000),
        since: Duration::from_millis(4_000),
        until: Duration::from_millis(150),
        accusers: vec![(id("bob"), 2), (id("carl"), 130)],
    }
}

fn acquittal() -> Evidence {
    let since = Duration::ZERO;
    Evidence { head: head("bob", 0, 12, 1), since, until: since, accusers: vec![] }
}

fn sketch() -> Vec<SketchCell> {
    vec![
        SketchCell { id: id("ann").0, generation: LIFE, max: 300, check: 0x89ab_cdef },
        SketchCell { id: id("ann").0 ^ id("bob").0, generation: 0, max: 7, check: 1 },
    ]
}

fn window() -> DigestWindow {
    let mut lines = vec![line("ann", 300), line("bob", 0)];
    lines.sort_by_key(|line| line.id);
    DigestWindow { first: NodeId(0), last: NodeId(u64::MAX), lines }
}

fn introduction(name: &str, address: SocketAddr) -> Introduction {
    let heartbeat = Heartbeat(200);
    let age = Duration::from_millis(1_500);
    Introduction { name: NodeName::new(name).unwrap(), address, heartbeat, age, is_unreachable: false }
}

fn entry(key: &str, value: Option<&str>, version: u64) -> (Key, Entry) {
    (Key::new(key).unwrap(), Entry::new(value.map(Value::from), Version(version)))
}

/// A reset with an IPv4 address and a tombstone, a run from the middle, and the first run of a newcomer with an IPv6
/// address and two entries of one version.
fn deltas() -> Vec<Delta> {
    let delta = |name, introduction, span, [through, gc, max]: [u64; 3], entries| Delta {
        owner: id(name),
        generation: Generation(LIFE),
        introduction,
        span,
        through: Version(through),
        gc: Version(gc),
        max: Version(max),
        entries,
    };
    let whole = vec![entry("colour", Some("green"), 7), entry("gone", None, 150)];
    let next = vec![entry("é/load", Some(""), 301)];
    let first = vec![entry("a", Some("1"), 1), entry("b", Some("2"), 1)];
    vec![
        delta("ann", Some(introduction("ann", v4())), DeltaSpan::Reset, [150, 6, 150], whole),
        delta("bob", None, DeltaSpan::After(Version(300)), [301, 20, 400], next),
        delta("dora", Some(introduction("dora", v6())), DeltaSpan::After(Version(0)), [1, 0, 1], first),
    ]
}

/// A value with three seconds to live, an ephemeral one, and one that is both.
fn lives() -> Delta {
    let mut delta = deltas().swap_remove(2);
    delta.entries = vec![entry("a", Some("1"), 1), entry("b", Some("2"), 1), entry("c", Some("3"), 1)];
    for (place, expires, is_ephemeral) in [(0, true, false), (1, false, true), (2, true, true)] {
        let entry = &mut delta.entries[place].1;
        entry.is_ephemeral = is_ephemeral;
        entry.expires = if expires { Moment::from_micros(3_000_000) } else { Moment::NEVER };
    }
    delta
}

/// That a node was forgotten an hour ago, which is remembered for two.
fn forgotten() -> Delta {
    let head = HeartbeatState { generation: Generation(LIFE), heartbeat: Heartbeat(1_000) };
    let entered = Moment::from_micros(-3_600_000_000);
    let until = Moment::from_micros(7_200_000_000);
    Delta::forgotten(
        id("bob"),
        DeathCertificate { name: NodeName::new("bob").unwrap(), head, entered, until },
    )
}

/// The deltas as a node sends them that has marked all the introduced nodes as unreachable.
fn deltas_with_verdicts() -> Vec<Delta> {
    let mut deltas = deltas();
    for introduction in deltas.iter_mut().filter_map(|delta| delta.introduction.as_mut()) {
        introduction.is_unreachable = true;
    }
    deltas
}

#[allow(clippy::too_many_lines)] // One of each kind.
fn bodies() -> Vec<(&'static str, Body)> {
    let summary = Summary(0x0123_4567_89ab_cdef);
    let cookie = Some(Cookie(0xfedc_ba98_7654_3210));
    let heads = heads();
    let lines = lines();
    let deltas = deltas();
    let large = vec![line("carl", 9)];
    let some = vec![evidence(), acquittal()];
    let window = Some(window());
    let share = Some(WriteQuota { limit: 900, wants: WriteQuota::MAX_RATE });
    let syn = |is_pull| Syn {
        is_pull,
        summary,
        heads: heads.clone(),
        evidence: some.clone(),
        lines: lines.clone(),
        marks: None,
        sketch: sketch(),
        window: window.clone(),
        cookie,
        share,
        unreachable: Vec::new(),
        rejected: Vec::new(),
    };
    let ack = Ack {
        summary,
        heads: heads.clone(),
        beats: Some(ShortHeartbeats {
            first: 300,
            beats: vec![ShortHeartbeat {
                round: 40_000,
                age: CompactDuration::from_duration(Duration::from_millis(1_500)),
            }],
        }),
        evidence: some.clone(),
        lines: lines.clone(),
        missing: Vec::new(),
        deltas: deltas.clone(),
        large: large.clone(),
        has_much: true,
        cookie,
        share,
        newcomer: None,
        outdated: Vec::new(),
    };
    let newcomer = Some(JoinStatus { informed_ago: Some(Duration::from_millis(1_500)) });
    let push = Push {
        summary,
        heads: heads.clone(),
        evidence: some.clone(),
        lines: lines.clone(),
        window: window.clone(),
        deltas: deltas.clone(),
        large: large.clone(),
    };
    let rumor = Rumor {
        evidence: some.clone(),
        lines: lines.clone(),
        deltas: deltas.clone(),
        wants_feedback: true,
        is_of_topics: false,
    };
    let topics = Rumor { lines: lines.clone(), is_of_topics: true, ..Rumor::default() };
    let offset = 900;
    let checksum = 0xdead_beef;
    let bytes = b"the middle".to_vec();
    let age = Duration::from_millis(1_500);
    let piece = Piece { line: line("ann", 300), total: 70_000, checksum, age, offset, bytes };
    let query = QueryId(0x0123_4567_89ab_cdef);
    let start = 0x0011_2233;
    let marks = Some(DigestFingerprints { is_whole: true, marks: vec![0x1234, 0xfedc] });
    vec![
        ("syn", Body::Syn(syn(false))),
        ("syn_marks", Body::Syn(Syn { marks, ..syn(false) })),
        ("syn_unreachable", Body::Syn(Syn { unreachable: vec![0x1122_3344, 0, 1, 2], ..syn(false) })),
        ("syn_rejected", Body::Syn(Syn { rejected: large.clone(), ..syn(false) })),
        ("pull", Body::Syn(syn(true))),
        ("ack", Body::Ack(ack.clone())),
        ("ack_newcomer", Body::Ack(Ack { newcomer, ..ack.clone() })),
        ("ack_outdated", Body::Ack(Ack { outdated: large.clone(), ..ack.clone() })),
        ("ack_missing", Body::Ack(Ack { missing: vec![0xfedc], ..ack })),
        ("ack2", Body::Ack2(DeltaBatch { deltas, large, has_much: true })),
        ("ack2_lives", Body::Ack2(DeltaBatch { deltas: vec![lives()], ..DeltaBatch::default() })),
        ("ack2_verdicts", Body::Ack2(DeltaBatch { deltas: deltas_with_verdicts(), ..DeltaBatch::default() })),
        ("ack2_forgotten", Body::Ack2(DeltaBatch { deltas: vec![forgotten()], ..DeltaBatch::default() })),
        ("refusal", Body::Refusal(GenerationRefusal { clock: WallClock(LIFE), others: vec![v4(), v6()] })),
        ("help", Body::Help(evidence())),
        ("report", Body::Report(acquittal())),
        ("push", Body::Push(push)),
        ("rumor", Body::Rumor(rumor)),
        ("rumor_topics", Body::Rumor(topics)),
        ("ask", Body::Ask(lines.clone())),
        ("fetch", Body::Fetch(Fetch { lines, window })),
        ("fetch_pieces", Body::FetchPieces(FetchPieces { line: line("ann", 300), offset, count: 16 })),
        ("piece", Body::Piece(piece)),
        ("who", Body::Who(Instance(0x1122_3344_5566_7788))),
        ("namesake_nobody", Body::Namesake(NameHolder::Nobody)),
        ("namesake_me", Body::Namesake(NameHolder::Me(Instance(0x8877_6655_4433_2211)))),
        ("namesake_replacement", Body::Namesake(NameHolder::Replacement(Instance(0x8877_6655_4433_2211)))),
        ("namesake_at", Body::Namesake(NameHolder::At(v6()))),
        ("namesake_gone", Body::Namesake(NameHolder::Gone(Some(v6())))),
        ("namesake_forgotten", Body::Namesake(NameHolder::Gone(None))),
        ("reply", Body::Reply(ReplyPart { query, start, offset: 300, bytes: b"an answer".to_vec() })),
        ("receipt", Body::Receipt(ReplyReceipt { query, start, through: 309 })),
        ("check", Body::Check(Padding(20))),
        ("seen", Body::Seen(CheckResponse { clock: WallClock(LIFE), from: v4(), padding: Padding(3) })),
    ]
}

fn messages() -> impl Iterator<Item = (&'static str, Message)> {
    let head = HeartbeatState { generation: Generation(LIFE), heartbeat: Heartbeat(1_000) };
    let sender = Sender { id: id("carl"), head, max: Version(9) };
    bodies().into_iter().map(move |(name, body)| (name, Message { sender, exchange: 0x0a0b_0c0d, body }))
}

/// `bytes` with the frame and each section on a line of its own.
fn picture(name: &str, bytes: &[u8]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let mut text = format!("# {name}\n{} # 'T', version, highest version, kind\n", hex(&bytes[..4]));
    writeln!(text, "{} # cluster tag\n{} # checksum", hex(&bytes[4..8]), hex(&bytes[8..12])).unwrap();
    let mut rest = Reader::new(&bytes[12..]);
    let mut at = 12;
    while !rest.is_empty() {
        let tag = rest.read_u8().unwrap();
        let content = rest.read_length_prefixed().unwrap();
        let start = at;
        at = content.as_ptr() as usize - bytes.as_ptr() as usize + content.len();
        writeln!(text, "{} # {}", hex(&bytes[start..at]), section(tag)).unwrap();
    }
    text
}

fn section(tag: u8) -> &'static str {
    const NAMES: [&str; 30] = [
        "sender",
        "exchange",
        "summary",
        "heads",
        "lines",
        "window",
        "deltas",
        "clock",
        "others",
        "evidence",
        "large",
        "much",
        "cookie",
        "pieces",
        "whose",
        "sketch",
        "beats",
        "feedback",
        "share",
        "topics",
        "replies",
        "from",
        "padding",
        "gone",
        "marks",
        "unreachable",
        "newcomer",
        "rejected",
        "verdicts",
        "outdated",
    ];
    NAMES[usize::from(tag) - 1]
}

/// What such a picture shows.
fn bytes_of(picture: &str) -> Vec<u8> {
    let code = picture.lines().flat_map(|line| line.split('#').next());
    code.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

#[test]
fn r43_golden_messages_are_written_and_read_byte_for_byte() {
    let seal = MessageCodec::new("golden");
    for (name, message) in messages() {
        let golden = expect_file![format!("../golden/{name}.hex")];
        golden.assert_eq(&picture(name, &seal.encode(&message)));
        assert_eq!(seal.decode(&bytes_of(&golden.data())), Ok(message), "{name}");
    }
}

/// A later release speaks the version that both know, says that it reads a higher one, and adds sections.
#[test]
fn r43_golden_messages_of_a_later_release_are_understood() {
    let seal = MessageCodec::new("golden");
    for (name, message) in messages() {
        let mut bytes = seal.encode(&message);
        bytes[2] = PROTOCOL_VERSION + 1;
        bytes.extend([100, 3, 1, 2, 3, 101, 0, 200, 1, 9]);
        seal.update_checksum(&mut bytes);
        assert_eq!(seal.decode(&bytes), Ok(message), "{name}");
    }
}

#[test]
fn r43_golden_messages_in_a_later_version_are_refused_as_such() {
    let seal = MessageCodec::new("golden");
    for (name, message) in messages() {
        let mut bytes = seal.encode(&message);
        bytes[1] = PROTOCOL_VERSION + 1;
        bytes[2] = PROTOCOL_VERSION + 1;
        seal.update_checksum(&mut bytes);
        let refused = seal.decode(&bytes).unwrap_err();
        assert_eq!(refused, WireError::Version(PROTOCOL_VERSION + 1), "{name}");
        assert_eq!(refused.reason(), "version");
    }
}

#[test]
fn verdicts_must_name_introductions_in_rising_order() {
    let seal = MessageCodec::new("golden");
    let (_, message) = messages().find(|(name, _)| *name == "ack2").unwrap();
    let introduced = deltas().iter().position(|delta| delta.introduction.is_some()).unwrap();
    let plain = deltas().iter().position(|delta| delta.introduction.is_none()).unwrap();
    let decodes = |positions: &[usize]| {
        let mut bytes = seal.encode(&message);
        bytes.extend(
            [&[29, positions.len()], positions].concat().into_iter().map(|n| u8::try_from(n).unwrap()),
        );
        seal.update_checksum(&mut bytes);
        seal.decode(&bytes).is_ok()
    };
    assert!(decodes(&[introduced]));
    for positions in [&[][..], &[plain], &[introduced, introduced], &[99]] {
        assert!(!decodes(positions), "{positions:?}");
    }
}
