//! The primitive types of Cassandra's internode protocol: integers, strings, addresses, lists and checksums.
//!
//! The handshake, the frames and the messages are all built on the `Reader` and `Writer` of this module.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::DecodeError;

/// A string in Java's modified UTF-8, kept in its wire encoding.
///
/// Cassandra also sends some binary values, such as tokens, as strings with one character for each byte.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct JavaString(Vec<u8>);

impl JavaString {
    /// Returns the encoded size in bytes, not counting the length prefix.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the string has no characters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the string's UTF-16 code units, which are the values of Java's `char` type.
    pub fn utf16_units(&self) -> impl Iterator<Item = u16> {
        let mut bytes = self.0.iter().map(|byte| u16::from(*byte));
        std::iter::from_fn(move || {
            let lead_byte = bytes.next()?;
            let mut next_six_bits = || bytes.next().unwrap_or_default() & 0x3f;
            Some(match lead_byte >> 4 {
                0x0c | 0x0d => (lead_byte & 0x1f) << 6 | next_six_bits(),
                0x0e => (lead_byte & 0x0f) << 12 | next_six_bits() << 6 | next_six_bits(),
                _ => lead_byte,
            })
        })
    }
}

impl From<&str> for JavaString {
    /// Encodes `text` in modified UTF-8.
    ///
    /// # Panics
    /// Panics if the encoded string is longer than 65,535 bytes.
    fn from(text: &str) -> Self {
        let mut bytes = Vec::with_capacity(text.len());
        for code_unit in text.encode_utf16() {
            let [high_bits, low_bits] =
                [code_unit >> 6, code_unit & 0x3f | 0x80].map(|bits| bits.to_le_bytes()[0]);
            match code_unit {
                1..=0x7f => bytes.push(code_unit.to_le_bytes()[0]),
                0 | 0x80..=0x7ff => bytes.extend([high_bits | 0xc0, low_bits]),
                0x800.. => bytes.extend([
                    (code_unit >> 12).to_le_bytes()[0] | 0xe0,
                    high_bits & 0x3f | 0x80,
                    low_bits,
                ]),
            }
        }
        assert!(u16::try_from(bytes.len()).is_ok(), "the text is too long");
        Self(bytes)
    }
}

impl fmt::Display for JavaString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf16_lossy(&self.utf16_units().collect::<Vec<_>>()))
    }
}

