//! The framing layer of Cassandra's internode protocol, which carries messages after the handshake.
//!
//! A self-contained frame holds one or more whole messages, and a large message is split over several frames.
//! The decoder reads all three frame formats (unprotected, CRC and LZ4). The encoder writes only
//! self-contained CRC frames, which is all that a read-only gossip observer needs.

use crate::DecodeError;
use crate::codec::{Reader, crc24, crc32};
use crate::handshake::Framing;
use crate::message::{Message, peek_size_and_is_gossip};

/// The maximum size of a frame's payload, whose length field has 17 bits.
const MAX_FRAME_PAYLOAD_BYTES: usize = (1 << 17) - 1;
/// The maximum size of a gossip message that is reassembled from several frames. This is enough for the
/// states of thousands of members.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// Wraps an encoded message in a self-contained frame with [CRC framing](Framing::Crc).
///
/// # Panics
/// Panics if the message does not fit in one frame. A SYN with [`MAX_MEMBERS`](crate::MAX_MEMBERS) digests
/// does fit.
#[must_use]
pub fn encode_frame(message: &[u8]) -> Vec<u8> {
    assert!(message.len() <= MAX_FRAME_PAYLOAD_BYTES, "{} bytes are too many for a frame", message.len());
    // Bit 17, above the length, marks the frame as self-contained.
    let header = &(message.len() | 1 << 17).to_le_bytes()[..3];
    let header_checksum = crc24(header).to_le_bytes();
    let payload_checksum = crc32(message).to_le_bytes();
    [header, &header_checksum[..3], message, &payload_checksum].concat()
}

/// An incremental decoder that turns the bytes received on one connection into messages.
///
/// The decoder buffers the incomplete next frame. It also buffers the fragments of at most one message that
/// spans several frames.
#[derive(Debug)]
pub struct FrameDecoder {
    framing: Framing,
    /// The received bytes that have not been decoded into frames yet.
    input_buffer: Vec<u8>,
    /// The payload of the latest frame, or a reassembled message.
    frame_payload: Vec<u8>,
    /// The position of the next unread message in `frame_payload`.
    payload_offset: usize,
    partial_message: Option<PartialMessage>,
}

/// A message that spans several frames and has not been received completely.
#[derive(Debug)]
struct PartialMessage {
    /// The fragments received so far. Stays empty unless `is_gossip` is set.
    received_bytes: Vec<u8>,
    /// Whether the message is gossip. Other large messages are skipped without being stored.
    is_gossip: bool,
    remaining_bytes: usize,
}

/// The decoded header of a frame.
struct FrameHeader {
    payload_len: usize,
    /// The length of the payload before compression, or zero if the payload is not compressed.
    uncompressed_len: usize,
    /// Whether the frame holds whole messages, rather than a fragment of a large one.
    is_self_contained: bool,
}

impl FrameDecoder {
    /// Creates a decoder for a connection that uses `framing`.
    #[must_use]
    pub fn new(framing: Framing) -> Self {
        Self {
            framing,
            input_buffer: Vec::new(),
            frame_payload: Vec::new(),
            payload_offset: 0,
            partial_message: None,
        }
    }

