//! Streams between simulated nodes. They are ordered and never lose anything, apart from the faults of the network.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::{FrameDecoder, frame};
use tidings_core::{Gossiper, Message, MessageSource, Moment, StreamEnd, StreamId};

use crate::network::StreamFault;
use crate::node::NodeIndex;
use crate::queue::SimEvent;
use crate::simulation::Simulation;

/// One end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamEndpoint {
    node_index: NodeIndex,
    boot_count: u32,
    stream: StreamId,
}

/// All streams.
#[derive(Debug, Default)]
pub(crate) struct StreamTable {
    /// For each end of a stream, the other end, and the messages that wait until the stream is open.
    by_endpoint: BTreeMap<StreamEndpoint, StreamState>,
}

#[derive(Debug, Default)]
struct StreamState {
    peer: Option<StreamEndpoint>,
    pending_frames: Vec<Vec<u8>>,
    /// When the last message arrives. No message overtakes another one.
    last_arrival_at: Moment,
    frames_sent: u32,
}

/// What was lost on a cut link: a request for a stream to a node, or bytes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Retransmission {
    Connect(NodeIndex),
    Frame(Vec<u8>),
}

/// After how long something lost is sent again.
const RETRANSMIT_DELAY: Duration = Duration::from_secs(1);

/// Something that happens to an end of a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamEvent {
    ConnectRequested {
        initiator: StreamEndpoint,
    },
    /// What was lost is sent again.
    Retransmit(Retransmission),
    Opened {
        peer: StreamEndpoint,
    },
    /// A message that takes several seconds on a slow link, and how many of its bytes are still to be sent.
    Sending {
        bytes: Vec<u8>,
        remaining_bytes: usize,
    },
    /// A part of a message arrives.
    Progress,
    Frame(Vec<u8>),
    Written,
    Closed(StreamEnd),
}

impl Simulation {
    fn stream_endpoint(&self, place: NodeIndex, stream: StreamId) -> StreamEndpoint {
        StreamEndpoint { node_index: place, boot_count: self.nodes[place.0].boot_count, stream }
    }

    fn schedule_stream_event(&mut self, at: Moment, end: StreamEndpoint, what: StreamEvent) {
        self.schedule_event(at, end.node_index, SimEvent::StreamEvent { endpoint: end, event: what });
    }

    fn sample_stream_arrival_time(&mut self) -> Moment {
        self.now + self.network.sample_latency(&mut self.rng)
    }

    /// `place` opens a stream to the node at `to`.
    pub(crate) fn open_stream(&mut self, place: NodeIndex, stream: StreamId, to: SocketAddr) {
        let by = self.stream_endpoint(place, stream);
        self.counts.streams += 1;
        self.streams.by_endpoint.insert(by, StreamState::default());
        let at = self.sample_stream_arrival_time();
        let known = self.node_at_address(to);
        let refused = |to: &NodeIndex| self.network.stream_fault(place, *to) == StreamFault::Refused;
        let Some(to) = known.filter(|to| !refused(to)) else {
            return self.schedule_stream_event(at, by, StreamEvent::Closed(StreamEnd::Refused));
        };
        self.request_connection(at, by, to);
    }

    /// Asks `to` for a stream, again and again while the link is cut.
    fn request_connection(&mut self, at: Moment, by: StreamEndpoint, to: NodeIndex) {
        if self.network.is_cut(by.node_index, to) {
            return self.schedule_stream_event(
                at + RETRANSMIT_DELAY,
                by,
                StreamEvent::Retransmit(Retransmission::Connect(to)),
            );
        }
        self.schedule_event(
            at,
            to,
            SimEvent::StreamEvent { endpoint: by, event: StreamEvent::ConnectRequested { initiator: by } },
        );
    }

    pub(crate) fn send_frame(&mut self, place: NodeIndex, stream: StreamId, message: &Message) {
        let node = &self.nodes[place.0];
        let bytes = node.seal.encode(message);
        self.counts.record_frame(message, bytes.len());
        if let Some(checker) = &mut self.checker {
            checker.on_frame_sent(self.now, place, node, message, bytes.len());
        }
        let end = self.stream_endpoint(place, stream);
        let Some(link) = self.streams.by_endpoint.get_mut(&end) else { return };
        match link.peer {
            None => link.pending_frames.push(bytes),
            Some(_) => self.send_frame_throttled(end, bytes.len(), bytes),
        }
    }

    /// Sends one second's worth of the last `left` bytes of a message, or delivers the message if less is left.
    fn send_frame_throttled(&mut self, end: StreamEndpoint, left: usize, bytes: Vec<u8>) {
        let Some(other) = self.streams.by_endpoint.get(&end).and_then(|link| link.peer) else { return };
        let per_second = self.network.bandwidth.map_or(usize::MAX, |bandwidth| bandwidth.get() as usize);
        if left <= per_second {
            return self.transmit_frame(end, bytes);
        }
        let at = self.now + Duration::from_secs(1);
        if self.network.stream_fault(end.node_index, other.node_index) != StreamFault::Stalled
            && !self.network.is_cut(end.node_index, other.node_index)
        {
            self.schedule_stream_event(at, other, StreamEvent::Progress);
        }
        self.schedule_stream_event(
            at,
            end,
            StreamEvent::Sending { bytes, remaining_bytes: left - per_second },
        );
    }

