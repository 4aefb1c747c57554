//! Frames: several small messages in one, or one large message in several.

use crate::DecodeError;
use crate::codec::{Reader, crc24, crc32};
use crate::handshake::Framing;
use crate::message::{Message, peek_size_and_is_gossip};

/// The longest content of a frame.
const MAX_FRAME_PAYLOAD_BYTES: usize = (1 << 17) - 1;
/// The longest message that is read: the states of thousands of members.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// A message in a frame with a checksum.
///
/// # Panics
/// If the message is longer than a frame can be. A SYN with [`MAX_MEMBERS`](crate::MAX_MEMBERS) digests is not.
#[must_use]
pub fn encode_frame(message: &[u8]) -> Vec<u8> {
    assert!(message.len() <= MAX_FRAME_PAYLOAD_BYTES, "{} bytes are too many for a frame", message.len());
    // The highest bit says that the messages in it are whole.
    let head = &(message.len() | 1 << 17).to_le_bytes()[..3];
    let head_sum = crc24(head).to_le_bytes();
    let sum = crc32(message).to_le_bytes();
    [head, &head_sum[..3], message, &sum].concat()
}

/// Cuts the bytes of a connection into messages. It holds what came in of the next frame, and of one large message.
#[derive(Debug)]
pub struct FrameDecoder {
    framing: Framing,
    input_buffer: Vec<u8>,
    /// The content of the last frame, and how much of it was read.
    frame_payload: Vec<u8>,
    payload_offset: usize,
    partial_message: Option<PartialMessage>,
}

/// A message in several frames.
#[derive(Debug)]
struct PartialMessage {
    /// What is there of it. Nothing is kept of what an observer does not read.
    received_bytes: Vec<u8>,
    should_buffer: bool,
    remaining_bytes: usize,
}

/// The header of a frame.
struct FrameHeader {
    payload_len: usize,
    /// The length before compression. Zero if the content is not compressed.
    uncompressed_len: usize,
    is_self_contained: bool,
}

impl FrameDecoder {
    /// For a connection with this framing.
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

    /// Adds bytes that came in.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input_buffer.extend_from_slice(bytes);
    }

    /// Whether a message in several frames has begun and not ended.
    #[must_use]
    pub fn is_mid_message(&self) -> bool {
        self.partial_message.is_some()
    }

    /// The next message, once all of it came in.
    ///
    /// # Errors
    /// The bytes break the format. Nothing sensible can follow.
    pub fn next_message(&mut self) -> Result<Option<Message>, DecodeError> {
        loop {
            if self.payload_offset < self.frame_payload.len() {
                let mut rest = Reader(&self.frame_payload[self.payload_offset..]);
                let message = Message::read(&mut rest)?;
                self.payload_offset = self.frame_payload.len() - rest.0.len();
                return Ok(Some(message));
            }
            // A full fetch takes megabytes, which an idle connection must not hold on to.
            self.frame_payload = Vec::new();
            self.payload_offset = 0;
            let Some((head, content)) = self.next_frame()? else { return Ok(None) };
            if head.is_self_contained {
                self.frame_payload = content;
                self.payload_offset = 0;
            } else if let Some(message) = self.append_fragment(&content)? {
                self.frame_payload = message;
                self.payload_offset = 0;
            }
        }
    }

    /// Adds a part of a large message. Returns the message once it is whole, and has to be read.
    fn append_fragment(&mut self, part: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
        let mut large = match self.partial_message.take() {
            Some(large) => large,
            None => {
                let (missing, is_kept) = peek_size_and_is_gossip(part)?;
                if is_kept && missing > MAX_MESSAGE_BYTES {
                    return Err(DecodeError::TooLong);
                }
                PartialMessage {
                    received_bytes: Vec::new(),
                    should_buffer: is_kept,
                    remaining_bytes: missing,
                }
            }
        };
        large.remaining_bytes = large.remaining_bytes.checked_sub(part.len()).ok_or(DecodeError::TooLong)?;
        if large.should_buffer {
            large.received_bytes.extend_from_slice(part);
        }
        if large.remaining_bytes == 0 {
            return Ok(Some(large.received_bytes));
        }
        self.partial_message = Some(large);
        Ok(None)
    }

    fn next_frame(&mut self) -> Result<Option<(FrameHeader, Vec<u8>)>, DecodeError> {
        let (head_len, sum_len) = match self.framing {
            Framing::Unprotected => (6, 0),
            Framing::Crc => (6, 4),
            Framing::Lz4 => (8, 4),
        };
        let Some(head) = self.input_buffer.get(..head_len) else { return Ok(None) };
        let head = FrameHeader::decode(head)?;
        let end = head_len + head.payload_len;
        let Some(sum) = self.input_buffer.get(end..end + sum_len) else { return Ok(None) };
        let content = &self.input_buffer[head_len..end];
        if sum_len > 0 && sum != crc32(content).to_le_bytes() {
            return Err(DecodeError::Checksum);
        }
        let content = if head.uncompressed_len == 0 {
            content.to_vec()
        } else {
            decompress(content, head.uncompressed_len)?
        };
        self.input_buffer.drain(..end + sum_len);
        Ok(Some((head, content)))
    }
}

impl FrameHeader {
    /// Reads a header: numbers of 17 bits, a flag, and a checksum in the last three bytes.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (numbers, sum) = bytes.split_at(bytes.len() - 3);
        if sum != &crc24(numbers).to_le_bytes()[..3] {
            return Err(DecodeError::Checksum);
        }
        let number = numbers.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let part = |place: u32| usize::try_from(number >> place & 0x1_ffff).expect("17 bits fit");
        let is_compressed = numbers.len() > 3;
        let plain = if is_compressed { part(17) } else { 0 };
        let flag = if is_compressed { 34 } else { 17 };
        Ok(Self { payload_len: part(0), uncompressed_len: plain, is_self_contained: number >> flag & 1 == 1 })
    }
}

fn decompress(bytes: &[u8], len: usize) -> Result<Vec<u8>, DecodeError> {
    let mut plain = vec![0; len];
    match lz4_flex::block::decompress_into(bytes, &mut plain) {
        Ok(written) if written == len => Ok(plain),
        _ => Err(DecodeError::Malformed("a frame that can't be decompressed")),
    }
}
