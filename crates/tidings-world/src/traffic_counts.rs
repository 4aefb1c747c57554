//! Counters of the traffic on the simulated network, by message type and by the faults that affected it.
//!
//! Experiments and tests subtract two readings to measure the cost of an operation.

use tidings_core::internal::{Body, Delta, MessageParts};
use tidings_core::{Entry, Key, Message};

use crate::network::DatagramFaultEffects;

/// Cumulative counters of the traffic on the simulated network. Subtract two values to get the traffic
/// between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficCounts {
    /// The number of SYNs and PULLs, which start a gossip exchange.
    pub syns: u64,
    /// The number of ACKs, which reply to a SYN or PULL.
    pub acks: u64,
    /// The number of ACK2s, which end an exchange with the updates that the peer lacks.
    pub ack2s: u64,
    /// The number of refusal messages, with which a node rejects a sender's generation as implausibly high.
    pub refusals: u64,
    /// The number of requests to probe a suspected node indirectly, plus the reports of the results.
    pub help: u64,
    /// The number of PUSHes, which carry updates and expect no reply.
    pub pushes: u64,
    /// The number of RUMOR messages, which advertise or carry updates, or report failed probes of a suspected
    /// node.
    pub rumors: u64,
    /// The number of ASK messages, which request the updates that a RUMOR advertised.
    pub asks: u64,
    /// The number of datagrams that request or carry fragments (pieces) of a delta that is too large for one
    /// datagram.
    pub pieces: u64,
    /// The number of messages with which a starting node asks whether its name is in use, plus the replies.
    pub whos: u64,
    /// The number of replies to cluster-wide queries, plus the acknowledgements of those replies.
    pub replies: u64,
    /// The number of attempts to open a stream.
    pub streams: u64,
    /// The number of attempts to open a connection for the crash watch. They are also included in `streams`.
    pub watches: u64,
    /// The number of times that the crash watch tested a peer's ports. No other counter includes their packets.
    pub port_checks: u64,
    /// The number of messages sent on streams.
    pub frames: u64,
    /// The total size of the messages sent on streams, in bytes.
    pub stream_bytes: u64,
    /// The total size of all datagrams, in bytes.
    pub bytes: u64,
    /// The number of key entries carried in the deltas of all messages, counting each copy.
    pub entries: u64,
    /// The number of key entries in deltas that are pub/sub topic messages. They are also included in
    /// `entries`.
    pub published: u64,
    /// The length of the largest datagram, in bytes.
    pub largest: usize,
    /// The number of messages that the receiver's decoder or protocol core rejected.
    pub refused: u64,
    /// The number of datagrams lost in the network, for example at random or on a cut link.
    pub lost: u64,
    /// The number of datagrams dropped because the receiver's socket buffer was full.
    pub overflowed: u64,
    /// The number of datagrams that were delivered twice.
    pub twice: u64,
    /// The number of datagrams that a link fault or the bandwidth limit delayed.
    pub late: u64,
    /// The number of datagrams that were corrupted in transit.
    pub damaged: u64,
}

impl TrafficCounts {
    /// Returns the total number of datagrams sent.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let exchanges = self.syns + self.acks + self.ack2s + self.refusals;
        exchanges + self.pushes + self.rumors + self.asks + self.help + self.pieces + self.whos + self.replies
    }

    /// Counts the loss, duplication, delay or corruption of one datagram.
    pub(crate) fn record_link_effects(&mut self, effects: DatagramFaultEffects) {
        self.lost += u64::from(effects.is_lost);
        self.twice += u64::from(effects.is_duplicated && !effects.is_lost);
        self.late += u64::from(!effects.extra_delay.is_zero() && !effects.is_lost);
        self.damaged += u64::from(effects.is_corrupted && !effects.is_lost);
    }

    pub(crate) fn record_datagram(&mut self, message: &Message, len: usize) {
        let deltas = match message.body() {
            Body::Syn(_) => {
                self.syns += 1;
                &[][..]
            }
            Body::Ack(ack) => {
                self.acks += 1;
                &ack.deltas
            }
            Body::Ack2(ack2) => {
                self.ack2s += 1;
                &ack2.deltas
            }
            Body::HealthNotice(_) | Body::Transfer(_) => {
                self.ack2s += 1;
                &[]
            }
            Body::Push(push) => {
                self.pushes += 1;
                &push.deltas
            }
            Body::Rumor(rumor) => {
                self.rumors += 1;
                &rumor.deltas
            }
            Body::RumorRequest(_) => {
                self.asks += 1;
                &[]
            }
            Body::Fetch(_)
            | Body::ConnectivityCheck(_)
            | Body::ConnectivityResponse(_)
            | Body::Watch
            | Body::Unwatch => &[],
            Body::FetchPieces(_) | Body::Piece(_) => {
                self.pieces += 1;
                &[]
            }
            Body::NameQuery(_) | Body::NameQueryResponse(_) => {
                self.whos += 1;
                &[]
            }
            Body::Reply(_) | Body::Receipt(_) => {
                self.replies += 1;
                &[]
            }
            Body::Refusal(_) => {
                self.refusals += 1;
                &[]
            }
            Body::IndirectProbe(_) | Body::ProbeReport(_) => {
                self.help += 1;
                &[]
            }
        };
        self.entries += count_entries(deltas);
        self.published += count_publications(deltas);
        self.bytes += len as u64;
        self.largest = self.largest.max(len);
    }
}

