//! Messages as bytes: a frame with a checksum that the cluster's name is part of, around tagged sections.
//!
//! ```text
//! 'T'  version  highest version  kind  cluster tag (4)  CRC-32 (4)  section*
//! section = tag (1)  length  content
//! ```
//!
//! The cluster's tag tells messages of other clusters from damaged ones. The checksum runs over a longer hash of the
//! cluster's name, both versions, the kind and all sections. A message is written in one version, and names the highest
//! version that its sender reads. Two nodes speak the lower of their highest versions, and the first version until they
//! know. Sections come by rising tag, each at most once. Tags above the last known one are skipped, so that later
//! releases can add some.
//!
//! All other bytes that the encoder would not write are an error. No number is believed before it is checked, and
//! nothing is allocated that the bytes at hand have not paid for.
//!
//! On a stream, a message has its length in front, in four bytes: see [`FrameDecoder`].

mod bytes;
mod fields;
mod frames;
pub(crate) mod message;
mod padding;
pub(crate) mod size;
pub(crate) mod transport;
mod verdicts;

pub use bytes::{Reader, Writer};
pub(crate) use fields::{
    decode_delta, encode_delta, peek_delta_owner, read_digest_entries, write_digest_entries,
};
pub use fields::{read_addresses, read_entry, write_addresses, write_entry};
pub use frames::{FrameDecoder, frame};
pub use padding::padding_to;

use sha2::{Digest as _, Sha256};

use crate::types::summary::Summary;
use crate::types::time::WallClock;
use crate::wire::message::{
    Ack, Body, CheckResponse, Cookie, DeltaBatch, Fetch, GenerationRefusal, Message, NameHolder, ProcessId,
    Push, Rumor, Syn,
};

/// The version of the protocol that this release speaks.
pub const PROTOCOL_VERSION: u8 = 1;

const MAGIC: u8 = b'T';

const KIND_SYN: u8 = 1;
const KIND_ACK: u8 = 2;
const KIND_ACK2: u8 = 3;
const KIND_REFUSAL: u8 = 4;
const KIND_INDIRECT_PROBE: u8 = 5;
const KIND_PROBE_REPORT: u8 = 6;
const KIND_PULL: u8 = 7;
const KIND_PUSH: u8 = 8;
const KIND_FETCH: u8 = 9;
const KIND_FETCH_PIECES: u8 = 10;
const KIND_PIECE: u8 = 11;
const KIND_NAME_QUERY: u8 = 12;
const KIND_NAME_HOLDER: u8 = 13;
const KIND_RUMOR: u8 = 14;
const KIND_RUMOR_REQUEST: u8 = 15;
const KIND_QUERY_REPLY: u8 = 16;
const KIND_REPLY_RECEIPT: u8 = 17;
const KIND_CHECK: u8 = 18;
const KIND_CHECK_RESPONSE: u8 = 19;

const TAG_SENDER: u8 = 1;
const TAG_EXCHANGE: u8 = 2;
const TAG_SUMMARY: u8 = 3;
const TAG_HEARTBEATS: u8 = 4;
const TAG_DIGEST_ENTRIES: u8 = 5;
const TAG_WINDOW: u8 = 6;
const TAG_DELTAS: u8 = 7;
const TAG_CLOCK: u8 = 8;
const TAG_PEER_ADDRESSES: u8 = 9;
const TAG_EVIDENCE: u8 = 10;
const TAG_OVERSIZED_OWNERS: u8 = 11;
const TAG_STREAM_ADVISED: u8 = 12;
const TAG_COOKIE: u8 = 13;
const TAG_PIECES: u8 = 14;
const TAG_NAME_HOLDER: u8 = 15;
const TAG_SKETCH: u8 = 16;
const TAG_SHORT_HEARTBEATS: u8 = 17;
const TAG_WANTS_FEEDBACK: u8 = 18;
const TAG_WRITE_QUOTA: u8 = 19;
const TAG_TOPICS_ONLY: u8 = 20;
const TAG_QUERY_REPLY: u8 = 21;
const TAG_OBSERVED_ADDRESS: u8 = 22;
const TAG_PADDING: u8 = 23;
const TAG_NAME_HOLDER_GONE: u8 = 24;
const TAG_FINGERPRINTS: u8 = 25;
const TAG_UNREACHABLE_SUMS: u8 = 26;
const TAG_JOIN_STATUS: u8 = 27;
const TAG_REJECTED_OWNERS: u8 = 28;
const TAG_VERDICTS: u8 = 29;
const TAG_OUTDATED_OWNERS: u8 = 30;
/// The highest tag that this release knows; later ones add above it.
const MAX_KNOWN_TAG: u8 = TAG_OUTDATED_OWNERS;

