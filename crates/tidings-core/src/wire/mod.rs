//! The wire format: encodes and decodes messages as a frame header followed by tagged sections.
//!
//! ```text
//! 'T'  version  highest version  kind  cluster tag (4)  CRC-32 (4)  section*
//! section = tag (1)  length  content
//! ```
//!
//! The cluster tag distinguishes messages of other clusters from damaged ones. The checksum covers a longer
//! hash of the cluster name, both version bytes, the kind and all sections. A message is encoded in one
//! protocol version, and also states the highest version that its sender can read. Two nodes use the lower of
//! their highest versions, and version 1 until they know that. Sections appear in ascending tag order, each
//! at most once. Tags above the last known one are skipped, so that later releases can add sections.
//!
//! Decoding is otherwise strict: bytes that the encoder would not write are an error. Every length and count
//! is checked against the remaining input before anything is allocated for it.
//!
//! On a stream, each message has a four-byte length prefix: see [`FrameDecoder`].

mod compression;
mod error;
pub(crate) mod field_codecs;
pub(crate) mod health_notice;
pub(crate) mod message;
pub(crate) mod padding;
pub(crate) mod reader_writer;
pub(crate) mod size;
pub(crate) mod store_message;
mod stream_framing;
pub(crate) mod transfer_section;
pub(crate) mod transport;
mod unreachable_flags;

pub use error::WireError;
pub(crate) use field_codecs::{peek_delta_owner, read_digest_entries, write_digest_entries};
pub(crate) use field_codecs::{read_addresses, read_entry, write_addresses, write_entry};
pub(crate) use reader_writer::{Reader, Writer};
pub use stream_framing::{FrameDecoder, frame};

use sha2::{Digest as _, Sha256};

use crate::types::digest_summary::Summary;
use crate::types::time::WallClock;
use crate::wire::message::{
    Ack, Body, ConnectivityResponse, Cookie, DeltaBatch, Fetch, FetchPieces, GenerationRefusal, Message,
    NameHolder, ProcessId, Push, Rumor, Syn,
};

/// The version of the wire protocol that this release implements.
pub const PROTOCOL_VERSION: u8 = 1;

const MAGIC: u8 = b'T';

const KIND_SYN: u8 = 1;
const KIND_ACK: u8 = 2;
const KIND_ACK2: u8 = 3;
const KIND_GENERATION_REFUSAL: u8 = 4;
const KIND_INDIRECT_PROBE: u8 = 5;
const KIND_PROBE_REPORT: u8 = 6;
const KIND_PULL: u8 = 7;
const KIND_PUSH: u8 = 8;
const KIND_FETCH: u8 = 9;
const KIND_FETCH_PIECES: u8 = 10;
const KIND_PIECE: u8 = 11;
const KIND_NAME_QUERY: u8 = 12;
const KIND_NAME_QUERY_RESPONSE: u8 = 13;
const KIND_RUMOR: u8 = 14;
const KIND_RUMOR_REQUEST: u8 = 15;
const KIND_QUERY_REPLY: u8 = 16;
const KIND_REPLY_RECEIPT: u8 = 17;
const KIND_CONNECTIVITY_CHECK: u8 = 18;
const KIND_CONNECTIVITY_RESPONSE: u8 = 19;
const KIND_WATCH: u8 = 20;
const KIND_UNWATCH: u8 = 21;

const TAG_SENDER: u8 = 1;
const TAG_EXCHANGE_ID: u8 = 2;
const TAG_DIGEST_SUMMARY: u8 = 3;
const TAG_HEARTBEATS: u8 = 4;
const TAG_DIGEST_ENTRIES: u8 = 5;
const TAG_DIGEST_WINDOW: u8 = 6;
const TAG_DELTAS: u8 = 7;
const TAG_WALL_CLOCK: u8 = 8;
const TAG_PEER_ADDRESSES: u8 = 9;
const TAG_FAILURE_EVIDENCE: u8 = 10;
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
const TAG_UNREACHABLE_FLAGS: u8 = 29;
const TAG_OUTDATED_OWNERS: u8 = 30;
const TAG_ACCEPTS_WATCH: u8 = 31;
const TAG_CRASHED_NODE: u8 = 32;
const TAG_ACCEPTS_COMPRESSION: u8 = 33;
const TAG_COMPRESSED_BATCH: u8 = 34;
const TAG_HEALTH_NOTICE: u8 = 35;
const TAG_TRANSFER: u8 = 36;
const TAG_OWNER_ADDRESS: u8 = 37;
const TAG_HEALTH_AHEAD: u8 = 38;
/// The highest section tag that this release knows. Later releases add their tags above this value.
const MAX_KNOWN_TAG: u8 = TAG_HEALTH_AHEAD;

