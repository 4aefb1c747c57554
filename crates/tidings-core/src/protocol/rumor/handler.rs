//! Spreads updates immediately by rumor mongering, instead of waiting for the next gossip round.
//!
//! An owner is *hot* while this node still has to spread its updates. In the ring mode, the updates go to
//! fixed targets on the ring of node ids. An idle node pushes the deltas at once (see [`immediate_push`]),
//! and so does a busy writer in a small cluster (see [`direct_push`]).
//! Otherwise the targets get batches of digest entries, called *offers*, and pull what they lack (lazy push).
//! The random mode follows Demers et al., and stops spreading a rumor after a fixed count or by a coin toss.
//! Gossip rounds repair whatever rumors miss.

mod congested_peers;
pub(crate) mod direct_push;
mod immediate_push;

use std::time::Duration;

use crate::protocol::digest;
use crate::protocol::failure::detection_rules::{DetectionRules, INDIRECT_PROBE_HELPERS};
use crate::protocol::failure::detector_state::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::rumor::{
    MAX_RELAY_DELAY, MIN_RELAY_DELAY, NewNodeCounts, OfferingPeer, RumorClass, Rumors, ring_overlay,
};
use crate::protocol::transfer::needs::Needs;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::config::rumor_spread::{RumorSpread, RumorStopRule};
use crate::types::counter_plausibility;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, DeltaBatch, Rumor};
use crate::wire::size;

/// The minimum time to wait for the response to a pull before asking another node.
const MIN_PULL_TIMEOUT: Duration = Duration::from_millis(10);

/// The timeout for pulling an update that a rumor advertised, used until a round-trip time is measured.
const INITIAL_PULL_TIMEOUT: Duration = Duration::from_millis(100);

/// When rumors are sent later than scheduled, the delay before relaying further rumors is raised to this
/// multiple of the lateness.
const LATENESS_BACKOFF_FACTOR: u32 = 20;

/// The longest delay that lateness adds to topic rumors. A busy publisher keeps its messages only briefly, so
/// a longer delay would lose them.
const MAX_TOPIC_LATENESS_BACKOFF: Duration = Duration::from_millis(60);

/// The maximum number of times that this node pulls an update that a rumor has advertised.
const MAX_PULL_ATTEMPTS: u32 = 12;

/// The upper and the lower bound on the limit of newly discovered nodes that are announced by rumor per
/// gossip interval. The limit falls as the cluster grows. Gossip rounds spread the nodes beyond the limit.
const JOIN_RUMOR_RATE_LIMITS: (u32, u32) = (16, 8);

/// The budget for rumors about new nodes, as the number of new nodes announced per gossip interval times the
/// cluster size. The budget is fixed, so that such rumors cost a large cluster no more than a small one.
const JOIN_RUMOR_RECIPIENT_BUDGET: u32 = 4096;

/// The maximum number of gossip intervals for which an owner's rumor stays queued while there is no budget to
/// send it.
const MAX_QUEUED_RUMOR_INTERVALS: u32 = 4;

impl RumorStopRule {
    pub(crate) fn threshold(self) -> u32 {
        match self {
            Self::Counter(threshold) | Self::Coin(threshold) => threshold,
        }
    }

    /// Returns whether a node stops spreading a rumor after `count` sends. If receivers give feedback,
    /// `count` includes only the sends to peers that already had the update.
    fn is_reached(self, count: u32, rng: &mut Rng) -> bool {
        match self {
            Self::Counter(threshold) => count >= threshold,
            Self::Coin(one_in) => rng.random_ratio(1, one_in as usize),
        }
    }
}

/// Returns how many digest entries of the maximum length fit into a datagram of `datagram_size` bytes.
pub(crate) fn max_digest_entries(datagram_size: usize) -> usize {
    payload_capacity(datagram_size) / size::MAX_DIGEST_ENTRY_LEN
}

