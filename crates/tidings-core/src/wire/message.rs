//! The messages that nodes send to each other, as Rust types. The parent module encodes them.
//!
//! A gossip exchange is SYN, ACK and ACK2, as in Scuttlebutt and Cassandra. The *initiator* sends the SYN,
//! and the *responder* sends the ACK. Unlike in Cassandra, a SYN carries a hash of the whole digest and the
//! entries that changed recently, instead of the whole digest. The other messages serve rumors, indirect
//! probes, large transfers, name checks, queries and diagnostics.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::time::{WallClock, saturating_millis};
use crate::types::version::{HeartbeatState, Version};
use crate::wire::health_notice::HealthNotice;
use crate::wire::transfer_section::{TransferRequest, TransferSection};

/// A protocol message from one node to another. A driver only encodes, decodes and passes it on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The sending node, with its current heartbeat and version.
    pub(crate) sender: Sender,
    /// The exchange id, which matches responses to requests. The initiator chooses the id, and each response
    /// repeats it.
    pub(crate) exchange: u32,
    pub(crate) body: Body,
    /// Whether the content of a response to a FETCH is compressed. The encoder leaves it uncompressed if
    /// compression would not make it shorter.
    pub(crate) is_compressed: bool,
}

/// Builds a [`Message`], and gives access to its parts.
pub trait MessageParts {
    /// Creates a message of the exchange with the id `exchange`.
    fn new(sender: Sender, exchange: u32, body: Body) -> Self;
    /// Makes the encoder compress the body, which must be a response to a FETCH.
    #[must_use]
    fn compressed(self) -> Self;
    /// Returns the sending node.
    fn sender(&self) -> Sender;
    /// Returns the sending node, for forging it.
    fn sender_mut(&mut self) -> &mut Sender;
    /// Returns the id of the exchange.
    fn exchange(&self) -> u32;
    /// Returns the content.
    fn body(&self) -> &Body;
    /// Returns the content, for forging it.
    fn body_mut(&mut self) -> &mut Body;
}

impl MessageParts for Message {
    fn new(sender: Sender, exchange: u32, body: Body) -> Self {
        Self { sender, exchange, body, is_compressed: false }
    }

    fn compressed(self) -> Self {
        Self { is_compressed: true, ..self }
    }

    fn sender(&self) -> Sender {
        self.sender
    }

    fn sender_mut(&mut self) -> &mut Sender {
        &mut self.sender
    }

    fn exchange(&self) -> u32 {
        self.exchange
    }

    fn body(&self) -> &Body {
        &self.body
    }

    fn body_mut(&mut self) -> &mut Body {
        &mut self.body
    }
}

/// The id and current state of the sending node, which every message begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// The id of the sending node.
    pub id: NodeId,
    /// The current generation and heartbeat of the sending node.
    pub heartbeat: HeartbeatState,
    /// The version of the sending node's newest write to its own keys.
    pub max: Version,
}

