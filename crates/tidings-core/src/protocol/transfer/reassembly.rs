//! Puts a message together from its pieces: a delta, or a page or a push of the shared keys.

use std::collections::BTreeMap;

use super::piece_pacing::MAX_WINDOW;

#[derive(Debug, Default)]
pub(crate) struct Reassembly {
    /// The length and CRC-32 of the whole message. `None` until the first piece arrives.
    total_len_and_checksum: Option<(usize, u32)>,
    /// The prefix of the message that has arrived without a gap.
    contiguous_bytes: Vec<u8>,
    /// The pieces that arrived after a gap, by offset.
    out_of_order_pieces: BTreeMap<usize, Vec<u8>>,
}

impl Reassembly {
    /// Returns how many bytes have arrived without a gap.
    pub(crate) fn len(&self) -> usize {
        self.contiguous_bytes.len()
    }

    /// Returns the offset and the length of each piece that arrived after a gap.
    pub(crate) fn out_of_order_pieces(&self) -> impl ExactSizeIterator<Item = (usize, usize)> {
        self.out_of_order_pieces.iter().map(|(&offset, bytes)| (offset, bytes.len()))
    }

    /// Returns whether a piece with this length and checksum belongs to the same message as the earlier ones.
    pub(crate) fn accepts(&mut self, total_len: usize, checksum: u32) -> bool {
        *self.total_len_and_checksum.get_or_insert((total_len, checksum)) == (total_len, checksum)
    }

    /// Stores an [accepted](Self::accepts) piece, and returns whether it was new and could be buffered. Pieces may
    /// arrive in any order, and may overlap if the sender has changed their size.
    pub(crate) fn insert(&mut self, offset: usize, bytes: &[u8]) -> bool {
        let end = offset.saturating_add(bytes.len());
        let has_capacity = offset <= self.len() || self.out_of_order_pieces.len() < MAX_WINDOW as usize;
        if end <= self.len()
            || end > self.total_len()
            || self.out_of_order_pieces.contains_key(&offset)
            || !has_capacity
        {
            return false;
        }
        self.out_of_order_pieces.insert(offset, bytes.to_vec());
        while let Some(next) =
            self.out_of_order_pieces.first_entry().filter(|next| *next.key() <= self.contiguous_bytes.len())
        {
            let (offset, bytes) = next.remove_entry();
            let overlap = self.contiguous_bytes.len() - offset;
            self.contiguous_bytes.extend_from_slice(bytes.get(overlap..).unwrap_or_default());
        }
        true
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.len() >= self.total_len()
    }

    /// Returns the complete message, unless its checksum is wrong.
    pub(crate) fn finish(self) -> Option<Vec<u8>> {
        let (_, checksum) = self.total_len_and_checksum?;
        (crc32fast::hash(&self.contiguous_bytes) == checksum).then_some(self.contiguous_bytes)
    }

    fn total_len(&self) -> usize {
        self.total_len_and_checksum.map_or(0, |(total_len, _)| total_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_may_overlap_and_arrive_in_any_order() {
        let bytes = Vec::from_iter(0..100);
        let mut reassembly = Reassembly::default();
        assert!(reassembly.accepts(100, crc32fast::hash(&bytes)) && !reassembly.accepts(100, 0));
        assert!(!reassembly.insert(1, &bytes));
        for (range, is_new) in
            [(60..100, true), (0..20, true), (5..10, false), (30..70, true), (15..35, true)]
        {
            assert!(!reassembly.is_complete());
            assert_eq!(reassembly.insert(range.start, &bytes[range]), is_new);
        }
        assert_eq!(reassembly.finish(), Some(bytes));
    }
}
