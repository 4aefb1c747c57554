//! The simulated network for chitchat nodes: a wrapper around chitchat's `ChannelTransport` that adds
//! latency, loss and stalls, and counts traffic.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{ChannelTransport, RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use tidings_core::Rng;
use tokio::time::{Instant, sleep_until};

/// The fault settings and the traffic counters that all sockets of a network share.
#[derive(Debug)]
pub(crate) struct NetworkState {
    /// The number of messages out of a thousand that are lost.
    pub(crate) loss_per_mille: u16,
    /// The minimum and maximum one-way latency of a message, in microseconds.
    pub(crate) latency_range_micros: (u32, u32),
    /// The number of messages sent so far.
    pub(crate) sent_message_count: u64,
    /// The total bytes of the messages sent so far.
    pub(crate) sent_bytes: u64,
    /// The payload of one update that is searched for in every message, to count how often the update is
    /// sent. `None` turns the counting off.
    pub(crate) tracked_payload: Option<String>,
    /// The number of times that a tracked payload was included in a message.
    pub(crate) update_copies_sent: u64,
    /// The address of each paused node, with the time at which it resumes.
    pub(crate) stalled_nodes: Vec<(SocketAddr, Instant)>,
    rng: Rng,
}

impl NetworkState {
    /// Creates the state of a network without loss or latency.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            loss_per_mille: 0,
            latency_range_micros: (0, 0),
            sent_message_count: 0,
            sent_bytes: 0,
            tracked_payload: None,
            update_copies_sent: 0,
            stalled_nodes: Vec::new(),
            rng: Rng::new(seed),
        }
    }

    /// Draws the delivery time for a message that was just sent. Returns `None` if the message is lost.
    fn random_delivery_time(&mut self) -> Option<Instant> {
        if self.loss_per_mille > 0 && self.rng.random_ratio(self.loss_per_mille.into(), 1_000) {
            return None;
        }
        let (min_latency, max_latency) = self.latency_range_micros;
        let jitter = self.rng.random_below((max_latency - min_latency) as usize + 1) as u64;
        Some(Instant::now() + Duration::from_micros(u64::from(min_latency) + jitter))
    }

    fn stalled_until(&self, address: SocketAddr) -> Option<Instant> {
        let resume_at = self
            .stalled_nodes
            .iter()
            .filter(|(stalled_address, _)| *stalled_address == address)
            .map(|&(_, resume_at)| resume_at)
            .max();
        resume_at.filter(|&resume_at| resume_at > Instant::now())
    }

    fn record_send(&mut self, bytes: usize, copies: usize) {
        self.sent_message_count += 1;
        self.sent_bytes += bytes as u64;
        self.update_copies_sent += copies as u64;
    }

    /// Counts how often `tracked_payload`, the value of the update being measured, occurs in a message. It
    /// searches the `Debug` output, because chitchat exposes a message's contents in no other way.
    fn count_update_copies(&self, envelope: &ChitchatEnvelope) -> usize {
        match (&self.tracked_payload, &envelope.message) {
            (
                Some(tracked_payload),
                message @ (ChitchatMessage::SynAck { .. } | ChitchatMessage::Ack { .. }),
            ) => format!("{message:?}").matches(tracked_payload.as_str()).count(),
            (_, ChitchatMessage::Syn { .. } | ChitchatMessage::BadCluster) => 0,
            (None, ChitchatMessage::SynAck { .. } | ChitchatMessage::Ack { .. }) => 0,
        }
    }
}

/// The chitchat transport that all nodes of one cluster share.
#[derive(Clone)]
pub(crate) struct ChitchatNetwork {
    channel: ChannelTransport,
    /// The fault settings and the traffic counters of the network.
    pub(crate) state: Arc<Mutex<NetworkState>>,
}

impl ChitchatNetwork {
    /// Creates a network whose datagrams carry at most `mtu` bytes.
    pub(crate) fn new(mtu: usize, state: NetworkState) -> Self {
        Self { channel: ChannelTransport::with_mtu(mtu), state: Arc::new(Mutex::new(state)) }
    }

    /// Locks the network's fault settings and traffic counters.
    pub(crate) fn state(&self) -> std::sync::MutexGuard<'_, NetworkState> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

#[async_trait]
impl Transport for ChitchatNetwork {
    async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.channel.open(address).await?;
        Ok(Box::new(DelayingSocket {
            network: self.clone(),
            address,
            socket,
            delayed_messages: BinaryHeap::new(),
            last_sequence: 0,
        }))
    }
}

struct DelayingSocket {
    network: ChitchatNetwork,
    address: SocketAddr,
    socket: Box<dyn Socket>,
    /// The messages to this node that are held back to simulate latency. The one that is due first is on top.
    delayed_messages: BinaryHeap<Reverse<DelayedMessage>>,
    last_sequence: u64,
}

struct DelayedMessage {
    due_at: Instant,
    sequence: u64,
    received: RecvOutcome,
}

impl DelayingSocket {
    /// Waits until this node's stall is over, because a stalled node neither sends nor receives.
    async fn wait_while_stalled(&self) {
        let resume_at = self.network.state().stalled_until(self.address);
        if let Some(resume_at) = resume_at {
            sleep_until(resume_at).await;
        }
    }

    fn delay_or_drop(&mut self, received: RecvOutcome) {
        let Some(due_at) = self.network.state().random_delivery_time() else { return };
        self.last_sequence += 1;
        self.delayed_messages.push(Reverse(DelayedMessage {
            due_at,
            sequence: self.last_sequence,
            received,
        }));
    }

    fn pop_due_message(&mut self) -> Option<RecvOutcome> {
        let Reverse(earliest) = self.delayed_messages.peek()?;
        if earliest.due_at > Instant::now() {
            return None;
        }
        self.delayed_messages.pop().map(|Reverse(earliest)| earliest.received)
    }
}

#[async_trait]
impl Socket for DelayingSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.address)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        self.wait_while_stalled().await;
        let copies = self.network.state().count_update_copies(&envelope);
        let outcome = self.socket.send(to, envelope).await?;
        self.network.state().record_send(outcome.num_bytes_sent, copies);
        Ok(outcome)
    }

    /// Waits for the next message whose latency has passed. This is cancel safe, because delayed messages are
    /// kept in the socket.
    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            self.wait_while_stalled().await;
            if let Some(received) = self.pop_due_message() {
                return Ok(received);
            }
            let next_due_at = self.delayed_messages.peek().map(|Reverse(earliest)| earliest.due_at);
            let arrived = match next_due_at {
                None => Some(self.socket.recv().await?),
                Some(due_at) => tokio::select! {
                    arrived = self.socket.recv() => Some(arrived?),
                    () = sleep_until(due_at) => None,
                },
            };
            if let Some(arrived) = arrived {
                self.delay_or_drop(arrived);
            }
        }
    }
}

impl PartialEq for DelayedMessage {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for DelayedMessage {}

impl PartialOrd for DelayedMessage {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DelayedMessage {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due_at, self.sequence).cmp(&(other.due_at, other.sequence))
    }
}
