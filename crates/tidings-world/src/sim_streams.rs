//! Simulated streams, which stand in for the TCP connections that nodes use to transfer large state and
//! to watch each other for crashes.
//!
//! A stream is reliable and ordered. Its segments share the bandwidth and the losses of their link with
//! datagrams, and a [`StreamFault`] can refuse, stall, slow or break a stream.

mod transmission;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{Body, MessageParts};
use tidings_core::{FrameDecoder, Gossiper, Message, MessageSource, Moment, StreamEnd, StreamId, frame};

use crate::event_queue::SimEvent;
use crate::network::{DatagramMetadata, StreamFault};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;
use transmission::SendBuffer;

/// One end of a stream, identified by the node, that node's boot count and its local stream id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamEndpoint {
    node_index: NodeIndex,
    boot_count: u32,
    stream: StreamId,
}

/// The state of all open streams in a simulation.
#[derive(Debug, Default)]
pub(crate) struct StreamTable {
    /// The state of each open stream endpoint, including its peer and the frames that wait for the stream to
    /// open.
    by_endpoint: BTreeMap<StreamEndpoint, StreamState>,
    /// Whether a stream may have failed without being closed, because it stalled or its machine was lost.
    pub(crate) has_silent_failures: bool,
}

impl StreamTable {
    fn is_open(&self, endpoint: StreamEndpoint) -> bool {
        self.by_endpoint.get(&endpoint).is_some_and(|state| !state.is_closing)
    }
}

#[derive(Debug, Default)]
struct StreamState {
    peer: Option<StreamEndpoint>,
    is_initiator: bool,
    send_buffer: SendBuffer,
    /// Whether the node has closed this end, which remains only to send the rest of its data.
    is_closing: bool,
    /// What is on its way to this end. Events are reordered while a node is paused, so they do not carry the data.
    arrivals: VecDeque<Arrival>,
}

/// The result of one read from a stream.
#[derive(Debug)]
enum Arrival {
    /// `len` more bytes, with the frame that they complete, if any.
    Data {
        len: usize,
        frame: Option<Vec<u8>>,
    },
    End,
}

/// The delay before a lost connection request, or a segment that keeps getting lost, is sent again.
const RETRANSMIT_DELAY: Duration = Duration::from_secs(1);

/// A future event at one endpoint of a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamEvent {
    ConnectRequested {
        initiator: StreamEndpoint,
    },
    /// The retransmission timer for a lost connection request to this node has expired.
    RetryConnect(NodeIndex),
    Opened {
        peer: StreamEndpoint,
    },
    /// The next [`Arrival`] is due.
    Readable,
    FrameWritten,
    Closed(StreamEnd),
}

impl Simulation {
    fn stream_endpoint(&self, node_index: NodeIndex, stream: StreamId) -> StreamEndpoint {
        StreamEndpoint { node_index, boot_count: self.nodes[node_index.0].boot_count, stream }
    }

    fn schedule_stream_event(&mut self, due_at: Moment, endpoint: StreamEndpoint, event: StreamEvent) {
        self.schedule_event(due_at, endpoint.node_index, SimEvent::StreamEvent { endpoint, event });
    }