/// The kind of a message, with the content that is specific to that kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The first message of a gossip exchange, with the initiator's digest.
    Syn(Syn),
    /// The response to a SYN, with the deltas that the initiator lacks and requests for those that the
    /// responder lacks.
    Ack(Ack),
    /// The last message of a gossip exchange, with the deltas that the responder requested. ACK2s also carry
    /// the response to an [`RumorRequest`](Self::RumorRequest) and, on a stream, to a [`Fetch`](Self::Fetch).
    Ack2(DeltaBatch),
    /// Unrequested updates from a node that gossips in push mode. The sender expects no response.
    Push(Push),
    /// A rumor, which announces or delivers recent updates without waiting for the next gossip round.
    Rumor(Rumor),
    /// A request for updates that a rumor announced. The digest entries state what the requester already has,
    /// and the receiver responds with an ACK2 that contains everything newer.
    RumorRequest(Vec<DigestEntry>),
    /// The response to a SYN whose generation is implausibly far ahead of the responder's wall clock.
    Refusal(GenerationRefusal),
    /// An indirect probe request (SWIM's ping-req), which names the suspected node and its failed probes so
    /// far. The receiver should probe that node, and respond with a [`ProbeReport`](Self::ProbeReport).
    IndirectProbe(Evidence),
    /// The result of an indirect probe: the sender's failed probes of the suspected node. `accusers` is empty
    /// if the suspected node responded.
    ProbeReport(Evidence),
    /// A request, sent on a stream, for state that is too large for datagrams.
    Fetch(Fetch),
    /// A request for pieces of a delta that is too large for one datagram. This is the fallback when no
    /// stream can be opened.
    FetchPieces(FetchPieces),
    /// One piece of an encoded delta, in response to [`FetchPieces`](Self::FetchPieces).
    Piece(Piece),
    /// A name query, which detects duplicate node names: asks the receiver which process uses the sender's
    /// node name. Carries the sender's own process id.
    NameQuery(ProcessId),
    /// The response to a name query ([`NameQuery`](Self::NameQuery)), which says which process uses the requester's node
    /// name.
    NameQueryResponse(NameHolder),
    /// A part of the sender's answers to a cluster-wide query that the receiver started. The receiver
    /// acknowledges each part with a [`Receipt`](Self::Receipt).
    Reply(ReplyPart),
    /// The acknowledgement of the bytes received so far in [`Reply`](Self::Reply) messages.
    Receipt(ReplyReceipt),
    /// A connectivity check, as sent by `tidings doctor`: asks the receiver for the source address that it
    /// observes. The sender need not be a cluster member.
    ConnectivityCheck(Padding),
    /// The response to a connectivity check ([`ConnectivityCheck`](Self::ConnectivityCheck)), with the observed source address and
    /// the responder's wall clock.
    ConnectivityResponse(ConnectivityResponse),
    /// A request to keep a stream open, so that each end notices when the other's process ends. The same
    /// message serves as the response and as a keepalive.
    Watch,
    /// The last message on a [`Watch`](Self::Watch) stream that its sender closes on purpose.
    Unwatch,
    /// A health notice, which is encoded as an empty ACK2 with one more section.
    HealthNotice(HealthNotice),
    /// A chunk, or a report that paces a transfer. It is encoded as an empty ACK2 with one more section.
    Transfer(TransferSection),
}

impl Body {
    /// Returns the health notice that travels alone or on an ACK, if there is one.
    #[must_use]
    pub fn health_notice(&self) -> Option<&HealthNotice> {
        if let Self::HealthNotice(notice) = self {
            Some(notice)
        } else if let Self::Ack(ack) = self {
            ack.health_notice.as_ref()
        } else {
            None
        }
    }

    /// Returns the deltas of an ACK2, or the partial delta of a chunk.
    #[must_use]
    pub fn transferred_deltas(&self) -> &[Delta] {
        if let Self::Transfer(TransferSection::Chunk(chunk)) = self {
            std::slice::from_ref(&chunk.partial_delta)
        } else if let Self::Ack2(batch) = self {
            &batch.deltas
        } else {
            &[]
        }
    }
}