impl fmt::Debug for JavaString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// A cursor that decodes integers, strings and addresses from the front of a byte slice.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn read_bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self.0.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*bytes)
    }

    pub(crate) fn read_u32(&mut self) -> Result<u32, DecodeError> {
        self.read_array().map(u32::from_be_bytes)
    }

    pub(crate) fn read_i32(&mut self) -> Result<i32, DecodeError> {
        self.read_array().map(i32::from_be_bytes)
    }

    /// Reads a variable-length unsigned integer. The number of leading one bits in the first byte is the
    /// number of bytes that follow.
    pub(crate) fn read_vint(&mut self) -> Result<u64, DecodeError> {
        let [first_byte] = self.read_array()?;
        let extra_bytes = first_byte.leading_ones();
        let high_bits = u64::from(first_byte) & (0xff_u64 >> extra_bytes);
        Ok(self
            .read_bytes(extra_bytes as usize)?
            .iter()
            .fold(high_bits, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a byte string that is prefixed with its length as a variable-length integer.
    pub(crate) fn read_length_prefixed(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = usize::try_from(self.read_vint()?).map_err(|_| DecodeError::Truncated)?;
        self.read_bytes(len)
    }

    pub(crate) fn read_string(&mut self) -> Result<JavaString, DecodeError> {
        let len = u16::from_be_bytes(self.read_array()?);
        Ok(JavaString(self.read_bytes(len.into())?.to_vec()))
    }

    pub(crate) fn read_address(&mut self) -> Result<SocketAddr, DecodeError> {
        let [len] = self.read_array()?;
        let ip: IpAddr = match len {
            6 => self.read_array::<4>()?.into(),
            18 => self.read_array::<16>()?.into(),
            _ => return Err(DecodeError::Malformed("invalid address length")),
        };
        Ok((ip, u16::from_be_bytes(self.read_array()?)).into())
    }

    /// Reads a 32-bit count, and then that many items with `read_item`.
    ///
    /// Each item occupies at least `min_item_bytes`. A count that the remaining input cannot hold is rejected
    /// before anything is allocated.
    pub(crate) fn read_list<T>(
        &mut self,
        min_item_bytes: usize,
        read_item: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count =
            usize::try_from(self.read_i32()?).map_err(|_| DecodeError::Malformed("negative item count"))?;
        if count > self.0.len() / min_item_bytes {
            return Err(DecodeError::Truncated);
        }
        (0..count).map(|_| read_item(self)).collect()
    }
}

/// An encoder that appends integers, strings and addresses to a byte buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn write_i32(&mut self, number: i32) {
        self.write_bytes(&number.to_be_bytes());
    }

    pub(crate) fn write_vint(&mut self, number: u64) {
        // Each byte adds seven bits of capacity, except that the nine-byte form holds all 64 bits.
        let extra_bytes = (63 - (number | 1).leading_zeros() as usize) / 7;
        let extra_bytes = extra_bytes.min(8);
        let mut bytes = [0; 9];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        let first_index = 8 - extra_bytes;
        bytes[first_index] |= !(0xff_u16 >> extra_bytes).to_le_bytes()[0];
        self.write_bytes(&bytes[first_index..]);
    }

    pub(crate) fn write_length_prefixed(&mut self, bytes: &[u8]) {
        self.write_vint(bytes.len() as u64);
        self.write_bytes(bytes);
    }

    pub(crate) fn write_string(&mut self, text: &JavaString) {
        let len = u16::try_from(text.0.len()).expect("the length of a string fits in 16 bits");
        self.write_bytes(&len.to_be_bytes());
        self.write_bytes(&text.0);
    }

    pub(crate) fn write_address(&mut self, address: &SocketAddr) {
        match address.ip() {
            IpAddr::V4(ip) => self.write_bytes(&[&[6], &ip.octets()[..]].concat()),
            IpAddr::V6(ip) => self.write_bytes(&[&[18], &ip.octets()[..]].concat()),
        }
        self.write_bytes(&address.port().to_be_bytes());
    }

    pub(crate) fn write_list<T>(&mut self, items: &[T], write_item: impl Fn(&mut Self, &T)) {
        self.write_i32(i32::try_from(items.len()).expect("the length of a list fits in an i32"));
        for item in items {
            write_item(self, item);
        }
    }
}

/// Computes the CRC-32 that protects handshakes and frame payloads.
///
/// As in Cassandra, four fixed bytes are hashed first, so that an all-zero input does not have a checksum of
/// zero.
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[0xfa, 0x2d, 0x55, 0xca]);
    hasher.update(bytes);
    hasher.finalize()
}

/// Computes the CRC-24 that protects frame headers.
pub(crate) fn crc24(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x0087_5060, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte) << 16, |crc, _| {
            let shifted = crc << 1;
            if shifted & 1 << 24 == 0 { shifted } else { shifted ^ 0x0197_4f0b }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vints_use_the_shortest_encoding_and_round_trip() {
        for (number, bytes) in [
            (0, &[0][..]),
            (127, &[0x7f]),
            (128, &[0x80, 0x80]),
            (300, &[0x81, 0x2c]),
            (10_000, &[0xa7, 0x10]),
            (16_384, &[0xc0, 0x40, 0x00]),
            (300_000, &[0xc4, 0x93, 0xe0]),
            (u64::MAX >> 8, &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
            (u64::MAX, &[0xff; 9]),
        ] {
            let mut writer = Writer::default();
            writer.write_vint(number);
            assert_eq!(writer.0, bytes, "{number}");
            assert_eq!(Reader(bytes).read_vint(), Ok(number));
            assert_eq!(Reader(&bytes[..bytes.len() - 1]).read_vint(), Err(DecodeError::Truncated));
        }
    }

    #[test]
    fn strings_are_encoded_in_java_modified_utf8() {
        let bytes = [0xc0, 0x80, 0x41, 0xc2, 0x80, 0xc3, 0xbf, 0xe2, 0x82, 0xac];
        assert_eq!(JavaString::from("\0A\u{80}ÿ€").0, bytes);
        for text in ["", "Test Cluster", "\0A\u{80}ÿ€", "🦀 in Köln"] {
            assert_eq!(JavaString::from(text).to_string(), text);
        }
        assert_eq!(JavaString(vec![0xe2]).to_string(), "\u{2000}", "a truncated character must not panic");
    }
}