/// The encoder and decoder for the messages of one cluster. The cluster name determines the tag and the
/// checksum salt in the frame header, so messages of other clusters are rejected.
#[derive(Debug, Clone)]
pub struct MessageCodec {
    cluster_tag: [u8; 4],
    salted_hasher: crc32fast::Hasher,
}

impl MessageCodec {
    /// Creates the codec for the cluster with the given name.
    #[must_use]
    pub fn new(cluster_name: &str) -> Self {
        let name_hash: [u8; 32] =
            Sha256::new_with_prefix(b"tidings cluster ").chain_update(cluster_name).finalize().into();
        let (cluster_tag, salt) = name_hash.split_first_chunk().expect("32 bytes hold 4");
        let mut salted_hasher = crc32fast::Hasher::new();
        salted_hasher.update(salt);
        Self { cluster_tag: *cluster_tag, salted_hasher }
    }

    fn checksum(&self, header: &[u8], sections: &[u8]) -> [u8; 4] {
        let mut hasher = self.salted_hasher.clone();
        hasher.update(header);
        hasher.update(sections);
        hasher.finalize().to_be_bytes()
    }

    /// Encodes `message`, including the frame header with the cluster tag and the checksum.
    #[must_use]
    pub fn encode(&self, message: &Message) -> Vec<u8> {
        let mut out = Writer::from_buffer(Vec::with_capacity(256));
        out.write_bytes(&[MAGIC, PROTOCOL_VERSION, PROTOCOL_VERSION, message_kind(message)]);
        out.write_bytes(&self.cluster_tag);
        out.write_bytes(&[0; 4]);
        write_message(&mut out, message);
        let mut bytes = out.into_bytes();
        self.update_checksum(&mut bytes);
        bytes
    }

    /// Converts the output of [`encode_bare`] into the output of [`encode`](Self::encode), by adding the
    /// magic byte, the cluster tag and the checksum.
    #[must_use]
    pub fn add_frame_header(&self, bare_message: &[u8]) -> Vec<u8> {
        let (header, sections) = bare_message.split_at(bare_message.len().min(3));
        let mut bytes = [&[MAGIC], header, &self.cluster_tag, &[0; 4], sections].concat();
        self.update_checksum(&mut bytes);
        bytes
    }

    /// Recomputes the checksum of an encoded message in place, for example after a test has changed the
    /// content. Does nothing if `bytes` is shorter than a frame header.
    pub fn update_checksum(&self, bytes: &mut [u8]) {
        let Some((frame_header, sections)) = bytes.split_at_mut_checked(size::FRAME_HEADER_LEN) else {
            return;
        };
        let checksum = self.checksum(&frame_header[1..4], sections);
        frame_header[8..].copy_from_slice(&checksum);
    }

    /// Decodes a message that [`encode`](Self::encode) produced.
    ///
    /// Compressed content may expand to `max_expanded_len` bytes. Only responses to a FETCH are compressed, so
    /// pass [`Config::max_stream_message_len`](crate::Config::max_stream_message_len) for a stream that this
    /// node opened, and zero otherwise.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid message for this cluster. No input causes a panic.
    pub fn decode(&self, bytes: &[u8], max_expanded_len: usize) -> Result<Message, WireError> {
        let (header, sections) = self.verify_frame(bytes)?;
        read_message(header, Reader::new(sections), max_expanded_len)
    }

    /// Checks the magic byte, version, cluster tag and checksum of an encoded message. Returns the three
    /// header bytes (version, highest version and kind) and the encoded sections.
    fn verify_frame<'a>(&self, bytes: &'a [u8]) -> Result<(&'a [u8; 3], &'a [u8]), WireError> {
        let mut reader = Reader::new(bytes);
        if reader.read_u8()? != MAGIC {
            return Err(WireError::Alien);
        }
        let header @ &[version, ..]: &[u8; 3] = reader.read_array_ref()?;
        if version != PROTOCOL_VERSION {
            return Err(WireError::Version(version));
        }
        if reader.read_bytes(4)? != self.cluster_tag && !planted!(AcceptsForeignCluster) {
            return Err(WireError::Cluster);
        }
        let checksum = reader.read_bytes(4)?;
        let sections = reader.read_bytes(reader.len())?;
        if checksum != self.checksum(header, sections) && !planted!(AcceptsForeignCluster) {
            return Err(WireError::Checksum);
        }
        Ok((header, sections))
    }

    /// Verifies an encoded message and converts it to the format of [`encode_bare`], by removing the magic
    /// byte, the cluster tag and the checksum.
    ///
    /// # Errors
    /// Fails if the message is damaged, belongs to another cluster, or has an unsupported version.
    pub fn strip_frame_header(&self, bytes: &[u8]) -> Result<Vec<u8>, WireError> {
        let (header, sections) = self.verify_frame(bytes)?;
        Ok([header, sections].concat())
    }
}

