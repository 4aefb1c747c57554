//! Fuzzes the Cassandra frame decoder and the observer, with messages from a ring member and from an unknown
//! node.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_cassandra::{
    Body, DecodeError, FrameDecoder, Framing, Identity, Initiate, MAX_MEMBERS, Message, Observer,
    encode_frame,
};

/// Frames captured from real Cassandra nodes, one per line, with the name first and the hex bytes last.
const CAPTURED_FRAMES: &str = include_str!("../../crates/tidings-cassandra/tests/it/captured.txt");
/// The names of the captured frames that form the fuzzer's seed corpus.
const CORPUS_CAPTURE_NAMES: [&str; 10] = [
    "node_ack_full_state",
    "node_ack_to_observer_2",
    "node_gossip_digest_syn_0",
    "node_gossip_digest_ack2_1",
    "node_echo_req_0",
    "node_schema_version_req",
    "node_gossip_shutdown_v12",
    "node_gossip_shutdown_v13",
    "node_forged_shutdown_state",
    "malformed_two_msgs_one_frame",
];
/// The payload of a frame must be shorter than this many bytes.
const FRAME_PAYLOAD_LIMIT: usize = 1 << 17;

/// Treats `bytes` as the payload of a Cassandra frame, and returns whether it contains a message.
///
/// # Panics
/// Panics if the decoded messages depend on how the connection is chunked, or if a message changes when it is
/// encoded and decoded again. Also panics if the observer responds to a message, sends anything but SYNs, or
/// tracks more than `MAX_MEMBERS` members.
pub fn fuzz_cassandra(bytes: &[u8]) -> bool {
    let _ = Initiate::decode(bytes);
    for framing in [Framing::Lz4, Framing::Crc, Framing::Unprotected] {
        let _ = decode_in_chunks(framing, bytes, 1 + bytes.len() / 3);
    }
    let framed = encode_frame(&bytes[..bytes.len().min(FRAME_PAYLOAD_LIMIT - 1)]);
    let decoded = decode_in_chunks(Framing::Crc, &framed, framed.len());
    assert_eq!(decoded, decode_in_chunks(Framing::Crc, &framed, 1 + crc32fast::hash(bytes) as usize % 13));
    let messages = decoded.0;
    for message in &messages {
        let reencoded = encode_frame(&message.encode(13));
        assert_eq!(
            &decode_in_chunks(Framing::Crc, &reencoded, reencoded.len()).0[..],
            std::slice::from_ref(message)
        );
    }
    for sender_octet in [1, 77] {
        let mut observer = connected_observer();
        let now = Duration::from_secs(3);
        for message in &messages {
            observer.handle_message(now, node_address(sender_octet), message.clone());
        }
        assert_eq!(drain_outgoing_syns(&mut observer), 0, "the observer answered");
        for second in 4..40 {
            observer.handle_timeout(Duration::from_secs(second));
            drain_outgoing_syns(&mut observer);
        }
        while observer.poll_event().is_some() {}
        assert!(observer.members().len() <= MAX_MEMBERS);
    }
    !messages.is_empty()
}

/// Returns the initial inputs for the Cassandra fuzz target, each with its file name.
pub(crate) fn seed_corpus() -> Vec<(String, Vec<u8>)> {
    CORPUS_CAPTURE_NAMES.iter().map(|name| ((*name).to_owned(), captured_payload(name))).collect()
}

/// Returns the payload of the captured frame `name`, without the header and the checksum.
fn captured_payload(name: &str) -> Vec<u8> {
    let line = CAPTURED_FRAMES
        .lines()
        .find(|line| line.split(' ').next() == Some(name))
        .expect("the frame is in the capture file");
    let hex = line.rsplit(' ').next().unwrap_or_default();
    let parse_byte = |offset| u8::from_str_radix(&hex[offset..offset + 2], 16).expect("hex");
    let frame: Vec<_> = (0..hex.len()).step_by(2).map(parse_byte).collect();
    frame[6..frame.len() - 4].to_vec()
}

fn node_address(last_octet: u8) -> SocketAddr {
    ([127, 0, 0, last_octet], 7000).into()
}

/// Returns an observer that has learned of three nodes from a captured ACK.
fn connected_observer() -> Observer {
    let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
    let identity = Identity::new(node_address(9), "Test Cluster".to_owned(), partitioner, 1_795_420_000);
    let mut observer = Observer::new(identity, vec![node_address(1)], Duration::ZERO);
    observer.handle_timeout(Duration::ZERO);
    let full_state_frame = encode_frame(&captured_payload("node_ack_full_state"));
    for message in decode_in_chunks(Framing::Crc, &full_state_frame, full_state_frame.len()).0 {
        observer.handle_message(Duration::ZERO, node_address(1), message);
    }
    observer.handle_timeout(Duration::from_secs(2));
    drain_outgoing_syns(&mut observer);
    observer
}

/// Drains the observer's outgoing messages, which must be SYNs that fit in a frame. Returns their total size
/// in bytes.
fn drain_outgoing_syns(observer: &mut Observer) -> usize {
    let mut total_bytes = 0;
    while let Some((_, message)) = observer.poll_send() {
        assert!(matches!(message.body, Body::Syn { .. }), "{message:?}");
        total_bytes += encode_frame(&message.encode(13)).len();
    }
    total_bytes
}

/// Feeds `bytes` to a decoder in chunks of `chunk_len`. Returns the decoded messages, and the error that
/// stopped decoding, if any.
fn decode_in_chunks(framing: Framing, bytes: &[u8], chunk_len: usize) -> (Vec<Message>, Option<DecodeError>) {
    let mut decoder = FrameDecoder::new(framing);
    let mut messages = Vec::new();
    for chunk in bytes.chunks(chunk_len) {
        decoder.push(chunk);
        loop {
            match decoder.next_message() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}
