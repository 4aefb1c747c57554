//! The two Protocol Buffers messages of `grpc.health.v1`, with gRPC's length prefix.
//!
//! ```text
//! message HealthCheckRequest { string service = 1; }
//! message HealthCheckResponse { ServingStatus status = 1; }
//! ```

// The values of `ServingStatus`.
const UNKNOWN: u64 = 0;
pub(super) const SERVING: u64 = 1;
pub(super) const NOT_SERVING: u64 = 2;
pub(super) const SERVICE_UNKNOWN: u64 = 3;

// The wire types, which are the low three bits of a field's tag.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

const SERVICE_TAG: u64 = (1 << 3) | LENGTH_DELIMITED;
const STATUS_TAG: u64 = (1 << 3) | VARINT;
const UNCOMPRESSED: &[u8] = &[0];

/// Encodes a request body. Returns `None` if `service` is too long for the length prefix.
pub(super) fn encode_request(service: &str) -> Option<Vec<u8>> {
    let mut message = Vec::new();
    if !service.is_empty() {
        write_varint(&mut message, SERVICE_TAG);
        write_varint(&mut message, service.len() as u64);
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).ok()?;
    Some([UNCOMPRESSED, &length.to_be_bytes(), &message].concat())
}

/// Returns the serving status in a response body, or `None` unless the body is exactly one valid message.
/// Unknown fields are skipped.
pub(super) fn decode_response(body: &[u8]) -> Option<u64> {
    let (length, mut fields) = body.strip_prefix(UNCOMPRESSED)?.split_first_chunk()?;
    if u32::try_from(fields.len()).ok()? != u32::from_be_bytes(*length) {
        return None;
    }
    let mut status = UNKNOWN;
    while !fields.is_empty() {
        let tag = read_varint(&mut fields)?;
        match tag & 0b111 {
            VARINT => {
                let value = read_varint(&mut fields)?;
                if tag == STATUS_TAG {
                    status = value;
                }
            }
            LENGTH_DELIMITED => {
                let length = usize::try_from(read_varint(&mut fields)?).ok()?;
                fields = fields.get(length..)?;
            }
            FIXED_64 => fields = fields.get(8..)?,
            FIXED_32 => fields = fields.get(4..)?,
            _ => return None,
        }
    }
    Some(status)
}

fn write_varint(output: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        output.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    output.push((value & 0x7f) as u8);
}

fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_empty_short_and_long_service_names() {
        let encode = |service: &str| encode_request(service).expect("the name fits");
        assert_eq!(encode(""), [0; 5]);
        assert_eq!(encode("web"), b"\0\0\0\0\x05\x0a\x03web");
        assert_eq!(encode(&"a".repeat(128))[..9], *b"\0\0\0\0\x83\x0a\x80\x01a");
    }

    #[test]
    fn skips_unknown_fields_and_rejects_malformed_responses() {
        let extended = b"\0\0\0\0\x16\x08\x02\x10\x01\x1a\x02\x08\x01\x25four\x29eight...";
        assert_eq!(decode_response(extended), Some(NOT_SERVING));
        assert_eq!(decode_response(&[0; 5]), Some(UNKNOWN));
        for length in 0..extended.len() {
            assert_eq!(decode_response(&extended[..length]), None);
        }
        let compressed = b"\x01\0\0\0\x02\x08\x01".as_slice();
        let truncated_field = b"\0\0\0\0\x04\x08\x01\x1a\x7f";
        let overlong_varint = b"\0\0\0\0\x0c\x08\x81\x80\x80\x80\x80\x80\x80\x80\x80\x80\0";
        for body in [compressed, truncated_field, overlong_varint] {
            assert_eq!(decode_response(body), None, "{body:?}");
        }
    }
}
