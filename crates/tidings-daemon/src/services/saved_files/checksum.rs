//! Lines of JSON that carry their own checksum.
//!
//! The checksum is an ordinary JSON field, so earlier releases still read the line. It covers the bytes before it.

use aws_lc_rs::digest::{Context, SHA256};

/// What follows the checksum field in one kind of line, and what the checksum is bound to.
#[derive(Debug, Clone, Copy)]
pub(super) struct LineFormat {
    closing_text: &'static str,
    salt: u128,
}

impl LineFormat {
    /// The first line of `services`.
    pub(super) const HEADER: Self = Self { closing_text: ",\"services\":[", salt: 0 };
    /// An instance in `services`, without the comma after it.
    pub(super) const ROW: Self = Self { closing_text: "}", salt: 0 };

    /// A change in the journal. It is valid only for the `services` file that was `written` at this time.
    pub(super) fn for_journal(written: u128) -> Self {
        Self { closing_text: "}}", salt: written }
    }

    /// Adds the checksum to `line`, which ends with this format's closing text.
    pub(super) fn add_checksum(self, line: &[u8]) -> Vec<u8> {
        let body = line.strip_suffix(self.closing_text.as_bytes()).unwrap_or(line);
        [body, self.checksum_suffix(body).as_bytes()].concat()
    }

    /// Whether `line` is exactly what [`add_checksum`](Self::add_checksum) returned.
    pub(super) fn verify(self, line: &[u8]) -> bool {
        let Some(body_len) = line.len().checked_sub(self.checksum_suffix(b"").len()) else { return false };
        let (body, suffix) = line.split_at(body_len);
        suffix == self.checksum_suffix(body).as_bytes()
    }

    fn checksum_suffix(self, body: &[u8]) -> String {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.salt.to_le_bytes());
        hash.update(body);
        let checksum = hash.finish().as_ref()[..4].iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte));
        format!(",\"checksum\":\"{checksum:08x}\"{}", self.closing_text)
    }
}