    fn schedule_arrival(&mut self, due_at: Moment, endpoint: StreamEndpoint, arrival: Arrival) {
        if let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) {
            state.arrivals.push_back(arrival);
            self.schedule_stream_event(due_at, endpoint, StreamEvent::Readable);
        }
    }

    fn sample_stream_arrival_time(&mut self, from: NodeIndex, to: Option<NodeIndex>) -> Moment {
        self.now + self.network.sample_latency(&mut self.rng, from, to)
    }

    /// Starts to open a stream from the node at `node_index` to the address `to`.
    pub(crate) fn open_stream(&mut self, node_index: NodeIndex, stream: StreamId, to: SocketAddr) {
        let initiator = self.stream_endpoint(node_index, stream);
        self.traffic_counts.streams += 1;
        self.streams
            .by_endpoint
            .insert(initiator, StreamState { is_initiator: true, ..StreamState::default() });
        let acceptor = self.node_at_address(to);
        let arrival_at = self.sample_stream_arrival_time(node_index, acceptor);
        let is_refused = |to: &NodeIndex| self.network.stream_fault(node_index, *to) == StreamFault::Refused;
        let Some(to) = acceptor.filter(|to| !is_refused(to)) else {
            self.schedule_stream_event(arrival_at, initiator, StreamEvent::Closed(StreamEnd::Refused));
            return;
        };
        self.request_connection(arrival_at, initiator, to);
    }

    /// Sends a connection request to node `to`, or schedules a retransmission if the request is lost or the
    /// machine is down.
    fn request_connection(&mut self, arrival_at: Moment, initiator: StreamEndpoint, to: NodeIndex) {
        let request = DatagramMetadata { sent_at: self.now(), from: initiator.node_index, to, len: 0 };
        if self.network.sample_segment_loss(&mut self.rng, request) || self.nodes[to.0].is_machine_down {
            let retry = StreamEvent::RetryConnect(to);
            self.schedule_stream_event(arrival_at + RETRANSMIT_DELAY, initiator, retry);
            return;
        }
        let queue_delay = self.network.enqueue_segment(request);
        self.schedule_event(
            arrival_at + queue_delay,
            to,
            SimEvent::StreamEvent { endpoint: initiator, event: StreamEvent::ConnectRequested { initiator } },
        );
    }

    pub(crate) fn send_frame(&mut self, node_index: NodeIndex, stream: StreamId, message: &Message) {
        let node = &self.nodes[node_index.0];
        let bytes = node.codec.encode(message);
        // The first twelve bytes hold the message's kind and checksum.
        let header = &bytes[..12];
        self.trace.record_in_hash_only(self.now, node_index, format_args!("{stream:?} {header:?}"));
        self.traffic_counts.record_stream_frame(message);
        if let Some(checker) = &mut self.checker {
            checker.on_stream_frame_sent(self.now, node_index, node, message, bytes.len());
        }
        let endpoint = self.stream_endpoint(node_index, stream);
        if self.streams.by_endpoint.get(&endpoint).is_some_and(|state| state.peer.is_none()) {
            self.traffic_counts.watches += u64::from(matches!(message.body(), Body::Watch));
        }
        self.write_frame(endpoint, bytes);
    }

    fn write_frame(&mut self, endpoint: StreamEndpoint, bytes: Vec<u8>) {
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        state.send_buffer.frames.push_back(bytes);
        // An earlier frame has already scheduled the next transmission.
        if state.send_buffer.frames.len() == 1 {
            self.transmit(endpoint);
        }
    }

    pub(crate) fn close_stream(&mut self, node_index: NodeIndex, stream: StreamId) {
        self.close_endpoint(self.stream_endpoint(node_index, stream));
    }

    /// Closes `endpoint` once it has sent all its frames.
    fn close_endpoint(&mut self, endpoint: StreamEndpoint) {
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        state.is_closing = true;
        if state.peer.is_none() || state.send_buffer.frames.is_empty() {
            self.abort_endpoint(endpoint);
        }
    }

    /// Closes `endpoint` at once, and discards what it has not sent.
    fn abort_endpoint(&mut self, endpoint: StreamEndpoint) {
        if let Some(state) = self.streams.by_endpoint.remove(&endpoint) {
            let arrival_at = self
                .sample_stream_arrival_time(endpoint.node_index, state.peer.map(|peer| peer.node_index))
                .max(state.send_buffer.last_arrival_at);
            if let Some(peer) = state.peer {
                self.schedule_arrival(arrival_at, peer, Arrival::End);
            }
        }
    }

    /// Breaks all streams of a node that crashes.
    pub(crate) fn break_streams(&mut self, node_index: NodeIndex) {
        for endpoint in self.open_endpoints(node_index) {
            self.abort_endpoint(endpoint);
        }
    }

    /// Discards a node's ends of its streams without telling the other ends.
    pub(crate) fn drop_streams_silently(&mut self, node_index: NodeIndex) {
        self.streams.by_endpoint.retain(|endpoint, _| endpoint.node_index != node_index);
    }

    /// Drops everything that is sent on a node's open streams from now on, as a NAT does that has forgotten
    /// them. Neither end notices, even if the other one closes.
    pub fn forget_connections(&mut self, node_index: NodeIndex) {
        self.streams.has_silent_failures = true;
        for endpoint in self.open_endpoints(node_index) {
            let peer = self.streams.by_endpoint.get_mut(&endpoint).and_then(|stream| stream.peer.take());
            if let Some(stream) = peer.and_then(|peer| self.streams.by_endpoint.get_mut(&peer)) {
                stream.peer = None;
            }
        }
    }

    /// Resets all open streams of a node at both ends, as a proxy or firewall may. The node keeps running.
    pub fn reset_connections(&mut self, node_index: NodeIndex) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("reset connections"));
        for endpoint in self.open_endpoints(node_index) {
            let Some(peer) = self.streams.by_endpoint[&endpoint].peer else { continue };
            for (end, other) in [(endpoint, peer), (peer, endpoint)] {
                let arrival_at = self.sample_stream_arrival_time(other.node_index, Some(end.node_index));
                self.schedule_stream_event(arrival_at, end, StreamEvent::Closed(StreamEnd::Broken));
            }
        }
    }

    fn open_endpoints(&self, node_index: NodeIndex) -> Vec<StreamEndpoint> {
        let endpoints = self.streams.by_endpoint.keys();
        endpoints.filter(|endpoint| endpoint.node_index == node_index).copied().collect()
    }

    pub(crate) fn on_stream_event(
        &mut self,
        node_index: NodeIndex,
        endpoint: StreamEndpoint,
        event: StreamEvent,
    ) {
        if let StreamEvent::ConnectRequested { initiator } = event {
            self.accept_stream(node_index, initiator);
            return;
        }
        if self.nodes[node_index.0].boot_count != endpoint.boot_count || !self.is_up(node_index) {
            return;
        }
        let stream = endpoint.stream;
        match event {
            StreamEvent::Opened { peer } => {
                if let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) {
                    state.peer = Some(peer);
                    self.transmit(endpoint);
                } else {
                    // The node closed the stream during the handshake, so its kernel resets the connection.
                    let arrival_at = self.sample_stream_arrival_time(node_index, Some(peer.node_index));
                    self.schedule_arrival(arrival_at, peer, Arrival::End);
                }
            }
            StreamEvent::Readable => self.read_stream(endpoint),
            StreamEvent::RetryConnect(to) if self.streams.by_endpoint.contains_key(&endpoint) => {
                let arrival_at = self.sample_stream_arrival_time(node_index, Some(to));
                self.request_connection(arrival_at, endpoint, to);
            }
            StreamEvent::FrameWritten if self.streams.is_open(endpoint) => {
                self.drive_core(node_index, |core, now| core.handle_stream_written(now, stream));
            }
            StreamEvent::Closed(reason) => self.on_stream_closed(endpoint, reason),
            StreamEvent::FrameWritten
            | StreamEvent::ConnectRequested { .. }
            | StreamEvent::RetryConnect(_) => {}
        }
    }

    fn on_stream_closed(&mut self, endpoint: StreamEndpoint, reason: StreamEnd) {
        if self.streams.by_endpoint.remove(&endpoint).is_some_and(|state| !state.is_closing) {
            self.drive_core(endpoint.node_index, |core, now| {
                core.handle_stream_closed(now, endpoint.stream, reason);
            });
        }
    }

    fn read_stream(&mut self, endpoint: StreamEndpoint) {
        let StreamEndpoint { node_index, stream, .. } = endpoint;
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        let Some(Arrival::Data { len, frame }) = state.arrivals.pop_front() else {
            self.on_stream_closed(endpoint, StreamEnd::Broken);
            return;
        };
        if state.is_closing {
            return;
        }
        if state.is_initiator {
            self.drive_core(node_index, |core, now| core.handle_stream_bytes(now, stream, len));
        }
        if let Some(bytes) = frame {
            self.receive_frame(endpoint, &bytes);
        }
    }

    fn accept_stream(&mut self, node_index: NodeIndex, initiator: StreamEndpoint) {
        let reply_at = self.sample_stream_arrival_time(node_index, Some(initiator.node_index));
        if self.nodes[node_index.0].is_machine_down {
            self.request_connection(reply_at, initiator, node_index);
            return;
        }
        if !self.is_up(node_index) {
            self.schedule_stream_event(reply_at, initiator, StreamEvent::Closed(StreamEnd::Refused));
            return;
        }
        match self.drive_core(node_index, Gossiper::handle_stream) {
            None => self.schedule_stream_event(reply_at, initiator, StreamEvent::Closed(StreamEnd::Broken)),
            Some(stream) => {
                let local_endpoint = self.stream_endpoint(node_index, stream);
                self.streams
                    .by_endpoint
                    .insert(local_endpoint, StreamState { peer: Some(initiator), ..StreamState::default() });
                let reply = DatagramMetadata {
                    sent_at: self.now(),
                    from: node_index,
                    to: initiator.node_index,
                    len: 0,
                };
                let opened_at = reply_at + self.network.enqueue_segment(reply);
                self.schedule_stream_event(
                    opened_at,
                    initiator,
                    StreamEvent::Opened { peer: local_endpoint },
                );
            }
        }
    }

    fn receive_frame(&mut self, endpoint: StreamEndpoint, bytes: &[u8]) {
        if !self.streams.is_open(endpoint) {
            return;
        }
        let node = &self.nodes[endpoint.node_index.0];
        let mut decoder = FrameDecoder::new(node.config.max_stream_message_len());
        decoder.push(&frame(bytes));
        let decode = |bytes: Vec<u8>| node.codec.decode(&bytes, node.config.max_stream_message_len()).ok();
        let Some(message) = decoder.next_message().ok().flatten().and_then(decode) else {
            self.close_stream(endpoint.node_index, endpoint.stream);
            self.drive_core(endpoint.node_index, |core, now| {
                core.handle_stream_closed(now, endpoint.stream, StreamEnd::Broken);
            });
            return;
        };
        let source = MessageSource::Stream { stream: endpoint.stream, len: bytes.len() };
        self.deliver_message(endpoint.node_index, source, message);
    }
}
