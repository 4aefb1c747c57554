//! Trouble on purpose in the network of a node, for tests and demonstrations.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::ConfigError;
use tokio::time::Instant;

use crate::packet_loss::PacketLoss;

/// What goes wrong with all that a node sends, for tests and demonstrations. [`Node::inject_faults`](crate::Node::inject_faults) sets
/// it. By default, nothing does.
#[derive(Debug, Clone, Default)]
pub struct NetworkFaults {
    loss: f64,
    delay: Duration,
    blocked_addresses: Arc<BTreeSet<SocketAddr>>,
}

impl NetworkFaults {
    /// Loses this share of all datagrams, from 0 to 0.9, as [`Builder::packet_loss`](crate::Builder::packet_loss) does.
    #[must_use]
    pub fn loss(self, share: f64) -> Self {
        Self { loss: share, ..self }
    }

    /// Has each datagram arrive later by this time. Streams are as fast as before.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Has nothing arrive at these addresses. For a partition, the nodes on both sides need the addresses of the other
    /// side. Streams that are open go on to their end.
    #[must_use]
    pub fn cut(self, addresses: impl Into<Arc<BTreeSet<SocketAddr>>>) -> Self {
        Self { blocked_addresses: addresses.into(), ..self }
    }

    /// The same as [`cut`](Self::cut), for any list of addresses. In a [`Network`](crate::Network), its own
    /// [`cut`](crate::Network::cut) takes names, and cuts both ways.
    #[must_use]
    pub fn cut_off(self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.cut(addresses.into_iter().collect::<BTreeSet<_>>())
    }
}

/// The trouble of a node, and the datagrams that are late because of it.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    loss: PacketLoss,
    delay: Duration,
    blocked_addresses: Arc<BTreeSet<SocketAddr>>,
    delayed_datagrams: VecDeque<(Instant, SocketAddr, Vec<u8>)>,
}

/// What becomes of a datagram.
pub(crate) enum FaultAction {
    Deliver(Vec<u8>),
    Discard,
    Delay,
}

/// The longest delay. Nodes would hold too many datagrams.
const MAX_DELAY: Duration = Duration::from_secs(10);

impl FaultInjector {
    /// The `trouble` for a node. The seed decides which datagrams are lost.
    ///
    /// # Errors
    /// The share to lose, or the delay, is out of its range.
    pub(crate) fn new(trouble: &NetworkFaults, rng_seed: u64) -> Result<Self, ConfigError> {
        let &NetworkFaults { loss, delay, blocked_addresses: ref cut } = trouble;
        if delay > MAX_DELAY {
            return Err(ConfigError::Range {
                what: "the delay of datagrams",
                given: format!("{delay:?}"),
                least: "0".to_owned(),
                most: format!("{MAX_DELAY:?}"),
            });
        }
        Ok(Self {
            loss: PacketLoss::new(loss, rng_seed)?,
            delay,
            blocked_addresses: Arc::clone(cut),
            delayed_datagrams: VecDeque::new(),
        })
    }

    /// The trouble of a node that loses `share` of all datagrams. `None` if it loses none.
    ///
    /// # Errors
    /// The share is out of its range.
    pub(crate) fn from_loss_rate(share: f64, rng_seed: u64) -> Result<Option<Self>, ConfigError> {
        let trouble = Self::new(&NetworkFaults::default().loss(share), rng_seed)?;
        Ok((share > 0.0).then_some(trouble))
    }

    /// What becomes of a datagram to `to`. Those that are late are kept.
    pub(crate) fn apply(&mut self, to: SocketAddr, bytes: Vec<u8>) -> FaultAction {
        if self.is_blocked(to) || self.loss.should_drop() {
            return FaultAction::Discard;
        }
        if self.delay.is_zero() {
            return FaultAction::Deliver(bytes);
        }
        self.delayed_datagrams.push_back((Instant::now() + self.delay, to, bytes));
        FaultAction::Delay
    }

    /// Whether nothing arrives at `to`.
    pub(crate) fn is_blocked(&self, to: SocketAddr) -> bool {
        self.blocked_addresses.contains(&to)
    }

    /// The next late datagram that is due.
    pub(crate) fn poll_delayed(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        let is_due = self.delayed_datagrams.front().is_some_and(|(at, ..)| *at <= Instant::now());
        let (_, to, bytes) = if is_due { self.delayed_datagrams.pop_front()? } else { return None };
        Some((to, bytes))
    }

    /// When the next late datagram is due, if that is before `other`.
    pub(crate) fn next_wakeup(&self, other: Instant) -> Instant {
        self.delayed_datagrams.front().map_or(other, |(at, ..)| other.min(*at))
    }
}