/// Encodes `message` without the magic byte, the cluster tag and the checksum. This is for drivers that
/// encrypt, because authenticated encryption already binds the message to the cluster.
#[must_use]
pub fn encode_bare(message: &Message) -> Vec<u8> {
    let mut out = Writer::from_buffer(Vec::with_capacity(256));
    out.write_bytes(&[PROTOCOL_VERSION, PROTOCOL_VERSION, message_kind(message)]);
    write_message(&mut out, message);
    out.into_bytes()
}

/// Decodes a message that [`encode_bare`] produced. See [`MessageCodec::decode`] for
/// `max_expanded_len`.
///
/// # Errors
/// Fails if `bytes` is not a valid message. No input causes a panic.
pub fn decode_bare(bytes: &[u8], max_expanded_len: usize) -> Result<Message, WireError> {
    let mut reader = Reader::new(bytes);
    let header @ &[version, ..]: &[u8; 3] = reader.read_array_ref()?;
    if version != PROTOCOL_VERSION {
        return Err(WireError::Version(version));
    }
    read_message(header, reader, max_expanded_len)
}

/// The number of bytes by which the output of [`encode_bare`] is shorter than that of
/// [`MessageCodec::encode`].
pub const BARE_SAVED_BYTES: usize = size::FRAME_HEADER_LEN - 3;

fn message_kind(message: &Message) -> u8 {
    match &message.body {
        Body::Syn(syn) if syn.is_pull => KIND_PULL,
        Body::Syn(_) => KIND_SYN,
        Body::Ack(_) => KIND_ACK,
        Body::Ack2(_) | Body::HealthNotice(_) | Body::Transfer(_) => KIND_ACK2,
        Body::Refusal(_) => KIND_GENERATION_REFUSAL,
        Body::IndirectProbe(_) => KIND_INDIRECT_PROBE,
        Body::ProbeReport(_) => KIND_PROBE_REPORT,
        Body::Push(_) => KIND_PUSH,
        Body::Fetch(_) => KIND_FETCH,
        Body::FetchPieces(_) => KIND_FETCH_PIECES,
        Body::Piece(_) => KIND_PIECE,
        Body::NameQuery(_) => KIND_NAME_QUERY,
        Body::NameQueryResponse(_) => KIND_NAME_QUERY_RESPONSE,
        Body::Rumor(_) => KIND_RUMOR,
        Body::RumorRequest(_) => KIND_RUMOR_REQUEST,
        Body::Reply(_) => KIND_QUERY_REPLY,
        Body::Receipt(_) => KIND_REPLY_RECEIPT,
        Body::ConnectivityCheck(_) => KIND_CONNECTIVITY_CHECK,
        Body::ConnectivityResponse(_) => KIND_CONNECTIVITY_RESPONSE,
        Body::Watch => KIND_WATCH,
        Body::Unwatch => KIND_UNWATCH,
    }
}

fn write_message(out: &mut Writer, message: &Message) {
    out.write_section(TAG_SENDER, |out| field_codecs::write_sender(out, &message.sender));
    out.write_section(TAG_EXCHANGE_ID, |out| out.write_u32(message.exchange));
    if message.is_compressed {
        compression::write_body(out, &message.body);
    } else {
        write_body(out, &message.body);
    }
}

