//! The messages that nodes send each other.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::name::NodeId;
use crate::types::summary::Summary;
use crate::types::time::{WallClock, saturating_millis};
use crate::types::version::{HeartbeatState, Version};

/// A message of one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The node that sends the message, with its present heartbeat.
    pub sender: Sender,
    /// The number of the exchange. The initiator chooses it, and each answer repeats it.
    pub exchange: u32,
    /// The content of the message.
    pub body: Body,
}

/// The node that sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// Its id.
    pub id: NodeId,
    /// Its generation and heartbeat.
    pub head: HeartbeatState,
    /// The version of its own newest write.
    pub max: Version,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// Begins an exchange.
    Syn(Syn),
    /// Answers a SYN: what the initiator lacks, and what the responder lacks.
    Ack(Ack),
    /// Ends an exchange with what the responder lacked. On a stream, it brings a part of what was fetched.
    Ack2(DeltaBatch),
    /// Brings updates, and wants no answer.
    Push(Push),
    /// Offers updates to a node that may lack them, or brings them.
    Rumor(Rumor),
    /// Requests updates that a rumor offered: all that the receiver knows above these digest entries. An ACK2 answers
    /// it.
    Ask(Vec<DigestEntry>),
    /// Answers a SYN whose sender claims a generation that is too high to believe.
    Refusal(GenerationRefusal),
    /// Asks for help: the receiver should try this node, too, and report the result.
    Help(Evidence),
    /// Reports the result of help: more evidence, or none if the node answered.
    Report(Evidence),
    /// Asks, on a stream, for state that datagrams do not carry well.
    Fetch(Fetch),
    /// Asks for pieces of state that fits no datagram, where no stream works.
    FetchPieces(FetchPieces),
    /// One such piece.
    Piece(Piece),
    /// Asks who uses the sender's name.
    Who(ProcessId),
    /// Answers [`Who`](Self::Who).
    Namesake(NameHolder),
    /// Answers a query of the receiver. A receipt confirms it.
    Reply(ReplyPart),
    /// Confirms what came in replies.
    Receipt(ReplyReceipt),
    /// Asks how this message arrived. Its sender need not be a node.
    Check(Padding),
    /// Answers [`Check`](Self::Check).
    Seen(CheckResponse),
}

/// The beginning of an exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syn {
    /// Whether the sender wants nothing but the answer: it will send no ACK2.
    pub is_pull: bool,
    /// A hash of all that the sender holds.
    pub summary: Summary,
    /// The newest heartbeats that the sender knows of some other nodes.
    pub heads: Vec<HeartbeatEntry>,
    /// Strong evidence against nodes, or what refutes it.
    pub evidence: Vec<Evidence>,
    /// Digest entries of the owners that changed at the sender lately, newest first.
    pub lines: Vec<DigestEntry>,
    /// The marks of these owners. They replace `lines` where many nodes join.
    pub marks: Option<DigestFingerprints>,
    /// A sketch of all that the sender holds. Its sums show in which owners the receiver differs. It is sent when
    /// digest entries alone did not settle that.
    pub sketch: Vec<SketchCell>,
    /// A part of all that the sender knows. It is the last resort: for a receiver that is not live for the sender, or
    /// when a sketch does not show what differs.
    pub window: Option<DigestWindow>,
    /// The cookie of an earlier answer. It shows that the sender is at its address.
    pub cookie: Option<Cookie>,
    /// How much the sender may write, if that is limited.
    pub share: Option<WriteQuota>,
    /// Sums of the ids of the nodes that are unreachable for the sender. They show the receiver which ones the sender
    /// still takes for live.
    pub unreachable: Vec<u32>,
    /// Digest entries that the sender cannot reach, because it rejects the updates of their owners.
    pub rejected: Vec<DigestEntry>,
}

/// Digest entries in two bytes each. They can be compared, but not read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestFingerprints {
    /// Whether there was room for all.
    pub is_whole: bool,
    /// The marks, newest first.
    pub marks: Vec<u16>,
}

/// The answer to a SYN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// A hash of all that the sender holds. If it equals that of the SYN, the exchange ends.
    pub summary: Summary,
    /// The newest heartbeats that the sender knows of some other nodes.
    pub heads: Vec<HeartbeatEntry>,
    /// Short heartbeats of some nodes that both nodes know. They are sent only if both hold the same, and no node is
    /// unreachable or suspected.
    pub beats: Option<ShortHeartbeats>,
    /// Strong evidence against nodes, or what refutes it.
    pub evidence: Vec<Evidence>,
    /// Digest entries of owners in which the two nodes differ, as the sender has them: owners of which the sender lacks
    /// something, and owners whose deltas did not fit.
    pub lines: Vec<DigestEntry>,
    /// Those marks of the SYN that stand for something that the sender lacks.
    pub missing: Vec<u16>,
    /// Deltas that the initiator lacks.
    pub deltas: Vec<Delta>,
    /// Digest entries of owners of which the initiator lacks something that fits no datagram. The initiator has to
    /// fetch it.
    pub large: Vec<DigestEntry>,
    /// Whether the initiator lacks so much that a stream serves it better.
    pub has_much: bool,
    /// A cookie. It is there if this answer was cut because the initiator has not shown yet that it is at its address.
    /// The initiator gets more if it sends the cookie back in another SYN.
    pub cookie: Option<Cookie>,
    /// How much the sender may write, if that is limited.
    pub share: Option<WriteQuota>,
    /// Present if the sender has not joined its cluster, so that its state may be incomplete.
    pub newcomer: Option<JoinStatus>,
    /// Versions of live owners that the sender knows to exist, but can't request because the owners don't answer.
    pub outdated: Vec<DigestEntry>,
}