/// Why bytes are no message for this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// They are not of this protocol.
    #[error("these bytes are no Tidings message")]
    Alien,
    /// They are of a protocol version that this release does not speak.
    #[error("protocol version {0} is not spoken here")]
    Version(u8),
    /// They are a message of another cluster.
    #[error("this is a message of another cluster")]
    Cluster,
    /// The checksum does not fit: they were changed on the way.
    #[error("the checksum does not fit: the message was damaged")]
    Checksum,
    /// They are longer than any message that is expected here.
    #[error("the message is longer than is allowed")]
    TooLong,
    /// They end too soon.
    #[error("the message ends too soon")]
    Truncated,
    /// They break a rule of the format.
    #[error("the message has {0}")]
    Malformed(&'static str),
}

impl WireError {
    /// The reason under which such a message is counted as dropped.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Version(_) => "version",
            Self::Cluster => "cluster",
            Self::Checksum => "checksum",
            Self::TooLong => "too_large",
            Self::Alien | Self::Truncated | Self::Malformed(_) => "malformed",
        }
    }
}

/// What binds messages to a cluster: it encodes and decodes them.
#[derive(Debug, Clone)]
pub struct MessageCodec {
    cluster_tag: [u8; 4],
    salted_hasher: crc32fast::Hasher,
}

impl MessageCodec {
    /// The seal of the cluster named `cluster`.
    #[must_use]
    pub fn new(cluster: &str) -> Self {
        let digest: [u8; 32] =
            Sha256::new_with_prefix(b"tidings cluster ").chain_update(cluster).finalize().into();
        let (tag, salt) = digest.split_first_chunk().expect("32 bytes hold 4");
        let mut salted = crc32fast::Hasher::new();
        salted.update(salt);
        Self { cluster_tag: *tag, salted_hasher: salted }
    }

    fn checksum(&self, head: &[u8], sections: &[u8]) -> [u8; 4] {
        let mut hasher = self.salted_hasher.clone();
        hasher.update(head);
        hasher.update(sections);
        hasher.finalize().to_be_bytes()
    }

    /// `message` as bytes.
    #[must_use]
    pub fn encode(&self, message: &Message) -> Vec<u8> {
        let mut out = Writer::from_buffer(Vec::with_capacity(256));
        out.write_bytes(&[MAGIC, PROTOCOL_VERSION, PROTOCOL_VERSION, message_kind(message)]);
        out.write_bytes(&self.cluster_tag);
        out.write_bytes(&[0; 4]);
        write_sections(&mut out, message);
        let mut bytes = out.into_bytes();
        self.update_checksum(&mut bytes);
        bytes
    }

    /// The message that [`encode_bare`] wrote as `bare`, as [`encode`](Self::encode) writes it.
    #[must_use]
    pub fn add_frame_header(&self, bare: &[u8]) -> Vec<u8> {
        let (head, sections) = bare.split_at(bare.len().min(3));
        let mut bytes = [&[MAGIC], head, &self.cluster_tag, &[0; 4], sections].concat();
        self.update_checksum(&mut bytes);
        bytes
    }

    /// Makes the checksum of an encoded message fit its content again. This is for tests that change the content. Bytes
    /// that are too short for a message stay as they are.
    pub fn update_checksum(&self, bytes: &mut [u8]) {
        let Some((frame, sections)) = bytes.split_at_mut_checked(size::FRAME_HEADER_LEN) else { return };
        let checksum = self.checksum(&frame[1..4], sections);
        frame[8..].copy_from_slice(&checksum);
    }

    /// The message that `bytes` hold.
    ///
    /// # Errors
    /// The bytes are no message for this cluster. The error says why. No bytes make it panic.
    pub fn decode(&self, bytes: &[u8]) -> Result<Message, WireError> {
        let (head, sections) = self.verify_frame(bytes)?;
        read_verified_message(head, Reader::new(sections))
    }