/// Writes the sections of `body`. Every branch must write its sections in ascending tag order.
fn write_body(out: &mut Writer, body: &Body) {
    match body {
        Body::Syn(syn) => write_syn(out, syn),
        Body::Ack(ack) => write_ack(out, ack),
        Body::Ack2(batch) => write_ack2(out, batch),
        Body::Push(push) => write_push(out, push),
        Body::Rumor(rumor) => write_rumor(out, rumor),
        Body::RumorRequest(digest_entries) => {
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, digest_entries, write_digest_entries);
        }
        Body::Refusal(refusal) => {
            out.write_section(TAG_WALL_CLOCK, |out| out.write_varint(refusal.clock.0));
            write_section_if_nonempty(out, TAG_PEER_ADDRESSES, &refusal.others, write_addresses);
        }
        Body::IndirectProbe(evidence) | Body::ProbeReport(evidence) => {
            out.write_section(TAG_FAILURE_EVIDENCE, |out| {
                field_codecs::write_evidence_list(out, std::slice::from_ref(evidence));
            });
        }
        Body::Fetch(fetch) => {
            write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &fetch.digest_entries, write_digest_entries);
            write_section_if_nonempty(
                out,
                TAG_DIGEST_WINDOW,
                fetch.window.as_slice(),
                field_codecs::write_optional_digest_window,
            );
            write_flag_section(out, TAG_ACCEPTS_COMPRESSION, fetch.accepts_compression);
            transfer_section::write_request(out, &fetch.transfer);
        }
        Body::FetchPieces(request) => {
            out.write_section(TAG_PIECES, |out| field_codecs::write_piece_request(out, request));
            transfer_section::write_request(out, &request.transfer);
        }
        Body::Piece(piece) => out.write_section(TAG_PIECES, |out| field_codecs::write_piece(out, piece)),
        Body::NameQuery(process_id) => out.write_section(TAG_NAME_HOLDER, |out| out.write_u64(process_id.0)),
        Body::NameQueryResponse(holder) => write_name_holder_sections(out, holder),
        Body::Reply(reply_part) => {
            out.write_section(TAG_QUERY_REPLY, |out| field_codecs::write_reply_part(out, reply_part));
        }
        Body::Receipt(receipt) => {
            out.write_section(TAG_QUERY_REPLY, |out| field_codecs::write_reply_receipt(out, *receipt));
        }
        Body::ConnectivityCheck(padding) => padding::write_padding(out, *padding),
        Body::ConnectivityResponse(response) => write_connectivity_response(out, response),
        Body::Watch | Body::Unwatch => {}
        Body::HealthNotice(notice) => health_notice::write_sections(out, notice),
        Body::Transfer(section) => {
            out.write_section(TAG_TRANSFER, |out| transfer_section::write_response(out, section));
        }
    }
}

fn write_syn(out: &mut Writer, syn: &Syn) {
    out.write_section(TAG_DIGEST_SUMMARY, |out| out.write_u64(syn.summary.0));
    write_section_if_nonempty(out, TAG_HEARTBEATS, &syn.heartbeats, field_codecs::write_heartbeats);
    write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &syn.digest_entries, write_digest_entries);
    write_section_if_nonempty(
        out,
        TAG_DIGEST_WINDOW,
        syn.window.as_slice(),
        field_codecs::write_optional_digest_window,
    );
    write_section_if_nonempty(out, TAG_FAILURE_EVIDENCE, &syn.evidence, field_codecs::write_evidence_list);
    write_section_if_nonempty(out, TAG_COOKIE, syn.cookie.as_slice(), field_codecs::write_optional_cookie);
    write_section_if_nonempty(out, TAG_SKETCH, &syn.sketch, field_codecs::write_sketch_cells);
    write_section_if_nonempty(
        out,
        TAG_WRITE_QUOTA,
        syn.write_quota.as_slice(),
        field_codecs::write_optional_quota,
    );
    write_section_if_nonempty(
        out,
        TAG_FINGERPRINTS,
        syn.fingerprints.as_slice(),
        field_codecs::write_digest_fingerprints,
    );
    write_section_if_nonempty(
        out,
        TAG_UNREACHABLE_SUMS,
        &syn.unreachable,
        field_codecs::write_unreachable_sums,
    );
    write_section_if_nonempty(out, TAG_REJECTED_OWNERS, &syn.rejected, write_digest_entries);
}

fn write_ack(out: &mut Writer, ack: &Ack) {
    out.write_section(TAG_DIGEST_SUMMARY, |out| out.write_u64(ack.summary.0));
    write_section_if_nonempty(out, TAG_HEARTBEATS, &ack.heartbeats, field_codecs::write_heartbeats);
    write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &ack.digest_entries, write_digest_entries);
    write_section_if_nonempty(out, TAG_DELTAS, &ack.deltas, field_codecs::write_deltas);
    write_section_if_nonempty(out, TAG_FAILURE_EVIDENCE, &ack.evidence, field_codecs::write_evidence_list);
    write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &ack.oversized, write_digest_entries);
    write_flag_section(out, TAG_STREAM_ADVISED, ack.is_far_behind);
    write_section_if_nonempty(out, TAG_COOKIE, ack.cookie.as_slice(), field_codecs::write_optional_cookie);
    write_section_if_nonempty(
        out,
        TAG_SHORT_HEARTBEATS,
        ack.short_heartbeats.as_slice(),
        field_codecs::write_short_heartbeats,
    );
    write_section_if_nonempty(
        out,
        TAG_WRITE_QUOTA,
        ack.write_quota.as_slice(),
        field_codecs::write_optional_quota,
    );
    write_section_if_nonempty(out, TAG_FINGERPRINTS, &ack.missing, field_codecs::write_fingerprint_list);
    write_section_if_nonempty(out, TAG_JOIN_STATUS, ack.newcomer.as_slice(), field_codecs::write_join_status);
    unreachable_flags::write_unreachable_flags(out, &ack.deltas);
    write_section_if_nonempty(out, TAG_OUTDATED_OWNERS, &ack.outdated, write_digest_entries);
    write_flag_section(out, TAG_ACCEPTS_WATCH, ack.accepts_watch);
    if let Some(notice) = &ack.health_notice {
        health_notice::write_sections(out, notice);
    }
}

