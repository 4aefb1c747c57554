//! The sending side of a simulated stream, which splits frames into segments, paces them, and retransmits the
//! lost ones. This is the kernel's work, so it continues while the sending process is paused.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::{Moment, StreamEnd};

use super::{Arrival, RETRANSMIT_DELAY, StreamEndpoint, StreamEvent};
use crate::event_queue::SimEvent;
use crate::network::{DatagramMetadata, SEGMENT_BYTES, STREAM_QUEUE_DELAY, StreamFault};
use crate::simulation::Simulation;

/// The shortest retransmission timeout, as in Linux.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of later segments that reveal a loss without a timeout (RFC 5681, section 3.2).
const FAST_RETRANSMIT_SEGMENTS: usize = 3;
/// A stream has one frame in flight for each multiple of these bytes that it has sent. A transfer of one to
/// eight megabytes then takes about as many round trips as under TCP's slow start (RFC 6928).
const BYTES_PER_FRAME_IN_FLIGHT: usize = 256 << 10;

/// The data that one end of a stream has yet to send.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    pub(super) frames: VecDeque<Vec<u8>>,
    /// The number of bytes of the first frame that have been sent.
    offset: usize,
    /// How often the next segment has been lost.
    losses: u32,
    frames_sent: u32,
    /// The bytes that have been sent since the stream opened or last lost a segment.
    bytes_without_loss: usize,
    /// When the most recently sent data arrives. Later data never arrives earlier.
    pub(super) last_arrival_at: Moment,
}

impl SendBuffer {
    fn pop_frame(&mut self) -> Vec<u8> {
        self.offset = 0;
        self.frames_sent += 1;
        self.frames.pop_front().unwrap_or_default()
    }

    fn frames_in_flight(&self) -> u32 {
        u32::try_from(self.bytes_without_loss / BYTES_PER_FRAME_IN_FLIGHT).unwrap_or(u32::MAX).max(1)
    }

    /// Records the loss of a segment, and returns the time until the sender retransmits it.
    fn on_loss(&mut self, round_trip: Duration, later_bytes: usize) -> Duration {
        self.losses += 1;
        self.bytes_without_loss = 0;
        if self.losses == 1 && later_bytes >= FAST_RETRANSMIT_SEGMENTS * SEGMENT_BYTES {
            return round_trip;
        }
        round_trip + (MIN_RETRANSMISSION_TIMEOUT * self.losses).min(RETRANSMIT_DELAY)
    }
}

impl Simulation {
    /// Sends the frames of `endpoint` until none is left, or until the stream has to wait for the network.
    pub(crate) fn transmit(&mut self, endpoint: StreamEndpoint) {
        let Some(state) = self.streams.by_endpoint.get_mut(&endpoint) else { return };
        let Some(peer) = state.peer else { return };
        let is_closing = state.is_closing;
        let mut buffer = std::mem::take(&mut state.send_buffer);
        if is_closing && !self.streams.is_open(peer) {
            buffer.frames.clear();
        }
        while !buffer.frames.is_empty() {
            if let Some(wait) = self.transmit_first_frame(endpoint, peer, &mut buffer) {
                self.schedule_event(self.now + wait, endpoint.node_index, SimEvent::SegmentDue(endpoint));
                break;
            }
        }
        self.streams.by_endpoint.entry(endpoint).or_default().send_buffer = buffer;
        if is_closing {
            self.close_endpoint(endpoint);
        }
    }