    /// The versions and the kind of a message, and its sections. They are of this cluster, and were not damaged.
    fn verify_frame<'a>(&self, bytes: &'a [u8]) -> Result<(&'a [u8; 3], &'a [u8]), WireError> {
        let mut frame = Reader::new(bytes);
        if frame.read_u8()? != MAGIC {
            return Err(WireError::Alien);
        }
        let head @ &[version, ..]: &[u8; 3] = frame.read_array_ref()?;
        if version != PROTOCOL_VERSION {
            return Err(WireError::Version(version));
        }
        if frame.read_bytes(4)? != self.cluster_tag && !planted!(AcceptsForeignCluster) {
            return Err(WireError::Cluster);
        }
        let checksum = frame.read_bytes(4)?;
        let sections = frame.read_bytes(frame.len())?;
        if checksum != self.checksum(head, sections) && !planted!(AcceptsForeignCluster) {
            return Err(WireError::Checksum);
        }
        Ok((head, sections))
    }

    /// The message in `bytes` without what binds it to the cluster, as [`encode_bare`] writes it.
    ///
    /// # Errors
    /// The bytes are of another cluster, or were damaged.
    pub fn strip_frame_header(&self, bytes: &[u8]) -> Result<Vec<u8>, WireError> {
        let (head, sections) = self.verify_frame(bytes)?;
        Ok([head, sections].concat())
    }
}

/// `message` as bytes, without what binds it to a cluster. This is for drivers that encrypt: their seal binds it.
#[must_use]
pub fn encode_bare(message: &Message) -> Vec<u8> {
    let mut out = Writer::from_buffer(Vec::with_capacity(256));
    out.write_bytes(&[PROTOCOL_VERSION, PROTOCOL_VERSION, message_kind(message)]);
    write_sections(&mut out, message);
    out.into_bytes()
}

/// The message that [`encode_bare`] wrote as `bytes`.
///
/// # Errors
/// The bytes are no message. The error says why. No bytes make it panic.
pub fn decode_bare(bytes: &[u8]) -> Result<Message, WireError> {
    let mut reader = Reader::new(bytes);
    let head @ &[version, ..]: &[u8; 3] = reader.read_array_ref()?;
    if version != PROTOCOL_VERSION {
        return Err(WireError::Version(version));
    }
    read_verified_message(head, reader)
}

/// By how many bytes a message is shorter if it is bare.
pub const BARE_SAVED_BYTES: usize = size::FRAME_HEADER_LEN - 3;

fn message_kind(message: &Message) -> u8 {
    match &message.body {
        Body::Syn(syn) if syn.is_pull => KIND_PULL,
        Body::Syn(_) => KIND_SYN,
        Body::Ack(_) => KIND_ACK,
        Body::Ack2(_) => KIND_ACK2,
        Body::Refusal(_) => KIND_REFUSAL,
        Body::Help(_) => KIND_INDIRECT_PROBE,
        Body::Report(_) => KIND_PROBE_REPORT,
        Body::Push(_) => KIND_PUSH,
        Body::Fetch(_) => KIND_FETCH,
        Body::FetchPieces(_) => KIND_FETCH_PIECES,
        Body::Piece(_) => KIND_PIECE,
        Body::Who(_) => KIND_NAME_QUERY,
        Body::Namesake(_) => KIND_NAME_HOLDER,
        Body::Rumor(_) => KIND_RUMOR,
        Body::Ask(_) => KIND_RUMOR_REQUEST,
        Body::Reply(_) => KIND_QUERY_REPLY,
        Body::Receipt(_) => KIND_REPLY_RECEIPT,
        Body::Check(_) => KIND_CHECK,
        Body::Seen(_) => KIND_CHECK_RESPONSE,
    }
}

