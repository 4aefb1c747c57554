//! Length-prefixed framing for messages on a TCP stream. The driver calls [`frame`] before it writes a
//! message, and passes the bytes that it reads to a [`FrameDecoder`].

use super::error::WireError;

/// Prefixes an encoded message with its length as a big-endian `u32`, for sending on a stream.
#[must_use]
pub fn frame(message: &[u8]) -> Vec<u8> {
    let len = u32::try_from(message.len()).expect("a message is smaller than 4 GiB");
    let mut bytes = Vec::with_capacity(4 + message.len());
    bytes.extend_from_slice(&len.to_be_bytes());
    bytes.extend_from_slice(message);
    bytes
}

/// A decoder that splits the bytes of a stream into length-prefixed messages. It buffers only bytes that have
/// arrived, so a length prefix alone causes no allocation for the message.
#[derive(Debug)]
pub struct FrameDecoder {
    max_message_len: usize,
    buffer: Vec<u8>,
}

impl FrameDecoder {
    /// Creates a decoder that rejects messages longer than `max_message_len` bytes.
    #[must_use]
    pub fn new(max_message_len: usize) -> Self {
        Self { max_message_len, buffer: Vec::new() }
    }

    /// Appends bytes that were read from the stream to the buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Removes and returns the next encoded message, or returns `None` if it has not arrived completely.
    ///
    /// # Errors
    /// Fails if the length prefix exceeds the limit. The stream cannot be decoded any further.
    pub fn next_message(&mut self) -> Result<Option<Vec<u8>>, WireError> {
        let Some((len_prefix, rest)) = self.buffer.split_first_chunk() else { return Ok(None) };
        let len = usize::try_from(u32::from_be_bytes(*len_prefix)).map_err(|_| WireError::TooLong)?;
        if len > self.max_message_len {
            return Err(WireError::TooLong);
        }
        let Some(message) = rest.get(..len).map(<[u8]>::to_vec) else { return Ok(None) };
        self.buffer.drain(..4 + len);
        Ok(Some(message))
    }

    /// Returns whether bytes are still buffered. After all complete messages have been taken, this means that
    /// a message has arrived only in part.
    #[must_use]
    pub fn is_mid_message(&self) -> bool {
        !self.buffer.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reassembles_messages_from_chunks_of_any_size() {
        let stream = [frame(b"one"), frame(b""), frame(b"three")].concat();
        for chunk_len in 1..stream.len() {
            let mut decoder = FrameDecoder::new(5);
            let mut messages = Vec::new();
            for chunk in stream.chunks(chunk_len) {
                decoder.push(chunk);
                while let Some(message) = decoder.next_message().unwrap() {
                    messages.push(message);
                }
            }
            assert_eq!(messages, [&b"one"[..], b"", b"three"]);
            assert!(!decoder.is_mid_message());
        }
    }

    #[test]
    fn oversized_length_prefix_is_rejected() {
        let mut decoder = FrameDecoder::new(5);
        decoder.push(&[0, 0, 0, 6]);
        assert_eq!(decoder.next_message(), Err(WireError::TooLong));
    }
}
