//! Compares encoded messages with golden bytes: one file in `tests/golden` for each kind of message.
//!
//! This release and the previous one must read each other's messages, so a change to these bytes breaks
//! rolling upgrades. If the change is intended, `UPDATE_EXPECT=1 cargo test -p tidings-core-tests golden` rewrites
//! the files.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use expect_test::expect_file;
use tidings_core::internal::{
    Ack, Body, CompactDuration, ConnectivityResponse, Cookie, DeathCertificate, Delta, DeltaBatch, DeltaSpan,
    DigestEntry, DigestFingerprints, DigestWindow, Evidence, Fetch, FetchPieces, GenerationRefusal,
    HeartbeatEntry, HeartbeatState, Introduction, JoinStatus, MessageParts, NameHolder, Padding, Piece,
    ProcessId, Push, Reader, ReplyPart, ReplyReceipt, Rumor, Sender, ShortHeartbeat, ShortHeartbeats,
    SketchCell, Summary, Syn, TransferRequest, WriteQuota,
};
use tidings_core::{
    Entry, Generation, Heartbeat, Key, Message, MessageCodec, Moment, NodeId, NodeName, PROTOCOL_VERSION,
    QueryId, Value, Version, WallClock, WireError,
};

const GENERATION: u64 = 1_799_999_000_000;

fn node_id(name: &str) -> NodeId {
    NodeName::new(name).unwrap().id()
}

fn ipv4_address() -> SocketAddr {
    "10.0.0.7:8434".parse().unwrap()
}

fn ipv6_address() -> SocketAddr {
    "[fd00::1:7]:8435".parse().unwrap()
}

fn digest_entry(name: &str, max_version: u64) -> DigestEntry {
    DigestEntry { id: node_id(name), generation: Generation(GENERATION), max: Version(max_version) }
}

fn digest_entries() -> Vec<DigestEntry> {
    vec![digest_entry("ann", 300), digest_entry("bob", 0), DigestEntry::unknown(node_id("eve"))]
}

fn heartbeat_entry(name: &str, generation_offset: u64, heartbeat: u64, age_millis: u64) -> HeartbeatEntry {
    let generation = Generation(GENERATION + generation_offset);
    let heartbeat = Heartbeat(heartbeat);
    HeartbeatEntry { id: node_id(name), generation, heartbeat, age: Duration::from_millis(age_millis) }
}

fn heartbeat_entries() -> Vec<HeartbeatEntry> {
    vec![heartbeat_entry("ann", 0, 127, 0), heartbeat_entry("bob", 5_000, 128, 70_000)]
}

fn failure_evidence() -> Evidence {
    Evidence {
        heartbeat: heartbeat_entry("ann", 0, 100, 9_000),
        since: Duration::from_millis(4_000),
        until: Duration::from_millis(150),
        accusers: vec![(node_id("bob"), 2), (node_id("carl"), 130)],
    }
}

fn refutation() -> Evidence {
    let since = Duration::ZERO;
    Evidence { heartbeat: heartbeat_entry("bob", 0, 12, 1), since, until: since, accusers: vec![] }
}

fn sketch_cells() -> Vec<SketchCell> {
    vec![
        SketchCell { id: node_id("ann").0, generation: GENERATION, max: 300, check: 0x89ab_cdef },
        SketchCell { id: node_id("ann").0 ^ node_id("bob").0, generation: 0, max: 7, check: 1 },
    ]
}

fn digest_window() -> DigestWindow {
    let mut digest_entries = vec![digest_entry("ann", 300), digest_entry("bob", 0)];
    digest_entries.sort_by_key(|entry| entry.id);
    DigestWindow { first: NodeId(0), last: NodeId(u64::MAX), digest_entries }
}

fn node_introduction(name: &str, address: SocketAddr) -> Introduction {
    let heartbeat = Heartbeat(200);
    let age = Duration::from_millis(1_500);
    Introduction { name: NodeName::new(name).unwrap(), address, heartbeat, age, is_unreachable: false }
}

fn entry(key: &str, value: Option<&str>, version: u64) -> (Key, Entry) {
    (Key::new(key).unwrap(), Entry::new(value.map(Value::from), Version(version)))
}

