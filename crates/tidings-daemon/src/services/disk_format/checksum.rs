//! Lines of JSON that carry their own checksum.
//!
//! The checksum is an ordinary JSON field, so earlier releases can still read the line. The checksum covers
//! all bytes of the line that come before that field.

use aws_lc_rs::digest::{Context, SHA256};

/// The checksum parameters for one kind of line: the text that follows the checksum field, and a salt for the
/// hash.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChecksummedLineFormat {
    text_after_checksum: &'static str,
    salt: u128,
}

impl ChecksummedLineFormat {
    /// The format of the first line of the `services` snapshot.
    pub(super) const HEADER: Self = Self { text_after_checksum: ",\"services\":[", salt: 0 };
    /// The format of an instance's line in the `services` snapshot, without its trailing comma.
    pub(super) const INSTANCE_ROW: Self = Self { text_after_checksum: "}", salt: 0 };

    /// Returns the format of journal lines. Their checksums are valid only for the snapshot that was written
    /// at `snapshot_written_at_micros`.
    pub(super) fn for_journal(snapshot_written_at_micros: u128) -> Self {
        Self { text_after_checksum: "}}", salt: snapshot_written_at_micros }
    }

    /// Inserts a JSON checksum field into `line`, just before `text_after_checksum`, the fixed suffix (such
    /// as `}`) with which the line must end.
    pub(super) fn add_checksum(self, line: &[u8]) -> Vec<u8> {
        let body = line.strip_suffix(self.text_after_checksum.as_bytes()).unwrap_or(line);
        [body, self.checksum_suffix(body).as_bytes()].concat()
    }

    /// Returns whether `line` ends with the checksum that [`add_checksum`](Self::add_checksum) computes for
    /// its content.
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
        format!(",\"checksum\":\"{checksum:08x}\"{}", self.text_after_checksum)
    }
}
