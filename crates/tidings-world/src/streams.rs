//! Streams between simulated nodes. They are ordered and never lose anything, apart from the faults of the network.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::{Frames, frame};
use tidings_core::{Gossiper, Message, Moment, Peer, StreamEnd, StreamId};

use crate::network::StreamFault;
use crate::node::Place;
use crate::queue::What;
use crate::simulation::Simulation;

/// One end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    place: Place,
    life: u32,
    stream: StreamId,
}

/// All streams.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// For each end of a stream, the other end, and the messages that wait until the stream is open.
    links: BTreeMap<End, Link>,
}

#[derive(Debug, Default)]
struct Link {
    other: Option<End>,
    waiting: Vec<Vec<u8>>,
    /// When the last message arrives. No message overtakes another one.
    last: Moment,
    frames: u32,
}

/// What was lost on a cut link: a request for a stream to a node, or bytes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lost {
    Wish(Place),
    Bytes(Vec<u8>),
}

/// After how long something lost is sent again.
const AGAIN: Duration = Duration::from_secs(1);

/// Something that happens to an end of a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamHappening {
    Asked {
        by: End,
    },
    /// What was lost is sent again.
    Again(Lost),
    Opened {
        other: End,
    },
    /// A message that takes several seconds on a slow link, and how many of its bytes are still to be sent.
    Sending {
        bytes: Vec<u8>,
        left: usize,
    },
    /// A part of a message arrives.
    Progress,
    Frame(Vec<u8>),
    Written,
    Closed(StreamEnd),
}

impl Simulation {
    fn end(&self, place: Place, stream: StreamId) -> End {
        End { place, life: self.nodes[place.0].life, stream }
    }

    fn happens(&mut self, at: Moment, end: End, what: StreamHappening) {
        self.put(at, end.place, What::Stream { end, what });
    }

    fn travel(&mut self) -> Moment {
        self.now + self.network.travel(&mut self.rng)
    }

    /// `place` opens a stream to the node at `to`.
    pub(crate) fn open_stream(&mut self, place: Place, stream: StreamId, to: SocketAddr) {
        let by = self.end(place, stream);
        self.counts.streams += 1;
        self.streams.links.insert(by, Link::default());
        let at = self.travel();
        let known = self.at(to);
        let refused = |to: &Place| self.network.stream_fault(place, *to) == StreamFault::Refused;
        let Some(to) = known.filter(|to| !refused(to)) else {
            return self.happens(at, by, StreamHappening::Closed(StreamEnd::Refused));
        };
        self.wish(at, by, to);
    }

    /// Asks `to` for a stream, again and again while the link is cut.
    fn wish(&mut self, at: Moment, by: End, to: Place) {
        if self.network.is_cut(by.place, to) {
            return self.happens(at + AGAIN, by, StreamHappening::Again(Lost::Wish(to)));
        }
        self.put(at, to, What::Stream { end: by, what: StreamHappening::Asked { by } });
    }

    pub(crate) fn send_frame(&mut self, place: Place, stream: StreamId, message: &Message) {
        let node = &self.nodes[place.0];
        let bytes = node.seal.encode(message);
        self.counts.frame(message, bytes.len());
        if let Some(checker) = &mut self.checker {
            checker.sends_frame(self.now, place, node, message, bytes.len());
        }
        let end = self.end(place, stream);
        let Some(link) = self.streams.links.get_mut(&end) else { return };
        match link.other {
            None => link.waiting.push(bytes),
            Some(_) => self.send_part(end, bytes.len(), bytes),
        }
    }

    /// Sends one second's worth of the last `left` bytes of a message, or delivers the message if less is left.
    fn send_part(&mut self, end: End, left: usize, bytes: Vec<u8>) {
        let Some(other) = self.streams.links.get(&end).and_then(|link| link.other) else { return };
        let per_second = self.network.bandwidth.map_or(usize::MAX, |bandwidth| bandwidth.get() as usize);
        if left <= per_second {
            return self.send_bytes(end, bytes);
        }
        let at = self.now + Duration::from_secs(1);
        if self.network.stream_fault(end.place, other.place) != StreamFault::Stalled
            && !self.network.is_cut(end.place, other.place)
        {
            self.happens(at, other, StreamHappening::Progress);
        }
        self.happens(at, end, StreamHappening::Sending { bytes, left: left - per_second });
    }