/// Returns three deltas. The first is a reset (it replaces the whole replica), with an IPv4 address and a
/// tombstone. The second is incremental. The third is the first delta of a new node, with an IPv6 address and
/// two entries of the same version.
fn deltas() -> Vec<Delta> {
    let delta = |name, introduction, span, [through, gc, max]: [u64; 3], entries| Delta {
        owner: node_id(name),
        generation: Generation(GENERATION),
        introduction,
        span,
        through: Version(through),
        gc: Version(gc),
        max: Version(max),
        entries,
    };
    let reset_entries = vec![entry("colour", Some("green"), 7), entry("gone", None, 150)];
    let incremental_entries = vec![entry("é/load", Some(""), 301)];
    let initial_entries = vec![entry("a", Some("1"), 1), entry("b", Some("2"), 1)];
    vec![
        delta(
            "ann",
            Some(node_introduction("ann", ipv4_address())),
            DeltaSpan::Reset,
            [150, 6, 150],
            reset_entries,
        ),
        delta("bob", None, DeltaSpan::After(Version(300)), [301, 20, 400], incremental_entries),
        delta(
            "dora",
            Some(node_introduction("dora", ipv6_address())),
            DeltaSpan::After(Version(0)),
            [1, 0, 1],
            initial_entries,
        ),
    ]
}

/// Returns a delta with three values: one with a TTL of three seconds, one that is ephemeral, and one that is
/// both.
fn delta_with_lifetimes() -> Delta {
    let mut delta = deltas().swap_remove(2);
    delta.entries = vec![entry("a", Some("1"), 1), entry("b", Some("2"), 1), entry("c", Some("3"), 1)];
    for (index, has_ttl, is_ephemeral) in [(0, true, false), (1, false, true), (2, true, true)] {
        let entry = &mut delta.entries[index].1;
        entry.is_ephemeral = is_ephemeral;
        entry.expires = if has_ttl { Moment::from_micros(3_000_000) } else { Moment::NEVER };
    }
    delta
}

/// Returns the death certificate of a node that was forgotten an hour ago. The certificate is kept for two
/// more hours.
fn death_certificate_delta() -> Delta {
    let heartbeat_state = HeartbeatState { generation: Generation(GENERATION), heartbeat: Heartbeat(1_000) };
    let forgotten_at = Moment::from_micros(-3_600_000_000);
    let expires_at = Moment::from_micros(7_200_000_000);
    Delta::forgotten(
        node_id("bob"),
        DeathCertificate {
            name: NodeName::new("bob").unwrap(),
            heartbeat: heartbeat_state,
            entered: forgotten_at,
            until: expires_at,
        },
    )
}

/// Returns [`deltas`] as sent by a node that considers the owners unreachable. Only deltas that carry their
/// owner's name and address get the unreachable flag.
fn deltas_marking_nodes_unreachable() -> Vec<Delta> {
    let mut deltas = deltas();
    for introduction in deltas.iter_mut().filter_map(|delta| delta.introduction.as_mut()) {
        introduction.is_unreachable = true;
    }
    deltas
}

