//! The primitives of the wire format: a [`Writer`] and a [`Reader`] for big-endian integers, varints and
//! length-prefixed bytes. Varints are unsigned LEB128, and only their shortest encoding is accepted.

use super::error::WireError;

/// An encoder that appends integers and byte strings to a buffer.
#[derive(Debug, Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// Creates a writer that appends to `buffer`.
    #[must_use]
    pub fn from_buffer(buffer: Vec<u8>) -> Self {
        Self(buffer)
    }

    /// Consumes the writer and returns its buffer.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Writes a single byte.
    pub fn write_u8(&mut self, byte: u8) {
        self.0.push(byte);
    }

    /// Writes a `u64` in big-endian byte order.
    pub fn write_u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a `u32` in big-endian byte order.
    pub fn write_u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a varint (unsigned LEB128): seven bits per byte, least significant bits first.
    pub fn write_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.0.push((number & 0x7f) as u8);
    }

    /// Writes the length of `bytes` as a varint, followed by the bytes.
    pub fn write_length_prefixed(&mut self, bytes: &[u8]) {
        self.write_varint(bytes.len() as u64);
        self.write_bytes(bytes);
    }

    /// Writes `bytes` without a length prefix.
    pub(super) fn write_bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a message section: the tag, the length of the content as a varint, and the content that
    /// `write_content` produces.
    pub(super) fn write_section(&mut self, tag: u8, write_content: impl FnOnce(&mut Self)) {
        self.0.extend_from_slice(&[tag, 0]);
        let start = self.0.len();
        write_content(self);
        // The length precedes the content, but is only known now. It usually fits in the byte that was
        // reserved above. Otherwise the remaining bytes of the varint are appended, and rotated in front of
        // the content.
        let end = self.0.len();
        let len = (end - start) as u64;
        let needs_more_bytes = len >= 0x80;
        self.0[start - 1] = (len & 0x7f) as u8 | u8::from(needs_more_bytes) << 7;
        if needs_more_bytes {
            self.write_varint(len >> 7);
            let extra_len_bytes = self.0.len() - end;
            self.0[start..].rotate_right(extra_len_bytes);
        }
    }
}

/// A decoder that consumes integers and byte strings from the front of a slice. Invalid or truncated input
/// causes an error, never a panic.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Creates a reader that starts at the beginning of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns whether all input has been consumed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of unread bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Reads the next `len` bytes.
    ///
    /// # Errors
    /// Fails if fewer than `len` bytes remain.
    pub fn read_bytes(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        let (bytes, rest) = self.0.split_at_checked(len).ok_or(WireError::Truncated)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        self.read_array_ref().copied()
    }

    pub(super) fn read_array_ref<const N: usize>(&mut self) -> Result<&'a [u8; N], WireError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(WireError::Truncated)?;
        self.0 = rest;
        Ok(bytes)
    }

    /// Reads a single byte.
    ///
    /// # Errors
    /// Fails if no input remains.
    pub fn read_u8(&mut self) -> Result<u8, WireError> {
        self.read_array().map(|[byte]| byte)
    }

    /// Reads a big-endian `u64`.
    ///
    /// # Errors
    /// Fails if fewer than eight bytes remain.
    pub fn read_u64(&mut self) -> Result<u64, WireError> {
        self.read_array().map(u64::from_be_bytes)
    }

    /// Reads a big-endian `u32`.
    ///
    /// # Errors
    /// Fails if fewer than four bytes remain.
    pub fn read_u32(&mut self) -> Result<u32, WireError> {
        self.read_array().map(u32::from_be_bytes)
    }

    /// Reads a big-endian `u16`.
    pub(super) fn read_u16(&mut self) -> Result<u16, WireError> {
        self.read_array().map(u16::from_be_bytes)
    }

    /// Reads a varint (unsigned LEB128).
    ///
    /// # Errors
    /// Fails if the varint is truncated, exceeds 64 bits, or is not in its shortest encoding.
    #[inline]
    pub fn read_varint(&mut self) -> Result<u64, WireError> {
        // This is the fast path, because most numbers fit in one byte.
        if let Some((&byte, rest)) = self.0.split_first().filter(|(byte, _)| **byte < 0x80) {
            self.0 = rest;
            return Ok(byte.into());
        }
        self.read_multibyte_varint()
    }

    fn read_multibyte_varint(&mut self) -> Result<u64, WireError> {
        let mut number = 0_u64;
        for index in 0..10 {
            let byte = self.read_u8()?;
            let payload_bits = u64::from(byte & 0x7f);
            if index == 9 && payload_bits > 1 {
                return Err(WireError::Malformed("a number above 64 bits"));
            }
            number |= payload_bits << (7 * index);
            if byte & 0x80 == 0 {
                let is_shortest_form = payload_bits != 0 || index == 0;
                return if is_shortest_form {
                    Ok(number)
                } else {
                    Err(WireError::Malformed("a number with a shorter form"))
                };
            }
        }
        Err(WireError::Malformed("a number above 64 bits"))
    }

    /// Reads the length of a list whose items take at least `min_item_len` bytes each. Fails if the remaining
    /// input cannot hold that many items, so the caller can safely allocate for the result.
    pub fn read_item_count(&mut self, min_item_len: usize) -> Result<usize, WireError> {
        let count = usize::try_from(self.read_varint()?).map_err(|_| WireError::Truncated)?;
        if count > self.len() / min_item_len { Err(WireError::Truncated) } else { Ok(count) }
    }

    /// Reads a varint length, and then that many bytes.
    ///
    /// # Errors
    /// Fails if the length is malformed or exceeds the remaining input.
    pub fn read_length_prefixed(&mut self) -> Result<&'a [u8], WireError> {
        let len = self.read_item_count(1)?;
        self.read_bytes(len)
    }

    pub(super) fn read_size(&mut self) -> Result<usize, WireError> {
        usize::try_from(self.read_varint()?).map_err(|_| WireError::TooLong)
    }

    pub(super) fn read_flag(&mut self) -> Result<bool, WireError> {
        match self.read_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(WireError::Malformed("a flag that is neither 0 nor 1")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_invalid_encodings_are_rejected() {
        for number in [0, 1, 127, 128, 300, 1 << 56, u64::MAX] {
            let mut out = Writer::default();
            out.write_varint(number);
            let bytes = out.into_bytes();
            assert_eq!(bytes.len(), super::super::size::varint_len(number));
            assert_eq!(Reader::new(&bytes).read_varint(), Ok(number));
            assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).read_varint(), Err(WireError::Truncated));
        }
        assert!(Reader::new(&[0x80, 0x00]).read_varint().is_err());
        assert!(Reader::new(&[0xff; 11]).read_varint().is_err());
        assert!(
            Reader::new(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02]).read_varint().is_err()
        );
    }

    #[test]
    fn rejects_an_item_count_that_exceeds_the_remaining_bytes() {
        assert_eq!(Reader::new(&[2, 0, 0]).read_item_count(1), Ok(2));
        assert_eq!(Reader::new(&[2, 0, 0]).read_item_count(2), Err(WireError::Truncated));
        assert_eq!(
            Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f]).read_item_count(1),
            Err(WireError::Truncated)
        );
    }
}
