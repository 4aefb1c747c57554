//! The section with which two nodes resume and pace a large transfer (docs/protocol/wire-format.md, "Encoding
//! of transfers").

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use super::store_message::StoreMessage;
use super::{Reader, TAG_TRANSFER, WireError, Writer, field_codecs};
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::delta_chunk::{ChunkCursor, ChunkRequest, DeltaChunk, MAX_CATCH_UP_BYTES};
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::saturating_millis;
use crate::types::version::Version;

/// The maximum number of cursors in a request.
pub(crate) const MAX_CURSORS: usize = 64;

const KIND_CHUNK: u8 = 1;
const KIND_PROGRESS: u8 = 2;
const KIND_WAIT: u8 = 3;
const KIND_CONGESTED: u8 = 4;
const KIND_STORE: u8 = 5;

/// The identifier of a fetch within the fetching node. Ids are never reused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId(pub u64);

/// The content of the section in an otherwise empty ACK2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferSection {
    /// A part of a delta that is too large for one frame.
    Chunk(Box<DeltaChunk>),
    /// How much of a fetch has arrived.
    Progress(Progress),
    /// The source is serving other peers, so the receiver should end `fetch` and not ask again for `delay`.
    Wait {
        /// The fetch to end.
        fetch: FetchId,
        /// The time before the next request.
        delay: Duration,
    },
    /// The sender's link is full, so the receiver should send it fewer rumors and retries.
    Congested,
    /// A message about the shared keys.
    Store(Box<StoreMessage>),
}

/// The content of the section in a FETCH or FETCH_PIECES. The default is encoded as no section, and serves the
/// empty FETCH with which a connectivity check tests a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransferRequest {
    pub(crate) fetch: FetchId,
    pub(crate) chunks: ChunkRequest,
}

/// A receiver's report to its source, from which socket buffers would hide the speed of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub(crate) fetch: FetchId,
    /// The bytes that have arrived since the fetch started.
    pub(crate) bytes: usize,
    pub(crate) is_complete: bool,
}

/// One step of a source's response about one owner.
#[derive(Debug)]
pub(crate) enum TransferPart {
    Delta(Delta),
    Chunk(DeltaChunk),
}

impl TransferPart {
    pub(crate) fn delta(&self) -> &Delta {
        match self {
            Self::Delta(delta) => delta,
            Self::Chunk(chunk) => &chunk.partial_delta,
        }
    }

    /// Returns the position from which further chunks have to follow, if any.
    pub(crate) fn end(&self) -> Option<ChunkCursor> {
        if let Self::Chunk(chunk) = self { chunk.end() } else { None }
    }

    pub(crate) fn delta_mut(&mut self) -> &mut Delta {
        match self {
            Self::Delta(delta) => delta,
            Self::Chunk(chunk) => &mut chunk.partial_delta,
        }
    }

    /// Encodes the part outside of any message, to be sent in pieces.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::default();
        match self {
            Self::Delta(delta) => field_codecs::write_delta(&mut out, delta),
            Self::Chunk(chunk) => write_chunk(&mut out, chunk),
        }
        out.into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let delta = field_codecs::read_delta(&mut reader, None)?;
        if reader.is_empty() {
            return Ok(Self::Delta(delta));
        }
        let chunk = read_chunk_bounds(&mut reader, delta)?;
        if reader.is_empty() {
            Ok(Self::Chunk(chunk))
        } else {
            Err(WireError::Malformed("trailing bytes after a chunk"))
        }
    }
}

pub(super) fn write_request(out: &mut Writer, request: &TransferRequest) {
    if *request == TransferRequest::default() {
        return;
    }
    out.write_section(TAG_TRANSFER, |out| {
        out.write_varint(request.fetch.0);
        out.write_u8(request.chunks.wants_whole_deltas.into());
        for cursor in &request.chunks.cursors {
            out.write_u64(cursor.owner.0);
            for number in [cursor.generation.0, cursor.base.0, cursor.through.0] {
                out.write_varint(number);
            }
            write_optional_key(out, Some(&cursor.last_key));
        }
    });
}

pub(super) fn write_response(out: &mut Writer, section: &TransferSection) {
    match section {
        TransferSection::Chunk(chunk) => {
            out.write_u8(KIND_CHUNK);
            write_chunk(out, chunk);
        }
        TransferSection::Progress(progress) => {
            out.write_u8(KIND_PROGRESS);
            out.write_varint(progress.fetch.0);
            out.write_varint(progress.bytes as u64);
            out.write_u8(progress.is_complete.into());
        }
        TransferSection::Wait { fetch, delay } => {
            out.write_u8(KIND_WAIT);
            out.write_varint(fetch.0);
            out.write_varint(saturating_millis(*delay));
        }
        TransferSection::Congested => out.write_u8(KIND_CONGESTED),
        TransferSection::Store(message) => {
            out.write_u8(KIND_STORE);
            message.write(out);
        }
    }
}

