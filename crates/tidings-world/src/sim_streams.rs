//! Simulated streams, which stand in for the TCP connections that nodes use to transfer large state and
//! to watch each other for crashes.
//!
//! A stream is reliable and ordered. Data on a cut link is retransmitted until the link heals, and a
//! [`StreamFault`] can refuse, stall, slow or break a stream.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::{FrameDecoder, frame};
use tidings_core::{Body, Gossiper, Message, MessageSource, Moment, StreamEnd, StreamId};

use crate::event_queue::SimEvent;
use crate::network::StreamFault;
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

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

#[derive(Debug, Default)]
struct StreamState {
    peer: Option<StreamEndpoint>,
    pending_frames: Vec<Vec<u8>>,
    /// When the most recently sent frame arrives. Later frames never arrive earlier, which keeps the stream
    /// ordered.
    last_arrival_at: Moment,
    frames_sent: u32,
}

/// A connection request or frame that was lost on a cut link and must be sent again.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Retransmission {
    Connect(NodeIndex),
    Frame(Vec<u8>),
}

/// The delay before a connection request or frame that was lost on a cut link is sent again.
const RETRANSMIT_DELAY: Duration = Duration::from_secs(1);

/// A future event at one endpoint of a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamEvent {
    ConnectRequested {
        initiator: StreamEndpoint,
    },
    /// The retransmission timer for a lost connection request or frame has expired.
    Retransmit(Retransmission),
    Opened {
        peer: StreamEndpoint,
    },
    /// The sender continues with a frame that takes several seconds on a slow link. This event occurs once
    /// per second until the frame is sent.
    ContinueThrottledSend {
        bytes: Vec<u8>,
        remaining_bytes: usize,
    },
    /// Part of a frame has arrived, but the frame is not complete yet.
    PartialFrameReceived,
    FrameReceived(Vec<u8>),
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

    fn sample_stream_arrival_time(&mut self) -> Moment {
        self.now + self.network.sample_latency(&mut self.rng)
    }

    /// Starts to open a stream from the node at `node_index` to the address `to`.
    pub(crate) fn open_stream(&mut self, node_index: NodeIndex, stream: StreamId, to: SocketAddr) {
        let initiator = self.stream_endpoint(node_index, stream);
        self.traffic_counts.streams += 1;
        self.streams.by_endpoint.insert(initiator, StreamState::default());
        let arrival_at = self.sample_stream_arrival_time();
        let acceptor = self.node_at_address(to);
        let is_refused = |to: &NodeIndex| self.network.stream_fault(node_index, *to) == StreamFault::Refused;
        let Some(to) = acceptor.filter(|to| !is_refused(to)) else {
            self.schedule_stream_event(arrival_at, initiator, StreamEvent::Closed(StreamEnd::Refused));
            return;
        };
        self.request_connection(arrival_at, initiator, to);
    }

    /// Sends a connection request to node `to`, or schedules a retransmission if the link is cut or the
    /// machine is down.
    fn request_connection(&mut self, arrival_at: Moment, initiator: StreamEndpoint, to: NodeIndex) {
        if self.network.is_cut(initiator.node_index, to) || self.nodes[to.0].is_machine_down {
            let retry = StreamEvent::Retransmit(Retransmission::Connect(to));
            self.schedule_stream_event(arrival_at + RETRANSMIT_DELAY, initiator, retry);
            return;
        }
        self.schedule_event(
            arrival_at,
            to,
            SimEvent::StreamEvent { endpoint: initiator, event: StreamEvent::ConnectRequested { initiator } },
        );
    }

    pub(crate) fn send_frame(&mut self, node_index: NodeIndex, stream: StreamId, message: &Message) {
        let node = &self.nodes[node_index.0];
        let bytes = node.codec.encode(message);
        self.traffic_counts.record_stream_frame(message, bytes.len());
        if let Some(checker) = &mut self.checker {
            checker.on_stream_frame_sent(self.now, node_index, node, message, bytes.len());
        }
        let endpoint = self.stream_endpoint(node_index, stream);
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        match state.peer {
            None => {
                self.traffic_counts.watches += u64::from(matches!(message.body, Body::Watch));
                state.pending_frames.push(bytes);
            }
            Some(_) => self.send_frame_throttled(endpoint, bytes.len(), bytes),
        }
    }

    /// Sends a frame at the link's bandwidth. If `remaining_bytes` need more than a second, schedules the
    /// rest for one second later. Otherwise, the frame is complete and is transmitted.
    fn send_frame_throttled(&mut self, endpoint: StreamEndpoint, remaining_bytes: usize, bytes: Vec<u8>) {
        let Some(peer) = self.streams.by_endpoint.get(&endpoint).and_then(|state| state.peer) else { return };
        let bytes_per_second =
            self.network.bandwidth.map_or(usize::MAX, |bandwidth| bandwidth.get() as usize);
        if remaining_bytes <= bytes_per_second {
            self.transmit_frame(endpoint, bytes);
            return;
        }
        let next_chunk_at = self.now + Duration::from_secs(1);
        if self.network.stream_fault(endpoint.node_index, peer.node_index) != StreamFault::Stalled
            && !self.network.is_cut(endpoint.node_index, peer.node_index)
        {
            self.schedule_stream_event(next_chunk_at, peer, StreamEvent::PartialFrameReceived);
        }
        self.schedule_stream_event(
            next_chunk_at,
            endpoint,
            StreamEvent::ContinueThrottledSend { bytes, remaining_bytes: remaining_bytes - bytes_per_second },
        );
    }

    fn transmit_frame(&mut self, endpoint: StreamEndpoint, bytes: Vec<u8>) {
        let earliest_arrival_at = self.sample_stream_arrival_time();
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        let Some(peer) = state.peer else { return };
        let fault = self.network.stream_fault(endpoint.node_index, peer.node_index);
        state.frames_sent += 1;
        let extra_delay = if let StreamFault::Slow(delay) = fault { delay } else { Duration::ZERO };
        state.last_arrival_at = state.last_arrival_at.max(earliest_arrival_at) + extra_delay;
        let arrival_at = state.last_arrival_at;
        let frames_sent = state.frames_sent;
        if fault == StreamFault::Stalled {
            self.streams.has_silent_failures = true;
            return;
        }
        if self.network.is_cut(endpoint.node_index, peer.node_index) {
            let retry = StreamEvent::Retransmit(Retransmission::Frame(bytes));
            self.schedule_stream_event(arrival_at + RETRANSMIT_DELAY, endpoint, retry);
            return;
        }
        if matches!(fault, StreamFault::Broken(max_frames) if frames_sent > max_frames) {
            self.schedule_stream_event(arrival_at, peer, StreamEvent::Closed(StreamEnd::Broken));
            self.schedule_stream_event(arrival_at, endpoint, StreamEvent::Closed(StreamEnd::Broken));
            return;
        }
        self.schedule_stream_event(arrival_at, peer, StreamEvent::FrameReceived(bytes));
        self.schedule_stream_event(arrival_at, endpoint, StreamEvent::FrameWritten);
    }

    pub(crate) fn close_stream(&mut self, node_index: NodeIndex, stream: StreamId) {
        let endpoint = self.stream_endpoint(node_index, stream);
        if let Some(state) = self.streams.by_endpoint.remove(&endpoint) {
            let arrival_at = self.sample_stream_arrival_time().max(state.last_arrival_at);
            if let Some(peer) = state.peer {
                self.schedule_stream_event(arrival_at, peer, StreamEvent::Closed(StreamEnd::Broken));
            }
        }
    }

    /// Breaks all streams of a node that crashes.
    pub(crate) fn break_streams(&mut self, node_index: NodeIndex) {
        for endpoint in self.open_endpoints(node_index) {
            self.close_stream(node_index, endpoint.stream);
        }
    }

    /// Discards a node's ends of its streams without telling the other ends.
    pub(crate) fn drop_streams_silently(&mut self, node_index: NodeIndex) {
        self.streams.by_endpoint.retain(|endpoint, _| endpoint.node_index != node_index);
    }

    /// Resets all open streams of a node at both ends, as a proxy or firewall may. The node keeps running.
    pub fn reset_connections(&mut self, node_index: NodeIndex) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("reset connections"));
        for endpoint in self.open_endpoints(node_index) {
            let Some(peer) = self.streams.by_endpoint[&endpoint].peer else { continue };
            for end in [endpoint, peer] {
                let arrival_at = self.sample_stream_arrival_time();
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
                let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
                state.peer = Some(peer);
                let pending_frames = std::mem::take(&mut state.pending_frames);
                for bytes in pending_frames {
                    self.transmit_frame(endpoint, bytes);
                }
            }
            StreamEvent::ContinueThrottledSend { bytes, remaining_bytes } => {
                self.send_frame_throttled(endpoint, remaining_bytes, bytes);
            }
            StreamEvent::PartialFrameReceived => {
                self.drive_core(node_index, |core, now| core.handle_stream_progress(now, stream));
            }
            StreamEvent::FrameReceived(bytes) => self.receive_frame(endpoint, &bytes),
            StreamEvent::Retransmit(Retransmission::Frame(bytes)) => self.transmit_frame(endpoint, bytes),
            StreamEvent::Retransmit(Retransmission::Connect(to))
                if self.streams.by_endpoint.contains_key(&endpoint) =>
            {
                let arrival_at = self.sample_stream_arrival_time();
                self.request_connection(arrival_at, endpoint, to);
            }
            StreamEvent::FrameWritten if self.streams.by_endpoint.contains_key(&endpoint) => {
                self.drive_core(node_index, |core, now| core.handle_stream_written(now, stream));
            }
            StreamEvent::Closed(reason) if self.streams.by_endpoint.remove(&endpoint).is_some() => {
                self.drive_core(node_index, |core, now| core.handle_stream_closed(now, stream, reason));
            }
            StreamEvent::FrameWritten | StreamEvent::Closed(_) => {}
            StreamEvent::ConnectRequested { .. } | StreamEvent::Retransmit(_) => {}
        }
    }

    fn accept_stream(&mut self, node_index: NodeIndex, initiator: StreamEndpoint) {
        let reply_at = self.sample_stream_arrival_time();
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
                self.schedule_stream_event(reply_at, initiator, StreamEvent::Opened { peer: local_endpoint });
            }
        }
    }

    fn receive_frame(&mut self, endpoint: StreamEndpoint, bytes: &[u8]) {
        if !self.streams.by_endpoint.contains_key(&endpoint) {
            return;
        }
        let node = &self.nodes[endpoint.node_index.0];
        let mut decoder = FrameDecoder::new(node.config.max_stream_message_len());
        decoder.push(&frame(bytes));
        let message = decoder.next_message().ok().flatten().and_then(|bytes| node.codec.decode(&bytes).ok());
        let Some(message) = message else {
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