    fn transmit_frame(&mut self, end: StreamEndpoint, bytes: Vec<u8>) {
        let arrival = self.sample_stream_arrival_time();
        let Some(link) = self.streams.by_endpoint.get_mut(&end) else { return };
        let Some(other) = link.peer else { return };
        let fault = self.network.stream_fault(end.node_index, other.node_index);
        link.frames_sent += 1;
        let slow = if let StreamFault::Slow(span) = fault { span } else { Duration::ZERO };
        link.last_arrival_at = link.last_arrival_at.max(arrival) + slow;
        let last = link.last_arrival_at;
        let frames = link.frames_sent;
        if fault == StreamFault::Stalled {
            return;
        }
        if self.network.is_cut(end.node_index, other.node_index) {
            return self.schedule_stream_event(
                last + RETRANSMIT_DELAY,
                end,
                StreamEvent::Retransmit(Retransmission::Frame(bytes)),
            );
        }
        if matches!(fault, StreamFault::Broken(most) if frames > most) {
            self.schedule_stream_event(last, other, StreamEvent::Closed(StreamEnd::Broken));
            return self.schedule_stream_event(last, end, StreamEvent::Closed(StreamEnd::Broken));
        }
        self.schedule_stream_event(last, other, StreamEvent::Frame(bytes));
        self.schedule_stream_event(last, end, StreamEvent::Written);
    }

    pub(crate) fn close_stream(&mut self, place: NodeIndex, stream: StreamId) {
        let end = self.stream_endpoint(place, stream);
        if let Some(link) = self.streams.by_endpoint.remove(&end) {
            let at = self.sample_stream_arrival_time().max(link.last_arrival_at);
            if let Some(other) = link.peer {
                self.schedule_stream_event(at, other, StreamEvent::Closed(StreamEnd::Broken));
            }
        }
    }

    /// Breaks all streams of a node that crashes.
    pub(crate) fn break_streams(&mut self, place: NodeIndex) {
        let ends: Vec<StreamEndpoint> =
            self.streams.by_endpoint.keys().filter(|end| end.node_index == place).copied().collect();
        ends.into_iter().for_each(|end| self.close_stream(place, end.stream));
    }

    pub(crate) fn on_stream_event(&mut self, place: NodeIndex, end: StreamEndpoint, what: StreamEvent) {
        if let StreamEvent::ConnectRequested { initiator: by } = what {
            return self.accept_stream(place, by);
        }
        if self.nodes[place.0].boot_count != end.boot_count || !self.is_up(place) {
            return;
        }
        let stream = end.stream;
        match what {
            StreamEvent::Opened { peer: other } => {
                let Some(link) = self.streams.by_endpoint.get_mut(&end) else { return };
                link.peer = Some(other);
                let waiting = std::mem::take(&mut link.pending_frames);
                waiting.into_iter().for_each(|bytes| self.transmit_frame(end, bytes));
            }
            StreamEvent::Sending { bytes, remaining_bytes: left } => {
                self.send_frame_throttled(end, left, bytes);
            }
            StreamEvent::Progress => {
                self.drive_core(place, |core, now| core.handle_stream_progress(now, stream));
            }
            StreamEvent::Frame(bytes) => self.receive_frame(end, &bytes),
            StreamEvent::Retransmit(Retransmission::Frame(bytes)) => self.transmit_frame(end, bytes),
            StreamEvent::Retransmit(Retransmission::Connect(to))
                if self.streams.by_endpoint.contains_key(&end) =>
            {
                let at = self.sample_stream_arrival_time();
                self.request_connection(at, end, to);
            }
            StreamEvent::Written if self.streams.by_endpoint.contains_key(&end) => {
                self.drive_core(place, |core, now| core.handle_stream_written(now, stream));
            }
            StreamEvent::Closed(how) if self.streams.by_endpoint.remove(&end).is_some() => {
                self.drive_core(place, |core, now| core.handle_stream_closed(now, stream, how));
            }
            StreamEvent::Written | StreamEvent::Closed(_) => {}
            StreamEvent::ConnectRequested { .. } | StreamEvent::Retransmit(_) => {}
        }
    }

    fn accept_stream(&mut self, place: NodeIndex, by: StreamEndpoint) {
        let back = self.sample_stream_arrival_time();
        if !self.is_up(place) {
            return self.schedule_stream_event(back, by, StreamEvent::Closed(StreamEnd::Refused));
        }
        match self.drive_core(place, Gossiper::handle_stream) {
            None => self.schedule_stream_event(back, by, StreamEvent::Closed(StreamEnd::Broken)),
            Some(stream) => {
                let here = self.stream_endpoint(place, stream);
                self.streams
                    .by_endpoint
                    .insert(here, StreamState { peer: Some(by), ..StreamState::default() });
                self.schedule_stream_event(back, by, StreamEvent::Opened { peer: here });
            }
        }
    }

    fn receive_frame(&mut self, end: StreamEndpoint, bytes: &[u8]) {
        if !self.streams.by_endpoint.contains_key(&end) {
            return;
        }
        let node = &self.nodes[end.node_index.0];
        let mut frames = FrameDecoder::new(node.config.max_stream_message_len());
        frames.push(&frame(bytes));
        let message = frames.next_message().ok().flatten().and_then(|bytes| node.seal.decode(&bytes).ok());
        let Some(message) = message else {
            self.close_stream(end.node_index, end.stream);
            return self.drive_core(end.node_index, |core, now| {
                core.handle_stream_closed(now, end.stream, StreamEnd::Broken);
            });
        };
        let peer = MessageSource::Stream { stream: end.stream, len: bytes.len() };
        self.deliver_message(end.node_index, peer, message);
    }
}