    fn send_bytes(&mut self, end: End, bytes: Vec<u8>) {
        let arrival = self.travel();
        let Some(link) = self.streams.links.get_mut(&end) else { return };
        let Some(other) = link.other else { return };
        let fault = self.network.stream_fault(end.place, other.place);
        link.frames += 1;
        let slow = if let StreamFault::Slow(span) = fault { span } else { Duration::ZERO };
        link.last = link.last.max(arrival) + slow;
        let last = link.last;
        let frames = link.frames;
        if fault == StreamFault::Stalled {
            return;
        }
        if self.network.is_cut(end.place, other.place) {
            return self.happens(last + AGAIN, end, StreamHappening::Again(Lost::Bytes(bytes)));
        }
        if matches!(fault, StreamFault::Broken(most) if frames > most) {
            self.happens(last, other, StreamHappening::Closed(StreamEnd::Broken));
            return self.happens(last, end, StreamHappening::Closed(StreamEnd::Broken));
        }
        self.happens(last, other, StreamHappening::Frame(bytes));
        self.happens(last, end, StreamHappening::Written);
    }

    pub(crate) fn close_stream(&mut self, place: Place, stream: StreamId) {
        let end = self.end(place, stream);
        if let Some(link) = self.streams.links.remove(&end) {
            let at = self.travel().max(link.last);
            if let Some(other) = link.other {
                self.happens(at, other, StreamHappening::Closed(StreamEnd::Broken));
            }
        }
    }

    /// Breaks all streams of a node that crashes.
    pub(crate) fn break_streams(&mut self, place: Place) {
        let ends: Vec<End> = self.streams.links.keys().filter(|end| end.place == place).copied().collect();
        ends.into_iter().for_each(|end| self.close_stream(place, end.stream));
    }

    pub(crate) fn stream_happens(&mut self, place: Place, end: End, what: StreamHappening) {
        if let StreamHappening::Asked { by } = what {
            return self.stream_is_asked_for(place, by);
        }
        if self.nodes[place.0].life != end.life || !self.is_up(place) {
            return;
        }
        let stream = end.stream;
        match what {
            StreamHappening::Opened { other } => {
                let Some(link) = self.streams.links.get_mut(&end) else { return };
                link.other = Some(other);
                let waiting = std::mem::take(&mut link.waiting);
                waiting.into_iter().for_each(|bytes| self.send_bytes(end, bytes));
            }
            StreamHappening::Sending { bytes, left } => self.send_part(end, left, bytes),
            StreamHappening::Progress => {
                self.tell(place, |core, now| core.handle_stream_progress(now, stream));
            }
            StreamHappening::Frame(bytes) => self.frame_arrives(end, &bytes),
            StreamHappening::Again(Lost::Bytes(bytes)) => self.send_bytes(end, bytes),
            StreamHappening::Again(Lost::Wish(to)) if self.streams.links.contains_key(&end) => {
                let at = self.travel();
                self.wish(at, end, to);
            }
            StreamHappening::Written if self.streams.links.contains_key(&end) => {
                self.tell(place, |core, now| core.handle_stream_written(now, stream));
            }
            StreamHappening::Closed(how) if self.streams.links.remove(&end).is_some() => {
                self.tell(place, |core, now| core.handle_stream_closed(now, stream, how));
            }
            StreamHappening::Written | StreamHappening::Closed(_) => {}
            StreamHappening::Asked { .. } | StreamHappening::Again(_) => {}
        }
    }

    fn stream_is_asked_for(&mut self, place: Place, by: End) {
        let back = self.travel();
        if !self.is_up(place) {
            return self.happens(back, by, StreamHappening::Closed(StreamEnd::Refused));
        }
        match self.tell(place, Gossiper::handle_stream) {
            None => self.happens(back, by, StreamHappening::Closed(StreamEnd::Broken)),
            Some(stream) => {
                let here = self.end(place, stream);
                self.streams.links.insert(here, Link { other: Some(by), ..Link::default() });
                self.happens(back, by, StreamHappening::Opened { other: here });
            }
        }
    }

    fn frame_arrives(&mut self, end: End, bytes: &[u8]) {
        if !self.streams.links.contains_key(&end) {
            return;
        }
        let node = &self.nodes[end.place.0];
        let mut frames = Frames::new(node.config.longest_message());
        frames.push(&frame(bytes));
        let message = frames.next_message().ok().flatten().and_then(|bytes| node.seal.decode(&bytes).ok());
        let Some(message) = message else {
            self.close_stream(end.place, end.stream);
            return self.tell(end.place, |core, now| {
                core.handle_stream_closed(now, end.stream, StreamEnd::Broken);
            });
        };
        let peer = Peer::Stream { stream: end.stream, len: bytes.len() };
        self.hear(end.place, peer, message);
    }
}