#[allow(clippy::too_many_lines)] // The list has one message of each kind.
fn sample_bodies() -> Vec<(&'static str, Body)> {
    let summary = Summary(0x0123_4567_89ab_cdef);
    let cookie = Some(Cookie(0xfedc_ba98_7654_3210));
    let heartbeats = heartbeat_entries();
    let digest_entries = digest_entries();
    let deltas = deltas();
    let large_entries = vec![digest_entry("carl", 9)];
    let evidence_list = vec![failure_evidence(), refutation()];
    let window = Some(digest_window());
    let quota = Some(WriteQuota { limit: 900, wants: WriteQuota::MAX_RATE });
    let syn = |is_pull| Syn {
        is_pull,
        summary,
        heartbeats: heartbeats.clone(),
        evidence: evidence_list.clone(),
        digest_entries: digest_entries.clone(),
        fingerprints: None,
        sketch: sketch_cells(),
        window: window.clone(),
        cookie,
        write_quota: quota,
        unreachable: Vec::new(),
        rejected: Vec::new(),
    };
    let ack = Ack {
        summary,
        heartbeats: heartbeats.clone(),
        short_heartbeats: Some(ShortHeartbeats {
            first: 300,
            short_heartbeats: vec![ShortHeartbeat {
                round: 40_000,
                age: CompactDuration::from_duration(Duration::from_millis(1_500)),
            }],
        }),
        evidence: evidence_list.clone(),
        digest_entries: digest_entries.clone(),
        missing: Vec::new(),
        deltas: deltas.clone(),
        oversized: large_entries.clone(),
        is_far_behind: true,
        cookie,
        write_quota: quota,
        newcomer: None,
        outdated: Vec::new(),
        accepts_watch: false,
        health_notice: None,
    };
    let join_status = Some(JoinStatus { informed_ago: Some(Duration::from_millis(1_500)) });
    let push = Push {
        summary,
        heartbeats: heartbeats.clone(),
        evidence: evidence_list.clone(),
        digest_entries: digest_entries.clone(),
        window: window.clone(),
        deltas: deltas.clone(),
        oversized: large_entries.clone(),
    };
    let rumor = Rumor {
        evidence: evidence_list.clone(),
        digest_entries: digest_entries.clone(),
        deltas: deltas.clone(),
        wants_feedback: true,
        is_of_topics: false,
        crashed: None,
    };
    let topic_rumor =
        Rumor { digest_entries: digest_entries.clone(), is_of_topics: true, ..Rumor::default() };
    let offset = 900;
    let checksum = 0xdead_beef;
    let bytes = b"the middle".to_vec();
    let age = Duration::from_millis(1_500);
    let piece = Piece { digest_entry: digest_entry("ann", 300), total: 70_000, checksum, age, offset, bytes };
    let query = QueryId(0x0123_4567_89ab_cdef);
    let start = 0x0011_2233;
    let fingerprints = Some(DigestFingerprints { is_whole: true, fingerprints: vec![0x1234, 0xfedc] });
    vec![
        ("syn", Body::Syn(syn(false))),
        ("syn_marks", Body::Syn(Syn { fingerprints, ..syn(false) })),
        ("syn_unreachable", Body::Syn(Syn { unreachable: vec![0x1122_3344, 0, 1, 2], ..syn(false) })),
        ("syn_rejected", Body::Syn(Syn { rejected: large_entries.clone(), ..syn(false) })),
        ("pull", Body::Syn(syn(true))),
        ("ack", Body::Ack(ack.clone())),
        ("ack_newcomer", Body::Ack(Ack { newcomer: join_status, ..ack.clone() })),
        ("ack_accepts_watch", Body::Ack(Ack { accepts_watch: true, ..ack.clone() })),
        ("rumor_crashed", Body::Rumor(Rumor { crashed: Some(large_entries[0]), ..Rumor::default() })),
        ("watch", Body::Watch),
        ("unwatch", Body::Unwatch),
        ("ack_outdated", Body::Ack(Ack { outdated: large_entries.clone(), ..ack.clone() })),
        ("ack_missing", Body::Ack(Ack { missing: vec![0xfedc], ..ack })),
        ("ack2", Body::Ack2(DeltaBatch { deltas, oversized: large_entries, is_far_behind: true })),
        (
            "ack2_lives",
            Body::Ack2(DeltaBatch { deltas: vec![delta_with_lifetimes()], ..DeltaBatch::default() }),
        ),
        (
            "ack2_verdicts",
            Body::Ack2(DeltaBatch { deltas: deltas_marking_nodes_unreachable(), ..DeltaBatch::default() }),
        ),
        (
            "ack2_forgotten",
            Body::Ack2(DeltaBatch { deltas: vec![death_certificate_delta()], ..DeltaBatch::default() }),
        ),
        (
            "refusal",
            Body::Refusal(GenerationRefusal {
                clock: WallClock(GENERATION),
                others: vec![ipv4_address(), ipv6_address()],
            }),
        ),
        ("help", Body::IndirectProbe(failure_evidence())),
        ("report", Body::ProbeReport(refutation())),
        ("push", Body::Push(push)),
        ("rumor", Body::Rumor(rumor)),
        ("rumor_topics", Body::Rumor(topic_rumor)),
        ("ask", Body::RumorRequest(digest_entries.clone())),
        (
            "fetch",
            Body::Fetch(Fetch {
                digest_entries,
                window,
                accepts_compression: false,
                transfer: TransferRequest::default(),
            }),
        ),
        (
            "fetch_pieces",
            Body::FetchPieces(FetchPieces {
                digest_entry: digest_entry("ann", 300),
                offset,
                count: 16,
                transfer: TransferRequest::default(),
            }),
        ),
        ("piece", Body::Piece(piece)),
        ("who", Body::NameQuery(ProcessId(0x1122_3344_5566_7788))),
        ("namesake_nobody", Body::NameQueryResponse(NameHolder::Nobody)),
        ("namesake_me", Body::NameQueryResponse(NameHolder::Me(ProcessId(0x8877_6655_4433_2211)))),
        (
            "namesake_replacement",
            Body::NameQueryResponse(NameHolder::Replacement(ProcessId(0x8877_6655_4433_2211))),
        ),
        ("namesake_at", Body::NameQueryResponse(NameHolder::At(ipv6_address()))),
        ("namesake_gone", Body::NameQueryResponse(NameHolder::Gone(Some(ipv6_address())))),
        ("namesake_forgotten", Body::NameQueryResponse(NameHolder::Gone(None))),
        ("reply", Body::Reply(ReplyPart { query, start, offset: 300, bytes: b"an answer".to_vec() })),
        ("receipt", Body::Receipt(ReplyReceipt { query, start, through: 309 })),
        ("check", Body::ConnectivityCheck(Padding(20))),
        (
            "seen",
            Body::ConnectivityResponse(ConnectivityResponse {
                clock: WallClock(GENERATION),
                from: ipv4_address(),
                padding: Padding(3),
            }),
        ),
    ]
}