fn write_sections(out: &mut Writer, message: &Message) {
    out.write_section(TAG_SENDER, |out| fields::write_sender(out, &message.sender));
    out.write_section(TAG_EXCHANGE, |out| out.write_u32(message.exchange));
    match &message.body {
        Body::Syn(syn) => write_syn(out, syn),
        Body::Ack(ack) => {
            out.write_section(TAG_SUMMARY, |out| out.write_u64(ack.summary.0));
            write_section_if_nonempty(out, TAG_HEARTBEATS, &ack.heads, fields::write_heartbeats);
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &ack.lines, write_digest_entries);
            write_section_if_nonempty(out, TAG_DELTAS, &ack.deltas, fields::write_deltas);
            write_section_if_nonempty(out, TAG_EVIDENCE, &ack.evidence, fields::write_evidence);
            write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &ack.large, write_digest_entries);
            write_section_if_nonempty(
                out,
                TAG_STREAM_ADVISED,
                if ack.has_much { &[()] } else { &[] },
                |_, _| {},
            );
            write_section_if_nonempty(out, TAG_COOKIE, ack.cookie.as_slice(), fields::write_cookies);
            write_section_if_nonempty(
                out,
                TAG_SHORT_HEARTBEATS,
                ack.beats.as_slice(),
                fields::write_short_heartbeats,
            );
            write_section_if_nonempty(out, TAG_WRITE_QUOTA, ack.share.as_slice(), fields::write_quotas);
            write_section_if_nonempty(out, TAG_FINGERPRINTS, &ack.missing, fields::write_fingerprint_list);
            write_section_if_nonempty(
                out,
                TAG_JOIN_STATUS,
                ack.newcomer.as_slice(),
                fields::write_join_status,
            );
            verdicts::write_verdicts(out, &ack.deltas);
            write_section_if_nonempty(out, TAG_OUTDATED_OWNERS, &ack.outdated, write_digest_entries);
        }
        Body::Ack2(news) => {
            write_section_if_nonempty(out, TAG_DELTAS, &news.deltas, fields::write_deltas);
            write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &news.large, write_digest_entries);
            write_section_if_nonempty(
                out,
                TAG_STREAM_ADVISED,
                if news.has_much { &[()] } else { &[] },
                |_, _| {},
            );
            verdicts::write_verdicts(out, &news.deltas);
        }
        Body::Push(push) => {
            out.write_section(TAG_SUMMARY, |out| out.write_u64(push.summary.0));
            write_section_if_nonempty(out, TAG_HEARTBEATS, &push.heads, fields::write_heartbeats);
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &push.lines, write_digest_entries);
            write_section_if_nonempty(out, TAG_WINDOW, push.window.as_slice(), fields::write_windows);
            write_section_if_nonempty(out, TAG_DELTAS, &push.deltas, fields::write_deltas);
            write_section_if_nonempty(out, TAG_EVIDENCE, &push.evidence, fields::write_evidence);
            write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &push.large, write_digest_entries);
            verdicts::write_verdicts(out, &push.deltas);
        }
        Body::Rumor(rumor) => {
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &rumor.lines, write_digest_entries);
            write_section_if_nonempty(out, TAG_DELTAS, &rumor.deltas, fields::write_deltas);
            write_section_if_nonempty(out, TAG_EVIDENCE, &rumor.evidence, fields::write_evidence);
            write_section_if_nonempty(
                out,
                TAG_WANTS_FEEDBACK,
                if rumor.wants_feedback { &[()] } else { &[] },
                |_, _| {},
            );
            write_section_if_nonempty(
                out,
                TAG_TOPICS_ONLY,
                if rumor.is_of_topics { &[()] } else { &[] },
                |_, _| {},
            );
            verdicts::write_verdicts(out, &rumor.deltas);
        }
        Body::Ask(lines) => write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, lines, write_digest_entries),
        Body::Refusal(refusal) => {
            out.write_section(TAG_CLOCK, |out| out.write_varint(refusal.clock.0));
            write_section_if_nonempty(out, TAG_PEER_ADDRESSES, &refusal.others, write_addresses);
        }
        Body::Help(evidence) | Body::Report(evidence) => {
            out.write_section(TAG_EVIDENCE, |out| {
                fields::write_evidence(out, std::slice::from_ref(evidence));
            });
        }
        Body::Fetch(fetch) => {
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &fetch.lines, write_digest_entries);
            write_section_if_nonempty(out, TAG_WINDOW, fetch.window.as_slice(), fields::write_windows);
        }
        Body::FetchPieces(fetch) => {
            out.write_section(TAG_PIECES, |out| fields::write_fetch_pieces(out, fetch));
        }
        Body::Piece(piece) => out.write_section(TAG_PIECES, |out| fields::write_piece(out, piece)),
        Body::Who(instance) => out.write_section(TAG_NAME_HOLDER, |out| out.write_u64(instance.0)),
        Body::Namesake(namesake) => write_name_holder_sections(out, namesake),
        Body::Reply(part) => out.write_section(TAG_QUERY_REPLY, |out| fields::write_reply_part(out, part)),
        Body::Receipt(receipt) => {
            out.write_section(TAG_QUERY_REPLY, |out| fields::write_receipt(out, *receipt));
        }
        Body::Check(padding) => padding::write_padding(out, *padding),
        Body::Seen(seen) => write_check_response(out, seen),
    }
}