/// The first message of a gossip exchange. It describes the initiator's state, so that the responder can find
/// the differences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syn {
    /// Whether this is a pull-only exchange, in which the initiator wants the ACK but will send no ACK2.
    pub is_pull: bool,
    /// The hash of all the sender's digest entries. Two nodes with equal summaries hold the same state.
    pub summary: Summary,
    /// Relayed heartbeats: the newest ones that the sender knows for a few other nodes.
    pub heartbeats: Vec<HeartbeatEntry>,
    /// Reports of nodes that have failed many probes, and refutations that say that such a node is alive.
    pub evidence: Vec<Evidence>,
    /// The digest entries of the owners that changed recently at the sender, newest first.
    pub digest_entries: Vec<DigestEntry>,
    /// Two-byte fingerprints of the digest entries of recently added nodes. While many nodes are joining,
    /// these replace those nodes' entries in `digest_entries`, because far more fingerprints fit in a datagram.
    pub fingerprints: Option<DigestFingerprints>,
    /// A sketch (invertible Bloom lookup table) of the sender's whole digest, from which the receiver decodes
    /// the entries that differ. Empty unless the last exchange found that the two nodes' digests differ in
    /// more than the entries of recently changed owners.
    pub sketch: Vec<SketchCell>,
    /// The sender's complete digest for one range of node ids. This is the last resort, used if the sender
    /// does not consider the receiver live, or if sketches failed to reveal the difference.
    pub window: Option<DigestWindow>,
    /// The address validation cookie from an earlier ACK, which proves that the sender receives datagrams at
    /// its source address.
    pub cookie: Option<Cookie>,
    /// The sender's write quota for flow control. `None` if its writes are not limited.
    pub write_quota: Option<WriteQuota>,
    /// The ids of the nodes that the sender considers unreachable, split into buckets and combined into one
    /// XOR sum per bucket. The receiver compares them with its own sums to find unreachable nodes that the
    /// sender still considers live.
    pub unreachable: Vec<u32>,
    /// The digest entries of owners whose updates exceed the sender's limits, at the versions that the sender
    /// rejected.
    pub rejected: Vec<DigestEntry>,
}

/// A compact form of a digest, with a two-byte hash in place of each entry. The receiver can compare these
/// fingerprints with its own, but cannot decode them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestFingerprints {
    /// Whether the list covers all recently added nodes. `false` if the list was truncated to fit the
    /// datagram.
    pub is_whole: bool,
    /// The fingerprints of the digest entries, most recently changed first.
    pub fingerprints: Vec<u16>,
}

/// The response to a SYN. It carries the deltas that the initiator lacks, and requests those that the
/// responder lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// The hash of all the responder's digest entries. If it equals the summary in the SYN, the exchange ends
    /// with this message.
    pub summary: Summary,
    /// Relayed heartbeats: the newest ones that the sender knows for a few other nodes.
    pub heartbeats: Vec<HeartbeatEntry>,
    /// Relayed heartbeats of other nodes, in a compact form that omits ids and generations. They are sent
    /// only if this ACK's `summary` equals the SYN's, so that the initiator already knows the omitted values,
    /// and if the responder considers no node unreachable or suspected.
    pub short_heartbeats: Option<ShortHeartbeats>,
    /// Reports of nodes that have failed many probes, and refutations that say that such a node is alive.
    pub evidence: Vec<Evidence>,
    /// The responder's digest entries that differ from the initiator's. An older entry requests a delta. A
    /// newer entry means that the responder's delta did not fit in this message.
    pub digest_entries: Vec<DigestEntry>,
    /// The fingerprints (two-byte hashes of digest entries) from the SYN that match none of the responder's
    /// recent changes. Listing a fingerprint here requests the delta for its digest entry.
    pub missing: Vec<u16>,
    /// Deltas that the initiator lacks.
    pub deltas: Vec<Delta>,
    /// The responder's digest entries for oversized owners, whose next delta does not fit in any datagram.
    /// The initiator has to fetch these deltas on a stream, or split over several datagrams.
    pub oversized: Vec<DigestEntry>,
    /// Whether the initiator is so far behind that it should fetch the remaining state on a stream.
    pub is_far_behind: bool,
    /// An address validation cookie, present if the responder held something back because the initiator's
    /// address is not validated yet. The initiator gets a full response if it repeats the SYN with this
    /// cookie.
    pub cookie: Option<Cookie>,
    /// The sender's write quota for flow control. `None` if its writes are not limited.
    pub write_quota: Option<WriteQuota>,
    /// The responder's progress in joining the cluster. Present only until the responder has joined, as a
    /// warning that its state may be incomplete.
    pub newcomer: Option<JoinStatus>,
    /// Digest entries for updates that the sender knows to exist but cannot fetch, because the nodes that
    /// wrote them are live but do not respond. An entry without a generation names an owner that the sender rejects.
    pub outdated: Vec<DigestEntry>,
    /// Whether the responder accepts [`Body::Watch`] streams.
    pub accepts_watch: bool,
    /// The notice that the responder's lookups are ahead of its replicas.
    pub health_notice: Option<HealthNotice>,
}