fn write_ack2(out: &mut Writer, batch: &DeltaBatch) {
    write_section_if_nonempty(out, TAG_DELTAS, &batch.deltas, field_codecs::write_deltas);
    write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &batch.oversized, write_digest_entries);
    write_flag_section(out, TAG_STREAM_ADVISED, batch.is_far_behind);
    unreachable_flags::write_unreachable_flags(out, &batch.deltas);
}

fn write_push(out: &mut Writer, push: &Push) {
    out.write_section(TAG_DIGEST_SUMMARY, |out| out.write_u64(push.summary.0));
    write_section_if_nonempty(out, TAG_HEARTBEATS, &push.heartbeats, field_codecs::write_heartbeats);
    write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &push.digest_entries, write_digest_entries);
    write_section_if_nonempty(
        out,
        TAG_DIGEST_WINDOW,
        push.window.as_slice(),
        field_codecs::write_optional_digest_window,
    );
    write_section_if_nonempty(out, TAG_DELTAS, &push.deltas, field_codecs::write_deltas);
    write_section_if_nonempty(out, TAG_FAILURE_EVIDENCE, &push.evidence, field_codecs::write_evidence_list);
    write_section_if_nonempty(out, TAG_OVERSIZED_OWNERS, &push.oversized, write_digest_entries);
    unreachable_flags::write_unreachable_flags(out, &push.deltas);
}

fn write_rumor(out: &mut Writer, rumor: &Rumor) {
    write_section_if_nonempty(out, TAG_DIGEST_ENTRIES, &rumor.digest_entries, write_digest_entries);
    write_section_if_nonempty(out, TAG_DELTAS, &rumor.deltas, field_codecs::write_deltas);
    write_section_if_nonempty(out, TAG_FAILURE_EVIDENCE, &rumor.evidence, field_codecs::write_evidence_list);
    write_flag_section(out, TAG_WANTS_FEEDBACK, rumor.wants_feedback);
    write_flag_section(out, TAG_TOPICS_ONLY, rumor.is_of_topics);
    unreachable_flags::write_unreachable_flags(out, &rumor.deltas);
    if let Some(crashed) = &rumor.crashed {
        out.write_section(TAG_CRASHED_NODE, |out| field_codecs::write_digest_entry(out, crashed));
    }
}

fn write_name_holder_sections(out: &mut Writer, holder: &NameHolder) {
    out.write_section(TAG_NAME_HOLDER, |out| field_codecs::write_name_holder(out, holder));
    let is_gone = matches!(holder, NameHolder::Replacement(_) | NameHolder::Gone(_));
    write_flag_section(out, TAG_NAME_HOLDER_GONE, is_gone);
}

fn read_name_holder_sections(sections: &mut SectionReader<'_>) -> Result<NameHolder, WireError> {
    let holder = sections.read_required(TAG_NAME_HOLDER, field_codecs::read_name_holder)?;
    let is_gone = sections.read_optional(TAG_NAME_HOLDER_GONE, |_| Ok(()))?.is_some();
    Ok(match (holder, is_gone) {
        (NameHolder::Nobody, true) => NameHolder::Gone(None),
        (NameHolder::At(address), true) => NameHolder::Gone(Some(address)),
        (NameHolder::Me(process_id), true) => NameHolder::Replacement(process_id),
        (holder, _) => holder,
    })
}

fn write_connectivity_response(out: &mut Writer, response: &ConnectivityResponse) {
    out.write_section(TAG_WALL_CLOCK, |out| out.write_varint(response.clock.0));
    out.write_section(TAG_OBSERVED_ADDRESS, |out| field_codecs::write_address(out, response.from));
    padding::write_padding(out, response.padding);
}

fn read_connectivity_response(sections: &mut SectionReader<'_>) -> Result<ConnectivityResponse, WireError> {
    Ok(ConnectivityResponse {
        clock: WallClock(sections.read_required(TAG_WALL_CLOCK, Reader::read_varint)?),
        from: sections.read_required(TAG_OBSERVED_ADDRESS, field_codecs::read_address)?,
        padding: sections.read_optional(TAG_PADDING, padding::read_padding)?.unwrap_or_default(),
    })
}

