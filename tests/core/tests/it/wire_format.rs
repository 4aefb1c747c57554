//! Property tests of the wire format, for datagrams and streams.
//!
//! Every message round-trips, corrupted bytes are rejected, and no datagram exceeds the configured size. The
//! functions at the top of the file are proptest strategies that generate each kind of message.

use std::net::SocketAddr;
use std::time::Duration;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::RngAlgorithm;
use tidings_core::internal::{
    Ack, Body, CompactDuration, ConnectivityResponse, Cookie, DeathCertificate, Delta, DeltaBatch, DeltaSpan,
    DigestEntry, DigestFingerprints, DigestWindow, Evidence, Fetch, FetchPieces, GenerationRefusal,
    HeartbeatEntry, HeartbeatState, Introduction, JoinStatus, MessageParts, NameHolder, Padding, Piece,
    ProcessId, Push, ReplyPart, ReplyReceipt, Rumor, Sender, ShortHeartbeat, ShortHeartbeats, SketchCell,
    Summary, Syn, TransferRequest, WriteQuota,
};
use tidings_core::{
    Config, Entry, FrameDecoder, Generation, Gossiper, Heartbeat, Identity, Key, Message, MessageCodec,
    MessageSource, Mode, Moment, NodeId, NodeName, QueryId, Time, Transmit, Value, Version, WallClock,
    WireError, decode_bare, encode_bare, frame,
};

fn digest_entry() -> impl Strategy<Value = DigestEntry> {
    let known = (any::<u64>(), 1..u64::MAX, any::<u64>());
    let known = known.prop_map(|(id, generation, max)| DigestEntry {
        id: NodeId(id),
        generation: Generation(generation),
        max: Version(max),
    });
    prop_oneof![4 => known, 1 => any::<u64>().prop_map(|id| DigestEntry::unknown(NodeId(id)))]
}

fn heartbeat_state() -> impl Strategy<Value = HeartbeatState> {
    (1..u64::MAX, any::<u64>()).prop_map(|(generation, heartbeat)| HeartbeatState {
        generation: Generation(generation),
        heartbeat: Heartbeat(heartbeat),
    })
}

fn heartbeat_entry() -> impl Strategy<Value = HeartbeatEntry> {
    (any::<u64>(), heartbeat_state(), any::<u32>()).prop_map(|(id, state, age)| HeartbeatEntry {
        id: NodeId(id),
        generation: state.generation,
        heartbeat: state.heartbeat,
        age: Duration::from_millis(age.into()),
    })
}

fn failure_evidence() -> impl Strategy<Value = Evidence> {
    let accusers = vec((any::<u64>().prop_map(NodeId), any::<u32>()), 0..20);
    (heartbeat_entry(), any::<[u32; 2]>(), accusers).prop_map(|(heartbeat, [since, until], accusers)| {
        Evidence {
            heartbeat,
            since: Duration::from_millis(since.into()),
            until: Duration::from_millis(until.into()),
            accusers,
        }
    })
}

fn sketch_cells() -> impl Strategy<Value = Vec<SketchCell>> {
    let cell = (any::<u64>(), any::<u64>(), any::<u64>(), any::<u32>());
    vec(cell.prop_map(|(id, generation, max, check)| SketchCell { id, generation, max, check }), 0..9)
}

fn digest_window() -> impl Strategy<Value = DigestWindow> {
    btree_map(any::<u64>(), (1..u64::MAX, any::<u64>()), 0..9).prop_map(|entries| DigestWindow {
        first: NodeId(entries.keys().next().copied().unwrap_or(3)),
        last: NodeId(entries.keys().next_back().copied().unwrap_or(4)),
        digest_entries: entries
            .into_iter()
            .map(|(id, (generation, max))| DigestEntry {
                id: NodeId(id),
                generation: Generation(generation),
                max: Version(max),
            })
            .collect(),
    })
}

fn address() -> impl Strategy<Value = SocketAddr> {
    let v4 = (1..=223_u8, any::<[u8; 3]>()).prop_map(|(a, [b, c, d])| [a, b, c, d].into());
    let v6 = any::<[u16; 7]>().prop_map(|[b, c, d, e, f, g, h]| [0xfd00, b, c, d, e, f, g, h].into());
    (prop_oneof![v4, v6], 1..=u16::MAX)
        .prop_map(|(ip, port): (std::net::IpAddr, u16)| SocketAddr::new(ip, port))
}