fn sample_messages() -> impl Iterator<Item = (&'static str, Message)> {
    let heartbeat_state = HeartbeatState { generation: Generation(GENERATION), heartbeat: Heartbeat(1_000) };
    let sender = Sender { id: node_id("carl"), heartbeat: heartbeat_state, max: Version(9) };
    sample_bodies().into_iter().map(move |(name, body)| (name, Message::new(sender, 0x0a0b_0c0d, body)))
}

/// Formats a message as a golden file: hex bytes, with each part of the header and each section on its own
/// labelled line.
fn annotated_hex_dump(name: &str, bytes: &[u8]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let mut text = format!("# {name}\n{} # 'T', version, highest version, kind\n", hex(&bytes[..4]));
    writeln!(text, "{} # cluster tag\n{} # checksum", hex(&bytes[4..8]), hex(&bytes[8..12])).unwrap();
    let mut reader = Reader::new(&bytes[12..]);
    let mut section_end = 12;
    while !reader.is_empty() {
        let tag = reader.read_u8().unwrap();
        let content = reader.read_length_prefixed().unwrap();
        let section_start = section_end;
        section_end = content.as_ptr() as usize - bytes.as_ptr() as usize + content.len();
        writeln!(text, "{} # {}", hex(&bytes[section_start..section_end]), section_name(tag)).unwrap();
    }
    text
}

fn section_name(tag: u8) -> &'static str {
    const SECTION_NAMES: [&str; 32] = [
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
        "accepts watch",
        "crashed",
    ];
    SECTION_NAMES[usize::from(tag) - 1]
}

/// Parses the output of [`annotated_hex_dump`] back into bytes.
fn parse_hex_dump(hex_dump: &str) -> Vec<u8> {
    let hex_lines = hex_dump.lines().flat_map(|line| line.split('#').next());
    hex_lines.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

#[test]
fn messages_encode_to_and_decode_from_the_golden_bytes() {
    let codec = MessageCodec::new("golden");
    for (name, message) in sample_messages() {
        let golden_file = expect_file![format!("../../../../crates/tidings-core/tests/golden/{name}.hex")];
        golden_file.assert_eq(&annotated_hex_dump(name, &codec.encode(&message)));
        assert_eq!(codec.decode(&parse_hex_dump(&golden_file.data()), 0), Ok(message), "{name}");
    }
}

/// A message from a later release is encoded in the protocol version that both sides know. It also advertises
/// a higher version and has extra sections, and must still decode.
#[test]
fn decoder_accepts_unknown_sections_from_later_releases() {
    let codec = MessageCodec::new("golden");
    for (name, message) in sample_messages() {
        let mut bytes = codec.encode(&message);
        bytes[2] = PROTOCOL_VERSION + 1;
        bytes.extend([100, 3, 1, 2, 3, 101, 0, 200, 1, 9]);
        codec.update_checksum(&mut bytes);
        assert_eq!(codec.decode(&bytes, 0), Ok(message), "{name}");
    }
}

#[test]
fn decoder_rejects_a_later_protocol_version() {
    let codec = MessageCodec::new("golden");
    for (name, message) in sample_messages() {
        let mut bytes = codec.encode(&message);
        bytes[1] = PROTOCOL_VERSION + 1;
        bytes[2] = PROTOCOL_VERSION + 1;
        codec.update_checksum(&mut bytes);
        let error = codec.decode(&bytes, 0).unwrap_err();
        assert_eq!(error, WireError::Version(PROTOCOL_VERSION + 1), "{name}");
        assert_eq!(error.reason(), "version");
    }
}

#[test]
fn unreachable_verdicts_require_valid_ascending_node_indices() {
    let codec = MessageCodec::new("golden");
    let (_, message) = sample_messages().find(|(name, _)| *name == "ack2").unwrap();
    let with_introduction = deltas().iter().position(|delta| delta.introduction.is_some()).unwrap();
    let without_introduction = deltas().iter().position(|delta| delta.introduction.is_none()).unwrap();
    let decodes = |positions: &[usize]| {
        let mut bytes = codec.encode(&message);
        bytes.extend(
            [&[29, positions.len()], positions].concat().into_iter().map(|byte| u8::try_from(byte).unwrap()),
        );
        codec.update_checksum(&mut bytes);
        codec.decode(&bytes, 0).is_ok()
    };
    assert!(decodes(&[with_introduction]));
    for positions in [&[][..], &[without_introduction], &[with_introduction, with_introduction], &[99]] {
        assert!(!decodes(positions), "{positions:?}");
    }
}
