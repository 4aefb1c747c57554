//! Bytes without meaning, which make a message as long as it should be.

use super::{BARE_SAVED_BYTES, Reader, TAG_PADDING, WireError, Writer, encode_bare, size};
use crate::wire::message::{Message, Padding};

pub(super) fn write_padding(out: &mut Writer, Padding(len): Padding) {
    if len > 0 {
        out.write_section(TAG_PADDING, |out| out.write_bytes(&vec![0; len.into()]));
    }
}

pub(super) fn read_padding(bytes: &mut Reader<'_>) -> Result<Padding, WireError> {
    let padding = bytes.read_bytes(bytes.len())?;
    let len =
        u16::try_from(padding.len()).ok().filter(|len| *len > 0 && padding.iter().all(|byte| *byte == 0));
    len.map(Padding).ok_or(WireError::Malformed("a padding with a meaning"))
}

/// The padding that makes `message`, which has none yet, `len` bytes long once it is encoded. Where none does, the message
/// gets as close to that as it can from below. `None` if it is longer already.
#[must_use]
pub fn padding_to(len: usize, message: &Message) -> Option<Padding> {
    let room = len.checked_sub(encode_bare(message).len() + BARE_SAVED_BYTES)?;
    // Before the padding come its tag, and its length in one to three bytes.
    let after = |len_of_len| {
        room.checked_sub(1 + len_of_len).filter(|len| size::varint_len(*len as u64) <= len_of_len)
    };
    let longest = (1..=3).find_map(after).unwrap_or(0);
    Some(Padding(u16::try_from(longest).unwrap_or(u16::MAX)))
}