fn node_introduction() -> impl Strategy<Value = Introduction> {
    let parts = ("[A-Za-z0-9._-]{1,64}", address(), any::<u64>(), any::<u32>(), any::<bool>());
    parts.prop_map(|(name, address, heartbeat, age, is_unreachable)| Introduction {
        name: NodeName::new(&name).unwrap(),
        address,
        heartbeat: Heartbeat(heartbeat),
        age: Duration::from_millis(age.into()),
        is_unreachable,
    })
}

/// The longest duration that the wire format accepts: ten years, in milliseconds.
const TEN_YEARS_MILLIS: i64 = 10 * 365 * 24 * 3_600 * 1_000;

fn death_certificate_delta() -> impl Strategy<Value = Delta> {
    let numbers = (any::<u64>(), 1..u64::MAX, 0..1_u64 << 63, 0..=TEN_YEARS_MILLIS, 0..=TEN_YEARS_MILLIS);
    ("[A-Za-z0-9._-]{1,64}", numbers).prop_map(|(name, (owner, generation, heartbeat, age, remaining))| {
        let name = NodeName::new(&name).unwrap();
        let heartbeat_state =
            HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) };
        let forgotten_at = Moment::from_micros(-1_000 * age);
        let expires_at = Moment::from_micros(1_000 * remaining);
        Delta::forgotten(
            NodeId(owner),
            DeathCertificate { name, heartbeat: heartbeat_state, entered: forgotten_at, until: expires_at },
        )
    })
}

fn delta() -> impl Strategy<Value = Delta> {
    prop_oneof![5 => key_entries_delta(), 1 => death_certificate_delta()]
}

fn key_entries_delta() -> impl Strategy<Value = Delta> {
    let keys = btree_set("[a-zé/]{1,12}", 0..5);
    let value = (option::of(vec(any::<u8>(), 0..40)), option::of(1..=TEN_YEARS_MILLIS), any::<bool>());
    let values = vec((0..3_u64, value), 5);
    let numbers = (any::<u64>(), 1..u64::MAX, 0..1_000_u64, 0..1_000_u64, any::<bool>());
    (node_introduction(), keys, values, numbers).prop_map(
        |(introduction, keys, values, (owner, generation, base_version, extra_versions, is_reset))| {
            let after = if is_reset { 0 } else { base_version };
            let mut version = after;
            let mut entries = Vec::new();
            for (key, (step, (value, ttl_millis, is_ephemeral))) in keys.iter().zip(values) {
                version += step.max(u64::from(version == 0));
                let entry = Entry::new(value.map(Value::from), Version(version));
                let expires =
                    ttl_millis.map_or(Moment::NEVER, |ttl_millis| Moment::from_micros(ttl_millis * 1_000));
                let is_tombstone = entry.value.is_none();
                let entry = if is_tombstone { entry } else { Entry { expires, is_ephemeral, ..entry } };
                entries.push((Key::new(key).unwrap(), entry));
            }
            Delta {
                owner: NodeId(owner),
                generation: Generation(generation),
                introduction: (after == 0).then_some(introduction),
                span: if is_reset { DeltaSpan::Reset } else { DeltaSpan::After(Version(after)) },
                through: Version(version + extra_versions),
                gc: Version(if is_reset { extra_versions } else { extra_versions.min(after) }),
                max: Version(version + if is_reset { extra_versions } else { 2 * extra_versions }),
                entries,
            }
        },
    )
}

/// Generates a connectivity check or its response.
fn connectivity_check_body() -> impl Strategy<Value = Body> {
    let padding = || (0..300_u16).prop_map(Padding);
    let response = (any::<u64>(), address(), padding());
    let response = response.prop_map(|(clock, from, padding)| ConnectivityResponse {
        clock: WallClock(clock),
        from,
        padding,
    });
    prop_oneof![padding().prop_map(Body::ConnectivityCheck), response.prop_map(Body::ConnectivityResponse)]
}

fn digest_entries() -> impl Strategy<Value = Vec<DigestEntry>> {
    vec(digest_entry(), 0..9)
}

fn heartbeats_and_evidence() -> impl Strategy<Value = (Vec<HeartbeatEntry>, Vec<Evidence>)> {
    (vec(heartbeat_entry(), 0..9), vec(failure_evidence(), 0..3))
}

fn cookie() -> impl Strategy<Value = Option<Cookie>> {
    option::of(any::<u64>().prop_map(Cookie))
}