/// The status that a node includes in its ACKs until it has joined. Other new nodes use the status to
/// distinguish a cold start from joining an existing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JoinStatus {
    /// The time since a joined node last responded to the sender, or to another new node that the sender had
    /// contact with. `None` if that has not happened recently. Encoded in milliseconds.
    pub informed_ago: Option<Duration>,
}

/// A node's flow control state while the cluster gets more updates than it can spread. Both rates are in
/// bytes of keys and values per gossip interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteQuota {
    /// The rate at which the node may write, in bytes per gossip interval.
    pub limit: u32,
    /// The rate at which the node would write without a limit, in bytes per gossip interval.
    pub wants: u32,
}

impl WriteQuota {
    /// The maximum value of `limit` and `wants`. A message with a higher value is rejected as malformed.
    pub const MAX_RATE: u32 = 1 << 24;
}

/// The content of an ACK2: deltas, and hints about the updates that did not fit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeltaBatch {
    /// Deltas that the receiver lacks.
    pub deltas: Vec<Delta>,
    /// The sender's digest entries for oversized owners, whose next delta does not fit in any datagram. The
    /// receiver has to fetch these deltas on a stream, or split over several datagrams.
    pub oversized: Vec<DigestEntry>,
    /// Whether the receiver is still so far behind that it should fetch the remaining state on a stream.
    pub is_far_behind: bool,
}

/// The single message of a gossip round in push mode, which carries recent updates without a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Push {
    /// The hash of all the sender's digest entries. Two nodes with equal summaries hold the same state.
    pub summary: Summary,
    /// Relayed heartbeats: the newest ones that the sender knows for a few other nodes.
    pub heartbeats: Vec<HeartbeatEntry>,
    /// Reports of nodes that have failed many probes, and refutations that say that such a node is alive.
    pub evidence: Vec<Evidence>,
    /// The digest entries of recently changed owners whose deltas did not fit. A receiver that is behind
    /// pulls those deltas.
    pub digest_entries: Vec<DigestEntry>,
    /// The sender's complete digest for one range of node ids. Each push covers the next range, so that
    /// receivers eventually notice updates that they missed long ago.
    pub window: Option<DigestWindow>,
    /// The deltas of recent updates.
    pub deltas: Vec<Delta>,
    /// The sender's digest entries for oversized owners, whose next delta does not fit in any datagram. The
    /// receiver has to fetch these deltas on a stream, or split over several datagrams.
    pub oversized: Vec<DigestEntry>,
}

/// A message that spreads new updates immediately, between gossip rounds. Every rumor also announces the
/// sender's own writes, because [`Sender`] carries the sender's newest version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rumor {
    /// Reports of nodes that have failed many probes, and refutations that say that such a node is alive.
    pub evidence: Vec<Evidence>,
    /// The sender's digest entries for the updates that this rumor announces. A receiver that is behind
    /// requests the deltas with a [`Body::RumorRequest`] that repeats this message's exchange id.
    pub digest_entries: Vec<DigestEntry>,
    /// Deltas that are pushed directly, instead of being announced and then requested.
    pub deltas: Vec<Delta>,
    /// Whether the receiver should report which of the deltas it already had. That report is another rumor.
    pub wants_feedback: bool,
    /// Whether the rumor contains only topic publications, which have a separate rate budget.
    pub is_of_topics: bool,
    /// The digest entry of a node whose gossip ports the sender has found closed. The receiver tests the ports
    /// itself before it marks that node as unreachable.
    pub crashed: Option<DigestEntry>,
}

/// A request, sent on a TCP stream, for key-value state that is too large for datagrams. It asks for all
/// updates that are newer than the requester's digest entries in `digest_entries` and in `window`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The requester's digest entries for the individual owners that it wants to fetch.
    pub digest_entries: Vec<DigestEntry>,
    /// The requester's complete digest for a range of node ids, which requests updates of every owner in that
    /// range. `None` if only the owners in `digest_entries` are wanted.
    pub window: Option<DigestWindow>,
    /// Whether the requester accepts compressed responses.
    pub accepts_compression: bool,
    /// The id of the fetch, and the chunks that the requester already has.
    pub transfer: TransferRequest,
}

