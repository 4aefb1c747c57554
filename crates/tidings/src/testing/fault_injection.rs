//! Network fault injection, for tests and demonstrations: packet loss, delay and partitions.
//!
//! [`NetworkFaults`] is the user's description of the faults. The driver passes each outgoing datagram
//! through a [`FaultInjector`], so the faults work on any transport, and affect only the sending direction.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::ConfigError;
use tokio::time::Instant;

use crate::testing::simulated_packet_loss::PacketLossSimulator;

/// The faults to apply to a node's outgoing traffic, for tests and demonstrations. Pass them to
/// [`Node::inject_faults`](crate::Node::inject_faults). The default has no faults.
#[derive(Debug, Clone, Default)]
pub struct NetworkFaults {
    loss: f64,
    delay: Duration,
    blocked_addresses: Arc<BTreeSet<SocketAddr>>,
}

impl NetworkFaults {
    /// Drops this fraction of all datagrams, from 0 to 0.9, like
    /// [`Builder::packet_loss`](crate::Builder::packet_loss).
    #[must_use]
    pub fn loss(self, loss_rate: f64) -> Self {
        Self { loss: loss_rate, ..self }
    }

    /// Delays every datagram by `delay`, which can be at most ten seconds. Streams are not delayed.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Blocks all traffic to these addresses. Streams that are already open are not interrupted.
    ///
    /// This blocks one direction only. For a partition, give the nodes on each side the addresses of the
    /// other side.
    #[must_use]
    pub fn cut(self, addresses: impl Into<Arc<BTreeSet<SocketAddr>>>) -> Self {
        Self { blocked_addresses: addresses.into(), ..self }
    }

    /// Blocks traffic like [`cut`](Self::cut), but takes any iterator of addresses. On an in-memory network,
    /// [`Network::cut`](crate::testing::Network::cut) is simpler: it takes node names, and blocks both
    /// directions.
    #[must_use]
    pub fn cut_off(self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.cut(addresses.into_iter().collect::<BTreeSet<_>>())
    }
}

/// Applies [`NetworkFaults`] to a node's outgoing datagrams, and holds those that are delayed.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    loss: PacketLossSimulator,
    delay: Duration,
    blocked_addresses: Arc<BTreeSet<SocketAddr>>,
    /// The due time, destination and bytes of each delayed datagram, earliest first.
    delayed_datagrams: VecDeque<(Instant, SocketAddr, Vec<u8>)>,
}

/// What the fault injector decided to do with an outgoing datagram.
pub(crate) enum FaultAction {
    Deliver(Vec<u8>),
    Discard,
    Delay,
}

/// The maximum delay that can be injected into outgoing datagrams. It bounds how many datagrams a node has to
/// hold.
const MAX_INJECTED_DELAY: Duration = Duration::from_secs(10);

impl FaultInjector {
    /// Creates an injector for `faults`. `rng_seed` determines which datagrams are dropped.
    ///
    /// # Errors
    /// The loss rate or the delay is out of range.
    pub(crate) fn new(faults: &NetworkFaults, rng_seed: u64) -> Result<Self, ConfigError> {
        let &NetworkFaults { loss, delay, ref blocked_addresses } = faults;
        if delay > MAX_INJECTED_DELAY {
            return Err(ConfigError::Range {
                what: "the simulated datagram delay",
                given: format!("{delay:?}"),
                least: "0".to_owned(),
                most: format!("{MAX_INJECTED_DELAY:?}"),
            });
        }
        Ok(Self {
            loss: PacketLossSimulator::new(loss, rng_seed)?,
            delay,
            blocked_addresses: Arc::clone(blocked_addresses),
            delayed_datagrams: VecDeque::new(),
        })
    }

    /// Creates an injector that only drops datagrams, or returns `None` if `loss_rate` is zero.
    ///
    /// # Errors
    /// The loss rate is out of range.
    pub(crate) fn from_loss_rate(loss_rate: f64, rng_seed: u64) -> Result<Option<Self>, ConfigError> {
        let injector = Self::new(&NetworkFaults::default().loss(loss_rate), rng_seed)?;
        Ok((loss_rate > 0.0).then_some(injector))
    }

    /// Decides whether to deliver, discard or delay a datagram to `to`. A delayed one is queued for
    /// [`poll_delayed_datagram`](Self::poll_delayed_datagram).
    pub(crate) fn apply_faults(&mut self, to: SocketAddr, bytes: Vec<u8>) -> FaultAction {
        if self.is_blocked(to) || self.loss.should_drop() {
            return FaultAction::Discard;
        }
        if self.delay.is_zero() {
            return FaultAction::Deliver(bytes);
        }
        self.delayed_datagrams.push_back((Instant::now() + self.delay, to, bytes));
        FaultAction::Delay
    }

    /// Returns whether all traffic to `to` is blocked.
    pub(crate) fn is_blocked(&self, to: SocketAddr) -> bool {
        self.blocked_addresses.contains(&to)
    }

    /// Removes and returns the next delayed datagram with its destination, if it is due.
    pub(crate) fn poll_delayed_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        let is_due = self.delayed_datagrams.front().is_some_and(|(due_at, ..)| *due_at <= Instant::now());
        if !is_due {
            return None;
        }
        let (_, to, bytes) = self.delayed_datagrams.pop_front()?;
        Some((to, bytes))
    }

    /// Returns the earlier of `deadline` and the time at which the next delayed datagram is due.
    pub(crate) fn next_wakeup(&self, deadline: Instant) -> Instant {
        self.delayed_datagrams.front().map_or(deadline, |(due_at, ..)| deadline.min(*due_at))
    }
}