/// What a node that has not joined its cluster tells other newcomers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JoinStatus {
    /// How long ago an informed node last answered the sender, or a newcomer that the sender has heard from. `None` if
    /// none did lately. In milliseconds on the wire.
    pub informed_ago: Option<Duration>,
}

/// How much a node may write while the cluster gets more updates than it can spread. The unit is bytes of keys and
/// values in an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteQuota {
    /// What the node may write.
    pub limit: u32,
    /// What the node would write without a limit.
    pub wants: u32,
}

impl WriteQuota {
    /// The highest value of either number that is sent and believed.
    pub const MAX_RATE: u32 = 1 << 24;
}

/// Deltas, and what did not fit in them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeltaBatch {
    /// Deltas that the receiver lacks.
    pub deltas: Vec<Delta>,
    /// As in an [`Ack`].
    pub large: Vec<DigestEntry>,
    /// Whether the receiver lacks so much more that a stream serves it better.
    pub has_much: bool,
}

/// Updates that a node sends without a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Push {
    /// A hash of all that the sender holds.
    pub summary: Summary,
    /// The newest heartbeats that the sender knows of some other nodes.
    pub heads: Vec<HeartbeatEntry>,
    /// Strong evidence against nodes, or what refutes it.
    pub evidence: Vec<Evidence>,
    /// Digest entries of owners that changed lately and whose deltas did not fit. A receiver that is behind asks for
    /// them.
    pub lines: Vec<DigestEntry>,
    /// A part of all that the sender knows. Each push has the next part, so that a node finds here what it missed long
    /// ago.
    pub window: Option<DigestWindow>,
    /// Deltas of what changed lately.
    pub deltas: Vec<Delta>,
    /// As in an [`Ack`].
    pub large: Vec<DigestEntry>,
}

/// Updates that a node sends at once. Each rumor also offers the sender's own writes, since [`Sender`] has the version
/// of the newest one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rumor {
    /// Strong evidence against nodes, or what refutes it.
    pub evidence: Vec<Evidence>,
    /// Digest entries of owners with updates, as the sender has them. A receiver that is behind requests the updates,
    /// with the number of this exchange.
    pub lines: Vec<DigestEntry>,
    /// Updates that are sent without a request.
    pub deltas: Vec<Delta>,
    /// Whether the sender wants to know which of the deltas the receiver had already. The answer is a rumor.
    pub wants_feedback: bool,
    /// Whether these are only updates of topics, which have a budget of their own.
    pub is_of_topics: bool,
}

/// A request on a stream. It asks for all that the receiver knows above `lines`, and of the owners in `window`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// Digest entries of some owners, as the sender has them.
    pub lines: Vec<DigestEntry>,
    /// All owners between two ids, as the sender has them.
    pub window: Option<DigestWindow>,
}

/// Asks for pieces of a delta, as bytes: the next one for a node that is at `line`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPieces {
    /// The sender's digest entry of the owner.
    pub line: DigestEntry,
    /// The first byte that is wanted.
    pub offset: u32,
    /// How many pieces are wanted.
    pub count: u32,
}

/// A piece of a delta's bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The digest entry of the request.
    pub line: DigestEntry,
    /// How many bytes the delta has.
    pub total: u32,
    /// Their CRC-32.
    pub checksum: u32,
    /// How long ago the delta was made, in whole milliseconds. The times to live in it are shorter by that now.
    pub age: Duration,
    /// Where this piece begins.
    pub offset: u32,
    /// The piece.
    pub bytes: Vec<u8>,
}

/// The number of a query. All nodes know the query by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// A part of what a node answers to a query. All of that is one row of bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyPart {
    /// The query.
    pub query: QueryId,
    /// A random number. It distinguishes this row of bytes from that of another process of the sender's name.
    pub start: u32,
    /// Where this part begins.
    pub offset: u32,
    /// The part. Without bytes, it only asks for a receipt.
    pub bytes: Vec<u8>,
}