fn write_syn(out: &mut Writer, syn: &Syn) {
    out.write_section(TAG_SUMMARY, |out| out.write_u64(syn.summary.0));
    write_section_if_nonempty(out, TAG_HEARTBEATS, &syn.heads, fields::write_heartbeats);
    write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &syn.lines, write_digest_entries);
    write_section_if_nonempty(out, TAG_WINDOW, syn.window.as_slice(), fields::write_windows);
    write_section_if_nonempty(out, TAG_EVIDENCE, &syn.evidence, fields::write_evidence);
    write_section_if_nonempty(out, TAG_COOKIE, syn.cookie.as_slice(), fields::write_cookies);
    write_section_if_nonempty(out, TAG_SKETCH, &syn.sketch, fields::write_sketch_cells);
    write_section_if_nonempty(out, TAG_WRITE_QUOTA, syn.share.as_slice(), fields::write_quotas);
    write_section_if_nonempty(out, TAG_FINGERPRINTS, syn.marks.as_slice(), fields::write_digest_fingerprints);
    write_section_if_nonempty(out, TAG_UNREACHABLE_SUMS, &syn.unreachable, fields::write_unreachable_sums);
    write_section_if_nonempty(out, TAG_REJECTED_OWNERS, &syn.rejected, write_digest_entries);
}

fn write_name_holder_sections(out: &mut Writer, namesake: &NameHolder) {
    out.write_section(TAG_NAME_HOLDER, |out| fields::write_name_holder(out, namesake));
    if matches!(namesake, NameHolder::Replacement(_) | NameHolder::Gone(_)) {
        out.write_section(TAG_NAME_HOLDER_GONE, |_| {});
    }
}

fn read_name_holder_sections(sections: &mut SectionReader<'_>) -> Result<NameHolder, WireError> {
    let namesake = sections.read_required(TAG_NAME_HOLDER, fields::read_name_holder)?;
    let is_gone = sections.read_optional(TAG_NAME_HOLDER_GONE, |_| Ok(()))?.is_some();
    Ok(match (namesake, is_gone) {
        (NameHolder::Nobody, true) => NameHolder::Gone(None),
        (NameHolder::At(address), true) => NameHolder::Gone(Some(address)),
        (NameHolder::Me(process), true) => NameHolder::Replacement(process),
        (namesake, _) => namesake,
    })
}

fn write_check_response(out: &mut Writer, seen: &CheckResponse) {
    out.write_section(TAG_CLOCK, |out| out.write_varint(seen.clock.0));
    out.write_section(TAG_OBSERVED_ADDRESS, |out| fields::write_address(out, seen.from));
    padding::write_padding(out, seen.padding);
}

fn read_check_response(sections: &mut SectionReader<'_>) -> Result<CheckResponse, WireError> {
    Ok(CheckResponse {
        clock: WallClock(sections.read_required(TAG_CLOCK, Reader::read_varint)?),
        from: sections.read_required(TAG_OBSERVED_ADDRESS, fields::read_address)?,
        padding: sections.read_optional(TAG_PADDING, padding::read_padding)?.unwrap_or_default(),
    })
}

fn write_section_if_nonempty<T>(
    out: &mut Writer,
    tag: u8,
    items: &[T],
    write: impl FnOnce(&mut Writer, &[T]),
) {
    if !items.is_empty() {
        out.write_section(tag, |out| write(out, items));
    }
}

/// Reads a message that was not changed on the way, after its two versions and its kind.
fn read_verified_message(
    &[version, highest, kind]: &[u8; 3],
    sections: Reader<'_>,
) -> Result<Message, WireError> {
    if highest < version {
        return Err(WireError::Malformed("a version that its sender does not read"));
    }
    read_message(kind, SectionReader(sections))
}