    /// Appends bytes received from the connection to the decoder's buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input_buffer.extend_from_slice(bytes);
    }

    /// Returns whether some, but not all, frames of a large message have been decoded.
    #[must_use]
    pub fn is_mid_message(&self) -> bool {
        self.partial_message.is_some()
    }

    /// Returns the next message, or `None` if more bytes are needed. Messages that span several frames are
    /// skipped unless they are gossip.
    ///
    /// # Errors
    /// Fails if the bytes violate the format. The decoder cannot recover from that, so close the connection.
    pub fn next_message(&mut self) -> Result<Option<Message>, DecodeError> {
        loop {
            if self.payload_offset < self.frame_payload.len() {
                let mut reader = Reader(&self.frame_payload[self.payload_offset..]);
                let message = Message::read(&mut reader)?;
                self.payload_offset = self.frame_payload.len() - reader.0.len();
                return Ok(Some(message));
            }
            // Free the buffer, because the reply to a full fetch can take megabytes that an idle connection
            // should not retain.
            self.frame_payload = Vec::new();
            self.payload_offset = 0;
            let Some((header, payload)) = self.next_frame()? else { return Ok(None) };
            if header.is_self_contained {
                self.frame_payload = payload;
                self.payload_offset = 0;
            } else if let Some(message) = self.append_fragment(&payload)? {
                self.frame_payload = message;
                self.payload_offset = 0;
            }
        }
    }

    /// Adds a fragment to the large message that is being reassembled.
    ///
    /// Returns the message's bytes after its last fragment, and `None` before that. The bytes are empty if
    /// the message is skipped.
    fn append_fragment(&mut self, fragment: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
        let mut partial = match self.partial_message.take() {
            Some(partial) => partial,
            None => {
                let (message_bytes, is_gossip) = peek_size_and_is_gossip(fragment)?;
                if is_gossip && message_bytes > MAX_MESSAGE_BYTES {
                    return Err(DecodeError::TooLong);
                }
                PartialMessage { received_bytes: Vec::new(), is_gossip, remaining_bytes: message_bytes }
            }
        };
        partial.remaining_bytes =
            partial.remaining_bytes.checked_sub(fragment.len()).ok_or(DecodeError::TooLong)?;
        if partial.is_gossip {
            partial.received_bytes.extend_from_slice(fragment);
        }
        if partial.remaining_bytes == 0 {
            return Ok(Some(partial.received_bytes));
        }
        self.partial_message = Some(partial);
        Ok(None)
    }

    fn next_frame(&mut self) -> Result<Option<(FrameHeader, Vec<u8>)>, DecodeError> {
        let (header_len, checksum_len) = match self.framing {
            Framing::Unprotected => (6, 0),
            Framing::Crc => (6, 4),
            Framing::Lz4 => (8, 4),
        };
        let Some(header_bytes) = self.input_buffer.get(..header_len) else { return Ok(None) };
        let header = FrameHeader::decode(header_bytes)?;
        let payload_end = header_len + header.payload_len;
        let Some(checksum) = self.input_buffer.get(payload_end..payload_end + checksum_len) else {
            return Ok(None);
        };
        let payload = &self.input_buffer[header_len..payload_end];
        if checksum_len > 0 && checksum != crc32(payload).to_le_bytes() {
            return Err(DecodeError::Checksum);
        }
        let payload = if header.uncompressed_len == 0 {
            payload.to_vec()
        } else {
            decompress(payload, header.uncompressed_len)?
        };
        self.input_buffer.drain(..payload_end + checksum_len);
        Ok(Some((header, payload)))
    }
}

impl FrameHeader {
    /// Decodes a frame header: one 17-bit length (two with LZ4 framing), the self-contained flag, and a
    /// CRC-24 in the last three bytes.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (field_bytes, checksum) = bytes.split_at(bytes.len() - 3);
        if checksum != &crc24(field_bytes).to_le_bytes()[..3] {
            return Err(DecodeError::Checksum);
        }
        let bits = field_bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        let length_at =
            |bit_offset: u32| usize::try_from(bits >> bit_offset & 0x1_ffff).expect("17 bits fit");
        let is_lz4_header = field_bytes.len() > 3;
        let uncompressed_len = if is_lz4_header { length_at(17) } else { 0 };
        let flag_offset = if is_lz4_header { 34 } else { 17 };
        Ok(Self {
            payload_len: length_at(0),
            uncompressed_len,
            is_self_contained: bits >> flag_offset & 1 == 1,
        })
    }
}

fn decompress(compressed: &[u8], uncompressed_len: usize) -> Result<Vec<u8>, DecodeError> {
    let mut uncompressed = vec![0; uncompressed_len];
    match lz4_flex::block::decompress_into(compressed, &mut uncompressed) {
        Ok(written_len) if written_len == uncompressed_len => Ok(uncompressed),
        _ => Err(DecodeError::Malformed("cannot decompress a frame")),
    }
}