/// Confirms what a node answered to a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyReceipt {
    /// The query.
    pub query: QueryId,
    /// The number from the replies.
    pub start: u32,
    /// How many bytes have come without a gap. If it is the highest number, the sender takes no more.
    pub through: u32,
}

/// How many bytes without meaning a message has, so that it is as long as it should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Padding(pub u16);

/// How a [check](Body::Check) arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckResponse {
    /// The wall clock of the node that answers.
    pub clock: WallClock,
    /// The address that the check came from, as the node saw it.
    pub from: SocketAddr,
    /// What makes the answer as long as the check, or as the node's own datagrams if these are shorter.
    pub padding: Padding,
}

/// A random number that is new at each start. It distinguishes two processes with one name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

/// The process that uses the asker's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameHolder {
    /// The node that answers uses it. This is its instance.
    Me(ProcessId),
    /// As [`Me`](Self::Me). When this process began, the one that had the name until then was [gone](Self::Gone).
    Replacement(ProcessId),
    /// A node at this address used it at the last contact.
    At(SocketAddr),
    /// The node that used it is unreachable, and was at this address. Or it was forgotten.
    Gone(Option<SocketAddr>),
    /// No known node uses it.
    Nobody,
}

/// A number that a node sends to one address only. A node that sends it back receives what is sent to that address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cookie(pub u64);

/// The answer to a node whose generation is too high to believe. That node falls back to a lower one once two nodes
/// agree on that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerationRefusal {
    /// The responder's wall clock, by which the generation is too high.
    pub clock: WallClock,
    /// Addresses of some other nodes, which the receiver can ask for a second opinion.
    pub others: Vec<SocketAddr>,
}

/// Short heartbeats of nodes that follow each other by id. They are for a receiver that holds the same as the sender,
/// and so knows which nodes these are, and their generations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShortHeartbeats {
    /// How many nodes have lower ids than the first of them.
    pub first: u32,
    /// The heartbeats, in the order of ids.
    pub beats: Vec<ShortHeartbeat>,
}

/// A heartbeat in three bytes, for a receiver that knows the node and its generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortHeartbeat {
    /// The low 16 bits of the heartbeat. They are enough if the heartbeat is within 32,767 rounds of the known one.
    pub round: u16,
    /// How long ago that round began, rounded up by an eighth at most.
    pub age: CompactDuration,
}

/// A time span in one byte. It is exact up to fifteen milliseconds. Above that, it has the highest bit and the three
/// bits after it, rounded up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactDuration(pub u8);

impl CompactDuration {
    /// The shortest one that is not below `span`.
    #[must_use]
    pub fn from_duration(span: Duration) -> Self {
        let millis = saturating_millis(span);
        if millis < 8 {
            return Self(u8::try_from(millis).unwrap_or(u8::MAX));
        }
        let shift = u64::from(millis.ilog2() - 3);
        let most = millis.div_ceil(1 << shift);
        // If rounding up gives sixteen units, that has the same code as eight units of the next size.
        Self(u8::try_from(8 * shift + most).unwrap_or(u8::MAX))
    }

    /// The span as a duration.
    #[must_use]
    pub fn to_duration(self) -> Duration {
        Duration::from_millis(self.to_millis())
    }

    fn to_millis(self) -> u64 {
        let code = u64::from(self.0);
        if code < 8 { code } else { (8 + code % 8) << (code / 8 - 1) }
    }
}

/// Evidence against a node, or a report that it answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// The newest heartbeat that the sender knows of it.
    pub head: HeartbeatEntry,
    /// How long ago the first failed probe was sent. In milliseconds on the wire.
    pub since: Duration,
    /// How long ago the latest failed probe was sent. In milliseconds on the wire.
    pub until: Duration,
    /// The nodes whose probes failed, each with the number of failed probes. If there are none, the node answered, and
    /// `since` says how long ago.
    pub accusers: Vec<(NodeId, u32)>,
}

/// All that the sender knows between two ids, both included. An owner in between without a digest entry is unknown to
/// the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestWindow {
    /// The lower bound.
    pub first: NodeId,
    /// The upper bound.
    pub last: NodeId,
    /// Digest entries of the owners in between, by id.
    pub lines: Vec<DigestEntry>,
}

/// The most sums that a node sends.
pub(crate) const MAX_UNREACHABLE_SUMS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_in_a_byte_is_an_eighth_more_at_most() {
        for millis in (0..3_000).chain([70_000, 1 << 20, (1 << 30) + 1, 86_400_000]) {
            let span = Duration::from_millis(millis);
            let age = CompactDuration::from_duration(span).to_duration();
            assert!(span <= age && age <= span + span / 8, "{span:?} becomes {age:?}");
        }
        assert_eq!(CompactDuration::from_duration(Duration::MAX), CompactDuration(u8::MAX));
        assert!(
            (0..=u8::MAX).all(|code| CompactDuration::from_duration(CompactDuration(code).to_duration())
                == CompactDuration(code))
        );
    }
}
