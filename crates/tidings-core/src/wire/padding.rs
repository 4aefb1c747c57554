//! The padding section, whose zero bytes give a message a chosen length. Connectivity checks use padding to
//! test which datagram sizes a path carries.

use super::{BARE_SAVED_BYTES, Reader, TAG_PADDING, WireError, Writer, encode_bare, size};
use crate::wire::message::{Message, Padding};

pub(super) fn write_padding(out: &mut Writer, Padding(len): Padding) {
    if len > 0 {
        out.write_section(TAG_PADDING, |out| out.write_bytes(&vec![0; len.into()]));
    }
}

pub(super) fn read_padding(bytes: &mut Reader<'_>) -> Result<Padding, WireError> {
    let padding = bytes.read_bytes(bytes.len())?;
    let is_all_zeros = padding.iter().all(|byte| *byte == 0);
    match u16::try_from(padding.len()) {
        Ok(len) if len > 0 && is_all_zeros => Ok(Padding(len)),
        _ => Err(WireError::Malformed("invalid padding")),
    }
}

/// Returns the padding that brings the encoded size of an unpadded `message` to `target_len` bytes, or as
/// close below that as possible. Returns `None` if the message is already longer.
#[must_use]
pub fn padding_to(target_len: usize, message: &Message) -> Option<Padding> {
    let spare_bytes = target_len.checked_sub(encode_bare(message).len() + BARE_SAVED_BYTES)?;
    // The section also needs one byte for its tag, and one to three bytes for its length.
    let padding_for_prefix = |prefix_len| {
        spare_bytes.checked_sub(1 + prefix_len).filter(|len| size::varint_len(*len as u64) <= prefix_len)
    };
    let padding_len = (1..=3).find_map(padding_for_prefix).unwrap_or(0);
    Some(Padding(u16::try_from(padding_len).unwrap_or(u16::MAX)))
}