/// A request for consecutive pieces of an encoded delta that is too large for one datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPieces {
    /// The requester's digest entry for the owner. The requested delta starts after this version.
    pub digest_entry: DigestEntry,
    /// The offset of the first requested byte within the encoded delta.
    pub offset: u32,
    /// The number of requested pieces (datagram-sized fragments of the encoded delta).
    pub count: u32,
    /// The id of the fetch, and the chunks that the requester already has.
    pub transfer: TransferRequest,
}

/// One datagram-sized fragment of an encoded delta, sent in response to [`FetchPieces`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The digest entry from the request, which identifies the owner and the version that the delta starts
    /// after.
    pub digest_entry: DigestEntry,
    /// The length of the whole encoded delta, in bytes.
    pub total: u32,
    /// The CRC-32 of the whole encoded delta.
    pub checksum: u32,
    /// The time since the delta was encoded, in whole milliseconds. The receiver subtracts this age from the
    /// TTLs in the delta.
    pub age: Duration,
    /// The byte offset of this piece within the encoded delta.
    pub offset: u32,
    /// The content of this piece.
    pub bytes: Vec<u8>,
}

/// The identifier of a query that one node sends to all nodes. It is unique across the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// A fragment of a node's answers to a query. All answers of one node form a single byte sequence, which is
/// sent in parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyPart {
    /// The id of the query that is being answered.
    pub query: QueryId,
    /// A random number that identifies the answering process, so that its parts are not mixed with those of
    /// another process with the same node name.
    pub start: u32,
    /// The offset of this part within the node's byte sequence of answers.
    pub offset: u32,
    /// The content of this part. An empty part only asks the receiver for a [`ReplyReceipt`].
    pub bytes: Vec<u8>,
}

/// A cumulative acknowledgement of the [`ReplyPart`]s received from one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyReceipt {
    /// The id of the query whose answers are acknowledged.
    pub query: QueryId,
    /// The random number that identifies the answering process, copied from [`ReplyPart::start`].
    pub start: u32,
    /// The number of bytes received without a gap. `u32::MAX` means that the sender of the receipt accepts no
    /// further parts.
    pub through: u32,
}

/// The number of zero bytes that are appended to a message to give it a chosen length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Padding(pub u16);

/// The response to a [connectivity check](Body::ConnectivityCheck), which describes how the check arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectivityResponse {
    /// The responder's wall clock time.
    pub clock: WallClock,
    /// The source address of the connectivity check, as the responder observed it.
    pub from: SocketAddr,
    /// The padding that makes the response as long as the connectivity check that it answers, up to the
    /// responder's own datagram size limit.
    pub padding: Padding,
}

/// A random number that a process draws at startup. It distinguishes two processes that use the same node
/// name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

/// The response to a [name query](Body::NameQuery): what the responder knows about the process that uses the
/// requester's node name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameHolder {
    /// The responder itself uses the name, and has this process id.
    Me(ProcessId),
    /// The responder itself uses the name, and has this process id. It took the name over from an earlier
    /// process, which was already [unreachable or forgotten](Self::Gone) when the responder started.
    Replacement(ProcessId),
    /// The responder knows a node with that name at this address.
    At(SocketAddr),
    /// The node with that name is unreachable and had this address, or was forgotten (`None`).
    Gone(Option<SocketAddr>),
    /// The responder knows no node with that name.
    Nobody,
}

/// An address validation token, like QUIC's retry token. A node sends each cookie to only one address, so a
/// peer that echoes the cookie proves that it receives datagrams there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cookie(pub u64);

/// The response to a node whose generation is implausibly high, for example because its clock is ahead. The
/// refused node falls back to a lower generation once two nodes have refused it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerationRefusal {
    /// The responder's wall clock time, against which the generation was judged too high.
    pub clock: WallClock,
    /// The addresses of a few other nodes, which the refused node can contact to find out whether they refuse
    /// its generation too.
    pub others: Vec<SocketAddr>,
}