fn write_quota() -> impl Strategy<Value = Option<WriteQuota>> {
    option::of(
        (0..=WriteQuota::MAX_RATE, 0..=WriteQuota::MAX_RATE)
            .prop_map(|(limit, wants)| WriteQuota { limit, wants }),
    )
}

fn unreachable_id_xor_sums() -> impl Strategy<Value = Vec<u32>> {
    proptest::sample::select(&[0_usize, 1, 2, 4, 8, 16]).prop_flat_map(|count| vec(any::<u32>(), count))
}

fn syn_body() -> impl Strategy<Value = Body> {
    let fingerprints = option::of((any::<bool>(), vec(any::<u16>(), 0..9)));
    let fingerprints = fingerprints.prop_map(|fingerprints| {
        fingerprints.map(|(is_whole, fingerprints)| DigestFingerprints { is_whole, fingerprints })
    });
    let syn = (
        any::<bool>(),
        any::<u64>(),
        heartbeats_and_evidence(),
        (digest_entries(), fingerprints),
        sketch_cells(),
        option::of(digest_window()),
        (cookie(), write_quota(), unreachable_id_xor_sums(), digest_entries()),
    );
    syn.prop_map(
        |(
            is_pull,
            summary_hash,
            (heartbeats, evidence),
            (entries, fingerprints),
            sketch,
            window,
            extra_fields,
        )| {
            let summary = Summary(summary_hash);
            let (cookie, quota, unreachable, rejected) = extra_fields;
            Body::Syn(Syn {
                is_pull,
                summary,
                heartbeats,
                evidence,
                digest_entries: entries,
                fingerprints,
                sketch,
                window,
                cookie,
                write_quota: quota,
                unreachable,
                rejected,
            })
        },
    )
}

fn ack_body() -> impl Strategy<Value = Body> {
    let missing = vec(any::<u16>(), 0..9);
    let ack = (
        any::<u64>(),
        heartbeats_and_evidence(),
        (digest_entries(), missing),
        vec(delta(), 0..4),
        digest_entries(),
        any::<bool>(),
        (cookie(), write_quota()),
    );
    ack.prop_map(
        |(
            summary_hash,
            (heartbeats, evidence),
            (entries, missing),
            deltas,
            large_entries,
            is_far_behind,
            (cookie, quota),
        )| {
            let short_heartbeats = summary_hash
                .to_be_bytes()
                .map(|byte| ShortHeartbeat { round: u16::from(byte) << 7, age: CompactDuration(byte) })
                .to_vec();
            let short_heartbeats =
                heartbeats.is_empty().then_some(ShortHeartbeats { first: 3, short_heartbeats });
            let join_status = match summary_hash % 3 {
                0 => None,
                1 => Some(JoinStatus { informed_ago: None }),
                _ => Some(JoinStatus { informed_ago: Some(Duration::from_millis(summary_hash >> 40)) }),
            };
            let summary = Summary(summary_hash);
            Body::Ack(Ack {
                accepts_watch: summary_hash % 3 == 0,
                health_notice: None,
                outdated: if summary_hash % 2 == 0 { large_entries.clone() } else { Vec::new() },
                summary,
                heartbeats,
                short_heartbeats,
                evidence,
                digest_entries: entries,
                missing,
                deltas,
                oversized: large_entries,
                is_far_behind,
                cookie,
                write_quota: quota,
                newcomer: join_status,
            })
        },
    )
}

/// Generates one of three kinds of message body: part of a bulk state transfer, a reply to a query, or the
/// acknowledgement of such a reply.
fn transfer_or_reply_body() -> impl Strategy<Value = Body> {
    let fetch = (digest_entries(), option::of(digest_window()));
    let fetch = fetch.prop_map(|(digest_entries, window)| {
        let accepts_compression = window.is_some();
        Body::Fetch(Fetch {
            digest_entries,
            window,
            accepts_compression,
            transfer: TransferRequest::default(),
        })
    });
    let fetch_pieces = (digest_entry(), any::<u32>(), any::<u32>());
    let fetch_pieces = fetch_pieces.prop_map(|(entry, offset, count)| {
        Body::FetchPieces(FetchPieces {
            digest_entry: entry,
            offset,
            count,
            transfer: TransferRequest::default(),
        })
    });
    let piece =
        (digest_entry(), any::<u32>(), 0..100_000_u64, 0..1_000_u32, 0..1_000_u32, vec(any::<u8>(), 1..40));
    let piece = piece.prop_map(|(entry, checksum, age, offset, remaining_bytes, bytes)| {
        let total = offset + u32::try_from(bytes.len()).unwrap() + remaining_bytes;
        let age = Duration::from_millis(age);
        Body::Piece(Piece { digest_entry: entry, total, checksum, age, offset, bytes })
    });
    let reply = (any::<u64>(), any::<u32>(), 0..u32::MAX - 40, vec(any::<u8>(), 0..40));
    let reply = reply.prop_map(|(query, start, offset, bytes)| {
        Body::Reply(ReplyPart { query: QueryId(query), start, offset, bytes })
    });
    let receipt = (any::<u64>(), any::<u32>(), any::<u32>()).prop_map(|(query, start, through)| {
        Body::Receipt(ReplyReceipt { query: QueryId(query), start, through })
    });
    prop_oneof![fetch, fetch_pieces, piece, reply, receipt]
}