/// Writes a boolean as a section without content, which is present only if the flag is set.
fn write_flag_section(out: &mut Writer, tag: u8, is_set: bool) {
    if is_set {
        out.write_section(tag, |_| {});
    }
}

fn write_section_if_nonempty<T>(
    out: &mut Writer,
    tag: u8,
    items: &[T],
    write_items: impl FnOnce(&mut Writer, &[T]),
) {
    if !items.is_empty() {
        out.write_section(tag, |out| write_items(out, items));
    }
}

/// Decodes a message whose integrity has already been verified, from its three header bytes and its sections.
fn read_message(
    &[version, highest_version, kind]: &[u8; 3],
    sections: Reader<'_>,
    max_expanded_len: usize,
) -> Result<Message, WireError> {
    if highest_version < version {
        return Err(WireError::Malformed("a protocol version that its own sender does not support"));
    }
    let mut sections = SectionReader(sections);
    let sender = sections.read_required(TAG_SENDER, field_codecs::read_sender)?;
    let exchange = sections.read_required(TAG_EXCHANGE_ID, Reader::read_u32)?;
    let expanded_body = if kind == KIND_ACK2 {
        sections.read_optional(TAG_COMPRESSED_BATCH, |content| {
            compression::read_body(content, max_expanded_len)
        })?
    } else {
        None
    };
    let is_compressed = expanded_body.is_some();
    let body = expanded_body.map_or_else(|| read_body(kind, &mut sections), Ok)?;
    sections.skip_unknown_sections()?;
    Ok(Message { sender, exchange, body, is_compressed })
}

fn read_body(kind: u8, sections: &mut SectionReader<'_>) -> Result<Body, WireError> {
    let mut body = match kind {
        KIND_SYN | KIND_PULL => Body::Syn(read_syn(sections, kind == KIND_PULL)?),
        KIND_ACK => Body::Ack(read_ack(sections)?),
        KIND_ACK2 => read_ack2(sections)?,
        KIND_PUSH => Body::Push(Push {
            summary: Summary(sections.read_required(TAG_DIGEST_SUMMARY, Reader::read_u64)?),
            heartbeats: sections.read_optional_list(TAG_HEARTBEATS, field_codecs::read_heartbeats)?,
            digest_entries: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            window: sections.read_optional(TAG_DIGEST_WINDOW, field_codecs::read_digest_window)?,
            deltas: sections.read_optional_list(TAG_DELTAS, field_codecs::read_deltas)?,
            evidence: sections.read_optional_list(TAG_FAILURE_EVIDENCE, field_codecs::read_evidence_list)?,
            oversized: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
        }),
        KIND_RUMOR => Body::Rumor(Rumor {
            digest_entries: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
            deltas: sections.read_optional_list(TAG_DELTAS, field_codecs::read_deltas)?,
            evidence: sections.read_optional_list(TAG_FAILURE_EVIDENCE, field_codecs::read_evidence_list)?,
            wants_feedback: sections.read_optional(TAG_WANTS_FEEDBACK, |_| Ok(()))?.is_some(),
            is_of_topics: sections.read_optional(TAG_TOPICS_ONLY, |_| Ok(()))?.is_some(),
            crashed: None,
        }),
        KIND_RUMOR_REQUEST => {
            Body::RumorRequest(sections.read_required_list(TAG_DIGEST_ENTRIES, read_digest_entries)?)
        }
        KIND_GENERATION_REFUSAL => Body::Refusal(GenerationRefusal {
            clock: WallClock(sections.read_required(TAG_WALL_CLOCK, Reader::read_varint)?),
            others: sections.read_optional_list(TAG_PEER_ADDRESSES, read_addresses)?,
        }),
        KIND_INDIRECT_PROBE => Body::IndirectProbe(
            sections.read_required(TAG_FAILURE_EVIDENCE, field_codecs::read_single_evidence)?,
        ),
        KIND_PROBE_REPORT => Body::ProbeReport(
            sections.read_required(TAG_FAILURE_EVIDENCE, field_codecs::read_single_evidence)?,
        ),
        KIND_FETCH => Body::Fetch(read_fetch(sections)?),
        KIND_FETCH_PIECES => Body::FetchPieces(read_fetch_pieces(sections)?),
        KIND_PIECE => Body::Piece(sections.read_required(TAG_PIECES, field_codecs::read_piece)?),
        KIND_NAME_QUERY => {
            Body::NameQuery(ProcessId(sections.read_required(TAG_NAME_HOLDER, Reader::read_u64)?))
        }
        KIND_NAME_QUERY_RESPONSE => Body::NameQueryResponse(read_name_holder_sections(sections)?),
        KIND_QUERY_REPLY => {
            Body::Reply(sections.read_required(TAG_QUERY_REPLY, field_codecs::read_reply_part)?)
        }
        KIND_REPLY_RECEIPT => {
            Body::Receipt(sections.read_required(TAG_QUERY_REPLY, field_codecs::read_reply_receipt)?)
        }
        KIND_CONNECTIVITY_CHECK => Body::ConnectivityCheck(
            sections.read_optional(TAG_PADDING, padding::read_padding)?.unwrap_or_default(),
        ),
        KIND_CONNECTIVITY_RESPONSE => Body::ConnectivityResponse(read_connectivity_response(sections)?),
        KIND_WATCH => Body::Watch,
        KIND_UNWATCH => Body::Unwatch,
        _ => return Err(WireError::Malformed("an unknown message type")),
    };
    unreachable_flags::read_unreachable_flags(sections, &mut body)?;
    if let Body::Ack(ack) = &mut body {
        ack.outdated = sections.read_optional_list(TAG_OUTDATED_OWNERS, read_digest_entries)?;
        ack.accepts_watch = sections.read_optional(TAG_ACCEPTS_WATCH, |_| Ok(()))?.is_some();
        ack.health_notice = health_notice::read_ack_section(sections)?;
    } else if let Body::Rumor(rumor) = &mut body {
        rumor.crashed = sections.read_optional(TAG_CRASHED_NODE, field_codecs::read_digest_entry)?;
    }
    Ok(body)
}

