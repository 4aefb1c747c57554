//! A structure-aware input mutator for the short fuzz run in `bin/smoke.rs`.
//!
//! Most mutations keep the length prefixes of frames and sections valid, so that the input gets past the
//! outer parser and reaches the code behind it.

use tidings_core::internal::{Reader, Writer};
use tidings_core::{FrameDecoder, Rng, frame};

/// The structure of a fuzz input, as far as the mutator must know it to produce inputs that still parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputShape {
    /// One message: a header of twelve bytes, followed by tagged sections.
    Message,
    /// A stream of messages, each with a length prefix.
    FramedMessages,
    /// Bytes without a structure that the mutator knows.
    Unstructured,
}

/// The length in bytes of the message header, which precedes the sections.
const HEADER_LEN: usize = 12;
/// The length in bytes at which a mutated input is truncated.
const MAX_INPUT_LEN: usize = 1 << 14;
/// Byte values at the boundaries of varints, lengths and flags.
const BOUNDARY_BYTES: [u8; 8] = [0, 1, 2, 0x7f, 0x80, 0x81, 0xfe, 0xff];

/// Returns a copy of a random input from `pool` with one to four mutations, which may splice in parts of
/// other inputs.
///
/// # Panics
/// Panics if `pool` is empty.
#[must_use]
pub fn mutate(rng: &mut Rng, shape: InputShape, pool: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = rng.pick(pool).expect("the pool is not empty").clone();
    for _ in 0..=rng.random_below(4) {
        let splice_source = rng.pick(pool).expect("the pool is not empty").clone();
        match shape {
            InputShape::Message if rng.random_ratio(3, 4) => {
                bytes = mutate_message(rng, &bytes, &splice_source);
            }
            InputShape::FramedMessages if rng.random_ratio(7, 8) => {
                bytes = mutate_frames(rng, &bytes, &splice_source);
            }
            InputShape::Message | InputShape::FramedMessages | InputShape::Unstructured => {
                mutate_bytes(rng, &mut bytes, &splice_source);
            }
        }
    }
    bytes.truncate(MAX_INPUT_LEN);
    bytes
}

/// Removes or mutates one message of a stream, inserts one from `donor`, or shuffles the messages.
fn mutate_frames(rng: &mut Rng, bytes: &[u8], donor: &[u8]) -> Vec<u8> {
    let mut frames = split_frames(bytes);
    let donor_frames = split_frames(donor);
    if frames.is_empty() {
        return donor.to_vec();
    }
    let index = rng.random_below(frames.len());
    let donor_frame = rng.pick(&donor_frames).cloned().unwrap_or_default();
    match rng.random_below(8) {
        0 => drop(frames.remove(index)),
        1 => frames.insert(index, donor_frame),
        2 => rng.shuffle(&mut frames),
        _ => frames[index] = mutate_message(rng, &frames[index], &donor_frame),
    }
    frames.iter().flat_map(|message| frame(message)).collect()
}

fn split_frames(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut decoder = FrameDecoder::new(MAX_INPUT_LEN);
    decoder.push(bytes);
    std::iter::from_fn(|| decoder.next_message().ok().flatten()).collect()
}

/// Removes or mutates one section of a message, or copies in a section from `donor`.
fn mutate_message(rng: &mut Rng, bytes: &[u8], donor: &[u8]) -> Vec<u8> {
    let Some((header, mut sections)) = split_sections(bytes) else { return bytes.to_vec() };
    let donor_sections = sections_or_empty(donor);
    let donor_section = rng.pick(&donor_sections).cloned();
    let index = rng.random_below(sections.len().max(1));
    match (rng.random_below(8), donor_section) {
        (0, _) if !sections.is_empty() => drop(sections.remove(index)),
        (1 | 2, Some(donor_section)) => {
            sections.retain(|(tag, _)| *tag != donor_section.0);
            sections.push(donor_section);
            sections.sort_by_key(|(tag, _)| *tag);
        }
        (_, donor_section) => {
            if let Some((_, content)) = sections.get_mut(index) {
                mutate_bytes(rng, content, &donor_section.unwrap_or_default().1);
            }
        }
    }
    let mut writer = Writer::from_buffer(header);
    for (tag, content) in &sections {
        writer.write_u8(*tag);
        writer.write_length_prefixed(content);
    }
    writer.into_bytes()
}

/// The tag and the content of each section of a message.
type MessageSections = Vec<(u8, Vec<u8>)>;

/// Splits a message into its header and its sections. Returns `None` if the bytes are malformed.
fn split_sections(bytes: &[u8]) -> Option<(Vec<u8>, MessageSections)> {
    let (header, body) = bytes.split_at_checked(HEADER_LEN)?;
    let mut reader = Reader::new(body);
    let mut sections = Vec::new();
    while !reader.is_empty() {
        sections.push((reader.read_u8().ok()?, reader.read_length_prefixed().ok()?.to_vec()));
    }
    Some((header.to_vec(), sections))
}

fn sections_or_empty(bytes: &[u8]) -> MessageSections {
    split_sections(bytes).map_or_else(Vec::new, |(_, sections)| sections)
}

/// Applies one random mutation to `bytes`, without regard to their structure.
fn mutate_bytes(rng: &mut Rng, bytes: &mut Vec<u8>, donor: &[u8]) {
    let index = rng.random_below(bytes.len() + 1);
    let run_len = 1 + rng.random_below(8);
    let boundary_byte = BOUNDARY_BYTES[rng.random_below(BOUNDARY_BYTES.len())];
    match rng.random_below(8) {
        0 => bytes.insert(index, boundary_byte),
        1 => drop(bytes.drain(index..(index + run_len).min(bytes.len()))),
        // These bytes are the varint encoding of `u64::MAX`.
        2 => drop(bytes.splice(index..index, [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1])),
        3 => {
            let end = (index + run_len).min(bytes.len());
            bytes.extend_from_within(index..end);
        }
        4 => {
            let start = rng.random_below(donor.len() + 1);
            let part = &donor[start..(start + run_len).min(donor.len())];
            bytes.splice(index..index, part.iter().copied());
        }
        mutation_kind => {
            let Some(byte) = bytes.get_mut(index) else { return };
            *byte = match mutation_kind {
                5 => *byte ^ (1 << rng.random_below(8)),
                6 => byte.wrapping_add(BOUNDARY_BYTES[rng.random_below(BOUNDARY_BYTES.len())]),
                _ => boundary_byte,
            };
        }
    }
}
