//! Tests the codec against bytes captured from real Cassandra nodes.
//!
//! Each line of `captured.txt` holds the name of a capture, its kind, and its bytes in hexadecimal.

use tidings_cassandra::{
    Accept, Body, DecodeError, FrameDecoder, Framing, Initiate, JavaString, Message, encode_frame,
};

/// Returns the name and bytes of each sample of real Cassandra traffic in `captured.txt` whose kind (the
/// second column, such as `initiate` or `lz4`) is in `kinds`.
pub(crate) fn captures_of_kinds(kinds: &[&str]) -> Vec<(&'static str, Vec<u8>)> {
    let lines = include_str!("captured.txt").lines().filter(|line| !line.starts_with('#'));
    let records = lines.map(|line| line.split(' ').collect::<Vec<_>>());
    let parse_byte = |hex: &str, offset| u8::from_str_radix(&hex[offset..offset + 2], 16).expect("a byte");
    let parse_hex = |hex: &str| (0..hex.len()).step_by(2).map(|offset| parse_byte(hex, offset)).collect();
    records
        .filter(|fields| kinds.contains(&fields[1]))
        .map(|fields| (fields[0], parse_hex(fields[2])))
        .collect()
}

fn captured_bytes(name: &str) -> Vec<u8> {
    let kinds = ["initiate", "accept", "crc", "lz4", "message", "probe"];
    captures_of_kinds(&kinds)
        .into_iter()
        .find(|(capture_name, _)| *capture_name == name)
        .expect("it was captured")
        .1
}

/// Decodes all messages in the byte stream of a connection.
pub(crate) fn decode_messages(framing: Framing, bytes: &[u8]) -> Result<Vec<Message>, DecodeError> {
    let mut decoder = FrameDecoder::new(framing);
    decoder.push(bytes);
    std::iter::from_fn(|| decoder.next_message().transpose()).collect()
}

pub(crate) fn captured_message(name: &str) -> Message {
    decode_messages(Framing::Crc, &captured_bytes(name)).expect("it can be read").remove(0)
}

#[test]
fn captured_frames_and_messages_round_trip() {
    let framed_captures = captures_of_kinds(&["crc"]).into_iter().chain(
        captures_of_kinds(&["message"]).into_iter().map(|(name, message)| (name, encode_frame(&message))),
    );
    let mut checked_count = 0;
    for (name, bytes) in framed_captures {
        let messages =
            decode_messages(Framing::Crc, &bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        let [message] = &messages[..] else { panic!("{name}: {} messages", messages.len()) };
        assert!(!matches!(message.body, Body::Other { .. }), "{name}: {message:?}");
        assert_eq!(encode_frame(&message.encode(13)), bytes, "{name}");
        checked_count += 1;
    }
    assert_eq!(checked_count, 37);
}

#[test]
fn valid_handshakes_round_trip_and_corrupt_handshakes_are_rejected() {
    for (name, bytes) in captures_of_kinds(&["initiate"]) {
        let expected_error = match name {
            "hs_badcrc" => Some(DecodeError::Checksum),
            "hs_badmagic" => Some(DecodeError::Malformed("not a Cassandra handshake")),
            "hs_framing3" => Some(DecodeError::Malformed("unknown framing type")),
            _ => None,
        };
        let decoded = Initiate::decode(&bytes);
        assert_eq!(decoded.as_ref().err(), expected_error.as_ref(), "{name}");
        if let Ok(initiate) = decoded {
            assert_eq!(initiate.encode(), bytes, "{name}");
            let has_common_version = initiate.highest >= 12;
            assert_eq!(Accept::negotiate(&initiate).is_ok(), has_common_version, "{name}");
        }
    }
    for (name, bytes) in captures_of_kinds(&["accept"]) {
        let accept = Accept::decode(bytes[..].try_into().expect("twelve bytes")).expect(name);
        assert_eq!(accept.encode()[..], bytes, "{name}");
    }
}

#[test]
fn decodes_messages_in_lz4_frames() {
    let decode_lz4 = |name| decode_messages(Framing::Lz4, &captured_bytes(name)).expect(name);
    let [ack] = &decode_lz4("node_lz4_compressed_ack")[..] else { panic!("one message") };
    assert_eq!(ack.encode(12), captured_bytes("node_lz4_decompressed_ack"));
    assert_eq!(decode_lz4("node_lz4_stored_echo_req")[0].body, Body::EchoRequest);
}

#[test]
fn decoder_rejects_bad_checksums_but_tolerates_malformed_bodies() {
    for (name, bytes) in captures_of_kinds(&["probe"]) {
        let decoded = decode_messages(Framing::Crc, &bytes);
        match name {
            "malformed_bad_payload_crc" | "malformed_bad_header_crc" => {
                assert_eq!(decoded, Err(DecodeError::Checksum), "{name}");
            }
            "malformed_two_msgs_one_frame" => assert_eq!(decoded.map(|messages| messages.len()), Ok(2)),
            _ => {
                let messages = decoded.expect(name);
                let has_undecodable_body =
                    ["byte", "short", "verb"].iter().any(|name_part| name.contains(name_part));
                assert_eq!(matches!(messages[0].body, Body::Other { .. }), has_undecodable_body, "{name}");
            }
        }
    }
}

/// Checks the reassembly of a message that is split over several frames. The test builds such a large message
/// by repeating a captured endpoint state.
#[test]
fn reassembles_large_gossip_messages_and_skips_other_large_messages() {
    let Body::Ack { states, .. } = captured_message("node_ack_full_state").body else { panic!("an ACK") };
    let states: Vec<_> = states.iter().cycle().take(2_000).cloned().collect();
    let large_gossip = Message::new(7, Body::Ack2(states));
    let large_non_gossip = Message::new(8, Body::Other { verb: 18, payload: vec![1; 300_000] });
    let echo_request = Message::new(9, Body::EchoRequest);
    let mut stream = Vec::new();
    for message in [&large_gossip, &large_non_gossip] {
        for fragment in message.encode(12).chunks(100_000) {
            let mut frame = encode_frame(fragment);
            // Clear the self-contained flag, because the frame holds only a fragment.
            frame[2] &= !2;
            let checksum = header_crc24(&frame[..3]);
            frame[3..6].copy_from_slice(&checksum);
            stream.extend(frame);
        }
    }
    stream.extend(encode_frame(&echo_request.encode(12)));
    let messages = decode_messages(Framing::Crc, &stream).expect("all can be read");
    assert!(messages == [large_gossip, echo_request], "a large message that is not gossip is skipped");
}

/// Computes the CRC-24 of a frame header, which the decoder requires and the crate does not export.
fn header_crc24(header: &[u8]) -> [u8; 3] {
    let checksum = header.iter().fold(0x0087_5060_u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte) << 16, |crc, _| {
            if crc & 1 << 23 == 0 { crc << 1 } else { crc << 1 ^ 0x0197_4f0b }
        })
    });
    let [low, middle, high, _] = checksum.to_le_bytes();
    [low, middle, high]
}

#[test]
fn decodes_the_cluster_name_and_partitioner_of_a_captured_syn() {
    let Body::Syn { cluster, partitioner, digests } = captured_message("node_gossip_digest_syn_0").body
    else {
        panic!("a SYN")
    };
    assert_eq!((cluster, digests.len()), (JavaString::from("Test Cluster"), 4));
    assert_eq!(partitioner.to_string(), "org.apache.cassandra.dht.Murmur3Partitioner");
}