/// Generates a message that asks which process uses a node name, or its response.
fn name_check_body() -> impl Strategy<Value = Body> {
    let who_body = any::<u64>().prop_map(|process_id| Body::NameQuery(ProcessId(process_id)));
    let name_holder = prop_oneof![
        any::<u64>().prop_map(|process_id| NameHolder::Me(ProcessId(process_id))),
        any::<u64>().prop_map(|process_id| NameHolder::Replacement(ProcessId(process_id))),
        address().prop_map(NameHolder::At),
        option::of(address()).prop_map(NameHolder::Gone),
        Just(NameHolder::Nobody),
    ];
    prop_oneof![who_body, name_holder.prop_map(Body::NameQueryResponse)]
}

fn message() -> impl Strategy<Value = Message> {
    let sender = (any::<u64>(), heartbeat_state(), any::<u64>());
    let sender = sender.prop_map(|(id, heartbeat_state, max)| Sender {
        id: NodeId(id),
        heartbeat: heartbeat_state,
        max: Version(max),
    });
    let ack2 = (vec(delta(), 0..4), digest_entries(), any::<bool>()).prop_map(
        |(deltas, large_entries, is_far_behind)| {
            Body::Ack2(DeltaBatch { deltas, oversized: large_entries, is_far_behind })
        },
    );
    let push = (
        any::<u64>(),
        heartbeats_and_evidence(),
        digest_entries(),
        option::of(digest_window()),
        vec(delta(), 0..4),
        digest_entries(),
    );
    let push =
        push.prop_map(|(summary_hash, (heartbeats, evidence), entries, window, deltas, large_entries)| {
            Body::Push(Push {
                summary: Summary(summary_hash),
                heartbeats,
                evidence,
                digest_entries: entries,
                window,
                deltas,
                oversized: large_entries,
            })
        });
    let rumor = (vec(failure_evidence(), 0..3), digest_entries(), vec(delta(), 0..4), any::<(bool, bool)>());
    let rumor = rumor.prop_map(|(evidence, entries, deltas, (wants_feedback, is_of_topics))| {
        let crashed = entries.get(1).copied();
        Body::Rumor(Rumor {
            evidence,
            digest_entries: entries,
            deltas,
            wants_feedback,
            is_of_topics,
            crashed,
        })
    });
    let rumors = prop_oneof![rumor, vec(digest_entry(), 1..9).prop_map(Body::RumorRequest)];
    let refusal = (any::<u64>(), vec(address(), 0..4)).prop_map(|(clock, other_addresses)| {
        Body::Refusal(GenerationRefusal { clock: WallClock(clock), others: other_addresses })
    });
    let help = failure_evidence().prop_map(Body::IndirectProbe);
    let report = failure_evidence().prop_map(Body::ProbeReport);
    let other_bodies = prop_oneof![ack2, push, refusal, help, report, rumors, connectivity_check_body()];
    let bodies = prop_oneof![2 => syn_body(), 2 => ack_body(), 7 => other_bodies, 5 => transfer_or_reply_body(), 2 => name_check_body()];
    (sender, any::<u32>(), bodies).prop_map(|(sender, exchange, body)| Message::new(sender, exchange, body))
}

fn now() -> Time {
    Time { moment: Moment::from_micros(5_000_000), wall: WallClock(1_800_000_000_000) }
}