fn read_message(kind: u8, mut sections: SectionReader<'_>) -> Result<Message, WireError> {
    let sender = sections.read_required(TAG_SENDER, fields::read_sender)?;
    let exchange = sections.read_required(TAG_EXCHANGE, Reader::read_u32)?;
    let mut body = match kind {
        KIND_SYN | KIND_PULL => Body::Syn(read_syn(&mut sections, kind == KIND_PULL)?),
        KIND_ACK => Body::Ack(Ack {
            summary: Summary(sections.read_required(TAG_SUMMARY, Reader::read_u64)?),
            heads: sections.read_optional_list(TAG_HEARTBEATS, fields::read_heartbeats)?,
            lines: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            deltas: sections.read_optional_list(TAG_DELTAS, fields::read_deltas)?,
            evidence: sections.read_optional_list(TAG_EVIDENCE, fields::read_evidence)?,
            large: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
            has_much: sections.read_optional(TAG_STREAM_ADVISED, |_| Ok(()))?.is_some(),
            cookie: sections.read_optional(TAG_COOKIE, Reader::read_u64)?.map(Cookie),
            beats: sections.read_optional(TAG_SHORT_HEARTBEATS, fields::read_short_heartbeats)?,
            share: sections.read_optional(TAG_WRITE_QUOTA, fields::read_quota)?,
            missing: sections.read_optional_list(TAG_FINGERPRINTS, fields::read_fingerprint_list)?,
            newcomer: sections.read_optional(TAG_JOIN_STATUS, fields::read_join_status)?,
            // This section follows the verdicts, and is read below.
            outdated: Vec::new(),
        }),
        KIND_ACK2 => Body::Ack2(DeltaBatch {
            deltas: sections.read_optional_list(TAG_DELTAS, fields::read_deltas)?,
            large: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
            has_much: sections.read_optional(TAG_STREAM_ADVISED, |_| Ok(()))?.is_some(),
        }),
        KIND_PUSH => Body::Push(Push {
            summary: Summary(sections.read_required(TAG_SUMMARY, Reader::read_u64)?),
            heads: sections.read_optional_list(TAG_HEARTBEATS, fields::read_heartbeats)?,
            lines: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            window: sections.read_optional(TAG_WINDOW, fields::read_window)?,
            deltas: sections.read_optional_list(TAG_DELTAS, fields::read_deltas)?,
            evidence: sections.read_optional_list(TAG_EVIDENCE, fields::read_evidence)?,
            large: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
        }),
        KIND_RUMOR => Body::Rumor(Rumor {
            lines: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            deltas: sections.read_optional_list(TAG_DELTAS, fields::read_deltas)?,
            evidence: sections.read_optional_list(TAG_EVIDENCE, fields::read_evidence)?,
            wants_feedback: sections.read_optional(TAG_WANTS_FEEDBACK, |_| Ok(()))?.is_some(),
            is_of_topics: sections.read_optional(TAG_TOPICS_ONLY, |_| Ok(()))?.is_some(),
        }),
        KIND_RUMOR_REQUEST => {
            Body::Ask(sections.read_required_list(TAG_DIGEST_ENTRIES, read_digest_entries)?)
        }
        KIND_REFUSAL => Body::Refusal(GenerationRefusal {
            clock: WallClock(sections.read_required(TAG_CLOCK, Reader::read_varint)?),
            others: sections.read_optional_list(TAG_PEER_ADDRESSES, read_addresses)?,
        }),
        KIND_INDIRECT_PROBE => {
            Body::Help(sections.read_required(TAG_EVIDENCE, fields::read_single_evidence)?)
        }
        KIND_PROBE_REPORT => {
            Body::Report(sections.read_required(TAG_EVIDENCE, fields::read_single_evidence)?)
        }
        KIND_FETCH => Body::Fetch(Fetch {
            lines: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            window: sections.read_optional(TAG_WINDOW, fields::read_window)?,
        }),
        KIND_FETCH_PIECES => {
            Body::FetchPieces(sections.read_required(TAG_PIECES, fields::read_fetch_pieces)?)
        }
        KIND_PIECE => Body::Piece(sections.read_required(TAG_PIECES, fields::read_piece)?),
        KIND_NAME_QUERY => Body::Who(ProcessId(sections.read_required(TAG_NAME_HOLDER, Reader::read_u64)?)),
        KIND_NAME_HOLDER => Body::Namesake(read_name_holder_sections(&mut sections)?),
        KIND_QUERY_REPLY => Body::Reply(sections.read_required(TAG_QUERY_REPLY, fields::read_reply_part)?),
        KIND_REPLY_RECEIPT => Body::Receipt(sections.read_required(TAG_QUERY_REPLY, fields::read_receipt)?),
        KIND_CHECK => {
            Body::Check(sections.read_optional(TAG_PADDING, padding::read_padding)?.unwrap_or_default())
        }
        KIND_CHECK_RESPONSE => Body::Seen(read_check_response(&mut sections)?),
        _ => return Err(WireError::Malformed("an unknown kind")),
    };
    verdicts::read_verdicts(&mut sections, &mut body)?;
    if let Body::Ack(ack) = &mut body {
        ack.outdated = sections.read_optional_list(TAG_OUTDATED_OWNERS, read_digest_entries)?;
    }
    sections.skip_unknown_sections()?;
    Ok(Message { sender, exchange, body })
}

