//! The messages with which participants replicate the shared keys (docs/protocol/shared-keys.md, "Messages").

#[cfg(test)]
mod tests;

use super::error::WireError;
use super::reader_writer::{Reader, Writer};
use crate::types::shared::entry::{CompactTombstone, SharedEntry};
use crate::types::shared::record::{NameHash, SharedRecord};
use crate::types::shared::tree::Bucket;

/// The maximum number of buckets in a request.
pub(crate) const MAX_REQUESTED_BUCKETS: usize = 512;
/// The most bytes that a [`StorePiece`] adds to its content, including its section.
pub(crate) const STORE_PIECE_OVERHEAD: usize = 32;

const KIND_DIGEST: u8 = 1;
const KIND_PUSH: u8 = 2;
const KIND_RECEIPT: u8 = 3;
const KIND_REQUEST: u8 = 4;
const KIND_PAGE: u8 = 5;
const KIND_PIECE: u8 = 6;
const KIND_RETRY: u8 = 7;
const KIND_BUSY: u8 = 8;

/// A message between two participants in the shared keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreMessage(pub(crate) StoreBody);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StoreBody {
    Digest {
        digest: u64,
        wants_response: bool,
        /// The sender's last write, if the sender asks for a receipt of its whole store.
        unconfirmed: Option<u64>,
    },
    Push {
        writes: WriteRange,
        entries: Vec<SharedEntry>,
    },
    Receipt(WriteRange),
    Request(PageRequest),
    Page(Page),
    Piece(StorePiece),
    /// The request of `pull` has to be repeated with `cookie`.
    Retry {
        pull: u64,
        cookie: u64,
    },
    /// The sender has no place for `pull`.
    Busy {
        pull: u64,
    },
    /// The sender is making a large pull from another machine, which the nodes of its own need not repeat.
    Claim,
}

/// The writes of one node whose numbers are above `after`, up to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteRange {
    pub after: u64,
    pub last: u64,
}

/// Asks for what differs in `buckets`. A request without buckets ends its pull.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PageRequest {
    pub pull: u64,
    /// The number of the page within the pull.
    pub step: u64,
    /// Proves that the sender of a datagram receives at its source address.
    pub cookie: u64,
    pub accepts_compression: bool,
    /// The size at which the source should end the page.
    pub page_len: usize,
    /// The part of the encoded page to send in datagrams, and the size of its pieces. A stream gets the whole page.
    pub offset: usize,
    pub burst_len: usize,
    pub piece_len: usize,
    /// Each bucket with the sender's digest of it.
    pub buckets: Vec<(Bucket, u64)>,
}

/// The response to a [`PageRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// The digest of the snapshot from which the page was built.
    pub store_digest: u64,
    /// Whether the snapshot is that of a ready holder.
    pub is_whole: bool,
    /// The source's last write in the snapshot, if that is not confirmed.
    pub unconfirmed: Option<u64>,
    /// How many of the requested buckets the page covers, counted from the first.
    pub answered: usize,
    /// The nonempty children of the buckets that were too large to send, with their digests.
    pub children: Vec<(Bucket, u64)>,
    pub entries: Vec<SharedEntry>,
}

/// A part of an encoded page or push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorePiece {
    /// For a page, the sum of the request's pull and step. It is zero for a push.
    pub token: u64,
    /// The CRC-32 of the whole message.
    pub checksum: u32,
    pub total_len: usize,
    pub offset: usize,
    pub bytes: Vec<u8>,
}

impl PageRequest {
    pub(crate) fn token(&self) -> u64 {
        self.pull.wrapping_add(self.step)
    }
}

impl Page {
    /// The size of a child's digits and digest, at the usual depths.
    pub(crate) const CHILD_LEN: usize = 12;

    /// Returns the approximate size of the page before compression.
    pub(crate) fn content_len(&self) -> usize {
        self.entries.iter().map(SharedEntry::encoded_len).sum::<usize>()
            + Self::CHILD_LEN * self.children.len()
    }
}

