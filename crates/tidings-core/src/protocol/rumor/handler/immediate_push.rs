//! Decides when an update is sent, and pushes it at once if this node is idle.
//!
//! Batching saves traffic only if more updates follow. Like Nagle's algorithm, a node therefore sends the
//! first update after a quiet period without delay, and batches those that follow. The immediate push goes
//! along the [`broadcast_tree`]. The update also stays queued as an ordinary rumor, whose offers reach the
//! nodes that the tree has missed because of packet loss or a crash.

use std::borrow::Cow;
use std::time::Duration;

use super::{RumorHandler, payload_capacity};
use crate::protocol::digest;
use crate::protocol::rumor::{MAX_RELAY_DELAY, MIN_RELAY_DELAY, RumorClass, broadcast_tree};
use crate::types::config::rumor_spread::RumorSpread;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::Rumor;

/// A node that has received no update for this long relays the next one at once. The period is shorter than
/// the default `hold`, so that the batches of a single busy writer are not delayed again at every hop.
const RELAY_QUIET_PERIOD: Duration = Duration::from_millis(15);
/// The maximum size of a datagram that pushes an update, in bytes. Nothing retransmits a push, so it has to
/// fit the narrowest path that the protocol supports.
const MAX_PUSH_BYTES: usize = 512;

impl RumorHandler<'_> {
    /// Returns when the rumor about a new update should be sent. If this node is idle, also schedules a push
    /// for the end of the current call. `previous` is the owner's digest entry before the update.
    pub(super) fn schedule_update(
        &mut self,
        now: Moment,
        class: RumorClass,
        previous: &DigestEntry,
    ) -> Moment {
        let is_own = previous.id == self.cluster.local_id();
        let relay_delay = self.relay_delay();
        let delay = if is_own { self.config.hold } else { self.rng.random_fraction_of(relay_delay) };
        let may_push = matches!(self.config.mongering, RumorSpread::Ring { .. })
            && self.detector.local_health.backoff_level() == 0
            && !self.needs.is_update_awaited(previous.id);
        let hold = self.config.hold.max(MIN_RELAY_DELAY);
        // On slow links, batches are up to one link latency apart, so a short gap does not mean idleness.
        let slow_rtt = self.rtt_estimator.smoothed_rtt().filter(|rtt| *rtt / 2 > MAX_RELAY_DELAY);
        let quiet_period = slow_rtt.unwrap_or(RELAY_QUIET_PERIOD.min(hold));

        let queue = self.rumors.queue_mut(class);
        let next_batch_at = (now + delay).max(queue.earliest_send_at(relay_delay));
        let is_within = |last: Option<Moment>, period| last.is_some_and(|last| now.since(last) < period);
        let is_relaying = is_within(queue.last_received_update_at, quiet_period);
        let follows_own_write = is_own && is_within(queue.last_own_write_at, hold);
        if is_own {
            queue.last_own_write_at = Some(now);
        } else {
            queue.last_received_update_at = Some(now);
        }

        let is_idle = !is_relaying && !follows_own_write;
        if may_push && is_idle {
            queue.pending_push.get_or_insert(*previous);
        }
        // On slow links, the RUMORs carry messages themselves, and `hold` is a small part of their delay.
        if may_push && is_own && (class == RumorClass::MembershipAndKeys || slow_rtt.is_none()) {
            if is_idle {
                self.rumors.direct_pushes.on_tree_push(*previous);
            } else {
                self.rumors.direct_pushes.schedule(*previous, follows_own_write);
            }
        }

        if !may_push || is_relaying {
            return next_batch_at;
        }
        if is_own {
            now + hold
        } else {
            // An offer that overtook the push would make its receiver request a second copy.
            next_batch_at + relay_delay
        }
    }

    /// Sends the pushes that were scheduled during the current call, as far as the rumor budget allows.
    pub(crate) fn send_pending_pushes(&mut self, now: Time) {
        for class in [RumorClass::MembershipAndKeys, RumorClass::Topics] {
            let queue = self.rumors.queue_mut(class);
            if let Some(previous) = queue.pending_push.take()
                && queue.rumor_budget().earliest_send_at() <= now.moment
            {
                self.push_update(now, class, previous);
            }
        }
        self.send_direct_push(now);
    }

    fn push_update(&mut self, now: Time, class: RumorClass, previous: DigestEntry) {
        let owner = previous.id;
        let mut targets = self.push_targets(owner);
        let Some(hot_rumor) = self.rumors.hot_rumor(owner) else { return };
        targets.retain(|target| *target != owner && !hot_rumor.informed_peers.contains(target));
        if targets.is_empty() {
            return;
        }
        let rumor = self.build_push(now, previous);
        for target in targets {
            self.send_rumor(now, target, class, rumor.clone());
            // On a lossy network, the target also gets the later offers.
            if !self.detector.probe_loss.is_lossy() {
                self.rumors.record_informed_peer(owner, target);
            }
        }
    }

    /// Returns this node's children in the broadcast tree of `owner`, or its neighbours if it may gossip only
    /// with those.
    fn push_targets(&mut self, owner: NodeId) -> Vec<NodeId> {
        if self.address_book.has_neighbours() {
            return self.rumor_targets();
        }
        let local_id = self.cluster.local_id();
        let mut ring = Cow::Borrowed(self.cluster.endpoints().ids());
        if ring.len() > self.cluster.live_members().len() + 1 {
            ring.to_mut().retain(|&id| {
                id == local_id || id == owner || self.cluster.member_state(id) == Some(MemberState::Live)
            });
        }
        broadcast_tree::children(&ring, owner, local_id)
    }

    /// Builds a rumor that carries everything newer than `previous`, or only offers it if it is too large.
    fn build_push(&self, now: Time, previous: DigestEntry) -> Rumor {
        let datagram_size = self.config.datagram.min(MAX_PUSH_BYTES);
        let max_bytes = payload_capacity(datagram_size);
        let (batch, _) =
            digest::build_delta_batch(self.cluster, &[previous], now.moment, max_bytes, datagram_size);
        if batch.deltas.last().is_some_and(|delta| delta.through == delta.max) {
            Rumor { deltas: batch.deltas, ..Rumor::default() }
        } else {
            self.build_lazy_rumor(vec![previous])
        }
    }
}
