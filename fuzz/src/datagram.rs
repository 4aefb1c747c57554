//! Fuzzes the handling of unencrypted datagrams, sent by an unknown address and by a known peer.

use tidings_core::internal::{Body, DeltaBatch, MessageParts, Reader};
use tidings_core::{Message, MessageCodec, Mode};

use crate::node_harness::{CLUSTER_NAME, NodeHarness, PEER_ADDRESS, UNKNOWN_ADDRESS};

/// Treats `bytes` as a gossip datagram, replaces its checksum with the correct one, and delivers it to a node
/// if it decodes. Returns whether it decodes.
///
/// # Panics
/// Panics if the message does not round-trip, or if it makes the node panic, lose a key that it owns or send
/// an oversized message. Also panics on amplification: if the node sends an unvalidated address more than
/// three times the bytes that it received.
pub fn fuzz_datagram(bytes: &[u8]) -> bool {
    let codec = MessageCodec::new(CLUSTER_NAME);
    let mut bytes = bytes.to_vec();
    codec.update_checksum(&mut bytes);
    let Ok(message) = codec.decode(&bytes, 0) else { return false };
    let reencoded = codec.encode(&message);
    assert!(reencoded.len() <= bytes.len(), "the message grows when encoded again: {message:?}");
    assert_eq!(codec.decode(&reencoded, 0).as_ref(), Ok(&message));

    let mode = [Mode::PushPull, Mode::Push, Mode::Pull][crc32fast::hash(&bytes) as usize % 3];
    let mut harness = NodeHarness::new(mode);
    let output = harness.deliver_datagram(UNKNOWN_ADDRESS, bytes.len(), message.clone());
    for (to, sent_bytes) in output.datagram_bytes.into_iter().filter(|(to, _)| *to != PEER_ADDRESS) {
        assert!(
            sent_bytes <= 3 * bytes.len(),
            "{sent_bytes} bytes to {to} for {} of {message:?}",
            bytes.len()
        );
    }
    harness.run_timers(2);
    // Delivering the message as the response to an open exchange reaches the code that unsolicited responses
    // don't.
    let response = Message::new(message.sender(), harness.latest_peer_exchange_id(), message.body().clone());
    harness.deliver_datagram(PEER_ADDRESS, bytes.len(), response);
    if matches!(message.body(), Body::HealthNotice(_)) {
        let solicited = with_echo(&codec, &message, harness.peer_token);
        harness.deliver_datagram(PEER_ADDRESS, bytes.len(), solicited.clone());
        harness.deliver_datagram(PEER_ADDRESS, bytes.len(), solicited);
    }
    harness.deliver_datagram(PEER_ADDRESS, bytes.len(), message);
    harness.run_timers(20);
    harness.assert_state_intact();
    true
}

/// Returns `message` with a health notice that echoes `token`, which the fuzzer could not guess.
fn with_echo(codec: &MessageCodec, message: &Message, token: u32) -> Message {
    let mut bytes = codec.encode(message);
    let empty_ack2 = Message::new(message.sender(), message.exchange(), Body::Ack2(DeltaBatch::default()));
    let tag_offset = codec.encode(&empty_ack2).len();
    let notice =
        Reader::new(&bytes[tag_offset + 1..]).read_length_prefixed().expect("the notice is the last section");
    let echo_offset = bytes.len() - notice.len();
    bytes[echo_offset..echo_offset + 4].copy_from_slice(&token.to_be_bytes());
    codec.update_checksum(&mut bytes);
    codec.decode(&bytes, 0).expect("any echo is valid")
}