impl StoreMessage {
    /// Encodes the message on its own.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Reverses [`encode`](Self::encode).
    ///
    /// # Errors
    /// Fails if `bytes` are anything else.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        StoreBody::decode(bytes).map(Self)
    }

    pub(super) fn write(&self, out: &mut Writer) {
        self.0.write(out);
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        StoreBody::read(reader).map(Self)
    }
}

impl StoreBody {
    /// Encodes the body outside of any message, to be sent in pieces.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::default();
        self.write(&mut out);
        out.into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let body = Self::read(&mut reader)?;
        if reader.is_empty() { Ok(body) } else { Err(WireError::Malformed("trailing bytes after a section")) }
    }

    fn write(&self, out: &mut Writer) {
        match self {
            Self::Digest { digest, wants_response, unconfirmed } => {
                out.write_u8(KIND_DIGEST);
                out.write_u64(*digest);
                out.write_u8((*wants_response).into());
                out.write_varint(unconfirmed.unwrap_or(0));
            }
            Self::Push { writes, entries } => {
                out.write_u8(KIND_PUSH);
                write_range(out, *writes);
                write_shared_entries(out, entries.iter().cloned());
            }
            Self::Receipt(writes) => {
                out.write_u8(KIND_RECEIPT);
                write_range(out, *writes);
            }
            Self::Request(request) => {
                out.write_u8(KIND_REQUEST);
                write_request(out, request);
            }
            Self::Page(page) => {
                out.write_u8(KIND_PAGE);
                out.write_u64(page.store_digest);
                out.write_u8(page.is_whole.into());
                out.write_varint(page.unconfirmed.unwrap_or(0));
                out.write_varint(page.answered as u64);
                write_buckets(out, &page.children);
                write_shared_entries(out, page.entries.iter().cloned());
            }
            Self::Piece(piece) => {
                out.write_u8(KIND_PIECE);
                out.write_u64(piece.token);
                out.write_u32(piece.checksum);
                out.write_varint(piece.total_len as u64);
                out.write_varint(piece.offset as u64);
                out.write_bytes(&piece.bytes);
            }
            Self::Retry { pull, cookie } => {
                out.write_u8(KIND_RETRY);
                out.write_u64(*pull);
                out.write_u64(*cookie);
            }
            Self::Busy { pull } => {
                out.write_u8(KIND_BUSY);
                out.write_u64(*pull);
            }
            Self::Claim => {
                out.write_u8(KIND_BUSY);
                out.write_u64(0);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(match reader.read_u8()? {
            KIND_DIGEST => Self::Digest {
                digest: reader.read_u64()?,
                wants_response: reader.read_flag()?,
                unconfirmed: read_optional_write(reader)?,
            },
            KIND_PUSH => Self::Push { writes: read_range(reader)?, entries: read_shared_entries(reader)? },
            KIND_RECEIPT => Self::Receipt(read_range(reader)?),
            KIND_REQUEST => Self::Request(read_request(reader)?),
            KIND_PAGE => Self::Page(Page {
                store_digest: reader.read_u64()?,
                is_whole: reader.read_flag()?,
                unconfirmed: read_optional_write(reader)?,
                answered: reader.read_size()?,
                children: read_buckets(reader, 16 * MAX_REQUESTED_BUCKETS)?,
                entries: read_shared_entries(reader)?,
            }),
            KIND_PIECE => Self::Piece(StorePiece {
                token: reader.read_u64()?,
                checksum: reader.read_u32()?,
                total_len: reader.read_size()?,
                offset: reader.read_size()?,
                bytes: reader.read_bytes(reader.len())?.to_vec(),
            }),
            KIND_RETRY => Self::Retry { pull: reader.read_u64()?, cookie: reader.read_u64()? },
            KIND_BUSY => match reader.read_u64()? {
                0 => Self::Claim,
                pull => Self::Busy { pull },
            },
            _ => return Err(WireError::Malformed("an unknown kind of store message")),
        })
    }
}

/// Appends entries of the shared keys, as pages and files hold them.
pub fn write_shared_entries(out: &mut Writer, entries: impl IntoIterator<Item = SharedEntry>) {
    for entry in entries {
        if let Some(record) = entry.record() {
            out.write_u8(u8::try_from(record.name_bytes().len()).expect("a name has at most 240 bytes"));
            out.write_bytes(record.name_bytes());
            out.write_length_prefixed(record.fields());
        } else {
            out.write_u8(0);
            out.write_bytes(&entry.hash().0);
            out.write_u64(entry.stamp());
        }
    }
}

/// Reads entries of the shared keys up to the end of the input.
///
/// # Errors
/// Fails if an entry is incomplete or invalid.
pub fn read_shared_entries<T: FromIterator<SharedEntry>>(reader: &mut Reader<'_>) -> Result<T, WireError> {
    std::iter::from_fn(|| (!reader.is_empty()).then(|| read_entry(reader))).collect()
}

fn read_entry(reader: &mut Reader<'_>) -> Result<SharedEntry, WireError> {
    let name_len = reader.read_u8()?;
    if name_len == 0 {
        let hash = NameHash(*reader.read_array_ref()?);
        return Ok(SharedEntry::Compact(CompactTombstone::new(hash, reader.read_u64()?)));
    }
    let name = str::from_utf8(reader.read_bytes(name_len.into())?).ok();
    let fields = reader.read_length_prefixed()?;
    let record = name.and_then(|name| SharedRecord::from_parts(name, fields));
    record.map(SharedEntry::Record).ok_or(WireError::Malformed("an invalid record of a shared key"))
}

fn write_request(out: &mut Writer, request: &PageRequest) {
    out.write_u64(request.pull);
    out.write_varint(request.step);
    out.write_u64(request.cookie);
    out.write_u8(request.accepts_compression.into());
    for len in [request.page_len, request.offset, request.burst_len, request.piece_len] {
        out.write_varint(len as u64);
    }
    write_buckets(out, &request.buckets);
}

fn read_request(reader: &mut Reader<'_>) -> Result<PageRequest, WireError> {
    Ok(PageRequest {
        pull: reader.read_u64()?,
        step: reader.read_varint()?,
        cookie: reader.read_u64()?,
        accepts_compression: reader.read_flag()?,
        page_len: reader.read_size()?,
        offset: reader.read_size()?,
        burst_len: reader.read_size()?,
        piece_len: reader.read_size()?,
        buckets: read_buckets(reader, MAX_REQUESTED_BUCKETS)?,
    })
}

fn write_buckets(out: &mut Writer, buckets: &[(Bucket, u64)]) {
    out.write_varint(buckets.len() as u64);
    for (bucket, digest) in buckets {
        out.write_varint(bucket.depth() as u64);
        out.write_bytes(&bucket.digits().to_be_bytes()[16 - bucket.depth().div_ceil(2)..]);
        out.write_u64(*digest);
    }
}

fn read_buckets(reader: &mut Reader<'_>, max_count: usize) -> Result<Vec<(Bucket, u64)>, WireError> {
    let count = reader.read_item_count(9)?;
    if count > max_count {
        return Err(WireError::Malformed("too many buckets"));
    }
    let read_bucket = |_| {
        let depth = reader.read_size()?;
        let bytes = reader.read_bytes(depth.div_ceil(2))?;
        let digits = bytes.iter().fold(0, |digits, &byte| digits << 8 | u128::from(byte));
        let bucket = Bucket::new(depth, digits).ok_or(WireError::Malformed("an invalid bucket"))?;
        Ok((bucket, reader.read_u64()?))
    };
    (0..count).map(read_bucket).collect()
}

fn write_range(out: &mut Writer, writes: WriteRange) {
    out.write_varint(writes.after);
    out.write_varint(writes.last);
}

fn read_range(reader: &mut Reader<'_>) -> Result<WriteRange, WireError> {
    Ok(WriteRange { after: reader.read_varint()?, last: reader.read_varint()? })
}

fn read_optional_write(reader: &mut Reader<'_>) -> Result<Option<u64>, WireError> {
    Ok(Some(reader.read_varint()?).filter(|&write| write != 0))
}