/// Reads the section of a FETCH or FETCH_PIECES.
pub(super) fn read_request(reader: &mut Reader<'_>) -> Result<TransferRequest, WireError> {
    let fetch = FetchId(reader.read_varint()?);
    let mut chunks = ChunkRequest { wants_whole_deltas: reader.read_flag()?, cursors: Vec::new() };
    while !reader.is_empty() && chunks.cursors.len() < MAX_CURSORS {
        chunks.cursors.push(ChunkCursor {
            owner: NodeId(reader.read_u64()?),
            generation: field_codecs::nonzero_generation(reader.read_varint()?)?,
            base: Version(reader.read_varint()?),
            through: Version(reader.read_varint()?),
            last_key: read_optional_key(reader)?.ok_or(WireError::Malformed("a cursor without a key"))?,
        });
    }
    Ok(TransferRequest { fetch, chunks })
}

/// Reads the section of an ACK2.
pub(super) fn read_response(reader: &mut Reader<'_>) -> Result<TransferSection, WireError> {
    Ok(match reader.read_u8()? {
        KIND_CHUNK => {
            let delta = field_codecs::read_delta(reader, None)?;
            TransferSection::Chunk(Box::new(read_chunk_bounds(reader, delta)?))
        }
        KIND_PROGRESS => TransferSection::Progress(Progress {
            fetch: FetchId(reader.read_varint()?),
            bytes: reader.read_size()?,
            is_complete: reader.read_flag()?,
        }),
        KIND_WAIT => TransferSection::Wait {
            fetch: FetchId(reader.read_varint()?),
            delay: Duration::from_millis(reader.read_varint()?),
        },
        KIND_CONGESTED => TransferSection::Congested,
        KIND_STORE => TransferSection::Store(Box::new(StoreMessage::read(reader)?)),
        _ => return Err(WireError::Malformed("an unknown kind of transfer section")),
    })
}

fn write_chunk(out: &mut Writer, chunk: &DeltaChunk) {
    field_codecs::write_delta(out, &chunk.partial_delta);
    if let Some(introduction) = &chunk.partial_delta.introduction {
        out.write_u8(introduction.is_unreachable.into());
    }
    write_optional_key(out, chunk.after.as_ref().map(|(_, key)| key));
    if let Some((version, _)) = &chunk.after {
        out.write_varint(version.0);
    }
    write_optional_key(out, chunk.last_key.as_ref());
    out.write_varint(chunk.replica_size.keys as u64);
    out.write_varint(chunk.replica_size.bytes as u64);
    if chunk.follows_collection() {
        for key in &chunk.unchanged_keys {
            write_optional_key(out, Some(key));
        }
        write_optional_key(out, None);
    }
}

/// Reads the fields that follow a chunk's delta.
fn read_chunk_bounds(reader: &mut Reader<'_>, mut partial_delta: Delta) -> Result<DeltaChunk, WireError> {
    if let Some(introduction) = &mut partial_delta.introduction {
        introduction.is_unreachable = reader.read_flag()?;
    }
    let after = match read_optional_key(reader)? {
        Some(key) => Some((Version(reader.read_varint()?), key)),
        None => None,
    };
    let last_key = read_optional_key(reader)?;
    let replica_size = StateSize { keys: reader.read_size()?, bytes: reader.read_size()? };
    let is_in_range = |key: &Key| last_key.as_ref().is_none_or(|last_key| key <= last_key);
    let is_valid = !matches!(partial_delta.span, DeltaSpan::Forgotten(_))
        && partial_delta.entries.iter().all(|(key, _)| is_in_range(key))
        && after.as_ref().is_none_or(|(version, key)| *version <= partial_delta.through && is_in_range(key));
    if !is_valid {
        return Err(WireError::Malformed("a chunk that contradicts its bounds"));
    }
    let mut chunk =
        DeltaChunk { partial_delta, after, unchanged_keys: BTreeSet::new(), last_key, replica_size };
    if chunk.follows_collection() {
        chunk.unchanged_keys = read_unchanged_keys(reader)?;
    }
    Ok(chunk)
}

fn read_unchanged_keys(reader: &mut Reader<'_>) -> Result<BTreeSet<Key>, WireError> {
    let mut keys = BTreeSet::new();
    let mut len = 0;
    while let Some(key) = read_optional_key(reader)? {
        len += key.as_str().len();
        if len > MAX_CATCH_UP_BYTES || keys.last().is_some_and(|previous| *previous >= key) {
            return Err(WireError::Malformed("unchanged keys that are too many or out of order"));
        }
        keys.insert(key);
    }
    Ok(keys)
}

fn write_optional_key(out: &mut Writer, key: Option<&Key>) {
    out.write_length_prefixed(key.map_or("", Key::as_str).as_bytes());
}

fn read_optional_key(reader: &mut Reader<'_>) -> Result<Option<Key>, WireError> {
    let bytes = reader.read_length_prefixed()?;
    if bytes.is_empty() {
        return Ok(None);
    }
    let key = str::from_utf8(bytes).ok().and_then(|text| Key::new(text).ok());
    key.map(Some).ok_or(WireError::Malformed("a key out of bounds"))
}