fn read_fetch(sections: &mut SectionReader<'_>) -> Result<Fetch, WireError> {
    Ok(Fetch {
        digest_entries: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
        window: sections.read_optional(TAG_DIGEST_WINDOW, field_codecs::read_digest_window)?,
        accepts_compression: sections.read_optional(TAG_ACCEPTS_COMPRESSION, |_| Ok(()))?.is_some(),
        transfer: sections.read_optional(TAG_TRANSFER, transfer_section::read_request)?.unwrap_or_default(),
    })
}

fn read_fetch_pieces(sections: &mut SectionReader<'_>) -> Result<FetchPieces, WireError> {
    let request = sections.read_required(TAG_PIECES, field_codecs::read_piece_request)?;
    let transfer = sections.read_optional(TAG_TRANSFER, transfer_section::read_request)?.unwrap_or_default();
    Ok(FetchPieces { transfer, ..request })
}

fn read_ack(sections: &mut SectionReader<'_>) -> Result<Ack, WireError> {
    Ok(Ack {
        summary: Summary(sections.read_required(TAG_DIGEST_SUMMARY, Reader::read_u64)?),
        heartbeats: sections.read_optional_list(TAG_HEARTBEATS, field_codecs::read_heartbeats)?,
        digest_entries: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
        deltas: sections.read_optional_list(TAG_DELTAS, field_codecs::read_deltas)?,
        evidence: sections.read_optional_list(TAG_FAILURE_EVIDENCE, field_codecs::read_evidence_list)?,
        oversized: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
        is_far_behind: sections.read_optional(TAG_STREAM_ADVISED, |_| Ok(()))?.is_some(),
        cookie: sections.read_optional(TAG_COOKIE, Reader::read_u64)?.map(Cookie),
        short_heartbeats: sections
            .read_optional(TAG_SHORT_HEARTBEATS, field_codecs::read_short_heartbeats)?,
        write_quota: sections.read_optional(TAG_WRITE_QUOTA, field_codecs::read_quota)?,
        missing: sections.read_optional_list(TAG_FINGERPRINTS, field_codecs::read_fingerprint_list)?,
        newcomer: sections.read_optional(TAG_JOIN_STATUS, field_codecs::read_join_status)?,
        // These sections follow the verdicts, so `read_body` reads them.
        outdated: Vec::new(),
        accepts_watch: false,
        health_notice: None,
    })
}

/// Reads a batch of deltas, or the one section that an ACK2 may have instead.
fn read_ack2(sections: &mut SectionReader<'_>) -> Result<Body, WireError> {
    if let Some(notice) = health_notice::read_sections(sections)? {
        return Ok(Body::HealthNotice(notice));
    }
    if let Some(section) = sections.read_optional(TAG_TRANSFER, transfer_section::read_response)? {
        return Ok(Body::Transfer(section));
    }
    Ok(Body::Ack2(DeltaBatch {
        deltas: sections.read_optional_list(TAG_DELTAS, field_codecs::read_deltas)?,
        oversized: sections.read_optional_list(TAG_OVERSIZED_OWNERS, read_digest_entries)?,
        is_far_behind: sections.read_optional(TAG_STREAM_ADVISED, |_| Ok(()))?.is_some(),
    }))
}

