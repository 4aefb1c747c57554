//! What real nodes sent, byte for byte.

use tidings_cassandra::{
    Accept, Body, DecodeError, FrameDecoder, Framing, Initiate, JavaString, Message, encode_frame,
};

/// The captured bytes of these kinds, with their names.
pub(crate) fn captured(kinds: &[&str]) -> Vec<(&'static str, Vec<u8>)> {
    let lines = include_str!("captured.txt").lines().filter(|line| !line.starts_with('#'));
    let parts = lines.map(|line| line.split(' ').collect::<Vec<_>>());
    let byte = |hex: &str, at| u8::from_str_radix(&hex[at..at + 2], 16).expect("a byte");
    let bytes = |hex: &str| (0..hex.len()).step_by(2).map(|at| byte(hex, at)).collect();
    parts.filter(|parts| kinds.contains(&parts[1])).map(|parts| (parts[0], bytes(parts[2]))).collect()
}

fn one(name: &str) -> Vec<u8> {
    let kinds = ["initiate", "accept", "crc", "lz4", "message", "probe"];
    captured(&kinds).into_iter().find(|(other, _)| *other == name).expect("it was captured").1
}

/// All messages in the bytes of a connection.
pub(crate) fn messages(framing: Framing, bytes: &[u8]) -> Result<Vec<Message>, DecodeError> {
    let mut frames = FrameDecoder::new(framing);
    frames.push(bytes);
    std::iter::from_fn(|| frames.next_message().transpose()).collect()
}

pub(crate) fn message(name: &str) -> Message {
    messages(Framing::Crc, &one(name)).expect("it can be read").remove(0)
}

#[test]
fn frames_and_messages_are_written_as_they_were_read() {
    let framed = captured(&["crc"])
        .into_iter()
        .chain(captured(&["message"]).into_iter().map(|(name, message)| (name, encode_frame(&message))));
    let mut number = 0;
    for (name, bytes) in framed {
        let all = messages(Framing::Crc, &bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        let [message] = &all[..] else { panic!("{name}: {} messages", all.len()) };
        assert!(!matches!(message.body, Body::Other { .. }), "{name}: {message:?}");
        assert_eq!(encode_frame(&message.encode(13)), bytes, "{name}");
        number += 1;
    }
    assert_eq!(number, 37);
}

#[test]
fn handshakes_are_written_as_they_were_read() {
    for (name, bytes) in captured(&["initiate"]) {
        let refused = match name {
            "hs_badcrc" => Some(DecodeError::Checksum),
            "hs_badmagic" => Some(DecodeError::Malformed("no handshake")),
            "hs_framing3" => Some(DecodeError::Malformed("an unknown framing")),
            _ => None,
        };
        let read = Initiate::decode(&bytes);
        assert_eq!(read.as_ref().err(), refused.as_ref(), "{name}");
        if let Ok(initiate) = read {
            assert_eq!(initiate.encode(), bytes, "{name}");
            let speaks = initiate.highest >= 12;
            assert_eq!(Accept::negotiate(&initiate).is_ok(), speaks, "{name}");
        }
    }
    for (name, bytes) in captured(&["accept"]) {
        let accept = Accept::decode(bytes[..].try_into().expect("twelve bytes")).expect(name);
        assert_eq!(accept.encode()[..], bytes, "{name}");
    }
}

#[test]
fn compressed_frames_hold_the_same_messages() {
    let read = |name| messages(Framing::Lz4, &one(name)).expect(name);
    let [ack] = &read("node_lz4_compressed_ack")[..] else { panic!("one message") };
    assert_eq!(ack.encode(12), one("node_lz4_decompressed_ack"));
    assert_eq!(read("node_lz4_stored_echo_req")[0].body, Body::EchoRequest);
}

#[test]
fn what_breaks_a_message_does_not_break_the_connection() {
    for (name, bytes) in captured(&["probe"]) {
        let read = messages(Framing::Crc, &bytes);
        match name {
            "malformed_bad_payload_crc" | "malformed_bad_header_crc" => {
                assert_eq!(read, Err(DecodeError::Checksum), "{name}");
            }
            "malformed_two_msgs_one_frame" => assert_eq!(read.map(|all| all.len()), Ok(2)),
            _ => {
                let all = read.expect(name);
                let is_broken = ["byte", "short", "verb"].iter().any(|part| name.contains(part));
                assert_eq!(matches!(all[0].body, Body::Other { .. }), is_broken, "{name}");
            }
        }
    }
}

/// A message that is longer than a frame comes in several. The captured state is repeated until it is so long.
#[test]
fn a_large_message_comes_in_parts() {
    let Body::Ack { states, .. } = message("node_ack_full_state").body else { panic!("an ACK") };
    let states: Vec<_> = states.iter().cycle().take(2_000).cloned().collect();
    let large = Message::new(7, Body::Ack2(states));
    let other = Message::new(8, Body::Other { verb: 18, payload: vec![1; 300_000] });
    let last = Message::new(9, Body::EchoRequest);
    let mut sent = Vec::new();
    for message in [&large, &other] {
        for part in message.encode(12).chunks(100_000) {
            let mut part = encode_frame(part);
            // These parts are no whole messages.
            part[2] &= !2;
            let sum = sum_of(&part[..3]);
            part[3..6].copy_from_slice(&sum);
            sent.extend(part);
        }
    }
    sent.extend(encode_frame(&last.encode(12)));
    let all = messages(Framing::Crc, &sent).expect("all can be read");
    assert!(all == [large, last], "what an observer does not read is skipped");
}

/// The checksum of a header, found by trying: a frame is only read if it is right.
fn sum_of(head: &[u8]) -> [u8; 3] {
    let sum = head.iter().fold(0x0087_5060_u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte) << 16, |crc, _| {
            if crc & 1 << 23 == 0 { crc << 1 } else { crc << 1 ^ 0x0197_4f0b }
        })
    });
    let [a, b, c, _] = sum.to_le_bytes();
    [a, b, c]
}

#[test]
fn texts_are_those_of_java() {
    let Body::Syn { cluster, partitioner, digests } = message("node_gossip_digest_syn_0").body else {
        panic!("a SYN")
    };
    assert_eq!((cluster, digests.len()), (JavaString::from("Test Cluster"), 4));
    assert_eq!(partitioner.to_string(), "org.apache.cassandra.dht.Murmur3Partitioner");
}