fn read_syn(sections: &mut SectionReader<'_>, is_pull: bool) -> Result<Syn, WireError> {
    Ok(Syn {
        is_pull,
        summary: Summary(sections.read_required(TAG_SUMMARY, Reader::read_u64)?),
        heads: sections.read_optional_list(TAG_HEARTBEATS, fields::read_heartbeats)?,
        lines: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
        window: sections.read_optional(TAG_WINDOW, fields::read_window)?,
        evidence: sections.read_optional_list(TAG_EVIDENCE, fields::read_evidence)?,
        cookie: sections.read_optional(TAG_COOKIE, Reader::read_u64)?.map(Cookie),
        sketch: sections.read_optional_list(TAG_SKETCH, fields::read_sketch_cells)?,
        share: sections.read_optional(TAG_WRITE_QUOTA, fields::read_quota)?,
        marks: sections.read_optional(TAG_FINGERPRINTS, fields::read_digest_fingerprints)?,
        unreachable: sections.read_optional_list(TAG_UNREACHABLE_SUMS, fields::read_unreachable_sums)?,
        rejected: sections.read_optional_list(TAG_REJECTED_OWNERS, read_digest_entries)?,
    })
}

/// The sections of a message, still to be read.
struct SectionReader<'a>(Reader<'a>);

impl<'a> SectionReader<'a> {
    /// Reads the next section, if it has this tag.
    fn read_optional<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, WireError>,
    ) -> Result<Option<T>, WireError> {
        let mut ahead = self.0;
        if ahead.is_empty() || ahead.read_u8()? != tag {
            return Ok(None);
        }
        let mut content = read_section_content(&mut ahead)?;
        self.0 = ahead;
        let read = read(&mut content)?;
        if content.is_empty() { Ok(Some(read)) } else { Err(WireError::Malformed("a section with a rest")) }
    }

    /// Reads the next section, if it has this tag. It has a list, and is there only if the list has items.
    fn read_optional_list<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Reader<'a>) -> Result<Vec<T>, WireError>,
    ) -> Result<Vec<T>, WireError> {
        match self.read_optional(tag, read)? {
            Some(list) if list.is_empty() => Err(WireError::Malformed("an empty list")),
            list => Ok(list.unwrap_or_default()),
        }
    }

    /// Reads a list that has to have items.
    fn read_required_list<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Reader<'a>) -> Result<Vec<T>, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let list = self.read_optional_list(tag, read)?;
        if list.is_empty() { Err(WireError::Malformed("a section missing")) } else { Ok(list) }
    }

    fn read_required<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, WireError>,
    ) -> Result<T, WireError> {
        self.read_optional(tag, read)?.ok_or(WireError::Malformed("a section missing"))
    }

    /// Skips the sections that are left. Each has to be whole, have a higher tag than the one before, and be unknown
    /// here.
    fn skip_unknown_sections(mut self) -> Result<(), WireError> {
        let mut last = MAX_KNOWN_TAG;
        while !self.0.is_empty() {
            let tag = self.0.read_u8()?;
            if tag <= last {
                return Err(WireError::Malformed("a section out of place"));
            }
            last = tag;
            read_section_content(&mut self.0)?;
        }
        Ok(())
    }
}

fn read_section_content<'a>(bytes: &mut Reader<'a>) -> Result<Reader<'a>, WireError> {
    Ok(Reader::new(bytes.read_length_prefixed()?))
}

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {BARE_SAVED_BYTES as BARE, FrameDecoder as Frames, MessageCodec as Seal};