impl std::ops::Sub for TrafficCounts {
    type Output = Self;

    /// Returns the traffic counted since `earlier`. The field `largest` (the largest datagram) is not a
    /// difference, and still covers the whole run.
    fn sub(self, earlier: Self) -> Self {
        Self {
            syns: self.syns - earlier.syns,
            acks: self.acks - earlier.acks,
            ack2s: self.ack2s - earlier.ack2s,
            refusals: self.refusals - earlier.refusals,
            help: self.help - earlier.help,
            pushes: self.pushes - earlier.pushes,
            rumors: self.rumors - earlier.rumors,
            asks: self.asks - earlier.asks,
            pieces: self.pieces - earlier.pieces,
            whos: self.whos - earlier.whos,
            replies: self.replies - earlier.replies,
            streams: self.streams - earlier.streams,
            watches: self.watches - earlier.watches,
            port_checks: self.port_checks - earlier.port_checks,
            frames: self.frames - earlier.frames,
            stream_bytes: self.stream_bytes - earlier.stream_bytes,
            bytes: self.bytes - earlier.bytes,
            entries: self.entries - earlier.entries,
            published: self.published - earlier.published,
            largest: self.largest,
            refused: self.refused - earlier.refused,
            lost: self.lost - earlier.lost,
            overflowed: self.overflowed - earlier.overflowed,
            twice: self.twice - earlier.twice,
            late: self.late - earlier.late,
            damaged: self.damaged - earlier.damaged,
        }
    }
}

impl TrafficCounts {
    pub(crate) fn record_stream_frame(&mut self, message: &Message) {
        self.frames += 1;
        self.entries += count_entries(message.body().transferred_deltas());
        self.published += count_publications(message.body().transferred_deltas());
    }
}

fn count_entries(deltas: &[Delta]) -> u64 {
    deltas.iter().map(|delta| delta.entries.len() as u64).sum()
}

fn count_publications(deltas: &[Delta]) -> u64 {
    let entries = deltas.iter().flat_map(|delta| &delta.entries);
    let is_publication =
        |(key, entry): &&(Key, Entry)| key.as_str().starts_with("tidings/msg/") && entry.value.is_some();
    entries.filter(is_publication).count() as u64
}

/// Returns the name of the message's type as it appears in the simulation's trace log.
pub(crate) fn message_type_name(message: &Message) -> &'static str {
    match message.body() {
        Body::Syn(syn) if syn.is_pull => "PULL",
        Body::Syn(_) => "SYN",
        Body::Ack(_) => "ACK",
        Body::Ack2(_) | Body::HealthNotice(_) | Body::Transfer(_) => "ACK2",
        Body::Push(_) => "PUSH",
        Body::Rumor(_) => "rumor",
        Body::RumorRequest(_) => "ask",
        Body::Fetch(_) => "FETCH",
        Body::FetchPieces(_) => "FETCH_PIECES",
        Body::Piece(_) => "PIECE",
        Body::NameQuery(_) => "WHO",
        Body::NameQueryResponse(_) => "namesake",
        Body::Refusal(_) => "refusal",
        Body::IndirectProbe(_) => "help",
        Body::ProbeReport(_) => "report",
        Body::Reply(_) => "reply",
        Body::Receipt(_) => "receipt",
        Body::ConnectivityCheck(_) => "check",
        Body::ConnectivityResponse(_) => "seen",
        Body::Watch => "watch",
        Body::Unwatch => "unwatch",
    }
}
