//! How much went over the simulated network.

use tidings_core::{Body, Delta, Entry, Key, Message};

use crate::network::LinkEffects;

/// How much went over the simulated network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficCounts {
    /// SYNs and PULLs: messages that begin an exchange.
    pub syns: u64,
    /// ACKs: messages that answer these.
    pub acks: u64,
    /// ACK2s: messages that bring what the other node lacks.
    pub ack2s: u64,
    /// Refusals: messages that say that a generation is beyond belief.
    pub refusals: u64,
    /// Messages that ask for help with a suspected node, and reports on it.
    pub help: u64,
    /// PUSHes: messages that bring updates and want no answer.
    pub pushes: u64,
    /// RUMORs: messages that offer or bring updates, or bring evidence.
    pub rumors: u64,
    /// ASKs: messages that request offered updates.
    pub asks: u64,
    /// Messages that ask for pieces of a delta, and the pieces.
    pub pieces: u64,
    /// Messages that ask who uses a name, and the answers.
    pub whos: u64,
    /// Messages that answer queries, and receipts for them.
    pub replies: u64,
    /// Streams that were opened.
    pub streams: u64,
    /// Messages on streams.
    pub frames: u64,
    /// The bytes of the messages on streams.
    pub stream_bytes: u64,
    /// The bytes of all datagrams.
    pub bytes: u64,
    /// The entries in the deltas of all messages: the copies of values.
    pub entries: u64,
    /// The copies of what nodes published among these.
    pub published: u64,
    /// The length of the largest datagram, in bytes.
    pub largest: usize,
    /// Messages that a decoder or a core refused.
    pub refused: u64,
    /// Datagrams that were lost, by chance or on a cut link.
    pub lost: u64,
    /// Datagrams that found the socket of their node full.
    pub overflowed: u64,
    /// Datagrams that arrived twice.
    pub twice: u64,
    /// Datagrams that were held back.
    pub late: u64,
    /// Datagrams that were damaged.
    pub damaged: u64,
}

impl TrafficCounts {
    /// How many datagrams were sent.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let exchanges = self.syns + self.acks + self.ack2s + self.refusals;
        exchanges + self.pushes + self.rumors + self.asks + self.help + self.pieces + self.whos + self.replies
    }

    /// Counts what happened to a datagram.
    pub(crate) fn record_link_effects(&mut self, verdict: LinkEffects) {
        self.lost += u64::from(verdict.is_lost);
        self.twice += u64::from(verdict.is_duplicated && !verdict.is_lost);
        self.late += u64::from(!verdict.extra_delay.is_zero() && !verdict.is_lost);
        self.damaged += u64::from(verdict.is_corrupted && !verdict.is_lost);
    }

    pub(crate) fn record_datagram(&mut self, message: &Message, bytes: usize) {
        let deltas = match &message.body {
            Body::Syn(_) => {
                self.syns += 1;
                &[][..]
            }
            Body::Ack(ack) => {
                self.acks += 1;
                &ack.deltas
            }
            Body::Ack2(news) => {
                self.ack2s += 1;
                &news.deltas
            }
            Body::Push(push) => {
                self.pushes += 1;
                &push.deltas
            }
            Body::Rumor(rumor) => {
                self.rumors += 1;
                &rumor.deltas
            }
            Body::Ask(_) => {
                self.asks += 1;
                &[]
            }
            Body::Fetch(_) | Body::Check(_) | Body::Seen(_) => &[],
            Body::FetchPieces(_) | Body::Piece(_) => {
                self.pieces += 1;
                &[]
            }
            Body::Who(_) | Body::Namesake(_) => {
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
            Body::Help(_) | Body::Report(_) => {
                self.help += 1;
                &[]
            }
        };
        self.entries += count_entries(deltas);
        self.published += count_publications(deltas);
        self.bytes += bytes as u64;
        self.largest = self.largest.max(bytes);
    }
}

impl std::ops::Sub for TrafficCounts {
    type Output = Self;

    /// What was counted after `before`. Only `largest` is that of the whole time.
    fn sub(self, before: Self) -> Self {
        Self {
            syns: self.syns - before.syns,
            acks: self.acks - before.acks,
            ack2s: self.ack2s - before.ack2s,
            refusals: self.refusals - before.refusals,
            help: self.help - before.help,
            pushes: self.pushes - before.pushes,
            rumors: self.rumors - before.rumors,
            asks: self.asks - before.asks,
            pieces: self.pieces - before.pieces,
            whos: self.whos - before.whos,
            replies: self.replies - before.replies,
            streams: self.streams - before.streams,
            frames: self.frames - before.frames,
            stream_bytes: self.stream_bytes - before.stream_bytes,
            bytes: self.bytes - before.bytes,
            entries: self.entries - before.entries,
            published: self.published - before.published,
            largest: self.largest,
            refused: self.refused - before.refused,
            lost: self.lost - before.lost,
            overflowed: self.overflowed - before.overflowed,
            twice: self.twice - before.twice,
            late: self.late - before.late,
            damaged: self.damaged - before.damaged,
        }
    }
}

impl TrafficCounts {
    pub(crate) fn record_frame(&mut self, message: &Message, bytes: usize) {
        self.frames += 1;
        self.stream_bytes += bytes as u64;
        if let Body::Ack2(news) = &message.body {
            self.entries += count_entries(&news.deltas);
            self.published += count_publications(&news.deltas);
        }
    }
}

fn count_entries(deltas: &[Delta]) -> u64 {
    deltas.iter().map(|delta| delta.entries.len() as u64).sum()
}

fn count_publications(deltas: &[Delta]) -> u64 {
    let entries = deltas.iter().flat_map(|delta| &delta.entries);
    let is_message =
        |(key, entry): &&(Key, Entry)| key.as_str().starts_with("tidings/msg/") && entry.value.is_some();
    entries.filter(is_message).count() as u64
}

/// The name of a message in a trace.
pub(crate) fn trace_label(message: &Message) -> &'static str {
    match &message.body {
        Body::Syn(syn) if syn.is_pull => "PULL",
        Body::Syn(_) => "SYN",
        Body::Ack(_) => "ACK",
        Body::Ack2(_) => "ACK2",
        Body::Push(_) => "PUSH",
        Body::Rumor(_) => "rumor",
        Body::Ask(_) => "ask",
        Body::Fetch(_) => "FETCH",
        Body::FetchPieces(_) => "FETCH_PIECES",
        Body::Piece(_) => "PIECE",
        Body::Who(_) => "WHO",
        Body::Namesake(_) => "namesake",
        Body::Refusal(_) => "refusal",
        Body::Help(_) => "help",
        Body::Report(_) => "report",
        Body::Reply(_) => "reply",
        Body::Receipt(_) => "receipt",
        Body::Check(_) => "check",
        Body::Seen(_) => "seen",
    }
}