fn read_syn(sections: &mut SectionReader<'_>, is_pull: bool) -> Result<Syn, WireError> {
    Ok(Syn {
        is_pull,
        summary: Summary(sections.read_required(TAG_DIGEST_SUMMARY, Reader::read_u64)?),
        heartbeats: sections.read_optional_list(TAG_HEARTBEATS, field_codecs::read_heartbeats)?,
        digest_entries: sections.read_optional_list(TAG_DIGEST_ENTRIES, read_digest_entries)?,
        window: sections.read_optional(TAG_DIGEST_WINDOW, field_codecs::read_digest_window)?,
        evidence: sections.read_optional_list(TAG_FAILURE_EVIDENCE, field_codecs::read_evidence_list)?,
        cookie: sections.read_optional(TAG_COOKIE, Reader::read_u64)?.map(Cookie),
        sketch: sections.read_optional_list(TAG_SKETCH, field_codecs::read_sketch_cells)?,
        write_quota: sections.read_optional(TAG_WRITE_QUOTA, field_codecs::read_quota)?,
        fingerprints: sections.read_optional(TAG_FINGERPRINTS, field_codecs::read_digest_fingerprints)?,
        unreachable: sections
            .read_optional_list(TAG_UNREACHABLE_SUMS, field_codecs::read_unreachable_sums)?,
        rejected: sections.read_optional_list(TAG_REJECTED_OWNERS, read_digest_entries)?,
    })
}

/// A reader for the remaining sections of a message, which must be read in ascending tag order.
struct SectionReader<'a>(Reader<'a>);

impl<'a> SectionReader<'a> {
    /// Reads the next section if it has the given tag, and otherwise returns `None`. Fails if `read_content`
    /// leaves bytes of the section unread.
    fn read_optional<T>(
        &mut self,
        tag: u8,
        read_content: impl FnOnce(&mut Reader<'a>) -> Result<T, WireError>,
    ) -> Result<Option<T>, WireError> {
        let mut lookahead = self.0;
        if lookahead.is_empty() || lookahead.read_u8()? != tag {
            return Ok(None);
        }
        let mut content = read_section_content(&mut lookahead)?;
        self.0 = lookahead;
        let value = read_content(&mut content)?;
        if content.is_empty() {
            Ok(Some(value))
        } else {
            Err(WireError::Malformed("trailing bytes after a section"))
        }
    }

    /// Reads the list in the next section if that section has the given tag, and otherwise returns an empty
    /// list. A section with an empty list is an error, because the encoder omits such sections.
    fn read_optional_list<T>(
        &mut self,
        tag: u8,
        read_list: impl FnOnce(&mut Reader<'a>) -> Result<Vec<T>, WireError>,
    ) -> Result<Vec<T>, WireError> {
        match self.read_optional(tag, read_list)? {
            Some(list) if list.is_empty() => Err(WireError::Malformed("an empty list")),
            list => Ok(list.unwrap_or_default()),
        }
    }

    /// Reads the list in the next section. Fails if the section is missing or the list is empty.
    fn read_required_list<T>(
        &mut self,
        tag: u8,
        read_list: impl FnOnce(&mut Reader<'a>) -> Result<Vec<T>, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let list = self.read_optional_list(tag, read_list)?;
        if list.is_empty() { Err(WireError::Malformed("a missing section")) } else { Ok(list) }
    }

    fn read_required<T>(
        &mut self,
        tag: u8,
        read_content: impl FnOnce(&mut Reader<'a>) -> Result<T, WireError>,
    ) -> Result<T, WireError> {
        self.read_optional(tag, read_content)?.ok_or(WireError::Malformed("a missing section"))
    }

    /// Skips the remaining sections, which a later release may have added. Fails unless each one is complete,
    /// and their tags ascend and are all above [`MAX_KNOWN_TAG`].
    fn skip_unknown_sections(mut self) -> Result<(), WireError> {
        let mut previous_tag = MAX_KNOWN_TAG;
        while !self.0.is_empty() {
            let tag = self.0.read_u8()?;
            if tag <= previous_tag {
                return Err(WireError::Malformed("a section out of place"));
            }
            previous_tag = tag;
            read_section_content(&mut self.0)?;
        }
        Ok(())
    }
}

fn read_section_content<'a>(reader: &mut Reader<'a>) -> Result<Reader<'a>, WireError> {
    Ok(Reader::new(reader.read_length_prefixed()?))
}
