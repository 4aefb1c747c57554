//! Encodes and finds fields of Protocol Buffers messages, which saves generating code for etcd's whole API.

use anyhow::{Context, Result, bail};

const VARINT: u8 = 0;
const LENGTH_DELIMITED: u8 = 2;

/// Encodes a string or nested message. The tag and the length must each fit in one byte.
pub(super) fn encode_field(number: u8, value: &[u8]) -> Vec<u8> {
    assert!(number < 16 && value.len() < 128, "the field needs a longer varint");
    let length = u8::try_from(value.len()).expect("the length was checked");
    [&[(number << 3) | LENGTH_DELIMITED, length], value].concat()
}

/// Returns every value of the field `number`. Integers are returned in their encoded form.
pub(super) fn repeated_field(mut message: &[u8], number: u64) -> Result<Vec<&[u8]>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let tag = decode_varint(take_varint(&mut message)?);
        let value = match u8::try_from(tag & 7)? {
            VARINT => take_varint(&mut message)?,
            LENGTH_DELIMITED => {
                let length = usize::try_from(decode_varint(take_varint(&mut message)?))?;
                message.split_off(..length).context("truncated field")?
            }
            wire_type => bail!("unsupported wire type {wire_type}"),
        };
        if tag >> 3 == number {
            values.push(value);
        }
    }
    Ok(values)
}

/// Returns the value of the field `number`, which is empty if the field has its default value.
pub(super) fn field(message: &[u8], number: u64) -> Result<&[u8]> {
    Ok(repeated_field(message, number)?.pop().unwrap_or_default())
}

fn take_varint<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let last = input.iter().position(|byte| byte & 0x80 == 0);
    last.and_then(|last| input.split_off(..=last)).context("truncated varint")
}

fn decode_varint(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f))
}
