//! Fuzzes unencrypted streams: one that an unknown peer opened, and one that the node opened to fetch missing
//! state.

use tidings_core::{FrameDecoder, Message, MessageCodec, Mode, StreamEnd, StreamId, WireError};

use crate::node_harness::{CLUSTER_NAME, NodeHarness, far_ahead_digest_entry};

/// The length in bytes of the longest message that the frame decoder accepts in this target.
const MAX_MESSAGE_LEN: usize = 1 << 16;

/// Fixes up the checksums in `bytes`, delivers them to a node as a stream, and returns whether a message
/// decodes.
///
/// # Panics
/// Panics if the frames depend on how the input is chunked, or if the messages make the node panic or lose a
/// key that it owns.
pub fn fuzz_stream(bytes: &[u8]) -> bool {
    let unchunked = split_frames(bytes.chunks(bytes.len().max(1)));
    let chunk_len = 1 + crc32fast::hash(bytes) as usize % 13;
    assert_eq!(
        unchunked,
        split_frames(bytes.chunks(chunk_len)),
        "chunks of {chunk_len} bytes give different output"
    );
    let (frames, framing_error) = unchunked;
    if frames.is_empty() {
        return false;
    }
    let codec = MessageCodec::new(CLUSTER_NAME);
    let mut messages = Vec::new();
    for mut frame in frames {
        codec.update_checksum(&mut frame);
        match codec.decode(&frame, MAX_MESSAGE_LEN) {
            Ok(message) => messages.push((frame.len(), message)),
            Err(_) => break,
        }
    }

    let mut harness = NodeHarness::new(Mode::PushPull);
    let inbound_stream = harness.node.handle_stream(harness.now).expect("the node accepts a stream");
    deliver_messages(&mut harness, inbound_stream, &messages, framing_error.is_some());
    harness.respond_with_ack(true, &[far_ahead_digest_entry("ann"), far_ahead_digest_entry("eve")]);
    if let Some(outbound_stream) = harness.opened_stream {
        deliver_messages(&mut harness, outbound_stream, &messages, framing_error.is_some());
    }
    harness.run_timers(20);
    harness.assert_state_intact();
    !messages.is_empty()
}

fn deliver_messages(
    harness: &mut NodeHarness,
    stream: StreamId,
    messages: &[(usize, Message)],
    is_broken: bool,
) {
    for (len, message) in messages {
        harness.deliver_on_stream(stream, *len, message.clone());
    }
    if is_broken {
        harness.node.handle_stream_closed(harness.now, stream, StreamEnd::Broken);
    }
}

/// Returns the frames in `chunks`, and the error that stopped decoding, if any.
fn split_frames<'a>(chunks: impl Iterator<Item = &'a [u8]>) -> (Vec<Vec<u8>>, Option<WireError>) {
    let mut decoder = FrameDecoder::new(MAX_MESSAGE_LEN);
    let mut frames = Vec::new();
    for chunk in chunks {
        decoder.push(chunk);
        loop {
            match decoder.next_message() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, decoder.is_mid_message().then_some(WireError::Truncated))
}