/// Returns how many bytes are available for digest entries and deltas in a message of `message_len` bytes.
pub(crate) fn payload_capacity(message_len: usize) -> usize {
    message_len.saturating_sub(size::MESSAGE_OVERHEAD + 3 * size::LIST_OVERHEAD + 2 * size::SECTION_OVERHEAD)
}

/// Decides which updates become rumors, sends these rumors, and pulls the updates that other nodes' rumors
/// advertise.
pub(crate) struct RumorHandler<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub detector: &'a DetectorState,
    pub rtt_estimator: &'a RttEstimator,
    pub routes: RouteTable<'a>,
    pub detection_rules: DetectionRules<'a>,
    pub has_caught_up: bool,
    pub new_node_counts: &'a mut NewNodeCounts,
    pub rumors: &'a mut Rumors,
    pub needs: &'a mut Needs,
    pub address_validator: &'a mut AddressValidator,
    pub rng: &'a mut Rng,
    pub outbox: &'a mut Outbox,
}

impl RumorHandler<'_> {
    /// Settles the needs for an owner whose replica has just been updated, and queues a rumor about it.
    /// `previous` is the owner's digest entry before the update. The node `from` already has the update.
    ///
    /// Until this node has caught up with the cluster, it relays only its own updates and the updates that it
    /// received as rumors, because other nodes already know the rest.
    pub(crate) fn queue_rumor(&mut self, now: Time, previous: &DigestEntry, from: NodeId) {
        let digest_entry = self.cluster.digest_entry(previous.id);
        let was_offered = self.needs.is_update_awaited(digest_entry.id);
        self.needs.on_update(self.cluster, digest_entry.id, now.moment);
        let is_own = digest_entry.id == self.cluster.local_id();
        self.new_node_counts.this_round += u32::from(previous.known_revision().is_none());
        // While local health is degraded, updates that came by a round or a stream are left to the rounds.
        let relays_everything = self.has_caught_up && self.detector.local_health.backoff_level() == 0;
        if self.config.mongering == RumorSpread::Off || !(relays_everything || was_offered || is_own) {
            return;
        }
        // When many nodes join at once, most exchanges carry them anyway, so the rounds spread them in
        // batches.
        if !is_own
            && previous.known_revision().is_none()
            && self.new_node_counts.this_round.max(self.new_node_counts.last_round)
                > self.detector.local_health.scale_budget(self.max_join_rumors())
        {
            return;
        }
        let base_version =
            if previous.generation == digest_entry.generation { previous.max } else { Version(0) };
        let class = self.rumor_class_for_update(previous, base_version);
        let send_at = self.schedule_update(now.moment, class, previous);
        self.rumors.queue_rumor(
            class,
            digest_entry.id,
            base_version,
            Some(from).filter(|_| !is_own),
            now.moment,
            send_at,
        );
    }

    /// Returns how many newly discovered nodes may be announced by rumor per gossip interval.
    fn max_join_rumors(&self) -> u32 {
        let node_count = u32::try_from(self.cluster.endpoints().len()).unwrap_or(u32::MAX);
        (JOIN_RUMOR_RECIPIENT_BUDGET / node_count.max(1))
            .clamp(JOIN_RUMOR_RATE_LIMITS.1, JOIN_RUMOR_RATE_LIMITS.0)
    }

    /// Returns the rumor budget that an owner's updates above `base_version` are charged to. Updates of only
    /// topic and query keys have a budget of their own. `previous` is the owner's digest entry before the
    /// updates.
    fn rumor_class_for_update(&self, previous: &DigestEntry, base_version: Version) -> RumorClass {
        let endpoint = self.cluster.endpoint(previous.id);
        let same_incarnation = endpoint.filter(|endpoint| endpoint.generation() == previous.generation);
        // An update without entries counts as topic traffic: a publisher reuses its slots, so what it wrote
        // may already be gone, and such an update can wait.
        let is_topic_traffic = same_incarnation.is_some_and(|endpoint| {
            endpoint
                .replica()
                .unordered_entries_after(base_version)
                .all(|(key, _)| key.is_topic_or_query_key())
        });
        if is_topic_traffic && !planted!(TopicsShareRumorBudget) {
            RumorClass::Topics
        } else {
            RumorClass::MembershipAndKeys
        }
    }

    /// Returns how long this node waits before it relays a rumor, in order to batch further updates. If
    /// rumors go to random peers (`RumorSpread::Random`), all nodes wait equally long, like the synchronous
    /// cycles in Demers et al.'s rumor mongering.
    pub(crate) fn relay_delay(&self) -> Duration {
        match self.config.mongering {
            RumorSpread::Random { .. } => self.config.hold.max(MIN_RELAY_DELAY),
            RumorSpread::Ring { .. } | RumorSpread::Off => MIN_RELAY_DELAY,
        }
    }

    /// Sends the rumors that are due, and pulls again the updates that peers' rumors advertised but that have
    /// not arrived.
    pub(crate) fn spread_rumors(&mut self, now: Time) {
        self.retry_pulls(now);
        self.spread_rumors_of_class(now, RumorClass::MembershipAndKeys);
        self.spread_rumors_of_class(now, RumorClass::Topics);
    }

    fn spread_rumors_of_class(&mut self, now: Time, class: RumorClass) {
        self.send_deferred_offers(now, class);
        let lateness = now.moment.since(self.rumors.queue_mut(class).next_send_at());
        if self.rumors.queue_mut(class).next_send_at() > now.moment {
            return;
        }
        self.rumors.expire(now.moment - MAX_QUEUED_RUMOR_INTERVALS * self.config.interval);
        let next_send_at = now.moment + self.config.hold.max(MIN_RELAY_DELAY);
        let max_backoff = match class {
            RumorClass::MembershipAndKeys => self.config.interval,
            RumorClass::Topics => self.config.interval.min(MAX_TOPIC_LATENESS_BACKOFF),
        };
        let queue = self.rumors.queue_mut(class);
        let budget_available_at = queue.rumor_budget().earliest_send_at();
        if budget_available_at > now.moment {
            queue.schedule_send(budget_available_at);
            return;
        }
        // Slow links delay updates anyway, so a rumor may be held back for up to one link latency.
        let one_way_latency = self.rtt_estimator.smoothed_rtt().unwrap_or_default() / 2;
        queue.record_send(now.moment, one_way_latency.max(MAX_RELAY_DELAY));
        // An overloaded machine runs late, and sending larger batches reduces its load.
        queue.raise_relay_delay(LATENESS_BACKOFF_FACTOR * lateness, max_backoff);
        queue.schedule_send(next_send_at);
        match self.config.mongering {
            RumorSpread::Off => {}
            // Offering and pulling costs an extra round trip, so on slow links publications are pushed to
            // every target.
            RumorSpread::Ring { .. } if class == RumorClass::Topics && one_way_latency > MAX_RELAY_DELAY => {
                self.send_rumors_to_ring_targets(now, class, usize::MAX);
            }
            RumorSpread::Ring { eager } => self.send_rumors_to_ring_targets(now, class, eager),
            RumorSpread::Random { partners, feedback, stop } => {
                self.push_to_random_peers(now, class, partners, feedback, stop);
            }
        }
    }

    /// Returns a digest entry for each owner with a queued rumor (a hot owner), oldest rumor first. Each
    /// entry shows the owner's version before the updates to spread. Returns at most as many entries as fit
    /// into a datagram.
    fn queued_rumor_digest(&mut self, class: RumorClass) -> Vec<DigestEntry> {
        let mut hot_owners: Vec<_> = self
            .rumors
            .queue_mut(class)
            .hot_rumors()
            .iter()
            .map(|(&id, hot_rumor)| (hot_rumor.queued_at, id, hot_rumor.base_version))
            .collect();
        hot_owners.sort_unstable();
        let entry_before_update = |(_, id, base_version)| match base_version {
            Version(0) => DigestEntry::unknown(id),
            max => DigestEntry { max, ..self.cluster.digest_entry(id) },
        };
        hot_owners
            .into_iter()
            .take(max_digest_entries(self.config.datagram))
            .map(entry_before_update)
            .collect()
    }

    fn send_rumors_to_ring_targets(&mut self, now: Time, class: RumorClass, eager_count: usize) {
        let digest_entries = self.queued_rumor_digest(class);
        for (index, target) in self.rumor_targets().into_iter().rev().enumerate() {
            let is_new_to_target = |digest_entry: &&DigestEntry| {
                let is_informed = self
                    .rumors
                    .hot_rumor(digest_entry.id)
                    .is_some_and(|hot_rumor| hot_rumor.informed_peers.contains(&target));
                digest_entry.id != target && !is_informed
            };
            let entries_to_send: Vec<DigestEntry> =
                digest_entries.iter().filter(is_new_to_target).copied().collect();
            if !entries_to_send.is_empty() {
                let is_first_send = entries_to_send.iter().all(|digest_entry| {
                    self.rumors.hot_rumor(digest_entry.id).is_some_and(|hot_rumor| hot_rumor.send_count == 0)
                });
                let can_apply = !self.rumors.is_peer_fetching(target, now.moment);
                let rumor = if index < eager_count && is_first_send && can_apply {
                    self.build_eager_rumor(now, &entries_to_send)
                } else {
                    self.build_lazy_rumor(entries_to_send)
                };
                self.send_rumor(now, target, class, rumor);
            }
        }
        // On a lossy network offers get lost too, so each is sent twice.
        let should_repeat = self.detector.probe_loss.is_lossy();
        for digest_entry in &digest_entries {
            let Some(hot_rumor) = self.rumors.hot_rumor_mut(digest_entry.id) else { continue };
            hot_rumor.send_count += 1;
            if !should_repeat || hot_rumor.send_count > 1 {
                self.rumors.retire_rumor(digest_entry.id);
            }
        }
        let next_send_at = now.moment + 2 * self.pull_timeout();
        self.rumors.queue_mut(class).schedule_send(next_send_at);
    }

    /// Returns the nodes to which this node sends rumors. These are its targets on the ring of node ids,
    /// nearest first, or its configured neighbours in random order.
    pub(crate) fn rumor_targets(&mut self) -> Vec<NodeId> {
        const MAX_NEIGHBOUR_TARGETS: usize = 32;
        if self.address_book.has_neighbours() {
            let mut neighbours = self.routes.gossip_partners().into_owned();
            self.rng.shuffle(&mut neighbours);
            neighbours.truncate(MAX_NEIGHBOUR_TARGETS);
            return neighbours;
        }
        // A suspected node would probably not pass the rumor on. If it is running, the probes bring it up to
        // date.
        let rules = self.detection_rules;
        ring_overlay::linked_nodes(self.cluster.endpoints().ids(), self.cluster.local_id(), |id| {
            rules.is_unsuspected(id)
        })
    }

    /// Builds a rumor without deltas (lazy push), which advertises the versions that this node holds of the
    /// owners in `digest_entries`. This node itself is omitted, because the message header already has its
    /// version.
    pub(crate) fn build_lazy_rumor(&self, digest_entries: Vec<DigestEntry>) -> Rumor {
        let other_owners =
            digest_entries.into_iter().filter(|digest_entry| digest_entry.id != self.cluster.local_id());
        Rumor {
            digest_entries: other_owners
                .map(|digest_entry| self.cluster.digest_entry(digest_entry.id))
                .collect(),
            ..Rumor::default()
        }
    }

    /// Builds a rumor with the deltas (eager push) that a peer lacks, given the peer's `digest_entries`.
    /// Updates that do not fit are advertised as digest entries, for the peer to pull.
    fn build_eager_rumor(&self, now: Time, digest_entries: &[DigestEntry]) -> Rumor {
        let digest_bytes: usize = digest_entries
            .iter()
            .map(|digest_entry| size::digest_entry_len(&self.cluster.digest_entry(digest_entry.id)))
            .sum();
        let max_bytes = payload_capacity(self.config.datagram).saturating_sub(digest_bytes);
        let (DeltaBatch { deltas, .. }, undelivered) = digest::build_delta_batch(
            self.cluster,
            digest_entries,
            now.moment,
            max_bytes,
            self.config.datagram,
        );
        Rumor { deltas, ..self.build_lazy_rumor(undelivered) }
    }

    fn push_to_random_peers(
        &mut self,
        now: Time,
        class: RumorClass,
        partner_count: usize,
        wants_feedback: bool,
        stop_rule: RumorStopRule,
    ) {
        let digest_entries = self.queued_rumor_digest(class);
        let live_ids = self.routes.gossip_partners().into_owned();
        let max_sends = 4 * (usize::BITS - live_ids.len().leading_zeros()) + stop_rule.threshold();
        for _ in 0..partner_count.min(live_ids.len()) {
            let Some(&target) = self.rng.pick(&live_ids) else { break };
            let entries_to_send: Vec<DigestEntry> =
                digest_entries.iter().filter(|digest_entry| digest_entry.id != target).copied().collect();
            if !entries_to_send.is_empty() {
                let rumor = if self.rumors.is_peer_fetching(target, now.moment) {
                    self.build_lazy_rumor(entries_to_send)
                } else {
                    self.build_eager_rumor(now, &entries_to_send)
                };
                self.send_rumor(now, target, class, Rumor { wants_feedback, ..rumor });
            }
            for digest_entry in &digest_entries {
                let Some(hot_rumor) = self.rumors.hot_rumor_mut(digest_entry.id) else { continue };
                hot_rumor.send_count += 1;
                if (!wants_feedback && stop_rule.is_reached(hot_rumor.send_count, self.rng))
                    || hot_rumor.send_count > max_sends
                {
                    self.rumors.retire_rumor(digest_entry.id);
                }
            }
        }
        if live_ids.is_empty() {
            for digest_entry in &digest_entries {
                self.rumors.retire_rumor(digest_entry.id);
            }
        }
    }

    pub(crate) fn send_rumor(&mut self, now: Time, to: NodeId, class: RumorClass, mut rumor: Rumor) {
        if self.defer_if_congested(now, to, class, &rumor) {
            return;
        }
        rumor.is_of_topics = class == RumorClass::Topics;
        let Some(address) = self.routes.sendable_address(to) else { return };
        let digest_bytes: usize =
            rumor.digest_entries.iter().chain(&rumor.crashed).map(size::digest_entry_len).sum();
        let delta_bytes: usize = rumor.deltas.iter().map(size::delta_len).sum();
        let evidence_bytes: usize = rumor.evidence.iter().map(size::evidence_len).sum();
        self.rumors
            .queue_mut(class)
            .rumor_budget()
            .spend(now.moment, size::MESSAGE_OVERHEAD + evidence_bytes + digest_bytes + delta_bytes);
        self.rumors.peer_budget(address, now.moment).spend(now.moment, 0);
        let offer_token = self.address_validator.rumor_token(address, now.moment);
        self.outbox.send_datagram(self.cluster, address, offer_token, Body::Rumor(rumor));
    }

    /// Records that `peer_id` holds `digest_entries`, so that the peer is not sent rumors that it already
    /// has. `already_known` lists the updates that the peer had before this node sent them. These redundant
    /// sends count towards the rule that stops a rumor.
    pub(crate) fn record_peer_versions(
        &mut self,
        peer_id: NodeId,
        digest_entries: &[DigestEntry],
        already_known: &[DigestEntry],
    ) {
        for digest_entry in digest_entries {
            if self.rumors.hot_rumor(digest_entry.id).is_some()
                && self.cluster.compare_digest_entry(digest_entry).is_le()
            {
                self.rumors.record_informed_peer(digest_entry.id, peer_id);
            }
        }
        for digest_entry in already_known {
            let Some(hot_rumor) = self.rumors.hot_rumor_mut(digest_entry.id) else { continue };
            if self.cluster.compare_digest_entry(digest_entry).is_gt() {
                continue;
            }
            hot_rumor.redundant_send_count += 1;
            let redundant_sends = hot_rumor.redundant_send_count;
            if let RumorSpread::Random { feedback: true, stop, .. } = self.config.mongering
                && stop.is_reached(redundant_sends, self.rng)
            {
                self.rumors.retire_rumor(digest_entry.id);
            }
        }
    }

    /// Pulls the updates that a rumor advertised and that this node lacks, unless a pull from another node is
    /// already pending.
    pub(crate) fn pull_offered_updates(
        &mut self,
        now: Time,
        class: RumorClass,
        offerer: OfferingPeer,
        offered: &[DigestEntry],
    ) {
        let timeout = self.pull_timeout();
        let mut missing_owners = Vec::new();
        for digest_entry in offered {
            let is_lacking = digest_entry.id != self.cluster.local_id()
                && self.cluster.compare_digest_entry(digest_entry).is_lt()
                && counter_plausibility::is_plausible_digest_entry(now.wall, digest_entry);
            if is_lacking
                && self.needs.record_offer(
                    class,
                    digest_entry,
                    offerer,
                    now.moment,
                    timeout,
                    self.rtt_estimator,
                )
            {
                missing_owners.push(digest_entry.id);
            }
        }
        if !missing_owners.is_empty() {
            self.send_rumor_pull(now, class, offerer, &missing_owners);
        }
    }

    fn send_rumor_pull(&mut self, now: Time, class: RumorClass, offerer: OfferingPeer, owners: &[NodeId]) {
        for owners in owners.chunks(max_digest_entries(self.config.datagram)) {
            // Updates that exceed the budget now are pulled by a later retry.
            if self.rumors.queue_mut(class).request_budget().earliest_send_at() > now.moment {
                return;
            }
            if !self.rumors.try_spend_pull(class, offerer.address, now.moment) {
                return;
            }
            let digest_entries: Vec<_> = owners.iter().map(|&id| self.cluster.digest_entry(id)).collect();
            let digest_bytes: usize = digest_entries.iter().map(size::digest_entry_len).sum();
            self.rumors
                .queue_mut(class)
                .request_budget()
                .spend(now.moment, size::MESSAGE_OVERHEAD + digest_bytes);
            self.outbox.send_datagram(
                self.cluster,
                offerer.address,
                offerer.offer_token,
                Body::RumorRequest(digest_entries),
            );
        }
    }

    fn pull_timeout(&self) -> Duration {
        self.rtt_estimator
            .smoothed_rtt()
            .map_or(INITIAL_PULL_TIMEOUT, |round_trip| (2 * round_trip).max(MIN_PULL_TIMEOUT))
    }

    /// Asks other nodes for the updates that a rumor advertised but that have not arrived. After too many
    /// attempts, an update is left to the gossip rounds.
    fn retry_pulls(&mut self, now: Time) {
        if self.needs.pull_count() == 0 {
            return;
        }
        let timeout = self.pull_timeout();
        for ((offerer, class), owners) in
            self.needs.poll_due_update_requests(now.moment, timeout, MAX_PULL_ATTEMPTS, self.rtt_estimator)
        {
            self.send_rumor_pull(now, class, offerer, &owners);
        }
    }

    /// Returns the nodes to which this node sends evidence of a failure: all live nodes in a small cluster,
    /// and otherwise the nodes to which it sends rumors.
    pub(crate) fn evidence_broadcast_targets(&mut self) -> Vec<NodeId> {
        if self.cluster.live_members().len() <= INDIRECT_PROBE_HELPERS {
            self.routes.gossip_partners().into_owned()
        } else {
            self.rumor_targets()
        }
    }
}