/// Compact heartbeats for a run of nodes that are consecutive in id order. Ids and generations are omitted,
/// because the receiver has the same digest as the sender and therefore knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShortHeartbeats {
    /// The index of the first node of the run, among all known nodes sorted by id.
    pub first: u32,
    /// The heartbeats, in ascending order of node id.
    pub short_heartbeats: Vec<ShortHeartbeat>,
}

/// A heartbeat encoded in three bytes, for a receiver that already knows the node and its generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortHeartbeat {
    /// The low 16 bits of the heartbeat counter. The receiver can restore the full counter if it is within
    /// 32,767 rounds of the one that the receiver knows.
    pub round: u16,
    /// The time since the node produced this heartbeat, rounded up by at most an eighth.
    pub age: CompactDuration,
}

/// A duration encoded in one byte, like a small floating-point number of milliseconds. It is exact up to 15
/// ms. Longer durations are rounded up to their four most significant bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactDuration(pub u8);

impl CompactDuration {
    /// Encodes `duration`, rounding up to the next representable value. Saturates at the largest one.
    #[must_use]
    pub fn from_duration(duration: Duration) -> Self {
        let millis = saturating_millis(duration);
        if millis < 8 {
            return Self(u8::try_from(millis).unwrap_or(u8::MAX));
        }
        let shift = u64::from(millis.ilog2() - 3);
        let mantissa = millis.div_ceil(1 << shift);
        // If rounding up makes the mantissa 16, the sum equals the code for a mantissa of 8 with the next
        // shift.
        Self(u8::try_from(8 * shift + mantissa).unwrap_or(u8::MAX))
    }

    /// Decodes this value into a [`Duration`].
    #[must_use]
    pub fn to_duration(self) -> Duration {
        Duration::from_millis(self.to_millis())
    }

    fn to_millis(self) -> u64 {
        let code = u64::from(self.0);
        if code < 8 { code } else { (8 + code % 8) << (code / 8 - 1) }
    }
}

/// The failed probes of a suspected node, like a SWIM suspect message with counts. If `accusers` is empty,
/// this is instead a refutation, which reports that the node responded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// The id of the suspected node, with the newest heartbeat that the sender knows for that node.
    pub heartbeat: HeartbeatEntry,
    /// The time since the first failed probe was sent or, in a refutation, since the node responded. Encoded
    /// in milliseconds.
    pub since: Duration,
    /// The time since the most recent failed probe was sent. Encoded in milliseconds.
    pub until: Duration,
    /// The reporting nodes, each with the number of its probes that the suspected node did not answer. Empty
    /// in a refutation.
    pub accusers: Vec<(NodeId, u32)>,
}

/// The sender's complete digest for an inclusive range of node ids. An owner in the range that has no entry
/// is unknown to the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestWindow {
    /// The lowest node id of the range, inclusive.
    pub first: NodeId,
    /// The highest node id of the range, inclusive.
    pub last: NodeId,
    /// The digest entries of all owners in the range that the sender knows, sorted by id.
    pub digest_entries: Vec<DigestEntry>,
}

/// The maximum number of XOR sums in [`Syn::unreachable`].
pub(crate) const MAX_UNREACHABLE_SUMS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_duration_rounds_up_by_at_most_an_eighth() {
        for millis in (0..3_000).chain([70_000, 1 << 20, (1 << 30) + 1, 86_400_000]) {
            let duration = Duration::from_millis(millis);
            let decoded = CompactDuration::from_duration(duration).to_duration();
            assert!(
                duration <= decoded && decoded <= duration + duration / 8,
                "{duration:?} becomes {decoded:?}"
            );
        }
        assert_eq!(CompactDuration::from_duration(Duration::MAX), CompactDuration(u8::MAX));
        for code in 0..=u8::MAX {
            let compact = CompactDuration(code);
            assert_eq!(CompactDuration::from_duration(compact.to_duration()), compact);
        }
    }
}
