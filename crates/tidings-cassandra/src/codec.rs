//! Numbers, texts and addresses as Cassandra writes them, and its checksums.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::DecodeError;

/// A text in Java's modified UTF-8, as it is on the wire. Some values are binary, with a character for each byte.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct JavaString(Vec<u8>);

impl JavaString {
    /// How many bytes it takes, without its length.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no characters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its characters, as Java counts them.
    pub fn utf16_units(&self) -> impl Iterator<Item = u16> {
        let mut rest = self.0.iter().map(|byte| u16::from(*byte));
        std::iter::from_fn(move || {
            let first = rest.next()?;
            let mut more = || rest.next().unwrap_or_default() & 0x3f;
            Some(match first >> 4 {
                0x0c | 0x0d => (first & 0x1f) << 6 | more(),
                0x0e => (first & 0x0f) << 12 | more() << 6 | more(),
                _ => first,
            })
        })
    }
}

impl From<&str> for JavaString {
    /// # Panics
    /// If the text takes more than 65,535 bytes, which nothing here does.
    fn from(text: &str) -> Self {
        let mut bytes = Vec::with_capacity(text.len());
        for unit in text.encode_utf16() {
            let [high, low] = [unit >> 6, unit & 0x3f | 0x80].map(|part| part.to_le_bytes()[0]);
            match unit {
                1..=0x7f => bytes.push(unit.to_le_bytes()[0]),
                0 | 0x80..=0x7ff => bytes.extend([high | 0xc0, low]),
                0x800.. => bytes.extend([(unit >> 12).to_le_bytes()[0] | 0xe0, high & 0x3f | 0x80, low]),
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

/// Takes numbers, texts and addresses off the front of a slice.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn read_bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn read_u32(&mut self) -> Result<u32, DecodeError> {
        self.read_array().map(u32::from_be_bytes)
    }

    pub(crate) fn read_i32(&mut self) -> Result<i32, DecodeError> {
        self.read_array().map(i32::from_be_bytes)
    }

    /// A number whose first byte says by its leading ones how many bytes follow.
    pub(crate) fn read_vint(&mut self) -> Result<u64, DecodeError> {
        let [first] = self.read_array()?;
        let more = first.leading_ones();
        let start = u64::from(first) & (0xff_u64 >> more);
        Ok(self.read_bytes(more as usize)?.iter().fold(start, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A length and that many bytes.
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
            _ => return Err(DecodeError::Malformed("an address of that length")),
        };
        Ok((ip, u16::from_be_bytes(self.read_array()?)).into())
    }

    /// A count, and as many things. Each takes at least `least` bytes, so a count alone allocates nothing.
    pub(crate) fn read_list<T>(
        &mut self,
        least: usize,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count =
            usize::try_from(self.read_i32()?).map_err(|_| DecodeError::Malformed("a negative count"))?;
        if count > self.0.len() / least {
            return Err(DecodeError::Truncated);
        }
        (0..count).map(|_| read(self)).collect()
    }
}

/// Appends numbers, texts and addresses to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn write_i32(&mut self, int: i32) {
        self.write_bytes(&int.to_be_bytes());
    }

    pub(crate) fn write_vint(&mut self, number: u64) {
        // Seven bits a byte, and all eight in the ninth.
        let more = (63 - (number | 1).leading_zeros() as usize) / 7;
        let more = more.min(8);
        let mut bytes = [0; 9];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        let start = 8 - more;
        bytes[start] |= !(0xff_u16 >> more).to_le_bytes()[0];
        self.write_bytes(&bytes[start..]);
    }

    pub(crate) fn write_length_prefixed(&mut self, bytes: &[u8]) {
        self.write_vint(bytes.len() as u64);
        self.write_bytes(bytes);
    }

    pub(crate) fn write_string(&mut self, text: &JavaString) {
        self.write_bytes(&u16::try_from(text.0.len()).expect("a text is that short").to_be_bytes());
        self.write_bytes(&text.0);
    }

    pub(crate) fn write_address(&mut self, address: &SocketAddr) {
        match address.ip() {
            IpAddr::V4(ip) => self.write_bytes(&[&[6], &ip.octets()[..]].concat()),
            IpAddr::V6(ip) => self.write_bytes(&[&[18], &ip.octets()[..]].concat()),
        }
        self.write_bytes(&address.port().to_be_bytes());
    }

    pub(crate) fn write_list<T>(&mut self, all: &[T], write: impl Fn(&mut Self, &T)) {
        self.write_i32(i32::try_from(all.len()).expect("a list is that short"));
        all.iter().for_each(|one| write(self, one));
    }
}

/// The checksum of handshakes and payloads. Four bytes come before the data, so that zeros have none of zero.
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[0xfa, 0x2d, 0x55, 0xca]);
    hasher.update(bytes);
    hasher.finalize()
}

/// The checksum of the headers of frames.
pub(crate) fn crc24(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x0087_5060, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte) << 16, |crc, _| {
            let next = crc << 1;
            if next & 1 << 24 == 0 { next } else { next ^ 0x0197_4f0b }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_as_short_as_they_can_be() {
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
            let mut out = Writer::default();
            out.write_vint(number);
            assert_eq!(out.0, bytes, "{number}");
            assert_eq!(Reader(bytes).read_vint(), Ok(number));
            assert_eq!(Reader(&bytes[..bytes.len() - 1]).read_vint(), Err(DecodeError::Truncated));
        }
    }

    #[test]
    fn a_text_is_what_java_makes_of_it() {
        let bytes = [0xc0, 0x80, 0x41, 0xc2, 0x80, 0xc3, 0xbf, 0xe2, 0x82, 0xac];
        assert_eq!(JavaString::from("\0A\u{80}ÿ€").0, bytes);
        for text in ["", "Test Cluster", "\0A\u{80}ÿ€", "🦀 in Köln"] {
            assert_eq!(JavaString::from(text).to_string(), text);
        }
        assert_eq!(JavaString(vec![0xe2]).to_string(), "\u{2000}", "a part is no panic");
    }
}
