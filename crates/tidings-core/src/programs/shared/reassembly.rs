//! Puts a page or a push together from its pieces.

use std::collections::BTreeMap;

use crate::wire::store_message::{StoreBody, StorePiece};

/// The number of pieces that may wait for an earlier one.
const MAX_EARLY_PIECES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Reassembly {
    checksum: u32,
    total_len: usize,
    bytes: Vec<u8>,
    /// The pieces that follow a gap, by offset.
    early: BTreeMap<usize, Vec<u8>>,
}

impl Reassembly {
    /// Returns how many bytes have arrived without a gap.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds `piece` of a message of at most `max_len` bytes, and returns the message if it is now complete. A piece
    /// of another message starts over.
    pub(super) fn add(&mut self, piece: StorePiece, max_len: usize) -> Option<StoreBody> {
        let StorePiece { checksum, total_len, offset, bytes, .. } = piece;
        if total_len > max_len || offset.saturating_add(bytes.len()) > total_len {
            return None;
        }
        if (checksum, total_len) != (self.checksum, self.total_len) {
            *self = Self { checksum, total_len, ..Self::default() };
        }
        if offset <= self.len() || self.early.len() < MAX_EARLY_PIECES {
            self.early.insert(offset, bytes);
        }
        while let Some(next) = self.early.first_entry().filter(|next| *next.key() <= self.bytes.len()) {
            let (offset, bytes) = next.remove_entry();
            self.bytes.extend_from_slice(bytes.get(self.bytes.len() - offset..).unwrap_or_default());
        }
        if self.len() < total_len {
            return None;
        }
        let bytes = std::mem::take(self).bytes;
        StoreBody::decode(&bytes).ok().filter(|_| crc32fast::hash(&bytes) == checksum)
    }
}