    /// Sends as much of the first frame as the link accepts now. Returns how long to wait before sending the
    /// rest, or `None` if the frame is finished.
    fn transmit_first_frame(
        &mut self,
        endpoint: StreamEndpoint,
        peer: StreamEndpoint,
        buffer: &mut SendBuffer,
    ) -> Option<Duration> {
        let from = endpoint.node_index;
        let to = peer.node_index;
        let latency = self.network.sample_latency(&mut self.rng, from, Some(to));
        let fault = self.network.stream_fault(from, to);
        if fault == StreamFault::Stalled {
            self.streams.has_silent_failures = true;
            buffer.pop_frame();
            return None;
        }
        if self.network.is_cut(from, to) {
            return Some(latency + RETRANSMIT_DELAY);
        }
        let frame_len = buffer.frames.front()?.len();
        let start = buffer.offset;
        let mut wait = None;
        while buffer.offset < frame_len && wait.is_none() {
            let len = SEGMENT_BYTES.min(frame_len - buffer.offset);
            let later_bytes = frame_len - buffer.offset - len;
            let segment = DatagramMetadata { sent_at: self.now(), from, to, len };
            if self.network.sample_segment_loss(&mut self.rng, segment) {
                wait = Some(buffer.on_loss(2 * latency, later_bytes));
                break;
            }
            let queue_delay = self.network.enqueue_segment(segment);
            buffer.losses = 0;
            buffer.offset += len;
            buffer.bytes_without_loss += len;
            buffer.last_arrival_at = buffer.last_arrival_at.max(self.now + queue_delay + latency);
            if later_bytes > 0 && !queue_delay.is_zero() {
                wait = Some(queue_delay.saturating_sub(STREAM_QUEUE_DELAY));
            }
        }
        let len = buffer.offset - start;
        self.traffic_counts.stream_bytes += len as u64;
        if wait.is_some() {
            if len > 0 {
                self.schedule_arrival(buffer.last_arrival_at, peer, Arrival::Data { len, frame: None });
            }
            return wait;
        }
        if let StreamFault::Slow(delay) = fault {
            buffer.last_arrival_at = buffer.last_arrival_at + delay;
        }
        let arrival_at = buffer.last_arrival_at;
        let frame = Some(buffer.pop_frame());
        if matches!(fault, StreamFault::Broken(max_frames) if buffer.frames_sent > max_frames) {
            self.schedule_arrival(arrival_at, peer, Arrival::End);
            self.schedule_stream_event(arrival_at, endpoint, StreamEvent::Closed(StreamEnd::Broken));
        } else {
            self.schedule_arrival(arrival_at, peer, Arrival::Data { len, frame });
            let overlap = latency - latency / buffer.frames_in_flight();
            let written_at = self.now + arrival_at.since(self.now).saturating_sub(overlap);
            self.schedule_stream_event(written_at, endpoint, StreamEvent::FrameWritten);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tidings_core::StreamId;

    use super::*;
    use crate::sim_streams::StreamState;
    use crate::{LinkFault, Links, NodeIndex, PerMille, Rule};

    const SECOND: Duration = Duration::from_secs(1);
    const FRAME_BYTES: usize = 1_000_000;

    /// Starts sending a frame from node 0 to a new node, and returns the sending and the receiving end. Neither
    /// node runs a core, so the data stays in the receiver's buffer.
    fn start_transfer(sim: &mut Simulation) -> (StreamEndpoint, StreamEndpoint) {
        let config = tidings_core::Config::new("test");
        if sim.nodes.is_empty() {
            sim.add_node("sender", config.clone(), &[]);
        }
        let to = sim.add_node("receiver", config, &[]);
        let [sender, receiver] =
            [NodeIndex(0), to].map(|node| sim.stream_endpoint(node, StreamId(to.0 as u64)));
        for (end, peer) in [(sender, receiver), (receiver, sender)] {
            sim.streams.by_endpoint.insert(end, StreamState { peer: Some(peer), ..StreamState::default() });
        }
        sim.write_frame(sender, vec![0; FRAME_BYTES]);
        (sender, receiver)
    }

    fn take_bytes(sim: &mut Simulation, receiver: StreamEndpoint) -> usize {
        let arrivals = sim.streams.by_endpoint.get_mut(&receiver).unwrap().arrivals.drain(..);
        arrivals.map(|arrival| if let Arrival::Data { len, .. } = arrival { len } else { 0 }).sum()
    }

    #[test]
    fn streams_share_a_bottleneck_fairly_until_one_is_closed() {
        let mut sim = Simulation::new(1);
        sim.network.limit_bandwidth(Links::All, NonZeroU32::new(20_000).unwrap());
        let (_, first) = start_transfer(&mut sim);
        let (second_sender, second) = start_transfer(&mut sim);
        sim.run(10 * SECOND);
        for receiver in [first, second] {
            assert!(take_bytes(&mut sim, receiver).abs_diff(100_000) < 5_000);
        }
        sim.close_endpoint(second);
        sim.close_endpoint(second_sender);
        sim.run(10 * SECOND);
        assert!(take_bytes(&mut sim, first).abs_diff(200_000) < 5_000);
    }

    #[test]
    fn loss_slows_a_stream_down_but_loses_no_data_even_after_the_sender_closes() {
        let mut sim = Simulation::new(1);
        sim.network.loss = PerMille(200);
        let (sender, receiver) = start_transfer(&mut sim);
        sim.close_endpoint(sender);
        sim.run(SECOND);
        let early_bytes = take_bytes(&mut sim, receiver);
        assert!((1..FRAME_BYTES / 2).contains(&early_bytes), "{early_bytes}");
        sim.run(60 * SECOND);
        assert_eq!(early_bytes + take_bytes(&mut sim, receiver), FRAME_BYTES);
        assert!(!sim.streams.by_endpoint.contains_key(&sender));
    }

    #[test]
    fn stream_stalls_while_its_path_drops_full_sized_packets() {
        let mut sim = Simulation::new(1);
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Largest(1_400) });
        let (_, receiver) = start_transfer(&mut sim);
        sim.run(60 * SECOND);
        assert_eq!(take_bytes(&mut sim, receiver), 0);
        sim.network.heal();
        sim.run(2 * SECOND);
        assert_eq!(take_bytes(&mut sim, receiver), FRAME_BYTES);
    }
}
