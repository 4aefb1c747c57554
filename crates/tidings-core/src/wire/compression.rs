//! The section that holds the content of an ACK2 in compressed form.
//!
//! The section contains the expanded length and one LZ4 block, which expands to the sections that the ACK2
//! would otherwise have. Each frame of a stream is compressed on its own, so a decoder keeps no state.

use super::{Reader, SectionReader, TAG_COMPRESSED_BATCH, WireError, Writer, size};
use crate::wire::message::Body;

/// The largest factor by which an LZ4 block can expand.
const MAX_EXPANSION_FACTOR: usize = 255;

/// Writes `body` as one compressed section, or as ordinary sections if those are no longer.
pub(super) fn write_body(out: &mut Writer, body: &Body) {
    let mut plain = Writer::from_buffer(Vec::new());
    super::write_body(&mut plain, body);
    let plain = plain.into_bytes();
    let block = lz4_flex::block::compress(&plain);
    if block.len() + size::SECTION_OVERHEAD + size::MAX_VARINT_LEN >= plain.len() {
        out.write_bytes(&plain);
        return;
    }
    out.write_section(TAG_COMPRESSED_BATCH, |out| {
        out.write_varint(plain.len() as u64);
        out.write_bytes(&block);
    });
}

/// Reads the content of a compressed section. The stated length is checked before anything is allocated.
pub(super) fn read_body(content: &mut Reader<'_>, max_expanded_len: usize) -> Result<Body, WireError> {
    const INVALID: WireError = WireError::Malformed("invalid compressed data");
    let expanded_len = usize::try_from(content.read_varint()?).map_err(|_| WireError::TooLong)?;
    if expanded_len > max_expanded_len {
        return Err(WireError::TooLong);
    }
    let block = content.read_bytes(content.len())?;
    if expanded_len <= block.len() || expanded_len / MAX_EXPANSION_FACTOR > block.len() {
        return Err(INVALID);
    }
    let mut plain = vec![0; expanded_len];
    if lz4_flex::block::decompress_into(block, &mut plain).ok() != Some(expanded_len) {
        return Err(INVALID);
    }
    let mut sections = SectionReader(Reader::new(&plain));
    let body = super::read_body(super::KIND_ACK2, &mut sections)?;
    if sections.0.is_empty() && !matches!(body, Body::HealthNotice(_)) { Ok(body) } else { Err(INVALID) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::digest_entry::DigestEntry;
    use crate::types::node_name::NodeId;
    use crate::wire::message::DeltaBatch;

    fn section(stated_len: usize, plain: &[u8]) -> Vec<u8> {
        let mut out = Writer::from_buffer(Vec::new());
        out.write_varint(stated_len as u64);
        out.write_bytes(&lz4_flex::block::compress(plain));
        out.into_bytes()
    }

    #[test]
    fn the_stated_length_must_be_true_and_within_the_limit() {
        let entry = DigestEntry::unknown(NodeId(7));
        let batch = DeltaBatch { oversized: vec![entry; 100], ..DeltaBatch::default() };
        let mut plain = Writer::from_buffer(Vec::new());
        super::super::write_ack2(&mut plain, &batch);
        let plain = plain.into_bytes();
        let read = |stated_len, limit| read_body(&mut Reader::new(&section(stated_len, &plain)), limit);
        assert_eq!(read(plain.len(), plain.len()), Ok(Body::Ack2(batch)));
        assert_eq!(read(plain.len(), plain.len() - 1), Err(WireError::TooLong));
        for stated_len in [0, plain.len() - 1, plain.len() + 1, usize::MAX / 2] {
            assert!(matches!(read(stated_len, usize::MAX), Err(WireError::Malformed(_))), "{stated_len}");
        }
    }
}
