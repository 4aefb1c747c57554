//! Frames: several small messages in one, or one large message in several.

use crate::Invalid;
use crate::bytes::{Reader, crc24, crc32};
use crate::handshake::Framing;
use crate::message::{Message, size_of};

/// The longest content of a frame.
const LONGEST: usize = (1 << 17) - 1;
/// The longest message that is read: the states of thousands of members.
const MESSAGE: usize = 16 << 20;

/// A message in a frame with a checksum.
///
/// # Panics
/// If the message is longer than a frame can be. A SYN with [`MEMBERS`](crate::MEMBERS) digests is not.
#[must_use]
pub fn frame(message: &[u8]) -> Vec<u8> {
    assert!(message.len() <= LONGEST, "{} bytes are too many for a frame", message.len());
    // The highest bit says that the messages in it are whole.
    let head = &(message.len() | 1 << 17).to_le_bytes()[..3];
    let head_sum = crc24(head).to_le_bytes();
    let sum = crc32(message).to_le_bytes();
    [head, &head_sum[..3], message, &sum].concat()
}

/// Cuts the bytes of a connection into messages. It holds what came in of the next frame, and of one large message.
#[derive(Debug)]
pub struct Frames {
    framing: Framing,
    bytes: Vec<u8>,
    /// The content of the last frame, and how much of it was read.
    content: Vec<u8>,
    read: usize,
    large: Option<Large>,
}

/// A message in several frames.
#[derive(Debug)]
struct Large {
    /// What is there of it. Nothing is kept of what an observer does not read.
    bytes: Vec<u8>,
    is_kept: bool,
    missing: usize,
}

/// The header of a frame.
struct Head {
    len: usize,
    /// The length before compression. Zero if the content is not compressed.
    plain: usize,
    is_whole: bool,
}

impl Frames {
    /// For a connection with this framing.
    #[must_use]
    pub fn new(framing: Framing) -> Self {
        Self { framing, bytes: Vec::new(), content: Vec::new(), read: 0, large: None }
    }

    /// Adds bytes that came in.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Whether a message in several frames has begun and not ended.
    #[must_use]
    pub fn is_mid_message(&self) -> bool {
        self.large.is_some()
    }

    /// The next message, once all of it came in.
    ///
    /// # Errors
    /// The bytes break the format. Nothing sensible can follow.
    pub fn next_message(&mut self) -> Result<Option<Message>, Invalid> {
        loop {
            if self.read < self.content.len() {
                let mut rest = Reader(&self.content[self.read..]);
                let message = Message::read(&mut rest)?;
                self.read = self.content.len() - rest.0.len();
                return Ok(Some(message));
            }
            // A full fetch takes megabytes, which an idle connection must not hold on to.
            self.content = Vec::new();
            self.read = 0;
            let Some((head, content)) = self.next_frame()? else { return Ok(None) };
            if head.is_whole {
                self.content = content;
                self.read = 0;
            } else if let Some(message) = self.join(&content)? {
                self.content = message;
                self.read = 0;
            }
        }
    }

    /// Adds a part of a large message. Returns the message once it is whole, and has to be read.
    fn join(&mut self, part: &[u8]) -> Result<Option<Vec<u8>>, Invalid> {
        let mut large = match self.large.take() {
            Some(large) => large,
            None => {
                let (missing, is_kept) = size_of(part)?;
                if is_kept && missing > MESSAGE {
                    return Err(Invalid::TooLong);
                }
                Large { bytes: Vec::new(), is_kept, missing }
            }
        };
        large.missing = large.missing.checked_sub(part.len()).ok_or(Invalid::TooLong)?;
        if large.is_kept {
            large.bytes.extend_from_slice(part);
        }
        if large.missing == 0 {
            return Ok(Some(large.bytes));
        }
        self.large = Some(large);
        Ok(None)
    }

    fn next_frame(&mut self) -> Result<Option<(Head, Vec<u8>)>, Invalid> {
        let (head_len, sum_len) = match self.framing {
            Framing::Unprotected => (6, 0),
            Framing::Crc => (6, 4),
            Framing::Lz4 => (8, 4),
        };
        let Some(head) = self.bytes.get(..head_len) else { return Ok(None) };
        let head = Head::read(head)?;
        let end = head_len + head.len;
        let Some(sum) = self.bytes.get(end..end + sum_len) else { return Ok(None) };
        let content = &self.bytes[head_len..end];
        if sum_len > 0 && sum != crc32(content).to_le_bytes() {
            return Err(Invalid::Checksum);
        }
        let content = if head.plain == 0 { content.to_vec() } else { decompress(content, head.plain)? };
        self.bytes.drain(..end + sum_len);
        Ok(Some((head, content)))
    }
}

impl Head {
    /// Reads a header: numbers of 17 bits, a flag, and a checksum in the last three bytes.
    fn read(bytes: &[u8]) -> Result<Self, Invalid> {
        let (numbers, sum) = bytes.split_at(bytes.len() - 3);
        if sum != &crc24(numbers).to_le_bytes()[..3] {
            return Err(Invalid::Checksum);
        }
        let number = numbers.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let part = |place: u32| usize::try_from(number >> place & 0x1_ffff).expect("17 bits fit");
        let is_compressed = numbers.len() > 3;
        let plain = if is_compressed { part(17) } else { 0 };
        let flag = if is_compressed { 34 } else { 17 };
        Ok(Self { len: part(0), plain, is_whole: number >> flag & 1 == 1 })
    }
}

fn decompress(bytes: &[u8], len: usize) -> Result<Vec<u8>, Invalid> {
    let mut plain = vec![0; len];
    match lz4_flex::block::decompress_into(bytes, &mut plain) {
        Ok(written) if written == len => Ok(plain),
        _ => Err(Invalid::Malformed("a frame that can't be decompressed")),
    }
}