fn start_node(max_datagram_bytes: usize, mode: Mode) -> Gossiper {
    let identity =
        Identity { name: NodeName::new("me").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let mut node = Gossiper::new(
        Config { datagram: max_datagram_bytes, mode, ..Config::new("test") },
        identity,
        1,
        now(),
    )
    .unwrap();
    node.handle_timeout(now());
    assert!(node.has_started());
    node
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![Just(Mode::PushPull), Just(Mode::Push), Just(Mode::Pull)]
}

proptest! {
    // In an unoptimised build, the default random generator takes longer than the code under test.
    #![proptest_config(ProptestConfig { rng_algorithm: RngAlgorithm::XorShift, ..ProptestConfig::with_cases(500) })]

    #[test]
    fn every_message_round_trips_through_the_codec(message in message()) {
        let codec = MessageCodec::new("test");
        let bare = encode_bare(&message);
        prop_assert_eq!(decode_bare(&bare, 0), Ok(message.clone()));
        prop_assert_eq!(codec.add_frame_header(&bare), codec.encode(&message));
        prop_assert_eq!(codec.strip_frame_header(&codec.encode(&message)), Ok(bare));
        let codec = MessageCodec::new("test");
        prop_assert_eq!(codec.decode(&codec.encode(&message), 0), Ok(message));
    }

    #[test]
    fn message_of_another_cluster_is_rejected(message in message()) {
        let bytes = MessageCodec::new("test").encode(&message);
        prop_assert_eq!(MessageCodec::new("other").decode(&bytes, 0), Err(WireError::Cluster));
    }

    #[test]
    fn flipped_bit_is_detected(message in message(), position in any::<prop::sample::Index>()) {
        let codec = MessageCodec::new("test");
        let mut bytes = codec.encode(&message);
        let bit = position.index(8 * bytes.len());
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(codec.decode(&bytes, 0).is_err(), "bit {}", bit);
    }

    #[test]
    fn truncated_message_is_rejected(message in message(), position in any::<prop::sample::Index>()) {
        let codec = MessageCodec::new("test");
        let bytes = codec.encode(&message);
        prop_assert!(codec.decode(&bytes[..position.index(bytes.len())], 0).is_err());
    }

    /// An encoded message is mutated and then given a valid checksum. Either it fails to decode, or the
    /// receiving node replies with at most three times as many bytes as it received.
    #[test]
    fn mutated_message_causes_no_panic_or_amplification(
        message in message(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        tail in vec(any::<u8>(), 0..6),
        mode in mode(),
    ) {
        let codec = MessageCodec::new("test");
        let mut bytes = codec.encode(&message);
        bytes.extend(tail);
        for (position, byte) in changes {
            let position = 12 + position.index(bytes.len() - 12);
            bytes[position] = byte;
        }
        codec.update_checksum(&mut bytes);
        if let Ok(message) = codec.decode(&bytes, 0) {
            let mut node = start_node(1_200, mode);
            let from = ([10, 0, 0, 9], 9).into();
            let _ = node.handle_message(now(), MessageSource::Datagram { from, len: bytes.len() }, message.clone());
            let mut response_bytes = 0;
            while let Some(transmit) = node.poll_transmit() {
                let Transmit::Datagram { to, message } = transmit else { continue };
                prop_assert!(codec.encode(&message).len() <= 1_200);
                response_bytes += if to == from { codec.encode(&message).len() } else { 0 };
            }
            prop_assert!(response_bytes <= 3 * bytes.len(), "{} for {} bytes of {:?}", response_bytes, bytes.len(), message);
            let stream = node.handle_stream(now()).unwrap();
            let _ = node.handle_message(now(), MessageSource::Stream { stream, len: bytes.len() }, message);
        }
    }

    /// The datagram size limit holds whatever state the node has and whatever messages it receives.
    #[test]
    fn no_datagram_exceeds_the_configured_size(
        deltas in vec(delta(), 0..60),
        messages in vec(message(), 1..6),
        max_datagram_bytes in 512..1_500_usize,
        mode in mode(),
    ) {
        let codec = MessageCodec::new("test");
        let from = SocketAddr::from(([10, 0, 0, 9], 9));
        let source = MessageSource::Datagram { from, len: 65_000 };
        let mut node = start_node(max_datagram_bytes, mode);
        let with_plausible_sender = |mut message: Message| {
            message.sender_mut().heartbeat = HeartbeatState { generation: Generation(1_799_999_999_999), heartbeat: Heartbeat(1) };
            message.sender_mut().max = Version(9);
            message
        };
        for mut delta in deltas {
            delta.generation = Generation(1_799_999_999_000);
            if let Some(introduction) = &mut delta.introduction {
                delta.owner = introduction.name.id();
                introduction.heartbeat = Heartbeat(7);
            }
            let message = Message::new(messages[0].sender(), 1, Body::Ack2(DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() }));
            let _ = node.handle_message(now(), source, with_plausible_sender(message));
        }
        for message in messages {
            let _ = node.handle_message(now(), source, with_plausible_sender(message));
        }
        node.handle_seeds(now(), vec![from]);
        // The timers make the node start a round, so it sends something even if no message needed a response.
        for seconds in 0..3 {
            let moment = now().moment + Duration::from_secs(seconds);
            node.handle_timeout(Time { moment, ..now() });
        }
        let mut datagram_count = 0;
        while let Some(transmit) = node.poll_transmit() {
            let Transmit::Datagram { message, .. } = transmit else { continue };
            let len = codec.encode(&message).len();
            prop_assert!(len <= max_datagram_bytes, "{} of {} bytes: {:?}", len, max_datagram_bytes, message);
            datagram_count += 1;
        }
        prop_assert!(datagram_count > 0);
    }
}

/// Decodes all messages of a stream whose bytes arrive as `chunks`.
fn decode_stream<'a>(
    codec: &MessageCodec,
    max_message_len: usize,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Vec<Message>, WireError> {
    let mut decoder = FrameDecoder::new(max_message_len);
    let mut messages = Vec::new();
    for chunk in chunks {
        decoder.push(chunk);
        while let Some(bytes) = decoder.next_message()? {
            messages.push(codec.decode(&bytes, 0)?);
        }
    }
    if decoder.is_mid_message() { Err(WireError::Truncated) } else { Ok(messages) }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn stream_decodes_to_the_same_messages_however_it_is_chunked(
        messages in vec(message(), 0..5),
        cuts in vec(any::<prop::sample::Index>(), 0..9),
    ) {
        let codec = MessageCodec::new("test");
        let stream: Vec<u8> = messages.iter().flat_map(|message| frame(&codec.encode(message))).collect();
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
        cuts.extend([0, stream.len()]);
        cuts.sort_unstable();
        let chunks = cuts.windows(2).map(|bounds| &stream[bounds[0]..bounds[1]]);
        prop_assert_eq!(decode_stream(&codec, stream.len(), chunks), Ok(messages.clone()));
        prop_assert_eq!(decode_stream(&codec, stream.len(), stream.chunks(1)), Ok(messages));
    }

    #[test]
    fn message_over_the_stream_limit_is_rejected(
        first_message in message(),
        message in message(),
        has_body in any::<bool>(),
    ) {
        let codec = MessageCodec::new("test");
        let first_bytes = codec.encode(&first_message);
        let last_bytes = codec.encode(&message);
        let max_message_len = first_bytes.len().max(last_bytes.len());
        // The length prefix alone triggers the error, before any byte of the message arrives.
        let mut stream = frame(&first_bytes);
        stream.extend(u32::try_from(max_message_len + 1).unwrap().to_be_bytes());
        stream.extend(if has_body { &last_bytes[..] } else { &[] });
        let mut decoder = FrameDecoder::new(max_message_len);
        decoder.push(&stream);
        prop_assert_eq!(decoder.next_message(), Ok(Some(first_bytes)));
        prop_assert_eq!(decoder.next_message(), Err(WireError::TooLong));
        prop_assert_eq!(decode_stream(&codec, max_message_len, [&frame(&last_bytes)[..]]), Ok(vec![message]));
    }

    #[test]
    fn flipped_bit_on_a_stream_is_detected(
        messages in vec(message(), 1..4),
        position in any::<prop::sample::Index>(),
    ) {
        let codec = MessageCodec::new("test");
        let mut stream: Vec<u8> = messages.iter().flat_map(|message| frame(&codec.encode(message))).collect();
        let bit = position.index(8 * stream.len());
        stream[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(decode_stream(&codec, 1 << 20, [&stream[..]]).is_err(), "bit {}", bit);
    }
}

/// A later release may add sections, which this release must skip.
#[test]
fn unknown_sections_are_skipped() {
    let codec = MessageCodec::new("test");
    let sender = Sender {
        id: NodeId(1),
        heartbeat: HeartbeatState { generation: Generation(2), heartbeat: Heartbeat(3) },
        max: Version(4),
    };
    let message = Message::new(sender, 5, Body::Ack2(DeltaBatch::default()));
    let mut bytes = codec.encode(&message);
    bytes.extend([200, 2, 7, 7]);
    codec.update_checksum(&mut bytes);
    assert_eq!(codec.decode(&bytes, 0), Ok(message));
}
